//! The members of groups as replicated state. A new coordinator begins with them.
//!
//! The coordinator decides in its memory, and writes what differs from this state. Times and
//! waiting requests are not part of it: sessions begin again, and clients ask again.

use super::consumer::{ConsumerGroup, TimedGroup};
use super::shares::{Shares, share_of};
use super::{Group, GroupSummary, Groups, Member, Options, Phase};
use prost::Message;
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Message)]
pub struct SavedGroups {
    #[prost(btree_map = "string, message", tag = "1")]
    groups: BTreeMap<String, SavedGroup>,
    #[prost(message, required, tag = "2")]
    pub shares: Shares,
}

/// Only one of its parts has members.
#[derive(Clone, PartialEq, Message)]
struct SavedGroup {
    #[prost(message, required, tag = "1")]
    classic: ClassicGroup,
    #[prost(message, required, tag = "2")]
    consumer: ConsumerGroup,
}

#[derive(Clone, PartialEq, Message)]
struct ClassicGroup {
    #[prost(enumeration = "SavedPhase", tag = "1")]
    phase: i32,
    #[prost(int32, tag = "2")]
    generation: i32,
    #[prost(string, tag = "3")]
    protocol_type: String,
    #[prost(string, tag = "4")]
    protocol: String,
    #[prost(string, tag = "5")]
    leader: String,
    #[prost(btree_map = "string, message", tag = "6")]
    members: BTreeMap<String, ClassicMember>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
enum SavedPhase {
    Joining = 0,
    Assigning = 1,
    Stable = 2,
}

/// It has no `Bytes`: they would keep their whole log entry in memory.
#[derive(Clone, PartialEq, Message)]
struct ClassicMember {
    #[prost(string, optional, tag = "1")]
    instance_id: Option<String>,
    #[prost(string, tag = "2")]
    client_id: String,
    #[prost(string, tag = "3")]
    client_host: String,
    #[prost(uint64, tag = "4")]
    session_ms: u64,
    #[prost(uint64, tag = "5")]
    rebalance_ms: u64,
    #[prost(string, repeated, tag = "6")]
    protocols: Vec<String>,
    /// For each protocol.
    #[prost(bytes = "vec", repeated, tag = "7")]
    metadata: Vec<Vec<u8>>,
    #[prost(bytes = "vec", tag = "8")]
    assignment: Vec<u8>,
}

/// The next state of a group. Applying it twice in a row changes nothing.
#[derive(Clone, PartialEq, Message)]
pub struct Change {
    #[prost(string, tag = "1")]
    pub name: String,
    /// Without the members that are unchanged.
    #[prost(message, required, tag = "2")]
    group: SavedGroup,
    #[prost(string, repeated, tag = "3")]
    removed: Vec<String>,
}

impl SavedGroup {
    fn summary(&self) -> GroupSummary {
        let SavedGroup { classic, consumer } = self;
        if classic.members.is_empty() {
            return GroupSummary {
                state: consumer.state(),
                group_type: "consumer",
                members: consumer.members.len(),
                ..GroupSummary::default()
            };
        }
        GroupSummary {
            state: match classic.phase() {
                SavedPhase::Joining => "PreparingRebalance",
                SavedPhase::Assigning => "CompletingRebalance",
                SavedPhase::Stable => "Stable",
            },
            protocol_type: classic.protocol_type.clone(),
            members: classic.members.len(),
            ..GroupSummary::default()
        }
    }
}

impl SavedGroups {
    /// Names of the groups. Each has members.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.groups.keys().map(String::as_str)
    }

    /// By name, without topics.
    pub fn summaries(&self) -> BTreeMap<String, GroupSummary> {
        let groups = self.groups.iter();
        groups
            .map(|(name, group)| (name.clone(), group.summary()))
            .collect()
    }

    /// A copy with only the groups of one share.
    pub fn of_share(&self, share: u32) -> SavedGroups {
        let own = self
            .groups
            .iter()
            .filter(|(name, _)| share_of(name) == share);
        SavedGroups {
            groups: own
                .map(|(name, group)| (name.clone(), group.clone()))
                .collect(),
            shares: self.shares.clone(),
        }
    }

    pub fn apply(&mut self, change: Change) {
        let Change {
            name,
            mut group,
            removed,
        } = change;
        let old = self.groups.remove(&name).unwrap_or_default();
        add_unchanged(&mut group.classic.members, old.classic.members, &removed);
        add_unchanged(&mut group.consumer.members, old.consumer.members, &removed);
        if !group.classic.members.is_empty() || !group.consumer.members.is_empty() {
            self.groups.insert(name, group);
        }
    }
}

fn add_unchanged<M>(
    new: &mut BTreeMap<String, M>,
    mut old: BTreeMap<String, M>,
    removed: &[String],
) {
    for id in removed {
        old.remove(id);
    }
    old.append(new);
    *new = old;
}

