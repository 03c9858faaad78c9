//! Behaviour of the network without faults: latencies, bandwidth, loss, windows and time-outs.
//!
//! A run uses [`NetConfig::default`] (a quiet data centre) or draws a configuration from its seed.
//! Ranges are inclusive.

use rand::RngExt;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// An inclusive range of durations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    pub min: Duration,
    pub max: Duration,
}

impl Span {
    /// From `min` to `max` microseconds.
    pub const fn micros(min: u64, max: u64) -> Self {
        Span {
            min: Duration::from_micros(min),
            max: Duration::from_micros(max),
        }
    }

    /// A random duration from the range.
    pub fn draw(&self, rng: &mut impl RngExt) -> Duration {
        let (min, max) = (nanos(self.min), nanos(self.max));
        Duration::from_nanos(rng.random_range(min..=max.max(min)))
    }
}

/// `span` in nanoseconds; durations in the network are far below the limit.
fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

/// Behaviour of all links and connections without faults.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NetConfig {
    /// Range of the fixed one-way latency of a link; drawn once per ordered pair of hosts.
    pub base: Span,
    /// Largest random latency that is added per segment.
    pub jitter: Duration,
    /// Share of segments with an additional delay.
    pub tail_chance: f64,
    /// Range of that delay.
    pub tail: Span,
    pub loopback: Span,
    /// Bandwidth of each link, in bytes per second, shared by all its connections.
    pub bytes_per_s: u64,
    /// Share of transmissions that are lost and repeated after [`NetConfig::rto_min`], doubled each
    /// time.
    pub loss: f64,
    /// Share of data segments in which a bit flips; TCP's checksum does not always detect it.
    pub flip_chance: f64,
    /// Bytes that may be in flight or unread in one direction of a connection.
    pub window_bytes: usize,
    /// Share of reads and writes that transfer only a part of what they could.
    pub partial_chance: f64,
    /// First retransmission time-out.
    pub rto_min: Duration,
    /// Longest retransmission time-out: delivery resumes at most this long after a partition heals.
    pub rto_max: Duration,
    /// Time without acknowledgement after which the sender's connection fails (`TCP_USER_TIMEOUT`).
    pub give_up: Duration,
    /// Time-out for the first packet of a connection, doubled each time.
    pub syn_retry: Duration,
    /// Time after which a connection attempt fails.
    pub connect_timeout: Duration,
    /// Longest queue of connections that wait to be accepted, per listener.
    pub backlog_len_max: usize,
}

impl Default for NetConfig {
    fn default() -> Self {
        NetConfig {
            base: Span::micros(100, 900),
            jitter: Duration::from_micros(200),
            tail_chance: 0.002,
            tail: Span::micros(1_000, 20_000),
            loopback: Span::micros(20, 50),
            bytes_per_s: 125_000_000,
            loss: 0.0,
            flip_chance: 0.0,
            window_bytes: 256 << 10,
            partial_chance: 0.01,
            rto_min: Duration::from_millis(200),
            rto_max: Duration::from_secs(3),
            give_up: Duration::from_secs(15),
            syn_retry: Duration::from_secs(1),
            connect_timeout: Duration::from_secs(127),
            backlog_len_max: 1024,
        }
    }
}

impl NetConfig {
    /// Draws a network: from one rack to three continents, without or with loss, windows from 16
    /// KiB to 1 MiB.
    pub fn draw(rng: &mut impl RngExt) -> Self {
        let near = rng.random_range(50..=300);
        let far = near + [200, 1_000, 10_000, 60_000][rng.random_range(0..4)];
        NetConfig {
            base: Span::micros(near, far),
            jitter: Duration::from_micros(rng.random_range(0..=far / 4)),
            // In millionths, so that the number is exact in JSON.
            tail_chance: f64::from(rng.random_range(1_000..10_000_u32)) / 1e6,
            tail: Span::micros(1_000, rng.random_range(5_000..=100_000)),
            bytes_per_s: [12_500_000, 125_000_000, 1_250_000_000][rng.random_range(0..3)],
            loss: [0.0, 0.0, 0.0005, 0.01][rng.random_range(0..4)],
            window_bytes: 1 << rng.random_range(14..=20),
            partial_chance: [0.0, 0.01, 0.2][rng.random_range(0..3)],
            ..NetConfig::default()
        }
    }
}
