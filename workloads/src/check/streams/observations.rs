//! The model of a partition: at any time it was a prefix of its final log, plus the records that
//! retention and compaction have removed since. Each response must fit such a prefix, and one that
//! is no shorter than what its broker had reported before the request.

use crate::streams::finish::{FinalPartition, FinalRecord};
use crate::streams::history::{Fact, StreamHistory};
use crate::streams::transactional::TOPIC;
use scenarios::{Checker, Failure};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// The highest offsets that a broker has reported.
#[derive(Clone, Copy, Debug, Default)]
struct Known {
    start: i64,
    end: i64,
}

/// Finds the first response about `partition` that is wrong.
pub(super) fn check(history: &StreamHistory, partition: &FinalPartition) -> Option<Failure> {
    let (model, place) = (Model::new(partition), &partition.place);
    let mut brokers: BTreeMap<&str, Vec<(Duration, Known)>> = BTreeMap::new();
    for seen in history
        .observations
        .iter()
        .filter(|seen| seen.place == *place)
    {
        // Even a deposed leader must not deny an offset that any broker has reported.
        let denies_known = match seen.fact {
            Fact::OutOfRange(offset) => {
                let mut all = brokers.values().flatten();
                all.any(|(at, any)| {
                    *at <= seen.time.start && (partition.start..=any.end).contains(&offset)
                })
            }
            _ => false,
        };
        let reports = brokers
            .entry(&seen.broker)
            .or_insert_with(|| vec![Default::default()]);
        let (_, known) = *reports.iter().rfind(|(at, _)| *at <= seen.time.start)?;
        if denies_known || !model.allows(&seen.fact, known) {
            let offsets = partition.start..partition.end;
            let text = format!("wrong_answers: {seen:?} after {known:?}; at the end: {offsets:?}");
            let checker = Some(match &*place.topic {
                TOPIC => Checker::Transactions,
                _ => Checker::BrokerAnswers,
            });
            return Some(Failure { checker, text });
        }
        let (_, mut newest) = *reports.last()?;
        match seen.fact {
            Fact::Start(start) => newest.start = newest.start.max(start),
            Fact::End(end, _) | Fact::Written(end) => newest.end = newest.end.max(end),
            _ => continue,
        }
        reports.push((seen.time.end, newest));
    }
    None
}

struct Transaction {
    producer: i64,
    first: i64,
    marker: i64,
    is_aborted: bool,
}

struct Model<'a> {
    log: &'a FinalPartition,
    /// By first offset.
    transactions: Vec<Transaction>,
    /// False if compaction has removed records, and with them aborted transactions.
    is_whole: bool,
}

impl<'a> Model<'a> {
    fn new(log: &'a FinalPartition) -> Self {
        let (mut open, mut transactions, mut is_whole) = (BTreeMap::new(), Vec::new(), true);
        for &(header, is_aborted) in &log.batches {
            let (producer, marker) = (header.producer_id, header.base_offset);
            is_whole &= header.record_count > header.last_offset_delta;
            if !header.is_control() {
                open.entry(producer).or_insert(header.base_offset);
            } else if let Some(first) = open.remove(&producer) {
                transactions.push(Transaction {
                    producer,
                    first,
                    marker,
                    is_aborted,
                });
            }
        }
        transactions.sort_by_key(|transaction| transaction.first);
        Model {
            log,
            transactions,
            is_whole,
        }
    }

    fn allows(&self, fact: &Fact, known: Known) -> bool {
        let log = self.log;
        let at = |offset: i64| self.records(offset..offset + 1).first();
        let next = |offset| self.records(offset..log.end).first();
        match *fact {
            Fact::OutOfRange(_) => true,
            Fact::Written(end) => end <= log.end,
            Fact::Start(start) => (known.start..=log.start).contains(&start),
            // A leader has all records of earlier epochs.
            Fact::End(end, epoch) => {
                (known.end..=log.end).contains(&end)
                    && next(end).is_none_or(|next| next.leader_epoch >= epoch)
            }
            Fact::Stable(stable, end) => {
                let mut ends = end.map_or(known.end..=log.end, |end| end..=end);
                ends.any(|end| {
                    stable == self.stable(end) || !self.is_whole && stable < self.stable(end)
                })
            }
            Fact::Records(ref offsets, ref read) => {
                let may_be_gone = |offset| offset < log.start || log.place.is_compacted();
                let read = read
                    .iter()
                    .filter(|(offset, _)| at(*offset).is_some() || !may_be_gone(*offset));
                let kept = self.records(offsets.clone()).iter();
                kept.map(|record| (record.offset, record.id))
                    .eq(read.copied())
            }
            Fact::Aborted(ref offsets, ref listed) => {
                let aborted = self.transactions.iter().filter(|ended| {
                    ended.is_aborted && ended.first < offsets.end && offsets.start <= ended.marker
                });
                let aborted = aborted.map(|ended| (ended.producer, ended.first));
                !self.is_whole || aborted.eq(listed.iter().copied())
            }
            Fact::Older(offset, time) => {
                let before = self.records(log.start..offset.unwrap_or(known.end));
                offset.is_none_or(|offset| (known.start..=log.end).contains(&offset))
                    && before.iter().all(|record| record.timestamp < time)
            }
            Fact::Timestamp(offset, ref times) => {
                at(offset).is_none_or(|record| times.contains(&record.timestamp))
            }
            Fact::Epoch(offset, epoch) => {
                at(offset).is_none_or(|record| record.leader_epoch == epoch)
            }
            Fact::EpochEnd(epoch, end) => {
                let (before, after) = (self.records(log.start..end), self.records(end..known.end));
                end <= log.end
                    && before.last().is_none_or(|last| last.leader_epoch <= epoch)
                    && after.first().is_none_or(|next| next.leader_epoch > epoch)
            }
        }
    }

    /// The last stable offset while the high watermark was `end`.
    fn stable(&self, end: i64) -> i64 {
        let open = self
            .transactions
            .iter()
            .find(|open| open.first < end && end <= open.marker);
        open.map_or(end, |open| open.first)
    }

    fn records(&self, offsets: Range<i64>) -> &[FinalRecord] {
        let records = &self.log.records;
        let index = |offset| records.partition_point(|record| record.offset < offset);
        &records[index(offsets.start)..index(offsets.end.max(offsets.start))]
    }
}
