//! The address of this machine, and whether its ports are free.

use super::record::Record;
use crate::{Host, relocation};
use api_types::cluster::JOIN_CHECK_GREETING;
use cli::Error;
use rt::Env;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;
use tokio::io::AsyncReadExt;

pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A network interface that is up, and one of its IPv4 addresses.
#[derive(Clone, Debug)]
pub struct Interface {
    pub name: String,
    pub address: IpAddr,
    /// Whether it leads to no other machine: loopback, a link without carrier, or a bridge that
    /// has only containers and virtual machines.
    pub is_local: bool,
}

/// The address for a new cluster, and a note for the operator if there was a choice. `routed` is
/// the address of the default route.
pub(super) fn choose_founder_address(
    routed: Option<IpAddr>,
    interfaces: &[Interface],
) -> Result<(IpAddr, Option<String>), Error> {
    // Some providers add a private address of their own to the public interface.
    let default = interfaces.iter().find(|it| Some(it.address) == routed);
    let mut others = Vec::from_iter(
        interfaces
            .iter()
            .filter(|it| !it.is_local && default.is_none_or(|default| default.name != it.name)),
    );
    others.dedup_by_key(|it| it.name.clone());
    let private = Vec::from_iter(others.iter().copied().filter(|it| is_private(it.address)));
    let list = |all: &[&Interface]| {
        let described = all.iter().map(|it| format!("{} ({})", it.address, it.name));
        Vec::from_iter(described).join(", ")
    };

    let several = |all: &[&Interface]| {
        Error::usage(
            format!("this machine has several private networks: {}", list(all)),
            "pass --address with the one that your other machines share",
        )
    };

    match (routed, &private[..]) {
        (Some(routed), []) if is_private(routed) => Ok((routed, None)),
        (Some(routed), _) if is_private(routed) => {
            Err(several(&Vec::from_iter(default.into_iter().chain(private))))
        }
        (_, [only]) => {
            let note = format!(
                "Machines connect through the private network of {}. For another, pass --address.",
                only.name
            );
            Ok((only.address, Some(note)))
        }
        (Some(routed), []) => {
            let mut note = format!(
                "{routed} is a public address: restrict the cluster's ports with a firewall."
            );
            let skipped = Vec::from_iter(interfaces.iter().filter(|it| is_private(it.address)));
            if !skipped.is_empty() {
                let skipped = list(&skipped);
                note += &format!(" If your other machines reach {skipped}, pass --address.");
            }
            Ok((routed, Some(note)))
        }
        (None, []) if others.len() == 1 => Ok((others[0].address, None)),
        (None, []) => Err(unknown_address()),
        _ => Err(several(&private)),
    }
}

/// RFC 1918, and the shared address space of RFC 6598, which Tailscale uses.
pub(super) fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(ip) => ip.is_private() || matches!(ip.octets(), [100, 64..=127, _, _]),
        IpAddr::V6(ip) => ip.is_unique_local(),
    }
}

/// Sets [`Record::inside_address`] if the record's address is on no interface. Fails unless
/// connections to that address lead back to this machine, which its own nodes and commands need.
pub(super) async fn detect_nat(
    env: &Env,
    host: &dyn Host,
    record: &mut Record,
) -> Result<(), Error> {
    record.inside_address = None;
    if !has_lost_address(env, record).await {
        return Ok(());
    }

    let routed = host.address_towards(&record.worker());
    record.inside_address = routed.filter(|routed| *routed != record.address);
    if record.inside_address.is_some() && leads_here(env, record).await {
        return Ok(());
    }

    let (address, worker) = (record.address, record.worker());
    Err(Error::usage(
        format!("this machine does not have the address {address}"),
        format!(
            "pass --address with one of the addresses from `ip address`. Behind 1:1 NAT, let the \
             firewall pass this machine's own connections to {worker} and the cluster's other ports"
        ),
    ))
}

/// Whether the advertised address of the worker reaches its listen address.
async fn leads_here(env: &Env, record: &Record) -> bool {
    let advertised = record.worker();
    let Ok(listener) = env.net.listen(&record.listener(&advertised)).await else {
        return relocation::worker_responds(env, record).await;
    };

    let exchange = async {
        let mut stream = env.net.connect(&advertised).await.ok()?;
        let mut greeting = vec![0; JOIN_CHECK_GREETING.len()];
        stream.read_exact(&mut greeting).await.ok()?;
        Some(greeting == JOIN_CHECK_GREETING)
    };
    tokio::select! {
        biased; // The greeter ends only after an error.
        result = env.clock.timeout(CONNECT_TIMEOUT, exchange) => matches!(result, Ok(Some(true))),
        () = crate::preflight::greet(listener) => false,
    }
}

