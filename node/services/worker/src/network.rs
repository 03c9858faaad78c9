//! The interface between a worker and the network of its containers. The crate `bridge` implements
//! it for Linux.

use base::types::TaskId;
use rt::net::BoxFuture;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use worker_protocol::assignment::Assignment;
pub use worker_protocol::config::{NetworkConfig, NetworkMode, SUBNET_PREFIX_LEN};

/// How the containers of a worker are connected.
#[derive(Clone)]
pub enum Networking {
    /// Each one has its own namespace and address.
    Own(Arc<dyn Network>),
    /// They share the network of the machine, for this reason.
    Host(String),
    /// None may start. The text has the reason and the remedy.
    Refused(String),
}

impl Default for Networking {
    fn default() -> Self {
        Networking::Host("it was started with --container-network host".to_owned())
    }
}

impl Networking {
    pub(crate) fn own(&self) -> Option<&dyn Network> {
        match self {
            Networking::Own(network) => Some(&**network),
            Networking::Host(_) | Networking::Refused(_) => None,
        }
    }

    pub(crate) fn remove_command(&self, task: TaskId, attempt: u32) {
        if let Some(network) = self.own() {
            network.remove_command(task, attempt);
        }
    }

    pub(crate) async fn close(&self) {
        if let Some(network) = self.own() {
            network.close().await;
        }
    }
}

/// What the runtime needs to start a container in its network.
pub struct Attachment {
    /// The address under which it reaches the machine.
    pub gateway: Ipv4Addr,
    pub namespace: PathBuf,
    /// The text of its `/etc/resolv.conf`.
    pub resolv_conf: String,
}

/// Errors are sentences for the operator.
pub trait Network: Send + Sync {
    /// Takes over the tasks of an earlier run, each with the attempt that still runs. Called once,
    /// before all other methods. They are containers, or have `cluster_dns`.
    fn resume(&self, tasks: Vec<(Arc<Assignment>, Option<u32>)>) -> BoxFuture<'_, ()>;

    /// Chooses the address that a task has until `release`.
    fn allocate(&self, task: TaskId) -> BoxFuture<'_, Result<Ipv4Addr, String>>;

    /// Takes a port of the machine for tunnels to the task, until `release`. False if it is used.
    fn reserve_port(&self, task: TaskId, port: u16) -> bool;

    /// Creates the namespace of an attempt, and forwards the ports of the task to it.
    fn attach(
        &self,
        assignment: Arc<Assignment>,
        attempt: u32,
    ) -> BoxFuture<'_, Result<Attachment, String>>;

    /// The container has entered its namespace. From now on, the namespace ends with it.
    fn started(&self, task: TaskId) -> BoxFuture<'_, ()>;

    /// The attempt has ended, or could not start. Idempotent.
    fn detach(&self, task: TaskId, attempt: u32) -> BoxFuture<'_, ()>;

    /// Lets an attempt of a task without an image use the name server. Returns the text of its
    /// `/etc/resolv.conf`.
    fn add_command(
        &self,
        task: TaskId,
        attempt: u32,
        stack: Option<String>,
    ) -> BoxFuture<'_, Result<String, String>>;

    /// Such an attempt has ended, or could not start. Idempotent.
    fn remove_command(&self, task: TaskId, attempt: u32);

    /// Frees the address and the ports of a task.
    fn release(&self, task: TaskId);

    /// The worker stops. Removes the network from the machine, unless tasks still use it.
    fn close(&self) -> BoxFuture<'_, ()>;

    /// Why the network does not work now.
    fn problem(&self) -> Option<String>;
}
