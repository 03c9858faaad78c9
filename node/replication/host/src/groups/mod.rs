//! How the rest of a node uses its groups, except the control group.
//!
//! [`Groups`] creates, uses and removes groups while the node runs. Who decides which groups exist
//! (for partitions `broker`, by the control group's state) opens each of them on each of its
//! members, after every start of the node. The host remembers only logs, not state machines.
//!
//! Behind it: [`set`], the running groups; [`hosted`], one of them; [`restore`], its start;
//! [`log`], their log; `heartbeats`, which lets them be quiet; [`moves`], changes of members.

mod heartbeats;
pub mod hosted;
pub mod log;
pub mod moves;
pub mod restore;
pub mod set;

use crate::Shared;
use crate::datadir::Dirs;
use crate::groups::hosted::{HostedGroup, TypedGroup};
use crate::groups::restore::{NotRestored, StoredGroup, VerifiedFiles, restore};
use base::error::{Code, Error};
use base::knobs::Knobs;
use base::types::{Consistency, GroupId, Index, NODE_GROUP, NodeId, Role, Term};
use bytes::Bytes;
use raft::eraftpb::ConfChange;
use rand_core::Rng;
use replica::state_machine::StateMachine;
use replica::{RemovedBefore, Replica};
use rt::{Clock, Instant, IoThread, Reply};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use store::snapshot;
use tokio::sync::{mpsc, oneshot, watch};
use transport::{Identity, Transport};

/// One group may have this fraction of the log that all groups may hold in memory together: one in
/// so many.
const LOG_SHARE: u64 = 16;

/// A request to the event loop.
pub enum GroupRequest {
    /// Returns what is needed to restore a group.
    Open(GroupId, Option<RemovedBefore>, Reply<Opening>),
    /// Returns the groups whose log this node has.
    List(Reply<Vec<GroupId>>),
    /// Returns the groups that run.
    Running(Reply<BTreeSet<GroupId>>),
    /// Names the groups whose leaders accept no more data.
    SetFull(BTreeSet<GroupId>, Reply<()>),
    /// Runs a restored group.
    Start(StartingGroup, Reply<()>),
    /// Restoring this group has shown that the log of all groups has lost entries.
    LogLost(GroupId, String),
    /// Returns when the group has stopped.
    Remove(GroupId, Reply<Removal>),
    /// A request to the replica of a group.
    Call(GroupId, GroupCall),
}

/// A request to the replica of a group.
pub enum GroupCall {
    Propose {
        command: Vec<u8>,
        deadline: Instant,
        reply: Reply<Bytes>,
    },
    Change {
        change: ConfChange,
        deadline: Instant,
        reply: Reply<()>,
    },
    /// Answers when the applied state is recent enough.
    Read {
        consistency: Consistency,
        deadline: Instant,
        reply: Reply<()>,
    },
    /// Transfers the leadership to this member, if this node leads and the member is up to date.
    Transfer(NodeId),
    /// This node is silent: if it led the group, the group needs another leader.
    PeerLost(NodeId),
    /// Starts an election now, unless this node knows a leader.
    Campaign,
    /// See [`Groups::force_sole_voter`].
    ForceSoleVoter(Term),
    /// Lets the state machine save its state.
    Save,
    /// A read has found the state corrupt.
    Corrupt(String),
    Status(Reply<GroupStatus>),
}

impl GroupCall {
    /// Responds that the request was not executed.
    pub fn refuse(self, error: Error) {
        match self {
            GroupCall::Propose { reply, .. } => drop(reply.send(Err(error))),
            GroupCall::Change { reply, .. } | GroupCall::Read { reply, .. } => {
                drop(reply.send(Err(error)));
            }
            GroupCall::Transfer(_)
            | GroupCall::PeerLost(_)
            | GroupCall::Campaign
            | GroupCall::ForceSoleVoter(_)
            | GroupCall::Save
            | GroupCall::Corrupt(_) => {}
            GroupCall::Status(reply) => drop(reply.send(Err(error))),
        }
    }
}

