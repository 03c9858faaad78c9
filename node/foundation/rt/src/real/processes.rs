//! The production implementation of [`crate::processes`]: Linux processes.
//!
//! All processes are awaited through a pidfd, whether this program or an earlier run started them.
//! Only the parent learns the exit code, so a keeper records it for a process that may outlive this
//! program. The processes of a task are identified by, in order of preference:
//!
//! 1. a cgroup for each process with a marker (`cgroup`): complete, whatever the
//!    processes do;
//! 2. where cgroups are not available, a keeper for each (`keeper`): a parent process
//!    that adopts all descendants;
//! 3. the marker in the environment (`proc`), which programs that set their title overwrite.
//!    It is always checked too.
//!
//! Tied processes have watchdogs (`watchdog`).
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a part of the production implementation, which uses the operating system directly"
)]

use crate::clock::Instant;
use crate::net::BoxFuture;
use crate::processes::{
    Command, ExitInfo, Freezing, Frozen, KillTrigger, Limits, MarkedProcess, ProcessId,
    ProcessesDriver, Signal, Usage,
};
use crate::real::cgroup::{Cgroup, Groups};
use crate::real::proc::{MARK, ProcessScanner, Stat, pid_of};
use crate::real::watchdog::LeasePage;
use crate::real::{cgroup, freezer, keeper, proc, watchdog};
use base::sync::lock;
use rustix::io::Errno;
use rustix::process::{
    PidfdFlags, Resource, WaitId, WaitIdOptions, WaitOptions, getpgrp, getrlimit,
    kill_process_group, pidfd_open, waitid, waitpid,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Pause between two checks of a process that cannot be watched (too many open files, an old
/// kernel).
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// First and longest pause between two checks whether killed processes have ended.
const EXIT_POLL_BACKOFF: (Duration, Duration) =
    (Duration::from_millis(1), Duration::from_millis(1_000));
/// Pause between two checks whether processes have ended within their grace period.
const GRACE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The script that a process with a marker runs before it becomes the task's program: restores this
/// program's original limit of open files, and enters the cgroups that are listed before
/// `--`.
const ENTER: &str = r#"[ "$1" = - ] || ulimit -S -n "$1"; shift
while [ "$1" != -- ]; do echo 0 > "$1/cgroup.procs" || exit 125; shift; done; shift; exec "$@""#;

/// The operating system's processes.
pub(super) struct OsProcesses(Arc<Inner>);

/// State of [`OsProcesses`].
struct Inner {
    /// Value of [`crate::real::boot_time`] at the origin of this program's clock.
    origin: Duration,
    /// Identifies the boot of the machine.
    boot: u64,
    /// The original soft limit of open files of this program; `None`: unlimited.
    open_files: Option<u64>,
    /// Whether this program can act as a keeper.
    has_keeper: bool,
    /// Shared memory with the end of the lease; created at the first use.
    page: Mutex<Option<Arc<LeasePage>>>,
    /// Where cgroups are created; determined at the first use.
    groups: Mutex<Option<Option<Arc<Groups>>>>,
    /// Finds processes by their markers.
    scanner: ProcessScanner,
    /// Resources of the processes that this program has started.
    resources: Mutex<Resources>,
}

/// Resources of running processes.
#[derive(Default)]
struct Resources {
    /// Watchdogs, each with the pipe that keeps it waiting.
    watchdogs: BTreeMap<ProcessId, Child>,
    cgroups: BTreeMap<ProcessId, Cgroup>,
    /// For each process in its grace period, the process groups that got the stop signal.
    stopping: BTreeMap<ProcessId, [u32; 2]>,
    /// Groups that this program has created and not removed. An empty one may be about to be
    /// entered.
    fresh: BTreeSet<PathBuf>,
    /// Groups that could not be removed yet.
    left: Vec<Cgroup>,
}

impl OsProcesses {
    /// `origin` is the boot time at the origin of this program's clock. `has_keeper`: this program
    /// calls [`keeper::keep`] when it is started as a keeper.
    pub(super) fn new(origin: Duration, has_keeper: bool) -> Self {
        OsProcesses(Arc::new(Inner {
            origin,
            boot: proc::boot(),
            open_files: getrlimit(Resource::Nofile).current,
            has_keeper,
            page: Mutex::default(),
            groups: Mutex::default(),
            scanner: ProcessScanner::default(),
            resources: Mutex::default(),
        }))
    }
}

impl ProcessesDriver for OsProcesses {
    fn start(&self, command: Command) -> BoxFuture<'static, io::Result<ProcessId>> {
        let this = Arc::clone(&self.0);
        // On a thread, because creating cgroups and waiting for the watchdog takes some
        // milliseconds. If the caller stops waiting, the process is found by its marker or killed
        // by its watchdog.
        Box::pin(proc::on_thread(move || this.start(&command)))
    }

    fn lease(&self, until: Instant) -> io::Result<()> {
        self.0.page()?.set(until, self.0.origin)
    }

    fn signal(&self, process: ProcessId, signal: Signal) -> io::Result<()> {
        self.0.signal(process, signal)
    }

    fn wait(&self, process: ProcessId) -> BoxFuture<'static, ExitInfo> {
        let this = Arc::clone(&self.0);
        Box::pin(async move { this.wait(process).await })
    }

    fn marked(&self, prefix: &str) -> BoxFuture<'static, io::Result<Vec<MarkedProcess>>> {
        let (this, prefix) = (Arc::clone(&self.0), prefix.to_owned());
        Box::pin(async move { this.marked(&prefix).await })
    }

    fn kill_descendants(&self, root: ProcessId) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(proc::on_thread(move || proc::kill_descendants(root)))
    }

    fn freeze(&self, prefixes: Vec<String>, limit: Duration) -> Freezing {
        let this = Arc::clone(&self.0);
        Box::pin(proc::on_thread(move || {
            let freeze = freezer::Freeze::begin(this.groups().as_deref(), &prefixes, limit)?;
            Ok(Box::new(freeze) as Box<dyn Frozen>)
        }))
    }

    fn thaw_all(&self, prefix: String) -> BoxFuture<'static, io::Result<()>> {
        let this = Arc::clone(&self.0);
        Box::pin(async move { freezer::thaw_all(this.groups().as_deref(), prefix) })
    }

    fn usage(
        &self,
        roots: Vec<ProcessId>,
    ) -> BoxFuture<'static, io::Result<BTreeMap<ProcessId, Usage>>> {
        Box::pin(proc::on_thread(move || proc::usage(&roots)))
    }
}

