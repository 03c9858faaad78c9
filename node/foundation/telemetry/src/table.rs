//! The metrics of a manager without labels; `labelled` has the others. A new metric is one row, and
//! one line that sets it: `metrics.snapshots.increment(1)`.

use metrics::{Counter, Gauge, Histogram, Key, Recorder};
use metrics_exporter_prometheus::PrometheusRecorder;

/// Histogram buckets for operations that wait for disk or network, seconds.
pub(crate) const SLOW_SECONDS: [f64; 15] = [
    0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0,
    10.0,
];

/// Histogram buckets for operations in memory or cache, seconds.
pub(crate) const FAST_SECONDS: [f64; 12] = [
    0.000_01, 0.000_025, 0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.005, 0.01, 0.05, 0.25, 1.0,
];

/// Histogram buckets for long operations, seconds.
const LONG_SECONDS: [f64; 12] = [
    0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 120.0, 300.0, 600.0, 1_800.0, 3_600.0,
];

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Counter,
    Gauge,
    /// The upper bounds of the buckets.
    Histogram(&'static [f64]),
}

/// One metric in the table.
pub struct Family {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    /// Description, shown in the `# HELP` line.
    pub(crate) help: &'static str,
}

pub(crate) const fn family(name: &'static str, kind: Kind, help: &'static str) -> Family {
    Family { name, kind, help }
}

