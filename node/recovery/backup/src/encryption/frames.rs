//! The format of an encrypted object. No I/O.
//!
//! ```text
//! object = frames; all but the last one have 64 KiB of plaintext
//! frame  = header, ciphertext, tag (ChaCha20-Poly1305)
//! header = "SEACRYP" 0x01, id of the storage key u64, salt (24 bytes), crc32c of all that u32
//! ```
//!
//! Every frame repeats the header, so a range is read with one request. The checksum tells a
//! corrupt id from a key that the reader lacks.
//!
//! The object's key is derived from the storage key, the random salt and the object's name. The
//! nonce has the frame's number, and whether it is the last one. So frames cannot be reordered, cut
//! off, or moved to another object.

use crate::keys::{Keyring, StorageKey, missing_key};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use rt::storage::Error;
use std::ops::Range;

/// The first bytes of every frame; the last one is the version.
const MAGIC: [u8; 8] = *b"SEACRYP\x01";
pub(super) const SALT_BYTES: usize = 24;
const HEADER_BYTES: usize = MAGIC.len() + 8 + SALT_BYTES + 4;
const TAG_BYTES: usize = 16;
const OVERHEAD_BYTES: usize = HEADER_BYTES + TAG_BYTES;
/// The plaintext of a full frame.
pub(crate) const PLAIN_BYTES: usize = 64 << 10;
pub(crate) const FRAME_BYTES: usize = PLAIN_BYTES + OVERHEAD_BYTES;
const PURPOSE: &[u8] = b"seaworthy object 1 ";

/// Encrypts one object, part by part.
pub(super) struct Encryptor {
    key: LessSafeKey,
    header: Vec<u8>,
    next_frame: u64,
    /// At most one frame. It waits until it is known whether more follows.
    pending: Vec<u8>,
}

impl Encryptor {
    pub(super) fn new(key: &StorageKey, salt: &[u8; SALT_BYTES], name: &str) -> Self {
        Encryptor {
            key: object_key(key, salt, name),
            header: header(key.id, salt),
            next_frame: 0,
            pending: Vec::new(),
        }
    }

    /// Returns the frames that are complete.
    pub(super) fn push(&mut self, mut part: &[u8]) -> Vec<u8> {
        let frames = (self.pending.len() + part.len()) / PLAIN_BYTES;
        let mut out = Vec::with_capacity(frames * FRAME_BYTES);
        while !part.is_empty() {
            if self.pending.len() == PLAIN_BYTES {
                self.seal_pending(false, &mut out);
            }
            let room = PLAIN_BYTES - self.pending.len();
            let (front, rest) = part.split_at(room.min(part.len()));
            self.pending.extend_from_slice(front);
            part = rest;
        }
        out
    }

    /// Returns the last frame.
    pub(super) fn finish(mut self) -> Vec<u8> {
        let mut out = Vec::new();
        self.seal_pending(true, &mut out);
        out
    }

    fn seal_pending(&mut self, is_last: bool, out: &mut Vec<u8>) {
        let nonce = nonce(self.next_frame, is_last);
        let tag = self
            .key
            .seal_in_place_separate_tag(nonce, Aad::empty(), &mut self.pending)
            .expect("a frame is far shorter than the cipher allows");

        out.extend_from_slice(&self.header);
        out.append(&mut self.pending);
        out.extend_from_slice(tag.as_ref());
        self.next_frame += 1;
    }
}

/// The length of the plaintext of an object. A frame that is too short counts as one byte, so that
/// a reader gets to it, and fails.
pub(super) fn plain_bytes(stored_bytes: u64) -> u64 {
    if stored_bytes == OVERHEAD_BYTES as u64 {
        return 0;
    }
    let last = match stored_bytes % FRAME_BYTES as u64 {
        0 => 0,
        rest => rest.saturating_sub(OVERHEAD_BYTES as u64).max(1),
    };
    stored_bytes / FRAME_BYTES as u64 * PLAIN_BYTES as u64 + last
}

/// The stored bytes that [`decrypt`] needs for a range of the plaintext: its frames, and one more
/// byte, which tells whether the object ends with them.
pub(super) fn stored_range(plain: &Range<u64>) -> Range<u64> {
    let first = plain.start / PLAIN_BYTES as u64;
    let end = plain.end.div_ceil(PLAIN_BYTES as u64);
    let offset = |frame: u64| frame.saturating_mul(FRAME_BYTES as u64);
    offset(first)..offset(end).saturating_add(1)
}

/// Decrypts what the storage has returned for the [`stored_range`] of `plain`.
pub(super) fn decrypt(
    keys: &Keyring,
    name: &str,
    plain: &Range<u64>,
    stored: &[u8],
) -> Result<Vec<u8>, Error> {
    let corrupt = |why: String| Error::Corrupt {
        name: name.to_owned(),
        why,
    };
    let (id, salt) = parse_header(stored)
        .ok_or_else(|| corrupt("it has no valid encryption header (version 1)".to_owned()))?;
    let key = keys.get(id).filter(|_| id != 0);
    let key = key.ok_or_else(|| Error::Failed(missing_key(name, id)))?;
    let (key, header) = (object_key(&key, salt, name), &stored[..HEADER_BYTES]);

    let numbers = plain.start / PLAIN_BYTES as u64..plain.end.div_ceil(PLAIN_BYTES as u64);
    let (mut out, mut rest) = (Vec::with_capacity(stored.len()), stored);
    for (number, frame) in numbers.zip(stored.chunks(FRAME_BYTES)) {
        rest = &rest[frame.len()..];
        let failed = || corrupt(format!("frame {number} fails its authentication"));

        let start = out.len();
        out.extend_from_slice(frame.strip_prefix(header).ok_or_else(failed)?);
        let nonce = nonce(number, rest.is_empty());
        let opened = key.open_in_place(nonce, Aad::empty(), &mut out[start..]);
        opened.map_err(|_| failed())?;
        out.truncate(out.len() - TAG_BYTES);
    }

    let skipped = (plain.start % PLAIN_BYTES as u64) as usize;
    out.drain(..skipped.min(out.len()));
    out.truncate(usize::try_from(plain.end - plain.start).unwrap_or(usize::MAX));
    Ok(out)
}

fn header(id: u64, salt: &[u8; SALT_BYTES]) -> Vec<u8> {
    let mut header = [&MAGIC[..], &id.to_le_bytes(), salt].concat();
    header.extend(crc32c::crc32c(&header).to_le_bytes());
    header
}

fn parse_header(frame: &[u8]) -> Option<(u64, &[u8; SALT_BYTES])> {
    let (id, rest) = frame.strip_prefix(&MAGIC)?.split_first_chunk()?;
    let (id, salt) = (u64::from_le_bytes(*id), rest.first_chunk()?);
    frame.starts_with(&header(id, salt)).then_some((id, salt))
}

fn object_key(key: &StorageKey, salt: &[u8], name: &str) -> LessSafeKey {
    let extracted = Salt::new(HKDF_SHA256, salt).extract(&*key.secret);
    let info = [PURPOSE, name.as_bytes()];
    let expanded = extracted.expand(&info, &CHACHA20_POLY1305);
    LessSafeKey::new(UnboundKey::from(expanded.expect("HKDF yields 32 bytes")))
}

fn nonce(frame: u64, is_last: bool) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[..8].copy_from_slice(&frame.to_le_bytes());
    nonce[8] = u8::from(is_last);
    Nonce::assume_unique_for_key(nonce)
}
