//! Whether an applier has stalled: its disk hangs, or a shortage does not end. The log may be on
//! another disk, so Raft notices nothing, and a leader would commit entries and answer nobody.
//!
//! Such a leader transfers its leadership. Two rules keep it in place if all members are slow. A
//! member whose own applier is slow ignores the request to take over. And a member that has
//! recently completed a slow batch waits longer for the next one.
//!
//! A broker serves a partition only after its node has applied the new leadership in the control
//! group. So the pace of that applier also counts for taking over a partition. A node that has no
//! contact with the leader of the control group, or cannot call it, applies nothing either, and
//! counts as slow.

use raft::eraftpb::{Message, MessageType};
use rt::Instant;
use std::time::Duration;

/// Why a member whose applier has stalled gives up its leadership.
pub const STALLED: &str = "it cannot apply entries";

/// Time without progress after which an applier has stalled. A legal batch can take a second.
const STALL_MIN: Duration = Duration::from_secs(5);
/// The same after slow batches, at most.
const STALL_MAX: Duration = Duration::from_secs(60);
/// Time without progress after which an applier is slow. Less than [`STALL_MIN`], because followers
/// start a batch later than their leader.
pub const SLOW: Duration = Duration::from_millis(2_500);
/// Time for which a slow batch extends the limit of the following ones.
const SLOW_MEMORY: Duration = Duration::from_secs(60);
/// Time within which the control group usually applies the new leadership of a partition.
pub const LEADER_ANNOUNCEMENT_TIME: Duration = Duration::from_secs(5);

/// How an applier progresses, from good to bad.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ApplyProgress {
    #[default]
    Normal,
    /// The member must not take over leadership.
    Slow,
    /// The member must give up its leadership.
    Stalled,
}

impl ApplyProgress {
    /// Whether Raft receives `message`. A leader whose target does not take over tries another one.
    pub fn accepts_message(self, message: &Message) -> bool {
        self == ApplyProgress::Normal || message.get_msg_type() != MessageType::MsgTimeoutNow
    }
}

/// Measures for how long an applier has made no progress.
#[derive(Debug, Default)]
pub(crate) struct StallTimer {
    /// The first attempt of the current batch.
    since: Option<Instant>,
    /// The end of the last slow batch, and the limit that follows from the recent ones.
    extended: Option<(Instant, Duration)>,
}

impl StallTimer {
    /// A batch starts, or is repeated after a shortage.
    pub(crate) fn start(&mut self, now: Instant) {
        self.since.get_or_insert(now);
    }

    /// The batch is applied.
    pub(crate) fn complete(&mut self, now: Instant) {
        let Some(since) = self.since.take() else {
            return;
        };
        let took = now.since(since);
        if took >= SLOW {
            let limit = (took * 2).clamp(self.limit(since), STALL_MAX);
            self.extended = Some((now, limit));
        }
    }

    /// The current batch does not count.
    pub(crate) fn cancel(&mut self) {
        self.since = None;
    }

    pub(crate) fn pace(&self, now: Instant) -> ApplyProgress {
        match self.since {
            Some(since) if now.since(since) >= self.limit(since) => ApplyProgress::Stalled,
            Some(since) if now.since(since) >= SLOW => ApplyProgress::Slow,
            _ => ApplyProgress::Normal,
        }
    }

    /// The start of the current batch, if it has stalled.
    pub(crate) fn stalled_since(&self, now: Instant) -> Option<Instant> {
        self.since
            .filter(|_| self.pace(now) == ApplyProgress::Stalled)
    }

    /// The time after which a batch that started at `since` has stalled.
    fn limit(&self, since: Instant) -> Duration {
        match self.extended {
            Some((at, limit)) if since.since(at) < SLOW_MEMORY => limit,
            _ => STALL_MIN,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(Duration::from_secs(seconds))
    }

    #[test]
    fn a_batch_that_is_repeated_counts_from_its_first_attempt() {
        let mut timer = StallTimer::default();
        timer.start(at(10));
        timer.start(at(12));
        let paces = [12, 13, 15].map(|now| timer.pace(at(now)));
        assert_eq!(
            paces,
            [
                ApplyProgress::Normal,
                ApplyProgress::Slow,
                ApplyProgress::Stalled
            ]
        );
        timer.complete(at(15));
        assert_eq!(timer.pace(at(1_000)), ApplyProgress::Normal);
    }

    #[test]
    fn a_store_that_is_always_slow_stalls_only_once() {
        let mut timer = StallTimer::default();
        for (start, end, pace) in [
            (0, 8, ApplyProgress::Stalled),
            (8, 11, ApplyProgress::Slow),
            (11, 23, ApplyProgress::Slow),
            (100, 1_000, ApplyProgress::Stalled), // The slow batches are too long ago.
            (1_000, 1_060, ApplyProgress::Stalled),
        ] {
            timer.start(at(start));
            assert_eq!(timer.pace(at(end)), pace, "from {start} to {end}");
            timer.complete(at(end));
        }
    }
}
