//! Runs the clients of [`workloads::keys`] against a simulated cluster.

pub mod key_history;

use crate::cluster::operator::{HOST, NoJournal};
use crate::cluster::{Cluster, NodeKind};
use crate::env::task::{JoinHandle, spawn, spawn_on};
use crate::recovery::Copy;
use crate::run::client_endpoint_names;
use crate::run::ending::{Attempt, Ending, Workload};
use crate::run::report::Report;
use base::types::Consistency;
use futures::future::{LocalBoxFuture, join_all};
use manager_api::Handle;
use rand::RngExt;
use rt::{Env, TaskGroup};
use scenarios::{Failure, failure};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use workloads::keys::Profile;
use workloads::keys::check::{self, Snapshot, Succession};
use workloads::keys::clients::{ETCD_PORT, Group, Target};
use workloads::keys::history::{HistoryRecorder, Process};

/// How long clients continue on a copy, and on which share of the copies.
const VISIT: Duration = Duration::from_millis(400);
const VISITED_SHARE: f64 = 0.6;

pub(crate) struct Keys {
    cluster: Cluster,
    history: HistoryRecorder,
    groups: Vec<Arc<Group>>,
    polling: JoinHandle<()>,
    /// When the last request ended.
    stopped: Duration,
    snapshot: Option<Snapshot>,
    snapshot_at: Duration,
    /// The clients of the copy that is being audited.
    successor: Option<Box<Keys>>,
}

pub(crate) fn etcd_address(manager: &str) -> String {
    format!("{manager}:{ETCD_PORT}")
}

impl Keys {
    pub(crate) fn start(cluster: &Cluster) -> Self {
        let history = cluster.recorder.read(|recorded| recorded.clients.clone());
        let (mut groups, mut clients, mut watchers) = (Vec::new(), 1.., 1..);
        for profile in profiles(cluster) {
            let rng = cluster.world.stream(&format!("keys.group{}", groups.len()));
            let (target, reporter) = (
                Arc::new(cluster.clone()),
                Arc::new(cluster.recorder.clone()),
            );
            let group = Group::new(profile.clone(), target, history.clone(), reporter, rng);
            for (index, number) in (0..profile.hosts).zip(&mut clients) {
                let group = Arc::clone(&group);
                on_new_host(cluster, &format!("c{number}"), move |env| {
                    group.start_clients(number, env, index == 0)
                });
            }
            for (_, number) in (0..profile.watchers).zip(&mut watchers) {
                let group = Arc::clone(&group);
                on_new_host(cluster, &format!("watcher{number}"), move |env| {
                    group.start_watcher(number, env)
                });
            }
            groups.push(group);
        }
        Keys::new(cluster, history, groups)
    }

    fn new(cluster: &Cluster, history: HistoryRecorder, groups: Vec<Arc<Group>>) -> Self {
        Keys {
            cluster: cluster.clone(),
            history,
            groups,
            polling: spawn(key_history::poll_nodes(cluster.clone())),
            stopped: Duration::ZERO,
            snapshot: None,
            snapshot_at: Duration::ZERO,
            successor: None,
        }
    }

    /// Judges the state of a copy, and may start clients on it.
    fn take_over(&self, copy: &Copy, found: &Snapshot) -> Option<Keys> {
        let (cluster, source) = (&copy.cluster, self.history.lock());
        let succession = Succession {
            source: &source,
            found,
            complete_until: copy.complete_until,
        };
        let is_idle = self.snapshot_at <= copy.complete_until;
        let log = self.cluster.key_history.lock();
        let verdict = check::copy(&source, &log, found, copy.complete_until)
            .and_then(|()| succession.check(self.snapshot.as_ref().filter(|_| is_idle)));
        verdict.unwrap_or_else(|failure| cluster.recorder.fail(failure));
        let host = format!("{}-client", cluster.manager_names().concat());
        let mut rng = cluster.world.stream(&format!("keys.{host}"));
        if !cluster.plan.etcd || !rng.random_bool(VISITED_SHARE) {
            return None;
        }
        let history = HistoryRecorder::default();
        (*history.lock(), *cluster.key_history.lock()) = succession.begin(cluster.recorder.now());
        let profile = Profile::brief(&cluster.plan.client_config, &mut *rng);
        let (target, reporter) = (Arc::new(copy.clone()), Arc::new(cluster.recorder.clone()));
        let group = Group::new(profile, target, history.clone(), reporter, rng);
        group.inherit(&cluster.key_history.lock());
        let groups = vec![Arc::clone(&group)];
        on_new_host(cluster, &host, move |env| {
            group.start_watcher(1, env.clone());
            group.start_clients(1, env, true);
        });
        Some(Keys::new(cluster, history, groups))
    }

    /// Ends the clients and judges their history. Returns the measures.
    fn conclude(&self) -> BTreeMap<String, f64> {
        self.polling.abort();
        self.groups.iter().for_each(|group| group.close());
        let Some(snapshot) = &self.snapshot else {
            return BTreeMap::new();
        };
        let (recorder, log) = (&self.cluster.recorder, self.cluster.key_history.lock());
        let results = check::check(&self.history.lock(), &log, snapshot);
        for failure in results.failures {
            recorder.fail(failure);
        }
        for probe in results.probes {
            recorder.sometimes(probe);
        }
        results.measures
    }
}

fn leader(cluster: &Cluster) -> Result<Handle, Failure> {
    Ok(cluster.leader_handle().ok_or("no leader at the end")?)
}

async fn leases(cluster: &Cluster) -> Result<Vec<i64>, Failure> {
    let leases = leader(cluster)?.leases(None).await;
    let leases = leases.map_err(|error| failure!("reading the leases: {error}"))?;
    Ok(leases.iter().map(|lease| lease.id.0 as i64).collect())
}

