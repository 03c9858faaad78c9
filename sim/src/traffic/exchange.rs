//! One request with its response, and the checks at both ends.
//!
//! The path of a request has its id, under which the task looks up the [`Order`]. So both ends know
//! every byte that they must get.

use super::Traffic;
use super::http::{Connection, Framing, Head, invalid};
use super::http2;
use bytes::Bytes;
use h2::client::SendRequest;
use scenarios::failure;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;
use workloads::stacks::{Destination, Ingress};

/// What a request asks of its task.
#[derive(Clone, Debug, Default)]
pub(crate) struct Order {
    pub(crate) to: Destination,
    pub(crate) method: &'static str,
    /// Whether it must not be repeated. A task with volumes stores its body.
    pub(crate) is_post: bool,
    pub(crate) request_bytes: usize,
    pub(crate) response_bytes: usize,
    pub(crate) is_chunked: bool,
    pub(crate) shape: Shape,
    /// `Authorization` of the request, and `WWW-Authenticate` of the response.
    pub(crate) authentication: [Option<&'static str>; 2],
    /// How long the task works on it.
    pub(crate) delay: Duration,
    /// The silence within the body of the request, and within that of the response.
    pub(crate) pauses: [Duration; 2],
    /// Whether its client waits long enough for the slowest network.
    pub(crate) is_patient: bool,
    pub(crate) needs_upstreams: bool,
    /// The request that the task sends before it responds.
    pub(crate) next: Option<Arc<Order>>,
    /// The same in a rehearsal, all at once. One request of each group must succeed.
    pub(crate) needs: Vec<Vec<Arc<Order>>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Shape {
    #[default]
    Plain,
    /// The task responds when the client has closed its direction, and then closes its own.
    HalfClose,
    /// The connection becomes a WebSocket, which then carries further requests as plain bytes.
    Upgrade,
    /// The task responds with 503, which a proxy may try to hide.
    Unavailable,
    /// The task closes the connection instead of responding.
    NoResponse,
    BrokenRequest,
    BrokenResponse,
}

/// `length` bytes that depend on `seed` and on their offset. Every third page has only zeros, which
/// an import turns into a hole.
pub(crate) fn payload(seed: u64, length: usize) -> Bytes {
    let mut bytes = vec![0; length.next_multiple_of(8)];
    for (at, word) in (0..).zip(bytes.as_chunks_mut().0) {
        let mixed = (seed << 20 ^ at).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        *word = if at / 512 % 3 == 2 { 0 } else { mixed }.to_be_bytes();
    }
    bytes.truncate(length);
    bytes.into()
}

impl Order {
    pub(super) fn is_routed(&self) -> bool {
        matches!(self.to.ingress, Ingress::Route | Ingress::Http2)
    }

    pub(super) fn has_bad_path(&self) -> bool {
        self.to.prefix.contains("%2e")
    }

    pub(super) fn framing(&self, broken: Shape) -> Framing {
        Framing {
            is_chunked: self.is_chunked,
            breaks_off: self.shape == broken,
            pause: self.pauses[usize::from(broken == Shape::BrokenResponse)],
        }
    }

    fn request(&self, id: u64) -> Head {
        let prefix = self.to.prefix.trim_end_matches('/');
        let mut head = Head::new(self.method, format!("{prefix}/a%20b?id={id}"));
        head.add("host", &self.to.host);
        let claims = [
            "x-forwarded-for",
            "x-forwarded-proto",
            "x_forwarded_for",
            "x-real-ip",
        ];
        head.add(claims[id as usize % claims.len()], "forged");
        head.add("proxy-authorization", "private");
        if let [Some(credentials), _] = self.authentication {
            head.add("authorization", credentials);
        }
        self.with_common_headers(id, head)
    }

    pub(super) fn response(&self, id: u64, status: u16) -> (Head, Bytes) {
        let mut head = self.with_common_headers(id, Head::new("HTTP/1.1", status));
        if let [_, Some(challenge)] = self.authentication {
            head.add("www-authenticate", challenge);
        }
        (head, payload(!id, self.response_bytes))
    }

    fn with_common_headers(&self, id: u64, mut head: Head) -> Head {
        head.add("x-id", &id.to_string());
        if self.shape == Shape::Upgrade {
            head.add("connection", "Upgrade");
            head.add("upgrade", "websocket");
        }
        head
    }

    /// Whether a task has got the head that was sent, with the changes that a route must make.
    pub(super) fn check_head(&self, id: u64, client: &str, found: &Head) -> io::Result<()> {
        let mut expected = self.request(id);
        if self.is_routed() {
            expected
                .headers
                .retain(|_, value| !["forged", "private"].contains(&&**value));
            expected.add("x-forwarded-for", client);
            expected.add("x-forwarded-host", &self.to.host);
            expected.add("x-forwarded-proto", "http");
        }
        let is_framing = |name: &str| ["content-length", "transfer-encoding"].contains(&name);
        let headers = found.headers.iter().filter(|(name, _)| !is_framing(name));
        if found.words != expected.words || !headers.eq(&expected.headers) {
            return Err(invalid(&format!("{found:?}")));
        }
        Ok(())
    }
}

/// The client's end of a connection.
pub(super) enum Link {
    Http1(Connection),
    Http2(SendRequest<Bytes>),
}

/// A response of a task, or of a proxy itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) is_of_task: bool,
    /// Whether it has `Connection: close`.
    pub(super) is_last: bool,
}

impl Traffic {
    /// Gives a request its id.
    pub(super) fn register(&self, order: Arc<Order>) -> u64 {
        let id = self.next_id();
        self.state().orders.insert(id, (order, Vec::new()));
        id
    }

    /// Sends the request `id`, and checks its response.
    pub(super) async fn exchange(&self, link: &mut Link, id: u64) -> io::Result<Response> {
        let order = Arc::clone(&self.state().orders[&id].0);
        let result = exchange(link, id, &order).await;
        result.inspect_err(|error| self.report_corruption(&format!("request {id}"), error))
    }

    pub(super) fn report_corruption(&self, reader: &str, error: &io::Error) {
        if error.kind() == ErrorKind::InvalidData {
            self.recorder
                .fail(failure!(Delivery, "bytes_differ: {reader}: {error}"));
        }
    }
}

pub(super) async fn exchange(link: &mut Link, id: u64, order: &Order) -> io::Result<Response> {
    let (request, sent) = (order.request(id), payload(id, order.request_bytes));
    let framing = order.framing(Shape::BrokenRequest);
    let (head, body) = match link {
        Link::Http2(sender) => http2::call(sender, request, sent, framing).await?,
        Link::Http1(connection) => {
            connection.write(&request, &sent, framing).await?;
            if order.shape == Shape::HalfClose {
                connection.half_close().await?;
            }
            let head = connection.read_head().await?;
            let body = connection.read_body(&head).await?;
            if order.shape == Shape::HalfClose {
                connection.read_end().await?;
            }
            (head, body)
        }
    };
    let status = head.words[1].parse().unwrap_or(0);
    let is_right = match head.get("x-id") {
        Some(of) => of == id.to_string() && body == payload(!id, order.response_bytes),
        None if order.has_bad_path() => status == 400,
        None => order.is_routed() && [404, 408, 429, 502, 503, 504].contains(&status),
    };
    if !is_right {
        return Err(invalid(&format!("{} bytes after {head:?}", body.len())));
    }
    let is_of_task = head.get("x-id").is_some();
    Ok(Response {
        status,
        is_of_task,
        is_last: head.get("connection") == Some("close"),
    })
}
