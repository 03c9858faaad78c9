//! Backups and a standby site as operations of an ordinary run.
//!
//! Both copy the cluster while its workloads and faults go on, and have faults of their own. At the
//! ending, each becomes a cluster, as after a disaster. Every workload then audits that [`Copy`]
//! with its usual model: it must have what was promised, and nothing that never existed.

mod backups;
mod claims;
mod keys;
mod pruning;
mod restore;
pub(crate) mod schedule;
mod standby;
pub(crate) mod storage;

pub(crate) use claims::shared_objects;
pub(crate) use standby::change_catalog;

use crate::cluster::shell::{Printed, Shell};
use crate::cluster::{Cluster, operator, setup};
use crate::run::ending::{Workload, eventually};
use crate::run::endpoints;
use crate::run::plan::{Generated, Plan};
use crate::trace::Level;
use ::operator::backups::Repository;
use client::remote::Remote;
use fleet::secret::Secret;
use manager_api::Handle;
use rt::TaskGroup;
use scenarios::{Failure, failure};
use state::ClusterState;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use storage::MemoryStorage;

/// A cluster that was restored from backups, or a standby that has taken over.
#[derive(Clone)]
pub(crate) struct Copy {
    pub(crate) cluster: Cluster,
    /// It must have everything that was acknowledged before this time.
    pub(crate) complete_until: Duration,
    /// Whether a command has warned that it may have only a part of a Kafka transaction.
    pub(crate) splits_transactions: bool,
    /// The groups' offsets in the topic of transactions, if one cut has them and its records.
    pub(crate) transaction_offsets: Option<Vec<(String, i64)>>,
    /// The stable offsets of that topic in each cut at which a standby could have taken over.
    pub(crate) cuts: BTreeSet<[i64; 2]>,
    /// See [`remove_lost_topics`].
    pub(crate) removed_topics: BTreeSet<String>,
}

/// Opens the storage with the keys that the cluster has for it. None if they are needed and no
/// manager responds within `timeout`.
pub(crate) async fn open_with_keys(
    cluster: &Cluster,
    storage: &MemoryStorage,
    timeout: Duration,
) -> Option<Repository> {
    let env = cluster.world.env(operator::HOST, operator::NoJournal);
    let repository = Repository::new(storage.open(), String::new(), env.clone());
    let is_encrypted = backup::encryption::has_encrypted_objects(&storage.open()).await;
    if !is_encrypted.ok()? {
        return Some(repository);
    }

    let tasks = TaskGroup::default();
    let managers = endpoints(&cluster.manager_names());
    let remote = Remote::new(&env, &tasks, managers, cluster.access.client_options());
    let unlocking = Box::pin(repository.unlock_from_cluster(&remote));
    let unlocked = madsim::time::timeout(timeout, unlocking).await;
    tasks.stop().await;
    unlocked.ok()?.ok().map(|()| repository)
}

/// Sets up what the plan has of them, before the faults begin.
pub(crate) async fn start(
    source: &Cluster,
    done: &Arc<AtomicBool>,
) -> Result<Vec<Box<dyn Workload>>, Failure> {
    let mut started: Vec<Box<dyn Workload>> = Vec::new();
    if source.plan.generated.standby {
        started.push(Box::new(standby::Standby::start(source, done).await?));
    }
    if source.plan.generated.backups {
        started.push(Box::new(backups::Backups::start(source, done).await?));
    }
    Ok(started)
}

/// Starts another cluster with the settings of `source`. It has one manager, because its own
/// replication is not what is tested here.
async fn start_cluster(source: &Cluster, name: &str) -> Result<Cluster, Failure> {
    let plan = Plan {
        nodes: 1,
        workers: 0,
        machines: false,
        streams: true,
        two_versions: false,
        generated: Generated::default(),
        planted_bug: None,
        knobs: match name {
            standby::NAME => standby::knobs(source),
            _ => source.plan.knobs.clone(),
        },
        ..Plan::clone(&source.plan)
    };
    let cluster = source.start_copy(&plan, name);
    cluster.bucket.set(source.bucket.get());
    setup::form(&cluster).await?;
    Ok(cluster)
}

fn manager(cluster: &Cluster) -> String {
    cluster.manager_names().concat()
}

fn leader(cluster: &Cluster) -> Result<Handle, Failure> {
    Ok(cluster.leader_handle().ok_or("there is no leader")?)
}

/// Without the internal secrets, which a copy does not share with its source.
fn user_secrets(state: &ClusterState) -> impl Iterator<Item = (&String, &Secret)> {
    let secrets = state.fleet.secrets.iter();
    secrets.filter(|(name, _)| !cluster_types::is_internal_secret(name))
}

