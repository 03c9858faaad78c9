//! Last contact of each ready worker, and which workers have expired.
//!
//! In the leader's memory only, never in the log. A new leader, or one that was stalled, treats
//! every worker as just heard from, so that each gets a full timeout (moby/swarmkit#921). Before
//! the leader marks many workers down at once, it must rule out that it is partitioned itself
//! ([`Liveness::is_mass_failure`], [`decide`]; kubernetes/kubernetes#105617).

use super::failure_detector::Intervals;
use base::types::{Epoch, NodeId, WorkerId};
use rt::Instant;
use scheduler::model::Status;
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use worker_protocol::LastContact;

/// With fewer ready workers than this, expired workers never count as a mass failure.
const MASS_READY_MIN: usize = 3;

/// A worker is suspect after more than this many heartbeat intervals of silence: one lost heartbeat
/// is not enough.
const SUSPECT_HEARTBEATS: u32 = 2;
/// A worker is also suspect from this phi on: 1 in 100 million.
const SUSPECT_PHI: f64 = 8.0;

/// Ready workers and their last contacts.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// By worker.
    by_worker: BTreeMap<WorkerId, WorkerContact>,
    /// The same workers by last contact.
    by_time: BTreeSet<(Instant, WorkerId)>,
    /// When workers were marked down recently, and how many.
    marked: VecDeque<(Instant, usize)>,
    /// Extra time for workers that were never heard from.
    unheard_extra: Duration,
}

/// A ready worker.
#[derive(Debug)]
struct WorkerContact {
    /// Epoch of its registration.
    epoch: Epoch,
    last: Instant,
    /// Whether `last` was a heartbeat, not an assumption or another manager's report.
    is_heard: bool,
    /// Whether it has registered since its last heartbeat.
    has_registered: bool,
    /// Intervals between its heartbeats.
    intervals: Intervals,
    /// When a heartbeat last said that nothing is left to report, in the leader's time,
    /// milliseconds.
    reported_ms: Option<u64>,
    /// The CA whose certificate its last heartbeat came with; zero for none.
    authority: u64,
}

impl Liveness {
    /// No workers. `unheard_extra` is the extra time for workers that are never heard from.
    pub(super) fn new(unheard_extra: Duration) -> Self {
        Liveness {
            unheard_extra,
            ..Liveness::default()
        }
    }

    /// Updates the set of ready workers. New ones count as heard from at `now` plus the extra time.
    /// The timeout of a worker of a former cluster begins with its adoption.
    pub(super) fn update_workers(&mut self, cluster: &ClusterState, now: Instant) {
        let view = &cluster.fleet.view;
        let ready = |id: &WorkerId| {
            let worker = view.workers.get(id)?;
            let is_watched = worker.status == Status::Ready && !cluster.backup.awaits_adoption(*id);
            is_watched.then_some(worker.epoch)
        };
        let by_time = &mut self.by_time;
        self.by_worker.retain(|id, contact| {
            let stays = ready(id) == Some(contact.epoch);
            if !stays {
                by_time.remove(&(contact.last, *id));
            }
            stays
        });
        let last = now.plus(self.unheard_extra);
        for id in view.workers.keys() {
            if let Some(epoch) = ready(id)
                && !self.by_worker.contains_key(id)
            {
                let contact = WorkerContact {
                    epoch,
                    last,
                    is_heard: false,
                    has_registered: false,
                    intervals: Intervals::default(),
                    reported_ms: None,
                    authority: 0,
                };
                self.by_worker.insert(*id, contact);
                self.by_time.insert((last, *id));
            }
        }
        debug_assert_eq!(self.by_time.len(), self.by_worker.len());
    }

    /// The worker repeated its valid registration. This counts as contact only once: a worker that
    /// registers again and again without sending heartbeats does not receive the replies and runs
    /// nothing.
    pub(super) fn on_registration(&mut self, worker: WorkerId, now: Instant) {
        let contact = self.by_worker.get_mut(&worker);
        if contact.is_some_and(|contact| !std::mem::replace(&mut contact.has_registered, true)) {
            self.on_contact(worker, now);
        }
    }

    /// A heartbeat arrived.
    pub(super) fn on_heartbeat(&mut self, worker: WorkerId, authority: u64, now: Instant) {
        let Some(contact) = self.by_worker.get_mut(&worker) else {
            return;
        };
        if contact.is_heard {
            contact.intervals.add(now.since(contact.last));
        }
        (contact.is_heard, contact.has_registered) = (true, false);
        contact.authority = authority;
        self.set_last(worker, now);
    }

