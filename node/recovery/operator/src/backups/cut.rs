//! Takes a cut through the partitions of a cluster: their ends, such that each transaction is
//! committed in all of its partitions or in none.

use super::topics::definition;
use crate::local;
use api_types::Call;
use api_types::backup::{BackupPartition, BackupTopics, CutAnswer, CutRequest, CutStep};
use api_types::operations::{CutTopics, ListBackupTopics};
use backup::records::{Cut, CutPartition};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::{Error, Remote, decode};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use stream::backup::Checkpoint;
use topics::OFFSETS;

/// After this time, a partition probably has another leader.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn list(remote: &Remote) -> Result<BackupTopics, Error> {
    Ok(remote.call(Call::<ListBackupTopics>::new()).await?.0)
}

/// Cuts the chosen topics, at the leaders in `before`. Also returns the topics after the cut. Fails
/// if a leader has changed, or if it took too long: try again.
pub(super) async fn take(
    remote: &Remote,
    before: &BackupTopics,
    is_chosen: impl Fn(&str) -> bool,
) -> Result<(Cut, BackupTopics), Error> {
    let is_cut =
        |partition: &&BackupPartition| is_chosen(&partition.topic) && partition.restore.is_none();
    let (mut coordinator, mut leaders) = (BTreeSet::new(), BTreeSet::new());
    for partition in before.partitions.iter().filter(is_cut) {
        let addresses = if partition.topic == OFFSETS {
            &mut coordinator
        } else {
            &mut leaders
        };
        addresses.extend(partition.leader_http.clone());
    }
    // First the decisions: the partitions then have all records of committed transactions.
    let mut taken = step(remote, &coordinator, CutStep::Offsets).await;
    let decisions = taken.values().next().cloned().unwrap_or_default();
    taken.extend(step(remote, &leaders, CutStep::Partitions).await);
    step(remote, &coordinator, CutStep::End).await;

    // A transaction may have written to a partition that is newer than `before`.
    let after = list(remote).await?;
    let topics = after.topics.iter().filter(|topic| is_chosen(&topic.name));
    let mut cut = Cut {
        topics: topics.map(definition).collect(),
        partitions: Vec::new(),
    };
    for partition in after.partitions.iter().filter(is_cut) {
        let (topic, number) = (partition.topic.clone(), partition.partition);
        let Some(mut checkpoint) = taken.remove(&partition.group) else {
            return Err(local(format!(
                "no leader of partition {number} of topic {topic} responds"
            )));
        };
        if checkpoint.has_later_commits(&decisions) {
            return Err(local(format!(
                "transactions in topic {topic} ended while the partitions were being queried"
            )));
        }
        checkpoint.forget_ended();
        cut.partitions.push(CutPartition {
            topic,
            number,
            checkpoint,
        });
    }
    Ok((cut, after))
}

/// The checkpoints from the managers that respond, by group.
async fn step(
    remote: &Remote,
    addresses: &BTreeSet<String>,
    step: CutStep,
) -> BTreeMap<u64, Checkpoint> {
    let (mut remote, mut asking) = (remote.clone(), Vec::new());
    remote.timeout = STEP_TIMEOUT;
    for address in addresses {
        asking.push(remote.send_at(address, Call::<CutTopics>::new().body(&CutRequest { step })));
    }
    let answers = join_all(asking).await.into_iter();
    answers
        .filter_map(|answer| answer.and_then(decode::<CutAnswer>).ok())
        .flat_map(|answer| answer.checkpoints)
        .filter_map(|data| Checkpoint::from_bytes(&STANDARD.decode(data).ok()?).ok())
        .map(|checkpoint| (checkpoint.group, checkpoint))
        .collect()
}
