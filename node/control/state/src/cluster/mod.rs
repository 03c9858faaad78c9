//! The part of the state that every manager holds in memory: the three subjects, and what concerns
//! the cluster as a whole.
//!
//! Each subject applies its own commands. Here they get their place in the log, their events are
//! numbered, and the changes that span subjects are composed: those of a site, and a restore.
//!
//! Reading order: [`ClusterState`], here; `command`; `apply`; `events` with [`audit`]; `records`;
//! `backup`, `backup_schedule`; `builtin_topics`; `repair`; `machines`; `site`, with `site_change`,
//! `site_topics` and `follower`.

mod apply;
pub mod audit;
mod backup;
mod backup_schedule;
mod builtin_topics;
mod command;
mod events;
mod follower;
mod machines;
mod records;
mod repair;
mod site;
mod site_change;
mod site_topics;
mod webhooks;

pub use backup_schedule::BackupChange;
pub use command::{ClusterCommand, ControlCommand};
pub use events::EVENTS_MAX;
pub use site_change::{KeySummary, Pairing, SiteChange};

use access::{Access, AccessSettings};
use base::records::Changes;
use cluster_types::backup::{BackupSettings, RestoredFrom};
use cluster_types::backup_schedule::BackupStatus;
use cluster_types::machine::Machines;
use cluster_types::repair::RepairState;
use cluster_types::site::Site;
use cluster_types::webhooks::Webhook;
use fleet::Fleet;
use std::sync::Arc;
use topics::{Streams, StreamsView, Topic, TopicDefaults};

/// A copy is cheap: it shares all maps with the original.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterState {
    pub fleet: Fleet,
    pub streams: Streams,
    pub access: Access,
    /// The recovery key, and the backup from which the cluster was restored.
    pub backup: BackupSettings,
    pub backup_status: Arc<BackupStatus>,
    pub repair: Arc<RepairState>,
    pub machines: Arc<Machines>,
    /// None if the cluster is not paired with another one.
    pub site: Option<Arc<Site>>,
    /// Whether an operator has ended the pair and left this cluster as the one that serves.
    pub is_sole_site: bool,
    /// By name.
    pub webhooks: base::map::PersistentMap<String, Webhook>,
    /// Recent events.
    pub events: audit::Events,
    pub audit: audit::AuditLog,
    /// The last entry that changed any of this.
    pub index: u64,
    changes: Changes<records::Key>,
}

impl ClusterState {
    /// Time stamp of the newest event, milliseconds since the Unix epoch. Zero: no events.
    pub fn newest_ms(&self) -> u64 {
        self.events
            .last_key_value()
            .map_or(0, |(_, event)| event.time_ms)
    }

    /// The topics that this site shares with its peer.
    pub fn followed_topics(&self) -> impl Iterator<Item = (&String, &Topic)> {
        self.streams.followed_by(self.site.as_deref())
    }
}

impl StreamsView for ClusterState {
    fn streams(&self) -> &Streams {
        &self.streams
    }

    fn index(&self) -> u64 {
        self.index
    }

    fn access_settings(&self) -> &AccessSettings {
        &self.access.settings
    }

    fn site(&self) -> Option<&Site> {
        self.site.as_deref()
    }

    fn topic_defaults(&self, topic: &str) -> TopicDefaults {
        let defaults = self.builtin_settings(topic).map(|settings| TopicDefaults {
            partitions: settings.partitions,
            no_auto_create: settings.no_auto_create,
        });
        defaults.unwrap_or_default()
    }

    fn check_partition_share(&self, topic: &str, total: u32) -> Result<(), String> {
        let checked = self.check_partitions(topic, total);
        checked.map_err(|refused| refused.message)
    }

    fn topic_quota(&self, stack: &str) -> Option<u64> {
        self.fleet
            .quota(stack, service::share::Resource::TopicBytes)
    }

    fn restored(&self) -> Option<RestoredFrom> {
        self.backup.restored
    }
}
