//! What the log knows about the restore points of a stack, and about its restore.
//!
//! The points themselves are in the backup storage. The leader takes and restores them in
//! *attempts*, one at a time for each stack. An attempt begins with an entry, whose index is its
//! id. All its later entries carry that id, and are refused once another attempt has begun. So
//! neither a deposed leader nor a delayed request can overwrite data that is in use again.
//!
//! ```text
//! Submit --> Saving --Saved--> Writing --Finish--> Succeeded, and a release starts the tasks
//!              |                  |
//!              +--> Failed        +--Abort--> Aborted
//! ```
//!
//! `apply::recovery` has the effects of these entries.

use super::{Stack, Submission};
use crate::Fleet;
use base::error::Refusal;
use base::records::{Refused, refuse};
use base::types::Term;
use cluster_types::backup_schedule::{BackupSchedule, SLOW_POINTS_FACTOR};
use scheduler::model::{Service, Volume};
use scheduler::replicas::Redundancy;
use serde::{Deserialize, Serialize};
use service::builtin::Builtin;
use service::networks::may_reach;
use service::release::{ReleaseService, ServiceAction, ServiceChange};
use service::restore::{
    NewestPoint, PointFailure, PointReason, RestoreInfo, RestoreScope, RestoreStatus,
};
use service::{Spec, is_default};
use std::collections::BTreeSet;

/// The pause after the first failure of work that somebody waits for. It doubles with each failure.
const URGENT_RETRY_MS: u64 = 1_000;
const URGENT_RETRY_MS_MAX: u64 = 60_000;
/// The same for a periodic point. The pause grows up to the interval.
const PERIODIC_RETRY_MS: u64 = 30_000;
/// A point is overdue when it is late by its interval, and at least by this time.
const GRACE_MS_MIN: u64 = 300_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recovery {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt: Option<Attempt>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newest_point: Option<NewestPoint>,
    /// None after a success.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<PointFailure>,
    /// The index of the entry that has asked for a point, until a later one is stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requested: Option<u64>,
    /// Whether that point must rely on no earlier one.
    #[serde(skip_serializing_if = "is_default")]
    pub wants_full: bool,
    /// The newest restore. It stays after its end, for those who wait for the result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
    /// The index of the last entry that has let a restore write volumes or keys. They may lack the
    /// effects of records that consumers had read before it.
    #[serde(skip_serializing_if = "is_default")]
    pub rewound_at: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub id: u64,
    /// [`PointReason::BeforeRestore`] stands for all steps of a restore, and for the deletion of a
    /// copy.
    pub reason: PointReason,
}

/// A copy has no restore points, and no restore but the one that has created it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackCopy {
    /// The stack whose point it has restored.
    pub source: String,
    /// See [`service::isolation::Isolation::has_egress`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_egress: bool,
    /// Whether it was removed, and the leader is deleting its data.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_discarded: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Restore {
    pub info: RestoreInfo,
    /// Milliseconds since the Unix epoch. Zero for a copy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub submitted_ms: u64,
    /// Whether it takes no point of the present.
    #[serde(default, skip_serializing_if = "is_default")]
    pub skips_point: bool,
    /// Whether the data may be partly restored, by this restore or by the one that it has replaced.
    /// No task starts then, until a restore succeeds or an operator starts the stack.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_mixture: bool,
    /// The services that it has stopped, and starts again unless a release does so.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopped: Vec<String>,
}

