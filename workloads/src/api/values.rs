//! Values of parameters and fields. The schema gives the shape, and the name the meaning.

use super::contract::resolve;
use super::grants::{Grants, can_belong_to_stack};
use super::history::{items, text};
use crate::salt::Salted;
use api_types::Route;
use api_types::operations::Id;
use identity::permissions::Kind;
use rand::RngExt;
use rand::seq::IndexedRandom;
use schemars::SchemaGenerator;
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) const STACKS: [&str; 2] = ["api-a", "api-a-b"];
/// Each name always has the same owner, which its prefix does not tell.
pub(super) const NAMES: [(&str, Option<&str>); 8] = [
    ("api-a-1", Some("api-a")),
    ("api-a-b-1", Some("api-a-b")),
    ("api-a-0", Some("api-a")),
    ("api-a-2", None),
    ("api-a-b-0", Some("api-a-b")),
    ("api-a-b-2", Some("api-a")),
    ("api-0", None),
    ("api-3", Some("api-a")),
];
pub(super) const KEY_PREFIXES: [&str; 3] = ["api/", "api/a/", "api/c/"];
pub(super) const PATHS: [&str; 3] = ["/srv", "/srv/a", "/srv/ab"];
/// The beginning of the value of each secret, as text and in base64.
pub(super) const SECRET: [&str; 2] = ["hidden-value", "aGlkZGVuLXZhbHVl"];
/// An id that nothing has.
const MISSING: u64 = 999_999_937;

pub(super) fn owner(kind: &str, name: &str) -> Option<&'static str> {
    let is_owned = can_belong_to_stack(kind) && (kind, name) != ("service", "api-3");
    NAMES.iter().find(|known| is_owned && known.0 == name)?.1
}

/// Only these services get a task. The others need not be able to run.
pub(super) fn is_runnable(name: &str) -> bool {
    name.ends_with('0')
}

pub(super) struct Values {
    pub rng: Salted,
    /// The part of [`NAMES`] that this run uses.
    pub names: Vec<&'static str>,
    pub nodes: Vec<String>,
    /// How often an optional parameter or field is present.
    pub optional_share: f64,
    /// Ids, indexes and ETags from responses, by what they are.
    pub seen: BTreeMap<String, Vec<Value>>,
    pub serial: u64,
}

