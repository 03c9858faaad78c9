//! Checks releases at each commit, against the files and against the processes that really ran.
//!
//! - `release_differs`: a release has ended, and a service has neither the revision of the release
//!   that the stack should have, nor is it reported as held back.
//! - `rollback_runs_job`, `rollback_downgrades_volume`: a rollback does what it must never do.
//! - `apply_removes_data`: a volume is gone or has other files, and no operator has asked for that.
//! - `release_never_ends`, `stack_without_release`: these are checked after the faults.

use crate::trace::Recorder;
use crate::workers::process_log::ProcessLog;
use fleet::Fleet;
use scenarios::{Failure, failure};
use service::Spec;
use service::release::{ReleaseInfo, ReleaseService, ReleaseStatus};
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use workloads::stacks::{EDIT_LABEL, STACKS, is_own};

#[derive(Default)]
pub(super) struct ReleaseChecker {
    /// The services that the operator has tried to remove or to roll back by hand. Such a request
    /// can take effect at any later time.
    pub(super) changed_by_hand: BTreeSet<String>,
    /// When a release of each stack last succeeded.
    succeeded: BTreeMap<&'static str, Duration>,
}

impl ReleaseChecker {
    pub(super) fn check(
        &mut self,
        old: &ClusterState,
        new: &ClusterState,
        log: &ProcessLog,
        recorder: &Recorder,
    ) -> Result<(), Failure> {
        check_volumes_stay(old, new)?;

        for stack in STACKS {
            let [before, after] = [old, new].map(|state| state.fleet.stacks.get(stack));
            let Some(after) = after.filter(|after| Some(*after) != before) else {
                continue;
            };
            let Some(release) = after.newest() else {
                continue;
            };
            let earlier = before.and_then(|before| before.release(release.number));
            let status_before = earlier.map(|earlier| earlier.status);

            if status_before == Some(ReleaseStatus::RollingBack) {
                self.check_rollback(stack, &old.fleet, &new.fleet, log)?;
            }
            if release.status.has_ended() && status_before.is_some_and(|it| !it.has_ended()) {
                self.check_end(stack, release, &new.fleet, recorder)?;
            }
            if before.and_then(|before| before.current) != after.current {
                self.succeeded.insert(stack, recorder.now());
            }
        }
        Ok(())
    }

    fn check_end(
        &self,
        stack: &str,
        release: &ReleaseInfo,
        fleet: &Fleet,
        recorder: &Recorder,
    ) -> Result<(), Failure> {
        let failure = release.failure.clone().unwrap_or_default();
        let number = match release.status {
            ReleaseStatus::Succeeded => Some(release.number),
            _ => failure.rolled_back_to,
        };
        let Some(number) = number else {
            return Ok(());
        };
        if release.failure.is_some() {
            recorder.sometimes("a failed release was rolled back");
        }
        if !failure.held_back.is_empty() {
            recorder.sometimes("a service was held back from a rollback");
        }

        let wanted = fleet.release_services(stack, number);
        let running = fleet.stack_services(stack);
        let running = running.map(|service| service.current.spec.name.as_str());
        for name in BTreeSet::from_iter(wanted.iter().map(ReleaseService::name).chain(running)) {
            let expected = wanted.iter().find(|service| service.name() == name);
            let expected = expected.map(|service| edit_of(&service.spec));
            let found = fleet.service(name).filter(|service| !service.removing);
            let is_reported =
                failure.held_back.contains_key(name) || failure.jobs.iter().any(|job| job == name);

            // `failure_action: rollback` lets the scheduler undo a later rollout, too.
            let is_undone = found.is_some_and(|service| {
                let failed = service.previous.as_ref();
                failed.is_some_and(|failed| Some(edit_of(&failed.spec)) == expected)
                    && failed.is_some_and(|it| it.spec.update.on_failure == ROLLS_BACK)
            });
            let is_excused = self.changed_by_hand.contains(name) || is_undone;
            recorder.judged("stack matches its release", is_excused);

            let found = found.map(|service| edit_of(&service.current.spec));
            if found != expected && !is_reported && !is_excused {
                return Err(failure!(
                    Converged,
                    "release_differs: after release {}, {name} has edit {found:?}, but release {number} has {expected:?}",
                    release.number
                ));
            }
        }
        Ok(())
    }

    /// Checks the writes of a rollback that nobody has asked for.
    fn check_rollback(
        &self,
        stack: &str,
        old: &Fleet,
        new: &Fleet,
        log: &ProcessLog,
    ) -> Result<(), Failure> {
        let since = self.succeeded.get(stack).copied().unwrap_or_default();
        for service in new.stack_services(stack) {
            let spec = &service.current.spec;
            let name = &spec.name;
            let Some(before) = old.service(name).map(|before| &before.current.spec) else {
                continue;
            };
            let is_automatic = !self.changed_by_hand.contains(name)
                && before.update.on_failure != ROLLS_BACK
                && edit_of(spec) < edit_of(before);
            if !is_automatic {
                continue;
            }

            // One that only ever crashes, and for which nothing waits, cannot be told from a
            // server.
            let crashes = spec.command.iter().any(|word| word == "crash-after");
            if name.ends_with("-migrate") && !crashes {
                return Err(failure!("rollback_runs_job: {name}"));
            }
            let has_run = log.launches().iter().any(|(run, launch)| {
                run.service == *name
                    && run.started > since
                    && !run.volumes.is_empty()
                    && launch.spec.image != spec.image
                    && edit_of(&launch.spec) > edit_of(spec)
            });
            if has_run {
                return Err(failure!("rollback_downgrades_volume: {name}"));
            }
        }
        Ok(())
    }
}

const ROLLS_BACK: service::spec::OnFailure = service::spec::OnFailure::Rollback;

/// Whether each generated stack has a release, and none is in progress.
pub(super) fn check_ended(fleet: &Fleet, has_releases: bool) -> Result<(), Failure> {
    for stack in STACKS {
        let newest = fleet.stacks.get(stack).and_then(|record| record.newest());
        if let Some(release) = newest.filter(|release| !release.status.has_ended()) {
            let progress = fleet.stacks.get(stack).map(|record| &record.progress);
            let number = release.number;
            return Err(failure!(
                Converged,
                "release_never_ends: {stack} {number}: {progress:?}"
            ));
        }
        if has_releases && newest.is_none() && fleet.stack_services(stack).next().is_some() {
            return Err(failure!(Converged, "stack_without_release: {stack}"));
        }
    }
    Ok(())
}

/// Only `volume rm` and a transfer take files from a volume, and each leaves an event with a name.
fn check_volumes_stay(old: &ClusterState, new: &ClusterState) -> Result<(), Failure> {
    let before = &old.fleet.view.volumes;
    let after = &new.fleet.view.volumes;
    for name in after
        .differences(before)
        .into_iter()
        .filter(|name| is_own(name))
    {
        let copy = before.get(name).and_then(|volume| volume.copy);
        if copy.is_none() || after.get(name).is_some_and(|volume| volume.copy == copy) {
            continue;
        }

        let mut events = new
            .events
            .range((old.index + 1, 0)..)
            .map(|(_, event)| event);
        let is_requested = events.any(|event| {
            ["volume.removed", "volume.transferred"].contains(&event.kind.as_str())
                && event.message.starts_with(&format!("volume {name} "))
        });
        if !is_requested {
            return Err(failure!("apply_removes_data: volume {name}"));
        }
    }
    Ok(())
}

/// Grows with each edit of a file.
fn edit_of(spec: &Spec) -> Option<u32> {
    spec.labels.get(EDIT_LABEL)?.parse().ok()
}
