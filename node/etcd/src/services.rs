//! The way of a call to its handler.

use crate::access::token;
use crate::encoding::{Answer, Encoded, Received, Requests};
use crate::grpc::{late, timeout};
use crate::messages::{AnyRequest, AuthenticateRequest};
use crate::server::Client;
use crate::status::{CALL_EVICTED, Code, STOPPED, Status};
use crate::{Call, Node, auth, cluster, election, kv, lease, snapshot, watch};
use handle::Checked;
use http::HeaderMap;
use identity::Grants;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const MEMBERS: &str = "etcdserver: members join with a token here: use `seaworthy cluster token create --role manager`";
const DOWNGRADE: &str = "etcdserver: use `seaworthy cluster upgrade`";

/// Longest request of a caller that has shown no key yet, bytes.
const LOGIN_BYTES_MAX: usize = 16 << 10;

/// The calls that change nothing. They work without a leader if they are not linearizable.
const READS: [&str; 11] = [
    "KV/Range",
    "Watch/Watch",
    "Lease/LeaseTimeToLive",
    "Lease/LeaseLeases",
    "Cluster/MemberList",
    "Maintenance/Status",
    "Maintenance/Hash",
    "Maintenance/HashKV",
    "Election/Leader",
    "Election/Observe",
    "Auth/AuthStatus",
];

/// What a call needs of its head. The head itself is not kept: compressed headers take far more
/// memory than bytes on the wire.
pub(crate) struct Metadata {
    method: String,
    timeout: Option<Duration>,
    token: Option<String>,
    requires_leader: bool,
}

impl Metadata {
    pub(crate) fn new(method: &str, headers: &HeaderMap) -> Self {
        Metadata {
            method: method.to_owned(),
            timeout: timeout(headers),
            token: token(headers).map(str::to_owned),
            requires_leader: ["hasleader", "grpc-metadata-hasleader"]
                .iter()
                .any(|name| headers.get(*name).is_some_and(|one| one == "true")),
        }
    }
}

/// Answers one call. The error becomes its status.
pub(crate) async fn serve(
    node: Arc<Node>,
    client: Arc<Client>,
    metadata: Metadata,
    mut requests: Requests,
    mut answer: Answer,
) {
    let result = match node.closing.is_cancelled() {
        true => Err(STOPPED),
        false => dispatch(node, &client, metadata, &mut requests, &mut answer).await,
    };
    answer.finish(result).await;
}

async fn dispatch(
    node: Arc<Node>,
    client: &Client,
    metadata: Metadata,
    requests: &mut Requests,
    answer: &mut Answer,
) -> Result<(), Status> {
    let method = metadata.method.as_str();
    if method == "Auth/Authenticate" {
        let request = anonymous(&node, receive_login(&node, metadata.timeout, requests)).await?;
        let request: AuthenticateRequest = request.decode()?;
        anonymous(&node, node.catch_up_for(&request.password)).await?;
        let response = auth::authenticate(&node, request)?;
        client.leave_anonymous();
        return answer.send(&response).await;
    }
    let grants = match node.grants(metadata.token.as_deref()) {
        Ok(grants) if node.handle.is_loaded() => grants,
        _ => anonymous(&node, current_grants(&node, &metadata)).await?,
    };
    client.leave_anonymous();
    let mut call = Call {
        checked: Checked::now(&node.handle),
        grants,
        token: metadata.token,
        requires_leader: metadata.requires_leader,
        timeout: metadata.timeout,
        node,
    };
    match method {
        "Watch/Watch" => watch::watch(call, requests, answer).await,
        "Lease/LeaseKeepAlive" => {
            // Without a leader, the call fails before its answer begins.
            call.node.handle.confirm_rights(call.timeout).await?;
            lease::keep_alive(&mut call, requests, answer).await
        }
        "Maintenance/Snapshot" => {
            let AnyRequest {} = receive(&mut call, method, requests).await?.decode()?;
            snapshot::snapshot(&mut call, answer).await
        }
        "Election/Observe" => {
            let request = receive(&mut call, method, requests).await?.decode()?;
            election::observe(&mut call, request, answer).await
        }
        _ => {
            let mut request = receive(&mut call, method, requests).await?;
            // Held until the answer is ready.
            let memory = request.memory.take();
            let response = unary(&mut call, method, request, answer).await?;
            drop(memory);
            if READS.contains(&method) {
                call.confirm_read()?;
            }
            answer.send_encoded(response).await
        }
    }
}