/// The `given` address, or else the one from which this machine reaches a manager.
pub(super) fn choose_address(
    given: Option<IpAddr>,
    routed: Option<IpAddr>,
) -> Result<IpAddr, Error> {
    match (given, routed) {
        (Some(given), Some(own)) if given.is_loopback() && !own.is_loopback() => {
            let message = format!("other machines cannot reach this one at {given}");
            Err(Error::usage(
                message,
                format!("omit --address to use {own}"),
            ))
        }
        (given, own) => given.or(own).ok_or_else(unknown_address),
    }
}

pub(super) fn unknown_address() -> Error {
    let message = "cannot determine this machine's advertised address";
    Error::usage(
        message,
        "pass --address with one of the addresses from `ip address`",
    )
}

/// Why the nodes cannot listen on their ports, each with the remedy.
pub(super) async fn unusable_ports(env: &Env, record: &Record) -> Vec<String> {
    let mut addresses = vec![record.worker()];
    if record.is_manager {
        addresses.extend([record.http(), record.peer(), record.kafka(), record.etcd()]);
    }
    let mut findings = Vec::new();
    for address in addresses {
        match env.net.listen(&record.listener(&address)).await {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
                return vec![format!(
                    "{error}: pass --address with one of the addresses from `ip address`"
                )];
            }
            Err(error) => findings.push(format!(
                "{error}: stop the process that is using the port, or choose other ports, such as \
                 --port-base 18000"
            )),
        }
    }
    findings
}

/// Whether the recorded listen address is no longer one of this machine.
pub(super) async fn has_lost_address(env: &Env, record: &Record) -> bool {
    let listener = env.net.listen(&record.listener(&record.at(0))).await;
    listener.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

pub(super) async fn is_reachable(env: &Env, address: &str) -> bool {
    let connecting = env.net.connect(address);
    matches!(
        env.clock.timeout(CONNECT_TIMEOUT, connecting).await,
        Ok(Ok(_))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `interfaces` has words such as `eth0=10.0.0.1`. The first has the default route.
    fn choice(has_default_route: bool, interfaces: &str) -> Result<String, String> {
        let interfaces = Vec::from_iter(interfaces.split(' ').map(|word| {
            let (name, address) = word.split_once('=').unwrap();
            Interface {
                name: name.to_owned(),
                address: address.parse().unwrap(),
                is_local: ["docker0", "lo"].contains(&name),
            }
        }));
        let routed = has_default_route.then(|| interfaces[0].address);
        let chosen = choose_founder_address(routed, &interfaces);
        chosen
            .map(|(address, _)| address.to_string())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn a_founder_prefers_a_private_network_but_no_bridge() {
        for (interfaces, expected) in [
            ("eth0=198.51.100.1 docker0=172.17.0.1", "198.51.100.1"),
            (
                "eth0=198.51.100.1 eth1=10.0.0.1 docker0=172.17.0.1",
                "10.0.0.1",
            ),
            ("eth0=198.51.100.1 eth0=10.19.0.5 eth1=10.0.0.1", "10.0.0.1"),
            ("eth0=198.51.100.1 tailscale0=100.70.0.1", "100.70.0.1"),
            ("eth0=192.168.1.5 docker0=172.17.0.1", "192.168.1.5"),
        ] {
            assert_eq!(choice(true, interfaces).unwrap(), expected, "{interfaces}");
        }
        let isolated = "lo=127.0.0.1 eth0=198.51.100.1 docker0=172.17.0.1";
        assert_eq!(choice(false, isolated).unwrap(), "198.51.100.1");
        assert!(choice(false, "docker0=172.17.0.1").is_err());

        let error = choice(true, "eth0=198.51.100.1 eth1=10.0.0.1 wg0=10.9.0.1").unwrap_err();
        assert!(error.contains("10.0.0.1 (eth1), 10.9.0.1 (wg0)"), "{error}");
        let error = choice(true, "eth0=10.1.0.5 wg0=10.9.0.1").unwrap_err();
        assert!(error.contains("10.1.0.5 (eth0), 10.9.0.1 (wg0)"), "{error}");
    }
}
