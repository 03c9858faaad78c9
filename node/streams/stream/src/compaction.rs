//! How far a partition is to be compacted, and how far one replica has done that.
//!
//! The leader raises the [`Compaction`] of a partition through its log. Each replica then removes
//! records at its own pace, and records that in its [`Progress`].

use prost::Message;

/// Passes with tombstones that a replica remembers. Then it merges two of them.
const PASSES_MAX: usize = 64;

/// Says which records are removed. Both offsets only rise.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Compaction {
    /// Before this offset, each key keeps only its last record, and aborted records are removed.
    #[prost(int64, tag = "1")]
    pub end: i64,
    /// Before this offset, tombstones and the markers of transactions are removed, too.
    #[prost(int64, tag = "2")]
    pub tombstones_end: i64,
}

/// What the segments of one replica have reached. Not replicated, but saved with them.
#[derive(Clone, PartialEq, Message)]
pub struct Progress {
    #[prost(message, required, tag = "1")]
    pub done: Compaction,
    /// The passes that have left tombstones or markers, oldest first.
    #[prost(message, repeated, tag = "2")]
    passes: Vec<Passed>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Passed {
    #[prost(int64, tag = "1")]
    end: i64,
    /// When the older records of its keys were gone, milliseconds since the Unix epoch.
    #[prost(int64, tag = "2")]
    time_ms: i64,
}

impl Progress {
    /// Records a pass. `has_tombstones` is about the records that it has seen first.
    pub fn record(&mut self, done: Compaction, has_tombstones: bool, time_ms: i64) {
        assert!(self.done.end <= done.end && self.done.tombstones_end <= done.tombstones_end);
        self.done = done;
        self.passes.retain(|pass| pass.end > done.tombstones_end);
        if has_tombstones {
            let end = done.end;
            self.passes.push(Passed { end, time_ms });
        }
        if self.passes.len() > PASSES_MAX {
            // Its tombstones stay as long as those of the next pass.
            let span = |at: &usize| self.passes[at + 1].time_ms - self.passes[at - 1].time_ms;
            let closest = (1..PASSES_MAX).min_by_key(span);
            self.passes.remove(closest.unwrap_or(1));
        }
    }

    /// The offset before which consumers of this replica had `retention_ms` to see the tombstones.
    pub fn expired_end(&mut self, retention_ms: i64, now_ms: i64) -> i64 {
        for pass in &mut self.passes {
            // The clock was set back.
            pass.time_ms = pass.time_ms.min(now_ms);
        }
        let passes = self.passes.iter();
        let expired = passes.take_while(|pass| now_ms - pass.time_ms >= retention_ms);
        expired
            .last()
            .map_or(self.done.tombstones_end, |pass| pass.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn done(end: i64, tombstones_end: i64) -> Compaction {
        Compaction {
            end,
            tombstones_end,
        }
    }

    #[test]
    fn tombstones_expire_after_their_pass() {
        let mut progress = Progress::default();
        progress.record(done(10, 0), true, 1_000);
        progress.record(done(20, 0), false, 1_010);
        progress.record(done(30, 0), true, 1_050);
        let mut expired = |now_ms| progress.expired_end(100, now_ms);
        assert_eq!([1_099, 1_100, 1_150].map(&mut expired), [0, 10, 30]);
        assert_eq!([500, 600].map(&mut expired), [0, 30], "the clock went back");
        progress.record(done(30, 30), false, 600);
        assert_eq!(
            (progress.passes.len(), progress.expired_end(0, 600)),
            (0, 30)
        );
    }

    #[test]
    fn merged_passes_expire_a_little_later_and_never_earlier() {
        let mut progress = Progress::default();
        for now in 1..5_000 {
            let expired = progress.expired_end(1_000, now);
            assert!(expired <= (now - 1_000).max(0) && expired >= now - 1_100);
            progress.record(done(now, expired), true, now);
            assert!(progress.passes.len() <= PASSES_MAX);
        }
    }
}
