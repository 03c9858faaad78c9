//! Changes of the topics that two sites share.
//!
//! Invariant: on a standby, a followed topic has no record that the primary's topic of the same
//! origin lacks. So topics that may have one are removed when the site begins to follow them. A
//! former primary keeps its topics: each partition drops its lost records before it copies any.

use super::records::Key;
use super::{ClusterState, Pairing};
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use cluster_types::site::{Site, SiteRole};
use cluster_types::site_topics::{FollowedTopic, SiteTopics, TopicChange, TopicCopies, matches};
use std::sync::Arc;
use topics::Command;

#[cfg(test)]
mod tests;

impl ClusterState {
    pub(super) fn apply_to_topics(
        &mut self,
        command: &Command,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        self.check_followed_topic(command)?;
        match command {
            Command::TopicRemove { name, id } => {
                self.streams.check_id(name, *id)?;
                self.remove_topic(name, at)
            }
            Command::TopicCreate {
                name, partitions, ..
            }
            | Command::TopicGrow {
                name, partitions, ..
            } if at.feature_level >= base::feature_level::V0_3 => {
                self.check_partitions(name, *partitions)?;
                let result = self.streams.apply(command, at)?;
                self.inherit_topic_settings();
                Ok(result)
            }
            Command::TopicSet { .. } => {
                let result = self.streams.apply(command, at)?;
                self.inherit_topic_settings();
                Ok(result)
            }
            _ => self.streams.apply(command, at),
        }
    }

    fn remove_topic(&mut self, name: &str, at: EntryContext) -> Result<CommandResult, Refused> {
        self.streams.remove_topic(name, at)?;
        self.forget_copy(name);
        Ok(CommandResult::Nothing)
    }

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
            TopicChange::Raise(primary) => self.streams.raise_counters(site.as_deref(), *primary),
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
            let brokers = self
                .streams
                .brokers
                .values()
                .filter(|broker| !broker.is_drained);
            let brokers = u32::try_from(brokers.count()).unwrap_or(u32::MAX);
            self.streams.create_topic(
                name,
                topic.partitions,
                topic.replicas.min(brokers).max(1),
                settings,
                &Default::default(),
                at,
            )?;
            self.with_site_topics(|topics| {
                topics.origins.insert(name.clone(), topic.origin);
            });
            return Ok(());
        };
        self.streams
            .check_set(name, settings)
            .map_err(topics::refused)?;
        if own.partitions.len() != topic.partitions as usize {
            self.streams
                .grow_topic(name, topic.partitions, &Default::default(), at)?;
        }
        if own.settings != *settings {
            self.streams.set_topic(name, settings, at)?;
        }
        Ok(())
    }

    /// Only the primary changes a followed topic. A standby may remove its copy, to get a new one.
    fn check_followed_topic(&self, command: &Command) -> Result<(), Refused> {
        let Some(site) = &self.site else {
            return Ok(());
        };
        let role = site.state.role;
        let name = match command {
            // The standby would continue its copy with other records at the same offsets.
            Command::TopicRestore { name, .. } if matches(&site.topics.patterns, name) => {
                let message = format!(
                    "the sites share topic {name}: restore it under another name, with --into"
                );
                return refuse(Refusal::Invalid, message);
            }
            Command::TopicRebuild { name } if matches(&site.topics.patterns, name) => {
                let message = format!(
                    "the sites share topic {name}, and their replicas would diverge: use the \
                     other site's replica, or stop following the topic first"
                );
                return refuse(Refusal::Invalid, message);
            }
            Command::TopicRemove { name, .. } if role != SiteRole::Standby => name,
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
                    "site {} has a topic {topic}, which it would lose as a standby: add --discard to replace it",
                    pairing.name
                );
                refuse(Refusal::Conflict, message)
            }
            _ => Ok(()),
        }
    }

    /// The state after a pairing that [`ClusterState::check_topics`] has accepted.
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
    pub(super) fn change_role_of_topics(site: &mut Site, before: SiteRole) {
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
    fn forget_copy(&mut self, name: &str) {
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
