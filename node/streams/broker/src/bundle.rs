//! A bundle: an `Append` with several batches, one after the other. Each is applied as if it had an
//! entry of its own, and has its own outcome. Pure.

use crate::command::Outcome;
use crate::machine::{batch_of, read_info};
use crate::shared::outcome_of;
use bytes::Bytes;
use stream::partition::{self, Append, Command, Op, Partition};
use stream::{ErrorCode, UnknownOperation};
use stream_log::batch::{self, Header};

/// Applies any command. Returns the encoded outcomes, and the batches to write, if any.
pub(crate) fn apply(
    partition: &mut Partition,
    command: Command,
) -> Result<(Bytes, Option<Vec<u8>>), UnknownOperation> {
    let (mut outcomes, mut batches) = (Vec::new(), Vec::new());
    let mut next = Some(command);
    while let Some(mut command) = next {
        next = split_off_rest(&mut command);
        let outcome = partition.apply(&command, read_info)?;
        if let partition::Outcome::Appended {
            base_offset,
            leader_epoch,
        } = outcome
        {
            let start = batches.len();
            match &command.op {
                Some(Op::Append(append)) => batches.extend_from_slice(&append.batch),
                _ => batches.extend(batch_of(command)),
            }
            batch::stamp(&mut batches[start..], base_offset, leader_epoch);
        }
        outcomes.extend_from_slice(&Outcome::from(outcome).encode());
    }
    Ok((outcomes.into(), (!batches.is_empty()).then_some(batches)))
}

/// The offset of the batch at a position of its bundle.
pub(crate) fn offset_at(outcomes: &Bytes, position: usize) -> Result<i64, ErrorCode> {
    let Some(own) = outcomes.chunks(Outcome::NUMBER_BYTES).nth(position) else {
        // The whole entry was refused.
        return outcome_of(Ok(outcomes.clone())).and(Err(ErrorCode::UnknownServerError));
    };
    match outcome_of(Ok(outcomes.slice_ref(own)))? {
        Outcome::Appended(offset) => Ok(offset),
        _ => Err(ErrorCode::UnknownServerError),
    }
}

/// Leaves the first batch in `command`. Returns a command with the others, if there are any.
fn split_off_rest(command: &mut Command) -> Option<Command> {
    let Some(Op::Append(Append { batch })) = &mut command.op else {
        return None;
    };
    let first_bytes = Header::parse(batch).ok()?.bytes;
    let batch = (first_bytes < batch.len()).then(|| batch.split_off(first_bytes))?;
    Some(Command {
        time_ms: command.time_ms,
        op: Some(Op::Append(Append { batch })),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use stream_log::records::{ProducerStamp, Record, encode};
    use stream_log::{Options, StreamLog};

    #[test]
    fn repeated_and_refused_batches_do_not_affect_the_others_of_their_bundle() {
        let pair = |sequence| {
            let producer = ProducerStamp {
                id: 7,
                epoch: 0,
                sequence,
            };
            encode(&[Record::default(), Record::default()], producer)
        };
        let batch = [0, 2, 0, 9, 4].map(pair).concat().into();
        let (time_ms, op) = (5, Some(Op::Append(Append { batch })));
        let (outcomes, batches) =
            apply(&mut Partition::default(), Command { time_ms, op }).unwrap();
        let gap = Err(ErrorCode::OutOfOrderSequenceNumber);
        let offsets = [0, 1, 2, 3, 4].map(|position| offset_at(&outcomes, position));
        assert_eq!(offsets, [Ok(0), Ok(2), Ok(0), gap, Ok(4)]);

        let (dir, batches) = (tempfile::tempdir().unwrap(), batches.unwrap());
        let mut log = StreamLog::open(
            dir.path(),
            Options {
                segment_bytes: 1_000,
            },
            0..0,
        )
        .unwrap();
        assert!(log.append_all(&batches[..batches.len() - 1]).is_err());
        log.append_all(&batches).unwrap();
        for offset in [0, 2, 4] {
            let header = batch::check(&log.read(offset, 1).unwrap()).unwrap();
            assert_eq!(i64::from(header.base_sequence), offset);
        }
        assert_eq!(log.end(), 6);
    }

    #[test]
    fn the_refusal_of_an_entry_counts_for_all_its_batches() {
        let code = ErrorCode::KafkaStorageError;
        for position in 0..2 {
            assert_eq!(
                offset_at(&Outcome::from(code).encode(), position),
                Err(code)
            );
        }
    }
}
