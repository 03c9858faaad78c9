//! What the cluster must look like between two operations on its machines.

use crate::cluster::Cluster;
use crate::cluster::operator::{self, HOST, NoJournal};
use crate::run::endpoints;
use crate::streams::has_lost_quorum;
use crate::workers::newest;
use api_types::Call;
use api_types::operations::ListNodes;
use base::config::TokenText;
use base::error::Code;
use base::types::{NodeId, Role};
use client::{Client, Options};
use rt::TaskGroup;
use scenarios::{Failure, failure};
use std::collections::BTreeSet;
use workloads::streams::history::RESIZED;

pub(super) struct Model {
    pub(super) machines: BTreeSet<String>,
    /// The cluster chooses which machines these are.
    pub(super) manager_count: usize,
    /// The API keys of former managers, with their machines.
    pub(super) revoked_keys: Vec<(String, String)>,
    pub(super) has_lost_disks: bool,
}

impl Model {
    /// Whether the right processes run, and the control group and all partitions have their full
    /// number of voters. Unless the run `is_idle`, clients keep changing the replicas of one topic.
    pub(super) fn check_restored(&self, cluster: &Cluster, is_idle: bool) -> Result<(), Failure> {
        let (workers, wanted) = (cluster.worker_names(), &self.machines);
        if !workers.iter().eq(wanted) {
            return Err(failure!(
                Machines,
                "machines_differ: {workers:?} run, not {wanted:?}"
            ));
        }
        let voters = self.check_managers(cluster)?;
        let state = newest(cluster);
        if state.events.values().any(|it| it.kind == "offsets.lost") {
            return Err(failure!(GroupOffsets, "the committed offsets were lost"));
        }
        for (group, partition) in state.streams.partitions.iter() {
            let topic = state.streams.topics.get(&partition.topic);
            let factor = topic.map_or(3, |topic| partition.wanted.unwrap_or(topic.replicas));
            let is_resized = partition.topic == RESIZED;
            let is_rightly_lost = self.has_lost_disks
                && (factor == 1 || is_resized)
                && has_lost_quorum(cluster, *group, partition, |id| voters.contains(&id));
            let is_complete = partition.voters.len() >= voters.len().min(factor as usize)
                && partition.voters.iter().all(|id| voters.contains(id));
            if !(is_complete || is_rightly_lost || is_resized && !is_idle) {
                return Err(failure!(Copies, "replicas_not_restored: {partition:?}"));
            }
        }
        Ok(())
    }

    /// Returns the ids of the managers.
    fn check_managers(&self, cluster: &Cluster) -> Result<Vec<NodeId>, Failure> {
        let (names, statuses) = (cluster.manager_names(), cluster.statuses());
        let ids = Vec::from_iter(statuses.iter().map(|(_, status)| status.id));
        let all_vote = statuses.iter().all(|(_, status)| {
            let mut members = status.members.iter();
            members.len() == ids.len()
                && members.all(|it| it.role != Role::Learner && ids.contains(&NodeId(it.member.id)))
        });
        if names.len() != self.manager_count || ids.len() != names.len() || !all_vote {
            let found = crate::oracle::checks::describe_disagreement(cluster);
            let count = self.manager_count;
            return Err(failure!(
                Machines,
                "managers_not_restored: not {count} voters: {found}"
            ));
        }
        let has_key = |name: &str| cluster.hosts.with(name, |host| host.api_key.is_some());
        match names.iter().find(|name| !has_key(name)) {
            Some(name) => Err(failure!(
                Machines,
                "managers_not_restored: {name} has no API key"
            )),
            None => Ok(ids),
        }
    }

    /// Whether `node ls` lists exactly the running processes, and old API keys are refused.
    pub(super) async fn check_responses(&self, cluster: &Cluster) -> Result<(), Failure> {
        check_list(cluster).await?;
        for (name, key) in &self.revoked_keys {
            let (env, tasks) = (cluster.world.env(HOST, NoJournal), TaskGroup::default());
            let options = Options {
                api_key: Some(TokenText(key.clone())),
                ..cluster.access.client_options()
            };
            let managers = endpoints(&cluster.manager_names());
            let client = Client::with_options(&env, &tasks, managers, options);
            let result = client.call(Call::<ListNodes>::new()).await.map(drop);
            tasks.stop().await;
            if !matches!(&result, Err(error) if error.code == Code::Forbidden) {
                return Err(failure!(
                    Machines,
                    "key_not_revoked: that of {name} gets {result:?}"
                ));
            }
            let probe = "the API key of a former manager was refused";
            cluster.recorder.sometimes(probe);
        }
        Ok(())
    }
}

async fn check_list(cluster: &Cluster) -> Result<(), Failure> {
    let row = |name: &String, status: &str, port: u16| {
        format!("{name} {status} {}:{port}", cluster.address_of(name))
    };
    let (_, output) = operator::run(cluster, "node ls --output json").await;
    let (leader, workers) = (cluster.leader(), cluster.worker_names());
    let mut expected = Vec::from_iter(workers.iter().map(|name| row(name, "ready", 8201)));
    for name in &cluster.manager_names() {
        let leads = leader.as_ref() == Some(name);
        expected.push(row(name, if leads { "leader" } else { "follower" }, 8001));
    }
    let json: serde_json::Value = serde_json::from_str(&output).unwrap_or_default();
    let nodes = json["nodes"].as_array();
    let nodes = nodes.ok_or_else(|| failure!("`node ls` prints {output}"))?;
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    let mut found = Vec::new();
    for node in nodes {
        let worker = node.get("worker").and(Some(node));
        for role in worker.into_iter().chain(node.get("manager")) {
            found.push(
                [&node["name"], &role["status"], &role["address"]]
                    .map(text)
                    .join(" "),
            );
        }
    }
    found.sort();
    expected.sort();
    if found != expected {
        return Err(failure!(
            Machines,
            "node_list_differs: {found:?}, not {expected:?}"
        ));
    }
    for node in nodes.iter().filter(|node| node["worker"].is_object()) {
        let (key, value) = machine::MANAGER_LABEL;
        let (name, label) = (&node["name"], &node["worker"]["labels"][key]);
        if (label.as_str() == Some(value)) != node["manager"].is_object() {
            return Err(failure!(
                Machines,
                "node_list_differs: {name} has the role {label}"
            ));
        }
    }
    Ok(())
}
