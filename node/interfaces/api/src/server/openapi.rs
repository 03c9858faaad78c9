//! Builds the OpenAPI 3.1 document from the list of operations. Schemas are derived from the types.
//!
//! A type that requests and responses share may have two schemas, because a request may leave out
//! fields that have defaults. The one of requests is then called `...Input`.

use api_types::operation::{Class, Content, RequestKind, ResponseKind, SchemaOf};
use api_types::operations::{Id, ROUTES};
use api_types::params::{ParamInfo, ParamLocation};
use api_types::{Role, Route};
use base::error::Code;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Errors that every operation may return.
const ANYWHERE: [Code; 4] = [
    Code::InvalidArgument,
    Code::Forbidden,
    Code::Overloaded,
    Code::Internal,
];
/// Errors that every operation with a request body may return.
const WITH_BODY: [Code; 2] = [Code::TooLarge, Code::Timeout];
/// Where schemas are, as JSON pointer.
const SCHEMAS: &str = "/components/schemas";

pub(crate) fn document() -> Value {
    let mut responses = generator(SchemaSettings::for_serialize);
    let mut requests = generator(SchemaSettings::for_deserialize);
    let bodies: Vec<Option<Value>> = ROUTES
        .iter()
        .map(|route| request_body(route.request, &mut requests))
        .collect();
    let operations: Vec<Value> = ROUTES
        .iter()
        .map(|route| operation(route, &mut responses))
        .collect();
    let mut schemas = responses.take_definitions(true);
    let inputs = requests.take_definitions(true);
    let renamed = differing(&inputs, &schemas);
    for (name, mut schema) in inputs {
        rename_references(&mut schema, &renamed);
        schemas.insert(input_name(&name, &renamed), schema);
    }
    let mut paths: BTreeMap<String, Map<String, Value>> = BTreeMap::new();
    for ((route, mut operation), body) in ROUTES.iter().zip(operations).zip(bodies) {
        if let Some(mut body) = body {
            rename_references(&mut body, &renamed);
            operation["requestBody"] = body;
        }
        let methods = paths.entry(route.path.replace("{*", "{")).or_default();
        methods.insert(route.method.as_str().to_lowercase(), operation);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Seaworthy",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Every node accepts every request and forwards it to the leader if necessary. All errors have the same JSON format. `x-role` is the role that an operation needs, unless auth is off.",
        },
        "paths": paths,
        "components": { "schemas": schemas },
    })
}

fn generator(contract: fn(SchemaSettings) -> SchemaSettings) -> SchemaGenerator {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = SCHEMAS.into();
        settings.meta_schema = None;
    });
    contract(settings).into_generator()
}

/// The names of schemas that requests and responses share, but with different contents.
fn differing(inputs: &Map<String, Value>, outputs: &Map<String, Value>) -> BTreeSet<String> {
    let shared = || {
        inputs
            .iter()
            .filter(|(name, _)| outputs.contains_key(*name))
    };
    let mut found: BTreeSet<String> = shared()
        .filter(|(name, schema)| outputs.get(*name) != Some(schema))
        .map(|(name, _)| name.clone())
        .collect();
    // A schema that refers to one of them differs too.
    loop {
        let more: Vec<String> = shared()
            .filter(|(name, schema)| !found.contains(*name) && refers_to(schema, &found))
            .map(|(name, _)| name.clone())
            .collect();
        if more.is_empty() {
            return found;
        }
        found.extend(more);
    }
}

fn input_name(name: &str, renamed: &BTreeSet<String>) -> String {
    if renamed.contains(name) {
        format!("{name}Input")
    } else {
        name.to_owned()
    }
}

/// The name of the schema to which `$ref` leads.
fn referred(reference: &str) -> &str {
    reference.rsplit('/').next().unwrap_or_default()
}

fn refers_to(schema: &Value, names: &BTreeSet<String>) -> bool {
    match schema {
        Value::Object(fields) => fields.iter().any(|(key, value)| match value {
            Value::String(text) if key == "$ref" => names.contains(referred(text)),
            other => refers_to(other, names),
        }),
        Value::Array(items) => items.iter().any(|item| refers_to(item, names)),
        _ => false,
    }
}

fn rename_references(schema: &mut Value, renamed: &BTreeSet<String>) {
    match schema {
        Value::Object(fields) => {
            for (key, value) in fields {
                match value {
                    Value::String(text) if key == "$ref" => {
                        *text = format!("#{SCHEMAS}/{}", input_name(referred(text), renamed));
                    }
                    other => rename_references(other, renamed),
                }
            }
        }
        Value::Array(items) => {
            for item in items {
                rename_references(item, renamed);
            }
        }
        _ => {}
    }
}

fn operation(route: &Route, schemas: &mut SchemaGenerator) -> Value {
    let sent = route
        .params()
        .filter(|param| param.place != ParamLocation::ResponseHeader);
    json!({
        "operationId": operation_id(route.name),
        "summary": route.summary.trim(),
        "parameters": sent.map(parameter).collect::<Vec<_>>(),
        "responses": responses(route, schemas),
        "x-role": route.role,
    })
}

