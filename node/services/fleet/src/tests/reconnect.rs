//! A worker comes back: one test per row of section 6 of `docs/reference/orchestration.md`.

use super::*;
use service::Desired;

/// One copy of `web` that runs on `w1`, and an idle worker `w2`.
fn one_running() -> TestFleet {
    let mut test = TestFleet::with_workers(&["w1"]);
    test.create(spec("web", 1));
    test.converge();
    test.report(1, State::Running);
    test.register("w2").unwrap();
    test
}

/// The same, after `w1` was marked down and its task was replaced on `w2`.
fn replaced() -> TestFleet {
    let mut test = one_running();
    test.down("w1");
    test.converge();
    assert!(test.task(1).is_lost());
    assert_eq!(test.task(2).worker, Some(test.worker("w2").id));
    test
}

#[test]
fn task_keeps_running_if_its_worker_was_not_marked_down() {
    let mut test = one_running();
    let mut registration = test.registration_of("w1");
    registration.worker_state.process_restarted = true;
    registration.worker_state.newest_report += 1;
    registration
        .worker_state
        .tasks
        .get_mut(&TaskId(1))
        .unwrap()
        .attempts = 4;
    test.register_with(registration).unwrap();
    test.converge();
    assert_eq!(test.states(), [(1, State::Running)]);
    assert_eq!(test.cluster.fleet.task_details[&TaskId(1)].attempts, 4);
    assert_eq!(test.task(1).desired, Desired::Run);
}

#[test]
fn original_stays_if_its_replacement_is_not_running_yet() {
    let mut test = replaced();
    test.register("w1").unwrap();
    test.converge();
    assert_eq!(
        (test.task(1).lost_ms, test.task(1).desired),
        (None, Desired::Run)
    );
    assert_eq!(test.task(2).desired, Desired::Stop);
}

#[test]
fn original_stops_if_its_replacement_runs() {
    let mut test = replaced();
    test.report(2, State::Running);
    test.register("w1").unwrap();
    test.converge();
    assert_eq!(test.task(1).desired, Desired::Stop);
    assert_eq!(test.task(2).desired, Desired::Run);
}

#[test]
fn task_of_a_removed_service_is_not_assigned_again() {
    let mut test = replaced();
    let registration = test.registration_of("w1");
    let name = "web".to_owned();
    test.apply_ok(Command::ServiceRemove {
        name,
        condition: PutCondition::None,
    });
    test.converge();
    // The task was deleted, so it is not among the assignments after the registration.
    assert!(!test.cluster.fleet.view.tasks.contains_key(&TaskId(1)));
    test.register_with(registration).unwrap();
    assert!(!test.cluster.fleet.view.tasks.contains_key(&TaskId(1)));
}

#[test]
fn original_stops_if_its_slot_has_a_newer_version() {
    let mut test = replaced();
    let mut new = spec("web", 1);
    new.command.push("2".to_owned());
    test.apply_ok(Command::ServicePut {
        spec: new,
        condition: PutCondition::None,
    });
    test.converge();
    test.report(2, State::Stopped);
    test.converge();
    assert_eq!(test.task(3).version, 2);
    test.register("w1").unwrap();
    test.converge();
    assert_eq!(test.task(1).desired, Desired::Stop);
}

#[test]
fn task_that_its_worker_lost_has_failed() {
    let mut test = one_running();
    let mut registration = test.registration_of("w1");
    registration.worker_state.tasks.clear();
    registration.worker_state.process_restarted = true;
    test.register_with(registration).unwrap();
    assert_eq!(test.task(1).state, State::Failed);
    let event = test.last_event();
    assert!(
        event.message.contains("no longer has the task"),
        "{event:?}"
    );
    test.now_ms += 10_000;
    test.converge();
    assert_eq!(test.task(2).state, State::Assigned);
}

#[test]
fn missing_task_that_had_to_stop_is_stopped() {
    let mut test = one_running();
    let name = "web".to_owned();
    test.apply_ok(Command::ServiceRemove {
        name,
        condition: PutCondition::None,
    });
    test.converge();
    let mut registration = test.registration_of("w1");
    registration.worker_state.tasks.clear();
    test.register_with(registration).unwrap();
    assert_eq!(test.task(1).state, State::Stopped);
}

