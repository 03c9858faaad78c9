//! The address of this machine, and whether its ports are free.

use super::record::Record;
use cli::Error;
use rt::Env;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;

pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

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
        match env.net.listen(&address).await {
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

/// Whether the recorded address is no longer one of this machine.
pub(super) async fn has_lost_address(env: &Env, record: &Record) -> bool {
    let listener = env.net.listen(&record.at(0)).await;
    listener.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

pub(super) async fn is_reachable(env: &Env, address: &str) -> bool {
    let connecting = env.net.connect(address);
    matches!(
        env.clock.timeout(CONNECT_TIMEOUT, connecting).await,
        Ok(Ok(_))
    )
}
