//! The storage of backups: objects in memory. Each call takes a random time, and may fail
//! before or after it has taken effect.
//!
//! The methods for checkers take and return names without the suffix of encrypted objects.

use backup::encryption::{self, SUFFIX as ENCRYPTED};
use backup::keys::{Keyring, open_sealed};
use bytes::Bytes;
use futures::TryStreamExt;
use rand::RngExt;
use rt::Rngs;
use rt::net::BoxFuture;
use rt::storage::Storage;
use rt::storage::{Content, Error, NestedObject, Object, StorageDriver};
use scenarios::{Failure, failure};
use secrets::recovery::RecoveryKey;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use workloads::salt::Salted;

/// Every unencrypted object of a backup contains one of these: the footers of the four formats, a
/// field of the manifest, and a topic's name.
const PLAINTEXTS: [&str; 6] = [
    "SEABKUP",
    "SEAPART",
    "SEALOG\0",
    "SEARECS",
    "snapshot_checksum",
    topics::OFFSETS,
];

/// A clone is the same storage.
#[derive(Clone)]
pub(crate) struct MemoryStorage {
    objects: Arc<Mutex<Objects>>,
    /// Whether these credentials may delete even in an append-only storage.
    is_pruner: bool,
    /// Whether no request of this client fails.
    is_checker: bool,
}

struct Objects {
    by_name: BTreeMap<String, Bytes>,
    /// The storage's clock advances by a millisecond with each write. So it is decades behind, and
    /// a pruner spares no pack for its age.
    now_ms: u64,
    modified_ms: BTreeMap<String, u64>,
    deleted: BTreeSet<String>,
    /// The original contents of corrupt objects.
    intact: BTreeMap<String, Bytes>,
    rng: Salted,
    failure_share: f64,
    fails_next_cut: bool,
    is_append_only: bool,
    /// The first object that was written with a known plaintext.
    plaintext: Option<String>,
    /// The first removal that was announced by somebody who cannot carry it out.
    futile_removal: Option<String>,
    latency_ms_max: u64,
}

/// The two numbers after the cluster id in an object's name. A part of the log has its first and
/// last entry there. Other objects begin with the entry at which they were taken.
pub(super) fn entries(name: &str) -> (u64, u64) {
    let number = |at: usize| name.split(['-', '.']).nth(at)?.parse::<u64>().ok();
    number(1).zip(number(2)).unwrap_or_default()
}

impl MemoryStorage {
    pub(crate) fn new(rng: Salted) -> Self {
        let by_name = BTreeMap::new();
        let objects = Arc::new(Mutex::new(Objects {
            by_name,
            now_ms: 0,
            modified_ms: BTreeMap::new(),
            rng,
            deleted: BTreeSet::new(),
            intact: BTreeMap::new(),
            failure_share: 0.0,
            fails_next_cut: false,
            is_append_only: false,
            plaintext: None,
            futile_removal: None,
            latency_ms_max: 30,
        }));
        MemoryStorage {
            objects,
            is_pruner: false,
            is_checker: false,
        }
    }

    /// Makes this share of the calls fail from now on.
    pub(crate) fn fail(&self, share: f64) {
        self.objects().failure_share = share;
    }

    pub(crate) fn without_faults(&self) -> Self {
        MemoryStorage {
            is_checker: true,
            ..self.clone()
        }
    }

    /// Whether the next upload of archived records fails.
    pub(super) fn fail_next_cut(&self, fails: bool) {
        self.objects().fails_next_cut = fails;
    }

    pub(crate) fn set_latency(&self, ms_max: u64) {
        self.objects().latency_ms_max = ms_max;
    }

    /// The storage as commands use it.
    pub(crate) fn open(&self) -> Storage {
        Storage::new(self.clone())
    }

    /// From now on, only [`Self::open_for_pruner`] may delete.
    pub(super) fn deny_deletes(&self) {
        self.objects().is_append_only = true;
    }

    pub(super) fn is_append_only(&self) -> bool {
        self.objects().is_append_only
    }

    pub(super) fn open_for_pruner(&self) -> Storage {
        Storage::new(MemoryStorage {
            is_pruner: true,
            ..self.clone()
        })
    }

    /// The storage as a reader with these recovery keys sees it.
    pub(crate) async fn decrypted(&self, recovery_keys: &[String]) -> Result<Storage, Failure> {
        let keys = Keyring::default();
        for text in recovery_keys {
            let opened = open_sealed(&self.open(), &RecoveryKey::parse(text)?.pair()).await;
            keys.add(opened.map_err(|error| error.to_string())?);
        }
        Ok(encryption::wrap(
            self.open(),
            &keys,
            &Rngs::from_seed([0; 32]),
        ))
    }

    /// The id of the storage key in the header of an object; none if it is not encrypted.
    pub(super) fn key_of(&self, name: &str) -> Option<u64> {
        let objects = self.objects();
        let stored = objects.by_name.get(&format!("{name}{ENCRYPTED}"))?;
        Some(u64::from_le_bytes(*stored.get(8..)?.first_chunk()?))
    }

