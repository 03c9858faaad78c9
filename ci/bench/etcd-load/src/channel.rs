//! An HTTP/2 connection to one member, and unary gRPC calls over it.
//!
//! A [`Channel`] is cheap to clone. Clones share the connection, and each call is a stream of it.
//! Receive windows are large, so that flow control costs almost no frames.
//!
//! Left out: reconnecting. After a broken connection all calls fail with [`Error::Transport`].

use crate::CALL_SECONDS_MAX;
use crate::wire;
use bytes::{Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use http::{HeaderMap, HeaderValue, Request, Uri, header};
use prost::Message;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;

/// Bytes that a member may send without a window update.
pub(crate) const WINDOW_BYTES: u32 = 16 << 20;

/// Why a call failed. Errors are counted under their text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    /// The connection or the stream broke.
    #[error("transport")]
    Transport,
    #[error("timeout")]
    Timeout,
    /// The member returned this gRPC status.
    #[error("grpc status {0}")]
    Status(String),
    /// The response does not have the expected form.
    #[error("malformed answer")]
    Malformed,
}

impl From<h2::Error> for Error {
    fn from(_: h2::Error) -> Self {
        Error::Transport
    }
}

#[derive(Clone)]
pub(crate) struct Channel {
    streams: SendRequest<Bytes>,
    /// `http://host:port`.
    base: String,
}

/// The call ends when this is dropped.
pub(crate) type OpenCall = (h2::SendStream<Bytes>, h2::RecvStream);

/// The URI of an etcd method on one member.
#[derive(Clone)]
pub(crate) struct Method {
    uri: Uri,
}

impl Channel {
    /// Connects to `endpoint`, `host:port`.
    pub(crate) async fn connect(endpoint: &str) -> anyhow::Result<Self> {
        let base = format!("http://{}", endpoint.trim_start_matches("http://"));
        let socket = TcpStream::connect(&base["http://".len()..]).await?;
        socket.set_nodelay(true)?;
        let (streams, connection) = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .enable_push(false)
            .handshake(unvectored(socket))
            .await?;
        // Ends when the last clone of `streams` is dropped. A failure shows in the calls.
        tokio::spawn(async move { connection.await.ok() });
        Ok(Channel { streams, base })
    }

    /// The method at `path`, `/package.Service/Name`.
    pub(crate) fn method(&self, path: &str) -> anyhow::Result<Method> {
        let uri = format!("{}{path}", self.base).parse()?;
        Ok(Method { uri })
    }

    /// Calls `method` with `request` and waits for the response.
    pub(crate) async fn call<M: Message + Default>(
        &mut self,
        method: &Method,
        request: &impl Message,
    ) -> Result<M, Error> {
        let body = wire::frame(request);
        let limit = Duration::from_secs(CALL_SECONDS_MAX);
        tokio::time::timeout(limit, self.exchange(method, body))
            .await
            .map_err(|_| Error::Timeout)?
            .and_then(|answer| wire::unframe(&answer).ok_or(Error::Malformed))
    }

    /// Starts a streaming call, and waits for its first response.
    pub(crate) async fn open<M: Message + Default>(
        &self,
        method: &Method,
        request: &impl Message,
    ) -> Result<(M, OpenCall), Error> {
        let mut streams = self.streams.clone().ready().await?;
        let (answer, mut sender) = streams.send_request(head(method), false)?;
        sender.send_data(wire::frame(request), false)?;
        let (mut receiver, mut body) = (answer.await?.into_body(), Vec::new());
        loop {
            body.extend(receiver.data().await.ok_or(Error::Malformed)??);
            if let Some(first) = wire::unframe(&body.clone().into()) {
                return Ok((first, (sender, receiver)));
            }
        }
    }

    async fn exchange(&mut self, method: &Method, body: Bytes) -> Result<Bytes, Error> {
        // `ready` waits until another stream may be opened. It takes and returns the sender.
        let mut streams = self.streams.clone().ready().await?;
        let (answer, mut sender) = streams.send_request(head(method), false)?;
        sender.send_data(body, true)?;
        receive(answer).await
    }
}

