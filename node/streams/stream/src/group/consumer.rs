//! Groups of Kafka's consumer protocol (KIP-848): the coordinator assigns the partitions, and
//! members send only heartbeats.
//!
//! Each change of members, subscriptions or topics raises the group's epoch, and gives each member
//! a target. A member first gives up what is not in its target. Then it gets the group's epoch, and
//! each partition of its target as soon as nobody else has it. All other partitions are read on.

#[cfg(test)]
mod tests;

use super::assignors::{RANGE, UNIFORM, assign};
use super::membership::MEMBER_BYTES;
use super::{Groups, Sender};
use crate::ErrorCode;
use crate::topics::{Refusal, TopicId, refuse};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

/// How long a member may be silent, as in Kafka.
pub const SESSION_MS: u64 = 45_000;
/// Pause between heartbeats, and the same while a member waits for partitions.
pub const INTERVAL_MS: i32 = 3_000;
const WAITING_INTERVAL_MS: i32 = 500;
const ID_BYTES_MAX: usize = 512;
/// Memory of a topic's name besides its text, roughly.
const NAME_BYTES: usize = 32;

/// Epochs in a request that have a meaning of their own.
pub const JOIN: i32 = 0;
pub const LEAVE: i32 = -1;
/// A static member stops, and keeps its partitions for a session.
pub const RESTART: i32 = -2;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct PartitionId {
    /// See [`TopicId::created`].
    #[prost(uint64, tag = "1")]
    pub topic: u64,
    #[prost(int32, tag = "2")]
    pub partition: i32,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct TopicShape {
    /// See [`TopicId::created`].
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(int32, tag = "2")]
    pub partitions: i32,
}

/// Finds a topic by its name.
pub type FindTopic<'a> = &'a dyn Fn(&str) -> Option<TopicShape>;

/// A request. `None` means: as before.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat {
    /// Its generation is the epoch of the member.
    pub sender: Sender,
    pub client_id: String,
    pub client_host: String,
    pub rack: Option<String>,
    pub rebalance_ms: Option<u64>,
    pub names: Option<Vec<String>>,
    /// A regular expression for further topics; empty for none.
    pub pattern: Option<String>,
    /// The topics that match the member's pattern now, and that it may read.
    pub matched: Vec<String>,
    pub assignor: Option<String>,
    pub owned: Option<BTreeSet<PartitionId>>,
}

/// The answer to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assigned {
    pub member_id: String,
    pub epoch: i32,
    pub interval_ms: i32,
    /// None for a member that has left.
    pub topics: Option<Vec<TopicPartitions>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPartitions {
    pub id: TopicId,
    pub name: String,
    pub partitions: Vec<i32>,
}

/// The replicated part of a group.
#[derive(Clone, PartialEq, Message)]
pub struct ConsumerGroup {
    #[prost(int32, tag = "1")]
    pub epoch: i32,
    /// The subscribed topics when the targets were computed.
    #[prost(btree_map = "string, message", tag = "2")]
    pub topics: BTreeMap<String, TopicShape>,
    #[prost(btree_map = "string, message", tag = "3")]
    pub members: BTreeMap<String, Consumer>,
}

/// A member. Its lists of partitions ascend.
#[derive(Clone, PartialEq, Message)]
pub struct Consumer {
    #[prost(int32, tag = "1")]
    pub epoch: i32,
    /// The epoch that the client still has if an answer was lost.
    #[prost(int32, tag = "2")]
    previous_epoch: i32,
    #[prost(string, optional, tag = "3")]
    pub instance_id: Option<String>,
    #[prost(string, optional, tag = "4")]
    pub rack: Option<String>,
    #[prost(string, tag = "5")]
    pub client_id: String,
    #[prost(string, tag = "6")]
    pub client_host: String,
    /// Time to give up partitions.
    #[prost(uint64, tag = "7")]
    rebalance_ms: u64,
    #[prost(string, repeated, tag = "8")]
    pub names: Vec<String>,
    #[prost(string, tag = "9")]
    pub pattern: String,
    #[prost(string, repeated, tag = "10")]
    matched: Vec<String>,
    #[prost(string, optional, tag = "11")]
    assignor: Option<String>,
    #[prost(message, repeated, tag = "12")]
    pub target: Vec<PartitionId>,
    #[prost(message, repeated, tag = "13")]
    pub assigned: Vec<PartitionId>,
    /// Not assigned any more, but the member may still read them.
    #[prost(message, repeated, tag = "14")]
    revoking: Vec<PartitionId>,
}

