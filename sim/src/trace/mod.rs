//! Records the events of a run: always as a rolling hash, and as text on request.
//!
//! The hash covers every event of every node's journal, every client operation, every fault and
//! every note of the network, with virtual time and place. Two runs are equal if and only if their
//! hashes and counts are.

pub mod details;
mod excuses;
pub mod monitoring;
pub mod situations;
pub mod symptom;
pub mod timeline;

use crate::env::net::Capture;
use crate::oracle::raft::RaftChecker;
use crate::oracle::refusals::RefusalChecker;
use crate::run::report::Judgements;
use crate::trace::details::ServiceLogs;
use crate::trace::situations::SituationTracker;
use crate::trace::timeline::{FaultInterval, FaultKind, State, StateChange, Timeline};
use base::types::{GroupId, NodeId, Role};
use replica::message::RaftMessage;
use rt::Event;
use rt::journal::JournalSink;
use scenarios::{Failure, Trigger};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::oneshot;
use transport::wire::{Hello, Reject};
use workloads::injected::InjectedFaults;
use workloads::keys::history::HistoryRecorder;
use workloads::measure::JournalEvent;
use workloads::reporter::{Protocol, Reporter};
use xxhash_rust::xxh3::Xxh3;

/// Level of detail of recorded text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Faults, elections, membership, recoveries.
    Story,
    /// Also connections, commits and client operations.
    Detail,
    /// All events.
    All,
    /// All events, and the traffic of all connections.
    Traffic,
}

/// One recorded line.
#[derive(Clone, Debug)]
pub struct LogLine {
    /// Virtual time since the start of the simulation.
    pub at: Duration,
    /// A node's or client's name, `net` or `storm`.
    pub place: String,
    pub level: Level,
    pub text: String,
}

/// The recorder of one run. A clone is the same recorder.
#[derive(Clone)]
pub struct Recorder {
    inner: Arc<Mutex<RecorderState>>,
    now: fn() -> Duration,
}

struct RecorderState {
    /// Rolling hash over all lines.
    hash: Xxh3,
    /// Number of hashed lines.
    count: u64,
    /// Lines up to this level are kept as text; none keeps no text.
    text_level: Option<Level>,
    lines: Vec<LogLine>,
    /// Rare events, for measures.
    events: Vec<JournalEvent>,
    /// Data for the timeline; empty if no text is kept.
    timeline: Timeline,
    capture: Option<Capture>,
    service_logs: Option<ServiceLogs>,
    clients: HistoryRecorder,
    /// The Raft checker.
    oracle: RaftChecker,
    /// The checker of refused connections.
    refusals: RefusalChecker,
    /// Situations that no single event shows.
    situations: SituationTracker,
    /// Situations that should occur in some runs, with their number of hits.
    probes: BTreeMap<&'static str, u64>,
    /// Number of steps and incidents that took effect as faults.
    faults: u64,
    injected: InjectedFaults,
    /// By the name of the rule.
    judgements: BTreeMap<&'static str, Judgements>,
    /// When each Raft group of the managers got a new leader.
    elections: Vec<(Duration, GroupId)>,
    /// Failures.
    failures: Vec<Failure>,
    /// Ids of nodes by name, once they are known.
    ids: BTreeMap<String, NodeId>,
    exercised: BTreeMap<(Protocol, &'static str), bool>,
    /// Steps that wait for an event, and get its machine.
    waiting: Vec<(Trigger, oneshot::Sender<String>)>,
}

impl Recorder {
    /// An empty recorder that keeps lines up to the level `text_level`.
    pub fn new(text_level: Option<Level>, now: fn() -> Duration) -> Self {
        let inner = RecorderState {
            hash: Xxh3::new(),
            count: 0,
            text_level,
            lines: Vec::new(),
            events: Vec::new(),
            timeline: Timeline::default(),
            capture: (text_level == Some(Level::Traffic)).then(Capture::default),
            service_logs: None,
            clients: HistoryRecorder::default(),
            oracle: RaftChecker::default(),
            refusals: RefusalChecker::default(),
            situations: SituationTracker::default(),
            probes: BTreeMap::new(),
            faults: 0,
            injected: InjectedFaults::default(),
            judgements: BTreeMap::new(),
            elections: Vec::new(),
            failures: Vec::new(),
            ids: BTreeMap::new(),
            exercised: BTreeMap::new(),
            waiting: Vec::new(),
        };
        Recorder {
            inner: Arc::new(Mutex::new(inner)),
            now,
        }
    }

