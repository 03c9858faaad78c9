//! The steps of a scenario: time, target and action.

use super::error::unknown_variant;
use super::{Replica, RequestFault, Span, Topic};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// Time, in virtual seconds from the start of the part with faults.
    pub at_s: Span,
    /// If set, the step waits for this event from `at_s` on, for a limited time. Without the event
    /// it is skipped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub when: Option<Trigger>,
    /// Share of seeds in which the step happens (0 to 1).
    #[serde(default = "always")]
    pub chance: f64,
    /// How often it happens in those seeds. Each time is drawn by itself.
    #[serde(default = "once", skip_serializing_if = "is_once")]
    pub times: Span,
    /// Name for references in expectations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// Sentence for the story of a run. If empty, the story shows the action itself.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
    #[serde(rename = "do")]
    pub action: Action,
}

/// A cluster event that a step can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trigger {
    /// A voter was removed, and the learner that replaces it is not a voter yet.
    VoterRemoved,
    /// The log admitted a manager with a token, and it is not a member yet.
    ManagerAdmitted,
    /// A new manager is a learner and not a voter yet.
    LearnerAdded,
    /// A manager has the file of the leader's snapshot, and has not accepted it yet.
    SnapshotReceived,
    /// A client has received the acknowledgement of a write. This and the following ones are
    /// instants: the step begins at once, and `that machine` is where it happened.
    Acknowledged,
    /// A manager has won an election of any Raft group.
    Elected,
    /// A manager has taken or installed a snapshot.
    Snapshot,
    /// A process that was down has been started, and recovers its data.
    Restarted,
    /// A worker has started the process of a task.
    TaskStarted,
}

fn always() -> f64 {
    1.0
}

fn once() -> Span {
    Span::one(1.0)
}

fn is_once(times: &Span) -> bool {
    *times == once()
}

