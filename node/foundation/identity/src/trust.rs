//! What a node or person trusts: the CA of the cluster and, during a rotation, the previous
//! one. Verifies the certificates of peers. Pure.

use crate::certificate::{Certificate, Malformed, Serial};
use crate::credentials::pem;
use crate::key::Fingerprint;
use crate::name::{Identity, Subject};
use base::types::ClusterId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::SignatureScheme;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use webpki::{EndEntityCert, KeyUsage};

/// Maximum number of certificates that a peer may send with its own.
const CHAIN_MAX: usize = 8;
/// Covers five rotations, and leaves room in the chain for two roots.
pub(super) const HISTORY_MAX: usize = CHAIN_MAX - 2;
/// Starts a line with a certificate of the history. Other programs would trust a PEM section.
pub(super) const HISTORY_PREFIX: &str = "history: ";

/// The CAs of a cluster. Public; every node and person has a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustBundle {
    pub cluster: ClusterId,
    /// The CA that issues certificates.
    pub root: Certificate,
    /// The one before, while a rotation is unfinished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Certificate>,
    /// The current CA's key, certified by the previous CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cross_signed: Option<Certificate>,
    /// The path from the current CA back to earlier ones: each CA, signed by its predecessor. It is
    /// sent in handshakes, so that clients with an old CA file can verify this side. It is never
    /// trusted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<Certificate>,
}

/// The verified holder of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub identity: Identity,
    pub certificate: Certificate,
}

/// The side of a connection on which a certificate is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    Server,
    Client,
}

/// Why the certificate of a peer is not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("the peer has no usable certificate: {0}")]
    Malformed(String),
    #[error(
        "the peer's certificate was not issued by this cluster's CA; set SEAWORTHY_AUTHORITY to \
         what `api-key admin` prints on a manager; a node that missed `cluster rotate-keys` needs \
         a new join token"
    )]
    UnknownCa,
    #[error("the peer belongs to another cluster, {0}")]
    OtherCluster(ClusterId),
    #[error("the peer's certificate has expired")]
    Expired,
    #[error("the peer's certificate is not valid yet; check the clocks")]
    NotYetValid,
    #[error("the peer was removed, or its certificate revoked")]
    Revoked,
    #[error("the peer is {actual}, not {expected}")]
    Unexpected { expected: String, actual: Subject },
}

impl Peer {
    /// The holder of a certificate whose signature has been verified.
    pub fn of(certificate: &[u8]) -> Result<Self, Rejection> {
        let malformed = |reason: String| Rejection::Malformed(reason);
        let certificate = Certificate::from_der(certificate);
        let certificate = certificate.map_err(|error| malformed(error.to_string()))?;
        let identity = certificate.identity().filter(|_| !certificate.is_ca());
        let identity =
            identity.ok_or_else(|| malformed("it does not identify a node or user".to_owned()))?;
        Ok(Peer {
            identity: identity.clone(),
            certificate,
        })
    }

    /// Whether the certificate is valid at `now_ms`.
    pub fn is_current(&self, now_ms: u64) -> bool {
        self.check_time(now_ms).is_ok()
    }

    /// Checks the validity at `now_ms`. An open connection outlives the certificate, so servers
    /// check this with each request.
    pub fn check_time(&self, now_ms: u64) -> Result<(), Rejection> {
        if now_ms < self.certificate.valid_from_ms() {
            return Err(Rejection::NotYetValid);
        }
        if now_ms > self.certificate.valid_until_ms() {
            return Err(Rejection::Expired);
        }
        Ok(())
    }

    /// As [`Peer::check_time`], but accepts a certificate that is not valid yet: the clock of a
    /// machine may start in 1970. Nobody gains anything with such a certificate.
    pub fn check_expiry(&self, now_ms: u64) -> Result<(), Rejection> {
        match self.check_time(now_ms) {
            Err(Rejection::NotYetValid) => Ok(()),
            checked => checked,
        }
    }

