//! The effects of a replica in words.

use super::cluster::is_empty;
use crate::replica::{Effect, Failure, Notice, Replica, Response, Write};
use crate::testing::TextMap;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

/// One line for an effect; nothing for journal events.
pub(super) fn describe(id: u64, effect: &Effect<TextMap>) -> String {
    let what = match effect {
        Effect::Record(_) | Effect::Notify(Notice::Changed(())) => return String::new(),
        Effect::Send(messages) => {
            let lines = messages.iter().map(|message| {
                let (to, text) = (message.to, message_text(message));
                format!("  n{id} sends n{to}: {text}\n")
            });
            return lines.collect();
        }
        Effect::Persist(write) if is_empty(write) => return String::new(),
        Effect::Persist(write) => format!("writes {}", write_text(write)),
        Effect::ReadEntries { first, last } => format!("reads entries {first} to {last} back"),
        Effect::Apply(committed) => format!("commits {}", entry_text(&committed.entry)),
        Effect::Install(index) => format!("installs the snapshot at {index}"),
        Effect::Freeze => "freezes its state for a snapshot".to_owned(),
        Effect::Notify(notice) => notice_text(notice),
        Effect::WriteSnapshot { .. } => "writes a snapshot file".to_owned(),
        Effect::VerifySnapshot(index, _) => format!("verifies the snapshot file at {index}"),
        Effect::FetchSnapshot { from, message, .. } => {
            let index = message.get_snapshot().get_metadata().index;
            format!("fetches the snapshot at {index} from n{from}")
        }
        Effect::UpdateOffer { from, .. } => format!("gets another offer from n{from}"),
        Effect::RemoveSnapshots { keep, newest, .. } => {
            format!("removes snapshots before {newest}, except {keep}")
        }
        Effect::MarkSnapshot(index, _) => {
            format!("marks in its log that a snapshot covers {index}")
        }
        Effect::ReleaseLog(index) => format!("releases its log up to {index}"),
        Effect::Exclude(reason) => format!("stops taking part: {reason}"),
        Effect::Fail(reason) => format!("fails: {reason}"),
    };
    format!("  n{id} {what}\n")
}

fn notice_text(notice: &Notice<TextMap>) -> String {
    match notice {
        Notice::Changed(()) => String::new(),
        Notice::RoleChanged { now, .. } => match now.2.0 {
            0 => format!("is {} in term {}", now.0, now.1),
            leader => format!("is {} in term {} of n{leader}", now.0, now.1),
        },
        Notice::Refused(request, error) => {
            let request = request.map_or(0, |request| request.0);
            format!("refuses request {request}: {error}")
        }
        Notice::Response(request, Response::Applied { outcome, .. }) => {
            let outcome = outcome.clone().unwrap_or_default();
            let outcome = String::from_utf8_lossy(&outcome).into_owned();
            format!(
                "answers request {}: done, the previous value was '{outcome}'",
                request.0
            )
        }
        Notice::Response(request, Response::Confirmed) => {
            format!("answers request {}: the change is confirmed", request.0)
        }
        Notice::Response(request, Response::Failed(failure))
        | Notice::ReadFailed(request, failure) => {
            format!("answers request {}: {}", request.0, failure_text(*failure))
        }
        Notice::ReadsReady(reads) => {
            let reads: Vec<String> = reads.iter().map(|read| read.0.to_string()).collect();
            format!("can serve read {}", reads.join(", "))
        }
    }
}

fn failure_text(failure: Failure) -> &'static str {
    match failure {
        Failure::Superseded => "not executed, another entry has taken its place",
        Failure::Covered => "unknown outcome, a snapshot covers the entry",
        Failure::TimedOut => "unknown outcome, no majority in time",
        Failure::Unconfirmed => "the change is made, but not confirmed",
        Failure::Ended => "the node ends",
    }
}

