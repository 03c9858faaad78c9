//! The task of a replica that reports its state and, on the leader, changes members and size.

use crate::context::{Context, Replica, Service};
use crate::peers;
use base::error::Error;
use base::sync::lock;
use base::types::{Consistency, GroupId, NodeId, Role, Term};
use block::{BLOCK_BYTES, Command, VOLUME_BLOCKS_MAX};
use block_store::Status;
use bytes::Bytes;
use cluster_types::storage::{Group, ReplicaState};
use host::groups::GroupStatus;
use host::groups::moves::{Step, is_same, next_step};
use prost::Message;
use rt::Instant;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while the replica catches up, or members change.
const BUSY_INTERVAL: Duration = Duration::from_millis(200);
/// A replica stays current for this time without a leader, which is enough for an election.
const LEADERLESS_MAX: Duration = Duration::from_secs(4);
/// Interval of checkpoints if there are too few writes to cause any.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// Interval at which a follower makes sure that it can forward requests to its leader.
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// What a leader asks the other members before it changes them.
#[derive(Clone, Copy, PartialEq, Message)]
struct Readiness {
    /// Raft knows only that a member has the log, not whether its image can be used.
    #[prost(bool, tag = "1")]
    is_exact: bool,
    /// See [`Group::version`].
    #[prost(uint64, tag = "2")]
    version: u64,
    #[prost(bool, tag = "3")]
    is_disk_full: bool,
}

/// A request is empty, or has the readiness of a follower that waits for a change of members.
pub(crate) async fn on_peer_request(
    context: Arc<Context>,
    from: NodeId,
    group: GroupId,
    request: Bytes,
) -> Result<Bytes, Error> {
    let own = readiness(&context, group);
    // This node's worker may be down. As the leader, it would then never make the change.
    let is_outdated = Readiness::decode(request).is_ok_and(|other| other.version > own.version);
    if is_outdated && peers::take_transfer_turn(&context, group) {
        context.groups.transfer(group, from).await?;
    }
    Ok(own.encode_to_vec().into())
}

fn readiness(context: &Context, group: GroupId) -> Readiness {
    Readiness {
        is_exact: context.replica(group).is_some_and(|replica| {
            // The member that it replaces may have the only intact copy of a block.
            let is_stuck = replica.resync.is_repair_stuck.load(Ordering::Relaxed);
            let image = replica.status.borrow();
            image.is_exact && (image.corrupt_blocks == 0 || is_stuck)
        }),
        version: context
            .with_group(group, |group| group.version)
            .unwrap_or(0),
        is_disk_full: context.is_disk_full.load(Ordering::Relaxed),
    }
}

struct Monitor {
    context: Arc<Context>,
    replica: Arc<Replica>,
    state: ReplicaState,
    leader_seen_at: Instant,
    saved_at: Instant,
    /// The leader that was last pinged, and when.
    last_ping: (NodeId, Instant),
}

pub(crate) async fn run(context: Arc<Context>, replica: Arc<Replica>) {
    let (clock, group) = (context.env.clock.clone(), replica.group);
    let mut desired = context.desired.subscribe();
    let mut monitor = Monitor {
        context,
        replica,
        state: ReplicaState::Behind,
        leader_seen_at: clock.now(),
        saved_at: clock.now(),
        last_ping: (NodeId(0), clock.now()),
    };
    loop {
        let pause = monitor.check().await.unwrap_or_else(|error| {
            tracing::debug!(%group, %error, "cannot check or change a group now");
            BUSY_INTERVAL
        });
        clock.timeout(pause, desired.changed()).await.ok();
    }
}

