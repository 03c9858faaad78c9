//! What holds between the records of keys, events and leases after every entry.

use crate::keys;
use crate::namespace::{Namespace, namespace_of, namespaces};
use crate::record::{self, Meta, StoredEvent, Version, decode, encode};
use base::view::{Bounds, Error, View, record_hash};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// A state with a larger family of records is not checked, so that a check has a bounded cost.
const FAMILY_BYTES_MAX: usize = 512 << 10;

type Records = BTreeMap<Bytes, Bytes>;

/// Panics if the records contradict each other. It reads all of them: for tests and samples.
pub fn check_invariants(view: &dyn View) -> Result<(), Error> {
    let (meta, _) = record::founded(view)?;
    // A standby removes and moves its records over many entries.
    if meta.phase().is_installing() {
        return Ok(());
    }
    let [current, former, history, links, _] =
        keys::data_ranges().map(|range| read_family(view, range));
    let leases = read_family(view, keys::lease_range());
    let (Some(current), Some(former), Some(history), Some(links), Some(leases)) =
        (current?, former?, history?, links?, leases?)
    else {
        return Ok(());
    };
    let has_event = |key: &Bytes, version: Version| {
        let place = keys::history(version.mod_revision, version.sub);
        let Some(raw) = history.get(&place) else {
            return Ok(false);
        };
        let kv = decode::<StoredEvent>("event", raw.clone())?.event.kv;
        let written = Version::of(&kv, version.sub, record_hash(&place, raw));
        Ok::<_, Error>(kv.key == key && written == version)
    };

    let namespaces = namespaces(view)?;
    if meta.has_namespaces() {
        check_accounts(&meta, &namespaces, &current, &former)?;
    }

    assert_eq!(current.len() as u64, meta.keys, "all keys are counted");
    let mut needed_links = BTreeSet::new();
    for (key, raw) in current {
        let (key, version) = (keys::user_key(&key), decode("version", raw)?);
        assert!(
            has_event(&key, version)?,
            "the last write of a key stays in history"
        );
        let kv = version.without_value(key);
        if kv.lease != 0 {
            let lease = keys::lease(kv.lease);
            assert!(leases.contains_key(&lease), "the lease of a key exists");
            needed_links.insert(keys::lease_key(kv.lease, &kv.key));
        }
    }
    assert!(
        links.keys().eq(&needed_links),
        "a lease is linked to exactly its keys"
    );

    let mut history_bytes = 0;
    for (key, raw) in &former {
        let (key, version) = (keys::former_user_key(key), decode("version", raw.clone())?);
        assert!(
            has_event(&key, version)?,
            "a former version has its value in history"
        );
        history_bytes += version.stored_bytes(&key);
    }
    assert_eq!(history_bytes, meta.history_bytes, "all history is counted");

    for (key, raw) in &history {
        let (revision, sub) = keys::history_position(key);
        let past: StoredEvent = decode("event", raw.clone())?;
        assert_eq!(past.event.kv.mod_revision, revision);
        assert!(revision <= meta.revision, "no event is in the future");
        let indexed = former.get(&keys::former(&past.event.kv.key, revision, sub));
        let namespace = namespace_of(&past.event.kv.key).and_then(|prefix| namespaces.get(prefix));
        let own_compacted = namespace.map_or(0, |namespace| namespace.compacted);
        if revision > meta.compacted.max(own_compacted) {
            let ended = past.former.as_ref().map(encode);
            assert_eq!(
                indexed,
                ended.as_ref(),
                "the index has each readable version"
            );
        } else if (revision, sub) < (meta.sweep_revision, meta.sweep_sub) {
            let is_needless = past.event.deleted && revision != meta.kept_revision;
            assert!(
                indexed.is_none() && !is_needless,
                "the sweep leaves nothing behind"
            );
        }
    }
    Ok(())
}

fn check_accounts(
    meta: &Meta,
    namespaces: &BTreeMap<String, Namespace>,
    current: &Records,
    former: &Records,
) -> Result<(), Error> {
    let current = (current.iter()).map(|(key, raw)| (keys::user_key(key), raw, false));
    let former = (former.iter()).map(|(key, raw)| (keys::former_user_key(key), raw, true));
    let mut counted = BTreeMap::<String, (u64, u64)>::new();
    for (key, raw, is_former) in current.chain(former) {
        if let Some(prefix) = namespace_of(&key) {
            let bytes = decode::<Version>("version", raw.clone())?.stored_bytes(&key);
            let (all, history) = counted.entry(prefix.to_owned()).or_default();
            *all += bytes;
            *history += if is_former { bytes } else { 0 };
        }
    }

    let stored = namespaces.iter().filter(|(_, stored)| stored.bytes > 0);
    let stored =
        stored.map(|(prefix, stored)| (prefix.clone(), (stored.bytes, stored.history_bytes)));
    assert_eq!(counted, stored.collect(), "each namespace is counted");
    let history_bytes: u64 = counted.values().map(|(_, history)| history).sum();
    assert_eq!(history_bytes, meta.namespaces_history_bytes);
    assert_eq!(namespaces.len() as u64, meta.namespace_count);
    Ok(())
}

/// None if it is too large.
fn read_family(view: &dyn View, (start, end): Bounds) -> Result<Option<Records>, Error> {
    let (mut records, mut bytes) = (Records::new(), 0);
    for record in view.scan(&start, &end) {
        let (key, value) = record?;
        bytes += key.len() + value.len();
        if bytes > FAMILY_BYTES_MAX {
            return Ok(None);
        }
        records.insert(key, value);
    }
    Ok(Some(records))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Batch;
    use crate::command::{LeaseGrant, Put};
    use base::view::{APPLIED_KEY, Applied, FORMAT, META_KEY, Memory, Overlay};

    /// Checks a state with one key, written twice and with a lease, that lacks the record `lost`.
    fn check_without(lost: Bytes) {
        let mut memory = Memory::default();
        let mut over = Overlay::new(&memory, 0);
        let meta = Meta {
            format: FORMAT,
            ..Meta::default()
        };
        let mut batch = Batch {
            over: &mut over,
            meta,
        };
        let grant = LeaseGrant { ttl_ms: 1, id: 7 };
        assert!(
            batch
                .run(1, 0, |keys, at| keys.lease_grant(at, &grant))
                .0
                .is_ok()
        );
        let put = Put {
            key: "a".into(),
            lease: 7,
            ..Put::default()
        };
        for index in [2, 3] {
            assert!(
                batch
                    .run(index, 0, |keys, at| keys.put_command(at, &put))
                    .0
                    .is_ok()
            );
        }
        let meta = encode(&batch.meta);
        let mut writes = over.into_writes();
        writes.set(Bytes::from_static(&META_KEY), Some(meta));
        writes.set(
            Bytes::from_static(&APPLIED_KEY),
            Some(encode(&Applied::default())),
        );
        writes.set(lost, None);
        memory.write(&writes);
        check_invariants(&memory).unwrap();
    }

    #[test]
    fn a_complete_state_passes() {
        check_without(keys::current(b"other"));
    }

    #[test]
    #[should_panic = "a lease is linked to exactly its keys"]
    fn a_lost_link_is_found() {
        check_without(keys::lease_key(7, b"a"));
    }

    #[test]
    #[should_panic = "a former version has its value in history"]
    fn a_lost_event_is_found() {
        check_without(keys::history(1, 0));
    }
}
