//! Compacts partitions. The leader of a partition decides how far, and its command tells the other
//! replicas. Each node then rewrites its own segments, one partition at a time, on a thread of its
//! own. `docs/internals/decisions/key-compaction.md` has the reasons.
//!
//! A pass relies only on what the replica has saved. So after a crash, the saved state still fits
//! the segments, whichever of them were replaced.

#[cfg(test)]
mod tests;

use crate::local::{Handover, LocalPartition, lock};
use crate::shared::{Shared, settings_of};
use base::types::GroupId;
use rt::{Instant, IoThread};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use stream::compaction::Compaction;
use stream::isolation::ABORTED_MAX;
use stream::partition::Op;
use stream::topics::Settings;
use stream_log::compaction::{Compacted, Pass, Plan, Step};
use stream_log::{Error, Replacement, StreamLog};
use tokio::sync::oneshot;

/// How often replicas poll for work between two compaction decisions of a leader.
const POLLS_PER_INTERVAL: u32 = 8;
/// The state machine is asked to take a segment so many times, with this pause.
const HANDOVER_ATTEMPTS: u32 = 10;
const HANDOVER_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Compactor {
    pub(crate) shared: Arc<Shared>,
    pub(crate) thread: IoThread,
}

/// Why a pass has ended early. The next one does its work.
#[derive(Debug)]
enum Stopped {
    /// The replica has other records now, is busy with a snapshot, or is closed.
    Interrupted,
    Unreadable(Error),
    NotWritten(Error),
}

impl From<rt::io_thread::Closed> for Stopped {
    fn from(_: rt::io_thread::Closed) -> Stopped {
        Stopped::Interrupted
    }
}

impl From<Error> for Stopped {
    /// For an error of the log. The scrubber judges files that cannot be opened.
    fn from(error: Error) -> Stopped {
        match error {
            Error::OutOfRange { .. } => Stopped::Interrupted,
            Error::Damaged { .. } => Stopped::Unreadable(error),
            error => Stopped::NotWritten(error),
        }
    }
}

impl Compactor {
    /// Runs as long as the broker.
    pub(crate) async fn run(self) {
        let clock = &self.shared.clock;
        let interval = self.shared.knobs.stream_compaction_interval;
        let mut decided = clock.now();
        // When a pass has failed. The next one waits for an interval.
        let mut failed: BTreeMap<GroupId, Instant> = BTreeMap::new();
        loop {
            clock.sleep(interval / POLLS_PER_INTERVAL).await;
            if clock.now().since(decided) >= interval {
                decided = clock.now();
                self.decide_all().await;
            }
            failed.retain(|_, at| clock.now().since(*at) < interval);
            for (group, local) in self.unfinished() {
                if !failed.contains_key(&group)
                    && let Err(stopped) = self.work_on(group, &local).await
                {
                    self.on_stopped(group, &local, stopped).await;
                    failed.insert(group, clock.now());
                }
            }
        }
    }

    /// Proposes the next compaction of the partitions that this node leads.
    async fn decide_all(&self) {
        let view = self.shared.control.view();
        for topic in view.streams().topics.values() {
            let settings = Settings::read(&topic.settings).ok();
            let Some(settings) = settings.filter(|settings| settings.is_compacted) else {
                continue;
            };
            for group in &topic.partitions {
                if let Err(Stopped::Unreadable(error)) = self.decide(*group, &settings).await {
                    self.shared.report_corruption(*group, &error).await;
                }
            }
        }
    }

    async fn decide(&self, group: GroupId, settings: &Settings) -> Result<(), Stopped> {
        let led = self
            .shared
            .check_writable()
            .and_then(|()| self.shared.led(group));
        let local = led.map_err(|_| Stopped::Interrupted)?.local;
        if local.is_read_by_backup(self.shared.clock.now()) {
            return Ok(());
        }
        let (settings, now_ms) = (settings.clone(), self.shared.wall_ms());
        let job = move || next_compaction(&local, &settings, now_ms);
        if let Some(next) = self.thread.run(job).await??
            && let Err(code) = self.shared.propose_to(group, Op::Compact(next)).await
        {
            tracing::debug!(%group, ?code, "partition compaction is postponed");
        }
        Ok(())
    }

