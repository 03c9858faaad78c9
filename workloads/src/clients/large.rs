//! Operations with large requests or answers: range reads in pages during writes, transactions with
//! many large values, and writes that return the previous value.

use super::{Driver, to_entry};
use crate::history::{Consistency, Entry, Input, Key, Output, TxnOp, TxnResult};
use api_types::kv::{RangeAnswer, Record};
use api_types::txn;
use api_types::txn::TxnRequest;
use base::types::Revision;
use bytes::Bytes;
use client::{Page, Range, ReadOptions, WriteOptions};
use rand::Rng;
use std::time::Duration;

/// Maximum number of keys in a batch.
const BATCH_KEYS: u32 = 48;
/// Maximum length of a value in a batch, bytes. A whole batch stays below the request limit.
const BATCH_VALUE_MAX: usize = 16 << 10;
/// Maximum number of records in the first page. Each further one has twice as many.
pub(super) const PAGE_MAX: u64 = 5;
/// How many revisions an old read goes back at most.
const REVISIONS_BACK_MAX: u64 = 40;
/// Maximum number of pages in a read.
const PAGES_MAX: u32 = 16;

impl Driver {
    pub(super) async fn pages(&mut self) {
        if let Some(latest) = self.pages_at(None).await
            && let Some(old) = self.draw_old_revision(latest)
        {
            self.pages_at(Some(old)).await;
        }
    }

    pub(super) fn draw_old_revision(&mut self, latest: Revision) -> Option<Revision> {
        let back = self.rng.random_range(1..=REVISIONS_BACK_MAX);
        (latest.0 > back).then(|| Revision(latest.0 - back))
    }

    pub(super) fn draw_prefix(&mut self) -> String {
        match self.rng.random_range(0..10) {
            0..7 => "k".to_owned(),
            7 => "batch-".to_owned(),
            _ => format!("batch-{}-", self.number),
        }
    }

    /// Reads all keys with a prefix in pages, each at the revision `old`, or at that of the first
    /// page. Together the pages must show the state at that revision, which is returned.
    async fn pages_at(&mut self, old: Option<Revision>) -> Option<Revision> {
        let ((id, _, call_ns), prefix) = (self.begin(), self.draw_prefix());
        let range = Range::Prefix(Bytes::from(prefix.clone()));
        let mut page = Page {
            limit: Some(self.rng.random_range(1..=PAGE_MAX)),
            ..Page::default()
        };
        let mut reading = ReadOptions {
            revision: old,
            ..ReadOptions::default()
        };
        let mut entries: Vec<(Key, Entry)> = Vec::new();
        for _ in 0..PAGES_MAX {
            let answer: RangeAnswer = match self.plain.range(&range, &page, reading).await {
                Ok(answer) => answer,
                // A failed read proves nothing. Its revision may have been compacted meanwhile.
                Err(error) => {
                    self.count_error(&error);
                    break;
                }
            };
            let revision = *reading.revision.get_or_insert(answer.fresh.revision);
            entries.extend(answer.found.kvs.iter().filter_map(keyed));
            if !answer.found.more {
                self.end_pages(id, call_ns, prefix, old, (entries, revision));
                return Some(revision);
            }
            let last = answer.found.kvs.last().and_then(|kv| kv.key.clone());
            page.after = last.map(Bytes::from);
            page.limit = page.limit.map(|limit| 2 * limit);
            self.clock
                .sleep(Duration::from_millis(self.rng.random_range(0..30)))
                .await;
        }
        None
    }

    /// Records a read in pages.
    pub(super) fn end_pages(
        &self,
        id: u64,
        call_ns: u64,
        prefix: String,
        old: Option<Revision>,
        (entries, revision): (Vec<(Key, Entry)>, Revision),
    ) {
        let input = Input::Range {
            prefix,
            limit: None,
            consistency: old.map_or(Consistency::Linearizable, |_| Consistency::Local),
        };
        let revision = revision.0;
        self.end(id, call_ns, input, Output::Entries { entries, revision });
    }

    /// Writes many keys with large values in one transaction.
    pub(super) async fn batch(&mut self) {
        let (id, value, call_ns) = self.begin();
        let many = self.rng.random_range(2..=BATCH_KEYS);
        let length = self.rng.random_range(0..=BATCH_VALUE_MAX);
        let text = format!("{:<length$}", value.0);
        let keys = (0..many).map(|place| format!("batch-{}-{place:02}", self.number));
        let keys: Vec<String> = keys.collect();
        let put = |key: &String| {
            txn::TxnOp::Put(txn::PutStep {
                key: Some(key.clone()),
                value: Some(text.clone()),
                ..txn::PutStep::default()
            })
        };
        let request = TxnRequest {
            compare: Vec::new(),
            success: keys.iter().map(put).collect(),
            failure: Vec::new(),
        };
        let output = self.send_txn(&request).await;
        let write = |key: String| TxnOp::Put {
            key: Key(key),
            value,
        };
        let input = Input::Txn {
            compares: Vec::new(),
            then: keys.into_iter().map(write).collect(),
            otherwise: Vec::new(),
        };
        self.end(id, call_ns, input, output);
    }

    /// Writes a key through a random node, and asks for its previous value. That is recorded as a
    /// transaction that reads the key and then writes it.
    pub(super) async fn swap(&mut self, key: String) {
        let (id, value, call_ns) = self.begin();
        let node = self.rng.random_range(0..self.by_node.len());
        let options = WriteOptions {
            prev: true,
            ..WriteOptions::default()
        };
        let put = self.by_node[node].put(key.as_bytes(), self.config.text(value), options);
        let output = match put.await {
            Ok(answer) => Output::TxnOk {
                succeeded: true,
                revision: answer.place.revision.0,
                results: vec![
                    TxnResult::Get(answer.done.prev.as_ref().and_then(to_entry)),
                    TxnResult::Put {
                        version: answer.done.version,
                        create_revision: answer.done.create_revision.0,
                    },
                ],
            },
            Err(error) => self.write_outcome(&error),
        };
        let key = Key(key);
        let input = Input::Txn {
            compares: Vec::new(),
            then: vec![TxnOp::Get { key: key.clone() }, TxnOp::Put { key, value }],
            otherwise: Vec::new(),
        };
        self.end(id, call_ns, input, output);
    }
}

/// Converts a record of a range.
fn keyed(record: &Record) -> Option<(Key, Entry)> {
    Some((Key(record.key.clone()?), to_entry(record)?))
}
