//! The transitions of one group.

use super::{
    Answer, Group, Join, Joined, Member, NotJoined, Options, Phase, Responses, Sender, Synced,
    Ticket,
};
use crate::ErrorCode;
use bytes::{Buf, Bytes};
use std::collections::{BTreeMap, BTreeSet};

/// Memory of a member besides its texts and data, bytes. Roughly.
pub(super) const MEMBER_BYTES: usize = 512;
/// The same for one of its protocols.
const PROTOCOL_BYTES: usize = 64;

impl Join {
    /// Memory that the member will need, bytes.
    pub(super) fn bytes(&self) -> usize {
        let texts = self.client_id.len() + self.client_host.len() + self.protocol_type.len();
        let instance = self.instance_id.as_ref().map_or(0, String::len);
        MEMBER_BYTES + texts + instance + protocol_bytes(&self.protocols)
    }
}

fn protocol_bytes(protocols: &[(String, Bytes)]) -> usize {
    let bytes = |(name, data): &(String, Bytes)| PROTOCOL_BYTES + name.len() + data.len();
    protocols.iter().map(bytes).sum()
}

/// The topics in the metadata of a consumer. All its versions begin with them.
pub(super) fn subscribed_topics(mut metadata: Bytes) -> Option<BTreeSet<Bytes>> {
    let _version = metadata.try_get_i16().ok()?;
    let mut topics = BTreeSet::new();
    for _ in 0..metadata.try_get_i32().ok()? {
        let length = usize::from(metadata.try_get_u16().ok()?);
        topics.insert((length <= metadata.len()).then(|| metadata.split_to(length))?);
    }
    Some(topics)
}

impl Member {
    fn bytes(&self) -> usize {
        let texts = self.client_id.len() + self.client_host.len();
        let instance = self.instance_id.as_ref().map_or(0, String::len);
        MEMBER_BYTES + texts + instance + protocol_bytes(&self.protocols) + self.assignment.len()
    }

    fn new(join: Join, ticket: Ticket) -> Member {
        Member {
            instance_id: join.instance_id,
            client_id: join.client_id,
            client_host: join.client_host,
            session_ms: join.session_ms,
            rebalance_ms: join.rebalance_ms,
            protocols: join.protocols,
            assignment: Bytes::new(),
            expires_at: 0,
            joining: Some(ticket),
            syncing: None,
        }
    }

    /// Its metadata for a protocol; none if it does not support that.
    pub(super) fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        let found = self.protocols.iter().find(|(name, _)| name == protocol);
        found.map(|(_, data)| data)
    }

    fn supports(&self, protocol: &str) -> bool {
        self.metadata(protocol).is_some()
    }

    fn is_waiting(&self) -> bool {
        self.joining.is_some() || self.syncing.is_some()
    }

    /// Answers the waiting requests of a member.
    fn refuse(&mut self, code: ErrorCode, answers: &mut Responses) {
        let waiting = [self.joining.take(), self.syncing.take()];
        answers.extend(
            waiting
                .into_iter()
                .flatten()
                .map(|ticket| (ticket, Answer::Refused(code))),
        );
    }
}

impl Group {
    /// Memory of the group with all members, bytes.
    pub(super) fn bytes(&self) -> usize {
        let members = self
            .members
            .iter()
            .map(|(id, member)| id.len() + member.bytes());
        let invited = self.invited.keys().map(|id| id.len() + MEMBER_BYTES);
        let texts = self.protocol_type.len() + self.protocol.len() + self.leader.len();
        texts + members.chain(invited).sum::<usize>()
    }

    /// Memory of what `join` replaces, bytes. An assignment stays.
    pub(super) fn bytes_of(&self, join: &Join) -> usize {
        let id = self.id_of_instance(join.instance_id.as_deref());
        let member = self.members.get(id.as_ref().unwrap_or(&join.member_id));
        member.map_or(0, |member| member.bytes() - member.assignment.len())
    }

