//! What administrators see of a group.

use super::consumer::{ConsumerGroup, TopicPartitions};
use super::membership::subscribed_topics;
use super::{Groups, Phase};
use crate::ErrorCode;
use bytes::{BufMut, Bytes};
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupInfo {
    /// Kafka's name of the state, such as `Stable`.
    pub state: &'static str,
    /// `classic` or `consumer`.
    pub group_type: &'static str,
    pub protocol_type: String,
    pub protocol: String,
    pub members: Vec<MemberInfo>,
}

/// A group in a list. See [`GroupInfo`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSummary {
    pub state: &'static str,
    pub group_type: &'static str,
    pub protocol_type: String,
    pub members: usize,
    /// Those with committed offsets.
    pub topics: BTreeSet<String>,
}

/// A group without members.
impl Default for GroupSummary {
    fn default() -> Self {
        GroupSummary {
            state: "Empty",
            group_type: "classic",
            protocol_type: "consumer".to_owned(),
            members: 0,
            topics: BTreeSet::new(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub metadata: Bytes,
    pub assignment: Bytes,
}

impl Groups {
    /// Names of the groups with members.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let groups = self.groups.iter();
        let active = groups.filter(|(_, group)| !group.members.is_empty());
        active
            .map(|(name, _)| name)
            .chain(self.consumers.keys())
            .map(String::as_str)
    }

    /// The topics of all members of a group. `NonEmptyGroup` if a member is no consumer.
    pub fn subscriptions(&self, name: &str) -> Result<BTreeSet<String>, ErrorCode> {
        if let Some(group) = self.consumer_group(name) {
            return Ok(group.topics.keys().cloned().collect());
        }
        let mut all = BTreeSet::new();
        let Some(group) = self.groups.get(name) else {
            return Ok(all);
        };
        for (_, metadata) in group.members.values().flat_map(|member| &member.protocols) {
            let topics =
                subscribed_topics(metadata.clone()).filter(|_| group.protocol_type == "consumer");
            for topic in topics.ok_or(ErrorCode::NonEmptyGroup)? {
                let topic = String::from_utf8_lossy(&topic).into_owned();
                all.extend(builtin_prefix(name).map(|prefix| format!("{prefix}{topic}")));
                all.insert(topic);
            }
        }
        Ok(all)
    }

    pub fn describe(&self, name: &str) -> Option<GroupInfo> {
        if let Some(group) = self.consumer_group(name) {
            return Some(as_classic(group));
        }
        let group = self.groups.get(name)?;
        let state = match group.phase {
            Phase::Empty => "Empty",
            Phase::Joining { .. } => "PreparingRebalance",
            Phase::Assigning { .. } => "CompletingRebalance",
            Phase::Stable => "Stable",
        };
        let members = group.members.iter().map(|(id, member)| MemberInfo {
            member_id: id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            metadata: member
                .metadata(&group.protocol)
                .cloned()
                .unwrap_or_default(),
            assignment: member.assignment.clone(),
        });
        Some(GroupInfo {
            state,
            group_type: "classic",
            protocol_type: group.protocol_type.clone(),
            protocol: group.protocol.clone(),
            members: members.collect(),
        })
    }
}

/// `_stack.STACK.SERVICE.` for a group of a built-in service. Its classic members name their topics
/// without that, because their metadata is passed on unchanged.
fn builtin_prefix(group: &str) -> Option<&str> {
    let (end, _) = group.match_indices('.').nth(2)?;
    group.starts_with("_stack.").then(|| &group[..=end])
}

/// For tools that know only the classic protocol.
fn as_classic(group: &ConsumerGroup) -> GroupInfo {
    let members = group.members.iter().map(|(id, member)| MemberInfo {
        member_id: id.clone(),
        instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        metadata: Bytes::new(),
        assignment: encode_assignment(&group.by_topic(&member.assigned)),
    });
    GroupInfo {
        state: group.state(),
        group_type: "consumer",
        protocol_type: "consumer".to_owned(),
        protocol: group.assignor().to_owned(),
        members: members.collect(),
    }
}

/// Version 0 of what classic consumers exchange, without user data.
fn encode_assignment(topics: &[TopicPartitions]) -> Bytes {
    let mut bytes = vec![0, 0];
    bytes.put_u32(topics.len() as u32);
    for topic in topics {
        bytes.put_u16(topic.name.len() as u16);
        bytes.put_slice(topic.name.as_bytes());
        bytes.put_u32(topic.partitions.len() as u32);
        bytes.extend(
            topic
                .partitions
                .iter()
                .flat_map(|partition| partition.to_be_bytes()),
        );
    }
    bytes.put_i32(-1);
    bytes.into()
}
