//! The history of all key changes, read from the nodes during the run: the final checks need it
//! from the first change on, and nodes with a short history compact it before the run ends.

use crate::cluster::Cluster;
use base::error::Error;
use base::types::Revision;
use bytes::Bytes;
use handle::Handle;
use kv::HistoryQuery;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use workloads::history::{Event, EventKind, Key, ValueId};

/// Poll interval: nodes keep more changes than clients make in that time.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Longest wait for a node's response; then the next node is asked.
const NODE_TIMEOUT: Duration = Duration::from_millis(200);

/// The changes read so far. A clone shares them.
#[derive(Clone, Default)]
pub struct KeyHistory(Arc<Mutex<Vec<Event>>>);

impl KeyHistory {
    fn lock(&self) -> MutexGuard<'_, Vec<Event>> {
        self.0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// All changes so far, in order.
    pub fn events(&self) -> Vec<Event> {
        self.lock().clone()
    }

    /// The first revision that has not been read.
    fn next_revision(&self) -> Revision {
        Revision(self.lock().last().map_or(0, |event| event.revision) + 1)
    }

    /// Reads the changes that `handle` has and that are still missing here.
    pub async fn read_new(&self, handle: &Handle) -> Result<(), Error> {
        let mut from = self.next_revision();
        while from <= handle.status().revision {
            let query = HistoryQuery::new(from, Bytes::new(), Bytes::from_static(&[0]));
            let batch = handle.history(query).await?;
            let new = batch.events.into_iter().map(|event| {
                let text = String::from_utf8_lossy(&event.kv.value).into_owned();
                let kind = if event.deleted {
                    EventKind::Delete
                } else {
                    EventKind::Put(value_id(&text))
                };
                Event {
                    revision: event.kv.mod_revision,
                    key: Key(String::from_utf8_lossy(&event.kv.key).into_owned()),
                    kind,
                }
            });
            // Another task may have read them meanwhile.
            let mut events = self.lock();
            let last = events.last().map_or(0, |event| event.revision);
            events.extend(new.filter(|event| event.revision > last));
            from = Revision(batch.through.0 + 1);
        }
        Ok(())
    }
}

/// Reads new changes until it is dropped.
pub async fn poll_nodes(cluster: Cluster) {
    loop {
        madsim::time::sleep(POLL_INTERVAL).await;
        read_nodes(&cluster).await;
    }
}

/// Reads new changes, first from the nodes with the newest revision.
pub async fn read_nodes(cluster: &Cluster) {
    let mut statuses = cluster.statuses();
    statuses.sort_by_key(|(_, status)| std::cmp::Reverse(status.revision));
    for (name, _) in statuses {
        let Some(handle) = cluster.handle(&name) else {
            continue;
        };
        // A node that does not respond is asked again later; changes that all nodes have
        // compacted fail the final checks.
        let read = madsim::time::timeout(NODE_TIMEOUT, cluster.key_history.read_new(&handle));
        if let Ok(Ok(())) = read.await {
            break;
        }
    }
}

pub fn value_id(text: &str) -> ValueId {
    text.trim_end()
        .parse()
        .map_or_else(|_| ValueId::of_bytes(text.as_bytes()), ValueId)
}
