//! Writes the partitions of a new cluster into the data directory of its first manager: from a
//! backup, or from the replicas that have survived the loss of a majority.
//!
//! That manager is the only voter of each partition. Others get their replicas as they do when any
//! cluster grows. [`Restorer`] blocks: use it on an I/O thread.

mod survivor;

use crate::broker::ClusterBroker;
use crate::files;
use crate::machine::{self, Failure, Saved};
use base::knobs::Knobs;
use base::types::{GroupId, NodeId};
use host::datadir::Dirs;
use host::groups::restore::{RESTORED_POSITION, SurvivingReplica};
use kafka::Broker;
use raft::eraftpb::ConfState;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use stream::ErrorCode;
use stream::backup::{Checkpoint, Contents, PartitionLoss, RestoredPartition};
use stream::isolation::{Isolation, Serial};
use stream::offsets::TopicPartition;
use stream::partition::{Command, Op};
use stream_log::batch::{self, Header};
use stream_log::{Options, StreamLog};
use topics::{OFFSETS, Partition, Streams};

/// Pause before a check asks a partition without a leader again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The cluster that is being created.
#[derive(Clone)]
pub struct Target {
    /// The data directory of its first manager.
    pub dirs: Dirs,
    /// Its topics, and as they were in the old cluster.
    pub streams: Streams,
    pub former_streams: Streams,
    /// The time of the restore, milliseconds since the Unix epoch.
    pub time_ms: u64,
}

impl Target {
    /// Creates the directory for the files of `group`.
    fn group_dir(&self, group: GroupId) -> Result<PathBuf, String> {
        let dir = self.dirs.of_group(group);
        host::datadir::create_dir_durably(&dir)
            .map_err(|error| format!("creating {}: {error}", dir.display()))?;
        Ok(dir)
    }
}

/// Takes the partitions one after the other, the one of the committed offsets first.
pub struct Restorer {
    new: Target,
    options: Options,
    now_ms: i64,
    /// The records of the current partition.
    log: Option<StreamLog>,
    /// The partition of the committed offsets. It is written last, when all ends are known.
    coordinator: Option<(Checkpoint, Contents)>,
    done: BTreeMap<GroupId, RestoredPartition>,
}

impl Restorer {
    pub fn new(new: Target, knobs: &Knobs) -> Restorer {
        Restorer {
            now_ms: i64::try_from(new.time_ms).unwrap_or(i64::MAX),
            new,
            options: Options {
                segment_bytes: knobs.stream_segment_bytes,
            },
            log: None,
            coordinator: None,
            done: BTreeMap::new(),
        }
    }

    /// The partitions of the new cluster, in the order in which they must be written.
    pub fn groups(&self) -> Vec<GroupId> {
        let mut partitions: Vec<_> = self.new.streams.partitions.iter().collect();
        partitions.sort_by_key(|(_, partition)| partition.topic != OFFSETS);
        partitions.into_iter().map(|(group, _)| *group).collect()
    }

    /// Appends the next batches of a partition from a backup. Its checkpoint completes it.
    pub fn write(
        &mut self,
        group: GroupId,
        batches: &[u8],
        checkpoint: Option<Checkpoint>,
    ) -> Result<(), String> {
        let written = self.add(group, batches).and_then(|()| match checkpoint {
            Some(checkpoint) => self.complete(group, checkpoint, Contents::Complete),
            None => Ok(()),
        });
        written.map_err(|failure| self.describe(group, &failure))
    }

    /// What [`Restorer::recover`] loses even if it can read all `replicas`. Copies nothing.
    pub fn expected_losses(
        &self,
        replicas: &BTreeMap<GroupId, Vec<SurvivingReplica>>,
    ) -> Vec<PartitionLoss> {
        self.losses_by(|group| Some(self.rank(group, replicas).first()?.1))
    }

    /// The partitions that lack records, or may, if the cluster is finished now.
    pub fn losses(&self) -> Vec<PartitionLoss> {
        self.losses_by(|group| {
            if self.partition(group).topic == OFFSETS {
                self.coordinator.as_ref().map(|(_, contents)| *contents)
            } else {
                self.done.get(&group).map(|restored| restored.contents)
            }
        })
    }

    /// Takes each partition from the best of its `replicas` that can be read. Returns why others
    /// could not.
    pub fn recover(
        &mut self,
        replicas: &BTreeMap<GroupId, Vec<SurvivingReplica>>,
    ) -> Result<Vec<String>, String> {
        let mut unusable = Vec::new();
        for group in self.groups() {
            for (replica, contents) in self.rank(group, replicas) {
                let dir = self.new.group_dir(group)?;
                let completed = match survivor::copy(replica, contents, group, &dir, self.options) {
                    Ok((checkpoint, log)) => {
                        self.log = log;
                        self.complete(group, checkpoint, contents)
                    }
                    Err(failure @ Failure::Full(_)) => Err(failure),
                    Err(failure) => {
                        let (dir, why) = (replica.dir.display(), self.describe(group, &failure));
                        unusable.push(format!("{dir}: {why}"));
                        self.discard(group)?;
                        continue;
                    }
                };
                completed.map_err(|failure| self.describe(group, &failure))?;
                break;
            }
        }
        Ok(unusable)
    }

