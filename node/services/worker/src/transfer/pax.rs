//! The extended headers of tar: lines of `LENGTH KEY=VALUE`, whose values may have any bytes.

use crate::container::tree::invalid;
use std::collections::BTreeMap;
use std::io;

pub(super) const BLOCK_BYTES: usize = 512;
/// Maximum length of the extended headers of an entry.
pub(super) const EXTENSION_BYTES_MAX: u64 = 4 << 20;
/// The kernel's limit for an extended attribute, and for the list of their names.
pub(super) const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
/// Begins a comment with the record of the files from a project. Other programs ignore comments.
pub(super) const IMPORTED: &[u8] = b"seaworthy-imported ";
/// The depth of an entry whose path is too long to repeat. Its parent is the latest directory one
/// level up, and only the last component of its `path` counts.
pub(super) const DEPTH: &str = "SEAWORTHY.depth";
/// A number by which hard links refer to a file, instead of its path.
pub(super) const LINK_ID: &str = "SEAWORTHY.link";
/// Begins the key of an extended attribute.
const ATTRIBUTE: &[u8] = b"SCHILY.xattr.";

/// Name and value of an extended attribute.
pub(super) type Attribute = (Vec<u8>, Vec<u8>);

#[derive(Default)]
pub(super) struct Records(BTreeMap<Vec<u8>, Vec<u8>>);

impl Records {
    pub(super) fn get(&self, key: &str) -> Option<&[u8]> {
        self.0.get(key.as_bytes()).map(Vec::as_slice)
    }

    pub(super) fn set(&mut self, key: &str, value: impl Into<Vec<u8>>) {
        self.0.insert(key.into(), value.into());
    }

    pub(super) fn number(&self, key: &str) -> io::Result<Option<u64>> {
        let number = self
            .get(key)
            .map(|text| String::from_utf8_lossy(text).parse());
        number.transpose().map_err(|_| invalid_number())
    }

    pub(super) fn has_prefix(&self, prefix: &str) -> bool {
        self.0.keys().any(|key| key.starts_with(prefix.as_bytes()))
    }

    /// A key ends at its first `=`, so the name is escaped, in the way of GNU tar.
    pub(super) fn set_attribute(&mut self, name: &[u8], value: &[u8]) {
        let mut key = ATTRIBUTE.to_vec();
        for (index, byte) in name.iter().enumerate() {
            match name[index..] {
                [b'=', ..] => key.extend(b"%3D"),
                [b'%', b'3', b'D', ..] | [b'%', b'2', b'5', ..] => key.extend(b"%25"),
                _ => key.push(*byte),
            }
        }
        self.0.insert(key, value.to_vec());
    }

    /// The extended attributes that [are kept](is_kept).
    pub(super) fn attributes(&self) -> Vec<Attribute> {
        let kept = self.0.iter().filter_map(|(key, value)| {
            let name = unescape(key.strip_prefix(ATTRIBUTE)?);
            is_kept(&name).then(|| (name, value.clone()))
        });
        kept.collect()
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (key, value) in &self.0 {
            // The length counts its own digits.
            let rest = key.len() + value.len() + " =\n".len();
            let length = rest + (rest + rest.to_string().len()).to_string().len();
            out.extend([format!("{length} ").as_bytes(), key, b"=", value, b"\n"].concat());
        }
        out
    }

    /// Adds the records of a header. `None` if it is corrupt.
    pub(super) fn decode(&mut self, mut bytes: &[u8]) -> Option<()> {
        while !bytes.is_empty() {
            let space = bytes.iter().position(|byte| *byte == b' ')?;
            let length = str::from_utf8(&bytes[..space]).ok()?.parse().ok()?;
            let line = bytes.get(space + 1..length)?.strip_suffix(b"\n")?;
            let (key, value) = line.split_at(line.iter().position(|byte| *byte == b'=')?);
            self.0.insert(key.to_vec(), value[1..].to_vec());
            bytes = &bytes[length..];
        }
        Some(())
    }
}

/// Whether an extended attribute belongs to the files. Others belong to the machine.
pub(super) fn is_kept(attribute: impl AsRef<[u8]>) -> bool {
    let kinds = ["user.", "system.posix_acl_", "security.capability"];
    kinds
        .iter()
        .any(|kind| attribute.as_ref().starts_with(kind.as_bytes()))
}

/// The number of zeros after contents of this length.
pub(super) fn padding(bytes: u64) -> usize {
    (bytes.wrapping_neg() % BLOCK_BYTES as u64) as usize
}

pub(super) fn invalid_number() -> io::Error {
    invalid("its header has an invalid number")
}

fn unescape(mut key: &[u8]) -> Vec<u8> {
    let mut name = Vec::new();
    loop {
        let (byte, rest) = match key {
            [b'%', b'3', b'D', rest @ ..] => (b'=', rest),
            [b'%', b'2', b'5', rest @ ..] => (b'%', rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return name,
        };
        name.push(byte);
        key = rest;
    }
}
