//! Decides when the history of keys is compacted: by age and by size. Pure.
//!
//! Ages are measured on this manager's monotonic clock, from the moment when it saw a revision. So
//! a wrong wall clock destroys no history, and a restart only lets history live longer.

use base::knobs::Knobs;
use base::types::{Index, Revision};
use rt::Instant;
use std::collections::VecDeque;

/// History is compacted in steps of this fraction of its age, or of its revisions.
const STEPS: u32 = 16;

/// The history in the applied state.
#[derive(Clone, Copy, Default)]
pub(crate) struct History {
    /// Earlier revisions cannot be read.
    pub compacted: Revision,
    /// The first revision that can be watched.
    pub from: Revision,
    /// Size of the replaced and deleted versions, without those that namespaces compact themselves.
    pub bytes: u64,
    /// Whether some compacted history is still stored.
    pub has_compacted: bool,
    /// Whether the last removal of it has ended at its limit.
    pub is_sweeping: bool,
}

#[derive(Default)]
pub(super) struct Retention {
    pub(super) history: History,
    /// The entry of the last compaction that this node has proposed in its term.
    pub(super) proposed: Index,
    /// Revisions with the time at which they were the latest, oldest first.
    samples: VecDeque<(Instant, Revision)>,
    /// The newest revision that is known to have reached the age.
    aged: Revision,
}

impl Retention {
    /// Every manager calls this regularly: it may be the next leader.
    pub(super) fn observe(&mut self, latest: Revision, now: Instant, knobs: &Knobs) {
        // A standby has replaced its keys with those of a lower revision.
        if self.samples.back().is_some_and(|(_, seen)| *seen > latest) {
            self.samples.clear();
            self.aged = Revision(0);
        }
        while let Some((at, revision)) = self.samples.front()
            && now.since(*at) >= knobs.history_age
        {
            self.aged = *revision;
            self.samples.pop_front();
        }
        let interval = knobs.history_age / STEPS;
        if self
            .samples
            .back()
            .is_none_or(|(at, _)| now.since(*at) >= interval)
        {
            self.samples.push_back((now, latest));
        }
        assert!(self.aged <= latest, "no future revision has aged");
    }

    /// The revision to compact now. The compacted one only continues the removal.
    pub(super) fn due(&self, latest: Revision, knobs: &Knobs) -> Option<Revision> {
        let History {
            compacted, bytes, ..
        } = self.history;
        let is_too_large = bytes > knobs.history_bytes;
        if self.history.is_sweeping || is_too_large && self.history.has_compacted {
            return Some(compacted);
        }
        let step = latest.0.saturating_sub(compacted.0).div_ceil(STEPS.into());
        let by_size = Revision(compacted.0 + if is_too_large { step } else { 0 });
        Some(by_size.max(self.aged)).filter(|revision| *revision > compacted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn history_is_compacted_soon_after_its_age_and_never_before() {
        let knobs = Knobs {
            history_age: Duration::from_secs(160),
            ..Knobs::default()
        };
        let mut retention = Retention::default();
        for second in 0..1_000 {
            let latest = Revision(second);
            retention.observe(latest, Instant(Duration::from_secs(second)), &knobs);
            if let Some(revision) = retention.due(latest, &knobs) {
                assert!(second - revision.0 >= 160);
                retention.history.compacted = revision;
            }
            assert!(second - retention.history.compacted.0 < 170);
        }
    }

    #[test]
    fn large_history_is_compacted_in_steps_and_each_is_removed_first() {
        let (knobs, mut retention) = (Knobs::default(), Retention::default());
        retention.history.compacted = Revision(40);
        retention.history.bytes = knobs.history_bytes;
        assert_eq!(retention.due(Revision(200), &knobs), None);
        retention.history.bytes += 1;
        assert_eq!(retention.due(Revision(200), &knobs), Some(Revision(50)));
        retention.history.has_compacted = true;
        assert_eq!(retention.due(Revision(200), &knobs), Some(Revision(40)));
    }
}
