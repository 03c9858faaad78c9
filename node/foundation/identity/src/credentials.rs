//! What a node or person keeps on disk: private key, certificate, and the CAs to trust, in
//! one file, so that they always fit together. Also decides when to renew.
//!
//! The file is PEM, so `curl --cert FILE --cacert FILE` and `openssl` can read it.

use crate::certificate::{Certificate, Malformed};
use crate::key::PrivateKey;
use crate::name::Identity;
use crate::trust::{HISTORY_PREFIX, TrustBundle};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rand_core::Rng;
use rustls::pki_types::pem::{PemObject, SectionKind};
use std::time::Duration;
use x509_cert::der::pem::{LineEnding, encode_string};
use zeroize::Zeroizing;

/// Maximum length of a credentials file, bytes.
pub const FILE_BYTES_MAX: usize = 64 << 10;
/// After a rotation began, nodes renew within this time: not all in the same second.
pub const ROTATION_SPREAD: Duration = Duration::from_mins(10);

/// The certificate of a node or person, with its private key.
#[derive(Clone, Debug)]
pub struct Credentials {
    pub(super) key: PrivateKey,
    pub(super) certificate: Certificate,
    pub trust: TrustBundle,
}

impl Credentials {
    /// Puts together what the CA answered and the key that was made for it. Refused if they
    /// do not fit.
    pub fn new(
        key: PrivateKey,
        certificate: Certificate,
        trust: TrustBundle,
    ) -> Result<Self, Malformed> {
        let wrong = |what: &str| Malformed(what.to_owned());
        if certificate.fingerprint() != key.fingerprint() {
            return Err(wrong("the certificate is for another key"));
        }
        let identity = certificate.identity();
        let identity =
            identity.ok_or_else(|| wrong("the certificate does not identify a node or user"))?;
        if identity.cluster != trust.cluster {
            return Err(wrong("the certificate is for another cluster"));
        }
        if !trust.roots().any(|root| certificate.claims_issuer(root)) {
            return Err(wrong("the certificate was issued by an unknown CA"));
        }
        Ok(Credentials {
            key,
            certificate,
            trust,
        })
    }

    /// Puts together the private key and what a manager answered: see [`response_pem`].
    pub fn from_response(key: PrivateKey, answer: &str) -> Result<Self, Malformed> {
        let key = Zeroizing::new(pem("PRIVATE KEY", &key.to_der()));
        let text = Zeroizing::new(format!("{}{answer}", *key));
        Credentials::from_pem(text.as_bytes())
    }

    pub fn identity(&self) -> &Identity {
        let identity = self.certificate.identity();
        identity.expect("`new` checks that there is one")
    }

    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    pub fn key(&self) -> &PrivateKey {
        &self.key
    }

    pub fn trust(&self) -> &TrustBundle {
        &self.trust
    }

    /// The same credentials with newer CAs, as managers send them during a rotation.
    pub fn with_trust(&self, trust: TrustBundle) -> Result<Self, Malformed> {
        Credentials::new(self.key.clone(), self.certificate.clone(), trust)
    }

    /// When to ask for the next certificate, milliseconds since the Unix epoch: after half of its
    /// lifetime, at the latest after four fifths. At once if it is out of date; soon if another
    /// CA issued it. Draws a random number, so call it once for each change.
    pub fn renewal_ms(&self, now_ms: u64, rng: &mut impl Rng) -> u64 {
        let (from, until) = (
            self.certificate.valid_from_ms(),
            self.certificate.valid_until_ms(),
        );
        if now_ms < from || now_ms >= until {
            return now_ms;
        }
        let random = rng.next_u64();
        if !self.trust.is_current_issuer(&self.certificate) {
            let spread = u64::try_from(ROTATION_SPREAD.as_millis()).unwrap_or(u64::MAX);
            return now_ms.saturating_add(random % spread).min(until);
        }
        let lifetime = until - from;
        from + lifetime / 2 + random % (lifetime / 10 * 3).max(1)
    }

    /// The file: private key, certificate, then the CAs.
    pub fn to_pem(&self) -> Zeroizing<String> {
        // Long enough, so that no part of the key stays behind in a smaller buffer.
        let mut text = Zeroizing::new(String::with_capacity(FILE_BYTES_MAX));
        text.push_str(&Zeroizing::new(pem("PRIVATE KEY", &self.key.to_der())));
        text.push_str(&pem("CERTIFICATE", self.certificate.der()));
        text.push_str(&self.trust.to_pem());
        text
    }

    /// Reads a file that [`Credentials::to_pem`] wrote.
    pub fn from_pem(text: &[u8]) -> Result<Self, Malformed> {
        if text.len() > FILE_BYTES_MAX {
            return Err(Malformed("the file is too long".to_owned()));
        }
        let mut key = None;
        let mut certificates = Vec::new();
        for section in <(SectionKind, Vec<u8>)>::pem_slice_iter(text) {
            let (kind, bytes) = section.map_err(|error| Malformed(format!("{error:?}")))?;
            let bytes = Zeroizing::new(bytes);
            match kind {
                SectionKind::PrivateKey => key = PrivateKey::from_der(&bytes),
                SectionKind::Certificate => certificates.push(Certificate::from_der(&bytes)?),
                _ => {}
            }
        }
        let missing = |what: &str| Malformed(format!("the file has no {what}"));
        let key = key.ok_or_else(|| missing("usable private key"))?;
        let own = certificates
            .iter()
            .position(|certificate| certificate.identity().is_some());
        let own = certificates.remove(own.ok_or_else(|| missing("certificate of a node or user"))?);
        let cluster = own
            .identity()
            .expect("it was found by its identity")
            .cluster;
        let mut trust = TrustBundle::from_certificates(cluster, certificates)?;
        let lines = text.split(|byte| *byte == b'\n');
        for line in lines.filter_map(|line| line.strip_prefix(HISTORY_PREFIX.as_bytes())) {
            let der = STANDARD
                .decode(line.trim_ascii())
                .map_err(|error| Malformed(error.to_string()))?;
            trust.history.push(Certificate::from_der(&der)?);
        }
        Credentials::new(key, own, trust)
    }
}

/// What a manager answers to a signing request: the certificate, then the CAs.
pub fn response_pem(certificate: &Certificate, trust: &TrustBundle) -> String {
    pem("CERTIFICATE", certificate.der()) + &trust.to_pem()
}

/// One section of a PEM file.
pub fn pem(label: &str, der: &[u8]) -> String {
    encode_string(label, LineEnding::LF, der).expect("a label and bytes have a PEM form")
}
