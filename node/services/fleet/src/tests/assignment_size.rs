//! Tests of the limit for the size of a worker's assignments.

use super::*;
use scheduler::Explainer;
use service::spec::SecretMount;

/// A service without reservations whose tasks count about 1 MB each: 65 fit on a worker.
fn large(replicas: u32) -> Spec {
    let mut spec = Spec::new("large", &vec!["a"; 15_000]);
    spec.replicas = replicas;
    spec
}

fn assigned(test: &TestFleet, worker: &str) -> usize {
    test.cluster
        .fleet
        .view
        .tasks
        .of_worker(test.worker(worker).id)
        .count()
}

#[test]
fn tasks_stay_pending_if_the_assignments_of_all_workers_are_too_large() {
    let mut with_volumes = with_volume(large(100), "data");
    with_volumes.volumes[0].per_replica = true;
    for spec in [large(100), with_volumes] {
        let mut test = TestFleet::with_workers(&["w1"]);
        test.create(spec);
        test.converge();
        assert_eq!(assigned(&test, "w1"), 65);
        let why =
            Explainer::new(&test.cluster.fleet.view, &test.leader_context).explain(test.task(100));
        assert!(why.summary.contains("exceed 64 MiB"), "{}", why.summary);
        test.report(1, State::Failed);
        test.converge();
        assert_eq!(assigned(&test, "w1"), 66, "an ended task does not count");
        test.register("w2").unwrap();
        test.converge();
        assert!(assigned(&test, "w2") >= 34);
    }
}

#[test]
fn secrets_count_with_the_version_that_each_task_has() {
    let mut test = TestFleet::with_workers(&["w1"]);
    test.keyring();
    let mut spec = Spec::new("web", &["a"]);
    spec.replicas = 10;
    let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
    spec.secrets = names.map(SecretMount::new).into();
    for name in names {
        test.secret_with_value(name, 1, b"x");
    }
    test.create(spec);
    test.converge();
    for name in names {
        test.secret_with_value(name, 2, &vec![0; ::secrets::VALUE_BYTES_MAX]);
    }
    let (name, replicas) = ("web".to_owned(), 200);
    test.apply_ok(Command::ServiceScale { name, replicas });
    test.converge();
    assert_eq!(assigned(&test, "w1"), 10 + 95);
}

#[test]
fn assignments_by_a_leader_without_the_limit_are_applied() {
    let mut test = TestFleet::with_workers(&["w1"]);
    test.create(large(66));
    test.converge();
    assert_eq!(assigned(&test, "w1"), 65);
    let (worker, epoch) = (test.worker("w1").id, test.worker("w1").epoch);
    test.plan(vec![Change::Assign {
        task: TaskId(66),
        worker,
        epoch,
    }]);
    assert_eq!(assigned(&test, "w1"), 66);
}
