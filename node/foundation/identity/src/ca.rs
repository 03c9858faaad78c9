//! The certificate authority of a cluster. It issues certificates for managers, workers and people.
//!
//! The CA itself never expires: a CA that expires takes the cluster with it, and
//! operators replace it when they want to ([`CaRecord::rotate`]). Its certificate depends
//! on its key alone, so whoever derives the same key from a founding secret gets the same bytes.

use crate::certificate::Certificate;
use crate::key::{Fingerprint, PrivateKey};
use crate::name::{Identity, Subject};
use crate::request::SigningRequest;
use crate::trust::{HISTORY_MAX, TrustBundle};
use base::types::ClusterId;
use p256::ecdsa::DerSignature;
use rand_core::Rng;
use secrets::Sealed;
use secrets::seal::{DataKey, SealContext};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use x509_cert::SubjectPublicKeyInfo;
use x509_cert::builder::profile::BuilderProfile;
use x509_cert::builder::{Builder, CertificateBuilder};
use x509_cert::certificate::TbsCertificate;
use x509_cert::der::asn1::Ia5String;
use x509_cert::der::flagset::FlagSet;
use x509_cert::der::{DateTime, Decode, Encode};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, KeyUsages,
    SubjectAltName, SubjectKeyIdentifier,
};
use x509_cert::ext::{Extension, ToExtension};
use x509_cert::name::Name;
use x509_cert::serial_number::SerialNumber;
use x509_cert::spki::{ObjectIdentifier, SubjectPublicKeyInfoRef};
use x509_cert::time::{Time, Validity};

/// Lifetime of a node's certificate. Long enough for a weekend without managers, short enough that
/// a stolen key is of use for days only, if the node is removed or its CA replaced.
pub const NODE_LIFETIME: Duration = Duration::from_hours(7 * 24);
/// Default lifetime of a person's certificate.
pub const USER_LIFETIME: Duration = Duration::from_hours(24);
/// Maximum lifetime of a person's certificate.
pub const USER_LIFETIME_MAX: Duration = Duration::from_hours(366 * 24);
/// Certificates are valid from a while before they are issued, for holders whose clocks are slow.
pub const CLOCK_SKEW_MARGIN: Duration = Duration::from_hours(1);

/// For TLS servers and clients.
const SERVER_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
const CLIENT_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2");
/// Length of a serial number, bytes. Random ones of this length never meet.
const SERIAL_BYTES: usize = 16;

/// A CA with its private key, in the memory of a manager.
#[derive(Clone, Debug)]
pub struct CertificateAuthority {
    root: Certificate,
    pub(super) key: PrivateKey,
}

/// The CA in the replicated state. The private key is encrypted with the data key of the
/// cluster, which every manager has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaRecord {
    pub root: Certificate,
    pub sealed_key: Sealed,
    /// The CA that this one replaces, while certificates of both are accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<PreviousCa>,
    /// See [`TrustBundle::history`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<Certificate>,
}

/// A replaced CA. Its private key is gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviousCa {
    pub root: Certificate,
    /// The certificate of the new CA's key, issued by the previous CA: nodes that do
    /// not know the new one yet accept its certificates because of it.
    pub cross_signed: Certificate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RotationRefused {
    #[error("the previous CA is still trusted: finish that rotation first")]
    Unfinished,
    #[error("this manager cannot read the CA's private key")]
    KeyUnreadable,
}

impl CertificateAuthority {
    pub fn new(key: PrivateKey) -> Self {
        let subject = ca_name(key.fingerprint());
        let profile = CaProfile {
            issuer: subject.clone(),
            subject,
        };
        let root = sign(
            &key,
            profile,
            public_info(&key),
            always(),
            first_serial(&key),
        );
        CertificateAuthority { root, key }
    }

    /// The certificate that others trust.
    pub fn root(&self) -> &Certificate {
        &self.root
    }

    /// Issues a certificate at `now_ms`. The lifetime is [`NODE_LIFETIME`] for nodes; for people at
    /// most [`USER_LIFETIME_MAX`]. The caller checks who may ask.
    pub fn issue(
        &self,
        request: &SigningRequest,
        identity: &Identity,
        user_lifetime: Duration,
        now_ms: u64,
        rng: &mut impl Rng,
    ) -> Certificate {
        let lifetime = if identity.subject.is_node() {
            NODE_LIFETIME
        } else {
            user_lifetime.min(USER_LIFETIME_MAX)
        };
        let from = Duration::from_millis(now_ms).saturating_sub(CLOCK_SKEW_MARGIN);
        let until = Duration::from_millis(now_ms).saturating_add(lifetime);
        let profile = HolderProfile {
            issuer: ca_name(self.key.fingerprint()),
            identity: identity.clone(),
            hosts: match identity.subject {
                Subject::Manager(_) => request
                    .hosts
                    .iter()
                    .filter_map(|host| host.to_general_name())
                    .collect(),
                _ => Vec::new(),
            },
        };
        let mut serial = [0; SERIAL_BYTES];
        rng.fill_bytes(&mut serial);
        let validity = Validity::new(time(from), time(until));
        sign(
            &self.key,
            profile,
            request.public_key.clone(),
            validity,
            serial,
        )
    }

