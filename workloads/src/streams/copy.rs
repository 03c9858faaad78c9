//! A partition of a restored cluster, or of a standby that has taken over, is a prefix of its
//! source, with everything that was acknowledged before the promised time.
//! Producers continue at its end, and it still knows those of the source.

use super::batches::seal;
use super::client::{Client, error, is_transient};
use super::fetch::Fetcher;
use super::finish::{FinalPartition, FinalRecord};
use super::history::{AGING, Fact, REPLACED, RecordId, StreamHistory, TopicPartition};
use super::producer::Producer;
use super::requests::{delete_records, fetch_offsets, message, offsets_in, produce};
use super::transactional::TOPIC;
use kafka::wire::Wire;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use stream_log::records::{ProducerStamp, Record, encode};

/// What clients had been told about a partition at some time.
#[derive(Debug, Default)]
pub struct Promise {
    /// The records before this offset were acknowledged, and their transactions decided.
    end: i64,
    /// Committed offsets, by group.
    offsets: BTreeMap<String, i64>,
}

impl Promise {
    /// None if a copy need not have the partition, or may have another one of its name.
    pub fn of(history: &StreamHistory, place: &TopicPartition, time: Duration) -> Option<Promise> {
        let acknowledged = history
            .sent
            .values()
            .filter(|sent| sent.place == *place && sent.acknowledged.is_some_and(|at| at < time));
        let seen = history
            .observations
            .iter()
            .filter(|seen| seen.place == *place && seen.time.end < time);
        let stable = seen.filter_map(|seen| match seen.fact {
            Fact::Stable(offset, _) => Some(offset),
            _ => None,
        });
        let end = acknowledged
            .filter_map(|sent| Some(sent.offset? + 1))
            .chain(stable)
            .max()?;
        let commits = history
            .commits
            .iter()
            .filter(|commit| commit.place == *place && commit.time.end < time);
        let offsets = commits
            .filter_map(|commit| Some((commit.group.clone(), commit.offset?)))
            .collect();
        (![REPLACED, AGING].contains(&place.topic.as_str())).then_some(Promise { end, offsets })
    }
}

/// A partition at the end of its source, and in the copy.
pub struct Copied<'a> {
    pub source: &'a FinalPartition,
    promise: Promise,
    copy: FinalPartition,
    offsets: BTreeMap<String, i64>,
}

impl<'a> Copied<'a> {
    /// One attempt to read the copy.
    pub async fn read(
        source: &'a FinalPartition,
        promise: Promise,
        fetcher: &mut Fetcher,
    ) -> Option<Self> {
        let (place, mut offsets) = (&source.place, BTreeMap::new());
        let mut copy = FinalPartition::new(place);
        copy.read(fetcher).await?;
        let client = &mut fetcher.client;
        for group in promise.offsets.keys() {
            let address = client.coordinator(0, group).await?;
            let request = fetch_offsets(group, &[(place, client.topic_id(place))]);
            let response = client.call(&address, &request).await.ok();
            let topic =
                offsets_in(response.filter(|response| response.error_code() == 0)?).pop()?;
            offsets.insert(group.clone(), topic.partitions.first()?.committed_offset);
        }
        Some(Copied {
            source,
            promise,
            copy,
            offsets,
        })
    }

    /// One attempt to write to the copy. Wrong responses go to the clients' recorder.
    pub async fn write(
        &self,
        producer: &mut Producer,
        fetcher: &mut Fetcher,
        deduplicates: bool,
    ) -> Option<()> {
        let (place, recorder) = (&self.copy.place, producer.recorder.clone());
        if deduplicates || place.topic == TOPIC {
            self.write_as_old_producer(fetcher).await?;
        }
        if place.topic != TOPIC {
            producer.produce(place, 1).await.then_some(())?;
        }
        let mut after = self.copy.clone();
        after.read(fetcher).await?;
        let mut headers = after.batches.iter().map(|(header, _)| header);
        let new = headers.find(|header| header.base_offset == self.copy.end);
        // Only a greater epoch tells a consumer that lost offsets now have other records.
        let has_old_epoch = new
            .zip(self.copy.records.last())
            .is_some_and(|(new, last)| new.leader_epoch <= last.leader_epoch);
        if has_old_epoch || place.topic != TOPIC && after.end <= self.copy.end {
            let ends = self.copy.end..after.end;
            recorder.wrong(format!("{place}: new records got {ends:?}, in {new:?}"));
        }
        Some(())
    }

