//! Planted bugs test the simulator: each is a mistake that real systems have made, and the
//! simulator must find it within a given number of runs. One bug per checker is enough.
//!
//! No bug needs a hook in the node: the production node runs unchanged, and the bug is injected
//! around it, at the interfaces that the simulator controls (disk faults, files between two runs of
//! a process, connections to peers and clients; for workers, the executor and the connections to
//! managers).
//!
//! [`Bug`] is data (`worker_bugs`: bugs of workers, `kafka_bugs` and `partition_bugs`: of streams).
//! `injector` injects a bug into a run; it acts on files (`data_dir`, `partition_files`), peer
//! connections (`peer_proxy`), client connections (`client_proxy`, `kafka_proxy`) or the executor
//! (`executor`). A failure names the [`Checker`] that
//! reported it. [`search`] makes runs of a sweep until the right checker reports one, and then the
//! same run without the bug, which must pass. [`command`] prints the results.
//!
//! Left out: bugs inside a pure state machine that have no effect at these interfaces (property
//! tests and fuzzers cover them).

mod access_bugs;
mod client_proxy;
mod data_dir;
mod executor;
mod injector;
mod kafka_bugs;
mod kafka_proxy;
mod machine_bugs;
mod partition_bugs;
mod partition_files;
mod peer_proxy;
mod probes;
mod procedure_bugs;
mod site_bugs;
mod traffic_bugs;
mod volume_bugs;
mod what_if_bugs;
mod worker_bugs;

use client_proxy::ClientApiBug;
use executor::ExecutorBug;
use kafka_bugs::KAFKA_BUGS;
use kafka_proxy::BrokerBug;
use peer_proxy::PeerProtocolBug;
use worker_bugs::WORKER_BUGS;

pub use executor::SharedExecutor;
pub use injector::BugInjector;
pub(crate) use machine_bugs::MachineBug;
pub(crate) use volume_bugs::VolumeBug;

use scenarios::{Checker, Expectation};
use serde::{Deserialize, Serialize};
use simdisk::CrashMode;

/// How a bug is injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Injection {
    Nothing,
    /// Syncs of the log and of the store succeed, but do nothing.
    UnsyncedLog,
    /// After each crash, the log lacks the vote of the current term.
    ForgottenVote,
    /// After a crash, the store lacks entries before its position.
    SkippedEntries,
    /// The node's clock runs too fast.
    ManagerClockDrift {
        /// Drift in parts per million.
        ppm: i64,
    },
    /// Frames on peer connections are changed or added.
    PeerProtocol(PeerProtocolBug),
    /// Connection attempts to workers get other results.
    Probes(probes::ProbeBug),
    /// Requests or responses on client connections are changed.
    ClientApi(ClientApiBug),
    /// Requests or answers on connections of Kafka clients are changed.
    Broker(BrokerBug),
    /// The files of partitions are changed, or not synced.
    Partition(partition_files::PartitionBug),
    /// The remote storage answers the verification of an upload without reading the object.
    UnverifiedUploads,
    /// The executor of a worker's tasks makes mistakes.
    Executor(ExecutorBug),
    /// Proxies get wrong tables or requests.
    Traffic(crate::traffic::bugs::TrafficBug),
    /// Managers of two sites get wrong commands.
    Site(crate::sites::bugs::SiteBug),
    /// Commands of a procedure get other arguments or objects, or their result is replaced.
    Procedure(crate::procedure::bugs::ProcedureBug),
    /// Auth mode, certificates or the CA are changed.
    Access(crate::access::AccessBug),
    /// `cluster what-if` gets other labels or another question.
    WhatIf(crate::workers::what_if::WhatIfBug),
    /// A machine's host, disk or image store, or a service outside, makes a mistake.
    Machine(MachineBug),
    /// The user of a volume's device skips calls, or ignores its lease.
    Volume(VolumeBug),
    /// Syncs of a worker's state file succeed, but do nothing.
    UnsyncedWorkerFile,
    /// The same for the files of a volume that has moved.
    UnsyncedVolumeCopy,
}

#[derive(Debug)]
pub struct Bug {
    /// Name for the command line.
    pub name: &'static str,
    /// The bug, as a programmer would make it.
    pub description: &'static str,
    /// How it is injected without changing the node.
    pub injected_how: &'static str,
    injection: Injection,
    /// The scenarios of the sweep, or their variants, in which it can act and be noticed.
    pub scenarios: &'static [&'static str],
    /// Checkers that should find it.
    pub checkers: &'static [Checker],
    /// What a power loss leaves on disk; none if each crash draws it.
    pub crash_mode: Option<CrashMode>,
}

/// A bug for a run.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(into = "PlantedBugText", try_from = "PlantedBugText")]
pub struct PlantedBug {
    pub bug: &'static Bug,
    /// False for a run of the bug's scenario without the bug.
    pub is_active: bool,
}