impl Monitor {
    /// Returns the pause until the next check.
    async fn check(&mut self) -> Result<Duration, Error> {
        let (context, id) = (Arc::clone(&self.context), self.replica.group);
        let image = self.replica.status.borrow().clone();
        if let Some(reason) = &image.failure {
            context.fail(format!(
                "the replica in {} has failed: {reason}",
                context.groups.dir(id).display()
            ));
        }
        let Some(group) = context.with_group(id, Group::clone) else {
            return Ok(INTERVAL); // It is being deleted.
        };
        let raft = context.groups.status(id).await?;
        let state = self.next_state(&raft, &image).await;
        if std::mem::replace(&mut self.state, state) != state {
            tracing::info!(volume = %group.volume, %state, "the state of a replica has changed");
            if state == ReplicaState::Current {
                self.replica.has_caught_up.notify_one();
            }
        }
        debug_assert!(state != ReplicaState::Current || image.is_exact);
        self.report(&group, &raft, &image);
        let is_current_voter = state == ReplicaState::Current && raft.voters.contains(&context.me);
        let may_lead = is_current_voter && group.replicas.contains(&context.me);
        self.replica.may_lead.store(may_lead, Ordering::Relaxed);
        self.save_if_due(&image).await?;
        if raft.is_quiet && !context.is_reachable(raft.leader) {
            context.groups.report_lost(id, raft.leader).await?;
        }
        self.ping_leader(raft.leader);

        let promoted = *lock(&self.replica.promotion);
        if group.promotion.is_some() && group.promotion != promoted {
            self.promote(&group, &raft, &image).await?;
            return Ok(BUSY_INTERVAL);
        }
        let wanted: Vec<NodeId> = group.replicas.iter().copied().collect();
        let is_moving = !is_same(&raft.voters, &wanted);
        if raft.role == Role::Leader {
            let blocks = group
                .size_bytes
                .div_ceil(BLOCK_BYTES as u64)
                .min(VOLUME_BLOCKS_MAX);
            if blocks > image.header.size_blocks {
                context
                    .groups
                    .propose(id, Command::Grow(blocks).to_vec())
                    .await?;
            }
            let has_learners = raft.peers.len() >= raft.voters.len();
            if has_learners || !raft.is_confirmed || is_moving {
                self.change_members(&group, &wanted, raft).await?;
                return Ok(BUSY_INTERVAL);
            }
        } else if is_moving && may_lead {
            let request = readiness(&context, id).encode_to_vec();
            context
                .call(raft.leader, id, Service::Monitor, &request)
                .await?;
        }
        Ok(if is_current_voter {
            INTERVAL
        } else {
            BUSY_INTERVAL
        })
    }

    /// Keeps the connection for requests open. If the leader's machine stops accepting new ones,
    /// it still leads, and a new writer here can attach only through this connection.
    fn ping_leader(&mut self, leader: NodeId) {
        let (context, (last_leader, at)) = (&self.context, self.last_ping);
        let now = context.env.clock.now();
        let is_due = leader != last_leader || now.since(at) >= PING_INTERVAL;
        if is_due && leader != context.me && context.is_reachable(leader) {
            self.last_ping = (leader, now);
            // The call queues the request, and its response does not matter.
            drop(context.call(leader, self.replica.group, Service::Monitor, &[]));
        }
    }

    async fn next_state(&mut self, raft: &GroupStatus, image: &Status) -> ReplicaState {
        let context = &self.context;
        let (now, has_leader) = (context.env.clock.now(), context.is_reachable(raft.leader));
        if has_leader {
            self.leader_seen_at = now;
        }
        if context.is_disk_full.load(Ordering::Relaxed) {
            return ReplicaState::DiskFull;
        }
        let is_partial = !image.is_exact && image.applied.0 > 0;
        if is_partial || image.resync.is_some() || !raft.has_state || raft.voters.is_empty() {
            return ReplicaState::Rebuilding;
        }
        let is_current = if !image.is_exact {
            false
        } else if self.state == ReplicaState::Current {
            now.since(self.leader_seen_at) < LEADERLESS_MAX
        } else {
            // A follower's own commit index does not show how far it is behind.
            let read = context
                .groups
                .wait_for_read(raft.group, Consistency::Linearizable);
            has_leader && read.await.is_ok()
        };
        if is_current {
            ReplicaState::Current
        } else {
            ReplicaState::Behind
        }
    }

