//! One direction between two hosts: latency, bandwidth and faults.

use super::config::NetConfig;
use std::time::Duration;

pub(super) struct Link {
    /// Fixed one-way latency.
    pub(super) base: Duration,
    /// Additional latency, and until when.
    pub(super) extra_latency: (Duration, Duration),
    /// Bandwidth, in bytes per second.
    pub(super) bytes_per_s: u64,
    /// Reduced bandwidth, and until when.
    pub(super) reduced_bytes_per_s: (u64, Duration),
    /// Share of transmissions that are lost.
    pub(super) loss: f64,
    /// Share of data segments with a flipped bit.
    pub(super) flip_chance: f64,
    /// Everything is dropped until healed.
    pub(super) cut: bool,
    /// Everything is dropped until this time.
    pub(super) clogged_until: Duration,
    /// Start of the current block; valid only while blocked.
    pub(super) blocked_since: Duration,
    /// When the last byte in its queue has left.
    pub(super) busy_until: Duration,
}

impl Link {
    /// A link without faults.
    pub(super) fn new(config: &NetConfig, base: Duration) -> Self {
        Link {
            base,
            extra_latency: (Duration::ZERO, Duration::ZERO),
            bytes_per_s: config.bytes_per_s,
            reduced_bytes_per_s: (u64::MAX, Duration::ZERO),
            loss: config.loss,
            flip_chance: config.flip_chance,
            cut: false,
            clogged_until: Duration::ZERO,
            blocked_since: Duration::ZERO,
            busy_until: Duration::ZERO,
        }
    }

    /// Whether packets are dropped.
    pub(super) fn blocked(&self, now: Duration) -> bool {
        self.cut || now < self.clogged_until
    }

    /// Latency without its random part.
    pub(super) fn latency(&self, now: Duration) -> Duration {
        let (extra, until) = self.extra_latency;
        self.base + if now < until { extra } else { Duration::ZERO }
    }

    /// Current bandwidth, in bytes per second.
    fn rate(&self, now: Duration) -> u64 {
        let (squeezed, until) = self.reduced_bytes_per_s;
        let bound = if now < until { squeezed } else { u64::MAX };
        self.bytes_per_s.min(bound).max(1)
    }

    /// Everything that faults can change, except blocks: latency, bandwidth, loss, flips.
    pub(super) fn settings(&self, now: Duration) -> (Duration, u64, f64, f64) {
        (
            self.latency(now),
            self.rate(now),
            self.loss,
            self.flip_chance,
        )
    }

    /// Queues `bytes`; returns the time at which the last one has left.
    pub(super) fn enqueue(&mut self, now: Duration, bytes: usize) -> Duration {
        let ns = (bytes as u64).saturating_mul(1_000_000_000) / self.rate(now);
        self.busy_until = self.busy_until.max(now) + Duration::from_nanos(ns);
        self.busy_until
    }

    /// Drops packets from `now` on, until healed or until a given time.
    pub(super) fn block(&mut self, now: Duration, until: Option<Duration>) {
        if !self.blocked(now) {
            self.blocked_since = now;
        }
        match until {
            Some(until) => self.clogged_until = self.clogged_until.max(until),
            None => self.cut = true,
        }
    }

    pub(super) fn heal(&mut self) {
        self.cut = false;
        self.clogged_until = Duration::ZERO;
    }
}
