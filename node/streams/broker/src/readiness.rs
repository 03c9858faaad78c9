//! Hides two short gaps from clients, because many do not retry right after creating a topic.
//!
//! - Other brokers name a leader as soon as the control group has recorded it, but it serves only
//!   after its first entry is applied. It holds requests until then.
//! - A broker applies a change of the topics a moment after another one has acknowledged it. It
//!   catches up before it describes them.
//!
//! Both waits are bounded, and are not repeated for each request while a broker is stuck.

use crate::local::lock;
use crate::shared::{Shared, find_group};
use base::types::GroupId;
use rt::Instant;
use rt::net::BoxFuture;
use std::time::Duration;
use stream::offsets::TopicPartition;

/// How long a new leader holds requests, once for each term.
const HOLD_MAX: Duration = Duration::from_secs(2);
/// A broker that needs longer to catch up responds with the topics that it knows.
const CATCH_UP_MAX: Duration = Duration::from_millis(500);
/// After that, it does not try again for this time.
const CATCH_UP_PAUSE: Duration = Duration::from_secs(2);

/// Until when requests for `group` are held. `None` unless this node is about to serve it.
pub(crate) fn held_until(shared: &Shared, group: GroupId) -> Option<Instant> {
    let (term, local) = (shared.leads(group)?, shared.local(group)?);
    let state = lock(&local.state);
    let visible = state.position().map(|position| position.leader_epoch);
    if state.partition.leader_term == term.0 && visible == Some(state.partition.leader_epoch) {
        return None;
    }
    let (now, mut hold) = (shared.clock.now(), lock(&local.hold));
    if hold.term != term {
        hold.term = term;
        hold.until = now.plus(HOLD_MAX);
    }
    (now < hold.until).then_some(hold.until)
}

/// See [`kafka::Broker::leader_ready`].
pub(crate) fn leader_ready<'a>(
    shared: &'a Shared,
    place: &TopicPartition,
) -> Option<BoxFuture<'a, ()>> {
    let group = find_group(shared.control.view().streams(), place).ok()?;
    let until = held_until(shared, group)?;
    let (mut changes, mut roles) = (shared.changes.subscribe(), shared.roles.clone());
    Some(Box::pin(async move {
        while held_until(shared, group) == Some(until) {
            tokio::select! {
                biased; // The deadline first: other partitions may change all the time.
                () = shared.clock.sleep_until(until) => return,
                Ok(()) = changes.changed() => {}
                Ok(()) = roles.changed() => {}
            }
        }
    }))
}

/// See [`kafka::Broker::catch_up`].
pub(crate) async fn catch_up(shared: &Shared) {
    let Shared { control, clock, .. } = shared;
    if control.status().leader.0 == 0 || clock.now() < *lock(&shared.catch_up_at) {
        return;
    }
    let catching_up = async {
        if let Ok(index) = control.current_view().await.map(|view| view.index()) {
            control.wait_for(&|view| view.index() >= index).await;
        }
    };
    if clock.timeout(CATCH_UP_MAX, catching_up).await.is_err() {
        *lock(&shared.catch_up_at) = clock.now().plus(CATCH_UP_PAUSE);
    }
}
