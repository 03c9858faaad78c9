//! Tests of workers: joining, reporting, being marked down and being removed.

use super::*;
use crate::REMOVED_MAX;
use scheduler::Explainer;
use scheduler::model::RemovedWorker;
use service::status::Availability;
use worker_protocol::report::Exit;

#[test]
fn new_worker_needs_a_token() {
    let mut test = TestFleet::new();
    let mut registration = test.registration_of("w1");
    registration.token_hash = None;
    assert_eq!(
        test.register_refused(registration, "needs a token"),
        Refusal::Forbidden
    );
    let (id, epoch) = test.register("w1").unwrap();
    assert_eq!((id, epoch), (WorkerId(test.index), Epoch(1)));
    assert_eq!(test.worker("w1").status, Status::Ready);
    assert_eq!(test.event_kinds(), ["node.joined"]);
    assert_eq!(test.cluster.access.tokens.values().next().unwrap().used, 1);
}

#[test]
fn repeated_first_registration_creates_one_worker() {
    let mut test = TestFleet::new();
    let registration = test.registration_of("w1");
    let (id, _) = test.register_with(registration.clone()).unwrap();
    // The worker never received its id, but its data directory is the same.
    let (again, epoch) = test.register_with(registration).unwrap();
    assert_eq!((again, epoch), (id, Epoch(2)));
    assert_eq!(test.cluster.fleet.view.workers.len(), 1);
    assert_eq!(test.cluster.access.tokens.values().next().unwrap().used, 1);
}

#[test]
fn epoch_changes_after_a_restart_or_when_marked_down() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let revision = test.assignments_version("w1");
    assert_eq!(test.register("w1").unwrap().1, Epoch(1));
    assert_eq!(test.assignments_version("w1"), revision);
    let mut restarted = test.registration_of("w1");
    restarted.worker_state.process_restarted = true;
    assert_eq!(test.register_with(restarted).unwrap().1, Epoch(2));
    assert_eq!(test.event_kinds(), ["node.restarted"]);
    assert_eq!(test.assignments_version("w1"), test.index);
    test.down("w1");
    assert_eq!(test.register("w1").unwrap().1, Epoch(3));
    assert_eq!(test.event_kinds(), ["node.ready"]);
}

#[test]
fn new_data_directory_replaces_a_worker_only_when_it_is_down() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let id = test.worker("w1").id;
    let mut registration = test.registration_of("w1");
    registration.worker_state.identity.incarnation = Incarnation(1);
    registration.worker_state.identity.worker = WorkerId(0);
    registration.worker_state.epoch = Epoch(0);
    assert_eq!(
        test.register_refused(registration.clone(), "is already running"),
        Refusal::Conflict
    );
    test.down("w1");
    assert_eq!(test.register_with(registration).unwrap(), (id, Epoch(2)));
    assert_eq!(
        test.cluster.fleet.worker_details[&id].incarnation,
        Incarnation(1)
    );
}

#[test]
fn worker_cannot_be_renamed() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let mut registration = test.registration_of("w1");
    registration.machine.name = "other".to_owned();
    assert_eq!(
        test.register_refused(registration, "belongs to worker w1"),
        Refusal::Conflict
    );
    assert_eq!(test.worker("w1").status, Status::Ready);
}

#[test]
fn replacing_a_worker_needs_a_token() {
    let mut test = TestFleet::with_workers(&["w1"]);
    test.down("w1");
    let mut registration = test.registration_of("w1");
    registration.worker_state.identity.incarnation = Incarnation(1);
    registration.token_hash = None;
    assert_eq!(
        test.register_refused(registration, "another data directory"),
        Refusal::Conflict
    );
}

