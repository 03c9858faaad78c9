//! The scrubber: reads all segments of this node in the background, and compares them with their
//! checksums. Consumers read only recent records, and only from leaders. Without the scrubber,
//! damage could stay unknown until the other replicas are lost.

use crate::local::{LocalPartition, lock};
use crate::shared::Shared;
use base::knobs::Knobs;
use base::types::GroupId;
use rt::IoThread;
use std::sync::Arc;
use std::time::Duration;
use stream_log::Error;
use telemetry::Metrics;

/// Bytes of one read. The partition accepts no records meanwhile.
const PIECE_BYTES: u64 = 256 << 10;
/// A read counts as at least this many bytes: the disk must seek.
const READ_BYTES_MIN: u64 = 64 << 10;

pub(crate) struct Scrubber {
    pub(crate) shared: Arc<Shared>,
    pub(crate) thread: IoThread,
    pub(crate) metrics: Metrics,
    pub(crate) knobs: Knobs,
}

impl Scrubber {
    /// Runs as long as the broker.
    pub(crate) async fn run(self) {
        loop {
            self.shared.clock.sleep(self.knobs.stream_scrub_pause).await;
            let groups: Vec<GroupId> = lock(&self.shared.locals).keys().copied().collect();
            for group in groups {
                while self.step(group).await.is_some() {}
            }
        }
    }

    /// Reads a piece of a partition, and waits for the budget. None if nothing is left to read.
    async fn step(&self, group: GroupId) -> Option<()> {
        let local: Arc<LocalPartition> = lock(&self.shared.locals).get(&group).cloned()?;
        let job = move || lock(&local.log).as_mut().map(|log| log.scrub(PIECE_BYTES));
        let bytes = match self.thread.run(job).await.ok()?? {
            Ok(scrubbed) if scrubbed.is_done => return None,
            Ok(scrubbed) => {
                self.metrics.stream_scrubbed.increment(scrubbed.bytes);
                scrubbed.bytes
            }
            Err(error @ Error::Full(_)) => {
                tracing::warn!(%group, %error, "the scrubber skips a segment");
                PIECE_BYTES
            }
            Err(error) => {
                self.shared
                    .report_damage(group, &error, &self.metrics)
                    .await;
                PIECE_BYTES
            }
        };
        let per_s = self.knobs.stream_scrub_bytes_per_s.max(1);
        let pause = Duration::from_micros(bytes.max(READ_BYTES_MIN) * 1_000_000 / per_s);
        self.shared.clock.sleep(pause).await;
        Some(())
    }
}
