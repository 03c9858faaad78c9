//! The offsets that consumer groups have committed. Replicated.

use crate::ErrorCode;
use crate::follow::{GroupCommits, OffsetsPage};
use crate::topics::{exceeds_share, of_same_stack};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Longest metadata of a committed offset, bytes.
pub const METADATA_BYTES_MAX: usize = 4096;

/// Groups with committed offsets. More are refused.
const GROUPS_MAX: usize = 50_000;

/// Memory of all committed offsets. The leader refuses commits that need more.
const BYTES_MAX: usize = 64 << 20;

/// Memory of a group or an offset besides its strings, roughly.
const OVERHEAD_BYTES: usize = 128;

/// A partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicPartition {
    pub topic: String,
    pub partition: i32,
}

/// An offset in a command.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Commit {
    #[prost(string, tag = "1")]
    pub topic: String,
    #[prost(int32, tag = "2")]
    pub partition: i32,
    #[prost(message, required, tag = "3")]
    pub committed: Committed,
}

/// A committed offset: the next record that the group will read.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Committed {
    #[prost(int64, tag = "1")]
    pub offset: i64,
    /// Leader epoch of the last record that was read; -1 if unknown.
    #[prost(int32, tag = "2")]
    pub leader_epoch: i32,
    /// Chosen by the client.
    #[prost(string, tag = "3")]
    pub metadata: String,
    #[prost(int64, tag = "4")]
    pub time_ms: i64,
    /// Id of the topic. A later topic of the same name has another one.
    #[prost(uint64, tag = "5")]
    pub topic_id: u64,
}

/// All groups with committed offsets.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Offsets {
    groups: BTreeMap<String, GroupOffsets>,
    /// Memory of `groups`.
    bytes: usize,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct GroupOffsets {
    /// When the group was last seen: the time of a commit, or it had members.
    used_ms: i64,
    offsets: BTreeMap<TopicPartition, Committed>,
}

/// The state as it is saved.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SavedOffsets {
    #[prost(message, repeated, tag = "1")]
    groups: Vec<SavedGroup>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct SavedGroup {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    offsets: Vec<Commit>,
    #[prost(int64, tag = "3")]
    used_ms: i64,
}

/// Removes the offsets of groups that nobody uses any more.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Expire {
    /// Groups that are in use at this time.
    #[prost(string, repeated, tag = "1")]
    pub used: Vec<String>,
    #[prost(int64, tag = "2")]
    pub time_ms: i64,
    /// Groups that were last used before this time are removed.
    #[prost(int64, tag = "3")]
    pub before_ms: i64,
}

impl Commit {
    pub fn place(&self) -> TopicPartition {
        TopicPartition {
            topic: self.topic.clone(),
            partition: self.partition,
        }
    }
}

impl Offsets {
    pub fn commit(&mut self, group: &str, commits: &[Commit]) -> Result<(), ErrorCode> {
        if commits.is_empty() {
            return Ok(()); // A group without offsets would stay for ever.
        }
        self.check_room(group)?;
        self.insert(group, commits);
        debug_assert!(commits.last().is_some_and(|last| {
            self.get(group)
                .and_then(|offsets| offsets.get(&last.place()))
                == Some(&last.committed)
        }));
        Ok(())
    }

    pub(crate) fn check_room(&self, group: &str) -> Result<(), ErrorCode> {
        if self.groups.len() < GROUPS_MAX || self.groups.contains_key(group) {
            Ok(())
        } else {
            Err(ErrorCode::InvalidCommitOffsetSize)
        }
    }

