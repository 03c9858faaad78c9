//! Admin keys: short-lived keys with all permissions, for operators who have no API key, such as
//! the first administrator of a cluster, or after the last API key was lost.
//!
//! Whoever can read the data directory of a manager can make one there, also while no manager runs:
//! the private key of the manager's certificate signs it. Every manager accepts it until it ends,
//! until the certificate expires, or until the manager that signed it is removed.
//!
//! ```text
//! swa-DATA    DATA: end (8 bytes), length of the certificate (2 bytes), certificate, signature
//! ```

use crate::certificate::CERTIFICATE_BYTES_MAX;
use crate::credentials::Credentials;
use crate::name::Subject;
use crate::trust::{Peer, Rejection, TrustBundle, Usage};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use std::time::Duration;
use zeroize::Zeroizing;

/// Every admin key starts with this, so that people and secret scanners recognise it.
pub const PREFIX: &str = "swa-";
/// Maximum lifetime.
pub const LIFETIME_MAX: Duration = Duration::from_hours(24);
/// Signed before the end of the key, so that the signature fits nothing else.
const PURPOSE: &[u8] = b"seaworthy admin key 1";
const END_BYTES: usize = 8;
const LENGTH_BYTES: usize = 2;
/// Maximum length of the text: that of the certificate, and a little more.
const TEXT_BYTES_MAX: usize = 2 * CERTIFICATE_BYTES_MAX;

/// Why an admin key is not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminKeyRefused {
    #[error("the admin key is incomplete or wrong")]
    Wrong,
    #[error("the admin key has expired: create a new one")]
    Expired,
    #[error("the admin key is valid for more than {LIFETIME_MAX:?}: check the clocks")]
    TooLong,
    #[error("the admin key was not issued by a manager of this cluster: {0}")]
    Rejected(#[from] Rejection),
}

/// Makes a key that ends at `end_ms`, milliseconds since the Unix epoch. `credentials` are those of
/// a manager; others are refused when the key is used.
pub fn create(credentials: &Credentials, end_ms: u64) -> Zeroizing<String> {
    let certificate = credentials.certificate().der();
    let length = u16::try_from(certificate.len()).expect("certificates are short");
    let signature = credentials.key.sign(&signed(end_ms));
    let data = [
        &end_ms.to_be_bytes()[..],
        &length.to_be_bytes(),
        certificate,
        &signature,
    ];
    let data = Zeroizing::new(data.concat());
    Zeroizing::new(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(&*data)))
}

/// When a key claims to expire, milliseconds since the Unix epoch. Does not verify it.
pub fn expires_ms(text: &str) -> Option<u64> {
    parse(text).map(|(end_ms, ..)| end_ms)
}

/// Checks the text of a key at `now_ms`. Returns the manager that made it; whether that was removed
/// is checked separately.
pub fn check(text: &str, trust: &TrustBundle, now_ms: u64) -> Result<Peer, AdminKeyRefused> {
    let (end_ms, certificate, signature) = parse(text).ok_or(AdminKeyRefused::Wrong)?;
    let peer = trust.verify(&certificate, &[], Usage::Client, now_ms)?;
    peer.check_expiry(now_ms)?;
    let is_manager = matches!(peer.identity.subject, Subject::Manager(_));
    let is_signed = peer.certificate.has_signed(&signed(end_ms), &signature);
    if !is_manager || !is_signed {
        return Err(AdminKeyRefused::Wrong);
    }
    match Duration::from_millis(end_ms.saturating_sub(now_ms)) {
        Duration::ZERO => Err(AdminKeyRefused::Expired),
        left if left > LIFETIME_MAX => Err(AdminKeyRefused::TooLong),
        _ => Ok(peer),
    }
}

/// End, certificate and signature in the text of a key; none if it is not one.
fn parse(text: &str) -> Option<(u64, Vec<u8>, Vec<u8>)> {
    let data = text.strip_prefix(PREFIX)?;
    if data.len() > TEXT_BYTES_MAX {
        return None;
    }
    let data = URL_SAFE_NO_PAD.decode(data).ok()?;
    let (end_ms, rest) = data.split_first_chunk::<END_BYTES>()?;
    let (length, rest) = rest.split_first_chunk::<LENGTH_BYTES>()?;
    let length = usize::from(u16::from_be_bytes(*length));
    let (certificate, signature) = rest.split_at_checked(length)?;
    Some((
        u64::from_be_bytes(*end_ms),
        certificate.to_vec(),
        signature.to_vec(),
    ))
}

fn signed(end_ms: u64) -> Vec<u8> {
    [PURPOSE, &end_ms.to_be_bytes()].concat()
}
