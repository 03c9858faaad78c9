//! The volumes that share one snapshot, and how far it has got.

use super::archive::Archive;
use super::{WAIT_MAX, WAITING_IDLE_MAX};
use crate::mounts::{Hold, Images};
use base::error::Error;
use base::sync::lock;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rt::{Clock, Instant, IoThread};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use worker_protocol::assignment::Attachment;

type Archives = BTreeMap<String, Archive>;

pub(super) struct Session {
    pub(super) id: u64,
    pub(super) clock: Clock,
    /// The volume directory with which it began.
    pub(super) first_dir: String,
    pub(super) is_dump: bool,
    /// Whether it is read in segments. Otherwise it is an export.
    pub(super) is_backup: AtomicBool,
    pub(super) pause_max: Duration,
    pub(super) last_request: Mutex<Instant>,
    pub(super) phase: watch::Sender<Phase>,
    pub(super) io_thread: IoThread,
    /// Locked only on the I/O thread.
    pub(super) archives: Mutex<Archives>,
    /// Those of its volumes that are replicated.
    pub(super) replicated: Mutex<BTreeMap<String, Attachment>>,
    /// Their mounts, for as long as the session reads from them.
    pub(super) holds: Mutex<Vec<Arc<Hold>>>,
    pub(super) images: Mutex<Option<Arc<Images>>>,
}

#[derive(Clone)]
pub(super) enum Phase {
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

impl Session {
    pub(super) async fn run<T: Send + 'static>(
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

    pub(super) async fn while_mounted<T>(
        &self,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let holds = lock(&self.holds).clone();
        let mut losses = FuturesUnordered::new();
        losses.extend(holds.iter().map(|hold| hold.lost()));
        tokio::select! {
            biased; // A lost mount explains whatever the job has found.
            Some(error) = losses.next() => Err(error),
            result = work => result,
        }
    }

    pub(super) async fn sync_mounts(&self) -> io::Result<()> {
        let holds = lock(&self.holds).clone();
        for hold in holds {
            hold.sync().await?;
        }
        Ok(())
    }

    pub(super) async fn for_each(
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

    pub(super) async fn first_pass(self: &Arc<Self>) -> io::Result<()> {
        let staging = self.for_each(|session, archive| {
            archive.first_pass(&|_| session.check_idle(WAITING_IDLE_MAX))
        });
        staging.await
    }

    pub(super) async fn read_in_place(self: &Arc<Self>) -> io::Result<()> {
        let reading = self.for_each(|session, archive| {
            archive.read_in_place(&|_| session.check_idle(WAITING_IDLE_MAX))
        });
        reading.await
    }

    pub(super) async fn release(self: &Arc<Self>) {
        let releasing = self.run(|_, archives| {
            archives.values_mut().for_each(Archive::release);
            Ok(())
        });
        releasing.await.ok(); // The worker may be stopping.
    }

    /// Frees the copies that were read, and returns whether all were. Fails if the tasks need the
    /// space of the others.
    pub(super) async fn tidy(self: &Arc<Self>) -> io::Result<bool> {
        let running = self.run(|_, archives| {
            let complete = archives
                .values_mut()
                .filter(|archive| archive.is_complete());
            complete.for_each(Archive::release);
            for archive in archives.values_mut() {
                archive.check_space()?;
            }
            Ok(archives.values().all(Archive::is_complete))
        });
        running.await
    }

    /// Waits for the snapshot for a short time, and has it taken if this is its first request.
    pub(super) async fn await_snapshot(&self) -> Phase {
        self.phase.send_if_modified(|phase| {
            let is_first = matches!(phase, Phase::Collecting);
            if is_first {
                *phase = Phase::Copying;
            }
            is_first
        });

        // The manager must learn of a freeze at once, to tell the other workers.
        let is_unchanged: fn(&Phase) -> bool = match *self.phase.borrow() {
            Phase::Freezing => |phase| matches!(phase, Phase::Freezing),
            _ => |phase| matches!(phase, Phase::Copying),
        };
        self.wait_while(WAIT_MAX, is_unchanged).await
    }

    pub(super) fn is_backup(&self) -> bool {
        self.is_backup.load(Ordering::Relaxed)
    }

    pub(super) async fn wait_while(&self, limit: Duration, holds: fn(&Phase) -> bool) -> Phase {
        let mut phases = self.phase.subscribe();
        let changing = async { phases.wait_for(|phase| !holds(phase)).await.is_ok() };
        self.clock.timeout(limit, changing).await.ok();
        self.phase.borrow().clone()
    }

    pub(super) fn check_idle(&self, idle_max: Duration) -> io::Result<()> {
        if self.clock.now() > lock(&self.last_request).plus(idle_max) {
            let message = format!("the export was not read for {idle_max:?}: begin it again");
            return Err(io::Error::new(ErrorKind::ConnectionReset, message));
        }
        Ok(())
    }
}
