//! What a broker reads of the state of the control group.

use crate::Streams;
use access::AccessSettings;
use base::types::GroupId;
use cluster_types::backup::RestoredFrom;
use cluster_types::site::Site;

/// What the built-in service of a topic says about its creation.
#[derive(Clone, Copy, Default)]
pub struct TopicDefaults {
    pub partitions: Option<u32>,
    pub no_auto_create: bool,
}

/// The state after one entry, without the subjects that streams do not know.
pub trait StreamsView: Send + Sync {
    fn streams(&self) -> &Streams;

    /// The last entry that has changed this state.
    fn index(&self) -> u64;

    fn access_settings(&self) -> &AccessSettings;

    /// None if the cluster is not paired with another one.
    fn site(&self) -> Option<&Site>;

    /// None if the cluster was not restored.
    fn restored(&self) -> Option<RestoredFrom>;

    fn topic_defaults(&self, topic: &str) -> TopicDefaults;

    /// Says why the stack of `topic` cannot let it have `total` partitions.
    fn check_partition_share(&self, topic: &str, total: u32) -> Result<(), String>;

    /// The most bytes that the topics of a stack may have on one broker.
    fn topic_quota(&self, stack: &str) -> Option<u64>;

    /// The site, if it shares this partition with its peer.
    fn site_of(&self, group: GroupId) -> Option<&Site> {
        let site = self.site()?;
        let topic = &self.streams().partitions.get(&group)?.topic;
        site.topics.follows(topic).then_some(site)
    }

    /// Whether the other site, or a restore, decides what happens to this partition.
    fn is_copy(&self, group: GroupId) -> bool {
        let site = self.site_of(group);
        site.is_some_and(|site| !site.state.role.is_active()) || self.streams().is_restoring(group)
    }
}
