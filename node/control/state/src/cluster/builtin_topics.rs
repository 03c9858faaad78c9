//! The topics of built-in services: their stack's share of the partitions, and the settings that
//! they inherit from their service.

use super::ClusterState;
use base::error::Refusal;
use base::records::{Refused, refuse};
use service::builtin::BuiltinSettings;
use service::share::{Resource, Usage};
use stream::topics::{namespace_of, stack_of};

impl ClusterState {
    pub fn partition_usage(&self, stack: &str) -> Usage {
        let (used, others) = self.streams.partitions_of(stack);
        let limit = Resource::Partitions.limit();
        let usage = Resource::Partitions.usage(limit, used, others, true);
        usage.with_quota(self.fleet.quota(stack, Resource::Partitions), others)
    }

    /// Refuses to let `topic` have `total` partitions if that exceeds the share of its stack.
    pub(super) fn check_partitions(&self, topic: &str, total: u32) -> Result<(), Refused> {
        // A standby must accept what the primary has.
        let Some(stack) = stack_of(topic).filter(|_| !self.fleet.view.is_suspended) else {
            return Ok(());
        };
        let known = self.streams.topics.get(topic);
        let before = known.map_or(0, |topic| topic.partitions.len() as u64);
        let added = u64::from(total).saturating_sub(before);
        let checked = self.partition_usage(stack).check(stack, added);
        checked.or_else(|message| refuse(Refusal::Invalid, message))
    }

    pub(super) fn builtin_settings(&self, topic: &str) -> Option<&BuiltinSettings> {
        let spec = self.fleet.builtin_service(namespace_of(topic)?)?;
        Some(&spec.builtin_settings)
    }

    /// Gives the topics of built-in services their current defaults. Those of a service that was
    /// removed keep the last ones.
    pub(super) fn inherit_topic_settings(&mut self) {
        if self.fleet.view.is_suspended {
            return;
        }
        let topics = self.streams.topics.clone();
        for name in topics.keys().filter(|name| stack_of(name).is_some()) {
            if let Some(settings) = self.builtin_settings(name) {
                let defaults = settings.topic_defaults.clone();
                self.streams.inherit_settings(name, &defaults);
            }
        }
    }
}
