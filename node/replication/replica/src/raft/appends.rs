//! Corrects the appends that raft-rs merges: `batch_append` adds entries to an append that is
//! already queued for the same member.

use super::log::{Log, entry_bytes};
use raft::Storage as _;
use raft::eraftpb::{Message, MessageType};

/// Sets index and term of each append to those of the entry before its first one, and splits
/// appends with more than `bytes_max` of entries.
///
/// raft-rs merges everything that may be in flight to a follower into one append, so a follower
/// that was offline would get its whole backlog in a single frame. It also adds entries to an empty
/// append regardless of its index: if a response has moved the follower's next entry in between,
/// the entries do not follow that index (scenario `chaos`, seed 20).
pub(super) fn correct_appends(messages: Vec<Message>, log: &Log, bytes_max: u64) -> Vec<Message> {
    let mut parts = Vec::with_capacity(messages.len());
    for mut message in messages {
        if message.get_msg_type() == MessageType::MsgAppend
            && let Some(first) = message.entries.first()
            && first.index != message.index + 1
        {
            let before = first.index - 1;
            // raft-rs repeats an append that is lost.
            let Ok(term) = log.term(before) else { continue };
            (message.index, message.log_term) = (before, term);
        }
        let bytes: u64 = message.entries.iter().map(entry_bytes).sum();
        if bytes <= bytes_max {
            parts.push(message);
            continue;
        }
        let mut rest = std::mem::take(&mut message.entries).into_iter().peekable();
        while rest.peek().is_some() {
            let (mut part, mut bytes) = (message.clone(), 0);
            while let Some(entry) = rest.next_if(|entry| {
                bytes += entry_bytes(entry);
                part.entries.is_empty() || bytes <= bytes_max
            }) {
                (message.index, message.log_term) = (entry.index, entry.term);
                part.entries.push(entry);
            }
            parts.push(part);
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::{Index, Term};
    use raft::eraftpb::{ConfState, Entry, HardState};

    fn entry(index: u64) -> Entry {
        Entry {
            index,
            term: index / 3,
            data: vec![0; 100].into(),
            ..Entry::default()
        }
    }

    #[test]
    fn merged_appends_are_corrected_and_split() {
        let log = Log::new(
            (Index(5), Term(1)),
            (6..=20).map(entry),
            HardState::default(),
            ConfState::default(),
        );
        let append = |index: u64, entries: &[u64]| {
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgAppend);
            (message.index, message.log_term) = (index, index / 3);
            message.entries = entries.iter().copied().map(entry).collect();
            message
        };
        let merged = vec![append(9, &[12, 13, 14]), append(10, &[]), append(2, &[4])];
        let mended = correct_appends(merged, &log, 300);
        let summary = mended.iter().map(|message| {
            let entries: Vec<u64> = message.entries.iter().map(|entry| entry.index).collect();
            (message.index, message.log_term, entries)
        });
        let summary: Vec<_> = summary.collect();
        assert_eq!(
            summary,
            [(11, 3, vec![12, 13]), (13, 4, vec![14]), (10, 3, vec![])]
        );
    }
}
