//! State, event queue and random numbers of the network.
//!
//! One task, the pump, handles each event at its exact time. It is a task, because a timer callback
//! runs under madsim's timer lock and could arm no further timer. It is a single one, because a
//! wake-up per connection would cost more than everything else here. Scheduling an event that is
//! earlier than all armed timers arms the pump's timer, so the pump is polled once per time at
//! which something happens, and never only to re-arm.
//!
//! Wakers and notes are collected while the state is locked, and called after it is released.

use super::config::NetConfig;
use super::conn::{Conn, ConnId, Conns, HostId, ProcessId, Side};
use super::link::Link;
use super::trace::{Counters, HostName, NetTrace, Note, Pair};
use crate::timer::set_timer;
use madsim::time::TimeHandle;
use rand::RngExt;
use rt::Rngs;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use workloads::salt::Salted;

/// First port for callers and for listeners that ask for port 0.
const EPHEMERAL_PORT_MIN: u16 = 32_768;

/// An event, scheduled for a virtual time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    /// The first packet of a connection arrives.
    Syn(ConnId),
    /// The response to the first packet arrives.
    Answer(ConnId),
    /// The connection attempt times out.
    DialEnd(ConnId),
    /// The first segment sent by the side arrives.
    Arrive(ConnId, Side),
    /// The side, which waits to write, learns that it can write, or sends a probe.
    WindowCheck(ConnId, Side),
    Rst(ConnId, Side),
    /// The side has waited long enough for an acknowledgement that was dropped.
    AckLost(ConnId, Side),
    /// The side sends a keepalive probe to a peer that has rebooted.
    KeepAlive(ConnId, Side),
    /// A clog of a swizzle begins; it ends at the given time.
    Clog(HostId, HostId, Duration),
    /// A clog may have ended.
    Unclog(HostId, HostId),
}

/// A host: its kernel and its current process.
pub(super) struct Host {
    pub(super) name: HostName,
    /// Whether it has power.
    pub(super) up: bool,
    /// Number of processes that have ended, by [`super::Owner`].
    pub(super) incarnations: [u32; 5],
    /// Share of its responses that are lost with their connections.
    pub(super) response_loss: f64,
    /// Share of the segments from and to it that are late, and their longest delay.
    pub(super) lateness: (f64, Duration),
    /// Next ephemeral port.
    next_port: u16,
}

pub(super) struct ListeningSocket {
    /// The process that owns it.
    pub(super) process: ProcessId,
    /// Connections that wait to be accepted.
    pub(super) queue: VecDeque<ConnId>,
    /// The task that waits in `accept`.
    pub(super) waker: Option<Waker>,
}

/// Random streams, one per purpose.
pub(super) struct RandomStreams {
    /// Jitter and additional delays.
    latency: Salted,
    /// Lost transmissions.
    pub(super) loss: Salted,
    /// Partial reads and writes.
    partial: Salted,
    /// Flipped bits.
    pub(super) flip: Salted,
    /// Hosts and times of a swizzle.
    pub(super) swizzle: Salted,
}

