//! Refuses loopback addresses of workers on other machines: managers would request the logs of
//! their tasks from programs on their own loopback. The log cannot decide this, because it does not
//! know where a registration came from.

use crate::Api;
use crate::server::request::invalid;
use crate::services::logs::exchange;
use base::error::{Code, Error};
use base::types::NodeId;
use bytes::Bytes;
use fleet::Fleet;
use http::Request;
use http::header::HOST;
use manager_api::Status;
use proxy::allowed_ips;
use rt::connection::{Connection, Outgoing};
use serde_json::Value;
use service::constraint::ROLE_LABEL;
use state::ClusterState;
use std::net::IpAddr;
use std::time::Duration;
use worker_protocol::RegisterCall;
use worker_protocol::report::MachineInfo;

/// How long a worker may take to answer at its address.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest accepted answer there, bytes.
const HEALTH_BYTES_MAX: usize = 256 << 10;

/// Checks the address in a registration that comes from `caller`. `caller` and `managers` are
/// `host:port`. Returns true if the address is new, and may be that of another machine.
pub(crate) fn check_address(
    call: &RegisterCall,
    caller: &str,
    managers: &[String],
    fleet: &Fleet,
) -> Result<bool, Error> {
    let (machine, identity) = (&call.machine, call.worker_state.identity);
    // A worker that has joined over loopback learns the other addresses of the managers.
    let details = fleet.worker_details.get(&identity.worker);
    let is_known = details.is_some_and(|details| {
        details.incarnation == identity.incarnation && details.address == machine.address
    });
    if !is_remote(caller, managers) || is_known {
        return Ok(false);
    }
    if !reaches_loopback(&machine.address) {
        return Ok(ip(&machine.address) != ip(caller));
    }
    let (name, address) = (machine.name.escape_debug(), machine.address.escape_debug());
    let message = format!(
        "worker {name} connects from {caller}, but its address {address} is valid only on its own machine"
    );
    Err(invalid(message).hint(
        "start it with an address that managers can reach (--listen, --advertise); \
         on the machine of a manager, it can also join through 127.0.0.1",
    ))
}

/// Keeps the holder of a worker token from evicting the worker of a manager that is down.
pub(crate) fn check_replacement(
    call: &RegisterCall,
    caller: &str,
    status: &Status,
    cluster: &ClusterState,
) -> Result<(), Error> {
    let (fleet, machine, identity) = (&cluster.fleet, &call.machine, call.worker_state.identity);
    let known = fleet.view.workers.get(&identity.worker);
    let Some(known) = known.or_else(|| fleet.worker(&machine.name)) else {
        return Ok(());
    };
    let replaced = cluster.machine(&known.name);
    if replaced.is_none_or(|replaced| replaced.incarnation == identity.incarnation) {
        return Ok(());
    }
    // Only an invitation for managers can have started a manager of that name on the new disk.
    let mut members = status.members.iter().map(|known| &known.member);
    let is_allowed = members
        .rfind(|member| member.name == known.name)
        .is_none_or(|member| {
            let is_here = [caller, machine.address.as_str()]
                .map(host)
                .contains(&host(&member.http));
            is_here && status.is_connected(NodeId(member.id))
        });
    if is_allowed {
        return Ok(());
    }
    let message = format!("{} is a manager, so a worker cannot replace it", known.name);
    let hint = "join with an invitation for managers, or first run `seaworthy node rm`";
    let mut error = Error::new(Code::Conflict, message).hint(hint);
    error.retryable = true; // Its manager may be about to connect.
    Err(error)
}

/// Keeps a worker on another machine from passing for a known one, or for one beside a manager,
/// which would attract the tasks and secrets of services with `node.role == manager`. Operators
/// can still set that label.
pub(crate) fn check_role_label(
    call: &mut RegisterCall,
    caller: &str,
    managers: &[String],
    fleet: &Fleet,
) -> Result<(), Error> {
    let (machine, identity) = (&mut call.machine, call.worker_state.identity);
    // If that is not the caller's host, `confirm_address` checks that the worker responds there.
    let shares_host = |manager: &String| host(manager) == host(&machine.address);
    if !is_remote(caller, managers) || managers.iter().any(shares_host) {
        return Ok(());
    }
    let name = machine.name.escape_debug();
    let is_manager = |role: &String| role == "manager";
    let known = fleet.view.workers.get(&identity.worker);
    let known = known.or_else(|| fleet.worker(&machine.name));
    if let Some(known) = known {
        // A replacement inherits labels, tasks and secrets.
        let details = fleet.worker_details.get(&known.id);
        let is_other_machine = details.is_some_and(|details| {
            details.incarnation != identity.incarnation && details.address != machine.address
        });
        if is_other_machine {
            let message = format!("the cluster has a worker {name} at another address");
            return Err(invalid(message).hint("use another name, or first run `seaworthy node rm`"));
        }
    }
    if machine.labels.get(ROLE_LABEL).is_some_and(is_manager) {
        machine.labels.remove(ROLE_LABEL);
        // A known worker keeps its labels. After a move, it may register before its manager has
        // announced the new address.
        if known.is_none() {
            tracing::warn!(%name, caller, "{ROLE_LABEL} is ignored: no manager runs there");
        }
    }
    Ok(())
}