#[test]
fn removed_worker_rejoins_only_with_a_newer_token() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let mut registration = test.registration_of("w1");
    let old = test.worker("w1").id;
    let remove = Command::WorkerRemove {
        name: "w1".to_owned(),
        force: false,
    };
    test.apply_ok(remove.clone());
    assert_eq!(test.event_kinds(), ["node.removed"]);
    assert_eq!(test.refused(remove.clone(), "no worker"), Refusal::NotFound);
    registration.token_hash = None;
    assert_eq!(
        test.register_refused(registration.clone(), "was removed"),
        Refusal::NotFound
    );
    // The token of its first join may still be in the machine's configuration.
    registration.token_hash = Some(hash('a'));
    let why = "cannot rejoin";
    assert_eq!(
        test.register_refused(registration.clone(), why),
        Refusal::NotFound
    );
    // It cannot replace another machine that has its name either.
    let mut other = test.registration_of("w1");
    other.worker_state.identity.incarnation = Incarnation(9);
    test.register_with(other).unwrap();
    test.down("w1");
    assert_eq!(
        test.register_refused(registration.clone(), why),
        Refusal::NotFound
    );
    test.apply_ok(remove);
    test.apply_ok(::access::Command::TokenCreate {
        hash: hash('b'),
        ttl_ms: 86_400_000,
        role: ::access::TokenRole::Worker,
    });
    let token = test.index;
    registration.token_hash = Some(hash('b'));
    let (id, epoch) = test.register_with(registration.clone()).unwrap();
    assert_eq!(test.cluster.fleet.worker_details[&id].token, token);
    // The worker never received its new id and registers again: the result is the same worker, even
    // if the token was revoked.
    test.apply_ok(::access::Command::TokenRevoke { id: token });
    registration.token_hash = Some(hash('a'));
    assert_eq!(
        test.register_with(registration).unwrap(),
        (id, Epoch(epoch.0 + 1))
    );
    // Epochs continue, otherwise the worker would ignore the registration.
    assert!(id != old && epoch == Epoch(2));
}

#[test]
fn outdated_registration_is_refused_and_ends_no_task() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let late = test.registration_of("w1");
    test.create(spec("web", 1));
    test.converge();
    test.report(1, State::Running);
    assert_eq!(test.register_refused(late, "is older"), Refusal::Conflict);
    assert_eq!(test.task(1).state, State::Running);
}

#[test]
fn registration_updates_the_machine_but_not_its_labels() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let mut registration = test.registration_of("w1");
    registration.machine.capacity.cpu_milli = 4_000;
    registration.machine.address = "elsewhere:1".to_owned();
    registration
        .machine
        .labels
        .insert("a".to_owned(), "b".to_owned());
    test.register_with(registration).unwrap();
    let worker = test.worker("w1");
    assert_eq!(worker.capacity.cpu_milli, 4_000);
    assert_eq!(worker.labels.len(), 1);
    assert_eq!(
        test.cluster.fleet.worker_details[&worker.id].address,
        "elsewhere:1"
    );
    let mut wrong = test.registration_of("w1");
    wrong.machine.name = "-".to_owned();
    assert_eq!(test.register_refused(wrong, "1 to 63"), Refusal::Invalid);
    let mut wrong = test.registration_of("w1");
    "169.254.169.254:80".clone_into(&mut wrong.machine.address);
    assert_eq!(
        test.register_refused(wrong, "is not allowed"),
        Refusal::Invalid
    );
}

#[test]
fn report_is_applied_once_and_state_moves_forward_only() {
    let mut test = TestFleet::with_workers(&["w1"]);
    test.create(spec("web", 1));
    test.converge();
    let worker = test.worker("w1").id;
    test.report_numbered(worker, 5, 1, seen(State::Running));
    assert_eq!(test.task(1).running_since_ms, Some(test.now_ms));
    assert_eq!(test.event_kinds(), ["task.running"]);
    let index = test.cluster.index;
    test.report_numbered(worker, 5, 1, seen(State::Failed));
    test.report_numbered(worker, 4, 1, seen(State::Failed));
    assert_eq!(
        (test.task(1).state, test.cluster.index),
        (State::Running, index)
    );
    // A newer report with an earlier state still updates attempts and message.
    let mut again = seen(State::Starting);
    again.attempts = 3;
    again.message = "it crashed".to_owned();
    test.report_numbered(worker, 6, 1, again);
    assert_eq!(test.task(1).state, State::Running);
    let details = &test.cluster.fleet.task_details[&TaskId(1)];
    assert_eq!(
        (details.attempts, details.message.as_str()),
        (3, "it crashed")
    );
    assert_eq!(test.event_kinds(), ["task.restarted"]);
}

#[test]
fn first_final_state_wins_and_its_event_has_the_reason() {
    let mut test = TestFleet::with_workers(&["w1"]);
    test.create(spec("web", 1));
    test.converge();
    let mut failed = seen(State::Failed);
    failed.exit = Some(Exit {
        code: Some(3),
        ..Exit::default()
    });
    failed.message = "used up its attempts".to_owned();
    test.report_as(1, failed);
    let event = test.last_event();
    assert_eq!(event.kind, "task.failed");
    assert_eq!(
        event.message,
        "web.1 (task 1) failed on w1: exited with code 3: used up its attempts"
    );

    // The worker has restarted from a state that was saved before the end.
    let mut revived = seen(State::Running);
    revived.attempts = 2;
    test.report_as(1, revived);
    let details = &test.cluster.fleet.task_details[&TaskId(1)];
    assert_eq!(details.attempts, 1);
    assert_eq!(details.message, "used up its attempts");

    test.report(1, State::Stopped);
    assert_eq!(test.task(1).state, State::Failed);
}

