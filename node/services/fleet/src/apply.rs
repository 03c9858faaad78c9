//! The effect of each command on the fleet.
//!
//! Map: `services` with `service_size`, `workers` with `register`, `plan`, `volumes`, `secrets`,
//! `traffic` and `breakers`, each with its commands; `standby`, what a site does to its services;
//! `acme`; `transfers`, moves and imports of volumes; `stacks`, ownership; `events`; `invariants`,
//! what no command may do; `preparations`, what workers get ready in advance; `floating_ips`;
//! `replication`, `replica_sets` and `storage`, replicated volumes; `releases` and `history`;
//! `recovery`, restore points and restores; `runs`, one-off commands.

mod acme;
mod breakers;
mod calendar;
mod copies;
mod events;
mod file_system_checks;
mod fitness;
mod floating_ips;
mod history;
mod invariants;
mod patches;
mod plan;
mod preparations;
mod recovered_volumes;
mod recovery;
mod register;
mod releases;
mod replica_sets;
mod replication;
mod runs;
mod secrets;
mod service_size;
mod services;
mod stacks;
mod standby;
mod storage;
mod traffic;
mod transfers;
mod volumes;
mod workers;

use crate::records::Key;
use crate::{Command, Fleet};
use access::Access;
use base::records::{CommandResult, EntryContext, Refused};
use base::types::{ServiceId, TaskId, WorkerId};
use scheduler::model::Service;
use std::collections::BTreeSet;
use std::sync::Arc;
use worker_protocol::floating_ip::FloatingIp;

/// With debug assertions, the effect of the command in one entry of so many is checked.
const CHECK_INTERVAL: u64 = 4;

impl Fleet {
    /// `access` has the tokens with which workers join, and the data key of secrets.
    pub fn apply(
        &mut self,
        command: &Command,
        access: &mut Access,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let is_checked = cfg!(debug_assertions) && at.index.is_multiple_of(CHECK_INTERVAL);
        let before = is_checked.then(|| self.clone());
        let result = match command {
            Command::ServiceCreate { spec } => self.create_service(spec, at),
            Command::ServicePut { spec, condition } => self.put_service(spec, *condition, at),
            Command::ServiceScale { name, replicas } => self.scale_service(name, *replicas, at),
            Command::ServiceRollBack { name } => self.roll_service_back(name, at),
            Command::ServicePause { name, paused } => self.pause_service(name, *paused, at),
            Command::ServiceRebalance { name } => self.rebalance_service(name, at),
            Command::BreakersReset { name } => self.reset_breakers(name.as_deref(), at),
            Command::ServiceAdmit { name, percent } => self.admit_calls(name, *percent, at),
            Command::ServiceResumeCalls { name } => self.resume_calls(name, at),
            Command::RampVerdict {
                service,
                version,
                hold,
                has_passed,
                reason,
            } => Ok(self.judge_ramp(*service, *version, *hold, *has_passed, reason, at)),
            Command::AcmeAccount { term, thumbprint } => {
                self.set_acme_account(*term, thumbprint, at)
            }
            Command::AcmeHost { term, host, status } => {
                self.set_acme_host(*term, host, status.as_ref(), at)
            }
            Command::DegradationSet { level } => self.set_degradation(*level, at),
            Command::BalancerSet { balancer } => self.set_balancer(balancer.as_ref(), at),
            Command::FeatureSet {
                name,
                is_category,
                is_enabled,
            } => self.switch_feature(name, *is_category, *is_enabled, at),
            Command::FloatingIpAdd {
                address,
                hook,
                dns_name,
            } => {
                let mut ip = FloatingIp::new(*address, hook.clone());
                ip.dns_name.clone_from(dns_name);
                self.add_floating_ip(ip, at)
            }
            Command::FloatingIpRemove { address } => self.remove_floating_ip(*address, at),
            Command::ServiceRemove { name, condition } => self.remove_service(name, *condition, at),
            Command::ServiceRun {
                name,
                condition,
                options,
            } => self.run_service(name, *condition, options, at),
            Command::ReleaseSubmit { submission } => self.submit_release(submission, at),
            Command::ReleaseStep { term, .. } if *term != at.term => Ok(CommandResult::Nothing),
            Command::ReleaseStep {
                stack,
                release,
                status,
                step,
                ..
            } => Ok(self.take_step(stack, *release, *status, step, at)),
            Command::StackControl { name, action } => self.control_stack(name, *action, at),
            Command::StackRemove { name } => self.remove_stack(name, at),
            Command::StackRecovery { name, change } => self.change_recovery(name, change, at),
            Command::WorkerRegister(registration) => self.register_worker(registration, access, at),
            Command::WorkerReports { batch } => Ok(self.apply_reports(batch, at)),
            Command::WorkerStatus { term, changes } => Ok(self.set_status(*term, changes, at)),
            Command::WorkerReachability {
                term,
                worker,
                epoch,
                is_reachable,
            } => {
                if *term == at.term {
                    self.set_reachable(*worker, *epoch, *is_reachable, at);
                }
                Ok(CommandResult::Nothing)
            }
            Command::WorkerDisk {
                worker,
                cannot_save,
            } => Ok(self.set_disk(*worker, *cannot_save, at)),
            Command::ClockOffset { term, .. } if *term != at.term => Ok(CommandResult::Nothing),
            Command::ClockOffset { ahead_ms, .. } => {
                Ok(self.set_clock_offset(*ahead_ms, access, at))
            }
            Command::ProbeResults { term, .. } if *term != at.term => Ok(CommandResult::Nothing),
            Command::ProbeResults {
                workers, addresses, ..
            } => {
                for change in workers {
                    self.set_fitness(change, at);
                }
                for probe in addresses {
                    self.record_address_probe(probe, at);
                }
                Ok(CommandResult::Nothing)
            }
            Command::WorkerSet {
                name,
                availability,
                labels,
            } => self.set_worker(name, *availability, labels, at),
            Command::WorkerRemove { name, force } => self.remove_worker(name, *force, at),
            Command::Plan { term, changes } => Ok(self.plan(*term, changes, at)),
            Command::VolumeCreate {
                name,
                worker,
                stack,
            } => self.create_volume(name, worker.as_deref(), stack.as_deref(), at),
            Command::VolumeRemove { name } => self.remove_volume(name, at),
            Command::VolumeMove {
                name,
                worker,
                size_bytes,
            } => self.move_volume(name, worker.as_deref(), *size_bytes, at),
            Command::VolumeImport {
                name,
                worker,
                replace,
                image_bytes,
            } => self.import_volume(name, worker.as_deref(), *replace, *image_bytes, at),
            Command::VolumePatch { name, image_bytes } => self.patch_volume(name, *image_bytes, at),
            Command::VolumeCheck { name } => self.check_volume(name, at),
            Command::VolumeChecked { copy, output } => Ok(self.finish_check(*copy, output, at)),
            Command::QuotaSet { stack, quotas } => self.set_quotas(stack, quotas, at),
            Command::VolumeSeed { seed } => self.seed_volume(seed, at),
            Command::VolumeConvert {
                name,
                replicated,
                size_bytes,
            } => self.convert_volume(name, *replicated, *size_bytes, at),
            Command::VolumePromote { name, worker } => {
                self.promote_replica(name, worker.as_deref(), at)
            }
            Command::VolumeCopied { copy } => self.finish_transfer(*copy, at),
            Command::VolumeCancel { copy, reason } => self.cancel_transfer(*copy, reason, at),
            Command::VolumeDeleted { worker, dir } => Ok(self.forget_discarded(*worker, dir)),
            Command::SecretPut {
                name,
                version,
                data,
                stack,
            } => self.put_secret(name, *version, data, stack.as_deref(), &access.keyring, at),
            Command::SecretRemove { name } => self.remove_secret(name, at),
            Command::SecretReseal {
                name,
                version,
                from,
                data,
            } => Ok(self.reseal_secret(name, *version, *from, data, &access.keyring)),
        };
        if result.is_ok() {
            if let Command::ServicePut {
                spec: service::Spec { name, .. },
                ..
            }
            | Command::ServiceScale { name, .. }
            | Command::ServiceRollBack { name }
            | Command::ServiceRemove { name, .. } = command
            {
                self.note_manual_change(name);
            }
            self.choose_holders(command, at);
            self.reconcile_replicas(command, at);
        }
        if let Some(before) = &before {
            self.check_transition(before, command, at);
        }
        result
    }

