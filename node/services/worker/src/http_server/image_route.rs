//! The route on which other workers fetch images.

use super::{HttpResponse, Server, response, worker_status};
use base::error::{Code, Error};
use http::{HeaderValue, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use identity::{Peer, Subject};
use worker_protocol::image_source::{BlobRequest, SIZE_HEADER};

const BODY_BYTES_MAX: usize = 16 << 10;

pub(super) async fn serve(
    server: &Server,
    peer: Option<&Peer>,
    request: http::Request<Incoming>,
) -> Result<HttpResponse, Error> {
    let own = worker_status(server).await?.identity;
    server.security.check_worker(peer, own.cluster)?;
    let invalid = || Error::new(Code::InvalidArgument, "invalid request for a blob");
    let body = Limited::new(request.into_body(), BODY_BYTES_MAX).collect();
    let body = body.await.map_err(|_| invalid())?.to_bytes();
    let request: BlobRequest = serde_json::from_slice(&body).map_err(|_| invalid())?;
    let reader = Subject::Worker(request.ticket.reader);
    if peer.is_some_and(|peer| peer.identity.subject != reader)
        || !request.ticket.is_valid(own.incarnation)
    {
        let message = "managers have not allowed the caller to read this image";
        return Err(Error::new(Code::Forbidden, message));
    }
    let part = server.executor.read_blob(request).await?;
    let mut answer = response(StatusCode::OK, "application/octet-stream", part.bytes);
    answer
        .headers_mut()
        .insert(SIZE_HEADER, HeaderValue::from(part.size));
    Ok(answer)
}
