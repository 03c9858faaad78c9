//! The metrics of a manager that have labels.

use crate::table::{FAST_SECONDS, SLOW_SECONDS};

crate::page::table! {
    /// Number of log entries that a peer is behind the leader. Only reported by the leader.
    RAFT_REPLICATION_LAG_ENTRIES: Gauge "seaworthy_raft_replication_lag_entries";
    /// HTTP requests by method, route and status.
    HTTP_REQUESTS: Counter "seaworthy_http_requests_total";
    /// HTTP requests rejected by the request limits, by class.
    HTTP_REQUESTS_SHED: Counter "seaworthy_http_requests_shed_total";
    /// Time from receiving a request's headers to sending the response headers, by method and
    /// route.
    HTTP_REQUEST_DURATION_SECONDS: Histogram(&SLOW_SECONDS) "seaworthy_http_request_duration_seconds";
    /// Completed Kafka requests, by request type and the response's first error code (0 for none).
    KAFKA_REQUESTS: Counter "seaworthy_kafka_requests_total";
    /// Time from receiving a Kafka request to its response. Fetch, JoinGroup and SyncGroup block by
    /// design.
    KAFKA_REQUEST_DURATION_SECONDS: Histogram(&SLOW_SECONDS) "seaworthy_kafka_request_duration_seconds";
    /// Completed etcd requests, by request type and gRPC status code.
    ETCD_REQUESTS: Counter "seaworthy_etcd_requests_total";
    /// Duration of etcd requests, by request type, excluding streams, locks and campaigns.
    ETCD_REQUEST_DURATION_SECONDS: Histogram(&SLOW_SECONDS) "seaworthy_etcd_request_duration_seconds";
    /// Objects affected by each `/health` condition, as seen by this manager, by kind and severity.
    HEALTH_CONDITIONS: Gauge "seaworthy_health_conditions";
    /// Share of `limits.memory_bytes` for each purpose: calls and watches, requests, and responses.
    MEMORY_BUDGET_BYTES: Gauge "seaworthy_memory_budget_bytes";
    /// Memory held for clients, by purpose.
    MEMORY_USED_BYTES: Gauge "seaworthy_memory_used_bytes";
    /// Times that a client had to wait for memory or was rejected, by purpose.
    MEMORY_SHORTAGES: Counter "seaworthy_memory_shortages_total";
    /// Operations on the store, by operation and status.
    STORAGE_OPERATIONS: Counter "seaworthy_storage_operations_total";
    /// Duration of operations on the store, by operation.
    STORAGE_OPERATION_DURATION_SECONDS: Histogram(&FAST_SECONDS) "seaworthy_storage_operation_duration_seconds";
    /// Number of nodes by role and status. Managers are active, silent or learner; workers are
    /// joining, ready or down. Only reported by the leader.
    NODES: Gauge "seaworthy_nodes_total";
    /// Number of tasks by state, including recently finished ones. Only reported by the leader.
    TASKS: Gauge "seaworthy_tasks_total";
    /// Records that clients have written to this manager, by topic.
    STREAM_RECORDS_IN: Counter "seaworthy_stream_records_in_total";
    /// Bytes of records written to this manager, by topic, as stored (perhaps compressed).
    STREAM_BYTES_IN: Counter "seaworthy_stream_bytes_in_total";
    /// Records that clients have read from this manager, by topic.
    STREAM_RECORDS_OUT: Counter "seaworthy_stream_records_out_total";
    /// Bytes of records read from this manager, by topic, as stored (perhaps compressed).
    STREAM_BYTES_OUT: Counter "seaworthy_stream_bytes_out_total";
    /// Offset of the first record of a partition. Only reported by its leader.
    STREAM_START_OFFSET: Gauge "seaworthy_stream_start_offset";
    /// Offset after the last committed record of a partition. Only reported by its leader.
    STREAM_END_OFFSET: Gauge "seaworthy_stream_end_offset";
    /// Records of a followed topic that a standby site had not yet replicated at the last contact.
    SITE_TOPIC_LAG_RECORDS: Gauge "seaworthy_site_topic_lag_records";
    /// Estimated size of the records of a followed topic that a standby site had not yet replicated
    /// at the last contact.
    SITE_TOPIC_LAG_BYTES: Gauge "seaworthy_site_topic_lag_bytes";
    /// Replication lag of a topic on a standby site; -1 before its first full copy.
    SITE_TOPIC_LAG_SECONDS: Gauge "seaworthy_site_topic_lag_seconds";
    /// Records of a topic that a consumer group has not read yet. Only reported by the group's
    /// coordinator.
    STREAM_GROUP_LAG_RECORDS: Gauge "seaworthy_stream_group_lag_records";
}