/// `now_ms` is the leader's wall clock, as for the backup schedule.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryChange {
    /// Asks for a point now, or after the current one.
    RequestPoint {
        is_full: bool,
    },
    /// Stops the users of the data. `stack_id` is that of the point, which a removed stack gets
    /// back. It replaces a restore in progress.
    Submit {
        point: u64,
        stack_id: u64,
        scope: RestoreScope,
        user: Option<String>,
        skips_point: bool,
    },
    /// Creates the stack as an isolated copy of `source`.
    SubmitCopy {
        source: String,
        point: u64,
        user: Option<String>,
        #[serde(default, skip_serializing_if = "is_default")]
        has_egress: bool,
    },
    Abort,
    /// Begins an attempt at the most urgent work. Refused from the leader of another term.
    Begin {
        term: Term,
    },
    /// Refused unless `attempt` is the current one.
    Step {
        attempt: u64,
        step: RecoveryStep,
        now_ms: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryStep {
    /// The point with the id of the attempt is stored. Ends the attempt.
    Stored,
    /// The restore may write from now on. `has_point` is whether the attempt has stored one.
    /// Those of `volumes` that are missing are created.
    Saved {
        has_point: bool,
        volumes: Vec<VolumeShape>,
    },
    /// One part of the data is restored, and a later attempt skips it.
    Wrote(String),
    /// All data is restored. Without a release, the stopped services start as they are.
    Finish(Option<Box<Submission>>),
    /// The data of a removed copy is deleted. Removes its secrets, and the stack.
    Discarded,
    /// Ends the attempt.
    Fail(String),
}

/// What a restore needs to create a removed volume again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeShape {
    pub name: String,
    pub is_replicated: bool,
    /// Zero: no limit.
    pub size_bytes: u64,
    /// The name of its worker.
    pub worker: String,
}

/// The data of a stack's services, by whether a point can have it.
#[derive(Debug, Default)]
pub struct Coverage<'a> {
    pub volumes: Vec<&'a Volume>,
    /// Volumes of the stack whose files are gone.
    pub lost: Vec<&'a Volume>,
    /// All other data, such as `host path /srv/files`.
    pub lacks: BTreeSet<String>,
}

impl Stack {
    /// The restore in progress, if any.
    pub fn restore(&self) -> Option<&Restore> {
        let restore = self.recovery.restore.as_ref();
        restore.filter(|restore| !restore.info.status.has_ended())
    }

    /// See [`StackCopy::is_discarded`].
    pub fn is_discarded(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.is_discarded)
    }

    /// The work that somebody waits for, if any.
    pub fn urgent_work(&self) -> Option<PointReason> {
        let progress = self.progress.as_ref();
        if self.restore().is_some() || self.is_discarded() {
            Some(PointReason::BeforeRestore)
        } else if progress.is_some_and(|progress| progress.awaits_point) {
            let release = self.newest()?;
            Some(PointReason::BeforeRelease(release.number))
        } else {
            self.recovery.requested.map(|_| PointReason::Manual)
        }
    }

    /// Whether the point `id` has what a restore has since replaced. A total loss would bring the
    /// mistake back with it.
    fn was_restored_after(&self, id: u64) -> bool {
        self.recovery.restore.as_ref().is_some_and(|restore| {
            let info = &restore.info;
            info.status != RestoreStatus::Failed && (id < info.id || info.undo_point == Some(id))
        })
    }

    /// Whether the pause after the last failure is over. It doubles from `first_ms` to `max_ms`.
    fn may_retry(&self, first_ms: u64, max_ms: u64, now_ms: u64) -> bool {
        self.recovery.failure.as_ref().is_none_or(|failure| {
            let factor = 2_u64.saturating_pow(failure.count.saturating_sub(1));
            now_ms.abs_diff(failure.ended_ms) >= first_ms.saturating_mul(factor).min(max_ms)
        })
    }
}

impl Fleet {
    /// Whether the leader should begin an attempt for `name` now.
    pub fn is_recovery_due(
        &self,
        name: &str,
        schedule: Option<&BackupSchedule>,
        now_ms: u64,
    ) -> bool {
        let Some(stack) = self.stacks.get(name) else {
            return false;
        };
        if stack.urgent_work().is_some() {
            return stack.may_retry(URGENT_RETRY_MS, URGENT_RETRY_MS_MAX, now_ms);
        }
        let Some(interval_ms) = self.point_interval_ms(name, schedule) else {
            return false;
        };

        // A point in the middle of a release is of little use, but a release can pause for days.
        let is_deploying = stack.progress.is_some();
        let is_due = match stack.recovery.newest_point {
            Some(point) if !is_deploying && stack.was_restored_after(point.id) => true,
            Some(point) if is_deploying => now_ms.abs_diff(point.time_ms) >= interval_ms / 2 * 3,
            Some(point) => now_ms.abs_diff(point.time_ms) >= interval_ms,
            None => !is_deploying || stack.current.is_some(),
        };
        is_due && stack.may_retry(PERIODIC_RETRY_MS, interval_ms, now_ms)
    }

