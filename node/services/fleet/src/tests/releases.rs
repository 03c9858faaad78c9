//! Releases, with a leader and with workers whose tasks do what their commands say.

use super::{TestFleet, seen, spec, with_volume};
use crate::Command;
use crate::stack::plan::{self, ApplyOptions, Plan};
use crate::stack::{Stack, Step, driver};
use base::error::Refusal;
use base::records::EntryContext;
use scheduler::model::Task;
use service::release::{
    Dependency, DependencyCondition, RELEASES_KEPT, ReleaseInfo, ReleaseOrigin, ReleaseService,
    ReleaseStatus, StackAction,
};
use service::spec::{Health, HealthCheck, OnFailure, Order, RestartCondition};
use service::{Desired, State};
use worker_protocol::report::Observation;

const KEEP_ORPHANS: ApplyOptions<'static> = ApplyOptions {
    remove_orphans: false,
    inactive: &[],
    switch_mounts: false,
};

/// A service as a Compose file defines it. Its image is `NAME:TAG`.
pub(super) fn service(name: &str, tag: u32, behavior: &str) -> ReleaseService {
    let mut spec = spec(&format!("shop-{name}"), 1);
    spec.stack = Some("shop".to_owned());
    spec.image = Some(format!("{name}:{tag}"));
    spec.command = vec![behavior.to_owned()];
    spec.update.order = Order::StopFirst;
    spec.update.surge_max = 0;
    spec.update.unavailable_max = 1;
    spec.update.on_failure = OnFailure::Pause;
    ReleaseService::new(spec)
}

pub(super) fn database(name: &str, tag: u32, behavior: &str) -> ReleaseService {
    ReleaseService::new(with_volume(service(name, tag, behavior).spec, "shop-data"))
}

/// `web` waits for the migration, and `worker` for nothing.
pub(super) fn application(tag: u32, migration: &str) -> Vec<ReleaseService> {
    let mut migrate = service("migrate", tag, migration);
    migrate.spec.restart.condition = RestartCondition::Never;

    let mut web = service("web", tag, "serve");
    web.dependencies = vec![Dependency {
        service: "shop-migrate".to_owned(),
        condition: DependencyCondition::Completed,
        is_optional: false,
        restart: false,
    }];
    vec![service("worker", tag, "serve"), migrate, web]
}

/// Only `web` has the tag.
fn web_and_database(tag: u32, behavior: &str) -> Vec<ReleaseService> {
    let mut web = service("web", tag, behavior);
    web.dependencies = vec![Dependency {
        service: "shop-db".to_owned(),
        condition: DependencyCondition::Started,
        is_optional: false,
        restart: false,
    }];
    vec![database("db", 1, "serve"), web]
}

impl TestFleet {
    pub(super) fn shop() -> Self {
        TestFleet::with_workers(&["a", "b"])
    }

    pub(super) fn stack(&self) -> &Stack {
        &self.cluster.fleet.stacks["shop"]
    }

    pub(super) fn plan_apply(&self, services: Vec<ReleaseService>) -> Plan {
        plan::apply(&self.cluster.fleet, "shop", services, KEEP_ORPHANS).unwrap()
    }

    pub(super) fn submit(&mut self, plan: Plan) {
        let submission = Box::new(plan.submission);
        self.apply_ok(Command::ReleaseSubmit { submission });
    }

    pub(super) fn release(&mut self, services: Vec<ReleaseService>) -> ReleaseInfo {
        self.submit(self.plan_apply(services));
        self.settle()
    }

    pub(super) fn roll_back_to(&mut self, to: Option<u64>) -> ReleaseInfo {
        self.submit(plan::rollback(&self.cluster.fleet, "shop", to).unwrap());
        self.settle()
    }

    /// Runs the cluster for ten minutes. Returns the newest release.
    pub(super) fn settle(&mut self) -> ReleaseInfo {
        for round in 0..40 {
            self.now_ms += if round < 20 { 1_000 } else { 30_000 };
            self.run_round();
        }
        self.stack().newest().unwrap().clone()
    }

