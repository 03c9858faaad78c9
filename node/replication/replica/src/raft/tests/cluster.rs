//! A small cluster in memory: cores with disks that lose unsynced work, and a network that loses
//! and repeats messages.
//!
//! A node restarts as in production: state and configuration from its newest snapshot, commit index
//! from the hard state. The cluster checks that a term has one leader and that a committed entry is
//! never replaced.

use crate::raft::core::{Core, Settings, encode_context};
use crate::raft::log::entry_bytes;
use crate::raft::{Log, Ready};
use base::knobs::Profile;
use base::types::{Index, NodeId, Role, Term};
use prost::Message as _;
use raft::eraftpb::{
    ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState, Message, MessageType,
    Snapshot,
};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Index and term of the bootstrap entry in every founding member's log.
const FOUNDING: (u64, u64) = (1, 1);

/// Largest append message, bytes.
const APPEND_BYTES_MAX: u64 = 256;

/// Ticks after which a leader gives up on a snapshot that was not confirmed.
const SNAPSHOT_TICKS: u64 = 60;

/// Durable data of a node.
#[derive(Clone, Default)]
pub(super) struct Disk {
    /// Index and term of the newest snapshot, and the configuration in it.
    snapshot: ((u64, u64), ConfState),
    /// Entries after the snapshot.
    pub(super) entries: Vec<Entry>,
    /// Term, vote and commit index.
    pub(super) hard_state: HardState,
    /// True if the state in the snapshot is lost.
    is_state_lost: bool,
}

impl Disk {
    fn last(&self) -> u64 {
        self.entries
            .last()
            .map_or(self.snapshot.0.0, |entry| entry.index)
    }

    /// Writes the durable part of `ready`.
    fn write(&mut self, ready: &Ready) {
        if let Some(snapshot) = &ready.snapshot {
            let meta = snapshot.get_metadata();
            self.snapshot = ((meta.index, meta.term), meta.get_conf_state().clone());
            self.entries.clear();
            self.is_state_lost = false;
        }
        if let Some(first) = ready.entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
            self.entries.extend(ready.entries.iter().cloned());
        }
        if let Some(hard_state) = &ready.hard_state {
            self.hard_state = hard_state.clone();
        }
    }

    /// The log as read at startup.
    fn log(&self) -> Log {
        let ((index, term), conf) = self.snapshot.clone();
        let commit = self.hard_state.commit.max(index).min(self.last());
        let hard_state = HardState {
            commit,
            ..self.hard_state.clone()
        };
        let entries = self.entries.iter().cloned();
        Log::new((Index(index), Term(term)), entries, hard_state, conf)
    }
}

/// A change of the state that is not applied yet.
enum Item {
    /// A committed entry, and the configuration after it if it is a configuration change.
    Entry(Entry, Option<ConfState>),
    /// A snapshot from the leader.
    Install(Snapshot),
}

pub(super) struct Node {
    id: u64,
    /// None while the node is down.
    pub(super) core: Option<Core>,
    pub(super) disk: Disk,
    /// Every `Ready` that is not durable yet.
    queue: VecDeque<Ready>,
    /// Changes of the state that are not applied yet, in order.
    items: VecDeque<Item>,
    /// Tick before which a snapshot in `items` is not installed.
    installs_until: u64,
    /// Index and term of the applied state.
    applied: (u64, u64),
    /// Configuration as of `applied`, and the index of the change that introduced it.
    conf: (ConfState, u64),
    /// True if the data is lost.
    pub(super) lost: bool,
}

/// Voters after a change, and the index of the change.
#[derive(Clone, Debug, Default)]
pub(super) struct Voters {
    pub(super) index: u64,
    pub(super) ids: BTreeSet<u64>,
}