    /// Refuses commits that need more than is left, or than a stack's share. For the leader, before
    /// it proposes them: a command in the log must have the same result in all versions. So
    /// commands on their way and open transactions can exceed the limit, by their own limits.
    pub fn check_bytes(&self, group: &str, commits: &[Commit]) -> Result<(), ErrorCode> {
        let known = self.get(group);
        let growth = commits.iter().map(|commit| {
            let old = known.and_then(|known| known.get(&commit.place()));
            let old = old.map_or(0, |old| offset_bytes(&commit.topic, old));
            offset_bytes(&commit.topic, &commit.committed).saturating_sub(old)
        });
        let growth: usize = growth.sum();
        let name = known.map_or(OVERHEAD_BYTES + group.len(), |_| 0);
        if growth == 0 || self.has_room(group, name + growth) {
            Ok(())
        } else {
            Err(ErrorCode::InvalidCommitOffsetSize)
        }
    }

    fn has_room(&self, group: &str, added: usize) -> bool {
        let own = || of_same_stack(&self.groups, group);
        let has_too_much = own().is_some_and(|own| {
            let sizes = own.map(|(name, group)| group.bytes(name));
            exceeds_share(sizes, added, self.bytes, BYTES_MAX)
        });
        let has_too_many = !self.groups.contains_key(group)
            && own()
                .is_some_and(|own| exceeds_share(own.map(|_| 1), 1, self.groups.len(), GROUPS_MAX));
        self.bytes + added <= BYTES_MAX && !has_too_much && !has_too_many
    }

    pub(crate) fn insert(&mut self, group: &str, commits: &[Commit]) {
        if !self.groups.contains_key(group) {
            self.bytes += OVERHEAD_BYTES + group.len();
        }
        let group = self.groups.entry(group.to_owned()).or_default();
        for commit in commits {
            group.used_ms = group.used_ms.max(commit.committed.time_ms);
            let old = group
                .offsets
                .insert(commit.place(), commit.committed.clone());
            self.bytes += offset_bytes(&commit.topic, &commit.committed);
            self.bytes -= old.map_or(0, |old| offset_bytes(&commit.topic, &old));
        }
    }

    /// After removals in many groups.
    fn count_bytes(&mut self) {
        self.bytes = self
            .groups
            .iter()
            .map(|(name, group)| group.bytes(name))
            .sum();
    }

    /// Panics if the memory that limits commits was counted wrongly. Reads all offsets.
    pub fn check_invariants(&self) {
        let sizes = self.groups.iter().map(|(name, group)| group.bytes(name));
        assert_eq!(self.bytes, sizes.sum::<usize>());
        for group in self.groups.values() {
            // Otherwise a group could expire right after a commit.
            assert!(
                group
                    .offsets
                    .values()
                    .all(|offset| offset.time_ms <= group.used_ms)
            );
        }
    }

    /// Removes a group's offsets. `false` if there are none.
    pub fn remove_group(&mut self, group: &str) -> bool {
        let removed = self.groups.remove(group);
        self.bytes -= removed.as_ref().map_or(0, |stored| stored.bytes(group));
        removed.is_some()
    }

    pub fn remove(&mut self, group: &str, places: &[TopicPartition]) {
        if let Some(stored) = self.groups.get_mut(group) {
            self.bytes -= stored.bytes(group);
            stored.offsets.retain(|place, _| !places.contains(place));
            self.bytes += stored.bytes(group);
        }
    }

    /// Whether [`Offsets::expire`] would change something.
    pub fn must_expire(&self, expire: &Expire) -> bool {
        let old = self
            .groups
            .iter()
            .filter(|(_, group)| group.used_ms < expire.before_ms);
        let mut unused = old.filter(|(name, _)| !expire.used.contains(name));
        unused.next().is_some() || !expire.used.is_empty()
    }

    /// Removes the groups that were not used for long.
    pub fn expire(&mut self, expire: &Expire) {
        for name in &expire.used {
            if let Some(group) = self.groups.get_mut(name) {
                group.used_ms = group.used_ms.max(expire.time_ms);
            }
        }
        self.groups
            .retain(|_, group| group.used_ms >= expire.before_ms);
        self.count_bytes();
    }

