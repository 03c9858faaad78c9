//! Ports that a service may take only with the right `host-commands`.
//!
//! Workers listen on them for the service as soon as they are free. While a manager or `sshd` on
//! such a machine restarts, the service would get its port, and the credentials of its clients.

use crate::Api;
use service::Spec;
use state::ClusterState;

/// Only root may listen below this port.
const PRIVILEGED_END: u16 = 1_024;
/// The privileged ports of HTTP routes, which all services share.
const WEB: [u16; 2] = [80, 443];

/// The first port of `spec` that is privileged, or that a manager or worker uses.
pub(crate) fn find(spec: &Spec, cluster: &ClusterState, api: &Api) -> Option<u16> {
    let status = api.handle.status();
    let members = status.members.iter().map(|member| &member.member);
    let managers = members.flat_map(|member| [&member.http, &member.peer, &member.etcd]);
    let brokers = cluster.streams.brokers.values();
    let brokers =
        brokers.flat_map(|broker| broker.details.listeners.values().chain([&broker.address]));
    let workers = cluster
        .fleet
        .worker_details
        .values()
        .map(|details| &details.address);
    let of_nodes: Vec<u16> = (managers.chain(brokers).chain(workers))
        .chain(&api.options.listen)
        .filter_map(|address| address.rsplit_once(':')?.1.parse().ok())
        .collect();
    let routed = spec.routes.iter().map(service::routes::Route::port);
    let mut wanted = spec.ports.iter().map(|port| port.host).chain(routed);
    wanted.find(|port| (*port < PRIVILEGED_END && !WEB.contains(port)) || of_nodes.contains(port))
}
