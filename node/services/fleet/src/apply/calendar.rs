//! Records how far log time is ahead of the wall clock.

use super::events::EventSubject;
use crate::Fleet;
use crate::records::Key;
use access::Access;
use base::records::{CommandResult, EntryContext};
use std::sync::Arc;

impl Fleet {
    pub(super) fn set_clock_offset(
        &mut self,
        ahead_ms: u64,
        access: &mut Access,
        at: EntryContext,
    ) -> CommandResult {
        let before = Arc::clone(&self.view.calendar);
        Arc::make_mut(&mut self.view.calendar).record(at.time_ms, ahead_ms);
        self.mark_dirty(Key::Calendar);

        let calendar = &self.view.calendar;
        access.move_expiries(|created_ms, expires_ms| {
            calendar.moved_expiry_ms(&before, (created_ms, expires_ms), at.time_ms)
        });

        let seconds = ahead_ms.abs_diff(before.ahead_ms()) / 1_000;
        let direction = if ahead_ms > before.ahead_ms() {
            "back"
        } else {
            "forward"
        };
        let message = format!("dates move {direction} by {seconds} s, to the leader's clock");
        self.emit(
            "cluster.clock_changed",
            EventSubject::default(),
            message,
            at,
        );
        CommandResult::Nothing
    }
}
