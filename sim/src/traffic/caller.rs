//! The callers of a scenario. They know only the names of the workers, and the port or the route of
//! their service. Their host is never cut off.

use super::balancer;
use super::bugs::TrafficBug;
use super::exchange::{Link, Order};
use super::http::Connection;
use super::lock;
use crate::cluster::Cluster;
use crate::env::task::{JoinHandle, spawn};
use crate::trace::Level;
use rt::{Clock, Net};
use scenarios::{Caller, Failure, Ingress, failure};
use service::Spec;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use workloads::calls::Call;
use workloads::stacks::{self, Destination};

pub(crate) const HOST: &str = "users";
/// Pause between a load balancer's health checks, and their timeout.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// Calls that take this long are logged.
const SLOW_CALL: Duration = Duration::from_millis(500);

/// All calls of a run, in the order in which they ended. A clone shares them.
#[derive(Clone, Default)]
pub struct CallLog(Arc<Mutex<Vec<Call>>>);

impl CallLog {
    pub fn all(&self) -> Vec<Call> {
        lock(&self.0).clone()
    }

    /// The latest calls, as far back as they all began after `from`.
    pub(crate) fn since(&self, from: Duration) -> Vec<Call> {
        let calls = lock(&self.0);
        let newest = calls.iter().rev().take_while(|call| call.began >= from);
        newest.cloned().collect()
    }

    pub(crate) fn add(&self, call: Call) {
        lock(&self.0).push(call);
    }
}

/// Starts all callers. They end after `done`, with their last call.
pub fn start_callers(cluster: &Cluster, done: &Arc<AtomicBool>) -> Vec<JoinHandle<()>> {
    let start = |client: Client| spawn(Arc::new(client).run(Arc::clone(done)));
    clients(cluster).into_iter().map(start).collect()
}

/// Whether each caller gets a response through each of its workers.
pub async fn check_reachable(cluster: &Cluster) -> Result<(), Failure> {
    super::floating_ip::check_settled(cluster)?;
    for client in clients(cluster) {
        for worker in &client.workers {
            let (result, service) = (client.try_once(worker, None).await, &client.caller.service);
            result.map_err(|why| {
                failure!(
                    Reachable,
                    "service_unreachable: {service} on {worker}: {why}"
                )
            })?;
        }
    }
    Ok(())
}

fn clients(cluster: &Cluster) -> Vec<Client> {
    let client = |caller: &Caller| {
        let client = Client::new(cluster, caller);
        if client.is_none() {
            let name = &caller.name;
            let wrong = format!("the caller '{name}' needs a service with a port or a route");
            cluster.recorder.fail(wrong);
        }
        client
    };
    let callers = cluster.plan.scenario.workload.callers.iter();
    callers.filter_map(client).collect()
}

pub(crate) struct Client {
    cluster: Cluster,
    caller: Caller,
    net: Net,
    clock: Clock,
    workers: Vec<String>,
    /// Those that have passed their last health check, if the caller is a load balancer.
    healthy: Mutex<Vec<String>>,
    order: Arc<Order>,
    /// Open connections without a request, by worker and number.
    idle: Mutex<BTreeMap<(String, usize), Connection>>,
}

impl Client {
    fn new(cluster: &Cluster, caller: &Caller) -> Option<Self> {
        let table = cluster.plan.scenario.service_table(&caller.service)?;
        Client::of(cluster, caller, table.clone().try_into().ok()?)
    }

    /// None if `spec` lacks the ingress of this caller.
    pub(crate) fn of(cluster: &Cluster, caller: &Caller, spec: Spec) -> Option<Self> {
        let (ingress, port, host, prefix) = match caller.through {
            Ingress::Port => (
                stacks::Ingress::Port,
                spec.ports.first()?.host,
                spec.name,
                String::new(),
            ),
            Ingress::Route => {
                let route = spec.routes.first()?;
                let host = route.host.replace('*', "any");
                (
                    stacks::Ingress::Route,
                    route.port(),
                    host,
                    route.path.clone(),
                )
            }
        };
        let method = if caller.post { "POST" } else { "GET" };
        Some(Client {
            cluster: cluster.clone(),
            caller: caller.clone(),
            net: Net::new(cluster.world.network.driver(HOST)),
            clock: Clock::new(cluster.world.clocks.start(HOST)),
            workers: if caller.floating_ip {
                vec![super::floating_ip::ADDRESS.to_owned()]
            } else if caller.workers.is_empty() {
                cluster.worker_names()
            } else {
                caller.workers.clone()
            },
            order: Arc::new(Order {
                to: Destination {
                    ingress,
                    host,
                    port,
                    prefix,
                    ..Destination::default()
                },
                method: TrafficBug::of(&cluster.plan).map_or(method, |bug| bug.method(method)),
                is_post: caller.post,
                needs_upstreams: caller.needs_upstreams,
                ..Order::default()
            }),
            idle: Mutex::default(),
            healthy: Mutex::default(),
        })
    }

