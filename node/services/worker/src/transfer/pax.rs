//! The extended headers of tar: lines of `LENGTH KEY=VALUE`, whose values may have any bytes.

use std::collections::BTreeMap;

pub(super) const BLOCK_BYTES: usize = 512;
/// Begins the key of an extended attribute.
pub(super) const ATTRIBUTE: &str = "SCHILY.xattr.";
/// Begins a comment with the record of the files from a project. Other programs ignore comments.
pub(super) const IMPORTED: &[u8] = b"seaworthy-imported ";

pub(super) type Records = BTreeMap<String, Vec<u8>>;

/// Whether an extended attribute belongs to the files. Others belong to the machine.
pub(super) fn is_kept(attribute: &str) -> bool {
    let kinds = ["user.", "system.posix_acl_", "security.capability"];
    kinds.iter().any(|kind| attribute.starts_with(kind)) && !attribute.contains('=')
}

/// The number of zeros after contents of this length.
pub(super) fn padding(bytes: u64) -> usize {
    (bytes.wrapping_neg() % BLOCK_BYTES as u64) as usize
}

pub(super) fn encode(records: &Records) -> Vec<u8> {
    let mut out = Vec::new();
    for (key, value) in records {
        // The length counts its own digits.
        let rest = key.len() + value.len() + " =\n".len();
        let length = rest + (rest + rest.to_string().len()).to_string().len();
        out.extend([format!("{length} {key}=").as_bytes(), value, b"\n"].concat());
    }
    out
}

pub(super) fn decode(mut bytes: &[u8]) -> Option<Records> {
    let mut records = Records::new();
    while !bytes.is_empty() {
        let space = bytes.iter().position(|byte| *byte == b' ')?;
        let length = str::from_utf8(&bytes[..space]).ok()?.parse().ok()?;
        let line = bytes.get(space + 1..length)?.strip_suffix(b"\n")?;
        let (key, value) = line.split_at(line.iter().position(|byte| *byte == b'=')?);
        records.insert(
            String::from_utf8_lossy(key).into_owned(),
            value[1..].to_vec(),
        );
        bytes = &bytes[length..];
    }
    Some(records)
}
