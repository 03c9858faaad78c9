//! Decides whether a caller may speak for a worker. While auth is `required`, the caller must have
//! the certificate of this worker, so whoever steals one can do nothing but be that worker. A
//! worker without a certificate can only register, with a join token.

use crate::access::Scope;
use crate::server::request::ApiRequest;
use access::{AuthMode, token_hash};
use api_types::operations::Id;
use api_types::params::{INCARNATION, WORKER};
use base::error::{Code, Error};
use base::types::{ClusterId, WorkerId};
use fleet::Fleet;
use identity::{Identity, Peer, Subject};
use scheduler::model::Worker;
use serde::Deserialize;
use state::ClusterState;
use worker_protocol::RegisterCall;

/// What a connection has proven about its caller.
pub(crate) struct Connected {
    pub(crate) connection: rt::serve::Connection,
    pub(crate) encrypted: bool,
    /// The holder of the caller's certificate.
    pub(crate) peer: Option<Peer>,
}

/// The sender in the body of a message.
#[derive(Deserialize)]
struct Sender {
    worker: WorkerId,
}

/// Refuses a worker's request whose caller is not this worker, if auth is `required`.
pub(crate) async fn check(call: &ApiRequest) -> Result<Scope, Error> {
    let handle = &call.api.handle;
    handle.wait_until_loaded(call.timeout()).await?;
    let cluster = handle.cluster();
    // `cluster auth required` names the workers without a certificate, so `warn` logs nothing here.
    if handle.auth_mode() == AuthMode::Required {
        authorize(&cluster, call)?;
    }
    Ok(Scope::Everything)
}

/// Refuses a caller without a certificate before the body of the request is read, except for
/// registrations. Returns the owner of the request. Workers never share one with clients: a worker
/// that reaches no manager is marked down.
pub(crate) fn check_caller(call: &ApiRequest) -> Result<Option<String>, Error> {
    if call.connected.connection.is_container() {
        let error = Error::new(Code::Forbidden, "a task's container cannot act as a worker");
        return Err(error.hint("start the worker on the machine itself"));
    }
    let peer = call.connected.peer.as_ref();
    let node = peer.map(|peer| &peer.identity.subject);
    let is_required = || call.api.handle.cluster().access.settings.mode == AuthMode::Required;
    match node.filter(|subject| subject.is_node()) {
        Some(node) => Ok(Some(node.to_string())),
        None if !is_required() => {
            let host = call.connected.connection.host();
            Ok(Some(format!("the workers at {host}")))
        }
        None if call.route.id == Id::RegisterWorker => Ok(None),
        None => Err(not_registered("the client has no certificate for a worker")),
    }
}

/// Refuses the certificate of a disk that was replaced, if auth is `required`: the new disk has the
/// same id, but only it knows its incarnation. `fleet` must have the caller's epoch.
pub(crate) fn check_incarnation(
    call: &ApiRequest,
    fleet: &Fleet,
    worker: WorkerId,
) -> Result<(), Error> {
    let known = fleet
        .worker_details
        .get(&worker)
        .map(|details| details.incarnation);
    if call.api.handle.auth_mode() != AuthMode::Required || call.get(&INCARNATION) == known {
        return Ok(());
    }
    let message = format!("the client does not have the data directory of worker {worker}");
    Err(not_registered(message))
}

/// Not retryable: the worker registers again, and learns that it was removed, or gets a
/// certificate.
fn not_registered(message: impl Into<String>) -> Error {
    Error::new(Code::Conflict, message).hint("register again")
}

/// Whether the caller has the valid certificate of `worker`.
pub(crate) fn is_proven(call: &ApiRequest, worker: WorkerId) -> bool {
    let (own, now_ms) = (own_cluster(call), call.api.clock.wall_ms());
    let peer = call.connected.peer.as_ref();
    peer.is_some_and(|peer| holds(peer, own, worker) && peer.is_current(now_ms))
}

/// The current CA, by the entry that created it, if it has issued the valid certificate of
/// `worker` with which the request comes. Otherwise zero.
pub(crate) fn proven_ca(call: &ApiRequest, worker: WorkerId) -> u64 {
    let peer = call.connected.peer.as_ref();
    let Some(peer) = peer.filter(|_| is_proven(call, worker)) else {
        return 0;
    };
    let cluster = call.api.handle.cluster();
    let authority = cluster.access.settings.authority.as_ref();
    let issuer = authority.filter(|authority| {
        let trust = authority.record.trust(own_cluster(call));
        trust.is_current_issuer(&peer.certificate)
    });
    issuer.map_or(0, |authority| authority.data_key)
}

