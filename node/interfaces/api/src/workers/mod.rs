//! Worker routes. Registrations, heartbeats and reports go to the leader; every manager serves
//! assignments.

pub(crate) mod access;
mod address;
pub(crate) mod images;
pub(crate) mod machines;
pub(crate) mod nodes;
pub(crate) mod uploads;

use crate::server::request::{ApiRequest, invalid};
use crate::workers::access::{check_incarnation, proven_ca};
use crate::workers::address::{
    check_address, check_replacement, check_role_label, confirm_address,
};
use ::access::AuthMode;
use api_types::params::{ASSIGNMENTS_VERSION, CLUSTER, ENDPOINTS_INDEX, EPOCH, WAIT_MS, WORKER};
use base::error::{Code, Error};
use base::sync::lock;
use base::types::WorkerId;
use identity::Subject;
use manager::assignments;
use manager_api::security::certificates::Issuer;
use manager_api::{Handle, manager_addresses};
use state::ClusterState;
use std::time::Duration;
use worker_protocol::floating_ip::{AddressStatus, REASON_CHARS_MAX};
use worker_protocol::preparation::Preparations;
use worker_protocol::report::{Observation, WorkerReports};
use worker_protocol::{AssignmentsAnswer, EndpointsAnswer, HeartbeatCall, RegisterCall};

const WAIT_MS_MAX: u64 = 60_000;

/// Pause before the response to a worker that polls without pause, for each of its tasks: a hundred
/// times the cost of one task in a response.
const BATCH_DELAY_PER_TASK: Duration = Duration::from_micros(400);
/// Upper limit of this pause.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(100);
/// Pause between a change of the fleet and the look at its published tasks.
const ENDPOINTS_DELAY: Duration = Duration::from_millis(20);

pub(crate) async fn register(
    call: ApiRequest,
    mut body: RegisterCall,
) -> Result<worker_protocol::Reply, Error> {
    check_limits(body.worker_state.tasks.values())?;
    let request = body.signing_request.clone();
    let handle = call.api.handle.clone();
    let managers = manager_addresses(&handle.status());
    let (caller, cluster) = (call.connected.connection.address(), handle.cluster());
    let is_unproven = check_address(&body, caller, &managers, &cluster.fleet)?;
    check_replacement(&body, caller, &handle.status(), &cluster)?;
    check_role_label(&mut body, caller, &managers, &cluster.fleet)?;
    // Otherwise anybody can run anything on the workers.
    if is_unproven && handle.auth_mode() == AuthMode::Required {
        confirm_address(&call.api, &body.machine).await?;
    }
    let registration = worker_protocol::Call::Register(Box::new(body));
    let mut answer = handle.dispatch(None, registration, call.timeout()).await?;
    if let worker_protocol::Reply::Registered {
        worker,
        certificate,
        ..
    } = &mut answer
        && let Some(request) = request
    {
        *certificate = issue_certificate(&handle, *worker, &request).await;
    }
    Ok(answer)
}

/// The certificate of a worker that has just registered. None if this manager cannot issue one now:
/// the worker asks again.
async fn issue_certificate(handle: &Handle, worker: WorkerId, request: &str) -> Option<String> {
    let der = identity::request::from_pem(request).unwrap_or_default();
    let issuer = Issuer::new(handle, handle.vault().ok()?.clone());
    let issued = issuer.issue(Subject::Worker(worker), &der).await;
    issued
        .inspect_err(|error| tracing::warn!(%worker, %error, "no certificate issued"))
        .ok()
}

pub(crate) async fn heartbeat(
    call: ApiRequest,
    body: HeartbeatCall,
) -> Result<worker_protocol::Reply, Error> {
    check_cluster(&call)?;
    if !body.probes.is_within_limits() {
        return Err(invalid(
            "the heartbeat has too many or too long probe results",
        ));
    }
    let body = HeartbeatCall {
        authority: proven_ca(&call, body.worker),
        ..body
    };
    forward_to_leader(call, worker_protocol::Call::Heartbeat(body)).await
}

