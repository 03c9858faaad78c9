//! What users see of replicated volumes: their replicas, health conditions and metrics.

use crate::cluster::conditions::{FREE_BYTES_MIN, USED_PERCENT_MAX};
use api_types::conditions::{ConditionKind as Kind, HealthCondition};
use api_types::volumes::{ReplicationStatus, VolumeReplica, VolumeReplication};
use cluster_types::storage::{REPLICAS, ReplicaState};
use scheduler::model::{ClusterView, Volume};
use scheduler::replicas::{Redundancy, Replica};
use std::fmt::Display;
use telemetry::{Page, volumes as metric};

/// None for a local volume.
pub(crate) fn replication(view: &ClusterView, volume: &Volume) -> Option<VolumeReplication> {
    let Some(set) = view.replica_set(volume) else {
        return volume.is_replicated.then(VolumeReplication::default);
    };
    let known = view.replicas(set);
    let mut replicas = Vec::from_iter(known.iter().map(|replica| replica_info(view, replica)));
    replicas.sort_by(|a, b| a.node.cmp(&b.node));
    let file_system_errors = !set.is_partial
        && (known.iter().filter(|replica| replica.is_current()))
            .any(|replica| replica.report.is_some_and(|it| it.has_file_system_errors));
    let status = match view.redundancy(set) {
        Redundancy::Creating => ReplicationStatus::Creating,
        Redundancy::Healthy if file_system_errors => ReplicationStatus::Corrupt,
        Redundancy::Healthy => ReplicationStatus::Healthy,
        Redundancy::Degraded if can_commit(&replicas, set.voters.len()) => {
            ReplicationStatus::Degraded
        }
        Redundancy::Degraded | Redundancy::Unavailable => ReplicationStatus::Unavailable,
        Redundancy::Lost => ReplicationStatus::Lost,
    };
    let writer = known.iter().find(|replica| replica.worker.id == set.writer);
    Some(VolumeReplication {
        status,
        replicas,
        used_bytes: writer.and_then(|replica| replica.report?.used_bytes),
        growth_error: writer.and_then(|replica| replica.report?.growth_error.clone()),
        file_system_errors,
    })
}

pub(crate) fn conditions(view: &ClusterView) -> Vec<HealthCondition> {
    let mut found = Vec::new();
    for (volume, replication) in in_use(view) {
        let (name, set) = (&volume.name, view.replica_set(volume));
        let former = set.and_then(|set| set.recovered_from.as_ref());
        if let Some((former, set)) = former.zip(set.filter(|set| set.is_diverged)) {
            let place = view.worker_name(set.writer);
            let message = format!(
                "volume {former} has lost writes, because a disk was restored from a snapshot or \
                 has lost them; volume {name} on {place} has them"
            );
            found.push(Kind::VolumeDiverged.of(name, message));
            continue;
        }

        found.extend(of_volume(volume, &replication));
        if let Some(former) = former.filter(|former| *former != name) {
            let message = format!("volume {name} is a copy of {former} that may have newer data");
            found.push(Kind::VolumeOrphaned.of(name, message));
        }
    }
    for (id, storage) in &view.storage {
        let (size, free) = (storage.report.disk_bytes, storage.report.disk_free_bytes);
        let used = percent(size.saturating_sub(free), size);
        if !storage.report.replicas.is_empty() && used > USED_PERCENT_MAX && free < FREE_BYTES_MIN {
            let (name, free_mib) = (view.worker_name(*id), free >> 20);
            let message = format!(
                "worker {name} is low on space for its replicas: {used}% used, {free_mib} MiB free"
            );
            found.push(Kind::StorageDiskLow.of(&name, message));
        }
    }
    found
}

