//! Holds the ports of the machine that a container has with `mode = "host"`.
//!
//! A DNAT rule would take a port from any program, also from sshd. So it exists only while the
//! worker has the sockets. These also get the connections that the kernel does not translate: from
//! loopback addresses and from containers.

use crate::gateway::ERROR_PAUSE;
use crate::network::Bridge;
use fleet::assignment::Assignment;
use proxy::{Named, Proxy};
use tokio::net::{TcpListener, UdpSocket};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Holds all host ports of a task until the result is dropped.
pub(crate) async fn hold(
    bridge: &Bridge,
    proxy: &Proxy,
    own: &Assignment,
) -> Result<DropGuard, String> {
    let stop = CancellationToken::new();
    let guard = stop.clone().drop_guard();
    for port in own.spec.host_ports() {
        if bridge.task_ports.contains(&port) {
            return Err(format!(
                "host port {port} is one of the worker's --task-ports: use another port"
            ));
        }
        let address = format!("{}:{port}", bridge.publish_host);
        let used = |error: std::io::Error| {
            format!(
                "cannot use host port {port}: {error}; free it on this worker, or use another port"
            )
        };
        let tcp = TcpListener::bind(&address).await.map_err(used)?;
        let udp = UdpSocket::bind(&address).await.map_err(used)?;
        let named = Named {
            name: format!("{}.{}", own.slot, own.spec.name),
            stack: None,
            port,
        };
        let (proxy, clock, stop) = (proxy.clone(), bridge.clock.clone(), stop.clone());
        bridge.tasks.spawn(async move {
            while let Some(accepted) = stop.run_until_cancelled(tcp.accept()).await {
                match accepted {
                    Ok((client, from)) => {
                        crate::gateway::adopt(&proxy, named.clone(), from.ip(), client)
                    }
                    Err(_) => clock.sleep(ERROR_PAUSE).await,
                }
            }
            drop(udp);
        });
    }
    Ok(guard)
}
