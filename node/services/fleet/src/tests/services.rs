//! Tests of services and volumes.

use super::*;
use service::Desired;
use service::spec::Mode;
use service::status::Phase;

fn update(spec: Spec) -> Command {
    Command::ServicePut {
        spec,
        condition: PutCondition::None,
    }
}

fn put_if(spec: Spec, condition: PutCondition) -> Command {
    Command::ServicePut { spec, condition }
}

fn scale(name: &str, replicas: u32) -> Command {
    let name = name.to_owned();
    Command::ServiceScale { name, replicas }
}

fn roll_back(name: &str) -> Command {
    let name = name.to_owned();
    Command::ServiceRollBack { name }
}

fn pause(name: &str, paused: bool) -> Command {
    let name = name.to_owned();
    Command::ServicePause { name, paused }
}

fn remove(name: &str) -> Command {
    let name = name.to_owned();
    Command::ServiceRemove {
        name,
        condition: PutCondition::None,
    }
}

fn second(name: &str) -> Spec {
    Spec {
        command: vec!["run".to_owned(), "2".to_owned()],
        ..spec(name, 2)
    }
}

#[test]
fn canary_step_planned_before_a_pause_does_not_resume_the_rollout() {
    let mut test = TestFleet::new();
    let service = test.create(spec("web", 2));
    test.apply_ok(Command::ServicePut {
        spec: second("web"),
        condition: PutCondition::None,
    });
    let mut rollout = test.service("web").rollout;
    rollout.pass_step();
    test.apply_ok(pause("web", true));
    test.plan(vec![Change::SetRollout {
        service,
        version: 2,
        rollout,
    }]);
    assert_eq!(test.service("web").rollout.phase, Phase::Paused);
}

#[test]
fn service_name_is_unique() {
    let mut test = TestFleet::new();
    let id = test.create(spec("web", 2));
    assert_eq!(id, ServiceId(test.index));
    assert_eq!(test.event_kinds(), ["service.created"]);
    assert_eq!(
        test.cluster.fleet.service_details[&id].created_ms,
        test.now_ms
    );
    let again = Command::ServiceCreate {
        spec: spec("web", 2),
    };
    assert_eq!(test.refused(again, "already exists"), Refusal::Conflict);
}

#[test]
fn invalid_specification_is_refused_with_all_errors() {
    let mut test = TestFleet::new();
    let mut wrong = spec("Web", 2);
    wrong.command.clear();
    let create = Command::ServiceCreate { spec: wrong };
    assert_eq!(test.refused(create, "a-z, 0-9"), Refusal::Invalid);
    let mut long = spec("web", 2);
    long.env.insert("A".to_owned(), "x".repeat(70_000));
    let create = Command::ServiceCreate { spec: long };
    assert_eq!(test.refused(create, "bytes as JSON"), Refusal::Invalid);
}

#[test]
fn update_of_an_old_version_is_refused() {
    let mut test = TestFleet::new();
    test.create(spec("web", 2));
    let id = test.service("web").id;
    let stale = put_if(second("web"), PutCondition::Version { id, version: 7 });
    assert_eq!(test.refused(stale, "has version 1"), Refusal::Precondition);
    test.apply_ok(update(second("web")));
    let service = test.service("web");
    assert_eq!(
        (service.current.version, service.current.template_version),
        (2, 2)
    );
    assert_eq!(service.rollout.phase, Phase::Running);
    assert_eq!(test.event_kinds(), ["service.updated"]);
}

#[test]
fn condition_decides_between_creation_and_update() {
    let mut test = TestFleet::new();
    let exists = put_if(spec("web", 2), PutCondition::Exists);
    assert_eq!(test.refused(exists, "no service"), Refusal::Precondition);
    let CommandResult::Service { id, version: 1 } = test.apply_ok(update(spec("web", 2))) else {
        panic!("not created")
    };
    assert_eq!(id, ServiceId(test.index));
    let absent = put_if(second("web"), PutCondition::Absent);
    assert_eq!(
        test.refused(absent, "already exists"),
        Refusal::Precondition
    );
    let seen = PutCondition::Version { id, version: 1 };
    test.apply_ok(put_if(second("web"), seen));
    test.refused(put_if(spec("web", 2), seen), "has version 2");
}

