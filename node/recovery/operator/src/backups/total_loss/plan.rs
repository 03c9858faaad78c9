//! Chooses the backup or restore point from which each part of the data comes.

use super::{Restored, TotalLoss};
use crate::backups::consumers::{consuming_stacks, warn_of_other_groups};
use crate::backups::points::find_corrupt_builtins;
use crate::backups::restore_volumes::is_lost;
use crate::backups::volumes::{has_lost_its_slot, is_dump, list_specs};
use crate::backups::{Repository, reason};
use crate::local;
use api_types::Call;
use api_types::operations::ListVolumes;
use api_types::volumes::VolumeInfo;
use backup::Manifest;
use backup::archive::manifests_of;
use backup::points;
use base::types::{ClusterId, Index};
use client::remote::Error;
use serde::{Deserialize, Serialize};
use service::Spec;
use service::restore::{PointReason, RestoreScope};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The work that remains. It is made once, so a repeated run never mixes two choices.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// By stack, the points that are newer than the restored state. They replace keys and topics.
    pub(super) later_points: BTreeMap<String, Origin>,
    /// The stacks that were stopped, and those whose services are older than their data.
    pub(super) stopped_stacks: BTreeSet<String>,
    /// The stacks of the restored state that were removed later, or have passed their name on.
    pub(super) removed_stacks: BTreeSet<String>,
    /// By stack, the releases that are newer than the restored state.
    pub(super) releases: BTreeMap<String, LaterRelease>,
    /// By stack, the origins of its volumes. Its consumer groups go back to the oldest one.
    pub(super) rewinds: BTreeMap<String, BTreeSet<Origin>>,
    pub(super) images: BTreeSet<Origin>,
    pub(super) volumes: BTreeMap<String, Origin>,
    /// Lost volumes that no backup or point has.
    pub(super) missing_volumes: BTreeSet<String>,
    /// What the operator must know or do afterwards, one sentence each.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct LaterRelease {
    pub(super) point: u64,
    pub(super) scope: RestoreScope,
    /// The newest release in the restored state. Any other one is the work of an operator.
    pub(super) replaces: Option<u64>,
}

/// Names a backup or a restore point.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Origin {
    /// The stack of a point. None for a backup.
    pub(super) stack: Option<String>,
    pub(super) object: String,
    /// Zero for the storage of the lost cluster, one for that of its predecessor, and so on.
    pub(super) storage: usize,
}

/// A backup or a restore point that the plan may use.
struct Candidate {
    origin: Origin,
    manifest: Manifest,
}

/// The lost cluster, as the restored state has it.
struct Planner<'a> {
    restored: &'a Restored,
    volumes: &'a [VolumeInfo],
    specs: &'a [Spec],
    /// Newest first. The first backup among them is the restored one.
    candidates: &'a [Candidate],
    /// For each stack, the last entry at which it is known not to have existed.
    removals: BTreeMap<String, Index>,
    plan: Plan,
}

