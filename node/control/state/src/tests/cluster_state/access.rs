//! Tests of the CA, API keys, revoked certificates and the audit log.

use super::*;
use crate::cluster::audit::{ACCESS_MAX, AuditEntry};
use ::access::{AuthMode, Command, KeyRotation, PreviousKey, StoredCa};
use ::secrets::seal::{DataKey, SealContext};
use fleet::secret::Version;
use identity::{ApiKey, CertificateAuthority, Grants, PrivateKey};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

const HOUR_MS: u64 = 3_600_000;

fn rng(seed: u8) -> ChaCha8Rng {
    rt::Rngs::from_seed([seed; 32]).stream("test")
}

fn grants(texts: &[&str]) -> Grants {
    Grants::parse(texts.iter().copied()).unwrap()
}

/// An API key that was made on a manager whose clock says 5 ms after 1970.
fn api_key(ttl_ms: Option<u64>) -> (String, ApiKey) {
    let (grants, user) = (grants(&["read"]), "shop".parse().unwrap());
    let expires_ms = ttl_ms.map(|ttl| 5 + ttl);
    let made = ApiKey::create(user, grants, &Grants::all(), expires_ms, 5, &mut rng(1));
    let (text, key) = made.unwrap();
    (text.to_string(), key)
}

#[test]
fn cluster_has_one_authority_per_data_key() {
    let mut test = TestCluster::new();
    let create = |seed: u8, data_key: u64| {
        let key = DataKey::from_plaintext(&[2; 32]).unwrap();
        let authority = CertificateAuthority::new(PrivateKey::generate(&mut rng(seed)));
        let record = authority.seal(&key, &mut rng(seed));
        Command::AuthorityCreate {
            authority: StoredCa { data_key, record },
        }
    };
    let why = test.refused(create(1, 0), "not the cluster's data key");
    assert_eq!(why, Refusal::Conflict);
    test.keyring();
    let data_key = test.cluster.access.keyring.id;
    test.apply_ok(create(1, data_key));
    assert_eq!(test.event_kinds(), ["authority.created"]);
    assert!(test.cluster.access.usable_ca().is_some());
    test.refused(create(2, data_key), "already has a CA");

    // Restored without the data key: the managers need another CA for their certificates.
    let mut restored = test.cluster.clone();
    let from = cluster_types::backup::RestoredFrom {
        cluster: base::types::ClusterId(1),
        index: base::types::Index(1),
        time_ms: 1,
        adopts_workers: false,
    };
    let at = base::records::EntryContext {
        index: 1_000,
        term: base::types::Term(9),
        time_ms: 1,
        feature_level: base::feature_level::MAX,
    };
    restored.restart(from, 1, base::types::NodeId(1), None, at);
    assert!(restored.access.usable_ca().is_none());
}

