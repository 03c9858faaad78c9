//! Transfer of bytes: order, loss, retransmission, resets.
//!
//! Only the first segment of a direction has an event, so during a partition a connection costs one
//! event per retransmission, however much data waits. A segment passes if its link is open when it
//! is sent and when it arrives, and the receiving host has power. Otherwise it is sent again with
//! doubling time-outs until `give_up`; then the sender's end fails. Acknowledgements cost no
//! events; only a dropped one schedules a later check whether the way back is open again.
//!
//! Not simulated: congestion windows (connections share a link's bandwidth in order of sending),
//! reordering (TCP hides it), and the packets of one segment (loss is drawn per segment of at most
//! 64 KiB).

use super::conn::{Conn, ConnId, HostId, Payload, Pipe, Segment, Side};
use super::core::{Core, Event, chance};
use super::dial::process_ended;
use super::trace::Note;
use bytes::{Buf, Bytes};
use rand::RngExt;
use std::io::{self, ErrorKind};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::ReadBuf;

/// Largest write, in bytes.
const SEGMENT_BYTES_MAX: usize = 64 << 10;

impl Core {
    /// Writes a part of `buffer`, or waits for space in the window.
    pub(super) fn poll_write(
        &mut self,
        id: ConnId,
        side: Side,
        buffer: &[u8],
        context: &Context<'_>,
    ) -> Poll<io::Result<usize>> {
        if let Some(error) = self.write_error(id, side) {
            return Poll::Ready(Err(error));
        }
        if buffer.is_empty() {
            return Poll::Ready(Ok(0));
        }
        if side == Side::Callee && self.loses_response(id) {
            for side in [Side::Caller, Side::Callee] {
                self.fail(id, side, ErrorKind::ConnectionReset);
            }
            return Poll::Ready(Ok(buffer.len()));
        }
        let room = self.window_space(id, side);
        if room == 0 {
            self.counters.window_stalls += 1;
            if let Some(conn) = self.conns.get_mut(&id) {
                conn.end(side).writer = Some(context.waker().clone());
            }
            self.schedule_window_check(id, side);
            return Poll::Pending;
        }
        let len = self.partial_len(buffer.len().min(room).min(SEGMENT_BYTES_MAX));
        self.transmit(
            id,
            side,
            Payload::Data(Bytes::copy_from_slice(&buffer[..len])),
        );
        Poll::Ready(Ok(len))
    }

    fn loses_response(&mut self, id: ConnId) -> bool {
        let host = self.conns.get(&id).map(|conn| conn.host(Side::Callee));
        let share = host.map_or(0.0, |host| self.hosts[usize::from(host.0)].response_loss);
        share > 0.0 && self.random.loss.random_bool(share)
    }

    fn injected_delay(&mut self, from: HostId, to: HostId) -> Duration {
        for host in [from, to] {
            let (share, delay_max) = self.hosts[usize::from(host.0)].lateness;
            if share > 0.0 && from != to && self.random.loss.random_bool(share) {
                return delay_max.mul_f64(self.random.loss.random());
            }
        }
        Duration::ZERO
    }

    /// Why `side` cannot write, if it cannot.
    fn write_error(&mut self, id: ConnId, side: Side) -> Option<io::Error> {
        let Some(conn) = self.conns.get_mut(&id) else {
            return Some(process_ended());
        };
        let end = conn.end(side);
        if !end.is_open {
            return Some(process_ended());
        }
        if let Some(error) = end.error {
            let was_reported = std::mem::replace(&mut end.error_reported, true);
            return Some(if was_reported {
                ErrorKind::BrokenPipe.into()
            } else {
                error.into()
            });
        }
        end.is_shut_down.then(|| ErrorKind::BrokenPipe.into())
    }

