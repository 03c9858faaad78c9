//! Routes for backups. The caller stores them: a manager only takes snapshots and hands them out.

pub(crate) mod schedule;
pub(crate) mod topics;

use crate::access::handle_for;
use crate::keys::responses::write_header;
use crate::server::request::{ApiRequest, invalid};
use api_types::backup::{
    BackupLogPart, BackupSettingsAnswer, BackupSnapshot, RecoveryKeyRequest, RestoredFromInfo,
    SnapshotPart, StorageKeyValue, StorageKeysResponse,
};
use api_types::header::WriteHeader;
use api_types::params::{ALSO_FROM, FIRST_ENTRY, FROM_OFFSET, SNAPSHOT_INDEX, SNAPSHOT_TERM};
use base::error::Error;
use base::sync::lock;
use base::types::Term;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_types::backup::{PRIMARY_KEYS_SECRET, STORAGE_KEYS_SECRET};
use manager_api::security::storage_keys;
use secrets::PublicKey;
use state::ClusterState;
use std::collections::BTreeMap;
use std::sync::Mutex;

pub(crate) async fn settings(call: ApiRequest) -> Result<BackupSettingsAnswer, Error> {
    let (cluster, _) = call.cluster().await?;
    let key = cluster.backup.recovery_key;
    Ok(BackupSettingsAnswer {
        status: (*cluster.backup_status).clone(),
        recovery_key: key.map(|key| key.public_key.to_string()),
        recovery_key_ms: key.map(|key| key.created_ms),
        restored_from: cluster.backup.restored.map(|from| RestoredFromInfo {
            cluster_id: from.cluster,
            index: from.index,
            time_ms: from.time_ms,
            adopts_workers: from.adopts_workers,
        }),
    })
}

pub(crate) async fn set_key(
    call: ApiRequest,
    body: RecoveryKeyRequest,
) -> Result<WriteHeader, Error> {
    let public_key = serde_json::from_value::<PublicKey>(body.public_key.into())
        .map_err(|error| invalid(format!("`public_key`: {error}")))?;

    let cluster = call.newest_cluster().await?;
    let handle = handle_for(&call);
    let outcome = handle.set_recovery_key(&cluster, public_key).await?;
    Ok(write_header(&outcome))
}

/// Reads only this manager's state, so that backups can be listed and verified without a leader.
pub(crate) async fn storage_keys(call: ApiRequest) -> Result<StorageKeysResponse, Error> {
    let cluster = call.api.handle.cluster();
    let recovery_key = cluster.backup.recovery_key;
    Ok(StorageKeysResponse {
        recovery_key: recovery_key.map(|key| key.public_key.to_string()),
        keys: open_keys(&call, &cluster, STORAGE_KEYS_SECRET).await?,
        primary_keys: open_keys(&call, &cluster, PRIMARY_KEYS_SECRET).await?,
    })
}

async fn open_keys(
    call: &ApiRequest,
    cluster: &ClusterState,
    secret: &str,
) -> Result<Vec<StorageKeyValue>, Error> {
    let Some((_, value)) = call.api.handle.open_secret(cluster, secret).await? else {
        return Ok(Vec::new());
    };
    let keys = storage_keys::parse(&value).map(|(id, secret)| StorageKeyValue {
        id,
        secret: STANDARD.encode(secret),
    });
    Ok(keys.collect())
}

pub(crate) async fn adopt(call: ApiRequest) -> Result<WriteHeader, Error> {
    let from = call.get(&ALSO_FROM);
    call.commit(state::ControlCommand::WorkersAdopt { from })
        .await
}

