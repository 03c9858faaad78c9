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
        /// timing of heartbeats and elections
        profile: Profile = Profile::Edge;
    }
    listen: Listen {
        /// API, health and metrics, host:port
        http: String;
        /// connections from other nodes, host:port
        peer: String;
        /// HTTP address that others use, if it differs
        advertise_http: Option<String> = None;
        /// peer address that others use, if it differs
        advertise_peer: Option<String> = None;
        /// ask managers that do not reach this one to try its current peer address; never set it on
        /// a copy of a data directory
        announce_peer: bool = false;
        /// additional host names of this node, separated by commas
        // Such as the name of a reverse proxy. Requests for other names are rejected, because a web
        // page can make them (see `crate::browsers`).
        hosts: Option<String> = None;
        /// Kafka clients, host:port; if unset, this manager serves none
        kafka: Option<String> = None;
        /// address that Kafka clients are told to use, if it differs
        advertise_kafka: Option<String> = None;
        /// further listeners for Kafka clients, separated by commas: NAME=ADDRESS or
        /// NAME=ADDRESS/ADVERTISED
        kafka_listeners: Option<String> = None;
        /// clients of etcd, host:port; if unset, this manager serves none
        etcd: Option<String> = None;
        /// address that clients of etcd are told to use, if it differs
        advertise_etcd: Option<String> = None;
    }
    /// TLS on the ports for clients of etcd and Kafka. Changed files are read again.
    client_tls: ClientTls {
        /// certificate of the ports for etcd and Kafka, with its chain (PEM); if unset, that of the
        /// cluster's authority
        cert_file: Option<String> = None;
        /// private key of that certificate (PEM)
        key_file: Option<String> = None;
        /// further authorities of client certificates (PEM); the common name is the user of an API
        /// key
        ca_file: Option<String> = None;
        /// what clients must use; if unset, certificate with ca_file, otherwise tls with cert_file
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
        /// manager token to join with; never printed
        // Not needed if a member has added this node by name.
        token: Option<TokenText> = None;
        /// file that contains the token
        token_file: Option<String> = None;
        /// whether a new cluster requires authentication; off also ends the warning about open
        /// listeners
        // By default it does, unless its nodes listen only on this machine. A cluster that exists
        // is changed with `cluster auth`.
        auth: Option<NewClusterAuth> = None;
        /// failure domain of this manager; the replicas of a partition are spread over zones
        zone: Option<String> = None;
    }
    limits: Limits {
        /// longest key, bytes
        key_bytes_max: usize = 4 << 10;
        /// longest value, bytes
        value_bytes_max: usize = 3 << 19;
        /// longest request body, bytes
        body_bytes_max: usize = 3 << 19;
        /// most records in one range response
        range_max: usize = 1_000;
        /// most operations in one transaction
        txn_ops_max: usize = 128;
        /// maximum number of client connections on each port
        connections_max: usize = 4_096;
        /// memory for the requests, answers and watches of clients, bytes; 0 for a quarter of the
        /// memory
        memory_bytes: usize = 0;
        /// longest transaction.timeout.ms of a Kafka producer, milliseconds
        transaction_ms_max: u32 = 900_000;
        /// timeout for slow clients, milliseconds
        // For sending the head of a request, and for receiving a response.
        slow_client_ms: u64 = 10_000;
        /// requests to the HTTP API at the same time; 0 for no limit
        requests_max: u32 = 0;
        /// requests to the HTTP API per second; 0 for no limit
        requests_per_s: u32 = 0;
        /// burst size of that rate; 0 for the rate
        requests_burst: u32 = 0;
        /// requests that may wait when one of these limits is reached
        requests_waiting_max: u32 = 0;
        /// how long they wait, milliseconds
        requests_wait_ms: u64 = 500;
        /// share of these limits from which lists and watches are refused, percent
        requests_shed_percent: u32 = 80;
    }
    storage: Storage {
        /// log entries between snapshots; 10,000 if unset
        snapshot_entries: Option<u64> = None;
        /// free disk space, besides a copy of the data, below which writes are refused, bytes; 256
        /// MiB if unset
        disk_low_bytes: Option<u64> = None;
        /// age at which the history of keys is compacted, milliseconds; one day if unset
        history_ms: Option<u64> = None;
        /// size of replaced and deleted values above which it is compacted earlier, bytes; 512 MiB
        /// if unset
        history_bytes: Option<u64> = None;
        /// cache for the store's files, bytes; 32 MiB if unset
        cache_bytes: Option<u64> = None;
        /// remote storage of topics, the same on all managers: s3://BUCKET/PREFIX or a shared
        /// directory
        remote: Option<String> = None;
        /// quota for the partitions on this manager, bytes; records are refused from 90 % of it
        stream_bytes_max: Option<u64> = None;
    }
    /// The manager that a client asks decides, so all managers should have the same.
    topics: Topics {
        /// create a topic when a Kafka client asks for one that does not exist
        create_on_use: bool = true;
        /// partitions of a topic that is created without a number (Kafka's `num.partitions`)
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
        /// program that the leader runs when the role of this site has changed
        hook: Option<String> = None;
        /// time after which that program is killed, milliseconds; 30,000 if unset
        hook_timeout_ms: Option<u64> = None;
        /// rate at which a standby reads keys and topics from the primary, bytes per second; no
        /// limit if unset
        copy_bytes_per_s: Option<u64> = None;
    }
    /// For routes with `certificate = "acme"`. The leader's settings apply.
    acme: Acme {
        /// URL of the ACME directory from which routes get certificates, the same on all managers;
        /// that of Let's Encrypt if unset
        directory: Option<String> = None;
        /// PEM file with the root certificates of that server; those of the machine if unset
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
