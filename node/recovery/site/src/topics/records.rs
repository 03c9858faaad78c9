//! Copies records: one request to each manager of the primary that leads partitions, and one
//! command for each partition that has changed.

use super::{Followed, TIMEOUT_MAX, broker, commit, own_fence};
use crate::Context;
use crate::age::Age;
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
use stream::follow::{Position, Records};

/// Partitions of this site that get a command at once.
const PARALLEL_MAX: usize = 16;

/// A partition of the primary, and its copy.
#[derive(Clone)]
pub(super) struct Link {
    topic: String,
    number: usize,
    primary: SitePartition,
    own: GroupId,
}

#[derive(Default)]
pub(super) struct Partitions<'a> {
    /// By the group of the copy.
    known: BTreeMap<GroupId, Progress>,
    /// One for each leader on the primary.
    peers: BTreeMap<NodeId, Peer<'a>>,
    /// Selects the partition that gets the bytes of a request first.
    turn: usize,
}

/// What is known of a copy.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    position: Position,
    /// The start and the compaction that it was told last.
    bounds: (i64, Compaction),
    age: Age<i64>,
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
        });
        links.collect()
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
    /// The copy is at `position`, after a read at `sent_ms` that has found the primary at `end`.
    fn advance(&mut self, position: Position, end: i64, sent_ms: u64) {
        self.position = position;
        self.lag_records = u64::try_from(end - position.end).unwrap_or(0);
        self.age.advance(position.end, end, sent_ms);
    }
}

impl<'a> Partitions<'a> {
    /// Whether the last read of a partition has left records.
    pub(super) fn is_behind(&self) -> bool {
        self.known.values().any(|progress| progress.lag_records > 0)
    }

    /// The end of a copy, at least.
    pub(super) fn end(&self, group: GroupId) -> Option<i64> {
        self.known.get(&group).map(|progress| progress.position.end)
    }

    /// Adds the progress of a topic's partitions to `copy`. The rest of the topic is at least as
    /// new as `others_ms`.
    pub(super) fn update(&self, copy: &mut TopicCopy, groups: &[GroupId], others_ms: Option<u64>) {
        let known = groups.iter().map(|group| self.known.get(group));
        let Some(known) = known.collect::<Option<Vec<_>>>() else {
            return;
        };
        let times = known.iter().map(|progress| progress.age.synced_ms);
        copy.synced_ms = copy.synced_ms.max(times.fold(others_ms, Option::min));
        copy.offsets = known
            .iter()
            .map(|progress| progress.position.stable)
            .collect();
        let sum = |of: fn(&Progress) -> u64| {
            let values = known.iter().map(|progress| of(progress));
            values.fold(0, u64::saturating_add)
        };
        (copy.lag_records, copy.lag_bytes) = (
            sum(|progress| progress.lag_records),
            sum(|progress| progress.lag_bytes),
        );
    }

    /// Reads each partition once. The failure of one does not hold back the others.
    pub(super) async fn copy(
        &mut self,
        context: &'a Context,
        links: &[Link],
        fence: Option<u64>,
    ) -> Result<(), Error> {
        let mut result = self.find_positions(context, links).await;
        let mut by_leader: BTreeMap<NodeId, Vec<(Link, Progress)>> = BTreeMap::new();
        for link in links {
            if let Some(progress) = self.known.get(&link.own) {
                let led = by_leader.entry(link.primary.leader).or_default();
                led.push((link.clone(), *progress));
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
                offset: progress.position.end,
            });
            let request = SiteRecordsRequest {
                leader: Some(leader),
                partitions: offsets.collect(),
                bytes_max: bytes_max.max(1),
                fence,
            };
            requests.push(copy_from(context, peer, request, led));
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
    let asking = broker(context)?.follow(link.own, own_fence(context), None, Records::default());
    let progress = Progress {
        position: asking.await.map_err(|code| link.refused(code))?,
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
) -> Vec<Result<(GroupId, Progress), Error>> {
    let sent_ms = context.env.clock.wall_ms();
    let answer = peer
        .call(Call::<ReadSiteRecords>::new().body(&request))
        .await;
    let read = answer.and_then(|answer| {
        peer.check_primary(&answer.source)?;
        if answer.partitions.len() == led.len() {
            Ok(answer.partitions)
        } else {
            Err(conflict("the primary has left out a partition".to_owned()))
        }
    });
    let read = match read {
        Ok(read) => read,
        Err(error) => return vec![Err(error)],
    };
    let mut writing = Vec::new();
    for ((link, progress), records) in led.into_iter().zip(read) {
        writing.push(write(context, link, progress, records, sent_ms));
    }
    let writing = futures::stream::iter(writing).buffered(PARALLEL_MAX);
    writing.collect().await
}

async fn write(
    context: &Context,
    link: Link,
    mut progress: Progress,
    records: SiteRecords,
    sent_ms: u64,
) -> Result<(GroupId, Progress), Error> {
    let records = match records {
        SiteRecords::DataBase64(data) => Records::from_bytes(decode_data(data)?),
        SiteRecords::Error(reason) => Err(reason),
    };
    let records =
        records.map_err(|why| link.error(&format!("the primary's cannot be read: {why}")))?;
    context.count_bytes(records.batches.len() as u64 * 4 / 3);
    let (mut position, end) = (progress.position, records.end);
    if end < position.end {
        return Err(link.error(
            "the primary has lost records that this site has: save them, and remove the topic here",
        ));
    }
    let bounds = (records.start, records.compaction);
    progress.lag_bytes = records.bytes_left;
    if !records.batches.is_empty() || bounds != progress.bounds || position.end < records.start {
        let (fence, from) = (own_fence(context), Some(position.end));
        let writing = broker(context)?.follow(link.own, fence, from, records);
        position = match writing.await {
            Err(ErrorCode::OffsetOutOfRange) => return Err(begin_again(context, &link).await),
            written => written.map_err(|code| link.refused(code))?,
        };
        progress.bounds = bounds;
    }
    progress.advance(position, end, sent_ms);
    Ok((link.own, progress))
}

/// Removes the copy of a topic. The next round creates it again.
async fn begin_again(context: &Context, link: &Link) -> Error {
    let error = link.error("the copy has missed tombstones, so the topic is copied again");
    let cluster = context.handle.cluster();
    if cluster.streams.partitions.contains_key(&link.own) {
        tracing::warn!(%error, "this standby is too far behind");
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
    let times = reads.map(|(end, primary_end, sent_ms)| {
        progress.advance(Position { end, stable: end }, primary_end, sent_ms);
        (progress.age.synced_ms, progress.lag_records)
    });
    let expected = [
        (None, 15),
        (None, 15),
        (Some(1), 15),
        (Some(1), 5),
        (Some(5), 0),
    ];
    assert_eq!(times, expected);
}
