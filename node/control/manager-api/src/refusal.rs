//! The errors for commands that the state machine has refused.

use crate::site;
use base::error::{Code, Error, Refusal};
use kv::command::Refused;

/// Hint for a command that is too large for one entry.
const SPLIT_HINT: &str = "split it into parts; DELETE /v1/kv removes at most `limit` keys, and returns whether there are `more`";

/// Hint while an operator keeps the cluster read-only.
const READ_ONLY_HINT: &str = "`seaworthy cluster read-only` shows the remaining time; turn it \
                              off with `seaworthy cluster read-only off`";

/// Converts a deterministic refusal: nothing changed, and a retry would change nothing.
pub fn refusal(refused: Refused) -> Error {
    let (code, hint) = match refused.reason() {
        Refusal::Invalid | Refusal::DuplicateKey => (Code::InvalidArgument, None),
        Refusal::Precondition => (Code::PreconditionFailed, None),
        Refusal::LeaseNotFound => (Code::LeaseNotFound, Some("grant a new lease")),
        Refusal::SessionUnknown => (Code::SessionUnknown, Some("open a new session")),
        Refusal::SessionStale => (
            Code::SessionStale,
            Some("use a higher sequence number for each write"),
        ),
        Refusal::Compacted => (Code::Compacted, Some("read the keys again")),
        Refusal::FutureRevision => (Code::FutureRevision, None),
        Refusal::NotFound => (Code::NotFound, None),
        Refusal::Conflict => (Code::Conflict, None),
        Refusal::Forbidden => (Code::Forbidden, None),
        Refusal::TooLarge => (Code::TooLarge, Some(SPLIT_HINT)),
        Refusal::NoSpace => (
            Code::ReadOnly,
            Some("`seaworthy stack inspect` shows the usage"),
        ),
        Refusal::NotPrimary => (Code::ReadOnly, Some(site::STATUS_HINT)),
        Refusal::ReadOnly => (Code::ReadOnly, Some(READ_ONLY_HINT)),
    };
    let mut error = Error::new(code, refused.message);
    error.hint = hint.map(str::to_owned);
    if let Some(current) = refused.current {
        error.hint = Some(match current.version {
            0 => "the key does not exist".to_owned(),
            version => format!(
                "the key has version {version} and modify revision {}",
                current.mod_revision
            ),
        });
    }
    error
}
