//! Reads the records of a partition that this node leads, from its disk or from remote storage.
//!
//! The local start rises in the state first, and then in the log. So a read that the log refuses
//! looks at the state again.

use crate::local::lock;
use crate::remote::{NOT_CONFIGURED, Reader};
use crate::shared::{Led, Shared};
use bytes::Bytes;
use kafka::broker::{OffsetSpec, RemoteInfo};
use rt::IoThread;
use std::ops::Range;
use std::sync::Arc;
use stream::ErrorCode;
use stream::offsets::TopicPartition;
use stream::topics::is_remote;
use stream_log::{StreamLog, batch, records};

/// Bytes of one read while a segment is searched.
const PIECE_BYTES: usize = 256 << 10;

/// Offset and timestamp of a record, if there is one.
type Found = Result<Option<(i64, i64)>, ErrorCode>;

pub(crate) struct Reads {
    pub(crate) shared: Arc<Shared>,
    pub(crate) thread: IoThread,
    /// None if this manager has no remote storage.
    pub(crate) remote: Option<Reader>,
}

impl Reads {
    /// Whole batches from the one that contains `offset`.
    pub(crate) async fn read(
        &self,
        place: &TopicPartition,
        offset: i64,
        bytes_max: usize,
    ) -> Result<Bytes, ErrorCode> {
        let led = self.shared.find(place)?;
        if !only_remote(&led).contains(&offset) {
            let reading = self.with_log(place, move |log| log.read(offset, bytes_max));
            match reading.await {
                Err(ErrorCode::OffsetOutOfRange) if only_remote(&led).contains(&offset) => {}
                read => return read,
            }
        }
        self.reader()?.read(&led, offset, bytes_max).await
    }

    /// The first record that is not older than `time_ms`.
    pub(crate) async fn find_time(&self, place: &TopicPartition, time_ms: i64) -> Found {
        let led = self.shared.find(place)?;
        loop {
            let remote = only_remote(&led);
            if !remote.is_empty() {
                let finding = self
                    .reader()?
                    .find_time(&led, remote.clone(), time_ms, &self.thread);
                if let Some(found) = finding.await? {
                    return Ok(Some(found));
                }
            }
            let found = self.with_log(place, move |log| log.find_time(time_ms));
            let (found, now) = (found.await?, only_remote(&led));
            // Otherwise neither search has seen the records in between.
            if now.is_empty() || now.end == remote.end {
                return Ok(found);
            }
        }
    }

    /// The record with the latest timestamp.
    pub(crate) async fn find_latest(&self, place: &TopicPartition) -> Found {
        let led = self.shared.find(place)?;
        let mut segments = self.with_log(place, |log| Ok(log.latest_times())).await?;
        let start = {
            let partition = &lock(&led.local.state).partition;
            let remote = partition.remote.segments().iter();
            segments
                .extend(remote.map(|segment| (segment.id.base..segment.id.next, segment.max_time)));
            partition.start
        };
        let whole = segments
            .iter()
            .filter(|(offsets, _)| offsets.start >= start);
        let mut latest = whole.map(|(_, time_ms)| *time_ms).max();
        // The latest record of the segment with the start may be a deleted one.
        let cut = segments
            .iter()
            .filter(|(_, time_ms)| Some(*time_ms) > latest);
        let (mut from, end) = (
            start,
            cut.map(|(offsets, _)| offsets.end).max().unwrap_or(start),
        );
        while from < end {
            let batches = match self.read(place, from, PIECE_BYTES).await {
                // The start has moved on. Clients ask again after this error.
                Err(ErrorCode::OffsetOutOfRange) => return Err(ErrorCode::LeaderNotAvailable),
                read => read?,
            };
            from = batch::before(&batches, i64::MAX).map_or(end, |(_, next)| next);
            let reading =
                run_if_awaited(&self.thread, move || records::latest_from(&batches, start));
            latest = latest.max(reading.await.ok_or(ErrorCode::KafkaStorageError)?);
        }
        match latest {
            Some(time_ms) => self.find_time(place, time_ms).await,
            None => Ok(None),
        }
    }

