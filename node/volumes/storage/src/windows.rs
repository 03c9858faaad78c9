//! Limits the large writes in flight, so that a commit on another volume does not wait behind them.
//!
//! Volumes with the same replicas share their connections and logs, and so one window. It follows
//! the delay that the writes cause, as in LEDBAT (RFC 6817): it grows while a write takes little
//! longer than the fastest recent one, and shrinks otherwise. Volumes take turns, small writes
//! never wait, and a volume that writes alone is not limited.

use base::knobs::Knobs;
use base::sync::lock;
use base::types::{GroupId, NodeId};
use rt::{Clock, Instant};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// The acceptable delay, unless the fastest write takes longer.
const DELAY_TARGET: Duration = Duration::from_millis(40);
/// How long the fastest write, and a volume that has written, are remembered: up to twice this.
const MEMORY: Duration = Duration::from_secs(10);
/// A write that takes longer has no quorum, and must not hold up other volumes.
const STALL: Duration = Duration::from_secs(1);
/// A window begins with this part of the log between checkpoints: 1 MiB by default.
const INITIAL_SHARE: usize = 64;
/// A small write is this much below the initial window, and the largest window this much above.
const RANGE_FACTOR: usize = 16;

pub(crate) struct Windows {
    clock: Clock,
    initial_bytes: usize,
    by_replicas: Mutex<BTreeMap<BTreeSet<NodeId>, Arc<Window>>>,
}

struct Window {
    state: Mutex<State>,
    /// It is fair, and each volume waits with one write at a time.
    turn: tokio::sync::Mutex<()>,
    has_room: Notify,
}

/// A write in flight.
pub(crate) struct Permit {
    window: Arc<Window>,
    clock: Clock,
    id: u64,
}

#[derive(Default)]
struct State {
    limit_bytes: usize,
    initial_bytes: usize,
    /// The beginning and the size of each large write, by an ascending id.
    in_flight: BTreeMap<u64, (Instant, usize)>,
    last_id: u64,
    last_writes: BTreeMap<GroupId, Instant>,
    /// The shortest latency in this period and in the previous one.
    fastest: [Option<Duration>; 2],
    period_end: Instant,
}

impl Windows {
    pub(crate) fn new(clock: Clock, knobs: &Knobs) -> Self {
        Windows {
            clock,
            initial_bytes: knobs.stream_unsaved_bytes / INITIAL_SHARE,
            by_replicas: Mutex::default(),
        }
    }

    /// Waits until `group` may propose a write of `bytes`. None for a small one.
    pub(crate) async fn admit(
        &self,
        group: GroupId,
        replicas: BTreeSet<NodeId>,
        bytes: usize,
    ) -> Option<Permit> {
        let clock = &self.clock;
        let window = self.window_of(replicas);
        lock(&window.state).last_writes.insert(group, clock.now());
        if bytes <= self.initial_bytes / RANGE_FACTOR {
            return None;
        }

        let _turn = window.turn.lock().await;
        loop {
            let started = lock(&window.state).start(bytes, clock.now());
            match started {
                Ok(id) => {
                    return Some(Permit {
                        window: Arc::clone(&window),
                        clock: clock.clone(),
                        id,
                    });
                }
                Err(wait) => drop(clock.timeout(wait, window.has_room.notified()).await),
            }
        }
    }

    fn window_of(&self, replicas: BTreeSet<NodeId>) -> Arc<Window> {
        let mut windows = lock(&self.by_replicas);
        if let Some(window) = windows.get(&replicas) {
            return Arc::clone(window);
        }

        let now = self.clock.now();
        windows.retain(|_, window| lock(&window.state).count_writers(now) > 0);
        let window = Arc::new(Window {
            state: Mutex::new(State::new(self.initial_bytes)),
            turn: tokio::sync::Mutex::default(),
            has_room: Notify::new(),
        });
        windows.insert(replicas, Arc::clone(&window));
        window
    }
}

impl Permit {
    /// The write is committed. Only then does its latency say anything about the path.
    pub(crate) fn committed(self) {
        lock(&self.window.state).on_committed(self.id, self.clock.now());
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        lock(&self.window.state).in_flight.remove(&self.id);
        self.window.has_room.notify_one();
    }
}

impl State {
    fn new(initial_bytes: usize) -> Self {
        State {
            limit_bytes: initial_bytes,
            initial_bytes,
            ..State::default()
        }
    }