fn write_text(write: &Write) -> String {
    let mut parts = Vec::new();
    if let Some((index, _)) = write.snapshot {
        parts.push(format!("an empty log after the snapshot at {index}"));
    }
    parts.extend(write.entries.iter().map(entry_text));
    if let Some(state) = &write.hard_state {
        let vote = match state.vote {
            0 => "no vote".to_owned(),
            candidate => format!("vote for n{candidate}"),
        };
        let (term, commit) = (state.term, state.commit);
        parts.push(format!("term {term}, {vote}, commit {commit}"));
    }
    parts.join("; ")
}

fn entry_text(entry: &Entry) -> String {
    let what = match entry.get_entry_type() {
        EntryType::EntryNormal if entry.data.is_empty() => "empty".to_owned(),
        EntryType::EntryNormal => String::from_utf8_lossy(&entry.data).into_owned(),
        _ => "a configuration change".to_owned(),
    };
    format!("entry {} ({what})", entry.index)
}

fn message_text(message: &Message) -> String {
    let (term, index, commit) = (message.term, message.index, message.commit);
    let entries: Vec<String> = message.entries.iter().map(entry_text).collect();
    let answer = if message.reject { "no" } else { "yes" };
    match message.get_msg_type() {
        MessageType::MsgAppend if entries.is_empty() => {
            format!("append after {index}: nothing; commit {commit}")
        }
        MessageType::MsgAppend => {
            format!(
                "append after {index}: {}; commit {commit}",
                entries.join(", ")
            )
        }
        MessageType::MsgAppendResponse if message.reject => {
            format!("my log does not have entry {index}")
        }
        MessageType::MsgAppendResponse => format!("I have everything up to {index}"),
        MessageType::MsgRequestPreVote => {
            format!("would you vote for me in term {term}? my log ends at {index}")
        }
        MessageType::MsgRequestPreVoteResponse if !entries.is_empty() => {
            format!(
                "take after {index}: {}; commit {commit}",
                entries.join(", ")
            )
        }
        MessageType::MsgRequestPreVoteResponse if !message.context.is_empty() => {
            format!("I have entry {index} of term {}", message.log_term)
        }
        MessageType::MsgRequestPreVoteResponse => format!("{answer}, in term {term}"),
        MessageType::MsgRequestVote => {
            format!("vote for me in term {term}; my log ends at {index}")
        }
        MessageType::MsgRequestVoteResponse => format!("my vote in term {term}: {answer}"),
        MessageType::MsgHeartbeat if message.context == b"quiet"[..] => {
            format!("be quiet; commit {commit}")
        }
        MessageType::MsgHeartbeat if message.context.is_empty() => {
            format!("heartbeat of term {term}; commit {commit}")
        }
        MessageType::MsgHeartbeat => format!("heartbeat of term {term}: do I still lead?"),
        MessageType::MsgHeartbeatResponse if message.context.is_empty() => {
            "heartbeat received".to_owned()
        }
        MessageType::MsgHeartbeatResponse => "you still lead".to_owned(),
        MessageType::MsgSnapshot => {
            let index = message.get_snapshot().get_metadata().index;
            format!("take the snapshot at {index}")
        }
        MessageType::MsgTimeoutNow => "become leader now".to_owned(),
        MessageType::MsgReadIndex => "up to which entry must I read?".to_owned(),
        MessageType::MsgReadIndexResp => format!("read up to entry {index}"),
        other => format!("{other:?}"),
    }
}

/// One line about the state of a replica.
pub(super) fn summary(id: u64, replica: &Replica<TextMap>) -> String {
    let raft = replica.raft();
    let (role, term, commit) = (raft.role(), raft.term(), raft.commit());
    let (base, last) = (raft.log().base().0, raft.log().last().0);
    let log = if last == base {
        format!("empty log after {base}")
    } else {
        format!("log {} to {last}", base.0 + 1)
    };
    let applied = replica.applied().0;
    let quiet = if replica.is_quiet() { ", quiet" } else { "" };
    format!("  n{id}: {role} in term {term}, {log}, committed {commit}, applied {applied}{quiet}\n")
}
