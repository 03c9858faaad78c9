//! The services `Lock` and `Election`.
//!
//! Each contender has the key `NAME/LEASE`, and the oldest of these keys wins. etcd's client
//! libraries use the same keys, so they exclude the callers of these services, too. Everything here
//! goes through the service `KV`, which checks the permissions.

use crate::encoding::Answer;
use crate::messages::*;
use crate::status::{
    LEADER_MISSING, NO_ELECTED_LEADER, NOT_ELECTED, SESSION_EXPIRED, STOPPED, Status,
};
use crate::{Call, kv, lease};
use ::kv::HistoryQuery;
use base::error::Code;
use base::types::Revision;
use bytes::Bytes;
use manager_api::watches::SingleWatch;

/// Time to live of the lease for a caller that names none, seconds, as in etcd.
const DEFAULT_TTL: i64 = 60;

pub(crate) async fn lock(
    call: &mut Call,
    request: CampaignRequest,
    answer: &mut Answer,
) -> Result<LockResponse, Status> {
    let CampaignResponse { header, leader } = campaign(call, request, answer).await?;
    let key = leader.unwrap_or_default().key;
    Ok(LockResponse { header, key })
}

pub(crate) async fn unlock(call: &Call, request: UnlockRequest) -> Result<HeaderResponse, Status> {
    let header = kv::delete_range(call, deletion(&request.key)).await?.header;
    Ok(HeaderResponse { header })
}

/// Returns when the caller has won. A caller that gives up leaves the queue.
pub(crate) async fn campaign(
    call: &mut Call,
    request: CampaignRequest,
    answer: &mut Answer,
) -> Result<CampaignResponse, Status> {
    let (own, is_new) = enqueue(call, request).await?;
    let won = tokio::select! {
        biased; // A caller that has gone must not win.
        status = answer.cancelled() => Err(status),
        won = wait_for_turn(call, &own) => won,
    };
    // Calls with the same lease share the key. If another one has written it, before or since, that
    // one may hold the lock.
    if won.is_err() && is_new {
        call.timeout = None;
        let unchanged = (CompareTarget::Mod, TargetUnion::ModRevision(own.rev));
        let delete = Operation::DeleteRange(deletion(&own.key));
        // If this fails, too, the key ends with its lease.
        if_equal(call, &own.key, unchanged, delete).await.ok();
    }
    Ok(CampaignResponse {
        header: won?,
        leader: Some(own),
    })
}

/// Writes the key of a contender, and says whether it is new. An existing key keeps its place.
async fn enqueue(call: &Call, request: CampaignRequest) -> Result<(LeaderKey, bool), Status> {
    let CampaignRequest {
        name,
        mut lease,
        value,
    } = request;
    let namespace = call.namespace();
    if lease == 0 {
        let request = LeaseGrantRequest {
            ttl: DEFAULT_TTL,
            id: 0,
        };
        lease = namespace.lease(lease::grant(call, request).await?.id);
    }
    let key = joined(&name, &format!("/{:x}", namespace.client_lease(lease)));
    let put = PutRequest {
        key: key.clone(),
        value,
        lease,
        prev_kv: true,
        ..PutRequest::default()
    };
    let done = kv::put(call, put).await?;
    let rev = done
        .prev_kv
        .map_or(revision(done.header), |before| before.create_revision);
    Ok((
        LeaderKey {
            name,
            key,
            rev,
            lease,
        },
        rev == revision(done.header),
    ))
}

async fn wait_for_turn(call: &mut Call, own: &LeaderKey) -> Result<Option<ResponseHeader>, Status> {
    loop {
        // The caller's own key and the one before it, in one read.
        let last_two = RangeRequest {
            limit: 2,
            sort_order: SortOrder::Descend as i32,
            max_create_revision: own.rev,
            keys_only: true,
            ..oldest(&own.name)
        };
        let found = read(call, last_two).await?;
        if !found.kvs.iter().any(|kv| kv.key == own.key) {
            return Err(SESSION_EXPIRED);
        }
        let Some(before) = found.kvs.into_iter().find(|kv| kv.key != own.key) else {
            return Ok(found.header);
        };
        next_change(call, before.key, Bytes::new(), revision(found.header)).await?;
    }
}

pub(crate) async fn proclaim(
    call: &Call,
    request: ProclaimRequest,
) -> Result<HeaderResponse, Status> {
    let own = request.leader.ok_or(LEADER_MISSING)?;
    let put = PutRequest {
        key: own.key.clone(),
        value: request.value,
        lease: own.lease,
        ..PutRequest::default()
    };
    let TxnResponse {
        header, succeeded, ..
    } = if_exists(call, &own, Operation::Put(put)).await?;
    succeeded
        .then_some(HeaderResponse { header })
        .ok_or(NOT_ELECTED)
}

