//! Plans are checked again when they are applied.

use super::*;
use service::Desired;
use service::status::Availability;

/// Creates a pending task of `spec`.
fn pending(test: &mut TestFleet, spec: Spec) -> TaskId {
    let service = test.create(spec);
    let task = test.cluster.fleet.view.next_task;
    test.plan(vec![create(task, service)]);
    task
}

fn create(task: TaskId, service: ServiceId) -> Change {
    Change::Create {
        task,
        service,
        slot: 1,
        version: 1,
        failures: 0,
    }
}

fn assign(test: &TestFleet, task: TaskId, name: &str) -> Change {
    let worker = test.worker(name);
    Change::Assign {
        task,
        worker: worker.id,
        epoch: worker.epoch,
    }
}

#[test]
fn plan_of_another_term_is_ignored() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let service = test.create(spec("web", 1));
    let index = test.cluster.index;
    test.apply_ok(Command::Plan {
        term: Term(2),
        changes: vec![create(TaskId(1), service)],
    });
    assert!(test.cluster.fleet.view.tasks.is_empty());
    assert_eq!(test.cluster.index, index);
}

#[test]
fn repeated_plan_has_no_further_effect() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let service = test.create(spec("web", 1));
    let changes = vec![create(TaskId(1), service), assign(&test, TaskId(1), "w1")];
    test.plan(changes.clone());
    assert_eq!(test.event_kinds(), ["task.created", "task.assigned"]);
    test.plan(changes);
    assert_eq!(test.event_kinds(), [] as [&str; 0]);
    assert_eq!(test.states(), [(1, State::Assigned)]);
}

#[test]
fn no_assignment_to_workers_that_are_down_drained_or_have_a_new_epoch() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let task = pending(&mut test, spec("web", 1));
    let change = assign(&test, task, "w1");
    test.down("w1");
    test.plan(vec![change.clone()]);
    assert_eq!(test.task(1).state, State::Pending);
    test.register("w1").unwrap();
    test.plan(vec![change]);
    assert_eq!(test.task(1).state, State::Pending);
    let change = assign(&test, task, "w1");
    test.apply_ok(Command::WorkerSet {
        name: "w1".to_owned(),
        availability: Some(Availability::Drain),
        labels: Default::default(),
    });
    test.plan(vec![change.clone()]);
    assert_eq!(test.task(1).state, State::Pending);
    test.apply_ok(Command::WorkerSet {
        name: "w1".to_owned(),
        availability: Some(Availability::Active),
        labels: Default::default(),
    });
    test.plan(vec![change]);
    assert_eq!(test.task(1).state, State::Assigned);
    assert_eq!(test.assignments_version("w1"), test.index);
}

#[test]
fn reservations_never_exceed_capacity() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let service = test.create(spec("web", 20));
    // The plan of a leader that counts wrong.
    let mut changes: Vec<Change> = (1..=20).map(|id| create(TaskId(id), service)).collect();
    changes.extend((1..=20).map(|id| assign(&test, TaskId(id), "w1")));
    test.plan(changes);
    let assigned = test
        .states()
        .iter()
        .filter(|(_, state)| *state == State::Assigned)
        .count();
    assert_eq!(assigned, 10, "ten tasks with a tenth of a CPU each");
}

#[test]
fn single_writer_volume_has_one_task_at_a_time() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let first = pending(&mut test, with_volume(spec("db", 1), "data"));
    let second = pending(&mut test, with_volume(spec("copy", 1), "data"));
    let changes = vec![assign(&test, first, "w1"), assign(&test, second, "w1")];
    test.plan(changes);
    assert_eq!(test.task(first.0).state, State::Assigned);
    assert_eq!(test.task(second.0).state, State::Pending);
    // A task whose worker is back holds its volume, whatever a leader decided about its lease
    // before.
    test.report(first.0, State::Running);
    test.down("w1");
    test.plan(vec![Change::MarkLost { task: first }]);
    test.register("w1").unwrap();
    let change = assign(&test, second, "w1");
    test.plan(vec![change]);
    assert_eq!(test.task(second.0).state, State::Pending);
}

