//! Ranges, puts, deletes and transactions through etcd's JSON gateway.

use super::grpc::Error;
use super::{CONNECT_TIMEOUT, ETCD_PORT, Host};
use crate::keys::history::{Outcome, Reply, Role, steps};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use etcd::messages::{self as pb, KeyValue, TargetUnion};
use rt::connection::{Connection, Outgoing};
use serde_json::{Value, json};

impl Host {
    pub(super) async fn call_gateway(
        &self,
        manager: &str,
        role: Role,
        request: &pb::Operation,
    ) -> Result<Outcome, Error> {
        let (kind, body) = encode(request);
        let mut head = http::Request::post(format!("/v3/kv/{}", kind.replace('_', "")))
            .header("host", format!("{manager}:{ETCD_PORT}"))
            .header("content-type", "application/json");
        if let Some(key) = self.credentials(role).api_key {
            head = head.header("authorization", key.0);
        }
        let request = head
            .body(Outgoing::new(body.to_string().into()))
            .expect("paths and keys are plain text");
        let open = || async {
            let stream = self.etcd_stream(manager).await.ok_or("no connection")?;
            Connection::over(stream, &self.group.tasks).await
        };
        let connection = self
            .gateways
            .connection(manager, CONNECT_TIMEOUT, open)
            .await
            .map_err(|_| Error::NotSent)?;
        let raw = self
            .gateways
            .exchange(manager, connection, request, self.timeout(), true)
            .await
            .map_err(|_| Error::NoResponse)?;
        let body: Value = serde_json::from_slice(&raw.body).unwrap_or_default();
        if !raw.status.is_success() {
            let (code, message) = body["code"]
                .as_u64()
                .zip(body["message"].as_str())
                .ok_or(Error::NoResponse)?;
            return Err(Error::Status(code as u32, message.to_owned()));
        }
        self.sometimes("etcd's JSON gateway served a request");
        let (revision, reply) = decode(kind, &body);
        Ok(Outcome::ok(Some(revision), reply))
    }
}

/// The name of a request within a transaction, and its fields.
fn encode(request: &pb::Operation) -> (&'static str, Value) {
    match request {
        pb::Operation::Range(get) => (
            "range",
            json!({
                    "key": text(&get.key), "range_end": text(&get.range_end),
                    "limit": get.limit, "revision": get.revision.to_string(),
                    "sort_order": get.sort_order, "sort_target": name(get.sort_target()),
                    "serializable": get.serializable,
                    "keys_only": get.keys_only, "countOnly": get.count_only,
                    "min_mod_revision": get.min_mod_revision,
                    "max_mod_revision": get.max_mod_revision,
                    "minCreateRevision": get.min_create_revision,
                    "maxCreateRevision": get.max_create_revision,
            }),
        ),
        pb::Operation::Put(put) => (
            "put",
            json!({
                    "key": text(&put.key), "value": text(&put.value),
                    "lease": put.lease.to_string(), "prev_kv": put.prev_kv,
                    "ignore_value": put.ignore_value, "ignore_lease": put.ignore_lease,
            }),
        ),
        pb::Operation::DeleteRange(delete) => (
            "delete_range",
            json!({
                    "key": text(&delete.key), "range_end": text(&delete.range_end),
                    "prev_kv": delete.prev_kv,
            }),
        ),
        pb::Operation::Txn(txn) => {
            let step = |(kind, fields)| json!({ format!("request_{kind}"): fields });
            let [success, failure] = [&txn.success, &txn.failure]
                .map(|branch| Value::from_iter(steps(branch).map(encode).map(step)));
            let compare = Value::from_iter(txn.compare.iter().map(compare));
            (
                "txn",
                json!({ "compare": compare, "success": success, "failure": failure }),
            )
        }
    }
}

fn compare(compare: &pb::Compare) -> Value {
    let (field, operand) = match &compare.target_union {
        None => ("version", json!(0)),
        Some(TargetUnion::Version(version)) => ("version", json!(version)),
        Some(TargetUnion::CreateRevision(revision)) => ("create_revision", json!(revision)),
        Some(TargetUnion::ModRevision(revision)) => ("mod_revision", json!(revision)),
        Some(TargetUnion::Lease(id)) => ("lease", json!(id)),
        Some(TargetUnion::Value(value)) => ("value", json!(text(value))),
    };
    json!({
        "key": text(&compare.key), "range_end": text(&compare.range_end),
        "result": name(compare.result()), "target": name(compare.target()), field: operand,
    })
}

fn text(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

fn name(variant: impl std::fmt::Debug) -> String {
    format!("{variant:?}").replace("Not", "Not_").to_uppercase()
}

/// With the revision of its header.
fn decode(kind: &str, body: &Value) -> (i64, Reply) {
    let list = |field: &str| body[field].as_array().into_iter().flatten();
    let reply = match kind {
        "range" => Reply::Range {
            kvs: list("kvs").map(record).collect(),
            more: body["more"] == true,
            count: number(&body["count"]),
        },
        "put" => Reply::Put {
            prev: body.get("prev_kv").map(record),
            written: None,
        },
        "delete_range" => Reply::Delete {
            deleted: number(&body["deleted"]),
            prev: list("prev_kvs").map(record).collect(),
            more: false,
        },
        _ => Reply::Txn {
            succeeded: body["succeeded"] == true,
            steps: list("responses")
                .filter_map(Value::as_object)
                .flatten()
                .map(|(kind, step)| decode(kind.trim_start_matches("response_"), step))
                .collect(),
        },
    };
    (number(&body["header"]["revision"]), reply)
}

fn record(kv: &Value) -> KeyValue {
    let bytes = |field: &str| {
        Bytes::from(
            STANDARD
                .decode(kv[field].as_str().unwrap_or_default())
                .unwrap_or_default(),
        )
    };
    KeyValue {
        key: bytes("key"),
        value: bytes("value"),
        version: number(&kv["version"]),
        create_revision: number(&kv["create_revision"]),
        mod_revision: number(&kv["mod_revision"]),
        lease: number(&kv["lease"]),
    }
}

/// 64-bit numbers are strings, and zero is left out.
fn number(value: &Value) -> i64 {
    value
        .as_str()
        .and_then(|text| text.parse().ok())
        .unwrap_or(0)
}
