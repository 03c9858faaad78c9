//! Connections to workers that the parts of a transfer share.
//!
//! A TLS handshake takes more CPU time than a part of 1 MiB. But it is also what checks the worker
//! by the current mode and CA, so a connection is reused only for a moment.

use base::sync::lock;
use base::types::WorkerId;
use rt::Instant;
use rt::connection::Connection;
use std::sync::Mutex;
use std::time::Duration;

/// No request begins on an older connection. The worker closes each one after 15 s.
const AGE_MAX: Duration = Duration::from_secs(2);
const IDLE_LEN_MAX: usize = 32;

#[derive(Default)]
pub(crate) struct WorkerConnections {
    idle: Mutex<Vec<WorkerConnection>>,
}

pub(super) struct WorkerConnection {
    pub(super) worker: WorkerId,
    pub(super) opened_at: Instant,
    pub(super) http: Connection,
}

impl WorkerConnections {
    pub(super) fn take(&self, worker: WorkerId, now: Instant) -> Option<WorkerConnection> {
        let mut idle = lock(&self.idle);
        idle.retain(|connection| now.since(connection.opened_at) < AGE_MAX);

        let at = idle.iter().position(|it| it.worker == worker)?;
        Some(idle.swap_remove(at))
    }

    pub(super) fn put_back(&self, connection: WorkerConnection) {
        let mut idle = lock(&self.idle);
        if idle.len() < IDLE_LEN_MAX {
            idle.push(connection);
        }
    }
}
