//! The entries of a release: its submission, its steps, and the rollback after a failure.
//!
//! [`crate::stack::driver`] decides when a step is due. Whether a service may return to an older
//! image is decided here, in the entry that would write it, so no task can start in between.

use super::events::EventSubject;
use crate::records::Key;
use crate::stack::driver::has_completed;
use crate::stack::{Progress, Stack, Step, Submission, Written};
use crate::{Fleet, PutCondition};
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::TaskId;
use scheduler::model::{Rollout, Task};
use service::release::{ReleaseFailure, ReleaseInfo, ReleaseService, ReleaseStatus};
use service::spec::RestartCondition;
use service::status::Phase;
use service::{Desired, Spec, State};
use std::collections::BTreeSet;

/// Longer reasons are cut. They contain the messages of workers.
const REASON_CHARS_MAX: usize = 1_000;
/// A task that has run for this time belongs to a server, unless its file says otherwise.
const SERVER_UPTIME_MS_MIN: u64 = 5_000;

impl Fleet {
    pub(super) fn submit_release(
        &mut self,
        submission: &Submission,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        self.check_plan_is_current(submission)?;
        self.check_release(submission, &[], at)?;

        let stack = submission.stack.as_str();
        if self
            .stacks
            .get(stack)
            .is_some_and(|it| it.progress.is_some())
        {
            self.abandon_release(stack, "a later release has replaced it", at);
        }
        self.record_manual_changes(stack, at);
        self.adopt_volumes(stack, &submission.adopted_volumes, at);

        let info = ReleaseInfo {
            number: submission.number_min,
            origin: submission.origin,
            restores: submission.restores,
            user: submission.user.clone(),
            commit: submission.commit.clone(),
            point: submission.point,
            created_ms: self.view.calendar.date_ms(at.time_ms),
            ..ReleaseInfo::default()
        };
        let origin = info.describe_origin();
        let number = self.add_release(stack, info, submission.services.clone(), at);

        let watched = submission.watched.iter();
        let watched = watched.filter_map(|name| Some((name.clone(), self.written(name, at)?)));
        let progress = Progress {
            pending: submission.pending.clone(),
            watched: watched.collect(),
            removals: submission.removals.clone(),
            since_ms: at.time_ms,
            timeout_ms: submission.timeout_ms,
            no_rollback: submission.no_rollback,
            is_suspended: false,
            awaits_point: submission.needs_point,
        };
        let record = self.stack_mut(stack);
        record.progress = Some(progress);
        if submission.needs_point {
            // A point that has begun earlier would not have the latest writes.
            record.recovery.attempt = None;
            record.recovery.failure = None;
        }
        self.trim_history(stack, at);

        let message = format!("release {number} of stack {stack} submitted ({origin})");
        self.emit("release.submitted", EventSubject::default(), message, at);
        Ok(CommandResult::Release { number })
    }

    /// Refuses a release if the cluster would now refuse any of its writes. `new_secrets` do not
    /// exist yet, but will be created before it.
    pub fn check_release(
        &self,
        submission: &Submission,
        new_secrets: &[String],
        at: EntryContext,
    ) -> Result<(), Refused> {
        self.check_history_size(submission, at)?;
        self.check_restored(&submission.stack)?;

        let mut copy = self.clone();
        let mut removals = submission.removals.clone();
        for (name, index) in submission.pending.iter().zip(at.index..) {
            let mut services = submission.services.iter();
            let service = services.find(|service| service.name() == name);
            let Some(ReleaseService { spec, .. }) = service else {
                return refuse(
                    Refusal::Invalid,
                    format!("the release has no service {name}"),
                );
            };

            let is_missing = |secret: &&String| {
                !self.secrets.contains_key(*secret) && !new_secrets.contains(secret)
            };
            if let Some(secret) = spec.secret_names().find(is_missing) {
                let message = format!(
                    "service {name} needs the secret {secret}, which does not exist: create it with `secret create`, or apply the file again"
                );
                return refuse(Refusal::NotFound, message);
            }

            // The release waits until a predecessor with this name is gone.
            let predecessor = copy.service(name).filter(|old| old.removing);
            if let Some(id) = predecessor.map(|old| old.id) {
                copy.view.services.remove(&id);
            }
            // The index becomes the id of a new service, so each one needs another.
            let at = EntryContext { index, ..at };
            copy.remove_obstacles(&submission.stack, spec, &mut removals, at);
            copy.put_service(spec, PutCondition::None, at)?;
        }
        Ok(())
    }