    /// Certifies the key of the next CA, for nodes that know only this one.
    fn cross_sign(&self, next: &PrivateKey) -> Certificate {
        let profile = CaProfile {
            issuer: ca_name(self.key.fingerprint()),
            subject: ca_name(next.fingerprint()),
        };
        sign(
            &self.key,
            profile,
            public_info(next),
            always(),
            first_serial(next),
        )
    }

    /// The record of a new cluster's CA.
    pub fn seal(&self, data_key: &DataKey, rng: &mut impl Rng) -> CaRecord {
        let name = self.root.fingerprint().to_string();
        let context = SealContext::Ca { fingerprint: &name };
        CaRecord {
            root: self.root.clone(),
            sealed_key: data_key.seal(&self.key.to_bytes(), context, rng),
            previous: None,
            history: Vec::new(),
        }
    }
}

impl CaRecord {
    /// Decrypts the CA; none if the data key is another one.
    pub fn open(&self, data_key: &DataKey) -> Option<CertificateAuthority> {
        let name = self.root.fingerprint().to_string();
        let context = SealContext::Ca { fingerprint: &name };
        let key = PrivateKey::from_bytes(&data_key.open(&self.sealed_key, context)?)?;
        (key.fingerprint() == self.root.fingerprint()).then(|| CertificateAuthority {
            root: self.root.clone(),
            key,
        })
    }

    /// Replaces the CA by a new one with the key `next`. Certificates of both are accepted
    /// until [`CaRecord::finish_rotation`], and nodes renew theirs meanwhile. The previous
    /// private key is forgotten at once. `old_key` opens this record, `data_key` the new one.
    pub fn rotate(
        &self,
        next: PrivateKey,
        old_key: &DataKey,
        data_key: &DataKey,
        rng: &mut impl Rng,
    ) -> Result<Self, RotationRefused> {
        if self.previous.is_some() {
            return Err(RotationRefused::Unfinished);
        }
        let current = self.open(old_key).ok_or(RotationRefused::KeyUnreadable)?;
        let cross_signed = current.cross_sign(&next);
        let record = CertificateAuthority::new(next).seal(data_key, rng);
        let mut history = vec![cross_signed.clone()];
        if self.history.is_empty() {
            history.push(current.root.clone());
        }
        history.extend(self.history.iter().take(HISTORY_MAX - 1).cloned());
        let previous = Some(PreviousCa {
            root: current.root,
            cross_signed,
        });
        Ok(CaRecord {
            previous,
            history,
            ..record
        })
    }

    /// Ends the acceptance of the previous CA. Nodes whose certificates it issued need a new
    /// join token afterwards, so the caller first checks that there are none
    /// ([`TrustBundle::is_current_issuer`]).
    pub fn finish_rotation(&self) -> Self {
        CaRecord {
            previous: None,
            ..self.clone()
        }
    }

    /// What nodes and people of the cluster trust.
    pub fn trust(&self, cluster: ClusterId) -> TrustBundle {
        let previous = self.previous.as_ref();
        TrustBundle {
            cluster,
            root: self.root.clone(),
            previous: previous.map(|previous| previous.root.clone()),
            cross_signed: previous.map(|previous| previous.cross_signed.clone()),
            history: self.history.clone(),
        }
    }
}

/// Extensions of a certificate for a CA.
struct CaProfile {
    issuer: Name,
    subject: Name,
}

/// Extensions of a certificate for a node or person.
struct HolderProfile {
    issuer: Name,
    identity: Identity,
    hosts: Vec<GeneralName>,
}

impl BuilderProfile for CaProfile {
    fn get_issuer(&self, _: &Name) -> Name {
        self.issuer.clone()
    }

    fn get_subject(&self) -> Name {
        self.subject.clone()
    }