    async fn run(self: Arc<Self>, done: Arc<AtomicBool>) {
        if self.caller.balancer {
            drop(spawn(Arc::clone(&self).check_health(Arc::clone(&done))));
        }
        let (mut calls, mut next) = (Vec::new(), self.clock.now());
        while !done.load(Ordering::Relaxed) {
            let turn = calls.len();
            calls.push(spawn(Arc::clone(&self).call(turn)));
            next = next.plus(Duration::from_secs(1) / self.per_second());
            self.clock.sleep_until(next).await;
        }
        for call in calls {
            call.await.ok();
        }
    }

    async fn check_health(self: Arc<Self>, done: Arc<AtomicBool>) {
        while !done.load(Ordering::Relaxed) {
            let mut healthy = Vec::new();
            for worker in &self.workers {
                let checking = balancer::is_serving(&self.net, worker);
                if let Ok(Ok(true)) = self.clock.timeout(CHECK_INTERVAL, checking).await {
                    healthy.push(worker.clone());
                }
            }
            *lock(&self.healthy) = healthy;
            self.clock.sleep(CHECK_INTERVAL).await;
        }
    }

    /// As cloud load balancers do, it uses all workers while none is healthy.
    fn worker_of(&self, turn: usize) -> String {
        let healthy = lock(&self.healthy);
        let workers = if healthy.is_empty() {
            &self.workers
        } else {
            &*healthy
        };
        workers[turn % workers.len()].clone()
    }

    fn per_second(&self) -> u32 {
        let state = self.cluster.traffic.state();
        let rate = state.rates.get(&self.caller.name).copied();
        rate.unwrap_or(self.caller.per_second)
    }

    /// Makes one call with all its tries, and records it.
    async fn call(self: Arc<Self>, turn: usize) {
        let (recorder, name) = (&self.cluster.recorder, &self.caller.name);
        let mut call = Call {
            service: name.clone(),
            began: recorder.now(),
            answered: None,
            first_try: false,
        };
        let kept = turn.checked_rem(self.caller.keep_alive as usize);
        for tried in 0..self.caller.tries as usize {
            let worker = &self.worker_of(turn + tried);
            // Another kept connection may lead to the same task, whose end is not known here yet.
            let kept = kept.filter(|_| tried == 0);
            let Err(why) = self.try_once(worker, kept).await else {
                (call.answered, call.first_try) = (Some(recorder.now()), tried == 0);
                break;
            };
            let text = format!(
                "a call of {name} from {:.3?} fails on {worker}: {why}",
                call.began
            );
            recorder.log(HOST, Level::Detail, text);
        }
        let took = recorder.now() - call.began;
        if call.answered.is_some() && took >= SLOW_CALL {
            let text = format!("a call of {name} from {:.3?} took {took:.3?}", call.began);
            recorder.log(HOST, Level::Detail, text);
        }
        self.cluster.calls.add(call);
    }

    /// Sends one request, on the `kept` connection with this number or on a new one.
    pub(crate) async fn try_once(&self, worker: &str, kept: Option<usize>) -> Result<(), String> {
        let timeout = Duration::from_millis(self.caller.timeout_ms);
        let ended = self.clock.timeout(timeout, self.send(worker, kept)).await;
        let status = ended.map_err(|elapsed| elapsed.to_string())?;
        let status = status.map_err(|error| error.to_string())?;
        match status {
            200 => return Ok(()),
            429 => self.cluster.recorder.sometimes("a limit refused a request"),
            _ => {}
        }
        Err(format!("status {status}"))
    }

    async fn send(&self, worker: &str, kept: Option<usize>) -> std::io::Result<u16> {
        let key = kept.map(|number| (worker.to_owned(), number));
        let mut idle = key.as_ref().and_then(|key| lock(&self.idle).remove(key));
        let connection = match idle.take_if(Connection::is_open) {
            Some(connection) => connection,
            None => {
                Connection::open(&self.net, &format!("{worker}:{}", self.order.to.port)).await?
            }
        };
        let (traffic, mut link) = (&self.cluster.traffic, Link::Http1(connection));
        let id = traffic.register(Arc::clone(&self.order));
        let response = traffic.exchange(&mut link, id).await?;
        let (status, key) = (response.status, key.filter(|_| !response.is_last));
        if let (Some(key), Link::Http1(connection)) = (key, link) {
            lock(&self.idle).insert(key, connection);
        }
        Ok(status)
    }
}
