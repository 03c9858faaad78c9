//! Retention of backups while a fault lasts: a backup that misses a volume must not displace the
//! last one that has it.

use super::application::VOLUME;
use crate::cluster::Cluster;
use crate::cluster::shell::{STORAGE, Shell};
use crate::recovery::storage::MemoryStorage;
use crate::recovery::{open_with_keys, run_until};
use crate::run::ending::eventually;
use madsim::time::sleep;
use rand::RngExt;
use scenarios::{Failure, failure};
use std::time::Duration;

/// The share of the runs with frozen faults and a local volume that check it. A replicated volume
/// fails over, so that its backups are rarely incomplete.
const SHARE: f64 = 0.6;
/// Then the operator interrupts a backup.
const BACKUP_MAX: Duration = Duration::from_secs(40);
/// Long enough to find the leader if the first manager is cut off.
const KEYS_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) struct Retention {
    cluster: Cluster,
    storage: MemoryStorage,
}

impl Retention {
    /// In some runs, takes the first backup of the application's volume.
    pub(crate) async fn draw(cluster: &Cluster) -> Result<Option<Self>, Failure> {
        let mut rng = cluster.world.stream("availability.backups");
        if cluster.plan.generated.replicated_volumes || !rng.random_bool(SHARE) {
            return Ok(None);
        }

        let retention = Retention {
            cluster: cluster.clone(),
            storage: MemoryStorage::new(rng),
        };
        retention.storage.set_latency(3);
        eventually(async || retention.back_up().await).await?;
        Ok(Some(retention))
    }

    /// Takes the second backup after `delay`, which may fail.
    pub(crate) async fn check(self, delay: Duration) -> Result<(), Failure> {
        sleep(delay).await;
        self.back_up().await.ok();

        let Some(repository) = open_with_keys(&self.cluster, &self.storage, KEYS_TIMEOUT).await
        else {
            return Ok(());
        };
        let listed = backup::archive::list(&repository.storage).await;
        let listed = listed.map_err(|error| failure!("listing the backups: {error}"))?;
        let manifests = listed.into_iter().filter_map(|listed| listed.manifest.ok());
        let volumes = manifests.flat_map(|manifest| manifest.volumes);
        let (stored, missed): (Vec<_>, Vec<_>) = volumes.partition(|it| it.error.is_none());

        if !missed.is_empty() {
            let recorder = &self.cluster.recorder;
            recorder.sometimes("retention followed an incomplete backup");
        }
        if stored.is_empty() {
            return Err(failure!(
                RestoreComplete,
                "last_copy_deleted: no backup has {VOLUME} any more, only {missed:?}"
            ));
        }
        Ok(())
    }

    async fn back_up(&self) -> Result<(), Failure> {
        let shell = Shell::new(&[&self.cluster], self.storage.open());
        let only = format!("--without-topics --without-secrets --volume {VOLUME}");
        let line = format!("backup create {STORAGE} {only} --keep-last 1 --keep-daily 0s");
        let printed = run_until(&self.cluster, &shell, &line, sleep(BACKUP_MAX)).await;
        printed.map(drop)
    }
}
