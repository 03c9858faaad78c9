//! Kafka clients that run before, during and after a restore, with the producer ids, epochs and
//! offsets that they have. What the old cluster told them after the backup began may be lost.
//! Everything else is judged as in other runs.

use super::StreamClients;
use crate::cluster::Cluster;
use crate::run::report::Report;
use rand::RngExt;
use scenarios::{Topic, failure};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use workloads::streams::finish::FinalPartition;
use workloads::streams::history::{COMPACTED, Ending, Read, StreamHistory, TIERED};

/// What clients knew at a moment.
pub struct Knowledge {
    at: Duration,
    history: StreamHistory,
}

impl StreamClients {
    /// Creates topics that stay and have no retention. Then starts the clients.
    pub async fn start_for_restore(cluster: &Cluster, done: &Arc<AtomicBool>) -> Self {
        Self::start_with_one_of(&[Topic::Single.name(), COMPACTED, TIERED], cluster, done).await
    }

    /// The same, and one of the topics always has a single replica.
    pub async fn start_for_repair(cluster: &Cluster, done: &Arc<AtomicBool>) -> Self {
        Self::start_with_one_of(&[Topic::Single.name()], cluster, done).await
    }

    async fn start_with_one_of(
        names: &[&'static str],
        cluster: &Cluster,
        done: &Arc<AtomicBool>,
    ) -> Self {
        let mut clients =
            StreamClients::new(cluster, super::locator(cluster, cluster.manager_names()));
        clients.mix.has_lone_member = false;
        let (mut admin, replicas) = (clients.admin(), clients.replicas());
        let second = names[clients.rng.random_range(0..names.len())];
        let is_single = second == Topic::Single.name();
        let topics = [
            (Topic::Replicated.name(), 2, replicas),
            (second, 1, if is_single { 1 } else { replicas }),
        ];
        for topic in topics {
            admin.create(topic, None, &|| false).await;
        }
        clients.start_all(done);
        clients
    }

    pub fn knowledge(&self) -> Knowledge {
        Knowledge {
            at: self.recorder.now(),
            history: self.recorder.edit().clone(),
        }
    }

    /// Checks all topics of the new cluster. `doubtful` lasts from the beginning of the backup
    /// until the old cluster has ended.
    pub async fn check_restored(&mut self, doubtful: Range<Knowledge>, report: &mut Report) {
        self.recorder.edit().groups.clear();
        let snapshot = self.take_snapshot().await;
        for partition in &snapshot.partitions {
            self.check_reader(partition, doubtful.end.at);
        }
        forget_lost(&mut self.recorder.edit(), &doubtful, &snapshot.partitions);
        snapshot.judge(self, report);
    }

    /// New records get the offsets of lost ones. A consumer with leader epochs skips none of them.
    fn check_reader(&self, partition: &FinalPartition, old_end: Duration) {
        let history = self.recorder.edit();
        let reads = history.reads.iter();
        let reads = reads.filter(|read| read.group.is_none() && read.place == partition.place);
        let is_lost = |read: &Read| read.time.end <= old_end && !has(partition, read);
        if !partition.place.is_compacted() && reads.clone().any(is_lost) {
            let probe = "a consumer had read records that a restore lost";
            self.cluster.recorder.sometimes(probe);
        }
        let last = reads.clone().rfind(|read| read.time.end > old_end);
        let ids = BTreeSet::from_iter(reads.map(|read| read.id));
        let mut passed = partition.records.iter();
        let skipped = passed.find(|record| {
            last.is_some_and(|last| record.offset < last.offset) && !ids.contains(&record.id)
        });
        if let Some(record) = skipped {
            let place = &partition.place;
            self.cluster.recorder.fail(failure!(
                OldClients,
                "old_client_misled: {place}: a consumer has skipped {record:?}"
            ));
        }
    }
}

fn has(partition: &FinalPartition, read: &Read) -> bool {
    let mut records = partition.records.iter();
    partition.place == read.place && records.any(|it| (it.offset, it.id) == (read.offset, read.id))
}

/// Turns what clients were told in the `doubtful` time into unknown outcomes.
fn forget_lost(
    history: &mut StreamHistory,
    doubtful: &Range<Knowledge>,
    partitions: &[FinalPartition],
) {
    let (before, after) = (&doubtful.start.history, &doubtful.end.history);
    let time = doubtful.start.at..=doubtful.end.at;
    for sent in history.sent.values_mut() {
        if sent.acknowledged.is_some_and(|at| time.contains(&at)) {
            (sent.acknowledged, sent.offset) = (None, None);
        }
    }
    history.reads.retain(|read| {
        !time.contains(&read.time.end) || partitions.iter().any(|partition| has(partition, read))
    });
    for offsets in [&mut history.commits, &mut history.committed] {
        offsets.retain(|offset| !time.contains(&offset.time.end));
    }
    // A producer's batch that arrives after a later one is refused once, also in the new cluster.
    history.losses.retain(|loss| {
        loss.time.end < *time.start() || loss.time.start > *time.end() && loss.leader_epoch >= 0
    });
    let is_committed = |history: &StreamHistory, id| {
        let transaction = history.transactions.get(&id);
        transaction.is_some_and(|transaction| transaction.ending == Ending::Committed)
    };
    for (id, transaction) in &mut history.transactions {
        if is_committed(after, *id) && !is_committed(before, *id) {
            transaction.ending = Ending::Unknown;
        }
    }
    let offsets = before.transaction_offsets.len()..after.transaction_offsets.len();
    history.transaction_offsets.drain(offsets);
    history
        .observations
        .retain(|seen| seen.time.start > *time.end());
}
