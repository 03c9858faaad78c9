//! What the server needs of the broker behind it.
//!
//! Errors are codes of the protocol: clients act on them. An implementation answers for the whole
//! cluster where it can (topics, settings), and refuses with `NotLeaderOrFollower` or
//! `NotCoordinator` where only another node can.

use crate::messages::transactions::ActiveProducer;
use crate::verify::ReplicaDigest;
use bytes::Bytes;
use rt::net::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use stream::ErrorCode;
use stream::backup::{Checkpoint, CompactionBounds};
use stream::cut::Cut;
use stream::follow::{OffsetsPage, Records};
use stream::group::consumer::{Assigned, ConsumerGroup, Heartbeat};
use stream::group::{Answer, GroupInfo, GroupSummary, Join, Sender};
use stream::isolation::{Aborted, Isolation, Serial};
use stream::offsets::{Commit, Committed, TopicPartition};
use stream::restore::RestoreStep;
use stream::topics::{IN_SYNC, Refusal, SETTINGS, TopicId, ValueType};
use stream::transactions::{ProducerEpoch, TransactionInfo};
use stream_log::validation::ValidBatch;

/// Changes the settings of a topic that differ from the defaults.
pub type SettingsEdit<'a> =
    &'a (dyn Fn(&mut BTreeMap<String, String>) -> Result<(), Refusal> + Sync);

/// One result for each batch, in their order.
pub type ProduceResults = Vec<Result<Produced, ErrorCode>>;

/// A result that takes time.
pub type Pending<'a, T, E = ErrorCode> = BoxFuture<'a, Result<T, E>>;

/// What the archive of topics, and a restore into the running cluster, need.
pub trait TopicArchive: Send + Sync {
    /// The checkpoint of the committed offsets. The markers of later decisions wait until
    /// [`TopicArchive::end_cut`], or for about a second.
    fn begin_cut(&self) -> Pending<'_, Checkpoint>;
    /// The checkpoints of all other partitions that this node leads, without their history.
    fn cut_partitions(&self) -> BoxFuture<'_, Vec<Checkpoint>>;
    fn end_cut(&self);
    /// As [`Broker::read_for_backup`], but compaction goes on.
    fn read_for_archive<'a>(
        &'a self,
        place: &'a TopicPartition,
        offset: i64,
    ) -> Pending<'a, BackupRecords>;
    /// Fills the partition of `group`, on whichever node leads it. Returns its end.
    fn restore(&self, group: u64, step: RestoreStep) -> Pending<'_, i64, Refusal>;
}

/// The cluster as a client on one listener sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    pub id: String,
    pub controller: i32,
    /// The live brokers. Admin clients send a request to each, and fail if one does not respond.
    pub brokers: Vec<BrokerInfo>,
    /// Registered brokers that are down.
    pub fenced: Vec<BrokerInfo>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerInfo {
    pub id: i32,
    /// The address for clients of this listener.
    pub host: String,
    pub port: u16,
    /// Its failure domain.
    pub rack: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicInfo {
    pub id: TopicId,
    pub name: String,
    pub partitions: Vec<PartitionInfo>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionInfo {
    /// `None` during an election, and without a majority of the replicas.
    pub leader: Option<i32>,
    pub leader_epoch: i32,
    pub replicas: Vec<i32>,
    pub in_sync: Vec<i32>,
    /// Replicas that the topic asks for. There may be fewer brokers.
    pub wanted: usize,
}

impl PartitionInfo {
    /// Whether replicas are missing or behind.
    pub fn is_under_replicated(&self) -> bool {
        self.in_sync.len() < self.replicas.len().max(self.wanted)
    }
}

/// A partition as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub start: i64,
    /// The high watermark: the offset after the last committed record.
    pub end: i64,
    /// The last stable offset: where the first open transaction begins, or the end.
    pub stable: i64,
    pub leader_epoch: i32,
}

impl Position {
    /// Where the records for a reader end.
    pub fn end_for(&self, isolation: Isolation) -> i64 {
        match isolation {
            Isolation::ReadUncommitted => self.end,
            Isolation::ReadCommitted => self.stable,
        }
    }
}

/// The remote storage of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemoteInfo {
    pub bytes: u64,
    /// Records before this offset are only remote.
    pub local_start: i64,
    /// Why uploads or reads fail, for people. Only the leader knows it.
    pub problem: Option<String>,
}

