//! The HTTP API, with the messages of workers. Inputs follow the schemas of the OpenAPI document.

use crate::{BIG, Case, Input, LOADED_MIB, MIB, Node, case, write_and_wait};
use base::config::Limits;
use base::json_text::count_items;
use bytes::Bytes;
use rt::Stream;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;

/// A little less than the most items that a body may have.
const LEGAL_ITEMS: usize = 95_000;
/// Marks the place in a body that is filled.
const HOLE: &str = "@hole";
/// Schemas are followed to this depth.
const DEPTH_MAX: usize = 5;

#[derive(Clone)]
struct Request(Bytes);

impl Request {
    fn new(method: &str, target: &str, body: &str) -> Request {
        let (method, length) = (method.to_uppercase(), body.len());
        Request(Bytes::from(format!(
            "{method} {target} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
             content-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
        )))
    }
}

impl Input for Request {
    fn address(running: &server::Running) -> &str {
        &running.http_address
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    async fn send(self, stream: Stream, begun: Arc<Notify>) {
        write_and_wait(stream, self.0, begun).await;
    }
}

/// The status and the body of the response.
pub(crate) async fn ask(node: &Node, method: &str, target: &str, body: &str) -> (u16, String) {
    let (mut stream, mut text) = (
        node.connect(&node.running.http_address).await,
        String::new(),
    );
    let request = Request::new(method, target, body);
    stream.write_all(&request.0).await.unwrap();
    stream.read_to_string(&mut text).await.unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    (head[9..12].parse().unwrap(), body.to_owned())
}

/// Writes the keys and the topic that make answers large, unless they are there.
pub(crate) async fn load(node: &Node) {
    let value = "v".repeat(MIB - 1_000);
    let last = format!("/v1/kv/{BIG}{}", LOADED_MIB - 1);
    if ask(node, "GET", &last, "").await.0 != 200 {
        for number in 0..LOADED_MIB {
            let (status, why) = ask(node, "PUT", &format!("/v1/kv/{BIG}{number}"), &value).await;
            assert!(status < 300, "{why}");
        }
    }
    let topic = json!({ "name": BIG, "partitions": 1 }).to_string();
    if ask(node, "POST", "/v1/topics", &topic).await.0 == 201 {
        let records = json!({ "records": [{ "value": value }] }).to_string();
        let (target, mut written) = (format!("/v1/topics/{BIG}/records"), 0);
        while written < LOADED_MIB {
            match ask(node, "POST", &target, &records).await {
                (200, _) => written += 1,
                // The partition has no leader yet.
                (503, _) => node.settle().await,
                (_, why) => panic!("{why}"),
            }
        }
    }
}

/// The OpenAPI document.
struct Document(Value);

/// A body with a [`HOLE`], and what fills it.
struct Flood {
    place: String,
    body: Value,
    filling: Filling,
}

enum Filling {
    Array(Value),
    Map(Value),
}

impl Document {
    fn resolve<'s>(&'s self, schema: &'s Value) -> &'s Value {
        let path = schema["$ref"].as_str().map(|path| &path[1..]);
        path.map_or(schema, |path| self.resolve(self.0.pointer(path).unwrap()))
    }

    fn variants<'s>(&'s self, schema: &'s Value) -> Vec<&'s Value> {
        let schema = self.resolve(schema);
        let listed = ["oneOf", "anyOf", "allOf"].map(|key| schema[key].as_array());
        let listed = listed.into_iter().flatten().flatten();
        let own = (!schema["type"].is_null()).then_some(schema);
        own.into_iter()
            .chain(listed.flat_map(|variant| self.variants(variant)))
            .collect()
    }

    /// The shortest value of a schema.
    fn smallest(&self, schema: &Value) -> Value {
        let Some(schema) = self.variants(schema).first().copied() else {
            return Value::Null;
        };
        if let Some(fixed) = schema.get("const").or(schema["enum"].get(0)) {
            return fixed.clone();
        }
        match schema["type"].get(0).unwrap_or(&schema["type"]).as_str() {
            Some("object") => {
                let names = schema["required"].as_array().into_iter().flatten();
                let names = names.filter_map(Value::as_str);
                let field = |name: &str| (name.into(), self.smallest(&schema["properties"][name]));
                Value::Object(names.map(field).collect())
            }
            Some("array") => json!([]),
            Some("string") => json!("1"),
            Some("boolean") => json!(false),
            Some("null") => Value::Null,
            _ => json!(1),
        }
    }

