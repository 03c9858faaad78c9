//! The way of a call to its handler.

use crate::access::Credential;
use crate::encoding::{Answer, Received, Requests, Transport};
use crate::grpc::{late, timeout};
use crate::messages::{AnyRequest, AuthenticateRequest};
use crate::status::{CALL_EVICTED, Code, STOPPED, Status};
use crate::{Call, Node, auth, cluster, election, health, kv, lease, snapshot, txn, watch};
use http::HeaderMap;
use identity::Grants;
use manager_api::CheckedState;
use rt::TaskGroup;
use rt::budget::{Account, Purpose, Reservation, SMALL_BYTES};
use rt::net::BoxFuture;
use rt::serve::Connection;
use std::sync::Arc;
use std::time::Duration;
use tls::clients::Handshake;
use tokio_util::sync::CancellationToken;

const MEMBERS: &str = "etcdserver: members join with a token here: use `seaworthy cluster token create --role manager`";
const DOWNGRADE: &str = "etcdserver: use `seaworthy cluster upgrade`";

/// Longest request of a caller that has shown no key yet, bytes.
const LOGIN_BYTES_MAX: usize = 16 << 10;

/// The memory of a call, with a small request and a small answer, bytes.
const CALL_BYTES: usize = SMALL_BYTES;

/// The calls whose duration says nothing about the cluster.
const WAITING: [&str; 7] = [
    health::WATCH,
    "Watch/Watch",
    "Lease/LeaseKeepAlive",
    "Maintenance/Snapshot",
    "Election/Observe",
    "Election/Campaign",
    "Lock/Lock",
];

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
    credential: Credential,
    is_encrypted: bool,
    requires_leader: bool,
}

impl Metadata {
    pub(crate) fn new(method: &str, headers: &HeaderMap, handshake: &Handshake) -> Self {
        Metadata {
            method: method.to_owned(),
            timeout: timeout(headers),
            credential: Credential::of(headers, handshake),
            is_encrypted: handshake.is_encrypted,
            requires_leader: ["hasleader", "grpc-metadata-hasleader"]
                .iter()
                .any(|name| headers.get(*name).is_some_and(|value| value == "true")),
        }
    }
}

/// Starts a call in a task of its own, if its owner has the memory for that.
pub(crate) fn start(
    node: &Arc<Node>,
    client: &Connection,
    tasks: &TaskGroup,
    metadata: Metadata,
    mut requests: Requests,
    transport: Transport,
) {
    let (name, began) = (method_name(&metadata.method), node.clock.now());
    let credential = &metadata.credential;
    let grants = node
        .grants(client, credential)
        .ok()
        .filter(|_| node.handle.is_loaded());
    let account = match grants {
        Some(_) => node.identify(client, credential),
        None => Ok(client.account()),
    };
    let answer = Answer::new(transport, client.account());
    let place = match account.and_then(CallMemory::new) {
        Ok(place) => place,
        Err(status) => {
            node.metrics.observe_etcd(name, status.code as i16, None);
            return answer.refuse(status);
        }
    };
    let (node, client) = (Arc::clone(node), client.clone());
    tasks.spawn(async move {
        let mut answer = answer;
        let streams = (&mut requests, &mut answer);
        let result = if node.closing.is_cancelled() {
            Err(STOPPED)
        } else {
            let serving = dispatch(
                Arc::clone(&node),
                &client,
                metadata,
                (grants, place),
                streams,
            );
            client.run_fairly(Box::pin(serving)).await
        };
        let code = result.as_ref().err().map_or(0, |status| status.code as i16);
        let took = (!WAITING.contains(&name)).then(|| node.clock.now().since(began));
        node.metrics.observe_etcd(name, code, took);
        node.metrics
            .record_if_slow(&node.clock, took.unwrap_or_default(), || {
                Some(telemetry::slow::Request {
                    protocol: "etcd",
                    operation: name,
                    client: client.address().to_owned(),
                    code: code.into(),
                    ..Default::default()
                })
            });
        answer.finish(result).await;
    });
}

/// The name of a method in metrics. Clients can send any.
fn method_name(method: &str) -> &'static str {
    let names = crate::METHODS.iter().map(|(_, name)| *name);
    let mut names = names.chain([health::CHECK, health::WATCH]);
    names.find(|name| *name == method).unwrap_or("other")
}

/// Counts a call in the memory of its owner.
struct CallMemory {
    account: Account,
    _memory: Reservation,
}

