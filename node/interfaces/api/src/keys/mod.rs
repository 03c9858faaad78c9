//! Key-value routes: put, get, delete, range, transaction, compaction. Each builds a command or
//! query, sends it to the replica, and converts the outcome to JSON.

pub(crate) mod import;
pub(crate) mod leases;
pub(crate) mod responses;
pub mod txn;
pub(crate) mod watch;

use crate::access::caller;
use crate::keys::responses::{
    delete_result, put_result, range_result, read_header, record, write_header,
};
use crate::keys::txn::{check_key, check_value, prefix_end, txn_answer, txn_command};
use crate::server::reply::{Reply, content_response, json_response};
use crate::server::request::{ApiRequest, invalid};
use api_types::header::{ReadHeader, WriteHeader};
use api_types::kv::{CompactRequest, DeleteAnswer, GetAnswer, PutAnswer, RangeAnswer};
use api_types::params::{
    AFTER_KEY, COUNT_ONLY, DELETE_LIMIT, END, IF_ABSENT, IF_MOD_REVISION, IF_VERSION, KEY,
    KEYS_ONLY, LEASE, PREFIX, PREV, RANGE_LIMIT, REVISION, START,
};
use api_types::txn::{TxnAnswer, TxnRequest};
use axum::response::Response;
use base::error::{Code, Error};
use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use kv::command::{Compact, Delete, Expect, Get, GetDone, KeyValue, Put};
use state::command::{Command, Done, Op, Outcome};

pub(crate) async fn put(call: ApiRequest) -> Result<Reply<PutAnswer>, Error> {
    let limits = &call.api.options.limits;
    let key = call.required(&KEY);
    check_key(&key, limits)?;
    check_value(&call.body, limits)?;
    let op = Op::Put(Put {
        key,
        value: call.body.clone(),
        lease: call.get(&LEASE).unwrap_or_default().0,
        expect: expect(&call)?,
        prev: call.flag(&PREV),
        ..Put::default()
    });
    let (place, done) = commit(&call, op).await?;
    match done {
        Done::Put(done) => {
            let answer = Reply::new(PutAnswer {
                place,
                done: put_result(&done),
            });
            Ok(answer.created(done.version == 1))
        }
        other => Err(unexpected_outcome(&other)),
    }
}

pub(crate) async fn get(call: ApiRequest) -> Result<Response, Error> {
    let key = call.required(&KEY);
    check_key(&key, &call.api.options.limits)?;
    let query = Get {
        key,
        limit: 1,
        revision: call.get(&REVISION).unwrap_or_default().0,
        ..Get::default()
    };
    let (done, fresh) = read_keys(&call, query).await?;
    match done.kvs.into_iter().next() {
        None => Err(Error::new(
            Code::NotFound,
            format!("no such key at revision {}", fresh.revision),
        )),
        Some(kv) if call.wants_bytes() => Ok(raw(kv, fresh)),
        Some(kv) => {
            let record = record(&kv);
            json_response(StatusCode::OK, &GetAnswer { record, fresh })
        }
    }
}

/// Reads keys with the requested consistency.
async fn read_keys(call: &ApiRequest, query: Get) -> Result<(GetDone, ReadHeader), Error> {
    let (handle, consistency) = (&call.api.handle, call.consistency()?);
    let reading = handle.read_within(&call.memory, query, consistency, call.timeout());
    let (done, stamp) = reading.await?;
    Ok((done, read_header(stamp)))
}

/// The raw value as the body; everything else is in headers.
fn raw(kv: KeyValue, fresh: ReadHeader) -> Response {
    let numbers = [
        ("seaworthy-version", Some(kv.version)),
        ("seaworthy-create-revision", Some(kv.create_revision)),
        ("seaworthy-mod-revision", Some(kv.mod_revision)),
        ("seaworthy-lease", Some(kv.lease)),
        ("seaworthy-revision", Some(fresh.revision.0)),
        ("seaworthy-applied-index", Some(fresh.applied_index.0)),
        ("seaworthy-age-ms", fresh.age_ms),
    ];
    let mut response = content_response(StatusCode::OK, "application/octet-stream", kv.value);
    for (name, number) in numbers {
        if let Some(number) = number {
            response
                .headers_mut()
                .insert(name, HeaderValue::from(number));
        }
    }
    response
}

