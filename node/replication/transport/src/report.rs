//! Reports about peers to the replica.
//!
//! The replica itself causes some reports (by a full queue in `send`), so it must never wait for
//! space in its own queue. Reports are therefore merged by peer, which bounds their number, and a
//! separate task delivers them. [`LogThrottle`] limits how often repeated refusals are logged.

use super::{Inbound, Shared};
use crate::wire::Reject;
use base::sync::lock;
use base::types::NodeId;
use rt::Instant;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// The pending report about one peer.
#[derive(Default)]
struct PeerReport {
    /// Messages to the peer were lost.
    unreachable: bool,
    /// The peer refuses connections of this node.
    reject: Option<Reject>,
}

/// Reports that are not delivered yet.
#[derive(Default)]
pub(super) struct Reports {
    waiting: Mutex<BTreeMap<NodeId, PeerReport>>,
    /// Signals new reports.
    changed: Notify,
}

impl Reports {
    /// Reports that messages to `peer` were lost.
    pub(super) fn unreachable(&self, peer: NodeId) {
        self.note(peer, |report| report.unreachable = true);
    }

    /// Reports that `peer` refuses connections of this node.
    pub(super) fn rejected(&self, peer: NodeId, reject: Reject) {
        self.note(peer, |report| report.reject = Some(reject));
    }

    fn note(&self, peer: NodeId, set: impl FnOnce(&mut PeerReport)) {
        let mut waiting = lock(&self.waiting);
        set(waiting.entry(peer).or_default());
        drop(waiting);
        self.changed.notify_one();
    }

    fn take(&self) -> Option<(NodeId, PeerReport)> {
        let mut waiting = lock(&self.waiting);
        waiting.pop_first()
    }
}

/// Delivers reports until the replica has ended.
pub(super) async fn run(shared: Arc<Shared>) {
    loop {
        while let Some((peer, report)) = shared.reports.take() {
            if deliver(&shared, peer, report).await.is_none() {
                return;
            }
        }
        shared.reports.changed.notified().await;
    }
}

/// Delivers the report about one peer; `None` if the replica has ended.
async fn deliver(shared: &Shared, peer: NodeId, peer_report: PeerReport) -> Option<()> {
    assert!(
        peer_report.unreachable || peer_report.reject.is_some(),
        "a pending report is not empty"
    );
    if peer_report.unreachable {
        let report = Inbound::Unreachable { peer };
        shared.inbound.send(report).await.ok()?;
    }
    if let Some(reject) = peer_report.reject {
        let report = Inbound::Rejected { by: peer, reject };
        shared.inbound.send(report).await.ok()?;
    }
    Some(())
}

/// Maximum number of different refusals that are logged within one interval. A caller that sends
/// garbage is refused for a different reason each time.
const LOGGED_REFUSALS_MAX: usize = 8;

/// Recently logged refusals, with their times.
#[derive(Default)]
pub(super) struct LogThrottle(Mutex<BTreeMap<String, Instant>>);

impl LogThrottle {
    /// Returns true and stores `text` if neither `text` nor too many others were logged within
    /// `span` before `now`.
    pub(super) fn allow(&self, text: &str, now: Instant, span: Duration) -> bool {
        let mut logged = lock(&self.0);
        logged.retain(|_, at| now.since(*at) < span);
        if logged.contains_key(text) || logged.len() >= LOGGED_REFUSALS_MAX {
            return false;
        }
        logged.insert(text.to_owned(), now);
        true
    }
}
