//! The watches of a manager, and the events that wait for them. Never awaits.

use super::intervals::Intervals;
use base::types::Revision;
use bytes::Bytes;
use kv::{HistoryQuery, WatchBatch};
use rt::budget::Reservation;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Notify;

/// Bytes of events that wait for one subscriber. With more, its watches fall behind.
pub(super) const QUEUE_BYTES_MAX: usize = 2 << 20;
/// Events that one batch puts into all queues together. Further watches fall behind, and so do
/// their work in the turns of their own clients.
const QUEUED_EVENTS_MAX: usize = 50_000;

#[derive(Default)]
pub(crate) struct Registry {
    /// All events up to this revision were dispatched.
    through: Revision,
    /// The id of a range is that of its subscriber, and of its watch there.
    ranges: Intervals<(u64, i64)>,
    subscribers: BTreeMap<u64, Subscriber>,
    last_subscriber: u64,
    /// Subscribers to wake at the next revision, whatever it changes.
    want_progress: BTreeSet<u64>,
    watch_count: usize,
    with_previous_count: usize,
}

struct Subscriber {
    watches: BTreeMap<i64, Watch>,
    queue: BTreeMap<i64, WatchBatch>,
    queue_bytes: usize,
    memory: Reservation,
    /// The watches that read history themselves, each with the last revision that may concern it.
    /// Nothing more is queued for them.
    behind: BTreeMap<i64, Revision>,
    wake: Arc<Notify>,
}

struct Watch {
    key: Bytes,
    with_previous: bool,
    /// Events before this revision are queued, delivered, or not wanted.
    next: Revision,
}

/// What a subscriber has to do, in this order.
pub struct PendingWork {
    /// Events to deliver, by watch.
    pub events: BTreeMap<i64, WatchBatch>,
    /// Covers the events and their encoded form.
    pub memory: Reservation,
    /// The watches that must read history, each with the revision at which it continues.
    pub behind: BTreeMap<i64, Revision>,
    /// All other watches have no further events up to this revision.
    pub through: Revision,
}

impl Registry {
    pub(super) fn subscribe(&mut self, memory: Reservation, wake: Arc<Notify>) -> u64 {
        let subscriber = Subscriber {
            watches: BTreeMap::new(),
            queue: BTreeMap::new(),
            queue_bytes: 0,
            memory,
            behind: BTreeMap::new(),
            wake,
        };
        self.last_subscriber += 1;
        self.subscribers.insert(self.last_subscriber, subscriber);
        self.last_subscriber
    }

    pub(super) fn unsubscribe(&mut self, owner: u64) {
        while let Some((&id, _)) = self.subscriber(owner).watches.first_key_value() {
            self.remove(owner, id);
        }
        self.subscribers.remove(&owner);
        self.want_progress.remove(&owner);
    }

    pub(super) fn add(&mut self, owner: u64, id: i64, query: HistoryQuery) {
        self.ranges
            .insert(query.key.clone(), query.range_end, (owner, id));
        self.watch_count += 1;
        self.with_previous_count += usize::from(query.with_previous);
        let watch = Watch {
            key: query.key,
            with_previous: query.with_previous,
            next: query.from,
        };
        let through = self.through;
        let subscriber = self.subscriber(owner);
        let replaced = subscriber.watches.insert(id, watch);
        assert!(replaced.is_none(), "two watches have the id {id}");
        subscriber.fall_behind(id, query.from, through);
    }

    pub(super) fn remove(&mut self, owner: u64, id: i64) {
        let subscriber = self.subscriber(owner);
        subscriber.queue.remove(&id);
        subscriber.behind.remove(&id);
        if let Some(watch) = subscriber.watches.remove(&id) {
            self.ranges.remove(&watch.key, (owner, id));
            self.watch_count -= 1;
            self.with_previous_count -= usize::from(watch.with_previous);
        }
    }

    pub(super) fn take(&mut self, owner: u64, wants_progress: bool) -> PendingWork {
        if wants_progress {
            self.want_progress.insert(owner);
        }
        let through = self.through;
        let subscriber = self.subscriber(owner);
        subscriber.queue_bytes = 0;
        let behind = subscriber.behind.keys();
        PendingWork {
            behind: behind
                .map(|id| (*id, subscriber.watches[id].next))
                .collect(),
            events: std::mem::take(&mut subscriber.queue),
            memory: subscriber.memory.take(),
            through,
        }
    }

    pub(super) fn is_behind(&self, owner: u64) -> bool {
        !self.subscribers[&owner].behind.is_empty()
    }

    /// A watch that is behind has read history up to `through`.
    pub(super) fn advance(&mut self, owner: u64, id: i64, through: Revision) {
        let Subscriber {
            watches, behind, ..
        } = self.subscriber(owner);
        if let Some((watch, last)) = watches.get_mut(&id).zip(behind.get(&id)) {
            watch.next = watch.next.max(after(through));
            if watch.next > *last {
                behind.remove(&id);
            }
        }
    }