    /// An offset at the border between local and remote records.
    pub(crate) fn find_tier(&self, place: &TopicPartition, at: OffsetSpec) -> Found {
        let (led, is_remote) = (
            self.shared.find(place)?,
            self.describe_remote(place).is_some(),
        );
        let partition = &lock(&led.local.state).partition;
        let end = partition.remote.end(partition.start);
        let offset = match at {
            OffsetSpec::LastRemote => (end > partition.start).then_some(end - 1),
            OffsetSpec::NextUpload => is_remote.then_some(end),
            _ => Some(partition.local_start()),
        };
        Ok(offset.map(|offset| (offset, -1)))
    }

    pub(crate) fn describe_remote(&self, place: &TopicPartition) -> Option<RemoteInfo> {
        let view = self.shared.control.view();
        let topic = view.streams().topics.get(&place.topic);
        topic.filter(|topic| is_remote(&topic.settings))?;
        let (local, leads) = (self.shared.copy_of(place)?, self.shared.find(place).is_ok());
        let partition = &lock(&local.state).partition;
        let problem = match self.remote {
            Some(_) => lock(&local.problems).describe(partition),
            None => Some(format!("its leader has none: {NOT_CONFIGURED}")),
        };
        Some(RemoteInfo {
            bytes: partition.remote.bytes(),
            local_start: partition.local_start(),
            problem: problem.filter(|_| leads),
        })
    }

    fn reader(&self) -> Result<&Reader, ErrorCode> {
        self.remote.as_ref().ok_or(ErrorCode::ReplicaNotAvailable)
    }

    /// Runs a job with the local records of a partition on the thread for reads.
    pub(crate) async fn with_log<T: Send + 'static>(
        &self,
        place: &TopicPartition,
        job: impl FnOnce(&mut StreamLog) -> Result<T, stream_log::Error> + Send + 'static,
    ) -> Result<T, ErrorCode> {
        let Led { group, local, .. } = self.shared.find(place)?;
        let job = move || lock(&local.log).as_mut().map(job);
        let result = run_if_awaited(&self.thread, job).await;
        let result = result.flatten().ok_or(ErrorCode::KafkaStorageError)?;
        match result {
            Ok(result) => return Ok(result),
            Err(stream_log::Error::OutOfRange { .. }) => return Err(ErrorCode::OffsetOutOfRange),
            Err(error @ stream_log::Error::Full(_)) => {
                let TopicPartition { topic, partition } = place;
                tracing::error!("reading partition {partition} of topic {topic}: {error}");
            }
            Err(error) => self.shared.report_corruption(group, &error).await,
        }
        Err(ErrorCode::KafkaStorageError)
    }
}

/// Runs `job`, unless this future is dropped before its turn: behind a stalled disk, each client
/// that reconnects leaves one more read. None if the thread has closed.
async fn run_if_awaited<T: Send + 'static>(
    thread: &IoThread,
    job: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let awaited = Arc::new(());
    let caller = Arc::downgrade(&awaited);
    let result = thread.run(move || (caller.strong_count() > 0).then(job));
    result.await.ok().flatten()
}

/// The offsets that no replica has any more.
fn only_remote(led: &Led) -> Range<i64> {
    let partition = &lock(&led.local.state).partition;
    partition.start..partition.local_start()
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::sync::mpsc::sync_channel;

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn a_read_that_nobody_awaits_is_skipped() {
        let thread = rt::real::env("n1").unwrap().io_threads.open("read");
        let (resume, paused) = sync_channel::<()>(1);
        drop(thread.run(move || paused.recv()));
        let (ran, runs) = sync_channel(1);
        let cancelled = run_if_awaited(&thread, move || ran.send(()));
        assert!(cancelled.now_or_never().is_none());
        drop(resume);
        assert_eq!(run_if_awaited(&thread, || 7).await, Some(7));
        assert!(runs.try_recv().is_err());
    }
}
