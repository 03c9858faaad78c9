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
    /// Elections that this node has started since the process started.
    elections: Counter "seaworthy_raft_elections_total";
    /// Committed log entries that are not applied yet.
    apply_lag: Gauge "seaworthy_raft_apply_lag_entries";
    /// Fencing epoch of this site; 0 if the cluster is not paired.
    site_epoch: Gauge "seaworthy_site_epoch";
    /// 1 if this manager belongs to the primary of two sites and accepts writes, else 0.
    site_primary: Gauge "seaworthy_site_is_primary";
    /// Replication lag of a standby site; -1 before its first full copy, 0 on other clusters.
    site_lag_seconds: Gauge "seaworthy_site_lag_seconds";
    /// Revisions by which a standby was behind the primary at the last contact.
    site_lag_revisions: Gauge "seaworthy_site_lag_revisions";
    /// Size of the keys and changes that a standby had not yet replicated at the last contact.
    site_lag_bytes: Gauge "seaworthy_site_lag_bytes";
    /// 1 if this site has a witness and `site status` shows a problem with it, else 0.
    site_witness_problem: Gauge "seaworthy_site_witness_has_problem";
    /// Entries in this node's log.
    log_entries: Gauge "seaworthy_raft_log_entries_total";
    /// Open client connections.
    connections: Gauge "seaworthy_http_connections";
    /// Client connections rejected because of the connection limit.
    connections_refused: Counter "seaworthy_http_connections_refused_total";
    /// Resident memory of the process, including state, caches and memory held for clients.
    resident_bytes: Gauge "seaworthy_memory_resident_bytes";
    /// Age of the last successful backup: the scheduled one if there is a schedule, otherwise the
    /// one from `backup create`. Zero if there is neither.
    backup_age_seconds: Gauge "seaworthy_backup_age_seconds";
    /// Age of the newest restore point of the stack for which that is greatest. Zero if no stack
    /// gets restore points.
    point_age_seconds: Gauge "seaworthy_restore_point_age_seconds";
    /// Keys in the store.
    keys: Gauge "seaworthy_storage_keys_total";
    /// Size of the store on disk.
    store_bytes: Gauge "seaworthy_storage_size_bytes";
    /// Size of the overwritten and deleted values kept in the key history.
    history_bytes: Gauge "seaworthy_storage_history_bytes";
    /// Block cache hits in the key-value store.
    cache_hits: Counter "seaworthy_storage_cache_hits_total";
    /// Block cache misses in the key-value store.
    cache_misses: Counter "seaworthy_storage_cache_misses_total";
    /// Total size of the segment files of the write-ahead log.
    wal_bytes: Gauge "seaworthy_wal_size_bytes";
    /// Number of segment files of the write-ahead log.
    wal_segments: Gauge "seaworthy_wal_segments_total";
    /// Time until an append to a write-ahead log is durable, for both keys and partitions.
    sync_seconds: Histogram(&SLOW_SECONDS) "seaworthy_wal_sync_duration_seconds";
    /// Snapshots taken or installed since this node started.
    snapshots: Counter "seaworthy_snapshots_total";
    /// Free disk space of the data directory.
    disk_free: Gauge "seaworthy_disk_free_bytes";
    /// Size of the file system of the data directory.
    disk_size: Gauge "seaworthy_disk_size_bytes";
    /// 1 if the node rejects writes because the disk is nearly full, else 0.
    read_only: Gauge "seaworthy_read_only";
    /// 1 if this node found its log corrupt or missing at startup and rejoined as a new member,
    /// else 0.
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
    /// Reconciliation passes while this node was the leader.
    passes: Counter "seaworthy_reconcile_cycles_total";
    /// Duration of a reconciliation pass.
    pass_seconds: Histogram(&FAST_SECONDS) "seaworthy_reconcile_duration_seconds";
    /// Worker heartbeats received while this node was the leader.
    heartbeats: Counter "seaworthy_worker_heartbeats_total";
    /// Workers that this node marked down.
    marked_down: Counter "seaworthy_workers_marked_down_total";
    /// Highest failure suspicion (phi) of all workers. Only reported by the leader.
    suspicion: Gauge "seaworthy_worker_suspicion_phi";
    /// Bytes of segment files that the scrubber has read.
    stream_scrubbed: Counter "seaworthy_stream_scrubbed_bytes_total";
    /// Times that the scrubber or a read found a corrupt or missing segment file.
    stream_damage: Counter "seaworthy_stream_damage_found_total";
    /// Records that compaction has removed from the replicas on this manager.
    stream_compacted: Counter "seaworthy_stream_compacted_records_total";
    /// Bytes of records that this manager has uploaded to remote storage, and verified.
    stream_remote_uploaded: Counter "seaworthy_stream_remote_uploaded_bytes_total";
    /// Bytes that this manager has loaded from remote storage for consumers.
    stream_remote_read: Counter "seaworthy_stream_remote_read_bytes_total";
    /// Requests to remote storage that failed or got no response.
    stream_remote_errors: Counter "seaworthy_stream_remote_errors_total";
    /// Times that a read found a corrupt or missing object in remote storage.
    stream_remote_damage: Counter "seaworthy_stream_remote_damage_found_total";
    /// Value of `storage.stream_bytes_max`; 0 if it is unset.
    stream_quota: Gauge "seaworthy_stream_quota_bytes";
    /// Size of the files that count towards `storage.stream_bytes_max`; 0 if it is unset.
    stream_quota_used: Gauge "seaworthy_stream_quota_used_bytes";
    /// 1 if this manager rejects records because of its size quota or a nearly full disk, else 0.
    stream_full: Gauge "seaworthy_stream_full";
    /// Partitions of topics that this manager leads.
    partitions_led: Gauge "seaworthy_stream_partitions_led";
    /// Partitions led by this manager that have missing or lagging replicas.
    under_replicated: Gauge "seaworthy_stream_under_replicated_partitions";
    /// Partitions that are unavailable because they have no leader, as seen by this manager.
    partitions_without_leader: Gauge "seaworthy_stream_partitions_without_leader";
}

pub(crate) fn families() -> impl Iterator<Item = &'static Family> {
    UNLABELLED
        .iter()
        .chain(crate::labelled::TABLE.iter().copied())
}