/// Records of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fetched {
    pub batches: Bytes,
    /// The transactions among them that a reader of committed records must skip.
    pub aborted: Vec<Aborted>,
}

/// Records of a partition, for a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupRecords {
    /// See [`Checkpoint::group`].
    pub group: u64,
    /// Empty if the partition does not have the offset.
    pub batches: Bytes,
    pub start: i64,
    pub compaction: CompactionBounds,
}

/// An appended batch. It is durable on a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Produced {
    /// -1 if the batch was appended long ago, and this is a repeated request.
    pub base_offset: i64,
    /// The broker's time if the topic uses it, otherwise -1.
    pub append_time_ms: i64,
    pub start: i64,
}

/// Which offset is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    Start,
    End,
    /// See [`Position::stable`].
    Stable,
    /// The first record that is not older.
    Time(i64),
    /// The record with the latest timestamp.
    LatestTime,
    /// The first record on the disks.
    LocalStart,
    /// The last record in remote storage.
    LastRemote,
    /// The first record that is not there yet.
    NextUpload,
}

/// An offset, with the time of its record or -1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    pub offset: i64,
    pub time_ms: i64,
    pub leader_epoch: i32,
}

/// A setting of a topic, for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    pub name: &'static str,
    pub value: String,
    pub is_default: bool,
    /// False if it is only stored and shown.
    pub has_effect: bool,
    pub value_type: ValueType,
    pub about: &'static str,
}

impl Setting {
    /// All settings of a topic that has changed `own`.
    pub fn all(own: &BTreeMap<String, String>, replicas: usize) -> Vec<Setting> {
        let settings = SETTINGS.iter().map(|info| Setting {
            name: info.name,
            value: match info.name {
                IN_SYNC if !own.contains_key(IN_SYNC) => (replicas / 2 + 1).to_string(),
                _ => info.value(own).to_owned(),
            },
            is_default: !own.contains_key(info.name),
            has_effect: info.has_effect(),
            value_type: info.value_type,
            about: info.about,
        });
        settings.collect()
    }
}

