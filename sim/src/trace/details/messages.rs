//! Splits captured bytes into messages, and describes them.

use crate::env::net::Flow;
use crate::trace::micros;
use base::types::{CONTROL_GROUP, NODE_GROUP};
use bytes::BytesMut;
use raft::eraftpb::MessageType;
use replica::message::RaftMessage;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use transport::wire::{Frame, Kind, frame};

const PEER_PORT: u16 = 8101;
/// Bytes of a message that are searched for text.
const TEXT_BYTES_MAX: usize = 2_000;
/// Longest description of a message, characters.
const TEXT_LEN_MAX: usize = 220;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Message {
    pub from: String,
    pub to: String,
    /// When the sender wrote its first byte.
    pub sent_us: u64,
    /// When the receiver read its last byte; none if it never did.
    pub read_us: Option<u64>,
    pub class: Class,
    /// The sender's term, in messages of the control group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    pub text: String,
}

/// The page shows or hides the messages of a class together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Class {
    Election,
    Replication,
    Heartbeat,
    /// Requests of clients and workers, also forwarded ones, and their answers.
    Request,
    /// Handshakes, and messages of other groups than the control group.
    Other,
}

/// The messages of all flows, in the order in which they were sent.
pub(super) fn messages(flows: &[Flow]) -> Vec<Message> {
    let mut all = Vec::new();
    for flow in flows {
        let start = match flow.port {
            PEER_PORT => add_frames(flow, &mut all),
            _ => 0,
        };
        add_writes(flow, start, &mut all);
    }
    all.sort_by_key(|message| message.sent_us);
    all
}

/// Adds a message for each frame. Returns the end of the last whole frame.
fn add_frames(flow: &Flow, all: &mut Vec<Message>) -> usize {
    let (mut rest, mut start) = (BytesMut::from(&flow.bytes[..]), 0);
    while let Ok(Some(frame)) = frame::decode(&mut rest, flow.bytes.len()) {
        let end = flow.bytes.len() - rest.len();
        all.push(message(flow, start, end, describe_frame(frame)));
        start = end;
    }
    start
}

/// How the heartbeat of a worker and its answer begin.
const WORKER_HEARTBEAT: [&str; 2] = [
    "POST /v1/workers/heartbeat",
    r#"200 OK {"reply":"heartbeat""#,
];

/// Adds the bytes from `start` on. What was written without a pause is one message.
fn add_writes(flow: &Flow, mut start: usize, all: &mut Vec<Message>) {
    let pause = Duration::from_micros(10);
    for writes in flow.writes.chunk_by(|write, next| next.0 - write.0 < pause) {
        let end = writes.last().map_or(0, |(_, end)| *end);
        if end > start {
            let text = describe_bytes(&flow.bytes[start..end], flow.port);
            let is_heartbeat = WORKER_HEARTBEAT.iter().any(|start| text.starts_with(start));
            let class = if is_heartbeat {
                Class::Heartbeat
            } else {
                Class::Request
            };
            all.push(message(flow, start, end, (class, None, text)));
            start = end;
        }
    }
}

/// Class, term and text.
type Description = (Class, Option<u64>, String);

fn message(flow: &Flow, start: usize, end: usize, (class, term, text): Description) -> Message {
    let time_of = |calls: &[(Duration, usize)], offset: usize| {
        let call = calls.get(calls.partition_point(|(_, end)| *end <= offset));
        call.map(|(at, _)| micros(*at))
    };
    Message {
        from: flow.hosts.from.to_string(),
        to: flow.hosts.to.to_string(),
        sent_us: time_of(&flow.writes, start).expect("each captured byte was written"),
        read_us: time_of(&flow.reads, end - 1),
        class,
        term,
        text,
    }
}

fn describe_frame(frame: Frame) -> Description {
    let kind = frame.kind;
    let Ok(raft) = frame.open::<RaftMessage>(Kind::Raft, "a message") else {
        return match kind {
            Kind::Forward => (Class::Request, None, "forwarded request".to_owned()),
            Kind::ForwardReply => (Class::Request, None, "forwarded answer".to_owned()),
            _ => (Class::Other, None, format!("{kind:?}")),
        };
    };
    let (class, text) = describe_raft(&raft);
    match raft.group {
        group if group == CONTROL_GROUP.0 => {
            (class, Some(raft.term).filter(|term| *term > 0), text)
        }
        group if group == NODE_GROUP.0 => (Class::Other, None, "node heartbeat".to_owned()),
        group => (Class::Other, None, format!("group {group}: {text}")),
    }
}

fn describe_raft(message: &RaftMessage) -> (Class, String) {
    use Class::{Election, Heartbeat, Other, Replication};
    use MessageType as Type;
    let (index, commit) = (message.index, message.commit);
    let answer = if message.reject { "refused" } else { "granted" };
    let Ok(kind) = Type::try_from(message.kind) else {
        return (Other, format!("message of type {}", message.kind));
    };
    let confirms_read = !message.context.is_empty();
    match kind {
        Type::MsgAppend => {
            let entries = match &message.entries[..] {
                [] => "no entries".to_owned(),
                [entry] => format!("entry {}", entry.index),
                [first, .., last] => format!("entries {} to {}", first.index, last.index),
            };
            (Replication, format!("append {entries}, commit {commit}"))
        }
        Type::MsgAppendResponse if message.reject => {
            (Replication, format!("rejects entries after {index}"))
        }
        Type::MsgAppendResponse => (Replication, format!("acknowledges entries up to {index}")),
        Type::MsgSnapshot => (Replication, "offers a snapshot".to_owned()),
        Type::MsgRequestPreVote => (Election, format!("pre-vote request, log up to {index}")),
        Type::MsgRequestPreVoteResponse => (Election, format!("pre-vote {answer}")),
        Type::MsgRequestVote => (Election, format!("vote request, log up to {index}")),
        Type::MsgRequestVoteResponse => (Election, format!("vote {answer}")),
        Type::MsgTimeoutNow => (Election, "leadership transfer".to_owned()),
        Type::MsgHeartbeat if confirms_read => (
            Replication,
            "heartbeat that asks for confirmation".to_owned(),
        ),
        Type::MsgHeartbeatResponse if confirms_read => {
            (Replication, "confirms the leader".to_owned())
        }
        Type::MsgHeartbeat => (Heartbeat, format!("heartbeat, commit {commit}")),
        Type::MsgHeartbeatResponse => (Heartbeat, "heartbeat answer".to_owned()),
        Type::MsgReadIndex => (Replication, "read index request".to_owned()),
        Type::MsgReadIndexResp => (Replication, format!("read index is {index}")),
        other => (Other, format!("{other:?}")),
    }
}

/// For HTTP the first line and the start of the body. For binary protocols the size.
fn describe_bytes(bytes: &[u8], port: u16) -> String {
    let start = &bytes[..bytes.len().min(TEXT_BYTES_MAX)];
    let text = String::from_utf8_lossy(start);
    if text.contains(|character: char| character.is_control() && !character.is_whitespace()) {
        return format!("{} bytes on port {port}", bytes.len());
    }
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or(("", &text));
    let line = head.lines().next().unwrap_or_default();
    let words = line.split_whitespace().chain(body.split_whitespace());
    let words: Vec<&str> = words.filter(|word| *word != "HTTP/1.1").collect();
    words.join(" ").chars().take(TEXT_LEN_MAX).collect()
}