#[derive(Debug, Default)]
pub(super) struct TimedGroup {
    pub(super) state: ConsumerGroup,
    /// When each member is removed.
    deadlines: BTreeMap<String, Deadlines>,
}

#[derive(Debug, Default)]
struct Deadlines {
    session: u64,
    revocation: Option<u64>,
}

impl Groups {
    /// Answers a heartbeat. The member may learn the answer only after the group is saved.
    pub fn consumer_heartbeat(
        &mut self,
        mut request: Heartbeat,
        find: FindTopic<'_>,
        now: u64,
    ) -> Result<Assigned, Refusal> {
        request.check()?;
        let (name, epoch) = (request.sender.group.clone(), request.sender.generation);
        if self.groups.contains_key(&name) {
            let message = format!(
                "group {name} has members with group.protocol=classic: stop all of them first, or use that protocol"
            );
            return refuse(ErrorCode::GroupIdNotFound, message);
        }
        if request.sender.member_id.is_empty() {
            request.sender.member_id = self.new_id(&request.client_id);
        }
        let none = ConsumerGroup::default();
        let known = self
            .consumer_group(&name)
            .unwrap_or(&none)
            .identify(&request)?;
        let old = known.map(|(_, member)| member);
        let (member, before) = (request.update(old), old.map_or(0, Consumer::bytes));
        if epoch >= JOIN && member.bytes() > before {
            self.check_room(&name, member.bytes(), before)
                .or_else(|code| {
                    let hint = "use fewer members, groups or topics";
                    refuse(
                        code,
                        format!("group {name} cannot accept this member: {hint}"),
                    )
                })?;
        }
        let old_id = known.map(|(id, _)| id.clone());
        let group = self.consumers.entry(name.clone()).or_default();
        if group.step(&request, old_id, member, find, now) {
            group.check_invariants();
            self.changed.insert(name.clone());
        }
        let answer = group.state.answer(request.sender);
        if group.state.members.is_empty() {
            self.consumers.remove(&name);
        }
        Ok(answer)
    }

    pub fn consumer_group(&self, name: &str) -> Option<&ConsumerGroup> {
        self.consumers.get(name).map(|group| &group.state)
    }

    /// `before` is zero for a new member.
    fn check_room(&self, name: &str, bytes: usize, before: usize) -> Result<(), ErrorCode> {
        match self.consumer_group(name) {
            None if self.is_full_for(name) => Err(ErrorCode::CoordinatorNotAvailable),
            Some(group) if before == 0 && group.members.len() >= self.options.members_max => {
                Err(ErrorCode::GroupMaxSizeReached)
            }
            _ => self.check_bytes(name, &[bytes], before),
        }
    }
}

impl Heartbeat {
    fn check(&self) -> Result<(), Refusal> {
        let Sender {
            group,
            member_id,
            instance_id,
            generation: epoch,
        } = &self.sender;
        if let Some(name) = self
            .assignor
            .as_deref()
            .filter(|name| ![UNIFORM, RANGE].contains(name))
        {
            let message = format!("there is no assignor {name}: use {UNIFORM} or {RANGE}");
            return refuse(ErrorCode::UnsupportedAssignor, message);
        }
        let has_topics = self.names.is_some() || self.pattern.is_some();
        let problem = match *epoch {
            _ if group.is_empty() => "the group id is empty",
            _ if member_id.len() > ID_BYTES_MAX => "the member id is too long",
            JOIN if self.rebalance_ms.is_none() => "a new member needs a rebalance timeout",
            JOIN if !has_topics => "a new member needs topics or a pattern",
            JOIN => return Ok(()),
            _ if member_id.is_empty() => "the member id is empty",
            RESTART if instance_id.is_none() => "the member epoch -2 needs an instance id",
            ..RESTART => "the member epoch is below -2",
            _ => return Ok(()),
        };
        refuse(ErrorCode::InvalidRequest, problem.to_owned())
    }

