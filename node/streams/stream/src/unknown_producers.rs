//! Finds the oldest waiting batch of a producer that a partition does not know.
//!
//! A producer does not notice that its topic was deleted and created again. It continues with its
//! sequence numbers, and librdkafka and kafkajs give up for good if that is refused. But the first
//! batch that arrives must not be accepted at once, as Kafka does it: an earlier one may have been
//! refused, and must come first. So the partition asks for a retry. Clients retry in order, so the
//! first batch that arrives again is the oldest one.

use crate::partition::BatchInfo;

/// Batches that are remembered. Then all are forgotten, which costs their producers another retry.
const BATCHES_MAX: usize = 5_000;

#[derive(Clone, PartialEq, prost::Message)]
pub struct UnknownProducers {
    /// The batches that were refused. Those of one producer are ascending.
    #[prost(message, repeated, tag = "1")]
    refused: Vec<RefusedBatch>,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct RefusedBatch {
    #[prost(int64, tag = "1")]
    producer_id: i64,
    #[prost(int32, tag = "2")]
    epoch: i32,
    #[prost(int32, tag = "3")]
    sequence: i32,
}

impl UnknownProducers {
    /// True if this batch has arrived before, and no earlier one since then.
    pub(crate) fn admit(&mut self, batch: BatchInfo) -> bool {
        let new = RefusedBatch {
            producer_id: batch.producer_id,
            epoch: batch.producer_epoch.into(),
            sequence: batch.first_sequence,
        };
        if self.refused.contains(&new) {
            return true;
        }
        let is_earlier =
            |refused: &RefusedBatch| (refused.epoch, refused.sequence) < (new.epoch, new.sequence);
        self.refused
            .retain(|refused| refused.producer_id != new.producer_id || is_earlier(refused));
        if self.refused.len() == BATCHES_MAX {
            self.refused.clear();
        }
        self.refused.push(new);
        false
    }

    pub(crate) fn forget(&mut self, producer_id: i64) {
        self.refused
            .retain(|refused| refused.producer_id != producer_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorCode;
    use crate::partition::{Append, Command, Op, Outcome, Partition};

    const RETRY: Outcome = Outcome::Refused(ErrorCode::NotEnoughReplicas);

    fn append(partition: &mut Partition, producer_id: i64, first_sequence: i32) -> Outcome {
        let batch = BatchInfo {
            records: 1,
            producer_id,
            producer_epoch: 0,
            first_sequence,
            is_transactional: false,
        };
        let command = Command {
            time_ms: producer_id,
            op: Some(Op::Append(Append::default())),
        };
        partition.apply(&command, |_| Some(batch)).unwrap()
    }

    fn appended(base_offset: i64) -> Outcome {
        Outcome::Appended {
            base_offset,
            leader_epoch: 0,
        }
    }

    #[test]
    fn a_producer_continues_in_a_new_topic_with_its_oldest_batch() {
        let mut partition = Partition::default();
        // A delayed request, then a round whose first batch was refused elsewhere.
        for sequence in [12, 21, 22, 20, 21, 22] {
            assert_eq!(append(&mut partition, 7, sequence), RETRY, "{sequence}");
        }
        for (offset, sequence) in (0..).zip(20..23) {
            assert_eq!(append(&mut partition, 7, sequence), appended(offset));
        }
        assert_eq!(partition.unknown_producers, UnknownProducers::default());
        let base_offset = Some(1);
        assert_eq!(
            append(&mut partition, 7, 21),
            Outcome::Duplicate { base_offset }
        );
        // This one was never written here, so it must not be acknowledged.
        let skipped = Outcome::Refused(ErrorCode::OutOfOrderSequenceNumber);
        assert_eq!(append(&mut partition, 7, 12), skipped);
    }

    #[test]
    fn a_forgotten_producer_does_not_write_a_batch_twice() {
        let mut partition = Partition::default();
        append(&mut partition, 0, 0);
        append(&mut partition, 0, 1);
        for id in 1..6_000 {
            append(&mut partition, id, 0);
        }
        let unknown = Outcome::Refused(ErrorCode::UnknownProducerId);
        assert_eq!([1, 1].map(|at| append(&mut partition, 0, at)), [unknown; 2]);
    }

    #[test]
    fn refused_batches_have_a_bound() {
        let mut partition = Partition::default();
        for id in 0..=BATCHES_MAX as i64 {
            append(&mut partition, id, 1);
        }
        assert_eq!(partition.unknown_producers.refused.len(), 1);
    }
}
