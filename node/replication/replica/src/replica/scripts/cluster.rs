//! A group in memory, whose disks, network and state machines work only on command.

use super::format::{describe, summary};
use crate::raft::Log;
use crate::replica::{DiskReport, Effect, Input, RemovedBefore, Replica, RequestId, Setup, Write};
use crate::state_machine::{Applied, Committed, StateMachine};
use crate::testing::{TextMap, TextMapView};
use base::knobs::{Knobs, Profile};
use base::time::Instant;
use base::types::Consistency;
use base::types::{ClusterId, GroupId, Index, NodeId, Term};
use raft::eraftpb::{ConfChange, ConfChangeType, ConfState, Entry, HardState, Message};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use store::snapshot::Meta;

/// Index and term of the first entry in every log.
const FOUNDED: (Index, Term) = (Index(1), Term(1));
/// Maximum number of ticks of one `wait`.
const TICKS_MAX: usize = 1_000;
/// Maximum number of steps of one `settle`.
const SETTLE_MAX: usize = 1_000;

/// What survives a crash.
struct Disk {
    entries: Vec<Entry>,
    hard_state: HardState,
    /// Index and term before `entries`.
    base: (Index, Term),
    /// The state after a restart: what the state machine has saved, or else the newest snapshot.
    state: TextMap,
    /// Last entry in what the state machine has saved, if it ever did.
    saved: Option<Index>,
}

impl Disk {
    fn write(&mut self, write: Write) {
        if let Some(base) = write.snapshot {
            self.base = base;
            self.entries.clear();
        }
        if let Some(first) = write.entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
        }
        self.entries.extend(write.entries);
        if let Some(hard_state) = write.hard_state {
            self.hard_state = hard_state;
        }
    }

    /// Removes entries up to `index`.
    fn release(&mut self, index: Index) {
        if let Some(last) = self.entries.iter().find(|entry| entry.index == index.0) {
            self.base = (index, Term(last.term));
            self.entries.retain(|entry| entry.index > index.0);
        }
    }
}

/// A task for the state machine.
enum Task {
    Entry(Committed),
    Install(Index),
    Freeze,
}

struct Node {
    replica: Replica<TextMap>,
    machine: TextMap,
    disk: Disk,
    /// Writes that are not durable yet.
    writes: VecDeque<Write>,
    /// Tasks that the state machine has not done yet.
    tasks: VecDeque<Task>,
    starts: u64,
}

#[derive(Default)]
pub(super) struct Cluster {
    nodes: BTreeMap<u64, Node>,
    /// Nodes that are down.
    stopped: BTreeMap<u64, Node>,
    /// Messages on their way.
    network: VecDeque<Message>,
    /// Snapshots that were written, which every node can read.
    snapshots: BTreeMap<Index, (Meta, TextMap)>,
    now: Instant,
    last_request: u64,
    may_be_quiet: bool,
    /// Id of the group; zero is the control group.
    group: u64,
    /// Added to the size of each snapshot.
    state_bytes: u64,
    out: String,
}

