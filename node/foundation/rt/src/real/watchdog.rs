//! Watchdogs: processes that kill a task when the program that started it cannot do so any more
//! (Linux).
//!
//! Each tied process has a watchdog in its process group: a shell that reads from a pipe of this
//! program. When this program ends, for whatever reason, the pipe closes. The watchdog then kills
//! the process group, and the cgroup of the process, which also contains processes that have
//! left the process group. Before that it runs the cleanup command of the process until that
//! succeeds or has failed twenty times in two seconds, because a container outside of the process
//! group may just be starting.
//!
//! A program that hangs (`SIGSTOP`, a machine that swaps) does not close its pipes. So the watchdog
//! of a process with a lease also has its own clock: it kills the process when the lease has
//! expired and this program has not written a later end. The end of the lease is in a
//! [`LeasePage`]: anonymous memory that this program writes once for all watchdogs. Each watchdog
//! reads it when it wakes up: at the last known end of the lease, and at least every two seconds.
//! An unreadable page counts as an expired lease.
//!
//! The process itself starts through a gate, a shell that reads the page once more immediately
//! before it becomes the task's program, inside the process group that the watchdog kills. If this
//! program hangs while it starts the process, then either the watchdog is alive and kills the
//! process, or the gate refuses to start it.
//!
//! The clock is `/proc/uptime`, which includes the time that the machine sleeps (`CLOCK_BOOTTIME`).
//! Nothing runs during that time, so an expired lease is noticed within two seconds after it. If a
//! host suspends a virtual machine and hides that from its clocks, the watchdog cannot detect it.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a part of the production implementation, which uses the operating system directly"
)]

use crate::clock::Instant;
use crate::processes::{Command, KillTrigger};
use crate::real::boot_time;
use crate::real::processes::signal_group;
use rustix::fs::MemfdFlags;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Duration;