/// Empty in a cluster without replicas.
pub(crate) fn metrics(view: &ClusterView) -> String {
    if view.replica_sets.is_empty() {
        return String::new();
    }
    let mut page = Page::new(metric::TABLE);
    for (volume, replication) in in_use(view) {
        let name: (&'static str, &dyn Display) = ("volume", &volume.name);
        page.set(
            metric::CURRENT_REPLICAS,
            &[name],
            replication.current_replicas(),
        );
        page.set(metric::SIZE_BYTES, &[name], volume.size_bytes);
        if let Some(bytes) = replication.used_bytes {
            page.set(metric::USED_BYTES, &[name], bytes);
        }
        for replica in replication
            .replicas
            .iter()
            .filter(|replica| replica.state.is_some())
        {
            let labels = [name, ("node", &replica.node as &dyn Display)];
            page.set(metric::ALLOCATED_BYTES, &labels, replica.allocated_bytes);
            page.set(metric::CORRUPT_BLOCKS, &labels, replica.corrupt_blocks);
            if let Some(percent) = replica.rebuilt_percent {
                page.set(metric::REBUILT_RATIO, &labels, f64::from(percent) / 100.0);
            }
        }
    }
    page.render()
}

/// Starts from the replica sets, so that local volumes cost nothing.
fn in_use(view: &ClusterView) -> impl Iterator<Item = (&Volume, VolumeReplication)> {
    view.replica_sets.values().filter_map(move |set| {
        let volume = view
            .volumes
            .get(&set.volume)
            .filter(|volume| volume.copy == Some(set.copy))?;
        Some((volume, replication(view, volume)?))
    })
}

fn replica_info(view: &ClusterView, replica: &Replica<'_>) -> VolumeReplica {
    let (worker, report) = (replica.worker, replica.report);
    let rebuilding = report.filter(|report| report.state == ReplicaState::Rebuilding);
    VolumeReplica {
        node: worker.name.clone(),
        voter: replica.is_voter,
        state: report.map(|report| report.state),
        error: if worker.is_gone() {
            Some("down".to_owned())
        } else {
            view.storage_error(worker).cloned()
        },
        rebuilt_percent: rebuilding.map(|report| report.rebuilt_percent),
        allocated_bytes: report.map_or(0, |report| report.allocated_bytes),
        corrupt_blocks: report.map_or(0, |report| report.corrupt_blocks),
    }
}

/// Machines can be up while their replicas have full disks, or do not reach each other. A worker
/// that has just registered has not reported yet, which is no sign of an outage.
fn can_commit(replicas: &[VolumeReplica], voters: usize) -> bool {
    let working = replicas.iter().filter(|replica| {
        replica.voter
            && replica.error.is_none()
            && matches!(replica.state, None | Some(ReplicaState::Current))
    });
    working.count() > voters / 2
}

fn of_volume(volume: &Volume, replication: &VolumeReplication) -> Vec<HealthCondition> {
    let (name, mut found) = (&volume.name, Vec::new());
    let mut add =
        |kind: Kind, what: String| found.push(kind.of(name, format!("volume {name} {what}")));
    let replicas = if replication.replicas.is_empty() {
        "none".to_owned()
    } else {
        replication.describe_replicas()
    };
    match replication.status {
        ReplicationStatus::Unused | ReplicationStatus::Healthy | ReplicationStatus::Corrupt => {}
        ReplicationStatus::Creating => add(
            Kind::VolumeDegraded,
            format!("is waiting for its first replicas to connect: {replicas}"),
        ),
        ReplicationStatus::Degraded => {
            let current = replication.current_replicas();
            add(
                Kind::VolumeDegraded,
                format!("has {current} of {REPLICAS} current replicas: {replicas}"),
            );
        }
        ReplicationStatus::Unavailable => add(
            Kind::VolumeUnavailable,
            format!("has no quorum, so its I/O is blocked: {replicas}"),
        ),
        ReplicationStatus::Lost => add(
            Kind::VolumeLost,
            format!("has permanently lost its quorum; replicas left: {replicas}"),
        ),
    }
    if let Some(replica) = replication
        .replicas
        .iter()
        .find(|replica| replica.corrupt_blocks > 0)
    {
        add(
            Kind::VolumeCorrupt,
            format!("has corrupt blocks on {}", replica.node),
        );
    }
    if replication.file_system_errors {
        let what = "has errors in its file system, so its tasks can crash or miss files";
        add(Kind::VolumeNeedsFsck, what.to_owned());
    }
    if let Some(error) = &replication.growth_error {
        add(
            Kind::VolumeCannotGrow,
            format!("cannot grow its file system: {error}"),
        );
    }
    let used = percent(replication.used_bytes.unwrap_or(0), volume.size_bytes);
    if used > USED_PERCENT_MAX {
        add(Kind::VolumeNearlyFull, format!("is {used}% full"));
    }
    found
}

fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100) / whole.max(1)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use base::types::{GroupId, NodeId, TaskId, WorkerId};
    use cluster_types::storage::ReplicaReport;
    use scheduler::model::{Status, Worker};
    use scheduler::replicas::{ReplicaSet, StorageNode};

    /// Adds the volume `blocks` with three voters. Those without a state were removed.
    pub(crate) fn add_volume(view: &mut ClusterView, states: &[ReplicaState]) {
        let (name, copy, group) = ("blocks".to_owned(), TaskId(1), GroupId(7));
        for (id, &state) in (1_u64..).zip(states) {
            let mut storage = StorageNode {
                node: Some(NodeId(id)),
                ..StorageNode::default()
            };
            storage.report.number = 1;
            storage.report.replicas.push(ReplicaReport {
                group,
                state,
                rebuilt_percent: 40,
                ..ReplicaReport::default()
            });
            view.storage.insert(WorkerId(id), storage);
        }
        let set = ReplicaSet {
            volume: name.clone(),
            copy,
            group,
            writer: WorkerId(1),
            voters: [1, 2, 3].map(NodeId).into(),
            holders: [1, 2, 3].map(NodeId).into(),
            reported_at: Some(Default::default()),
            ..ReplicaSet::default()
        };
        view.replica_sets.insert((name.clone(), copy), set);
        let volume = Volume {
            name: name.clone(),
            worker: Some(WorkerId(1)),
            copy: Some(copy),
            is_replicated: true,
            size_bytes: 1 << 30,
            ..Volume::default()
        };
        view.volumes.insert(name, volume);
    }

    fn view_with(states: &[ReplicaState]) -> ClusterView {
        let mut view = ClusterView::default();
        for id in [1, 2, 3].map(WorkerId) {
            let worker = Worker {
                id,
                name: format!("m{}", id.0),
                status: Status::Ready,
                ..Worker::default()
            };
            view.workers.insert(id, worker);
        }
        add_volume(&mut view, states);
        view
    }

    fn kinds(view: &ClusterView) -> Vec<Kind> {
        Vec::from_iter(conditions(view).iter().map(|condition| condition.kind))
    }

    #[test]
    fn health_follows_the_replicas() {
        use ReplicaState::{Behind, Current, DiskFull, Rebuilding};
        assert!(kinds(&view_with(&[Current; 3])).is_empty());
        assert_eq!(kinds(&view_with(&[Current])), [Kind::VolumeLost]);
        for states in [[Behind; 3], [Current, DiskFull, DiskFull]] {
            assert_eq!(kinds(&view_with(&states)), [Kind::VolumeUnavailable]);
        }
        let view = view_with(&[Current, Current, Rebuilding]);
        assert_eq!(
            conditions(&view)[0].message,
            "volume blocks has 2 of 3 current replicas: m1, m2, m3 (rebuilding 40%)"
        );
        assert!(metrics(&view).contains("rebuilt_ratio{volume=\"blocks\",node=\"m3\"} 0.4\n"));
    }

    #[test]
    fn a_copy_that_was_recovered_under_another_name_is_a_condition() {
        let mut view = view_with(&[ReplicaState::Current; 3]);
        for (former, expected) in [("blocks", vec![]), ("data", vec![Kind::VolumeOrphaned])] {
            let set = view
                .replica_sets
                .get_mut(&("blocks".to_owned(), TaskId(1)))
                .unwrap();
            set.recovered_from = Some(former.to_owned());
            assert_eq!(kinds(&view), expected);
        }
    }

    #[test]
    fn a_diverged_copy_fails_health_in_the_name_of_its_original() {
        let mut view = view_with(&[ReplicaState::Current]);
        let key = ("blocks".to_owned(), TaskId(1));
        let set = view.replica_sets.get_mut(&key).unwrap();
        set.recovered_from = Some("data".to_owned());
        set.is_diverged = true;

        assert_eq!(kinds(&view), [Kind::VolumeDiverged]);
        let message = &conditions(&view)[0].message;
        assert!(message.starts_with("volume data has lost writes"));
    }

    #[test]
    fn errors_of_the_file_system_are_a_status_and_a_condition() {
        let mut view = view_with(&[ReplicaState::Current; 3]);
        let report = &mut view.storage.get_mut(&WorkerId(2)).unwrap().report;
        report.replicas[0].has_file_system_errors = true;

        assert_eq!(kinds(&view), [Kind::VolumeNeedsFsck]);
        let status = replication(&view, &view.volumes["blocks"]).unwrap().status;
        assert_eq!(status, ReplicationStatus::Corrupt);
    }

    #[test]
    fn failed_growth_is_a_condition() {
        let mut view = view_with(&[ReplicaState::Current; 3]);
        let report = &mut view.storage.get_mut(&WorkerId(1)).unwrap().report;
        report.replicas[0].growth_error = Some("permission denied".to_owned());
        assert_eq!(kinds(&view), [Kind::VolumeCannotGrow]);
    }

    #[test]
    fn a_volume_and_its_disk_warn_before_they_are_full() {
        let mut view = view_with(&[ReplicaState::Current; 3]);
        let report = &mut view.storage.get_mut(&WorkerId(1)).unwrap().report;
        (report.disk_bytes, report.disk_free_bytes) = (10 << 30, 1 << 30);
        report.replicas[0].used_bytes = Some(900 << 20);
        assert_eq!(kinds(&view), [Kind::VolumeNearlyFull, Kind::StorageDiskLow]);
    }
}