    /// Repeats the last idempotent batch, or continues the last transaction. The records are not in
    /// the history, so a reader reports them if they become visible.
    async fn write_as_old_producer(&self, fetcher: &mut Fetcher) -> Option<()> {
        let (place, client) = (&self.copy.place, &mut fetcher.client);
        let mut headers = self.copy.batches.iter().map(|(header, _)| header);
        let Some(last) =
            headers.rfind(|it| it.producer_id >= 0 && it.record_count > 0 && !it.is_control())
        else {
            return Some(());
        };
        let is_transactional = place.topic == TOPIC;
        let stamp = ProducerStamp {
            id: last.producer_id,
            epoch: last.producer_epoch,
            sequence: last.base_sequence + i32::from(is_transactional),
        };
        let record = message!(Record, key: Some("of an old producer".into()));
        let batch = encode(&vec![record; last.last_offset_delta as usize + 1], stamp);
        let (address, _) = client.leader(place).await?;
        let batch = seal(batch, if is_transactional { 16 } else { 0 });
        let mut request = produce((place, client.topic_id(place)), batch);
        request.transactional_id = is_transactional.then(|| "old".into());
        let response = client.call(&address, &request).await.ok()?;
        let got = &response.responses[0].partition_responses[0];
        if error(got.error_code).is_some_and(is_transient) {
            client.forget_leader(place);
            return None;
        }
        // After compaction, it may be too old for its offset.
        if !is_transactional && !place.is_compacted() && got.base_offset != last.base_offset {
            fetcher
                .recorder
                .wrong(format!("{place}: {last:?} was repeated, and got {got:?}"));
        }
        Some(())
    }

    fn check(&self, has_retention: bool) -> Result<(), String> {
        let (source, copy) = (self.source, &self.copy);
        let is_transactional = source.place.topic == TOPIC;
        if copy.start > source.start && !has_retention
            || copy.end < self.promise.end && !is_transactional
        {
            return Err(format!(
                "it has offsets {} to {}; {:?}",
                copy.start, copy.end, self.promise
            ));
        }
        for (group, promised) in &self.promise.offsets {
            if !(*promised..=copy.end).contains(&self.offsets[group]) {
                return Err(format!(
                    "group {group} is at {} of {}, but had committed {promised}",
                    self.offsets[group], copy.end
                ));
            }
        }
        let shared = source.start.max(copy.start)..copy.end;
        let [wanted, found] = [source, copy].map(|partition| {
            let records = lasting(partition)
                .into_iter()
                .filter(|record| shared.contains(&record.offset));
            BTreeSet::from_iter(records.map(|record| (record.offset, record.id, record.timestamp)))
        });
        if let Some(lost) = wanted
            .difference(&found)
            .next()
            .filter(|_| !is_transactional)
        {
            return Err(format!("it lacks {lost:?}"));
        }
        // Later records of the source may have superseded some.
        let is_comparable = !source.place.is_compacted() || copy.end == source.end;
        match found.difference(&wanted).next().filter(|_| is_comparable) {
            Some(extra) => Err(format!("only the copy has {extra:?}")),
            None => Ok(()),
        }
    }
}

