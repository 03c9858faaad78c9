//! Replicated volumes, with storage processes that carry out their orders at once.

use super::*;
use base::types::{GroupId, Index, NodeId};
use cluster_types::storage::{ReplicaReport, ReplicaState, StorageReport};
use scheduler::replicas::{Redundancy, ReplicaSet};
use service::Desired;
use service::status::Availability;

const THREE: [&str; 3] = ["w1", "w2", "w3"];
const FOUR: [&str; 4] = ["w1", "w2", "w3", "w4"];

fn replicated(name: &str) -> Spec {
    let mut spec = with_volume(spec(name, 1), "data");
    (spec.volumes[0].replicated, spec.volumes[0].shared) = (true, true);
    spec
}

fn remove(name: &str, force: bool) -> Command {
    let name = name.to_owned();
    Command::WorkerRemove { name, force }
}

impl TestFleet {
    /// Tasks 1 and 2 of two services share the volume on w1.
    fn with_replicas(workers: &[&str]) -> Self {
        let mut test = TestFleet::with_workers(workers);
        test.create(replicated("app"));
        test.create(replicated("cron"));
        test.converge();
        test.run_storage();
        test.report(1, State::Running);
        test.report(2, State::Running);
        assert_eq!(test.current_replicas(), THREE);
        test
    }

    fn replica_set(&self) -> &ReplicaSet {
        let view = &self.cluster.fleet.view;
        view.replica_set(&view.volumes["data"]).unwrap()
    }

    fn redundancy(&self) -> Redundancy {
        self.cluster.fleet.view.redundancy(self.replica_set())
    }

    fn current_replicas(&self) -> Vec<String> {
        let view = &self.cluster.fleet.view;
        let current = view.current_replicas(self.replica_set());
        current.iter().map(|id| view.worker_name(*id)).collect()
    }

    fn report_storage(&mut self, worker: WorkerId, mut report: StorageReport) {
        report.number = self.index;
        let batch = vec![WorkerReports {
            worker,
            epoch: self.cluster.fleet.view.workers[&worker].epoch,
            incarnation: self.cluster.fleet.worker_details[&worker].incarnation,
            storage: Some(Box::new(report)),
            ..WorkerReports::default()
        }];
        self.apply_ok(Command::WorkerReports { batch });
    }

    /// Accepts the disks of all workers, as `backup adopt` does after a restore.
    fn adopt_disks(&mut self) {
        let at = EntryContext {
            feature_level: base::feature_level::MAX,
            ..EntryContext::default()
        };
        for name in THREE {
            let worker = self.worker(name).id;
            self.cluster.fleet.adopt_disk(worker, at);
        }
    }

    /// `name` reports a replica of `data` in group 7, which the managers have never heard of.
    fn report_unknown_replica(&mut self, name: &str, is_partial: bool) {
        let worker = self.worker(name).id;
        let replica = ReplicaReport {
            group: GroupId(7),
            volume: "data".to_owned(),
            is_partial,
            is_leader: name == "w3",
            voters: THREE.map(|name| NodeId(self.worker(name).id.0)).into(),
            size_bytes: 1 << 30,
            ..ReplicaReport::default()
        };
        let report = StorageReport {
            incarnation: Incarnation(worker.0),
            replicas: vec![replica],
            ..StorageReport::default()
        };
        self.report_storage(worker, report);
    }

    pub(super) fn run_storage(&mut self) {
        let workers = self.cluster.fleet.view.workers.values();
        let up = Vec::from_iter(
            workers
                .filter(|worker| !worker.is_gone())
                .map(|worker| worker.id),
        );
        for worker in up.repeat(4) {
            let Some(desired) = self.cluster.fleet.desired_storage(worker) else {
                continue;
            };
            let replicas = desired.groups.iter().map(|group| ReplicaReport {
                group: group.id,
                state: ReplicaState::Current,
                version: group.version,
                promotion: group.promotion,
                is_leader: true,
                term: Term(self.index << 21),
                voters: group.replicas.clone(),
                applied: Index(self.index),
                ..ReplicaReport::default()
            });
            let report = StorageReport {
                incarnation: desired
                    .identity
                    .map_or(Incarnation(worker.0), |(_, disk)| disk),
                replicas: replicas.collect(),
                discarded: desired.discard,
                ..StorageReport::default()
            };
            self.report_storage(worker, report);
        }
    }
}