impl Cluster {
    /// Runs a command; returns its effects, one per line.
    pub(super) fn run(&mut self, command: &str) -> String {
        let words: Vec<&str> = command.split_whitespace().collect();
        let number = |at: usize| words.get(at).map_or(0, |word| word.parse().unwrap());
        match words[0] {
            // Starts a group with these voters.
            "members" => {
                let voters: Vec<u64> = words[1..].iter().map(|id| id.parse().unwrap()).collect();
                for id in voters.clone() {
                    self.add(id, ConfState::from((voters.clone(), vec![])));
                }
            }
            // The same, and the first voter becomes the leader. Its election is not shown.
            "group" => {
                self.run(&command.replace("group", "members"));
                while !self.nodes[&number(1)].replica.leads() {
                    self.step(number(1), Input::Tick);
                    self.settle();
                }
                self.out.clear();
            }
            // Lets groups that are started later become quiet.
            "allow-quiet" => self.may_be_quiet = true,
            // Gives groups that are started later another id than that of the control group.
            "partition" => self.group = 1,
            // Reports to a node that the node of another member was restarted, or is silent.
            "peer-lost" => self.step(number(1), Input::PeerLost(NodeId(number(2)))),
            // Starts a node without data.
            "start" => self.add(number(1), ConfState::default()),
            // The same, for a node that was removed before an entry and a term.
            "rejoin" => {
                self.add(number(1), ConfState::default());
                let (index, term) = (Index(number(2)), Term(number(3)));
                let replica = &mut self.nodes.get_mut(&number(1)).unwrap().replica;
                replica.set_removed_before(RemovedBefore { index, term });
            }
            // Lets the clock of a node tick, once or several times.
            "tick" => (0..number(2).max(1)).for_each(|_| self.step(number(1), Input::Tick)),
            // Lets the clock of a node tick until it sends something.
            "wait" => {
                let before = self.network.len();
                let mut ticks = 0..TICKS_MAX;
                while self.network.len() == before {
                    ticks.next().expect("the node sends something");
                    self.step(number(1), Input::Tick);
                }
            }
            "propose" => {
                let input = Input::Propose {
                    request: Some(self.next_request()),
                    command: words[2].into(),
                    deadline: self.now.plus(Duration::from_secs(5)),
                };
                self.step(number(1), input);
            }
            "add" | "promote" | "remove" => {
                let mut change = ConfChange {
                    node_id: number(2),
                    ..ConfChange::default()
                };
                change.set_change_type(match words[0] {
                    "add" => ConfChangeType::AddLearnerNode,
                    "promote" => ConfChangeType::AddNode,
                    _ => ConfChangeType::RemoveNode,
                });
                let input = Input::ProposeChange {
                    request: Some(self.next_request()),
                    change,
                    deadline: self.now.plus(Duration::from_secs(5)),
                };
                self.step(number(1), input);
            }
            "read" => {
                let input = Input::Read {
                    request: self.next_request(),
                    consistency: Consistency::Linearizable,
                    deadline: self.now.plus(Duration::from_secs(5)),
                };
                self.step(number(1), input);
            }
            // Delivers the messages to a node that are on their way now.
            "deliver" => {
                let to = number(1);
                let (due, rest): (VecDeque<_>, _) = std::mem::take(&mut self.network)
                    .into_iter()
                    .partition(|message| message.to == to);
                self.network = rest;
                due.into_iter().for_each(|message| self.deliver(message));
            }
            // Loses the messages to a node that are on their way now.
            "lose" => self.network.retain(|message| message.to != number(1)),
            // Makes everything durable that a node has written.
            "sync" => self.sync(number(1)),
            // Lets the state machine of a node do its tasks.
            "apply" => self.apply(number(1)),
            // Repeats `deliver`, `sync` and `apply` for all nodes until nothing is left.
            "settle" => self.settle(),
            "transfer" => self.step(number(1), Input::Transfer(NodeId(number(2)))),
            // Has a leader hand over the group, as a node does that stops.
            "yield" => {
                let reason = "the node is stopping";
                self.step(number(1), Input::YieldLeadership { reason });
            }
            "snapshot" => self.step(number(1), Input::TakeSnapshot),
            // Removes everything from the memory of a node that followers could still need.
            "release" => self.step(number(1), Input::ReleaseMemory),
            // Corrupts an entry in the log of a node.
            "damage" => {
                let node = self.nodes.get_mut(&number(1)).unwrap();
                node.disk.entries.retain(|entry| entry.index != number(2));
            }
            // Lets a node lose its state. It requests a snapshot after a number of milliseconds.
            "lose-state" => {
                let pause = Duration::from_millis(number(2));
                self.step(number(1), Input::LoseState { pause });
            }
            // Has the state machine of a node save its state. It reports that with the next entry.
            "save" => {
                let node = self.nodes.get_mut(&number(1)).unwrap();
                node.disk.saved = Some(node.machine.applied().0);
                node.disk.state = node.machine.clone();
            }
            // Sends the commit index, which otherwise the next append carries.
            "commit" => self.step(number(1), Input::SendCommit),
            // Lets all clocks tick for a number of milliseconds, and delivers everything, commit
            // indexes too. Shows nothing of it.
            "idle" => {
                for _ in 0..number(1) / 10 {
                    self.now = self.now.plus(Duration::from_millis(10));
                    for id in self.nodes.keys().copied().collect::<Vec<u64>>() {
                        self.step(id, Input::Tick);
                        self.step(id, Input::SendCommit);
                    }
                    self.settle();
                }
                self.out.clear();
            }
            // Lets time pass, and runs the periodic tasks of all nodes.
            "pass" => {
                self.now = self.now.plus(Duration::from_millis(number(1)));
                for id in self.nodes.keys().copied().collect::<Vec<u64>>() {
                    self.step(id, Input::Expire { abandoned: vec![] });
                    self.step(id, Input::CheckSnapshots);
                }
            }
            "stop" => self.stopped.extend(self.nodes.remove_entry(&number(1))),
            // Restarts a node with what is durable.
            "restart" => {
                self.nodes.extend(self.stopped.remove_entry(&number(1)));
                let node = self.nodes.remove(&number(1)).unwrap();
                self.start(number(1), node.disk, node.starts + 1);
            }
            "show" => {
                let lines = self.nodes.iter();
                let lines = lines.map(|(id, node)| summary(*id, &node.replica));
                self.out.extend(lines);
            }
            other => panic!("unknown command {other}"),
        }
        std::mem::take(&mut self.out)
    }

