//! An operator who takes backups under faults, and restores the newest one on another machine.

use super::storage::MemoryStorage;
use super::{Copy, compare_objects, manager, run, run_until, separate, start_cluster};
use crate::cluster::Cluster;
use crate::cluster::shell::{KEY_FILE, STORAGE, Shell};
use crate::oracle::checks::converge;
use crate::run::ending::{Attempt, Ending, Workload, eventually};
use crate::run::report::Report;
use base::types::{Index, NodeId};
use futures::future::LocalBoxFuture;
use madsim::task::JoinHandle;
use madsim::time::sleep;
use rand::Rng;
use rand::seq::IndexedRandom;
use scenarios::{Crash, Failure, failure};
use simdisk::CrashMode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub(crate) struct Backups {
    source: Cluster,
    storage: MemoryStorage,
    recovery_key: String,
    operator: JoinHandle<Option<Duration>>,
    /// When the last command began that has succeeded.
    complete_until: Option<Duration>,
}

impl Backups {
    pub(crate) async fn start(source: &Cluster, done: &Arc<AtomicBool>) -> Result<Self, Failure> {
        let storage = MemoryStorage::new(source.world.stream("backups.storage"));
        let shell = Shell::new(&[source], storage.open());
        let key = run(source, &shell, "backup key").await?;
        let operator = back_up_repeatedly(source.clone(), storage.clone(), Arc::clone(done));
        Ok(Backups {
            source: source.clone(),
            recovery_key: key.text.lines().take(1).collect(),
            operator: madsim::task::spawn(operator),
            complete_until: None,
            storage,
        })
    }

    async fn restore(&self) -> Result<Copy, Failure> {
        let source = &self.source;
        let shell = Shell::new(&[source], self.storage.open());
        // Otherwise the last backup is of the idle cluster, and builds on those under faults.
        let under_load = self
            .complete_until
            .filter(|_| source.world.stream("backups.last").random_bool(0.6));
        let (complete_until, mut splits_transactions) =
            (under_load.unwrap_or(source.recorder.now()), false);
        if under_load.is_none() {
            let line = format!("backup create {STORAGE}");
            eventually(async || run(source, &shell, &line).await).await?;
        }
        // Commands that failed, and those that removed old backups, must have left the others
        // whole.
        for name in self.storage.backups() {
            let line = format!("backup verify {name} {STORAGE}");
            let verified = run(source, &shell, &line).await?;
            splits_transactions = verified.text.contains("WARNING");
        }
        let cluster = start_cluster(source, "restored").await?;
        let name = manager(&cluster);
        separate(source, &cluster);
        cluster
            .end_process(&name, Crash::PowerLoss, CrashMode::LoseAll)
            .await;
        cluster.erase_manager(&name);
        simdisk::disk(&name).power_on();
        let shell = shell
            .with_configs(&cluster)
            .with_file(KEY_FILE, self.recovery_key.clone());
        let line =
            format!("backup restore {STORAGE} --config {name}.toml --recovery-key-file {KEY_FILE}");
        let created = run(source, &shell, &line).await?.json;
        let numbers = created["index"]
            .as_u64()
            .zip(created["members"][0]["id"].as_u64());
        let (index, voter) = numbers.ok_or_else(|| failure!("`{line}` prints {created}"))?;
        cluster.recorder.restored(Index(index), NodeId(voter));
        // The command has reported success, so its files must be durable.
        simdisk::disk(&name).power_loss(CrashMode::LoseAll);
        cluster.start_process(&name);
        converge(&cluster).await?;
        eventually(async || crate::access::log_in_to_copy(&cluster, source)).await?;
        source
            .recorder
            .sometimes("a backup of a generated workload was restored");
        if under_load.is_none() {
            compare_objects(source, &cluster).await?;
        }
        Ok(Copy {
            cluster,
            complete_until,
            splits_transactions,
        })
    }
}

impl Workload for Backups {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            self.complete_until = (&mut self.operator).await.unwrap_or_default();
            self.storage.fail(0.0);
        })
    }

    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async { Ok(()) })
    }

    fn copy(&mut self) -> Option<LocalBoxFuture<'_, Result<Copy, Failure>>> {
        Some(Box::pin(self.restore()))
    }

    fn judge(self: Box<Self>, _: &Ending<'_>, _: &mut Report) {}
}

/// Returns when the last successful command began.
async fn back_up_repeatedly(
    source: Cluster,
    storage: MemoryStorage,
    done: Arc<AtomicBool>,
) -> Option<Duration> {
    const COMMANDS: [&str; 6] = [
        "create",
        "create --keep 1",
        "create --keep 2",
        "create --full",
        "archive --once",
        "archive --once",
    ];
    let mut rng = source.world.stream("backups");
    let commands = &COMMANDS[..rng.random_range(1..=COMMANDS.len())];
    let (round, mut complete_until) = (source.plan.duration / 3, None);
    loop {
        sleep(round.mul_f64(rng.random())).await;
        if done.load(Ordering::Relaxed) {
            return complete_until;
        }
        storage.fail(*[0.0, 0.0, 0.05, 0.2].choose(&mut rng)?);
        let limit_ms = if rng.random_bool(0.15) {
            rng.random_range(0..600)
        } else {
            60_000
        };
        let line = format!("backup {} {STORAGE}", commands.choose(&mut rng)?);
        let (began, stop) = (
            source.recorder.now(),
            sleep(Duration::from_millis(limit_ms)),
        );
        let shell = Shell::new(&[&source], storage.open());
        match run_until(&source, &shell, &line, stop).await {
            Ok(_) => complete_until = Some(began),
            Err(_) => source
                .recorder
                .sometimes("a backup failed or was interrupted"),
        }
    }
}
