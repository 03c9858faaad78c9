//! The fleet as records of the replicated state: one per service, specification, task, worker,
//! removed worker, volume, token, event, entry of the audit log, secret, API key, revoked
//! certificate, broker, topic and partition, and one each for the counters, the keyring and the
//! settings of access.
//!
//! Values are JSON and deterministic: maps are ordered, and fields have the order of their types.
//! `state::keys` defines the keys. A fleet that is loaded from its records equals the one in
//! memory.

use super::access::{Access, Revocation};
use super::keys;
use super::recent::RecentChanges;
use super::secret::{Keyring, Secret};
use super::site::Site;
use super::streams::{Broker, Partition, Topic};
use super::{Event, Fleet, ServiceDetails, TaskDetails, Token, WorkerDetails};
use base::types::{GroupId, NodeId, ServiceId, TaskId, WorkerId};
use base::view::{Error, View};
use bytes::Bytes;
use identity::{ApiKey, Serial};
use scheduler::model::{RemovedWorker, Service, Task, Volume, Worker};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use service::Spec;
use std::sync::Arc;

/// Initial buffer size for the JSON of a record, bytes. Most records fit.
const JSON_LEN_USUAL: usize = 1 << 10;

/// Identifies a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    Meta,
    /// A service with its `ServiceDetails`.
    Service(ServiceId),
    Spec(ServiceId, u64),
    /// A task with its `TaskDetails`.
    Task(TaskId),
    /// A worker with its `WorkerDetails`.
    Worker(WorkerId),
    Volume(String),
    Token(u64),
    Event(u64, u32),
    Secret(String),
    Keyring,
    Removed(WorkerId),
    Access,
    Switches,
    Audit(u64, u32),
    #[expect(clippy::enum_variant_names, reason = "an API key is called that")]
    ApiKey(String),
    Revocation(Serial),
    Backup,
    Repair,
    Site,
    StreamCounters,
    Broker(NodeId),
    Topic(String),
    Partition(GroupId),
}

impl Key {
    /// Whether the id in this key is the entry `index`: that entry created the record.
    fn is_named_by(&self, index: u64) -> bool {
        match self {
            Key::Service(id) | Key::Spec(id, _) => id.0 == index,
            Key::Worker(id) => id.0 == index,
            Key::Token(id) | Key::Event(id, _) | Key::Audit(id, _) => *id == index,
            Key::Meta
            | Key::Task(_)
            | Key::Volume(_)
            | Key::Secret(_)
            | Key::Keyring
            | Key::Removed(_)
            | Key::Access
            | Key::Switches
            | Key::ApiKey(_)
            | Key::Revocation(_)
            | Key::Backup
            | Key::Repair
            | Key::Site
            | Key::StreamCounters
            | Key::Broker(_)
            | Key::Topic(_)
            | Key::Partition(_) => false,
        }
    }
}

pub struct Changed {
    pub key: Bytes,
    /// The new value. None: the record was removed.
    pub value: Option<Bytes>,
    /// Whether the record did not exist before the entry that changed it.
    pub is_new: bool,
}

#[derive(Serialize, Deserialize)]
struct Meta {
    /// The last entry that changed the fleet.
    index: u64,
    next_task: TaskId,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_sole_site: bool,
}

/// An object of the scheduler with the status that the scheduler does not need.
#[derive(Serialize, Deserialize)]
struct WithDetails<T, D> {
    object: T,
    details: D,
}

impl Fleet {
    /// Loads the fleet from the records of `view`.
    pub fn load(view: &dyn View) -> Result<Fleet, Error> {
        let mut fleet = Fleet::default();
        let (start, end) = keys::range();
        for record in view.scan(&start, &end) {
            let (key, value) = record?;
            let Some(key) = keys::parts(&key) else {
                let message = format!("unknown key of a fleet record: {key:?}");
                return Err(Error::corrupt(message));
            };
            fleet.take_record(key, &value)?;
        }
        fleet.recent = RecentChanges::starting_at(fleet.index);
        Ok(fleet)
    }

    /// The records that changed since the last call.
    pub fn take_changes(&mut self) -> Vec<Changed> {
        let dirty = std::mem::take(&mut self.dirty);
        let changed = |key: Key| Changed {
            key: keys::record_key(&key),
            value: self.record(&key),
            is_new: key.is_named_by(self.index),
        };
        dirty.into_iter().map(changed).collect()
    }