    /// Ignored unless `release` is in progress with this `status`. After a timeout, the leader may
    /// propose a failure twice, and the second one must not end the rollback.
    pub(super) fn take_step(
        &mut self,
        stack: &str,
        release: u64,
        status: ReleaseStatus,
        step: &Step,
        at: EntryContext,
    ) -> CommandResult {
        let is_current = |record: &&Stack| {
            let newest = record.newest();
            newest.is_some_and(|info| info.number == release && info.status == status)
        };
        let record = self.stacks.get(stack).filter(is_current);
        let Some(progress) = record.and_then(|record| record.progress.as_ref()) else {
            return CommandResult::Nothing;
        };
        let is_rolling_back = record.is_some_and(Stack::is_rolling_back);

        match step {
            Step::Fail { reason, .. } if progress.awaits_point => {
                self.fail_for_point(stack, reason, at);
            }
            _ if progress.awaits_point => {}
            Step::Write(name) if !progress.pending.contains(name) => {}
            Step::Write(name) if self.service(name).is_some_and(|old| old.removing) => {}
            Step::Write(name) if self.has_running_job(name) => {}
            Step::Write(name) if is_rolling_back => self.restore_service(stack, name, at),
            Step::Write(name) => self.write_service(stack, name, at),
            Step::Accept(names) => self.update_progress(stack, at, |progress| {
                progress.watched.retain(|name, _| !names.contains(name));
            }),
            Step::Suspend(is_suspended) => self.update_progress(stack, at, |progress| {
                progress.is_suspended = *is_suspended;
            }),
            Step::Fail { reason, .. } if is_rolling_back => {
                self.abandon_release(stack, &format!("after the rollback, {reason}"), at);
            }
            Step::Fail { service, reason } => {
                self.fail_release(stack, service.as_deref(), reason, at);
            }
            Step::Finish if !progress.pending.is_empty() || !progress.watched.is_empty() => {}
            Step::Finish if is_rolling_back => self.end_release(stack, ReleaseStatus::Failed, at),
            Step::Finish => self.finish_release(stack, at),
        }
        CommandResult::Nothing
    }

    /// Ends the release in progress as failed, and leaves its services as they are.
    pub(super) fn abandon_release(&mut self, stack: &str, reason: &str, at: EntryContext) {
        let record = self.stack_mut(stack);
        let unfinished = record.progress.iter().flat_map(|it| it.pending.clone());
        let unfinished = Vec::from_iter(unfinished);
        let is_rolling_back = record.is_rolling_back();

        self.update_failure(stack, |failure| {
            if is_rolling_back {
                failure.reason += &format!("; {}", shortened(reason));
                let why = "the rollback has ended before its turn";
                let held = unfinished.into_iter().map(|name| (name, why.to_owned()));
                failure.held_back.extend(held);
            } else {
                failure.reason = shortened(reason);
            }
        });
        self.end_release(stack, ReleaseStatus::Failed, at);
    }

    /// Must follow each report that a task has, or has had, a process.
    pub(super) fn note_launch(&mut self, id: TaskId) {
        let task = self.view.tasks.get(&id);
        let spec = task.and_then(|task| self.specs.get(&(task.service, task.version)));
        let Some(spec) = spec.cloned() else {
            return;
        };

        // A one-off run has the image and the volumes of its service.
        let name = spec.one_off.as_ref().map_or(&spec.name, |run| &run.service);
        if let Some(stack) = &spec.stack
            && let Some(record) = self.stacks.get(stack)
            && record.diverged.contains(name)
            && !record.ran_on_volume.contains(name)
            && self.is_new_image_on_volume(stack, name, &spec)
        {
            self.stack_mut(stack).ran_on_volume.insert(name.clone());
        }
    }

    /// Must follow an operator's change of one service. The next release records it.
    pub(super) fn note_manual_change(&mut self, name: &str) {
        let Some(service) = self.service(name) else {
            return;
        };
        let is_removed = service.removing;
        let stack = service.current.spec.stack.clone().unwrap_or_default();
        let Some(record) = self.stacks.get(&stack) else {
            return;
        };

        // A release in progress still answers for the services that it has written.
        if record.diverged.contains(name) && (is_removed || record.progress.is_none()) {
            let record = self.stack_mut(&stack);
            record.diverged.remove(name);
            record.ran_on_volume.remove(name);
        }
    }

