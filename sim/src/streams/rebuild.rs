//! An operator rebuilds the partitions that have only one replica left. Each must keep the records
//! of that replica, accept new ones, and get equal copies again.

use super::{StreamClients, batches_on_disk};
use crate::cluster::operator;
use crate::run::ending::eventually;
use scenarios::{Failure, failure};
use workloads::streams::history::TopicPartition;

/// The topics that keep all their records.
const TOPICS: [&str; 2] = ["replicated", "replaced"];

impl StreamClients {
    pub(super) async fn rebuild(&self) -> Result<(), Failure> {
        let (mut producer, members) = (
            self.producer("rebuild-producer", (21, true), 0),
            self.members(),
        );
        let topics = self.recorder.topics().into_iter();
        for topic in topics.filter(|topic| TOPICS.contains(&topic.name.as_str())) {
            let mut rebuilt = Vec::new();
            for number in 0..topic.partitions {
                let place = TopicPartition::new(&topic.name, number);
                let (group, partition) = self.group_of(&place)?;
                let (left, lost): (Vec<_>, Vec<_>) = partition
                    .voters
                    .into_iter()
                    .partition(|id| members.contains_key(id));
                if let [last] = left[..]
                    && !lost.is_empty()
                {
                    self.cluster.recorder.rebuilt(group, last, lost);
                    let host = &members[&last];
                    rebuilt.push((place, group, host, batches_on_disk(host, group, 0)));
                }
            }
            if !rebuilt.is_empty() {
                self.request_rebuild(&topic.name).await?;
            }
            for (place, group, host, before) in rebuilt {
                let has_recovered = async || {
                    if self
                        .group_of(&place)?
                        .1
                        .voters
                        .iter()
                        .filter(|id| members.contains_key(id))
                        .count()
                        < 3
                        || !producer.produce(&place, 1).await
                    {
                        return Err(failure!("{place} lacks replicas, or accepts no record"));
                    }
                    Ok(())
                };
                eventually(has_recovered).await?;
                let after = batches_on_disk(host, group, 0);
                if !after.iter().take(before.len()).eq(&before) {
                    return Err(failure!("{place} has lost records of {host}"));
                }
                eventually(async || self.compare_copies(&place, 0)).await?;
                self.cluster
                    .recorder
                    .sometimes("a partition was rebuilt from its last replica");
            }
        }
        Ok(())
    }

    async fn request_rebuild(&self, topic: &str) -> Result<(), Failure> {
        let line = format!("topic rebuild {topic} --lose-records");
        eventually(async || match operator::run(&self.cluster, &line).await {
            (0, _) => Ok(()),
            (_, output) => Err(output.into()),
        })
        .await
    }
}