pub trait Broker: Send + Sync {
    /// Whether this broker was removed from the cluster. Its topics and API keys are outdated then.
    fn is_removed(&self) -> bool {
        false
    }
    /// The brokers that have the listener with this name, or their main listeners.
    fn cluster(&self, listener: Option<&str>) -> Cluster;
    /// The topics with these names that exist; all of them for `None`.
    fn topics(&self, names: Option<&[String]>) -> Vec<TopicInfo>;
    /// The names of the topics with these ids that exist.
    fn topic_names(&self, ids: &BTreeSet<TopicId>) -> BTreeMap<TopicId, String> {
        let all = self.topics(None).into_iter();
        let found = all.filter(|topic| ids.contains(&topic.id));
        found.map(|topic| (topic.id, topic.name)).collect()
    }
    fn defaults(&self) -> Defaults;
    fn replica_admin(&self) -> &dyn ReplicaAdmin;
    /// Creates a topic with default settings because a client has asked for it.
    fn create_on_demand<'a>(&'a self, user: &'a str, name: &'a str) -> Pending<'a, (), Refusal>;

    /// Waits until this broker knows all acknowledged changes of topics, but only briefly: clients
    /// need metadata without a quorum, too.
    fn catch_up(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
    /// If this broker was just elected for the partition: completes when it serves it, has lost it,
    /// or has taken too long.
    fn leader_ready(&self, _place: &TopicPartition) -> Option<BoxFuture<'_, ()>> {
        None
    }

    fn position(&self, place: &TopicPartition) -> Result<Position, ErrorCode>;
    /// The position as this node knows it, also if it does not lead the partition: then perhaps a
    /// little old. `None` if it has no replica.
    fn known_position(&self, place: &TopicPartition) -> Option<Position> {
        self.position(place).ok()
    }
    /// Size of this node's replica, bytes; `None` if that is unknown.
    fn bytes(&self, _place: &TopicPartition) -> Option<u64> {
        None
    }
    /// `None` if the topic has no remote storage, or this node no replica.
    fn remote(&self, _place: &TopicPartition) -> Option<RemoteInfo> {
        None
    }
    /// Describes this node's replica of a group, and hashes its first batches within some offsets.
    /// `None` if it has none.
    fn digest_replica(&self, _group: u64, _: Range<i64>) -> BoxFuture<'_, Option<ReplicaDigest>> {
        Box::pin(async { None })
    }
    /// Appends batches, if the topic has this `id` or that is [`TopicId::NONE`]. The order of the
    /// calls is the order of the batches. `InvalidRecord` means that the topic needs keys.
    fn produce(
        &self,
        place: &TopicPartition,
        id: TopicId,
        batches: Vec<ValidBatch>,
    ) -> BoxFuture<'static, ProduceResults>;
    /// Whole batches from the one that contains `offset`: at least one, and more while they fit
    /// into `bytes_max`. Nothing at the end. `ReplicaNotAvailable` means that remote storage is
    /// slow or fails: ask again. A load from there goes on if the read is dropped.
    fn read<'a>(
        &'a self,
        place: &'a TopicPartition,
        offset: i64,
        bytes_max: usize,
        isolation: Isolation,
    ) -> Pending<'a, Fetched>;
    /// Completes when one of the partitions has records at or after its offset, or cannot be read
    /// any more.
    fn wait_for_records<'a>(
        &'a self,
        places: &'a [(TopicPartition, i64)],
        isolation: Isolation,
    ) -> BoxFuture<'a, ()>;
    /// `None` if there is no such record.
    fn find<'a>(&'a self, place: &'a TopicPartition, at: OffsetSpec) -> Pending<'a, Option<Found>>;
    /// See [`stream::partition::Partition::end_of_epoch`].
    fn end_of_epoch(
        &self,
        place: &TopicPartition,
        epoch: i32,
    ) -> Result<Option<(i32, i64)>, ErrorCode>;
    /// Gives up all records before `offset`, or before the end for `None`. Returns the new start.
    fn delete_records<'a>(
        &'a self,
        place: &'a TopicPartition,
        offset: Option<i64>,
    ) -> Pending<'a, i64>;
    fn new_producer_id(&self) -> Pending<'_, i64>;

    /// The state of a partition, or of the one of the committed offsets, with everything that was
    /// acknowledged before the call.
    fn checkpoint<'a>(&'a self, place: &'a TopicPartition) -> Pending<'a, Checkpoint>;
    /// As [`Broker::read`], with the records of all transactions.
    fn read_for_backup<'a>(
        &'a self,
        place: &'a TopicPartition,
        offset: i64,
    ) -> Pending<'a, BackupRecords>;
    /// `None` if the topics of this broker cannot be archived and restored.
    fn topic_archive(&self) -> Option<&dyn TopicArchive> {
        None
    }

    /// `None` if this broker cannot be read by a standby site.
    fn site_feed(&self) -> Option<&dyn SiteFeed> {
        None
    }

    /// The broker that coordinates a group.
    fn coordinator(&self, group: &str) -> Result<i32, ErrorCode>;
    /// Whether [`Broker::coordinator`] is this broker.
    fn is_coordinator(&self, group: &str) -> bool;
    /// The broker that leads the committed offsets. It coordinates all transactions.
    fn offsets_leader(&self) -> Result<i32, ErrorCode>;
    /// A commit with the id of a topic is stored only for that one, not for another of its name.
    fn commit_offsets<'a>(&'a self, sender: &'a Sender, commits: Vec<Commit>) -> Pending<'a, ()>;
    /// The committed offsets as this node knows them. A former coordinator knows older ones: see
    /// [`Broker::confirm_coordinator`].
    fn committed(&self, group: &str) -> Result<BTreeMap<TopicPartition, Committed>, ErrorCode>;
    /// Confirms that this node knows every offset that was committed before the call, and every
    /// change of a coordinator. `NotCoordinator` otherwise.
    fn confirm_coordinator(&self) -> Pending<'_, ()>;
    /// The groups of all coordinators that have members or offsets, by name. Empty on a broker
    /// without a replica of the offsets.
    fn groups(&self) -> BTreeMap<String, GroupSummary>;
    /// `None` if there is no such group.
    fn describe_group(&self, group: &str) -> Result<Option<GroupInfo>, ErrorCode>;
    fn delete_group<'a>(&'a self, group: &'a str) -> Pending<'a, ()>;
    /// Returns the topics to which members subscribe. Their offsets stay.
    fn delete_offsets<'a>(
        &'a self,
        group: &'a str,
        places: Vec<TopicPartition>,
    ) -> Pending<'a, BTreeSet<String>>;

    /// Creates a topic, or only checks the request. In all changes of topics, `user` is who asks,
    /// for events; empty without a login.
    fn create_topic<'a>(
        &'a self,
        user: &'a str,
        name: &'a str,
        shape: TopicLayout,
        settings: BTreeMap<String, String>,
        check_only: bool,
    ) -> Pending<'a, TopicInfo, Refusal>;
    /// See [`Broker::produce`] for `id`.
    fn delete_topic<'a>(
        &'a self,
        user: &'a str,
        name: &'a str,
        id: TopicId,
    ) -> Pending<'a, (), Refusal>;
    /// Adds partitions until the topic has `partitions`.
    fn grow_topic<'a>(
        &'a self,
        user: &'a str,
        name: &'a str,
        partitions: usize,
        check_only: bool,
    ) -> Pending<'a, (), Refusal>;
    fn settings(&self, topic: &str) -> Result<Vec<Setting>, Refusal>;
    /// Edits the newest settings. Calls `edit` again if another client changes them meanwhile.
    fn set_settings<'a>(
        &'a self,
        user: &'a str,
        topic: &'a str,
        edit: SettingsEdit<'a>,
        check_only: bool,
    ) -> Pending<'a, (), Refusal>;
}

