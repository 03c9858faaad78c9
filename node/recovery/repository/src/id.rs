//! The name of a blob or a file: the SHA-256 hash of its contents.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};
use std::fmt;
use std::str::FromStr;

/// 64 hex digits in JSON and in names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id(pub(crate) [u8; 32]);

impl Id {
    pub(crate) fn of(contents: &[u8]) -> Self {
        Id(Sha256::digest(contents).into())
    }

    /// Stands for the id where a rare collision is harmless.
    pub(crate) fn prefix(self) -> u64 {
        u64::from_be_bytes(*self.0.first_chunk().expect("an id has 32 bytes"))
    }
}

impl FromStr for Id {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut id = [0; 32];
        match base16ct::lower::decode(text, &mut id).map(<[u8]>::len) {
            Ok(32) => Ok(Id(id)),
            _ => Err("an id has 64 hex digits"),
        }
    }
}

impl fmt::Display for Id {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut digits = [0; 64];
        let text = base16ct::lower::encode_str(&self.0, &mut digits);
        out.pad(text.expect("the buffer has two digits for each byte"))
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{self:.8}")
    }
}

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(D::Error::custom)
    }
}
