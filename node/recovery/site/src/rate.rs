//! Topics get what the keys leave of `site.copy_bytes_per_s`. A failover has no limit.

use crate::Context;
use base::sync::lock;
use std::time::Duration;

/// The requests for records together are as long as so many batches of keys.
const READ_BATCHES: u64 = 3;

impl Context {
    /// Counts bytes that were read from the primary.
    pub(crate) fn count_bytes(&self, bytes: u64) {
        if let Some(rate) = self.rate() {
            let mut until = lock(&self.rate_used_until);
            let span = Duration::from_micros(bytes.saturating_mul(1_000_000) / rate);
            *until = (*until).max(self.env.clock.now()).plus(span);
        }
    }

    /// Waits until the rate allows another read. Returns its size, bytes.
    pub(crate) async fn wait_for_rate(&self) -> u64 {
        let until = *lock(&self.rate_used_until);
        self.env.clock.sleep_until(until).await;
        let bytes = self.batch_bytes_max.saturating_mul(READ_BATCHES);
        bytes.min(self.rate().unwrap_or(u64::MAX) / 2)
    }

    pub(crate) fn rate(&self) -> Option<u64> {
        self.copy_bytes_per_s
            .filter(|_| self.site.promotion.is_none())
    }
}
