//! What runs on a machine beside its worker, and uses the network: the proxy and the tasks. They
//! outlive the worker's process, but not a power loss.

use super::Traffic;
use super::bugs::TrafficBug;
use super::proxy_process::{Observer, ProxyProcess};
use super::task::Server;
use crate::cluster::Cluster;
use crate::env::net::Owner;
use crate::env::world::SimWorld;
use crate::trace::Recorder;
use madsim::runtime::NodeHandle;
use rt::{Clock, Env, Net, Spawner};
use std::sync::{Arc, Mutex};
use worker::ProxyHandle;
use worker_protocol::assignment::Assignment;
use workloads::behaviour::Behaviour;

pub struct Programs {
    host: String,
    world: SimWorld,
    recorder: Recorder,
    traffic: Traffic,
    /// The madsim node on which they run.
    node: Arc<NodeHandle>,
    bug: Option<TrafficBug>,
    proxy: Mutex<Option<ProxyProcess>>,
}

impl Programs {
    /// None if the run has no callers.
    pub fn of(cluster: &Cluster, host: &str, node: &Arc<NodeHandle>) -> Option<Self> {
        let plan = &cluster.plan;
        let has_callers = plan.trial.is_some() || !plan.scenario.workload.callers.is_empty();
        has_callers.then(|| Programs {
            host: host.to_owned(),
            world: cluster.world.clone(),
            recorder: cluster.recorder.clone(),
            traffic: cluster.traffic.clone(),
            node: Arc::clone(node),
            bug: TrafficBug::of(&cluster.plan),
            proxy: Mutex::default(),
        })
    }

    fn net(&self) -> Net {
        Net::new(self.world.network.driver_of(&self.host, Owner::Machine))
    }

    /// The proxy for a worker that starts with `env`: the running one, or a new one.
    pub fn proxy(&self, env: &Env) -> Arc<dyn ProxyHandle> {
        let mut proxy = super::lock(&self.proxy);
        proxy.take_if(|proxy| proxy.has_ended());
        let running = proxy.get_or_insert_with(|| {
            let env = Env {
                net: self.net(),
                spawner: Spawner::default(),
                ..env.clone()
            };
            let (traffic, host, recorder) = (
                self.traffic.clone(),
                self.host.clone(),
                self.recorder.clone(),
            );
            let observer: Observer =
                Arc::new(move |table| traffic.observe(&host, table, &recorder));
            ProxyProcess::start(&env, &self.host, &self.node, self.bug, observer)
        });
        Arc::new(running.clone())
    }

    /// Lets the process of a task answer requests, until it has `ended`.
    pub fn serve(
        &self,
        assignment: &Assignment,
        attempt: u32,
        behaviour: &Behaviour,
        ended: impl Future<Output = ()> + Send + 'static,
    ) {
        if assignment.container.is_some() {
            let spec = Arc::clone(&assignment.spec);
            self.traffic
                .state()
                .containers
                .insert(assignment.task, spec);
            return;
        }
        let stream = format!("requests.{}.{attempt}", assignment.task);
        let server = Server {
            traffic: self.traffic.clone(),
            recorder: self.recorder.clone(),
            net: self.net(),
            clock: Clock::new(self.world.clocks.start(&self.host)),
            rng: Mutex::new(self.world.stream(&stream)),
            assignment: assignment.clone(),
            attempt,
            behaviour: behaviour.clone(),
        };
        drop(self.node.spawn(async move {
            tokio::select! {
                biased; // A process that has ended sends nothing more.
                () = ended => {}
                () = server.run() => {}
            }
        }));
    }

    pub fn power_lost(&self) {
        if let Some(proxy) = &*super::lock(&self.proxy) {
            proxy.kill();
        }
    }
}