/// A function for both scripts. `left` sets `$left` to the remaining time of the lease in `$page`,
/// in hundredths of a second; 0 if the page cannot be read. The page contains the end twice: if the
/// two values differ, it was read during a write.
const LEFT: &str = r#"
left() { left=0; tries=0
while read -r end again _ <"$page" && read -r up _ </proc/uptime; do
  if [ "$end" = "$again" ]; then part=${up#*.}; left=$((end - early - ${up%.*} * 100 - ${part#0})); return; fi
  tries=$((tries+1)); [ $tries -lt 1000 ] || return
done; }
"#;
/// The watchdog script. It ignores the signals to its process group, prints a line when it is
/// ready, and kills the process group when its pipe closes or, with the argument `lease`, when the
/// lease has expired. `$cgroup` is the cgroup of the task, and `$own` that of the watchdogs;
/// both may be empty. The watchdog has a separate cgroup for two reasons: it does not count
/// as part of the task, and no service manager kills it while the task survives.
const WATCHDOG: &str = r#"exec 3<&2 2>/dev/null; page=/proc/self/fd/3; tie=$1; cgroup=$2; own=$3; shift 3
trap '' TERM HUP INT QUIT USR1 USR2
[ -z "$own" ] || echo 0 >"$own/cgroup.procs"
sweep() { [ -n "$cgroup" ] || return; echo 1 >"$cgroup/cgroup.kill"; n=0
while [ $n -lt 1000 ] && read -r pid <"$cgroup/cgroup.procs"; do n=$((n+1))
  while read -r pid; do kill -KILL "$pid"; done <"$cgroup/cgroup.procs"
done; }
finish() { n=0
while [ $# -gt 0 ] && [ $n -lt 20 ] && ! "$@" </dev/null >/dev/null 2>&1; do n=$((n+1)); sleep 0.1; done
sweep; kill -KILL 0; }
watch() { while left; [ $left -gt 0 ]; do
  [ $left -lt 200 ] || left=200
  part=$((left % 100)); [ $part -ge 10 ] || part=0$part
  sleep $((left / 100)).$part || sleep 1
done; finish "$@"; }
[ "$tie" != lease ] || watch "$@" &
echo; read -r _; finish "$@""#;
/// The gate script: becomes the program in its arguments if the lease on its stdin has not expired.
const GATE: &str =
    r#"page=/proc/self/fd/0; left; [ $left -gt 0 ] || exit 125; exec "$@" </dev/null"#;
/// `PATH` of the watchdogs.
pub(super) const WATCHDOG_PATH: &str =
    "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Length of a page's text, characters.
const PAGE_LEN: usize = 48;

/// Shared memory with the end of the lease.
#[derive(Debug)]
pub(super) struct LeasePage(File);

impl LeasePage {
    /// A page with an expired lease.
    pub(super) fn new() -> io::Result<Self> {
        let page = LeasePage(File::from(rustix::fs::memfd_create(
            "lease",
            MemfdFlags::CLOEXEC,
        )?));
        page.write(0)?;
        Ok(page)
    }

    /// Sets the end of the lease to `until`, on a clock whose origin is [`boot_time`] = `origin`.
    pub(super) fn set(&self, until: Instant, origin: Duration) -> io::Result<()> {
        // Read the uptime before the clock: if this program is suspended in between, the lease only
        // becomes shorter.
        let up = uptime()?;
        let left = origin.saturating_add(until.0).saturating_sub(boot_time());
        self.write(up.saturating_add(left).as_millis() / 10)
    }

    /// Overwrites the end of the lease, in hundredths of a second of `/proc/uptime`.
    fn write(&self, end: u128) -> io::Result<()> {
        let text = format!("{:<1$}\n", format!("{end} {end}"), PAGE_LEN);
        self.0.write_all_at(text.as_bytes(), 0)
    }

    /// A file descriptor for a child process.
    pub(super) fn share(&self) -> io::Result<Stdio> {
        Ok(self.0.try_clone()?.into())
    }
}

/// Time since boot, as shells can read it. (In some containers it differs from the clock.)
fn uptime() -> io::Result<Duration> {
    let text = fs::read_to_string("/proc/uptime")?;
    let seconds = text.split(' ').next().and_then(|up| up.parse().ok());
    seconds
        .and_then(|up| Duration::try_from_secs_f64(up).ok())
        .ok_or_else(|| io::Error::other("cannot parse /proc/uptime"))
}

/// [`LEFT`] for the lease of `command`. A shell variable could change the task's environment.
fn left_function(command: &Command) -> String {
    let early_ms = match command.kill_with {
        KillTrigger::Lease { early_ms } => early_ms,
        KillTrigger::None | KillTrigger::Program => 0,
    };
    LEFT.replace("early", &early_ms.div_ceil(10).to_string())
}

/// Starts a watchdog for `command`, and waits until it is ready.
/// With a page it also watches the lease. `groups` are the cgroups of the task and of the
/// watchdogs.
pub(super) fn start(
    command: &Command,
    page: Option<&LeasePage>,
    groups: Option<(PathBuf, PathBuf)>,
) -> io::Result<Child> {
    let mut guard = std::process::Command::new("/bin/sh");
    let tie = if page.is_some() { "lease" } else { "program" };
    let (cgroup, own) = groups.unwrap_or_default();
    guard.args(["-c", &(left_function(command) + WATCHDOG), "guard", tie]);
    guard.args([cgroup, own]);
    guard.args(&command.cleanup);
    guard
        .env_clear()
        .env("PATH", WATCHDOG_PATH)
        .process_group(0);
    guard
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(page.map_or_else(|| Ok(Stdio::null()), LeasePage::share)?);
    let mut guard = guard.spawn()?;
    // Taking stdout closes this end of the pipe: a watchdog needs one file descriptor, not two.
    let ready = match guard.stdout.take() {
        Some(mut stdout) => stdout.read_exact(&mut [0]),
        None => Err(io::ErrorKind::BrokenPipe.into()),
    };
    match ready {
        Ok(()) => Ok(guard),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && page.is_some() => {
            kill(guard);
            Err(io::Error::other("its lease has expired"))
        }
        Err(error) => {
            kill(guard);
            Err(error)
        }
    }
}

/// Puts the gate in front of the command `argv`, for a process whose stdin is a page.
pub(super) fn with_gate(command: &Command, argv: &[String]) -> Vec<String> {
    let shell = ["/bin/sh", "-c", &(left_function(command) + GATE), "gate"].map(str::to_owned);
    shell.into_iter().chain(argv.iter().cloned()).collect()
}

/// Kills a watchdog and what is left of its process group.
pub(super) fn kill(mut guard: Child) {
    // The process was not awaited yet, so its id cannot have been reused.
    drop(signal_group(guard.id(), rustix::process::Signal::KILL));
    drop(guard.kill());
    drop(guard.wait());
}