#[test]
fn a_volume_needs_three_machines_of_which_one_may_be_down() {
    let mut test = TestFleet::with_workers(&["w1", "w2"]);
    test.refused(
        Command::ServiceCreate {
            spec: replicated("app"),
        },
        "needs three machines",
    );
    test.register("w3").unwrap();
    test.down("w3");
    test.create(replicated("app"));
    test.converge();
    test.run_storage();
    assert_eq!(test.redundancy(), Redundancy::Degraded);
    test.register("w3").unwrap();
    test.run_storage();
    assert_eq!(test.redundancy(), Redundancy::Healthy);
}

#[test]
fn services_fail_over_together_to_a_current_replica() {
    let mut test = TestFleet::with_replicas(&FOUR);
    let generation = test.replica_set().generation;
    let behind = test.worker("w2").id;
    let mut report = test.cluster.fleet.view.storage[&behind].report.clone();
    report.replicas[0].state = ReplicaState::Behind;
    test.report_storage(behind, report);
    test.apply_ok(Command::WorkerReachability {
        term: test.term,
        worker: test.worker("w1").id,
        epoch: test.worker("w1").epoch,
        is_reachable: false,
    });
    test.converge();
    assert_eq!(
        [3, 4].map(|id| test.task(id).worker),
        [Some(test.worker("w3").id); 2]
    );
    assert_eq!([1, 2].map(|id| test.task(id).desired), [Desired::Stop; 2]);
    assert!(test.replica_set().generation > generation);
}

#[test]
fn a_writer_fails_over_once_both_other_replicas_cannot_reach_it() {
    let mut test = TestFleet::with_replicas(&THREE);
    let writer = test.worker("w1").id;
    for name in ["w2", "w3"] {
        assert!(test.task(1).is_live());
        let (witness, storage) = (test.worker(name).id, &test.cluster.fleet.view.storage);
        let mut report = storage[&witness].report.clone();
        report.unreachable.extend(storage[&writer].node);
        test.report_storage(witness, report);
        test.converge();
    }
    assert_ne!(test.replica_set().writer, writer);
    assert_eq!([1, 2].map(|id| test.task(id).desired), [Desired::Stop; 2]);
}

#[test]
fn a_drain_moves_the_writer_after_its_last_task_and_no_replica() {
    let mut test = TestFleet::with_replicas(&FOUR);
    test.apply_ok(Command::WorkerSet {
        name: "w1".to_owned(),
        availability: Some(Availability::Drain),
        labels: Default::default(),
    });
    test.converge();
    test.report(1, State::Stopped);
    test.converge();
    assert_eq!(test.task(3).worker, None);
    test.report(2, State::Stopped);
    test.converge();
    test.run_storage();
    assert_eq!(test.task(3).worker, Some(test.worker("w2").id));
    assert_eq!(test.current_replicas(), THREE);
}

#[test]
fn a_replica_that_stays_down_is_rebuilt_elsewhere_and_then_deleted() {
    let mut test = TestFleet::with_replicas(&FOUR);
    test.down("w3");
    for expected in [Redundancy::Degraded, Redundancy::Healthy] {
        test.now_ms += 400_000;
        test.converge();
        test.run_storage();
        assert_eq!(test.redundancy(), expected);
    }
    assert_eq!(test.replica_set().retired.len(), 1);
    test.register("w3").unwrap();
    test.run_storage();
    assert!(test.replica_set().retired.is_empty());
    assert_eq!(test.current_replicas(), ["w1", "w2", "w4"]);
}

#[test]
fn a_machine_that_rejoins_deletes_the_replica_of_a_deleted_copy() {
    let mut test = TestFleet::with_replicas(&THREE);
    let report = test.cluster.fleet.view.storage[&test.worker("w3").id]
        .report
        .clone();
    test.apply_ok(remove("w3", false));
    test.apply_ok(Command::VolumeConvert {
        name: "data".to_owned(),
        replicated: false,
        size_bytes: None,
    });
    test.report(1, State::Stopped);
    test.report(2, State::Stopped);
    test.apply_ok(Command::VolumeCopied { copy: TaskId(3) });
    test.run_storage();
    let (worker, _) = test.register("w3").unwrap();
    test.report_storage(worker, report);
    assert_eq!(
        test.cluster
            .fleet
            .desired_storage(worker)
            .unwrap()
            .discard
            .len(),
        1
    );
    test.run_storage();
    assert!(test.cluster.fleet.view.replica_sets.is_empty());
}