/// Responds when the snapshot is durable.
pub(crate) async fn snapshot(call: ApiRequest) -> Result<BackupSnapshot, Error> {
    let handle = &call.api.handle;
    let started_ms = handle.clock().wall_ms();
    // A backup contains everything that was acknowledged before it was requested.
    let before = call.newest_cluster().await?;
    // The snapshot must have the key that encrypts it, for the cluster that is restored from it.
    handle.renew_storage_key().await?;
    // First, because a manager that cannot open the data key must not take a snapshot in vain.
    let sealed = handle.sealed_keys().await?;
    let done = handle.snapshot().await?;
    handle.hold_snapshot((done.index, done.term)).await?;
    let (status, cluster) = (handle.status(), handle.cluster());
    let members = status
        .members
        .iter()
        .map(|member| member.member.name.clone());
    let key = cluster.backup.recovery_key;
    Ok(BackupSnapshot {
        cluster_id: status.cluster_id,
        node: status.name.clone(),
        members: members.collect(),
        index: done.index,
        term: done.term,
        revision: done.revision,
        time_ms: unique_time_ms(&call.api.backup_time_ms, handle.clock().wall_ms()),
        started_ms,
        bytes: done.bytes,
        checksum: done.checksum,
        secrets: cluster
            .fleet
            .secrets
            .keys()
            .filter(|name| !cluster_types::is_internal_secret(name))
            .count() as u64,
        recovery_key: key.map(|key| key.public_key.to_string()),
        storage_key: cluster.backup.storage_key_id(),
        sealed: (sealed.iter())
            .map(|(name, sealed)| (name.clone(), sealed.as_str().to_owned()))
            .collect(),
        partitions: topics::partitions(&call, &cluster.streams),
        topics: topics::definitions(&cluster.streams),
        // The snapshot lies between these states.
        images: uploaded_images([&*before, &*cluster]),
        stacks: Some(&before.fleet.stack_names() | &cluster.fleet.stack_names()),
    })
}

fn uploaded_images(states: [&ClusterState; 2]) -> BTreeMap<String, bool> {
    let mut images: BTreeMap<String, bool> = BTreeMap::new();
    for view in states.map(|cluster| &cluster.fleet.view) {
        for known in view.services.values().filter(|known| !known.removing) {
            let previous = known.previous.iter().map(|version| (version, false));
            for (version, is_required) in previous.chain([(&known.current, !view.is_suspended)]) {
                if let Some(image) = &version.spec.image
                    && service::uploaded::stack_of(image).is_some()
                {
                    *images.entry(image.clone()).or_default() |= is_required;
                }
            }
        }
    }
    images
}

pub(crate) async fn log(call: ApiRequest) -> Result<BackupLogPart, Error> {
    let handle = &call.api.handle;
    // An archive contains everything that was acknowledged before the request.
    call.newest_cluster().await?;
    handle.renew_storage_key().await?;
    let read = handle.read_log(call.required(&FIRST_ENTRY)).await?;
    Ok(BackupLogPart {
        cluster_id: handle.status().cluster_id,
        data: STANDARD.encode(read.encoded),
        applied_index: read.applied,
        storage_key: handle.cluster().backup.storage_key_id(),
    })
}

pub(crate) async fn part(call: ApiRequest) -> Result<SnapshotPart, Error> {
    let entry = (
        call.required(&SNAPSHOT_INDEX),
        Term(call.required(&SNAPSHOT_TERM)),
    );
    let offset = call.required(&FROM_OFFSET);
    let bytes = call.api.handle.read_snapshot(entry, offset).await?;
    Ok(SnapshotPart {
        data: STANDARD.encode(bytes),
    })
}

/// Concurrent backups can share a snapshot, and then only their times keep them from overwriting
/// each other's objects. A clock that was set back by more than a second is followed.
fn unique_time_ms(last: &Mutex<u64>, now_ms: u64) -> u64 {
    let mut last_ms = lock(last);
    let is_taken = (now_ms..now_ms + 1_000).contains(&*last_ms);
    *last_ms = if is_taken { *last_ms + 1 } else { now_ms };
    *last_ms
}

#[test]
fn backups_of_the_same_millisecond_get_different_times() {
    let last = Mutex::default();
    let times = [5, 5, 6, 9_000, 20].map(|now_ms| unique_time_ms(&last, now_ms));
    assert_eq!(times, [5, 6, 7, 9_000, 20]);
}
