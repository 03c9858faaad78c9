//! Managers of two versions in one run.
//!
//! In a share of all runs, the cluster begins at the lowest feature level, and each start of a
//! manager draws whether it runs the old version, which reads only that level, or the new one.
//! Meanwhile an operator tries to raise the level. That must fail as long as a manager runs the old
//! version. Workers always run the new one.

use crate::cluster::Cluster;
use crate::run::plan::{Plan, root_seed};
use crate::trace::Level;
use base::error::Code;
use base::feature_level::{MAX, MIN};
use manager_api::Status;
use rand::RngExt;
use rt::Rngs;
use scenarios::{Crash, failure};
use simdisk::CrashMode;
use state::command::{Command, Done, Op, RaiseLevel};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use workloads::salt::Salted;

/// Share of managers that run the new version at first.
const NEW_AT_FIRST: f64 = 0.5;

/// Share of starts at which a manager gets the new version.
const UPGRADED: f64 = 0.6;

/// Share of starts at which a manager goes back to its old version.
const DOWNGRADED: f64 = 0.2;

/// The versions of the managers in a run.
#[derive(Clone)]
pub struct Levels(Arc<Mutex<Versions>>);

struct Versions {
    /// Draws versions. Without it, managers read levels up to `initial`, until
    /// [`Levels::install`] changes that.
    rng: Option<Salted>,
    initial: u32,
    /// Highest level that each manager reads.
    level_max: BTreeMap<String, u32>,
    /// Whether a manager has gone back to its old version. A leader may have missed that.
    went_back: bool,
    /// Whether an operator upgrades the last managers: none goes back any more.
    is_final: bool,
    /// Requests to raise the level that may still take effect. Meanwhile no manager goes back.
    open_raises: u32,
}

impl Levels {
    /// Draws versions if `plan` says so.
    pub fn new(plan: &Plan) -> Self {
        let rngs = Rngs::from_seed(root_seed(plan.seed));
        let rng = plan.two_versions.then(|| Salted::new(&rngs, "levels"));
        let initial = if plan.two_versions {
            MIN
        } else {
            plan.knobs.feature_level_initial
        };

        Levels(Arc::new(Mutex::new(Versions {
            rng,
            initial,
            level_max: BTreeMap::new(),
            went_back: false,
            is_final: false,
            open_raises: 0,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, Versions> {
        self.0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Draws the highest level that `name` reads after its next start.
    pub fn at_start(&self, name: &str) -> u32 {
        let mut versions = self.lock();
        let Versions {
            rng,
            initial,
            level_max,
            went_back,
            is_final,
            open_raises,
        } = &mut *versions;
        let before = level_max.get(name).copied();
        let Some(rng) = rng else {
            return before.unwrap_or(*initial);
        };
        let is_new = match before {
            _ if *is_final => true,
            None => rng.random_bool(NEW_AT_FIRST),
            Some(MAX) => !rng.random_bool(DOWNGRADED) || *open_raises > 0,
            Some(_) => rng.random_bool(UPGRADED),
        };
        *went_back |= before == Some(MAX) && !is_new;
        let drawn = if is_new { MAX } else { MIN };
        level_max.insert(name.to_owned(), drawn);
        drawn
    }

    /// Sets the highest level that `name` reads after its next start, in a run that draws none.
    pub(crate) fn install(&self, name: &str, level: u32) {
        self.lock().level_max.insert(name.to_owned(), level);
    }

    /// The level at which the cluster begins, also if all its founding members are new.
    pub(crate) fn initial(&self) -> u32 {
        self.lock().initial
    }

    /// The manager that runs the old version, if any of `names` does.
    fn oldest(&self, names: &[String]) -> Option<String> {
        let versions = self.lock();
        let is_old = |name: &&String| versions.level_max.get(*name) != Some(&MAX);
        names.iter().find(is_old).cloned()
    }
}

/// Tries to raise the level again and again, until it is raised or `done`.
pub(crate) async fn raise_repeatedly(cluster: Cluster, done: Arc<AtomicBool>) {
    let mut rng = cluster.world.stream("levels.operator");
    while !done.load(Ordering::Relaxed) {
        madsim::time::sleep(Duration::from_millis(rng.random_range(200..3_000))).await;
        let names = cluster.member_names();
        let is_old = cluster.levels.oldest(&names).is_some();
        {
            let mut versions = cluster.levels.lock();
            if is_old && versions.went_back {
                continue;
            }
            // Whatever the outcome is: a manager that goes back now might not read its data.
            versions.is_final |= !is_old;
        }
        let name = &names[rng.random_range(0..names.len())];
        let Some(handle) = cluster.handle(name) else {
            continue;
        };
        let raise = RaiseLevel {
            level: MAX,
            ..RaiseLevel::default()
        };
        let command = Command {
            op: Some(Op::RaiseLevel(raise)),
            ..Command::default()
        };
        cluster.levels.lock().open_raises += 1;
        let result = handle.propose(command, None).await;
        if result.as_ref().is_err_and(|error| !error.outcome_unknown) {
            cluster.levels.lock().open_raises -= 1;
        }
        match result {
            Ok(outcome) if matches!(outcome.done, Some(Done::Level(_))) => {
                check_members(&cluster, &handle.status());
                return upgrade_the_rest(&cluster).await;
            }
            Err(error) if is_old && error.code == Code::Conflict => {
                let probe = "an old manager kept the feature level";
                cluster.recorder.sometimes(probe);
            }
            _ => {}
        }
    }
}

/// Gives all managers the new version, and raises the level. The plan must have two versions.
pub(crate) async fn upgrade(cluster: &Cluster) {
    upgrade_the_rest(cluster).await;
    raise_repeatedly(cluster.clone(), Arc::default()).await;
}

/// Checks that all members read the level that was raised.
fn check_members(cluster: &Cluster, status: &Status) {
    let recorder = &cluster.recorder;
    recorder.log("operator", Level::Story, "raised the feature level");
    recorder.sometimes("the feature level was raised");
    let members = status
        .members
        .iter()
        .map(|member| member.member.name.clone());
    let old = cluster.levels.oldest(&members.collect::<Vec<_>>());
    if let Some(old) = old.filter(|_| !cluster.levels.lock().went_back) {
        recorder.fail(failure!(
            FeatureLevel,
            "level_too_early: the feature level was raised although {old} does not read it"
        ));
    }
}

/// Gives the new version to managers that are not members yet: they could not join any more.
async fn upgrade_the_rest(cluster: &Cluster) {
    cluster.levels.lock().is_final = true;
    let old = || {
        let mut names = cluster.running_managers();
        names.retain(|name| !cluster.joined.was_removed(name));
        cluster.levels.oldest(&names)
    };
    while let Some(name) = old() {
        cluster
            .end_process(&name, Crash::Kill, CrashMode::KeepAll)
            .await;
        cluster.start_process(&name);
        madsim::time::sleep(Duration::from_millis(100)).await;
    }
}
