//! A member of a consumer group: joins, reads the partitions that it gets, and commits its offsets.

mod consumer;
mod lone;

use super::client::{NoAnswer, error};
use super::fetch::{Fetcher, Position};
use super::history::{Assignment, GroupOffset, TopicPartition};
use super::load::wait_for_topic;
use super::requests::{self, *};
use crate::salt::Salted;
use bytes::Bytes;
use kafka::apis::{OFFSET_COMMIT, OFFSET_FETCH};
use kafka::wire::{Wire, Writer};
use rand::RngExt;
use scenarios::Checker;
use std::collections::BTreeMap;
use std::time::Duration;
use stream::ErrorCode;
use stream::topics::TopicId;

/// Pause between two attempts to join.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Longest wait for the other members of a group, milliseconds.
const REBALANCE_MS: i32 = 3_000;
const PROTOCOL_TYPE: &str = "consumer";
const PROTOCOL: &str = "range";

pub struct Member {
    pub fetcher: Fetcher,
    pub rng: Salted,
    /// Factor by which it stays in its group, and out of it, shorter. Above 1 it also commits more.
    pub speedup: u32,
    group: String,
    /// How long the member may be silent, milliseconds.
    session_ms: i32,
    id: String,
    generation: i32,
    assignment: Bytes,
    /// The only topic of a member that stays in its group; none for all topics.
    topic: Option<String>,
    instance_id: Option<String>,
    /// Those of the assigned partitions, in the consumer protocol.
    topic_ids: BTreeMap<TopicPartition, TopicId>,
}

impl Member {
    pub fn new(mut fetcher: Fetcher, rng: Salted, group: &str, session_ms: i32) -> Member {
        // With leader epochs, and with the names of topics.
        fetcher.client.require(OFFSET_COMMIT, 6..=9);
        fetcher.client.require(OFFSET_FETCH, 5..=9);
        Member {
            fetcher,
            rng,
            speedup: 1,
            group: group.to_owned(),
            session_ms,
            id: String::new(),
            generation: -1,
            assignment: Bytes::new(),
            topic: None,
            instance_id: None,
            topic_ids: BTreeMap::new(),
        }
    }

    /// Joins and reads until `is_done`.
    pub async fn run(&mut self, is_done: impl Fn() -> bool) {
        while !is_done() {
            let clock = self.fetcher.client.clock.clone();
            let Some(coordinator) = self.find_coordinator().await else {
                clock.sleep(RETRY_PAUSE).await;
                continue;
            };
            if self.join(&coordinator).await.is_none() {
                clock.sleep(RETRY_PAUSE).await;
                continue;
            }
            if self.generation > 0 && self.rng.random_bool(0.3) {
                self.commit_late(&coordinator).await;
            }
            self.consume(&coordinator, &is_done).await;
            if self.rng.random_bool(0.2) {
                self.leave(&coordinator).await;
                let pause = Duration::from_millis(self.rng.random_range(0..3_000));
                clock.sleep(pause / self.speedup).await;
            }
        }
    }

