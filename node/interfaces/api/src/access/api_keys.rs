//! Routes of API keys and of the auth mode. The text of a key is generated here and returned once;
//! the cluster stores only its hashes.

use crate::access::{caller_grants, forbidden, handle_for};
use crate::keys::responses::write_header;
use crate::server::lists::page;
use crate::server::request::{ApiRequest, invalid, not_found};
use access::{AuthMode, Command};
use api_types::access::{
    ApiKeyCreated, ApiKeyInfo, ApiKeyRequest, ApiKeysAnswer, AuthAnswer, AuthRequest, KeysRequest,
    RotateRequest,
};
use api_types::header::WriteHeader;
use api_types::params::API_KEY;
use base::error::{Code, Error};
use base::sync::lock;
use cluster_types::calendar::Calendar;
use identity::api_key::{ApiKey, ApiKeyText};
use identity::permissions::Permission;
use identity::{Grant, Grants, MissingPermission, UserName};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// Default time for which the old secret of a rotated key is accepted, milliseconds: one hour.
const OVERLAP_MS: u64 = 3_600_000;

pub(crate) async fn show_auth(call: ApiRequest) -> Result<AuthAnswer, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let authority = cluster.access.usable_ca();
    let handle = &call.api.handle;
    Ok(AuthAnswer {
        mode: handle.auth_mode(),
        authority: authority.map(|authority| authority.root.fingerprint().to_string()),
        certificate: handle.trust().map(|trust| trust.roots_to_pem()),
        rotation_waits_for: handle.nodes_before_rotation(call.timeout()).await?,
        fresh,
    })
}

pub(crate) async fn set_auth(call: ApiRequest, body: AuthRequest) -> Result<WriteHeader, Error> {
    if body.mode == AuthMode::Required {
        check_nodes_are_ready(&call).await?;
    }
    call.commit(Command::AuthModeSet { mode: body.mode }).await
}

/// Replaces the data key and the CA, or ends the acceptance of the previous CA.
pub(crate) async fn rotate_keys(call: ApiRequest, body: KeysRequest) -> Result<WriteHeader, Error> {
    if body.finish {
        check_managers_are_ready(&call).await?;
        return call.commit(Command::AuthorityRetire).await;
    }
    // The old CA vouches for an admin key. The rotation must not lock out its own operator.
    if let Some(text) = call.bearer()
        && call.api.handle.check_admin_key(&text).is_ok()
        && let Some(end_ms) = identity::admin_key::expires_ms(&text)
    {
        super::credentials::note_expiry(&call, end_ms).await?;
    }
    let outcome = handle_for(&call).rotate_keys(call.timeout()).await?;
    Ok(write_header(&outcome))
}

/// Refuses to end the acceptance of the previous CA while a manager needs it. Such managers
/// could be the majority as soon as another one fails, and would never find each other.
async fn check_managers_are_ready(call: &ApiRequest) -> Result<(), Error> {
    let handle = &call.api.handle;
    let missing = handle.managers_before_rotation(call.timeout()).await?;
    refuse_if_any(
        &missing,
        "these managers have no certificate from the new CA",
        "start them, and wait a minute; or first remove them: seaworthy cluster members remove ID",
    )
}

/// Refuses to require certificates while a node has none: it would lose its place in the cluster,
/// and its tasks.
async fn check_nodes_are_ready(call: &ApiRequest) -> Result<(), Error> {
    let (handle, cluster) = (&call.api.handle, call.newest_cluster().await?);
    let now_ms = call.api.clock.wall_ms();
    if !cluster.access.has_administrator(None, now_ms) {
        let message = "nobody could administer the cluster";
        let hint = "first create an admin API key that does not expire: seaworthy api-key create \
                    NAME --all";
        return Err(Error::new(Code::Conflict, message).hint(hint));
    }
    let missing = handle.nodes_without_certificate(call.timeout()).await?;
    refuse_if_any(
        &missing,
        "these nodes have no certificate yet",
        "set the mode `warn`, and wait: nodes get their certificates within a minute; remove nodes that do not come back",
    )
}

/// A conflict that lists `nodes`, unless there are none.
fn refuse_if_any(nodes: &[String], problem: &str, hint: &str) -> Result<(), Error> {
    if nodes.is_empty() {
        return Ok(());
    }
    let message = format!("{problem}: {}", nodes.join(", "));
    Err(Error::new(Code::Conflict, message).hint(hint))
}

