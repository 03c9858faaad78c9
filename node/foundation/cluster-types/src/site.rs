//! Replicated state of a site: a cluster that is paired with another one, as primary or standby.
//!
//! Neither site changes the other. Each reads the [`SiteState`] of its peer and reacts to it:
//!
//! ```text
//!                  standby site                   primary site
//! failover         standby -> promoting           primary -> yielding
//!   complete       promoting -> primary           yielding -> standby
//!   cancelled      promoting -> standby           yielding -> primary
//!   forced         promoting -> primary           any -> fenced; `site rejoin` -> standby
//! ```
//!
//! A third cluster can be a follower of either site. The pair does not know it.

use crate::site_topics::SiteTopics;
use base::types::ClusterId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The secret with the API key for the peer and, in a second line, the token of the witness. Users
/// cannot create or mount a secret of this name.
pub const PEER_KEY_SECRET: &str = "_site-key";

/// User of the API key with which the peer reads this site.
pub const PEER_USER: &str = "peer-site";

/// Start of the user of a follower's API key. The name of the follower is the rest.
pub const FOLLOWER_USER_PREFIX: &str = "peer-site.";

/// Revisions that a forced failover skips, because the former primary may have used them: 115 days
/// at 100,000 writes per second.
pub const REVISION_GAP: u64 = 1_000_000_000_000;

/// Maximum number of [`SitePeer::endpoints`].
pub const ENDPOINTS_MAX: usize = 16;

/// The role of a site in its pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "lowercase")]
pub enum SiteRole {
    /// Accepts writes and runs tasks.
    Primary,
    /// A primary that has stopped writes, so that the standby can take over without loss.
    Yielding,
    /// A former primary, or a follower of one. It may have changes that the new primary lacks.
    Fenced,
    /// Follows the primary.
    Standby,
    /// A standby during a failover. It no longer renews the lease of the primary.
    Promoting,
    /// A third site. It follows one site of a pair, renews no lease, and cannot take over.
    Follower,
}

/// What the peer of a site reacts to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteState {
    /// Random number that both sites of a pair have.
    pub pair: u64,
    pub role: SiteRole,
    /// Fencing epoch: 1 at first, and one more after each failover.
    pub epoch: u64,
    /// Grows with each change of the role.
    pub version: u64,
    /// The newest version of the peer to which this site has reacted.
    pub peer_version: u64,
    /// Whether this primary has a standby that could take over. False from a forced failover until
    /// the former primary has rejoined.
    pub has_standby: bool,
    /// The last failover that this site knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover: Option<Failover>,
}

/// A completed failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Failover {
    /// The epoch that it started.
    pub epoch: u64,
    /// The last revision of the former primary that the new one has.
    pub revision: u64,
    pub time_ms: u64,
    /// Whether the standby started it without an operator.
    #[serde(default)]
    pub is_automatic: bool,
    /// Absent if nothing was lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<Loss>,
}

/// What a forced failover may have lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Loss {
    /// Nothing is lost that was acknowledged before this time, by the new primary's clock.
    pub since_ms: u64,
    /// Revisions that are known to be lost. There may be more.
    pub revisions_min: u64,
}

/// The other site of a pair.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SitePeer {
    pub name: String,
    pub cluster_id: ClusterId,
    /// HTTP addresses of its managers, `host:port`.
    pub endpoints: Vec<String>,
    /// Fingerprint of its certificate authority. With it, connections use TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
}

/// A process in a third place that renews the primary's lease on behalf of the standby.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteWitness {
    /// `host:port`.
    pub address: String,
    /// If set, the standby takes over from a silent primary by itself, unless it could lose the
    /// writes of a longer time than this. At least two leases and 5 seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss_max_ms: Option<u64>,
}

/// Starts a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = Promotion::default())]
pub struct Promotion {
    /// How long the standby tries to get all changes of the primary, milliseconds.
    pub wait_ms: u64,
    /// Whether it takes over after this time without them. Otherwise the failover is cancelled.
    pub accept_loss: bool,
    /// Whether services with volumes may start, although the data of volumes is not copied.
    pub accept_local_volumes: bool,
    /// Whether it takes over without asking the witness. The primary may then keep its lease.
    pub without_witness: bool,
}