    pub fn serial(&self) -> &Serial {
        self.certificate.serial()
    }
}

impl TrustBundle {
    /// Differs between bundles with different roots.
    pub fn version(&self) -> String {
        let roots = self.roots().map(|root| root.fingerprint().to_string());
        roots.collect::<Vec<_>>().join("+")
    }

    /// The trusted roots, the current one first.
    pub fn roots(&self) -> impl Iterator<Item = &Certificate> {
        std::iter::once(&self.root).chain(&self.previous)
    }

    /// Reads the certificates of [`TrustBundle::to_pem`], in any order but that of the roots.
    pub fn from_certificates(
        cluster: ClusterId,
        certificates: Vec<Certificate>,
    ) -> Result<Self, Malformed> {
        let (roots, others): (Vec<_>, Vec<_>) =
            certificates.into_iter().partition(Certificate::is_root);
        let mut roots = roots.into_iter();
        let root = roots.next();
        let root = root.ok_or_else(|| Malformed("no CA certificate".to_owned()))?;
        let cross_signed = others.into_iter().find(Certificate::is_ca);
        Ok(TrustBundle {
            cluster,
            root,
            previous: roots.next(),
            cross_signed,
            history: Vec::new(),
        })
    }

    /// The certificates of the CAs, for files and for clients such as `curl`.
    pub fn to_pem(&self) -> String {
        let trusted = self.cross_signed.iter().chain(self.roots());
        let sections = trusted.map(|certificate| pem("CERTIFICATE", certificate.der()));
        let line =
            |link: &Certificate| format!("{HISTORY_PREFIX}{}\n", STANDARD.encode(link.der()));
        self.history.iter().map(line).chain(sections).collect()
    }

    /// The roots alone, as the CA file of a client that uses OpenSSL.
    pub fn roots_to_pem(&self) -> String {
        let roots = self.roots();
        roots.map(|root| pem("CERTIFICATE", root.der())).collect()
    }

    /// What a server or client sends after its own certificate: whatever a peer with an older or
    /// newer bundle needs, and the roots for nodes that know only a fingerprint. The cross-signed
    /// certificate comes before the root with the same name, because OpenSSL tries only the first.
    pub fn chain(&self) -> impl Iterator<Item = &Certificate> {
        let trusted = self.cross_signed.iter().chain(self.roots());
        let others = trusted.filter(|certificate| !self.history.contains(certificate));
        self.history.iter().chain(others)
    }

    /// Whether `certificate` names the current CA as its issuer. If not, it must be renewed
    /// before the rotation ends.
    pub fn is_current_issuer(&self, certificate: &Certificate) -> bool {
        certificate.claims_issuer(&self.root)
    }