    /// The worker had nothing left to report at `now_ms`.
    pub(super) fn on_fully_reported(&mut self, worker: WorkerId, now_ms: u64) {
        if let Some(contact) = self.by_worker.get_mut(&worker) {
            contact.reported_ms = Some(now_ms);
        }
    }

    /// When each worker last had nothing left to report, milliseconds.
    pub(super) fn reported_ms(&self) -> BTreeMap<WorkerId, u64> {
        let all = self.by_worker.iter();
        all.filter_map(|(id, contact)| Some((*id, contact.reported_ms?)))
            .collect()
    }

    /// The worker was in contact at `at`, as known from something other than a heartbeat here.
    pub(super) fn on_contact(&mut self, worker: WorkerId, at: Instant) {
        let Some(contact) = self.by_worker.get_mut(&worker) else {
            return;
        };
        if at > contact.last {
            contact.is_heard = false;
            self.set_last(worker, at);
        }
    }

    /// Restarts all timeouts: this manager was stalled and may have missed heartbeats.
    pub(super) fn reset_timeouts(&mut self, now: Instant) {
        self.by_time.clear();
        for (id, contact) in &mut self.by_worker {
            (contact.last, contact.is_heard) = (now, false);
            self.by_time.insert((now, *id));
        }
    }

    fn set_last(&mut self, worker: WorkerId, at: Instant) {
        if let Some(contact) = self.by_worker.get_mut(&worker) {
            self.by_time.remove(&(contact.last, worker));
            contact.last = at;
            self.by_time.insert((at, worker));
        }
        // A leftover time would mark a running worker down, and a missing one none that is dead.
        debug_assert_eq!(self.by_time.len(), self.by_worker.len());
    }

    pub(super) fn ready(&self) -> Vec<WorkerId> {
        self.by_worker.keys().copied().collect()
    }

    /// Whether the registration `epoch` of `worker` had no contact for `bound` or longer.
    pub(super) fn is_silent(
        &self,
        worker: WorkerId,
        epoch: Epoch,
        now: Instant,
        bound: Duration,
    ) -> bool {
        let contact = self.by_worker.get(&worker);
        contact.is_some_and(|contact| contact.epoch == epoch && now.since(contact.last) >= bound)
    }

    /// Workers without contact for `bound` or longer, with their epochs.
    pub(super) fn expired(&self, now: Instant, bound: Duration) -> Vec<(WorkerId, Epoch)> {
        let late = |at: &Instant| now.since(*at) >= bound;
        let late = self.by_time.iter().take_while(|(at, _)| late(at));
        late.filter_map(|(_, id)| Some((*id, self.by_worker.get(id)?.epoch)))
            .collect()
    }

    /// When the next worker will have been silent for `bound`, if no heartbeat arrives.
    pub(super) fn next_expiry(&self, bound: Duration) -> Option<Instant> {
        self.by_time.first().map(|(at, _)| at.plus(bound))
    }

    /// The same among the workers that have not expired at `now`, or may be heard from later.
    pub(super) fn next_expiry_after(&self, now: Instant, bound: Duration) -> Instant {
        let next = self.by_time.iter().find(|(at, _)| now.since(*at) < bound);
        next.map_or(now, |(at, _)| now.min(*at)).plus(bound)
    }

    pub(super) fn count(&self) -> usize {
        self.by_worker.len()
    }

    /// Whether `count` more failures would be a mass failure: more than a third of at least three
    /// workers within one timeout.
    pub(super) fn is_mass_failure(&mut self, count: usize, now: Instant, bound: Duration) -> bool {
        self.marked.retain(|(at, _)| now.since(*at) < bound);
        let before: usize = self.marked.iter().map(|(_, count)| count).sum();
        let ready = self.by_worker.len() + before;
        ready >= MASS_READY_MIN && (before + count) * 3 > ready
    }

    /// Records that `count` workers were marked down.
    pub(super) fn on_marked_down(&mut self, count: usize, now: Instant) {
        self.marked.push_back((now, count));
    }

    /// How long each ready worker has been silent, and whether it is suspect.
    pub(super) fn last_contacts(&self, now: Instant, heartbeat: Duration) -> Vec<LastContact> {
        let all = self.by_worker.iter().map(|(&worker, contact)| {
            let ago = now.since(contact.last);
            let is_late = ago > heartbeat * SUSPECT_HEARTBEATS;
            LastContact {
                worker,
                ago_ms: u64::try_from(ago.as_millis()).unwrap_or(u64::MAX),
                suspected: is_late || contact.intervals.phi(ago) >= SUSPECT_PHI,
                authority: contact.authority,
            }
        });
        all.collect()
    }

