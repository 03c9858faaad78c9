//! The log writer: makes the writes of all groups durable, one batch at a time, and manages the
//! segments of the log.
//!
//! While one batch is being synced, the next one is collected (group commit), so the cost of a sync
//! is shared by all writes that arrived during the previous one. Nothing is reported as durable
//! before its sync has completed. If the disk is full, or file descriptors or memory run out, the
//! writer waits and retries; any other error stops the node.

use crate::BOOTSTRAP_POSITION;
use base::sync::lock;
use base::types::{CONTROL_GROUP, GroupId, Index, NodeId, Term};
use raft::eraftpb::{Entry, HardState};
use replica::Write;
use rt::IoThread;
use rt::clock::{Clock, Instant};
use rt::net::BoxFuture;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use wal::{Record, SlowEntries, SlowGroups, SnapshotMark, Wal};

/// The write number of a group's removal. It is the highest, because nothing may follow it.
pub(crate) const REMOVAL: u64 = u64::MAX;

/// Memory that a write holds in addition to its entries, bytes: mostly the response that waits for
/// it.
const WRITE_OVERHEAD: usize = 1 << 10;

/// Records of a group that are not durable yet.
struct PendingWrite {
    group: GroupId,
    /// Number of the write, for the replica; zero for records that no replica waits for.
    number: u64,
    /// Records to write; empty if only the order must be kept.
    records: Vec<Record>,
}

/// Result of a batch that became durable.
pub struct Persisted {
    /// Number of the last durable write of each group that waits for it.
    pub numbers: BTreeMap<GroupId, u64>,
    /// Time from the start of the write to the end of the sync.
    pub took: Duration,
}

/// Result of a write.
pub enum WriteResult {
    Done(Persisted),
    /// The disk is full; the batch is kept and retried.
    DiskFull,
    /// The log or its I/O thread failed.
    Failed(String),
}

/// Result of a trim.
#[derive(Default)]
pub struct LogTrimmed {
    /// Groups that keep old segments alive until they have a new snapshot.
    pub held_by: Vec<GroupId>,
    /// Size of the log, bytes.
    pub log_bytes: u64,
}

/// A running write. Returns its batch, which is written again if the disk is full.
type RunningWrite = BoxFuture<'static, (Result<Synced, wal::Error>, Vec<PendingWrite>)>;

/// A batch that is durable.
struct Synced {
    /// Time from the start of the write to the end of the sync.
    took: Duration,
    /// True if there is no spare segment for when the current one is full.
    needs_spare: bool,
    /// See [`LogWriter::control_bytes_after_mark`].
    after_mark: (Index, u64),
}

pub struct LogWriter {
    /// The log; at most one job on the I/O thread locks it at a time.
    wal: Arc<Mutex<Wal>>,
    /// I/O thread for appends.
    io_thread: IoThread,
    /// I/O thread that fills spare segments and reads old ones, so that neither appends nor
    /// snapshots delay that, or wait for it.
    spare_thread: IoThread,
    /// Measures the duration of syncs.
    clock: Clock,
    /// Writes for the next batch, in order.
    queue: VecDeque<PendingWrite>,
    running: Option<RunningWrite>,
    /// Memory of the entries in the queue, bytes.
    queued_bytes: u64,
    /// The same for the running batch.
    running_bytes: u64,
    /// True after a write has failed. Nothing later may be reported as durable, because the log
    /// would have a gap before it.
    has_failed: bool,
    /// Start of the running write.
    write_started: Instant,
    /// The disk is full: no retry before this.
    paused_until: Option<Instant>,
    /// True from the first write that finds the disk full until a write succeeds. Limits the
    /// warning to one.
    full_warned: bool,
    /// True if the last batch found no spare segment for when the current one is full.
    needs_spare: bool,
    after_mark: (Index, u64),
    /// True while a spare segment is being created.
    creating_spare: Arc<AtomicBool>,
    /// True while entries of slow groups are moved out of old segments.
    is_moving: Arc<AtomicBool>,
    /// True once the log has been handed over to be opened again. Trims that are still running may
    /// then fail, which is not an error.
    is_retired: Arc<AtomicBool>,
}

/// Pause before a retry after the disk was full.
const FULL_PAUSE: Duration = Duration::from_millis(200);