/// Makes `h2` collect small messages for one write, as Go's gRPC does. With a vectored writer, each
/// one of more than 256 bytes takes a system call.
pub(crate) fn unvectored(socket: TcpStream) -> impl AsyncRead + AsyncWrite + Unpin {
    let (reader, writer) = socket.into_split();
    tokio::io::join(reader, Unvectored(writer))
}

struct Unvectored(OwnedWriteHalf);

impl AsyncWrite for Unvectored {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// The request head of a call.
fn head(method: &Method) -> Request<()> {
    let mut request = Request::new(());
    *request.method_mut() = http::Method::POST;
    *request.uri_mut() = method.uri.clone();
    let headers = request.headers_mut();
    let grpc = HeaderValue::from_static("application/grpc");
    headers.insert(header::CONTENT_TYPE, grpc);
    headers.insert(header::TE, HeaderValue::from_static("trailers"));
    request
}

/// Returns the response body if the status is OK.
async fn receive(answer: ResponseFuture) -> Result<Bytes, Error> {
    let (head, mut stream) = answer.await?.into_parts();
    // An error has no body; its status is in the response head.
    if head.headers.contains_key("grpc-status") {
        check(Some(&head.headers))?;
    }
    let body = read_body(&mut stream).await?;
    check(stream.trailers().await?.as_ref())?;
    Ok(body)
}

pub(crate) async fn read_body(stream: &mut h2::RecvStream) -> Result<Bytes, Error> {
    let mut body = BytesMut::new();
    while let Some(chunk) = stream.data().await {
        let chunk = chunk?;
        stream.flow_control().release_capacity(chunk.len())?;
        body.extend_from_slice(&chunk);
    }
    Ok(body.freeze())
}

/// Returns an error unless the gRPC status is present and 0.
fn check(headers: Option<&HeaderMap>) -> Result<(), Error> {
    match headers.and_then(|headers| headers.get("grpc-status")) {
        Some(status) if status == "0" => Ok(()),
        Some(status) => Err(Error::Status(
            String::from_utf8_lossy(status.as_bytes()).into_owned(),
        )),
        None => Err(Error::Malformed),
    }
}

#[cfg(test)]
pub(crate) mod fake {
    //! A member that responds to every call with the same bytes.

    use super::*;

    /// Serves on a free loopback port; returns its address.
    pub(crate) async fn serve(body: Bytes, status: &'static str) -> String {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            loop {
                let (socket, _) = listener.accept().await.unwrap();
                tokio::spawn(connection(socket, body.clone(), status));
            }
        });
        address
    }

    async fn connection(socket: TcpStream, body: Bytes, status: &'static str) {
        let mut connection = h2::server::handshake(socket).await.unwrap();
        while let Some(Ok((_request, mut respond))) = connection.accept().await {
            let mut stream = respond
                .send_response(http::Response::new(()), false)
                .unwrap();
            stream.send_data(body.clone(), false).unwrap();
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", HeaderValue::from_static(status));
            stream.send_trailers(trailers).unwrap();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Header, PutRequest, PutResponse};

    async fn put(body: Bytes, status: &'static str) -> Result<PutResponse, Error> {
        let mut channel = Channel::connect(&fake::serve(body, status).await)
            .await
            .unwrap();
        let method = channel.method("/etcdserverpb.KV/Put").unwrap();
        channel.call(&method, &PutRequest::default()).await
    }

    fn answer() -> PutResponse {
        let header = Header {
            member_id: 1,
            revision: 9,
        };
        PutResponse {
            header: Some(header),
        }
    }

    #[tokio::test]
    async fn response_is_returned() {
        assert_eq!(put(wire::frame(&answer()), "0").await, Ok(answer()));
    }

    #[tokio::test]
    async fn grpc_error_has_its_status() {
        let refused = put(wire::frame(&answer()), "14").await;
        assert_eq!(refused, Err(Error::Status("14".to_owned())));
    }

    #[tokio::test]
    async fn invalid_response_is_malformed() {
        let answer = put(Bytes::from_static(b"hello"), "0").await;
        assert_eq!(answer, Err(Error::Malformed));
    }

    #[tokio::test]
    async fn refused_connection_is_an_error() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        drop(listener);
        assert!(Channel::connect(&address).await.is_err());
    }
}