    pub(super) fn join(
        &mut self,
        join: Join,
        new_id: String,
        ticket: Ticket,
        now: u64,
        options: &Options,
        answers: &mut Responses,
    ) -> Result<(), NotJoined> {
        if !self.fits(&join) {
            return Err(NotJoined::Refused(ErrorCode::InconsistentGroupProtocol));
        }
        if !join.member_id.is_empty() && self.invited.remove(&join.member_id).is_none() {
            return self.join_again(join, ticket, now, answers);
        }
        let member_id = match join.member_id.as_str() {
            "" => new_id,
            invited => invited.to_owned(),
        };
        if let Some(old_id) = self.id_of_instance(join.instance_id.as_deref()) {
            self.replace_static(&old_id, member_id, join, ticket, now, answers);
            return Ok(());
        }
        if self.members.len() + self.invited.len() >= options.members_max {
            return Err(NotJoined::Refused(ErrorCode::GroupMaxSizeReached));
        }
        if join.member_id.is_empty() && join.instance_id.is_none() && join.knows_id_first {
            self.invited
                .insert(member_id.clone(), now + join.session_ms);
            return Err(NotJoined::MemberIdRequired(member_id));
        }
        if self.members.is_empty() {
            self.protocol_type = join.protocol_type.clone();
        }
        // Two members of one instance would both read its partitions.
        debug_assert_eq!(self.id_of_instance(join.instance_id.as_deref()), None);
        self.members.insert(member_id, Member::new(join, ticket));
        self.rebalance(now, options.initial_delay_ms, answers);
        Ok(())
    }

    /// Whether all members support one of the protocols.
    fn fits(&self, join: &Join) -> bool {
        let others = || {
            self.members
                .iter()
                .filter(|(id, _)| **id != join.member_id)
                .map(|(_, member)| member)
        };
        let is_common = |name: &str| others().all(|member| member.supports(name));
        let same_type = others().next().is_none() || self.protocol_type == join.protocol_type;
        same_type && join.protocols.iter().any(|(name, _)| is_common(name))
    }

    fn join_again(
        &mut self,
        join: Join,
        ticket: Ticket,
        now: u64,
        answers: &mut Responses,
    ) -> Result<(), NotJoined> {
        self.check_instance(&join.member_id, join.instance_id.as_deref())
            .map_err(NotJoined::Refused)?;
        let id = join.member_id.clone();
        let Some(member) = self.members.get_mut(&id) else {
            return Err(NotJoined::Refused(ErrorCode::UnknownMemberId));
        };
        let is_same = member.protocols == join.protocols;
        member.protocols = join.protocols;
        member.session_ms = join.session_ms;
        member.rebalance_ms = join.rebalance_ms;
        // A client that lost the connection asks again; the first request has no reader.
        member.refuse(ErrorCode::RebalanceInProgress, answers);
        let is_current = match self.phase {
            Phase::Assigning { .. } => is_same,
            // The leader joins again when it wants a new assignment.
            Phase::Stable => is_same && self.leader != id,
            Phase::Empty | Phase::Joining { .. } => false,
        };
        if is_current {
            self.touch(&id, now);
            answers.push((ticket, Answer::Joined(self.joined(&id))));
            return Ok(());
        }
        let member = self.members.get_mut(&id).expect("it is a member");
        member.joining = Some(ticket);
        self.rebalance(now, 0, answers);
        Ok(())
    }

