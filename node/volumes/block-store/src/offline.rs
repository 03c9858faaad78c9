//! The replica of a stopped storage process: its writes, a plain image of it, or a new group.

use crate::checkpoint::{self, Checkpoint, State};
use crate::extents::Table;
use crate::image::Image;
use crate::volume::{DIR, Volume};
use base::types::{GroupId, Index, Term};
use block::{Change, Command, Header, Lineage, Verdict};
use raft::eraftpb::EntryType;
use replica::state_machine::{LoadError, Position};
use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io;
use std::path::Path;
use store::snapshot;
use wal::{Entry, GroupLog};

#[derive(Clone, Debug)]
pub struct Recovered {
    /// The last entry in the image.
    pub index: Index,
    pub header: Header,
    /// These failed their checksums, and were copied as they are.
    pub corrupt_blocks: Vec<u64>,
}

/// The files of a stopped replica.
pub struct StoredReplica<'a> {
    pub group: GroupId,
    pub group_dir: &'a Path,
    pub snapshots_dir: &'a Path,
    pub log: &'a GroupLog,
    /// The entry after which the log of a new group begins.
    pub first: Index,
}

/// Writes the volume to the new file `out`, and leaves the replica unchanged. All of the log is
/// applied: a replica cannot know which of its last entries were acknowledged.
pub fn recover(replica: &StoredReplica<'_>, out: &Path) -> Result<Recovered, String> {
    let dir = replica.group_dir.join(DIR);
    let (state, table) = load(replica, &dir).map_err(|error| {
        let reason = reason_of(error);
        let raw = dir.join("image");
        let raw = raw.display();
        format!("{reason}; use another replica, or else run e2fsck on a copy of {raw}")
    })?;
    let volume = Volume::open(&dir, table, &mut OpenOptions::new());
    let volume = volume.map_err(|error| format!("cannot open {}: {error}", dir.display()))?;
    let failed = |error: io::Error| format!("cannot write {}: {error}", out.display());
    let image = Image::create(out).map_err(failed)?;
    let written = write_image(volume, state, &replica.log.entries, image);
    if written.is_err() {
        drop(fs::remove_file(out)); // The first error is the one to report.
    }
    written.map_err(failed)
}

/// Identifies the writes up to the entry `last`. None if the replica has no usable state.
pub fn stored_summary(replica: &StoredReplica<'_>, last: Index) -> Result<Option<Lineage>, String> {
    let dir = replica.group_dir.join(DIR);
    let mut state = match load(replica, &dir) {
        Ok((state, _)) => state,
        Err(LoadError::Lost(_)) => return Ok(None),
        Err(LoadError::Shortage(reason)) => return Err(reason),
    };

    let entries = replica.log.entries.iter();
    for entry in entries.take_while(|entry| entry.index <= last) {
        replay(&mut state, entry);
    }
    Ok(Some(state.lineage.summary(&state.header)))
}

/// Applies all of the log, and makes the files those of the new group `group`, which begins at
/// `first`. The last step is atomic, and the call may be repeated after a crash.
pub fn split_off(
    replica: &StoredReplica<'_>,
    group: GroupId,
    first: Position,
) -> Result<(), String> {
    let dir = replica.group_dir.join(DIR);
    if checkpoint::load(&dir, group).is_ok() {
        return Ok(());
    }
    let (mut state, table) = load(replica, &dir).map_err(reason_of)?;
    let mut volume = Volume::open(&dir, table, OpenOptions::new().write(true))
        .map_err(|error| format!("cannot open {}: {error}", dir.display()))?;

    for entry in &replica.log.entries {
        let changes = replay(&mut state, entry);
        let written = volume.write(entry.index.0, &changes);
        written.map_err(|error| error.to_string())?;
    }

    let ((Index(index), Term(term)), conf) = first;
    volume.extents.table.rebase(index);
    let state = State {
        index,
        term,
        conf,
        // No writer has a lease on the new group.
        header: Header {
            is_attached: false,
            lease_ms: 0,
            ..state.header
        },
        ..State::default()
    };
    Checkpoint::begin(dir, group, &state, &mut volume)
        .and_then(|checkpoint| checkpoint.write())
        .map_err(|error| error.to_string())
}

