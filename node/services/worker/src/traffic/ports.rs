//! Chooses the ports of the worker that lead to its tasks, and the addresses of containers.
//!
//! A task keeps its ports for its whole life, so that a restart changes nothing for the proxies. If
//! another program takes one of them meanwhile, the task fails, and its replacement gets others.

use crate::core::Worker;
use crate::executor::Executor;
use crate::network::{Network, Networking};
use crate::process::temporary_error;
use crate::task::types::{ExecutorError, Listening};
use crate::traffic::Catalog;
use base::sync::lock;
use base::types::TaskId;
use rt::Net;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;
use worker_protocol::assignment::{Assignment, ContainerAddress};

/// Ports that are tried for a task, one after the other.
const TRIES_MAX: usize = 1_000;

/// Distance between the ports of one task. A prime.
const PORT_STRIDE: usize = 1_013;

/// The ports that a worker gives to its tasks.
#[derive(Clone)]
pub(crate) struct TaskPorts {
    net: Net,
    executor: Arc<dyn Executor>,
    networking: Networking,
    /// Address on which a port is tried.
    host: String,
    range: RangeInclusive<u16>,
    /// Ports of other programs.
    reserved: Vec<u16>,
    /// Has the published ports. One may look free because the proxy is not listening yet.
    catalog: watch::Receiver<Catalog>,
    taken: Arc<Mutex<BTreeMap<u16, TaskId>>>,
}

impl TaskPorts {
    pub(crate) fn new(
        net: Net,
        executor: Arc<dyn Executor>,
        host: String,
        range: RangeInclusive<u16>,
    ) -> Self {
        TaskPorts {
            net,
            networking: executor.networking(),
            executor,
            host,
            range,
            reserved: Vec::new(),
            catalog: watch::channel(Catalog::default()).1,
            taken: Arc::default(),
        }
    }

    pub(crate) fn without(self, reserved: Vec<u16>, catalog: watch::Receiver<Catalog>) -> Self {
        TaskPorts {
            reserved,
            catalog,
            ..self
        }
    }

    /// Records the ports and addresses of tasks from an earlier run of the worker.
    pub(crate) async fn resume(&self, worker: &Worker) {
        let mut containers = Vec::new();
        for task in worker.tasks().filter(|task| !task.state.is_end()) {
            let assignment = task.assignment();
            let ports = assignment.ports.iter();
            lock(&self.taken).extend(ports.map(|port| (*port, assignment.task)));
            if assignment.container.is_some() || assignment.spec.cluster_dns {
                let attempt = task.handle().map(|_| task.attempts());
                containers.push((Arc::new(assignment.clone()), attempt));
            }
        }
        if let Some(network) = self.networking.own() {
            network.resume(containers).await;
        }
    }

    /// Why containers cannot be reached, one sentence each.
    pub(crate) fn problems(&self) -> Vec<String> {
        Vec::from_iter(match &self.networking {
            Networking::Own(network) => network.problem(),
            Networking::Host(_) => None,
            Networking::Refused(why) => Some(why.clone()),
        })
    }

    /// Why the containers of this worker are cut off.
    pub(crate) fn network_problem(&self) -> Option<String> {
        self.networking.own()?.problem()
    }

    /// The task does not run again.
    pub(crate) fn release(&self, task: TaskId) {
        lock(&self.taken).retain(|_, by| *by != task);
        if let Some(network) = self.networking.own() {
            network.release(task);
        }
    }

    /// Releases containers that have ended, and that managers keep as history.
    pub(crate) fn release_ended(&self, worker: &Worker) {
        for task in worker.tasks().filter(|task| task.state.is_end()) {
            if task.assignment().spec.image.is_some() {
                self.release(task.assignment().task);
            }
        }
    }