    /// Another release or an operator may have changed the stack since the plan was made.
    fn check_plan_is_current(&self, submission: &Submission) -> Result<(), Refused> {
        let stack = &submission.stack;
        let newest = self.stacks.get(stack).and_then(Stack::newest);
        let is_unchanged = |(name, seen): (&String, &_)| {
            let service = self.stack_service(stack, name);
            service.is_some_and(|service| (service.id, service.current.version) == *seen)
        };
        if newest.map_or(0, |info| info.number) == submission.after
            && submission.unchanged.iter().all(is_unchanged)
        {
            return Ok(());
        }

        let message = format!("stack {stack} was changed concurrently: try again");
        refuse(Refusal::Precondition, message)
    }

    fn write_service(&mut self, stack: &str, name: &str, at: EntryContext) {
        let Some(target) = self.target_of(stack, name) else {
            return;
        };
        let spec = target.spec.clone();
        let is_job = target.is_job;
        self.mark_jobs(stack);

        let progress = self.stacks.get(stack).and_then(|it| it.progress.as_ref());
        let mut removals = progress.map(|it| it.removals.clone()).unwrap_or_default();
        let removed = self.remove_obstacles(stack, &spec, &mut removals, at);
        self.stack_mut(stack).diverged.extend(removed);
        self.share_volumes_with(stack, &spec, at);

        if let Err(refused) = self.put_service(&spec, PutCondition::None, at) {
            let reason = format!("{name} was refused: {}", refused.message);
            return self.fail_release(stack, Some(name), &reason, at);
        }

        if let Some(id) = self.service(name).map(|service| service.id) {
            self.with_service(id, |service| service.is_job = is_job);
        }
        self.stack_mut(stack).diverged.insert(name.to_owned());
        self.update_progress(stack, at, |progress| progress.removals = removals);
        self.watch(stack, name, at);
    }

    /// Restarts the present version of each pending service that has to itself a volume which `new`
    /// shares. That service may wait for `new`, as an application does for its first migration.
    fn share_volumes_with(&mut self, stack: &str, new: &Spec, at: EntryContext) {
        let is_wanted = |volume: &str| {
            new.volumes
                .iter()
                .any(|it| it.shared && it.volume == volume)
        };
        let progress = self.stacks.get(stack).and_then(|it| it.progress.as_ref());
        let pending = progress.map(|it| it.pending.clone()).unwrap_or_default();

        for name in pending.into_iter().filter(|name| *name != new.name) {
            let Some(holder) = self.stack_service(stack, &name) else {
                continue;
            };
            let mut sharing = Spec::clone(&holder.current.spec);
            for mount in &mut sharing.volumes {
                mount.shared |= is_wanted(&mount.volume);
            }

            // A job that was written again would also run again.
            let is_job = self.as_released(holder).is_job || has_completed(self, holder);
            let is_blocking = !is_job && sharing != *holder.current.spec;
            if is_blocking
                && self.waits_for(stack, &name, &new.name)
                && self.put_service(&sharing, PutCondition::None, at).is_ok()
            {
                self.stack_mut(stack).diverged.insert(name);
            }
        }
    }

    /// Whether the release writes the service `name` only after `needed` works.
    fn waits_for(&self, stack: &str, name: &str, needed: &str) -> bool {
        let mut seen = BTreeSet::new();
        let mut open = vec![name];
        while let Some(name) = open.pop() {
            let links = self
                .target_of(stack, name)
                .into_iter()
                .flat_map(|it| &it.dependencies);
            open.extend(
                links
                    .map(|link| link.service.as_str())
                    .filter(|it| seen.insert(*it)),
            );
        }
        seen.contains(needed)
    }

    /// Removes those of `removals` that `new` cannot run beside. Returns their names.
    fn remove_obstacles(
        &mut self,
        stack: &str,
        new: &Spec,
        removals: &mut Vec<String>,
        at: EntryContext,
    ) -> Vec<String> {
        let is_in_the_way = |name: &mut String| {
            let old = self.stack_service(stack, name);
            old.is_some_and(|old| old.current.spec.is_in_the_way_of(new))
        };
        let obstacles = Vec::from_iter(removals.extract_if(.., is_in_the_way));
        for name in &obstacles {
            self.remove_stack_service(stack, name, at);
        }
        obstacles
    }

