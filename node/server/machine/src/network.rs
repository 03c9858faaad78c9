//! The address of this machine, and whether its ports are free.

use super::record::Record;
use cli::Error;
use rt::Env;
use std::net::IpAddr;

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
                format!("leave out --address to use {own}"),
            ))
        }
        (given, own) => given.or(own).ok_or_else(unknown_address),
    }
}

pub(super) fn unknown_address() -> Error {
    let message = "cannot tell at which address other machines reach this one";
    Error::usage(message, "choose one of `ip address` with --address")
}

/// Checks the ports before the machine or the cluster records them.
pub(super) async fn check_free(env: &Env, record: &Record) -> Result<(), Error> {
    let of_manager = [record.http(), record.peer(), record.kafka(), record.etcd()];
    let of_manager = of_manager.into_iter().filter(|_| record.is_manager);
    for address in of_manager.chain([record.worker()]) {
        if let Err(error) = env.net.listen(&address).await {
            let hint = match error.kind() {
                std::io::ErrorKind::AddrNotAvailable => "choose one of `ip address` with --address",
                _ => "stop the program that has the port, or use others, such as --port-base 18000",
            };
            return Err(Error::local(error.to_string(), hint));
        }
    }
    Ok(())
}
