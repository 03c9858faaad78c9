//! Crash-consistent exports and backups: several volumes at one point in time.
//!
//! A `session` collects volumes, and takes their snapshot in these steps:
//!
//! 1. A first pass runs beside the tasks. An export copies each `archive` to a `spool`. A `backup`
//!    takes what it lacks straight from the files (`changes`).
//! 2. The `gate` closes for new processes, and the health checks of the `writers` are suspended.
//! 3. The writers are frozen, a final pass puts what differs into a `staging` file, and the writers
//!    are thawed.
//! 4. The client reads the rest at its own pace.
//!
//! A dump needs no freeze: it is read twice, and must not differ. Replicated volumes need none
//! either, because the storage process takes their snapshots. They are frozen only together with a
//! local volume, or if an export cannot mount such a snapshot.
//!
//! A client never holds a freeze, and sessions are only in memory.

mod archive;
mod backup;
mod changes;
#[cfg(test)]
mod changes_tests;
pub(crate) mod gate;
mod inventory;
mod segmenter;
mod session;
mod spool;
mod staging;
pub(crate) mod writers;

use crate::files::size_limit::SizeLimits;
use crate::mounts::Mounts;
use crate::task::types::millis;
use crate::transfer::{api_error, interrupted};
use archive::Archive;
use base::error::{Code, Error};
use base::sync::lock;
use base::types::TaskId;
use bytes::Bytes;
use gate::Dirs;
use rand_core::Rng;
use rt::io_thread::IoThreads;
use rt::{Clock, Env, TaskGroup};
use session::{Phase, Session};
use staging::Check;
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
    /// Part of the fingerprints of files. It is new for each process, because a power loss can keep
    /// a write and lose its timestamp. The next backup then reads all files again.
    seed: u64,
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
            seed: env.rngs.stream("file fingerprints").next_u64() ^ env.clock.wall_ms(),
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
        let pause_ms = match session.await_snapshot().await {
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
        if let (Some(images), Err(error)) = (images, &result)
            && error.kind() != ErrorKind::ConnectionReset
        {
            // The archive cannot go on, so its mount and its snapshot must not stay.
            let why = images.failure(&name).await;
            let error = why.map_or_else(|| api_error(error), |why| Error::new(Code::Conflict, why));
            session.phase.send_replace(Phase::Failed(error.clone()));
            return Err(error);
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
            let is_ready = |session: &Session| match *session.phase.borrow() {
                Phase::Collecting => session.is_backup(),
                ref phase => matches!(phase, Phase::Ready { .. }),
            };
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
            is_backup: false.into(),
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
        // The live pass of a backup may take hours.
        let is_collecting = |phase: &Phase| matches!(phase, Phase::Collecting);
        loop {
            match session.wait_while(WAITING_IDLE_MAX, is_collecting).await {
                Phase::Copying => break,
                Phase::Collecting => session.check_idle(IDLE_MAX)?,
                _ => return Ok(()), // It was replaced.
            }
        }

        let pause_ms = if session.is_backup() {
            self.take_for_backup(session).await?
        } else if self.take_images(session).await? {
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

    /// Mounts the session's replicated volumes. Returns the directory names of all its volumes.
    async fn hold_mounts(&self, session: &Arc<Session>) -> io::Result<Dirs> {
        // On the I/O thread, so that no volume is still being added.
        let listing = session.run(|_, archives| {
            let wanted = archives
                .iter()
                .filter(|(_, archive)| !archive.is_complete());
            Ok(wanted.map(|(name, _)| name.clone()).collect())
        });
        let dirs = listing.await?;

        let volumes = lock(&session.replicated).clone();
        for (name, attachment) in &volumes {
            let hold = self.mounts.hold(name, *attachment).await?;
            lock(&session.holds).push(Arc::new(hold));
        }
        Ok(dirs)
    }

    /// Returns whether mounted images of replicated volumes are the snapshot of an export.
    async fn take_images(&self, session: &Arc<Session>) -> io::Result<bool> {
        let count = self.hold_mounts(session).await?.len();
        let volumes = lock(&session.replicated).clone();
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
        self.freeze(session, &dirs).await
    }

    /// Runs the final pass with the writers of `dirs` frozen, and returns the pause in
    /// milliseconds. The caller has the turn.
    async fn freeze(&self, session: &Arc<Session>, dirs: &Dirs) -> io::Result<u64> {
        let finishing = self.writers.hold(dirs, |writers| async move {
            if !writers.is_empty() {
                session.phase.send_replace(Phase::Freezing);
            }
            self.final_pass(session, &writers).await
        });
        let pause_ms = finishing.await?;
        session.for_each(|_, archive| archive.seal()).await?;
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
        if session.is_backup() {
            let snapshotting = self.snapshot_replicated(session);
            let in_time = self.clock.timeout(session.pause_max, snapshotting).await;
            in_time.map_err(|_| ErrorKind::TimedOut)??;
        }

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