impl Values {
    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices
            .choose(&mut *self.rng)
            .expect("there is a choice")
            .clone()
    }

    pub(super) fn chance(&mut self, share: f64) -> bool {
        self.rng.random_bool(share)
    }

    pub(super) fn remember(&mut self, what: &str, value: &Value) {
        let seen = self.seen.entry(what.to_owned()).or_default();
        if !value.is_null() && !seen.contains(value) {
            seen.push(value.clone());
        }
    }

    /// Prefers the latest one.
    pub(super) fn recall(&mut self, what: &str) -> Option<Value> {
        let seen = self.seen.get(what)?;
        if self.rng.random_bool(0.4) {
            seen.last()
        } else {
            seen.choose(&mut *self.rng)
        }
        .cloned()
    }

    /// A value for the parameter or field `name`. Null: leave it out.
    pub(super) fn draw(
        &mut self,
        route: &Route,
        name: &str,
        schema: &Value,
        all: &SchemaGenerator,
    ) -> Value {
        let schema = resolve(schema, all);
        if let Some(value) = self
            .by_name(route, name)
            .or_else(|| schema.get("const").cloned())
        {
            return value;
        }
        if let Some(choices) = schema.get("oneOf").or(schema.get("anyOf")) {
            let choice = self.pick(&Vec::from_iter(items(choices)));
            return self.draw(route, name, choice, all);
        }
        match text(items(&schema["type"]).first().unwrap_or(&schema["type"])) {
            _ if schema["enum"].is_array() => self.pick(items(&schema["enum"])),
            "boolean" => json!(self.chance(0.6)),
            "integer" | "number" if self.chance(0.05) => {
                json!(self.pick(&[u32::MAX.into(), u64::MAX / 2, u64::MAX]))
            }
            "integer" if name.ends_with("_ms") => json!(self.pick(&[0, 1, 50, 1_000, 2_000])),
            "integer" | "number" => json!(self.pick(&[0, 1, 1, 2, 3, 100])),
            "string" => json!(self.pick(&["", "abcd", "api-0", "api \u{e9}/%+"])),
            "array" => (0..self.pick(&[0, 1, 1, 2]))
                .map(|_| self.draw(route, "", &schema["items"], all))
                .collect(),
            "object" => {
                let mut object = json!({});
                for (name, field) in schema["properties"].as_object().into_iter().flatten() {
                    let is_usual = ["key", "user", "success", "partitions", "dry_run"]
                        .contains(&name.as_str());
                    if is_usual
                        || items(&schema["required"]).iter().any(|it| it == name)
                        || self.chance(self.optional_share)
                    {
                        let value = self.draw(route, name, field, all);
                        if !value.is_null() {
                            object[name] = value;
                        }
                    }
                }
                if schema["properties"]["stack"].is_object() {
                    object["stack"] = json!(owner("secret", text(&object["name"])));
                }
                object
            }
            _ => Value::Null,
        }
    }

    fn by_name(&mut self, route: &Route, name: &str) -> Option<Value> {
        let collection = route.path.split('/').nth(2).unwrap_or_default();
        let is_get = route.method == "GET";
        self.serial += 1;
        Some(match name {
            // Real nodes and members are only read.
            "name" if collection == "nodes" && !is_get => json!("api-0"),
            "node" if route.id == Id::StartImport => json!("api-0"),
            "name" if collection == "stacks" => json!(self.pick(&STACKS)),
            "seed" => Value::Null,
            "id" if collection == "brokers" && is_get => json!(1),
            "id" | "broker_id" | "member" => self.recall(collection).unwrap_or(json!(MISSING)),
            "name" if collection == "nodes" => self.by_name(route, "node")?,
            "node" => json!(self.pick(&self.nodes.clone())),
            "down" | "drain" | "lose_disk" => json!([self.by_name(route, "node")]),
            "name" if route.path.contains("/topics") => json!(self.pick(&NAMES[..2]).0),
            "topic" => json!(self.pick(&NAMES[..2]).0),
            "name" | "service" => json!(self.name()),
            "user" if route.id == Id::CreateApiKey => json!(format!("api{}", self.serial)),
            "user" => json!(self.name()),
            "grants" => json!(Grants::draw(&mut *self.rng).0),
            "spec" => {
                let name = self.name();
                self.spec(name)
            }
            "command" => json!(["sim", "ok"]),
            "label" => json!(self.pick(&["tier", "tier=a", "tier=b", "zone"])),
            "name_prefix" => json!(self.pick(&["", "api", "api-a-", "api-a-b-", "n"])),
            "prefix" if route.kind == Some(Kind::Key) => json!(self.pick(&KEY_PREFIXES)),
            "after" if route.id == Id::GetRange => self.by_name(route, "key")?,
            "key" | "start" | "end" | "range_end" => {
                json!(self.pick(&KEY_PREFIXES).to_owned() + self.pick(&["0", "2 +%"]))
            }
            "value" if collection == "secrets" => {
                json!(SECRET[1].to_owned() + self.pick(&["", "AAAA", "AAAA", "/w==", "", "!"]))
            }
            // The simulated network has one floating IP, which the users of services need.
            "address" if collection == "floating-ips" => {
                json!(self.pick(&["127.0.0.1", "ff02::1", "api-0"]))
            }
            "url" if collection == "webhooks" => json!(format!("https://api.test/{}", SECRET[0])),
            // A long body is reserved from the memory budget.
            "value" => {
                json!(format!("{}.", self.serial).repeat(if self.chance(0.03) { 5_000 } else { 1 }))
            }
            "key_base64" | "range_end_base64" | "value_base64" | "continue" | "replicas" => {
                Value::Null
            }
            "lease" => self.recall("leases").unwrap_or_default(),
            "Seaworthy-Session" => self.recall("sessions").unwrap_or_default(),
            "task" => self.recall("tasks").unwrap_or(json!(MISSING)),
            "partitions" if collection == "topics" => {
                json!(1 + u32::from(route.id == Id::AddPartitions))
            }
            "settings" => json!({ "retention.ms": self.pick(&["3600000", "7200000", "soon"]) }),
            "dry_run" if route.kind.is_none() => json!(true),
            _ if self.chance(0.2) => return None,
            "partition" | "offset" | "overlap_ms" => json!(0),
            "timeout_ms" => json!(self.pick(&[20, 500, 1_000])),
            "revision" | "if_mod_revision" => self.recall("revision")?,
            "from" | "Last-Event-ID" if route.id == Id::WatchKeys => self.recall("revision")?,
            "from" | "after" | "Last-Event-ID" if is_get => self.recall("applied_index")?,
            "index" | "term" | "exec" => self.recall(name)?,
            _ => return None,
        })
    }

    pub(super) fn name(&mut self) -> &'static str {
        // Often the previous one, so that requests for one object meet.
        if self.chance(0.7) {
            let other = self.rng.random_range(0..self.names.len());
            self.names.swap(0, other);
        }
        self.names[0]
    }

    /// A specification with some of the fields that need a permission.
    pub(super) fn spec(&mut self, name: &str) -> Value {
        self.serial += 1;
        let mut spec = json!({
            "name": name,
            "stack": owner("service", name),
            "replicas": u32::from(is_runnable(name) && self.chance(0.5)),
            "command": ["sim", "ok"],
            "labels": { "tier": self.pick(&["a", "b"]), "serial": self.serial.to_string() },
        });
        if is_runnable(name) {
            return spec;
        }
        spec["image"] = json!("registry.example/api:1");
        for _ in 0..self.pick(&[0, 1, 1, 2]) {
            match self.rng.random_range(0..12) {
                0 | 1 => spec["secrets"] = json!([{ "secret": self.name(), "target": "secret" }]),
                2 | 3 => spec["volumes"] = json!([{ "volume": self.name(), "target": "/data" }]),
                4 | 5 => {
                    spec["container"]["networks"] = json!([format!("{}_net", self.pick(&STACKS))])
                }
                6 => {
                    let (source, read_only) = (self.pick(&PATHS), self.chance(0.7));
                    let bind =
                        json!({ "source": source, "target": "/host", "read_only": read_only });
                    spec["container"]["binds"] = json!([bind]);
                }
                7 => spec["container"]["aliases"] = json!(["api-alias"]),
                8 => spec["container"]["registry_secret"] = json!(self.name()),
                9 => spec["image"] = json!(format!("rootfs:{}", self.pick(&PATHS))),
                10 => spec["container"]["privileged"] = json!(true),
                _ => spec["ports"] = json!([{ "published": 22, "target": 22 }]),
            }
        }
        spec
    }
}