pub(crate) async fn resign(
    call: &Call,
    request: ProclaimRequest,
) -> Result<HeaderResponse, Status> {
    let own = request.leader.ok_or(LEADER_MISSING)?;
    let header = if_exists(call, &own, Operation::DeleteRange(deletion(&own.key)))
        .await?
        .header;
    Ok(HeaderResponse { header })
}

pub(crate) async fn leader(call: &Call, request: LeaderRequest) -> Result<LeaderResponse, Status> {
    let mut found = kv::range(call, oldest(&request.name)).await?;
    let kv = Some(found.kvs.pop().ok_or(NO_ELECTED_LEADER)?);
    Ok(LeaderResponse {
        header: found.header,
        kv,
    })
}

/// Sends each leader and each of its values, in order.
pub(crate) async fn observe(
    call: &mut Call,
    request: LeaderRequest,
    answer: &mut Answer,
) -> Result<(), Status> {
    answer.open()?;
    let (mut query, mut sent) = (oldest(&request.name), None);
    // The name is a slice of the whole message, which may be long.
    drop(request);
    loop {
        let mut found = read(call, query.clone()).await?;
        let at = match query.revision {
            0 => revision(found.header),
            at => at,
        };
        let kv = found.kvs.pop();
        if kv.is_some() && kv != sent {
            sent.clone_from(&kv);
            let header = call.header(at.unsigned_abs());
            answer
                .send(&call.namespace().response(LeaderResponse { header, kv }))
                .await?;
        }
        query.revision = tokio::select! {
            biased; // Nothing is read for a client that has gone.
            status = answer.cancelled() => return Err(status),
            next = next_change(call, query.key.clone(), query.range_end.clone(), at) => next?,
        };
    }
}

/// Reads with the permissions that the caller has after the read: these calls live longer than
/// keys.
async fn read(call: &mut Call, query: RangeRequest) -> Result<RangeResponse, Status> {
    let found = kv::range(call, query.clone()).await?;
    call.check_again()?;
    call.check_keys(::kv::Access::Read, &query.key, &query.range_end)?;
    Ok(found)
}

/// Waits for the first change of a range after a revision, and returns its revision. Returns 0,
/// which means the latest one, if that part of the history is compacted.
async fn next_change(call: &Call, key: Bytes, range_end: Bytes, after: i64) -> Result<i64, Status> {
    let query = HistoryQuery::new(Revision(after.unsigned_abs() + 1), key, range_end);
    let watch = SingleWatch::new(&call.node.handle, query, call.memory.take());
    loop {
        call.node.handle.check_site_watch()?;
        let changed = call.node.closing.run_until_cancelled(watch.changed());
        changed.await.ok_or(STOPPED)?;
        let batch = match call.retry_overloaded(|| watch.read()).await {
            Err(error) if error.code == Code::Compacted => return Ok(0),
            batch => batch?,
        };
        if let Some(event) = batch.events.first() {
            return Ok(kv::signed(event.kv.mod_revision));
        }
    }
}

/// Executes `operation` if the contender still has its place.
async fn if_exists(
    call: &Call,
    own: &LeaderKey,
    operation: Operation,
) -> Result<TxnResponse, Status> {
    let created = (CompareTarget::Create, TargetUnion::CreateRevision(own.rev));
    if_equal(call, &own.key, created, operation).await
}

async fn if_equal(
    call: &Call,
    key: &Bytes,
    (target, value): (CompareTarget, TargetUnion),
    operation: Operation,
) -> Result<TxnResponse, Status> {
    let is_same = Compare {
        target: target as i32,
        key: key.clone(),
        target_union: Some(value),
        ..Compare::default()
    };
    let request = Some(operation);
    let txn = TxnRequest {
        compare: vec![is_same],
        success: vec![RequestOp { request }],
        failure: Vec::new(),
    };
    kv::txn(call, txn).await
}

/// The query for the winner.
fn oldest(name: &[u8]) -> RangeRequest {
    RangeRequest {
        key: joined(name, "/"),
        // The byte after the slash.
        range_end: joined(name, "0"),
        limit: 1,
        sort_order: SortOrder::Ascend as i32,
        sort_target: SortTarget::Create as i32,
        ..RangeRequest::default()
    }
}

fn deletion(key: &Bytes) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key.clone(),
        ..DeleteRangeRequest::default()
    }
}

fn joined(name: &[u8], end: &str) -> Bytes {
    [name, end.as_bytes()].concat().into()
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.unwrap_or_default().revision
}
