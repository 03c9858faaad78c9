//! Sites: pairing and failover, and what a standby reads from the primary.

use crate::header::ReadHeader;
use crate::site_topics::{SiteTopicsInfo, decode_data};
use base::error::Error;
use base::types::ClusterId;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
pub use cluster_types::site::{Failover, Promotion, SitePeer, SiteRole, SiteState, SiteWitness};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::Spec;
use std::collections::BTreeMap;

/// Maximum number of services and secrets in one [`SiteObjectsRequest`].
pub const OBJECTS_MAX: usize = 32;
/// Start of the name of an object that is a service.
pub const SERVICE_PREFIX: &str = "service/";
/// Start of the name of an object that is a secret.
pub const SECRET_PREFIX: &str = "secret/";

/// A cluster as a site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteAnswer {
    pub cluster_id: ClusterId,
    /// Absent if the cluster is not paired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<SiteInfo>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// One site of a pair.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteInfo {
    pub name: String,
    #[serde(flatten)]
    pub state: SiteState,
    pub peer: SitePeer,
    /// Whether this is a third site, and `peer` the site that it follows.
    #[serde(default)]
    pub is_follower: bool,
    /// Length of the primary's lease. Null in mode `manual`.
    pub lease_ms: Option<u64>,
    /// Null if the pair has none.
    pub witness: Option<SiteWitness>,
    /// Null if the pair follows no topics.
    pub topics: Option<SiteTopicsInfo>,
    /// Why this manager refuses writes. Null if it accepts them.
    pub refusal: Option<String>,
    /// A standby has everything that the primary acknowledged before this time. Null on other
    /// sites, and before the first complete copy.
    pub synced_ms: Option<u64>,
    /// The time since then.
    pub lag_ms: Option<u64>,
    /// Revisions that a standby is missing of those that the primary had at the last contact.
    pub lag_revisions: Option<u64>,
    /// Size of these changes; during a full copy, of all keys. An estimate above 4 MiB.
    #[serde(default)]
    pub lag_bytes: Option<u64>,
    /// Whether a full copy is in progress.
    pub is_copying: bool,
    /// Why the site cannot read or follow its peer.
    pub problem: Option<String>,
    /// Why the witness does not help, or why there is no automatic failover.
    pub witness_problem: Option<String>,
}

/// This manager accepts writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PrimaryAnswer {
    /// Fencing epoch; zero after the pair was removed.
    pub epoch: u64,
}

/// Makes a cluster one site of a pair.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = PairRequest::example())]
pub struct PairRequest {
    /// A new random number, the same for both sites. With the number of its current pair, a site
    /// only changes its name and how it reaches its peer.
    pub pair: u64,
    pub name: String,
    pub is_primary: bool,
    pub peer: SitePeer,
    /// Makes this a third site that follows `peer`, a site of the pair with this number. It has no
    /// lease and no witness, and `peer` needs no request.
    #[serde(default)]
    pub is_follower: bool,
    /// An API key of the peer with the permission `replicate`.
    pub peer_key: Option<String>,
    /// For mode `lease`: 3,000 to 600,000, the same for both sites.
    pub lease_ms: Option<u64>,
    /// For mode `lease`. Replace or remove a witness on the primary first: otherwise the old one
    /// may renew leases that the standby cannot revoke.
    pub witness: Option<SiteWitness>,
    /// The content of the witness's file `token`, a dot, and a random number. The number must be
    /// new for each pairing, and the same for both sites.
    pub witness_token: Option<String>,
    /// The topics that the standby follows: names, or their beginnings with a `*`. At most 64, the
    /// same for both sites.
    #[serde(default)]
    pub topics: Vec<String>,
    /// Whether a new standby may have keys, services, secrets or such topics. It loses them.
    #[serde(default)]
    pub discard: bool,
}

impl PairRequest {
    fn example() -> Self {
        PairRequest {
            pair: 7,
            name: "east".to_owned(),
            is_primary: true,
            peer: SitePeer {
                name: "west".to_owned(),
                cluster_id: ClusterId(9),
                endpoints: vec!["127.0.0.1:9080".to_owned()],
                authority: None,
            },
            is_follower: false,
            peer_key: None,
            lease_ms: None,
            witness: None,
            witness_token: None,
            topics: Vec::new(),
            discard: false,
        }
    }
}

