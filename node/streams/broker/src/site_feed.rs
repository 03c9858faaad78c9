//! Hands out the followed topics to the other site. The broker keeps only the last cut for it.
//! With another leader, that site asks for a new one.

use crate::broker::ClusterBroker;
use crate::command::{Nothing, Op};
use crate::fences;
use crate::local::lock;
use crate::shared::Led;
use base::types::{GroupId, Term};
use bytes::Bytes;
use futures::StreamExt;
use kafka::Broker;
use kafka::broker::{Pending, SiteFeed};
use rt::net::BoxFuture;
use std::sync::Arc;
use stream::ErrorCode;
use stream::cut::{Cut, Point};
use stream::follow::{OffsetsPage, Records};
use stream::isolation::Isolation;
use stream::offsets::{Offsets, TopicPartition};
use stream_log::batch;

/// Partitions whose leadership is confirmed at once.
const PARALLEL_MAX: usize = 32;
const PAGE_BYTES: usize = 256 << 10;

pub(crate) struct LastCut {
    leader: (GroupId, Term),
    cut: Cut,
    /// The committed offsets at the cut, if they need more than one page.
    offsets: Option<Offsets>,
}

impl LastCut {
    pub(crate) fn last_commit(&self) -> u64 {
        self.cut.last_commit.number
    }
}

impl SiteFeed for ClusterBroker {
    fn records<'a>(
        &'a self,
        partitions: &'a [(u64, i64)],
        bytes_max: usize,
        fence: Option<u64>,
        cut: Option<&'a Cut>,
    ) -> BoxFuture<'a, Vec<Result<Records, ErrorCode>>> {
        Box::pin(async move {
            let groups: Vec<_> = partitions.iter().map(|(id, _)| GroupId(*id)).collect();
            let current = futures::stream::iter(groups).map(|group| self.current(group, fence));
            let current: Vec<_> = current.buffered(PARALLEL_MAX).collect().await;
            let (mut results, mut left) = (Vec::new(), bytes_max);
            for (at, led) in current.into_iter().enumerate() {
                let read = match led {
                    Ok(led) => self.read_for_site(&led, partitions[at].1, left, cut).await,
                    Err(code) => Err(code),
                };
                left =
                    left.saturating_sub(read.as_ref().map_or(0, |records| records.batches.len()));
                results.push(read);
            }
            results
        })
    }

    fn offsets(&self, after: Option<String>, fence: Option<u64>) -> Pending<'_, OffsetsPage> {
        Box::pin(async move {
            let led = self.current(self.shared.offsets()?.group, fence).await?;
            if fence.is_some() {
                self.wait_for_commits(&led).await?;
            }
            let view = self.shared.control.view();
            let followed = view.streams().followed_by(view.site());
            let topics = followed.map(|(_, topic)| topic.id).collect();
            let state = lock(&led.local.state);
            let mut last = lock(&self.markers.last_cut);
            if let Some(last) = last
                .as_ref()
                .filter(|last| last.leader == (led.group, led.term))
                && let Some(offsets) = last.offsets.as_ref().filter(|_| after.is_some())
            {
                let cut = Some(last.cut.clone());
                return Ok(OffsetsPage {
                    cut,
                    ..offsets.page(after, topics, PAGE_BYTES)
                });
            }
            let cut = state.transactions.cut(led.group.0);
            let mut page = state.offsets.page(after, topics, PAGE_BYTES);
            page.cut = Some(cut.clone());
            *last = Some(LastCut {
                leader: (led.group, led.term),
                cut,
                offsets: page.last.is_some().then(|| state.offsets.clone()),
            });
            Ok(page)
        })
    }
}

impl ClusterBroker {
    /// A followed partition that this node leads, with everything that was acknowledged so far.
    async fn current(&self, group: GroupId, fence: Option<u64>) -> Result<Led, ErrorCode> {
        if self.shared.control.view().site_of(group).is_none() {
            return Err(ErrorCode::UnknownTopicOrPartition);
        }
        let led = self.shared.led(group)?;
        let fence = fence.map(fences::of_version);
        if fence.is_some() && lock(&led.local.state).partition.fence != fence {
            let op = Op::Fence(Nothing {});
            self.shared.propose_fenced(group, op, fence).await?;
        } else {
            self.confirm(&led, ErrorCode::NotLeaderOrFollower).await?;
        }
        Ok(led)
    }

    async fn wait_for_commits(&self, led: &Led) -> Result<(), ErrorCode> {
        let are_complete = || {
            let state = lock(&led.local.state);
            let mut open = state.transactions.open.values();
            open.all(|transaction| transaction.is_committed != Some(true))
        };
        let waiting = self.markers.wait_until(&self.shared.clock, are_complete);
        waiting
            .await
            .then_some(())
            .ok_or(ErrorCode::ConcurrentTransactions)
    }

    /// With a `bytes_max` of zero, it reads no batch.
    async fn read_for_site(
        &self,
        led: &Led,
        offset: i64,
        bytes_max: usize,
        cut: Option<&Cut>,
    ) -> Result<Records, ErrorCode> {
        let view = self.shared.control.view();
        let partition = view.streams().partitions.get(&led.group);
        let partition = partition.ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let place = TopicPartition {
            topic: partition.topic.clone(),
            partition: partition.number.cast_signed(),
        };
        let (generation, compacted_end, position, point) = {
            let state = lock(&led.local.state);
            let point = cut.and_then(|cut| state.partition.point_at(cut));
            (
                state.generation,
                state.progress.done.end,
                state.position(),
                point,
            )
        };
        let position = position.ok_or(ErrorCode::NotLeaderOrFollower)?;
        let offset = offset.max(position.start);
        let mut batches = Bytes::new();
        if offset < position.end && bytes_max > 0 {
            let reading = self.read(&place, offset, bytes_max, Isolation::ReadUncommitted);
            batches = reading.await?.batches;
        }
        let next = batch::before(&batches, i64::MAX).map_or(offset, |(_, next)| next);
        let mut bytes_left = 0;
        if next < position.end {
            let measuring = self
                .reads
                .with_log(&place, move |log| Ok(log.bytes() - log.bytes_before(next)));
            bytes_left = measuring.await?;
        }
        let is_same = Arc::ptr_eq(&led.local, &self.shared.find(&place)?.local);
        let state = lock(&led.local.state);
        if !is_same || state.generation != generation {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let copy = state.partition.copy.as_ref().filter(|copy| {
            let next = (copy.epoch.pair, copy.epoch.epoch + 1);
            view.site()
                .is_some_and(|site| (site.state.pair, site.state.epoch) == next)
        });
        let fork = copy.filter(|_| offset > position.end).map(|copy| Point {
            start: position.start,
            ..copy.fork.clone()
        });
        Ok(Records {
            point,
            fork,
            batches,
            start: position.start,
            end: position.end,
            compacted_end,
            compaction: state.partition.compaction,
            bytes_left,
        })
    }
}