    /// An empty recorder with the same settings.
    pub fn for_other_cluster(&self) -> Self {
        Recorder::new(self.lock().text_level, self.now)
    }

    /// Takes over the hash, the faults, the lines and the failures of a cluster that has ended.
    pub(crate) fn absorb(&self, other: &Recorder) {
        let (mut own, mut other) = (self.lock(), other.lock());
        own.hash.update(&other.hash.digest().to_le_bytes());
        own.faults += other.faults;
        own.failures.extend_from_slice(other.oracle.violations());
        own.failures.append(&mut other.failures);
        own.lines.append(&mut other.lines);
        own.lines.sort_by_key(|line| line.at);
    }

    pub fn now(&self) -> Duration {
        (self.now)()
    }

    pub fn log(&self, place: &str, level: Level, text: impl Into<String>) {
        crate::run::branch::take_due();
        let (at, text) = (self.now(), text.into());
        let mut inner = self.lock();
        inner.digest(at, place, text.as_bytes());
        inner.keep_line(at, place, level, || text);
    }

    /// Records a state change of a node, for the timeline and the checkers.
    pub fn state_changed(&self, place: &str, state: State) {
        let at = self.now();
        let mut inner = self.lock();
        inner.add_state_change(at, place, state);
        if matches!(state, State::Paused | State::Resumed) {
            let probe = inner.situations.on_paused(place, state == State::Paused);
            inner.count_probe(probe);
        }
        if state == State::Resumed {
            inner.refusals.process_resumed(place, at);
        }
        if state == State::Down {
            let probe = inner.situations.on_process_ended(place);
            inner.count_probe(probe);
            inner.refusals.process_ended(place);
            let lost = inner.oracle.durability.disks.lost_unsynced_vote(place);
            inner.count_probe(lost.then_some("the power failed during the sync of a vote"));
        }
    }

    /// Records a fault from `from` until `to`, for the timeline.
    pub fn add_fault(
        &self,
        place: &str,
        kind: FaultKind,
        (from, to): (Duration, Duration),
        text: impl Into<String>,
    ) {
        let mut inner = self.lock();
        if inner.text_level.is_some() {
            let (from_us, to_us) = (micros(from), micros(to));
            let band = FaultInterval {
                place: place.to_owned(),
                kind,
                from_us,
                to_us,
                text: text.into(),
            };
            inner.timeline.fault_intervals.push(band);
        }
    }

    /// Keeps the logs of the services of `cluster`, if this run is for a replay page.
    pub(crate) fn follow_services(&self, cluster: &crate::cluster::Cluster) {
        let mut inner = self.lock();
        if inner.capture.is_some() {
            inner.service_logs = Some(ServiceLogs::of(cluster));
        }
    }

    /// Counts a hit of a probe: a situation that should occur in some runs.
    pub fn sometimes(&self, probe: &'static str) {
        *self.lock().probes.entry(probe).or_default() += 1;
    }

    /// Starts the steps that wait for this event. `machine` is a name or an address.
    pub fn announce(&self, trigger: Trigger, machine: &str) {
        self.lock().announce(trigger, machine);
    }

    /// Receives the machine of the next such event.
    pub(crate) fn subscribe(&self, trigger: Trigger) -> oneshot::Receiver<String> {
        let (sender, receiver) = oneshot::channel();
        self.lock().waiting.push((trigger, sender));
        receiver
    }

    /// Counts a fault that takes effect.
    pub fn count_fault(&self) {
        self.lock().faults += 1;
    }

    /// Records a failure.
    pub fn fail(&self, what: impl Into<Failure>) {
        let what = what.into();
        self.log("checker", Level::Story, format!("FAILED: {what}"));
        self.lock().failures.push(what);
    }