#[test]
fn condition_never_matches_a_successor_of_the_same_name() {
    let mut test = TestFleet::new();
    let id = test.create(spec("web", 0));
    test.apply_ok(remove("web"));
    let seen = PutCondition::Version { id, version: 1 };
    test.refused(put_if(second("web"), seen), "is being removed");
    test.converge();
    test.refused(put_if(second("web"), seen), "no service");
    test.create(spec("web", 0));
    let refused = test.refused(put_if(second("web"), seen), "recreated");
    assert_eq!(refused, Refusal::Precondition);
}

#[test]
fn update_to_earlier_contents_replaces_the_tasks_too() {
    let mut test = TestFleet::new();
    test.create(spec("web", 2));
    test.apply_ok(update(second("web")));
    test.apply_ok(update(spec("web", 2)));
    assert_eq!(test.service("web").current.template_version, 1);
    let message = "service web updated to version 3: replacing its tasks";
    assert_eq!(test.last_event().message, message);
    test.apply_ok(update(spec("web", 3)));
    let message = "service web updated to version 4";
    assert_eq!(test.last_event().message, message);
}

#[test]
fn update_without_changes_creates_no_version() {
    let mut test = TestFleet::new();
    let id = test.create(spec("web", 2));
    let index = test.cluster.index;
    let done = test.apply_ok(update(spec("web", 2)));
    assert_eq!(done, CommandResult::Service { id, version: 1 });
    assert_eq!(test.cluster.index, index);
}

#[test]
fn mode_cannot_be_changed() {
    let mut test = TestFleet::new();
    test.create(spec("web", 2));
    let mut global = spec("web", 2);
    global.mode = Mode::Global;
    assert_eq!(
        test.refused(update(global.clone()), "the mode of service web"),
        Refusal::Invalid
    );
    global.name = "each".to_owned();
    test.create(global);
    assert_eq!(
        test.refused(scale("each", 3), "is global"),
        Refusal::Invalid
    );
}

#[test]
fn scaling_creates_a_version_but_no_rollout() {
    let mut test = TestFleet::new();
    let id = test.create(spec("web", 2));
    let done = test.apply_ok(scale("web", 5));
    assert_eq!(done, CommandResult::Service { id, version: 2 });
    assert_eq!(test.service("web").rollout.phase, Phase::None);
    assert_eq!(test.event_kinds(), ["service.scaled"]);
    test.apply_ok(scale("web", 5));
    assert_eq!(test.event_kinds(), [] as [&str; 0]);
    assert_eq!(
        test.refused(scale("web", 10_001), "at most 10000"),
        Refusal::Invalid
    );
    assert_eq!(
        test.refused(scale("api", 1), "no service `api`"),
        Refusal::NotFound
    );
    // Tasks use the specification of their `template_version`, as it was when that version was
    // created.
    assert_eq!(*test.cluster.fleet.specs[&(id, 1)], spec("web", 2));
}

#[test]
fn rollback_needs_a_previous_version() {
    let mut test = TestFleet::new();
    test.create(spec("web", 2));
    assert_eq!(
        test.refused(roll_back("web"), "no previous version"),
        Refusal::Conflict
    );
    test.apply_ok(update(second("web")));
    test.apply_ok(roll_back("web"));
    let service = test.service("web");
    assert_eq!(
        (service.current.version, service.current.template_version),
        (3, 1)
    );
    assert_eq!(service.rollout.phase, Phase::RollingBack);
    assert_eq!(test.event_kinds(), ["service.rolled_back"]);
}

#[test]
fn rollback_to_or_from_a_builtin_service_restores_its_replicas() {
    let mut test = TestFleet::new();
    let with_tasks = spec("web", 2);
    let builtin = with_tasks.as_builtin(service::builtin::Builtin::Etcd);
    test.create(with_tasks.clone());
    let mut web = test.service("web").clone();
    assert_eq!(web.restored(&builtin), builtin);
    web.set_spec(builtin, 0);
    assert_eq!(web.restored(&with_tasks), with_tasks);
}

