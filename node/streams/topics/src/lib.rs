//! Replicated state of streams: brokers, topics, and the places of their partitions. The records of
//! a partition are in a Raft group of its own.
//!
//! A manager that serves Kafka clients registers as a broker. The leaders of the groups report here
//! that they lead, and get the leader epochs that clients see. So every manager can answer where
//! the leader of a partition is, and epochs never go back, not even for the name of a topic that
//! was removed and created again.
//!
//! Brokers that are cut off do not learn that a topic was removed, and may go on to acknowledge
//! records for it. Producers would take these for records of a new topic of the same name. So the
//! name is free only when too few replicas are left for that: see [`Broker::removing`]. Topic ids
//! do not replace this: most clients produce by name. A removed broker confirms nothing, so it
//! counts until its lease has ended: see [`Streams::departed`].
//!
//! Reading order: [`Streams`], here; `command`; `apply`, their effect: topics are created in
//! `apply/topics.rs`; [`placement`], which brokers get the replicas; `records`, the stored form;
//! `site`, topics that two sites share; `view`, what a broker reads of the cluster's state.
//! [`base::records`] has the rules for commands and records.
//!
//! Pure. Not here: what brokers do with this state (crate `broker`).

mod apply;
mod command;
pub mod placement;
mod records;
pub mod site;
mod view;

pub use cluster_types::site_topics::OFFSETS;
pub use command::{Command, TopicRestore};
pub use view::{StreamsView, TopicDefaults};

use base::map::PersistentMap;
use base::records::Changes;
use base::types::{GroupId, Index, NodeId, Term};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use stream::ErrorCode;
use stream::topics::{Refusal, Settings, check_name, refuse, stack_of};

/// Maximum number of partitions of all topics.
pub const PARTITIONS_MAX: usize = 2_000;

/// Maximum number of replicas of a partition.
pub const REPLICAS_MAX: u32 = 5;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Streams {
    pub brokers: PersistentMap<NodeId, Broker>,
    /// The replicas of removed brokers, until their leases have ended. They may still run.
    pub departed: PersistentMap<NodeId, Vec<RemovedReplica>>,
    pub topics: PersistentMap<String, Topic>,
    /// The partitions of all topics, and the one of the committed offsets.
    pub partitions: PersistentMap<GroupId, Partition>,
    pub counters: Counters,
    pub changes: Changes<records::Key>,
}

/// A manager that serves Kafka clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Broker {
    /// The address for clients, `host:port`.
    pub address: String,
    /// Whether its replicas move to other brokers, before the manager is removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_leaving: bool,
    /// Whether an operator keeps it free of replicas.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_drained: bool,
    /// Its failure domain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Whether its disk is nearly full.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_full: bool,
    /// Its replicas of deleted partitions that could still acknowledge records, until it confirms
    /// that it has stopped them, or enough other brokers do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removing: Vec<RemovedReplica>,
    #[serde(default, skip_serializing_if = "BrokerDetails::is_default")]
    pub details: BrokerDetails,
}

/// What brokers report in addition, depending on their settings and the feature level.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerDetails {
    /// Whether its partitions have nearly used up `storage.stream_bytes_max`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_at_quota: bool,
    /// The addresses for clients of its named listeners, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub listeners: BTreeMap<String, String>,
    /// The size of its replicas by stack, roughly. Other topics have the empty name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stack_bytes: BTreeMap<String, u64>,
    /// Those of these stacks that have used up their disk space or their quota here.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub full_stacks: BTreeSet<String>,
    /// The memory budget of its manager. The smallest one limits the size of all services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
}

impl Broker {
    /// The groups of [`Broker::removing`].
    pub fn removing_groups(&self) -> Vec<GroupId> {
        self.removing.iter().map(|replica| replica.group).collect()
    }
}

impl BrokerDetails {
    fn is_default(&self) -> bool {
        *self == BrokerDetails::default()
    }
}

