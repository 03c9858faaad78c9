//! Pulls images from registries: the production implementation of `rt::images`, over HTTPS with
//! reqwest and rustls.
//!
//! A separate crate, so that the simulator links no other HTTP client. Registries on
//! loopback addresses are accessed without TLS, as container engines do. The node verifies the
//! responses, not this crate.
//!
//! Reading order: this file, mirrors and credentials; `client`, the protocol; [`credentials`];
//! `hosts`, the settings of registries; `reference`, names of images.

mod client;
mod credentials;
mod hosts;
mod reference;

use crate::client::{Client, Pull};
use crate::credentials::Credentials;
use crate::hosts::Hosts;
use bytes::Bytes;
use rt::images::{Blob, Error, Images, ImagesDriver};
use rt::net::BoxFuture;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// All registries that this machine can reach.
#[derive(Clone)]
struct Registries {
    file: Option<PathBuf>,
    /// The credentials of one service. They are used instead of the file.
    own: Option<String>,
    /// Created at the first pull, because many workers never pull, and again when the file has
    /// changed.
    cached: Arc<Mutex<Option<Arc<Session>>>>,
}

/// Credentials, with the client that has their tokens.
struct Session {
    /// The text of the credentials file.
    text: String,
    credentials: Credentials,
    client: Client,
}

/// Access to registries, with the credentials in `file`, which is read again for each pull.
pub fn images(file: Option<&Path>) -> Result<Images, String> {
    tls::install_crypto_provider();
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

impl Registries {
    /// The session for the current credentials. Each pull tries again after an error.
    fn session(&self) -> Result<Arc<Session>, String> {
        let text = match &self.own {
            Some(text) => text.clone(),
            None => read(self.file.as_deref())?,
        };
        let mut kept = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(session) = kept.as_ref().filter(|session| session.text == text) {
            return Ok(Arc::clone(session));
        }

        let parsed = credentials(&text);
        let session = Arc::new(Session {
            credentials: parsed.map_err(|why| with_file_name(self.file.as_deref(), &why))?,
            client: Client::new()?,
            text,
        });
        *kept = Some(Arc::clone(&session));
        Ok(session)
    }

    /// Sends `request` to the mirrors of `image` in turn, and then to its registry. Each host gets
    /// only its own credentials, and only the registry can say that an image does not exist.
    async fn ask<T>(
        &self,
        image: &str,
        request: impl for<'a> Fn(Pull<'a>) -> BoxFuture<'a, Result<T, Error>>,
    ) -> Result<T, Error> {
        let hosts = Hosts::read().map_err(Error::Unreachable)?;
        let session = self.session().map_err(Error::Unreachable)?;
        for mirrored in hosts.mirrored(image) {
            match request(session.pull(&mirrored, &hosts)?).await {
                Ok(response) => return Ok(response),
                Err(error) => tracing::warn!(%error, "skipping a registry mirror"),
            }
        }
        request(session.pull(image, &hosts)?).await
    }
}

impl Session {
    fn pull<'a>(&'a self, image: &str, hosts: &'a Hosts) -> Result<Pull<'a>, Error> {
        let reference = reference::parse(image).ok_or_else(|| {
            let hint = "use host/name:tag or host/name@sha256:...";
            Error::Refused(format!("{image:?} is not an image reference: {hint}"))
        })?;
        Ok(Pull {
            client: &self.client,
            hosts,
            login: self.credentials.of(&reference.registry),
            reference,
            what: image.to_owned(),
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
        let this = self.clone();
        let image = image.to_owned();
        Box::pin(async move {
            let asked = this.ask(&image, |pull| {
                Box::pin(async move { pull.manifest().await })
            });
            asked.await
        })
    }

    fn blob(&self, image: &str, digest: &str) -> BoxFuture<'static, Result<Blob, Error>> {
        let this = self.clone();
        let image = image.to_owned();
        let digest = digest.to_owned();
        Box::pin(async move {
            let asked = this.ask(&image, |mut pull| {
                let digest = digest.clone();
                pull.what += &format!(" (its part {digest})");
                Box::pin(async move { pull.blob(&digest).await })
            });
            asked.await
        })
    }
}
