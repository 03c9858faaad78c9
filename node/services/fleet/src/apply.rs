//! The effect of each command on the fleet.
//!
//! All checks that may refuse a command run before its first change, so a refused command changes
//! nothing. Each change marks the records that it touches and emits one event.
//!
//! Map: `services`, `workers` with `register`, `plan`, `volumes`, `tokens`, `secrets`, `access`,
//! `backup`, `traffic` and `topics`, each with its commands; `events`, events and the audit log.

mod access;
mod backup;
mod breakers;
mod events;
mod follower;
mod placement;
mod plan;
mod register;
mod repair;
mod rotation;
mod secrets;
mod service_size;
mod services;
mod site;
mod site_topics;
mod tokens;
mod topics;
mod traffic;
mod volumes;
mod workers;

use super::Fleet;
use super::command::{Command, CommandResult};
use super::records::Key;
use base::error::Refusal;
use base::types::{ServiceId, TaskId, Term, WorkerId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Position of a command in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryContext {
    pub index: u64,
    pub term: Term,
    /// The leader's wall clock when it proposed the entry, milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// A refused command. Every manager refuses it alike, and nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    pub why: Refusal,
    /// The reason and what to do, for people.
    pub message: String,
}

fn refuse<T>(why: Refusal, message: impl Into<String>) -> Result<T, Refused> {
    let message = message.into();
    Err(Refused { why, message })
}

impl Fleet {
    pub fn apply(&mut self, command: &Command, at: EntryContext) -> Result<CommandResult, Refused> {
        self.record_changes(at, |fleet| fleet.execute(command, at))
    }

    /// Runs the command of an entry, and notes what it has changed.
    fn record_changes<T>(
        &mut self,
        at: EntryContext,
        command: impl FnOnce(&mut Fleet) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        let mut earlier = std::mem::take(&mut self.dirty);
        let result = command(self);
        if result.is_err() {
            assert!(self.dirty.is_empty(), "a refused command changes nothing");
        }
        if !self.dirty.is_empty() {
            self.index = at.index;
            self.mark_dirty(Key::Meta);
            self.recent.add(at.index, &self.dirty, &self.view);
        }
        self.dirty.append(&mut earlier);
        result
    }

    /// As [`Fleet::apply`], for a request of `user`, who may be empty: the events say who it was.
    pub fn apply_for(
        &mut self,
        user: &str,
        command: &Command,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let result = self.apply(command, at);
        self.attribute_events(user, at);
        result
    }

    fn attribute_events(&mut self, user: &str, at: EntryContext) {
        if !user.is_empty() {
            let caused = self.events.range((at.index, 0)..);
            let caused: Vec<(u64, u32)> = caused.map(|(key, _)| *key).collect();
            for key in caused {
                if let Some(event) = self.events.get_mut(&key) {
                    event.user = Some(user.to_owned());
                }
                if let Some(entry) = self.audit.changes.get_mut(&key) {
                    entry.user = Some(user.to_owned());
                }
            }
        }
    }

    fn execute(&mut self, command: &Command, at: EntryContext) -> Result<CommandResult, Refused> {
        self.check_followed_topic(command)?;
        match command {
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
            } => Ok(self.judge_ramp((*service, *version), *hold, (*has_passed, reason), at)),
            Command::DegradationSet { level } => self.set_degradation(*level, at),
            Command::FeatureSet {
                name,
                is_category,
                is_enabled,
            } => self.switch_feature((name, *is_category), *is_enabled, at),
            Command::ServiceRemove { name, condition } => self.remove_service(name, *condition, at),
            Command::WorkerRegister(registration) => self.register_worker(registration, at),
            Command::WorkerReports { batch } => Ok(self.apply_reports(batch, at)),
            Command::WorkerStatus { term, changes } => Ok(self.set_status(*term, changes, at)),
            Command::WorkerSet {
                name,
                availability,
                labels,
            } => self.set_worker(name, *availability, labels, at),
            Command::WorkerRemove { name, force } => self.remove_worker(name, *force, at),
            Command::Plan { term, changes } => Ok(self.plan(*term, changes, at)),
            Command::VolumeCreate { name, worker } => {
                self.create_volume(name, worker.as_deref(), at)
            }
            Command::VolumeRemove { name } => self.remove_volume(name, at),
            Command::TokenCreate { hash, ttl_ms, role } => {
                self.create_token(hash, *ttl_ms, *role, at)
            }
            Command::TokenRevoke { id } => self.revoke_token(*id, at),
            Command::SecretPut {
                name,
                version,
                data,
            } => self.put_secret(name, *version, data, at),
            Command::SecretRemove { name } => self.remove_secret(name, at),
            Command::KeyringCreate {
                node,
                public_key,
                share,
            } => self.create_keyring(*node, *public_key, share, at),
            Command::KeyringJoin { node, public_key } => Ok(self.join_keyring(*node, *public_key)),
            Command::KeyringShare {
                key,
                node,
                public_key,
                share,
            } => Ok(self.share_key(*key, *node, *public_key, share, at)),
            Command::KeyringLeave { node } => Ok(self.leave_keyring(*node)),
            Command::KeysRotate { rotation } => self.rotate_keys(rotation, at),
            Command::SecretReseal {
                name,
                version,
                from,
                data,
            } => Ok(self.reseal_secret((name, *version), *from, data)),
            Command::PreviousKeyDrop { id } => Ok(self.drop_previous_key(*id, at)),
            Command::AuthorityRetire => Ok(self.retire_authority(at)),
            Command::CertificateSaved { node } => Ok(self.note_certificate(*node)),
            Command::ManagerJoin {
                name,
                incarnation,
                token_hash,
            } => self.admit_manager(name, *incarnation, token_hash, at),
            Command::AuthModeSet { mode } => self.set_auth_mode(*mode, at),
            Command::ReadOnlySet { read_only, ttl_ms } => {
                Ok(self.set_read_only(*read_only, *ttl_ms, at))
            }
            Command::CertificatesRequire => Ok(self.require_certificates(at)),
            Command::AuthorityCreate { authority } => self.create_authority(authority, at),
            Command::AuditRecord { entries } => Ok(self.record_audit(entries, at)),
            Command::ApiKeyCreate { key } => self.create_api_key(key, at),
            Command::ApiKeyRotate {
                id,
                secret,
                overlap_ms,
            } => self.rotate_api_key(id, secret, *overlap_ms, at),
            Command::ApiKeyRevoke { id } => self.revoke_api_key(id, at),
            Command::CertificateRevoke {
                serial,
                holder,
                until_ms,
            } => self.revoke_certificate(serial, holder, *until_ms, at),
            Command::RecoveryKeySet { public_key } => Ok(self.set_recovery_key(*public_key, at)),
            Command::RepairSet { settings } => self.set_repair(settings.as_ref(), at),
            Command::RepairRecord { term, change } => self.record_repair(*term, change, at),
            Command::WorkersAdopt { from } => self.adopt_workers(*from, at),
            Command::BrokerRegister {
                node,
                address,
                is_full,
                zone,
            } => Ok(self.register_broker(*node, (address, *is_full), zone.as_deref(), at)),
            Command::BrokerDrain { node, is_drained } => self.drain_broker(*node, *is_drained, at),
            Command::BrokersRebalance { max_moves } => self.rebalance_brokers(*max_moves, at),
            Command::BrokersRebalanceCancel => Ok(self.cancel_rebalance("on request", at)),
            Command::ReplicasDeleted { node, groups } => {
                Ok(self.confirm_deleted(*node, groups, at))
            }
            Command::BrokerLeave { node, is_leaving } => {
                Ok(self.set_broker_leaving(*node, *is_leaving, at))
            }
            Command::BrokerUpdate { node, details } => Ok(self.update_broker(*node, details, at)),
            Command::BrokerRemove { node } => Ok(self.remove_broker(*node, at)),
            Command::TopicCreate {
                name,
                partitions,
                replicas,
                settings,
            } => self.create_topic(name, (*partitions, *replicas), settings, at),
            Command::TopicGrow { name, partitions } => self.grow_topic(name, *partitions, at),
            Command::TopicSet { name, settings } => self.set_topic(name, settings, at),
            Command::TopicRemove { name } => self.remove_topic(name, at),
            Command::PartitionsLead { node, terms } => Ok(self.lead_partitions(*node, terms)),
            Command::PartitionVoters {
                group,
                term,
                index,
                voters,
                absent,
            } => Ok(self.set_voters(*group, (*term, *index), (voters, absent), at)),
            Command::PartitionsBehind { node, partitions } => {
                Ok(self.set_behind(*node, partitions))
            }
            Command::ReplicasRemoved { node, groups } => Ok(self.confirm_removed(*node, groups)),
            Command::OffsetsCreate => Ok(self.create_offsets()),
            Command::QuotaSet { quota } => self.set_quota(quota, at),
            Command::ProducerIds { count } => Ok(self.give_producer_ids(*count)),
        }
    }

    /// Marks a record as changed.
    fn mark_dirty(&mut self, key: Key) {
        self.dirty.insert(key);
    }

    /// Increases the version of the worker's assignments.
    fn assignments_changed(&mut self, worker: WorkerId, at: EntryContext) {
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
        let named = entry.into_iter().flat_map(|service| {
            let both = std::iter::once(&service.current).chain(&service.previous);
            both.map(|version| version.template_version)
        });
        let newest = self.versions(service).rev();
        let newest = newest.take(entry.map_or(0, |_| crate::VERSIONS_KEPT));
        let tasks = self.view.tasks.of_service(service);
        let needed: BTreeSet<u64> = named
            .chain(tasks.map(|task| task.version))
            .chain(newest)
            .collect();
        let kept = self.specs.range((service, 0)..=(service, u64::MAX));
        let kept = kept.map(|(key, _)| *key);
        let gone: Vec<_> = kept
            .filter(|(_, version)| !needed.contains(version))
            .collect();
        for key in gone {
            self.remove_spec(key);
            self.mark_dirty(Key::Spec(key.0, key.1));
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
