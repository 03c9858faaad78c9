//! The services `Cluster` and `Maintenance`.

use crate::Call;
use crate::kv::signed;
use crate::messages::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, AnyRequest, HashKvRequest,
    HashResponse, HeaderResponse, Member, MemberListRequest, MemberRequest, MembersResponse,
    MoveLeaderRequest, StatusResponse,
};
use crate::status::{
    BAD_LEADER_TRANSFEREE, Code, MEMBER_NOT_FOUND, NO_LEADER, REQUEST_TOO_LARGE, Status,
};
use access::AuthMode;
use base::error;
use base::types::{Consistency, NodeId, Role};
use bytes::Bytes;
use kv::command::Get;
use manager_api::{Condition, MemberStatus};
use state::MemberChange;
use state::cluster::audit::AuditEntry;
use std::time::Duration;

/// The version of etcd whose API this is. Clients choose features by it.
pub(crate) const VERSION: &str = "3.5.30";
pub(crate) const CLUSTER_VERSION: &str = "3.5.0";
/// How long a change of members waits for each of its entries in the audit log.
const AUDIT_WAIT_MAX: Duration = Duration::from_secs(1);

pub(crate) async fn members(
    call: &Call,
    request: MemberListRequest,
) -> Result<MembersResponse, Status> {
    if request.linearizable {
        call.read_cluster().await?;
    }
    Ok(member_list(call))
}

fn member_list(call: &Call) -> MembersResponse {
    let status = call.node.handle.status();
    // Clients continue with these URLs, and must not leave TLS for them.
    let scheme = if call.is_encrypted { "https" } else { "http" };
    let members = status.members.iter().map(|member| Member {
        id: member.member.id,
        name: member.member.name.clone(),
        peer_urls: vec![format!("http://{}", member.member.peer)],
        client_urls: if let Some(tenant) = call.credential.tenant() {
            let url = format!("http://{}:2379", tenant.host(member.member.id));
            Vec::from_iter((!member.member.etcd.is_empty()).then_some(url))
        } else if member.member.id == status.id.0 {
            vec![format!("{scheme}://{}", call.node.address)]
        } else {
            let address = Some(&member.member.etcd).filter(|address| !address.is_empty());
            address
                .map(|address| format!("{scheme}://{address}"))
                .into_iter()
                .collect()
        },
        is_learner: member.role == Role::Learner,
    });
    MembersResponse {
        header: call.current_header(),
        members: members.collect(),
    }
}

pub(crate) async fn remove(call: &Call, request: MemberRequest) -> Result<MembersResponse, Status> {
    call.check_member_admin()?;
    let id = NodeId(request.id);
    let cluster = call.read_cluster().await?;
    if cluster.streams.brokers.contains_key(&id) {
        // Its replicas must move away before.
        let message =
            "etcdserver: this manager serves topics: use `seaworthy cluster members remove`";
        return Err(Status::new(Code::FailedPrecondition, message));
    }
    change(call, MemberChange::Remove { id }).await
}

pub(crate) async fn promote(
    call: &Call,
    request: MemberRequest,
) -> Result<MembersResponse, Status> {
    call.check_member_admin()?;
    let id = NodeId(request.id);
    change(call, MemberChange::Promote { id }).await
}

async fn change(call: &Call, change: MemberChange) -> Result<MembersResponse, Status> {
    change_members(call, change).await?;
    Ok(member_list(call))
}

async fn change_members(call: &Call, change: MemberChange) -> Result<(), Status> {
    let (kind, text) = match &change {
        MemberChange::Remove { id } => ("member.removed", format!("MemberRemove {id}")),
        MemberChange::Promote { id } => ("member.updated", format!("MemberPromote {id}")),
        MemberChange::Transfer { to } => ("leadership.transferred", format!("MoveLeader {to}")),
        other => ("member.updated", format!("{other:?}")),
    };
    // Before the change: it may remove this manager, and its caller may close the connection.
    audit(call, "request.received", &text).await;
    let changed = call.node.handle.change_members(change, call.timeout).await;
    if changed.is_ok() {
        audit(call, kind, &text).await;
    }
    changed.map_err(|error| match error.code {
        error::Code::NotFound => MEMBER_NOT_FOUND,
        _ => error.into(),
    })?;
    Ok(())
}

/// Writes to the audit log, unless auth is off. The manager's own log has the entry in any case.
async fn audit(call: &Call, kind: &str, text: &str) {
    let handle = &call.node.handle;
    if handle.auth_mode() == AuthMode::Off {
        return;
    }
    let (from, manager) = (call.client.address(), handle.status().id);
    let entry = AuditEntry {
        time_ms: call.node.clock.wall_ms(),
        kind: kind.to_owned(),
        user: call.user(),
        message: format!("from {from} at manager {manager}: etcd {text}"),
    };
    tracing::info!(kind, user = entry.user, request = entry.message, "audit");
    let entries = vec![entry];
    let command = state::ControlCommand::AuditRecord { entries };
    handle.command(&command, Some(AUDIT_WAIT_MAX)).await.ok();
}

