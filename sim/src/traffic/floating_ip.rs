//! The floating IP of a run: a machine's kernel in place of the crate `bridge`, and the checker,
//! which reads only the simulated network. Hooks are not simulated.

use super::Traffic;
use super::bugs::TrafficBug;
use super::caller::HOST;
use crate::cluster::Cluster;
use crate::env::net::Network;
pub(crate) use crate::env::net::floating::ADDRESS;
use crate::run::ending::within;
use crate::run::plan::Plan;
use crate::trace::Level;
use crate::workers::{newest, send_command};
use rt::TimeScale;
use scenarios::{Failure, failure};
use std::net::IpAddr;
use std::time::Duration;
use worker::floating_ip::{Addresses, LIFETIME, Outcome, PAUSE_MAX};
use worker_protocol::floating_ip::{FloatingIp, FloatingIpPhase};

/// The measure for how often clients were sent to another machine.
pub(crate) const MOVES: &str = "floating_ip_moves";
const PROBE_WAIT: Duration = Duration::from_millis(450);
const ADD_MAX: Duration = Duration::from_secs(60);

pub(crate) fn is_planned(plan: &Plan) -> bool {
    let mut callers = plan.scenario.workload.callers.iter();
    let has_clients = plan.generated.services.is_some() || plan.freeze.is_some();
    plan.generated.floating_ip && has_clients || callers.any(|caller| caller.floating_ip)
}

/// Adds the address, and waits until a machine holds it.
pub(crate) async fn add(cluster: &Cluster) {
    cluster.world.network.add_host(HOST);
    let address = ADDRESS.parse().expect("the constant is an address");
    send_command(
        cluster,
        fleet::Command::FloatingIpAdd {
            dns_name: None,
            address,
            hook: None,
        },
    )
    .await;
    let is_up = async || {
        let phase = newest(cluster)
            .fleet
            .floating_ips
            .get(&address)
            .map(|ip| ip.phase);
        match phase {
            Some(FloatingIpPhase::Active) => Ok(()),
            _ => Err(failure!(
                FloatingIp,
                "floating_ip_not_taken: it is {phase:?}"
            )),
        }
    };
    if let Err(failure) = within(ADD_MAX, is_up).await {
        cluster.recorder.fail(failure);
    }
}

/// Whether exactly one machine has the address, belongs to the cluster, and gets its packets.
pub(crate) fn check_settled(cluster: &Cluster) -> Result<(), Failure> {
    if !is_planned(&cluster.plan) {
        return Ok(());
    }
    let network = &cluster.world.network;
    let (holders, target) = (network.floating_holders(), network.floating_target());
    match (&holders[..], &target) {
        ([holder], Some(target)) if holder == target && cluster.worker_names().contains(holder) => {
            Ok(())
        }
        _ => Err(failure!(
            FloatingIp,
            "floating_ip_holders: {holders:?} have it, and clients send to {target:?}"
        )),
    }
}

/// Only a fault or a drain of its holder is a reason to move the address, and a planned move
/// keeps the open connections.
pub(crate) fn check_moves(cluster: &Cluster) -> Result<(), Failure> {
    let moves = cluster.traffic.state().address_moves.clone();
    for moved in moves {
        let AddressMove { at, from, to, .. } = moved;
        let recorder = &cluster.recorder;
        let is_planned = recorder.injected(|faults| faults.has_only_planned(&from, at));
        recorder.judged("a floating IP keeps connections", !is_planned);
        if is_planned && moved.has_reset {
            return Err(failure!(
                FloatingIp,
                "handover_resets: the planned move from {from} to {to} at {at:.3?} has reset connections"
            ));
        }

        // A holder that has been replaced without knowing it announces the address once more.
        let is_explained = cluster.recorder.injected(|faults| {
            faults.explains_address_move(&from, at) || faults.explains_address_move(&to, at)
        });
        if !is_explained {
            return Err(failure!(
                FloatingIp,
                "needless_move: the floating IP has moved from {from} to {to} at {at:.3?}"
            ));
        }
    }
    Ok(())
}

