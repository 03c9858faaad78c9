//! Validates compressed batches on threads of their own: a kilobyte can open to 16 MiB.
//!
//! Each thread opens one batch at a time, and each connection waits for its batch. Batches that
//! open to more than clients usually send get the second thread, and need memory of their owner.
//! So an owner has only a few of them in the queue, and they do not delay the usual ones.

use bytes::Bytes;
use rt::budget::{Account, Purpose};
use rt::{Clock, Env, IoThread};
use std::time::Duration;
use stream_log::records::{DECOMPRESSED_BYTES_MAX, RecordsError};
use stream_log::validation::{Invalid, ValidBatch};

/// By default, clients put at most this much into a batch.
const USUAL_BYTES_MAX: usize = 1 << 20;
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(5);

pub(crate) struct Decompressor {
    clock: Clock,
    usual: IoThread,
    long: IoThread,
}

impl Decompressor {
    pub(crate) fn new(env: &Env) -> Self {
        Decompressor {
            clock: env.clock.clone(),
            usual: env.io_threads.open("kafka-open"),
            long: env.io_threads.open("kafka-open-long"),
        }
    }

    /// None if the owner had no memory in time, or the node is stopping.
    pub(crate) async fn validate(
        &self,
        batch: Bytes,
        owner: &Account,
    ) -> Option<Result<ValidBatch, Invalid>> {
        let shared = batch.clone();
        match self
            .usual
            .run(|| ValidBatch::new(shared, USUAL_BYTES_MAX))
            .await
            .ok()?
        {
            Err(Invalid::Records(RecordsError::TooLong)) => {}
            result => return Some(result),
        }
        // The request holds memory for requests already. A decoder has a copy of its output.
        let memory = owner.reservation(Purpose::Answers);
        let deadline = self.clock.now().plus(MEMORY_WAIT_MAX);
        memory
            .resize(2 * DECOMPRESSED_BYTES_MAX, deadline)
            .await
            .ok()?;
        let job = move || {
            let _memory = memory;
            ValidBatch::new(batch, DECOMPRESSED_BYTES_MAX)
        };
        self.long.run(job).await.ok()
    }
}
