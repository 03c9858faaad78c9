//! Relates revisions to real time: which ones certainly existed at an instant, and which did not.

use crate::keys::ChangeLog;
use crate::keys::history::{History, Operation, Process, Update};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) struct Order<'a> {
    /// The responses that had a higher revision than all before them.
    newest: Vec<&'a Operation>,
    /// The same for the serializable reads of each process.
    newest_local: BTreeMap<&'a Process, Vec<&'a Operation>>,
    /// The lowest revision of the writes that were sent at a time or later.
    written: BTreeMap<Duration, i64>,
    /// When somebody first saw a revision or a later one.
    seen: BTreeMap<i64, Duration>,
    last: i64,
}

impl<'a> Order<'a> {
    pub(super) fn of(history: &'a History, log: &ChangeLog) -> Self {
        let (mut newest, mut newest_local) = (Vec::new(), BTreeMap::new());
        let (mut written, mut seen) = (Vec::new(), Vec::from_iter(log.read_at.clone()));
        for operation in &history.operations {
            let Some((response, revision)) = operation.response().zip(operation.revision()) else {
                continue;
            };
            push_if_newer(&mut newest, operation);
            if let Some(source) = &operation.source
                && operation.is_serializable()
            {
                push_if_newer(newest_local.entry(source).or_default(), operation);
            }
            if response.reply.has_changes() {
                written.push((operation.called, revision));
            }
            seen.push((revision, operation.returned));
        }
        for (at, update) in history.watches.iter().flat_map(|watch| &watch.updates) {
            if let Update::Event { kv, .. } = update {
                seen.push((kv.mod_revision, *at));
            }
        }
        Order {
            newest,
            newest_local,
            written: suffix_minima(written),
            seen: suffix_minima(seen),
            last: log.last(),
        }
    }

    /// The response with the highest revision before `time`.
    pub(super) fn newest_before(&self, time: Duration) -> Option<&'a Operation> {
        last_before(&self.newest, time)
    }

    /// The same among the serializable reads of the process that has served `read`.
    pub(super) fn newest_local_before(&self, read: &Operation) -> Option<&'a Operation> {
        last_before(self.newest_local.get(read.source.as_ref()?)?, read.called)
    }

    /// The cluster had at least this revision at `time`.
    pub(super) fn revision_min(&self, time: Duration) -> i64 {
        self.newest_before(time)
            .and_then(Operation::revision)
            .unwrap_or(0)
    }

    /// The cluster had at most this revision at `time`.
    pub(super) fn revision_max(&self, time: Duration) -> i64 {
        let next = self.written.range(time..).next();
        next.map_or(self.last, |(_, revision)| self.last.min(revision - 1))
    }

    /// The revision was committed at this time or earlier.
    pub(super) fn committed_by(&self, revision: i64) -> Duration {
        self.seen
            .range(revision..)
            .next()
            .map_or(Duration::MAX, |(_, at)| *at)
    }
}

/// What the clock of a manager may be wrong by within `span`: drift, and rounding to milliseconds.
pub(super) fn clock_error(span: Duration) -> Duration {
    span / 100 + Duration::from_millis(2)
}

fn push_if_newer<'a>(newest: &mut Vec<&'a Operation>, operation: &'a Operation) {
    if newest
        .last()
        .is_none_or(|last| last.revision() < operation.revision())
    {
        newest.push(operation);
    }
}

fn last_before<'a>(operations: &[&'a Operation], time: Duration) -> Option<&'a Operation> {
    let count = operations.partition_point(|operation| operation.returned <= time);
    operations[..count].last().copied()
}

/// For each key, the lowest value of this key and all higher ones.
fn suffix_minima<K: Ord, V: Ord + Copy>(mut pairs: Vec<(K, V)>) -> BTreeMap<K, V> {
    pairs.sort_unstable();
    let mut minima = BTreeMap::new();
    for (key, value) in pairs.into_iter().rev() {
        let lowest = minima
            .values()
            .next()
            .map_or(value, |next| value.min(*next));
        minima.insert(key, lowest);
    }
    minima
}
