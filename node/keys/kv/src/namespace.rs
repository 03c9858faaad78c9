//! The keys of a built-in service, which have their own account of bytes and their own compaction.
//!
//! A namespace is a prefix `_stack/STACK/SERVICE/`. Revisions are shared with all other keys, but a
//! namespace can be compacted further than the store. Its history is then removed by a sweep over
//! its former versions, and not over the events, most of which belong to others. A read at an older
//! revision fails if its range touches that namespace.
//!
//! Both sweeps remove the versions of a key oldest first, and either may come first. So the sweep
//! of the store checks whether a version of a namespace is still there.

use crate::batch::{Abort, Batch, refuse};
use crate::command::{CompactNamespace, NamespaceLimit};
use crate::index::KeyRange;
use crate::keys;
use crate::record::{Meta, StoredEvent, Version, decode, encode, fetch};
use base::error::Refusal;
use base::feature_level;
use base::view::{Error, View, record_hash};
use bytes::Bytes;
use std::collections::BTreeMap;

const ROOT: &str = "_stack/";
/// Number of versions and bytes after which one entry ends its sweep.
const SWEEP_MAX: (usize, usize) = (10_240, 64 << 20);

/// The stored state of a namespace. One without data has none.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Namespace {
    /// Size of its keys with their history, about.
    #[prost(uint64, tag = "1")]
    pub bytes: u64,
    /// The part of `bytes` that replaced and deleted versions take.
    #[prost(uint64, tag = "2")]
    pub history_bytes: u64,
    /// Earlier revisions are no longer readable. The store may be compacted further.
    #[prost(uint64, tag = "3")]
    pub compacted: u64,
    /// The record at which the removal of its compacted history continues; empty when that is done.
    #[prost(bytes = "bytes", tag = "4")]
    pub sweep_from: Bytes,
}

/// The prefix of the namespace that contains `key`.
pub fn namespace_of(key: &[u8]) -> Option<&str> {
    let rest = key.strip_prefix(ROOT.as_bytes())?;
    let mut slashes = (0..rest.len()).filter(|at| rest[*at] == b'/');
    let end = ROOT.len() + slashes.nth(1)? + 1;
    str::from_utf8(&key[..end]).ok()
}

/// The name of the stack in the prefix of a namespace.
pub fn stack_of(prefix: &str) -> &str {
    prefix.split('/').nth(1).unwrap_or_default()
}

/// All namespaces that have a state, by prefix.
pub fn namespaces(view: &dyn View) -> Result<BTreeMap<String, Namespace>, Error> {
    let (start, end) = keys::namespace_range();
    let records = view.scan(&start, &end).map(|record| {
        let (key, raw) = record?;
        let prefix = String::from_utf8_lossy(&keys::user_key(&key)).into_owned();
        Ok((prefix, decode("namespace", raw)?))
    });
    records.collect()
}

/// The highest revision up to which a namespace in the range is compacted. It may be zero instead
/// if that is below `wanted`.
pub(crate) fn compacted_in(
    view: &dyn View,
    meta: &Meta,
    (key, range_end): (&Bytes, &Bytes),
    wanted: u64,
) -> Result<u64, Error> {
    if wanted == 0 || wanted > meta.namespaces_compacted {
        return Ok(0);
    }

    let around_start = match namespace_of(key) {
        Some(prefix) => fetch(view, "namespace", &keys::namespace(prefix.as_bytes()))?,
        None => None,
    };
    let mut compacted = around_start.map_or(0, |namespace: Namespace| namespace.compacted);

    let range = KeyRange::new(key, range_end);
    for record in view.scan(&keys::namespace(key), &keys::namespace_range().1) {
        let (record_key, raw) = record?;
        if !range.contains(&keys::user_key(&record_key)) {
            break;
        }
        compacted = compacted.max(decode::<Namespace>("namespace", raw)?.compacted);
    }
    Ok(compacted)
}

impl Meta {
    pub(crate) fn has_namespaces(&self) -> bool {
        self.feature_level >= feature_level::V0_3
    }

    /// The history of all keys is complete after this revision.
    pub(crate) fn compacted_anywhere(&self) -> u64 {
        self.compacted.max(self.namespaces_compacted)
    }
}

impl Batch<'_, '_> {
    /// Refuses a command that would add to a namespace which has reached its limit.
    pub fn check_limits(&self, limits: &[NamespaceLimit]) -> Result<(), Abort> {
        for limit in limits {
            if self.namespace(&limit.prefix)?.bytes >= limit.bytes {
                let message = format!(
                    "the keys below {} have used up their quota or their disk space: delete some, and compact",
                    limit.prefix
                );
                return Err(refuse(Refusal::NoSpace, message));
            }
        }
        Ok(())
    }

    /// Compacts a namespace, and removes a part of its history. Returns whether some remains.
    pub fn compact_namespace(&mut self, compact: &CompactNamespace) -> Result<bool, Abort> {
        let prefix = compact.prefix.as_str();
        if namespace_of(prefix.as_bytes()) != Some(prefix) {
            return Err(refuse(Refusal::Invalid, "the prefix is not a namespace"));
        }
        self.check_installed()?;

        let mut namespace = self.namespace(prefix)?;
        if compact.revision > self.meta.revision {
            let message = "the revision does not exist yet";
            return Err(refuse(Refusal::FutureRevision, message));
        } else if compact.revision > namespace.compacted.max(self.meta.compacted) {
            self.remove_deletions(prefix, namespace.compacted)?;
            namespace.compacted = compact.revision;
            namespace.sweep_from = keys::former_prefix_range(prefix).0;
            self.meta.namespaces_compacted = self.meta.namespaces_compacted.max(compact.revision);
        } else if compact.revision != 0 {
            let message = "the revision is already compacted";
            return Err(refuse(Refusal::Compacted, message));
        }
        self.update_namespace(prefix, |stored| *stored = namespace.clone())?;

        if namespace.sweep_from.is_empty() {
            return Ok(false);
        }
        let next = self.sweep_namespace(prefix, &namespace)?;
        self.update_namespace(prefix, |stored| stored.sweep_from = next.clone())?;
        Ok(!next.is_empty())
    }

