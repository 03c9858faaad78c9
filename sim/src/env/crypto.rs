//! The cryptography of TLS in a run: the real algorithms, without repeated work.
//!
//! All nodes of a run share one process. So a signature that one of them has made or verified needs
//! no further verification. Every other signature is verified as usual, and no result changes.

use crate::cluster::locked;
use rustls::crypto::{KeyProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer,
};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, NamedGroup, SignatureAlgorithm, SignatureScheme};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use xxhash_rust::xxh3::xxh3_128;

/// The scheme of the cluster's certificates and handshakes.
const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP256_SHA256;
/// Length of an uncompressed P-256 point, which ends the DER form of a public key.
const POINT_BYTES: usize = 65;

/// Hashes of public key, message and signature, for the signatures that are known to be valid.
static VALID: Mutex<BTreeSet<[u128; 3]>> = Mutex::new(BTreeSet::new());

/// Makes this the default provider of the process. Idempotent.
pub(crate) fn install() {
    let mut provider = tls::crypto_provider();

    // Nodes prefer P-384 for the key exchange, which would take a fifth of a sweep's CPU time. The
    // choice of a curve changes nothing that a run could check.
    provider
        .kx_groups
        .retain(|group| group.name() == NamedGroup::X25519);

    provider.key_provider = Box::leak(Box::new(RecordingKeys(provider.key_provider)));
    provider.signature_verification_algorithms =
        with_cache(provider.signature_verification_algorithms);

    // An error means that an earlier run has installed it.
    drop(provider.install_default());
}

/// Puts a [`CachingVerifier`] in front of the algorithm of [`SCHEME`].
fn with_cache(real: WebPkiSupportedAlgorithms) -> WebPkiSupportedAlgorithms {
    let mut mapping = real.mapping.to_vec();
    let (_, algorithms) = mapping
        .iter_mut()
        .find(|(scheme, _)| *scheme == SCHEME)
        .expect("the provider has P-256");

    // TLS 1.3 uses only the first algorithm of a scheme.
    let mut replaced = algorithms.to_vec();
    replaced[0] = Box::leak(Box::new(CachingVerifier(replaced[0])));
    *algorithms = replaced.leak();

    WebPkiSupportedAlgorithms {
        all: real.all,
        mapping: mapping.leak(),
    }
}

#[derive(Debug)]
struct CachingVerifier(&'static dyn SignatureVerificationAlgorithm);

impl SignatureVerificationAlgorithm for CachingVerifier {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let entry = [public_key, message, signature].map(xxh3_128);
        if !locked(&VALID).contains(&entry) {
            self.0.verify_signature(public_key, message, signature)?;
            locked(&VALID).insert(entry);
        }
        Ok(())
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}

/// Loads keys whose signatures are added to [`VALID`].
#[derive(Debug)]
struct RecordingKeys(&'static dyn KeyProvider);

impl KeyProvider for RecordingKeys {
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        Ok(Arc::new(RecordingKey(self.0.load_private_key(der)?)))
    }
}

#[derive(Debug)]
struct RecordingKey(Arc<dyn SigningKey>);

impl SigningKey for RecordingKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let signer = self.0.choose_scheme(offered)?;
        let Some(der) = self.public_key().filter(|_| signer.scheme() == SCHEME) else {
            return Some(signer);
        };

        let point = der[der.len() - POINT_BYTES..].to_vec();
        Some(Box::new(RecordingSigner { signer, point }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        self.0.public_key()
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        self.0.algorithm()
    }
}

#[derive(Debug)]
struct RecordingSigner {
    signer: Box<dyn Signer>,
    /// The public key, as a verifier gets it.
    point: Vec<u8>,
}

impl Signer for RecordingSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature = self.signer.sign(message)?;
        locked(&VALID).insert([self.point.as_slice(), message, &signature].map(xxh3_128));
        Ok(signature)
    }

    fn scheme(&self) -> SignatureScheme {
        self.signer.scheme()
    }
}