impl Inner {
    fn resources(&self) -> MutexGuard<'_, Resources> {
        lock(&self.resources)
    }

    /// The shared memory with the end of the lease; created at the first call.
    fn page(&self) -> io::Result<Arc<LeasePage>> {
        let mut page = lock(&self.page);
        match &*page {
            Some(page) => Ok(Arc::clone(page)),
            None => Ok(Arc::clone(page.insert(Arc::new(LeasePage::new()?)))),
        }
    }

    /// Where cgroups are created; `None` if they are not available.
    fn groups(&self) -> Option<Arc<Groups>> {
        let mut groups = lock(&self.groups);
        let found = groups.get_or_insert_with(|| match Groups::find() {
            Ok(groups) => Some(Arc::new(groups)),
            Err(reason) => {
                tracing::warn!(
                    reason,
                    "cgroups are not available: tasks run without limits, and their processes are tracked through a parent process"
                );
                None
            }
        });
        found.clone()
    }

    /// Creates the cgroups of a command. `None` if it has no marker or cgroups are
    /// not available.
    fn create_cgroup(&self, command: &Command) -> Option<Cgroup> {
        let groups = self.groups().filter(|_| !command.mark.is_empty())?;
        let (cgroup, complaint) = {
            // Keep the lock: others remove empty groups that are not in `fresh`.
            let mut held = self.resources();
            match groups.make(&command.limits, &command.mark) {
                Ok((cgroup, complaint)) => {
                    held.fresh.insert(cgroup.tracker().to_owned());
                    (Some(cgroup), complaint)
                }
                Err(reason) => {
                    tracing::warn!(mark = command.mark, reason, "cannot create a cgroup");
                    (None, None)
                }
            }
        };
        if let (Some(reason), true) = (complaint, command.limits != Limits::default()) {
            tracing::warn!(
                mark = command.mark,
                reason,
                "a task runs without its limits"
            );
        }
        cgroup
    }

    fn start(&self, command: &Command) -> io::Result<ProcessId> {
        let Some(program) = command.argv.first() else {
            let why = "the command is empty";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        };
        if !command.mark.is_empty() || command.kill_with != KillTrigger::None {
            // The process begins as a shell, which could report a missing program only through its
            // exit code.
            find_program(program, command)?;
        }
        let page = match command.kill_with {
            KillTrigger::Lease { .. } => Some(self.page()?),
            KillTrigger::None | KillTrigger::Program => None,
        };
        let cgroup = self.create_cgroup(command);
        let started = self.start_in(command, page.as_deref(), cgroup.as_ref());
        if let (Err(_), Some(cgroup)) = (&started, cgroup) {
            self.remove(cgroup);
        }
        started
    }

    /// Starts a process in existing cgroups; if it is tied, with a watchdog.
    fn start_in(
        &self,
        command: &Command,
        page: Option<&LeasePage>,
        cgroup: Option<&Cgroup>,
    ) -> io::Result<ProcessId> {
        if command.kill_with == KillTrigger::None {
            let process = self.spawn(command, 0, page, cgroup)?;
            self.resources()
                .cgroups
                .extend(cgroup.map(|cgroup| (process, cgroup.clone())));
            return Ok(process);
        }
        let groups = self.groups();
        let cgroups = cgroup.zip(groups.as_deref());
        let cgroups =
            cgroups.map(|(cgroup, groups)| (cgroup.tracker().to_owned(), groups.guards()));
        let guard = watchdog::start(command, page, cgroups)?;
        let group = i32::try_from(guard.id()).map_err(io::Error::other);
        match group.and_then(|group| self.spawn(command, group, page, cgroup)) {
            Ok(process) => {
                let mut held = self.resources();
                held.watchdogs.insert(process, guard);
                held.cgroups
                    .extend(cgroup.map(|cgroup| (process, cgroup.clone())));
                Ok(process)
            }
            Err(error) => {
                watchdog::kill(guard);
                Err(error)
            }
        }
    }

    /// Starts a process in the process group `group`, or in a new one if that is zero. With a page,
    /// it starts through a gate.
    fn spawn(
        &self,
        command: &Command,
        group: i32,
        page: Option<&LeasePage>,
        cgroup: Option<&Cgroup>,
    ) -> io::Result<ProcessId> {
        let mut argv = command.argv.clone();
        let outlives = command.exit_file.is_some() && command.kill_with == KillTrigger::None;
        let needs_keeper = !command.mark.is_empty() && (cgroup.is_none() || outlives);
        let has_keeper = self.has_keeper && needs_keeper;
        if !has_keeper && (!command.mark.is_empty() || page.is_some()) {
            argv = with_odd_variables(&command.env, argv);
        }
        if page.is_some() {
            argv = watchdog::with_gate(command, &argv);
        }
        if !command.mark.is_empty() {
            argv = self.entered(cgroup.filter(|_| !has_keeper), argv);
        }
        if has_keeper {
            let cgroups = cgroup.map(Cgroup::dirs).unwrap_or_default();
            argv = keeper::keeper_command(command, (group, cgroups), argv);
        }
        let mut child = std::process::Command::new(&argv[0]);
        child
            .args(&argv[1..])
            .env_clear()
            .envs(&command.env)
            .process_group(if has_keeper { 0 } else { group });
        if !command.mark.is_empty() {
            child.env(MARK, &command.mark);
        }
        if let Some(dir) = &command.working_dir {
            child.current_dir(dir);
        }
        child.stdin(page.map_or_else(|| Ok(Stdio::null()), LeasePage::share)?);
        child.stdout(output(command.stdout.as_deref())?);
        child.stderr(output(command.stderr.as_deref())?);
        let mut child = child.spawn()?;
        let pid = child.id();
        match Stat::of(pid) {
            // Not awaited through this handle: `wait` handles it like a process of an earlier run.
            Ok(Some(stat)) => Ok(stat.process(pid, self.boot)),
            unknown => {
                // After an error there must be no process. It was not awaited yet, so its id cannot
                // have been reused.
                drop(signal_group(pid, rustix::process::Signal::KILL));
                if let Some(cgroup) = cgroup {
                    cgroup.kill();
                }
                child.kill()?;
                child.wait()?;
                Err(unknown.err().unwrap_or_else(|| {
                    io::Error::other("a process that was just started is not in /proc")
                }))
            }
        }
    }

    /// The command line that sets the limit of open files and enters the cgroups, before it
    /// becomes `argv`.
    fn entered(&self, cgroup: Option<&Cgroup>, argv: Vec<String>) -> Vec<String> {
        let files = self
            .open_files
            .map_or("-".to_owned(), |most| most.to_string());
        let shell = ["/bin/sh", "-c", ENTER, "sh", &files].map(str::to_owned);
        let dirs = cgroup.map(Cgroup::dirs).unwrap_or_default();
        let end = std::iter::once("--".to_owned());
        shell
            .into_iter()
            .chain(dirs)
            .chain(end)
            .chain(argv)
            .collect()
    }

    fn signal(&self, process: ProcessId, signal: Signal) -> io::Result<()> {
        if signal == Signal::Kill {
            // If the process has ended, `wait` kills the rest.
            self.resources().stopping.remove(&process);
        }
        let Some(stat) = Stat::of_process(process, self.boot)? else {
            return Ok(());
        };
        if signal == Signal::Kill {
            let cgroup = self.resources().cgroups.get(&process).cloned();
            if let Some(cgroup) = cgroup.or_else(|| Cgroup::of(process.pid)) {
                cgroup.kill();
            }
        }
        let below_keeper = keeper::groups_below(process.pid)?;
        match (signal, &below_keeper) {
            (Signal::Kill, _) => {}
            (_, Some(_)) => keeper::announce_stop(process.pid),
            (_, None) => {
                let groups = [stat.group, process.group];
                self.resources().stopping.insert(process, groups);
            }
        }
        let signal = match signal {
            Signal::Term => rustix::process::Signal::TERM,
            Signal::Other(number) => rustix::process::Signal::from_named_raw(number)
                .ok_or(io::ErrorKind::InvalidInput)?,
            Signal::Kill => rustix::process::Signal::KILL,
        };
        // Signals do not go to a keeper itself: it kills what is left, and then ends.
        match below_keeper {
            Some(groups) => groups
                .into_iter()
                .map(|group| signal_group(group, signal))
                .fold(Ok(()), Result::and),
            // A tied process is not the leader of its process group, so it may create its own
            // (`timeout`, `setsid`).
            None if stat.group != process.group => {
                signal_group(stat.group, signal).and(signal_group(process.group, signal))
            }
            None => signal_group(process.group, signal),
        }
    }

    async fn wait(&self, process: ProcessId) -> ExitInfo {
        // The stored groups are needed for a child that has not entered them yet.
        let mut cgroup = self.resources().cgroups.get(&process).cloned();
        if cgroup.is_none() && matches!(Stat::of_process(process, self.boot), Ok(Some(_))) {
            cgroup = Cgroup::of(process.pid);
        }
        self.watch(process).await;
        if let Some(cgroup) = &cgroup {
            while self.is_in_grace_period(process, cgroup) {
                tokio::time::sleep(GRACE_POLL_INTERVAL).await;
            }
            kill_all(cgroup).await;
        }
        // Until here the function can be cancelled and called again without loss.
        let mut ended = loop {
            match self.reap(process) {
                Ok(ended) => break ended,
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };
        let guard = {
            let mut held = self.resources();
            held.cgroups.remove(&process);
            held.stopping.remove(&process);
            held.watchdogs.remove(&process)
        };
        if let Some(guard) = guard {
            watchdog::kill(guard);
        }
        if let Some(cgroup) = cgroup {
            // A process that exits successfully has handled the out-of-memory kill of a child.
            (ended.oom, ended.all_ended) = (ended.code != Some(0) && cgroup.was_oom(), true);
            self.remove(cgroup);
        }
        ended
    }

    /// Whether a process that got the stop signal together with `process` still runs. A shell ends
    /// at once, while the program that it has started still saves its data.
    fn is_in_grace_period(&self, process: ProcessId, cgroup: &Cgroup) -> bool {
        let Some(groups) = self.resources().stopping.get(&process).copied() else {
            return false;
        };
        let is_stopping = |stat: Stat| !stat.is_dead() && groups.contains(&stat.group);
        // A process that cannot be read counts as one of them.
        let mut stats = cgroup.pids().into_iter().map(Stat::of);
        stats.any(|stat| stat.map_or(true, |stat| stat.is_some_and(is_stopping)))
    }

    /// Removes cgroups, and retries those that could not be removed before.
    fn remove(&self, cgroup: Cgroup) {
        let mut held = self.resources();
        held.fresh.remove(cgroup.tracker());
        held.left.push(cgroup);
        held.left.retain(|cgroup| !cgroup.remove());
    }

    /// Waits until a process has ended.
    #[expect(
        deprecated,
        reason = "its successor is unsafe only for types that close their descriptor under it; an OwnedFd does not"
    )]
    async fn watch(&self, process: ProcessId) {
        loop {
            match Stat::of_process(process, self.boot) {
                Ok(None) => return,
                Ok(Some(stat)) if stat.is_dead() => return,
                Ok(Some(_)) => {}
                Err(_) => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    continue;
                }
            }
            let Some(pid) = pid_of(process.pid) else {
                return;
            };
            let watched = pidfd_open(pid, PidfdFlags::empty())
                .map_err(io::Error::from)
                .and_then(|fd| AsyncFd::with_interest(fd, Interest::READABLE));
            // If the id was reused before the pidfd was opened, the process has ended.
            let is_other = matches!(Stat::of_process(process, self.boot), Ok(None));
            let watched = match watched {
                Ok(_) if is_other => return,
                Ok(watched) => watched.readable().await.map(drop),
                Err(error) => Err(error),
            };
            if watched.is_err() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Returns the exit code of a child that has ended, and kills what is left of its process group
    /// before the id can be reused. An error means that the process cannot be identified now.
    fn reap(&self, process: ProcessId) -> io::Result<ExitInfo> {
        let Some(pid) = pid_of(process.pid) else {
            return Ok(ExitInfo::default());
        };
        let look = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let is_child = matches!(waitid(WaitId::Pid(pid), look), Ok(Some(_)));
        if !is_child || Stat::of_process(process, self.boot)?.is_none() {
            return Ok(ExitInfo::default());
        }
        drop(signal_group(process.group, rustix::process::Signal::KILL));
        Ok(match waitpid(Some(pid), WaitOptions::NOHANG) {
            Ok(Some((_, status))) => ExitInfo {
                code: status.exit_status(),
                signal: status.terminating_signal(),
                ..ExitInfo::default()
            },
            _ => ExitInfo::default(),
        })
    }

    async fn marked(&self, prefix: &str) -> io::Result<Vec<MarkedProcess>> {
        let mut pids: BTreeMap<String, BTreeSet<u32>> = BTreeMap::new();
        for (pid, mark) in self.scanner.scan().await?.iter() {
            if mark.starts_with(prefix) && cgroup::is_mark_plausible(*pid, mark) {
                pids.entry(mark.clone()).or_default().insert(*pid);
            }
        }
        if let Some(groups) = self.groups() {
            for (mark, cgroup) in groups.marked(prefix)? {
                let inside = cgroup.pids();
                if inside.is_empty() && !self.resources().fresh.contains(cgroup.tracker()) {
                    cgroup.remove(); // Left by an earlier run of this program.
                }
                pids.entry(mark).or_default().extend(inside);
            }
            for (mark, cgroup) in groups.containers(prefix)? {
                pids.entry(mark).or_default().extend(cgroup.pids());
            }
        }
        let mut found = Vec::new();
        for (mark, pids) in pids {
            let mut alive = BTreeMap::new();
            for pid in pids {
                let stat = Stat::of(pid)?.filter(|stat| !stat.is_dead());
                alive.extend(stat.map(|stat| (pid, stat)));
            }
            for (pid, stat) in &alive {
                // Parents first: process ids wrap around, and two processes may have the same start
                // time.
                let order = (alive.contains_key(&stat.parent), stat.started, *pid);
                let (process, mark) = (stat.process(*pid, self.boot), mark.clone());
                found.push((order, MarkedProcess { process, mark }));
            }
        }
        found.sort_by_key(|(order, _)| *order);
        Ok(found.into_iter().map(|(_, found)| found).collect())
    }
}

