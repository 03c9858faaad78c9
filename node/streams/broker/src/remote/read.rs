//! Reads records from remote storage.
//!
//! Blocks and indexes are loaded in the background, checked, and kept in a small cache. A request
//! waits only for a moment, because it may also ask for local records. Then it gets an error that
//! clients retry, and the next one finds the block in the cache. Each read also starts to load what
//! a consumer needs next.

use super::{FailedRead, Store};
use crate::local::{LocalPartition, lock};
use crate::shared::Led;
use bytes::Bytes;
use rt::TaskGroup;
use rt::objects::Error;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use stream::ErrorCode;
use stream::remote::{ObjectId, RemoteSegment};
use stream_log::object::{self, Block};
use tokio::sync::watch;

/// Longest time that a request waits for a load.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Loads at the same time.
const LOADS_MAX: usize = 16;
/// Blocks that are loaded before a consumer asks for them.
const BLOCKS_AHEAD: usize = 2;
/// Bytes and number of the parts that are kept or being loaded.
const CACHE_BYTES_MAX: u64 = 64 << 20;
const CACHE_PARTS_MAX: usize = 1_024;
// Running loads are never evicted, so they must leave room for others.
const _: () = assert!(LOADS_MAX < CACHE_PARTS_MAX);

const UNAVAILABLE: ErrorCode = ErrorCode::ReplicaNotAvailable;

#[derive(Clone)]
pub(crate) struct Reader {
    store: Store,
    tasks: TaskGroup,
    cache: Arc<Mutex<Cache>>,
    /// True after a request has waited in vain, until a load succeeds. No other one waits then.
    is_slow: Arc<AtomicBool>,
}

/// A block or an index.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Part {
    name: String,
    bytes: Range<u64>,
    checksum: u32,
}

impl Part {
    fn len(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }
}

/// None while it is loaded. Closed without a value if that has failed.
type Loaded = watch::Receiver<Option<Bytes>>;

/// The part that was used last is at the back.
#[derive(Default)]
struct Cache(VecDeque<(Part, Loaded)>);

impl Cache {
    fn loads(&self) -> usize {
        let all = self.0.iter();
        all.filter(|(_, loaded)| loaded.borrow().is_none()).count()
    }

    fn get(&mut self, part: &Part) -> Option<Loaded> {
        let at = self.0.iter().position(|(cached, _)| cached == part)?;
        let (part, loaded) = self.0.remove(at)?;
        self.0.push_back((part, loaded.clone()));
        Some(loaded)
    }

    /// Makes room for a load. `None` if too many are running.
    fn begin(&mut self, part: &Part) -> Option<watch::Sender<Option<Bytes>>> {
        let is_done = |(_, loaded): &(Part, Loaded)| loaded.borrow().is_some();
        if self.loads() >= LOADS_MAX {
            return None;
        }
        let mut bytes = part.len() + self.0.iter().map(|(cached, _)| cached.len()).sum::<u64>();
        while bytes > CACHE_BYTES_MAX || self.0.len() >= CACHE_PARTS_MAX {
            let oldest = self.0.iter().position(is_done)?;
            bytes -= self.0.remove(oldest)?.0.len();
        }
        let (sender, loaded) = watch::channel(None);
        self.0.push_back((part.clone(), loaded));
        Some(sender)
    }

    fn remove(&mut self, part: &Part) {
        self.0.retain(|(cached, _)| cached != part);
    }
}

impl Reader {
    pub(crate) fn new(store: Store, tasks: TaskGroup) -> Self {
        Reader {
            store,
            tasks,
            cache: Arc::default(),
            is_slow: Arc::default(),
        }
    }

    /// Whole batches from the one that contains `offset`, which is before the local start.
    pub(crate) async fn read(
        &self,
        led: &Led,
        offset: i64,
        bytes_max: usize,
    ) -> Result<Bytes, ErrorCode> {
        let (segment, next) = {
            let partition = &lock(&led.local.state).partition;
            let mut later = partition.remote.after(offset).iter().copied();
            let segment = later.next().filter(|_| offset >= partition.start);
            let next = later.next();
            let is_needed = |next: &RemoteSegment| next.id.base < partition.local_start();
            (segment, next.filter(is_needed))
        };
        let segment = segment.ok_or(ErrorCode::OffsetOutOfRange)?;
        let blocks = self.index(led, &segment).await?.into_iter();
        let mut blocks = blocks.skip_while(|block| block.next <= offset);
        let block = blocks.next().ok_or(UNAVAILABLE)?;
        let block = self.block(led, &segment, block).await?;
        let blocks = blocks.map(|block| (segment.id, self.block_part(led, &segment, block)));
        let index = next.map(|next| (next.id, self.index_part(led, &next)));
        for (id, part) in blocks.chain(index).take(BLOCKS_AHEAD) {
            // Half of the loads stay free for requests that wait.
            if lock(&self.cache).loads() < LOADS_MAX / 2 {
                self.begin_load(led, id, part);
            }
        }
        Ok(object::read_block(&block, offset, bytes_max))
    }

