//! Passes the HTTP/2 requests of browsers to tasks as HTTP/1.1, which is all that most tasks speak.
//!
//! Each stream borrows a client of `http_routes`, with its one connection to a task. So such a
//! request has the same limits, timeouts and retries as if it had arrived with HTTP/1.1.

use crate::http_routes::{Body, Client, Error, Refusal};
use crate::http2_routes::send_all;
use base::sync::lock;
use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONTENT_LENGTH, COOKIE, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderValue, Request, Response, Version};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Frame, SizeHint};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, ready};

/// Idle connections to tasks that one browser keeps: as many as it would open with HTTP/1.1.
const IDLE_MAX: usize = 6;

/// The clients of one connection that serve no request now.
#[derive(Default)]
pub(crate) struct Bridge {
    idle: Mutex<Vec<Client>>,
}

/// The body of a request.
struct RequestBody {
    stream: RecvStream,
    /// The bytes that are left, if the request has a `Content-Length`. h2 enforces that.
    left: Option<u64>,
}

impl Bridge {
    /// An error if nothing of a response was sent.
    pub(crate) async fn forward(
        &self,
        connection: &Client,
        request: Request<RecvStream>,
        respond: &mut SendResponse<Bytes>,
    ) -> Result<(), Refusal> {
        let client = lock(&self.idle).pop();
        let client = client.unwrap_or_else(|| connection.another());
        let response = tokio::select! {
            biased; // A request that was reset is not sent.
            _ = poll_fn(|context| respond.poll_reset(context)) => return Ok(()),
            response = client.forward(to_http1(request)) => response?,
        };

        let (mut head, body) = response.into_parts();
        head.version = Version::HTTP_2;
        head.headers.remove(TRANSFER_ENCODING);
        let is_end = body.is_end_stream();
        let Ok(mut stream) = respond.send_response(Response::from_parts(head, ()), is_end) else {
            return Ok(());
        };
        if !is_end && send_body(body, &mut stream).await.is_err() {
            // The client must not take a part of the body for all of it.
            stream.send_reset(Reason::INTERNAL_ERROR);
            return Ok(());
        }

        let mut idle = lock(&self.idle);
        if idle.len() < IDLE_MAX {
            idle.push(client);
        }
        Ok(())
    }
}

fn to_http1(request: Request<RecvStream>) -> Request<RequestBody> {
    let (mut head, stream) = request.into_parts();
    join_cookies(&mut head.headers);

    let length = head.headers.get(CONTENT_LENGTH);
    let left = match length.and_then(|value| value.to_str().ok()?.parse().ok()) {
        _ if stream.is_end_stream() => Some(0),
        length => length,
    };
    // The task must get exactly the length that is sent to it, and only once.
    if length.is_some() {
        head.headers.remove(CONTENT_LENGTH);
        head.headers
            .extend(left.map(|left| (CONTENT_LENGTH, HeaderValue::from(left))));
    }
    Request::from_parts(head, RequestBody { stream, left })
}

/// HTTP/2 may have a header for each cookie, and HTTP/1.1 has only one (RFC 9113, 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let cookies = Vec::from_iter(headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes));
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

async fn send_body(mut body: Body, to: &mut SendStream<Bytes>) -> Result<(), Error> {
    loop {
        let frame = tokio::select! {
            biased; // A client that has reset its stream gets nothing more.
            reason = poll_fn(|context| to.poll_reset(context)) => {
                return Err(h2::Error::from(reason?).into());
            }
            frame = body.frame() => frame.transpose()?,
        };
        match frame.map(Frame::into_data) {
            Some(Ok(data)) => send_all(data, to).await?,
            Some(Err(frame)) => {
                return Ok(to.send_trailers(frame.into_trailers().unwrap_or_default())?);
            }
            None => return Ok(to.send_data(Bytes::new(), true)?),
        }
    }
}

impl hyper::body::Body for RequestBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let Some(data) = ready!(self.stream.poll_data(context)).transpose()? else {
            return Poll::Ready(None);
        };
        self.stream.flow_control().release_capacity(data.len())?;
        self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map(SizeHint::with_exact).unwrap_or_default()
    }
}
