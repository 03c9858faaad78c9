//! The entries of restore points and restores. [`crate::stack::recovery`] explains them.

use super::events::EventSubject;
use crate::Fleet;
use crate::stack::driver::has_completed;
use crate::stack::recovery::{
    Attempt, Recovery, RecoveryChange, RecoveryStep, Restore, VolumeShape,
};
use crate::stack::{Stack, Submission};
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use scheduler::model::Volume;
use service::restore::{
    NewestPoint, PointFailure, PointReason, RestoreInfo, RestoreScope, RestoreStatus,
};

/// A point that somebody waits for is given up after this many attempts.
const ATTEMPTS_MAX: u32 = 4;
const ERROR_CHARS_MAX: usize = 1_000;

impl Fleet {
    /// For a new or removed backup schedule: its storage has none of the earlier points.
    pub fn forget_points(&mut self) {
        let stacks = self.stacks.iter();
        let known = stacks.filter(|(_, stack)| stack.recovery != Recovery::default());
        for name in Vec::from_iter(known.map(|(name, _)| name.clone())) {
            let recovery = &mut self.stack_mut(&name).recovery;
            recovery.attempt = None;
            recovery.newest_point = None;
            recovery.failure = None;
        }
    }

    pub(super) fn change_recovery(
        &mut self,
        stack: &str,
        change: &RecoveryChange,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        match change {
            RecoveryChange::RequestPoint { is_full } => self.request_point(stack, *is_full, at)?,
            RecoveryChange::Submit {
                point,
                stack_id,
                scope,
                user,
                skips_point,
            } => {
                let info = RestoreInfo {
                    id: at.index,
                    point: *point,
                    scope: scope.clone(),
                    user: user.clone(),
                    ..RestoreInfo::default()
                };
                self.submit_restore(stack, *stack_id, info, *skips_point, at)?;
            }
            RecoveryChange::SubmitCopy {
                source,
                point,
                user,
                has_egress,
            } => {
                let info = RestoreInfo {
                    id: at.index,
                    point: *point,
                    user: user.clone(),
                    ..RestoreInfo::default()
                };
                self.submit_copy(stack, source, *has_egress, info, at)?;
            }
            RecoveryChange::Abort => self.abort_restore(stack, at)?,
            RecoveryChange::Begin { term } if *term != at.term => {
                return refuse(Refusal::Conflict, "another manager leads now");
            }
            RecoveryChange::Begin { .. } => {
                let urgent = self.known_stack(stack)?.urgent_work();
                self.stack_mut(stack).recovery.attempt = Some(Attempt {
                    id: at.index,
                    reason: urgent.unwrap_or(PointReason::Periodic),
                });
            }
            RecoveryChange::Step {
                attempt,
                step,
                now_ms,
            } => {
                let current = self.known_stack(stack)?.recovery.attempt;
                let Some(attempt) = current.filter(|current| current.id == *attempt) else {
                    return refuse(
                        Refusal::Precondition,
                        "a later attempt has replaced this one",
                    );
                };
                self.take_recovery_step(stack, attempt, step, *now_ms, at)?;
            }
        }
        Ok(CommandResult::Nothing)
    }

    fn request_point(
        &mut self,
        stack: &str,
        is_full: bool,
        at: EntryContext,
    ) -> Result<(), Refused> {
        self.known_stack(stack)?;
        self.check_not_a_copy(stack)?;
        self.check_restored(stack)?;

        let recovery = &mut self.stack_mut(stack).recovery;
        recovery.wants_full |= is_full;
        if recovery.requested.replace(at.index).is_none() {
            recovery.failure = None;
        }
        Ok(())
    }