    pub fn read<T>(&self, read: impl FnOnce(&Recording<'_>) -> T) -> T {
        let inner = self.lock();
        read(&Recording {
            events: &inner.events,
            timeline: inner.text_level.is_some().then_some(&inner.timeline),
            capture: inner.capture.as_ref(),
            service_logs: inner.service_logs.as_ref(),
            clients: &inner.clients,
            oracle: &inner.oracle,
            situations: &inner.situations,
            probes: &inner.probes,
            faults: inner.faults,
            judgements: &inner.judgements,
            failures: &inner.failures,
            lines: &inner.lines,
            ids: &inner.ids,
            exercised: &inner.exercised,
            hash: inner.hash.digest(),
            count: inner.count,
        })
    }

    /// Starts to read what the disk of `name` holds.
    pub fn follow_disk(&self, name: &str) {
        self.lock().oracle.durability.disks.follow(name);
    }

    /// The node on `name` sends `message` to a peer.
    pub fn sent(&self, name: &str, message: &RaftMessage) {
        let broken = self.lock().oracle.durability.check_message(name, message);
        broken.into_iter().for_each(|what| self.fail(what));
    }

    /// An operator was told that a change of the members after the entry `before` is done.
    pub fn change_reported(&self, before: base::types::Index) {
        self.sometimes("an operator changed the voters");
        let broken = self.lock().oracle.check_reported_change(before);
        broken.into_iter().for_each(|what| self.fail(what));
    }

    /// The node on `name` connected to a peer and was refused.
    pub fn connection_refused(&self, name: &str, hello: &Hello, reject: &Reject) {
        if reject.reason() == transport::wire::Reason::WrongCluster {
            self.sometimes(crate::procedure::OTHER_CLUSTER_REFUSED);
        }
        let at = self.now();
        let wrong = self
            .lock()
            .refusals
            .connection_refused(at, name, hello, reject);
        wrong.into_iter().for_each(|what| self.fail(what));
    }

    /// Sets the voters with which the cluster was created.
    pub fn founded(&self, voters: Vec<NodeId>) {
        self.lock().refusals.founded(&voters);
        self.lock()
            .oracle
            .founded(base::types::CONTROL_GROUP, voters);
    }

    pub fn partition_founded(&self, group: base::types::GroupId, voters: Vec<NodeId>) {
        self.lock().oracle.founded(group, voters);
    }

    /// A restore has created a cluster whose log begins after `index`, with one voter.
    pub fn restored(&self, index: base::types::Index, voter: NodeId) {
        self.lock().oracle.restored(index, voter);
    }

    /// See [`RaftChecker::rebuilt`].
    pub fn rebuilt(&self, group: base::types::GroupId, last: NodeId, lost: Vec<NodeId>) {
        self.lock().oracle.rebuilt(group, last, lost);
    }

    /// See [`RaftChecker::forget_votes`].
    pub(crate) fn forget_votes(&self, node: NodeId) {
        self.lock().oracle.forget_votes(node);
    }

    /// Checks an event of the storage process `node`.
    pub(crate) fn check_volume(&self, node: NodeId, event: &Event) {
        self.lock().oracle.check_volume(node, event);
    }

    /// The last replica of a volume may lack entries that the others had applied.
    pub(crate) fn volume_lost(&self, group: base::types::GroupId) {
        self.rebuilt(group, NodeId(0), Vec::new());
    }

    /// The journal of `name`. Events are checked once the id of the node is known.
    pub fn journal(&self, name: &str) -> NodeJournal {
        NodeJournal {
            recorder: self.clone(),
            name: name.to_owned(),
        }
    }

    /// Sets the id of `name`, so that its events can be checked.
    pub fn set_id(&self, name: &str, id: NodeId) {
        self.lock().ids.insert(name.to_owned(), id);
    }

    /// Removes the id of `name`, which has lost its data, until its node reports a new one.
    pub fn clear_id(&self, name: &str) {
        self.lock().ids.remove(name);
    }

    fn lock(&self) -> MutexGuard<'_, RecorderState> {
        self.inner
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl Reporter for Recorder {
    fn now(&self) -> Duration {
        Recorder::now(self)
    }

    fn exercised(&self, protocol: Protocol, operation: &'static str, has_succeeded: bool) {
        *self
            .lock()
            .exercised
            .entry((protocol, operation))
            .or_default() |= has_succeeded;
    }

    fn acknowledged(&self, address: &str) {
        self.announce(Trigger::Acknowledged, address);
    }

    fn sometimes(&self, probe: &'static str) {
        Recorder::sometimes(self, probe);
    }

    fn log(&self, client: &str, text: &dyn Fn() -> String) {
        self.lock()
            .keep_line((self.now)(), client, Level::Detail, text);
    }
}

/// Read access to the recorded data.
pub struct Recording<'a> {
    pub events: &'a [JournalEvent],
    /// Data for the timeline, if text is kept.
    pub timeline: Option<&'a Timeline>,
    /// The traffic, at [`Level::Traffic`].
    pub capture: Option<&'a Capture>,
    pub service_logs: Option<&'a ServiceLogs>,
    /// The history of the key-value clients.
    pub clients: &'a HistoryRecorder,
    /// The Raft checker.
    pub oracle: &'a RaftChecker,
    pub situations: &'a SituationTracker,
    pub probes: &'a BTreeMap<&'static str, u64>,
    /// Number of steps and incidents that took effect as faults.
    pub faults: u64,
    pub judgements: &'a BTreeMap<&'static str, Judgements>,
    pub failures: &'a [Failure],
    pub lines: &'a [LogLine],
    pub ids: &'a BTreeMap<String, NodeId>,
    pub exercised: &'a BTreeMap<(Protocol, &'static str), bool>,
    pub hash: u64,
    pub count: u64,
}

impl RecorderState {
    fn announce(&mut self, trigger: Trigger, machine: &str) {
        for (_, step) in self
            .waiting
            .extract_if(.., |(awaited, _)| *awaited == trigger)
        {
            step.send(machine.to_owned()).ok(); // It may have given up.
        }
    }

