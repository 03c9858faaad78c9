//! Tests of a group of three whose snapshots take time, or fail. Node 1 leads, and node 3 is the
//! one that falls behind.

mod files;
mod quiet;
mod slow_log;

use super::{Effect, Input, Replica, Setup, TakeSnapshotError};
use crate::raft::Log;
use crate::state_machine::{Applied, Committed, SnapshotTarget, StateMachine};
use base::knobs::{Knobs, Profile};
use base::time::Instant;
use base::types::{ClusterId, GroupId, Index, NodeId, Revision, Term};
use raft::eraftpb::{ConfState, Entry, HardState, Message};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::time::Duration;
use store::snapshot::{self, Meta, SnapshotInfo};

const SNAPSHOT_BYTES: u64 = 20_000;

/// A state that consists of its position. With `SAVES`, it is saved after each entry.
struct Position<const SAVES: bool>((Index, Term));

impl<const SAVES: bool> StateMachine for Position<SAVES> {
    type Outcome = ();
    type Changes = ();
    type Question = ();
    type View = (Index, Term);

    const SAVES_STATE: bool = SAVES;

    fn apply(&mut self, entries: Vec<Committed>) -> Result<Applied<Self>, String> {
        for Committed { entry, .. } in entries {
            self.0 = (Index(entry.index), Term(entry.term));
        }
        self.answer(())
    }

    fn install(&mut self, file: &Path) -> Result<Applied<Self>, String> {
        Err(format!("{} is not in memory", file.display()))
    }

    fn freeze(&mut self) -> Result<Applied<Self>, String> {
        let view = Some(self.0);
        self.answer(()).map(|applied| Applied { view, ..applied })
    }

    fn answer(&mut self, (): ()) -> Result<Applied<Self>, String> {
        Ok(Applied {
            position: self.0,
            durable: SAVES.then_some(self.0.0),
            ..Applied::default()
        })
    }

    fn write(_: &Self::View, _: &SnapshotTarget) -> Result<SnapshotInfo, snapshot::Error> {
        Err(snapshot::Error::NoSpace { what: "begin" })
    }
}

fn voters() -> ConfState {
    ConfState::from((vec![1, 2, 3], vec![]))
}

fn meta((index, term): (Index, Term)) -> Meta {
    Meta {
        cluster_id: ClusterId(7),
        group: GroupId(1),
        index,
        term,
        revision: Revision(0),
        conf: voters(),
        time_ms: 0,
        state_hash: 0,
        records: 0,
        checksum: 0,
        bytes: SNAPSHOT_BYTES,
        feature_level: 1,
    }
}

/// What reaches node 3.
#[derive(Clone, Copy, PartialEq)]
enum Link {
    All,
    NoEntries,
    Nothing,
}

struct Group<const SAVES: bool> {
    nodes: BTreeMap<u64, (Replica<Position<SAVES>>, Position<SAVES>)>,
    inputs: VecDeque<(u64, Input<Position<SAVES>>)>,
    /// Every entry that was written.
    entries: BTreeMap<u64, Entry>,
    now: Instant,
    link: Link,
    /// The offers whose files node 3 has begun to fetch.
    fetches: Vec<Message>,
    /// Later offers during a fetch.
    updates: usize,
    /// Number of snapshots that the leader has begun.
    snapshots: usize,
    is_disk_full: bool,
    /// So many reads of old entries will lack a file descriptor.
    read_shortages: usize,
    /// A node whose log hangs, and the numbers of its writes.
    stalled: Option<(u64, Vec<u64>)>,
    /// The size that the states report.
    saved_bytes: u64,
}

impl<const SAVES: bool> Group<SAVES> {
    fn new() -> Self {
        let (founded, now) = ((Index(1), Term(1)), Instant::default());
        let start = |id| {
            let hard_state = HardState {
                term: 1,
                commit: 1,
                ..HardState::default()
            };
            let setup = Setup {
                group: GroupId(1),
                id: NodeId(id),
                profile: Profile::Lan,
                knobs: Knobs {
                    snapshot_margin: 0,
                    snapshots_kept: 1,
                    snapshot_log_bytes: 1_000,
                    ..Knobs::default()
                },
                log: Log::new(founded, [], hard_state, voters()),
                applied: founded.0,
                has_state: true,
                nonce: id,
                rng: ChaCha8Rng::seed_from_u64(id),
                may_be_quiet: false,
            };
            (id, (Replica::new(setup, now).unwrap(), Position(founded)))
        };
        let mut group = Group {
            nodes: [1, 2, 3].map(start).into(),
            inputs: VecDeque::new(),
            entries: BTreeMap::new(),
            now,
            link: Link::All,
            fetches: Vec::new(),
            updates: 0,
            snapshots: 0,
            is_disk_full: false,
            read_shortages: 0,
            stalled: None,
            saved_bytes: 0,
        };
        while !group.replica(1).leads() {
            group.step(1, Input::Tick);
        }
        group.pass(0);
        group
    }

