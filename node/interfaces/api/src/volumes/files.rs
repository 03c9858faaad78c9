//! Requests to workers for the files of volumes.

use super::connections::WorkerConnection;
use crate::Api;
use crate::services::logs::{self, Clusters, NodeResponse, WorkerRequest};
use api_types::exec::INCARNATION_HEADER;
use base::error::{Code, Error};
use base::feature_level::V0_3;
use base::sync::lock;
use base::types::{TaskId, WorkerId};
use bytes::Bytes;
use fleet::Fleet;
use prost::Message;
use rand_core::Rng;
use scheduler::model::{Status, Transfer, Volume};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tls::Expected;
use worker_protocol::assignment::{Attachment, volume_dir};
use worker_protocol::segments::{self, Listing};
use worker_protocol::volume::{
    ARCHIVE_END, Action, PATH, Progress, Read, Request, Snapshot, Write, decode, encode,
};

/// An unreachable worker must not delay the next suspension on the others.
const SUSPEND_TIMEOUT: Duration = Duration::from_secs(1);

/// A random id that is exact in JSON.
pub(super) fn new_session(api: &Api) -> u64 {
    lock(&api.token_rng).next_u64() >> 11
}

pub(super) async fn add_to_snapshot(
    api: &Api,
    fleet: &Fleet,
    volume: &Volume,
    snapshot: Snapshot,
) -> Result<(), Error> {
    let Some(worker) = volume.worker.filter(|_| volume.copy.is_some()) else {
        return Ok(());
    };
    let request = for_volume(fleet, volume, Action::Snapshot(snapshot))?;
    match ask(api, fleet, worker, &request, b"").await {
        // The worker cannot decode the action.
        Err(error) if error.code == Code::InvalidArgument => {
            let name = fleet.view.worker_name(worker);
            let message = format!("worker {name} is too old for a consistent copy: upgrade it");
            Err(Error::new(Code::Conflict, message))
        }
        asked => asked.map(drop),
    }
}

/// An application's health check often queries the database of its stack, also from another worker.
pub(super) async fn suspend_checks(api: &Api, fleet: &Fleet, volume: &Volume) {
    let specs = fleet
        .view
        .services
        .values()
        .map(|service| &service.current.spec);
    let users = specs.filter(|spec| spec.uses_volume(&volume.name, spec.replicas));
    let stacks = BTreeSet::from_iter(users.filter_map(|spec| spec.stack.clone()));
    let mut checked = BTreeMap::<_, Vec<_>>::new();
    for service in fleet.view.services.values() {
        let spec = &service.current.spec;
        if spec.health.is_none()
            || spec
                .stack
                .as_ref()
                .is_none_or(|stack| !stacks.contains(stack))
        {
            continue;
        }
        for task in fleet
            .view
            .tasks
            .of_service(service.id)
            .filter(|task| task.is_live())
        {
            if let Some(worker) = task.worker.filter(|_| task.worker != volume.worker) {
                checked.entry(worker).or_default().push(task.id);
            }
        }
    }
    let request = &Request {
        dir: volume_dir(&volume.name, volume.copy),
        action: Action::SuspendChecks,
        replicated: None,
    };
    let asking = futures::future::join_all(checked.into_iter().map(|(worker, tasks)| async move {
        ask(api, fleet, worker, request, &base::records::write(&tasks)).await
    }));
    api.clock.timeout(SUSPEND_TIMEOUT, asking).await.ok(); // The backup is correct regardless.
}

pub(super) async fn read(
    api: &Api,
    fleet: &Fleet,
    volume: &Volume,
    read: Read,
) -> Result<(Progress, Bytes), Error> {
    let Some(worker) = volume.worker.filter(|_| volume.copy.is_some()) else {
        if read.offset > 0 {
            return Err(Error::new(Code::NotFound, "the export has ended"));
        }
        let progress = Progress {
            pause_ms: Some(0),
            ..Progress::COMPLETE
        };
        return Ok((progress, ARCHIVE_END.into()));
    };
    let read = Read {
        is_lost: volume.is_lost,
        ..read
    };
    let request = for_volume(fleet, volume, Action::Read(read))?;
    ask(api, fleet, worker, &request, b"").await
}

