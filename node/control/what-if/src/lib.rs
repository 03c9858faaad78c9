//! Predicts what the loss of machines would do, and finds single points of failure. Pure.
//!
//! The production scheduler and the placement of partitions run on a copy of the state. Advice is
//! tried on a copy too, before it is given.
//!
//! Reading order: [`Input`], here; `machines`, which nodes fail together; [`forecast`], the
//! scheduler with ideal workers; [`predict()`], the answer to one question, with `majorities` and
//! `callers`; [`risks()`], the list, with `service_risks` and `majority_risks`, which verify the
//! remedies of the crate `advice`; `floating_ips` and `replicated_volumes`, for both.
//!
//! Not here: how long a task needs. The simulator measures that. `docs/operate/what-if.md` has
//! the assumptions, and the scenario `short-what-if` compares predictions with what follows.

mod callers;
mod floating_ips;
pub mod forecast;
mod machines;
mod majorities;
mod majority_risks;
mod predict;
mod replicated_volumes;
mod risks;
mod service_risks;
#[cfg(test)]
mod tests;
mod words;

pub use predict::predict;
pub use risks::risks;

use base::types::{NodeId, ServiceId, WorkerId};
use scheduler::Change;
use scheduler::model::Status;
use state::ClusterState;
use std::collections::BTreeSet;

/// All that an answer depends on.
#[derive(Clone, Debug, Default)]
pub struct Input {
    pub state: ClusterState,
    pub managers: Vec<Manager>,
    /// Calls that proxies have seen: the caller, and the called service.
    pub calls: BTreeSet<(ServiceId, ServiceId)>,
    /// Milliseconds since the Unix epoch, not before any time stamp in the state.
    pub now_ms: u64,
    /// The setting `workers.down_after_ms`.
    pub down_after_ms: u64,
}

#[derive(Clone, Debug)]
pub struct Manager {
    pub id: NodeId,
    pub name: String,
    /// `host:port`.
    pub address: String,
    pub is_voter: bool,
    /// Whether it runs now, with its data.
    pub is_up: bool,
}

impl Input {
    /// Takes a silent worker and its tasks as lost, before the managers do. Otherwise a machine
    /// that has just failed would count as the one that keeps a service running.
    pub fn assume_down(&mut self, id: WorkerId) {
        let view = &mut self.state.fleet.view;
        if let Some(worker) = view.workers.get_mut(&id) {
            worker.status = Status::Down;
        }
        let live = view.tasks.of_worker(id).filter(|task| task.is_live());
        for task in Vec::from_iter(live.map(|task| task.id)) {
            view.apply(&Change::MarkLost { task }, self.now_ms);
        }
    }

    fn manager(&self, id: NodeId) -> Option<&Manager> {
        self.managers.iter().find(|manager| manager.id == id)
    }

    fn is_up(&self, id: NodeId) -> bool {
        self.manager(id).is_some_and(|manager| manager.is_up)
    }

    fn name_of(&self, id: NodeId) -> String {
        self.manager(id).map_or_else(
            || format!("removed manager {id}"),
            |manager| manager.name.clone(),
        )
    }

    fn voters(&self) -> Vec<NodeId> {
        let voters = self.managers.iter().filter(|manager| manager.is_voter);
        voters.map(|manager| manager.id).collect()
    }
}
