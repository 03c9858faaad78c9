//! Spreads the consumer groups over the replicas of the committed offsets.
//!
//! Each replica claims one [share](stream::group::shares) of the groups as soon as it is up to
//! date, and releases it when it cannot follow the log or the control group. The leader of the log
//! claims the shares that are released, or whose holder does not respond. Holders report to the
//! control group, so that brokers without a replica find them, too.
//!
//! These rules decide only how soon a share has a coordinator. Safety comes from the stamps.

use crate::command::{Op, Outcome};
use crate::coordinator::{Coordinator, Tenure};
use crate::local::lock;
use crate::shared::Shared;
use base::types::{Consistency, GroupId, NodeId};
use rt::{Instant, TaskGroup};
use std::sync::Arc;
use std::time::Duration;
use stream::ErrorCode;
use stream::group::shares::{Claim, SHARES, share_of};
use tokio::sync::Notify;
use topics::{Command, Partition, ShareHolder, StreamsView};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The same while a share waits for its coordinator.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
/// The leader takes a share that has had no working holder for this time.
const ABSENT_MAX: Duration = Duration::from_millis(100);
/// A follower keeps its groups for this time without a leader, so elections do not disturb them.
/// After that it may be cut off, and their members must look for its successor.
const LEADERLESS_MAX: Duration = Duration::from_secs(2);
/// A follower that needs longer for a read is no coordinator.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before a replica takes its share from another broker again.
const RETURN_PAUSE: Duration = Duration::from_secs(5);

/// This node's coordinators, one for each share. They serve while it holds their share.
#[derive(Clone)]
pub(crate) struct Coordinators {
    all: Arc<[Coordinator]>,
    check: Arc<Notify>,
}

impl Coordinators {
    pub(crate) fn start(shared: &Arc<Shared>, incarnation: u64, tasks: &TaskGroup) -> Self {
        let start = |share| Coordinator::start(Arc::clone(shared), share, incarnation, tasks);
        let coordinators = Coordinators {
            all: (0..SHARES).map(start).collect(),
            check: Arc::default(),
        };
        let claimer = Claimer {
            shared: Arc::clone(shared),
            coordinators: coordinators.clone(),
            had_leaders_at: shared.clock.now(),
            absent_since: [None; SHARES as usize],
            return_at: Instant::default(),
        };
        tasks.spawn(claimer.run());
        coordinators
    }

    /// `NotCoordinator` unless this node coordinates `group`, as far as it knows.
    pub(crate) fn of(&self, group: &str) -> Result<Tenure, ErrorCode> {
        self.all[share_of(group) as usize].tenure()
    }

    /// Looks at once at who should hold the shares.
    pub(crate) fn check_now(&self) {
        self.check.notify_one();
    }

    /// Stops serving all groups, until the next claim.
    pub(crate) fn resign(&self) {
        self.all.iter().for_each(Coordinator::resign);
    }
}

/// The newest holder of a share that this node knows. `offsets` is the partition of `group`.
pub(crate) fn holder(
    shared: &Shared,
    group: GroupId,
    offsets: &Partition,
    share: u32,
) -> ShareHolder {
    let reported = offsets.holder(share);
    let applied = shared
        .local(group)
        .map(|local| lock(&local.state).groups.shares.holder(share));
    let newer = applied.filter(|applied| applied.epoch > reported.epoch);
    newer.map_or(reported, |applied| ShareHolder {
        node: NodeId(applied.node),
        epoch: applied.epoch,
    })
}

struct Claimer {
    shared: Arc<Shared>,
    coordinators: Coordinators,
    had_leaders_at: Instant,
    /// On the leader, by share.
    absent_since: [Option<Instant>; SHARES as usize],
    return_at: Instant,
}