#[test]
fn a_wiped_disk_is_a_new_member_and_no_founder() {
    let mut test = TestFleet::with_replicas(&THREE);
    let wiped = test.worker("w3").id;
    let report = StorageReport {
        incarnation: Incarnation(7),
        ..StorageReport::default()
    };
    test.report_storage(wiped, report);
    let desired = test.cluster.fleet.desired_storage(wiped).unwrap();
    assert!(desired.groups[0].founders.is_empty());
    test.refused(remove("w2", false), "has no quorum without");
    test.run_storage();
    test.apply_ok(remove("w2", false));
}

#[test]
fn the_last_replica_is_promoted_only_after_the_others_are_removed() {
    let mut test = TestFleet::with_replicas(&FOUR);
    let promote = || Command::VolumePromote {
        name: "data".to_owned(),
        worker: None,
    };
    test.down("w1");
    test.down("w2");
    for name in ["w1", "w2"] {
        test.refused(promote(), "still exists");
        test.apply_ok(remove(name, true));
        test.converge();
        assert_eq!(test.task(3).worker, None);
    }
    test.apply_ok(promote());
    test.run_storage();
    test.converge();
    assert_eq!(test.current_replicas(), ["w3", "w4"]);
    assert!(test.task(3).worker.is_some());
}

#[test]
fn restored_managers_give_no_orders_until_a_leader_reports() {
    let mut test = TestFleet::with_replicas(&THREE);
    let worker = test.worker("w2").id;
    let mut report = test.cluster.fleet.view.storage[&worker].report.clone();
    test.cluster.fleet.restore_replica_sets(EntryContext {
        index: test.index,
        term: test.term,
        time_ms: test.now_ms,
        feature_level: base::feature_level::MAX,
    });
    let groups = |test: &TestFleet| test.cluster.fleet.desired_storage(worker).unwrap().groups;
    assert!(groups(&test).is_empty());
    let later = 1 << 50;
    let replica = &mut report.replicas[0];
    (replica.generation, replica.version, replica.term) = (later, later, Term(later));
    test.report_storage(worker, report);
    assert!(groups(&test)[0].version > later && test.replica_set().generation > later);
}

#[test]
fn a_conversion_outlasts_the_specification_and_keeps_the_original_until_its_end() {
    let mut test = TestFleet::with_workers(&THREE);
    test.create(with_volume(spec("db", 1), "data"));
    test.converge();
    for (task, replicated) in [(1, true), (3, false)] {
        test.report(task, State::Running);
        test.apply_ok(Command::VolumeConvert {
            name: "data".to_owned(),
            replicated,
            size_bytes: None,
        });
        test.report(task, State::Stopped);
        test.run_storage();
        assert_eq!(test.cluster.fleet.view.replica_sets.len(), 1);
        test.apply_ok(Command::VolumeCopied {
            copy: TaskId(task + 1),
        });
        test.converge();
        assert_eq!(test.task(task + 2).volumes[0].replicated, replicated);
    }
    test.run_storage();
    assert!(test.cluster.fleet.view.replica_sets.is_empty());
}

#[test]
fn replicas_spread_over_zones_and_over_the_labels_of_their_services() {
    for label in ["zone", "rack"] {
        let mut test = TestFleet::with_replicas(&FOUR);
        let mut reader = replicated("reader");
        reader.placement.spread = vec!["rack".to_owned()];
        test.create(reader);
        // A missing label counts as one more value. Only the last change allows a better spread.
        let names = ["w1", "w2", "w4", "w3", "w4"];
        for (name, value) in names.into_iter().zip(["a", "a", "a", "b", "c"]) {
            assert_eq!(test.current_replicas(), THREE);
            test.apply_ok(Command::WorkerSet {
                name: name.to_owned(),
                availability: None,
                labels: [(label.to_owned(), Some(value.to_owned()))].into(),
            });
            test.run_storage();
        }
        assert_eq!(test.current_replicas(), ["w1", "w3", "w4"]);
    }
}

#[test]
fn a_service_gets_the_replicas_that_are_newer_than_the_managers_state() {
    let mut test = TestFleet::with_workers(&THREE);
    test.report_unknown_replica("w1", false);
    assert!(test.cluster.fleet.view.volumes.is_empty());

    test.adopt_disks();
    test.down("w2");
    test.report_unknown_replica("w1", false);
    assert_eq!(test.redundancy(), Redundancy::Unavailable);
    test.register("w2").unwrap();
    test.report_unknown_replica("w2", false);
    test.report_unknown_replica("w3", false);
    test.create(replicated("app"));
    test.converge();
    test.run_storage();
    assert_eq!(test.replica_set().group, GroupId(7));
    assert!(test.replica_set().founders.is_empty());
    assert_eq!(test.current_replicas(), THREE);
}