impl TotalLoss<'_> {
    /// The lost workers must have been removed, so that their volumes count as lost.
    pub async fn plan(&self) -> Result<Plan, Error> {
        let mut candidates = self.candidates().await?;
        let warnings = Box::pin(self.skip_corrupt_points(&mut candidates)).await?;
        let listed = self.remote.list(Call::<ListVolumes>::new()).await?.0;
        let specs = list_specs(self.remote).await?;

        let planner = Planner {
            restored: self.restored,
            volumes: &listed.volumes,
            specs: &specs,
            candidates: &candidates,
            removals: self.later_removals().await?,
            plan: Plan {
                warnings,
                ..Plan::default()
            },
        };
        let mut plan = planner.finish();

        if let Some(backup) = candidates.iter().find(|it| it.origin.stack.is_none())
            && !plan.volumes.is_empty()
        {
            let warning = warn_of_other_groups(self.remote, &backup.manifest).await;
            plan.warnings.extend(warning);
        }
        Ok(plan)
    }

    /// Newest first. The order is that of the log, because clocks may have been wrong. A restored
    /// cluster continues its log far beyond that of its predecessor.
    async fn candidates(&self) -> Result<Vec<Candidate>, Error> {
        let restored = self.restored;
        let chosen = self.read(&restored.origin()).await?.1;
        let mut candidates = self.candidates_in(self.repository, chosen.cluster).await?;
        candidates.retain(|candidate| {
            candidate.origin.stack.is_some() || candidate.manifest.position() <= chosen.position()
        });

        for (number, former) in (1..).zip(self.former) {
            for cluster in &restored.former_clusters {
                match self.candidates_in(former, *cluster).await {
                    Ok(mut older) => {
                        older.iter_mut().for_each(|it| it.origin.storage = number);
                        candidates.extend(older);
                    }
                    Err(error) => (self.progress)(&format!(
                        "WARNING: the backups of the former cluster {cluster} are not used: {}",
                        reason(&error)
                    )),
                }
            }
        }

        candidates.sort_by_key(|it| (it.origin.storage, Reverse(it.manifest.position())));
        Ok(candidates)
    }

    async fn candidates_in(
        &self,
        whole: &Repository,
        cluster: ClusterId,
    ) -> Result<Vec<Candidate>, Error> {
        let backups = manifests_of(&whole.storage, cluster).await.map_err(local)?;
        let mut candidates = Vec::from_iter(backups.into_iter().map(|it| Candidate::new(None, it)));

        for stack in points::stacks(&whole.storage).await.map_err(local)? {
            let listed = points::list(&whole.of_stack(&stack).storage, cluster).await;
            for manifest in listed.map_err(local)? {
                if self.restored.may_use_point(&stack, &manifest) {
                    candidates.push(Candidate::new(Some(stack.clone()), manifest));
                }
            }
        }
        Ok(candidates)
    }

    /// The keys and topics of a later point are written before any task starts. So if they are
    /// corrupt, their stack takes an older point, and keeps no other stack down. Returns warnings.
    async fn skip_corrupt_points(
        &self,
        candidates: &mut Vec<Candidate>,
    ) -> Result<Vec<String>, Error> {
        let mut warnings = Vec::new();
        let mut intact_stacks = BTreeSet::new();
        for candidate in std::mem::take(candidates) {
            let index = candidate.manifest.index;
            if let Some(stack) = &candidate.origin.stack
                && index > self.restored.index
                && !intact_stacks.contains(stack)
            {
                let repository = self.repository.of_stack(stack);
                let mut errors = find_corrupt_builtins(&repository, &candidate.manifest).await?;
                if let Some(why) = errors.pop() {
                    warnings.push(format!(
                        "WARNING: stack {stack} has older data than its point {index}: {why}"
                    ));
                    continue;
                }
                intact_stacks.insert(stack.clone());
            }
            candidates.push(candidate);
        }
        Ok(warnings)
    }

    async fn later_removals(&self) -> Result<BTreeMap<String, Index>, Error> {
        let restored = self.restored;
        let mut removals = BTreeMap::new();
        if restored.ignores_later_points {
            return Ok(removals);
        }

        let stacks = points::stacks(&self.repository.storage).await;
        for stack in stacks.map_err(local)? {
            let storage = self.repository.of_stack(&stack).storage;
            let marked = points::removals(&storage, restored.lost_cluster).await;
            if let Some(index) = marked.map_err(local)?.pop_last()
                && index > restored.index
            {
                removals.insert(stack, index);
            }
        }
        Ok(removals)
    }
}

impl Plan {
    /// The stacks whose data is newer than their services, until their releases are restored.
    pub fn waiting_stacks(&self) -> impl Iterator<Item = &str> {
        self.releases.keys().map(String::as_str)
    }
}

impl Restored {
    fn origin(&self) -> Origin {
        Origin {
            stack: None,
            object: self.backup.clone(),
            storage: 0,
        }
    }

    fn may_use_point(&self, stack: &str, manifest: &Manifest) -> bool {
        let Some(point) = &manifest.point else {
            return false;
        };
        if manifest.index > self.index {
            return !self.ignores_later_points;
        }

        // An earlier stack of this name may have belonged to somebody else.
        let known = self.stacks.get(stack);
        known.is_none_or(|known| known.id == point.stack_id)
    }
}

impl Candidate {
    fn new(stack: Option<String>, manifest: Manifest) -> Self {
        let object = manifest.object_name();
        Candidate {
            origin: Origin {
                stack,
                object,
                storage: 0,
            },
            manifest,
        }
    }

    fn has(&self, volume: &str) -> bool {
        self.manifest.consistent_volume(volume).is_some()
    }
}

