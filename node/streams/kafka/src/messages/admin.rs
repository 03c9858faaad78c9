//! Administration of topics and their settings.

use crate::wire::messages;
use stream::topics::TopicId;

messages! {
    CreateTopicsRequest {
        topics: Vec<NewTopic>,
        timeout_ms: i32 = 60_000,
        validate_only: bool [1..],
    }

    NewTopic {
        name: String,
        /// -1 for the default.
        num_partitions: i32,
        /// -1 for the default.
        replication_factor: i16,
        assignments: Vec<ReplicaAssignment>,
        configs: Vec<ConfigValue>,
    }

    ReplicaAssignment {
        partition_index: i32,
        broker_ids: Vec<i32>,
    }

    ConfigValue {
        name: String,
        value: Option<String>,
    }

    CreateTopicsResponse {
        throttle_time_ms: i32 [2..],
        topics: Vec<CreatedTopic>,
    }

    CreatedTopic {
        name: String,
        topic_id: TopicId [7..],
        error_code: i16,
        error_message: Option<String> [1..],
        num_partitions: i32 [5..] = -1,
        replication_factor: i16 [5..] = -1,
        configs: Option<Vec<CreatedConfig>> [5..] = Some(Vec::new()),
    }

    CreatedConfig {
        name: String,
        value: Option<String>,
        read_only: bool,
        config_source: i8 = -1,
        is_sensitive: bool,
    }

    DeleteTopicsRequest {
        topics: Vec<TopicToDelete> [6..],
        topic_names: Vec<String> [..=5],
        timeout_ms: i32,
    }

    TopicToDelete {
        name: Option<String>,
        topic_id: TopicId,
    }

    DeleteTopicsResponse {
        throttle_time_ms: i32 [1..],
        responses: Vec<DeletedTopic>,
    }

    DeletedTopic {
        /// Can be null from version 6 on.
        name: Option<String> = Some(String::new()),
        topic_id: TopicId [6..],
        error_code: i16,
        error_message: Option<String> [5..],
    }

    CreatePartitionsRequest {
        topics: Vec<GrowingTopic>,
        timeout_ms: i32,
        validate_only: bool,
    }

    GrowingTopic {
        name: String,
        /// The new number of partitions.
        count: i32,
        assignments: Option<Vec<NewPartition>> = Some(Vec::new()),
    }

    NewPartition {
        broker_ids: Vec<i32>,
    }

    CreatePartitionsResponse {
        throttle_time_ms: i32,
        results: Vec<TopicResult>,
    }

    TopicResult {
        name: String,
        error_code: i16,
        error_message: Option<String>,
    }

    DeleteRecordsRequest {
        topics: Vec<DeleteRecordsTopic>,
        timeout_ms: i32,
    }

    DeleteRecordsTopic {
        name: String,
        partitions: Vec<DeleteRecordsPartition>,
    }

    DeleteRecordsPartition {
        partition_index: i32,
        /// -1 for the end.
        offset: i64,
    }

    DeleteRecordsResponse {
        throttle_time_ms: i32,
        topics: Vec<DeletedRecordsTopic>,
    }

    DeletedRecordsTopic {
        name: String,
        partitions: Vec<DeletedRecords>,
    }

    DeletedRecords {
        partition_index: i32,
        low_watermark: i64 = -1,
        error_code: i16,
    }

    DescribeConfigsRequest {
        resources: Vec<DescribeConfigsResource>,
        include_synonyms: bool [1..],
        include_documentation: bool [3..],
    }

    DescribeConfigsResource {
        resource_type: i8,
        resource_name: String,
        /// `None` for all.
        configuration_keys: Option<Vec<String>> = Some(Vec::new()),
    }

    DescribeConfigsResponse {
        throttle_time_ms: i32,
        results: Vec<DescribedConfigs>,
    }

    DescribedConfigs {
        error_code: i16,
        error_message: Option<String>,
        resource_type: i8,
        resource_name: String,
        configs: Vec<DescribedConfig>,
    }

    DescribedConfig {
        name: String,
        value: Option<String>,
        read_only: bool,
        is_default: bool [..=0],
        config_source: i8 [1..] = -1,
        is_sensitive: bool,
        synonyms: Vec<ConfigSynonym> [1..],
        config_type: i8 [3..],
        documentation: Option<String> [3..] = Some(String::new()),
    }

    ConfigSynonym {
        name: String,
        value: Option<String>,
        source: i8,
    }

    AlterConfigsRequest {
        resources: Vec<AlterConfigsResource>,
        validate_only: bool,
    }

    AlterConfigsResource {
        resource_type: i8,
        resource_name: String,
        configs: Vec<ConfigValue>,
    }

    IncrementalAlterConfigsRequest {
        resources: Vec<IncrementalResource>,
        validate_only: bool,
    }

    IncrementalResource {
        resource_type: i8,
        resource_name: String,
        configs: Vec<ConfigChange>,
    }

    ConfigChange {
        name: String,
        /// 0 sets, 1 removes, 2 appends to a list, 3 removes from a list.
        config_operation: i8,
        value: Option<String>,
    }

    /// Answers both requests that alter settings.
    AlterConfigsResponse {
        throttle_time_ms: i32,
        responses: Vec<AlteredResource>,
    }

    AlteredResource {
        error_code: i16,
        error_message: Option<String>,
        resource_type: i8,
        resource_name: String,
    }
}
