//! Types that are stored or sent ignore fields of newer versions.

use crate::command::{Command, WorkerRegistration};
use base::tolerant::{from_json, read};
use base::types::{ClusterId, Epoch, Incarnation, ServiceId, TaskId, Term, WorkerId};
use scheduler::Change;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use service::Desired;
use service::Spec;
use service::spec::{Health, HealthCheck, Mount, Port, PortMode, SecretMount};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use worker_protocol::assignment::Assignment;
use worker_protocol::report::{Identity, MachineInfo, Registration};

/// Fields that hold maps, not structs.
const MAPS: [&str; 4] = ["env", "labels", "tasks", "secrets"];

/// Enum variants: the objects around them have a single key.
const VARIANTS: [&str; 2] = ["tcp", "mark_lost"];

/// Adds an unknown field to every object that is a struct.
fn add_unknown_fields(value: &mut Value) {
    match value {
        Value::Array(values) => values.iter_mut().for_each(add_unknown_fields),
        Value::Object(fields) => {
            let is_map = |key: &str, value: &Value| value.is_object() && MAPS.contains(&key);
            let structs = fields.iter_mut();
            let structs = structs.filter(|(key, value)| !is_map(key, value));
            structs.for_each(|(_, value)| add_unknown_fields(value));
            let is_variant = |key: &String| VARIANTS.contains(&key.as_str());
            if !fields.keys().any(is_variant) {
                fields.insert("from_the_future".to_owned(), json!({ "a": [1, null] }));
            }
        }
        _ => {}
    }
}

#[test]
fn unknown_fields_in_stored_and_sent_types_are_ignored() {
    fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(original: T) {
        let mut value = serde_json::to_value(&original).unwrap();
        add_unknown_fields(&mut value);
        let text = value.to_string();
        assert!(text.matches("from_the_future").count() > 1, "{text}");
        assert_eq!(serde_json::from_str::<T>(&text).unwrap(), original);
    }
    check(Assignment {
        task: TaskId(1),
        service: ServiceId(1),
        slot: 1,
        version: 1,
        desired: Desired::Run,
        spec: Spec::new("web", &["a"]).into(),
        secrets: BTreeMap::new(),
        volumes: BTreeMap::new(),
        lost_volumes: BTreeSet::new(),
        replicated: Default::default(),
        ports: Vec::new(),
        container: None,
    });
    let machine = MachineInfo {
        name: "w1".to_owned(),
        ..MachineInfo::default()
    };
    check(machine.clone());
    check(Command::WorkerRegister(Box::new(WorkerRegistration {
        needs_new_id: false,
        token_hash: None,
        machine,
        worker_state: Registration {
            identity: Identity {
                cluster: ClusterId(1),
                worker: WorkerId(1),
                incarnation: Incarnation(1),
            },
            epoch: Epoch(1),
            assignments_version: 1,
            process_restarted: true,
            tasks: BTreeMap::new(),
            newest_report: 0,
        },
    })));
    let spec = Spec::new("web", &["a"]);
    check(Command::ServiceCreate { spec });
    check(Command::Plan {
        term: Term(1),
        changes: vec![Change::MarkLost { task: TaskId(1) }],
    });
}

#[test]
fn unknown_fields_in_a_specification_are_ignored_when_tolerant() {
    let mut spec = Spec::new("web", &["a"]);
    spec.env
        .insert("from_the_future".to_owned(), "1".to_owned());
    spec.health = Some(Health::new(HealthCheck::Tcp { port: 80 }));
    spec.secrets = vec![SecretMount::new("key")];
    spec.ports = vec![Port {
        host: 1,
        target: 2,
        mode: PortMode::Host,
        ..Port::default()
    }];
    spec.volumes = vec![Mount {
        volume: "data".to_owned(),
        target: "/data".to_owned(),
        shared: true,
        ..Default::default()
    }];
    let mut value = serde_json::to_value(&spec).unwrap();
    add_unknown_fields(&mut value);
    let text = value.to_string();
    assert!(text.matches("from_the_future").count() > 8, "{text}");
    assert_eq!(from_json::<Spec>(text.as_bytes()).unwrap(), spec);
    // Through a `Value`, as for tagged enums.
    assert_eq!(read::<Spec, _>(value).unwrap(), spec);
    assert!(
        serde_json::from_str::<Spec>(&text).is_err(),
        "specifications that people write stay strict"
    );
}