#[test]
fn reports_of_other_epochs_incarnations_or_workers_are_ignored() {
    let mut test = TestFleet::with_workers(&["w1", "w2"]);
    test.create(spec("web", 1));
    test.converge();
    let home = test.task(1).worker.unwrap();
    let others = test.cluster.fleet.view.workers.keys();
    let other = *others.into_iter().find(|&&id| id != home).unwrap();
    test.report_numbered(other, 1, 1, seen(State::Failed));
    let incarnation = test.cluster.fleet.worker_details[&home].incarnation;
    for (epoch, incarnation) in [(Epoch(9), incarnation), (Epoch(1), Incarnation(9))] {
        let batch = vec![WorkerReports {
            worker: home,
            epoch,
            incarnation,
            reports: vec![Report {
                number: 1,
                task: TaskId(1),
                observation: seen(State::Failed),
            }],
            ..WorkerReports::default()
        }];
        test.apply_ok(Command::WorkerReports { batch });
    }
    assert_eq!(test.task(1).state, State::Assigned);
}

#[test]
fn marking_down_needs_the_current_term_and_epoch() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let id = test.worker("w1").id;
    for (term, epoch) in [(Term(2), Epoch(1)), (Term(3), Epoch(2))] {
        let changes = vec![(id, epoch, Status::Down)];
        test.apply_ok(Command::WorkerStatus { term, changes });
        assert_eq!(test.worker("w1").status, Status::Ready);
    }
    test.down("w1");
    assert_eq!(test.worker("w1").status, Status::Down);
    assert_eq!(test.event_kinds(), ["node.down"]);
    // Only a registration makes the worker ready again.
    let changes = vec![(id, Epoch(1), Status::Ready)];
    let term = test.term;
    test.apply_ok(Command::WorkerStatus { term, changes });
    assert_eq!(test.worker("w1").status, Status::Down);
}

#[test]
fn operators_set_availability_and_labels() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let set = |availability, labels: &[(&str, Option<&str>)]| Command::WorkerSet {
        name: "w1".to_owned(),
        availability,
        labels: labels
            .iter()
            .map(|(key, value)| ((*key).to_owned(), value.map(str::to_owned)))
            .collect(),
    };
    test.apply_ok(set(Some(Availability::Drain), &[]));
    assert_eq!(test.event_kinds(), ["node.drained"]);
    test.apply_ok(set(Some(Availability::Drain), &[]));
    assert_eq!(test.event_kinds(), [] as [&str; 0]);
    test.apply_ok(set(None, &[("zone", None), ("rack", Some("r1"))]));
    assert_eq!(test.event_kinds(), ["node.labelled"]);
    let worker = test.worker("w1");
    assert_eq!(worker.availability, Availability::Drain);
    assert_eq!(worker.labels, [("rack".to_owned(), "r1".to_owned())].into());
    test.apply_ok(set(Some(Availability::Active), &[]));
    assert_eq!(test.event_kinds(), ["node.activated"]);
    let wrong = set(None, &[("a b", Some("c"))]);
    assert_eq!(test.refused(wrong, "without spaces"), Refusal::Invalid);
}

#[test]
fn worker_with_tasks_is_removed_only_by_force() {
    let mut test = TestFleet::with_workers(&["w1"]);
    test.create(spec("web", 2));
    test.converge();
    test.report(1, State::Running);
    let remove = |force| Command::WorkerRemove {
        name: "w1".to_owned(),
        force,
    };
    assert_eq!(
        test.refused(remove(false), "has 2 tasks"),
        Refusal::Conflict
    );
    test.apply_ok(remove(true));
    assert_eq!(test.states(), [(1, State::Failed), (2, State::Failed)]);
    assert!(test.task(1).lost_ms.is_some());
    assert_eq!(
        test.event_kinds(),
        ["task.failed", "task.failed", "node.removed"]
    );
}

