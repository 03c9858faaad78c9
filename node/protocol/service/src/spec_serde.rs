//! Serde's traits for [`Spec`]. Its derived parser is large, so only this crate compiles it,
//! and `compose` for the formats of files.
//!
//! The derive generates the inherent functions `Spec::serialize` and `Spec::deserialize`. Do not
//! call the second one in another crate: use the trait, or [`Spec::from_json`].

use crate::Spec;
use base::json_text;
use base::tolerant::{Tolerant, UnknownFields};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

impl Spec {
    /// Parses JSON. An error has its line and column.
    pub fn from_json(json: &[u8], unknown: UnknownFields) -> serde_json::Result<Spec> {
        let mut from = serde_json::Deserializer::from_slice(json);
        let spec = match unknown {
            UnknownFields::Deny => Spec::deserialize(&mut from)?,
            UnknownFields::Ignore => Spec::deserialize(Tolerant(&mut from))?,
        };
        from.end()?;
        Ok(spec)
    }
}

impl<'de> Deserialize<'de> for Spec {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        json_text::deserialize(from, Spec::from_json)
    }
}

impl Serialize for Spec {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        Spec::serialize(self, to)
    }
}
