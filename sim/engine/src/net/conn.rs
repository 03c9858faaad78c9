//! State of a connection: two ends (sockets) and two pipes (directions). Without behaviour that
//! needs the network.

use bytes::Bytes;
use std::collections::VecDeque;
use std::io::ErrorKind;
use std::task::Waker;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HostId(pub(super) u16);

/// A connection's number; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ConnId(pub(super) u64);

/// Open connections, in order of their numbers. Each event and each poll looks one up.
#[derive(Default)]
pub(super) struct Conns {
    /// By number; closed connections leave empty places.
    places: Vec<Option<Box<Conn>>>,
    len: usize,
}

impl Conns {
    /// Stores `conn` under the next number.
    pub(super) fn add(&mut self, conn: Conn) -> ConnId {
        let id = ConnId(self.places.len() as u64);
        self.places.push(Some(Box::new(conn)));
        self.len += 1;
        id
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    fn place(id: ConnId) -> usize {
        usize::try_from(id.0).unwrap_or(usize::MAX)
    }

    /// The connection, unless it is closed.
    pub(super) fn get(&self, id: &ConnId) -> Option<&Conn> {
        self.places.get(Self::place(*id))?.as_deref()
    }

    /// The connection, unless it is closed.
    pub(super) fn get_mut(&mut self, id: &ConnId) -> Option<&mut Conn> {
        self.places.get_mut(Self::place(*id))?.as_deref_mut()
    }

    pub(super) fn remove(&mut self, id: &ConnId) {
        let gone = self.places.get_mut(Self::place(*id)).and_then(Option::take);
        self.len -= usize::from(gone.is_some());
    }

    /// All open connections, by number.
    pub(super) fn iter(&self) -> impl Iterator<Item = (ConnId, &Conn)> {
        let numbered = (0..).map(ConnId).zip(&self.places);
        numbered.filter_map(|(id, place)| Some((id, place.as_deref()?)))
    }

    /// Consumes all open connections, by number.
    pub(super) fn into_values(self) -> impl Iterator<Item = Conn> {
        self.places.into_iter().flatten().map(|conn| *conn)
    }
}

/// One process of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProcessId {
    pub(super) host: HostId,
    pub(super) owner: Owner,
    /// Number of earlier processes of this owner on the host.
    pub(super) incarnation: u32,
}

/// The processes of a host, which can be killed independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// The manager, or the only process of a host.
    Main,
    Worker,
    /// The proxy and the tasks: they end only with a power loss.
    Machine,
    Storage,
    /// The device processes of all volumes.
    Device,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Side {
    /// The end that called `connect`.
    Caller,
    /// The end that called `accept`.
    Callee,
}

impl Side {
    pub(super) fn peer(self) -> Side {
        match self {
            Side::Caller => Side::Callee,
            Side::Callee => Side::Caller,
        }
    }

    /// Index in [`Conn::ends`] and [`Conn::pipes`].
    pub(super) fn index(self) -> usize {
        self as usize
    }
}

pub(super) struct Conn {
    /// Sockets, by [`Side::index`].
    pub(super) ends: [End; 2],
    /// Directions, by the index of the sending side.
    pub(super) pipes: [Pipe; 2],
    /// The connection attempt.
    pub(super) dial: Dial,
}

impl Conn {
    pub(super) fn end(&mut self, side: Side) -> &mut End {
        &mut self.ends[side.index()]
    }

    /// The direction in which `side` sends.
    pub(super) fn pipe(&mut self, side: Side) -> &mut Pipe {
        &mut self.pipes[side.index()]
    }

    pub(super) fn host(&self, side: Side) -> HostId {
        self.ends[side.index()].process.host
    }

    /// Whether both sockets are closed and nothing is in flight.
    pub(super) fn is_over(&self) -> bool {
        self.ends.iter().all(|end| !end.is_open)
            && self.pipes.iter().all(|pipe| pipe.in_flight.is_empty())
    }
}

#[derive(Default)]
pub(super) struct Dial {
    /// It goes to the floating IP.
    pub(super) is_floating: bool,
    /// It goes to the floating IP, or to the public address of a host.
    pub(super) is_public: bool,
    /// When the first packet was sent.
    pub(super) started: Duration,
    /// Packets without a response.
    pub(super) tries: u32,
    /// The response in flight is a refusal.
    pub(super) refused: bool,
    /// Result of the attempt.
    pub(super) outcome: Option<Result<(), ErrorKind>>,
    /// The task that waits for the result.
    pub(super) waker: Option<Waker>,
}

pub(super) struct End {
    pub(super) process: ProcessId,
    pub(super) port: u16,
    /// The process has neither closed it nor exited.
    pub(super) is_open: bool,
    /// An application holds it; false while it waits to be accepted.
    pub(super) is_accepted: bool,
    /// The sending direction is closed.
    pub(super) is_shut_down: bool,
    /// Bytes that have arrived and were not read.
    pub(super) unread: VecDeque<Bytes>,
    /// The peer has closed its sending direction.
    pub(super) eof: bool,
    pub(super) error: Option<ErrorKind>,
    /// A write has returned the error; later ones return a broken pipe.
    pub(super) error_reported: bool,
    /// The interval of its TCP keepalive.
    pub(super) keepalive: Option<Duration>,
    /// The task that waits for data.
    pub(super) reader: Option<Waker>,
    /// The task that waits for space in the window.
    pub(super) writer: Option<Waker>,
}

impl End {
    pub(super) fn new(process: ProcessId, port: u16) -> Self {
        End {
            process,
            port,
            is_open: true,
            is_accepted: true,
            is_shut_down: false,
            unread: VecDeque::new(),
            eof: false,
            error: None,
            error_reported: false,
            keepalive: None,
            reader: None,
            writer: None,
        }
    }

    /// Whether the kernel still knows the connection at this end.
    pub(super) fn alive(&self) -> bool {
        self.is_open && self.error.is_none()
    }
}

#[derive(Default)]
pub(super) struct Pipe {
    /// Segments in flight, in order.
    pub(super) in_flight: VecDeque<Segment>,
    /// Arrival of the last segment; later ones do not overtake it.
    pub(super) last_at: Duration,
    /// An arrival event is scheduled.
    pub(super) arrival_scheduled: bool,
    /// Number of times that the first segment was dropped.
    pub(super) tries: u32,
    /// When the first segment was first dropped.
    pub(super) lost_since: Option<Duration>,
    /// Bytes that were written and are not yet released by the reader.
    pub(super) unreleased_bytes: usize,
    /// Times at which the writer learns that bytes were read, with their number.
    pub(super) releases: VecDeque<(Duration, usize)>,
    /// When the window is checked next for a waiting writer.
    pub(super) window_check_at: Option<Duration>,
    /// Since when a waiting writer's probes are lost.
    pub(super) probe_lost: Option<Duration>,
    /// When the first acknowledgement was dropped although the data arrived.
    pub(super) ack_lost: Option<Duration>,
}

/// A segment; segments of a direction arrive in order.
pub(super) struct Segment {
    /// Arrival time.
    pub(super) at: Duration,
    /// It was sent while the link was blocked.
    pub(super) lost: bool,
    pub(super) payload: Payload,
}

pub(super) enum Payload {
    /// The caller's last packet of the handshake: the connection can be accepted.
    Open,
    Data(Bytes),
    /// End of the stream.
    Fin,
}

impl Payload {
    /// Size on the link, without headers.
    pub(super) fn len(&self) -> usize {
        match self {
            Payload::Data(bytes) => bytes.len(),
            Payload::Open | Payload::Fin => 0,
        }
    }
}