/// How this node belongs to a group that it opens.
#[derive(Default)]
pub struct Membership {
    /// The voters with which the group began; empty on a node that was added later. The same at
    /// each start.
    pub founders: Vec<NodeId>,
    /// Set, at each start, if this node has removed an earlier replica of the group. The group must
    /// have added this node again only after that.
    pub removed: Option<RemovedBefore>,
    /// True if nobody could send this node the state: then it fails if it cannot load that.
    pub is_only_member: bool,
}

/// What is needed to restore a group.
pub struct Opening {
    pub shared: Shared,
    pub identity: Identity,
    pub stored: StoredGroup,
    /// I/O thread of the state machines.
    pub io_thread: IoThread,
    /// I/O thread that installs their snapshots.
    pub(crate) install_thread: IoThread,
}

/// A group that is restored, but does not run yet.
pub struct StartingGroup {
    pub group: Box<dyn HostedGroup>,
    /// Its snapshot files, newest first.
    pub snapshots: Vec<snapshot::Meta>,
    /// True if this node founds the group now.
    pub is_new: bool,
}

/// This node's role in a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRole {
    pub role: Role,
    pub term: Term,
    /// Zero if unknown.
    pub leader: NodeId,
    /// Members that have not been up to date for a while, as a leader sees them.
    pub behind: Vec<NodeId>,
}

/// The result of a removal, when the log and the files of the group are deleted.
pub type Removal = oneshot::Receiver<Result<(), Error>>;

/// This node's roles in its groups.
pub type GroupRoles = BTreeMap<GroupId, GroupRole>;

/// The state of a group on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    pub group: GroupId,
    pub role: Role,
    pub term: Term,
    /// Zero if unknown.
    pub leader: NodeId,
    pub commit_index: Index,
    pub applied_index: Index,
    pub last_index: Index,
    /// First entry in memory.
    pub first_index: Index,
    /// False while the state is lost, or a snapshot replaces it.
    pub has_state: bool,
    /// Digest of the applied state.
    pub state_hash: u64,
    pub voters: Vec<NodeId>,
    /// Whether these voters are final: a majority of them knows that the last change is committed,
    /// and no other change is on its way.
    pub is_confirmed: bool,
    /// The other members, as the leader sees them. Empty on others.
    pub peers: BTreeMap<NodeId, GroupPeer>,
    /// True while the group has no work and sends no heartbeats.
    pub is_quiet: bool,
}

/// Another member of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupPeer {
    /// Whether it responds.
    pub is_active: bool,
    /// Whether it responds and has nearly all entries.
    pub has_caught_up: bool,
    /// False while it waits for a snapshot, or installs one.
    pub has_state: bool,
}

/// Creates, uses and removes the groups of a node. Clones share them.
#[derive(Clone)]
pub struct Groups {
    requests: mpsc::Sender<GroupRequest>,
    roles: watch::Receiver<GroupRoles>,
    live_peers: watch::Receiver<BTreeSet<NodeId>>,
    reserved_bytes: watch::Receiver<u64>,
    transport: Transport,
    data_dir: Arc<Path>,
    volume: watch::Receiver<PathBuf>,
    clock: Clock,
    timeout: Duration,
    verified: Arc<VerifiedFiles>,
}

impl Groups {
    /// The groups of the host with `shared`, and the queue of their requests for its event loop.
    pub fn new(shared: &Shared) -> (Self, mpsc::Receiver<GroupRequest>) {
        let (requests, queue) = mpsc::channel(shared.knobs.request_queue_len_max);
        let groups = Groups {
            requests,
            roles: shared.roles.subscribe(),
            live_peers: shared.live_peers.subscribe(),
            reserved_bytes: shared.reserved_bytes.subscribe(),
            transport: shared.transport.clone(),
            data_dir: Arc::from(shared.config.data_dir.as_path()),
            volume: shared.groups_volume.subscribe(),
            clock: shared.env.clock.clone(),
            timeout: shared.knobs.request_timeout,
            verified: Arc::default(),
        };
        (groups, queue)
    }

