//! The worker's route for the files of volumes. Only managers may use it.

use crate::files::volumes::is_plain;
use crate::http_server::{Server, check_manager, worker_status};
use crate::transfer::{api_error, interrupted, other_copy};
use base::error::{Code, Error};
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use identity::Peer;
use prost::Message;
use worker_protocol::segments;
use worker_protocol::volume::{Action, PART_BYTES_MAX, Progress, Request, decode, encode};

const BODY_BYTES_MAX: usize = PART_BYTES_MAX + 1024;

pub(super) async fn serve(
    server: &Server,
    peer: Option<&Peer>,
    request: http::Request<Incoming>,
) -> Result<Bytes, Error> {
    check_manager(server, peer, request.headers(), "seaworthy volume").await?;
    let invalid = || Error::new(Code::InvalidArgument, "invalid volume request");
    let body = Limited::new(request.into_body(), BODY_BYTES_MAX).collect();
    let body = body.await.map_err(|_| invalid())?.to_bytes();
    let decoded = decode::<Request>(&body).filter(|(request, _)| is_plain(&request.dir));
    let (request, part) = decoded.ok_or_else(invalid)?;
    let is_exclusive = match request.action {
        Action::Snapshot(snapshot) => {
            server
                .snapshots
                .add(request.dir, request.replicated, snapshot)
                .await?;
            return Ok(encode(&Progress::default(), b"").into());
        }
        Action::Segments { session } => {
            let wanted = segments::Request::decode(part).map_err(|_| invalid())?;
            let serving = server
                .snapshots
                .serve_segments(request.dir, session, wanted);
            let (progress, part) = serving.await?;
            return Ok(encode(&progress, &part).into());
        }
        Action::SuspendChecks => {
            let tasks = serde_json::from_slice(part).map_err(|_| invalid())?;
            server.snapshots.suspend_checks(tasks);
            return Ok(encode(&Progress::default(), b"").into());
        }
        Action::Read(read) if server.snapshots.has(read.session) => {
            let (progress, part) = server.snapshots.read(request.dir, read).await?;
            return Ok(encode(&progress, &part).into());
        }
        // The snapshot's session has ended. That is no reason to mount the volume.
        Action::Read(read) if request.replicated.is_some() && !read.is_exclusive => {
            return Err(api_error(&interrupted()));
        }
        Action::Read(read) => read.is_exclusive && read.may_begin,
        Action::Write(_) | Action::WriteImage { .. } | Action::Checksum { .. } => false,
        // The generation of its attachment fences all earlier writers.
        Action::WritePatch(_) | Action::ComparePatch => false,
        // A process that still writes to the old copy would also change the files that are kept.
        Action::WriteDelta { base, .. } => {
            let old = Request {
                dir: other_copy(&request.dir, base),
                ..request.clone()
            };
            check_unused(server, &old).await?;
            false
        }
        Action::Delete | Action::Check => true,
    };
    if is_exclusive {
        check_unused(server, &request).await?;
    }
    let (progress, part) = server.transfers.run(request, body.slice_ref(part)).await?;
    Ok(encode(&progress, &part).into())
}

/// Managers do not know all processes: they forget the removed tasks of a worker that is down.
async fn check_unused(server: &Server, request: &Request) -> Result<(), Error> {
    let dir = &request.dir;
    let status = worker_status(server).await?;
    let is_local_read = request.replicated.is_none() && matches!(request.action, Action::Read(_));
    if is_local_read && status.has_unsaved_end {
        let message = format!(
            "worker {} cannot write to its disk, so a task of volumes/{dir} could start again",
            status.name
        );
        return Err(Error::new(Code::Overloaded, message).hint("free some space on that disk"));
    }

    let live = status
        .tasks
        .iter()
        .filter(|task| !task.observation.state.is_end());
    if status.has_orphans
        || live
            .flat_map(|task| task.volumes.values())
            .any(|used| used == dir)
    {
        return Err(Error::new(
            Code::Overloaded,
            format!("a task still has volumes/{dir}"),
        ));
    }
    Ok(())
}
