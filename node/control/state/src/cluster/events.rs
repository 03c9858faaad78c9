//! Numbers the events of all subjects, keeps the recent ones, and writes the audit log.

use super::ClusterState;
use super::audit::{AuditEntry, is_audited};
use super::records::Key;
use base::records::{CommandResult, EntryContext, Event};

/// Number of events that are kept.
pub const EVENTS_MAX: usize = 4_096;

impl ClusterState {
    /// Emits an event, after those that the subjects have emitted so far.
    pub(super) fn emit(&mut self, kind: &str, message: String, at: EntryContext) {
        self.collect_events(at.index);
        self.add_event(at.index, Event::new(kind, message, at));
    }

    /// Takes the events of the subjects, as those of the entry `index`. A command that makes two
    /// subjects emit must call this in between, to keep the order.
    pub(super) fn collect_events(&mut self, index: u64) {
        let of_subjects = [
            self.access.changes.take_events(),
            self.streams.changes.take_events(),
            self.fleet.changes.take_events(),
        ];
        for event in of_subjects.into_iter().flatten() {
            self.add_event(index, event);
        }
    }

    /// Beyond `EVENTS_MAX`, the oldest are dropped.
    fn add_event(&mut self, index: u64, event: Event) {
        let newest = self.events.last_key_value().map(|(key, _)| *key);
        let number = match newest {
            Some((last, number)) if last == index => number + 1,
            _ => 0,
        };
        if is_audited(&event.kind) {
            self.add_to_audit(index, number, event.clone());
        }
        self.events.insert((index, number), event);
        self.mark_dirty(Key::Event(index, number));
        while self.events.len() > EVENTS_MAX {
            let Some(&(index, number)) = self.events.keys().next() else {
                break;
            };
            self.events.remove(&(index, number));
            self.mark_dirty(Key::Event(index, number));
        }
    }

    pub(super) fn attribute_events(&mut self, user: &str, at: EntryContext) {
        if !user.is_empty() {
            let caused = self.events.range((at.index, 0)..);
            let caused: Vec<(u64, u32)> = caused.map(|(key, _)| *key).collect();
            for key in caused {
                if let Some(event) = self.events.get_mut(&key) {
                    event.user = Some(user.to_owned());
                }
                if let Some(entry) = self.audit.changes.get_mut(&key) {
                    entry.user = Some(user.to_owned());
                }
            }
        }
    }

    /// Adds entries to the audit log only: every reader may see the events.
    pub(super) fn record_audit(
        &mut self,
        entries: &[AuditEntry],
        at: EntryContext,
    ) -> CommandResult {
        for (number, entry) in (0..).zip(entries) {
            let event = Event {
                time_ms: self.fleet.view.calendar.log_ms(entry.time_ms),
                kind: entry.kind.clone(),
                user: entry.user.clone(),
                message: entry.message.clone(),
                ..Event::default()
            };
            self.add_to_audit(at.index, number, event);
        }
        CommandResult::Nothing
    }

    /// Beyond the limit of its part of the audit log, the oldest entry is dropped.
    fn add_to_audit(&mut self, index: u64, number: u32, event: Event) {
        let (part, len_max) = self.audit.part_mut(&event.kind);
        part.insert((index, number), event);
        let oldest = part.first_key_value().map(|(key, _)| *key);
        if let Some(oldest) = oldest.filter(|_| part.len() > len_max) {
            part.remove(&oldest);
            self.mark_dirty(Key::Audit(oldest.0, oldest.1));
        }
        self.mark_dirty(Key::Audit(index, number));
    }
}
