//! The only member of its group, with a long session. Nothing gives that group a reason to
//! rebalance, whatever happens to its coordinator. So each rebalance is recorded as needless.

use super::{Member, RETRY_PAUSE};
use crate::streams::client::error;
use crate::streams::requests::*;
use kafka::apis::{DESCRIBE_GROUPS, HEARTBEAT, JOIN_GROUP};
use rand::RngExt;
use scenarios::Checker;
use std::time::Duration;
use stream::ErrorCode::{self, CoordinatorNotAvailable, NotCoordinator};
use stream::group::consumer::{JOIN, SESSION_MS};

const INTERVAL: Duration = Duration::from_millis(700);
/// A group is given up at this age: until then no session can end, even by a fast clock.
const AGE_MAX: Duration = Duration::from_millis(SESSION_MS * 3 / 4);

impl Member {
    /// Stays in one group after the other, each with one of the two protocols.
    pub async fn run_alone(&mut self, is_done: impl Fn() -> bool) {
        let clock = self.fetcher.client.clock.clone();
        self.session_ms = SESSION_MS as i32;
        self.topic = Some("none".to_owned());
        // With the ids of static members.
        for (key, oldest) in [(JOIN_GROUP, 5), (HEARTBEAT, 3), (DESCRIBE_GROUPS, 4)] {
            self.fetcher.client.require(key, oldest..=i16::MAX);
        }
        // The name decides the coordinator.
        let mut number: u32 = self.rng.random_range(0..100);
        while !is_done() {
            number += 1;
            // A request to join that got no answer may still arrive, and is a reason to rebalance.
            self.group = format!("lone{number}");
            let is_classic = self.rng.random_bool(0.6);
            self.stay_alone(is_classic, &is_done).await;
            clock.sleep(RETRY_PAUSE).await;
        }
    }

    async fn stay_alone(&mut self, is_classic: bool, is_done: &impl Fn() -> bool) -> Option<()> {
        let (clock, recorder) = (
            self.fetcher.client.clock.clone(),
            self.fetcher.recorder.clone(),
        );
        let until = recorder.now() + AGE_MAX;
        let first = self.find_coordinator().await?;
        (self.id, self.generation) = (String::new(), JOIN);
        self.instance_id = (is_classic && self.rng.random_bool(0.5)).then(|| "static".to_owned());
        if is_classic {
            self.join(&first).await?;
        } else {
            self.beat(&first, false).await?.ok()?;
        }
        let (generation, mut coordinator) = (self.generation, first.clone());
        while !is_done() {
            clock.sleep(INTERVAL / self.speedup).await;
            let heard = self.beat(&coordinator, is_classic).await;
            if heard == Some(Ok(())) && self.instance_id.is_some() && self.rng.random_bool(0.1) {
                let old = std::mem::take(&mut self.id);
                self.join(&coordinator).await?;
                let new = std::mem::replace(&mut self.id, old);
                if self.beat(&coordinator, true).await == Some(Ok(())) {
                    recorder.wrong(format!("{new} has not fenced {}", self.id));
                }
                self.id = new;
                recorder.sometimes("a static member restarted");
            }
            let what = match heard {
                _ if recorder.now() >= until => break,
                None | Some(Err(NotCoordinator | CoordinatorNotAvailable)) => {
                    coordinator = self.find_coordinator().await.unwrap_or(coordinator);
                    continue;
                }
                Some(Ok(())) if self.generation == generation => {
                    if is_classic && self.rng.random_bool(0.2) {
                        self.describe(&coordinator).await;
                    }
                    if coordinator != first {
                        recorder.sometimes("a member kept its generation at another coordinator");
                    }
                    continue;
                }
                Some(Ok(())) => format!("generation {}", self.generation),
                Some(Err(code)) => format!("{code:?}"),
            };
            let (group, now) = (&self.group, recorder.now());
            let what =
                format!("the only member of {group} got {what} from {coordinator} at {now:.3?}");
            recorder.edit().needless_rebalances.push(what);
            break;
        }
        Some(())
    }

    async fn describe(&mut self, coordinator: &str) -> Option<()> {
        let request = message!(DescribeGroupsRequest, groups: vec![self.group.clone()]);
        let mut groups = self
            .fetcher
            .client
            .call(coordinator, &request)
            .await
            .ok()?
            .groups;
        let got = groups.pop().filter(|group| group.error_code == 0)?;
        let member = DescribedMember {
            member_id: self.id.clone(),
            group_instance_id: self.instance_id.clone(),
            client_id: self.fetcher.client.name.clone(),
            member_assignment: self.assignment.clone(),
            ..got.members.first().cloned().unwrap_or_default()
        };
        let expected = message!(DescribedGroup, group_id: self.group.clone(), members: vec![member],
            group_state: "Stable".into(), protocol_type: super::PROTOCOL_TYPE.into(),
            protocol_data: super::PROTOCOL.into());
        self.fetcher
            .recorder
            .same(Checker::Rebalances, "DescribeGroups", got, expected)
    }

    /// Sends a heartbeat. None without an answer.
    async fn beat(&mut self, coordinator: &str, is_classic: bool) -> Option<Result<(), ErrorCode>> {
        let code = if is_classic {
            let request = self.classic_heartbeat();
            let answer: HeartbeatResponse =
                self.fetcher.client.call(coordinator, &request).await.ok()?;
            answer.error_code
        } else {
            let request = self.heartbeat_request(self.topic.iter().cloned().collect());
            let answer = self.fetcher.client.call(coordinator, &request).await;
            let answer: ConsumerGroupHeartbeatResponse = answer.ok()?;
            if let Some(id) = answer.member_id {
                (self.id, self.generation) = (id, answer.member_epoch);
            }
            answer.error_code
        };
        Some(error(code).map_or(Ok(()), Err))
    }
}