    fn replica(&mut self, id: u64) -> &mut Replica<Position<SAVES>> {
        &mut self.nodes.get_mut(&id).unwrap().0
    }

    /// Passes an input to a node, and carries out everything that follows, except fetches.
    fn step(&mut self, id: u64, input: Input<Position<SAVES>>) {
        self.inputs.push_back((id, input));
        while let Some((id, mut input)) = self.inputs.pop_front() {
            loop {
                let (now, is_advance) = (self.now, matches!(input, Input::Advance));
                let effects = self.replica(id).step(input, now);
                if is_advance && effects.is_empty() {
                    break;
                }
                effects
                    .into_iter()
                    .for_each(|effect| self.carry_out(id, effect));
                input = Input::Advance;
            }
        }
    }

    fn carry_out(&mut self, id: u64, effect: Effect<Position<SAVES>>) {
        let machine = &mut self.nodes.get_mut(&id).unwrap().1;
        let input = match effect {
            Effect::Send(messages) => {
                return messages.into_iter().for_each(|message| self.send(message));
            }
            Effect::Persist(write) => {
                let entries = write.entries.into_iter();
                self.entries
                    .extend(entries.map(|entry| (entry.index, entry)));
                match &mut self.stalled {
                    Some((node, numbers)) if *node == id => return numbers.push(write.number),
                    _ => Input::Persisted(write.number),
                }
            }
            Effect::ReadEntries { first, .. } if self.read_shortages > 0 => {
                self.read_shortages -= 1;
                Input::EntriesNotRead(first)
            }
            Effect::ReadEntries { first, last } => {
                let entries = self.entries.range(first.0..=last.0);
                let entries = entries.map(|(_, entry)| entry.clone()).collect();
                Input::EntriesRead { first, entries }
            }
            Effect::Apply(entry) => Input::Applied(Applied {
                saved_bytes: self.saved_bytes,
                ..machine.apply(vec![entry]).unwrap()
            }),
            Effect::Freeze => Input::Applied(machine.freeze().unwrap()),
            Effect::Install(index) => {
                machine.0 = (index, Term(self.entries[&index.0].term));
                Input::Applied(Applied {
                    installed: Some(meta(machine.0)),
                    ..machine.answer(()).unwrap()
                })
            }
            Effect::WriteSnapshot { view, .. } => {
                self.snapshots += usize::from(id == 1);
                Input::SnapshotTaken(if self.is_disk_full {
                    Err(TakeSnapshotError::NoSpace)
                } else {
                    Ok(meta(view))
                })
            }
            Effect::FetchSnapshot { message, .. } => return self.fetches.push(message),
            Effect::UpdateOffer { .. } => return self.updates += 1,
            Effect::Fail(reason) => panic!("n{id}: {reason}"),
            Effect::Exclude(reason) => panic!("n{id}: {reason}"),
            _ => return,
        };
        self.inputs.push_back((id, input));
    }

    fn send(&mut self, message: Message) {
        let is_lost = match self.link {
            Link::All => false,
            Link::NoEntries => message.to == 3 && !message.entries.is_empty(),
            Link::Nothing => message.to == 3,
        };
        if !is_lost {
            let to = message.to;
            let input = Input::Messages {
                from: NodeId(message.from),
                messages: vec![message],
                read_only: false,
            };
            self.inputs.push_back((to, input));
        }
    }

    /// Lets time pass. Then there are some heartbeats, and regular checks.
    fn pass(&mut self, seconds: u64) {
        self.now = self.now.plus(Duration::from_secs(seconds));
        for _ in 0..4 {
            self.heartbeat();
        }
    }

    /// One heartbeat, and then the regular check of the leader.
    fn heartbeat(&mut self) {
        for _ in 0..Profile::Lan.timing().heartbeat_ticks {
            self.step(1, Input::Tick);
            self.step(3, Input::Tick);
        }
        self.step(1, Input::SendCommit);
        self.step(1, Input::CheckSnapshots);
    }

    /// Commits entries of about 1,000 bytes each.
    fn write(&mut self, count: usize) {
        for _ in 0..count {
            let input = Input::Propose {
                request: None,
                command: vec![0; 950],
                deadline: self.now.plus(Duration::from_secs(5)),
            };
            self.step(1, input);
        }
    }

