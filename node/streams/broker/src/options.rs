//! The settings of a broker.

use rt::objects::Objects;
use std::collections::BTreeMap;

#[derive(Clone)]
pub struct Options {
    /// The address that clients are told to use, `host:port`.
    pub address: String,
    /// The same for the clients of named listeners, by name.
    pub listeners: BTreeMap<String, String>,
    /// Whether a client that asks for an unknown topic creates it.
    pub create_on_use: bool,
    /// Partitions of a topic that is created without a number.
    pub num_partitions: usize,
    /// The failure domain of this broker.
    pub zone: Option<String>,
    /// The remote storage of topics.
    pub remote: Option<Objects>,
    /// Quota for the files of all partitions on this node.
    pub bytes_max: Option<u64>,
    /// `limits.memory_bytes` of this node.
    pub memory_bytes: u64,
}
