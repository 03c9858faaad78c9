//! Ports that a service may take only with the permission `host-commands`, or not at all.
//!
//! Workers listen on them for the service as soon as they are free. While a manager or `sshd` on
//! such a machine restarts, the service would get its port, and the credentials of its clients.

use crate::Api;
use base::error::{Code, Error};
use fleet::Fleet;
use service::Spec;
use service::builtin::Builtin;
use service::ports::{DNS_PORT, PROXY_PORT};
use service::spec::{PortMode, Protocol};
use state::ClusterState;
use std::collections::BTreeSet;

/// Only root may listen below this port.
const PRIVILEGED_END: u16 = 1_024;
/// The privileged ports of HTTP routes, which all services share.
const WEB: [u16; 2] = [80, 443];

/// The first port of `spec` that is privileged, or that a manager or worker uses.
pub(crate) fn find(spec: &Spec, cluster: &ClusterState, api: &Api) -> Option<u16> {
    let of_nodes = listeners(cluster, api);
    let of_nodes = of_nodes
        .iter()
        .map(|(address, _)| address)
        .chain(&api.options.listen);
    let of_nodes = Vec::from_iter(of_nodes.filter_map(|address| Some(split(address)?.1)));
    published(spec)
        .find(|port| (*port < PRIVILEGED_END && !WEB.contains(port)) || of_nodes.contains(port))
}

/// Refuses a port that a node has on the machine of a worker: that node could not start again.
pub(crate) fn check_free(spec: &Spec, api: &Api) -> Result<(), Error> {
    let cluster = api.handle.cluster();
    check_builtin(spec, &cluster, api)?;
    if let Some(port) = published(spec).find(|port| [DNS_PORT, PROXY_PORT].contains(port)) {
        let message = format!(
            "service {} cannot publish port {port}: workers use it for the names of services",
            spec.name
        );
        return Err(Error::new(Code::InvalidArgument, message).hint("publish another port"));
    }

    let workers = cluster.fleet.worker_details.values();
    let machines = Vec::from_iter(workers.filter_map(|details| Some(split(&details.address)?.0)));
    let ports = spec.ports.iter();
    let tcp = ports.filter(|port| port.protocol == Protocol::Tcp || port.mode == PortMode::Host);
    let routed = spec.routes.iter().flat_map(service::routes::Route::ports);
    let wanted = Vec::from_iter(tcp.map(|port| port.host).chain(routed));
    for (address, setting) in listeners(&cluster, api) {
        if let Some((host, port)) = split(&address)
            && wanted.contains(&port)
            && machines.contains(&host)
        {
            let name = &spec.name;
            let message = format!(
                "service {name} cannot publish port {port}: Seaworthy listens on {address}"
            );
            return Err(Error::new(Code::InvalidArgument, message).hint(format!(
                "publish another port (traffic between services needs no published port), or \
                 change {setting}"
            )));
        }
    }
    check_task_ports(spec, &cluster.fleet)
}

/// Refuses a port for a load balancer's health checks on which a node listens.
pub(crate) fn check_health_port(port: u16, api: &Api) -> Result<(), Error> {
    for (address, _) in listeners(&api.handle.cluster(), api) {
        if split(&address).is_some_and(|(_, used)| used == port) {
            let message = format!("the health port is in use: Seaworthy listens on {address}");
            return Err(Error::new(Code::InvalidArgument, message).hint("choose another port"));
        }
    }
    Ok(())
}

/// Refuses a built-in service whose port no manager has.
fn check_builtin(spec: &Spec, cluster: &ClusterState, api: &Api) -> Result<(), Error> {
    let protocol = match spec.builtin {
        Some(Builtin::Kafka) if cluster.streams.brokers.is_empty() => "kafka",
        Some(Builtin::Etcd) if crate::workers::etcd_ports(&api.handle).is_empty() => "etcd",
        _ => return Ok(()),
    };
    let message = format!(
        "service {} is built in, but no manager serves {protocol}",
        spec.name
    );
    Err(Error::new(Code::InvalidArgument, message).hint(format!(
        "set `listen.{protocol}` on the managers, and restart them"
    )))
}

/// Refuses a new published port that a worker has given to a task. Workers in turn give no
/// published port to a task. If both happen at once, the task keeps the port on its worker.
fn check_task_ports(spec: &Spec, fleet: &Fleet) -> Result<(), Error> {
    let mut added = BTreeSet::from_iter(published(spec));
    if let Some(service) = fleet.service(&spec.name) {
        for port in published(&service.current.spec) {
            added.remove(&port);
        }
    }
    if added.is_empty() {
        return Ok(());
    }
    for task in fleet
        .view
        .tasks
        .values()
        .filter(|task| !task.state.is_end())
    {
        if let Some(details) = fleet.task_details.get(&task.id)
    && let Some(port) = details.ports.iter().find(|port| added.contains(port))
    // A container in the machine's network reports its own ports, which the scheduler knows.
    && (details.container.is_some() || !(task.container_ports.contains(port) || task.ports.contains(port)))
        {
            let message = format!(
                "service {} cannot publish port {port}: a worker has assigned it to task {}",
                spec.name, task.id
            );
            return Err(Error::new(Code::InvalidArgument, message).hint("publish a port outside of the workers' --task-ports (by default 20000-29999), or replace that task first"));
        }
    }
    Ok(())
}

fn published(spec: &Spec) -> impl Iterator<Item = u16> {
    let routed = spec.routes.iter().flat_map(service::routes::Route::ports);
    spec.ports.iter().map(|port| port.host).chain(routed)
}

/// The addresses of all nodes, each with its setting.
fn listeners(cluster: &ClusterState, api: &Api) -> Vec<(String, &'static str)> {
    let status = api.handle.status();
    let managers = status.members.iter().flat_map(|listed| {
        [
            (&listed.member.http, "that manager's listen.http"),
            (&listed.member.peer, "that manager's listen.peer"),
            (&listed.member.etcd, "that manager's listen.etcd"),
        ]
    });
    let brokers = (cluster.streams.brokers.values())
        .flat_map(|broker| broker.details.listeners.values().chain([&broker.address]))
        .map(|address| (address, "that manager's listen.kafka"));
    let workers = cluster.fleet.worker_details.values();
    let workers = workers.map(|details| (&details.address, "that worker's --listen"));
    let all = managers.chain(brokers).chain(workers);
    all.map(|(address, setting)| (address.clone(), setting))
        .collect()
}

fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}
