//! The operations of a device, on ranges of bytes.

use crate::buffer::Buffer;
use crate::session::Session;
use crate::{Config, Error, Lease, lease, pipeline};
use base::sync::lock;
use block::protocol::{FRAME_BYTES_MAX, READ_BLOCKS_MAX};
use block::{BLOCK_BYTES, Change, Command};
use bytes::Bytes;
use futures::future::join;
use rt::Env;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

const BLOCK: u64 = BLOCK_BYTES as u64;

/// An attached volume. Calls may run concurrently, and wait without limit for a quorum. Dropping
/// the last clone aborts it.
#[derive(Clone)]
pub struct Device {
    session: Arc<Session>,
    /// Held while a part of a block is replaced, which must not undo a write to another part.
    partial_write: Arc<Mutex<()>>,
    _abort: Arc<AbortOnDrop>,
}

struct AbortOnDrop(Arc<Session>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.end(Error::Closed);
    }
}

impl Device {
    /// Fences the previous writer. Returns when its lease is over, and this device has one.
    pub async fn attach(env: &Env, config: Config) -> Result<Device, Error> {
        let batch_bytes = config.limits.batch_bytes;
        assert!(batch_bytes.is_multiple_of(BLOCK_BYTES));
        assert!((BLOCK_BYTES..=FRAME_BYTES_MAX / 4).contains(&batch_bytes));
        let session = Arc::new(Session::attach(env, &config).await?);
        let device = Device {
            session: Arc::clone(&session),
            partial_write: Arc::default(),
            _abort: Arc::new(AbortOnDrop(Arc::clone(&session))),
        };
        env.tasks().detach(async move {
            let work = join(lease::run(&session), pipeline::run(&session));
            // The lease has the reason for the end.
            session.unless_ended(work).await.ok();
        });
        device.grow(config.size_bytes).await?;
        let mut lease = device.lease();
        loop {
            let current = *lease.borrow_and_update();
            match current {
                Lease::Held => return Ok(device),
                Lease::Ended(error) => return Err(error),
                Lease::Expired => lease.changed().await.map_err(|_| Error::Closed)?,
            }
        }
    }

    /// Reflects all writes that have returned, committed or not.
    pub async fn read(&self, offset: u64, len: usize) -> Result<Bytes, Error> {
        let end = self.checked_end(offset, len as u64)?;
        let blocks = self
            .read_blocks(offset / BLOCK..end.div_ceil(BLOCK))
            .await?;
        let skipped = (offset % BLOCK) as usize;
        Ok(blocks.slice(skipped..skipped + len))
    }

    /// Copies `data` for [`Device::write`].
    pub fn copy(&self, data: &[u8]) -> Bytes {
        let pool = &self.session.pool;
        let mut buffer = pool.take(data.len());
        buffer.extend_from_slice(data);
        pool.freeze(buffer)
    }

    /// Returns when the data is buffered. A partial block costs a read.
    pub async fn write(&self, mut offset: u64, mut data: Bytes) -> Result<(), Error> {
        self.checked_end(offset, data.len() as u64)?;
        while !data.is_empty() {
            let (block, skipped) = (offset / BLOCK, (offset % BLOCK) as usize);
            let is_partial = skipped > 0 || data.len() < BLOCK_BYTES;
            let part = data.split_to(if is_partial {
                data.len().min(BLOCK_BYTES - skipped)
            } else {
                (data.len() - data.len() % BLOCK_BYTES).min(self.session.limits.batch_bytes)
            });
            offset += part.len() as u64;
            if is_partial {
                let _turn = self.partial_write.lock().await;
                let mut whole = self.read_blocks(block..block + 1).await?.to_vec();
                whole[skipped..skipped + part.len()].copy_from_slice(&part);
                self.push(Change::write(block, whole.into())).await?;
            } else if is_zero(&part) {
                // Databases fill new log files with zeros, which replicas store as holes anyway.
                let blocks = part.len() as u64 / BLOCK;
                self.push(Change::discard(block, blocks)).await?;
            } else {
                self.push(Change::write(block, part)).await?;
            }
        }
        Ok(())
    }

    /// Like a write of zeros, but frees the space of whole blocks.
    pub async fn discard(&self, offset: u64, len: u64) -> Result<(), Error> {
        let end = self.checked_end(offset, len)?;
        let whole_start = offset.next_multiple_of(BLOCK).min(end);
        let whole_end = (end - end % BLOCK).max(whole_start);
        for (from, to) in [(offset, whole_start), (whole_end, end)] {
            self.write(from, vec![0; (to - from) as usize].into())
                .await?;
        }
        if whole_start < whole_end {
            let blocks = (whole_end - whole_start) / BLOCK;
            self.push(Change::discard(whole_start / BLOCK, blocks))
                .await?;
        }
        Ok(())
    }

