//! The archived log: the entries after a backup, in one object for each part.
//!
//! ```text
//! part   = entries, footer
//! entry  = length as varint, raft entry (protobuf)
//! footer = crc32c of the entries u32, "SEALOG" 0x00 0x01
//! ```
//!
//! Numbers are little-endian. The name of a part has its cluster, first and last entry. Two
//! archivers may store parts that overlap: committed entries never change, so either part is right.

use super::archive::manifests_of;
use super::{Error, Manifest};
use base::types::{ClusterId, Index};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use prost::Message;
use raft::eraftpb::{Entry, EntryType};
use rt::storage::{Object, Storage};

use std::collections::BTreeMap;

/// The last bytes of every part; the last one is the version.
const MAGIC: [u8; 8] = *b"SEALOG\x00\x01";
/// Length of the footer, bytes.
const FOOTER_BYTES: usize = 12;
/// Suffix of the names of parts.
const SUFFIX: &str = ".log";
/// Parts that are downloaded at the same time. A day can have 43,200 small ones.
const DOWNLOADS_MAX: usize = 8;

/// A stored part of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPart {
    pub object: Object,
    pub cluster: ClusterId,
    pub first: Index,
    pub last: Index,
}

impl LogPart {
    fn of(object: Object) -> Option<Self> {
        let mut words = object.name.strip_suffix(SUFFIX)?.split('-');
        let cluster = u64::from_str_radix(words.next()?, 16).ok()?;
        let (first, last) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        let is_part = words.next().is_none() && first <= last;
        is_part.then_some(LogPart {
            object,
            cluster: ClusterId(cluster),
            first: Index(first),
            last: Index(last),
        })
    }
}

/// The archived log after a backup, verified.
#[derive(Debug)]
pub struct VerifiedLog {
    /// The last entry that a restore of the backup can reach.
    pub last: Index,
    /// Time of the state at that entry, milliseconds since the Unix epoch.
    pub last_ms: u64,
    /// The highest feature level that an entry up to it raises the cluster to, or zero.
    pub raised_level: u32,
    pub gaps: Vec<Gap>,
    /// One error for each corrupt part.
    pub damaged: Vec<Error>,
}

/// Entries that are in no part, although later ones are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    pub first: Index,
    pub last: Index,
    /// Whether a newer backup has their changes, as after an interruption of the archive.
    pub is_in_backup: bool,
}

impl VerifiedLog {
    /// Whether the last archived entry can be restored, from this backup or a newer one.
    pub fn is_intact(&self) -> bool {
        self.damaged.is_empty() && self.gaps.iter().all(|gap| gap.is_in_backup)
    }
}

/// Downloads and verifies all parts after a backup.
pub async fn verify_log(storage: &Storage, backup: &Manifest) -> Result<VerifiedLog, Error> {
    let mut parts = list_log(storage).await?;
    parts.retain(|part| part.cluster == backup.cluster && part.last > backup.index);
    let (newest_backup, _) = newest_backup(storage, backup).await?;
    let mut log = VerifiedLog {
        last: backup.index,
        last_ms: backup.time_ms,
        raised_level: 0,
        gaps: Vec::new(),
        damaged: Vec::new(),
    };
    // Of each intact part: the time of its last command, and the level that it raises.
    let mut intact = BTreeMap::new();
    let mut end = backup.index;
    let mut downloads = fetch_parts(storage, parts.clone());
    while let Some((part, fetched)) = downloads.next().await {
        if part.first.0 > end.0 + 1 {
            let last = Index(part.first.0 - 1);
            log.gaps.push(Gap {
                first: Index(end.0 + 1),
                last,
                is_in_backup: newest_backup >= last,
            });
        }
        end = end.max(part.last);
        match fetched {
            Ok(encoded) => {
                let entries = decode_entries(&encoded).unwrap_or_default();
                let time_ms = entries.iter().map(time_of).max().unwrap_or(0);
                let level = entries.iter().filter_map(raised_level).max().unwrap_or(0);
                intact.insert(part.object.name, (time_ms, level));
            }
            Err(error @ Error::Corrupt { .. }) => log.damaged.push(error),
            Err(error) => return Err(error),
        }
    }
    // The parts that a restore reads.
    for part in after(&parts, backup.cluster, backup.index) {
        let Some((time_ms, level)) = intact.get(&part.object.name) else {
            break;
        };
        (log.last, log.last_ms) = (part.last, log.last_ms.max(*time_ms));
        log.raised_level = log.raised_level.max(*level);
    }
    Ok(log)
}