/// A metric without labels. It is registered with the recorder, so that it is present from the
/// first scrape.
trait Unlabelled {
    fn register(recorder: &PrometheusRecorder, name: &'static str) -> Self;
}

impl Unlabelled for Counter {
    fn register(recorder: &PrometheusRecorder, name: &'static str) -> Self {
        recorder.register_counter(&Key::from_static_name(name), &super::SOURCE)
    }
}

impl Unlabelled for Gauge {
    fn register(recorder: &PrometheusRecorder, name: &'static str) -> Self {
        recorder.register_gauge(&Key::from_static_name(name), &super::SOURCE)
    }
}

impl Unlabelled for Histogram {
    fn register(recorder: &PrometheusRecorder, name: &'static str) -> Self {
        recorder.register_histogram(&Key::from_static_name(name), &super::SOURCE)
    }
}

macro_rules! unlabelled {
    ($(
        $(#[doc = $help:literal])+
        $field:ident: $kind:ident $(($bounds:expr))? $name:literal;
    )*) => {
        /// The metrics without labels. Set one where its value is known.
        pub struct Values {
            $($(#[doc = $help])+ pub $field: $kind,)*
        }

        impl Values {
            pub(crate) fn register(recorder: &PrometheusRecorder) -> Values {
                Values {
                    $($field: Unlabelled::register(recorder, $name),)*
                }
            }
        }

        const UNLABELLED: &[Family] = &[
            $(family($name, Kind::$kind $(($bounds))?, concat!($($help),+)),)*
        ];
    };
}

unlabelled! {
    /// 1 if this node is the leader, else 0. The sum over all nodes of a cluster is 1.
    is_leader: Gauge "seaworthy_raft_is_leader";
    /// Members of the cluster, including this node, in its applied state.
    peers: Gauge "seaworthy_raft_peers_total";
    /// Index of the last entry in this node's log.
    log_index: Gauge "seaworthy_raft_log_index";
    /// Index of the last applied log entry.
    applied_index: Gauge "seaworthy_raft_applied_index";
    /// Index of the last entry known to be committed.
    commit_index: Gauge "seaworthy_raft_commit_index";
    /// Current Raft term.
    term: Gauge "seaworthy_raft_term";
    /// Time from the proposal of an entry to its commit. Only reported by the leader.
    commit_seconds: Histogram(&SLOW_SECONDS) "seaworthy_raft_commit_duration_seconds";
    /// Elections that this node has started, since it runs.
    elections: Counter "seaworthy_raft_elections_total";
    /// Committed log entries that are not applied yet.
    apply_lag: Gauge "seaworthy_raft_apply_lag_entries";
    /// Fencing epoch of this site; 0 if the cluster is not paired.
    site_epoch: Gauge "seaworthy_site_epoch";
    /// 1 if this manager belongs to the primary of two sites and accepts writes, else 0.
    site_primary: Gauge "seaworthy_site_is_primary";
    /// Age of a standby's copy; -1 before its first complete copy, 0 on other clusters.
    site_lag_seconds: Gauge "seaworthy_site_lag_seconds";
    /// Revisions that a standby lacks of those that the primary had at the last contact.
    site_lag_revisions: Gauge "seaworthy_site_lag_revisions";
    /// Size of the keys and changes that a standby lacked at the last contact.
    site_lag_bytes: Gauge "seaworthy_site_lag_bytes";
    /// 1 if this site has a witness and `site status` shows a problem with it, else 0.
    site_witness_problem: Gauge "seaworthy_site_witness_has_problem";
    /// Entries in this node's log.
    log_entries: Gauge "seaworthy_raft_log_entries_total";
    /// Open client connections.
    connections: Gauge "seaworthy_http_connections";
    /// Client connections refused because too many were open.
    connections_refused: Counter "seaworthy_http_connections_refused_total";
    /// Resident memory of the process: the state, its caches, and what clients hold.
    resident_bytes: Gauge "seaworthy_memory_resident_bytes";
    /// Age of the last good backup: of the schedule if there is one, otherwise of `backup create`.
    /// Zero without either.
    backup_age_seconds: Gauge "seaworthy_backup_age_seconds";
    /// Keys in the store.
    keys: Gauge "seaworthy_storage_keys_total";
    /// Size of the store on disk.
    store_bytes: Gauge "seaworthy_storage_size_bytes";
    /// Size of the replaced and deleted values that the history of keys holds.
    history_bytes: Gauge "seaworthy_storage_history_bytes";
    /// Blocks of the store's files that were found in its cache.
    cache_hits: Counter "seaworthy_storage_cache_hits_total";
    /// Blocks that had to be read from the store's files.
    cache_misses: Counter "seaworthy_storage_cache_misses_total";
    /// Total size of the segment files of the write-ahead log.
    wal_bytes: Gauge "seaworthy_wal_size_bytes";
    /// Number of segment files of the write-ahead log.
    wal_segments: Gauge "seaworthy_wal_segments_total";
    /// Time until an append to a write-ahead log is durable, of keys or of partitions.
    sync_seconds: Histogram(&SLOW_SECONDS) "seaworthy_wal_sync_duration_seconds";
    /// Snapshots taken or installed since this node started.
    snapshots: Counter "seaworthy_snapshots_total";
    /// Free disk space of the data directory.
    disk_free: Gauge "seaworthy_disk_free_bytes";
    /// Size of the file system of the data directory.
    disk_size: Gauge "seaworthy_disk_size_bytes";
    /// 1 if the node refuses writes because the disk is nearly full, else 0.
    read_only: Gauge "seaworthy_read_only";
    /// 1 if this node found its log damaged or missing when it started, and joined again as a new
    /// member; else 0.
    data_lost: Gauge "seaworthy_data_lost";
    /// Number of services. Only reported by the leader.
    services: Gauge "seaworthy_services_total";
    /// Age of the oldest pending task, or zero if no task is pending. Only reported by the leader.
    oldest_pending: Gauge "seaworthy_task_pending_oldest_seconds";
    /// CPUs of the ready workers. Only reported by the leader.
    worker_cpus: Gauge "seaworthy_worker_cpus";
    /// CPUs of the ready workers that are reserved for tasks. Only reported by the leader.
    worker_cpus_reserved: Gauge "seaworthy_worker_cpus_reserved";
    /// Memory of the ready workers. Only reported by the leader.
    worker_memory: Gauge "seaworthy_worker_memory_bytes";
    /// Memory of the ready workers that is reserved for tasks. Only reported by the leader.
    worker_memory_reserved: Gauge "seaworthy_worker_memory_reserved_bytes";
    /// Tasks that failed or were rejected while this node was the leader.
    tasks_failed: Counter "seaworthy_tasks_failed_total";
    /// Time from the creation of a task to its assignment to a worker, while this node was the
    /// leader.
    scheduling_seconds: Histogram(&SLOW_SECONDS) "seaworthy_scheduling_latency_seconds";
    /// Duration of completed rollouts, while this node was the leader.
    rollout_seconds: Histogram(&LONG_SECONDS) "seaworthy_service_update_duration_seconds";
    /// Passes of the reconciler while this node was the leader.
    passes: Counter "seaworthy_reconcile_cycles_total";
    /// Duration of a pass of the reconciler.
    pass_seconds: Histogram(&FAST_SECONDS) "seaworthy_reconcile_duration_seconds";
    /// Worker heartbeats received while this node was the leader.
    heartbeats: Counter "seaworthy_worker_heartbeats_total";
    /// Workers that this node marked down.
    marked_down: Counter "seaworthy_workers_marked_down_total";
    /// Highest failure suspicion (phi) of all workers. Only reported by the leader.
    suspicion: Gauge "seaworthy_worker_suspicion_phi";
    /// Bytes of segment files that the scrubber has read.
    stream_scrubbed: Counter "seaworthy_stream_scrubbed_bytes_total";
    /// How often the scrubber or a read has found a segment file damaged or missing.
    stream_damage: Counter "seaworthy_stream_damage_found_total";
    /// Records that compaction has removed from the replicas on this manager.
    stream_compacted: Counter "seaworthy_stream_compacted_records_total";
    /// Bytes of records that this manager has uploaded to remote storage, and verified.
    stream_remote_uploaded: Counter "seaworthy_stream_remote_uploaded_bytes_total";
    /// Bytes that this manager has loaded from remote storage for consumers.
    stream_remote_read: Counter "seaworthy_stream_remote_read_bytes_total";
    /// Requests to remote storage that have failed or got no answer.
    stream_remote_errors: Counter "seaworthy_stream_remote_errors_total";
    /// How often a read has found an object in remote storage damaged or missing.
    stream_remote_damage: Counter "seaworthy_stream_remote_damage_found_total";
    /// The setting `storage.stream_bytes_max`; 0 without one.
    stream_quota: Gauge "seaworthy_stream_quota_bytes";
    /// Size of the files that count for `storage.stream_bytes_max`; 0 without this setting.
    stream_quota_used: Gauge "seaworthy_stream_quota_used_bytes";
    /// 1 if this manager refuses records because of its size quota or a nearly full disk, else 0.
    stream_full: Gauge "seaworthy_stream_full";
    /// Partitions of topics that this manager leads.
    partitions_led: Gauge "seaworthy_stream_partitions_led";
    /// Partitions that this manager leads, and whose replicas are missing or behind.
    under_replicated: Gauge "seaworthy_stream_under_replicated_partitions";
    /// Partitions that nobody can use, because they have no leader, as far as this manager knows.
    partitions_without_leader: Gauge "seaworthy_stream_partitions_without_leader";
}

pub(crate) fn families() -> impl Iterator<Item = &'static Family> {
    UNLABELLED
        .iter()
        .chain(crate::labelled::TABLE.iter().copied())
}
