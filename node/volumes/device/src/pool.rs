//! Large buffers for reuse.
//!
//! A device process returns large allocations to the kernel, so that an idle volume is small. Each
//! new one then costs a page fault for every block, which is more than the rest of a request.

use base::sync::lock;
use bytes::Bytes;
use std::sync::{Arc, Mutex};

/// Smaller buffers come from the allocator's heap, which reuses them anyway.
const POOLED_BYTES_MIN: usize = 32 << 10;
/// From this size on, the allocator maps a buffer by itself, and unmaps it when it is dropped.
const MAPPED_BYTES_MIN: usize = 128 << 10;
const SPARE_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Default)]
pub(crate) struct Pool {
    spare: Arc<Mutex<Vec<Vec<u8>>>>,
}

/// Returns to its pool when it is dropped.
struct Pooled {
    buffer: Vec<u8>,
    pool: Pool,
}

impl Pool {
    /// An empty buffer with room for `len` bytes.
    pub(crate) fn take(&self, len: usize) -> Vec<u8> {
        if len < POOLED_BYTES_MIN {
            return Vec::with_capacity(len);
        }

        let capacity = len.next_power_of_two().max(MAPPED_BYTES_MIN);
        let mut spare = lock(&self.spare);
        match spare.iter().rposition(|spare| spare.capacity() == capacity) {
            Some(position) => spare.remove(position),
            None => Vec::with_capacity(capacity),
        }
    }

    pub(crate) fn put(&self, mut buffer: Vec<u8>) {
        if buffer.capacity() < MAPPED_BYTES_MIN {
            return;
        }

        let mut spare = lock(&self.spare);
        if spare.iter().map(Vec::capacity).sum::<usize>() < SPARE_BYTES_MAX {
            buffer.clear();
            spare.push(buffer);
        }
    }

    /// The buffer returns when the last reference to its contents is dropped.
    pub(crate) fn freeze(&self, buffer: Vec<u8>) -> Bytes {
        let pool = self.clone();
        Bytes::from_owner(Pooled { buffer, pool })
    }

    /// Frees the spare buffers.
    pub(crate) fn clear(&self) {
        lock(&self.spare).clear();
    }
}

impl AsRef<[u8]> for Pooled {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        self.pool.put(std::mem::take(&mut self.buffer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_reused_only_after_its_last_reference_is_dropped() {
        let pool = Pool::default();
        let mut buffer = pool.take(100_000);
        buffer.resize(100_000, 7);
        let address = buffer.as_ptr();
        let part = pool.freeze(buffer).slice(..10);
        let other = pool.take(100_000);
        assert_ne!(other.as_ptr(), address);

        drop(part);
        let reused = pool.take(90_000);
        assert_eq!((reused.as_ptr(), reused.len()), (address, 0));
    }
}
