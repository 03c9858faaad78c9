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
use base::types::{CONTROL_GROUP, GroupId, Index, NodeId, Term};
use base::view::{Applied, Scan, View, Writes};
use bytes::Bytes;
use kv::command::Put;
use prost::Message;
use state::Batch;
use state::command::{Command, Op};
use std::path::{Path, PathBuf};
use store::Store;
use wal::{GroupLog, Record, Wal};

/// Maximum number of entries that are applied again.
const REAPPLIED_MAX: usize = 8;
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

    /// The same, but only for a log that was trimmed.
    pub(super) fn edit_trimmed(
        &self,
        edit: impl FnOnce(&mut GroupLog) -> Option<String>,
    ) -> Option<String> {
        let (log, _) = Wal::open(&self.root.join("wal"), self.options()).ok()?;
        let is_trimmed = log.stats().first_segment > 1;
        drop(log);
        is_trimmed.then(|| self.edit(edit)).flatten()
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

    /// Adds a record of the last removed group, as if its removal had been lost.
    pub(super) fn return_group(&self) -> Option<String> {
        let dir = self.root.join("groups/log");
        let records = wal::inspect(&dir).ok()?.items.into_iter().rev();
        let number = |record: &str| {
            record
                .strip_prefix('g')?
                .strip_suffix(": removed")?
                .parse::<u64>()
                .ok()
        };
        let group = GroupId(records.flat_map(|item| number(&item.record)).next()?);
        let state = wal::HardState::default();
        let (mut log, _) = Wal::open(&dir, self.options()).ok()?;
        log.append_and_sync(&[Record::HardState { group, state }])
            .ok()?;
        Some(format!("has group {group} again, which was removed"))
    }

    /// Applies the last entries to a cleanly closed store again, as a node would that did not store
    /// its position.
    pub(super) fn apply_again(&self) -> Option<String> {
        let (log, recovered) = Wal::open(&self.root.join("wal"), self.options()).ok()?;
        drop(log);
        let group = recovered.groups.get(&CONTROL_GROUP)?;
        let store = Store::open(&self.root.join("store"), &self.knobs).ok()?;
        let position = base::view::applied(&store).ok()??;
        let entries = last_entries(group, position.index);
        let first = entries.first()?;
        let behind = OldPositionView {
            store: &store,
            position: Applied {
                index: first.index.0 - 1,
                // The smallest possible term: terms never decrease along the log.
                term: 0,
                ..position
            },
        };
        let mut batch = Batch::new(&behind).ok()?;
        for entry in &entries {
            let again = state::Entry {
                index: entry.index,
                term: entry.term,
                payload: entry.data.clone(),
            };
            batch.apply(&again).ok()?;
        }
        let writes = batch.finish();
        store.write(writes).ok()?;
        store.close().ok()?;
        Some(format!("applies its last {} entries again", entries.len()))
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

    /// Gives the store other contents at its position, with a valid hash.
    pub(super) fn change_history(&self) -> Option<String> {
        let store = Store::open(&self.root.join("store"), &self.knobs).ok()?;
        let position = base::view::applied(&store).ok()??;
        let (index, term) = (Index(position.index), Term(position.term));
        let behind = OldPositionView {
            store: &store,
            position: Applied {
                index: index.0.checked_sub(1)?,
                term: 0,
                ..position
            },
        };
        let put = Put {
            key: "another history".into(),
            ..Put::default()
        };
        let command = Command {
            op: Some(Op::Put(put)),
            ..Command::default()
        };
        let mut batch = Batch::new(&behind).ok()?;
        let payload = command.encode_to_vec().into();
        let entry = state::Entry {
            index,
            term,
            payload,
        };
        batch.apply(&entry).ok()?;
        let writes = batch.finish();
        store.write(writes).ok()?;
        store.close().ok()?;
        Some(format!("its store has another entry {index}"))
    }
}

/// The last normal entries up to `last`.
fn last_entries(group: &GroupLog, last: u64) -> Vec<wal::Entry> {
    let applied: Vec<&wal::Entry> = group
        .entries
        .iter()
        .filter(|entry| entry.index.0 <= last)
        .collect();
    let ordinary = applied
        .iter()
        .rev()
        .take(REAPPLIED_MAX)
        .take_while(|entry| entry.kind == 0);
    let mut entries: Vec<wal::Entry> = ordinary.map(|entry| (*entry).clone()).collect();
    entries.reverse();
    entries
}

/// A store that reports an older position than its real one.
struct OldPositionView<'a> {
    store: &'a Store,
    /// The reported position.
    position: Applied,
}

impl View for OldPositionView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, base::view::Error> {
        if key == POSITION {
            return Ok(Some(self.position.encode_to_vec().into()));
        }
        self.store.get(key)
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan<'_> {
        self.store.scan(start, end)
    }
}

/// Removes a term and vote that no entry followed, as if they had not been synced.
pub(super) fn lose_hard_state(group: &mut GroupLog) -> Option<String> {
    let last = group.entries.last().map(|entry| entry.term);
    let term = last.unwrap_or(group.snapshot.unwrap_or_default().term);
    let state = group
        .hard_state
        .as_mut()
        .filter(|state| state.term > term)?;
    let lost = std::mem::replace(&mut state.term, term);
    state.vote = NodeId(0);
    Some(format!("has lost term {lost} and its vote"))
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

/// Removes the last `count` entries, unless a snapshot covers them.
pub(super) fn drop_tail(group: &mut GroupLog, count: usize) -> Option<String> {
    let base = group.snapshot.unwrap_or_default().index;
    let mut dropped = 0;
    while dropped < count && group.entries.last().is_some_and(|entry| entry.index > base) {
        group.entries.pop();
        dropped += 1;
    }
    let last = group
        .entries
        .last()
        .map_or(base, |entry| entry.index)
        .max(base);
    let state = group.hard_state.as_mut()?;
    state.commit = state.commit.min(last);
    // Keeps the term, which may have been sent to other nodes without an entry.
    state.term = state.term.max(Term(1));
    (dropped > 0).then(|| format!("has lost its last {dropped} entries"))
}

/// Flips one bit of one entry's value, with valid checksums.
pub(super) fn flip_value(group: &mut GroupLog, draw: u64) -> Option<String> {
    let base = group.snapshot.unwrap_or_default().index;
    let usable =
        |entry: &&mut wal::Entry| entry.index > base && entry.kind == 0 && !entry.data.is_empty();
    let mut entries: Vec<&mut wal::Entry> = group.entries.iter_mut().filter(usable).collect();
    if entries.is_empty() {
        return None;
    }
    let place = usize::try_from(draw % entries.len() as u64).ok()?;
    let entry = &mut entries[place];
    let (data, at) = flipped(&entry.data)?;
    entry.data = data;
    Some(format!(
        "accepts entry {} with byte {at} corrupted",
        entry.index
    ))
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
