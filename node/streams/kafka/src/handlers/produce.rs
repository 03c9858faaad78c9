//! Writing records.
//!
//! A producer that does not batch sends a request for each record, and looking up its permissions
//! and its partition costs far more than the record. So the requests that a connection has received
//! together are handled together, as a [`Burst`]. Each one still has its own outcome and response.

use super::{names_of, place};
use crate::access::Caller;
use crate::apis::PRODUCE;
use crate::broker::{ProduceResults, Produced};
use crate::messages::records::*;
use crate::request::{
    ConnectionState, Envelope, Reply, SHORT_ANSWER_BYTES, closed, memory_max, read_envelope,
    refusal,
};
use crate::server::{Context, PIPELINED_BYTES_MAX};
use crate::wire::Wire;
use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use identity::permissions::Kind;
use rt::Instant;
use rt::budget::{Account, Purpose, Reservation};
use rt::net::BoxFuture;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;
use stream::ErrorCode;
use stream::topics::{BATCH_BYTES_MAX, TopicId};
use stream_log::batch::{self, BatchError};
use stream_log::records::RecordsError;
use stream_log::validation::{Invalid, ValidBatch};

/// Highest number of a compression codec: none, gzip, snappy, lz4, zstd.
const CODEC_MAX: i16 = 4;

/// Why a batch was not appended, with a text for people.
type Failure = (ErrorCode, Option<String>);

/// One or more consecutive `Produce` requests of a connection. They have the same version, so all
/// of them identify a topic in the same way.
pub(crate) struct Burst {
    context: Arc<Context>,
    session: Arc<ConnectionState>,
    began: Instant,
    memory: Reservation,
    /// The part of `memory` that the decoded requests need.
    needed_bytes: usize,
    /// Those that are not answered yet. One that has failed as a whole is replaced by its reply.
    requests: VecDeque<Result<Request, Reply>>,
    /// For each batch of those requests: the number of its partition, or why it was refused.
    /// Partitions are numbered in the order in which they first appear.
    batches: VecDeque<Result<usize, Failure>>,
    /// The remaining results of the first partitions, by number.
    appended: Vec<std::vec::IntoIter<Result<Produced, ErrorCode>>>,
    /// The partitions after those.
    appending: VecDeque<BoxFuture<'static, ProduceResults>>,
}

struct Request {
    envelope: Envelope,
    throttle: Duration,
    message: ProduceRequest,
    /// The number of partitions in this request and those before it. Its response does not wait
    /// for later ones, which may have lost their quorum.
    partition_count: usize,
}

/// The valid batches for one partition, in order.
struct Target<'a> {
    topic: &'a str,
    topic_id: TopicId,
    index: i32,
    batches: Vec<ValidBatch>,
}

impl Burst {
    /// `memory` covers the first request.
    pub(crate) fn new(
        context: &Arc<Context>,
        session: &Arc<ConnectionState>,
        memory: Reservation,
    ) -> Burst {
        Burst {
            context: Arc::clone(context),
            session: Arc::clone(session),
            began: context.clock.now(),
            memory,
            needed_bytes: 0,
            requests: VecDeque::with_capacity(1),
            batches: VecDeque::new(),
            appended: Vec::new(),
            appending: VecDeque::new(),
        }
    }

    /// Reserves memory for a further request of this length, if that is possible now.
    pub(crate) fn try_reserve(&self, length: usize) -> bool {
        let bytes = self.needed_bytes + memory_max(PRODUCE, length);
        self.memory.try_resize(bytes).is_ok()
    }

    /// Adds a request whose memory is reserved, given without its length.
    pub(crate) fn push(&mut self, request: Bytes, throttle: Duration) {
        let decoded = self.decode(request, throttle);
        self.requests.push_back(decoded);
    }