/// Only enough space for the log's preallocated segments.
fn crumbs() -> Span {
    Span {
        low: 64.0,
        high: 64.0,
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum Action {
    /// Processes end and are started again.
    Crash {
        who: Target,
        /// Ways to end; a seed chooses one.
        how: Vec<Crash>,
        /// Time until the restart, seconds.
        down_s: Span,
    },
    Partition {
        /// Shapes; a seed chooses one.
        cut: Vec<CutShape>,
        /// Directions; a seed chooses one.
        flow: Vec<CutDirection>,
        /// Duration, seconds.
        for_s: Span,
    },
    /// Every disk operation, or every sync, is delayed.
    DiskStall {
        who: Target,
        /// Duration, seconds.
        for_s: Span,
    },
    /// Every operation on the files of the write-ahead log is delayed, while the store goes on.
    LogStall {
        who: Target,
        /// Duration, seconds.
        for_s: Span,
    },
    /// Every operation on the files of the store is delayed, as if they were on another device.
    StoreStall {
        who: Target,
        /// Duration, seconds.
        for_s: Span,
    },
    /// The disk becomes slower by a factor.
    DiskSlow {
        who: Target,
        factor: Span,
        /// Duration, seconds.
        for_s: Span,
    },
    /// The next sync of the log fails with EIO. The process is started again after a while.
    DiskSyncError {
        who: Target,
        /// Time until an operator starts the node again, seconds.
        down_s: Span,
    },
    /// The disk fills up and is freed again.
    DiskFull {
        who: Target,
        /// Free space that is left, KiB.
        #[serde(default = "crumbs")]
        left_kb: Span,
        /// Duration, seconds.
        for_s: Span,
    },
    /// The node is stopped, its store directory is damaged or removed, and it is started. Or a
    /// sector of its store or of a snapshot becomes unreadable while it runs.
    StoreDamage { who: Target },
    /// One bit of the log or of a stored snapshot flips while the node is down.
    BitRot {
        who: Target,
        /// Time until the restart, seconds.
        down_s: Span,
    },
    /// The node restarts with an empty disk. A worker on the same machine keeps its data.
    Wipe {
        who: Target,
        /// Time until the restart, seconds.
        down_s: Span,
        /// No operator adds the other managers to a configuration that lists only one.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        keeps_config: bool,
    },
    /// Clocks drift apart.
    ClockDrift {
        who: Target,
        /// Parts per million, positive or negative.
        ppm: Span,
    },
    /// A wall clock jumps.
    ClockJump {
        who: Target,
        /// Seconds, positive or negative.
        by_s: Span,
    },
    /// A wall clock stops for a while.
    ClockFreeze {
        who: Target,
        /// Duration, seconds.
        for_s: Span,
    },
    /// A wall clock is ahead for a while. Then an operator sets it back.
    ClockAhead {
        who: Target,
        days: Span,
        /// Duration, seconds.
        for_s: Span,
    },
    /// The wall clocks of all machines advance, also those of clients and operators. This stands
    /// for a long time, in which certificates and tokens expire.
    DaysPass {
        days: u32,
        /// The time over which the days are spread, seconds; zero for one jump.
        for_s: Span,
    },
    /// A thief copies the certificate and the private key of a worker, and tries what they allow.
    StealCertificate {
        who: Target,
        /// Duration, seconds.
        for_s: Span,
    },
    /// Operators give no new token to managers that have lost their data. Otherwise they do so as
    /// soon as a manager asks for one.
    WithholdTokens {
        /// Duration, seconds.
        for_s: Span,
    },
    /// A process is paused (SIGSTOP) and continues.
    Pause {
        who: Target,
        /// Duration, seconds.
        for_s: Span,
    },
    /// An operator transfers leadership.
    Transfer,
    /// An operator runs a command. The production command line runs inside the simulation.
    Command {
        /// The command line, without `seaworthy`. `< 5KiB` at its end is random text as input.
        /// `{the worker of NAME}` and `{revision}` are replaced.
        line: String,
        /// Expected exit code, if it is checked.
        #[serde(default)]
        exit: Option<u8>,
    },
    /// An operator follows advice of the handbook. The run fails unless it helps.
    Remedy(Remedy),
    /// Hosts are cut off from others. The rest of the network works.
    CutOff {
        who: Target,
        from: Target,
        /// Directions, seen from `who`; a seed chooses one.
        flow: Vec<CutDirection>,
        /// Duration, seconds.
        for_s: Span,
    },
    /// A machine's connection table is full. It accepts no new connections and keeps only the
    /// oldest connection of each peer. Connections that it opens itself work.
    ConnectionTableFull {
        who: Target,
        /// Duration, seconds.
        for_s: Span,
    },
    /// A machine is half broken, while its worker keeps running.
    GrayFailure {
        who: Target,
        /// What is broken; a seed chooses one.
        how: Vec<GrayFailure>,
        /// Duration, seconds.
        for_s: Span,
    },
    /// Connections to a machine are reset at the moment it responds to a request.
    LoseResponses {
        who: Target,
        /// Share of the responses, 0 to 1.
        share: Span,
        /// Duration, seconds.
        for_s: Span,
    },
    /// Some messages from and to a machine arrive very late, and newer connections overtake them.
    /// So requests are executed after their senders have given up.
    DelayMessages {
        who: Target,
        /// Share of the messages, 0 to 1.
        share: Span,
        /// The longest delay, seconds.
        delay_s: Span,
        /// Time in which such messages are sent, seconds.
        for_s: Span,
    },
    /// The task executor on workers returns errors. Running tasks continue.
    ExecutorFails {
        who: Target,
        /// Duration, seconds.
        for_s: Span,
    },
    /// A worker stops with all its tasks, as in the orderly shutdown of its machine.
    Shutdown {
        who: Target,
        /// Time until the restart, seconds.
        down_s: Span,
    },
    /// The storage process of replicated volumes ends. Its worker starts it again.
    StorageCrash {
        who: Target,
        /// Ways to end; a seed chooses one.
        how: Vec<StorageCrash>,
        /// Time in which it cannot start, seconds.
        down_s: Span,
    },
    /// The device process of one replicated volume is killed.
    DeviceCrash { who: Target },
    /// A bit flips in the image of a volume's replica, or one of its sectors becomes unreadable.
    ReplicaRot { who: Target },
    /// The process of one task of a service is killed.
    TaskCrash { service: String },
    /// Tasks of a service stay healthy, but fail requests or delay them.
    RequestsFail {
        service: String,
        /// How many of its running tasks. Default: all.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        tasks: Option<usize>,
        /// Ways to fail; a seed chooses one.
        how: Vec<RequestFault>,
        /// Additional time of each request.
        #[serde(default)]
        delay_ms: u64,
        /// Duration, seconds.
        for_s: Span,
    },
    /// A caller has another rate for a while.
    Load {
        caller: String,
        per_second: std::num::NonZeroU32,
        /// Duration, seconds.
        for_s: Span,
    },
    /// The authority from which routes get certificates fails: all calls, or only its orders.
    AuthorityDown {
        /// Duration, seconds.
        for_s: Span,
    },
    /// Nothing happens. With a label, it gives expectations a time to measure.
    Observe {
        /// Duration, seconds.
        for_s: Span,
    },
    /// An operator sends an orchestration command.
    FleetCommand {
        /// The command, as the log stores it. `the worker of NAME` is replaced by the name of that
        /// worker.
        command: toml::Table,
    },
    /// A new manager is started, with a token that an operator creates for it.
    AddManager {
        /// Kinds of token; a seed chooses one.
        token: Vec<TokenKind>,
        /// How long the manager tries with an invalid token, seconds.
        for_s: Span,
    },
    /// A manager's machine is permanently lost, and an operator removes the member.
    RemoveManager {
        who: Target,
        /// Whether the machine keeps running with its data after the removal instead. Operators
        /// keep it in their list of managers, as the first one.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        stays_on: bool,
        /// Only those of `who` that the leader does not reach, with `--lose-records`. They stay on.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        if_cut_off: bool,
        /// Expected exit code of the first attempt, if the machine stays on and it is checked.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        exit: Option<u8>,
    },
    /// A disk reports successful syncs of the log without writing. Then its machine loses power.
    /// What was acknowledged since then is lost, and the node cannot know it. Only this node's own
    /// copies may be lost: the power fails after all other members have these entries, so no
    /// acknowledged write may be lost.
    DiskFalseSyncs {
        who: Target,
        /// How long the disk reports false syncs, seconds.
        for_s: Span,
        /// Time without power, seconds.
        down_s: Span,
    },
    /// A bit flips in the log that the partitions share, or one of its sectors becomes unreadable,
    /// while the manager is down. If it reports the loss, an operator empties it after the faults.
    PartitionLogRot { who: Target, down_s: Span },
    /// A bit of a segment flips, or one of its sectors becomes unreadable, while the manager runs.
    /// The step ends when the replica is repaired.
    SegmentRot {
        /// Topics; a seed chooses one, and the step takes its first partition.
        topic: Vec<Topic>,
        /// Replicas; a seed chooses one.
        replica: Vec<Replica>,
    },
    /// An operator deletes segments of the topic `replicated` while the manager runs. The step ends
    /// when the replica is repaired.
    DeleteSegments { replica: Vec<Replica> },
    /// An operator stops a manager, deletes the directory of a partition of the topic `replicated`,
    /// and starts it. The step ends when the replica is repaired.
    DeletePartition { replica: Vec<Replica> },
    /// A manager runs without the directory of the topic `single`, which has no other replica. Then
    /// an operator puts it back.
    HideOnlyReplica {
        /// Duration, seconds.
        for_s: Span,
    },
    /// An operator stops all managers, and starts them with the data directory of one. The others
    /// must refuse it. Then they get their own directories back.
    CopyDataDir {
        /// Duration, seconds.
        for_s: Span,
    },
    /// Members join the consumer group `steady` all the time, and leave it or die.
    GroupChurn {
        /// Duration, seconds.
        for_s: Span,
    },
}

/// Commands, and what they must change in the output of another one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Remedy {
    /// The commands, as in [`Action::Command`]. Each must succeed.
    pub lines: Vec<String>,
    /// The command that shows the symptom, and later the result.
    pub check: String,
    /// Text that it prints before, and not afterwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends: Option<String>,
    /// Text that it prints afterwards, and not before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begins: Option<String>,
    /// How long the operator waits for the symptom, and then for the result, seconds.
    pub within_s: u64,
}

impl Action {
    /// Whether the step disturbs the cluster, rather than using or watching it.
    pub fn is_fault(&self) -> bool {
        !matches!(
            self,
            Action::Command { .. }
                | Action::Remedy(_)
                | Action::FleetCommand { .. }
                | Action::Observe { .. }
        )
    }

    /// Whether it is a fault through which all processes keep running, and no link is cut.
    pub(crate) fn keeps_processes(&self) -> bool {
        matches!(
            self,
            Action::DiskStall { .. }
                | Action::StoreStall { .. }
                | Action::DiskSlow { .. }
                | Action::ClockDrift { .. }
                | Action::ClockJump { .. }
                | Action::ClockFreeze { .. }
                | Action::DelayMessages { .. }
        )
    }

    /// Whether it has no effect without replicated volumes.
    pub fn needs_replicated_volumes(&self) -> bool {
        matches!(
            self,
            Action::StorageCrash { .. } | Action::DeviceCrash { .. } | Action::ReplicaRot { .. }
        )
    }

    /// Whether the managers must serve Kafka clients.
    pub fn needs_streams(&self) -> bool {
        matches!(
            self,
            Action::SegmentRot { .. }
                | Action::PartitionLogRot { .. }
                | Action::DeleteSegments { .. }
                | Action::DeletePartition { .. }
                | Action::HideOnlyReplica { .. }
                | Action::CopyDataDir { .. }
                | Action::GroupChurn { .. }
        )
    }
}

impl std::fmt::Display for Action {
    /// Formats the action as in a scenario file.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let value = toml::Value::try_from(self).map_err(|_| std::fmt::Error)?;
        write!(out, "{value}")
    }
}

