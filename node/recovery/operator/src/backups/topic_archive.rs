//! The topics of `backup archive`. Each round takes a cut, and stores it with its records.

use super::cut;
use super::topics::TopicChoice;
use crate::local;
use api_types::Call;
use api_types::backup::{BackupRecords, BackupTopics};
use api_types::operations::ReadBackupRecords;
use api_types::params::{BACKUP_OFFSET, FOR_ARCHIVE, PARTITION, TOPIC};
use backup::Manifest;
use backup::archive::manifests_of;
use backup::fetched::Until;
use backup::records::{Cut, CutPartition, PartName, PartWriter, list_parts};
use backup::topics::{OBJECT_BYTES, StoredTopics, is_continued_by};
use base::types::ClusterId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::{Error, Remote};
use futures::future::try_join_all;
use rt::storage::Storage;
use std::collections::{BTreeMap, BTreeSet};
use stream_log::batch;
use topics::OFFSETS;

/// Partitions that are read at the same time, about 1 MiB of each.
const READS_MAX: usize = 16;

/// Why a round has stored no cut.
pub(super) enum Failure {
    /// The next round may succeed.
    Passing(Error),
    /// The cluster no longer has what continues the archive.
    NeedsBackup(String),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Passing(error)
    }
}

pub(super) struct TopicArchiver<'a> {
    remote: &'a Remote,
    storage: &'a Storage,
    choice: &'a TopicChoice,
    /// None until the storage was read.
    cluster: Option<ClusterId>,
    /// The topics that the newest backup lacks. Their records would continue nothing.
    left_out: BTreeSet<String>,
    /// By group: the offset after the stored and waiting records, and the epoch of the last one.
    ends: BTreeMap<u64, (i64, i32)>,
    waiting: PartWriter,
    last_number: u64,
    last_cut: Cut,
    /// Whether the last round has found anything to archive.
    pub(super) has_topics: bool,
}

impl<'a> TopicArchiver<'a> {
    pub(super) fn new(remote: &'a Remote, storage: &'a Storage, choice: &'a TopicChoice) -> Self {
        TopicArchiver {
            remote,
            storage,
            choice,
            cluster: None,
            left_out: BTreeSet::new(),
            ends: BTreeMap::new(),
            waiting: PartWriter::default(),
            last_number: 0,
            last_cut: Cut::default(),
            has_topics: false,
        }
    }

    /// After a success, the storage has everything that was acknowledged before the call.
    pub(super) async fn round(&mut self) -> Result<(), Failure> {
        if !self.choice.includes(OFFSETS) {
            return Ok(());
        }
        let before = cut::list(self.remote).await?;
        self.has_topics = !before.partitions.is_empty();
        if !self.has_topics {
            return Ok(());
        }
        if self.cluster.is_none() {
            self.resume(before.cluster_id).await?;
        }
        if self.left_out.contains(OFFSETS) {
            return Err(Failure::NeedsBackup(
                "the newest backup has no topics".to_owned(),
            ));
        }
        let is_chosen = |name: &str| self.choice.includes(name) && !self.left_out.contains(name);
        let (mut cut, after) = cut::take(self.remote, &before, is_chosen).await?;
        if self.cluster != Some(after.cluster_id) {
            return Err(local("the managers belong to another cluster now").into());
        }
        if cut != self.last_cut {
            self.copy(&mut cut, &after).await?;
            self.store(&after, Some((&cut, before.time_ms))).await?;
            self.last_cut = cut;
        }
        Ok(())
    }

    /// Continues where a restore would end. So it also fills a gap that lost objects have left.
    async fn resume(&mut self, cluster: ClusterId) -> Result<(), Failure> {
        let backups = manifests_of(self.storage, cluster).await.map_err(local)?;
        let newest = backups.into_iter().max_by_key(Manifest::position);
        let newest = newest.ok_or_else(|| local("there is no backup yet"))?;
        let mut topics = StoredTopics::list(self.storage, &newest)
            .await
            .map_err(local)?;
        match topics.add_archive(&newest, Until::default(), None).await {
            // It begins at the backup.
            Ok(()) | Err(backup::Error::Corrupt { .. }) => {}
            Err(error) => return Err(local(error).into()),
        }
        for stored in &topics.partitions {
            let (offsets, epoch) = topics.extent(stored);
            self.ends.insert(stored.group.0, (offsets.end, epoch));
        }
        let parts = list_parts(self.storage).await.map_err(local)?;
        self.last_number = parts.iter().map(|(part, _)| part.number).max().unwrap_or(0);
        self.left_out = newest.topics.unwrap_or_default().left_out;
        self.cluster = Some(cluster);
        Ok(())
    }