impl<'a> Planner<'a> {
    fn finish(mut self) -> Plan {
        self.plan.images.insert(self.restored.origin());
        self.add_removals();

        let mut seen = BTreeSet::new();
        for candidate in self.candidates {
            if let Some(stack) = &candidate.origin.stack
                && let Some(point) = &candidate.manifest.point
                && !point.is_partial
                && seen.insert(stack)
                && (self.restored.stacks.contains_key(stack) || !self.is_removed(stack))
            {
                self.add_stack(stack, candidate);
            }
        }

        for volume in self.volumes {
            if is_lost(volume) && !self.plan.volumes.contains_key(&volume.name) {
                self.add_remaining_volume(volume);
            }
        }
        self.remove_incomplete_copies();
        self.plan
    }

    /// A copy has no restore points, and can be made again. Its removal deletes its volumes.
    fn remove_incomplete_copies(&mut self) {
        for (stack, _) in self.restored.stacks.iter().filter(|(_, it)| it.is_copy) {
            let volumes = self
                .volumes
                .iter()
                .filter(|it| it.stack.as_ref() == Some(stack));
            let names = BTreeSet::from_iter(volumes.map(|volume| volume.name.clone()));
            if names.is_disjoint(&self.plan.missing_volumes) {
                continue;
            }

            self.plan
                .missing_volumes
                .retain(|name| !names.contains(name));
            self.plan.volumes.retain(|name, _| !names.contains(name));
            self.plan.removed_stacks.insert(stack.clone());
            self.plan.warnings.push(format!(
                "Stack {stack} was a copy without a backup, and is removed"
            ));
        }
    }

    /// The volumes of these stacks come back, as `stack rm` has kept them.
    fn add_removals(&mut self) {
        for stack in self.restored.stacks.keys() {
            if self.is_removed(stack) {
                self.plan.removed_stacks.insert(stack.clone());
                self.plan.warnings.push(format!(
                    "Stack {stack} was removed after the backup, and stays removed"
                ));
            }
        }
    }

    /// Whether no point of the stack is newer than its removal.
    fn is_removed(&self, stack: &str) -> bool {
        let mut candidates = self.candidates.iter();
        let newest = candidates.find(|it| it.origin.stack.as_deref() == Some(stack));
        let removal = self.removals.get(stack);
        removal.is_some_and(|index| newest.is_none_or(|point| point.manifest.index <= *index))
    }

    /// Takes a stack's lost volumes from its newest point, or from a newer backup that has them.
    fn add_stack(&mut self, stack: &str, point: &'a Candidate) {
        let is_later = point.manifest.index > self.restored.index;
        let mut names = Vec::from_iter(point.manifest.volumes.iter().map(|it| it.name.as_str()));
        names.retain(|name| {
            self.volume(name).is_some_and(|volume| {
                let is_own = is_later || volume.stack.as_deref() == Some(stack);
                is_own && is_lost(volume) && !self.needs_own_source(volume)
            })
        });

        let has_all = |backup: &&Candidate| {
            backup.origin.stack.is_none()
                && backup.manifest.index > point.manifest.index
                && names.iter().all(|name| backup.has(name))
        };
        let source = self.candidates.iter().find(has_all).unwrap_or(point);
        for name in &names {
            self.add_volume(name, source);
        }

        let gives_files = source.origin == point.origin && !names.is_empty();
        let reason = point.manifest.point.as_ref().map(|it| it.reason);
        if reason == Some(PointReason::BeforeRestore) && (is_later || gives_files) {
            self.plan.warnings.push(format!(
                "WARNING: stack {stack} has the data from before its last restore: repeat that \
                 restore, see `seaworthy stack points {stack}`"
            ));
        } else if gives_files && !is_later {
            self.warn_of_older_data(stack, point);
        }
        if is_later {
            self.add_later_point(stack, point);
        }

        // A later release brings its images along.
        let is_replaced =
            self.plan.releases.contains_key(stack) || self.plan.removed_stacks.contains(stack);
        if self.restored.stacks.contains_key(stack) && !is_replaced {
            self.plan.images.insert(point.origin.clone());
        }
    }

