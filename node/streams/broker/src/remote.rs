//! Tiered storage: closed segments in an object store that all managers share.
//! `docs/internals/decisions/tiered-storage.md` has the reasons.
//!
//! `upload` copies segments there and lets the replicas remove theirs, `read` serves their records,
//! and `sweep` deletes objects that are not used. This file has the names of objects, and the calls
//! of the store with their time limits.

mod read;
mod sweep;
mod upload;

pub(crate) use read::Reader;

use crate::local::{LocalPartition, lock};
use crate::shared::Shared;
use base::types::GroupId;
use bytes::Bytes;
use rt::objects::{Error, Objects, Pending};
use rt::{Env, TaskGroup};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use stream::partition::Partition;
use stream::remote::ObjectId;
use stream::topics::{Settings, is_remote};
use stream_log::{Retention, StreamLog};

/// How often leaders look for segments to upload, and for objects to delete.
const INTERVAL: Duration = Duration::from_secs(3);
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(300);
/// Time limit of all other calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a manager cannot use remote storage.
pub(crate) const NOT_CONFIGURED: &str = "`storage.remote` is not set in its configuration";

/// What goes wrong with the remote storage of a partition on its leader, for people.
#[derive(Debug, Default)]
pub(crate) struct Problems {
    upload: Option<String>,
    read: Option<FailedRead>,
}

/// It is shown until a read succeeds, or its object is not used any more.
#[derive(Debug)]
struct FailedRead {
    id: ObjectId,
    /// The position of corruption. Then only a read there counts as a success.
    corrupt_at: Option<u64>,
    text: String,
}

impl Problems {
    pub(crate) fn describe(&self, partition: &Partition) -> Option<String> {
        let read = self.read.as_ref();
        let read = read.filter(|read| read.id.next > partition.start);
        let all = [read.map(|read| read.text.as_str()), self.upload.as_deref()];
        let all: Vec<&str> = all.into_iter().flatten().collect();
        (!all.is_empty()).then(|| all.join("; "))
    }
}

/// The objects of this cluster.
#[derive(Clone)]
pub(crate) struct Store {
    pub(crate) objects: Objects,
    pub(crate) shared: Arc<Shared>,
}

impl Store {
    /// Starts the tasks that upload and delete objects.
    pub(crate) fn start(self, env: &Env, tasks: &TaskGroup) -> Reader {
        let thread = env.io_threads.open("stream-upload");
        tasks.spawn(upload::Uploader::new(self.clone(), thread).run());
        tasks.spawn(sweep::Sweeper::new(self.clone()).run());
        Reader::new(self, tasks.clone())
    }

    /// No other cluster has this id, also no restored one.
    fn cluster_dir(&self) -> String {
        self.shared.control.status().cluster_id.to_string()
    }

    /// No other partition of the cluster ever has this group.
    fn dir(&self, group: GroupId) -> String {
        format!("{}/{}", self.cluster_dir(), group.0)
    }

    fn name(&self, group: GroupId, id: ObjectId) -> String {
        format!("{}/{}", self.dir(group), id.name())
    }