/// A replica of a partition whose topic or broker was removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedReplica {
    pub topic: String,
    pub group: GroupId,
    /// Replicas that the partition needs to acknowledge a record.
    pub quorum: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// Index of the entry that created it. A later topic of the same name has another id.
    pub id: u64,
    /// Replicas of each partition.
    pub replicas: u32,
    /// The groups of its partitions, in their order.
    pub partitions: Vec<GroupId>,
    /// Settings that differ from the defaults.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
    /// Those of `settings` that are the defaults of its built-in service, and change with them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub inherited: BTreeSet<String>,
    /// When it was last restored into this cluster, milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// Name of its topic, or [`OFFSETS`].
    pub topic: String,
    pub number: u32,
    /// The brokers that should have a replica. The first one should lead.
    pub replicas: Vec<NodeId>,
    /// The number of replicas that an operator has chosen for it, instead of that of its topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wanted: Option<u32>,
    /// The voters of its group, as its leader has reported them. They differ from the replicas
    /// while a replica moves.
    pub voters: Vec<NodeId>,
    /// The committed entry of its group at which they were reported; zero if they never were.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub voters_index: Index,
    /// The replicas that the rebalance in progress gives it; empty if it is done with it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub planned: Vec<NodeId>,
    /// The voters with which the group began. All of them open it with this list.
    pub founders: Vec<NodeId>,
    /// Brokers to which a move was cancelled. They may already vote, so they keep their replica
    /// until the leader reports that they are no members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cancelled: Vec<NodeId>,
    /// Brokers that are no members any more, but may still have their replica. They get no new one
    /// before they confirm that they have deleted it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former: Vec<NodeId>,
    /// Brokers that have ever confirmed that. A new replica of theirs must not pass for the old
    /// one: see `docs/internals/decisions/returning-replicas.md`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub deleted: BTreeSet<NodeId>,
    /// The last leader that has reported itself; zero for none.
    pub leader: NodeId,
    /// The leader's term in the group.
    pub term: Term,
    /// Leader epoch. Grows with each leader.
    pub epoch: i32,
    /// Replicas that are not up to date, as the leader has reported.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub behind: Vec<NodeId>,
    /// The id of the restore that fills it. Until that ends, clients cannot use it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<u64>,
    /// Set while it is rebuilt from its last replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebuild: Option<RebuildPhase>,
    /// Only for [`OFFSETS`]: see [`Partition::holder`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<ShareHolder>,
}

/// Progress of [`Command::TopicRebuild`] for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RebuildPhase {
    /// Nothing is discarded before the last replica confirms that it is usable.
    Requested,
    /// Other brokers delete their incomplete copies. Then the last replica becomes the only voter.
    Started,
}

/// The broker that coordinates a share of the consumer groups: see [`stream::group::shares`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareHolder {
    pub node: NodeId,
    /// Grows with each claim; zero if none is known.
    pub epoch: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// The last id of a group.
    pub groups: u64,
    /// The last id of an idempotent producer.
    pub producers: i64,
    /// The greatest leader epoch of a removed topic. New partitions begin after it, because running
    /// clients ignore leaders with an older epoch than they have seen for a name.
    pub epochs: i32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebalance: Option<Rebalance>,
    /// None if nobody archives the topics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveStatus>,
}

/// What `backup archive` has last reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveStatus {
    /// The archive has the records up to this time of the log, or began then; milliseconds.
    pub complete_ms: u64,
    /// It lags if that is longer ago than this, milliseconds.
    pub lag_ms_max: u64,
}

/// A rebalance in progress. Its plan is in [`Partition::planned`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebalance {
    /// Maximum number of partitions that move at a time.
    pub max_moves: u32,
    /// Partitions that its plan had at the start.
    pub partitions: usize,
}

fn is_zero(index: &Index) -> bool {
    index.0 == 0
}

impl Partition {
    /// The replica of [`OFFSETS`] that should coordinate a share of the consumer groups.
    pub fn preferred_holder(&self, share: u32) -> NodeId {
        let node = self.replicas.iter().cycle().nth(share as usize);
        node.copied().unwrap_or_default()
    }

    /// The last holder of a share that has reported itself, or else the preferred one.
    pub fn holder(&self, share: u32) -> ShareHolder {
        let reported = self
            .holders
            .get(share as usize)
            .filter(|holder| holder.epoch > 0);
        reported.copied().unwrap_or(ShareHolder {
            node: self.preferred_holder(share),
            epoch: 0,
        })
    }

