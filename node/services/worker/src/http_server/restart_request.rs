//! A manager's request to restart the worker. The program that runs the worker carries it out.

use base::error::{Code, Error};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio_util::sync::CancellationToken;

#[derive(Default)]
pub(crate) struct RestartRequest {
    /// Whether the program waits for a request.
    is_possible: AtomicBool,
    requested: CancellationToken,
}

impl RestartRequest {
    /// Accepts requests from now on, and completes at the first one.
    pub(crate) async fn wait(&self) {
        self.is_possible.store(true, Ordering::Relaxed);
        self.requested.cancelled().await;
    }

    pub(crate) fn request(&self) -> Result<(), Error> {
        if !self.is_possible.load(Ordering::Relaxed) {
            let error = Error::new(Code::Conflict, "this worker cannot be restarted alone");
            return Err(error.hint("it is part of `seaworthy dev`: restart that process"));
        }
        self.requested.cancel();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_request_is_accepted_only_if_the_program_waits_and_ends_the_wait() {
        let restart = RestartRequest::default();
        assert_eq!(restart.request().unwrap_err().code, Code::Conflict);
        let mut waiting = Box::pin(restart.wait());
        assert_eq!(waiting.as_mut().now_or_never(), None);
        restart.request().unwrap();
        assert_eq!(waiting.now_or_never(), Some(()));
    }
}