    fn next_request(&mut self) -> RequestId {
        self.last_request += 1;
        RequestId(self.last_request)
    }

    /// Adds a node. With `conf` it is a founding member.
    fn add(&mut self, id: u64, conf: ConfState) {
        let base = if conf.voters.is_empty() {
            (Index(0), Term(0))
        } else {
            FOUNDED
        };
        let hard_state = HardState {
            term: base.1.0,
            commit: base.0.0,
            ..HardState::default()
        };
        let disk = Disk {
            entries: Vec::new(),
            hard_state,
            base,
            state: TextMap::new(ClusterId(7), base, conf),
            saved: None,
        };
        self.start(id, disk, 0);
    }

    fn start(&mut self, id: u64, disk: Disk, starts: u64) {
        let (machine, entries) = (disk.state.clone(), disk.entries.iter().cloned());
        let mut hard_state = disk.hard_state.clone();
        hard_state.commit = hard_state.commit.max(machine.applied().0.0);
        let setup = Setup {
            group: GroupId(self.group),
            id: NodeId(id),
            profile: Profile::Lan,
            knobs: Knobs {
                snapshot_margin: 0,
                snapshots_kept: 1,
                ..Knobs::default()
            },
            log: Log::new(disk.base, entries, hard_state, machine.conf().clone()),
            applied: machine.applied().0,
            has_state: true,
            nonce: id * 100 + starts,
            rng: ChaCha8Rng::seed_from_u64(id + starts),
            may_be_quiet: self.may_be_quiet,
        };
        let node = Node {
            replica: Replica::new(setup, self.now).unwrap(),
            machine,
            disk,
            writes: VecDeque::new(),
            tasks: VecDeque::new(),
            starts,
        };
        self.nodes.insert(id, node);
    }

    /// Passes an input to a node, and carries out what follows until only disk, network and state
    /// machine are left.
    fn step(&mut self, id: u64, input: Input<TextMap>) {
        self.step_and_advance(id, input);
        // A write without data only keeps the order: it is durable when those before it are.
        loop {
            let writes = &mut self.nodes.get_mut(&id).unwrap().writes;
            let Some(write) = writes.pop_front_if(|write| is_empty(write)) else {
                return;
            };
            self.step_and_advance(id, Input::Persisted(write.number));
        }
    }

    fn step_and_advance(&mut self, id: u64, input: Input<TextMap>) {
        let mut input = input;
        loop {
            let node = self.nodes.get_mut(&id).unwrap();
            let is_advance = matches!(input, Input::Advance);
            let effects = node.replica.step(input, self.now);
            if is_advance && effects.is_empty() {
                break;
            }
            effects
                .into_iter()
                .for_each(|effect| self.carry_out(id, effect));
            input = Input::Advance;
        }
        let answers = self.nodes.get_mut(&id).unwrap();
        let answers = answers.replica.step(Input::AnswerChanges, self.now);
        answers
            .into_iter()
            .for_each(|effect| self.carry_out(id, effect));
    }

