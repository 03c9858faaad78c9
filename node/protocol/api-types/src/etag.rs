//! Versions of services as `ETag`, and the conditions `If-Match` and `If-None-Match`.

use crate::params::ParamValue;
use base::types::ServiceId;
use bytes::Bytes;
use serde_json::{Value, json};
use std::fmt;

/// A version of a service. It has the id, so it never matches a later service of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ETag {
    pub id: ServiceId,
    pub version: u64,
}

impl fmt::Display for ETag {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "\"{}-{}\"", self.id, self.version)
    }
}

impl ParamValue for ETag {
    const MUST_BE: &'static str = "the `ETag` of a service, such as `\"17-3\"`";

    fn schema() -> Value {
        json!({ "type": "string", "pattern": "^(W/)?\"[0-9]{1,19}-[0-9]{1,19}\"$" })
    }

    fn parse(text: &Bytes) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?.trim();
        // A proxy that compresses responses weakens their tags. They still name one version.
        let text = text.strip_prefix("W/").unwrap_or(text);
        let text = text.strip_prefix('"')?.strip_suffix('"')?;
        let (id, version) = text.split_once('-')?;
        Some(ETag {
            id: ServiceId(id.parse().ok()?),
            version: version.parse().ok()?,
        })
    }

    fn encode(&self) -> Option<Bytes> {
        Some(Bytes::from(self.to_string()))
    }
}

/// The condition `If-Match`: the service must exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfMatch {
    /// `*`: with any version.
    Any,
    Version(ETag),
}

impl ParamValue for IfMatch {
    const MUST_BE: &'static str = "`*` or the `ETag` of a service, such as `\"17-3\"`";

    fn schema() -> Value {
        json!({ "type": "string", "pattern": "^(\\*|(W/)?\"[0-9]{1,19}-[0-9]{1,19}\")$" })
    }

    fn parse(text: &Bytes) -> Option<Self> {
        match text.trim_ascii() {
            b"*" => Some(IfMatch::Any),
            _ => ETag::parse(text).map(IfMatch::Version),
        }
    }

    fn encode(&self) -> Option<Bytes> {
        match self {
            IfMatch::Any => Some(Bytes::from_static(b"*")),
            IfMatch::Version(tag) => tag.encode(),
        }
    }
}

/// The condition `If-None-Match: *`: the service must not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IfAbsent;

impl ParamValue for IfAbsent {
    const MUST_BE: &'static str = "`*`";

    fn schema() -> Value {
        json!({ "type": "string", "enum": ["*"] })
    }

    fn parse(text: &Bytes) -> Option<Self> {
        (text.trim_ascii() == b"*").then_some(IfAbsent)
    }

    fn encode(&self) -> Option<Bytes> {
        Some(Bytes::from_static(b"*"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_quoted_and_have_id_and_version() {
        let tag = ETag {
            id: ServiceId(17),
            version: 3,
        };
        assert_eq!(tag.to_string(), "\"17-3\"");
        assert_eq!(ETag::parse(&tag.encode().unwrap()), Some(tag));
        let matching = IfMatch::parse(&Bytes::from(" \"17-3\" "));
        assert_eq!(matching, Some(IfMatch::Version(tag)));
        assert_eq!(IfMatch::parse(&Bytes::from("*")), Some(IfMatch::Any));
        assert_eq!(ETag::parse(&Bytes::from("W/\"17-3\"")), Some(tag));
        for wrong in ["17-3", "\"17\"", "\"17-3\", \"17-4\"", ""] {
            assert_eq!(IfMatch::parse(&Bytes::from(wrong)), None, "{wrong}");
        }
    }
}
