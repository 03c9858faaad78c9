//! Verifiers of SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802 and 7677), the login of Kafka clients. A
//! server that has a verifier can check a password, but not learn it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use ring::pbkdf2;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256, Sha512};
use std::fmt;
use std::num::NonZeroU32;

/// Number of rounds. Kafka's minimum: it slows down guessing, and nobody guesses random passwords
/// of 128 bits.
pub const ITERATIONS: u32 = 4096;

/// The hash function of a mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScramHash {
    Sha256,
    Sha512,
}

/// Length of the stored key and the server key for SHA-256 together, and for both functions.
const SHA256_KEYS_BYTES: usize = 2 * 32;
const KEYS_BYTES: usize = SHA256_KEYS_BYTES + 2 * 64;

/// What a server stores instead of a password: the stored key and the server key for each hash
/// function. Salt and iterations are stored beside it.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramVerifier(Vec<u8>);

impl ScramVerifier {
    /// Derives the verifier of a password, which is printable ASCII: for it, the normalisation that
    /// SCRAM demands changes nothing.
    pub fn derive(password: &str, salt: &[u8], iterations: u32) -> Self {
        let mut keys = Vec::with_capacity(KEYS_BYTES);
        for hash in [ScramHash::Sha256, ScramHash::Sha512] {
            let salted = hash.stretch(password.as_bytes(), salt, iterations);
            keys.extend(hash.digest(&hash.hmac(&salted, b"Client Key")));
            keys.extend(hash.hmac(&salted, b"Server Key"));
        }
        ScramVerifier(keys)
    }

    /// Checks the proof of a client for the messages of the exchange (`AuthMessage`). Returns the
    /// signature by which the client recognises the server; none if the proof is wrong.
    pub fn check(&self, hash: ScramHash, messages: &[u8], proof: &[u8]) -> Option<Vec<u8>> {
        let keys = match hash {
            ScramHash::Sha256 => &self.0[..SHA256_KEYS_BYTES],
            ScramHash::Sha512 => &self.0[SHA256_KEYS_BYTES..],
        };
        let (stored_key, server_key) = keys.split_at(keys.len() / 2);
        let mut client_key = hash.hmac(stored_key, messages);
        xor(&mut client_key, proof);
        // How long this comparison takes tells nothing: the client cannot choose the hash.
        let is_right = proof.len() == client_key.len() && hash.digest(&client_key) == stored_key;
        is_right.then(|| hash.hmac(server_key, messages))
    }
}

impl ScramHash {
    fn digest(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            ScramHash::Sha256 => Sha256::digest(bytes).to_vec(),
            ScramHash::Sha512 => Sha512::digest(bytes).to_vec(),
        }
    }

    fn hmac(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        match self {
            ScramHash::Sha256 => sign(keyed::<Hmac<Sha256>>(key), message),
            ScramHash::Sha512 => sign(keyed::<Hmac<Sha512>>(key), message),
        }
    }

    fn stretch(self, password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8> {
        let (algorithm, key_bytes) = match self {
            ScramHash::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, Sha256::output_size()),
            ScramHash::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, Sha512::output_size()),
        };
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);

        let mut key = vec![0; key_bytes];
        pbkdf2::derive(algorithm, iterations, salt, password, &mut key);
        key
    }
}

fn keyed<M: KeyInit>(key: &[u8]) -> M {
    M::new_from_slice(key).expect("HMAC takes keys of any length")
}

fn sign(mac: impl Mac, message: &[u8]) -> Vec<u8> {
    mac.chain_update(message).finalize().into_bytes().to_vec()
}

fn xor(bytes: &mut [u8], others: &[u8]) {
    for (byte, other) in bytes.iter_mut().zip(others) {
        *byte ^= other;
    }
}

impl fmt::Debug for ScramVerifier {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("ScramVerifier")
    }
}

/// Base64 of the keys.
impl Serialize for ScramVerifier {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for ScramVerifier {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let bytes = STANDARD.decode(text).map_err(serde::de::Error::custom)?;
        if bytes.len() != KEYS_BYTES {
            let message = "this API key has no verifier for SCRAM-SHA-512: its format is too old";
            return Err(serde::de::Error::custom(message));
        }
        Ok(ScramVerifier(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values are from Python's `hashlib`.
    #[test]
    fn a_proof_with_sha_512_is_accepted_only_for_that_mechanism() {
        let proof = "Az7TNeKq775zxEhbiHEjFn6QsziUcfl5kHQJ0WTvFfpm\
            hp1kTLHpRCGzF3Ec8Uu6ScRh6FXdw2fVLP5+pEV9Vg==";
        let signature = "tWDAb1Bv58C4mr9dXFEIWn+X92DcMSH5/qOtd14vwbO9\
            4beEuDPoEtVBaRjACl+tZAYPImogzQQhQA8yrdLHVw==";
        let verifier = ScramVerifier::derive("pencil", b"salt", 3);
        let check = |hash| verifier.check(hash, b"messages", &STANDARD.decode(proof).unwrap());
        assert_eq!(
            STANDARD.encode(check(ScramHash::Sha512).unwrap()),
            signature
        );
        assert_eq!(check(ScramHash::Sha256), None);
    }

    /// The example of RFC 7677, section 3.
    #[test]
    fn exchange_of_the_rfc_is_accepted() {
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let verifier = ScramVerifier::derive("pencil", &salt, 4096);
        let messages = "n=user,r=rOprNGfwEbeRWgbNEkqO,\
            r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,\
            c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let proof = STANDARD
            .decode("dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=")
            .unwrap();
        let signature = verifier
            .check(ScramHash::Sha256, messages.as_bytes(), &proof)
            .unwrap();
        assert_eq!(
            STANDARD.encode(signature),
            "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
        );
        let mut wrong = proof.clone();
        wrong[0] ^= 1;
        assert!(
            verifier
                .check(ScramHash::Sha256, messages.as_bytes(), &wrong)
                .is_none()
        );
        assert!(
            verifier
                .check(ScramHash::Sha256, b"other messages", &proof)
                .is_none()
        );
        assert!(
            verifier
                .check(ScramHash::Sha256, messages.as_bytes(), b"short")
                .is_none()
        );
        let json = serde_json::to_string(&verifier).unwrap();
        assert_eq!(
            serde_json::from_str::<ScramVerifier>(&json).unwrap(),
            verifier
        );
    }
}