    /// The worker with the highest phi.
    pub(super) fn highest_phi(&self, now: Instant) -> Option<(WorkerId, f64)> {
        let phi = |contact: &WorkerContact| contact.intervals.phi(now.since(contact.last));
        let all = self
            .by_worker
            .iter()
            .map(|(id, contact)| (*id, phi(contact)));
        all.max_by(|(_, phi), (_, other)| phi.total_cmp(other))
    }
}

/// The ready workers that await their adoption. They are silent at least since the restore.
pub(super) fn unadopted_contacts(cluster: &ClusterState, now_ms: u64) -> Vec<LastContact> {
    let Some(from) = cluster.backup.restored else {
        return Vec::new();
    };
    let workers = cluster.fleet.view.workers.values();
    let ready = workers.filter(|worker| worker.status == Status::Ready);
    let unadopted = ready.filter(|worker| cluster.backup.awaits_adoption(worker.id));
    let contacts = unadopted.map(|worker| LastContact {
        worker: worker.id,
        ago_ms: now_ms.saturating_sub(from.time_ms),
        suspected: true,
        authority: 0,
    });
    contacts.collect()
}

/// What another manager has heard from workers.
#[derive(Clone, Debug)]
pub(super) struct PeerView {
    pub(super) id: NodeId,
    /// Whether this manager can become leader.
    pub(super) is_voter: bool,
    /// How long ago it heard from each worker. Workers without contact are missing.
    pub(super) ago: BTreeMap<WorkerId, Duration>,
}

/// The decision about expired workers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LivenessDecision {
    /// Workers that no manager heard from: mark them down.
    pub(super) down: Vec<(WorkerId, Epoch)>,
    /// Workers that another manager heard from within the timeout, and how long ago.
    pub(super) alive: Vec<(WorkerId, Duration)>,
    /// A manager that reaches more workers than this leader.
    pub(super) transfer_target: Option<NodeId>,
}

