//! API keys: bearer tokens of programs, and their passwords for the Kafka and etcd protocols.
//!
//! ```text
//! swk-ID-SECRET
//! ```
//!
//! The text is shown once, when the key is made or rotated. The log has the id, by which people and
//! lists name the key, a hash of the text, and the [`ScramVerifier`] of the same text.

use crate::name::{Subject, UserName};
use crate::permissions::{Grants, MissingPermission};
use crate::scram::{ITERATIONS, ScramHash, ScramVerifier};
use base::types::NodeId;
use base16ct::lower::{decode_vec, encode_string};
use rand_core::Rng;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::time::Duration;
use zeroize::Zeroizing;

/// Every API key starts with this, so that people and secret scanners recognise it.
pub const PREFIX: &str = "swk-";
/// Maximum time for which the secret before a rotation is accepted.
pub const OVERLAP_MAX: Duration = Duration::from_hours(30 * 24);
const ID_BYTES: usize = 6;
const SECRET_BYTES: usize = 16;
const SALT_BYTES: usize = 16;
/// Hex digits that tell the secrets of one key apart.
const SECRET_ID_DIGITS: usize = 16;

/// An API key in the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKey {
    /// Part of the text, and the user name for Kafka and etcd clients.
    pub id: String,
    /// Who uses it. Appears in events.
    pub user: UserName,
    /// What it may do; never more than its maker.
    pub grants: Grants,
    pub created_ms: u64,
    /// It is refused from then on. None: it does not expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked_ms: Option<u64>,
    /// The manager whose machine stores the key. The key is revoked when that member is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<NodeId>,
    /// Salt of the SCRAM verifiers, hex. Both have the same, because a server sends it before it
    /// knows which of the two secrets a client has.
    pub salt: String,
    pub iterations: u32,
    pub secret: StoredSecret,
    /// The secret before the last rotation, and until when it is accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<(StoredSecret, u64)>,
}

/// What is stored of the text of an API key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSecret {
    /// SHA-256 of the text, hex. A slow hash would only slow down requests: nobody guesses a random
    /// secret of 128 bits.
    hash: String,
    scram: ScramVerifier,
}

/// Names one secret of an API key, as `ID.DIGITS`. Certificates and signed tokens contain it, so
/// they end with this secret. It is public and proves nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SecretId(UserName);

/// The text of an API key, which is shown once. Wiped when dropped.
pub type ApiKeyText = Zeroizing<String>;

/// Why an API key is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApiKeyRefused {
    #[error("the API key is invalid")]
    Wrong,
    #[error("the API key has expired")]
    Expired,
    #[error("the API key was revoked")]
    Revoked,
}

impl ApiKey {
    /// Makes a key for `user` with `grants`. Refused if its maker does not have them all.
    pub fn create(
        user: UserName,
        grants: Grants,
        maker: &Grants,
        expires_ms: Option<u64>,
        now_ms: u64,
        rng: &mut impl Rng,
    ) -> Result<(ApiKeyText, ApiKey), MissingPermission> {
        maker.check_includes(&grants)?;
        let id = random_hex::<ID_BYTES>(rng);
        let salt = random_hex::<SALT_BYTES>(rng);
        let (text, secret) = new_secret(&id, &salt, ITERATIONS, rng);
        let key = ApiKey {
            id: id.to_string(),
            user,
            grants,
            created_ms: now_ms,
            expires_ms,
            revoked_ms: None,
            member: None,
            salt: salt.to_string(),
            iterations: ITERATIONS,
            secret,
            previous: None,
        };
        Ok((text, key))
    }

    /// Gives the key a new secret. The old one is accepted for `overlap`, at most [`OVERLAP_MAX`].
    /// A secret from before an unfinished rotation ends at once. Refused if `caller`, who learns
    /// the new secret, does not have all permissions of the key.
    pub fn rotate(
        &self,
        caller: &Grants,
        overlap: Duration,
        now_ms: u64,
        rng: &mut impl Rng,
    ) -> Result<(ApiKeyText, ApiKey), MissingPermission> {
        caller.check_includes(&self.grants)?;
        let (text, secret) = new_secret(&self.id, &self.salt, self.iterations, rng);
        Ok((text, self.with_secret(secret, overlap, now_ms)))
    }

    /// The key after its rotation to `secret`, for the replicated state: the time of the log entry
    /// replaces that of the manager that made the secret.
    pub fn with_secret(&self, secret: StoredSecret, overlap: Duration, now_ms: u64) -> Self {
        let overlap = u64::try_from(overlap.min(OVERLAP_MAX).as_millis()).unwrap_or(u64::MAX);
        let mut key = self.clone();
        let old = std::mem::replace(&mut key.secret, secret);
        key.previous = Some((old, now_ms.saturating_add(overlap)));
        key
    }

