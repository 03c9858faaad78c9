//! The committed offsets of consumer groups.

use super::{code, distinct, distinct_partitions, partition_counts, place};
use crate::messages::groups::*;
use crate::request::Header;
use crate::server::Context;
use identity::permissions::Kind::{Group, Topic};
use std::collections::{BTreeMap, BTreeSet};
use stream::ErrorCode;
use stream::group::Sender;
use stream::offsets::{Commit, Committed, METADATA_BYTES_MAX, TopicPartition};
use stream::topics::TopicId;

/// From this version on, `OffsetCommit` and `OffsetFetch` have the ids of topics.
const IDS_FROM: i16 = 10;

/// Sets the names of topics that have an id. Those of unknown ones stay empty.
fn resolve(context: &Context, topics: Vec<(TopicId, &mut String)>) {
    let names = context
        .broker
        .topic_names(&topics.iter().map(|(id, _)| *id).collect());
    for (id, name) in topics {
        *name = names.get(&id).cloned().unwrap_or_default();
    }
}

fn may_read(header: &Header, topic: &str) -> Result<(), ErrorCode> {
    if topic.is_empty() && header.envelope.version >= IDS_FROM {
        return Err(ErrorCode::UnknownTopicId);
    }
    header.caller.may_read(Topic, topic)
}

pub(crate) async fn commit(
    context: &Context,
    header: &Header,
    mut request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let sender = Sender {
        group: request.group_id,
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        generation: request.generation_id_or_member_epoch,
    };
    if header.envelope.version >= IDS_FROM {
        let topics = request.topics.iter_mut();
        resolve(
            context,
            topics
                .map(|topic| (topic.topic_id, &mut topic.name))
                .collect(),
        );
    }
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
        let counts = partition_counts(context, names, |name| may_read(header, name));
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
                    topic_id: topic.topic_id.created(),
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
                topic_id: topic.topic_id,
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
    mut request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    // A former coordinator does not know the newest offsets.
    let confirmed = match context.broker.confirm_coordinator().await {
        Ok(()) => context.groups.confirm_topics().await,
        refused => refused,
    };
    if header.envelope.version >= IDS_FROM {
        let topics = request
            .groups
            .iter_mut()
            .flat_map(|group| &mut group.topics)
            .flatten();
        resolve(
            context,
            topics
                .map(|topic| (topic.topic_id, &mut topic.name))
                .collect(),
        );
    }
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
                    |found| select(context, header, Ok(&found), group.topics),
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
            Ok(found) => select(context, header, Ok(found), request.topics),
            // Version 1 has codes only for partitions.
            Err(code) if header.envelope.version < 2 => {
                select(context, header, Err(*code), request.topics)
            }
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
    context: &Context,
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
        let names = Vec::from_iter(topics.keys().map(|name| (*name).to_owned()));
        let known = context.broker.topics(Some(&names)).into_iter();
        let topics = known.map(|topic| OffsetFetchTopic {
            partition_indexes: topics.remove(topic.name.as_str()).unwrap_or_default(),
            name: topic.name,
            topic_id: topic.id,
        });
        topics.collect()
    });
    // Unknown ids all have the same name.
    let mut named = Vec::from_iter(wanted.iter_mut().filter(|topic| !topic.name.is_empty()));
    distinct_partitions(
        &mut named,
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
        let found = may_read(header, &topic.name).and(found);
        let find = |index| found?.get(&place(&topic.name, index));
        let indexes = topic.partition_indexes.into_iter();
        CommittedTopic {
            partitions: indexes.map(|index| partition(index, find(index))).collect(),
            topic_id: topic.topic_id,
            name: topic.name,
        }
    });
    topics.collect()
}

pub(crate) async fn delete(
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
    let confirmed = context.broker.confirm_coordinator().await;
    let topics = request
        .topics
        .iter()
        .filter(|topic| may_read(header, &topic.name).is_ok());
    let places = topics.flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(|partition| place(&topic.name, partition.partition_index))
    });
    // Only those with an offset: a request can name many partitions of a topic with a long name.
    let deleted = match confirmed.and_then(|()| context.broker.committed(&request.group_id)) {
        Ok(committed) => {
            let places = places
                .filter(|place| committed.contains_key(place))
                .collect();
            context
                .broker
                .delete_offsets(&request.group_id, places)
                .await
        }
        Err(code) => Err(code),
    };
    let topics = request.topics.into_iter().map(|topic| {
        let result = match &deleted {
            Ok(subscribed) if subscribed.contains(&topic.name) => {
                Err(ErrorCode::GroupSubscribedToTopic)
            }
            Ok(_) => Ok(()),
            Err(code) => Err(*code),
        };
        let error_code = code(&may_read(header, &topic.name).and(result));
        let partitions = topic
            .partitions
            .into_iter()
            .map(|partition| ResultPartition {
                partition_index: partition.partition_index,
                error_code,
            });
        ResultTopic {
            name: topic.name,
            topic_id: TopicId::NONE,
            partitions: partitions.collect(),
        }
    });
    OffsetDeleteResponse {
        // Clients look here for what concerns the group or its coordinator.
        error_code: match deleted {
            Err(
                ErrorCode::GroupIdNotFound
                | ErrorCode::NonEmptyGroup
                | ErrorCode::NotCoordinator
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::CoordinatorLoadInProgress,
            ) => code(&deleted),
            _ => 0,
        },
        topics: topics.collect(),
        ..OffsetDeleteResponse::default()
    }
}