pub(crate) async fn report(
    call: ApiRequest,
    body: WorkerReports,
) -> Result<worker_protocol::Reply, Error> {
    check_cluster(&call)?;
    let reports = body.reports.iter().chain(&body.unsaved);
    check_limits(reports.map(|report| &report.observation))?;
    for report in &body.addresses {
        if matches!(&report.status, AddressStatus::Unable(why) if why.chars().count() > REASON_CHARS_MAX)
        {
            return Err(invalid("the report about a floating IP is too long"));
        }
    }
    forward_to_leader(call, worker_protocol::Call::Report(body)).await
}

/// Refuses what would grow the replicated state without a bound.
fn check_limits<'o>(mut tasks: impl Iterator<Item = &'o Observation>) -> Result<(), Error> {
    if tasks.all(Observation::is_within_limits) {
        return Ok(());
    }
    let message = format!("a task has more than {} ports", Observation::PORTS_MAX);
    Err(invalid(message))
}

/// Refuses a worker whose session is with another cluster. A restored cluster knows the workers of
/// the old one and may have its addresses, but must not take them over until they register. The
/// worker tries the next manager, because the old cluster may still run.
fn check_cluster(call: &ApiRequest) -> Result<(), Error> {
    let own = call.api.handle.subscribe_status().borrow().cluster_id;
    let theirs = call.required(&CLUSTER);
    if theirs == own {
        return Ok(());
    }
    let message =
        format!("the worker is registered with cluster {theirs}, but this is cluster {own}");
    let hint = "the worker registers again if no manager of its cluster responds";
    let mut error = Error::new(Code::Conflict, message).hint(hint);
    error.retryable = true;
    Err(error)
}

async fn forward_to_leader(
    call: ApiRequest,
    worker_call: worker_protocol::Call,
) -> Result<worker_protocol::Reply, Error> {
    let handle = &call.api.handle;
    handle.dispatch(None, worker_call, call.timeout()).await
}

/// Responds when there are newer assignments than the worker
/// has, or after `wait_ms`. If the session has ended, the response is a conflict error and the
/// worker registers again.
pub(crate) async fn assignments(call: ApiRequest) -> Result<AssignmentsAnswer, Error> {
    check_cluster(&call)?;
    let (worker, epoch) = (call.required(&WORKER), call.required(&EPOCH));
    let assignments_version = call.required(&ASSIGNMENTS_VERSION);
    let wait = call.get(&WAIT_MS).unwrap_or(0).min(WAIT_MS_MAX);
    let handle = &call.api.handle;
    let mut workers = handle.subscribe_workers();
    let status = handle.subscribe_status();
    let mut waited = call.api.clock.sleep(Duration::from_millis(wait));
    let at_once = {
        let (cluster, applied) = (handle.cluster(), status.borrow().applied_index);
        let has_changes =
            assignments::newer_record(&cluster, applied, worker, epoch, assignments_version)?;
        let has_changes = has_changes.filter(|_| assignments_version > 0);
        has_changes.map(|_| cluster.fleet.view.tasks.of_worker(worker).count())
    };
    if let Some(tasks) = at_once {
        wait_for_more(&call, tasks).await?;
    }
    let found = loop {
        workers.mark_unchanged();
        let cluster = handle.cluster();
        let applied = status.borrow().applied_index;
        let newer = assignments::newer(&cluster, applied, worker, epoch, assignments_version)?;
        if let Some(newer) = newer {
            break Some((cluster, newer));
        }
        tokio::select! {
            biased; // Shutdown first, and new assignments before the timeout.
            () = call.api.closing.cancelled() => return Err(stopping()),
            changed = workers.changed() => changed.map_err(|_| stopping())?,
            () = &mut waited => break None,
        }
    };
    let mut preparations = Preparations::default();
    let mut storage = None;
    let found = match found {
        None => None,
        Some((cluster, mut given)) => {
            check_incarnation(&call, &cluster.fleet, worker)?;
            let node = status.borrow().id;
            if given
                .tasks
                .iter()
                .any(|task| task.spec.secret_names().next().is_some())
            {
                let vault = handle.vault()?;
                vault
                    .add_secrets(&cluster, node, worker, &mut given)
                    .await?;
            }
            storage = cluster.fleet.desired_storage(worker);
            preparations = assignments::preparations(&cluster.fleet, worker);
            if !preparations.requests.is_empty() {
                let vault = handle.vault()?;
                vault
                    .add_preparation_secrets(&cluster, node, worker, &mut preparations)
                    .await?;
            }
            Some(given)
        }
    };
    let managers = manager_addresses(&status.borrow());
    let trust = handle.trust();
    Ok(AssignmentsAnswer {
        assignments: found,
        storage,
        preparations,
        pulls: pulls(&call, worker).await?,
        managers,
        auth: handle.auth_mode(),
        authority: trust.map(|trust| trust.version()),
    })
}

