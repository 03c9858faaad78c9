//! What runs have in common in which an operator follows a script: a [procedure](crate::procedure),
//! or the incidents of [sites](crate::sites).
//!
//! The script stops processes and cuts links itself. The steps of the scenario run beside it, as in
//! any other run, and add faults of disks and clocks.

use super::bugs;
use crate::cluster::operator::HOST;
use crate::cluster::shell::{Printed, Shell};
use crate::cluster::{Cluster, locked, setup};
use crate::env::world::SimWorld;
use crate::nemesis::{CommandRun, Faults, Schedule};
use crate::recovery::storage::MemoryStorage;
use crate::run::ending::RECOVERY_MAX;
use crate::run::plan::PlannedStep;
use crate::run::report::Report;
use crate::run::{count_clients, finish_report, set_limits, with_clients};
use crate::trace::symptom::Symptoms;
use crate::trace::timeline::Timeline;
use crate::trace::{Level, Recorder, micros};
use futures::future::{join_all, try_join_all};
use rand::RngExt;
use scenarios::Failure;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use workloads::keys::history::HistoryRecorder;
use workloads::salt::Salted;

/// One run of a script. A clone is the same run.
#[derive(Clone)]
pub(crate) struct Script {
    /// The first cluster. Any others are its copies.
    pub(crate) cluster: Cluster,
    pub(crate) world: SimWorld,
    /// The recorder of the first cluster.
    pub(crate) recorder: Recorder,
    /// The object storage of backups.
    pub(crate) storage: MemoryStorage,
    progress: Arc<Mutex<Progress>>,
}

pub(crate) struct Progress {
    pub(crate) rng: Salted,
    /// Measures, commands and labels, so far.
    pub(crate) report: Report,
    /// When the script began.
    pub(crate) start: Duration,
    /// One for each [`Load`](super::load::Load).
    pub(super) histories: Vec<HistoryRecorder>,
    /// The files that the operator's commands can read, by name.
    files: BTreeMap<&'static str, Vec<u8>>,
}

impl Script {
    /// `name` selects the random streams.
    pub(crate) fn new(name: &str, cluster: Cluster) -> Self {
        let world = cluster.world.clone();
        let progress = Progress {
            rng: world.stream(name),
            report: Report::of(&cluster.plan),
            start: Duration::ZERO,
            histories: Vec::new(),
            files: BTreeMap::new(),
        };
        Script {
            storage: MemoryStorage::new(world.stream(&format!("{name}.storage"))),
            progress: Arc::new(Mutex::new(progress)),
            world,
            recorder: cluster.recorder.clone(),
            cluster,
        }
    }

    /// Waits until `clusters` have leaders, and follows `script` under the faults of the plan.
    pub(crate) async fn follow(
        &self,
        clusters: &[Cluster],
        script: impl Future<Output = Result<(), Failure>>,
    ) {
        if let Err(failure) = try_join_all(clusters.iter().map(setup::form)).await {
            return self.recorder.fail(failure);
        }
        join_all(clusters.iter().map(set_limits)).await;
        let faults = async {
            let each = (0..clusters.len()).map(|at| inject_faults(clusters, at));
            join_all(each).await;
            std::future::pending().await
        };
        let result = tokio::select! {
            biased; // The faults never end the run.
            result = script => result,
            result = faults => result,
        };
        if let Err(failure) = result {
            self.recorder.fail(failure);
        }
    }

    /// Ends all clusters, and returns the report of the run.
    pub(crate) async fn finish(&self, clusters: &[Cluster]) -> Report {
        let mut report = self.report(clusters);
        self.cluster.stop_all().await;
        finish_report(&mut report, &self.recorder);
        report
    }

    /// Runs `seaworthy <line>`, with a context for each cluster.
    pub(crate) async fn command(&self, line: &str) -> Printed {
        self.command_until(HOST, line, std::future::pending()).await
    }

    /// Runs a command on `host`, and terminates it when `stop` is ready.
    pub(crate) async fn command_until(
        &self,
        host: &str,
        line: &str,
        stop: impl Future<Output = ()>,
    ) -> Printed {
        let plan = &self.cluster.plan;
        let mut shell = self.shell();
        shell.host = host.to_owned();

        let began = self.now();
        self.recorder
            .log(host, Level::Story, format!("seaworthy {line}"));
        let mut printed = shell
            .run_until(&bugs::change_arguments(plan, line), stop)
            .await;
        bugs::change_result(plan, &mut printed);

        self.record_command(line, began, &printed);
        printed
    }

    /// Gives the operator a file for later commands.
    pub(crate) fn save_file(&self, name: &'static str, content: impl Into<Vec<u8>>) {
        self.progress().files.insert(name, content.into());
    }

    /// Each command needs a new shell, because credentials and configurations change.
    fn shell(&self) -> Shell {
        let copies = locked(&self.cluster.copies).clone();
        let clusters = Vec::from_iter([&self.cluster].into_iter().chain(&copies));
        let mut shell = Shell::new(&clusters, self.storage.open()).with_configs(&self.cluster);
        for (name, content) in &self.progress().files {
            shell = shell.with_file(name, content.clone());
        }

        let plan = Arc::clone(&self.cluster.plan);
        shell.intercept = Arc::new(move |command| bugs::change_command(&plan, command));
        shell
    }

