//! The cryptography of secrets, pure: encryption for one key pair, and encryption with the shared
//! data key.
//!
//! - **For one recipient** ([`seal_for`]): X25519 with an ephemeral key pair, HKDF-SHA256 over the
//!   shared secret with both public keys as salt, XChaCha20-Poly1305. Only the recipient's private
//!   key decrypts it. This is the construction of age and of the base mode of HPKE.
//! - **With the data key** ([`DataKey::seal`]): XChaCha20-Poly1305 with a random nonce of 24 bytes.
//!
//! The context of a ciphertext ([`SealContext`]) is authenticated with it, so that a ciphertext
//! that was moved elsewhere cannot be decrypted. Random numbers come in as an argument. Keys and
//! plaintexts cannot be printed by accident: no `Debug` shows them. They are wiped when dropped.

use base16ct::lower::encode_string;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305};
use hkdf::Hkdf;
use rand_core::Rng;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::Sha256;
use std::fmt;
use std::sync::Arc;
use x25519_dalek::{PublicKey as Point, StaticSecret};
use zeroize::Zeroizing;

/// First byte of every ciphertext: version of the format.
const VERSION: u8 = 1;
pub const KEY_BYTES: usize = 32;
const NONCE_BYTES: usize = 24;
/// Context for key derivation in [`derive_key`].
const PURPOSE: &[u8] = b"seaworthy sealed box 1";

/// A plaintext; wiped when dropped.
pub type Plaintext = Zeroizing<Vec<u8>>;

/// A public key; hex in JSON.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublicKey([u8; KEY_BYTES]);

pub struct KeyPair {
    /// Never leaves the node.
    private: StaticSecret,
    public: PublicKey,
}

/// The key that encrypts the secrets in the log.
#[derive(Clone)]
pub struct DataKey(Zeroizing<[u8; KEY_BYTES]>);

/// A ciphertext, base64 in memory and in JSON. A clone is cheap, because the whole fleet is copied
/// from time to time.
#[derive(Clone, PartialEq, Eq)]
pub struct Sealed(Arc<str>);

