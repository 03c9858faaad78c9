//! Volumes that belong on one worker, because a service mounts them together.
//!
//! A volume stays where its first task ran. If two services placed one volume each at will, a third
//! one that mounts both could never run.

use super::model::ClusterView;
use base::types::WorkerId;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default)]
pub(super) struct VolumeGroups {
    groups: BTreeMap<String, usize>,
    /// The workers that have volumes of a group, each with one of them. There are several if the
    /// volumes were placed before a service joined them.
    homes: BTreeMap<usize, BTreeMap<WorkerId, String>>,
}

impl VolumeGroups {
    pub(super) fn new(view: &ClusterView) -> Self {
        let specs = view.services.values().map(|service| &*service.current.spec);
        let mut all = VolumeGroups::default();
        for (group, names) in service::spec::volume_groups(specs).into_iter().enumerate() {
            for name in names {
                all.groups.insert(name.clone(), group);
                if let Some(worker) = view.volumes.get(&name).and_then(|volume| volume.worker) {
                    all.place(&name, worker);
                }
            }
        }
        all
    }

    pub(super) fn place(&mut self, volume: &str, worker: WorkerId) {
        if let Some(group) = self.groups.get(volume) {
            let homes = self.homes.entry(*group).or_default();
            homes.entry(worker).or_insert_with(|| volume.to_owned());
        }
    }

    /// A volume on another worker that keeps the new `volume` from `worker`.
    pub(super) fn elsewhere(&self, volume: &str, worker: WorkerId) -> Option<(&WorkerId, &String)> {
        let homes = self.homes.get(self.groups.get(volume)?)?;
        homes
            .first_key_value()
            .filter(|_| !homes.contains_key(&worker))
    }
}
