//! Who uses the disk of each machine.
//!
//! A worker measures its own files. The managers know the rest: the replicas of volumes, and the
//! topics and keys of the manager on the same machine.

use crate::Api;
use crate::cluster::conditions::rough;
use api_types::conditions::{ConditionKind as Kind, HealthCondition};
use api_types::usage::{DiskAccount, DiskUse, DiskUseKind};
use base::feature_level::V0_3;
use base::types::NodeId;
use cluster_types::storage::StorageReport;
use service::share::format_bytes;
use state::ClusterState;
use std::collections::BTreeMap;

/// Health warns if stacks will run out of space within this time, seconds.
const FULL_SOON_S: u64 = 7 * 86_400;
/// The number of users that a condition names.
const NAMED_MAX: usize = 3;

/// Adds what the worker `name` does not measure to its `account`.
pub(crate) fn complete(api: &Api, cluster: &ClusterState, name: &str, account: &mut DiskAccount) {
    if account.size_bytes == 0 {
        return;
    }
    let users = &mut account.users;
    users.extend(replicas(cluster, name));
    users.extend(of_manager(api, cluster, name));

    let known = users.iter().map(|user| user.bytes);
    let known = known.fold(account.free_bytes, u64::saturating_add);
    let other_bytes = account.size_bytes.saturating_sub(known);
    users.push(of_stack("", DiskUseKind::Other, other_bytes));
    users.retain(|user| user.bytes > 0);
    users.sort_by_key(|user| std::cmp::Reverse(user.bytes));
}

/// The condition of a worker's disk. `reported` is the problem that the worker itself names.
pub(crate) fn problem(
    api: &Api,
    account: &DiskAccount,
    reported: Option<String>,
) -> Option<(Kind, String)> {
    let (kind, problem) = if let Some(problem) = reported {
        (Kind::WorkerDiskFull, problem)
    } else if !has_new_kinds(api) {
        return None;
    } else if account.is_tight {
        let spare = format_bytes(account.spare_bytes);
        let problem = format!("its disk has only {spare} left for stacks");
        (Kind::WorkerDiskLow, problem)
    } else {
        let left_s = account.full_in_s.filter(|left| *left < FULL_SOON_S)?;
        let problem = format!("stacks will have filled its disk in {}", rough(left_s));
        (Kind::WorkerDiskLow, problem)
    };

    let largest = account.users.iter().take(NAMED_MAX);
    let largest = largest.map(|user| format!("{} ({})", user.label(), format_bytes(user.bytes)));
    match Vec::from_iter(largest).join(", ") {
        users if users.is_empty() => Some((kind, problem)),
        users => Some((kind, format!("{problem}; used by {users}"))),
    }
}

/// Names the stacks whose volumes on the worker `name` cannot grow.
pub(crate) fn of_full_volumes(
    api: &Api,
    cluster: &ClusterState,
    name: &str,
    account: &DiskAccount,
) -> Vec<HealthCondition> {
    let full = account.full_volumes.iter().filter(|_| has_new_kinds(api));
    let volumes = full.filter_map(|volume| cluster.fleet.view.volumes.get(volume));
    let conditions = volumes.map(|volume| {
        let stack = volume.stack.as_deref();
        let volume = &volume.name;
        match stack {
            Some(stack) => Kind::StackOutOfSpace.of(
                stack,
                format!("stack {stack} has used up its disk space: volume {volume} is full"),
            ),
            None => Kind::WorkerDiskFull.of(
                name,
                format!("worker {name}: volume {volume} is full, for lack of disk space"),
            ),
        }
    });
    conditions.collect()
}

/// Version 0.2 cannot read a report with the kinds of conditions that were added since.
pub(crate) fn has_new_kinds(api: &Api) -> bool {
    api.handle.borrow_status().feature_level >= V0_3
}

fn replicas(cluster: &ClusterState, name: &str) -> Vec<DiskUse> {
    let view = &cluster.fleet.view;
    let worker = view.workers.values().find(|worker| worker.name == name);
    let storage = worker.and_then(|worker| view.storage.get(&worker.id));
    storage.map_or_else(Vec::new, |storage| volume_users(cluster, &storage.report))
}

/// The replicas in the report of one storage process.
pub(crate) fn volume_users(cluster: &ClusterState, report: &StorageReport) -> Vec<DiskUse> {
    let view = &cluster.fleet.view;
    let sets = view.replica_sets.values();
    let names = BTreeMap::from_iter(sets.map(|set| (set.group, &set.volume)));

    let users = report.replicas.iter().filter_map(|replica| {
        let volume = view.volumes.get(*names.get(&replica.group)?)?;
        Some(DiskUse {
            stack: volume.stack.clone().unwrap_or_default(),
            kind: DiskUseKind::Volume,
            name: volume.name.clone(),
            bytes: replica.allocated_bytes,
        })
    });
    users.collect()
}

fn of_manager(api: &Api, cluster: &ClusterState, name: &str) -> Vec<DiskUse> {
    let status = api.handle.status();
    let mut members = status.members.iter();
    let Some(manager) = members.find(|member| member.member.name == name) else {
        return Vec::new();
    };

    let mut key_bytes = BTreeMap::<&str, u64>::new();
    for namespace in status.namespaces.iter() {
        *key_bytes.entry(namespace.stack()).or_default() += namespace.state.bytes;
    }
    let keys = key_bytes.into_iter();
    let keys = keys.map(|(stack, bytes)| of_stack(stack, DiskUseKind::Keys, bytes));

    let broker = cluster.streams.brokers.get(&NodeId(manager.member.id));
    let topics = broker.iter().flat_map(|broker| &broker.details.stack_bytes);
    let topics = topics.map(|(stack, bytes)| of_stack(stack, DiskUseKind::Topics, *bytes));
    keys.chain(topics).collect()
}

fn of_stack(stack: &str, kind: DiskUseKind, bytes: u64) -> DiskUse {
    DiskUse {
        stack: stack.to_owned(),
        kind,
        name: String::new(),
        bytes,
    }
}