/// Does `work` for a caller that has shown no valid key. Newer calls of this kind may end it.
async fn anonymous<T>(
    node: &Node,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let evicted = CancellationToken::new();
    let _share = node.anonymous_calls.take(1, &evicted);
    let done = evicted.run_until_cancelled(work).await;
    done.unwrap_or(Err(CALL_EVICTED))
}

async fn receive_login(
    node: &Node,
    timeout: Option<Duration>,
    requests: &mut Requests,
) -> Result<Received, Status> {
    node.handle.wait_until_loaded(timeout).await?;
    requests.limit(LOGIN_BYTES_MAX);
    let wait_timeout = Duration::from_millis(node.limits.slow_client_ms);
    let received = node.clock.timeout(wait_timeout, requests.single()).await;
    received.map_err(|_| late())?
}

/// What the caller may do, for a key that this node may not know yet.
async fn current_grants(node: &Node, metadata: &Metadata) -> Result<Grants, Status> {
    node.handle.wait_until_loaded(metadata.timeout).await?;
    if !READS.contains(&metadata.method.as_str()) {
        node.handle.confirm_rights(metadata.timeout).await?;
    }
    let token = metadata.token.as_deref();
    node.catch_up_for(token.unwrap_or_default()).await?;
    node.grants(token)
}

/// The only request of a call. The rights that count are those after it has arrived: the client
/// decides how long that takes.
async fn receive(
    call: &mut Call,
    method: &str,
    requests: &mut Requests,
) -> Result<Received, Status> {
    let request = requests.single().await?;
    if !READS.contains(&method) {
        call.node.handle.confirm_rights(call.timeout).await?;
    }
    call.check_again()?;
    Ok(request)
}

/// Answers a call that has one request and one answer.
async fn unary(
    call: &mut Call,
    method: &str,
    request: Received,
    answer: &mut Answer,
) -> Result<Encoded, Status> {
    macro_rules! encode {
        ($result:expr) => {
            $result.map(|message| answer.encode(&message))
        };
    }
    match method {
        "KV/Range" => encode!(kv::range(call, request.decode()?).await),
        "KV/Put" => encode!(kv::put(call, request.decode()?).await),
        "KV/DeleteRange" => encode!(kv::delete_range(call, request.decode()?).await),
        "KV/Txn" => encode!(kv::txn(call, request.decode()?).await),
        "KV/Compact" => encode!(kv::compact(call, request.decode()?).await),
        "Lease/LeaseGrant" => encode!(lease::grant(call, request.decode()?).await),
        "Lease/LeaseRevoke" => encode!(lease::revoke(call, request.decode()?).await),
        "Lease/LeaseTimeToLive" => encode!(lease::time_to_live(call, request.decode()?).await),
        "Lease/LeaseLeases" => encode!(lease::list(call, request.decode()?).await),
        "Cluster/MemberList" => encode!(cluster::members(call, request.decode()?).await),
        "Cluster/MemberRemove" => encode!(cluster::remove(call, request.decode()?).await),
        "Cluster/MemberPromote" => encode!(cluster::promote(call, request.decode()?).await),
        "Cluster/MemberAdd" | "Cluster/MemberUpdate" => Err(Status::unimplemented(MEMBERS)),
        "Maintenance/Status" => encode!(cluster::status(call, request.decode()?).await),
        "Maintenance/Alarm" => encode!(cluster::alarm(call, request.decode()?).await),
        "Maintenance/Defragment" => encode!(cluster::defragment(call, request.decode()?).await),
        "Maintenance/Hash" => encode!(cluster::hash(call, request.decode()?).await),
        "Maintenance/HashKV" => encode!(cluster::hash_kv(call, request.decode()?).await),
        "Maintenance/MoveLeader" => encode!(cluster::move_leader(call, request.decode()?).await),
        "Maintenance/Downgrade" => Err(Status::unimplemented(DOWNGRADE)),
        "Lock/Lock" => encode!(election::lock(call, request.decode()?, answer).await),
        "Lock/Unlock" => encode!(election::unlock(call, request.decode()?).await),
        "Election/Campaign" => encode!(election::campaign(call, request.decode()?, answer).await),
        "Election/Proclaim" => encode!(election::proclaim(call, request.decode()?).await),
        "Election/Leader" => encode!(election::leader(call, request.decode()?).await),
        "Election/Resign" => encode!(election::resign(call, request.decode()?).await),
        "Auth/AuthStatus" => encode!(auth::status(call, AnyRequest {})),
        _ => match method.strip_prefix("Auth/") {
            Some(method) => encode!(auth::other(method)),
            None => {
                let message = format!("unknown method {method}");
                Err(Status::new(Code::Unimplemented, message))
            }
        },
    }
}
