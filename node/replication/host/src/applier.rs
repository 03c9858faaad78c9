//! The applier: passes committed entries to a state machine in order, in batches, on an I/O thread.
//!
//! While one batch is being applied, the next one is collected. Entries, snapshots to install and
//! snapshots to take share one queue, so that each sees exactly the entries before it. Only one
//! batch runs at a time, because all replicas must apply the same entries in the same order.

use crate::limits::stall::{ApplyProgress, StallTimer};
use base::knobs::Knobs;
use base::sync::lock;
use replica::state_machine::{Applied, Committed, StateMachine};
use rt::net::BoxFuture;
use rt::{Clock, Instant, IoThread};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// Pause before a retry after the state machine lacked disk space.
const SHORTAGE_PAUSE: Duration = Duration::from_millis(200);

/// A task for a state machine.
pub enum ApplyTask<M: StateMachine> {
    /// Applies an entry.
    Entry(Committed),
    /// Replaces the whole state by a snapshot file.
    Install(PathBuf),
    /// Returns a frozen view of the state for a snapshot.
    Freeze,
    /// Runs a query of the group's owner on the state machine.
    Answer(M::Question),
}

impl<M: StateMachine> ApplyTask<M> {
    /// Memory while the task is queued, bytes.
    fn bytes(&self) -> u64 {
        match self {
            ApplyTask::Entry(Committed { entry, .. }) => {
                (entry.data.len() + entry.context.len()) as u64
            }
            _ => 0,
        }
    }
}

/// A completed batch, and how long it took.
pub type Batch<M> = (Applied<M>, Duration);

/// A batch that is being applied.
type RunningBatch<M> = BoxFuture<'static, Result<Batch<M>, String>>;

pub struct Applier<M: StateMachine> {
    /// At most one job on the I/O thread locks it at a time.
    machine: Arc<Mutex<M>>,
    io_thread: IoThread,
    /// I/O thread that installs snapshots.
    install_thread: IoThread,
    /// Only its reference count matters: a running installation holds a clone.
    install_job: Arc<()>,
    /// Measures durations.
    clock: Clock,
    queue: VecDeque<ApplyTask<M>>,
    /// Payload bytes in `queue`.
    bytes: u64,
    /// Maximum number of tasks in one batch.
    batch_max: usize,
    /// The snapshot that is being installed.
    installing: Option<PathBuf>,
    /// True if the last task that was started returns a view.
    is_freezing: bool,
    /// The batch that is being applied.
    running: Option<RunningBatch<M>>,
    /// True while a separate task awaits the batch: see [`Applier::take_running`].
    is_taken: bool,
    /// True if the state was lost after the last batch began. Its entries are not repeated.
    is_stale: bool,
    /// The state machine lacked disk space: no retry before this.
    paused_until: Option<Instant>,
    /// True after a failed batch: the state lacks its entries, so nothing may follow.
    failed: bool,
    /// Detects a state machine that makes no progress. Installations are exempt, because they can
    /// take minutes.
    stall: StallTimer,
}

impl<M: StateMachine> Applier<M> {
    /// Applies to `machine` on `io_thread`.
    pub fn new(machine: Arc<Mutex<M>>, io_thread: IoThread, clock: Clock, knobs: &Knobs) -> Self {
        Applier {
            machine,
            install_thread: io_thread.clone(),
            install_job: Arc::default(),
            io_thread,
            clock,
            queue: VecDeque::new(),
            bytes: 0,
            batch_max: knobs.batch_len_max.max(1) * 4,
            installing: None,
            is_freezing: false,
            running: None,
            is_taken: false,
            is_stale: false,
            paused_until: None,
            failed: false,
            stall: StallTimer::default(),
        }
    }

    /// Installs snapshots on another thread. That takes minutes for a large state, and other groups
    /// need the first thread meanwhile.
    pub(crate) fn installing_on(self, install_thread: IoThread) -> Self {
        Applier {
            install_thread,
            ..self
        }
    }

    /// Whether the queued tasks wait for the installation of a snapshot.
    pub(crate) fn is_installing(&self) -> bool {
        self.installing.is_some() || matches!(self.queue.front(), Some(ApplyTask::Install(_)))
    }

    /// A reference that stays alive while the applier exists or an installation still writes files.
    /// Dropping the applier does not cancel a job that is already on an I/O thread.
    pub(crate) fn install_job(&self) -> Weak<()> {
        Arc::downgrade(&self.install_job)
    }

