//! Holds the OpenAPI document against the server: sends each documented request, and checks each
//! response against its schema.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::test_server::TestServer;
use api_types::operation::{Content, RequestKind};
use api_types::operations::{Id, ROUTES};
use api_types::params::ParamLocation;
use api_types::{Role, Route};
use serde_json::{Map, Value, json};

/// A schema with its reference resolved. Keywords beside a reference are added to its target.
fn resolved(document: &Value, schema: &Value) -> Value {
    let Some(reference) = schema["$ref"].as_str() else {
        return schema.clone();
    };
    let found = document.pointer(reference.trim_start_matches('#'));
    let found = found.unwrap_or_else(|| panic!("{reference} leads nowhere"));
    let mut whole = resolved(document, found);
    for (key, value) in schema.as_object().unwrap() {
        match (whole.get_mut(key), value) {
            _ if key == "$ref" => {}
            (Some(Value::Object(known)), Value::Object(more)) => known.extend(more.clone()),
            (Some(Value::Array(known)), Value::Array(more)) => known.extend(more.clone()),
            _ => whole[key] = value.clone(),
        }
    }
    whole
}

/// The first difference between `value` and `schema`, if any. A field that the schema does not have
/// is a difference too.
fn mismatch(document: &Value, schema: &Value, value: &Value) -> Option<String> {
    let schema = &resolved(document, schema);
    if schema.as_bool() == Some(true) {
        return None;
    }
    let fits = |choice: &&Value| mismatch(document, choice, value).is_none();
    if let Some(choices) = schema["oneOf"].as_array()
        && choices.iter().filter(fits).count() != 1
    {
        return Some(format!("{value} is not exactly one of the choices"));
    }
    if let Some(choices) = schema["anyOf"].as_array()
        && !choices.iter().any(|choice| fits(&choice))
    {
        return Some(format!("{value} is none of the choices"));
    }
    if let Some(words) = schema["enum"].as_array()
        && !words.contains(value)
    {
        return Some(format!("{value} is not one of {words:?}"));
    }
    if schema.get("const").is_some_and(|only| only != value) {
        return Some(format!("{value} is not {}", schema["const"]));
    }
    let types = match &schema["type"] {
        Value::Array(types) => types.clone(),
        Value::Null => Vec::new(),
        single => vec![single.clone()],
    };
    let is = |name: &Value| match name.as_str().unwrap() {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "integer" => value.is_u64() || value.is_i64(),
        "number" => value.is_number(),
        "boolean" => value.is_boolean(),
        "null" => value.is_null(),
        other => panic!("unknown type {other}"),
    };
    if !types.is_empty() && !types.iter().any(is) {
        return Some(format!("{value} is not of type {}", schema["type"]));
    }
    match value {
        Value::Array(items) if schema.get("items").is_some() => items
            .iter()
            .find_map(|item| mismatch(document, &schema["items"], item)),
        Value::Object(fields) => mismatch_of_fields(document, schema, fields),
        _ => None,
    }
}

fn mismatch_of_fields(
    document: &Value,
    schema: &Value,
    fields: &Map<String, Value>,
) -> Option<String> {
    for name in schema["required"].as_array().into_iter().flatten() {
        if !fields.contains_key(name.as_str().unwrap()) {
            return Some(format!("{name} is missing in {fields:?}"));
        }
    }
    for (name, field) in fields {
        let known = schema["properties"].get(name);
        let wrong = match known.or_else(|| schema.get("additionalProperties")) {
            Some(Value::Bool(false)) => Some("not in the schema".to_owned()),
            Some(schema) => mismatch(document, schema, field),
            None if schema.get("properties").is_some() => Some("not in the schema".to_owned()),
            None => None,
        };
        if let Some(wrong) = wrong {
            return Some(format!("{name}: {wrong}"));
        }
    }
    None
}

/// Asserts that `value` matches `schema` of the OpenAPI document.
pub(crate) fn assert_matches_schema(schema: &str, value: &Value) {
    let document = super::openapi::document();
    let reference = json!({ "$ref": format!("#/components/schemas/{schema}") });
    if let Some(wrong) = mismatch(&document, &reference, value) {
        panic!("{schema}: {wrong}");
    }
}

/// A valid request of an operation: target and body. It is made from the examples in the document,
/// so a new operation usually needs nothing here.
pub(crate) fn sample(id: Id) -> (String, String) {
    let route = id.route();
    let removes = route.method == "DELETE";
    let mut target = route.path.replace("{*", "{");
    for param in route.params().filter(|param| param.required) {
        let value = match (param.name, id) {
            // A worker that is down.
            ("name", Id::RemoveNode) => "w2",
            ("name", Id::RemoveMachine) => "n2",
            ("name", Id::ConvertVolume | Id::PromoteVolume | Id::CheckVolume) => "blocks",
            // What the operations that create something have created.
            ("name", _) if removes => "new",
            _ => param.example,
        };
        assert!(!value.is_empty(), "{} has no example", param.name);
        match param.place {
            ParamLocation::Path => target = target.replace(&format!("{{{}}}", param.name), value),
            _ => {
                let joint = if target.contains('?') { '&' } else { '?' };
                target += &format!("{joint}{}={value}", param.name);
            }
        }
    }
    if id == Id::RebuildTopic {
        target = "/v1/topics/placed/rebuild?lose_records=true".to_owned();
    }
    if id == Id::DeleteRange {
        target += "?prefix=zz";
    }
    (target, sample_body(route))
}

