//! What runs on a machine beside its worker, and uses the network: the proxy and the tasks. They
//! outlive the worker's process, but not a power loss.

use super::bridge::Bridge;
use super::bugs::TrafficBug;
use super::proxy_process::ProxyProcess;
use super::task::{Program, Server};
use super::{Application, Pool, Traffic, lock};
use crate::availability;
use crate::cluster::Cluster;
use crate::env::task::spawn_on;
use crate::env::world::SimWorld;
use madsim::runtime::NodeHandle;
use rt::{Clock, Env, Net, Spawner};
use scenarios::{Failure, failure};
use std::sync::{Arc, Mutex};
use tokio::sync::Semaphore;
use worker::ProxyHandle;

pub struct Programs {
    host: String,
    world: SimWorld,
    traffic: Traffic,
    /// The madsim node on which they run.
    node: Arc<NodeHandle>,
    bug: Option<TrafficBug>,
    pub(super) bridge: Bridge,
    is_rehearsal: bool,
}

impl Programs {
    /// None if the run has no callers.
    pub fn of(cluster: &Cluster, host: &str, node: &Arc<NodeHandle>) -> Option<Self> {
        let plan = &cluster.plan;
        let has_callers = plan.trial.is_some()
            || plan.generated.builtin
            || plan.generated.hostile
            || plan.freeze.is_some()
            || plan.generated.services.is_some()
            || !plan.scenario.workload.callers.is_empty();
        has_callers.then(|| Programs {
            host: host.to_owned(),
            world: cluster.world.clone(),
            traffic: cluster.traffic.clone(),
            node: Arc::clone(node),
            is_rehearsal: plan.trial.is_some(),
            bug: TrafficBug::of(&cluster.plan),
            bridge: Bridge::new(
                host,
                cluster.world.network.clone(),
                cluster.recorder.clone(),
            ),
        })
    }

    /// The proxy for a worker that starts with `env`: the running one, or a new one.
    pub fn proxy(&self, env: &Env) -> Arc<dyn ProxyHandle> {
        self.traffic.state().worker_started = self.traffic.recorder.now();
        let mut proxy = lock(&self.bridge.proxy);
        proxy.take_if(|proxy| proxy.has_ended());
        let running = proxy.get_or_insert_with(|| {
            let env = Env {
                net: Net::new(self.bridge.clone()),
                spawner: Spawner::new(self.bridge.hang.clone()),
                ..env.clone()
            };
            ProxyProcess::start(
                &env,
                &self.host,
                &self.node,
                self.bug,
                self.traffic.clone(),
                self.world.network.clone(),
                &self.bridge,
            )
        });
        Arc::new(running.clone())
    }

    /// Lets the process of a task answer requests, until it has `ended`.
    pub(crate) fn serve(&self, program: Program, ended: impl Future<Output = ()> + Send + 'static) {
        let (own, process, mut state) =
            (&program.assignment, program.process, self.traffic.state());
        if own.container.is_some() {
            state.containers.insert(own.task, Arc::clone(&own.spec));
        }
        let stream = format!("requests.{}.{}", own.task, program.attempt);
        let is_application =
            self.is_rehearsal || own.spec.stack.as_deref() == Some(availability::STACK);
        let server = Arc::new(Server {
            traffic: self.traffic.clone(),
            bridge: self.bridge.clone(),
            clock: Clock::new(self.world.clocks.start(&self.host)),
            rng: Mutex::new(self.world.stream(&stream)),
            threads: Semaphore::new(program.behaviour.capacity.unwrap_or(u16::MAX).into()),
            pool: Pool::default(),
            application: is_application.then(|| {
                Arc::new(Application {
                    host: self.host.clone(),
                    assignment: own.clone(),
                    bridge: self.bridge.clone(),
                    traffic: self.traffic.clone(),
                    pools: Mutex::default(),
                    resets_pools: !self.is_rehearsal,
                })
            }),
            program,
        });
        state.servers.insert(process, Arc::clone(&server));
        drop(spawn_on(&self.node, async move {
            tokio::select! {
                biased; // A process that has ended sends nothing more.
                () = ended => {}
                () = server.run() => {}
            }
            server.traffic.state().servers.remove(&process);
        }));
    }

    /// Whether the proxy has released all connections, after their clients have closed them. One to
    /// a machine that has lost power may stay: only answered keepalive probes are simulated.
    pub(crate) fn check_idle(&self) -> Result<(), Failure> {
        let may_linger = {
            let state = self.traffic.state();
            state.proxy_ended.or(state.closing_ended).is_some()
        };
        for service in self
            .bridge
            .running_proxy()
            .iter()
            .flat_map(|proxy| proxy.counts())
        {
            let open: u64 = service.tasks.iter().map(|task| task.open).sum();
            if !may_linger && open + service.waiting > 0 {
                let (host, name) = (&self.host, service.name);
                return Err(failure!(
                    "connection_left_behind: {host} has {open} to {name}"
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn set_proxy_hung(&self, is_hung: bool) {
        if is_hung {
            self.bridge.hang.begin();
        } else {
            self.bridge.hang.end();
        }
    }

    pub fn power_lost(&self) {
        self.bridge.hang.end();
        if let Some(proxy) = &*lock(&self.bridge.proxy) {
            proxy.kill();
        }
    }
}
