//! Routes of join tokens for workers and managers. The text of a token is generated here and
//! returned once; the cluster stores only its SHA-256 hash.

use crate::server::lists::page;
use crate::server::request::{ApiRequest, invalid};
use crate::services::unexpected_outcome;
use access::{Command, token_hash};
use api_types::header::WriteHeader;
use api_types::params::TOKEN;
use api_types::tokens::{TOKEN_PREFIX, TokenCreated, TokenInfo, TokenRequest, TokensAnswer};
use base::error::Error;
use base::records::CommandResult;
use base::sync::lock;
use identity::JoinToken;
use rand_core::Rng;

/// Random bytes in a token.
const BYTES: usize = 32;
/// Default time to live: one day, milliseconds.
const TTL_MS: u64 = 24 * 3_600_000;
/// Longest time to live: one year, milliseconds.
const TTL_MS_MAX: u64 = 366 * 24 * 3_600_000;

pub(crate) async fn create(call: ApiRequest, body: TokenRequest) -> Result<TokenCreated, Error> {
    let TokenRequest { ttl_ms, role } = body;
    let ttl_ms = ttl_ms.unwrap_or(TTL_MS);
    if !(1..=TTL_MS_MAX).contains(&ttl_ms) {
        let message = format!("`ttl_ms` must be between 1 and {TTL_MS_MAX} (a year)");
        return Err(invalid(message));
    }
    let token = generate_token(&call);
    let hash = token_hash(&token);
    let (done, place) = call
        .commit_for_result(Command::TokenCreate { hash, ttl_ms, role })
        .await?;
    let cluster = call.api.handle.cluster();
    match done {
        CommandResult::Token { id, expires_ms } => Ok(TokenCreated {
            place,
            id,
            role,
            token,
            expires_ms: cluster.fleet.view.calendar.date_ms(expires_ms),
        }),
        other => Err(unexpected_outcome(&other)),
    }
}

/// Generates the text of a token. It names the cluster's CA, if there is one, so that the
/// new node shows the token only to managers of this cluster.
fn generate_token(call: &ApiRequest) -> String {
    let mut rng = lock(&call.api.token_rng);
    if let Some(trust) = call.api.handle.trust() {
        let token = JoinToken::generate(trust.root.fingerprint(), &mut *rng);
        return token.reveal().to_string();
    }
    let mut bytes = [0; BYTES];
    rng.fill_bytes(&mut bytes);
    format!("{TOKEN_PREFIX}{}", base16ct::lower::encode_string(&bytes))
}

pub(crate) async fn list(call: ApiRequest) -> Result<TokensAnswer, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let calendar = &cluster.fleet.view.calendar;
    let tokens = cluster.access.tokens.iter().map(|(&id, token)| TokenInfo {
        id,
        created_ms: calendar.date_ms(token.created_ms),
        expires_ms: calendar.date_ms(token.expires_ms),
        role: token.role,
        used: token.used,
    });
    let (tokens, next_page) = page(&call, tokens.map(|token| ([token.id], token)))?;
    Ok(TokensAnswer {
        tokens,
        next_page,
        fresh,
    })
}

pub(crate) async fn revoke(call: ApiRequest) -> Result<WriteHeader, Error> {
    let id = call.required(&TOKEN);
    call.commit(Command::TokenRevoke { id }).await
}
