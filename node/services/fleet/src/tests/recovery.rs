//! The entries of restore points and restores, with a leader that stores nothing.

use super::TestFleet;
use super::releases::{application, database, service};
use crate::Command;
use crate::stack::plan;
use crate::stack::recovery::{RecoveryChange, RecoveryStep, VolumeShape};
use cluster_types::backup_schedule::BackupSchedule;
use service::Spec;
use service::isolation::Isolation;
use service::release::{ReleaseService, ReleaseStatus, StackAction};
use service::restore::{RestoreScope, RestoreStatus};

fn recovery(change: RecoveryChange) -> Command {
    Command::StackRecovery {
        name: "shop".to_owned(),
        change: Box::new(change),
    }
}

fn step(attempt: u64, step: RecoveryStep) -> Command {
    recovery(RecoveryChange::Step {
        attempt,
        step,
        now_ms: 0,
    })
}

fn control(action: StackAction) -> Command {
    let name = "shop".to_owned();
    Command::StackControl { name, action }
}

fn with_database(tag: u32) -> Vec<ReleaseService> {
    let mut services = application(tag, "complete");
    services.push(database("db", 1, "serve"));
    services
}

impl TestFleet {
    fn deployed() -> Self {
        let mut test = TestFleet::shop();
        assert_eq!(test.release(with_database(1)).failure, None);
        test
    }

    fn submit_with_point(&mut self, services: Vec<ReleaseService>) {
        let mut plan = self.plan_apply(services);
        let fleet = &self.cluster.fleet;
        plan.submission.needs_point = fleet.needs_point(&plan.submission, &plan.changes);
        self.submit(plan);
    }

    fn begin_attempt(&mut self) -> u64 {
        self.apply_ok(recovery(RecoveryChange::Begin { term: self.term }));
        self.stack().recovery.attempt.unwrap().id
    }

    fn fail_attempts(&mut self, count: u32) {
        for _ in 0..count {
            let attempt = self.begin_attempt();
            self.apply_ok(step(attempt, RecoveryStep::Fail("no storage".to_owned())));
        }
    }

    fn submit_restore(&mut self, scope: RestoreScope) {
        self.apply_ok(recovery(RecoveryChange::Submit {
            point: 1,
            stack_id: 1,
            scope,
            user: None,
            skips_point: false,
        }));
        self.settle();
    }

    fn begin_writing(&mut self) -> u64 {
        let attempt = self.begin_attempt();
        let saved = RecoveryStep::Saved {
            has_point: true,
            volumes: Vec::new(),
        };
        self.apply_ok(step(attempt, saved));
        attempt
    }

    fn restore_status(&self) -> RestoreStatus {
        self.stack().recovery.restore.as_ref().unwrap().info.status
    }
}

#[test]
fn a_release_that_runs_a_job_waits_for_a_point_that_has_begun_after_it() {
    let mut test = TestFleet::deployed();
    let earlier = test.begin_attempt();
    test.submit_with_point(with_database(2));
    test.refused(step(earlier, RecoveryStep::Stored), "later attempt");
    assert_eq!(test.settle().status, ReleaseStatus::Deploying);
    assert_eq!(test.images(), "db:1 web:1 worker:1");

    let attempt = test.begin_attempt();
    test.apply_ok(step(attempt, RecoveryStep::Stored));
    assert_eq!(test.settle().point, Some(attempt));
    assert_eq!(test.images(), "db:1 web:2 worker:2");
}

#[test]
fn a_change_to_any_service_waits_for_a_point_but_a_rollback_does_not() {
    let mut test = TestFleet::deployed();
    let mut services = with_database(1);
    services[0] = service("worker", 2, "serve");
    test.submit_with_point(services);
    let attempt = test.begin_attempt();
    test.apply_ok(step(attempt, RecoveryStep::Stored));
    assert_eq!(test.settle().point, Some(attempt));

    test.submit_with_point(with_database(3));
    assert_eq!(test.roll_back_to(Some(1)).status, ReleaseStatus::Succeeded);
}

