//! Gives the state of the cluster to the leadership checker, ten times a second. Checks that nodes
//! which have lost entries do not vote, and that no node halts without a fault of its disk.

use crate::cluster::Cluster;
use crate::oracle::leadership::{LeadershipChecker, ManagerState, bound};
use crate::oracle::untrusted::UntrustedVoteChecker;
use base::types::{CONTROL_GROUP, Index, NodeId, Role};
use rt::Event;
use scenarios::Action;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use workloads::measure::JournalEvent;

/// Interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Observations of a run's leaders. A clone shares them.
#[derive(Clone, Default)]
pub struct LeaderWatch(Arc<Mutex<WatchState>>);

/// State between two checks.
#[derive(Default)]
struct WatchState {
    checker: LeadershipChecker,
    /// Number of events that were already read.
    events_read: usize,
    votes: UntrustedVoteChecker,
}

impl LeaderWatch {
    fn lock(&self) -> MutexGuard<'_, WatchState> {
        self.0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// The longest time without a leader while there could have been one.
    pub fn longest_without_leader(&self) -> Duration {
        self.lock().checker.longest_without_leader()
    }
}

/// Checks until it is dropped.
pub async fn check_repeatedly(cluster: Cluster, founders: Vec<NodeId>, watch: LeaderWatch) {
    for id in &founders {
        let now = cluster.recorder.now();
        let mut watched = watch.lock();
        watched
            .checker
            .configuration_applied(now, *id, Index(0), &founders);
    }
    loop {
        madsim::time::sleep(CHECK_INTERVAL).await;
        let wrong = watch.lock().check(&cluster);
        for what in wrong {
            cluster.recorder.fail(what);
        }
    }
}

/// Whether a node halts because its disk has returned EIO, or the run damages data directories.
fn is_halt_justified(cluster: &Cluster, reason: &str) -> bool {
    let damages = |action: &Action| {
        matches!(
            action,
            Action::StoreDamage { .. } | Action::BitRot { .. } | Action::CopyDataDir { .. }
        )
    };
    let mut steps = cluster.plan.steps.iter();
    let disk_errors = ["Input/output error", "Read-only file system"];
    disk_errors.iter().any(|error| reason.contains(error))
        || steps.any(|planned| damages(&planned.step.action))
}

/// Whether `halt` is the end of a process that could open no file when it started. It has served
/// nobody, and can only say why it ends. A running node must survive a lack of descriptors.
fn is_start_without_descriptors(
    cluster: &Cluster,
    events: &[JournalEvent],
    (halt, reason): (&JournalEvent, &str),
) -> bool {
    let is_of_process = |entry: &&JournalEvent| {
        let start = cluster
            .start_before(&halt.place, halt.at)
            .unwrap_or_default();
        entry.place == halt.place && (start..=halt.at).contains(&entry.at)
    };
    let has_started = |entry: &JournalEvent| matches!(entry.event, Event::Started { .. });
    reason.contains("Too many open files") && !events.iter().filter(is_of_process).any(has_started)
}

impl WatchState {
    /// Makes one check; returns the failures.
    fn check(&mut self, cluster: &Cluster) -> Vec<String> {
        let ids = cluster.recorder.read(|recorded| recorded.ids.clone());
        let mut wrong = self.read_events(cluster, &ids);
        let now = cluster.recorder.now();
        let names: BTreeMap<NodeId, String> = cluster
            .running_managers()
            .into_iter()
            .filter_map(|name| Some((*ids.get(&name)?, name)))
            .collect();
        let seen: Vec<ManagerState> = names
            .iter()
            .map(|(id, name)| {
                let status = cluster.handle(name).map(|handle| handle.status());
                ManagerState {
                    id: *id,
                    start_count: cluster.start_count(name),
                    is_healthy: !cluster.is_faulty(name, now),
                    leads: status
                        .as_ref()
                        .is_some_and(|status| status.role == Role::Leader),
                    leader: status.map_or(NodeId(0), |status| status.leader),
                }
            })
            .collect();
        let network = &cluster.world.network;
        let reaches = |from: NodeId, to: NodeId| !network.is_blocked(&names[&from], &names[&to]);
        let bound = bound(cluster.plan.profile);
        wrong.extend(self.checker.check(now, &seen, reaches, bound));
        wrong
    }

    /// Reads the events since the last check.
    fn read_events(&mut self, cluster: &Cluster, ids: &BTreeMap<String, NodeId>) -> Vec<String> {
        let mut wrong = Vec::new();
        cluster.recorder.read(|recorded| {
            for entry in &recorded.events[self.events_read..] {
                wrong.extend(self.votes.check(&entry.place, &entry.event));
                let halts = matches!(entry.event, Event::Poisoned { .. });
                if halts && cluster.has_lying_disk(&entry.place) {
                    self.votes.entries_lost(&entry.place);
                    continue;
                }
                let Some(id) = ids.get(&entry.place) else {
                    continue;
                };
                match &entry.event {
                    Event::MembershipChanged {
                        group: CONTROL_GROUP,
                        index,
                        voters,
                        ..
                    } => self
                        .checker
                        .configuration_applied(entry.at, *id, *index, voters),
                    Event::Poisoned { reason }
                        if is_start_without_descriptors(
                            cluster,
                            recorded.events,
                            (entry, reason),
                        ) => {}
                    // Its supervisor starts it again, so no other check notices that.
                    Event::Poisoned { reason } if !is_halt_justified(cluster, reason) => {
                        let name = &entry.place;
                        wrong.push(format!("halts_without_io_error: {name} halts: {reason}"));
                    }
                    _ => {}
                }
            }
            self.events_read = recorded.events.len();
        });
        wrong
    }
}
