//! The leader's work on volumes: it copies those that move, ends imports, has file systems checked,
//! and has discarded copies deleted.
//!
//! Only the transfers are replicated, so a new leader begins an incomplete copy again. A deposed
//! leader that goes on does no harm: see `fleet/src/apply/transfers.rs`.

use super::files::{self, check_ready};
use crate::Api;
use base::error::{Code, Error};
use base::types::{Role, TaskId, WorkerId};
use bytes::Bytes;
use fleet::{Command, Fleet};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use scheduler::model::{Transfer, Volume};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use worker_protocol::volume::{Action, Progress, Read, Request, Write};

/// Pause between two looks at the fleet, and before a request is repeated.
const PAUSE: Duration = Duration::from_millis(250);
/// Pause after a worker could not delete a copy.
const DELETE_PAUSE: Duration = Duration::from_secs(3);
/// A transfer fails if a worker does not respond for this long,
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// or if its disk is busy, or the client of an import sends nothing, for this long.
const STALL_MAX: Duration = Duration::from_secs(300);
/// How often a copy is begun if workers restart.
const ATTEMPTS_MAX: u32 = 5;
/// Volumes that are copied at a time. Each has a part in memory.
const COPIES_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Transfer(TaskId),
    Delete(WorkerId),
}

/// Runs until the node stops.
pub(crate) async fn run(api: Arc<Api>) {
    let (mut states, turns) = (api.handle.subscribe_cluster(), Semaphore::new(COPIES_MAX));
    let (mut running, mut futures) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        let cluster = Arc::clone(&states.borrow_and_update());
        let wanted = jobs(&cluster.fleet);
        drop(cluster);
        for job in wanted.iter().filter(|_| is_leader(&api)) {
            if running.insert(*job) {
                futures.push(run_job(&api, &turns, *job));
            }
        }
        if wanted.is_empty() && running.is_empty() && states.changed().await.is_err() {
            return;
        }
        let mut pause = api.clock.sleep(PAUSE);
        loop {
            tokio::select! {
            biased; // Jobs first, so that they begin at once.
            Some(job) = futures.next() => running.remove(&job),
            () = &mut pause => break,
            };
        }
    }
}

fn jobs(fleet: &Fleet) -> BTreeSet<Job> {
    let transfers = fleet
        .view
        .volumes
        .values()
        .filter_map(|volume| volume.transfer);
    let workers = fleet
        .worker_details
        .iter()
        .filter(|(id, details)| !details.discarded.is_empty() && check_ready(fleet, **id).is_ok());
    transfers
        .map(|transfer| Job::Transfer(transfer.copy))
        .chain(workers.map(|(id, _)| Job::Delete(*id)))
        .collect()
}

fn is_leader(api: &Api) -> bool {
    api.handle.subscribe_status().borrow().role == Role::Leader
}

async fn run_job(api: &Api, turns: &Semaphore, job: Job) -> Job {
    match job {
        Job::Delete(worker) => delete(api, worker).await,
        Job::Transfer(copy) => match transfer(api, turns, copy).await {
            Ok(ended) => propose(api, ended).await,
            Err(error) if error.code == Code::NotLeader => {}
            Err(error) => {
                propose(
                    api,
                    Command::VolumeCancel {
                        copy,
                        reason: error.message,
                    },
                )
                .await
            }
        },
    }
    job
}

/// After a failure, the fleet still has the job.
async fn propose(api: &Api, command: Command) {
    if let Err(error) = api.handle.command(&command, None).await {
        tracing::debug!(%error, ?command, "not applied");
    }
}

async fn delete(api: &Api, worker: WorkerId) {
    let cluster = api.handle.cluster();
    let details = cluster.fleet.worker_details.get(&worker);
    for dir in details
        .map(|details| details.discarded.clone())
        .unwrap_or_default()
    {
        let request = Request {
            dir: dir.clone(),
            action: Action::Delete,
            replicated: None,
        };
        match files::ask(api, &cluster.fleet, worker, &request, b"").await {
            Ok((progress, _)) if !progress.is_complete => {}
            Ok(_) => propose(api, Command::VolumeDeleted { worker, dir }).await,
            Err(error) if error.retryable => return api.clock.sleep(DELETE_PAUSE).await,
            Err(error) => {
                tracing::warn!(dir, %error, "cannot delete the files of a volume");
                api.clock.sleep(DELETE_PAUSE).await;
            }
        }
    }
}

/// Returns the command that ends the transfer, when its result is durable.
async fn transfer(api: &Api, turns: &Semaphore, copy: TaskId) -> Result<Command, Error> {
    let volumes = api.handle.cluster().fleet.transferred(copy);
    if volumes.is_empty() {
        return Err(superseded());
    }
    for (volume, transfer) in volumes {
        let work = Work {
            api,
            volume,
            transfer,
        };
        while transfer.is_exclusive
            && work
                .fleet()?
                .volume_holders(&work.volume.name)
                .next()
                .is_some()
        {
            api.clock.sleep(PAUSE).await;
        }
        if transfer.is_check {
            let output = work.check().await?;
            return Ok(Command::VolumeChecked { copy, output });
        } else if transfer.is_import {
            work.await_import().await?;
        } else if work.volume.is_being_copied() {
            let _turn = turns.acquire().await;
            work.copy().await?;
        }
    }
    Ok(Command::VolumeCopied { copy })
}

