//! Configuration of a node: a TOML file, `SEAWORTHY_` environment variables and flags; later
//! sources override earlier ones.
//!
//! Unknown keys are errors. [`Config::validate`] reports all problems together, each with advice.
//!
//! This file has the settings as types. [`keys`] is the table of their names, [`load`] merges file,
//! environment and flags, [`check`] validates the result. `listeners` reads named listeners.
//! `site` has the settings for sites. `requests` checks the limits for requests.

pub mod check;
pub mod keys;
mod listeners;
pub mod load;
#[cfg(test)]
mod reference_tests;
mod requests;
mod site;

pub use check::{Finding, Level};
pub use check::{is_forbidden_ip, is_loopback_address, is_unspecified_address};
pub use listeners::KafkaListener;
pub use load::{Loaded, Origin, Sources, load};
pub use site::Site;

use crate::browsers::CrossSiteGuard;
use crate::knobs::Profile;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Environment variables of the command line that are not settings of a node.
pub const COMMAND_LINE_VARIABLES: &[&str] = &[
    "SEAWORTHY_ENDPOINTS",
    "SEAWORTHY_OUTPUT",
    "SEAWORTHY_TIMEOUT",
    "SEAWORTHY_CONFIG",
    "SEAWORTHY_TOKEN",
    "SEAWORTHY_API_KEY",
    "SEAWORTHY_AUTHORITY",
    "SEAWORTHY_BACKUP_STORAGE",
    "SEAWORTHY_RECOVERY_KEY",
];

/// All settings of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// This node's name, unique in the cluster.
    pub name: String,
    /// Directory for all data of the node; created if missing.
    pub data_dir: PathBuf,
    #[serde(default = "edge")]
    pub profile: Profile,
    pub listen: Listen,
    #[serde(default)]
    pub cluster: Cluster,
    #[serde(default)]
    pub limits: Limits,
    #[serde(default)]
    pub storage: Storage,
    #[serde(default)]
    pub workers: Workers,
    #[serde(default)]
    pub site: Site,
    #[serde(default)]
    pub log: Log,
}

fn edge() -> Profile {
    Profile::Edge
}

impl Config {
    /// Peer address that other nodes connect to.
    pub fn peer_address(&self) -> String {
        self.listen
            .advertise_peer
            .clone()
            .unwrap_or_else(|| self.listen.peer.clone())
    }

    /// HTTP address that others connect to.
    pub fn http_address(&self) -> String {
        self.listen
            .advertise_http
            .clone()
            .unwrap_or_else(|| self.listen.http.clone())
    }

    /// This node's entry in `cluster.members`, or one built from `listen`. The other members have
    /// recorded its addresses in this spelling.
    pub fn as_member(&self) -> MemberConfig {
        let mut members = self.cluster.members.iter();
        let listed = members.find(|one| one.name == self.name).cloned();
        listed.unwrap_or_else(|| MemberConfig {
            name: self.name.clone(),
            peer: self.peer_address(),
            http: self.http_address(),
        })
    }

    /// Whether a cluster that this node creates requires authentication.
    pub fn requires_auth(&self) -> bool {
        match self.cluster.auth {
            Some(auth) => auth == NewClusterAuth::Required,
            None => !self.listen.public_addresses().is_empty(),
        }
    }

    /// The listeners that other machines reach, unless the operator wants them to be open.
    pub fn addresses_that_need_auth(&self) -> Vec<String> {
        match self.cluster.auth {
            Some(NewClusterAuth::Off) => Vec::new(),
            Some(NewClusterAuth::Required) | None => self.listen.public_addresses(),
        }
    }

    /// Host names whose requests this node accepts: its own name, the hosts in `listen` and in
    /// `cluster.members`, and `listen.hosts`.
    pub fn guard(&self) -> CrossSiteGuard {
        let listed = self.cluster.members.iter().map(|one| one.http.as_str());
        let further = self.listen.hosts.iter().flat_map(|names| names.split(','));
        let own = [self.name.as_str(), &self.listen.http];
        let advertised = self.listen.advertise_http.as_deref();
        CrossSiteGuard::new(
            own.into_iter()
                .chain(advertised)
                .chain(listed)
                .chain(further),
        )
    }

