//! Checks that every manager can use the storage, and that it is the same for all.
//!
//! A path, or an endpoint on loopback, can name a different place on each machine. Backups would
//! then be scattered over the leaders, and die with them. So one manager stores a probe, and the
//! others must read it. A directory also gets a marker, without which no backup is written to it:
//! an empty mount point looks like the storage.

use crate::job::{Job, Jobs, redact};
use api_types::Call;
use api_types::backup::StorageCheckRequest;
use api_types::operations::CheckBackupStorage;
use backup::encryption;
use backup::manifest::parse_name;
use backup::prune::PROBE_SUFFIX;
use base::error::Code;
use bytes::Bytes;
use cluster_types::backup_schedule::is_directory;
use futures::future::join_all;
use futures::{StreamExt, stream};
use manager_api::Handle;
use manager_api::backup::StorageCheck;
use rand_core::Rng;
use rt::storage::{Error as StorageError, Storage};
use std::collections::BTreeMap;
use std::time::Duration;

/// For a whole check, for a request to another manager, and for that manager's part.
const CHECK_TIMEOUT: Duration = Duration::from_secs(40);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const PEER_TIMEOUT: Duration = Duration::from_secs(15);
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
/// Of probes and markers.
const CONTENT: &[u8] = b"Seaworthy stores scheduled backups here.\n";
const ADVICE: &str = "use S3, or a directory that all managers mount and may write to";

pub(crate) async fn check(jobs: Jobs, handle: Handle, check: StorageCheck) -> Result<(), String> {
    let variables = check.variables.clone();
    let (timeout, context) = match check.object {
        Some(_) => (PEER_TIMEOUT, String::new()),
        None => (CHECK_TIMEOUT, format!("cannot use {}: ", check.location)),
    };
    let checked = jobs.run(&handle, timeout, |job| probe(job, check)).await;
    checked.map_err(|why| context + &redact(why, &variables))
}

/// Opens the storage of the schedule for a run.
pub(crate) async fn open_checked(
    job: &Job,
    location: &str,
    variables: &BTreeMap<String, String>,
) -> Result<Storage, String> {
    let node = job.handle.status().name;
    let storage =
        (job.open)(location, variables).map_err(|why| format!("manager {node}: {why}"))?;
    if is_directory(location)
        && let Err(error) = storage.read(&marker(job), 0..1).await
    {
        return Err(format!(
            "{location} on {node} is not the directory of the schedule ({error}): mount it, or set the schedule again"
        ));
    }
    Ok(storage)
}

/// Fails if a manager that responds cannot read the marker in a directory.
pub(crate) async fn check_shared(job: &Job, location: &str) -> Result<(), String> {
    if !is_directory(location) {
        return Ok(());
    }
    let request = StorageCheckRequest {
        storage: location.to_owned(),
        variables: BTreeMap::new(),
        object: marker(job),
    };
    let asked = ask_others(job, &request, false).await;
    asked.map_err(|why| format!("it was stored, but {location} is not shared: {why}"))
}

/// Fails unless the storage accepts a small object soon.
pub(crate) async fn check_writable(job: &Job, storage: &Storage) -> Result<(), String> {
    let name = probe_name(job);
    let clock = job.handle.clock();
    let written = clock.timeout(WRITE_TIMEOUT, put(storage, &name)).await;
    written.map_err(|_| format!("a write has not ended in {} s", WRITE_TIMEOUT.as_secs()))??;

    // Otherwise a pruner removes it.
    drop(clock.timeout(WRITE_TIMEOUT, storage.delete(&name)).await);
    Ok(())
}

/// Writes, reads, lists and deletes, as a backup does. Without the permission to delete, the probe
/// stays until `backup prune` removes it.
async fn probe(job: Job, check: StorageCheck) -> Result<(), String> {
    let storage = (job.open)(&check.location, &check.variables)?;
    let name = probe_name(&job);
    put(&storage, &name).await.map_err(|why| {
        if is_directory(&check.location) && why.contains("Permission denied") {
            format!("{why}; with the packages, managers run as the user seaworthy")
        } else {
            why
        }
    })?;
    let examined = examine(&job, &storage, &check, &name).await;
    let deleted = storage.delete(&name).await;
    examined?;
    match deleted {
        Ok(()) | Err(StorageError::Denied(_)) => {}
        Err(error) => return Err(error.to_string()),
    }
    // An append-only directory would refuse to replace the marker.
    if check.object.is_none()
        && is_directory(&check.location)
        && storage.read(&marker(&job), 0..1).await.is_err()
    {
        put(&storage, &marker(&job)).await?;
    }
    Ok(())
}

async fn examine(
    job: &Job,
    storage: &Storage,
    check: &StorageCheck,
    probe: &str,
) -> Result<(), String> {
    let read = storage.read(probe, 0..CONTENT.len() as u64).await;
    if read.map_err(|error| error.to_string())? != CONTENT {
        return Err("the data read back differs from the data written".to_owned());
    }
    if let Some(object) = &check.object {
        let read = storage.read(object, 0..1).await;
        return read
            .map(drop)
            .map_err(|error| format!("cannot read what another manager has stored ({error})"));
    }
    let own = job.handle.status().cluster_id;
    for object in storage.list().await.map_err(|error| error.to_string())? {
        let name = object.name.trim_end_matches(encryption::SUFFIX);
        if let Some(other) = parse_name(name).filter(|other| other.cluster != own) {
            return Err(format!(
                "it has backups of cluster {}: give each cluster its own directory or prefix",
                other.cluster
            ));
        }
    }
    let request = StorageCheckRequest {
        storage: check.location.clone(),
        variables: check.variables.clone(),
        object: probe.to_owned(),
    };
    ask_others(job, &request, is_directory(&check.location)).await
}

/// Managers that do not respond are skipped, because each run asks them again. With `needs_one`,
/// one must respond.
async fn ask_others(
    job: &Job,
    request: &StorageCheckRequest,
    needs_one: bool,
) -> Result<(), String> {
    let (status, mut remote) = (job.handle.status(), job.connect().await?);
    remote.timeout = REQUEST_TIMEOUT;
    let (mut names, mut asking) = (Vec::new(), Vec::new());
    for other in &status.members {
        if other.member.id != status.id.0 {
            let call = Call::<CheckBackupStorage>::new().body(request);
            names.push(&other.member.name);
            asking.push(remote.send_at(&other.member.http, call));
        }
    }
    let answers = join_all(asking).await;
    let is_confirmed = answers.iter().any(Result::is_ok);
    for (name, answer) in names.into_iter().zip(answers) {
        let Err(error) = answer else { continue };
        let why = &error.message;
        if error.code == Code::Conflict {
            return Err(format!("manager {name}: {why}; {ADVICE}"));
        }
        if needs_one && !is_confirmed {
            return Err(format!(
                "manager {name} must confirm that it has the same directory: {why}"
            ));
        }
    }
    Ok(())
}

async fn put(storage: &Storage, name: &str) -> Result<(), String> {
    let content = stream::iter([Ok(Bytes::from_static(CONTENT))]).boxed();
    storage
        .put(name, content)
        .await
        .map_err(|error| error.to_string())
}

fn probe_name(job: &Job) -> String {
    let env = &job.setup.env;
    let random = env.rngs.unique_stream("storage probe").next_u64();
    format!("{random:016x}-{}{PROBE_SUFFIX}", env.clock.wall_ms())
}

fn marker(job: &Job) -> String {
    format!("{}.schedule", job.handle.status().cluster_id)
}