#[test]
fn outdated_plan_neither_loses_nor_deletes_a_task_whose_worker_is_back() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let task = pending(&mut test, spec("web", 1));
    let change = assign(&test, task, "w1");
    test.plan(vec![change]);
    test.report(1, State::Running);
    test.plan(vec![
        Change::MarkLost { task },
        Change::End {
            task,
            state: State::Failed,
        },
        Change::DeleteTask { task },
    ]);
    assert_eq!(test.states(), [(1, State::Running)]);
    assert_eq!(test.task(1).lost_ms, None);
    test.down("w1");
    let desired = Desired::Remove;
    test.plan(vec![
        Change::MarkLost { task },
        Change::SetDesired { task, desired },
    ]);
    assert_eq!(test.event_kinds(), ["task.lost", "task.stop_requested"]);
    test.register("w1").unwrap();
    test.plan(vec![Change::DeleteTask { task }]);
    assert_eq!(test.states(), [(1, State::Running)]);
    test.plan(vec![Change::ClearLost { task }]);
    assert_eq!(test.event_kinds(), ["task.recovered"]);
}

#[test]
fn assignments_version_changes_only_with_the_assignments() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let task = pending(&mut test, spec("web", 1));
    let before = test.assignments_version("w1");
    test.report_numbered(test.worker("w1").id, 1, 1, seen(State::Running));
    assert_eq!(test.assignments_version("w1"), before);
    let change = assign(&test, task, "w1");
    test.plan(vec![change]);
    assert_eq!(test.assignments_version("w1"), test.index);
    test.report(1, State::Running);
    assert!(test.assignments_version("w1") < test.index);
    let desired = Desired::Stop;
    test.plan(vec![Change::SetDesired { task, desired }]);
    assert_eq!(test.assignments_version("w1"), test.index);
    test.plan(vec![Change::SetDesired { task, desired }]);
    assert!(test.assignments_version("w1") < test.index);
    test.report(1, State::Stopped);
    test.plan(vec![Change::DeleteTask { task }]);
    assert_eq!(test.assignments_version("w1"), test.index);
    assert_eq!(test.event_kinds(), ["task.deleted"]);
}

#[test]
fn service_being_removed_gets_no_new_task_and_waits_for_its_last() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let task = pending(&mut test, spec("web", 1));
    let service = test.service("web").id;
    test.plan(vec![Change::DeleteService { service }]);
    let name = "web".to_owned();
    test.apply_ok(Command::ServiceRemove {
        name,
        condition: PutCondition::None,
    });
    test.plan(vec![
        create(TaskId(2), service),
        Change::DeleteService { service },
    ]);
    assert!(test.service("web").removing);
    assert_eq!(test.states(), [(task.0, State::Pending)]);
}

#[test]
fn task_ids_far_beyond_the_counter_are_ignored() {
    let mut test = TestFleet::new();
    let service = test.create(spec("web", 1));
    test.plan(vec![create(TaskId(u64::MAX), service)]);
    test.plan(vec![create(TaskId(1 << 40), service)]);
    assert!(test.cluster.fleet.view.tasks.is_empty());
}

#[test]
fn completed_rollout_emits_an_event() {
    let mut test = TestFleet::with_workers(&["w1"]);
    test.create(spec("web", 1));
    test.converge();
    test.report(1, State::Running);
    let mut new = spec("web", 1);
    new.command.push("2".to_owned());
    test.apply_ok(Command::ServicePut {
        spec: new,
        condition: PutCondition::None,
    });
    test.converge();
    test.report(2, State::Running);
    test.converge();
    test.report(1, State::Stopped);
    test.converge();
    let kinds: Vec<&str> = test
        .cluster
        .events
        .values()
        .map(|event| event.kind.as_str())
        .collect();
    assert!(kinds.contains(&"service.rollout.completed"), "{kinds:?}");
}

#[test]
fn failure_is_counted_once() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let task = pending(&mut test, spec("web", 1));
    let change = assign(&test, task, "w1");
    test.plan(vec![change]);
    test.report(1, State::Failed);
    for expected in [&["task.failure_counted"] as &[&str], &[]] {
        test.plan(vec![Change::CountFailure { task }]);
        assert_eq!(test.event_kinds(), expected);
        assert_eq!(test.service("web").rollout.failures, 1);
    }
}
