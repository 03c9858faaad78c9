//! The settings of a broker.

use rt::objects::Objects;
use std::collections::BTreeMap;

#[derive(Clone)]
pub struct Options {
    /// The address that clients are told to use, `host:port`.
    pub address: String,
    /// The same for the clients of named listeners, by name.
    pub listeners: BTreeMap<String, String>,
    /// The failure domain of this broker.
    pub zone: Option<String>,
    /// Partitions of a topic that names no number.
    pub partitions: usize,
    /// Whether a client that asks for an unknown topic creates it.
    pub create_on_demand: bool,
    pub groups: stream::group::Options,
    /// The remote storage of topics.
    pub remote: Option<Objects>,
    /// Quota for the files of all partitions on this node.
    pub bytes_max: Option<u64>,
}

impl Options {
    pub fn new(address: String, remote: Option<Objects>) -> Self {
        Options {
            address,
            listeners: BTreeMap::new(),
            zone: None,
            partitions: 1,
            create_on_demand: true,
            groups: stream::group::Options::default(),
            remote,
            bytes_max: None,
        }
    }
}
