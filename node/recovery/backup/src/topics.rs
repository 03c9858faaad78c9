//! The partitions of a backup, each in objects of its own.
//!
//! ```text
//! object = batches, checkpoint (protobuf; only in the last object of a partition), footer
//! footer = length of the checkpoint u32, crc32c u32, "SEAPART" 0x01
//! ```
//!
//! Numbers are little-endian. The checksum covers the name and all bytes before it. The objects are
//! stored before the backup, whose manifest lists them. So an interrupted command leaves no backup.
//! A partition can begin with the objects of earlier backups, and continue in the
//! [archive](super::records).

use super::Error;
use super::manifest::{Manifest, Position, SUFFIX as BACKUP_SUFFIX, parse_name};
use super::records::{Tail, TailReader};
use super::removal::find_unused;
use base::format_version::refusal;
use base::types::GroupId;
use bytes::Bytes;
use futures::{StreamExt, stream as streams};
use rt::storage::Storage;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use stream::backup::Checkpoint;
use stream::compaction::Compaction;
use stream_log::batch::{self, Header};

/// Suffix of the names of objects.
pub const SUFFIX: &str = ".partition";
/// The last bytes of every object; the last one is the version.
const MAGIC: [u8; 8] = *b"SEAPART\x01";
const FOOTER_BYTES: usize = 16;
/// An object ends with the batch that reaches this length. A whole one is in memory.
pub const OBJECT_BYTES: usize = 16 << 20;
/// Earlier backups that a partition builds on. Then it is copied whole, which bounds the manifest.
const EARLIER_MAX: usize = 27;

/// The topics in a manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topics {
    /// With the one of the committed offsets.
    pub partitions: Vec<StoredPartition>,
    /// Topics whose records are not in the backup.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub left_out: BTreeSet<String>,
    /// Why those of them that were chosen could not be copied.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub errors: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub definitions: Vec<Definition>,
}

/// What a restore needs to create a topic in a running cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, prost::Message)]
pub struct Definition {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(uint64, tag = "2")]
    pub id: u64,
    #[prost(uint32, tag = "3")]
    pub partitions: u32,
    #[prost(uint32, tag = "4")]
    pub replicas: u32,
    #[prost(btree_map = "string, string", tag = "5")]
    pub settings: BTreeMap<String, String>,
}

/// The objects that an earlier backup has stored of a partition. They outlive that backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierObjects {
    pub backup: String,
    pub objects: u32,
    pub bytes: u64,
    pub end_offset: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredPartition {
    pub topic: String,
    pub partition: u32,
    pub group: GroupId,
    pub start_offset: i64,
    pub end_offset: i64,
    /// Number of its own objects. Zero if only the archive has the partition.
    pub objects: u32,
    /// Length of all of them.
    pub bytes: u64,
    /// Whether it may have transactions that a restore aborts in other partitions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_later_commits: bool,
    /// The objects before its own, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<EarlierObjects>,
    /// The leader epoch of its last record.
    pub last_epoch: i32,
    /// [`StoredPartition::compaction`], in its stored form: an array of two offsets.
    pub(crate) compacted: (i64, i64),
    /// The last applied entry of its group.
    pub index: u64,
}

fn object_name(backup: &str, group: GroupId, number: u32) -> String {
    let stem = backup.strip_suffix(BACKUP_SUFFIX).unwrap_or(backup);
    format!("{stem}.g{}-{number:06}{SUFFIX}", group.0)
}

/// The name of the backup to which an object belongs.
pub(crate) fn backup_of(object: &str) -> Option<String> {
    let volume = object.strip_suffix(super::volumes::SUFFIX);
    let (stem, _) = object.strip_suffix(SUFFIX).or(volume)?.rsplit_once('.')?;
    Some(format!("{stem}{BACKUP_SUFFIX}"))
}

fn checksum(name: &str, content: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(name.as_bytes()), content).to_le_bytes()
}

/// Whether `later` has the records before `end`, of which the last has `epoch`, or has given them
/// up. A standby site can replace records.
pub fn is_continued_by(end: i64, epoch: i32, later: &Checkpoint) -> bool {
    let later = &later.partition;
    end <= later.start || end <= later.end && later.may_have_epoch(end - 1, epoch)
}

/// The part of a batch from `offset` on, if it is a gap that compaction has merged with an earlier
/// one.
pub(crate) fn rest_of_gap(header: &Header, offset: i64) -> Option<Vec<u8>> {
    let is_inside = (header.base_offset + 1..header.next_offset()).contains(&offset);
    let delta = i32::try_from(header.next_offset() - 1 - offset).ok()?;
    (header.record_count == 0 && is_inside)
        .then(|| batch::empty(offset, delta, header.leader_epoch))
}