/// Holds a request for one partition: see [`Broker::leader_ready`].
pub async fn wait_for_leader(broker: &dyn Broker, place: &TopicPartition) {
    if let Some(ready) = broker.leader_ready(place) {
        ready.await;
    }
}

/// What a topic gets that asks for nothing else.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Defaults {
    pub partitions: usize,
    pub replicas: usize,
    /// Whether a client that asks for an unknown topic creates it.
    pub create_on_use: bool,
}

/// Shows and chooses the replicas of partitions.
pub trait ReplicaAdmin: Send + Sync {
    fn log_dir(&self) -> Pending<'_, LogDir>;
    fn moves(&self) -> Vec<(TopicPartition, Move)>;
    /// Begins to move replicas: all that are asked for, or none.
    fn assign<'a>(
        &'a self,
        user: &'a str,
        topic: &'a str,
        wanted: Replicas,
    ) -> Pending<'a, (), Refusal>;
}

/// The directory with the replicas of one broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogDir {
    pub path: String,
    pub total_bytes: Option<u64>,
    pub free_bytes: Option<u64>,
    /// Bytes of the local segments of each replica.
    pub sizes: Vec<(TopicPartition, u64)>,
}

/// The brokers that have a partition now, and those that will have it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Move {
    pub from: Vec<i32>,
    pub to: Vec<i32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Replicas {
    /// So many for each partition. The cluster chooses them.
    Count(usize),
    /// By partition. None ends its move.
    Brokers(BTreeMap<i32, Option<Vec<i32>>>),
}

/// What a standby site reads of the followed topics. Each result has everything that was
/// acknowledged before the call. With `fence`, the version of the role `yielding`, it is final:
/// nothing is added to it until this site is the primary again.
pub trait SiteFeed: Send + Sync {
    /// Reads each partition from an offset on. The partitions are named by their Raft groups.
    fn records<'a>(
        &'a self,
        partitions: &'a [(u64, i64)],
        bytes_max: usize,
        fence: Option<u64>,
        cut: Option<&'a Cut>,
    ) -> BoxFuture<'a, Vec<Result<Records, ErrorCode>>>;
    /// The committed offsets of the groups after `after`. With `fence`, all committed transactions
    /// have their markers. The first page begins a cut, and later ones continue it if they can.
    fn offsets(&self, after: Option<String>, fence: Option<u64>) -> Pending<'_, OffsetsPage>;
}