/// Whether a certificate is that of `worker` in `cluster`.
fn holds(peer: &Peer, cluster: ClusterId, worker: WorkerId) -> bool {
    let subject = Subject::Worker(worker);
    peer.identity == Identity { cluster, subject }
}

fn own_cluster(call: &ApiRequest) -> ClusterId {
    call.api.handle.status().cluster_id
}

fn authorize(state: &ClusterState, call: &ApiRequest) -> Result<(), Error> {
    if call.route.id == Id::RegisterWorker {
        return check_registration(state, call);
    }
    let worker = match call.route.id {
        Id::PollAssignments | Id::PollEndpoints => call.required(&WORKER),
        _ => call.json::<Sender>()?.worker,
    };
    let refuse = |message: String| Err(not_registered(message));
    if state.fleet.view.removed.contains_key(&worker) {
        // A machine learns of its removal in this way, however long it was off.
        let peer = call.connected.peer.as_ref();
        if call.route.id == Id::SyncMachine
            && peer.is_some_and(|peer| holds(peer, own_cluster(call), worker))
        {
            return Ok(());
        }
        return refuse(format!("worker {worker} was removed from this cluster"));
    }
    match &call.connected.peer {
        _ if is_proven(call, worker) => Ok(()),
        Some(peer) if holds(peer, own_cluster(call), worker) => {
            refuse(format!("the certificate of worker {worker} has expired"))
        }
        Some(peer) => {
            let Identity { cluster, subject } = &peer.identity;
            refuse(format!(
                "the client has the certificate of {subject} in cluster {cluster}, not of worker \
                 {worker}"
            ))
        }
        None => refuse(format!("the client has no certificate for worker {worker}")),
    }
}

/// Checks that a registration comes from the worker that it would change, or with a join token. An
/// expired certificate is enough: it allows its own renewal.
fn check_registration(state: &ClusterState, call: &ApiRequest) -> Result<(), Error> {
    let body: RegisterCall = call.json()?;
    let identity = body.worker_state.identity;
    let known = state.fleet.view.workers.get(&identity.worker);
    let known = known.or_else(|| state.fleet.worker(&body.machine.name));
    let has_incarnation = |worker: &&Worker| {
        let details = state.fleet.worker_details.get(&worker.id);
        details.is_some_and(|details| details.incarnation == identity.incarnation)
    };
    // Without the incarnation of a known worker, the log asks for a token itself. It tells a
    // removed worker that it was removed.
    let changed = known.filter(has_incarnation);
    let changed = changed.map_or(identity.worker, |worker| worker.id);
    // The workers of former clusters may ask whether this one adopts them. One that names this
    // cluster, or none, would adopt itself.
    let own = own_cluster(call);
    let asks = identity.cluster.0 != 0 && identity.cluster != own;
    let former = state.backup.former.iter().copied();
    let former = former.filter(|cluster| asks || state.backup.adopts_from(*cluster));
    let mut clusters = former.chain([own]);
    let is_own = |peer: &Peer| clusters.any(|cluster| holds(peer, cluster, changed));
    if call.connected.peer.as_ref().is_some_and(is_own) {
        Ok(())
    } else {
        check_token(state, call, body.token.as_deref())
    }
}

/// Checks the join token of a worker without a certificate of its own.
fn check_token(
    cluster: &ClusterState,
    call: &ApiRequest,
    token: Option<&str>,
) -> Result<(), Error> {
    let hint = "start the worker with a new token: seaworthy cluster token";
    let refuse = |message: &str| Err(Error::new(Code::Forbidden, message).hint(hint));
    if !call.connected.encrypted {
        return refuse("this cluster requires TLS, but the worker does not use it");
    }
    let Some(token) = token else {
        return refuse("the worker has neither its certificate nor a join token");
    };
    let now_ms = call.api.handle.log_time_ms();
    match cluster.access.may_join_worker(&token_hash(token), now_ms) {
        Ok(_) => Ok(()),
        Err(refused) => refuse(&refused.message),
    }
}