#[test]
fn only_running_rollouts_can_be_paused_and_only_paused_ones_resumed() {
    let mut test = TestFleet::new();
    test.create(spec("web", 2));
    assert_eq!(
        test.refused(pause("web", true), "no rollout"),
        Refusal::Conflict
    );
    test.apply_ok(update(second("web")));
    assert_eq!(
        test.refused(pause("web", false), "not paused"),
        Refusal::Conflict
    );
    test.apply_ok(pause("web", true));
    assert_eq!(test.event_kinds(), ["service.paused"]);
    assert_eq!(
        test.refused(pause("web", true), "already"),
        Refusal::Conflict
    );
    test.apply_ok(pause("web", false));
    assert_eq!(test.service("web").rollout.phase, Phase::Running);
    assert_eq!(test.event_kinds(), ["service.resumed"]);
}

/// A service with one running task, and its next version.
fn one_task_before_an_update() -> (TestFleet, Spec) {
    let mut test = TestFleet::with_workers(&["w1"]);
    test.create(spec("web", 1));
    test.converge();
    test.report(1, State::Running);
    let mut next = second("web");
    next.replicas = 1;
    (test, next)
}

#[test]
fn resumed_rollout_starts_with_no_failures() {
    let (mut test, mut bad) = one_task_before_an_update();
    bad.update.on_failure = service::spec::OnFailure::Pause;
    test.apply_ok(update(bad));
    test.converge();
    test.report(2, State::Failed);
    test.converge();
    let rollout = test.service("web").rollout;
    assert_eq!((rollout.phase, rollout.failures), (Phase::Paused, 1));
    test.apply_ok(pause("web", false));
    test.converge();
    assert_eq!(test.service("web").rollout.phase, Phase::Running);
}

/// A typing error in the command: each attempt ends at once, and the worker restarts it.
#[test]
fn rollout_waits_while_its_task_restarts_and_cannot_be_rolled_back_twice() {
    let (mut test, mut bad) = one_task_before_an_update();
    bad.update.monitor_ms = 5_000;
    test.apply_ok(update(bad));
    test.converge();
    test.report(2, State::Running);
    let crashed = |attempts: u32| Observation {
        restarting: true,
        attempts,
        message: "exited with code 2".to_owned(),
        ..seen(State::Running)
    };
    for attempts in 1..=5 {
        test.report_as(2, crashed(attempts));
        test.now_ms += 10_000;
        test.converge();
        assert!(test.task(1).is_available() && !test.task(2).is_available());
        assert_eq!(test.task(1).desired, Desired::Run);
        assert_eq!(test.service("web").rollout.phase, Phase::Running);
    }
    let mut failed = seen(State::Failed);
    failed.attempts = 6;
    test.report_as(2, failed);
    test.converge();
    assert_eq!(test.service("web").rollout.phase, Phase::RolledBack);
    assert!(test.task(1).is_available());
    let refused = test.refused(
        roll_back("web"),
        "was already rolled back to its previous version",
    );
    assert_eq!(refused, Refusal::Conflict);
}

#[test]
fn removed_service_is_deleted_after_its_last_task() {
    let mut test = TestFleet::with_workers(&["w1"]);
    test.create(spec("web", 1));
    test.converge();
    test.report(1, State::Running);
    test.apply_ok(remove("web"));
    test.apply_ok(remove("web"));
    test.converge();
    assert!(test.service("web").removing);
    for (name, expected) in [
        (
            "web.1",
            "web.1 is slot 1 of service web: use the service name",
        ),
        ("1", "1 is a task of service web: use the service name"),
        ("db.1", "`service ls`"),
    ] {
        assert_eq!(test.refused(scale(name, 1), expected), Refusal::NotFound);
    }
    let again = Command::ServiceCreate {
        spec: spec("web", 1),
    };
    assert_eq!(test.refused(again, "being removed"), Refusal::Conflict);
    assert_eq!(
        test.refused(scale("web", 1), "being removed"),
        Refusal::Conflict
    );
    test.report(1, State::Stopped);
    test.converge();
    assert_eq!(test.cluster.fleet.service("web"), None);
    assert_eq!(test.last_event().kind, "service.deleted");
    assert!(test.cluster.fleet.specs.is_empty() && test.cluster.fleet.task_details.is_empty());
}

