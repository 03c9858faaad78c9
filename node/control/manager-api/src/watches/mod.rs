//! The dispatcher of watches: one for each manager, for all protocols and for waiting locks.
//!
//! [`dispatch`] reads each new revision once, finds its watches in an interval tree, and wakes only
//! their subscribers. So a commit costs nothing for a watch of other keys.
//!
//! A watch is either up to date, and gets its events from a bounded queue, or *behind*, and reads
//! history at the pace of its client until it has caught up. Whatever the dispatcher cannot do
//! makes watches fall behind: an old start revision, a full queue, a failed read. So it waits for
//! no client, loses no event, and leaves the errors to those who can report them.

pub(crate) mod history;
mod intervals;
mod registry;
#[cfg(test)]
mod tests;

pub use registry::PendingWork;
pub(crate) use registry::Registry;

use crate::Handle;
use base::error::Error;
use base::sync::lock;
use base::types::Revision;
use kv::{HistoryQuery, WatchBatch};
use rt::budget::Reservation;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// Serves all subscriptions of a manager, until its replica ends.
pub async fn dispatch(handle: Handle) {
    tokio::select! {
        biased; // Both end with the replica.
        () = announce_conditions(&handle) => {}
        () = dispatch_events(&handle) => {}
    }
    lock(&handle.watches).wake_all();
}

/// Wakes all subscribers for what may end their watches, also while a read hangs.
async fn announce_conditions(handle: &Handle) {
    let (mut status, mut announced) = (handle.subscribe_status(), None);
    while status.changed().await.is_ok() {
        let is_site_usable = handle.check_site_watch().is_ok();
        let conditions = {
            let status = status.borrow();
            (
                std::mem::discriminant(&status.condition),
                status.leader.0 != 0,
                is_site_usable,
            )
        };
        if announced.replace(conditions) != Some(conditions) {
            lock(&handle.watches).wake_all();
        }
    }
}

async fn dispatch_events(handle: &Handle) {
    let mut status = handle.subscribe_status();
    loop {
        let latest = status.borrow_and_update().revision;
        let Some(query) = lock(&handle.watches).next_query(latest) else {
            match status.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        };
        let from = query.from;
        let read = handle.history(query).await;
        // The store may be ahead of the status. The dispatcher never is, so that a lower revision
        // in the status means that the keys were replaced.
        let latest = status.borrow().revision;
        let mut registry = lock(&handle.watches);
        match read {
            Ok(batch) if batch.through.min(latest) >= from => {
                registry.dispatch(&batch, batch.through.min(latest));
            }
            _ => registry.skip_to(latest),
        }
    }
}

/// The watches of one stream. They end when it is dropped.
pub struct Subscription {
    registry: Arc<Mutex<Registry>>,
    id: u64,
    wake: Arc<Notify>,
}

impl Subscription {
    /// `memory` covers the events that wait for the subscriber.
    pub fn new(handle: &Handle, memory: Reservation) -> Self {
        let (registry, wake) = (Arc::clone(&handle.watches), Arc::<Notify>::default());
        let id = lock(&registry).subscribe(memory, Arc::clone(&wake));
        Subscription { registry, id, wake }
    }

    /// Adds a watch under an id that is not in use.
    pub fn add(&self, watch: i64, query: HistoryQuery) {
        lock(&self.registry).add(self.id, watch, query);
    }

    pub fn remove(&self, watch: i64) {
        lock(&self.registry).remove(self.id, watch);
    }

    /// Waits until something may be due, or until the condition of this node, the existence of a
    /// leader or [`Handle::check_site_watch`] has changed. Safe to cancel.
    pub async fn changed(&self) {
        if !lock(&self.registry).is_behind(self.id) {
            self.wake.notified().await;
        }
    }

    /// With `wants_progress`, the next revision wakes the subscriber, whatever it changes.
    pub fn take(&self, wants_progress: bool) -> PendingWork {
        lock(&self.registry).take(self.id, wants_progress)
    }

    /// Reports how far a watch that is behind has read history.
    pub fn advance(&self, watch: i64, through: Revision) {
        lock(&self.registry).advance(self.id, watch, through);
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        lock(&self.registry).unsubscribe(self.id);
    }
}

/// A subscription with one watch.
pub struct SingleWatch {
    handle: Handle,
    subscription: Subscription,
    query: HistoryQuery,
    /// Covers the last batch.
    memory: Reservation,
}

impl SingleWatch {
    /// The watch counts in the account of `memory`, which keeps its size until the first wait.
    pub fn new(handle: &Handle, query: HistoryQuery, memory: Reservation) -> Self {
        let held = memory.take();
        let subscription = Subscription::new(handle, memory.take());
        memory.force(held.bytes());
        subscription.add(0, query.clone());
        SingleWatch {
            handle: handle.clone(),
            subscription,
            query,
            memory,
        }
    }

    /// As [`Subscription::changed`]. The caller is done with the last batch.
    pub async fn changed(&self) {
        self.memory.force(0);
        self.subscription.changed().await;
    }

    /// The next events, without waiting for any. An empty batch says how far the watch is.
    pub async fn read(&self) -> Result<WatchBatch, Error> {
        self.handle.check_site_watch()?;
        let mut due = self.subscription.take(false);
        if let Some((_, batch)) = due.events.pop_first() {
            self.memory.force(due.memory.bytes());
            return Ok(batch);
        }
        let Some((id, from)) = due.behind.pop_first() else {
            // Fails on a node that may miss events, for which silence is no progress.
            let nothing = HistoryQuery::new(Revision(u64::MAX), self.query.key.clone(), "");
            self.handle.history(nothing).await?;
            return Ok(registry::no_events(due.through));
        };
        let query = HistoryQuery {
            from,
            ..self.query.clone()
        };
        let batch = self.handle.history_within(&self.memory, query).await?;
        self.subscription.advance(id, batch.through);
        Ok(batch)
    }
}