    /// Runs `group` on this node; creates it if the node does not have it yet.
    ///
    /// `machine` must be in the state after [`BOOTSTRAP_POSITION`](crate::BOOTSTRAP_POSITION),
    /// unless it loads a state that it has saved. It must be the same at each start. An id is used
    /// for one group only, also after its removal.
    pub async fn open<M>(
        &self,
        group: GroupId,
        machine: Arc<Mutex<M>>,
        membership: Membership,
    ) -> Result<(), Error>
    where
        M: StateMachine<Outcome = Bytes, Changes = (), Question = ()>,
    {
        let Membership {
            founders,
            removed,
            is_only_member,
        } = membership;
        // A node that returns has no part in the beginning of the group.
        let founders = removed.map_or(founders, |_| Vec::new());
        let ask = |reply| GroupRequest::Open(group, removed, reply);
        let Opening {
            shared,
            identity,
            stored,
            io_thread,
            install_thread,
        } = self.ask(ask).await?;
        let (filled, verified) = (Arc::clone(&machine), Arc::clone(&self.verified));
        let job = io_thread.run(move || restore(&filled, stored, &founders, &verified));
        let failed = |reason: String| {
            Error::new(
                Code::Internal,
                format!("group {group} cannot start: {reason}"),
            )
        };
        let restored = job.await.map_err(|closed| failed(closed.to_string()))?;
        let restored = match restored {
            Ok(restored) => restored,
            Err(NotRestored::Failed(reason)) => return Err(failed(reason)),
            Err(NotRestored::LogLost(found)) => {
                let request = GroupRequest::LogLost(group, found.clone());
                self.requests.send(request).await.map_err(|_| stopping())?;
                return Err(failed(found));
            }
        };
        if !restored.has_state {
            let reason = restored.lost_reason;
            if is_only_member {
                return Err(failed(reason));
            }
            tracing::warn!(%group, %reason, "this node has lost the state of a group; it votes, and gets the state from the leader");
        }
        let setup = replica::Setup {
            group,
            id: identity.id,
            profile: shared.config.profile,
            knobs: group_knobs(&shared.knobs),
            log: restored.log,
            applied: restored.applied,
            has_state: restored.has_state,
            nonce: nonce(&shared, group),
            rng: shared
                .env
                .rngs
                .stream(&format!("election {} {group}", identity.incarnation)),
            may_be_quiet: true,
        };
        let mut replica = Replica::new(setup, self.clock.now()).map_err(failed)?;
        if let Some(removed) = removed {
            replica.set_removed_before(removed);
        }
        let starting = StartingGroup {
            group: Box::new(TypedGroup::new(
                group,
                replica,
                machine,
                io_thread,
                install_thread,
                &shared,
            )),
            snapshots: restored.snapshots,
            is_new: restored.is_new,
        };
        self.ask(|reply| GroupRequest::Start(starting, reply)).await
    }

    /// The directory for the files of `group`. They are removed with the group.
    pub fn dir(&self, group: GroupId) -> PathBuf {
        Dirs::new(&self.data_dir).of_group(group)
    }

    /// A directory on the volume that has the files of these groups. Until the node has started,
    /// it is the data directory.
    pub fn volume(&self) -> PathBuf {
        self.volume.borrow().clone()
    }

    /// Subscribes to changes of this node's roles.
    pub fn subscribe_roles(&self) -> watch::Receiver<GroupRoles> {
        self.roles.clone()
    }

    /// The other managers whose heartbeats arrive at this one. Empty while it runs no groups.
    pub fn live_peers(&self) -> BTreeSet<NodeId> {
        self.live_peers.borrow().clone()
    }

