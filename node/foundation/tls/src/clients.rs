//! TLS on the ports for other people's programs: the clients of etcd and Kafka.
//!
//! Unlike nodes, they may use TLS 1.2 and RSA, and certificates of the operator's own CA.
//! That CA is trusted only here, so it can never make a node.

use crate::builtin::{ProxyRequest, Tenant};
use crate::first_bytes::FirstBytes;
use crate::verified::VerifiedStream;
use crate::verifier::{NodeTime, to_rustls};
use crate::{Callers, Error, Tls, explain};
use base::config::TlsRequirement;
use base::map::PersistentMap;
use base::sync::lock;
use identity::api_key::SecretId;
use identity::{ApiKey, Certificate, Peer, Rejection, UserName};
use rt::Stream;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};
use tokio_rustls::TlsAcceptor;

/// The operator's settings, with the contents of their files.
#[derive(Clone, Default)]
pub(crate) struct ClientRules {
    pub(crate) requirement: TlsRequirement,
    /// Shown instead of the certificate of the cluster's CA.
    pub(crate) certified: Option<Arc<CertifiedKey>>,
    /// Trusted besides the cluster's CA.
    pub(crate) authorities: Option<Arc<dyn ClientCertVerifier>>,
}

/// What the handshake has shown. The default is plain text.
#[derive(Clone, Default)]
pub struct Handshake {
    pub is_encrypted: bool,
    pub certificate: Option<Arc<ClientCertificate>>,
    /// The caller claims to be a worker's proxy. The server must admit it, or close the connection.
    pub proxy: Option<ProxyRequest>,
    /// Set by the server when it has admitted a proxy.
    pub tenant: Option<Arc<Tenant>>,
}

/// A verified certificate. Its connection ends when it expires, or its CA is not trusted any
/// more: the client then connects with its renewed one.
pub enum ClientCertificate {
    /// From `seaworthy api-key certificate`: it names one secret of an API key.
    Cluster(Peer),
    /// From the operator's CA: its common name is the user of an API key.
    External {
        name: String,
        /// The key that was found last, so that a request need not search all of them.
        key_id: Mutex<String>,
    },
}

impl ClientCertificate {
    /// The API key whose permissions the holder has. Of several keys of one user, the oldest valid
    /// one counts, so a new key cannot change what a certificate may do.
    pub fn key<'k>(
        &self,
        keys: &'k PersistentMap<String, ApiKey>,
        now_ms: u64,
    ) -> Option<&'k ApiKey> {
        match self {
            ClientCertificate::Cluster(peer) => {
                let secret = SecretId::of(&peer.identity.subject)?;
                let key = keys.get(secret.key_id())?;
                key.check_secret_id(&secret, now_ms).ok().map(|()| key)
            }
            ClientCertificate::External { name, key_id } => {
                let fits =
                    |key: &&ApiKey| key.user.as_str() == name && !key.is_expired_or_revoked(now_ms);
                let mut key_id = lock(key_id);
                let oldest = || keys.values().filter(fits).min_by_key(|key| key.created_ms);
                let key = keys.get(&*key_id).filter(fits).or_else(oldest)?;
                key_id.clone_from(&key.id);
                Some(key)
            }
        }
    }

    /// The reason for a refusal, if there is no such key.
    pub fn refusal(&self) -> String {
        match self {
            ClientCertificate::Cluster(_) => {
                "the client certificate or its API key has expired or was revoked".to_owned()
            }
            ClientCertificate::External { name, .. } => match name.parse::<UserName>() {
                Ok(_) => format!(
                    "no valid API key has the user {name:?}, the common name of the client certificate: create one with `seaworthy api-key create`"
                ),
                Err(why) => format!("issue a client certificate with another common name: {why}"),
            },
        }
    }
}