    /// The replicas that have not done or not saved what their leaders have decided.
    fn unfinished(&self) -> Vec<(GroupId, Arc<LocalPartition>)> {
        let locals = lock(&self.shared.locals).clone();
        let unfinished = locals.into_iter().filter(|(_, local)| {
            let state = lock(&local.state);
            state.saved_compaction.done != state.partition.compaction
        });
        unfinished.collect()
    }

    /// Runs a pass if one is due, and has the result saved.
    async fn work_on(&self, group: GroupId, local: &Arc<LocalPartition>) -> Result<(), Stopped> {
        if let Some(job) = self.begin(group, local) {
            self.complete(group, job).await?;
        }
        if !lock(&local.state).is_compaction_saved() {
            drop(self.shared.groups.save(group).await); // The node is stopping.
        }
        Ok(())
    }

    fn begin(&self, group: GroupId, local: &Arc<LocalPartition>) -> Option<Job> {
        let view = self.shared.control.view();
        let streams = view.streams();
        let settings = settings_of(streams, &streams.partitions.get(&group)?.topic)?;
        let keys_max = self.shared.knobs.stream_compaction_keys_max;
        Job::begin(local, &settings, keys_max, self.shared.wall_ms())
    }

    async fn complete(&self, group: GroupId, mut job: Job) -> Result<(), Stopped> {
        loop {
            if self.shared.is_reserve_near.load(Ordering::Relaxed) {
                let full = std::io::ErrorKind::StorageFull.into();
                return Err(Stopped::NotWritten(Error::Full(full)));
            }
            let step;
            (step, job) = self.thread.run(move || (job.step(), job)).await?;
            match step? {
                Step::Continue => {}
                Step::Replace(segment) => self.hand_over(group, job.offer(segment)).await?,
                Step::Done(compacted) => {
                    job.finish(compacted, self.shared.wall_ms());
                    let metrics = &self.shared.metrics;
                    metrics.stream_compacted.increment(compacted.removed);
                    return Ok(());
                }
            }
        }
    }

    /// Waits until the state machine has put the offered segment into the log.
    async fn hand_over(
        &self,
        group: GroupId,
        mut replaced: oneshot::Receiver<()>,
    ) -> Result<(), Stopped> {
        for _ in 0..HANDOVER_ATTEMPTS {
            drop(self.shared.groups.save(group).await); // The node is stopping.
            let waiting = self.shared.clock.timeout(HANDOVER_PAUSE, &mut replaced);
            if let Ok(answer) = waiting.await {
                return answer.map_err(|_| Stopped::Interrupted);
            }
        }
        Err(Stopped::Interrupted)
    }

    async fn on_stopped(&self, group: GroupId, local: &Arc<LocalPartition>, stopped: Stopped) {
        let owned = Arc::clone(local);
        let discard = move || {
            let mut log = lock(&owned.log);
            lock(&owned.handover).take();
            // Otherwise the next pass replaces the file, or the next start removes it.
            drop(log.as_mut().map(StreamLog::discard_replacement));
        };
        _ = self.thread.run(discard).await;
        let open = self.shared.local(group);
        match stopped {
            _ if !open.is_some_and(|open| Arc::ptr_eq(&open, local)) => {}
            Stopped::Interrupted => {}
            Stopped::Unreadable(error) => {
                self.shared.report_corruption(group, &error).await;
            }
            Stopped::NotWritten(error) => {
                tracing::warn!(%group, %error, "cannot compact a partition; will retry");
            }
        }
    }
}

