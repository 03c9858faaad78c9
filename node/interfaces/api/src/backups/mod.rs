//! Routes for backups. The command line stores them: a manager only takes snapshots and hands them
//! out.

pub(crate) mod topics;

use crate::server::reply::{Reply, reply};
use crate::server::request::{ApiRequest, invalid};
use crate::services::read;
use crate::workers::nodes::commit_command;
use api_types::backup::{
    BackupLogPart, BackupSettingsAnswer, BackupSnapshot, RecoveryKeyRequest, RestoredFromInfo,
    SnapshotPart,
};
use api_types::header::WriteHeader;
use api_types::params::{ALSO_FROM, FIRST_ENTRY, FROM_OFFSET, SNAPSHOT_INDEX, SNAPSHOT_TERM};
use base::error::Error;
use base::types::{Consistency, Term};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use secrets::PublicKey;

pub(crate) async fn settings(call: ApiRequest) -> Result<Reply<BackupSettingsAnswer>, Error> {
    let (cluster, _) = read(&call).await?;
    let key = cluster.backup.recovery_key;
    reply(BackupSettingsAnswer {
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
) -> Result<Reply<WriteHeader>, Error> {
    let public_key = serde_json::from_value::<PublicKey>(body.public_key.into())
        .map_err(|error| invalid(format!("`public_key`: {error}")))?;
    commit_command(&call, state::ControlCommand::RecoveryKeySet { public_key }).await
}

pub(crate) async fn adopt(call: ApiRequest) -> Result<Reply<WriteHeader>, Error> {
    let from = call.get(&ALSO_FROM);
    commit_command(&call, state::ControlCommand::WorkersAdopt { from }).await
}

/// Responds when the snapshot is durable.
pub(crate) async fn snapshot(call: ApiRequest) -> Result<Reply<BackupSnapshot>, Error> {
    let handle = &call.api.handle;
    let started_ms = handle.clock().wall_ms();
    // A backup contains everything that was acknowledged before it was requested.
    let reading = handle.read_cluster(Consistency::Linearizable, None);
    reading.await?;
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
    reply(BackupSnapshot {
        cluster_id: status.cluster_id,
        node: status.name.clone(),
        members: members.collect(),
        index: done.index,
        term: done.term,
        revision: done.revision,
        time_ms: handle.clock().wall_ms(),
        started_ms,
        bytes: done.bytes,
        checksum: done.checksum,
        secrets: cluster
            .fleet
            .secrets
            .keys()
            .filter(|name| *name != cluster_types::site::PEER_KEY_SECRET)
            .count() as u64,
        recovery_key: key.map(|key| key.public_key.to_string()),
        sealed: (sealed.iter())
            .map(|(name, sealed)| (name.clone(), sealed.as_str().to_owned()))
            .collect(),
        partitions: topics::partitions(&call, &cluster.streams),
    })
}

pub(crate) async fn log(call: ApiRequest) -> Result<Reply<BackupLogPart>, Error> {
    let handle = &call.api.handle;
    // An archive contains everything that was acknowledged before the request.
    let reading = handle.read_cluster(Consistency::Linearizable, None);
    reading.await?;
    let read = handle.read_log(call.required(&FIRST_ENTRY)).await?;
    reply(BackupLogPart {
        cluster_id: handle.status().cluster_id,
        data: STANDARD.encode(read.encoded),
        applied_index: read.applied,
    })
}

pub(crate) async fn part(call: ApiRequest) -> Result<Reply<SnapshotPart>, Error> {
    let entry = (
        call.required(&SNAPSHOT_INDEX),
        Term(call.required(&SNAPSHOT_TERM)),
    );
    let offset = call.required(&FROM_OFFSET);
    let bytes = call.api.handle.read_snapshot(entry, offset).await?;
    reply(SnapshotPart {
        data: STANDARD.encode(bytes),
    })
}