    /// The time between the periodic points of a stack. None if it gets none.
    pub fn point_interval_ms(&self, name: &str, schedule: Option<&BackupSchedule>) -> Option<u64> {
        let interval_ms = schedule?.point_interval_ms?;
        let stack = self.stacks.get(name)?;
        if stack.history.is_empty() || stack.copy.is_some() || self.has_mixture(name) {
            return None;
        }

        let is_slow = !self.has_data(name) || self.volumes_of(name).any(|it| !it.is_replicated);
        let factor = if is_slow { SLOW_POINTS_FACTOR } else { 1 };
        Some(interval_ms.saturating_mul(factor))
    }

    /// The age of a stack's newest point, or the time for which it has lacked one. With it,
    /// whether that is too long. `since_ms` is when the schedule was set.
    pub fn point_age_ms(
        &self,
        name: &str,
        schedule: Option<&BackupSchedule>,
        since_ms: u64,
        now_ms: u64,
    ) -> Option<(u64, bool)> {
        let interval_ms = self.point_interval_ms(name, schedule)?;
        let stack = self.stacks.get(name)?;
        let from_ms = match stack.recovery.newest_point {
            Some(point) => point.time_ms,
            None => since_ms.max(stack.history.first()?.created_ms),
        };

        let age_ms = now_ms.abs_diff(from_ms);
        let limit_ms = interval_ms.saturating_add(interval_ms.max(GRACE_MS_MIN));
        Some((age_ms, age_ms > limit_ms))
    }

    /// Whether a release with these changes is preceded by a point, if the schedule has points.
    /// Any service may change the data, as an application that migrates its database at startup.
    pub fn needs_point(&self, submission: &Submission, changes: &[ServiceChange]) -> bool {
        let stack = &submission.stack;
        let is_changed = |service: &ReleaseService| {
            let change = changes.iter().find(|change| change.name == service.name());
            change.is_some_and(|change| change.action != ServiceAction::Started)
        };

        // The volumes of a first release may have been seeded, but that is nothing to return to.
        self.stack_services(stack).next().is_some()
            && self.has_data(stack)
            && !self.is_copy(stack)
            && submission.written().any(is_changed)
    }

    /// Whether a stack has volumes with files, or built-in services.
    pub fn has_data(&self, stack: &str) -> bool {
        self.volumes_of(stack).next().is_some() || self.builtins_of(stack).next().is_some()
    }

    /// The volumes of a stack that have files of their own.
    pub fn volumes_of<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a Volume> {
        self.view.volumes.values().filter(move |volume| {
            volume.stack.as_deref() == Some(stack)
                && volume.copy.is_some()
                && volume.worker_path.is_none()
        })
    }

    /// Sorts the data of a stack's services, and its other volumes.
    pub fn coverage<'a>(&'a self, stack: &'a str) -> Coverage<'a> {
        self.coverage_with(stack, &[])
    }

