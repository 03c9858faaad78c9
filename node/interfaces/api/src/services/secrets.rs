//! Secret routes. Values are only accepted, never returned, and no error message contains a part of
//! one.

use crate::access::handle_for;
use crate::access::stacks::Visibility;
use crate::keys::responses::write_header;
use crate::server::lists::page;
use crate::server::request::{ApiRequest, invalid, not_found};
use crate::services::responses::secret_info;
use api_types::header::WriteHeader;
use api_types::params::{NAME_PREFIX, SECRET};
use api_types::secrets::{
    SecretAnswer, SecretCompared, SecretRequest, SecretValue, SecretWritten, SecretsAnswer,
};
use base::error::Error;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use fleet::secret::Secret;
use fleet::{Command, Fleet};
use identity::permissions::Kind;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

pub(crate) async fn create(call: ApiRequest) -> Result<SecretWritten, Error> {
    let SecretRequest { name, value, stack } = body(&call)?;
    put(&call, stack.as_deref(), name, value, true).await
}

pub(crate) async fn update(call: ApiRequest) -> Result<SecretWritten, Error> {
    let name = call.required(&SECRET);
    let SecretValue { value } = body(&call)?;
    put(&call, None, name, value, false).await
}

async fn put(
    call: &ApiRequest,
    stack: Option<&str>,
    name: String,
    value: String,
    is_new: bool,
) -> Result<SecretWritten, Error> {
    let (clear, timeout) = (decode(&name, value)?, call.timeout());
    let handle = handle_for(call);
    let (version, outcome) = handle
        .put_secret_in(stack, &name, &clear, is_new, timeout)
        .await?;
    Ok(SecretWritten {
        place: write_header(&outcome),
        name,
        version,
    })
}

pub(crate) async fn compare(call: ApiRequest) -> Result<SecretCompared, Error> {
    let name = call.required(&SECRET);
    let value = decode(&name, body::<SecretValue>(&call)?.value)?;
    let (cluster, _) = call.cluster().await?;
    let secret = find(&cluster.fleet, &name)?;
    let equal = call
        .api
        .handle
        .secret_equals(&cluster, name.as_str(), secret.newest(), &value)
        .await?;
    Ok(SecretCompared { equal })
}

fn find<'a>(fleet: &'a Fleet, name: &str) -> Result<&'a Secret, Error> {
    let names = fleet.secrets.keys().map(String::as_str);
    let names = names.filter(|name| !cluster_types::is_internal_secret(name));
    let secret = fleet.secrets.get(name);
    let secret = secret.filter(|_| !cluster_types::is_internal_secret(name));
    secret.ok_or_else(|| not_found("secret", name, names))
}

fn decode(name: &str, value: String) -> Result<Zeroizing<Vec<u8>>, Error> {
    let clear = STANDARD
        .decode(Zeroizing::new(value).as_bytes())
        .map(Zeroizing::new);
    clear.map_err(|_| invalid(format!("the value of secret {name} is not valid base64")))
}

/// Parses the JSON body. The error has only the position: a parser's message could contain a part
/// of the value.
pub(crate) fn body<T: DeserializeOwned>(call: &ApiRequest) -> Result<T, Error> {
    call.parse_object().map_err(|error| {
        let (line, column) = (error.line(), error.column());
        let message =
            format!("the request body is not the JSON that this route expects (line {line}, column {column})");
        invalid(message).hint("GET /openapi.json has the schema of every route; values are base64")
    })
}

pub(crate) async fn list(call: ApiRequest) -> Result<SecretsAnswer, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let prefix = call.get(&NAME_PREFIX).unwrap_or_default();
    let secrets = cluster
        .fleet
        .secrets
        .iter()
        .filter(|(name, _)| !cluster_types::is_internal_secret(name));
    let visible = Visibility::of(&call)?;
    let secrets = secrets.filter(|(name, secret)| {
        name.starts_with(&prefix) && visible.includes(Kind::Secret, secret.stack.as_deref(), name)
    });
    let (secrets, next_page) = page(&call, secrets.map(|secret| (secret.0.clone(), secret)))?;
    let secrets = secrets.into_iter();
    let secrets = secrets.map(|(name, secret)| secret_info(&cluster, name, secret));
    Ok(SecretsAnswer {
        secrets: secrets.collect(),
        next_page,
        fresh,
    })
}

pub(crate) async fn show(call: ApiRequest) -> Result<SecretAnswer, Error> {
    let name = call.required(&SECRET);
    let (cluster, fresh) = call.cluster().await?;
    let secret = secret_info(&cluster, &name, find(&cluster.fleet, &name)?);
    Ok(SecretAnswer { secret, fresh })
}

pub(crate) async fn remove(call: ApiRequest) -> Result<WriteHeader, Error> {
    let name = call.required(&SECRET);
    call.commit(Command::SecretRemove { name }).await
}
