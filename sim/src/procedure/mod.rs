//! A run in which an operator follows a procedure with the production command line: a restore, a
//! forced recovery, a rolling restart, an upgrade or an automatic repair.
//!
//! Reading order: [`simulate`], here; `operator`, the commands; `load` and
//! `holder`, the clients; the procedures in `restore`, `recover`, `restart` and `repair`;
//! `new_cluster`, the steps after a restore; `files`, copies of data directories; `checks`; `bugs`,
//! planted ones.
//!
//! A restored cluster runs on the machines of the old one, and has the same Raft checker.

pub(crate) mod bugs;
mod checks;
mod files;
mod holder;
pub(crate) mod load;
mod new_cluster;
mod operator;
mod recover;
mod repair;
mod restart;
mod restore;
pub mod script;

use crate::cluster::Cluster;
use crate::env::task::spawn;
use crate::env::world::SimWorld;
use crate::procedure::load::{Load, Mix};
use crate::procedure::script::Script;
use crate::run::ending::RECOVERY_MAX;
use crate::run::plan::Plan;
use crate::run::report::Report;
use crate::trace::Recorder;
use manager_api::Handle;
use rand::RngExt;
use scenarios::{Crash, Failure, Procedure, failure};
use simdisk::CrashMode;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use workloads::keys::Kind;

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
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// One run. A clone is the same run.
#[derive(Clone)]
struct Run {
    script: Script,
    bug: Option<bugs::ProcedureBug>,
    state: Arc<Mutex<RunState>>,
}

impl std::ops::Deref for Run {
    type Target = Script;

    fn deref(&self) -> &Script {
        &self.script
    }
}

#[derive(Default)]
struct RunState {
    claims: Vec<holder::Claim>,
    /// The services and secrets that a new cluster must have.
    objects: BTreeSet<String>,
    /// Whether a command has begun to create a cluster.
    has_new_cluster: bool,
    /// Only for planted bugs: the files of each manager at an earlier time.
    copies: BTreeMap<String, Vec<files::File>>,
}

pub(crate) async fn simulate(plan: &Plan, world: SimWorld, recorder: Recorder) -> Report {
    let choices = &plan.scenario.procedure;
    let mut rng = world.stream("procedure.kind");
    let procedure = choices[rng.random_range(0..choices.len())];
    let mut plan = Plan {
        streams: matches!(
            procedure,
            Procedure::RestoreTopics | Procedure::RecoverTopics | Procedure::RepairTopics
        ),
        etcd: false,
        two_versions: false,
        ..plan.clone()
    };
    if matches!(procedure, Procedure::Upgrade) {
        plan.knobs.feature_level_initial = base::feature_level::MIN;
    }
    let tables = plan.scenario.service.clone().into_iter();
    let specs = tables.filter_map(|table| table.try_into::<service::Spec>().ok());
    let mut mounts = specs.flat_map(|spec| spec.volumes);
    plan.generated.replicated_volumes = mounts.any(|mount| mount.replicated);
    let run = Run {
        script: Script::new("procedure", Cluster::start(&plan, "n", world, recorder)),
        bug: bugs::ProcedureBug::of(&plan),
        state: Arc::default(),
    };
    let clusters = std::slice::from_ref(&run.cluster);
    run.follow(clusters, run.carry_out(procedure)).await;
    run.finish(clusters).await
}

impl Run {
    async fn carry_out(&self, procedure: Procedure) -> Result<(), Failure> {
        crate::workers::start(&self.cluster, &self.cluster.plan).await;
        self.progress().start = self.now();
        let load = self.start_load("c", &self.cluster.manager_names());
        if !matches!(
            procedure,
            Procedure::LostLogs
                | Procedure::Repair
                | Procedure::RepairTopics
                | Procedure::Restart
                | Procedure::Upgrade
        ) {
            spawn(holder::claim_repeatedly(self.clone()));
        }
        self.pause(500..1_500).await;
        match procedure {
            Procedure::Restore => restore::after_total_loss(self, &load).await,
            Procedure::RestoreDamaged => restore::from_older_backup(self, &load).await,
            Procedure::RestoreTopics => restore::with_topics(self, &load).await,
            Procedure::RestoreArchive => restore::with_archive(self, &load).await,
            Procedure::RestoreBesideOld => restore::beside_old_cluster(self, &load).await,
            Procedure::RestoreWorkers { adopt_after_s } => {
                let delay = crate::run::plan::seconds(&adopt_after_s, self.progress().rng.random());
                restore::with_workers(self, &load, delay).await
            }
            Procedure::LostLogs => restore::without_logs(self, &load).await,
            Procedure::Recover => recover::from_disks(self, &load).await,
            Procedure::RecoverTopics => recover::with_topics(self, &load).await,
            Procedure::RepairTopics => repair::with_topics(self, &load).await,
            Procedure::RecoverDamaged => recover::from_damaged_disks(self, &load).await,
            Procedure::Repair => repair::repair(self, &load).await,
            Procedure::Restart => restart::restart(self, &load).await,
            Procedure::Upgrade => restart::upgrade(self, &load).await,
        }
    }

    /// Starts the clients `<name>1`, `<name>2`, ... They use only `managers`.
    fn start_load(&self, name: &str, managers: &[String]) -> Load {
        let mix = Mix {
            clients: self.cluster.plan.clients,
            kinds: &[(Kind::Insert, 1)],
            timeout: Duration::from_secs(2),
        };
        let load = Load::new(self, name, &mix, &self.cluster, managers);
        load.start();
        load
    }

    async fn wait_for<T>(&self, what: &str, find: impl Fn() -> Option<T>) -> Result<T, Failure> {
        self.poll(POLL_INTERVAL, find).await.ok_or_else(|| {
            let nodes = crate::oracle::checks::describe_disagreement(&self.cluster);
            failure!("waited {RECOVERY_MAX:?} for {what}: {nodes}")
        })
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

    fn state(&self) -> MutexGuard<'_, RunState> {
        self.state.lock().expect("no panic under this lock")
    }
}
