//! How the orders for certificates of routes stand. The certificates themselves are secrets.

use crate::Fleet;
use base::map::PersistentMap;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Acme {
    /// Identifies the key of the cluster's account. With it, a worker answers every challenge.
    pub thumbprint: Option<String>,
    pub hosts: PersistentMap<String, HostStatus>,
}

/// Times are milliseconds since the Unix epoch, by the clock of the CA.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostStatus {
    /// URL of the CA that `attempts` and `retry_ms` are about.
    pub directory: String,
    /// When the stored certificate expires.
    pub expires_ms: Option<u64>,
    /// Orders that were begun since the last good certificate.
    pub attempts: u32,
    /// No order begins before this time.
    pub retry_ms: u64,
    /// Why the last attempt has failed.
    pub error: Option<String>,
}

impl Fleet {
    /// The hosts that need a certificate.
    pub fn acme_hosts(&self) -> BTreeSet<&str> {
        let services = self
            .view
            .services
            .values()
            .filter(|service| !service.removing);
        services
            .flat_map(|service| service.current.spec.acme_hosts())
            .collect()
    }
}
