//! Crash-consistent exports: archives of several volumes at one point in time.
//!
//! A session collects volumes, and its first read takes the snapshot:
//!
//! 1. A first pass fills a staging copy (`spool`) for each `archive`, while the tasks run.
//! 2. The `gate` closes for new processes, and the health checks of the `writers` are suspended.
//! 3. The writers are frozen, a final pass completes the copies, and the writers are thawed.
//! 4. The client reads the copies at its own pace.
//!
//! A dump needs none of this: it is read twice, and must not differ. Replicated volumes need no
//! freeze either: the storage process makes images of them. Only together with a local volume, or
//! if that fails, do they take the steps above.
//!
//! A client never holds a freeze, and sessions are only in memory.

mod archive;
pub(crate) mod gate;
mod spool;
pub(crate) mod writers;

use crate::files::size_limit::SizeLimits;
use crate::mounts::{Hold, Images, Mounts};
use crate::task::types::millis;
use crate::transfer::{api_error, interrupted};
use archive::Archive;
use base::error::{Code, Error};
use base::sync::lock;
use base::types::TaskId;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use gate::Dirs;
use rt::io_thread::IoThreads;
use rt::{Clock, Env, Instant, IoThread, TaskGroup};
use spool::{Check, Spool};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use worker_protocol::assignment::Attachment;
use worker_protocol::volume::{Progress, Read, Snapshot};
use writers::Writers;

/// One more replaces the longest idle session that has no work in progress.
const SESSIONS_MAX: usize = 32;
/// The same for each volume, so that the abandoned exports of one cannot block the others.
const VOLUME_SESSIONS_MAX: usize = 4;
/// How long a manager's request suspends health checks. It repeats that after each read.
const SUSPENSION: Duration = Duration::from_secs(5);
/// A read returns an empty part if the snapshot is not ready within this time.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// A session ends after this time without a request. Uploading one object may take minutes.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// The same before the snapshot is ready, or when another snapshot needs the space.
const WAITING_IDLE_MAX: Duration = Duration::from_secs(30);
/// How often staging copies are checked against the free space.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

type Archives = BTreeMap<String, Archive>;

pub(crate) struct Snapshots {
    clock: Clock,
    tasks: TaskGroup,
    io_threads: IoThreads,
    limits: SizeLimits,
    writers: Writers,
    mounts: Mounts,
    sessions: Mutex<BTreeMap<u64, Arc<Session>>>,
    /// One snapshot at a time: two could have a writer in common, and would prolong each other.
    turn: tokio::sync::Mutex<()>,
}

struct Session {
    id: u64,
    clock: Clock,
    /// The volume directory with which it began.
    first_dir: String,
    is_dump: bool,
    pause_max: Duration,
    last_request: Mutex<Instant>,
    phase: watch::Sender<Phase>,
    io_thread: IoThread,
    /// Locked only on the I/O thread.
    archives: Mutex<Archives>,
    /// Those of its volumes that are replicated.
    replicated: Mutex<BTreeMap<String, Attachment>>,
    /// Their mounts, for as long as the session reads from them.
    holds: Mutex<Vec<Arc<Hold>>>,
    images: Mutex<Option<Arc<Images>>>,
}

#[derive(Clone)]
enum Phase {
    Collecting,
    Copying,
    Freezing,
    Ready {
        pause_ms: u64,
    },
    /// All was read. Requests for the last parts may still be repeated.
    Complete {
        pause_ms: u64,
    },
    Failed(Error),
}

impl Snapshots {
    pub(crate) fn new(
        env: &Env,
        tasks: &TaskGroup,
        limits: SizeLimits,
        writers: Writers,
        mounts: Mounts,
    ) -> Arc<Self> {
        Arc::new(Snapshots {
            clock: env.clock.clone(),
            tasks: tasks.clone(),
            io_threads: env.io_threads.clone(),
            limits,
            writers,
            mounts,
            sessions: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
        })
    }

