//! gRPC over one HTTP/2 stream: messages with their length in front, and the status at the end.

use crate::encoding::{Received, Room};
use crate::status::{CANCELLED, Code, REQUEST_TOO_LARGE, Status};
use bytes::{Buf, Bytes, BytesMut};
use etcd_protocol::{PREFIX_BYTES, frame};
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use prost::Message;
use rt::Clock;
use rt::budget::SMALL_BYTES;
use std::future::poll_fn;
use std::time::Duration;

/// A call ends if the rest of a message takes longer to arrive, or if the client reads nothing of
/// an answer for this long.
pub(crate) const TRANSFER_MAX: Duration = Duration::from_secs(60);
/// Longest time that a client can give a read or a write, as in the HTTP API.
const TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// Longest text of a status, bytes. It is in a header, which clients limit.
const STATUS_BYTES_MAX: usize = 4 << 10;

/// The messages of a client.
pub(crate) struct Requests {
    stream: RecvStream,
    /// Received bytes that are not a whole message yet.
    received: BytesMut,
    pub(crate) room: Room,
    clock: Clock,
}

impl Requests {
    pub(crate) fn new(stream: RecvStream, message_max: usize, clock: Clock) -> Self {
        Requests {
            stream,
            received: BytesMut::new(),
            room: Room::new(message_max),
            clock,
        }
    }

    /// The only message of a call.
    pub(crate) async fn single(&mut self) -> Result<Received, Status> {
        let clock = self.clock.clone();
        let next = std::pin::pin!(self.next());
        let receiving = clock.timeout(TRANSFER_MAX, next);
        let message = receiving.await.map_err(|_| late())??;
        message.ok_or_else(|| Status::new(Code::Internal, "grpc: the request has no message"))
    }

    /// The next message; `None` after the last one. Loses nothing if it is cancelled.
    pub(crate) async fn next(&mut self) -> Result<Option<Received>, Status> {
        loop {
            if let Some(message) = self.take().await? {
                return Ok(Some(message));
            }
            let data = if self.received.is_empty() {
                self.stream.data().await
            } else {
                let receiving = self.clock.timeout(TRANSFER_MAX, self.stream.data());
                receiving.await.map_err(|_| late())?
            };
            match data {
                Some(Ok(data)) => {
                    self.received.extend_from_slice(&data);
                    // Fails only if the stream has ended, which the next read reports.
                    let window = self.stream.flow_control();
                    window.release_capacity(data.len()).ok();
                }
                Some(Err(_)) => return Err(CANCELLED),
                None if self.received.is_empty() => return Ok(None),
                None => {
                    let message = "grpc: the request contains a truncated message";
                    return Err(Status::new(Code::Internal, message));
                }
            }
        }
    }

    /// The next message, if all of it is here. Refuses a message that is too long before it
    /// arrives.
    async fn take(&mut self) -> Result<Option<Received>, Status> {
        let Some(&[is_compressed, a, b, c, d]) = self.received.first_chunk::<PREFIX_BYTES>() else {
            return Ok(None);
        };
        if is_compressed != 0 {
            let message = "grpc: compressed messages are not supported; send `identity`";
            return Err(Status::new(Code::Unimplemented, message));
        }
        let length = u32::from_be_bytes([a, b, c, d]);
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if length > self.room.bytes_max {
            return Err(REQUEST_TOO_LARGE);
        }
        self.room.reserve(length, &self.clock).await?;
        if self.received.len() < PREFIX_BYTES + length {
            return Ok(None);
        }
        self.received.advance(PREFIX_BYTES);
        Ok(Some(Received {
            bytes: split_message(&mut self.received, length),
            is_json: false,
            memory: self.room.memory.take(),
        }))
    }
}

/// Takes a message from the beginning of `received`. The rest does not keep the memory of a long
/// one: a stream may stay open for days.
fn split_message(received: &mut BytesMut, length: usize) -> Bytes {
    let message = received.split_to(length).freeze();
    if length > SMALL_BYTES {
        *received = BytesMut::from(&received[..]);
    }
    message
}

pub(crate) fn late() -> Status {
    Status::new(Code::Cancelled, "grpc: the request did not arrive in time")
}

/// The answer to a call: messages, then a status.
pub(crate) struct Answer {
    respond: SendResponse<Bytes>,
    /// Open after the first message.
    stream: Option<SendStream<Bytes>>,
    clock: Clock,
}