/// Makes a fenced site a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = RejoinRequest { epoch: 1 })]
pub struct RejoinRequest {
    /// The epoch of the site, whose last changes are dropped.
    pub epoch: u64,
}

/// One step of a full copy from a backup of the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = SeedRequest::default())]
pub struct SeedRequest {
    /// The revision of the backup.
    pub revision: u64,
    /// The next keys, as a protobuf message. Without it, the copy starts.
    pub page_base64: Option<String>,
}

/// How ready the services of a standby are for a failover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteServicesAnswer {
    /// Empty on a site that is no standby.
    pub services: Vec<StandbyService>,
}

/// A service on a standby.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyService {
    pub name: String,
    pub standby: service::spec::Standby,
    /// Why it does not match `standby`. Null if it is.
    pub problem: Option<String>,
}

/// The site that responds to its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteSource {
    pub cluster_id: ClusterId,
    /// Null if the cluster is not paired.
    pub state: Option<SiteState>,
    pub lease_ms: Option<u64>,
    pub feature_level: u32,
    /// The site has everything that was acknowledged before this time. Null if it cannot tell.
    #[serde(default)]
    pub synced_ms: Option<u64>,
}

/// Asks for the changes of keys after a revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = SiteKeysRequest::default())]
pub struct SiteKeysRequest {
    pub revision: u64,
    /// Changes of the next revision that the caller has.
    pub held_events: u32,
    /// For a full copy: the last key that the caller has; empty at the start.
    pub copied_key_base64: Option<String>,
    /// Approximate size of the response; at most 1 MiB.
    pub bytes_max: u64,
    /// How long to wait for a change; at most a second.
    pub wait_ms: u64,
    /// Whether the response reports how much is left.
    pub counts_backlog: bool,
}

impl SiteKeysRequest {
    /// Also asks for the keys after `key`, for a full copy.
    pub fn copying_after(self, key: Option<&[u8]>) -> Self {
        SiteKeysRequest {
            copied_key_base64: key.map(|key| STANDARD.encode(key)),
            ..self
        }
    }
}

/// Asks for a page of leases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = SiteLeasesRequest::default())]
pub struct SiteLeasesRequest {
    /// The first id.
    pub from: u64,
    /// If the page has this digest, its leases are left out.
    pub digest: u64,
}

/// Keys or leases for a standby.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteFeedAnswer {
    pub source: SiteSource,
    /// A protobuf message.
    pub data_base64: String,
}

impl SiteFeedAnswer {
    pub fn into_data(self) -> Result<Bytes, Error> {
        decode_data(self.data_base64)
    }
}

/// Asks for the names of all services and secrets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = SiteCatalogRequest::default())]
pub struct SiteCatalogRequest {
    /// If the list has this digest, it is left out.
    pub digest: Option<u64>,
}

/// The names of all services and secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteCatalogAnswer {
    pub source: SiteSource,
    pub digest: u64,
    /// For each `service/NAME` and `secret/NAME`, a number that changes with the object.
    pub objects: Option<BTreeMap<String, u64>>,
    /// A standby does not inherit the schedule, and warns until it has its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_backup_schedule: bool,
    /// Id of the key that encrypts this site's backups. A standby copies the keys when it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_key: Option<u64>,
}

/// Asks for services and secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = SiteObjectsRequest::default())]
pub struct SiteObjectsRequest {
    /// At most 32 of the form `service/NAME` or `secret/NAME`.
    pub names: Vec<String>,
    /// The X25519 key for which secrets are encrypted, hex. Without it, they have no values.
    #[schemars(with = "Option<String>")]
    pub public_key: Option<secrets::PublicKey>,
}

/// Those of the requested objects that exist, by their own names.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SiteObjectsAnswer {
    pub source: SiteSource,
    pub services: BTreeMap<String, Spec>,
    pub secrets: BTreeMap<String, SiteSecret>,
}

/// The newest version of a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteSecret {
    pub version: u64,
    pub updated_ms: u64,
    /// The encrypted value. Absent if the cluster has lost its key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub sealed: Option<secrets::Sealed>,
    /// The stack that owns it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
}