impl Default for Promotion {
    fn default() -> Self {
        Promotion {
            wait_ms: 5_000,
            accept_loss: false,
            accept_local_volumes: false,
            without_witness: false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    pub name: String,
    pub state: SiteState,
    pub peer: SitePeer,
    /// Whether this is a third site, also while it is fenced. `peer` is then its source.
    #[serde(default)]
    pub is_follower: bool,
    /// When a follower has last noted a response of its source, by the time of the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_heard_ms: Option<u64>,
    /// When a follower has last got a service or a secret, by the time of the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catalog_changed_ms: Option<u64>,
    /// Size of the keys and changes that this standby lacked at the last contact.
    #[serde(default)]
    pub lag_bytes: u64,
    /// Length of the primary's lease, milliseconds. None in mode `manual`.
    pub lease_ms: Option<u64>,
    pub witness: Option<SiteWitness>,
    #[serde(default, skip_serializing_if = "SiteTopics::is_empty")]
    pub topics: SiteTopics,
    /// The failover in progress.
    pub promotion: Option<Promotion>,
    /// Whether this site has started the last `promotion` by itself.
    #[serde(default)]
    pub is_promotion_automatic: bool,
    /// This site has everything that either site acknowledged before this time. None on a primary,
    /// and before the first complete copy.
    pub synced_ms: Option<u64>,
    /// The newest revision of the primary that this standby knows of.
    pub primary_revision: u64,
    /// Why the leader cannot read the peer, or follow it.
    pub problem: Option<String>,
    /// Why the witness does not help the leader, or why there is no automatic failover.
    pub witness_problem: Option<String>,
    /// The version of the role for which the last hook has run.
    #[serde(default)]
    pub hook_version: u64,
}

impl SiteRole {
    pub fn follows(self) -> bool {
        matches!(
            self,
            SiteRole::Standby | SiteRole::Promoting | SiteRole::Follower
        )
    }

    /// Whether the site runs tasks, and a standby may follow it.
    pub fn is_active(self) -> bool {
        matches!(self, SiteRole::Primary | SiteRole::Yielding)
    }
}

impl Site {
    /// Whether it keeps services prepared or warm. Before its copy is complete, they may be those
    /// of a lost or discarded history.
    pub fn keeps_services_ready(&self) -> bool {
        self.state.role.follows() && self.synced_ms.is_some()
    }

    /// Why the role of this site allows no writes; none on the primary.
    pub fn refusal(&self) -> Option<String> {
        let (role, verb) = match self.state.role {
            SiteRole::Primary => return None,
            SiteRole::Yielding => ("has stopped writes for a failover", "will be"),
            SiteRole::Fenced => ("is fenced", "is"),
            SiteRole::Standby | SiteRole::Promoting => ("is a standby", "is"),
            SiteRole::Follower => ("is a follower", "is"),
        };
        let (name, peer, at) = (&self.name, &self.peer.name, self.peer.endpoints.join(","));
        if self.is_follower {
            return Some(format!(
                "site {name} {role}: the primary is site {peer} at {at}, or the peer of that site"
            ));
        }
        Some(format!(
            "site {name} {role}: the primary {verb} site {peer} at {at}"
        ))
    }

    /// Why this standby must not take over by itself if the primary got its last lease at
    /// `granted_ms`; none if it may. The primary accepts writes until that lease ends.
    pub fn automatic_refusal(&self, granted_ms: u64) -> Option<String> {
        let limit_ms = self
            .witness
            .as_ref()
            .and_then(|witness| witness.loss_max_ms);
        let (Some(limit_ms), Some(lease_ms)) = (limit_ms, self.lease_ms) else {
            return Some("this pair has no automatic failover".to_owned());
        };
        let is_within = |synced_ms| (granted_ms + lease_ms).saturating_sub(synced_ms) <= limit_ms;
        (!self.all_synced_ms().is_some_and(is_within)).then(|| {
            format!(
                "it could lose the writes of more than {:.1} s: decide with `site failover --to {}`",
                limit_ms as f64 / 1e3,
                self.name
            )
        })
    }

    /// Whether writes need a lease from the standby or the witness.
    pub fn needs_lease(&self) -> bool {
        self.lease_ms.is_some() && self.state.has_standby
    }
}
