//! Key pairs of certificates: ECDSA over P-256, which every TLS client knows. Browsers and older
//! Java clients refuse Ed25519.
//!
//! Keys come from given random numbers, and signatures of certificates contain none (RFC 6979). So
//! the same numbers give the same certificates, in production and in simulation.

use base16ct::lower::{decode_vec, encode_string};
use p256::ecdsa::signature::Signer;
use p256::ecdsa::{DerSignature, SigningKey};
use p256::pkcs8::{DecodePrivateKey, EncodePrivateKey, EncodePublicKey};
use rand_core::Rng;
use sha2::{Digest, Sha256};
use std::fmt;
use std::str::FromStr;
use zeroize::Zeroizing;

const KEY_BYTES: usize = 32;

/// A private key, with its public key, which is slow to derive. Wiped when dropped, never printed.
#[derive(Clone)]
pub struct PrivateKey(Box<SigningKey>);

/// SHA-256 of a public key, as DER (`SubjectPublicKeyInfo`). Names a CA in join tokens.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint([u8; 32]);

impl PrivateKey {
    pub fn generate(rng: &mut impl Rng) -> Self {
        let mut bytes = Zeroizing::new([0; KEY_BYTES]);
        loop {
            rng.fill_bytes(&mut *bytes);
            // Fails with probability 2^-32: the number must be between 1 and the curve's order.
            if let Some(key) = Self::from_bytes(&*bytes) {
                return key;
            }
        }
    }

    /// The private number, big-endian: what is encrypted and stored.
    pub(super) fn to_bytes(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(self.0.to_bytes().to_vec())
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        SigningKey::from_slice(bytes)
            .ok()
            .map(Box::new)
            .map(PrivateKey)
    }

    /// The key as PKCS#8, the format of TLS libraries.
    pub fn to_der(&self) -> Zeroizing<Vec<u8>> {
        let document = self
            .0
            .to_pkcs8_der()
            .expect("a P-256 key has a PKCS#8 form");
        Zeroizing::new(document.as_bytes().to_vec())
    }

    pub fn from_der(der: &[u8]) -> Option<Self> {
        SigningKey::from_pkcs8_der(der)
            .ok()
            .map(Box::new)
            .map(PrivateKey)
    }

    /// The public key as DER (`SubjectPublicKeyInfo`).
    pub(super) fn public_der(&self) -> Vec<u8> {
        let document = self.0.verifying_key().to_public_key_der();
        document.expect("a P-256 key has a DER form").into_vec()
    }

    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.public_der())
    }

    pub(super) fn signer(&self) -> &SigningKey {
        &self.0
    }

    /// The signature of `message`, as DER. [`crate::Certificate::has_signed`] verifies it.
    pub(super) fn sign(&self, message: &[u8]) -> Vec<u8> {
        let signature: DerSignature = self.signer().sign(message);
        signature.as_bytes().to_vec()
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "PrivateKey({})", self.fingerprint())
    }
}

impl Fingerprint {
    /// The fingerprint of a public key in DER.
    pub(super) fn of(public_der: &[u8]) -> Self {
        Fingerprint(Sha256::digest(public_der).into())
    }

    pub(super) fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&encode_string(&self.0))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Fingerprint({self})")
    }
}

impl FromStr for Fingerprint {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let bytes = decode_vec(text).map_err(|_| ())?;
        bytes.try_into().map(Fingerprint).map_err(|_| ())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::rng::Rngs;

    fn generate(seed: u8) -> PrivateKey {
        PrivateKey::generate(&mut Rngs::from_seed([seed; 32]).stream("test"))
    }

    #[test]
    fn key_follows_from_the_random_numbers_and_survives_its_formats() {
        let key = generate(1);
        assert_eq!(key.fingerprint(), generate(1).fingerprint());
        assert_ne!(key.fingerprint(), generate(2).fingerprint());
        let same = [
            PrivateKey::from_der(&key.to_der()),
            PrivateKey::from_bytes(&key.to_bytes()),
        ];
        for same in same {
            assert_eq!(same.unwrap().fingerprint(), key.fingerprint());
        }
        assert!(PrivateKey::from_der(b"").is_none());
        assert!(PrivateKey::from_bytes(&[0; 32]).is_none());
        let shown = format!("{key:?}");
        assert!(!shown.contains(&encode_string(&key.to_bytes())), "{shown}");
    }

    #[test]
    fn fingerprint_has_one_text() {
        let print = generate(1).fingerprint();
        let text = print.to_string();
        assert_eq!(text.parse(), Ok(print));
        for other in [&text[1..], &text[2..], &text.to_uppercase(), ""] {
            assert!(other.parse::<Fingerprint>().is_err(), "{other}");
        }
    }
}
