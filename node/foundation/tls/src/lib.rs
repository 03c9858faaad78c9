//! Accepting and opening connections: the only place where a stream gets an identity.
//!
//! ```text
//! listener ─▶ Tls::accept(stream, policy) ─▶ Accepted { stream, encrypted, peer }
//! Tls::connect(stream, expected) ─▶ (stream, peer) ─▶ requests
//! ```
//!
//! TLS 1.3 only, without session resumption: each connection proves its identity, so a removed
//! node cannot come back with an old session. Streams, clock and random numbers are those of the
//! runtime interface, so the simulator runs all of this. The random numbers of a handshake are
//! drawn by `ring` from the operating system, whose call the simulator answers from the seed.
//!
//! The ports for clients of etcd and Kafka have other rules: [`clients`], with the operator's
//! [`files`].

pub mod builtin;
pub mod clients;
pub mod files;
pub mod first_bytes;
#[cfg(test)]
mod tests;
mod verified;
mod verifier;

use crate::clients::ClientRules;
use crate::first_bytes::FirstBytes;
use crate::verified::VerifiedStream;
use crate::verifier::{ClientVerifier, NodeTime, ServerVerifier};
use base::types::{NodeId, WorkerId};
use identity::certificate::Malformed;
use identity::credentials::Credentials;
use identity::key::Fingerprint;
use identity::name::Subject;
use identity::trust::{Peer, Rejection, TrustBundle, Usage, verify_by_fingerprint};
use rt::{Clock, Stream};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{AlertDescription, CertificateError, CipherSuite, ClientConfig, ServerConfig};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// Maximum time for a handshake, including the wait for the first bytes.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Tells whether the holder of a certificate was removed, or its serial number revoked. Asked for
/// each connection, so the answer comes from memory.
pub type IsRevoked = Arc<dyn Fn(&Peer) -> bool + Send + Sync>;

/// The TLS side of a node or client. Clones share their credentials.
#[derive(Clone)]
pub struct Tls(Arc<Shared>);

struct Shared {
    clock: Clock,
    provider: Arc<CryptoProvider>,
    is_revoked: IsRevoked,
    /// Names for ALPN.
    protocols: Vec<Vec<u8>>,
    current: watch::Sender<Current>,
    client_rules: watch::Sender<ClientRules>,
}

/// What new connections use.
#[derive(Clone, Default)]
struct Current {
    trust: Option<Arc<TrustBundle>>,
    certified: Option<Arc<CertifiedKey>>,
    /// The servers for [`Callers::Managers`] and [`Callers::Anyone`].
    servers: Option<(Arc<ServerConfig>, Arc<ServerConfig>)>,
}

/// Who may connect to a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    /// Managers of this cluster: the port between managers, and the port of a worker.
    Managers,
    /// Everyone; a certificate is optional. Requests are checked one by one. Workers may belong to
    /// another cluster with the same CA: the one from which this cluster was restored.
    Anyone,
}

/// The rules of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcceptPolicy {
    pub callers: Callers,
    /// Whether connections without TLS are accepted, while a cluster moves to TLS.
    pub allow_plaintext: bool,
}

/// An accepted connection.
pub struct Accepted {
    pub stream: Stream,
    pub encrypted: bool,
    /// The verified caller; none without a certificate. Its certificate may be out of date
    /// ([`TrustBundle::verify`]), and see [`Callers::Anyone`].
    pub peer: Option<Peer>,
}

/// Whom a client wants to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    Manager(NodeId),
    /// Any manager of the cluster, or of one that was restored from it.
    AnyManager,
    Worker(WorkerId),
    /// Any manager of the cluster with this CA, for a node that has only a join token. The
    /// caller shows no certificate.
    Ca(Fingerprint),
}

/// A connection that did not come about.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster has no CA yet, or this node no certificate.
    #[error("this node has no certificate yet")]
    NotReady,
    #[error("no TLS handshake within {HANDSHAKE_TIMEOUT:?}")]
    Timeout,
    #[error("the peer does not use TLS")]
    Plaintext,
    /// This side refuses the other.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The other side refuses this one.
    #[error(transparent)]
    Refused(Refused),
    #[error("TLS handshake failed: {0}")]
    Failed(io::Error),
}