    pub(super) fn remove_stack_service(&mut self, stack: &str, name: &str, at: EntryContext) {
        if self.stack_service(stack, name).is_some() {
            let removed = self.remove_service(name, PutCondition::None, at);
            debug_assert!(removed.is_ok(), "the service exists");
        }
    }

    fn finish_release(&mut self, stack: &str, at: EntryContext) {
        let record = self.stack_mut(stack);
        let removals = record.progress.take().map(|progress| progress.removals);
        let number = record.newest().map_or(0, |info| info.number);
        record.current = Some(number);
        record.diverged.clear();
        record.ran_on_volume.clear();

        for name in removals.unwrap_or_default() {
            self.remove_stack_service(stack, &name, at);
        }

        self.mark_jobs(stack);
        self.end_release(stack, ReleaseStatus::Succeeded, at);
    }

    /// A job that no service waits for is known only by having completed, perhaps long after its
    /// release has ended.
    fn mark_jobs(&mut self, stack: &str) {
        let Some(number) = self.stacks.get(stack).and_then(|record| record.current) else {
            return;
        };

        let mut services = self.release_services(stack, number).to_vec();
        for service in &mut services {
            let running = self.stack_service(stack, service.name());
            service.is_job |= running.is_some_and(|running| {
                running.current.spec.has_same_definition(&service.spec)
                    && has_completed(self, running)
            });
        }
        if services != self.release_services(stack, number) {
            self.releases.insert((stack.to_owned(), number), services);
            self.mark_dirty(Key::Release(stack.to_owned(), number));
        }
    }

    /// Begins the return to the last release that succeeded, or leaves the stack as it is.
    fn fail_release(&mut self, stack: &str, failed: Option<&str>, reason: &str, at: EntryContext) {
        let record = self.stack_mut(stack).clone();
        let newest = record.newest().map(|info| info.number);
        let requested = |name: &str| self.release_service(stack, newest, name);
        let stays = record.progress.as_ref().is_some_and(|it| it.no_rollback)
            || failed.and_then(requested).is_some_and(|it| it.no_rollback);
        let previous = record.current.filter(|_| !stays);

        let is_job = |name: &&String| {
            let earlier = self.release_service(stack, record.current, name);
            let running = self.stack_service(stack, name);
            running.is_some_and(|running| {
                let is_server = earlier.is_some_and(|earlier| !earlier.is_job);
                let is_job = requested(name).is_some_and(|it| it.is_job)
                    || earlier.is_some_and(|it| it.is_job)
                    || !is_server && has_completed(self, running);

                let version = running.current.template_version;
                let mut tasks = self.view.tasks.of_service(running.id);
                is_job && tasks.any(|task| task.version == version && task.worker.is_some())
            })
        };
        let jobs = Vec::from_iter(record.diverged.iter().filter(is_job).cloned());

        self.update_failure(stack, |failure| {
            failure.reason = shortened(reason);
            failure.service = failed.map(str::to_owned);
            failure.rolled_back_to = previous;
            failure.jobs.clone_from(&jobs);
        });
        let Some(previous) = previous else {
            return self.end_release(stack, ReleaseStatus::Failed, at);
        };

        if let Some(job) = failed.filter(|name| jobs.iter().any(|job| job == name)) {
            self.stop_retries(stack, job, at);
        }
        self.begin_rollback(stack, previous, &jobs, at);
    }

    /// A job of the failed release must not keep running against the services of the old one.
    fn stop_retries(&mut self, stack: &str, job: &str, at: EntryContext) {
        if let Some(service) = self.stack_service(stack, job)
            && service.current.spec.restart.condition != RestartCondition::Never
        {
            self.set_stopped(service.id, true, at);
        }
    }