    /// Opens the accounts of the keys that exist when the feature level is raised. It reads only
    /// the index.
    pub fn count_namespaces(&mut self) -> Result<(), Error> {
        let mut counted = BTreeMap::<String, Namespace>::new();
        let current = keys::current_prefix_range(ROOT);
        for ((start, end), is_former) in [(current, false), (keys::former_prefix_range(ROOT), true)]
        {
            for record in self.over.scan(&start, &end) {
                let (record_key, raw) = record?;
                let key = if is_former {
                    keys::former_user_key(&record_key)
                } else {
                    keys::user_key(&record_key)
                };
                let Some(prefix) = namespace_of(&key) else {
                    continue;
                };
                let bytes = decode::<Version>("version", raw)?.stored_bytes(&key);
                let namespace = counted.entry(prefix.to_owned()).or_default();
                namespace.bytes += bytes;
                namespace.history_bytes += if is_former { bytes } else { 0 };
            }
        }

        for (prefix, namespace) in counted {
            self.update_namespace(&prefix, |stored| *stored = namespace)?;
        }
        Ok(())
    }

    /// The namespace that accounts for `key`.
    pub(crate) fn account_of<'k>(&self, key: &'k [u8]) -> Option<&'k str> {
        namespace_of(key).filter(|_| self.meta.has_namespaces())
    }

    pub(crate) fn update_namespace(
        &mut self,
        prefix: &str,
        change: impl FnOnce(&mut Namespace),
    ) -> Result<(), Error> {
        let key = keys::namespace(prefix.as_bytes());
        let raw = self.over.get(&key)?;
        let old: Namespace = decode("namespace", raw.clone().unwrap_or_default())?;
        let mut new = old.clone();
        change(&mut new);

        let meta = &mut self.meta;
        meta.namespaces_history_bytes =
            (meta.namespaces_history_bytes + new.history_bytes).saturating_sub(old.history_bytes);
        let is_needed = new.bytes > 0 || new.compacted > meta.compacted;
        meta.namespace_count =
            (meta.namespace_count + u64::from(is_needed)).saturating_sub(raw.is_some().into());

        let encoded = is_needed.then(|| encode(&new));
        if encoded != raw {
            self.over.replace(key, raw.as_deref(), encoded);
        }
        Ok(())
    }

    fn namespace(&self, prefix: &str) -> Result<Namespace, Error> {
        let key = keys::namespace(prefix.as_bytes());
        Ok(fetch(&*self.over, "namespace", &key)?.unwrap_or_default())
    }

    /// Returns the record at which the next entry continues, or nothing at the end.
    fn sweep_namespace(&mut self, prefix: &str, namespace: &Namespace) -> Result<Bytes, Error> {
        let (versions_max, bytes_max) = SWEEP_MAX;
        let end = keys::former_prefix_range(prefix).1;
        let records = self.over.scan(&namespace.sweep_from, &end);
        let records: Vec<_> = records.take(versions_max + 1).collect::<Result<_, _>>()?;

        let mut read_bytes = 0;
        for (number, (place, raw)) in records.into_iter().enumerate() {
            if number == versions_max || read_bytes > bytes_max {
                self.over.count_read(read_bytes);
                return Ok(place);
            }
            let (revision, sub) = keys::former_position(&place);
            if revision > namespace.compacted {
                continue;
            }

            let key = keys::former_user_key(&place);
            self.remove_former(&key, (revision, sub), &decode("version", raw)?)?;
            // A watch may begin at the compacted revision, so its deletions stay until the next
            // one.
            let event_key = keys::history(revision, sub);
            if revision < namespace.compacted
                && let Some(event) = self.over.get(&event_key)?
            {
                read_bytes += event.len();
                if decode::<StoredEvent>("event", event.clone())?.event.deleted {
                    self.over.replace(event_key, Some(&event), None);
                }
            }
        }
        self.over.count_read(read_bytes);
        Ok(Bytes::new())
    }

    /// Removes the deletion events of a namespace that the last sweep has kept at `revision`. One
    /// whose former version is still there is left to the next sweep.
    fn remove_deletions(&mut self, prefix: &str, revision: u64) -> Result<(), Error> {
        let (start, end) = keys::history_range(revision, 0, revision);
        let mut deletions = Vec::new();
        for record in self.over.scan(&start, &end) {
            let (event_key, raw) = record?;
            self.over.count_read(raw.len());
            let event = decode::<StoredEvent>("event", raw.clone())?.event;
            if !event.deleted || !event.kv.key.starts_with(prefix.as_bytes()) {
                continue;
            }
            let (_, sub) = keys::history_position(&event_key);
            let former = keys::former(&event.kv.key, revision, sub);
            if self.over.get(&former)?.is_none() {
                deletions.push((record_hash(&event_key, &raw), event_key));
            }
        }

        for (hash, event_key) in deletions {
            self.over.remove_unread(event_key, hash);
        }
        Ok(())
    }
}
