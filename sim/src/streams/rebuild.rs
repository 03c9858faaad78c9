//! An operator rebuilds the partitions that have only one replica left. Each must keep the records
//! of that replica, accept new ones, and get equal copies again.

use super::{StreamClients, WRITE_MAX, batches_on_disk};
use crate::cluster::operator;
use madsim::time;
use std::time::Duration;
use workloads::streams::finish;
use workloads::streams::history::TopicPartition;

/// The topics that keep all their records.
const TOPICS: [&str; 2] = ["replicated", "replaced"];
/// Longer than it takes to fence a removed manager.
const ACCEPTED_MAX: Duration = Duration::from_secs(90);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl StreamClients {
    pub(super) async fn rebuild(&self) -> Result<(), String> {
        let (mut producer, members) = (self.producer("rebuild-producer", 21, 0), self.members());
        let topics = self.recorder.topics().into_iter();
        for topic in topics.filter(|topic| TOPICS.contains(&topic.name.as_str())) {
            let mut rebuilt = Vec::new();
            for number in 0..topic.partitions {
                let place = TopicPartition::new(&topic.name, number);
                let Some((group, partition)) = self.group_of(&place) else {
                    continue;
                };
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
                let written = finish::write(&mut producer, &place, WRITE_MAX).await;
                written.ok_or_else(|| format!("{place} accepts no record"))?;
                let after = batches_on_disk(host, group, 0);
                if !after.iter().take(before.len()).eq(&before) {
                    return Err(format!("{place} has lost records of {host}"));
                }
                let assigned = async {
                    loop {
                        match self.group_of(&place) {
                            Some((_, partition)) if partition.voters.len() == 3 => {
                                return partition.voters;
                            }
                            _ => time::sleep(RETRY_PAUSE).await,
                        }
                    }
                };
                let voters = time::timeout(ACCEPTED_MAX, assigned).await;
                let voters = voters.map_err(|_| format!("{place} gets no new replicas"))?;
                self.compare_copies(group, &voters, None).await?;
                self.cluster
                    .recorder
                    .sometimes("a partition was rebuilt from its last replica");
            }
        }
        Ok(())
    }

    async fn request_rebuild(&self, topic: &str) -> Result<(), String> {
        let line = format!("topic rebuild {topic} --lose-records");
        let until = self.recorder.now() + ACCEPTED_MAX;
        loop {
            match operator::run(&self.cluster, &line).await {
                (0, _) => return Ok(()),
                (_, output) if self.recorder.now() > until => return Err(output),
                _ => time::sleep(RETRY_PAUSE).await,
            }
        }
    }
}
