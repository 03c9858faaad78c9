//! Transactions: from etcd's messages to a command, and back.

use crate::Call;
use crate::encoding::{ITEMS_MAX, Received};
use crate::kv::{
    check_span, delete_command, delete_response, get, put_command, put_response, range_response,
    signed,
};
use crate::messages::{
    Compare, CompareResult, CompareTarget, Operation, OperationResult, RequestOp, ResponseHeader,
    ResponseOp, TargetUnion, TxnRequest, TxnResponse,
};
use crate::status::{Code, Status, TOO_MANY_OPS};
use base::config::Limits;
use bytes::Bytes;
use kv::command::{Relation, Step, StepDone, Target, Txn, TxnOp, TxnStep};
use kv::{TXN_DEPTH_MAX, command};

/// A transaction with all those inside it has at most this many times `txn_ops_max` items.
const ITEMS_FACTOR: usize = 8;

/// Decodes a transaction, unless it has too many parts for that: each takes two bytes in the
/// message, and a hundred times as much in memory.
pub(crate) fn decode(request: &Received) -> Result<TxnRequest, Status> {
    let is_long = request.bytes.len() > 2 * ITEMS_MAX;
    if is_long && !request.is_json && count_parts(&request.bytes, 2 * TXN_DEPTH_MAX) > ITEMS_MAX {
        return Err(TOO_MANY_OPS);
    }
    request.decode()
}

/// The number of fields in the protobuf of a transaction, with those of its steps and inner
/// transactions, down to `depth`. Anything that it cannot count is too much.
fn count_parts(mut bytes: &[u8], depth: usize) -> usize {
    // A transaction has its steps in fields 2 and 3, and a step its transaction in field 4.
    let nested: &[usize] = if depth.is_multiple_of(2) {
        &[2, 3]
    } else {
        &[4]
    };
    let mut count = 0_usize;
    while !bytes.is_empty() && count <= ITEMS_MAX {
        let mut number = || prost::decode_length_delimiter(&mut bytes).ok();
        let part = match number().map(|tag| (tag >> 3, tag & 7, number())) {
            Some((_, 0, Some(_))) => Some(0),
            Some((field, 2, Some(length))) => bytes.split_off(..length).and_then(|inner| {
                if nested.contains(&field) {
                    Some(count_parts(inner, depth.checked_sub(1)?))
                } else {
                    Some(0)
                }
            }),
            _ => None,
        };
        count = count
            .saturating_add(part.unwrap_or(usize::MAX))
            .saturating_add(1);
    }
    count
}

pub(crate) fn txn_command(request: &TxnRequest, limits: &Limits) -> Result<Txn, Status> {
    // etcd's limit is for each list, so nested lists multiply it. Every replica applies the whole
    // entry before the next one, and no budget counts the deleted keys that a range passes.
    let mut size = Size::default();
    size.add(request);
    let items_max = limits.txn_ops_max.saturating_mul(ITEMS_FACTOR);
    if size.ranges > limits.txn_ops_max || size.items > items_max {
        return Err(TOO_MANY_OPS);
    }
    nested(request, limits, limits.txn_ops_max, 1)
}

/// Whether it has steps, and each is a range that accepts old data.
pub(crate) fn is_serializable(request: &TxnRequest) -> bool {
    let mut steps = request.success.iter().chain(&request.failure).peekable();
    steps.peek().is_some()
        && steps.all(|op| matches!(&op.request, Some(Operation::Range(get)) if get.serializable))
}

#[derive(Default)]
struct Size {
    /// Comparisons and steps.
    items: usize,
    /// Those of them with a `range_end`.
    ranges: usize,
}

impl Size {
    /// The decoders limit the depth.
    fn add(&mut self, txn: &TxnRequest) {
        self.items += txn.compare.len() + txn.success.len() + txn.failure.len();
        let compares = txn.compare.iter();
        self.ranges += compares
            .filter(|compare| !compare.range_end.is_empty())
            .count();
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Operation::Range(get)) => {
                    self.ranges += usize::from(!get.range_end.is_empty());
                }
                Some(Operation::DeleteRange(delete)) => {
                    self.ranges += usize::from(!delete.range_end.is_empty());
                }
                Some(Operation::Txn(txn)) => self.add(txn),
                Some(Operation::Put(_)) | None => {}
            }
        }
    }
}