#[test]
fn specification_is_kept_while_a_task_uses_it() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let id = test.create(spec("web", 2));
    test.converge();
    test.report(1, State::Running);
    test.report(2, State::Running);
    test.apply_ok(update(second("web")));
    let mut third = second("web");
    third.command.push("3".to_owned());
    test.apply_ok(update(third));
    for number in 4..=8 {
        let mut next = second("web");
        next.command.push(number.to_string());
        test.apply_ok(update(next));
    }
    // The newest five, and the first one, which a task has.
    let versions = |test: &TestFleet| {
        test.cluster
            .fleet
            .specs
            .keys()
            .map(|key| key.1)
            .collect::<Vec<_>>()
    };
    assert_eq!(versions(&test), [1, 4, 5, 6, 7, 8]);
    assert_eq!(*test.cluster.fleet.specs[&(id, 1)], spec("web", 2));
}

#[test]
fn volume_is_placed_with_its_first_task() {
    let mut test = TestFleet::with_workers(&["w1"]);
    test.create(with_volume(spec("db", 1), "data"));
    test.converge();
    assert!(test.event_kinds().contains(&"volume.placed"));
    let place = test.cluster.fleet.view.volumes.get("data").unwrap().worker;
    assert_eq!(place, Some(test.worker("w1").id));
    let remove = Command::VolumeRemove {
        name: "data".to_owned(),
    };
    assert_eq!(
        test.refused(remove.clone(), "used by service db"),
        Refusal::Conflict
    );
    test.apply_ok(super::services::remove("db"));
    test.converge();
    test.report(1, State::Stopped);
    test.converge();
    test.apply_ok(remove.clone());
    assert_eq!(test.event_kinds(), ["volume.removed"]);
    assert_eq!(test.refused(remove, "no volume"), Refusal::NotFound);
}

#[test]
fn recreated_volume_starts_empty() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let mut firsts = Vec::new();
    for round in 0..3 {
        if round == 1 {
            test.apply_ok(Command::VolumeCreate {
                name: "data".to_owned(),
                worker: Some("w1".to_owned()),
                stack: None,
            });
        }
        test.create(with_volume(spec("db", 1), "data"));
        test.converge();
        let volume = test.cluster.fleet.view.volumes.get("data").unwrap();
        firsts.push(volume.copy.unwrap());
        let task = test.cluster.fleet.view.tasks.values().next().unwrap().id;
        test.apply_ok(super::services::remove("db"));
        test.converge();
        test.report(task.0, State::Stopped);
        test.converge();
        test.apply_ok(Command::VolumeRemove {
            name: "data".to_owned(),
        });
        let details = test.cluster.fleet.worker_details.values().next().unwrap();
        assert!(details.discarded.contains(&format!("data.{task}")));
    }
    assert!(firsts[0] < firsts[1] && firsts[1] < firsts[2], "{firsts:?}");
}

#[test]
fn volume_name_is_unique_and_its_worker_must_exist() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let make = |worker: Option<&str>| Command::VolumeCreate {
        name: "data".to_owned(),
        worker: worker.map(str::to_owned),
        stack: None,
    };
    assert_eq!(
        test.refused(make(Some("w2")), "no worker `w2`"),
        Refusal::NotFound
    );
    test.apply_ok(make(Some("w1")));
    assert_eq!(
        test.refused(make(None), "already exists"),
        Refusal::Conflict
    );
}

#[test]
fn volume_of_a_removed_worker_can_be_removed() {
    let mut test = TestFleet::with_workers(&["w1", "w2"]);
    test.create(with_volume(spec("db", 1), "data"));
    test.converge();
    let place = test.task(1).worker.unwrap();
    let name = test.cluster.fleet.view.workers[&place].name.clone();
    test.down(&name);
    test.apply_ok(Command::WorkerRemove { name, force: true });
    test.converge();
    // The slot is empty, and its pending task explains why.
    assert!(
        test.states()
            .iter()
            .any(|(_, state)| *state == State::Pending)
    );
    test.apply_ok(Command::VolumeRemove {
        name: "data".to_owned(),
    });
    test.converge();
    assert!(
        test.states()
            .iter()
            .any(|(_, state)| *state == State::Assigned)
    );
}

