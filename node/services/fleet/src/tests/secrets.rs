//! Tests of secrets in tasks: waiting for them, fixed versions, refused removals.

use super::*;
use crate::secret::Version;
use ::secrets::KeyPair;
use ::secrets::seal::{DataKey, SealContext, seal_for};
use base::types::NodeId;
use scheduler::Explainer;
use service::spec::SecretMount;

fn chance() -> rand_chacha::ChaCha8Rng {
    rt::Rngs::from_seed([3; 32]).stream("test")
}

impl TestFleet {
    pub(super) fn keyring(&mut self) {
        let public_key = KeyPair::from_private(&[1; 32]).public();
        let share = seal_for(
            public_key,
            &[2; 32],
            SealContext::Share { node: 1 },
            &mut chance(),
        );
        self.apply_ok(::access::Command::KeyringCreate {
            node: NodeId(1),
            public_key,
            share: share.unwrap(),
        });
    }

    fn secret(&mut self, name: &str, version: u64) {
        self.secret_with_value(name, version, b"x");
    }

    pub(super) fn secret_with_value(&mut self, name: &str, version: u64, value: &[u8]) {
        self.apply_ok(self.secret_command(name, version, value));
    }

    pub(super) fn secret_command(&self, name: &str, version: u64, value: &[u8]) -> Command {
        let key = DataKey::from_plaintext(&[2; 32]).unwrap();
        let data = Version {
            key: self.cluster.access.keyring.id,
            bytes: value.len().try_into().unwrap(),
            sealed: key.seal(value, SealContext::Value { name, version }, &mut chance()),
        };
        Command::SecretPut {
            name: name.to_owned(),
            version,
            data,
            stack: None,
        }
    }
}

fn with_secret(mut spec: Spec, name: &str) -> Spec {
    spec.secrets = vec![SecretMount::new(name)];
    spec
}

#[test]
fn task_waits_for_its_secret_and_keeps_the_assigned_version() {
    let mut test = TestFleet::new();
    test.register("w1").unwrap();
    let spec = with_secret(spec("web", 1), "db");
    test.apply_ok(Command::ServiceCreate { spec });
    test.converge();
    let why = Explainer::new(&test.cluster.fleet.view, &test.leader_context).explain(test.task(1));
    assert!(
        why.summary.contains("there is no secret db"),
        "{}",
        why.summary
    );
    test.keyring();
    assert_eq!(test.event_kinds(), ["keys.created"]);
    test.secret("db", 1);
    assert_eq!(test.event_kinds(), ["secret.created"]);
    test.converge();
    assert_eq!(test.task(1).state, State::Assigned);
    test.secret("db", 2);
    assert_eq!(test.event_kinds(), ["secret.updated"]);
    assert_eq!(
        test.task(1).secrets["db"],
        1,
        "the version is fixed by the assignment"
    );
    assert_eq!(test.cluster.fleet.secrets["db"].versions.len(), 2);
    test.report(1, State::Failed);
    test.now_ms += 60_000;
    test.converge();
    assert_eq!(
        test.task(2).secrets["db"],
        2,
        "the next task gets the newest version"
    );
    test.secret("db", 3);
    let kept: Vec<u64> = test.cluster.fleet.secrets["db"]
        .versions
        .keys()
        .copied()
        .collect();
    assert_eq!(kept, [2, 3], "no task uses version 1 any more");
}

#[test]
fn secret_in_use_cannot_be_removed() {
    let mut test = TestFleet::new();
    test.keyring();
    test.secret("db", 1);
    let spec = with_secret(spec("web", 1), "db");
    test.apply_ok(Command::ServiceCreate { spec });
    let remove = |name: &str| Command::SecretRemove {
        name: name.to_owned(),
    };
    let why = test.refused(remove("db"), "used by service web");
    assert_eq!(why, Refusal::Conflict);
    assert_eq!(test.refused(remove("dc"), "secret ls"), Refusal::NotFound);
    test.apply_ok(Command::ServiceRemove {
        name: "web".to_owned(),
        condition: PutCondition::None,
    });
    test.converge();
    test.apply_ok(remove("db"));
    assert_eq!(test.event_kinds(), ["secret.removed"]);
    assert!(test.cluster.fleet.secrets.is_empty() && test.cluster.fleet.view.secrets.is_empty());
}

#[test]
fn new_public_key_changes_the_assignments_version() {
    let mut test = TestFleet::new();
    test.register("w1").unwrap();
    let before = test.assignments_version("w1");
    let mut registration = test.registration_of("w1");
    registration.machine.public_key = Some(KeyPair::from_private(&[1; 32]).public());
    test.register_with(registration).unwrap();
    assert!(test.assignments_version("w1") > before);
}

#[test]
fn certificate_of_a_route_cannot_be_removed() {
    let mut test = TestFleet::new();
    test.keyring();
    test.secret("pem", 1);
    test.secret("unused", 1);
    let mut spec = spec("web", 1);
    let route = r#"{"host": "shop.example.com", "target": 80, "certificate": "pem"}"#;
    spec.routes = vec![serde_json::from_str(route).unwrap()];
    test.create(spec);
    let remove = |name: &str| Command::SecretRemove {
        name: name.to_owned(),
    };
    test.refused(remove("pem"), "used by service web");
    test.apply_ok(remove("unused"));
}

#[test]
fn secrets_count_towards_the_size_of_each_task() {
    let mut test = TestFleet::new();
    // Ten such services fit without a secret.
    let large = |number: u32| with_secret(spec(&format!("s{number}"), 10_000), &"x".repeat(60));
    for number in 0..9 {
        test.create(large(number));
    }
    let spec = large(9);
    test.refused(Command::ServiceCreate { spec }, "MiB, more than 160");
}

#[test]
fn an_uploaded_file_cannot_be_changed() {
    let mut test = TestFleet::new();
    test.keyring();
    test.secret("shop-apply.job.sh.1", 1);

    let update = test.secret_command("shop-apply.job.sh.1", 2, b"y");
    test.refused(update, "cannot be changed");
}
