//! The device process: attaches a volume, mounts it, and enforces its lease on the tasks.

use crate::guard::{HEARTBEAT_INTERVAL, Notice, RUN_GUARD};
use crate::protocol::{DeviceOptions, Paths, Request, Response, State, receive, send};
use crate::{filesystem, fuse};
use base::sync::lock;
use device::{Device, Lease};
use rt::net::Listener;
use rt::real::{TaskFence, unix_net};
use rt::{Env, Stream};
use rustix::fs::{Mode, OFlags};
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::BufReader;
use tokio::process::{Child, ChildStdin};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

/// The first argument of a device process. Its [`DeviceOptions`] follow as JSON.
pub const RUN_DEVICE: &str = "run-device";
/// The reason in [`State::Ended`] after an orderly end.
const DETACHED: &str = "it was detached";
const FREEZE_INTERVAL: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const GROW_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The worker's head start, so that it does not count the end of the tasks as their failure.
const REPORT_DELAY: Duration = Duration::from_millis(50);
/// How long others may keep an unmounted file system busy. It was synced, so giving up only leaves
/// a journal to replay.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// What the connections of workers share with the mount.
struct Shared {
    options: DeviceOptions,
    state: watch::Sender<State>,
    tasks: Mutex<Vec<String>>,
    growth_error: Mutex<Option<String>>,
    /// Closing it makes the guard kill the tasks and unmount.
    guard: tokio::sync::Mutex<Option<ChildStdin>>,
    detach: Notify,
}

/// Runs a device until it is detached or fails. The process must exit then, which aborts FUSE.
pub async fn run_device(env: &Env, options: DeviceOptions) -> io::Result<()> {
    let own_lock = options.paths.device().lock()?;
    let listener = unix_net().listen(&options.paths.socket()).await?;
    let mut fence = TaskFence::new()?;
    let mut guard = options
        .paths
        .guard()
        .start(RUN_GUARD, &options, &[])
        .await?;
    let shared = Arc::new(Shared {
        options,
        state: watch::Sender::new(State::Attaching),
        tasks: Mutex::default(),
        growth_error: Mutex::default(),
        guard: tokio::sync::Mutex::new(guard.stdin.take()),
        detach: Notify::new(),
    });
    tokio::spawn(accept(listener, Arc::clone(&shared)));
    let result = tokio::select! {
        biased; // An orderly end counts.
        result = shared.run(env, &mut fence, &mut guard) => result,
        () = own_lock.removed() => Err(io::Error::other("its lock file was deleted")),
        () = shared.blocks_shutdown() => Err(io::Error::other("it had no quorum at shutdown")),
        never = shared.send_heartbeats() => match never {},
    };
    fence.freeze(&lock(&shared.tasks)).ok(); // They are killed in any case.
    shared.publish(State::Ended(match &result {
        Ok(()) => DETACHED.to_owned(),
        Err(error) => error.to_string(),
    }));
    sleep(REPORT_DELAY).await;
    let killed = fence.kill(&lock(&shared.tasks));
    result.and(killed)
}

impl Shared {
    async fn run(&self, env: &Env, fence: &mut TaskFence, guard: &mut Child) -> io::Result<()> {
        let paths = &self.options.paths;
        let config = self.options.device_config();
        let device = tokio::select! {
            biased; // A device that is attached must be detached.
            attached = Device::attach(env, config) => attached.map_err(io::Error::other)?,
            () = self.detach.notified() => return Ok(()),
        };
        tracing::debug!(group = %self.options.group, epoch = device.epoch(), "attached");
        let mut server = tokio::select! {
            biased; // The I/O of an ended device never completes.
            error = ended(&device) => return Err(error),
            server = mount(&device, paths) => server?,
        };
        let pin = pin_mount(paths)?;
        self.tell_guard(&Notice::Mounted).await?;
        let serving = async {
            tokio::select! {
                biased; // Failures first.
                _ = &mut server.ended => return Err(io::Error::other("its device was aborted")),
                _ = guard.wait() => return Err(io::Error::other("its guard process has exited")),
                () = self.detach.notified() => {}
                never = follow_size(&device, paths, &self.growth_error) => match never {},
            }
            filesystem::sync(&paths.mount).await?;
            drop(ManuallyDrop::into_inner(pin));
            *self.guard.lock().await = None;
            guard.wait().await?;
            if timeout(RELEASE_TIMEOUT, &mut server.ended).await.is_err() {
                tracing::debug!("the file system is still in use");
            }
            Ok(())
        };
        tokio::select! {
            biased; // The lease is urgent.
            failed = self.enforce_lease(&device, fence) => match failed? {},
            unmounted = serving => unmounted?,
        }
        device.detach().await.map_err(io::Error::other)
    }

    async fn enforce_lease(&self, device: &Device, fence: &mut TaskFence) -> io::Result<!> {
        let mut leases = device.lease();
        loop {
            let lease = *leases.borrow_and_update();
            match lease {
                Lease::Held => {
                    fence.thaw()?;
                    self.publish(State::Mounted);
                    leases.changed().await.map_err(io::Error::other)?;
                }
                Lease::Expired => {
                    fence.freeze(&lock(&self.tasks))?;
                    self.publish(State::Frozen);
                    sleep(FREEZE_INTERVAL).await;
                }
                Lease::Ended(error) => return Err(io::Error::other(error)),
            }
        }
    }

    /// Completes if the machine shuts down while I/O is stuck: systemd would wait for the unmount.
    async fn blocks_shutdown(&self) {
        loop {
            sleep(2 * POLL_INTERVAL).await;
            let is_stuck = *self.state.borrow() != State::Mounted;
            if is_stuck && filesystem::is_shutting_down().await {
                return;
            }
        }
    }