    pub(crate) fn has(&self, id: u64) -> bool {
        lock(&self.sessions).contains_key(&id)
    }

    /// Adds the volume directory `name` to a session, if its files exist.
    pub(crate) async fn add(
        self: &Arc<Self>,
        name: String,
        replicated: Option<Attachment>,
        request: Snapshot,
    ) -> Result<(), Error> {
        let mounted = self.limits.mount_volume(&name, 0).await;
        mounted.map_err(|error| api_error(&error))?;
        let session = if request.joins {
            self.session(request.session)?
        } else {
            self.open(&name, request)?
        };
        let mut archive = Archive::new(self.limits.dir.clone(), name.clone(), request.is_lost);
        archive.mount = replicated.map(|_| self.mounts.path(&name));
        let adding = session.run(move |session, archives| {
            if !matches!(*session.phase.borrow(), Phase::Collecting) {
                return Err(io::Error::other("the other export has been read already"));
            }
            if let Some(attachment) = replicated {
                lock(&session.replicated).insert(name.clone(), attachment);
            } else {
                archive.packer()?;
            }
            archives.insert(name, archive);
            Ok(())
        });
        adding.await.map_err(|error| api_error(&error))
    }

    pub(crate) async fn read(&self, name: String, read: Read) -> Result<(Progress, Bytes), Error> {
        let session = self.session(read.session)?;
        session.phase.send_if_modified(|phase| {
            let is_first = matches!(phase, Phase::Collecting);
            if is_first {
                *phase = Phase::Copying;
            }
            is_first
        });
        // The manager must learn of a freeze at once, to tell the other workers.
        let is_unchanged: fn(&Phase) -> bool = match *session.phase.borrow() {
            Phase::Freezing => |phase| matches!(phase, Phase::Freezing),
            _ => |phase| matches!(phase, Phase::Copying),
        };
        let waiting = session.wait_while(WAIT_MAX, is_unchanged);
        let pause_ms = match waiting.await {
            Phase::Collecting | Phase::Copying => return Ok(Default::default()),
            Phase::Freezing => {
                let progress = Progress {
                    is_frozen: true,
                    ..Progress::default()
                };
                return Ok((progress, Bytes::new()));
            }
            Phase::Ready { pause_ms } | Phase::Complete { pause_ms } => Some(pause_ms),
            Phase::Failed(error) => return Err(error),
        };
        let dir = name.clone();
        let reading = session.run(move |_, archives| {
            archives
                .get_mut(&dir)
                .ok_or_else(interrupted)?
                .read(read.offset)
        });
        let result = reading.await;
        let images = lock(&session.images).clone();
        if let Some(images) = images.filter(|_| result.is_err())
            && let Some(why) = images.failure(&name).await
        {
            return Err(Error::new(Code::Conflict, why));
        }
        let (progress, part) = result.map_err(|error| api_error(&error))?;
        if progress.is_complete {
            // The client's next snapshot may need the space. `serve` reports a failure.
            session.tidy().await.ok();
        }
        Ok((
            Progress {
                pause_ms,
                ..progress
            },
            part,
        ))
    }

    /// For tasks whose health checks may query a task that is frozen on another worker.
    pub(crate) fn suspend_checks(self: &Arc<Self>, tasks: Vec<TaskId>) {
        let this = Arc::clone(self);
        self.tasks
            .spawn(async move { this.writers.suspend_checks_for(tasks, SUSPENSION).await });
    }

    fn session(&self, id: u64) -> Result<Arc<Session>, Error> {
        let session = lock(&self.sessions).get(&id).cloned();
        let session = session.ok_or_else(|| api_error(&interrupted()))?;
        *lock(&session.last_request) = self.clock.now();
        Ok(session)
    }