impl CallMemory {
    fn new(account: Account) -> Result<CallMemory, Status> {
        let _memory = account.try_reserve(Purpose::Calls, CALL_BYTES)?;
        Ok(CallMemory { account, _memory })
    }
}

/// Answers one call. Without `grants`, its caller is not known yet. The error becomes its status.
async fn dispatch(
    node: Arc<Node>,
    client: &Connection,
    metadata: Metadata,
    (grants, mut place): (Option<Grants>, CallMemory),
    (requests, answer): (&mut Requests, &mut Answer),
) -> Result<(), Status> {
    let method = metadata.method.as_str();
    // A removed manager has outdated members and API keys. Its health says that it does not serve.
    if !matches!(method, health::CHECK | health::WATCH)
        && let Some(error) = node.handle.removed_error()
    {
        return Err(error.into());
    }
    if method == "Auth/Authenticate" {
        requests.limit(LOGIN_BYTES_MAX, &place.account);
        let request = anonymous(&node, receive_login(&node, metadata.timeout, requests)).await?;
        let request: AuthenticateRequest = request.decode()?;
        if metadata.credential.tenant().is_some() {
            // Clients then go on without a token.
            return Err(crate::status::AUTH_NOT_ENABLED);
        }
        let credential = Credential::Key(request.password.clone());
        anonymous(&node, node.catch_up_for(client, &credential)).await?;
        let response = auth::authenticate(&node, client, request)?;
        node.identify(client, &credential)?;
        return answer.send(&response).await;
    }
    if matches!(method, health::CHECK | health::WATCH) {
        requests.limit(LOGIN_BYTES_MAX, &place.account);
        let request = anonymous(&node, receive_login(&node, metadata.timeout, requests)).await?;
        return anonymous(
            &node,
            health::serve(&node, method, request.decode()?, answer),
        )
        .await;
    }
    let grants = match grants {
        Some(grants) => grants,
        None => {
            let grants = anonymous(&node, current_grants(&node, client, &metadata)).await?;
            place = CallMemory::new(node.identify(client, &metadata.credential)?)?;
            grants
        }
    };
    requests.limit(usize::MAX, &place.account);
    answer.account = place.account.clone();
    // Apart from ranges and watches: a client that stops reading those must not hold up the writes
    // of all others with its key.
    let results = if matches!(method, "KV/Put" | "KV/Txn" | "KV/DeleteRange") {
        let owner = ["the writes of ", place.account.name()].concat();
        node.budget.account(&owner)
    } else {
        place.account.clone()
    };
    let mut call = Call {
        checked: CheckedState::now(&node.handle),
        grants,
        client: client.clone(),
        credential: metadata.credential,
        is_encrypted: metadata.is_encrypted,
        requires_leader: metadata.requires_leader,
        timeout: metadata.timeout,
        account: place.account.clone(),
        memory: results.reservation(Purpose::Answers),
        node,
    };
    match method {
        "Watch/Watch" => Box::pin(watch::watch(call, requests, answer)).await,
        "Lease/LeaseKeepAlive" => {
            // Without a leader, the call fails before its answer begins.
            call.node.handle.confirm_permissions(call.timeout).await?;
            Box::pin(lease::keep_alive(&mut call, requests, answer)).await
        }
        "Maintenance/Snapshot" => {
            let AnyRequest {} = receive(&mut call, method, requests).await?.decode()?;
            Box::pin(snapshot::snapshot(&mut call, answer)).await
        }
        "Election/Observe" => {
            let received = receive(&mut call, method, requests).await?;
            let request = call.namespace().request(received.decode()?);
            Box::pin(election::observe(&mut call, request, answer)).await
        }
        _ => {
            let mut request = receive(&mut call, method, requests).await?;
            // Held until the answer is ready.
            let memory = request.memory.take();
            let response = unary(&mut call, method, request, answer).await?;
            drop(memory);
            if READS.contains(&method) {
                call.confirm_read()?;
                call.memory.settle(response.len())?;
            }
            answer.send_encoded(response, call.memory.take()).await
        }
    }
}

/// Does `work` for a caller that has shown no valid key. Newer calls of this kind may end it.
fn anonymous<'a, T>(
    node: &'a Node,
    work: impl Future<Output = Result<T, Status>> + Send + 'a,
) -> BoxFuture<'a, Result<T, Status>> {
    Box::pin(async move {
        let evicted = CancellationToken::new();
        let _share = node.anonymous_calls.take(1, &evicted);
        let done = evicted.run_until_cancelled(work).await;
        done.unwrap_or(Err(CALL_EVICTED))
    })
}