    fn digest(&mut self, at: Duration, place: &str, what: &[u8]) {
        self.count += 1;
        self.hash.update(&at.as_nanos().to_le_bytes());
        self.hash.update(place.as_bytes());
        self.hash.update(what);
    }

    /// Counts a hit of a probe, if there is one.
    fn count_probe(&mut self, probe: Option<&'static str>) {
        if let Some(probe) = probe {
            *self.probes.entry(probe).or_default() += 1;
        }
    }

    /// Adds a state change to the timeline.
    fn add_state_change(&mut self, at: Duration, place: &str, state: State) {
        if self.text_level.is_some() {
            let change = StateChange {
                at_us: micros(at),
                place: place.to_owned(),
                state,
            };
            self.timeline.state_changes.push(change);
        }
    }

    /// Keeps a line if its level is requested.
    fn keep_line(
        &mut self,
        at: Duration,
        place: &str,
        level: Level,
        text: impl FnOnce() -> String,
    ) {
        if self
            .text_level
            .is_some_and(|text_level| level <= text_level)
        {
            self.lines.push(LogLine {
                at,
                place: place.to_owned(),
                level,
                text: text(),
            });
        }
    }
}

/// The journal of one node.
pub struct NodeJournal {
    recorder: Recorder,
    name: String,
}

impl JournalSink for NodeJournal {
    fn record(&self, event: &Event) {
        let at = self.recorder.now();
        let mut inner = self.recorder.lock();
        let bytes = compact(event);
        inner.digest(at, &self.name, &bytes);
        let is_control = !event.is_of_other_group();
        let level = if is_control {
            level_of(event)
        } else {
            Level::All
        };
        inner.keep_line(at, &self.name, level, || match event.group() {
            Some(group) if !is_control => format!("{group}: {}", describe(event)),
            _ => describe(event),
        });
        if is_control {
            inner.count_probe(probe_of(event));
            let situation = inner.situations.on_event(&self.name, event);
            inner.count_probe(situation);
        }
        match event {
            Event::Started { id, .. } => {
                inner.ids.insert(self.name.clone(), *id);
            }
            Event::RoleChanged {
                role: Role::Leader,
                group,
                ..
            } => {
                inner.elections.push((at, *group));
                inner.announce(Trigger::Elected, &self.name);
            }
            Event::SnapshotTaken { .. } | Event::SnapshotInstalled { .. } => {
                inner.announce(Trigger::Snapshot, &self.name)
            }
            _ => {}
        }
        // A node without an id is not founded yet; its events do not matter to Raft.
        let known = inner.oracle.violations().len();
        if let Some(id) = inner.ids.get(&self.name).copied() {
            inner.oracle.check(id, event);
        }
        let broken = inner.oracle.violations()[known..].to_vec();
        if let Event::RoleChanged { role, .. } = event
            && is_control
        {
            inner.add_state_change(at, &self.name, state_of(*role));
        }
        if level == Level::Story {
            inner.events.push(JournalEvent {
                at,
                place: self.name.clone(),
                event: event.clone(),
            });
        }
        let refused = if is_control {
            inner.refusals.check(at, &self.name, event)
        } else {
            None
        };
        let forgot = inner.oracle.durability.check_start(&self.name, event);
        if std::mem::take(&mut inner.oracle.durability.disks.trimmed) {
            inner.count_probe(Some("a log segment was deleted"));
        }
        drop(inner);
        // The Raft checker keeps its own list of failures; this line shows when they occurred.
        for what in broken {
            let text = format!("FAILED: {what}");
            self.recorder.log("checker", Level::Story, text);
        }
        let violations = refused.into_iter().chain(forgot);
        violations.for_each(|what| self.recorder.fail(what));
    }
}

/// The timeline's state for `role`.
fn state_of(role: Role) -> State {
    match role {
        Role::Leader => State::Leader,
        Role::Follower => State::Follower,
        Role::Candidate => State::Candidate,
        Role::Learner => State::Learner,
    }
}

pub fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// The bytes of an event for the hash: compact for frequent events, text for rare ones.
fn compact(event: &Event) -> Vec<u8> {
    let pack = |kind: u8, numbers: &[u64]| {
        let mut bytes = vec![kind];
        for number in numbers {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes
    };
    match event {
        Event::Applied {
            index,
            term,
            entry_hash,
            state_hash,
            revision,
            ..
        } => pack(1, &[index.0, term.0, *entry_hash, *state_hash, revision.0]),
        Event::Proposed { index, .. } => pack(2, &[index.0]),
        Event::Persisted { index, term, .. } => pack(3, &[index.0, term.0]),
        Event::Committed { index, .. } => pack(4, &[index.0]),
        other => format!("{other:?}").into_bytes(),
    }
}

/// The level of an event.
fn level_of(event: &Event) -> Level {
    match event {
        Event::Applied { .. } | Event::Proposed { .. } | Event::Persisted { .. } => Level::All,
        Event::Committed { .. }
        | Event::Peer { .. }
        | Event::Refused { .. }
        | Event::InvalidMessage { .. } => Level::Detail,
        Event::Trimmed { .. } | Event::ClusterCreated { .. } => Level::Detail,
        _ => Level::Story,
    }
}

fn probe_of(event: &Event) -> Option<&'static str> {
    Some(match event {
        Event::Recovered { detail } if detail.starts_with("torn") => {
            "a torn log tail was truncated"
        }
        Event::Recovered { detail }
            if detail.contains("corrupt") || detail.contains("damaged-") =>
        {
            "a corrupt log was set aside"
        }
        Event::Truncated { .. } => "entries of an old leader were replaced",
        Event::SnapshotTaken { .. } => "a snapshot was taken",
        Event::SnapshotInstalled { .. } => "a snapshot was installed from a peer",
        Event::EntriesUnreadable { .. } => "a follower got a snapshot instead of damaged entries",
        Event::Trimmed { .. } => "the log was trimmed",
        Event::ReadOnly { on: true, .. } => "a node became read-only",
        Event::ReadOnly { on: false, .. } => "a node accepted writes again",
        Event::Poisoned { .. } => "a node halted after a disk error",
        Event::MembershipChanged { .. } => "the membership changed",
        Event::Refused { .. } | Event::InvalidMessage { .. } => {
            "a connection or request was refused"
        }
        Event::Stopping { .. } => "a node shut down cleanly",
        Event::MassFailureChecked { heard, .. } if *heard > 0 => {
            "other managers reached workers that the leader did not"
        }
        Event::MassFailureChecked { .. } => {
            "neither the leader nor other managers reached many workers"
        }
        _ => return None,
    })
}

/// Describes an event.
pub fn describe(event: &Event) -> String {
    match event {
        Event::Started {
            applied,
            last,
            term,
            ..
        } => {
            format!("started: term {term}, log up to entry {last}, state at entry {applied}")
        }
        Event::ClusterCreated { cluster, by } => {
            format!("created the new cluster {cluster} with {}", by.join(", "))
        }
        Event::Recovered { detail } => format!("recovered its log: {detail}"),
        Event::RoleChanged {
            role, term, leader, ..
        } if leader.0 == 0 => {
            format!("is {role} in term {term}, without a known leader")
        }
        Event::RoleChanged {
            role: base::types::Role::Leader,
            term,
            ..
        } => {
            format!("LEADS term {term}")
        }
        Event::RoleChanged {
            role, term, leader, ..
        } => {
            format!("is {role} in term {term}, led by node {leader}")
        }
        Event::Voted {
            term, candidate, ..
        } => format!("votes for node {candidate} in term {term}"),
        Event::Proposed { index, .. } => format!("proposes entry {index}"),
        Event::Persisted { index, .. } => format!("persists entry {index}"),
        Event::Truncated { from, .. } => format!("truncates its log from entry {from} on"),
        Event::Committed { index, .. } => format!("advances its commit index to {index}"),
        Event::Applied {
            index,
            revision,
            state_hash,
            ..
        } => {
            format!("applies entry {index} (revision {revision}, state {state_hash:016x})")
        }
        Event::MembershipChanged {
            voters, learners, ..
        } => {
            let list = |ids: &[NodeId]| {
                let ids: Vec<String> = ids.iter().map(NodeId::to_string).collect();
                if ids.is_empty() {
                    "none".to_owned()
                } else {
                    ids.join(", ")
                }
            };
            format!(
                "membership: voters {}; learners {}",
                list(voters),
                list(learners)
            )
        }
        Event::SnapshotTaken { index, bytes, .. } => {
            format!("takes a snapshot at entry {index} ({bytes} bytes)")
        }
        Event::SnapshotInstalled { index, .. } => format!("installs a snapshot at entry {index}"),
        Event::EntriesUnreadable { first, .. } => {
            format!("cannot read entry {first} for a follower: a snapshot replaces it")
        }
        Event::Trimmed { first, .. } => format!("trims its log: the first entry is now {first}"),
        Event::StoreRebuilt { reason } => format!("rebuilds its store: {reason}"),
        Event::ReadOnly {
            on: true,
            free_bytes,
        } => {
            format!("becomes read-only: {free_bytes} bytes free")
        }
        Event::ReadOnly { free_bytes, .. } => {
            format!("accepts writes again: {free_bytes} bytes free")
        }
        Event::TransfersLeadership { to, reason, .. } => {
            format!("transfers leadership to node {to}: {reason}")
        }
        Event::MassFailureChecked { silent, heard } => {
            format!("has lost contact with {silent} workers; other managers reach {heard} of them")
        }
        Event::Peer { peer, up: true, .. } => format!("is connected to node {peer}"),
        Event::Peer { peer, detail, .. } => format!("lost the connection to node {peer}: {detail}"),
        Event::Refused { detail } | Event::InvalidMessage { detail, .. } => {
            format!("refuses: {detail}")
        }
        Event::Poisoned { reason } => format!("HALTS: {reason}"),
        Event::Stopping { reason } => format!("shuts down: {reason}"),
    }
}
