//! Operations as text, for failures and for the replay page, which finds them by `client N op M`.

use super::history::{Api, Operation, Outcome, Reply, Request, Role, steps};
use etcd::messages::{self as pb, KeyValue};
use std::fmt;

/// Longer lists and keys are cut.
const SHOWN_MAX: usize = 24;

impl fmt::Display for Operation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Operation {
            client,
            id,
            called,
            returned,
            outcome,
            ..
        } = self;
        let request = self.request_text();
        write!(
            out,
            "client {client} op {id} [{called:.6?}..{returned:.6?}] {request} -> {outcome}"
        )
    }
}

impl Operation {
    pub fn request_text(&self) -> String {
        let api = if self.api == Api::Etcd { "etcd: " } else { "" };
        let text = match &self.request {
            Request::Kv(kv) if self.is_write() || self.is_serializable() => request(kv),
            Request::Kv(kv) => format!("linearizable {}", request(kv)),
            other => format!("{other:?}"),
        };
        [
            format!("{api}{text}"),
            field("if_absent", self.conditions.if_absent),
            field("if_version", self.conditions.if_version),
            field("if_mod_revision", self.conditions.if_mod_revision),
            field("limit", self.delete_limit),
            field("max_age", self.max_age),
            field::<Role>("role", self.role),
        ]
        .concat()
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Ok(response) => {
                write!(out, "{}{}", response.reply, field("age", response.age))?;
                response
                    .revision
                    .map_or(Ok(()), |revision| write!(out, ", at revision {revision}"))
            }
            Outcome::Rejected(why) => write!(out, "rejected: {why:?}"),
            Outcome::Refused => write!(out, "refused"),
            Outcome::Unknown => write!(out, "outcome unknown"),
        }
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&match self {
            Reply::Range { kvs, more, count } => {
                format!("{} count={count}{}", records(kvs), field("more", *more))
            }
            Reply::Put { prev, written } => {
                let written =
                    written.map(|(version, at)| format!(" version {version}, created at {at}"));
                let prev = prev.as_ref().map(|prev| format!(", over {}", record(prev)));
                format!(
                    "written{}{}",
                    written.unwrap_or_default(),
                    prev.unwrap_or_default()
                )
            }
            Reply::Delete {
                deleted,
                prev,
                more,
            } => {
                format!(
                    "deleted {deleted} [{}]{}",
                    list(prev.iter().map(record)),
                    field("more", *more)
                )
            }
            Reply::Txn { succeeded, steps } => {
                let step = |(at, step): &(i64, Reply)| format!("{step}{}", field("revision", *at));
                let branch = if *succeeded { "then" } else { "else" };
                format!("{branch} [{}]", list(steps.iter().map(step)))
            }
            other => format!("{other:?}"),
        })
    }
}

pub(super) fn records(kvs: &[KeyValue]) -> String {
    match kvs {
        [] => "nothing".to_owned(),
        _ => list(kvs.iter().map(record)),
    }
}

pub(super) fn record(kv: &KeyValue) -> String {
    let KeyValue {
        version,
        create_revision,
        mod_revision,
        ..
    } = kv;
    let (key, value, lease) = (
        span(&kv.key, b""),
        text(&kv.value),
        field("lease", kv.lease),
    );
    match version {
        0 => format!("deletion of {key} at {mod_revision}"),
        _ => format!(
            "v{value} of {key} at {mod_revision} (version {version}, created at {create_revision}{lease})"
        ),
    }
}

fn request(operation: &pb::Operation) -> String {
    macro_rules! fields {
        ($message:ident: $($name:ident)*) => {
            [$(field(stringify!($name), $message.$name)),*].concat()
        };
    }
    match operation {
        pb::Operation::Range(get) => {
            let fields = fields!(get: serializable limit revision sort_order sort_target keys_only
                count_only min_mod_revision max_mod_revision min_create_revision
                max_create_revision);
            format!("get {}{fields}", span(&get.key, &get.range_end))
        }
        pb::Operation::Put(put) => {
            let fields = fields!(put: lease prev_kv ignore_value ignore_lease);
            format!("put {} v{}{fields}", span(&put.key, b""), text(&put.value))
        }
        pb::Operation::DeleteRange(delete) => {
            format!(
                "delete {}{}",
                span(&delete.key, &delete.range_end),
                field("prev_kv", delete.prev_kv)
            )
        }
        pb::Operation::Txn(txn) => {
            let compares = list(txn.compare.iter().map(|compare| {
                let operand = match &compare.target_union {
                    Some(pb::TargetUnion::Value(value)) => format!("v{}", text(value)),
                    other => format!("{other:?}"),
                };
                format!(
                    "{} {:?} {operand}",
                    span(&compare.key, &compare.range_end),
                    compare.result()
                )
            }));
            let [then, otherwise] =
                [&txn.success, &txn.failure].map(|branch| list(steps(branch).map(request)));
            format!("txn if [{compares}] then [{then}] else [{otherwise}]")
        }
    }
}

fn span(start: &[u8], end: &[u8]) -> String {
    match end {
        [] => format!("\"{}\"", text(start)),
        _ => format!("\"{}\"..\"{}\"", text(start), text(end)),
    }
}

fn text(bytes: &[u8]) -> String {
    let shown = &bytes[..bytes.len().min(SHOWN_MAX)];
    shown.trim_ascii_end().escape_ascii().to_string()
}

/// Nothing for a default value.
fn field<T: fmt::Debug + Default + PartialEq>(name: &str, value: T) -> String {
    if value == T::default() {
        String::new()
    } else {
        format!(" {name}={value:?}")
    }
}

fn list(mut items: impl Iterator<Item = String>) -> String {
    let mut shown = Vec::from_iter(items.by_ref().take(SHOWN_MAX));
    shown.extend(items.next().map(|_| "…".to_owned()));
    shown.join("; ")
}