    /// Returns when all writes that had returned are on the disks of a majority.
    pub async fn flush(&self) -> Result<(), Error> {
        let session = &self.session;
        let last = lock(&session.buffer).seal();
        session.buffer_changed.notify_one();
        let committed = session.wait_for(move |buffer| buffer.committed() >= last);
        session.unless_ended(committed).await
    }

    /// Flushes, and records that the volume must never be formatted again.
    pub async fn mark_formatted(&self) -> Result<(), Error> {
        self.flush().await?;
        self.execute(Command::Formatted(self.session.attachment))
            .await
    }

    /// Rounds up to whole blocks, and never shrinks the volume.
    pub async fn grow(&self, size_bytes: u64) -> Result<(), Error> {
        if size_bytes <= self.size_bytes() {
            return Ok(());
        }
        self.execute(Command::Grow(size_bytes.div_ceil(BLOCK)))
            .await
    }

    /// Flushes and gives up the lease, so that the next writer need not wait. The tasks that use
    /// the volume must have ended.
    pub async fn detach(&self) -> Result<(), Error> {
        self.flush().await?;
        self.abort();
        let session = &self.session;
        let detach = session.execute(Command::Detach(session.attachment));
        // If this fails, the lease expires by itself.
        session
            .clock
            .timeout(session.limits.lease, detach)
            .await
            .ok();
        Ok(())
    }

    /// Fails all waiting and later calls. Unflushed writes may be lost, as in a power cut.
    pub fn abort(&self) {
        self.session.end(Error::Closed);
    }

    pub fn lease(&self) -> watch::Receiver<Lease> {
        self.session.lease()
    }

    pub fn size_bytes(&self) -> u64 {
        self.session.size_bytes()
    }

    pub fn is_formatted(&self) -> bool {
        self.session.is_formatted()
    }

    pub fn epoch(&self) -> u64 {
        self.session.attachment.epoch
    }

    fn checked_end(&self, offset: u64, len: u64) -> Result<u64, Error> {
        let end = offset.checked_add(len);
        end.filter(|end| *end <= self.size_bytes())
            .ok_or(Error::OutOfRange)
    }

    async fn execute(&self, command: Command) -> Result<(), Error> {
        self.session
            .unless_ended(self.session.execute(command))
            .await?
    }

    async fn push(&self, change: Change) -> Result<(), Error> {
        let session = &*self.session;
        let pushed = session.wait_for(move |buffer| {
            let progress = |buffer: &Buffer| (buffer.last_sealed(), buffer.is_lingering());
            let before = progress(buffer);
            let is_pushed = buffer.push(&change);
            // Most writes only join the open batch, which is no news for the pipeline.
            if progress(buffer) != before {
                session.buffer_changed.notify_one();
            }
            is_pushed
        });
        session.unless_ended(pushed).await
    }

    async fn read_blocks(&self, mut range: Range<u64>) -> Result<Bytes, Error> {
        let mut parts = Vec::new();
        let mut step = READ_BLOCKS_MAX;
        while !range.is_empty() {
            let end = range.end.min(range.start + step);
            let reading = self.read_part(range.start..end);
            match self.session.unless_ended(reading).await? {
                Ok(part) => {
                    parts.push(part);
                    range.start = end;
                }
                // Each replica may lack a different block.
                Err(Error::Corrupt) if end - range.start > 1 => step = 1,
                Err(error) => return Err(error),
            }
        }

        Ok(match &parts[..] {
            [whole] => whole.clone(),
            parts => parts.concat().into(),
        })
    }

    async fn read_part(&self, range: Range<u64>) -> Result<Bytes, Error> {
        let overlay = lock(&self.session.buffer).overlay(range.clone());
        let mut data = if overlay.covers_all() {
            vec![0; (range.end - range.start) as usize * BLOCK_BYTES]
        } else {
            let output = self.session.read(overlay.committed, range).await?;
            if overlay.is_empty() {
                return Ok(output.data);
            }
            output.data.to_vec()
        };
        overlay.apply(&mut data);
        Ok(data.into())
    }
}

fn is_zero(blocks: &[u8]) -> bool {
    const ZEROS: &[u8] = &[0; BLOCK_BYTES];
    blocks.chunks(BLOCK_BYTES).all(|block| block == ZEROS)
}
