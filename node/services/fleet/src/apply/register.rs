//! Registration: a worker joins, comes back, or replaces a worker whose disk was lost.

use crate::command::WorkerRegistration;
use crate::records::Key;
use crate::{Fleet, WorkerDetails};
use access::Access;
use base::config::is_forbidden_ip;
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::{Epoch, Incarnation, TaskId, WorkerId};
use scheduler::model::{Status, Volume, Worker};
use service::State;
use worker_protocol::report::{Identity, MachineInfo};

/// Longest address or platform of a worker, bytes.
const TEXT_LEN_MAX: usize = 255;

/// The worker behind a registration.
enum Registrant {
    /// A known worker with its known data directory.
    Known(WorkerId),
    /// A known worker with a new data directory, and the id of the token that allows it.
    Replacement(WorkerId, u64),
    /// A new worker, and the id of its token.
    New(u64),
}

impl Fleet {
    pub(super) fn register_worker(
        &mut self,
        registration: &WorkerRegistration,
        access: &mut Access,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        check_machine(&registration.machine)?;
        let who = self.identify(registration, access, at)?;
        let worker_state = &registration.worker_state;
        let (id, is_replacement) = match who {
            Registrant::Known(id) => (id, false),
            Registrant::Replacement(old, token) if registration.needs_new_id => {
                let id = self.replace_worker(old, &registration.machine, at)?;
                access.count_token_use(token);
                (id, false)
            }
            Registrant::Replacement(id, token) => {
                access.count_token_use(token);
                (id, true)
            }
            Registrant::New(token) => {
                access.count_token_use(token);
                (self.join(&registration.machine, at), false)
            }
        };
        if let (Registrant::Replacement(_, token) | Registrant::New(token), Some(details)) =
            (&who, self.worker_details.get_mut(&id))
        {
            details.token = *token;
        }
        let Some(worker) = self.view.workers.get_mut(&id) else {
            return Ok(CommandResult::Nothing); // Unreachable: found or created above.
        };
        let (old_epoch, was_ready) = (worker.epoch, worker.status == Status::Ready);
        let over = !was_ready || worker_state.epoch < worker.epoch;
        if over || worker_state.process_restarted || is_replacement {
            worker.epoch = Epoch(worker.epoch.max(worker_state.epoch).0.saturating_add(1));
        }
        let epoch = worker.epoch;
        let has_booted = worker_state.process_restarted && worker.shutdown_ms.take().is_some();
        take_machine(worker, &registration.machine);
        if at.feature_level >= base::feature_level::V0_2 {
            let error = registration.machine.storage_error.as_ref();
            worker.storage_error = error.map(|text| text.chars().take(TEXT_LEN_MAX).collect());
        }
        worker.status = Status::Ready;
        let mut new_key = false;
        if let Some(details) = self.worker_details.get_mut(&id) {
            details.address.clone_from(&registration.machine.address);
            details.incarnation = worker_state.identity.incarnation;
            new_key = details.public_key != registration.machine.public_key;
            details.public_key = registration.machine.public_key;
            details.acknowledged = worker_state.newest_report;
            details.release.clone_from(&registration.machine.release);
            if !was_ready {
                details.changed_ms = at.time_ms;
            }
        }
        self.mark_dirty(Key::Worker(id));
        if is_replacement {
            self.mark_volumes_lost(id);
        }
        if epoch != old_epoch || new_key {
            self.assignments_changed(id, at);
        }
        if epoch != old_epoch && at.feature_level >= base::feature_level::V0_2 {
            self.resend_image_sources(at);
            self.forget_storage_report(id);
        }
        self.emit_registration(id, &who, old_epoch, was_ready, at);
        if !matches!(who, Registrant::Known(_)) && at.feature_level >= base::feature_level::V0_2 {
            let disk = worker_state.identity.incarnation;
            self.reclaim_volumes(id, disk, at);
            if self.view.removed.values().any(|it| it.incarnation == disk) {
                self.adopt_disk(id, at);
            }
        }
        for (&task, seen) in &worker_state.tasks {
            self.apply_report(id, task, seen, at);
        }
        self.end_missing(id, registration, at);
        let was_unreachable = self.set_reachable(id, epoch, true, at);
        // A link that flaps must not move tasks back and forth.
        if !was_ready || has_booted || was_unreachable && worker_state.process_restarted {
            self.rebalance_on_join(&registration.machine.name, at);
        }
        Ok(CommandResult::WorkerRegistered { worker: id, epoch })
    }

