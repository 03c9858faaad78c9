//! Publishes the applied state to other tasks of this node.
//!
//! Readers always see the newest state, but not every change wakes every subscriber. A worker's
//! long poll for assignments waits only for changes of workers. Otherwise each new service would
//! wake all long polls for nothing.

use state::ClusterState;
use std::sync::Arc;
use tokio::sync::watch;

/// Publishes the state.
pub struct Publisher {
    cluster: watch::Sender<Arc<ClusterState>>,
    /// Notified when workers or their assignments change.
    workers: watch::Sender<()>,
    /// See [`Publisher::set_loaded`].
    loaded: watch::Sender<bool>,
}

/// Receives the state. Clones are independent subscribers of the same publisher.
#[derive(Clone)]
pub struct Subscriber {
    /// The newest published state.
    pub cluster: watch::Receiver<Arc<ClusterState>>,
    /// Notified when workers or their assignments change.
    pub workers: watch::Receiver<()>,
    /// False until this node has loaded its state. Until then `cluster` is empty or outdated.
    pub loaded: watch::Receiver<bool>,
}

/// A state was published, but no subscriber was notified yet.
#[must_use = "subscribers wait for `Publisher::notify`"]
pub struct Published {
    /// The state published before.
    before: Arc<ClusterState>,
}

impl Publisher {
    /// A publisher with an empty state, and its first subscriber.
    pub fn new() -> (Publisher, Subscriber) {
        let (cluster, heard) = watch::channel(Arc::default());
        let (workers, receiver) = watch::channel(());
        let (loaded, is_loaded) = watch::channel(false);
        let followed = Subscriber {
            cluster: heard,
            workers: receiver,
            loaded: is_loaded,
        };
        let publisher = Publisher {
            cluster,
            workers,
            loaded,
        };
        (publisher, followed)
    }

    /// The newest published state.
    pub fn cluster(&self) -> Arc<ClusterState> {
        Arc::clone(&self.cluster.borrow())
    }

    /// Publishes a state: readers see it immediately. [`Publisher::notify`] notifies the
    /// subscribers that wait.
    pub fn publish(&self, mut cluster: Arc<ClusterState>) -> Published {
        self.cluster.send_if_modified(|current| {
            std::mem::swap(current, &mut cluster);
            false
        });
        Published { before: cluster }
    }

    /// Announces that the published state contains everything that this node knew to be committed
    /// when it started.
    pub fn set_loaded(&self) {
        self.loaded.send_replace(true);
    }

    /// Notifies the subscribers that wait for what was published.
    pub fn notify(&self, published: Published) {
        self.cluster.send_modify(|_| ());
        let (before, now) = (published.before, self.cluster());
        let same = now
            .fleet
            .worker_details
            .is_shared(&before.fleet.worker_details)
            && (now.fleet.view.workers).is_shared(&before.fleet.view.workers);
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
        let mut cluster = ClusterState::default();
        let mut tell = |change: &dyn Fn(&mut ClusterState)| {
            change(&mut cluster);
            cluster.index += 1;
            let published = feed.publish(Arc::new(cluster.clone()));
            assert_eq!(followed.cluster.borrow().index, cluster.index);
            assert!(!followed.cluster.has_changed().unwrap());
            feed.notify(published);
            let woken = followed.cluster.has_changed().unwrap();
            followed.cluster.mark_unchanged();
            let has_changed = followed.workers.has_changed().unwrap();
            followed.workers.mark_unchanged();
            (woken, has_changed)
        };
        let noted = |cluster: &mut ClusterState| {
            _ = cluster
                .fleet
                .task_details
                .insert(TaskId(1), TaskDetails::default())
        };
        assert_eq!(tell(&noted), (true, false));
        let joined =
            |cluster: &mut ClusterState| _ = cluster.fleet.worker_details.or_default(WorkerId(2));
        assert_eq!(tell(&joined), (true, true));
        assert_eq!(tell(&noted), (true, false));
        let assigned = |cluster: &mut ClusterState| {
            cluster
                .fleet
                .worker_details
                .or_default(WorkerId(2))
                .assignments_version = 7
        };
        assert_eq!(tell(&assigned), (true, true));
    }
}
