//! Connections from a worker's proxy to a manager's Kafka or etcd port, for a built-in service.
//!
//! ```text
//! proxy:    "SWB", TLS with the worker's certificate, the id of the service (8 bytes)
//! manager:  one byte, if it admits the connection; then the client's own bytes follow
//! ```
//!
//! A probe is only "SWP". It gets the byte if the manager has a quorum. Neither beginning is valid
//! in Kafka's protocol, HTTP or TLS. See docs/internals/decisions/builtin-services.md.

use crate::clients::Handshake;
use crate::{AcceptPolicy, Callers, Error, Tls};
use base::types::ServiceId;
use identity::{Grants, Peer};
use rt::Stream;
use std::sync::atomic::AtomicU64;
use tokio::io::AsyncReadExt;

pub const CONNECT: [u8; 3] = *b"SWB";
pub const PROBE: [u8; 3] = *b"SWP";

#[derive(Clone)]
pub enum ProxyRequest {
    Probe,
    Connect {
        service: ServiceId,
        /// None without a certificate.
        peer: Option<Box<Peer>>,
    },
}

/// The identity of an admitted connection: a built-in service of a stack.
pub struct Tenant {
    pub service: ServiceId,
    pub service_name: String,
    /// The worker.
    pub peer: Option<Box<Peer>>,
    /// The id of a task on that worker that may use the service. It saves a search per request.
    pub last_caller: AtomicU64,
    /// For quotas, the memory budget and events.
    pub user: String,
    /// The server adds it to each name in a request, and removes it in responses.
    pub prefix: String,
    /// Only for that prefix. So a name that was not translated is refused, and never shared.
    pub grants: Grants,
}

impl Tenant {
    /// The host name that leads the tenant's clients through their proxy to one manager.
    pub fn host(&self, manager: impl std::fmt::Display) -> String {
        format!("{manager}.{}.seaworthy.internal", self.service_name)
    }
}

impl Tls {
    /// Reads the request of a connection that begins with [`CONNECT`] or [`PROBE`].
    pub(crate) async fn accept_proxy(
        &self,
        mut stream: Stream,
        allow_plaintext: bool,
    ) -> Result<(Stream, Handshake), Error> {
        let (mut first, mut request) = ([0; 3], ProxyRequest::Probe);
        stream.read_exact(&mut first).await.map_err(Error::Failed)?;
        if first == CONNECT {
            let policy = AcceptPolicy {
                callers: Callers::Anyone,
                allow_plaintext,
            };
            let accepted = self.accept(stream, policy).await?;
            stream = accepted.stream;
            if accepted.encrypted && accepted.peer.is_none() {
                return Err(Error::Failed(std::io::Error::other(
                    "the proxy has no certificate",
                )));
            }
            let service = ServiceId(stream.read_u64().await.map_err(Error::Failed)?);
            request = ProxyRequest::Connect {
                service,
                peer: accepted.peer.map(Box::new),
            };
        }
        Ok((
            stream,
            Handshake {
                proxy: Some(request),
                ..Handshake::default()
            },
        ))
    }
}
