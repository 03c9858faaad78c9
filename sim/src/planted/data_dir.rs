//! Bugs in storage, injected between two runs of a node's process: the log is rewritten as a node
//! with the bug would have left it, complete and with valid checksums. The node itself is
//! unchanged.
//!
//! Everything runs on the simulator's own madsim node while the node is down and its disk has
//! power.
#![expect(
    clippy::disallowed_methods,
    reason = "the files of a simulated disk, while their node is down"
)]

use base::knobs::Knobs;
use base::types::CONTROL_GROUP;
use base::view::{Applied, Writes};
use bytes::Bytes;
use prost::Message;
use state::command::Command;
use std::path::{Path, PathBuf};
use store::Store;
use wal::{GroupLog, Record, Wal};

/// Maximum number of entries that a store lacks before its position.
const SKIPPED_MAX: usize = 8;

/// Key of the record that has the store's position in the log (`docs/internals/formats/store.md`).
const POSITION: [u8; 2] = [0x01, 0x01];

/// The data directory of a node that is down.
pub(super) struct NodeDataDir {
    root: PathBuf,
    knobs: Knobs,
}

impl NodeDataDir {
    /// The data directory of `name`.
    pub(super) fn of(name: &str, knobs: &Knobs) -> Self {
        NodeDataDir {
            root: format!("/simdisk/{name}/manager").into(),
            knobs: knobs.clone(),
        }
    }

    /// The same sizes as the node's.
    pub(super) fn options(&self) -> wal::Options {
        wal::Options::new((self.knobs.segment_bytes / 512 * 512).max(8 << 10))
    }

    /// Rewrites the log as changed by `edit`, which returns a description. Changes nothing if
    /// `edit` returns none, or if there is no valid log of a member.
    pub(super) fn edit(
        &self,
        edit: impl FnOnce(&mut GroupLog) -> Option<String>,
    ) -> Option<String> {
        let dir = self.root.join("wal");
        let (log, recovered) = Wal::open(&dir, self.options()).ok()?;
        drop(log);
        let genesis = recovered.genesis?;
        let mut group = recovered.groups.get(&CONTROL_GROUP).cloned()?;
        let what = edit(&mut group)?;
        self.write_log(&dir, genesis, group)
            .expect("a log of a simulated disk can be written");
        Some(what)
    }

    /// Writes a new log with `genesis` and `group`.
    fn write_log(
        &self,
        dir: &Path,
        genesis: wal::Genesis,
        group: GroupLog,
    ) -> Result<(), wal::Error> {
        for file in std::fs::read_dir(dir)
            .expect("the log was just read")
            .flatten()
        {
            std::fs::remove_file(file.path()).expect("a file of a simulated disk can be removed");
        }
        let mut records = vec![Record::Genesis(genesis)];
        let base = group.snapshot.unwrap_or_default();
        if group.snapshot.is_some() {
            records.push(Record::SnapshotMark {
                group: CONTROL_GROUP,
                mark: base,
            });
        }
        let entries: Vec<wal::Entry> = group
            .entries
            .into_iter()
            .filter(|entry| entry.index > base.index)
            .collect();
        if !entries.is_empty() {
            records.push(Record::Entries {
                group: CONTROL_GROUP,
                entries,
            });
        }
        if let Some(state) = group.hard_state {
            records.push(Record::HardState {
                group: CONTROL_GROUP,
                state,
            });
        }
        let (mut log, _) = Wal::open(dir, self.options())?;
        log.append_and_sync(&records).map(|_| ())
    }
}

impl NodeDataDir {
    /// Moves the store's position past committed entries that it does not contain.
    pub(super) fn skip_entries(&self) -> Option<String> {
        let (log, recovered) = Wal::open(&self.root.join("wal"), self.options()).ok()?;
        drop(log);
        let group = recovered.groups.get(&CONTROL_GROUP)?;
        let commit = group.hard_state?.commit;
        let store = Store::open(&self.root.join("store"), &self.knobs).ok()?;
        let position = base::view::applied(&store).ok()??;
        let missing = group.entries.iter();
        let missing =
            missing.filter(|entry| entry.index.0 > position.index && entry.index <= commit);
        let last = missing.take(SKIPPED_MAX).last()?;
        let moved = Applied {
            index: last.index.0,
            term: last.term.0,
            ..position
        };
        let mut writes = Writes::default();
        writes.set(
            Bytes::from_static(&POSITION),
            Some(moved.encode_to_vec().into()),
        );
        store.write(writes).ok()?;
        store.close().ok()?;
        Some(format!("its store lacks entries up to {}", last.index))
    }
}

/// Removes the vote of the current term.
pub(super) fn forget_vote(group: &mut GroupLog) -> Option<String> {
    let state = group
        .hard_state
        .as_mut()
        .filter(|state| state.vote.0 != 0)?;
    let (vote, term) = (std::mem::take(&mut state.vote), state.term);
    Some(format!("has lost its vote for node {vote} in term {term}"))
}

/// `data` with a changed byte that still decodes as a command, and the position of that byte. Tries
/// the last bytes first.
pub(super) fn flipped(data: &Bytes) -> Option<(Bytes, usize)> {
    let right = Command::decode(data.clone()).ok()?;
    (0..data.len()).rev().find_map(|at| {
        let mut bytes = data.to_vec();
        bytes[at] ^= 1;
        let changed = Bytes::from(bytes);
        let other = Command::decode(changed.clone()).ok()?;
        let reads = other != right && other.op.is_some() && other.session == right.session;
        reads.then_some((changed, at))
    })
}
