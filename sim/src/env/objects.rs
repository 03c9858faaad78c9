//! The remote storage of topics: an object store in memory, shared by the managers of a run.
//!
//! Each call takes a random time. Some fail, before or after they have had their effect, and some
//! reads and uploads get a wrong bit. In half of the runs, all calls fail for a few seconds. Calls
//! stall only while the run has faults, as disks and the network do; errors and wrong bits go on.
//!
//! The store remembers which objects were read back intact. Only their records may leave the disks.

use crate::trace::Recorder;
use base::types::GroupId;
use bytes::Bytes;
use madsim::time;
use rand::RngExt;
use rt::Rngs;
use rt::objects::{Error, ObjectStore, Objects, Pending};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use workloads::salt::Salted;

/// Share of the calls that fail before their effect, and after it; also of the wrong reads.
const FAILURES: f64 = 0.02;
/// Share of the calls that take longer than a consumer's request waits.
const SLOW: f64 = 0.02;
/// Share of the uploads of segments that are stored with a wrong bit. A run has only a few.
const DAMAGED_UPLOADS: f64 = 0.1;

#[derive(Clone)]
pub struct SimObjects(Arc<Mutex<Content>>);

struct Content {
    objects: BTreeMap<String, Object>,
    rng: Salted,
    /// When all calls fail, on the clock of the run.
    outage: Range<Duration>,
    can_stall: bool,
    can_corrupt: bool,
    /// A planted bug: see [`SimObjects::hide_damage`].
    hides_damage: bool,
}

#[derive(Clone)]
struct Object {
    bytes: Bytes,
    /// What the manager has sent. The same as `bytes`, unless the upload was damaged.
    sent: Bytes,
    /// Whether one read has returned all of it, as it was sent.
    is_verified: bool,
}

impl SimObjects {
    pub fn new(rngs: &Rngs) -> Self {
        let mut rng = Salted::new(rngs, "world.objects");
        let begin = Duration::from_secs(rng.random_range(5..25));
        let length = Duration::from_secs(rng.random_range(0..2) * rng.random_range(1..8));
        SimObjects(Arc::new(Mutex::new(Content {
            objects: BTreeMap::new(),
            rng,
            outage: begin..begin + length,
            can_stall: true,
            can_corrupt: true,
            hides_damage: false,
        })))
    }

    /// Makes the outage earlier and shorter by `factor`.
    pub fn speed_up(&self, factor: u32) {
        let outage = &mut self.content().outage;
        *outage = outage.start / factor..outage.end / factor;
    }

    /// No later call stalls.
    pub fn end_stalls(&self) {
        self.content().can_stall = false;
    }

    /// No later call flips a bit.
    pub(crate) fn end_corruption(&self) {
        self.content().can_corrupt = false;
    }

    /// From now on, the verification of an upload gets what was sent, without reading the object.
    pub(crate) fn hide_damage(&self) {
        self.content().hides_damage = true;
    }

    /// Copies the objects whose names begin with `from`, as an operator does with another tool.
    pub(crate) fn copy_dir(&self, from: &str, to: &str) {
        let objects = &mut self.content().objects;
        let copies = objects.iter().filter_map(|(name, object)| {
            Some((format!("{to}{}", name.strip_prefix(from)?), object.clone()))
        });
        let copies = Vec::from_iter(copies);
        objects.extend(copies);
    }

    /// The offset up to which verified objects have all records of a partition from `start` on.
    pub fn verified_end(&self, group: GroupId, start: i64) -> i64 {
        let content = self.content();
        let verified = content.objects.iter().filter(|(_, it)| it.is_verified);
        let ranges = verified.filter_map(|(name, _)| offsets_of(name, group));
        // Names sort by their first offset.
        ranges.fold(
            start,
            |end, range| {
                if range.contains(&end) { range.end } else { end }
            },
        )
    }

    /// The store as a manager uses it.
    pub fn open(&self, recorder: &Recorder) -> Objects {
        Arc::new(Connection {
            store: self.clone(),
            recorder: recorder.clone(),
        })
    }

