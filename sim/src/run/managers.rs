//! The managers' part of the ending: they must agree on a leader, a log and a state.

use super::ending::{Attempt, Ending, Workload};
use super::report::Report;
use crate::cluster::{Cluster, join, levels, setup};
use crate::env::task::{JoinHandle, spawn};
use crate::oracle::checks;
use crate::oracle::leader_watch::{self, LeaderWatch};
use base::types::Index;
use futures::future::{LocalBoxFuture, join_all};
use scenarios::failure;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

pub(super) struct Managers {
    cluster: Cluster,
    leaders: LeaderWatch,
    watching: JoinHandle<()>,
    operators: Vec<JoinHandle<()>>,
    /// When they first agreed after the faults.
    converged: Option<Duration>,
}

impl Managers {
    pub(super) fn start(cluster: &Cluster, done: &Arc<AtomicBool>) -> Self {
        let (leaders, founders) = (LeaderWatch::default(), setup::founders(cluster));
        let watch = leader_watch::check_repeatedly(cluster.clone(), founders, leaders.clone());
        let mut operators = Vec::new();
        if cluster.plan.two_versions {
            operators.push(spawn(levels::raise_repeatedly(
                cluster.clone(),
                Arc::clone(done),
            )));
        }
        Managers {
            cluster: cluster.clone(),
            leaders,
            watching: spawn(watch),
            operators,
            converged: None,
        }
    }
}

impl Workload for Managers {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async { drop(join_all(self.operators.drain(..)).await) })
    }

    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async {
            let cluster = &self.cluster;
            checks::agreement(cluster)?;
            if self.converged.is_none() {
                self.converged = Some(cluster.recorder.now());
                self.watching.abort();
            }
            Ok(())
        })
    }

    fn judge(self: Box<Self>, ending: &Ending<'_>, report: &mut Report) {
        let cluster = &self.cluster;
        self.watching.abort();
        let mut measure = |name: &str, time: Duration| {
            report
                .measures
                .insert(name.to_owned(), time.as_secs_f64() * 1e3);
        };
        measure("leaderless_ms", self.leaders.longest_without_leader());
        join::check_members(cluster);
        let Some(converged) = self.converged else {
            return;
        };
        measure("converged_ms", converged - ending.calm);
        let mut hashes: BTreeMap<Index, BTreeSet<String>> = BTreeMap::new();
        for (_, status) in cluster.statuses() {
            // Tasks may still append to the log: only nodes at the same entry are compared.
            let at = hashes.entry(status.applied_index).or_default();
            at.insert(status.state_hash);
        }
        for hashes in hashes.values().filter(|hashes| hashes.len() > 1) {
            let failure = failure!(SameState, "the nodes' final states differ: {hashes:?}");
            cluster.recorder.fail(failure);
        }
        checks::compare_fleets(cluster);
    }
}