    /// The key as if it had been created at `created_ms`, with the same lifetime: the time of the
    /// log entry replaces that of the manager that made the key.
    pub fn with_creation_time(&self, created_ms: u64) -> Self {
        let lifetime = |end: u64| end.saturating_sub(self.created_ms);
        let expires_ms = self.expires_ms.map(lifetime);
        ApiKey {
            created_ms,
            expires_ms: expires_ms.map(|lifetime| created_ms.saturating_add(lifetime)),
            ..self.clone()
        }
    }

    /// Ends the key. It stays in lists, for audits.
    pub fn revoke(&self, now_ms: u64) -> Self {
        ApiKey {
            revoked_ms: self.revoked_ms.or(Some(now_ms)),
            ..self.clone()
        }
    }

    /// Checks the text of a key that a client sent. [`id_of`] finds its record.
    pub fn check(&self, text: &str, now_ms: u64) -> Result<(), ApiKeyRefused> {
        let hash = hash(text);
        // Comparing hashes may take any time: a client cannot choose them.
        let mut secrets = self.secrets(now_ms);
        if secrets.any(|secret| secret.hash == hash) {
            self.check_state(now_ms)
        } else {
            Err(ApiKeyRefused::Wrong)
        }
    }

    /// Names the secret in `text`, which [`ApiKey::check`] has accepted.
    pub fn secret_id(&self, text: &str) -> SecretId {
        SecretId::new(&self.id, &hash(text))
    }

    /// As [`ApiKey::check`], for the secret that a verified certificate or token names.
    pub fn check_secret_id(&self, id: &SecretId, now_ms: u64) -> Result<(), ApiKeyRefused> {
        let mut secrets = self.secrets(now_ms);
        if secrets.any(|secret| SecretId::new(&self.id, &secret.hash) == *id) {
            self.check_state(now_ms)
        } else {
            Err(ApiKeyRefused::Wrong)
        }
    }

    /// Checks the proof of a SCRAM client; returns the server's signature for it.
    pub fn check_scram(
        &self,
        hash: ScramHash,
        messages: &[u8],
        proof: &[u8],
        now_ms: u64,
    ) -> Result<Vec<u8>, ApiKeyRefused> {
        let mut secrets = self.secrets(now_ms);
        let signature = secrets.find_map(|secret| secret.scram.check(hash, messages, proof));
        let signature = signature.ok_or(ApiKeyRefused::Wrong)?;
        self.check_state(now_ms).map(|()| signature)
    }

    /// The salt for SCRAM; none if the record is corrupt.
    pub fn salt_bytes(&self) -> Option<Vec<u8>> {
        decode_vec(&self.salt).ok()
    }

    /// Whether nobody can use the key any more.
    pub fn is_expired_or_revoked(&self, now_ms: u64) -> bool {
        self.check_state(now_ms).is_err()
    }

    /// Only who knows the secret learns that a key was revoked or has expired.
    fn check_state(&self, now_ms: u64) -> Result<(), ApiKeyRefused> {
        if self.revoked_ms.is_some() {
            return Err(ApiKeyRefused::Revoked);
        }
        if self.expires_ms.is_some_and(|end| now_ms >= end) {
            return Err(ApiKeyRefused::Expired);
        }
        Ok(())
    }

    /// The secrets that are accepted at `now_ms`.
    fn secrets(&self, now_ms: u64) -> impl Iterator<Item = &StoredSecret> {
        let previous = self.previous.iter().filter(move |(_, end)| now_ms < *end);
        std::iter::once(&self.secret).chain(previous.map(|(secret, _)| secret))
    }
}

impl SecretId {
    fn new(key_id: &str, stored_hash: &str) -> Self {
        let name = format!("{key_id}.{}", &hash(stored_hash)[..SECRET_ID_DIGITS]);
        SecretId(name.parse().expect("ids of keys are hex digits"))
    }

    /// The secret that a certificate with this subject names; none for nodes.
    pub fn of(subject: &Subject) -> Option<Self> {
        match subject {
            Subject::User(name) => Some(SecretId(name.clone())),
            Subject::Manager(_) | Subject::Worker(_) => None,
        }
    }

    /// The subject of certificates for this secret. It is never a node.
    pub fn subject(&self) -> Subject {
        Subject::User(self.0.clone())
    }

    /// The id of the API key.
    pub fn key_id(&self) -> &str {
        let name = self.0.as_str();
        name.split_once('.').map_or(name, |(id, _)| id)
    }
}

/// The id in the text of an API key; none if it is not one.
pub fn id_of(text: &str) -> Option<&str> {
    let (id, secret) = text.strip_prefix(PREFIX)?.split_once('-')?;
    let is_whole =
        decode_vec(id).ok()?.len() == ID_BYTES && decode_vec(secret).ok()?.len() == SECRET_BYTES;
    is_whole.then_some(id)
}

/// The name of the account of the key `id` in all protocols ([`rt::budget`]). Admin keys have no
/// id, and share one account.
pub fn owner(id: Option<&str>) -> String {
    id.map_or_else(|| "the admin key".to_owned(), |id| format!("API key {id}"))
}

