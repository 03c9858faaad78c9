//! The routes on which other nodes fetch images, and managers upload them.

use super::{HttpResponse, Server, check_manager, json_answer, response, worker_status};
use base::error::{Code, Error};
use http::{HeaderValue, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use identity::{Peer, Subject};
use worker_protocol::image_source::{BlobRequest, SIZE_HEADER};
use worker_protocol::image_upload::UploadRequest;
use worker_protocol::volume::{PART_BYTES_MAX, decode};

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
    let is_reader = peer.is_some_and(|peer| peer.identity.subject == reader);
    if !is_reader && server.security.check_reader(peer).is_err()
        || !request.ticket.is_valid(own.incarnation)
    {
        let message = "managers have not allowed this client to read this image";
        return Err(Error::new(Code::Forbidden, message));
    }
    let part = server.executor.read_blob(request).await?;
    let mut answer = response(StatusCode::OK, "application/octet-stream", part.bytes);
    answer
        .headers_mut()
        .insert(SIZE_HEADER, HeaderValue::from(part.size));
    Ok(answer)
}

pub(super) async fn upload(
    server: &Server,
    peer: Option<&Peer>,
    request: http::Request<Incoming>,
) -> Result<HttpResponse, Error> {
    check_manager(server, peer, request.headers(), "seaworthy image push").await?;
    let invalid = || {
        Error::new(
            Code::InvalidArgument,
            "the upload request is invalid or too large",
        )
    };
    let body = Limited::new(request.into_body(), PART_BYTES_MAX + BODY_BYTES_MAX).collect();
    let body = body.await.map_err(|_| invalid())?.to_bytes();
    let (request, part) = decode::<UploadRequest>(&body).ok_or_else(invalid)?;
    let status = server
        .executor
        .upload(request, body.slice_ref(part))
        .await?;
    Ok(json_answer(&serde_json::json!(status)))
}