impl LogWriter {
    /// Writes to `wal` on `io_thread`; spare segments are filled on `spare_thread`.
    pub fn new(wal: Wal, io_thread: IoThread, spare_thread: IoThread, clock: Clock) -> Self {
        LogWriter {
            io_thread,
            spare_thread,
            clock,
            queue: VecDeque::new(),
            running: None,
            queued_bytes: 0,
            running_bytes: 0,
            has_failed: false,
            write_started: Instant::default(),
            paused_until: None,
            full_warned: false,
            // A log without segments may never be written to, so reserve no space for it yet.
            needs_spare: wal.stats().segments > 0,
            after_mark: wal.bytes_after_mark(CONTROL_GROUP),
            creating_spare: Arc::default(),
            is_moving: Arc::default(),
            is_retired: Arc::default(),
            wal: Arc::new(Mutex::new(wal)),
        }
    }

    /// Queues a write of a replica.
    pub fn write(&mut self, group: GroupId, write: Write) {
        check_write(&write);
        // The order matters for replay: the snapshot mark may empty the log, and the entries
        // continue from it. All records go into one atomic batch, so a crash cannot leave a commit
        // index without its entries.
        let mut records = Vec::new();
        if let Some((index, term)) = write.snapshot {
            let mark = SnapshotMark { index, term };
            records.push(Record::SnapshotMark { group, mark });
        }
        if !write.entries.is_empty() {
            let size = |entry: &Entry| size_of::<Entry>() + entry.context.len() + entry.data.len();
            let bytes = WRITE_OVERHEAD + write.entries.iter().map(size).sum::<usize>();
            self.queued_bytes += bytes as u64;
            let entries = write.entries.into_iter().map(to_wal).collect();
            records.push(Record::Entries { group, entries });
        }
        if let Some(state) = write.hard_state {
            records.push(Record::HardState {
                group,
                state: hard_state_to_wal(&state),
            });
        }
        self.push(group, write.number, records);
    }

    /// Queues the mark of a snapshot file that covers the log of `group`.
    pub(crate) fn mark_snapshot(&mut self, group: GroupId, index: Index, term: Term) {
        let mark = SnapshotMark { index, term };
        self.push(group, 0, vec![Record::SnapshotMark { group, mark }]);
    }

    /// Queues the beginning of a new group's log. Durable before anything that the group writes
    /// later.
    pub(crate) fn found_group(&mut self, group: GroupId) {
        let (index, term) = BOOTSTRAP_POSITION;
        self.push(group, 0, founding_records(group, index, term).into());
    }

    /// Queues the end of `group`. Its replica must write nothing afterwards. When the removal is
    /// durable, [`REMOVAL`] is reported as the number of its last write.
    pub(crate) fn remove_group(&mut self, group: GroupId) {
        self.push(group, REMOVAL, vec![Record::Removal { group }]);
    }

    fn push(&mut self, group: GroupId, number: u64, records: Vec<Record>) {
        self.queue.push_back(PendingWrite {
            group,
            number,
            records,
        });
    }

    /// The log, shared with any running job.
    #[cfg(feature = "testing")]
    pub fn shared_wal(&self) -> Arc<Mutex<Wal>> {
        Arc::clone(&self.wal)
    }

    /// Gives up the log. The caller must retire it before it opens the directory again.
    pub(crate) fn into_wal(self) -> Arc<Mutex<Wal>> {
        self.is_retired.store(true, Ordering::Relaxed);
        self.wal
    }

    /// Whether the last write has found the disk full.
    pub fn is_full(&self) -> bool {
        self.full_warned
    }

