//! The failure of a run, and the checker that reported it. A planted bug counts as found only if
//! one of its checkers reports a failure.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Why a run has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// None for a time limit, a panic, or a rule that no planted bug breaks.
    pub checker: Option<Checker>,
    pub text: String,
}

/// Formats a [`Failure`]. The first argument may name its [`Checker`].
#[macro_export]
macro_rules! failure {
    ($checker:ident, $($text:tt)+) => {
        $crate::Failure { checker: Some($crate::Checker::$checker), text: format!($($text)+) }
    };
    ($($text:tt)+) => {
        $crate::Failure::from(format!($($text)+))
    };
}

impl Failure {
    pub fn first_line(&self) -> &str {
        self.text.lines().next().unwrap_or_default()
    }
}

impl From<String> for Failure {
    fn from(text: String) -> Self {
        let checker = None;
        Failure { checker, text }
    }
}

impl From<&str> for Failure {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)
    }
}

/// A checker of a safety or liveness rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Checker {
    /// A term has one leader.
    OneLeader,
    /// A node has one vote per term.
    OneVote,
    /// The commit index never decreases.
    CommitOrder,
    /// Each process applies index after index.
    ApplyOrder,
    /// All nodes have the same entry at the same index.
    SameEntry,
    /// All nodes have the same state at the same index.
    SameState,
    /// Applied entries are on a majority's disks.
    Majority,
    Linearizable,
    Durability,
    /// Clients see increasing revisions.
    Revisions,
    /// A write with a session is applied once.
    Sessions,
    /// Stale reads report their real age.
    Freshness,
    /// Watchers receive every change.
    Watches,
    /// Leases last as long as granted.
    Leases,
    Canary,
    /// A volume has one writer at any time.
    Writers,
    /// A task finds all that earlier tasks have written to its volumes, and no other copy stays.
    VolumeData,
    /// A task that needs a lease runs only while its worker has one.
    VolumeLease,
    /// Attempts of a task run one after the other, on one worker.
    OneAttempt,
    /// A slot has two tasks only while one replaces the other.
    Slots,
    /// The processes on a machine do not exceed its capacity.
    Capacity,
    /// A port of a machine has one process.
    Ports,
    /// A service has no more tasks than its surge allows.
    Surge,
    /// Workers report what really happened.
    ExitReports,
    /// Services converge after the faults.
    Converged,
    /// Healthy tasks are not restarted.
    NoRestarts,
    /// As many tasks serve as promised.
    Serving,
    /// An unreachable worker is marked down in time.
    DownInTime,
    /// A running worker is not marked down.
    FalseDown,
    /// The tasks of a lost machine are replaced within seconds.
    FailoverInTime,
    /// While faults last, every client that can be served is served.
    Availability,
    /// While clients fail, health names the cause.
    Health,
    /// No task is replaced early unless its machine was unreachable and its service allows it.
    FalseFailover,
    /// Tasks stop in time.
    StopInTime,
    Drain,
    /// A fault does what `cluster what-if` has said, and its advice works.
    Predictions,
    /// A worker knows each process of its machine.
    KnownProcesses,
    /// Faults that a proxy can hide cost no call.
    Calls,
    /// Requests and responses arrive unchanged, at a task of the right service.
    Delivery,
    /// A connection lasts as long as its task, the proxies and the network, but no longer.
    Connections,
    /// A worker starts and reports only what is on its disk.
    WorkerDurability,
    /// A POST reaches at most one task.
    AtMostOnce,
    /// After the faults, each service answers on each worker.
    Reachable,
    /// After the faults, each proxy has a renewed certificate for each route with ACME.
    RouteCertificates,
    /// Certificates are ordered only when they are due, and failed orders back off.
    Orders,
    /// Containers reach exactly the services with which they share a network.
    Networks,
    /// When a task is stopped on purpose, it has no request and gets none.
    TakenOut,
    /// Breakers keep requests from failing tasks.
    Breaker,
    /// A call without a response fails in time, and counts for the breaker.
    ResponseTimeout,
    /// An overload by lower classes costs no critical call.
    Shedding,
    /// A task that fails its requests is ejected.
    Outliers,
    /// A proxy keeps to the rate limit.
    RateLimit,
    /// A proxy keeps to the bulkhead.
    Bulkhead,
    /// A version gets its share of the requests.
    Share,
    /// Secrets are nowhere in plaintext.
    NoPlaintextSecrets,
    /// Tasks get the secrets that they were assigned.
    Secrets,
    /// No member has joined with an invalid token.
    Admission,
    /// A caller without credentials changes nothing.
    Strangers,
    /// Callers can do and see exactly what their credentials permit.
    Permissions,
    /// A worker's certificate allows nothing but to be that worker.
    StolenCertificate,
    /// After the faults, each node has a valid certificate of the current authority.
    Certificates,
    /// Terms, votes and acknowledgements are on disk before they are sent.
    DurableBeforeSent,
    /// Members do not refuse each other.
    Refusal,
    /// All pages of a range show the same revision.
    Ranges,
    /// New voters have the log.
    Promotion,
    /// The feature level is raised only if all managers read it.
    FeatureLevel,
    /// Two sites accept writes together only after a forced failover in mode `manual`.
    OnePrimary,
    /// A failover loses no more than it prints.
    SiteLoss,
    /// The standby takes over by itself when it should, and only then.
    SiteFailover,
    /// The hook of a site runs for its last role.
    SiteHook,
    /// Lost writes are in the export.
    SiteExport,
    /// Both sites become equal after the faults.
    SitesEqual,
    /// A standby shows only whole transactions.
    SiteTransactions,
    /// A restore has everything up to the backup, the archived entry, or the logs of a majority.
    RestoreComplete,
    /// A restore ends at the entry that it prints.
    RestoreLoss,
    /// A restored cluster has a new id, and its counters are above those of the old one.
    Counters,
    /// A restored cluster and the members of the old one refuse each other.
    OldMembers,
    /// What a client knew keeps its meaning after a restore or a failover, or is refused.
    OldClients,
    /// A step that would lose data is refused with a reason.
    UnsafeSteps,
    /// A rolling restart stops a manager only while all others run.
    OneAtATime,
    /// Automatic repair starts only when it may, and never leaves fewer voters.
    SafeRepair,
    /// Tasks run until the adoption of their workers, and those in the backup also after it.
    TasksKept,
    /// Before its adoption, a worker is not marked down, and no other disk gets its name.
    OldWorkers,
    /// Acknowledged records are there, at their offsets.
    Records,
    /// Records of idempotent producers are there once, in order.
    RecordOrder,
    /// Leader epochs of partitions never go back.
    LeaderEpochs,
    /// Transactions of Kafka producers are atomic, isolated and durable.
    Transactions,
    /// Retention leaves what the topic keeps.
    Retention,
    /// Records leave the disks only after their upload was verified.
    Uploads,
    /// Committed offsets of consumer groups never go back.
    GroupOffsets,
    /// Each answer to a Kafka client is right by itself.
    BrokerAnswers,
    /// After the faults, each partition can be written and read.
    Partitions,
    /// The replicas of a partition have equal segments.
    Copies,
    /// A consumer group settles in time.
    GroupSettles,
    /// No consumer group rebalances without a reason.
    Rebalances,
    /// After an operation on machines, the right nodes run, vote and are listed.
    Machines,
    /// Scheduled backups continue after the faults, and keep their number.
    ScheduledBackups,
    /// Webhooks learn once of each long outage, and of its end.
    Webhooks,
    /// Reads and images of a replicated volume fit its writes and flushes.
    BlockHistory,
    /// A flushed write is on two disks.
    BlockDurability,
    /// A volume's writer has no lease once its successor has attached.
    WriterLease,
    /// Exactly one machine ends up with the floating IP, which moves only for a reason.
    FloatingIp,
    /// A rollout stops no task before the image of its replacement is pulled.
    Prepared,
    /// Enough workers have the current and the rollback image.
    ImageCopies,
    /// A stack sees and changes only its own data, and gets no more than its share.
    StackIsolation,
}