    /// The restored state has the services of the backup. Those may not understand data that a
    /// later release has migrated, and would start with an empty volume if they did not know it.
    fn add_later_point(&mut self, stack: &str, candidate: &Candidate) {
        let manifest = &candidate.manifest;
        let point = manifest.point.as_ref().expect("it is a point");
        let origin = candidate.origin.clone();
        self.plan.later_points.insert(stack.to_owned(), origin);
        if self.is_removed(stack) {
            return;
        }

        let mut known = self.restored.stacks.get(stack);
        if known.take_if(|known| known.id != point.stack_id).is_some() {
            self.plan.removed_stacks.insert(stack.to_owned());
        }

        let has_files = |name: &str| self.volume(name).is_some_and(|it| it.copy.is_some());
        let is_current = known.is_some_and(|known| {
            known.release == point.release
                && known.release_fingerprint == point.release_fingerprint
                && (point.is_stopped || !known.is_stopped)
                && !known.is_partly_restored
                && manifest.volumes.iter().all(|it| has_files(&it.name))
        });
        if point.is_stopped || !is_current {
            self.plan.stopped_stacks.insert(stack.to_owned());
        }
        if is_current {
            return;
        }

        // Only the restore of a whole stack ends a mixture.
        let scope = if known.is_some_and(|known| known.is_partly_restored) {
            RestoreScope::Stack
        } else {
            RestoreScope::Release
        };
        let release = LaterRelease {
            point: manifest.index.0,
            scope,
            replaces: known.and_then(|known| known.newest_release),
        };
        self.plan.releases.insert(stack.to_owned(), release);
    }

    fn warn_of_older_data(&mut self, stack: &str, point: &Candidate) {
        let then = point.manifest.point.as_ref().and_then(|it| it.release);
        let now = self.restored.stacks.get(stack).and_then(|it| it.release);
        if let Some((then, now)) = then.zip(now).filter(|(then, now)| then != now) {
            self.plan.warnings.push(format!(
                "WARNING: stack {stack} runs release {now} on the volumes of release {then}: \
                 repeat the migrations in between"
            ));
        }
    }

    fn add_remaining_volume(&mut self, volume: &VolumeInfo) {
        let name = &volume.name;
        if let Some(path) = &volume.worker_path {
            self.plan.warnings.push(format!(
                "WARNING: volume {name} refers to {path}, which no backup has: restore that path \
                 yourself, and run `seaworthy volume rm {name}`"
            ));
            return;
        }

        let mut usable = Vec::from_iter(self.candidates.iter().filter(|candidate| {
            let stack = &candidate.origin.stack;
            candidate.has(name) && (stack.is_none() || *stack == volume.stack)
        }));
        if is_dump(volume, self.specs) {
            usable.sort_by_key(|candidate| candidate.origin.stack.is_some());
        }

        match (usable.first(), has_lost_its_slot(volume, self.specs)) {
            (Some(source), false) => self.add_volume(name, source),
            (None, false) => _ = self.plan.missing_volumes.insert(name.clone()),
            (Some(_), true) => self.plan.warnings.push(format!(
                "WARNING: volume {name} of a global service belonged to a lost machine, and is not \
                 restored: each new machine starts with an empty one"
            )),
            (None, true) => {}
        }
    }

    /// The first source of a volume stays, because the newest points come first.
    fn add_volume(&mut self, name: &str, source: &Candidate) {
        if self.plan.volumes.contains_key(name) {
            return;
        }

        let origin = &source.origin;
        self.plan.volumes.insert(name.to_owned(), origin.clone());
        for stack in consuming_stacks(name, self.volume(name), self.specs, &source.manifest) {
            let origins = self.plan.rewinds.entry(stack).or_default();
            origins.insert(origin.clone());
        }
    }

    /// Only a backup waits for the command that writes a dump, so a point may have half of one.
    fn needs_own_source(&self, volume: &VolumeInfo) -> bool {
        is_lost(volume) && is_dump(volume, self.specs)
            || volume.worker_path.is_some()
            || has_lost_its_slot(volume, self.specs)
    }

    fn volume(&self, name: &str) -> Option<&'a VolumeInfo> {
        self.volumes.iter().find(|volume| volume.name == name)
    }
}

#[cfg(test)]
mod tests {
    use super::super::KnownStack;
    use super::*;
    use backup::points::Point;
    use backup::volumes::StoredVolume;

    fn backup(index: u64, volumes: &[&str]) -> Candidate {
        let manifest = Manifest {
            index: Index(index),
            volumes: volumes.iter().map(|name| StoredVolume::new(name)).collect(),
            ..Manifest::default()
        };
        Candidate::new(None, manifest)
    }

    fn point(index: u64, release: u64, volumes: &[&str]) -> Candidate {
        let mut manifest = backup(index, volumes).manifest;
        manifest.point = Some(Point {
            stack_id: 1,
            release: Some(release),
            ..Point::default()
        });
        Candidate::new(Some("shop".to_owned()), manifest)
    }

