//! Copy-on-write snapshots of local replicas, from which the worker makes backups and exports.
//!
//! A snapshot belongs to the connection that has taken it, and ends with it. Any connection may
//! read it, so a reader can give up a request without losing the snapshot.

use crate::context::{Context, Replica};
use crate::resync::{internal, local_replica, with_machine};
use crate::scrub::repair_extent;
use crate::space::measure_disk;
use base::error::{Code, Error};
use base::sync::lock;
use base::types::{Consistency, GroupId};
use block::BLOCK_BYTES;
use block::protocol::READ_BLOCKS_MAX;
use block_store::{CHUNK_BLOCKS, Machine, Snapshot, SnapshotError};
use bytes::Bytes;
use prost::Message;
use rand_core::Rng;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use worker_protocol::segments::{
    Action, Chunk, Chunks, Contents, IMAGE_CHUNK_BYTES, Key, LISTING_LEN_MAX, Listing, Pass, Read,
    Request, Segment, UNSTABLE, WANTED_LEN_MAX, Wanted, ZERO_CHUNK,
};

/// The longest pause of writes at the beginning of a snapshot of several volumes.
const HOLD_MAX: Duration = Duration::from_secs(2);
const RELEASED: &str = "it was released";

const _: () = assert!(CHUNK_BLOCKS * BLOCK_BYTES == IMAGE_CHUNK_BYTES);

/// The snapshot of one volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotInfo {
    /// Random, so that a restarted process does not take it for one of its own.
    pub id: u64,
    pub size_bytes: u64,
}

#[derive(Default)]
pub(crate) struct Snapshots {
    open: Mutex<BTreeMap<u64, Source>>,
    begun: AtomicU64,
}

#[derive(Clone)]
struct Source {
    snapshot: Snapshot,
    /// Not an owner, because a replica may be deleted or reopened at any time.
    replica: std::sync::Weak<Replica>,
}

/// Snapshots of one instant. They end when this is dropped.
pub(crate) struct Owner {
    context: Arc<Context>,
    pub snapshots: Vec<SnapshotInfo>,
}

impl Drop for Owner {
    fn drop(&mut self) {
        for info in &self.snapshots {
            let source = lock(&self.context.snapshots.open).remove(&info.id);
            // Freeing a large spill file takes a while.
            let end = move || source.map(|source| source.snapshot.end(RELEASED));
            drop(self.context.copy_thread.run(end));
        }
    }
}

/// Takes the volumes as a power loss would leave them, with all writes that are committed now.
pub(crate) async fn take(context: &Arc<Context>, groups: &[GroupId]) -> Result<Owner, Error> {
    let clock = &context.env.clock;
    let (reserves, _) = measure_disk(context).await?;
    let beginning = begin(context, groups, reserves.images_and_backups());
    let late = |_| internal("the replica on this machine is behind, or has no quorum");
    let sources = clock.timeout(HOLD_MAX, beginning).await.map_err(late)??;

    let number = context.snapshots.begun.fetch_add(1, Ordering::Relaxed);
    let stream = format!("snapshot {number} {:?} {}", clock.now(), clock.wall_ms());
    let mut rng = context.env.rngs.stream(&stream);
    let mut snapshots = Vec::new();
    for source in sources {
        let (id, size_bytes) = (rng.next_u64(), source.snapshot.size_bytes());
        lock(&context.snapshots.open).insert(id, source);
        snapshots.push(SnapshotInfo { id, size_bytes });
    }
    Ok(Owner {
        context: Arc::clone(context),
        snapshots,
    })
}

/// Responds to an encoded [`Request`] about the snapshot `id`.
pub(crate) async fn serve(context: &Context, id: u64, request: Bytes) -> Result<Bytes, Error> {
    let request = Request::decode(request).map_err(invalid)?;
    let pass = Pass::try_from(request.pass).map_err(invalid)?;
    let action = request
        .action
        .ok_or_else(|| invalid("it has no known action"))?;
    let source = find(context, id)?;

    let snapshot = source.snapshot.clone();
    let response = match (action, pass) {
        (Action::Read(read), Pass::Final) => source.read(context, read).await?.encode_to_vec(),
        (Action::Read(_), Pass::Live) => return Err(invalid("an image has no live segments")),
        (Action::Fingerprints(read), _) => {
            let contents = source.fingerprints(context, read).await?;
            contents.encode_to_vec()
        }
        (Action::List(position), _) => {
            let listing = context
                .copy_thread
                .run(move || list(&snapshot, pass, position));
            let listing = listing.await.map_err(internal)?.map_err(explain)?;
            listing.encode_to_vec()
        }
        (Action::Release(()), _) => {
            let ending = context.copy_thread.run(move || snapshot.end(RELEASED));
            ending.await.map_err(internal)?;
            Vec::new()
        }
    };
    Ok(response.into())
}

pub(crate) async fn read_blocks(
    context: &Context,
    id: u64,
    blocks: Range<u64>,
) -> Result<Bytes, Error> {
    if blocks.end.saturating_sub(blocks.start) > READ_BLOCKS_MAX {
        return Err(invalid(format!(
            "it reads more than {READ_BLOCKS_MAX} blocks"
        )));
    }
    let read =
        move |snapshot: &Snapshot, machine: &mut Machine| snapshot.read_blocks(machine, &blocks);
    find(context, id)?.with_repairs(context, read).await
}

