//! What a restore writes into a new, isolated copy of a stack, and how that is deleted again.

use super::changes::{Changes, SecretChange, check_secret, check_volume};
use super::stored::{StoredPoint, secret_context};
use super::{Points, message, newest, record};
use crate::job::Job;
use api_types::Call;
use api_types::operations::{DeleteRange, DeleteTopic, GetRange};
use api_types::params::{DELETE_LIMIT, PREFIX, RANGE_LIMIT, TOPIC};
use bytes::Bytes;
use client::remote::Remote;
use fleet::Command;
use fleet::stack::recovery::{Attempt, RecoveryStep};
use service::isolation::Isolation;
use service::restore::{key_prefix, topic_prefix};
use state::ClusterState;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long an attempt waits for the tasks of a copy to stop, before it reports that they have not.
const STOP_TIMEOUT: Duration = Duration::from_mins(10);
/// Keys that one request deletes.
const DELETED_KEYS_MAX: u64 = 10_000;

/// Also gives the shapes of the volumes in `stored` their names in the copy.
pub(super) async fn changes(
    points: &Points,
    cluster: &ClusterState,
    stored: &mut StoredPoint,
    isolation: Isolation<'_>,
) -> Result<Changes, String> {
    let isolated = isolation.services(&stored.definition.services);
    let mut changes = Changes {
        key_prefix: Some(key_prefix(isolation.copy)),
        services: isolated.services,
        ..Changes::default()
    };

    for shape in &mut stored.definition.volumes {
        shape.name = isolation.volume(&shape.name);
    }
    for original in &stored.info.volumes {
        let name = isolation.volume(original);
        let existing = cluster.fleet.view.volumes.get(&name);
        check_free(
            isolation.copy,
            "volume",
            &name,
            existing.map(|it| &it.stack),
        )?;
        check_volume(&cluster.fleet, isolation.copy, &name)?;
        changes.originals.insert(name.clone(), original.clone());
        changes.volumes.push(name);
    }
    for original in &stored.info.topics {
        let name = isolation.topic(original);
        let name = name.ok_or_else(|| format!("topic {original} belongs to another stack"))?;
        changes.originals.insert(name.clone(), original.clone());
        changes.topics.push(name);
    }

    let running = stored.definition.services.iter();
    let running = running.filter(|service| !isolated.left_out.contains_key(service.name()));
    let secrets = running.flat_map(|service| service.spec.secret_names());
    for original in BTreeSet::from_iter(secrets) {
        let name = isolation.secret(original);
        let existing = cluster.fleet.secrets.get(&name);
        check_free(
            isolation.copy,
            "secret",
            &name,
            existing.map(|it| &it.stack),
        )?;
        check_secret(&cluster.fleet, isolation.copy, &name)?;
        if !cluster.fleet.secrets.contains_key(&name) {
            changes.secrets.push(SecretChange {
                value: secret_value(points, cluster, stored, original).await?,
                is_new: true,
                name,
            });
        }
    }
    Ok(changes)
}

/// `owner` is that of the object with this name, if there is one.
fn check_free(
    copy: &str,
    kind: &str,
    name: &str,
    owner: Option<&Option<String>>,
) -> Result<(), String> {
    if owner.is_some_and(|owner| owner.as_deref() != Some(copy)) {
        return Err(format!(
            "a copy called {copy} would need the {kind} {name}, which exists: choose another name"
        ));
    }
    Ok(())
}

/// A point has only the secrets of its own stack. Those of others get their present value.
async fn secret_value(
    points: &Points,
    cluster: &ClusterState,
    stored: &StoredPoint,
    name: &str,
) -> Result<secrets::Plaintext, String> {
    let handle = &points.job.handle;
    let Some(sealed) = stored.definition.secrets.get(name) else {
        let opened = handle.open_secret(cluster, name).await;
        let opened = opened.map_err(|error| error.message)?;
        let missing = || format!("secret {name} is neither in the point nor in the cluster");
        return opened.map(|(_, value)| value).ok_or_else(missing);
    };

    let key = handle.point_secrets_key(cluster, stored.manifest.storage_key);
    let key = key.await.map_err(|error| error.message)?;
    let value = key.open(sealed, secret_context(name));
    value.ok_or_else(|| format!("secret {name} is corrupt in this point"))
}

/// Refuses a name under which a removed stack has left topics or keys. The copy would replace them.
pub(super) async fn check_unused(
    cluster: &ClusterState,
    remote: &Remote,
    name: &str,
) -> Result<(), String> {
    let call = Call::<GetRange>::new()
        .with(&PREFIX, Bytes::from(key_prefix(name)))
        .with(&RANGE_LIMIT, 1_u64);
    let (response, _) = remote.call(call).await.map_err(message)?;

    let what = if !response.found.kvs.is_empty() {
        "keys"
    } else if !topics_of(cluster, name).is_empty() {
        "topics"
    } else {
        return Ok(());
    };
    Err(format!(
        "stack {name} has left {what}, and a copy needs a name that is not in use"
    ))
}

/// Deletes all data of a copy, and then its record. Each step can be repeated.
pub(super) async fn discard(job: Job, stack: String, attempt: Attempt) -> Result<(), String> {
    let handle = job.handle.clone().fenced_by(attempt.id);
    let remote = job.connect_fenced(Some(attempt.id)).await?;
    let is_own = |owner: &Option<String>| owner.as_ref() == Some(&stack);

    let mut states = handle.subscribe_cluster();
    let stopped = states.wait_for(|cluster| {
        let mut services = cluster.fleet.view.services.values();
        !services.any(|service| is_own(&service.current.spec.stack))
    });
    if !matches!(
        handle.clock().timeout(STOP_TIMEOUT, stopped).await,
        Ok(Ok(_))
    ) {
        return Err("its tasks have not stopped: see `seaworthy service ls`".to_owned());
    }

    let cluster = newest(&handle).await.map_err(|error| error.message)?;
    let volumes = cluster.fleet.view.volumes.values();
    for volume in volumes.filter(|volume| is_own(&volume.stack)) {
        let name = volume.name.clone();
        let removal = handle.command(&Command::VolumeRemove { name }, None).await;
        removal.map_err(|error| error.message)?;
    }

    for topic in topics_of(&cluster, &stack) {
        let call = Call::<DeleteTopic>::new().with(&TOPIC, topic);
        remote.call(call).await.map_err(message)?;
    }
    loop {
        let call = Call::<DeleteRange>::new()
            .with(&PREFIX, Bytes::from(key_prefix(&stack)))
            .with(&DELETE_LIMIT, DELETED_KEYS_MAX);
        if !remote.call(call).await.map_err(message)?.0.done.more {
            break;
        }
    }

    let recorded = record(&handle, &stack, attempt, RecoveryStep::Discarded).await;
    recorded.map_err(|error| error.message)
}

fn topics_of(cluster: &ClusterState, stack: &str) -> Vec<String> {
    let prefix = topic_prefix(stack);
    let names = cluster.streams.topics.keys();
    Vec::from_iter(names.filter(|name| name.starts_with(&prefix)).cloned())
}