    fn open(self: &Arc<Self>, dir: &str, request: Snapshot) -> Result<Arc<Session>, Error> {
        let mut sessions = lock(&self.sessions);
        let of_volume = sessions.values().filter(|session| session.first_dir == dir);
        let is_volume_full = of_volume.count() >= VOLUME_SESSIONS_MAX;
        if is_volume_full || sessions.len() >= SESSIONS_MAX {
            let is_ready =
                |session: &Session| matches!(*session.phase.borrow(), Phase::Ready { .. });
            let spare = sessions.iter().filter(|(_, session)| {
                let is_busy = matches!(*session.phase.borrow(), Phase::Copying | Phase::Freezing);
                let is_in_use = is_ready(session) && session.check_idle(WAITING_IDLE_MAX).is_ok();
                !is_busy && (session.first_dir == dir || !is_volume_full && !is_in_use)
            });
            let (&id, oldest) = spare
                .min_by_key(|(_, session)| (is_ready(session), *lock(&session.last_request)))
                .ok_or_else(|| Error::new(Code::Overloaded, "the worker has too many exports"))?;
            oldest
                .phase
                .send_replace(Phase::Failed(api_error(&interrupted())));
            sessions.remove(&id);
        }
        let session = Arc::new(Session {
            id: request.session,
            clock: self.clock.clone(),
            first_dir: dir.to_owned(),
            is_dump: request.is_dump,
            pause_max: Duration::from_millis(request.pause_max_ms),
            last_request: Mutex::new(self.clock.now()),
            phase: watch::Sender::new(Phase::Collecting),
            io_thread: self.io_threads.open("snapshot"),
            archives: Mutex::default(),
            replicated: Mutex::default(),
            holds: Mutex::default(),
            images: Mutex::default(),
        });
        sessions.insert(request.session, Arc::clone(&session));
        self.tasks
            .spawn(Arc::clone(self).supervise(request.session, Arc::clone(&session)));
        Ok(session)
    }

    async fn supervise(self: Arc<Self>, id: u64, session: Arc<Session>) {
        if let Err(error) = self.serve(&session).await {
            tracing::warn!(%error, "a volume snapshot failed");
            session
                .phase
                .send_replace(Phase::Failed(failure(&error, session.pause_max)));
        }
        session.release().await;
        lock(&session.holds).clear();
        let images = lock(&session.images).take();
        if let Some(images) = images {
            images.unmount().await;
        }
        drop(session);
        self.clock.sleep(IDLE_MAX).await;
        lock(&self.sessions).remove(&id);
    }

    /// Returns when the staging copies are no longer needed, or must give way.
    async fn serve(&self, session: &Arc<Session>) -> io::Result<()> {
        let waiting = session.wait_while(IDLE_MAX, |phase| matches!(phase, Phase::Collecting));
        if !matches!(waiting.await, Phase::Copying) {
            session
                .phase
                .send_replace(Phase::Failed(api_error(&interrupted())));
            return Ok(());
        }
        let pause_ms = if self.take_images(session).await? {
            0
        } else {
            self.take(session).await?
        };
        session.sync_mounts().await?;
        session.phase.send_replace(Phase::Ready { pause_ms });

        let reading = async {
            while !session.tidy().await? {
                if matches!(*session.phase.borrow(), Phase::Failed(_)) {
                    return Ok(()); // It was replaced.
                }
                session.check_idle(IDLE_MAX)?;
                self.clock.sleep(CHECK_INTERVAL).await;
            }
            session.phase.send_replace(Phase::Complete { pause_ms });
            Ok(())
        };
        // An abandoned export must not keep the mount of a volume whose replicas are gone.
        session.while_mounted(reading).await
    }