/// The last entry of the cluster of `backup` in any object of the storage, and the last time that
/// these objects name, milliseconds since the Unix epoch.
pub async fn newest_stored(storage: &Storage, backup: &Manifest) -> Result<(Index, u64), Error> {
    let (index, time_ms) = newest_backup(storage, backup).await?;
    let parts = list_log(storage).await?.into_iter();
    let later = parts.filter(|part| part.cluster == backup.cluster && part.last > index);
    let Some(part) = later.max_by_key(|part| part.last) else {
        return Ok((index, time_ms));
    };
    match fetch_part(storage, &part).await {
        Ok(entries) => Ok((part.last, time_ms.max(last_time_ms(&entries)))),
        // A restore may end before it.
        Err(Error::Corrupt { .. }) => Ok((part.last, time_ms)),
        Err(error) => Err(error),
    }
}

/// The last entry and the time of the newest backup of the cluster of `backup`.
async fn newest_backup(storage: &Storage, backup: &Manifest) -> Result<(Index, u64), Error> {
    let own = manifests_of(storage, backup.cluster).await?.into_iter();
    let own = own.map(|manifest| (manifest.index, manifest.time_ms));
    Ok(own.fold((backup.index, backup.time_ms), Ord::max))
}

/// The latest time of a command in verified entries; zero if they have none.
fn last_time_ms(encoded: &[u8]) -> u64 {
    let entries = decode_entries(encoded).unwrap_or_default();
    entries.iter().map(time_of).max().unwrap_or(0)
}

/// The fields of `state::command::Command` that backups read.
#[derive(Clone, PartialEq, prost::Message)]
struct Command {
    #[prost(uint64, tag = "1")]
    time_ms: u64,
    #[prost(message, optional, tag = "23")]
    raise_level: Option<RaiseLevel>,
}

/// The same for `state::command::RaiseLevel`.
#[derive(Clone, PartialEq, prost::Message)]
struct RaiseLevel {
    #[prost(uint32, tag = "1")]
    level: u32,
    #[prost(bool, tag = "3")]
    dry_run: bool,
}

/// When a leader proposed the command of an entry; zero for all other entries.
pub fn time_of(entry: &Entry) -> u64 {
    if entry.get_entry_type() != EntryType::EntryNormal {
        return 0;
    }
    Command::decode(entry.data.clone()).map_or(0, |command| command.time_ms)
}

fn raised_level(entry: &Entry) -> Option<u32> {
    if entry.get_entry_type() != EntryType::EntryNormal {
        return None;
    }
    let raise = Command::decode(entry.data.clone()).ok()?.raise_level?;
    (!raise.dry_run).then_some(raise.level)
}

/// The parts of all logs in the storage, by cluster and first entry.
pub async fn list_log(storage: &Storage) -> Result<Vec<LogPart>, Error> {
    let objects = storage.list().await?.into_iter();
    let mut parts: Vec<LogPart> = objects.filter_map(LogPart::of).collect();
    parts.sort_by_key(|part| (part.cluster, part.first, part.last));
    Ok(parts)
}

/// The parts that continue after entry `from` without a gap, in order. `parts` are sorted as
/// [`list_log`] returns them.
pub fn after(parts: &[LogPart], cluster: ClusterId, from: Index) -> Vec<LogPart> {
    let mut own = parts
        .iter()
        .filter(|part| part.cluster == cluster)
        .peekable();
    let (mut chain, mut last) = (Vec::new(), from);
    loop {
        let begun = std::iter::from_fn(|| own.next_if(|part| part.first.0 <= last.0 + 1));
        let longest = begun.max_by_key(|part| part.last);
        let Some(next) = longest.filter(|part| part.last > last) else {
            return chain;
        };
        last = next.last;
        chain.push(next.clone());
    }
}

