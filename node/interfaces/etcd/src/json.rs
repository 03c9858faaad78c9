//! The messages as JSON, by the rules of protobuf: bytes in base64, 64-bit numbers as strings,
//! enumerations by name, and no fields that have their default value.
//!
//! Readers also take plain numbers and names in camel case, and ignore unknown fields, as etcd
//! does. The table at the end does not compile if it lacks a field of a message.

use crate::messages::*;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use bytes::Bytes;
use serde::Serialize;
use serde_json::{Map, Value};

type Object = Map<String, Value>;

/// A message, or the type of a field.
pub(crate) trait Json: Default + PartialEq {
    /// Appends its text. A tree of values would hold a second copy of a large response.
    fn write_json(&self, out: &mut Vec<u8>);
    /// The error names the field, but not its value: that may be a password.
    fn from_json(value: Value) -> Result<Self, String>;
}

macro_rules! scalars {
    ($($type:ty: $expected:literal, $write:expr, $read:expr;)*) => {$(
        impl Json for $type {
            fn write_json(&self, out: &mut Vec<u8>) {
                $write(self, out);
            }

            fn from_json(value: Value) -> Result<Self, String> {
                $read(&value).ok_or_else(|| concat!("expected ", $expected).to_owned())
            }
        }
    )*};
}

scalars! {
    i64: "an integer", write_quoted, integer;
    u64: "an integer from 0", write_quoted, integer;
    i32: "a known name or its number", write_plain, integer;
    u32: "an integer from 0", write_plain, integer;
    bool: "true or false", write_plain, Value::as_bool;
    String: "a string", write_plain, string;
    Bytes: "a string in base64", write_base64, from_base64;
}

fn write_plain(value: &impl Serialize, out: &mut Vec<u8>) {
    serde_json::to_writer(out, value).expect("a scalar can be written to memory");
}

fn write_quoted(number: &impl ToString, out: &mut Vec<u8>) {
    write_plain(&number.to_string(), out);
}

fn integer<T: std::str::FromStr>(value: &Value) -> Option<T> {
    match value {
        Value::Number(number) => number.to_string().parse().ok(),
        other => other.as_str()?.parse().ok(),
    }
}

fn string(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

fn write_base64(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    out.extend_from_slice(STANDARD.encode(bytes).as_bytes());
    out.push(b'"');
}

/// Takes both alphabets, and the line breaks that the program `base64` writes.
fn from_base64(value: &Value) -> Option<Bytes> {
    let text = value.as_str()?.trim_end().trim_end_matches('=');
    let digits = text.bytes().filter_map(|byte| match byte {
        b'\r' | b'\n' => None,
        b'-' => Some(b'+'),
        b'_' => Some(b'/'),
        other => Some(other),
    });
    STANDARD_NO_PAD
        .decode(digits.collect::<Vec<_>>())
        .ok()
        .map(Bytes::from)
}

impl<T: Json> Json for Option<T> {
    fn write_json(&self, out: &mut Vec<u8>) {
        match self {
            Some(value) => value.write_json(out),
            None => out.extend_from_slice(b"null"),
        }
    }

    fn from_json(value: Value) -> Result<Self, String> {
        T::from_json(value).map(Some)
    }
}

impl<T: Json> Json for Vec<T> {
    fn write_json(&self, out: &mut Vec<u8>) {
        out.push(b'[');
        for (index, item) in self.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            item.write_json(out);
        }
        out.push(b']');
    }

    fn from_json(value: Value) -> Result<Self, String> {
        match value {
            Value::Array(items) => items.into_iter().map(T::from_json).collect(),
            _ => Err("expected a list".to_owned()),
        }
    }
}

/// Begins a field of the object that is open at the end of `out`.
fn write_name(name: &str, out: &mut Vec<u8>) {
    if out.last() != Some(&b'{') {
        out.push(b',');
    }
    write_plain(&name, out);
    out.push(b':');
}

/// `names` has the names of an enumeration by number. It is empty for other fields.
fn write<T: Json>(out: &mut Vec<u8>, name: &str, names: &[&str], field: &T) {
    if *field == T::default() {
        return;
    }
    write_name(name, out);
    let start = out.len();
    field.write_json(out);

    if !names.is_empty()
        && let Ok(number) = serde_json::from_slice::<usize>(&out[start..])
        && let Some(name) = names.get(number)
    {
        out.truncate(start);
        write_plain(name, out);
    }
}

fn read<T: Json>(object: &mut Object, name: &str, names: &[&str]) -> Result<T, String> {
    fn letters(text: &str) -> impl Iterator<Item = u8> {
        text.bytes()
            .filter(|byte| *byte != b'_')
            .map(|byte| byte.to_ascii_lowercase())
    }
    let found = object
        .iter_mut()
        .find(|(key, _)| letters(key).eq(letters(name)));
    let mut value = found.map_or(Value::Null, |(_, value)| value.take());
    let items = match &mut value {
        Value::Null => return Ok(T::default()),
        Value::Array(items) => &mut items[..],
        single => std::slice::from_mut(single),
    };
    for item in items {
        if let Some(number) = names.iter().position(|name| item.as_str() == Some(name)) {
            *item = number.into();
        }
    }
    T::from_json(value).map_err(|why| format!("{name}: {why}"))
}