    /// Returns the id of the write, or the longest time to wait before the next attempt.
    fn start(&mut self, bytes: usize, now: Instant) -> Result<u64, Duration> {
        let is_shared = self.count_writers(now) > 1;
        let moving = (self.in_flight.values()).filter(|(began, _)| now.since(*began) < STALL);
        let total_bytes = bytes + moving.clone().map(|(_, bytes)| bytes).sum::<usize>();
        if let Some((oldest, _)) = moving.min()
            && is_shared
            && total_bytes > self.limit_bytes
        {
            return Err(oldest.plus(STALL).since(now));
        }

        self.last_id += 1;
        self.in_flight.insert(self.last_id, (now, bytes));
        Ok(self.last_id)
    }

    /// A full window of responses halves the limit, or adds a quarter.
    fn on_committed(&mut self, id: u64, now: Instant) {
        let (began, bytes) = self.in_flight[&id];
        let latency = now.since(began);
        let fastest = self.record_latency(latency, now);
        assert!(fastest <= latency);

        let total_bytes: usize = self.in_flight.values().map(|(_, bytes)| bytes).sum();
        if latency - fastest > DELAY_TARGET.max(fastest) {
            self.limit_bytes = self.limit_bytes.saturating_sub(bytes / 2);
        } else if total_bytes + bytes > self.limit_bytes {
            let limit_bytes_max = self.initial_bytes * RANGE_FACTOR;
            self.limit_bytes = (self.limit_bytes + bytes / 4).min(limit_bytes_max);
        }
    }

    /// Returns the shortest recent latency.
    fn record_latency(&mut self, latency: Duration, now: Instant) -> Duration {
        if now >= self.period_end {
            self.fastest = [None, self.fastest[0]];
            self.period_end = now.plus(MEMORY);
        }
        let current = self.fastest[0].map_or(latency, |fastest| fastest.min(latency));
        self.fastest[0] = Some(current);
        self.fastest[1].map_or(current, |previous| previous.min(current))
    }

    fn count_writers(&mut self, now: Instant) -> usize {
        self.last_writes.retain(|_, at| now.since(*at) < MEMORY);
        self.last_writes.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const BATCH_BYTES: usize = 512 << 10;

    /// Saturates a link for a minute. Returns the longest latency after the first second, and the
    /// share of the link's capacity that was used.
    fn saturate(bytes_per_s: u32, round_trip: Duration) -> (Duration, f64) {
        let transmission = Duration::from_secs(BATCH_BYTES as u64) / bytes_per_s;
        let mut state = State::new(1 << 20);
        let mut queue = VecDeque::new();
        let mut now = Instant::default();
        let mut link_free_at = now;
        let mut longest = Duration::ZERO;
        let mut busy = Duration::ZERO;

        while now.0.as_secs() < 60 {
            state.last_writes = [(GroupId(1), now), (GroupId(2), now)].into();
            while let Ok(id) = state.start(BATCH_BYTES, now) {
                link_free_at = link_free_at.max(now).plus(transmission);
                queue.push_back((id, now, link_free_at.plus(round_trip)));
            }

            let (id, began, committed) = queue.pop_front().unwrap();
            now = committed;
            state.on_committed(id, now);
            state.in_flight.remove(&id);
            busy += transmission;
            if now.0.as_secs() >= 1 {
                longest = longest.max(now.since(began));
            }
        }
        (longest, busy.div_duration_f64(now.0))
    }

    #[test]
    fn a_link_is_used_fully_with_a_short_queue() {
        for (bytes_per_s, round_trip_ms, latency_ms_max) in
            [(6 << 20, 2, 350), (60 << 20, 5, 120), (500 << 20, 10, 120)]
        {
            let (longest, used) = saturate(bytes_per_s, Duration::from_millis(round_trip_ms));
            assert!(longest.as_millis() <= latency_ms_max, "{longest:?}");
            assert!(used > 0.9, "{used}");
        }
    }

    #[test]
    fn neither_a_single_volume_nor_a_stalled_write_blocks_the_window() {
        let mut state = State::new(BATCH_BYTES);
        let now = Instant::default();
        state.last_writes.insert(GroupId(1), now);
        assert!((0..8).all(|_| state.start(BATCH_BYTES, now).is_ok()));

        state.last_writes.insert(GroupId(2), now);
        assert_eq!(state.start(BATCH_BYTES, now), Err(STALL));
        assert!(state.start(BATCH_BYTES, now.plus(STALL)).is_ok());
    }
}
