//! Cluster routes: members, membership changes, snapshots, and aliases for older runbooks
//! (docs/reference/runbooks.md).

pub(crate) mod conditions;
pub(crate) mod crash_loops;
pub(crate) mod diagnostics;
pub(crate) mod disks;
mod exits;
mod fitness;
pub(crate) mod health;
pub(crate) mod join_check;
pub(crate) mod managers;
pub(crate) mod read_only;
pub(crate) mod repair;
pub(crate) mod slow_requests;
pub(crate) mod upgrade;
pub(crate) mod what_if;

use crate::access::handle_for;
use crate::keys::responses::cluster_answer;
use crate::server::request::{ApiRequest, invalid};
use api_types::cluster::{
    ClusterAnswer, Discovery, MemberAnswer, MemberRequest, RaftState, RunbookLeader, RunbookLeave,
    RunbookNode, RunbookNodes, SnapshotAnswer, Suffrage, TransferRequest,
};
use api_types::params::{LINEARIZABLE, LOSE_RECORDS, MEMBER};
use base::error::{Code, Error};
use base::types::{NodeId, Role};
use state::MemberChange;
use std::collections::BTreeSet;
use std::time::Duration;
use topics::{Command, Streams};

/// A manager that was not connected for this time is taken for lost.
const UNREACHABLE_MAX: Duration = Duration::from_secs(5);
/// Pause between looks at replicas that move.
const MOVE_CHECK_PAUSE: Duration = Duration::from_millis(100);
/// Pause between two attempts to demote a leader that transfers its leadership.
const TRANSFER_PAUSE: Duration = Duration::from_millis(100);

pub(crate) async fn show(call: ApiRequest) -> Result<ClusterAnswer, Error> {
    if call.flag(&LINEARIZABLE) {
        call.newest_cluster().await?;
    }
    Ok(cluster_answer(&call.api.handle.status()))
}

pub(crate) async fn discover(call: ApiRequest) -> Result<Discovery, Error> {
    let (cluster, _) = call.cluster().await?;
    let status = call.api.handle.status();
    let authority = cluster.access.usable_ca();
    let settled = authority.filter(|record| record.previous.is_none());
    Ok(Discovery {
        cluster_id: status.cluster_id,
        endpoints: manager_api::manager_addresses(&status),
        authority: settled.map(|record| record.root.fingerprint().to_string()),
    })
}

pub(crate) async fn add(call: ApiRequest, body: MemberRequest) -> Result<MemberAnswer, Error> {
    let MemberRequest { name, peer, http } = body;
    for (field, text) in [("name", &name), ("peer", &peer), ("http", &http)] {
        if text.is_empty() {
            return Err(invalid(format!("`{field}` is empty")));
        }
    }
    change(&call, MemberChange::Add { name, peer, http }).await
}

pub(crate) async fn remove(call: ApiRequest) -> Result<MemberAnswer, Error> {
    let (id, may_lose_records) = (member_id(&call)?, call.flag(&LOSE_RECORDS));
    remove_member(call, id, may_lose_records).await
}

pub(crate) async fn leave(call: ApiRequest, body: RunbookLeave) -> Result<MemberAnswer, Error> {
    remove_member(call, checked_id(body.broker_id)?, false).await
}

async fn remove_member(
    call: ApiRequest,
    id: NodeId,
    may_lose_records: bool,
) -> Result<MemberAnswer, Error> {
    if !may_lose_records {
        move_replicas_away(&call, id).await?;
    }
    let removed = change(&call, MemberChange::Remove { id }).await;
    if removed.as_ref().is_err_and(|error| !error.outcome_unknown) {
        // It stays, so it may have replicas again. If this fails, its next start does it.
        let stays = Command::BrokerLeave {
            node: id,
            is_leaving: false,
        };
        drop(handle_for(&call).command(&stays, None).await);
    }
    removed
}

