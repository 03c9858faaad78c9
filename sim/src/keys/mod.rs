//! Clients of the key-value store.

pub mod etcd_clients;
pub mod key_history;

use crate::cluster::Cluster;
use crate::cluster::operator::{HOST, NoJournal};
use crate::oracle::checks::{self, CheckInput};
use crate::run::ending::{Attempt, Ending, Workload};
use crate::run::plan::Plan;
use crate::run::report::Report;
use crate::run::{client_endpoint_names, endpoints};
use crate::trace::Recorder;
use client::Client;
use futures::future::LocalBoxFuture;
use futures::future::join_all;
use madsim::runtime::Handle;
use madsim::task::JoinHandle;
use rt::TaskGroup;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use workloads::clients::{Driver, HistoryRecorder, SharedClock, watch_keys};
use workloads::history::{Entry, Event, Key};

pub(crate) struct Keys {
    cluster: Cluster,
    history: HistoryRecorder,
    clients: Vec<JoinHandle<()>>,
    watchers: Vec<JoinHandle<()>>,
    snapshot: Option<(Vec<Event>, BTreeMap<Key, Entry>)>,
}

impl Keys {
    pub(crate) fn start(cluster: &Cluster, done: &Arc<AtomicBool>) -> Self {
        let history = cluster.recorder.read(|recorded| recorded.clients.clone());
        let clients = start_clients(
            &cluster.plan,
            cluster.recorder.now(),
            cluster,
            &history,
            done,
        );
        let mut watchers = start_watchers(&cluster.plan, cluster, &history, done);
        watchers.push(madsim::task::spawn(key_history::poll_nodes(
            cluster.clone(),
        )));
        Keys {
            cluster: cluster.clone(),
            history,
            clients,
            watchers,
            snapshot: None,
        }
    }
}

impl Workload for Keys {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async { drop(join_all(self.clients.drain(..)).await) })
    }

    fn serves<'a>(&'a mut self, majority: &'a [String]) -> Attempt<'a> {
        Box::pin(async {
            Ok(commit(&self.cluster, majority)
                .await
                .then_some(())
                .ok_or("no write of keys")?)
        })
    }

    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async { Ok(()) })
    }

    fn snapshot(&mut self) -> Attempt<'_> {
        Box::pin(async {
            let cluster = &self.cluster;
            // Gives watchers time to receive the last events.
            madsim::time::sleep(Duration::from_millis(300)).await;
            let name = cluster.leader().ok_or("no leader at the end")?;
            let (log, _) = checks::final_state(cluster, &name).await?;
            let keys: BTreeSet<_> = log.iter().map(|event| event.key.clone()).collect();
            let finals = checks::read_final_values(cluster, &name, &keys).await?;
            // A write whose client has given up may still arrive between the two readings.
            if checks::final_state(cluster, &name).await?.0.len() != log.len() {
                return Err("keys still change".into());
            }
            self.snapshot = Some((log, finals));
            Ok(())
        })
    }

    fn judge(self: Box<Self>, _: &Ending<'_>, report: &mut Report) {
        self.watchers.iter().for_each(JoinHandle::abort);
        let Some((log, final_state)) = &self.snapshot else {
            return;
        };
        let statuses = self.cluster.statuses().into_iter();
        let compacted = statuses
            .map(|(_, status)| status.compacted_revision.0)
            .max();
        let evidence = CheckInput {
            client_history: &self.history.history(),
            log,
            final_state,
            compacted: compacted.unwrap_or_default(),
        };
        report
            .measures
            .extend(checks::check_history(&evidence, &self.cluster.recorder));
    }
}

/// Commits an entry that changes no key: the histories of clients know all of those.
async fn commit(cluster: &Cluster, core: &[String]) -> bool {
    let (env, tasks) = (cluster.world.env(HOST, NoJournal), TaskGroup::default());
    let endpoints = core.iter().map(|name| format!("{name}:8001")).collect();
    let client = Client::with_options(&env, &tasks, endpoints, cluster.access.client_options());
    let granted = client.grant_lease(3_600_000).await;
    tasks.stop().await;
    granted.is_ok()
}

/// Virtual time in nanoseconds, for the clients' history.
fn shared_clock(recorder: &Recorder) -> SharedClock {
    let recorder = recorder.clone();
    Arc::new(move || u64::try_from(recorder.now().as_nanos()).unwrap_or(u64::MAX))
}

/// Starts the clients, each on its own host; the fault phase begins at `start`.
fn start_clients(
    plan: &Plan,
    start: Duration,
    cluster: &Cluster,
    recorder: &HistoryRecorder,
    done: &Arc<AtomicBool>,
) -> Vec<madsim::task::JoinHandle<()>> {
    let executor = Handle::current();
    let http_clients = u64::from(plan.clients);
    (1..=http_clients + etcd_clients::count(plan))
        .map(|number| {
            let host = format!("c{number}");
            cluster.world.network.add_host(&host);
            let node = executor.create_node().name(&host).build();
            let (cluster, recorder, done) = (cluster.clone(), recorder.clone(), Arc::clone(done));
            let mut client_config = plan.client_config.clone();
            for (from, to) in &mut client_config.busy {
                (*from, *to) = (*from + start, *to + start);
            }
            node.spawn(async move {
                let env = cluster.world.env(&host, NoJournal);
                let clock = shared_clock(&cluster.recorder);
                let tasks = TaskGroup::default();
                let (names, of) = (client_endpoint_names(&cluster), cluster.clone());
                let all = endpoints(&names);
                let etcd =
                    (number > http_clients).then(|| etcd_clients::client(&env, &tasks, &names));
                let start_counts: workloads::clients::StartCounts =
                    Arc::new(move |place| of.start_count(&names[place]));
                let driver = Driver::new(
                    number,
                    &env,
                    &tasks,
                    all,
                    client_config,
                    clock,
                    start_counts,
                    recorder,
                );
                let until = || done.load(Ordering::Relaxed);
                match etcd {
                    Some(client) => driver.run_through_etcd(client, until).await,
                    None => {
                        let options = || cluster.access.client_options();
                        driver.run_with_credentials(options, until).await;
                    }
                }
                tasks.stop().await;
            })
        })
        .collect()
}

/// Starts the watchers, each on its own host.
fn start_watchers(
    plan: &Plan,
    cluster: &Cluster,
    recorder: &HistoryRecorder,
    done: &Arc<AtomicBool>,
) -> Vec<madsim::task::JoinHandle<()>> {
    let executor = Handle::current();
    (1..=plan.watchers)
        .map(|number| {
            // With workers, these names are taken.
            let host = match plan.workers {
                0 => format!("w{number}"),
                _ => format!("e{number}"),
            };
            cluster.world.network.add_host(&host);
            let node = executor.create_node().name(&host).build();
            let (cluster, recorder, _) = (cluster.clone(), recorder.clone(), Arc::clone(done));
            node.spawn(async move {
                let env = cluster.world.env(&host, NoJournal);
                let tasks = TaskGroup::default();
                let options = client::Options {
                    watch_silence: Duration::from_secs(5),
                    stream: host.clone(),
                    ..cluster.access.client_options()
                };
                let client = Client::with_options(
                    &env,
                    &tasks,
                    endpoints(&client_endpoint_names(&cluster)),
                    options,
                );
                watch_keys(client, host, recorder, env.clone(), || false).await;
            })
        })
        .chain(plan.etcd.then(|| {
            etcd_clients::start_watcher(cluster, client_endpoint_names(cluster), recorder.clone())
        }))
        .collect()
}
