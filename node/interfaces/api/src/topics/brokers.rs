//! Routes for brokers: their list, drains and rebalances.

use crate::server::request::ApiRequest;
use api_types::brokers::{
    BrokerInfo, BrokerState, BrokersAnswer, MAX_MOVES_DEFAULT, PartitionMove, RebalanceAnswer,
    RebalanceRequest,
};
use api_types::header::WriteHeader;
use api_types::params::MEMBER;
use base::error::{Code, Error};
use base::types::NodeId;
use manager_api::Status;
use topics::placement::Assignments;
use topics::{Command, Streams};

pub(crate) async fn list(call: ApiRequest) -> Result<BrokersAnswer, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let (streams, status) = (&cluster.streams, call.api.handle.status());
    let partitions = || streams.partitions.values();
    let brokers = streams.brokers.iter().map(|(&id, broker)| {
        let replicas = partitions().filter(|partition| partition.has_replica(id));
        let (replicas, leaders) = replicas.fold((0, 0), |(replicas, leaders), partition| {
            (replicas + 1, leaders + usize::from(partition.leader == id))
        });
        BrokerInfo {
            id,
            name: name_of(&status, id),
            address: broker.address.clone(),
            zone: broker.zone.clone(),
            state: match (broker.is_leaving, broker.is_drained, replicas) {
                (true, ..) => BrokerState::Leaving,
                (_, true, 0) => BrokerState::Drained,
                (_, true, _) => BrokerState::Draining,
                _ => BrokerState::Active,
            },
            replicas,
            leaders,
        }
    });
    Ok(BrokersAnswer {
        brokers: brokers.collect(),
        moving: partitions()
            .filter(|partition| partition.is_moving())
            .count(),
        unbalanced: plan(streams).len(),
        fresh,
    })
}

pub(crate) async fn drain(call: ApiRequest) -> Result<WriteHeader, Error> {
    let (node, is_drained) = (call.required(&MEMBER), true);
    call.commit(Command::BrokerDrain { node, is_drained }).await
}

pub(crate) async fn activate(call: ApiRequest) -> Result<WriteHeader, Error> {
    let (node, is_drained) = (call.required(&MEMBER), false);
    call.commit(Command::BrokerDrain { node, is_drained }).await
}

pub(crate) async fn show_rebalance(call: ApiRequest) -> Result<RebalanceAnswer, Error> {
    let (cluster, _) = call.cluster().await?;
    Ok(describe(
        &call,
        &cluster.streams,
        remaining(&cluster.streams),
    ))
}

/// Responds with what the rebalance has to do when the request arrives.
pub(crate) async fn rebalance(
    call: ApiRequest,
    body: RebalanceRequest,
) -> Result<RebalanceAnswer, Error> {
    let cluster = call.newest_cluster().await?;
    let streams = &cluster.streams;
    let plan = plan(streams);
    let is_new = streams.counters.rebalance.is_none();
    if is_new && !body.dry_run {
        check_targets(&call.api.handle.status(), streams, &plan)?;
    }
    let mut answer = describe(&call, streams, plan);
    if !body.dry_run && !answer.moves.is_empty() {
        let asked = body.max_moves.map(u32::from);
        let max_moves = asked.or(answer.max_moves).unwrap_or(MAX_MOVES_DEFAULT);
        call.commit(Command::BrokersRebalance { max_moves }).await?;
        (answer.in_progress, answer.max_moves) = (true, Some(max_moves));
    }
    Ok(answer)
}

pub(crate) async fn cancel_rebalance(call: ApiRequest) -> Result<WriteHeader, Error> {
    call.commit(Command::BrokersRebalanceCancel).await
}

/// Refuses moves to a broker that is down: they would wait for it.
fn check_targets(status: &Status, streams: &Streams, plan: &Assignments) -> Result<(), Error> {
    for (group, replicas) in plan {
        let partition = streams.partitions.get(group);
        let is_new =
            |node: &&NodeId| partition.is_some_and(|partition| !partition.replicas.contains(node));
        if let Some(node) = replicas
            .iter()
            .filter(is_new)
            .find(|node| !status.is_connected(**node))
        {
            let name = name_of(status, *node);
            let message = format!("broker {name} would get replicas, but does not respond");
            let hint = format!("start it, or leave it out: seaworthy broker drain {name}");
            return Err(Error::new(Code::Conflict, message).hint(hint));
        }
    }
    Ok(())
}

/// What the rebalance in progress has yet to do, or else what a new one would do.
fn plan(streams: &Streams) -> Assignments {
    match streams.counters.rebalance {
        Some(_) => remaining(streams),
        None => streams.plan_rebalance(),
    }
}

fn remaining(streams: &Streams) -> Assignments {
    let partitions = streams.partitions.iter();
    let planned = partitions.filter(|(_, partition)| !partition.planned.is_empty());
    let planned = planned.map(|(group, partition)| (*group, partition.planned.clone()));
    planned.collect()
}

fn describe(call: &ApiRequest, streams: &Streams, plan: Assignments) -> RebalanceAnswer {
    let status = call.api.handle.status();
    let names = |nodes: &[NodeId]| nodes.iter().map(|id| name_of(&status, *id)).collect();
    let moves = plan.iter().filter_map(|(group, replicas)| {
        let partition = streams.partitions.get(group)?;
        Some(PartitionMove {
            topic: partition.topic.clone(),
            partition: partition.number,
            from: names(&partition.current_replicas(|_| true)),
            to: names(replicas),
            started: partition.is_rebalancing(),
        })
    });
    let rebalance = streams.counters.rebalance;
    RebalanceAnswer {
        in_progress: rebalance.is_some(),
        max_moves: rebalance.map(|rebalance| rebalance.max_moves),
        completed: rebalance.map_or(0, |rebalance| {
            rebalance.partitions.saturating_sub(plan.len())
        }),
        moves: moves.collect(),
    }
}

/// The name of a manager; its id if it is no member any more.
fn name_of(status: &Status, id: NodeId) -> String {
    let member = status.member(id);
    member.map_or_else(|| id.to_string(), |member| member.member.name.clone())
}
