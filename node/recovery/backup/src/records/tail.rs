//! Continues the partitions of a backup with archived records, up to a cut.

use super::{Cut, CutPartition, PartName, Piece, Span, list_parts};
use crate::fetched::Until;
use crate::topics::{
    OBJECT_BYTES, Part, StoredPartition, StoredTopics, is_continued_by, rest_of_gap,
};
use crate::{Error, Manifest};
use base::types::GroupId;
use bytes::Bytes;
use cluster_types::site_topics::OFFSETS;
use futures::StreamExt;
use futures::future::try_join_all;
use prost::Message;
use rt::storage::Storage;
use std::collections::BTreeMap;
use stream::backup::Checkpoint;
use stream::follow::CopiedBatch;
use stream::partition::BatchInfo;
use stream_log::{batch, records};

/// Reads at the same time. Most are small.
const DOWNLOADS_MAX: usize = 32;

/// The archived records of a partition after its backup.
#[derive(Clone)]
pub(crate) struct Tail {
    pieces: Vec<(PartName, Piece)>,
    pub(crate) cut: Checkpoint,
}

/// What the parts after a backup have.
#[derive(Default)]
struct Catalog {
    /// By group, and sorted by their first offsets.
    pieces: BTreeMap<u64, Vec<(PartName, Piece)>>,
    /// Oldest first, each with the time at which it was begun.
    cuts: Vec<(PartName, Span, u64)>,
    /// The last corrupt part, unless a cut follows it.
    damage: Option<String>,
}

/// The archive does not reach a cut.
struct Gap {
    why: String,
    /// The first part with records after the gap. No cut from there on is complete.
    from: Option<PartName>,
}

impl StoredTopics {
    /// Continues the partitions of the backup up to the last complete cut before `until`; with
    /// `topic`, only that topic, up to the last cut that has it. Sets `archive_gap` if later cuts
    /// are incomplete. Reads no records.
    pub async fn add_archive(
        &mut self,
        manifest: &Manifest,
        until: Until,
        topic: Option<&str>,
    ) -> Result<(), Error> {
        let left_out = manifest.topics.as_ref().map(|topics| &topics.left_out);
        let is_wanted = |name: &str| {
            let is_chosen = name == OFFSETS || topic.is_none_or(|topic| topic == name);
            is_chosen && left_out.is_none_or(|names| !names.contains(name))
        };
        if !is_wanted(OFFSETS) {
            return Ok(());
        }
        let mut catalog = Catalog::read(&self.storage, manifest, until, topic).await?;
        self.archive_gap = catalog.damage.take();
        while let Some((part, span, started_ms)) = catalog.cuts.pop() {
            let encoded = part.read(&self.storage, span).await?;
            let mut cut = Cut::decode(encoded).map_err(|error| part.damaged(error))?;
            cut.partitions
                .retain(|partition| is_wanted(&partition.topic));
            if cut
                .partitions
                .iter()
                .any(|partition| self.is_newer(partition))
            {
                continue;
            }
            let tails = cut
                .partitions
                .iter()
                .map(|partition| catalog.continue_to(self.base_of(partition), partition));
            match tails.collect::<Result<Vec<_>, Gap>>() {
                Ok(tails) => {
                    self.time_ms = self.time_ms.max(started_ms);
                    self.adopt(cut, tails);
                    break;
                }
                Err(Gap { why, from }) => {
                    self.archive_gap.get_or_insert(why);
                    catalog
                        .cuts
                        .retain(|(part, ..)| from.is_none_or(|from| *part < from));
                }
            }
        }
        Ok(())
    }

    /// Whether the backup has a later state of this partition.
    fn is_newer(&self, cut: &CutPartition) -> bool {
        let checkpoint = &cut.checkpoint;
        self.partitions.iter().any(|stored| {
            if stored.group.0 != checkpoint.group {
                stored.group.0 > checkpoint.group
                    && stored.partition == cut.number
                    && stored.topic == cut.topic
            } else if cut.topic == OFFSETS {
                stored.index > checkpoint.index
            } else {
                stored.end_offset > checkpoint.partition.end
            }
        })
    }