#[test]
fn rebalance_starts_on_request_or_when_a_worker_joins() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let mut web = spec("web", 4);
    web.placement.rebalance = service::spec::Rebalance::OnJoin;
    test.create(web);
    test.create(spec("api", 2));
    test.converge();
    (1..=6).for_each(|task| test.report(task, State::Running));
    test.register("w2").unwrap();
    assert_eq!(test.event_kinds(), ["node.joined", "service.rebalancing"]);
    assert!(test.service("web").rebalancing && !test.service("api").rebalancing);
    let ask = |name: &str| Command::ServiceRebalance {
        name: name.to_owned(),
    };
    test.apply_ok(ask("api"));
    assert_eq!(test.event_kinds(), ["service.rebalancing"]);
    test.apply_ok(ask("api"));
    assert_eq!(test.event_kinds(), [] as [&str; 0]);
    test.converge();
    let second = test.worker("w2").id;
    let tasks = test.cluster.fleet.view.tasks.values();
    assert_eq!(tasks.filter(|task| task.worker == Some(second)).count(), 2);
    let mut global = spec("each", 1);
    global.mode = Mode::Global;
    test.create(global);
    assert_eq!(test.refused(ask("each"), "is global"), Refusal::Invalid);
}

/// N-F2: reset one or all.
#[test]
fn a_reset_of_breakers_is_counted_and_makes_no_version() {
    let mut test = TestFleet::with_workers(&["w1"]);
    let mut web = spec("web", 1);
    web.expose = vec![80];
    web.traffic.breaker = Some(service::spec::Breaker::default());
    test.create(web);
    test.create(spec("api", 1));
    let reset = |name: Option<&str>| Command::BreakersReset {
        name: name.map(str::to_owned),
    };
    for name in [Some("web"), None] {
        test.apply_ok(reset(name));
        assert_eq!(test.event_kinds(), ["service.breakers_reset"]);
    }
    let (web, api) = (test.service("web"), test.service("api"));
    assert_eq!((web.breaker_resets, api.breaker_resets), (2, 0));
    assert_eq!(web.current.version, 1);
    assert_eq!(test.refused(reset(Some("db")), "db"), Refusal::NotFound);
}

#[test]
fn number_of_services_and_volumes_is_limited() {
    use crate::NAMES_MAX;
    use scheduler::model::{Service, Volume};
    let mut cluster = TestCluster::default();
    for at in 0..NAMES_MAX as u64 {
        let (id, name) = (ServiceId(at + 1), format!("s{at}"));
        let service = Service::new(id, spec(&name, 0));
        cluster.fleet.view.services.insert(id, service);
        let volume = Volume {
            name: name.clone(),
            worker: None,
            ..Default::default()
        };
        cluster.fleet.view.volumes.insert(name, volume);
    }
    let mut refused = |command| {
        let refused = cluster
            .apply(&command, EntryContext::default())
            .unwrap_err();
        assert_eq!(refused.why, Refusal::Conflict);
        refused.message
    };
    let spec = spec("more", 1);
    assert!(refused(Command::ServiceCreate { spec }.into()).contains("10000 services"));
    let (name, worker) = ("more".to_owned(), None);
    assert!(
        refused(
            Command::VolumeCreate {
                name,
                worker,
                stack: None
            }
            .into()
        )
        .contains("10000 volumes")
    );
}

#[test]
fn all_services_together_have_a_limit() {
    let mut test = TestFleet::new();
    for number in 0..10 {
        test.create(spec(&format!("s{number}"), 10_000));
    }
    test.create(spec("last", 1));
    let spec = spec("more", 10_000);
    for command in [scale("last", 10_000), Command::ServiceCreate { spec }] {
        let refusal = test.refused(command, "MiB, more than 160");
        assert_eq!(refusal, Refusal::Conflict);
    }
    test.apply_ok(scale("s0", 1));
    test.apply_ok(scale("last", 10_000));
}

#[test]
fn a_stopped_service_remembers_its_replica_count() {
    let mut test = TestFleet::new();
    let id = test.create(spec("web", 3));
    for (replicas, remembered) in [(0, Some(3)), (0, Some(3)), (2, None)] {
        test.apply_ok(scale("web", replicas));
        let details = test.cluster.fleet.service_details.get(&id).unwrap();
        assert_eq!(details.replicas_before_stop, remembered);
    }
}
