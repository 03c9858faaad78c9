//! What the tasks of a host share.

use crate::Ended;
use crate::groups::GroupRoles;
use base::config::Config;
use base::knobs::Knobs;
use base::types::{GroupId, NodeId};
use rt::{Env, Event, TaskGroup};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use telemetry::Metrics;
use tokio::sync::watch;
use transport::Transport;

/// Says what a group is for, in the words of operators; none if that is unknown.
type DescribeGroup = Arc<dyn Fn(GroupId) -> Option<String> + Send + Sync>;

/// Arguments of [`Shared::new`].
pub struct Setup {
    pub env: Env,
    pub config: Config,
    pub knobs: Knobs,
    pub tasks: TaskGroup,
    pub transport: Transport,
    pub metrics: Metrics,
    pub describe_group: DescribeGroup,
}

#[derive(Clone)]
pub struct Shared {
    pub env: Env,
    pub config: Arc<Config>,
    pub knobs: Knobs,
    pub tasks: TaskGroup,
    /// Connections to peers.
    pub transport: Transport,
    pub metrics: Metrics,
    pub describe_group: DescribeGroup,
    /// Publishes the roles of this node in its groups, except the control group.
    pub roles: watch::Sender<GroupRoles>,
    /// Publishes the managers whose heartbeats arrive, without this one.
    pub(crate) live_peers: watch::Sender<BTreeSet<NodeId>>,
    /// Publishes the free disk space that the control group needs for copies of its state, bytes.
    pub(crate) reserved_bytes: watch::Sender<u64>,
    /// Publishes a directory on the volume of the other groups.
    pub groups_volume: watch::Sender<PathBuf>,
}

impl Shared {
    pub fn new(setup: Setup) -> Self {
        Shared {
            groups_volume: watch::Sender::new(setup.config.data_dir.clone()),
            env: setup.env,
            config: Arc::new(setup.config),
            knobs: setup.knobs,
            tasks: setup.tasks,
            transport: setup.transport,
            metrics: setup.metrics,
            describe_group: setup.describe_group,
            roles: watch::Sender::default(),
            live_peers: watch::Sender::default(),
            reserved_bytes: watch::Sender::default(),
        }
    }

    /// Records in the journal that the node has failed.
    pub fn record_failure(&self, reason: &str) -> Ended {
        let reason = reason.to_owned();
        self.env.journal.record(Event::Poisoned {
            reason: reason.clone(),
        });
        Ended {
            reason,
            poisoned: true,
        }
    }
}