    /// True if nothing is queued or being written.
    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.running.is_none()
    }

    /// Memory of the entries that are not durable yet, bytes.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.queued_bytes + self.running_bytes
    }

    /// Duration of the running write so far.
    pub fn running_for(&self, now: Instant) -> Option<Duration> {
        self.running.as_ref().map(|_| now.since(self.write_started))
    }

    /// Starts the next batch if none is running. If there is nothing to write, returns the result
    /// immediately.
    pub fn start(&mut self) -> Option<Persisted> {
        if self.running.is_some() || self.queue.is_empty() || self.has_failed {
            return None;
        }
        // Empty writes only wait for earlier ones. No batch is running, so those are all durable,
        // and no sync is needed.
        if self.queue.iter().all(|write| write.records.is_empty()) {
            assert_eq!(self.queued_bytes, 0, "entries would count as durable");
            return Some(merge_batch(self.queue.drain(..).collect(), Duration::ZERO));
        }
        if self
            .paused_until
            .is_some_and(|until| self.clock.now() < until)
        {
            return None;
        }
        self.paused_until = None;
        assert_eq!(self.running_bytes, 0, "one batch runs at a time");
        self.running_bytes = std::mem::take(&mut self.queued_bytes);
        let mut batch: Vec<PendingWrite> = self.queue.drain(..).collect();
        let records: Vec<Record> = batch
            .iter_mut()
            .flat_map(|write| std::mem::take(&mut write.records))
            .collect();
        let wal = Arc::clone(&self.wal);
        let clock = self.clock.clone();
        let job = self.io_thread.run(move || {
            let start = clock.now();
            let mut wal = lock(&wal);
            let result = wal.append_and_sync(&records);
            // Everything in this batch is acknowledged next.
            assert!(result.is_err() || wal.stats().synced == wal.stats().batch);
            let needs_spare = wal.stats().prepared == 0;
            (
                result.map(|_| Synced {
                    took: clock.now().since(start),
                    needs_spare,
                    after_mark: wal.bytes_after_mark(CONTROL_GROUP),
                }),
                records,
            )
        });
        self.write_started = self.clock.now();
        self.running = Some(Box::pin(async move {
            match job.await {
                Ok((result, records)) => {
                    // Hand the records back for a retry after a full disk. They are all attached to
                    // the first write, which keeps their order.
                    if let Some(first) = batch.first_mut() {
                        first.records = records;
                    }
                    (result, batch)
                }
                Err(closed) => (Err(wal::Error::poisoned(closed.to_string())), batch),
            }
        }));
        None
    }

    /// Waits for the running batch; never returns if there is none.
    pub async fn ended(&mut self) -> WriteResult {
        let Some(running) = &mut self.running else {
            return std::future::pending().await;
        };
        // Awaited by reference: the event loop drops this future whenever another input wins its
        // `select!`, and the batch must survive that.
        let (result, batch) = running.await;
        self.running = None;
        let bytes = std::mem::take(&mut self.running_bytes);
        match result {
            Ok(synced) => {
                assert!(!self.has_failed, "the log has a gap before this batch");
                self.needs_spare = synced.needs_spare;
                self.after_mark = synced.after_mark;
                self.full_warned = false;
                WriteResult::Done(merge_batch(batch, synced.took))
            }
            Err(error) if error.is_full() => {
                // Without its records, the retry would be taken for an empty batch and reported as
                // durable.
                assert!(batch.iter().any(|write| !write.records.is_empty()));
                self.queued_bytes += bytes;
                // Back to the front of the queue. Raft already has these entries in memory, and
                // later writes build on them, so they can be neither dropped nor overtaken.
                for write in batch.into_iter().rev() {
                    self.queue.push_front(write);
                }
                self.paused_until = Some(self.clock.now().plus(FULL_PAUSE));
                if !std::mem::replace(&mut self.full_warned, true) {
                    tracing::warn!(%error, "the log cannot be written now; retrying");
                }
                WriteResult::DiskFull
            }
            Err(error) => {
                // Never retry: after a failed sync the kernel may have dropped the data, and the
                // next sync would report success.
                self.has_failed = true;
                WriteResult::Failed(error.to_string())
            }
        }
    }

    /// Reads entries of `group` from `first` to `last`, or as many as `bytes_max` allows. The log's
    /// own thread only locates them; `files_thread` reads them, so that a lagging follower does not
    /// delay appends.
    pub fn read_entries(
        &self,
        group: GroupId,
        first: Index,
        last: Index,
        bytes_max: u64,
        files_thread: IoThread,
    ) -> BoxFuture<'static, Result<Vec<Entry>, wal::Error>> {
        let wal = Arc::clone(&self.wal);
        let located = self
            .io_thread
            .run(move || lock(&wal).read_job(group, first, last, bytes_max));
        Box::pin(async move {
            let job = located.await;
            let Some(job) = job.map_err(|closed| wal::Error::poisoned(closed.to_string()))?? else {
                return Ok(Vec::new());
            };
            let entries = files_thread.run(move || job.run()).await;
            let entries = entries.map_err(|closed| wal::Error::poisoned(closed.to_string()))??;
            Ok(entries.into_iter().map(from_wal).collect())
        })
    }

    /// Releases the entries of `group` up to `index`, which a snapshot covers, and removes the
    /// segments that are no longer needed.
    ///
    /// Slow groups may still need entries in those segments. These are read on another thread, so
    /// that no append waits, and then appended again. Large ones may use up to `space_bytes` of the
    /// disk.
    pub fn release(
        &self,
        group: GroupId,
        index: Index,
        space_bytes: u64,
    ) -> BoxFuture<'static, Result<LogTrimmed, String>> {
        let (wal, io_thread) = (Arc::clone(&self.wal), self.io_thread.clone());
        let spare_thread = self.spare_thread.clone();
        let (is_moving, is_retired) = (Arc::clone(&self.is_moving), Arc::clone(&self.is_retired));
        let log = Arc::clone(&wal);
        let begun = self.io_thread.run(move || {
            let mut wal = lock(&log);
            wal.release(group, index);
            let slow = wal.slow_groups(space_bytes);
            // Only one trim at a time moves entries. The others trim what they can without reading.
            let must_read = !slow.is_empty() && !is_moving.swap(true, Ordering::Relaxed);
            Ok::<_, String>(if must_read {
                Begun::Reads(Box::new(slow), is_moving)
            } else {
                Begun::Trimmed(trim(&mut wal, slow.without_reading())?)
            })
        });
        let trimmed = async move {
            let (slow, is_moving) = match begun.await.map_err(|closed| closed.to_string())?? {
                Begun::Trimmed(trimmed) => return Ok(trimmed),
                Begun::Reads(slow, is_moving) => (slow, is_moving),
            };
            let read = spare_thread.run(move || slow.read()).await;
            let read = read.map_err(|closed| closed.to_string())?;
            let trimmed = io_thread.run(move || trim(&mut lock(&wal), read)).await;
            is_moving.store(false, Ordering::Relaxed);
            trimmed.map_err(|closed| closed.to_string())?
        };
        Box::pin(async move {
            match trimmed.await {
                Err(_) if is_retired.load(Ordering::Relaxed) => Ok(LogTrimmed::default()),
                result => result,
            }
        })
    }

    /// True if there is no spare segment and none is being created: call
    /// [`LogWriter::create_spare`].
    pub fn needs_spare_segment(&self) -> bool {
        self.needs_spare && !self.creating_spare.load(Ordering::Relaxed)
    }

    /// Creates a spare segment; fills and syncs it on an I/O thread of its own, so that no append
    /// waits. If this fails, the segment is created when it is needed, or the append returns the
    /// error.
    pub fn create_spare(&mut self) -> BoxFuture<'static, ()> {
        self.creating_spare.store(true, Ordering::Relaxed);
        // Until the next batch reports otherwise.
        self.needs_spare = false;
        let (wal, preparing) = (Arc::clone(&self.wal), Arc::clone(&self.creating_spare));
        let (io_thread, spare_thread) = (self.io_thread.clone(), self.spare_thread.clone());
        Box::pin(async move {
            make_spare(wal, io_thread, spare_thread).await;
            preparing.store(false, Ordering::Relaxed);
        })
    }

    /// The snapshot mark of the control group, and the bytes of this log after that entry, as of
    /// the last batch.
    pub(crate) fn control_bytes_after_mark(&self) -> (Index, u64) {
        self.after_mark
    }

    /// Size and number of segments, as of the last change.
    pub fn stats(&self) -> Option<wal::Stats> {
        // The event loop must not block on a sync. While a job holds the lock this returns `None`,
        // and the caller asks again later.
        self.wal.try_lock().ok().map(|wal| wal.stats())
    }
}

