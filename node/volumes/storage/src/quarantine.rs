//! Decides about the replicas that were moved to `damaged-N` with a log that cannot be used.
//!
//! Such a replica is deleted only when its group proves to have all its writes. Otherwise it is
//! *split off*: it becomes the only replica of a new group, which managers show as a volume of its
//! own, until an operator removes that. Each step can be repeated after a crash.

use crate::context::Context;
use crate::directory::CORRUPT_PREFIX;
use crate::resync::internal;
use crate::{divergence, offline};
use base::error::Error;
use base::files::sync_dir;
use base::sync::lock;
use base::types::{GroupId, NodeId};
use block::{Ancestry, Lineage};
use block_store::DIR;
use cluster_types::storage::{Group, ReplicaState};
use host::datadir;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

/// What is left of one replica.
#[derive(Clone)]
struct Former {
    /// The `damaged-N` that it is in.
    dir: PathBuf,
    group: GroupId,
}

/// Handles all former replicas of `group`, which has a new one in this process.
pub(crate) async fn run(context: Arc<Context>, group: GroupId) {
    while let Err(error) = handle_all(&context, group).await {
        tracing::debug!(%group, %error, "cannot decide about a former replica yet");
        context.env.clock.sleep(INTERVAL).await;
    }
}

async fn handle_all(context: &Context, group: GroupId) -> Result<(), Error> {
    let dir = context.dir.clone();
    for former in on_disk(context, move || Former::find(&dir, group)).await? {
        let stored = former.clone();
        let summary = on_disk(context, move || stored.summary()).await?;
        if has_lost_writes(context, group, summary).await {
            split_off(context, &former).await?;
        } else {
            until(context, || may_delete(context, group)).await;
        }
        on_disk(context, move || former.remove()).await?;
    }
    Ok(())
}

/// Waits until a leader can tell. Without a summary, the replica was split off before a crash.
async fn has_lost_writes(context: &Context, group: GroupId, summary: Option<Lineage>) -> bool {
    let Some(summary) = summary else {
        return true;
    };
    loop {
        match divergence::ask(context, group, context.leader(group), &summary).await {
            Ok(ancestry) => return ancestry != Ancestry::HasAll,
            Err(_) => context.env.clock.sleep(INTERVAL).await,
        }
    }
}

/// A quorum works without the old replica. It is still kept as a last resort until the new one is
/// complete, unless that needs its space.
fn may_delete(context: &Context, group: GroupId) -> bool {
    let report = context.report.borrow();
    let is_replaced = report.replicas.iter().any(|replica| {
        replica.group == group
            && replica.state == ReplicaState::Current
            && replica.voters.contains(&context.me)
    });
    let is_in_the_way = context.leader(group) != NodeId(0)
        && report.disk_free_bytes < context.knobs.disk_low_bytes * 4;
    is_replaced || is_in_the_way
}

/// Returns when the new group is saved and open.
async fn split_off(context: &Context, former: &Former) -> Result<(), Error> {
    let id = former.new_group();
    let (stored, me, target) = (former.clone(), context.me, context.groups.dir(id));
    if !on_disk(context, move || stored.move_to(&target, me)).await? {
        return Ok(());
    }

    let volume = context.with_group(former.group, |group| group.volume.clone());
    let volume = volume.unwrap_or_default();
    tracing::error!(
        volume,
        kept_as = format!("recovered-{}", id.0),
        "a volume has lost writes that this machine has: see `cluster health`"
    );
    lock(&context.split_off).push(Group {
        id,
        volume,
        founders: [me].into(),
        replicas: [me].into(),
        voters: [me].into(),
        allowed: [me].into(),
        diverged_from: Some(former.group),
        ..Group::default()
    });
    until(context, || context.replica(id).is_some()).await;
    Ok(())
}

async fn until(context: &Context, holds: impl Fn() -> bool) {
    while !holds() {
        context.env.clock.sleep(INTERVAL).await;
    }
}

async fn on_disk<T: Send + 'static>(
    context: &Context,
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, Error> {
    let result = context.copy_thread.run(work).await;
    result.map_err(internal)?.map_err(internal)
}

/// All methods block on the disk.
#[expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]
impl Former {
    fn find(storage_dir: &Path, group: GroupId) -> Result<Vec<Former>, String> {
        let mut found = Vec::new();
        for name in datadir::entry_names(storage_dir)? {
            let former = Former {
                dir: storage_dir.join(&name),
                group,
            };
            if name.starts_with(CORRUPT_PREFIX) && former.exists(&former.replica_dir())? {
                found.push(former);
            }
        }
        Ok(found)
    }

    /// Identifies its writes. None if it has been split off, at least in part.
    fn summary(&self) -> Result<Option<Lineage>, String> {
        if self.exists(&self.marker())? {
            return Ok(None);
        }
        offline::summary(&self.dir, self.group).map(Some)
    }

    /// Makes its files those of the new group in `target`. False if that was deleted since.
    fn move_to(&self, target: &Path, node: NodeId) -> Result<bool, String> {
        let (source, marker) = (self.replica_dir(), self.marker());
        if self.exists(&source.join(DIR))? {
            base::files::replace(&marker, &marker.with_extension("new"), b"")
                .map_err(|error| self.describe(&error))?;
            offline::split_off(&self.dir, self.group, self.new_group(), node)?;
            datadir::create_dir_durably(target)
                .and_then(|()| std::fs::rename(source.join(DIR), target.join(DIR)))
                .map_err(|error| self.describe(&error))?;
        }

        if !self.exists(&target.join(DIR))? {
            return Ok(false);
        }
        let synced = sync_dir(target).and_then(|()| sync_dir(&source));
        synced.map_err(|error| self.describe(&error))?;
        Ok(true)
    }

    /// Deletes it, and the log with the last replica.
    fn remove(&self) -> Result<(), String> {
        // A crash must not leave a part of it, which would look like a replica with other writes.
        let trash = self.dir.join(format!("deleted-{}", self.group.0));
        std::fs::rename(self.replica_dir(), &trash)
            .and_then(|()| sync_dir(&self.dir))
            .map_err(|error| self.describe(&error))?;

        let names = datadir::entry_names(&self.dir)?;
        let is_last = !names.iter().any(|name| name.parse::<u64>().is_ok());
        let path = if is_last { &self.dir } else { &trash };
        std::fs::remove_dir_all(path).map_err(|error| self.describe(&error))
    }

    /// It is the same after a crash, and as unlikely to be taken as the ids that managers draw.
    fn new_group(&self) -> GroupId {
        let name = self.dir.file_name().unwrap_or_default();
        let hash = crc32c::crc32c(name.as_encoded_bytes());
        GroupId(self.group.0 ^ (u64::from(hash | 1) << 16))
    }

    fn replica_dir(&self) -> PathBuf {
        self.dir.join(self.group.0.to_string())
    }

    /// It records the decision, because the files cannot be compared once they have changed.
    fn marker(&self) -> PathBuf {
        self.replica_dir().join("diverged")
    }

    fn exists(&self, path: &Path) -> Result<bool, String> {
        path.try_exists().map_err(|error| self.describe(&error))
    }

    fn describe(&self, error: &io::Error) -> String {
        format!("{}: {error}", self.replica_dir().display())
    }
}
