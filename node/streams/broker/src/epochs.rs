//! Checks the leader epochs of batches that were read. The checksum of a batch does not cover its
//! epoch, and a consumer that gets a wrong one takes the partition for truncated.

use stream::partition::Partition;
use stream_log::batch;

/// An error if one of `batches` has another leader epoch than `partition` gave it.
pub(crate) fn check(partition: &Partition, batches: &[u8]) -> Result<(), String> {
    for (header, _) in batch::split(batches) {
        // An empty batch of compaction has the epoch of its last offset, unless it has the greatest
        // length: then it is a part of a longer gap.
        let is_part = header.last_offset_delta == i32::MAX - 1;
        let (offset, epoch) = (header.next_offset() - 1, header.leader_epoch);
        if !is_part && !partition.may_have_epoch(offset, epoch) {
            return Err(format!(
                "the batch with offset {offset} is corrupt: its leader epoch is not {epoch}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::machine::Machine;
    use crate::snapshot::tests::{apply, open, target};
    use replica::state_machine::StateMachine;
    use store::snapshot;
    use stream::partition::{Append, Lead, Op};
    use stream_log::records::{ProducerStamp, Record, encode};

    /// The receiver would store it with a new checksum, and no scrubber could find it any more.
    #[test]
    #[expect(clippy::disallowed_methods, reason = "corrupts a file on purpose")]
    fn a_corrupt_leader_epoch_does_not_reach_a_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let (mut machine, _) = open(dir.path());
        for (index, epoch) in [(2, 4), (4, 5)] {
            let lead = Lead {
                epoch,
                ..Lead::default()
            };
            apply(&mut machine, index, Op::Lead(lead));
            let batch = encode(&[Record::default()], ProducerStamp::NONE).into();
            apply(&mut machine, index + 1, Op::Append(Append { batch }));
        }
        let view = machine.freeze().unwrap().view.unwrap();
        Machine::write(&view, &target(dir.path())).unwrap();
        let segment = dir.path().join(format!("partition/{:020}.log", 0));
        let mut bytes = std::fs::read(&segment).unwrap();
        bytes[15] ^= 1;
        std::fs::write(&segment, bytes).unwrap();
        match Machine::write(&view, &target(dir.path())) {
            Err(snapshot::Error::State(error)) => assert!(error.is_corruption(), "{error}"),
            other => panic!("{other:?}"),
        }
    }
}
