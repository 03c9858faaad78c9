//! Suspends all processes of some tasks, so that their files can be copied at one point in time.
//!
//! The cgroup freezer (v2, otherwise v1) does this unnoticed by the processes. Those outside a
//! cgroup with a freezer, such as the tasks of an unprivileged worker, get SIGSTOP instead.
//!
//! A guard process learns of each target before it is frozen. It thaws them all when this program
//! dies, and at the time limit if this program hangs.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a part of the production implementation, which uses the operating system directly"
)]

use crate::processes::Frozen;
use crate::real::cgroup::{self, Cgroup, Groups};
use crate::real::proc::{self, Stat};
use crate::real::{boot_time, keeper, watchdog};
use rustix::process::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Collects targets until its stdin closes or `$1` seconds have passed, and thaws them. It enters
/// the cgroup `$2`, so that a service manager does not kill it together with this program.
const GUARD: &str = r#"trap '' TERM HUP INT QUIT; exec 3<&0
[ -z "$2" ] || echo 0 >"$2/cgroup.procs"; echo
targets=$(cat <&3 & reader=$!; (sleep "$1"; kill -KILL $reader) >/dev/null & wait $reader)
printf '%s\n' "$targets" | while read -r word target; do
  if [ "$word" = CONT ]; then kill -CONT "$target"; else echo "$word" >"$target"; fi
done; kill -KILL 0"#;

/// Frozen processes. Dropping this thaws them.
pub(super) struct Freeze {
    guard: Option<Child>,
    /// In boot time. The guard's timer starts later, so it cannot fire before this.
    deadline: Duration,
    freezers: Vec<Freezer>,
    /// The processes that got SIGSTOP, parents first.
    stopped: Vec<u32>,
}

