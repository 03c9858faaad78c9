//! The topics that two sites share: their patterns, and the counters that a standby keeps above
//! those of the primary.

use crate::records::Key;
use crate::{OFFSETS, Streams, Topic};
use base::types::GroupId;
use cluster_types::site::Site;
use cluster_types::site_topics::TopicCounters;

const PATTERNS_MAX: usize = 64;

/// A standby keeps its leader epochs this far above the primary's. Clients ignore a leader with an
/// older epoch than they have seen.
const EPOCH_MARGIN: i32 = 100_000;

/// The same for the ids of producers. A new producer with the id of a copied one would have its
/// records taken for duplicates.
pub const PRODUCER_MARGIN: i64 = 1_000_000_000;

/// Checks the patterns of a pair.
pub fn check_patterns(patterns: &[String]) -> Result<(), String> {
    if patterns.len() > PATTERNS_MAX {
        return Err(format!(
            "a pair has at most {PATTERNS_MAX} topic patterns: use one such as `orders.*`"
        ));
    }
    let is_valid = |pattern: &&String| {
        let name = pattern.strip_suffix('*').map(|start| format!("{start}x"));
        *pattern != OFFSETS && stream::topics::check_name(name.as_ref().unwrap_or(pattern)).is_ok()
    };
    match patterns.iter().find(|pattern| !is_valid(pattern)) {
        None => Ok(()),
        Some(pattern) => Err(format!(
            "`{}` is not a topic pattern: use a name, or a prefix followed by `*`",
            pattern.escape_debug()
        )),
    }
}

impl Streams {
    /// The topics that `site` shares with its peer.
    pub fn followed_by<'a>(
        &'a self,
        site: Option<&'a Site>,
    ) -> impl Iterator<Item = (&'a String, &'a Topic)> {
        let is_followed = move |name| site.is_some_and(|site| site.topics.follows(name));
        self.topics
            .iter()
            .filter(move |(name, _)| is_followed(name.as_str()))
    }

    pub fn topic_counters(&self) -> TopicCounters {
        let epochs = self.partitions.values().map(|partition| partition.epoch);
        TopicCounters {
            leader_epoch: epochs.fold(self.counters.epochs, i32::max),
            producer_id: self.counters.producers,
        }
    }

    /// Whether this standby need not raise its counters yet. The primary may continue for long
    /// before it must.
    pub fn is_above(&self, site: Option<&Site>, primary: TopicCounters) -> bool {
        let groups = self
            .followed_by(site)
            .flat_map(|(_, topic)| &topic.partitions);
        let partitions = groups.filter_map(|group| self.partitions.get(group));
        let epochs = partitions.map(|partition| partition.epoch);
        let epoch = epochs.fold(self.counters.epochs, i32::min);
        epoch >= primary.leader_epoch.saturating_add(EPOCH_MARGIN / 2)
            && self.counters.producers >= primary.producer_id.saturating_add(PRODUCER_MARGIN / 2)
    }

    /// The leaders of the partitions begin the new epochs.
    pub fn raise_counters(&mut self, site: Option<&Site>, primary: TopicCounters) {
        let epoch = primary.leader_epoch.saturating_add(EPOCH_MARGIN);
        let producer = primary.producer_id.saturating_add(PRODUCER_MARGIN);
        self.counters.epochs = self.counters.epochs.max(epoch);
        self.counters.producers = self.counters.producers.max(producer);
        self.changes.mark(Key::Counters);
        let groups = self
            .followed_by(site)
            .flat_map(|(_, topic)| &topic.partitions);
        for group in groups.copied().collect::<Vec<GroupId>>() {
            if let Some(partition) = self.partitions.get_mut(&group)
                && partition.epoch < epoch
            {
                partition.epoch = epoch;
                self.changes.mark(Key::Partition(group));
            }
        }
    }
}
