//! The outgoing connection for Raft messages to one peer.
//!
//! The connection stays open even without messages, so that a vote request does not wait for a
//! handshake. Queued messages are sent in one write. If they do not all fit, heartbeats and
//! acknowledgements go before appends, so that a follower with a long backlog still hears from its
//! leader. The peer sends an acknowledgement now and then. If nothing comes back for
//! `Knobs::peer_idle_timeout` after something was sent, the connection is closed, because a peer
//! that lost power does not close it.
//!
//! The control group has a queue of its own, so that a backlog of partitions can neither delay its
//! messages nor cause them to be dropped. All messages of one group use the same queue.
//!
//! Nothing is retransmitted here. Raft tolerates lost and reordered messages, and resends what
//! matters.

use super::dial::{self, Connection, Pauses};
use super::{PeerAddress, Shared};
use crate::wire::{Kind, Purpose, frame};
use base::types::{GroupId, NodeId};
use raft::eraftpb::{Message, MessageType};
use replica::message::to_wire;
use rt::Event;
use rt::clock::Deadline;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::mpsc;

/// Messages that wait for the connection.
type Queue = mpsc::Receiver<(GroupId, Message)>;

/// The queue of the control group, and that of all other groups.
type Queues = [Queue; 2];

/// Keeps a connection to `id` open until the task ends.
pub(super) async fn run(shared: Arc<Shared>, id: NodeId, address: PeerAddress, mut queues: Queues) {
    let mut pauses = Pauses::new(&shared, &format!("transport.raft.{id}"));
    let mut last_refusal = String::new();
    loop {
        match dial::dial(&shared, id, &address, Purpose::Raft).await {
            Ok(connection) => {
                last_refusal.clear();
                let at = shared.address_book.found(id);
                journal(&shared, id, true, format!("connected to {at}"));
                let since = shared.env.clock.now();
                let error = send_messages(&shared, id, connection, &mut queues).await;
                shared.address_book.disconnected(id);
                // Reset the backoff only after a connection that lasted. If another node uses this
                // node's id, the two would otherwise displace each other in a tight loop.
                if shared.env.clock.now().since(since) >= shared.knobs.reconnect_max {
                    pauses.reset();
                }
                journal(&shared, id, false, error.to_string());
                // Messages in flight may be lost. This makes a leader probe the follower, instead
                // of sending more appends after a gap.
                shared.reports.unreachable(id);
            }
            Err(error) => {
                report_refusal(&shared, id, &error, &mut last_refusal);
                if error.may_be_lost_identity() {
                    // In a task of its own, so that the next attempt does not wait for it.
                    let (world, address) = (Arc::clone(&shared), address.clone());
                    let announcing = async move { dial::announce(&world, id, &address).await };
                    shared.tasks.spawn(announcing);
                }
                if drop_queued(&mut queues) {
                    shared.reports.unreachable(id);
                }
            }
        }
        pauses.wait().await;
    }
}

fn journal(shared: &Shared, peer: NodeId, up: bool, detail: String) {
    shared.env.journal.record(Event::Peer { peer, up, detail });
}

/// Reports a failed connection attempt. A refusal is logged only if it differs from the last one.
fn report_refusal(shared: &Shared, id: NodeId, error: &dial::Error, last: &mut String) {
    if let dial::Error::Rejected(reject) = error {
        shared.reports.rejected(id, reject.clone());
    }
    let text = error.to_string();
    let refusal = error.is_refusal().then(|| text.clone());
    shared.address_book.failed(id, refusal);
    if error.is_refusal() && *last != text {
        shared.log_refusal(&format!("connecting to node {id}"), &text);
        *last = text;
    }
}

/// Drops the queued messages, which would be stale by the time a connection is open. Returns true
/// if there were any.
fn drop_queued(queues: &mut Queues) -> bool {
    let mut any = false;
    for queue in queues {
        while queue.try_recv().is_ok() {
            any = true;
        }
    }
    any
}