/// Why the other side refuses this node's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error("the peer reports that this node was removed, or its certificate revoked")]
    Revoked,
    #[error("the peer reports that this certificate has expired")]
    Expired,
    #[error("the peer does not trust the CA of this certificate")]
    UnknownCa,
    #[error("the peer requires a certificate")]
    CertificateRequired,
    #[error("the peer rejected this certificate")]
    Other,
}

/// The cryptography of all TLS connections: the default of the process, or else that of ring.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but deny.toml bans the alternative, aws-lc"
)]
pub fn crypto_provider() -> CryptoProvider {
    let installed = CryptoProvider::get_default().map(|provider| CryptoProvider::clone(provider));
    installed.unwrap_or_else(rustls::crypto::ring::default_provider)
}

/// Makes [`crypto_provider`] the default of the process, which HTTP clients require. Idempotent.
pub fn install_crypto_provider() {
    // An error means that it is installed already.
    drop(crypto_provider().install_default());
}

impl Tls {
    /// Without credentials: accepts and opens nothing until [`Tls::install`].
    pub fn new(clock: Clock, is_revoked: IsRevoked) -> Self {
        Self::with_protocols(clock, is_revoked, Vec::new())
    }

    /// As [`Tls::new`], for a server that announces `protocols` with ALPN. It also accepts callers
    /// that offer none.
    pub fn with_protocols(clock: Clock, is_revoked: IsRevoked, protocols: Vec<Vec<u8>>) -> Self {
        let mut provider = crypto_provider();
        // AES-128 is faster than AES-256, and as strong as the P-256 keys of the certificates.
        provider
            .cipher_suites
            .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
        Tls(Arc::new(Shared {
            clock,
            provider: Arc::new(provider),
            protocols,
            is_revoked,
            current: watch::Sender::default(),
            client_rules: watch::Sender::default(),
        }))
    }