/// The state of the network.
pub(super) struct Core {
    /// Behaviour without faults.
    pub(super) config: NetConfig,
    /// Source of the links' fixed latencies.
    rngs: Rngs,
    pub(super) random: RandomStreams,
    /// Hosts, by number.
    pub(super) hosts: Vec<Host>,
    /// Host numbers, by name.
    names: BTreeMap<HostName, HostId>,
    /// Links, by ordered pair of different hosts.
    pub(super) links: BTreeMap<(HostId, HostId), Link>,
    /// Open connections.
    pub(super) conns: Conns,
    /// The hosts that also have an IP address.
    pub(super) addresses: BTreeMap<String, HostId>,
    pub(super) floating: super::floating::Floating,
    pub(super) gray: super::gray::GrayFaults,
    /// Hosts whose connection table is full.
    pub(super) full_tables: BTreeSet<HostId>,
    /// Callers whose new connections to a host are dropped.
    pub(super) dropped_calls: BTreeSet<(HostId, HostId)>,
    /// Listening sockets, by host and port.
    pub(super) listeners: BTreeMap<(HostId, u16), ListeningSocket>,
    /// Scheduled events, by time and then by number.
    events: BinaryHeap<Reverse<(Duration, u64, Event)>>,
    next_event: u64,
    /// Times for which madsim has a timer of the pump.
    armed: BTreeSet<Duration>,
    /// Waker of the pump.
    pump: Option<Waker>,
    time: TimeHandle,
    /// Wakers to call when the lock is released.
    pending_wakers: Vec<Waker>,
    /// Notes to report when the lock is released.
    pending_notes: Vec<(Duration, Note)>,
    /// Statistics of the run.
    pub(super) counters: Counters,
    pub(super) capture: Option<super::Capture>,
    /// The network has ended; the pump ends, too.
    pub(super) ended: bool,
}

/// The network, shared by its users.
pub(super) struct Shared {
    core: Mutex<Core>,
    /// Receives the notes.
    trace: NetTrace,
}

impl Shared {
    /// An empty network. Call inside the runtime.
    pub(super) fn new(config: NetConfig, rngs: &Rngs, trace: NetTrace) -> Arc<Self> {
        let core = Mutex::new(Core::new(config, rngs));
        Arc::new(Shared { core, trace })
    }

    /// Runs `work` on the state; then calls wakers and reports notes.
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut Core) -> T) -> T {
        // A poisoned lock means that a panic is ending the run; the streams that it drops still
        // call this.
        let mut core = self.core.lock().unwrap_or_else(PoisonError::into_inner);
        let result = work(&mut core);
        let wakes = std::mem::take(&mut core.pending_wakers);
        let events = std::mem::take(&mut core.pending_notes);
        drop(core);
        wakes.into_iter().for_each(Waker::wake);
        for (at, note) in &events {
            (self.trace)(*at, note);
        }
        result
    }

    /// Handles events that are due. Ready when the network has ended.
    pub(super) fn poll_pump(&self, context: &mut Context<'_>) -> Poll<()> {
        self.with(|core| core.pump(context.waker()))
    }
}

impl Core {
    fn new(config: NetConfig, rngs: &Rngs) -> Self {
        Core {
            config,
            rngs: rngs.clone(),
            random: RandomStreams {
                latency: Salted::new(rngs, "net.latency"),
                loss: Salted::new(rngs, "net.loss"),
                partial: Salted::new(rngs, "net.partial"),
                flip: Salted::new(rngs, "net.flip"),
                swizzle: Salted::new(rngs, "net.swizzle"),
            },
            hosts: Vec::new(),
            names: BTreeMap::new(),
            links: BTreeMap::new(),
            conns: Conns::default(),
            addresses: BTreeMap::new(),
            full_tables: BTreeSet::new(),
            floating: Default::default(),
            gray: Default::default(),
            dropped_calls: BTreeSet::new(),
            listeners: BTreeMap::new(),
            events: BinaryHeap::new(),
            next_event: 0,
            armed: BTreeSet::new(),
            pump: None,
            time: TimeHandle::current(),
            pending_wakers: Vec::new(),
            pending_notes: Vec::new(),
            counters: Counters::default(),
            capture: None,
            ended: false,
        }
    }

    /// Virtual time. It does not advance while a task runs.
    pub(super) fn now(&self) -> Duration {
        self.time.elapsed()
    }

