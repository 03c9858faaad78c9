//! A copy-on-write snapshot: the volume at one log index, readable while writes go on.
//!
//! A block is read from the image until it changes. Just before that, its old contents go to the
//! `spill`. So a snapshot costs nothing at first, and then only what is overwritten before the
//! reader has passed it.
//!
//! Fingerprints are hashes of the checksums that the replica has anyway. They depend only on the
//! data, so they are equal on all replicas and after any restart, resync or restore.

use crate::extents::{Page, blocks_of, extents_of};
use crate::image::{BlockSum, Image, UNKNOWN, ZERO, bytes_of};
use crate::spill::Spill;
use crate::volume::Volume;
use crate::{Error, Machine};
use base::sync::lock;
use block::Change;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::{Arc, Mutex, Weak};
use xxhash_rust::xxh3::xxh3_64;

/// The blocks that have one fingerprint together.
pub const CHUNK_BLOCKS: usize = 4;

/// It ends when the last clone is dropped.
#[derive(Clone)]
pub struct Snapshot {
    size_bytes: u64,
    /// The error says why it has ended early.
    state: Arc<Mutex<Result<State, String>>>,
}

/// An extent that is not all zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UsedExtent {
    pub number: u32,
    /// None if some of its checksums are lost. Never zero.
    pub fingerprint: Option<NonZeroU64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    pub fingerprint: u64,
    /// Empty if the reader knows the fingerprint.
    pub data: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The read may be repeated after a repair of this extent.
    #[error("extent {0} has a corrupt block")]
    Corrupt(u32),
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Failed(String),
}

struct State {
    /// In ascending order. An index is a *position*.
    extents: Vec<UsedExtent>,
    /// The extents before this position are forgotten.
    first: usize,
    spill: Spill,
}

/// The snapshots of a volume. Their failures never affect it.
#[derive(Default)]
pub(crate) struct Snapshots(Vec<Weak<Mutex<Result<State, String>>>>);

impl Snapshot {
    /// Takes a snapshot of the volume as it is now, without I/O unless checksums were lost. It
    /// fails later if keeping old blocks would leave less than `free_bytes_min` on the disk.
    pub fn begin(machine: &mut Machine, free_bytes_min: u64) -> Result<Self, Error> {
        if !machine.is_exact() {
            return Err(Error::Retry("the replica is being resynced".to_owned()));
        }
        let size_bytes = machine.state.header.size_bytes();
        let spill = Spill::new(machine.dir(), free_bytes_min);

        let volume = machine.volume()?;
        let state = Arc::new(Mutex::new(Ok(State {
            extents: volume.extents.list_used(&volume.image),
            first: 0,
            spill,
        })));
        volume.snapshots.0.retain(|other| other.strong_count() > 0);
        volume.snapshots.0.push(Arc::downgrade(&state));
        Ok(Snapshot { size_bytes, state })
    }

    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Fails if the snapshot has ended.
    pub fn check(&self) -> Result<(), SnapshotError> {
        self.with_state(|_| Ok(()))
    }

    /// Forgets the extents before `position`. Returns up to `len_max` of the others, and whether
    /// they are the last.
    pub fn list(
        &self,
        position: u64,
        len_max: usize,
    ) -> Result<(Vec<UsedExtent>, bool), SnapshotError> {
        self.with_state(|state| {
            state.first = state.check_position(position, state.extents.len() + 1)?;
            let rest = &state.extents[state.first..];
            let next = rest.first().map_or(u32::MAX, |extent| extent.number);
            state.spill.forget_before(next);
            let listed = &rest[..rest.len().min(len_max)];
            Ok((listed.to_vec(), listed.len() == rest.len()))
        })
    }