/// The kind of token that a new manager uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TokenKind {
    Valid,
    /// A revoked token.
    Revoked,
    /// A token for workers.
    Worker,
    /// A token that does not exist.
    Unknown,
}

/// The nodes that a step applies to, resolved when the step happens. A signal goes only to the
/// manager or the worker, as the target says. All other faults hit their whole machines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Target {
    /// The current leader; any node if there is none.
    Leader,
    Follower,
    Any,
    /// As many managers as may fail without losing the majority.
    Minority,
    /// The leader and enough followers for a majority.
    Majority,
    All,
    /// The manager that joined last with a token; none if no manager did.
    Newest,
    /// The leader of the first partition of the topic `replicated`, on which pauses are measured;
    /// any manager if there is none: `the partition leader`.
    PartitionLeader,
    /// The coordinator of the main consumer group, or else any manager: `the coordinator`.
    Coordinator,
    /// The worker that clients reach at the floating IP: `the floating IP's worker`.
    FloatingIpHolder,
    /// The worker with this number: `worker w2`.
    Worker(u32),
    AnyWorker,
    /// Fewer than half of the workers, at least one: `some workers`.
    SomeWorkers,
    AllWorkers,
    /// A worker that runs a task of this service, or any worker if none does: `the worker of NAME`.
    WorkerOf(String),
    /// The leader and fewer than half of the workers: `the leader and some workers`.
    LeaderSide,
    /// A follower and fewer than half of the workers: `a follower and some workers`.
    FollowerSide,
    /// All other nodes: `all others`.
    AllOthers,
    /// Managers and workers of one rack: `rack 1`. Nodes are spread over three racks by their
    /// number.
    Rack(u32),
    /// All managers and the workers of one rack, as if all managers were in it:
    /// `the managers and rack 1`.
    ManagersAndRack(u32),
    /// All processes of a machine: `any machine`.
    AnyMachine,
    /// The machine of the event for which the step has waited: `that machine`.
    ThatMachine,
}