/// The reason why a connection ended.
#[derive(Debug, thiserror::Error)]
enum Ended {
    /// The stream or a frame on it failed.
    #[error("connection lost: {0}")]
    Frame(#[from] frame::Error),
    #[error("closed by the peer")]
    Closed,
    /// No acknowledgement arrived in time.
    #[error("the peer did not respond in time")]
    Silent,
}

/// Sends queued messages until the connection ends.
async fn send_messages(
    shared: &Shared,
    id: NodeId,
    mut connection: Connection,
    queues: &mut Queues,
) -> Ended {
    let mut outgoing = queues.each_mut().map(|queue| Outgoing {
        queue,
        batch: Vec::new(),
        appends: VecDeque::new(),
    });
    // Set while something was sent and no acknowledgement has arrived.
    let mut silence = Deadline::new(&shared.env.clock);
    let turn = shared.knobs.batch_len_max;
    loop {
        // Anything left here would wait until another message happens to be queued.
        let is_drained = |out: &Outgoing<'_>| out.batch.is_empty() && out.appends.is_empty();
        assert!(
            outgoing.iter().all(is_drained),
            "all dequeued messages were written"
        );
        assert_eq!(
            connection.writer.buffered_len(),
            0,
            "all frames were flushed"
        );
        let [control, others] = &mut outgoing;
        let taken = tokio::select! {
            biased; // Acknowledgements first, else a busy queue could starve them.
            heard = connection.reader.next() => match check_ack(heard) {
                Ok(()) => {
                    silence.clear();
                    continue;
                }
                Err(ended) => return ended,
            },
            () = silence.passed() => return Ended::Silent,
            taken = control.queue.recv_many(&mut control.batch, turn) => taken,
            taken = others.queue.recv_many(&mut others.batch, turn) => taken,
        };
        if taken == 0 {
            // The queue is closed: the transport has dropped this peer.
            return Ended::Closed;
        }
        // Only the first unacknowledged write starts the timer. If every write restarted it, steady
        // heartbeats to a dead peer would keep the connection open forever.
        silence.set_once(shared.knobs.peer_idle_timeout);
        if let Err(error) = write(shared, id, &mut connection, &mut outgoing).await {
            return error.into();
        }
    }
}

/// On this connection the peer sends only acknowledgements.
fn check_ack(heard: Result<Option<frame::Frame>, frame::Error>) -> Result<(), Ended> {
    let frame = heard?.ok_or(Ended::Closed)?;
    Ok(frame.open::<()>(Kind::Ack, "an acknowledgement")?)
}

/// The messages of one queue that are being written.
struct Outgoing<'q> {
    queue: &'q mut Queue,
    /// Taken from the queue.
    batch: Vec<(GroupId, Message)>,
    /// Appends keep their order: a follower rejects an append that does not follow its last entry.
    appends: VecDeque<(GroupId, Message)>,
}

impl Outgoing<'_> {
    /// Buffers all new messages except appends, then about `append_bytes_max` of the appends. A
    /// heartbeat thus waits for one slice of a backlog at most, and not for all of it.
    fn buffer(&mut self, shared: &Shared, id: NodeId, connection: &mut Connection) {
        let (batch, appends) = (&mut self.batch, &mut self.appends);
        if batch.is_empty() {
            // Take only what fits. Otherwise `appends` would become an unbounded queue behind the
            // bounded one.
            let room = (shared.knobs.peer_queue_len_max).saturating_sub(appends.len());
            batch.extend(std::iter::from_fn(|| self.queue.try_recv().ok()).take(room));
        }
        let part = usize::try_from(shared.knobs.append_bytes_max).unwrap_or(usize::MAX);
        let end = connection.writer.buffered_len().saturating_add(part);
        for (group, message) in batch.drain(..) {
            let has_entries = !message.entries.is_empty();
            let is_append = message.get_msg_type() == MessageType::MsgAppend;
            // An empty append carries the commit index. It may skip the queue only if there is no
            // earlier append to overtake.
            if is_append && (has_entries || !appends.is_empty()) {
                drop_superseded(appends, group, &message);
                appends.push_back((group, message));
            } else if has_entries
                && message.get_msg_type() == MessageType::MsgRequestPreVoteResponse
            {
                // A member without state sends its entries to a candidate in this response, which
                // makes it as large as an append.
                appends.push_back((group, message));
            } else {
                push(shared, id, connection, group, &message);
            }
        }
        let knobs = &shared.knobs;
        assert!(
            appends.len() <= knobs.peer_queue_len_max.max(knobs.batch_len_max),
            "the backlog of appends is bounded"
        );
        while connection.writer.buffered_len() < end
            && let Some((group, message)) = appends.pop_front()
        {
            push(shared, id, connection, group, &message);
        }
    }
}

