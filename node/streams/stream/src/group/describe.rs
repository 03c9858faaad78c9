//! What administrators see of a group.

use super::{Groups, Phase};
use bytes::Bytes;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupInfo {
    /// Kafka's name of the state, such as `Stable`.
    pub state: &'static str,
    pub protocol_type: String,
    pub protocol: String,
    pub members: Vec<MemberInfo>,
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
        active.map(|(name, _)| name.as_str())
    }

    pub fn describe(&self, name: &str) -> Option<GroupInfo> {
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
            protocol_type: group.protocol_type.clone(),
            protocol: group.protocol.clone(),
            members: members.collect(),
        })
    }
}
