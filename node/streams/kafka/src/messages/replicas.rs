//! The sizes of replicas, and their moves.

use crate::wire::messages;

messages! {
    DescribeLogDirsRequest {
        /// `None` for all.
        topics: Option<Vec<LogDirTopic>>,
    }

    LogDirTopic {
        topic: String,
        partitions: Vec<i32>,
    }

    DescribeLogDirsResponse {
        throttle_time_ms: i32,
        error_code: i16 [3..],
        results: Vec<DescribedLogDir>,
    }

    DescribedLogDir {
        error_code: i16,
        log_dir: String,
        topics: Vec<TopicSizes>,
        total_bytes: i64 [4..] = -1,
        usable_bytes: i64 [4..] = -1,
        is_cordoned: bool [5..],
    }

    TopicSizes {
        name: String,
        partitions: Vec<PartitionSize>,
    }

    PartitionSize {
        partition_index: i32,
        partition_size: i64,
        offset_lag: i64,
        is_future_key: bool,
    }

    AlterPartitionReassignmentsRequest {
        timeout_ms: i32,
        allow_replication_factor_change: bool [1..] = true,
        topics: Vec<ReassignTopic>,
    }

    ReassignTopic {
        name: String,
        partitions: Vec<ReassignPartition>,
    }

    ReassignPartition {
        partition_index: i32,
        /// `None` ends its move.
        replicas: Option<Vec<i32>>,
    }

    AlterPartitionReassignmentsResponse {
        throttle_time_ms: i32,
        allow_replication_factor_change: bool [1..] = true,
        error_code: i16,
        error_message: Option<String>,
        responses: Vec<ReassignedTopic>,
    }

    ReassignedTopic {
        name: String,
        partitions: Vec<ReassignedPartition>,
    }

    ReassignedPartition {
        partition_index: i32,
        error_code: i16,
        error_message: Option<String>,
    }

    ListPartitionReassignmentsRequest {
        timeout_ms: i32,
        /// `None` for all.
        topics: Option<Vec<ListMovesTopic>>,
    }

    ListMovesTopic {
        name: String,
        partition_indexes: Vec<i32>,
    }

    ListPartitionReassignmentsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        topics: Vec<MovingTopic>,
    }

    MovingTopic {
        name: String,
        partitions: Vec<MovingPartition>,
    }

    MovingPartition {
        partition_index: i32,
        replicas: Vec<i32>,
        adding_replicas: Vec<i32>,
        removing_replicas: Vec<i32>,
    }
}
