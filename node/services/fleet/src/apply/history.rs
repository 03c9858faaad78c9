//! The record of a stack outside of a release in progress: which releases it keeps, with their
//! secrets, and the commands for all its services.

use super::events::EventSubject;
use crate::Fleet;
use crate::records::Key;
use crate::stack::driver::has_completed;
use crate::stack::plan::next_restart;
use crate::stack::{Stack, Submission};
use base::error::Refusal;
use base::feature_level;
use base::records::{CommandResult, EntryContext, Refused, refuse, write};
use base::types::ServiceId;
use scheduler::model::Volume;
use service::release::{
    RELEASES_KEPT, ReleaseInfo, ReleaseOrigin, ReleaseService, ReleaseStatus, StackAction,
};
use service::share::Resource;
use service::{Spec, UPLOADED_SECRET_INFIX};
use std::collections::{BTreeMap, BTreeSet};

/// An upload that no release uses is kept for this time, milliseconds. Its `apply` may be running.
const UNUSED_UPLOAD_MS: u64 = 3_600_000;
/// See [`Volume::last_images`].
const LAST_IMAGES_MAX: usize = 4;

impl Fleet {
    /// Gives each stack that has no release its first one. No service changes.
    pub fn adopt_stacks(&mut self, at: EntryContext) {
        // The services of a standby change without releases.
        if self.view.is_suspended {
            return;
        }

        let services = self.view.services.values();
        let stacks = services.filter_map(|service| service.current.spec.stack.clone());
        for stack in BTreeSet::from_iter(stacks) {
            self.record_manual_changes(&stack, at);
        }
    }

    /// For a site that becomes a standby. Its secrets are replaced, so no release could be
    /// restored.
    pub(super) fn forget_stacks(&mut self) {
        for stack in Vec::from_iter(self.stacks.keys().cloned()) {
            self.forget_stack(&stack);
        }
    }

    pub(super) fn control_stack(
        &mut self,
        stack: &str,
        action: StackAction,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if self.stack_services(stack).next().is_none() {
            return no_such_stack(stack);
        }
        self.check_control(stack, action)?;
        if action == StackAction::Start && self.has_mixture(stack) {
            self.check_volumes_complete(stack)?;
            self.set_mixture(stack, false);
        }

        let is_deploying = self
            .stacks
            .get(stack)
            .is_some_and(|it| it.progress.is_some());
        if is_deploying && action == StackAction::Stop {
            self.abandon_release(stack, "the stack was stopped", at);
        }

        if action == StackAction::Stop {
            self.remove_runs(stack, at);
            self.order_stops(stack);
        }

        // A job that has failed would run again after a start, against the services of another
        // release.
        let services = self.stack_services(stack).filter(|service| {
            let is_job = self.as_released(service).is_job;
            let is_stoppable = action == StackAction::Stop && !has_completed(self, service);
            service.current.spec.builtin.is_none() && (!is_job || is_stoppable)
        });
        for id in Vec::from_iter(services.map(|service| service.id)) {
            match action {
                StackAction::Stop => self.set_stopped(id, true, at),
                StackAction::Start => self.set_stopped(id, false, at),
                StackAction::Restart => self.restart_service(id, at),
            }
        }
        Ok(CommandResult::Nothing)
    }

    /// `start` is how an operator accepts the data that an aborted restore has left.
    fn check_control(&self, stack: &str, action: StackAction) -> Result<(), Refused> {
        if self.is_restoring(stack) || action == StackAction::Restart {
            self.check_restored(stack)?;
        }
        if action == StackAction::Stop || self.has_mixture(stack) {
            return Ok(());
        }

        let mut services = self.stack_services(stack);
        services.try_for_each(|service| self.check_not_restoring(&service.current.spec))
    }

