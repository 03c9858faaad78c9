//! Commands about machines. They record what is requested, and change the worker and the tokens in
//! the same entry. Members change in entries of their own.

use super::ClusterState;
use super::records::Key;
use access::TokenRole;
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::Incarnation;
use cluster_types::machine::{
    MANAGERS_MIN, Machine, MachineChange, MachineStep, MachineUpdate, Machines, ManagerAdmission,
};
use scheduler::filter::Requirements;
use scheduler::model::{Status, Worker};
use service::constraint::ROLE_LABEL;
use service::spec::Mode;
use service::status::Availability;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Lifetime of the token of a promotion. The agent renews it while the promotion lasts.
const TOKEN_TTL_MS: u64 = 3_600_000;
const ADDRESS_LEN_MAX: usize = 255;

impl ClusterState {
    /// The machine of this name, if the disk that registered it is still that of its worker.
    pub fn machine(&self, name: &str) -> Option<&Machine> {
        let machine = self.machines.all.get(name)?;
        let details = self.fleet.worker_details.get(&machine.worker)?;
        (details.incarnation == machine.incarnation).then_some(machine)
    }

    pub fn is_machine_ready(&self, name: &str) -> bool {
        self.machine(name)
            .and_then(|machine| self.fleet.view.workers.get(&machine.worker))
            .is_some_and(|worker| worker.status == Status::Ready && worker.shutdown_ms.is_none())
    }

    /// The machines that the leader may promote now.
    pub fn manager_candidates(&self) -> impl Iterator<Item = (&String, &Machine)> {
        self.machines.all.iter().filter(|(name, machine)| {
            machine.is_candidate && machine.change.is_none() && self.is_machine_ready(name)
        })
    }

    /// What the removal of a drained worker waits for.
    pub fn removal_obstacle(&self, worker: &Worker) -> Option<String> {
        let machine = self.machines.all.get(&worker.name);
        if !machine.is_some_and(|machine| machine.abandons_volumes)
            && let Some(volume) = self.volume_on(worker)
        {
            return Some(format!("`volume move {volume}`"));
        }
        let view = &self.fleet.view;
        if let Some(volume) = view.volume_needing(worker.id) {
            return Some(format!("two other current replicas of volume {volume}"));
        }
        if let Some(volume) = view.volume_leaving(worker.id).filter(|_| !worker.is_gone()) {
            return Some(format!("its replica of volume {volume} to move"));
        }
        let tasks = self.fleet.view.tasks.of_worker(worker.id);
        let mut tasks = tasks.filter(|task| !task.state.is_end());
        if worker.status == Status::Down {
            let reason = "the machine, which may still run tasks with volumes or leases; if it is \
                          certainly dead, use `node rm --force`";
            let is_exclusive = tasks.any(|task| task.is_single_writer() || task.needs_lease);
            if is_exclusive {
                return Some(reason.to_owned());
            }
            let service = scheduler::standby::last_upload_copy(&self.fleet.view, worker.id)?;
            return Some(format!(
                "the machine, which has the last copy of an image of {}; push it again, or use \
                 `node rm --force`",
                service.current.spec.name
            ));
        }
        let mut all_tasks = view.tasks.of_worker(worker.id);
        if let Some(job) = all_tasks.find(|task| view.is_running_job(task))
            && let Some(service) = view.services.get(&job.service)
        {
            let name = &service.current.spec.name;
            return Some(format!(
                "the running job {name}, which a drain does not interrupt"
            ));
        }
        if tasks.next().is_some() {
            return Some("its tasks to move".to_owned());
        }
        let service = scheduler::standby::upload_at_risk(&self.fleet.view, worker.id)?;
        let name = &service.current.spec.name;
        Some(format!(
            "other workers to copy the image of {name}; see `service explain {name}`"
        ))
    }