pub(crate) async fn move_leader(
    call: &Call,
    request: MoveLeaderRequest,
) -> Result<HeaderResponse, Status> {
    call.check_admin()?;
    let to = NodeId(request.id);
    let status = call.node.handle.status();
    let is_voter = |member: &MemberStatus| member.member.id == to.0 && member.role != Role::Learner;
    if !status.members.iter().any(is_voter) {
        return Err(BAD_LEADER_TRANSFEREE);
    }
    change_members(call, MemberChange::Transfer { to }).await?;
    let header = call.current_header();
    Ok(HeaderResponse { header })
}

/// The size of the store. A built-in service sees only its own keys.
struct Space {
    bytes: u64,
    is_full: bool,
}

impl Space {
    fn of(call: &Call, status: &manager_api::Status) -> Space {
        let Some(tenant) = call.credential.tenant() else {
            return Space {
                bytes: status.store_bytes,
                is_full: status.read_only,
            };
        };
        let keys = status.namespace(tenant.prefix.as_bytes());
        Space {
            bytes: keys.map_or(0, |keys| keys.state.bytes),
            is_full: status.read_only || keys.is_some_and(|keys| keys.is_full()),
        }
    }
}

pub(crate) async fn status(call: &Call, _: AnyRequest) -> Result<StatusResponse, Status> {
    let status = call.node.handle.status();
    let mut errors = Vec::new();
    if status.leader.0 == 0 {
        errors.push(NO_LEADER.message.into_owned());
    }
    if status.condition != Condition::Running {
        errors.push(format!(
            "this manager is not running: {:?}",
            status.condition
        ));
    }
    let space = Space::of(call, &status);
    if space.is_full {
        errors.push("NOSPACE".to_owned());
    }
    let bytes = signed(space.bytes);
    Ok(StatusResponse {
        header: call.current_header(),
        version: VERSION.to_owned(),
        db_size: bytes,
        leader: status.leader.0,
        raft_index: status.commit_index.0,
        raft_term: status.term.0,
        raft_applied_index: status.applied_index.0,
        errors,
        db_size_in_use: bytes,
        is_learner: status.role == Role::Learner,
    })
}

pub(crate) async fn alarm(call: &Call, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    // As the status, this needs no role: `etcdctl endpoint health` asks for it.
    let status = call.node.handle.status();
    let no_space = AlarmMember {
        member_id: status.id.0,
        alarm: AlarmType::NoSpace as i32,
    };
    let alarms = Vec::from_iter(Space::of(call, &status).is_full.then_some(no_space));
    let is_get = request.action == AlarmAction::Get as i32;
    if request.action == AlarmAction::Activate as i32 || !is_get && status.read_only {
        let message =
            "etcdserver: alarms clear automatically once their cause is resolved: free disk space";
        return Err(Status::new(Code::FailedPrecondition, message));
    }
    Ok(AlarmResponse {
        header: call.current_header(),
        alarms,
    })
}

/// There is nothing to do: space is reused while the node works.
pub(crate) async fn defragment(call: &Call, _: AnyRequest) -> Result<HeaderResponse, Status> {
    if call.credential.tenant().is_none() {
        call.check_admin()?;
    }
    // etcd's answer has no header.
    Ok(HeaderResponse::default())
}

pub(crate) async fn hash(call: &Call, _: AnyRequest) -> Result<HashResponse, Status> {
    let hash = hash_kv(call, HashKvRequest { revision: 0 }).await?;
    Ok(HashResponse {
        compact_revision: 0,
        hash_revision: 0,
        ..hash
    })
}

/// A checksum of all keys at a revision. Equal on all managers, but not the one of etcd.
pub(crate) async fn hash_kv(call: &Call, request: HashKvRequest) -> Result<HashResponse, Status> {
    call.check_reader()?;
    let handle = &call.node.handle;
    let all = Bytes::from_static(&[0]);
    let mut query = Get {
        key: all.clone(),
        range_end: all,
        revision: u64::try_from(request.revision).unwrap_or(0),
        ..Get::default()
    };
    let (mut hash, mut header_revision) = (0, 0);
    loop {
        let (done, fresh) = handle
            .read_within(
                &call.memory,
                query.clone(),
                Consistency::Local,
                call.timeout,
            )
            .await?;
        if query.revision == 0 {
            query.revision = fresh.revision.0;
        }
        header_revision = fresh.revision.0.max(header_revision);
        for kv in &done.kvs {
            for part in [&kv.key, &kv.value] {
                hash = crc32c::crc32c_append(hash, &(part.len() as u64).to_le_bytes());
                hash = crc32c::crc32c_append(hash, part);
            }
            for number in [kv.create_revision, kv.mod_revision, kv.version, kv.lease] {
                hash = crc32c::crc32c_append(hash, &number.to_le_bytes());
            }
        }
        if !done.more {
            break;
        }
        let last = &done.kvs.last().ok_or(REQUEST_TOO_LARGE)?.key;
        query.key = Bytes::from([&last[..], &[0]].concat());
    }
    Ok(HashResponse {
        header: call.header(header_revision),
        hash,
        compact_revision: signed(handle.status().compacted_revision.0),
        hash_revision: signed(query.revision),
    })
}
