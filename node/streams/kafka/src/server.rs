//! Connections: their requests are read and answered in order, within their owner's share of the
//! memory.

use crate::Broker;
use crate::access::{Accounts, Caller, RefusalLog};
use crate::apis::{CONSUMER_GROUP_HEARTBEAT, FETCH, HEARTBEAT, PRODUCE, READS};
use crate::broker::{GroupCoordinator, TransactionCoordinator};
use crate::decompressor::Decompressor;
use crate::handlers::produce::Burst;
use crate::login::{self, Failure, Opened};
use crate::quotas::{Buckets, Client, Resource};
use crate::request::{ConnectionState, Reply, handle, memory_max, peek};
use access::AuthMode;
use base::sync::lock;
use bytes::{Buf, Bytes, BytesMut};
use rand_core::Rng;
use rt::budget::{Budget, Purpose, Reservation};
use rt::net::{BoxFuture, Listener, Stream};
use rt::serve::Port;
use rt::{Clock, Env, Instant, TaskGroup};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{self, Poll};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Requests of one connection that wait for their answers. Idempotent producers send up to five.
const PENDING_LEN_MAX: usize = 8;
/// The same limit for short `Produce` requests. One sync covers all that are in progress, so the
/// rate of a producer that sends single records is proportional to this number.
const PIPELINED_LEN_MAX: usize = 1_024;
/// Longest such request, and the bytes of them and of their answers in one read or write.
pub(crate) const PIPELINED_BYTES_MAX: usize = 64 << 10;
/// Unit of [`Limits::pipelined_bytes_max`], bytes.
const UNIT_BYTES: usize = 1 << 10;
/// Bytes that a client must read within [`Limits::transfer_max`].
const PIECE_BYTES: usize = 256 << 10;
/// Longest request besides `Produce`, bytes. Each of its values takes more memory than in the
/// request.
const OTHER_REQUEST_BYTES_MAX: usize = 2 << 20;
/// First allocation for the requests of a connection, bytes.
const BUFFER_BYTES: usize = 4 << 10;
/// A request that waits for its quota looks again after this time: the quota may have changed.
const QUOTA_PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub connections_max: usize,
    /// Time for a login that is required.
    pub login_max: Duration,
    /// Longest request, bytes.
    pub request_bytes_max: usize,
    /// Longest answer to `Fetch`, bytes, if more than one batch is returned.
    pub fetch_bytes_max: usize,
    /// Bytes of the `Produce` requests of all connections beyond the first eight of each. Each
    /// counts as at least 1 KiB, so this limits their share of the queue of the broker.
    pub pipelined_bytes_max: usize,
    /// Longest time-out that a producer may choose for its transactions.
    pub transaction_ms_max: u32,
    /// A connection without requests is closed after this time.
    pub idle_max: Duration,
    /// A connection is closed if a request takes longer to arrive, or if the client reads nothing
    /// of an answer for this long.
    pub transfer_max: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            connections_max: 4_096,
            login_max: Duration::from_secs(10),
            request_bytes_max: 16 << 20,
            fetch_bytes_max: 8 << 20,
            pipelined_bytes_max: 2 << 20,
            transaction_ms_max: 900_000,
            idle_max: Duration::from_secs(600),
            transfer_max: Duration::from_secs(60),
        }
    }
}