    /// The same, but no dump replaces one of the `required` volumes.
    pub fn coverage_with<'a>(&'a self, stack: &'a str, required: &[String]) -> Coverage<'a> {
        let specs = Vec::from_iter(self.stack_services(stack).map(|it| &*it.current.spec));
        let mut coverage = Coverage::default();

        for volume in self.view.volumes.values() {
            let name = &volume.name;
            let mut users = specs.iter().filter(|it| it.uses_volume(name, it.replicas));
            if volume.stack.as_deref() != Some(stack) || volume.worker_path.is_some() {
                let can_write = |spec: &&Spec| {
                    let mount = spec.mount_of(name, spec.replicas);
                    mount.is_some_and(|mount| !mount.read_only)
                };
                if users.any(can_write) {
                    coverage.lacks.insert(format!("volume {name}"));
                }
            } else if !required.contains(name)
                && users.any(|spec| spec.backup.is_some() && !spec.backs_up(name))
            {
                // Its owner has chosen a dump, because a copy would pause it for too long.
                coverage.lacks.insert(format!("volume {name}"));
            } else if self.is_volume_lost(volume) {
                coverage.lost.push(volume);
            } else if volume.copy.is_some() {
                coverage.volumes.push(volume);
            }
        }

        for spec in specs {
            let container = &spec.container;
            for bind in container.binds.iter().filter(|bind| !bind.read_only) {
                coverage.lacks.insert(format!("host path {}", bind.source));
            }
            for volume in container.network_volumes.iter().filter(|it| !it.read_only) {
                let name = &volume.name;
                coverage.lacks.insert(format!("network volume {name}"));
            }
            for name in spec.secret_names() {
                let owner = self.secrets.get(name).and_then(|it| it.stack.as_deref());
                if owner != Some(stack) {
                    coverage.lacks.insert(format!("secret {name}"));
                }
            }
        }
        coverage
    }

    /// Whether `stack restore` has a point to return to.
    pub fn has_points(&self, stack: &str) -> bool {
        let record = self.stacks.get(stack);
        record.is_some_and(|record| record.recovery.newest_point.is_some())
    }

    /// The command that brings a lost volume back from the points of its stack, if they have it.
    pub fn volume_restore_command(&self, name: &str) -> Option<String> {
        let stack = self
            .stack_of_volume(name)
            .filter(|it| self.has_points(it))?;
        let is_covered = self.coverage(stack).lost.iter().any(|it| it.name == name);

        // Only a backup waits for the command that writes a dump.
        let mut specs = self.stack_services(stack).map(|it| &it.current.spec);
        let is_dump = specs.any(|spec| {
            let backup = spec.backup.as_ref().filter(|_| spec.backs_up(name));
            backup.is_some_and(|it| !it.command.is_empty() && !it.paths.is_empty())
        });
        (is_covered && !is_dump).then(|| format!("stack restore {stack} --volume {name}"))
    }

    /// The services of a stack as a point has them: in dependency order, and without the jobs that
    /// have not completed, whose work it therefore lacks.
    pub fn services_for_point(&self, stack: &str) -> Vec<ReleaseService> {
        let current = self.stacks.get(stack).and_then(|record| record.current);
        let released = self.release_services(stack, current.unwrap_or(0));
        let position = |service: &&Service| {
            let name = &service.current.spec.name;
            let found = released.iter().position(|it| it.name() == name);
            found.unwrap_or(usize::MAX)
        };
        let mut running = Vec::from_iter(self.stack_services(stack));
        running.sort_by_key(position);

        let mut services: Vec<ReleaseService> = Vec::new();
        for running in running {
            let mut service = self.as_released(running);
            if let Some(known) = released.get(position(&running)) {
                service.is_job |= known.is_job;
                service.no_rollback = known.no_rollback;
                service.dependencies.clone_from(&known.dependencies);
            }
            let is_earlier = |name: &str| services.iter().any(|other| other.name() == name);
            service.dependencies.retain(|it| is_earlier(&it.service));

            if !service.is_job || super::driver::has_completed(self, running) {
                services.push(service);
            }
        }
        services
    }

    /// Changes whenever the services or the secrets of a point would. So a restored cluster can
    /// tell whether a later point has others than its own state.
    pub fn release_fingerprint(&self, stack: &str) -> String {
        let services = serde_json::to_string(&self.services_for_point(stack));
        let mut text = services.expect("services are plain data");

        for (name, secret) in self.secrets.iter() {
            if secret.stack.as_deref() == Some(stack)
                && let Some(newest) = secret.versions.values().next_back()
            {
                text += &format!("\n{name} {}", newest.sealed.as_str());
            }
        }
        access::token_hash(&text)
    }

    /// Whether an operator has stopped the stack. A restore stops it only for a while.
    pub fn is_stack_stopped(&self, stack: &str) -> bool {
        let restore = self.stacks.get(stack).and_then(Stack::restore);
        let is_held = |name: &String| restore.is_some_and(|it| it.stopped.contains(name));

        let services = self.stack_services(stack);
        let servers = services.filter(|service| !self.as_released(service).is_job);
        let mut specs = servers.map(|service| &service.current.spec);
        specs.any(|spec| spec.stopped && !is_held(&spec.name))
    }

