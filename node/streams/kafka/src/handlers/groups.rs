//! Consumer groups and their offsets.

use super::{code, distinct, distinct_partitions, partition_counts, place};
use crate::messages::NO_OPERATIONS;
use crate::messages::groups::*;
use crate::request::Header;
use crate::server::Context;
use bytes::Bytes;
use identity::rights::Kind::{Group, Topic};
use std::collections::{BTreeMap, BTreeSet};
use stream::ErrorCode;
use stream::group::{Answer, Join, Sender};
use stream::offsets::{Commit, Committed, METADATA_BYTES_MAX, TopicPartition};

pub(crate) async fn join(
    context: &Context,
    header: &Header,
    request: JoinGroupRequest,
) -> JoinGroupResponse {
    let refused = |code: ErrorCode, member_id| JoinGroupResponse {
        error_code: code.number(),
        member_id,
        ..JoinGroupResponse::default()
    };
    if let Err(code) = header.caller.may_operate(Group, &request.group_id) {
        return refused(code, String::new());
    }
    let positive = |number: i32| u64::try_from(number).unwrap_or(0);
    let protocols = request.protocols.into_iter();
    let answer = context.broker.join_group(Join {
        group: request.group_id,
        member_id: request.member_id.clone(),
        instance_id: request.group_instance_id,
        client_id: header.envelope.client_id.clone(),
        client_host: format!("/{}", host(&header.session.peer)),
        session_ms: positive(request.session_timeout_ms),
        rebalance_ms: positive(request.rebalance_timeout_ms),
        protocol_type: request.protocol_type,
        protocols: protocols
            .map(|protocol| (protocol.name, copy(&protocol.metadata)))
            .collect(),
        knows_id_first: header.envelope.version >= 4,
    });
    match answer.await {
        Answer::Joined(joined) => JoinGroupResponse {
            generation_id: joined.generation,
            protocol_type: Some(joined.protocol_type),
            protocol_name: Some(joined.protocol),
            leader: joined.leader,
            member_id: joined.member_id,
            members: joined
                .members
                .into_iter()
                .map(|(member_id, group_instance_id, metadata)| JoinGroupMember {
                    member_id,
                    group_instance_id,
                    metadata,
                })
                .collect(),
            ..JoinGroupResponse::default()
        },
        Answer::MemberIdRequired(id) => refused(ErrorCode::MemberIdRequired, id),
        Answer::Refused(code) => refused(code, request.member_id),
        Answer::Synced(_) => unreachable!("a join is answered as a join"),
    }
}

/// Copies what the group keeps: a part of the request would keep all of it in memory.
fn copy(part: &Bytes) -> Bytes {
    Bytes::copy_from_slice(part)
}

/// The host in `host:port`.
fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

pub(crate) async fn sync(
    context: &Context,
    header: &Header,
    request: SyncGroupRequest,
) -> SyncGroupResponse {
    let sender = Sender {
        group: request.group_id,
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        generation: request.generation_id,
    };
    let plan = request.assignments.into_iter();
    let plan = plan.map(|assignment| (assignment.member_id, copy(&assignment.assignment)));
    let plan = plan.collect();
    let answer = match header.caller.may_operate(Group, &sender.group) {
        Ok(()) => context.broker.sync_group(sender, plan).await,
        Err(code) => Answer::Refused(code),
    };
    match answer {
        Answer::Synced(synced) => SyncGroupResponse {
            protocol_type: Some(synced.protocol_type),
            protocol_name: Some(synced.protocol),
            assignment: synced.assignment,
            ..SyncGroupResponse::default()
        },
        Answer::Refused(code) => SyncGroupResponse {
            error_code: code.number(),
            ..SyncGroupResponse::default()
        },
        Answer::Joined(_) | Answer::MemberIdRequired(_) => {
            unreachable!("a sync is answered as a sync")
        }
    }
}

