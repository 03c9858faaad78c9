//! Versions, brokers, topics, and coordinators.

use super::admin::CREATIONS_MAX;
use super::{distinct, names_of};
use crate::broker::{PartitionInfo, TopicInfo};
use crate::messages::NO_OPERATIONS;
use crate::messages::cluster::*;
use crate::request::{Header, versions};
use crate::server::Context;
use futures::StreamExt;
use identity::permissions::Kind;
use std::collections::BTreeSet;
use stream::ErrorCode;
use stream::topics::TopicId;

/// Type of the endpoints that clients use.
const BROKERS: i8 = 1;
/// Type of a coordinator for transactions.
const TRANSACTION: i8 = 1;
/// The same for share groups, which are not supported.
const SHARE: i8 = 2;

pub(crate) async fn api_versions(
    _: &Context,
    _: &Header,
    _: ApiVersionsRequest,
) -> ApiVersionsResponse {
    versions(0)
}

pub(crate) async fn metadata(
    context: &Context,
    header: &Header,
    request: MetadataRequest,
) -> MetadataResponse {
    context.broker.catch_up().await;
    // A topic that was found by its id may be deleted meanwhile.
    let has_ids = request
        .topics
        .iter()
        .flatten()
        .any(|topic| topic.topic_id != TopicId::NONE);
    let creates =
        request.allow_auto_topic_creation && !has_ids && context.broker.defaults().create_on_use;
    let mut failed = Vec::new();
    let names = request
        .topics
        .map(|topics| wanted_names(context, header, topics, &mut failed));
    // Version 0 has no null, and asks for all topics by none.
    let names = names.filter(|names| header.envelope.version > 0 || !names.is_empty());
    let mut topics = context.broker.topics(names.as_deref());
    topics.retain(|topic| sees(header, &topic.name));
    let found: BTreeSet<String> = topics.iter().map(|topic| topic.name.clone()).collect();
    let mut missing = names.unwrap_or_default();
    missing.retain(|name| !found.contains(name));
    let creating = futures::stream::iter(missing)
        .map(|name| async move { (create(context, header, &name, creates).await, name) });
    let mut results = creating.buffered(CREATIONS_MAX);
    while let Some((created, name)) = results.next().await {
        let Err(code) = created else {
            topics.extend(context.broker.topics(Some(std::slice::from_ref(&name))));
            continue;
        };
        failed.push(MetadataTopic {
            error_code: code.number(),
            name: Some(name),
            ..MetadataTopic::default()
        });
    }
    let cluster = cluster_for(context, header);
    let live: BTreeSet<i32> = cluster.brokers.iter().map(|broker| broker.id).collect();
    let fenced: BTreeSet<i32> = cluster.fenced.iter().map(|broker| broker.id).collect();
    for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        // The client cannot reach a leader that is down, or that lacks its listener.
        partition.leader.take_if(|id| !live.contains(id));
        partition.in_sync.retain(|id| !fenced.contains(id));
    }
    let topics = topics.iter().map(|info| topic(info, &live));
    let brokers = cluster.brokers.into_iter().map(|broker| MetadataBroker {
        node_id: broker.id,
        host: broker.host,
        port: i32::from(broker.port),
        rack: broker.rack,
    });
    MetadataResponse {
        brokers: brokers.collect(),
        cluster_id: Some(cluster.id),
        controller_id: cluster.controller,
        topics: topics.chain(failed).collect(),
        ..MetadataResponse::default()
    }
}

/// The brokers, with the addresses at which this client reaches them.
fn cluster_for(context: &Context, header: &Header) -> crate::broker::Cluster {
    let mut cluster = context.broker.cluster(header.session.listener.as_deref());
    if let Some(tenant) = header.session.tenant() {
        for broker in cluster.brokers.iter_mut().chain(&mut cluster.fenced) {
            (broker.host, broker.port) = (tenant.host(broker.id), 9092);
        }
    }
    cluster
}

/// Producers need the leaders of a topic, too.
fn sees(header: &Header, topic: &str) -> bool {
    header.caller.sees(Kind::Topic, topic) || header.caller.writes(topic)
}

/// The names of the topics in a request. Adds the ids that the caller does not see to `failed`.
fn wanted_names(
    context: &Context,
    header: &Header,
    topics: Vec<MetadataRequestTopic>,
    failed: &mut Vec<MetadataTopic>,
) -> Vec<String> {
    let mut known = names_of(context, topics.iter().map(|topic| topic.topic_id));
    known.retain(|_, name| sees(header, name));
    let mut names: Vec<String> = known.values().cloned().collect();
    for MetadataRequestTopic { topic_id, name } in topics {
        if topic_id == TopicId::NONE {
            names.push(name.unwrap_or_default());
        } else if !known.contains_key(&topic_id) {
            failed.push(MetadataTopic {
                error_code: ErrorCode::UnknownTopicId.number(),
                name: (header.envelope.version < 12).then(String::new),
                topic_id,
                ..MetadataTopic::default()
            });
        }
    }
    distinct(names, String::clone)
}

