//! Consumer groups by Kafka's classic protocol: a pure state machine. The members agree on a
//! generation, their leader assigns partitions to them, and heartbeats show who is alive.
//!
//! A generation begins with a rebalance: all members join again (`Joining`), the leader sends the
//! assignment (`Assigning`), then the group is `Stable`. Answers to joining members wait until all
//! have joined, so each request has a [`Ticket`], and a later step may answer it.
//!
//! [`consumer`] has the newer protocol, with `assignors`. All members of a group use the same one.
//!
//! Members are replicated (`saved`), so a change of the coordinator causes no rebalance. A member
//! must learn a generation or an assignment only after it is saved: otherwise the next coordinator
//! could accept commits from the previous owner of its partitions.
//!
//! [`shares`] divides the groups among brokers. `describe` has the read-only view.
//! Times are monotonic milliseconds.

mod assignors;
pub mod consumer;
mod describe;
mod membership;
mod saved;
pub mod shares;
#[cfg(test)]
mod tests;

pub use describe::{GroupInfo, GroupSummary, MemberInfo};
pub use saved::{Change, SavedGroups};

use crate::ErrorCode;
use crate::topics::{exceeds_share, of_same_stack, stack_of};
use bytes::Bytes;
use consumer::TimedGroup;
use std::collections::{BTreeMap, BTreeSet};

/// Protocols of one member. Clients have a few, and each is compared with those of all members.
const PROTOCOLS_MAX: usize = 32;

/// Identifies a waiting request.
pub type Ticket = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// An empty group waits this long for more members before its first generation.
    pub initial_delay_ms: u64,
    pub session_ms_min: u64,
    pub session_ms_max: u64,
    pub groups_max: usize,
    /// Maximum number of members of a group, with those that were only given an id.
    pub members_max: usize,
    /// What a member says about itself, with its assignment, bytes.
    pub member_bytes_max: usize,
    /// The same for all members of a group. They must fit into one log entry.
    pub group_bytes_max: usize,
    /// The same for all members of all groups of a share, bytes.
    pub bytes_max: usize,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            initial_delay_ms: 500,
            session_ms_min: 1_000,
            session_ms_max: 1_800_000,
            groups_max: 4_000,
            members_max: 1_000,
            member_bytes_max: 1 << 20,
            group_bytes_max: 4 << 20,
            bytes_max: 48 << 20,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Join {
    pub group: String,
    /// Empty for a new member.
    pub member_id: String,
    /// Name of a static member, which keeps its partitions when it restarts.
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub session_ms: u64,
    /// 0 for the time of the session.
    pub rebalance_ms: u64,
    pub protocol_type: String,
    /// Ways to assign partitions, best first, with metadata for the group's leader.
    pub protocols: Vec<(String, Bytes)>,
    /// True if a new member joins in two steps, and first learns its id. Then a lost answer leaves
    /// no member behind.
    pub knows_id_first: bool,
    /// Whether the client understands [`Joined::skips_assignment`].
    pub can_skip_assignment: bool,
}

/// Who sends a request, and from which generation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sender {
    pub group: String,
    pub member_id: String,
    pub instance_id: Option<String>,
    /// Negative for clients that assign partitions themselves.
    pub generation: i32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    pub generation: i32,
    pub protocol_type: String,
    pub protocol: String,
    pub leader: String,
    pub member_id: String,
    /// For the leader: id, instance id and metadata of each member.
    pub members: Vec<(String, Option<String>, Bytes)>,
    /// A static leader has restarted. It watches the topics of all members, but assigns nothing.
    pub skips_assignment: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synced {
    pub protocol_type: String,
    pub protocol: String,
    pub assignment: Bytes,
}

/// An answer to a request that had a ticket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Joined(Joined),
    /// Join again with this id.
    MemberIdRequired(String),
    Synced(Synced),
    Refused(ErrorCode),
}

