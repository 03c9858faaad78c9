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
use futures::future::OptionFuture;
use rt::Instant;
use std::time::Duration;

/// Polls that have left the heartbeats' manager, which may be behind, return after this time.
/// It is enough to connect and get a response. Meanwhile a failover can be seconds late.
const RETURN_DELAY: Duration = Duration::from_secs(5);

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

    /// When the polls must return. None: they use the working manager.
    fn deadline(&mut self, is_away: bool, now: Instant) -> Option<Instant> {
        self.away_since = is_away.then_some(self.away_since.unwrap_or(now));
        self.away_since.map(|since| since.plus(RETURN_DELAY))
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
        let is_away = self.manager(polls) != working.address;
        let deadline = polls.affinity.deadline(is_away, self.clock.now());
        let returning = OptionFuture::from(deadline.map(|at| self.clock.sleep_until(at)));
        tokio::select! {
            biased; // A response is never thrown away.
            response = self.send_request(polls, call, limit) => return response,
            _ = changes.changed() => {}
            Some(()) = returning => {}
        }
        // This manager has not failed, so the backoff must not grow.
        polls.attempts.reset();
        polls.affinity = Affinity::default();
        Err(Failure::TryNext(
            "heartbeats go to another manager".to_owned(),
        ))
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
        assert!(!affinity.follow(&working("b:1")));
        let end = start.plus(RETURN_DELAY);
        assert_eq!(affinity.deadline(true, start), Some(end));
        assert_eq!(affinity.deadline(true, end), Some(end));
        assert_eq!(affinity.deadline(false, end), None);
        assert_eq!(affinity.deadline(true, end), Some(end.plus(RETURN_DELAY)));
    }
}