    fn build_extensions(
        &self,
        key: SubjectPublicKeyInfoRef<'_>,
        issuer_key: SubjectPublicKeyInfoRef<'_>,
        body: &TbsCertificate,
    ) -> x509_cert::builder::Result<Vec<Extension>> {
        let subject = body.subject();
        let constraints = BasicConstraints {
            ca: true,
            // Each rotation adds a certificate to the path from this CA.
            path_len_constraint: None,
        };
        let usage = KeyUsage(KeyUsages::KeyCertSign | KeyUsages::CRLSign);
        Ok(vec![
            SubjectKeyIdentifier::try_from(key)?.to_extension(subject, &[])?,
            AuthorityKeyIdentifier::try_from(issuer_key)?.to_extension(subject, &[])?,
            constraints.to_extension(subject, &[])?,
            usage.to_extension(subject, &[])?,
        ])
    }
}

impl BuilderProfile for HolderProfile {
    fn get_issuer(&self, _: &Name) -> Name {
        self.issuer.clone()
    }

    /// For people who read certificates. Programs use the URI.
    fn get_subject(&self) -> Name {
        let subject = self.identity.subject.to_string().replace('/', " ");
        let cluster = self.identity.cluster;
        format!("CN={subject},O=Seaworthy cluster {cluster}")
            .parse()
            .expect("names have no special characters")
    }

    fn build_extensions(
        &self,
        _: SubjectPublicKeyInfoRef<'_>,
        issuer_key: SubjectPublicKeyInfoRef<'_>,
        body: &TbsCertificate,
    ) -> x509_cert::builder::Result<Vec<Extension>> {
        let subject = body.subject();
        let uri = Ia5String::new(&self.identity.to_string())?;
        let mut names = vec![GeneralName::UniformResourceIdentifier(uri)];
        names.extend(self.hosts.iter().cloned());
        // People's certificates cannot pass for a server.
        let usages = if self.identity.subject.is_node() {
            vec![SERVER_AUTH, CLIENT_AUTH]
        } else {
            vec![CLIENT_AUTH]
        };
        let constraints = BasicConstraints {
            ca: false,
            path_len_constraint: None,
        };
        Ok(vec![
            AuthorityKeyIdentifier::try_from(issuer_key)?.to_extension(subject, &[])?,
            constraints.to_extension(subject, &[])?,
            KeyUsage(FlagSet::from(KeyUsages::DigitalSignature)).to_extension(subject, &[])?,
            ExtendedKeyUsage(usages).to_extension(subject, &[])?,
            SubjectAltName(names).to_extension(subject, &[])?,
        ])
    }
}

/// Builds and signs a certificate. All parts are our own, so it cannot fail.
fn sign(
    key: &PrivateKey,
    profile: impl BuilderProfile,
    public: SubjectPublicKeyInfo,
    validity: Validity,
    mut serial: [u8; SERIAL_BYTES],
) -> Certificate {
    serial[0] = serial[0] & 0x7f | 0x40; // Positive, and always of the same length.
    let serial = SerialNumber::new(&serial).expect("16 bytes are a valid serial number");
    let builder = CertificateBuilder::new(profile, serial, validity, public);
    let signed = builder.and_then(|builder| builder.build::<_, DerSignature>(key.signer()));
    let der = signed.expect("all parts are valid").to_der();
    let der = der.expect("a signed certificate has a DER form");
    Certificate::from_der(&der).expect("a certificate of our own can be parsed")
}

/// The name of a CA: unique, because webpki and OpenSSL find issuers by name.
pub(super) fn ca_name(fingerprint: Fingerprint) -> Name {
    let text = fingerprint.to_string();
    format!("CN=Seaworthy authority {}", &text[..16])
        .parse()
        .expect("hex digits need no escapes")
}

fn public_info(key: &PrivateKey) -> SubjectPublicKeyInfo {
    SubjectPublicKeyInfo::from_der(&key.public_der()).expect("the DER form of a public key")
}

/// The serial number of a CA's certificate follows from its key.
fn first_serial(key: &PrivateKey) -> [u8; SERIAL_BYTES] {
    let fingerprint = key.fingerprint();
    let serial = fingerprint.as_bytes().first_chunk();
    *serial.expect("a fingerprint is longer")
}

/// From 1970 to 9999, which RFC 5280 prescribes for certificates without an end.
fn always() -> Validity {
    Validity::new(time(Duration::ZERO), Time::INFINITY)
}

/// Times after the year 9999 become its last second.
fn time(since_epoch: Duration) -> Time {
    let whole = Duration::from_secs(since_epoch.as_secs());
    DateTime::from_unix_duration(whole).map_or(Time::INFINITY, Time::from)
}
