//! Configuration of a node: a TOML file, `SEAWORTHY_` environment variables and flags; later
//! sources override earlier ones.
//!
//! Unknown keys are errors. [`Config::validate`] reports all problems together, each with advice.
//!
//! This file has the table of settings. A new setting is one row: its description for users, name,
//! type and default. [`keys`] derives types and keys from the table, [`load`] merges file,
//! environment and flags. [`check`] validates the result, with `listeners`, `site` and `requests`.

pub mod check;
mod client_tls;
pub mod keys;
mod listeners;
pub mod load;
#[cfg(test)]
mod reference_tests;
mod requests;
mod site;

pub use check::{Finding, Level, is_forbidden_ip, is_loopback_address, is_unspecified_address};
pub use client_tls::TlsRequirement;
pub use listeners::KafkaListener;
pub use load::{Loaded, Origin, Sources, load};

use crate::browsers::CrossSiteGuard;
use crate::knobs::Profile;
use keys::{Key, Setting, settings};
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
    "SEAWORTHY_CERTIFICATE",
    "SEAWORTHY_BUILDER",
];

settings! {
    Config {
        /// name of this node, unique in the cluster
        name: String;
        /// directory for all data of the node
        data_dir: PathBuf;
        /// timing profile for heartbeats and elections
        profile: Profile = Profile::Edge;
    }
    listen: Listen {
        /// API, health and metrics, host:port
        http: String;
        /// connections from other nodes, host:port
        peer: String;
        /// HTTP address to advertise, if it differs from the listen address
        advertise_http: Option<String> = None;
        /// peer address to advertise, if it differs from the listen address
        advertise_peer: Option<String> = None;
        /// ask managers that cannot reach this one to try its current peer address; never set this
        /// on a copy of a data directory
        announce_peer: bool = false;
        /// additional host names of this node, comma-separated
        // Such as the name of a reverse proxy. Requests for other names are rejected, because a web
        // page can make them (see `crate::browsers`).
        hosts: Option<String> = None;
        /// Kafka listener, host:port; disabled if unset
        kafka: Option<String> = None;
        /// address to advertise to Kafka clients, if it differs from the listen address
        advertise_kafka: Option<String> = None;
        /// additional Kafka listeners, comma-separated: NAME=ADDRESS or NAME=ADDRESS/ADVERTISED
        kafka_listeners: Option<String> = None;
        /// etcd listener, host:port; disabled if unset
        etcd: Option<String> = None;
        /// address to advertise to etcd clients, if it differs from the listen address
        advertise_etcd: Option<String> = None;
    }
    /// TLS on the etcd and Kafka ports. The files are reloaded when they change.
    client_tls: ClientTls {
        /// server certificate and chain for the etcd and Kafka ports (PEM); if unset, one issued by
        /// the cluster's CA
        cert_file: Option<String> = None;
        /// private key of that certificate (PEM)
        key_file: Option<String> = None;
        /// additional CAs for client certificates (PEM); the common name is the user of an API key
        ca_file: Option<String> = None;
        /// what clients must use; defaults to certificate if ca_file is set, otherwise to tls if
        /// cert_file is set
        require: Option<TlsRequirement> = None;
    }
    /// The founding members, or the members through which this node joins.
    cluster: Cluster {
        /// founding members, the same list on each of them
        // Empty for a cluster of one node. After the first start the list is only used to find
        // peers, and to notice new addresses of this node or others.
        members: Vec<MemberConfig> = Vec::new();
        /// join an existing cluster instead of creating one
        join: bool = false;
        /// manager join token; never printed
        // Not needed if a member has added this node by name.
        token: Option<TokenText> = None;
        /// file that contains the token
        token_file: Option<String> = None;
        /// whether a new cluster requires authentication; off also silences the warning about open
        /// listeners
        // By default it does, unless its nodes listen only on this machine. A cluster that exists
        // is changed with `cluster auth`.
        auth: Option<NewClusterAuth> = None;
        /// failure domain of this manager; the replicas of a partition are spread across zones
        zone: Option<String> = None;
    }
    limits: Limits {
        /// maximum key size, bytes
        key_bytes_max: usize = 4 << 10;
        /// maximum value size, bytes
        value_bytes_max: usize = 3 << 19;
        /// maximum request body size, bytes
        body_bytes_max: usize = 3 << 19;
        /// maximum number of records in a range response
        range_max: usize = 1_000;
        /// maximum number of operations in a transaction
        txn_ops_max: usize = 128;
        /// maximum number of client connections on each port
        connections_max: usize = 4_096;
        /// memory budget for client requests, responses and watches, bytes; 0 for a quarter of the
        /// memory
        memory_bytes: usize = 0;
        /// maximum transaction.timeout.ms of a Kafka producer, milliseconds
        transaction_ms_max: u32 = 900_000;
        /// timeout for slow clients, milliseconds
        // For sending the head of a request, and for receiving a response.
        slow_client_ms: u64 = 10_000;
        /// maximum number of concurrent HTTP API requests; 0 for no limit
        requests_max: u32 = 0;
        /// rate limit for HTTP API requests, per second; 0 for no limit
        requests_per_s: u32 = 0;
        /// burst size of the rate limit; 0 for the same as the rate
        requests_burst: u32 = 0;
        /// maximum number of requests queued at the concurrency or rate limit
        requests_waiting_max: u32 = 0;
        /// how long a queued request may wait, milliseconds
        requests_wait_ms: u64 = 500;
        /// load at which lists and watches are rejected, in percent of the request limits
        requests_shed_percent: u32 = 80;
    }
    storage: Storage {
        /// log entries between snapshots; 10,000 if unset
        snapshot_entries: Option<u64> = None;
        /// writes are rejected below this much free disk space plus room for a copy of the data,
        /// bytes; 256 MiB if unset
        disk_low_bytes: Option<u64> = None;
        /// age at which key history is compacted, milliseconds; one day if unset
        history_ms: Option<u64> = None;
        /// key history is compacted earlier if overwritten and deleted values exceed this size,
        /// bytes; 512 MiB if unset
        history_bytes: Option<u64> = None;
        /// block cache size of the key-value store, bytes; if unset, an eighth of
        /// limits.memory_bytes, up to 32 MiB
        cache_bytes: Option<u64> = None;
        /// remote storage for topics, the same on all managers: s3://BUCKET/PREFIX or a shared
        /// directory
        remote: Option<String> = None;
        /// disk quota for the partitions on this manager, bytes; records are rejected once 90% is
        /// used
        stream_bytes_max: Option<u64> = None;
    }
    /// The manager that receives a request applies its own settings, so keep them the same on all.
    topics: Topics {
        /// create a topic automatically when a Kafka client requests one that does not exist
        create_on_use: bool = true;
        /// default number of partitions for a new topic (Kafka's `num.partitions`)
        num_partitions: usize = 1;
    }
    /// Detection of failed workers. The leader's settings apply, so all managers should have the
    /// same.
    workers: Workers {
        /// time without contact until a worker is marked down, milliseconds; 30,000 if unset
        // A lower value replaces the tasks of a lost worker sooner, but also tasks that only a
        // short network interruption hid. Below 5,000 the leader requests more heartbeats from
        // workers, five within this time. Volumes are not affected: their lease always expires
        // first.
        down_after_ms: Option<u64> = None;
    }
    /// For a cluster that is one of two sites. The leader's settings apply.
    site: Site {
        /// absolute path of an executable that the leader runs when the role of this site changes
        hook: Option<String> = None;
        /// time after which the hook is killed, milliseconds; 30,000 if unset
        hook_timeout_ms: Option<u64> = None;
        /// rate limit for replicating keys and topics from the primary to a standby, bytes per
        /// second; no limit if unset
        copy_bytes_per_s: Option<u64> = None;
    }
    /// For routes with `certificate = "acme"`. The leader's settings apply.
    acme: Acme {
        /// ACME directory URL for route certificates, the same on all managers; Let's Encrypt if
        /// unset
        directory: Option<String> = None;
        /// root certificates for verifying the ACME server (PEM); the system's if unset
        trust_file: Option<PathBuf> = None;
    }
    log: Log {
        /// format of log lines
        format: LogFormat = LogFormat::Text;
        /// log level or filter: info, info,node=debug
        filter: String = "info".to_owned();
    }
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
        self.own_entry().cloned().unwrap_or_else(|| MemberConfig {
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
        let listed = self
            .cluster
            .members
            .iter()
            .map(|member| member.http.as_str());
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
                ..Listen::default()
            },
            ..Config::default()
        }
    }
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

impl Limits {
    /// `memory_bytes`, or `default` if it is not set.
    pub fn memory_bytes_or(&self, default: usize) -> usize {
        match self.memory_bytes {
            0 => default,
            bytes => bytes,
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
