//! Join tokens: the text with which a new node joins.
//!
//! ```text
//! swt-2-AUTHORITY-SECRET
//! ```
//!
//! AUTHORITY is the fingerprint of the cluster's CA, in hex. The node sends the token only
//! to a manager with a certificate of this CA ([`crate::Expected::Ca`]), so a
//! stranger who answers at the manager's address never sees it. The log has only the hash of the
//! text.
//!
//! A cluster without a CA, such as a development cluster, gives tokens of the form
//! `swt-SECRET`. They work only as long as the cluster accepts connections without encryption.

use crate::key::Fingerprint;
use base16ct::lower::{decode_vec, encode_string};
use rand_core::Rng;
use std::fmt;
use std::str::FromStr;
use zeroize::Zeroizing;

/// Every token starts with this, so that people and secret scanners recognise it.
pub const PREFIX: &str = "swt-";
const VERSION: &str = "2-";
/// Length of the secret, bytes.
const SECRET_BYTES: usize = 16;
/// Length of the secret in tokens without CA, bytes.
const PLAIN_SECRET_BYTES: usize = 32;

/// A join token. Not printed by `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    authority: Option<Fingerprint>,
    secret: Zeroizing<String>,
}

/// A text that is not a join token. The message does not contain the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not a join token: it must start with `{PREFIX}` and be complete")]
pub struct InvalidToken;

impl JoinToken {
    pub fn generate(authority: Fingerprint, rng: &mut impl Rng) -> Self {
        let mut secret = Zeroizing::new([0; SECRET_BYTES]);
        rng.fill_bytes(&mut *secret);
        JoinToken {
            authority: Some(authority),
            secret: Zeroizing::new(encode_string(&*secret)),
        }
    }

    /// The CA of the cluster; none if it had no CA.
    pub fn authority(&self) -> Option<Fingerprint> {
        self.authority
    }

    /// The whole token, for the person who creates it and the manager that checks it.
    pub fn reveal(&self) -> Zeroizing<String> {
        let secret = &*self.secret;
        Zeroizing::new(match self.authority {
            Some(authority) => format!("{PREFIX}{VERSION}{authority}-{secret}"),
            None => format!("{PREFIX}{secret}"),
        })
    }
}

impl FromStr for JoinToken {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let rest = text.strip_prefix(PREFIX).ok_or(InvalidToken)?;
        let (authority, secret, length) = match rest.strip_prefix(VERSION) {
            Some(rest) => {
                let (authority, secret) = rest.split_once('-').ok_or(InvalidToken)?;
                let authority = authority.parse().map_err(|()| InvalidToken)?;
                (Some(authority), secret, SECRET_BYTES)
            }
            None => (None, rest, PLAIN_SECRET_BYTES),
        };
        let bytes = decode_vec(secret)
            .map(Zeroizing::new)
            .map_err(|_| InvalidToken)?;
        let token = JoinToken {
            authority,
            secret: Zeroizing::new(secret.to_owned()),
        };
        (bytes.len() == length).then_some(token).ok_or(InvalidToken)
    }
}

/// The join tokens for a whole machine: `WORKER_TOKEN`, or `WORKER_TOKEN.SECRET` with the secret of
/// a manager token. They are separate so that a worker never holds a manager's credential.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitation {
    pub authority: Fingerprint,
    pub worker: JoinToken,
    pub manager: Option<JoinToken>,
}

impl Invitation {
    /// Refuses tokens that do not name the same CA.
    pub fn new(worker: &str, manager: Option<&str>) -> Result<Self, InvalidToken> {
        let worker: JoinToken = worker.parse()?;
        let manager: Option<JoinToken> = manager.map(str::parse).transpose()?;
        if manager
            .iter()
            .any(|manager| manager.authority != worker.authority)
        {
            return Err(InvalidToken);
        }
        Ok(Invitation {
            authority: worker.authority.ok_or(InvalidToken)?,
            worker,
            manager,
        })
    }

    pub fn reveal(&self) -> Zeroizing<String> {
        let worker = self.worker.reveal();
        match &self.manager {
            Some(manager) => Zeroizing::new(format!("{}.{}", *worker, *manager.secret)),
            None => worker,
        }
    }
}

impl FromStr for Invitation {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let Some((worker, secret)) = text.split_once('.') else {
            return Invitation::new(text, None);
        };
        let (public, _) = worker.rsplit_once('-').ok_or(InvalidToken)?;
        Invitation::new(worker, Some(&Zeroizing::new(format!("{public}-{secret}"))))
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "JoinToken({:?})", self.authority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::PrivateKey;
    use base::rng::Rngs;
    use proptest::prelude::*;

    #[test]
    fn token_carries_its_authority() {
        let mut rng = Rngs::from_seed([1; 32]).stream("test");
        let authority = PrivateKey::generate(&mut rng).fingerprint();
        let token = JoinToken::generate(authority, &mut rng);
        let text = token.reveal();
        let read: JoinToken = text.parse().unwrap();
        assert_eq!(read, token);
        assert_eq!(read.authority(), Some(authority));
        assert!(!format!("{token:?}").contains(&text[text.len() - 32..]));
        for end in 0..text.len() {
            assert_eq!(text[..end].parse::<JoinToken>(), Err(InvalidToken), "{end}");
        }
        assert_eq!(
            format!("{}0", *text).parse::<JoinToken>(),
            Err(InvalidToken)
        );
    }

    #[test]
    fn token_of_an_older_version_has_no_authority() {
        let text = format!("{PREFIX}{}", "0a".repeat(32));
        let token: JoinToken = text.parse().unwrap();
        assert_eq!(token.authority(), None);
        assert_eq!(*token.reveal(), text);
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in "(swt-)?(2-)?[0-9a-f-]{0,80}.{0,3}") {
            text.parse::<JoinToken>().ok();
        }
    }
}