    /// Identifies the worker, or refuses it.
    fn identify(
        &self,
        registration: &WorkerRegistration,
        access: &Access,
        at: EntryContext,
    ) -> Result<Registrant, Refused> {
        let identity = registration.worker_state.identity;
        let by_id = self.view.workers.get(&identity.worker);
        let named = by_id.or_else(|| self.worker(&registration.machine.name));
        let token = registration.token_hash.as_deref();
        if let Some(message) =
            self.removal_reason(identity, &registration.machine.name, token, access)
        {
            return refuse(Refusal::NotFound, message);
        }
        let Some(worker) = named else {
            if identity.worker != WorkerId::default() && token.is_none() {
                let message = format!(
                    "worker {} is not a member of this cluster: start it with a token to join again",
                    registration.machine.name
                );
                return refuse(Refusal::NotFound, message);
            }
            return Ok(Registrant::New(access.check_worker_token(token, at)?));
        };
        let name = &worker.name;
        let details = self.worker_details.get(&worker.id);
        if let Some(details) = details.filter(|known| known.incarnation == identity.incarnation) {
            if registration.worker_state.newest_report < details.acknowledged {
                let message = format!(
                    "this registration of worker {name} is older than reports that were already applied: the worker registers again; \
                     if its data directory was restored from a copy, give the worker an empty data directory and a token"
                );
                return refuse(Refusal::Conflict, message);
            }
            if *name != registration.machine.name {
                let message = format!(
                    "this data directory belongs to worker {name}: start the worker with that name, or give {} an empty data directory and a token",
                    registration.machine.name
                );
                return refuse(Refusal::Conflict, message);
            }
            return Ok(Registrant::Known(worker.id));
        }
        if by_id.is_some() && token.is_none() {
            let message = format!(
                "worker {name} is registered with another data directory: start it with a token to replace the old one"
            );
            return refuse(Refusal::Conflict, message);
        }
        let token = access.check_worker_token(token, at)?;
        if worker.status == Status::Ready {
            let message = format!(
                "worker {name} is already running on another machine or with another data directory: choose another name, \
                 or stop the other worker and wait until it is marked down"
            );
            return refuse(Refusal::Conflict, message);
        }
        Ok(Registrant::Replacement(worker.id, token))
    }

    /// Why a removed worker cannot register; none if it was not removed, has joined again, or has a
    /// token that was created after its removal. An older token may still be in the machine's
    /// configuration and would let the worker in again although no operator wants it.
    pub fn removal_reason(
        &self,
        identity: Identity,
        name: &str,
        token_hash: Option<&str>,
        access: &Access,
    ) -> Option<String> {
        let named = self
            .worker(name)
            .and_then(|worker| self.worker_details.get(&worker.id));
        if named.is_some_and(|details| details.incarnation == identity.incarnation) {
            return None;
        }
        let removed = self.view.removed.get(&identity.worker)?;
        let mut tokens = access.tokens.iter();
        let shown = tokens.find(|(_, token)| Some(token.hash.as_str()) == token_hash);
        if shown.is_some_and(|(&id, _)| id > removed.index) {
            return None;
        }
        let name = &removed.name;
        let how = if removed.by_force { " by force" } else { "" };
        Some(format!(
            "worker {name} was removed from this cluster{how} and cannot rejoin; its tasks end. To use this machine again, create a new \
             token with `seaworthy cluster token` (tokens from before the removal are refused) and start the worker with it, or give \
             the worker an empty data directory"
        ))
    }