#[test]
fn a_second_or_partial_copy_gets_another_name_and_can_be_removed() {
    for (mut test, is_partial) in [
        (TestFleet::with_replicas(&THREE), false),
        (TestFleet::with_workers(&THREE), true),
    ] {
        let before = test.cluster.fleet.view.volumes.get("data").cloned();
        test.adopt_disks();
        for name in THREE {
            test.report_unknown_replica(name, is_partial);
        }
        let name = "recovered-7".to_owned();
        test.apply_ok(Command::VolumeRemove { name });
        test.run_storage();
        let view = &test.cluster.fleet.view;
        assert_eq!(view.volumes.get("data"), before.as_ref());
        assert!(
            view.replica_sets
                .values()
                .all(|set| set.group != GroupId(7))
        );
    }
}

#[test]
fn an_idle_volume_leaves_a_worker_whose_storage_has_failed() {
    let mut test = TestFleet::with_replicas(&THREE);
    test.report(1, State::Failed);
    test.report(2, State::Failed);
    let report = StorageReport {
        error: Some("it has exited".to_owned()),
        ..StorageReport::default()
    };
    test.report_storage(test.worker("w1").id, report);
    assert_eq!(test.replica_set().writer, test.worker("w2").id);
}

fn convert(replicated: bool) -> Command {
    Command::VolumeConvert {
        name: "data".to_owned(),
        replicated,
        size_bytes: None,
    }
}

fn transfer_obstacle(test: &TestFleet) -> Option<String> {
    let fleet = &test.cluster.fleet;
    fleet.transfer_obstacle(&fleet.view.volumes["data"])
}

#[test]
fn a_transfer_gives_way_to_a_failover() {
    let mut test = TestFleet::with_replicas(&THREE);
    test.apply_ok(convert(false));
    assert_eq!(transfer_obstacle(&test), None);
    test.apply_ok(Command::WorkerReachability {
        term: test.term,
        worker: test.worker("w1").id,
        epoch: test.worker("w1").epoch,
        is_reachable: false,
    });
    assert!(transfer_obstacle(&test).unwrap().contains("w1"));
}

#[test]
fn a_conversion_ends_when_it_has_filled_two_disks() {
    let mut test = TestFleet::with_workers(&THREE);
    test.create(with_volume(spec("db", 1), "data"));
    test.converge();
    test.report(1, State::Running);
    test.apply_ok(convert(true));
    test.run_storage();
    for name in ["w2", "w3"] {
        assert_eq!(transfer_obstacle(&test), None);
        let worker = test.worker(name).id;
        let mut report = test.cluster.fleet.view.storage[&worker].report.clone();
        report.replicas[0].state = ReplicaState::DiskFull;
        test.report_storage(worker, report);
    }
    assert!(transfer_obstacle(&test).unwrap().contains("w2, w3"));
}

fn constrained(name: &str, constraint: &str) -> Spec {
    let mut spec = replicated(name);
    spec.placement.constraints = vec![constraint.to_owned()];
    spec
}

#[test]
fn no_replica_goes_to_an_excluded_worker_even_after_its_service_is_gone() {
    for has_service in [true, false] {
        let mut test = TestFleet::with_workers(&FOUR);
        test.create(constrained("app", "node.hostname != w4"));
        test.converge();
        test.run_storage();
        assert_eq!(test.current_replicas(), THREE);

        if !has_service {
            let name = "app".to_owned();
            test.apply_ok(Command::ServiceRemove {
                name,
                condition: Default::default(),
            });
            test.converge();
            test.report(1, State::Stopped);
            test.converge();
            assert!(test.cluster.fleet.service("app").is_none());
        }
        test.apply_ok(remove("w3", true));
        test.run_storage();
        assert_eq!(test.current_replicas(), ["w1", "w2"]);
        assert_eq!(test.redundancy(), Redundancy::Degraded);
    }
}

#[test]
fn a_new_constraint_drops_no_replica_that_has_no_replacement() {
    let mut test = TestFleet::with_replicas(&THREE);
    test.create(constrained("picky", "node.hostname != w3"));
    test.run_storage();
    assert_eq!(test.current_replicas(), THREE);
}

#[test]
fn a_new_replicated_volume_needs_three_allowed_workers() {
    let mut test = TestFleet::with_workers(&THREE);
    let spec = constrained("app", "node.hostname != w3");
    let refused = test.run(Command::ServiceCreate { spec }).unwrap_err();
    assert!(refused.message.contains("allow 2"), "{refused:?}");
    test.create(constrained("app", "node.platform.arch == arm64"));
}