    fn submit_restore(
        &mut self,
        stack: &str,
        stack_id: u64,
        mut info: RestoreInfo,
        skips_point: bool,
        at: EntryContext,
    ) -> Result<(), Refused> {
        self.check_restore(stack, &info.scope)?;

        // A mixture is worth no point. The one from before it undoes both restores.
        let has_mixture = self.has_mixture(stack);
        let record = self.stack_mut(stack);
        let earlier = record.recovery.restore.take();
        let earlier = earlier.filter(|it| has_mixture || !it.info.status.has_ended());
        let earlier = earlier.unwrap_or_default();
        info.undo_point = earlier.info.undo_point;
        if record.id == 0 {
            record.id = stack_id;
        }
        if record.progress.is_some() {
            self.abandon_release(stack, "the stack was restored", at);
        }

        let mut stopped = earlier.stopped;
        stopped.extend(self.stop_users(stack, &info.scope, at));
        let message = format!("restore of stack {stack} to point {} submitted", info.point);
        let submitted_ms = self.view.calendar.date_ms(at.time_ms);

        let recovery = &mut self.stack_mut(stack).recovery;
        recovery.attempt = None;
        recovery.failure = None;
        recovery.restore = Some(Restore {
            info,
            submitted_ms,
            skips_point: skips_point || has_mixture,
            has_mixture,
            stopped,
        });
        self.emit("restore.submitted", EventSubject::default(), message, at);
        Ok(())
    }

    /// Returns the names of those that may start again. A job that was interrupted does not.
    fn stop_users(&mut self, stack: &str, scope: &RestoreScope, at: EntryContext) -> Vec<String> {
        self.order_stops(stack);

        let users = self.restore_users(stack, scope).filter(|service| {
            let spec = &service.current.spec;
            spec.stack.as_deref() == Some(stack) && !spec.stopped && !service.removing
        });
        let mut stopped = Vec::new();
        for service in Vec::from_iter(users.cloned()) {
            if service.current.spec.one_off.is_some() {
                self.end_run(service.id, at);
            } else if !has_completed(self, &service) {
                if !self.as_released(&service).is_job {
                    stopped.push(service.current.spec.name.clone());
                }
                self.set_stopped(service.id, true, at);
            }
        }
        stopped
    }

    fn abort_restore(&mut self, stack: &str, at: EntryContext) -> Result<(), Refused> {
        if self.known_stack(stack)?.restore().is_none() {
            let message = format!("stack {stack} has no restore in progress");
            return refuse(Refusal::Conflict, message);
        }

        self.give_up_restore(stack, "it was aborted".to_owned(), at);
        Ok(())
    }

    pub(super) fn give_up_restore(&mut self, stack: &str, error: String, at: EntryContext) {
        let message = format!("restore of stack {stack} failed: {error}");
        if self.has_mixture(stack) {
            self.cancel_imports(stack, at);
            self.end_restore(stack, RestoreStatus::Aborted, Some(error));
        } else {
            self.end_restore(stack, RestoreStatus::Failed, Some(error));
            self.start_users(stack, at);
        }
        self.emit("restore.failed", EventSubject::default(), message, at);
    }

    fn take_recovery_step(
        &mut self,
        stack: &str,
        attempt: Attempt,
        step: &RecoveryStep,
        now_ms: u64,
        at: EntryContext,
    ) -> Result<(), Refused> {
        let record = self.known_stack(stack)?;
        let is_discarded = record.is_discarded();
        let restore = record.restore();
        match (step, restore.map(|restore| restore.info.status)) {
            (RecoveryStep::Fail(error), _) => self.fail_attempt(stack, attempt, error, now_ms, at),
            (RecoveryStep::Discarded, None) if is_discarded => self.forget_copy(stack, at)?,
            (RecoveryStep::Stored, None) => self.end_point(stack, attempt, now_ms, at),
            (RecoveryStep::Saved { has_point, volumes }, Some(RestoreStatus::Saving)) => {
                self.create_missing_volumes(stack, volumes, at)?;
                if *has_point {
                    self.record_point(stack, attempt, now_ms, at);
                }
                self.begin_writing(stack, has_point.then_some(attempt.id), at);
            }
            (RecoveryStep::Wrote(part), Some(RestoreStatus::Writing)) => {
                self.update_restore(stack, |info| info.done.push(part.clone()));
            }
            (RecoveryStep::Finish(release), Some(RestoreStatus::Writing)) => {
                self.finish_restore(stack, release.as_deref(), at)?;
            }
            _ => return refuse(Refusal::Precondition, "this step has already been taken"),
        }
        Ok(())
    }

