//! The state of one epoch, which the callers and the tasks of a device share, and its requests.
//!
//! A session never attaches again. Once it is fenced, another writer may have changed the volume,
//! and the file system's cache no longer matches it. So it ends for good, and all I/O fails.

use crate::buffer::Buffer;
use crate::link::Link;
use crate::pool::Pool;
use crate::{Config, Error, Lease, Limits};
use base::sync::lock;
use base::types::GroupId;
use block::protocol::Reply;
use block::{
    Attach, AttachStep, Attachment, BLOCK_BYTES, Command, Header, Outcome, Read, ReadError,
    ReadOutput, Verdict,
};
use prost::Message;
use rand_chacha::ChaCha8Rng;
use rand_core::Rng;
use rt::{Backoff, Clock, Env};
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// An I/O error can shut down a file system, and a repair or a replay of the log may be about to
/// rewrite the block. So a read fails only after this many corrupt responses in a row, which take
/// about 4 s.
const CORRUPT_READS_MAX: u32 = 30;

pub(crate) fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(10), Duration::from_millis(200))
}

pub(crate) struct Session {
    pub(crate) clock: Clock,
    pub(crate) group: GroupId,
    pub(crate) limits: Limits,
    pub(crate) attachment: Attachment,
    pub(crate) buffer: Mutex<Buffer>,
    pub(crate) pool: Pool,
    /// Wakes the pipeline after a change of the buffer.
    pub(crate) buffer_changed: Notify,
    /// Wakes flushes, and writes that wait for room.
    commits: watch::Sender<()>,
    lease: watch::Sender<Lease>,
    size_bytes: AtomicU64,
    is_formatted: AtomicBool,
    link: Link,
    rng: Mutex<ChaCha8Rng>,
}

