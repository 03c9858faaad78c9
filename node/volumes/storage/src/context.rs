//! What the tasks of a storage process share.

use crate::devices::Devices;
use crate::readers::Readers;
use crate::snapshots::Snapshots;
use crate::space::Space;
use crate::windows::Windows;
use base::knobs::Knobs;
use base::sync::lock;
use base::types::{GroupId, Incarnation, Index, NodeId, Term};
use block::LeaseTimer;
use block_store::{Chores, Machine, Status};
use cluster_types::storage::{DesiredState, Group, StorageReport};
use host::Groups;
use host::groups::{GroupRequest, GroupRoles};
use raft::eraftpb::Message;
use rt::{Env, Instant, IoThread, TaskGroup};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::{Notify, mpsc, watch};
use transport::Transport;

const RELEASED_OFFERS_MAX: usize = 16;

pub(crate) struct Context {
    pub env: Env,
    pub knobs: Knobs,
    pub tasks: TaskGroup,
    pub me: NodeId,
    pub dir: PathBuf,
    pub worker_dir: PathBuf,
    pub groups: Groups,
    pub transport: Transport,
    pub devices: Devices,
    pub windows: Windows,
    pub space: Space,
    /// Measures the disk, also while the other threads are busy.
    pub space_thread: IoThread,
    pub readers: Readers,
    /// For resyncs, the scrub and snapshots.
    pub copy_thread: IoThread,
    pub write_back_thread: IoThread,
    /// The replicas share the rate of the scrub, and that of the copies from each peer.
    pub scrub_turn: tokio::sync::Mutex<()>,
    pub fetch_turns: Mutex<BTreeMap<NodeId, Arc<tokio::sync::Mutex<()>>>>,
    pub snapshots: Snapshots,
    /// The last desired state from the worker.
    pub received: watch::Sender<Option<DesiredState>>,
    /// The desired state in effect.
    pub desired: watch::Sender<Arc<DesiredState>>,
    pub report: watch::Sender<StorageReport>,
    /// True once the report lists all replicas.
    pub has_started: watch::Sender<bool>,
    /// The peers with working connections in both directions.
    pub reachable: watch::Sender<BTreeSet<NodeId>>,
    pub replicas: Mutex<BTreeMap<GroupId, Arc<Replica>>>,
    /// The peer that last failed to relay a proposal, by group.
    pub failed_relays: Arc<Mutex<BTreeMap<GroupId, NodeId>>>,
    pub is_disk_full: AtomicBool,
    /// The groups that have no quorum without a nearly full disk.
    pub full_groups: Mutex<BTreeSet<GroupId>>,
    /// False while the process stops, or its disk is full or stalled.
    pub may_lead: AtomicBool,
    /// Set when the process must end.
    pub end: Mutex<Option<Result<(), String>>>,
    /// Why the log must not be used again: one of its replicas has writes that its group lacks.
    pub divergence: Mutex<Option<String>>,
    /// The groups that were made of such replicas, for the reconciler to save and open.
    pub split_off: Mutex<Vec<Group>>,
    roles: watch::Receiver<GroupRoles>,
    released: mpsc::Sender<Offer>,
}

/// The requests of a [`Context`] for the event loop.
pub(crate) struct Queues {
    pub requests: mpsc::Receiver<GroupRequest>,
    pub released: mpsc::Receiver<Offer>,
}

/// The module that handles a request of a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Service {
    Device,
    Store,
    Monitor,
    Space,
    Renewal,
    Divergence,
}

/// A running replica.
pub(crate) struct Replica {
    pub group: GroupId,
    pub machine: Arc<Mutex<Machine>>,
    pub status: watch::Receiver<Status>,
    pub chores: watch::Receiver<Chores>,
    pub lease: Arc<Mutex<LeaseTimer>>,
    pub resync: crate::resync::State,
    /// The latest offer. Raft sees none before [`Context::release_offer`].
    pub offers: watch::Sender<Option<Offer>>,
    /// Signals that it has become current.
    pub has_caught_up: Notify,
    /// They end before the files are deleted.
    pub tasks: TaskGroup,
    /// Whether it is a current voter that stays.
    pub may_lead: AtomicBool,
    /// Leadership does not follow a remote writer before this time.
    pub leads_until: Mutex<Instant>,
    /// The last promotion that is complete, though perhaps not recorded yet.
    pub promotion: Mutex<Option<u64>>,
}

/// A leader's offer of a snapshot. The file has only the header, and Raft discards its log when it
/// accepts one. So the image must have all writes up to `index` first.
#[derive(Clone)]
pub(crate) struct Offer {
    pub group: GroupId,
    pub from: NodeId,
    pub index: Index,
    pub term: Term,
    pub message: Message,
}

