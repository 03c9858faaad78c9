//! One-off runs: they start at most once, and in time.

use super::{TestFleet, spec, with_volume};
use crate::{Command, PutCondition};
use scheduler::model::Task;
use scheduler::one_off::{KEPT_MS, PLACEMENT_MS_MAX};
use service::one_off::RunOptions;
use service::{Desired, State};

fn run(name: &str, command: &[&str]) -> Command {
    let options = RunOptions {
        command: Vec::from_iter(command.iter().map(|word| word.to_string())),
        ..RunOptions::default()
    };
    Command::ServiceRun {
        name: name.to_owned(),
        condition: PutCondition::None,
        options: Box::new(options),
    }
}

impl TestFleet {
    fn pass_time(&mut self, duration_ms: u64) {
        self.now_ms += duration_ms;
        self.converge();
    }

    fn tasks_of_runs(&self) -> Vec<Task> {
        let view = &self.cluster.fleet.view;
        let services = view.services.values();
        let runs = services.filter(|service| service.current.spec.one_off.is_some());
        runs.flat_map(|run| view.tasks.of_service(run.id).cloned())
            .collect()
    }

    fn only_run(&self) -> Task {
        let mut tasks = self.tasks_of_runs();
        assert_eq!(tasks.len(), 1, "{tasks:?}");
        tasks.remove(0)
    }
}

#[test]
fn a_failed_run_is_not_replaced_and_is_removed_later() {
    let mut test = TestFleet::with_workers(&["a"]);
    test.create(spec("web", 0));
    test.apply_ok(run("web", &["migrate"]));
    test.converge();

    let task = test.only_run().id;
    test.report(task.0, State::Running);
    test.report(task.0, State::Failed);
    test.pass_time(KEPT_MS / 2);
    assert_eq!(test.only_run().id, task);

    test.pass_time(KEPT_MS);
    assert_eq!(test.cluster.fleet.view.services.len(), 1);
}

#[test]
fn a_run_that_found_no_worker_does_not_start_later() {
    let mut test = TestFleet::new();
    test.create(spec("web", 0));
    test.apply_ok(run("web", &["migrate"]));
    test.pass_time(PLACEMENT_MS_MAX + 1);

    test.register("a").unwrap();
    test.converge();
    let task = test.only_run();
    assert_eq!(task.worker, None);
    assert_ne!(task.desired, Desired::Run);
}

#[test]
fn a_run_joins_the_writer_of_its_volume_but_not_with_the_same_command() {
    let mut test = TestFleet::with_workers(&["a", "b"]);
    test.create(with_volume(spec("db", 1), "data"));
    test.converge();
    test.report(1, State::Running);

    let mut with_backup = with_volume(spec("other", 1), "shared");
    with_backup.volumes[0].shared = true;
    test.create(with_backup);
    test.converge();

    test.refused(run("other", &[]), "must not run twice at once");
    test.refused(run("db", &[]), "must not run twice at once");
    test.apply_ok(run("db", &["dump"]));
    test.converge();
    assert_eq!(test.only_run().worker, test.task(1).worker);
    assert_eq!(test.task(1).desired, Desired::Run);
}

#[test]
fn a_schedule_waits_for_the_same_job_that_was_started_by_hand() {
    let mut test = TestFleet::with_workers(&["a"]);
    let mut job = spec("report", 1);
    job.schedule = Some("* * * * *".to_owned());
    job.restart.condition = service::spec::RestartCondition::Never;
    let job = test.create(job);
    let scheduled = |test: &TestFleet| test.cluster.fleet.view.tasks.of_service(job).count();

    test.apply_ok(run("report", &[]));
    test.converge();
    let task = test.only_run().id;
    test.report(task.0, State::Running);
    test.pass_time(120_000);
    assert_eq!(scheduled(&test), 0);

    test.report(task.0, State::Complete);
    test.converge();
    assert_eq!(scheduled(&test), 1);
}
