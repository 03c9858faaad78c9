//! Reads journal events from the JSON lines of nodes' logs.
//!
//! In simulation the same events come directly from the node. Lines without a journal event and
//! lines torn by a kill are skipped.

use crate::clock::RunClock;
use base::types::{GroupId, Index, NodeId, Role, Term};
use rt::Event;
use serde::Deserialize;
use workloads::measure::JournalEvent;

/// Fields of a log line.
#[derive(Deserialize)]
struct LogLine {
    /// UTC.
    timestamp: String,
    /// Kind of the event.
    message: String,
    role: Option<String>,
    term: Option<String>,
    leader: Option<String>,
    /// Comma-separated ids.
    voters: Option<String>,
    /// Comma-separated ids.
    learners: Option<String>,
    /// Log index.
    index: Option<String>,
    reason: Option<String>,
}

/// Returns the events in the log of node `place` that measures and the story use, in order.
pub(crate) fn read(place: &str, log: &str, clock: &RunClock) -> Vec<JournalEvent> {
    let entry = |line: &str| {
        let line: LogLine = serde_json::from_str(line).ok()?;
        let at = clock.at_timestamp(&line.timestamp)?;
        let event = event(line)?;
        let place = place.to_owned();
        Some(JournalEvent { at, place, event })
    };
    log.lines().filter_map(entry).collect()
}

/// Converts a log line to an event.
fn event(line: LogLine) -> Option<Event> {
    let group = GroupId::default();
    Some(match line.message.as_str() {
        "role changed" => Event::RoleChanged {
            group,
            role: role(line.role.as_deref()?)?,
            term: Term(number(&line.term?)?),
            leader: NodeId(number(&line.leader?)?),
        },
        "membership changed" => Event::MembershipChanged {
            group,
            index: Index(number(&line.index?)?),
            voters: ids(&line.voters?),
            learners: ids(&line.learners?),
        },
        "rebuilding the store from the newest snapshot and the log" => Event::StoreRebuilt {
            reason: line.reason?,
        },
        "poisoned: this node does not acknowledge writes any more" => Event::Poisoned {
            reason: line.reason?,
        },
        _ => return None,
    })
}

fn role(name: &str) -> Option<Role> {
    let roles = [Role::Leader, Role::Follower, Role::Candidate, Role::Learner];
    roles.into_iter().find(|role| role.to_string() == name)
}

/// Parses the number in a word such as `t3` or `3`.
fn number(word: &str) -> Option<u64> {
    let digits = word.trim_start_matches(|character: char| character.is_ascii_alphabetic());
    digits.parse().ok()
}

/// Parses comma-separated ids.
fn ids(text: &str) -> Vec<NodeId> {
    text.split(',').filter_map(number).map(NodeId).collect()
}

/// Describes an event for the story. Returns nothing for unimportant events.
pub(crate) fn describe(event: &Event) -> Option<String> {
    Some(match event {
        Event::RoleChanged {
            role: Role::Leader,
            term,
            ..
        } => format!("LEADS term {}", term.0),
        Event::MembershipChanged {
            voters, learners, ..
        } => format!(
            "applies membership: {} voters, {} learners",
            voters.len(),
            learners.len()
        ),
        Event::StoreRebuilt { reason } => format!("rebuilds its store: {reason}"),
        Event::Poisoned { reason } => format!("HALTS: {reason}"),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_events_are_read_and_other_lines_skipped() {
        let log = concat!(
            r#"{"timestamp":"2999-01-01T00:00:00.5Z","level":"INFO","message":"role changed","node":"n1","#,
            r#""role":"leader","term":"3","leader":"2","target":"node"}"#,
            "\nnot json\n",
            r#"{"timestamp":"2999-01-01T00:00:01Z","message":"serving","http":"a"}"#,
            "\n",
            r#"{"timestamp":"2999-01-01T00:00:02Z","message":"membership changed","voters":"1,2","learners":"","index":"7"}"#,
            "\n{\"timestamp\":\"2999-01-01T0"
        );
        let journal = read("n1", log, &RunClock::start());
        let events: Vec<_> = journal
            .iter()
            .filter_map(|entry| describe(&entry.event))
            .collect();
        assert_eq!(
            events,
            ["LEADS term 3", "applies membership: 2 voters, 0 learners"]
        );
        assert!(journal[0].at < journal[1].at);
    }
}