    /// Bytes of the leader's log.
    fn log_bytes(&mut self) -> u64 {
        self.replica(1).raft().log().bytes()
    }

    /// Lets node 3 miss entries, until it has begun to fetch a snapshot. Returns the end of that.
    fn begin_fetch(&mut self) -> Input<Position<SAVES>> {
        self.link = Link::Nothing;
        self.pass(2);
        self.write(10);
        self.link = Link::All;
        self.pass(1);
        let [message] = self.fetches.clone().try_into().unwrap();
        let is_here = true;
        Input::SnapshotFetched { message, is_here }
    }

    /// A group whose node 3 has installed a snapshot, and gets none of the 10 entries after it.
    fn replaying() -> Self {
        let mut group = Self::new();
        let fetched = group.begin_fetch();
        group.link = Link::NoEntries;
        group.write(10);
        group.step(3, fetched);
        group.pass(20);
        group
    }

    fn has_caught_up(&mut self) -> bool {
        self.link = Link::All;
        self.pass(1);
        self.replica(3).applied() == self.replica(1).applied()
    }
}

#[test]
fn a_follower_that_replays_the_log_after_a_snapshot_needs_no_second_one() {
    let mut large = Group::<false>::replaying();
    large.write(15);
    assert!(large.has_caught_up());

    let mut partition = Group::<true>::replaying();
    partition.write(15);
    partition.step(1, Input::LogHeld { log_bytes: 1 << 30 });
    assert!(partition.has_caught_up());
    assert_eq!(partition.snapshots, 1);
    partition.pass(1);
    assert_eq!(partition.log_bytes(), 0, "it is removed without a write");
}

#[test]
fn the_log_for_a_follower_that_replays_it_is_bounded() {
    let is_kept_after = |event: fn(&mut Group<true>)| {
        let mut group = Group::replaying();
        event(&mut group);
        group.pass(1);
        group.log_bytes() >= 9_000
    };
    assert!(is_kept_after(|group| group.write(25)));
    assert!(!is_kept_after(|group| group.write(35)), "twice the state");
    assert!(is_kept_after(|group| group.pass(500)));
    assert!(!is_kept_after(|group| group.pass(600)), "no progress");
    assert!(!is_kept_after(|group| {
        group.replica(1).set_disk_low(true);
    }));
    assert!(!is_kept_after(|group| {
        group.link = Link::Nothing;
        group.pass(10);
    }));
}

#[test]
fn a_save_keeps_the_entries_of_a_follower_that_is_a_little_behind() {
    let catches_up = |entries| {
        let mut group = Group::<true>::new();
        group.link = Link::NoEntries;
        group.write(entries);
        group.has_caught_up()
    };
    assert!(catches_up(3));
    assert!(!catches_up(5));
}

#[test]
fn a_read_of_old_entries_is_repeated_after_a_shortage() {
    let mut group = Group::<true>::new();
    group.link = Link::NoEntries;
    group.write(3);
    group.read_shortages = 2;
    assert!(group.has_caught_up());
    assert_eq!((group.read_shortages, group.snapshots), (0, 0));
}

#[test]
fn the_log_is_kept_while_a_follower_waits_for_its_snapshot() {
    let mut group = Group::<true>::new();
    let fetched = group.begin_fetch();
    // The transfer times out, and an entry is saved before the next offer.
    group.pass(9);
    group.now = group.now.plus(Duration::from_secs(2));
    group.heartbeat();
    group.write(10);
    group.pass(1);
    assert_eq!(group.updates, 1);
    group.step(3, fetched);
    assert!(group.has_caught_up());
}

#[test]
fn a_leader_pauses_after_a_failed_snapshot_and_then_offers_one() {
    let mut group = Group::<false>::new();
    group.is_disk_full = true;
    let pause = Duration::ZERO;
    group.step(3, Input::LoseState { pause });
    group.pass(0);
    group.is_disk_full = false;
    group.pass(4);
    assert_eq!((group.snapshots, group.fetches.len()), (1, 0));
    group.pass(1);
    assert_eq!((group.snapshots, group.fetches.len()), (2, 1));
}

#[test]
fn an_own_snapshot_that_ends_while_the_leader_s_is_installed_is_ignored() {
    let mut group = Group::<false>::new();
    let own = meta(group.replica(3).applied());
    let (fetched, now) = (group.begin_fetch(), group.now);
    let follower = group.replica(3);
    follower.step(fetched, now);
    follower.step(Input::Advance, now);
    assert!(follower.raft().log().base().0 > own.index);
    let effects = follower.step(Input::SnapshotTaken(Ok(own)), now);
    assert!(
        effects
            .iter()
            .all(|effect| matches!(effect, Effect::Record(_)))
    );
    assert!(follower.raft().log().snapshot_for(NodeId(3)).is_none());
}

