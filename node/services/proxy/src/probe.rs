//! Notices that the machine of a task is lost while a request waits for its response.
//!
//! A machine without power or network ends no connection, so it looks like a slow task. But the
//! machine of a slow task still answers a new connection: it accepts or refuses it. That is the
//! probe. It sends no data. All requests that wait for a task share its probe.

use crate::connection::{self, ConnectionGuard};
use crate::listener::{Proxy, Shared};
use crate::pool::{Choice, Target};
use base::sync::lock;
use std::future::pending;
use std::io::ErrorKind::{ConnectionRefused, ConnectionReset};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// Silence before the first probe. Also the time until a second probe, and then until the verdict.
const PAUSE: Duration = Duration::from_millis(200);
/// The pause doubles from the second probe on, up to this. One lost packet is enough to cause the
/// first probe (`calls-worker-lost`, seed 21405).
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Becomes true if the machine is lost. It is closed when the probe has ended.
pub(crate) type Verdict = watch::Receiver<bool>;

/// Watches the machine of a task, and tells the pool if it is silent. Then it completes, if the
/// request may be sent again to `retry`, and another task is there for it.
pub(crate) async fn machine_lost(proxy: &Proxy, place: &ConnectionGuard, retry: Option<Target>) {
    if place.choice.is_local {
        return pending().await;
    }
    let (clock, shared, task) = (&proxy.clock, &place.shared, place.choice.task);
    let (mut since, mut pause, mut next_pause) = (clock.now(), PAUSE, PAUSE);
    loop {
        clock.sleep_until(since.plus(pause)).await;
        // One answer is enough for all requests that wait for this task.
        let answered = shared.pool().answered_at(task);
        if answered > since {
            since = answered;
            continue;
        }
        let mut verdict = join(proxy, shared, &place.choice);
        let is_lost = verdict.wait_for(|is_lost| *is_lost).await.is_ok();
        (since, pause, next_pause) = (clock.now(), next_pause, PAUSE_MAX.min(2 * next_pause));
        if is_lost && retry.is_some_and(|target| shared.pool().has_usable(target, since)) {
            return;
        }
    }
}

/// Begins to probe a task, unless that is under way. It goes on if its request ends.
pub(crate) fn join(proxy: &Proxy, shared: &Arc<Shared>, choice: &Choice) -> Verdict {
    let mut probes = lock(&shared.probes);
    probes.retain(|_, verdict| verdict.has_changed().is_ok());
    let begin = || {
        let (sender, verdict) = watch::channel(false);
        let (own, shared, choice) = (proxy.clone(), Arc::clone(shared), choice.clone());
        proxy.tasks.spawn(async move {
            sender.send_replace(is_lost(&own, &shared, &choice).await);
        });
        verdict
    };
    probes.entry(choice.task).or_insert_with(begin).clone()
}

/// Sends up to two probes, because one lost packet must not be a verdict. Tells the pool.
async fn is_lost(proxy: &Proxy, shared: &Shared, choice: &Choice) -> bool {
    let (clock, task, is_unsent) = (&proxy.clock, choice.task, AtomicBool::new(false));
    let answer = || async {
        let Err(error) = connection::dial(proxy, choice).await else {
            return;
        };
        // Other errors, such as "no route to host", do not come from that machine.
        if !matches!(error.kind(), ConnectionRefused | ConnectionReset) {
            is_unsent.fetch_or(connection::is_own_fault(&error), Ordering::Relaxed);
            pending::<()>().await;
        }
    };
    let second_at = clock.now().plus(PAUSE);
    let second = async {
        clock.sleep_until(second_at).await;
        answer().await;
    };
    let has_answered = tokio::select! {
        biased; // An answer before the timeout.
        () = answer() => true,
        () = second => true,
        () = clock.sleep(2 * PAUSE) => false,
    };
    let mut pool = shared.pool();
    if has_answered {
        pool.answered(task, clock.now());
        return false;
    }
    // An overloaded task accepts no connections, but it responds on those that it has.
    if is_unsent.load(Ordering::Relaxed) || pool.has_responded_since(task, second_at) {
        return false;
    }
    pool.silent(task, clock.now());
    true
}
