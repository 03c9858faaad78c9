//! The recovery key: opens what backups seal, after the loss of all managers.
//!
//! It is a private key that the operator keeps outside the cluster. The cluster has only the public
//! key, so a stolen backup reveals no secret, and neither does a stolen manager's disk together
//! with an old backup.

use super::seal::{KEY_BYTES, KeyPair, from_hex};
use rand_core::Rng;
use zeroize::Zeroizing;

/// Every recovery key starts with this, so that people and secret scanners recognize it.
pub const PREFIX: &str = "swr-";

/// Hex digits of the checksum at the end of the text.
const CHECKSUM_LEN: usize = 8;

/// The private key, as people write it down.
pub struct RecoveryKey(Zeroizing<[u8; KEY_BYTES]>);

impl RecoveryKey {
    pub fn generate(rng: &mut impl Rng) -> Self {
        let mut key = Zeroizing::new([0; KEY_BYTES]);
        rng.fill_bytes(&mut *key);
        RecoveryKey(key)
    }

    /// The text: the prefix, the key in hex and its checksum.
    pub fn to_text(&self) -> Zeroizing<String> {
        let key = Zeroizing::new(base16ct::lower::encode_string(&*self.0));
        let checksum = crc32c::crc32c(&*self.0);
        Zeroizing::new(format!("{PREFIX}{}{checksum:08x}", *key))
    }

    /// Parses the text. The checksum tells a typing error from the key of another cluster.
    pub fn parse(text: &str) -> Result<Self, String> {
        let wrong = |why: &str| Err(format!("this is not a recovery key: {why}"));
        let Some(digits) = text.trim().strip_prefix(PREFIX) else {
            return wrong(&format!("it does not start with {PREFIX}"));
        };
        if digits.len() != 2 * KEY_BYTES + CHECKSUM_LEN || !digits.is_ascii() {
            let expected = 2 * KEY_BYTES + CHECKSUM_LEN;
            return wrong(&format!("{PREFIX} is not followed by {expected} digits"));
        }
        let (key, checksum) = digits.split_at(2 * KEY_BYTES);
        let key = from_hex(key).map(Zeroizing::new);
        let checksum = u32::from_str_radix(checksum, 16).ok();
        match key {
            Some(key) if checksum == Some(crc32c::crc32c(&*key)) => Ok(RecoveryKey(key)),
            _ => wrong("its checksum does not match; compare it with the original"),
        }
    }

    pub fn pair(&self) -> KeyPair {
        KeyPair::from_private(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rt::Rngs;

    #[test]
    fn typing_errors_in_a_recovery_key_are_found() {
        let key = RecoveryKey::generate(&mut Rngs::from_seed([3; 32]).stream("test"));
        let text = key.to_text();
        let read = RecoveryKey::parse(&format!(" {}\n", *text)).unwrap();
        assert_eq!(read.pair().public(), key.pair().public());
        for at in PREFIX.len()..text.len() {
            let mut bytes = text.as_bytes().to_vec();
            bytes[at] = if bytes[at] == b'7' { b'8' } else { b'7' };
            let typo = String::from_utf8(bytes).unwrap();
            assert!(RecoveryKey::parse(&typo).is_err(), "digit {at}");
        }
        for wrong in ["", "swr-", "swt-00", &text[..text.len() - 1]] {
            assert!(RecoveryKey::parse(wrong).is_err(), "{wrong}");
        }
    }
}
