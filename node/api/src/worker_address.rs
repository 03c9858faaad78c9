//! Refuses loopback addresses of workers on other machines: managers would request the logs of
//! their tasks from programs on their own loopback. The log cannot decide this, because it does not
//! know where a registration came from.

use base::error::{Code, Error};
use fleet::Fleet;
use fleet::worker_protocol::RegisterCall;
use std::net::IpAddr;

/// Checks the address in a registration that comes from `caller`. `caller` and `managers` are
/// `host:port`.
pub(super) fn check_address(
    call: &RegisterCall,
    caller: &str,
    managers: &[String],
    fleet: &Fleet,
) -> Result<(), Error> {
    let (machine, identity) = (&call.machine, call.worker_state.identity);
    let is_manager = |from| managers.iter().any(|one| ip(one) == Some(from));
    let is_remote = ip(caller).is_some_and(|from| !from.is_loopback() && !is_manager(from));
    // A worker that has joined over loopback learns the other addresses of the managers.
    let details = fleet.worker_details.get(&identity.worker);
    let is_known = details.is_some_and(|one| {
        one.incarnation == identity.incarnation && one.address == machine.address
    });
    if !is_remote || is_known || !reaches_loopback(&machine.address) {
        return Ok(());
    }
    let (name, address) = (machine.name.escape_debug(), machine.address.escape_debug());
    let message = format!(
        "worker {name} connects from {caller}, but its address {address} is valid only on its own machine"
    );
    Err(Error::new(Code::InvalidArgument, message).hint(
        "start it with an address that managers can reach (--listen, --advertise); \
         on the machine of a manager, it can also join through 127.0.0.1",
    ))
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
fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host.split_once('%').map_or(host, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;
    use api_types::operations::Id;

    #[test]
    fn a_worker_on_another_machine_cannot_advertise_loopback() {
        let (_, body) = crate::contract_tests::sample(Id::RegisterWorker);
        let call: RegisterCall = serde_json::from_str(&body).unwrap();
        let is_accepted = |address: &str, caller: &str, fleet: &Fleet| {
            let mut call = call.clone();
            call.machine.address = address.to_owned();
            check_address(&call, caller, &["10.0.0.1:8001".to_owned()], fleet).is_ok()
        };
        let (mut fleet, remote) = (Fleet::default(), "10.0.0.9:40000");
        for host in [
            "127.0.0.2",
            "[::1]",
            "[::ffff:127.0.0.1]",
            "0.0.0.0",
            "a.LocalHost.",
        ] {
            let address = format!("{host}:8200");
            assert!(!is_accepted(&address, remote, &fleet), "{host}");
            for local in ["127.0.0.1:5", "[::ffff:127.0.0.1]:5", "10.0.0.1:5"] {
                assert!(is_accepted(&address, local, &fleet), "{host}, {local}");
            }
        }
        assert!(is_accepted("10.0.0.9:8200", remote, &fleet));
        assert!(is_accepted("w1:8200", remote, &fleet));

        let identity = call.worker_state.identity;
        let details = fleet::WorkerDetails {
            address: "127.0.0.1:8200".to_owned(),
            incarnation: identity.incarnation,
            ..fleet::WorkerDetails::default()
        };
        fleet.worker_details.insert(identity.worker, details);
        assert!(is_accepted("127.0.0.1:8200", remote, &fleet));
        assert!(!is_accepted("127.0.0.1:22", remote, &fleet));
    }
}
