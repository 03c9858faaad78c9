//! Workers whose heartbeats are late: when to probe them, and which to mark unreachable. Pure.

use crate::prober::{Evidence, PROBES_MAX};
use base::types::{Epoch, WorkerId};
use rt::Instant;
use scheduler::ClusterView;
use scheduler::failover::is_mass_failure;
use scheduler::model::Status;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) struct Suspects {
    /// How long a probe of a silent machine takes.
    window: Duration,
    by_worker: BTreeMap<WorkerId, Suspect>,
    probes_in_flight: usize,
}

struct Suspect {
    epoch: Epoch,
    phase: Phase,
    /// When its probe is due, or when it began.
    at: Instant,
    /// Whether the last probe failed to reach it.
    is_missing: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Waiting,
    Probing,
    Silent,
}

#[derive(Debug, Default)]
pub(super) struct Actions {
    pub(super) probe: Vec<WorkerId>,
    pub(super) mark: Vec<(WorkerId, Epoch)>,
    pub(super) next_probe: Option<Instant>,
}

impl Suspects {
    pub(super) fn new(window: Duration) -> Self {
        Suspects {
            window,
            by_worker: BTreeMap::new(),
            probes_in_flight: 0,
        }
    }

    pub(super) fn add(&mut self, workers: Vec<(WorkerId, Epoch)>, now: Instant) {
        for (worker, epoch) in workers {
            self.by_worker.entry(worker).or_insert(Suspect {
                epoch,
                phase: Phase::Waiting,
                at: now,
                is_missing: false,
            });
        }
    }

    /// Any call of the worker voids its probe in flight.
    pub(super) fn on_contact(&mut self, worker: WorkerId) {
        self.by_worker.remove(&worker);
    }

    /// Takes the result of the probe that `began` then. Returns when the next step is due.
    pub(super) fn on_probed(
        &mut self,
        worker: WorkerId,
        began: Instant,
        evidence: Evidence,
        now: Instant,
    ) -> Option<Instant> {
        self.probes_in_flight -= 1;
        let suspect = self.by_worker.get_mut(&worker)?;
        if (suspect.phase, suspect.at) != (Phase::Probing, began) {
            return None;
        }
        suspect.is_missing = evidence != Evidence::Alive;
        if evidence == Evidence::Silent {
            suspect.phase = Phase::Silent;
        } else {
            (suspect.phase, suspect.at) = (Phase::Waiting, now.plus(self.window / 3));
        }
        Some(suspect.at)
    }

    /// What to do now, in a cluster with `ready` ready workers.
    pub(super) fn step(&mut self, view: &ClusterView, ready: usize, now: Instant) -> Actions {
        let (mut actions, mut gone, pause) = (Actions::default(), 0, self.window / 3);
        self.by_worker.retain(|id, suspect| {
            let worker = view.workers.get(id);
            let Some(worker) = worker
                .filter(|worker| (worker.status, worker.epoch) == (Status::Ready, suspect.epoch))
            else {
                return false;
            };
            // A machine that shuts down has handed over what can move, and is expected back.
            if worker.unreachable_ms.is_some() || worker.shutdown_ms.is_some() {
                gone += 1;
                return true;
            }
            // Machines that fail together are noticed one by one, so slow probes count too.
            gone += usize::from(suspect.is_missing || now.since(suspect.at) >= pause);
            if suspect.phase == Phase::Silent {
                // After a stall of this leader, the result is out of date.
                if now.since(suspect.at) <= 2 * self.window {
                    actions.mark.push((*id, suspect.epoch));
                }
                (suspect.phase, suspect.at) = (Phase::Waiting, now.plus(pause));
            }
            if suspect.phase != Phase::Waiting {
                return true;
            }
            if suspect.at <= now && self.probes_in_flight < PROBES_MAX {
                (suspect.phase, suspect.at) = (Phase::Probing, now);
                self.probes_in_flight += 1;
                actions.probe.push(*id);
            } else if actions.next_probe.is_none_or(|at| suspect.at < at) {
                actions.next_probe = Some(suspect.at);
            }
            true
        });
        if is_mass_failure(gone, ready) {
            actions.mark.clear();
        }
        actions
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scheduler::model::Worker;

    fn at(secs: u64) -> Instant {
        Instant(Duration::from_secs(secs))
    }

    /// A new leader probes three workers, and finds the first one silent and the third one alive.
    /// Returns whether the first one is marked at `secs`.
    fn is_marked(secs: u64, meanwhile: impl FnOnce(&mut Suspects)) -> bool {
        let (mut view, mut suspects) = (ClusterView::default(), Suspects::new(at(3).0));
        for id in [1, 2, 3].map(WorkerId) {
            let worker = Worker {
                id,
                status: Status::Ready,
                ..Worker::default()
            };
            suspects.add(vec![(id, worker.epoch)], at(0));
            view.workers.insert(id, worker);
        }
        assert_eq!(suspects.step(&view, 3, at(0)).probe.len(), 3);
        meanwhile(&mut suspects);
        suspects.on_probed(WorkerId(1), at(0), Evidence::Silent, at(secs));
        suspects.on_probed(WorkerId(3), at(0), Evidence::Alive, at(secs));
        !suspects.step(&view, 3, at(secs)).mark.is_empty()
    }

    #[test]
    fn one_silent_machine_is_marked_unless_the_leader_was_stalled() {
        assert!(is_marked(3, |suspects| suspects.on_contact(WorkerId(2))));
        assert!(!is_marked(9, |suspects| suspects.on_contact(WorkerId(2))));
    }

    #[test]
    fn a_probe_that_hangs_counts_towards_a_mass_failure() {
        assert!(!is_marked(3, |_| ()));
    }

    #[test]
    fn a_heartbeat_voids_the_probe_in_flight() {
        assert!(!is_marked(3, |suspects| {
            suspects.on_contact(WorkerId(1));
            suspects.on_contact(WorkerId(2));
            suspects.add(vec![(WorkerId(1), Epoch(0))], at(2));
        }));
    }
}
