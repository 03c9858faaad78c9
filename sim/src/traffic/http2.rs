//! The messages of [`super::http`] over HTTP/2. Each body ends with trailers, as in gRPC.

use super::http::{Framing, Head, invalid};
use crate::env::task::spawn;
use bytes::Bytes;
use h2::client::SendRequest;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Request, Response};
use rt::Stream;
use std::io::{self, Error, ErrorKind};

const TRAILER: &str = "grpc-status";

/// The connection ends with the last clone of the result.
pub(super) async fn handshake(stream: Stream) -> io::Result<SendRequest<Bytes>> {
    let (sender, driver) = h2::client::handshake(stream).await.map_err(Error::other)?;
    drop(spawn(driver));
    Ok(sender)
}

pub(super) async fn call(
    sender: &SendRequest<Bytes>,
    mut head: Head,
    body: Bytes,
    framing: Framing,
) -> io::Result<(Head, Vec<u8>)> {
    let host = head.headers.remove("host").unwrap_or_default();
    let [method, path] = &head.words;
    let mut request = Request::builder()
        .method(&**method)
        .uri(format!("http://{host}{path}"));
    for (name, value) in &head.headers {
        request = request.header(name, value);
    }
    let request = request.body(()).map_err(Error::other)?;
    let mut sender = sender.clone().ready().await.map_err(Error::other)?;
    let (response, stream) = sender.send_request(request, false).map_err(Error::other)?;
    write_body(stream, body, framing).await?;
    let (parts, stream) = response.await.map_err(Error::other)?.into_parts();
    let head = with_headers(Head::new("", parts.status.as_u16()), &parts.headers);
    // The proxy's own responses have no trailers.
    let body = match head.get("x-id") {
        Some(_) => read_body(stream).await?,
        None => Vec::new(),
    };
    Ok((head, body))
}

pub(super) fn head_of(request: &Request<RecvStream>) -> Head {
    let uri = request.uri();
    let path = uri.path_and_query().map_or("", |path| path.as_str());
    let mut head = Head::new(request.method().as_str(), path);
    head.add("host", uri.authority().map_or("", |host| host.as_str()));
    with_headers(head, request.headers())
}

pub(super) async fn respond(
    mut sender: SendResponse<Bytes>,
    head: Head,
    body: Bytes,
    framing: Framing,
) -> io::Result<()> {
    let mut response = Response::builder().status(&*head.words[1]);
    for (name, value) in &head.headers {
        response = response.header(name, value);
    }
    let stream = sender.send_response(response.body(()).map_err(Error::other)?, false);
    write_body(stream.map_err(Error::other)?, body, framing).await
}

pub(super) async fn read_body(mut stream: RecvStream) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    while let Some(data) = stream.data().await.transpose().map_err(Error::other)? {
        stream
            .flow_control()
            .release_capacity(data.len())
            .map_err(Error::other)?;
        body.extend_from_slice(&data);
    }
    match stream.trailers().await.map_err(Error::other)? {
        Some(trailers) if trailers.contains_key(TRAILER) => Ok(body),
        _ => Err(invalid("a body without its trailers")),
    }
}

async fn write_body(
    mut stream: SendStream<Bytes>,
    body: Bytes,
    framing: Framing,
) -> io::Result<()> {
    stream.send_data(body, false).map_err(Error::other)?;
    if framing.breaks_off {
        // An immediate reset would discard the head, too.
        madsim::time::sleep(std::time::Duration::from_millis(30)).await;
        stream.send_reset(h2::Reason::CANCEL);
        return Err(ErrorKind::ConnectionAborted.into());
    }
    if !framing.pause.is_zero() {
        madsim::time::sleep(framing.pause).await;
    }
    let mut trailers = HeaderMap::new();
    trailers.insert(TRAILER, HeaderValue::from_static("0"));
    stream.send_trailers(trailers).map_err(Error::other)
}

fn with_headers(mut head: Head, headers: &HeaderMap) -> Head {
    for (name, value) in headers {
        head.add(name.as_str(), value.to_str().unwrap_or_default());
    }
    head
}
