//! A correct history passes, and each checker fails on a doctored one.

use super::*;
use crate::keys::history::{Api, Lease, Outcome, Rejection, Reply, Request, Role, Update, Watch};
use crate::keys::log::deletion;
use etcd::messages as pb;
use std::time::Duration;

const KEY: &str = "lock-a/7";
const LEASE: Lease = Lease {
    id: 7,
    ttl: Duration::from_secs(10),
};

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// The key after its first or second put.
fn version(version: i64) -> KeyValue {
    KeyValue {
        key: KEY.into(),
        value: "v".into(),
        version,
        create_revision: 1,
        mod_revision: version,
        lease: LEASE.id,
    }
}

fn found(revision: i64, kv: KeyValue) -> Outcome {
    Outcome::ok(
        Some(revision),
        Reply::Range {
            kvs: vec![kv],
            more: false,
            count: 1,
        },
    )
}

/// One operation a second: a grant, two puts, a get, and a query for the leader. The lease expires
/// after 11 seconds.
fn example() -> (History, ChangeLog) {
    let put = Request::Kv(pb::Operation::Put(pb::PutRequest {
        key: KEY.into(),
        value: "v".into(),
        lease: LEASE.id,
        ..Default::default()
    }));
    let get = Request::Kv(pb::Operation::Range(pb::RangeRequest {
        key: KEY.into(),
        ..Default::default()
    }));
    let written = |revision| {
        Outcome::ok(
            Some(revision),
            Reply::Put {
                prev: None,
                written: None,
            },
        )
    };
    let calls = [
        (
            Request::Grant(LEASE),
            Outcome::ok(Some(0), Reply::Lease(LEASE)),
        ),
        (put.clone(), written(1)),
        (put, written(2)),
        (get, found(2, version(2))),
        (
            Request::Leader("lock-a".into()),
            Outcome::ok(Some(2), Reply::Leader(Some(version(2)))),
        ),
    ];
    let operations = (0..).zip(calls).map(|(id, (request, outcome))| Operation {
        id,
        called: at(id),
        returned: at(id) + at(1) / 2,
        api: Api::Etcd,
        request,
        outcome,
        ..Operation::default()
    });
    let changes = vec![version(1), version(2), deletion(&KEY.into(), 3)];
    let events = changes
        .iter()
        .cloned()
        .map(|kv| (at(11), Update::Event { kv, prev: None }));
    let watch = Watch {
        api: Api::Etcd,
        request: pb::WatchCreateRequest {
            key: KEY.into(),
            start_revision: 1,
            ..Default::default()
        },
        updates: events.collect(),
        ..Watch::default()
    };
    let mut log = ChangeLog::default();
    log.extend(changes, 3, at(11));
    log.record_compacted(4, 0);
    (
        History {
            operations: operations.collect(),
            watches: vec![watch],
            ..History::default()
        },
        log,
    )
}

fn first_failure(doctor: impl FnOnce(&mut History)) -> Option<Checker> {
    let (mut history, log) = example();
    doctor(&mut history);
    let snapshot = Snapshot {
        revision: 3,
        ..Snapshot::default()
    };
    check(&history, &log, &snapshot).failures.first()?.checker
}

fn with_outcome(index: usize, outcome: Outcome) -> Option<Checker> {
    first_failure(|history| history.operations[index].outcome = outcome)
}

#[test]
fn a_correct_history_passes() {
    assert_eq!(first_failure(|_| {}), None);
    assert_eq!(with_outcome(2, Outcome::Unknown), None);
}

#[test]
fn stale_and_wrong_responses_fail() {
    for (index, outcome) in [
        (3, found(1, version(1))),
        (
            3,
            found(
                2,
                KeyValue {
                    lease: 0,
                    ..version(2)
                },
            ),
        ),
        (3, Outcome::Rejected(Rejection::Compacted)),
        (2, Outcome::Rejected(Rejection::LeaseNotFound)),
        (4, Outcome::ok(None, Reply::Leader(Some(version(1))))),
    ] {
        assert_eq!(with_outcome(index, outcome), Some(Checker::Linearizable));
    }
    assert!(first_failure(|history| history.operations[3].role = Role::Tenant).is_some());
}

#[test]
fn an_acknowledged_write_has_its_own_revision() {
    let written = |revision| {
        Outcome::ok(
            Some(revision),
            Reply::Put {
                prev: None,
                written: None,
            },
        )
    };
    assert_eq!(with_outcome(2, written(1)), Some(Checker::Revisions));
    assert_eq!(with_outcome(2, written(3)), Some(Checker::Durability));
    assert_eq!(with_outcome(2, written(4)), Some(Checker::Durability));
}

#[test]
fn a_write_is_applied_at_most_once_and_never_if_refused() {
    assert_eq!(with_outcome(2, Outcome::Refused), Some(Checker::Sessions));
    let twice = first_failure(|history| {
        history.operations.remove(2);
        history.operations[1].outcome = Outcome::Unknown;
    });
    assert_eq!(twice, Some(Checker::Sessions));
}

#[test]
fn a_renewed_lease_lives_longer_but_not_forever() {
    let renewed = first_failure(|history| {
        history.operations[4].request = Request::Renew(LEASE);
        history.operations[4].outcome = Outcome::ok(Some(2), Reply::Lease(LEASE));
    });
    assert_eq!(renewed, Some(Checker::Leases));
    let overdue = |time| overdue_lease(&example().0, &[1, LEASE.id], at(time));
    assert_eq!([overdue(9), overdue(11)], [None, Some(LEASE.id)]);
}

#[test]
fn a_watch_gets_each_event_once_and_in_full() {
    let doctors: [fn(&mut Watch); 5] = [
        |watch| drop(watch.updates.remove(1)),
        |watch| watch.updates.push(watch.updates[2].clone()),
        |watch| watch.updates[2].1 = Update::Complete(3),
        |watch| watch.updates[2].1 = Update::Rejected(Rejection::Compacted),
        |watch| watch.request.prev_kv = true,
    ];
    for doctor in doctors {
        assert_eq!(
            first_failure(|history| doctor(&mut history.watches[0])),
            Some(Checker::Watches)
        );
    }
    let (mut history, log) = example();
    assert!(missing_event(&history.watches[0], &log).is_ok());
    history.watches[0].updates.pop();
    assert!(missing_event(&history.watches[0], &log).is_err());
}

#[test]
fn a_revoked_api_key_is_refused() {
    let revoked = first_failure(|history| {
        let revocation = Operation {
            request: Request::RevokeApiKey(Role::Admin, "id".to_owned()),
            outcome: Outcome::ok(Some(0), Reply::Done),
            ..Operation::default()
        };
        history.operations.insert(0, revocation);
    });
    assert_eq!(revoked, Some(Checker::Strangers));
}

#[test]
fn the_final_state_follows_from_the_log() {
    let (history, log) = example();
    let checker = |revision| {
        let snapshot = Snapshot {
            revision,
            kvs: vec![version(2)],
            leases: Vec::new(),
        };
        check(&history, &log, &snapshot).failures[0].checker
    };
    assert_eq!(
        [checker(2), checker(3)],
        [Some(Checker::Leases), Some(Checker::Durability)]
    );
}