    fn carry_out(&mut self, id: u64, effect: Effect<TextMap>) {
        self.out.push_str(&describe(id, &effect));
        let node = self.nodes.get_mut(&id).unwrap();
        match effect {
            Effect::Send(messages) => self.network.extend(messages),
            Effect::Persist(write) => node.writes.push_back(write),
            Effect::ReadEntries { first, last } => {
                let range = first.0..=last.0;
                let entries = node.disk.entries.iter();
                let entries = entries.filter(|entry| range.contains(&entry.index));
                let entries = range.clone().zip(entries);
                let entries = entries.take_while(|(index, entry)| *index == entry.index);
                let entries = entries.map(|(_, entry)| entry.clone()).collect();
                self.step(id, Input::EntriesRead { first, entries });
            }
            Effect::Apply(entry) => node.tasks.push_back(Task::Entry(entry)),
            Effect::Install(index) => node.tasks.push_back(Task::Install(index)),
            Effect::Freeze => node.tasks.push_back(Task::Freeze),
            Effect::WriteSnapshot { view, .. } => {
                let mut meta = write(&view);
                meta.bytes += self.state_bytes;
                if node.disk.saved.is_none() {
                    node.disk.state = view.map().clone();
                }
                let taken = (meta.clone(), view.map().clone());
                self.snapshots.insert(meta.index, taken);
                self.step(id, Input::SnapshotTaken(Ok(meta)));
            }
            Effect::ReleaseLog(index) => node.disk.release(index),
            Effect::FetchSnapshot { message, .. } => {
                let is_here = true;
                self.step(id, Input::SnapshotFetched { message, is_here });
            }
            _ => {}
        }
    }

    fn deliver(&mut self, message: Message) {
        let to = message.to;
        if self.nodes.contains_key(&to) {
            let input = Input::Messages {
                from: NodeId(message.from),
                messages: vec![message],
                read_only: false,
            };
            self.step(to, input);
        }
    }

    fn sync(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(last) = node.writes.back().map(|write| write.number) else {
            return;
        };
        for write in std::mem::take(&mut node.writes) {
            node.disk.write(write);
        }
        self.step(id, Input::Persisted(last));
    }

    fn apply(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        for task in std::mem::take(&mut node.tasks) {
            let node = self.nodes.get_mut(&id).unwrap();
            let applied = match task {
                Task::Entry(entry) => node.machine.apply(vec![entry]),
                Task::Freeze => node.machine.freeze(),
                Task::Install(index) => {
                    let (meta, machine) = &self.snapshots[&index];
                    node.machine = machine.clone();
                    node.disk.state = machine.clone();
                    let refreshed = node.machine.answer(());
                    refreshed.map(|applied| Applied {
                        installed: Some(meta.clone()),
                        ..applied
                    })
                }
            };
            let applied = Applied {
                durable: node.disk.saved,
                ..applied.unwrap()
            };
            self.step(id, Input::Applied(applied));
        }
    }

    fn settle(&mut self) {
        for _ in 0..SETTLE_MAX {
            for id in self.nodes.keys().copied().collect::<Vec<u64>>() {
                self.sync(id);
                self.apply(id);
            }
            if self.network.is_empty() {
                return;
            }
            for message in std::mem::take(&mut self.network) {
                self.deliver(message);
            }
        }
        panic!("the group does not settle");
    }
}

/// Whether a write has no data.
pub(super) fn is_empty(write: &Write) -> bool {
    write.snapshot.is_none() && write.entries.is_empty() && write.hard_state.is_none()
}

/// Metadata of a snapshot of `view`, which stays in memory.
fn write(view: &TextMapView) -> Meta {
    let map = view.map();
    Meta {
        cluster_id: ClusterId(7),
        group: GroupId(0),
        index: map.applied().0,
        term: map.applied().1,
        revision: base::types::Revision(0),
        conf: map.conf().clone(),
        time_ms: 0,
        state_hash: 0,
        records: 0,
        checksum: 0,
        bytes: 100,
        feature_level: 1,
    }
}

#[test]
fn a_follower_without_state_is_no_copy_until_it_has_a_snapshot() {
    let mut cluster = Cluster::default();
    let mut has_copy_after = |commands: &[&str]| {
        commands
            .iter()
            .for_each(|command| drop(cluster.run(command)));
        cluster.nodes[&1].replica.has_other_replica(cluster.now)
    };
    assert!(has_copy_after(&["group 1 2", "idle 100"]));
    assert!(!has_copy_after(&["lose-state 2 1000", "idle 100"]));
    assert!(!has_copy_after(&["propose 1 a=1", "settle"]));
    assert!(has_copy_after(&["idle 1000", "pass 10", "idle 200"]));
}