/// Texts for [`Target`]. Capitals stand for a number or a name.
const TARGETS: [&str; 22] = [
    "leader",
    "follower",
    "any",
    "minority",
    "majority",
    "all",
    "newest",
    "the partition leader",
    "the coordinator",
    "the floating IP's worker",
    "worker wN",
    "any worker",
    "some workers",
    "all workers",
    "the worker of SERVICE",
    "the leader and some workers",
    "a follower and some workers",
    "all others",
    "any machine",
    "that machine",
    "rack N",
    "the managers and rack N",
];

impl Target {
    /// Whether it names manager processes, and not whole machines.
    pub fn is_manager(&self) -> bool {
        use Target::*;
        matches!(
            self,
            Leader
                | Follower
                | Any
                | Minority
                | Majority
                | All
                | Newest
                | PartitionLeader
                | Coordinator
        )
    }

    /// The same for worker processes.
    pub fn is_worker(&self) -> bool {
        use Target::*;
        matches!(
            self,
            Worker(_) | AnyWorker | SomeWorkers | AllWorkers | WorkerOf(_) | FloatingIpHolder
        )
    }
}

impl TryFrom<String> for Target {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let number = |text: &str, before: &str| text.strip_prefix(before)?.parse().ok();
        Ok(match text.as_str() {
            "leader" => Target::Leader,
            "follower" => Target::Follower,
            "any" => Target::Any,
            "minority" => Target::Minority,
            "majority" => Target::Majority,
            "all" => Target::All,
            "newest" => Target::Newest,
            "the partition leader" => Target::PartitionLeader,
            "the coordinator" => Target::Coordinator,
            "the floating IP's worker" => Target::FloatingIpHolder,
            "any machine" => Target::AnyMachine,
            "that machine" => Target::ThatMachine,
            "any worker" => Target::AnyWorker,
            "some workers" => Target::SomeWorkers,
            "all workers" => Target::AllWorkers,
            "the leader and some workers" => Target::LeaderSide,
            "a follower and some workers" => Target::FollowerSide,
            "all others" => Target::AllOthers,
            other => {
                let numbered = number(other, "worker w").map(Target::Worker);
                let racks = number(other, "the managers and rack ").map(Target::ManagersAndRack);
                let rack = number(other, "rack ").map(Target::Rack);
                let service = other.strip_prefix("the worker of ");
                let service = service.map(|service| Target::WorkerOf(service.to_owned()));
                let named = numbered.or(racks).or(rack).or(service);
                return named.ok_or_else(|| unknown_variant(other, &TARGETS));
            }
        })
    }
}