/// The images that a worker of a standby must have.
async fn pulls(
    call: &ApiRequest,
    worker: WorkerId,
) -> Result<Vec<worker_protocol::assignment::Pull>, Error> {
    let (handle, cluster) = (&call.api.handle, call.api.handle.cluster());
    let mut pulls = cluster.fleet.pulls(worker);
    if !pulls.is_empty() {
        check_incarnation(call, &cluster.fleet, worker)?;
        if let Ok(vault) = handle.vault() {
            vault
                .add_credentials(&cluster, handle.status().id, worker, &mut pulls)
                .await;
        }
    }
    Ok(pulls)
}

/// Responds when healthy tasks behind published ports have changed, or after `wait_ms`.
pub(crate) async fn endpoints(call: ApiRequest) -> Result<EndpointsAnswer, Error> {
    check_cluster(&call)?;
    let (worker, after) = (call.required(&WORKER), call.required(&ENDPOINTS_INDEX));
    let wait = call.get(&WAIT_MS).unwrap_or(0).min(WAIT_MS_MAX);
    let handle = &call.api.handle;
    handle.wait_until_loaded(call.timeout()).await?;
    let mut states = handle.subscribe_cluster();
    let mut waited = call.api.clock.sleep(Duration::from_millis(wait));
    loop {
        let cluster = states.borrow_and_update().clone();
        if let Some(mut answer) = newer_endpoints(&call, &cluster, worker, after) {
            if let Ok(vault) = handle.vault() {
                let node = handle.status().id;
                vault
                    .add_certificates(&cluster, node, worker, &mut answer)
                    .await;
            }
            return Ok(answer);
        }
        tokio::select! {
            biased; // Shutdown first, and changes before the timeout.
            () = call.api.closing.cancelled() => return Err(stopping()),
            changed = states.changed() => changed.map_err(|_| stopping())?,
            () = &mut waited => {
                let unchanged = EndpointsAnswer { index: after, ..EndpointsAnswer::default() };
                return Ok(unchanged);
            }
        }
        // One answer for all changes that follow each other.
        call.api.clock.sleep(ENDPOINTS_DELAY).await;
    }
}

/// The managers that serve etcd's protocol, with the address.
pub(crate) fn etcd_ports(handle: &manager_api::Handle) -> Vec<(u64, String)> {
    let members = handle.status().members.into_iter();
    let ports = members.map(|status| (status.member.id, status.member.etcd));
    ports.filter(|(_, address)| !address.is_empty()).collect()
}

fn newer_endpoints(
    call: &ApiRequest,
    cluster: &ClusterState,
    worker: WorkerId,
    after: u64,
) -> Option<EndpointsAnswer> {
    let mut endpoints = lock(&call.api.endpoints);
    endpoints.update_with(cluster, &|| etcd_ports(&call.api.handle));
    endpoints.newer(worker, after)
}

/// Waits for further changes. A worker for which changes are available immediately is polling
/// without pause, and each response contains all of its `tasks`. First requests, and requests that
/// wait for changes, do not take this pause.
async fn wait_for_more(call: &ApiRequest, tasks: usize) -> Result<(), Error> {
    let tasks = u32::try_from(tasks).unwrap_or(u32::MAX);
    let pause = BATCH_DELAY_PER_TASK.saturating_mul(tasks);
    let mut pause = call.api.clock.sleep(pause.min(BATCH_DELAY_MAX));
    tokio::select! {
        biased; // Shutdown first.
        () = call.api.closing.cancelled() => Err(stopping()),
        () = &mut pause => Ok(()),
    }
}

fn stopping() -> Error {
    Error::new(Code::ShuttingDown, "this node is stopping").hint("use another manager")
}