    /// The number of `name`. A new host is added with power and with links to all others.
    pub(super) fn add_host(&mut self, name: &str) -> HostId {
        if let Some(id) = self.names.get(name) {
            return *id;
        }
        let id = HostId(u16::try_from(self.hosts.len()).expect("fewer than 65536 hosts"));
        let name: HostName = name.into();
        for other in self.names.clone().into_values() {
            let other_name = self.name(other);
            self.add_link((id, &name), (other, &other_name));
            self.add_link((other, &other_name), (id, &name));
        }
        self.names.insert(Arc::clone(&name), id);
        self.hosts.push(Host {
            name,
            up: true,
            incarnations: [0; 5],
            response_loss: 0.0,
            lateness: (0.0, Duration::ZERO),
            next_port: EPHEMERAL_PORT_MIN,
        });
        id
    }

    /// Adds one direction. Its latency depends only on the two names, not on the order in which
    /// hosts were added.
    fn add_link(&mut self, from: (HostId, &str), to: (HostId, &str)) {
        let mut rng = self.rngs.stream(&format!("net.base.{}>{}", from.1, to.1));
        let base = self.config.base.draw(&mut rng);
        self.links
            .insert((from.0, to.0), Link::new(&self.config, base));
    }

    /// The number of `name`, if the host exists.
    pub(super) fn host(&self, name: &str) -> Option<HostId> {
        self.names
            .get(name)
            .or_else(|| self.addresses.get(name))
            .copied()
    }

    pub(super) fn name(&self, host: HostId) -> HostName {
        Arc::clone(&self.hosts[usize::from(host.0)].name)
    }

    /// Whether `process` is the host's current process and the network has not ended.
    pub(super) fn is_current(&self, process: ProcessId) -> bool {
        let host = &self.hosts[usize::from(process.host.0)];
        let current = host.incarnations[process.owner as usize];
        !self.ended && host.up && current == process.incarnation
    }

    pub(super) fn is_up(&self, host: HostId) -> bool {
        self.hosts[usize::from(host.0)].up
    }

    /// Whether packets from `from` to `to` are dropped now.
    pub(super) fn blocked(&self, from: HostId, to: HostId) -> bool {
        let now = self.now();
        let link = self.links.get(&(from, to));
        link.is_some_and(|link| link.blocked(now))
    }

    /// A port of `host` without a listener.
    pub(super) fn free_port(&mut self, host: HostId) -> u16 {
        loop {
            let next = &mut self.hosts[usize::from(host.0)].next_port;
            let port = *next;
            *next = port.checked_add(1).unwrap_or(EPHEMERAL_PORT_MIN);
            if !self.listeners.contains_key(&(host, port)) {
                return port;
            }
        }
    }

    pub(super) fn add_conn(&mut self, conn: Conn) -> ConnId {
        self.conns.add(conn)
    }

    /// Random latency of one packet from `from` to `to`.
    pub(super) fn latency(&mut self, from: HostId, to: HostId) -> Duration {
        let Some(link) = self.links.get(&(from, to)) else {
            return self.config.loopback.draw(&mut self.random.latency);
        };
        let base = link.latency(self.time.elapsed());
        let jitter = self
            .config
            .jitter
            .mul_f64(self.random.latency.random::<f64>());
        let late = chance(&mut self.random.latency, self.config.tail_chance);
        let tail = if late {
            self.config.tail.draw(&mut self.random.latency)
        } else {
            Duration::ZERO
        };
        base + jitter + tail
    }

    /// Random delay of a segment whose transmissions are lost.
    pub(super) fn retransmission_delay(&mut self, from: HostId, to: HostId) -> Duration {
        let Some(link) = self.links.get(&(from, to)) else {
            return Duration::ZERO;
        };
        let loss = link.loss;
        let (mut delay, mut wait) = (Duration::ZERO, self.config.rto_min);
        while chance(&mut self.random.loss, loss) && delay < self.config.give_up {
            delay += wait;
            wait = (wait * 2).min(self.config.rto_max);
            self.counters.retransmits += 1;
        }
        if !delay.is_zero() {
            self.note(Note::Retransmitted(self.pair(from, to), delay));
        }
        delay
    }

