//! The part of the last replica in [`Command::TopicRebuild`]. As soon as it leads, `moves` reports
//! the new voters and adds replicas as usual.

use crate::shared::Shared;
use base::error::Error;
use base::types::NodeId;
use topics::{Command, RebuildPhase, Streams};

/// Reports the voters of groups that will never have a leader to do so. Otherwise such a partition
/// would seem to have a quorum, and its rebuild would be refused.
pub(crate) async fn report_lost_quorums(shared: &Shared, streams: &Streams) -> Result<(), Error> {
    let me = shared.control.id();
    let is_removed = |node: &NodeId| !streams.brokers.contains_key(node);
    for (&group, partition) in streams.partitions.iter() {
        if partition.rebuild.is_some() || !partition.voters.iter().any(is_removed) {
            continue;
        }
        // A leader reports each change of the voters before it makes the next one. So a change
        // after the last report is the newest, even if this replica lags.
        if let Ok(status) = shared.groups.status(group).await
            && status.has_state
            && status.applied_index >= partition.voters_index
            && status.voters.contains(&me)
            && streams.has_unreported_loss(partition, &status.voters)
        {
            let report = Command::PartitionVoters {
                group,
                term: partition.term,
                index: status.applied_index,
                voters: status.voters,
                absent: Vec::new(),
            };
            shared.control.propose("", &report).await?;
        }
    }
    Ok(())
}

/// Takes the next step of each rebuild from this node's replicas. Returns whether there are any.
pub(crate) async fn advance(shared: &Shared, streams: &Streams) -> Result<bool, Error> {
    let (node, mut is_rebuilding) = (shared.control.id(), false);
    for (&group, partition) in streams.partitions.iter() {
        let Some(phase) = partition
            .rebuild
            .filter(|_| streams.last_replica(partition) == Some(node))
        else {
            continue;
        };
        is_rebuilding = true;
        let is_broker = |node| streams.brokers.contains_key(&node);
        let status = shared.groups.status(group).await;
        let Some(status) = status
            .ok()
            .filter(|status| status.has_state && status.applied_index.0 > 0)
        else {
            continue;
        };
        match phase {
            // A voter that is not reported yet can give the group a quorum after all.
            RebuildPhase::Requested if !is_broker(status.leader) => {
                let start = Command::PartitionRebuildStart { group, node };
                shared.control.propose("", &start).await?;
            }
            RebuildPhase::Started if !partition.former.iter().copied().any(is_broker) => {
                // Never act on outdated state: the rebuild may be over.
                let view = shared.control.current_view().await?;
                if view.streams().partitions.get(&group) == Some(partition) {
                    shared
                        .groups
                        .force_sole_voter(group, partition.term)
                        .await?;
                }
            }
            _ => {}
        }
    }
    Ok(is_rebuilding)
}
