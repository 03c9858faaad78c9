//! The key clients of a [script](super::script): those of [`workloads::keys`], with a mix in which
//! each write leaves a key of its own.
//!
//! The reference model needs the cluster's whole change log, and a disaster destroys its end. So
//! scripts judge by what these clients were told.

use super::script::Script;
use crate::cluster::Cluster;
use crate::cluster::operator::NoJournal;
use base::sync::lock;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use workloads::keys::clients::{Group, Target};
use workloads::keys::history::{HistoryRecorder, Insert};
use workloads::keys::{ClientConfig, Kind, Profile};

/// Some clients with the same endpoints.
pub(crate) struct Load {
    script: Script,
    /// Their hosts are `<name>1`, `<name>2`, ...
    name: String,
    profile: Profile,
    endpoints: Arc<Endpoints>,
    history: HistoryRecorder,
    /// None while they are stopped.
    group: Mutex<Option<Arc<Group>>>,
    /// How many writes [`Load::take_writes`] has returned.
    taken: Mutex<usize>,
}

/// What the clients of a [`Load`] do.
pub(crate) struct Mix {
    pub(crate) clients: u32,
    pub(crate) kinds: &'static [(Kind, u32)],
    /// Of one request, with its retries.
    pub(crate) timeout: Duration,
}

struct Endpoints {
    cluster: Cluster,
    managers: Vec<String>,
}

impl Load {
    /// The clients use only `managers`, and wait for [`Load::start`].
    pub(crate) fn new(
        script: &Script,
        name: &str,
        mix: &Mix,
        cluster: &Cluster,
        managers: &[String],
    ) -> Load {
        let config = ClientConfig {
            timeout: mix.timeout,
            ..cluster.plan.client_config.clone()
        };
        let history = HistoryRecorder::default();
        script.progress().histories.push(history.clone());

        Load {
            script: script.clone(),
            name: name.to_owned(),
            profile: Profile::inserting(&config, mix.clients, mix.kinds),
            endpoints: Arc::new(Endpoints {
                cluster: cluster.clone(),
                managers: managers.to_vec(),
            }),
            history,
            group: Mutex::default(),
            taken: Mutex::default(),
        }
    }

    /// Starts the clients, which must not be running.
    pub(crate) fn start(&self) {
        let Script {
            world, recorder, ..
        } = &self.script;
        // A stream of the same name would repeat the keys of an earlier start.
        let rng = world.stream(&format!("keys.{} {:?}", self.name, recorder.now()));
        let group = Group::new(
            self.profile.clone(),
            self.endpoints.clone(),
            self.history.clone(),
            Arc::new(recorder.clone()),
            rng,
        );

        for number in 1..=u64::from(self.profile.hosts) {
            let env = world.env(&format!("{}{number}", self.name), NoJournal);
            group.start_clients(number, env, number == 1);
        }
        assert!(lock(&self.group).replace(group).is_none());
    }

    /// Returns when the last request has ended.
    pub(crate) async fn stop(&self) {
        let group = lock(&self.group).take();
        if let Some(group) = group {
            group.stop().await;
            group.close();
        }
    }

    /// The writes that were acknowledged since the last [`Load::take_writes`], in that order.
    pub(crate) fn writes(&self) -> Vec<Insert> {
        let taken = *lock(&self.taken);
        self.history.lock().inserts().skip(taken).collect()
    }

    pub(crate) fn take_writes(&self) -> Vec<Insert> {
        let writes = self.writes();
        *lock(&self.taken) += writes.len();
        writes
    }

    /// When the first write was acknowledged that was sent after `moment`.
    pub(crate) fn first_after(&self, moment: Duration) -> Option<Duration> {
        self.acknowledged()
            .into_iter()
            .find_map(|(sent, acknowledged)| (sent >= moment).then_some(acknowledged))
    }

    /// The longest time without an acknowledged write between two moments.
    pub(crate) fn longest_pause(&self, from: Duration, to: Duration) -> Duration {
        let times = self.acknowledged().into_iter().map(|(_, at)| at);
        let within = times.filter(|at| (from..to).contains(at));
        let moments = Vec::from_iter([from].into_iter().chain(within).chain([to]));
        let pauses = moments.windows(2).map(|pair| pair[1] - pair[0]);
        pauses.max().unwrap_or_default()
    }

    /// When each write was sent and acknowledged.
    fn acknowledged(&self) -> Vec<(Duration, Duration)> {
        let history = self.history.lock();
        let spans = history.acknowledged.iter();
        spans
            .map(|(from, to)| (Duration::from_nanos(*from), Duration::from_nanos(*to)))
            .collect()
    }
}

impl Target for Endpoints {
    fn managers(&self) -> Vec<String> {
        self.managers.clone()
    }

    fn credentials(&self) -> client::Options {
        client::Options {
            follow_leader: self.managers == self.cluster.manager_names(),
            ..self.cluster.access.client_options()
        }
    }

    fn start_count(&self, manager: &str) -> u64 {
        self.cluster.start_count(manager)
    }
}
