//! Ports for tests that run side by side, in threads or in processes.
//!
//! A test often needs a port before a node listens on it, or while the node is down. A port that
//! was free a moment ago is not enough: another test or an outgoing connection can take it. So a
//! process reserves blocks of ports until it ends, all below those of outgoing connections.
//!
//! A reservation is an abstract Unix socket that is named after the block. Like a port, it belongs
//! to a network namespace, and the kernel frees it however the process ends.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "tests with real sockets; never used in a simulated run"
)]

use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};
use std::sync::Mutex;

/// Base ports of `seaworthy dev`, which takes ports up to 500 above its base.
const DEV_BASES: Range<u16> = 10_000..10_100;
/// Single ports. They end where the default ports of tasks begin.
const SINGLE: Range<u16> = 11_000..20_000;
/// Ports of tasks, above their default ports.
const TASKS: Range<u16> = 30_000..32_700;

/// A loopback address whose port is free, and which no other test gets.
pub fn address() -> SocketAddr {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut unused = UNUSED.lock().expect("ports have not run out");
    loop {
        match unused.next() {
            Some(port) if TcpListener::bind(("0.0.0.0", port)).is_ok() => {
                return SocketAddr::from(([127, 0, 0, 1], port));
            }
            Some(_) => {} // Another program has it.
            None => *unused = reserve(SINGLE, 20),
        }
    }
}

/// A value for `--task-ports` that no other worker gets. Workers choose ports by the ids of tasks,
/// and the clusters of different tests have the same ids.
pub fn task_ports() -> String {
    let block = reserve(TASKS, 50);
    format!("{}-{}", block.start, block.end - 1)
}

/// A value for `seaworthy dev --port-base` that no other test gets.
pub fn dev_base() -> u16 {
    reserve(DEV_BASES, 10).start
}

/// Reserves `len` ports of `all`.
fn reserve(all: Range<u16>, len: u16) -> Range<u16> {
    let mut firsts: Vec<u16> = all.step_by(len.into()).collect();
    // Not the first free block: processes of the test that had it may still be ending.
    let start = std::process::id() as usize % firsts.len();
    firsts.rotate_left(start);
    let first = firsts.into_iter().find(|first| {
        let name = net::SocketAddr::from_abstract_name(format!("seaworthy-test-ports-{first}"));
        let socket = name.and_then(|name| UnixDatagram::bind_addr(&name));
        socket.map(std::mem::forget).is_ok()
    });
    let first = first.expect("a block of ports is free");
    first..first + len
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn no_port_is_given_twice() {
        let addresses: BTreeSet<SocketAddr> = (0..50).map(|_| address()).collect();
        assert_eq!(addresses.len(), 50);
        assert_ne!(task_ports(), task_ports());
    }
}