async fn begin(
    context: &Context,
    groups: &[GroupId],
    free_bytes_min: u64,
) -> Result<Vec<Source>, Error> {
    // Otherwise one image could have a database row, and another lack the file that preceded it.
    let _hold = (groups.len() > 1).then(|| context.devices.hold(groups));

    let mut sources = Vec::new();
    for group in groups {
        let replica = local_replica(context, *group)?;
        let catching_up = context
            .groups
            .wait_for_read(*group, Consistency::Linearizable);
        catching_up.await?;
        let begin = move |machine: &mut Machine| Snapshot::begin(machine, free_bytes_min);
        sources.push(Source {
            snapshot: with_machine(context, &replica, begin).await?,
            replica: Arc::downgrade(&replica),
        });
    }
    Ok(sources)
}

fn find(context: &Context, id: u64) -> Result<Source, Error> {
    let source = lock(&context.snapshots.open).get(&id).cloned();
    source.ok_or_else(|| ended("the storage process has restarted, or its owner has gone"))
}

fn list(snapshot: &Snapshot, pass: Pass, position: u64) -> Result<Listing, SnapshotError> {
    let (extents, is_last) = match pass {
        Pass::Live => snapshot.check().map(|()| (Vec::new(), true))?,
        Pass::Final => snapshot.list(position, LISTING_LEN_MAX)?,
    };
    let segments = extents.into_iter().map(|extent| Segment {
        key: Key {
            path: Bytes::new(),
            number: extent.number.into(),
        },
        fingerprint: extent.fingerprint.map_or(UNSTABLE, u64::from),
    });
    Ok(Listing {
        segments: segments.collect(),
        is_last,
        image_bytes: Some(snapshot.size_bytes()),
        pause_ms: 0,
    })
}

impl Source {
    /// Each extent is a job of its own, so writes never wait for more than one.
    async fn read(&self, context: &Context, Read { wanted }: Read) -> Result<Contents, Error> {
        check_wanted(&wanted)?;

        let mut contents = Contents::default();
        for wanted in wanted {
            let known = Arc::new(BTreeSet::from_iter(wanted.known));
            let read = move |snapshot: &Snapshot, machine: &mut Machine| {
                snapshot.read_chunks(machine, wanted.position, &known)
            };
            let chunks = self.with_repairs(context, read).await?;
            let chunks = chunks.into_iter();
            let chunks =
                Vec::from_iter(chunks.map(|chunk| Chunk::of_image(chunk.fingerprint, chunk.data)));
            contents.segments.push(Chunks { chunks });
            if contents.is_full() {
                break;
            }
        }
        Ok(contents)
    }

    async fn fingerprints(&self, context: &Context, read: Read) -> Result<Contents, Error> {
        check_wanted(&read.wanted)?;

        let mut contents = Contents::default();
        for Wanted { position, .. } in read.wanted {
            let read = move |snapshot: &Snapshot, machine: &mut Machine| {
                snapshot.fingerprints(machine, position)
            };
            let fingerprints = self.with_repairs(context, read).await?;
            let chunks = fingerprints.into_iter().map(|fingerprint| Chunk {
                fingerprint: fingerprint.unwrap_or(ZERO_CHUNK),
                data: Bytes::new(),
            });
            contents.segments.push(Chunks {
                chunks: chunks.collect(),
            });
        }
        Ok(contents)
    }

    async fn with_repairs<T: Send + 'static>(
        &self,
        context: &Context,
        read: impl Fn(&Snapshot, &mut Machine) -> Result<T, SnapshotError> + Clone + Send + 'static,
    ) -> Result<T, Error> {
        let replica = self.replica.upgrade();
        let replica = replica.ok_or_else(|| ended("the replica has left this machine"))?;

        let mut repaired = BTreeSet::new();
        loop {
            let (snapshot, read) = (self.snapshot.clone(), read.clone());
            let reading = with_machine(context, &replica, move |machine| {
                Ok(read(&snapshot, machine))
            });
            match reading.await? {
                Err(SnapshotError::Corrupt(extent)) if repaired.insert(extent) => {
                    repair_extent(context, &replica, extent).await?;
                }
                result => return result.map_err(explain),
            }
        }
    }
}

fn check_wanted(wanted: &[Wanted]) -> Result<(), Error> {
    let is_ascending = wanted.is_sorted_by(|left, right| left.position < right.position);
    if !is_ascending || !(1..=WANTED_LEN_MAX).contains(&wanted.len()) {
        return Err(invalid(format!(
            "it must name 1 to {WANTED_LEN_MAX} segments in ascending order"
        )));
    }
    Ok(())
}

/// The advice is part of the message, because only that reaches the user.
fn explain(error: SnapshotError) -> Error {
    match error {
        SnapshotError::Corrupt(_) => internal(
            "the volume has a corrupt block that no reachable replica has: start the machines with \
             its other replicas",
        ),
        SnapshotError::Invalid(why) => invalid(why),
        SnapshotError::Failed(why) => ended(&why),
    }
}

fn ended(why: &str) -> Error {
    Error::new(
        Code::Conflict,
        format!("the volume's snapshot has ended: {why}"),
    )
}

fn invalid(why: impl std::fmt::Display) -> Error {
    let message = format!("invalid request for a volume's snapshot: {why}");
    Error::new(Code::InvalidArgument, message)
}
