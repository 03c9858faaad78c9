//! Records what the leader has found out from the probes between machines.

use super::events::EventSubject;
use crate::Fleet;
use crate::command::{AddressProbe, FitnessChange};
use crate::records::Key;
use base::records::EntryContext;
use worker_protocol::floating_ip::FloatingIpPhase;

impl Fleet {
    /// Whether clients and other managers cannot use the machine of the manager `name`.
    pub fn is_unfit_to_lead(&self, name: &str) -> bool {
        let worker = self.worker(name);
        worker.is_some_and(|worker| worker.fitness.affects_manager())
    }

    pub(super) fn set_fitness(&mut self, change: &FitnessChange, at: EntryContext) {
        let (id, new) = (change.worker, &change.fitness);
        let Some(details) = self.worker_details.get_mut(&id) else {
            return;
        };
        details.probe_port = change.probe_port;
        self.mark_dirty(Key::Worker(id));
        if let Some(paths) = &change.host_paths
            && let Some(worker) = self.view.workers.get_mut(&id)
        {
            worker.host_paths.clone_from(paths);
        }

        // A change of a worker makes the scheduler check all services.
        let is_changed = self
            .view
            .workers
            .get(&id)
            .is_some_and(|it| it.fitness != *new);
        let Some(worker) = is_changed.then(|| self.view.workers.get_mut(&id)).flatten() else {
            return;
        };
        let old = std::mem::replace(&mut worker.fitness, new.clone());
        let name = worker.name.clone();

        for (before, after, purpose) in [
            (old.tasks, new.tasks, "tasks"),
            (old.public, new.public, "floating IPs"),
        ] {
            let (kind, message) = match (before, after) {
                (None, Some(fault)) => ("node.unfit", format!("is unfit for {purpose}: {fault}")),
                (Some(_), None) => ("node.fit", format!("is fit for {purpose} again")),
                _ => continue,
            };
            self.emit(kind, id, format!("worker {name} {message}"), at);
        }
    }

    pub(super) fn record_address_probe(&mut self, probe: &AddressProbe, at: EntryContext) {
        let known = self.floating_ips.get(&probe.address);
        let Some(mut ip) = known
            .filter(|ip| ip.generation == probe.generation)
            .cloned()
        else {
            return;
        };
        ip.is_reached = Some(probe.is_reached);

        // For the holder, a new generation is the same as a move to it: it runs the hook.
        if probe.must_reclaim && ip.phase == FloatingIpPhase::Active {
            ip.phase = FloatingIpPhase::Failover;
            ip.generation = at.index;
            let message = format!(
                "floating IP {} does not reach its holder, which claims it again",
                ip.host()
            );
            self.emit(
                "floating_ip.reclaimed",
                EventSubject::default(),
                message,
                at,
            );
        }
        self.store_floating_ip(ip);
    }
}
