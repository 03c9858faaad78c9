//! Records what an operator sees while a fault lasts, for the pages of the handbook.

use crate::cluster::Cluster;
use crate::cluster::operator;
use crate::env::task::spawn;
use crate::oracle::health;
use crate::run::plan::PlannedStep;
use api_types::conditions::{ConditionKind, HealthCondition};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use workloads::keys::history::HistoryRecorder;

/// A page shows one of the runs up to this seed. Only these record their events and symptoms.
pub const SHOWN_SEED_MAX: u64 = 100;
/// When the operator looks, milliseconds after the fault began.
const LOOKS_MS: [u64; 7] = [400, 1_500, 3_000, 8_000, 32_000, 45_000, 400_000];
/// A scenario's name for the condition `no_leader` of some managers, while the others have one.
const NO_LEADER_IN_MINORITY: &str = "no_leader_in_minority";

/// One look at the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Symptom {
    /// The text of the step.
    pub fault: String,
    /// When the fault began, since the start of the run.
    pub began: Duration,
    /// When the operator looked, since the fault began.
    pub after: Duration,
    /// Exit code and output of `cluster health`.
    pub exit: u8,
    pub output: String,
    /// The alerts of the conditions that health had.
    pub alerts: BTreeSet<String>,
    /// The most frequent error of the key-value clients since the fault began.
    pub error: Option<String>,
}

/// The symptoms of one run. Clones share them.
#[derive(Clone)]
pub struct Symptoms {
    keys: HistoryRecorder,
    found: Arc<Mutex<Vec<Symptom>>>,
}

impl Symptoms {
    pub fn new(keys: HistoryRecorder) -> Self {
        let found = Arc::default();
        Symptoms { keys, found }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Symptom>> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The last look at the first fault that showed the scenario's condition.
    pub fn clearest(&self) -> Option<Symptom> {
        let rank = |symptom: &&Symptom| (std::cmp::Reverse(symptom.began), symptom.after);
        self.lock().iter().max_by_key(rank).cloned()
    }

    /// Runs `fault`, which carries out `planned`, and looks at the cluster until it ends.
    pub async fn during(
        &self,
        cluster: &Cluster,
        planned: &PlannedStep,
        fault: impl Future<Output = ()>,
    ) {
        let (plan, step) = (&cluster.plan, &planned.step);
        if !(plan.scenario.condition.is_some()
            && plan.seed <= SHOWN_SEED_MAX
            && step.action.is_fault())
        {
            return fault.await;
        }
        let is_over = Arc::new(AtomicBool::new(false));
        let looks = self
            .clone()
            .look(cluster.clone(), step.text.clone(), Arc::clone(&is_over));
        drop(spawn(looks));
        fault.await;
        is_over.store(true, Ordering::Relaxed);
    }

    async fn look(self, cluster: Cluster, fault: String, is_over: Arc<AtomicBool>) {
        let began = cluster.recorder.now();
        let errors_before = self.keys.read(|history| history.errors.clone());
        for at in LOOKS_MS.map(Duration::from_millis) {
            madsim::time::sleep((began + at).saturating_sub(cluster.recorder.now())).await;
            if is_over.load(Ordering::Relaxed) {
                return;
            }
            let after = cluster.recorder.now() - began;
            let command = operator::run(&cluster, "cluster health");
            let ((exit, output), answer) = futures::join!(command, health::ask(&cluster));
            let conditions = answer.map(|answer| answer.conditions).unwrap_or_default();
            let wanted = cluster
                .plan
                .scenario
                .condition
                .as_deref()
                .unwrap_or_default();
            if !shows(wanted, &conditions, &output) {
                continue;
            }
            let error = self.keys.read(|history| {
                let before = |code| errors_before.get(code).copied().unwrap_or(0);
                let errors = history.errors.iter();
                let (count, code) = errors.map(|(code, all)| (all - before(code), code)).max()?;
                history
                    .first_errors
                    .get(code)
                    .filter(|_| count > 1)
                    .cloned()
            });
            let symptom = Symptom {
                fault: fault.clone(),
                began,
                after,
                exit,
                output,
                alerts: conditions
                    .into_iter()
                    .map(|condition| condition.alert)
                    .collect(),
                error,
            };
            self.lock().push(symptom);
        }
    }
}

/// Whether both the API and the command, which may have seen another moment, show a condition.
fn shows(wanted: &str, conditions: &[HealthCondition], output: &str) -> bool {
    let headline = output.lines().next_back().unwrap_or_default();
    // Also if no manager responds.
    if wanted == ConditionKind::NoLeader.info().name {
        return headline.starts_with("no leader");
    }
    if wanted == NO_LEADER_IN_MINORITY {
        return output.contains(": no leader") && !headline.starts_with("no leader");
    }
    // Messages have times and counts.
    let words = |text: &str| text.replace(|letter: char| letter.is_ascii_digit(), "");
    conditions.iter().any(|condition| {
        let message = match condition.kind {
            // The command reports its own connection error.
            ConditionKind::ManagerUnreachable => "is unreachable",
            _ => &condition.message,
        };
        condition.kind.info().name == wanted && words(output).contains(&words(message))
    })
}
