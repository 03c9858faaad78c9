//! The log of all key changes, read from the nodes during the run: the final checks need it from
//! the first change on, and nodes with a short history compact it before the run ends.

use crate::cluster::Cluster;
use base::error::{Code, Error};
use base::types::{Consistency, Revision};
use bytes::Bytes;
use kv::HistoryQuery;
use kv::command::{Get, Selection};
use madsim::time::{sleep, timeout};
use manager_api::Handle;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use workloads::keys::ChangeLog;
use workloads::keys::check::Snapshot;

/// Nodes usually keep more changes than clients make in this time.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Longest wait for a node's response; then the next node is asked.
const NODE_TIMEOUT: Duration = Duration::from_millis(200);
const UNBOUNDED: Bytes = Bytes::from_static(&[0]);

/// The changes read so far. A clone shares them.
#[derive(Clone, Default)]
pub struct KeyHistory(Arc<Mutex<ChangeLog>>);

impl KeyHistory {
    pub fn lock(&self) -> MutexGuard<'_, ChangeLog> {
        base::sync::lock(&self.0)
    }
}

/// Reads new changes until it is dropped.
pub(super) async fn poll_nodes(cluster: Cluster) {
    loop {
        sleep(POLL_INTERVAL).await;
        read_nodes(&cluster).await;
    }
}

/// Reads new changes, first from the nodes with the newest revision.
pub(crate) async fn read_nodes(cluster: &Cluster) {
    let mut handles = Vec::from_iter(
        cluster
            .manager_names()
            .iter()
            .filter_map(|name| cluster.handle(name)),
    );
    handles.sort_by_key(|handle| std::cmp::Reverse(handle.borrow_status().revision));
    for handle in handles {
        if let Ok(Ok(())) = timeout(NODE_TIMEOUT, read_new(cluster, &handle)).await {
            break;
        }
    }
}

async fn read_new(cluster: &Cluster, handle: &Handle) -> Result<(), Error> {
    let (log, recorder) = (&cluster.key_history, &cluster.recorder);
    let (latest, compacted) = {
        let status = handle.borrow_status();
        (status.revision.0 as i64, status.compacted_revision.0 as i64)
    };
    loop {
        let last = log.lock().last();
        if last >= latest {
            return Ok(());
        }
        log.lock().record_compacted(latest, compacted);
        if compacted > 1 {
            recorder.sometimes("history was compacted");
        }
        let query = HistoryQuery::new(Revision(last as u64 + 1), UNBOUNDED, UNBOUNDED);
        match handle.history(query).await {
            Ok(batch) => {
                let changes = batch.events.into_iter().map(|event| convert(event.kv));
                log.lock()
                    .extend(changes.collect(), batch.through.0 as i64, recorder.now());
            }
            Err(error) if error.code == Code::Compacted => {
                let all = read_all(handle, Consistency::Local).await?;
                recorder.sometimes("changes were compacted before the checker read them");
                log.lock().skip_to(all.revision, all.kvs, recorder.now());
            }
            Err(error) => return Err(error),
        }
    }
}

/// All keys at one revision, without the leases.
pub(crate) async fn read_all(handle: &Handle, consistency: Consistency) -> Result<Snapshot, Error> {
    let query = Get {
        key: UNBOUNDED,
        range_end: UNBOUNDED,
        // A selection has no pages.
        selection: Some(Selection::default()),
        ..Get::default()
    };
    let (found, fresh) = handle.read(query, consistency, None).await?;
    Ok(Snapshot {
        revision: fresh.revision.0 as i64,
        kvs: found.kvs.into_iter().map(convert).collect(),
        leases: Vec::new(),
    })
}

/// Not the product's conversion, which is under test.
fn convert(kv: kv::command::KeyValue) -> workloads::keys::KeyValue {
    workloads::keys::KeyValue {
        key: kv.key,
        value: kv.value,
        version: kv.version as i64,
        create_revision: kv.create_revision as i64,
        mod_revision: kv.mod_revision as i64,
        lease: kv.lease as i64,
    }
}