    /// Ends the command of the entry `index`. Returns whether it has changed the fleet.
    pub fn end_command(&mut self, index: u64) -> bool {
        self.recent.add(index, self.changes.marked(), &self.view);
        self.changes.end_command()
    }

    /// Marks a record as changed.
    fn mark_dirty(&mut self, key: Key) {
        self.changes.mark(key);
    }

    /// Increases the version of the worker's assignments.
    pub(crate) fn assignments_changed(&mut self, worker: WorkerId, at: EntryContext) {
        if let Some(details) = self.worker_details.get_mut(&worker) {
            details.assignments_version = at.index;
            self.mark_dirty(Key::Worker(worker));
        }
    }

    /// Stores the specification of the service's current `template_version`, as it was when that
    /// version was created.
    fn retain_spec(&mut self, service: ServiceId) {
        let Some(entry) = self.view.services.get(&service) else {
            return;
        };
        let key = (service, entry.current.template_version);
        if !self.specs.contains_key(&key) {
            self.insert_spec(key, Arc::clone(&entry.current.spec));
            self.mark_dirty(Key::Spec(key.0, key.1));
        }
    }

    /// The versions of a service whose specifications are kept, oldest first.
    pub fn versions(&self, service: ServiceId) -> impl DoubleEndedIterator<Item = u64> + use<> {
        let kept = self.specs.range((service, 0)..=(service, u64::MAX));
        kept.map(|(key, _)| key.1).collect::<Vec<_>>().into_iter()
    }

    /// Drops the specifications of `service` that neither the service nor any of its tasks needs,
    /// except for the newest ones.
    fn gc_specs(&mut self, service: ServiceId) {
        let entry = self.view.services.get(&service);
        let named = entry.into_iter().flat_map(Service::versions);
        let named = named.map(|version| version.template_version);
        let newest = self.versions(service).rev();
        let newest = newest.take(entry.map_or(0, |_| crate::VERSIONS_KEPT));
        let tasks = self.view.tasks.of_service(service);
        let needed: BTreeSet<u64> = named
            .chain(tasks.map(|task| task.version))
            .chain(newest)
            .collect();
        for version in self.versions(service) {
            if !needed.contains(&version) {
                self.remove_spec((service, version));
                self.mark_dirty(Key::Spec(service, version));
            }
        }
    }

    /// Ends a task whose worker will not report the end.
    fn end_task(&mut self, id: TaskId, why: &str, at: EntryContext) {
        use service::{Desired, State};
        let Some(task) = self.view.tasks.get_mut(&id) else {
            return;
        };
        if task.state.is_end() {
            return;
        }
        let is_stop_requested = task.desired != Desired::Run;
        task.state = if is_stop_requested {
            State::Stopped
        } else {
            State::Failed
        };
        task.changed_ms = at.time_ms;
        if let Some(details) = self.task_details.get_mut(&id) {
            why.clone_into(&mut details.message);
        }
        self.mark_dirty(Key::Task(id));
        self.emit_task_state(id, at);
    }
}
