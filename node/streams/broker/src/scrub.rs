//! The scrubber: reads all segments of this node in the background, and compares them with their
//! checksums. Consumers read only recent records, and only from leaders. Without the scrubber,
//! corruption could stay unknown until the other replicas are lost.

use crate::local::lock;
use crate::shared::Shared;
use base::types::GroupId;
use rt::IoThread;
use std::sync::Arc;
use std::time::Duration;
use stream_log::Error;

/// Bytes of one read. The partition accepts no records meanwhile.
const PIECE_BYTES: u64 = 256 << 10;
/// A read counts as at least this many bytes: the disk must seek.
const READ_BYTES_MIN: u64 = 64 << 10;

/// Runs as long as the broker.
pub(crate) async fn run(shared: Arc<Shared>, thread: IoThread) {
    loop {
        shared.clock.sleep(shared.knobs.stream_scrub_pause).await;
        let groups: Vec<GroupId> = lock(&shared.locals).keys().copied().collect();
        for group in groups {
            while step(&shared, &thread, group).await.is_some() {}
        }
    }
}

/// Reads a piece of a partition, and waits for the budget. None if nothing is left to read.
async fn step(shared: &Shared, thread: &IoThread, group: GroupId) -> Option<()> {
    let local = shared.local(group)?;
    let job = move || lock(&local.log).as_mut().map(|log| log.scrub(PIECE_BYTES));
    let bytes = match thread.run(job).await.ok()?? {
        Ok(scrubbed) if scrubbed.is_done => return None,
        Ok(scrubbed) => {
            shared.metrics.stream_scrubbed.increment(scrubbed.bytes);
            scrubbed.bytes
        }
        Err(error @ Error::Full(_)) => {
            tracing::warn!(%group, %error, "the scrubber skipped a segment");
            PIECE_BYTES
        }
        Err(error) => {
            shared.report_corruption(group, &error).await;
            PIECE_BYTES
        }
    };
    let per_s = shared.knobs.stream_scrub_bytes_per_s.max(1);
    let pause = Duration::from_micros(bytes.max(READ_BYTES_MIN) * 1_000_000 / per_s);
    shared.clock.sleep(pause).await;
    Some(())
}
