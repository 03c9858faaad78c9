//! What a broker needs of the control group. The server implements it.

use base::error::Error;
use base::records::CommandResult;
use base::types::{ClusterId, NodeId};
use futures::future::BoxFuture;
use std::sync::Arc;
use topics::{Command, StreamsView};

/// A condition on the state.
pub type IsReady<'a> = &'a (dyn Fn(&dyn StreamsView) -> bool + Sync);

pub trait ControlGroup: Send + Sync {
    /// The state that this node has applied.
    fn view(&self) -> Arc<dyn StreamsView>;

    /// The state after all commands that were acknowledged before.
    fn current_view(&self) -> BoxFuture<'_, Result<Arc<dyn StreamsView>, Error>>;

    /// Waits until the applied state `is_ready`. False: the node stops.
    fn wait_for<'a>(&'a self, is_ready: IsReady<'a>) -> BoxFuture<'a, bool>;

    /// Commits a command of `user`, who is empty for the broker itself. Returns its result and the
    /// index of its entry.
    fn propose<'a>(
        &'a self,
        user: &'a str,
        command: &'a Command,
    ) -> BoxFuture<'a, Result<(CommandResult, u64), Error>>;

    fn status(&self) -> Status;

    /// Waits until [`Status::is_running`]. False: the node stops.
    fn wait_until_running(&self) -> BoxFuture<'_, bool>;

    /// As [`Status::id`], without a copy of the members.
    fn id(&self) -> NodeId;

    /// As [`Status::is_connected`], without a copy of the members.
    fn is_connected(&self, node: NodeId) -> bool;

    /// Whether this manager was removed from the cluster.
    fn is_removed(&self) -> bool;

    /// Whether this manager may act as the primary site now. True if the cluster is not paired.
    fn is_primary(&self) -> bool;

    /// The time by which the read-only mode ends, milliseconds since the Unix epoch.
    fn log_time_ms(&self) -> u64;
}

/// This manager as a member of the control group.
#[derive(Clone, Debug)]
pub struct Status {
    pub cluster_id: ClusterId,
    pub id: NodeId,
    /// Whether it takes part in the cluster. Before, it may know neither of the two ids.
    pub is_running: bool,
    pub is_leader: bool,
    pub feature_level: u32,
    /// Zero if unknown.
    pub leader: NodeId,
    pub members: Vec<NodeId>,
    pub voter_count: usize,
    /// The members to which it is connected.
    pub connected: Vec<NodeId>,
    /// The members whose machines clients cannot use.
    pub unfit: Vec<NodeId>,
}

impl Status {
    /// Whether `node` is this manager, or one to which it is connected.
    pub fn is_connected(&self, node: NodeId) -> bool {
        node == self.id || self.connected.contains(&node)
    }
}
