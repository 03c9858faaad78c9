//! Leaks: when all clients are gone, memory reservations, connections and tasks must return to
//! their idle level. A run is far too short for a leak to do harm, so no other checker sees one.

use super::polls::PollCounter;
use crate::cluster::{Cluster, ProcessName, locked};
use crate::run::ending::eventually;
use crate::trace::Recorder;
use rt::budget::{Budget, Purpose};
use rt::tasks::Spawner;
use scenarios::{Failure, failure};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use worker_protocol::probe::REPORTS_MAX;

/// Most idle connections of a process to one port of a peer.
const POOLED_MAX: usize = 8;
/// Most tasks that one place in the code starts for the whole life of a process.
const FIXED_TASKS_MAX: usize = 3;

/// What the newest process of each name holds. A clone shares it.
#[derive(Clone, Default)]
pub(crate) struct Resources(Arc<Mutex<BTreeMap<ProcessName, Held>>>);

struct Held {
    tasks: PollCounter,
    /// Only managers have one.
    budget: Option<Budget>,
}

impl Resources {
    /// The spawner for a process that starts now.
    pub(crate) fn spawner(
        &self,
        process: ProcessName,
        place: &str,
        recorder: &Recorder,
    ) -> Spawner {
        let (tasks, budget) = (PollCounter::new(place, recorder), None);
        let spawner = Spawner::new(tasks.clone());
        locked(&self.0).insert(process, Held { tasks, budget });
        spawner
    }

    pub(crate) fn forget(&self, process: &ProcessName) {
        locked(&self.0).remove(process);
    }

    pub(crate) fn set_budget(&self, manager: &str, budget: &Budget) {
        if let Some(held) = locked(&self.0).get_mut(&ProcessName::manager(manager)) {
            held.budget = Some(budget.clone());
        }
    }
}

/// Disconnects all clients, and waits for the idle level.
pub(crate) async fn check(cluster: &Cluster) -> Result<(), Failure> {
    let (network, machines) = (&cluster.world.network, cluster.all_names());
    for client in network.hosts() {
        if !machines.contains(&client.to_string()) {
            machines
                .iter()
                .for_each(|machine| network.drop_calls(&client, machine));
        }
    }
    network.expire_relayed();
    // Nodes call each other all the time, so each is idle at another moment.
    let processes = Vec::from_iter(locked(&cluster.resources.0).keys().cloned());
    for process in processes
        .iter()
        .filter(|process| machines.contains(&process.host))
    {
        let leak = |what| failure!("resources_leak: {} has {what}", cluster.place(process));
        eventually(async || excess(cluster, process).map(leak).map_or(Ok(()), Err)).await?;
    }
    Ok(())
}

/// Something that a process holds without a reason.
fn excess(cluster: &Cluster, process: &ProcessName) -> Option<String> {
    let all = locked(&cluster.resources.0);
    // A machine may have disabled its removed manager meanwhile.
    let held = all.get(process)?;
    for purpose in Purpose::ALL {
        let usage = held
            .budget
            .as_ref()
            .map(|budget| budget.usage(purpose).used_bytes);
        if let Some(bytes @ 1..) = usage {
            return Some(format!("reserved {bytes} bytes for {purpose:?}"));
        }
    }
    let sockets = cluster
        .world
        .network
        .sockets(&process.host, process.kind.owner());
    for socket in &sockets {
        let count = sockets.iter().filter(|other| *other == socket).count();
        // A pool notices a closed connection only when it needs it. And a server cannot know that
        // its client has lost power.
        let is_leaked = if socket.is_accepted {
            socket.is_closed_by_peer
        } else {
            count > POOLED_MAX
        };
        if is_leaked {
            return Some(format!("{count} of {socket:?}"));
        }
    }
    let manager = cluster.handle(&process.host);
    let partitions = manager.map_or(0, |manager| manager.cluster().streams.partitions.len());
    let running = cluster.machine(&process.host).map_or(0, |machine| {
        machine.tasks().len() + machine.mounts().count()
    });
    held.tasks.alive().into_iter().find_map(|(place, count)| {
        // What an area may start a task for.
        let objects = match place.file().split('/').nth(1) {
            // A snapshot stays readable for up to twenty minutes, which is too long to wait.
            _ if place.file().ends_with("manager-api/src/backup.rs") => return None,
            // The worker keeps the outcome of an export for ten minutes.
            _ if place.file().ends_with("worker/src/snapshot/mod.rs") => return None,
            _ if place.file().ends_with("worker/src/probes/mod.rs") => REPORTS_MAX,
            Some("foundation") => sockets.len(),
            Some("replication") => sockets.len() + 2 * cluster.manager_names().len(),
            Some("streams" | "recovery") => partitions,
            Some("services") => running,
            _ => 0,
        };
        (count > FIXED_TASKS_MAX + objects).then(|| format!("{count} tasks from {place}"))
    })
}