/// Removes each topic that has lost the quorum of a partition with a replaced manager, and returns
/// their names. Backups and standbys wait for such a partition, so an operator must give it up.
async fn remove_lost_topics(source: &Cluster) -> Result<BTreeSet<String>, Failure> {
    let leader = eventually(async || leader(source)).await?;
    let (members, state) = (leader.status().members, leader.cluster());
    let ids = BTreeSet::from_iter(members.iter().map(|member| member.member.id));

    let mut lost = BTreeSet::new();
    for (group, partition) in state.streams.partitions.iter() {
        if crate::streams::has_lost_quorum(source, *group, partition, |id| ids.contains(&id.0)) {
            lost.insert(partition.topic.clone());
        }
    }

    for name in &lost {
        let line = format!("topic rm {name}");
        eventually(async || match operator::run(source, &line).await {
            (code, _) if code == 0 || code == cli::Exit::NotFound.code() => Ok(()),
            (_, output) => Err(failure!("`{line}` fails: {output}")),
        })
        .await?;
        source
            .recorder
            .sometimes("a lost topic was removed before a copy");
    }
    Ok(lost)
}

/// Cuts a copy off from its source, which the disaster would have destroyed.
fn separate(source: &Cluster, copy: &Cluster) {
    let machines = source.all_names();
    let machines = Vec::from_iter(machines.iter().map(String::as_str));
    source
        .world
        .network
        .partition(&[&machines, &[&manager(copy)]]);
}

/// The copy of an idle cluster has exactly its services, secrets and topics.
async fn compare_objects(source: &Cluster, copy: &Cluster) -> Result<(), Failure> {
    let wanted = eventually(async || objects(source, source.plan.streams).await).await?;
    let found = eventually(async || objects(copy, source.plan.streams).await).await?;
    match (
        wanted.difference(&found).next(),
        found.difference(&wanted).next(),
    ) {
        (None, None) => Ok(()),
        (lacks, has) => Err(failure!(
            RestoreComplete,
            "{} lacks {lacks:?}, and has {has:?}",
            manager(copy)
        )),
    }
}

/// Describes each service, secret and, if wanted, topic by all that a copy must keep of it.
pub(crate) async fn objects(
    cluster: &Cluster,
    with_topics: bool,
) -> Result<BTreeSet<String>, Failure> {
    let leader = leader(cluster)?;
    let (state, mut objects) = (leader.cluster(), BTreeSet::new());
    for service in state
        .fleet
        .view
        .services
        .values()
        .filter(|service| !service.removing && service.current.spec.one_off.is_none())
    {
        objects.insert(format!(
            "service {}",
            serde_json::json!(*service.current.spec)
        ));
    }
    for (name, _) in user_secrets(&state) {
        let opened = leader.open_secret(&state, name).await;
        let opened = opened.map_err(|error| failure!(RestoreComplete, "secret {name}: {error}"))?;
        objects.insert(format!(
            "secret {name}: {:?}",
            opened.map(|(_, value)| value.escape_ascii().to_string())
        ));
    }
    for (name, topic) in &state.streams.topics {
        if with_topics && name != topics::OFFSETS {
            let (count, settings) = (topic.partitions.len(), &topic.settings);
            objects.insert(format!("topic {name}: {count} partitions, {settings:?}"));
        }
    }
    Ok(objects)
}

/// Runs a command, which is terminated when `stop` is ready. Any exit code but 0 is an error.
pub(crate) async fn run_until(
    source: &Cluster,
    shell: &Shell,
    line: &str,
    stop: impl Future<Output = ()>,
) -> Result<Printed, Failure> {
    // Simulated images have no layers to copy.
    let commands = ["backup create", "backup archive", "backup schedule set"];
    let plan = &source.plan;
    let has_images =
        plan.generated.services.is_some() || plan.generated.builtin || plan.freeze.is_some();
    let copies_images = has_images && commands.iter().any(|command| line.starts_with(command));
    let line = &[
        line,
        if copies_images {
            " --without-images"
        } else {
            ""
        },
    ]
    .concat();
    let recorder = &source.recorder;
    recorder.log(&shell.host, Level::Story, format!("$ seaworthy {line}"));
    let printed = Box::pin(shell.run_until(line, stop)).await;
    let Printed { exit, text, .. } = &printed;
    recorder.log(
        &shell.host,
        Level::Story,
        format!("exit {exit}: {}", text.trim()),
    );
    printed.into_success()
}

async fn run(source: &Cluster, shell: &Shell, line: &str) -> Result<Printed, Failure> {
    run_until(source, shell, line, std::future::pending()).await
}
