//! Branches: a run is the same up to a time, and has other random numbers from then on.
//!
//! A branch changes the streams of the network, disks, clients, tasks and faults, the order in
//! which the executor polls, and the seeds of processes that start later. A process that is running
//! keeps the generators that it seeded at its start: they are a part of its memory.
//!
//! No task or timer waits for a branch, because either would change the run before it. Instead the
//! recorder and each poll of a node call [`take_due`].

use crate::trace::micros;
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// madsim's generator cannot be seeded again, so a branch skips up to this many of its numbers.
const SKIPPED_MAX: u64 = 4_096;

/// The branches that are still to come, the next one last. A process makes only one run.
static PENDING: Mutex<Vec<Branch>> = Mutex::new(Vec::new());
/// The time of the next one, or `u64::MAX`.
static NEXT_US: AtomicU64 = AtomicU64::new(u64::MAX);

/// A point at which the random streams of a run change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Branch {
    /// Virtual microseconds since the start of the simulation: the clock of `storm replay`.
    pub at_us: u64,
    /// Any number; each gives another run.
    pub salt: u64,
}

/// Sets the branches of the run that begins, in order of time.
pub(crate) fn schedule(branches: &[Branch]) {
    let mut pending = PENDING.lock().unwrap_or_else(PoisonError::into_inner);
    // Each salt is mixed with those before it, so that zero and repeated ones have an effect.
    let mut salt = 0;
    for branch in branches {
        salt = xxh3_64_with_seed(&branch.salt.to_le_bytes(), salt ^ branch.at_us);
        pending.insert(0, Branch { salt, ..*branch });
    }
    publish_next(&pending);
}

/// Takes the branches whose time has come.
#[inline]
pub(crate) fn take_due() {
    let next_us = NEXT_US.load(Ordering::Relaxed);
    // Simulated I/O threads have no executor.
    if next_us != u64::MAX
        && let Some(time) = madsim::time::TimeHandle::try_current()
        && micros(time.elapsed()) >= next_us
    {
        take_until(micros(time.elapsed()));
    }
}

#[cold]
fn take_until(now_us: u64) {
    let mut pending = PENDING.lock().unwrap_or_else(PoisonError::into_inner);
    while let Some(Branch { salt, .. }) = pending.pop_if(|next| next.at_us <= now_us) {
        workloads::salt::set_salt(salt);
        simdisk::add_salt(salt);
        for _ in 0..=salt % SKIPPED_MAX {
            madsim::rand::random::<u64>();
        }
    }
    publish_next(&pending);
}

fn publish_next(pending: &[Branch]) {
    let next_us = pending.last().map_or(u64::MAX, |next| next.at_us);
    NEXT_US.store(next_us, Ordering::Relaxed);
}
