//! Volume routes. The files of a volume pass through a manager part by part: `files` asks the
//! workers, and `transfers` is the leader's work on moves, imports and deletions.

pub(crate) mod connections;
mod files;
pub(crate) mod replicas;
pub(crate) mod seeds;
pub(crate) mod transfers;

use crate::access::stacks::Visibility;
use crate::access::{caller_grants, forbidden};
use crate::server::lists::{is_called, page};
use crate::server::reply::content_response;
use crate::server::request::{ApiRequest, invalid, not_found};
use crate::services::responses::{VolumeUsers, volume_info};
use api_types::header::WriteHeader;
use api_types::params::{
    ARCHIVE, DUMP, FROM_OFFSET, LAST_PART, MAX_PAUSE_MS, NAME_PREFIX, ON_NODE, VOLUME, WITH_EXPORT,
};
use api_types::volumes::{
    ArchivePart, ArchiveStarted, ArchiveWritten, ConvertVolumeRequest, ImportRequest, MoveRequest,
    MoveStarted, PromoteVolumeRequest, VolumeAnswer, VolumeInfo, VolumeRequest, VolumesAnswer,
};
use axum::response::Response;
use base::error::{Code, Error};
use base::types::TaskId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use fleet::{Command, Fleet};
use http::StatusCode;
use identity::permissions::{Grants, Kind};
use prost::Message;
use scheduler::model::{Transfer, Volume};
use worker_protocol::segments::{self, CONTENTS_BYTES, SEGMENT_BYTES_MAX};
use worker_protocol::volume::{PART_BYTES_MAX, Read, Snapshot, Write};

/// The default and the highest value of [`MAX_PAUSE_MS`].
const PAUSE_MS_DEFAULT: u64 = 20_000;
const PAUSE_MS_MAX: u64 = 3_600_000;

pub(crate) async fn list(call: ApiRequest) -> Result<VolumesAnswer, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let users = VolumeUsers::of(&cluster.fleet);
    let visible = Visibility::of(&call)?;
    let volumes = cluster
        .fleet
        .view
        .volumes
        .values()
        .filter(|volume| visible.includes(Kind::Volume, volume.stack.as_deref(), &volume.name));
    let volumes = volumes.map(|volume| volume_info(&cluster.fleet, &users, volume));
    let prefix = call.get(&NAME_PREFIX).unwrap_or_default();
    let node = call.get(&ON_NODE);
    let is_on = |volume: &VolumeInfo, wanted: &String| match (volume.node_id, &volume.node) {
        (Some(id), Some(name)) => is_called(wanted, id.0, name),
        _ => false,
    };
    let volumes = volumes.filter(|volume| {
        volume.name.starts_with(&prefix) && node.as_ref().is_none_or(|node| is_on(volume, node))
    });
    let (volumes, next_page) = page(&call, volumes.map(|volume| (volume.name.clone(), volume)))?;
    Ok(VolumesAnswer {
        volumes,
        next_page,
        fresh,
    })
}

pub(crate) async fn show(call: ApiRequest) -> Result<VolumeAnswer, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let volume = find(&call, &cluster.fleet)?;
    let volume = volume_info(&cluster.fleet, &VolumeUsers::of(&cluster.fleet), volume);
    Ok(VolumeAnswer { volume, fresh })
}

pub(crate) async fn create(call: ApiRequest, body: VolumeRequest) -> Result<WriteHeader, Error> {
    let VolumeRequest { name, node, stack } = body;
    call.commit(Command::VolumeCreate {
        name,
        worker: node,
        stack,
    })
    .await
}

pub(crate) async fn remove(call: ApiRequest) -> Result<WriteHeader, Error> {
    let name = call.required(&VOLUME);
    call.commit(Command::VolumeRemove { name }).await
}

pub(crate) async fn start_move(call: ApiRequest, body: MoveRequest) -> Result<MoveStarted, Error> {
    let name = call.required(&VOLUME);
    call.commit(Command::VolumeMove {
        name: name.clone(),
        worker: body.node,
        size_bytes: body.size_bytes,
    })
    .await?;
    let cluster = call.newest_cluster().await.map_err(after_commit)?;
    Ok(MoveStarted {
        volumes: Vec::from_iter(cluster.fleet.joined_volumes(&name)),
    })
}

