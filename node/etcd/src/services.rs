//! The way of a call to its handler.

use crate::access::token;
use crate::encoding::{Answer, Received, Requests};
use crate::grpc::timeout;
use crate::messages::AnyRequest;
use crate::status::{Code, STOPPED, Status};
use crate::{Call, Node, auth, cluster, election, kv, lease, snapshot, watch};
use handle::Checked;
use http::HeaderMap;
use std::sync::Arc;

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

/// Answers one call. The error becomes its status.
pub(crate) async fn serve(
    node: Arc<Node>,
    method: &str,
    headers: &HeaderMap,
    mut requests: Requests,
    mut answer: Answer,
) {
    let result = match node.closing.is_cancelled() {
        true => Err(STOPPED),
        false => dispatch(node, method, headers, &mut requests, &mut answer).await,
    };
    answer.finish(result).await;
}

async fn dispatch(
    node: Arc<Node>,
    method: &str,
    headers: &HeaderMap,
    requests: &mut Requests,
    answer: &mut Answer,
) -> Result<(), Status> {
    let timeout = timeout(headers);
    node.handle.wait_until_loaded(timeout).await?;
    if method == "Auth/Authenticate" {
        requests.limit(LOGIN_BYTES_MAX);
        let request = requests.single().await?.decode()?;
        return answer.send(&auth::authenticate(&node, request)?).await;
    }
    if !READS.contains(&method) {
        node.handle.confirm_rights(timeout).await?;
    }
    let token = token(headers);
    let mut call = Call {
        checked: Checked::now(&node.handle),
        grants: node.grants(token)?,
        token: token.map(str::to_owned),
        requires_leader: ["hasleader", "grpc-metadata-hasleader"]
            .iter()
            .any(|name| headers.get(*name).is_some_and(|one| one == "true")),
        timeout,
        node,
    };
    match method {
        "Watch/Watch" => watch::watch(call, requests, answer).await,
        "Lease/LeaseKeepAlive" => lease::keep_alive(&mut call, requests, answer).await,
        "Maintenance/Snapshot" => {
            let AnyRequest {} = requests.single().await?.decode()?;
            snapshot::snapshot(&mut call, answer).await
        }
        "Election/Observe" => {
            let request = requests.single().await?.decode()?;
            election::observe(&mut call, request, answer).await
        }
        _ => {
            let mut request = requests.single().await?;
            // Held until the answer is ready.
            let _memory = request.memory.take();
            let response = unary(&mut call, method, request, answer).await?;
            if READS.contains(&method) {
                call.confirm_read()?;
            }
            answer.send_encoded(response).await
        }
    }
}

/// Answers a call that has one request and one answer.
async fn unary(
    call: &mut Call,
    method: &str,
    request: Received,
    answer: &mut Answer,
) -> Result<Vec<u8>, Status> {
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