    /// Offset and timestamp of the first record that is not older than `time_ms`, in the segments
    /// with `offsets`.
    pub(crate) async fn find_time(
        &self,
        led: &Led,
        offsets: Range<i64>,
        time_ms: i64,
        thread: &rt::IoThread,
    ) -> Result<Option<(i64, i64)>, ErrorCode> {
        let mut from = offsets.start;
        loop {
            let segment = {
                let state = lock(&led.local.state);
                let mut later = state.partition.remote.after(from).iter();
                later.find(|segment| segment.max_time >= time_ms).copied()
            };
            let Some(segment) = segment.filter(|segment| segment.id.base < offsets.end) else {
                return Ok(None);
            };
            for block in self.index(led, &segment).await? {
                if block.max_time >= time_ms && block.next > from {
                    let block = self.block(led, &segment, block).await?;
                    let finding = thread.run(move || object::find_time(&block, from, time_ms));
                    if let Some(found) = finding.await.map_err(|_| UNAVAILABLE)? {
                        return Ok(Some(found));
                    }
                }
            }
            from = segment.id.next;
        }
    }

    fn index_part(&self, led: &Led, segment: &RemoteSegment) -> Part {
        Part {
            name: self.store.name(led.group, segment.id),
            bytes: segment.bytes..segment.bytes + segment.index_bytes,
            checksum: segment.index_checksum,
        }
    }

    fn block_part(&self, led: &Led, segment: &RemoteSegment, block: Block) -> Part {
        Part {
            name: self.store.name(led.group, segment.id),
            bytes: block.bytes,
            checksum: block.checksum,
        }
    }

    async fn index(&self, led: &Led, segment: &RemoteSegment) -> Result<Vec<Block>, ErrorCode> {
        let part = self.index_part(led, segment);
        object::decode_index(&self.get(led, segment.id, part).await?).ok_or(UNAVAILABLE)
    }

    async fn block(
        &self,
        led: &Led,
        segment: &RemoteSegment,
        block: Block,
    ) -> Result<Bytes, ErrorCode> {
        let part = self.block_part(led, segment, block);
        self.get(led, segment.id, part).await
    }

    /// Starts to load a part, unless the cache has it. `None` if there is no room for it.
    fn begin_load(&self, led: &Led, id: ObjectId, part: Part) -> Option<Loaded> {
        let mut cache = lock(&self.cache);
        cache.get(&part).or_else(|| {
            let sender = cache.begin(&part)?;
            let (loaded, local) = (sender.subscribe(), Arc::clone(&led.local));
            self.tasks.spawn(self.clone().load(local, id, part, sender));
            Some(loaded)
        })
    }

    async fn get(&self, led: &Led, id: ObjectId, part: Part) -> Result<Bytes, ErrorCode> {
        let mut loaded = self.begin_load(led, id, part).ok_or(UNAVAILABLE)?;
        if !self.is_slow.load(Ordering::Relaxed) {
            let (clock, ended) = (&self.store.shared.clock, loaded.wait_for(Option::is_some));
            if clock
                .timeout(WAIT_MAX, async { drop(ended.await) })
                .await
                .is_err()
            {
                self.is_slow.store(true, Ordering::Relaxed);
            }
        }
        loaded.borrow().clone().ok_or(UNAVAILABLE)
    }

    async fn load(
        self,
        local: Arc<LocalPartition>,
        id: ObjectId,
        part: Part,
        sender: watch::Sender<Option<Bytes>>,
    ) {
        let (name, metrics) = (&part.name, &self.store.shared.metrics);
        let is_intact = |bytes: &Bytes| {
            bytes.len() as u64 == part.len() && crc32c::crc32c(bytes) == part.checksum
        };
        let (text, is_corruption) = match self.store.read(name, part.bytes.clone()).await {
            Ok(bytes) if is_intact(&bytes) => {
                metrics.stream_remote_read.increment(part.len());
                self.is_slow.store(false, Ordering::Relaxed);
                lock(&local.problems).read.take_if(|failed| {
                    let is_here = |at| (failed.id, at) == (id, part.bytes.start);
                    failed.corrupt_at.is_none_or(is_here)
                });
                sender.send_replace(Some(bytes));
                return;
            }
            Ok(_) => (format!("{name} is corrupt at bytes {:?}", part.bytes), true),
            Err(Error::NotFound) => (format!("{name} is missing"), true),
            Err(error) => (format!("cannot read {name}: {error}"), false),
        };
        lock(&self.cache).remove(&part);
        // Retention has deleted it meanwhile.
        if id.next <= lock(&local.state).partition.start {
            return;
        }
        if is_corruption {
            metrics.stream_remote_damage.increment(1);
            metrics.report_corruption("remote storage");
        }
        let failed = &mut lock(&local.problems).read;
        if failed.as_ref().is_none_or(|before| before.id != id) {
            tracing::error!("remote storage: {text}");
        }
        *failed = Some(FailedRead {
            id,
            corrupt_at: is_corruption.then_some(part.bytes.start),
            text,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(number: usize, bytes: u64) -> Part {
        Part {
            name: number.to_string(),
            bytes: 0..bytes,
            checksum: 0,
        }
    }

    #[test]
    fn loads_and_their_memory_have_a_bound() {
        for (bytes, loads) in [(1, LOADS_MAX), (CACHE_BYTES_MAX / 4, 4)] {
            let mut cache = Cache::default();
            let begun = (0..).map_while(|number| cache.begin(&part(number, bytes)));
            let senders: Vec<_> = begun.collect();
            assert_eq!(senders.len(), loads);
            senders[1].send_replace(Some(Bytes::new()));
            for number in 100..3_000 {
                let sender = cache.begin(&part(number, bytes)).unwrap();
                sender.send_replace(Some(Bytes::new()));
            }
            assert!(cache.0.len() as u64 <= (CACHE_BYTES_MAX / bytes).min(1_024));
            assert!(cache.get(&part(0, bytes)).is_some(), "it is being loaded");
            assert!(cache.get(&part(1, bytes)).is_none());
        }
    }
}