/// Adds to the sample fleet what only this operation needs.
pub(crate) fn prepare_sample(world: &TestServer, id: Id) {
    if id == Id::RebuildTopic {
        world.cluster(|cluster| {
            let streams = &mut cluster.streams;
            let group = streams.topic("placed").unwrap().partitions[0];
            let removed = base::types::NodeId(9);
            streams
                .partitions
                .get_mut(&group)
                .unwrap()
                .voters
                .push(removed);
        });
    }
    if id.route().path.starts_with("/v1/stacks/") {
        world.cluster(|cluster| {
            let name = if id.route().method == "DELETE" {
                "new"
            } else {
                "shop"
            };
            let mut spec = service::Spec::new(format!("{name}-web"), &["sleep", "2"]);
            spec.stack = Some(name.to_owned());
            let condition = fleet::PutCondition::None;
            let put = fleet::Command::ServicePut { spec, condition };
            manager::dry_run::apply_to_copy(cluster, put, 0).unwrap();
            cluster.fleet.adopt_stacks(Default::default());
        });
    }
    if matches!(id, Id::ListPoints | Id::TakePoint | Id::RestoreStack) {
        world.cluster(|cluster| {
            let status = std::sync::Arc::make_mut(&mut cluster.backup_status);
            status.schedule.get_or_insert_default();
        });
    }
    if id == Id::AbortRestore {
        world.cluster(|cluster| {
            let stack = cluster.fleet.stacks.get_mut("new").unwrap();
            stack.recovery.restore = Some(Default::default());
        });
    }
    if id == Id::ConvertVolume {
        world.cluster(|cluster| {
            let unused = scheduler::model::Volume {
                name: "blocks".to_owned(),
                is_replicated: true,
                ..Default::default()
            };
            cluster
                .fleet
                .view
                .volumes
                .insert(unused.name.clone(), unused);
        });
    }
    if id == Id::PromoteVolume {
        world.cluster(|cluster| {
            let left = [cluster_types::storage::ReplicaState::Current];
            crate::volumes::replicas::tests::add_volume(&mut cluster.fleet.view, &left);
        });
    }
    if id == Id::CheckVolume {
        world.cluster(|cluster| {
            let view = &mut cluster.fleet.view;
            let only = [cluster_types::storage::ReplicaState::Current];
            crate::volumes::replicas::tests::add_volume(view, &only);
            let key = ("blocks".to_owned(), base::types::TaskId(1));
            view.replica_sets.get_mut(&key).unwrap().voters = [base::types::NodeId(1)].into();
        });
    }
    let is_importing = matches!(id, Id::WriteImport | Id::CancelTransfer);
    if is_importing || matches!(id, Id::MoveVolume | Id::StartImport) {
        world.cluster(|cluster| {
            let data = cluster.fleet.view.volumes.get_mut("data").unwrap();
            data.transfer = is_importing.then(|| scheduler::model::Transfer {
                copy: base::types::TaskId(1),
                to: base::types::WorkerId(1),
                is_import: true,
                ..Default::default()
            });
        });
    }
    if matches!(id, Id::PromoteMachine | Id::DemoteMachine | Id::SyncMachine) {
        world.cluster(|cluster| {
            let (worker, incarnation) = (base::types::WorkerId(1), base::types::Incarnation(7));
            cluster
                .fleet
                .worker_details
                .get_mut(&worker)
                .unwrap()
                .incarnation = incarnation;
            let machines = std::sync::Arc::make_mut(&mut cluster.machines);
            let machine = machines.all.entry("w1".to_owned()).or_default();
            (machine.worker, machine.incarnation) = (worker, incarnation);
        });
    }
    if id == Id::AdmitCalls {
        world.cluster(|cluster| {
            let id = cluster.fleet.service("web").unwrap().id;
            let web = &mut cluster.fleet.view.services.get_mut(&id).unwrap().current;
            std::sync::Arc::make_mut(&mut web.spec).expose = vec![80];
        });
    }
}