#[test]
fn keys_are_replaced_while_secrets_and_certificates_are_in_use() {
    let mut test = TestCluster::new();
    test.keyring();
    let (mut rng, old) = (rng(4), DataKey::from_plaintext(&[2; 32]).unwrap());
    let authority = CertificateAuthority::new(PrivateKey::generate(&mut rng));
    let first = test.cluster.access.keyring.id;
    let record = authority.seal(&old, &mut rng);
    test.apply_ok(Command::AuthorityCreate {
        authority: StoredCa {
            data_key: first,
            record: record.clone(),
        },
    });
    let about = SealContext::PreviousKey { id: first };
    let sealed = old.seal(b"x", about, &mut rng);
    let data = |key| Version {
        key,
        bytes: 1,
        sealed: sealed.clone(),
    };
    test.apply_ok(fleet::Command::SecretPut {
        name: "db".to_owned(),
        version: 1,
        data: data(first),
        stack: None,
    });
    let next = PrivateKey::generate(&mut rng);
    let rotation = KeyRotation {
        previous: PreviousKey {
            id: first,
            sealed: sealed.clone(),
        },
        managers: test
            .cluster
            .access
            .keyring
            .managers
            .clone()
            .into_iter()
            .collect(),
        authority: Some(record.rotate(next, &old, &old, &mut rng).unwrap()),
    };
    let rotate = Command::KeysRotate {
        rotation: Box::new(rotation),
    };
    let create_token = |letter: &str| Command::TokenCreate {
        hash: letter.repeat(64),
        ttl_ms: 100_000,
        role: ::access::TokenRole::Worker,
    };
    test.apply_ok(create_token("c"));
    test.apply_ok(rotate.clone());
    test.apply_ok(create_token("b"));
    let second = test.cluster.access.keyring.id;
    assert!(second > first && test.cluster.access.keyring.can_open(first));
    assert!(test.cluster.access.usable_ca().unwrap().previous.is_some());
    test.refused(rotate.clone(), "the last rotation");

    test.apply_ok(crate::ControlCommand::PreviousKeyDrop { id: first });
    assert!(
        test.cluster.access.keyring.can_open(first),
        "a secret needs it"
    );
    assert_eq!(test.cluster.fleet.sealed_with(first), Some(("db", 1)));
    test.apply_ok(fleet::Command::SecretReseal {
        name: "db".to_owned(),
        version: 1,
        from: first,
        data: data(second),
    });
    test.apply_ok(crate::ControlCommand::PreviousKeyDrop { id: first });
    assert!(!test.cluster.access.keyring.can_open(first));
    test.refused(rotate, "changed concurrently");
    test.apply_ok(Command::AuthorityRetire);
    assert_eq!(test.last_event().kind, "authority.retired");
    assert!(test.cluster.access.usable_ca().unwrap().previous.is_none());
    let left = test
        .cluster
        .access
        .tokens
        .values()
        .map(|token| token.hash.as_str());
    assert_eq!(left.collect::<Vec<_>>(), ["b".repeat(64)]);
}

#[test]
fn last_administrator_keeps_the_api_key_while_auth_is_required() {
    let mut test = TestCluster::new();
    let set = |mode| Command::AuthModeSet { mode };
    test.apply_ok(set(AuthMode::Warn));
    assert_eq!(test.last_event().message, "auth set to warn, was off");
    assert!(!test.cluster.access.has_administrator(None, test.now_ms));
    let create = |expires_ms, seed: u8| {
        let (grants, user) = (Grants::all(), "root".parse().unwrap());
        let made = ApiKey::create(user, grants, &Grants::all(), expires_ms, 0, &mut rng(seed));
        Command::ApiKeyCreate {
            key: made.unwrap().1,
        }
    };
    test.apply_ok(create(Some(HOUR_MS), 1));
    assert!(!test.cluster.access.has_administrator(None, test.now_ms));
    test.apply_ok(create(None, 2));
    assert!(test.cluster.access.has_administrator(None, test.now_ms));
    test.apply_ok(set(AuthMode::Required));
    assert_eq!(test.cluster.access.settings.mode, AuthMode::Required);
    let keys = test.cluster.access.api_keys.values();
    let lasting = keys.filter(|key| key.expires_ms.is_none());
    let id = lasting.map(|key| key.id.clone()).next().unwrap();
    test.refused(Command::ApiKeyRevoke { id }, "nobody could administer");
}

#[test]
fn managers_need_certificates_as_long_as_auth_is_required() {
    let mut test = TestCluster::new();
    let set = |mode| Command::AuthModeSet { mode };
    test.apply_ok(Command::CertificatesRequire);
    assert!(!test.cluster.access.settings.requires_certificates);
    test.apply_ok(set(AuthMode::Required));
    test.apply_ok(Command::CertificatesRequire);
    assert!(test.cluster.access.settings.requires_certificates);
    test.apply_ok(set(AuthMode::Warn));
    assert!(!test.cluster.access.settings.requires_certificates);
}

#[test]
fn times_of_api_keys_follow_the_log() {
    let mut test = TestCluster::new();
    let (text, key) = api_key(Some(HOUR_MS));
    let id = key.id.clone();
    test.apply_ok(Command::ApiKeyCreate { key: key.clone() });
    let created = test.now_ms;
    let stored = &test.cluster.access.api_keys[&id];
    assert_eq!(stored.created_ms, created);
    assert_eq!(stored.check(&text, created + HOUR_MS - 1), Ok(()));
    assert!(stored.check(&text, created + HOUR_MS).is_err());
    test.refused(Command::ApiKeyCreate { key }, "already exists");
}

