//! Processes that outlive the worker. Each holds a POSIX lock on a file. The kernel reports who
//! holds it, so unlike a PID file it is never stale, and it also finds a process that hangs.

use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::process::{self, FlockType, Pid, Signal, WaitOptions};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::{self, File};
use std::io;
use std::mem::ManuallyDrop;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

/// The running binary, even if an upgrade has replaced its file.
const PROGRAM: &str = "/proc/self/exe";
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const START_TIMEOUT: Duration = Duration::from_secs(30);
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The process that holds a lock file, if there is one.
#[derive(Clone, Debug)]
pub struct Daemon {
    pub lock_file: PathBuf,
}

impl Daemon {
    /// Runs `seaworthy SUBCOMMAND OPTIONS`, and waits until it has called [`Daemon::lock`].
    pub async fn start(
        &self,
        subcommand: &str,
        options: &impl Serialize,
        variables: &[(&str, &str)],
    ) -> io::Result<Child> {
        let mut child = Command::new(PROGRAM)
            .arg0("seaworthy")
            .arg(subcommand)
            .arg(serde_json::to_string(options)?)
            .env_clear()
            .envs(variables.iter().copied())
            .current_dir("/")
            .process_group(0) // Ctrl-C is for the worker.
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let locking = async {
            while self.pid()? != pid {
                if let Some(status) = child.try_wait()? {
                    let message = format!("`{subcommand}` failed ({status}): see the worker's log");
                    return Err(io::Error::other(message));
                }
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        let locked = timeout(START_TIMEOUT, locking).await;
        if let Err(error) = locked.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            child.start_kill().ok(); // It may have exited.
            return Err(error);
        }
        Ok(child)
    }

    /// Makes this process the daemon. It must call no other method: closing any descriptor of the
    /// file would release the lock.
    pub fn lock(&self) -> io::Result<DaemonLock> {
        let dir = self.lock_file.parent().unwrap_or(Path::new("/"));
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)?;
        let file = File::create(&self.lock_file)?;
        fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|error| {
            io::Error::other(format!("cannot lock {}: {error}", self.lock_file.display()))
        })?;
        Ok(DaemonLock(ManuallyDrop::new(file)))
    }

    pub fn pid(&self) -> io::Result<Option<Pid>> {
        let file = match File::open(&self.lock_file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let lock = process::fcntl_getlk(&file, &FlockType::WriteLock.into())?;
        Ok(lock.and_then(|lock| lock.pid))
    }

    /// The options with which it was started. `None` if it does not run.
    pub fn options<T: DeserializeOwned>(&self) -> io::Result<Option<T>> {
        let Some(pid) = self.pid()? else {
            return Ok(None);
        };
        let arguments = fs::read_to_string(format!("/proc/{}/cmdline", pid.as_raw_nonzero()))?;
        let options = arguments.split('\0').nth(2);
        Ok(options.and_then(|json| serde_json::from_str(json).ok()))
    }

    /// Whether it runs the same binary as this process.
    pub fn runs_this_binary(&self) -> io::Result<bool> {
        let Some(pid) = self.pid()? else {
            return Ok(false);
        };
        let identity = |path: &str| fs::metadata(path).map(|file| (file.dev(), file.ino()));
        Ok(identity(PROGRAM)? == identity(&format!("/proc/{}/exe", pid.as_raw_nonzero()))?)
    }

    /// Sends SIGTERM, and SIGKILL after `grace`. Waits until it has exited.
    pub async fn stop(&self, grace: Duration) -> io::Result<()> {
        let Some(pid) = self.pid()? else {
            return Ok(());
        };
        for (signal, limit) in [(Signal::TERM, grace), (Signal::KILL, KILL_TIMEOUT)] {
            process::kill_process(pid, signal).ok(); // It may have just exited.
            if let Ok(released) = timeout(limit, self.released_by(pid)).await {
                return released;
            }
        }
        let message = format!("process {} does not exit", pid.as_raw_nonzero());
        Err(io::Error::other(message))
    }

    async fn released_by(&self, pid: Pid) -> io::Result<()> {
        // A worker that has restarted in its own process is still the parent, and must reap it.
        let is_exiting = || matches!(process::waitpid(Some(pid), WaitOptions::NOHANG), Ok(None));
        while self.pid()? == Some(pid) || is_exiting() {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Only the exit of the daemon releases it, because its successor needs its other files, too.
pub struct DaemonLock(ManuallyDrop<File>);

impl DaemonLock {
    /// Completes when the file is deleted. The daemon must then exit, as no worker could find it.
    pub async fn removed(&self) {
        while !self.0.metadata().is_ok_and(|file| file.nlink() == 0) {
            sleep(REMOVAL_POLL_INTERVAL).await;
        }
    }
}

/// Prepares a process on which the kernel depends to write dirty pages. It must neither wait for
/// those pages when it allocates or writes, nor be chosen by the OOM killer. Call this before the
/// first thread starts, because threads inherit the flag.
pub fn prepare_process(name: &str, ends_with_parent: bool) {
    fs::write("/proc/self/comm", name).ok(); // Only for people, who would see `exe`.
    if ends_with_parent {
        // It fails only for invalid signals.
        process::set_parent_process_death_signal(Some(Signal::KILL)).ok();
    }
    let spared = fs::write("/proc/self/oom_score_adj", "-1000");
    let flusher = process::configure_io_flusher_behavior(true).map_err(io::Error::from);
    if let Err(error) = spared.and(flusher) {
        tracing::warn!(
            process = name, %error,
            "volumes may stall when memory is short: this needs CAP_SYS_RESOURCE and Linux 5.6"
        );
    }
}