    /// The state at entry 50 has release 1 of the stack, and its lost volumes `a` and `b`.
    fn plan(candidates: &[Candidate]) -> Plan {
        plan_with_removals(candidates, &[])
    }

    fn plan_with_removals(candidates: &[Candidate], removals: &[(&str, u64)]) -> Plan {
        let known = KnownStack {
            id: 1,
            release: Some(1),
            newest_release: Some(1),
            ..KnownStack::default()
        };
        let restored = Restored {
            index: Index(50),
            stacks: [("shop".to_owned(), known)].into(),
            ..Restored::default()
        };
        let volumes = ["a", "b"].map(|name| VolumeInfo {
            name: name.to_owned(),
            stack: Some("shop".to_owned()),
            node_removed: true,
            copy: Some(base::types::TaskId(1)),
            ..VolumeInfo::default()
        });

        let removals = removals.iter();
        let removals = removals.map(|(stack, index)| ((*stack).to_owned(), Index(*index)));
        let planner = Planner {
            removals: removals.collect(),
            restored: &restored,
            volumes: &volumes,
            specs: &[],
            candidates,
            plan: Plan::default(),
        };
        planner.finish()
    }

    #[test]
    fn a_newer_backup_is_used_only_if_it_has_all_volumes_of_the_stack() {
        for (in_backup, chosen) in [(&["a", "b"][..], 0), (&["a"], 1)] {
            let candidates = [backup(50, in_backup), point(40, 1, &["a", "b"])];
            let plan = plan(&candidates);

            let origin = &candidates[chosen].origin;
            assert_eq!(Vec::from_iter(plan.volumes.values()), [origin, origin]);
            assert!(plan.later_points.is_empty() && plan.warnings.is_empty());
        }
    }

    fn later_point(change: impl FnOnce(&mut Point)) -> Candidate {
        let mut later = point(60, 1, &["a", "b"]);
        change(later.manifest.point.as_mut().unwrap());
        later
    }

    #[test]
    fn a_stack_waits_for_the_release_of_its_point_only_if_that_differs() {
        let new_secret = later_point(|point| point.release_fingerprint = "other".to_owned());
        for (later, has_changed) in [
            (point(60, 1, &["a", "b"]), false),
            (point(60, 2, &["a", "b"]), true),
            (point(60, 1, &["a", "b", "new"]), true),
            (new_secret, true),
        ] {
            let plan = plan(&[later, backup(50, &["a", "b"])]);

            assert!(plan.volumes.keys().eq(["a", "b"]));
            assert!(plan.volumes.values().all(|origin| origin.stack.is_some()));
            assert!(plan.later_points.contains_key("shop"));
            assert_eq!(plan.stopped_stacks.contains("shop"), has_changed);
            assert_eq!(plan.releases.contains_key("shop"), has_changed);
        }
    }

    #[test]
    fn a_stack_that_was_stopped_after_the_backup_stays_stopped() {
        let plan = plan(&[later_point(|it| it.is_stopped = true), backup(50, &[])]);

        assert!(plan.stopped_stacks.contains("shop") && plan.releases.is_empty());
    }

    #[test]
    fn a_stack_gives_way_to_a_later_one_of_its_name() {
        let plan = plan(&[later_point(|point| point.stack_id = 55), backup(50, &[])]);

        assert!(plan.removed_stacks.contains("shop"));
        assert_eq!(plan.releases["shop"].replaces, None);
    }

    #[test]
    fn a_removed_stack_returns_only_if_it_has_a_later_point() {
        for (index, is_removed) in [(55, false), (70, true)] {
            let mut blog = point(61, 1, &["posts"]);
            blog.origin.stack = Some("blog".to_owned());
            let candidates = [blog, point(60, 2, &["a", "b"]), backup(50, &[])];
            let plan = plan_with_removals(&candidates, &[("shop", index), ("blog", index)]);

            assert_eq!(plan.removed_stacks.contains("shop"), is_removed);
            assert_eq!(plan.releases.len(), if is_removed { 0 } else { 2 });
            assert!(plan.volumes.keys().eq(["a", "b"]));
        }
    }

    #[test]
    fn a_volume_is_missing_only_if_no_older_backup_has_it_either() {
        let plan = plan(&[backup(50, &[]), backup(30, &["a"])]);

        assert!(plan.volumes.keys().eq(["a"]));
        assert!(plan.missing_volumes.iter().eq(["b"]));
    }
}
