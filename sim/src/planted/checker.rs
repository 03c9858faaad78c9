//! Recognises the checker that reported a failure. A planted bug counts as found only if one of its
//! checkers reports a failure.
//!
//! Failures are sentences. The table here has the words by which those of each checker are
//! recognised. Failures of other kinds (a time limit, a panic, a cluster that does not converge)
//! belong to no checker.

/// A checker of a safety or liveness rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
    /// Tasks stop in time.
    StopInTime,
    Drain,
    /// A worker knows each process of its machine.
    KnownProcesses,
    /// Faults that a proxy can hide cost no call.
    Calls,
    /// A POST reaches at most one task.
    AtMostOnce,
    /// After the faults, each service answers on each worker.
    Reachable,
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
    /// Removed groups do not come back.
    RemovedGroups,
    /// Each group has a leader when its members run.
    GroupLeader,
    /// Acknowledged writes to a group are on all its members.
    GroupWrites,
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
    /// A step that would lose data is refused with a reason.
    UnsafeSteps,
    /// A rolling restart stops a manager only while all others run.
    OneAtATime,
    /// Automatic repair starts only when it may, and never leaves fewer voters.
    SafeRepair,
    /// Tasks run until the adoption of their workers, and those in the backup also after it.
    TasksKept,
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
}

/// The words by which failures of each checker are recognised.
const PATTERNS: &[(Checker, &str)] = &[
    (Checker::RestoreComplete, "restore_incomplete: "),
    (Checker::RestoreLoss, "restore_loss_hidden: "),
    (Checker::Counters, "counters_reused: "),
    (Checker::OldMembers, "old_member_accepted: "),
    (Checker::UnsafeSteps, "step_not_refused: "),
    (Checker::OneAtATime, "managers_down_at_once: "),
    (Checker::SafeRepair, "repair_unsafe: "),
    (Checker::TasksKept, "tasks_not_kept: "),
    (Checker::OneLeader, "two leaders in term"),
    (Checker::OnePrimary, "two_primaries: "),
    (Checker::SiteLoss, "site_loss_hidden: "),
    (Checker::SiteFailover, "site_failover_wrong: "),
    (Checker::SiteHook, "site_hook_missed: "),
    (Checker::SiteExport, "site_export_incomplete: "),
    (Checker::SitesEqual, "sites_differ: "),
    (Checker::SiteTransactions, "site_transaction_torn: "),
    (Checker::OneVote, " voted twice in term"),
    (Checker::CommitOrder, "commit index went back"),
    (Checker::ApplyOrder, " right after entry "),
    (Checker::SameEntry, "two different entries at index"),
    (Checker::SameState, "state differs at index"),
    (Checker::SameState, "installed a snapshot of index"),
    (Checker::SameState, "the nodes' final states differ"),
    (Checker::Majority, " was applied while only "),
    (Checker::Linearizable, "not linearizable: "),
    (Checker::Durability, "acknowledged_writes_lost: "),
    (Checker::Revisions, "revisions_out_of_order: "),
    (Checker::Sessions, "writes_done_twice: "),
    (Checker::Freshness, "stale_reads_unlabelled: "),
    (Checker::Watches, "watch_gaps: "),
    (Checker::Leases, "the lease of "),
    (Checker::Canary, "canary ("),
    (Checker::Writers, "writers_at_once: "),
    (Checker::Writers, "SingleWriter: "),
    (Checker::VolumeLease, "lease_outlived: "),
    (Checker::OneAttempt, "OneAttempt: "),
    (Checker::Slots, "SlotDoubled: "),
    (Checker::Capacity, "machine_overfull: "),
    (Checker::Capacity, "W-S7 (Most of a machine"),
    (Checker::Ports, "W-S7 (Most processes"),
    (Checker::Surge, "T-13 (Copies above"),
    (Checker::ExitReports, "ends_as_reported: "),
    (Checker::Converged, "services_converged: "),
    (Checker::NoRestarts, "services_stay: "),
    (Checker::NoRestarts, "W-S21 (Processes that were started"),
    (Checker::NoRestarts, "W-F38 (Processes that were started"),
    (Checker::NoRestarts, "W-F34 (Processes that were started"),
    (Checker::Serving, "T-13 (Serving"),
    (Checker::Serving, "T-13 (Tasks that failed"),
    (Checker::Serving, "W-S9 (Serving"),
    (Checker::DownInTime, "T-8 ("),
    (Checker::FalseDown, "W-F34 (Workers"),
    (Checker::StopInTime, "T-11 ("),
    (Checker::Drain, "T-14 ("),
    (Checker::KnownProcesses, "process_unknown: "),
    (Checker::Calls, "N-S1 (Calls"),
    (Checker::AtMostOnce, "request_repeated: "),
    (Checker::Reachable, "service_unreachable: "),
    (Checker::TakenOut, "T-13 (Requests"),
    (Checker::Breaker, "T-28 (Requests"),
    (
        Checker::ResponseTimeout,
        "N-S3 (Requests that reached the hanging",
    ),
    (Checker::Shedding, "N-S4 (Critical calls"),
    (Checker::Outliers, "N-F8 (Calls that failed"),
    (Checker::RateLimit, "N-S4 (Requests per second"),
    (Checker::Bulkhead, "N-S4 (Requests at the same time"),
    (Checker::Share, "T-30 (Share"),
    (Checker::NoPlaintextSecrets, "secrets_in_clear: "),
    (Checker::Secrets, "secrets_right: "),
    (Checker::Admission, "token_not_good: "),
    (Checker::Strangers, "stranger_accepted: "),
    (Checker::StolenCertificate, "thief_accepted: "),
    (Checker::Certificates, "certificates_not_current: "),
    (Checker::Ranges, "ranges_inconsistent: "),
    (Checker::Promotion, " was made a voter by entry "),
    (Checker::DurableBeforeSent, " sent without durable state: "),
    (Checker::DurableBeforeSent, " lost durable state: "),
    (Checker::Refusal, " refuses "),
    (Checker::RemovedGroups, "removed_groups_back: "),
    (Checker::GroupLeader, "group_without_leader: "),
    (Checker::GroupWrites, "group_writes_lost: "),
    (Checker::FeatureLevel, "level_too_early: "),
    (Checker::Records, "records_lost: "),
    (Checker::RecordOrder, "records_out_of_order: "),
    (Checker::LeaderEpochs, "leader_epochs_back: "),
    (Checker::Transactions, "transactions: "),
    (Checker::Retention, "retention_too_much: "),
    (Checker::GroupOffsets, "group_offsets_wrong: "),
    (Checker::BrokerAnswers, "wrong_answers: "),
    (Checker::Partitions, "partition_unavailable: "),
    (Checker::Copies, "copies_differ: "),
    (Checker::GroupSettles, "S-F1 (From the end of the storm"),
];