/// The coordinator of consumer groups, as their members see it.
pub trait GroupCoordinator: Send + Sync {
    fn join_group(&self, join: Join) -> BoxFuture<'_, Answer>;
    fn sync_group(&self, sender: Sender, plan: Vec<(String, Bytes)>) -> BoxFuture<'_, Answer>;
    fn heartbeat<'a>(&'a self, sender: &'a Sender) -> Pending<'a, ()>;
    /// Removes members, each with its id and instance id. Returns a result for each.
    fn leave_group<'a>(
        &'a self,
        group: &'a str,
        members: &'a [(String, Option<String>)],
    ) -> Pending<'a, Vec<Result<(), ErrorCode>>>;
    /// The inner result is the group's answer.
    fn consumer_heartbeat(&self, request: Heartbeat) -> Pending<'_, Result<Assigned, Refusal>>;
    /// The regular expression to which a member has subscribed; empty for none.
    fn pattern_of(&self, sender: &Sender) -> Result<String, ErrorCode>;
    /// `None` unless the group has members of the consumer protocol.
    fn consumer_group(&self, name: &str) -> Result<Option<ConsumerGroup>, ErrorCode>;
    /// Waits until this node knows all topics that were created or deleted before the call. With an
    /// older list, it would take the offsets of a deleted topic for those of a new one of its name.
    fn confirm_topics(&self) -> Pending<'_, ()>;
}

pub type PartitionsByTopic = BTreeMap<String, Vec<i32>>;

/// A producer with a transactional id.
#[derive(Clone, Copy, Debug)]
pub struct Transactional<'a> {
    pub id: &'a str,
    /// Empty without a login.
    pub user: &'a str,
    /// Its id is negative if it has none yet.
    pub producer: ProducerEpoch,
}

/// The coordinator of transactions. It is the broker that coordinates the groups.
pub trait TransactionCoordinator: Send + Sync {
    /// Gives a cluster without topics a coordinator.
    fn prepare(&self) -> Pending<'_, ()>;
    /// No later transaction has begun, as far as this node knows.
    fn newest(&self) -> Serial;
    /// Fences the earlier epochs of a producer, and ends their transaction.
    fn init<'a>(&'a self, sender: Transactional<'a>, timeout_ms: u32)
    -> Pending<'a, ProducerEpoch>;
    /// Begins a transaction unless one is open, and lets these partitions accept its batches.
    fn add<'a>(
        &'a self,
        sender: Transactional<'a>,
        places: &'a [TopicPartition],
    ) -> Pending<'a, ()>;
    /// Adds offsets of a consumer group to the open transaction.
    fn stage<'a>(
        &'a self,
        sender: Transactional<'a>,
        member: &'a Sender,
        commits: Vec<Commit>,
    ) -> Pending<'a, ()>;
    /// Commits or aborts the open transaction. `NetworkException` if it is later than `newest`.
    fn end<'a>(
        &'a self,
        sender: Transactional<'a>,
        commit: bool,
        newest: Serial,
    ) -> Pending<'a, ()>;
    /// All transactional ids; none if another node is the coordinator.
    fn list(&self) -> Pending<'_, Vec<TransactionInfo>>;
    /// A transactional id, with the partitions of its open transaction.
    fn describe(&self, id: &str) -> Result<(TransactionInfo, PartitionsByTopic), ErrorCode>;
    /// The producers that a partition remembers. Only its leader answers.
    fn producers(&self, place: &TopicPartition) -> Result<Vec<ActiveProducer>, ErrorCode>;
    /// The partitions whose offsets of `group` an open transaction may change.
    fn unstable(&self, group: &str) -> Result<BTreeSet<TopicPartition>, ErrorCode>;
}

/// Number of partitions and replicas; `None` for the cluster's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicLayout {
    pub partitions: Option<usize>,
    pub replicas: Option<usize>,
}
