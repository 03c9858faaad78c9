//! The interface between a worker and its proxy.
//!
//! On a real machine the proxy is a process of its own (crate `bridge`). In the simulator and in
//! unit tests it is a part of the worker.

use crate::floating_ip::{Addresses, Nat};
use api_types::traffic::WorkerTraffic;
use proxy::tunnel::Auth;
use proxy::{Proxy, Table};
use rt::net::BoxFuture;
use std::sync::Arc;
use tokio::sync::watch;

/// Errors are sentences for the operator.
pub trait ProxyHandle: Send + Sync {
    /// Called once, before all other methods, when the worker has locked its directory. The proxy
    /// follows `tables` while the result is polled.
    fn run(&self, tables: watch::Receiver<Arc<Table>>) -> BoxFuture<'static, ()>;

    /// For tunnels. A proxy inside its worker serves no containers, and has none.
    fn follow_auth(&self, _auth: watch::Receiver<Auth>) {}

    /// For floating IPs. Called once. A proxy inside its worker has none.
    fn addresses(&self, _env: &rt::Env, _nat: Nat) -> Option<Arc<dyn Addresses>> {
        None
    }

    /// Whether it has a listening socket at this address of its table.
    fn listens_on(&self, host: &str, port: u16) -> bool;

    /// Ports and routes that do not work.
    fn problems(&self) -> Vec<String>;

    /// The connections to each service.
    fn traffic(&self) -> BoxFuture<'_, Result<WorkerTraffic, String>>;

    /// The worker has stopped without its tasks: the proxy keeps what it has now, whatever the
    /// worker drops afterwards.
    fn detach(&self) -> BoxFuture<'_, ()>;

    /// The worker has stopped with all its tasks: the proxy must not outlive it.
    fn stop(&self) -> BoxFuture<'_, ()>;
}

/// A proxy in the task group of its worker, with which it ends.
impl ProxyHandle for Proxy {
    fn run(&self, tables: watch::Receiver<Arc<Table>>) -> BoxFuture<'static, ()> {
        Box::pin(Proxy::run(self.clone(), tables))
    }

    fn listens_on(&self, host: &str, port: u16) -> bool {
        Proxy::listens_on(self, host, port)
    }

    fn problems(&self) -> Vec<String> {
        Proxy::problems(self)
    }

    fn traffic(&self) -> BoxFuture<'_, Result<WorkerTraffic, String>> {
        Box::pin(async {
            let services = self.counts();
            Ok(WorkerTraffic {
                relayed: 0, // The worker relays, not its proxy.
                connections: self.connections(),
                services,
                unreached: self.tunnels().unreached(),
                ..WorkerTraffic::default()
            })
        })
    }

    fn detach(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}