/// Returns the ids that only `old` has.
fn drop_unchanged<M: PartialEq>(
    new: &mut BTreeMap<String, M>,
    old: &BTreeMap<String, M>,
) -> Vec<String> {
    let removed = old.keys().filter(|id| !new.contains_key(*id));
    let removed = removed.cloned().collect();
    new.retain(|id, member| old.get(id) != Some(member));
    removed
}

impl Groups {
    /// The groups of a new coordinator. Each member has a whole session to find it.
    pub fn load(options: Options, incarnation: u64, saved: &SavedGroups, now: u64) -> Groups {
        let mut groups = Groups::new(options, incarnation);
        for (name, group) in saved.groups.clone() {
            if group.classic.members.is_empty() {
                groups
                    .consumers
                    .insert(name, TimedGroup::load(group.consumer, now));
            } else {
                groups.groups.insert(name, group.classic.load(now));
            }
        }
        groups
    }

    /// Whether the next [`Groups::take_changes`] may return something.
    pub fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// The same for one group.
    pub fn is_changed(&self, name: &str) -> bool {
        self.changed.contains(name)
    }

    /// What must be replicated. `saved` has all changes that were taken before.
    pub fn take_changes(&mut self, saved: &SavedGroups) -> Vec<Change> {
        let (mut changes, none) = (Vec::new(), SavedGroup::default());
        for name in std::mem::take(&mut self.changed) {
            let mut group = self.save(&name);
            let old = saved.groups.get(&name).unwrap_or(&none);
            if group != *old {
                let mut removed = drop_unchanged(&mut group.classic.members, &old.classic.members);
                removed.extend(drop_unchanged(
                    &mut group.consumer.members,
                    &old.consumer.members,
                ));
                changes.push(Change {
                    name,
                    group,
                    removed,
                });
            }
        }
        changes
    }

    /// Panics if a group differs from `saved` although it is not marked as changed.
    pub fn check_saved(&self, saved: &SavedGroups) {
        let names = self.names().chain(saved.groups.keys().map(String::as_str));
        for name in names.filter(|name| !self.is_changed(name)) {
            assert_eq!(Some(&self.save(name)), saved.groups.get(name));
        }
    }

    fn save(&self, name: &str) -> SavedGroup {
        SavedGroup {
            classic: self
                .groups
                .get(name)
                .map(ClassicGroup::of)
                .unwrap_or_default(),
            consumer: self.consumer_group(name).cloned().unwrap_or_default(),
        }
    }
}

impl ClassicGroup {
    fn of(group: &Group) -> ClassicGroup {
        let phase = match group.phase {
            Phase::Empty => return ClassicGroup::default(),
            Phase::Joining { .. } => SavedPhase::Joining,
            Phase::Assigning { .. } => SavedPhase::Assigning,
            Phase::Stable => SavedPhase::Stable,
        };
        let members = group.members.iter();
        ClassicGroup {
            phase: phase.into(),
            generation: group.generation,
            protocol_type: group.protocol_type.clone(),
            protocol: group.protocol.clone(),
            leader: group.leader.clone(),
            members: members
                .map(|(id, member)| (id.clone(), ClassicMember::of(member)))
                .collect(),
        }
    }

    fn load(self, now: u64) -> Group {
        let (phase, members) = (self.phase(), self.members.into_iter());
        let mut group = Group {
            generation: self.generation,
            protocol_type: self.protocol_type,
            protocol: self.protocol,
            leader: self.leader,
            members: members.map(|(id, member)| (id, member.load(now))).collect(),
            ..Group::default()
        };
        let until = group.end_of_phase(now);
        group.phase = match phase {
            SavedPhase::Joining => Phase::Joining {
                not_before: now,
                until,
            },
            SavedPhase::Assigning => Phase::Assigning { until },
            SavedPhase::Stable => Phase::Stable,
        };
        group.check_step(0, 0);
        group
    }
}

impl ClassicMember {
    fn of(member: &Member) -> ClassicMember {
        let protocols = member.protocols.iter();
        let (protocols, metadata) = protocols
            .map(|(name, data)| (name.clone(), data.to_vec()))
            .unzip();
        ClassicMember {
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            session_ms: member.session_ms,
            rebalance_ms: member.rebalance_ms,
            protocols,
            metadata,
            assignment: member.assignment.to_vec(),
        }
    }

    fn load(self, now: u64) -> Member {
        let metadata = self.metadata.into_iter().map(Into::into);
        Member {
            instance_id: self.instance_id,
            client_id: self.client_id,
            client_host: self.client_host,
            session_ms: self.session_ms,
            rebalance_ms: self.rebalance_ms,
            protocols: self.protocols.into_iter().zip(metadata).collect(),
            assignment: self.assignment.into(),
            expires_at: now + self.session_ms,
            joining: None,
            syncing: None,
        }
    }
}