    /// Sends `peer` a message without effect. The transport closes the connection unless the peer
    /// acknowledges it.
    pub fn ping(&self, me: NodeId, peer: NodeId) {
        self.transport
            .send(peer, NODE_GROUP, vec![heartbeats::ping(me, peer)]);
    }

    /// Free disk space that the control group needs for copies of its state, bytes.
    pub fn reserved_bytes(&self) -> u64 {
        *self.reserved_bytes.borrow()
    }

    /// All groups whose log this node has, open or not. After a start, remove those that exist no
    /// more.
    pub async fn list(&self) -> Result<Vec<GroupId>, Error> {
        self.ask(GroupRequest::List).await
    }

    /// The groups that run on this node. If their log fails, they all stop, and must be opened
    /// again.
    pub async fn running(&self) -> Result<BTreeSet<GroupId>, Error> {
        self.ask(GroupRequest::Running).await
    }

    /// Names the groups whose leaders accept no more data, because most of their disks are nearly
    /// full. Their remaining commands may use the reserve of this disk.
    pub async fn set_full(&self, groups: BTreeSet<GroupId>) -> Result<(), Error> {
        self.ask(|reply| GroupRequest::SetFull(groups, reply)).await
    }

    /// Removes `group` from this node, with its log and its files. It comes back only with
    /// [`Membership::removed`]. Can be repeated until it succeeds.
    pub async fn remove(&self, group: GroupId) -> Result<(), Error> {
        let removal = self.start_removal(group).await?;
        (removal.await).map_err(|_| stopping().with_unknown_outcome())?
    }

    /// Like [`Groups::remove`], but returns as soon as the group has stopped. Its files are deleted
    /// after the snapshots that this node writes or installs. Do not open it before that.
    pub async fn start_removal(&self, group: GroupId) -> Result<Removal, Error> {
        self.ask(|reply| GroupRequest::Remove(group, reply)).await
    }

    /// Executes a command on this node, which must lead the group. Returns its result.
    pub async fn propose(&self, group: GroupId, command: Vec<u8>) -> Result<Bytes, Error> {
        let deadline = self.deadline();
        self.call(group, |reply| GroupCall::Propose {
            command,
            deadline,
            reply,
        })
        .await
    }

    /// Like [`Groups::propose`], on the other node `leader`. Commands are sent in the order of the
    /// calls, but one on a broken connection may arrive after later ones.
    pub fn forward(
        &self,
        leader: NodeId,
        group: GroupId,
        command: Vec<u8>,
    ) -> impl Future<Output = Result<Bytes, Error>> + Send + use<> {
        (self.transport).forward(leader, group, command.into(), self.deadline())
    }

    /// Like [`Groups::propose`], for callers whose order counts: the order of the calls is the
    /// order of the commands.
    pub fn propose_now(
        &self,
        group: GroupId,
        command: Vec<u8>,
    ) -> impl Future<Output = Result<Bytes, Error>> + Send + use<> {
        let (reply, response) = oneshot::channel();
        let call = GroupCall::Propose {
            command,
            deadline: self.deadline(),
            reply,
        };
        let queued = self.requests.try_send(GroupRequest::Call(group, call));
        async move {
            queued.map_err(|_| {
                let text = "too many requests are queued for this node's Raft groups";
                let hint = "the command was not executed; retry in a moment";
                Error::new(Code::Overloaded, text).hint(hint)
            })?;
            response
                .await
                .map_err(|_| stopping().with_unknown_outcome())?
        }
    }

    /// Lets the state machine of `group` save its state, if it does so itself. A group without new
    /// entries would otherwise keep its last ones in the log of the node.
    pub async fn save(&self, group: GroupId) -> Result<(), Error> {
        self.tell(group, GroupCall::Save).await
    }

