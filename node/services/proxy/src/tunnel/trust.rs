//! Whom tunnels trust. A handshake proves that only for a moment, and a tunnel can last for days.

use crate::table::Table;
use base::types::WorkerId;
use identity::{Peer, Subject, TrustBundle};
use rt::net::BoxFuture;
use std::collections::BTreeSet;
use tokio::sync::watch;

/// Clones share their state. Each change wakes all tunnels, so it is apart from the table.
#[derive(Clone, Default)]
pub(crate) struct Trust(watch::Sender<State>);

#[derive(Default)]
struct State {
    workers: BTreeSet<WorkerId>,
    bundle: Option<TrustBundle>,
    generation: u64,
}

impl Trust {
    pub(crate) fn follow(&self, table: &Table) {
        if !self.0.borrow().workers.iter().eq(table.peers.keys()) {
            self.0
                .send_modify(|state| state.workers = table.peers.keys().copied().collect());
        }
    }

    pub(super) fn install(&self, bundle: TrustBundle) {
        self.0.send_modify(|state| {
            state.bundle = Some(bundle);
            state.generation += 1;
        });
    }

    /// Counts this worker's credentials. Neither end reuses a tunnel from earlier ones: the end of
    /// a CA rotation would close it in the middle of a request.
    pub(super) fn generation(&self) -> u64 {
        self.0.borrow().generation
    }

    pub(super) fn has_worker(&self, worker: WorkerId) -> bool {
        self.0.borrow().workers.contains(&worker)
    }

    /// None unless `peer` is a current worker of this cluster.
    pub(super) fn worker_of(&self, peer: &Peer) -> Option<WorkerId> {
        let cluster = self.0.borrow().bundle.as_ref()?.cluster;
        match peer.identity.subject {
            Subject::Worker(id) if peer.identity.cluster == cluster && self.has_worker(id) => {
                Some(id)
            }
            _ => None,
        }
    }

    /// Completes when a verified peer or its CA has been removed. Never for a tunnel without TLS.
    pub(super) fn revoked(&self, peer: Option<Peer>) -> BoxFuture<'static, ()> {
        let Some(peer) = peer else {
            return Box::pin(std::future::pending());
        };
        // Early in a rotation, the peer's CA is trusted only through its cross-signed certificate.
        let mut had_issuer = false;
        let is_revoked = move |state: &State| {
            let has_issuer = state.has_issuer(&peer);
            had_issuer |= has_issuer;
            state.has_removed(&peer) || (had_issuer && !has_issuer)
        };
        let mut states = self.0.subscribe();
        Box::pin(async move {
            // An error means that the proxy has ended.
            states.wait_for(is_revoked).await.ok();
        })
    }
}

impl State {
    fn has_issuer(&self, peer: &Peer) -> bool {
        let mut roots = self.bundle.iter().flat_map(|bundle| bundle.roots());
        roots.any(|root| peer.certificate.claims_issuer(root))
    }

    /// An empty list says nothing: the worker may have restarted without its saved one.
    fn has_removed(&self, peer: &Peer) -> bool {
        !self.workers.is_empty()
            && matches!(peer.identity.subject, Subject::Worker(id) if !self.workers.contains(&id))
    }
}