impl StoredPartition {
    /// How far records and tombstones were compacted at its checkpoint.
    pub fn compaction(&self) -> Compaction {
        let (end, tombstones_end) = self.compacted;
        Compaction {
            end,
            tombstones_end,
        }
    }

    /// The names of all objects that it needs, in order. It is in the backup called `backup`.
    pub(crate) fn object_names(&self, backup: &str) -> Vec<String> {
        let earlier = self
            .earlier
            .iter()
            .map(|earlier| (&*earlier.backup, earlier.objects));
        let names = earlier
            .chain([(backup, self.objects)])
            .flat_map(|(backup, objects)| {
                (0..objects).map(move |number| object_name(backup, self.group, number))
            });
        names.collect()
    }

    fn damaged(&self, backup: &str, why: impl std::fmt::Display) -> Error {
        let (topic, partition) = (&self.topic, self.partition);
        Error::Corrupt {
            name: backup.to_owned(),
            why: format!("partition {partition} of topic {topic}: {why}"),
        }
    }

    /// Checks the first of `batches`, which must follow the offset `next`, or else not begin after
    /// the start of the partition.
    fn check_batch(&self, batches: &[u8], next: Option<i64>) -> Result<Header, String> {
        let offset = next.unwrap_or(self.start_offset);
        let header = Header::parse(batches)
            .and_then(|header| batch::check(batches.get(..header.bytes).unwrap_or(batches)))
            .map_err(|error| format!("at offset {offset}: {error}"))?;
        let follows = match next {
            Some(next) => header.base_offset == next,
            None => header.base_offset <= offset,
        };
        if follows && header.next_offset() <= self.end_offset {
            Ok(header)
        } else {
            Err(format!(
                "the batch at offset {offset} has the offsets {} to {}",
                header.base_offset,
                header.next_offset() - 1
            ))
        }
    }
}

/// Stores the records of a partition, up to its checkpoint.
pub struct PartitionWriter<'a> {
    storage: &'a Storage,
    backup: &'a str,
    stored: StoredPartition,
    checkpoint: Checkpoint,
    object_bytes: usize,
    /// The offset after the last batch.
    next: Option<i64>,
    /// Batches that are not stored yet.
    batches: Vec<u8>,
}

impl<'a> PartitionWriter<'a> {
    /// Replaces what an earlier writer has stored of this partition in the backup called `backup`.
    pub fn new(
        (storage, backup): (&'a Storage, &'a str),
        (topic, partition): (&str, u32),
        checkpoint: Checkpoint,
        object_bytes: usize,
    ) -> Self {
        let stored = StoredPartition {
            topic: topic.to_owned(),
            partition,
            group: GroupId(checkpoint.group),
            start_offset: checkpoint.partition.start,
            end_offset: checkpoint.partition.end,
            last_epoch: checkpoint.partition.epoch_at(checkpoint.partition.end - 1),
            compacted: (
                checkpoint.progress.done.end,
                checkpoint.progress.done.tombstones_end,
            ),
            index: checkpoint.index,
            ..StoredPartition::default()
        };
        PartitionWriter {
            storage,
            backup,
            stored,
            checkpoint,
            object_bytes,
            next: None,
            batches: Vec::new(),
        }
    }

    /// Uses the objects of `base` for the records that it has, if they are all there and compaction
    /// has not changed the partition since. Call it before any records are added.
    pub fn build_on(&mut self, base: &StoredTopics) {
        let new = &mut self.stored;
        let old = base.partitions.iter().find(|old| {
            old.group == new.group
                && base.backup != self.backup
                && old.compacted == new.compacted
                && (old.start_offset..old.end_offset).contains(&new.start_offset)
                && is_continued_by(old.end_offset, old.last_epoch, &self.checkpoint)
                && base.check_objects(old).is_ok()
        });
        let Some(old) = old else { return };
        let mut earlier = old.earlier.clone();
        earlier.push(EarlierObjects {
            backup: base.backup.clone(),
            objects: old.objects,
            bytes: old.bytes,
            end_offset: old.end_offset,
        });
        earlier.dedup_by_key(|objects| objects.end_offset);
        earlier.retain(|objects| objects.end_offset > new.start_offset);
        if earlier.len() <= EARLIER_MAX {
            (new.earlier, self.next) = (earlier, Some(old.end_offset));
        }
    }

