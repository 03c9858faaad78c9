//! Copies records: one request to each manager of the primary that leads partitions, and one
//! command for each partition that has changed.

use super::offsets::Reading;
use super::{Followed, TIMEOUT_MAX, broker, commit, cuts, own_fence};
use crate::Context;
use crate::peer::{Peer, conflict};
use api_types::Call;
use api_types::operations::ReadSiteRecords;
use api_types::site_topics::{
    SiteOffset, SitePartition, SiteRecords, SiteRecordsRequest, decode_data,
};
use base::error::Error;
use base::types::{GroupId, NodeId};
use cluster_types::site_topics::{TopicChange, TopicCopy};
use futures::StreamExt;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use stream::ErrorCode;
use stream::compaction::Compaction;
use stream::cut::{BeginCopy, Point, Step};
use stream::follow::Records;
use stream::isolation::Serial;

/// Partitions of this site that get a command at once.
const PARALLEL_MAX: usize = 16;

/// A partition of the primary, and its copy.
#[derive(Clone)]
pub(super) struct Link {
    topic: String,
    number: usize,
    primary: SitePartition,
    own: GroupId,
    /// False during the first copy of its topic.
    is_in_cut: bool,
}

#[derive(Default)]
pub(super) struct Partitions<'a> {
    /// By the group of the copy.
    known: BTreeMap<GroupId, Progress>,
    /// One for each leader on the primary.
    peers: BTreeMap<NodeId, Peer<'a>>,
    /// Selects the partition that gets the bytes of a request first.
    turn: usize,
    /// The last commit of the cut to which the targets belong.
    aim: Option<Serial>,
}

/// What is known of a copy.
#[derive(Clone, Debug, Default)]
struct Progress {
    /// None while it may have records that the primary lacks.
    end: Option<i64>,
    /// The start and the compaction that it was told last.
    bounds: (i64, Compaction),
    /// Its point in the next cut, and a time before which that has everything.
    target: Option<(Point, u64)>,
    /// Whether the primary has no point for that cut any more.
    has_missed_cut: bool,
    /// The point that it was told last, and with how many cuts in a row.
    prepared: Option<(Point, u8)>,
    /// The batches that it has got were compacted at most this far.
    compacted_max: i64,
    lag_records: u64,
    lag_bytes: u64,
}

impl Link {
    pub(super) fn all_of(topic: &Followed) -> Vec<Link> {
        let own = topic.own.iter().flat_map(|own| &own.partitions);
        let pairs = topic.primary.partitions.iter().zip(own).enumerate();
        let links = pairs.map(|(number, (primary, own))| Link {
            topic: topic.name.to_owned(),
            number,
            primary: *primary,
            own: *own,
            is_in_cut: topic.copy.synced_ms.is_some(),
        });
        links.collect()
    }

    fn begin(&self, fork: Option<Point>) -> Step {
        let is_in_cut = self.is_in_cut;
        Step::Begin(BeginCopy { fork, is_in_cut })
    }

    fn error(&self, reason: &str) -> Error {
        let Link { topic, number, .. } = self;
        conflict(format!("partition {number} of topic {topic}: {reason}"))
    }

    fn refused(&self, code: ErrorCode) -> Error {
        self.error(&match code {
            ErrorCode::KafkaStorageError => "the storage of its copy is full or has failed".into(),
            ErrorCode::CorruptMessage => {
                "its records do not continue the copy: remove the topic on this site".into()
            }
            code => format!("its copy accepts no records ({code:?}): see `cluster health`"),
        })
    }
}

impl Progress {
    /// The primary has answered with `point` for a cut that was read at `time_ms`. Under load the
    /// copy may never have the newest point, so it keeps its target until it has a later one.
    fn aim(&mut self, point: Option<Point>, time_ms: u64) {
        let is_better = |point: &Point| self.target.is_none() || Some(point.end) <= self.end;
        if let Some(point) = point.filter(is_better) {
            self.target = Some((point, time_ms));
        }
        self.has_missed_cut = self.target.is_none();
    }