pub(crate) async fn heartbeat(
    context: &Context,
    header: &Header,
    request: HeartbeatRequest,
) -> HeartbeatResponse {
    let sender = Sender {
        group: request.group_id,
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        generation: request.generation_id,
    };
    let allowed = header.caller.may_operate(Group, &sender.group);
    HeartbeatResponse {
        error_code: code(&allowed.and_then(|()| context.broker.heartbeat(&sender))),
        ..HeartbeatResponse::default()
    }
}

pub(crate) async fn leave(
    context: &Context,
    header: &Header,
    request: LeaveGroupRequest,
) -> LeaveGroupResponse {
    if let Err(code) = header.caller.may_operate(Group, &request.group_id) {
        return LeaveGroupResponse {
            error_code: code.number(),
            ..LeaveGroupResponse::default()
        };
    }
    let leave = |member_id: String, instance_id: Option<String>| {
        let sender = Sender {
            group: request.group_id.clone(),
            member_id,
            instance_id,
            generation: -1,
        };
        let error_code = code(&context.broker.leave_group(&sender));
        LeftMember {
            member_id: sender.member_id,
            group_instance_id: sender.instance_id,
            error_code,
        }
    };
    if header.envelope.version < 3 {
        return LeaveGroupResponse {
            error_code: leave(request.member_id.clone(), None).error_code,
            ..LeaveGroupResponse::default()
        };
    }
    let members = request.members.iter();
    let left =
        members.map(|member| leave(member.member_id.clone(), member.group_instance_id.clone()));
    LeaveGroupResponse {
        members: left.collect(),
        ..LeaveGroupResponse::default()
    }
}

pub(crate) async fn commit(
    context: &Context,
    header: &Header,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let sender = Sender {
        group: request.group_id,
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        generation: request.generation_id_or_member_epoch,
    };
    let commits = Commits::new(context, header, &request.topics);
    let result = match header.caller.may_operate(Group, &sender.group) {
        Ok(()) => {
            context
                .broker
                .commit_offsets(&sender, commits.valid())
                .await
        }
        refused => refused,
    };
    OffsetCommitResponse {
        topics: commits.answer(result),
        ..OffsetCommitResponse::default()
    }
}

/// The offsets in a request.
pub(super) struct Commits<'a> {
    topics: &'a [CommitTopic],
    counts: BTreeMap<&'a String, Result<i32, ErrorCode>>,
}

impl<'a> Commits<'a> {
    pub(super) fn new(context: &Context, header: &Header, topics: &'a [CommitTopic]) -> Self {
        let names = topics.iter().map(|topic| &topic.name);
        let counts = partition_counts(context, names, |name| header.caller.may_read(Topic, name));
        Commits { topics, counts }
    }

    /// Those that may be stored.
    pub(super) fn valid(&self) -> Vec<Commit> {
        let commits = self.topics.iter().flat_map(|topic| {
            let count = self.counts[&topic.name].unwrap_or(0);
            let valid = topic
                .partitions
                .iter()
                .filter(move |partition| check_commit(count, partition).is_ok());
            valid.map(|partition| Commit {
                topic: topic.name.clone(),
                partition: partition.partition_index,
                committed: Committed {
                    offset: partition.committed_offset,
                    leader_epoch: partition.committed_leader_epoch,
                    metadata: partition.committed_metadata.clone().unwrap_or_default(),
                    ..Committed::default()
                },
            })
        });
        commits.collect()
    }

    /// `result` is that of the valid ones.
    pub(super) fn answer(&self, result: Result<(), ErrorCode>) -> Vec<ResultTopic> {
        let topics = self.topics.iter().map(|topic| {
            let count = self.counts[&topic.name];
            let partitions = topic.partitions.iter().map(|partition| ResultPartition {
                partition_index: partition.partition_index,
                error_code: code(
                    &count
                        .and_then(|count| check_commit(count, partition))
                        .and(result),
                ),
            });
            ResultTopic {
                name: topic.name.clone(),
                partitions: partitions.collect(),
            }
        });
        topics.collect()
    }
}

