//! Tests of the worker: the life cycle of one task, properties in a model, corrupt files, and real
//! processes.

mod agent;
mod disk;
mod environment;
mod exec;
mod managers;
mod model;
mod network;
mod properties;
mod real;
mod registration;
mod routes;
mod sealed_secrets;
mod security;
mod task;

use crate::task::types::Timing;
use base::knobs::Knobs;
use base::types::{ServiceId, TaskId};
use service::spec::{Health, HealthCheck, Mount, RestartCondition};
use service::{Desired, Spec};
use std::collections::{BTreeMap, BTreeSet};
use worker_protocol::assignment::Assignment;

/// Default timing parameters.
fn timing() -> Timing {
    Timing::of(&Knobs::default())
}

/// Task `id` with `spec`, to be run.
pub(crate) fn assignment(id: u64, spec: Spec) -> Assignment {
    Assignment {
        task: TaskId(id),
        service: ServiceId(1),
        slot: 1,
        version: 1,
        desired: Desired::Run,
        spec: spec.into(),
        secrets: BTreeMap::new(),
        volumes: BTreeMap::new(),
        lost_volumes: BTreeSet::new(),
        replicated: Default::default(),
        ports: Vec::new(),
        container: None,
    }
}

/// A service with a single-writer volume and a lease.
pub(crate) fn writer(volume: &str) -> Spec {
    Spec {
        lease: true,
        ..database(volume)
    }
}

/// A service with a single-writer volume.
pub(crate) fn database(volume: &str) -> Spec {
    let mut spec = Spec::new("db", &["db"]);
    spec.volumes.push(Mount {
        volume: volume.to_owned(),
        target: "/data".to_owned(),
        shared: false,
        ..Default::default()
    });
    spec
}

/// A service with a health check.
fn checked() -> Spec {
    let mut spec = Spec::new("web", &["web"]);
    spec.health = Some(Health {
        check: HealthCheck::Tcp { port: 80 },
        interval_ms: 5_000,
        timeout_ms: 1_000,
        retries: 2,
        start_period_ms: 3_000,
        start_interval_ms: 0,
    });
    spec
}

/// One of several kinds of services.
fn kind(number: u16) -> Spec {
    let mut spec = match number % 8 {
        0 | 1 => Spec::new("plain", &["a"]),
        2 => checked(),
        3 | 4 => writer("v"),
        5 => database(["v", "w"][usize::from(number / 8 % 2)]),
        _ => Spec::new("job", &["b"]),
    };
    spec.restart.condition = match number / 8 % 4 {
        0 => RestartCondition::Never,
        1 => RestartCondition::OnFailure,
        _ => RestartCondition::Always,
    };
    spec.restart.attempts_max = [0, 1, 3, 5][usize::from(number / 32 % 4)];
    spec.stop_grace_ms = [0, 1_000, 10_000, 60_000][usize::from(number / 128 % 4)];
    spec
}
