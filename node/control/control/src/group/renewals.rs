//! Renews leases without an entry in the log.
//!
//! The leader restarts the timer, and answers when a majority has confirmed that it still leads, as
//! for a linearizable read. Every later leader is elected after the request has arrived, and gives
//! the lease its full time. So the lease cannot end early, unless its expiry is in the log already.
//! Whenever that is possible, and for every refusal, the renewal is an entry like other commands.

use super::Control;
use super::long_reads::millis;
use super::responder::Responder;
use crate::forwarded::PeerRequest;
use base::error::{Code, Error};
use base::types::{Consistency, LeaseId, Role, Term};
use host::Host;
use kv::command::LeaseDone;
use replica::{Input, RequestId};
use rt::Instant;
use state::command::{Command, Done, Op, Outcome};
use std::time::Duration;

/// A renewal that waits for the majority.
pub(super) struct Renewal {
    command: Command,
    responder: Responder,
    deadline: Instant,
    term: Term,
}

impl Control {
    /// Restarts the timer of a lease, if `command` is a renewal that needs no entry.
    pub(super) fn renew(&mut self, host: &Host, command: &Command) -> Option<Outcome> {
        let Some(Op::LeaseKeepAlive(alive)) = command.op else {
            return None;
        };
        // Entries of earlier leaders may be expiries.
        let is_current = self.raft().role() == Role::Leader
            && self.group.replica.applied().1 == self.raft().term();
        let is_primary = self
            .shared
            .cluster
            .cluster()
            .site
            .as_ref()
            .is_none_or(|site| {
                let has_lease = !site.needs_lease() || site.state.epoch == command.site_lease_epoch;
                has_lease && site.refusal().is_none()
            });
        if !is_current || !is_primary {
            return None;
        }
        let id = LeaseId(alive.id);
        let ttl = self.leases.renew(id, host.now())?;
        Some(self.lease_outcome(id, ttl))
    }

    pub(super) fn confirm_renewal(
        &mut self,
        host: &mut Host,
        command: Command,
        responder: Responder,
        deadline: Instant,
    ) {
        assert!(
            self.raft().role() == Role::Leader,
            "only the leader renews a lease without an entry"
        );
        let (request, term) = (self.requests.responders.next_id(), self.raft().term());
        let previous = self.renewals.insert(
            request,
            Renewal {
                command,
                responder,
                deadline,
                term,
            },
        );
        assert!(previous.is_none(), "renewal ids are unique");
        let consistency = Consistency::Linearizable;
        self.step(
            host,
            Input::Read {
                request,
                consistency,
                deadline,
            },
        );
    }

    /// Answers the renewals among the reads that a majority has confirmed.
    pub(super) fn finish_renewals(&mut self, host: &Host, reads: &[RequestId]) {
        for read in reads {
            let Some(renewal) = self.renewals.remove(read) else {
                continue;
            };
            // In a later term, the majority may have confirmed another leader.
            if renewal.term == self.raft().term()
                && let Some(outcome) = self.renew(host, &renewal.command)
            {
                renewal.responder.respond_with_outcome(Some(outcome));
            } else {
                let request = PeerRequest::Propose(renewal.command);
                self.retry_later(host, request, renewal.responder, renewal.deadline);
            }
        }
    }

    /// Does nothing if `read` is no renewal.
    pub(super) fn fail_renewal(&mut self, read: RequestId) {
        if let Some(renewal) = self.renewals.remove(&read) {
            let message = "the renewal was not confirmed by a quorum";
            renewal
                .responder
                .fail(Error::new(Code::Timeout, message).hint("try again"));
        }
    }

    pub(super) fn tell_time_left(&self, host: &Host, id: LeaseId, responder: Responder) {
        match self.leases.remaining(id, host.now()) {
            Some(left) => responder.respond_with_outcome(Some(self.lease_outcome(id, left))),
            None => responder.fail(Error::new(Code::LeaseNotFound, "the lease has no timer")),
        }
    }

    fn lease_outcome(&self, LeaseId(id): LeaseId, ttl: Duration) -> Outcome {
        let ttl_ms = millis(ttl);
        Outcome {
            revision: self.revision.0,
            index: self.group.replica.applied().0.0,
            done: Some(Done::Lease(LeaseDone { id, ttl_ms })),
            ..Outcome::default()
        }
    }
}