    fn run_round(&mut self) {
        self.converge();
        for decision in driver::decide(&self.cluster.fleet, &self.leader_context).steps {
            self.apply_ok(Command::ReleaseStep {
                term: self.term,
                stack: decision.stack,
                release: decision.release,
                status: decision.status,
                step: decision.step,
            });
        }
        self.converge();

        let fleet = self.cluster.fleet.clone();
        for task in fleet
            .view
            .tasks
            .values()
            .filter(|task| task.state.is_on_worker())
        {
            let behavior = &*fleet.specs[&(task.service, task.version)].command[0];
            let state = match (behavior, task.state) {
                _ if task.desired != Desired::Run => State::Stopped,
                ("missing", _) => State::Rejected,
                ("unhealthy", _) => State::Starting,
                (_, State::Assigned) => State::Running,
                ("complete", _) => State::Complete,
                ("fail", _) => State::Failed,
                _ => continue,
            };
            let restarting = behavior == "loop" && state == State::Running;
            self.report_as(
                task.id.0,
                Observation {
                    restarting,
                    ..seen(state)
                },
            );
        }
    }

    /// The images of the tasks that run.
    pub(super) fn images(&self) -> String {
        let fleet = &self.cluster.fleet;
        let running = fleet.view.tasks.values().filter(|task| task.is_available());
        let specs = running.map(|task| &fleet.specs[&(task.service, task.version)]);
        let mut images = Vec::from_iter(specs.filter_map(|spec| spec.image.clone()));
        images.sort();
        images.join(" ")
    }

    fn newest_task(&self, name: &str) -> Task {
        let tasks = self
            .cluster
            .fleet
            .view
            .tasks
            .of_service(self.service(name).id);
        tasks.last().unwrap().clone()
    }

    fn task_count(&self, name: &str) -> usize {
        let tasks = &self.cluster.fleet.view.tasks;
        tasks.of_service(self.service(name).id).count()
    }
}

#[test]
fn the_first_migration_gets_the_volume_of_the_application_that_waits_for_it() {
    for (migration, status, images) in [
        ("complete", ReleaseStatus::Succeeded, "web:2"),
        ("fail", ReleaseStatus::Failed, "web:1"),
    ] {
        let mut test = TestFleet::shop();
        test.release(vec![database("web", 1, "serve")]);

        let mut services = application(2, migration).split_off(1);
        for service in &mut services {
            service.spec = with_volume(service.spec.clone(), "shop-data");
            service.spec.volumes[0].shared = true;
        }
        assert_eq!(test.release(services).status, status);
        assert_eq!(test.images(), images);
    }
}

#[test]
fn a_failed_migration_returns_the_stack_to_the_previous_release() {
    let mut test = TestFleet::shop();
    assert_eq!(test.release(application(1, "complete")).failure, None);

    let failure = test.release(application(2, "fail")).failure.unwrap();
    assert_eq!(test.images(), "web:1 worker:1");
    assert_eq!(failure.rolled_back_to, Some(1));
    assert_eq!(failure.jobs, ["shop-migrate"]);
    assert_eq!(test.task_count("shop-web"), 1, "web has never been updated");

    // Neither rollback runs the first migration again.
    assert_eq!(test.roll_back_to(None).restores, Some(1));
    assert_eq!(test.task_count("shop-migrate"), 2);
}

#[test]
fn a_failed_first_release_stays_and_the_same_file_runs_its_job_again() {
    let mut test = TestFleet::shop();
    for runs in [1, 2] {
        let failure = test.release(application(1, "fail")).failure.unwrap();
        assert_eq!(failure.rolled_back_to, None);
        assert_eq!(test.images(), "worker:1");
        assert_eq!(test.task_count("shop-migrate"), runs);
    }
}

#[test]
fn a_check_that_never_passes_fails_the_first_release_and_its_task_stays() {
    let mut web = service("web", 1, "unhealthy");
    web.spec.serve_unhealthy = true;
    web.spec.health = Some(Health::new(HealthCheck::Tcp { port: 80 }));

    let mut test = TestFleet::shop();
    let reason = test.release(vec![web]).failure.unwrap().reason;
    assert!(reason.contains("does not become healthy"), "{reason}");

    let tasks = Vec::from_iter(test.cluster.fleet.view.tasks.values());
    assert!(matches!(tasks[..], [task] if task.is_live()));
}

#[test]
fn a_job_that_completes_after_its_release_is_not_run_by_a_rollback() {
    let import = |tag, behavior| {
        let mut import = service("import", tag, behavior);
        import.spec.restart.condition = RestartCondition::OnFailure;
        vec![import]
    };

    let mut test = TestFleet::shop();
    assert_eq!(test.release(import(1, "serve")).failure, None);
    test.report_as(1, seen(State::Complete));

    let failure = test.release(import(2, "missing")).failure.unwrap();
    assert_eq!(failure.jobs, ["shop-import"]);
    assert_eq!(test.images(), "");
}