/// The context of a ciphertext. With another context it cannot be decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SealContext<'a> {
    /// The data key, encrypted for a manager.
    Share { node: u64 },
    /// A value in the log.
    Value { name: &'a str, version: u64 },
    /// A value that is sent to a worker and stored on its disk.
    Delivery {
        worker: u64,
        name: &'a str,
        version: u64,
    },
    /// The private key of the certificate authority with this fingerprint, in the log.
    Ca { fingerprint: &'a str },
    /// The data key before the current one, encrypted with the current one.
    PreviousKey { id: u64 },
    /// A value that is sent to a manager of the standby site.
    Site { name: &'a str, version: u64 },
    /// Something in a backup, sealed for the recovery key.
    Recovery {
        /// Id of the cluster that made the backup.
        cluster: u64,
        /// Name of the sealed item.
        item: &'a str,
    },
}

impl SealContext<'_> {
    /// The authenticated bytes. They differ for all contexts.
    fn bytes(self) -> Vec<u8> {
        let (kind, first, name, version) = match self {
            SealContext::Share { node } => (1_u8, node, "", 0),
            SealContext::Value { name, version } => (2, 0, name, version),
            SealContext::Delivery {
                worker,
                name,
                version,
            } => (3, worker, name, version),
            SealContext::Ca { fingerprint } => (4, 0, fingerprint, 0),
            SealContext::Recovery { cluster, item } => (5, cluster, item, 0),
            SealContext::PreviousKey { id } => (6, id, "", 0),
            SealContext::Site { name, version } => (7, 0, name, version),
        };
        let mut bytes = vec![kind];
        bytes.extend(first.to_be_bytes());
        bytes.extend(version.to_be_bytes());
        bytes.extend(name.as_bytes());
        bytes
    }
}

impl KeyPair {
    /// The key pair of a private key, which is 32 random bytes.
    pub fn from_private(private: &[u8; KEY_BYTES]) -> Self {
        let private = StaticSecret::from(*private);
        let public = PublicKey(Point::from(&private).to_bytes());
        KeyPair { private, public }
    }

    pub fn public(&self) -> PublicKey {
        self.public
    }

    /// Decrypts a ciphertext for this key pair; none if the recipient or the context differ, or if
    /// it is corrupt.
    pub fn open(&self, sealed: &Sealed, about: SealContext<'_>) -> Option<Plaintext> {
        let bytes = sealed.bytes()?;
        let (&[version], rest) = bytes.split_first_chunk()?;
        let (once, text) = rest.split_first_chunk::<KEY_BYTES>()?;
        let key = derive_key(&self.private, PublicKey(*once), *once, self.public)?;
        decrypt(&key, &[0; NONCE_BYTES], text, about).filter(|_| version == VERSION)
    }
}

fn encrypt(
    key: &[u8; KEY_BYTES],
    nonce: &[u8; NONCE_BYTES],
    clear: &[u8],
    about: SealContext<'_>,
) -> Vec<u8> {
    let aad = &about.bytes();
    let text =
        XChaCha20Poly1305::new(key.into()).encrypt(nonce.into(), Payload { msg: clear, aad });
    text.expect("a value is far shorter than the cipher allows")
}

/// Decrypts a ciphertext; none if the key, the nonce or the context differ, or if it is corrupt.
fn decrypt(
    key: &[u8; KEY_BYTES],
    nonce: &[u8; NONCE_BYTES],
    text: &[u8],
    about: SealContext<'_>,
) -> Option<Plaintext> {
    let aad = &about.bytes();
    let text = Payload { msg: text, aad };
    let clear = XChaCha20Poly1305::new(key.into()).decrypt(nonce.into(), text);
    clear.ok().map(Zeroizing::new)
}

/// Encrypts `clear` for the private key of `to`. None if `to` is not a usable key.
pub fn seal_for(
    to: PublicKey,
    clear: &[u8],
    about: SealContext<'_>,
    rng: &mut impl Rng,
) -> Option<Sealed> {
    let mut private = Zeroizing::new([0; KEY_BYTES]);
    rng.fill_bytes(&mut *private);
    let once = KeyPair::from_private(&private);
    let key = derive_key(&once.private, to, once.public.0, to)?;
    // The key is used only once, so a constant nonce is safe.
    let text = encrypt(&key, &[0; NONCE_BYTES], clear, about);
    Some(Sealed::encode(&once.public.0, &text))
}

/// Derives the key for [`seal_for`]; none if the other public key gives no secret (a point of low
/// order).
fn derive_key(
    private: &StaticSecret,
    other: PublicKey,
    once: [u8; KEY_BYTES],
    to: PublicKey,
) -> Option<Zeroizing<[u8; KEY_BYTES]>> {
    let shared = private.diffie_hellman(&Point::from(other.0));
    if !shared.was_contributory() {
        return None;
    }
    let salt = [once, to.0].concat();
    let mut key = Zeroizing::new([0; KEY_BYTES]);
    let expanded = Hkdf::<Sha256>::new(Some(&salt), shared.as_bytes()).expand(PURPOSE, &mut *key);
    expanded.ok().map(|()| key)
}

impl DataKey {
    /// Generates a key.
    pub fn generate(rng: &mut impl Rng) -> Self {
        let mut key = Zeroizing::new([0; KEY_BYTES]);
        rng.fill_bytes(&mut *key);
        DataKey(key)
    }

    /// The data key in a decrypted share.
    pub fn from_plaintext(clear: &[u8]) -> Option<Self> {
        let key: [u8; KEY_BYTES] = clear.try_into().ok()?;
        Some(DataKey(Zeroizing::new(key)))
    }

    /// The key itself, to be encrypted for a manager.
    pub fn bytes(&self) -> &[u8] {
        &*self.0
    }

    /// Encrypts `clear` with this key.
    pub fn seal(&self, clear: &[u8], about: SealContext<'_>, rng: &mut impl Rng) -> Sealed {
        let mut nonce = [0; NONCE_BYTES];
        rng.fill_bytes(&mut nonce);
        Sealed::encode(&nonce, &encrypt(&self.0, &nonce, clear, about))
    }

    /// Decrypts a ciphertext of this key; none if the key or the context differ, or if it is
    /// corrupt.
    pub fn open(&self, sealed: &Sealed, about: SealContext<'_>) -> Option<Plaintext> {
        let bytes = sealed.bytes()?;
        let (&[version], rest) = bytes.split_first_chunk()?;
        let (nonce, text) = rest.split_first_chunk::<NONCE_BYTES>()?;
        decrypt(&self.0, nonce, text, about).filter(|_| version == VERSION)
    }
}

impl Sealed {
    /// `head` is the ephemeral public key, or the nonce.
    fn encode(head: &[u8], text: &[u8]) -> Self {
        let bytes = [&[VERSION], head, text].concat();
        Sealed(STANDARD_NO_PAD.encode(bytes).into())
    }

    fn bytes(&self) -> Option<Vec<u8>> {
        STANDARD_NO_PAD.decode(&*self.0).ok()
    }

    /// Length of the base64 text, bytes.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Sealed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Sealed({} bytes)", self.len())
    }
}

