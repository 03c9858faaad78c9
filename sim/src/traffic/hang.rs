//! Makes a proxy hang: its tasks are not polled, while its kernel still accepts connections.
//!
//! A real worker replaces a proxy that is stopped or asleep. This is one that it cannot kill.

use super::lock;
use rt::net::BoxFuture;
use rt::tasks::SpawnerDriver;
use std::panic::Location;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

/// Clones share the state. While the proxy hangs, it holds the tasks that were woken.
#[derive(Clone, Default)]
pub(super) struct Hang(Arc<Mutex<Option<Vec<Waker>>>>);

impl Hang {
    pub(super) fn begin(&self) {
        lock(&self.0).get_or_insert_default();
    }

    pub(super) fn end(&self) {
        let waiting = lock(&self.0).take();
        waiting.into_iter().flatten().for_each(Waker::wake);
    }

    pub(super) fn is_active(&self) -> bool {
        lock(&self.0).is_some()
    }
}

impl SpawnerDriver for Hang {
    fn wrap(
        &self,
        mut work: BoxFuture<'static, ()>,
        _: &'static Location<'static>,
    ) -> BoxFuture<'static, ()> {
        let hang = self.clone();
        Box::pin(std::future::poll_fn(move |context| {
            if let Some(waiting) = &mut *lock(&hang.0) {
                waiting.push(context.waker().clone());
                return Poll::Pending;
            }
            work.as_mut().poll(context)
        }))
    }
}