impl Checker {
    /// The checker that reported `failure`; none if it belongs to no checker.
    pub fn of(failure: &str) -> Option<Checker> {
        // A panic may quote anything.
        if failure.starts_with("panic: ") {
            return None;
        }
        PATTERNS
            .iter()
            .find(|(_, pattern)| failure.contains(pattern))
            .map(|(checker, _)| *checker)
    }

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
            Checker::StopInTime => "stopped in time",
            Checker::Drain => "drains complete",
            Checker::KnownProcesses => "known processes",
            Checker::Calls => "no failed calls",
            Checker::AtMostOnce => "POST at most once",
            Checker::Reachable => "reachable services",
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
            Checker::StolenCertificate => "limits of a worker's certificate",
            Checker::Certificates => "current certificates",
            Checker::DurableBeforeSent => "durable before sent",
            Checker::Refusal => "no refusals between members",
            Checker::Ranges => "consistent ranges",
            Checker::Promotion => "new voters have the log",
            Checker::RemovedGroups => "removed groups stay removed",
            Checker::GroupLeader => "groups have leaders",
            Checker::GroupWrites => "writes to groups",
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
            Checker::UnsafeSteps => "unsafe steps refused",
            Checker::OneAtATime => "one manager at a time",
            Checker::SafeRepair => "repairs keep their budget",
            Checker::TasksKept => "tasks survive a restore",
            Checker::Records => "acknowledged records",
            Checker::RecordOrder => "order of records",
            Checker::LeaderEpochs => "leader epochs",
            Checker::Transactions => "transactions",
            Checker::Retention => "retention",
            Checker::GroupOffsets => "offsets of consumer groups",
            Checker::BrokerAnswers => "answers of brokers",
            Checker::Partitions => "available partitions",
            Checker::Copies => "equal copies",
            Checker::GroupSettles => "groups settle",
        }
    }
}