/// Writes the batches in one write, or in several if they are very large. Messages that are queued
/// meanwhile are sent too. Each queue gets a share of every write, so neither starves the other.
async fn write(
    shared: &Shared,
    id: NodeId,
    connection: &mut Connection,
    outgoing: &mut [Outgoing<'_>; 2],
) -> Result<(), frame::Error> {
    loop {
        for queue in &mut *outgoing {
            queue.buffer(shared, id, connection);
        }
        connection.writer.flush(|| shared.idle()).await?;
        if outgoing.iter().all(|queue| queue.appends.is_empty()) {
            return Ok(());
        }
    }
}

/// Drops queued appends that `newer` makes obsolete: those of an earlier term, and those with the
/// same or later entries.
///
/// A leader resends the next entries with each heartbeat response until they are acknowledged. If
/// that takes longer than a heartbeat, the same entries would be queued a thousand times, ahead of
/// everything new (`chaos`, seed 32).
fn drop_superseded(appends: &mut VecDeque<(GroupId, Message)>, group: GroupId, newer: &Message) {
    appends.retain(|(of, older)| {
        *of != group || older.term == newer.term && older.index < newer.index
    });
}

/// Buffers one message. If it cannot be sent, the replica is notified, and the connection stays
/// usable for other messages.
fn push(
    shared: &Shared,
    id: NodeId,
    connection: &mut Connection,
    group: GroupId,
    message: &Message,
) {
    let read_only = shared.read_only.load(Ordering::Relaxed);
    if let Err(why) = buffer_message(connection, group, message, read_only) {
        shared.log_invalid(None, &format!("not sent to node {id}"), &why);
        shared.reports.unreachable(id);
    }
}

/// Encodes and buffers one message. The error is a human-readable reason.
fn buffer_message(
    connection: &mut Connection,
    group: GroupId,
    message: &Message,
    read_only: bool,
) -> Result<(), String> {
    let mut wire = to_wire(group, message).map_err(|error| error.to_string())?;
    wire.read_only = read_only;
    let pushed = connection.writer.push(Kind::Raft, &wire);
    pushed.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::CONTROL_GROUP;

    #[test]
    fn resent_appends_replace_queued_ones() {
        let mut waiting = VecDeque::new();
        let mut push = |group: GroupId, term: u64, index: u64| {
            let mut message = Message::default();
            (message.term, message.index) = (term, index);
            drop_superseded(&mut waiting, group, &message);
            waiting.push_back((group, message));
            let left = waiting
                .iter()
                .map(|(group, message)| (group.0, message.term, message.index));
            left.collect::<Vec<_>>()
        };
        let other = GroupId(7);
        push(other, 1, 5);
        for index in [10, 20, 30] {
            push(CONTROL_GROUP, 8, index);
        }
        assert_eq!(
            push(CONTROL_GROUP, 8, 20),
            [(7, 1, 5), (0, 8, 10), (0, 8, 20)]
        );
        assert_eq!(push(CONTROL_GROUP, 9, 90), [(7, 1, 5), (0, 9, 90)]);
    }
}