    /// The partition in the backup. An empty one if it is newer, or if retention has passed that.
    fn base_of(&self, cut: &CutPartition) -> StoredPartition {
        let (group, start) = (
            GroupId(cut.checkpoint.group),
            cut.checkpoint.partition.start,
        );
        let mut all = self.partitions.iter();
        let stored = all.find(|stored| stored.group == group && stored.end_offset >= start);
        stored.cloned().unwrap_or_else(|| StoredPartition {
            topic: cut.topic.clone(),
            partition: cut.number,
            group,
            start_offset: start,
            end_offset: start,
            ..StoredPartition::default()
        })
    }

    fn adopt(&mut self, cut: Cut, tails: Vec<(StoredPartition, Tail)>) {
        // Topics that the archive does not follow stay as they are in the backup.
        let is_followed =
            |name: &str| name == OFFSETS || cut.topics.iter().any(|topic| topic.name == name);
        self.partitions.retain(|stored| !is_followed(&stored.topic));
        self.definitions.retain(|topic| !is_followed(&topic.name));
        self.definitions.extend(cut.topics);
        for (stored, tail) in tails {
            self.tails.insert(stored.group, tail);
            self.partitions.push(stored);
        }
    }
}

impl Catalog {
    async fn read(
        storage: &Storage,
        backup: &Manifest,
        until: Until,
        topic: Option<&str>,
    ) -> Result<Catalog, Error> {
        let mut parts = list_parts(storage).await?;
        parts.retain(|(part, _)| part.cluster == backup.cluster && part.entry >= backup.index);
        let last = parts.iter().rposition(|(part, _)| {
            until.entry.is_none_or(|last| part.entry <= last)
                && until.time_ms.is_none_or(|last| part.time_ms <= last)
        });
        parts.truncate(last.map_or(0, |last| last + 1));
        let reading = futures::stream::iter(parts)
            .map(|(part, bytes)| async move { (part, part.read_contents(storage, bytes).await) });
        let (mut reading, mut catalog) = (reading.buffered(DOWNLOADS_MAX), Catalog::default());
        while let Some((part, contents)) = reading.next().await {
            let contents = match contents {
                Err(error @ Error::Corrupt { .. }) => {
                    catalog.damage = Some(error.to_string());
                    continue;
                }
                contents => contents?,
            };
            for piece in contents.pieces {
                catalog
                    .pieces
                    .entry(piece.group)
                    .or_default()
                    .push((part, piece));
            }
            let has_topic =
                topic.is_none_or(|topic| contents.topics.iter().any(|name| name == topic));
            if let Some(span) = contents.cut.filter(|_| has_topic) {
                catalog.cuts.push((part, span, contents.started_ms));
                catalog.damage = None;
            }
        }
        for pieces in catalog.pieces.values_mut() {
            pieces.sort_by_key(|(_, piece)| piece.first);
        }
        Ok(catalog)
    }

    fn continue_to(
        &self,
        base: StoredPartition,
        cut: &CutPartition,
    ) -> Result<(StoredPartition, Tail), Gap> {
        let CutPartition {
            topic,
            number,
            checkpoint,
        } = cut;
        let (end, stable) = (checkpoint.partition.end, checkpoint.partition.stable());
        let (mut next, mut pieces, mut from) = (base.end_offset, Vec::new(), None);
        for (part, piece) in self.pieces.get(&checkpoint.group).into_iter().flatten() {
            if next >= end {
                break;
            }
            if piece.first > next {
                from = Some(*part);
                break;
            }
            // Otherwise a record after the cut may have superseded the last one of its key.
            if piece.next > next && piece.compacted_max <= stable {
                pieces.push((*part, *piece));
                next = piece.next;
            }
        }
        if next < end || !is_continued_by(base.end_offset, base.last_epoch, checkpoint) {
            let why = format!(
                "the archive is missing offset {next} of partition {number} of topic {topic}"
            );
            return Err(Gap { why, from });
        }
        Ok((
            base,
            Tail {
                pieces,
                cut: checkpoint.clone(),
            },
        ))
    }
}