    fn report(&self, group: &Group, raft: &GroupStatus, image: &Status) {
        self.context.report.send_modify(|report| {
            let Some(own) = report
                .replicas
                .iter_mut()
                .find(|own| own.group == raft.group)
            else {
                return;
            };
            own.state = self.state;
            own.version = group.version;
            own.volume.clone_from(&group.volume);
            own.is_partial = group.is_partial;
            own.diverged_from = group.diverged_from;
            own.is_leader = raft.is_confirmed;
            own.term = raft.term;
            own.voters = raft.voters.iter().copied().collect();
            let members = raft.peers.keys().copied();
            own.learners = members.filter(|node| !raft.voters.contains(node)).collect();
            // Raft changes its members as soon as the entry is committed.
            own.applied = if raft.is_confirmed {
                raft.commit_index
            } else {
                raft.applied_index
            };
            own.generation = image.header.generation;
            own.size_bytes = image.header.size_bytes();
            own.allocated_bytes = image.used_bytes;
            own.corrupt_blocks = image.corrupt_blocks;
            own.has_file_system_errors = image.has_file_system_errors == Some(true);
            own.rebuilt_percent = image.resync.map_or(0, |progress| {
                (progress.done_bytes * 100 / progress.total_bytes.max(1)).min(100) as u8
            });
        });
    }

    /// Lets the log shrink.
    async fn save_if_due(&mut self, image: &Status) -> Result<(), Error> {
        let now = self.context.env.clock.now();
        if image.saved < image.applied && now.since(self.saved_at) >= SAVE_INTERVAL {
            self.saved_at = now;
            self.context.groups.save(self.replica.group).await?;
        }
        Ok(())
    }

    /// Makes this replica the only voter, on the order of an operator.
    async fn promote(
        &self,
        group: &Group,
        raft: &GroupStatus,
        image: &Status,
    ) -> Result<(), Error> {
        assert!(
            group.promotion.is_some(),
            "only an operator may give up writes"
        );
        if raft.is_confirmed && raft.voters == [self.context.me] {
            *lock(&self.replica.promotion) = group.promotion;
        } else if image.is_exact {
            self.context
                .groups
                .force_sole_voter(group.id, Term(group.promotion.unwrap_or(0)))
                .await?;
        }
        Ok(())
    }

    async fn change_members(
        &self,
        group: &Group,
        wanted: &[NodeId],
        mut raft: GroupStatus,
    ) -> Result<(), Error> {
        let context = &self.context;
        // If all disks are full, no other replica could move them.
        let is_usable = matches!(self.state, ReplicaState::Current | ReplicaState::DiskFull)
            && self.replica.status.borrow().is_exact;
        if !raft.is_confirmed || !is_usable {
            return Ok(());
        }
        for (node, peer) in &mut raft.peers {
            let response = context.call(*node, group.id, Service::Monitor, &[]).await;
            let found = response
                .ok()
                .and_then(|bytes| Readiness::decode(bytes).ok());
            let found = found.unwrap_or_default();
            if found.version > group.version {
                return Ok(()); // This node has yet to get the latest desired state.
            }
            // A full disk takes no resync, so waiting for it would block the moves that free it.
            peer.is_active &= peer.has_state || !found.is_disk_full;
            peer.has_state &= found.is_exact;
        }
        // Managers delete replicas by the voters that they know. And a leader whose worker has no
        // contact with them must not undo the changes of its predecessors.
        let known: Vec<NodeId> = group.voters.iter().copied().collect();
        if !is_same(&raft.voters, &known) {
            return Ok(());
        }
        let step = match next_step(&raft, wanted, |_| false, context.me) {
            // A single voter would acknowledge writes that are on one disk.
            Step::Remove(node) if raft.voters.len() <= 2 && raft.voters.contains(&node) => {
                Step::Wait
            }
            step => step,
        };
        if step != Step::Wait {
            tracing::debug!(volume = %group.volume, ?step, "changing the members");
        }
        step.execute(&context.groups, group.id).await
    }
}