#[test]
fn task_that_never_reached_its_worker_stays_assigned() {
    let mut test = TestFleet::with_workers(&["w1"]);
    test.create(spec("web", 1));
    test.converge();
    let mut registration = test.registration_of("w1");
    registration.worker_state.process_restarted = true;
    assert!(registration.worker_state.tasks.is_empty());
    test.register_with(registration).unwrap();
    assert_eq!(test.states(), [(1, State::Assigned)]);
    // A new epoch has a new version of the assignments.
    assert_eq!(test.assignments_version("w1"), test.index);
}

#[test]
fn tasks_never_assigned_to_the_worker_are_ignored() {
    let mut test = one_running();
    let mut registration = test.registration_of("w2");
    registration
        .worker_state
        .tasks
        .insert(TaskId(1), seen(State::Failed));
    registration
        .worker_state
        .tasks
        .insert(TaskId(77), seen(State::Running));
    test.register_with(registration).unwrap();
    assert_eq!(test.states(), [(1, State::Running)]);
}

#[test]
fn worker_with_a_new_disk_fails_started_tasks_and_keeps_undelivered_ones() {
    let mut test = TestFleet::with_workers(&["w1"]);
    test.create(spec("web", 2));
    test.converge();
    test.report(1, State::Running);
    test.down("w1");
    let mut registration = test.registration_of("w1");
    registration.worker_state.identity = Identity {
        incarnation: Incarnation(1),
        ..Identity::default()
    };
    registration.worker_state.epoch = Epoch(0);
    registration.worker_state.tasks.clear();
    registration.worker_state.newest_report = 0;
    test.register_with(registration).unwrap();
    assert_eq!(test.states(), [(1, State::Failed), (2, State::Assigned)]);
    assert_eq!(
        test.cluster.fleet.worker_details[&test.worker("w1").id].acknowledged,
        0
    );
    test.report(2, State::Running);
    assert_eq!(test.task(2).state, State::Running);
}

#[test]
fn worker_with_a_new_disk_loses_the_volumes_in_use() {
    let mut test = TestFleet::with_workers(&["w1"]);
    for (name, volume) in [("a", "used"), ("b", "new")] {
        test.create(with_volume(spec(name, 1), volume));
    }
    test.converge();
    test.report(1, State::Running);
    test.down("w1");
    let mut registration = test.registration_of("w1");
    registration.worker_state.identity = Identity::default();
    registration.worker_state.identity.incarnation = Incarnation(1);
    registration.worker_state.tasks.clear();
    registration.worker_state.newest_report = 0;
    test.register_with(registration).unwrap();
    let is_lost = |name: &str| test.cluster.fleet.view.volumes.get(name).unwrap().is_lost;
    assert!(is_lost("used") && !is_lost("new"));
}

#[test]
fn machine_with_a_new_disk_gets_a_new_id_only_when_it_is_down() {
    for (address, keeps_labels) in [("w1:8201", true), ("elsewhere:8201", false)] {
        let mut test = TestFleet::with_workers(&["w1"]);
        test.create(with_volume(spec("db", 1), "rows"));
        test.converge();
        test.report(1, State::Running);
        let (old, original) = (test.worker("w1").id, test.registration_of("w1"));
        let mut successor = test.registration_of("new");
        successor.machine.name = "w1".to_owned();
        successor.machine.address = address.to_owned();
        successor.machine.labels.clear();
        successor.needs_new_id = true;
        test.register_refused(successor.clone(), "already running");
        test.down("w1");
        let (new, _) = test.register_with(successor.clone()).unwrap();
        assert_ne!(new, old);
        assert_eq!(test.register_with(successor).unwrap().0, new);
        assert_eq!(test.worker("w1").labels.contains_key("zone"), keeps_labels);
        let volume = test.cluster.fleet.view.volumes.get("rows").unwrap();
        assert!(volume.is_lost && volume.worker == Some(old));
        test.register_refused(original, "was removed");
    }
}

#[test]
fn original_of_an_older_version_stays_until_the_rollout_replaces_it() {
    let mut test = one_running();
    test.down("w1");
    let mut new = spec("web", 1);
    new.command.push("2".to_owned());
    test.apply_ok(Command::ServicePut {
        spec: new,
        condition: PutCondition::None,
    });
    test.register("w1").unwrap();
    assert_eq!(test.task(1).desired, Desired::Run);
    test.converge();
    let live = test.cluster.fleet.view.tasks.values();
    assert!(live.clone().any(|task| task.version == 2), "start-first");
    assert_eq!(test.task(1).desired, Desired::Run);
}
