//! Groups of the consumer protocol (KIP-848).

use super::distinct;
use super::groups::client_host;
use super::pattern::Pattern;
use crate::messages::consumers::*;
use crate::request::Header;
use crate::server::Context;
use identity::permissions::Kind::{Group, Topic};
use stream::ErrorCode;
use stream::group::Sender;
use stream::group::consumer::{Assigned, ConsumerGroup, Heartbeat, INTERVAL_MS, JOIN, PartitionId};
use stream::topics::Refusal;

pub(crate) async fn heartbeat(
    context: &Context,
    header: &Header,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let refused = |code: ErrorCode, error_message| ConsumerGroupHeartbeatResponse {
        error_code: code.number(),
        error_message,
        heartbeat_interval_ms: INTERVAL_MS,
        ..ConsumerGroupHeartbeatResponse::default()
    };
    let assigned = match ask(context, header, request).await {
        Ok(Ok(assigned)) => assigned,
        Ok(Err(refusal)) => return refused(refusal.code, Some(refusal.message)),
        Err(code) => return refused(code, None),
    };
    let assignment = assigned.topics.map(|topics| {
        let topics = topics.into_iter().map(|topic| OwnedTopic {
            topic_id: topic.id,
            partitions: topic.partitions,
        });
        OwnedTopics {
            topic_partitions: topics.collect(),
        }
    });
    ConsumerGroupHeartbeatResponse {
        member_id: Some(assigned.member_id),
        member_epoch: assigned.epoch,
        heartbeat_interval_ms: assigned.interval_ms,
        assignment,
        ..ConsumerGroupHeartbeatResponse::default()
    }
}

async fn ask(
    context: &Context,
    header: &Header,
    request: ConsumerGroupHeartbeatRequest,
) -> Result<Result<Assigned, Refusal>, ErrorCode> {
    header.caller.may_operate(Group, &request.group_id)?;
    for name in request.subscribed_topic_names.iter().flatten() {
        header.caller.may_read(Topic, name)?;
    }
    let sender = Sender {
        group: request.group_id,
        member_id: request.member_id,
        instance_id: request.instance_id,
        generation: request.member_epoch,
    };
    let pattern = match &request.subscribed_topic_regex {
        None if sender.generation > JOIN => context.groups.pattern_of(&sender)?,
        pattern => pattern.clone().unwrap_or_default(),
    };
    let matched = match matching_topics(context, header, &pattern).await {
        Ok(matched) => matched,
        Err(refusal) => return Ok(Err(refusal)),
    };
    let ids = |OwnedTopic {
                   topic_id,
                   partitions,
               }| {
        let topic = topic_id.created();
        partitions
            .into_iter()
            .map(move |partition| PartitionId { topic, partition })
    };
    let request = Heartbeat {
        sender,
        client_id: header.envelope.client_id.clone(),
        client_host: client_host(header),
        rack: request.rack_id,
        rebalance_ms: request.rebalance_timeout_ms.try_into().ok(),
        names: request.subscribed_topic_names,
        pattern: request.subscribed_topic_regex,
        matched,
        assignor: request.server_assignor,
        owned: request
            .topic_partitions
            .map(|topics| topics.into_iter().flat_map(ids).collect()),
    };
    context.groups.consumer_heartbeat(request).await
}

async fn matching_topics(
    context: &Context,
    header: &Header,
    pattern: &str,
) -> Result<Vec<String>, Refusal> {
    if pattern.is_empty() {
        return Ok(Vec::new());
    }
    let names = context
        .broker
        .topics(None)
        .into_iter()
        .map(|topic| topic.name);
    let names = names
        .filter(|name| header.caller.sees(Topic, name))
        .collect();
    Ok(Pattern::new(pattern)?
        .select(names, header.session.prefix(), String::as_str)
        .await)
}

pub(crate) async fn describe(
    context: &Context,
    header: &Header,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let find = |name: &str| {
        header.caller.may_read(Group, name)?;
        // Clients then ask for a classic group.
        let group = context
            .groups
            .consumer_group(name)?
            .ok_or(ErrorCode::GroupIdNotFound)?;
        group
            .topics
            .keys()
            .try_for_each(|topic| header.caller.may_read(Topic, topic))?;
        Ok::<_, ErrorCode>(group)
    };
    let names = distinct(request.group_ids, String::clone).into_iter();
    let groups = names.map(|group_id| match find(&group_id) {
        Ok(group) => described(group_id, &group),
        Err(code) => DescribedConsumerGroup {
            error_code: code.number(),
            group_id,
            ..DescribedConsumerGroup::default()
        },
    });
    ConsumerGroupDescribeResponse {
        groups: groups.collect(),
        ..ConsumerGroupDescribeResponse::default()
    }
}

fn described(group_id: String, group: &ConsumerGroup) -> DescribedConsumerGroup {
    let assignment = |ids: &[PartitionId]| {
        let topics = group
            .by_topic(ids)
            .into_iter()
            .map(|topic| NamedPartitions {
                topic_id: topic.id,
                topic_name: topic.name,
                partitions: topic.partitions,
            });
        DescribedAssignment {
            topic_partitions: topics.collect(),
        }
    };
    let members = group.members.iter().map(|(id, member)| DescribedConsumer {
        member_id: id.clone(),
        instance_id: member.instance_id.clone(),
        rack_id: member.rack.clone(),
        member_epoch: member.epoch,
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        subscribed_topic_names: member.names.clone(),
        subscribed_topic_regex: Some(member.pattern.clone()),
        assignment: assignment(&member.assigned),
        target_assignment: assignment(&member.target),
        member_type: 1,
    });
    DescribedConsumerGroup {
        group_id,
        group_state: group.state().to_owned(),
        group_epoch: group.epoch,
        assignment_epoch: group.epoch,
        assignor_name: group.assignor().to_owned(),
        members: members.collect(),
        ..DescribedConsumerGroup::default()
    }
}