    fn begin_writing(&mut self, stack: &str, undo_point: Option<u64>, at: EntryContext) {
        self.set_mixture(stack, true);
        self.update_restore(stack, |info| {
            info.status = RestoreStatus::Writing;
            info.undo_point = undo_point.or(info.undo_point);
        });

        let recovery = &mut self.stack_mut(stack).recovery;
        let scope = recovery.restore.as_ref().map(|it| &it.info.scope);
        if !matches!(scope, Some(RestoreScope::Topic(_))) {
            recovery.rewound_at = at.index;
        }
    }

    fn end_point(&mut self, stack: &str, attempt: Attempt, now_ms: u64, at: EntryContext) {
        self.record_point(stack, attempt, now_ms, at);

        let record = self.stack_mut(stack);
        record.recovery.attempt = None;
        if record.urgent_work() == Some(attempt.reason)
            && let PointReason::BeforeRelease(_) = attempt.reason
            && let Some(progress) = &mut record.progress
            && let Some(release) = record.history.last_mut()
        {
            progress.awaits_point = false;
            progress.since_ms = at.time_ms;
            release.point = Some(attempt.id);
        }
    }

    fn record_point(&mut self, stack: &str, attempt: Attempt, now_ms: u64, at: EntryContext) {
        let recovery = &mut self.stack_mut(stack).recovery;
        recovery.failure = None;
        recovery.requested.take_if(|index| *index < attempt.id);
        recovery.wants_full &= recovery.requested.is_some();
        recovery.newest_point = Some(NewestPoint {
            id: attempt.id,
            time_ms: now_ms,
        });

        // Periodic points would soon displace all other events.
        let Attempt { id, reason } = attempt;
        if reason != PointReason::Periodic {
            let message = format!("restore point {id} of stack {stack} stored ({reason})");
            self.emit("point.stored", EventSubject::default(), message, at);
        }
    }

    fn fail_attempt(
        &mut self,
        stack: &str,
        attempt: Attempt,
        error: &str,
        now_ms: u64,
        at: EntryContext,
    ) {
        let error: String = error.chars().take(ERROR_CHARS_MAX).collect();
        let error = error.replace(char::is_control, " ");

        let record = self.stack_mut(stack);
        let earlier = record.recovery.failure.as_ref().map_or(0, |it| it.count);
        record.recovery.attempt = None;
        record.recovery.failure = Some(PointFailure {
            error: error.clone(),
            ended_ms: now_ms,
            count: earlier.saturating_add(1),
        });

        let is_awaited = record.urgent_work() == Some(attempt.reason);
        let gives_up = is_awaited && earlier + 1 >= ATTEMPTS_MAX;
        let status = record.restore().map(|restore| restore.info.status);
        // A copy has no data that a failure could leave in a mixture.
        let may_fail =
            status.is_some_and(|it| it == RestoreStatus::Saving || record.copy.is_some());
        match attempt.reason {
            PointReason::BeforeRestore if gives_up && may_fail => {
                self.give_up_restore(stack, error, at);
            }
            PointReason::BeforeRestore => {
                let restore = record.recovery.restore.iter_mut();
                restore.for_each(|restore| restore.info.error = Some(error.clone()));
            }
            PointReason::BeforeRelease(_) if gives_up => self.fail_for_point(stack, &error, at),
            PointReason::Manual if gives_up => {
                record.recovery.requested = None;
                record.recovery.wants_full = false;
            }
            _ if earlier == 0 => {
                let message = format!("restore point of stack {stack} failed: {error}");
                self.emit("point.failed", EventSubject::default(), message, at);
            }
            _ => {}
        }
    }