pub(crate) async fn convert(
    call: ApiRequest,
    body: ConvertVolumeRequest,
) -> Result<WriteHeader, Error> {
    let name = call.required(&VOLUME);
    call.commit(Command::VolumeConvert {
        name,
        replicated: body.replicated,
        size_bytes: body.size_bytes,
    })
    .await
}

pub(crate) async fn promote(
    call: ApiRequest,
    body: PromoteVolumeRequest,
) -> Result<WriteHeader, Error> {
    if !body.lose_writes {
        return Err(invalid(
            "the last replica may be missing acknowledged writes: accept that with `lose_writes`",
        ));
    }
    let (name, worker) = (call.required(&VOLUME), body.node);
    call.commit(Command::VolumePromote { name, worker }).await
}

pub(crate) async fn check(call: ApiRequest) -> Result<WriteHeader, Error> {
    let name = call.required(&VOLUME);
    call.commit(Command::VolumeCheck { name }).await
}

pub(crate) async fn start_export(call: ApiRequest) -> Result<ArchiveStarted, Error> {
    let (cluster, _) = call.cluster().await?;
    let volume = find(&call, &cluster.fleet)?;
    volume
        .check_has_files()
        .map_err(|why| Error::new(Code::Conflict, why))?;
    let pause_max_ms = call.get(&MAX_PAUSE_MS).unwrap_or(PAUSE_MS_DEFAULT);
    if pause_max_ms > PAUSE_MS_MAX {
        return Err(invalid("the maximum pause must not exceed one hour"));
    }
    let other = call.get(&WITH_EXPORT);
    let session = other.unwrap_or_else(|| files::new_session(&call.api));
    let snapshot = Snapshot {
        session,
        joins: other.is_some(),
        pause_max_ms,
        is_dump: call.flag(&DUMP),
        is_lost: volume.is_lost,
    };
    files::add_to_snapshot(&call.api, &cluster.fleet, volume, snapshot).await?;
    Ok(ArchiveStarted { id: session })
}

pub(crate) async fn read_export(call: ApiRequest) -> Result<ArchivePart, Error> {
    call.reserve(3 * PART_BYTES_MAX).await?;
    let (cluster, _) = call.cluster().await?;
    let read = Read {
        session: call.required(&ARCHIVE),
        offset: call.required(&FROM_OFFSET),
        ..Read::default()
    };
    let volume = find(&call, &cluster.fleet)?;
    let (progress, part) = files::read(&call.api, &cluster.fleet, volume, read).await?;
    if progress.is_frozen {
        files::suspend_checks(&call.api, &cluster.fleet, volume).await;
    }
    Ok(ArchivePart {
        data_base64: STANDARD.encode(part),
        last: progress.is_complete,
        changed_files: progress.changed_files,
        pause_ms: progress.pause_ms,
    })
}

pub(crate) async fn read_segments(call: ApiRequest) -> Result<Response, Error> {
    let request = segments::Request::decode(call.body.clone());
    let request =
        request.map_err(|error| invalid(format!("the body is not a request: {error}")))?;
    call.reserve(CONTENTS_BYTES + SEGMENT_BYTES_MAX).await?;

    let (cluster, _) = call.cluster().await?;
    let volume = find(&call, &cluster.fleet)?;
    let session = call.required(&ARCHIVE);
    let reading = files::read_segments(&call.api, &cluster.fleet, volume, session, &request);
    let (progress, body) = reading.await?;
    if progress.is_frozen {
        files::suspend_checks(&call.api, &cluster.fleet, volume).await;
    }
    Ok(content_response(
        StatusCode::OK,
        "application/octet-stream",
        body,
    ))
}

