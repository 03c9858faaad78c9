//! Volumes that belong on one worker, because a service mounts them together.
//!
//! A volume stays where its first task ran. If two services placed one volume each at will, a third
//! one that mounts both could never run. The users of a path of a worker belong together too.

use super::model::ClusterView;
use base::types::WorkerId;
use service::container::is_below;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default)]
pub(super) struct VolumeGroups {
    groups: BTreeMap<String, usize>,
    /// The workers that have volumes of a group, each with one of them. There are several if the
    /// volumes were placed before a service joined them.
    homes: BTreeMap<usize, BTreeMap<WorkerId, String>>,
    /// The workers on which volumes stand for a path, each with one of them. None: not known.
    paths: Option<BTreeMap<String, BTreeMap<WorkerId, String>>>,
}

impl VolumeGroups {
    pub(super) fn new(view: &ClusterView, placed: &BTreeMap<String, WorkerId>) -> Self {
        let specs = view.services.values().map(|service| &*service.current.spec);
        let mut all = VolumeGroups {
            paths: Some(BTreeMap::new()),
            ..VolumeGroups::default()
        };
        for volume in view.volumes.values() {
            if let Some((path, worker)) = volume.worker_path.as_ref().zip(volume.worker) {
                all.place_path(path, &volume.name, worker);
            }
        }
        for (group, names) in service::spec::volume_groups(specs).into_iter().enumerate() {
            for name in names {
                all.groups.insert(name.clone(), group);
                if let Some(&worker) = placed.get(&name) {
                    all.place(&name, worker);
                }
            }
        }
        all
    }

    /// The volumes of the group of `volume`, if it is in one.
    pub(super) fn members(&self, volume: &str) -> Vec<&String> {
        let own = self.groups.get(volume);
        let members = self.groups.iter().filter(|(_, group)| Some(*group) == own);
        members.map(|(name, _)| name).collect()
    }

    pub(super) fn place(&mut self, volume: &str, worker: WorkerId) {
        if let Some(group) = self.groups.get(volume) {
            let homes = self.homes.entry(*group).or_default();
            homes.entry(worker).or_insert_with(|| volume.to_owned());
        }
    }

    pub(super) fn place_path(&mut self, path: &str, volume: &str, worker: WorkerId) {
        if let Some(paths) = &mut self.paths {
            let homes = paths.entry(path.to_owned()).or_default();
            homes.entry(worker).or_insert_with(|| volume.to_owned());
        }
    }

    /// The workers on which services have used `path`, or else a path above or below it.
    pub(super) fn homes_of_path(&self, path: &str) -> Vec<(&WorkerId, &String)> {
        let Some(paths) = &self.paths else {
            return Vec::new();
        };
        if let Some(homes) = paths.get(path) {
            return homes.iter().collect();
        }
        let above = path
            .match_indices('/')
            .filter_map(|(end, _)| paths.get(&path[..end]));
        let below = paths
            .range(format!("{path}/")..)
            .take_while(|(other, _)| is_below(other, path));
        above
            .chain(below.map(|(_, homes)| homes))
            .flatten()
            .collect()
    }

    /// A volume on another worker that keeps the new `volume` from `worker`.
    pub(super) fn elsewhere(&self, volume: &str, worker: WorkerId) -> Option<(&WorkerId, &String)> {
        let homes = self.homes.get(self.groups.get(volume)?)?;
        homes
            .first_key_value()
            .filter(|_| !homes.contains_key(&worker))
    }
}
