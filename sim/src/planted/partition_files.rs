//! Bugs in the storage of partitions, injected between two runs of a manager's process: the files
//! are rewritten as a manager with the bug would have left them, with valid checksums.
#![expect(
    clippy::disallowed_methods,
    reason = "the files of a simulated disk, while their node is down"
)]

use bytes::Bytes;
use simdisk::{Damage, Fault, OpKind, Rule, disk};
use std::path::Path;
use stream_log::batch::{self, Header};
use stream_log::records::{ProducerStamp, decode, encode};
use wal::{Record, Wal};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PartitionBug {
    /// No file of the partitions is synced, not even their log.
    UnsyncedLog,
    /// Segments are not synced before the state says that they are.
    UnsyncedSegments,
    /// At a start, each log is cut after the last entry that is known to be committed.
    CutAtCommit,
    /// The first record of each partition has a changed byte.
    UncheckedRecord,
    /// The first batch of each partition has another time on each manager.
    OwnTime,
}

/// Injects `bug` before a start of the manager `name`. Returns a description if it has changed
/// something.
pub(super) fn inject(bug: PartitionBug, name: &str, options: wal::Options) -> Option<String> {
    match bug {
        PartitionBug::UnsyncedLog => skip_syncs(name, "/groups/"),
        PartitionBug::UnsyncedSegments => skip_syncs(name, "/partition/0"),
        PartitionBug::CutAtCommit => cut_at_commit(name, options),
        PartitionBug::UncheckedRecord => edit_first_batches(name, change_value),
        PartitionBug::OwnTime => edit_first_batches(name, |_, bytes| {
            let own = i64::from(*name.as_bytes().last()?);
            let mut bytes = bytes.to_vec();
            batch::set_append_time(&mut bytes, 4_000_000_000_000 + own);
            Some(bytes)
        }),
    }
}

fn skip_syncs(name: &str, part: &str) -> Option<String> {
    disk(name).inject(Rule::always(OpKind::Sync, part, Fault::Lie));
    Some(format!("does not sync {part}* from now on"))
}

fn cut_at_commit(name: &str, options: wal::Options) -> Option<String> {
    let dir = Path::new("/simdisk").join(name).join("manager/groups/log");
    let (log, recovered) = Wal::open(&dir, options).ok()?;
    drop(log);
    let (mut records, mut count) = (vec![Record::Genesis(recovered.genesis?)], 0);
    for (group, log) in recovered.groups {
        let (Some(state), Some(mark)) = (log.hard_state, log.snapshot) else {
            continue;
        };
        let mut entries = log.entries;
        count += entries.iter().filter(|it| it.index > state.commit).count();
        entries.retain(|entry| mark.index < entry.index && entry.index <= state.commit);
        records.push(Record::SnapshotMark { group, mark });
        records.extend((!entries.is_empty()).then_some(Record::Entries { group, entries }));
        records.push(Record::HardState { group, state });
    }
    for file in std::fs::read_dir(&dir).ok()?.flatten() {
        std::fs::remove_file(file.path()).expect("a file of a simulated disk can be removed");
    }
    let written = Wal::open(&dir, options).and_then(|(mut log, _)| log.append_and_sync(&records));
    written.expect("a log of a simulated disk can be written");
    Some(format!(
        "cuts {count} entries off the logs of its partitions"
    ))
}

/// Replaces the first batch of each partition by one of the same length, and removes the index with
/// the checksum of the segment.
fn edit_first_batches(
    name: &str,
    edit: impl Fn(&Header, Bytes) -> Option<Vec<u8>>,
) -> Option<String> {
    let edit_file = |path: &str| {
        let stem = path.strip_suffix("/00000000000000000000.log")?;
        let mut bytes = disk(name).read_file(path)?;
        let header = Header::parse(&bytes).ok()?;
        let first = bytes.get_mut(..header.bytes)?;
        let edited = edit(&header, Bytes::copy_from_slice(first));
        first.copy_from_slice(&edited.filter(|edited| edited.len() == header.bytes)?);
        disk(name).damage(&format!("{stem}/{:020}.idx", 0), Damage::Remove);
        let path = format!("/simdisk/{name}/{}", path.trim_start_matches('/'));
        std::fs::write(path, bytes).ok()
    };
    let files = disk(name).list_files();
    let count = files.iter().filter_map(|(path, _)| edit_file(path)).count();
    (count > 0).then(|| format!("has changed batches in {count} segments"))
}

/// The batch with another first byte in the value of its first record.
fn change_value(header: &Header, bytes: Bytes) -> Option<Vec<u8>> {
    let records = decode(&bytes).ok().filter(|_| !header.is_transactional())?;
    let mut records: Vec<_> = records.into_iter().map(|(_, record)| record).collect();
    let value = records.first_mut()?.value.as_mut()?;
    *value = [&b"?"[..], value.get(1..)?].concat().into();
    let producer = ProducerStamp {
        id: header.producer_id,
        epoch: header.producer_epoch,
        sequence: header.base_sequence,
    };
    let mut changed = encode(&records, producer);
    batch::stamp(&mut changed, header.base_offset, header.leader_epoch);
    Some(changed)
}
