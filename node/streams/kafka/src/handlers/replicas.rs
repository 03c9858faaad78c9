//! The sizes of replicas, and their moves.

use super::admin::{may_change, outcome};
use crate::broker::{Move, Replicas};
use crate::messages::replicas::*;
use crate::request::Header;
use crate::server::Context;
use identity::permissions::Kind;
use std::collections::{BTreeMap, BTreeSet};
use stream::ErrorCode;
use stream::offsets::TopicPartition;
use stream::topics::{Refusal, refuse};

pub(crate) async fn describe_log_dirs(
    context: &Context,
    header: &Header,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let dir = context.broker.replica_admin().log_dir().await;
    let (error_code, dir) = (super::code(&dir), dir.unwrap_or_default());
    let wanted = request
        .topics
        .as_ref()
        .map(|topics| topics.iter().map(|topic| (&topic.topic, &topic.partitions)));
    let topics = select(header, dir.sizes, wanted, |partition_index, bytes| {
        PartitionSize {
            partition_index,
            partition_size: bytes.cast_signed(),
            ..PartitionSize::default()
        }
    });
    let described = DescribedLogDir {
        error_code,
        log_dir: dir.path,
        topics: topics
            .into_iter()
            .map(|(name, partitions)| TopicSizes { name, partitions })
            .collect(),
        total_bytes: dir.total_bytes.map_or(-1, u64::cast_signed),
        usable_bytes: dir.free_bytes.map_or(-1, u64::cast_signed),
        is_cordoned: false,
    };
    DescribeLogDirsResponse {
        results: vec![described],
        ..DescribeLogDirsResponse::default()
    }
}

pub(crate) async fn list_moves(
    context: &Context,
    header: &Header,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let wanted = request.topics.as_ref().map(|topics| {
        topics
            .iter()
            .map(|topic| (&topic.name, &topic.partition_indexes))
    });
    let without = |all: &[i32], others: &[i32]| {
        Vec::from_iter(all.iter().copied().filter(|id| !others.contains(id)))
    };
    let describe = |partition_index, Move { from, to }| MovingPartition {
        partition_index,
        replicas: [&to[..], &without(&from, &to)].concat(),
        adding_replicas: without(&to, &from),
        removing_replicas: without(&from, &to),
    };
    let topics = select(
        header,
        context.broker.replica_admin().moves(),
        wanted,
        describe,
    );
    ListPartitionReassignmentsResponse {
        topics: topics
            .into_iter()
            .map(|(name, partitions)| MovingTopic { name, partitions })
            .collect(),
        ..ListPartitionReassignmentsResponse::default()
    }
}

/// Describes the partitions that the caller has asked for and may see, by topic.
fn select<'a, T, D>(
    header: &Header,
    all: Vec<(TopicPartition, T)>,
    wanted: Option<impl Iterator<Item = (&'a String, &'a Vec<i32>)>>,
    describe: impl Fn(i32, T) -> D,
) -> BTreeMap<String, Vec<D>> {
    let is_all = wanted.is_none();
    let mut indexes: BTreeMap<&String, BTreeSet<i32>> = BTreeMap::new();
    for (name, partitions) in wanted.into_iter().flatten() {
        indexes.entry(name).or_default().extend(partitions);
    }
    let mut topics: BTreeMap<String, Vec<D>> = BTreeMap::new();
    for (TopicPartition { topic, partition }, value) in all {
        let is_named = indexes
            .get(&topic)
            .is_some_and(|indexes| indexes.contains(&partition));
        if (is_all || is_named) && header.caller.sees(Kind::Topic, &topic) {
            topics
                .entry(topic)
                .or_default()
                .push(describe(partition, value));
        }
    }
    topics
}

pub(crate) async fn reassign(
    context: &Context,
    header: &Header,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let may_resize = request.allow_replication_factor_change;
    let mut responses = Vec::new();
    for topic in request
        .topics
        .into_iter()
        .filter(|topic| !topic.partitions.is_empty())
    {
        let (error_code, mut message) =
            outcome(&reassign_topic(context, header, &topic, may_resize).await);
        let partitions = topic
            .partitions
            .iter()
            .map(|partition| ReassignedPartition {
                partition_index: partition.partition_index,
                error_code,
                // Only once: it can be far longer than a partition in the request.
                error_message: message.take(),
            });
        responses.push(ReassignedTopic {
            partitions: partitions.collect(),
            name: topic.name,
        });
    }
    AlterPartitionReassignmentsResponse {
        allow_replication_factor_change: may_resize,
        responses,
        ..AlterPartitionReassignmentsResponse::default()
    }
}

async fn reassign_topic(
    context: &Context,
    header: &Header,
    topic: &ReassignTopic,
    may_resize: bool,
) -> Result<(), Refusal> {
    may_change(header, &topic.name)?;
    let partitions = topic.partitions.iter();
    let wanted: BTreeMap<_, _> = partitions
        .map(|partition| (partition.partition_index, partition.replicas.clone()))
        .collect();
    if !may_resize {
        let known = context
            .broker
            .topics(Some(std::slice::from_ref(&topic.name)));
        for (index, now) in (0..).zip(known.iter().flat_map(|topic| &topic.partitions)) {
            if matches!(wanted.get(&index), Some(Some(brokers)) if brokers.len() != now.wanted) {
                let message =
                    format!("the replication factor of partition {index} cannot be changed");
                return refuse(ErrorCode::InvalidReplicationFactor, message);
            }
        }
    }
    let admin = context.broker.replica_admin();
    admin
        .assign(header.caller.user(), &topic.name, Replicas::Brokers(wanted))
        .await
}
