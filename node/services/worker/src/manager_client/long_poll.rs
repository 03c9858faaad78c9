//! Long polls follow the heartbeats to another manager.
//!
//! A poll cannot tell a dead manager from one without news. Heartbeats can, so the worker has left
//! that manager by the time it is given the replacements for the tasks of the same machine.

use super::{Channel, Failure, ManagerClient, Registered};
use api_types::operation::Response;
use api_types::{Call, Operation};
use std::time::Duration;

impl Registered {
    pub(super) fn on_response(&self, turn: u64) {
        self.working_turn
            .send_if_modified(|known| std::mem::replace(known, turn) != turn);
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
        let mut working_turn = registered.working_turn.subscribe();
        tokio::select! {
            biased; // A response is never thrown away.
            response = self.send_request(polls, call, limit) => return response,
            _ = working_turn.changed() => {}
        }
        // The caller advances the turn, as after any failure.
        polls.turn = working_turn.borrow().wrapping_sub(1);
        Err(Failure::TryNext("heartbeats have moved on".to_owned()))
    }
}