    /// Makes each service stop after those that depend on it, also indirectly. They may still have
    /// to write to it.
    pub(super) fn order_stops(&mut self, stack: &str) {
        let newest = self.stacks.get(stack).and_then(Stack::newest);
        let services = self.release_services(stack, newest.map_or(0, |info| info.number));

        let mut dependents = BTreeMap::<&str, BTreeSet<ServiceId>>::new();
        for service in services.iter().rev() {
            let mut earlier = dependents.get(service.name()).cloned().unwrap_or_default();
            earlier.extend(self.stack_service(stack, service.name()).map(|it| it.id));
            for link in &service.dependencies {
                dependents
                    .entry(&link.service)
                    .or_default()
                    .extend(&earlier);
            }
        }

        let orders = self.stack_services(stack).map(|service| {
            let earlier = dependents.get(service.current.spec.name.as_str());
            (service.id, earlier.into_iter().flatten().copied().collect())
        });
        for (id, stops_after) in Vec::from_iter(orders) {
            self.with_service(id, |service| service.stops_after = stops_after);
        }
    }

    /// Notes the image of a service that is being removed in the volumes to which it writes. If the
    /// service returns, a tag that has moved must not put a new major version on the old data.
    pub(super) fn remember_image(&mut self, id: ServiceId, at: EntryContext) {
        let Some(spec) = self
            .view
            .services
            .get(&id)
            .map(|it| it.current.spec.clone())
        else {
            return;
        };
        let image = spec.image.as_deref().unwrap_or_default();
        let Some((tag, _)) = image.split_once('@') else {
            return;
        };
        if at.feature_level < feature_level::V0_3 || spec.stack.is_none() || spec.one_off.is_some()
        {
            return;
        }

        for mount in spec.volumes_of(1).iter().filter(|mount| !mount.read_only) {
            let Some(mut volume) = self.view.volumes.get(&mount.volume).cloned() else {
                continue;
            };
            let images = &mut volume.last_images;
            images.retain(|other| other.split('@').next() != Some(tag));
            images.insert(0, image.to_owned());
            images.truncate(LAST_IMAGES_MAX);
            self.store_volume(volume);
        }
    }