    fn content(&self) -> MutexGuard<'_, Content> {
        self.0.lock().expect("no panic under this lock")
    }
}

/// The offsets in the name `CLUSTER/GROUP/BASE-NEXT-EPOCH-ATTEMPT.segment`, if it is of `group`.
fn offsets_of(name: &str, group: GroupId) -> Option<Range<i64>> {
    let (_, file) = name.split_once(&format!("/{}/", group.0))?;
    let mut numbers = file.split('-').map(str::parse);
    Some(numbers.next()?.ok()?..numbers.next()?.ok()?)
}

struct Connection {
    store: SimObjects,
    recorder: Recorder,
}

impl Connection {
    fn call<T: Send + 'static>(
        &self,
        effect: impl FnOnce(&mut Content, &Recorder) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        let (store, recorder) = (self.store.clone(), self.recorder.clone());
        let [request, answer] = [(); 2].map(|()| {
            let Content {
                rng,
                outage,
                can_stall,
                ..
            } = &mut *store.content();
            let stalls = rng.random_bool(SLOW) && *can_stall;
            let longest_ms = if stalls { 2_500 } else { 30 };
            let delay = Duration::from_millis(rng.random_range(1..longest_ms));
            let fails = rng.random_bool(FAILURES) || outage.contains(&recorder.now());
            async move {
                time::sleep(delay).await;
                if fails {
                    Err(Error::Failed("the connection was reset".to_owned()))
                } else {
                    Ok(())
                }
            }
        });
        Box::pin(async move {
            request.await?;
            let result = effect(&mut store.content(), &recorder);
            answer.await.and(result)
        })
    }
}

impl ObjectStore for Connection {
    fn put(&self, name: &str, bytes: Bytes) -> Pending<()> {
        let name = name.to_owned();
        self.call(move |content, recorder| {
            let mut stored = bytes.to_vec();
            if !stored.is_empty() && content.rng.random_bool(DAMAGED_UPLOADS) && content.can_corrupt
            {
                let at = content.rng.random_range(0..stored.len());
                // Another bit than in a read, which must not repair it.
                stored[at] ^= 2;
                recorder.sometimes("remote storage corrupted an upload");
            }
            let object = Object {
                bytes: stored.into(),
                sent: bytes,
                is_verified: false,
            };
            content.objects.insert(name, object);
            Ok(())
        })
    }

    fn read(&self, name: &str, range: Range<u64>) -> Pending<Bytes> {
        let name = name.to_owned();
        self.call(move |content, recorder| {
            let object = content.objects.get_mut(&name).ok_or(Error::NotFound)?;
            let within = |position: u64| object.bytes.len().min(position as usize);
            let mut bytes = object.bytes[within(range.start)..within(range.end)].to_vec();
            // An object of a run is so small that its upload is verified with one read.
            if bytes.len() < object.bytes.len() {
                recorder.sometimes("records were read from remote storage");
            } else if content.hides_damage {
                return Ok(object.sent.clone());
            }
            if !bytes.is_empty() && content.rng.random_bool(FAILURES) && content.can_corrupt {
                let at = content.rng.random_range(0..bytes.len());
                bytes[at] ^= 1;
                recorder.sometimes("remote storage returned a wrong bit");
            }
            object.is_verified |= bytes == object.sent;
            Ok(bytes.into())
        })
    }

    fn list(&self, dir: &str) -> Pending<Vec<String>> {
        let dir = format!("{dir}/");
        self.call(move |content, _| {
            let names = content.objects.keys();
            let names = names.filter_map(|name| name.strip_prefix(&dir)?.split('/').next());
            let names: BTreeSet<String> = names.map(str::to_owned).collect();
            Ok(names.into_iter().collect())
        })
    }

    fn delete(&self, name: &str) -> Pending<()> {
        let name = name.to_owned();
        self.call(move |content, recorder| {
            if content.objects.remove(&name).is_some() {
                recorder.sometimes("an unused object was deleted from remote storage");
            }
            Ok(())
        })
    }
}
