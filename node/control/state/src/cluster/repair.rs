//! Commands of automatic repair. They enforce the disruption budget, whatever a leader proposes.

use super::ClusterState;
use super::records::Key;
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::Term;
use cluster_types::repair::{DOWN_AFTER_MS_MIN, Repair, RepairChange, RepairSettings, SPARES_MAX};
use std::sync::Arc;

impl ClusterState {
    pub(super) fn set_repair(
        &mut self,
        settings: Option<&RepairSettings>,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let message = match settings {
            Some(new) if new.down_after_ms < DOWN_AFTER_MS_MIN => {
                let seconds = DOWN_AFTER_MS_MIN / 1_000;
                let message = format!("a voter must be down for at least {seconds} s");
                return refuse(Refusal::Invalid, message);
            }
            Some(new) if new.spares.len() > SPARES_MAX => {
                let message = format!("a cluster has at most {SPARES_MAX} spares");
                return refuse(Refusal::Invalid, message);
            }
            Some(new) => format!(
                "automatic repair is on: after {} s, with a pause of {} s; spares: {}",
                new.down_after_ms / 1_000,
                new.pause_ms / 1_000,
                new.spares.len()
            ),
            None => "automatic repair is off".to_owned(),
        };
        if self.repair.settings.as_ref() != settings {
            let state = Arc::make_mut(&mut self.repair);
            (state.settings, state.blocked) = (settings.cloned(), None);
            self.mark_dirty(Key::Repair);
            self.emit("repair.updated", message, at);
        }
        Ok(CommandResult::Nothing)
    }

    pub(super) fn record_repair(
        &mut self,
        term: Term,
        change: &RepairChange,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if term != at.term {
            return refuse(Refusal::Conflict, "the leader has changed");
        }
        let mut state = (*self.repair).clone();
        state.blocked = None;
        let event = match (change, state.current.clone()) {
            (RepairChange::Blocked(reason), _) => {
                state.blocked.clone_from(reason);
                reason.clone().map(|reason| ("repair.blocked", reason))
            }
            (RepairChange::Start(repair), None) => {
                let message = self.start_message(repair, at)?;
                state.current = Some(repair.clone());
                Some(("repair.started", message))
            }
            (RepairChange::Start(_), Some(_)) => {
                return refuse(Refusal::Conflict, "another repair is in progress");
            }
            (_, None) => return refuse(Refusal::Conflict, "no repair is in progress"),
            (RepairChange::Cancel(reason), Some(repair)) => {
                state.current = None;
                let message = format!("manager {} is not replaced: {reason}", repair.failed_name);
                Some(("repair.cancelled", message))
            }
            (RepairChange::Complete { kept }, Some(repair)) => {
                (state.current, state.last_ended_ms) = (None, Some(at.time_ms));
                if let Some(settings) = &mut state.settings {
                    settings.spares.retain(|spare| *spare != repair.spare);
                }
                if kept.is_some() {
                    self.streams.set_broker_leaving(repair.failed, false, at);
                }
                Some(("repair.completed", end_message(&repair, kept.as_deref())))
            }
        };
        self.repair = Arc::new(state);
        self.mark_dirty(Key::Repair);
        if let Some((kind, message)) = event {
            self.emit(kind, message, at);
        }
        Ok(CommandResult::Nothing)
    }

    /// The reason for a repair, if the settings allow it now.
    fn start_message(&self, repair: &Repair, at: EntryContext) -> Result<String, Refused> {
        let settings = self.repair.settings.as_ref();
        let Some(settings) = settings.filter(|settings| settings.spares.contains(&repair.spare))
        else {
            return refuse(Refusal::Conflict, "this manager is no longer a spare");
        };
        if self.repair.is_paused(at.time_ms) {
            return refuse(Refusal::Conflict, "the last repair is too recent");
        }
        Ok(format!(
            "no manager has reached voter {} for {} s: the spare {} replaces it",
            repair.failed_name,
            settings.down_after_ms / 1_000,
            repair.spare_name
        ))
    }
}

fn end_message(repair: &Repair, kept: Option<&str>) -> String {
    let (failed, spare) = (&repair.failed_name, &repair.spare_name);
    match kept {
        None => format!("manager {spare} has replaced {failed}, which was removed"),
        Some(why) => format!("manager {spare} has replaced {failed}, which stays a learner: {why}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ControlCommand;
    use base::types::NodeId;

    /// U-13.
    #[test]
    fn the_log_allows_one_repair_at_a_time_with_a_pause() {
        let (mut cluster, mut index) = (ClusterState::default(), 0);
        let mut apply = |time_ms, command: ControlCommand| {
            index += 1;
            let term = Term(2);
            let at = EntryContext {
                index,
                term,
                time_ms,
                feature_level: base::feature_level::MAX,
            };
            let result = cluster.apply(&command.into(), at);
            result.map(drop).map_err(|refused| refused.message)
        };
        let record = |term, change| ControlCommand::RepairRecord {
            term: Term(term),
            change,
        };
        let start = |spare| {
            RepairChange::Start(Repair {
                failed: NodeId(1),
                failed_name: "n1".to_owned(),
                spare: NodeId(spare),
                spare_name: format!("n{spare}"),
            })
        };
        let set = |down_after_ms| ControlCommand::RepairSet {
            settings: Some(RepairSettings {
                down_after_ms,
                pause_ms: 500,
                spares: vec![NodeId(4), NodeId(5)],
            }),
        };
        let cancel = RepairChange::Cancel("it responds".to_owned());
        for (time_ms, command, refusal) in [
            (0, record(2, start(4)), "no longer a spare"),
            (0, set(9_999), "at least 10 s"),
            (0, set(10_000), ""),
            (0, record(1, start(4)), "leader has changed"),
            (0, record(2, start(4)), ""),
            (0, record(2, start(5)), "in progress"),
            (0, record(2, cancel), ""),
            (0, record(2, start(4)), ""),
            (100, record(2, RepairChange::Complete { kept: None }), ""),
            (599, record(2, start(5)), "too recent"),
            (600, record(2, start(4)), "no longer a spare"),
            (600, record(2, start(5)), ""),
        ] {
            let found = apply(time_ms, command.clone()).err().unwrap_or_default();
            let is_expected = found.contains(refusal) && found.is_empty() == refusal.is_empty();
            assert!(is_expected, "{command:?}: {found}");
        }
    }
}
