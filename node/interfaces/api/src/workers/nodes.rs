//! Node routes: list managers and workers; drain, label and remove workers.

use crate::access::joining::has_join_token;
use crate::server::lists::{has_label, page};
use crate::server::request::{ApiRequest, not_found};
use crate::services::responses::{manager_info, task_info, worker_info};
use crate::workers::machines::{is_reachable, machine_status};
use api_types::header::{ReadHeader, WriteHeader};
use api_types::nodes::{LabelsRequest, NodeAnswer, NodeInfo, NodeRole, NodesAnswer};
use api_types::params::{FORCE, NAME_PREFIX, NODE, OF_ROLE, WITH_LABEL};
use api_types::services::TaskInfo;
use base::error::{Code, Error};
use base::types::{Consistency, Role, WorkerId};
use fleet::{Command, Fleet};

use manager_api::{MemberStatus, Status};
use scheduler::model::Worker;
use service::status::Availability;
use state::ClusterState;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use worker_protocol::LastContact;

pub(crate) async fn list(call: ApiRequest) -> Result<NodesAnswer, Error> {
    let (cluster, fresh, silences) = read_with_last_contacts(&call).await?;
    let status = call.api.handle.status();
    let managers = status
        .members
        .iter()
        .map(|member| manager_node(&status, member));
    let workers = cluster.fleet.view.workers.values();
    let workers = workers.map(|worker| silences.of_node(worker_info(&cluster.fleet, worker)));
    let (role, label) = (call.get(&OF_ROLE), call.get(&WITH_LABEL));
    let prefix = call.get(&NAME_PREFIX).unwrap_or_default();
    let has = |node: &NodeInfo, label: &String| {
        let worker = node.worker.as_ref();
        worker.is_some_and(|worker| has_label(&worker.labels, label))
    };
    let matches = |node: &NodeInfo| {
        role.is_none_or(|role| node.role == role)
            && node.name.starts_with(&prefix)
            && label.as_ref().is_none_or(|label| has(node, label))
    };
    let nodes = managers.chain(workers).filter(matches);
    let nodes = nodes.map(|node| with_machine(&cluster, node));
    let key = |node: &NodeInfo| [u64::from(node.role == NodeRole::Worker), node.id];
    let (nodes, next_page) = page(&call, nodes.map(|node| (key(&node), node)))?;
    Ok(NodesAnswer {
        nodes,
        next_page,
        fresh,
    })
}

/// The worker with this name, or else the manager.
pub(crate) async fn show(call: ApiRequest) -> Result<NodeAnswer, Error> {
    let name = call.required(&NODE);
    let (cluster, fresh, silences) = read_with_last_contacts(&call).await?;
    let status = call.api.handle.status();
    let (node, tasks) = match cluster.fleet.worker(&name) {
        Some(worker) => {
            let here = cluster.fleet.view.tasks.of_worker(worker.id);
            let shows_tasks = !has_join_token(&call);
            let here = here.filter(|task| shows_tasks && !task.state.is_end());
            let tasks = here.map(|task| silences.of_task(task_info(&cluster.fleet, task)));
            let node = silences.of_node(worker_info(&cluster.fleet, worker));
            (node, tasks.collect())
        }
        None => (manager(&cluster.fleet, &status, &name)?, Vec::new()),
    };
    let node = with_machine(&cluster, node);
    Ok(NodeAnswer { node, tasks, fresh })
}

fn with_machine(cluster: &ClusterState, node: NodeInfo) -> NodeInfo {
    let machine = machine_status(cluster, &node.name);
    NodeInfo { machine, ..node }
}

fn manager_node(status: &Status, member: &MemberStatus) -> NodeInfo {
    let mut node = manager_info(member);
    if !is_reachable(status, member) {
        node.status = match member.role {
            Role::Learner => "unreachable_learner".to_owned(),
            _ => "unreachable".to_owned(),
        };
    }
    node
}

/// Timeout for the leader's last contact times. The response is sent without them if they do not
/// arrive.
const LAST_CONTACT_TIMEOUT: Duration = Duration::from_secs(1);

/// Time since the leader's last contact with each worker. Only the leader knows it, in memory, so
/// this is the leader's answer to this request. Empty if there is no leader.
#[derive(Default)]
pub(crate) struct LastContacts(BTreeMap<WorkerId, LastContact>);

/// The fleet with the requested consistency, and the leader's last contact with each worker.
pub(crate) async fn read_with_last_contacts(
    call: &ApiRequest,
) -> Result<(Arc<ClusterState>, ReadHeader, LastContacts), Error> {
    if let Consistency::Local = call.consistency()? {
        // A local read sends no request to other nodes.
        let (cluster, fresh) = call.cluster().await?;
        return Ok((cluster, fresh, LastContacts::default()));
    }
    let (read, silences) = futures::future::join(call.cluster(), LastContacts::ask(call)).await;
    let (cluster, fresh) = read?;
    Ok((cluster, fresh, silences))
}