    /// Uses these credentials for all further connections. Open ones end if these credentials
    /// do not trust the CA of the peer.
    pub fn install(&self, credentials: &Credentials) -> Result<(), Malformed> {
        let malformed = |error: rustls::Error| Malformed(error.to_string());
        let trust = Arc::new(credentials.trust().clone());
        let own = std::iter::once(credentials.certificate());
        let chain = own
            .chain(trust.chain())
            .map(|certificate| certificate.der().to_vec().into());
        let der = credentials.key().to_der();
        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(der.as_slice()));
        let provider = &self.0.provider;
        let key = provider.key_provider.load_private_key(key.clone_key());
        let certified = CertifiedKey::new(chain.collect(), key.map_err(malformed)?);
        let certified = Arc::new(certified);
        let server = |callers| self.server(&trust, &certified, callers).map_err(malformed);
        let servers = (server(Callers::Managers)?, server(Callers::Anyone)?);
        self.0.current.send_replace(Current {
            trust: Some(Arc::clone(&trust)),
            certified: Some(certified),
            servers: Some(servers),
        });
        Ok(())
    }

    /// Whether this side has a certificate, so that others can verify it.
    pub fn has_certificate(&self) -> bool {
        self.0.current.borrow().certified.is_some()
    }

    /// Accepts a connection. Its first bytes tell whether it uses TLS.
    pub async fn accept(&self, stream: Stream, policy: AcceptPolicy) -> Result<Accepted, Error> {
        let accepting = self.accept_in_time(stream, policy);
        let done = self.0.clock.timeout(HANDSHAKE_TIMEOUT, accepting).await;
        done.map_err(|_| Error::Timeout)?
    }

    async fn accept_in_time(
        &self,
        stream: Stream,
        policy: AcceptPolicy,
    ) -> Result<Accepted, Error> {
        let stream = FirstBytes::read(stream).await.map_err(Error::Failed)?;
        if !stream.is_tls() {
            return if policy.allow_plaintext {
                Ok(Accepted {
                    stream: Box::new(stream),
                    encrypted: false,
                    peer: None,
                })
            } else {
                Err(Error::Plaintext)
            };
        }
        let mut current = self.0.current.subscribe();
        let servers = current.borrow_and_update().servers.clone();
        let (managers, anyone) = servers.ok_or(Error::NotReady)?;
        let server = match policy.callers {
            Callers::Managers => managers,
            Callers::Anyone => anyone,
        };
        let stream = TlsAcceptor::from(server)
            .accept(stream)
            .await
            .map_err(explain)?;
        let chain = stream.get_ref().1.peer_certificates();
        let Some((first, others)) = chain.and_then(<[_]>::split_first) else {
            return Ok(Accepted {
                stream: Box::new(stream),
                encrypted: true,
                peer: None,
            });
        };
        let peer = Peer::of(first)?;
        let (first, others, clock) = (first.clone(), others.to_vec(), self.0.clock.clone());
        let verify = move |trust: &TrustBundle| {
            let checked = policy
                .callers
                .check(trust, &first, &others, clock.wall_ms());
            checked.map(drop)
        };
        let stream = VerifiedStream::new(Box::new(stream), current, verify);
        Ok(Accepted {
            stream: Box::new(stream),
            encrypted: true,
            peer: Some(peer),
        })
    }

    /// Opens TLS on a connection, and verifies that the other side is whom the caller expects.
    ///
    /// In TLS 1.3 the client is done before the server has seen its certificate. If the server then
    /// refuses it, the first read fails; [`refused`] tells why.
    pub async fn connect(
        &self,
        stream: Stream,
        expected: Expected,
    ) -> Result<(Stream, Peer), Error> {
        let mut changes = self.0.current.subscribe();
        let current = changes.borrow_and_update().clone();
        let verifier = ServerVerifier {
            trust: match expected {
                Expected::Ca(_) => None,
                _ => Some(current.trust.ok_or(Error::NotReady)?),
            },
            expected,
            is_revoked: Arc::clone(&self.0.is_revoked),
            provider: Arc::clone(&self.0.provider),
        };
        let config = ClientConfig::builder_with_details(
            Arc::clone(&self.0.provider),
            Arc::new(NodeTime(self.0.clock.clone())),
        );
        let config = config
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let is_known = !matches!(expected, Expected::Ca(_));
        let mut config = match current.certified.filter(|_| is_known) {
            Some(certified) => {
                config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))
            }
            None => config.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        config.enable_sni = false;
        // The verifier checks the identity; this name is neither sent nor checked.
        let name = ServerName::try_from("seaworthy").expect("a valid name");
        let connecting = TlsConnector::from(Arc::new(config)).connect(name, stream);
        let connected = self.0.clock.timeout(HANDSHAKE_TIMEOUT, connecting).await;
        let stream = connected.map_err(|_| Error::Timeout)?.map_err(explain)?;
        let chain = stream.get_ref().1.peer_certificates();
        let chain = chain.and_then(<[_]>::split_first);
        let (first, others) = chain.ok_or(Error::NotReady)?;
        let peer = Peer::of(first)?;
        let (first, others, clock) = (first.clone(), others.to_vec(), self.0.clock.clone());
        let verify = move |trust: &TrustBundle| {
            let checked = expected.check(Some(trust), &first, &others, clock.wall_ms());
            checked.map(drop)
        };
        let stream = VerifiedStream::new(Box::new(stream), changes, verify);
        Ok((Box::new(stream), peer))
    }

    /// Whether a caller is still accepted: connections outlive removals.
    pub fn is_revoked(&self, peer: &Peer) -> bool {
        (self.0.is_revoked)(peer)
    }

    fn server(
        &self,
        trust: &Arc<TrustBundle>,
        certified: &Arc<CertifiedKey>,
        callers: Callers,
    ) -> Result<Arc<ServerConfig>, rustls::Error> {
        let hints = trust.roots().map(|root| root.subject_der().to_vec().into());
        let verifier = ClientVerifier {
            trust: Arc::clone(trust),
            callers,
            is_revoked: Arc::clone(&self.0.is_revoked),
            provider: Arc::clone(&self.0.provider),
            hints: hints.collect(),
        };
        let config = ServerConfig::builder_with_details(
            Arc::clone(&self.0.provider),
            Arc::new(NodeTime(self.0.clock.clone())),
        );
        let mut config = config
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(certified))));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.alpn_protocols.clone_from(&self.0.protocols);
        Ok(Arc::new(config))
    }
}