    /// Mounts the session's replicated volumes. Returns whether their images are the snapshot.
    async fn take_images(&self, session: &Arc<Session>) -> io::Result<bool> {
        // On the I/O thread, so that no volume is still being added.
        let count = session.run(|_, archives| Ok(archives.len())).await?;
        let volumes = lock(&session.replicated).clone();
        for (name, attachment) in &volumes {
            let hold = self.mounts.hold(name, *attachment).await?;
            lock(&session.holds).push(Arc::new(hold));
        }
        if session.is_dump || volumes.is_empty() || volumes.len() < count {
            return Ok(false);
        }
        // The images then also have what was written without an fsync before the backup began.
        session.sync_mounts().await?;
        let mounting = async {
            let images = self.mounts.snapshot_images(&volumes).await?;
            Ok::<_, String>((images.mount(session.id).await?, images))
        };
        let (dirs, images) = match mounting.await {
            Ok(mounted) => mounted,
            Err(error) => {
                tracing::warn!(
                    error,
                    "no images of replicated volumes: copying their files"
                );
                return Ok(false);
            }
        };
        *lock(&session.images) = Some(Arc::new(images));
        lock(&session.holds).clear();
        let opening = session.run(move |_, archives| {
            for (name, archive) in archives {
                archive.read_image(dirs.get(name).ok_or_else(interrupted)?)?;
            }
            Ok(true)
        });
        opening.await
    }

    /// Takes the snapshot, and returns the pause in milliseconds.
    async fn take(&self, session: &Arc<Session>) -> io::Result<u64> {
        if session.is_dump {
            return session.read_in_place().await.map(|()| 0);
        }
        let _turn = self.turn.lock().await;
        let listing = session.run(|_, archives| Ok(archives.keys().cloned().collect()));
        let dirs: Dirs = listing.await?;
        let mut staged = session.first_pass().await;
        let is_full = |error: &io::Error| error.kind() == ErrorKind::StorageFull;
        if staged.as_ref().is_err_and(is_full) {
            self.release_abandoned().await;
            session.release().await;
            staged = session.first_pass().await;
        }
        match staged {
            Err(error) if is_full(&error) && self.writers.are_absent(&dirs).await => {
                return session.read_in_place().await.map(|()| 0);
            }
            staged => staged?,
        }
        let finishing = self.writers.hold(&dirs, |writers| async move {
            if !writers.is_empty() {
                session.phase.send_replace(Phase::Freezing);
            }
            self.final_pass(session, &writers).await
        });
        let pause_ms = finishing.await?;
        session
            .for_each(|_, archive| archive.with_spool(Spool::seal))
            .await?;
        tracing::info!(volumes = ?dirs, pause_ms, "took a volume snapshot");
        Ok(pause_ms)
    }

    /// The copies of an interrupted backup must not block its repetition.
    async fn release_abandoned(&self) {
        let sessions = Vec::from_iter(lock(&self.sessions).values().cloned());
        for session in sessions {
            if session.check_idle(WAITING_IDLE_MAX).is_err() {
                session.release().await;
            }
        }
    }

    async fn final_pass(&self, session: &Arc<Session>, writers: &[TaskId]) -> io::Result<u64> {
        let frozen = match writers {
            [] => None,
            _ => Some(
                self.writers
                    .executor
                    .freeze(writers, session.pause_max)
                    .await?,
            ),
        };
        let passing = session.run(move |session, archives| {
            let began_ms = session.clock.wall_ms().cast_signed();
            let check: Check<'_> = &|file| {
                if frozen
                    .as_ref()
                    .is_some_and(|frozen| frozen.time_left().is_zero())
                {
                    return Err(ErrorKind::TimedOut.into());
                }
                // An old timestamp proves nothing, but a new one proves an unknown writer.
                if let Some(metadata) = file.map(|file| file.metadata()).transpose()? {
                    let changed_ms = metadata.ctime() * 1_000 + metadata.ctime_nsec() / 1_000_000;
                    if began_ms < changed_ms && changed_ms <= session.clock.wall_ms().cast_signed()
                    {
                        return Err(io::Error::other(
                            "a process outside the volume's tasks writes to it",
                        ));
                    }
                }
                Ok(())
            };
            for archive in archives.values_mut() {
                archive.final_pass(check)?;
            }
            let Some(frozen) = frozen else { return Ok(0) };
            let pause = session.pause_max.saturating_sub(frozen.time_left());
            frozen.thaw().map(|()| millis(pause))
        });
        passing.await
    }
}

