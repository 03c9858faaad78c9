//! The retention policy of a run, and a pruner on another machine for a storage in which nobody
//! else may delete.

use super::backups::Operator;
use super::run_until;
use crate::cluster::shell::{KEY_FILE, STORAGE, Shell};
use madsim::time::sleep;
use rand::RngExt;
use scenarios::Failure;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Keeps the `last` backups, and all for `age_ms`. A run is too short for hourly and daily ones.
#[derive(Clone, Copy)]
pub(super) struct Policy {
    pub(super) last: usize,
    pub(super) age_ms: u64,
}

/// The flags of the policy.
impl fmt::Display for Policy {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "--keep-last {} --keep-daily {}ms",
            self.last, self.age_ms
        )
    }
}

/// Prunes beside all other commands, and is sometimes interrupted.
pub(super) async fn run_pruner(operator: Rc<Operator>, done: Arc<AtomicBool>) {
    let mut rng = operator.source.world.stream("backups.pruner");
    let pause_ms_max = if operator.source.plan.machines {
        8_000
    } else {
        1_500
    };
    while operator.storage.is_append_only() && !done.load(Ordering::Relaxed) {
        let mut pause_ms = rng.random_range(0..pause_ms_max);
        while pause_ms > 0 && !done.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(pause_ms.min(200))).await;
            pause_ms = pause_ms.saturating_sub(200);
        }

        let limit_ms = if rng.random_bool(0.2) {
            rng.random_range(0..200)
        } else {
            60_000
        };
        prune(&operator, Duration::from_millis(limit_ms)).await.ok();
    }
}

/// Runs `backup prune` with the recovery key, for at most `limit`.
pub(super) async fn prune(operator: &Operator, limit: Duration) -> Result<(), Failure> {
    let (source, policy) = (&operator.source, operator.policy.get());
    let shell = Shell::new(&[source], operator.storage.open_for_pruner())
        .with_file(KEY_FILE, operator.recovery_keys().join("\n"));
    let line = format!("backup prune {STORAGE} {policy} --recovery-key-file {KEY_FILE}");

    let printed = run_until(source, &shell, &line, sleep(limit)).await?;
    if !printed.text.contains("removed 0 of") {
        source
            .recorder
            .sometimes("a separate pruner removed a backup");
    }
    Ok(())
}
