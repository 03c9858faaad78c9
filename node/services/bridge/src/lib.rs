//! A worker's network on Linux: a bridge, nftables rules, and the process of proxy and name server.
//! Implements [`worker::network::Network`] and [`worker::ProxyHandle`].
//!
//! ```text
//!   other workers --TLS--> proxy -------+
//!   own proxy, health checks -----------+--> bridge --veth--> container
//!
//!   container --> gateway:53 ----------DNAT--> name server
//!             --> address of a name ---DNAT--> proxy --> a healthy task
//!                                  \-DNAT--> its only task, if that is local (`forwarder`)
//!             --> anything else -------masquerade--> outside
//! ```
//!
//! Addresses have a meaning on one machine only, so workers need no agreement on them
//! (`docs/internals/decisions/container-networks.md`). A worker changes nothing on its machine
//! before its first container, or task with `cluster_dns`.
//!
//! Reading order: `subnet`, addresses and names of interfaces, and `rules`, the nftables table
//! (both pure); `host`, the commands; `sockets`; `network`, the state of one worker, with
//! `host_ports` and `conntrack_share`; `firewall`, exceptions in the rules of other programs, and
//! `probe`, their test.
//! The proxy's process (`docs/internals/decisions/proxy-process.md`): `control`, its
//! protocol; in the worker `supervisor`, with `proxy_client`; in the process itself
//! `proxy_process`, with `gateway`, `handshake`, `names` and `dns`, the servers for containers, and
//! `relay` for UDP, with `sessions`, `resolver`, `datagrams`, `conntrack` and `netlink`; `tunnels`,
//! for other workers. Addresses that move: `floating_ip`, with `neighbours` and `handover_rules`.
//!
//! The simulator does not link this crate: it uses sockets and processes directly. Not supported:
//! IPv6 in containers.

mod conntrack;
mod conntrack_share;
mod control;
mod datagrams;
pub mod dns;
mod firewall;
mod floating_ip;
mod forwarder;
mod gateway;
mod handover_rules;
mod handshake;
mod hooks;
mod host;
mod host_ports;
mod names;
mod neighbours;
mod netlink;
mod network;
mod probe;
mod proxy_client;
mod proxy_process;
mod relay;
mod resolver;
mod rules;
mod sessions;
mod sockets;
mod subnet;
mod supervisor;
mod tunnels;

pub use probe::{RUN_PROBE, run_probe};
pub use proxy_process::{ProxyOptions, RUN_PROXY, run_proxy};
pub use supervisor::Supervisor;

use rt::Env;
use std::sync::Arc;
use worker::WorkerConfig;
use worker::network::{NetworkConfig, NetworkMode, Networking};

/// Finds out which network the containers of a worker can have. An error if the operator has asked
/// for a bridge, and the machine does not allow one.
pub async fn networking(
    env: &Env,
    worker: &WorkerConfig,
    config: &NetworkConfig,
    proxy: &Supervisor,
) -> Result<Networking, String> {
    if config.mode == NetworkMode::Host {
        return Ok(Networking::default());
    }
    let host = host::Host::new(env, &worker.data_dir);
    let possible = if advertised_host(worker).starts_with('[') {
        Err("give the worker an IPv4 address with --advertise".to_owned())
    } else if host.has_bridge().await {
        // A passing error must not move the containers of a restarted worker out of their network.
        Ok(())
    } else {
        host.check_tools().await
    };
    let Err(why) = possible else {
        let bridge = network::Bridge::new(env, host, worker, config, proxy);
        return Ok(Networking::Own(Arc::new(bridge)));
    };
    if !worker.machine.containers {
        return Ok(Networking::Host(why)); // Only tasks with `cluster_dns` miss the bridge.
    }
    without_bridge(config.mode, rustix::process::geteuid().is_root(), &why)
}

/// Tests the network that the containers of a new worker would get, on a temporary bridge. The
/// error says what to do. This program must handle [`RUN_PROBE`].
pub async fn check_network(
    env: &Env,
    worker: &WorkerConfig,
    config: &NetworkConfig,
) -> Result<(), String> {
    let host = host::Host::new(env, &worker.data_dir);
    // A worker that has its bridge already probes it itself.
    if config.mode == NetworkMode::Host
        || host.check_tools().await.is_err()
        || host.has_bridge().await
    {
        return Ok(());
    }
    let (subnet, _lock) = host.reserve(config.mode).await?;
    let probed = probe::try_bridge(&host, subnet).await;
    probed.and(host.remove_bridge(subnet).await)
}

/// Checks that the containers of a new worker could have their own networks. Changes nothing. The
/// error says what to do.
pub async fn check_prerequisites(env: &Env, worker: &WorkerConfig) -> Result<(), String> {
    if advertised_host(worker).starts_with('[') {
        return Err("use an IPv4 address".to_owned());
    }
    host::Host::new(env, &worker.data_dir).check_tools().await
}

/// A container in the network of the machine can use a manager on loopback to run commands as the
/// worker's user. If that is root, the operator must ask for it.
fn without_bridge(mode: NetworkMode, is_root: bool, remedy: &str) -> Result<Networking, String> {
    let why = format!("to give each container its own network, {remedy}");
    match mode {
        NetworkMode::Bridge(_) => Err(why),
        NetworkMode::Auto if is_root => {
            let why = format!(
                "this worker refuses containers: {why}, then restart the worker; or, if you trust all images with this machine, \
                 start it with --container-network host"
            );
            tracing::warn!("{why}");
            Ok(Networking::Refused(why))
        }
        NetworkMode::Auto | NetworkMode::BridgeOrHost | NetworkMode::Host => {
            tracing::warn!(
                "containers share the network of this machine, reach its loopback addresses, and cannot resolve the names of services: {why}"
            );
            Ok(Networking::Host(why))
        }
    }
}

/// The host under which other workers know this one.
fn advertised_host(worker: &WorkerConfig) -> &str {
    let advertised = worker.machine.address.rsplit_once(':');
    let (host, _) = advertised
        .or(worker.listen.rsplit_once(':'))
        .unwrap_or_default();
    host
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_shares_its_network_only_if_asked_to() {
        let found = |mode, is_root| without_bridge(mode, is_root, "install nftables");
        let Ok(Networking::Refused(why)) = found(NetworkMode::Auto, true) else {
            panic!("containers are not refused");
        };
        assert!(why.contains("install nftables") && why.contains("--container-network host"));
        for (mode, is_root) in [
            (NetworkMode::Auto, false),
            (NetworkMode::BridgeOrHost, true),
        ] {
            assert!(matches!(found(mode, is_root), Ok(Networking::Host(_))));
        }
        assert!(found("10.9.0.0/16".parse().unwrap(), true).is_err());
    }
}