    /// The names of all stacks, including those that only have services, as on a standby site.
    pub fn stack_names(&self) -> BTreeSet<String> {
        let services = self.view.services.values().filter(|it| !it.removing);
        let owners = services.filter_map(|service| service.current.spec.stack.as_ref());
        self.stacks.keys().chain(owners).cloned().collect()
    }

    /// The services that a restore must stop, or that prevent it if they belong to others.
    pub fn restore_users<'a>(
        &'a self,
        stack: &'a str,
        scope: &'a RestoreScope,
    ) -> impl Iterator<Item = &'a Service> {
        let services = self.view.services.values();
        services.filter(move |service| self.is_held(&service.current.spec, stack, scope))
    }

    /// Whether a task that a restore has stopped may still have a process that reaches the data.
    pub fn has_running_users(&self, stack: &str, scope: &RestoreScope) -> bool {
        self.restore_users(stack, scope).any(|service| {
            let mut tasks = self.view.tasks.of_service(service.id);
            tasks.any(|task| task.state.is_on_worker() && !task.is_lost())
        })
    }

    /// Refuses a restore that would interrupt what its caller has not asked to interrupt.
    pub fn check_restore(&self, stack: &str, scope: &RestoreScope) -> Result<(), Refused> {
        self.check_not_a_copy(stack)?;
        for user in self.restore_users(stack, scope) {
            let spec = &user.current.spec;
            if spec.stack.as_deref() != Some(stack) && !spec.stopped && !user.removing {
                let message = format!(
                    "service {} uses data of stack {stack}, and is not part of it: stop its \
                     stack or remove it first",
                    spec.name
                );
                return refuse(Refusal::Conflict, message);
            }
        }

        let Some(record) = self.stacks.get(stack) else {
            return Ok(());
        };
        if !scope.includes_release() && record.progress.is_some() {
            let message = format!("stack {stack} has a release in progress: wait for its end");
            return refuse(Refusal::Conflict, message);
        }
        let earlier = record.recovery.restore.as_ref();
        let is_narrower = earlier.is_some_and(|earlier| earlier.info.scope != *scope);
        let is_unfinished = self.check_restored(stack).is_err();
        if *scope != RestoreScope::Stack && is_narrower && is_unfinished {
            let message =
                format!("stack {stack} has an unfinished restore: restore the whole stack");
            return refuse(Refusal::Conflict, message);
        }
        Ok(())
    }

    /// Refuses a specification that could start tasks on data that is being restored.
    pub(crate) fn check_not_restoring(&self, spec: &Spec) -> Result<(), Refused> {
        for (name, stack) in self.stacks.iter() {
            if let Some(restore) = &stack.recovery.restore
                && let Err(refused) = self.check_restored(name)
                && (spec.stack.as_ref() == Some(name)
                    || self.is_held(spec, name, &restore.info.scope))
            {
                return Err(refused);
            }
        }
        Ok(())
    }

    /// Refuses while a stack is being restored, or is only partly restored.
    pub(crate) fn check_restored(&self, stack: &str) -> Result<(), Refused> {
        let message = if self.is_restoring(stack) {
            format!("stack {stack} is being restored: wait, or run `stack restore {stack} --abort`")
        } else if self.stacks.get(stack).is_some_and(is_unusable_copy) {
            format!("stack {stack} is an incomplete or removed copy: run `stack rm {stack}`")
        } else if self.has_mixture(stack) {
            self.check_volumes_complete(stack)?;
            format!(
                "stack {stack} is only partly restored: restore it again, or accept its data with \
                 `stack start {stack}`"
            )
        } else {
            return Ok(());
        };
        refuse(Refusal::Conflict, message)
    }

    pub(crate) fn check_not_a_copy(&self, stack: &str) -> Result<(), Refused> {
        if self.is_copy(stack) {
            let message = format!("stack {stack} is an isolated copy, which has no restore points");
            return refuse(Refusal::Conflict, message);
        }
        Ok(())
    }

    pub fn is_copy(&self, stack: &str) -> bool {
        self.stacks.get(stack).is_some_and(|it| it.copy.is_some())
    }

    pub fn is_restoring(&self, stack: &str) -> bool {
        self.stacks.get(stack).and_then(Stack::restore).is_some()
    }

    /// See [`Restore::has_mixture`].
    pub fn has_mixture(&self, stack: &str) -> bool {
        let restore = self.stacks.get(stack).map(|it| &it.recovery.restore);
        restore
            .and_then(Option::as_ref)
            .is_some_and(|it| it.has_mixture)
    }

    /// Whether `attempt` is the current one of some stack.
    pub fn is_current_attempt(&self, attempt: u64) -> bool {
        let stacks = self.stacks.values();
        let mut attempts = stacks.filter_map(|stack| stack.recovery.attempt);
        attempts.any(|current| current.id == attempt)
    }

    /// Whether a restore must keep the tasks of `spec` from running. One that takes other data back
    /// also rewinds the consumer groups, or they would skip the records whose effects it undoes.
    fn is_held(&self, spec: &Spec, stack: &str, scope: &RestoreScope) -> bool {
        if spec.builtin.is_some() {
            return false;
        }
        let is_member = spec.stack.as_deref() == Some(stack);
        let may_consume = self.reaches(spec, stack, |it| it.builtin == Some(Builtin::Kafka));
        match scope {
            RestoreScope::Stack => is_member || self.uses_data(spec, stack, scope),
            RestoreScope::Release => is_member,
            RestoreScope::Topic(_) => self.uses_data(spec, stack, scope),
            RestoreScope::Volume(_) | RestoreScope::KeyPrefix(_) => {
                may_consume || self.uses_data(spec, stack, scope)
            }
        }
    }

    /// Whether the tasks of `spec` mount a volume in the scope, or can connect to a built-in
    /// service that has data in it.
    pub fn uses_data(&self, spec: &Spec, stack: &str, scope: &RestoreScope) -> bool {
        let has_data = |builtin: &Spec| {
            let prefix = builtin.builtin_prefix().unwrap_or_default();
            match scope {
                RestoreScope::Stack => true,
                RestoreScope::Release | RestoreScope::Volume(_) => false,
                RestoreScope::Topic(name) | RestoreScope::KeyPrefix(name) => {
                    name.starts_with(&prefix) || prefix.starts_with(name)
                }
            }
        };
        let is_mounted = |volume: &Volume| {
            volume.stack.as_deref() == Some(stack)
                && scope.includes_volume(&volume.name)
                && spec.uses_volume(&volume.name, u32::MAX)
        };
        self.reaches(spec, stack, has_data)
            || !spec.volumes.is_empty() && self.view.volumes.values().any(is_mounted)
    }

    fn reaches(&self, spec: &Spec, stack: &str, is_wanted: impl Fn(&Spec) -> bool) -> bool {
        let mut builtins = self.builtins_of(stack).filter(|it| is_wanted(it));
        builtins.any(|builtin| may_reach(&spec.networks(), &builtin.networks()))
    }

    fn builtins_of<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a Spec> {
        let specs = self.stack_services(stack).map(|it| &*it.current.spec);
        specs.filter(|spec| spec.builtin.is_some())
    }

    fn is_volume_lost(&self, volume: &Volume) -> bool {
        match self.view.replica_set(volume) {
            Some(set) => volume.is_incomplete || self.view.redundancy(set) == Redundancy::Lost,
            None => {
                let is_removed = |worker| !self.view.workers.contains_key(&worker);
                volume.is_lost || volume.copy.is_some() && volume.worker.is_some_and(is_removed)
            }
        }
    }
}

fn is_unusable_copy(stack: &Stack) -> bool {
    let restore = stack.recovery.restore.as_ref();
    let is_complete = restore.is_some_and(|it| it.info.status == RestoreStatus::Succeeded);
    stack.copy.is_some() && !is_complete || stack.is_discarded()
}
