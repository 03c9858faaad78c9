//! Streams of server-sent events about the fleet: the loop that all of them share.
//!
//! A stream looks at the fleet only after the connection has taken the last chunk. So a slow client
//! holds at most one chunk in memory, and misses intermediate states, not changes.

use crate::Api;
use crate::keys::watch::{end_error, event_stream, is_stopping, last_event};
use axum::response::Response;
use base::error::{Code, Error};
use base::types::Revision;
use kv::HistoryQuery;
use manager_api::Status;
use state::ClusterState;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// What a stream tells about the fleet.
pub(crate) trait Source: Send + 'static {
    /// Pause before a change is looked at, so that a burst of changes is one chunk.
    const PAUSE: Duration;

    /// Events about everything that is new in `fleet`. Empty: nothing. An error ends the stream.
    fn new_events(&mut self, cluster: &Arc<ClusterState>) -> Result<String, Error>;

    /// An event that shows that the stream is alive.
    fn progress(&self) -> String;
}

struct FleetStream<S> {
    api: Arc<Api>,
    source: S,
    /// Signals changes.
    cluster: watch::Receiver<Arc<ClusterState>>,
    /// Signals that the node stops.
    status: watch::Receiver<Status>,
    /// Whether the client asked for the state of this node, however old it is.
    is_local: bool,
    /// True after the last event.
    ended: bool,
}

/// A response that begins with the news and a progress event, and ends when the node stops. Unless
/// it `is_local`, it also ends when the node has lost contact with the leader.
pub(crate) fn respond<S: Source>(api: Arc<Api>, source: S, is_local: bool) -> Response {
    let mut stream = FleetStream {
        source,
        cluster: api.handle.subscribe_cluster(),
        status: api.handle.subscribe_status(),
        is_local,
        ended: false,
        api,
    };
    let first = match stream.new_events() {
        Ok(events) => events + &stream.source.progress(),
        Err(error) => stream.end(&error),
    };
    let rest = futures::stream::unfold(stream, async |mut stream| {
        let chunk = stream.chunk().await?;
        Some((chunk, stream))
    });
    event_stream(first, rest)
}

impl<S: Source> FleetStream<S> {
    fn new_events(&mut self) -> Result<String, Error> {
        let cluster = Arc::clone(&self.cluster.borrow_and_update());
        self.source.new_events(&cluster)
    }

    /// The next chunk; `None` at the end of the stream.
    async fn chunk(&mut self) -> Option<String> {
        if self.ended {
            return None;
        }
        let due = self.api.clock.now().plus(self.api.options.watch_progress);
        let mut tick = self.api.clock.sleep_until(due);
        loop {
            match self.new_events() {
                Ok(events) if events.is_empty() => {}
                Ok(events) => return Some(events),
                Err(error) => return Some(self.end(&error)),
            }
            if is_stopping(&self.status.borrow_and_update()) {
                return Some(self.end_with_node());
            }
            // The fleet may change during each look at it. Then `tick` is never polled.
            if self.api.clock.now() >= due {
                break;
            }
            let gone = tokio::select! {
                biased; // Events first: a client that receives events needs no progress event.
                changed = self.cluster.changed() => {
                    if !S::PAUSE.is_zero() {
                        self.api.clock.sleep(S::PAUSE).await;
                    }
                    changed.is_err()
                }
                changed = self.status.changed() => changed.is_err(),
                () = &mut tick => break,
            };
            if gone {
                return Some(self.end_with_node());
            }
        }
        Some(self.progress().await)
    }

    /// A progress event, or the end if this node may miss changes. The node checks that for each
    /// read of history.
    async fn progress(&mut self) -> String {
        if !self.is_local {
            let nothing = HistoryQuery::new(Revision(u64::MAX), "", "");
            let read = self.api.handle.history(nothing).await;
            if let Some(error) = read.err().filter(|error| error.code == Code::NoLeader) {
                return self.end(&error);
            }
        }
        self.source.progress()
    }

    /// The last event of a stream whose node will publish no more changes.
    fn end_with_node(&mut self) -> String {
        let error = end_error(&self.status.borrow());
        self.end(&error)
    }

    /// The last event of the stream.
    fn end(&mut self, error: &Error) -> String {
        self.ended = true;
        last_event(error)
    }
}
