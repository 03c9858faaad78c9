//! Internal limits and intervals in one table: meaning, default, and the range from which
//! simulation draws them.
//!
//! Operators set [`crate::config::Config`]; knobs are for developers. A knob exists only if a bound
//! or a trade-off needs a number.

use crate::feature_level::MAX;
use std::time::Duration;

/// Timing profile of a Raft group, chosen by the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// One rack or room: heartbeat 50 ms, election 150-300 ms.
    Lan,
    /// Between rooms or small sites (default): heartbeat 100 ms, election 500-1000 ms.
    Edge,
    /// Between cities: heartbeat 200 ms, election 1000-2000 ms.
    Wan,
}

/// Timings of a profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Interval of raft-rs ticks.
    pub tick: Duration,
    /// Ticks between heartbeats.
    pub heartbeat_ticks: usize,
    /// Shortest election timeout, ticks.
    pub election_ticks_min: usize,
    /// Upper bound of the election timeout, ticks (exclusive).
    pub election_ticks_max: usize,
}

impl Profile {
    pub fn timing(self) -> Timing {
        let (tick_ms, heartbeat_ticks, election_ticks_min, election_ticks_max) = match self {
            Profile::Lan => (10, 5, 15, 30),
            Profile::Edge => (50, 2, 10, 20),
            Profile::Wan => (100, 2, 10, 20),
        };
        Timing {
            tick: Duration::from_millis(tick_ms),
            heartbeat_ticks,
            election_ticks_min,
            election_ticks_max,
        }
    }

    /// Time without a leader after which an election has certainly started.
    pub fn election_max(self) -> Duration {
        let timing = self.timing();
        timing.tick * u32::try_from(timing.election_ticks_max).unwrap_or(u32::MAX)
    }
}

/// Heartbeats that a worker sends within the time after which it is marked down, at least: some may
/// be late, and one may go to a manager that has failed.
const HEARTBEATS_MIN: u32 = 5;

impl Knobs {
    /// Heartbeat interval that the leader requests from workers: shorter than the default if
    /// `worker_down` is short.
    pub fn worker_heartbeat_interval(&self) -> Duration {
        self.worker_heartbeat.min(self.worker_down / HEARTBEATS_MIN)
    }

    /// The feature level that this node offers to the other founding members of a new cluster.
    pub fn bootstrap_level(&self) -> u32 {
        self.feature_level_initial.min(self.feature_level_max)
    }
}