pub(super) struct Cluster {
    pub(super) nodes: BTreeMap<u64, Node>,
    wire: VecDeque<Message>,
    /// Connections that are cut, from and to.
    pub(super) cuts: BTreeSet<(u64, u64)>,
    /// Whether messages are lost and repeated, and syncs are slow.
    pub(super) is_faulty: bool,
    /// Ticks between two syncs of a node.
    pub(super) sync_ticks: u64,
    /// The member whose syncs never end.
    pub(super) stalled: Option<u64>,
    /// Longest installation of a snapshot, ticks.
    pub(super) install_ticks: u64,
    rng: ChaCha8Rng,
    /// Ticks since the start.
    now: u64,
    /// Committed entries of all members.
    committed: BTreeMap<u64, (u64, Vec<u8>)>,
    /// Configurations after changes, by index.
    confs: BTreeMap<u64, ConfState>,
    /// Leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// Number of the last write.
    writes: u64,
    /// Acknowledged writes, by index.
    pub(super) acknowledged: BTreeMap<u64, u64>,
    next_id: u64,
    /// New members that become voters, and the member that each replaces.
    joining: BTreeMap<u64, Option<u64>>,
    /// Voters after the last confirmed change.
    pub(super) confirmed: Voters,
    /// Voters after changes that were proposed and are not known to be confirmed.
    pub(super) proposed: Vec<Voters>,
}

impl Cluster {
    /// A cluster with founding members 1 to `founders`.
    pub(super) fn new(founders: u64, seed: u64) -> Self {
        let ids: BTreeSet<u64> = (1..=founders).collect();
        let mut cluster = Cluster {
            nodes: BTreeMap::new(),
            wire: VecDeque::new(),
            cuts: BTreeSet::new(),
            is_faulty: false,
            sync_ticks: 1,
            stalled: None,
            install_ticks: 0,
            rng: ChaCha8Rng::seed_from_u64(seed),
            now: 0,
            committed: BTreeMap::new(),
            confs: BTreeMap::new(),
            leaders: BTreeMap::new(),
            writes: 0,
            acknowledged: BTreeMap::new(),
            next_id: founders + 1,
            joining: BTreeMap::new(),
            confirmed: Voters {
                index: FOUNDING.0,
                ids: ids.clone(),
            },
            proposed: Vec::new(),
        };
        let disk = Disk {
            snapshot: (
                FOUNDING,
                ConfState::from((ids.iter().copied().collect::<Vec<_>>(), vec![])),
            ),
            entries: Vec::new(),
            hard_state: HardState {
                term: FOUNDING.1,
                commit: FOUNDING.0,
                ..HardState::default()
            },
            is_state_lost: false,
        };
        for id in ids {
            cluster.add_node(id, disk.clone());
        }
        cluster
    }

    fn add_node(&mut self, id: u64, disk: Disk) {
        let node = Node {
            id,
            core: None,
            disk,
            queue: VecDeque::new(),
            items: VecDeque::new(),
            installs_until: 0,
            applied: (0, 0),
            conf: (ConfState::default(), 0),
            lost: false,
        };
        self.nodes.insert(id, node);
        self.start(id);
    }

    /// Starts a node that is down.
    pub(super) fn start(&mut self, id: u64) {
        let rng = ChaCha8Rng::seed_from_u64(self.rng.random());
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        if node.core.is_some() || node.lost {
            return;
        }
        let (applied, conf) = node.disk.snapshot.clone();
        let settings = Settings {
            id: NodeId(id),
            timing: Profile::Lan.timing(),
            applied: Index(applied.0),
            has_state: !node.disk.is_state_lost,
            append_bytes_max: APPEND_BYTES_MAX,
            append_inflight_max: 8,
            uncommitted_bytes_max: 1 << 20,
            rng,
        };
        let mut log = node.disk.log();
        if applied.0 > 0 && !node.disk.is_state_lost {
            log.set_snapshot(snapshot(applied, conf.clone()));
        }
        node.core = Some(Core::new(settings, log).unwrap());
        (node.applied, node.conf) = (applied, (conf, applied.0));
    }

    /// Crashes a node. Up to `kept_max` of its writes that were not synced have reached the disk.
    pub(super) fn crash(&mut self, id: u64, kept_max: usize) {
        let kept = self.rng.random_range(0..=kept_max);
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        node.core = None;
        node.items.clear();
        for ready in std::mem::take(&mut node.queue).iter().take(kept) {
            node.disk.write(ready);
        }
    }

    /// A member loses its state, unless it is installing one. A leader is restarted.
    pub(super) fn lose_state(&mut self, id: u64, pause_ticks: u32) {
        let node = self.nodes.get_mut(&id).unwrap();
        if !node.items.is_empty() || node.queue.iter().any(|write| write.snapshot.is_some()) {
            return;
        }
        node.disk.is_state_lost = true;
        match &mut node.core {
            Some(core) if core.role() != Role::Leader => core.lose_state(pause_ticks),
            _ => {
                self.crash(id, 8);
                self.start(id);
            }
        }
    }

