//! A run in which an operator follows a procedure with the production command line: a restore, a
//! forced recovery, a rolling restart, an upgrade or an automatic repair.
//!
//! Reading order: [`simulate`], here; `operator`, the commands; `storage`, the backups; `load` and
//! `holder`, the clients; the procedures in `restore`, `recover`, `restart` and `repair`;
//! `new_cluster`, the steps after a restore; `files`, copies of data directories; `checks`; `bugs`,
//! planted ones.
//!
//! A restored cluster runs on the machines of the old one, and has the same Raft checker.

pub(crate) mod bugs;
mod checks;
mod files;
mod holder;
mod load;
mod new_cluster;
pub(crate) mod operator;
mod recover;
mod repair;
mod restart;
mod restore;
pub(crate) mod storage;

use crate::cluster::Cluster;
use crate::plan::Plan;
use crate::planted::PlantedBug;
use crate::report::Report;
use crate::run::{finish_report, set_limits, wait_for_leader};
use crate::timeline::Timeline;
use crate::trace::{Level, Recorder, micros};
use crate::world::SimWorld;
use handle::Handle;
use rand::Rng;
use rand_chacha::ChaCha8Rng;
use scenarios::{Crash, Failure, Procedure, failure};
use simdisk::CrashMode;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// Measures of these runs.
pub(crate) const MEASURES: [&str; 11] = [
    "backup_ms",
    "restore_ms",
    "restore_voters_ms",
    "restore_loss_ms",
    "adoption_ms",
    "old_cluster_pause_ms",
    "restart_ms",
    "restart_pause_ms",
    "read_only_ms",
    "repair_ms",
    "diagnosis_ms",
];
pub(crate) const OTHER_CLUSTER_REFUSED: &str = "a member of another cluster was refused";
/// Longest wait for something that must happen without faults.
const WAIT_MAX: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// One run. A clone is the same run.
#[derive(Clone)]
struct Run {
    cluster: Cluster,
    recorder: Recorder,
    storage: storage::MemoryStorage,
    bug: Option<bugs::ProcedureBug>,
    state: Arc<Mutex<RunState>>,
}

struct RunState {
    rng: ChaCha8Rng,
    /// Measures, commands, steps and the numbers of the clients, so far.
    report: Report,
    /// The start of the procedure, and the answers to clients.
    timeline: Timeline,
    recovery_key: String,
    claims: Vec<holder::Claim>,
    /// Whether a command has begun to create a cluster.
    has_new_cluster: bool,
    /// Only for planted bugs: the files of each manager at an earlier time.
    copies: BTreeMap<String, Vec<files::File>>,
}

pub(crate) async fn simulate(
    plan: &Plan,
    procedure: Procedure,
    world: SimWorld,
    recorder: Recorder,
) -> Report {
    let plan = Plan {
        groups: false,
        streams: procedure == Procedure::RestoreTopics,
        etcd: false,
        two_versions: false,
        ..plan.clone()
    };
    let bug = plan.planted_bug.and_then(PlantedBug::of_procedure);
    let report = Report {
        scenario: plan.scenario.name.clone(),
        seed: plan.seed,
        nodes: plan.nodes,
        profile: format!("{:?}", plan.profile).to_lowercase(),
        ..Report::default()
    };
    let run = Run {
        storage: storage::MemoryStorage::new(world.rngs().stream("procedure.storage")),
        bug,
        state: Arc::new(Mutex::new(RunState {
            rng: world.rngs().stream("procedure"),
            report,
            timeline: Timeline::default(),
            recovery_key: String::new(),
            claims: Vec::new(),
            has_new_cluster: false,
            copies: BTreeMap::new(),
        })),
        cluster: Cluster::start(&plan, "n", world, recorder.clone()),
        recorder,
    };
    if let Err(failure) = run.follow(procedure).await {
        run.recorder.fail(failure);
    }
    let mut report = run.report();
    run.cluster.stop_all().await;
    finish_report(&mut report, &run.recorder);
    report
}

