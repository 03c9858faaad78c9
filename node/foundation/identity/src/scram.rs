//! Verifiers of SCRAM-SHA-256 (RFC 5802 and 7677), the login of Kafka clients. A server that has a
//! verifier can check a password, but not learn it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};
use std::fmt;

/// Number of rounds. Kafka's minimum: it slows down guessing, and nobody guesses random passwords
/// of 128 bits.
pub const ITERATIONS: u32 = 4096;

type Block = [u8; 32];

/// What a server stores instead of a password. Salt and iterations are stored beside it.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramVerifier {
    stored_key: Block,
    server_key: Block,
}

impl ScramVerifier {
    /// Derives the verifier of a password, which is printable ASCII: for it, the normalisation that
    /// SCRAM demands changes nothing.
    pub fn derive(password: &str, salt: &[u8], iterations: u32) -> Self {
        let salted = stretch(password.as_bytes(), salt, iterations);
        let client_key = hmac(&salted, &[b"Client Key"]);
        ScramVerifier {
            stored_key: Sha256::digest(client_key).into(),
            server_key: hmac(&salted, &[b"Server Key"]),
        }
    }

    /// Checks the proof of a client for the messages of the exchange (`AuthMessage`). Returns the
    /// signature by which the client recognises the server; none if the proof is wrong.
    pub fn check(&self, messages: &[u8], proof: &[u8]) -> Option<[u8; 32]> {
        let proof = Block::try_from(proof).ok()?;
        let mut client_key = hmac(&self.stored_key, &[messages]);
        for (byte, other) in client_key.iter_mut().zip(proof) {
            *byte ^= other;
        }
        // How long this comparison takes tells nothing: the client cannot choose the hash.
        let is_right = Block::from(Sha256::digest(client_key)) == self.stored_key;
        is_right.then(|| hmac(&self.server_key, &[messages]))
    }
}

fn hmac(key: &[u8], parts: &[&[u8]]) -> Block {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    parts.iter().for_each(|part| mac.update(part));
    mac.finalize().into_bytes().into()
}

/// PBKDF2 with HMAC-SHA-256, its first block.
fn stretch(password: &[u8], salt: &[u8], iterations: u32) -> Block {
    let mut last = hmac(password, &[salt, &1_u32.to_be_bytes()]);
    let mut sum = last;
    for _ in 1..iterations {
        last = hmac(password, &[&last]);
        for (byte, other) in sum.iter_mut().zip(last) {
            *byte ^= other;
        }
    }
    sum
}

impl fmt::Debug for ScramVerifier {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("ScramVerifier")
    }
}

/// Base64 of both keys.
impl Serialize for ScramVerifier {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let both = [self.stored_key, self.server_key].concat();
        to.serialize_str(&STANDARD.encode(both))
    }
}

impl<'de> Deserialize<'de> for ScramVerifier {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let bytes = STANDARD.decode(text).map_err(serde::de::Error::custom)?;
        match bytes.as_chunks::<32>() {
            (&[stored_key, server_key], []) => Ok(ScramVerifier {
                stored_key,
                server_key,
            }),
            _ => Err(serde::de::Error::custom("a SCRAM verifier has 64 bytes")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let signature = verifier.check(messages.as_bytes(), &proof).unwrap();
        assert_eq!(
            STANDARD.encode(signature),
            "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
        );
        let mut wrong = proof.clone();
        wrong[0] ^= 1;
        assert!(verifier.check(messages.as_bytes(), &wrong).is_none());
        assert!(verifier.check(b"other messages", &proof).is_none());
        assert!(verifier.check(messages.as_bytes(), b"short").is_none());
        let json = serde_json::to_string(&verifier).unwrap();
        assert_eq!(
            serde_json::from_str::<ScramVerifier>(&json).unwrap(),
            verifier
        );
    }
}
