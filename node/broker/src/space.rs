//! Refuses records while the disk is nearly full, so that streams leave space for the control
//! group: it stops writing at a lower limit.

use crate::shared::Shared;
use base::knobs::Knobs;
use rt::IoThread;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Records need this much free space, as a multiple of `Knobs::disk_low_bytes`. Entries of other
/// leaders need a little less, so that old records can still be removed.
const LOW_BYTES_FACTOR: u64 = 2;

/// Runs as long as the broker.
pub(crate) async fn run(shared: Arc<Shared>, thread: IoThread, knobs: Knobs) {
    let least = knobs.disk_low_bytes * LOW_BYTES_FACTOR;
    loop {
        let dir = shared.groups.data_dir().to_owned();
        let Ok(space) = thread.run(move || store::disk_space(&dir)).await else {
            return;
        };
        // The cluster learns of each change, so there must not be many.
        let was_full = shared.is_full.load(Ordering::Relaxed);
        let least = if was_full { least + least / 8 } else { least };
        let least = least + shared.groups.reserved_bytes();
        // If the space is not known, the log of the groups reports a full disk.
        let is_full = space.is_ok_and(|space| space.free < least);
        if shared.is_full.swap(is_full, Ordering::Relaxed) != is_full {
            match is_full {
                true => tracing::warn!("the disk is nearly full: this broker refuses records"),
                false => tracing::info!("this broker accepts records again"),
            }
        }
        shared.clock.sleep(knobs.disk_check).await;
    }
}