/// A [`PlantedBug`] as plans store it.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PlantedBugText {
    bug: String,
    /// See [`PlantedBug::is_active`].
    active: bool,
}

impl From<PlantedBug> for PlantedBugText {
    fn from(planted: PlantedBug) -> Self {
        PlantedBugText {
            bug: planted.bug.name.to_owned(),
            active: planted.is_active,
        }
    }
}

impl TryFrom<PlantedBugText> for PlantedBug {
    type Error = String;

    fn try_from(text: PlantedBugText) -> Result<Self, String> {
        let bug = find(&text.bug).ok_or_else(|| format!("no bug is called '{}'", text.bug))?;
        Ok(PlantedBug {
            bug,
            is_active: text.active,
        })
    }
}

/// All planted bugs. The first one must always be found: it shows that failures are reported at
/// all.
pub fn all() -> impl Iterator<Item = &'static Bug> {
    BUGS.iter()
        .chain(&WORKER_BUGS)
        .chain(traffic_bugs::TRAFFIC_BUGS)
        .chain(&access_bugs::ACCESS_BUGS)
        .chain(&site_bugs::SITE_BUGS)
        .chain(&procedure_bugs::PROCEDURE_BUGS)
        .chain(&what_if_bugs::WHAT_IF_BUGS)
        .chain(&volume_bugs::VOLUME_BUGS)
        .chain(&KAFKA_BUGS)
        .chain(&partition_bugs::PARTITION_BUGS)
        .chain(machine_bugs::MACHINE_BUGS)
}