    /// The member with what this request says about it.
    fn update(&self, old: Option<&Consumer>) -> Consumer {
        let mut member = old.cloned().unwrap_or_default();
        if self.sender.generation < JOIN {
            return member;
        }
        if self.sender.generation == JOIN {
            member = Consumer {
                instance_id: self.sender.instance_id.clone(),
                client_id: self.client_id.clone(),
                client_host: self.client_host.clone(),
                target: member.target,
                ..Consumer::default()
            };
        }
        Consumer {
            rack: self.rack.clone().or(member.rack),
            rebalance_ms: self.rebalance_ms.unwrap_or(member.rebalance_ms),
            names: self.names.clone().unwrap_or(member.names),
            pattern: self.pattern.clone().unwrap_or(member.pattern),
            matched: self.matched.clone(),
            assignor: self.assignor.clone().or(member.assignor),
            ..member
        }
    }
}

impl TimedGroup {
    pub(super) fn load(state: ConsumerGroup, now: u64) -> TimedGroup {
        let mut deadlines: BTreeMap<String, Deadlines> = BTreeMap::new();
        for (id, member) in &state.members {
            deadlines.entry(id.clone()).or_default().renew(member, now);
        }
        let group = TimedGroup { state, deadlines };
        group.check_invariants();
        group
    }

    /// Puts `member` in the place of `old_id`. Returns whether the replicated state has changed.
    fn step(
        &mut self,
        request: &Heartbeat,
        old_id: Option<String>,
        member: Consumer,
        find: FindTopic<'_>,
        now: u64,
    ) -> bool {
        let id = &request.sender.member_id;
        if request.sender.generation == LEAVE {
            self.remove(std::slice::from_ref(id));
            return true;
        }
        let (state, old_id) = (&mut self.state, old_id.as_ref().unwrap_or(id));
        let old = state.members.remove(old_id);
        let mut deadlines = self.deadlines.remove(old_id).unwrap_or_default();
        let topics = member.subscribed();
        let is_same =
            |old: &Consumer| old.subscribed() == topics && old.assignor == member.assignor;
        let is_current = old.as_ref().is_some_and(is_same)
            && topics
                .iter()
                .all(|name| find(name).as_ref() == state.topics.get(*name));
        state.members.insert(id.clone(), member);
        if !is_current {
            state.begin_epoch(find);
        }
        let mut member = state.members.remove(id).expect("it was inserted");
        state.reconcile(&mut member, request);
        if old.as_ref().is_none_or(|old| old.epoch != member.epoch) {
            deadlines.revocation = None;
        }
        deadlines.renew(&member, now);
        let is_changed = !is_current || old_id != id || old.as_ref() != Some(&member);
        state.members.insert(id.clone(), member);
        self.deadlines.insert(id.clone(), deadlines);
        is_changed
    }

    /// Removes members that were silent or kept partitions too long. False if there are none.
    pub(super) fn expire(&mut self, now: u64) -> bool {
        let late = self
            .deadlines
            .iter()
            .filter(|(_, deadlines)| deadlines.next() <= now);
        let late: Vec<String> = late.map(|(id, _)| id.clone()).collect();
        if !late.is_empty() {
            self.remove(&late);
        }
        !late.is_empty()
    }

    /// An administrator removes a member, by its id or its instance id.
    pub(super) fn evict(&mut self, sender: &Sender) -> Result<(), ErrorCode> {
        let found = match sender.member_id.as_str() {
            "" => self.state.instance(sender),
            id => self.state.members.get_key_value(id),
        };
        let id = found.ok_or(ErrorCode::UnknownMemberId)?.0.clone();
        self.remove(&[id]);
        Ok(())
    }