pub(crate) async fn create(call: ApiRequest, body: ApiKeyRequest) -> Result<ApiKeyCreated, Error> {
    let user = body.user.parse::<UserName>();
    let user = user.map_err(|error| invalid(error.to_string()))?;
    let grants = Grants::parse(body.grants.iter().map(String::as_str));
    let grants = grants.map_err(|error| invalid(error.to_string()))?;
    let creator = caller_grants(&call)?;
    check_shared_secrets(&creator, &grants)?;
    if body.member.is_some() {
        creator
            .check_includes(&Grants::all())
            .map_err(|missing| forbidden(&missing))?;
    }
    let now_ms = call.api.clock.wall_ms();
    let expires_ms = body.ttl_ms.map(|ttl| now_ms.saturating_add(ttl));
    let (text, mut key) = generate(&call, |rng| {
        ApiKey::create(user, grants, &creator, expires_ms, now_ms, rng)
    })?;
    key.member = body.member;
    let (id, user) = (key.id.clone(), key.user.to_string());
    let place = call.commit(Command::ApiKeyCreate { key }).await?;
    Ok(ApiKeyCreated {
        place,
        id,
        user,
        key: text.to_string(),
        authority: authority(&call),
    })
}

pub(crate) async fn rotate(call: ApiRequest, body: RotateRequest) -> Result<ApiKeyCreated, Error> {
    let id = call.required(&API_KEY);
    let cluster = call.newest_cluster().await?;
    let ids = || cluster.access.api_keys.keys().map(String::as_str);
    let known = cluster.access.api_keys.get(&id);
    let known = known.ok_or_else(|| not_found("API key", &id, ids()))?;
    let (caller, now_ms) = (caller_grants(&call)?, call.api.clock.wall_ms());
    check_shared_secrets(&caller, &known.grants)?;
    let overlap_ms = body.overlap_ms.unwrap_or(OVERLAP_MS);
    let overlap = Duration::from_millis(overlap_ms);
    let (text, rotated) = generate(&call, |rng| known.rotate(&caller, overlap, now_ms, rng))?;
    let command = Command::ApiKeyRotate {
        id: id.clone(),
        secret: rotated.secret,
        overlap_ms,
    };
    let place = call.commit(command).await?;
    Ok(ApiKeyCreated {
        place,
        id,
        user: rotated.user.to_string(),
        key: text.to_string(),
        authority: authority(&call),
    })
}

/// The full name of a secret applies in any stack, and a shorter prefix does not. So the holder of
/// `secret-values:shop-` must not give out `secret-values:shop-test-db`. The other kinds of objects
/// need no such rule: the caller has the role `admin` for all of them.
fn check_shared_secrets(caller: &Grants, given: &Grants) -> Result<(), Error> {
    let unlimited = Grant::Permission(Permission::SecretValues, String::new());
    for grant in given.iter() {
        if let Grant::Permission(Permission::SecretValues, limit) = grant
            && identity::stack_scope::split(limit).is_none()
            && !caller.iter().any(|own| own == grant || *own == unlimited)
        {
            return Err(forbidden(&MissingPermission {
                missing: grant.clone(),
            }));
        }
    }
    Ok(())
}

/// With it, clients recognize the managers to which they may show the key.
fn authority(call: &ApiRequest) -> Option<String> {
    let trust = call.api.handle.trust()?;
    Some(trust.root.fingerprint().to_string())
}

/// Runs `make` with the random numbers for tokens.
fn generate(
    call: &ApiRequest,
    make: impl FnOnce(&mut ChaCha8Rng) -> Result<(ApiKeyText, ApiKey), MissingPermission>,
) -> Result<(ApiKeyText, ApiKey), Error> {
    let mut rng = lock(&call.api.token_rng);
    make(&mut rng).map_err(|missing| forbidden(&missing))
}

pub(crate) async fn list(call: ApiRequest) -> Result<ApiKeysAnswer, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let keys = cluster.access.api_keys.iter();
    let keys = keys.map(|(id, key)| (id.clone(), key_info(key, &cluster.fleet.view.calendar)));
    let (keys, next_page) = page(&call, keys)?;
    Ok(ApiKeysAnswer {
        keys,
        next_page,
        fresh,
    })
}

fn key_info(key: &ApiKey, calendar: &Calendar) -> ApiKeyInfo {
    let date_ms = |log_ms| calendar.date_ms(log_ms);
    ApiKeyInfo {
        id: key.id.clone(),
        user: key.user.to_string(),
        grants: key.grants.iter().map(ToString::to_string).collect(),
        created_ms: date_ms(key.created_ms),
        expires_ms: key.expires_ms.map(date_ms),
        revoked_ms: key.revoked_ms.map(date_ms),
        member: key.member,
    }
}

pub(crate) async fn revoke(call: ApiRequest) -> Result<WriteHeader, Error> {
    let id = call.required(&API_KEY);
    call.commit(Command::ApiKeyRevoke { id }).await
}
