//! After the faults, exactly three disks have each replicated volume as a plain, current image.
//! The managers know that, and only its writer has a device, which has the whole size.

use super::STORAGE_DIR;
use super::file_system::FileSystem;
use crate::cluster::Cluster;
use crate::workers::newest;
use base::types::GroupId;
use mounter::Device as _;
use scenarios::{Failure, failure};
use scheduler::model::ClusterView;
use scheduler::replicas::Redundancy;
use std::collections::BTreeMap;

const REPLICAS: usize = 3;

pub(crate) fn check_replicas(cluster: &Cluster) -> Result<(), Failure> {
    if !cluster.plan.generated.replicated_volumes {
        return Ok(());
    }
    let (state, mut images) = (newest(cluster), images(cluster));
    let view = &state.fleet.view;
    for volume in view.volumes.values() {
        let (name, Some(set)) = (&volume.name, view.replica_set(volume)) else {
            continue;
        };
        let redundancy = view.redundancy(set);
        if redundancy != Redundancy::Healthy {
            return Err(failure!(
                Converged,
                "volume_not_healthy: {redundancy}: {set:?}"
            ));
        }
        let paths = images.remove(&set.group).unwrap_or_default();
        let Some(number) = cluster.process_log.volumes.last_commit(set.group) else {
            continue;
        };
        if paths.len() != REPLICAS {
            return Err(failure!(
                VolumeData,
                "replicas_differ: {name} has {paths:?}"
            ));
        }
        for path in paths {
            let image = FileSystem::read_image(path.as_ref()).ok().flatten();
            simdisk::clear_debt();
            let found = image.map(|image| image.commits);
            if found < Some(number) {
                return Err(failure!(
                    VolumeData,
                    "replicas_differ: {name} has commit {number}, but {path} has {found:?}"
                ));
            }
        }
    }
    match images.pop_first() {
        Some((_, paths)) => Err(failure!(VolumeData, "volume_left_behind: {paths:?}")),
        None => check_devices(cluster, view),
    }
}

fn check_devices(cluster: &Cluster, view: &ClusterView) -> Result<(), Failure> {
    for host in cluster.worker_names() {
        let devices = cluster
            .machine(&host)
            .map(|machine| machine.mounts().devices());
        for device in devices.unwrap_or_default() {
            let (group, dir) = (device.config().group, device.dir());
            let is_expected = view.replica_sets.values().any(|set| {
                set.group == group && !set.is_deleted && view.worker_name(set.writer) == host
            });
            if !is_expected {
                return Err(failure!("resources_leak: {host} has a device for {dir}"));
            }
            let promised = cluster.process_log.volumes.model().sizes.get(dir).copied();
            if device.size_bytes() < promised {
                return Err(failure!(
                    Converged,
                    "volume_not_grown: {dir} to {promised:?}"
                ));
            }
        }
    }
    Ok(())
}

fn images(cluster: &Cluster) -> BTreeMap<GroupId, Vec<String>> {
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for host in cluster.worker_names() {
        for (path, _) in simdisk::disk(&host).list_files() {
            if let Some(group) = group_of(&path) {
                found
                    .entry(group)
                    .or_default()
                    .push(format!("/simdisk/{host}/{path}"));
            }
        }
    }
    found
}

fn group_of(path: &str) -> Option<GroupId> {
    let rest = path.strip_prefix(STORAGE_DIR)?.strip_prefix("/groups/")?;
    rest.strip_suffix("/volume/image")?
        .parse()
        .ok()
        .map(GroupId)
}