/// `PutKey` as `putKey`.
fn operation_id(name: &str) -> String {
    let (first, rest) = name.split_at(1);
    first.to_lowercase() + rest
}

fn parameter(param: &ParamInfo) -> Value {
    let place = match param.place {
        ParamLocation::Path => "path",
        ParamLocation::Query => "query",
        ParamLocation::Header | ParamLocation::ResponseHeader => "header",
    };
    let mut parameter = json!({
        "name": param.name,
        "in": place,
        "required": param.required,
        "description": param.about.trim(),
        "schema": (param.schema)(),
    });
    if !param.example.is_empty() {
        // A number is a number in the document.
        let example = serde_json::from_str(param.example);
        parameter["example"] = example.unwrap_or_else(|_| param.example.into());
    }
    parameter
}

fn request_body(kind: RequestKind, schemas: &mut SchemaGenerator) -> Option<Value> {
    match kind {
        RequestKind::Empty => None,
        RequestKind::Bytes => Some(json!({ "required": true, "content": bytes() })),
        RequestKind::Json(schema) => {
            Some(json!({ "required": true, "content": json_of(schema, schemas) }))
        }
        RequestKind::OptionalJson(schema) => {
            Some(json!({ "required": false, "content": json_of(schema, schemas) }))
        }
    }
}

/// An event of a stream, with the fields of the HTML standard.
fn event() -> Value {
    let text = json!({ "type": "string" });
    json!({
        "type": "object",
        "properties": { "id": text, "event": text, "data": text },
        "required": ["event", "data"],
    })
}

fn responses(route: &Route, schemas: &mut SchemaGenerator) -> Value {
    let ResponseKind { statuses, content } = route.response;
    let content = match content {
        Content::Json(schema) => json_of(schema, schemas),
        Content::JsonOrBytes(schema) => {
            let mut content = json_of(schema, schemas);
            content["application/octet-stream"] = bytes()["application/octet-stream"].clone();
            content
        }
        Content::Events => json!({ "text/event-stream": { "schema": event() } }),
        Content::Bytes => json!({ "application/octet-stream": {} }),
        Content::Metrics => json!({ "text/plain": { "schema": { "type": "string" } } }),
    };
    let headers = route.params();
    let headers = headers.filter(|param| param.place == ParamLocation::ResponseHeader);
    let headers: Map<String, Value> = headers
        .map(|header| {
            let about = json!({ "description": header.about.trim(), "schema": (header.schema)() });
            (header.name.to_owned(), about)
        })
        .collect();
    let mut responses = Map::new();
    for status in statuses {
        let description = match status {
            201 => "Created.",
            _ => "Success.",
        };
        let mut response = json!({ "description": description, "content": content });
        if !headers.is_empty() {
            response["headers"] = Value::Object(headers.clone());
        }
        responses.insert(status.to_string(), response);
    }
    for (status, codes) in errors(route) {
        let names: Vec<&str> = codes.iter().map(String::as_str).collect();
        let content = json_of(error_schema, schemas);
        let response = json!({ "description": names.join(", "), "content": content });
        responses.insert(status.to_string(), response);
    }
    if route.id == Id::ShowHealth {
        responses.insert(
            "503".to_owned(),
            json!({ "description": "Unhealthy.", "content": content }),
        );
    }
    Value::Object(responses)
}

fn error_schema(schemas: &mut SchemaGenerator) -> schemars::Schema {
    schemas.subschema_for::<base::error::Error>()
}

/// Error codes of an operation, by HTTP status.
fn errors(route: &Route) -> BTreeMap<u16, BTreeSet<String>> {
    let with_body: &[Code] = match route.request {
        RequestKind::Empty => &[],
        _ => &WITH_BODY,
    };
    let of_class: &[Code] = Class::errors(route.class);
    // The manager was removed, or cannot check a key that it does not know.
    let needs_leader = crate::server::routes::is_about_cluster(route) || route.role != Role::Anyone;
    let no_leader = needs_leader.then_some(&Code::NoLeader);
    let codes = route.own_errors.iter().chain(of_class).chain(no_leader);
    let mut by_status: BTreeMap<u16, BTreeSet<String>> = BTreeMap::new();
    for code in codes.chain(&ANYWHERE).chain(with_body) {
        let word = json!(code).as_str().unwrap_or_default().to_owned();
        by_status
            .entry(code.http_status())
            .or_default()
            .insert(word);
    }
    by_status
}

fn json_of(schema: SchemaOf, schemas: &mut SchemaGenerator) -> Value {
    json!({ "application/json": { "schema": schema(schemas) } })
}

fn bytes() -> Value {
    json!({ "application/octet-stream": { "schema": { "type": "string", "format": "binary" } } })
}
