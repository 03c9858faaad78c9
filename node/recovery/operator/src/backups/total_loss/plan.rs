//! Chooses the backup or restore point from which each part of the data comes.

use super::{Restored, TotalLoss};
use crate::backups::consumers::{consuming_stacks, warn_of_other_groups};
use crate::backups::restore_volumes::is_lost;
use crate::backups::volumes::{has_lost_its_slot, is_dump, list_specs};
use crate::local;
use api_types::Call;
use api_types::operations::ListVolumes;
use api_types::volumes::VolumeInfo;
use backup::Manifest;
use backup::archive::manifests_of;
use backup::points;
use client::remote::Error;
use serde::{Deserialize, Serialize};
use service::Spec;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The work that remains. It is made once, so a repeated run never mixes two choices.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// By stack, the points that are newer than the restored state. They replace keys and topics.
    pub(super) later_points: BTreeMap<String, Origin>,
    /// The stacks whose services are older than their data, and must not start on it.
    pub(super) stopped_stacks: BTreeSet<String>,
    /// By stack, the origins of its volumes. Its consumer groups go back to the oldest one.
    pub(super) rewinds: BTreeMap<String, BTreeSet<Origin>>,
    pub(super) images: BTreeSet<Origin>,
    pub(super) volumes: BTreeMap<String, Origin>,
    /// Lost volumes that no backup or point has.
    pub(super) missing_volumes: BTreeSet<String>,
    /// What the operator must know or do afterwards, one sentence each.
    pub warnings: Vec<String>,
}

/// Names a backup or a restore point.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Origin {
    /// The stack of a point. None for a backup.
    pub(super) stack: Option<String>,
    pub(super) object: String,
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
    plan: Plan,
}

impl TotalLoss<'_> {
    /// The lost workers must have been removed, so that their volumes count as lost.
    pub async fn plan(&self) -> Result<Plan, Error> {
        let candidates = self.candidates().await?;
        let listed = self.remote.list(Call::<ListVolumes>::new()).await?.0;
        let specs = list_specs(self.remote).await?;

        let planner = Planner {
            restored: self.restored,
            volumes: &listed.volumes,
            specs: &specs,
            candidates: &candidates,
            plan: Plan::default(),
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

    /// Newest first. The order is that of the log, because clocks may have been wrong.
    async fn candidates(&self) -> Result<Vec<Candidate>, Error> {
        let restored = self.restored;
        let storage = &self.repository.storage;
        let chosen = self.read(&restored.origin()).await?.1;

        let mut candidates = Vec::new();
        for manifest in manifests_of(storage, chosen.cluster).await.map_err(local)? {
            if manifest.position() <= chosen.position() {
                candidates.push(Candidate::new(None, manifest));
            }
        }

        for stack in points::stacks(storage).await.map_err(local)? {
            let repository = self.repository.of_stack(&stack);
            let listed = points::list(&repository.storage, chosen.cluster).await;
            for manifest in listed.map_err(local)? {
                if restored.may_use_point(&stack, &manifest) {
                    candidates.push(Candidate::new(Some(stack.clone()), manifest));
                }
            }
        }

        candidates.sort_by_key(|candidate| Reverse(candidate.manifest.position()));
        Ok(candidates)
    }
}

impl Restored {
    fn origin(&self) -> Origin {
        Origin {
            stack: None,
            object: self.backup.clone(),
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
            origin: Origin { stack, object },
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

        let mut seen = BTreeSet::new();
        for candidate in self.candidates {
            if let Some(stack) = &candidate.origin.stack
                && let Some(point) = &candidate.manifest.point
                && !point.is_partial
                && seen.insert(stack)
            {
                self.add_stack(stack, candidate);
            }
        }

        for volume in self.volumes {
            if is_lost(volume) && !self.plan.volumes.contains_key(&volume.name) {
                self.add_remaining_volume(volume);
            }
        }
        self.plan
    }

    /// Takes all volumes of a stack from its newest point, or from a newer backup that has them.
    fn add_stack(&mut self, stack: &str, point: &'a Candidate) {
        let is_later = point.manifest.index > self.restored.index;
        let mut names = Vec::from_iter(point.manifest.volumes.iter().map(|it| it.name.as_str()));
        names.retain(|name| match self.volume(name) {
            Some(volume) if self.needs_own_source(volume) => false,
            Some(volume) => is_later || is_lost(volume) && volume.stack.as_deref() == Some(stack),
            None => is_later,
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

        if self.restored.stacks.contains_key(stack) {
            self.plan.images.insert(point.origin.clone());
        }
        if is_later {
            self.add_later_point(stack, point, &names);
        } else if source.origin == point.origin && !names.is_empty() {
            self.warn_of_older_data(stack, point);
        }
    }

    /// The restored state has the services of the backup. Those may not understand data that a
    /// later release has migrated, and would start with an empty volume if they did not know it.
    fn add_later_point(&mut self, stack: &str, point: &Candidate, volumes: &[&str]) {
        let info = points::info(&point.manifest).expect("the manifest is that of a point");
        let origin = point.origin.clone();
        self.plan.later_points.insert(stack.to_owned(), origin);

        let Some(known) = self.restored.stacks.get(stack) else {
            self.plan.warnings.push(format!(
                "WARNING: stack {stack} is newer than the backup. Its data is restored, but not \
                 its services and secrets: apply its Compose file again"
            ));
            return;
        };
        let is_waited_for = |name: &&str| self.volume(name).is_some_and(is_lost);
        let is_same_release = known.id == info.stack_id && known.release == info.release;
        if is_same_release && volumes.iter().all(is_waited_for) {
            return;
        }

        let has_data = !info.volumes.is_empty() || !info.topics.is_empty() || info.keys > 0;
        let state = if has_data {
            self.plan.stopped_stacks.insert(stack.to_owned());
            "stays stopped, because its data is newer than its services"
        } else {
            "runs an earlier release"
        };
        self.plan.warnings.push(format!(
            "WARNING: stack {stack} has changed after the backup, and {state}: apply its Compose \
             file again"
        ));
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
    use base::types::Index;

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
        let known = KnownStack {
            id: 1,
            release: Some(1),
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
            ..VolumeInfo::default()
        });

        let planner = Planner {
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

    #[test]
    fn a_stack_stays_stopped_only_if_its_data_is_ahead_of_its_services() {
        for (later, is_stopped) in [
            (point(60, 1, &["a", "b"]), false),
            (point(60, 2, &["a", "b"]), true),
            (point(60, 1, &["a", "b", "new"]), true),
        ] {
            let plan = plan(&[later, backup(50, &["a", "b"])]);

            assert!(plan.volumes.values().all(|origin| origin.stack.is_some()));
            assert!(plan.later_points.contains_key("shop"));
            assert_eq!(plan.stopped_stacks.contains("shop"), is_stopped);
        }
    }

    #[test]
    fn a_volume_is_missing_only_if_no_older_backup_has_it_either() {
        let plan = plan(&[backup(50, &[]), backup(30, &["a"])]);

        assert!(plan.volumes.keys().eq(["a"]));
        assert!(plan.missing_volumes.iter().eq(["b"]));
    }
}