/// As in etcd, each of the three lists may have `ops_max` items, and a transaction inside has what
/// the longest list around it leaves.
fn nested(
    request: &TxnRequest,
    limits: &Limits,
    ops_max: usize,
    depth: usize,
) -> Result<Txn, Status> {
    let lists = [request.success.len(), request.failure.len()];
    let longest = lists.into_iter().fold(request.compare.len(), usize::max);
    if longest > ops_max || depth > TXN_DEPTH_MAX {
        return Err(TOO_MANY_OPS);
    }
    let left = ops_max - longest;
    let step = |op: &RequestOp| {
        let step = match &op.request {
            Some(Operation::Range(range)) => TxnStep::Get(get(range, limits)?),
            Some(Operation::Put(put)) => TxnStep::Put(put_command(put, limits)?),
            Some(Operation::DeleteRange(delete)) => {
                TxnStep::Delete(delete_command(delete, limits)?)
            }
            Some(Operation::Txn(txn)) => TxnStep::Txn(nested(txn, limits, left, depth + 1)?),
            None => {
                let message = "etcdserver: unknown operation in txn request";
                return Err(Status::new(Code::InvalidArgument, message));
            }
        };
        Ok(TxnOp { step: Some(step) })
    };
    let mut compare = Vec::new();
    for wanted in &request.compare {
        check_span(&wanted.key, &wanted.range_end, limits)?;
        compare.extend(comparisons(wanted)?);
    }
    Ok(Txn {
        compare,
        success: request.success.iter().map(step).collect::<Result<_, _>>()?,
        failure: request.failure.iter().map(step).collect::<Result<_, _>>()?,
    })
}

/// The comparisons that mean the same as one of etcd's.
fn comparisons(wanted: &Compare) -> Result<Vec<command::Compare>, Status> {
    let unknown = |_| Status::new(Code::InvalidArgument, "etcdserver: unknown comparison");
    let relation = match CompareResult::try_from(wanted.result).map_err(unknown)? {
        CompareResult::Equal => Relation::Equal,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
        CompareResult::NotEqual => Relation::NotEqual,
    };
    let target = match CompareTarget::try_from(wanted.target).map_err(unknown)? {
        CompareTarget::Version => Target::Version,
        CompareTarget::Create => Target::CreateRevision,
        CompareTarget::Mod => Target::ModRevision,
        CompareTarget::Value => Target::Value,
        CompareTarget::Lease => Target::Lease,
    };
    let compare = |target: Target, relation: Relation, number, value| command::Compare {
        key: wanted.key.clone(),
        target: target as i32,
        relation: relation as i32,
        number,
        value,
        range_end: wanted.range_end.clone(),
    };
    if target == Target::Value {
        let value = match &wanted.target_union {
            Some(TargetUnion::Value(value)) => value.clone(),
            _ => Bytes::new(),
        };
        let mut compares = vec![compare(target, relation, 0, value)];
        if relation == Relation::NotEqual {
            // In etcd this does not hold for a missing key.
            compares.push(compare(Target::Version, Relation::Greater, 0, Bytes::new()));
        }
        return Ok(compares);
    }
    let number = match (target, &wanted.target_union) {
        (Target::Version, Some(TargetUnion::Version(number)))
        | (Target::CreateRevision, Some(TargetUnion::CreateRevision(number)))
        | (Target::ModRevision, Some(TargetUnion::ModRevision(number))) => *number,
        (Target::Lease, Some(TargetUnion::Lease(id))) => {
            let id = id.cast_unsigned();
            return Ok(vec![compare(target, relation, id, Bytes::new())]);
        }
        _ => 0,
    };
    Ok(match (u64::try_from(number), relation) {
        (Ok(number), _) => vec![compare(target, relation, number, Bytes::new())],
        // Every number of a key is greater than a negative one.
        (Err(_), Relation::Greater | Relation::NotEqual) => Vec::new(),
        (Err(_), Relation::Less | Relation::Equal) => {
            vec![compare(target, Relation::Less, 0, Bytes::new())]
        }
    })
}

pub(crate) fn txn_response(call: &Call, done: command::TxnDone, revision: u64) -> TxnResponse {
    // Steps before the first change still have the revision before it.
    let mut now = revision - u64::from(done.results.iter().any(is_change));
    TxnResponse {
        header: call.header(revision),
        succeeded: done.succeeded,
        responses: responses(done.results, &mut now, revision),
    }
}

fn is_change(result: &StepDone) -> bool {
    match &result.step {
        Some(Step::Put(_)) => true,
        Some(Step::Delete(done)) => done.deleted > 0,
        Some(Step::Txn(done)) => done.results.iter().any(is_change),
        Some(Step::Get(_)) | None => false,
    }
}

/// The results of steps. As in etcd, their headers have only the revision, which is `now` until the
/// first change, and then `after`.
fn responses(results: Vec<StepDone>, now: &mut u64, after: u64) -> Vec<ResponseOp> {
    let response = |result: StepDone| {
        let is_nested = matches!(result.step, Some(Step::Txn(_)));
        if !is_nested && is_change(&result) {
            *now = after;
        }
        let header = Some(ResponseHeader {
            revision: signed(*now),
            ..ResponseHeader::default()
        });
        let response = result.step.map(|step| match step {
            Step::Put(done) => OperationResult::Put(put_response(header, done)),
            Step::Delete(done) => OperationResult::DeleteRange(delete_response(header, done)),
            Step::Get(done) => OperationResult::Range(range_response(header, done)),
            Step::Txn(done) => OperationResult::Txn(TxnResponse {
                header: Some(ResponseHeader::default()),
                succeeded: done.succeeded,
                responses: responses(done.results, now, after),
            }),
        });
        ResponseOp { response }
    };
    results.into_iter().map(response).collect()
}