/// `is_atomic`: whether each transaction must be in all of its partitions or in none.
pub fn check(
    history: &StreamHistory,
    partitions: &[Copied<'_>],
    is_atomic: bool,
) -> Result<(), String> {
    // For each committed transaction: in how many partitions it exists, is promised and is copied.
    let mut transactions: BTreeMap<RecordId, [usize; 3]> = BTreeMap::new();
    for partition in partitions {
        let place = &partition.source.place;
        let has_retention = history
            .topics
            .iter()
            .any(|topic| topic.name == place.topic && topic.retention_bytes.is_some());
        partition
            .check(has_retention)
            .map_err(|why| format!("{place}: {why}"))?;
        for record in partition
            .source
            .records
            .iter()
            .filter(|_| place.topic == TOPIC)
        {
            let [exists, promised, copied] = transactions.entry(record.id).or_default();
            *exists += 1;
            *promised += usize::from(record.offset < partition.promise.end);
            *copied += usize::from(
                partition
                    .copy
                    .records
                    .iter()
                    .any(|other| other.id == record.id),
            );
        }
    }
    for (id, [exists, promised, copied]) in transactions {
        let is_promised = history
            .transactions
            .get(&id)
            .is_some_and(|sent| sent.partitions.len() == promised);
        if copied < exists && (is_promised || is_atomic && copied > 0) {
            return Err(format!(
                "transaction {id} is in {copied} of {exists} partitions"
            ));
        }
    }
    Ok(())
}

/// A transaction whose records are copied without its offset, or the reverse. Each one writes to
/// partition 1, and commits its number for partition 0, to whose end a restore limits it.
pub fn split_offset(partitions: &[Copied<'_>], offsets: &[(String, i64)]) -> Option<String> {
    let find = |index| {
        let mut copies = partitions.iter().map(|partition| &partition.copy);
        copies.find(|copy| copy.place == TopicPartition::new(TOPIC, index))
    };
    // An empty topic may be newer than the backup.
    let end = find(0).filter(|copy| copy.end > 0)?.end;
    let ids = find(1)?.records.iter().map(|record| record.id);
    let wanted = BTreeMap::from_iter(ids.map(|id| (id.producer, end.min(id.number.into()))));
    let found = BTreeMap::from_iter(offsets.iter().filter_map(|(group, offset)| {
        let (producer, _) = group.strip_prefix("transactor")?.split_once('-')?;
        Some((producer.parse::<u32>().ok()?, *offset))
    }));
    (found != wanted)
        .then(|| format!("transactions have offsets {found:?}, but records {wanted:?}"))
}

/// A cut that has a transaction in one partition, while an earlier one of that producer is still
/// undecided in the other. Each cut is given as the stable offsets of the partitions.
pub fn split_cut(source: &[FinalPartition], cuts: &BTreeSet<[i64; 2]>) -> Option<String> {
    let records = |index| {
        let place = TopicPartition::new(TOPIC, index);
        Some(
            &source
                .iter()
                .find(|partition| partition.place == place)?
                .records,
        )
    };
    let records = [records(0)?, records(1)?];
    let check = |cut: &[i64; 2], behind: usize| {
        let mut rest = records[behind].iter();
        let undecided = rest.find(|record| record.offset == cut[behind])?.id;
        let next = rest
            .find(|record| record.id.producer == undecided.producer)?
            .id;
        let other = records[1 - behind]
            .iter()
            .find(|record| record.id == next)?;
        (next != undecided && other.offset < cut[1 - behind])
            .then(|| format!("the cut {cut:?} has transaction {next}, but not all of {undecided}"))
    };
    cuts.iter()
        .find_map(|cut| check(cut, 0).or_else(|| check(cut, 1)))
}

/// One attempt to delete all records of a partition. Returns its new start.
pub async fn trim(client: &mut Client, place: &TopicPartition) -> Option<i64> {
    let (address, _) = client.leader(place).await?;
    let response = client
        .call(&address, &delete_records(place, -1))
        .await
        .ok()?;
    let result = &response.topics[0].partitions[0];
    (result.error_code == 0).then_some(result.low_watermark)
}

/// The records that compaction would keep.
fn lasting(partition: &FinalPartition) -> Vec<&FinalRecord> {
    if !partition.place.is_compacted() {
        return partition.records.iter().collect();
    }
    let newest = BTreeMap::from_iter(
        partition
            .records
            .iter()
            .map(|record| (record.id.key(), record)),
    );
    newest
        .into_values()
        .filter(|record| !record.id.is_tombstone())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(topic: &str, offsets: &[i64]) -> FinalPartition {
        let record = |&offset: &i64| FinalRecord {
            offset,
            leader_epoch: 0,
            id: RecordId {
                producer: 1,
                number: offset as u32,
            },
            timestamp: 0,
        };
        FinalPartition {
            records: offsets.iter().map(record).collect(),
            end: offsets.last().map_or(0, |last| last + 1),
            ..FinalPartition::new(&TopicPartition::new(topic, 0))
        }
    }

    #[test]
    fn a_copy_is_a_long_enough_prefix_with_whole_transactions() {
        let passes = |topic: &str, copies: &[&[i64]]| {
            let source = partition(topic, &[0, 1, 2]);
            let copied = copies.iter().map(|offsets| Copied {
                source: &source,
                promise: Promise {
                    end: 2,
                    ..Promise::default()
                },
                copy: partition(topic, offsets),
                offsets: BTreeMap::new(),
            });
            check(&StreamHistory::default(), &Vec::from_iter(copied), true).is_ok()
        };
        assert!(passes("t", &[&[0, 1], &[0, 1, 2]]));
        assert!(
            !passes("t", &[&[0]]) && !passes("t", &[&[0, 2]]) && !passes("t", &[&[0, 1, 2, 3]])
        );
        assert!(passes(TOPIC, &[&[0, 1], &[0, 1]]) && !passes(TOPIC, &[&[0, 1], &[0, 1, 2]]));
    }
}
