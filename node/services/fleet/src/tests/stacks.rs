//! Tests of what stacks own.

use super::*;
use identity::{ApiKey, Grants};
use serde_json::{Value, json};

pub(super) fn member(stack: &str, name: &str, mut fields: Value) -> Spec {
    fields["name"] = json!(format!("{stack}-{name}"));
    (fields["stack"], fields["image"]) = (json!(stack), json!("a"));
    serde_json::from_value(fields).unwrap()
}

pub(super) fn mounting(volume: &str, per_replica: bool) -> Value {
    json!({ "volumes": [{ "volume": volume, "target": "/d", "per_replica": per_replica }] })
}

#[test]
fn a_service_keeps_its_stack() {
    let mut test = TestFleet::new();
    test.create(member("shop", "test-db", json!({})));
    let (spec, condition) = (
        member("shop-test", "db", json!({})),
        crate::PutCondition::None,
    );
    test.refused(
        Command::ServicePut { spec, condition },
        "belongs to stack shop",
    );
}

#[test]
fn a_stack_cannot_wait_for_the_future_volume_or_secret_of_another() {
    let forms = [("shop-test-data-7", false), ("shop-test-data", true)];
    for (name, per_replica) in forms {
        let mut test = TestFleet::new();
        let mut trap = member("shop", "trap", mounting(name, per_replica));
        trap.secrets = vec![service::spec::SecretMount::new("shop-test-key")];
        test.create(trap);
        for (name, per_replica) in forms {
            let spec = member("shop-test", "db", mounting(name, per_replica));
            test.refused(
                Command::ServiceCreate { spec },
                "reserved by service shop-trap",
            );
        }
        let create = |stack| test.cluster.fleet.check_new_secret("shop-test-key", stack);
        assert!(create(Some("shop-test")).is_err());
        assert!(create(Some("shop")).is_ok());
    }
}

#[test]
fn the_migration_records_owners_and_makes_grants_explicit() {
    let mut test = TestFleet::new();
    test.keyring();
    let secrets = ["shop-test-apply.key.1", "shop-test-token", "shop-unused"];
    for name in secrets {
        test.secret_with_value(name, 1, b"x");
    }
    let mut web = member(
        "shop",
        "web",
        json!({ "container": { "networks": ["edge"] } }),
    );
    web.secrets = vec![service::spec::SecretMount::new("shop-test-token")];
    test.create(web);
    test.create(member("shop-test", "db", json!({})));
    for (grant, added) in [
        ("operate:service/shop-", ""),
        ("operate:service/edge", "operate:network/edge"),
        ("exec:shop-web", "exec:stack/shop/shop-web"),
        (
            "read:service/sh",
            "read:service/stack/shop/sh read:service/stack/shop-test/sh",
        ),
    ] {
        let mut cluster = test.cluster.clone();
        let (user, grants) = ("ci".parse().unwrap(), Grants::parse([grant]).unwrap());
        let mut rng = rt::Rngs::from_seed([9; 32]).stream("test");
        let (_, key) = ApiKey::create(user, grants, &Grants::all(), None, 0, &mut rng).unwrap();
        cluster.access.api_keys.insert(key.id.clone(), key.clone());
        cluster.fleet.migrate_stacks(&mut cluster.access);
        let expected = Grants::parse(added.split_whitespace().chain([grant])).unwrap();
        assert_eq!(
            cluster.access.api_keys.get(&key.id).unwrap().grants,
            expected
        );
        let owners = secrets.map(|name| cluster.fleet.secrets.get(name).unwrap().stack.as_deref());
        assert_eq!(owners, [Some("shop-test"), Some("shop"), None]);
    }
}
