//! The file `state`, the root of a replica's metadata; and Raft's snapshots, which have only its
//! replicated part.

use crate::Error;
use crate::extents::Table;
use crate::volume::Volume;
use base::disk_error::is_unreadable;
use base::sync::lock;
use base::types::{ClusterId, GroupId, Index, Term};
use base::view::{Memory, Writes};
use block::{Header, Lineage};
use bytes::Bytes;
use prost::Message;
use raft::eraftpb::ConfState;
use replica::state_machine::{LoadError, SnapshotTarget};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use store::snapshot::{self, Description, SnapshotInfo};
use xxhash_rust::xxh3::xxh3_64;

const NAME: &str = "state";
const TEMPORARY_NAME: &str = "state.tmp";
const FORMAT: u32 = 1;

/// The key of the only record in a snapshot.
const SNAPSHOT_KEY: &[u8] = b"volume";

/// The replicated state without the blocks.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct State {
    /// The last applied entry, and its term. Zero in the checkpoints of a first resync.
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    #[prost(message, required, tag = "3")]
    pub(crate) conf: ConfState,
    /// Digest of all commands and their results.
    #[prost(fixed64, tag = "4")]
    pub(crate) hash: u64,
    #[prost(message, required, tag = "5")]
    pub(crate) header: Header,
    /// Not part of `hash`, because replicas of version 0.2 lack it.
    #[prost(message, required, tag = "6")]
    pub(crate) lineage: Lineage,
}

/// A checkpoint whose contents are fixed. It is written without the lock of its replica.
///
/// Later entries may change the image meanwhile. Their blocks then fail its checksums, as do those
/// that are written after any checkpoint.
pub(crate) struct Checkpoint {
    /// The last entry that it contains.
    pub(crate) index: u64,
    /// See [`Status::covered`](crate::Status::covered).
    pub(crate) covered: u64,
    dir: PathBuf,
    image: Arc<File>,
    checksums: Arc<File>,
    state_file: Vec<u8>,
    result: Mutex<Option<Result<(), Error>>>,
}

impl Checkpoint {
    /// Fixes the present state of `volume` as its next checkpoint.
    pub(crate) fn begin(
        dir: PathBuf,
        group: GroupId,
        state: &State,
        volume: &mut Volume,
    ) -> Result<Arc<Checkpoint>, Error> {
        let extents = &mut volume.extents;
        extents.write_pages()?;

        let checkpoint = Arc::new(Checkpoint {
            index: state.index,
            covered: state.index.max(extents.table.copied),
            dir,
            image: Arc::clone(&volume.image.file),
            checksums: extents.file(),
            state_file: encode(group, state, &extents.table),
            result: Mutex::default(),
        });
        extents.reserve_slots(Arc::clone(&checkpoint));
        Ok(checkpoint)
    }

    /// The first caller writes it, and others wait for that. All get the same result. After
    /// [`Error::Retry`], the previous checkpoint is still in force.
    pub(crate) fn write(&self) -> Result<(), Error> {
        let write = || {
            (self.checksums.sync_data()).map_err(Error::sync("the checksums"))?;
            self.image.sync_data().map_err(Error::sync("the image"))?;
            replace(&self.dir, &self.state_file)
        };
        lock(&self.result).get_or_insert_with(write).clone()
    }
}

fn encode(group: GroupId, state: &State, table: &Table) -> Vec<u8> {
    table.check_invariants(state.index);

    let mut bytes = FORMAT.to_le_bytes().to_vec();
    bytes.extend(group.0.to_le_bytes());
    bytes.extend(state.encode_length_delimited_to_vec());
    table.encode(&mut bytes).expect("a vector grows");
    bytes.extend(xxh3_64(&bytes).to_le_bytes());
    bytes
}

fn replace(dir: &Path, bytes: &[u8]) -> Result<(), Error> {
    let temporary = dir.join(TEMPORARY_NAME);
    let replace = || -> io::Result<File> {
        let directory = File::open(dir)?;
        let mut file = File::create(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, dir.join(NAME))?;
        Ok(directory)
    };
    let directory = replace().map_err(Error::retry("write a checkpoint"))?;
    // If this fails, either checkpoint may survive a crash, so no slot of checksums is free.
    directory.sync_all().map_err(Error::sync("a checkpoint"))
}

/// The checkpoint in `dir`. A missing one counts as lost.
pub(crate) fn load(dir: &Path, group: GroupId) -> Result<(State, Table), LoadError> {
    let path = dir.join(NAME);
    let lost = |why: &str| LoadError::Lost(format!("{} {why}", path.display()));
    // A transient error would cost a full resync.
    let bytes = fs::read(&path).or_else(|_| fs::read(&path));
    let bytes = bytes.map_err(|error| {
        let reason = format!("cannot read {}: {error}", path.display());
        if is_unreadable(&error) || error.kind() == io::ErrorKind::NotFound {
            LoadError::Lost(reason)
        } else {
            LoadError::Shortage(reason)
        }
    })?;
    let (format, rest) = (bytes.split_last_chunk::<8>())
        .filter(|(content, sum)| xxh3_64(content) == u64::from_le_bytes(**sum))
        .and_then(|(content, _)| content.split_first_chunk::<4>())
        .ok_or_else(|| lost("is corrupt"))?;
    let format = u32::from_le_bytes(*format);
    if format != FORMAT {
        // It is not lost, and must not be overwritten.
        let refusal = base::format_version::refusal("the replica", format, FORMAT);
        return Err(LoadError::Shortage(refusal));
    }
    let rest = rest.strip_prefix(group.0.to_le_bytes().as_slice());
    let mut rest = rest.ok_or_else(|| lost("belongs to another volume"))?;
    let state = State::decode_length_delimited(&mut rest).map_err(|_| lost("is malformed"))?;
    let table = Table::decode(rest).map_err(|_| lost("is malformed"))?;
    Ok((state, table))
}

/// The contents of a snapshot.
pub struct Frozen {
    pub(crate) cluster: ClusterId,
    pub(crate) state: State,
}

impl Frozen {
    pub(crate) fn write(&self, target: &SnapshotTarget) -> Result<SnapshotInfo, snapshot::Error> {
        let description = Description {
            cluster_id: self.cluster,
            group: target.group,
            applied: (Index(self.state.index), Term(self.state.term)),
            conf: self.state.conf.clone(),
            time_ms: target.time_ms,
            state_hash: None,
        };
        let (mut records, mut writes) = (Memory::default(), Writes::default());
        let value = Bytes::from(self.state.encode_to_vec());
        writes.set(Bytes::from_static(SNAPSHOT_KEY), Some(value));
        records.write(&writes);
        // It is tiny, and needed to move a volume off a full disk. So it may use the reserve.
        snapshot::write_described(&target.dir, &description, &records, 0)
    }
}

pub(crate) fn read_snapshot(file: &Path) -> Result<(snapshot::Meta, State), snapshot::Error> {
    let mut state = None;
    let meta = snapshot::read_records(file, |key, value| {
        if key == SNAPSHOT_KEY {
            state = State::decode(value).ok();
        }
    })?;
    let state = state.filter(|state| (state.index, state.term) == (meta.index.0, meta.term.0));
    let state = state.ok_or_else(|| snapshot::Error::Invalid {
        path: file.to_owned(),
        why: "it has no volume header".to_owned(),
    })?;
    Ok((meta, state))
}