    /// How many of `len` bytes a read or write transfers: usually all, at least one.
    pub(super) fn partial_len(&mut self, len: usize) -> usize {
        if len > 1 && chance(&mut self.random.partial, self.config.partial_chance) {
            self.counters.partial += 1;
            return self.random.partial.random_range(1..len);
        }
        len
    }

    /// Calls `waker` when the lock is released.
    pub(super) fn wake(&mut self, waker: Option<Waker>) {
        self.pending_wakers.extend(waker);
    }

    /// Reports `note` when the lock is released.
    pub(super) fn note(&mut self, note: Note) {
        self.pending_notes.push((self.now(), note));
    }

    pub(super) fn pair(&self, from: HostId, to: HostId) -> Pair {
        Pair {
            from: self.name(from),
            to: self.name(to),
        }
    }

    pub(super) fn schedule(&mut self, at: Duration, event: Event) {
        let number = self.next_event;
        self.next_event += 1;
        self.events.push(Reverse((at, number, event)));
        if self.armed.first().is_none_or(|first| at < *first) {
            self.arm(at);
        }
    }

    /// Arms the pump's timer for `at`, if the pump has started.
    fn arm(&mut self, at: Duration) {
        if let Some(pump) = &self.pump {
            self.armed.insert(at);
            set_timer(&self.time, at, pump);
        }
    }

    /// Handles the events that are due, and arms the timer for the next one.
    fn pump(&mut self, waker: &Waker) -> Poll<()> {
        if !self
            .pump
            .as_ref()
            .is_some_and(|known| known.will_wake(waker))
        {
            self.pump = Some(waker.clone());
            self.armed.clear();
        }
        while !self.ended
            && let Some(event) = self.pop_due()
        {
            self.counters.events += 1;
            self.handle(event);
        }
        if self.ended {
            return Poll::Ready(());
        }
        if let Some(Reverse((at, ..))) = self.events.peek().copied()
            && self.armed.first().is_none_or(|first| at < *first)
        {
            self.arm(at);
        }
        Poll::Pending
    }

    /// The next event that is due. Removes timers that have fired.
    fn pop_due(&mut self) -> Option<Event> {
        let now = self.now();
        while self.armed.first().is_some_and(|first| *first <= now) {
            self.armed.pop_first();
        }
        let Reverse((at, ..)) = self.events.peek()?;
        if *at > now {
            return None;
        }
        self.events.pop().map(|Reverse((_, _, event))| event)
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Syn(conn) => self.on_syn(conn),
            Event::Answer(conn) => self.on_answer(conn),
            Event::DialEnd(conn) => self.on_dial_end(conn),
            Event::Arrive(conn, side) => self.on_arrive(conn, side),
            Event::WindowCheck(conn, side) => self.on_window_check(conn, side),
            Event::Rst(conn, side) => self.on_rst(conn, side),
            Event::AckLost(conn, side) => self.on_ack_lost(conn, side),
            Event::KeepAlive(conn, side) => self.on_keepalive(conn, side),
            Event::Clog(from, to, until) => self.clog(from, to, until),
            Event::Unclog(from, to) => self.on_unclog(from, to),
        }
    }

    /// Clears the state, so that no waker keeps a task alive and no task keeps the network alive.
    pub(super) fn shut_down(&mut self) {
        self.ended = true;
        let conns = std::mem::take(&mut self.conns);
        for mut conn in conns.into_values() {
            for end in &mut conn.ends {
                self.pending_wakers.extend(end.reader.take());
                self.pending_wakers.extend(end.writer.take());
            }
            self.pending_wakers.extend(conn.dial.waker.take());
        }
        for (_, mut socket) in std::mem::take(&mut self.listeners) {
            self.pending_wakers.extend(socket.waker.take());
        }
        self.events.clear();
        self.pending_wakers.extend(self.pump.take());
    }
}

/// True with probability `share`; draws nothing if that is zero.
pub(super) fn chance(rng: &mut Salted, share: f64) -> bool {
    share > 0.0 && rng.random_bool(share.min(1.0))
}
