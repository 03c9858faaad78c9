//! Signing requests: a node or person makes a key, and asks for a certificate with a PKCS#10
//! request. It proves possession of the key. The private key never leaves its machine.
//!
//! A request does not name its holder: the CA knows who asks.

use crate::certificate::{CERTIFICATE_BYTES_MAX, Malformed};
use crate::credentials::pem;
use crate::key::PrivateKey;
use p256::ecdsa::signature::Verifier;
use p256::ecdsa::{DerSignature, VerifyingKey};
use p256::pkcs8::DecodePublicKey;
use rustls::pki_types::{DnsName, ServerName};
use std::net::IpAddr;
use std::str::FromStr;
use x509_cert::SubjectPublicKeyInfo;
use x509_cert::builder::{Builder, RequestBuilder};
use x509_cert::der::asn1::Ia5String;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::name::Name;
use x509_cert::request::{CertReq, ExtensionReq};
use x509_cert::spki::ObjectIdentifier;

/// Maximum length of a request in DER, bytes.
pub const REQUEST_BYTES_MAX: usize = 4 << 10;
// A certificate has the host names of its request, and less than 2 KiB of its own.
const _: () = assert!(REQUEST_BYTES_MAX + (2 << 10) <= CERTIFICATE_BYTES_MAX);
/// Maximum number of host names and addresses in a certificate.
pub const HOSTS_MAX: usize = 32;

/// The label of a request as PEM.
const LABEL: &str = "CERTIFICATE REQUEST";

/// The algorithm `ecdsa-with-SHA256`.
const ECDSA_SHA256: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.4.3.2");

/// A verified signing request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SigningRequest {
    pub(super) public_key: SubjectPublicKeyInfo,
    /// Host names and addresses under which foreign clients (browsers, Kafka and etcd clients) find
    /// a manager. Ignored for other holders.
    pub hosts: Vec<Host>,
}

/// A host name or address. Never an identity: only for clients that know nothing else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host(ServerName<'static>);

/// A request as text, for JSON.
pub fn to_pem(der: &[u8]) -> String {
    pem(LABEL, der)
}

/// The reverse of [`to_pem`]; none for other texts.
pub fn from_pem(text: &str) -> Option<Vec<u8>> {
    let decoded = x509_cert::der::pem::decode_vec(text.as_bytes());
    decoded
        .ok()
        .filter(|(label, _)| *label == LABEL)
        .map(|(_, der)| der)
}

impl SigningRequest {
    /// Makes the request for the key, as DER.
    pub fn create(key: &PrivateKey, hosts: &[Host]) -> Vec<u8> {
        let mut builder = RequestBuilder::new(Name::default()).expect("an empty name is valid");
        if !hosts.is_empty() {
            let names = hosts.iter().filter_map(Host::to_general_name).collect();
            builder
                .add_extension(&SubjectAltName(names))
                .expect("host names have a DER form");
        }
        let request = builder.build::<_, DerSignature>(key.signer());
        let request = request.expect("signing with a valid key cannot fail");
        request.to_der().expect("a request has a DER form")
    }

    /// Reads a request and verifies that it was signed with its key.
    pub fn verify(der: &[u8]) -> Result<Self, Malformed> {
        let malformed = |reason: &str| Malformed(format!("signing request: {reason}"));
        if der.len() > REQUEST_BYTES_MAX {
            return Err(malformed("too long"));
        }
        let request = CertReq::from_der(der).map_err(|error| malformed(&error.to_string()))?;
        let body = request.info.to_der();
        let public = request.info.public_key.to_der();
        let (Ok(body), Ok(public)) = (body, public) else {
            return Err(malformed("not in canonical form"));
        };
        let key = VerifyingKey::from_public_key_der(&public)
            .map_err(|_| malformed("the key must be an ECDSA key over P-256"))?;
        let signature = DerSignature::from_bytes(request.signature.raw_bytes())
            .map_err(|_| malformed("not signed with ECDSA"))?;
        if request.algorithm.oid != ECDSA_SHA256 || key.verify(&body, &signature).is_err() {
            return Err(malformed("the signature does not match the key"));
        }
        let hosts = hosts_in(&request).ok_or_else(|| malformed("invalid host names"))?;
        Ok(SigningRequest {
            public_key: request.info.public_key,
            hosts,
        })
    }
}

/// The host names that a request asks for; none if one of them is invalid.
fn hosts_in(request: &CertReq) -> Option<Vec<Host>> {
    let mut hosts = Vec::new();
    for attribute in request.info.attributes.iter() {
        if attribute.oid != <ExtensionReq as x509_cert::der::oid::AssociatedOid>::OID {
            continue;
        }
        for value in attribute.values.iter() {
            let wanted = value.decode_as::<ExtensionReq>().ok()?;
            for extension in wanted.0 {
                if extension.extn_id != <SubjectAltName as x509_cert::der::oid::AssociatedOid>::OID
                {
                    continue;
                }
                let names = SubjectAltName::from_der(extension.extn_value.as_bytes()).ok()?;
                for name in &names.0 {
                    hosts.push(Host::from_general_name(name)?);
                }
            }
        }
    }
    (hosts.len() <= HOSTS_MAX).then_some(hosts)
}

impl FromStr for Host {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let name = ServerName::try_from(text.to_owned());
        name.map(Host)
            .map_err(|_| Malformed(format!("{text:?} is not a host name or address")))
    }
}

impl Host {
    /// Whether a client that connects to this host accepts the names in `certificate`.
    pub fn is_named_in(&self, certificate: &crate::Certificate) -> bool {
        let der = certificate.der().into();
        let parsed = webpki::EndEntityCert::try_from(&der);
        parsed.is_ok_and(|parsed| parsed.verify_is_valid_for_subject_name(&self.0).is_ok())
    }

    pub(super) fn to_general_name(&self) -> Option<GeneralName> {
        match &self.0 {
            ServerName::DnsName(name) => {
                Ia5String::new(name.as_ref()).ok().map(GeneralName::DnsName)
            }
            ServerName::IpAddress(address) => Some(IpAddr::from(*address).into()),
            _ => None,
        }
    }

    fn from_general_name(name: &GeneralName) -> Option<Self> {
        match name {
            GeneralName::DnsName(name) => {
                let name = DnsName::try_from(name.as_str().to_owned()).ok()?;
                Some(Host(ServerName::DnsName(name)))
            }
            GeneralName::IpAddress(bytes) => {
                let bytes = bytes.as_bytes();
                let short = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
                let long = || <[u8; 16]>::try_from(bytes).map(IpAddr::from);
                let address = short.or_else(|_| long()).ok()?;
                Some(Host(ServerName::IpAddress(address.into())))
            }
            _ => None,
        }
    }
}
