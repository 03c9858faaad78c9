//! The worker's side of a device process.

use crate::process::RUN_DEVICE;
use crate::protocol::{DeviceOptions, Paths, Request, Response, States, receive, send};
use base::sync::lock;
use rt::Stream;
use rt::real::{TaskFence, unix_net};
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, io};
use tokio::io::BufReader;
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};

/// By default glibc would keep the buffers of a burst of writes, in each volume's process.
const RETURN_BUFFERS: (&str, &str) = ("MALLOC_MMAP_THRESHOLD_", "131072");
const CONNECT_INTERVAL: Duration = Duration::from_millis(20);
/// The limit for each step of cleaning up. None of them waits for a quorum.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Dropping it leaves the process running.
pub struct DeviceHandle {
    options: DeviceOptions,
    tasks: Mutex<Vec<String>>,
    /// Once it is set, the paths may belong to the next device of this volume.
    aborted: OnceCell<()>,
}

impl DeviceHandle {
    /// Replaces whatever is at the paths. Does not wait for the mount.
    pub async fn start(options: DeviceOptions) -> io::Result<Self> {
        clean_up(&options.paths).await?;
        options
            .paths
            .device()
            .start(RUN_DEVICE, &options, &[RETURN_BUFFERS])
            .await?;
        Ok(Self::new(options))
    }

    /// The process that an earlier run of the worker has started. Cleans up after a dead one.
    pub async fn find(paths: &Paths) -> io::Result<Option<Self>> {
        let options = paths.device().options()?;
        if options.is_none()
            && let Err(error) = clean_up(paths).await
        {
            tracing::warn!(mount = %paths.mount.display(), %error, "cannot clean up a device");
        }
        Ok(options.map(Self::new))
    }

    pub fn options(&self) -> &DeviceOptions {
        &self.options
    }

    pub async fn watch(&self) -> io::Result<States> {
        self.request(Request::Watch).await.map(States)
    }

    /// Replaces the prefixes of the markers of those processes that the lease applies to.
    pub async fn set_tasks(&self, tasks: Vec<String>) -> io::Result<()> {
        lock(&self.tasks).clone_from(&tasks);
        self.call(Request::SetTasks(tasks)).await
    }

    /// Commits all that the tasks have written. Waits for a quorum without limit.
    pub async fn sync(&self) -> io::Result<()> {
        self.call(Request::Sync).await
    }

    /// Why the file system is smaller than its volume. None also if the process has exited.
    pub async fn growth_error(&self) -> Option<String> {
        let mut stream = self.request(Request::CheckGrowth).await.ok()?;
        receive::<Response>(&mut stream).await.ok()?.err()
    }

    /// Syncs, unmounts and ends the lease. Waits for a quorum without limit.
    pub async fn detach(&self) -> io::Result<()> {
        self.call(Request::Detach).await
    }

    /// A power cut for the volume and its tasks. Needs no help from the process.
    pub async fn abort(&self) {
        let aborting = || async {
            // The process and its guard may both have died while the tasks were frozen.
            let killed = TaskFence::new().and_then(|mut fence| fence.kill(&lock(&self.tasks)));
            if let Err(error) = clean_up(&self.options.paths).await.and(killed) {
                tracing::warn!(group = %self.options.group, %error, "cannot clean up a device");
            }
        };
        self.aborted.get_or_init(aborting).await;
    }

    fn new(options: DeviceOptions) -> Self {
        DeviceHandle {
            options,
            tasks: Mutex::default(),
            aborted: OnceCell::new(),
        }
    }

    async fn call(&self, request: Request) -> io::Result<()> {
        let response: Response = receive(&mut self.request(request).await?).await?;
        response.map_err(io::Error::other)
    }

    async fn request(&self, request: Request) -> io::Result<BufReader<Stream>> {
        let paths = &self.options.paths;
        while !self.aborted.initialized() && paths.device().pid()?.is_some() {
            // A new process listens a moment after it has taken its lock.
            if let Ok(mut stream) = unix_net().connect(&paths.socket()).await {
                send(&mut stream, &request).await?;
                return Ok(BufReader::new(stream));
            }
            sleep(CONNECT_INTERVAL).await;
        }
        Err(io::Error::other("its device process has exited"))
    }
}

/// Starts a process that serves only this connection, and ends with it.
pub(crate) async fn start_and_connect(
    subcommand: &str,
    options: &impl serde::Serialize,
    paths: &Paths,
) -> io::Result<BufReader<Stream>> {
    let daemon = paths.device();
    daemon.start(subcommand, options, &[]).await?;

    // It listens a moment after it has taken its lock.
    loop {
        if let Ok(stream) = unix_net().connect(&paths.socket()).await {
            return Ok(BufReader::new(stream));
        }
        if daemon.pid()?.is_none() {
            return Err(io::Error::other(format!("`{subcommand}` has exited")));
        }
        sleep(CONNECT_INTERVAL).await;
    }
}

pub(crate) async fn clean_up(paths: &Paths) -> io::Result<()> {
    if !paths.runtime.try_exists()? {
        return Ok(());
    }
    paths.device().stop(Duration::ZERO).await?;
    // A late guard would kill the tasks of the next device.
    paths.guard().stop(CLEANUP_TIMEOUT).await?;
    if let Err(error) = timeout(CLEANUP_TIMEOUT, paths.unmount()).await? {
        // Stray files in the mount point must not keep the volume from being mounted.
        tracing::warn!(%error, "cannot remove a mount point");
    }
    fs::remove_dir_all(&paths.runtime)
}
