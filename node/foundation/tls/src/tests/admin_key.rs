//! Admin keys of managers, workers and strangers.

use super::{Cluster, NOW_MS, subject};
use identity::admin_key::{AdminKeyRefused, PREFIX, check, create};
use identity::trust::Rejection;
use proptest::prelude::*;

const HOUR_MS: u64 = 60 * 60 * 1000;

#[test]
fn admin_key_of_a_manager_is_accepted_until_its_end() {
    let mut cluster = Cluster::new(1);
    let trust = cluster.record.trust(cluster.id);
    let manager = cluster.issue("manager/7", NOW_MS);
    let key = create(&manager, NOW_MS + HOUR_MS);
    let accepted = check(&key, &trust, NOW_MS).unwrap();
    assert_eq!(accepted.identity.subject, subject("manager/7"));
    let at = |now_ms| check(&key, &trust, now_ms).map(drop);
    assert_eq!(at(NOW_MS + HOUR_MS - 1), Ok(()));
    assert_eq!(at(NOW_MS + HOUR_MS), Err(AdminKeyRefused::Expired));
    assert_eq!(at(NOW_MS - 24 * HOUR_MS), Err(AdminKeyRefused::TooLong));
}

#[test]
fn expired_certificate_of_a_manager_makes_no_admin_keys() {
    let mut cluster = Cluster::new(1);
    let trust = cluster.record.trust(cluster.id);
    let manager = cluster.issue("manager/7", NOW_MS);
    let at = |now_ms| {
        let key = create(&manager, now_ms + HOUR_MS);
        check(&key, &trust, now_ms).map(drop)
    };
    let expired = AdminKeyRefused::Rejected(Rejection::Expired);
    assert_eq!(at(NOW_MS + 8 * 24 * HOUR_MS), Err(expired));
    assert_eq!(at(0), Ok(()), "the clock starts in 1970");
}

#[test]
fn only_managers_of_the_cluster_make_admin_keys() {
    let (mut cluster, mut other) = (Cluster::new(1), Cluster::new(2));
    let trust = cluster.record.trust(cluster.id);
    let end_ms = NOW_MS + HOUR_MS;
    for holder in ["worker/7", "user/ann"] {
        let key = create(&cluster.issue(holder, NOW_MS), end_ms);
        assert_eq!(
            check(&key, &trust, NOW_MS),
            Err(AdminKeyRefused::Wrong),
            "{holder}"
        );
    }
    let outsider = create(&other.issue("manager/7", NOW_MS), end_ms);
    let unknown = AdminKeyRefused::Rejected(Rejection::UnknownCa);
    assert_eq!(check(&outsider, &trust, NOW_MS), Err(unknown));
}

#[test]
fn changed_admin_key_is_refused() {
    let mut cluster = Cluster::new(1);
    let trust = cluster.record.trust(cluster.id);
    let manager = cluster.issue("manager/7", NOW_MS);
    let key = create(&manager, NOW_MS + HOUR_MS);
    let letters: Vec<char> = key.chars().collect();
    for at in PREFIX.len()..letters.len() - 1 {
        let mut changed = letters.clone();
        changed[at] = if changed[at] == 'A' { 'B' } else { 'A' };
        let changed: String = changed.into_iter().collect();
        assert!(check(&changed, &trust, NOW_MS).is_err(), "letter {at}");
    }
    assert!(check(&key[..key.len() - 4], &trust, NOW_MS).is_err());
    proptest!(|(text in "(swa-)?[0-9a-zA-Z_-]{0,40}.{0,3}")| {
        prop_assert!(check(&text, &trust, NOW_MS).is_err());
    });
}