    /// Runs for some ticks; messages are delivered and answered within a tick.
    pub(super) fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.tick();
            for _ in 0..4 {
                self.round();
            }
        }
    }

    /// Advances the clock by one tick without delivering messages.
    pub(super) fn tick(&mut self) {
        self.now += 1;
        for node in self.nodes.values_mut() {
            if let Some(core) = &mut node.core {
                core.tick();
            }
        }
        self.run_periodic_tasks();
    }

    /// Delivers messages until `done`.
    pub(super) fn run_until(&mut self, done: impl Fn(&Cluster) -> bool) {
        for _ in 0..1_000 {
            if done(self) {
                return;
            }
            self.round();
        }
        panic!("the condition was not reached");
    }

    /// Every node does its work, then the messages of the last round are delivered.
    pub(super) fn round(&mut self) {
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        let arriving = std::mem::take(&mut self.wire);
        for id in ids {
            self.process_ready(id);
            self.record_confirmed(id);
        }
        for message in arriving {
            self.deliver(message);
        }
    }

    /// Records a confirmed configuration change of a leader.
    fn record_confirmed(&mut self, id: u64) {
        let node = &self.nodes[&id];
        let (conf, index) = &node.conf;
        let settled = node.core().is_some_and(|core| core.is_change_confirmed());
        if settled && *index >= self.confirmed.index {
            self.proposed.retain(|proposal| proposal.index > *index);
            self.confirmed = Voters {
                index: *index,
                ids: conf.voters.iter().copied().collect(),
            };
        }
    }

    /// Carries out the work of `id`, and syncs.
    fn process_ready(&mut self, id: u64) {
        loop {
            self.apply(id);
            let syncs = self.stalled != Some(id)
                && (self.now + id).is_multiple_of(self.sync_ticks)
                && (!self.is_faulty || self.rng.random_ratio(3, 4));
            let Some(node) = self.nodes.get_mut(&id) else {
                return;
            };
            let Some(core) = &mut node.core else { return };
            if core.role() == Role::Leader {
                let first = *self.leaders.entry(core.term().0).or_insert(id);
                assert_eq!(first, id, "two leaders in term {}", core.term());
            }
            if core.has_ready() {
                let mut ready = core.ready();
                self.wire.extend(ready.messages.drain(..));
                let committed = std::mem::take(&mut ready.committed);
                node.queue.push_back(ready);
                for entry in committed {
                    self.take_committed(id, entry);
                }
                continue;
            }
            if !syncs || node.queue.is_empty() {
                return;
            }
            for ready in std::mem::take(&mut node.queue) {
                node.disk.write(&ready);
                core.persisted(ready.number);
                if let Some(snapshot) = ready.snapshot {
                    let takes = self.rng.random_range(0..=self.install_ticks);
                    node.installs_until = self.now + takes;
                    node.items.push_back(Item::Install(snapshot));
                }
                self.wire.extend(ready.persisted_messages);
            }
        }
    }

    /// Takes a committed entry from the core of `id`. A configuration change takes effect in the
    /// core immediately.
    fn take_committed(&mut self, id: u64, entry: Entry) {
        let here = (entry.term, entry.data.to_vec());
        let known = self.committed.entry(entry.index).or_insert(here.clone());
        assert_eq!(*known, here, "entry {} was replaced", entry.index);
        let node = self.nodes.get_mut(&id).unwrap();
        let core = node.core.as_mut().unwrap();
        if !core.has_state() {
            return;
        }
        let (mut joined, mut conf) = (None, None);
        if entry.get_entry_type() == EntryType::EntryNormal {
            if core.role() == Role::Leader && core.term().0 == entry.term && !entry.data.is_empty()
            {
                let number = u64::from_be_bytes(entry.data[..8].try_into().unwrap());
                self.acknowledged.insert(entry.index, number);
            }
        } else {
            let change = ConfChange::decode(entry.data.clone()).unwrap();
            let after = core.apply_change(&change).unwrap();
            let known = self.confs.entry(entry.index).or_insert(after.clone());
            assert_eq!(*known, after, "members applied different configurations");
            (joined, conf) = (Some(change.node_id), Some(after));
        }
        node.items.push_back(Item::Entry(entry, conf));
        if let Some(joined) = joined.filter(|id| !self.nodes.contains_key(id)) {
            self.add_node(joined, Disk::default());
        }
    }

    /// Applies pending changes to the state of `id`.
    fn apply(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(core) = &mut node.core else { return };
        let ready = node.installs_until <= self.now;
        while let Some(item) =
            (node.items).pop_front_if(|item| ready || matches!(item, Item::Entry(..)))
        {
            match item {
                Item::Entry(entry, conf) => {
                    assert_eq!(entry.index, node.applied.0 + 1, "an entry was skipped");
                    node.applied = (entry.index, entry.term);
                    if let Some(conf) = conf {
                        node.conf = (conf, entry.index);
                    }
                }
                Item::Install(snapshot) => {
                    let meta = snapshot.get_metadata();
                    node.applied = (meta.index, meta.term);
                    node.conf = (meta.get_conf_state().clone(), meta.index);
                    core.installed(Index(meta.index));
                    core.log_mut().set_snapshot(snapshot);
                }
            }
            core.applied(Index(node.applied.0));
        }
    }

    /// Delivers a message, or loses it.
    fn deliver(&mut self, message: Message) {
        let bytes: u64 = message.entries.iter().map(entry_bytes).sum();
        assert!(bytes <= APPEND_BYTES_MAX || message.entries.len() == 1);
        let lost = self.cuts.contains(&(message.from, message.to))
            || (self.is_faulty && self.rng.random_ratio(1, 12));
        let receiver = self.nodes.get_mut(&message.to);
        let receiver = receiver.and_then(|node| node.core.as_mut());
        if let Some(core) = receiver.filter(|_| !lost) {
            if self.is_faulty && self.rng.random_ratio(1, 12) {
                self.wire.push_back(message.clone());
            }
            assert_eq!(core.validate(&message), Ok(()));
            return core.step(message);
        }
        let sender = self.nodes.get_mut(&message.from);
        if let Some(core) = sender.and_then(|node| node.core.as_mut()) {
            match message.get_msg_type() {
                MessageType::MsgSnapshot => core.snapshot_failed(NodeId(message.to)),
                _ => core.unreachable(NodeId(message.to)),
            }
        }
    }

    /// The leader of the newest term.
    pub(super) fn leader(&self) -> Option<u64> {
        let leads = |node: &&Node| node.core().is_some_and(|core| core.role() == Role::Leader);
        let leaders = self.nodes.values().filter(leads);
        let newest = leaders.max_by_key(|node| node.core().map(Core::term));
        newest.map(|node| node.id)
    }

    /// Whether `id` has led in a term after the first one.
    pub(super) fn led_later(&self, id: u64) -> bool {
        self.leaders.values().skip(1).any(|leader| *leader == id)
    }

    /// Periodic tasks of leaders: take snapshots for followers, and continue membership changes.
    fn run_periodic_tasks(&mut self) {
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        for id in ids {
            let node = self.nodes.get_mut(&id).unwrap();
            let Some(core) = &mut node.core else { continue };
            let base = core.log().base().0;
            let mut wanted = false;
            for (follower, progress) in core.progress() {
                let offered = core.log().snapshot_for(follower);
                let offered = offered.map_or(0, |snapshot| snapshot.get_metadata().index);
                wanted |= progress.next <= base && offered == 0 || offered < progress.requested.0;
                if progress.snapshot.is_some() && self.now.is_multiple_of(SNAPSHOT_TICKS) {
                    core.snapshot_failed(follower);
                }
            }
            if wanted {
                self.snapshot(id, 0);
            }
        }
        self.advance_joins();
    }

    /// Continues the admission of new members as the replica does.
    fn advance_joins(&mut self) {
        let Some(leader) = self.leader() else { return };
        let (conf, progress) = {
            let core = self.nodes[&leader].core().unwrap();
            (core.configuration(), core.progress())
        };
        let last = self.nodes[&leader].core().unwrap().log().last().0;
        for (id, replaces) in self.joining.clone() {
            if conf.voters.contains(&id) {
                continue;
            }
            if !conf.learners.contains(&id) {
                self.change(ConfChangeType::AddLearnerNode, id);
                return;
            }
            // As in production, a learner that does not respond is not promoted: the voters could
            // lose their majority.
            let caught_up = self.is_reached(leader, id)
                && progress.get(&NodeId(id)).is_some_and(|progress| {
                    progress.matched.0 > 0 && progress.matched.0 + 3 >= last.0
                });
            match replaces.filter(|old| conf.voters.contains(old)) {
                _ if !caught_up => {}
                Some(old) => self.remove(old),
                None => self.change(ConfChangeType::AddNode, id),
            }
        }
    }

    /// Lets a new member join and become a voter, in place of `replaces` if given.
    pub(super) fn join(&mut self, replaces: Option<u64>) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.joining.insert(id, replaces);
        id
    }

    /// Whether `id` is up and can exchange messages with the leader.
    fn is_reached(&self, leader: u64, id: u64) -> bool {
        let is_up = self.nodes.get(&id).is_some_and(|node| node.core.is_some());
        is_up && !self.cuts.contains(&(leader, id)) && !self.cuts.contains(&(id, leader))
    }

    /// Removes a voter, unless it is the leader or the remaining voters would have no majority.
    pub(super) fn remove(&mut self, id: u64) {
        let Some(leader) = self.leader() else { return };
        let conf = self.nodes[&leader].core().unwrap().configuration();
        let rest = conf.voters.iter().filter(|voter| **voter != id);
        let reached = rest
            .clone()
            .filter(|voter| self.is_reached(leader, **voter));
        let alive = reached.count();
        if id != leader && conf.voters.contains(&id) && alive * 2 > rest.count() {
            self.change(ConfChangeType::RemoveNode, id);
        }
    }

    pub(super) fn transfer(&mut self, id: u64) {
        let Some(leader) = self.leader() else { return };
        let core = self.nodes.get_mut(&leader).unwrap().core.as_mut().unwrap();
        core.transfer(NodeId(id));
    }

    /// Proposes a configuration change.
    pub(super) fn change(&mut self, kind: ConfChangeType, id: u64) {
        let Some(leader) = self.leader() else { return };
        let node = self.nodes.get_mut(&leader).unwrap();
        let core = node.core.as_mut().unwrap();
        let mut ids: BTreeSet<u64> = core.configuration().voters.into_iter().collect();
        let mut change = ConfChange {
            node_id: id,
            ..ConfChange::default()
        };
        change.set_change_type(kind);
        if let Ok(index) = core.propose_change(encode_context(0, 0), change) {
            match kind {
                ConfChangeType::AddNode => ids.insert(id),
                _ => ids.remove(&id),
            };
            let index = index.0;
            self.proposed.push(Voters { index, ids });
        }
    }

    pub(super) fn write(&mut self) {
        let Some(leader) = self.leader() else { return };
        self.writes += 1;
        let mut data = self.writes.to_be_bytes().to_vec();
        data.resize(60, 0);
        let core = self.nodes.get_mut(&leader).unwrap().core.as_mut().unwrap();
        core.propose(encode_context(1, self.writes), data).ok();
    }

    /// Node `id` takes a snapshot and keeps `margin` entries below it.
    pub(super) fn snapshot(&mut self, id: u64, margin: u64) {
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        let Some(core) = &mut node.core else { return };
        let (index, term) = node.applied;
        if !core.has_state() || index == 0 || index < core.log().base().0.0 {
            return;
        }
        node.disk.snapshot = ((index, term), node.conf.0.clone());
        node.disk.entries.retain(|entry| entry.index > index);
        core.log_mut()
            .set_snapshot(snapshot((index, term), node.conf.0.clone()));
        core.log_mut().compact(Index(index.saturating_sub(margin)));
    }
}

impl Node {
    /// None while the node is down.
    pub(super) fn core(&self) -> Option<&Core> {
        self.core.as_ref()
    }
}

/// Builds the snapshot message for followers.
fn snapshot((index, term): (u64, u64), conf: ConfState) -> Snapshot {
    let mut snapshot = Snapshot::default();
    let meta = snapshot.mut_metadata();
    (meta.index, meta.term) = (index, term);
    meta.set_conf_state(conf);
    snapshot
}
