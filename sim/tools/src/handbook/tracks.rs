//! Converts state changes into tracks: the state of each node over time.

use sim::trace::timeline::{State, StateChange, Timeline};
use std::collections::BTreeMap;

/// One node over time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Track {
    pub name: String,
    /// States without gaps, in order of time.
    pub spans: Vec<Span>,
}

/// A state over time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// Start, virtual microseconds.
    pub from_us: u64,
    /// End, virtual microseconds.
    pub to_us: u64,
    /// Never [`State::Resumed`]: that is replaced by the state before the pause.
    pub state: State,
}

/// The tracks of all nodes, by name.
pub fn tracks(timeline: &Timeline) -> Vec<Track> {
    let mut by_name: BTreeMap<&str, Vec<&StateChange>> = BTreeMap::new();
    for change in &timeline.state_changes {
        by_name.entry(&change.place).or_default().push(change);
    }
    by_name
        .into_iter()
        .map(|(name, moments)| Track {
            name: name.to_owned(),
            spans: spans(&moments, timeline.end_us),
        })
        .collect()
}

/// Converts the state changes of one node.
fn spans(moments: &[&StateChange], end_us: u64) -> Vec<Span> {
    let mut spans = Vec::new();
    let mut before_pause = State::Starting;
    let mut now = Span {
        from_us: 0,
        to_us: 0,
        state: State::Starting,
    };
    for change in moments {
        let state = match change.state {
            State::Resumed => before_pause,
            state => state,
        };
        if change.state == State::Paused {
            before_pause = now.state;
        }
        if state != now.state {
            let to_us = change.at_us.min(end_us);
            spans.push(Span { to_us, ..now });
            now = Span {
                from_us: to_us,
                to_us,
                state,
            };
        }
    }
    spans.push(Span {
        to_us: end_us,
        ..now
    });
    spans.retain(|span| span.to_us > span.from_us);
    spans
}
