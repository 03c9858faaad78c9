//! `kv`: reads and writes keys.

pub mod args;

mod import;
pub mod lease;
pub mod txn;
pub mod watch;

#[cfg(test)]
mod http_tests;

use crate::keys::args::{Conditions, Delete, Freshness, Get, Kv, Put, Range};
use crate::{CommandOutput, Context, Error, Exit, Output, table};
use api_types::kv::CompactRequest;
use api_types::operations::{Compact, DeleteKey, DeleteRange, GetKey, GetRange, PutKey};
use api_types::params::{
    AFTER_KEY, CONSISTENCY, COUNT_ONLY, DELETE_LIMIT, END, IF_ABSENT, IF_MOD_REVISION, IF_VERSION,
    KEY, KEYS_ONLY, LEASE, MAX_AGE_MS, PREFIX, PREV, RANGE_LIMIT, REVISION, START,
};
use api_types::{Call, Operation};
use base::error::Code;
use base::types::{LeaseId, Revision};
use bytes::Bytes;
use client::remote::Remote;
use serde_json::Value;

/// Keys per request when a range is too large to be deleted with one log entry.
const KEYS_PER_REQUEST: u64 = kv::CHANGES_MAX as u64 / 25;

pub async fn run(
    verb: Kv,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let answer = match verb {
        Kv::Put(options) => put(&options, remote, context).await?,
        Kv::Get(options) => return get(&options, remote, output, context).await,
        Kv::Delete(options) => delete(&options, remote).await?,
        Kv::Range(options) => range(&options, remote).await?,
        Kv::Watch(options) => return watch::run(&options, remote, output, context).await,
        Kv::Txn { file } => txn::run(&file, remote, context).await?,
        Kv::Import(options) => import::run(&options, remote, context).await?,
        Kv::Compact { revision } => compact(revision, remote).await?,
    };
    context.print(output, &answer)
}

async fn put(options: &Put, remote: &Remote, context: &Context) -> Result<CommandOutput, Error> {
    let value = match options.value.as_str() {
        "-" => context.read("-")?,
        text => text.as_bytes().to_vec(),
    };
    let call = Call::<PutKey>::new().with(&KEY, options.key.clone());
    let call = conditions(call, &options.conditions)
        .with(&IF_ABSENT, options.if_absent)
        .with_some(&LEASE, options.lease.map(LeaseId))
        .with(&PREV, options.prev);
    // An empty value is valid and makes an empty body.
    let json = remote.send(call.body(&Bytes::from(value))).await?;
    let mut text = format!(
        "revision {}, version {}\n",
        table::field(&json, "revision"),
        table::field(&json, "version")
    );
    text += &previous_records(&json);
    Ok(CommandOutput::new(json, text))
}

fn conditions<O: Operation>(call: Call<O>, conditions: &Conditions) -> Call<O> {
    let revision = conditions.if_mod_revision.map(Revision);
    call.with_some(&IF_VERSION, conditions.if_version)
        .with_some(&IF_MOD_REVISION, revision)
}

fn freshness<O: Operation>(call: Call<O>, freshness: &Freshness) -> Call<O> {
    call.with_some(&CONSISTENCY, freshness.consistency)
        .with_some(&MAX_AGE_MS, freshness.max_age)
}

/// The previous records, if the response has them.
fn previous_records(json: &Value) -> String {
    let prev = match json.get("prev") {
        None | Some(Value::Null) => return String::new(),
        Some(Value::Array(records)) => records.clone(),
        Some(record) => vec![record.clone()],
    };
    if prev.is_empty() {
        String::new()
    } else {
        format!("previous:\n{}", records(&prev))
    }
}

async fn get(
    options: &Get,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let call = Call::<GetKey>::new().with(&KEY, options.key.clone());
    let json = remote.send(freshness(call, &options.freshness)).await?;
    let value = table::bytes(&json, "value").unwrap_or_default();
    if options.raw {
        context.out_bytes(&value)?;
    } else if options.long || output == Output::Json {
        let text = all_fields(&json);
        context.print(output, &CommandOutput::new(json, text))?;
    } else {
        // Raw bytes: scripts need them unchanged, and text reads as text.
        context.out_bytes(&[&value[..], b"\n"].concat())?;
    }
    Ok(Exit::Ok)
}

/// All fields of one key.
fn all_fields(json: &Value) -> String {
    let mut rows = vec![
        ("key", table::cell(table::bytes(json, "key"))),
        ("value", table::cell(table::bytes(json, "value"))),
    ];
    for name in [
        "version",
        "create_revision",
        "mod_revision",
        "lease",
        "revision",
        "applied_index",
        "age_ms",
    ] {
        if json.get(name).is_some_and(|value| !value.is_null()) {
            rows.push((name, table::field(json, name)));
        }
    }
    table::pairs(&rows)
}