pub(super) async fn read_segments(
    api: &Api,
    fleet: &Fleet,
    volume: &Volume,
    session: u64,
    request: &segments::Request,
) -> Result<(Progress, Bytes), Error> {
    let Some(worker) = volume.worker.filter(|_| volume.copy.is_some()) else {
        return read_unused(volume, request);
    };

    let head = match volume.transfer {
        Some(import) if import.is_in_place() && import.copy.0 == session => {
            for_transfer(fleet, &volume.name, import, Action::ComparePatch)?
        }
        _ => for_volume(fleet, volume, Action::Segments { session })?,
    };
    let asked = ask(api, fleet, worker, &head, &request.encode_to_vec()).await;
    let release = fleet
        .worker_details
        .get(&worker)
        .map(|details| &details.release);
    match asked {
        // The worker cannot decode the action.
        Err(error)
            if error.code == Code::InvalidArgument
                && release.is_some_and(|release| !release.reads(V0_3)) =>
        {
            let name = fleet.view.worker_name(worker);
            let message = format!("worker {name} is too old for this backup: upgrade it");
            Err(Error::new(Code::Conflict, message))
        }
        asked => asked,
    }
}

/// A volume that no task has used yet is an archive without segments.
fn read_unused(volume: &Volume, request: &segments::Request) -> Result<(Progress, Bytes), Error> {
    let conflict = |why| Error::new(Code::Conflict, why);
    volume.check_has_files().map_err(conflict)?;

    let listing = Listing {
        is_last: true,
        ..Listing::default()
    };
    match request.action {
        Some(segments::Action::List(0)) => {
            Ok((Progress::default(), listing.encode_to_vec().into()))
        }
        Some(segments::Action::Release(())) => Ok(Default::default()),
        _ => Err(Error::new(Code::NotFound, "the export has ended")),
    }
}

/// Fails with `not_found` if the worker lacks earlier parts.
pub(super) async fn write(
    api: &Api,
    fleet: &Fleet,
    (name, transfer): (&str, Transfer),
    write: Write,
    part: &[u8],
) -> Result<Progress, Error> {
    let write = Write {
        size_bytes: transfer.size_bytes,
        ..write
    };
    let action = match transfer.image_bytes {
        Some(_) if transfer.is_in_place() => Action::WritePatch(write),
        Some(image_bytes) => Action::WriteImage { write, image_bytes },
        None if let Some(base) = old_copy(fleet, name).filter(|_| transfer.is_patch) => {
            Action::WriteDelta { write, base }
        }
        None => Action::Write(write),
    };
    let is_image = transfer.image_bytes.is_some();
    let request = for_transfer(fleet, name, transfer, action)?;
    let (progress, _) = match ask(api, fleet, transfer.to, &request, part).await {
        // The worker cannot decode the action.
        Err(error) if is_image && error.code == Code::InvalidArgument => {
            let name = fleet.view.worker_name(transfer.to);
            let message = format!("worker {name} is too old to import an image: upgrade it");
            return Err(Error::new(Code::Conflict, message));
        }
        asked => asked?,
    };

    // The files of an image may still be copied after its last part.
    let must_be_complete = write.is_last && (!is_image || transfer.is_in_place());
    let end = write.offset.saturating_add(part.len() as u64);
    if !progress.is_complete && (must_be_complete || progress.offset < end) {
        let message = format!(
            "the worker expects offset {} of the archive, not {}",
            progress.offset, write.offset
        );
        return Err(Error::new(Code::NotFound, message).hint("it may have restarted: begin again"));
    }
    Ok(progress)
}

