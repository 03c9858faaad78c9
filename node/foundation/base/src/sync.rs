//! Locks.

use std::sync::{Mutex, MutexGuard};

/// Locks `mutex`. It is never poisoned: in a release a panic ends the process.
#[track_caller]
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no code panics while it holds a lock")
}