impl Callers {
    /// Verifies a caller's certificate. Pure. Revocation is checked separately.
    pub fn check(
        self,
        trust: &TrustBundle,
        certificate: &[u8],
        others: &[CertificateDer<'_>],
        now_ms: u64,
    ) -> Result<Peer, Rejection> {
        let peer = trust.verify_restored(certificate, others, Usage::Client, now_ms)?;
        let actual = &peer.identity.subject;
        if !matches!(actual, Subject::Worker(_)) {
            trust.check_cluster(&peer)?;
        }
        if self == Callers::Managers && !matches!(actual, Subject::Manager(_)) {
            return Err(Rejection::Unexpected {
                expected: "a manager".to_owned(),
                actual: actual.clone(),
            });
        }
        Ok(peer)
    }
}

impl Expected {
    /// Verifies a server's certificate. Pure. Revocation is checked separately.
    pub fn check(
        self,
        trust: Option<&TrustBundle>,
        certificate: &[u8],
        others: &[CertificateDer<'_>],
        now_ms: u64,
    ) -> Result<Peer, Rejection> {
        let peer = match (self, trust) {
            (Expected::Ca(authority), _) => {
                verify_by_fingerprint(authority, certificate, others, now_ms)?
            }
            (Expected::AnyManager, Some(trust)) => {
                trust.verify_restored(certificate, others, Usage::Server, now_ms)?
            }
            (_, Some(trust)) => trust.verify(certificate, others, Usage::Server, now_ms)?,
            (_, None) => return Err(Rejection::UnknownCa),
        };
        let actual = &peer.identity.subject;
        let is_expected = match self {
            Expected::Manager(id) => *actual == Subject::Manager(id),
            Expected::Worker(id) => *actual == Subject::Worker(id),
            Expected::AnyManager | Expected::Ca(_) => matches!(actual, Subject::Manager(_)),
        };
        if !is_expected {
            return Err(Rejection::Unexpected {
                expected: self.to_string(),
                actual: actual.clone(),
            });
        }
        Ok(peer)
    }
}

impl std::fmt::Display for Expected {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Expected::Manager(id) => Subject::Manager(*id).fmt(out),
            Expected::Worker(id) => Subject::Worker(*id).fmt(out),
            Expected::AnyManager | Expected::Ca(_) => out.write_str("a manager"),
        }
    }
}

/// Why the other side ended the connection, if it refused this side's certificate. For errors of
/// reads and writes.
pub fn refused(error: &io::Error) -> Option<Refused> {
    let tls = error.get_ref()?.downcast_ref::<rustls::Error>()?;
    let rustls::Error::AlertReceived(alert) = tls else {
        return None;
    };
    match alert {
        AlertDescription::CertificateRevoked => Some(Refused::Revoked),
        AlertDescription::CertificateExpired => Some(Refused::Expired),
        AlertDescription::UnknownCA => Some(Refused::UnknownCa),
        AlertDescription::CertificateRequired => Some(Refused::CertificateRequired),
        AlertDescription::CertificateUnknown
        | AlertDescription::BadCertificate
        | AlertDescription::AccessDenied => Some(Refused::Other),
        _ => None,
    }
}

fn explain(error: io::Error) -> Error {
    if let Some(refused) = refused(&error) {
        return Error::Refused(refused);
    }
    let tls = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        Some(rustls::Error::InvalidCertificate(reason)) => match from_rustls(reason) {
            Some(rejection) => Error::Rejected(rejection),
            None => Error::Failed(error),
        },
        Some(rustls::Error::InvalidMessage(_)) => Error::Plaintext,
        _ => Error::Failed(error),
    }
}

/// The reverse of `verifier::to_rustls`.
fn from_rustls(error: &CertificateError) -> Option<Rejection> {
    match error {
        CertificateError::Other(other) => other.0.downcast_ref::<Rejection>().cloned(),
        CertificateError::Revoked => Some(Rejection::Revoked),
        CertificateError::Expired => Some(Rejection::Expired),
        CertificateError::NotValidYet => Some(Rejection::NotYetValid),
        CertificateError::UnknownIssuer => Some(Rejection::UnknownCa),
        _ => None,
    }
}