    /// Ends a release that has changed nothing, because it still waits for its point.
    pub(super) fn fail_for_point(&mut self, stack: &str, error: &str, at: EntryContext) {
        let reason = format!(
            "nothing was changed, because no restore point could be taken (--no-restore-point \
             goes on without one): {error}"
        );
        self.abandon_release(stack, &reason, at);
    }

    /// Creates the records of the volumes that a restore writes, unless they exist.
    pub fn create_missing_volumes(
        &mut self,
        stack: &str,
        shapes: &[VolumeShape],
        at: EntryContext,
    ) -> Result<(), Refused> {
        let mut changed = self.clone();
        for shape in shapes {
            if changed.view.volumes.contains_key(&shape.name) {
                continue;
            }
            changed.create_volume(&shape.name, None, Some(stack), at)?;
            changed.store_volume(Volume {
                name: shape.name.clone(),
                stack: Some(stack.to_owned()),
                is_replicated: shape.is_replicated,
                size_bytes: shape.size_bytes,
                ..Volume::default()
            });
        }
        *self = changed;
        Ok(())
    }

    /// One entry ends the restore and submits its release, so no other release comes between them.
    fn finish_restore(
        &mut self,
        stack: &str,
        release: Option<&Submission>,
        at: EntryContext,
    ) -> Result<(), Refused> {
        let mut finished = self.clone();
        finished.end_restore(stack, RestoreStatus::Succeeded, None);
        finished.set_mixture(stack, false);

        if let Some(submission) = release {
            // No failure may bring the later release back, which does not fit the data any more.
            let record = finished.stack_mut(stack);
            record.current = None;
            record.diverged.clear();
            record.ran_on_volume.clear();

            finished.submit_release(submission, at)?;
            let number = finished.stack_mut(stack).newest().map(|info| info.number);
            finished.update_restore(stack, |info| info.release = number);
        } else {
            finished.start_users(stack, at);
        }

        *self = finished;
        let message = format!("the data of stack {stack} is restored");
        self.emit("restore.succeeded", EventSubject::default(), message, at);
        Ok(())
    }

    fn end_restore(&mut self, stack: &str, status: RestoreStatus, error: Option<String>) {
        self.update_restore(stack, |info| {
            info.status = status;
            info.error = error;
        });
        self.stack_mut(stack).recovery.attempt = None;
    }

    pub(super) fn set_mixture(&mut self, stack: &str, has_mixture: bool) {
        if let Some(restore) = &mut self.stack_mut(stack).recovery.restore {
            restore.has_mixture = has_mixture;
        }
    }

    fn start_users(&mut self, stack: &str, at: EntryContext) {
        let restore = self.stack_mut(stack).recovery.restore.clone();
        for name in restore.into_iter().flat_map(|restore| restore.stopped) {
            if let Some(id) = self.stack_service(stack, &name).map(|service| service.id) {
                self.set_stopped(id, false, at);
            }
        }
    }

    /// An upload that is complete would otherwise replace its volume at any later time.
    fn cancel_imports(&mut self, stack: &str, at: EntryContext) {
        let volumes = self.view.volumes.values();
        let own = volumes.filter(|volume| volume.stack.as_deref() == Some(stack));
        let imports = own.filter_map(|volume| volume.transfer.filter(|it| it.is_import));
        for import in Vec::from_iter(imports) {
            let cancelled = self.cancel_transfer(import.copy, "its restore has ended", at);
            debug_assert!(cancelled.is_ok(), "the transfer exists");
        }
    }

    /// Each step is progress, so the failures before it no longer count.
    fn update_restore(&mut self, stack: &str, update: impl FnOnce(&mut RestoreInfo)) {
        let recovery = &mut self.stack_mut(stack).recovery;
        recovery.failure = None;
        if let Some(restore) = &mut recovery.restore {
            restore.info.error = None;
            update(&mut restore.info);
        }
    }

    fn known_stack(&self, stack: &str) -> Result<&Stack, Refused> {
        let Some(record) = self.stacks.get(stack) else {
            return refuse(Refusal::NotFound, format!("stack {stack} has no releases"));
        };
        Ok(record)
    }
}