    /// All chunks of the extent at `position`. Those that are `known` are not read.
    pub fn read_chunks(
        &self,
        machine: &mut Machine,
        position: u64,
        known: &BTreeSet<u64>,
    ) -> Result<Vec<Chunk>, SnapshotError> {
        self.read_with(machine, |state, volume| {
            let position = state.check_position(position, state.extents.len())?;
            let number = state.extents[position].number;
            let page = state.page(volume, number)?;

            let all = blocks_of(number);
            let mut wanted = Vec::new();
            let mut fingerprints = Vec::new();
            for first in all.clone().step_by(CHUNK_BLOCKS) {
                let sums = chunk_sums(&page, first);
                let fingerprint = fingerprint_of(sums);
                // A lost checksum says nothing about the data, and makes the read fail.
                if sums.contains(&UNKNOWN) || !known.contains(&fingerprint) {
                    wanted.extend(page.used_in(&(first..first + CHUNK_BLOCKS as u64)));
                }
                fingerprints.push(fingerprint);
            }

            let data = assemble(&all, state.read(volume, number, wanted)?);
            let parts = data.chunks(bytes_of(CHUNK_BLOCKS as u64) as usize);
            let chunks = fingerprints
                .into_iter()
                .zip(parts)
                .map(|(fingerprint, part)| {
                    let is_wanted = !known.contains(&fingerprint);
                    let data = data.slice_ref(if is_wanted { part } else { &[] });
                    Chunk { fingerprint, data }
                });
            Ok(chunks.collect())
        })
    }

    /// The fingerprints of the chunks of the extent at `position`. None for a chunk of zeros.
    pub fn fingerprints(
        &self,
        machine: &mut Machine,
        position: u64,
    ) -> Result<Vec<Option<u64>>, SnapshotError> {
        self.read_with(machine, |state, volume| {
            let position = state.check_position(position, state.extents.len())?;
            let number = state.extents[position].number;
            let page = state.page(volume, number)?;

            let chunks = blocks_of(number).step_by(CHUNK_BLOCKS).map(|first| {
                let sums = chunk_sums(&page, first);
                (sums != [ZERO; CHUNK_BLOCKS]).then(|| fingerprint_of(sums))
            });
            Ok(chunks.collect())
        })
    }

    /// Consecutive blocks, none of which may be forgotten.
    pub fn read_blocks(
        &self,
        machine: &mut Machine,
        blocks: &Range<u64>,
    ) -> Result<Bytes, SnapshotError> {
        if blocks.is_empty() || bytes_of(blocks.end) > self.size_bytes {
            let message = format!("the blocks {blocks:?} are not in the volume");
            return Err(SnapshotError::Invalid(message));
        }

        self.read_with(machine, |state, volume| {
            let mut found = Vec::new();
            for number in extents_of(blocks) {
                if let Some(position) = state.position_of(number) {
                    state.check_position(position as u64, state.extents.len())?;
                    let wanted = state.page(volume, number)?.used_in(blocks);
                    found.extend(state.read(volume, number, wanted)?);
                }
            }
            Ok(assemble(blocks, found))
        })
    }

    /// Frees everything. Later calls fail with `reason`, unless the snapshot has failed before.
    pub fn end(&self, reason: &str) {
        end(&mut lock(&self.state), reason.to_owned());
    }

    fn read_with<T>(
        &self,
        machine: &mut Machine,
        read: impl FnOnce(&State, &mut Volume) -> Result<T, SnapshotError>,
    ) -> Result<T, SnapshotError> {
        let volume = machine.volume().map_err(failed)?;
        let result = self.with_state(|state| read(state, volume));
        if result.is_err() {
            machine.publish(); // It may have found corruption.
        }
        result
    }

    fn with_state<T>(
        &self,
        work: impl FnOnce(&mut State) -> Result<T, SnapshotError>,
    ) -> Result<T, SnapshotError> {
        work(lock(&self.state).as_mut().map_err(failed)?)
    }
}

impl State {
    fn position_of(&self, number: u32) -> Option<usize> {
        let found = self
            .extents
            .binary_search_by_key(&number, |extent| extent.number);
        found.ok()
    }