    /// The offset to read next; none at the end.
    pub fn wanted(&self) -> Option<i64> {
        let next = self.next.unwrap_or(self.stored.start_offset);
        (next < self.stored.end_offset).then_some(next)
    }

    /// Adds batches that were read at the wanted offset. Ignores those after the checkpoint.
    pub async fn add(&mut self, mut batches: &[u8]) -> Result<(), Error> {
        while let Some(wanted) = self.wanted().filter(|_| !batches.is_empty()) {
            let damaged = |why: String| self.stored.damaged(self.backup, why);
            let read = Header::parse(batches).map_err(|error| damaged(error.to_string()))?;
            let (batch, rest) = batches.split_at(read.bytes.min(batches.len()));
            let shortened = rest_of_gap(&read, wanted);
            let batch = shortened.as_deref().unwrap_or(batch);
            let header = self.stored.check_batch(batch, self.next).map_err(damaged)?;
            self.batches.extend_from_slice(batch);
            (self.next, batches) = (Some(header.next_offset()), rest);
            if self.batches.len() >= self.object_bytes {
                self.store(&[]).await?;
            }
        }
        Ok(())
    }

    pub async fn finish(mut self) -> Result<StoredPartition, Error> {
        assert_eq!(self.wanted(), None, "all records were added");
        self.store(&self.checkpoint.to_bytes()).await?;
        Ok(self.stored)
    }

    /// Stores the next object, and reads it back.
    async fn store(&mut self, checkpoint: &[u8]) -> Result<(), Error> {
        let name = object_name(self.backup, self.stored.group, self.stored.objects);
        let mut object = std::mem::take(&mut self.batches);
        let length = u32::try_from(checkpoint.len()).expect("a response is shorter than 4 GiB");
        object.extend_from_slice(checkpoint);
        object.extend(length.to_le_bytes());
        object.extend(checksum(&name, &object));
        object.extend(MAGIC);
        let (bytes, object) = (object.len() as u64, Bytes::from(object));
        let content = streams::iter([Ok(object.clone())]);
        self.storage.put(&name, content.boxed()).await?;
        if self.storage.read(&name, 0..bytes).await? != object {
            let why = format!(
                "the data of {name} read back from the storage differs from the data written"
            );
            return Err(self.stored.damaged(self.backup, why));
        }
        self.stored.objects += 1;
        self.stored.bytes += bytes;
        Ok(())
    }
}

/// The objects of one backup in a storage.
#[derive(Clone)]
pub struct StoredTopics {
    pub(crate) storage: Storage,
    pub backup: String,
    /// Lengths of the objects, by name.
    objects: BTreeMap<String, u64>,
    pub partitions: Vec<StoredPartition>,
    pub definitions: Vec<Definition>,
    /// The partitions have all records that were acknowledged before this time, milliseconds since
    /// the Unix epoch.
    pub time_ms: u64,
    /// Why they end before the archive does.
    pub archive_gap: Option<String>,
    /// What the archive adds to the partitions.
    pub(crate) tails: BTreeMap<GroupId, Tail>,
}

/// The verified contents of an object.
pub struct Part {
    pub batches: Bytes,
    /// In the last part of a partition.
    pub checkpoint: Option<Checkpoint>,
}

impl StoredTopics {
    pub async fn list(storage: &Storage, manifest: &Manifest) -> Result<StoredTopics, Error> {
        let backup = manifest.object_name();
        let objects = storage.list().await?.into_iter();
        let own = objects.filter(|object| object.name.ends_with(SUFFIX));
        let topics = manifest.topics.clone().unwrap_or_default();
        Ok(StoredTopics {
            storage: storage.clone(),
            objects: own.map(|object| (object.name, object.bytes)).collect(),
            backup,
            partitions: topics.partitions,
            definitions: topics.definitions,
            time_ms: manifest.started_ms,
            archive_gap: None,
            tails: BTreeMap::new(),
        })
    }

    /// Checks that no object is missing. Reads none of them.
    pub fn check_complete(&self) -> Result<(), Error> {
        self.partitions
            .iter()
            .try_for_each(|stored| self.check_objects(stored))
    }

    /// The offsets of a partition with its archived records, and the leader epoch of the last one.
    pub fn extent(&self, stored: &StoredPartition) -> (std::ops::Range<i64>, i32) {
        match self
            .tails
            .get(&stored.group)
            .map(|tail| &tail.cut.partition)
        {
            Some(cut) => (
                cut.start.max(stored.start_offset)..cut.end,
                cut.epoch_at(cut.end - 1),
            ),
            None => (stored.start_offset..stored.end_offset, stored.last_epoch),
        }
    }

