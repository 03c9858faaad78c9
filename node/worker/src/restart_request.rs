//! A manager's request to restart the worker. The program that runs the worker carries it out.

use base::error::{Code, Error};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio_util::sync::CancellationToken;

#[derive(Default)]
pub(super) struct RestartRequest {
    /// Whether the program waits for a request.
    is_possible: AtomicBool,
    requested: CancellationToken,
}

impl RestartRequest {
    /// Accepts requests from now on, and completes at the first one.
    pub(super) async fn wait(&self) {
        self.is_possible.store(true, Ordering::Relaxed);
        self.requested.cancelled().await;
    }

    pub(super) fn request(&self) -> Result<(), Error> {
        if !self.is_possible.load(Ordering::Relaxed) {
            let error = Error::new(Code::Conflict, "this worker cannot be restarted alone");
            return Err(error.hint("it is part of `seaworthy dev`: restart that program"));
        }
        self.requested.cancel();
        Ok(())
    }
}