#[test]
fn a_new_image_that_has_run_on_a_volume_returns_only_on_request() {
    let mut test = TestFleet::shop();
    let stack = |tag, web| vec![database("db", tag, "serve"), service("web", tag, web)];
    test.release(stack(1, "serve"));

    // The second failure must still know about the first one.
    for _ in 0..2 {
        let failure = test.release(stack(2, "missing")).failure.unwrap();
        assert_eq!(Vec::from_iter(failure.held_back.keys()), ["shop-db"]);
        assert_eq!(test.images(), "db:2 web:1");
    }

    test.roll_back_to(None);
    assert_eq!(test.images(), "db:1 web:1");
}

#[test]
fn an_image_that_never_started_is_not_held_back() {
    let mut test = TestFleet::shop();
    let with_overlap = |tag, behavior| {
        let mut service = database("db", tag, behavior);
        service.spec.volumes[0].shared = true;
        service.spec.update.order = Order::StartFirst;
        service.spec.update.surge_max = 1;
        vec![service]
    };
    test.release(with_overlap(1, "serve"));

    let failure = test.release(with_overlap(2, "missing")).failure.unwrap();
    assert!(failure.held_back.is_empty(), "{failure:?}");
    assert_eq!(test.service("shop-db").current.template_version, 1);
    assert_eq!(test.task(1).state, State::Running);
}

#[test]
fn a_renamed_service_needs_its_predecessor_removed_and_keeps_the_data_from_it() {
    let mut test = TestFleet::shop();
    test.release(vec![database("db", 1, "serve")]);

    let renamed = vec![database("sql", 2, "loop")];
    let refused = plan::apply(&test.cluster.fleet, "shop", renamed.clone(), KEEP_ORPHANS);
    assert!(refused.err().unwrap().message.contains("--remove-orphans"));

    let orphans = ApplyOptions {
        remove_orphans: true,
        ..KEEP_ORPHANS
    };
    test.submit(plan::apply(&test.cluster.fleet, "shop", renamed, orphans).unwrap());
    let failure = test.settle().failure.unwrap();
    assert_eq!(
        Vec::from_iter(failure.held_back.keys()),
        ["shop-db", "shop-sql"]
    );
    assert!(test.cluster.fleet.service("shop-db").is_none());
}

#[test]
fn a_rollback_keeps_orphans_and_manual_changes_and_removes_new_services() {
    let mut test = TestFleet::shop();
    test.release(vec![service("old", 1, "serve"), service("web", 1, "serve")]);
    let name = "shop-web".to_owned();
    let replicas = 2;
    test.apply_ok(Command::ServiceScale { name, replicas });

    let failed = test.release(vec![service("new", 2, "loop"), service("web", 2, "serve")]);
    assert_eq!(failed.failure.unwrap().rolled_back_to, Some(2));
    assert_eq!(test.stack().history[1].origin, ReleaseOrigin::Manual);
    assert_eq!(test.images(), "old:1 web:1 web:1");
    assert!(test.cluster.fleet.service("shop-new").is_none());
}

#[test]
fn a_later_release_replaces_one_in_progress_and_its_failure_undoes_both() {
    let mut test = TestFleet::shop();
    test.release(application(1, "complete"));
    test.submit(test.plan_apply(application(2, "serve")));
    assert_eq!(test.settle().status, ReleaseStatus::Deploying);
    assert_eq!(test.plan_apply(application(2, "serve")).same_as, Some(2));

    let outdated = test.plan_apply(application(4, "complete"));
    let mut third = application(2, "fail");
    third.truncate(2);
    third[1].is_job = true;
    test.submit(test.plan_apply(third));
    test.report(test.newest_task("shop-migrate").id.0, State::Complete);
    test.settle();
    assert_eq!(test.stack().history[1].status, ReleaseStatus::Failed);
    assert_eq!(test.images(), "web:1 worker:1");

    let submission = Box::new(outdated.submission);
    let why = test.refused(Command::ReleaseSubmit { submission }, "concurrently");
    assert_eq!(why, Refusal::Precondition);
}