    /// Adds a worker that is not registered yet.
    fn join(&mut self, machine: &MachineInfo, at: EntryContext) -> WorkerId {
        let id = WorkerId(at.index);
        let worker = Worker {
            id,
            name: machine.name.clone(),
            labels: machine.labels.clone(),
            ..Worker::default()
        };
        self.view.workers.insert(id, worker);
        let details = WorkerDetails {
            joined_ms: at.time_ms,
            ..WorkerDetails::default()
        };
        self.worker_details.insert(id, details);
        id
    }

    /// Removes the worker `old`, whose disk is lost, and adds its successor. Labels attract tasks
    /// and their secrets, so a token alone does not inherit them: the address must be the same.
    fn replace_worker(
        &mut self,
        old: WorkerId,
        machine: &MachineInfo,
        at: EntryContext,
    ) -> Result<WorkerId, Refused> {
        let previous = self.known_worker(&machine.name)?.clone();
        if previous.id != old {
            let message = format!("the name {} belongs to another worker", machine.name);
            return refuse(Refusal::Conflict, message);
        }
        let details = self.worker_details.get(&old);
        let is_same_address = details.is_some_and(|details| details.address == machine.address);
        self.mark_volumes_lost(old);
        self.remove_worker(&previous.name, true, at)?;
        let id = self.join(machine, at);
        if is_same_address && let Some(worker) = self.view.workers.get_mut(&id) {
            worker.labels = previous.labels;
            worker.availability = previous.availability;
        }
        Ok(id)
    }

    fn emit_registration(
        &mut self,
        id: WorkerId,
        who: &Registrant,
        old_epoch: Epoch,
        was_ready: bool,
        at: EntryContext,
    ) {
        let Some(worker) = self.view.workers.get(&id) else {
            return;
        };
        let (name, epoch) = (&worker.name, worker.epoch);
        let (kind, message) = match who {
            Registrant::New(token) => (
                "node.joined",
                format!("worker {name} joined with token {token} and is ready"),
            ),
            Registrant::Replacement(_, token) => (
                "node.ready",
                format!(
                    "worker {name} rejoined with a new disk and token {token} and is ready (epoch {epoch})"
                ),
            ),
            Registrant::Known(_) if !was_ready => (
                "node.ready",
                format!("worker {name} is ready again (epoch {epoch})"),
            ),
            Registrant::Known(_) if old_epoch != epoch => (
                "node.restarted",
                format!("worker {name} restarted (epoch {epoch})"),
            ),
            Registrant::Known(_) => return,
        };
        self.emit(kind, id, message, at);
    }

    /// Gives `worker` the volumes that stayed on its disk when it was removed. A volume that was
    /// restored or abandoned meanwhile no longer names that disk, so stale files never return.
    fn reclaim_volumes(&mut self, worker: WorkerId, disk: Incarnation, at: EntryContext) {
        let orphans = self.view.volumes.values().filter(|volume| {
            let removed = volume.worker.and_then(|id| self.view.removed.get(&id));
            // An import in progress would delete the files, to which nobody has agreed.
            volume.transfer.is_none() && removed.is_some_and(|removed| removed.incarnation == disk)
        });
        for volume in Vec::from_iter(orphans.cloned()) {
            let name = self.view.worker_name(worker);
            let message = format!("worker {name} has rejoined with volume {}", volume.name);
            self.emit("node.updated", worker, message, at);
            self.store_volume(Volume {
                worker: Some(worker),
                ..volume
            });
        }
    }

    /// Marks the volumes that were in use on a replaced disk as lost.
    fn mark_volumes_lost(&mut self, worker: WorkerId) {
        let tasks = &self.view.tasks;
        // A task that never reached the worker has written nothing.
        let arrived = |id| {
            tasks
                .get(&id)
                .is_none_or(|task| task.state != State::Assigned)
        };
        let volumes = self
            .view
            .volumes
            .values()
            .filter(|volume| !volume.is_replicated);
        let lost = volumes
            .filter(|volume| volume.worker == Some(worker) && volume.copy.is_some_and(arrived));
        let lost: Vec<String> = lost.map(|volume| volume.name.clone()).collect();
        for name in lost {
            if let Some(volume) = self.view.volumes.get_mut(&name) {
                volume.is_lost = true;
            }
            self.mark_dirty(Key::Volume(name));
        }
    }

