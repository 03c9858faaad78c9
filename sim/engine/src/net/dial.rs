//! Connection set-up: listen, connect, accept.
//!
//! A connection takes one round trip. The listener's kernel responds even while its process is
//! paused, and refuses if nothing listens on the port. During a partition, or if the host has no
//! power, the first packet is repeated after 1, 3, 7, .. s, as in Linux. The callee can accept once
//! the caller's last packet of the handshake has arrived, which travels ahead of the caller's first
//! data.

use super::conn::{Conn, ConnId, Dial, End, HostId, Payload, Pipe, ProcessId, Side};
use super::core::{Core, Event, ListeningSocket};
use super::trace::Note;
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::task::{Context, Poll};
use std::time::Duration;

impl Core {
    /// Opens a listening socket for `process`; returns its port.
    pub(super) fn listen(&mut self, process: ProcessId, port: u16) -> io::Result<u16> {
        if !self.is_current(process) {
            return Err(process_ended());
        }
        let port = if port == 0 {
            self.free_port(process.host)
        } else {
            port
        };
        if self.listeners.contains_key(&(process.host, port)) {
            return Err(ErrorKind::AddrInUse.into());
        }
        let socket = ListeningSocket {
            process,
            queue: VecDeque::new(),
            waker: None,
        };
        self.listeners.insert((process.host, port), socket);
        Ok(port)
    }

    /// Closes a listening socket; connections that wait there are reset.
    pub(super) fn close_listener(&mut self, process: ProcessId, port: u16) {
        let key = (process.host, port);
        if self
            .listeners
            .get(&key)
            .is_none_or(|socket| socket.process != process)
        {
            return;
        }
        let queue = self.listeners.remove(&key).map(|socket| socket.queue);
        for conn in queue.into_iter().flatten() {
            self.close(conn, Side::Callee);
        }
    }

    /// Accepts the next connection of a listening socket; returns it with the caller's host and
    /// port.
    pub(super) fn poll_accept(
        &mut self,
        process: ProcessId,
        port: u16,
        context: &Context<'_>,
    ) -> Poll<io::Result<(ConnId, String)>> {
        let Some(socket) = self.listeners.get_mut(&(process.host, port)) else {
            return Poll::Ready(Err(process_ended()));
        };
        if socket.process != process {
            return Poll::Ready(Err(process_ended()));
        }
        while let Some(id) = socket.queue.pop_front() {
            if let Some(conn) = self.conns.get_mut(&id) {
                conn.end(Side::Callee).is_accepted = true;
                let (host, port) = (conn.host(Side::Caller), conn.end(Side::Caller).port);
                return Poll::Ready(Ok((id, format!("{}:{port}", self.name(host)))));
            }
        }
        socket.waker = Some(context.waker().clone());
        Poll::Pending
    }

    /// Sends the first packet of a connection from `process` to `name:port`.
    pub(super) fn dial(
        &mut self,
        process: ProcessId,
        (name, port): (&str, u16),
        source_port: Option<u16>,
    ) -> io::Result<ConnId> {
        if !self.is_current(process) {
            return Err(process_ended());
        }
        let is_floating = name == super::floating::ADDRESS;
        let public_host = self.public_host(name);
        let Some(to) = self
            .host(name)
            .or(public_host)
            .or(self.floating.target.filter(|_| is_floating))
        else {
            let reason = format!("unknown host {name}");
            return Err(io::Error::new(ErrorKind::HostUnreachable, reason));
        };
        let source_port = source_port.unwrap_or_else(|| self.free_port(process.host));
        let caller = End::new(process, source_port);
        let mut callee = End::new(
            ProcessId {
                host: to,
                incarnation: 0,
                owner: super::Owner::Main,
            },
            port,
        );
        // The callee's socket does not exist before the first packet arrives.
        callee.is_open = false;
        callee.is_accepted = false;
        let started = self.now();
        let id = self.add_conn(Conn {
            ends: [caller, callee],
            pipes: [Pipe::default(), Pipe::default()],
            dial: Dial {
                is_floating,
                is_public: is_floating || public_host.is_some(),
                started,
                ..Dial::default()
            },
        });
        let latency = self.latency(process.host, to);
        self.schedule(started + latency, Event::Syn(id));
        Ok(id)
    }

