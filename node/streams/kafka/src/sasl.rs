//! The messages of the SASL mechanisms PLAIN (RFC 4616) and SCRAM (RFC 5802). Pure.

use crate::access::{Credential, Proof};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use identity::scram::ScramHash;

pub(crate) const PLAIN: &str = "PLAIN";
pub(crate) const SCRAM_256: &str = "SCRAM-SHA-256";
pub(crate) const SCRAM_512: &str = "SCRAM-SHA-512";

/// Reads the only message of PLAIN. A client cannot act for another user.
pub(crate) fn read_plain(message: &[u8]) -> Option<Credential> {
    let (authzid, rest) = std::str::from_utf8(message).ok()?.split_once('\0')?;
    let (name, password) = rest.split_once('\0')?;
    (authzid.is_empty() || authzid == name).then(|| Credential {
        name: name.to_owned(),
        proof: Proof::Password(password.to_owned()),
    })
}

/// An exchange of SCRAM.
pub(crate) struct Scram {
    /// Ids of keys have no characters that SCRAM escapes.
    pub(crate) name: String,
    /// What the client must repeat in its last message.
    binding: String,
    nonce: String,
    /// The messages so far, which both sides sign.
    messages: String,
}

impl Scram {
    pub(crate) fn read_first(message: &[u8]) -> Option<Scram> {
        let (binding, rest) = std::str::from_utf8(message).ok()?.split_once(',')?;
        let (authzid, client_first_bare) = rest.split_once(',')?;
        let mut fields = client_first_bare.split(',');
        let name = fields.next()?.strip_prefix("n=")?;
        let nonce = fields.next()?.strip_prefix("r=")?;
        let is_own = authzid.is_empty() || authzid.strip_prefix("a=") == Some(name);
        (is_own && matches!(binding, "n" | "y")).then(|| Scram {
            name: name.to_owned(),
            binding: STANDARD.encode(format!("{binding},{authzid},")),
            nonce: nonce.to_owned(),
            messages: client_first_bare.to_owned(),
        })
    }

    /// The server's first message.
    pub(crate) fn challenge(&mut self, nonce: &str, salt: &[u8], iterations: u32) -> String {
        self.nonce += nonce;
        let challenge = format!(
            "r={},s={},i={iterations}",
            self.nonce,
            STANDARD.encode(salt)
        );
        self.messages += &format!(",{challenge}");
        challenge
    }

    pub(crate) fn read_last(self, hash: ScramHash, message: &[u8]) -> Option<Credential> {
        let (signed, proof) = std::str::from_utf8(message).ok()?.rsplit_once(",p=")?;
        let mut fields = signed.split(',');
        let binding = fields.next()?.strip_prefix("c=")?;
        let nonce = fields.next()?.strip_prefix("r=")?;
        let proof = Proof::Scram {
            hash,
            messages: format!("{},{signed}", self.messages),
            proof: STANDARD.decode(proof).ok()?,
        };
        // Older versions of librdkafka put their own nonce in front once more.
        let is_answer = binding == self.binding && nonce.ends_with(&self.nonce);
        is_answer.then_some(Credential {
            name: self.name,
            proof,
        })
    }
}

/// The server's last message of SCRAM.
pub(crate) fn verifier(signature: Vec<u8>) -> String {
    format!("v={}", STANDARD.encode(signature))
}

#[cfg(test)]
mod tests {
    use super::*;
    use identity::scram::ScramVerifier;

    #[test]
    fn the_example_of_rfc_7677_works_and_cannot_be_replayed() {
        let nonce = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let last = format!(
            "c=biws,r=rOprNGfwEbeRWgbNEkqO{nonce},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
        );
        let exchange = |nonce| {
            let mut scram = Scram::read_first(b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO").unwrap();
            scram.challenge(nonce, &salt, 4096);
            scram
                .read_last(ScramHash::Sha256, last.as_bytes())
                .map(|last| last.proof)
        };
        assert!(exchange("another").is_none());
        let Some(Proof::Scram {
            hash,
            messages,
            proof,
        }) = exchange(nonce)
        else {
            panic!("the message is valid");
        };
        let stored = ScramVerifier::derive("pencil", &salt, 4096);
        let signature = stored.check(hash, messages.as_bytes(), &proof).unwrap();
        assert_eq!(
            verifier(signature),
            "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
        );
    }

    #[test]
    fn nobody_acts_for_another_user() {
        assert!(read_plain(b"ann\0ann\0x").is_some() && read_plain(b"bob\0ann\0x").is_none());
        assert!(Scram::read_first(b"n,a=ann,n=ann,r=1").is_some());
        assert!(Scram::read_first(b"n,a=bob,n=ann,r=1").is_none());
    }
}
