//! `GET /v1/watch`: changes of keys as server-sent events, from any revision that is not compacted.
//!
//! Events come from [`manager_api::watches`], the next batch only after the connection has taken
//! the last one. So a slow client holds little memory. If it is too slow, the history that it needs
//! is compacted, and the stream ends with an error event. Only the last event of a revision carries
//! an `id`: a client that disconnects within a revision resumes (`Last-Event-ID`) with the whole
//! revision and misses nothing. While the watched keys do not change, `progress` events are sent,
//! which advance the `id` too. Only a write finds out that a client has gone.

use crate::Api;
use crate::keys::key_range;
use crate::keys::responses::{key_of, record};
use crate::server::reply::content_response;
use crate::server::request::{ApiRequest, invalid};
use api_types::kv::{WatchChange, WatchProgress};
use api_types::params::{FROM, LAST_EVENT_ID, WATCHED_KEY};
use axum::body::Body;
use axum::response::Response;
use base::error::{Code, Error};
use base::types::Revision;
use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::header::CACHE_CONTROL;
use http::{HeaderValue, StatusCode};
use kv::command::KeyEvent;
use kv::{HistoryQuery, WatchBatch};
use manager_api::watches::SingleWatch;
use manager_api::{Condition, Status};
use serde::Serialize;
use std::sync::Arc;
use tokio::sync::watch;

struct Watch {
    api: Arc<Api>,
    events: SingleWatch,
    /// First revision that was not read yet.
    next: Revision,
    /// Says whether the node stops.
    status: watch::Receiver<Status>,
    /// True after the last event.
    ended: bool,
}

pub(crate) async fn watch(call: ApiRequest) -> Result<Response, Error> {
    let (key, range_end) = keys(&call)?;
    let next = match start(&call) {
        Some(next) => next,
        None => next_revision(&call, &key, &range_end).await?,
    };
    // Read before the response head is sent, so that a compacted start revision is an ordinary
    // error.
    let (handle, mut query) = (&call.api.handle, HistoryQuery::new(next, key, range_end));
    let batch = handle.history_within(&call.memory, query.clone()).await?;
    query.from = next.max(Revision(batch.through.0.saturating_add(1)));
    let watch = Watch {
        next: query.from,
        events: SingleWatch::new(handle, query, call.memory),
        status: handle.subscribe_status(),
        ended: false,
        api: call.api,
    };
    let first = watch.format_events(batch, true);
    let stream = futures::stream::unfold(watch, async |mut watch| {
        let chunk = watch.chunk().await?;
        Some((chunk, watch))
    });
    Ok(event_stream(first, stream))
}