    /// Reports that a read has found the state of `group` corrupt. If another member has it, this
    /// one gets it from there.
    pub async fn report_corruption(&self, group: GroupId, found: String) -> Result<(), Error> {
        self.tell(group, GroupCall::Corrupt(found)).await
    }

    /// Tells a group that `node` is silent. The host reports that once; a group that became quiet
    /// just then would wait for its former leader until the next request.
    pub async fn report_lost(&self, group: GroupId, node: NodeId) -> Result<(), Error> {
        self.tell(group, GroupCall::PeerLost(node)).await
    }

    /// Starts an election without waiting for the timeout. Only one member of a new group should
    /// call it, or their votes would split.
    pub async fn campaign(&self, group: GroupId) -> Result<(), Error> {
        self.tell(group, GroupCall::Campaign).await
    }

    /// Makes this node the only member of a group without asking a quorum, in a term above `after`.
    /// It can lose committed entries. All other replicas must be gone for good.
    pub async fn force_sole_voter(&self, group: GroupId, after: Term) -> Result<(), Error> {
        self.tell(group, GroupCall::ForceSoleVoter(after)).await
    }

    /// Transfers the leadership of a group that this node leads to another member, if it is up to
    /// date. Returns before that has happened.
    pub async fn transfer(&self, group: GroupId, to: NodeId) -> Result<(), Error> {
        self.tell(group, GroupCall::Transfer(to)).await
    }

    /// Changes the members of a group that this node leads. Returns when the change is confirmed.
    pub async fn change(&self, group: GroupId, change: ConfChange) -> Result<(), Error> {
        let deadline = self.deadline();
        self.call(group, |reply| GroupCall::Change {
            change,
            deadline,
            reply,
        })
        .await
    }

    /// Waits until the state on this node is recent enough for a read.
    pub async fn wait_for_read(
        &self,
        group: GroupId,
        consistency: Consistency,
    ) -> Result<(), Error> {
        let deadline = self.deadline();
        self.call(group, |reply| GroupCall::Read {
            consistency,
            deadline,
            reply,
        })
        .await
    }

    pub async fn status(&self, group: GroupId) -> Result<GroupStatus, Error> {
        self.call(group, GroupCall::Status).await
    }

    fn deadline(&self) -> Instant {
        self.clock.now().plus(self.timeout)
    }

    /// Sends a call that has no response.
    async fn tell(&self, group: GroupId, call: GroupCall) -> Result<(), Error> {
        let sent = self.requests.send(GroupRequest::Call(group, call)).await;
        sent.map_err(|_| stopping())
    }

    async fn call<T>(
        &self,
        group: GroupId,
        call: impl FnOnce(Reply<T>) -> GroupCall,
    ) -> Result<T, Error> {
        self.ask(|reply| GroupRequest::Call(group, call(reply)))
            .await
    }

    /// Sends a request to the event loop and waits for its response.
    async fn ask<T>(&self, request: impl FnOnce(Reply<T>) -> GroupRequest) -> Result<T, Error> {
        let (reply, response) = oneshot::channel();
        let sent = self.requests.send(request(reply)).await;
        sent.map_err(|_| stopping())?;
        response
            .await
            .map_err(|_| stopping().with_unknown_outcome())?
    }
}

fn stopping() -> Error {
    Error::new(Code::ShuttingDown, "this node is stopping")
}

/// The limits of one group.
fn group_knobs(knobs: &Knobs) -> Knobs {
    Knobs {
        snapshot_log_bytes: (knobs.snapshot_log_bytes / LOG_SHARE).max(1),
        ..knobs.clone()
    }
}

/// A number that is new at each start of `group`.
fn nonce(shared: &Shared, group: GroupId) -> u64 {
    let (now, wall_ms) = (shared.env.clock.now(), shared.env.clock.wall_ms());
    let name = format!("nonce {now:?} {wall_ms} {group}");
    shared.env.rngs.stream(&name).next_u64()
}
