//! A watch as a stream of events that survives the failure of a node.
//!
//! When the connection fails, the watch resumes at another endpoint after the last complete
//! revision. Events of an incomplete revision are not returned twice.

use super::{Client, ClientRequest};
use crate::Attempts;
use crate::errors::{connection_error, response_error, timeout_error};
use api_types::Call;
use api_types::kv::{WatchChange, WatchProgress};
use api_types::operations::WatchKeys;
use api_types::params::FROM;
use base::error::{Code, Error};
use base::types::Revision;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use rt::connection::{Connection, RawResponse};
use std::collections::VecDeque;
use std::time::Duration;

/// Longest accepted event, bytes: the largest value in base64, and its key.
const EVENT_BYTES_MAX: usize = 64 << 20;

/// An update from a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchUpdate {
    Put(WatchChange),
    Delete(WatchChange),
    /// All changes up to and including this revision have been returned.
    Progress(Revision),
}

/// An open watch. Dropping it ends it.
pub struct Watch {
    client: Client,
    /// The request without the start revision.
    call: Call<WatchKeys>,
    /// First revision to request, if known.
    from: Option<Revision>,
    stream: Option<Stream>,
    /// The current revision: that of the last change that was received.
    revision: Revision,
    /// Number of events of the current revision that were returned.
    returned: usize,
    /// Number of events of the current revision that this stream has received. Events up to
    /// `returned` are not returned again.
    position: usize,
}

/// The event stream of one response.
pub struct Stream {
    /// Keeps the connection open.
    _connection: Connection,
    /// The rest of the response body.
    body: Incoming,
    /// Text that is not parsed yet.
    buffer: Vec<u8>,
    /// Parsed events that were not returned yet.
    ready: VecDeque<Event>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Event {
    /// The revision that this event completes.
    pub id: Option<u64>,
    pub kind: String,
    pub data: String,
}

impl Watch {
    /// Opens a watch. The start revision is fixed here: a watch from "now" must not skip changes
    /// when its first connection fails.
    pub(super) async fn open(
        client: Client,
        call: Call<WatchKeys>,
        from: Option<Revision>,
    ) -> Result<Watch, Error> {
        let mut watch = Watch {
            client,
            call,
            from,
            stream: None,
            revision: Revision(0),
            returned: 0,
            position: 0,
        };
        watch.connect().await?;
        if watch.from.is_none() {
            watch.resolve_start().await?;
        }
        Ok(watch)
    }

    /// Gets the start revision of a watch from "now". The node sends the first event without delay.
    async fn resolve_start(&mut self) -> Result<(), Error> {
        let Some(stream) = self.stream.as_mut() else {
            return Ok(());
        };
        let inner = &self.client.0;
        let first = inner.clock.timeout(inner.options.timeout, stream.event());
        let event = first
            .await
            .map_err(|late| Error::new(Code::Timeout, late.to_string()))??;
        if matches!(event.kind.as_str(), "put" | "delete") {
            let change: WatchChange = parse(&event.data)?;
            self.from = Some(change.record.mod_revision);
            stream.ready.push_front(event);
        } else {
            self.take(event)?;
        }
        Ok(())
    }

    /// The next update. Waits for as long as necessary, and reconnects after failures, up to the
    /// retry policy's number of attempts in a row. After an error the watch has ended.
    /// [`Code::Compacted`] means that the next changes were compacted.
    pub async fn next(&mut self) -> Result<WatchUpdate, Error> {
        let retry = &self.client.0.options.retry;
        let mut tries = Attempts::idempotent(retry);
        loop {
            if self.stream.is_none() {
                self.connect().await?;
            }
            let Some(stream) = self.stream.as_mut() else {
                continue;
            };
            let inner = &self.client.0;
            let waiting = inner
                .clock
                .timeout(inner.options.watch_silence, stream.event());
            let event = waiting.await.unwrap_or_else(|late| {
                let message = format!("the watch received nothing for {:?}", late.after);
                Err(Error::new(Code::Unreachable, message))
            });
            match event.and_then(|event| self.take(event)) {
                Ok(Some(item)) => return Ok(item),
                Ok(None) => {}
                Err(error) => self.pause_before_reconnect(&mut tries, error).await?,
            }
        }
    }

    /// Waits before the watch is opened again, or returns `error` if there are no attempts left.
    async fn pause_before_reconnect(
        &mut self,
        tries: &mut Attempts,
        error: Error,
    ) -> Result<(), Error> {
        self.stream = None;
        self.position = 0;
        let inner = &self.client.0;
        let pause = tries.next(&error, &mut self.client.state().rng);
        let Some(pause) = pause else {
            return Err(error);
        };
        inner.clock.sleep(pause).await;
        Ok(())
    }

    /// Opens the stream at the current revision.
    async fn connect(&mut self) -> Result<(), Error> {
        let call = self.call.clone().with_some(&FROM, self.from);
        self.stream = Some(self.client.stream(&call.into()).await?);
        Ok(())
    }

