//! Keepers: parent processes that no descendant can leave, and that record how their task ends.
//! Hosts without usable cgroups need them for every task. All hosts need them for tasks that
//! outlive their worker, because only a parent learns an exit code. A task whose first process
//! calls [`finish_task`], as the shim of a container does, needs no keeper for that.
//!
//! A keeper is this program itself, started with [`RUN_KEEPER`] in front of a task's command. It
//! adopts all descendants of the task whose parents have ended (`PR_SET_CHILD_SUBREAPER`), even if
//! they change their title, session or process group. When the task's first process has ended, the
//! keeper kills all its children, and then exits in the same way as that process. The worker treats
//! the keeper as the task's process: it finds the keeper by its marker and waits for it. Signals go
//! to the process groups below the keeper. After a stop signal ([`announce_stop`]), the keeper
//! first waits for the other processes in the task's process group. When the watchdog of a tied
//! task has ended, the keeper kills the task.
//!
//! A keeper costs a few megabytes. If a keeper itself is killed, descendants of an untied task that
//! do not carry the marker any more survive.
#![expect(
    clippy::disallowed_methods,
    reason = "a part of the production implementation, which uses the operating system directly"
)]

use crate::processes::ExitInfo;
use crate::real::proc;
use crate::real::proc::{Stat, send};
use crate::real::processes::with_odd_variables;
use rustix::process::{Signal, WaitOptions, WaitStatus, getpid, kill_process, wait};
use std::fs;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// First argument of a program that must act as a keeper.
pub const RUN_KEEPER: &str = "keep-task";
/// Exit code of a keeper that could not start its task.
const NOT_STARTED: u8 = 126;
/// Exit code for a signal: this plus its number, as in shells.
const SIGNALLED: i32 = 128;
/// Tells a keeper that its task gets a stop signal.
const STOP_NOTICE: Signal = Signal::WINCH;
/// Interval of the checks of a watchdog. It must be well below the margin of a lease.
const WATCHDOG_INTERVAL: Duration = Duration::from_millis(100);

/// The command line of a keeper for the command `argv`. The task joins the process group `group`,
/// or gets a new one if that is zero. The last words of `argv` are those of `command`. The keeper
/// enters `cgroups`, so that a service manager does not end it with the worker.
pub(super) fn keeper_command(
    command: &crate::processes::Command,
    (group, cgroups): (i32, Vec<String>),
    argv: Vec<String>,
) -> Vec<String> {
    let (group, own) = (group.to_string(), command.argv.len().to_string());
    let exit_file = command.exit_file.as_deref().map(std::path::absolute);
    let exit_file = exit_file.and_then(Result::ok).unwrap_or_default();
    let (exit_file, cgroups) = (exit_file.to_string_lossy(), cgroups.join("\n"));
    let keeper = [
        "/proc/self/exe",
        RUN_KEEPER,
        &group,
        &own,
        &exit_file,
        &cgroups,
    ];
    keeper.map(str::to_owned).into_iter().chain(argv).collect()
}

/// Runs a task as its keeper until it ends. `arguments` are those after [`RUN_KEEPER`]. Returns the
/// exit code for this program. If the task was killed by a signal, this program kills itself with
/// the same signal and does not return.
pub fn keep(arguments: &[String]) -> u8 {
    match try_keep(arguments) {
        Ok(status) => ends_like(status),
        Err(_) => NOT_STARTED,
    }
}

/// Does what a keeper does at the end of its task: records the exit code, and kills all
/// descendants, which a returning worker would mistake for the task. The caller must be a
/// subreaper.
pub fn finish_task(exit_file: &Path, code: u8) {
    // Without the file, only the worker that has started the task learns the code.
    record(exit_file, Some(code.into()), None).ok();
    while let Ok(left) = children(std::process::id()) {
        left.iter().for_each(|(pid, _)| send(*pid, Signal::KILL));
        if wait(WaitOptions::empty()).is_err_and(|error| error != rustix::io::Errno::INTR) {
            return; // No children are left.
        }
    }
}

