//! Measures and limits the time that a task needs to begin its response.
//!
//! It counts from the last part of the request, so a slow client does not make a task slow.

use crate::outlier::Sample;
use base::sync::lock;
use rt::{Clock, Instant};
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// The time of one call.
pub(crate) struct ResponseTime {
    clock: Clock,
    asked_at: Mutex<Option<Instant>>,
    asked: Notify,
    has_responded: AtomicBool,
}

impl ResponseTime {
    pub(crate) fn new(clock: &Clock) -> Self {
        ResponseTime {
            clock: clock.clone(),
            asked_at: Mutex::new(None),
            asked: Notify::new(),
            has_responded: AtomicBool::new(false),
        }
    }

    /// The task has got what may be the end of the request.
    pub(crate) fn ask(&self) {
        if !self.has_responded.load(Ordering::Relaxed) {
            *lock(&self.asked_at) = Some(self.clock.now());
            self.asked.notify_one();
        }
    }

    pub(crate) fn is_asked(&self) -> bool {
        lock(&self.asked_at).is_some()
    }

    /// The task sends something. Returns whether that is the beginning of its response.
    pub(crate) fn respond(&self) -> bool {
        !self.has_responded.swap(true, Ordering::Relaxed)
    }

    /// The sample of a response that begins now.
    pub(crate) fn sample(&self, is_server_error: bool) -> Sample {
        if is_server_error {
            Sample::ServerError
        } else {
            Sample::Served(lock(&self.asked_at).map(|at| self.clock.now().since(at)))
        }
    }

    /// Completes when the task was asked `longest` ago, and has not responded.
    pub(crate) async fn passed(&self, longest: Option<Duration>) {
        while let Some(longest) = longest
            && !self.has_responded.load(Ordering::Relaxed)
        {
            let until = lock(&self.asked_at).map(|at| at.plus(longest));
            match until {
                Some(until) if until <= self.clock.now() => return,
                Some(until) => self.clock.sleep_until(until).await,
                None => self.asked.notified().await,
            }
        }
        pending().await
    }
}

/// Belongs to the body of a request, which hyper drops when it is sent.
pub(crate) struct AskOnDrop(pub(crate) Arc<ResponseTime>);

impl Drop for AskOnDrop {
    fn drop(&mut self) {
        self.0.ask();
    }
}
