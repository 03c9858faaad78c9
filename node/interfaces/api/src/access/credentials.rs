//! Routes that issue signed tokens and certificates for the caller's own API key.
//!
//! Only their last expiry is stored, so nobody can list them. That is why there are none for
//! other keys, also not while auth is off: they would be access that `api-key ls` does not show.

use crate::access::caller::{Credential, identify};
use crate::access::{audit, caller};
use crate::server::request::{ApiRequest, invalid};
use api_types::access::{
    CertificateIssued, CertificateRequest, SignedTokenIssued, SignedTokenRequest,
};
use base::error::{Code, Error};
use identity::UserName;
use identity::api_key::SecretId;
use identity::ca::{USER_LIFETIME, USER_LIFETIME_MAX};
use identity::signed_token::{self, Claims};
use manager_api::security::certificates::Issuer;
use std::time::Duration;
use zeroize::Zeroizing;

/// Lifetime of a token with which a manager asks another one on behalf of a caller.
const FORWARDING_LIFETIME: Duration = Duration::from_mins(5);
/// The stored expiry is rounded up to this, so that most requests write nothing.
const EXPIRY_STEP_MS: u64 = 10 * 60_000;
/// Tokens and certificates count whole seconds.
const LIFETIME_MIN: Duration = Duration::from_secs(1);

/// What a new token or certificate says.
struct Terms {
    user: UserName,
    secret: SecretId,
    /// Seconds since the Unix epoch.
    end_s: u64,
}

pub(crate) async fn token(
    call: ApiRequest,
    body: SignedTokenRequest,
) -> Result<SignedTokenIssued, Error> {
    let lifetime = lifetime(
        body.ttl_ms,
        signed_token::LIFETIME,
        signed_token::LIFETIME_MAX,
    )?;
    let terms = Terms::of(&call, lifetime).await?;
    note_expiry(&call, terms.end_ms()).await?;
    let token = terms.sign(&call).await?;
    terms.record(&call, "access.token_issued", "token");
    Ok(SignedTokenIssued {
        token: token.to_string(),
        key_id: terms.secret.key_id().to_owned(),
        user: terms.user.to_string(),
        expires_ms: terms.end_ms(),
    })
}

pub(crate) async fn certificate(
    call: ApiRequest,
    body: CertificateRequest,
) -> Result<CertificateIssued, Error> {
    let lifetime = lifetime(body.ttl_ms, USER_LIFETIME, USER_LIFETIME_MAX)?;
    let terms = Terms::of(&call, lifetime).await?;
    let request = identity::request::from_pem(&body.signing_request);
    let request =
        request.ok_or_else(|| invalid("`signing_request` is not a certificate request in PEM"))?;
    let issuer = issuer(&call)?;
    note_expiry(&call, terms.end_ms()).await?;
    let issuing = issuer.issue_for_key(&terms.secret, &request, terms.end_ms());
    let certificate = issuing.await?;
    terms.record(&call, "access.certificate_issued", "certificate");
    Ok(CertificateIssued {
        certificate,
        key_id: terms.secret.key_id().to_owned(),
        user: terms.user.to_string(),
        expires_ms: terms.end_ms(),
    })
}

/// What this manager sends to another one on behalf of the caller. It cannot pass on a certificate,
/// so it signs a token for the same key.
pub(crate) async fn forwarded(call: &ApiRequest) -> Result<Option<Zeroizing<String>>, Error> {
    if let Some(text) = call.bearer() {
        return Ok(Some(text));
    }
    if caller::user(call).is_empty() {
        return Ok(None);
    }
    let terms = Terms::of(call, FORWARDING_LIFETIME).await?;
    terms.sign(call).await.map(Some)
}

fn lifetime(ttl_ms: Option<u64>, default: Duration, max: Duration) -> Result<Duration, Error> {
    let lifetime = ttl_ms.map_or(default, Duration::from_millis);
    let hours = max.as_secs() / 3_600;
    if (LIFETIME_MIN..=max).contains(&lifetime) {
        Ok(lifetime)
    } else {
        Err(invalid(format!(
            "the time to live must be between 1s and {hours}h"
        )))
    }
}

fn issuer(call: &ApiRequest) -> Result<Issuer, Error> {
    let handle = &call.api.handle;
    if handle.trust().is_none() {
        let error = Error::new(Code::Conflict, "the cluster has no certificate authority");
        return Err(error.hint("it gets one after `seaworthy cluster auth warn`"));
    }
    Ok(Issuer::new(handle, handle.vault()?.clone()))
}

impl Terms {
    /// For the secret with which the caller has proven who they are, and no longer than that proof.
    async fn of(call: &ApiRequest, lifetime: Duration) -> Result<Self, Error> {
        let cluster = caller::deciding_fleet(call).await?;
        let (key, secret, own_end_ms) = match identify(&cluster, call)?.credential {
            Credential::ApiKey(key) => {
                let secret = key.secret_id(&call.bearer().unwrap_or_default());
                (key, secret, key.expires_ms.unwrap_or(u64::MAX))
            }
            Credential::Derived {
                key,
                secret,
                end_ms,
            } => (key, secret, end_ms),
            Credential::None | Credential::AdminKey(_) | Credential::JoinToken(_) => {
                let message =
                    "tokens and certificates belong to an API key, and the request has none";
                let hint =
                    "create one with `seaworthy api-key create`, and set SEAWORTHY_API_KEY to it";
                return Err(Error::new(Code::Forbidden, message).hint(hint));
            }
        };
        let wanted = Duration::from_millis(call.api.clock.wall_ms()).saturating_add(lifetime);
        Ok(Terms {
            user: key.user.clone(),
            secret,
            end_s: wanted.as_secs().min(own_end_ms / 1_000),
        })
    }

    fn end_ms(&self) -> u64 {
        self.end_s.saturating_mul(1_000)
    }

    async fn sign(&self, call: &ApiRequest) -> Result<Zeroizing<String>, Error> {
        let claims = Claims {
            cluster: call.api.handle.status().cluster_id,
            user: self.user.clone(),
            secret: self.secret.clone(),
            end_s: self.end_s,
        };
        issuer(call)?.sign_token(&claims).await
    }

    fn record(&self, call: &ApiRequest, kind: &str, what: &str) {
        let left_ms = self.end_ms().saturating_sub(call.api.clock.wall_ms());
        let (id, seconds) = (self.secret.key_id(), left_ms.div_ceil(1_000));
        let text = format!("{what} for API key {id}, valid for {seconds} s");
        // The audit log merges such entries, and refusals displace them.
        tracing::info!(user = %self.user, from = call.connected.connection.address(), "issued a {text}");
        audit::record_access(call, kind, &text);
    }
}

/// Keeps a CA rotation from finishing by itself while a credential is valid.
pub(super) async fn note_expiry(call: &ApiRequest, end_ms: u64) -> Result<(), Error> {
    let handle = &call.api.handle;
    let is_covered = handle.cluster().access.settings.clients_until_ms >= Some(end_ms);
    if is_covered {
        return Ok(());
    }
    let until_ms = end_ms.next_multiple_of(EXPIRY_STEP_MS);
    let command = access::Command::ClientCredentialIssue { until_ms };
    handle.command(&command, call.timeout()).await.map(drop)
}
