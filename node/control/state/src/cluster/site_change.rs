//! The commands of a site, as they are stored in the log.

use cluster_types::site::{Promotion, SitePeer, SiteState, SiteWitness};
use cluster_types::site_topics::TopicChange;
use fleet::secret::Version;
use serde::{Deserialize, Serialize};
use service::Spec;

/// Makes a cluster a site, or changes how it reaches its peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pairing {
    pub pair: u64,
    pub name: String,
    pub is_primary: bool,
    pub peer: SitePeer,
    #[serde(default)]
    pub is_follower: bool,
    pub lease_ms: Option<u64>,
    pub witness: Option<SiteWitness>,
    /// [`cluster_types::site_topics::SiteTopics::patterns`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topics: Vec<String>,
    /// Version 1 of [`cluster_types::site::PEER_KEY_SECRET`].
    pub peer_key: Option<Version>,
    /// Whether a new standby may have data, which it then loses.
    pub discard: bool,
}

/// A change of the site, or of a service or secret that it follows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SiteChange {
    Pair(Box<Pairing>),
    /// Ends the pairing.
    Remove,
    /// The peer has other managers, or another CA. Ignored if `from` is outdated.
    UpdatePeer {
        from: Box<SitePeer>,
        to: Box<SitePeer>,
    },
    /// The peer had this state.
    Observe(SiteState),
    StartPromotion(Promotion),
    /// An operator starts a full copy from a backup with this revision.
    StartSeed(u64),
    /// Starts a forced failover, if its loss is within the limit of the pair.
    StartAutomaticPromotion,
    /// Ends a failover without a takeover, for this reason.
    CancelPromotion(String),
    /// `is_complete`: the primary has yielded, and this site has all its changes.
    EndPromotion {
        is_complete: bool,
    },
    /// Makes the site a standby that was fenced in this epoch.
    Rejoin {
        epoch: u64,
    },
    Progress {
        synced_ms: Option<u64>,
        primary_revision: u64,
        #[serde(default)]
        lag_bytes: u64,
    },
    Problem(Option<String>),
    WitnessProblem(Option<String>),
    /// The hook has run for this state of the site.
    HookEnded {
        state: SiteState,
        manager: String,
        failure: Option<String>,
    },
    PutService(Box<Spec>),
    RemoveService(String),
    PutSecret {
        name: String,
        version: u64,
        data: Version,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stack: Option<String>,
    },
    RemoveSecret(String),
    Topics(Box<TopicChange>),
}

/// What changes of a site need to know about the keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeySummary {
    pub revision: u64,
    pub count: u64,
}