/// Commits an entry that changes no key.
async fn check_writable(cluster: &Cluster) -> Result<(), Failure> {
    let tasks = TaskGroup::default();
    let client = cluster.client(HOST, &tasks, cluster.access.client_options());
    let granted = client.grant_lease(3_600_000).await;
    tasks.stop().await;
    granted
        .map(drop)
        .map_err(|error| failure!("no write of keys: {error}"))
}

async fn read_copy(copy: &Cluster) -> Result<Snapshot, Failure> {
    let read = key_history::read_all(&leader(copy)?, Consistency::Linearizable).await;
    let mut found = read.map_err(|error| failure!("reading the copied keys: {error}"))?;
    found.leases = leases(copy).await?;
    let mut attached = found.kvs.iter().map(|kv| kv.lease);
    if let Some(id) = attached.find(|id| *id != 0 && !found.leases.contains(id)) {
        return Err(failure!(Leases, "the copy keeps keys of ended lease {id}"));
    }
    Ok(found)
}

impl Workload for Keys {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            join_all(self.groups.iter().map(|group| group.stop())).await;
            self.stopped = self.cluster.recorder.now();
        })
    }

    /// Leases whose time is over have expired, and open watches have all their events.
    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async {
            let (cluster, leases) = (&self.cluster, leases(&self.cluster).await?);
            key_history::read_nodes(cluster).await;
            let (history, log) = (self.history.lock(), cluster.key_history.lock());
            if let Some(id) = check::overdue_lease(&history, &leases, self.stopped) {
                return Err(failure!(Leases, "lease {id} does not expire"));
            }
            // A client needs seconds to notice that its manager has lost power.
            let is_running = |(name, starts): &Process| {
                *starts > 0 && Target::start_count(cluster, name) == *starts
            };
            history
                .watches
                .iter()
                .filter(|watch| !watch.sources.is_empty() && watch.sources.iter().all(is_running))
                .try_for_each(|watch| check::missing_event(watch, &log))
        })
    }

    fn snapshot(&mut self) -> Attempt<'_> {
        Box::pin(async {
            let before = leases(&self.cluster).await?;
            let read =
                key_history::read_all(&leader(&self.cluster)?, Consistency::Linearizable).await;
            let mut snapshot = read.map_err(|error| failure!("reading the keys: {error}"))?;
            snapshot.leases = [before, leases(&self.cluster).await?].concat();
            key_history::read_nodes(&self.cluster).await;
            if self.cluster.key_history.lock().last() < snapshot.revision {
                return Err("no manager returns the latest changes of keys".into());
            }
            self.snapshot = Some(snapshot);
            self.snapshot_at = self.cluster.recorder.now();
            Ok(())
        })
    }

    fn audit<'a>(&'a mut self, copy: &'a Copy) -> Attempt<'a> {
        Box::pin(async {
            if self.successor.is_none() {
                let found = read_copy(&copy.cluster).await?;
                key_history::read_nodes(&self.cluster).await;
                let Some(mut successor) = self.take_over(copy, &found) else {
                    return Ok(());
                };
                madsim::time::sleep(VISIT).await;
                successor.stop().await;
                self.successor = Some(Box::new(successor));
            }
            if let Some(successor) = &mut self.successor {
                successor.settle().await?;
                check_writable(&copy.cluster).await?;
                successor.snapshot().await?;
                successor.conclude();
                self.cluster
                    .recorder
                    .sometimes("key clients continued on a copy");
            }
            self.successor = None;
            Ok(())
        })
    }

    fn judge(self: Box<Self>, _: &Ending<'_>, report: &mut Report) {
        report.measures.extend(self.conclude());
    }
}

impl Target for Copy {
    fn managers(&self) -> Vec<String> {
        self.cluster.manager_names()
    }

    fn credentials(&self) -> client::Options {
        self.cluster.access.client_options()
    }

    fn start_count(&self, manager: &str) -> u64 {
        self.cluster.start_count(manager)
    }
}

impl Target for Cluster {
    fn managers(&self) -> Vec<String> {
        client_endpoint_names(self)
    }

    fn credentials(&self) -> client::Options {
        self.access.client_options()
    }

    fn start_count(&self, manager: &str) -> u64 {
        Cluster::start_count(self, &NodeKind::Manager.on(manager))
    }
}

/// The clients that the scenario describes, and those that the seed adds.
fn profiles(cluster: &Cluster) -> Vec<Profile> {
    let (plan, start) = (&cluster.plan, cluster.recorder.now());
    let mut config = plan.client_config.clone();
    for (from, to) in &mut config.busy {
        (*from, *to) = (*from + start, *to + start);
    }
    let mut profiles = vec![Profile::measured(&config, plan.clients, plan.watchers)];
    if let Some(scale) = plan.generated.keys {
        let scale = plan.scenario.workload.generated.scales.then_some(scale);
        let mut swarm = Profile::swarm(
            &config,
            scale,
            &mut cluster.world.rngs().stream("keys.swarm"),
        );
        swarm.has_roles &= plan.auth;
        profiles.push(swarm);
    } else if plan.etcd {
        profiles.push(Profile::etcd(&config, plan.clients.div_ceil(3)));
    }
    profiles
}

fn on_new_host(cluster: &Cluster, host: &str, start: impl FnOnce(Env) + Send + 'static) {
    let env = cluster.world.env(host, NoJournal);
    let node = madsim::runtime::Handle::current()
        .create_node()
        .name(host)
        .build();
    spawn_on(&node, async move { start(env) });
}