/// A field is `name`, `name as "name in JSON"` or `name in NAMES`. A `oneof` follows the fields.
macro_rules! messages {
    ($($message:ident { $($field:ident $(as $name:literal)? $(in $names:ident)?),* }
        $(+ $oneof:ident: $kind:ident { $($variant:ident $key:literal),* })?;)*) => {$(
        impl Json for $message {
            fn write_json(&self, out: &mut Vec<u8>) {
                out.push(b'{');
                $(write(out, first!($($name,)? stringify!($field)), first!($($names,)? &[]), &self.$field);)*
                $(match &self.$oneof {
                    $(Some($kind::$variant(value)) => {
                        write_name($key, out);
                        value.write_json(out);
                    })*
                    None => {}
                })?
                out.push(b'}');
            }

            fn from_json(value: Value) -> Result<Self, String> {
                let mut object = into_object(value)?;
                Ok($message {
                    $($field: read(&mut object, first!($($name,)? stringify!($field)), first!($($names,)? &[]))?,)*
                    $($oneof: None$(.or(read::<Option<_>>(&mut object, $key, &[])?.map($kind::$variant)))*,)?
                })
            }
        }
    )*};
}

macro_rules! first {
    ($first:expr $(, $other:expr)?) => {
        $first
    };
}

fn into_object(value: Value) -> Result<Object, String> {
    match value {
        Value::Object(object) => Ok(object),
        _ => Err("expected an object".to_owned()),
    }
}

impl Json for AnyRequest {
    fn write_json(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"{}");
    }

    fn from_json(value: Value) -> Result<Self, String> {
        into_object(value).map(|_| AnyRequest {})
    }
}

const EVENT_TYPES: &[&str] = &["PUT", "DELETE"];
const SORT_ORDERS: &[&str] = &["NONE", "ASCEND", "DESCEND"];
const SORT_TARGETS: &[&str] = &["KEY", "VERSION", "CREATE", "MOD", "VALUE"];
const COMPARE_RESULTS: &[&str] = &["EQUAL", "GREATER", "LESS", "NOT_EQUAL"];
const COMPARE_TARGETS: &[&str] = &["VERSION", "CREATE", "MOD", "VALUE", "LEASE"];
const WATCH_FILTERS: &[&str] = &["NOPUT", "NODELETE"];
const ALARM_ACTIONS: &[&str] = &["GET", "ACTIVATE", "DEACTIVATE"];
const ALARM_TYPES: &[&str] = &["NONE", "NOSPACE"];

messages! {
    ResponseHeader { cluster_id, member_id, revision, raft_term };
    HeaderResponse { header };
    KeyValue { key, create_revision, mod_revision, version, value, lease };
    RangeRequest {
        key, range_end, limit, revision, sort_order in SORT_ORDERS, sort_target in SORT_TARGETS,
        serializable, keys_only, count_only, min_mod_revision, max_mod_revision,
        min_create_revision, max_create_revision
    };
    RangeResponse { header, kvs, more, count };
    PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease };
    PutResponse { header, prev_kv };
    DeleteRangeRequest { key, range_end, prev_kv };
    DeleteRangeResponse { header, deleted, prev_kvs };
    CompactionRequest { revision };

    TxnRequest { compare, success, failure };
    TxnResponse { header, succeeded, responses };
    Compare { result in COMPARE_RESULTS, target in COMPARE_TARGETS, key, range_end }
    + target_union: TargetUnion {
        Version "version", CreateRevision "create_revision", ModRevision "mod_revision",
        Value "value", Lease "lease"
    };
    RequestOp {} + request: Operation {
        Range "request_range", Put "request_put", DeleteRange "request_delete_range",
        Txn "request_txn"
    };
    ResponseOp {} + response: OperationResult {
        Range "response_range", Put "response_put", DeleteRange "response_delete_range",
        Txn "response_txn"
    };

    WatchRequest {} + request: WatchAction {
        Create "create_request", Cancel "cancel_request", Progress "progress_request"
    };
    WatchCreateRequest {
        key, range_end, start_revision, progress_notify, filters in WATCH_FILTERS, prev_kv,
        watch_id, fragment
    };
    WatchCancelRequest { watch_id };
    WatchResponse {
        header, watch_id, created, canceled, compact_revision, cancel_reason, fragment, events
    };
    Event { r#type as "type" in EVENT_TYPES, kv, prev_kv };

    LeaseGrantRequest { ttl as "TTL", id as "ID" };
    LeaseResponse { header, id as "ID", ttl as "TTL" };
    LeaseRequest { id as "ID" };
    LeaseTimeToLiveRequest { id as "ID", keys };
    LeaseTimeToLiveResponse { header, id as "ID", ttl as "TTL", granted_ttl as "grantedTTL", keys };
    LeaseLeasesResponse { header, leases };

    Member {
        id as "ID", name, peer_urls as "peerURLs", client_urls as "clientURLs",
        is_learner as "isLearner"
    };
    MembersResponse { header, members };
    MemberListRequest { linearizable };
    MemberRequest { id as "ID" };
    MoveLeaderRequest { id as "targetID" };
    AlarmRequest { action in ALARM_ACTIONS };
    AlarmMember { member_id as "memberID", alarm in ALARM_TYPES };
    AlarmResponse { header, alarms };
    StatusResponse {
        header, version, db_size as "dbSize", leader, raft_index as "raftIndex",
        raft_term as "raftTerm", raft_applied_index as "raftAppliedIndex", errors,
        db_size_in_use as "dbSizeInUse", is_learner as "isLearner"
    };
    HashKvRequest { revision };
    HashResponse { header, hash, compact_revision, hash_revision };
    SnapshotResponse { remaining_bytes, blob };

    AuthenticateRequest { name, password };
    AuthenticateResponse { header, token };
    AuthStatusResponse { header, enabled };

    CampaignRequest { name, lease, value };
    CampaignResponse { header, leader };
    LockResponse { header, key };
    UnlockRequest { key };
    LeaderKey { name, key, rev, lease };
    ProclaimRequest { leader, value };
    LeaderRequest { name };
    LeaderResponse { header, kv };

    HealthCheckRequest { service };
    HealthCheckResponse { status };
}
