//! Backups that the cluster creates by itself, beside manual ones and a failing storage. After the
//! faults, the storage must get new backups without any command, and lose the old ones.

use super::backups::Operator;
use super::pruning::{self, Policy};
use super::storage::{MemoryStorage, entries};
use super::{run, run_until};
use crate::cluster::shell::{STORAGE, Shell};
use crate::cluster::{Cluster, locked};
use crate::planted::MachineBug;
use crate::run::ending::eventually;
use crate::run::plan::Plan;
use madsim::time::sleep;
use rand::RngExt;
use scenarios::{Failure, failure};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const KEY_VARIABLE: &str = "AWS_SECRET_ACCESS_KEY";
const KEY: &str = "key-of-the-bucket";

/// The storage as managers reach it: only with its credentials. A clone is the same.
#[derive(Clone, Default)]
pub(crate) struct Bucket(Arc<Mutex<Option<MemoryStorage>>>);

impl Bucket {
    pub(crate) fn attach(&self, manager: &server::Running, plan: &Plan) {
        if MachineBug::ScheduleNotResumed.is_in(plan) && self.get().is_some() {
            return;
        }
        let bucket = self.clone();
        manager.run_backups(Arc::new(move |_, variables| {
            let has_key = variables.get(KEY_VARIABLE).is_some_and(|key| key == KEY);
            match bucket.get() {
                Some(storage) if has_key => Ok(storage.open()),
                _ => Err("403 Forbidden".to_owned()),
            }
        }));
    }

    pub(super) fn get(&self) -> Option<MemoryStorage> {
        locked(&self.0).clone()
    }

    pub(super) fn set(&self, storage: Option<MemoryStorage>) {
        *locked(&self.0) = storage;
    }
}

/// Sets a schedule for `storage`, with further `flags`.
pub(crate) async fn set(
    cluster: &Cluster,
    storage: &MemoryStorage,
    flags: &str,
) -> Result<(), Failure> {
    cluster.bucket.set(Some(storage.clone()));
    let shell = Shell::new(&[cluster], storage.open()).with_variable(KEY_VARIABLE, KEY);
    let line = format!("backup schedule set {STORAGE} {flags}");
    eventually(async || run(cluster, &shell, &line).await)
        .await
        .map(drop)
}

#[derive(Clone)]
pub(super) struct Schedule {
    operator: Rc<Operator>,
    interval_ms: u64,
}

impl Schedule {
    /// Sets a schedule in some runs.
    pub(super) async fn draw(operator: &Rc<Operator>) -> Result<Option<Self>, Failure> {
        let source = &operator.source;
        let mut rng = source.world.stream("backups.schedule");
        // Backups are expensive on whole machines, whose runs are also longer.
        let (share, interval_ms) = if source.plan.changes_machines() {
            (0.8, 5_000)
        } else if source.plan.machines {
            (0.4, 3_000)
        } else {
            (0.2, 1_000)
        };
        // A schedule cannot be set before the upgrade.
        if !rng.random_bool(share) || source.plan.two_versions {
            return Ok(None);
        }

        // With an age, the backups of a clock that was ahead would outlast the run.
        let policy = Policy {
            age_ms: 0,
            ..operator.policy.get()
        };
        operator.policy.set(policy);
        // The runs with `restores` have points, and a model of them.
        let flags = format!("--every {interval_ms}ms {policy} --without-points");
        set(source, &operator.storage, &flags).await?;
        Ok(Some(Schedule {
            operator: Rc::clone(operator),
            interval_ms,
        }))
    }

    pub(super) async fn disturb(self, done: Arc<AtomicBool>) {
        let (operator, storage) = (&self.operator, &self.operator.storage);
        let mut rng = operator.source.world.stream("backups");
        while !done.load(Ordering::Relaxed) {
            let pause = sleep(Duration::from_millis(rng.random_range(0..self.interval_ms)));
            match rng.random_range(0..4) {
                0 => {
                    operator
                        .create(&format!(" {}", operator.policy.get()), &mut rng)
                        .await;
                    pause.await;
                }
                1 => {
                    let line = "backup schedule run";
                    run_until(&operator.source, &operator.shell(), line, pause)
                        .await
                        .ok();
                }
                2 => {
                    storage.fail(rng.random_range(0.0..0.15));
                    pause.await;
                    storage.fail(0.0);
                }
                _ => pause.await,
            }
        }
        storage.set_latency(3);
    }

    /// Waits until all kept backups are newer than the faults. The ending restores the last one.
    pub(super) async fn finish(self) -> Result<(), Failure> {
        let (operator, keep) = (&self.operator, self.operator.policy.get().last);
        let (source, storage) = (&operator.source, &operator.storage);
        let state = eventually(async || super::claims::current_state(source).await).await?;
        let statuses = source.statuses().into_iter();
        let applied = statuses
            .map(|(_, status)| status.applied_index.0)
            .fold(state.index, u64::max);
        operator.complete_until.set(Some(source.recorder.now()));
        operator.is_cut_short.set(true);
        eventually(async || {
            if storage.is_append_only() && storage.backups().len() > keep {
                pruning::prune(operator, Duration::from_secs(60)).await?;
            }
            let backups = storage.backups();
            if backups.len() == keep && entries(&backups[0]).0 > applied {
                // The schedule leaves out topics that have not recovered yet.
                let newest = operator.manifest(&backups[keep - 1]).await?;
                if newest.topics.iter().all(|topics| topics.errors.is_empty()) {
                    return Ok(());
                }
                source
                    .recorder
                    .sometimes("a scheduled backup missed a topic");
            }
            Err(failure!(
                ScheduledBackups,
                "the schedule keeps {backups:?}, not {keep} complete ones after entry {applied}"
            ))
        })
        .await?;
        source
            .recorder
            .sometimes("scheduled backups continued after the faults");
        if storage.is_append_only() {
            eventually(async || self.check_does_not_prune().await).await?;
        }
        eventually(async || run(source, &operator.shell(), "backup schedule rm").await).await?;
        // The leader cancels its run within a second.
        sleep(Duration::from_millis(1_500)).await;
        storage.check_kept(keep)
    }

    /// Without the permission to delete, runs succeed, and the operator learns who has to prune.
    async fn check_does_not_prune(&self) -> Result<(), Failure> {
        let (source, shell) = (&self.operator.source, self.operator.shell());
        let text = run(source, &shell, "backup schedule show").await?.text;
        if text.contains("does not prune") && text.contains("last good") {
            return Ok(());
        }
        Err(failure!(
            ScheduledBackups,
            "the storage denies deletes, but: {text}"
        ))
    }
}