    /// Whether a majority of the voters is left if those that `is_gone` says never return.
    pub fn survives(&self, is_gone: impl Fn(NodeId) -> bool) -> bool {
        let left = self.voters.iter().filter(|node| !is_gone(**node)).count();
        left * 2 > self.voters.len()
    }

    /// Whether the node has, or should get, a replica.
    pub fn has_replica(&self, node: NodeId) -> bool {
        self.replicas.contains(&node) || self.may_vote(node)
    }

    /// Whether the members of its group may be others than its replicas.
    pub fn is_moving(&self) -> bool {
        !self.cancelled.is_empty()
            || self.replicas.len() != self.voters.len()
            || !self.replicas.iter().all(|node| self.voters.contains(node))
    }

    /// Whether it moves because of a rebalance.
    pub fn is_rebalancing(&self) -> bool {
        self.planned == self.replicas && self.is_moving()
    }

    /// Whether the node has to confirm that it has deleted its replica.
    pub fn awaits_deletion(&self, node: NodeId) -> bool {
        self.former.contains(&node) && !self.has_replica(node)
    }

    /// Replaces the replicas that it should have, and what a rebalance has planned.
    pub(crate) fn reassign(&mut self, replicas: Vec<NodeId>) {
        self.planned.clear();
        for node in std::mem::replace(&mut self.replicas, replicas) {
            if !self.has_replica(node) {
                self.cancelled.push(node);
            }
        }
    }

    /// The fewest replicas that can acknowledge a record. While replicas move, its group may have
    /// other voters than those that are known here.
    pub(crate) fn quorum(&self) -> usize {
        if self.is_moving() {
            1
        } else {
            self.voters.len() / 2 + 1
        }
    }

    pub(crate) fn removed_replica(&self, group: GroupId) -> RemovedReplica {
        RemovedReplica {
            topic: self.topic.clone(),
            group,
            quorum: self.quorum(),
        }
    }

    /// The replicas as clients and operators see them. While one moves, its source stands for its
    /// target until that votes, if the source `is_live`: no copy is missing meanwhile.
    pub fn current_replicas(&self, is_live: impl Fn(&NodeId) -> bool) -> Vec<NodeId> {
        let sources = self.voters.iter();
        let mut sources = sources.filter(|node| !self.replicas.contains(node) && is_live(node));
        let current = |node| {
            if self.voters.contains(node) {
                *node
            } else {
                *sources.next().unwrap_or(node)
            }
        };
        self.replicas.iter().map(current).collect()
    }

    pub(crate) fn may_vote(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.cancelled.contains(&node)
    }
}

/// A refusal for Kafka clients as that of a command.
pub fn refused(refusal: Refusal) -> base::records::Refused {
    use base::error::Refusal as Why;
    let why = match refusal.code {
        ErrorCode::UnknownTopicOrPartition => Why::NotFound,
        ErrorCode::TopicAlreadyExists => Why::Conflict,
        ErrorCode::LeaderNotAvailable => Why::Precondition,
        _ => Why::Invalid,
    };
    let message = refusal.message;
    base::records::Refused { why, message }
}

impl Streams {
    /// Whether nothing has changed since `other` was copied. May be false for equal streams.
    pub fn is_shared(&self, other: &Streams) -> bool {
        self.brokers.is_shared(&other.brokers)
            && self.topics.is_shared(&other.topics)
            && self.partitions.is_shared(&other.partitions)
    }

    /// Whether most replicas of a partition are on brokers whose disks are nearly full. Then it
    /// accepts no more records. Otherwise these brokers would refuse them, and it could not even
    /// remove old ones.
    pub fn is_full(&self, partition: &Partition) -> bool {
        let brokers = partition.replicas.iter();
        let brokers = brokers.filter_map(|node| self.brokers.get(node));
        let full = brokers.filter(|broker| broker.is_full).count();
        full > 0 && full * 2 >= partition.replicas.len()
    }

    /// Whether the stack of a partition has used up its space on a broker with a replica. A broker
    /// that is full for everybody counts in [`Streams::is_full`] instead.
    pub fn is_stack_full(&self, partition: &Partition) -> bool {
        self.brokers_without_space(partition).next().is_some()
    }

