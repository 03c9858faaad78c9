//! Pulls images from registries: the production implementation of `rt::images`, over HTTPS
//! with `oci-client` and rustls.
//!
//! A separate crate, so that the simulator links no other HTTP client. Registries on
//! loopback addresses are accessed without TLS, as container engines do. The node verifies the
//! responses, not this crate.
//!
//! Reading order: this file, the clients; [`credentials`], their credentials; `hosts`, mirrors;
//! `reference`, names of images.

mod credentials;
mod hosts;
mod reference;

use crate::credentials::Credentials;
use crate::hosts::{Hosts, SYSTEM_FILE};
use bytes::Bytes;
use futures::StreamExt;
use oci_client::client::{Client, ClientConfig, ClientProtocol};
use oci_client::errors::{OciDistributionError, OciErrorCode};
use oci_client::secrets::RegistryAuth;
use oci_client::{Reference, RegistryOperation};
use rt::images::{Blob, Error, Images, ImagesDriver};
use rt::net::BoxFuture;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Timeout of connecting to a registry.
const CONNECT: Duration = Duration::from_secs(20);
/// Maximum pause between two reads.
const SILENCE: Duration = Duration::from_secs(45);
/// Supported types of manifests and indexes.
const MANIFESTS: [&str; 4] = [
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];

/// All registries that this machine can reach.
#[derive(Clone)]
struct Registries {
    file: Option<PathBuf>,
    /// The credentials of one service. They are used instead of the file.
    own: Option<String>,
    /// Clients for the current credentials. Created at the first pull, because many workers never
    /// pull, and again when the file has changed.
    cached: Arc<Mutex<Option<Arc<Clients>>>>,
}

/// HTTP clients and credentials.
struct Clients {
    /// The text of the credentials file.
    text: String,
    credentials: Credentials,
    secure: Client,
    plain: Client,
}

impl Clients {
    /// Clients with the credentials in `text`. A client caches the credentials that it was given
    /// first.
    fn new(text: String, credentials: Credentials) -> Result<Self, String> {
        let client = |protocol: ClientProtocol| {
            let config = ClientConfig {
                protocol,
                connect_timeout: Some(CONNECT),
                read_timeout: Some(SILENCE),
                ..ClientConfig::default()
            };
            // It fails only for lack of CA certificates, which it wants even for plain HTTP.
            Client::try_from(config)
                .map_err(|_| "install ca-certificates: image pulls need CA certificates".to_owned())
        };
        Ok(Clients {
            credentials,
            text,
            secure: client(ClientProtocol::Https)?,
            plain: client(ClientProtocol::Http)?,
        })
    }
}

/// Access to registries, with the credentials in `file`, which is read again for each pull.
pub fn images(file: Option<&Path>) -> Result<Images, String> {
    // An error means that another part of this program has chosen a provider; any is fine.
    drop(rustls::crypto::ring::default_provider().install_default());
    credentials(&read(file)?).map_err(|why| with_file_name(file, &why))?;
    Ok(Arc::new(Registries {
        file: file.map(Path::to_owned),
        own: None,
        cached: Arc::default(),
    }))
}

/// Parses the text of a credentials file.
fn credentials(text: &str) -> Result<Credentials, String> {
    if text.is_empty() {
        Ok(Credentials::default())
    } else {
        Credentials::parse(text)
    }
}

/// Adds the name of the credentials file to an error.
fn with_file_name(file: Option<&Path>, why: &str) -> String {
    match file {
        Some(file) => format!("credentials in {}: {why}", file.display()),
        None => why.to_owned(),
    }
}

/// Reads the credentials file.
fn read(file: Option<&Path>) -> Result<String, String> {
    let text = file.map(std::fs::read_to_string).transpose();
    let text = text.map_err(|error| with_file_name(file, &format!("cannot be read: {error}")))?;
    Ok(text.unwrap_or_default())
}

/// A client for an image's registry.
struct ImageClient {
    client: Client,
    /// The normalized image reference.
    reference: Reference,
    auth: RegistryAuth,
}

impl Registries {
    /// The clients for the current credentials. Each pull tries again after an error.
    fn clients(&self) -> Result<Arc<Clients>, String> {
        let text = match &self.own {
            Some(text) => text.clone(),
            None => read(self.file.as_deref())?,
        };
        let mut kept = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(clients) = kept.as_ref().filter(|clients| clients.text == text) {
            return Ok(Arc::clone(clients));
        }

        let parsed =
            credentials(&text).map_err(|why| with_file_name(self.file.as_deref(), &why))?;
        let clients = Arc::new(Clients::new(text, parsed)?);
        *kept = Some(Arc::clone(&clients));
        Ok(clients)
    }

