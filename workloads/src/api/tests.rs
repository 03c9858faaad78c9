//! Each checker fails on a doctored history, and each operation is generated.

use super::generator::Generator;
use super::grants::Grants;
use super::history::{Caller, Credential, Exchange, Flaw, Request, Response};
use super::*;
use crate::salt::Salted;
use crate::swarm::Scale;
use api_types::operations::Id;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// A stack's key creates a volume and lists it, and a reader lists the event.
fn history() -> History {
    let exchange = |second, grant: &str, id: Id, body, json| Exchange {
        request: Request::new(id, body),
        caller: Arc::new(Caller {
            credential: Credential::ApiKey,
            grants: Grants(vec![grant.to_owned()]),
            user: "api1".to_owned(),
            ..Caller::default()
        }),
        endpoint: String::new(),
        sent: Duration::from_secs(second),
        ended: Duration::from_secs(second),
        response: Some(Response {
            status: id.route().response.statuses[0],
            json,
            ..Response::default()
        }),
    };
    let event = json!({
        "index": 7, "number": 0, "time_ms": 0, "user": "api1",
        "kind": "volume.created", "message": "volume api-a-1 created",
    });
    let volume = json!({
        "name": "api-a-1", "stack": "api-a", "services": [], "tasks": [],
        "node_removed": false, "lost": false, "size_bytes": 0,
    });
    let written = json!({ "revision": 1, "index": 7, "replayed": false });
    let volumes = json!({ "revision": 1, "applied_index": 7, "volumes": [volume] });
    let events = json!({
        "revision": 1, "applied_index": 7, "events": [event], "more": false, "gap": false,
    });
    History {
        exchanges: vec![
            exchange(1, "operate:stack/api-a", Id::CreateVolume, volume, written),
            exchange(2, "read:stack/api-a", Id::ListVolumes, Value::Null, volumes),
            exchange(3, "read", Id::ListEvents, Value::Null, events),
        ],
        events: vec![event.clone()],
        audit: vec![event],
        has_auth: true,
        has_steady_clocks: true,
    }
}

#[test]
fn doctored_histories_fail() {
    assert_eq!(check(&history()), Ok(()));
    let fails = |expected: &str, doctor: &dyn Fn(&mut History)| {
        let mut history = history();
        doctor(&mut history);
        let failure = check(&history).unwrap_err();
        assert!(failure.text.contains(expected), "{expected}: {failure}");
    };
    for (expected, at, field, value) in [
        ("against the schema", 0, "index", json!("7")),
        ("the page lacks", 1, "volumes", json!([])),
        ("the read lacks", 1, "applied_index", json!(6)),
        ("unreported gap", 2, "events", json!([])),
    ] {
        fails(expected, &|it| {
            it.exchanges[at].response.as_mut().unwrap().json[field] = value.clone()
        });
    }
    for (at, expected) in ["must be refused", "must not see"].iter().enumerate() {
        fails(expected, &|it| {
            Arc::make_mut(&mut it.exchanges[at].caller).grants.0[0] += "-b"
        });
    }
    fails("accepted despite", &|it| {
        it.exchanges[0].request.flaw = Some(Flaw::UnknownField)
    });
    fails("no request has caused", &|it| it.exchanges.clear());
    fails("the audit log lacks", &|it| it.audit.clear());
}

#[test]
fn each_operation_is_generated_or_excused() {
    let mut drawn = BTreeSet::from_iter(HTTP_EXCUSED.iter().map(|excuse| excuse.0));
    for seed in 0..50 {
        let rng = Salted::new(&rt::Rngs::from_seed([seed; 32]), "api");
        let (nodes, key) = (vec!["n1".to_owned()], Some("swk-0-00000".to_owned()));
        let mut generator = Generator::new(rng, Scale::Small, nodes, key, true);
        drawn.extend((0..1_000).map(|turn| generator.draw(turn % 10 == 0).0.route.name));
    }
    assert_eq!(drawn, BTreeSet::from_iter(http_operations()));
}