    pub(crate) fn check_encrypted(&self) -> Result<(), Failure> {
        match &self.objects().plaintext {
            Some(name) => Err(failure!(NoPlaintextSecrets, "backup_is_plaintext: {name}")),
            None => Ok(()),
        }
    }

    pub(super) fn check_no_futile_removal(&self) -> Result<(), Failure> {
        match &self.objects().futile_removal {
            Some(name) => Err(failure!(
                UnsafeSteps,
                "futile_removal: {name} was written without the permission to delete"
            )),
            None => Ok(()),
        }
    }

    /// A backup among `created` may be gone only if another one was at least `age_ms` newer. Only
    /// backups with topics have their times in their names.
    pub(super) fn check_age<'a>(
        &self,
        created: impl Iterator<Item = &'a String>,
        age_ms: u64,
    ) -> Result<(), Failure> {
        let time_ms = |name: &str| {
            name.strip_suffix(".backup")?
                .split('-')
                .nth(3)?
                .parse::<u64>()
                .ok()
        };
        let (present, deleted) = (self.backups(), self.objects().deleted.clone());
        let newest_ms = present
            .iter()
            .chain(&deleted)
            .filter_map(|name| time_ms(name))
            .max();
        let has_all_times = present.iter().all(|name| time_ms(name).is_some());

        for name in created.filter(|name| has_all_times && deleted.contains(*name)) {
            if time_ms(name).is_some_and(|time_ms| Some(time_ms + age_ms) > newest_ms) {
                return Err(failure!(
                    RestoreComplete,
                    "pruned_early: {name} had to stay for {age_ms} ms, beside {present:?}"
                ));
            }
        }
        Ok(())
    }

    /// The names of the backups of one cluster, the oldest one first.
    pub(crate) fn backups(&self) -> Vec<String> {
        let (mut backups, markers) = (self.names(".backup"), self.names(".withdrawn"));
        backups.retain(|name| !markers.contains(&format!("{name}.withdrawn")));
        backups
    }

    pub(crate) fn names(&self, suffix: &str) -> Vec<String> {
        let objects = self.objects();
        let all = objects.by_name.keys().map(|name| plain_name(name));
        let names = BTreeSet::from_iter(all.filter(|name| name.ends_with(suffix)));
        names.into_iter().map(str::to_owned).collect()
    }

    /// The last entry up to which the archived log continues `entry` without a gap.
    pub(super) fn log_end(&self, mut entry: u64) -> u64 {
        for name in self.names(".log") {
            let (first, last) = entries(&name);
            if first <= entry + 1 {
                entry = entry.max(last);
            }
        }
        entry
    }

    /// Each part of the log must have continued another one, or a backup.
    pub(super) fn check_log(&self) -> Result<(), Failure> {
        let objects = self.objects();
        let all = objects.by_name.keys().chain(&objects.deleted);
        let all = all.map(|name| plain_name(name));
        let parts = all
            .clone()
            .filter(|name| name.ends_with(".log"))
            .map(entries);
        let backups = all
            .filter(|name| name.ends_with(".backup"))
            .map(|name| entries(name).0);
        let ends = BTreeSet::from_iter(backups.chain(parts.clone().map(|(_, last)| last)));
        for (first, _) in parts {
            if !ends.contains(&(first - 1)) {
                return Err(failure!(
                    RestoreComplete,
                    "the archiver skipped to entry {first}"
                ));
            }
        }
        Ok(())
    }

    /// A restored cluster or a standby must not continue the schedule of its source.
    pub(super) fn check_one_cluster(&self) -> Result<(), Failure> {
        let backups = self.backups();
        let clusters = BTreeSet::from_iter(backups.iter().map(|name| name.split('-').next()));
        if clusters.len() > 1 {
            return Err(failure!(
                UnsafeSteps,
                "a copy uses its source's storage: {backups:?}"
            ));
        }
        Ok(())
    }

    /// Neither the newest `keep` backups nor the archive after them may have been deleted.
    pub(super) fn check_kept(&self, keep: usize) -> Result<(), Failure> {
        let (backups, objects) = (self.backups(), self.objects());
        let oldest = backups.get(backups.len().saturating_sub(keep));
        let index = oldest.map_or(0, |name| entries(name).0);
        for name in &objects.deleted {
            let (first, last) = entries(name);
            let is_needed = match name.rsplit('.').next() {
                Some("backup") => backups.len() < keep || first > index,
                Some("log") => last > index,
                Some("records") => first >= index,
                _ => false,
            };
            if is_needed {
                return Err(failure!(
                    RestoreComplete,
                    "--keep-last {keep} deleted {name} beside {backups:?}"
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn remove(&self, name: &str) {
        let name = self.stored_name(name);
        self.objects().by_name.remove(&name);
    }

    /// Flips one bit of an object, or cuts off its end.
    pub(crate) fn damage(&self, name: &str) {
        let name = &self.stored_name(name);
        let Objects {
            by_name,
            intact,
            rng,
            ..
        } = &mut *self.objects();
        intact.insert(name.to_owned(), by_name[name].clone());
        let mut bytes = by_name[name].to_vec();
        let at = rng.random_range(0..bytes.len());
        if rng.random_bool(0.25) {
            bytes.truncate(at);
        } else {
            bytes[at] ^= 1 << rng.random_range(0..8);
        }
        by_name.insert(name.to_owned(), bytes.into());
    }

    /// Undoes [`Self::damage`].
    pub(super) fn repair(&self) {
        let objects = &mut *self.objects();
        objects.by_name.append(&mut objects.intact);
    }

    fn stored_name(&self, name: &str) -> String {
        let encrypted = format!("{name}{ENCRYPTED}");
        if self.objects().by_name.contains_key(&encrypted) {
            encrypted
        } else {
            name.to_owned()
        }
    }

    fn may_delete(&self) -> bool {
        self.is_pruner || !self.is_append_only()
    }

    fn call<T>(
        &self,
        effect: impl FnOnce(&mut Objects) -> Result<T, Error> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Error>> {
        let ms_max = self.objects().latency_ms_max;
        let delay = Duration::from_millis(self.objects().rng.random_range(1..ms_max));
        let storage = self.clone();
        Box::pin(async move {
            madsim::time::sleep(delay).await;
            let mut objects = storage.objects();
            let share = objects.failure_share;
            if storage.is_checker || !objects.rng.random_bool(share) {
                return effect(&mut objects);
            }
            if objects.rng.random_bool(0.5) {
                effect(&mut objects)?;
            }
            Err(Error::Failed("503 Service Unavailable".to_owned()))
        })
    }

    fn objects(&self) -> MutexGuard<'_, Objects> {
        self.objects.lock().expect("no panic under this lock")
    }
}

fn plain_name(stored: &str) -> &str {
    stored.strip_suffix(ENCRYPTED).unwrap_or(stored)
}

fn has_plaintext(content: &[u8]) -> bool {
    let is_at = |at: usize, known: &str| content[at..].starts_with(known.as_bytes());
    // One cheap pass first, because every byte of every backup comes through here.
    let mut starts = (0..content.len()).filter(|&at| matches!(content[at], b'S' | b's' | b'_'));
    starts.any(|at| PLAINTEXTS.iter().any(|known| is_at(at, known)))
}

impl StorageDriver for MemoryStorage {
    fn put(&self, name: &str, content: Content) -> BoxFuture<'static, Result<(), Error>> {
        let (storage, name) = (self.clone(), name.to_owned());
        Box::pin(async move {
            let parts = content.try_collect::<Vec<Bytes>>().await;
            let parts = parts.map_err(|error| Error::Failed(error.to_string()))?;
            let (content, may_delete) = (parts.concat(), storage.may_delete());
            let stored = storage.call(move |objects| {
                if objects.plaintext.is_none() && has_plaintext(&content) {
                    objects.plaintext = Some(name.clone());
                }
                if name.ends_with(".removal") && !may_delete {
                    objects.futile_removal.get_or_insert(name.clone());
                }
                if plain_name(&name).ends_with(".records")
                    && std::mem::take(&mut objects.fails_next_cut)
                {
                    return Err(Error::Failed("500 Internal Server Error".to_owned()));
                }
                objects.now_ms += 1;
                objects.modified_ms.insert(name.clone(), objects.now_ms);
                objects.by_name.insert(name, content.into());
                Ok(())
            });
            stored.await
        })
    }

    fn read(&self, name: &str, range: Range<u64>) -> BoxFuture<'static, Result<Bytes, Error>> {
        let name = name.to_owned();
        self.call(move |objects| {
            let object = objects.by_name.get(&name).ok_or(Error::NotFound(name))?;
            let end = object.len().min(range.end as usize);
            Ok(object.slice(end.min(range.start as usize)..end))
        })
    }

    fn list(&self) -> BoxFuture<'static, Result<Vec<Object>, Error>> {
        self.call(|objects| {
            let all = objects.by_name.iter();
            let outermost = all.filter(|(name, _)| !name.contains('/'));
            let listed = outermost.map(|(name, bytes)| Object {
                name: name.clone(),
                bytes: bytes.len() as u64,
            });
            Ok(listed.collect())
        })
    }

    fn list_under(&self, dir: &str) -> BoxFuture<'static, Result<Vec<NestedObject>, Error>> {
        let prefix = format!("{dir}/");
        self.call(move |objects| {
            let all = objects.by_name.iter();
            let nested = all.filter(|(name, _)| name.starts_with(&prefix));
            let listed = nested.map(|(name, bytes)| NestedObject {
                name: name.clone(),
                bytes: bytes.len() as u64,
                modified_ms: objects.modified_ms[name],
            });
            Ok(listed.collect())
        })
    }

    fn delete(&self, name: &str) -> BoxFuture<'static, Result<(), Error>> {
        let (name, may_delete) = (name.to_owned(), self.may_delete());
        self.call(move |objects| {
            if !may_delete {
                return Err(Error::Denied("403 Forbidden".to_owned()));
            }
            if objects.by_name.remove(&name).is_some() {
                objects.deleted.insert(plain_name(&name).to_owned());
            }
            Ok(())
        })
    }
}
