//! A capture of what programs write to their connections, and of when the other end reads it.
//!
//! It only copies bytes. It has no task, timer or random number, so it does not change a run.

use super::conn::{ConnId, Side};
use super::core::Core;
use super::trace::Pair;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The capture takes no further writes when it has this many, or this many bytes.
const WRITES_MAX: usize = 500_000;
const BYTES_MAX: usize = 512 << 20;

/// One direction of a connection.
pub struct Flow {
    pub hosts: Pair,
    /// The port on which the connection was accepted.
    pub port: u16,
    pub bytes: Vec<u8>,
    /// The time of each write, and the number of bytes up to its end.
    pub writes: Vec<(Duration, usize)>,
    /// The same for the reads of the other end.
    pub reads: Vec<(Duration, usize)>,
}

/// A clone is the same capture.
#[derive(Clone, Default)]
pub struct Capture(Arc<Mutex<Captured>>);

#[derive(Default)]
struct Captured {
    /// By connection and sending side.
    flows: BTreeMap<(ConnId, Side), Flow>,
    writes: usize,
    bytes: usize,
    full_at: Option<Duration>,
}

impl Capture {
    /// Takes all flows. Also returns when the capture became full, if it did.
    pub fn take(&self) -> (Vec<Flow>, Option<Duration>) {
        let captured = std::mem::take(&mut *self.lock());
        (captured.flows.into_values().collect(), captured.full_at)
    }

    pub(super) fn on_write(&self, core: &Core, id: ConnId, side: Side, bytes: &[u8]) {
        let mut captured = self.lock();
        if captured.writes >= WRITES_MAX || captured.bytes >= BYTES_MAX {
            captured.full_at.get_or_insert(core.now());
            return;
        }
        let Some(conn) = core.conns.get(&id) else {
            return;
        };
        captured.writes += 1;
        captured.bytes += bytes.len();
        let host = |side: Side| core.name(conn.ends[side.index()].process.host);
        let flow = captured.flows.entry((id, side)).or_insert_with(|| Flow {
            hosts: Pair {
                from: host(side),
                to: host(side.peer()),
            },
            port: conn.ends[Side::Callee.index()].port,
            bytes: Vec::new(),
            writes: Vec::new(),
            reads: Vec::new(),
        });
        flow.bytes.extend_from_slice(bytes);
        flow.writes.push((core.now(), flow.bytes.len()));
    }

    pub(super) fn on_read(&self, core: &Core, id: ConnId, side: Side, count: usize) {
        if let Some(flow) = self.lock().flows.get_mut(&(id, side.peer())) {
            let before = flow.reads.last().map_or(0, |(_, end)| *end);
            if count > 0 && before < flow.bytes.len() {
                flow.reads.push((core.now(), before + count));
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Captured> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
