//! Changes of the topics that two sites share.
//!
//! Invariant: on a standby, a followed topic has no record that the primary's topic of the same
//! origin lacks. So topics that may have one are removed when the site begins to follow them.

#[cfg(test)]
mod tests;

use super::{EntryContext, Refused, refuse};
use crate::records::Key;
use crate::site::{Pairing, Site, SiteRole};
use crate::site_topics::{
    EPOCH_MARGIN, FollowedTopic, PRODUCER_MARGIN, SiteTopics, TopicChange, TopicCopies,
    TopicCounters, matches,
};
use crate::{Command, Fleet};
use base::error::Refusal;
use base::types::GroupId;
use std::sync::Arc;

impl Fleet {
    pub(super) fn follow_topics(
        &mut self,
        change: &TopicChange,
        at: EntryContext,
    ) -> Result<(), Refused> {
        let site = self.site.clone();
        let follows = |name: &str| site.iter().any(|site| site.topics.follows(name));
        match change {
            TopicChange::Put(FollowedTopic { name, .. }) | TopicChange::Remove(name)
                if !follows(name) =>
            {
                let message = format!("this site does not follow topic {name}");
                return refuse(Refusal::Conflict, message);
            }
            TopicChange::Put(topic) => self.put_followed(topic, at)?,
            TopicChange::Remove(name) => _ = self.remove_topic(name, at)?,
            TopicChange::Raise(primary) => self.raise_counters(*primary),
            TopicChange::Progress {
                patterns,
                ids,
                copies,
            } => {
                let topics = &self.streams.topics;
                let is_same = |(name, id): &(String, u64)| {
                    topics.get(name).is_some_and(|topic| topic.id == *id)
                };
                let has_patterns = site.iter().any(|site| site.topics.patterns == *patterns);
                if !has_patterns || !ids.iter().all(is_same) {
                    return refuse(Refusal::Conflict, "the followed topics have changed");
                }
                self.with_site_topics(|topics| topics.copies.clone_from(copies));
            }
            TopicChange::Problem(problem) => {
                self.with_site_topics(|topics| topics.problem.clone_from(problem));
            }
        }
        Ok(())
    }

    fn put_followed(&mut self, topic: &FollowedTopic, at: EntryContext) -> Result<(), Refused> {
        let FollowedTopic { name, settings, .. } = topic;
        let Some(own) = self.streams.topics.get(name).cloned() else {
            let brokers = self.streams.brokers.values().filter(|one| !one.is_drained);
            let brokers = u32::try_from(brokers.count()).unwrap_or(u32::MAX);
            let shape = (topic.partitions, topic.replicas.min(brokers).max(1));
            self.create_topic(name, shape, settings, at)?;
            self.with_site_topics(|topics| {
                topics.origins.insert(name.clone(), topic.origin);
            });
            return Ok(());
        };
        self.streams.check_set(name, settings)?;
        if own.partitions.len() != topic.partitions as usize {
            self.grow_topic(name, topic.partitions, at)?;
        }
        if own.settings != *settings {
            self.set_topic(name, settings, at)?;
        }
        Ok(())
    }

    /// The leaders of the partitions begin the new epochs.
    fn raise_counters(&mut self, primary: TopicCounters) {
        let epoch = primary.leader_epoch.saturating_add(EPOCH_MARGIN);
        let producer = primary.producer_id.saturating_add(PRODUCER_MARGIN);
        let counters = &mut self.streams.counters;
        counters.epochs = counters.epochs.max(epoch);
        counters.producers = counters.producers.max(producer);
        self.mark_dirty(Key::StreamCounters);
        let groups = self.followed_topics().flat_map(|(_, one)| &one.partitions);
        for group in groups.copied().collect::<Vec<GroupId>>() {
            if let Some(partition) = self.streams.partitions.get_mut(&group)
                && partition.epoch < epoch
            {
                partition.epoch = epoch;
                self.mark_dirty(Key::Partition(group));
            }
        }
    }

    /// Only the primary changes a followed topic. A standby may remove its copy, to get a new one.
    pub(super) fn check_followed_topic(&self, command: &Command) -> Result<(), Refused> {
        let Some(site) = &self.site else {
            return Ok(());
        };
        let role = site.state.role;
        let name = match command {
            Command::TopicRemove { name } if role != SiteRole::Standby => name,
            Command::TopicCreate { name, .. }
            | Command::TopicGrow { name, .. }
            | Command::TopicSet { name, .. } => name,
            _ => return Ok(()),
        };
        if role == SiteRole::Primary || !matches(&site.topics.patterns, name) {
            return Ok(());
        }
        let site = &site.name;
        let message =
            format!("the sites share topic {name}, and {site} is {role}: change it on the primary");
        refuse(Refusal::Invalid, message)
    }