#[test]
fn a_release_without_progress_ends_and_a_repeated_failure_does_not_end_its_rollback() {
    let mut test = TestFleet::shop();
    test.release(application(1, "complete"));
    let mut plan = test.plan_apply(application(2, "serve"));
    plan.submission.timeout_ms = 60_000;
    test.submit(plan);

    while !test.stack().is_rolling_back() {
        test.now_ms += 10_000;
        test.run_round();
    }
    test.apply_ok(Command::ReleaseStep {
        term: test.term,
        stack: "shop".to_owned(),
        release: 2,
        status: ReleaseStatus::Deploying,
        step: Step::Fail {
            service: None,
            reason: String::new(),
        },
    });

    assert!(test.settle().failure.unwrap().reason.contains("timeout"));
    assert_eq!(test.images(), "migrate:2 web:1 worker:1");
}

#[test]
fn a_release_waits_while_an_operator_has_paused_a_rollout() {
    let mut test = TestFleet::shop();
    test.release(vec![service("web", 1, "serve")]);
    let mut plan = test.plan_apply(vec![service("web", 2, "serve")]);
    plan.submission.timeout_ms = 60_000;
    test.submit(plan);
    test.run_round();

    for (paused, status) in [
        (true, ReleaseStatus::Deploying),
        (false, ReleaseStatus::Succeeded),
    ] {
        let name = "shop-web".to_owned();
        test.apply_ok(Command::ServicePause { name, paused });
        assert_eq!(test.settle().status, status);
    }
}

#[test]
fn a_second_replica_gets_the_volume_that_the_first_one_had_alone() {
    for order in [Order::StopFirst, Order::StartFirst] {
        let mut test = TestFleet::shop();
        let mut web = database("web", 1, "serve");
        web.spec.update.order = order;
        web.spec.update.surge_max = 1;
        test.release(vec![web.clone()]);

        web.spec.replicas = 2;
        web.spec.volumes[0].shared = true;
        assert_eq!(test.release(vec![web]).failure, None);
        assert_eq!(test.images(), "web:1 web:1");
    }
}

#[test]
fn stop_start_and_restart_run_no_job_and_make_no_release() {
    let mut test = TestFleet::shop();
    test.release(application(1, "complete"));

    for (action, images) in [
        (StackAction::Stop, ""),
        (StackAction::Start, "web:1 worker:1"),
        (StackAction::Restart, "web:1 worker:1"),
    ] {
        let name = "shop".to_owned();
        test.apply_ok(Command::StackControl { name, action });
        test.settle();
        assert_eq!(test.images(), images);
    }
    assert_eq!(
        ["shop-web", "shop-migrate"].map(|name| test.task_count(name)),
        [3, 1]
    );
    assert_eq!(test.release(application(1, "complete")).number, 2);
    assert_eq!(test.task_count("shop-migrate"), 1);
}

#[test]
fn the_history_keeps_ten_releases_and_the_last_one_that_succeeded() {
    let mut test = TestFleet::shop();
    test.release(vec![service("web", 1, "serve")]);
    for tag in 2..15 {
        test.submit(test.plan_apply(vec![service("web", tag, "missing")]));
    }

    assert_eq!(test.cluster.fleet.releases.len(), RELEASES_KEPT);
    assert_eq!(test.settle().failure.unwrap().rolled_back_to, Some(1));
    assert_eq!(test.images(), "web:1");

    let name = "shop".to_owned();
    test.apply_ok(Command::StackRemove { name });
    assert!(test.cluster.fleet.releases.is_empty() && test.cluster.fleet.stacks.is_empty());
}

#[test]
fn an_upgrade_gives_existing_services_a_release_and_restarts_nothing() {
    let mut test = TestFleet::shop();
    test.create(database("db", 1, "serve").spec);
    test.run_round();

    let before = test.cluster.fleet.view.clone();
    test.cluster.fleet.adopt_stacks(EntryContext::default());
    assert_eq!(test.cluster.fleet.view, before);
    assert_eq!(test.stack().history[0].origin, ReleaseOrigin::Adopted);
    assert_eq!(
        test.plan_apply(vec![database("db", 1, "serve")]).same_as,
        Some(1)
    );
}

#[test]
fn crashing_tasks_give_their_own_volumes_to_a_start_first_update() {
    let shards = |tag, behavior, order| {
        let mut shards = database("db", tag, behavior);
        shards.spec.replicas = 2;
        shards.spec.volumes[0].per_replica = true;
        shards.spec.volumes[0].shared = order == Order::StartFirst;
        shards.spec.update.order = order;
        shards.spec.update.surge_max = 2;
        shards.spec.update.on_failure = OnFailure::Continue;
        vec![shards]
    };

    let mut test = TestFleet::shop();
    test.release(shards(1, "loop", Order::StopFirst));
    let release = test.release(shards(2, "serve", Order::StartFirst));
    assert_eq!(release.status, ReleaseStatus::Succeeded, "{release:?}");
    assert_eq!(test.images(), "db:2 db:2");
}

