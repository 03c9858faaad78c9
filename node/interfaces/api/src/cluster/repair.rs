//! Routes of `cluster partitions`, `cluster verify` and `cluster repair`. A manager answers only
//! about itself; the command line compares the answers.

use crate::server::request::ApiRequest;
use api_types::header::WriteHeader;
use api_types::repair::{
    LinksAnswer, MemberLink, RepairAnswer, RepairRequest, ReplicaAnswer, ReplicaRequest,
    ReplicaState, StateHash, VerifyAnswer, VerifyPartition, VerifyRequest, WorkerLink,
};
use base::error::{Code, Error};
use base::types::{Index, NodeId, Role, WorkerId};
use futures::future::join_all;
use kafka::verify::RecordsDigest;
use manager_api::Status;
use std::collections::BTreeMap;

pub(crate) async fn links(call: ApiRequest) -> Result<LinksAnswer, Error> {
    let handle = &call.api.handle;
    let (status, cluster) = (handle.status(), handle.cluster());
    let workers: Vec<WorkerId> = cluster.fleet.view.workers.keys().copied().collect();
    let ids: Vec<NodeId> = (status.members.iter())
        .map(|member| NodeId(member.member.id))
        .collect();
    let probes = join_all(ids.iter().map(|id| handle.probe(*id, &workers))).await;
    let mut last_calls: BTreeMap<WorkerId, (u64, NodeId)> = BTreeMap::new();
    for (id, probe) in ids.iter().zip(&probes) {
        for (worker, ago_ms) in probe.iter().flatten() {
            let known = last_calls.entry(*worker).or_insert((*ago_ms, *id));
            *known = (*known).min((*ago_ms, *id));
        }
    }
    let members = status.members.iter().zip(probes);
    let members = members.map(|(member, probe)| MemberLink {
        id: NodeId(member.member.id),
        name: member.member.name.clone(),
        http: member.member.http.clone(),
        is_voter: member.role != Role::Learner,
        error: (probe.err()).map(|error| member.refusal.clone().unwrap_or(error.message)),
    });
    let workers = cluster
        .fleet
        .view
        .workers
        .iter()
        .map(|(id, worker)| WorkerLink {
            name: worker.name.clone(),
            manager: last_calls.get(id).map(|last| last.1),
            silent_ms: last_calls.get(id).map(|last| last.0),
        });
    Ok(LinksAnswer {
        cluster_id: status.cluster_id,
        id: status.id,
        role: status.role,
        term: status.term,
        applied_index: status.applied_index,
        members: members.collect(),
        workers: workers.collect(),
    })
}

pub(crate) async fn verify(call: ApiRequest, body: VerifyRequest) -> Result<VerifyAnswer, Error> {
    let handle = &call.api.handle;
    // The hashes cover everything that was acknowledged before the request.
    let cluster = call.newest_cluster().await?;
    let damage = if body.scan {
        handle.scan_store().await?
    } else {
        None
    };
    let hashes = handle.state_hashes().await?.into_iter();
    let partitions = cluster
        .streams
        .partitions
        .iter()
        .filter(|_| body.partitions);
    let partitions = partitions.map(|(group, partition)| VerifyPartition {
        topic: partition.topic.clone(),
        partition: partition.number,
        group: group.0,
        voters: partition.voters.clone(),
    });
    let status = handle.status();
    Ok(VerifyAnswer {
        cluster_id: status.cluster_id,
        id: status.id,
        hashes: hashes.map(|(index, hash)| hex(index.0, hash)).collect(),
        damage,
        partitions: partitions.collect(),
    })
}

pub(crate) async fn verify_replica(
    call: ApiRequest,
    body: ReplicaRequest,
) -> Result<ReplicaAnswer, Error> {
    let Some(broker) = call.api.streams.clone() else {
        return Ok(ReplicaAnswer { replica: None });
    };
    let found = broker.digest_replica(body.group, body.start_offset..body.end_offset);
    let replica = found.await.map(|found| {
        let (records_hash, next_offset, damage) = match found.records {
            RecordsDigest::Read { sum, next } => (Some(format!("{sum:016x}")), next, None),
            RecordsDigest::Gone => (None, body.start_offset, None),
            RecordsDigest::Damaged(why) => (None, body.start_offset, Some(why)),
        };
        let hashes = found.hashes.into_iter();
        ReplicaState {
            hashes: hashes.map(|(index, hash)| hex(index, hash)).collect(),
            start_offset: found.offsets.start,
            end_offset: found.offsets.end,
            records_hash,
            next_offset,
            damage,
        }
    });
    Ok(ReplicaAnswer { replica })
}

fn hex(index: u64, hash: u64) -> StateHash {
    StateHash {
        index: Index(index),
        hash: format!("{hash:016x}"),
    }
}

pub(crate) async fn show(call: ApiRequest) -> Result<RepairAnswer, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let state = (*cluster.repair).clone();
    Ok(RepairAnswer { state, fresh })
}

pub(crate) async fn set(call: ApiRequest, body: RepairRequest) -> Result<WriteHeader, Error> {
    let (handle, settings) = (&call.api.handle, body.settings);
    // A spare may have been demoted a moment ago.
    call.newest_cluster().await?;
    let status = handle.status();
    for spare in settings.iter().flat_map(|settings| &settings.spares) {
        check_spare(&status, *spare)?;
    }
    call.commit(state::ControlCommand::RepairSet { settings })
        .await
}

fn check_spare(status: &Status, id: NodeId) -> Result<(), Error> {
    let Some(member) = status.member(id) else {
        let error = Error::new(Code::NotFound, format!("there is no member {id}"));
        return Err(error.hint("run `seaworthy cluster members`"));
    };
    let name = &member.member.name;
    let problem = match member.role {
        Role::Learner if member.member.token == 0 && member.member.replaces == 0 => return Ok(()),
        Role::Learner => "is about to become a voter",
        _ => "is a voter",
    };
    let message = format!("manager {name} {problem}, so it cannot be a spare");
    let hint = format!("when it is a voter, run: seaworthy cluster members demote {name}");
    Err(Error::new(Code::Conflict, message).hint(hint))
}