    /// A single node `n1` in `home`, on ports that the system chooses.
    pub fn single_node(home: &std::path::Path) -> Self {
        let any = "127.0.0.1:0".to_owned();
        Config {
            name: "n1".to_owned(),
            data_dir: home.join("n1"),
            profile: Profile::Lan,
            listen: Listen {
                http: any.clone(),
                peer: any,
                advertise_http: None,
                advertise_peer: None,
                hosts: None,
                kafka: None,
                advertise_kafka: None,
                kafka_listeners: None,
                etcd: None,
                advertise_etcd: None,
            },
            cluster: Cluster::default(),
            limits: Limits::default(),
            storage: Storage::default(),
            workers: Workers::default(),
            site: Site::default(),
            log: Log::default(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listen {
    /// API, health and metrics, `host:port`.
    pub http: String,
    /// Connections from other nodes, `host:port`.
    pub peer: String,
    /// HTTP address that others use, if it differs.
    #[serde(default)]
    pub advertise_http: Option<String>,
    /// Peer address that others use, if it differs.
    #[serde(default)]
    pub advertise_peer: Option<String>,
    /// Additional host names by which clients reach this node, separated by commas, such as the
    /// name of a reverse proxy or load balancer. Requests for other names are rejected, because a
    /// web page can make them (see [`crate::browsers`]).
    #[serde(default)]
    pub hosts: Option<String>,
    /// Kafka clients, `host:port`, usually port 9092. If unset, this manager serves none, and has
    /// no partitions.
    #[serde(default)]
    pub kafka: Option<String>,
    /// Address that Kafka clients are told to use, if it differs.
    #[serde(default)]
    pub advertise_kafka: Option<String>,
    /// Further listeners for Kafka clients, separated by commas: `name=host:port`, then
    /// `/host:port` if clients are told to use another address.
    #[serde(default)]
    pub kafka_listeners: Option<String>,
    /// Clients of etcd, `host:port`, usually port 2379. If unset, this manager serves none.
    #[serde(default)]
    pub etcd: Option<String>,
    /// Address that clients of etcd are told to use, if it differs.
    #[serde(default)]
    pub advertise_etcd: Option<String>,
}

/// The founding members, or the members through which this node joins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// Founding members, the same list on each of them; empty for a cluster of one node. After the
    /// first start the list is only used to find peers, and to notice new addresses of this node or
    /// others.
    #[serde(default)]
    pub members: Vec<MemberConfig>,
    /// True if this node joins an existing cluster through `members` instead of bootstrapping a new
    /// one with them.
    #[serde(default)]
    pub join: bool,
    /// Join token; not needed if a member has added this node by name.
    #[serde(default)]
    pub token: Option<TokenText>,
    /// File that contains the token.
    #[serde(default)]
    pub token_file: Option<String>,
    /// Whether a new cluster requires authentication. By default it does, unless its nodes listen
    /// only on this machine. It does not change a cluster that exists: use `cluster auth`. `off`
    /// also says that the network may use this manager without a key, so it does not warn.
    #[serde(default)]
    pub auth: Option<NewClusterAuth>,
    /// Failure domain of this manager. The replicas of a partition are spread over zones.
    #[serde(default)]
    pub zone: Option<String>,
}

/// The auth mode of a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NewClusterAuth {
    Off,
    Required,
}

/// A token. `Debug` hides it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TokenText(pub String);

impl std::fmt::Debug for TokenText {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("TokenText(hidden)")
    }
}

/// One founding member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberConfig {
    pub name: String,
    /// Peer address, `host:port`.
    pub peer: String,
    /// HTTP address, `host:port`.
    pub http: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    pub key_bytes_max: usize,
    pub value_bytes_max: usize,
    pub body_bytes_max: usize,
    /// Maximum number of records in one range response.
    pub range_max: usize,
    /// Maximum number of operations in one transaction.
    pub txn_ops_max: usize,
    /// Maximum number of open client connections.
    pub connections_max: usize,
    /// Memory for the requests, answers and watches of all clients, bytes. Zero: a quarter of what
    /// the process may use.
    pub memory_bytes: usize,
    /// Clients that take longer than this to send a request's head, or to receive a response, are
    /// disconnected, milliseconds.
    pub slow_client_ms: u64,
    /// Requests to the HTTP API that are served at the same time. Zero: no limit.
    pub requests_max: u32,
    /// Requests per second. Zero: no limit.
    pub requests_per_s: u32,
    /// Requests at once, after a time with fewer than that. Zero: as many as in one second.
    pub requests_burst: u32,
    /// Requests that may wait when one of these limits is reached.
    pub requests_waiting_max: u32,
    /// How long they wait, milliseconds.
    pub requests_wait_ms: u64,
    /// Share of these limits from which the least important requests are refused, percent.
    pub requests_shed_percent: u32,
}

impl Limits {
    /// `memory_bytes`, or `default` if it is not set.
    pub fn memory_bytes_or(&self, default: usize) -> usize {
        match self.memory_bytes {
            0 => default,
            bytes => bytes,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            key_bytes_max: 4 << 10,
            value_bytes_max: 1 << 20,
            body_bytes_max: 3 << 19,
            range_max: 1_000,
            txn_ops_max: 128,
            connections_max: 4_096,
            memory_bytes: 0,
            slow_client_ms: 10_000,
            requests_max: 0,
            requests_per_s: 0,
            requests_burst: 0,
            requests_waiting_max: 0,
            requests_wait_ms: 500,
            requests_shed_percent: 80,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Storage {
    /// Log entries between snapshots; 10,000 if unset.
    pub snapshot_entries: Option<u64>,
    /// Free disk space below which the node refuses writes, bytes; 256 MiB if unset.
    pub disk_low_bytes: Option<u64>,
    /// Remote storage of topics: `s3://BUCKET/PREFIX`, or a directory that all managers share.
    pub remote: Option<String>,
    /// Quota for the files of all partitions on this manager, bytes; none if unset.
    pub stream_bytes_max: Option<u64>,
}

/// Detection of failed workers. The leader's settings apply, so all managers should have the same.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Workers {
    /// Time without contact after which a worker is marked down and its tasks run elsewhere,
    /// milliseconds; 30,000 if unset, at least 1,000. A lower value replaces the tasks of a lost
    /// worker sooner, but also replaces tasks that only a short network interruption hid. Below
    /// 5,000 the leader requests more heartbeats from workers, five within this time. Volumes are
    /// not affected: their lease always expires first.
    pub down_after_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Log {
    /// `text` or `json`.
    pub format: LogFormat,
    /// A level (`info`) or filter (`info,node=debug`).
    pub filter: String,
}

impl Default for Log {
    fn default() -> Self {
        Log {
            format: LogFormat::Text,
            filter: "info".to_owned(),
        }
    }
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    Text,
    /// One JSON object per line.
    Json,
}