    pub fn reader<'a>(&'a self, stored: &'a StoredPartition) -> PartitionReader<'a> {
        let tail = self.tails.get(&stored.group);
        PartitionReader {
            topics: self,
            stored,
            names: stored.object_names(&self.backup).into(),
            next: None,
            tail: tail.map(|tail| TailReader::new(&self.storage, tail, stored.end_offset)),
        }
    }

    fn check_objects(&self, stored: &StoredPartition) -> Result<(), Error> {
        let names = stored.object_names(&self.backup);
        names
            .iter()
            .try_for_each(|name| self.length(stored, name).map(drop))
    }

    fn length(&self, stored: &StoredPartition, name: &str) -> Result<u64, Error> {
        let missing = || stored.damaged(&self.backup, format!("the object {name} is missing"));
        self.objects.get(name).copied().ok_or_else(missing)
    }
}

/// Downloads and verifies the objects of a partition, in order, and then its archived records. The
/// batches have no gaps, but may begin before the start in the checkpoint.
pub struct PartitionReader<'a> {
    topics: &'a StoredTopics,
    stored: &'a StoredPartition,
    /// The objects that are not read yet.
    names: VecDeque<String>,
    /// The offset after the last batch.
    next: Option<i64>,
    tail: Option<TailReader<'a>>,
}

impl PartitionReader<'_> {
    pub async fn next_part(&mut self) -> Result<Option<Part>, Error> {
        let mut part = self.next_object().await?;
        match (&mut part, &mut self.tail) {
            (None, Some(tail)) => return tail.next_part().await,
            (Some(part), Some(tail)) => tail.state = part.checkpoint.take(),
            (_, None) => {}
        }
        Ok(part)
    }

    async fn next_object(&mut self) -> Result<Option<Part>, Error> {
        let Some(name) = self.names.pop_front() else {
            return Ok(None);
        };
        let bytes = self.topics.length(self.stored, &name)?;
        let object = match bytes {
            0 => Bytes::new(),
            _ => self.topics.storage.read(&name, 0..bytes).await?,
        };
        let part = self.decode(&name, &object).map_err(|why| {
            let why = format!("the object {name}: {why}");
            self.stored.damaged(&self.topics.backup, why)
        });
        part.map(Some)
    }

    fn decode(&mut self, name: &str, object: &Bytes) -> Result<Part, String> {
        let (content, footer) = object
            .split_last_chunk::<FOOTER_BYTES>()
            .filter(|(_, footer)| footer[8..15] == MAGIC[..7])
            .ok_or("it has no valid partition footer; it may be incomplete")?;
        if footer[15] != MAGIC[7] {
            return Err(refusal("it", u32::from(footer[15]), 1));
        }
        if footer[4..8] != checksum(name, &object[..content.len() + 4]) {
            return Err("checksum mismatch".to_owned());
        }
        let length = u32::from_le_bytes([footer[0], footer[1], footer[2], footer[3]]);
        let at = content.len().checked_sub(length as usize);
        let at = at.ok_or("its checkpoint is incomplete")?;
        let mut rest = &content[..at];
        while !rest.is_empty() {
            let header = self.stored.check_batch(rest, self.next)?;
            (self.next, rest) = (Some(header.next_offset()), &rest[header.bytes..]);
        }
        let is_last = self.names.is_empty();
        let checkpoint = is_last.then(|| self.decode_checkpoint(&content[at..]));
        Ok(Part {
            batches: object.slice(..at),
            checkpoint: checkpoint.transpose()?,
        })
    }

    fn decode_checkpoint(&self, encoded: &[u8]) -> Result<Checkpoint, String> {
        let checkpoint = Checkpoint::from_bytes(encoded)?;
        let (start, end) = (self.stored.start_offset, self.stored.end_offset);
        let found = &checkpoint.partition;
        if (checkpoint.group, found.start, found.end) != (self.stored.group.0, start, end) {
            return Err("its checkpoint is not the one in the manifest".to_owned());
        }
        match self.next.unwrap_or(start) {
            next if next == end => Ok(checkpoint),
            next => Err(format!("the records from offset {next} on are missing")),
        }
    }
}

/// Removes the objects of a backup that has failed before its manifest was stored. No other backup
/// can have built on them.
pub async fn remove_unfinished(storage: &Storage, backup: Position) -> Result<(), Error> {
    for name in find_unused(storage, backup.cluster).await? {
        if backup_of(&name).and_then(|of| parse_name(&of)) == Some(backup) {
            storage.delete(&name).await?;
        }
    }
    Ok(())
}
