//! restic's encryption: AES-256 in counter mode, authenticated with Poly1305-AES.
//!
//! ```text
//! ciphertext = IV (16 bytes), encrypted data, MAC of the encrypted data (16 bytes)
//! ```
//!
//! All keys of a repository are derived from one secret, so two writers that create it at the same
//! time agree on them. The key file exists only for `restic`.

use aes::cipher::{BlockCipherEncrypt, KeyInit, KeyIvInit, StreamCipher};
use aes::{Aes128, Aes256};
use base16ct::lower::encode_string;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hkdf::Hkdf;
use poly1305::Poly1305;
use serde_json::json;
use sha2::{Digest, Sha256};
use std::sync::atomic::{AtomicU64, Ordering};
use xxhash_rust::xxh3::xxh3_128;
use zeroize::Zeroizing;

const IV_BYTES: usize = 16;
const MAC_BYTES: usize = 16;

/// The cost of scrypt. The password has 256 random bits, so it needs no stretching.
const SCRYPT_LOG_N: u8 = 4;
/// An irreducible polynomial, which restic requires. Our chunks do not depend on it.
const CHUNKER_POLYNOMIAL: &str = "3da3358b4dc173";

pub(crate) struct Keys {
    derivation: Hkdf<Sha256>,
    master: Cipher,
    /// Secret, and different for each [`crate::Repository::new`].
    iv_seed: Zeroizing<[u8; 32]>,
    ivs_used: AtomicU64,
    /// Secret, so that a task cannot choose file names that degrade the shape of its trees.
    pub(crate) boundary_seed: u64,
}

/// The key for AES-256, and the two halves of the key for Poly1305-AES, `k` and `r`.
struct Cipher(Zeroizing<[u8; 64]>);

impl Keys {
    pub(crate) fn derive(secret: &[u8; 32], dir: &str, salt: [u8; 32]) -> Self {
        let derivation = Hkdf::new(Some(dir.as_bytes()), secret);
        Keys {
            master: Cipher(expand(&derivation, b"master key")),
            iv_seed: expand(&derivation, &[b"IV seed", &salt[..]].concat()),
            ivs_used: AtomicU64::new(0),
            boundary_seed: u64::from_le_bytes(*expand(&derivation, b"boundary seed")),
            derivation,
        }
    }

    /// Appends the ciphertext to `out`.
    pub(crate) fn encrypt_into(&self, plaintext: &[u8], out: &mut Vec<u8>) {
        // The plaintext is part of the IV, so that even a repeated salt, as after the rollback of a
        // virtual machine, does not reuse a key stream.
        let count = self.ivs_used.fetch_add(1, Ordering::Relaxed);
        let hash = Sha256::new()
            .chain_update(*self.iv_seed)
            .chain_update(count.to_le_bytes())
            .chain_update(xxh3_128(plaintext).to_le_bytes())
            .finalize();

        let iv = hash.first_chunk().expect("a hash is longer than an IV");
        self.master.encrypt_into(iv, plaintext, out);
    }

    pub(crate) fn encrypt(&self, plaintext: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        self.encrypt_into(plaintext, &mut out);
        out
    }

    /// None if the ciphertext is corrupt, or has another key.
    pub(crate) fn decrypt(&self, ciphertext: &[u8]) -> Option<Vec<u8>> {
        let (iv, rest) = ciphertext.split_first_chunk::<IV_BYTES>()?;
        let (encrypted, mac) = rest.split_last_chunk::<MAC_BYTES>()?;

        // One comparison of two integers takes constant time.
        if u128::from_le_bytes(self.master.mac(iv, encrypted)) != u128::from_le_bytes(*mac) {
            return None;
        }

        let mut plaintext = encrypted.to_vec();
        self.master.apply_key_stream(iv, &mut plaintext);
        Some(plaintext)
    }

    pub(crate) fn password(&self) -> Zeroizing<String> {
        Zeroizing::new(encode_string(&*expand::<32>(&self.derivation, b"password")))
    }

    /// The master key, encrypted with the password.
    pub(crate) fn key_file(&self) -> Vec<u8> {
        let salt = expand::<64>(&self.derivation, b"scrypt salt");
        let params = scrypt::Params::new(SCRYPT_LOG_N, 1, 1).expect("the constants are valid");
        let mut user = Cipher(Zeroizing::new([0; 64]));
        scrypt::scrypt(self.password().as_bytes(), &*salt, &params, &mut *user.0)
            .expect("the output is not empty");

        let (encryption, k, r) = self.master.parts();
        let master = json!({
            "mac": { "k": STANDARD.encode(k), "r": STANDARD.encode(r) },
            "encrypt": STANDARD.encode(encryption),
        });
        let file = json!({
            "created": "1970-01-01T00:00:00Z",
            "username": "seaworthy",
            "hostname": "",
            "kdf": "scrypt",
            "N": 1 << SCRYPT_LOG_N,
            "r": 1,
            "p": 1,
            "salt": STANDARD.encode(*salt),
            "data": STANDARD.encode(self.encrypt_constant(&user, &master.to_string())),
        });
        file.to_string().into_bytes()
    }

    pub(crate) fn config_file(&self) -> Vec<u8> {
        let config = json!({
            "version": 2,
            "id": encode_string(&*expand::<32>(&self.derivation, b"repository id")),
            "chunker_polynomial": CHUNKER_POLYNOMIAL,
        });
        self.encrypt_constant(&self.master, &config.to_string())
    }

    /// The same plaintext gives the same ciphertext.
    fn encrypt_constant(&self, cipher: &Cipher, plaintext: &str) -> Vec<u8> {
        let iv = expand(&self.derivation, format!("IV of {plaintext}").as_bytes());
        let mut out = Vec::new();
        cipher.encrypt_into(&iv, plaintext.as_bytes(), &mut out);
        out
    }
}

impl Cipher {
    fn parts(&self) -> (&[u8; 32], &[u8; 16], &[u8; 16]) {
        let (encryption, mac) = self.0.split_first_chunk().expect("it has 64 bytes");
        let (halves, _) = mac.as_chunks();
        (encryption, &halves[0], &halves[1])
    }

    fn encrypt_into(&self, iv: &[u8; IV_BYTES], plaintext: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(iv);
        let start = out.len();
        out.extend_from_slice(plaintext);
        self.apply_key_stream(iv, &mut out[start..]);

        let mac = self.mac(iv, &out[start..]);
        out.extend_from_slice(&mac);
    }

    fn apply_key_stream(&self, iv: &[u8; IV_BYTES], data: &mut [u8]) {
        let (key, ..) = self.parts();
        ctr::Ctr128BE::<Aes256>::new(key.into(), iv.into()).apply_keystream(data);
    }

    /// D. J. Bernstein, "The Poly1305-AES message-authentication code", 2005.
    fn mac(&self, iv: &[u8; IV_BYTES], data: &[u8]) -> [u8; MAC_BYTES] {
        let (_, k, r) = self.parts();
        let mut pad = (*iv).into();
        Aes128::new(k.into()).encrypt_block(&mut pad);

        let mut key = Zeroizing::new([0; 32]);
        key[..16].copy_from_slice(r);
        key[16..].copy_from_slice(&pad);
        Poly1305::new((&*key).into()).compute_unpadded(data).into()
    }
}

fn expand<const N: usize>(derivation: &Hkdf<Sha256>, purpose: &[u8]) -> Zeroizing<[u8; N]> {
    let mut key = Zeroizing::new([0; N]);
    let expanded = derivation.expand(purpose, &mut *key);
    expanded.expect("keys are far shorter than HKDF allows");
    key
}
