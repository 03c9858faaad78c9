//! Lets the ranges of one transaction share their scans of the store.
//!
//! A scan also passes the deleted keys that the store has not merged away yet. Their number differs
//! between replicas, so no budget can count them. Instead, a transaction scans each part of the
//! store at most once, however many of its ranges contain that part.

use base::view::{Bounds, Error, Overlay, Record, Scan, View};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// Scans of the state before the batch, for one command.
#[derive(Default)]
pub(super) struct SharedScans<'a> {
    /// The first keys and the ends of all ranges.
    bounds: BTreeSet<Bytes>,
    /// What is between two of them, by its first key. Parts that prove to be empty are removed.
    parts: RefCell<BTreeMap<Bytes, Part<'a>>>,
}

struct Part<'a> {
    end: Bytes,
    /// What was read so far. The budgets of the command bound it.
    records: Vec<Record>,
    /// None before the first read.
    rest: Option<Scan<'a>>,
}

/// The state with the writes of the batch, read through [`SharedScans`].
pub(super) struct SharedView<'v, 'a> {
    over: &'v Overlay<'a>,
    scans: &'v SharedScans<'a>,
}

impl<'a> SharedScans<'a> {
    pub(super) fn new(ranges: Vec<Bounds>) -> Self {
        if ranges.len() < 2 {
            return SharedScans::default();
        }
        let bounds: BTreeSet<Bytes> = ranges.into_iter().flat_map(<[Bytes; 2]>::from).collect();
        let pairs = bounds.iter().zip(bounds.iter().skip(1));
        let parts = pairs.map(|(start, end)| {
            let part = Part {
                end: end.clone(),
                records: Vec::new(),
                rest: None,
            };
            (start.clone(), part)
        });
        let parts = RefCell::new(parts.collect());
        SharedScans { bounds, parts }
    }

    /// No write of `over` may be rolled back between two views.
    pub(super) fn view<'v>(&'v self, over: &'v Overlay<'a>) -> SharedView<'v, 'a> {
        SharedView { over, scans: self }
    }
}

impl SharedView<'_, '_> {
    /// Returns record number `at` of the part that begins at `from`, or else the next one before
    /// `end`. Advances both.
    fn next_record(
        &self,
        (from, at): &mut (Bytes, usize),
        end: &Bytes,
    ) -> Option<Result<Record, Error>> {
        let mut parts = self.scans.parts.borrow_mut();
        loop {
            let (start, part) = parts.range_mut::<Bytes, _>(&*from..end).next()?;
            if let Some(record) = part.records.get(*at) {
                *at += 1;
                return Some(Ok(record.clone()));
            }
            let scan = || -> Scan<'_> { Box::new(self.over.base().scan(start, &part.end).fuse()) };
            match part.rest.get_or_insert_with(scan).next() {
                Some(Err(error)) => return Some(Err(error)),
                // Nobody sees it, and no budget counts it.
                Some(Ok((key, _))) if self.over.is_written(&key) => {}
                Some(Ok(record)) => part.records.push(record),
                None => {
                    (*from, *at) = (part.end.clone(), 0);
                    if part.records.is_empty() {
                        let start = start.clone();
                        parts.remove(&start);
                    }
                }
            }
        }
    }
}

impl View for SharedView<'_, '_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.over.get(key)
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan<'_> {
        let bounds = &self.scans.bounds;
        match (bounds.get(start), bounds.get(end)) {
            (Some(start), Some(end)) if start < end => {
                let mut position = (start.clone(), 0);
                let base = std::iter::from_fn(move || self.next_record(&mut position, end));
                self.over.with_writes(Box::new(base), start, end)
            }
            _ => self.over.scan(start, end),
        }
    }
}