    /// Validates all batches, and passes them to the broker. The connection begins no further
    /// request meanwhile, so the batches of a partition keep their order.
    pub(crate) async fn begin(&mut self, caller: &Caller) {
        self.memory.force(self.needed_bytes);
        let names = self.topic_names();
        let (context, owner) = (&*self.context, &self.session.account);
        let mut targets: Vec<Target<'_>> = Vec::new();
        let mut numbers = BTreeMap::new();
        for request in &mut self.requests {
            let Ok(Request {
                message,
                partition_count,
                ..
            }) = request
            else {
                continue;
            };
            let refusal = match (message.acks, &message.transactional_id) {
                (-1..=1, None) => None,
                (-1..=1, Some(id)) => caller.may_operate(Kind::Transaction, id).err(),
                _ => Some(ErrorCode::InvalidRequiredAcks),
            };
            let has_id = message.transactional_id.is_some();
            for topic in &mut message.topic_data {
                let topic_id = topic.topic_id;
                let name = match topic_id {
                    TopicId::NONE => Ok(&topic.name),
                    id => names.get(&id).ok_or(ErrorCode::UnknownTopicId),
                };
                let name = refusal
                    .map_or(name, Err)
                    .and_then(|name| caller.may_write(name).map(|()| name));
                for partition in &mut topic.partition_data {
                    let (index, batch) = (partition.index, partition.records.take());
                    let topic = match name {
                        Ok(name) => name.as_str(),
                        Err(code) => {
                            self.batches.push_back(Err((code, None)));
                            continue;
                        }
                    };
                    let valid = check(context, owner, batch.unwrap_or_default(), has_id).await;
                    self.batches.push_back(valid.map(|batch| {
                        let number = *numbers.entry((index, topic)).or_insert(targets.len());
                        if number == targets.len() {
                            targets.push(Target {
                                topic,
                                topic_id,
                                index,
                                batches: vec![batch],
                            });
                        } else {
                            targets[number].batches.push(batch);
                        }
                        number
                    }));
                }
            }
            *partition_count = targets.len();
        }
        let mut new_leaders = Vec::new();
        for target in &targets {
            new_leaders.extend(
                context
                    .broker
                    .leader_ready(&place(target.topic, target.index)),
            );
        }
        join_all(new_leaders).await;
        for target in targets {
            let place = place(target.topic, target.index);
            let appending = context
                .broker
                .produce(&place, target.topic_id, target.batches);
            self.appending.push_back(appending);
        }
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.requests.is_empty()
    }

    /// The joined responses of the next requests whose batches are durable or refused.
    pub(crate) fn poll_reply(&mut self, task: &mut task::Context<'_>) -> Poll<Reply> {
        while let Some(appending) = self.appending.front_mut()
            && let Poll::Ready(results) = appending.as_mut().poll(task)
        {
            self.appending.pop_front();
            self.appended.push(results.into_iter());
        }
        if let Some(Err(reply)) = self.requests.pop_front_if(|request| request.is_err()) {
            return Poll::Ready(reply);
        }
        let Some(first) = self.pop_finished() else {
            return Poll::Pending;
        };
        let took = self.context.clock.now().since(self.began);
        let mut out = BytesMut::with_capacity(SHORT_ANSWER_BYTES);
        let (mut next, mut longest) = (Some(first), 0);
        while let Some(request) = next.take() {
            let start = out.len();
            if let Err(reason) = self.respond(request, took, &mut out) {
                self.requests.push_front(Err(Reply::Close(reason)));
            }
            longest = longest.max(out.len() - start);
            if out.len() < PIPELINED_BYTES_MAX {
                next = self.pop_finished();
            }
        }
        if out.is_empty() {
            return Poll::Ready(Reply::None);
        }
        // Short responses always get memory, and joining them must not change that.
        let memory = self.session.account.reservation(Purpose::Answers);
        if let Err(exhausted) = memory.try_resize(longest) {
            return Poll::Ready(Reply::Close(exhausted.to_string()));
        }
        memory.force(out.capacity());
        Poll::Ready(Reply::Answer(memory.attach(out)))
    }

    fn decode(&mut self, request: Bytes, throttle: Duration) -> Result<Request, Reply> {
        let length = request.len();
        let (envelope, mut body) = read_envelope(request)?;
        match self
            .session
            .decode::<ProduceRequest>(PRODUCE, length, &mut body)
        {
            Ok((message, bytes)) => {
                self.needed_bytes += bytes;
                Ok(Request {
                    envelope,
                    throttle,
                    message,
                    partition_count: 0,
                })
            }
            Err(error) => {
                let mut response: ProduceResponse =
                    refusal(error).map_err(|error| closed(&envelope, &error))?;
                self.session.prepare(&mut response, throttle);
                self.observe(&envelope, response.error_code(), Duration::ZERO);
                Err(envelope.answer(&response))
            }
        }
    }

    fn topic_names(&self) -> BTreeMap<TopicId, String> {
        let requests = self.requests.iter().flatten();
        let topics = requests.flat_map(|request| &request.message.topic_data);
        names_of(&self.context, topics.map(|topic| topic.topic_id))
    }