    /// When a group was last used; `None` if it has no offsets.
    pub fn used_ms(&self, group: &str) -> Option<i64> {
        self.groups.get(group).map(|group| group.used_ms)
    }

    /// The ids of all topics with committed offsets.
    pub fn topics(&self) -> BTreeSet<u64> {
        let offsets = self
            .groups
            .values()
            .flat_map(|group| group.offsets.values());
        offsets.map(|offset| offset.topic_id).collect()
    }

    /// Removes the offsets of deleted topics.
    pub fn remove_topics(&mut self, ids: &[u64]) {
        for group in self.groups.values_mut() {
            group
                .offsets
                .retain(|_, offset| !ids.contains(&offset.topic_id));
        }
        self.groups.retain(|_, group| !group.offsets.is_empty());
        self.count_bytes();
    }

    /// Moves offsets back to the ends of their partitions, and removes those without a partition.
    /// `end_of` gets the id of a topic and the number of a partition.
    pub(crate) fn limit(&mut self, end_of: impl Fn(u64, i32) -> Option<i64>) {
        for group in self.groups.values_mut() {
            group.offsets.retain(|place, offset| {
                let end = end_of(offset.topic_id, place.partition);
                if let Some(end) = end.filter(|end| *end < offset.offset) {
                    (offset.offset, offset.leader_epoch) = (end, -1);
                }
                end.is_some()
            });
        }
        self.groups.retain(|_, group| !group.offsets.is_empty());
        self.count_bytes();
    }

    /// The offsets in `topics` of the groups after `after`, for a standby site. The page ends with
    /// the group that reaches `bytes_max`.
    pub fn page(&self, after: Option<String>, topics: Vec<u64>, bytes_max: usize) -> OffsetsPage {
        let wanted = BTreeSet::from_iter(topics.iter().copied());
        let start = after.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let (mut groups, mut last, mut bytes) = (Vec::new(), None, 0);
        for (name, group) in self.groups.range((start, Bound::Unbounded)) {
            let offsets = group.offsets.iter();
            let offsets = offsets.filter(|(_, offset)| wanted.contains(&offset.topic_id));
            let group = GroupCommits {
                name: name.clone(),
                commits: offsets.map(to_commit).collect(),
            };
            if !group.commits.is_empty() {
                bytes += group.encoded_len();
                groups.push(group);
            }
            if bytes >= bytes_max {
                last = Some(name.clone());
                break;
            }
        }
        OffsetsPage {
            after,
            last,
            topics,
            groups,
            cut: None,
        }
    }

    /// Replaces the offsets that a page of the primary site covers.
    pub fn replace(&mut self, page: &OffsetsPage) {
        let topics = BTreeSet::from_iter(&page.topics);
        self.groups.retain(|name, group| {
            if page.covers(name) {
                let offsets = &mut group.offsets;
                offsets.retain(|_, offset| !topics.contains(&offset.topic_id));
            }
            !group.offsets.is_empty()
        });
        self.count_bytes();
        for group in page.groups.iter().filter(|group| !group.commits.is_empty()) {
            self.insert(&group.name, &group.commits);
        }
    }

    pub fn get(&self, group: &str) -> Option<&BTreeMap<TopicPartition, Committed>> {
        self.groups.get(group).map(|group| &group.offsets)
    }

    pub fn groups(&self) -> impl Iterator<Item = &str> {
        self.groups.keys().map(String::as_str)
    }

    pub fn save(&self) -> SavedOffsets {
        let groups = self.groups.iter().map(|(name, group)| SavedGroup {
            name: name.clone(),
            offsets: group.offsets.iter().map(to_commit).collect(),
            used_ms: group.used_ms,
        });
        let saved = SavedOffsets {
            groups: groups.collect(),
        };
        // Otherwise a replica would differ from the others after its restart.
        debug_assert!(Offsets::load(&saved) == *self);
        saved
    }