    pub(super) fn update_machine(
        &mut self,
        name: &str,
        update: &MachineUpdate,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        match update {
            MachineUpdate::Register {
                incarnation,
                token_hash,
            } => self.register_machine(name, *incarnation, token_hash.as_deref(), at)?,
            MachineUpdate::Admit {
                incarnation,
                admission,
            } => self.admit_machine(name, *incarnation, admission, at)?,
            MachineUpdate::Promote => {
                self.staying_machine(name)?;
                if !self.is_machine_ready(name) {
                    let message = format!("machine {name} is down: start it first");
                    return refuse(Refusal::Conflict, message);
                }
                self.begin_change(name, MachineChange::Promote, at);
                self.machine_mut(name).is_automatic = false;
            }
            MachineUpdate::Demote { loses_records } => {
                self.staying_machine(name)?;
                self.begin_change(name, MachineChange::Demote, at);
                let machine = self.machine_mut(name);
                machine.is_candidate = false;
                machine.loses_records = *loses_records;
                self.machines_mut().managers_wanted = MANAGERS_MIN;
            }
            MachineUpdate::Remove {
                force,
                abandons_volumes,
                loses_records,
                has_manager,
                managers,
            } => {
                // The leader may be adding its manager right now.
                let was_changing = self.machines.change(name).is_some();
                self.begin_removal(name, *force, *abandons_volumes, at)?;
                self.machine_mut(name).abandons_volumes = *abandons_volumes;
                self.machine_mut(name).loses_records = *loses_records;
                self.want_managers(*managers);
                if !has_manager && !was_changing {
                    self.note_manager_left(name, at);
                }
            }
            MachineUpdate::Advance { term, change, step } => {
                let current = self.machines.all.get(name).map(|machine| machine.change);
                if *term != at.term || current != Some(*change) {
                    return refuse(Refusal::Conflict, "the leader or the machine has changed");
                }
                self.advance_machine(name, step, at)?;
            }
        }
        self.forget_former_machines();
        Ok(CommandResult::Nothing)
    }

    pub(super) fn note_managers_restored(&mut self) -> CommandResult {
        if !self.machines.is_changing() {
            self.machines_mut().managers_wanted = 0;
        }
        CommandResult::Nothing
    }

    /// For a restored cluster, whose members are not those that the changes were about.
    pub(super) fn forget_machine_changes(&mut self, at: EntryContext) {
        for name in Vec::from_iter(self.machines.all.keys().cloned()) {
            self.end_change(&name, at);
        }
        if self.machines.managers_wanted != 0 {
            self.machines_mut().managers_wanted = 0;
        }
    }

    /// Completes a departure in the entry that ends it, so that it cannot hit a machine which joins
    /// under the same name right afterwards.
    pub(crate) fn note_manager_left(&mut self, name: &str, at: EntryContext) {
        self.revoke_admission(name, at);
        match self.machines.change(name) {
            Some(MachineChange::Remove) if self.fleet.worker(name).is_some() => {}
            Some(MachineChange::Promote) | None => {}
            Some(change) => self.complete_change(name, change, at),
        }
        self.forget_former_machines();
    }

    /// Revokes the manager token of a machine, if it has one.
    fn revoke_admission(&mut self, name: &str, at: EntryContext) {
        let machine = self.machines.all.get(name);
        let Some(admission) = machine.and_then(|machine| machine.admission.clone()) else {
            return;
        };
        self.machine_mut(name).admission = None;
        let tokens = self.access.tokens.iter();
        let own = tokens.filter(|(_, token)| token.hash == admission.token_hash);
        for id in Vec::from_iter(own.map(|(id, _)| *id)) {
            let revoked = self.access.apply(&access::Command::TokenRevoke { id }, at);
            debug_assert!(revoked.is_ok());
        }
    }

    fn register_machine(
        &mut self,
        name: &str,
        incarnation: Incarnation,
        token_hash: Option<&str>,
        at: EntryContext,
    ) -> Result<(), Refused> {
        self.check_not_removing(name)?;
        let worker = self.fleet.worker(name).map(|worker| worker.id);
        let Some(worker) = worker.filter(|id| {
            let details = self.fleet.worker_details.get(id);
            details.is_some_and(|details| details.incarnation == incarnation)
        }) else {
            let message = format!("worker {name} is not registered with this data directory");
            return refuse(Refusal::Conflict, message);
        };
        if let Some(hash) = token_hash {
            self.access.may_join(name, incarnation, hash, at.time_ms)?;
        }
        if self.machine(name).is_none() {
            self.revoke_admission(name, at);
            *self.machine_mut(name) = Machine {
                worker,
                incarnation,
                ..Machine::default()
            };
        }
        if token_hash.is_some() {
            self.machine_mut(name).is_candidate = true;
            self.want_managers(MANAGERS_MIN);
            let message = format!("machine {name} may replace a manager");
            self.emit("machine.updated", message, at);
        }
        Ok(())
    }

