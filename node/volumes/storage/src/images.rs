//! Temporary plain images of local replicas, from which the worker makes backups and exports.
#![expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]

use crate::context::{Context, Replica};
use crate::resync::{check_space, internal, local_replica, with_machine};
use crate::scrub::repair_extent;
use base::error::Error;
use base::types::{Consistency, GroupId};
use block_store::{CopyStep, ImageCopy};
use rt::IoThread;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const DIR: &str = "copies";
/// The longest pause of writes at the beginning of a copy of several volumes.
const HOLD_MAX: Duration = Duration::from_secs(2);

/// The files are deleted when this is dropped.
pub(crate) struct Images {
    pub paths: Vec<PathBuf>,
    thread: IoThread,
}

impl Drop for Images {
    fn drop(&mut self) {
        for path in self.paths.drain(..) {
            drop(self.thread.run(move || fs::remove_file(path)));
        }
    }
}

/// Deletes what an earlier process has left.
pub(crate) fn remove_all(context: &Context) {
    let dir = context.dir.join(DIR);
    drop(context.copy_thread.run(move || fs::remove_dir_all(dir)));
}

/// Copies the volumes as a power loss would leave them, with all writes that are committed now.
pub(crate) async fn copy(context: &Context, groups: &[GroupId]) -> Result<Images, Error> {
    let (dir, clock) = (context.dir.join(DIR), &context.env.clock);
    let mut images = Images {
        paths: Vec::new(),
        thread: context.copy_thread.clone(),
    };
    let (mut replicas, mut bytes) = (Vec::new(), 0);
    for group in groups {
        let replica = local_replica(context, *group)?;
        bytes += replica.status.borrow().used_bytes;
        replicas.push(replica);
        let number = context.copies_begun.fetch_add(1, Ordering::Relaxed);
        let name = format!("{group}-{}-{number}", clock.wall_ms());
        images.paths.push(dir.join(name));
    }
    check_space(context, bytes).await?;
    let created = context.copy_thread.run(move || fs::create_dir_all(dir));
    created.await.map_err(internal)?.map_err(internal)?;
    let begun = clock.timeout(HOLD_MAX, begin(context, groups, &replicas, &images.paths));
    let late = |_| internal("the replica on this machine is behind, or has no quorum");
    let copies = begun.await.map_err(late)??;
    for (replica, copy) in replicas.into_iter().zip(copies) {
        complete(context, &replica, copy).await?;
    }
    Ok(images)
}

async fn begin(
    context: &Context,
    groups: &[GroupId],
    replicas: &[Arc<Replica>],
    paths: &[PathBuf],
) -> Result<Vec<ImageCopy>, Error> {
    // Otherwise one image could have a database row, and another lack the file that preceded it.
    let _hold = (groups.len() > 1).then(|| context.devices.hold(groups));
    let mut copies = Vec::new();
    for (replica, path) in replicas.iter().zip(paths) {
        (context
            .groups
            .wait_for_read(replica.group, Consistency::Linearizable))
        .await?;
        let path = path.clone();
        let begun = with_machine(context, replica, move |machine| {
            ImageCopy::begin(machine, &path)
        });
        copies.push(begun.await?);
    }
    Ok(copies)
}

async fn complete(context: &Context, replica: &Replica, copy: ImageCopy) -> Result<(), Error> {
    let mut repaired = None;
    loop {
        check_space(context, 0).await?;
        let shared = copy.clone();
        match with_machine(context, replica, move |machine| shared.step(machine)).await? {
            CopyStep::Copied => {}
            CopyStep::Corrupt(extent) if repaired == Some(extent) => {
                let message = "the volume has a corrupt block that no reachable replica has";
                return Err(internal(message).hint("start the machines with its other replicas"));
            }
            CopyStep::Corrupt(extent) => {
                repair_extent(context, replica, extent).await?;
                repaired = Some(extent);
            }
            CopyStep::Complete => break,
        }
    }
    let finished = context.copy_thread.run(move || copy.finish());
    finished.await.map_err(internal)?.map_err(internal)
}
