//! What a broker reads of the state of the control group.

use crate::Streams;
use access::AccessSettings;
use base::types::GroupId;
use cluster_types::backup::RestoredFrom;
use cluster_types::site::Site;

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
