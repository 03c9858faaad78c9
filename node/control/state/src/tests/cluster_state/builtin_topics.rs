//! The topics of built-in services.

use super::*;
use service::builtin::Builtin;
use service::share::Resource;
use std::collections::BTreeMap;
use topics::Command::{BrokerRegister, TopicCreate, TopicSet};

const ORDERS: &str = "_stack.shop.kafka.orders";

fn with_broker() -> TestCluster {
    let mut test = TestCluster::new();
    test.apply_ok(BrokerRegister {
        node: NodeId(1),
        address: "n1:9092".to_owned(),
        is_full: false,
        zone: None,
    });
    test
}

fn topic(name: &str, partitions: u32) -> topics::Command {
    TopicCreate {
        name: name.to_owned(),
        partitions,
        replicas: 1,
        settings: BTreeMap::new(),
        offline: Default::default(),
    }
}

fn settings(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    let owned = pairs
        .iter()
        .map(|&(name, value)| (name.to_owned(), value.to_owned()));
    owned.collect()
}

fn kafka(defaults: &[(&str, &str)]) -> Command {
    let mut spec = Spec::new("shop-kafka", &[]);
    spec.stack = Some("shop".to_owned());
    spec.builtin_settings.topic_defaults = settings(defaults);
    Command::ServicePut {
        spec: spec.as_builtin(Builtin::Kafka),
        condition: PutCondition::default(),
    }
}

#[test]
fn a_stack_gets_half_of_the_partitions_or_its_quota() {
    let mut test = with_broker();
    let refused = test.run(topic("_stack.hog.kafka.a", 1_001)).unwrap_err();
    assert!(refused.message.contains("its share"), "{refused:?}");
    test.apply_ok(topic("_stack.hog.kafka.a", 999));
    assert!(test.run(topic("_stack.hog.other.b", 1)).is_err());
    test.apply_ok(topic(ORDERS, 100));

    for (quota, is_allowed) in [(Some(999), false), (None, false), (Some(1_000), true)] {
        test.apply_ok(Command::QuotaSet {
            stack: "hog".to_owned(),
            quotas: [(Resource::Partitions, quota)].into(),
        });
        assert_eq!(test.run(topic("_stack.hog.other.b", 1)).is_ok(), is_allowed);
    }
}

#[test]
fn a_topic_follows_the_defaults_of_its_service_unless_it_overrides_them() {
    const TIME: &str = "retention.ms";
    const SIZE: &str = "retention.bytes";
    let current = |test: &TestCluster| test.cluster.streams.topic(ORDERS).unwrap().settings.clone();
    let set = |pairs| TopicSet {
        name: ORDERS.to_owned(),
        settings: settings(pairs),
        before: None,
    };

    let mut test = with_broker();
    test.apply_ok(kafka(&[(TIME, "1"), (SIZE, "2")]));
    test.apply_ok(topic(ORDERS, 1));
    assert_eq!(current(&test), settings(&[(TIME, "1"), (SIZE, "2")]));

    test.apply_ok(set(&[(TIME, "9"), (SIZE, "2")]));
    test.apply_ok(kafka(&[(TIME, "3"), (SIZE, "4")]));
    assert_eq!(current(&test), settings(&[(TIME, "9"), (SIZE, "4")]));

    test.apply_ok(set(&[]));
    test.apply_ok(kafka(&[(TIME, "5")]));
    assert_eq!(current(&test), settings(&[(TIME, "5")]));
}
