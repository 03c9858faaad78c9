//! The fleet as records: one per service, specification, task, worker, removed worker, volume and
//! secret, one per stack and release, and one for the switches. ACME has one for its account,
//! and one per host.

use crate::Fleet;
use base::records::{Changed, Stored, write};
use base::types::{ServiceId, TaskId, WorkerId};
use base::view::{Error, number, record_key as key};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::sync::Arc;
use worker_protocol::floating_ip::FloatingIp;

const SERVICE: u8 = 0x61;
const SPEC: u8 = 0x62;
const TASK: u8 = 0x63;
const WORKER: u8 = 0x64;
const VOLUME: u8 = 0x65;
const SECRET: u8 = 0x68;
const REMOVED: u8 = 0x6a;
const FLOATING_IP: u8 = 0x76;
/// The id of a worker, or the id of a copy and the name of its volume.
const STORAGE: u8 = 0x77;
const ACME: u8 = 0x7c;
const SWITCHES: u8 = 0x7d;
/// A number and a name. The number is that of a release, or one of the three below.
const STACK: u8 = 0x7f;
const STACK_RECORD: u64 = 0;
const QUOTAS: u64 = u64::MAX - 1;
/// The name is that of a volume.
const SEED: u64 = u64::MAX;

/// Identifies a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// A service with its `ServiceDetails`.
    Service(ServiceId),
    Spec(ServiceId, u64),
    /// A task with its `TaskDetails`.
    Task(TaskId),
    /// A worker with its `WorkerDetails`.
    Worker(WorkerId),
    Volume(String),
    ReplicaSet(String, TaskId),
    Storage(WorkerId),
    Secret(String),
    Removed(WorkerId),
    FloatingIp(IpAddr),
    Balancer,
    Calendar,
    Switches,
    AcmeAccount,
    AcmeHost(String),
    Stack(String),
    Release(String, u64),
    Seed(String),
    Quotas(String),
}

/// An object of the scheduler with the status that the scheduler does not need.
#[derive(Serialize, Deserialize)]
struct WithDetails<T, D> {
    object: T,
    details: D,
}

#[derive(Deserialize)]
struct StoredBalancer(
    #[serde(deserialize_with = "base::tolerant::read")] worker_protocol::balancer::Balancer,
);

fn with_details<T: Serialize, D: Serialize>(
    object: Option<&T>,
    details: Option<&D>,
) -> Option<Bytes> {
    let (object, details) = (object?, details?);
    Some(write(&WithDetails { object, details }))
}