/// A response of server-sent events; the connection pulls the chunks.
pub(crate) fn event_stream(
    first: String,
    rest: impl Stream<Item = String> + Send + 'static,
) -> Response {
    let chunks = futures::stream::iter([first]).chain(rest);
    let chunks = chunks.map(|chunk| Ok::<_, !>(Bytes::from(chunk)));
    let mut response = content_response(StatusCode::OK, "text/event-stream", Bytes::new());
    *response.body_mut() = Body::from_stream(chunks);
    response
        .headers_mut()
        .insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// The key range to watch; all keys by default.
fn keys(call: &ApiRequest) -> Result<(Bytes, Bytes), Error> {
    match (call.get(&WATCHED_KEY), key_range(call)?) {
        (Some(_), Some(_)) => Err(invalid(
            "use only one of `key`, `prefix`, or `start` and `end`",
        )),
        (Some(key), None) => {
            crate::keys::txn::check_key(&key, &call.api.options.limits)?;
            Ok((key, Bytes::new()))
        }
        (None, Some(range)) => Ok(range),
        (None, None) => Ok((Bytes::from_static(&[0]), Bytes::from_static(&[0]))),
    }
}

/// The first revision to return: after the last event that the client received, or `from`. `None`
/// means the next new revision.
fn start(call: &ApiRequest) -> Option<Revision> {
    let seen = call.get(&LAST_EVENT_ID);
    let from = call.get(&FROM).map(|from| from.0.max(1));
    let next = seen.map(|seen| seen.saturating_add(1)).or(from);
    next.map(Revision)
}

/// The next new revision. The replica is asked for it, because the status of a node that has just
/// started has no revision yet.
async fn next_revision(
    call: &ApiRequest,
    key: &Bytes,
    range_end: &Bytes,
) -> Result<Revision, Error> {
    let query = HistoryQuery::new(Revision(u64::MAX), key.clone(), range_end.clone());
    let history = call.api.handle.history(query);
    Ok(Revision(history.await?.through.0.saturating_add(1)))
}

impl Watch {
    /// The next chunk; `None` at the end of the stream.
    async fn chunk(&mut self) -> Option<String> {
        // Changes of other keys do not postpone the progress event.
        let due = self.api.clock.now().plus(self.api.options.watch_progress);
        loop {
            if self.ended {
                return None;
            }
            let has_changed = tokio::select! {
                biased; // Changes first: their events make a progress event unnecessary.
                () = self.events.changed() => true,
                () = std::future::ready(()), if self.shutdown_error().is_some() => true,
                () = self.api.clock.sleep_until(due) => false,
            };
            if let Some(error) = self.shutdown_error() {
                return Some(self.end(&error));
            }
            match self.history().await {
                Err(error) => return Some(self.end(&error)),
                Ok(batch) => {
                    let is_due = !has_changed || self.api.clock.now() >= due;
                    let text = self.format_events(batch, is_due);
                    if !text.is_empty() {
                        return Some(text);
                    }
                }
            }
        }
    }

    /// The reason why the watch must end, if any.
    fn shutdown_error(&self) -> Option<Error> {
        let status = self.status.borrow();
        is_stopping(&status).then(|| end_error(&status))
    }

    /// Reads the next batch and advances the watch.
    async fn history(&mut self) -> Result<WatchBatch, Error> {
        let batch = self.events.read().await?;
        let after = Revision(batch.through.0.saturating_add(1));
        self.next = self.next.max(after);
        Ok(batch)
    }

    /// The events of a batch as text. With `greet`, a batch without events becomes a progress
    /// event.
    fn format_events(&self, batch: WatchBatch, greet: bool) -> String {
        let mut text = String::new();
        for (position, event) in batch.events.iter().enumerate() {
            let revision = event.kv.mod_revision;
            let next = batch.events.get(position + 1);
            let last = next.is_none_or(|next| next.kv.mod_revision != revision);
            let kind = if event.deleted { "delete" } else { "put" };
            text += &format_event(last.then_some(revision), kind, &change(event));
        }
        if text.is_empty() && greet {
            return self.progress();
        }
        text
    }

    fn progress(&self) -> String {
        let revision = Revision(self.next.0.saturating_sub(1));
        format_event(Some(revision.0), "progress", &WatchProgress { revision })
    }

    /// The last event of the stream.
    fn end(&mut self, error: &Error) -> String {
        self.ended = true;
        last_event(error)
    }
}

/// The event that ends a stream.
pub(crate) fn last_event(error: &Error) -> String {
    let kind = match error.code {
        Code::Compacted => "compacted",
        _ => "error",
    };
    format_event(None, kind, error)
}

/// True when the node will publish no more changes.
pub(crate) fn is_stopping(status: &Status) -> bool {
    matches!(
        status.condition,
        Condition::Stopping | Condition::Removed | Condition::Poisoned { .. }
    )
}

/// The error that ends the streams of a node that will publish no more changes.
pub(crate) fn end_error(status: &Status) -> Error {
    let (code, message) = match &status.condition {
        Condition::Removed => (
            Code::NoLeader,
            "this node was removed from the cluster".to_owned(),
        ),
        Condition::Poisoned { reason } => {
            (Code::Poisoned, format!("this node has failed: {reason}"))
        }
        _ => (Code::ShuttingDown, "this node is shutting down".to_owned()),
    };
    Error::new(code, message)
        .hint("reconnect to another node, with the last `id` in `Last-Event-ID`")
}

fn change(event: &KeyEvent) -> WatchChange {
    let record = if event.deleted {
        key_of(&event.kv)
    } else {
        record(&event.kv)
    };
    WatchChange {
        record,
        prev_revision: Revision(event.prev_revision),
        time_ms: event.time_ms,
    }
}

/// One server-sent event. JSON has no line breaks, so the data is one line.
pub(crate) fn format_event(id: Option<u64>, kind: &str, data: &impl Serialize) -> String {
    let data = serde_json::to_string(data).expect("events are text and numbers");
    let id = id.map(|id| format!("id: {id}\n")).unwrap_or_default();
    format!("{id}event: {kind}\ndata: {data}\n\n")
}