    /// Reads only `topic`, and joins again only when it must. Leaves when `is_done`.
    pub async fn stay(&mut self, topic: &str, is_done: impl Fn() -> bool) {
        self.topic = Some(topic.to_owned());
        let clock = self.fetcher.client.clock.clone();
        wait_for_topic(&self.fetcher.recorder, &clock, topic, &is_done).await;
        while !is_done() {
            if self.stay_one_generation(&is_done).await.is_none() {
                clock.sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn stay_one_generation(&mut self, is_done: &impl Fn() -> bool) -> Option<()> {
        let coordinator = self.find_coordinator().await?;
        self.join(&coordinator).await?;
        let places = self.fetcher.positions.keys();
        let assignment = Assignment {
            member: self.fetcher.client.name.clone(),
            generation: self.generation,
            partitions: places.map(|place| place.partition).collect(),
            at: self.fetcher.recorder.now(),
        };
        self.fetcher.recorder.edit().assignments.push(assignment);
        self.consume(&coordinator, is_done).await;
        if is_done() {
            self.leave(&coordinator).await;
        }
        Some(())
    }

    fn topic_id(&self, place: &TopicPartition) -> TopicId {
        self.topic_ids.get(place).copied().unwrap_or_default()
    }

    async fn find_coordinator(&mut self) -> Option<String> {
        self.fetcher.client.coordinator(0, &self.group).await
    }

    /// Joins the group, and begins at the committed offsets of the partitions that it assigns.
    async fn join(&mut self, coordinator: &str) -> Option<()> {
        let joined = self.ask_to_join(coordinator).await?;
        (self.id, self.generation) = (joined.member_id.clone(), joined.generation_id);
        let plan = if joined.leader == joined.member_id {
            self.assign(&joined.members)
        } else {
            Vec::new()
        };
        let request = SyncGroupRequest {
            group_id: self.group.clone(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            protocol_type: Some(PROTOCOL_TYPE.to_owned()),
            protocol_name: Some(PROTOCOL.to_owned()),
            assignments: plan,
            ..SyncGroupRequest::default()
        };
        let synced = self.ask(coordinator, &request).await;
        let synced: SyncGroupResponse = synced.ok()?;
        self.check(error(synced.error_code))?;
        let own = format!("{} {}", self.generation, self.fetcher.client.name);
        if !synced.assignment.ends_with(own.as_bytes()) {
            let what = format!("generation and member {own} got {synced:?}");
            self.fetcher.recorder.fail(Checker::GroupOffsets, &what);
        }
        // A rebalance may replace an assignment before it is saved, but then the heartbeat fails.
        let is_durable =
            synced.assignment.is_empty() || self.fetcher.recorder.is_durable(&synced.assignment);
        if !is_durable && self.heartbeat(coordinator).await == Some(0) {
            let what = format!("{synced:?} was sent before it was durable");
            self.fetcher.recorder.fail(Checker::Rebalances, &what);
        }
        self.assignment = synced.assignment.clone();
        let assigned = assigned_partitions(&synced.assignment).into_iter();
        let assigned =
            assigned.map(|assigned| TopicPartition::new(&assigned.topic, assigned.partition));
        self.fetcher.positions.clear();
        self.begin(coordinator, assigned.collect()).await
    }

    async fn ask_to_join(&mut self, coordinator: &str) -> Option<JoinGroupResponse> {
        // As in the Java client, the metadata of a static member differs after a restart.
        let restart = u8::from(self.instance_id.is_some() && self.generation > 0);
        for _ in 0..2 {
            let request = JoinGroupRequest {
                group_id: self.group.clone(),
                session_timeout_ms: self.session_ms,
                rebalance_timeout_ms: REBALANCE_MS,
                group_instance_id: self.instance_id.clone(),
                member_id: self.id.clone(),
                protocol_type: PROTOCOL_TYPE.to_owned(),
                protocols: vec![JoinGroupProtocol {
                    name: PROTOCOL.to_owned(),
                    metadata: format!("{}{restart}", self.fetcher.client.name).into(),
                }],
                ..JoinGroupRequest::default()
            };
            let joined = self.ask(coordinator, &request).await;
            let joined: JoinGroupResponse = joined.ok()?;
            match error(joined.error_code) {
                Some(ErrorCode::MemberIdRequired) => self.id = joined.member_id,
                code => {
                    self.check(code)?;
                    return Some(joined);
                }
            }
        }
        None
    }

    /// Sends a request whose answer may have to wait for other members.
    async fn ask<R: Request>(
        &mut self,
        coordinator: &str,
        request: &R,
    ) -> Result<R::Response, NoAnswer> {
        let client = &mut self.fetcher.client;
        let timeout = client.timeout;
        client.timeout += Duration::from_millis(2 * u64::from(REBALANCE_MS.unsigned_abs()));
        let answer = client.call(coordinator, request).await;
        client.timeout = timeout;
        answer
    }

    /// Forgets the membership if the coordinator does not know it.
    fn check(&mut self, code: Option<ErrorCode>) -> Option<()> {
        if code == Some(ErrorCode::UnknownMemberId) {
            self.id.clear();
        }
        code.is_none().then_some(())
    }

    /// The assignment by the group's leader: partitions to members in turn.
    fn assign(&self, members: &[JoinGroupMember]) -> Vec<SyncGroupAssignment> {
        let mut places = self.fetcher.recorder.places();
        places.retain(|place| self.topic.as_ref().is_none_or(|only| *only == place.topic));
        let plan = members.iter().enumerate().map(|(at, member)| {
            let own = places.iter().skip(at).step_by(members.len());
            let topics = own.map(|place| AssignedTopic {
                name: place.topic.clone(),
                partitions: vec![place.partition],
            });
            // So each member can tell that metadata and assignment have reached the right client.
            let name = &member.metadata[..member.metadata.len().saturating_sub(1)];
            let prefix = format!("{} {} ", member.member_id, self.generation);
            let user_data = [prefix.as_bytes(), name].concat();
            let assignment = ConsumerAssignment {
                user_data: Some(user_data.into()),
                topics: topics.collect(),
                ..ConsumerAssignment::default()
            };
            let mut out = Writer::new(0, false);
            assignment.write(&mut out);
            SyncGroupAssignment {
                member_id: member.member_id.clone(),
                assignment: out.bytes.freeze(),
            }
        });
        plan.collect()
    }

    /// Sets the positions in the assigned partitions.
    async fn begin(&mut self, coordinator: &str, places: Vec<TopicPartition>) -> Option<()> {
        let committed = self.committed(coordinator, &places).await?;
        for place in places {
            let (offset, epoch) = match committed.get(&place) {
                Some(committed) => *committed,
                None => (self.fetcher.find(&place, -2).await?, -1),
            };
            let since = self.fetcher.recorder.now();
            let position = Position::new(offset, epoch, since);
            self.fetcher.positions.insert(place, position);
        }
        Some(())
    }

    /// The committed offsets of the group, with the leader epochs of the records before them.
    async fn committed(
        &mut self,
        coordinator: &str,
        places: &[TopicPartition],
    ) -> Option<BTreeMap<TopicPartition, (i64, i32)>> {
        let targets = Vec::from_iter(places.iter().map(|place| (place, self.topic_id(place))));
        let request = requests::fetch_offsets(&self.group, &targets);
        let began = self.fetcher.recorder.now();
        let answer = self.ask(coordinator, &request).await;
        let answer = answer.ok()?;
        self.check(error(answer.error_code()))?;
        let mut offsets = BTreeMap::new();
        let now = self.fetcher.recorder.now();
        for (place, topic) in places.iter().zip(offsets_in(answer)) {
            let partition = &topic.partitions[0];
            let offset = (partition.committed_offset >= 0).then_some(partition.committed_offset);
            self.fetcher.recorder.edit().committed.push(GroupOffset {
                group: self.group.clone(),
                place: place.clone(),
                offset,
                leader_epoch: partition.committed_leader_epoch,
                time: began..now,
            });
            let epoch = partition.committed_leader_epoch;
            offsets.extend(offset.map(|offset| (place.clone(), (offset, epoch))));
        }
        Some(offsets)
    }

    /// Reads and commits until the group changes, or for a while.
    async fn consume(&mut self, coordinator: &str, is_done: &impl Fn() -> bool) {
        let rounds = match self.topic {
            Some(_) => u32::MAX,
            None => self.rng.random_range(5..60) / self.speedup,
        };
        for _ in 0..rounds {
            if is_done() {
                return;
            }
            let count = self.fetcher.fetch(Duration::from_millis(200)).await;
            // Real clients also commit before a heartbeat has told them of a change.
            let is_hasty = self.speedup > 1 && self.rng.random_bool(0.5);
            if is_hasty && self.commit(coordinator).await.is_none() {
                return;
            }
            let Some(code) = self.heartbeat(coordinator).await.map(error) else {
                return;
            };
            let is_over = self.check(code).is_none();
            let may_commit = !is_over || code == Some(ErrorCode::RebalanceInProgress);
            let is_due = is_over || self.rng.random_bool(0.3);
            if may_commit && is_due && self.commit(coordinator).await.is_none() || is_over {
                return;
            }
            if count == 0 {
                let clock = self.fetcher.client.clock.clone();
                clock.sleep(Duration::from_millis(50)).await;
            }
        }
    }

    fn classic_heartbeat(&self) -> HeartbeatRequest {
        message!(HeartbeatRequest, group_id: self.group.clone(), generation_id: self.generation,
            member_id: self.id.clone(), group_instance_id: self.instance_id.clone())
    }

    /// Returns the error code, if there is a response.
    async fn heartbeat(&mut self, coordinator: &str) -> Option<i16> {
        let request = self.classic_heartbeat();
        Some(self.ask(coordinator, &request).await.ok()?.error_code)
    }

    fn commit_request(
        &self,
        generation: i32,
        positions: &BTreeMap<TopicPartition, Position>,
    ) -> OffsetCommitRequest {
        let topics = positions.iter().map(|(place, position)| {
            let offset = message!(CommitPartition, committed_offset: position.offset,
                committed_leader_epoch: position.epoch);
            commit_topic((place, self.topic_id(place)), offset)
        });
        message!(OffsetCommitRequest, group_id: self.group.clone(), member_id: self.id.clone(),
            generation_id_or_member_epoch: generation, topics: topics.collect())
    }

    async fn commit(&mut self, coordinator: &str) -> Option<()> {
        let positions = self.fetcher.positions.clone();
        let request = self.commit_request(self.generation, &positions);
        let began = self.fetcher.recorder.now();
        let answer = self.ask(coordinator, &request).await;
        let answer: OffsetCommitResponse = answer.ok()?;
        let now = self.fetcher.recorder.now();
        let mut result = Some(());
        for ((place, position), topic) in positions.into_iter().zip(&answer.topics) {
            let code = error(topic.partitions[0].error_code);
            if code.is_none() {
                self.fetcher.recorder.edit().commits.push(GroupOffset {
                    group: self.group.clone(),
                    place,
                    offset: Some(position.offset),
                    leader_epoch: position.epoch,
                    time: began..now,
                });
            } else if !matches!(
                code,
                Some(ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId)
            ) {
                result = self.check(code);
            }
        }
        result
    }

    /// Sends a commit of the previous generation, as if a network had delayed it. It would take the
    /// group back to the first record.
    async fn commit_late(&mut self, coordinator: &str) -> Option<()> {
        let place = self.fetcher.positions.keys().next()?.clone();
        let first = Position::new(0, -1, Duration::ZERO);
        let request = self.commit_request(self.generation - 1, &[(place, first)].into());
        let answer = self.ask(coordinator, &request).await;
        let answer: OffsetCommitResponse = answer.ok()?;
        let recorder = &self.fetcher.recorder;
        match error(answer.topics[0].partitions[0].error_code) {
            None => recorder.wrong(format!("{} has committed in an old generation", self.id)),
            Some(ErrorCode::IllegalGeneration | ErrorCode::StaleMemberEpoch) => {
                recorder.sometimes("a commit of an old generation was refused");
            }
            Some(_) => {}
        }
        Some(())
    }

    async fn leave(&mut self, coordinator: &str) {
        let request = requests::leave(&self.group, &self.id);
        let left = self.ask(coordinator, &request).await;
        // Without an answer the membership ends with its session.
        let has_left = left.is_ok_and(|left| left.error_code() == 0);
        if has_left && self.fetcher.client.is_varied && self.heartbeat(coordinator).await == Some(0)
        {
            let what = format!("{} is still a member after LeaveGroup", self.id);
            self.fetcher.recorder.fail(Checker::Rebalances, &what);
        }
        self.id.clear();
    }
}