pub(crate) async fn delete(call: ApiRequest) -> Result<DeleteAnswer, Error> {
    let key = call.required(&KEY);
    check_key(&key, &call.api.options.limits)?;
    let op = Op::Delete(Delete {
        key,
        range_end: Bytes::new(),
        expect: expect(&call)?,
        prev: call.flag(&PREV),
        limit: 0,
    });
    deleted(&call, op).await
}

pub(crate) async fn delete_range(call: ApiRequest) -> Result<DeleteAnswer, Error> {
    let Some((key, range_end)) = key_range(&call)? else {
        return Err(
            invalid("a range delete needs `prefix`, or `start` and `end`")
                .hint("an empty `prefix=` removes every key"),
        );
    };
    let op = Op::Delete(Delete {
        key,
        range_end,
        expect: None,
        prev: call.flag(&PREV),
        limit: call.get(&DELETE_LIMIT).unwrap_or_default(),
    });
    deleted(&call, op).await
}

async fn deleted(call: &ApiRequest, op: Op) -> Result<DeleteAnswer, Error> {
    let (place, done) = commit(call, op).await?;
    match done {
        Done::Delete(done) => Ok(DeleteAnswer {
            place,
            done: delete_result(&done),
        }),
        other => Err(unexpected_outcome(&other)),
    }
}

pub(crate) async fn range(call: ApiRequest) -> Result<RangeAnswer, Error> {
    let everything = (Bytes::from_static(&[0]), Bytes::from_static(&[0]));
    let whole = key_range(&call)?.unwrap_or(everything);
    let (key, range_end) = match call.get(&AFTER_KEY) {
        Some(after) => range_after(whole, &after),
        None => whole,
    };
    let most = call.api.options.limits.range_max as u64;
    let limit = call.get(&RANGE_LIMIT).filter(|limit| *limit > 0);
    let keys_only = call.flag(&KEYS_ONLY);
    let query = Get {
        key,
        range_end,
        limit: limit.unwrap_or(most).min(most),
        keys_only,
        count_only: call.flag(&COUNT_ONLY),
        revision: call.get(&REVISION).unwrap_or_default().0,
        selection: None,
    };
    let (done, fresh) = read_keys(&call, query).await?;
    Ok(RangeAnswer {
        found: range_result(&done, keys_only),
        fresh,
    })
}

/// The part of a range that sorts after the key `after`.
fn range_after((key, range_end): (Bytes, Bytes), after: &[u8]) -> (Bytes, Bytes) {
    let next = match after.get(..kv::KEY_BYTES_MAX) {
        // The first key that sorts after another is that key with a zero byte added.
        None => Bytes::from([after, &[0]].concat()),
        // No key can follow: the range is empty.
        Some(longest) if longest.iter().all(|byte| *byte == u8::MAX) => {
            return (Bytes::from_static(&[1]), Bytes::from_static(&[1]));
        }
        // The state refuses longer keys, so no other one has this prefix.
        Some(longest) => prefix_end(longest),
    };
    (key.max(next), range_end)
}

pub(crate) async fn txn(call: ApiRequest, request: TxnRequest) -> Result<TxnAnswer, Error> {
    let txn = txn_command(&request, &call.api.options.limits)?;
    if txn.only_reads() {
        let (handle, consistency) = (&call.api.handle, base::types::Consistency::Linearizable);
        let checked = crate::access::CheckedState::now(handle);
        let reading = handle.read_txn_within(&call.memory, &txn, consistency, call.timeout());
        let (done, fresh) = reading.await?;
        // The result may be newer than a revocation, and the router only checks read routes.
        if checked.confirm(handle).is_err() {
            crate::access::check_again(&call)?;
        }
        let place = WriteHeader {
            revision: fresh.revision,
            index: fresh.applied_index,
            replayed: false,
            partial: false,
        };
        return Ok(txn_answer(place, done, &request));
    }
    let (place, done) = commit(&call, Op::Txn(txn)).await?;
    match done {
        Done::Txn(done) => Ok(txn_answer(place, done, &request)),
        other => Err(unexpected_outcome(&other)),
    }
}

pub(crate) async fn compact(call: ApiRequest, body: CompactRequest) -> Result<WriteHeader, Error> {
    let revision = body.revision;
    let (place, _) = commit(&call, Op::Compact(Compact { revision })).await?;
    Ok(place)
}