#[test]
fn a_release_whose_point_fails_changes_nothing() {
    let mut test = TestFleet::deployed();
    test.submit_with_point(with_database(2));
    test.fail_attempts(4);

    let reason = test.settle().failure.unwrap().reason;
    assert!(reason.contains("--no-restore-point") && reason.contains("no storage"));
    assert_eq!(test.images(), "db:1 web:1 worker:1");
}

#[test]
fn a_restore_returns_to_the_release_of_its_point_and_runs_no_job() {
    let mut test = TestFleet::deployed();
    let services = test.cluster.fleet.services_for_point("shop");
    test.release(with_database(2));

    test.submit_restore(RestoreScope::Stack);
    assert_eq!(test.images(), "");
    let attempt = test.begin_writing();
    let release = plan::restore(&test.cluster.fleet, "shop", 1, &services).submission;
    test.apply_ok(step(attempt, RecoveryStep::Finish(Some(Box::new(release)))));

    assert_eq!(test.settle().status, ReleaseStatus::Succeeded);
    assert_eq!(test.images(), "db:1 web:1 worker:1");
    assert!(test.cluster.fleet.service("shop-migrate").is_none());
    assert!(!test.cluster.fleet.is_current_attempt(attempt));
}

#[test]
fn a_point_follows_a_restore_at_once() {
    let schedule = BackupSchedule {
        point_interval_ms: Some(300_000),
        ..BackupSchedule::default()
    };
    let is_due = |test: &TestFleet| {
        test.cluster
            .fleet
            .is_recovery_due("shop", Some(&schedule), 0)
    };

    let mut test = TestFleet::deployed();
    test.submit_restore(RestoreScope::Volume("shop-data".to_owned()));
    let attempt = test.begin_writing();
    test.apply_ok(step(attempt, RecoveryStep::Finish(None)));
    assert!(is_due(&test));

    let attempt = test.begin_attempt();
    test.apply_ok(step(attempt, RecoveryStep::Stored));
    assert!(!is_due(&test));
}

#[test]
fn a_restore_whose_point_of_the_present_fails_starts_its_tasks_again() {
    let mut test = TestFleet::deployed();
    test.submit_restore(RestoreScope::Volume("shop-data".to_owned()));
    assert_eq!(test.images(), "web:1 worker:1");

    test.fail_attempts(4);
    test.settle();
    assert_eq!(test.restore_status(), RestoreStatus::Failed);
    assert_eq!(test.images(), "db:1 web:1 worker:1");
}

#[test]
fn no_task_starts_on_a_mixture_until_an_operator_accepts_it() {
    let mut test = TestFleet::deployed();
    test.submit_restore(RestoreScope::Stack);
    let deposed = test.begin_writing();
    test.fail_attempts(10);
    test.refused(step(deposed, RecoveryStep::Finish(None)), "later attempt");
    test.refused(control(StackAction::Start), "is being restored");

    test.apply_ok(recovery(RecoveryChange::Abort));
    assert_eq!(test.restore_status(), RestoreStatus::Aborted);
    let submission = Box::new(test.plan_apply(with_database(2)).submission);
    test.refused(Command::ReleaseSubmit { submission }, "partly restored");
    let spec = database("guest", 1, "serve").spec;
    test.refused(Command::ServiceCreate { spec }, "partly restored");

    test.apply_ok(control(StackAction::Start));
    test.settle();
    assert_eq!(test.images(), "db:1 web:1 worker:1");
}

#[test]
fn a_restore_on_a_mixture_keeps_the_way_back_to_before_both() {
    let mut test = TestFleet::deployed();
    test.submit_restore(RestoreScope::Stack);
    let undo_point = test.begin_writing();
    test.submit_restore(RestoreScope::Stack);

    let restore = test.stack().restore().unwrap();
    assert!(restore.skips_point);
    assert_eq!(restore.info.undo_point, Some(undo_point));
}

