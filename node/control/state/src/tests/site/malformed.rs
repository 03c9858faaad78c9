//! A standby checks each batch: it comes from another cluster.

use super::*;
use kv::site::{CopiedKey, KeyBatch};

const INVALID: Option<Refusal> = Some(Refusal::Invalid);

fn key_value(key_bytes: usize, mod_revision: u64) -> KeyValue {
    KeyValue {
        key: vec![b'k'; key_bytes].into(),
        mod_revision,
        ..KeyValue::default()
    }
}

fn event(key_bytes: usize, revision: u64) -> KeyEvent {
    KeyEvent {
        kv: key_value(key_bytes, revision),
        ..KeyEvent::default()
    }
}

fn key(key_bytes: usize, revision: u64, sub: usize) -> CopiedKey {
    CopiedKey {
        kv: key_value(key_bytes, revision),
        sub: sub as u32,
    }
}

/// A batch that continues the keys of `standby`.
fn batch(standby: &TestState, revision: u64, events: &[KeyEvent], keys: &[CopiedKey]) -> KeyBatch {
    KeyBatch {
        from: feed(&standby.0, &FeedQuery::Position).unwrap().cursor,
        events: events.to_vec(),
        revision,
        keys: keys.to_vec(),
        ..KeyBatch::default()
    }
}

/// Applies the batch to a copy of `standby`.
fn refusal_of(standby: &TestState, batch: KeyBatch) -> Option<Refusal> {
    TestState(standby.0.clone()).try_site(SiteStep::Keys(batch.into()))
}

#[test]
fn standby_takes_only_ordered_events_of_new_revisions() {
    // It is at revision 1.
    let (_, standby) = synced_pair(None);
    let check =
        |revision, events: &[_]| refusal_of(&standby, batch(&standby, revision, events, &[]));
    assert_eq!(check(3, &[event(1, 2), event(KEY_BYTES_MAX, 4)]), None);
    assert_eq!(check(3, &[event(1, 3), event(1, 2)]), INVALID);
    for (bytes, revision) in [(0, 2), (KEY_BYTES_MAX + 1, 2), (1, 1), (1, 5)] {
        assert_eq!(check(3, &[event(bytes, revision)]), INVALID);
    }
    let refusals = [0, 1, (1 << 62) - 1, 1 << 62].map(|revision| check(revision, &[]));
    assert_eq!(refusals, [INVALID, None, None, INVALID]);
}

#[test]
fn standby_takes_only_valid_keys_and_only_in_a_copy() {
    let (_, mut standby) = synced_pair(None);
    let check = |standby: &TestState, keys: &[_], ends_copy| {
        let batch = batch(standby, 3, &[], keys);
        refusal_of(standby, KeyBatch { ends_copy, ..batch })
    };
    let valid = [key(KEY_BYTES_MAX, 3, CHANGES_MAX)];
    assert_eq!(check(&standby, &valid, false), INVALID);
    assert_eq!(check(&standby, &[], true), INVALID);
    standby.site(SiteStep::StartCopy(Nothing {}));
    assert_eq!(check(&standby, &valid, false), None);
    assert_eq!(check(&standby, &[], true), None);
    for (bytes, revision, sub) in [
        (0, 3, 0),
        (KEY_BYTES_MAX + 1, 3, 0),
        (1, 4, 0),
        (1, 3, u32::MAX as usize),
    ] {
        let keys = [key(bytes, revision, sub)];
        assert_eq!(check(&standby, &keys, false), INVALID);
    }
}

#[test]
fn standby_takes_a_bounded_number_of_changes() {
    let mut standby = TestState::new().paired(false, None);
    let events = vec![event(1, 1); 10_000];
    let too_many = batch(&standby, 0, &events, &[key(1, 0, 0)]);
    assert_eq!(refusal_of(&standby, too_many), INVALID);
    // All of them are a part of one revision.
    let refusals = [10_000, 1].map(|count| {
        let next = batch(&standby, 0, &events[..count], &[]);
        standby.try_site(SiteStep::Keys(next.into()))
    });
    assert_eq!(refusals, [None, None]);
}
