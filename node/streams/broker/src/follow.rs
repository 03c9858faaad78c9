//! Writes the records and offsets of the primary site into the partitions of a standby.
//! [`stream::follow`] has the rules.

use crate::broker::ClusterBroker;
use crate::command::{Op, Outcome};
use crate::machine::read_info;
use crate::space;
use base::types::GroupId;
use bytes::Bytes;
use std::collections::VecDeque;
use stream::ErrorCode;
use stream::follow::{Append, CopiedBatch, Fence, OffsetsPage, Position, Records};
use stream::partition::{BatchInfo, Partition};
use stream_log::batch::{self, Header};
use stream_log::{StreamLog, records};

/// Offsets in one empty batch.
const EMPTY_OFFSETS_MAX: i64 = i32::MAX as i64;
/// Longest gap that is filled with empty batches: 8 MB of them.
const GAP_MAX: i64 = 1 << 48;
/// No sum of offsets overflows.
const OFFSET_MAX: i64 = 1 << 62;

impl ClusterBroker {
    /// Appends the primary's `records` if the partition ends at `from`, on whichever node leads it.
    /// Without `from`, it only returns the position. `OffsetOutOfRange` means that the copy must
    /// begin again.
    pub async fn follow(
        &self,
        group: GroupId,
        fence: Fence,
        from: Option<i64>,
        mut records: Records,
    ) -> Result<Position, ErrorCode> {
        let view = self.shared.control.view();
        if !records.batches.is_empty() && space::is_exhausted(&self.shared, view.streams(), group) {
            return Err(ErrorCode::KafkaStorageError);
        }
        if let Some(from) = from {
            records.batches = continuing(from, &records).ok_or(ErrorCode::CorruptMessage)?;
        }
        let op = Op::Follow(Append {
            from: from.unwrap_or(-1),
            records,
            time_ms: self.shared.wall_ms(),
        });
        match self.shared.propose_fenced(group, op, Some(fence)).await? {
            Outcome::Followed(position) => Ok(position),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    /// Executes `command` on whichever node leads the partition. [`Partition::apply_to_copy`] has
    /// its errors.
    pub async fn change_copy(
        &self,
        group: GroupId,
        fence: Fence,
        command: stream::cut::Command,
    ) -> Result<Position, ErrorCode> {
        let op = Op::Copy(command);
        match self.shared.propose_fenced(group, op, Some(fence)).await? {
            Outcome::Followed(position) => Ok(position),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    /// Replaces committed offsets in `group`, the partition that has them.
    pub async fn follow_offsets(
        &self,
        group: GroupId,
        fence: Fence,
        page: OffsetsPage,
    ) -> Result<(), ErrorCode> {
        let op = Op::FollowOffsets(page);
        let proposing = self.shared.propose_fenced(group, op, Some(fence));
        proposing.await.map(drop)
    }
}

/// The batches of `records` for a copy that ends at `from`. Empty batches stand for the offsets
/// that the primary no longer has. None if they are corrupt, or do not continue the copy.
fn continuing(from: i64, records: &Records) -> Option<Bytes> {
    let (mut batches, mut end) = (Vec::new(), from);
    let fill = |batches: &mut Vec<u8>, mut offset: i64, next: i64, epoch| {
        if next > OFFSET_MAX || next - offset > GAP_MAX {
            return None;
        }
        while offset < next {
            let count = (next - offset).min(EMPTY_OFFSETS_MAX);
            batches.extend(batch::empty(offset, i32::try_from(count - 1).ok()?, epoch));
            offset += count;
        }
        Some(())
    };
    for bytes in split(&records.batches)? {
        let header = batch::check(&bytes).ok()?;
        // The start can be inside the first batch.
        if end < header.base_offset && header.base_offset <= records.start {
            fill(&mut batches, end, header.base_offset, 0)?;
            end = header.base_offset;
        }
        let is_next = header.base_offset <= end && end < header.next_offset();
        match header.record_count {
            // Compaction has merged it with offsets that the copy has.
            0 if is_next => fill(&mut batches, end, header.next_offset(), header.leader_epoch)?,
            _ if header.base_offset == end => batches.extend_from_slice(&bytes),
            _ => return None,
        }
        end = header.next_offset();
    }
    if end < records.start && records.start == records.end {
        fill(&mut batches, end, records.start, 0)?;
    }
    Some(batches.into())
}

/// None unless `batches` are whole batches.
fn split(batches: &Bytes) -> Option<Vec<Bytes>> {
    let (mut rest, mut all) = (batches.clone(), Vec::new());
    while !rest.is_empty() {
        let header = Header::parse(&rest).ok()?;
        let is_valid = header.bytes <= rest.len()
            && header.base_offset < OFFSET_MAX
            && header.last_offset_delta < i32::MAX;
        all.push(rest.split_to(is_valid.then_some(header.bytes)?));
    }
    Some(all)
}

/// Applies a command. Returns the batches that must be written.
pub(crate) fn apply(
    partition: &mut Partition,
    append: &Append,
) -> Result<VecDeque<Vec<u8>>, ErrorCode> {
    let batches = split(&append.records.batches).ok_or(ErrorCode::CorruptMessage)?;
    let described: Option<Vec<CopiedBatch>> = batches.iter().map(describe).collect();
    let described = described.ok_or(ErrorCode::CorruptMessage)?;
    let epochs = partition.follow(append, &described)?;
    let (mut stamped, mut offset) = (VecDeque::new(), append.from);
    for ((bytes, described), epoch) in batches.iter().zip(described).zip(epochs) {
        let mut bytes = bytes.to_vec();
        batch::stamp(&mut bytes, offset, epoch);
        stamped.push_back(bytes);
        offset += i64::from(described.info.records);
    }
    Ok(stamped)
}

/// Writes the batches. After an error, `batches` has those that are not written.
pub(crate) fn write(
    log: &mut StreamLog,
    batches: &mut VecDeque<Vec<u8>>,
) -> Result<(), stream_log::Error> {
    while let Some(bytes) = batches.front() {
        log.append(bytes)?;
        batches.pop_front();
    }
    Ok(())
}

fn describe(batch: &Bytes) -> Option<CopiedBatch> {
    let header = Header::parse(batch).ok()?;
    let is_commit = if header.is_control() {
        Some(records::is_commit_marker(batch)?)
    } else {
        None
    };
    Some(CopiedBatch {
        leader_epoch: header.leader_epoch,
        info: BatchInfo {
            records: header.last_offset_delta + 1,
            ..read_info(batch)?
        },
        is_commit,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fences::of_version;
    use crate::local::lock;
    use crate::machine::Machine;
    use crate::snapshot::tests::{apply, open};
    use raft::eraftpb::Entry;
    use replica::state_machine::{Committed, StateMachine};
    use stream::partition::{self, Lead};
    use stream_log::records::{ProducerStamp, Record, encode};

    fn records_at(offset: i64, count: usize) -> Vec<u8> {
        let mut bytes = encode(&vec![Record::default(); count], ProducerStamp::NONE);
        batch::stamp(&mut bytes, offset, 3);
        bytes
    }

    fn read(start: i64, end: i64, batches: &[Vec<u8>]) -> Records {
        Records {
            batches: batches.concat().into(),
            start,
            end,
            ..Records::default()
        }
    }

    /// First offset and number of records of each batch.
    fn shapes(batches: Option<Bytes>) -> Option<Vec<(i64, i32)>> {
        let headers = split(&batches?)?.into_iter();
        let headers = headers.map(|bytes| batch::check(&bytes).unwrap());
        Some(
            headers
                .map(|header| (header.base_offset, header.record_count))
                .collect(),
        )
    }

    fn run(machine: &mut Machine, index: u64, op: Op, version: u64) -> Outcome {
        let entry = Entry {
            index,
            term: 1,
            data: op.into_fenced(Some(of_version(version))).into(),
            ..Entry::default()
        };
        let applied = machine.apply(vec![Committed { entry, conf: None }]);
        Outcome::decode(applied.unwrap().entries[0].outcome.as_ref().unwrap()).unwrap()
    }

    #[test]
    fn empty_batches_stand_for_what_retention_and_compaction_have_removed() {
        let of = |from, records| shapes(continuing(from, &records));
        let retained = read(11, 12, &[records_at(10, 2)]);
        assert_eq!(of(4, retained), Some(vec![(4, 0), (10, 2)]));
        let merged = read(0, 10, &[batch::empty(0, 8, 3), records_at(9, 1)]);
        assert_eq!(of(4, merged), Some(vec![(4, 0), (9, 1)]));
        let far = EMPTY_OFFSETS_MAX + 5;
        let all_gone = Some(vec![(0, 0), (EMPTY_OFFSETS_MAX, 0)]);
        assert_eq!(of(0, read(far, far, &[])), all_gone);
        assert_eq!(of(0, read(11, 12, &[])), Some(Vec::new()));
    }

    #[test]
    fn batches_that_do_not_continue_the_copy_are_refused() {
        let mut damaged = records_at(4, 1);
        *damaged.last_mut().unwrap() ^= 1;
        let cut = records_at(4, 1)[..65].to_vec();
        for records in [records_at(5, 1), records_at(3, 2), damaged, cut] {
            assert_eq!(continuing(4, &read(0, 9, &[records])), None);
        }
        assert_eq!(continuing(0, &read(i64::MAX, i64::MAX, &[])), None);
    }

    #[test]
    fn a_partition_that_has_gone_back_is_so_after_a_restart() {
        use stream::cut::{BeginCopy, Command, Point, Step};
        let dir = tempfile::tempdir().unwrap();
        let (mut machine, _) = open(dir.path());
        let append = |count| {
            let batch = records_at(0, count).into();
            partition::Op::Append(partition::Append { batch })
        };
        for index in 2..50 {
            apply(&mut machine, index, append(1));
        }
        machine.answer(()).unwrap();
        let fork = Some(Point {
            end: 2,
            ..Point::default()
        });
        let step = Some(Step::Begin(BeginCopy {
            fork,
            is_in_cut: false,
        }));
        run(
            &mut machine,
            50,
            Op::Copy(Command {
                step,
                ..Command::default()
            }),
            1,
        );
        apply(&mut machine, 51, append(3));
        drop(machine);
        let (mut machine, local) = open(dir.path());
        apply(&mut machine, 51, append(3));
        let batches = lock(&local.log).as_mut().unwrap().read(0, 1 << 20);
        assert_eq!(shapes(batches.ok()), Some(vec![(0, 1), (1, 1), (2, 3)]));
    }

    /// N-F18.
    #[test]
    fn a_copy_has_the_offsets_of_the_primary_and_refuses_a_late_write() {
        let dir = tempfile::tempdir().unwrap();
        let (mut machine, local) = open(dir.path());
        let lead = Lead {
            epoch: 100,
            ..Lead::default()
        };
        apply(&mut machine, 2, partition::Op::Lead(lead));
        let mut records = read(10, 13, &[records_at(10, 2), records_at(12, 1)]);
        let original = records.batches.clone();
        records.batches = continuing(0, &records).unwrap();
        let follow = Op::Follow(Append {
            records,
            ..Append::default()
        });
        let followed = Outcome::Followed(Position {
            end: 13,
            stable: 13,
        });
        assert_eq!(run(&mut machine, 3, follow.clone(), 7), followed);
        assert_eq!(run(&mut machine, 4, follow, 7), followed);
        let copied = lock(&local.log).as_mut().unwrap().read(10, 1 << 20);
        assert_eq!(copied.unwrap(), original);

        let batch = records_at(0, 1).into();
        let write = Op::Partition(partition::Command {
            time_ms: 5,
            op: Some(partition::Op::Append(partition::Append { batch })),
        });
        let refused = ErrorCode::KafkaStorageError.into();
        assert_eq!(run(&mut machine, 5, write.clone(), 6), refused);
        assert_eq!(run(&mut machine, 6, write, 8), Outcome::Appended(13));
    }
}
