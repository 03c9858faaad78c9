//! Signed tokens: short-lived bearer tokens with the permissions of an API key. They are JSON Web
//! Tokens (RFC 7519) that the cluster's CA signs with ES256. Nothing is stored about them.
//!
//! ```text
//! HEADER.CLAIMS.SIGNATURE    each in base64url
//! ```
//!
//! The header is always the same, so a token cannot choose its algorithm or key. The signed bytes
//! begin with that header and those of a certificate with a DER tag, so no signature fits both.

use crate::api_key::SecretId;
use crate::ca::CertificateAuthority;
use crate::certificate::Certificate;
use crate::name::UserName;
use crate::trust::TrustBundle;
use base::types::ClusterId;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use p256::ecdsa::Signature;
use p256::ecdsa::signature::Signer;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use zeroize::Zeroizing;

/// Every JSON Web Token starts with this: `{"` in base64.
pub const PREFIX: &str = "eyJ";
/// Default lifetime.
pub const LIFETIME: Duration = Duration::from_hours(1);
/// Maximum lifetime.
pub const LIFETIME_MAX: Duration = Duration::from_hours(24);
/// `{"alg":"ES256","typ":"JWT"}`.
const HEADER: &str = "eyJhbGciOiJFUzI1NiIsInR5cCI6IkpXVCJ9";
/// Maximum length of the text, bytes. Ours have less than 400.
const TEXT_BYTES_MAX: usize = 1 << 10;

/// What a token says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    #[serde(rename = "iss")]
    pub cluster: ClusterId,
    /// For people who read the token. Managers use the user of the API key.
    #[serde(rename = "sub")]
    pub user: UserName,
    #[serde(rename = "key")]
    pub secret: SecretId,
    /// It is refused from then on, seconds since the Unix epoch.
    #[serde(rename = "exp")]
    pub end_s: u64,
}

/// Why a token is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenRefused {
    #[error("the token is incomplete, or was not created by `seaworthy api-key token`")]
    Malformed,
    #[error("the token was not signed by this cluster's CA")]
    UnknownCa,
    #[error("the token belongs to another cluster, {0}")]
    OtherCluster(ClusterId),
    #[error("the token has expired")]
    Expired,
}

impl Claims {
    /// Milliseconds since the Unix epoch.
    pub fn end_ms(&self) -> u64 {
        self.end_s.saturating_mul(1_000)
    }
}

/// Makes the text of a token.
pub fn sign(authority: &CertificateAuthority, claims: &Claims) -> Zeroizing<String> {
    let claims = serde_json::to_vec(claims).expect("claims are plain text and numbers");
    let signed = format!("{HEADER}.{}", URL_SAFE_NO_PAD.encode(claims));
    let signature: Signature = authority.key.signer().sign(signed.as_bytes());
    let signature = URL_SAFE_NO_PAD.encode(signature.to_bytes());
    Zeroizing::new(format!("{signed}.{signature}"))
}

/// Checks the text of a token at `now_ms`. Its API key is checked separately. `trust` is none on a
/// manager that knows no CA.
pub fn check(text: &str, trust: Option<&TrustBundle>, now_ms: u64) -> Result<Claims, TokenRefused> {
    let (signed, claims, signature) = parse(text).ok_or(TokenRefused::Malformed)?;
    let is_signer = |root| has_signed(root, signed, &signature);
    let trust = trust.filter(|trust| trust.roots().any(is_signer));
    if trust.ok_or(TokenRefused::UnknownCa)?.cluster != claims.cluster {
        return Err(TokenRefused::OtherCluster(claims.cluster));
    }
    if now_ms < claims.end_ms() {
        Ok(claims)
    } else {
        Err(TokenRefused::Expired)
    }
}

/// The signed part, the claims and the signature in a text; none if it is no token of ours.
fn parse(text: &str) -> Option<(&str, Claims, Signature)> {
    if text.len() > TEXT_BYTES_MAX {
        return None;
    }
    let (signed, signature) = text.rsplit_once('.')?;
    let claims = signed.strip_prefix(HEADER)?.strip_prefix('.')?;
    let claims = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims).ok()?).ok()?;
    let signature = Signature::from_slice(&URL_SAFE_NO_PAD.decode(signature).ok()?).ok()?;
    Some((signed, claims, signature))
}

fn has_signed(root: &Certificate, message: &str, signature: &Signature) -> bool {
    root.has_signed(message.as_bytes(), signature.to_der().as_bytes())
}
