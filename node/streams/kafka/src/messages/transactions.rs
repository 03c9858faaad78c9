//! Transactions of producers.

use super::groups::ResultTopic;
use crate::wire::messages;

messages! {
    AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: String,
        v3_and_below_producer_id: i64,
        v3_and_below_producer_epoch: i16,
        v3_and_below_topics: Vec<TxnTopic>,
    }

    TxnTopic {
        name: String,
        partitions: Vec<i32>,
    }

    AddPartitionsToTxnResponse {
        throttle_time_ms: i32,
        results_by_topic_v3_and_below: Vec<AddedTopic>,
    }

    AddedTopic {
        name: String,
        results_by_partition: Vec<AddedPartition>,
    }

    AddedPartition {
        partition_index: i32,
        partition_error_code: i16,
    }

    AddOffsetsToTxnRequest {
        transactional_id: String,
        producer_id: i64,
        producer_epoch: i16,
        group_id: String,
    }

    AddOffsetsToTxnResponse {
        throttle_time_ms: i32,
        error_code: i16,
    }

    EndTxnRequest {
        transactional_id: String,
        producer_id: i64,
        producer_epoch: i16,
        committed: bool,
    }

    EndTxnResponse {
        throttle_time_ms: i32,
        error_code: i16,
    }

    TxnOffsetCommitRequest {
        transactional_id: String,
        group_id: String,
        producer_id: i64,
        producer_epoch: i16,
        generation_id: i32 [3..] = -1,
        member_id: String [3..],
        group_instance_id: Option<String> [3..],
        topics: Vec<TxnCommitTopic>,
    }

    TxnCommitTopic {
        name: String,
        partitions: Vec<TxnCommitPartition>,
    }

    TxnCommitPartition {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 [2..] = -1,
        committed_metadata: Option<String> = Some(String::new()),
    }

    TxnOffsetCommitResponse {
        throttle_time_ms: i32,
        topics: Vec<ResultTopic>,
    }
}
