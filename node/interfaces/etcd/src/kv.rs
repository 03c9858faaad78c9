//! The service `KV`: ranges, puts, deletions, transactions and compaction.

use crate::Call;
use crate::messages::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, HeaderResponse, KeyValue,
    PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader, SortOrder, SortTarget,
    TxnRequest, TxnResponse,
};
use crate::status::{
    COMPACTED, EMPTY_KEY, INVALID_SORT_OPTION, LEASE_PROVIDED, REQUEST_TOO_LARGE, Status,
    VALUE_PROVIDED,
};
use crate::txn::{is_serializable, txn_command, txn_response};
use base::config::Limits;
use base::types::Consistency;
use bytes::Bytes;
pub(crate) use etcd_protocol::signed;
use kv::command::{Compact, CompactNamespace, Delete, Get, GetDone, Put, Selection, Target};
use kv::{Access, command};
use manager_api::ReadFreshness;
use state::command::{Done, Nothing, Op};

/// Each step removes up to 64 MiB.
const COMPACTION_STEPS_MAX: u32 = 16;

pub(crate) async fn range(call: &Call, request: RangeRequest) -> Result<RangeResponse, Status> {
    let query = get(&request, &call.node.limits)?;
    call.check_keys(Access::Read, &query.key, &query.range_end)?;
    let consistency = consistency(request.serializable);
    let (mut done, mut fresh) = read(call, &query, consistency).await?;
    // For etcd's clients, revision 0 means "the latest". A Kubernetes API server does not start if
    // a list has it. If the cluster takes no writes, the first answer is still true.
    if fresh.revision.0 == 0
        && call.node.handle.status().leader.0 != 0
        && call.commit(Op::FirstRevision(Nothing {})).await.is_ok()
    {
        (done, fresh) = read(call, &query, Consistency::Linearizable).await?;
    }
    Ok(range_response(call.header(fresh.revision.0), done))
}

fn consistency(is_serializable: bool) -> Consistency {
    if is_serializable {
        Consistency::Local
    } else {
        Consistency::Linearizable
    }
}

pub(crate) async fn read(
    call: &Call,
    query: &Get,
    consistency: Consistency,
) -> Result<(GetDone, ReadFreshness), Status> {
    let reading = || {
        call.node
            .handle
            .read_within(&call.memory, query.clone(), consistency, call.timeout)
    };
    Ok(call.retry_overloaded(reading).await?)
}

pub(crate) async fn put(call: &Call, request: PutRequest) -> Result<PutResponse, Status> {
    let put = put_command(&request, &call.node.limits)?;
    call.check_keys(Access::Write, &put.key, b"")?;
    let (revision, done) = call.commit(Op::Put(put)).await?;
    match done {
        Done::Put(done) => Ok(put_response(call.header(revision), done)),
        other => Err(Call::unexpected(&other)),
    }
}

pub(crate) async fn delete_range(
    call: &Call,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    let delete = delete_command(&request, &call.node.limits)?;
    call.check_keys(Access::Write, &delete.key, &delete.range_end)?;
    let (revision, done) = call.commit(Op::Delete(delete)).await?;
    match done {
        Done::Delete(done) => Ok(delete_response(call.header(revision), done)),
        other => Err(Call::unexpected(&other)),
    }
}

pub(crate) async fn txn(call: &Call, request: TxnRequest) -> Result<TxnResponse, Status> {
    let txn = txn_command(&request, &call.node.limits)?;
    for (access, key, range_end) in txn.ranges() {
        call.check_keys(access, key, range_end)?;
    }
    if txn.only_reads() {
        let (handle, consistency) = (&call.node.handle, consistency(is_serializable(&request)));
        let reading = || handle.read_txn_within(&call.memory, &txn, consistency, call.timeout);
        let (done, fresh) = call.retry_overloaded(reading).await?;
        call.confirm_read()?;
        return Ok(txn_response(call, done, fresh.revision.0));
    }
    let (revision, done) = call.commit(Op::Txn(txn)).await?;
    match done {
        Done::Txn(done) => Ok(txn_response(call, done, revision)),
        other => Err(Call::unexpected(&other)),
    }
}

pub(crate) async fn compact(
    call: &Call,
    request: CompactionRequest,
) -> Result<HeaderResponse, Status> {
    let tenant = call.credential.tenant();
    if tenant.is_none() {
        call.check_history_admin()?;
    }
    let revision = u64::try_from(request.revision).map_err(|_| COMPACTED)?;
    if revision == 0 {
        return Err(COMPACTED);
    }
    if let Some(tenant) = tenant {
        if call.node.handle.status().feature_level >= base::feature_level::V0_3 {
            return compact_namespace(call, &tenant.prefix, revision).await;
        }
        // Until the upgrade is finished, the history stays. A read at the revision fails as the
        // compaction would, if that is in the future or compacted.
        let read = call.namespace().request(RangeRequest {
            key: Bytes::from_static(&[0]),
            revision: request.revision,
            ..RangeRequest::default()
        });
        let header = range(call, read).await?.header;
        return Ok(HeaderResponse { header });
    }
    let (revision, _) = call.commit(Op::Compact(Compact { revision })).await?;
    let header = call.header(revision);
    Ok(HeaderResponse { header })
}

