//! The plan of a benchmark: which requests are sent, and when.

use crate::{Op, Options};
use client::remote::Remote;
use rand_core::Rng;
use rt::Instant;
use std::time::Duration;

/// Attempts to write a key that is read later.
const FILL_TRIES: u32 = 5;

/// The measured time span.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    /// When the first request may be sent.
    pub(crate) start: Instant,
    /// Requests are counted from this time on.
    pub(crate) measure_from: Instant,
    /// No request is sent after this time.
    pub(crate) end: Instant,
}

/// When a client sends its next request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum LoadMode {
    /// After the last response (closed loop).
    Closed,
    /// When the next request is due (open loop).
    Open {
        /// Requests per second, over all clients.
        rate: u64,
    },
    /// Writes each key once, as fast as possible.
    Fill,
}

/// One request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    Put(u64),
    Get(u64),
}

/// The plan that all clients share.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) window: Window,
    /// When a client sends its next request.
    pub(crate) pace: LoadMode,
    op: Op,
    /// Percentage of reads with `Op::Mixed`.
    read_percent: u8,
    /// Number of different keys.
    pub(crate) keys: u64,
    /// Size of a value, bytes.
    pub(crate) value_bytes: usize,
    /// Consistency of reads, as in the query string.
    pub(crate) consistency: String,
    /// Timeout of one request.
    pub(crate) timeout: Duration,
}

impl Plan {
    /// The plan of the measurement, starting now.
    pub(crate) fn measure(options: &Options, remote: &Remote) -> Self {
        let start = remote.clock.now();
        let measure_from = start.plus(options.warmup);
        Plan {
            window: Window {
                start,
                measure_from,
                end: measure_from.plus(options.duration),
            },
            pace: match options.rate {
                Some(rate) => LoadMode::Open { rate },
                None => LoadMode::Closed,
            },
            op: options.op,
            read_percent: options.read_percent,
            keys: options.keys,
            value_bytes: options.value_bytes,
            consistency: options.consistency.clone(),
            timeout: remote.timeout,
        }
    }

    /// The plan that writes each key once, without a time limit.
    pub(crate) fn fill(options: &Options, remote: &Remote) -> Self {
        let mut plan = Plan::measure(options, remote);
        plan.pace = LoadMode::Fill;
        plan.window.measure_from = plan.window.start;
        plan.window.end = Instant(Duration::MAX);
        plan
    }

    /// Attempts until a request counts as failed. A measured request has one.
    pub(crate) fn tries(&self) -> u32 {
        match self.pace {
            LoadMode::Fill => FILL_TRIES,
            LoadMode::Closed | LoadMode::Open { .. } => 1,
        }
    }

    /// Request `number`, counted over all clients.
    pub(crate) fn request(&self, number: u64, rng: &mut impl Rng) -> Request {
        if self.pace == LoadMode::Fill {
            return Request::Put(number);
        }
        let key = rng.next_u64() % self.keys;
        let reads = match self.op {
            Op::Put => false,
            Op::Get => true,
            Op::Mixed => rng.next_u64() % 100 < u64::from(self.read_percent),
        };
        if reads {
            Request::Get(key)
        } else {
            Request::Put(key)
        }
    }

    /// When request `number` is due.
    pub(crate) fn due(&self, number: u64) -> Due {
        match self.pace {
            LoadMode::Closed => Due::WhenFree,
            LoadMode::Fill if number < self.keys => Due::WhenFree,
            LoadMode::Fill => Due::Never,
            LoadMode::Open { rate } => {
                let nanos = u128::from(number) * 1_000_000_000 / u128::from(rate);
                let after = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
                Due::At(self.window.start.plus(after))
            }
        }
    }
}

/// When to send a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    /// As soon as a client is free.
    WhenFree,
    /// At this time, even if earlier responses are missing.
    At(Instant),
    /// Never: the plan has ended.
    Never,
}
