//! Publishes the applied fleet to other tasks of this node.
//!
//! Readers always see the newest fleet, but not every change wakes every subscriber. A worker's
//! long poll for assignments waits only for changes of workers. Otherwise each new service would
//! wake all long polls for nothing.

use fleet::Fleet;
use std::sync::Arc;
use tokio::sync::watch;

/// Publishes the fleet.
pub struct Publisher {
    fleet: watch::Sender<Arc<Fleet>>,
    /// Notified when workers or their assignments change.
    workers: watch::Sender<()>,
    /// See [`Publisher::set_loaded`].
    loaded: watch::Sender<bool>,
}

/// Receives the fleet. Clones are independent subscribers of the same publisher.
#[derive(Clone)]
pub struct Subscriber {
    /// The newest published fleet.
    pub fleet: watch::Receiver<Arc<Fleet>>,
    /// Notified when workers or their assignments change.
    pub workers: watch::Receiver<()>,
    /// False until this node has loaded its state. Until then `fleet` is empty or outdated.
    pub loaded: watch::Receiver<bool>,
}

/// A fleet was published, but no subscriber was notified yet.
#[must_use = "subscribers wait for `Publisher::notify`"]
pub struct Published {
    /// The fleet published before.
    before: Arc<Fleet>,
}

impl Publisher {
    /// A publisher with an empty fleet, and its first subscriber.
    pub fn new() -> (Publisher, Subscriber) {
        let (fleet, heard) = watch::channel(Arc::default());
        let (workers, receiver) = watch::channel(());
        let (loaded, is_loaded) = watch::channel(false);
        let followed = Subscriber {
            fleet: heard,
            workers: receiver,
            loaded: is_loaded,
        };
        let publisher = Publisher {
            fleet,
            workers,
            loaded,
        };
        (publisher, followed)
    }

    /// The newest published fleet.
    pub fn fleet(&self) -> Arc<Fleet> {
        Arc::clone(&self.fleet.borrow())
    }

    /// Publishes a fleet: readers see it immediately. [`Publisher::notify`] notifies the
    /// subscribers that wait.
    pub fn publish(&self, mut fleet: Arc<Fleet>) -> Published {
        self.fleet.send_if_modified(|current| {
            std::mem::swap(current, &mut fleet);
            false
        });
        Published { before: fleet }
    }

    /// Announces that the published fleet contains everything that this node knew to be committed
    /// when it started.
    pub fn set_loaded(&self) {
        self.loaded.send_replace(true);
    }

    /// Notifies the subscribers that wait for what was published.
    pub fn notify(&self, published: Published) {
        self.fleet.send_modify(|_| ());
        let (before, now) = (published.before, self.fleet());
        let same = now.worker_details.is_shared(&before.worker_details)
            && (now.view.workers).is_shared(&before.view.workers);
        if !same {
            self.workers.send_replace(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::{TaskId, WorkerId};
    use fleet::TaskDetails;

    #[test]
    fn published_fleet_is_visible_at_once_and_notifies_only_affected_subscribers() {
        let (feed, mut followed) = Publisher::new();
        let mut fleet = Fleet::default();
        let mut tell = |change: &dyn Fn(&mut Fleet)| {
            change(&mut fleet);
            fleet.index += 1;
            let published = feed.publish(Arc::new(fleet.clone()));
            assert_eq!(followed.fleet.borrow().index, fleet.index);
            assert!(!followed.fleet.has_changed().unwrap());
            feed.notify(published);
            let woken = followed.fleet.has_changed().unwrap();
            followed.fleet.mark_unchanged();
            let has_changed = followed.workers.has_changed().unwrap();
            followed.workers.mark_unchanged();
            (woken, has_changed)
        };
        let noted =
            |fleet: &mut Fleet| _ = fleet.task_details.insert(TaskId(1), TaskDetails::default());
        assert_eq!(tell(&noted), (true, false));
        let joined = |fleet: &mut Fleet| _ = fleet.worker_details.or_default(WorkerId(2));
        assert_eq!(tell(&joined), (true, true));
        assert_eq!(tell(&noted), (true, false));
        let assigned = |fleet: &mut Fleet| {
            fleet
                .worker_details
                .or_default(WorkerId(2))
                .assignments_version = 7
        };
        assert_eq!(tell(&assigned), (true, true));
    }
}