impl Run {
    async fn follow(&self, procedure: Procedure) -> Result<(), Failure> {
        if !wait_for_leader(&self.cluster, &self.recorder).await {
            return Err("no leader at the start".into());
        }
        set_limits(&self.cluster).await;
        crate::workers::start(&self.cluster, &self.cluster.plan).await;
        operator::prepare()?;
        self.state().timeline.start_us = micros(self.now());
        let load = load::Load::start(self, "c", &self.cluster.manager_names());
        if !matches!(
            procedure,
            Procedure::LostLogs | Procedure::Repair | Procedure::Restart | Procedure::Upgrade
        ) {
            madsim::task::spawn(holder::claim_repeatedly(self.clone()));
        }
        self.pause(500..1_500).await;
        match procedure {
            Procedure::Restore => restore::after_total_loss(self, &load).await,
            Procedure::RestoreDamaged => restore::from_older_backup(self, &load).await,
            Procedure::RestoreTopics => restore::with_topics(self, &load).await,
            Procedure::RestoreArchive => restore::with_archive(self, &load).await,
            Procedure::RestoreBesideOld => restore::beside_old_cluster(self, &load).await,
            Procedure::RestoreWorkers { adopt_after_s } => {
                let delay = crate::plan::seconds(&adopt_after_s, self.state().rng.random());
                restore::with_workers(self, &load, delay).await
            }
            Procedure::LostLogs => restore::without_logs(self, &load).await,
            Procedure::Recover => recover::from_disks(self, &load).await,
            Procedure::RecoverDamaged => recover::from_damaged_disks(self, &load).await,
            Procedure::Repair => repair::repair(self, &load).await,
            Procedure::Restart => restart::restart(self, &load).await,
            Procedure::Upgrade => restart::upgrade(self, &load).await,
        }
    }

    /// Names the next step in the story of the run.
    fn step(&self, text: &str) {
        let at = micros(self.now());
        self.state().report.labels.insert(text.to_owned(), (at, at));
        let text = format!("— {text}");
        self.recorder.log("storm", Level::Story, text);
    }

    async fn wait_for<T>(&self, what: &str, find: impl Fn() -> Option<T>) -> Result<T, Failure> {
        let end = self.now() + WAIT_MAX;
        while self.now() < end {
            if let Some(found) = find() {
                return Ok(found);
            }
            madsim::time::sleep(POLL_INTERVAL).await;
        }
        let nodes = crate::checks::describe_disagreement(&self.cluster);
        Err(failure!("waited {WAIT_MAX:?} for {what}: {nodes}"))
    }

    async fn leader(&self) -> Result<(String, Handle), Failure> {
        let find = || {
            let name = self.cluster.leader()?;
            Some((name.clone(), self.cluster.handle(&name)?))
        };
        self.wait_for("a leader", find).await
    }

    /// All managers except `name`.
    fn others(&self, name: &str) -> Vec<String> {
        let mut names = self.cluster.manager_names();
        names.retain(|other| other != name);
        names
    }

    async fn end_process(&self, name: &str, how: Crash) {
        if !self.cluster.is_stopped(name) {
            let mode = CrashMode::LoseAll;
            self.cluster.end_process(name, how, mode).await;
        }
    }

    async fn power_off(&self, names: &[String]) {
        for name in names {
            self.end_process(name, Crash::PowerLoss).await;
        }
    }

    fn now(&self) -> Duration {
        self.recorder.now()
    }

    fn draw(&self, range: Range<u64>) -> u64 {
        self.state().rng.random_range(range)
    }

    fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.state().rng.random_range(0..choices.len())].clone()
    }

    async fn pause(&self, ms: Range<u64>) {
        madsim::time::sleep(Duration::from_millis(self.draw(ms))).await;
    }

    /// Keeps the worst value of a measure.
    fn measure(&self, name: &str, value: Duration) {
        assert!(MEASURES.contains(&name), "unknown measure '{name}'");
        let mut state = self.state();
        let worst = state.report.measures.entry(name.to_owned()).or_default();
        *worst = worst.max(value.as_secs_f64() * 1e3);
    }

    fn state(&self) -> MutexGuard<'_, RunState> {
        self.state.lock().expect("no panic under this lock")
    }

    /// Compares the measures with their bounds, and returns what the run has collected.
    fn report(&self) -> Report {
        let state = self.state();
        let mut report = state.report.clone();
        for expectation in &self.cluster.plan.scenario.expect {
            let profile = expectation.profile.as_ref();
            let applies = profile.is_none_or(|profile| *profile == report.profile);
            let value = report.measures.get(&expectation.key()).filter(|_| applies);
            if let Some(broken) = value.and_then(|value| expectation.violation(*value)) {
                self.recorder.fail(broken);
            }
        }
        report.commands.sort_by_key(|command| command.at_ms);
        let recorded = self.recorder.read(|recorded| recorded.timeline.cloned());
        report.timeline = recorded.map(|recorded| Timeline {
            calm_us: micros(self.now()),
            end_us: micros(self.now()),
            state_changes: recorded.state_changes,
            fault_intervals: recorded.fault_intervals,
            ..state.timeline.clone()
        });
        report
    }
}
