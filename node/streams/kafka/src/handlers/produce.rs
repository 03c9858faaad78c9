//! Writing records.

use super::place;
use crate::broker::Produced;
use crate::messages::records::*;
use crate::request::{Header, Reply, closed, refusal};
use crate::server::Context;
use crate::wire::{Reader, Wire};
use bytes::Bytes;
use identity::rights::Kind;
use rt::net::BoxFuture;
use stream::ErrorCode;
use stream_log::batch::{BatchError, check_new};

/// Highest number of a compression codec: none, gzip, snappy, lz4, zstd.
const CODEC_MAX: i16 = 4;

/// Why a batch was not appended, with a text for people.
type Failure = (ErrorCode, Option<String>);

/// A batch on its way, or why it was refused.
type Appending = Result<BoxFuture<'static, Result<Produced, ErrorCode>>, Failure>;

/// Passes all batches of a request to the broker now, in their order, and returns the answer when
/// they are durable.
pub(crate) fn begin(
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
    let append = |topic: &str, refusal, partition: ProducePartition| -> (i32, Appending) {
        let appending = match refusal {
            Some(code) => Err((code, None)),
            None => check(partition.records, has_id).map(|batch| {
                context
                    .broker
                    .produce(&place(topic, partition.index), batch)
            }),
        };
        (partition.index, appending)
    };
    let topics = request.topic_data.into_iter().map(|topic| {
        let refusal = refusal.or_else(|| header.caller.may_operate(Kind::Topic, &topic.name).err());
        let partitions = topic.partition_data.into_iter();
        let appending: Vec<_> = partitions
            .map(|partition| append(&topic.name, refusal, partition))
            .collect();
        (topic.name, appending)
    });
    let topics: Vec<(String, Vec<(i32, Appending)>)> = topics.collect();
    Box::pin(async move {
        let mut response = ProduceResponse::default();
        for (name, partitions) in topics {
            let mut answers = Vec::new();
            for (index, appending) in partitions {
                let result = match appending {
                    Ok(appending) => appending.await.map_err(explain),
                    Err(failure) => Err(failure),
                };
                answers.push(answer(index, result));
            }
            response.responses.push(ProducedTopic {
                name,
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
    let text = "each record of a compacted topic must be valid and have a key";
    (
        code,
        (code == ErrorCode::InvalidRecord).then(|| text.to_owned()),
    )
}

fn check(records: Option<Bytes>, has_transactional_id: bool) -> Result<Bytes, Failure> {
    let failure = |code, text: &str| Err((code, Some(text.to_owned())));
    let batch = records.unwrap_or_default();
    let header = match check_new(&batch) {
        Ok(header) => header,
        Err(error) => {
            let code = match error {
                BatchError::Checksum | BatchError::Incomplete => ErrorCode::CorruptMessage,
                BatchError::OldFormat(_) => ErrorCode::UnsupportedForMessageFormat,
                BatchError::Invalid(_) => ErrorCode::InvalidRecord,
            };
            return failure(code, &error.to_string());
        }
    };
    if header.codec() > CODEC_MAX {
        return failure(ErrorCode::UnsupportedCompressionType, "unknown compression");
    }
    if header.is_transactional() && !has_transactional_id {
        return failure(
            ErrorCode::InvalidRecord,
            "the request has no transactional id",
        );
    }
    Ok(batch)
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