async fn receive_login(
    node: &Node,
    timeout: Option<Duration>,
    requests: &mut Requests,
) -> Result<Received, Status> {
    node.handle.wait_until_loaded(timeout).await?;
    let wait_timeout = Duration::from_millis(node.limits.slow_client_ms);
    let received = node.clock.timeout(wait_timeout, requests.single()).await;
    received.map_err(|_| late())?
}

/// What the caller may do, for a key that this node may not know yet.
async fn current_grants(
    node: &Node,
    client: &Connection,
    metadata: &Metadata,
) -> Result<Grants, Status> {
    node.handle.wait_until_loaded(metadata.timeout).await?;
    if !READS.contains(&metadata.method.as_str()) {
        node.handle.confirm_permissions(metadata.timeout).await?;
    }
    node.catch_up_for(client, &metadata.credential).await?;
    node.grants(client, &metadata.credential)
}

/// The only request of a call. The permissions that count are those after it has arrived: the
/// client decides how long that takes.
async fn receive(
    call: &mut Call,
    method: &str,
    requests: &mut Requests,
) -> Result<Received, Status> {
    let request = requests.single().await?;
    if !READS.contains(&method) {
        call.node.handle.confirm_permissions(call.timeout).await?;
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
) -> Result<Vec<u8>, Status> {
    // Here and in `dispatch`, handlers are boxed: each call would be as large as the largest one.
    macro_rules! encode {
        ($handler:expr) => {
            Box::pin($handler)
                .await
                .map(|message| answer.encode(&message))
        };
    }
    let namespace = call.namespace();
    macro_rules! with_keys {
        ($handler:path, $request:expr $(, $answer:expr)?) => {
            Box::pin($handler(call, namespace.request($request) $(, $answer)?))
                .await
                .map(|message| answer.encode(&namespace.response(message)))
        };
    }
    match method {
        "KV/Range" => with_keys!(kv::range, request.decode()?),
        "KV/Put" => with_keys!(kv::put, request.decode()?),
        "KV/DeleteRange" => with_keys!(kv::delete_range, request.decode()?),
        "KV/Txn" => with_keys!(kv::txn, txn::decode(&request)?),
        "KV/Compact" => encode!(kv::compact(call, request.decode()?)),
        "Lease/LeaseGrant" => encode!(lease::grant(call, request.decode()?)),
        "Lease/LeaseRevoke" => encode!(lease::revoke(call, request.decode()?)),
        "Lease/LeaseTimeToLive" => with_keys!(lease::time_to_live, request.decode()?),
        "Lease/LeaseLeases" => encode!(lease::list(call, request.decode()?)),
        "Cluster/MemberList" => encode!(cluster::members(call, request.decode()?)),
        "Cluster/MemberRemove" => encode!(cluster::remove(call, request.decode()?)),
        "Cluster/MemberPromote" => encode!(cluster::promote(call, request.decode()?)),
        "Cluster/MemberAdd" | "Cluster/MemberUpdate" => Err(Status::unimplemented(MEMBERS)),
        "Maintenance/Status" => encode!(cluster::status(call, request.decode()?)),
        "Maintenance/Alarm" => encode!(cluster::alarm(call, request.decode()?)),
        "Maintenance/Defragment" => encode!(cluster::defragment(call, request.decode()?)),
        "Maintenance/Hash" => encode!(cluster::hash(call, request.decode()?)),
        "Maintenance/HashKV" => encode!(cluster::hash_kv(call, request.decode()?)),
        "Maintenance/MoveLeader" => encode!(cluster::move_leader(call, request.decode()?)),
        "Maintenance/Downgrade" => Err(Status::unimplemented(DOWNGRADE)),
        "Lock/Lock" => with_keys!(election::lock, request.decode()?, answer),
        "Lock/Unlock" => with_keys!(election::unlock, request.decode()?),
        "Election/Campaign" => with_keys!(election::campaign, request.decode()?, answer),
        "Election/Proclaim" => with_keys!(election::proclaim, request.decode()?),
        "Election/Leader" => with_keys!(election::leader, request.decode()?),
        "Election/Resign" => with_keys!(election::resign, request.decode()?),
        "Auth/AuthStatus" => encode!(async { auth::status(call, AnyRequest {}) }),
        _ => match method.strip_prefix("Auth/") {
            Some(method) => encode!(async { auth::other(method) }),
            None => {
                let message = format!("unknown method {method}");
                Err(Status::new(Code::Unimplemented, message))
            }
        },
    }
}
