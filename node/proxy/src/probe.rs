//! Notices that the machine of a task is lost while a request waits for its response.
//!
//! A machine without power or network ends no connection, so it looks like a slow task. But the
//! machine of a slow task still answers a new connection: it accepts or refuses it. That is the
//! probe. It sends no data.

use crate::connection::{self, ConnectionGuard};
use crate::listener::Proxy;
use crate::pool::Target;
use std::future::pending;
use std::time::Duration;

/// Silence before the first probe. Also the time until a second probe, and then until the verdict.
const PAUSE: Duration = Duration::from_millis(200);
/// The pause doubles after each answered probe, up to this.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Watches the machine of a task, and tells the pool if it is silent. Then it completes, if the
/// request may be sent again to `retry`, and another task is there for it.
pub(crate) async fn machine_lost(proxy: &Proxy, place: &ConnectionGuard, retry: Option<Target>) {
    if place.choice.is_local {
        return pending().await;
    }
    let (clock, shared, task) = (&proxy.clock, &place.shared, place.choice.task);
    let (mut since, mut pause) = (clock.now(), PAUSE);
    loop {
        clock.sleep_until(since.plus(pause)).await;
        // One answer is enough for all requests that wait for this task.
        let answered = shared.pool().answered_at(task);
        if answered > since {
            since = answered;
            continue;
        }
        let has_answered = Box::pin(answers(proxy, place)).await;
        (since, pause) = (clock.now(), PAUSE_MAX.min(2 * pause));
        let mut pool = shared.pool();
        if has_answered {
            pool.answered(task, since);
            continue;
        }
        pool.silent(task, since);
        if retry.is_some_and(|target| pool.has_usable(target, since)) {
            return;
        }
    }
}

/// Whether the machine answers one of two probes. One lost packet must not be a verdict.
async fn answers(proxy: &Proxy, place: &ConnectionGuard) -> bool {
    let second = async {
        proxy.clock.sleep(PAUSE).await;
        connection::dial(proxy, &place.choice).await
    };
    tokio::select! {
        biased; // An answer before the timeout.
        _ = connection::dial(proxy, &place.choice) => true,
        _ = second => true,
        () = proxy.clock.sleep(2 * PAUSE) => false,
    }
}