/// The key range given by `prefix`, or by `start` and `end`; `None` if the request has none of
/// them. Without `end` the range extends to the last key, without `start` it begins at the first
/// one.
pub(crate) fn key_range(call: &ApiRequest) -> Result<Option<(Bytes, Bytes)>, Error> {
    // The smallest possible key: keys are not empty.
    let first = || Bytes::from_static(&[0]);
    let not_empty = |key: Bytes| if key.is_empty() { first() } else { key };
    match (call.get(&PREFIX), call.get(&START), call.get(&END)) {
        (None, None, None) => Ok(None),
        (Some(prefix), None, None) => {
            let end = prefix_end(&prefix);
            Ok(Some((not_empty(prefix), end)))
        }
        (None, start, end) => {
            let start = start.map_or_else(first, not_empty);
            let end = end.filter(|end| !end.is_empty()).unwrap_or_else(first);
            Ok(Some((start, end)))
        }
        (Some(_), _, _) => Err(invalid("use `prefix`, or `start` and `end`, but not both")),
    }
}

/// The preconditions of a write.
fn expect(call: &ApiRequest) -> Result<Option<Expect>, Error> {
    let expect = Expect {
        absent: call.flag(&IF_ABSENT),
        version: call.get(&IF_VERSION),
        mod_revision: call.get(&IF_MOD_REVISION).map(|at| at.0),
    };
    if expect.absent && (expect.version.is_some() || expect.mod_revision.is_some()) {
        return Err(invalid(
            "`if_absent` cannot be combined with `if_version` or `if_mod_revision`",
        ));
    }
    Ok((expect != Expect::default()).then_some(expect))
}

/// Commits `op` in the client session of the request. Returns its log position and result; a
/// refusal is an error.
pub(crate) async fn commit(call: &ApiRequest, op: Op) -> Result<(WriteHeader, Done), Error> {
    propose(call, call.session()?, op).await
}

/// Commits `op`, a further step of the request's first command, outside the client session. `op`
/// may be applied twice.
pub(crate) async fn commit_outside_session(
    call: &ApiRequest,
    op: Op,
) -> Result<(WriteHeader, Done), Error> {
    propose(call, (0, 0), op).await
}

async fn propose(
    call: &ApiRequest,
    (session, seq): (u64, u64),
    op: Op,
) -> Result<(WriteHeader, Done), Error> {
    // A session belongs to its user. All other commands are applied alike for everybody.
    let is_about_session = matches!(op, Op::SessionOpen(_) | Op::SessionClose(_));
    let user = if session != 0 || is_about_session {
        caller::user(call)
    } else {
        String::new()
    };
    let command = Command {
        time_ms: 0, // The leader stamps the entry.
        session,
        seq,
        user,
        fence: call.fence(),
        op: Some(op),
        ..Command::default()
    };
    let (handle, longest) = (&call.api.handle, call.api.options.limits.value_bytes_max);
    let proposing = handle.propose_within(&call.memory, command, longest, call.timeout());
    split_outcome(proposing.await?)
}

/// Log position and result of an outcome; a refusal is an error.
fn split_outcome(outcome: Outcome) -> Result<(WriteHeader, Done), Error> {
    let place = write_header(&outcome);
    match outcome.done {
        Some(Done::Refused(refused)) => Err(manager_api::refusal(refused)),
        Some(done) => Ok((place, done)),
        None => Err(Error::new(Code::Internal, "the outcome has no result").with_unknown_outcome()),
    }
}

/// The result does not belong to this command. The command was applied all the same.
pub(crate) fn unexpected_outcome(done: &Done) -> Error {
    // Only the kind: the outcome may contain values.
    let outcome = format!("{done:?}");
    let kind = outcome.split('(').next().unwrap_or_default();
    Error::new(Code::Internal, format!("unexpected outcome {kind}")).with_unknown_outcome()
}

#[cfg(test)]
mod tests {
    use super::*;
    use kv::KEY_BYTES_MAX;

    #[test]
    fn paging_continues_after_a_key_of_the_greatest_length() {
        let rest = |after: &[u8]| range_after(("a".into(), "\0".into()), after);
        let mut key = vec![b'k'; KEY_BYTES_MAX - 1];
        assert_eq!(rest(&key).0, [&key[..], &[0]].concat());
        key.push(b'x');
        let next = [&key[..KEY_BYTES_MAX - 1], b"y"].concat();
        assert_eq!(rest(&key), (next.into(), "\0".into()));
        let (start, end) = rest(&[u8::MAX; KEY_BYTES_MAX]);
        assert!(start == end && end[..] != [0]);
    }
}