/// The client may want to use the space at once, so this removes the first part of the history. The
/// leader removes the rest.
async fn compact_namespace(
    call: &Call,
    prefix: &str,
    revision: u64,
) -> Result<HeaderResponse, Status> {
    let step = |revision| {
        let prefix = prefix.to_owned();
        call.commit(Op::CompactNamespace(CompactNamespace { prefix, revision }))
    };
    let (latest, mut done) = step(revision).await?;
    for _ in 1..COMPACTION_STEPS_MAX {
        if !matches!(&done, Done::Delete(done) if done.more) {
            break;
        }
        // The compaction has taken effect, so the client must not get an error now.
        let Ok((_, next)) = step(0).await else { break };
        done = next;
    }

    let header = call.header(latest);
    Ok(HeaderResponse { header })
}

/// The query for a range; also inside transactions.
pub(crate) fn get(request: &RangeRequest, limits: &Limits) -> Result<Get, Status> {
    // The page after a key begins at that key with a zero byte.
    let is_next_page =
        request.key.len() > 1 && request.key.ends_with(&[0]) && !request.range_end.is_empty();
    let key = &request.key[..request.key.len() - usize::from(is_next_page)];
    check_span(key, &request.range_end, limits)?;
    let limit = u64::try_from(request.limit).unwrap_or(0);
    let revision = |number: i64| u64::try_from(number).unwrap_or(0);
    let selection = selection(request)?;
    // A single key needs none, and reads without one are faster.
    let is_plain = request.range_end.is_empty() && selection == Selection::default();
    Ok(Get {
        key: request.key.clone(),
        range_end: request.range_end.clone(),
        limit,
        keys_only: request.keys_only,
        count_only: request.count_only,
        revision: revision(request.revision),
        selection: (!is_plain && !request.count_only).then_some(selection),
    })
}

fn selection(request: &RangeRequest) -> Result<Selection, Status> {
    let order = SortOrder::try_from(request.sort_order).map_err(|_| INVALID_SORT_OPTION)?;
    let target = SortTarget::try_from(request.sort_target).map_err(|_| INVALID_SORT_OPTION)?;
    let revision = |number: i64| u64::try_from(number).unwrap_or(0);
    let target = match target {
        SortTarget::Key => None,
        SortTarget::Version => Some(Target::Version),
        SortTarget::Create => Some(Target::CreateRevision),
        SortTarget::Mod => Some(Target::ModRevision),
        SortTarget::Value => Some(Target::Value),
    };
    Ok(Selection {
        sort_by: target.map(|target| target as i32),
        is_descending: order == SortOrder::Descend,
        mod_revision_min: revision(request.min_mod_revision),
        mod_revision_max: revision(request.max_mod_revision),
        create_revision_min: revision(request.min_create_revision),
        create_revision_max: revision(request.max_create_revision),
    })
}

pub(crate) fn put_command(request: &PutRequest, limits: &Limits) -> Result<Put, Status> {
    check_span(&request.key, &Bytes::new(), limits)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(LEASE_PROVIDED);
    }
    if request.value.len() > limits.value_bytes_max {
        return Err(REQUEST_TOO_LARGE);
    }
    Ok(Put {
        key: request.key.clone(),
        value: request.value.clone(),
        lease: request.lease.cast_unsigned(),
        expect: None,
        prev: request.prev_kv,
        keep_value: request.ignore_value,
        keep_lease: request.ignore_lease,
    })
}

pub(crate) fn delete_command(
    request: &DeleteRangeRequest,
    limits: &Limits,
) -> Result<Delete, Status> {
    check_span(&request.key, &request.range_end, limits)?;
    Ok(Delete {
        key: request.key.clone(),
        range_end: request.range_end.clone(),
        expect: None,
        prev: request.prev_kv,
        limit: 0,
    })
}

/// Refuses an empty or too long key.
pub(crate) fn check_span(key: &[u8], range_end: &Bytes, limits: &Limits) -> Result<(), Status> {
    if key.is_empty() {
        return Err(EMPTY_KEY);
    }
    if key.len().max(range_end.len()) > limits.key_bytes_max {
        return Err(REQUEST_TOO_LARGE);
    }
    Ok(())
}

pub(crate) fn range_response(header: Option<ResponseHeader>, done: GetDone) -> RangeResponse {
    RangeResponse {
        header,
        kvs: done.kvs.into_iter().map(KeyValue::from).collect(),
        more: done.more,
        count: signed(done.count),
    }
}

pub(crate) fn put_response(header: Option<ResponseHeader>, done: command::PutDone) -> PutResponse {
    PutResponse {
        header,
        prev_kv: done.prev.map(KeyValue::from),
    }
}

pub(crate) fn delete_response(
    header: Option<ResponseHeader>,
    done: command::DeleteDone,
) -> DeleteRangeResponse {
    DeleteRangeResponse {
        header,
        deleted: signed(done.deleted),
        prev_kvs: done.prev.into_iter().map(KeyValue::from).collect(),
    }
}
