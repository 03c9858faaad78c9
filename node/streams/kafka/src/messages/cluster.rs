//! What a client asks first: versions, brokers, topics, and where its coordinator is.

use super::NO_OPERATIONS;
use crate::wire::messages;
use bytes::Bytes;
use stream::topics::TopicId;

messages! {
    ApiVersionsRequest {
        client_software_name: String [3..],
        client_software_version: String [3..],
    }

    ApiVersionsResponse {
        error_code: i16,
        api_keys: Vec<ApiVersion>,
        throttle_time_ms: i32 [1..],
    }

    ApiVersion {
        api_key: i16,
        min_version: i16,
        max_version: i16,
    }

    MetadataRequest {
        /// `None` for all topics; in version 0, empty for all.
        topics: Option<Vec<MetadataRequestTopic>> = Some(Vec::new()),
        allow_auto_topic_creation: bool [4..] = true,
        include_cluster_authorized_operations: bool [8..=10],
        include_topic_authorized_operations: bool [8..],
    }

    MetadataRequestTopic {
        topic_id: TopicId [10..],
        name: Option<String>,
    }

    MetadataResponse {
        throttle_time_ms: i32 [3..],
        brokers: Vec<MetadataBroker>,
        cluster_id: Option<String> [2..],
        controller_id: i32 [1..] = -1,
        topics: Vec<MetadataTopic>,
        cluster_authorized_operations: i32 [8..=10] = NO_OPERATIONS,
        error_code: i16 [13..],
    }

    MetadataBroker {
        node_id: i32,
        host: String,
        port: i32,
        rack: Option<String> [1..],
    }

    MetadataTopic {
        error_code: i16,
        /// Can be null from version 12 on.
        name: Option<String> = Some(String::new()),
        topic_id: TopicId [10..],
        is_internal: bool [1..],
        partitions: Vec<MetadataPartition>,
        topic_authorized_operations: i32 [8..] = NO_OPERATIONS,
    }

    MetadataPartition {
        error_code: i16,
        partition_index: i32,
        leader_id: i32,
        leader_epoch: i32 [7..] = -1,
        replica_nodes: Vec<i32>,
        isr_nodes: Vec<i32>,
        offline_replicas: Vec<i32> [5..],
    }

    DescribeClusterRequest {
        include_cluster_authorized_operations: bool,
        endpoint_type: i8 [1..] = 1,
        include_fenced_brokers: bool [2..],
    }

    DescribeClusterResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        endpoint_type: i8 [1..] = 1,
        cluster_id: String,
        controller_id: i32 = -1,
        brokers: Vec<DescribedBroker>,
        cluster_authorized_operations: i32 = NO_OPERATIONS,
    }

    DescribedBroker {
        broker_id: i32,
        host: String,
        port: i32,
        rack: Option<String>,
        is_fenced: bool [2..],
    }

    FindCoordinatorRequest {
        key: String [..=3],
        /// 0 for a group, 1 for a transaction.
        key_type: i8 [1..],
        coordinator_keys: Vec<String> [4..],
    }

    FindCoordinatorResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [..=3],
        error_message: Option<String> [1..=3],
        node_id: i32 [..=3],
        host: String [..=3],
        port: i32 [..=3],
        coordinators: Vec<Coordinator> [4..],
    }

    Coordinator {
        key: String,
        node_id: i32,
        host: String,
        port: i32,
        error_code: i16,
        error_message: Option<String>,
    }

    SaslHandshakeRequest {
        mechanism: String,
    }

    SaslHandshakeResponse {
        error_code: i16,
        mechanisms: Vec<String>,
    }

    SaslAuthenticateRequest {
        auth_bytes: Bytes,
    }

    SaslAuthenticateResponse {
        error_code: i16,
        error_message: Option<String>,
        auth_bytes: Bytes,
        session_lifetime_ms: i64 [1..],
    }
}

impl MetadataRequestTopic {
    pub fn named(name: &str) -> Self {
        MetadataRequestTopic {
            topic_id: TopicId::NONE,
            name: Some(name.to_owned()),
        }
    }
}