    pub(super) fn remove_stack(
        &mut self,
        stack: &str,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let services = self.stack_services(stack);
        let names = Vec::from_iter(services.map(|service| service.current.spec.name.clone()));
        if names.is_empty() && !self.stacks.contains_key(stack) {
            return no_such_stack(stack);
        }
        if self.is_restoring(stack) && !self.is_copy(stack) {
            self.check_restored(stack)?;
        }

        for name in names {
            self.remove_stack_service(stack, &name, at);
        }
        self.remove_runs(stack, at);
        let message = if self.discard_copy(stack, at) {
            format!("stack {stack} removed; it was a copy, so its data is deleted")
        } else {
            self.forget_stack(stack);
            format!("stack {stack} removed, with its releases; its volumes are kept")
        };
        self.emit("stack.removed", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn set_stopped(&mut self, id: ServiceId, stopped: bool, at: EntryContext) {
        let spec = self.view.services.get(&id).map(|it| &it.current.spec);
        if let Some(spec) = spec.filter(|spec| spec.stopped != stopped) {
            let spec = Spec {
                stopped,
                ..Spec::clone(spec)
            };
            let kind = if stopped {
                "service.stopped"
            } else {
                "service.started"
            };
            self.set_spec(id, spec, kind, at);
        }
    }

    /// Records what operators have done to single services since the last release that succeeded.
    /// A failure of the next release then returns to that, and undoes nobody's work.
    pub(super) fn record_manual_changes(&mut self, stack: &str, at: EntryContext) {
        let record = self.stacks.get(stack).cloned().unwrap_or_default();
        let (origin, before) = match record.current {
            Some(number) => (ReleaseOrigin::Manual, self.release_services(stack, number)),
            None if record.history.is_empty() => (ReleaseOrigin::Adopted, &[][..]),
            None => return,
        };

        let mut has_changed = false;
        let mut services = Vec::new();
        for old in before {
            match self.stack_service(stack, old.name()) {
                _ if record.diverged.contains(old.name()) => services.push(old.clone()),
                None => has_changed = true,
                Some(running) => {
                    let spec = self.as_released(running).spec;
                    has_changed |= !spec.has_same_definition(&old.spec);
                    services.push(ReleaseService {
                        spec,
                        ..old.clone()
                    });
                }
            }
        }
        for running in self.stack_services(stack) {
            let name = &running.current.spec.name;
            if !record.diverged.contains(name) && before.iter().all(|old| old.name() != name) {
                has_changed = true;
                services.push(self.as_released(running));
            }
        }

        if has_changed {
            let date_ms = self.view.calendar.date_ms(at.time_ms);
            let info = ReleaseInfo {
                origin,
                created_ms: date_ms,
                ended_ms: Some(date_ms),
                status: ReleaseStatus::Succeeded,
                ..ReleaseInfo::default()
            };
            let number = self.add_release(stack, info, services, at);
            self.stack_mut(stack).current = Some(number);
        }
    }

    /// Returns its number, which is at least that in `info`.
    pub(super) fn add_release(
        &mut self,
        stack: &str,
        info: ReleaseInfo,
        services: Vec<ReleaseService>,
        at: EntryContext,
    ) -> u64 {
        let record = self.stack_mut(stack);
        if record.id == 0 {
            record.id = at.index;
        }
        let next = record.newest().map_or(1, |newest| newest.number + 1);
        let number = next.max(info.number);
        record.history.push(ReleaseInfo { number, ..info });
        record.sizes.insert(number, write(&services).len() as u64);

        self.releases.insert((stack.to_owned(), number), services);
        self.mark_dirty(Key::Release(stack.to_owned(), number));
        number
    }

    /// Refuses a release for which its stack cannot make room by dropping older ones.
    pub(super) fn check_history_size(
        &self,
        submission: &Submission,
        at: EntryContext,
    ) -> Result<(), Refused> {
        let stack = Some(submission.stack.as_str());
        let used = self.holdings(Resource::ReleaseHistory).usage(stack).used;
        let needed = 2 * write(&submission.services).len() as u64;
        self.check_share(
            Resource::ReleaseHistory,
            stack,
            needed.saturating_sub(used),
            at,
        )
    }

    /// Drops the oldest releases, and the uploaded secrets that only they have used. The newest one
    /// and the last one that succeeded always stay.
    pub(super) fn trim_history(&mut self, stack: &str, at: EntryContext) {
        let mut released = BTreeSet::new();
        loop {
            self.remove_unused_uploads(stack, &released, at);
            let Some(record) = self.stacks.get(stack) else {
                return;
            };
            // The next release needs room for its files.
            let history = self.holdings(Resource::ReleaseHistory).usage(Some(stack));
            let secrets = self.holdings(Resource::Secrets).usage(Some(stack));
            let is_too_much = record.history.len() > RELEASES_KEPT
                || history.used > history.share
                || secrets.used > secrets.share / 2 && self.has_uploads(stack);
            let earlier = &record.history[..record.history.len().saturating_sub(1)];
            let mut numbers = earlier.iter().map(|info| info.number);
            let oldest = numbers.find(|number| Some(*number) != record.current);
            let Some(oldest) = oldest.filter(|_| is_too_much) else {
                return;
            };

            let services = self.release_services(stack, oldest).iter();
            released.extend(services.flat_map(|service| secrets_of(&service.spec)));
            self.drop_release(stack, oldest);
        }
    }

    pub(super) fn adopt_volumes(&mut self, stack: &str, names: &[String], at: EntryContext) {
        for name in names {
            let volume = self.view.volumes.get(name);
            if let Some(volume) = volume.filter(|volume| volume.stack.is_none()).cloned() {
                let message = format!("volume {name} has joined stack {stack}");
                let stack = Some(stack.to_owned());
                self.store_volume(Volume { stack, ..volume });
                self.emit("volume.adopted", EventSubject::default(), message, at);
            }
        }
    }

    /// The record of a stack, for a change. It is created if necessary.
    pub(super) fn stack_mut(&mut self, stack: &str) -> &mut Stack {
        self.mark_dirty(Key::Stack(stack.to_owned()));
        self.stacks.or_default(stack.to_owned())
    }

    fn restart_service(&mut self, id: ServiceId, at: EntryContext) {
        let service = self.view.services.get(&id);
        if let Some(service) = service.filter(|service| service.current.spec.schedule.is_none()) {
            let spec = Spec {
                restarts: next_restart(service),
                stopped: false,
                ..Spec::clone(&service.current.spec)
            };
            self.set_spec(id, spec, "service.updated", at);
        }
    }

    pub(super) fn forget_stack(&mut self, stack: &str) {
        let history = self
            .stacks
            .get(stack)
            .into_iter()
            .flat_map(|it| &it.history);
        for number in Vec::from_iter(history.map(|info| info.number)) {
            self.drop_release(stack, number);
        }
        self.stacks.remove(stack);
        self.mark_dirty(Key::Stack(stack.to_owned()));
    }

    fn drop_release(&mut self, stack: &str, number: u64) {
        let record = self.stack_mut(stack);
        record.history.retain(|info| info.number != number);
        record.sizes.remove(&number);

        self.releases.remove(&(stack.to_owned(), number));
        self.mark_dirty(Key::Release(stack.to_owned(), number));
    }

    fn has_uploads(&self, stack: &str) -> bool {
        self.uploads_of(stack).next().is_some()
    }

    /// The secrets in which `apply` has stored files of `stack`.
    fn uploads_of<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a String> {
        let prefix = format!("{stack}{UPLOADED_SECRET_INFIX}");
        let secrets = self.secrets.range(prefix.clone()..);
        secrets
            .take_while(move |(name, _)| name.starts_with(&prefix))
            .filter(move |(_, secret)| secret.stack.as_deref() == Some(stack))
            .map(|(name, _)| name)
    }

    /// `released` are those that a dropped release has used, so no `apply` is about to submit them.
    fn remove_unused_uploads(
        &mut self,
        stack: &str,
        released: &BTreeSet<String>,
        at: EntryContext,
    ) {
        let is_old = |name: &String| {
            let created_ms = self.secrets.get(name).map_or(0, |it| it.created_ms);
            released.contains(name) || created_ms.saturating_add(UNUSED_UPLOAD_MS) <= at.time_ms
        };
        let candidates = self.uploads_of(stack).filter(|name| is_old(name));
        let mut unused = BTreeSet::from_iter(candidates.cloned());
        if unused.is_empty() {
            return;
        }

        let numbers = self
            .stacks
            .get(stack)
            .into_iter()
            .flat_map(|it| it.sizes.keys());
        let kept = numbers.flat_map(|number| self.release_services(stack, *number));
        for name in kept.flat_map(|service| secrets_of(&service.spec)) {
            unused.remove(&name);
        }
        unused.retain(|name| {
            let mut tasks = self.view.tasks.values();
            self.secret_users(name).is_empty()
                && !tasks.any(|task| !task.state.is_end() && task.secrets.contains_key(name))
        });

        for name in unused {
            self.drop_secret(&name);
            let message = format!("secret {name} removed: no release of stack {stack} uses it");
            self.emit("secret.removed", EventSubject::default(), message, at);
        }
    }
}

fn secrets_of(spec: &Spec) -> Vec<String> {
    let names = spec.secret_names().cloned();
    let certificates = spec.certificates().map(String::from);
    names.chain(certificates).collect()
}

fn no_such_stack<T>(stack: &str) -> Result<T, Refused> {
    let message = format!(
        "there is no stack `{}`; list them with `stack ls`",
        stack.escape_debug()
    );
    refuse(Refusal::NotFound, message)
}
