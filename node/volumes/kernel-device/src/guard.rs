//! The companion of a device process, for what that process cannot do itself.
//!
//! It calls `syncfs` each second: many programs never sync their files, and ext4 alone would lose
//! their last 30 seconds in a failover. When the device process dies, it kills the tasks, which
//! would otherwise serve stale data from memory, and unmounts. The worker may be down by then.

use crate::protocol::Paths;
use rt::real::TaskFence;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The first argument of a guard. The options of its device follow.
pub const RUN_GUARD: &str = "run-device-guard";
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// A line on the guard's standard input.
#[derive(Serialize, Deserialize)]
pub(crate) enum Notice {
    Mounted,
    Tasks(Vec<String>),
}

/// Blocks its thread until standard input closes.
pub async fn run_guard(paths: &Paths) -> io::Result<()> {
    // It must survive a signal that is sent to all processes.
    signal_hook::flag::register(signal_hook::consts::SIGTERM, Arc::default())?;
    paths.guard().lock()?;
    let (mut fence, mut tasks) = (TaskFence::new()?, Vec::new());
    for line in io::stdin().lines().map_while(Result::ok) {
        match serde_json::from_str(&line) {
            Ok(Notice::Mounted) => start_syncing(&paths.mount)?,
            Ok(Notice::Tasks(current)) => tasks = current,
            Err(_) => break, // The writer died within a line.
        }
    }
    let killed = fence.kill(&tasks);
    killed.and(paths.unmount().await)
}

fn start_syncing(mount: &Path) -> io::Result<()> {
    let dir = File::open(mount)?;
    let thread = std::thread::Builder::new().name("syncfs".to_owned());
    thread.spawn(move || {
        loop {
            std::thread::sleep(SYNC_INTERVAL);
            if let Err(error) = rustix::fs::syncfs(&dir) {
                tracing::debug!(%error, "syncfs has failed");
            }
        }
    })?;
    Ok(())
}