impl Cluster {
    fn run_all(&mut self, commands: &[&str]) {
        commands.iter().for_each(|command| drop(self.run(command)));
    }

    /// Lets the leader 1 remove node 3, which then starts without data.
    fn remove_and_rejoin(&mut self) {
        self.run_all(&["remove 1 3", "idle 100"]);
        let raft = self.nodes[&1].replica.raft();
        assert!(!raft.configuration().voters.contains(&3));
        let rejoin = format!("rejoin 3 {} {}", raft.commit(), raft.term());
        self.run(&rejoin);
    }

    /// Whether node 3 gets all entries after it was added again.
    fn catches_up(&mut self) -> bool {
        self.run_all(&["idle 200", "pass 10", "idle 200"]);
        self.run_all(&["propose 1 z=1", "idle 200"]);
        self.nodes[&3].replica.applied() == self.nodes[&1].replica.applied()
    }
}

#[test]
fn a_returned_member_does_not_elect_one_that_has_missed_its_removal() {
    let mut cluster = Cluster::default();
    cluster.run_all(&["group 1 2 3", "idle 100"]);
    // Node 2 misses everything, and still takes 1, 2 and 3 for the voters.
    let stale = cluster.nodes.remove(&2).unwrap();
    cluster.run_all(&["start 4", "add 1 4", "idle 100", "pass 10", "idle 100"]);
    cluster.run_all(&["promote 1 4", "idle 100", "remove 1 2", "idle 100"]);
    cluster.remove_and_rejoin();
    cluster.nodes.retain(|id, _| *id == 3);
    cluster.nodes.insert(2, stale);
    cluster.run("idle 3000");
    assert!(!cluster.nodes[&2].replica.leads());
}

#[test]
fn a_returned_member_gets_no_snapshot_from_before_its_removal() {
    let mut cluster = Cluster::default();
    cluster.run_all(&["group 1 2 3", "idle 100", "snapshot 1", "idle 100"]);
    cluster.remove_and_rejoin();
    cluster.run_all(&["add 1 3", "idle 200"]);
    assert_eq!(cluster.nodes[&3].replica.raft().commit(), Index(0));
    assert!(cluster.catches_up());
}

#[test]
fn late_messages_from_and_to_a_deleted_replica_are_ignored() {
    let mut cluster = Cluster::default();
    cluster.run_all(&["group 1 2 3", "idle 100", "propose 1 a=1"]);
    cluster.run_all(&["deliver 3", "sync 3", "wait 1"]);
    // An acknowledgement of node 3, and a heartbeat with the entries that it had.
    let mut late = cluster.network.clone();
    late.retain(|message| message.from == 3 || message.to == 3);
    assert!(
        late.iter().any(|message| message.from == 3) && late.iter().any(|message| message.to == 3)
    );
    cluster.remove_and_rejoin();
    let returned = cluster.nodes.remove(&3).unwrap();
    cluster.run_all(&["add 1 3", "idle 100"]);
    cluster.nodes.insert(3, returned);
    cluster.network.extend(late);
    cluster.run("settle");
    let progress = cluster.nodes[&1].replica.raft().progress();
    assert_eq!(progress[&NodeId(3)].matched, Index(0));
    assert!(cluster.catches_up());
}

#[test]
fn the_log_of_a_large_state_is_kept_for_a_follower_that_replays_it() {
    let is_kept = |state_bytes, is_short, silence: &str| {
        let mut cluster = Cluster {
            state_bytes,
            ..Cluster::default()
        };
        cluster.run_all(&["group 1 2 3", "idle 100"]);
        let report = DiskReport {
            is_short,
            ..DiskReport::default()
        };
        cluster.step(1, Input::DiskChecked(report));
        let behind = cluster.nodes.remove(&3).unwrap().replica.applied().0;
        cluster.run_all(&["propose 1 a=1", silence, "snapshot 1", "settle"]);
        cluster.nodes[&1].replica.raft().log().base().0 <= behind
    };
    assert!(is_kept(1 << 30, false, "idle 10"));
    assert!(!is_kept(1 << 30, false, "idle 5000"), "it does not respond");
    assert!(!is_kept(1 << 30, true, "idle 10"), "the disk is short");
    assert!(!is_kept(0, false, "idle 10"), "a snapshot is cheap");
}
