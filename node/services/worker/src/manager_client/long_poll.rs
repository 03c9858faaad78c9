//! Long polls follow the heartbeats to another manager.
//!
//! A poll cannot tell a dead manager from one without news. Heartbeats can, so the worker has left
//! that manager by the time it is given the replacements for the tasks of the same machine.
//!
//! That works only while both use the same manager. Equal turns do not ensure it, because the list
//! of managers changes while connections stay open. So polls follow its address.

use super::{Channel, Failure, ManagerClient, Registered};
use api_types::operation::Response;
use api_types::{Call, Operation};
use base::sync::lock;
use rt::Instant;
use std::time::Duration;

/// Polls that have left the heartbeats' manager, which may be behind, return after this time.
const RETURN_DELAY: Duration = Duration::from_secs(30);

/// The manager that last responded to a heartbeat or report.
#[derive(Clone, PartialEq)]
pub(super) struct Working {
    /// Changes after each failure, even if there is only one manager.
    turn: u64,
    address: String,
}

impl Working {
    pub(super) fn of(calls: &Channel) -> Self {
        Working {
            turn: calls.turn,
            address: calls.manager.clone(),
        }
    }
}

/// Decides when a channel of polls moves to the [`Working`] manager.
#[derive(Default)]
pub(super) struct Affinity {
    followed: Option<Working>,
    away_since: Option<Instant>,
}

impl Affinity {
    /// True once for each change, so that a poll that fails there can try other managers.
    fn follow(&mut self, working: &Working) -> bool {
        let has_changed = self.followed.as_ref() != Some(working);
        if has_changed {
            (self.followed, self.away_since) = (Some(working.clone()), None);
        }
        has_changed
    }

    fn on_response(&mut self, is_away: bool, now: Instant) {
        if !is_away {
            self.away_since = None;
        } else if now.since(*self.away_since.get_or_insert(now)) >= RETURN_DELAY {
            self.followed = None;
        }
    }
}

impl Registered {
    pub(super) fn on_response(&self, calls: &Channel) {
        let working = Working::of(calls);
        if *self.working.borrow() != working {
            self.working.send_replace(working);
        }
    }
}

impl ManagerClient {
    pub(super) async fn long_poll<O: Operation>(
        &self,
        polls: &mut Channel,
        registered: &Registered,
        call: Call<O>,
        limit: Duration,
    ) -> Result<<O::Response as Response>::Value, Failure> {
        let mut changes = registered.working.subscribe();
        let working = changes.borrow_and_update().clone();
        if polls.affinity.follow(&working) {
            polls.disconnect(false);
            polls.turn = lock(&self.managers).turn_of(&working.address, working.turn);
        }
        let response = tokio::select! {
            biased; // A response is never thrown away.
            response = self.send_request(polls, call, limit) => response,
            _ = changes.changed() => Err(Failure::TryNext("heartbeats have moved on".to_owned())),
        };
        if response.is_ok() {
            let is_away = polls.manager != working.address;
            polls.affinity.on_response(is_away, self.clock.now());
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_follow_a_new_address_and_return_after_a_failure() {
        let working = |address: &str| Working {
            turn: 7,
            address: address.to_owned(),
        };
        let (mut affinity, start) = (Affinity::default(), Instant::default());
        assert!(affinity.follow(&working("a:1")));
        assert!(affinity.follow(&working("b:1")));
        affinity.on_response(true, start);
        assert!(!affinity.follow(&working("b:1")));
        affinity.on_response(true, start.plus(RETURN_DELAY));
        assert!(affinity.follow(&working("b:1")));
        affinity.on_response(true, start.plus(2 * RETURN_DELAY));
        assert!(!affinity.follow(&working("b:1")));
    }
}