    /// Creates the remaining partitions without records. Then each has a durable state.
    pub fn finish(mut self) -> Result<Vec<RestoredPartition>, String> {
        let offsets = self.new.streams.offsets().map(|(group, _)| group);
        for group in self.groups() {
            if !self.done.contains_key(&group) && Some(group) != offsets {
                let saved = self.save(group, Checkpoint::default(), Contents::Missing);
                saved.map_err(|failure| self.describe(group, &failure))?;
            }
        }
        if let Some(group) = offsets {
            let missing = (Checkpoint::default(), Contents::Missing);
            let (mut checkpoint, contents) = self.coordinator.take().unwrap_or(missing);
            let topics = self.new.streams.topics.values();
            let topics: BTreeMap<u64, _> =
                topics.map(|topic| (topic.id, &topic.partitions)).collect();
            checkpoint.offsets = checkpoint.offsets_within(|topic, number| {
                let group = topics.get(&topic)?.get(usize::try_from(number).ok()?)?;
                Some(self.done.get(group)?.end)
            });
            let saved = self.save(group, checkpoint, contents);
            saved.map_err(|failure| self.describe(group, &failure))?;
        }
        Ok(self.done.into_values().collect())
    }

    fn rank<'a>(
        &self,
        group: GroupId,
        replicas: &'a BTreeMap<GroupId, Vec<SurvivingReplica>>,
    ) -> Vec<(&'a SurvivingReplica, Contents)> {
        let replicas = replicas.get(&group).map_or(&[][..], Vec::as_slice);
        let former = self.new.former_streams.partitions.get(&group);
        survivor::rank(replicas, |members| {
            former.is_some_and(|former| has_all_records(former, members))
        })
    }

    /// `contents` returns none for a partition without a copy.
    fn losses_by(&self, contents: impl Fn(GroupId) -> Option<Contents>) -> Vec<PartitionLoss> {
        let all = self.new.streams.partitions.iter();
        let all = all.map(|(group, partition)| PartitionLoss {
            topic: partition.topic.clone(),
            number: partition.number,
            contents: contents(*group).unwrap_or(Contents::Missing),
        });
        all.filter(|loss| loss.contents != Contents::Complete)
            .collect()
    }

    fn partition(&self, group: GroupId) -> &Partition {
        let partition = self.new.streams.partitions.get(&group);
        partition.expect("callers take their groups from `groups`")
    }

    fn describe(&self, group: GroupId, failure: &Failure) -> String {
        let Partition { topic, number, .. } = self.partition(group);
        format!("partition {number} of topic {topic}: {failure}")
    }

    fn dir(&self, group: GroupId) -> Result<PathBuf, String> {
        Ok(self.new.group_dir(group)?.join(machine::DIR))
    }

    fn discard(&mut self, group: GroupId) -> Result<(), String> {
        let dir = self.dir(group)?;
        files::remove(&dir).map_err(|error| format!("removing {}: {error}", dir.display()))
    }

    fn add(&mut self, group: GroupId, batches: &[u8]) -> Result<(), Failure> {
        let dir = self.dir(group)?;
        append(&mut self.log, &dir, self.options, batches)
    }

    fn complete(
        &mut self,
        group: GroupId,
        checkpoint: Checkpoint,
        contents: Contents,
    ) -> Result<(), Failure> {
        if self.partition(group).topic != OFFSETS {
            return self.save(group, checkpoint, contents);
        }
        assert!(self.done.is_empty(), "it knows how transactions end");
        (self.log, self.coordinator) = (None, Some((checkpoint, contents)));
        Ok(())
    }

    /// Ends the open transactions, and makes records and state durable.
    fn save(
        &mut self,
        group: GroupId,
        checkpoint: Checkpoint,
        contents: Contents,
    ) -> Result<(), Failure> {
        let dir = self.dir(group)?;
        let mut log = take_records(self.log.take(), &dir, self.options, &checkpoint.partition)?;
        let new = self.partition(group).clone();
        let coordinator = self.coordinator.as_ref();
        let committed: &[Serial] =
            coordinator.map_or(&[], |(coordinator, _)| &coordinator.committed);
        let (partition, markers) = checkpoint.restart(new.epoch, committed);
        for (offset, end) in markers {
            let (time_ms, op) = (self.now_ms, Some(Op::End(end)));
            let mut marker = machine::batch_of(Command { time_ms, op });
            batch::stamp(&mut marker, offset, partition.leader_epoch);
            log.append(&marker)?;
        }
        log.close_before(partition.compaction.end)?;
        log.sync()?;
        let restored = RestoredPartition {
            topic: new.topic,
            number: new.number,
            start: partition.start,
            end: partition.end,
            contents,
            has_remote_segments: !partition.remote.segments().is_empty(),
        };
        let voters: Vec<u64> = new.founders.iter().map(|node| node.0).collect();
        let saved = Saved {
            index: RESTORED_POSITION.0.0,
            term: RESTORED_POSITION.1.0,
            conf: ConfState::from((voters, Vec::new())),
            partition,
            offsets: checkpoint.offsets,
            progress: checkpoint.progress,
            group: group.0,
            ..Saved::default()
        };
        files::save(&dir, &saved).map_err(Failure::io("saving its state"))?;
        log.remove_old_segments()?;
        self.done.insert(group, restored);
        Ok(())
    }
}

