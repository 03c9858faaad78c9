//! Uploaded images. A manager only relays: one worker gets the layers that it lacks from the
//! client, and the others fetch them from that one.

use crate::server::request::ApiRequest;
use crate::services::logs::{Clusters, WorkerRequest, ask, ask_json};
use crate::workers::nodes;
use api_types::exec::INCARNATION_HEADER;
use api_types::images::{ImagePart, PlatformsAnswer, PlatformsRequest, PushAnswer, PushRequest};
use api_types::params::{FROM_OFFSET, IMAGE, LAST_PART, LAYER, ON_NODE};
use api_types::volumes::ArchiveWritten;
use base::error::{Code, Error};
use base::types::WorkerId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use fleet::Fleet;
use manager::image_sources::{ranked, source};
use scheduler::filter::may_store;
use scheduler::model::Status;
use serde::Deserialize;
use service::constraint::Constraint;
use service::status::Availability;
use std::collections::BTreeSet;
use worker_protocol::image_source::{self, BlobRequest};
use worker_protocol::image_upload::{self, UploadRequest, UploadStatus};
use worker_protocol::volume::{PART_BYTES_MAX, encode};

const COPIES: usize = 3;
/// A push succeeds with this many if the other workers fail.
const COPIES_MIN: usize = 2;
const CONSTRAINTS_MAX: usize = 1_024;

#[derive(Deserialize)]
struct Platform {
    os: String,
    architecture: String,
}

/// The API key of a stack may not list the nodes.
pub(crate) async fn platforms(
    call: ApiRequest,
    body: PlatformsRequest,
) -> Result<PlatformsAnswer, Error> {
    reference(&call)?;
    if body.constraints.len() > CONSTRAINTS_MAX {
        let message = format!("`constraints` has more than {CONSTRAINTS_MAX} items");
        return Err(Error::new(Code::TooLarge, message));
    }
    let mut rules = Vec::new();
    for text in &body.constraints {
        rules.push(Constraint::parse(text).map_err(|why| Error::new(Code::InvalidArgument, why))?);
    }
    let (cluster, _) = call.cluster().await?;
    let mut platforms = BTreeSet::new();
    for worker in cluster.fleet.view.workers.values() {
        let holds = |rule: &Constraint| rule.holds(&worker.name, &worker.platform, &worker.labels);
        if worker.containers && rules.iter().all(holds) {
            platforms.insert(worker.platform.clone());
        }
    }
    Ok(PlatformsAnswer {
        platforms: Vec::from_iter(platforms),
    })
}

pub(crate) async fn push(call: ApiRequest, body: PushRequest) -> Result<PushAnswer, Error> {
    let image = reference(&call)?;
    let (cluster, _) = call.cluster().await?;
    check_writable(&call, &cluster)?;
    let fleet = &cluster.fleet;
    let targets = targets(fleet, &image, &body)?;
    let mut answer = PushAnswer {
        stored: body.stored,
        failed: body.failed,
        ..PushAnswer::default()
    };
    for (worker, name) in &targets {
        if answer.stored.contains(name) {
            continue;
        }
        let mut sources = Vec::new();
        for (holder, other) in &targets {
            if answer.stored.contains(other) {
                sources.extend(source(fleet, *holder, *worker, &image, None));
            }
        }
        let (image, is_first) = (image.clone(), sources.is_empty());
        let request = encode(
            &UploadRequest::Store { image, sources },
            body.config.as_bytes(),
        );
        match send(&call, fleet, *worker, request).await {
            Ok(UploadStatus::Stored) => answer.stored.push(name.clone()),
            Ok(UploadStatus::InProgress) if is_first => break,
            Ok(UploadStatus::InProgress) => {}
            Ok(UploadStatus::Missing { diff_ids }) => {
                (answer.missing, answer.receiver) = (diff_ids, name.clone());
                break;
            }
            Err(error) if error.code == Code::InvalidArgument => return Err(error),
            Err(error) => {
                answer.failed.insert(name.clone(), error.message);
                break;
            }
        }
    }
    answer.complete = targets.iter().all(|(_, name)| answer.stored.contains(name));
    if !answer.stored.is_empty() {
        crate::access::audit::record_access(&call, "image.pushed", &image);
    }
    Ok(answer)
}

/// The workers that must store the image. Not empty.
fn targets(
    fleet: &Fleet,
    image: &str,
    body: &PushRequest,
) -> Result<Vec<(WorkerId, String)>, Error> {
    let Platform { os, architecture } = serde_json::from_str(&body.config).map_err(|_| {
        let message = "`config` must be an OCI image configuration with `os` and `architecture`";
        Error::new(Code::InvalidArgument, message)
    })?;
    let (platform, mut workers) = (format!("{os}/{architecture}"), ranked(fleet, image));
    workers.retain(|worker| worker.status == Status::Ready && worker.platform == platform);
    if workers.is_empty() {
        let message = format!("no ready worker runs containers for {platform:?}");
        let hint = "build the image for the platform that `seaworthy node inspect NAME` shows";
        return Err(Error::new(Code::Conflict, message).hint(hint));
    }
    let placements = placements(fleet, image, body)?;
    if !placements.is_empty() {
        workers.retain(|worker| placements.iter().any(|rules| may_store(worker, *rules)));
    }
    if workers.is_empty() {
        let message = "no ready worker satisfies the constraints of the image's services";
        return Err(Error::new(Code::Conflict, message).hint("check the labels of the workers"));
    }
    let required = workers.len().min(COPIES_MIN);
    workers.retain(|worker| !body.failed.contains_key(&worker.name));
    if workers.len() < required {
        let errors = Vec::from_iter(
            body.failed
                .iter()
                .map(|(name, why)| format!("{name}: {why}")),
        );
        let message = format!("too few workers can store the image: {}", errors.join("; "));
        return Err(Error::new(Code::Conflict, message));
    }
    workers.sort_by_key(|worker| worker.availability == Availability::Drain);
    let chosen = workers.iter().take(COPIES);
    Ok(chosen
        .map(|worker| (worker.id, worker.name.clone()))
        .collect())
}