    /// Must share a task with `enforce_lease`, whose progress it proves.
    async fn send_heartbeats(&self) -> ! {
        loop {
            self.tell_guard(&Notice::Heartbeat).await.ok(); // `run` notices the guard's exit.
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    fn publish(&self, state: State) {
        if *self.state.borrow() != state {
            let mount = self.options.paths.mount.display();
            tracing::info!(%mount, ?state, "replicated volume");
            self.state.send_replace(state);
        }
    }

    async fn tell_guard(&self, notice: &Notice) -> io::Result<()> {
        let mut pipe = self.guard.lock().await;
        send(
            pipe.as_mut().ok_or_else(|| io::Error::other(DETACHED))?,
            notice,
        )
        .await
    }

    async fn serve(&self, stream: Stream) -> io::Result<()> {
        let (mut stream, mut states) = (BufReader::new(stream), self.state.subscribe());
        let request = receive(&mut stream).await?;
        tracing::debug!(group = %self.options.group, ?request, "request to a device");
        let result = match request {
            Request::Watch => loop {
                let state = states.borrow_and_update().clone();
                send(&mut stream, &state).await?;
                tokio::select! {
                    biased; // A worker that is gone needs no state.
                    _ = receive::<Request>(&mut stream) => return Ok(()),
                    _ = states.changed() => {}
                }
            },
            Request::SetTasks(tasks) => self.set_tasks(tasks).await,
            Request::Sync => self.sync().await,
            Request::CheckGrowth => {
                let error = lock(&self.growth_error).clone();
                error.map_or(Ok(()), |error| Err(io::Error::other(error)))
            }
            Request::Detach => {
                self.detach.notify_one();
                let end = states.wait_for(|state| matches!(state, State::Ended(_)));
                match &*end.await.map_err(io::Error::other)? {
                    State::Ended(why) if why != DETACHED => Err(io::Error::other(why.clone())),
                    _ => Ok(()),
                }
            }
        };
        let response: Response = result.map_err(|error| error.to_string());
        send(&mut stream, &response).await
    }

    /// Older kernels do not report the errors of `syncfs`, but an ended device blocks it.
    async fn sync(&self) -> io::Result<()> {
        filesystem::sync(&self.options.paths.mount).await?;
        match *self.state.borrow() {
            State::Mounted | State::Frozen => Ok(()),
            State::Attaching | State::Ended(_) => Err(io::Error::other("it is not mounted")),
        }
    }

    async fn set_tasks(&self, tasks: Vec<String>) -> io::Result<()> {
        if let State::Ended(why) = &*self.state.borrow() {
            return Err(io::Error::other(why.clone()));
        }
        lock(&self.tasks).clone_from(&tasks);
        self.tell_guard(&Notice::Tasks(tasks)).await
    }
}

async fn accept(mut listener: Box<dyn Listener>, shared: Arc<Shared>) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        let shared = Arc::clone(&shared);
        tokio::spawn(async move { shared.serve(stream).await });
    }
}

pub(crate) async fn ended(device: &Device) -> io::Error {
    let mut leases = device.lease();
    loop {
        if let Lease::Ended(error) = *leases.borrow_and_update() {
            return io::Error::other(error);
        }
        if let Err(closed) = leases.changed().await {
            return io::Error::other(closed);
        }
    }
}

async fn mount(device: &Device, paths: &Paths) -> io::Result<fuse::Server> {
    let server = fuse::serve(device.clone(), &paths.image())?;
    // The log decides, never the contents: a corrupt superblock must not lead to a new file system.
    if device.is_formatted() {
        filesystem::mount(&paths.image(), &paths.mount).await?;
    } else {
        // An earlier attempt may have been interrupted.
        device
            .discard(0, device.size_bytes())
            .await
            .map_err(io::Error::other)?;
        filesystem::format_and_mount(&paths.image(), &paths.mount).await?;
        device.mark_formatted().await.map_err(io::Error::other)?;
    }
    if !server.has_flushed.load(Ordering::SeqCst) {
        return Err(io::Error::other(
            "this kernel's loop device drops flushes, which would lose data",
        ));
    }
    Ok(server)
}

/// If a whole mount namespace is killed, as that of a container, its last process unmounts ext4.
/// The kernel does that before it releases the files of that process, so this one would wait for
/// itself for ever. An open descriptor defers the unmount until `/dev/fuse` is closed. Closing it
/// earlier is safe only while the guard holds the mount, too.
pub(crate) fn pin_mount(paths: &Paths) -> io::Result<ManuallyDrop<OwnedFd>> {
    let pin = rustix::fs::open(&paths.mount, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    Ok(ManuallyDrop::new(pin))
}

/// Also checks after each mount: the volume may have grown while it was detached.
async fn follow_size(device: &Device, paths: &Paths, failure: &Mutex<Option<String>>) -> ! {
    let mut grown_bytes = 0;
    loop {
        let size_bytes = device.size_bytes();
        if size_bytes > grown_bytes {
            let grown = filesystem::grow(&paths.image(), &paths.mount).await;
            *lock(failure) = grown.as_ref().err().map(ToString::to_string);
            match grown {
                Ok(()) => grown_bytes = size_bytes,
                Err(error) => {
                    let mount = paths.mount.display();
                    tracing::error!(%mount, %error, "cannot grow the file system");
                    sleep(GROW_RETRY_INTERVAL).await;
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