impl Serialize for Sealed {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Sealed {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from).map(|text| Sealed(text.into()))
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&encode_string(&self.0))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "PublicKey({self})")
    }
}

impl fmt::Debug for KeyPair {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "KeyPair({})", self.public)
    }
}

/// Parses 64 hex digits to 32 bytes.
pub(super) fn from_hex(text: &str) -> Option<[u8; KEY_BYTES]> {
    let mut bytes = [0; KEY_BYTES];
    let length = base16ct::mixed::decode(text, &mut bytes).ok()?.len();
    (length == KEY_BYTES).then_some(bytes)
}

impl Serialize for PublicKey {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for PublicKey {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let key = from_hex(&text).map(PublicKey);
        key.ok_or_else(|| serde::de::Error::custom("a public key is 64 hex digits"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rt::Rngs;

    fn pair(byte: u8) -> KeyPair {
        KeyPair::from_private(&[byte; KEY_BYTES])
    }

    const ABOUT: SealContext<'static> = SealContext::Delivery {
        worker: 7,
        name: "db",
        version: 3,
    };

    proptest! {
        #[test]
        fn ciphertext_opens_only_with_its_key_and_context(clear: Vec<u8>, seed: [u8; 32], flip: usize) {
            let mut rng = Rngs::from_seed(seed).stream("test");
            let sealed = seal_for(pair(1).public(), &clear, ABOUT, &mut rng).unwrap();
            prop_assert_eq!(&*pair(1).open(&sealed, ABOUT).unwrap(), &clear);
            prop_assert!(pair(2).open(&sealed, ABOUT).is_none());
            let other = SealContext::Delivery { worker: 8, name: "db", version: 3 };
            prop_assert!(pair(1).open(&sealed, other).is_none());
            let damaged = flipped(&sealed, flip);
            prop_assert!(pair(1).open(&damaged, ABOUT).is_none());
            let key = DataKey::generate(&mut rng);
            let sealed = key.seal(&clear, ABOUT, &mut rng);
            prop_assert_eq!(&*key.open(&sealed, ABOUT).unwrap(), &clear);
            let value = SealContext::Value { name: "db", version: 3 };
            prop_assert!(key.open(&sealed, value).is_none());
            prop_assert!(key.open(&flipped(&sealed, flip), ABOUT).is_none());
            prop_assert!(DataKey::generate(&mut rng).open(&sealed, ABOUT).is_none());
        }

        #[test]
        fn open_never_panics(text: String) {
            let sealed = Sealed(text.into());
            prop_assert!(pair(1).open(&sealed, ABOUT).is_none());
        }
    }

    fn flipped(sealed: &Sealed, at: usize) -> Sealed {
        let mut bytes = sealed.bytes().unwrap();
        let at = at % bytes.len();
        bytes[at] ^= 1;
        Sealed(STANDARD_NO_PAD.encode(bytes).into())
    }

    #[test]
    fn sealing_twice_gives_different_ciphertexts() {
        let mut rng = Rngs::from_seed([5; 32]).stream("test");
        let mut seal = || seal_for(pair(1).public(), b"x", ABOUT, &mut rng).unwrap();
        assert_ne!(seal(), seal());
    }

    #[test]
    fn low_order_public_key_is_refused() {
        let mut rng = Rngs::from_seed([5; 32]).stream("test");
        assert!(seal_for(PublicKey([0; KEY_BYTES]), b"x", ABOUT, &mut rng).is_none());
    }

    #[test]
    fn public_keys_are_hex_and_private_keys_are_never_shown() {
        let json = serde_json::to_string(&pair(1).public()).unwrap();
        assert_eq!(json.len(), 2 + 2 * KEY_BYTES);
        let back: PublicKey = serde_json::from_str(&json).unwrap();
        assert_eq!(back, pair(1).public());
        assert!(serde_json::from_str::<PublicKey>("\"00\"").is_err());
        assert!(!format!("{:?}", pair(1)).contains("0101"));
    }
}
