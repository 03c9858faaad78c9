//! The index: which version each key had at a revision. It has no values.
//!
//! It has two families. The *current* version of a key is under the key alone, so a write finds it
//! without a scan, and a range at the latest revision passes no history. A *former* version is
//! under its key and the revision that replaced or deleted it. So at a revision, a key had the
//! first version that ended later, or else its current one, unless that version began later too.

use crate::keys;
use crate::record::{Version, decode, fetch};
use base::view::{Bounds, Error, Record, Scan, View};
use bytes::Bytes;
use std::collections::BTreeSet;

/// A seek costs about as much as passing this many records.
const SEEK_RECORDS: u64 = 16;

/// What may still be read. The key that exceeds it is still read completely.
#[derive(Clone, Copy)]
pub struct ReadBudget {
    pub records: u64,
    pub bytes: usize,
}

impl ReadBudget {
    pub(super) const UNLIMITED: Self = ReadBudget {
        records: u64::MAX,
        bytes: usize::MAX,
    };

    pub(super) fn is_exhausted(self) -> bool {
        self.records == 0 || self.bytes == 0
    }

    pub(super) fn charge(&mut self, records: u64, bytes: usize) {
        self.records = self.records.saturating_sub(records);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// Charges the search for a value.
    pub(super) fn charge_value(&mut self, bytes: usize) {
        self.charge(SEEK_RECORDS / 4, bytes);
    }
}

/// A range of user keys.
pub(super) struct KeyRange {
    start: Bytes,
    end: RangeEnd,
    /// Whether a walk seeks past long histories at once. Not in entries: that changes what it
    /// charges, which must be the same on replicas of all versions.
    pub(super) seeks_early: bool,
}

/// End of a span.
enum RangeEnd {
    /// Only the first key.
    Single,
    /// Before this key.
    Before(Bytes),
    /// No end.
    Open,
}

impl KeyRange {
    /// The span that `key` and `range_end` of a command describe.
    pub(super) fn new(key: &Bytes, range_end: &Bytes) -> Self {
        let end = match &range_end[..] {
            [] => RangeEnd::Single,
            [0] => RangeEnd::Open,
            _ => RangeEnd::Before(range_end.clone()),
        };
        KeyRange {
            start: key.clone(),
            end,
            seeks_early: false,
        }
    }

    /// The key, if the span has only one.
    pub(super) fn single(&self) -> Option<&Bytes> {
        matches!(self.end, RangeEnd::Single).then_some(&self.start)
    }

    /// The current records of the span.
    pub(super) fn bounds(&self) -> Bounds {
        match &self.end {
            RangeEnd::Single => {
                let after = [&self.start[..], &[0]].concat();
                keys::current_range(&self.start, Some(&after))
            }
            RangeEnd::Before(end) => keys::current_range(&self.start, Some(end)),
            RangeEnd::Open => keys::current_range(&self.start, None),
        }
    }

    /// The key before which it ends, if it has one.
    pub(super) fn end(&self) -> Option<&Bytes> {
        match &self.end {
            RangeEnd::Before(end) => Some(end),
            RangeEnd::Single | RangeEnd::Open => None,
        }
    }

    /// Drops the keys before `start`, and charges the seek.
    pub(super) fn skip_to(&mut self, start: Bytes, budget: &mut ReadBudget) {
        budget.charge(SEEK_RECORDS, 0);
        self.start = start;
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            RangeEnd::Single => key == &self.start[..],
            RangeEnd::Before(end) => key >= &self.start[..] && key < &end[..],
            RangeEnd::Open => key >= &self.start[..],
        }
    }

    pub(super) fn contains_any(&self, keys: &BTreeSet<&Bytes>) -> bool {
        let next = keys.range::<Bytes, _>(&self.start..).next();
        next.is_some_and(|key| self.contains(key))
    }

    /// Revision and sub number of its events from `from` on, which must be after the compacted
    /// revision. Each has begun or ended a version. None for a range without an end, or with more
    /// than `records_max` records.
    pub(super) fn events(
        &self,
        view: &dyn View,
        from: u64,
        records_max: u64,
    ) -> Result<Option<BTreeSet<(u64, u32)>>, Error> {
        let former = match &self.end {
            RangeEnd::Single => (
                keys::former(&self.start, from, 0),
                keys::former_end(&self.start),
            ),
            RangeEnd::Before(end) => keys::former_range(&self.start, Some(end)),
            RangeEnd::Open => return Ok(None),
        };
        let (mut events, mut records) = (BTreeSet::new(), 0);
        for ((start, end), is_former) in [(self.bounds(), false), (former, true)] {
            for record in view.scan(&start, &end) {
                records += 1;
                if records > records_max {
                    return Ok(None);
                }
                let (key, raw) = record?;
                let version: Version = decode("version", raw)?;
                events.insert((version.mod_revision, version.sub));
                events.extend(is_former.then(|| keys::former_position(&key)));
            }
        }
        Ok(Some(events.split_off(&(from, 0))))
    }

