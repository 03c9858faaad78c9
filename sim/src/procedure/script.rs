//! What runs have in common in which an operator follows a script: a [procedure](crate::procedure),
//! or the incidents of [sites](crate::sites).
//!
//! The script stops processes and cuts links itself. The steps of the scenario run beside it, as in
//! any other run, and add faults of disks and clocks.

use crate::cluster::operator::HOST;
use crate::cluster::{Cluster, setup};
use crate::env::world::SimWorld;
use crate::nemesis::{CommandRun, Faults, Schedule};
use crate::recovery::storage::MemoryStorage;
use crate::run::ending::RECOVERY_MAX;
use crate::run::plan::{Plan, PlannedStep};
use crate::run::report::Report;
use crate::run::set_limits;
use crate::trace::symptom::Symptoms;
use crate::trace::timeline::Timeline;
use crate::trace::{Level, Recorder, micros};
use base::error::Error;
use futures::future::{join_all, try_join_all};
use rand::Rng;
use scenarios::Failure;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use workloads::salt::Salted;

/// One run of a script. A clone is the same run.
#[derive(Clone)]
pub(crate) struct Script {
    pub(crate) world: SimWorld,
    /// The recorder of the first cluster.
    pub(crate) recorder: Recorder,
    /// The object storage of backups.
    pub(crate) storage: MemoryStorage,
    progress: Arc<Mutex<Progress>>,
}

pub(crate) struct Progress {
    pub(crate) rng: Salted,
    /// Measures, commands, labels and the numbers of the clients, so far.
    pub(crate) report: Report,
    /// The start of the script, and the answers to clients.
    pub(crate) timeline: Timeline,
}

impl Script {
    /// `name` selects the random streams.
    pub(crate) fn new(name: &str, plan: &Plan, world: SimWorld, recorder: Recorder) -> Self {
        let progress = Progress {
            rng: world.stream(name),
            report: Report::of(plan),
            timeline: Timeline::default(),
        };
        Script {
            storage: MemoryStorage::new(world.stream(&format!("{name}.storage"))),
            progress: Arc::new(Mutex::new(progress)),
            world,
            recorder,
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

    /// Records the answer to a client's write that was `sent` at that time.
    pub(crate) fn record_write<T>(&self, sent: Duration, result: &Result<T, Error>) {
        let now_us = micros(self.now());
        let Progress {
            report, timeline, ..
        } = &mut *self.progress();
        report.operations += 1;
        let Err(error) = result else {
            report.acknowledged += 1;
            return timeline.acknowledged_us.push(now_us);
        };
        let code = format!("{:?}", error.code);
        *report.errors.entry(code).or_default() += 1;
        if error.outcome_unknown {
            timeline.unknown_us.push(micros(sent));
        } else {
            timeline.refused_us.push(now_us);
        }
    }

    /// Records `seaworthy <line>`, which ends now.
    pub(crate) fn record_command(&self, line: &str, began: Duration, exit: u8, output: &str) {
        for printed in output.lines() {
            self.recorder
                .log(HOST, Level::Detail, format!("  {printed}"));
        }
        let mut progress = self.progress();
        let at_ms = (micros(began) - progress.timeline.start_us) / 1_000;
        progress.report.commands.push(CommandRun {
            at_ms,
            line: line.to_owned(),
            exit,
            took_ms: (self.now() - began).as_secs_f64() * 1e3,
            output: output.to_owned(),
        });
    }

    pub(crate) fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("no panic under this lock")
    }

    /// Compares the measures with their bounds, and returns what the run has collected until `end`.
    pub(crate) fn report(&self, clusters: &[Cluster], end: Duration) -> Report {
        let progress = self.progress();
        let mut report = progress.report.clone();
        for expectation in &clusters[0].plan.scenario.expect {
            let profile = expectation.profile.as_ref();
            let applies = profile.is_none_or(|profile| *profile == report.profile);
            let value = report.measures.get(&expectation.key()).filter(|_| applies);
            if let Some(broken) = value.and_then(|value| expectation.violation(*value)) {
                self.recorder.fail(broken);
            }
        }
        report.commands.sort_by_key(|command| command.at_ms);
        let mut timeline = Timeline {
            calm_us: micros(end),
            end_us: micros(end),
            ..progress.timeline.clone()
        };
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
