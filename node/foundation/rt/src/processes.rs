//! The processes of tasks: start, signal, wait, and find again.
//!
//! [`ProcessId`] identifies a process permanently; the operating system reuses its own process ids.
//! Each process carries a marker, by which a restarted worker finds the processes that it had
//! started. A simulated implementation can produce exit codes, hangs, slow starts and out-of-memory
//! kills.

use super::clock::Instant;
use super::net::BoxFuture;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// A process id that is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId {
    /// The operating system's process id.
    pub pid: u32,
    pub group: u32,
    /// Start time, clock ticks since the machine booted.
    pub started: u64,
    /// Identifies the boot of the machine: a checksum.
    pub boot: u64,
}

impl fmt::Display for ProcessId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ProcessId {
            pid,
            group,
            started,
            boot,
        } = self;
        write!(out, "{pid}.{group}.{started}.{boot:016x}")
    }
}

impl FromStr for ProcessId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const BAD: &str = "not a process id";
        let words: Vec<&str> = text.split('.').collect();
        let [pid, group, started, boot] = words[..] else {
            return Err(BAD);
        };
        Ok(ProcessId {
            pid: pid.parse().map_err(|_| BAD)?,
            group: group.parse().map_err(|_| BAD)?,
            started: started.parse().map_err(|_| BAD)?,
            boot: u64::from_str_radix(boot, 16).map_err(|_| BAD)?,
        })
    }
}

/// A process to start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Command {
    pub argv: Vec<String>,
    /// The complete environment, except for the marker.
    pub env: BTreeMap<String, String>,
    /// Working directory; the worker's own by default.
    pub working_dir: Option<PathBuf>,
    /// File to which stdout is appended; discarded by default.
    pub stdout: Option<PathBuf>,
    /// File to which stderr is appended; discarded by default.
    pub stderr: Option<PathBuf>,
    /// Marker by which the process is found again; none if empty.
    pub mark: String,
    /// When the process is killed automatically.
    pub kill_with: KillTrigger,
    /// A command that ends what a tied process has started outside of its process group (a
    /// container). The watchdog retries it until it succeeds. None if empty.
    pub cleanup: Vec<String>,
    /// Limits for the process and all its children.
    pub limits: Limits,
    /// Where the end of a process with a marker is recorded, if it may outlive this program. See
    /// [`ExitInfo::from_record`].
    pub exit_file: Option<PathBuf>,
}

/// When a process is killed automatically, without a signal from the worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KillTrigger {
    /// Never: it continues when the worker ends.
    #[default]
    None,
    /// When the program that started it has ended, for whatever reason.
    Program,
    /// When that program has ended, or `early_ms` before the lease expires
    /// ([`ProcessesDriver::lease`]), even if the program hangs.
    Lease { early_ms: u64 },
}

/// Resource limits; zero: unlimited. If the host cannot enforce them, the process runs without
/// limits, and a warning is logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// CPU, thousandths of a core.
    pub cpu_milli: u64,
    /// Memory, bytes.
    pub memory_bytes: u64,
}

/// A signal to a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// SIGTERM.
    Term,
    /// The signal with this number, for a graceful stop.
    Other(i32),
    /// SIGKILL.
    Kill,
}

/// How a process ended. All fields are unset if this program did not start it and so cannot know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExitInfo {
    pub code: Option<i32>,
    /// The signal that killed it.
    pub signal: Option<i32>,
    /// Whether it was killed because it exceeded its memory limit.
    pub oom: bool,
    /// Whether all its descendants have certainly ended. Otherwise, processes with its marker may
    /// be left.
    pub all_ended: bool,
}

impl ExitInfo {
    /// The text of an exit file for the process with this marker.
    #[cfg(target_os = "linux")]
    pub(crate) fn to_record(self, mark: &str) -> String {
        let number =
            |number: Option<i32>| number.map_or("-".to_owned(), |number| number.to_string());
        format!("{} {} {mark}\n", number(self.code), number(self.signal))
    }

    /// Reads an exit file. None if it is incomplete, or about a process with another marker.
    pub fn from_record(text: &str, mark: &str) -> Option<ExitInfo> {
        let (code, rest) = text.strip_suffix('\n')?.split_once(' ')?;
        let (signal, recorded) = rest.split_once(' ')?;
        (recorded == mark).then(|| ExitInfo {
            code: code.parse().ok(),
            signal: signal.parse().ok(),
            ..ExitInfo::default()
        })
    }
}

/// A process with a marker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkedProcess {
    pub process: ProcessId,
    pub mark: String,
}

/// What a process and its descendants use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// CPU time since the start, with that of children that have ended.
    pub cpu_ms: u64,
    /// Resident memory. Files and shared memory count only for the process that has most of them.
    pub memory_bytes: u64,
    pub processes: u64,
}

/// Processes that [`ProcessesDriver::freeze`] has suspended. Dropping this thaws them.
pub trait Frozen: Send {
    /// The time until they thaw by themselves.
    fn time_left(&self) -> Duration;
    /// Thaws them. An error means that they may have run before; `TimedOut` if due to the limit.
    fn thaw(self: Box<Self>) -> io::Result<()>;
}

pub type Freezing = BoxFuture<'static, io::Result<Box<dyn Frozen>>>;

/// Implementation of the processes.
pub trait ProcessesDriver: Send + Sync {
    /// Starts a process in its own process group. After an error there is no process.
    fn start(&self, command: Command) -> BoxFuture<'static, io::Result<ProcessId>>;
    /// Sets the end of the lease to `until`; replaces the earlier value. Processes tied to the
    /// lease are killed then. Before the first call there is no lease.
    fn lease(&self, until: Instant) -> io::Result<()>;
    /// Signals a process and its process group. `Kill` also kills all its descendants, as far as
    /// the host can find them. If the process has ended, does nothing.
    fn signal(&self, process: ProcessId, signal: Signal) -> io::Result<()>;
    /// Waits until the process has ended, and kills what it left behind, as far as the host can
    /// find it. After a stop signal it first waits for the other processes that got the signal,
    /// until [`Signal::Kill`].
    fn wait(&self, process: ProcessId) -> BoxFuture<'static, ExitInfo>;
    /// All processes whose marker begins with `prefix`. The prefix must include the marker's last
    /// character that is not a letter, digit, `-`, `_` or `.`. The first process with a marker is
    /// the one that was started with it; the others are its descendants.
    fn marked(&self, prefix: &str) -> BoxFuture<'static, io::Result<Vec<MarkedProcess>>>;
    /// Kills the descendants of a process, whichever cgroups and variables they have.
    fn kill_descendants(&self, _root: ProcessId) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
    /// Suspends the processes whose markers begin with one of `prefixes`, and their descendants.
    /// They thaw after `limit` at the latest, even if this program hangs or dies. The caller must
    /// not start such processes meanwhile.
    fn freeze(&self, _prefixes: Vec<String>, _limit: Duration) -> Freezing {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
    /// Thaws the cgroups with such markers that an earlier run of this program has left frozen.
    fn thaw_all(&self, _prefix: String) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(async { Ok(()) })
    }
    /// The usage of those of `roots` that can be measured.
    fn usage(
        &self,
        _roots: Vec<ProcessId>,
    ) -> BoxFuture<'static, io::Result<BTreeMap<ProcessId, Usage>>> {
        Box::pin(async { Ok(BTreeMap::new()) })
    }
}

pub type Processes = Arc<dyn ProcessesDriver>;
