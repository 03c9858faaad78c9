//! When this node's own API last heard from each worker, for a leader that checks whether it is
//! partitioned.

use base::sync::lock;
use base::types::WorkerId;
use rt::Instant;
use state::ClusterState;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use worker_protocol::{Call, HeartbeatCall};

/// Time of each worker's last call to this node. Clones share one table. It never has more workers
/// than the fleet.
#[derive(Clone, Default)]
pub struct LastSeen(Arc<Mutex<BTreeMap<WorkerId, Instant>>>);

impl LastSeen {
    /// Records a call that came through this node's API. Ignores unknown workers and callers with
    /// another worker's id.
    pub fn record(&self, call: &Call, cluster: &ClusterState, now: Instant) {
        let (worker, incarnation) = match call {
            Call::Register(call) => (
                call.worker_state.identity.worker,
                call.worker_state.identity.incarnation,
            ),
            Call::Heartbeat(HeartbeatCall {
                worker,
                incarnation,
                ..
            }) => (*worker, *incarnation),
            Call::Report(reports) => (reports.worker, reports.incarnation),
            Call::LastSeen { .. }
            | Call::Probe { .. }
            | Call::ProbeWorker { .. }
            | Call::LastContacts => return,
        };
        if cluster
            .fleet
            .worker_details
            .get(&worker)
            .map(|note| note.incarnation)
            != Some(incarnation)
        {
            return;
        }
        let known = |worker: &WorkerId| cluster.fleet.view.workers.contains_key(worker);
        let mut heard = self.lock();
        heard.insert(worker, now);
        if heard.len() > cluster.fleet.view.workers.len() {
            heard.retain(|worker, _| known(worker));
        }
    }

    /// How long ago each of `workers` was heard from. Workers without a call are left out.
    pub fn ago(&self, workers: &[WorkerId], now: Instant) -> Vec<(WorkerId, Duration)> {
        let heard = self.lock();
        let ago = |worker: &WorkerId| Some((*worker, now.since(*heard.get(worker)?)));
        workers.iter().filter_map(ago).collect()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<WorkerId, Instant>> {
        lock(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::{Epoch, Incarnation};
    use fleet::WorkerDetails;
    use scheduler::model::Worker;

    fn at(ms: u64) -> Instant {
        Instant(Duration::from_millis(ms))
    }

    fn test_heartbeat(worker: u64) -> Call {
        Call::Heartbeat(HeartbeatCall {
            worker: WorkerId(worker),
            number: 1,
            epoch: Epoch(1),
            incarnation: Incarnation(worker),
            assignments_version: 0,
            reports: 0,
            authority: 0,
            cannot_save: false,
            probes: Default::default(),
        })
    }

    #[test]
    fn only_calls_of_known_workers_are_recorded() {
        let mut cluster = ClusterState::default();
        for id in [1, 2] {
            (cluster.fleet.view.workers).insert(WorkerId(id), Worker::default());
            let note = WorkerDetails {
                incarnation: Incarnation(id),
                ..WorkerDetails::default()
            };
            cluster.fleet.worker_details.insert(WorkerId(id), note);
        }
        let last_seen = LastSeen::default();
        last_seen.record(&test_heartbeat(1), &cluster, at(10));
        last_seen.record(&test_heartbeat(1), &cluster, at(20));
        last_seen.record(&test_heartbeat(9), &cluster, at(20));
        let mut forged = test_heartbeat(2);
        if let Call::Heartbeat(HeartbeatCall { incarnation, .. }) = &mut forged {
            *incarnation = Incarnation(7);
        }
        last_seen.record(&forged, &cluster, at(30));
        let asked = [WorkerId(1), WorkerId(2), WorkerId(9)];
        let ago = last_seen.ago(&asked, at(50));
        assert_eq!(ago, [(WorkerId(1), Duration::from_millis(30))]);
        last_seen.record(&test_heartbeat(2), &cluster, at(60));
        cluster.fleet.view.workers.remove(&WorkerId(1));
        last_seen.record(&test_heartbeat(2), &cluster, at(70));
        assert_eq!(
            last_seen.ago(&asked, at(70)),
            [(WorkerId(2), Duration::ZERO)]
        );
    }
}