#[test]
fn a_removed_volume_is_restored_elsewhere_if_the_chosen_worker_dies() {
    let mut test = TestFleet::deployed();
    test.submit_restore(RestoreScope::Stack);
    let attempt = test.begin_attempt();
    let name = "shop-removed".to_owned();
    let shape = VolumeShape {
        name: name.clone(),
        is_replicated: false,
        size_bytes: 0,
        worker: "a".to_owned(),
    };
    let saved = RecoveryStep::Saved {
        has_point: true,
        volumes: vec![shape],
    };
    test.apply_ok(step(attempt, saved));
    let import = |worker: Option<&str>| Command::VolumeImport {
        name: name.clone(),
        worker: worker.map(str::to_owned),
        replace: true,
        image_bytes: None,
    };
    let transfer = |test: &TestFleet| test.cluster.fleet.view.volumes[&name].transfer;

    test.apply_ok(import(Some("a")));
    test.apply_ok(Command::VolumeCancel {
        copy: transfer(&test).unwrap().copy,
        reason: "its worker has died".to_owned(),
    });
    test.down("a");

    test.apply_ok(import(None));
    assert_eq!(transfer(&test).unwrap().to, test.worker("b").id);
}

#[test]
fn a_volume_that_is_changed_in_place_is_unusable_until_an_import_succeeds() {
    let mut test = TestFleet::with_workers(&["a", "b", "c"]);
    let mut replicated = database("db", 1, "serve");
    replicated.spec.volumes[0].replicated = true;
    test.release(vec![replicated]);
    test.run_storage();

    let patch = || Command::VolumePatch {
        name: "shop-data".to_owned(),
        image_bytes: Some(1 << 20),
    };
    let volume = |test: &TestFleet| test.cluster.fleet.view.volumes["shop-data"].clone();
    let replicas = |test: &TestFleet| {
        let set = test.cluster.fleet.view.replica_set(&volume(test));
        set.unwrap().clone()
    };
    let before = replicas(&test);
    test.submit_restore(RestoreScope::Stack);
    test.refused(patch(), "only by `stack restore`");

    test.begin_writing();
    test.apply_ok(patch());
    let first = replicas(&test);
    test.apply_ok(recovery(RecoveryChange::Abort));
    test.refused(control(StackAction::Start), "only partly restored");
    assert!(replicas(&test).is_partial);

    test.submit_restore(RestoreScope::Stack);
    test.begin_writing();
    test.apply_ok(patch());
    let second = replicas(&test);
    let copy = volume(&test).transfer.unwrap().copy;
    test.apply_ok(Command::VolumeCopied { copy });

    let after = replicas(&test);
    assert!(!volume(&test).is_incomplete && !after.is_partial);
    assert!(after.group == before.group && after.copy == copy);
    assert_eq!(test.cluster.fleet.view.replica_sets.len(), 1);
    let generations = [before, first, second, after].map(|set| set.generation);
    assert!(generations.is_sorted_by(|left, right| left < right));
}

#[test]
fn a_stack_with_a_local_volume_gets_a_point_each_hour() {
    let mut test = TestFleet::deployed();
    let schedule = BackupSchedule {
        point_interval_ms: Some(300_000),
        ..BackupSchedule::default()
    };
    let is_due = |test: &TestFleet, now_ms| {
        let fleet = &test.cluster.fleet;
        fleet.is_recovery_due("shop", Some(&schedule), now_ms)
    };
    assert!(is_due(&test, 0));

    let attempt = test.begin_attempt();
    test.apply_ok(step(attempt, RecoveryStep::Stored));
    assert!(!is_due(&test, 3_599_000));
    assert!(is_due(&test, 3_600_000));
}

fn of_copy(change: RecoveryChange) -> Command {
    Command::StackRecovery {
        name: "copy".to_owned(),
        change: Box::new(change),
    }
}

fn submit_copy() -> RecoveryChange {
    RecoveryChange::SubmitCopy {
        source: "shop".to_owned(),
        point: 1,
        user: None,
        has_egress: false,
    }
}

fn remove_copy() -> Command {
    let name = "copy".to_owned();
    Command::StackRemove { name }
}