/// A request about the current copy of a volume.
pub(super) fn for_volume(fleet: &Fleet, volume: &Volume, action: Action) -> Result<Request, Error> {
    let complete = volume.check_is_complete();
    complete.map_err(|why| Error::new(Code::Conflict, why))?;

    let replicated = volume.copy.filter(|_| volume.is_replicated);
    Ok(Request {
        dir: volume_dir(&volume.name, volume.copy),
        action,
        replicated: replicated
            .map(|copy| attachment(fleet, &volume.name, copy))
            .transpose()?,
    })
}

/// A request about the new copy of the volume `name`.
pub(super) fn for_transfer(
    fleet: &Fleet,
    name: &str,
    transfer: Transfer,
    action: Action,
) -> Result<Request, Error> {
    let old = old_copy(fleet, name);
    let copy = old
        .filter(|_| transfer.is_in_place())
        .unwrap_or(transfer.copy);
    let replicated = transfer
        .is_replicated
        .then(|| attachment(fleet, name, copy));
    Ok(Request {
        dir: volume_dir(name, Some(transfer.copy)),
        action,
        replicated: replicated.transpose()?,
    })
}

fn old_copy(fleet: &Fleet, name: &str) -> Option<TaskId> {
    fleet.view.volumes.get(name)?.copy
}

/// Without it, the worker would use an empty local directory.
fn attachment(fleet: &Fleet, name: &str, copy: TaskId) -> Result<Attachment, Error> {
    fleet.attachment(name, copy).ok_or_else(|| {
        let message = format!("the replicas of volume {name} are not placed yet");
        Error::new(Code::Overloaded, message)
    })
}

pub(super) fn check_ready(fleet: &Fleet, worker: WorkerId) -> Result<(), Error> {
    let state = match fleet.view.workers.get(&worker).map(|worker| worker.status) {
        Some(Status::Ready) => return Ok(()),
        Some(_) => "is down",
        None => "was removed",
    };
    Err(Error::new(
        Code::Conflict,
        format!("worker {} {state}", fleet.view.worker_name(worker)),
    ))
}

pub(super) async fn ask(
    api: &Api,
    fleet: &Fleet,
    worker: WorkerId,
    request: &Request,
    part: &[u8],
) -> Result<(Progress, Bytes), Error> {
    check_ready(fleet, worker)?;
    let incarnation = fleet
        .worker_details
        .get(&worker)
        .map_or(0, |details| details.incarnation.0);
    let body = Bytes::from(encode(request, part));
    let request = || WorkerRequest {
        head: http::Request::post(PATH).header(INCARNATION_HEADER, incarnation),
        body: body.clone(),
    };

    let sending = send(api, worker, logs::address_of(fleet, worker), request);
    let asked = logs::await_response(api, fleet, worker, sending).await;
    let response = asked.map_err(|error| match error.code {
        Code::Unreachable => error,
        // These requests may be repeated, also if the error is the worker's.
        code => Error::new(
            code,
            format!("{}: {}", fleet.view.worker_name(worker), error.message),
        ),
    })?;
    let unreadable = || Error::new(Code::Internal, "the worker's response cannot be decoded");
    let (progress, part) = decode(&response.body).ok_or_else(unreadable)?;
    Ok((progress, response.body.slice_ref(part)))
}

/// Repeats the request on a new connection if the worker has closed an idle one.
async fn send(
    api: &Api,
    worker: WorkerId,
    address: &str,
    request: impl Fn() -> WorkerRequest,
) -> Result<NodeResponse, String> {
    let connections = &api.worker_connections;
    if let Some(mut connection) = connections.take(worker, api.clock.now())
        && let Ok(response) = request().send(&mut connection.http, address).await
    {
        connections.put_back(connection);
        return Ok(response);
    }

    let mut connection = WorkerConnection {
        worker,
        opened_at: api.clock.now(),
        http: logs::connect(api, Expected::Worker(worker), address, Clusters::Own).await?,
    };
    let response = request().send(&mut connection.http, address).await?;
    connections.put_back(connection);
    Ok(response)
}