    fn remove(&mut self, ids: &[String]) {
        for id in ids {
            self.state.members.remove(id);
            self.deadlines.remove(id);
        }
        let topics = self.state.topics.clone();
        self.state.begin_epoch(&|name| topics.get(name).copied());
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.deadlines.values().map(Deadlines::next).min()
    }

    fn check_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        assert!(self.state.members.keys().eq(self.deadlines.keys()));
        let (mut held, mut targets) = (BTreeSet::new(), BTreeSet::new());
        for member in self.state.members.values() {
            assert!(
                member.held().all(|id| held.insert(id)),
                "two members read one partition"
            );
            assert!(member.target.is_sorted() && member.target.iter().all(|id| targets.insert(id)));
            assert!(member.epoch <= self.state.epoch);
            // The end of a revocation must raise its epoch: that fences its late commits.
            assert!(member.revoking.is_empty() || member.epoch < self.state.epoch);
        }
        let topics = self.state.topics.values();
        assert_eq!(
            targets.len(),
            topics.map(|topic| topic.partitions as usize).sum::<usize>()
        );
    }
}

impl Deadlines {
    fn renew(&mut self, member: &Consumer, now: u64) {
        self.session = now + SESSION_MS;
        let revocation = self.revocation.unwrap_or(now + member.rebalance_ms);
        self.revocation = (!member.revoking.is_empty()).then_some(revocation);
    }

    fn next(&self) -> u64 {
        self.session.min(self.revocation.unwrap_or(u64::MAX))
    }
}