    fn admit_machine(
        &mut self,
        name: &str,
        incarnation: Incarnation,
        admission: &ManagerAdmission,
        at: EntryContext,
    ) -> Result<(), Refused> {
        let machine = self.staying_machine(name)?;
        if machine.incarnation != incarnation || machine.change != Some(MachineChange::Promote) {
            let message = format!("machine {name} is not being promoted");
            return refuse(Refusal::Conflict, message);
        }
        if admission.peer.len().max(admission.http.len()) > ADDRESS_LEN_MAX {
            return refuse(Refusal::Invalid, "an address of the manager is too long");
        }
        let earlier = machine.admission.as_ref();
        let is_renewal = earlier.is_some_and(|known| known.token_hash == admission.token_hash);
        let create = access::Command::TokenCreate {
            hash: admission.token_hash.clone(),
            ttl_ms: TOKEN_TTL_MS,
            role: TokenRole::Manager,
        };
        self.access.apply(&create, at)?;
        if !is_renewal {
            self.revoke_admission(name, at);
        }
        self.machine_mut(name).admission = Some(admission.clone());
        Ok(())
    }

    /// A live worker is drained. Any other is removed at once, so that its tasks are replaced.
    fn begin_removal(
        &mut self,
        name: &str,
        force: bool,
        abandons_volumes: bool,
        at: EntryContext,
    ) -> Result<(), Refused> {
        if let Some(worker) = self.fleet.worker(name) {
            // A machine that is down may only be rebooting.
            if !abandons_volumes && let Some(volume) = self.volume_on(worker) {
                let remedy = match worker.status {
                    Status::Down => "start it and run `volume move`, unless it is dead",
                    _ => "first run `volume move` or `volume rm`",
                };
                let message = format!(
                    "machine {name} has volumes, such as {volume}: {remedy}; with --force, their \
                     services stop until you restore them"
                );
                return refuse(Refusal::Conflict, message);
            }
            if !abandons_volumes && let Some(service) = self.service_pinned_to(worker) {
                let message = format!(
                    "service {service} can run only on {name}: first change its constraints, \
                     label another machine, or stop it with `node drain {name}`"
                );
                return refuse(Refusal::Conflict, message);
            }
            let id = worker.id;
            if !force {
                self.fleet.check_replicas_remain(id)?;
            }
            let command = if force || worker.status == Status::Down {
                let name = name.to_owned();
                fleet::Command::WorkerRemove { name, force }
            } else {
                fleet::Command::WorkerSet {
                    name: name.to_owned(),
                    availability: Some(Availability::Drain),
                    labels: BTreeMap::new(),
                }
            };
            self.fleet.apply(&command, &mut self.access, at)?;
            self.fleet.evacuate_replicas(id, at);
            self.machine_mut(name).worker = id;
        }
        self.begin_change(name, MachineChange::Remove, at);
        Ok(())
    }

    fn advance_machine(
        &mut self,
        name: &str,
        step: &MachineStep,
        at: EntryContext,
    ) -> Result<(), Refused> {
        match (step, self.machines.change(name)) {
            (MachineStep::PromoteCandidate, None)
                if self.manager_candidates().any(|(known, _)| known == name) =>
            {
                self.begin_change(name, MachineChange::Promote, at);
                self.machine_mut(name).is_automatic = true;
            }
            (MachineStep::RemoveWorker, Some(MachineChange::Remove)) => {
                let worker = self.fleet.worker(name);
                if let Some(obstacle) = worker.and_then(|worker| self.removal_obstacle(worker)) {
                    return refuse(Refusal::Conflict, format!("waiting for {obstacle}"));
                }
                let name = name.to_owned();
                let remove = fleet::Command::WorkerRemove { name, force: false };
                self.fleet.apply(&remove, &mut self.access, at)?;
            }
            (MachineStep::WaitFor(reason), Some(_)) => {
                self.machine_mut(name).waiting_for = Some(reason.clone());
            }
            // It may be a learner by now.
            (MachineStep::Cancel, Some(MachineChange::Promote)) => {
                self.begin_change(name, MachineChange::Demote, at);
            }
            (MachineStep::Cancel, Some(change)) => {
                self.end_change(name, at);
                let message = format!("the {change} of machine {name} was cancelled");
                self.emit("machine.updated", message, at);
            }
            (MachineStep::Complete, Some(change)) => {
                if change == MachineChange::Promote && self.machine(name).is_some() {
                    self.label_as_manager(name, at);
                    self.machine_mut(name).is_candidate = false;
                }
                self.complete_change(name, change, at);
            }
            _ => return refuse(Refusal::Conflict, "the machine has changed"),
        }
        Ok(())
    }