/// Checks an offset for a topic with so many partitions. Those of unknown partitions would stay for
/// ever.
fn check_commit(partitions: i32, commit: &CommitPartition) -> Result<(), ErrorCode> {
    let metadata = commit.committed_metadata.as_ref();
    if metadata.is_some_and(|text| text.len() > METADATA_BYTES_MAX) {
        return Err(ErrorCode::OffsetMetadataTooLarge);
    }
    if !(0..partitions).contains(&commit.partition_index) {
        return Err(ErrorCode::UnknownTopicOrPartition);
    }
    Ok(())
}

pub(crate) async fn committed(
    context: &Context,
    header: &Header,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    // A former coordinator does not know the newest offsets.
    let confirmed = context.broker.confirm_coordinator().await;
    let find = |group: &str| {
        header.caller.may_read(Group, group).and(confirmed)?;
        // In this order: a transaction may commit in between.
        let unstable = if request.require_stable {
            context.transactions.unstable(group)?
        } else {
            BTreeSet::new()
        };
        let committed = context.broker.committed(group)?;
        Ok(GroupOffsets {
            committed,
            unstable,
        })
    };
    if header.envelope.version >= 8 {
        let groups = distinct(request.groups, |group| group.group_id.clone());
        let groups = groups.into_iter().map(|group| {
            let found = find(&group.group_id);
            CommittedGroup {
                error_code: code(&found),
                topics: found.map_or_else(
                    |_| Vec::new(),
                    |found| select(header, Ok(&found), group.topics),
                ),
                group_id: group.group_id,
            }
        });
        return OffsetFetchResponse {
            groups: groups.collect(),
            ..OffsetFetchResponse::default()
        };
    }
    let found = find(&request.group_id);
    OffsetFetchResponse {
        error_code: code(&found),
        topics: match &found {
            Ok(found) => select(header, Ok(found), request.topics),
            // Version 1 has codes only for partitions.
            Err(code) if header.envelope.version < 2 => select(header, Err(*code), request.topics),
            Err(_) => Vec::new(),
        },
        ..OffsetFetchResponse::default()
    }
}

struct GroupOffsets {
    committed: BTreeMap<TopicPartition, Committed>,
    /// An open transaction may change these.
    unstable: BTreeSet<TopicPartition>,
}

impl GroupOffsets {
    fn get(&self, place: &TopicPartition) -> Result<Option<&Committed>, ErrorCode> {
        if self.unstable.contains(place) {
            return Err(ErrorCode::UnstableOffsetCommit);
        }
        Ok(self.committed.get(place))
    }
}

/// The offsets of the wanted partitions, or all of them. A partition without offset has -1.
fn select(
    header: &Header,
    found: Result<&GroupOffsets, ErrorCode>,
    wanted: Option<Vec<OffsetFetchTopic>>,
) -> Vec<CommittedTopic> {
    let mut wanted = wanted.unwrap_or_else(|| {
        let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
        let places = found
            .iter()
            .flat_map(|found| found.committed.keys().chain(&found.unstable));
        for place in places.filter(|place| header.caller.sees(Topic, &place.topic)) {
            topics
                .entry(&place.topic)
                .or_default()
                .push(place.partition);
        }
        let topics = topics
            .into_iter()
            .map(|(name, partitions)| OffsetFetchTopic {
                name: name.to_owned(),
                partition_indexes: partitions,
            });
        topics.collect()
    });
    distinct_partitions(
        &mut wanted,
        |topic| (&topic.name, &mut topic.partition_indexes),
        |index| *index,
    );
    let partition = |index: i32, found: Result<Option<&Committed>, ErrorCode>| match found {
        Ok(Some(committed)) => CommittedPartition {
            partition_index: index,
            committed_offset: committed.offset,
            committed_leader_epoch: committed.leader_epoch,
            metadata: Some(committed.metadata.clone()),
            error_code: 0,
        },
        other => CommittedPartition {
            error_code: code(&other),
            partition_index: index,
            ..CommittedPartition::default()
        },
    };
    let topics = wanted.into_iter().map(|topic| {
        let found = header.caller.may_read(Topic, &topic.name).and(found);
        let find = |index| found?.get(&place(&topic.name, index));
        let indexes = topic.partition_indexes.into_iter();
        CommittedTopic {
            partitions: indexes.map(|index| partition(index, find(index))).collect(),
            name: topic.name,
        }
    });
    topics.collect()
}