    fn begin_rollback(&mut self, stack: &str, previous: u64, jobs: &[String], at: EntryContext) {
        let diverged = self.stack_mut(stack).diverged.clone();
        let services = self.release_services(stack, previous).to_vec();
        let is_affected = |name: &String| diverged.contains(name) && !jobs.contains(name);

        // Dependents return before what they depend on, and so free their ports in reverse order.
        let returning = services.iter().rev().filter(|service| !service.is_job);
        let returning = returning.map(|service| service.spec.name.clone());
        let mut pending = Vec::from_iter(returning.filter(is_affected));

        let is_new = |name: &&String| services.iter().all(|old| old.name() != *name);
        for name in diverged
            .iter()
            .filter(|name| is_affected(name))
            .filter(is_new)
        {
            let predecessor = self.predecessor_on_volume(stack, name, &services);
            if let Some(old) = predecessor.filter(|_| self.has_run_on_volume(stack, name)) {
                pending.retain(|other| *other != old);
                self.hold_back(stack, name, format!("it has run on the data of {old}"));
                self.hold_back(stack, &old, format!("{name} has run on its data"));
            } else {
                self.remove_stack_service(stack, name, at);
                self.mark_returned(stack, name);
            }
        }

        self.update_progress(stack, at, |progress| {
            progress.pending = pending;
            progress.watched.clear();
            progress.removals.clear();
            progress.is_suspended = false;
        });
        if let Some(info) = self.stack_mut(stack).history.last_mut() {
            info.status = ReleaseStatus::RollingBack;
        }
        self.emit_release("release.rolling_back", stack, at);
    }

    /// The removed service whose volume the new service `name` has taken, as after a rename.
    fn predecessor_on_volume(
        &self,
        stack: &str,
        name: &str,
        earlier: &[ReleaseService],
    ) -> Option<String> {
        let new = &self.stack_service(stack, name)?.current.spec;
        let data = new.writable_data();
        let found = earlier.iter().find(|old| {
            self.stack_service(stack, old.name()).is_none()
                && old.spec.image != new.image
                && old.spec.writable_data().iter().any(|it| data.contains(it))
        });
        found.map(|old| old.spec.name.clone())
    }

    /// Returns a service to the last release that succeeded, if its data allows that.
    fn restore_service(&mut self, stack: &str, name: &str, at: EntryContext) {
        self.update_progress(stack, at, |progress| {
            progress.pending.retain(|other| other != name);
        });
        let Some(target) = self.target_of(stack, name) else {
            return;
        };
        let spec = target.spec.clone();

        if self.has_run_on_volume(stack, name) {
            let data = spec.writable_data().join(", ");
            let why = format!("its new image has run on {data}, and may have changed its format");
            return self.hold_back(stack, name, why);
        }

        let old = self.stack_service(stack, name);
        let before = old.map(|old| (old.current.template_version, old.ramp().is_some()));
        // A ramp would keep the failed version in service.
        let without_ramp = Spec {
            update: service::spec::Update {
                ramp: None,
                ..spec.update.clone()
            },
            ..spec.clone()
        };
        if let Err(refused) = self.put_service(&without_ramp, PutCondition::None, at) {
            return self.hold_back(stack, name, refused.message);
        }

        if let Some((template_version, was_ramping)) = before {
            self.roll_back_quickly(name, template_version, was_ramping, at);
        }
        if let Some(id) = self
            .service(name)
            .map(|it| it.id)
            .filter(|_| spec != without_ramp)
        {
            self.set_spec(id, spec, "service.updated", at);
        }
        self.mark_returned(stack, name);
        self.watch(stack, name, at);
    }

    /// Turns the rollout that has just begun into a rollback. That template has run before, so it
    /// needs no canary and no monitoring, and a failure must not bring the other one back.
    fn roll_back_quickly(&mut self, name: &str, failed: u64, was_ramping: bool, at: EntryContext) {
        let Some(service) = self.service(name) else {
            return;
        };
        if service.current.template_version == failed || service.rollout.phase != Phase::Running {
            return;
        }

        let id = service.id;
        let tasks = self.view.tasks.of_service(id);
        let waiting = tasks.filter(|task| task.is_pending() && task.version == failed);
        for task in Vec::from_iter(waiting.map(|task| task.id)) {
            self.set_desired(task, Desired::Stop, at);
        }
        self.with_service(id, |service| {
            service.current.rolled_out = true;
            service.rollout = Rollout {
                is_aborted: was_ramping,
                ..Rollout::started(Phase::RollingBack, at.time_ms)
            };
        });
    }