fn new_secret(
    id: &str,
    salt: &str,
    iterations: u32,
    rng: &mut impl Rng,
) -> (ApiKeyText, StoredSecret) {
    let secret = random_hex::<SECRET_BYTES>(rng);
    let text = Zeroizing::new(format!("{PREFIX}{id}-{}", *secret));
    let salt = decode_vec(salt).unwrap_or_default();
    let stored = StoredSecret {
        hash: hash(&text),
        scram: ScramVerifier::derive(&text, &salt, iterations),
    };
    (text, stored)
}

fn hash(text: &str) -> String {
    encode_string(&Sha256::digest(text))
}

fn random_hex<const BYTES: usize>(rng: &mut impl Rng) -> Zeroizing<String> {
    let mut bytes = Zeroizing::new([0; BYTES]);
    rng.fill_bytes(&mut *bytes);
    Zeroizing::new(encode_string(&*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::rng::Rngs;
    use proptest::prelude::*;
    use rand_chacha::ChaCha8Rng;

    const HOUR: Duration = Duration::from_hours(1);

    fn rng() -> ChaCha8Rng {
        Rngs::from_seed([1; 32]).stream("test")
    }

    fn create(expires_ms: Option<u64>) -> (ApiKeyText, ApiKey) {
        let grants = Grants::parse(["operate:topic/orders"]).unwrap();
        let user = "shop".parse().unwrap();
        ApiKey::create(user, grants, &Grants::all(), expires_ms, 1_000, &mut rng()).unwrap()
    }

    #[test]
    fn key_is_accepted_until_it_expires_or_is_revoked() {
        let (text, key) = create(Some(5_000));
        assert_eq!(id_of(&text), Some(&*key.id));
        assert_eq!(key.check(&text, 4_999), Ok(()));
        assert_eq!(key.check(&text, 5_000), Err(ApiKeyRefused::Expired));
        assert_eq!(
            key.revoke(2_000).check(&text, 2_000),
            Err(ApiKeyRefused::Revoked)
        );
        let wrong = format!("{PREFIX}{}-{}", key.id, "0".repeat(32));
        assert_eq!(id_of(&wrong), Some(&*key.id));
        assert_eq!(
            key.revoke(2_000).check(&wrong, 2_000),
            Err(ApiKeyRefused::Wrong)
        );
    }

    #[test]
    fn stored_key_does_not_contain_the_secret() {
        let (text, key) = create(None);
        let stored = serde_json::to_string(&key).unwrap();
        assert!(!stored.contains(&text[text.len() - 32..]), "{stored}");
        assert_eq!(serde_json::from_str::<ApiKey>(&stored).unwrap(), key);
    }

    #[test]
    fn both_secrets_are_accepted_during_a_rotation() {
        let (old, key) = create(None);
        let mut rng = Rngs::from_seed([2; 32]).stream("test");
        let reader = Grants::parse(["read"]).unwrap();
        assert!(key.rotate(&reader, HOUR, 2_000, &mut rng).is_err());
        let own = key.grants.clone();
        let (new, key) = key.rotate(&own, HOUR, 2_000, &mut rng).unwrap();
        assert_ne!(old, new);
        assert_eq!(
            (key.check(&old, 2_000), key.check(&new, 2_000)),
            (Ok(()), Ok(()))
        );
        let later = 2_000 + 3_600_000;
        assert_eq!(key.check(&old, later), Err(ApiKeyRefused::Wrong));
        assert_eq!(key.check(&new, later), Ok(()));
    }

    #[test]
    fn secret_id_is_accepted_as_long_as_its_secret() {
        let (old, key) = create(None);
        let mut rng = Rngs::from_seed([2; 32]).stream("test");
        let (new, key) = key.rotate(&Grants::all(), HOUR, 0, &mut rng).unwrap();
        assert_eq!(key.secret_id(&old).key_id(), key.id);
        for key in [key.revoke(0), key] {
            for (text, now_ms) in [(&old, 1), (&new, 1), (&old, 3_600_000), (&new, 3_600_000)] {
                let by_id = key.check_secret_id(&key.secret_id(text), now_ms);
                assert_eq!(by_id, key.check(text, now_ms));
            }
        }
    }

    #[test]
    fn nobody_makes_a_key_with_more_permissions_than_their_own() {
        let maker = Grants::parse(["admin:topic/orders"]).unwrap();
        let make = |grant| {
            let grants = Grants::parse([grant]).unwrap();
            let user = "shop".parse().unwrap();
            ApiKey::create(user, grants, &maker, None, 0, &mut rng()).map(|_| ())
        };
        assert_eq!(make("read:topic/orders-eu"), Ok(()));
        assert!(make("read:topic/").is_err());
        assert!(make("secret-values").is_err());
    }

    #[test]
    fn rubbish_is_refused() {
        let (_, key) = create(None);
        proptest!(|(text in "(swk-)?[0-9a-f]{0,13}-?.{0,40}")| {
            id_of(&text);
            prop_assert!(key.check(&text, 0).is_err());
        });
    }
}