pub(crate) async fn delete_offsets(
    context: &Context,
    header: &Header,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    if let Err(code) = header.caller.may_operate(Group, &request.group_id) {
        return OffsetDeleteResponse {
            error_code: code.number(),
            ..OffsetDeleteResponse::default()
        };
    }
    let may_read = |topic: &str| header.caller.may_read(Topic, topic);
    let topics = request
        .topics
        .iter()
        .filter(|topic| may_read(&topic.name).is_ok());
    let places = topics.flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(|partition| place(&topic.name, partition.partition_index))
    });
    // Only those with an offset: a request can name many partitions of a topic with a long name.
    let committed = context.broker.committed(&request.group_id);
    let committed = committed.unwrap_or_default();
    let places = places.filter(|place| committed.contains_key(place));
    let places = places.collect();
    let deleted = context
        .broker
        .delete_offsets(&request.group_id, places)
        .await;
    let topics = request.topics.into_iter().map(|topic| {
        let error_code = code(&may_read(&topic.name).and(deleted));
        let partitions = topic
            .partitions
            .into_iter()
            .map(|partition| ResultPartition {
                partition_index: partition.partition_index,
                error_code,
            });
        ResultTopic {
            name: topic.name,
            partitions: partitions.collect(),
        }
    });
    OffsetDeleteResponse {
        // The code of the whole request says only that the group is unknown.
        error_code: match deleted {
            Err(ErrorCode::GroupIdNotFound) => code(&deleted),
            _ => 0,
        },
        topics: topics.collect(),
        ..OffsetDeleteResponse::default()
    }
}

pub(crate) async fn describe(
    context: &Context,
    header: &Header,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let names = distinct(request.groups, String::clone);
    let groups = names.into_iter().map(|group_id| {
        let allowed = header.caller.may_read(Group, &group_id);
        let described = allowed.and_then(|()| context.broker.describe_group(&group_id));
        let error_code = code(&described);
        let Some(group) = described.ok().flatten() else {
            return DescribedGroup {
                error_code,
                group_id,
                group_state: "Dead".to_owned(),
                ..DescribedGroup::default()
            };
        };
        let members = group.members.into_iter().map(|member| DescribedMember {
            member_id: member.member_id,
            group_instance_id: member.instance_id,
            client_id: member.client_id,
            client_host: member.client_host,
            member_metadata: member.metadata,
            member_assignment: member.assignment,
        });
        DescribedGroup {
            error_code,
            group_id,
            group_state: group.state.to_owned(),
            protocol_type: group.protocol_type,
            protocol_data: group.protocol,
            members: members.collect(),
            authorized_operations: NO_OPERATIONS,
        }
    });
    DescribeGroupsResponse {
        groups: groups.collect(),
        ..DescribeGroupsResponse::default()
    }
}

pub(crate) async fn list(
    context: &Context,
    header: &Header,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    let mut names = context.broker.groups();
    names.retain(|name| header.caller.sees(Group, name));
    let groups = names.into_iter().filter_map(|group_id| {
        let group = context.broker.describe_group(&group_id).ok().flatten()?;
        let states = &request.states_filter;
        let is_wanted = states.is_empty() || states.iter().any(|state| state == group.state);
        is_wanted.then(|| ListedGroup {
            group_id,
            protocol_type: group.protocol_type,
            group_state: group.state.to_owned(),
        })
    });
    ListGroupsResponse {
        groups: groups.collect(),
        ..ListGroupsResponse::default()
    }
}

pub(crate) async fn delete(
    context: &Context,
    header: &Header,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let mut response = DeleteGroupsResponse::default();
    for group_id in request.groups_names {
        let error_code = match header.caller.may_operate(Group, &group_id) {
            Ok(()) => code(&context.broker.delete_group(&group_id).await),
            Err(code) => code.number(),
        };
        response.results.push(DeletedGroup {
            group_id,
            error_code,
        });
    }
    response
}