impl Checker {
    /// Name in tables.
    pub fn name(self) -> &'static str {
        match self {
            Checker::OneLeader => "one leader per term",
            Checker::OneVote => "one vote per term",
            Checker::CommitOrder => "commit order",
            Checker::ApplyOrder => "apply order",
            Checker::SameEntry => "same entries",
            Checker::SameState => "same state",
            Checker::Majority => "durable on a majority",
            Checker::Linearizable => "linearizability",
            Checker::Durability => "durability",
            Checker::Revisions => "revisions",
            Checker::Sessions => "sessions",
            Checker::Freshness => "freshness",
            Checker::Watches => "watches",
            Checker::Leases => "leases",
            Checker::Canary => "canary",
            Checker::Writers => "one writer per volume",
            Checker::VolumeData => "data of volumes",
            Checker::VolumeLease => "leases of tasks",
            Checker::OneAttempt => "one attempt at a time",
            Checker::Slots => "one task per slot",
            Checker::Capacity => "machine capacity",
            Checker::Ports => "one process per port",
            Checker::Surge => "surge limit",
            Checker::ExitReports => "exits reported correctly",
            Checker::Converged => "services converge",
            Checker::NoRestarts => "no needless restarts",
            Checker::Serving => "enough tasks serve",
            Checker::DownInTime => "marked down in time",
            Checker::FalseDown => "no false mark-down",
            Checker::FailoverInTime => "failover in time",
            Checker::Availability => "availability during faults",
            Checker::Health => "truthful health",
            Checker::FalseFailover => "no needless failover",
            Checker::StopInTime => "stopped in time",
            Checker::Predictions => "true predictions",
            Checker::Drain => "drains complete",
            Checker::KnownProcesses => "known processes",
            Checker::Calls => "no failed requests",
            Checker::Delivery => "delivery of requests",
            Checker::Connections => "lasting connections",
            Checker::WorkerDurability => "durable worker state",
            Checker::AtMostOnce => "POST at most once",
            Checker::Reachable => "reachable services",
            Checker::RouteCertificates => "certificates of routes",
            Checker::Orders => "few orders of certificates",
            Checker::Networks => "networks",
            Checker::TakenOut => "taken out before the stop",
            Checker::Breaker => "breakers",
            Checker::ResponseTimeout => "time-outs",
            Checker::Shedding => "load shedding",
            Checker::Outliers => "outlier removal",
            Checker::RateLimit => "rate limit",
            Checker::Bulkhead => "bulkhead",
            Checker::Share => "traffic share",
            Checker::NoPlaintextSecrets => "no plaintext secrets",
            Checker::Secrets => "assigned secrets",
            Checker::Admission => "no join with an invalid token",
            Checker::Strangers => "no change without credentials",
            Checker::Permissions => "permissions",
            Checker::StolenCertificate => "limits of a worker's certificate",
            Checker::Certificates => "current certificates",
            Checker::DurableBeforeSent => "durable before sent",
            Checker::Refusal => "no refusals between members",
            Checker::Ranges => "consistent ranges",
            Checker::Promotion => "new voters have the log",
            Checker::FeatureLevel => "feature level",
            Checker::OnePrimary => "one primary",
            Checker::SiteLoss => "printed loss",
            Checker::SiteFailover => "automatic failover",
            Checker::SiteHook => "hook of a site",
            Checker::SiteExport => "export of lost writes",
            Checker::SitesEqual => "equal sites",
            Checker::SiteTransactions => "whole transactions",
            Checker::RestoreComplete => "complete restore",
            Checker::RestoreLoss => "printed end of a restore",
            Checker::Counters => "new counters",
            Checker::OldMembers => "old members refused",
            Checker::OldClients => "clients continue",
            Checker::UnsafeSteps => "unsafe steps refused",
            Checker::OneAtATime => "one manager at a time",
            Checker::SafeRepair => "repairs keep their budget",
            Checker::TasksKept => "tasks survive a restore",
            Checker::OldWorkers => "workers await their adoption",
            Checker::Records => "acknowledged records",
            Checker::RecordOrder => "order of records",
            Checker::LeaderEpochs => "leader epochs",
            Checker::Transactions => "transactions",
            Checker::Retention => "retention",
            Checker::Uploads => "verified uploads",
            Checker::GroupOffsets => "offsets of consumer groups",
            Checker::BrokerAnswers => "answers of brokers",
            Checker::Partitions => "available partitions",
            Checker::Copies => "equal replicas",
            Checker::GroupSettles => "groups settle",
            Checker::Rebalances => "no needless rebalances",
            Checker::Machines => "roles of machines",
            Checker::ScheduledBackups => "scheduled backups",
            Checker::Webhooks => "webhook notifications",
            Checker::BlockHistory => "block histories",
            Checker::BlockDurability => "flushes on two disks",
            Checker::WriterLease => "one lease per volume",
            Checker::FloatingIp => "one holder of the floating IP",
            Checker::Prepared => "prepared before the stop",
            Checker::ImageCopies => "image replicas",
            Checker::StackIsolation => "isolation of stacks",
        }
    }
}
