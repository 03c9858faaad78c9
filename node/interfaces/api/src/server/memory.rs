//! The memory of requests and responses, within their owner's share ([`rt::budget`]).
//!
//! A body is reserved before it is read, with the items that it may have. The result of a read of
//! keys is reserved by the thread that reads it. Every other response is reserved when it has been
//! encoded: if there is no room, a read fails with a retryable error. A response keeps its memory
//! until the connection has taken its last piece.

use crate::keys::watch::last_event;
use axum::body::Body;
use axum::response::Response;
use base::error::Error;
use base::json_text::ITEM_BYTES;
use bytes::Bytes;
use hyper::body::{Body as _, Frame, SizeHint};
use rt::budget::{Reservation, SMALL_BYTES};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// A body is in memory as it has arrived, decoded, and as a command.
const BODY_COPIES: usize = 3;
/// Reserved while a list, a plan or the like is computed, bytes. So an owner has few at a time.
pub(crate) const LONG_READ_BYTES: usize = 4 << 20;
/// The connection copies what it takes, and keeps its buffer. So it takes this much at a time.
const PIECE_BYTES: usize = 16 << 10;

/// The memory for a body of `bytes` with `items` in its JSON.
pub(crate) fn of_body(bytes: usize, items: usize) -> usize {
    let items = items.saturating_mul(ITEM_BYTES);
    bytes.saturating_mul(BODY_COPIES).saturating_add(items)
}

/// Makes `memory` cover a response. That cannot fail for one that `is_final`: the request has
/// changed something.
pub(crate) fn cover(
    response: Response,
    memory: Reservation,
    is_final: bool,
) -> Result<Response, Error> {
    let length = response.body().size_hint().exact();
    let length = length.and_then(|length| usize::try_from(length).ok());
    match length {
        Some(..=SMALL_BYTES) => return Ok(response),
        Some(length) if is_final => memory.force(length),
        Some(length) => memory.settle(length)?,
        None => {}
    }
    Ok(in_pieces(response, Some(memory)))
}

/// Passes a response to its connection piece by piece. Without `memory`, its body is shared.
pub(crate) fn in_pieces(response: Response, memory: Option<Reservation>) -> Response {
    response.map(|body| {
        let (body, chunk) = (Some(body), Bytes::new());
        Body::new(Pieces {
            body,
            chunk,
            memory,
        })
    })
}

struct Pieces {
    /// None after its end.
    body: Option<Body>,
    /// What the connection has not taken yet of the last chunk.
    chunk: Bytes,
    memory: Option<Reservation>,
}

impl hyper::body::Body for Pieces {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = &mut *self;
        while this.chunk.is_empty() {
            let Some(body) = &mut this.body else {
                return Poll::Ready(None);
            };
            let Some(frame) = ready!(Pin::new(body).poll_frame(context)) else {
                return Poll::Ready(None);
            };
            this.chunk = frame?.into_data().unwrap_or_default();
            // Only a stream of events can fail here. Its client continues after the last one.
            if let Some(Err(exhausted)) = this
                .memory
                .as_ref()
                .map(|memory| memory.settle(this.chunk.len()))
            {
                (this.body, this.chunk) = (None, last_event(&exhausted.into()).into());
            }
        }
        let piece = this.chunk.split_to(PIECE_BYTES.min(this.chunk.len()));
        if this.chunk.is_empty() {
            this.chunk = Bytes::new();
            this.memory.iter().for_each(|memory| memory.force(0));
        }
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self
            .body
            .as_ref()
            .map_or(Some(0), |body| body.size_hint().exact());
        let length = rest.map(|rest| rest + self.chunk.len() as u64);
        length.map_or_else(SizeHint::new, SizeHint::with_exact)
    }
}
