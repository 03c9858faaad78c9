//! Keeps tasks from running while their volume has no lease.
//!
//! Unlike the freeze of a backup, this has no time limit, and does not wait for the processes: one
//! that is blocked on the volume stops only when its system call returns. It also never reads
//! `/proc/PID/environ`, which can block on such a process. So it needs cgroups.
//!
//! A task may have several volumes. Each fence holds a shared lock on the cgroups that it has
//! frozen, and only the last one to leave thaws them.

use crate::real::cgroup::{self, Cgroup, Groups};
use crate::real::freezer::{self, Freezer};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

/// SIGKILL in the masks of `/proc/PID/status`.
const KILL_MASK: u64 = 1 << 8;

/// Dropping it leaves the tasks frozen.
pub struct TaskFence {
    groups: Groups,
    /// By directory, with the file that holds the lock.
    held: BTreeMap<PathBuf, (Freezer, File)>,
}

impl TaskFence {
    /// Fails on a machine without a cgroup freezer.
    pub fn new() -> io::Result<Self> {
        let groups = Groups::find().map_err(io::Error::other)?;
        if !groups.can_freeze() {
            return Err(io::Error::other("the cgroup freezer is not available"));
        }
        let held = BTreeMap::new();
        Ok(TaskFence { groups, held })
    }

    /// Freezes the processes whose markers begin with one of `prefixes`. Repeat it until the thaw:
    /// tasks may start, and with cgroups v1 a killed process can only exit with its help.
    pub fn freeze(&mut self, prefixes: &[String]) -> io::Result<()> {
        self.held.retain(|dir, _| dir.exists());
        let cgroups = freezer::cgroups(Some(&self.groups), prefixes)?;
        for freezer in cgroups.iter().filter_map(Freezer::of) {
            let dir = match File::open(&freezer.dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                dir => dir?,
            };
            dir.try_lock_shared().ok(); // If a thaw is in progress, the next call gets the lock.
            freezer.freeze()?;
            release_killed(&freezer);
            self.held.insert(freezer.dir.clone(), (freezer, dir));
        }
        Ok(())
    }

    pub fn thaw(&mut self) -> io::Result<()> {
        while let Some((_, (freezer, dir))) = self.held.pop_first() {
            dir.unlock()?;
            freezer.thaw()?;
        }
        Ok(())
    }

    /// Kills the processes, frozen or not. Does not wait until they have exited.
    pub fn kill(&mut self, prefixes: &[String]) -> io::Result<()> {
        // Frozen processes cannot fork while they are listed.
        let frozen = self.freeze(prefixes);
        let cgroups = freezer::cgroups(Some(&self.groups), prefixes)?;
        cgroups.iter().for_each(Cgroup::kill);
        self.thaw().and(frozen)
    }
}

/// With cgroups v1, a frozen process does not even react to SIGKILL. Moves those to the parent.
fn release_killed(freezer: &Freezer) {
    if !freezer.is_v1() {
        return;
    }
    for pid in cgroup::pids_below(&freezer.dir) {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let pending = status.lines().find_map(|line| line.strip_prefix("ShdPnd:"));
        let pending = pending.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
        if pending.is_some_and(|mask| mask & KILL_MASK != 0) {
            // It may have exited.
            fs::write(freezer.dir.with_file_name("cgroup.procs"), pid.to_string()).ok();
        }
    }
}
