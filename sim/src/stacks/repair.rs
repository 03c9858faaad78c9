//! What the operator does after the faults: it takes back what keeps services from running, and
//! finishes interrupted work. It does nothing that the cluster must do by itself.

use super::operator::{LABEL, Operator, service};
use crate::workers::newest;
use api_types::operations::{AdmitCalls, ContinueService};
use api_types::switches::AdmitRequest;
use scenarios::{Failure, failure};
use service::release::ReleaseStatus;
use service::spec::{OnFailure, Traffic};
use service::status::{Availability, Phase};
use workloads::stacks::{Definition, EDIT_LABEL, is_own};

const REFUSED: &str = "stack_differs: the operator's requests fail";

impl Operator {
    /// An error if a request has failed.
    pub(super) async fn repair(&self) -> Result<(), Failure> {
        self.repair_workers().await.ok_or(REFUSED)?;
        self.repair_volumes().await.ok_or(REFUSED)?;
        self.repair_services().await?;

        let wanted = self.model().wanted.clone();
        wanted
            .values()
            .try_for_each(|service| self.check_replication(service))
    }

    /// Cancels one-off runs, and deploys the files without their mistakes.
    pub(super) async fn repair_services(&self) -> Result<(), Failure> {
        let wanted = self.model().wanted.clone();
        self.remove_runs().await.ok_or(REFUSED)?;
        wanted
            .keys()
            .try_for_each(|name| self.check_given_up(name))?;
        self.repair_releases();
        for service in wanted.values() {
            self.repair_service(service).await.ok_or(REFUSED)?;
        }
        let state = newest(&self.cluster);
        let stacks = self.model().names();
        for found in state
            .fleet
            .view
            .services
            .values()
            .filter(|_| self.may_drift.get())
        {
            let name = &found.current.spec.name;
            if is_own(name) && !found.removing && !wanted.contains_key(name) {
                self.unapplied.borrow_mut().extend(&stacks);
            }
        }
        let failed = self.apply_unapplied().await;
        if let Some(output) = failed {
            return Err(failure!(Converged, "apply_fails: {output}"));
        }
        Ok(())
    }

    /// A release can fail after its `apply` has returned, and then the stack differs from its file.
    fn repair_releases(&self) {
        let state = newest(&self.cluster);
        let stacks = self.model().names();
        for stack in stacks {
            let record = state.fleet.stacks.get(stack);
            let history = record.map_or(&[][..], |record| &record.history);
            if history.iter().any(|release| release.failure.is_some()) {
                self.may_drift.set(true);
            }
            if history
                .last()
                .is_some_and(|it| it.status == ReleaseStatus::Failed)
            {
                self.edit(stack);
            }
        }
    }

    /// Whether the tasks of a service have the kind of volumes that the last `apply` asked for.
    fn check_replication(&self, wanted: &Definition) -> Result<(), Failure> {
        let state = newest(&self.cluster);
        let (view, service) = (&state.fleet.view, state.fleet.service(&wanted.name()));
        let tasks = service
            .iter()
            .flat_map(|service| view.tasks.of_service(service.id));
        let is_replicated = self.model().is_replicated(wanted.stack);
        let mut mounts = tasks
            .filter(|task| task.is_available())
            .flat_map(|task| &task.volumes);
        let Some(mount) = mounts.find(|mount| mount.replicated != is_replicated) else {
            return Ok(());
        };
        if self.may_drift.get() {
            self.edit(wanted.stack);
        }
        Err(failure!(Converged, "stack_differs: a task has {mount:?}"))
    }

    /// A rollout of tasks that cannot start must pause or roll back by itself. One with volumes may
    /// be waiting for the operator.
    fn check_given_up(&self, name: &str) -> Result<(), Failure> {
        let state = newest(&self.cluster);
        if let Some(found) = state.fleet.service(name)
            && found.rollout.phase == Phase::Running
            && found.current.spec.update.on_failure != OnFailure::Continue
            && found.current.spec.volumes.is_empty()
            && found
                .current
                .spec
                .command
                .iter()
                .any(|word| word == "refuse")
        {
            return Err(failure!(Converged, "bad_rollout_goes_on: {name}"));
        }
        Ok(())
    }

    async fn repair_workers(&self) -> Option<()> {
        for worker in newest(&self.cluster).fleet.view.workers.values() {
            if worker.availability == Availability::Drain {
                self.activate(&worker.name).await?;
            }
            if worker.labels.contains_key(LABEL) {
                self.label(&worker.name, None).await?;
            }
        }
        Some(())
    }

    async fn repair_service(&self, wanted: &Definition) -> Option<()> {
        let (state, name, stack) = (newest(&self.cluster), &wanted.name(), wanted.stack);
        let found = state.fleet.service(name).filter(|found| !found.removing);
        let is_as_wanted = found.is_some_and(|found| {
            let spec = &found.current.spec;
            spec.labels.get(EDIT_LABEL) == Some(&wanted.edit.to_string())
                && spec.replicas == wanted.replicas
                && !spec.stopped
        });
        if wanted.is_broken {
            self.edit(stack)
                .define(stack, wanted.role, false, &mut self.rng());
        } else if !is_as_wanted && self.may_drift.get() {
            self.edit(stack);
        }
        let Some(found) = found else {
            return Some(());
        };
        if found.rollout.phase == Phase::Paused {
            self.call(service::<ContinueService>(name)).await?;
        }
        if found.admitted.is_some() {
            self.call(service::<AdmitCalls>(name).body(&AdmitRequest { percent: 100 }))
                .await?;
        }
        // The last requests come all at once.
        if found.current.spec.traffic != Traffic::default() {
            self.update(name, |spec| spec.traffic = Traffic::default())
                .await?;
        }
        Some(())
    }
}