fn try_keep(arguments: &[String]) -> io::Result<WaitStatus> {
    let [group, own, exit_file, cgroups, argv @ ..] = arguments else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    for dir in cgroups.lines() {
        fs::write(format!("{dir}/cgroup.procs"), "0")?;
    }
    let group: i32 = group.parse().map_err(io::Error::other)?;
    let own: usize = own.parse().map_err(io::Error::other)?;
    let (before, own) = argv.split_at(argv.len().saturating_sub(own));
    // Added here and not by the worker, because other users can read this program's own command
    // line as long as the task runs.
    let variables = std::env::vars_os().filter_map(|(name, value)| {
        let (name, value) = (name.into_string().ok()?, value.into_string().ok()?);
        Some((name, value))
    });
    let argv = [
        before,
        &with_odd_variables(&variables.collect(), own.to_vec()),
    ]
    .concat();
    let [program, rest @ ..] = &argv[..] else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    rustix::process::set_child_subreaper(Some(getpid()))?;
    let is_stopping = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(STOP_NOTICE.as_raw(), Arc::clone(&is_stopping))?;
    if group != 0 {
        std::thread::Builder::new().spawn(move || kill_after_watchdog(group.cast_unsigned()))?;
    }
    // The handle is dropped: the loop below waits for all children.
    let task = Command::new(program)
        .args(rest)
        .process_group(group)
        .spawn()?
        .id();
    // A tied task may create a process group of its own (`timeout`, `setsid`).
    let groups = [task, group.cast_unsigned()];
    let mut ended = None;
    loop {
        match wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid.as_raw_pid().cast_unsigned() == task => {
                ended = Some(status);
                if !exit_file.is_empty() {
                    let (code, signal) = (status.exit_status(), status.terminating_signal());
                    // Without the file, only the worker that has started the task learns the code.
                    record(Path::new(exit_file), code, signal).ok();
                }
            }
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            // No children are left.
            Err(_) => return ended.ok_or_else(|| io::ErrorKind::NotFound.into()),
        }
        if ended.is_none() {
            continue;
        }
        // Before a process can be awaited, its children have become children of this program.
        let left = children(std::process::id())?;
        let is_in_grace_period = is_stopping.load(Ordering::SeqCst)
            && left
                .iter()
                .any(|(_, process)| groups.contains(&process.group));
        if !is_in_grace_period {
            left.iter().for_each(|(pid, _)| send(*pid, Signal::KILL));
        }
    }
}

#[expect(clippy::disallowed_types, reason = "a keeper has no I/O thread")]
fn record(path: &Path, code: Option<i32>, signal: Option<i32>) -> io::Result<()> {
    let exit = ExitInfo {
        code,
        signal,
        ..ExitInfo::default()
    };
    let mark = std::env::var(proc::MARK).unwrap_or_default();
    let mut file = fs::File::create(path)?;
    file.write_all(exit.to_record(&mark).as_bytes())?;
    file.sync_all()
}

/// Waits for the end of `watchdog`, and then kills all children until this program exits. A
/// watchdog kills only its own process group, which the task may have left.
fn kill_after_watchdog(watchdog: u32) {
    while !proc::has_ended(watchdog) {
        std::thread::sleep(WATCHDOG_INTERVAL);
    }
    loop {
        for (pid, _) in children(std::process::id()).unwrap_or_default() {
            send(pid, Signal::KILL);
        }
        std::thread::sleep(WATCHDOG_INTERVAL);
    }
}

/// Call this before the task of the keeper `pid` gets a stop signal.
pub(super) fn announce_stop(pid: u32) {
    send(pid, STOP_NOTICE);
}

/// Ends this program in the same way as `status`: returns the exit code, or kills this program with
/// the signal.
fn ends_like(status: WaitStatus) -> u8 {
    if let Some(code) = status.exit_status() {
        return u8::try_from(code).unwrap_or(u8::MAX);
    }
    let number = status.terminating_signal().unwrap_or_default();
    if let Some(signal) = Signal::from_named_raw(number) {
        kill_process(getpid(), signal).ok(); // If this fails, the exit code reports the signal.
    }
    u8::try_from(SIGNALLED + number).unwrap_or(u8::MAX)
}

/// Processes with this parent.
fn children(parent: u32) -> io::Result<Vec<(u32, Stat)>> {
    // The first thread has all children. Some kernels do not list them.
    let listed = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"));
    let candidates = match listed {
        Ok(pids) => pids.split(' ').filter_map(|pid| pid.parse().ok()).collect(),
        Err(_) => proc::all()?,
    };
    let mut found = Vec::new();
    for pid in candidates {
        let stat = match Stat::of(pid) {
            // With `hidepid=1`, processes of other users are listed, but unreadable.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => continue,
            stat => stat?.filter(|stat| stat.parent == parent && !stat.is_dead()),
        };
        found.extend(stat.map(|stat| (pid, stat)));
    }
    Ok(found)
}

/// If `pid` is a keeper, returns the process groups of its children.
pub(super) fn groups_below(pid: u32) -> io::Result<Option<Vec<u32>>> {
    let argv = match fs::read(format!("/proc/{pid}/cmdline")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        argv => argv?,
    };
    if argv.split(|byte| *byte == 0).nth(1) != Some(RUN_KEEPER.as_bytes()) {
        return Ok(None);
    }
    let mut groups: Vec<u32> = children(pid)?
        .iter()
        .map(|(_, child)| child.group)
        .collect();
    groups.sort_unstable();
    groups.dedup();
    Ok(Some(groups))
}