impl TestFleet {
    fn take_copy_steps(&mut self, steps: Vec<RecoveryStep>) {
        self.apply_ok(of_copy(RecoveryChange::Begin { term: self.term }));
        let attempt = self.cluster.fleet.stacks["copy"].recovery.attempt.unwrap();
        for step in steps {
            self.apply_ok(of_copy(RecoveryChange::Step {
                attempt: attempt.id,
                step,
                now_ms: 0,
            }));
        }
    }

    fn with_empty_copy() -> Self {
        let mut test = TestFleet::deployed();
        test.apply_ok(of_copy(submit_copy()));
        let saved = RecoveryStep::Saved {
            has_point: false,
            volumes: Vec::new(),
        };
        test.take_copy_steps(vec![saved, RecoveryStep::Finish(None)]);
        test
    }
}

#[test]
fn a_copy_needs_a_name_without_data() {
    let mut test = TestFleet::deployed();
    test.refused(recovery(submit_copy()), "stack shop exists");

    let name = "shop".to_owned();
    test.apply_ok(Command::StackRemove { name });
    test.converge();
    test.refused(recovery(submit_copy()), "a name that is not in use");
}

#[test]
fn no_service_of_a_copy_can_reach_anything_else() {
    let mut test = TestFleet::with_empty_copy();
    let isolation = Isolation::new("shop", "copy");
    let isolated = isolation.services(&[database("db", 1, "serve")]).services;
    let changed = |change: fn(&mut Spec)| {
        let mut spec = isolated[0].spec.clone();
        change(&mut spec);
        Command::ServiceCreate { spec }
    };

    test.refused(changed(|it| it.container.internal = false), "the internet");
    test.refused(changed(|it| it.container.privileged = true), "privileges");
    let join = |spec: &mut Spec| spec.container.networks = ["shop_default".to_owned()].into();
    test.refused(changed(join), "a network of others");
    let mount = |spec: &mut Spec| spec.volumes[0].volume = "shop-data".to_owned();
    test.refused(changed(mount), "a volume of others");
    test.refused(
        of_copy(RecoveryChange::RequestPoint { is_full: false }),
        "no restore points",
    );
    test.apply_ok(changed(|_| {}));
}

#[test]
fn a_removed_copy_stays_until_its_data_is_deleted() {
    let mut test = TestFleet::with_empty_copy();
    test.apply_ok(remove_copy());
    assert!(test.cluster.fleet.is_recovery_due("copy", None, 0));

    test.take_copy_steps(vec![RecoveryStep::Discarded]);
    assert!(!test.cluster.fleet.stacks.contains_key("copy"));
}

#[test]
fn a_copy_that_has_written_nothing_deletes_nothing() {
    let mut test = TestFleet::deployed();
    test.apply_ok(of_copy(submit_copy()));
    test.apply_ok(remove_copy());
    assert!(!test.cluster.fleet.stacks.contains_key("copy"));
}

#[test]
fn a_restored_release_skips_the_numbers_of_a_lost_cluster() {
    let mut test = TestFleet::deployed();
    let fingerprint = test.cluster.fleet.release_fingerprint("shop");
    test.apply_ok(control(StackAction::Stop));
    assert!(test.cluster.fleet.is_stack_stopped("shop"));
    assert_eq!(test.cluster.fleet.release_fingerprint("shop"), fingerprint);

    test.submit_restore(RestoreScope::Release);
    let attempt = test.begin_writing();
    let mut release = plan::restore(&test.cluster.fleet, "shop", 1, &with_database(2)).submission;
    release.number_min = 8;
    test.apply_ok(step(attempt, RecoveryStep::Finish(Some(Box::new(release)))));

    assert_eq!(test.settle().number, 8);
    assert_eq!(test.images(), "db:1 web:2 worker:2");
    assert!(!test.cluster.fleet.is_stack_stopped("shop"));
    assert_ne!(test.cluster.fleet.release_fingerprint("shop"), fingerprint);
}
