//! Tests of join tokens and the admission of managers.

use super::*;
use ::access::{Token, TokenRole};

/// A manager that joins with the token `letter`.
fn manager(name: &str, incarnation: u64, letter: char) -> ::access::Command {
    ::access::Command::ManagerJoin {
        name: name.to_owned(),
        incarnation: Incarnation(incarnation),
        token_hash: hash(letter),
    }
}

#[test]
fn token_is_valid_only_for_its_role() {
    let mut test = TestFleet::new();
    let CommandResult::Token { id, .. } = test.apply_ok(::access::Command::TokenCreate {
        hash: hash('b'),
        ttl_ms: 1_000,
        role: TokenRole::Manager,
    }) else {
        panic!("no token");
    };
    let mut registration = test.registration_of("w1");
    registration.token_hash = Some(hash('b'));
    let why = format!("token {id} is for managers: create one with `cluster token`");
    assert_eq!(
        test.register_refused(registration, &why),
        Refusal::Forbidden
    );
    for (letter, why) in [
        (
            'a',
            "is for workers: create one with `cluster token create --role manager`",
        ),
        ('c', "unknown, expired or revoked"),
    ] {
        let refused = test.refused(manager("n4", 7, letter), why);
        assert_eq!(refused, Refusal::Forbidden);
    }
    for (name, incarnation) in [("", 7), ("n4", 0), (&*"n".repeat(64), 7)] {
        let refused = test.refused(manager(name, incarnation, 'b'), "needs a name of 1 to 63");
        assert_eq!(refused, Refusal::Invalid);
    }
    assert_eq!(test.cluster.access.tokens[&id].used, 0);
    test.now_ms += 2_000;
    let refused = test.refused(manager("n4", 7, 'b'), "has expired");
    assert_eq!(refused, Refusal::Forbidden);
}

#[test]
/// A manager that joins with the token `letter`.
fn manager_is_admitted_once_per_data_directory() {
    let mut test = TestFleet::new();
    let CommandResult::Token { id, expires_ms } = test.apply_ok(::access::Command::TokenCreate {
        hash: hash('b'),
        ttl_ms: 100_000,
        role: TokenRole::Manager,
    }) else {
        panic!("no token");
    };
    assert_eq!(
        test.cluster
            .access
            .admission(&hash('b'), "n4", Incarnation(7)),
        None
    );
    for _ in 0..3 {
        let done = test.apply_ok(manager("n4", 7, 'b'));
        assert_eq!(done, CommandResult::Token { id, expires_ms });
    }
    assert_eq!(test.cluster.access.tokens[&id].used, 1);
    let reported = test
        .cluster
        .events
        .values()
        .filter(|event| event.kind == "manager.joined");
    let reported: Vec<&String> = reported.map(|event| &event.message).collect();
    assert!(
        matches!(&reported[..], [message] if message.contains(&format!("n4 admitted with token {id}")))
    );
    test.apply_ok(manager("n4", 8, 'b'));
    test.apply_ok(manager("n5", 9, 'b'));
    assert_eq!(test.cluster.access.tokens[&id].used, 3);
    assert_eq!(
        test.cluster
            .access
            .admission(&hash('b'), "n5", Incarnation(9)),
        Some(id)
    );
    assert_eq!(
        test.cluster
            .access
            .admission(&hash('b'), "n6", Incarnation(9)),
        None
    );
    for incarnation in 10..100 {
        test.apply_ok(manager("n6", incarnation, 'b'));
    }
    assert_eq!(test.cluster.access.tokens[&id].admitted.len(), 64);
    test.apply_ok(::access::Command::TokenRevoke { id });
    assert_eq!(
        test.cluster
            .access
            .admission(&hash('b'), "n5", Incarnation(9)),
        None
    );
    let refused = test.refused(manager("n5", 9, 'b'), "unknown, expired or revoked");
    assert_eq!(refused, Refusal::Forbidden);
}

#[test]
fn token_without_role_is_for_workers() {
    let old = r#"{"hash":"aa","expires_ms":5,"created_ms":1,"used":2}"#;
    let token: Token = serde_json::from_str(old).unwrap();
    assert_eq!(token.role, TokenRole::Worker);
    assert_eq!(serde_json::to_string(&token).unwrap(), old);
    let old = r#"{"type":"token_create","hash":"aa","ttl_ms":5}"#;
    let command: ::access::Command = serde_json::from_str(old).unwrap();
    assert_eq!(serde_json::to_string(&command).unwrap(), old);
}

#[test]
fn token_expires_or_is_revoked() {
    let mut test = TestFleet::new();
    let make = |letter, ttl_ms| ::access::Command::TokenCreate {
        hash: hash(letter),
        ttl_ms,
        role: ::access::TokenRole::Worker,
    };
    let CommandResult::Token { id, expires_ms } = test.apply_ok(make('b', 100)) else {
        panic!("no token");
    };
    assert_eq!(expires_ms, test.now_ms + 100);
    assert_eq!(test.refused(make('b', 100), "already"), Refusal::Conflict);
    assert_eq!(test.refused(make('b', 0), "TTL"), Refusal::Invalid);
    assert_eq!(test.refused(make('g', 1), "SHA-256"), Refusal::Invalid);
    test.now_ms += 1_000;
    let mut registration = test.registration_of("w1");
    registration.token_hash = Some(hash('b'));
    assert_eq!(
        test.register_refused(registration.clone(), "expired"),
        Refusal::Forbidden
    );
    test.apply_ok(make('c', 100));
    assert!(!test.cluster.access.tokens.contains_key(&id));
    let revoke = ::access::Command::TokenRevoke { id: test.index };
    test.apply_ok(revoke.clone());
    assert_eq!(test.refused(revoke, "no token"), Refusal::NotFound);
    registration.token_hash = Some(hash('c'));
    assert_eq!(
        test.register_refused(registration, "unknown"),
        Refusal::Forbidden
    );
}