impl Tls {
    /// Accepts the connection of a client. `protocols` are those for ALPN, the preferred one first.
    /// The caller limits the time: some clients connect long before they send.
    pub async fn accept_client(
        &self,
        stream: Stream,
        protocols: &[&[u8]],
    ) -> Result<(Stream, Handshake), Error> {
        let stream = FirstBytes::read(stream).await.map_err(Error::Failed)?;
        let rules = self.0.client_rules.borrow().clone();
        if stream.is_proxy() {
            let allow_plaintext = rules.requirement == TlsRequirement::Nothing;
            return Box::pin(self.accept_proxy(Box::new(stream), allow_plaintext)).await;
        }
        if !stream.is_tls() {
            return match rules.requirement {
                TlsRequirement::Nothing => Ok((Box::new(stream), Handshake::default())),
                TlsRequirement::Tls | TlsRequirement::Certificate => Err(Error::Plaintext),
            };
        }
        let acceptor = TlsAcceptor::from(Arc::new(self.server_for_clients(rules, protocols)?));
        let stream = acceptor.accept(stream).await.map_err(explain)?;
        let mut handshake = Handshake {
            is_encrypted: true,
            ..Handshake::default()
        };
        let chain = stream.get_ref().1.peer_certificates();
        let Some((first, others)) = chain.and_then(<[_]>::split_first) else {
            return Ok((Box::new(stream), handshake));
        };
        let (first, others, tls) = (first.clone(), others.to_vec(), self.clone());
        let (mut current, mut rules) =
            (self.0.current.subscribe(), self.0.client_rules.subscribe());
        let verified = self.verify_client(&first, &others);
        let (certificate, until_ms) = verified.map_err(|error| explain(io::Error::other(error)))?;
        handshake.certificate = Some(Arc::new(certificate));
        let verify = move || {
            if tls.0.clock.wall_ms() > until_ms {
                return Err(Rejection::Expired);
            }
            let has_new_trust = current.borrow_and_update().has_changed();
            let has_new_rules = rules.borrow_and_update().has_changed();
            if (has_new_trust || has_new_rules) && tls.verify_client(&first, &others).is_err() {
                return Err(Rejection::UnknownCa);
            }
            Ok(())
        };
        let stream = VerifiedStream::with_check(Box::new(stream), Box::new(verify));
        Ok((Box::new(stream), handshake))
    }

    fn server_for_clients(
        &self,
        rules: ClientRules,
        protocols: &[&[u8]],
    ) -> Result<ServerConfig, Error> {
        let current = self.0.current.borrow().clone();
        let certified = rules
            .certified
            .or(current.certified)
            .ok_or(Error::NotReady)?;
        let roots = current.trust.iter().flat_map(|trust| trust.roots());
        let mut hints: Vec<_> = roots
            .map(|root| root.subject_der().to_vec().into())
            .collect();
        if let Some(authorities) = &rules.authorities {
            hints.extend_from_slice(authorities.root_hint_subjects());
        }
        let verifier = Verifier {
            tls: self.clone(),
            algorithms: self.0.provider.signature_verification_algorithms,
            is_mandatory: rules.requirement == TlsRequirement::Certificate,
            hints,
        };
        let time = Arc::new(NodeTime(self.0.clock.clone()));
        let mut config = ServerConfig::builder_with_details(Arc::clone(&self.0.provider), time)
            .with_safe_default_protocol_versions()
            .expect("ring supports TLS 1.2 and 1.3")
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        Ok(config)
    }

    /// Returns the holder, and the end of the certificate.
    fn verify_client(
        &self,
        first: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
    ) -> Result<(ClientCertificate, u64), rustls::Error> {
        let parsed = Certificate::from_der(first);
        let parsed = parsed.map_err(|error| to_rustls(Rejection::Malformed(error.0)))?;
        let now_ms = self.0.clock.wall_ms();
        let unknown = || to_rustls(Rejection::UnknownCa);
        // Only the cluster's CA can vouch for a name of the cluster.
        let holder = if parsed.identity().is_some() {
            let trust = self.0.current.borrow().trust.clone().ok_or_else(unknown)?;
            let peer = Callers::Anyone.check(&trust, first, others, now_ms);
            let peer = peer.map_err(to_rustls)?;
            if self.is_revoked(&peer) {
                return Err(to_rustls(Rejection::Revoked));
            }
            if peer.identity.subject.is_node() {
                let (expected, actual) = ("a client".to_owned(), peer.identity.subject);
                return Err(to_rustls(Rejection::Unexpected { expected, actual }));
            }
            ClientCertificate::Cluster(peer)
        } else {
            let authorities = self.0.client_rules.borrow().authorities.clone();
            let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms));
            authorities
                .ok_or_else(unknown)?
                .verify_client_cert(first, others, now)?;
            ClientCertificate::External {
                name: parsed.common_name().unwrap_or_default(),
                key_id: Mutex::default(),
            }
        };
        Ok((holder, parsed.valid_until_ms()))
    }
}

struct Verifier {
    tls: Tls,
    algorithms: WebPkiSupportedAlgorithms,
    is_mandatory: bool,
    /// Names of the CAs: clients choose their certificate by them.
    hints: Vec<DistinguishedName>,
}

impl ClientCertVerifier for Verifier {
    fn offer_client_auth(&self) -> bool {
        self.is_mandatory || !self.hints.is_empty()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        first: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.tls.verify_client(first, others)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Verifier")
    }
}