    /// Converts an event to an update. Returns `None` if the caller has it already.
    fn take(&mut self, event: Event) -> Result<Option<WatchUpdate>, Error> {
        let item = match event.kind.as_str() {
            "put" => WatchUpdate::Put(parse(&event.data)?),
            "delete" => WatchUpdate::Delete(parse(&event.data)?),
            "progress" => {
                let progress: WatchProgress = parse(&event.data)?;
                WatchUpdate::Progress(progress.revision)
            }
            "compacted" | "error" => return Err(parse(&event.data)?),
            _ => return Ok(None), // A kind from a newer version.
        };
        if let Some(id) = event.id {
            self.from = Some(Revision(id.saturating_add(1)));
        }
        match &item {
            // A new stream has not reached the current revision yet, and will repeat its events.
            WatchUpdate::Progress(revision) if *revision < self.revision => return Ok(Some(item)),
            WatchUpdate::Progress(_) => {}
            WatchUpdate::Put(change) | WatchUpdate::Delete(change) => {
                self.revision = change.record.mod_revision;
            }
        }
        self.position += 1;
        let known = self.position <= self.returned;
        self.returned = self.returned.max(self.position);
        if event.id.is_some() {
            (self.returned, self.position) = (0, 0);
        }
        Ok((!known).then_some(item))
    }
}

impl Client {
    /// Opens a stream at the endpoint that a read would use, and at others if that fails.
    pub async fn stream(&self, request: &ClientRequest) -> Result<Stream, Error> {
        self.with_retries(request, |endpoint, limit| async move {
            self.open_stream(&endpoint, request, limit).await
        })
        .await
    }

    /// Opens a stream at one endpoint, on its own connection. The inner error is the node's.
    async fn open_stream(
        &self,
        endpoint: &str,
        request: &ClientRequest,
        limit: Duration,
    ) -> Result<Result<Stream, Error>, Error> {
        let mut connection = self.connection(endpoint, limit).await?;
        let starting = connection.start(self.http_request(endpoint, request, limit)?);
        let started = self.0.clock.timeout(limit, starting).await;
        let answer = match started {
            Ok(Ok(answer)) => answer,
            Ok(Err(failure)) => return Err(connection_error(endpoint, failure, false)),
            Err(late) => return Err(timeout_error(endpoint, late.after, false)),
        };
        let (head, body) = answer.into_parts();
        if !head.status.is_success() {
            let body = self.0.clock.timeout(limit, body.collect()).await;
            let body = body.ok().and_then(Result::ok).map(|body| body.to_bytes());
            let raw = RawResponse {
                status: head.status,
                body: body.unwrap_or_default(),
            };
            return Ok(Err(response_error(endpoint, &raw, false)));
        }
        Ok(Ok(Stream {
            _connection: connection,
            body,
            buffer: Vec::new(),
            ready: VecDeque::new(),
        }))
    }
}

impl Stream {
    pub async fn event(&mut self) -> Result<Event, Error> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Ok(event);
            }
            let frame = self.body.frame().await;
            let reason = match frame {
                Some(Ok(frame)) => {
                    self.read(frame.into_data().unwrap_or_default())?;
                    continue;
                }
                Some(Err(error)) => error.to_string(),
                None => "closed by the node".to_owned(),
            };
            let message = format!("the watch stream failed: {reason}");
            return Err(Error::new(Code::Unreachable, message));
        }
    }

    /// Parses text into events.
    fn read(&mut self, text: Bytes) -> Result<(), Error> {
        self.buffer.extend_from_slice(&text);
        while let Some(end) = self.buffer.windows(2).position(|pair| pair == b"\n\n") {
            let block: Vec<u8> = self.buffer.drain(..end + 2).collect();
            self.ready
                .push_back(event(&String::from_utf8_lossy(&block)));
        }
        if self.buffer.len() > EVENT_BYTES_MAX {
            return Err(Error::new(
                Code::TooLarge,
                "an event of the watch is too long",
            ));
        }
        Ok(())
    }
}

/// Parses the lines of one event.
fn event(block: &str) -> Event {
    let mut event = Event::default();
    for line in block.lines() {
        match line.split_once(": ") {
            Some(("id", id)) => event.id = id.parse().ok(),
            Some(("event", kind)) => event.kind = kind.to_owned(),
            Some(("data", data)) => event.data.push_str(data),
            _ => {} // Comments, and fields from newer versions.
        }
    }
    event
}

fn parse<T: serde::de::DeserializeOwned>(data: &str) -> Result<T, Error> {
    serde_json::from_str(data).map_err(|error| {
        let message = format!("cannot parse an event of the watch: {error}");
        Error::new(Code::Internal, message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_lines_are_parsed() {
        let found = event("id: 7\nevent: put\ndata: {\"key\":\"a: b\"}\n\n");
        assert_eq!((found.id, &*found.kind), (Some(7), "put"));
        assert_eq!(found.data, "{\"key\":\"a: b\"}");
        assert_eq!(event(": hello\n\n"), Event::default());
    }
}
