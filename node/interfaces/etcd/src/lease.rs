//! The service `Lease`.
//!
//! As in etcd, a lease has no owner. Whoever may write some key may grant and renew leases. To
//! revoke one, or to see its keys, takes the permission for each of them.

use crate::Call;
use crate::encoding::{Answer, Requests};
use crate::kv::signed;
use crate::messages::{
    AnyRequest, HeaderResponse, LeaseGrantRequest, LeaseLeasesResponse, LeaseRequest,
    LeaseResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::status::{
    LEASE_EXISTS, LEASE_NOT_FOUND, LEASE_TTL_TOO_LARGE, PERMISSION_DENIED, Status, TIMEOUT,
};
use base::types::LeaseId;
use futures::FutureExt;
use futures::future::join_all;
use identity::permissions::Role;
use kv::Access;
use kv::command::{LeaseGrant, LeaseKeepAlive, LeaseRevoke};
use state::command::{Done, Op};

/// Renewals of one stream that are in progress at once.
const RENEWALS_MAX: usize = 16;
/// Shortest time to live, seconds, as in etcd: a lease must outlive an election.
const TTL_MIN: i64 = 2;
/// Longest time to live, seconds, as in etcd.
const TTL_MAX: i64 = 9_000_000_000;

pub(crate) async fn grant(
    call: &Call,
    request: LeaseGrantRequest,
) -> Result<LeaseResponse, Status> {
    call.check_some_key(Role::Operate)?;
    if request.ttl > TTL_MAX {
        return Err(LEASE_TTL_TOO_LARGE);
    }
    let ttl = request.ttl.max(TTL_MIN).unsigned_abs();
    if let Some(base) = call.namespace().lease_base() {
        if request.id == 0 {
            return grant_to_tenant(call, base, ttl * 1_000).await;
        }
        if u32::try_from(request.id).is_err() {
            let message = "etcdserver: a built-in service needs a lease ID below 2^32, or 0";
            return Err(Status::new(crate::status::Code::InvalidArgument, message));
        }
    }
    let grant = LeaseGrant {
        ttl_ms: ttl * 1_000,
        id: call.namespace().lease(request.id).cast_unsigned(),
    };
    let (revision, done) = call.commit(Op::LeaseGrant(grant)).await?;
    response(call, revision, &done)
}

async fn grant_to_tenant(call: &Call, base: i64, ttl_ms: u64) -> Result<LeaseResponse, Status> {
    // Another manager may be at the same number. Each retry then jumps far ahead.
    for step in [1, 1 << 24, 1 << 28] {
        let before = call
            .node
            .next_lease
            .fetch_add(step, std::sync::atomic::Ordering::Relaxed);
        let id = base.cast_unsigned() + u64::from(before.wrapping_add(step).max(1));
        match call.commit(Op::LeaseGrant(LeaseGrant { ttl_ms, id })).await {
            Ok((revision, done)) => return response(call, revision, &done),
            Err(error) if error == LEASE_EXISTS => {}
            Err(error) => return Err(error),
        }
    }
    Err(LEASE_EXISTS)
}

pub(crate) async fn revoke(call: &Call, request: LeaseRequest) -> Result<HeaderResponse, Status> {
    call.check_some_key(Role::Operate)?;
    let id = call.namespace().lease(request.id).cast_unsigned();
    let checking = || call.node.handle.may_revoke(&call.grants, LeaseId(id));
    if !call.retry_overloaded(checking).await? {
        return Err(PERMISSION_DENIED);
    }
    let revoke = || call.commit(Op::LeaseRevoke(LeaseRevoke { id }));
    let (mut revision, mut done) = revoke().await?;
    // A lease with very many keys is revoked by several entries. If this node stops in between, the
    // leader revokes the rest.
    while matches!(done, Done::Lease(_)) {
        match revoke().await {
            Err(error) if error == LEASE_NOT_FOUND => break,
            // The lease has ended. Only this status leaves the outcome open.
            Err(_) => return Err(TIMEOUT),
            Ok(next) => (revision, done) = next,
        }
    }
    let header = call.header(revision);
    Ok(HeaderResponse { header })
}

/// Renews leases until the client ends the stream.
pub(crate) async fn keep_alive(
    call: &mut Call,
    requests: &mut Requests,
    answer: &mut Answer,
) -> Result<(), Status> {
    answer.open()?;
    let mut next = requests.next().await?;
    while let Some(first) = next {
        // Those that have arrived share the leader's round of confirmation.
        let mut waiting: Vec<LeaseRequest> = vec![first.decode()?];
        let mut has_ended = false;
        while !has_ended
            && waiting.len() < RENEWALS_MAX
            && let Some(arrived) = requests.next().now_or_never()
        {
            match arrived? {
                Some(request) => waiting.push(request.decode()?),
                None => has_ended = true,
            }
        }
        call.node.handle.confirm_permissions(call.timeout).await?;
        call.check_again()?;
        call.check_some_key(Role::Operate)?;
        let renewals: Vec<_> = waiting.iter().map(|lease| renew(call, lease.id)).collect();
        for renewed in join_all(renewals).await {
            answer.send(&renewed?).await?;
        }
        next = if has_ended {
            None
        } else {
            requests.next().await?
        };
    }
    Ok(())
}

async fn renew(call: &Call, id: i64) -> Result<LeaseResponse, Status> {
    let alive = LeaseKeepAlive {
        id: call.namespace().lease(id).cast_unsigned(),
    };
    match call.commit(Op::LeaseKeepAlive(alive)).await {
        Ok((revision, done)) => response(call, revision, &done),
        Err(error) if error == LEASE_NOT_FOUND => Ok(LeaseResponse {
            header: call.current_header(),
            id,
            ttl: 0,
        }),
        Err(error) => Err(error),
    }
}

fn response(call: &Call, revision: u64, done: &Done) -> Result<LeaseResponse, Status> {
    match done {
        Done::Lease(done) => Ok(LeaseResponse {
            header: call.header(revision),
            id: call.namespace().client_lease(done.id.cast_signed()),
            ttl: live_seconds(done.ttl_ms),
        }),
        other => Err(Call::unexpected(other)),
    }
}

pub(crate) async fn time_to_live(
    call: &Call,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    call.check_some_key(Role::Read)?;
    call.read_cluster().await?;
    let id = LeaseId(call.namespace().lease(request.id).cast_unsigned());
    let reading = || call.node.handle.leases(Some(id));
    let found = call.retry_overloaded(reading).await?.pop();
    if request.keys {
        let mut keys = found.iter().flat_map(|lease| &lease.keys);
        keys.try_for_each(|key| call.check_keys(Access::Read, key, &[]))?;
    }
    let header = call.current_header();
    Ok(match found {
        None => LeaseTimeToLiveResponse {
            header,
            id: request.id,
            ttl: -1,
            ..LeaseTimeToLiveResponse::default()
        },
        Some(lease) => LeaseTimeToLiveResponse {
            header,
            id: request.id,
            ttl: seconds(lease.remaining_ms),
            granted_ttl: seconds(lease.ttl_ms),
            keys: if request.keys { lease.keys } else { Vec::new() },
        },
    })
}

pub(crate) async fn list(call: &Call, _: AnyRequest) -> Result<LeaseLeasesResponse, Status> {
    if call.credential.tenant().is_none() {
        call.check_reader()?;
    }
    call.read_cluster().await?;
    let leases = call
        .retry_overloaded(|| call.node.handle.leases(None))
        .await?;
    let ids = leases.into_iter().map(|lease| lease.id.0.cast_signed());
    let namespace = call.namespace();
    let ids = ids.filter(|id| namespace.owns_lease(*id));
    let ids = ids.map(|id| namespace.client_lease(id));
    Ok(LeaseLeasesResponse {
        header: call.current_header(),
        leases: ids.map(|id| LeaseRequest { id }).collect(),
    })
}

/// Whole seconds, as in etcd.
fn seconds(ms: u64) -> i64 {
    signed(ms / 1_000)
}

/// The HTTP API grants leases of less than a second. To etcd clients, zero would mean expired.
fn live_seconds(ms: u64) -> i64 {
    seconds(ms).max(1)
}

#[test]
fn a_renewed_lease_never_looks_expired() {
    assert_eq!([1, 999, 1_999, 2_000].map(live_seconds), [1, 1, 1, 2]);
}