    fn check_position(&self, position: u64, end: usize) -> Result<usize, SnapshotError> {
        let (first, len) = (self.first, self.extents.len());
        if !(first as u64..end as u64).contains(&position) {
            return Err(SnapshotError::Invalid(format!(
                "position {position} is not in the snapshot, which has {first}..{len} left"
            )));
        }
        Ok(position as usize)
    }

    /// The checksums of an extent as they were.
    fn page(&self, volume: &mut Volume, number: u32) -> Result<Page, SnapshotError> {
        let mut page = volume.page(number).map_err(failed)?;
        if !self.spill.roll_back(&mut page) {
            return Err(lost(number));
        }
        Ok(page)
    }

    fn read(
        &self,
        volume: &mut Volume,
        number: u32,
        wanted: Vec<BlockSum>,
    ) -> Result<Vec<Change>, SnapshotError> {
        let has_changed = |wanted: &BlockSum| self.spill.has_changed(number, wanted.block);
        let (changed, unchanged): (Vec<_>, Vec<_>) = wanted.into_iter().partition(has_changed);

        let mut old = self.spill.read_verified(number, &changed);
        if !old.corrupt.is_empty() {
            return Err(lost(number));
        }
        let current = volume.verify(number, &unchanged);
        if !current.corrupt.is_empty() {
            return Err(SnapshotError::Corrupt(number));
        }

        old.intact.extend(current.intact);
        Ok(old.intact)
    }
}

impl Snapshots {
    /// Must precede a write to `blocks`, which are in the extent of `page`.
    pub(crate) fn preserve(&self, source: &Image, page: &Page, blocks: &Range<u64>) {
        for snapshot in self.0.iter().filter_map(Weak::upgrade) {
            let mut snapshot = lock(&snapshot);
            if let Ok(state) = &mut *snapshot
                && state
                    .position_of(page.number)
                    .is_some_and(|position| position >= state.first)
                && let Err(error) = state.spill.preserve(source, page, blocks)
            {
                let reason = format!(
                    "it cannot keep the blocks that are overwritten meanwhile: {error}; free space \
                     on the machine of the volume's tasks, or try again when they write less"
                );
                end(&mut snapshot, reason);
            }
        }
    }

    pub(crate) fn abort(&self, reason: &str) {
        for snapshot in self.0.iter().filter_map(Weak::upgrade) {
            end(&mut lock(&snapshot), reason.to_owned());
        }
    }
}

fn chunk_sums(page: &Page, first: u64) -> [u64; CHUNK_BLOCKS] {
    std::array::from_fn(|at| page.sum(first + at as u64))
}

fn fingerprint_of(sums: [u64; CHUNK_BLOCKS]) -> u64 {
    xxh3_64(sums.map(u64::to_le_bytes).as_flattened())
}

fn end(state: &mut Result<State, String>, reason: String) {
    if state.is_ok() {
        *state = Err(reason);
    }
}

/// The contents of `blocks`: `runs`, and zeros between them.
fn assemble(blocks: &Range<u64>, runs: Vec<Change>) -> Bytes {
    if let [run] = &runs[..]
        && run.range() == *blocks
    {
        return run.data.clone();
    }

    let mut data = vec![0; bytes_of(blocks.end - blocks.start) as usize];
    for run in runs {
        let start = bytes_of(run.first_block - blocks.start) as usize;
        data[start..start + run.data.len()].copy_from_slice(&run.data);
    }
    data.into()
}

fn failed(reason: impl ToString) -> SnapshotError {
    SnapshotError::Failed(reason.to_string())
}

/// The peers have overwritten the block too, so no repair can help.
fn lost(number: u32) -> SnapshotError {
    SnapshotError::Failed(format!(
        "an overwritten block of extent {number} is corrupt: check the disk, and try again"
    ))
}