macro_rules! knobs {
    ($($(#[$meta:meta])* $name:ident: $kind:ty = $default:expr, $range:expr;)*) => {
        /// Internal limits and intervals of one node.
        #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
        pub struct Knobs {
            $($(#[$meta])* pub $name: $kind,)*
        }

        impl Default for Knobs {
            fn default() -> Self {
                Knobs { $($name: $default,)* }
            }
        }

        impl Knobs {
            /// Draws every knob from its simulation range: `draw(low, high)` returns a number in
            /// `low..=high`.
            pub fn randomized(mut draw: impl FnMut(u64, u64) -> u64) -> Self {
                $(let $name = { let range: (u64, u64) = $range; draw(range.0, range.1) };)*
                Knobs { $($name: FromDraw::from_draw($name),)* }
            }

            /// The names of all knobs.
            pub const NAMES: &[&str] = &[$(stringify!($name),)*];
        }
    };
}

/// A knob's value from a drawn number (milliseconds for durations).
trait FromDraw {
    fn from_draw(number: u64) -> Self;
}

impl FromDraw for usize {
    fn from_draw(number: u64) -> Self {
        usize::try_from(number).unwrap_or(usize::MAX)
    }
}

impl FromDraw for u32 {
    fn from_draw(number: u64) -> Self {
        u32::try_from(number).unwrap_or(u32::MAX)
    }
}

impl FromDraw for u64 {
    fn from_draw(number: u64) -> Self {
        number
    }
}

impl FromDraw for Duration {
    fn from_draw(number: u64) -> Self {
        Duration::from_millis(number)
    }
}

knobs! {
    /// Size of a WAL segment file, bytes.
    segment_bytes: u64 = 16 << 20, (8 << 10, 128 << 10);
    /// Log entries between snapshots.
    snapshot_entries: u64 = 10_000, (50, 2_000);
    /// Entries kept in the log below a snapshot, for followers that lag a little; fewer if they are
    /// large.
    snapshot_margin: u64 = 5_000, (5, 100);
    /// Log bytes since the last snapshot that trigger the next one, whatever the entry count; up to
    /// four times as many for a large state.
    snapshot_log_bytes: u64 = 64 << 20, (64 << 10, 4 << 20);
    /// A snapshot that is due by entry count waits until the log since the last one has at least
    /// this share of its size, percent: bounds write amplification.
    snapshot_ratio_percent: u64 = 100, (10, 200);
    /// Snapshot files kept.
    snapshots_kept: usize = 2, (1, 3);
    /// Bytes of one snapshot chunk on the wire.
    snapshot_chunk_bytes: usize = 256 << 10, (1 << 10, 64 << 10);
    /// Proposals, reads and admin requests waiting for the replica.
    request_queue_len_max: usize = 4096, (64, 1024);
    /// Raft messages waiting for the replica.
    inbox_len_max: usize = 4096, (64, 1024);
    /// Maximum number of requests or messages that a loop takes from its queue at a time.
    batch_len_max: usize = 256, (1, 64);
    /// Frames waiting for one peer connection; more are dropped and the peer is reported
    /// unreachable.
    peer_queue_len_max: usize = 1024, (32, 512);
    /// Forwarded requests in progress from one peer.
    forward_len_max: usize = 2048, (32, 512);
    /// Open connections from peers; more are closed immediately.
    peer_connections_max: usize = 256, (64, 256);
    /// Largest frame between peers, bytes.
    frame_bytes_max: usize = 64 << 20, (8 << 20, 8 << 20);
    /// Largest append message, bytes.
    append_bytes_max: u64 = 1 << 20, (4 << 10, 256 << 10);
    /// Append messages in flight to one follower.
    append_inflight_max: usize = 256, (2, 64);
    /// Proposed bytes not yet committed.
    uncommitted_bytes_max: u64 = 64 << 20, (1 << 20, 16 << 20);
    /// Timeout of connecting to a peer, handshake included.
    connect_timeout: Duration = Duration::from_millis(1_000), (300, 1_500);
    /// First pause before reconnecting.
    reconnect_min: Duration = Duration::from_millis(20), (10, 50);
    /// Longest pause before reconnecting.
    reconnect_max: Duration = Duration::from_millis(500), (200, 1_000);
    /// Time without data after which a peer connection is closed, if a response is expected.
    peer_idle_timeout: Duration = Duration::from_millis(5_000), (1_500, 5_000);
    /// Timeout of client requests that set none.
    request_timeout: Duration = Duration::from_millis(5_000), (2_000, 5_000);
    /// Time without events after which a watch reports its progress to the client.
    watch_progress: Duration = Duration::from_millis(5_000), (500, 3_000);
    /// A read-index request without a response is repeated after this time.
    read_retry: Duration = Duration::from_millis(300), (100, 500);
    /// Time without progress after which the leader gives up a snapshot transfer.
    snapshot_timeout: Duration = Duration::from_millis(10_000), (2_000, 6_000);
    /// Interval between checks of the free disk space.
    disk_check: Duration = Duration::from_millis(1_000), (200, 1_000);
    /// Free disk space below which the node refuses writes, bytes (at least 4 segments).
    disk_low_bytes: u64 = 256 << 20, (2 << 20, 4 << 20);
    /// Longest graceful shutdown, leadership transfer included.
    stop_timeout: Duration = Duration::from_millis(5_000), (2_000, 5_000);
    /// Client sessions kept; beyond that the least recently used one is evicted.
    sessions_max: u64 = 10_000, (8, 64);
    /// Revisions of history kept at most, whatever their age and size.
    history_revisions: u64 = 1_000_000_000, (200, 5_000);
    /// Age at which the leader compacts history.
    history_age: Duration = Duration::from_millis(86_400_000), (3_600_000, 86_400_000);
    /// Size of replaced and deleted values above which the leader compacts history, bytes.
    history_bytes: u64 = 512 << 20, (64 << 20, 512 << 20);
    /// Records that a long read passes before the others get their turn.
    read_slice_records: u64 = 2_000, (16, 256);
    /// Entries waiting to be applied at which the replica stops taking requests.
    apply_backlog_max: usize = 8_192, (64, 2_048);
    /// Block cache of the store, bytes.
    store_cache_bytes: u64 = 32 << 20, (64 << 10, 512 << 10);
    /// Size at which the store's table in memory is written to disk, approximate bytes. Up to three
    /// tables are in memory.
    store_memtable_bytes: usize = 32 << 20, (16 << 10, 256 << 10);
    /// A store up to this size is verified before the node uses it, a larger one afterwards, bytes.
    store_verify_first_bytes: u64 = 64 << 20, (0, 256 << 10);
    /// Interval between heartbeats of a worker, if its leader does not request a shorter one.
    worker_heartbeat: Duration = Duration::from_millis(1_000), (500, 1_000);
    /// Safety margin before the end of a worker's lease, by which every process that needs the
    /// lease has been killed.
    worker_lease_margin: Duration = Duration::from_millis(1_000), (500, 2_000);
    /// Longest grace period of a task that stops because its worker's lease runs out.
    worker_lease_grace_max: Duration = Duration::from_millis(5_000), (1_000, 5_000);
    /// Longest pause between two health checks of a task until one succeeds.
    worker_probe: Duration = Duration::from_millis(1_000), (200, 2_000);
    /// Time between taking a task with published ports out of the proxies and its stop signal.
    worker_drain: Duration = Duration::from_millis(1_000), (100, 2_000);
    /// Pause before a process that survived a kill is killed again.
    worker_kill_retry: Duration = Duration::from_millis(5_000), (1_000, 5_000);
    /// Size at which a task's log file is rotated, bytes.
    task_log_bytes: u64 = 10 << 20, (1 << 10, 64 << 10);
    /// Rotated log files kept for each task.
    task_logs_kept: usize = 2, (1, 3);
    /// Timeout of a worker for connecting to a manager, and for each call.
    worker_call_timeout: Duration = Duration::from_millis(2_500), (1_000, 3_000);
    /// Longest time a manager holds a worker's request for assignments while nothing changes.
    worker_poll_wait: Duration = Duration::from_millis(20_000), (1_000, 20_000);
    /// First pause of a worker before it tries the next manager; doubles with each failure, and is
    /// drawn from its upper half.
    worker_retry_min: Duration = Duration::from_millis(100), (20, 300);
    /// Longest such pause.
    worker_retry_max: Duration = Duration::from_millis(5_000), (500, 5_000);
    /// Time without a response from any manager after which a worker ends its registration and
    /// registers again.
    worker_silence_max: Duration = Duration::from_millis(5_000), (2_000, 8_000);
    /// Maximum number of reports in one call.
    worker_report_len_max: usize = 256, (1, 64);
    /// Pause before a worker retries to write its state, or to call an executor that does not
    /// respond.
    worker_save_retry: Duration = Duration::from_millis(1_000), (100, 2_000);
    /// Interval between checks of the size of task logs.
    task_log_check: Duration = Duration::from_millis(5_000), (1_000, 10_000);
    /// Results of an executor, and updates from managers, waiting for the worker.
    worker_queue_len_max: usize = 1_024, (4, 256);
    /// Time without contact after which a worker is marked down.
    worker_down: Duration = Duration::from_millis(30_000), (5_000, 30_000);
    /// Time after an acknowledged heartbeat for which a worker may run tasks that need a
    /// lease.
    worker_lease: Duration = Duration::from_millis(30_000), (10_000, 30_000);
    /// Calls of workers waiting for the leader's manager; more are rejected as overload.
    worker_calls_max: usize = 4_096, (64, 1_024);
    /// Registrations of workers that are proposed at a time; up to `worker_calls_max` more wait.
    worker_registrations_max: usize = 256, (8, 64);
    /// Time for which reports of workers are collected for one entry.
    report_batch_delay: Duration = Duration::from_millis(3), (1, 10);
    /// Reports of workers in one entry, approximate bytes.
    report_bytes_max: usize = 512 << 10, (4 << 10, 64 << 10);
    /// Changes of a scheduler plan in one entry.
    plan_changes_max: usize = 1_000, (5, 200);
    /// Size of a scheduler plan in one entry, approximate bytes.
    plan_bytes_max: usize = 512 << 10, (4 << 10, 64 << 10);
    /// Shortest pause between two passes of the reconciler.
    reconcile_pause: Duration = Duration::from_millis(5), (1, 20);
    /// Pause of the manager after a failure.
    manager_retry: Duration = Duration::from_millis(500), (100, 1_000);
    /// Time for which managers try to connect to a silent worker before it is marked unreachable.
    worker_unreachable: Duration = Duration::from_millis(3_000), (2_000, 3_000);
    /// Time for which a leader waits for an append that carries the commit index to its followers,
    /// before it sends a separate message.
    commit_broadcast_delay: Duration = Duration::from_millis(1), (1, 20);
    /// Highest feature level that this node reads. The simulator sets it per node.
    feature_level_max: u32 = MAX, (MAX.into(), MAX.into());
    /// Highest feature level at which this node bootstraps a cluster. Tests of upgrades lower it.
    feature_level_initial: u32 = MAX, (MAX.into(), MAX.into());
    /// Length of a segment file of a stream partition, bytes.
    stream_segment_bytes: u64 = 64 << 20, (64 << 10, 1 << 20);
    /// Bytes of commands that all stream partitions of a node together may have since they were
    /// saved. A restart applies them again, and the log keeps them on disk.
    stream_unsaved_bytes: usize = 64 << 20, (64 << 10, 4 << 20);
    /// Bytes of stream partitions that the scrubber reads per second.
    stream_scrub_bytes_per_s: u64 = 8 << 20, (256 << 10, 8 << 20);
    /// Pause of the scrubber before each round over all partitions.
    stream_scrub_pause: Duration = Duration::from_secs(3_600), (5_000, 30_000);
    /// Interval at which the leader of a partition decides whether to compact it.
    stream_compaction_interval: Duration = Duration::from_secs(30), (3_000, 10_000);
    /// Keys that one pass of compaction remembers, with about 40 bytes each.
    stream_compaction_keys_max: usize = 1 << 20, (16, 128);
}