#[test]
fn a_release_waits_for_a_running_migration_and_so_does_a_drain() {
    let mut test = TestFleet::shop();
    test.release(application(1, "complete"));
    test.release(application(2, "serve"));
    let running = test.newest_task("shop-migrate");

    let worker = test.cluster.fleet.view.worker_name(running.worker.unwrap());
    test.drain(&worker);
    test.submit(test.plan_apply(application(3, "complete")));
    assert_eq!(test.settle().status, ReleaseStatus::Deploying);
    assert_eq!(test.task(running.id.0).desired, Desired::Run);

    test.report(running.id.0, State::Complete);
    assert_eq!(test.settle().status, ReleaseStatus::Succeeded);
    assert_eq!(test.images(), "web:3 worker:3");
}

#[test]
fn a_version_that_was_rolled_back_gets_its_migration_again() {
    let mut test = TestFleet::shop();
    test.release(application(1, "complete"));
    test.release(application(2, "complete"));
    test.roll_back_to(None);
    assert_eq!(test.task_count("shop-migrate"), 2);

    test.release(application(2, "complete"));
    assert_eq!(test.task_count("shop-migrate"), 3);
    assert!(
        test.plan_apply(application(2, "complete"))
            .same_as
            .is_some()
    );
}

#[test]
fn a_stack_stops_in_reverse_dependency_order() {
    let mut test = TestFleet::shop();
    test.release(web_and_database(1, "serve"));

    test.apply_ok(Command::StackControl {
        name: "shop".to_owned(),
        action: StackAction::Stop,
    });
    test.converge();
    assert_eq!(test.newest_task("shop-web").desired, Desired::Stop);
    assert_eq!(test.newest_task("shop-db").desired, Desired::Run);

    test.settle();
    assert_eq!(test.images(), "");
}

#[test]
fn a_rollback_does_not_wait_for_a_dependency_that_it_does_not_change() {
    let mut test = TestFleet::shop();
    test.release(web_and_database(1, "serve"));
    test.release(web_and_database(2, "serve"));
    let volume = &test.cluster.fleet.view.volumes["shop-data"];
    let worker = test.cluster.fleet.view.worker_name(volume.worker.unwrap());
    test.drain(&worker);
    test.settle();

    assert_eq!(test.roll_back_to(None).status, ReleaseStatus::Succeeded);
    assert_eq!(test.images(), "web:1");
}

#[test]
fn a_server_that_exits_with_0_fails_its_release() {
    let mut test = TestFleet::shop();
    let worker = |tag, behavior| {
        let mut worker = service("worker", tag, behavior);
        worker.spec.restart.condition = RestartCondition::OnFailure;
        worker.spec.update.monitor_ms = 5_000;
        vec![worker]
    };
    test.release(worker(1, "serve"));

    assert_eq!(
        test.release(worker(2, "complete")).status,
        ReleaseStatus::Failed
    );
    assert_eq!(test.images(), "worker:1");
}

#[test]
fn a_forgotten_service_keeps_sharing_its_volume() {
    let mut test = TestFleet::shop();
    let mut both = vec![database("web", 1, "serve"), database("backup", 1, "serve")];
    for service in &mut both {
        service.spec.volumes[0].shared = true;
    }
    test.release(both);

    let plan = test.plan_apply(vec![database("web", 1, "serve")]);
    assert_eq!(plan.same_as, Some(1));
}

#[test]
fn a_fix_replaces_two_versions_that_crash_in_one_slot() {
    let mut test = TestFleet::shop();
    let web = |tag, behavior| {
        let mut web = service("web", tag, behavior);
        web.spec.update.order = Order::StartFirst;
        web.spec.update.surge_max = 1;
        vec![web]
    };
    for tag in [1, 2] {
        test.submit(test.plan_apply(web(tag, "loop")));
        (0..3).for_each(|_| test.run_round());
    }
    assert_eq!(test.task_count("shop-web"), 2);

    assert_eq!(test.release(web(3, "serve")).failure, None);
    assert_eq!(test.images(), "web:3");
}
