//! Names in certificates: which node or person of which cluster.
//!
//! A certificate names its holder in one URI, `spiffe://CLUSTER.seaworthy/manager/7`, as SPIFFE,
//! Consul and Istio do. Host names are no identity: addresses change, and whoever controls a DNS
//! server could take one over.

use base::types::{ClusterId, NodeId, WorkerId};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Maximum length of a user's name, bytes.
pub const USER_NAME_BYTES_MAX: usize = 64;
const SCHEME: &str = "spiffe://";
const DOMAIN: &str = ".seaworthy";

/// The name of a person or program: letters, digits, `.`, `-` and `_`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(transparent)]
pub struct UserName(String);

/// A holder of certificates.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Manager(NodeId),
    Worker(WorkerId),
    User(UserName),
}

/// A subject in its cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    pub cluster: ClusterId,
    pub subject: Subject,
}

/// A text that is not a valid name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidName(String);

impl UserName {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for UserName {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        let begins_well = text
            .as_bytes()
            .first()
            .is_some_and(u8::is_ascii_alphanumeric);
        if begins_well && text.len() <= USER_NAME_BYTES_MAX && text.bytes().all(is_allowed) {
            return Ok(UserName(text.to_owned()));
        }
        Err(InvalidName(format!(
            "{text:?} is not a valid user name: it must start with a letter or digit, consist of \
             letters, digits, `.`, `-` and `_`, and have at most {USER_NAME_BYTES_MAX} characters"
        )))
    }
}

impl<'de> Deserialize<'de> for UserName {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

impl fmt::Display for UserName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl Subject {
    /// Whether the subject is a machine of the cluster.
    pub fn is_node(&self) -> bool {
        !matches!(self, Subject::User(_))
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Manager(id) => write!(out, "manager/{id}"),
            Subject::Worker(id) => write!(out, "worker/{id}"),
            Subject::User(name) => write!(out, "user/{name}"),
        }
    }
}

impl FromStr for Subject {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        let invalid = || {
            InvalidName(format!(
                "{text:?} is not `manager/ID`, `worker/ID` or `user/NAME`"
            ))
        };
        let (kind, name) = text.split_once('/').ok_or_else(invalid)?;
        let id = || name.parse::<u64>().ok().filter(|id| *id != 0);
        let subject = match kind {
            "manager" => Subject::Manager(NodeId(id().ok_or_else(invalid)?)),
            "worker" => Subject::Worker(WorkerId(id().ok_or_else(invalid)?)),
            "user" => Subject::User(name.parse()?),
            _ => return Err(invalid()),
        };
        // Exactly one text for each subject: `manager/+7` and `manager/07` are refused.
        if subject.to_string() != text {
            return Err(invalid());
        }
        Ok(subject)
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{SCHEME}{}{DOMAIN}/{}", self.cluster, self.subject)
    }
}

impl FromStr for Identity {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        let parts = text
            .strip_prefix(SCHEME)
            .and_then(|rest| rest.split_once('/'))
            .and_then(|(domain, subject)| Some((domain.strip_suffix(DOMAIN)?, subject)));
        let invalid = || {
            InvalidName(format!(
                "{text:?} is not an identity of a Seaworthy cluster"
            ))
        };
        let (cluster, subject) = parts.ok_or_else(invalid)?;
        let cluster = u64::from_str_radix(cluster, 16).map_err(|_| invalid())?;
        let identity = Identity {
            cluster: ClusterId(cluster),
            subject: subject.parse()?,
        };
        if identity.to_string() != text {
            return Err(invalid());
        }
        Ok(identity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn identities_have_one_text_each() {
        let text = "spiffe://00000000000000ab.seaworthy/manager/7";
        let identity: Identity = text.parse().unwrap();
        assert_eq!(identity.cluster, ClusterId(0xab));
        assert_eq!(identity.subject, Subject::Manager(NodeId(7)));
        assert_eq!(identity.to_string(), text);
        for other in [
            "spiffe://ab.seaworthy/manager/7",
            "spiffe://00000000000000AB.seaworthy/manager/7",
            "spiffe://00000000000000ab.seaworthy/manager/07",
            "spiffe://00000000000000ab.seaworthy/manager/+7",
            "spiffe://00000000000000ab.seaworthy/manager/0",
            "spiffe://00000000000000ab.seaworthy/manager/7/x",
            "spiffe://00000000000000ab.seaworthy/user/..",
            "spiffe://00000000000000ab.seaworthy/user/a b",
            "spiffe://00000000000000ab.seaworthy/root/7",
            "spiffe://00000000000000ab.elsewhere/manager/7",
            "https://00000000000000ab.seaworthy/manager/7",
            "",
        ] {
            assert!(other.parse::<Identity>().is_err(), "{other}");
        }
    }

    proptest! {
        #[test]
        fn every_user_name_survives_its_uri(name in "[a-zA-Z0-9][a-zA-Z0-9._-]{0,63}", cluster: u64) {
            let subject = Subject::User(name.parse().unwrap());
            let identity = Identity { cluster: ClusterId(cluster), subject };
            prop_assert_eq!(identity.to_string().parse::<Identity>().unwrap(), identity);
        }

        #[test]
        fn parsing_never_panics(text: String) {
            text.parse::<Identity>().ok();
            text.parse::<Subject>().ok();
        }
    }
}
