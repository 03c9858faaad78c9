//! The pull side of the OCI distribution protocol, with Docker's token authentication.
//!
//! Whoever may deploy chooses the registry, and the worker runs as root. So a registry is hostile:
//! it must not make the worker call what only that machine reaches, or hold unbounded memory, and
//! nothing that it sends appears in a message.

use crate::credentials::Login;
use crate::hosts::{Hosts, SYSTEM_FILE};
use crate::reference::Reference;
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use reqwest::header::{ACCEPT, LOCATION, WWW_AUTHENTICATE};
use reqwest::{Response, StatusCode, Url, redirect};
use rt::images::{Blob, Error};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum pause between two reads.
const READ_TIMEOUT: Duration = Duration::from_secs(45);
/// For a whole manifest or token, which a registry could otherwise send byte by byte.
const DOCUMENT_TIMEOUT: Duration = Duration::from_secs(120);
/// The size that the distribution specification asks clients to support.
const MANIFEST_BYTES_MAX: usize = 4 << 20;
const TOKEN_BYTES_MAX: usize = 64 << 10;
const REDIRECTS_MAX: usize = 10;
/// Repositories whose authorization is kept. Then all are forgotten.
const AUTHORIZATIONS_MAX: usize = 64;
/// Supported types of manifests and indexes.
const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, \
    application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, \
    application/vnd.docker.distribution.manifest.v2+json";

/// The connections and tokens of one set of credentials.
pub(crate) struct Client {
    http: reqwest::Client,
    /// By registry and repository.
    authorizations: Mutex<BTreeMap<String, Authorization>>,
}

/// The requests for one image at one registry.
pub(crate) struct Pull<'a> {
    pub(crate) client: &'a Client,
    pub(crate) hosts: &'a Hosts,
    pub(crate) reference: Reference,
    pub(crate) login: Option<Login>,
    /// The requested item, for messages.
    pub(crate) what: String,
}

#[derive(Clone)]
enum Authorization {
    Anonymous,
    Basic(Login),
    Bearer(String),
}

#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
}

impl Client {
    pub(crate) fn new() -> Result<Self, String> {
        let builder = reqwest::Client::builder()
            .user_agent(concat!("seaworthy/", env!("CARGO_PKG_VERSION")))
            .redirect(redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(READ_TIMEOUT);

        // It fails only for lack of CA certificates, which it wants even for plain HTTP.
        let hint = "install ca-certificates: image pulls need CA certificates";
        Ok(Client {
            http: builder.build().map_err(|_| hint.to_owned())?,
            authorizations: Mutex::default(),
        })
    }

    fn authorizations(&self) -> MutexGuard<'_, BTreeMap<String, Authorization>> {
        let locked = self.authorizations.lock();
        locked.unwrap_or_else(PoisonError::into_inner)
    }
}

