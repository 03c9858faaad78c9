//! Bugs in the storage of partitions, injected between two runs of a manager's process: the files
//! are rewritten as a manager with the bug would have left them, with valid checksums.
#![expect(
    clippy::disallowed_methods,
    reason = "the files of a simulated disk, while their node is down"
)]

use bytes::Bytes;
use simdisk::{Damage, Fault, OpKind, Rule, disk};
use stream_log::batch::{self, Header};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PartitionBug {
    /// Segments are not synced before the state says that they are.
    UnsyncedSegments,
    /// The first batch of each partition has another time on each manager.
    OwnTime,
}

/// Injects `bug` before a start of the manager `name`. Returns a description if it has changed
/// something.
pub(super) fn inject(bug: PartitionBug, name: &str) -> Option<String> {
    match bug {
        PartitionBug::UnsyncedSegments => skip_syncs(name, "/partition/0"),
        PartitionBug::OwnTime => edit_first_batches(name, |bytes| {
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

/// Replaces the first batch of each partition by one of the same length, and removes the index with
/// the checksum of the segment.
fn edit_first_batches(name: &str, edit: impl Fn(Bytes) -> Option<Vec<u8>>) -> Option<String> {
    let edit_file = |path: &str| {
        let stem = path.strip_suffix("/00000000000000000000.log")?;
        let mut bytes = disk(name).read_file(path)?;
        let header = Header::parse(&bytes).ok()?;
        let first = bytes.get_mut(..header.bytes)?;
        let edited = edit(Bytes::copy_from_slice(first));
        first.copy_from_slice(&edited.filter(|edited| edited.len() == header.bytes)?);
        disk(name).damage(&format!("{stem}/{:020}.idx", 0), Damage::Remove);
        let path = format!("/simdisk/{name}/{}", path.trim_start_matches('/'));
        std::fs::write(path, bytes).ok()
    };
    let files = disk(name).list_files();
    let count = files.iter().filter_map(|(path, _)| edit_file(path)).count();
    (count > 0).then(|| format!("has changed batches in {count} segments"))
}