    /// Visits the keys that existed at `revision` (zero for the latest) in order, while `visit`
    /// returns true. Returns false if the budget ended first: then this range is the rest.
    pub(super) fn walk(
        &mut self,
        view: &dyn View,
        revision: u64,
        budget: &mut ReadBudget,
        mut visit: impl FnMut(&Bytes, Version, &mut ReadBudget) -> Result<bool, Error>,
    ) -> Result<bool, Error> {
        if budget.is_exhausted() {
            return Ok(false);
        }
        let end = match &self.end {
            RangeEnd::Before(end) => Some(&end[..]),
            RangeEnd::Open => None,
            RangeEnd::Single => {
                budget.charge(1, self.start.len());
                if let Some(version) = version_at(view, &self.start, revision)? {
                    visit(&self.start, version, budget)?;
                }
                return Ok(true);
            }
        };
        let mut versions = Versions::open(view, &self.start, end, revision)?;
        while let Some((key, version)) = versions.next_key(self.seeks_early, budget)? {
            if let Some(version) = version
                && !visit(&key, version, budget)?
            {
                break;
            }
            if budget.is_exhausted() {
                self.start = [&key[..], &[0]].concat().into();
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// The version of one key at `revision`; zero for the latest.
fn version_at(view: &dyn View, key: &[u8], revision: u64) -> Result<Option<Version>, Error> {
    let current: Option<Version> = fetch(view, "version", &keys::current(key))?;
    if revision == 0 || current.is_some_and(|current| current.mod_revision <= revision) {
        return Ok(current);
    }
    let mut later = view.scan(&keys::former(key, revision + 1, 0), &keys::former_end(key));
    begun_by(later.next().transpose()?, revision)
}

/// Decodes a version, unless it began after `revision`.
fn begun_by(record: Option<Record>, revision: u64) -> Result<Option<Version>, Error> {
    let version: Option<Version> = record.map(|(_, raw)| decode("version", raw)).transpose()?;
    Ok(version.filter(|version| revision == 0 || version.mod_revision <= revision))
}

/// Both families of a range, merged by key.
struct Versions<'v> {
    current: Family<'v>,
    /// None at the latest revision.
    former: Option<Family<'v>>,
    revision: u64,
}

impl<'v> Versions<'v> {
    fn open(
        view: &'v dyn View,
        start: &[u8],
        end: Option<&[u8]>,
        revision: u64,
    ) -> Result<Self, Error> {
        let former = (revision != 0).then(|| Family::open(view, keys::former_range(start, end)));
        Ok(Versions {
            current: Family::open(view, keys::current_range(start, end))?,
            former: former.transpose()?,
            revision,
        })
    }

    /// The next key of the index, with its version if it existed at the revision.
    fn next_key(
        &mut self,
        seeks_early: bool,
        budget: &mut ReadBudget,
    ) -> Result<Option<(Bytes, Option<Version>)>, Error> {
        let current_key = self.current.key().map(keys::user_key);
        if let Some(former) = &mut self.former
            && let Some(key) = former.key().map(keys::former_user_key)
            && current_key.as_ref().is_none_or(|current| key <= *current)
        {
            let exists = current_key.as_ref() == Some(&key);
            let newest = if exists && seeks_early {
                self.current.version_number()?
            } else {
                0
            };
            let end = keys::former_end(&key);
            former.skip_to(&keys::former(&key, self.revision + 1, 0), newest, budget)?;
            let mut found = former.next.clone().filter(|(next, _)| *next < end);
            former.skip_to(&end, newest, budget)?;
            if exists {
                found = found.or(self.current.take(budget)?);
            }
            return Ok(Some((key, begun_by(found, self.revision)?)));
        }
        let version = begun_by(self.current.take(budget)?, self.revision)?;
        Ok(current_key.map(|key| (key, version)))
    }
}

/// A scan of one family that can skip records.
struct Family<'v> {
    view: &'v dyn View,
    next: Option<Record>,
    rest: Scan<'v>,
    end: Bytes,
}

impl<'v> Family<'v> {
    fn open(view: &'v dyn View, (start, end): Bounds) -> Result<Self, Error> {
        let mut rest = view.scan(&start, &end);
        let next = rest.next().transpose()?;
        Ok(Family {
            view,
            next,
            rest,
            end,
        })
    }

    fn key(&self) -> Option<&Bytes> {
        self.next.as_ref().map(|(key, _)| key)
    }

    /// [`Version::version`] of the next record; zero at the end.
    fn version_number(&self) -> Result<u64, Error> {
        let raw = self.next.as_ref().map(|(_, raw)| raw.clone());
        Ok(decode::<Version>("version", raw.unwrap_or_default())?.version)
    }

    fn take(&mut self, budget: &mut ReadBudget) -> Result<Option<Record>, Error> {
        let taken = self.next.take();
        if let Some((key, raw)) = &taken {
            budget.charge(1, key.len() + raw.len());
            self.next = self.rest.next().transpose()?;
        }
        Ok(taken)
    }

    /// Passes the records before `target`. So a key with a million versions costs two seeks.
    /// `newest` is the number of its current version, or zero: it tells how many records follow.
    fn skip_to(
        &mut self,
        target: &Bytes,
        newest: u64,
        budget: &mut ReadBudget,
    ) -> Result<(), Error> {
        for passed in 0..SEEK_RECORDS {
            if self.key().is_none_or(|key| key >= target) {
                return Ok(());
            }
            if passed == 0
                && newest > SEEK_RECORDS
                && self.version_number()? < newest - SEEK_RECORDS
            {
                break;
            }
            self.take(budget)?;
        }
        budget.charge(SEEK_RECORDS, 0);
        *self = Family::open(self.view, (target.clone(), self.end.clone()))?;
        Ok(())
    }
}
