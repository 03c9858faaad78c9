//! A member of the consumer protocol (KIP-848). It commits by the ids of topics.

use super::{Member, REBALANCE_MS, RETRY_PAUSE};
use crate::streams::client::error;
use crate::streams::history::TopicPartition;
use crate::streams::requests::*;
use kafka::apis::{OFFSET_COMMIT, OFFSET_FETCH};
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use stream::ErrorCode;
use stream::group::consumer::{JOIN, LEAVE};
use stream::topics::TopicId;

impl Member {
    /// As [`Member::run`], with the consumer protocol.
    pub async fn run_consumer(&mut self, is_done: impl Fn() -> bool) {
        self.generation = JOIN;
        self.fetcher.client.require(OFFSET_COMMIT, 10..=10);
        self.fetcher.client.require(OFFSET_FETCH, 10..=10);
        let clock = self.fetcher.client.clock.clone();
        while !is_done() {
            if let Some(coordinator) = self.find_coordinator().await {
                while !is_done() && self.poll(&coordinator).await.is_some() {}
            }
            clock.sleep(RETRY_PAUSE).await;
        }
    }

    async fn poll(&mut self, coordinator: &str) -> Option<()> {
        if self.generation > JOIN && self.rng.random_ratio(self.speedup.min(10), 150) {
            self.generation = LEAVE;
            self.fetcher.positions.clear();
        }
        // The member chooses its id, and keeps it when the coordinator has forgotten it.
        self.id.clone_from(&self.fetcher.client.name);
        let before = self.generation;
        let assigned = self.send_heartbeat(coordinator).await?;
        self.take_assignment(coordinator, &assigned).await?;
        if self.generation != before && self.rng.random_bool(0.3) {
            self.commit_late(coordinator).await;
        }
        if self.fetcher.fetch(Duration::from_millis(200)).await == 0 {
            let clock = self.fetcher.client.clock.clone();
            clock.sleep(Duration::from_millis(50)).await;
        } else if self.rng.random_bool(0.5) {
            self.commit(coordinator).await?;
        }
        Some(())
    }

    pub(super) fn heartbeat_request(&self, topics: Vec<String>) -> ConsumerGroupHeartbeatRequest {
        let owned = self.fetcher.positions.keys().map(|place| OwnedTopic {
            topic_id: self.topic_id(place),
            partitions: vec![place.partition],
        });
        ConsumerGroupHeartbeatRequest {
            group_id: self.group.clone(),
            member_id: self.id.clone(),
            member_epoch: self.generation,
            rebalance_timeout_ms: REBALANCE_MS / self.speedup.cast_signed(),
            subscribed_topic_names: Some(topics),
            topic_partitions: Some(owned.collect()),
            ..ConsumerGroupHeartbeatRequest::default()
        }
    }

    /// Returns the assigned partitions.
    async fn send_heartbeat(
        &mut self,
        coordinator: &str,
    ) -> Option<BTreeMap<TopicPartition, TopicId>> {
        // Also those of deleted topics: the coordinator must notice their return.
        let names: BTreeSet<String> = self
            .fetcher
            .recorder
            .edit()
            .topics
            .iter()
            .map(|topic| topic.name.clone())
            .collect();
        let request = self.heartbeat_request(names.iter().cloned().collect());
        let answer = self.ask(coordinator, &request).await;
        let answer: ConsumerGroupHeartbeatResponse = answer.ok()?;
        match error(answer.error_code) {
            None => self.generation = answer.member_epoch.max(JOIN),
            Some(ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch) => {
                self.generation = JOIN;
                self.fetcher.positions.clear();
            }
            Some(_) => {}
        }
        let mut assigned = BTreeMap::new();
        for OwnedTopic {
            topic_id,
            partitions,
        } in answer.assignment?.topic_partitions
        {
            let name = names
                .iter()
                .find(|name| TopicId::new(name, topic_id.created()) == topic_id);
            let name = name.expect("only subscribed topics are assigned");
            assigned.extend(
                partitions
                    .iter()
                    .map(|partition| (TopicPartition::new(name, *partition), topic_id)),
            );
        }
        Some(assigned)
    }

    async fn take_assignment(
        &mut self,
        coordinator: &str,
        assigned: &BTreeMap<TopicPartition, TopicId>,
    ) -> Option<()> {
        let owned = self.fetcher.positions.keys();
        let lost = owned.filter(|place| assigned.get(place) != Some(&self.topic_id(place)));
        let lost: Vec<TopicPartition> = lost.cloned().collect();
        if !lost.is_empty() {
            self.commit(coordinator).await;
            self.fetcher
                .positions
                .retain(|place, _| !lost.contains(place));
            self.fetcher
                .recorder
                .sometimes("a member of the consumer protocol gave up a partition");
        }
        self.topic_ids.clone_from(assigned);
        let new = assigned
            .keys()
            .filter(|place| !self.fetcher.positions.contains_key(place));
        let new: Vec<TopicPartition> = new.cloned().collect();
        if new.is_empty() {
            return Some(());
        }
        self.begin(coordinator, new).await
    }
}
