//! Converts transactions between their JSON types and commands, and enforces their limits.

use crate::keys::responses::{delete_result, put_result, range_result};
use crate::server::request::invalid;
use api_types::header::WriteHeader;
use api_types::text::from_text;
use api_types::txn::{
    Compare, PutStep, RangeStep, RelationName, TargetName, TxnAnswer, TxnOp, TxnRequest, TxnResult,
};
use base::config::Limits;
use base::error::{Code, Error};
use bytes::Bytes;
use kv::command;
use kv::command::{Relation, Target, TxnStep};

/// Builds the response. `request` shows which reads asked for keys only.
pub(crate) fn txn_answer(
    place: WriteHeader,
    done: command::TxnDone,
    request: &TxnRequest,
) -> TxnAnswer {
    let steps = if done.succeeded {
        &request.success
    } else {
        &request.failure
    };
    let mut results = Vec::with_capacity(done.results.len());
    for (position, result) in done.results.into_iter().enumerate() {
        let keys_only = matches!(steps.get(position), Some(TxnOp::Get(step)) if step.keys_only);
        results.extend(result.step.and_then(|step| step_result(&step, keys_only)));
    }
    TxnAnswer {
        place,
        succeeded: done.succeeded,
        results,
    }
}

fn step_result(step: &command::Step, keys_only: bool) -> Option<TxnResult> {
    Some(match step {
        command::Step::Put(done) => TxnResult::Put(put_result(done)),
        command::Step::Delete(done) => TxnResult::Delete(delete_result(done)),
        command::Step::Get(done) => TxnResult::Get(range_result(done, keys_only)),
        command::Step::Txn(_) => return None, // Transactions of this API have no such steps.
    })
}

/// Validates a transaction and converts it to a command.
pub fn txn_command(request: &TxnRequest, limits: &Limits) -> Result<command::Txn, Error> {
    let parts = request.compare.len() + request.success.len() + request.failure.len();
    if parts > limits.txn_ops_max {
        let most = limits.txn_ops_max;
        let message = format!(
            "the transaction has {parts} comparisons and operations, at most {most} are allowed"
        );
        return Err(Error::new(Code::TooLarge, message).hint("split the transaction"));
    }
    let compare = request
        .compare
        .iter()
        .map(|compare| comparison(compare, limits));
    let success = request.success.iter().map(|step| operation(step, limits));
    let failure = request.failure.iter().map(|step| operation(step, limits));
    Ok(command::Txn {
        compare: compare.collect::<Result<_, Error>>()?,
        success: success.collect::<Result<_, Error>>()?,
        failure: failure.collect::<Result<_, Error>>()?,
    })
}

fn comparison(compare: &Compare, limits: &Limits) -> Result<command::Compare, Error> {
    let key = key(&compare.key, &compare.key_base64, limits)?;
    let value = from_text("value", compare.value.clone(), compare.value_base64.clone())?;
    let by_value = compare.target == TargetName::Value;
    if by_value != value.is_some() || by_value == compare.number.is_some() {
        return Err(invalid(
            "a comparison needs `value` for target `value`, and `number` for every other target",
        ));
    }
    let target = match compare.target {
        TargetName::Version => Target::Version,
        TargetName::CreateRevision => Target::CreateRevision,
        TargetName::ModRevision => Target::ModRevision,
        TargetName::Value => Target::Value,
        TargetName::Lease => Target::Lease,
    };
    let relation = match compare.relation {
        RelationName::Equal => Relation::Equal,
        RelationName::Greater => Relation::Greater,
        RelationName::Less => Relation::Less,
        RelationName::NotEqual => Relation::NotEqual,
    };
    Ok(command::Compare {
        key,
        target: target as i32,
        relation: relation as i32,
        number: compare.number.unwrap_or_default(),
        value: value.unwrap_or_default(),
        range_end: Bytes::new(),
    })
}

fn operation(step: &TxnOp, limits: &Limits) -> Result<command::TxnOp, Error> {
    let step = match step {
        TxnOp::Put(step) => TxnStep::Put(put(step, limits)?),
        TxnOp::Delete(step) => TxnStep::Delete(delete(step, limits)?),
        TxnOp::Get(step) => TxnStep::Get(get(step, limits)?),
    };
    Ok(command::TxnOp { step: Some(step) })
}

fn put(step: &PutStep, limits: &Limits) -> Result<command::Put, Error> {
    let value = from_text("value", step.value.clone(), step.value_base64.clone())?
        .ok_or_else(|| invalid("a put needs a `value`"))?;
    check_value(&value, limits)?;
    Ok(command::Put {
        key: key(&step.key, &step.key_base64, limits)?,
        value,
        lease: step.lease,
        prev: step.prev,
        ..command::Put::default()
    })
}

fn delete(step: &RangeStep, limits: &Limits) -> Result<command::Delete, Error> {
    if step.limit != 0 || step.keys_only || step.count_only {
        return Err(invalid(
            "`limit`, `keys_only` and `count_only` are valid for a get, not for a delete",
        ));
    }
    let (key, range_end) = range(step, limits)?;
    Ok(command::Delete {
        key,
        range_end,
        expect: None,
        prev: step.prev,
        limit: 0,
    })
}

fn get(step: &RangeStep, limits: &Limits) -> Result<command::Get, Error> {
    if step.prev {
        return Err(invalid(
            "`prev` is valid for a put or a delete, not for a get",
        ));
    }
    let (key, range_end) = range(step, limits)?;
    let most = limits.range_max as u64;
    Ok(command::Get {
        key,
        range_end,
        limit: if step.limit == 0 {
            most
        } else {
            step.limit.min(most)
        },
        keys_only: step.keys_only,
        count_only: step.count_only,
        ..command::Get::default()
    })
}