    /// What to read if the node is at `latest`; none if there is nothing to dispatch.
    pub(super) fn next_query(&mut self, latest: Revision) -> Option<HistoryQuery> {
        if latest == self.through {
            return None;
        }
        // A node that starts has much history that nobody wants. On a standby, a full copy can
        // lower the revision.
        if self.watch_count == 0 || self.through.0 == 0 || latest < self.through {
            self.skip_to(latest);
            return None;
        }
        let all = Bytes::from_static(&[0]);
        Some(HistoryQuery {
            with_previous: self.with_previous_count > 0,
            ..HistoryQuery::new(after(self.through), all.clone(), all)
        })
    }

    /// Passes on the answer to [`Registry::next_query`], as far as `through`.
    pub(super) fn dispatch(&mut self, batch: &WatchBatch, through: Revision) {
        assert!(self.through < through && through <= batch.through);
        let events = batch.events.iter();
        let events = events.take_while(|event| event.kv.mod_revision <= through.0);
        let mut keys: Vec<(&[u8], usize)> =
            events.map(|event| &event.kv.key[..]).zip(0..).collect();
        keys.sort_unstable();
        let (from, mut queued) = (after(self.through), 0);
        self.ranges.find(&keys, |(owner, id), found| {
            let subscriber = self.subscribers.get_mut(&owner).expect("it has a watch");
            if queued < QUEUED_EVENTS_MAX && !subscriber.behind.contains_key(&id) {
                queued += found.len();
                let positions = found.iter().map(|(_, position)| *position).collect();
                if subscriber.enqueue(id, batch, positions, through) {
                    return;
                }
            }
            subscriber.fall_behind(id, from, through);
        });
        self.move_to(through);
    }

    /// Leaves the revisions up to `latest` to the watches themselves.
    pub(super) fn skip_to(&mut self, latest: Revision) {
        if self.watch_count > 0 {
            for subscriber in self.subscribers.values_mut() {
                for id in Vec::from_iter(subscriber.watches.keys().copied()) {
                    subscriber.fall_behind(id, after(self.through), latest);
                }
            }
        }
        self.move_to(latest);
    }

    pub(super) fn wake_all(&self) {
        for subscriber in self.subscribers.values() {
            subscriber.wake.notify_one();
        }
    }

    fn move_to(&mut self, through: Revision) {
        self.through = through;
        for owner in std::mem::take(&mut self.want_progress) {
            self.subscriber(owner).wake.notify_one();
        }
    }

    fn subscriber(&mut self, owner: u64) -> &mut Subscriber {
        self.subscribers
            .get_mut(&owner)
            .expect("its subscription exists")
    }
}

impl Subscriber {
    /// Queues all these events for a watch, or none of them. Returns whether it has.
    fn enqueue(
        &mut self,
        id: i64,
        batch: &WatchBatch,
        mut positions: Vec<usize>,
        through: Revision,
    ) -> bool {
        let watch = self.watches.get_mut(&id).expect("it has a range");
        positions.retain(|at| batch.events[*at].kv.mod_revision >= watch.next.0);
        positions.sort_unstable();
        let Some(&last) = positions.last() else {
            return true;
        };
        if watch.with_previous && last >= batch.previous.len() {
            return false;
        }
        let with_previous = positions.iter().filter(|_| watch.with_previous);
        let own = WatchBatch {
            events: positions
                .iter()
                .map(|at| batch.events[*at].clone())
                .collect(),
            previous: with_previous
                .map(|at| batch.previous[*at].clone())
                .collect(),
            through,
        };
        let bytes = self.queue_bytes + own.bytes();
        if bytes > QUEUE_BYTES_MAX || self.memory.try_resize(2 * bytes).is_err() {
            return false;
        }
        (self.queue_bytes, watch.next) = (bytes, after(through));
        let queued = self.queue.entry(id).or_insert_with(|| no_events(through));
        queued.events.extend(own.events);
        queued.previous.extend(own.previous);
        queued.through = through;
        self.wake.notify_one();
        true
    }

    /// The revisions from `first` to `last` may have events for a watch that are not queued.
    fn fall_behind(&mut self, id: i64, first: Revision, last: Revision) {
        if let Some(known) = self.behind.get_mut(&id) {
            *known = last;
            return;
        }
        let watch = self.watches.get_mut(&id).expect("it has a range");
        watch.next = watch.next.max(first);
        if watch.next <= last {
            self.behind.insert(id, last);
            self.wake.notify_one();
        }
    }
}

pub(super) fn no_events(through: Revision) -> WatchBatch {
    WatchBatch {
        events: Vec::new(),
        previous: Vec::new(),
        through,
    }
}

fn after(revision: Revision) -> Revision {
    Revision(revision.0.saturating_add(1))
}