/// Stores encoded entries as one part. Returns its name.
pub async fn store_part(
    storage: &Storage,
    cluster: ClusterId,
    entries: Vec<u8>,
) -> Result<String, Error> {
    let decoded = decode_entries(&entries).map_err(|why| Error::Corrupt {
        name: "that a manager returned".to_owned(),
        why,
    })?;
    let (Some(first), Some(last)) = (decoded.first(), decoded.last()) else {
        return Ok(String::new());
    };
    let name = format!("{cluster}-{:020}-{:020}{SUFFIX}", first.index, last.index);
    let mut object = entries;
    object.extend(crc32c::crc32c(&object).to_le_bytes());
    object.extend(MAGIC);
    let content = stream::iter([Ok(Bytes::from(object))]);
    storage.put(&name, content.boxed()).await?;
    Ok(name)
}

/// As [`fetch_part`] for each of `parts`, in order. Several downloads run at a time.
pub fn fetch_parts(
    storage: &Storage,
    parts: Vec<LogPart>,
) -> BoxStream<'static, (LogPart, Result<Bytes, Error>)> {
    let storage = storage.clone();
    let downloads = stream::iter(parts).map(move |part| {
        let storage = storage.clone();
        async move {
            let fetched = fetch_part(&storage, &part).await;
            (part, fetched)
        }
    });
    downloads.buffered(DOWNLOADS_MAX).boxed()
}

/// Downloads and verifies a part. Returns its encoded entries.
pub async fn fetch_part(storage: &Storage, part: &LogPart) -> Result<Bytes, Error> {
    let damaged = |why: &str| Error::Corrupt {
        name: part.object.name.clone(),
        why: why.to_owned(),
    };
    let object = &part.object;
    // A storage refuses to read an empty range.
    let content = match object.bytes {
        0 => Bytes::new(),
        bytes => storage.read(&object.name, 0..bytes).await?,
    };
    let Some(at) = content.len().checked_sub(FOOTER_BYTES) else {
        return Err(damaged("it is too short"));
    };
    let (entries, footer) = (content.slice(..at), &content[at..]);
    if footer[4..] != MAGIC {
        return Err(damaged("it has no valid log archive footer (version 1)"));
    }
    if footer[..4] != crc32c::crc32c(&entries).to_le_bytes() {
        return Err(damaged("checksum mismatch"));
    }
    let decoded = decode_entries(&entries).map_err(|why| damaged(&why))?;
    let range = (decoded.first(), decoded.last());
    match range {
        (Some(first), Some(last)) if (first.index, last.index) == (part.first.0, part.last.0) => {
            Ok(entries)
        }
        _ => Err(damaged("its entries do not match its name")),
    }
}

/// Decodes entries, which must be consecutive.
pub fn decode_entries(mut encoded: &[u8]) -> Result<Vec<Entry>, String> {
    let mut entries: Vec<Entry> = Vec::new();
    while !encoded.is_empty() {
        let entry = Entry::decode_length_delimited(&mut encoded);
        let entry = entry.map_err(|error| format!("an entry is unreadable: {error}"))?;
        if let Some(before) = entries.last()
            && (entry.index != before.index + 1 || entry.term < before.term)
        {
            return Err(format!("entry {} follows {}", entry.index, before.index));
        }
        entries.push(entry);
    }
    Ok(entries)
}

/// Removes the parts of a log that end before entry `before`: its oldest backup has them.
pub async fn remove_before(
    storage: &Storage,
    cluster: ClusterId,
    before: Index,
) -> Result<Vec<String>, Error> {
    let mut removed = Vec::new();
    for part in list_log(storage).await? {
        if part.cluster == cluster && part.last <= before {
            storage.delete(&part.object.name).await?;
            removed.push(part.object.name);
        }
    }
    Ok(removed)
}