    /// Names the next step in the story of the run.
    pub(crate) fn step(&self, text: &str) {
        let at = micros(self.now());
        let labels = &mut self.progress().report.labels;
        labels.insert(text.to_owned(), (at, at));
        self.recorder
            .log("storm", Level::Story, format!("— {text}"));
    }

    /// Calls `find` at each `interval` until it finds something, for at most [`RECOVERY_MAX`].
    pub(crate) async fn poll<T>(
        &self,
        interval: Duration,
        find: impl Fn() -> Option<T>,
    ) -> Option<T> {
        let end = self.now() + RECOVERY_MAX;
        while self.now() < end {
            if let Some(found) = find() {
                return Some(found);
            }
            madsim::time::sleep(interval).await;
        }
        None
    }

    pub(crate) fn now(&self) -> Duration {
        self.recorder.now()
    }

    /// The wall clock of the operator, which has no faults.
    pub(crate) fn wall_ms(&self) -> u64 {
        rt::Clock::new(self.world.clocks.of(HOST)).wall_ms()
    }

    pub(crate) fn draw(&self, range: Range<u64>) -> u64 {
        self.progress().rng.random_range(range)
    }

    pub(crate) fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.progress().rng.random_range(0..choices.len())].clone()
    }

    pub(crate) async fn pause(&self, ms: Range<u64>) {
        madsim::time::sleep(Duration::from_millis(self.draw(ms))).await;
    }

    /// Keeps the worst value of a measure.
    pub(crate) fn measure(&self, name: &str, value: Duration) {
        let known = [&crate::procedure::MEASURES[..], &crate::sites::MEASURES].concat();
        assert!(known.contains(&name), "unknown measure '{name}'");
        let measures = &mut self.progress().report.measures;
        let worst = measures.entry(name.to_owned()).or_default();
        *worst = worst.max(value.as_secs_f64() * 1e3);
    }

    /// Records `seaworthy <line>`, which ends now.
    fn record_command(&self, line: &str, began: Duration, printed: &Printed) {
        for output in printed.text.lines() {
            self.recorder
                .log(HOST, Level::Detail, format!("  {output}"));
        }
        let mut progress = self.progress();
        let at_ms = micros(began - progress.start) / 1_000;
        progress.report.commands.push(CommandRun {
            at_ms,
            line: line.to_owned(),
            exit: printed.exit,
            took_ms: (self.now() - began).as_secs_f64() * 1e3,
            output: printed.text.clone(),
        });
    }

    pub(crate) fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("no panic under this lock")
    }

    /// Compares the measures with their bounds, and returns what the run has collected.
    fn report(&self, clusters: &[Cluster]) -> Report {
        let end = self.now();
        let progress = self.progress();
        let mut report = progress.report.clone();
        for expectation in &self.cluster.plan.scenario.expect {
            let profile = expectation.profile.as_ref();
            let applies = profile.is_none_or(|profile| *profile == report.profile);
            let value = report.measures.get(&expectation.key()).filter(|_| applies);
            if let Some(broken) = value.and_then(|value| expectation.violation(*value)) {
                self.recorder.fail(broken);
            }
        }
        report.commands.sort_by_key(|command| command.at_ms);
        let mut timeline = Timeline {
            start_us: micros(progress.start),
            calm_us: micros(end),
            end_us: micros(end),
            ..Timeline::default()
        };
        for history in &progress.histories {
            count_clients(&mut report, &history.lock());
            timeline = with_clients(timeline, &history.lock());
        }
        timeline.acknowledged_us.sort_unstable();

        for cluster in clusters {
            let recorded = cluster.recorder.read(|recorded| recorded.timeline.cloned());
            // There is none unless lines are recorded.
            let Some(recorded) = recorded else {
                return report;
            };
            timeline.state_changes.extend(recorded.state_changes);
            timeline.fault_intervals.extend(recorded.fault_intervals);
        }
        timeline.state_changes.sort_by_key(|change| change.at_us);
        report.timeline = Some(timeline);
        report
    }
}

/// Carries out the steps that fall to the cluster with the index `at`. The last share of a step,
/// which no fault of a disk or a clock uses, chooses its cluster.
async fn inject_faults(clusters: &[Cluster], at: usize) {
    let (cluster, indices) = (&clusters[at], Vec::from_iter(0..clusters.len()));
    let is_own = |step: &&PlannedStep| *step.pick(&indices, 3) == at;
    let steps = Vec::from_iter(cluster.plan.steps.iter().filter(is_own).cloned());
    let start = cluster.recorder.now();
    let symptoms = Symptoms::new(cluster.recorder.read(|recorded| recorded.clients.clone()));
    let faults = Faults::new(cluster.clone(), start, None, symptoms);
    Schedule::run(&faults, &steps, Duration::ZERO).await;
}