    /// The brokers that make [`Streams::is_stack_full`] true.
    pub fn brokers_without_space(&self, partition: &Partition) -> impl Iterator<Item = NodeId> {
        let stack = stack_of(&partition.topic).unwrap_or_default();
        let is_full = move |node: &NodeId| {
            let broker = self.brokers.get(node).filter(|broker| !broker.is_full);
            broker.is_some_and(|broker| broker.details.full_stacks.contains(stack))
        };
        partition.replicas.iter().copied().filter(is_full)
    }

    /// The number of partitions of `stack`, and of all others. Those whose removal a broker has not
    /// confirmed count for their stack, because too many of them block new topics.
    pub fn partitions_of(&self, stack: &str) -> (u64, u64) {
        let is_own = |topic: &str| stack_of(topic) == Some(stack);
        let partitions = self.partitions.values();
        let own = partitions
            .filter(|partition| is_own(&partition.topic))
            .count();
        let removing = self.brokers.values().map(|broker| {
            let replicas = broker.removing.iter();
            replicas.filter(|replica| is_own(&replica.topic)).count()
        });
        let used = own + removing.max().unwrap_or(0);
        (used as u64, (self.partitions.len() - own) as u64)
    }

    /// The number of partitions of a topic that refuse records: because of [`Streams::is_full`],
    /// their stack's space, their leader's disk, or the size quota of a replica.
    pub fn count_full(&self, topic: &str) -> u32 {
        let is_full = |partition: &&Partition| {
            let refuses = |node: &NodeId| {
                self.brokers.get(node).is_some_and(|broker| {
                    broker.details.is_at_quota || broker.is_full && *node == partition.leader
                })
            };
            self.is_full(partition)
                || self.is_stack_full(partition)
                || partition.replicas.iter().any(refuses)
        };
        let groups = self
            .topics
            .get(topic)
            .into_iter()
            .flat_map(|topic| &topic.partitions);
        let partitions = groups.filter_map(|group| self.partitions.get(group));
        partitions.filter(is_full).count() as u32
    }

    pub fn topic(&self, name: &str) -> Result<&Topic, Refusal> {
        match self.topics.get(name) {
            Some(topic) => Ok(topic),
            None => refuse(
                ErrorCode::UnknownTopicOrPartition,
                format!("there is no topic {}", name.escape_debug()),
            ),
        }
    }

    /// The group with the committed offsets; none before the first topic or transaction.
    pub fn offsets(&self) -> Option<(GroupId, &Partition)> {
        let mut partitions = self.partitions.iter();
        let found = partitions.find(|(_, partition)| partition.topic == OFFSETS);
        found.map(|(group, partition)| (*group, partition))
    }

    /// Replicas of a topic that asks for no number, if the control group has `voter_count` voters.
    ///
    /// Two voters usually wait for the replacement of the third. A single replica would stay
    /// single after that, and be lost with the next machine. A pair grows to three by itself.
    pub fn default_topic_replicas(&self, voter_count: usize) -> u32 {
        if voter_count == 2 && self.undrained() == 2 {
            2
        } else {
            self.default_replicas()
        }
    }

    /// Three, or one with fewer brokers.
    pub fn default_replicas(&self) -> u32 {
        match self.undrained() {
            0..=2 => 1,
            _ => 3,
        }
    }

    fn undrained(&self) -> usize {
        self.brokers
            .values()
            .filter(|broker| !broker.is_drained)
            .count()
    }

    /// Whether the topic could be created.
    pub fn check_create(
        &self,
        name: &str,
        partitions: u32,
        replicas: u32,
        settings: &BTreeMap<String, String>,
    ) -> Result<(), Refusal> {
        check_name(name)?;
        if name == OFFSETS {
            return refuse(ErrorCode::InvalidTopic, "this name is reserved");
        }
        if self.topics.contains_key(name) {
            let message = format!("topic {name} already exists");
            return refuse(ErrorCode::TopicAlreadyExists, message);
        }
        Settings::read(settings)?;
        self.check_removed(name)?;
        let brokers = self.undrained();
        if replicas == 0 || replicas > REPLICAS_MAX || replicas as usize > brokers {
            let which = if brokers < self.brokers.len() {
                " that are not drained"
            } else {
                ""
            };
            let message = format!(
                "{replicas} replicas: this cluster has {brokers} brokers{which}, and a partition can have 1 to {REPLICAS_MAX} replicas"
            );
            return refuse(ErrorCode::InvalidReplicationFactor, message);
        }
        self.check_count(partitions)
    }