    /// A static member has restarted. It gets a new id and keeps its partitions.
    fn replace_static(
        &mut self,
        old_id: &str,
        new_id: String,
        join: Join,
        ticket: Ticket,
        now: u64,
        answers: &mut Responses,
    ) {
        let mut old = self.members.remove(old_id).expect("the instance is known");
        old.refuse(ErrorCode::FencedInstanceId, answers);
        let can_skip_assignment = join.can_skip_assignment;
        let mut member = Member::new(join, ticket);
        // The rest of the metadata differs after each restart: it has the member's generation.
        let topics = |member: &Member| {
            member
                .metadata(&self.protocol)
                .cloned()
                .and_then(subscribed_topics)
        };
        let is_same = self.protocol_type != "consumer" || topics(&old) == topics(&member);
        member.assignment = old.assignment;
        self.members.insert(new_id.clone(), member);
        let is_stable =
            self.phase == Phase::Stable && is_same && self.choose_protocol() == self.protocol;
        self.touch(&new_id, now);
        let leader_before = self.leader.clone();
        if self.leader == old_id {
            self.leader.clone_from(&new_id);
        }
        if is_stable {
            self.members
                .get_mut(&new_id)
                .expect("it was inserted")
                .joining = None;
            let mut joined = self.joined(&new_id);
            if can_skip_assignment {
                joined.skips_assignment = self.leader == new_id;
            } else {
                // With the old leader's id in the answer, the member does not take itself for the
                // leader, whose assignment nobody would read now.
                joined.leader = leader_before;
                joined.members.clear();
            }
            answers.push((ticket, Answer::Joined(joined)));
        } else {
            self.rebalance(now, 0, answers);
        }
    }

    pub(super) fn sync(
        &mut self,
        id: &str,
        assignments: Vec<(String, Bytes)>,
        ticket: Ticket,
        now: u64,
        answers: &mut Responses,
    ) {
        let member = self.members.get_mut(id).expect("the caller checked it");
        match self.phase {
            Phase::Empty | Phase::Joining { .. } => {
                answers.push((ticket, Answer::Refused(ErrorCode::RebalanceInProgress)));
            }
            Phase::Stable => answers.push((ticket, Answer::Synced(self.synced(id)))),
            Phase::Assigning { .. } => {
                member.refuse(ErrorCode::RebalanceInProgress, answers);
                member.syncing = Some(ticket);
                if self.leader == id {
                    self.assign(assignments, now, answers);
                }
            }
        }
    }

    fn assign(&mut self, assignments: Vec<(String, Bytes)>, now: u64, answers: &mut Responses) {
        debug_assert!(matches!(self.phase, Phase::Assigning { .. }));
        for (id, assignment) in assignments {
            if let Some(member) = self.members.get_mut(&id) {
                member.assignment = assignment;
            }
        }
        self.phase = Phase::Stable;
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for id in ids {
            let synced = self.synced(&id);
            let member = self.members.get_mut(&id).expect("it is a member");
            if let Some(ticket) = member.syncing.take() {
                answers.push((ticket, Answer::Synced(synced)));
                self.touch(&id, now);
            }
        }
    }

    pub(super) fn leave(
        &mut self,
        sender: &Sender,
        now: u64,
        answers: &mut Responses,
    ) -> Result<(), ErrorCode> {
        let instance = sender.instance_id.as_deref();
        let id = match sender.member_id.as_str() {
            "" => self.id_of_instance(instance),
            id => Some(id.to_owned()),
        };
        let id = id.ok_or(ErrorCode::UnknownMemberId)?;
        if self.invited.remove(&id).is_some() {
            return Ok(());
        }
        self.check_instance(&id, instance)?;
        if self.members.contains_key(&id) {
            self.remove(|other, _| other == id, now, answers);
            Ok(())
        } else {
            Err(ErrorCode::UnknownMemberId)
        }
    }

    /// Removes members that were silent too long.
    pub(super) fn expire(&mut self, now: u64, answers: &mut Responses) {
        self.invited.retain(|_, until| *until > now);
        let silent = |member: &Member| !member.is_waiting() && member.expires_at <= now;
        self.remove(|_, member| silent(member), now, answers);
    }

    /// Removes the chosen members. If there are any, a rebalance follows.
    fn remove(
        &mut self,
        is_gone: impl Fn(&str, &Member) -> bool,
        now: u64,
        answers: &mut Responses,
    ) {
        let before = self.members.len();
        for (_, mut member) in self
            .members
            .extract_if(.., |id, member| is_gone(id, member))
        {
            member.refuse(ErrorCode::UnknownMemberId, answers);
        }
        if self.members.len() < before {
            self.rebalance(now, 0, answers);
        }
    }