/// Moves the replicas of topics away from a manager. A removed one no longer answers, so the last
/// replicas of a partition would be lost with it.
async fn move_replicas_away(call: &ApiRequest, id: NodeId) -> Result<(), Error> {
    let handle = handle_for(call);
    let deadline = handle.deadline(call.timeout());
    let mut cluster = call.newest_cluster().await?;
    if !cluster.streams.brokers.contains_key(&id) {
        return Ok(());
    }
    if handle.status().leader == id {
        // Before anything moves.
        let error = Error::new(Code::Conflict, format!("member {id} is the leader"));
        return Err(error.hint("transfer leadership first: seaworthy cluster transfer"));
    }
    let topics = |streams: &Streams, is_lost: bool| -> String {
        let status = handle.status();
        let is_gone = |node: NodeId| node == id || !status.is_connected(node);
        let concerned = streams.with_replica(id);
        let concerned = concerned.filter(|partition| !is_lost || !partition.survives(is_gone));
        let names: BTreeSet<&str> = concerned
            .map(|partition| partition.topic.as_str())
            .collect();
        names.into_iter().collect::<Vec<_>>().join(", ")
    };
    let mut unreachable_since = handle.clock().now();
    let mut is_leaving = false;
    loop {
        let now = handle.clock().now();
        let responds = handle.status().is_connected(id);
        if responds {
            unreachable_since = now;
        }
        let lost = topics(&cluster.streams, true);
        // No replica moves while the removal would be refused.
        if !is_leaving && (responds || lost.is_empty()) {
            let leave = Command::BrokerLeave {
                node: id,
                is_leaving: true,
            };
            handle.command(&leave, call.timeout()).await?;
            is_leaving = true;
        }
        cluster = handle.cluster();
        // A manager cancels its leaving when it starts, and then gets new partitions again.
        let broker = cluster.streams.brokers.get(&id);
        let stays = broker.is_some_and(|broker| !broker.is_leaving);
        let is_empty = cluster.streams.with_replica(id).next().is_none();
        if !stays && is_empty {
            return Ok(());
        }
        is_leaving &= !stays;
        let is_late = !is_leaving && now.plus(MOVE_CHECK_PAUSE) >= deadline;
        let is_lost = is_late || now.since(unreachable_since) >= UNREACHABLE_MAX;
        if !lost.is_empty() && is_lost {
            let message = format!(
                "manager {id} does not respond, and records of {lost} would be lost with it"
            );
            let hint = "start it again; `--lose-records` discards the records";
            return Err(Error::new(Code::Conflict, message).hint(hint));
        }
        if now.plus(MOVE_CHECK_PAUSE) >= deadline {
            break;
        }
        handle.clock().sleep(MOVE_CHECK_PAUSE).await;
    }
    let message = format!(
        "replicas of {} are still moving away from manager {id}",
        topics(&cluster.streams, false)
    );
    let error = Error::new(Code::Conflict, message)
        .hint("repeat the command; if nothing moves, `seaworthy broker ls` may show no other active broker");
    Err(Error {
        retryable: true,
        ..error
    })
}

pub(crate) async fn promote(call: ApiRequest) -> Result<MemberAnswer, Error> {
    let id = member_id(&call)?;
    change(&call, MemberChange::Promote { id }).await
}

pub(crate) async fn demote(call: ApiRequest) -> Result<MemberAnswer, Error> {
    let (id, handle) = (member_id(&call)?, &call.api.handle);
    let (clock, deadline) = (handle.clock(), handle.deadline(call.timeout()));
    // A new leader needs a moment to hear from all voters, so its first refusal is not final.
    let mut was_retryable = false;
    loop {
        let left = Some(deadline.since(clock.now()));
        let demoted = handle.change_members(MemberChange::Demote { id }, left);
        let error = match demoted.await {
            Ok(id) => return Ok(MemberAnswer { id }),
            Err(error) => error,
        };
        let may_pass = error.code == Code::Conflict && (error.retryable || was_retryable);
        // The next attempt needs time, too.
        if !may_pass || clock.now().plus(TRANSFER_PAUSE * 2) >= deadline {
            return Err(error);
        }
        was_retryable = error.retryable;
        clock.sleep(TRANSFER_PAUSE).await;
    }
}

pub(crate) async fn transfer(
    call: ApiRequest,
    body: TransferRequest,
) -> Result<MemberAnswer, Error> {
    change(&call, MemberChange::Transfer { to: body.to }).await
}

fn member_id(call: &ApiRequest) -> Result<NodeId, Error> {
    checked_id(call.required(&MEMBER))
}

fn checked_id(id: NodeId) -> Result<NodeId, Error> {
    match id {
        NodeId(0) => Err(invalid("member ids start at 1")),
        id => Ok(id),
    }
}

async fn change(call: &ApiRequest, change: MemberChange) -> Result<MemberAnswer, Error> {
    let timeout = call.timeout();
    let id = call.api.handle.change_members(change, timeout).await?;
    Ok(MemberAnswer { id })
}

/// Responds when the snapshot is durable.
pub(crate) async fn snapshot(call: ApiRequest) -> Result<SnapshotAnswer, Error> {
    let done = call.api.handle.snapshot().await?;
    Ok(SnapshotAnswer {
        message: format!(
            "snapshot of {} bytes at index {} is durable",
            done.bytes, done.index
        ),
        snapshot: done.file,
        index: done.index,
        term: done.term,
        revision: done.revision,
        bytes: done.bytes,
        checksum: done.checksum,
    })
}

pub(crate) async fn nodes(call: ApiRequest) -> Result<RunbookNodes, Error> {
    let status = call.api.handle.status();
    let nodes = status.members.iter().map(|member| RunbookNode {
        id: member.member.id,
        address: member.member.peer.clone(),
        suffrage: match member.role {
            Role::Learner => Suffrage::Nonvoter,
            Role::Leader | Role::Follower | Role::Candidate => Suffrage::Voter,
        },
    });
    let nodes = nodes.collect();
    Ok(RunbookNodes { nodes })
}

pub(crate) async fn leader(call: ApiRequest) -> Result<RunbookLeader, Error> {
    let status = call.api.handle.status();
    let http = status.leader_info().map(|leader| leader.http);
    Ok(RunbookLeader {
        leader: http.unwrap_or_default(),
        state: status.role,
    })
}

pub(crate) async fn raft_state(call: ApiRequest) -> Result<RaftState, Error> {
    let status = call.api.handle.status();
    Ok(RaftState {
        state: status.role,
        term: status.term,
        leader: status.leader,
        first_index: status.first_index,
        last_index: status.last_index,
        commit_index: status.commit_index,
        applied_index: status.applied_index,
        elections: status.elections,
        state_hash: status.state_hash,
    })
}