/// Decides about the `expired` workers of a leader that recently heard from `ours` ready workers.
pub(super) fn decide(
    expired: &[(WorkerId, Epoch)],
    ours: usize,
    peer_views: &[PeerView],
    bound: Duration,
) -> LivenessDecision {
    let mut verdict = LivenessDecision::default();
    for (worker, epoch) in expired {
        let heard = peer_views
            .iter()
            .filter_map(|view| view.ago.get(worker))
            .min();
        match heard.filter(|ago| **ago < bound) {
            Some(ago) => verdict.alive.push((*worker, *ago)),
            None => verdict.down.push((*worker, *epoch)),
        }
    }
    let hears = |view: &PeerView| view.ago.values().filter(|ago| **ago < bound).count();
    let better = peer_views
        .iter()
        .filter(|view| view.is_voter && hears(view) > ours);
    let best = better.max_by_key(|view| (hears(view), std::cmp::Reverse(view.id)));
    verdict.transfer_target = best
        .filter(|_| !verdict.alive.is_empty())
        .map(|best| best.id);
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_is_suspect_after_two_missed_heartbeats_or_an_unusual_delay() {
        let mut liveness = Liveness::default();
        liveness.update_workers(&cluster(2), at(0));
        for second in 1..=20 {
            liveness.on_heartbeat(WorkerId(1), 0, at(second));
        }
        liveness.on_heartbeat(WorkerId(2), 0, at(20));
        let state_at = |ms: u64| {
            let now = Instant(Duration::from_millis(ms));
            let all = liveness.last_contacts(now, Duration::from_secs(1));
            all.iter()
                .map(|contact| (contact.ago_ms, contact.suspected))
                .collect::<Vec<_>>()
        };
        assert_eq!(state_at(21_100), [(1_100, false), (1_100, false)]);
        assert_eq!(
            state_at(21_700),
            [(1_700, true), (1_700, false)],
            "worker 1 has regular heartbeats"
        );
        assert_eq!(state_at(22_001), [(2_001, true), (2_001, true)]);
    }
    use base::map::PersistentMap;
    use scheduler::model::Worker;

    const BOUND: Duration = Duration::from_secs(30);

    fn at(secs: u64) -> Instant {
        Instant(Duration::from_secs(secs))
    }

    fn cluster(count: u64) -> ClusterState {
        let workers = (1..=count).map(|id| {
            let worker = Worker {
                id: WorkerId(id),
                status: Status::Ready,
                epoch: Epoch(1),
                ..Worker::default()
            };
            (WorkerId(id), worker)
        });
        let mut cluster = ClusterState::default();
        cluster.fleet.view.workers = workers.collect();
        cluster
    }

    fn liveness_of(count: u64) -> Liveness {
        let mut liveness = Liveness::default();
        liveness.update_workers(&cluster(count), at(0));
        liveness
    }

    fn ids(expired: &[(WorkerId, Epoch)]) -> Vec<u64> {
        expired.iter().map(|(id, _)| id.0).collect()
    }

    #[test]
    fn new_leader_gives_every_worker_a_full_timeout() {
        let liveness = liveness_of(2);
        assert_eq!(liveness.expired(at(29), BOUND), []);
        assert_eq!(liveness.next_expiry(BOUND), Some(at(30)));
        assert_eq!(ids(&liveness.expired(at(30), BOUND)), [1, 2]);
    }

    #[test]
    fn only_workers_never_heard_from_get_extra_time() {
        let mut liveness = Liveness::new(Duration::from_secs(4));
        liveness.update_workers(&cluster(2), at(0));
        liveness.on_heartbeat(WorkerId(1), 0, at(1));
        let bound = Duration::from_secs(1);
        assert_eq!(liveness.next_expiry(bound), Some(at(2)));
        assert_eq!(ids(&liveness.expired(at(2), bound)), [1]);
        assert_eq!(ids(&liveness.expired(at(4), bound)), [1]);
        assert_eq!(ids(&liveness.expired(at(5), bound)), [1, 2]);
    }

    #[test]
    fn timeout_of_a_worker_of_the_old_cluster_begins_with_its_adoption() {
        let (mut liveness, mut state) = (Liveness::default(), cluster(3));
        state.backup.restored = Some(cluster_types::backup::RestoredFrom {
            cluster: base::types::ClusterId(8),
            index: base::types::Index(2),
            time_ms: 1_000,
            adopts_workers: false,
        });
        liveness.update_workers(&state, at(0));
        let expired = liveness.expired(at(1_000), BOUND);
        assert_eq!(ids(&expired), [3], "it has joined after the restore");
        let contacts = unadopted_contacts(&state, 5_000).into_iter();
        let contacts = contacts.map(|contact| (contact.worker.0, contact.ago_ms));
        assert!(contacts.eq([(1, 4_000), (2, 4_000)]));
        state.backup.restored.as_mut().unwrap().adopts_workers = true;
        liveness.update_workers(&state, at(1_000));
        assert!(unadopted_contacts(&state, 5_000).is_empty());
        assert_eq!(ids(&liveness.expired(at(1_029), BOUND)), [3]);
        assert_eq!(ids(&liveness.expired(at(1_030), BOUND)), [3, 1, 2]);
    }

    #[test]
    fn contact_restarts_the_timeout() {
        let mut liveness = liveness_of(3);
        liveness.on_heartbeat(WorkerId(2), 0, at(10));
        liveness.on_heartbeat(WorkerId(9), 0, at(10));
        assert_eq!(ids(&liveness.expired(at(39), BOUND)), [1, 3]);
        assert_eq!(ids(&liveness.expired(at(40), BOUND)), [1, 3, 2]);
        liveness.on_contact(WorkerId(1), at(25));
        liveness.on_contact(WorkerId(2), at(5));
        assert_eq!(ids(&liveness.expired(at(40), BOUND)), [3, 2]);
        liveness.reset_timeouts(at(50));
        assert_eq!(liveness.expired(at(79), BOUND), []);
        assert_eq!(ids(&liveness.expired(at(80), BOUND)), [1, 2, 3]);
    }

    #[test]
    fn registration_counts_as_contact_once_per_heartbeat() {
        let mut liveness = liveness_of(1);
        (1..=20).for_each(|secs| liveness.on_registration(WorkerId(1), at(secs)));
        assert_eq!(
            ids(&liveness.expired(at(31), BOUND)),
            [1],
            "since the first"
        );
        liveness.on_heartbeat(WorkerId(1), 0, at(40));
        liveness.on_registration(WorkerId(1), at(50));
        liveness.on_registration(WorkerId(1), at(60));
        assert_eq!(liveness.expired(at(79), BOUND), []);
        assert_eq!(ids(&liveness.expired(at(80), BOUND)), [1]);
    }

    #[test]
    fn only_ready_workers_are_watched_and_a_new_epoch_resets_them() {
        let (mut liveness, mut cluster) = (liveness_of(3), cluster(3));
        let set = |cluster: &mut ClusterState, id, status, epoch| {
            let worker = cluster.fleet.view.workers.get_mut(&WorkerId(id)).unwrap();
            (worker.status, worker.epoch) = (status, Epoch(epoch));
        };
        set(&mut cluster, 1, Status::Down, 1);
        set(&mut cluster, 2, Status::Ready, 2);
        liveness.update_workers(&cluster, at(20));
        assert_eq!(liveness.expired(at(49), BOUND), [(WorkerId(3), Epoch(1))]);
        assert_eq!(liveness.expired(at(50), BOUND).len(), 2);
        liveness.on_fully_reported(WorkerId(2), 7);
        liveness.on_fully_reported(WorkerId(9), 7);
        assert_eq!(liveness.reported_ms(), [(WorkerId(2), 7)].into());
        set(&mut cluster, 2, Status::Ready, 3);
        liveness.update_workers(&cluster, at(55));
        assert_eq!(
            liveness.reported_ms(),
            [].into(),
            "reports of the previous epoch do not count"
        );
        cluster.fleet.view.workers = PersistentMap::new();
        liveness.update_workers(&cluster, at(60));
        assert_eq!(
            (liveness.next_expiry(BOUND), liveness.ready().len()),
            (None, 0)
        );
    }

    #[test]
    fn more_than_a_third_of_at_least_three_is_a_mass_failure() {
        assert!(
            !liveness_of(2).is_mass_failure(2, at(0), BOUND),
            "too few workers"
        );
        assert!(!liveness_of(3).is_mass_failure(1, at(0), BOUND));
        assert!(liveness_of(3).is_mass_failure(2, at(0), BOUND));
        let mut nine = liveness_of(9);
        assert!(!nine.is_mass_failure(3, at(0), BOUND));
        nine.on_marked_down(3, at(0));
        let mut six = cluster(9);
        (1..=3).for_each(|id| drop(six.fleet.view.workers.remove(&WorkerId(id))));
        nine.update_workers(&six, at(0));
        assert!(
            nine.is_mass_failure(1, at(10), BOUND),
            "earlier failures count too"
        );
        assert!(!nine.is_mass_failure(1, at(30), BOUND));
    }

    #[test]
    fn suspicion_grows_with_silence() {
        let mut liveness = liveness_of(2);
        assert_eq!(liveness.highest_phi(at(5)).unwrap().1, 0.0);
        (1..=10).for_each(|secs| liveness.on_heartbeat(WorkerId(1), 0, at(secs)));
        let (who, phi) = liveness.highest_phi(at(12)).unwrap();
        assert_eq!(who, WorkerId(1));
        assert!(phi > 8.0);
    }

    fn witness(id: u64, is_voter: bool, ago: &[(u64, u64)]) -> PeerView {
        let ago = ago.iter();
        PeerView {
            id: NodeId(id),
            is_voter,
            ago: ago
                .map(|(worker, secs)| (WorkerId(*worker), Duration::from_secs(*secs)))
                .collect(),
        }
    }

    #[test]
    fn workers_heard_elsewhere_stay_up_and_the_best_connected_manager_leads() {
        let expired = [1, 2, 3].map(|id| (WorkerId(id), Epoch(1)));
        let peer_views = [
            witness(2, true, &[(1, 5), (4, 1), (2, 30)]),
            witness(3, true, &[(1, 2), (2, 29), (4, 1)]),
            witness(4, false, &[(1, 1), (2, 1), (4, 1), (5, 1)]),
        ];
        let found = decide(&expired, 2, &peer_views[..2], BOUND);
        assert_eq!(ids(&found.down), [3]);
        let secs = Duration::from_secs;
        let alive = vec![(WorkerId(1), secs(2)), (WorkerId(2), secs(29))];
        assert_eq!(found.alive, alive);
        assert_eq!(
            found.transfer_target,
            Some(NodeId(3)),
            "three are more than two"
        );
        assert_eq!(
            decide(&expired, 3, &peer_views[..2], BOUND).transfer_target,
            None,
            "three are not more than three"
        );
        assert_eq!(
            decide(&expired, 2, &peer_views[2..], BOUND).transfer_target,
            None,
            "a learner cannot lead"
        );
        let alone = decide(&expired, 0, &[], BOUND);
        assert_eq!((alone.down.len(), alone.transfer_target), (3, None));
    }
}
