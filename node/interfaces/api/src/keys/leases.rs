//! Routes of leases and client sessions. Their ids are the index of the log entry that created
//! them.

use crate::access::caller_grants;
use crate::keys::{commit, commit_outside_session, unexpected_outcome};
use crate::server::request::{ApiRequest, invalid};
use api_types::header::WriteHeader;
use api_types::kv::{LeaseAnswer, LeaseRequest, SessionAnswer};
use api_types::params::{LEASE_ID, SESSION_ID};
use base::error::{Code, Error};
use base::types::{LeaseId, SessionId};
use kv::command::{LeaseGrant, LeaseKeepAlive, LeaseRevoke};
use state::command::{Done, Op, SessionClose, SessionOpen};

pub(crate) async fn grant(call: ApiRequest, body: LeaseRequest) -> Result<LeaseAnswer, Error> {
    let ttl_ms = body.ttl_ms;
    if ttl_ms == 0 {
        return Err(invalid("`ttl_ms` must be at least 1"));
    }
    lease(&call, Op::LeaseGrant(LeaseGrant { ttl_ms, id: 0 })).await
}

pub(crate) async fn keep_alive(call: ApiRequest) -> Result<LeaseAnswer, Error> {
    let id = call.required(&LEASE_ID).0;
    lease(&call, Op::LeaseKeepAlive(LeaseKeepAlive { id })).await
}

async fn lease(call: &ApiRequest, op: Op) -> Result<LeaseAnswer, Error> {
    let (place, done) = commit(call, op).await?;
    match done {
        Done::Lease(done) => Ok(LeaseAnswer {
            place,
            id: LeaseId(done.id),
            ttl_ms: done.ttl_ms,
        }),
        other => Err(unexpected_outcome(&other)),
    }
}

pub(crate) async fn revoke(call: ApiRequest) -> Result<WriteHeader, Error> {
    let id = call.required(&LEASE_ID).0;
    let grants = caller_grants(&call)?;
    if !call.api.handle.may_revoke(&grants, LeaseId(id)).await? {
        let message = "the lease has keys that you do not have permission to delete";
        return Err(Error::new(Code::Forbidden, message));
    }
    let revoke = Op::LeaseRevoke(LeaseRevoke { id });
    let (mut place, mut done) = commit(&call, revoke.clone()).await?;
    // A lease with very many keys is revoked by several entries. If this node stops in between, the
    // leader revokes the rest.
    while matches!(done, Done::Lease(_)) {
        (place, done) = match commit_outside_session(&call, revoke.clone()).await {
            Err(error) if error.code == Code::LeaseNotFound => break,
            // The lease has ended, and some of its keys are deleted.
            next => next.map_err(Error::with_unknown_outcome)?,
        };
    }
    Ok(place)
}

pub(crate) async fn open(call: ApiRequest) -> Result<SessionAnswer, Error> {
    let (place, done) = commit(&call, Op::SessionOpen(SessionOpen {})).await?;
    match done {
        Done::Session(done) => Ok(SessionAnswer {
            place,
            id: SessionId(done.id),
        }),
        other => Err(unexpected_outcome(&other)),
    }
}

pub(crate) async fn close(call: ApiRequest) -> Result<WriteHeader, Error> {
    let id = call.required(&SESSION_ID).0;
    let (place, _) = commit(&call, Op::SessionClose(SessionClose { id })).await?;
    Ok(place)
}