/// Whether `caller` is on a machine without a manager.
fn is_remote(caller: &str, managers: &[String]) -> bool {
    let is_manager = |from| managers.iter().any(|manager| ip(manager) == Some(from));
    ip(caller).is_some_and(|from| !from.is_loopback() && !is_manager(from))
}

/// Checks that the worker itself answers at its address. Other workers forward calls to that host,
/// so a worker could otherwise lead them to any machine of the network.
pub(crate) async fn confirm_address(api: &Api, machine: &MachineInfo) -> Result<(), Error> {
    let (name, address, env) = (&machine.name, &machine.address, &api.dialer);
    let asking = async {
        let request = Request::get("/health").header(HOST, address);
        let request = request.body(Outgoing::new(Bytes::new()));
        let request = request.map_err(|error| error.to_string())?;
        let stream = env.net.connect_if(address, allowed_ips(false, false)).await;
        let stream = stream.map_err(|error| error.to_string())?;
        let mut connection = Connection::over(stream, &env.tasks).await?;
        let response = exchange(&mut connection, request, HEALTH_BYTES_MAX).await?;
        Ok::<Value, String>(serde_json::from_slice(&response.body).unwrap_or_default())
    };
    match api.clock.timeout(CONFIRM_TIMEOUT, asking).await {
        Ok(Ok(health)) if health["worker"] == name.as_str() => Ok(()),
        // Without the reason, which would tell the caller what runs there.
        _ => {
            let (name, address) = (name.escape_debug(), address.escape_debug());
            let message = format!("worker {name} does not respond at its address {address}");
            let hint = "start it with an address that managers can reach (--listen, --advertise)";
            Err(invalid(message).hint(hint))
        }
    }
}

/// Whether a connection to `address` stays on the machine that opens it, as far as its text shows.
fn reaches_loopback(address: &str) -> bool {
    let name = host(address).trim_end_matches('.').rsplit('.').next();
    name.is_some_and(|name| name.eq_ignore_ascii_case("localhost"))
        || ip(address).is_some_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

fn ip(address: &str) -> Option<IpAddr> {
    host(address)
        .parse()
        .ok()
        .map(|ip: IpAddr| ip.to_canonical())
}

/// The host of `host:port`, without brackets and zone.
pub(super) fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host.split_once('%').map_or(host, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;
    use api_types::operations::Id;

    #[test]
    fn only_a_worker_beside_a_manager_gets_the_role_label() {
        let (_, body) = crate::server::contract_tests::sample(Id::RegisterWorker);
        let mut call: RegisterCall = serde_json::from_str(&body).unwrap();
        call.machine
            .labels
            .insert(ROLE_LABEL.to_owned(), "manager".to_owned());
        let keeps_label = |address: &str, fleet: &Fleet| {
            let mut call = call.clone();
            call.machine.address = address.to_owned();
            check_role_label(&mut call, address, &["10.0.0.1:8001".to_owned()], fleet).ok()?;
            Some(call.machine.labels.contains_key(ROLE_LABEL))
        };
        let mut fleet = ClusterState::default().fleet;
        assert_eq!(keeps_label("10.0.0.1:8201", &fleet), Some(true));
        assert_eq!(keeps_label("10.0.0.9:8201", &fleet), Some(false));

        // Nor can a machine take the place of a known worker, whatever its labels.
        let id = call.worker_state.identity.worker;
        let replaced = scheduler::model::Worker {
            id,
            ..Default::default()
        };
        fleet.view.workers.insert(id, replaced);
        fleet
            .worker_details
            .insert(id, fleet::WorkerDetails::default());
        assert_eq!(keeps_label("10.0.0.1:8201", &fleet), Some(true));
        assert_eq!(keeps_label("10.0.0.9:8201", &fleet), None);
    }

    #[test]
    fn a_worker_on_another_machine_cannot_advertise_loopback() {
        let (_, body) = crate::server::contract_tests::sample(Id::RegisterWorker);
        let call: RegisterCall = serde_json::from_str(&body).unwrap();
        let is_accepted = |address: &str, caller: &str, cluster: &ClusterState| {
            let mut call = call.clone();
            call.machine.address = address.to_owned();
            check_address(&call, caller, &["10.0.0.1:8001".to_owned()], &cluster.fleet).is_ok()
        };
        let (mut cluster, remote) = (ClusterState::default(), "10.0.0.9:40000");
        for host in [
            "127.0.0.2",
            "[::1]",
            "[::ffff:127.0.0.1]",
            "0.0.0.0",
            "a.LocalHost.",
        ] {
            let address = format!("{host}:8200");
            assert!(!is_accepted(&address, remote, &cluster), "{host}");
            for local in ["127.0.0.1:5", "[::ffff:127.0.0.1]:5", "10.0.0.1:5"] {
                assert!(is_accepted(&address, local, &cluster), "{host}, {local}");
            }
        }
        assert!(is_accepted("10.0.0.9:8200", remote, &cluster));
        assert!(is_accepted("w1:8200", remote, &cluster));

        let identity = call.worker_state.identity;
        let details = fleet::WorkerDetails {
            address: "127.0.0.1:8200".to_owned(),
            incarnation: identity.incarnation,
            ..fleet::WorkerDetails::default()
        };
        cluster
            .fleet
            .worker_details
            .insert(identity.worker, details);
        assert!(is_accepted("127.0.0.1:8200", remote, &cluster));
        assert!(!is_accepted("127.0.0.1:22", remote, &cluster));
    }
}