impl Group<true> {
    /// A partition of `saved_bytes` whose node 3 is silent, and has missed 20 entries.
    fn restarting(saved_bytes: u64) -> Self {
        let mut group = Self::new();
        (group.saved_bytes, group.link) = (saved_bytes, Link::Nothing);
        group.pass(2);
        group.write(20);
        group.pass(30);
        group
    }
}

#[test]
fn a_replica_of_a_large_partition_needs_no_snapshot_after_a_restart() {
    let mut group = Group::restarting(100_000);
    group.step(1, Input::LogHeld { log_bytes: 250_000 });
    // It responds again, but is still far behind at the next save.
    group.link = Link::NoEntries;
    group.pass(1);
    group.write(5);
    assert!(group.has_caught_up());
    group.pass(1);
    assert_eq!((group.snapshots, group.log_bytes()), (0, 0));
}

#[test]
fn a_new_leader_keeps_the_log_for_a_voter_that_it_has_never_heard() {
    let mut group = Group::<true>::new();
    (group.saved_bytes, group.link) = (100_000, Link::Nothing);
    group.step(1, Input::Transfer(NodeId(2)));
    group.step(2, Input::Transfer(NodeId(1)));
    let now = group.now;
    assert_eq!(group.replica(1).progress(now)[&NodeId(3)].matched, Index(0));
    group.write(20);
    assert!(group.log_bytes() > 19_000);
}

#[test]
fn the_log_for_a_silent_voter_is_bounded() {
    let is_kept = |saved_bytes, event: fn(&mut Group<true>)| {
        let mut group = Group::restarting(saved_bytes);
        event(&mut group);
        group.pass(1);
        group.log_bytes() > 0
    };
    assert!(is_kept(30_000, |group| group.pass(590)));
    assert!(!is_kept(30_000, |group| group.pass(600)));
    assert!(!is_kept(30_000, |group| group.write(15)), "as the copy");
    assert!(!is_kept(30_000, |group| {
        group.replica(1).set_disk_low(true);
    }));
    let long = |group: &mut Group<true>| group.step(1, Input::LogHeld { log_bytes: 130_000 });
    assert!(is_kept(40_000, long) && !is_kept(30_000, long));
    assert!(!is_kept(1 << 40, |group| {
        group.step(1, Input::LogHeld { log_bytes: 260_000 });
    }));
    let mut small = Group::<true>::new();
    (small.saved_bytes, small.link) = (4_000, Link::Nothing);
    small.pass(2);
    small.write(2);
    assert_eq!(small.log_bytes(), 0);
}

#[test]
fn a_snapshot_waits_for_its_turn_and_is_removed_as_soon_as_it_is_delivered() {
    let mut group = Group::restarting(0);
    let demand = |group: &mut Group<true>| {
        let now = group.now;
        let demand = group.replica(1).snapshot_demand(now);
        demand.map(|demand| (demand.follower, demand.has_file))
    };
    assert_eq!(demand(&mut group), None);
    group.replica(1).set_snapshot_turn(false);
    assert!(!group.has_caught_up());
    assert_eq!(demand(&mut group), Some((Some(NodeId(3)), false)));
    for snapshots in 1..=2 {
        group.step(1, Input::WithdrawSnapshot);
        assert_eq!(demand(&mut group), Some((Some(NodeId(3)), false)));
        group.replica(1).set_snapshot_turn(true);
        group.pass(0);
        assert_eq!(group.snapshots, snapshots);
    }
    let (by, index) = (NodeId(3), group.replica(1).applied().0);
    group.step(1, Input::SnapshotRequested { by, index });
    group.pass(0);
    assert_eq!(demand(&mut group), Some((Some(by), true)));
    let (message, is_here) = (group.fetches.remove(0), true);
    group.step(3, Input::SnapshotFetched { message, is_here });
    assert!(group.has_caught_up());
    assert_eq!(demand(&mut group), None);
}

#[test]
fn a_snapshot_stays_while_the_follower_that_fetches_it_is_briefly_silent() {
    let mut group = Group::<true>::restarting(0);
    assert!(!group.has_caught_up());
    let (by, index) = (NodeId(3), group.replica(1).applied().0);
    group.step(1, Input::SnapshotRequested { by, index });
    group.link = Link::Nothing;
    for _ in 0..5 {
        group.pass(1);
    }
    let now = group.now;
    let demand = group.replica(1).snapshot_demand(now);
    assert!(demand.is_some_and(|demand| demand.has_file));
}