    /// Begins a rebalance, or continues it.
    fn rebalance(&mut self, now: u64, initial_delay_ms: u64, answers: &mut Responses) {
        if self.members.is_empty() {
            self.phase = Phase::Empty;
            self.generation += 1;
            return;
        }
        let until = self.end_of_phase(now);
        self.phase = match self.phase {
            Phase::Joining { not_before, until } if not_before > now => Phase::Joining {
                // Each new member extends the wait for more.
                not_before: not_before.max(now + initial_delay_ms).min(until),
                until,
            },
            Phase::Joining { .. } => return,
            Phase::Empty => Phase::Joining {
                not_before: now + initial_delay_ms,
                until,
            },
            Phase::Assigning { .. } | Phase::Stable => Phase::Joining {
                not_before: now,
                until,
            },
        };
        for member in self.members.values_mut() {
            if let Some(ticket) = member.syncing.take() {
                // It sent no heartbeats while it waited.
                member.expires_at = now + member.session_ms;
                answers.push((ticket, Answer::Refused(ErrorCode::RebalanceInProgress)));
            }
        }
    }

    /// The time limit of a phase that begins `now`: that of the most patient member.
    pub(super) fn end_of_phase(&self, now: u64) -> u64 {
        let limits = self.members.values().map(|member| member.rebalance_ms);
        now + limits.max().unwrap_or(0)
    }

    /// Ends a phase that is complete or has timed out.
    pub(super) fn progress(&mut self, now: u64, answers: &mut Responses) {
        match self.phase {
            Phase::Joining { not_before, until }
                if now >= until || (now >= not_before && self.have_all_joined()) =>
            {
                self.begin_generation(now, answers);
            }
            Phase::Assigning { until } if now >= until => {
                self.remove(|_, member| member.syncing.is_none(), now, answers);
            }
            _ => {}
        }
    }

    fn have_all_joined(&self) -> bool {
        self.invited.is_empty() && self.members.values().all(|member| member.joining.is_some())
    }

    fn begin_generation(&mut self, now: u64, answers: &mut Responses) {
        // Static members may be restarting. They stay until their session ends.
        self.members
            .retain(|_, member| member.joining.is_some() || member.instance_id.is_some());
        let mut joined = self
            .members
            .iter()
            .filter(|(_, member)| member.joining.is_some());
        let Some((first, _)) = joined.next() else {
            self.members.clear();
            self.phase = Phase::Empty;
            self.generation += 1;
            return;
        };
        let leader = self.members.get(&self.leader);
        if leader.is_none_or(|leader| leader.joining.is_none()) {
            self.leader = first.clone();
        }
        self.generation += 1;
        self.protocol = self.choose_protocol();
        debug_assert!(
            self.members
                .values()
                .all(|member| member.supports(&self.protocol))
        );
        let until = self.end_of_phase(now);
        self.phase = Phase::Assigning { until };
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for id in ids {
            let answer = Answer::Joined(self.joined(&id));
            let member = self.members.get_mut(&id).expect("it is a member");
            member.assignment = Bytes::new();
            if let Some(ticket) = member.joining.take() {
                answers.push((ticket, answer));
                self.touch(&id, now);
            }
        }
    }

    /// Of the protocols that all members support, the one that most members like best.
    fn choose_protocol(&self) -> String {
        let is_common = |name: &str| self.members.values().all(|member| member.supports(name));
        let first = self
            .members
            .values()
            .take(1)
            .flat_map(|member| &member.protocols);
        let names = first.map(|(name, _)| name.as_str());
        let common: BTreeSet<&str> = names.filter(|name| is_common(name)).collect();
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.members.values() {
            let mut names = member.protocols.iter().map(|(name, _)| name.as_str());
            if let Some(name) = names.find(|name| common.contains(name)) {
                *votes.entry(name).or_default() += 1;
            }
        }
        let best = votes.into_iter().max_by_key(|(_, votes)| *votes);
        best.map(|(name, _)| name.to_owned()).unwrap_or_default()
    }