impl Pull<'_> {
    pub(crate) async fn manifest(&self) -> Result<Bytes, Error> {
        let path = format!("manifests/{}", self.reference.version());
        let response = self.get_authorized(&path, MANIFEST_TYPES).await?;
        self.read(response, MANIFEST_BYTES_MAX).await
    }

    /// The caller bounds the stream by the size in the manifest, and verifies its digest.
    pub(crate) async fn blob(&self, digest: &str) -> Result<Blob, Error> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b':';
        if !digest.bytes().all(is_plain) {
            return Err(Error::Refused("a manifest has an invalid digest".into()));
        }

        let path = format!("blobs/{digest}");
        let response = self.get_authorized(&path, "*/*").await?;
        let chunks = futures::stream::try_unfold(response, |mut response| async move {
            let chunk = response.chunk().await;
            let chunk = chunk.map_err(|error| io::Error::other(error.without_url()))?;
            Ok(chunk.map(|chunk| (chunk, response)))
        });
        Ok(chunks.boxed())
    }

    /// Requests `path` of the repository. Returns only a successful response.
    async fn get_authorized(&self, path: &str, accept: &str) -> Result<Response, Error> {
        let repository = &self.reference.repository;
        let url = self.url(&format!("{repository}/{path}"))?;
        let key = format!("{}/{repository}", self.reference.registry);

        // Some registries deny that a private repository exists, instead of asking for a login. So
        // the challenge comes from their root, as in Docker.
        let known = self.client.authorizations().get(&key).cloned();
        let mut authorization = match known {
            Some(known) => known,
            None => self.log_in(None).await?,
        };
        let mut response = self.get(url.clone(), accept, &authorization).await?;

        // The token may have expired.
        if response.status() == StatusCode::UNAUTHORIZED && self.is_own(response.url()) {
            authorization = self.log_in(challenge_of(&response)).await?;
            response = self.get(url, accept, &authorization).await?;
        }

        let mut authorizations = self.client.authorizations();
        authorizations.remove(&key);
        self.check_status(&response)?;
        if authorizations.len() >= AUTHORIZATIONS_MAX {
            authorizations.clear();
        }
        authorizations.insert(key, authorization);
        Ok(response)
    }

    /// Responds to a `WWW-Authenticate` header; by default to that of the registry's root.
    async fn log_in(&self, mut challenge: Option<String>) -> Result<Authorization, Error> {
        if challenge.is_none() {
            let anonymous = Authorization::Anonymous;
            challenge = challenge_of(&self.get(self.url("")?, "*/*", &anonymous).await?);
        }
        let Some(challenge) = challenge else {
            return Ok(Authorization::Anonymous);
        };

        let basic = self.login.clone();
        let basic = basic.map_or(Authorization::Anonymous, Authorization::Basic);
        let Some(url) = self.token_url(&challenge) else {
            return Ok(basic);
        };
        self.check_destination(&self.url("")?, &url).await?;

        let response = self.get(url, "application/json", &basic).await?;
        self.check_status(&response)?;
        let body = self.read(response, TOKEN_BYTES_MAX).await?;
        let parsed = serde_json::from_slice::<TokenResponse>(&body).ok();
        let token = parsed.and_then(|parsed| parsed.token.or(parsed.access_token));
        let missing = || Error::Unreachable(self.failure("its token service has sent no token"));
        token.map(Authorization::Bearer).ok_or_else(missing)
    }

    /// None unless `challenge` asks for a bearer token.
    fn token_url(&self, challenge: &str) -> Option<Url> {
        let challenges = http_auth::parse_challenges(challenge).ok()?;
        let mut challenges = challenges.iter();
        let bearer = challenges.find(|it| it.scheme.eq_ignore_ascii_case("bearer"))?;
        let parameter = |wanted: &str| {
            let mut all = bearer.params.iter();
            let found = all.find(|(name, _)| name.eq_ignore_ascii_case(wanted));
            found.map(|(_, value)| value.to_unescaped())
        };

        let mut url = Url::parse(&parameter("realm")?).ok()?;
        let scope = format!("repository:{}:pull", self.reference.repository);
        url.query_pairs_mut()
            .append_pair("scope", &scope)
            .extend_pairs(parameter("service").map(|service| ("service", service)));
        Some(url)
    }

    /// Follows redirects. Only the origin of `url` gets the authorization.
    async fn get(
        &self,
        mut url: Url,
        accept: &str,
        authorization: &Authorization,
    ) -> Result<Response, Error> {
        let origin = url.origin();
        for _ in 0..=REDIRECTS_MAX {
            let request = self.client.http.get(url.clone()).header(ACCEPT, accept);
            let request = match authorization {
                _ if url.origin() != origin => request,
                Authorization::Anonymous => request,
                Authorization::Basic(login) => {
                    request.basic_auth(&login.user, Some(&login.password))
                }
                Authorization::Bearer(token) => request.bearer_auth(token),
            };
            let response = request.send().await;
            let response = response.map_err(|error| self.unreachable(error))?;

            let location = response.headers().get(LOCATION);
            let location = location.filter(|_| response.status().is_redirection());
            let Some(next) = location.and_then(|it| url.join(it.to_str().ok()?).ok()) else {
                return Ok(response);
            };
            self.check_destination(&url, &next).await?;
            url = next;
        }
        Err(Error::Refused(self.failure("it redirects too often")))
    }

    /// Refuses a redirect or a token service that leaves TLS, or leads to what only this machine
    /// reaches. An admin can allow a host in `registries.toml`.
    ///
    /// The name could have another address when it is used. But with TLS, nothing is sent to a
    /// server that lacks a certificate for it, and without TLS, an admin has listed the registry.
    async fn check_destination(&self, from: &Url, to: &Url) -> Result<(), Error> {
        let host = to.host_str().unwrap_or_default();
        let port = to.port().map(|port| format!(":{port}")).unwrap_or_default();
        if self.is_own(to) || self.hosts.is_listed(&format!("{host}{port}")) {
            return Ok(());
        }

        let refusal = |why: &str| {
            let hint = format!("to allow that host, list it under plain_http in {SYSTEM_FILE}");
            Error::Refused(self.failure(&format!("its registry refers to {why}; {hint}")))
        };
        let stays_plain = from.scheme() == "http" && self.hosts.is_listed(&self.reference.registry);
        if to.scheme() != "https" && !(to.scheme() == "http" && stays_plain) {
            return Err(refusal("another host without TLS"));
        }

        // Behind an HTTP proxy, this machine may be unable to resolve any name.
        let resolved = tokio::net::lookup_host(format!("{host}:0")).await;
        let mut addresses = resolved.into_iter().flatten();
        if addresses.any(|address| is_local(address.ip())) {
            return Err(refusal("a loopback or link-local address"));
        }
        Ok(())
    }

    fn check_status(&self, response: &Response) -> Result<(), Error> {
        let what = &self.what;
        let status = response.status();
        let failure = || self.failure(&format!("its registry responds with {status}"));
        match status {
            _ if status.is_success() => Ok(()),
            // Large registries respond like this for a misspelled name, too.
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(Error::Refused(format!(
                "the image {what} does not exist, or needs credentials; give the service credentials with --registry-secret, or the worker with --registry-credentials, or copy the image into an OCI layout (oci:/path)"
            ))),
            StatusCode::NOT_FOUND => Err(Error::NotFound(format!(
                "the image {what} does not exist: check its name and tag"
            ))),
            StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => {
                Err(Error::Unreachable(failure()))
            }
            _ if status.is_client_error() => Err(Error::Refused(failure())),
            _ => Err(Error::Unreachable(failure())),
        }
    }

    #[expect(clippy::disallowed_methods, reason = "registries are not simulated")]
    async fn read(&self, mut response: Response, bytes_max: usize) -> Result<Bytes, Error> {
        let reading = async {
            let mut body = BytesMut::new();
            while let Some(chunk) = response.chunk().await.map_err(|it| self.unreachable(it))? {
                if body.len() + chunk.len() > bytes_max {
                    let why = format!("a response has more than {} KiB", bytes_max >> 10);
                    return Err(Error::Refused(self.failure(&why)));
                }
                body.extend_from_slice(&chunk);
            }
            Ok(body.freeze())
        };

        let too_slow = |_| Error::Unreachable(self.failure("its registry responds too slowly"));
        let read = tokio::time::timeout(DOCUMENT_TIMEOUT, reading).await;
        read.map_err(too_slow)?
    }

    /// The URL of `path` below the root of the registry's API.
    fn url(&self, path: &str) -> Result<Url, Error> {
        let host = self.reference.host();
        let is_plain = self.hosts.is_plain(host);
        let scheme = if is_plain { "http" } else { "https" };
        let url = Url::parse(&format!("{scheme}://{host}/v2/{path}"));
        url.map_err(|error| Error::Refused(self.failure(&error.to_string())))
    }

    fn is_own(&self, url: &Url) -> bool {
        self.url("").is_ok_and(|own| own.origin() == url.origin())
    }

    /// A failed request does not itself say that the connection was refused: its causes do. Its URL
    /// may be a signed one, from a redirect.
    fn unreachable(&self, error: reqwest::Error) -> Error {
        let error = error.without_url();
        let mut text = self.failure(&error.to_string());
        let mut cause = std::error::Error::source(&error);
        while let Some(inner) = cause {
            text += &format!(": {inner}");
            cause = inner.source();
        }

        // What rustls makes of an HTTP response.
        if text.contains("InvalidContentType") {
            text += &format!(" (without TLS, list the registry under plain_http in {SYSTEM_FILE})");
        }
        Error::Unreachable(text)
    }

    fn failure(&self, why: &str) -> String {
        format!("cannot pull {}: {why}", self.what)
    }
}

fn challenge_of(response: &Response) -> Option<String> {
    let header = response.headers().get(WWW_AUTHENTICATE)?;
    header.to_str().ok().map(str::to_owned)
}

/// Whether containers cannot reach `ip`, as with a cloud's metadata service.
fn is_local(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    ip.is_loopback() || ip.is_unspecified() || base::config::is_forbidden_ip(ip)
}
