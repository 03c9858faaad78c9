//! Groups of the consumer protocol (KIP-848).

use super::NO_OPERATIONS;
use crate::wire::{Malformed, Reader, Wire, Writer, messages};
use stream::topics::TopicId;

messages! {
    ConsumerGroupHeartbeatRequest {
        group_id: String,
        member_id: String,
        member_epoch: i32,
        instance_id: Option<String>,
        rack_id: Option<String>,
        rebalance_timeout_ms: i32 = -1,
        subscribed_topic_names: Option<Vec<String>>,
        subscribed_topic_regex: Option<String> [1..],
        server_assignor: Option<String>,
        topic_partitions: Option<Vec<OwnedTopic>>,
    }

    OwnedTopic {
        topic_id: TopicId,
        partitions: Vec<i32>,
    }

    ConsumerGroupHeartbeatResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        member_id: Option<String>,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        assignment: Option<OwnedTopics>,
    }

    OwnedTopics {
        topic_partitions: Vec<OwnedTopic>,
    }

    ConsumerGroupDescribeRequest {
        group_ids: Vec<String>,
        include_authorized_operations: bool,
    }

    ConsumerGroupDescribeResponse {
        throttle_time_ms: i32,
        groups: Vec<DescribedConsumerGroup>,
    }

    DescribedConsumerGroup {
        error_code: i16,
        error_message: Option<String>,
        group_id: String,
        group_state: String,
        group_epoch: i32,
        assignment_epoch: i32,
        assignor_name: String,
        members: Vec<DescribedConsumer>,
        authorized_operations: i32 = NO_OPERATIONS,
    }

    DescribedConsumer {
        member_id: String,
        instance_id: Option<String>,
        rack_id: Option<String>,
        member_epoch: i32,
        client_id: String,
        client_host: String,
        subscribed_topic_names: Vec<String>,
        subscribed_topic_regex: Option<String>,
        assignment: DescribedAssignment,
        target_assignment: DescribedAssignment,
        /// 1 for the consumer protocol.
        member_type: i8 [1..] = -1,
    }

    DescribedAssignment {
        topic_partitions: Vec<NamedPartitions>,
    }

    NamedPartitions {
        topic_id: TopicId,
        topic_name: String,
        partitions: Vec<i32>,
    }
}

/// A structure that may be null has a sign in front.
impl Wire for Option<OwnedTopics> {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        (i8::read(from)? >= 0)
            .then(|| OwnedTopics::read(from))
            .transpose()
    }

    fn write(&self, to: &mut Writer) {
        let Some(topics) = self else {
            return (-1_i8).write(to);
        };
        1_i8.write(to);
        topics.write(to);
    }
}