/// Why a request to join is answered at once.
enum NotJoined {
    Refused(ErrorCode),
    MemberIdRequired(String),
}

/// Answers of one step, in order.
pub type Responses = Vec<(Ticket, Answer)>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// No members.
    #[default]
    Empty,
    /// Members join, until all have, or until the time limit.
    Joining {
        /// Not complete before this time.
        not_before: u64,
        until: u64,
    },
    /// The leader computes the assignment.
    Assigning {
        until: u64,
    },
    Stable,
}

#[derive(Debug)]
struct Member {
    instance_id: Option<String>,
    client_id: String,
    client_host: String,
    session_ms: u64,
    rebalance_ms: u64,
    protocols: Vec<(String, Bytes)>,
    assignment: Bytes,
    /// Leaves the group then, unless it is heard again or has a request waiting.
    expires_at: u64,
    joining: Option<Ticket>,
    syncing: Option<Ticket>,
}

#[derive(Debug, Default)]
struct Group {
    phase: Phase,
    generation: i32,
    protocol_type: String,
    protocol: String,
    leader: String,
    /// By id. Ids of one client are ordered by their age.
    members: BTreeMap<String, Member>,
    /// Ids that were given out, with the end of their time to join.
    invited: BTreeMap<String, u64>,
}

/// The groups that one broker coordinates.
#[derive(Debug)]
pub struct Groups {
    options: Options,
    groups: BTreeMap<String, Group>,
    /// The groups of the consumer protocol. Each has members.
    consumers: BTreeMap<String, TimedGroup>,
    /// The groups that may differ from their saved state.
    changed: BTreeSet<String>,
    /// For new member ids.
    ids: u64,
    /// Makes member ids of different coordinators different.
    incarnation: u64,
}

impl Groups {
    /// `incarnation` is different for each start of a coordinator.
    pub fn new(options: Options, incarnation: u64) -> Self {
        Groups {
            options,
            groups: BTreeMap::new(),
            consumers: BTreeMap::new(),
            changed: BTreeSet::new(),
            ids: 0,
            incarnation,
        }
    }

    /// A member joins, or joins again.
    pub fn join(&mut self, mut join: Join, ticket: Ticket, now: u64) -> Responses {
        if join.rebalance_ms == 0 {
            join.rebalance_ms = join.session_ms;
        }
        let mut answers = Vec::new();
        if let Err(reason) = self.try_join(join, ticket, now, &mut answers) {
            let answer = match reason {
                NotJoined::Refused(code) => Answer::Refused(code),
                NotJoined::MemberIdRequired(id) => Answer::MemberIdRequired(id),
            };
            answers.push((ticket, answer));
        }
        answers
    }

    fn try_join(
        &mut self,
        join: Join,
        ticket: Ticket,
        now: u64,
        answers: &mut Responses,
    ) -> Result<(), NotJoined> {
        let refuse = |code| Err(NotJoined::Refused(code));
        if join.group.is_empty() {
            return refuse(ErrorCode::InvalidGroupId);
        }
        let range = self.options.session_ms_min..=self.options.session_ms_max;
        if !range.contains(&join.session_ms) {
            return refuse(ErrorCode::InvalidSessionTimeout);
        }
        if join.protocols.len() > PROTOCOLS_MAX || self.consumers.contains_key(&join.group) {
            return refuse(ErrorCode::InconsistentGroupProtocol);
        }
        if !self.groups.contains_key(&join.group) {
            if !join.member_id.is_empty() {
                return refuse(ErrorCode::UnknownMemberId);
            }
            if self.is_full_for(&join.group) {
                return refuse(ErrorCode::CoordinatorNotAvailable);
            }
        }
        let before = self.groups.get(&join.group);
        let before = before.map_or(0, |group| group.bytes_of(&join));
        let added = self.check_bytes(&join.group, &[join.bytes()], before);
        added.map_err(NotJoined::Refused)?;
        let new_id = self.new_id(&join.client_id);
        let name = join.group.clone();
        let group = self.groups.entry(name.clone()).or_default();
        let waiting = group.count_waiting();
        let had_members = !group.members.is_empty();
        let result = group.join(join, new_id, ticket, now, &self.options, answers);
        group.progress(now, answers);
        group.check_step(waiting + usize::from(result.is_ok()), answers.len());
        if !group.members.is_empty() || had_members {
            self.changed.insert(name.clone());
        }
        self.forget_if_unused(&name);
        result
    }