    /// Drops all queued tasks because the state is lost. New ones are ignored until
    /// [`Applier::restart`].
    pub fn stop(&mut self) {
        self.failed = true;
        self.is_stale = true;
        self.stall.cancel();
        self.queue.clear();
        self.bytes = 0;
    }

    /// Accepts tasks again, so that a snapshot can replace the lost state. The result of an
    /// installation that is still running is disregarded.
    pub fn restart(&mut self) {
        self.stop();
        self.installing = None;
        self.failed = false;
    }

    pub fn push(&mut self, task: ApplyTask<M>) {
        if self.failed {
            return;
        }
        if let (Some(ApplyTask::Entry(last)), ApplyTask::Entry(next)) = (self.queue.back(), &task) {
            debug_assert!(last.entry.index < next.entry.index);
        }
        self.bytes += task.bytes();
        self.queue.push_back(task);
    }

    /// Number of queued tasks, and their bytes.
    pub fn backlog(&self) -> (usize, u64) {
        (self.queue.len(), self.bytes)
    }

    /// True if nothing is queued or being applied.
    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && !self.is_running()
    }

    pub fn pace(&self, now: Instant) -> ApplyProgress {
        self.stall.pace(now)
    }

    pub fn stalled_since(&self, now: Instant) -> Option<Instant> {
        self.stall.stalled_since(now)
    }

    fn is_running(&self) -> bool {
        self.running.is_some() || self.is_taken
    }

    /// Starts the next batch if none is running.
    pub fn start(&mut self) {
        if self.is_running() || self.queue.is_empty() || self.failed {
            return;
        }
        if self.paused_until.is_some_and(|at| self.clock.now() < at) {
            return;
        }
        let tasks = self.take_batch();
        self.is_stale = false;
        self.is_freezing = matches!(tasks.first(), Some(ApplyTask::Freeze));
        self.installing = match tasks.first() {
            Some(ApplyTask::Install(file)) => Some(file.clone()),
            _ => None,
        };
        match self.installing {
            Some(_) => self.stall.cancel(),
            None => self.stall.start(self.clock.now()),
        }
        let (machine, clock) = (Arc::clone(&self.machine), self.clock.clone());
        let (io_thread, install_job) = match self.installing {
            Some(_) => (&self.install_thread, Some(Arc::clone(&self.install_job))),
            None => (&self.io_thread, None),
        };
        let job = io_thread.run(move || {
            let start = clock.now();
            let applied = apply_batch(&mut *lock(&machine), tasks);
            drop(install_job);
            applied.map(|applied| (applied, clock.now().since(start)))
        });
        self.running = Some(Box::pin(async move {
            match job.await {
                Ok(result) => result,
                Err(closed) => Err(closed.to_string()),
            }
        }));
    }

    /// Waits for the running batch; never returns if there is none.
    pub async fn ended(&mut self) -> Result<Batch<M>, String> {
        let Some(running) = &mut self.running else {
            return std::future::pending().await;
        };
        // Awaited by reference, so that the batch survives if a `select!` drops this future.
        let result = running.await;
        self.end(result)
    }

    /// Takes the running batch, to wait for it in a task. The task's result goes to
    /// [`Applier::end`].
    pub(crate) fn take_running(&mut self) -> Option<RunningBatch<M>> {
        let running = self.running.take()?;
        self.is_taken = true;
        Some(running)
    }

    /// Handles the result of the batch that was running.
    pub fn end(&mut self, mut result: Result<Batch<M>, String>) -> Result<Batch<M>, String> {
        assert!(self.is_running(), "the result of a batch arrives twice");
        self.running = None;
        self.is_taken = false;
        let installing = self.installing.take();
        match &mut result {
            Ok((applied, _)) => {
                if installing.is_none() {
                    applied.installed = None; // It began before `restart`, so it does not count.
                }
                if applied.shortage.is_none() {
                    self.stall.complete(self.clock.now());
                }
                self.pause_after(applied.shortage.as_deref());
                // Whatever was not done goes back to the front of the queue. A committed entry
                // cannot be skipped because this node is short of space: the replicas would
                // diverge.
                if let Some(file) = installing
                    && applied.shortage.is_some()
                {
                    self.queue.push_front(ApplyTask::Install(file));
                }
                if self.is_freezing && applied.shortage.is_some() {
                    self.queue.push_front(ApplyTask::Freeze);
                }
                if let Some(question) = applied.unanswered.take() {
                    self.queue.push_front(ApplyTask::Answer(question));
                }
                // These entries belong to the lost state. The snapshot that replaces it covers
                // them.
                if self.is_stale {
                    applied.rest.clear();
                }
                for entry in applied.rest.drain(..).rev() {
                    let task = ApplyTask::Entry(entry);
                    self.bytes += task.bytes();
                    self.queue.push_front(task);
                }
            }
            Err(_) => self.stop(),
        }
        result
    }

    /// Waits before the next batch if there was a shortage.
    fn pause_after(&mut self, shortage: Option<&str>) {
        let was_paused = self.paused_until.take().is_some();
        if let Some(reason) = shortage {
            self.paused_until = Some(self.clock.now().plus(SHORTAGE_PAUSE));
            if !was_paused {
                tracing::warn!(%reason, "cannot apply entries to the state; retrying");
            }
        }
    }

    /// The state machine. Lock it only on an I/O thread: a running batch holds the lock.
    pub fn machine(&self) -> Arc<Mutex<M>> {
        Arc::clone(&self.machine)
    }

    /// Takes the next tasks: several entries, or one task of another kind.
    fn take_batch(&mut self) -> Vec<ApplyTask<M>> {
        let entries = self
            .queue
            .iter()
            .take(self.batch_max)
            .take_while(|task| matches!(task, ApplyTask::Entry(_)))
            .count();
        let batch: Vec<ApplyTask<M>> = self.queue.drain(..entries.max(1)).collect();
        self.bytes -= batch.iter().map(ApplyTask::bytes).sum::<u64>();
        debug_assert!(!self.queue.is_empty() || self.bytes == 0);
        batch
    }
}

