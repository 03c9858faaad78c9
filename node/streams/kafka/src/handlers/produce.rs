//! Writing records.

use super::{names_of, place, wait_for_leaders};
use crate::broker::Produced;
use crate::messages::records::*;
use crate::request::{Header, Reply, closed, refusal};
use crate::server::Context;
use crate::wire::{Reader, Wire};
use bytes::Bytes;
use identity::rights::Kind;
use rt::net::BoxFuture;
use stream::ErrorCode;
use stream::topics::{BATCH_BYTES_MAX, TopicId};
use stream_log::batch::{self, BatchError};
use stream_log::records::RecordsError;
use stream_log::validation::{Invalid, ValidBatch};

/// Highest number of a compression codec: none, gzip, snappy, lz4, zstd.
const CODEC_MAX: i16 = 4;

/// Why a batch was not appended, with a text for people.
type Failure = (ErrorCode, Option<String>);

/// A batch on its way, or why it was refused.
type Appending = Result<BoxFuture<'static, Result<Produced, ErrorCode>>, Failure>;

/// Validates the batches of a request, and passes them to the broker in their order. The result is
/// the answer, when they are durable.
pub(crate) async fn begin(
    context: &Context,
    header: Header,
    mut body: Reader,
) -> BoxFuture<'static, Reply> {
    let request: ProduceRequest = match header.read(&mut body) {
        Ok(request) => request,
        Err(error) => {
            let reply = match refusal::<ProduceResponse>(error) {
                Ok(refusal) => header.answer(refusal),
                Err(error) => closed(&header.envelope, &error),
            };
            return Box::pin(std::future::ready(reply));
        }
    };
    let refusal = match (request.acks, &request.transactional_id) {
        (-1..=1, None) => None,
        (-1..=1, Some(id)) => header.caller.may_operate(Kind::Transaction, id).err(),
        _ => Some(ErrorCode::InvalidRequiredAcks),
    };
    let has_id = request.transactional_id.is_some();
    let names = names_of(
        context,
        request.topic_data.iter().map(|topic| topic.topic_id),
    );
    // The connection reads no further request meanwhile, so batches keep their order.
    wait_for_leaders(
        context,
        &request.topic_data,
        |topic| {
            let name = names.get(&topic.topic_id).unwrap_or(&topic.name);
            (name, &topic.partition_data)
        },
        |partition| partition.index,
    )
    .await;
    let mut topics = Vec::with_capacity(request.topic_data.len());
    for mut topic in request.topic_data {
        let name = match topic.topic_id {
            TopicId::NONE => Ok(&topic.name),
            id => names.get(&id).ok_or(ErrorCode::UnknownTopicId),
        };
        let name = refusal
            .map_or(name, Err)
            .and_then(|name| header.caller.may_write(name).map(|()| name));
        let mut partitions = Vec::with_capacity(topic.partition_data.len());
        for ProducePartition { index, records } in std::mem::take(&mut topic.partition_data) {
            let appending: Appending = match name {
                Ok(name) => {
                    let valid = check(context, &header, records.unwrap_or_default(), has_id).await;
                    valid.map(|batch| {
                        context
                            .broker
                            .produce(&place(name, index), topic.topic_id, batch)
                    })
                }
                Err(code) => Err((code, None)),
            };
            partitions.push((index, appending));
        }
        topics.push((topic, partitions));
    }
    Box::pin(async move {
        let mut response = ProduceResponse::default();
        for (topic, partitions) in topics {
            let mut answers = Vec::new();
            for (index, appending) in partitions {
                let result = match appending {
                    Ok(appending) => appending.await.map_err(explain),
                    Err(failure) => Err(failure),
                };
                answers.push(answer(index, result));
            }
            response.responses.push(ProducedTopic {
                name: topic.name,
                topic_id: topic.topic_id,
                partition_responses: answers,
            });
        }
        if request.acks != 0 {
            return header.answer(response);
        }
        header.observe(response.error_code());
        match response.error_code() {
            0 => Reply::None,
            // A producer without answers notices only this.
            code => Reply::Close(format!("error {code} with acks=0")),
        }
    })
}

fn explain(code: ErrorCode) -> Failure {
    let text = match code {
        ErrorCode::InvalidRecord => "each record of a compacted topic must have a key",
        ErrorCode::InvalidTimestamp => {
            "a time exceeds message.timestamp.after.max.ms or message.timestamp.before.max.ms"
        }
        ErrorCode::MessageTooLarge => "the batch is longer than max.message.bytes, or than 8 MiB",
        _ => return (code, None),
    };
    (code, Some(text.to_owned()))
}

async fn check(
    context: &Context,
    request: &Header,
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
        let validating = context
            .decompressor
            .validate(batch, &request.session.account);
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