    /// Refuses a pairing in which a standby would lose topics by surprise. `followed` are the
    /// patterns whose topics are copies already.
    pub(super) fn check_topics(
        &self,
        followed: &[String],
        pairing: &Pairing,
    ) -> Result<(), Refused> {
        // It is not fenced for lost records, so it could keep records that a failover has lost.
        if pairing.is_follower && !pairing.topics.is_empty() {
            return refuse(Refusal::Invalid, "a follower cannot follow topics");
        }
        match self.newly_followed(followed, pairing).first() {
            Some(topic) if !pairing.discard => {
                let message = format!(
                    "site {} has a topic {topic}, which a standby loses: add --discard to replace it",
                    pairing.name
                );
                refuse(Refusal::Conflict, message)
            }
            _ => Ok(()),
        }
    }

    /// The state after a pairing that [`Fleet::check_topics`] has accepted.
    pub(super) fn pair_topics(
        &mut self,
        mut topics: SiteTopics,
        pairing: &Pairing,
        at: EntryContext,
    ) -> SiteTopics {
        let replaced = self.newly_followed(&topics.patterns, pairing);
        self.remove_topics(replaced, &mut topics, at);
        if topics.patterns != pairing.topics {
            topics.patterns.clone_from(&pairing.topics);
            (topics.copies.listed_ms, topics.problem) = (None, None);
            let copies = &mut topics.copies.topics;
            copies.retain(|name, _| matches(&pairing.topics, name));
        }
        topics
    }

    fn newly_followed(&self, followed: &[String], pairing: &Pairing) -> Vec<String> {
        let site = self.site.as_deref();
        let is_active = match site.filter(|site| site.state.pair == pairing.pair) {
            Some(site) => site.state.role.is_active(),
            None => pairing.is_primary,
        };
        let is_new = |name: &&String| matches(&pairing.topics, name) && !matches(followed, name);
        let names = self.streams.topics.keys().filter(|_| !is_active);
        names.filter(is_new).cloned().collect()
    }

    /// The site had the role `before`, and now has another one.
    pub(super) fn change_role_of_topics(
        &mut self,
        site: &mut Site,
        before: SiteRole,
        at: EntryContext,
    ) {
        let topics = &mut site.topics;
        if topics.patterns.is_empty() {
            return;
        }
        match (before, site.state.role) {
            (SiteRole::Promoting, SiteRole::Primary) => {
                topics.takeover = Some(std::mem::take(&mut topics.copies));
                topics.problem = None;
            }
            // The other site has taken over with exactly these records.
            (SiteRole::Yielding, SiteRole::Standby) => {
                (topics.copies.listed_ms, topics.takeover) = (site.synced_ms, None);
            }
            (SiteRole::Fenced, SiteRole::Standby) => {
                let names = self.followed_topics().map(|(name, _)| name.clone());
                self.remove_topics(names.collect(), topics, at);
                (topics.copies, topics.takeover) = (TopicCopies::default(), None);
            }
            _ => {}
        }
    }

    fn remove_topics(&mut self, names: Vec<String>, topics: &mut SiteTopics, at: EntryContext) {
        for name in names {
            // Refused only if it does not exist.
            self.remove_topic(&name, at).ok();
            topics.origins.remove(&name);
        }
    }

    /// This site no longer has a topic, whoever has removed it.
    pub(super) fn forget_copy(&mut self, name: &str) {
        let knows =
            |site: &Arc<Site>| site.topics.follows(name) || site.topics.origins.contains_key(name);
        if !self.site.as_ref().is_some_and(knows) {
            return;
        }
        self.with_site_topics(|topics| {
            topics.origins.remove(name);
            match topics.copies.topics.get_mut(name) {
                Some(copy) => (copy.synced_ms, copy.offsets) = (None, Vec::new()),
                None => topics.copies.listed_ms = None,
            }
        });
    }

    fn with_site_topics(&mut self, change: impl FnOnce(&mut SiteTopics)) {
        if let Some(site) = &mut self.site {
            change(&mut Arc::make_mut(site).topics);
            self.mark_dirty(Key::Site);
        }
    }
}