    /// Whether no earlier topic of this name can acknowledge records any more.
    pub fn check_removed(&self, name: &str) -> Result<(), Refusal> {
        let is_late = |broker: &Broker| broker.removing.iter().any(|replica| replica.topic == name);
        let late = self.brokers.iter().filter(|(_, broker)| is_late(broker));
        let late: Vec<String> = late.map(|(node, _)| node.to_string()).collect();
        if late.is_empty() {
            return self.check_departed(name);
        }
        let message = format!(
            "topic {name} is still being removed: these managers have not confirmed that, and could acknowledge records for it: {}. Bring them back with their Kafka listeners, or remove them, or use another name",
            late.join(", ")
        );
        // Clients retry this error. They would take `TopicAlreadyExists` for success.
        refuse(ErrorCode::LeaderNotAvailable, message)
    }

    fn check_departed(&self, name: &str) -> Result<(), Refusal> {
        let mut counts: BTreeMap<GroupId, usize> = BTreeMap::new();
        for (node, replicas) in self.departed.iter() {
            for replica in replicas.iter().filter(|replica| replica.topic == name) {
                let count = counts.entry(replica.group).or_default();
                *count += 1;
                if *count >= replica.quorum && !self.partitions.contains_key(&replica.group) {
                    let message = format!(
                        "topic {name} is still being removed: the removed manager {node} could acknowledge records for it until its lease expires. Try again in a minute"
                    );
                    return refuse(ErrorCode::LeaderNotAvailable, message);
                }
            }
        }
        Ok(())
    }

    /// Whether the topic could get `total` partitions.
    pub fn check_grow(&self, name: &str, total: u32) -> Result<(), Refusal> {
        let now = self.topic(name)?.partitions.len();
        match (total as usize).checked_sub(now) {
            None | Some(0) => refuse(
                ErrorCode::InvalidPartitions,
                format!("topic {name} has {now} partitions; the partition count can only increase"),
            ),
            Some(more) => self.check_count(u32::try_from(more).unwrap_or(u32::MAX)),
        }
    }

    /// Whether the topic could get these settings.
    pub fn check_set(
        &self,
        name: &str,
        settings: &BTreeMap<String, String>,
    ) -> Result<(), Refusal> {
        let before = &self.topic(name)?.settings;
        Settings::read(settings)?.check_change(before)
    }

    fn check_count(&self, more: u32) -> Result<(), Refusal> {
        let removing = self
            .brokers
            .iter()
            .map(|(node, broker)| (broker.removing.len(), node));
        if let Some((count, node)) = removing.max().filter(|(count, _)| *count > PARTITIONS_MAX) {
            let message = format!(
                "manager {node} has not confirmed the removal of {count} partitions: start it, or remove it from the cluster"
            );
            return refuse(ErrorCode::LeaderNotAvailable, message);
        }
        if more == 0 || self.partitions.len() + more as usize > PARTITIONS_MAX {
            let message = format!(
                "{more} partitions: a topic needs at least one, and all topics together can have {PARTITIONS_MAX}"
            );
            return refuse(ErrorCode::InvalidPartitions, message);
        }
        Ok(())
    }

    /// Partitions of which the broker has, or should get, a replica.
    pub fn with_replica(&self, node: NodeId) -> impl Iterator<Item = &Partition> {
        let partitions = self.partitions.values();
        partitions.filter(move |partition| partition.has_replica(node))
    }

    /// Replicas that a partition should have.
    pub fn wanted_replicas(&self, partition: &Partition) -> u32 {
        match self.topics.get(&partition.topic) {
            Some(topic) => partition.wanted.unwrap_or(topic.replicas),
            None => self.default_replicas(),
        }
    }
}

#[cfg(test)]
mod tests;