    fn take_record(&mut self, key: Key, value: &[u8]) -> Result<(), Error> {
        match &key {
            Key::Meta => {
                let meta: Meta = read(&key, value)?;
                self.index = meta.index;
                self.is_sole_site = meta.is_sole_site;
                self.view.next_task = meta.next_task;
            }
            Key::Service(id) => {
                let stored: WithDetails<Service, ServiceDetails> = read(&key, value)?;
                self.view.services.insert(*id, stored.object);
                self.service_details.insert(*id, stored.details);
            }
            Key::Spec(id, version) => {
                let spec: Spec = read(&key, value)?;
                self.insert_spec((*id, *version), Arc::new(spec));
            }
            Key::Task(id) => {
                let stored: WithDetails<Task, TaskDetails> = read(&key, value)?;
                self.view.tasks.insert(*id, stored.object);
                self.task_details.insert(*id, stored.details);
            }
            Key::Worker(id) => {
                let stored: WithDetails<Worker, WorkerDetails> = read(&key, value)?;
                self.view.workers.insert(*id, stored.object);
                self.worker_details.insert(*id, stored.details);
            }
            Key::Volume(name) => {
                let volume: Volume = read(&key, value)?;
                self.view.volumes.insert(name.clone(), volume);
            }
            Key::Token(id) => {
                let token: Token = read(&key, value)?;
                self.tokens.insert(*id, token);
            }
            Key::Event(index, number) => {
                let event: Event = read(&key, value)?;
                self.events.insert((*index, *number), event);
            }
            Key::Secret(name) => {
                let secret: Secret = read(&key, value)?;
                let newest = secret.newest();
                self.view.secrets.insert(name.clone(), newest);
                self.secrets.insert(name.clone(), secret);
                self.update_secret_sizes(name);
            }
            Key::Keyring => {
                let keyring: Keyring = read(&key, value)?;
                self.keyring = Arc::new(keyring);
            }
            Key::Removed(id) => {
                let removed: RemovedWorker = read(&key, value)?;
                self.view.removed.insert(*id, removed);
            }
            Key::Access => {
                let access: Access = read(&key, value)?;
                self.access = Arc::new(access);
            }
            Key::Switches => self.switches = Arc::new(read(&key, value)?),
            Key::Audit(index, number) => {
                let event: Event = read(&key, value)?;
                let (part, _) = self.audit.part_mut(&event.kind);
                part.insert((*index, *number), event);
            }
            Key::ApiKey(id) => {
                let api_key: ApiKey = read(&key, value)?;
                self.api_keys.insert(id.clone(), api_key);
            }
            Key::Revocation(serial) => {
                let revocation: Revocation = read(&key, value)?;
                self.revocations.insert(serial.clone(), revocation);
            }
            Key::Site => {
                let site: Site = read(&key, value)?;
                self.view.is_suspended = !site.state.role.is_active();
                self.view.is_standby = site.keeps_services_ready();
                self.site = Some(Arc::new(site));
            }
            Key::Backup => self.backup = read(&key, value)?,
            Key::Repair => self.repair = Arc::new(read(&key, value)?),
            Key::StreamCounters => self.streams.counters = read(&key, value)?,
            Key::Broker(id) => {
                let broker: Broker = read(&key, value)?;
                self.streams.brokers.insert(*id, broker);
            }
            Key::Topic(name) => {
                let topic: Topic = read(&key, value)?;
                self.streams.topics.insert(name.clone(), topic);
            }
            Key::Partition(group) => {
                let partition: Partition = read(&key, value)?;
                self.streams.partitions.insert(*group, partition);
            }
        }
        Ok(())
    }

    /// The current value of a record. None: it does not exist.
    fn record(&self, key: &Key) -> Option<Bytes> {
        match key {
            Key::Meta => Some(write(&Meta {
                index: self.index,
                next_task: self.view.next_task,
                is_sole_site: self.is_sole_site,
            })),
            Key::Service(id) => {
                with_details(self.view.services.get(id)?, self.service_details.get(id)?)
            }
            Key::Spec(id, version) => {
                let spec = self.specs.get(&(*id, *version))?;
                Some(write(&**spec))
            }
            Key::Task(id) => with_details(self.view.tasks.get(id)?, self.task_details.get(id)?),
            Key::Worker(id) => {
                with_details(self.view.workers.get(id)?, self.worker_details.get(id)?)
            }
            Key::Volume(name) => self.view.volumes.get(name).map(write),
            Key::Token(id) => self.tokens.get(id).map(write),
            Key::Event(index, number) => {
                let event = self.events.get(&(*index, *number))?;
                Some(write(event))
            }
            Key::Secret(name) => self.secrets.get(name).map(write),
            Key::Keyring => Some(write(&*self.keyring)),
            Key::Removed(id) => self.view.removed.get(id).map(write),
            Key::Access => Some(write(&*self.access)),
            Key::Switches => Some(write(&*self.switches)),
            Key::Audit(index, number) => self.audit.get((*index, *number)).map(write),
            Key::ApiKey(id) => self.api_keys.get(id).map(write),
            Key::Revocation(serial) => self.revocations.get(serial).map(write),
            Key::Site => self.site.as_deref().map(write),
            Key::Backup => Some(write(&self.backup)),
            Key::Repair => Some(write(&*self.repair)),
            Key::StreamCounters => Some(write(&self.streams.counters)),
            Key::Broker(id) => self.streams.brokers.get(id).map(write),
            Key::Topic(name) => self.streams.topics.get(name).map(write),
            Key::Partition(group) => self.streams.partitions.get(group).map(write),
        }
    }
}

fn with_details<T: Serialize, D: Serialize>(object: &T, details: &D) -> Option<Bytes> {
    Some(write(&WithDetails { object, details }))
}

/// The JSON of a record or a command.
pub(super) fn write<T: Serialize>(value: &T) -> Bytes {
    // Most values fit into the first buffer, so it does not grow. The copy has the exact size.
    let mut json = Vec::with_capacity(JSON_LEN_USUAL);
    serde_json::to_writer(&mut json, value).expect("records are plain data with text keys");
    Bytes::copy_from_slice(&json)
}

fn read<T: DeserializeOwned>(key: &Key, value: &[u8]) -> Result<T, Error> {
    base::tolerant::from_json(value)
        .map_err(|error| Error::corrupt(format!("fleet record {key:?}: {error}")))
}