    /// Sends `request` to the mirrors of `image` in turn, and then to its registry. Each host gets
    /// only its own credentials, and only the registry can say that an image does not exist.
    fn ask<T, F>(
        &self,
        image: &str,
        request: impl Fn(ImageClient, String) -> F + Send + Sync + 'static,
    ) -> BoxFuture<'static, Result<T, Error>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let (this, image) = (self.clone(), image.to_owned());
        Box::pin(async move {
            let hosts = Hosts::read().map_err(Error::Unreachable)?;
            for mirrored in hosts.mirrored(&image) {
                let found = this.find(&mirrored, &hosts)?;
                match request(found, mirrored).await {
                    Ok(response) => return Ok(response),
                    Err(error) => tracing::warn!(%error, "skipping a registry mirror"),
                }
            }
            let found = this.find(&image, &hosts)?;
            request(found, image).await
        })
    }

    /// Selects client and credentials for `image`.
    fn find(&self, image: &str, hosts: &Hosts) -> Result<ImageClient, Error> {
        let reference = reference::parse(image).ok_or_else(|| {
            let hint = "use host/name:tag or host/name@sha256:...";
            Error::Refused(format!("{image:?} is not an image reference: {hint}"))
        })?;
        let clients = self.clients().map_err(Error::Unreachable)?;
        let registry = reference.resolve_registry();
        let client = if hosts.is_plain(registry) {
            clients.plain.clone()
        } else {
            clients.secure.clone()
        };
        let auth = clients.credentials.of(registry);
        Ok(ImageClient {
            client,
            reference,
            auth,
        })
    }
}

impl ImagesDriver for Registries {
    fn with_credentials(&self, text: &str) -> Result<Images, String> {
        credentials(text)?;
        Ok(Arc::new(Registries {
            file: None,
            own: Some(text.to_owned()),
            cached: Arc::default(),
        }))
    }

    fn manifest(&self, image: &str) -> BoxFuture<'static, Result<Bytes, Error>> {
        self.ask(image, |found, image| async move {
            let client = found.client;
            let asked = client.pull_manifest_raw(&found.reference, &found.auth, &MANIFESTS);
            let (bytes, _) = asked.await.map_err(|error| refusal(&image, &error))?;
            Ok(bytes)
        })
    }

    fn blob(&self, image: &str, digest: &str) -> BoxFuture<'static, Result<Blob, Error>> {
        let digest = digest.to_owned();
        self.ask(image, move |found, image| {
            let digest = digest.clone();
            async move {
                let (client, reference) = (found.client, found.reference);
                let what = format!("{image} (its part {digest})");
                let pull = RegistryOperation::Pull;
                let allowed = client.auth(&reference, &found.auth, pull);
                allowed.await.map_err(|error| refusal(&what, &error))?;
                let asked = client.pull_blob_stream(&reference, digest.as_str());
                let sized = asked.await.map_err(|error| refusal(&what, &error))?;
                Ok(sized.stream.boxed())
            }
        })
    }
}

/// Converts an error of the client; `what` is the requested item.
fn refusal(what: &str, error: &OciDistributionError) -> Error {
    use OciDistributionError as Oci;
    let why = format!("cannot pull {what}: {error}");
    let private = "; give the service credentials with --registry-secret, or the worker with --registry-credentials, or copy the image into an OCI layout (oci:/path)";
    match error {
        Oci::UnauthorizedError { .. } | Oci::AuthenticationFailure(_) => {
            // Large registries answer like this for a misspelled name, too.
            Error::Refused(format!(
                "the image {what} does not exist, or needs credentials{private}"
            ))
        }
        _ if is_missing(error) => Error::NotFound(format!(
            "the image {what} does not exist: check its name and tag"
        )),
        Oci::UrlParseError(_) => Error::Refused(why),
        Oci::RegistryError { envelope, .. } => {
            let temporary = |code: &OciErrorCode| matches!(code, OciErrorCode::Toomanyrequests);
            if envelope.errors.iter().any(|listed| temporary(&listed.code)) {
                Error::Unreachable(why)
            } else {
                Error::Refused(why)
            }
        }
        Oci::ServerError { code, .. }
            if (400..500).contains(code) && ![408, 429].contains(code) =>
        {
            Error::Refused(why)
        }
        _ => Error::Unreachable(with_causes(why, error)),
    }
}

fn is_missing(error: &OciDistributionError) -> bool {
    use OciErrorCode::{ManifestUnknown, NameUnknown};
    match error {
        OciDistributionError::ImageManifestNotFoundError(_) => true,
        OciDistributionError::ServerError { code, .. } => *code == 404,
        OciDistributionError::RegistryError { envelope, .. } => {
            let mut errors = envelope.errors.iter();
            errors.any(|listed| matches!(listed.code, ManifestUnknown | NameUnknown))
        }
        _ => false,
    }
}

/// Appends the causes of an error: a failed request does not itself say that the connection was
/// refused.
fn with_causes(mut text: String, error: &dyn std::error::Error) -> String {
    let mut cause = error.source();
    while let Some(inner) = cause {
        text += &format!(": {inner}");
        cause = inner.source();
    }
    // What rustls makes of an HTTP response.
    if text.contains("InvalidContentType") {
        text += &format!(" (without TLS, list the registry under plain_http in {SYSTEM_FILE})");
    }
    text
}