impl Session {
    /// Starts a new epoch. The session has no lease yet.
    pub(crate) async fn attach(env: &Env, config: &Config) -> Result<Session, Error> {
        let (clock, group, generation) = (env.clock.clone(), config.group, config.generation);
        let name = format!("device {group} {:?} {}", clock.now(), clock.wall_ms());
        let mut rng = env.rngs.stream(&name);
        let pool = Pool::default();
        let link = Link::start(env, config, pool.clone());
        let mut attach = Attach {
            // A guess: if it is wrong, the refusal reveals the current epoch.
            attachment: Attachment {
                epoch: 1,
                nonce: rng.next_u64(),
            },
            generation,
            lease_ms: u32::try_from(config.limits.lease.as_millis()).unwrap_or(u32::MAX),
            predecessor: None,
        };
        let mut pauses = backoff();
        let header = loop {
            let reply = link.call(Command::Attach(attach).into()).await;
            if let Some(outcome) = outcome_of(group, reply) {
                match attach.next_step(&outcome) {
                    AttachStep::Attached => break outcome.header,
                    AttachStep::Fenced => return Err(Error::Fenced),
                    AttachStep::Retry(next) => attach = next,
                }
                pauses.reset();
            }
            // Without a response the same request is repeated, which is idempotent.
            clock.sleep(pauses.next(&mut rng)).await;
        };
        tracing::debug!(%group, ?header, "attached the volume");
        Ok(Session {
            clock,
            group,
            limits: config.limits,
            attachment: header.attachment,
            buffer: Mutex::new(Buffer::new(config.limits)),
            pool,
            buffer_changed: Notify::new(),
            commits: watch::Sender::new(()),
            // Attaching fences the old writer's I/O, but it may still serve from its cache. Tasks
            // may run here only once its lease has expired (see `lease`).
            lease: watch::Sender::new(Lease::Expired),
            size_bytes: AtomicU64::new(header.size_bytes()),
            is_formatted: AtomicBool::new(header.is_formatted),
            link,
            rng: Mutex::new(rng),
        })
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::SeqCst)
    }

    pub(crate) fn is_formatted(&self) -> bool {
        self.is_formatted.load(Ordering::SeqCst)
    }

    pub(crate) fn lease(&self) -> watch::Receiver<Lease> {
        self.lease.subscribe()
    }

    /// Updates the lease. `Ended` is final, so a late renewal cannot revive a fenced session.
    pub(crate) fn set_lease(&self, new: Lease) {
        let has_changed = self.lease.send_if_modified(|lease| {
            !matches!(lease, Lease::Ended(_)) && std::mem::replace(lease, new) != new
        });
        if has_changed {
            let epoch = self.attachment.epoch;
            tracing::debug!(group = %self.group, epoch, lease = ?new, "the lease has changed");
        }
    }

    pub(crate) fn end(&self, error: Error) {
        self.set_lease(Lease::Ended(error));
    }

    /// Runs `work` until the session ends.
    pub(crate) async fn unless_ended<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            biased; // After the end nothing succeeds, not even an empty flush.
            error = self.ended() => Err(error),
            output = work => Ok(output),
        }
    }

    /// Tries `attempt` now and after each commit, until it returns true.
    pub(crate) async fn wait_for(&self, attempt: impl Fn(&mut Buffer) -> bool) {
        // Subscribe before the first attempt, so that a commit in between is not missed.
        let mut commits = self.commits.subscribe();
        loop {
            let is_done = attempt(&mut lock(&self.buffer));
            if is_done {
                return;
            }
            commits.changed().await.expect("the session has the sender");
        }
    }

    pub(crate) fn next_pause(&self, pauses: &mut Backoff) -> Duration {
        pauses.next(&mut *lock(&self.rng))
    }

    /// Queues `command` immediately. Returns its verdict, or `None` if the outcome is unknown.
    pub(crate) fn propose(
        &self,
        command: &Command,
    ) -> impl Future<Output = Option<Verdict>> + Send + use<'_> {
        // Read before sending. Responses can arrive out of order, so a header may be compared only
        // with what was known to be committed before its command left.
        let committed = lock(&self.buffer).committed();
        let reply = self.link.call(command.clone().into());
        async move {
            let outcome = outcome_of(self.group, reply.await)?;
            self.observe(&outcome.header, committed);
            Some(outcome.verdict())
        }
    }

    /// Proposes `command` until it is committed. Retrying after an unknown outcome is safe, because
    /// the header makes commands idempotent.
    pub(crate) async fn execute(&self, command: Command) -> Result<(), Error> {
        let mut pauses = backoff();
        loop {
            match self.propose(&command).await {
                Some(Verdict::Applied | Verdict::Duplicate) => return Ok(()),
                Some(Verdict::Fenced) => return Err(Error::Fenced),
                Some(Verdict::Invalid) => return Err(Error::OutOfRange),
                Some(Verdict::OutOfOrder) | None => {}
            }
            self.clock.sleep(self.next_pause(&mut pauses)).await;
        }
    }

    /// Reads from a replica that has the batch `sequence`, and waits while there is none.
    pub(crate) async fn read(&self, sequence: u64, range: Range<u64>) -> Result<ReadOutput, Error> {
        let read = Read {
            attachment: self.attachment,
            sequence,
            first_block: range.start,
            blocks: range.end - range.start,
        };
        let mut pauses = backoff();
        let mut corrupt_reads = 0;
        loop {
            match self.link.call(read.into()).await.into_read() {
                Ok(output) if output.data.len() == read.blocks as usize * BLOCK_BYTES => {
                    return Ok(output);
                }
                Ok(_) | Err(ReadError::Corrupt) => {
                    corrupt_reads += 1;
                    // Fail a larger range at once. The caller then reads it block by block, because
                    // each replica may lack a different one.
                    if read.blocks > 1 || corrupt_reads == CORRUPT_READS_MAX {
                        return Err(Error::Corrupt);
                    }
                }
                Err(ReadError::Fenced) => {
                    self.end(Error::Fenced);
                    return Err(Error::Fenced);
                }
                // Wait instead of failing: the file system sees a slow disk and not an error.
                Err(error @ (ReadError::Behind | ReadError::Unavailable)) => {
                    tracing::debug!(group = %self.group, ?read, ?error, "retrying a read");
                    corrupt_reads = 0;
                }
            }
            self.clock.sleep(self.next_pause(&mut pauses)).await;
        }
    }

    /// Updates the session from the header in a response. `committed` is the last batch that was
    /// known to be committed when the command was sent. The header has the last applied batch, so
    /// every response acknowledges all earlier ones, like a cumulative TCP acknowledgement.
    fn observe(&self, header: &Header, committed: u64) {
        if !header.is_writer(self.attachment) {
            return self.end(Error::Fenced);
        }
        if header.sequence < committed {
            // The volume has lost committed writes, as after a forced promotion. The file system's
            // cache no longer matches it, and further writes would corrupt it.
            return self.end(Error::WritesLost);
        }
        // Both only move forward, so a reordered response cannot undo a newer one.
        self.size_bytes
            .fetch_max(header.size_bytes(), Ordering::SeqCst);
        self.is_formatted
            .fetch_or(header.is_formatted, Ordering::SeqCst);
        if lock(&self.buffer).commit(header.sequence) {
            self.commits.send_replace(());
            self.buffer_changed.notify_one();
        }
    }

    async fn ended(&self) -> Error {
        let mut lease = self.lease();
        loop {
            let current = *lease.borrow_and_update();
            if let Lease::Ended(error) = current {
                return error;
            }
            lease.changed().await.expect("the session has the sender");
        }
    }
}

fn outcome_of(group: GroupId, reply: Reply) -> Option<Outcome> {
    let Reply::Committed(outcome) = reply else {
        tracing::debug!(%group, ?reply, "retrying a command");
        return None;
    };
    Outcome::decode(outcome).ok()
}