impl From<Target> for String {
    fn from(who: Target) -> String {
        match who {
            Target::Leader => "leader".to_owned(),
            Target::Follower => "follower".to_owned(),
            Target::Any => "any".to_owned(),
            Target::Minority => "minority".to_owned(),
            Target::Majority => "majority".to_owned(),
            Target::All => "all".to_owned(),
            Target::Newest => "newest".to_owned(),
            Target::PartitionLeader => "the partition leader".to_owned(),
            Target::Coordinator => "the coordinator".to_owned(),
            Target::FloatingIpHolder => "the floating IP's worker".to_owned(),
            Target::Worker(number) => format!("worker w{number}"),
            Target::AnyMachine => "any machine".to_owned(),
            Target::ThatMachine => "that machine".to_owned(),
            Target::AnyWorker => "any worker".to_owned(),
            Target::SomeWorkers => "some workers".to_owned(),
            Target::AllWorkers => "all workers".to_owned(),
            Target::LeaderSide => "the leader and some workers".to_owned(),
            Target::FollowerSide => "a follower and some workers".to_owned(),
            Target::AllOthers => "all others".to_owned(),
            Target::WorkerOf(service) => format!("the worker of {service}"),
            Target::Rack(number) => format!("rack {number}"),
            Target::ManagersAndRack(number) => format!("the managers and rack {number}"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Crash {
    /// The machine loses power. Data that was not synced is lost, torn or reordered. Peers get no
    /// notice.
    PowerLoss,
    /// `kill -9`. The page cache survives, and connections are reset.
    Kill,
    /// SIGTERM: a graceful stop.
    Stop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StorageCrash {
    Kill,
    /// SIGTERM, as in an upgrade.
    Stop,
    /// SIGSTOP, until the time is over or its worker replaces it.
    Hang,
    /// It is killed, and loses its directory with all replicas.
    Wipe,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GrayFailure {
    /// As the step `connection_table_full`.
    NoConnections,
    /// Packets above 1,400 bytes vanish between it and the other machines.
    LargePacketsLost,
    /// The interface with its public address and the floating IP is down.
    PublicLinkDown,
    ReadOnlyDisk,
    /// Its proxy does not respond, and cannot be replaced.
    HungProxy,
}

/// Shape of a network cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CutShape {
    /// The leader is alone.
    LeaderAlone,
    /// The leader is with a minority.
    LeaderInMinority,
    LeaderInMajority,
    /// Two random halves.
    Random,
    /// Every node is alone.
    AllIsolated,
    /// Two sides, and one node that reaches both.
    Bridge,
    /// Only the link between the leader and the coordinator of consumer groups. If the leader
    /// coordinates, or nobody does, its link to any follower.
    LeaderFromCoordinator,
}

/// Directions in which traffic is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CutDirection {
    /// Both directions.
    Symmetric,
    /// From the first side to the second.
    Outbound,
    /// From the second side to the first.
    Inbound,
}