/// Waits for the running batch of `writer`; never returns if there is none.
pub async fn write_ended(writer: Option<&mut LogWriter>) -> WriteResult {
    match writer {
        Some(writer) => writer.ended().await,
        None => std::future::pending().await,
    }
}

/// The result of a trim's first step.
enum Begun {
    Trimmed(LogTrimmed),
    /// Entries of these groups must be read first.
    Reads(Box<SlowGroups>, Arc<AtomicBool>),
}

fn trim(wal: &mut Wal, slow: SlowEntries) -> Result<LogTrimmed, String> {
    let held_by = match wal.trim_with(slow) {
        // No space to rewrite the entries that are still needed: the log keeps its segments until
        // there is.
        Err(error) if error.is_full() => Vec::new(),
        other => other.map_err(|error| error.to_string())?.held_by,
    };
    Ok(LogTrimmed {
        held_by,
        log_bytes: wal.stats().bytes,
    })
}

/// Fills a segment on `spare_thread` and adds it to the log on `io_thread`, unless the log has a
/// spare one.
async fn make_spare(wal: Arc<Mutex<Wal>>, io_thread: IoThread, spare_thread: IoThread) {
    let log = Arc::clone(&wal);
    let Ok(Ok(Some(job))) = io_thread.run(move || lock(&log).spare_job()).await else {
        return;
    };
    let Ok(Ok(spare)) = spare_thread.run(move || job.run()).await else {
        return;
    };
    // A failure here makes the log unusable, and the next append returns the error.
    drop(io_thread.run(move || lock(&wal).adopt_spare(spare)).await);
}