impl Freeze {
    /// Blocks until no process runs whose marker begins with one of `prefixes`.
    pub(super) fn begin(
        groups: Option<&Groups>,
        prefixes: &[String],
        limit: Duration,
    ) -> io::Result<Self> {
        let cgroups = cgroups(groups, prefixes)?;
        let mut marked = proc::marked_processes()?;
        marked.retain(|(pid, mark)| {
            prefixes.iter().any(|prefix| mark.starts_with(prefix))
                && cgroup::is_mark_plausible(*pid, mark)
        });
        let mut freeze = Freeze {
            deadline: boot_time() + limit,
            guard: Some(start_guard(groups, limit)?),
            freezers: Vec::new(),
            stopped: Vec::new(),
        };
        for freezer in cgroups.iter().filter_map(Freezer::of) {
            freeze.tell_guard(freezer.version.thaw, &freezer.control().to_string_lossy())?;
            freeze.freezers.push(freezer);
        }
        // A process may fork between a listing and its stop, so two quiet listings must agree.
        let mut previous = None;
        loop {
            freeze.check_deadline()?;
            if freeze.freeze_cgroups()? {
                let roots = marked.iter().map(|(pid, _)| *pid);
                let roots = roots.chain(cgroups.iter().flat_map(Cgroup::pids));
                let quiet = freeze.stop_others(roots.collect())?;
                if quiet.is_some() && quiet == previous {
                    return Ok(freeze);
                }
                previous = quiet;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Whether all cgroups are frozen. Version 1 may need the request more than once.
    fn freeze_cgroups(&self) -> io::Result<bool> {
        let mut are_frozen = true;
        for freezer in &self.freezers {
            freezer.freeze()?;
            are_frozen &= freezer.is_frozen()?;
        }
        Ok(are_frozen)
    }

    /// Signals those of `roots` and their descendants that no freezer holds. Returns them once none
    /// of them runs.
    fn stop_others(&mut self, roots: Vec<u32>) -> io::Result<Option<BTreeSet<u32>>> {
        let mut others = proc::with_descendants(roots)?;
        for freezer in &self.freezers {
            others = &others - &cgroup::pids_below(&freezer.dir);
        }
        let mut running = BTreeMap::new();
        for &pid in &others {
            // A keeper writes to no volume. If it were stopped when this program dies, the kernel
            // would send SIGHUP to its orphaned process group.
            if !proc::is_stopped(pid)? && keeper::groups_below(pid)?.is_none() {
                running.extend(Stat::of(pid)?.map(|stat| (pid, stat.parent)));
            }
        }
        for (&pid, parent) in &running {
            // A running parent would notice the stop, and one in `vfork` could never follow it.
            if running.contains_key(parent) {
                continue;
            }
            if !self.stopped.contains(&pid) {
                self.tell_guard("CONT", &pid.to_string())?;
                self.stopped.push(pid);
            }
            proc::send(pid, Signal::STOP);
        }
        Ok(running.is_empty().then_some(others))
    }

    fn tell_guard(&self, word: &str, target: &str) -> io::Result<()> {
        self.check_deadline()?;
        let pipe = self.guard.as_ref().and_then(|guard| guard.stdin.as_ref());
        let mut pipe = pipe.ok_or(ErrorKind::BrokenPipe)?;
        pipe.write_all(format!("{word} {target}\n").as_bytes())
    }

    fn check_deadline(&self) -> io::Result<()> {
        if boot_time() >= self.deadline {
            return Err(ErrorKind::TimedOut.into());
        }
        Ok(())
    }
}

impl Frozen for Freeze {
    fn time_left(&self) -> Duration {
        self.deadline.saturating_sub(boot_time())
    }

    fn thaw(self: Box<Self>) -> io::Result<()> {
        let mut has_held = true;
        for freezer in &self.freezers {
            has_held &= freezer.is_frozen()?;
        }
        for pid in &self.stopped {
            has_held &= proc::is_stopped(*pid)?;
        }
        self.check_deadline()?;
        if !has_held {
            return Err(io::Error::other("another process resumed a frozen task"));
        }
        Ok(())
    }
}

impl Drop for Freeze {
    fn drop(&mut self) {
        for pid in self.stopped.iter().rev() {
            proc::send(*pid, Signal::CONT);
        }
        let mut are_thawed = true;
        for freezer in &self.freezers {
            are_thawed &= freezer.thaw().is_ok();
        }
        // The guard must be gone before the next freeze, which it would end.
        match self.guard.take() {
            Some(guard) if are_thawed => watchdog::kill(guard),
            // This program may be out of file descriptors. Waiting closes the guard's stdin.
            Some(mut guard) => drop(guard.wait()),
            None => {}
        }
    }
}

/// Thaws the cgroups of a freeze whose program was killed together with its guard.
pub(super) fn thaw_all(groups: Option<&Groups>, prefix: String) -> io::Result<()> {
    let cgroups = cgroups(groups, &[prefix])?;
    let mut freezers = cgroups.iter().filter_map(Freezer::of);
    freezers.try_for_each(|freezer| freezer.thaw())
}

pub(super) fn cgroups(groups: Option<&Groups>, prefixes: &[String]) -> io::Result<Vec<Cgroup>> {
    let mut found = Vec::new();
    if let Some(groups) = groups {
        for prefix in prefixes {
            found.extend(groups.marked(prefix)?);
            found.extend(groups.containers(prefix)?);
        }
    }
    Ok(found.into_iter().map(|(_, cgroup)| cgroup).collect())
}

fn start_guard(groups: Option<&Groups>, limit: Duration) -> io::Result<Child> {
    let mut guard = std::process::Command::new("/bin/sh")
        .args(["-c", GUARD, "thaw-guard", &limit.as_secs_f64().to_string()])
        .arg(groups.map(Groups::guards).unwrap_or_default())
        .env_clear()
        .env("PATH", watchdog::WATCHDOG_PATH)
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let ready = guard.stdout.take().map(|mut out| out.read_exact(&mut [0]));
    if let Some(Err(error)) = ready {
        watchdog::kill(guard);
        return Err(error);
    }
    Ok(guard)
}

/// The files and words of a freezer.
struct Version {
    control: &'static str,
    freeze: &'static str,
    thaw: &'static str,
    status: &'static str,
    frozen: &'static str,
}

const VERSIONS: &[Version] = &[
    Version {
        control: "cgroup.freeze",
        freeze: "1",
        thaw: "0",
        status: "cgroup.events",
        frozen: "frozen 1",
    },
    Version {
        control: "freezer.state",
        freeze: "FROZEN",
        thaw: "THAWED",
        status: "freezer.state",
        frozen: "FROZEN",
    },
];

/// A cgroup that can be frozen. It disappears when its task ends, which is no error.
pub(super) struct Freezer {
    pub(super) dir: PathBuf,
    version: &'static Version,
}

impl Freezer {
    pub(super) fn of(cgroup: &Cgroup) -> Option<Self> {
        VERSIONS.iter().find_map(|version| {
            let mut dirs = cgroup.dirs().into_iter().map(PathBuf::from);
            let dir = dirs.find(|dir| dir.join(version.control).exists())?;
            Some(Freezer { dir, version })
        })
    }

    /// Does not wait until the processes have stopped.
    pub(super) fn freeze(&self) -> io::Result<()> {
        self.set(self.version.freeze)
    }

    /// Does nothing while a [`super::TaskFence`] holds the cgroup, by a shared lock.
    pub(super) fn thaw(&self) -> io::Result<()> {
        let dir = match fs::File::open(&self.dir) {
            Ok(dir) => dir,
            Err(error) => return unless_removed(&self.dir, &error),
        };
        if matches!(dir.try_lock(), Err(fs::TryLockError::WouldBlock)) {
            return Ok(());
        }
        let thawed = self.set(self.version.thaw);
        dir.unlock().ok(); // Closing does it too, unless another thread has just forked.
        thawed
    }

    pub(super) fn is_v1(&self) -> bool {
        self.version.control == "freezer.state"
    }

    fn control(&self) -> PathBuf {
        self.dir.join(self.version.control)
    }

    fn set(&self, word: &str) -> io::Result<()> {
        let path = self.control();
        fs::write(&path, word).or_else(|error| unless_removed(&path, &error))
    }

    fn is_frozen(&self) -> io::Result<bool> {
        let path = self.dir.join(self.version.status);
        match fs::read_to_string(&path) {
            Ok(status) => Ok(status.lines().any(|line| line == self.version.frozen)),
            Err(error) => unless_removed(&path, &error).map(|()| true),
        }
    }
}

fn unless_removed(path: &Path, error: &io::Error) -> io::Result<()> {
    if path.try_exists()? {
        return Err(io::Error::other(format!("{}: {error}", path.display())));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(100);

    /// Appends to a file from ever new children that have no marker.
    struct Writer {
        file: tempfile::NamedTempFile,
        child: Option<Child>,
    }

    impl Writer {
        fn start() -> Self {
            let file = tempfile::NamedTempFile::new().unwrap();
            let script = r#"env -i /bin/sh -c 'while :; do /bin/echo; done' >>"$0" & wait"#;
            let child = std::process::Command::new("/bin/sh")
                .args(["-c", script])
                .arg(file.path())
                .env(proc::MARK, file.path())
                .process_group(0)
                .spawn()
                .ok();
            let writer = Writer { file, child };
            assert!(writer.writes_within(LONG / 2));
            writer
        }

        fn freeze(&self, limit: Duration) -> Box<Freeze> {
            let mark = self.file.path().display().to_string();
            Box::new(Freeze::begin(None, &[mark], limit).unwrap())
        }

        fn writes_within(&self, span: Duration) -> bool {
            let length = || self.file.as_file().metadata().unwrap().len();
            let (before, end) = (length(), boot_time() + span);
            while length() == before && boot_time() < end {
                std::thread::sleep(POLL_INTERVAL);
            }
            length() > before
        }
    }

    impl Drop for Writer {
        fn drop(&mut self) {
            watchdog::kill(self.child.take().unwrap());
        }
    }

    #[test]
    fn without_cgroups_all_descendants_stop_until_the_thaw() {
        let writer = Writer::start();
        for _ in 0..10 {
            let freeze = writer.freeze(LONG);
            assert!(!writer.writes_within(Duration::from_millis(50)));
            freeze.thaw().unwrap();
            assert!(writer.writes_within(LONG / 2));
        }
    }

    #[test]
    fn the_guard_thaws_when_its_pipe_closes() {
        let writer = Writer::start();
        let mut freeze = writer.freeze(LONG);
        freeze.guard.as_mut().unwrap().stdin = None;
        assert!(writer.writes_within(LONG / 2));
        assert!(freeze.thaw().is_err());
    }

    #[test]
    fn the_guard_thaws_at_the_limit() {
        let writer = Writer::start();
        let freeze = writer.freeze(Duration::from_secs(5));
        assert!(writer.writes_within(LONG / 2));
        assert_eq!(freeze.thaw().unwrap_err().kind(), ErrorKind::TimedOut);
    }
}
