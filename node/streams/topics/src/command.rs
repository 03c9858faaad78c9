//! Commands about brokers, topics and partitions, as they are stored in the log.

use crate::BrokerDetails;
use crate::placement::Assignments;
use base::records::{JsonCommand, write};
use base::types::{GroupId, Index, NodeId, Term};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Returns [`CommandResult::Nothing`], unless its documentation names another result. A command
/// that no longer applies is refused, or ignored where its documentation says so.
///
/// [`CommandResult::Nothing`]: base::records::CommandResult::Nothing
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Command {
    /// Registers a manager as a broker, or changes what is known of it.
    BrokerRegister {
        node: NodeId,
        /// The address for Kafka clients, `host:port`.
        address: String,
        /// Whether its disk is nearly full.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_full: bool,
        /// Its failure domain.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        zone: Option<String>,
    },
    /// Moves the replicas of a broker to others and gives it no new ones, or ends that. Refused if
    /// too few other brokers are active.
    BrokerDrain { node: NodeId, is_drained: bool },
    /// Evens out replicas and leaders, with at most `max_moves` moving partitions at a time. Of a
    /// rebalance in progress, changes this number.
    BrokersRebalance { max_moves: u32 },
    /// Ends the rebalance in progress, if there is one.
    BrokersRebalanceCancel,
    /// A broker confirms that it has deleted its replicas that have moved away, each with the index
    /// of the voters that it has seen.
    ReplicasDeleted {
        node: NodeId,
        groups: Vec<(GroupId, Index)>,
    },
    /// Moves the replicas of a broker to others, because its manager will be removed, or lets it
    /// have replicas again.
    BrokerLeave { node: NodeId, is_leaving: bool },
    /// Replaces the details of a broker, if it is registered.
    BrokerUpdate {
        node: NodeId,
        details: BrokerDetails,
    },
    /// Removes a broker that is no member any more.
    BrokerRemove { node: NodeId },
    /// The lease of a removed broker has ended.
    BrokerForget { node: NodeId },
    /// Creates a topic. Its name must be free.
    TopicCreate {
        name: String,
        partitions: u32,
        /// Replicas of each partition.
        replicas: u32,
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        settings: BTreeMap<String, String>,
        /// Brokers that are down. They get replicas only if there are too few others.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        offline: BTreeSet<NodeId>,
    },
    /// Adds partitions to a topic until it has this number.
    TopicGrow {
        name: String,
        partitions: u32,
        /// Brokers that are down. They get replicas only if there are too few others.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        offline: BTreeSet<NodeId>,
    },
    /// Replaces the settings of a topic.
    TopicSet {
        name: String,
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        settings: BTreeMap<String, String>,
        /// If given, the command is refused unless the topic has these.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        before: Option<BTreeMap<String, String>>,
    },
    /// Gives partitions of a topic other replicas. They keep that number from now on.
    TopicAssign {
        name: String,
        assignments: Assignments,
    },
    /// Lets each partition that has lost all voters but one continue with the log of that one,
    /// which may lack acknowledged records.
    TopicRebuild { name: String },
    /// The last replica of a partition is ready for the requested rebuild. Otherwise ignored.
    PartitionRebuildStart { group: GroupId, node: NodeId },
    /// Removes a topic with its records. With `id`, not a later one of its name.
    TopicRemove {
        name: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<u64>,
    },
    /// Gives a topic empty partitions for a restore to fill. The records of those that they replace
    /// are removed.
    TopicRestore { name: String, restore: TopicRestore },
    /// Lets clients use the partitions of the restore `id`. Ignored if there are none.
    TopicRestoreEnd { name: String, id: u64 },
    /// The archive has all records that are older than `age_ms`; none if it has only begun.
    ArchiveReport {
        age_ms: Option<u64>,
        lag_ms_max: u64,
    },
    /// Nobody archives the topics any more.
    ArchiveForget,
    /// A manager has become the leader of these groups. Each gets a new leader epoch, unless it has
    /// a leader of the same or a later term.
    PartitionsLead {
        node: NodeId,
        terms: Vec<(GroupId, Term)>,
    },
    /// The leader of a partition's group reports its voters, after a replica has moved. Ignored
    /// from the leader of an older term, and after a later report. If the group has lost its
    /// quorum for good, a remaining voter reports them.
    PartitionVoters {
        group: GroupId,
        term: Term,
        /// The commit index of the group.
        index: Index,
        voters: Vec<NodeId>,
        /// Targets of cancelled moves that are no members of the group.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        absent: Vec<NodeId>,
    },
    /// The leader of these groups says which of their replicas are not up to date.
    PartitionsBehind {
        node: NodeId,
        partitions: Vec<(GroupId, Vec<NodeId>)>,
    },
    /// A broker confirms that it has stopped its replicas of these deleted partitions.
    ReplicasRemoved { node: NodeId, groups: Vec<GroupId> },
    /// Creates the partition for committed offsets and transactions, unless it exists.
    OffsetsCreate,
    /// A broker has claimed a share of the consumer groups in the log of `group`.
    ShareHold {
        group: GroupId,
        share: u32,
        holder: crate::ShareHolder,
    },
    /// Reserves ids for idempotent producers. Returns `CommandResult::ProducerIds`.
    ProducerIds { count: u32 },
}

/// The beginning of a restore. Repeating it does nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TopicRestore {
    /// A random number.
    pub id: u64,
    /// The last group that the operator has seen. Refused if it would replace a later one.
    pub last_group: u64,
    /// The only partition to restore; by default the first `partitions`.
    pub partition: Option<u32>,
    /// The topic gets at least so many partitions.
    pub partitions: u32,
    /// This and the settings are used if the topic does not exist.
    pub replicas: u32,
    pub settings: BTreeMap<String, String>,
}

impl JsonCommand for Command {
    fn to_json(&self) -> Bytes {
        write(self)
    }
}

impl Command {
    /// The topic that it creates, changes or removes.
    pub fn topic(&self) -> Option<&str> {
        match self {
            Command::TopicCreate { name, .. }
            | Command::TopicGrow { name, .. }
            | Command::TopicSet { name, .. }
            | Command::TopicAssign { name, .. }
            | Command::TopicRebuild { name }
            | Command::TopicRestore { name, .. }
            | Command::TopicRestoreEnd { name, .. }
            | Command::TopicRemove { name, .. } => Some(name),
            _ => None,
        }
    }
}