pub(crate) async fn start_import(
    call: ApiRequest,
    body: ImportRequest,
) -> Result<ArchiveStarted, Error> {
    if body.image_bytes.is_some() || body.patch {
        check_may_send_image(&call)?;
    }
    let command = match body.seed {
        _ if body.patch => patch_command(&call, &body)?,
        Some(_) if body.node.is_some() || body.replace || body.image_bytes.is_some() => {
            let message = "`seed` cannot be combined with `node`, `replace` or `image_bytes`";
            return Err(Error::new(Code::InvalidArgument, message));
        }
        Some(seed) => seeds::command(&call, seed).await?,
        None => Command::VolumeImport {
            name: call.required(&VOLUME),
            worker: body.node,
            replace: body.replace,
            image_bytes: body.image_bytes,
        },
    };
    call.commit(command).await?;

    let cluster = call.newest_cluster().await.map_err(after_commit)?;
    let volume = find(&call, &cluster.fleet)?;
    let transfer = volume.transfer.ok_or_else(|| no_transfer(volume))?;
    Ok(ArchiveStarted {
        id: transfer.copy.0,
    })
}

pub(crate) async fn write_import(call: ApiRequest) -> Result<ArchiveWritten, Error> {
    if call.body.len() > PART_BYTES_MAX {
        return Err(Error::new(
            Code::TooLarge,
            format!("a part has at most {PART_BYTES_MAX} bytes"),
        ));
    }
    let (cluster, _) = call.cluster().await?;
    let volume = find(&call, &cluster.fleet)?;
    let write = Write {
        offset: call.required(&FROM_OFFSET),
        is_last: call.flag(&LAST_PART),
        ..Write::default()
    };
    // The last part may be repeated after the end.
    if !write.is_last || volume.copy != Some(TaskId(call.required(&ARCHIVE))) {
        let import = transfer_of(&call, volume).filter(|transfer| transfer.is_import);
        let import = import.ok_or_else(|| no_transfer(volume))?;
        if import.image_bytes.is_some() || import.is_patch {
            check_may_send_image(&call)?;
        }
        files::write(
            &call.api,
            &cluster.fleet,
            (&volume.name, import),
            write,
            &call.body,
        )
        .await?;

        // Unlike a new copy, a worker that restarts cannot tell that this one is complete.
        if write.is_last && import.is_in_place() {
            let copied = Command::VolumeCopied { copy: import.copy };
            call.api.handle.command(&copied, None).await?;
        }
    }
    Ok(ArchiveWritten {
        offset: write.offset.saturating_add(call.body.len() as u64),
    })
}

pub(crate) async fn cancel(call: ApiRequest) -> Result<WriteHeader, Error> {
    let cluster = call.newest_cluster().await?;
    let volume = find(&call, &cluster.fleet)?;
    let copy = transfer_of(&call, volume)
        .ok_or_else(|| no_transfer(volume))?
        .copy;
    let reason = "it was cancelled".to_owned();
    call.commit(Command::VolumeCancel { copy, reason }).await
}

fn patch_command(call: &ApiRequest, body: &ImportRequest) -> Result<Command, Error> {
    if !body.replace || body.node.is_some() || body.seed.is_some() {
        return Err(invalid(
            "`patch` needs `replace`, and cannot be combined with `node` or `seed`",
        ));
    }
    Ok(Command::VolumePatch {
        name: call.required(&VOLUME),
        image_bytes: body.image_bytes,
    })
}

/// The kernel mounts the image, and is not safe against a crafted one. A patch is only for the
/// managers themselves.
fn check_may_send_image(call: &ApiRequest) -> Result<(), Error> {
    let all = caller_grants(call)?.check_includes(&Grants::all());
    all.map_err(|missing| {
        forbidden(&missing).hint("only an admin API key may import a block image or a patch")
    })
}

fn find<'a>(call: &ApiRequest, fleet: &'a Fleet) -> Result<&'a Volume, Error> {
    let (name, volumes) = (call.required(&VOLUME), &fleet.view.volumes);
    volumes
        .get(&name)
        .ok_or_else(|| not_found("volume", &name, volumes.keys().map(|key| &**key)))
}

fn transfer_of(call: &ApiRequest, volume: &Volume) -> Option<Transfer> {
    volume
        .transfer
        .filter(|transfer| transfer.copy.0 == call.required(&ARCHIVE))
}

fn no_transfer(volume: &Volume) -> Error {
    let why = volume
        .failure
        .as_deref()
        .unwrap_or("it has no such move or import");
    Error::new(Code::Conflict, format!("volume {}: {why}", volume.name))
}

/// The command was applied, so the client must not repeat it.
fn after_commit(error: Error) -> Error {
    Error {
        retryable: false,
        ..error.with_unknown_outcome()
    }
}
