//! The manifest of a backup, and its place at the end of the object. No I/O.
//!
//! ```text
//! backup = snapshot file, manifest (JSON), footer
//! footer = length of the manifest u32, crc32c of the manifest u32, "SEABKUP" 0x01
//! ```
//!
//! Numbers are little-endian.

use super::images::Images;
use super::points::Point;
use super::topics::Topics;
use super::volumes::StoredVolume;
use base::format_version::refusal;
use base::types::{ClusterId, Index, Revision, Term};
use cluster_types::backup::DATA_KEY;
use secrets::seal::{DataKey, KeyPair, PublicKey, SealContext, Sealed};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The last bytes of every backup; the last one is the version.
const MAGIC: [u8; 8] = *b"SEABKUP\x01";
/// Length of the footer, bytes.
pub const FOOTER_BYTES: usize = 16;
/// Longest manifest, bytes.
pub const MANIFEST_BYTES_MAX: usize = 16 << 20;

/// Describes a backup. Unknown fields are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The cluster that made the backup.
    pub cluster: ClusterId,
    /// Last entry in the backup.
    pub index: Index,
    /// Term of that entry.
    pub term: Term,
    pub revision: Revision,
    /// When the snapshot was taken, by the clock of its manager, milliseconds since the Unix epoch.
    /// It has no later write.
    pub time_ms: u64,
    /// When the snapshot was requested, by the same clock. It has all writes that were acknowledged
    /// before.
    pub started_ms: u64,
    /// Name of the manager that took the snapshot.
    pub node: String,
    /// Names of the managers.
    pub members: Vec<String>,
    /// Version of the program that made the backup.
    pub version: String,
    /// A word that the operator chose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// Length of the snapshot file, bytes.
    pub snapshot_bytes: u64,
    /// The checksum in the snapshot's trailer, hex.
    pub snapshot_checksum: String,
    /// The key for which `sealed` is encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_key: Option<PublicKey>,
    /// Keys of the cluster by name, encrypted for the recovery key. [`DATA_KEY`] is one of them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sealed: BTreeMap<String, Sealed>,
    /// Id of the storage key that encrypts its own objects. Zero: the backup is not encrypted.
    #[serde(default)]
    pub storage_key: u64,
    /// The volumes and images that the cluster had, but that were not chosen, such as `volume
    /// data`. Retention tells them from removed ones by this.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub left_out: BTreeSet<String>,
    /// The names of the cluster's stacks. The restore points of all others may expire. None: it is
    /// a restore point, or its manager did not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stacks: Option<BTreeSet<String>>,
    /// None if the cluster has no topics, or if the backup is only a snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topics: Option<Topics>,
    /// The volumes that were chosen.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<StoredVolume>,
    #[serde(default, skip_serializing_if = "Images::is_empty")]
    pub images: Images,
    /// Present in the restore point of a stack, which has no snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub point: Option<Point>,
}

/// What the name of a backup says. Newer backups of a cluster are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub cluster: ClusterId,
    pub index: Index,
    pub term: Term,
    /// Only in backups with further objects: those change without a new entry.
    pub time_ms: Option<u64>,
}

impl Manifest {
    /// Name of the backup's object. Backups of one cluster sort by age.
    pub fn object_name(&self) -> String {
        let (cluster, index, term) = (self.cluster, self.index.0, self.term);
        let time = self.position().time_ms;
        let time = time.map(|ms| format!("-{ms}")).unwrap_or_default();
        format!("{cluster}-{index:020}-{term}{time}{SUFFIX}")
    }

    pub fn is_encrypted(&self) -> bool {
        self.storage_key != 0
    }

    /// The names of all other top-level objects that it needs, including those of earlier backups.
    pub(crate) fn needed_objects(&self) -> Vec<String> {
        let (name, mut needed) = (self.object_name(), self.images.object_names());
        for stored in self.topics.iter().flat_map(|topics| &topics.partitions) {
            needed.extend(stored.object_names(&name));
        }
        for stored in &self.volumes {
            needed.extend(stored.object_names(&name));
        }
        needed.extend(self.point.iter().flat_map(Point::object_names));
        needed
    }

    /// Whether it has everything that was chosen for it.
    pub fn is_complete(&self) -> bool {
        self.failures().is_empty()
    }

    /// What was chosen but is missing, such as `volume data`, each with the reason.
    pub fn failures(&self) -> BTreeMap<String, &str> {
        let mut failures = BTreeMap::new();
        for volume in &self.volumes {
            if let Some(why) = &volume.error {
                failures.insert(format!("volume {}", volume.name), why.as_str());
            }
        }
        for (image, why) in &self.images.errors {
            failures.insert(format!("image {image}"), why.as_str());
        }
        for (topic, why) in self.topics.iter().flat_map(|topics| &topics.errors) {
            failures.insert(format!("topic {topic}"), why.as_str());
        }
        failures
    }