/// Downloads and verifies a [`Tail`].
pub(crate) struct TailReader<'a> {
    storage: &'a Storage,
    cut: &'a Checkpoint,
    /// Those that are not read yet.
    pieces: &'a [(PartName, Piece)],
    /// The offset after the last batch.
    next: i64,
    /// The state there; none after the last part. It begins as the checkpoint of the backup.
    pub(crate) state: Option<Checkpoint>,
}

impl<'a> TailReader<'a> {
    pub(crate) fn new(storage: &'a Storage, tail: &'a Tail, next: i64) -> Self {
        TailReader {
            storage,
            cut: &tail.cut,
            pieces: &tail.pieces,
            next,
            state: Some(Checkpoint::default()),
        }
    }

    pub(crate) async fn next_part(&mut self) -> Result<Option<Part>, Error> {
        let Some(mut state) = self.state.take() else {
            return Ok(None);
        };
        let (mut reading, mut bytes) = (Vec::new(), 0);
        for (part, piece) in self.pieces.iter().take(DOWNLOADS_MAX) {
            if bytes < OBJECT_BYTES as u64 {
                bytes = piece.span.bytes.saturating_add(bytes);
                reading.push(part.read(self.storage, piece.span));
            }
        }
        let (pieces, rest) = self.pieces.split_at(reading.len());
        let (read, mut batches) = (try_join_all(reading).await?, Vec::new());
        for ((part, piece), read) in pieces.iter().zip(read) {
            let added = self.add(&read, part.time_ms, &mut state, &mut batches);
            if added.is_none() || self.next != piece.next.min(self.cut.partition.end) {
                return Err(part.damaged(format!("it has no valid batch at offset {}", self.next)));
            }
        }
        self.pieces = rest;
        let mut part = Part {
            batches: batches.into(),
            checkpoint: None,
        };
        if rest.is_empty() {
            part.checkpoint = Some(state.end_at(self.cut));
        } else {
            self.state = Some(state);
        }
        Ok(Some(part))
    }

    /// Adds the batches of a piece that are new, and before the cut. None if one does not fit.
    fn add(
        &mut self,
        piece: &Bytes,
        time_ms: u64,
        state: &mut Checkpoint,
        batches: &mut Vec<u8>,
    ) -> Option<()> {
        let cut = &self.cut.partition;
        for (header, bytes) in batch::split(piece) {
            if header.next_offset() <= self.next || self.next >= cut.end {
                continue;
            }
            let bytes =
                rest_of_gap(&header, self.next).map_or_else(|| piece.slice_ref(bytes), Bytes::from);
            let header = batch::check(&bytes).ok()?;
            // The start can be inside the first batch.
            let is_first = state.partition.end == 0 && header.base_offset < self.next;
            let has_epoch = header.record_count == 0
                || cut.may_have_epoch(header.base_offset, header.leader_epoch);
            if !has_epoch || header.base_offset != self.next && !is_first {
                return None;
            }
            let is_commit = if header.is_control() {
                Some(records::is_commit_marker(&bytes)?)
            } else {
                None
            };
            let copied = CopiedBatch {
                leader_epoch: header.leader_epoch,
                info: BatchInfo {
                    records: header.last_offset_delta.checked_add(1)?,
                    producer_id: header.producer_id,
                    producer_epoch: header.producer_epoch,
                    first_sequence: header.base_sequence,
                    is_transactional: header.is_transactional(),
                },
                is_commit,
            };
            state.add_archived(&copied, header.base_offset, time_ms.cast_signed());
            batches.extend_from_slice(&bytes);
            self.next = header.next_offset();
        }
        Some(())
    }
}