/// The first records of a founding member's log. All founders start from the same position
/// (`index`, `term`), as if from a shared snapshot, so their logs match from the beginning.
pub fn founding_records(group: GroupId, index: Index, term: Term) -> [Record; 2] {
    let mark = SnapshotMark { index, term };
    let state = wal::HardState {
        term,
        vote: NodeId(0),
        commit: index,
    };
    [
        Record::SnapshotMark { group, mark },
        Record::HardState { group, state },
    ]
}

/// Panics if a member could not restart from a log that ends with `write`: its commit index must
/// lie within the log, and its term must not be behind that of its entries.
fn check_write(write: &Write) {
    assert!(write.number != 0 && write.number != REMOVAL);
    let Some(state) = &write.hard_state else {
        return assert!(write.entries.is_empty() && write.snapshot.is_none());
    };
    if let Some((index, term)) = write.snapshot {
        assert!(index.0 <= state.commit && term.0 <= state.term);
        assert!(
            write
                .entries
                .first()
                .is_none_or(|first| first.index == index.0 + 1)
        );
    }
    if let Some(last) = write.entries.last() {
        assert!(state.commit <= last.index && last.term <= state.term);
    }
}

/// Reduces a durable batch to the highest write number of each group.
fn merge_batch(batch: Vec<PendingWrite>, took: Duration) -> Persisted {
    let mut numbers = BTreeMap::new();
    for write in batch.into_iter().filter(|write| write.number != 0) {
        // The last number stands for all earlier ones.
        assert!(numbers.get(&write.group) < Some(&write.number));
        numbers.insert(write.group, write.number);
    }
    Persisted { numbers, took }
}

fn to_wal(entry: Entry) -> wal::Entry {
    wal::Entry {
        index: Index(entry.index),
        term: Term(entry.term),
        kind: u8::try_from(entry.entry_type).expect("entry types are validated on receipt"),
        context: entry.context,
        data: entry.data,
    }
}

/// Converts an entry from the WAL.
pub fn from_wal(entry: wal::Entry) -> Entry {
    Entry {
        index: entry.index.0,
        term: entry.term.0,
        entry_type: i32::from(entry.kind),
        context: entry.context,
        data: entry.data,
        ..Entry::default()
    }
}

fn hard_state_to_wal(state: &HardState) -> wal::HardState {
    wal::HardState {
        term: Term(state.term),
        vote: NodeId(state.vote),
        commit: Index(state.commit),
    }
}

/// Converts a hard state from the WAL.
pub(crate) fn hard_state_from_wal(state: wal::HardState) -> HardState {
    HardState {
        term: state.term.0,
        vote: state.vote.0,
        commit: state.commit.0,
    }
}

/// Options of the log. The segment size is rounded down to whole sectors, because the simulator
/// draws arbitrary sizes.
pub fn wal_options(knobs: &base::knobs::Knobs) -> wal::Options {
    wal::Options::new((knobs.segment_bytes / 512 * 512).max(8 << 10))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes what is queued. Returns the numbers that are reported.
    async fn write_all(writer: &mut LogWriter) -> BTreeMap<GroupId, u64> {
        assert!(!writer.is_idle(), "a write is queued");
        assert!(writer.start().is_none());
        assert!(!writer.is_idle(), "a write is running");
        let WriteResult::Done(persisted) = writer.ended().await else {
            panic!("the write has failed");
        };
        assert!(writer.is_idle());
        persisted.numbers
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn a_group_that_is_removed_leaves_the_log_before_the_writer_is_idle() {
        let (env, dir) = (rt::real::env("n1").unwrap(), tempfile::tempdir().unwrap());
        let open = || Wal::open(dir.path(), wal::Options::new(64 << 10)).unwrap();
        let thread = env.io_threads.open("wal");
        let mut writer = LogWriter::new(open().0, thread.clone(), thread, env.clock);
        for group in [2, 3] {
            writer.found_group(GroupId(group));
        }
        assert_eq!(write_all(&mut writer).await, [].into());
        writer.remove_group(GroupId(2));
        assert_eq!(write_all(&mut writer).await, [(GroupId(2), REMOVAL)].into());
        lock(&writer.into_wal()).retire();
        assert_eq!(Vec::from_iter(open().1.groups.into_keys()), [GroupId(3)]);
    }
}
