//! `Maintenance/Snapshot`: sends a backup of the cluster, which `seaworthy backup restore` reads.

use crate::Call;
use crate::encoding::Answer;
use crate::messages::SnapshotResponse;
use crate::status::{Code, Status};
use backup::Manifest;
use rt::budget::Purpose;

/// etcd's files are whole sectors and a checksum. Its clients refuse every other length.
const SECTOR_BYTES: u64 = 512;
const CHECKSUM_BYTES: u64 = 32;
/// A part of the file, as it was read and as a message, while it waits for the client.
const PART_MEMORY_BYTES: usize = 2 << 20;

const NO_RECOVERY_KEY: &str = "etcdserver: the snapshot would not contain the values of secrets: create a recovery key with `seaworthy backup key`";

pub(crate) async fn snapshot(call: &mut Call, answer: &mut Answer) -> Result<(), Status> {
    if call.credential.tenant().is_some() {
        return Box::pin(crate::tenant_snapshot::snapshot(call, answer)).await;
    }
    call.check_admin()?;
    let _memory = answer
        .account
        .try_reserve(Purpose::Requests, PART_MEMORY_BYTES)?;
    let manifest = take(call).await?;
    let length = manifest.snapshot_bytes + manifest.encode().len() as u64;
    let padding = (SECTOR_BYTES + CHECKSUM_BYTES - length % SECTOR_BYTES) % SECTOR_BYTES;
    answer.open()?;
    let mut sent = 0;
    while sent < length + padding {
        call.check_again()?;
        call.check_admin()?;
        let blob = if sent < manifest.snapshot_bytes {
            call.node
                .handle
                .read_snapshot((manifest.index, manifest.term), sent)
                .await?
        } else {
            manifest.encode_padded(padding as usize)
        };
        if blob.is_empty() {
            return Err(Status::new(
                Code::Internal,
                "etcdserver: the snapshot file is truncated",
            ));
        }
        sent += blob.len() as u64;
        let remaining_bytes = (length + padding).saturating_sub(sent);
        answer
            .send(&SnapshotResponse {
                remaining_bytes,
                blob: blob.into(),
            })
            .await?;
    }
    Ok(())
}

/// Takes a snapshot with everything that was acknowledged before, and keeps it readable.
async fn take(call: &Call) -> Result<Manifest, Status> {
    let handle = &call.node.handle;
    let started_ms = call.node.clock.wall_ms();
    call.read_cluster().await?;
    let (state, status) = (handle.cluster(), handle.status());
    let sealed = handle.sealed_keys().await?;
    if sealed.is_empty()
        && state
            .fleet
            .secrets
            .keys()
            .any(|name| !cluster_types::is_internal_secret(name))
    {
        return Err(Status::new(Code::FailedPrecondition, NO_RECOVERY_KEY));
    }
    let done = handle.snapshot().await?;
    handle.hold_snapshot((done.index, done.term)).await?;
    Ok(Manifest {
        cluster: status.cluster_id,
        index: done.index,
        term: done.term,
        revision: done.revision,
        time_ms: call.node.clock.wall_ms(),
        started_ms,
        node: status.name,
        members: status
            .members
            .into_iter()
            .map(|member| member.member.name)
            .collect(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        tag: None,
        snapshot_bytes: done.bytes,
        snapshot_checksum: done.checksum,
        images: Default::default(),
        recovery_key: state.backup.recovery_key.map(|key| key.public_key),
        sealed,
        storage_key: 0,
        left_out: Default::default(),
        stacks: None,
        topics: None,
        point: None,
        volumes: Vec::new(),
    })
}