/// Start and end of the range, in the format of commands.
fn range(step: &RangeStep, limits: &Limits) -> Result<(Bytes, Bytes), Error> {
    let key = key(&step.key, &step.key_base64, limits)?;
    let end = from_text(
        "range_end",
        step.range_end.clone(),
        step.range_end_base64.clone(),
    )?;
    match (end, step.prefix) {
        (Some(_), true) => Err(invalid("use `range_end` or `prefix`, but not both")),
        (Some(end), false) => Ok((key, end)),
        (None, true) => {
            let end = prefix_end(&key);
            Ok((key, end))
        }
        (None, false) => Ok((key, Bytes::new())),
    }
}

/// The key of a comparison or an operation.
fn key(text: &Option<String>, base64: &Option<String>, limits: &Limits) -> Result<Bytes, Error> {
    let key = from_text("key", text.clone(), base64.clone())?
        .ok_or_else(|| invalid("`key` is missing"))?;
    check_key(&key, limits)?;
    Ok(key)
}

/// Refuses a key that is empty or too long.
pub fn check_key(key: &Bytes, limits: &Limits) -> Result<(), Error> {
    if key.is_empty() {
        return Err(invalid("the key is empty"));
    }
    if key.len() > limits.key_bytes_max {
        return Err(too_large("key", key.len(), limits.key_bytes_max));
    }
    Ok(())
}

/// Refuses a value that is too long.
pub(crate) fn check_value(value: &Bytes, limits: &Limits) -> Result<(), Error> {
    if value.len() > limits.value_bytes_max {
        return Err(too_large("value", value.len(), limits.value_bytes_max));
    }
    Ok(())
}

fn too_large(what: &str, bytes: usize, most: usize) -> Error {
    let message = format!("the {what} has {bytes} bytes, at most {most} are allowed");
    Error::new(Code::TooLarge, message).hint(format!(
        "the limit is `limits.{what}_bytes_max` in the configuration of the nodes"
    ))
}

/// The exclusive end of the range of all keys that start with `prefix`: increments the last byte
/// that is not 0xff and drops the rest. If all bytes are 0xff, the range has no end (one zero
/// byte).
pub(crate) fn prefix_end(prefix: &[u8]) -> Bytes {
    let kept = prefix.iter().rposition(|byte| *byte < u8::MAX);
    let Some(last) = kept else {
        return Bytes::from_static(&[0]);
    };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Bytes::from(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: &str) -> Result<command::Txn, Error> {
        let request: TxnRequest = serde_json::from_str(json)
            .map_err(|error| Error::new(Code::InvalidArgument, error.to_string()))?;
        txn_command(&request, &Limits::default())
    }

    #[test]
    fn prefix_ends_are_exact() {
        assert_eq!(prefix_end(b"a"), &b"b"[..]);
        assert_eq!(prefix_end(b"a\xff"), &b"b"[..]);
        assert_eq!(prefix_end(b"\xff\xff"), &b"\0"[..]);
        assert_eq!(prefix_end(b""), &b"\0"[..]);
    }

    #[test]
    fn full_transaction_becomes_a_command() {
        let txn = parse(
            r#"{"compare":[{"key":"a","target":"mod_revision","relation":"less","number":7},
                           {"key_base64":"/w==","target":"value","relation":"equal","value":"x"}],
                "success":[{"put":{"key":"b","value":"1","lease":4,"prev":true}},{"delete":{"key":"c","prefix":true}}],
                "failure":[{"get":{"key":"a","range_end":"b"}}]}"#,
        )
        .unwrap();
        assert_eq!(txn.compare[0].relation, Relation::Less as i32);
        assert_eq!(txn.compare[1].key, &b"\xff"[..]);
        let Some(TxnStep::Delete(delete)) = &txn.success[1].step else {
            panic!("not a delete")
        };
        assert_eq!(delete.range_end, &b"d"[..]);
        let Some(TxnStep::Get(get)) = &txn.failure[0].step else {
            panic!("not a get")
        };
        assert_eq!(get.limit, 1_000);
    }

    #[test]
    fn invalid_transactions_are_refused_with_a_reason() {
        for (json, word) in [
            (
                r#"{"compare":[{"key":"a","target":"value","relation":"equal","number":1}]}"#,
                "value",
            ),
            (r#"{"compare":[{"key":"a","relation":"equal"}]}"#, "number"),
            (r#"{"success":[{"put":{"key":"","value":"x"}}]}"#, "empty"),
            (r#"{"success":[{"put":{"key":"a"}}]}"#, "value"),
            (r#"{"success":[{"fly":{}}]}"#, "fly"),
            (r#"{"success":[{"get":{"key":"a","prev":true}}]}"#, "prev"),
            (r#"{"sucess":[]}"#, "sucess"),
            (
                r#"{"success":[{"delete":{"key":"a","range_end":"b","prefix":true}}]}"#,
                "not both",
            ),
        ] {
            let error = parse(json).unwrap_err();
            assert_eq!(error.code, Code::InvalidArgument, "{json}");
            assert!(error.message.contains(word), "{json}: {error}");
        }
    }

    #[test]
    fn too_large_transactions_are_refused() {
        let step = r#"{"get":{"key":"a"}}"#;
        let json = format!(r#"{{"success":[{}]}}"#, vec![step; 129].join(","));
        assert_eq!(parse(&json).unwrap_err().code, Code::TooLarge);
    }
}
