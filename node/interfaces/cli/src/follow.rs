//! What `kv watch` and `events --follow` share: the reading of an event stream.

use crate::Error;
use base::error::Code;
use client::watch::{Event, Stream};
use rt::Clock;
use std::time::Duration;

/// Pause before reconnecting after a lost connection.
pub(crate) const RECONNECT_PAUSE: Duration = Duration::from_millis(300);
/// A stream without data for this long is considered dead. Nodes send something far more often.
const STREAM_TIMEOUT: Duration = Duration::from_secs(30);

/// The next event; none if the stream is broken, and may continue on another node.
pub(crate) async fn next_event(stream: &mut Stream, clock: &Clock) -> Result<Option<Event>, Error> {
    match clock.timeout(STREAM_TIMEOUT, stream.event()).await {
        Ok(Ok(event)) => Ok(Some(event)),
        Ok(Err(error)) if error.code == Code::TooLarge => {
            Err(Error::local("the server sent an oversized event", ""))
        }
        Ok(Err(_)) | Err(_) => Ok(None),
    }
}