    /// One flood for each array and each map in a schema.
    fn floods(&self, schema: &Value, depth: usize) -> Vec<Flood> {
        let mut found = Vec::new();
        let flood = |filling| Flood {
            place: String::new(),
            body: json!(HOLE),
            filling,
        };
        for schema in self
            .variants(schema)
            .into_iter()
            .filter(|_| depth < DEPTH_MAX)
        {
            if let Some(item) = schema.get("items") {
                found.push(flood(Filling::Array(self.smallest(item))));
                found.extend(self.floods(item, depth + 1).into_iter().map(|inner| Flood {
                    body: json!([inner.body]),
                    ..inner
                }));
            }
            if schema["additionalProperties"].is_object() {
                found.push(flood(Filling::Map(
                    self.smallest(&schema["additionalProperties"]),
                )));
            }
            for (name, field) in schema["properties"].as_object().into_iter().flatten() {
                for inner in self.floods(field, depth + 1) {
                    let mut body = self.smallest(schema);
                    body[name] = inner.body;
                    let (place, filling) = (format!(".{name}{}", inner.place), inner.filling);
                    found.push(Flood {
                        place,
                        body,
                        filling,
                    });
                }
            }
        }
        found
    }
}

impl Flood {
    /// The body with at most this many items.
    fn fill(&self, items: usize) -> String {
        let (Filling::Array(value) | Filling::Map(value)) = &self.filling;
        let (value, around) = (value.to_string(), self.body.to_string());
        let entry = |number: usize| match self.filling {
            Filling::Array(_) => format!("{value},"),
            Filling::Map(_) => format!("\"{number:x}\":{value},"),
        };
        let room = Limits::default().body_bytes_max - around.len();
        let longest = entry(0xfffff);
        let count = (room / longest.len()).min(items / count_items(longest.as_bytes()).max(1));
        let entries: String = (0..count).map(entry).collect();
        let entries = entries.trim_end_matches(',');
        let filled = match self.filling {
            Filling::Array(_) => format!("[{entries}]"),
            Filling::Map(_) => format!("{{{entries}}}"),
        };
        around.replace(&format!("\"{HOLE}\""), &filled)
    }
}

/// A path with `name` for each name in it, and 0 for each number.
fn fill_path(path: &str, name: &str) -> String {
    let segments = path.split('/').map(|segment| match segment {
        "{name}" | "{topic}" => name.to_owned(),
        "{key}" => format!("{name}0"),
        _ if segment.starts_with('{') => "0".to_owned(),
        _ => segment.to_owned(),
    });
    segments.collect::<Vec<_>>().join("/")
}

/// Reads of [`BIG`]: without a parameter, and with each one.
fn reads(path: &str, operation: &Value) -> Vec<Case<'static, Request>> {
    let (path, mut queries) = (fill_path(path, BIG), vec![String::new()]);
    let params = operation["parameters"].as_array().into_iter().flatten();
    for param in params.filter(|param| param["in"] == "query") {
        let name = param["name"].as_str().unwrap();
        match param["schema"]["type"].as_str() {
            Some("integer") => queries.push(format!("?{name}=1")),
            Some("string") if param["schema"]["enum"].is_null() => {
                queries.push(format!("?{name}={BIG}"));
            }
            _ => {}
        }
    }
    let targets = queries.into_iter().map(|query| format!("{path}{query}"));
    let read = |target: String| {
        case(format!("GET {target}"), move |_| {
            Request::new("GET", &target, "")
        })
    };
    targets.map(read).collect()
}

async fn check(requires_keys: bool) {
    let node = Node::start(requires_keys).await;
    let document = ask(&node, "GET", "/openapi.json", "").await.1;
    let document = Document(serde_json::from_str(&document).unwrap());
    let paths = document.0["paths"].as_object().unwrap().iter();
    let mut operations = Vec::new();
    for (path, methods) in paths {
        let methods = methods.as_object().unwrap().iter();
        operations.extend(methods.map(|(method, operation)| (method, path, operation)));
    }
    assert_eq!(operations.len(), api_types::operations::ROUTES.len());
    operations.sort_by_key(|(method, ..)| *method != "get");
    let text = |divisor: usize| json!("a".repeat(MIB / divisor - 2)).to_string();
    node.check_many("text", &Request::new("POST", "/v1/txn", &text(1)))
        .await;
    let mut schemas = Vec::new();
    for (method, path, operation) in operations {
        let (target, content) = (&fill_path(path, "a"), &operation["requestBody"]["content"]);
        let schema = &content["application/json"]["schema"];
        let mut floods = document.floods(schema, 0);
        // Strangers are refused before the body matters. A schema is decoded alike on each route.
        if requires_keys || schemas.contains(&schema) {
            floods.truncate(1);
        }
        schemas.push(schema);
        let mut cases = Vec::new();
        if method == "get" {
            cases = reads(path, operation);
        } else if requires_keys || content.is_object() && schema.is_null() {
            let make = |divisor| Request::new(method, target, &text(divisor));
            cases.push(case(format!("{method} {path}"), make));
        }
        for flood in &floods {
            let make = |divisor| Request::new(method, target, &flood.fill(LEGAL_ITEMS / divisor));
            cases.push(case(format!("{method} {path} {}", flood.place), make));
        }
        node.check(cases).await;
        if let Some(flood) = floods.first() {
            let too_many = Request::new(method, target, &flood.fill(usize::MAX));
            node.cost(&format!("{method} {path}"), &too_many, 1).await;
        }
    }
    node.stop(10).await;
}

#[tokio::test]
async fn no_request_of_a_stranger_is_expensive() {
    check(true).await;
}

#[tokio::test]
async fn no_request_exceeds_the_budget() {
    check(false).await;
}
