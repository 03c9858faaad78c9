//! Quotas of Kafka clients. Each broker enforces them by itself.

use identity::UserName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;

/// Maximum number of quotas of a cluster.
pub const QUOTAS_MAX: usize = 500;
const CLIENT_BYTES_MAX: usize = 256;

/// Rates that the Kafka clients of one user share on each broker. An absent rate is not limited by
/// this quota.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Quota {
    /// The user of the API keys. Absent: the default for each user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Only clients with this `client.id`. The quota of their user applies, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub produce_bytes_per_s: Option<NonZeroU64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fetch_bytes_per_s: Option<NonZeroU64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_s: Option<NonZeroU64>,
}

impl Quota {
    /// User and client, by which quotas are sorted.
    pub fn key(&self) -> (Option<&str>, Option<&str>) {
        (self.user.as_deref(), self.client.as_deref())
    }

    pub fn has_rates(&self) -> bool {
        let bytes = self.produce_bytes_per_s.or(self.fetch_bytes_per_s);
        bytes.or(self.requests_per_s).is_some()
    }

    /// To whom it applies, for people.
    pub fn subject(&self) -> String {
        let user = match &self.user {
            Some(user) => format!("user {user}"),
            None => "each user".to_owned(),
        };
        match &self.client {
            Some(client) => format!("client {client:?} of {user}"),
            None => user,
        }
    }

    pub fn check(&self) -> Result<(), String> {
        if let Some(user) = &self.user {
            user.parse::<UserName>()
                .map_err(|error| error.to_string())?;
        }
        if self.client.as_ref().map_or(0, String::len) > CLIENT_BYTES_MAX {
            return Err(format!(
                "the client id of a quota can have at most {CLIENT_BYTES_MAX} bytes"
            ));
        }
        Ok(())
    }
}

/// A rate in the sorted `quotas`: that of `user`, or else the default.
pub fn rate_of(
    quotas: &[Quota],
    user: &str,
    client: Option<&str>,
    rate: impl Fn(&Quota) -> Option<NonZeroU64>,
) -> Option<NonZeroU64> {
    [Some(user), None].into_iter().find_map(|user| {
        let at = quotas.binary_search_by_key(&(user, client), Quota::key);
        rate(&quotas[at.ok()?])
    })
}
