//! The size quota and the named listeners of a broker, as the cluster knows them.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What only brokers with optional settings report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerDetails {
    /// Whether its partitions have nearly used up `storage.stream_bytes_max`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_at_quota: bool,
    /// The addresses for clients of its named listeners, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub listeners: BTreeMap<String, String>,
}

impl BrokerDetails {
    pub(crate) fn is_default(&self) -> bool {
        *self == BrokerDetails::default()
    }
}