    /// The next request, if all its batches have their results.
    fn pop_finished(&mut self) -> Option<Request> {
        if self.requests.front()?.as_ref().ok()?.partition_count > self.appended.len() {
            return None;
        }
        self.requests.pop_front()?.ok()
    }

    /// Appends the response to a finished request. An error says why the connection must be closed.
    fn respond(
        &mut self,
        request: Request,
        took: Duration,
        out: &mut BytesMut,
    ) -> Result<(), String> {
        let Request {
            envelope,
            throttle,
            message,
            ..
        } = request;
        let mut response = ProduceResponse::default();
        for topic in message.topic_data {
            let partitions = topic.partition_data.iter();
            let answers = partitions.map(|partition| answer(partition.index, self.pop_result()));
            response.responses.push(ProducedTopic {
                name: topic.name,
                topic_id: topic.topic_id,
                partition_responses: answers.collect(),
            });
        }
        let code = response.error_code();
        self.observe(&envelope, code, took);
        match (message.acks, code) {
            (0, 0) => Ok(()),
            // A producer without responses notices only this.
            (0, _) => Err(format!("error {code} with acks=0")),
            _ => {
                self.session.prepare(&mut response, throttle);
                envelope.append_answer(&response, envelope.version, out)
            }
        }
    }

    fn pop_result(&mut self) -> Result<Produced, Failure> {
        let number = self
            .batches
            .pop_front()
            .expect("`begin` lists each batch")?;
        let result = self.appended[number].next();
        result
            .expect("the broker has a result for each batch")
            .map_err(explain)
    }

    fn observe(&self, envelope: &Envelope, code: i16, took: Duration) {
        (self.context.observe)(envelope.api.name, code, took, &self.session.peer);
    }
}

fn explain(code: ErrorCode) -> Failure {
    let text = match code {
        ErrorCode::InvalidRecord => "each record of a compacted topic must have a key",
        ErrorCode::InvalidTimestamp => {
            "a timestamp is outside message.timestamp.after.max.ms or \
             message.timestamp.before.max.ms"
        }
        ErrorCode::MessageTooLarge => "the batch is larger than max.message.bytes or 8 MiB",
        _ => return (code, None),
    };
    (code, Some(text.to_owned()))
}

async fn check(
    context: &Context,
    owner: &Account,
    batch: Bytes,
    has_transactional_id: bool,
) -> Result<ValidBatch, Failure> {
    let failure = |code, text: &str| Err((code, Some(text.to_owned())));
    let header = batch::Header::parse(&batch).map_err(|error| refused(&error.into()))?;
    if batch.len() > BATCH_BYTES_MAX {
        return Err(explain(ErrorCode::MessageTooLarge));
    }
    if header.codec() > CODEC_MAX {
        return failure(ErrorCode::UnsupportedCompressionType, "unknown compression");
    }
    if header.is_transactional() && !has_transactional_id {
        return failure(
            ErrorCode::InvalidRecord,
            "the request has no transactional id",
        );
    }
    let valid = if header.is_compressed() {
        let validating = context.decompressor.validate(batch, owner);
        // Clients send the batch again after this error.
        validating.await.ok_or((ErrorCode::RequestTimedOut, None))?
    } else {
        ValidBatch::new(batch, 0)
    };
    valid.map_err(|invalid| refused(&invalid))
}

fn refused(invalid: &Invalid) -> Failure {
    let code = match invalid {
        Invalid::Batch(BatchError::Checksum | BatchError::Incomplete) => ErrorCode::CorruptMessage,
        Invalid::Batch(BatchError::OldFormat(_)) => ErrorCode::UnsupportedForMessageFormat,
        Invalid::Records(RecordsError::TooLong) => ErrorCode::MessageTooLarge,
        _ => ErrorCode::InvalidRecord,
    };
    (code, Some(invalid.to_string()))
}

fn answer(index: i32, result: Result<Produced, Failure>) -> ProducedPartition {
    match result {
        Ok(produced) => ProducedPartition {
            index,
            base_offset: produced.base_offset,
            log_append_time_ms: produced.append_time_ms,
            log_start_offset: produced.start,
            ..ProducedPartition::default()
        },
        Err((code, error_message)) => ProducedPartition {
            index,
            error_code: code.number(),
            error_message,
            ..ProducedPartition::default()
        },
    }
}