/// Passes a batch to the state machine: entries, or one other task.
fn apply_batch<M: StateMachine>(
    machine: &mut M,
    tasks: Vec<ApplyTask<M>>,
) -> Result<Applied<M>, String> {
    let count = tasks.len();
    let mut entries = Vec::with_capacity(tasks.len());
    for task in tasks {
        // Any other task returns early below, which would drop the rest of the batch.
        debug_assert!(count == 1 || matches!(task, ApplyTask::Entry(_)));
        match task {
            ApplyTask::Entry(entry) => entries.push(entry),
            ApplyTask::Install(file) => return machine.install(&file),
            ApplyTask::Freeze => return machine.freeze(),
            ApplyTask::Answer(question) => return machine.answer(question),
        }
    }
    let applied = machine.apply(entries)?;
    debug_assert_eq!(applied.entries.len() + applied.rest.len(), count);
    // A batch either makes progress or reports a shortage. If it did neither, it would be retried
    // without a pause; if it did both, the replica would miss the applied entries.
    debug_assert_eq!(applied.entries.is_empty(), applied.shortage.is_some());
    Ok(applied)
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::{ClusterId, Index, Term};
    use raft::eraftpb::{ConfState, Entry};
    use replica::state_machine::SnapshotTarget;
    use replica::testing::TextMap;
    use rt::real;

    fn entry(index: u64) -> ApplyTask<TextMap> {
        let entry = Entry {
            index,
            term: 1,
            data: "a=1".into(),
            ..Entry::default()
        };
        ApplyTask::Entry(Committed { entry, conf: None })
    }

    fn applier(env: &rt::Env, map: TextMap) -> Applier<TextMap> {
        let (io_thread, clock) = (env.io_threads.open("store"), env.clock.clone());
        Applier::new(
            Arc::new(Mutex::new(map)),
            io_thread,
            clock,
            &Knobs::default(),
        )
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn entries_wait_while_the_disk_is_full() {
        let env = real::env("n1").unwrap();
        let mut map = TextMap::new(ClusterId(7), (Index(1), Term(1)), ConfState::default());
        map.lack_space(2);
        let mut applier = applier(&env, map);
        (2..=4).for_each(|index| applier.push(entry(index)));
        for _ in 0..2 {
            applier.start();
            let (applied, _) = applier.ended().await.unwrap();
            assert!(applied.entries.is_empty() && applied.shortage.is_some());
            assert_eq!(applier.backlog(), (3, 9));
            applier.start();
            assert!(applier.running.is_none(), "there is a pause");
            env.clock.sleep(SHORTAGE_PAUSE).await;
        }
        applier.start();
        let (applied, _) = applier.ended().await.unwrap();
        assert_eq!((applied.entries.len(), applied.position.0), (3, Index(4)));
        assert!(applier.is_idle());
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn entries_from_before_a_restart_are_not_repeated() {
        let env = real::env("n1").unwrap();
        let mut map = TextMap::new(ClusterId(7), (Index(1), Term(1)), ConfState::default());
        map.lack_space(1);
        let mut applier = applier(&env, map);
        applier.push(entry(2));
        applier.start();
        applier.restart();
        assert!(applier.ended().await.unwrap().0.shortage.is_some());
        assert!(applier.is_idle());
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn a_task_that_only_reads_is_repeated_after_a_shortage() {
        let env = real::env("n1").unwrap();
        for (task, has_view) in [(ApplyTask::Freeze, true), (ApplyTask::Answer(()), false)] {
            let mut map = TextMap::new(ClusterId(7), (Index(1), Term(1)), ConfState::default());
            map.fail_next_read();
            let mut applier = applier(&env, map);
            applier.push(task);
            applier.push(entry(2));
            applier.start();
            assert!(applier.ended().await.unwrap().0.shortage.is_some());
            env.clock.sleep(SHORTAGE_PAUSE).await;
            applier.start();
            let (applied, _) = applier.ended().await.unwrap();
            assert_eq!(applied.position.0, Index(1));
            assert_eq!(applied.view.is_some(), has_view);
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn a_snapshot_is_installed_when_there_is_space_again() {
        let (env, dir) = (real::env("n1").unwrap(), tempfile::tempdir().unwrap());
        let mut map = TextMap::new(ClusterId(7), (Index(5), Term(1)), ConfState::default());
        let view = map.freeze().unwrap().view.unwrap();
        let target = SnapshotTarget {
            dir: dir.path().to_owned(),
            group: base::types::GroupId(5),
            time_ms: 0,
            spare: 0,
        };
        TextMap::write(&view, &target).unwrap();
        let file = dir.path().join(store::snapshot::file_name(5, 1));
        map.lack_space(1);
        let mut applier = applier(&env, map);
        applier.push(ApplyTask::Install(file));
        applier.push(entry(6));
        applier.start();
        assert!(applier.ended().await.unwrap().0.shortage.is_some());
        assert_eq!(applier.backlog().0, 2);
        env.clock.sleep(SHORTAGE_PAUSE).await;
        applier.start();
        let (applied, _) = applier.ended().await.unwrap();
        assert_eq!(applied.installed.map(|meta| meta.index), Some(Index(5)));
        applier.start();
        assert_eq!(applier.ended().await.unwrap().0.position.0, Index(6));
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn an_installation_is_known_until_it_ends_also_without_its_applier() {
        let env = real::env("n1").unwrap();
        let (map, thread) = (TextMap::default(), env.io_threads.open("install"));
        let mut applier = applier(&env, map).installing_on(thread.clone());
        let (resume, paused) = std::sync::mpsc::sync_channel::<()>(1);
        drop(thread.run(move || paused.recv()));
        applier.push(ApplyTask::Install(PathBuf::new()));
        applier.start();
        let much_later = env.clock.now().plus(Duration::from_secs(1_000));
        assert_eq!(applier.pace(much_later), ApplyProgress::Normal);
        let job = applier.install_job();
        drop(applier);
        assert_eq!(job.strong_count(), 1);
        drop(resume);
        thread.run(|| ()).await.unwrap();
        assert_eq!(job.strong_count(), 0);
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn an_installation_from_before_a_restart_is_not_reported_or_repeated() {
        let env = real::env("n1").unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut map = TextMap::new(ClusterId(7), (Index(1), Term(1)), ConfState::default());
        let target = SnapshotTarget {
            dir: dir.path().to_owned(),
            group: base::types::GroupId(1),
            time_ms: 0,
            spare: 0,
        };
        TextMap::write(&map.freeze().unwrap().view.unwrap(), &target).unwrap();
        let file = dir.path().join(store::snapshot::file_name(1, 1));
        map.lack_space(1);
        let mut applier = applier(&env, map);
        for is_restarted in [true, true, false] {
            applier.paused_until = None;
            applier.push(ApplyTask::Install(file.clone()));
            applier.start();
            if is_restarted {
                applier.restart();
            }
            let (applied, _) = applier.ended().await.unwrap();
            assert_eq!(applied.installed.is_none(), is_restarted);
            assert!(applier.is_idle());
        }
    }
}