/// What the leader of a partition should propose, if anything. Blocks on the disk.
fn next_compaction(
    local: &LocalPartition,
    settings: &Settings,
    now_ms: i64,
) -> Result<Option<Compaction>, Stopped> {
    let mut state = lock(&local.state);
    let (wanted, stable) = (state.partition.compaction, state.partition.stable());
    let expired = state
        .progress
        .expired_end(settings.delete_retention_ms, now_ms);
    let is_done = state.progress.done.end == wanted.end;
    // At the limit no transaction begins, so the partition might never get enough new bytes.
    let is_urgent = state.partition.transactions.count_aborted(wanted.end) >= ABORTED_MAX / 2;
    drop(state);
    let mut next = wanted;
    // The last record stays: some clients cannot pass an empty batch without a record after it.
    next.tombstones_end = expired.min(stable - 1).max(wanted.tombstones_end);
    if is_done && stable > wanted.end {
        let mut log = lock(&local.log);
        let log = log.as_mut().ok_or(Stopped::Interrupted)?;
        let young = match settings.compaction_lag_ms {
            0 => None,
            lag_ms => log.find_time_from(wanted.end, now_ms.saturating_sub(lag_ms))?,
        };
        let end = young.map_or(stable, |(offset, _)| offset.clamp(wanted.end, stable));
        let bytes = log.bytes_before(end);
        let new_bytes = bytes - log.bytes_before(wanted.end);
        let is_overdue = match settings.compaction_lag_ms_max {
            Some(lag_ms) => {
                let since_ms = now_ms.saturating_sub(lag_ms);
                let arrived = lock(&local.state).partition.arrivals.end_before(since_ms);
                let first = log.find_time_from(wanted.end, 0)?;
                arrived > Some(wanted.end) || first.is_some_and(|(_, time_ms)| time_ms < since_ms)
            }
            None => false,
        };
        if is_urgent || is_overdue || new_bytes * 1_000 >= bytes * settings.dirty_permille {
            next.end = end;
        }
    }
    assert!(
        next.end >= wanted.end && next.tombstones_end >= wanted.tombstones_end,
        "compaction never goes back"
    );
    assert!(
        next.end <= stable.max(wanted.end),
        "compaction does not advance past the stable offset"
    );
    Ok((next != wanted).then_some(next))
}

/// A pass over one replica.
struct Job {
    local: Arc<LocalPartition>,
    generation: u64,
    tombstones_end: i64,
    pass: Pass,
}

impl Job {
    /// None if no pass is due.
    fn begin(
        local: &Arc<LocalPartition>,
        settings: &Settings,
        keys_max: usize,
        now_ms: i64,
    ) -> Option<Job> {
        let mut state = lock(&local.state);
        let (wanted, saved) = (state.saved_compaction.wanted, state.saved_compaction.done);
        let done = state.progress.done;
        // A replica that is late may lead next, so it gives its own consumers the full time.
        let expired = state
            .progress
            .expired_end(settings.delete_retention_ms, now_ms);
        // A marker must stay while the saved state lists its transaction as aborted: consumers
        // would skip the later records of its producer.
        let tombstones_end = wanted.tombstones_end.min(expired).min(saved.end);
        let tombstones_end = tombstones_end.max(done.tombstones_end);
        let is_due = wanted.end > done.end || tombstones_end > done.tombstones_end;
        if !is_due || local.is_frozen() {
            return None;
        }
        let aborted = state.partition.transactions.aborted(0..wanted.end);
        let aborted = aborted.iter();
        let aborted = aborted.map(|transaction| {
            (
                transaction.producer_id,
                transaction.first_offset..transaction.marker_offset,
            )
        });
        let plan = Plan {
            offsets: done.end..wanted.end,
            tombstones_end,
            aborted: aborted.collect(),
            keys_max,
            period_ms: settings.period_ms(),
        };
        Some(Job {
            local: Arc::clone(local),
            generation: state.generation,
            tombstones_end,
            pass: Pass::new(plan),
        })
    }

    /// Blocks on the disk. The log is locked only for one read.
    fn step(&mut self) -> Result<Step, Stopped> {
        let mut records = lock(&self.local.log);
        let is_same = lock(&self.local.state).generation == self.generation;
        let log = records.as_mut().filter(|_| is_same);
        self.pass.read(log.ok_or(Stopped::Interrupted)?)?;
        drop(records);
        self.pass.work().map_err(Stopped::NotWritten)
    }

    /// Leaves a segment for the state machine, which takes it when it is asked to save.
    fn offer(&self, segment: Replacement) -> oneshot::Receiver<()> {
        let (replaced, receiver) = oneshot::channel();
        *lock(&self.local.handover) = Some(Handover {
            generation: self.generation,
            segment,
            replaced,
        });
        receiver
    }

    fn finish(self, compacted: Compacted, now_ms: i64) {
        let mut state = lock(&self.local.state);
        if state.generation != self.generation {
            return;
        }
        let done = Compaction {
            end: compacted.end,
            tombstones_end: self.tombstones_end,
        };
        state
            .progress
            .record(done, compacted.has_tombstones, now_ms);
        state.partition.transactions.forget_aborted(done.end);
    }
}