    fn reached(&self) -> Option<&Point> {
        let (point, _) = self.target.as_ref()?;
        (Some(point.end) <= self.end).then_some(point)
    }
}

impl<'a> Partitions<'a> {
    /// Whether the last read of a partition has left records.
    pub(super) fn is_behind(&self) -> bool {
        self.known.values().any(|progress| progress.lag_records > 0)
    }

    pub(super) fn has_missed_cut(&self) -> bool {
        self.known.values().any(|progress| progress.has_missed_cut)
    }

    /// The next reads are for this cut. Without new commits, the earlier points belong to it, too.
    pub(super) fn aim_at(&mut self, read: &Reading) {
        let aim = Some(read.cut.last_commit);
        for progress in self.known.values_mut() {
            progress.has_missed_cut = false;
            // A planned failover must not limit offsets to an earlier point.
            progress
                .target
                .take_if(|_| self.aim != aim || read.fence.is_some());
        }
        self.aim = aim;
    }

    /// The ends of copies, at least.
    pub(super) fn ends(&self, groups: &[GroupId]) -> Vec<i64> {
        let end = |group| self.known.get(group)?.end;
        groups.iter().map(|group| end(group).unwrap_or(0)).collect()
    }

    /// Their ends in the next cut, if all have reached it.
    pub(super) fn cut_ends(&self, groups: &[GroupId]) -> Option<Vec<i64>> {
        let end = |group| Some(self.known.get(group)?.reached()?.end);
        groups.iter().map(end).collect()
    }

    pub(super) fn update_lag(&self, copy: &mut TopicCopy, groups: &[GroupId]) {
        (copy.lag_records, copy.lag_bytes) = (0, 0);
        for progress in groups.iter().filter_map(|group| self.known.get(group)) {
            copy.lag_records = copy.lag_records.saturating_add(progress.lag_records);
            copy.lag_bytes = copy.lag_bytes.saturating_add(progress.lag_bytes);
        }
    }

    /// Moves the targets of a topic's partitions, which all have reached them, to `copy`.
    pub(super) fn advance(&mut self, copy: &mut TopicCopy, groups: &[GroupId], listed_ms: u64) {
        let take = |group| self.known.get_mut(group)?.target.take();
        let targets: Vec<_> = groups.iter().filter_map(take).collect();
        assert_eq!(targets.len(), groups.len());
        let times = targets.iter().map(|(_, time_ms)| *time_ms);
        copy.synced_ms = copy.synced_ms.max(Some(times.fold(listed_ms, u64::min)));
        copy.offsets = targets.iter().map(|(point, _)| point.stable()).collect();
    }

    /// Tells copies their points in the next cut. The second command with the same point lets a
    /// copy forget the one before; further ones are left out.
    pub(super) async fn prepare(&mut self, context: &Context, links: &[Link]) -> Result<(), Error> {
        let mut sending = Vec::new();
        for link in links {
            let progress = self.known.entry(link.own).or_default();
            let point = progress
                .reached()
                .expect("the caller has checked it")
                .clone();
            let same = progress
                .prepared
                .as_ref()
                .filter(|(last, _)| *last == point);
            let count = same.map_or(0, |(_, count)| *count);
            if count < 2 {
                // The earlier point may have held back its bounds.
                (progress.prepared, progress.bounds) = Default::default();
                sending.push(async move {
                    let step = Some(Step::Prepare(point.clone()));
                    let sent = cuts::send(context, link.own, step).await;
                    sent.map_err(|code| link.refused(code))?;
                    Ok::<_, Error>((link.own, (point, count + 1)))
                });
            }
        }
        let sending = futures::stream::iter(sending).buffered(PARALLEL_MAX);
        for sent in sending.collect::<Vec<_>>().await {
            let (group, prepared) = sent?;
            self.known.entry(group).or_default().prepared = Some(prepared);
        }
        Ok(())
    }