impl LastContacts {
    /// Requests the current values from the leader.
    pub(crate) async fn ask(call: &ApiRequest) -> Self {
        Self::ask_through(&call.api.handle).await
    }

    pub(crate) async fn ask_through(handle: &manager_api::Handle) -> Self {
        if handle.status().leader_info().is_none() {
            return LastContacts::default();
        }
        let asked = handle.dispatch(
            None,
            worker_protocol::Call::LastContacts,
            Some(LAST_CONTACT_TIMEOUT),
        );
        match asked.await {
            Ok(worker_protocol::Reply::LastContacts { workers }) => LastContacts(
                workers
                    .into_iter()
                    .map(|contact| (contact.worker, contact))
                    .collect(),
            ),
            _ => LastContacts::default(),
        }
    }

    /// The workers that are suspected, each with the time since its last contact.
    pub(crate) fn silent(&self) -> BTreeMap<WorkerId, Duration> {
        let silent = self.0.values().filter(|contact| contact.suspected);
        silent
            .map(|contact| (contact.worker, Duration::from_millis(contact.ago_ms)))
            .collect()
    }

    /// Adds the last contact to a worker.
    fn of_node(&self, mut node: NodeInfo) -> NodeInfo {
        if let (Some(worker), Some(silence)) = (&mut node.worker, self.0.get(&WorkerId(node.id))) {
            worker.last_seen_ms_ago = Some(silence.ago_ms);
            worker.suspected = silence.suspected;
        }
        node
    }

    /// Adds the time without contact to a task whose node is suspected.
    pub(crate) fn of_task(&self, mut task: TaskInfo) -> TaskInfo {
        let silence = task.node_id.and_then(|node| self.0.get(&node));
        let silence = silence.filter(|contact| contact.suspected && !task.state.is_end());
        task.node_last_seen_ms_ago = silence.map(|contact| contact.ago_ms);
        task
    }
}

/// The manager with this name.
fn manager(fleet: &Fleet, status: &Status, name: &str) -> Result<NodeInfo, Error> {
    let mut members = status.members.iter();
    let found = members.find(|member| member.member.name == name);
    found
        .map(|member| manager_node(status, member))
        .ok_or_else(|| {
            let members = status
                .members
                .iter()
                .map(|member| member.member.name.as_str());
            let workers = fleet.view.workers.values();
            not_found(
                "node",
                name,
                members.chain(workers.map(|worker| &*worker.name)),
            )
        })
}

/// The worker with this name. If a manager has the name, the error says so.
pub(crate) fn worker<'a>(
    fleet: &'a Fleet,
    status: &Status,
    name: &str,
) -> Result<&'a Worker, Error> {
    fleet.worker(name).ok_or_else(|| {
        let mut members = status.members.iter();
        if members.any(|member| member.member.name == name) {
            return Error::new(Code::Conflict, format!("{name} is a manager, not a worker"))
                .hint("use `seaworthy cluster members` for managers");
        }
        let workers = fleet.view.workers.values();
        not_found("worker", name, workers.map(|worker| worker.name.as_str()))
    })
}

pub(crate) async fn remove(call: ApiRequest) -> Result<WriteHeader, Error> {
    let name = worker_from_path(&call)?;
    let force = call.flag(&FORCE);
    call.commit(Command::WorkerRemove { name, force }).await
}

pub(crate) async fn drain(call: ApiRequest) -> Result<WriteHeader, Error> {
    set(call, Some(Availability::Drain), BTreeMap::new()).await
}

pub(crate) async fn activate(call: ApiRequest) -> Result<WriteHeader, Error> {
    set(call, Some(Availability::Active), BTreeMap::new()).await
}

pub(crate) async fn label(call: ApiRequest, body: LabelsRequest) -> Result<WriteHeader, Error> {
    set(call, None, body.labels).await
}

async fn set(
    call: ApiRequest,
    availability: Option<Availability>,
    labels: BTreeMap<String, Option<String>>,
) -> Result<WriteHeader, Error> {
    let name = worker_from_path(&call)?;
    let command = Command::WorkerSet {
        name,
        availability,
        labels,
    };
    call.commit(command).await
}

/// The worker's name from the path, unless it names a manager. This node may not have applied the
/// worker's registration yet, so an unknown name is no error here.
fn worker_from_path(call: &ApiRequest) -> Result<String, Error> {
    let name = call.required(&NODE);
    let (cluster, status) = (call.api.handle.cluster(), call.api.handle.status());
    match worker(&cluster.fleet, &status, &name) {
        Err(error) if error.code == Code::Conflict => Err(error),
        _ => Ok(name),
    }
}
