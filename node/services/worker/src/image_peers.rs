//! Other workers as stand-ins for a registry. Like a registry, they are not trusted: the image
//! store verifies every digest.

use crate::manager_client::security::Security;
use base::error::Error;
use base::sync::lock;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::{BodyExt, Limited};
use rt::connection::{Connection, Outgoing};
use rt::images::{self, Blob, ImagesDriver};
use rt::net::{BoxFuture, IpFilter};
use rt::{Clock, Net, TaskGroup};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use worker_protocol::image_source::{BlobRequest, ImageSource, PART_BYTES_MAX, PATH, SIZE_HEADER};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

pub struct BlobPart {
    pub bytes: Bytes,
    /// Of the whole blob.
    pub size: u64,
}

/// The sources that managers have named, and the means to reach them.
#[derive(Clone)]
pub struct ImagePeers {
    pub(crate) clock: Clock,
    pub(crate) net: Net,
    pub(crate) tasks: TaskGroup,
    pub(crate) security: Security,
    /// The addresses that other workers may have.
    pub(crate) is_allowed: IpFilter,
    pub(crate) sources: Arc<Mutex<Vec<ImageSource>>>,
}

impl ImagePeers {
    pub fn holders(&self, image: &str, secret: Option<&str>) -> Vec<Holder> {
        let mut sources = lock(&self.sources).clone();
        let is_upload = service::uploaded::stack_of(image).is_some();
        sources.retain(|own| {
            own.ticket.image == image && (is_upload || own.ticket.secret.as_deref() == secret)
        });
        let holder = |source| Holder {
            peers: self.clone(),
            source,
        };
        sources.into_iter().map(holder).collect()
    }
}

/// A registry with a single image, whose layers are uncompressed and named by their diff ids.
#[derive(Clone)]
pub struct Holder {
    peers: ImagePeers,
    pub(crate) source: ImageSource,
}

impl Holder {
    pub(crate) async fn size(&self, digest: &str) -> Result<u64, String> {
        Ok(self.part(digest, u64::MAX).await?.size)
    }

    async fn part(&self, digest: &str, offset: u64) -> Result<BlobPart, String> {
        let request = BlobRequest {
            ticket: self.source.ticket.clone(),
            digest: digest.to_owned(),
            offset,
        };
        let body = serde_json::to_vec(&request).map_err(text)?;
        let exchange = self.exchange(Bytes::from(body));
        self.peers
            .clock
            .timeout(REQUEST_TIMEOUT, exchange)
            .await
            .map_err(text)?
    }

    async fn exchange(&self, body: Bytes) -> Result<BlobPart, String> {
        let (peers, address) = (&self.peers, self.source.address.as_str());
        let connecting = peers.net.connect_if(address, peers.is_allowed);
        let stream = peers.clock.timeout(CONNECT_TIMEOUT, connecting).await;
        let stream = stream.map_err(text)?.map_err(text)?;
        let stream = peers
            .security
            .verify_worker(stream, self.source.holder)
            .await?;
        let mut connection = Connection::over(stream, &peers.tasks).await?;
        let request = http::Request::post(PATH).header(http::header::HOST, address);
        let request = request.body(Outgoing::new(body)).map_err(text)?;
        let response = connection.start(request).await;
        let (head, body) = response.map_err(|failure| failure.reason)?.into_parts();
        let body = Limited::new(body, PART_BYTES_MAX as usize).collect();
        let bytes = body.await.map_err(|error| error.to_string())?.to_bytes();
        let size = head.headers.get(SIZE_HEADER);
        match size.and_then(|size| size.to_str().ok()?.parse().ok()) {
            Some(size) => Ok(BlobPart { bytes, size }),
            None => Err(serde_json::from_slice::<Error>(&bytes)
                .map_or_else(|_| head.status.to_string(), |error| error.message)),
        }
    }

    /// The part at `offset`, with the state for the next one.
    async fn next_part(
        self,
        digest: String,
        offset: Option<u64>,
    ) -> io::Result<Option<(Bytes, Option<u64>)>> {
        let Some(offset) = offset else {
            return Ok(None);
        };
        let part = self.part(&digest, offset).await.map_err(io::Error::other)?;
        // A short part is the last one, so a holder cannot drag a pull out byte by byte.
        let is_full = part.bytes.len() as u64 == PART_BYTES_MAX;
        Ok(Some((
            part.bytes,
            is_full.then_some(offset + PART_BYTES_MAX),
        )))
    }
}

impl ImagesDriver for Holder {
    fn manifest(&self, image: &str) -> BoxFuture<'static, Result<Bytes, images::Error>> {
        let digest = image.rsplit('@').next().unwrap_or_default().to_owned();
        let this = self.clone();
        Box::pin(async move {
            let part = this.part(&digest, 0).await;
            part.map(|part| part.bytes)
                .map_err(images::Error::Unreachable)
        })
    }

    fn blob(&self, _image: &str, digest: &str) -> BoxFuture<'static, Result<Blob, images::Error>> {
        let (this, digest) = (self.clone(), digest.to_owned());
        let next = move |offset: Option<u64>| this.clone().next_part(digest.clone(), offset);
        let blob: Blob = stream::try_unfold(Some(0), next).boxed();
        Box::pin(std::future::ready(Ok(blob)))
    }
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