/// Applies an entry to `state`, unless that has it. Returns the changes that must be stored.
fn replay(state: &mut State, entry: &Entry) -> Vec<Change> {
    if entry.index.0 <= state.index {
        return Vec::new();
    }
    state.index = entry.index.0;

    let is_command = entry.kind == EntryType::EntryNormal as u8;
    let Some(command) = Command::from_bytes(entry.data.clone()).filter(|_| is_command) else {
        return Vec::new();
    };
    let before = state.header;
    let verdict = state.header.apply(&command);
    state.lineage.advance(&before, &state.header);
    match command {
        Command::Write(write) if verdict == Verdict::Applied => write.changes,
        _ => Vec::new(),
    }
}

fn reason_of(error: LoadError) -> String {
    let (LoadError::Lost(reason) | LoadError::Shortage(reason)) = error;
    reason
}

/// The state that the log continues.
fn load(replica: &StoredReplica<'_>, dir: &Path) -> Result<(State, Table), LoadError> {
    let lost = |reason: &str| LoadError::Lost(reason.to_owned());
    let log = replica.log;
    let mark = log.snapshot.unwrap_or_default();
    let base = (log.entries.first()).map_or(mark.index.0, |first| first.index.0 - 1);
    let (mut state, table) = match checkpoint::load(dir, replica.group) {
        Ok(saved) => saved,
        Err(LoadError::Lost(_)) if base == replica.first.0 => Default::default(),
        Err(error) => return Err(error),
    };
    state.index = state.index.max(replica.first.0);
    if state.index < base {
        // The process may have stopped between accepting a snapshot and installing it.
        if table.copied < mark.index.0 || mark.index.0 < base {
            return Err(lost("the log does not continue the image"));
        }
        let name = snapshot::file_name(mark.index.0, mark.term.0);
        let read = checkpoint::read_snapshot(&replica.snapshots_dir.join(name));
        state = read.map_err(|error| lost(&error.to_string()))?.1;
    }
    // Entries that are not known to be committed may differ from those that the source applied.
    let last = log.entries.last().map_or(base, |last| last.index.0);
    let commit = log.hard_state.unwrap_or_default().commit.0.min(last);
    if table.exact_from > commit.max(state.index) {
        return Err(lost("the replica has not completed its resync"));
    }
    Ok((state, table))
}

fn write_image(
    mut volume: Volume,
    mut state: State,
    entries: &[Entry],
    mut image: Image,
) -> io::Result<Recovered> {
    let mut corrupt = BTreeSet::new();
    let numbers: Vec<u32> = volume.extents.table.extents.keys().copied().collect();
    for number in numbers {
        let page = volume.page(number).map_err(io::Error::other)?;
        let verified = volume.image.read_verified(&page.used());
        for change in verified.intact {
            image.write(change.first_block, &change.data)?;
        }
        for bad in verified.corrupt {
            image.write(bad.block, &volume.image.read(bad.block, 1).0)?;
            corrupt.insert(bad.block);
        }
    }

    for change in entries.iter().flat_map(|entry| replay(&mut state, entry)) {
        if change.is_discard() {
            image.clear(change.first_block, change.blocks)?;
        } else {
            image.write(change.first_block, &change.data)?;
        }
        while let Some(&block) = corrupt.range(change.range()).next() {
            corrupt.remove(&block);
        }
    }

    image.file.set_len(state.header.size_bytes())?;
    image.file.sync_all()?;
    Ok(Recovered {
        index: Index(state.index),
        header: state.header,
        corrupt_blocks: corrupt.into_iter().collect(),
    })
}