impl ConsumerGroup {
    /// Kafka's name of the state.
    pub fn state(&self) -> &'static str {
        let is_done =
            |member: &Consumer| member.epoch == self.epoch && member.assigned == member.target;
        if self.members.values().all(is_done) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    /// The assignor that most members ask for.
    pub fn assignor(&self) -> &'static str {
        let wanted = || {
            self.members
                .values()
                .filter_map(|member| member.assignor.as_deref())
        };
        let votes = |name| wanted().filter(|wanted| *wanted == name).count();
        if votes(RANGE) > votes(UNIFORM) {
            RANGE
        } else {
            UNIFORM
        }
    }

    /// Groups one of the lists of a member by topic.
    pub fn by_topic(&self, ids: &[PartitionId]) -> Vec<TopicPartitions> {
        let topics = self.topics.iter().filter_map(|(name, topic)| {
            let later = ids[ids.partition_point(|id| id.topic < topic.id)..].iter();
            let own = later.take_while(|id| id.topic == topic.id);
            let partitions: Vec<i32> = own.map(|id| id.partition).collect();
            (!partitions.is_empty()).then(|| TopicPartitions {
                id: TopicId::new(name, topic.id),
                name: name.clone(),
                partitions,
            })
        });
        topics.collect()
    }

    pub(super) fn check_commit(&self, sender: &Sender) -> Result<(), ErrorCode> {
        match self.members.get(&sender.member_id) {
            None => Err(ErrorCode::UnknownMemberId),
            Some(member) if member.epoch == sender.generation && member.epoch > JOIN => Ok(()),
            Some(_) => Err(ErrorCode::StaleMemberEpoch),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        let partitions = |member: &Consumer| {
            (member.target.len() + member.held().count()) * size_of::<PartitionId>()
        };
        let members = self.members.iter();
        members
            .map(|(id, member)| id.len() + member.bytes() + partitions(member))
            .sum()
    }

    fn instance(&self, sender: &Sender) -> Option<(&String, &Consumer)> {
        sender.instance_id.as_ref()?;
        self.members
            .iter()
            .find(|(_, member)| member.instance_id == sender.instance_id)
    }

    /// The member that the sender is or replaces; none for a new one.
    fn identify(&self, request: &Heartbeat) -> Result<Option<(&String, &Consumer)>, Refusal> {
        let (id, epoch) = (&request.sender.member_id, request.sender.generation);
        let known = self.members.get_key_value(id);
        if let Some((other, member)) = self
            .instance(&request.sender)
            .filter(|(other, _)| *other != id)
        {
            let code = match epoch {
                JOIN if member.epoch == RESTART && known.is_none() => {
                    return Ok(Some((other, member)));
                }
                JOIN => ErrorCode::UnreleasedInstanceId,
                _ => ErrorCode::FencedInstanceId,
            };
            return refuse(
                code,
                format!(
                    "member {other} has this group.instance.id: stop it, or wait for its session \
                     to expire"
                ),
            );
        }
        match known {
            None if epoch != JOIN => refuse(
                ErrorCode::UnknownMemberId,
                format!("the group has no member {id}"),
            ),
            Some((_, member))
                if epoch > JOIN && ![member.epoch, member.previous_epoch].contains(&epoch) =>
            {
                refuse(
                    ErrorCode::FencedMemberEpoch,
                    format!("member {id} has the epoch {}, not {epoch}", member.epoch),
                )
            }
            known => Ok(known),
        }
    }

    fn begin_epoch(&mut self, find: FindTopic<'_>) {
        self.epoch = self.epoch.saturating_add(1);
        let names = BTreeSet::from_iter(self.members.values().flat_map(Consumer::subscribed));
        let topics = names
            .into_iter()
            .filter_map(|name| Some((name.to_owned(), find(name)?)));
        self.topics = topics.collect();
        assign(self);
    }

    /// Moves a member towards its target. `self` has only the other members.
    fn reconcile(&self, member: &mut Consumer, request: &Heartbeat) {
        if request.sender.generation == RESTART {
            (member.epoch, member.previous_epoch) = (RESTART, RESTART);
            // Its target keeps the partitions for it.
            (member.assigned, member.revoking) = (Vec::new(), Vec::new());
            return;
        }
        let may_own = |id: &PartitionId| {
            request
                .owned
                .as_ref()
                .is_none_or(|owned| owned.contains(id))
        };
        if member.revoking.iter().any(may_own) {
            return;
        }
        let has_released = !member.revoking.is_empty();
        let is_lost = |id: &mut PartitionId| member.target.binary_search(id).is_err();
        member.revoking = member.assigned.extract_if(.., is_lost).collect();
        let epoch = if member.revoking.iter().any(may_own) {
            member.epoch.saturating_add(has_released.into())
        } else {
            member.revoking.clear();
            if member.assigned != member.target {
                let taken = BTreeSet::from_iter(self.members.values().flat_map(Consumer::held));
                member.assigned = member
                    .target
                    .iter()
                    .filter(|id| !taken.contains(id))
                    .copied()
                    .collect();
            }
            self.epoch
        };
        if epoch != member.epoch {
            (member.epoch, member.previous_epoch) = (epoch, request.sender.generation);
        }
    }

    fn answer(&self, sender: Sender) -> Assigned {
        let member = self
            .members
            .get(&sender.member_id)
            .filter(|_| sender.generation >= JOIN);
        let is_waiting = member.is_some_and(|member| member.assigned != member.target);
        Assigned {
            epoch: member.map_or(sender.generation, |member| member.epoch),
            interval_ms: if is_waiting {
                WAITING_INTERVAL_MS
            } else {
                INTERVAL_MS
            },
            topics: member.map(|member| self.by_topic(&member.assigned)),
            member_id: sender.member_id,
        }
    }
}

impl Consumer {
    pub(super) fn subscribed(&self) -> BTreeSet<&str> {
        self.names
            .iter()
            .chain(&self.matched)
            .map(String::as_str)
            .collect()
    }

    /// The partitions that no other member may get.
    fn held(&self) -> impl Iterator<Item = &PartitionId> {
        self.assigned.iter().chain(&self.revoking)
    }

    /// Memory of what the member says about itself.
    fn bytes(&self) -> usize {
        let texts = [&self.client_id, &self.client_host, &self.pattern].into_iter();
        let texts = texts.chain(&self.instance_id).chain(&self.rack);
        let texts = texts.chain(&self.names).chain(&self.matched);
        MEMBER_BYTES + texts.map(|text| NAME_BYTES + text.len()).sum::<usize>()
    }
}
