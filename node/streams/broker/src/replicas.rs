//! What tools learn about the replicas of partitions, and how they choose them.

use crate::ClusterBroker;
use crate::local::lock;
use crate::shared::{Shared, broker_id, find_group};
use base::types::{GroupId, NodeId};
use kafka::broker::{LogDir, Move, Pending, ReplicaAdmin, Replicas};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use stream::ErrorCode;
use stream::offsets::TopicPartition;
use stream::topics::{Refusal, refuse};
use topics::placement::Assignments;
use topics::{Command, Partition, Streams};

impl ReplicaAdmin for ClusterBroker {
    fn log_dir(&self) -> Pending<'_, LogDir> {
        let shared = Arc::clone(&self.shared);
        let reading = self.reads.thread.run(move || {
            let (view, dir) = (shared.control.view(), shared.groups.volume());
            let sizes = partitions(view.streams()).filter_map(|(group, place, _)| {
                Some((place, lock(&shared.local(group)?.log).as_ref()?.bytes()))
            });
            let space = store::disk_space(&dir).ok();
            LogDir {
                path: dir.display().to_string(),
                total_bytes: space.as_ref().map(|space| space.size),
                free_bytes: space.map(|space| space.free),
                sizes: sizes.collect(),
            }
        });
        Box::pin(async { reading.await.map_err(|_| ErrorCode::KafkaStorageError) })
    }

    fn moves(&self) -> Vec<(TopicPartition, Move)> {
        let view = self.shared.control.view();
        let ids = |nodes: &[NodeId]| nodes.iter().copied().map(broker_id).collect();
        let moving = partitions(view.streams()).filter(|(.., partition)| partition.is_moving());
        let moves = moving.map(|(_, place, partition)| {
            let (from, to) = (ids(&partition.voters), ids(&partition.replicas));
            (place, Move { from, to })
        });
        moves.collect()
    }

    fn assign<'a>(
        &'a self,
        user: &'a str,
        topic: &'a str,
        wanted: Replicas,
    ) -> Pending<'a, (), Refusal> {
        Box::pin(async move {
            let view = self.current_view().await?;
            let (streams, live) = (view.streams(), self.shared.live_managers());
            let status = self.shared.control.status();
            // Brokers that share no partition send each other no heartbeats.
            let live: BTreeSet<NodeId> = live.into_iter().chain(status.connected).collect();
            let mut assignments = match wanted {
                Replicas::Count(count) => {
                    streams.plan_replicas(topic, count, |node| live.contains(node))?
                }
                Replicas::Brokers(partitions) => {
                    let each = partitions.into_iter().map(|(partition, brokers)| {
                        let topic = topic.to_owned();
                        assignment(
                            streams,
                            &TopicPartition { topic, partition },
                            brokers,
                            &live,
                        )
                    });
                    each.collect::<Result<_, _>>()?
                }
            };
            streams.add_third_replicas(&mut assignments, |node| live.contains(node));
            streams.check_assign(topic, &assignments)?;
            let name = topic.to_owned();
            self.administrate(user, Command::TopicAssign { name, assignments })
                .await
        })
    }
}

/// Gives a third replica to the partitions with two that this node leads. They come from version
/// 0.1, from a backup or another site, or from a time with only two brokers.
pub(crate) async fn add_third_replicas(shared: &Shared, streams: &Streams) {
    let mut topics: BTreeMap<&String, Assignments> = BTreeMap::new();
    for (group, partition) in streams.partitions.iter() {
        let is_pair = partition.replicas.len() == 2 && streams.wanted_replicas(partition) == 2;
        if is_pair && shared.leads(*group).is_some() {
            let plan = topics.entry(&partition.topic).or_default();
            plan.push((*group, partition.replicas.clone()));
        }
    }
    for (topic, mut assignments) in topics {
        streams.add_third_replicas(&mut assignments, |node| shared.control.is_connected(*node));
        assignments.retain(|(_, replicas)| replicas.len() == 3);
        if assignments.is_empty() || streams.check_assign(topic, &assignments).is_err() {
            continue;
        }
        let name = topic.clone();
        let command = Command::TopicAssign { name, assignments };
        // It fails while the cluster is read-only, for example. A later comparison repeats it.
        if shared.control.propose("", &command).await.is_ok() {
            tracing::info!(
                "adding a third replica to topic {topic}: two replicas tolerate no \
                failure"
            );
        }
        // The next topic is placed with the new loads.
        return;
    }
}

/// The partitions of all topics, in their order.
fn partitions(streams: &Streams) -> impl Iterator<Item = (GroupId, TopicPartition, &Partition)> {
    let groups = streams.topics.values().flat_map(|topic| &topic.partitions);
    groups.filter_map(|group| {
        let partition = streams.partitions.get(group)?;
        let place = TopicPartition {
            topic: partition.topic.clone(),
            partition: partition.number.cast_signed(),
        };
        Some((*group, place, partition))
    })
}

/// Without `brokers`, the partition stays on its voters.
fn assignment(
    streams: &Streams,
    place: &TopicPartition,
    brokers: Option<Vec<i32>>,
    live: &BTreeSet<NodeId>,
) -> Result<(GroupId, Vec<NodeId>), Refusal> {
    let (group, number) = (find_group(streams, place).ok(), place.partition);
    let Some((group, partition)) =
        group.and_then(|group| Some((group, streams.partitions.get(&group)?)))
    else {
        return refuse(
            ErrorCode::UnknownTopicOrPartition,
            format!("there is no partition {number}"),
        );
    };
    let find = |id: i32| match live.iter().find(|node| broker_id(**node) == id) {
        Some(node) => Ok(*node),
        None => refuse(
            ErrorCode::InvalidReplicaAssignment,
            format!("broker {id} is unknown or does not respond"),
        ),
    };
    match brokers {
        Some(brokers) => Ok((
            group,
            brokers.into_iter().map(find).collect::<Result<_, _>>()?,
        )),
        None if partition.is_moving() => Ok((group, partition.voters.clone())),
        None => refuse(
            ErrorCode::NoReassignmentInProgress,
            format!("partition {number} is not being reassigned"),
        ),
    }
}
