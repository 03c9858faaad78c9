//! Tests the network from a namespace that is connected to the bridge like that of a container.
//!
//! The probe connects to the name server, and to an address behind the default route. The second
//! packet never leaves the machine: once it has passed all other firewalls, the worker's last chain
//! rejects it with an unusual ICMP code. So the result does not depend on any other machine.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a short process of its own, with blocking sockets; never simulated"
)]

use crate::firewall::Firewalls;
use crate::host::Host;
use crate::rules::Rules;
use crate::subnet::{Subnet, veth};
use base::types::TaskId;
use rt::Instant;
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

/// First argument of a program that must print the result of [`run_probe`].
pub const RUN_PROBE: &str = "run-probe";
/// Reserved for documentation (RFC 5737).
const OUTSIDE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);
/// Enough for two retransmissions of the SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// Names the namespace. No task has this id.
const TASK: TaskId = TaskId(u64::MAX);
/// Time between probes while no rule changes. Each one adds lines to the kernel's log.
const INTERVAL: Duration = Duration::from_secs(600);
const INTERVAL_WHILE_BLOCKED: Duration = Duration::from_secs(30);

/// Runs in the namespace. Returns what is blocked and the remedy, or an empty string. Without a
/// default route, forwarding cannot be tested.
pub fn run_probe(gateway: Ipv4Addr, has_route: bool) -> String {
    let connect = |address: Ipv4Addr, port: u16| {
        TcpStream::connect_timeout(&SocketAddr::from((address, port)), CONNECT_TIMEOUT)
    };
    let bridge = Subnet::of(gateway).bridge();
    if connect(gateway, 53).is_err() {
        return format!(
            "containers cannot reach services or resolve names: remove the firewall rule that \
             blocks traffic between this machine and the interface {bridge}"
        );
    }
    if !has_route {
        return String::new();
    }
    match connect(OUTSIDE, 443).map_err(|error| Errno::from_io_error(&error)) {
        Ok(_) | Err(Some(Errno::NOPROTOOPT)) => String::new(),
        Err(_) => format!(
            "containers cannot reach other machines: remove the firewall rule that blocks \
             forwarding from the interface {bridge}, or, if it is intended, exempt {OUTSIDE}"
        ),
    }
}

/// Returns what is blocked, if anything. An error if the probe could not run.
pub(crate) async fn run(
    host: &Host,
    subnet: Subnet,
    mtu: u32,
    firewalls: &Firewalls,
) -> Result<Option<String>, String> {
    let route = host.run(&format!("ip route get {OUTSIDE}"), "").await;
    let has_route = route.is_ok();
    // This path stays valid when an upgrade replaces the file.
    let command = format!(
        "ip netns exec {} /proc/{}/exe {RUN_PROBE} {} {has_route}",
        host.namespace(TASK),
        std::process::id(),
        subnet.gateway()
    );
    let output = match host.create_namespace(TASK, subnet.probe(), mtu).await {
        Ok(_) => host.run(&command, "").await,
        Err(why) => Err(why),
    };
    clean_up(host, subnet).await;
    let blocked = output?;
    Ok(match firewalls.errors.first() {
        _ if blocked.is_empty() => None,
        Some(why) => Some(format!("{blocked} ({why})")),
        None => Some(blocked),
    })
}

pub(crate) async fn clean_up(host: &Host, subnet: Subnet) {
    host.remove_link(&veth(subnet.probe())).await;
    host.unname_namespaces(Some(TASK)).await;
}

/// Creates a bridge without containers, and probes it. The caller removes it.
pub(crate) async fn try_bridge(host: &Host, subnet: Subnet) -> Result<(), String> {
    let rules = Rules {
        subnet,
        containers: Vec::new(),
        networks: BTreeMap::new(),
        internal: Vec::new(),
        publish: None,
        host_ports: Vec::new(),
    };
    let mtu = host.create_bridge(subnet).await?;
    host.forward_from(subnet).await?;
    host.nft(&rules.script()).await?;
    let firewalls = Firewalls::open(host, subnet, None).await;
    run(host, subnet, mtu, &firewalls)
        .await?
        .map_or(Ok(()), Err)
}

/// Decides when to probe, and when to report a failure. Pure.
#[derive(Default)]
pub(crate) struct Schedule {
    /// The time of the last probe, and the fingerprint of the firewalls then.
    last: Option<(Instant, u64)>,
    failures: u32,
}

impl Schedule {
    pub(crate) fn is_due(&self, fingerprint: u64, now: Instant) -> bool {
        let interval = match self.failures {
            0 => INTERVAL,
            1 => Duration::ZERO,
            _ => INTERVAL_WHILE_BLOCKED,
        };
        self.last
            .is_none_or(|(at, known)| known != fingerprint || now.since(at) >= interval)
    }

    /// Returns whether to report a failure. A single one may have coincided with a reload.
    pub(crate) fn record(&mut self, has_failed: bool, fingerprint: u64, now: Instant) -> bool {
        self.last = Some((now, fingerprint));
        self.failures = if has_failed { self.failures + 1 } else { 0 };
        self.failures > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_firewall_is_probed_and_a_failure_is_confirmed() {
        let (mut schedule, now) = (Schedule::default(), Instant::default());
        assert!(schedule.is_due(1, now));
        assert!(!schedule.record(false, 1, now));
        assert!(!schedule.is_due(1, now.plus(INTERVAL_WHILE_BLOCKED)));
        assert!(schedule.is_due(2, now));
        assert!(!schedule.record(true, 2, now));
        assert!(schedule.is_due(2, now));
        assert!(schedule.record(true, 2, now));
        assert!(!schedule.is_due(2, now));
        assert!(schedule.is_due(2, now.plus(INTERVAL_WHILE_BLOCKED)));
    }
}
