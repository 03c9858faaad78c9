//! The operator restores points as an isolated copy, and tries releases on one.
//!
//! The model of the original goes on meanwhile, so a write that reaches it is noticed there.
//!
//! - `copy_shares`: a service of a copy has a volume or a network of another stack.
//! - `copy_remains`: a copy is gone, but one of its volumes or topics is not.
//! - `builtin_lost`, `builtin_not_undone`, `volume_data_lost`: a copy differs from its point.

use super::{Judged, Run, STACK, TIMEOUT, TIMEOUTS};
use crate::workers::newest;
use madsim::time::timeout;
use scenarios::{Failure, failure};
use service::restore::RestoreScope;
use state::ClusterState;
use std::collections::BTreeMap;
use workloads::stacks::TRIAL;
use workloads::stacks::volumes::Volumes;

pub(super) const COPY: &str = "shop-copy";

impl Run {
    /// One step while there are faults.
    pub(super) async fn operate_copies(&self) -> Result<(), Failure> {
        match self.draw(0..4) {
            0 | 1 => self.copy_any(TIMEOUTS).await.map(drop),
            2 => self.remove_copies(TIMEOUTS).await,
            _ => {
                // As if the operator pressed Ctrl-C.
                let flags = format!("--trial {TIMEOUTS}");
                let tried = timeout(2 * TIMEOUT, self.apply(&flags)).await;
                tried.map_err(|_| "restore_fails: the trial was interrupted")?
            }
        }
    }

    /// Without faults, a copy has the data of its point, and a trial succeeds.
    pub(super) async fn settle_copies(&self) -> Result<(), Failure> {
        let patient = "--wait-timeout 60s";
        self.remove_copies(patient).await?;
        self.command(&format!("stack backup {STACK}")).await?;
        self.write_once().await;

        let point = self.copy_any(patient).await?;
        let bounds = self.bounds.borrow()[&point].clone();
        let copy = self.app.copied_to(COPY);
        let last_number = bounds.last_number.expect("the point has ended");
        copy.rewind(&bounds.written, last_number, &RestoreScope::Stack);
        let audited = timeout(4 * TIMEOUT, copy.audit()).await;
        if let Err(failure) = audited.map_err(|_| "builtin_unreachable: no response")? {
            // Another attempt would make another copy, and could hide this.
            if !failure.to_string().contains("builtin_unreachable") {
                self.cluster.recorder.fail(failure.clone());
            }
            return Err(failure);
        }
        self.cluster.recorder.sometimes("a stack was copied");

        self.remove_copies(patient).await?;
        self.apply(&format!("--trial --wait {patient}")).await?;
        self.cluster.recorder.sometimes("a release was tried");
        Ok(())
    }

    /// Returns the id of the point.
    async fn copy_any(&self, flags: &str) -> Result<u64, Failure> {
        let point = self.any_point().await?;
        let egress = if self.draw(0..4) == 0 {
            "--with-egress --yes"
        } else {
            ""
        };
        let line = format!("stack restore {STACK} --as {COPY} {egress} --point {point} {flags}");
        self.command(&line).await.map(|()| point)
    }

    async fn remove_copies(&self, flags: &str) -> Result<(), Failure> {
        for copy in [COPY, TRIAL] {
            if newest(&self.cluster).fleet.stacks.contains_key(copy) {
                self.command(&format!("stack rm {copy} {flags}")).await?;
            }
        }
        Ok(())
    }
}

/// Tells the model what the volumes of the copy get, and when they may disappear.
pub(super) fn follow(model: &mut Volumes, state: &ClusterState, judged: &BTreeMap<u64, Judged>) {
    let Some(copy) = state.fleet.stacks.get(COPY) else {
        return;
    };
    let restore = copy.recovery.restore.as_ref();
    let point = restore.and_then(|restore| judged.get(&restore.info.point));

    for (name, writes) in point.iter().flat_map(|point| &point.writes) {
        let name = name.replacen(STACK, COPY, 1);
        model.restored.insert(name.clone(), writes.clone());
        if copy.is_discarded() {
            model.removable.insert(name);
        }
    }
}

pub(super) fn check_commit(state: &ClusterState) -> Result<(), Failure> {
    let fleet = &state.fleet;
    for copy in [COPY, TRIAL] {
        for service in fleet.stack_services(copy) {
            let spec = &service.current.spec;
            let volumes = spec.volumes.iter().map(|mount| mount.volume.clone());
            let mut names = volumes.chain(spec.networks());
            if let Some(name) = names.find(|name| !name.starts_with(copy)) {
                return Err(failure!(StackIsolation, "copy_shares: {copy} has {name}"));
            }
        }

        let mut names = fleet.view.volumes.keys().chain(state.streams.topics.keys());
        if !fleet.stacks.contains_key(copy)
            && let Some(name) = names.find(|name| name.contains(copy))
        {
            return Err(failure!(Converged, "copy_remains: {name}"));
        }
    }
    Ok(())
}