async fn delete(options: &Delete, remote: &Remote) -> Result<CommandOutput, Error> {
    let json = if options.prefix {
        let call = Call::<DeleteRange>::new().with(&PREFIX, options.key.clone());
        let call = call.with(&PREV, options.prev);
        match remote.send(call.clone()).await {
            Err(error) if error.code == Code::TooLarge => delete_in_parts(call, remote).await?,
            answer => answer?,
        }
    } else {
        let call = Call::<DeleteKey>::new().with(&KEY, options.key.clone());
        let call = conditions(call, &options.conditions).with(&PREV, options.prev);
        remote.send(call).await?
    };
    let deleted = json.get("deleted").and_then(Value::as_u64).unwrap_or(1);
    let keys = if deleted == 1 { "key" } else { "keys" };
    let text = format!("{deleted} {keys} deleted\n{}", previous_records(&json));
    Ok(CommandOutput::new(json, text))
}

/// Deletes a range that is too large for one log entry, in several requests.
async fn delete_in_parts(call: Call<DeleteRange>, remote: &Remote) -> Result<Value, Error> {
    let part = call.with(&DELETE_LIMIT, KEYS_PER_REQUEST);
    let (mut deleted, mut prev) = (0, Vec::new());
    loop {
        let mut json = remote.send(part.clone()).await.map_err(|mut error| {
            error.message = format!(
                "{deleted} keys were deleted before this error: {}",
                error.message
            );
            error.outcome_unknown |= deleted > 0;
            error
        })?;
        deleted += json.get("deleted").and_then(Value::as_u64).unwrap_or(0);
        if let Some(Value::Array(records)) = json.get_mut("prev") {
            prev.append(records);
        }
        if json.get("more").and_then(Value::as_bool) != Some(true) {
            json["deleted"] = deleted.into();
            if !prev.is_empty() {
                json["prev"] = prev.into();
            }
            return Ok(json);
        }
    }
}

async fn range(options: &Range, remote: &Remote) -> Result<CommandOutput, Error> {
    let json = page(options, remote).await?;
    let text = listing(&json, options);
    Ok(CommandOutput::new(json, text))
}

async fn page(options: &Range, remote: &Remote) -> Result<Value, Error> {
    let call = Call::<GetRange>::new()
        .with_some(&PREFIX, options.prefix.clone())
        .with_some(&START, options.start.clone())
        .with_some(&END, options.end.clone())
        .with_some(&AFTER_KEY, options.after.clone())
        .with_some(&RANGE_LIMIT, options.limit)
        .with_some(&REVISION, options.revision.map(Revision))
        .with(&KEYS_ONLY, options.keys_only)
        .with(&COUNT_ONLY, options.count_only);
    Ok(remote.send(freshness(call, &options.freshness)).await?)
}

fn listing(json: &Value, options: &Range) -> String {
    if options.count_only {
        return table::field(json, "count") + "\n";
    }
    let kvs = json.get("kvs").and_then(Value::as_array);
    let kvs = kvs.cloned().unwrap_or_default();
    if options.keys_only {
        return kvs
            .iter()
            .map(|kv| table::cell(table::bytes(kv, "key")) + "\n")
            .collect();
    }
    let mut text = records(&kvs);
    if json.get("more").and_then(Value::as_bool) == Some(true) {
        let last = kvs.last().map(|kv| table::cell(table::bytes(kv, "key")));
        let last = last.unwrap_or_default();
        text += &format!("more keys are available: use --after {last}\n");
    }
    text
}

/// A table of records.
pub(crate) fn records(kvs: &[Value]) -> String {
    if kvs.is_empty() {
        return "no keys\n".to_owned();
    }
    let row = |kv: &Value| {
        vec![
            table::cell(table::bytes(kv, "key")),
            table::cell(table::bytes(kv, "value")),
            table::field(kv, "version"),
            table::field(kv, "mod_revision"),
            table::or_dash(kv["lease"].as_u64().filter(|id| *id != 0)),
        ]
    };
    table::table(
        &["key", "value", "version", "revision", "lease"],
        kvs.iter().map(row),
    )
}

async fn compact(revision: u64, remote: &Remote) -> Result<CommandOutput, Error> {
    let call = Call::<Compact>::new().body(&CompactRequest { revision });
    Ok(CommandOutput::new(
        remote.send(call).await?,
        format!("compacted revision {revision}\n"),
    ))
}