    fn label_as_manager(&mut self, name: &str, at: EntryContext) {
        let label = fleet::Command::WorkerSet {
            name: name.to_owned(),
            availability: None,
            labels: [(ROLE_LABEL.to_owned(), Some("manager".to_owned()))].into(),
        };
        // A worker with too many labels is a manager all the same.
        self.fleet.apply(&label, &mut self.access, at).ok();
    }

    fn begin_change(&mut self, name: &str, change: MachineChange, at: EntryContext) {
        if self.machines.change(name) == Some(change) {
            return;
        }
        self.end_change(name, at);
        let machine = self.machine_mut(name);
        machine.change = Some(change);
        machine.changed_ms = at.time_ms;
        let message = format!("the {change} of machine {name} has started");
        self.emit("machine.updated", message, at);
    }

    fn complete_change(&mut self, name: &str, change: MachineChange, at: EntryContext) {
        self.end_change(name, at);
        let message = format!("the {change} of machine {name} is complete");
        self.emit("machine.updated", message, at);
    }

    fn end_change(&mut self, name: &str, at: EntryContext) {
        self.revoke_admission(name, at);
        let machine = self.machine_mut(name);
        machine.change = None;
        machine.waiting_for = None;
        machine.is_automatic = false;
        machine.loses_records = false;
        machine.abandons_volumes = false;
    }

    fn want_managers(&mut self, count: usize) {
        let machines = self.machines_mut();
        machines.managers_wanted = machines.managers_wanted.max(count).max(MANAGERS_MIN);
    }

    fn forget_former_machines(&mut self) {
        let is_former =
            |name: &&String| self.machine(name).is_none() && self.machines.change(name).is_none();
        for name in Vec::from_iter(self.machines.all.keys().filter(is_former).cloned()) {
            self.machines_mut().all.remove(&name);
        }
    }

    fn staying_machine(&self, name: &str) -> Result<&Machine, Refused> {
        self.check_not_removing(name)?;
        self.machine(name).ok_or_else(|| Refused {
            why: Refusal::Conflict,
            message: format!(
                "{name} is not registered as a machine: start it with `init` or `join`, or use \
                 `cluster members` for managers that were set up by hand"
            ),
        })
    }

    fn check_not_removing(&self, name: &str) -> Result<(), Refused> {
        if self.machines.change(name) == Some(MachineChange::Remove) {
            let message = format!("machine {name} is being removed: see `node ls`");
            return refuse(Refusal::Conflict, message);
        }
        Ok(())
    }

    /// A volume with files on `worker`, or one that moves there.
    fn volume_on(&self, worker: &Worker) -> Option<String> {
        let mut volumes = self.fleet.view.volumes.values();
        let found = volumes.find(|volume| {
            let is_arriving = volume.transfer.is_some_and(|copy| copy.to == worker.id);
            is_arriving
                || volume.worker == Some(worker.id) && !volume.is_lost && !volume.is_replicated
        });
        found.map(|volume| volume.name.clone())
    }

    /// A service that a drain of `worker` would stop, because no other worker matches it.
    fn service_pinned_to(&self, worker: &Worker) -> Option<String> {
        let view = &self.fleet.view;
        let mut tasks = view
            .tasks
            .of_worker(worker.id)
            .filter(|task| task.is_live());
        tasks.find_map(|task| {
            let spec = &view.services.get(&task.service)?.current.spec;
            let need = Requirements::new(task.service, spec);
            let mut others = view.workers.values().filter(|other| other.id != worker.id);
            let is_pinned = spec.mode != Mode::Global
                && need.is_eligible(worker).is_ok()
                && others.all(|other| need.matches_constraints(other).is_err());
            is_pinned.then(|| spec.name.clone())
        })
    }

    fn machine_mut(&mut self, name: &str) -> &mut Machine {
        self.machines_mut().all.entry(name.to_owned()).or_default()
    }

    fn machines_mut(&mut self) -> &mut Machines {
        self.mark_dirty(Key::Machines);
        Arc::make_mut(&mut self.machines)
    }
}
