//! Selects the cluster of a command, and its credentials.

use crate::access::contexts::{self, Cluster};
use crate::access::discovery::Cache;
use crate::args::{self, Global};
use crate::{Context, Error};
use base::sync::lock;
use client::Options;
use client::remote::{Remote, address};
use identity::{Credentials, Fingerprint};
use zeroize::Zeroizing;

/// The cluster that flags and environment variables select. Endpoints that are given without a
/// context may mean these very nodes, so no others are tried.
pub(crate) fn connect(global: &Global, context: &Context) -> Result<Remote, Error> {
    let (cluster, cache) = contexts::select_with_cache(global, context)?;
    open(cluster, cache, global, context)
}

/// As [`connect`], for unattended jobs: `SEAWORTHY_ENDPOINTS` also stands for the whole cluster.
pub(crate) fn connect_to_any_member(global: &Global, context: &Context) -> Result<Remote, Error> {
    let (cluster, mut cache) = contexts::select_with_cache(global, context)?;
    if cache.is_none() && global.endpoints.is_empty() {
        cache = Cache::of(&cluster, context);
    }
    open(cluster, cache, global, context)
}

fn open(
    cluster: Cluster,
    cache: Option<Cache>,
    global: &Global,
    context: &Context,
) -> Result<Remote, Error> {
    let variable = |name: &str| context.variables.get(name).map(String::as_str);
    let timeout = match (global.timeout, variable("SEAWORTHY_TIMEOUT")) {
        (Some(timeout), _) => timeout,
        (None, Some(text)) => args::nonzero_duration(text)
            .map_err(|error| Error::usage(format!("SEAWORTHY_TIMEOUT: {error}"), ""))?,
        (None, None) => args::TIMEOUT,
    };
    let urls = cluster.endpoints.iter().map(String::as_str);
    let endpoints: Vec<String> = urls.map(address).collect::<Result<_, _>>()?;
    let authority = match cluster.authority.as_deref() {
        None => None,
        Some(text) => Some(text.parse::<Fingerprint>().map_err(|()| {
            let message = format!("\"{text}\" is not a valid CA fingerprint");
            Error::usage(message, "copy it from `seaworthy cluster auth`")
        })?),
    };
    let path = cluster.certificate.as_deref();
    let certificate = path
        .map(|path| read_certificate(path, context))
        .transpose()?;
    // With an API key, a certificate that has expired must not prevent its replacement.
    let (certificate, authority) = match certificate {
        Some(own) if cluster.api_key.is_some() => {
            (None, authority.or(Some(own.trust().root.fingerprint())))
        }
        Some(own) => (Some(unless_expired(own, context)?), authority),
        None => (None, authority),
    };
    let options = Options {
        timeout,
        // To a person, a known outcome is worth more than a quick error.
        silence_max: timeout / 3,
        no_response_hint: Some(unreachable_hint(&endpoints)),
        api_key: cluster.api_key,
        authority,
        certificate,
        ..Options::default()
    };
    let remote = Remote::new(&context.env, &context.tasks, endpoints, options);
    if let Some(cache) = cache {
        remote.set_fallbacks(&cache.load(context).endpoints);
        lock(&context.clusters).push((cache, remote.clone()));
    }
    Ok(remote)
}

/// Reads a file that `api-key certificate` has written.
fn read_certificate(path: &str, context: &Context) -> Result<Credentials, Error> {
    let hint = "get one with an API key: seaworthy api-key certificate FILE";
    let file = context.read_if_exists(path)?.map(Zeroizing::new);
    let file = file.ok_or_else(|| Error::local(format!("certificate {path} not found"), hint))?;
    Credentials::from_pem(&file)
        .map_err(|error| Error::local(format!("cannot use {path}: {error}"), hint))
}

/// Managers refuse the handshake, which would look like a broken connection.
fn unless_expired(own: Credentials, context: &Context) -> Result<Credentials, Error> {
    let until_ms = own.certificate().valid_until_ms();
    if context.env.clock.wall_ms() <= until_ms {
        return Ok(own);
    }
    let message = format!("the certificate expired {}", crate::table::time(until_ms));
    let hint = "set SEAWORTHY_API_KEY, and get another one: seaworthy api-key certificate FILE";
    Err(Error::local(message, hint))
}

/// What to do if no endpoint responds.
fn unreachable_hint(endpoints: &[String]) -> &'static str {
    let dev = args::ENDPOINTS.split(',');
    let dev = dev.map(|url| url.trim_start_matches("http://"));
    if endpoints.iter().map(String::as_str).eq(dev) {
        "is the cluster running? Select one with --endpoints, or start one with `seaworthy dev`. \
         After `sudo seaworthy init`, commands need sudo, too"
    } else {
        "check the addresses, or run `seaworthy cluster health`"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dev_is_suggested_only_with_the_default_endpoints() {
        let hint = |urls: &str| {
            let endpoints: Result<Vec<String>, _> = urls.split(',').map(address).collect();
            unreachable_hint(&endpoints.expect("valid endpoints"))
        };
        assert!(hint(args::ENDPOINTS).contains("seaworthy dev"));
        assert!(hint("http://10.0.0.1:8001").contains("cluster health"));
    }
}
