//! TLS between managers: what a caller must prove, and when connections without TLS are refused.
//!
//! ```text
//! auth        a manager connects                         and accepts
//! off, warn   with TLS if both have certificates         everything
//! required    with TLS                                   members with their certificate, probes
//! ```
//!
//! A joining node has no certificate, but a token that names the cluster's CA. It verifies
//! the manager, sends the token, and gets its certificate with the answer ([`Issuer`]).

use crate::wire::{Join, Reason, Reject};
use base::error::{Code, Error as ClientError};
use base::types::{NodeId, WorkerId};
use identity::{Peer, Subject};
use rt::Stream;
use rt::net::BoxFuture;
use std::sync::Arc;

use tls::{AcceptPolicy, Callers, Error, Expected, Tls};
use tokio::sync::watch;

/// Issues certificates for nodes that join.
pub trait Issuer: Send + Sync {
    /// Checks the token of a node that was admitted as `id`, and issues its certificate. Returns it
    /// with the CAs of the cluster, in PEM.
    fn issue(&self, join: Join, id: NodeId) -> BoxFuture<'static, Result<String, ClientError>>;
}

/// The issuer of a node that nobody joins.
pub struct RejectJoins;

impl Issuer for RejectJoins {
    fn issue(&self, _: Join, _: NodeId) -> BoxFuture<'static, Result<String, ClientError>> {
        let error = ClientError::new(Code::Forbidden, "this node is not a manager");
        Box::pin(std::future::ready(Err(error)))
    }
}

/// What the transport needs for TLS.
#[derive(Clone)]
pub struct Security {
    pub tls: Tls,
    /// Whether members need certificates; none until the applied state says so.
    pub requires_certificates: watch::Receiver<Option<bool>>,
    pub issuer: Arc<dyn Issuer>,
}

/// An accepted connection.
pub(super) struct AcceptedPeer {
    pub(super) stream: Stream,
    pub(super) caller: Caller,
}

/// What is known about a caller before its first frame.
pub(super) struct Caller {
    encrypted: bool,
    /// The holder of the caller's certificate.
    peer: Option<Peer>,
}

impl Security {
    /// Whether members need certificates. A node that has one, but no state yet that says so,
    /// requires them: it joins, or has just been started.
    fn is_required(&self) -> bool {
        let is_required = *self.requires_certificates.borrow();
        is_required.unwrap_or_else(|| self.tls.has_certificate())
    }

    /// Whether this node can verify `to`.
    pub(super) fn can_verify(&self, to: Expected) -> bool {
        matches!(to, Expected::Ca(_)) || self.tls.has_certificate()
    }

    /// Whether a connection to `to` may do without TLS. A join token is never sent without.
    pub(super) fn allows_plaintext(&self, to: Expected) -> bool {
        !matches!(to, Expected::Ca(_)) && !self.is_required()
    }

    pub(super) async fn accept(&self, stream: Stream) -> Result<AcceptedPeer, Error> {
        let policy = AcceptPolicy {
            callers: Callers::Anyone, // What a caller must prove depends on its first frame.
            allow_plaintext: true,
        };
        let accepted = self.tls.accept(stream, policy).await?;
        Ok(AcceptedPeer {
            stream: accepted.stream,
            caller: Caller {
                encrypted: accepted.encrypted,
                peer: accepted.peer,
            },
        })
    }

    /// Checks that a caller is the member `id`, if it has a certificate or needs one. A storage
    /// process has that of its `worker`.
    pub(super) fn check_member(
        &self,
        caller: &Caller,
        id: NodeId,
        worker: Option<WorkerId>,
    ) -> Result<(), Reject> {
        let refuse = |text: String| Err(Reject::new(Reason::NotProven, text));
        let subject = worker.map_or(Subject::Manager(id), Subject::Worker);
        match &caller.peer {
            Some(peer) if peer.identity.subject == subject => Ok(()),
            None if !self.is_required() => Ok(()),
            _ if worker.is_some() => refuse(format!(
                "storage process {id} did not present the certificate of {subject}"
            )),
            Some(peer) => refuse(format!(
                "the peer claims to be manager {id}, but has the certificate of {}",
                peer.identity.subject
            )),
            None => refuse(format!(
                "manager {id} presented no certificate, but this cluster requires one: remove the \
                 member, then let it join again with an empty data directory and a new manager \
                 token"
            )),
        }
    }

    /// Checks whether a node may send its join token on this connection.
    pub(super) fn check_join(&self, caller: &Caller) -> Result<(), Reject> {
        if caller.encrypted || !self.is_required() {
            return Ok(());
        }
        let text = "this cluster requires TLS: join with a new token from `seaworthy cluster \
            token create --role manager`";
        Err(Reject::new(Reason::NotProven, text))
    }

    /// Resolves when this connection is not accepted any more: it has no TLS, and auth becomes
    /// `required`.
    pub(super) async fn until_refused(&self, caller: &Caller) {
        let mut setting = self.requires_certificates.clone();
        let required = setting.wait_for(|is_required| *is_required == Some(true));
        let is_over = caller.peer.is_none() && required.await.is_ok();
        if !is_over {
            std::future::pending::<()>().await;
        }
    }
}

/// Whether one side has refused the certificate of the other, unlike a connection that simply
/// failed, or a node without a certificate.
pub(super) fn is_refusal(error: &Error) -> bool {
    match error {
        Error::Rejected(_) | Error::Refused(_) => true,
        Error::NotReady | Error::Timeout | Error::Plaintext | Error::Failed(_) => false,
    }
}