    /// The result of a connection attempt.
    pub(super) fn poll_dial(&mut self, id: ConnId, context: &Context<'_>) -> Poll<io::Result<()>> {
        let Some(conn) = self.conns.get_mut(&id) else {
            return Poll::Ready(Err(process_ended()));
        };
        match conn.dial.outcome {
            Some(outcome) => Poll::Ready(outcome.map_err(io::Error::from)),
            None if !conn.ends[0].is_open => Poll::Ready(Err(process_ended())),
            None => {
                conn.dial.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    /// The connection `id`, if its caller still waits for it.
    fn waiting_connection(&mut self, id: ConnId) -> Option<&mut Conn> {
        let waits = |conn: &Conn| conn.ends[0].is_open && conn.dial.outcome.is_none();
        if !self.conns.get(&id).is_some_and(waits) {
            return None;
        }
        self.conns.get_mut(&id)
    }

    pub(super) fn drops_syn(&self, from: HostId, to: HostId) -> bool {
        !self.is_up(to)
            || self.blocked(from, to)
            || self.full_tables.contains(&to)
            || self.dropped_calls.contains(&(from, to))
    }

    /// The first packet arrives: the kernel responds, unless packets are dropped or a queue is
    /// full.
    pub(super) fn on_syn(&mut self, id: ConnId) {
        let acceptor = self.floating_acceptor();
        let Some(conn) = self.waiting_connection(id) else {
            return self.clean_up_attempt(id);
        };
        if conn.dial.is_floating {
            let Some(host) = acceptor else {
                return self.retransmit_syn(id);
            };
            let callee = conn.end(Side::Callee);
            (callee.process.host, callee.is_open) = (host, false);
        }
        let (from, to, port) = (
            conn.host(Side::Caller),
            conn.host(Side::Callee),
            conn.ends[1].port,
        );
        let is_cut = conn.dial.is_public && self.gray.cuts_public_path(from, to);
        let full = self
            .listeners
            .get(&(to, port))
            .is_some_and(|socket| socket.queue.len() >= self.config.backlog_len_max);
        if full || is_cut || self.drops_syn(from, to) {
            return self.retransmit_syn(id);
        }
        let process = self.listeners.get(&(to, port)).map(|socket| socket.process);
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.dial.refused = process.is_none();
            if let Some(process) = process {
                let callee = conn.end(Side::Callee);
                callee.process = process;
                callee.is_open = true;
            }
        }
        let latency = self.latency(to, from);
        self.schedule(self.now() + latency, Event::Answer(id));
    }

    /// The response arrives: the caller is connected or refused.
    pub(super) fn on_answer(&mut self, id: ConnId) {
        let Some(conn) = self.waiting_connection(id) else {
            return self.clean_up_attempt(id);
        };
        let (from, to, refused) = (
            conn.host(Side::Caller),
            conn.host(Side::Callee),
            conn.dial.refused,
        );
        if self.blocked(to, from) {
            return self.retransmit_syn(id);
        }
        if refused {
            self.counters.refused += 1;
            self.note(Note::Refused(self.pair(from, to)));
            return self.finish_attempt(id, Err(ErrorKind::ConnectionRefused));
        }
        self.counters.connects += 1;
        self.note(Note::Connected(self.pair(from, to)));
        self.finish_attempt(id, Ok(()));
        self.transmit(id, Side::Caller, Payload::Open);
    }

    /// The connection attempt times out.
    pub(super) fn on_dial_end(&mut self, id: ConnId) {
        let Some(conn) = self.waiting_connection(id) else {
            return self.clean_up_attempt(id);
        };
        let (from, to) = (conn.host(Side::Caller), conn.host(Side::Callee));
        self.counters.connect_timeouts += 1;
        self.note(Note::ConnectTimedOut(self.pair(from, to)));
        self.finish_attempt(id, Err(ErrorKind::TimedOut));
    }

    /// Ends the attempt and wakes the caller.
    fn finish_attempt(&mut self, id: ConnId, outcome: Result<(), ErrorKind>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.dial.outcome = Some(outcome);
        let waker = conn.dial.waker.take();
        if outcome.is_err() {
            conn.end(Side::Callee).is_open = false;
        }
        self.wake(waker);
    }

    /// The caller has given up before it was connected: closes the callee's socket, if there is
    /// one.
    fn clean_up_attempt(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.get_mut(&id)
            && !conn.ends[0].is_open
        {
            conn.end(Side::Callee).is_open = false;
        }
        self.remove_if_over(id);
    }

    /// The first packet or its response was dropped: it is sent again 1, 3, 7, .. s after the first
    /// time.
    fn retransmit_syn(&mut self, id: ConnId) {
        let (retry, timeout) = (self.config.syn_retry, self.config.connect_timeout);
        let now = self.now();
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.dial.tries += 1;
        let (started, tries) = (conn.dial.started, conn.dial.tries);
        let (from, to) = (conn.host(Side::Caller), conn.host(Side::Callee));
        if tries == 1 {
            self.counters.hangs += 1;
            self.note(Note::Hangs(self.pair(from, to)));
        }
        let waited = retry.saturating_mul(2u32.saturating_pow(tries).saturating_sub(1));
        if waited >= timeout {
            self.schedule((started + timeout).max(now), Event::DialEnd(id));
            return;
        }
        let latency = self.latency(from, to);
        let sent: Duration = (started + waited).max(now);
        self.schedule(sent + latency, Event::Syn(id));
    }
}

/// The result of every call of a process that has ended.
pub(super) fn process_ended() -> io::Error {
    io::Error::new(ErrorKind::ConnectionAborted, "this process has ended")
}