impl Claimer {
    async fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        let has_replica = |view: &dyn StreamsView| {
            let offsets = view.streams().offsets();
            offsets.is_some_and(|(_, offsets)| offsets.has_replica(shared.control.id()))
        };
        if !shared.control.wait_until_running().await {
            return;
        }
        while shared.control.wait_for(&has_replica).await {
            let is_busy = self.check().await.unwrap_or(false);
            let pause = if is_busy {
                BUSY_INTERVAL
            } else {
                CHECK_INTERVAL
            };
            _ = shared
                .clock
                .timeout(pause, self.coordinators.check.notified())
                .await;
            self.coordinators
                .all
                .iter()
                .for_each(Coordinator::resign_if_replaced);
        }
    }

    /// Returns whether a share waits for this node. None if it can do nothing.
    async fn check(&mut self) -> Option<bool> {
        let shared = Arc::clone(&self.shared);
        let (view, status, now) = (
            shared.control.view(),
            shared.control.status(),
            shared.clock.now(),
        );
        let (group, offsets) = view.streams().offsets()?;
        let role = shared.roles.borrow().get(&group).cloned();
        let role = role.filter(|role| role.leader.0 != 0 && !shared.control.is_removed());
        let leads = shared.leads(group).is_some();
        if leads || role.is_some() && status.leader.0 != 0 {
            self.had_leaders_at = now;
        } else if now.since(self.had_leaders_at) >= LEADERLESS_MAX {
            self.coordinators.resign();
        }
        let role = role?;
        let working = if leads {
            shared.led(group).ok()?;
            Some(self.working_peers(group, &role.behind).await?)
        } else {
            None
        };
        let mut wanted = Vec::new();
        for (share, coordinator) in (0..).zip(self.coordinators.all.iter()) {
            let node = holder(&shared, group, offsets, share).node;
            let since = &mut self.absent_since[share as usize];
            let is_absent = working.as_ref().is_some_and(|peers| !peers.contains(&node));
            *since = (is_absent && node != status.id).then(|| since.unwrap_or(now));
            if node == status.id {
                wanted.extend(coordinator.tenure().is_err().then_some(share));
            } else if since.is_some_and(|since| now.since(since) >= ABSENT_MAX) {
                wanted.push(share);
            } else if offsets.preferred_holder(share) == status.id && now >= self.return_at {
                self.return_at = now.plus(RETURN_PAUSE);
                wanted.push(share);
            }
        }
        assert!(
            leads || self.absent_since.iter().all(Option::is_none),
            "only the leader takes over the shares of absent holders"
        );
        if !wanted.is_empty() {
            let is_fit = leads || self.is_current(group).await;
            if !is_fit || self.claim(group, &wanted).await.is_none() {
                self.release(group, wanted).await;
                return None;
            }
        }
        self.report(group, offsets).await;
        Some(self.absent_since.iter().any(Option::is_some))
    }

    /// The followers that can coordinate, as the leader sees them.
    async fn working_peers(&self, group: GroupId, behind: &[NodeId]) -> Option<Vec<NodeId>> {
        let status = self.shared.groups.status(group).await.ok()?;
        let working = status.peers.iter().filter(|(node, peer)| {
            let responds = peer.is_active && self.shared.control.is_connected(**node);
            responds && peer.has_state && !behind.contains(node)
        });
        Some(working.map(|(node, _)| *node).collect())
    }

    /// Whether this node keeps up with the offsets and with the topics.
    async fn is_current(&self, group: GroupId) -> bool {
        let Shared {
            groups,
            control,
            clock,
            ..
        } = &*self.shared;
        let offsets = groups.wait_for_read(group, Consistency::Linearizable);
        let both = futures::future::try_join(offsets, control.current_view());
        matches!(clock.timeout(READ_TIMEOUT, both).await, Ok(Ok(_)))
    }

    async fn claim(&self, group: GroupId, shares: &[u32]) -> Option<()> {
        let (shared, first) = (&self.shared, *shares.first()?);
        let op = Op::Claim(Claim {
            node: shared.control.id().0,
            taken: shares.to_vec(),
            released: Vec::new(),
        });
        let Ok(Outcome::Claimed(epoch)) = shared.propose_as_replica(group, op, None).await else {
            return None;
        };
        let local = shared.local(group)?;
        let is_applied = || lock(&local.state).groups.shares.holder(first).epoch >= epoch;
        shared.wait_until_applied(is_applied).await.then_some(())?;
        tracing::info!(
            ?shares,
            "this manager now coordinates a share of the consumer groups"
        );
        for share in shares {
            self.coordinators.all[*share as usize].begin(group, &local, epoch);
        }
        Some(())
    }

    async fn release(&self, group: GroupId, released: Vec<u32>) {
        let op = Op::Claim(Claim {
            node: self.shared.control.id().0,
            taken: Vec::new(),
            released,
        });
        if let Err(code) = self.shared.propose_as_replica(group, op, None).await {
            tracing::debug!(?code, "cannot release consumer groups; will retry");
        }
    }

    /// Corrects the control group where it names another holder than this node.
    async fn report(&self, group: GroupId, offsets: &Partition) {
        let Shared { control, clock, .. } = &*self.shared;
        for share in 0..SHARES {
            let holder = holder(&self.shared, group, offsets, share);
            if holder.node == control.id() && offsets.holder(share).node != holder.node {
                let command = Command::ShareHold {
                    group,
                    share,
                    holder,
                };
                // The next check repeats it.
                drop(
                    clock
                        .timeout(READ_TIMEOUT, control.propose("", &command))
                        .await,
                );
            }
        }
    }
}