    /// Ends the tasks that the worker had and no longer has. Otherwise it would start them again.
    fn end_missing(
        &mut self,
        worker: WorkerId,
        registration: &WorkerRegistration,
        at: EntryContext,
    ) {
        let tasks = self.view.tasks.values();
        let missing = tasks.filter(|task| {
            let had = task.state.is_on_worker() && task.state != State::Assigned;
            task.worker == Some(worker)
                && had
                && !registration.worker_state.tasks.contains_key(&task.id)
        });
        let missing: Vec<TaskId> = missing.map(|task| task.id).collect();
        let name = self.view.worker_name(worker);
        let why = format!("worker {name} no longer has the task");
        for &id in &missing {
            self.end_task(id, &why, at);
        }
        if !missing.is_empty() {
            self.assignments_changed(worker, at);
        }
    }
}

fn take_machine(worker: &mut Worker, machine: &MachineInfo) {
    worker.platform.clone_from(&machine.platform);
    worker.containers = machine.containers;
    worker.shares_network = machine.shares_network;
    worker.capacity = machine.capacity;
}

fn check_machine(machine: &MachineInfo) -> Result<(), Refused> {
    let name = &machine.name;
    let known = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    let edge = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    let ends = edge(name.chars().next()) && edge(name.chars().next_back());
    if name.len() > service::check::NAME_LEN_MAX || !ends || !name.chars().all(known) {
        let message = format!(
            "the worker's name is `{}`: it must be 1 to 63 letters, digits, `-`, `.` or `_`, with a letter or digit at both ends",
            name.escape_debug()
        );
        return refuse(Refusal::Invalid, message);
    }
    for (what, word) in [
        ("address", &machine.address),
        ("platform", &machine.platform),
        ("version", &machine.release.version),
    ] {
        if word.len() > TEXT_LEN_MAX || word.contains(char::is_whitespace) {
            let message = format!("the {what} of worker {name} is too long or has spaces");
            return refuse(Refusal::Invalid, message);
        }
    }
    if is_forbidden(&machine.address) {
        let message = format!(
            "the address of worker {name} is {}, which is not allowed: set an address at which managers can read the logs of its tasks",
            machine.address
        );
        return refuse(Refusal::Invalid, message);
    }
    let labels = machine.labels.iter();
    super::workers::check_labels(labels.map(|(key, value)| (key, Some(value))))
}

pub(super) fn is_valid_address(address: &str) -> bool {
    address.len() <= TEXT_LEN_MAX && !is_forbidden(address)
}

/// Whether managers must not connect to `address` (`host:port`): link-local addresses, where clouds
/// serve machine credentials, and hosts written as a number to hide such an address.
fn is_forbidden(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    let bare = bare.split('%').next().unwrap_or(bare).trim_end_matches('.');
    match bare.parse() {
        Ok(ip) => is_forbidden_ip(ip),
        Err(_) => {
            let last = bare.rsplit('.').next().unwrap_or_default();
            let is_number = last.starts_with(|letter: char| letter.is_ascii_digit())
                && (last.bytes().all(|byte| byte.is_ascii_digit()) || last.starts_with("0x"));
            is_number || bare.eq_ignore_ascii_case("metadata.google.internal")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::is_forbidden;

    #[test]
    fn metadata_services_are_refused_as_worker_addresses() {
        for address in [
            "169.254.169.254:80",
            "[::ffff:169.254.169.254]:80",
            "[fe80::1]:80",
            "[fe80::1%eth0]:80",
            "[fd00:ec2::254]:80",
            "2852039166:80",
            "0xa9fea9fe:80",
            "0251.0376.0251.0376:80",
            "169.254.43518:80",
            "metadata.google.internal:80",
        ] {
            assert!(is_forbidden(address), "{address}");
        }
        for address in [
            "127.0.0.1:7010",
            "10.0.0.7:7010",
            "[::1]:7010",
            "[fd00::7]:7010",
            "w1:7010",
            "worker-7.example.com:7010",
            "",
        ] {
            assert!(!is_forbidden(address), "{address}");
        }
    }
}
