//! The companion of a device process, for what that process cannot do itself.
//!
//! It calls `syncfs` each second: many programs never sync their files, and ext4 alone would lose
//! their last 30 seconds in a failover. When the device process dies, it kills the tasks, which
//! would otherwise serve stale data from memory, and unmounts. The worker may be down by then.
//! It kills a device process that hangs, or whose file system has failed, to get a new mount.

use crate::protocol::Paths;
use rt::real::TaskFence;
use rustix::fs::StatVfsMountFlags;
use rustix::io::Errno;
use rustix::process::{Signal, kill_process};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The first argument of a guard. The options of its device follow.
pub const RUN_GUARD: &str = "run-device-guard";
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A count and not a duration, so that a pause of the whole machine kills nothing.
const MISSED_HEARTBEATS_MAX: u32 = 10;

/// A line on the guard's standard input.
#[derive(Serialize, Deserialize)]
pub(crate) enum Notice {
    Heartbeat,
    Mounted,
    Tasks(Vec<String>),
}

/// Blocks its thread until standard input closes.
pub async fn run_guard(paths: &Paths) -> io::Result<()> {
    // It must survive a signal that is sent to all processes.
    signal_hook::flag::register(signal_hook::consts::SIGTERM, Arc::default())?;
    paths.guard().lock()?;
    let (mut fence, mut tasks) = (TaskFence::new()?, Vec::new());
    let missed = Arc::new(AtomicU32::new(0));
    start_watchdog(paths.clone(), Arc::downgrade(&missed))?;
    for line in io::stdin().lines().map_while(Result::ok) {
        match serde_json::from_str(&line) {
            Ok(Notice::Heartbeat) => missed.store(0, Ordering::Relaxed),
            Ok(Notice::Mounted) => start_syncing(paths.clone())?,
            Ok(Notice::Tasks(current)) => tasks = current,
            Err(_) => break, // The writer died within a line.
        }
    }
    drop(missed);
    let killed = fence.kill(&tasks);
    killed.and(paths.unmount().await)
}

/// A device process that hangs serves no I/O and enforces no lease. Dropping `missed` ends this.
fn start_watchdog(paths: Paths, missed: Weak<AtomicU32>) -> io::Result<()> {
    let thread = std::thread::Builder::new().name("watchdog".to_owned());
    thread.spawn(move || {
        while let Some(count) = missed.upgrade() {
            if count.fetch_add(1, Ordering::Relaxed) > MISSED_HEARTBEATS_MAX {
                return kill_device(&paths, "its device process hangs");
            }
            std::thread::sleep(HEARTBEAT_INTERVAL);
        }
    })?;
    Ok(())
}

fn start_syncing(paths: Paths) -> io::Result<()> {
    let dir = File::open(&paths.mount)?;
    let thread = std::thread::Builder::new().name("syncfs".to_owned());
    thread.spawn(move || {
        loop {
            std::thread::sleep(SYNC_INTERVAL);
            // After an error, ext4 refuses all writes. Kernels differ in how they show that.
            let has_failed = matches!(rustix::fs::syncfs(&dir), Err(Errno::ROFS | Errno::IO))
                || rustix::fs::fstatvfs(&dir)
                    .is_ok_and(|stat| stat.f_flag.contains(StatVfsMountFlags::RDONLY));
            if has_failed {
                return kill_device(&paths, "its file system has failed: see `dmesg`");
            }
        }
    })?;
    Ok(())
}

/// The kill comes first: the process may hang because the log does.
fn kill_device(paths: &Paths, why: &str) {
    if let Ok(Some(pid)) = paths.device().pid() {
        kill_process(pid, Signal::KILL).ok(); // It may have just exited.
        tracing::error!(mount = %paths.mount.display(), why, "aborted a replicated volume");
    }
}
