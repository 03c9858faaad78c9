//! The control group as the broker sees it.

use base::error::Error;
use base::records::CommandResult;
use base::types::{Consistency, NodeId, Role};
use broker::control::{ControlGroup, IsReady, Status};
use manager_api::{Condition, Handle};
use rt::net::BoxFuture;
use std::sync::Arc;
use topics::{Command, StreamsView};

pub(crate) struct BrokerControl {
    handle: Handle,
    status: tokio::sync::watch::Receiver<manager_api::Status>,
}

impl BrokerControl {
    pub(crate) fn new(handle: Handle) -> Self {
        let status = handle.subscribe_status();
        BrokerControl { handle, status }
    }
}

impl ControlGroup for BrokerControl {
    fn view(&self) -> Arc<dyn StreamsView> {
        self.handle.cluster()
    }

    fn current_view(&self) -> BoxFuture<'_, Result<Arc<dyn StreamsView>, Error>> {
        Box::pin(async move {
            let (cluster, _) = self
                .handle
                .read_cluster(Consistency::Linearizable, None)
                .await?;
            Ok(cluster as Arc<dyn StreamsView>)
        })
    }

    fn wait_for<'a>(&'a self, is_ready: IsReady<'a>) -> BoxFuture<'a, bool> {
        let mut states = self.handle.subscribe_cluster();
        Box::pin(async move {
            states
                .wait_for(|cluster| is_ready(&**cluster))
                .await
                .is_ok()
        })
    }

    fn propose<'a>(
        &'a self,
        user: &'a str,
        command: &'a Command,
    ) -> BoxFuture<'a, Result<(CommandResult, u64), Error>> {
        Box::pin(async move {
            let (result, outcome) = self.handle.for_user(user).command(command, None).await?;
            Ok((result, outcome.index))
        })
    }

    fn status(&self) -> Status {
        let cluster = self.handle.cluster();
        let status = self.status.borrow();
        let unfit = status.members.iter();
        let unfit = unfit.filter(|known| cluster.fleet.is_unfit_to_lead(&known.member.name));
        let members = status.members.iter().map(|known| NodeId(known.member.id));
        let roles = status.members.iter().map(|known| known.role);
        Status {
            voter_count: roles.filter(|role| *role != Role::Learner).count(),
            cluster_id: status.cluster_id,
            id: status.id,
            is_running: is_running(&status),
            is_leader: status.role == Role::Leader,
            feature_level: status.feature_level,
            leader: status.leader,
            connected: members
                .clone()
                .filter(|id| status.is_connected(*id))
                .collect(),
            members: members.collect(),
            unfit: unfit.map(|known| NodeId(known.member.id)).collect(),
        }
    }

    fn wait_until_running(&self) -> BoxFuture<'_, bool> {
        let mut status = self.status.clone();
        Box::pin(async move { status.wait_for(is_running).await.is_ok() })
    }

    fn id(&self) -> NodeId {
        self.status.borrow().id
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.status.borrow().is_connected(node)
    }

    fn is_removed(&self) -> bool {
        self.status.borrow().condition == Condition::Removed
    }

    fn is_primary(&self) -> bool {
        self.handle.not_primary().is_none()
    }

    fn log_time_ms(&self) -> u64 {
        self.handle.log_time_ms()
    }
}

fn is_running(status: &manager_api::Status) -> bool {
    status.condition == Condition::Running
}