    /// Reads available bytes, or waits for some.
    pub(super) fn poll_read(
        &mut self,
        id: ConnId,
        side: Side,
        buffer: &mut ReadBuf<'_>,
        context: &Context<'_>,
    ) -> Poll<io::Result<()>> {
        let Some(conn) = self.conns.get_mut(&id) else {
            return Poll::Ready(Err(process_ended()));
        };
        let end = conn.end(side);
        if !end.is_open {
            return Poll::Ready(Err(process_ended()));
        }
        if buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        if !end.unread.is_empty() {
            let there = total_len_up_to(buffer.remaining(), end.unread.iter());
            let len = self.partial_len(there);
            self.take_unread(id, side, buffer, len);
            self.release(id, side, len);
            return Poll::Ready(Ok(()));
        }
        if let Some(error) = end.error {
            return Poll::Ready(Err(error.into()));
        }
        if !end.eof {
            end.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    /// Moves `len` unread bytes of `side` to `buffer`.
    fn take_unread(&mut self, id: ConnId, side: Side, buffer: &mut ReadBuf<'_>, mut len: usize) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        let unread = &mut conn.end(side).unread;
        while len > 0
            && let Some(front) = unread.front_mut()
        {
            let part = front.len().min(len);
            buffer.put_slice(&front[..part]);
            front.advance(part);
            len -= part;
            if front.is_empty() {
                unread.pop_front();
            }
        }
    }

    /// Closes the sending direction of `side`, after the data that it has written.
    pub(super) fn shutdown(&mut self, id: ConnId, side: Side) -> io::Result<()> {
        let Some(conn) = self.conns.get_mut(&id) else {
            return Err(process_ended());
        };
        let end = conn.end(side);
        if !end.is_open {
            return Err(process_ended());
        }
        if end.error.is_none() && !std::mem::replace(&mut end.is_shut_down, true) {
            self.transmit(id, side, Payload::Fin);
        }
        Ok(())
    }

    /// The sending and the receiving host for data from `side`.
    pub(super) fn route(&self, id: ConnId, side: Side) -> Option<(HostId, HostId)> {
        let conn = self.conns.get(&id)?;
        Some((conn.host(side), conn.host(side.peer())))
    }

    /// Sends `payload` after everything that `side` has sent.
    pub(super) fn transmit(&mut self, id: ConnId, side: Side, payload: Payload) {
        let now = self.now();
        let Some((from, to)) = self.route(id, side) else {
            return;
        };
        let mut at = match self.links.get_mut(&(from, to)) {
            Some(link) => link.enqueue(now, payload.len()),
            None => now,
        };
        at += self.latency(from, to) + self.retransmission_delay(from, to);
        at += self.injected_delay(from, to);
        let lost = self.blocked(from, to);
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        let pipe = conn.pipe(side);
        at = at.max(pipe.last_at);
        pipe.last_at = at;
        pipe.unreleased_bytes += payload.len();
        pipe.in_flight.push_back(Segment { at, lost, payload });
        if !std::mem::replace(&mut pipe.arrival_scheduled, true) {
            self.schedule(at, Event::Arrive(id, side));
        }
    }

    /// The first segment of `side` arrives, and all others that are due.
    pub(super) fn on_arrive(&mut self, id: ConnId, side: Side) {
        let now = self.now();
        let Some((from, to)) = self.route(id, side) else {
            return;
        };
        let open = self.is_up(to) && !self.blocked(from, to);
        loop {
            let Some(conn) = self.conns.get_mut(&id) else {
                return;
            };
            let first = conn.pipes[side.index()].in_flight.front();
            let is_dropped = first.is_some_and(|first| self.gray.drops(conn, side, &first.payload));
            let pipe = conn.pipe(side);
            let Some(front) = pipe.in_flight.front_mut() else {
                pipe.arrival_scheduled = false;
                return self.remove_if_over(id);
            };
            if front.at > now {
                let at = front.at;
                return self.schedule(at, Event::Arrive(id, side));
            }
            if std::mem::take(&mut front.lost) || !open || is_dropped {
                return self.retransmit(id, side);
            }
            if pipe.tries > 0 {
                // Its acknowledgement opens the window: everything lost in the same outage follows
                // immediately, not one segment per time-out.
                pipe.in_flight
                    .iter_mut()
                    .for_each(|segment| segment.lost = false);
            }
            pipe.tries = 0;
            pipe.lost_since = None;
            let payload = pipe.in_flight.pop_front().map(|segment| segment.payload);
            if let Some(payload) = payload {
                self.deliver(id, side, payload);
            }
        }
    }

    /// The first segment was dropped: sends it again later, or fails the connection.
    fn retransmit(&mut self, id: ConnId, side: Side) {
        let now = self.now();
        let (first, longest, give_up) = (
            self.config.rto_min,
            self.config.rto_max,
            self.config.give_up,
        );
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        let pipe = conn.pipe(side);
        let since = *pipe.lost_since.get_or_insert(now);
        if now - since >= give_up {
            pipe.arrival_scheduled = false;
            return self.give_up(id, side);
        }
        let wait = first.saturating_mul(1 << pipe.tries.min(16)).min(longest);
        pipe.tries += 1;
        self.counters.retransmits += 1;
        self.schedule(now + wait, Event::Arrive(id, side));
    }

    /// `payload` has arrived at the peer of `side`.
    fn deliver(&mut self, id: ConnId, side: Side, payload: Payload) {
        let receiver = side.peer();
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        let end = conn.end(receiver);
        match payload {
            Payload::Fin => {
                end.eof = true;
                self.wake_end(id, receiver, true);
            }
            // The receiving socket is closed: its kernel does not know the connection.
            Payload::Data(_) | Payload::Open if !end.alive() => self.send_rst(id, side),
            Payload::Open => self.queue_for_accept(id),
            Payload::Data(bytes) => self.deliver_data(id, side, bytes),
        }
    }

    /// Adds the connection to the listener's queue.
    fn queue_for_accept(&mut self, id: ConnId) {
        let Some(conn) = self.conns.get(&id) else {
            return;
        };
        let end = &conn.ends[Side::Callee.index()];
        let (process, key) = (end.process, (end.process.host, end.port));
        match self.listeners.get_mut(&key) {
            Some(socket) if socket.process == process => {
                socket.queue.push_back(id);
                let waker = socket.waker.take();
                self.wake(waker);
            }
            _ => self.close(id, Side::Callee),
        }
    }

    /// Gives `bytes` to the reader, and schedules a check if the acknowledgement is dropped.
    fn deliver_data(&mut self, id: ConnId, side: Side, bytes: Bytes) {
        let Some((from, to)) = self.route(id, side) else {
            return;
        };
        self.counters.segments += 1;
        self.counters.bytes += bytes.len() as u64;
        let bytes = self.flip(from, to, bytes);
        let deaf = self.blocked(to, from);
        let deadline = self.now() + self.config.give_up;
        let now = self.now();
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.end(side.peer()).unread.push_back(bytes);
        let pipe = conn.pipe(side);
        if deaf && pipe.ack_lost.is_none() {
            pipe.ack_lost = Some(now);
            self.schedule(deadline, Event::AckLost(id, side));
        }
        self.wake_end(id, side.peer(), true);
    }

    /// Flips one bit of `bytes`, with the link's probability.
    fn flip(&mut self, from: HostId, to: HostId, bytes: Bytes) -> Bytes {
        let share = self
            .links
            .get(&(from, to))
            .map_or(0.0, |link| link.flip_chance);
        if bytes.is_empty() || !chance(&mut self.random.flip, share) {
            return bytes;
        }
        self.counters.flips += 1;
        let mut changed = bytes.to_vec();
        let place = self.random.flip.random_range(0..changed.len());
        changed[place] ^= 1 << self.random.flip.random_range(0..8);
        changed.into()
    }

    /// An acknowledgement was dropped `give_up` ago: if the way back has been blocked since, the
    /// sender fails.
    pub(super) fn on_ack_lost(&mut self, id: ConnId, side: Side) {
        let now = self.now();
        let Some((from, to)) = self.route(id, side) else {
            return;
        };
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        let since = conn.pipe(side).ack_lost.take().unwrap_or(now);
        let link = self.links.get(&(to, from));
        if link.is_some_and(|link| link.blocked(now) && link.blocked_since <= since) {
            self.give_up(id, side);
        }
    }

    /// `side` has received nothing for too long: its end fails, without a packet to the peer.
    pub(super) fn give_up(&mut self, id: ConnId, side: Side) {
        let Some((from, to)) = self.route(id, side) else {
            return;
        };
        let heard = self
            .conns
            .get(&id)
            .is_some_and(|conn| conn.ends[side.index()].is_open);
        // A socket that was closed earlier reports nothing.
        if heard {
            self.counters.give_ups += 1;
            self.note(Note::GaveUp(self.pair(from, to)));
        }
        self.fail(id, side, ErrorKind::TimedOut);
    }

    /// The end of `side` fails: drops its data in flight and wakes its tasks.
    pub(super) fn fail(&mut self, id: ConnId, side: Side, error: ErrorKind) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        drop_in_flight(conn.pipe(side));
        if conn.end(side).error.is_none() {
            conn.end(side).error = Some(error);
        }
        self.wake_end(id, side, true);
        self.wake_end(id, side, false);
        self.remove_if_over(id);
    }

    /// The peer of `to` sends a reset to `to`. It arrives after the peer's data, and is lost in a
    /// partition.
    pub(super) fn send_rst(&mut self, id: ConnId, to: Side) {
        let Some((from_host, to_host)) = self.route(id, to.peer()) else {
            return;
        };
        let latency = self.latency(from_host, to_host);
        let now = self.now();
        let Some(conn) = self.conns.get(&id) else {
            return;
        };
        let at = (now + latency).max(conn.pipes[to.peer().index()].last_at);
        self.schedule(at, Event::Rst(id, to));
    }

    pub(super) fn on_rst(&mut self, id: ConnId, side: Side) {
        let Some((from, to)) = self.route(id, side.peer()) else {
            return;
        };
        if !self.is_up(to) || self.blocked(from, to) {
            return;
        }
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        // After the end of the peer's stream, Linux reports a broken pipe.
        let end = conn.end(side);
        let error = if end.eof {
            ErrorKind::BrokenPipe
        } else {
            ErrorKind::ConnectionReset
        };
        let has_changed = end.alive();
        if has_changed {
            self.counters.resets += 1;
            self.note(Note::Reset(self.pair(from, to)));
        }
        self.fail(id, side, error);
    }

    /// Wakes the reader of `side`, or its writer if `reader` is false.
    pub(super) fn wake_end(&mut self, id: ConnId, side: Side, reader: bool) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        let end = conn.end(side);
        let waker = if reader {
            end.reader.take()
        } else {
            end.writer.take()
        };
        self.wake(waker);
    }

    /// Removes `id` if nothing more can happen to it.
    pub(super) fn remove_if_over(&mut self, id: ConnId) {
        if self.conns.get(&id).is_some_and(Conn::is_over) {
            self.conns.remove(&id);
        }
    }
}

/// Drops all segments of `pipe` in flight. Its arrival event then finds nothing.
pub(super) fn drop_in_flight(pipe: &mut Pipe) {
    pipe.in_flight.clear();
    pipe.lost_since = None;
    pipe.tries = 0;
}

/// Number of bytes in `parts`, at most `bound`.
fn total_len_up_to<'a>(bound: usize, parts: impl Iterator<Item = &'a Bytes>) -> usize {
    let mut sum = 0;
    for part in parts {
        sum += part.len();
        if sum >= bound {
            return bound;
        }
    }
    sum
}