    /// Reads the records before `cut`. Moves its starts if retention is faster.
    async fn copy(&mut self, cut: &mut Cut, listed: &BackupTopics) -> Result<(), Failure> {
        let groups: BTreeSet<u64> = listed
            .partitions
            .iter()
            .map(|partition| partition.group)
            .collect();
        self.ends.retain(|group, _| groups.contains(group));
        for partition in &cut.partitions {
            if let Some((end, epoch)) = self.ends.get(&partition.checkpoint.group)
                && !is_continued_by(*end, *epoch, &partition.checkpoint)
            {
                return Err(Failure::NeedsBackup(describe(
                    partition,
                    "its records were replaced",
                )));
            }
        }
        loop {
            if self.waiting.bytes() >= OBJECT_BYTES {
                self.store(listed, None).await?;
            }
            let (mut behind, mut reading) = (Vec::new(), Vec::new());
            for (at, partition) in cut.partitions.iter().enumerate() {
                if behind.len() < READS_MAX
                    && self.next(partition) < partition.checkpoint.partition.end
                {
                    behind.push(at);
                    reading.push(self.read(partition, listed));
                }
            }
            if behind.is_empty() {
                return Ok(());
            }
            let reads = try_join_all(reading).await?;
            for (at, read) in behind.into_iter().zip(reads) {
                self.add(&mut cut.partitions[at], &read)?;
            }
        }
    }

    /// The offset to read next.
    fn next(&self, partition: &CutPartition) -> i64 {
        let end = self.ends.get(&partition.checkpoint.group);
        end.map_or(0, |(end, _)| *end)
            .max(partition.checkpoint.partition.start)
    }

    async fn read(
        &self,
        partition: &CutPartition,
        listed: &BackupTopics,
    ) -> Result<BackupRecords, Error> {
        let call = Call::<ReadBackupRecords>::new()
            .with(&TOPIC, partition.topic.clone())
            .with(&PARTITION, u64::from(partition.number))
            .with(&BACKUP_OFFSET, self.next(partition).unsigned_abs())
            .with(&FOR_ARCHIVE, true);
        let group = partition.checkpoint.group;
        let listed = listed
            .partitions
            .iter()
            .find(|listed| listed.group == group);
        let leader = listed.and_then(|listed| listed.leader_http.as_deref());
        Ok(self.remote.starting_with(leader).call(call).await?.0)
    }

    fn add(&mut self, partition: &mut CutPartition, read: &BackupRecords) -> Result<(), Failure> {
        let (offset, group) = (self.next(partition), partition.checkpoint.group);
        let state = &partition.checkpoint.partition;
        let passing = |why: &str| Err(local(describe(partition, why)).into());
        if read.group != Some(group) {
            return passing("it was removed");
        }
        if read.start_offset > offset {
            partition.checkpoint.advance_start(read.start_offset);
            return Ok(());
        }
        // The storage may have a record, and would never get its tombstone or marker.
        if read.tombstones_offset_max > offset {
            let why = "compaction has removed tombstones that are not archived";
            return Err(Failure::NeedsBackup(describe(partition, why)));
        }
        // A record after the cut may have superseded the last one of its key. The next cut has it.
        if read.compacted_offset_max > state.stable() {
            return passing("compaction has overtaken the archived copy");
        }
        let batches = STANDARD.decode(&read.data).unwrap_or_default();
        let before = batch::before(&batches, state.end);
        let Some((length, next)) =
            before.filter(|(_, next)| (offset + 1..=state.end).contains(next))
        else {
            return passing("its leader returns no records");
        };
        if batch::split(&batches[..length]).any(|(_, bytes)| batch::check(bytes).is_err()) {
            return passing("its leader returns a corrupt batch");
        }
        self.waiting.add(
            group,
            offset..next,
            read.compacted_offset_max,
            &batches[..length],
        );
        self.ends.insert(group, (next, state.epoch_at(next - 1)));
        Ok(())
    }

    async fn store(
        &mut self,
        listed: &BackupTopics,
        cut: Option<(&Cut, u64)>,
    ) -> Result<(), Error> {
        self.last_number += 1;
        let name = PartName {
            cluster: listed.cluster_id,
            entry: listed.index,
            number: self.last_number,
            time_ms: listed.time_ms,
        };
        self.waiting
            .store(self.storage, name, cut)
            .await
            .map_err(local)
    }
}

fn describe(partition: &CutPartition, what: &str) -> String {
    format!(
        "partition {} of topic {}: {what}",
        partition.number, partition.topic
    )
}