#[test]
fn down_worker_with_single_writer_tasks_is_removed_only_by_force() {
    let mut test = TestFleet::with_workers(&["w1"]);
    test.create(spec("web", 1));
    test.converge();
    let remove = |force| Command::WorkerRemove {
        name: "w1".to_owned(),
        force,
    };
    test.down("w1");
    let mut other = TestFleet::with_workers(&["w1"]);
    other.create(with_volume(spec("db", 1), "data"));
    other.converge();
    other.down("w1");
    assert_eq!(
        other.refused(remove(false), "single-writer volumes"),
        Refusal::Conflict
    );
    test.apply_ok(remove(false));
    other.apply_ok(remove(true));
}

#[test]
fn explanations_name_removed_workers() {
    let mut test = TestFleet::with_workers(&["w1"]);
    test.create(with_volume(spec("db", 1), "data"));
    test.converge();
    let id = test.worker("w1").id;
    test.apply_ok(Command::WorkerRemove {
        name: "w1".to_owned(),
        force: true,
    });
    let removed = &test.cluster.fleet.view.removed[&id];
    assert_eq!((removed.name.as_str(), removed.by_force), ("w1", true));
    assert_eq!(removed.index, test.index);
    test.register("w2").unwrap();
    test.converge();
    let waits = test.cluster.fleet.view.tasks.values().last().unwrap();
    let why = Explainer::new(&test.cluster.fleet.view, &test.leader_context).explain(waits);
    let expected = "volume data is on w1, which was removed";
    assert!(why.summary.contains(expected), "{}", why.summary);
}

#[test]
fn only_the_disk_of_a_removed_worker_gets_its_volumes_back() {
    for has_disk in [true, false] {
        let mut test = TestFleet::with_workers(&["w1"]);
        test.create(with_volume(spec("db", 1), "data"));
        test.converge();
        let (old, mut registration) = (test.worker("w1").id, test.registration_of("w1"));
        test.apply_ok(Command::WorkerRemove {
            name: "w1".to_owned(),
            force: true,
        });
        test.apply_ok(::access::Command::TokenCreate {
            hash: hash('b'),
            ttl_ms: 86_400_000,
            role: ::access::TokenRole::Worker,
        });
        registration.token_hash = Some(hash('b'));
        if !has_disk {
            registration.worker_state.identity.incarnation = Incarnation(9);
        }
        let (new, _) = test.register_with(registration).unwrap();
        let volume = test.cluster.fleet.view.volumes.get("data").unwrap();
        assert_eq!(volume.worker, Some(if has_disk { new } else { old }));
    }
}

#[test]
fn oldest_removed_workers_without_volumes_are_dropped() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let on_w1 = Some("w1".to_owned());
    let name = "data".to_owned();
    test.apply_ok(Command::VolumeCreate {
        name,
        worker: on_w1,
        stack: None,
    });
    let first = test.worker("w1").id;
    let remove = |name: &str| Command::WorkerRemove {
        name: name.to_owned(),
        force: false,
    };
    test.apply_ok(remove("w1"));
    for id in 1..=u64::try_from(REMOVED_MAX).unwrap() {
        let removed = RemovedWorker::default();
        let removed = RemovedWorker {
            index: 1_000 + id,
            ..removed
        };
        let id = WorkerId(1_000_000 + id);
        test.cluster.fleet.view.removed.insert(id, removed);
    }
    let mut cluster = test.cluster.clone();
    let at = EntryContext {
        index: 9_000_000,
        term: test.term,
        time_ms: test.now_ms,
        feature_level: base::feature_level::MAX,
    };
    let registration = test.registration_of("w2");
    cluster
        .apply(&Command::WorkerRegister(Box::new(registration)).into(), at)
        .unwrap();
    cluster.apply(&remove("w2").into(), at).unwrap();
    let removed = &cluster.fleet.view.removed;
    assert!(
        removed.contains_key(&first),
        "a volume is on it, so its name is needed"
    );
    assert!(!removed.contains_key(&WorkerId(1_000_001)), "the oldest");
    assert!(removed.contains_key(&WorkerId(9_000_000)));
}

#[test]
fn a_worker_that_waits_for_an_image_learns_of_a_new_source() {
    let mut test = TestFleet::new();
    let mut registration = test.registration_of("w1");
    registration.machine.containers = true;
    test.register_with(registration).unwrap();
    let mut web = spec("web", 1);
    web.image = Some(format!("web@sha256:{}", "0".repeat(64)));
    test.create(web);
    test.converge();
    let before = test.assignments_version("w1");
    test.register("w2").unwrap();
    assert!(test.assignments_version("w1") > before);
}