/// Kills all processes in cgroups, until none is alive.
async fn kill_all(cgroup: &Cgroup) {
    let (mut pause, longest) = EXIT_POLL_BACKOFF;
    // A process that cannot be read counts as alive.
    let is_alive = |pid: &u32| !proc::has_ended(*pid);
    while cgroup.pids().iter().any(is_alive) {
        cgroup.kill();
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(longest);
    }
}

/// Adds `env` in front of `argv` for variables whose names shells do not support and would drop
/// (`spring.datasource.url`).
pub(super) fn with_odd_variables(
    variables: &BTreeMap<String, String>,
    argv: Vec<String>,
) -> Vec<String> {
    let is_plain = |name: &str| {
        let mut bytes = name.bytes();
        let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        !name.starts_with(|first: char| first.is_ascii_digit()) && bytes.all(is_word)
    };
    let odd = variables.iter().filter(|(name, _)| !is_plain(name));
    let mut odd: Vec<String> = odd.map(|(name, value)| format!("{name}={value}")).collect();
    if odd.is_empty() {
        return argv;
    }
    odd.insert(0, "/usr/bin/env".to_owned());
    odd.extend(argv);
    odd
}

/// Checks that a program exists and is executable.
fn find_program(name: &str, command: &Command) -> io::Result<()> {
    let here = command.working_dir.as_deref().unwrap_or(Path::new(""));
    let dirs = command
        .env
        .get("PATH")
        .map_or("", String::as_str)
        .split(':');
    let candidates: Vec<_> = if name.contains('/') {
        vec![here.join(name)]
    } else {
        dirs.map(|dir| here.join(dir).join(name)).collect()
    };
    let files: Vec<_> = candidates.iter().filter(|path| path.is_file()).collect();
    let may_run =
        |path: &&PathBuf| rustix::fs::access(path.as_path(), rustix::fs::Access::EXEC_OK).is_ok();
    match (files.iter().any(may_run), files.is_empty()) {
        (true, _) => Ok(()),
        (false, true) => Err(Errno::NOENT.into()),
        (false, false) => Err(Errno::ACCESS.into()),
    }
}

/// Opens a log file. In append mode, so that it can be truncated while the process writes to it.
fn output(path: Option<&Path>) -> io::Result<Stdio> {
    match path {
        Some(path) => Ok(OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(path)?
            .into()),
        None => Ok(Stdio::null()),
    }
}

/// Signals a process group, but never the one of this program.
pub(super) fn signal_group(group: u32, signal: rustix::process::Signal) -> io::Result<()> {
    let Some(group) = pid_of(group).filter(|group| *group != getpgrp() && !group.is_init()) else {
        return Ok(());
    };
    match kill_process_group(group, signal) {
        Err(Errno::SRCH) => Ok(()),
        result => Ok(result?),
    }
}

#[cfg(test)]
mod tests;