    /// A task that a worker has got may start at any time, so it counts too.
    fn has_run_on_volume(&self, stack: &str, name: &str) -> bool {
        let may_start = |task: &&Task| task.state != State::Pending && !task.state.is_end();
        let service = self.stack_service(stack, name).into_iter();
        let tasks = service.flat_map(|service| self.view.tasks.of_service(service.id));
        let mut specs = tasks
            .filter(may_start)
            .filter_map(|task| self.specs.get(&(task.service, task.version)));

        let record = self.stacks.get(stack);
        record.is_some_and(|record| record.ran_on_volume.contains(name))
            || specs.any(|spec| self.is_new_image_on_volume(stack, name, spec))
    }

    /// Whether `spec` can write to data that the last release that succeeded gives to another
    /// image.
    fn is_new_image_on_volume(&self, stack: &str, name: &str, spec: &Spec) -> bool {
        let current = self.stacks.get(stack).and_then(|record| record.current);
        let data = spec.writable_data();
        match self.release_service(stack, current, name) {
            Some(ReleaseService { spec: old, .. }) => {
                old.image != spec.image && old.writable_data().iter().any(|it| data.contains(it))
            }
            None => !data.is_empty(),
        }
    }

    fn end_release(&mut self, stack: &str, status: ReleaseStatus, at: EntryContext) {
        let date_ms = self.view.calendar.date_ms(at.time_ms);
        let record = self.stack_mut(stack);
        record.progress = None;
        if let Some(info) = record.history.last_mut() {
            info.status = status;
            info.ended_ms = Some(date_ms);
        }

        let kind = match status {
            ReleaseStatus::Succeeded => "release.succeeded",
            _ => "release.failed",
        };
        self.emit_release(kind, stack, at);
    }

    fn emit_release(&mut self, kind: &str, stack: &str, at: EntryContext) {
        let Some(info) = self.stacks.get(stack).and_then(Stack::newest) else {
            return;
        };
        let number = info.number;
        let phrases = info.describe_failure();
        let message = if phrases.is_empty() {
            format!("release {number} of stack {stack} succeeded")
        } else {
            format!(
                "release {number} of stack {stack} failed: {}",
                phrases.join("; ")
            )
        };
        self.emit(kind, EventSubject::default(), message, at);
    }

    /// Moves a service that has just been written from the pending to the watched ones.
    fn watch(&mut self, stack: &str, name: &str, at: EntryContext) {
        let written = self.written(name, at);
        self.update_progress(stack, at, |progress| {
            progress.pending.retain(|other| other != name);
            progress
                .watched
                .extend(written.map(|written| (name.to_owned(), written)));
        });
    }

    fn written(&self, name: &str, at: EntryContext) -> Option<Written> {
        let service = self.service(name)?;
        let mut tasks = self.view.tasks.of_service(service.id);
        let was_server = tasks.any(|task| {
            let since_ms = task.up_since_ms().filter(|_| task.is_available());
            since_ms.is_some_and(|ms| at.time_ms.saturating_sub(ms) >= SERVER_UPTIME_MS_MIN)
        });

        Some(Written {
            template_version: service.current.template_version,
            at_ms: at.time_ms,
            was_server: was_server && !service.is_job,
        })
    }

    fn mark_returned(&mut self, stack: &str, name: &str) {
        let record = self.stack_mut(stack);
        record.diverged.remove(name);
        record.ran_on_volume.remove(name);
    }

    fn hold_back(&mut self, stack: &str, name: &str, reason: String) {
        self.update_failure(stack, |failure| {
            failure.held_back.insert(name.to_owned(), reason);
        });
    }

    fn update_failure(&mut self, stack: &str, update: impl FnOnce(&mut ReleaseFailure)) {
        if let Some(info) = self.stack_mut(stack).history.last_mut() {
            update(info.failure.get_or_insert_default());
        }
    }

    /// Each step restarts the timeout.
    fn update_progress(
        &mut self,
        stack: &str,
        at: EntryContext,
        update: impl FnOnce(&mut Progress),
    ) {
        if let Some(progress) = &mut self.stack_mut(stack).progress {
            update(progress);
            progress.since_ms = at.time_ms;
        }
    }
}

fn shortened(reason: &str) -> String {
    reason.chars().take(REASON_CHARS_MAX).collect()
}
