//! Which services a write reaches.
//!
//! Whoever writes a script, a configuration file or a password decides what its reader does. So a
//! write to a secret or a volume needs the permission to create each service that consumes it. That
//! service may in turn write to the volume of another one, so the search is transitive.

use crate::Fleet;
use scheduler::model::Service;
use service::Spec;
use service::spec::Mount;
use service::status::Phase;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};

/// An index of the services that mount each volume.
pub struct Consumers<'a> {
    fleet: &'a Fleet,
    /// By the name in the mount, which lacks the slot if each replica has its own volume.
    mounts: BTreeMap<&'a str, Vec<(&'a Spec, &'a Mount)>>,
}

impl Fleet {
    /// The specifications that have tasks, or can get some without a further request.
    pub(crate) fn active_specs(&self) -> impl Iterator<Item = &Spec> {
        let services = self.view.services.values();
        let present = services.filter(|service| !service.removing);
        present.flat_map(rollout_specs).chain(self.upcoming_specs())
    }

    /// The active specifications, and those of tasks that have yet to stop.
    fn consuming_specs(&self) -> impl Iterator<Item = &Spec> {
        let running = self.view.tasks.values().filter(|task| !task.state.is_end());
        let versions = BTreeSet::from_iter(running.map(|task| (task.service, task.version)));
        let of_tasks = versions.into_iter().filter_map(|(id, version)| {
            let kept = self.specs.get(&(id, version)).map(|spec| &**spec);
            self.view.services.get(&id)?.spec_of(version).or(kept)
        });

        let mut seen = BTreeSet::new();
        let specs = self.active_specs().chain(of_tasks);
        specs.filter(move |spec| seen.insert(std::ptr::from_ref(*spec)))
    }
}

/// The current specification of a service, and the one to which a failure would roll it back.
pub(crate) fn rollout_specs(service: &Service) -> impl Iterator<Item = &Spec> {
    let is_unfinished = !service.current.rolled_out
        || matches!(
            service.rollout.phase,
            Phase::Running | Phase::Paused | Phase::RollingBack
        );
    let previous = service.previous.as_ref().filter(|_| is_unfinished);
    let versions = [&service.current].into_iter().chain(previous);
    versions.map(|version| &*version.spec)
}

impl<'a> Consumers<'a> {
    pub fn new(fleet: &'a Fleet) -> Self {
        let mut mounts = BTreeMap::<_, Vec<_>>::new();
        for spec in fleet.consuming_specs() {
            for mount in &spec.volumes {
                let users = mounts.entry(mount.volume.as_str()).or_default();
                users.push((spec, mount));
            }
        }
        Consumers { fleet, mounts }
    }

    /// A file that `apply` has uploaded also belongs to the kept releases: it must not be removed,
    /// and created again with other contents for the next rollback.
    pub fn of_secret(&self, name: &str) -> Vec<&'a Spec> {
        let stack = service::stack_of_upload(name);
        let released = self.fleet.released_specs();
        let released = released.filter(|spec| stack.is_some() && spec.stack.as_deref() == stack);

        let specs = self.fleet.consuming_specs().chain(released);
        let mut found = Vec::from_iter(specs.filter(|spec| spec.uses_secret(name)));
        found.extend(self.reach(found.iter().flat_map(|spec| written(spec)).collect()));
        found
    }

    pub fn of_volume(&self, name: &str) -> Vec<&'a Spec> {
        self.reach(vec![Mount {
            volume: name.to_owned(),
            ..Mount::default()
        }])
    }

    /// Those that the tasks of `spec` reach through its writable mounts.
    pub fn of_service(&self, spec: &Spec) -> Vec<&'a Spec> {
        self.reach(written(spec).collect())
    }

    fn reach(&self, mut open: Vec<Mount>) -> Vec<&'a Spec> {
        let mut visited_volumes = BTreeSet::new();
        let mut visited_specs = BTreeSet::new();
        let mut found = Vec::new();
        while let Some(mount) = open.pop() {
            if !visited_volumes.insert((mount.volume.clone(), mount.per_replica)) {
                continue;
            }
            for spec in self.users(&mount) {
                // Two versions of a service have the same name, so the address identifies one.
                if visited_specs.insert(std::ptr::from_ref(spec)) {
                    open.extend(written(spec));
                    found.push(spec);
                }
            }
        }
        found
    }

    /// Those with a mount that can mean the same volume as `mount`, at any number of replicas.
    fn users(&self, mount: &Mount) -> Vec<&'a Spec> {
        let name = mount.volume.as_str();
        let mut candidates = Vec::from_iter(self.mounts.get(name));
        if mount.per_replica {
            let first = format!("{name}-0");
            let end = format!("{name}-:");
            let bounds = (Included(first.as_str()), Excluded(end.as_str()));
            let slots = self.mounts.range::<str, _>(bounds);
            candidates.extend(slots.map(|(_, users)| users));
        } else if let Some((without_slot, _)) = name.rsplit_once('-') {
            candidates.extend(self.mounts.get(without_slot));
        }

        let users = candidates.into_iter().flatten();
        let overlapping = users.filter(|(_, other)| mount.overlaps(other));
        overlapping.map(|(spec, _)| *spec).collect()
    }
}

fn written(spec: &Spec) -> impl Iterator<Item = Mount> {
    let writable = spec.volumes.iter().filter(|mount| !mount.read_only);
    writable.cloned()
}