impl Fleet {
    /// Adds a stored record. Returns false if it belongs to another subject.
    pub fn load_record(&mut self, record: Stored<'_>) -> Result<bool, Error> {
        match record.shape() {
            (SERVICE, 8) => {
                let (id, WithDetails { object, details }) =
                    (ServiceId(record.id()), record.read()?);
                self.view.services.insert(id, object);
                self.service_details.insert(id, details);
            }
            (TASK, 8) => {
                let (id, WithDetails { object, details }) = (TaskId(record.id()), record.read()?);
                self.view.tasks.insert(id, object);
                self.task_details.insert(id, details);
            }
            (WORKER, 8) => {
                let (id, WithDetails { object, details }) = (WorkerId(record.id()), record.read()?);
                self.view.workers.insert(id, object);
                self.worker_details.insert(id, details);
            }
            (SPEC, 16) => {
                let key = (ServiceId(record.id()), number(record.key, 9));
                self.insert_spec(key, Arc::new(record.read()?));
            }
            (VOLUME, _) => _ = self.view.volumes.insert(record.name()?, record.read()?),
            (STORAGE, 8) => {
                _ = self
                    .view
                    .storage
                    .insert(WorkerId(record.id()), record.read()?)
            }
            (STORAGE, _) => {
                let set: scheduler::replicas::ReplicaSet = record.read()?;
                self.view
                    .replica_sets
                    .insert((set.volume.clone(), set.copy), set);
            }
            (SECRET, _) => {
                let name = record.name()?;
                self.secrets.insert(name.clone(), record.read()?);
                self.index_secret(&name);
            }
            (REMOVED, 8) => {
                let id = WorkerId(record.id());
                self.view.removed.insert(id, record.read()?);
            }
            (SWITCHES, 1) => {
                let StoredBalancer(balancer) = record.read()?;
                self.balancer = Some(Arc::new(balancer));
            }
            (SWITCHES, 2) => self.view.calendar = Arc::new(record.read()?),
            (FLOATING_IP, _) => {
                let ip: FloatingIp = record.read()?;
                self.floating_ips.insert(ip.address, ip);
            }
            (ACME, 0) => self.acme.thumbprint = Some(record.read()?),
            (ACME, _) => _ = self.acme.hosts.insert(record.name()?, record.read()?),
            (SWITCHES, 0) => self.switches = Arc::new(record.read()?),
            (STACK, 9..) => self.load_stack_record(record)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn load_stack_record(&mut self, record: Stored<'_>) -> Result<(), Error> {
        let name = String::from_utf8(record.key[9..].to_vec()).map_err(|_| record.unknown_key())?;
        match record.id() {
            STACK_RECORD => _ = self.stacks.insert(name, record.read()?),
            QUOTAS => _ = self.quotas.insert(name, record.read()?),
            SEED => _ = self.seeds.insert(name, record.read()?),
            number => _ = self.releases.insert((name, number), record.read()?),
        }
        Ok(())
    }

    /// Adds the records that have changed since the last call. `index` is the last entry.
    pub fn take_changes(&mut self, index: u64, changed: &mut Vec<Changed>) {
        for of in self.changes.take_keys() {
            let (key, value) = match &of {
                Key::Service(id) => (
                    key(SERVICE, &[id.0], &[]),
                    with_details(self.view.services.get(id), self.service_details.get(id)),
                ),
                Key::Task(id) => (
                    key(TASK, &[id.0], &[]),
                    with_details(self.view.tasks.get(id), self.task_details.get(id)),
                ),
                Key::Worker(id) => (
                    key(WORKER, &[id.0], &[]),
                    with_details(self.view.workers.get(id), self.worker_details.get(id)),
                ),
                Key::Spec(id, version) => (
                    key(SPEC, &[id.0, *version], &[]),
                    self.specs.get(&(*id, *version)).map(|spec| write(&**spec)),
                ),
                Key::Volume(name) => (
                    key(VOLUME, &[], name.as_bytes()),
                    self.view.volumes.get(name).map(write),
                ),
                Key::ReplicaSet(name, copy) => (
                    key(STORAGE, &[copy.0], name.as_bytes()),
                    self.view
                        .replica_sets
                        .get(&(name.clone(), *copy))
                        .map(write),
                ),
                Key::Storage(id) => (
                    key(STORAGE, &[id.0], &[]),
                    self.view.storage.get(id).map(write),
                ),
                Key::Secret(name) => (
                    key(SECRET, &[], name.as_bytes()),
                    self.secrets.get(name).map(write),
                ),
                Key::Removed(id) => (
                    key(REMOVED, &[id.0], &[]),
                    self.view.removed.get(id).map(write),
                ),
                Key::Balancer => (
                    key(SWITCHES, &[], b"b"),
                    self.balancer.as_deref().map(write),
                ),
                Key::Calendar => (key(SWITCHES, &[], b"ca"), Some(write(&*self.view.calendar))),
                Key::FloatingIp(address) => (
                    key(FLOATING_IP, &[], address.to_string().as_bytes()),
                    self.floating_ips.get(address).map(write),
                ),
                Key::AcmeAccount => (
                    key(ACME, &[], &[]),
                    self.acme.thumbprint.as_ref().map(write),
                ),
                Key::AcmeHost(host) => (
                    key(ACME, &[], host.as_bytes()),
                    self.acme.hosts.get(host).map(write),
                ),
                Key::Stack(name) => (
                    key(STACK, &[STACK_RECORD], name.as_bytes()),
                    self.stacks.get(name).map(write),
                ),
                Key::Release(name, number) => (
                    key(STACK, &[*number], name.as_bytes()),
                    self.releases.get(&(name.clone(), *number)).map(write),
                ),
                Key::Quotas(name) => (
                    key(STACK, &[QUOTAS], name.as_bytes()),
                    self.quotas.get(name).map(write),
                ),
                Key::Seed(name) => (
                    key(STACK, &[SEED], name.as_bytes()),
                    self.seeds.get(name).map(write),
                ),
                Key::Switches => (key(SWITCHES, &[], &[]), Some(write(&*self.switches))),
            };
            // Ids are the indexes of the entries that created them.
            let is_new = match of {
                Key::Service(id) | Key::Spec(id, _) => id.0 == index,
                Key::Worker(id) => id.0 == index,
                _ => false,
            };
            changed.push(Changed { key, value, is_new });
        }
    }
}
