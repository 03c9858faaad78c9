//! HTTP/1 connections to tasks, and the idle ones that clients leave to each other.
//!
//! Sharing saves a connect for clients without keep-alive. It must not fail a request that a new
//! connection would have served, nor carry anything over from one client to the next:
//!
//! - Only a GET without a body takes an idle connection. The task may close it at the same moment,
//!   and then the request is sent again on a new one.
//! - A connection is shared only if all its requests were of that kind, and had complete responses.
//!   A task that ignores a body would read it as the start of the next client's request.
//! - Credentials and cookies keep a connection private. NTLM and Negotiate authenticate the
//!   connection itself, and a faulty server may send a second response after its client has left.
//! - A server may handle only a few connections at a time. So when a new connection has to wait,
//!   the older ones to its task are no longer shared.
//! - The task is local. A connect is what finds a lost machine before anything is sent to it.

use crate::connection::{self, ConnectionGuard};
use crate::http_routes::{BUFFER_BYTES_MAX, Body, Call, Destination};
use crate::listener::Proxy;
use base::sync::lock;
use base::types::TaskId;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use rt::net::BoxFuture;
use rt::{Instant, Stream};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;

/// A connection is shared for this long after it was opened, which is enough wherever connects are
/// frequent. It occupies a thread in some servers, so a longer time could starve their health
/// checks or delay their shutdown.
const SHARED_AGE_MAX: Duration = Duration::from_millis(200);
/// A new connection without a response for this long may be queued behind an idle one. A task that
/// is merely this slow gains little from sharing.
const QUEUED_AFTER: Duration = Duration::from_millis(10);
/// Connections without a client, in one proxy.
const IDLE_LEN_MAX: usize = 128;

/// A connection to a task. Dropping it closes it.
pub(crate) struct Upstream {
    pub(crate) destination: Destination,
    pub(crate) sender: SendRequest<Body>,
    pub(crate) place: Arc<ConnectionGuard>,
    /// Time without a byte after which it is closed, unless a request waits for its response.
    pub(crate) idle_max: Option<Duration>,
    pub(crate) is_waiting: Arc<AtomicBool>,
    /// Whether it must end with its client.
    pub(crate) is_private: bool,
    opened_at: Instant,
    has_expiry_timer: bool,
    _close: oneshot::Sender<()>,
}

impl Upstream {
    pub(crate) async fn start(
        proxy: &Proxy,
        call: &Call,
        place: Arc<ConnectionGuard>,
        stream: Stream,
    ) -> hyper::Result<Self> {
        let (sender, driver) = Builder::new()
            .max_buf_size(BUFFER_BYTES_MAX)
            .preserve_header_case(true)
            .handshake(TokioIo::new(stream))
            .await?;
        let driver: BoxFuture<'static, hyper::Result<()>> = Box::pin(driver.with_upgrades());
        let (_close, closed) = oneshot::channel::<()>();
        let (idle_max, is_waiting) = (call.idle_max(), Arc::new(AtomicBool::new(true)));
        let idle = idle_timeout(Arc::clone(&place), idle_max, Arc::clone(&is_waiting));
        proxy.tasks.spawn(async move {
            // Whoever waits for a response gets the error.
            tokio::select! {
                biased; // Data before the end of the idle time.
                _ = driver => {}
                _ = closed => {}
                () = idle => {}
            }
        });
        Ok(Upstream {
            destination: call.destination,
            sender,
            is_private: !place.choice.is_local,
            place,
            idle_max,
            is_waiting,
            opened_at: proxy.clock.now(),
            has_expiry_timer: false,
            _close,
        })
    }

    fn shared_until(&self) -> Instant {
        self.opened_at.plus(SHARED_AGE_MAX)
    }

    fn set_idle(&self, is_idle: bool) {
        let place = &self.place;
        place.shared.pool().set_idle(place.choice.task, is_idle);
    }
}

/// The connections whose clients have left. Locked before the pool of a service.
#[derive(Clone, Default)]
pub(crate) struct IdleUpstreams(Arc<Mutex<Idle>>);

#[derive(Default)]
struct Idle {
    upstreams: Vec<Upstream>,
    /// When the last connection to a task was opened that had to wait.
    queued_at: BTreeMap<TaskId, Instant>,
}

impl IdleUpstreams {
    /// Keeps a connection if it may be shared, and closes it otherwise.
    pub(crate) fn offer(&self, proxy: &Proxy, mut upstream: Upstream) {
        // hyper is ready only after a complete request and a complete response.
        if upstream.is_private || !upstream.sender.is_ready() {
            return;
        }
        let (mut idle, until) = (lock(&self.0), upstream.shared_until());
        let queued_at = idle.queued_at.get(&upstream.place.choice.task);
        let may_block = queued_at.is_some_and(|at| upstream.opened_at < *at);
        if may_block || until <= proxy.clock.now() || idle.upstreams.len() >= IDLE_LEN_MAX {
            return;
        }
        if !std::mem::replace(&mut upstream.has_expiry_timer, true) {
            let (this, expiry) = (self.clone(), proxy.clock.sleep_until(until));
            proxy.tasks.spawn(async move {
                expiry.await;
                lock(&this.0).close(|upstream| upstream.shared_until() <= until);
            });
        }
        upstream.set_idle(true);
        idle.upstreams.push(upstream);
    }

    /// A connection to the task that a new one would go to.
    pub(crate) fn take(&self, call: &Call, now: Instant) -> Option<Upstream> {
        let idle = &mut lock(&self.0).upstreams;
        let at = call
            .shared
            .pool()
            .choose_idle(call.destination.1, now, |task| {
                idle.iter().rposition(|upstream| {
                    upstream.destination == call.destination && upstream.place.choice.task == task
                })
            })?;
        Some(idle.remove(at))
    }

    /// Runs while a new connection waits for its first response, and closes the idle connections
    /// that may be in its way.
    pub(crate) async fn unblock(&self, proxy: &Proxy, new: &ConnectionGuard) -> ! {
        let (task, opened_at) = (new.choice.task, proxy.clock.now());
        proxy.clock.sleep(QUEUED_AFTER).await;
        {
            let mut idle = lock(&self.0);
            idle.queued_at
                .retain(|_, at| opened_at.since(*at) < SHARED_AGE_MAX);
            idle.queued_at.insert(task, opened_at);
            idle.close(|old| old.place.choice.task == task && old.opened_at < opened_at);
        }
        std::future::pending().await
    }
}

impl Idle {
    fn close(&mut self, should_close: impl Fn(&Upstream) -> bool) {
        for closed in self.upstreams.extract_if(.., |idle| should_close(idle)) {
            closed.set_idle(false);
        }
    }
}

/// Completes when a connection to a task is silent, and no request waits for its response.
async fn idle_timeout(
    place: Arc<ConnectionGuard>,
    longest: Option<Duration>,
    is_waiting: Arc<AtomicBool>,
) {
    loop {
        connection::silent(&place, longest).await;
        if !is_waiting.load(Ordering::Relaxed) {
            return;
        }
    }
}