fn sample_body(route: &Route) -> String {
    if let RequestKind::Bytes = route.request {
        return "one".to_owned();
    }
    if !route.request.is_json() {
        return String::new();
    }
    // Building it for each request would take most of the time of the tests over all routes.
    #[expect(clippy::disallowed_types, reason = "a constant of tests")]
    static DOCUMENT: std::sync::LazyLock<Value> =
        std::sync::LazyLock::new(super::openapi::document);
    let document = &*DOCUMENT;
    let path = &document["paths"][route.path.replace("{*", "{")];
    let operation = &path[route.method.as_str().to_lowercase()];
    let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
    let examples = &resolved(document, schema)["examples"];
    let mut body = examples[0].clone();
    assert!(body.is_object(), "{} has no example", route.name);
    let wrong = mismatch(document, schema, &body);
    assert_eq!(wrong, None, "the example of {}", route.name);
    if route.response.statuses == [201] && body.get("name").is_some() {
        body["name"] = json!("new");
    }
    body.to_string()
}

#[tokio::test]
async fn every_documented_request_gets_a_documented_response() {
    let world = TestServer::with_streams().await;
    crate::topics::tests::create_sample_streams(&world).await;
    crate::services::tests::load_sample_fleet(&world).await;
    crate::services::tests::create_sample_secret(&world).await;
    world.cluster(|cluster| cluster.is_sole_site = true);
    world.add_brokers();
    let document = super::openapi::document();
    for route in ROUTES {
        // Only the program has a profiler, and only a worker has segments.
        if let Content::Events | Content::Bytes = route.response.content {
            continue;
        }
        if matches!(route.id, Id::IssueSignedToken | Id::IssueCertificate) {
            continue; // They need an API key: see `credential_tests`.
        }
        if route.has(&api_types::params::IMAGE.info) {
            continue; // They need workers with an image store: see `ci/e2e/test_images.py`.
        }
        prepare_sample(&world, route.id);
        if route.id == Id::RemoveMember {
            // It would wait for replicas that no leader moves here.
            world.cluster(|cluster| cluster.streams.partitions = Default::default());
        }
        let (target, body) = sample(route.id);
        let method = route.method.as_str();
        let (status, text) = world.request(method, &target, body.as_bytes()).await;
        assert!(
            route.response.statuses.contains(&status),
            "{method} {target}: {status} {text}"
        );
        if route.id == Id::ShowWorkerMetrics {
            // The worker of the test server repeats the request.
            assert!(text.starts_with("GET /metrics "), "{text}");
            continue;
        }
        if let Content::Metrics = route.response.content {
            assert!(text.contains("# TYPE seaworthy_raft_term gauge"), "{text}");
            continue;
        }
        let operation = &document["paths"][route.path.replace("{*", "{")][method.to_lowercase()];
        let content = &operation["responses"][status.to_string()]["content"];
        let schema = &content["application/json"]["schema"];
        let value: Value = serde_json::from_str(&text).unwrap();
        let wrong = mismatch(&document, schema, &value);
        assert_eq!(wrong, None, "{method} {target}: {text}");
    }
    world.stop().await;
}

#[test]
fn document_has_common_errors_and_required_parameters() {
    let document = super::openapi::document();
    let mut count = 0;
    for (path, operations) in document["paths"].as_object().unwrap() {
        for operation in operations.as_object().unwrap().values() {
            count += 1;
            for status in ["400", "403", "429", "500"] {
                let response = operation["responses"].get(status);
                assert!(response.is_some(), "{path}: {status}");
            }
        }
    }
    assert_eq!(count, ROUTES.len());
    let of_removed_manager = &document["paths"]["/v1/requests/slow"]["get"]["responses"]["503"];
    assert_eq!(of_removed_manager["description"], json!("no_leader"));
    let responses = &document["paths"]["/v1/compact"]["post"]["responses"];
    assert_eq!(responses["413"]["description"], json!("too_large"));
    let route = &document["paths"]["/v1/workers/{id}/assignments"]["get"];
    let parameters = route["parameters"].as_array().unwrap().iter();
    let required = parameters.filter(|parameter| parameter["required"] == json!(true));
    let names: Vec<&Value> = required.map(|parameter| &parameter["name"]).collect();
    assert_eq!(names, ["id", "cluster", "epoch", "assignments_version"]);
}

/// Two types with one name would get `Name` and `Name2` in the document.
#[test]
fn names_of_schemas_are_unique() {
    let document = super::openapi::document();
    let schemas = document["components"]["schemas"].as_object().unwrap();
    let numbered = schemas
        .keys()
        .filter(|name| name.ends_with(char::is_numeric));
    assert_eq!(numbered.collect::<Vec<_>>(), Vec::<&String>::new());
}

#[test]
fn roles_follow_what_an_operation_does() {
    for route in ROUTES {
        let only_answers = [
            Id::PlanService,
            Id::PredictFaults,
            Id::IssueSignedToken,
            Id::IssueCertificate,
        ];
        let changes = route.method != "GET" && !only_answers.contains(&route.id);
        let may_change = matches!(route.role, Role::Operate | Role::Admin | Role::Worker);
        assert!(!changes || may_change, "{} needs a role", route.name);
    }
}