    /// Verifies the certificate that a peer sent, with the others that it sent.
    ///
    /// Certificates of people must be valid at `now_ms`. Those of nodes may be out of date, in both
    /// directions: a node whose clock starts in 1970, and a cluster that was switched off for a
    /// year, must reach each other to recover. So a caller that does more than Raft and renewal
    /// also calls [`Peer::check_time`].
    pub fn verify(
        &self,
        certificate: &[u8],
        others: &[CertificateDer<'_>],
        usage: Usage,
        now_ms: u64,
    ) -> Result<Peer, Rejection> {
        let peer = self.verify_restored(certificate, others, usage, now_ms)?;
        self.check_cluster(&peer)?;
        Ok(peer)
    }

    /// As [`TrustBundle::verify`], but also accepts the certificates of another cluster with the
    /// same CA: a cluster that is restored from a backup gets a new id. So the caller checks
    /// the cluster.
    pub fn verify_restored(
        &self,
        certificate: &[u8],
        others: &[CertificateDer<'_>],
        usage: Usage,
        now_ms: u64,
    ) -> Result<Peer, Rejection> {
        verify_chain(self.roots(), certificate, others, usage, now_ms)
    }

    pub fn check_cluster(&self, peer: &Peer) -> Result<(), Rejection> {
        if peer.identity.cluster != self.cluster {
            return Err(Rejection::OtherCluster(peer.identity.cluster));
        }
        Ok(())
    }
}

/// Verifies a server's certificate for a node that knows only the fingerprint of the cluster's
/// CA, from its join token. The server sends the CA's certificate along.
pub fn verify_by_fingerprint(
    authority: Fingerprint,
    certificate: &[u8],
    others: &[CertificateDer<'_>],
    now_ms: u64,
) -> Result<Peer, Rejection> {
    let parsed = others.iter().take(CHAIN_MAX);
    let parsed = parsed.filter_map(|other| Certificate::from_der(other).ok());
    let root = parsed.into_iter().find(|other| {
        // The fingerprint covers the key, so any certificate of this key will do.
        other.is_ca() && other.fingerprint() == authority
    });
    let root = root.ok_or(Rejection::UnknownCa)?;
    verify_chain(
        std::iter::once(&root),
        certificate,
        others,
        Usage::Server,
        now_ms,
    )
}

fn verify_chain<'a>(
    roots: impl Iterator<Item = &'a Certificate>,
    certificate: &[u8],
    others: &[CertificateDer<'_>],
    usage: Usage,
    now_ms: u64,
) -> Result<Peer, Rejection> {
    let malformed = |reason: &dyn std::fmt::Display| Rejection::Malformed(reason.to_string());
    if others.len() > CHAIN_MAX {
        return Err(malformed(&"it sent too many certificates"));
    }
    let peer = Peer::of(certificate)?;
    // The signatures are verified at a time at which the certificate is valid, and the time itself
    // is checked afterwards.
    let (from, until) = (
        peer.certificate.valid_from_ms(),
        peer.certificate.valid_until_ms(),
    );
    let moment = now_ms.clamp(from, until.max(from));
    let roots: Vec<CertificateDer<'_>> = roots.map(|root| root.der().into()).collect();
    let anchors: Result<Vec<TrustAnchor<'_>>, _> =
        roots.iter().map(webpki::anchor_from_trusted_cert).collect();
    let anchors = anchors.map_err(|error| malformed(&error))?;
    let der = CertificateDer::from(certificate);
    let end = EndEntityCert::try_from(&der).map_err(|error| malformed(&error))?;
    let usage = match usage {
        Usage::Server => KeyUsage::server_auth(),
        Usage::Client => KeyUsage::client_auth(),
    };
    let time = UnixTime::since_unix_epoch(Duration::from_millis(moment));
    let algorithms = &[signature_algorithm()];
    end.verify_for_usage(algorithms, &anchors, others, time, usage, None, None)
        .map_err(|error| match error {
            webpki::Error::UnknownIssuer => Rejection::UnknownCa,
            // A certificate that names our CA, but has another's signature.
            webpki::Error::InvalidSignatureForPublicKey => Rejection::UnknownCa,
            other => malformed(&other),
        })?;
    if !peer.identity.subject.is_node() {
        peer.check_time(now_ms)?;
    }
    Ok(peer)
}

/// ECDSA with P-256 and SHA-256, as the process's TLS provider implements it, if one is installed.
fn signature_algorithm() -> &'static dyn SignatureVerificationAlgorithm {
    let installed = CryptoProvider::get_default().and_then(|provider| {
        let mapping = provider.signature_verification_algorithms.mapping;
        let (_, algorithms) = mapping
            .iter()
            .find(|(scheme, _)| *scheme == SignatureScheme::ECDSA_NISTP256_SHA256)?;
        // The first one has the curve of the scheme's name, as TLS 1.3 requires.
        algorithms.first().copied()
    });
    installed.unwrap_or(webpki::ring::ECDSA_P256_SHA256)
}