    /// See [`Assignment::ports`].
    pub(crate) async fn choose(&self, assignment: &Assignment) -> Result<Listening, ExecutorError> {
        let (task, spec) = (assignment.task, &assignment.spec);
        self.release(task);
        let mut own = spec.host_ports();
        if spec.container.host_network
            || (spec.image.is_some() && matches!(self.networking, Networking::Host(_)))
        {
            own.extend(spec.port_targets());
        }
        if let Some(port) = own.iter().find(|port| self.reserved.contains(port)) {
            return Err(temporary_error(format!(
                "port {port} is reserved on this worker"
            )));
        }
        match (&spec.image, &self.networking) {
            (None, _) => {
                let mut ports = Vec::new();
                for _ in 0..spec.port_targets().len() + spec.upstreams.len() {
                    ports.push(self.choose_one(assignment, None).await?);
                }
                Ok(Listening {
                    ports,
                    container: None,
                })
            }
            (Some(_), Networking::Refused(why)) => Err(temporary_error(why.clone())),
            (Some(_), Networking::Host(why)) if spec.container.internal => {
                Err(temporary_error(format!(
                    "an internal network cannot be closed here, because containers share the network of this worker: {why}"
                )))
            }
            (Some(_), _) if spec.container.host_network => {
                self.take_targets(assignment, "the service requests it")
                    .await
            }
            (Some(_), Networking::Host(why)) => self.take_targets(assignment, why).await,
            (Some(_), Networking::Own(network)) => {
                let address = network.allocate(task).await.map_err(temporary_error)?;
                Ok(Listening {
                    ports: vec![self.choose_one(assignment, Some(&**network)).await?],
                    container: Some(ContainerAddress { address }),
                })
            }
        }
    }

    /// A container in the network of its worker listens on the targets themselves.
    async fn take_targets(
        &self,
        assignment: &Assignment,
        why: &str,
    ) -> Result<Listening, ExecutorError> {
        let (task, ports) = (assignment.task, assignment.spec.port_targets());
        for &port in &ports {
            let owner = *lock(&self.taken).entry(port).or_insert(task);
            let obstacle = if owner != task {
                format!("task {owner} has it")
            } else if (assignment.spec.published_ports())
                .chain(assignment.spec.published_udp_ports())
                .any(|both| both == (port, port))
            {
                continue; // The proxy gives this port up.
            } else if let Err(error) = self.try_port(port).await {
                error.to_string()
            } else {
                continue;
            };
            self.release(task);
            return Err(temporary_error(format!(
                "port {port} is not free ({obstacle}), and containers share the network of this worker: {why}"
            )));
        }
        Ok(Listening {
            ports,
            container: None,
        })
    }

    /// Listens only for a moment: the task itself will listen.
    async fn try_port(&self, port: u16) -> std::io::Result<()> {
        self.net
            .listen(&format!("{}:{port}", self.host))
            .await
            .map(drop)
    }

    /// The first free port, beginning at one that depends on the task: several workers may share a
    /// machine.
    async fn choose_one(
        &self,
        assignment: &Assignment,
        network: Option<&dyn Network>,
    ) -> Result<u16, ExecutorError> {
        let (task, spec) = (assignment.task, &assignment.spec);
        let mut published = BTreeSet::from_iter(self.catalog.borrow().published_ports());
        // The assignment may arrive before the catalog has its service.
        published.extend(spec.ports.iter().map(|port| port.host));
        published.extend(spec.routes.iter().flat_map(|route| route.ports()));
        let (first, last) = (*self.range.start(), *self.range.end());
        let count = usize::from(last.saturating_sub(first)) + 1;
        // Further ports of a task begin elsewhere: the next ones are those of the next tasks.
        let own = lock(&self.taken).values().filter(|by| **by == task).count();
        let start = (task.0 as usize + own * PORT_STRIDE) % count;
        let order = (0..count).map(|step| first + ((start + step) % count) as u16);
        for port in order
            .filter(|port| !published.contains(port))
            .take(TRIES_MAX)
        {
            if lock(&self.taken).contains_key(&port) || self.reserved.contains(&port) {
                continue;
            }
            lock(&self.taken).insert(port, task);
            let is_free = match network {
                Some(network) => network.reserve_port(task, port),
                None => !self.executor.is_udp_port_taken(port) && self.try_port(port).await.is_ok(),
            };
            if is_free {
                return Ok(port);
            }
            lock(&self.taken).remove(&port);
        }
        Err(temporary_error(format!(
            "no port from {first} to {last} is free for this task: give its worker more with --task-ports"
        )))
    }
}

