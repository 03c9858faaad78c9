//! A graceful shutdown, and a restart that a client requests: the node stops gracefully, and its
//! program starts it again.

use super::{Handle, Request};
use base::error::{Code, Error};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

/// Whether the program can restart the node, and whether that was requested.
#[derive(Clone, Default)]
pub(crate) struct Restart(Arc<Flags>);

#[derive(Default)]
struct Flags {
    is_possible: AtomicBool,
    is_requested: AtomicBool,
    /// The reason, once a shutdown was requested.
    stop: watch::Sender<Option<String>>,
}

impl Handle {
    /// Requests a graceful shutdown: transfer leadership, finish pending work, flush. Returns as
    /// soon as the request is queued.
    pub async fn stop(&self, reason: &str) {
        self.restart.0.stop.send_replace(Some(reason.to_owned()));
        let request = Request::Stop {
            reason: reason.to_owned(),
        };
        // If the replica has ended, the node has already stopped.
        drop(self.requests.send(request).await);
    }

    /// The reason of [`Handle::stop`], for a replica that takes no requests at the moment.
    pub fn subscribe_stop(&self) -> watch::Receiver<Option<String>> {
        self.restart.0.stop.subscribe()
    }

    /// Called by a program that starts the node again when it has ended and
    /// [`Handle::is_restart_requested`].
    pub fn allow_restart(&self) {
        self.restart.0.is_possible.store(true, Ordering::Relaxed);
    }

    pub fn is_restart_requested(&self) -> bool {
        self.restart.0.is_requested.load(Ordering::Relaxed)
    }

    /// Requests a graceful shutdown, after which the node starts again. Returns as soon as the
    /// request is queued.
    pub async fn restart(&self) -> Result<(), Error> {
        if !self.restart.0.is_possible.load(Ordering::Relaxed) {
            let message = "this manager cannot be restarted alone";
            return Err(Error::new(Code::Conflict, message)
                .hint("it is part of `seaworthy dev`: restart that process"));
        }
        self.restart.0.is_requested.store(true, Ordering::Relaxed);
        self.stop("restart requested").await;
        Ok(())
    }
}
