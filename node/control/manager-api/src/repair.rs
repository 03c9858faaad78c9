//! What the tools for repairs need of a manager: probes of its peers, the hashes of its recent
//! states, and membership changes that only the leader of one term may make.

use crate::{Handle, Request};
use base::error::{Code, Error};
use base::types::{Index, NodeId, Term, WorkerId};
use rt::{Instant, Reply};
use state::MemberChange;
use std::time::Duration;
use worker_protocol::Call;

/// Timeout of one of the two attempts of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Timeout for reading all records of the store.
pub const SCAN_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub enum RepairRequest {
    /// Returns [`base::state_hashes::StateHashes::list`] of the control group.
    Hashes(Reply<Vec<(Index, u64)>>),
    /// Compares all records of the store with its state hash. Returns the corruption, if any.
    Scan(Reply<Option<String>>),
    /// As [`Request::Change`], but never forwarded: refused unless this node leads in `term`.
    Change {
        term: Term,
        change: MemberChange,
        deadline: Instant,
        reply: Reply<NodeId>,
    },
}

impl RepairRequest {
    /// Responds with an error. The requester may have given up.
    pub fn fail(self, error: Error) {
        match self {
            RepairRequest::Hashes(reply) => drop(reply.send(Err(error))),
            RepairRequest::Scan(reply) => drop(reply.send(Err(error))),
            RepairRequest::Change { reply, .. } => drop(reply.send(Err(error))),
        }
    }
}

impl Handle {
    /// Calls another manager over the peer network; needs no leader. Returns how long ago that one
    /// heard from `workers`, milliseconds.
    pub async fn probe(
        &self,
        manager: NodeId,
        workers: &[WorkerId],
    ) -> Result<Vec<(WorkerId, u64)>, Error> {
        let ask = || {
            let workers = workers.to_vec();
            self.dispatch(
                Some(manager),
                Call::LastSeen { workers },
                Some(PROBE_TIMEOUT),
            )
        };
        // The first attempt may find a connection to an earlier process.
        let reply = match ask().await {
            Ok(reply) => reply,
            Err(_) => ask().await?,
        };
        match reply {
            worker_protocol::Reply::LastSeen { ago_ms } => Ok(ago_ms),
            other => Err(Error::new(Code::Internal, format!("unexpected {other:?}"))),
        }
    }

    /// Whether the manager `through` reaches `manager`. None if `through` does not respond.
    pub async fn probe_through(&self, through: NodeId, manager: NodeId) -> Option<bool> {
        let timeout = Some(PROBE_TIMEOUT * 3);
        let asked = self.dispatch(Some(through), Call::Probe { manager }, timeout);
        match asked.await.ok()? {
            worker_protocol::Reply::Probed { is_reached } => Some(is_reached),
            _ => None,
        }
    }

    pub async fn state_hashes(&self) -> Result<Vec<(Index, u64)>, Error> {
        let request = |reply| Request::Repair(RepairRequest::Hashes(reply));
        self.send_request(self.deadline(None), false, request).await
    }

    /// Reads all records of the store while writes go on. Returns the corruption, if there is any;
    /// the node then replaces its store.
    pub async fn scan_store(&self) -> Result<Option<String>, Error> {
        let request = |reply| Request::Repair(RepairRequest::Scan(reply));
        let deadline = self.deadline(Some(SCAN_TIMEOUT));
        self.send_request(deadline, false, request).await
    }

    /// Changes the membership if this node leads in `term`. A former leader must not make its
    /// successor carry out an old decision.
    pub async fn change_members_in(&self, term: Term, change: MemberChange) -> Result<(), Error> {
        let deadline = self.deadline(None);
        let request = |reply| {
            Request::Repair(RepairRequest::Change {
                term,
                change,
                deadline,
                reply,
            })
        };
        self.send_request(deadline, true, request).await.map(drop)
    }
}