    pub fn load(saved: &SavedOffsets) -> Offsets {
        let mut offsets = Offsets::default();
        for group in &saved.groups {
            offsets.insert(&group.name, &group.offsets);
            if let Some(loaded) = offsets.groups.get_mut(&group.name) {
                loaded.used_ms = loaded.used_ms.max(group.used_ms);
            }
        }
        offsets
    }
}

impl GroupOffsets {
    fn bytes(&self, name: &str) -> usize {
        let offsets = self.offsets.iter();
        let offsets = offsets.map(|(place, offset)| offset_bytes(&place.topic, offset));
        OVERHEAD_BYTES + name.len() + offsets.sum::<usize>()
    }
}

fn offset_bytes(topic: &str, committed: &Committed) -> usize {
    OVERHEAD_BYTES + topic.len() + committed.metadata.len()
}

fn to_commit((place, committed): (&TopicPartition, &Committed)) -> Commit {
    Commit {
        topic: place.topic.clone(),
        partition: place.partition,
        committed: committed.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(topic: &str, partition: i32, offset: i64) -> Commit {
        Commit {
            topic: topic.to_owned(),
            partition,
            committed: Committed {
                offset,
                topic_id: u64::from(topic.as_bytes()[0]),
                ..Committed::default()
            },
        }
    }

    #[test]
    fn offsets_survive_saving_and_end_with_their_topic() {
        let mut offsets = Offsets::default();
        for (group, topic, partition, offset) in [
            ("readers", "a", 0, 5),
            ("readers", "b", 1, 6),
            ("readers", "a", 0, 9),
            ("others", "a", 0, 1),
        ] {
            let commits = [commit(topic, partition, offset)];
            assert_eq!(offsets.commit(group, &commits), Ok(()));
        }
        assert_eq!(Offsets::load(&offsets.save()), offsets);
        assert_eq!(offsets.topics(), [97, 98].into());
        offsets.remove_topics(&[97]);
        assert_eq!(offsets.groups().collect::<Vec<_>>(), ["readers"]);
        assert_eq!(offsets.get("readers").unwrap().len(), 1);
    }

    #[test]
    fn groups_have_a_bound() {
        let mut offsets = Offsets::default();
        for group in 0..GROUPS_MAX {
            let commits = [commit("a", 0, 1)];
            assert_eq!(offsets.commit(&group.to_string(), &commits), Ok(()));
        }
        let refused = Err(ErrorCode::InvalidCommitOffsetSize);
        assert_eq!(offsets.commit("more", &[commit("a", 0, 1)]), refused);
        assert_eq!(offsets.commit("7", &[commit("a", 0, 1)]), Ok(()));
    }

    #[test]
    fn a_stack_leaves_half_of_the_memory_to_others() {
        let mut commits = Vec::from_iter((0..100).map(|partition| commit("a", partition, 1)));
        for commit in &mut commits {
            commit.committed.metadata = "x".repeat(METADATA_BYTES_MAX);
        }
        let mut offsets = Offsets::default();
        for group in (0..200).map(|number| format!("_stack.hog.kafka-{number}.readers")) {
            if offsets.check_bytes(&group, &commits).is_ok() {
                assert_eq!(offsets.commit(&group, &commits), Ok(()));
            }
        }

        assert!((BYTES_MAX * 2 / 5..=BYTES_MAX / 2).contains(&offsets.bytes));
        assert_eq!(
            offsets.check_bytes("_stack.hog-2.kafka.a", &commits),
            Ok(())
        );
    }

    #[test]
    fn a_stack_leaves_half_of_the_groups_to_others() {
        let mut offsets = Offsets::default();
        let commits = [commit("a", 0, 1)];
        let names = (0..GROUPS_MAX).map(|number| format!("_stack.hog.kafka.{number}"));
        for group in names {
            if offsets.check_bytes(&group, &commits).is_err() {
                break;
            }
            assert_eq!(offsets.commit(&group, &commits), Ok(()));
        }

        assert_eq!(offsets.groups.len(), GROUPS_MAX / 2);
        assert_eq!(offsets.check_bytes("_stack.shop.kafka.a", &commits), Ok(()));
    }

    #[test]
    fn the_leader_refuses_growth_above_the_bound_in_bytes() {
        let large = |partition| {
            let mut commit = commit("a", partition, 1);
            commit.committed.metadata = "x".repeat(METADATA_BYTES_MAX);
            commit
        };
        let (mut offsets, commits) = (Offsets::default(), Vec::from_iter((0..100).map(large)));
        assert_eq!(offsets.commit("small", &[commit("a", 0, 1)]), Ok(()));
        for group in (0..200).map(|number| number.to_string()) {
            if offsets.check_bytes(&group, &commits).is_ok() {
                assert_eq!(offsets.commit(&group, &commits), Ok(()));
            }
        }
        let saved = offsets.save().encoded_len();
        assert!((BYTES_MAX * 9 / 10..BYTES_MAX).contains(&saved), "{saved}");
        // The log may have more: from an older leader, or proposed at the same time.
        assert_eq!(offsets.commit("late", &commits), Ok(()));
        let refused = Err(ErrorCode::InvalidCommitOffsetSize);
        assert_eq!(offsets.check_bytes("new", &[commit("a", 0, 1)]), refused);
        assert_eq!(offsets.check_bytes("small", &[large(0)]), refused);
        assert_eq!(offsets.check_bytes("small", &[commit("a", 0, 2)]), Ok(()));
        assert_eq!(offsets.check_bytes("7", &commits), Ok(()));
        assert!(offsets.remove_group("late") && offsets.remove_group("7"));
        assert_eq!(offsets.check_bytes("new", &commits), Ok(()));
    }

    #[test]
    fn each_removal_frees_its_bytes() {
        let removals: [fn(&mut Offsets); 6] = [
            |offsets| _ = offsets.remove_group("g"),
            |offsets| offsets.remove("g", &[commit("a", 0, 1).place()]),
            |offsets| offsets.remove_topics(&[97]),
            |offsets| offsets.limit(|topic, _| (topic == 97).then_some(0)),
            |offsets| offsets.replace(&Offsets::default().page(None, vec![97], 1)),
            |offsets| {
                offsets.expire(&Expire {
                    before_ms: 1,
                    ..Expire::default()
                });
            },
        ];
        for remove in removals {
            let mut offsets = Offsets::default();
            offsets.insert(
                "g",
                &[commit("a", 0, 1), commit("b", 0, 1), commit("a", 0, 2)],
            );
            let before = offsets.bytes;
            remove(&mut offsets);
            assert!(offsets.bytes < before);
            assert_eq!(offsets, Offsets::load(&offsets.save()));
        }
    }

    #[test]
    fn groups_that_nobody_uses_expire() {
        let mut offsets = Offsets::default();
        for (group, time_ms) in [("old", 10), ("reading", 10), ("committing", 60)] {
            let mut commit = commit("a", 0, 1);
            commit.committed.time_ms = time_ms;
            assert_eq!(offsets.commit(group, &[commit]), Ok(()));
        }
        assert_eq!(offsets.commit("empty", &[]), Ok(()));
        assert_eq!(offsets.get("empty"), None);
        let mut expire = Expire {
            used: vec!["reading".to_owned()],
            time_ms: 70,
            before_ms: 50,
        };
        offsets.expire(&expire);
        assert_eq!(
            offsets.groups().collect::<Vec<_>>(),
            ["committing", "reading"]
        );
        expire.used.clear();
        assert!(!offsets.must_expire(&expire));
        let mut saved = Offsets::load(&offsets.save());
        assert_eq!(saved, offsets);
        expire.before_ms = 65;
        assert!(saved.must_expire(&expire));
        saved.expire(&expire);
        assert_eq!(saved.groups().collect::<Vec<_>>(), ["reading"]);
    }
}
