//! Finds out who sends a request: the holder of an API key, of a signed token or a certificate for
//! one, of an admin key, or of a join token. The header `Authorization` counts before a
//! certificate.
//!
//! A credential that this manager does not know may be newer than its state. It is refused only
//! after a leader has confirmed that the state is current.

use crate::server::request::ApiRequest;
use base::error::{Code, Error};
use base::types::Consistency;
use identity::admin_key::{self, AdminKeyRefused};
use identity::api_key::{ApiKeyRefused, SecretId, id_of};
use identity::signed_token::{self, TokenRefused};
use identity::{ApiKey, Grants, Rejection, Subject};
use state::ClusterState;
use std::borrow::Cow;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// How long a request with an unknown credential waits for the newest state.
const NEW_KEY_WAIT_MAX: Duration = Duration::from_secs(2);

/// Who sends a request.
pub(crate) struct Caller<'a> {
    pub(crate) credential: Credential<'a>,
    pub(crate) grants: Cow<'a, Grants>,
}

/// How a caller proves who they are.
pub(crate) enum Credential<'a> {
    None,
    ApiKey(&'a ApiKey),
    /// A signed token or a certificate for an API key.
    Derived {
        key: &'a ApiKey,
        secret: SecretId,
        /// When it expires, milliseconds since the Unix epoch.
        end_ms: u64,
    },
    /// An admin key that was made with the data directory of this manager.
    AdminKey(Subject),
    /// Has no grants: see [`crate::access::joining`].
    JoinToken(&'a access::Token),
}

/// A credential that is not accepted.
pub(crate) struct Refused {
    reason: String,
    /// Whether a newer state could accept it.
    may_be_new: bool,
}

impl Refused {
    fn new(reason: impl Display, may_be_new: bool) -> Self {
        let reason = reason.to_string();
        Refused { reason, may_be_new }
    }
}

impl From<Refused> for Error {
    fn from(refused: Refused) -> Self {
        Error::new(Code::Forbidden, refused.reason)
    }
}

/// The caller, by the credential of the request. A wrong one is an error.
pub(crate) fn identify<'a>(
    cluster: &'a ClusterState,
    call: &ApiRequest,
) -> Result<Caller<'a>, Refused> {
    let credential = match call.bearer() {
        Some(text) if text.starts_with(admin_key::PREFIX) => check_admin_key(call, &text)?,
        Some(text) if text.starts_with(signed_token::PREFIX) => check_token(cluster, call, &text)?,
        Some(text) if text.starts_with(identity::token::PREFIX) => {
            check_join_token(cluster, call, &text)?
        }
        Some(text) => check_api_key(cluster, call, &text)?,
        None => check_certificate(cluster, call)?,
    };
    let grants = match credential {
        Credential::None | Credential::JoinToken(_) => Cow::Owned(Grants::default()),
        Credential::ApiKey(key) | Credential::Derived { key, .. } => Cow::Borrowed(&key.grants),
        Credential::AdminKey(_) => Cow::Owned(Grants::all()),
    };
    Ok(Caller { credential, grants })
}

/// Who sends a request; empty without a valid credential.
pub(crate) fn user(call: &ApiRequest) -> String {
    if let Some(user) = call.user.get() {
        return user.clone();
    }
    let cluster = call.api.handle.cluster();
    identify(&cluster, call)
        .map(|caller| caller.user())
        .unwrap_or_default()
}

impl Caller<'_> {
    pub(super) fn user(&self) -> String {
        match &self.credential {
            Credential::ApiKey(key) | Credential::Derived { key, .. } => key.user.to_string(),
            Credential::AdminKey(manager) => format!("admin of {manager}"),
            Credential::JoinToken(token) => format!("{} token", token.role),
            Credential::None => String::new(),
        }
    }
}

/// A state that is new enough to refuse the credential of the request. Without a leader, the error
/// lets the client try again.
pub(crate) async fn deciding_fleet(call: &ApiRequest) -> Result<Arc<ClusterState>, Error> {
    let handle = &call.api.handle;
    let cluster = handle.cluster();
    if !identify(&cluster, call).is_err_and(|refused| refused.may_be_new) {
        return Ok(cluster);
    }
    let wait = call
        .timeout()
        .unwrap_or(Duration::MAX)
        .min(NEW_KEY_WAIT_MAX);
    match handle
        .read_cluster(Consistency::Linearizable, Some(wait))
        .await
    {
        Ok((newest, _)) => Ok(newest),
        Err(error) => {
            let message = format!(
                "this manager does not know the API key, and cannot check whether it was just \
                 created: {}",
                error.message
            );
            Err(Error::new(Code::NoLeader, message).hint("retry later, or use another manager"))
        }
    }
}