fn superseded() -> Error {
    Error::new(
        Code::NotLeader,
        "the transfer has ended, or has another leader",
    )
}

/// The transfer of one volume.
struct Work<'a> {
    api: &'a Api,
    volume: Volume,
    transfer: Transfer,
}

impl Work<'_> {
    /// The newest fleet, if the work can go on.
    fn fleet(&self) -> Result<Fleet, Error> {
        let (fleet, name) = (self.api.handle.cluster().fleet.clone(), &self.volume.name);
        // The whole record: the volume may have been lost with a disk meanwhile.
        if fleet.view.volumes.get(name) != Some(&self.volume) || !is_leader(self.api) {
            return Err(superseded());
        }
        check_ready(&fleet, self.transfer.to)?;
        if let Some(worker) = fleet.volume_holders(name).find_map(|task| task.worker) {
            check_ready(&fleet, worker)?;
        }
        match fleet.transfer_obstacle(&self.volume) {
            Some(why) => Err(Error::new(Code::Conflict, why)),
            None => Ok(fleet),
        }
    }

    async fn copy(&self) -> Result<(), Error> {
        for _ in 1..ATTEMPTS_MAX {
            match self.copy_once().await {
                Err(error) if error.code == Code::NotFound => self.api.clock.sleep(PAUSE).await,
                ended => return ended,
            }
        }
        self.copy_once().await
    }

    async fn copy_once(&self) -> Result<(), Error> {
        let (api, volume, session) = (self.api, &self.volume, files::new_session(self.api));
        let read = |offset, may_begin| {
            let read = Read {
                session,
                offset,
                may_begin,
                is_exclusive: true,
                ..Read::default()
            };
            self.repeat(move |fleet| async move { files::read(api, &fleet, volume, read).await })
        };
        read(0, true).await?;
        let mut write = Write {
            session,
            ..Write::default()
        };
        loop {
            let (progress, part) = read(write.offset, false).await?;
            write.is_last = progress.is_complete;
            if self.write(write, &part).await?.is_complete {
                return self.verify(session).await;
            }
            write.offset += part.len() as u64;
        }
    }

    /// A conversion deletes the original only after the new copy was read back and found equal.
    async fn verify(&self, session: u64) -> Result<(), Error> {
        let (volume, transfer) = (&self.volume, self.transfer);
        let is_needed = volume.copy.is_some() && (volume.is_replicated || transfer.is_replicated);
        let Some(from) = volume.worker.filter(|_| is_needed) else {
            return Ok(());
        };
        let action = Action::Checksum { session };
        let old = files::for_volume(&self.fleet()?, volume, action)?;
        let new = files::for_transfer(&self.fleet()?, &volume.name, transfer, action)?;
        let both = futures::future::try_join(
            self.ask_until_done(from, &old),
            self.ask_until_done(transfer.to, &new),
        );
        let (expected, found) = both.await?;
        if expected != found {
            let message = "the new copy differs from the original: check the worker's disk, and that only tasks write to the volume";
            return Err(Error::new(Code::Conflict, message));
        }
        Ok(())
    }

    async fn check(&self) -> Result<String, Error> {
        let request = files::for_volume(&self.fleet()?, &self.volume, Action::Check)?;
        let output = self.ask_until_done(self.transfer.to, &request).await?;
        Ok(String::from_utf8_lossy(&output).into_owned())
    }

    /// The worker is busy until it has read the whole volume, however long that takes.
    async fn ask_until_done(&self, worker: WorkerId, request: &Request) -> Result<Bytes, Error> {
        let api = self.api;
        loop {
            let asking = self.repeat(move |fleet| async move {
                files::ask(api, &fleet, worker, request, b"").await
            });
            match asking.await {
                Err(error) if error.code == Code::Overloaded => {}
                ended => return ended.map(|(_, part)| part),
            }
        }
    }

    async fn await_import(&self) -> Result<(), Error> {
        let clock = &self.api.clock;
        let (mut offset, mut since) = (0, clock.now());
        while clock.now().since(since) < STALL_MAX {
            let progress = self.write(Write::default(), b"").await?;
            if progress.is_complete {
                return Ok(());
            }
            // The client may have sent its last part, and would never notice.
            if progress.offset < offset && self.transfer.image_bytes.is_some() {
                let message = "the worker has restarted: begin again";
                return Err(Error::new(Code::Conflict, message));
            }
            if progress.offset != offset {
                (offset, since) = (progress.offset, clock.now());
            }
            clock.sleep(PAUSE).await;
        }
        Err(Error::new(
            Code::Timeout,
            format!("the client has sent nothing for {STALL_MAX:?}"),
        ))
    }

    async fn write(&self, write: Write, part: &[u8]) -> Result<Progress, Error> {
        let to = (self.volume.name.as_str(), self.transfer);
        self.repeat(|fleet| async move { files::write(self.api, &fleet, to, write, part).await })
            .await
    }

    /// Repeats a request while its worker is silent or busy.
    async fn repeat<T, F>(&self, request: impl Fn(Fleet) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let began = self.api.clock.now();
        loop {
            let result = request(self.fleet()?).await;
            let timeout = match result.as_ref().map_err(|error| error.code) {
                Err(Code::Unreachable) => SILENCE_MAX,
                Err(Code::Overloaded) => STALL_MAX,
                _ => Duration::ZERO,
            };
            if self.api.clock.now().since(began) >= timeout {
                return result;
            }
            self.api.clock.sleep(PAUSE).await;
        }
    }
}