/// Creates a topic that the caller does not see. Without the permission to read it, the answer is
/// the same whether it exists or not.
async fn create(
    context: &Context,
    header: &Header,
    name: &str,
    is_wanted: bool,
) -> Result<(), ErrorCode> {
    if !header.caller.writes(name) {
        header.caller.may_read(Kind::Topic, name)?;
    }
    // A consumer may wait for a topic that it may not create.
    if !is_wanted || header.caller.may_operate(Kind::Topic, name).is_err() {
        return Err(ErrorCode::UnknownTopicOrPartition);
    }
    let confirmed = context.confirmed_caller(&header.session).await;
    confirmed.map_err(|_| ErrorCode::LeaderNotAvailable)?;
    let created = context
        .broker
        .create_on_demand(header.caller.user(), name)
        .await;
    created.map_err(|refusal| refusal.code)
}

fn topic(topic: &TopicInfo, live: &BTreeSet<i32>) -> MetadataTopic {
    let is_offline = |id: &i32| !live.contains(id);
    let partition = |(index, partition): (i32, &PartitionInfo)| MetadataPartition {
        error_code: match partition.leader {
            Some(_) => 0,
            None => ErrorCode::LeaderNotAvailable.number(),
        },
        partition_index: index,
        leader_id: partition.leader.unwrap_or(-1),
        leader_epoch: partition.leader_epoch,
        replica_nodes: partition.replicas.clone(),
        isr_nodes: partition.in_sync.clone(),
        offline_replicas: partition
            .replicas
            .iter()
            .copied()
            .filter(is_offline)
            .collect(),
    };
    MetadataTopic {
        error_code: 0,
        name: Some(topic.name.clone()),
        topic_id: topic.id,
        is_internal: false,
        partitions: (0..).zip(&topic.partitions).map(partition).collect(),
        topic_authorized_operations: NO_OPERATIONS,
    }
}

pub(crate) async fn describe(
    context: &Context,
    header: &Header,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    if request.endpoint_type != BROKERS {
        return DescribeClusterResponse {
            error_code: ErrorCode::MismatchedEndpointType.number(),
            error_message: Some("there are no controllers: connect to brokers".to_owned()),
            ..DescribeClusterResponse::default()
        };
    }
    let cluster = cluster_for(context, header);
    let mut brokers = Vec::from_iter(cluster.brokers.into_iter().map(|broker| (broker, false)));
    if request.include_fenced_brokers {
        brokers.extend(cluster.fenced.into_iter().map(|broker| (broker, true)));
    }
    let brokers = brokers
        .into_iter()
        .map(|(broker, is_fenced)| DescribedBroker {
            broker_id: broker.id,
            is_fenced,
            host: broker.host,
            port: i32::from(broker.port),
            rack: broker.rack,
        });
    DescribeClusterResponse {
        brokers: brokers.collect(),
        cluster_id: cluster.id,
        controller_id: cluster.controller,
        ..DescribeClusterResponse::default()
    }
}

pub(crate) async fn find_coordinator(
    context: &Context,
    header: &Header,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let check = |key: &str| match request.key_type {
        TRANSACTION => header.caller.may_operate(Kind::Transaction, key),
        SHARE => Err(ErrorCode::InvalidRequest),
        _ => header.caller.may_read(Kind::Group, key),
    };
    let keys = match header.envelope.version {
        4.. => &request.coordinator_keys[..],
        _ => std::slice::from_ref(&request.key),
    };
    let prepared = match request.key_type {
        TRANSACTION if keys.iter().any(|key| check(key).is_ok()) => {
            context.transactions.prepare().await
        }
        _ => Ok(()),
    };
    let cluster = cluster_for(context, header);
    let find = |key: String| {
        let found = check(&key)
            .and(prepared)
            .and_then(|()| match request.key_type {
                TRANSACTION => context.broker.offsets_leader(),
                _ => context.broker.coordinator(&key),
            });
        let broker = |id| cluster.brokers.iter().find(|broker| broker.id == id);
        let found = found.and_then(|id| broker(id).ok_or(ErrorCode::CoordinatorNotAvailable));
        match found {
            Ok(broker) => Coordinator {
                key,
                node_id: broker.id,
                host: broker.host.clone(),
                port: i32::from(broker.port),
                ..Coordinator::default()
            },
            Err(code) => Coordinator {
                key,
                node_id: -1,
                port: -1,
                error_code: code.number(),
                ..Coordinator::default()
            },
        }
    };
    if header.envelope.version >= 4 {
        return FindCoordinatorResponse {
            coordinators: distinct(request.coordinator_keys, String::clone)
                .into_iter()
                .map(find)
                .collect(),
            ..FindCoordinatorResponse::default()
        };
    }
    let found = find(request.key);
    FindCoordinatorResponse {
        error_code: found.error_code,
        node_id: found.node_id,
        host: found.host,
        port: found.port,
        ..FindCoordinatorResponse::default()
    }
}

/// A login is possible only at the beginning of a connection.
pub(crate) async fn sasl_handshake(
    _: &Context,
    _: &Header,
    _: SaslHandshakeRequest,
) -> SaslHandshakeResponse {
    SaslHandshakeResponse {
        error_code: ErrorCode::IllegalSaslState.number(),
        mechanisms: Vec::new(),
    }
}

pub(crate) async fn sasl_authenticate(
    _: &Context,
    _: &Header,
    _: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    SaslAuthenticateResponse {
        error_code: ErrorCode::IllegalSaslState.number(),
        error_message: Some("reconnect to authenticate".to_owned()),
        ..SaslAuthenticateResponse::default()
    }
}