impl Session {
    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Session, &mut Archives) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let session = Arc::clone(self);
        let running = self
            .io_thread
            .run(move || work(&session, &mut lock(&session.archives)));
        self.while_mounted(async { running.await.map_err(io::Error::other)? })
            .await
    }

    async fn while_mounted<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let holds = lock(&self.holds).clone();
        let mut losses = FuturesUnordered::new();
        losses.extend(holds.iter().map(|hold| hold.lost()));
        tokio::select! {
            biased; // A lost mount explains whatever the job has found.
            Some(error) = losses.next() => Err(error),
            result = work => result,
        }
    }

    async fn sync_mounts(&self) -> io::Result<()> {
        let holds = lock(&self.holds).clone();
        for hold in holds {
            hold.sync().await?;
        }
        Ok(())
    }

    async fn for_each(
        self: &Arc<Self>,
        work: impl Fn(&Session, &mut Archive) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let running = self.run(move |session, archives| {
            archives
                .values_mut()
                .try_for_each(|archive| work(session, archive))
        });
        running.await
    }

    async fn first_pass(self: &Arc<Self>) -> io::Result<()> {
        let staging = self.for_each(|session, archive| {
            archive.first_pass(&|_| session.check_idle(WAITING_IDLE_MAX))
        });
        staging.await
    }

    async fn read_in_place(self: &Arc<Self>) -> io::Result<()> {
        let reading = self.for_each(|session, archive| {
            archive.read_in_place(&|_| session.check_idle(WAITING_IDLE_MAX))
        });
        reading.await
    }

    async fn release(self: &Arc<Self>) {
        let releasing = self.run(|_, archives| {
            archives.values_mut().for_each(Archive::release);
            Ok(())
        });
        releasing.await.ok(); // The worker may be stopping.
    }

    /// Frees the copies that were read, and returns whether all were. Fails if the tasks need the
    /// space of the others.
    async fn tidy(self: &Arc<Self>) -> io::Result<bool> {
        let running = self.run(|_, archives| {
            let complete = archives
                .values_mut()
                .filter(|archive| archive.is_complete());
            complete.for_each(Archive::release);
            for archive in archives.values_mut() {
                archive.with_spool(|spool| spool.check_space(0))?;
            }
            Ok(archives.values().all(Archive::is_complete))
        });
        running.await
    }

    async fn wait_while(&self, limit: Duration, holds: fn(&Phase) -> bool) -> Phase {
        let mut phases = self.phase.subscribe();
        let changing = async { phases.wait_for(|phase| !holds(phase)).await.is_ok() };
        self.clock.timeout(limit, changing).await.ok();
        self.phase.borrow().clone()
    }

    fn check_idle(&self, idle_max: Duration) -> io::Result<()> {
        if self.clock.now() > lock(&self.last_request).plus(idle_max) {
            let message = format!("the export was not read for {idle_max:?}: begin it again");
            return Err(io::Error::new(ErrorKind::ConnectionReset, message));
        }
        Ok(())
    }
}

/// The advice is part of the message, because that is what a backup's manifest keeps.
fn failure(error: &io::Error, pause_max: Duration) -> Error {
    let why = match error.kind() {
        ErrorKind::ConnectionReset => return api_error(error),
        ErrorKind::TimedOut => {
            format!("the writers would be frozen for more than {pause_max:?}; raise --max-pause")
        }
        ErrorKind::StorageFull => format!("{error}; free space, scale its services to 0"),
        _ => format!("{error}; fix that"),
    };
    let message = format!(
        "no consistent copy: {why}, or back up a dump instead (`command` and `paths` of `x-backup`)"
    );
    Error::new(Code::Conflict, message)
}