#[test]
fn rotation_cannot_revive_a_revoked_api_key() {
    let mut test = TestCluster::new();
    let (old, key) = api_key(None);
    let id = key.id.clone();
    test.apply_ok(Command::ApiKeyCreate { key: key.clone() });
    let made = key.rotate(&Grants::all(), Duration::ZERO, 5, &mut rng(2));
    let (new, rotated) = made.unwrap();
    let rotate = Command::ApiKeyRotate {
        id: id.clone(),
        secret: rotated.secret,
        overlap_ms: HOUR_MS,
    };
    test.apply_ok(rotate.clone());
    let (stored, now_ms) = (&test.cluster.access.api_keys[&id], test.now_ms);
    assert_eq!(stored.check(&old, now_ms), Ok(()));
    assert_eq!(stored.check(&new, now_ms), Ok(()));
    assert!(stored.check(&old, now_ms + HOUR_MS).is_err());
    let revoke = Command::ApiKeyRevoke { id: id.clone() };
    test.apply_ok(revoke.clone());
    assert_eq!(test.event_kinds(), ["api_key.revoked"]);
    test.refused(rotate, "was revoked");
    assert!(
        test.cluster.access.api_keys[&id]
            .check(&new, now_ms)
            .is_err()
    );
    test.apply_ok(revoke);
    assert!(
        test.event_kinds().is_empty(),
        "repeating it changes nothing"
    );
}

#[test]
fn events_say_who_caused_them() {
    let mut test = TestCluster::new();
    let at = |index| EntryContext {
        index,
        ..EntryContext::default()
    };
    let remove = |name: &str| fleet::Command::VolumeRemove {
        name: name.to_owned(),
    };
    let create = fleet::Command::VolumeCreate {
        name: "data".to_owned(),
        worker: None,
        stack: None,
    };
    test.cluster
        .apply_for("ann", &create.into(), at(200))
        .unwrap();
    assert_eq!(test.last_event().user.as_deref(), Some("ann"));
    test.cluster
        .apply_for("", &remove("data").into(), at(201))
        .unwrap();
    assert_eq!(test.last_event().user, None);
}

#[test]
fn audit_log_keeps_changes_whatever_is_refused() {
    let mut test = TestCluster::new();
    let (_, key) = api_key(None);
    let at = EntryContext {
        index: 200,
        ..EntryContext::default()
    };
    let create = Command::ApiKeyCreate { key };
    test.cluster.apply_for("ann", &create.into(), at).unwrap();
    let refusal = AuditEntry {
        time_ms: 1,
        kind: "access.refused".to_owned(),
        user: None,
        message: "GET /v1/kv".to_owned(),
    };
    let entries = vec![refusal; ACCESS_MAX + 1];
    let at = EntryContext { index: 201, ..at };
    let record = crate::ControlCommand::AuditRecord { entries };
    test.cluster.apply(&record.into(), at).unwrap();
    let audit = &test.cluster.audit;
    assert_eq!(audit.access.len(), ACCESS_MAX);
    assert_eq!(audit.access.keys().next(), Some(&(201, 1)));
    let change = &audit.changes[&(200, 0)];
    assert_eq!(change.user.as_deref(), Some("ann"));
    assert_eq!(*change, test.last_event().clone(), "refusals are no events");
}

#[test]
fn revocations_of_nodes_are_never_forgotten() {
    let mut test = TestCluster::new();
    let revoke = |serial: &str, holder: &str, until_ms| Command::CertificateRevoke {
        serial: serial.parse().unwrap(),
        holder: holder.to_owned(),
        until_ms,
    };
    let soon = test.now_ms + HOUR_MS;
    test.apply_ok(revoke("41", "worker/7", None));
    test.apply_ok(revoke("42", "user/ann", Some(soon)));
    test.now_ms = soon;
    test.apply_ok(revoke("43", "user/bob", Some(soon + HOUR_MS)));
    let kept = test
        .cluster
        .access
        .revocations
        .keys()
        .map(ToString::to_string);
    assert_eq!(kept.collect::<Vec<_>>(), ["41", "43"]);
}
