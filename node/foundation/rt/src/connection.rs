//! A client connection: HTTP/1.1 with keep-alive, one request at a time.

use crate::{Net, Stream, TaskGroup};
use bytes::Bytes;
use http::StatusCode;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;

/// Size limit of a response that is read whole, bytes: a full page of the largest values in base64.
const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// A request body.
pub type Outgoing = Full<Bytes>;

/// A response with its unparsed body.
pub struct RawResponse {
    pub status: StatusCode,
    pub body: Bytes,
}

/// An open connection. Dropping it closes it.
pub struct Connection {
    /// Sends requests to the task that runs the connection.
    requests: SendRequest<Outgoing>,
}

/// A request without a response.
#[derive(Debug)]
pub struct Failure {
    /// True when the node may have received the request.
    pub sent: bool,
    pub reason: String,
}

impl Connection {
    pub async fn open(net: &Net, tasks: &TaskGroup, endpoint: &str) -> Result<Self, String> {
        let connected = net.connect(endpoint).await;
        let stream = connected.map_err(|error| error.to_string())?;
        Connection::over(stream, tasks).await
    }

    /// Uses a stream that is open already.
    pub async fn over(stream: Stream, tasks: &TaskGroup) -> Result<Self, String> {
        let (requests, driver) = http1::handshake(TokioIo::new(stream))
            .await
            .map_err(|error| error.to_string())?;
        tasks.spawn(async move {
            // Whoever waits for a response on the connection gets the error.
            driver.await.ok();
        });
        Ok(Connection { requests })
    }

    /// True when the connection accepts requests.
    pub fn is_usable(&self) -> bool {
        !self.requests.is_closed()
    }

    /// Sends a request and reads the whole response.
    pub async fn exchange(
        &mut self,
        request: http::Request<Outgoing>,
    ) -> Result<RawResponse, Failure> {
        let answer = self.start(request).await?;
        let (head, body) = answer.into_parts();
        let whole = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        let body = whole.map_err(|error| Failure {
            sent: true,
            reason: with_cause(&*error),
        })?;
        Ok(RawResponse {
            status: head.status,
            body: body.to_bytes(),
        })
    }

    /// Sends a request and returns the response when its head has arrived.
    pub async fn start(
        &mut self,
        request: http::Request<Outgoing>,
    ) -> Result<http::Response<Incoming>, Failure> {
        if let Err(error) = self.requests.ready().await {
            let reason = error.to_string();
            return Err(Failure {
                sent: false,
                reason,
            });
        }
        let sending = self.requests.try_send_request(request);
        sending.await.map_err(|mut error| Failure {
            // hyper returns the request only if it has not written any byte of it.
            sent: error.take_message().is_none(),
            reason: with_cause(&error.into_error()),
        })
    }
}

/// An error with its cause: hyper has the useful details there.
fn with_cause(error: &dyn std::error::Error) -> String {
    let cause = error.source().map(|cause| format!(": {cause}"));
    format!("{error}{}", cause.unwrap_or_default())
}