    /// The volume `name`, unless it has failed here, or another volume of its snapshot has.
    pub fn consistent_volume(&self, name: &str) -> Option<&StoredVolume> {
        let volume = self.volumes.iter().find(|volume| volume.name == name)?;
        let is_needed = |other: &StoredVolume| {
            other.name == name || (volume.group.is_some() && other.group == volume.group)
        };
        let mut failed = self.volumes.iter().filter(|other| other.error.is_some());
        (!failed.any(is_needed)).then_some(volume)
    }

    pub fn position(&self) -> Position {
        let has_objects = self.topics.is_some()
            || !self.volumes.is_empty()
            || !self.images.is_empty()
            || self.point.is_some();
        Position {
            cluster: self.cluster,
            index: self.index,
            term: self.term,
            time_ms: has_objects.then_some(self.time_ms),
        }
    }

    /// The data key of the secrets; none if the backup has none, or `key` is not its recovery key.
    pub fn data_key(&self, key: &KeyPair) -> Option<DataKey> {
        let context = SealContext::Recovery {
            cluster: self.cluster.0,
            item: DATA_KEY,
        };
        let clear = key.open(self.sealed.get(DATA_KEY)?, context)?;
        DataKey::from_plaintext(&clear)
    }

    /// The manifest as it follows the snapshot, with the footer.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_padded(0)
    }

    /// The same, but longer by this many spaces after the JSON.
    pub fn encode_padded(&self, spaces: usize) -> Vec<u8> {
        let mut out = serde_json::to_vec(self).expect("a manifest is plain data with text keys");
        out.resize(out.len() + spaces, b' ');
        let length = u32::try_from(out.len()).expect("a manifest is short");
        let checksum = crc32c::crc32c(&out);
        out.extend(length.to_le_bytes());
        out.extend(checksum.to_le_bytes());
        out.extend(MAGIC);
        out
    }

    /// Decodes the manifest at the end of a backup of `total` bytes. `end` is the end of the
    /// backup, as much as is known.
    pub fn decode(end: &[u8], total: u64) -> Result<Decoded, String> {
        let Some((rest, footer)) = end.split_last_chunk::<FOOTER_BYTES>() else {
            return Err("it is too short".to_owned());
        };
        let (name, version) = footer[8..].split_at(MAGIC.len() - 1);
        if name != &MAGIC[..MAGIC.len() - 1] {
            return Err("it has no valid backup footer; it may be incomplete".to_owned());
        }
        if version != &MAGIC[MAGIC.len() - 1..] {
            return Err(refusal("the backup", u32::from(version[0]), 1));
        }
        let number = |at: usize| {
            u32::from_le_bytes([footer[at], footer[at + 1], footer[at + 2], footer[at + 3]])
        };
        let length = number(0) as usize;
        if length > MANIFEST_BYTES_MAX {
            return Err("its manifest is too long".to_owned());
        }
        let Some(at) = rest.len().checked_sub(length) else {
            return Ok(Decoded::NeedsBytes(length + FOOTER_BYTES));
        };
        let json = &rest[at..];
        if crc32c::crc32c(json) != number(4) {
            return Err("its manifest is corrupt".to_owned());
        }
        let manifest: Manifest =
            serde_json::from_slice(json).map_err(|error| format!("its manifest: {error}"))?;
        let expected = manifest.snapshot_bytes + (length + FOOTER_BYTES) as u64;
        if expected != total {
            return Err(format!("it has {total} bytes instead of {expected}"));
        }
        Ok(Decoded::Manifest(Box::new(manifest)))
    }
}

/// None if this is not the name of a backup.
pub fn parse_name(name: &str) -> Option<Position> {
    let mut parts = name.strip_suffix(SUFFIX)?.split('-');
    let cluster = u64::from_str_radix(parts.next()?, 16).ok()?;
    let (index, term) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    let time_ms = parts.next().map(str::parse).transpose().ok()?;
    parts.next().is_none().then_some(Position {
        cluster: ClusterId(cluster),
        index: Index(index),
        term: Term(term),
        time_ms,
    })
}

/// Suffix of the names of backups.
pub const SUFFIX: &str = ".backup";

/// Result of [`Manifest::decode`].
#[derive(Debug, PartialEq, Eq)]
pub enum Decoded {
    Manifest(Box<Manifest>),
    /// The manifest is longer than the given end: call again with this number of bytes.
    NeedsBytes(usize),
}