#[derive(Clone)]
pub(super) struct AddressMove {
    at: Duration,
    from: String,
    to: String,
    /// Whether it has reset open connections.
    has_reset: bool,
}

impl Traffic {
    pub(crate) fn last_address_move(&self) -> Option<Duration> {
        self.state().address_moves.last().map(|last| last.at)
    }

    /// The machines from which the address has moved away.
    pub(crate) fn former_address_holders(&self) -> Vec<String> {
        let state = self.state();
        let moves = state.address_moves.iter();
        moves.map(|moved| moved.from.clone()).collect()
    }

    /// Whether a move may have reset a connection to `address`.
    pub(super) fn has_moved(&self, address: &str, opened: Duration) -> bool {
        address.starts_with(ADDRESS) && self.last_address_move() >= Some(opened)
    }
}

pub(super) struct Kernel {
    pub(super) host: String,
    pub(super) network: Network,
    pub(super) traffic: Traffic,
    pub(super) bug: Option<TrafficBug>,
    pub(super) scale: TimeScale,
}

impl Addresses for Kernel {
    fn check<'a>(&'a self, _: &'a FloatingIp) -> Outcome<'a, ()> {
        Box::pin(async { Ok(()) })
    }

    fn verify_hook<'a>(&'a self, _: &'a FloatingIp) -> Outcome<'a, ()> {
        Box::pin(async { Ok(()) })
    }

    fn own_address(&self, _: &FloatingIp) -> Option<IpAddr> {
        Some(self.network.public_address(&self.host))
    }

    fn probe<'a>(&'a self, _: &'a FloatingIp) -> Outcome<'a, bool> {
        Box::pin(async move {
            madsim::time::sleep(self.scale.of(PROBE_WAIT)).await;
            let (network, own) = (&self.network, &self.host);
            let responds = network.floating_holders().iter().any(|other| {
                let is_cut =
                    |from, to| network.is_blocked(from, to) || network.is_public_link_down(from);
                other != own && !is_cut(own, other) && !is_cut(other, own)
            });
            Ok(responds && self.bug != Some(TrafficBug::NoAddressProbe))
        })
    }

    fn add<'a>(&'a self, _: &'a FloatingIp) -> Outcome<'a, ()> {
        self.network
            .add_floating(&self.host, self.scale.of(LIFETIME));
        Box::pin(async { Ok(()) })
    }

    fn announce<'a>(&'a self, _: &'a FloatingIp) -> Outcome<'a, ()> {
        let previous = self.network.floating_target();
        let is_used = || {
            let previous = previous.as_ref();
            previous.is_some_and(|host| self.network.has_floating_connections(host))
        };

        let was_used = is_used();
        if self.network.announce_floating(&self.host, HOST) {
            let recorder = &self.traffic.recorder;
            let has_reset = was_used && !is_used();
            self.traffic.state().address_moves.push(AddressMove {
                at: recorder.now(),
                from: previous.unwrap_or_default(),
                to: self.host.clone(),
                has_reset,
            });
            recorder.log(&self.host, Level::Story, "takes the floating IP");
            recorder.sometimes("a floating IP moved");
        }
        Box::pin(async { Ok(()) })
    }

    fn pause<'a>(&'a self, _: &'a FloatingIp) -> Outcome<'a, ()> {
        self.network.pause_floating(&self.host, PAUSE_MAX);
        Box::pin(async { Ok(()) })
    }

    fn forward<'a>(&'a self, _: &'a FloatingIp) -> Outcome<'a, ()> {
        if self.bug != Some(TrafficBug::NoForwarding) {
            self.network.forward_floating(&self.host);
        }
        Box::pin(async { Ok(()) })
    }

    fn drain<'a>(&'a self, _: &'a FloatingIp) -> Outcome<'a, bool> {
        Box::pin(async move { Ok(self.network.has_floating_connections(&self.host)) })
    }

    fn remove<'a>(&'a self, _: &'a FloatingIp) -> Outcome<'a, ()> {
        self.network.remove_floating(&self.host);
        Box::pin(async { Ok(()) })
    }
}