    fn joined(&self, id: &str) -> Joined {
        let metadata =
            |member: &Member| member.metadata(&self.protocol).cloned().unwrap_or_default();
        let members = if self.leader == id {
            self.members
                .iter()
                .map(|(id, member)| (id.clone(), member.instance_id.clone(), metadata(member)))
                .collect()
        } else {
            Vec::new()
        };
        Joined {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            member_id: id.to_owned(),
            members,
            skips_assignment: false,
        }
    }

    fn synced(&self, id: &str) -> Synced {
        // During a rebalance, another member may be about to get the same partitions.
        debug_assert_eq!(self.phase, Phase::Stable);
        let assignment = self.members.get(id).map(|member| member.assignment.clone());
        Synced {
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            assignment: assignment.unwrap_or_default(),
        }
    }

    /// Extends the session of a member.
    pub(super) fn touch(&mut self, id: &str, now: u64) {
        if let Some(member) = self.members.get_mut(id) {
            member.expires_at = now + member.session_ms;
        }
    }

    /// Refuses a static member that was replaced by a newer one.
    pub(super) fn check_instance(&self, id: &str, instance: Option<&str>) -> Result<(), ErrorCode> {
        if instance.is_none() {
            return Ok(());
        }
        match self.id_of_instance(instance) {
            Some(current) if current == id => Ok(()),
            Some(_) => Err(ErrorCode::FencedInstanceId),
            None => Err(ErrorCode::UnknownMemberId),
        }
    }

    fn id_of_instance(&self, instance: Option<&str>) -> Option<String> {
        let instance = instance?;
        let mut members = self.members.iter();
        let found = members.find(|(_, member)| member.instance_id.as_deref() == Some(instance));
        found.map(|(id, _)| id.clone())
    }

    pub(super) fn is_unused(&self) -> bool {
        self.members.is_empty() && self.invited.is_empty()
    }

    /// Number of requests that wait for an answer; zero without debug assertions.
    pub(super) fn count_waiting(&self) -> usize {
        if !cfg!(debug_assertions) {
            return 0;
        }
        let tickets = self
            .members
            .values()
            .flat_map(|member| [member.joining, member.syncing]);
        tickets.flatten().count()
    }

    /// With debug assertions, panics if the members contradict the phase, or unless each of
    /// `requests` still waits or has one of `answers`.
    pub(super) fn check_step(&self, requests: usize, answers: usize) {
        if !cfg!(debug_assertions) {
            return;
        }
        assert_eq!(
            self.count_waiting() + answers,
            requests,
            "a request gets no answer, or two"
        );
        assert_eq!(self.phase == Phase::Empty, self.members.is_empty());
        let is_joining = matches!(self.phase, Phase::Joining { .. });
        let is_assigning = matches!(self.phase, Phase::Assigning { .. });
        for member in self.members.values() {
            // Only the end of its phase answers a request.
            assert!(member.joining.is_none() || is_joining);
            assert!(member.syncing.is_none() || is_assigning);
            // Partitions of the previous generation may belong to another member now.
            assert!(member.assignment.is_empty() || !is_assigning);
        }
        if is_assigning || self.phase == Phase::Stable {
            assert!(self.members.contains_key(&self.leader));
        }
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        let phase = match self.phase {
            Phase::Joining { not_before, .. } if self.have_all_joined() => Some(not_before),
            Phase::Joining { until, .. } | Phase::Assigning { until } => Some(until),
            Phase::Empty | Phase::Stable => None,
        };
        let silent = self.members.values().filter(|member| !member.is_waiting());
        let sessions = silent.map(|member| member.expires_at);
        let invited = self.invited.values().copied();
        phase.into_iter().chain(sessions).chain(invited).min()
    }
}