    /// Changes that cannot be saved count, too: they stay after their group is gone.
    fn is_full_for(&self, name: &str) -> bool {
        let count = self.groups.len() + self.consumers.len();
        let limit = self.options.groups_max;
        let own = of_same_stack(&self.groups, name).zip(of_same_stack(&self.consumers, name));
        let exceeds = own.is_some_and(|(classic, consumers)| {
            let own = classic.map(|_| 1).chain(consumers.map(|_| 1));
            exceeds_share(own, 1, count, limit)
        });
        exceeds || count.max(self.changed.len()) >= limit
    }

    fn new_id(&mut self, client_id: &str) -> String {
        self.ids += 1;
        let name = if client_id.is_empty() {
            "member"
        } else {
            client_id
        };
        format!("{name:.120}-{:016x}-{:08x}", self.incarnation, self.ids)
    }

    /// Checks the limits for additions to members, instead of `before` bytes.
    fn check_bytes(&self, group: &str, added: &[usize], before: usize) -> Result<(), ErrorCode> {
        if added
            .iter()
            .any(|bytes| *bytes > self.options.member_bytes_max)
        {
            return Err(ErrorCode::MessageTooLarge);
        }
        let added: usize = added.iter().sum();
        if added <= before {
            return Ok(());
        }
        let classic = self
            .groups
            .iter()
            .map(|(name, group)| (name, group.bytes()));
        let consumers = self
            .consumers
            .iter()
            .map(|(name, group)| (name, group.state.bytes()));
        let stack = stack_of(group);
        let mut held = 0;
        let mut own = 0;
        for (name, bytes) in classic.chain(consumers) {
            if name == group && bytes - before + added > self.options.group_bytes_max {
                return Err(ErrorCode::GroupMaxSizeReached);
            }
            held += name.len() + bytes;
            if stack_of(name) == stack {
                own += name.len() + bytes;
            }
        }

        let growth = added - before;
        let limit = self.options.bytes_max;
        let exceeds = stack.is_some() && exceeds_share([own].into_iter(), growth, held, limit);
        if exceeds || held + growth > limit {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        Ok(())
    }

    fn forget_if_unused(&mut self, name: &str) {
        if self.groups.get(name).is_some_and(Group::is_unused) {
            self.groups.remove(name);
        }
    }

    /// A member asks for its partitions; the leader of the group brings those of all.
    pub fn sync(
        &mut self,
        sender: &Sender,
        assignments: Vec<(String, Bytes)>,
        ticket: Ticket,
        now: u64,
    ) -> Responses {
        let mut answers = Vec::new();
        let bytes: Vec<usize> = assignments
            .iter()
            .map(|(_, assignment)| assignment.len())
            .collect();
        let checked = self.check_bytes(&sender.group, &bytes, 0);
        let group = match checked.and_then(|()| self.member_of(sender)) {
            Ok(group) => group,
            Err(code) => return vec![(ticket, Answer::Refused(code))],
        };
        group.touch(&sender.member_id, now);
        let waiting = group.count_waiting();
        let phase = group.phase;
        group.sync(&sender.member_id, assignments, ticket, now, &mut answers);
        group.check_step(waiting + 1, answers.len());
        if group.phase != phase {
            self.changed.insert(sender.group.clone());
        }
        answers
    }

    pub fn heartbeat(&mut self, sender: &Sender, now: u64) -> Result<(), ErrorCode> {
        let group = self.member_of(sender)?;
        group.touch(&sender.member_id, now);
        match group.phase {
            Phase::Joining { .. } => Err(ErrorCode::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// Removes a member. Its partitions go to others at once. A static member may leave by its
    /// instance id alone.
    pub fn leave(&mut self, sender: &Sender, now: u64) -> (Result<(), ErrorCode>, Responses) {
        let mut answers = Vec::new();
        if let Some(group) = self.consumers.get_mut(&sender.group) {
            let result = group.evict(sender);
            if group.state.members.is_empty() {
                self.consumers.remove(&sender.group);
            }
            self.changed.insert(sender.group.clone());
            return (result, answers);
        }
        let Some(group) = self.groups.get_mut(&sender.group) else {
            return (Err(ErrorCode::UnknownMemberId), answers);
        };
        let waiting = group.count_waiting();
        let result = group.leave(sender, now, &mut answers);
        group.progress(now, &mut answers);
        group.check_step(waiting, answers.len());
        self.changed.insert(sender.group.clone());
        self.forget_if_unused(&sender.group);
        (result, answers)
    }

    /// Whether the sender may commit offsets now.
    pub fn check_commit(&mut self, sender: &Sender, now: u64) -> Result<(), ErrorCode> {
        if let Some(group) = self.consumer_group(&sender.group) {
            return group.check_commit(sender);
        }
        let is_simple = sender.generation < 0 && sender.member_id.is_empty();
        let Some(group) = self.groups.get(&sender.group) else {
            return if is_simple {
                Ok(())
            } else {
                Err(ErrorCode::IllegalGeneration)
            };
        };
        if is_simple && group.members.is_empty() {
            return Ok(());
        }
        let group = self.member_of(sender)?;
        group.touch(&sender.member_id, now);
        match group.phase {
            Phase::Assigning { .. } => Err(ErrorCode::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// Removes members that were silent too long, and ends rebalances. Call it at
    /// [`Groups::next_deadline`].
    pub fn tick(&mut self, now: u64) -> Responses {
        let mut answers = Vec::new();
        for (name, group) in &mut self.groups {
            let before = (group.phase, group.members.len());
            let requests = group.count_waiting() + answers.len();
            group.expire(now, &mut answers);
            group.progress(now, &mut answers);
            group.check_step(requests, answers.len());
            if before != (group.phase, group.members.len()) {
                self.changed.insert(name.clone());
            }
        }
        self.consumers.retain(|name, group| {
            if group.expire(now) {
                self.changed.insert(name.clone());
            }
            !group.state.members.is_empty()
        });
        self.groups.retain(|_, group| !group.is_unused());
        answers
    }

    pub fn next_deadline(&self) -> Option<u64> {
        let consumers = self
            .consumers
            .values()
            .filter_map(TimedGroup::next_deadline);
        self.groups
            .values()
            .filter_map(Group::next_deadline)
            .chain(consumers)
            .min()
    }

    /// Forgets a group without members. `Err` if it has members.
    pub fn remove(&mut self, group: &str) -> Result<(), ErrorCode> {
        match self.groups.get(group) {
            _ if self.consumers.contains_key(group) => Err(ErrorCode::NonEmptyGroup),
            Some(group) if !group.members.is_empty() => Err(ErrorCode::NonEmptyGroup),
            _ => {
                self.groups.remove(group);
                Ok(())
            }
        }
    }

    /// The group, if the sender is a member of its current generation.
    fn member_of(&mut self, sender: &Sender) -> Result<&mut Group, ErrorCode> {
        let unknown = ErrorCode::UnknownMemberId;
        let group = self.groups.get_mut(&sender.group).ok_or(unknown)?;
        group.check_instance(&sender.member_id, sender.instance_id.as_deref())?;
        if !group.members.contains_key(&sender.member_id) {
            return Err(unknown);
        }
        if group.generation != sender.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        Ok(group)
    }
}