/// Appends batches to `log`, durably. The first batch creates it in `dir`.
fn append(
    log: &mut Option<StreamLog>,
    dir: &Path,
    options: Options,
    batches: &[u8],
) -> Result<(), Failure> {
    append_unsynced(log, dir, options, batches)?;
    // A segment that is not synced stays open.
    Ok(log.as_mut().map_or(Ok(()), StreamLog::sync)?)
}

/// As [`append`], without a sync. The first batch may begin before the first offset that is served.
pub(crate) fn append_unsynced(
    log: &mut Option<StreamLog>,
    dir: &Path,
    options: Options,
    mut batches: &[u8],
) -> Result<(), Failure> {
    while !batches.is_empty() {
        let header = Header::parse(batches).map_err(|error| error.to_string())?;
        let (bytes, rest) = batches.split_at(header.bytes.min(batches.len()));
        let offset = header.base_offset;
        let log = match log {
            Some(log) => log,
            None => log.insert(StreamLog::open(dir, options, offset..offset)?),
        };
        if offset != log.end() {
            return Err(format!("the batch at offset {} is missing", log.end()).into());
        }
        log.append(bytes)?;
        batches = rest;
    }
    Ok(())
}

/// `log`, or an empty one in `dir`. It must have the local offsets of `state`.
pub(crate) fn take_records(
    log: Option<StreamLog>,
    dir: &Path,
    options: Options,
    state: &stream::partition::Partition,
) -> Result<StreamLog, Failure> {
    let start = state.local_start();
    let mut log = match log {
        Some(log) => log,
        None => StreamLog::open(dir, options, start..start)?,
    };
    log.advance_start(start)?;
    if (log.start(), log.end()) != (start, state.end) {
        return Err("records are missing".into());
    }
    Ok(log)
}

/// Whether one of the logs of `members` has every record of the partition. While replicas move, the
/// voters may be others than the cluster knows. During a restore, even a quorum lacks records.
fn has_all_records(partition: &Partition, members: &[NodeId]) -> bool {
    partition.restore.is_none()
        && !partition.is_moving()
        && partition.survives(|node| !members.contains(&node))
}

impl ClusterBroker {
    /// Checks that this broker serves the restored partitions up to their ends. Waits at most
    /// `timeout` for each.
    pub async fn check_restored(
        &self,
        partitions: &[RestoredPartition],
        timeout: Duration,
    ) -> Result<(), String> {
        let clock = &self.shared.clock;
        for restored in partitions {
            let deadline = clock.now().plus(timeout);
            while let Err(code) = self.read_ends(restored).await {
                if clock.now() >= deadline {
                    let RestoredPartition { topic, number, .. } = restored;
                    return Err(format!(
                        "it does not serve partition {number} of topic {topic}: {code:?}"
                    ));
                }
                clock.sleep(RETRY_PAUSE).await;
            }
        }
        Ok(())
    }

    /// Reads the first and the last batch.
    async fn read_ends(&self, restored: &RestoredPartition) -> Result<(), ErrorCode> {
        if restored.topic == OFFSETS {
            return self.confirm_coordinator().await;
        }
        let place = TopicPartition {
            topic: restored.topic.clone(),
            partition: restored.number.cast_signed(),
        };
        // Retention may have moved the start.
        let position = self.position(&place)?;
        if position.stable != restored.end {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        for offset in [position.start, position.start.max(position.end - 1)] {
            let reading = self.read(&place, offset, 1, Isolation::ReadCommitted);
            reading.await?;
        }
        Ok(())
    }
}

#[test]
fn a_partly_restored_partition_is_incomplete_even_with_a_quorum() {
    let members = [NodeId(1), NodeId(2), NodeId(3)];
    let mut partition = Partition {
        replicas: members.to_vec(),
        voters: members.to_vec(),
        ..Partition::default()
    };
    assert!(has_all_records(&partition, &members));
    partition.restore = Some(7);
    assert!(!has_all_records(&partition, &members));
}