/// For the executors of real machines.
#[expect(clippy::disallowed_types, reason = "`rt` has no UDP")]
pub(crate) fn is_udp_port_taken(port: u16) -> bool {
    let bound = std::net::UdpSocket::bind((std::net::Ipv4Addr::UNSPECIFIED, port));
    bound.is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse)
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]
mod tests {
    use super::*;
    use crate::tests::assignment;
    use rt::real;
    use service::Spec;
    use service::spec::Port;

    #[tokio::test]
    #[expect(clippy::disallowed_types, reason = "`rt` has no UDP")]
    async fn a_port_that_is_taken_for_udp_is_not_free() {
        let env = real::env("test").unwrap();
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let used = socket.local_addr().unwrap().port();
        let executor =
            crate::process::ProcessExecutor::new(&env, "/none".into(), &Default::default());
        let host = "127.0.0.1".to_owned();
        let ports = TaskPorts::new(env.net.clone(), Arc::new(executor), host, used..=used);
        let task = assignment(1, Spec::new("web", &["web"]));
        assert!(ports.choose_one(&task, None).await.is_err());
    }

    #[tokio::test]
    async fn task_gets_no_published_port() {
        let env = real::env("test").unwrap();
        let executor =
            crate::process::ProcessExecutor::new(&env, "/none".into(), &Default::default());
        let mut catalog = Catalog::default();
        let other = catalog
            .services
            .entry(base::types::ServiceId(2))
            .or_default();
        other.ports = (20_000..22_000).map(|port| (port, 80)).collect();
        let host = "127.0.0.1".to_owned();
        let ports = TaskPorts::new(
            env.net.clone(),
            Arc::new(executor),
            host,
            crate::config::TASK_PORTS,
        );
        let ports = ports.without(Vec::new(), watch::channel(catalog).1);
        let mut spec = Spec::new("web", &["web"]);
        spec.ports.push(Port {
            host: 22_000,
            target: 80,
            ..Port::default()
        });
        assert!(ports.choose(&assignment(1, spec)).await.unwrap().ports[0] > 22_000);
    }

    #[tokio::test]
    async fn tasks_get_different_free_ports() {
        let env = real::env("test").unwrap();
        let host = "127.0.0.1";
        let listener = env.net.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_address();
        let used: u16 = address.rsplit(':').next().unwrap().parse().unwrap();
        let range = used..=used.saturating_add(9);
        let executor =
            crate::process::ProcessExecutor::new(&env, "/none".into(), &Default::default());
        let ports = TaskPorts::new(env.net.clone(), Arc::new(executor), host.to_owned(), range);
        let mut spec = Spec::new("web", &["web"]);
        let port = |host, target| Port {
            host,
            target,
            ..Port::default()
        };
        spec.ports = vec![port(8080, 80), port(8081, 80), port(8443, 443)];
        let first = ports.choose(&assignment(1, spec.clone())).await.unwrap();
        let second = ports.choose(&assignment(2, spec.clone())).await.unwrap();
        let mut all: Vec<u16> = [first.ports, second.ports].concat();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 4, "{all:?}");
        assert!(!all.contains(&used), "{all:?}");
        drop(listener);
        spec.image = Some("web:1".to_owned());

        // Containers without their own network cannot share a port.
        spec.ports = vec![port(80, 80)];
        let (third, fourth) = (assignment(3, spec.clone()), assignment(4, spec));
        assert_eq!(ports.choose(&third).await.unwrap().ports, [80]);
        let refusal = ports.choose(&fourth).await.unwrap_err().message;
        assert!(
            refusal.contains("(task 3 has it), and containers share"),
            "{refusal}"
        );
        ports.release(third.task);
        assert!(ports.choose(&fourth).await.is_ok());
    }

    #[tokio::test]
    async fn an_internal_container_is_refused_on_the_network_of_the_worker() {
        let env = real::env("test").unwrap();
        let executor =
            crate::process::ProcessExecutor::new(&env, "/none".into(), &Default::default());
        let host = "127.0.0.1".to_owned();
        let ports = TaskPorts::new(env.net.clone(), Arc::new(executor), host, 1..=1);
        let mut spec = Spec::new("db", &["db"]);
        (spec.image, spec.container.internal) = (Some("db:1".to_owned()), true);
        let refusal = ports.choose(&assignment(1, spec)).await.unwrap_err();
        assert!(refusal.message.contains("cannot be closed"), "{refusal:?}");
    }
}
