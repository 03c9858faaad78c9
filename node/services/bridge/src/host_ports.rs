//! Holds the ports of the machine that a container has with `mode = "host"`.
//!
//! A DNAT rule would take a port from any program, also from sshd. So it exists only while the
//! worker has the sockets. On these, the proxy gets the connections that the kernel does not
//! translate: from loopback addresses and from containers.

use crate::network::Bridge;
use crate::supervisor::HostPort;
use proxy::Named;
use worker_protocol::assignment::Assignment;

/// Holds all host ports of a task until the result is dropped.
pub(crate) async fn hold(bridge: &Bridge, own: &Assignment) -> Result<Vec<HostPort>, String> {
    let mut held = Vec::new();
    for port in own.spec.host_ports() {
        if bridge.task_ports.contains(&port) {
            return Err(format!(
                "host port {port} is one of the worker's --task-ports: use another port"
            ));
        }
        let used = |error: std::io::Error| {
            format!(
                "cannot use host port {port}: {error}; free it on this worker, or use another port"
            )
        };
        let named = Named {
            name: format!("{}.{}", own.slot, own.spec.name),
            stack: None,
            port,
        };
        held.push(bridge.proxy.hold_host_port(named).await.map_err(used)?);
    }
    Ok(held)
}
