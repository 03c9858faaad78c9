//! A parsed certificate: its holder, validity, serial number and issuer. Parsing trusts nothing;
//! [`crate::trust`] verifies signatures.

use crate::key::Fingerprint;
use crate::name::Identity;
use base16ct::lower::{decode_vec, encode_string};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::name::{DirectoryString, GeneralName};
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName};

/// Maximum length of a certificate in DER, bytes. Ours have about 500.
pub const CERTIFICATE_BYTES_MAX: usize = 8 << 10;

/// A certificate. A clone is cheap.
#[derive(Clone)]
pub struct Certificate(Arc<Parsed>);

struct Parsed {
    der: Vec<u8>,
    serial: Serial,
    issuer: Vec<u8>,
    subject: Vec<u8>,
    valid_from_ms: u64,
    valid_until_ms: u64,
    key: Fingerprint,
    identity: Option<Identity>,
    is_ca: bool,
}

/// The serial number of a certificate: unique among the certificates of a CA.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Serial(Vec<u8>);

/// Bytes that are not a certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a certificate: {0}")]
pub struct Malformed(pub String);

impl Certificate {
    pub fn from_der(der: &[u8]) -> Result<Self, Malformed> {
        if der.len() > CERTIFICATE_BYTES_MAX {
            let reason = format!("{} bytes exceed the size limit", der.len());
            return Err(Malformed(reason));
        }
        let malformed = |error: x509_cert::der::Error| Malformed(error.to_string());
        let parsed = x509_cert::Certificate::from_der(der).map_err(malformed)?;
        let body = parsed.tbs_certificate();
        let names = body.get_extension::<SubjectAltName>().map_err(malformed)?;
        let constraints = body
            .get_extension::<BasicConstraints>()
            .map_err(malformed)?;
        let public = body.subject_public_key_info().to_der().map_err(malformed)?;
        let ms = |time: x509_cert::time::Time| {
            u64::try_from(time.to_unix_duration().as_millis()).unwrap_or(u64::MAX)
        };
        Ok(Certificate(Arc::new(Parsed {
            der: der.to_vec(),
            serial: Serial(body.serial_number().as_bytes().to_vec()),
            issuer: body.issuer().to_der().map_err(malformed)?,
            subject: body.subject().to_der().map_err(malformed)?,
            valid_from_ms: ms(body.validity().not_before),
            valid_until_ms: ms(body.validity().not_after),
            key: Fingerprint::of(&public),
            identity: names.and_then(|(_, names)| identity_in(&names)),
            is_ca: constraints.is_some_and(|(_, constraints)| constraints.ca),
        })))
    }

    pub fn der(&self) -> &[u8] {
        &self.0.der
    }

    pub fn serial(&self) -> &Serial {
        &self.0.serial
    }

    /// Milliseconds since the Unix epoch.
    pub fn valid_from_ms(&self) -> u64 {
        self.0.valid_from_ms
    }

    /// Milliseconds since the Unix epoch.
    pub fn valid_until_ms(&self) -> u64 {
        self.0.valid_until_ms
    }

    /// The fingerprint of the holder's public key.
    pub fn fingerprint(&self) -> Fingerprint {
        self.0.key
    }

    /// The holder; none for a CA and for certificates of other systems.
    pub fn identity(&self) -> Option<&Identity> {
        self.0.identity.as_ref()
    }

    /// Whether the holder may issue certificates.
    pub fn is_ca(&self) -> bool {
        self.0.is_ca
    }

    /// The holder's name in DER.
    pub fn subject_der(&self) -> &[u8] {
        &self.0.subject
    }

    /// The common name (CN), by which the certificates of other systems name their holder. Of
    /// several it is the last, as for etcd.
    pub fn common_name(&self) -> Option<String> {
        let subject = x509_cert::name::Name::from_der(self.subject_der()).ok()?;
        let last = subject
            .iter()
            .filter(|part| part.oid == COMMON_NAME)
            .last()?;
        DirectoryString::try_from(&last.value)
            .ok()
            .map(String::from)
    }

    /// Whether `signature` (DER) of `message` was made with the holder's private key.
    pub(super) fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        // `ring` is several times faster than `p256`, and each request with a token needs this.
        let (der, algorithm) = (self.der().into(), webpki::ring::ECDSA_P256_SHA256);
        webpki::EndEntityCert::try_from(&der).is_ok_and(|holder| {
            holder
                .verify_signature(algorithm, message, signature)
                .is_ok()
        })
    }

    /// Whether `authority` is named as the issuer. The signature is not checked.
    pub fn claims_issuer(&self, authority: &Certificate) -> bool {
        self.0.issuer == authority.0.subject
    }

    /// As [`Certificate::claims_issuer`], for the CA with this fingerprint.
    pub fn claims_issuer_key(&self, authority: Fingerprint) -> bool {
        let name = crate::ca::ca_name(authority).to_der();
        name.is_ok_and(|name| name == self.0.issuer)
    }

    /// Whether this is the certificate of a CA that issued it itself.
    pub fn is_root(&self) -> bool {
        self.is_ca() && self.claims_issuer(self)
    }
}

/// The only URI among the names, if it is an identity. SPIFFE allows exactly one.
fn identity_in(names: &SubjectAltName) -> Option<Identity> {
    let uri = |name: &GeneralName| match name {
        GeneralName::UniformResourceIdentifier(uri) => Some(uri.to_string()),
        _ => None,
    };
    let mut uris = names.0.iter().filter_map(uri);
    let first = uris.next()?;
    first.parse().ok().filter(|_| uris.next().is_none())
}

impl PartialEq for Certificate {
    fn eq(&self, other: &Self) -> bool {
        self.0.der == other.0.der
    }
}

impl Eq for Certificate {}

impl fmt::Debug for Certificate {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.identity() {
            Some(identity) => write!(out, "Certificate({identity}, {})", self.serial()),
            None => write!(out, "Certificate({})", self.fingerprint()),
        }
    }
}

/// Base64 of the DER form.
impl Serialize for Certificate {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&STANDARD.encode(self.der()))
    }
}

impl<'de> Deserialize<'de> for Certificate {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let der = STANDARD.decode(text).map_err(serde::de::Error::custom)?;
        Certificate::from_der(&der).map_err(serde::de::Error::custom)
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&encode_string(&self.0))
    }
}

impl fmt::Debug for Serial {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Serial({self})")
    }
}

impl FromStr for Serial {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let invalid = || Malformed("a serial number must be hexadecimal".to_owned());
        decode_vec(text).map(Serial).map_err(|_| invalid())
    }
}

impl Serialize for Serial {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Serial {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}