/// The constraints of each service that will run `image`, as far as they are known.
fn placements<'a>(
    fleet: &'a Fleet,
    image: &str,
    body: &'a PushRequest,
) -> Result<Vec<&'a Vec<String>>, Error> {
    let count: usize = body.placements.iter().map(|rules| rules.len().max(1)).sum();
    if count > CONSTRAINTS_MAX {
        let message = format!("`placements` has at most {CONSTRAINTS_MAX} constraints");
        return Err(Error::new(Code::InvalidArgument, message));
    }
    if count > 0 {
        return Ok(body.placements.iter().collect());
    }

    let name = image.split('@').next();
    let specs = fleet.view.services.values().map(|it| &it.current.spec);
    let users =
        specs.filter(|spec| spec.image.as_ref().and_then(|it| it.split('@').next()) == name);
    Ok(users.map(|spec| &spec.placement.constraints).collect())
}

pub(crate) async fn write_layer(call: ApiRequest) -> Result<ArchiveWritten, Error> {
    let (image, offset) = (reference(&call)?, call.required(&FROM_OFFSET));
    let (Some(diff_id), Some(name)) = (call.get(&LAYER), call.get(&ON_NODE)) else {
        return Err(Error::new(
            Code::InvalidArgument,
            "`layer` and `node` are required",
        ));
    };
    if call.body.len() > PART_BYTES_MAX {
        let message = format!("a part has at most {PART_BYTES_MAX} bytes");
        return Err(Error::new(Code::TooLarge, message));
    }
    let (cluster, _) = call.cluster().await?;
    check_writable(&call, &cluster)?;
    let worker = nodes::worker(&cluster.fleet, &call.api.handle.status(), &name)?.id;
    let is_last = call.flag(&LAST_PART);
    let request = encode(
        &UploadRequest::Write {
            image,
            diff_id,
            offset,
            is_last,
        },
        &call.body,
    );
    send(&call, &cluster.fleet, worker, request).await?;
    Ok(ArchiveWritten {
        offset: offset.saturating_add(call.body.len() as u64),
    })
}

/// Asks one worker after the other.
pub(crate) async fn read(call: ApiRequest) -> Result<ImagePart, Error> {
    let image = reference(&call)?;
    let (cluster, _) = call.cluster().await?;
    let fleet = &cluster.fleet;
    let mut failure = Error::new(Code::NotFound, format!("no worker has {image}"))
        .hint("push it again, with `seaworthy apply` or `seaworthy image push`");
    for worker in ranked(fleet, &image) {
        let found = source(fleet, worker.id, WorkerId::default(), &image, None);
        let Some(found) = found.filter(|_| worker.status != Status::Down) else {
            continue;
        };
        let blob = BlobRequest {
            ticket: found.ticket,
            digest: call.get(&LAYER).unwrap_or_default(),
            offset: call.required(&FROM_OFFSET),
        };
        let request = WorkerRequest {
            head: http::Request::post(image_source::PATH),
            body: serde_json::json!(blob).to_string().into(),
        };
        match ask(&call.api, fleet, worker.id, request, Clusters::Own).await {
            Ok(response) => {
                return Ok(ImagePart {
                    data_base64: STANDARD.encode(&response.body),
                    last: (response.body.len() as u64) < image_source::PART_BYTES_MAX,
                });
            }
            Err(error) if error.code == Code::NotFound => {}
            Err(error) => failure = Error::new(Code::Unreachable, error.message),
        }
    }
    Err(failure)
}

/// A standby site accepts uploads: it has no other way to get them.
fn check_writable(call: &ApiRequest, cluster: &state::ClusterState) -> Result<(), Error> {
    if cluster
        .access
        .settings
        .is_read_only(call.api.handle.log_time_ms())
    {
        let error = Error::new(Code::Conflict, "the cluster is read-only");
        return Err(error.hint("allow writes with `seaworthy cluster read-only off`"));
    }
    Ok(())
}

fn reference(call: &ApiRequest) -> Result<String, Error> {
    let image = call.required(&IMAGE);
    if !service::uploaded::is_valid(&image) {
        let message = "an uploaded image is named seaworthy.local/STACK/NAME@sha256:DIGEST";
        return Err(Error::new(Code::InvalidArgument, message));
    }
    Ok(image)
}

async fn send(
    call: &ApiRequest,
    fleet: &Fleet,
    worker: WorkerId,
    body: Vec<u8>,
) -> Result<UploadStatus, Error> {
    let details = fleet.worker_details.get(&worker);
    let incarnation = details.map_or(0, |details| details.incarnation.0);
    let request = WorkerRequest {
        head: http::Request::post(image_upload::PATH).header(INCARNATION_HEADER, incarnation),
        body: body.into(),
    };
    ask_json(&call.api, fleet, worker, request).await
}