    /// Reads each partition once. The failure of one does not hold back the others.
    pub(super) async fn copy(
        &mut self,
        context: &'a Context,
        links: &[Link],
        read: Option<&Reading>,
    ) -> Result<(), Error> {
        let mut result = self.find_positions(context, links).await;
        let mut by_leader: BTreeMap<NodeId, Vec<(Link, Progress)>> = BTreeMap::new();
        for link in links {
            if let Some(progress) = self.known.get(&link.own) {
                let led = by_leader.entry(link.primary.leader).or_default();
                led.push((link.clone(), progress.clone()));
            }
        }
        self.peers.retain(|id, _| by_leader.contains_key(id));
        let bytes_max = context.wait_for_rate().await / by_leader.len().max(1) as u64;
        self.turn = self.turn.wrapping_add(1);
        for (leader, led) in &mut by_leader {
            let first = self.turn % led.len();
            led.rotate_left(first);
            let peer = self.peers.entry(*leader);
            peer.or_insert_with(|| Peer::new(context, TIMEOUT_MAX));
        }
        let mut requests = Vec::new();
        for ((leader, led), peer) in by_leader.into_iter().zip(self.peers.values_mut()) {
            let offsets = led.iter().map(|(link, progress)| SiteOffset {
                group: link.primary.group,
                offset: progress.end.unwrap_or(i64::MAX),
            });
            let request = SiteRecordsRequest {
                leader: Some(leader),
                partitions: offsets.collect(),
                bytes_max: bytes_max.max(1),
                fence: read.and_then(|read| read.fence),
                cut_base64: read.map(|read| read.cut_base64.clone()),
            };
            requests.push(copy_from(
                context,
                peer,
                request,
                led,
                read.map(|read| read.time_ms),
            ));
        }
        for copied in join_all(requests).await.into_iter().flatten() {
            match copied {
                Ok((group, progress)) => drop(self.known.insert(group, progress)),
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// Asks the copies whose ends are not known.
    async fn find_positions(&mut self, context: &Context, links: &[Link]) -> Result<(), Error> {
        let groups = BTreeSet::from_iter(links.iter().map(|link| link.own));
        self.known.retain(|group, _| groups.contains(group));
        let mut asking = Vec::new();
        for link in links {
            if !self.known.contains_key(&link.own) {
                asking.push(find_position(context, link));
            }
        }
        let asking = futures::stream::iter(asking).buffered(PARALLEL_MAX);
        let mut result = Ok(());
        for found in asking.collect::<Vec<_>>().await {
            match found {
                Ok((group, progress)) => drop(self.known.insert(group, progress)),
                Err(error) => result = Err(error),
            }
        }
        result
    }
}

async fn find_position(context: &Context, link: &Link) -> Result<(GroupId, Progress), Error> {
    let end = match cuts::send(context, link.own, Some(link.begin(None))).await {
        Ok(position) => Some(position.end),
        Err(ErrorCode::UnknownLeaderEpoch) => None,
        Err(code) => return Err(link.refused(code)),
    };
    let progress = Progress {
        end,
        ..Progress::default()
    };
    Ok((link.own, progress))
}

/// Reads the partitions `led` from their leader, and writes their copies.
async fn copy_from(
    context: &Context,
    peer: &mut Peer<'_>,
    request: SiteRecordsRequest,
    led: Vec<(Link, Progress)>,
    cut_ms: Option<u64>,
) -> Vec<Result<(GroupId, Progress), Error>> {
    let answer = peer
        .call(Call::<ReadSiteRecords>::new().body(&request))
        .await;
    let read = answer.and_then(|answer| {
        peer.check_primary(&answer.source)?;
        if answer.partitions.len() == led.len() {
            Ok(answer.partitions)
        } else {
            Err(conflict("the primary omitted a partition".to_owned()))
        }
    });
    let read = match read {
        Ok(read) => read,
        Err(error) => return vec![Err(error)],
    };
    let mut writing = Vec::new();
    for ((link, progress), records) in led.into_iter().zip(read) {
        writing.push(write(context, link, progress, records, cut_ms));
    }
    let writing = futures::stream::iter(writing).buffered(PARALLEL_MAX);
    writing.collect().await
}

async fn write(
    context: &Context,
    link: Link,
    mut progress: Progress,
    records: SiteRecords,
    cut_ms: Option<u64>,
) -> Result<(GroupId, Progress), Error> {
    let records = match records {
        SiteRecords::DataBase64(data) => Records::from_bytes(decode_data(data)?),
        SiteRecords::Error(reason) => Err(reason),
    };
    let mut records = records
        .map_err(|why| link.error(&format!("the primary's partition cannot be read: {why}")))?;
    context.count_bytes(records.batches.len() as u64 * 4 / 3);
    let (mut point, primary_end) = (records.point.take(), records.end);
    let from = progress.end;
    let end = match from {
        // Its lost offsets are not replaced yet.
        None if cut_ms.is_none() => return Ok((link.own, progress)),
        None => drop_lost(context, &link, records.fork.unwrap_or_default()).await?,
        Some(end) => {
            if end < records.compaction.end {
                progress.compacted_max = records.compaction.end;
            }
            append(context, &link, &mut progress, end, records).await?
        }
    };
    progress.end = Some(end);
    progress.lag_records = u64::try_from(primary_end - end).unwrap_or(0);
    // Later records may have superseded some before such a point, and the copy never got those.
    let is_compacted = |point: &Point| point.stable() < progress.compacted_max;
    point.take_if(|point| is_compacted(point));
    progress
        .target
        .take_if(|(point, _)| from < Some(point.end) && is_compacted(point));
    if let Some(time_ms) = cut_ms {
        progress.aim(point, time_ms);
    }
    Ok((link.own, progress))
}

/// Takes a partition of a former primary back to `fork`. Returns its end.
async fn drop_lost(context: &Context, link: &Link, fork: Point) -> Result<i64, Error> {
    match cuts::send(context, link.own, Some(link.begin(Some(fork)))).await {
        Ok(position) => Ok(position.end),
        Err(ErrorCode::OffsetOutOfRange) => {
            let reason = "this site has removed, compacted or uploaded records since the failover";
            Err(begin_again(context, link, reason).await)
        }
        Err(code) => Err(link.refused(code)),
    }
}

/// Writes `records` to a copy that ends at `end`. Returns its new end.
async fn append(
    context: &Context,
    link: &Link,
    progress: &mut Progress,
    end: i64,
    records: Records,
) -> Result<i64, Error> {
    if records.end < end {
        return Err(link.error(
            "the primary has lost records that this site has: save them, and remove the topic here",
        ));
    }
    let bounds = (records.start, records.compaction);
    progress.lag_bytes = records.bytes_left;
    if records.batches.is_empty() && bounds == progress.bounds && end >= records.start {
        return Ok(end);
    }
    let writing = broker(context)?.follow(link.own, own_fence(context), Some(end), records);
    match writing.await {
        Ok(position) => {
            progress.bounds = bounds;
            Ok(position.end)
        }
        Err(ErrorCode::OffsetOutOfRange) => {
            Err(begin_again(context, link, "the copy has missed tombstones").await)
        }
        Err(code) => Err(link.refused(code)),
    }
}

/// Removes the copy of a topic. The next round creates it again.
async fn begin_again(context: &Context, link: &Link, reason: &str) -> Error {
    let error = link.error(&format!("{reason}, so the topic is copied again"));
    let cluster = context.handle.cluster();
    if cluster.streams.partitions.contains_key(&link.own) {
        tracing::warn!(%error, "this standby cannot continue a copy");
        // After a failure, the next read leads here again.
        commit(context, TopicChange::Remove(link.topic.clone()))
            .await
            .ok();
    }
    error
}

#[test]
fn a_copy_that_is_always_behind_still_gets_younger() {
    let mut progress = Progress::default();
    let reads = [
        (10, 25, 1),
        (20, 35, 2),
        (30, 45, 3),
        (40, 45, 4),
        (45, 45, 5),
    ];
    let times = reads.map(|(own, end, time_ms)| {
        progress.end = Some(own);
        progress.aim(
            Some(Point {
                end,
                ..Point::default()
            }),
            time_ms,
        );
        progress.reached()?;
        progress.target.take().map(|(_, time_ms)| time_ms)
    });
    assert_eq!(times, [None, None, Some(1), None, Some(5)]);
}
