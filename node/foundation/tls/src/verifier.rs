//! Connects the rules of [`identity::trust`] to rustls, which calls them during a handshake.

use crate::{Callers, Expected, IsRevoked};
use identity::trust::{Rejection, TrustBundle};
use rt::Clock;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::time_provider::TimeProvider;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, OtherError, SignatureScheme,
};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The node's wall clock.
pub(super) struct NodeTime(pub(super) Clock);

/// Verifies the certificates of callers.
pub(super) struct ClientVerifier {
    pub(super) trust: Arc<TrustBundle>,
    pub(super) callers: Callers,
    pub(super) is_revoked: IsRevoked,
    pub(super) provider: Arc<CryptoProvider>,
    /// Names of the CAs: browsers offer only certificates of these.
    pub(super) hints: Vec<DistinguishedName>,
}

/// Verifies the certificate of the server for one connection.
pub(super) struct ServerVerifier {
    /// None for a node that knows only a fingerprint.
    pub(super) trust: Option<Arc<TrustBundle>>,
    pub(super) expected: Expected,
    pub(super) is_revoked: IsRevoked,
    pub(super) provider: Arc<CryptoProvider>,
}

impl TimeProvider for NodeTime {
    fn current_time(&self) -> Option<UnixTime> {
        let now = Duration::from_millis(self.0.wall_ms());
        Some(UnixTime::since_unix_epoch(now))
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.callers == Callers::Managers
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let checked = self
            .callers
            .check(&self.trust, certificate, others, ms(now));
        let peer = checked.map_err(to_rustls)?;
        if (self.is_revoked)(&peer) {
            return Err(to_rustls(Rejection::Revoked));
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(only_tls13())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let trust = self.trust.as_deref();
        let checked = self.expected.check(trust, certificate, others, ms(now));
        if (self.is_revoked)(&checked.map_err(to_rustls)?) {
            return Err(to_rustls(Rejection::Revoked));
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(only_tls13())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

/// Never happens: neither side offers TLS 1.2.
fn only_tls13() -> rustls::Error {
    rustls::Error::General("TLS 1.2 is not supported".to_owned())
}

fn ms(time: UnixTime) -> u64 {
    time.as_secs().saturating_mul(1000)
}

/// rustls chooses the alert that the other side receives by the kind of error. `Other` keeps the
/// details for this side's log.
pub(super) fn to_rustls(rejection: Rejection) -> rustls::Error {
    rustls::Error::InvalidCertificate(match rejection {
        Rejection::Revoked => CertificateError::Revoked,
        Rejection::Expired => CertificateError::Expired,
        Rejection::NotYetValid => CertificateError::NotValidYet,
        Rejection::UnknownCa => CertificateError::UnknownIssuer,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}

impl fmt::Debug for NodeTime {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("NodeTime")
    }
}

impl fmt::Debug for ClientVerifier {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "ClientVerifier({:?})", self.callers)
    }
}

impl fmt::Debug for ServerVerifier {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "ServerVerifier({:?})", self.expected)
    }
}