/// Bugs of managers: log, store, and connections to peers and clients.
static BUGS: [Bug; 18] = [
    Bug {
        name: "canary",
        description: "nothing is wrong except the expectation",
        injected_how: "the scenario expects fewer than one leader per term",
        injection: Injection::Nothing,
        scenarios: &["short-managers"],
        checkers: &[Checker::Canary],
        crash_mode: None,
    },
    Bug {
        name: "acknowledge-before-sync",
        description: "a write is acknowledged before the log is synced",
        injected_how: "disk: syncs of the log and of the store succeed but do nothing; a power loss loses all unsynced data",
        injection: Injection::UnsyncedLog,
        scenarios: &["short-managers"],
        checkers: &[
            Checker::Durability,
            Checker::SameEntry,
            Checker::SameState,
            Checker::OneVote,
            Checker::OneLeader,
            Checker::Linearizable,
        ],
        crash_mode: Some(CrashMode::LoseAll),
    },
    Bug {
        name: "answer-before-write",
        description: "a follower acknowledges entries on arrival and writes them later",
        injected_how: "peer proxy: each append is acknowledged immediately, on the follower's own connection to the leader",
        injection: Injection::PeerProtocol(PeerProtocolBug::EarlyAck),
        scenarios: &["short-managers"],
        checkers: &[Checker::Majority, Checker::Durability, Checker::SameEntry],
        crash_mode: None,
    },
    Bug {
        name: "vote-before-sync",
        description: "a vote is sent before it is on disk",
        injected_how: "peer proxy: each vote request is granted immediately, on the voter's own connection to the candidate",
        injection: Injection::PeerProtocol(PeerProtocolBug::EarlyVote),
        scenarios: &["short-managers"],
        checkers: &[Checker::DurableBeforeSent],
        crash_mode: None,
    },
    Bug {
        name: "promote-too-early",
        description: "a learner counts as up to date when it was offered a snapshot, not when it has installed it",
        injected_how: "peer proxy: each snapshot offer is confirmed immediately, on the learner's own connection to the leader",
        injection: Injection::PeerProtocol(PeerProtocolBug::EarlySnapshot),
        scenarios: &["add-a-manager"],
        checkers: &[Checker::Promotion],
        crash_mode: None,
    },
    Bug {
        name: "new-incarnation-each-time",
        description: "a node changes its incarnation each time it reconnects",
        injected_how: "peer proxy: from the second connection on, the first frame has a different incarnation",
        injection: Injection::PeerProtocol(PeerProtocolBug::NewIncarnation),
        scenarios: &["short-managers"],
        checkers: &[Checker::Refusal],
        crash_mode: None,
    },
    Bug {
        name: "claim-feature-level",
        description: "a manager claims to read a feature level that it does not read",
        injected_how: "peer proxy: the answer to each handshake names the newest level",
        injection: Injection::PeerProtocol(PeerProtocolBug::ClaimedLevel),
        scenarios: &["short-managers"],
        checkers: &[Checker::FeatureLevel],
        crash_mode: None,
    },
    Bug {
        name: "forget-vote",
        description: "the vote of the current term does not survive a restart",
        injected_how: "files: after each crash, the log is rewritten with the term, but without the vote",
        injection: Injection::ForgottenVote,
        scenarios: &["power-loss-in-election"],
        checkers: &[Checker::OneVote, Checker::OneLeader],
        crash_mode: None,
    },
    Bug {
        name: "trim-unflushed-entries",
        description: "the log is trimmed beyond the store's last flush, and the store is used without the missing entries",
        injected_how: "files: after a crash, the position of the store is moved past entries that it does not contain",
        injection: Injection::SkippedEntries,
        scenarios: &["short-managers"],
        checkers: &[
            Checker::SameState,
            Checker::Linearizable,
            Checker::Durability,
        ],
        crash_mode: None,
    },
    Bug {
        name: "deposed-leader-reads",
        description: "a leader serves linearizable reads without checking that it still leads",
        injected_how: "client proxy: while the node considers itself the leader, `consistency=local` is added to such requests",
        injection: Injection::ClientApi(ClientApiBug::LocalReads),
        scenarios: &["partition-heal"],
        checkers: &[Checker::Linearizable],
        crash_mode: None,
    },
    Bug {
        name: "grant-two-votes",
        description: "a voter grants its vote to every candidate of the term with a complete log",
        injected_how: "peer proxy: the refusal of a second candidate in the same term becomes a grant",
        injection: Injection::PeerProtocol(PeerProtocolBug::TwoVotes),
        scenarios: &["short-managers", "leader-crash"],
        checkers: &[Checker::OneLeader],
        crash_mode: None,
    },
    Bug {
        name: "ignore-frame-checksum",
        description: "the checksums of frames are not verified, and a byte is corrupted in transit",
        injected_how: "peer proxy: sometimes a byte of a received entry is changed, and the frame gets a valid checksum",
        injection: Injection::PeerProtocol(PeerProtocolBug::ChangedEntry),
        scenarios: &["short-managers"],
        checkers: &[Checker::SameEntry],
        crash_mode: None,
    },
    Bug {
        name: "ignore-session",
        description: "a retried write is applied again",
        injected_how: "client proxy: the session headers are hidden from the node",
        injection: Injection::ClientApi(ClientApiBug::NoSession),
        scenarios: &["short-managers"],
        checkers: &[Checker::Sessions],
        crash_mode: None,
    },
    Bug {
        name: "claim-freshness",
        description: "a stale read claims to be fresh",
        injected_how: "client proxy: the age in responses becomes zero",
        injection: Injection::ClientApi(ClientApiBug::ZeroAge),
        scenarios: &["short-managers"],
        checkers: &[Checker::Freshness],
        crash_mode: None,
    },
    Bug {
        name: "pages-at-current-revision",
        description: "later pages of a range are read at the current revision, not at that of the first page",
        injected_how: "client proxy: the revision is removed from such requests",
        injection: Injection::ClientApi(ClientApiBug::CurrentRevision),
        scenarios: &["short-managers"],
        checkers: &[Checker::Ranges],
        crash_mode: None,
    },
    Bug {
        name: "skip-watch-event",
        description: "a watcher does not receive every change",
        injected_how: "client proxy: one change in fifty becomes a comment in the stream",
        injection: Injection::ClientApi(ClientApiBug::HiddenChanges),
        scenarios: &["short-managers"],
        checkers: &[Checker::Watches],
        crash_mode: None,
    },
    Bug {
        name: "short-lease-units",
        description: "a lease is counted in units that are too short",
        injected_how: "clock: the nodes' clocks run 10 % too fast",
        injection: Injection::ManagerClockDrift { ppm: 100_000 },
        scenarios: &["short-managers"],
        checkers: &[Checker::Leases],
        crash_mode: None,
    },
    Bug {
        name: "keep-tokens",
        description: "a revoked manager token is still valid",
        injected_how: "client proxy: the request to revoke a token is replaced by a request for the list of tokens",
        injection: Injection::ClientApi(ClientApiBug::KeptTokens),
        scenarios: &["add-a-manager"],
        checkers: &[Checker::Admission],
        crash_mode: None,
    },
];

pub fn find(name: &str) -> Option<&'static Bug> {
    all().find(|bug| bug.name == name)
}

impl PlantedBug {
    /// The expectation that this bug adds to a scenario, if any.
    pub(crate) fn expectation(self) -> Option<Expectation> {
        let is_canary = self.is_active && self.bug.checkers.contains(&Checker::Canary);
        is_canary.then(wrong_expectation)
    }
}

/// An expectation that no run can meet.
fn wrong_expectation() -> Expectation {
    Expectation {
        id: "canary".to_owned(),
        checker: Some(Checker::Canary),
        measure: "leaders_per_term".to_owned(),
        max: Some(0.0),
        unit: "leaders".to_owned(),
        text: "no leader at all".to_owned(),
        ..Expectation::default()
    }
}
