//! The managers in the model: their assignments, requests and leases.

use super::model::Model;
use super::{assignment, kind};
use crate::core::types::{Input, PersistentState};
use base::types::{ClusterId, Epoch, WorkerId};
use service::Desired;
use worker_protocol::assignment::Assignments;

impl Model {
    pub(super) fn want_less(&mut self, a: u16, b: u16) {
        let place = usize::from(a) % self.wanted.len().max(1);
        if let Some((desired, _)) = self.wanted.values_mut().nth(place) {
            *desired = (*desired).max(if b.is_multiple_of(2) {
                Desired::Stop
            } else {
                Desired::Remove
            });
            self.assign();
        }
    }

    /// Sends the assignments. Tasks to remove are missing from them.
    pub(super) fn assign(&mut self) {
        self.assignments_version += 1;
        let assignments = self.assignments();
        self.feed(Input::Assigned(assignments));
    }

    pub(super) fn assignments(&self) -> Assignments {
        let kept = self
            .wanted
            .iter()
            .filter(|(_, (desired, _))| *desired < Desired::Remove);
        let tasks = kept.map(|(id, (desired, number))| {
            let mut given = assignment(id.0, kind(*number));
            given.desired = *desired;
            given
        });
        Assignments {
            epoch: Epoch(self.epoch),
            assignments_version: self.assignments_version,
            tasks: tasks.collect(),
        }
    }

    /// A manager that is behind repeats old assignments: they are ignored.
    pub(super) fn old_news(&mut self, a: u16, b: u16) {
        let before = self.worker.saved().clone();
        let mut old = self.assignments();
        old.assignments_version = u64::from(a) % (before.assignments_version + 1);
        old.epoch = Epoch(before.epoch.0.saturating_sub(u64::from(b % 2)));
        old.tasks.truncate(usize::from(b % 3));
        self.feed(Input::Assigned(old));
        let after = self.worker.saved();
        assert_eq!(
            (before.epoch, before.assignments_version),
            (after.epoch, after.assignments_version)
        );
        let desired = |saved: &PersistentState| -> Vec<_> {
            let tasks = saved.tasks.values().map(|task| task.assignment());
            tasks.map(|given| (given.task, given.desired)).collect()
        };
        assert_eq!(desired(&before), desired(after));
    }

    /// A manager answers the newest heartbeat. From then on it must assume that the worker has the
    /// lease.
    pub(super) fn grant(&mut self, lease_ms: u64) {
        if let Some((number, sent_ms)) = self.heartbeats.pop() {
            self.granted_until_ms = self.granted_until_ms.max(sent_ms + lease_ms);
            self.feed(Input::HeartbeatAnswered {
                heartbeat: number,
                epoch: Epoch(self.epoch),
                assignments_version: self.assignments_version,
                lease_ms,
                heartbeat_interval_ms: None,
            });
        }
    }

    /// The worker registers in a new registration and receives all assignments.
    pub(super) fn meet(&mut self) {
        self.feed(Input::Disconnected);
        self.heartbeats.clear();
        self.feed(Input::Connected);
        self.epoch += 1;
        self.assignments_version = 0;
        self.feed(Input::Registered {
            cluster: ClusterId(1),
            worker: WorkerId(1),
            epoch: Epoch(self.epoch),
        });
        self.assign();
    }
}