    async fn put(&self, name: &str, content: Bytes) -> Result<(), Error> {
        let writing = self.objects.put(name, content);
        self.call(UPLOAD_TIMEOUT, writing).await
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, Error> {
        let reading = self.objects.read(name, range);
        self.call(CALL_TIMEOUT, reading).await
    }

    async fn list(&self, dir: &str) -> Result<Vec<String>, Error> {
        self.call(CALL_TIMEOUT, self.objects.list(dir)).await
    }

    async fn delete(&self, name: &str) -> Result<(), Error> {
        self.call(CALL_TIMEOUT, self.objects.delete(name)).await
    }

    async fn call<T>(&self, timeout: Duration, call: Pending<T>) -> Result<T, Error> {
        let late = |_| Err(Error::Failed(format!("no response within {timeout:?}")));
        let result = self.shared.clock.timeout(timeout, call).await;
        let result = result.unwrap_or_else(late);
        if let Err(Error::Failed(_)) = result {
            self.shared.metrics.stream_remote_errors.increment(1);
        }
        result
    }

    /// The partitions with remote storage that this node leads.
    fn led(&self) -> Vec<(GroupId, Settings)> {
        let view = self.shared.control.view();
        let mut led = Vec::new();
        let topics = view.streams().topics.values();
        for topic in topics.filter(|topic| is_remote(&topic.settings)) {
            let Ok(settings) = Settings::read(&topic.settings) else {
                continue;
            };
            let groups = topic.partitions.iter();
            let groups = groups.filter(|group| self.shared.led(**group).is_ok());
            led.extend(groups.map(|group| (*group, settings.clone())));
        }
        led
    }
}

/// The first offset that `retention` keeps of all records, remote or local; `None` if it keeps all.
pub(crate) fn retained_from(
    local: &LocalPartition,
    log: &StreamLog,
    retention: Retention,
    now_ms: i64,
) -> Option<i64> {
    let state = lock(&local.state);
    let (remote, start) = (&state.partition.remote, state.partition.start);
    let end = remote.end(start);
    let bytes = remote.bytes() + log.bytes() - log.bytes_before(end);
    let excess = retention.bytes.map_or(0, |kept| bytes.saturating_sub(kept));
    let since_ms = retention.age_ms.map(|age| now_ms.saturating_sub(age));
    let mut from = remote.expired_end(since_ms, excess).unwrap_or(start);
    if from == end {
        from = from.max(log.retained_from(retention, now_ms));
    }
    let arrived = since_ms.and_then(|since_ms| state.partition.arrivals.end_before(since_ms));
    from = from.max(arrived.unwrap_or(start));
    (from > start).then_some(from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Machine;
    use crate::snapshot::tests::{apply, open, target};
    use replica::state_machine::StateMachine;
    use std::path::Path;
    use stream::arrivals::Arrivals;
    use stream::partition::{AdvanceStart, Append, Op};
    use stream_log::records::{ProducerStamp, Record, encode};

    /// 20 records whose times are their offsets, two in a segment. The first 12 are remote, and the
    /// first 8 only that.
    fn tiered(dir: &Path) -> (Machine, Arc<LocalPartition>) {
        let (mut machine, local) = open(dir);
        for timestamp in 0..20 {
            let record = Record {
                timestamp,
                value: Some(vec![0; 400].into()),
                ..Record::default()
            };
            let batch = encode(&[record], ProducerStamp::NONE).into();
            apply(&mut machine, 2, Op::Append(Append { batch }));
        }
        for offset in (0..12).step_by(2) {
            let closed = lock(&local.log).as_ref().unwrap().open_closed(offset);
            let object = closed.unwrap().unwrap().into_object(offset, 1).unwrap();
            let segment = upload::describe(&object, 0, 0);
            apply(&mut machine, 3, Op::AddRemote(segment));
        }
        let advance = Op::AdvanceLocalStart(AdvanceStart { offset: 8 });
        apply(&mut machine, 4, advance);
        (machine, local)
    }

    #[test]
    fn retention_bounds_remote_and_local_records_together() {
        let dir = tempfile::tempdir().unwrap();
        let (_machine, local) = tiered(dir.path());
        // Only the times of the records count here.
        lock(&local.state).partition.arrivals = Arrivals::default();
        let log = lock(&local.log);
        let log = log.as_ref().unwrap();
        let from = |age_ms, bytes| retained_from(&local, log, Retention { age_ms, bytes }, 20);
        let segment = log.bytes() / 10;
        for kept in 1..=10 {
            let expected = Some(20 - 2 * kept).filter(|from| *from > 0);
            assert_eq!(from(None, Some(segment * kept as u64)), expected);
            assert_eq!(from(Some(2 * kept), None), expected);
        }
    }

    #[test]
    fn a_new_replica_gets_only_the_local_records() {
        let [from, to, files] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let (mut leader, local) = tiered(from.path());
        let view = leader.freeze().unwrap().view.unwrap();
        let written = Machine::write(&view, &target(files.path())).unwrap();
        let name = Path::new(&written.file).file_name().unwrap();
        let (mut follower, _) = open(to.path());
        follower.install(&files.path().join(name)).unwrap();
        leader.answer(()).unwrap();
        let expected = lock(&local.state).partition.clone();
        for dir in [from, to] {
            let (_restarted, local) = open(dir.path());
            assert_eq!(lock(&local.state).partition, expected);
            let log = lock(&local.log);
            let log = log.as_ref().unwrap();
            assert_eq!((log.start(), log.end(), log.bytes_before(8)), (8, 20, 0));
        }
    }
}