impl Answer {
    pub(crate) fn new(respond: SendResponse<Bytes>, clock: Clock) -> Self {
        Answer {
            respond,
            stream: None,
            clock,
        }
    }

    /// Sends the head of the answer. Clients of a stream may wait for it.
    pub(crate) fn open(&mut self) -> Result<&mut SendStream<Bytes>, Status> {
        let stream = match self.stream.take() {
            Some(stream) => stream,
            None => {
                let sent = self.respond.send_response(head(), false);
                sent.map_err(|_| CANCELLED)?
            }
        };
        Ok(self.stream.insert(stream))
    }

    pub(crate) async fn cancelled(&mut self) {
        let reset = poll_fn(|context| match &mut self.stream {
            Some(stream) => stream.poll_reset(context),
            None => self.respond.poll_reset(context),
        });
        // An error means that the connection has ended.
        reset.await.ok();
    }

    /// Sends the result of [`frame`], as fast as the client reads. The connection keeps `bytes`
    /// until it has written them.
    pub(crate) async fn send(&mut self, mut bytes: Bytes) -> Result<(), Status> {
        let clock = self.clock.clone();
        let stream = self.open()?;
        while bytes.has_remaining() {
            stream.reserve_capacity(bytes.remaining());
            let ready = poll_fn(|context| stream.poll_capacity(context));
            let ready = clock.timeout(TRANSFER_MAX, ready).await;
            let ready = ready.map_err(|_| CANCELLED)?.and_then(Result::ok);
            let piece = bytes.split_to(ready.ok_or(CANCELLED)?.min(bytes.len()));
            stream.send_data(piece, false).map_err(|_| CANCELLED)?;
        }
        Ok(())
    }

    /// Ends the call. The client may have gone.
    pub(crate) fn finish(mut self, result: Result<(), Status>) {
        let trailers = trailers(result.as_ref().err());
        match &mut self.stream {
            Some(stream) => drop(stream.send_trailers(trailers)),
            None => {
                let mut response = head();
                response.headers_mut().extend(trailers);
                drop(self.respond.send_response(response, true));
            }
        }
    }
}

fn head() -> Response<()> {
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::OK;
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(header::CONTENT_TYPE, grpc);
    response
}

fn trailers(error: Option<&Status>) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    let code = error.map_or(HeaderValue::from_static("0"), |status| {
        (status.code as u16).into()
    });
    trailers.insert(const { HeaderName::from_static("grpc-status") }, code);
    if let Some(status) = error {
        let text = percent_encoded(&status.message);
        let text = HeaderValue::from_str(&text).expect("only visible ASCII");
        trailers.insert("grpc-message", text);
    }
    trailers
}

/// Encodes a status text as gRPC prescribes: everything but visible ASCII, and `%`.
fn percent_encoded(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if encoded.len() >= STATUS_BYTES_MAX {
            break;
        }
        match byte {
            b' '..=b'~' if byte != b'%' => encoded.push(char::from(byte)),
            _ => encoded.push_str(&format!("%{byte:02X}")),
        }
    }
    encoded
}

/// The time that the client gives a call, from its header `grpc-timeout`.
pub(crate) fn timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u64 = number.parse().ok()?;
    let timeout = match unit {
        "H" => Duration::from_secs(number.saturating_mul(3600)),
        "M" => Duration::from_secs(number.saturating_mul(60)),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    };
    Some(timeout.min(TIMEOUT_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_texts_are_encoded() {
        assert_eq!(percent_encoded("a b: 100%\nä"), "a b: 100%25%0A%C3%A4");
        assert!(percent_encoded(&"\n".repeat(9_000)).len() <= STATUS_BYTES_MAX + 3);
    }

    #[test]
    fn a_stream_does_not_keep_the_memory_of_a_long_message() {
        let mut received = BytesMut::zeroed(SMALL_BYTES + 3);
        let message = split_message(&mut received, SMALL_BYTES + 1);
        assert!(message.is_unique());
        assert_eq!(received.len(), 2);
    }

    #[test]
    fn timeouts_have_units() {
        let parse = |text: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", HeaderValue::from_static(text));
            timeout(&headers)
        };
        assert_eq!(parse("5S"), Some(Duration::from_secs(5)));
        assert_eq!(parse("1500m"), Some(Duration::from_millis(1500)));
        assert_eq!(parse("99999999999999999H"), Some(TIMEOUT_MAX));
        for wrong in ["", "S", "5", "-1S", "5x"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
