//! Commands about the cuts of this standby. [`stream::cut`] has the rules.

use super::{broker, offsets_group, own_fence};
use crate::{Context, RETRY_PAUSE};
use base::error::Error;
use base::types::GroupId;
use futures::StreamExt;
use state::command::Nothing;
use state::site::SiteStep;
use std::time::Duration;
use stream::ErrorCode;
use stream::cut::{Command, SiteEpoch, Step};
use stream::follow::Position;

/// A forced failover waits so long for a partition of this site. Keys and services must not depend
/// on one that has lost its replicas.
const SETTLE_WAIT_MAX: Duration = Duration::from_secs(30);
const PARALLEL_MAX: usize = 64;

/// Takes all copies back to the last cut, before a forced failover.
pub(crate) async fn settle(context: &Context) {
    if context.site.topics.patterns.is_empty() || context.broker.is_none() {
        return;
    }
    let clock = &context.env.clock;
    while barrier(context).await.is_err() {
        clock.sleep(RETRY_PAUSE).await;
    }
    let (cluster, mut left) = (
        context.handle.cluster(),
        Vec::from_iter(offsets_group(context)),
    );
    for (_, topic) in cluster.followed_topics() {
        left.extend(&topic.partitions);
    }
    let end = clock.now().plus(SETTLE_WAIT_MAX);
    loop {
        let sending = futures::stream::iter(left).map(|group| settle_one(context, group));
        let failed: Vec<_> = sending.buffer_unordered(PARALLEL_MAX).collect().await;
        left = failed.into_iter().flatten().collect();
        if left.is_empty() || clock.now() >= end {
            break;
        }
        clock.sleep(RETRY_PAUSE).await;
    }
    for group in left {
        warn_unsettled(context, group, "it has no leader");
    }
}

/// Returns the group if it must be tried again.
async fn settle_one(context: &Context, group: GroupId) -> Option<GroupId> {
    match send(context, group, Some(Step::Settle(()))).await {
        // It has copied nothing since the last failover, or was removed.
        Ok(_) | Err(ErrorCode::UnknownLeaderEpoch | ErrorCode::UnknownTopicOrPartition) => {}
        Err(ErrorCode::OffsetOutOfRange) => {
            warn_unsettled(
                context,
                group,
                "retention has deleted records past the last consistent cut",
            );
        }
        Err(_) => return Some(group),
    }
    None
}

fn warn_unsettled(context: &Context, group: GroupId, reason: &str) {
    if let Some(partition) = context.handle.cluster().streams.partitions.get(&group) {
        let (number, topic) = (partition.number, &partition.topic);
        tracing::warn!(
            "partition {number} of topic {topic} may have only a part of the last transactions: {reason}"
        );
    }
}

/// Afterwards this manager has applied every cut that was proposed before, and can be committed.
pub(super) async fn barrier(context: &Context) -> Result<(), Error> {
    context.commit(SiteStep::Continue(Nothing {})).await
}

/// No commit of a cut may be on its way: see [`barrier`].
pub(super) async fn send(
    context: &Context,
    group: GroupId,
    step: Option<Step>,
) -> Result<Position, ErrorCode> {
    let (state, site) = (context.site.state, context.handle.site());
    // The numbers begin again in the next role.
    let site = site.filter(|site| site.state.version == state.version);
    let command = Command {
        epoch: SiteEpoch {
            pair: state.pair,
            epoch: state.epoch,
        },
        committed: site
            .ok_or(ErrorCode::NotLeaderOrFollower)?
            .topics
            .copies
            .cut,
        step,
    };
    let broker = broker(context).map_err(|_| ErrorCode::LeaderNotAvailable)?;
    broker.change_copy(group, own_fence(context), command).await
}