fn check_api_key<'a>(
    cluster: &'a ClusterState,
    call: &ApiRequest,
    text: &str,
) -> Result<Credential<'a>, Refused> {
    let id = id_of(text).ok_or_else(|| Refused::new(ApiKeyRefused::Wrong, false))?;
    let key = cluster.access.api_keys.get(id).ok_or(ApiKeyRefused::Wrong);
    let now_ms = call.api.handle.log_time_ms();
    let checked = key.and_then(|key| key.check(text, now_ms).map(|()| key));
    // A known key may have a new secret.
    let refused = |why| Refused::new(format!("{why} (id {id})"), why == ApiKeyRefused::Wrong);
    checked.map(Credential::ApiKey).map_err(refused)
}

fn check_join_token<'a>(
    cluster: &'a ClusterState,
    call: &ApiRequest,
    text: &str,
) -> Result<Credential<'a>, Refused> {
    match cluster.access.token_by_text(text) {
        Some(token) if call.api.handle.log_time_ms() < token.expires_ms => {
            Ok(Credential::JoinToken(token))
        }
        Some(_) => Err(Refused::new("the join token has expired", false)),
        None => Err(Refused::new(
            "the join token is unknown, expired or revoked",
            true,
        )),
    }
}

fn check_admin_key<'a>(call: &ApiRequest, text: &str) -> Result<Credential<'a>, Refused> {
    let manager = call.api.handle.check_admin_key(text);
    manager.map(Credential::AdminKey).map_err(|why| {
        // This manager may not know the CA yet, or the member that made the key.
        let may_be_new = matches!(
            why,
            AdminKeyRefused::Rejected(Rejection::UnknownCa | Rejection::Revoked)
        );
        Refused::new(why, may_be_new)
    })
}

fn check_token<'a>(
    cluster: &'a ClusterState,
    call: &ApiRequest,
    text: &str,
) -> Result<Credential<'a>, Refused> {
    let (trust, now_ms) = (call.api.handle.trust(), call.api.clock.wall_ms());
    let claims = signed_token::check(text, trust.as_ref(), now_ms)
        .map_err(|why| Refused::new(why, why == TokenRefused::UnknownCa))?;
    let end_ms = claims.end_ms();
    check_secret(cluster, call, "token", claims.secret, end_ms)
}

/// The handshake has verified the certificate. Those of nodes give no permissions.
fn check_certificate<'a>(
    cluster: &'a ClusterState,
    call: &ApiRequest,
) -> Result<Credential<'a>, Refused> {
    let peer = call.connected.peer.as_ref();
    let secret = peer.and_then(|peer| SecretId::of(&peer.identity.subject));
    let Some((peer, secret)) = peer.zip(secret) else {
        return Ok(Credential::None);
    };
    // The connection may be older than the end of the certificate.
    if !peer.is_current(call.api.clock.wall_ms()) || cluster.access.is_revoked(peer) {
        return Err(Refused::new(
            "the certificate has expired or was revoked",
            false,
        ));
    }
    let end_ms = peer.certificate.valid_until_ms();
    check_secret(cluster, call, "certificate", secret, end_ms)
}

/// Checks the API key behind a verified token or certificate, which `what` names.
fn check_secret<'a>(
    cluster: &'a ClusterState,
    call: &ApiRequest,
    what: &str,
    secret: SecretId,
    end_ms: u64,
) -> Result<Credential<'a>, Refused> {
    let (id, now_ms) = (secret.key_id(), call.api.handle.log_time_ms());
    let key = cluster.access.api_keys.get(id).ok_or(ApiKeyRefused::Wrong);
    let checked = key.and_then(|key| key.check_secret_id(&secret, now_ms).map(|()| key));
    let key = checked.map_err(|why| {
        let state = match why {
            ApiKeyRefused::Wrong => "was rotated or does not exist",
            ApiKeyRefused::Expired => "has expired",
            ApiKeyRefused::Revoked => "was revoked",
        };
        let reason = format!("the {what} is no longer valid: its API key {id} {state}");
        Refused::new(reason, why == ApiKeyRefused::Wrong)
    })?;
    Ok(Credential::Derived {
        key,
        secret,
        end_ms,
    })
}
