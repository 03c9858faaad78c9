//! The model of a group of the consumer protocol (KIP-848), whose members this client plays: no
//! partition ever has two owners, and each has one when the members stay.

use super::Auditor;
use crate::streams::history::{REPLICATED, TopicPartition};
use crate::streams::requests::*;
use kafka::apis::{CONSUMER_GROUP_HEARTBEAT, LIST_GROUPS, TXN_OFFSET_COMMIT};
use rand::RngExt;
use scenarios::Checker;
use std::collections::BTreeMap;
use stream::ErrorCode::*;

#[derive(Default)]
struct Consumer {
    epoch: i32,
    assigned: Vec<i32>,
    /// It reads these until its next heartbeat confirms their revocation.
    reported: Vec<i32>,
}

#[derive(Default)]
struct Group {
    name: String,
    address: String,
    members: BTreeMap<String, Consumer>,
}

impl Auditor {
    pub(super) async fn balance_consumers(&mut self) -> Option<()> {
        self.checker = Checker::Rebalances;
        let (name, place) = (self.new_name(), TopicPartition::new(REPLICATED, 0));
        let count = self.recorder.topics().first()?.partitions;
        let address = self.client.coordinator(0, &name).await?;
        self.client.leader(&place).await?;
        // The coordinator then knows the topic as it is now.
        let target = (&place, self.client.topic_id(&place));
        self.ask(&address, &fetch_offsets(&name, &[target])).await?;
        let mut group = message!(Group, name: name.clone(), address: address.clone());
        for _ in 0..self.rng.random_range(2..7) {
            let id = self.pick(&["a", "b", "c"]);
            if group.members.len() > 1
                && self.rng.random_bool(0.3)
                && group.members.remove(id).is_some()
            {
                let request = message!(ConsumerGroupHeartbeatRequest, group_id: name.clone(),
                    member_id: id.into(), member_epoch: -1);
                self.ask(&address, &request).await?;
            } else {
                self.heartbeat(&mut group, id).await?;
            }
        }
        // One round each to revoke, to confirm that, and to assign.
        let ids = Vec::from_iter(group.members.keys().cloned());
        for id in [&ids[..]; 3].concat() {
            self.heartbeat(&mut group, &id).await?;
        }
        self.describe_consumers(&group, count).await?;
        let request = message!(DeleteGroupsRequest, groups_names: vec![name.clone()]);
        self.expect(&address, &request, NonEmptyGroup).await?;
        self.expect(
            &address,
            &delete_offset(&name, &place),
            GroupSubscribedToTopic,
        )
        .await?;
        let topics = vec![commit_topic(target, message!(CommitPartition))];
        let request = message!(OffsetCommitRequest, group_id: name.clone(), topics);
        self.expect(&address, &request, UnknownMemberId).await?;
        // Nor may a former member commit in a transaction.
        self.client.require(TXN_OFFSET_COMMIT, 3..=4);
        let partitions = vec![message!(TxnCommitPartition)];
        let topics = vec![message!(TxnCommitTopic, name: REPLICATED.into(), partitions)];
        let request = message!(TxnOffsetCommitRequest, transactional_id: name.clone(), topics,
            group_id: name.clone(), member_id: "former".into(),
            generation_id_or_member_epoch: 1);
        self.expect(&address, &request, UnknownMemberId).await?;
        for id in ids {
            self.ask(&address, &leave(&name, &id)).await?;
        }
        self.recorder
            .sometimes("a group of the consumer protocol matched its model");
        let request = message!(ConsumerGroupDescribeRequest, group_ids: vec![name]);
        self.expect(&address, &request, GroupIdNotFound)
            .await
            .map(drop)
    }

    /// As real clients do, it sends only the fields that have changed.
    async fn heartbeat(&mut self, group: &mut Group, id: &str) -> Option<()> {
        let mut member = group.members.remove(id).unwrap_or_default();
        let mut request = message!(ConsumerGroupHeartbeatRequest, group_id: group.name.clone(),
            member_id: id.into(), member_epoch: member.epoch);
        if member.epoch == 0 {
            (request.rebalance_timeout_ms, request.topic_partitions) = (60_000, Some(Vec::new()));
            request.rack_id = Some(format!("rack {id} of {}", group.name));
            request.server_assignor = self
                .pick(&[None, Some("range"), Some("uniform")])
                .map(String::from);
            if self.client.version(CONSUMER_GROUP_HEARTBEAT) >= 1 && self.rng.random() {
                // A pattern must match the whole name.
                request.subscribed_topic_regex = Some("repli.*d|t|s".into());
            } else {
                request.subscribed_topic_names = Some(vec![REPLICATED.into()]);
            }
        } else if member.reported != member.assigned {
            let topic_id = self.client.topic_id(&TopicPartition::new(REPLICATED, 0));
            let owned = message!(OwnedTopic, topic_id, partitions: member.assigned.clone());
            request.topic_partitions = Some(vec![owned]);
        }
        member.reported.clone_from(&member.assigned);
        let response = self.ask(&group.address, &request).await?;
        if let Some(rack) = &request.rack_id {
            self.recorder
                .require_durable(self.checker, &request, rack.as_bytes());
        }
        self.same(
            "the member epoch",
            response.member_epoch,
            response.member_epoch.max(member.epoch),
        )?;
        member.epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.into_iter();
            member.assigned = topics.flat_map(|topic| topic.partitions).collect();
        }
        let mut others = group
            .members
            .values()
            .flat_map(|other| other.assigned.iter().chain(&other.reported));
        self.same(
            "a partition with two owners",
            others.find(|at| member.assigned.contains(at)),
            None,
        )?;
        group.members.insert(id.into(), member);
        Some(())
    }

    async fn describe_consumers(&mut self, group: &Group, count: i32) -> Option<()> {
        let (name, address) = (&group.name, &group.address);
        self.client.require(LIST_GROUPS, 5..=5);
        let kind = self.pick(&["Consumer", "classic"]);
        let request = message!(ListGroupsRequest, types_filter: vec![kind.into()]);
        let mut listed = self.ask(address, &request).await?.groups;
        let request = message!(ConsumerGroupDescribeRequest, group_ids: vec![name.clone()]);
        let described = self.ask(address, &request).await?.groups.pop()?;
        listed.retain(|listed| listed.group_id == *name);
        self.same("ListGroups", listed.len(), (kind == "Consumer").into());
        let flat = |of: &DescribedAssignment| {
            Vec::from_iter(
                of.topic_partitions
                    .iter()
                    .flat_map(|topic| topic.partitions.clone()),
            )
        };
        let got = described.members.iter().map(|got| {
            (
                &got.member_id,
                got.member_epoch,
                got.rack_id.clone(),
                flat(&got.assignment),
            )
        });
        let expected = group.members.iter().map(|(id, member)| {
            (
                id,
                member.epoch,
                Some(format!("rack {id} of {name}")),
                member.assigned.clone(),
            )
        });
        self.same(
            "ConsumerGroupDescribe",
            Vec::from_iter(got),
            expected.collect(),
        )?;
        // A new partition begins another rebalance.
        if described
            .members
            .iter()
            .any(|got| flat(&got.target_assignment).contains(&count))
        {
            return Some(());
        }
        let mut all = Vec::from_iter(
            group
                .members
                .values()
                .flat_map(|member| member.assigned.clone()),
        );
        all.sort_unstable();
        self.same(
            "the settled group",
            (&*described.group_state, all),
            ("Stable", (0..count).collect()),
        )
    }
}
