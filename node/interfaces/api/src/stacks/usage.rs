//! What stacks hold of the cluster's limits and disks, and their quotas.

use crate::Api;
use crate::cluster::disks::has_new_kinds;
use crate::server::request::ApiRequest;
use api_types::conditions::{ConditionKind, HealthCondition};
use api_types::header::WriteHeader;
use api_types::params::STACK;
use api_types::stacks::{StackQuotasRequest, UsageResponse};
use base::error::Error;
use fleet::Command;
use manager_api::Status;
use service::restore::RestoreScope;
use service::share::{DiskUsage, Resource, Usage, format_bytes};
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use stream::topics::stack_of;

/// It also works for a stack that has only data left, or nothing but a quota.
pub(crate) async fn show(call: ApiRequest) -> Result<UsageResponse, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let stack = call.required(&STACK);
    let status = call.api.handle.status();

    let resources = Resource::OF_FLEET.into_iter().chain(Resource::OF_WORKERS);
    let holdings = resources.map(|resource| cluster.fleet.holdings(resource));
    let mut limits = Vec::from_iter(holdings.map(|all| all.usage(Some(&stack))));
    limits.push(cluster.partition_usage(&stack));

    let disk = Resource::ON_DISK.map(|resource| DiskUsage {
        resource,
        used: bytes_on_disk(&cluster, &status, &stack, resource),
        quota: cluster.fleet.quota(&stack, resource),
    });
    let topics = cluster.streams.topics.keys();
    let topics = topics.filter(|topic| stack_of(topic) == Some(&stack));
    let namespaces = status.namespaces.iter();
    let namespaces = namespaces.filter(|keys| keys.stack() == stack && keys.state.bytes > 0);

    let specs = cluster
        .fleet
        .view
        .services
        .values()
        .map(|it| &it.current.spec);
    let foreign =
        specs.filter(|spec| spec.stack.as_ref() != Some(&stack) && spec.builtin.is_none());
    let users = foreign.filter(|spec| cluster.fleet.uses_data(spec, &stack, &RestoreScope::Stack));
    Ok(UsageResponse {
        foreign_users: users.map(|spec| spec.name.clone()).collect(),
        limits,
        disk: disk.into(),
        topics: topics.cloned().collect(),
        key_prefixes: namespaces.map(|keys| keys.prefix.clone()).collect(),
        fresh,
    })
}

pub(crate) async fn set_quotas(
    call: ApiRequest,
    body: StackQuotasRequest,
) -> Result<WriteHeader, Error> {
    let stack = call.required(&STACK);
    let quotas = body.quotas;
    call.commit(Command::QuotaSet { stack, quotas }).await
}

/// The stacks that have used up a share, and those whose topics or keys are out of space.
pub(crate) fn conditions(api: &Api, cluster: &ClusterState) -> Vec<HealthCondition> {
    if !has_new_kinds(api) {
        return Vec::new();
    }
    let mut found = full_shares(cluster);
    let mut add = |stack: &str, what: String| {
        let message = format!("stack {stack} has used up its {what}");
        found.push(ConditionKind::StackOutOfSpace.of(stack, message));
    };

    let status = api.handle.status();
    for keys in status.namespaces.iter().filter(|keys| keys.is_full()) {
        let prefix = &keys.prefix;
        let bytes = format_bytes(keys.state.bytes);
        let what = format!("quota or disk space: the keys below {prefix} have {bytes}");
        add(keys.stack(), what);
    }

    let partitions = cluster.streams.partitions.values();
    let full = partitions.filter(|partition| cluster.streams.is_stack_full(partition));
    for stack in BTreeSet::from_iter(full.filter_map(|partition| stack_of(&partition.topic))) {
        let bytes = format_bytes(bytes_on_disk(cluster, &status, stack, Resource::TopicBytes));
        add(
            stack,
            format!("quota or disk space: its topics have {bytes}"),
        );
    }
    found
}

/// One for each stack that holds nine tenths of its share of a limit. Transfers end by themselves,
/// and the history makes room for new releases.
pub(super) fn full_shares(cluster: &ClusterState) -> Vec<HealthCondition> {
    let mut full = BTreeMap::<&str, Vec<String>>::new();
    let mut check = |stack, usage: Usage| {
        let resource = usage.resource;
        if usage.used > 0 && usage.used * 10 >= usage.share * 9 {
            let used = resource.describe(usage.used);
            let share = resource.format(usage.share);
            let phrase = format!("{used}, of a share of {share}: {}", resource.remedy());
            full.entry(stack).or_default().push(phrase);
        }
    };

    for resource in Resource::OF_FLEET {
        if !matches!(resource, Resource::Transfers | Resource::ReleaseHistory) {
            for (stack, usage) in cluster.fleet.holdings(resource).stacks() {
                check(stack, usage);
            }
        }
    }
    let topics = cluster.streams.topics.keys();
    for stack in BTreeSet::from_iter(topics.filter_map(|topic| stack_of(topic))) {
        check(stack, cluster.partition_usage(stack));
    }

    let conditions = full.into_iter().map(|(stack, phrases)| {
        let message = format!("stack {stack} has {}", phrases.join("; "));
        ConditionKind::ShareFull.of(stack, message)
    });
    conditions.collect()
}

/// On the machine that has most of it.
fn bytes_on_disk(cluster: &ClusterState, status: &Status, stack: &str, resource: Resource) -> u64 {
    let view = &cluster.fleet.view;
    match resource {
        Resource::KeyBytes => {
            let own = status
                .namespaces
                .iter()
                .filter(|keys| keys.stack() == stack);
            own.map(|keys| keys.state.bytes).sum()
        }
        Resource::TopicBytes => {
            let brokers = cluster.streams.brokers.values();
            let sizes = brokers.filter_map(|broker| broker.details.stack_bytes.get(stack));
            sizes.copied().max().unwrap_or(0)
        }
        _ => {
            let sizes = view.storage.values().map(|storage| {
                let users = crate::cluster::disks::volume_users(cluster, &storage.report);
                let own = users.iter().filter(|user| user.stack == stack);
                own.map(|user| user.bytes).fold(0, u64::saturating_add)
            });
            sizes.max().unwrap_or(0)
        }
    }
}