impl Context {
    pub(crate) fn new(
        shared: &host::Shared,
        me: NodeId,
        address: String,
        worker_dir: &Path,
    ) -> (Arc<Self>, Queues) {
        let (groups, requests) = Groups::new(shared);
        let (release, released) = mpsc::channel(RELEASED_OFFERS_MAX);
        let context = Context {
            env: shared.env.clone(),
            knobs: shared.knobs.clone(),
            tasks: shared.tasks.clone(),
            me,
            dir: shared.config.data_dir.clone(),
            roles: groups.subscribe_roles(),
            groups,
            transport: shared.transport.clone(),
            devices: Devices::default(),
            windows: Windows::new(shared.env.clock.clone(), &shared.knobs),
            space: Space::default(),
            space_thread: shared.env.io_threads.open("volume space"),
            worker_dir: worker_dir.to_owned(),
            readers: Readers::new(shared.env.io_threads.clone()),
            copy_thread: shared.env.io_threads.open("volume copies"),
            write_back_thread: shared.env.io_threads.open("volume syncs"),
            scrub_turn: tokio::sync::Mutex::default(),
            fetch_turns: Mutex::default(),
            snapshots: Snapshots::default(),
            received: watch::Sender::default(),
            desired: watch::Sender::default(),
            report: watch::Sender::new(StorageReport {
                incarnation: Incarnation(me.0),
                address,
                ..StorageReport::default()
            }),
            has_started: watch::Sender::default(),
            reachable: watch::Sender::default(),
            replicas: Mutex::default(),
            failed_relays: Arc::default(),
            is_disk_full: AtomicBool::new(false),
            full_groups: Mutex::default(),
            may_lead: AtomicBool::new(true),
            end: Mutex::default(),
            divergence: Mutex::default(),
            split_off: Mutex::default(),
            released: release,
        };
        (Arc::new(context), Queues { requests, released })
    }

    pub(crate) fn replica(&self, group: GroupId) -> Option<Arc<Replica>> {
        lock(&self.replicas).get(&group).cloned()
    }

    pub(crate) fn replicas(&self) -> Vec<Arc<Replica>> {
        lock(&self.replicas).values().cloned().collect()
    }

    pub(crate) fn desired(&self) -> Arc<DesiredState> {
        Arc::clone(&self.desired.borrow())
    }

    /// Reads the desired state of a group.
    pub(crate) fn with_group<T>(&self, id: GroupId, read: impl FnOnce(&Group) -> T) -> Option<T> {
        self.desired()
            .groups
            .iter()
            .find(|group| group.id == id)
            .map(read)
    }

    /// Zero if unknown.
    pub(crate) fn leader(&self, group: GroupId) -> NodeId {
        self.roles
            .borrow()
            .get(&group)
            .map_or(NodeId(0), |role| role.leader)
    }

    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        node == self.me || self.reachable.borrow().contains(&node)
    }

    /// The other nodes that may have a replica: reachable ones first, and of these the leader.
    pub(crate) fn sources(&self, group: GroupId) -> Vec<NodeId> {
        let allowed = self.with_group(group, |group| group.allowed.clone());
        let mut nodes: Vec<NodeId> = allowed.into_iter().flatten().collect();
        nodes.retain(|node| *node != self.me);
        let leader = self.leader(group);
        nodes.sort_by_cached_key(|node| (!self.is_reachable(*node), *node != leader));
        nodes
    }

    /// Gives an offer to Raft.
    pub(crate) async fn release_offer(&self, offer: Offer) {
        if let Some(replica) = self.replica(offer.group) {
            // Raft discards its log, and acknowledges all entries up to the snapshot.
            assert!(replica.status.borrow().covered >= offer.index);
        }
        // The event loop may have ended.
        drop(self.released.send(offer).await);
    }

    /// Waits for the jobs that tasks have queued for the files of their replicas.
    pub(crate) async fn drain_threads(&self) {
        self.readers.drain().await;
        for thread in [&self.copy_thread, &self.write_back_thread] {
            thread.run(|| ()).await.ok();
        }
    }

    /// Begins a graceful stop.
    pub(crate) fn stop(&self) {
        self.may_lead.store(false, Ordering::Relaxed);
        lock(&self.end).get_or_insert(Ok(()));
    }

    /// The same after a failure.
    pub(crate) fn fail(&self, reason: String) {
        lock(&self.end).get_or_insert(Err(reason));
    }
}