/// Learns the name of each finished request, its first error code or 0, its duration, and the
/// client's address.
pub type Observer = Box<dyn Fn(&'static str, i16, Duration, &str) + Send + Sync>;

/// What requests are answered with.
pub struct Context {
    pub(crate) broker: Arc<dyn Broker>,
    pub(crate) clock: Clock,
    pub(crate) limits: Limits,
    pub(crate) decompressor: Decompressor,
    pub(crate) groups: Arc<dyn GroupCoordinator>,
    pub(crate) transactions: Arc<dyn TransactionCoordinator>,
    pub(crate) accounts: Arc<dyn Accounts>,
    pub(crate) buckets: Mutex<Buckets>,
    /// For SCRAM.
    pub(crate) nonces: Mutex<Box<dyn Rng + Send>>,
    refusals: Arc<RefusalLog>,
    failed_logins: RefusalLog,
    /// In units of [`UNIT_BYTES`].
    pipelined: Arc<Semaphore>,
    pub(crate) observe: Observer,
}

impl Context {
    pub fn new(
        broker: Arc<impl Broker + GroupCoordinator + TransactionCoordinator + 'static>,
        accounts: Arc<dyn Accounts>,
        env: &Env,
        limits: Limits,
    ) -> Context {
        Context {
            groups: Arc::clone(&broker) as _,
            transactions: Arc::clone(&broker) as _,
            broker,
            accounts,
            clock: env.clock.clone(),
            limits,
            buckets: Mutex::default(),
            decompressor: Decompressor::new(env),
            nonces: Mutex::new(Box::new(env.rngs.stream("kafka nonces"))),
            refusals: Arc::new(RefusalLog::new(&env.clock)),
            failed_logins: RefusalLog::new(&env.clock),
            pipelined: Arc::new(Semaphore::new(limits.pipelined_bytes_max / UNIT_BYTES)),
            observe: Box::new(|_, _, _, _| {}),
        }
    }

    pub fn with_observer(self, observe: Observer) -> Context {
        Context { observe, ..self }
    }

    /// The permissions of a connection now. An error says why it must be closed.
    pub(crate) fn caller(&self, session: &ConnectionState) -> Result<Caller, String> {
        if self.broker.is_removed() {
            return Err("this manager was removed from the cluster".to_owned());
        }
        Caller::new(
            &*self.accounts,
            session.is_container,
            session.credential.as_ref(),
            &self.refusals,
        )
    }

    /// The permissions for a change. This node may have missed a revocation.
    pub(crate) async fn confirmed_caller(
        &self,
        session: &ConnectionState,
    ) -> Result<Caller, String> {
        if self.accounts.mode().for_caller(session.is_container) == AuthMode::Required {
            self.accounts.confirm().await?;
        }
        self.caller(session)
    }
}

/// Serves the connections of one or more listeners. Clones share all limits and quotas.
#[derive(Clone)]
pub struct Server {
    context: Arc<Context>,
    tasks: TaskGroup,
    port: Port,
}

impl Server {
    pub fn new(context: Context, budget: &Budget, tasks: TaskGroup) -> Server {
        Server {
            port: Port::new("kafka", context.limits.connections_max, budget),
            context: Arc::new(context),
            tasks,
        }
    }

    /// Accepts connections until the task group stops. The main listener has no `name`.
    pub async fn run(self, name: Option<String>, listener: Box<dyn Listener>) {
        let serve = move |stream, counted: rt::serve::Connection| {
            let (context, name) = (Arc::clone(&self.context), name.clone());
            async move {
                if let Err(reason) = serve(context, stream, &counted, name).await {
                    let peer = counted.address();
                    tracing::info!("closed the connection of the Kafka client {peer}: {reason}");
                }
            }
        };
        self.port.serve(self.tasks, listener, serve).await;
    }
}

async fn serve(
    context: Arc<Context>,
    stream: Stream,
    counted: &rt::serve::Connection,
    listener: Option<String>,
) -> Result<(), String> {
    if context.broker.is_removed() {
        return Ok(()); // The client tries its next broker.
    }
    let timeout = match context.accounts.mode().for_caller(counted.is_container()) {
        AuthMode::Required => context.limits.login_max,
        AuthMode::Off | AuthMode::Warn => context.limits.idle_max,
    };
    let opening = Box::pin(login::open(&context, stream, counted));
    let opened = context.clock.timeout(timeout, opening).await;
    let opened =
        opened.unwrap_or_else(|_| Err(Failure::Closed("authentication timed out".to_owned())));
    match opened {
        Ok(mut opened) => {
            opened.session.listener = listener;
            Connection::new(opened, context).run().await
        }
        Err(Failure::Gone) => Ok(()),
        Err(_) if !context.failed_logins.is_due() => Ok(()),
        Err(Failure::Closed(reason) | Failure::Refused(reason)) => Err(reason),
    }
}

/// What the quotas say about the request that is being received.
#[derive(Clone, Copy)]
enum Admission {
    Unknown,
    /// The rest of it is not read yet.
    Held {
        since: Instant,
        until: Instant,
    },
    Admitted {
        key: i16,
        throttle: Duration,
    },
}

/// A request in progress, or a burst of them.
struct Pending {
    work: Work,
    /// The request arrived while authentication was optional, so it was not authorized.
    is_unchecked: bool,
    request_count: usize,
    _permits: Option<OwnedSemaphorePermit>,
}

enum Work {
    Produce(Box<Burst>),
    Other(BoxFuture<'static, Reply>),
}

impl Work {
    fn poll_reply(&mut self, task: &mut task::Context<'_>) -> Poll<Reply> {
        match self {
            Work::Produce(burst) => burst.poll_reply(task),
            Work::Other(reply) => reply.as_mut().poll(task),
        }
    }
}

struct Connection {
    stream: Stream,
    session: Arc<ConnectionState>,
    admission: Admission,
    context: Arc<Context>,
    /// Received bytes that are not a whole request yet.
    received: BytesMut,
    /// Memory for the request that is being received.
    memory: Reservation,
    /// The permit that it needs if [`PENDING_LEN_MAX`] requests are already in progress.
    permit: Option<OwnedSemaphorePermit>,
    /// When the rest of that request must be here. None while nothing of it is, or while the server
    /// does not read.
    until: Option<Instant>,
    /// In the order of the requests. Only the first one is polled.
    pending: VecDeque<Pending>,
    /// The requests in `pending`.
    request_count: usize,
}

impl Connection {
    fn new(opened: Opened, context: Arc<Context>) -> Connection {
        Connection {
            stream: opened.stream,
            memory: opened.session.account.reservation(Purpose::Requests),
            session: Arc::new(opened.session),
            admission: Admission::Unknown,
            context,
            received: opened.received,
            permit: None,
            until: None,
            pending: VecDeque::new(),
            request_count: 0,
        }
    }

    /// Answers requests until the client closes the connection. An error says why the server closed
    /// it.
    async fn run(mut self) -> Result<(), String> {
        loop {
            let mut has_capacity = self.has_capacity()?;
            while has_capacity && self.begin_request().await? {
                has_capacity = self.has_capacity()?;
            }
            let held = match self.admission {
                Admission::Held { until, .. } => Some(until),
                _ => None,
            };
            if self.pending.is_empty() {
                if let Some(until) = held {
                    self.context.clock.sleep_until(until).await;
                    continue;
                }
                if !self.has_memory() {
                    self.wait_for_memory().await?;
                    continue;
                }
                match self.receive().await? {
                    0 => return Ok(()),
                    _ => continue,
                }
            }
            let may_read = held.is_none() && has_capacity && self.has_memory();
            let is_pipelined = self.request_count > PENDING_LEN_MAX;
            if may_read && is_pipelined && self.received.capacity() < BUFFER_BYTES {
                self.received.reserve(PIPELINED_BYTES_MAX);
            }
            self.until = self.deadline().filter(|_| may_read);
            let late = passed(&self.context.clock, self.until);
            let first = self.pending.front_mut().expect("a request is in progress");
            // Answers come first, so that a client that only sends cannot delay them.
            tokio::select! {
                biased;
                reply = poll_fn(|task| first.work.poll_reply(task)) => {
                    self.check_first()?;
                    self.pop_answered();
                    self.answer(reply).await?;
                    self.check_first()?;
                }
                received = receive(&mut self.stream, &mut self.received), if may_read => {
                    if received.map_err(|error| error.to_string())? == 0 {
                        return Ok(());
                    }
                }
                () = late => return Err(LATE.to_owned()),
                () = passed(&self.context.clock, held) => {}
            }
        }
    }

    /// Whether the next request may be received and begun.
    fn has_capacity(&mut self) -> Result<bool, String> {
        if self.request_count < PENDING_LEN_MAX || self.permit.is_some() {
            return Ok(true);
        }
        if self.request_count >= PIPELINED_LEN_MAX {
            return Ok(false);
        }
        let (Some(length), Some(key)) = (self.next_length()?, self.received.get(4..6)) else {
            // Its beginning says what it is.
            return Ok(true);
        };
        if key == PRODUCE.to_be_bytes() && length <= PIPELINED_BYTES_MAX {
            let (permits, units) = (
                Arc::clone(&self.context.pipelined),
                length.div_ceil(UNIT_BYTES),
            );
            self.permit = permits.try_acquire_many_owned(units as u32).ok();
        }
        Ok(self.permit.is_some())
    }

    /// Sends a reply, in one write with those of the following `Produce` requests that are ready.
    async fn answer(&mut self, mut reply: Reply) -> Result<(), String> {
        let mut answers = Bytes::new();
        let result = loop {
            match reply {
                // A copy would not count as memory in use.
                Reply::Answer(bytes) if answers.is_empty() => answers = bytes,
                Reply::Answer(bytes) => {
                    let mut joined = BytesMut::from(answers);
                    joined.extend_from_slice(&bytes);
                    answers = joined.freeze();
                }
                Reply::None => {}
                Reply::Close(reason) => break Err(reason),
            }
            let has_room = answers.len() < PIPELINED_BYTES_MAX;
            let next = self.pending.front_mut();
            let Some(next) = next.filter(|next| has_room && matches!(next.work, Work::Produce(_)))
            else {
                break Ok(());
            };
            let polled = poll_fn(|task| Poll::Ready(next.work.poll_reply(task)));
            let Poll::Ready(ready) = polled.await else {
                break Ok(());
            };
            self.pop_answered();
            reply = ready;
        };
        if !answers.is_empty() {
            self.send(&answers).await?;
        }
        result
    }

    /// Begins the next request if it has arrived. Returns whether it has.
    async fn begin_request(&mut self) -> Result<bool, String> {
        let Some(length) = self.next_length()? else {
            return Ok(false);
        };
        self.admit(length)?;
        let Admission::Admitted { key, throttle } = self.admission else {
            return Ok(false);
        };
        if !self.has_memory() {
            return Ok(false);
        }
        let Some(request) = self.take_request(length)? else {
            return Ok(false);
        };
        let (context, session) = (&self.context, &self.session);
        let caller = if READS.contains(&key) {
            context.caller(session)?
        } else {
            context.confirmed_caller(session).await?
        };
        let is_unchecked = !caller.is_checked() && key != PRODUCE;
        let (memory, count_before) = (self.memory.take(), self.request_count);
        let mut permits = None;
        self.count_request(&mut permits);
        let work = if key == PRODUCE {
            let mut burst = Box::new(Burst::new(&self.context, &self.session, memory));
            burst.push(request.clone(), throttle);
            // These were received before the permissions were checked, too.
            self.extend_burst(&mut burst, request, &mut permits);
            burst.begin(&caller).await;
            Work::Produce(burst)
        } else {
            Work::Other(handle(
                &self.context,
                &self.session,
                caller,
                throttle,
                (request, memory),
            ))
        };
        self.pending.push_back(Pending {
            work,
            is_unchecked,
            request_count: self.request_count - count_before,
            _permits: permits,
        });
        Ok(true)
    }

    /// Adds the received requests that have the key and version of the `first`. Each must pass all
    /// limits. One that has to wait or is invalid is left to [`Self::begin_request`].
    fn extend_burst(
        &mut self,
        burst: &mut Burst,
        first: Bytes,
        permits: &mut Option<OwnedSemaphorePermit>,
    ) {
        let mut bytes = first.len();
        while self.received.get(4..8) == first.get(..4)
            && let Ok(Some(length)) = self.next_length()
            && self.received.len() >= 4 + length
            && bytes + length <= PIPELINED_BYTES_MAX
            && self.has_capacity() == Ok(true)
            && self.admit(length).is_ok()
            && let Admission::Admitted { throttle, .. } = self.admission
            && burst.try_reserve(length)
            && let Ok(Some(request)) = self.take_request(length)
        {
            bytes += length;
            burst.push(request, throttle);
            self.count_request(permits);
        }
    }

    /// The request that was being received is now in progress. Moves its permit to `permits`.
    fn count_request(&mut self, permits: &mut Option<OwnedSemaphorePermit>) {
        self.request_count += 1;
        (self.until, self.admission) = (None, Admission::Unknown);
        if let Some(permit) = self.permit.take() {
            match permits {
                Some(permits) => permits.merge(permit),
                None => *permits = Some(permit),
            }
        }
    }

    /// After a reply, removes the oldest work, unless it has more replies.
    fn pop_answered(&mut self) {
        let answered = self.pending.pop_front_if(|first| match &first.work {
            Work::Produce(burst) => burst.is_answered(),
            Work::Other(_) => true,
        });
        self.request_count -= answered.map_or(0, |first| first.request_count);
    }

    /// Checks that the permissions of the oldest request still hold.
    fn check_first(&self) -> Result<(), String> {
        let Some(first) = self.pending.front() else {
            return Ok(());
        };
        if self.context.caller(&self.session)?.is_checked() && first.is_unchecked {
            return Err("the cluster now requires authentication".to_owned());
        }
        Ok(())
    }

    /// Charges the next request to the quotas as soon as its header is here. So a request that has
    /// to wait takes no memory.
    fn admit(&mut self, length: usize) -> Result<(), String> {
        let now = self.context.clock.now();
        let since = match self.admission {
            Admission::Admitted { .. } => return Ok(()),
            Admission::Held { since, .. } => since,
            Admission::Unknown => now,
        };
        let start = &self.received[4..self.received.len().min(4 + length)];
        let (key, id) = match peek(start) {
            Some(fields) => fields,
            None if start.len() < length => return Ok(()),
            None => return Err("a request is shorter than its header".to_owned()),
        };
        let amounts: &[_] = match key {
            PRODUCE => &[(Resource::Requests, 1), (Resource::ProducedBytes, length)],
            FETCH => &[(Resource::Requests, 1), (Resource::FetchedBytes, 0)],
            HEARTBEAT | CONSUMER_GROUP_HEARTBEAT => &[(Resource::Heartbeats, 1)],
            _ => &[(Resource::Requests, 1)],
        };
        let (quotas, user) = (&self.context.accounts.access().quotas, &self.session.user);
        let admitted = lock(&self.context.buckets).admit(Client { quotas, user, id }, amounts, now);
        self.admission = match admitted {
            Ok(throttle) => Admission::Admitted { key, throttle },
            // The server does not read, so it would not notice that the client is gone.
            Err(_) if now.since(since) > self.context.limits.transfer_max => {
                return Err("a request was throttled for too long by its quota".to_owned());
            }
            Err(wait) => {
                self.until = None;
                let until = now.plus(wait.min(QUOTA_PAUSE_MAX));
                Admission::Held { since, until }
            }
        };
        Ok(())
    }

    /// The length of the next request.
    fn next_length(&self) -> Result<Option<usize>, String> {
        let Some(length) = self.received.first_chunk::<4>() else {
            return Ok(None);
        };
        let length = i32::from_be_bytes(*length);
        let longest = self.context.limits.request_bytes_max;
        let length = usize::try_from(length)
            .ok()
            .filter(|length| *length <= longest);
        let length = length.ok_or(
            "a request exceeds the size limit, or the client does not use the Kafka protocol",
        )?;
        let key = self.received.get(4..6);
        if length > OTHER_REQUEST_BYTES_MAX && key.is_some_and(|key| key != PRODUCE.to_be_bytes()) {
            return Err("a request other than Produce is larger than 2 MiB".to_owned());
        }
        Ok(Some(length))
    }

    /// The next request without its length, if all of it is here.
    fn take_request(&mut self, length: usize) -> Result<Option<Bytes>, String> {
        if self.received.len() < 4 + length {
            let is_late = self
                .until
                .is_some_and(|until| until <= self.context.clock.now());
            return if is_late {
                Err(LATE.to_owned())
            } else {
                Ok(None)
            };
        }
        self.received.advance(4);
        let request = self.received.split_to(length).freeze();
        if length > PIPELINED_BYTES_MAX {
            // The connection must not keep the buffer of a long request.
            self.received = BytesMut::from(&self.received[..]);
        }
        Ok(Some(request))
    }

    /// When the request that is being received must be complete; none between requests.
    fn deadline(&self) -> Option<Instant> {
        let new = || {
            self.context
                .clock
                .now()
                .plus(self.context.limits.transfer_max)
        };
        (!self.received.is_empty()).then(|| self.until.unwrap_or_else(new))
    }

    /// Receives more while no request is in progress. Returns 0 at the end of the connection.
    async fn receive(&mut self) -> Result<usize, String> {
        let clock = self.context.clock.clone();
        let Some(until) = self.deadline() else {
            let receiving = receive(&mut self.stream, &mut self.received);
            let received = clock.timeout(self.context.limits.idle_max, receiving).await;
            return received.unwrap_or(Ok(0)).map_err(|error| error.to_string());
        };
        self.until = Some(until);
        let receiving = receive(&mut self.stream, &mut self.received);
        let received = clock.timeout(until.since(clock.now()), receiving).await;
        received
            .map_err(|_| LATE)?
            .map_err(|error| error.to_string())
    }

    /// The memory for the whole request that is being received, once its quotas have admitted it.
    /// So half-received requests never wait for each other.
    fn memory_needed(&self) -> usize {
        match (self.admission, self.next_length()) {
            (Admission::Admitted { key, .. }, Ok(Some(length))) => memory_max(key, length),
            _ => 0,
        }
    }

    fn has_memory(&self) -> bool {
        self.memory.try_resize(self.memory_needed()).is_ok()
    }

    async fn wait_for_memory(&mut self) -> Result<(), String> {
        let (clock, limit) = (&self.context.clock, self.context.limits.transfer_max);
        let waiting = self
            .memory
            .resize(self.memory_needed(), clock.now().plus(limit));
        waiting.await.map_err(|exhausted| exhausted.to_string())?;
        self.until = None;
        Ok(())
    }

    async fn send(&mut self, bytes: &[u8]) -> Result<(), String> {
        let time = self.context.limits.transfer_max;
        // A slow client is served as long as it reads something.
        for piece in bytes.chunks(PIECE_BYTES) {
            let sending = self.stream.write_all(piece);
            match self.context.clock.timeout(time, sending).await {
                Ok(sent) => sent.map_err(|error| error.to_string())?,
                Err(_) => return Err(UNREAD.to_owned()),
            }
        }
        // TLS holds back the last bytes until now.
        let flushed = self.context.clock.timeout(time, self.stream.flush()).await;
        flushed
            .map_err(|_| UNREAD)?
            .map_err(|error| error.to_string())
    }
}

const UNREAD: &str = "the client is not reading its responses";
const LATE: &str = "a request did not arrive in time";

/// Waits for a moment; for ever if there is none.
async fn passed(clock: &Clock, until: Option<Instant>) {
    match until {
        Some(until) => clock.sleep_until(until).await,
        None => std::future::pending().await,
    }
}

/// Reads what has arrived; 0 at the end. Loses nothing if it is cancelled.
async fn receive(stream: &mut Stream, into: &mut BytesMut) -> io::Result<usize> {
    into.reserve(BUFFER_BYTES);
    match stream.read_buf(into).await {
        // Many clients close a connection without ending TLS.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
        received => received,
    }
}
