//! A standby site that follows the cluster under faults of both, and takes over at the end.

use super::storage::MemoryStorage;
use super::{Copy, compare_objects, manager, run, separate, start_cluster};
use crate::cluster::Cluster;
use crate::cluster::shell::Shell;
use crate::run::ending::{Attempt, Ending, Workload, eventually};
use crate::run::report::Report;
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

const NAME: &str = "standby";

pub(crate) struct Standby {
    source: Cluster,
    cluster: Cluster,
    shell: Shell,
    faults: JoinHandle<()>,
    /// Whether the primary is lost under load, and not after the standby has caught up.
    is_lost_early: bool,
}

impl Standby {
    pub(crate) async fn start(source: &Cluster, done: &Arc<AtomicBool>) -> Result<Self, Failure> {
        let cluster = start_cluster(source, NAME).await?;
        let storage = MemoryStorage::new(source.world.stream("standby.storage"));
        let shell = Shell::new(&[source, &cluster], storage.open());
        let topics = if source.plan.streams {
            " --topics *"
        } else {
            ""
        };
        let line = format!("site pair --primary n --standby {NAME}{topics}");
        run(source, &shell, &line).await?;
        let faults = disturb(source.clone(), cluster.clone(), Arc::clone(done));
        let standby = Standby {
            is_lost_early: source.world.stream("standby.loss").random_bool(0.4),
            faults: madsim::task::spawn(faults),
            source: source.clone(),
            cluster,
            shell,
        };
        Ok(standby)
    }

    /// The time until which the standby claims to have everything. Its own clock has no faults.
    fn synced_until(&self) -> Option<Duration> {
        let name = manager(&self.cluster);
        let synced_ms = self.cluster.handle(&name)?.site()?.all_synced_ms()?;
        let now_ms = rt::Clock::new(self.source.world.clocks.of(&name)).wall_ms();
        let age = Duration::from_millis(now_ms.saturating_sub(synced_ms) + 1);
        Some(self.source.recorder.now().saturating_sub(age))
    }

    async fn fail_over(&self) -> Result<Copy, Failure> {
        let (source, cluster) = (&self.source, self.cluster.clone());
        let wanted = if self.is_lost_early {
            Duration::ZERO
        } else {
            source.recorder.now()
        };
        if self.is_lost_early {
            separate(source, &cluster);
        }
        cluster.start_process(&manager(&cluster));
        let complete_until = eventually(async || {
            self.synced_until()
                .filter(|synced| *synced >= wanted)
                .ok_or_else(|| {
                    let site = cluster
                        .handle(&manager(&cluster))
                        .and_then(|handle| handle.site());
                    failure!(
                        SitesEqual,
                        "sites_differ: the standby does not catch up: {site:?}"
                    )
                })
        })
        .await?;
        separate(source, &cluster);
        let line =
            format!("site failover --to {NAME} --wait 100ms --accept-loss --accept-local-volumes");
        run(source, &self.shell, &line).await?;
        source
            .recorder
            .sometimes("a standby of a generated workload took over");
        if !self.is_lost_early {
            compare_objects(source, &cluster).await?;
        }
        Ok(Copy {
            splits_transactions: false,
            cluster,
            complete_until,
        })
    }
}

impl Workload for Standby {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            (&mut self.faults).await.ok();
            self.is_lost_early &= self.synced_until().is_some();
            if self.is_lost_early {
                // It sees nothing more of the primary, which goes on to its own ending.
                let name = manager(&self.cluster);
                self.cluster
                    .end_process(&name, Crash::PowerLoss, CrashMode::LoseAll)
                    .await;
            }
        })
    }

    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async { Ok(()) })
    }

    fn copy(&mut self) -> Option<LocalBoxFuture<'_, Result<Copy, Failure>>> {
        Some(Box::pin(self.fail_over()))
    }

    fn judge(self: Box<Self>, _: &Ending<'_>, _: &mut Report) {}
}

/// Crashes the standby, pauses it and cuts it off, until `done`.
async fn disturb(source: Cluster, standby: Cluster, done: Arc<AtomicBool>) {
    let (mut rng, name) = (source.world.stream("standby.faults"), manager(&standby));
    let network = &source.world.network;
    while !done.load(Ordering::Relaxed) {
        let mut span = Duration::from_millis(rng.random_range(10..1_500));
        match rng.random_range(0..30) {
            0 => {
                let how = *[Crash::PowerLoss, Crash::Kill]
                    .choose(&mut rng)
                    .expect("two");
                let mode = *CrashMode::ALL.choose(&mut rng).expect("there are modes");
                standby.end_process(&name, how, mode).await;
            }
            1 => standby.pause(&name),
            2 => separate(&source, &standby),
            _ => span = Duration::from_millis(200),
        }
        sleep(span).await;
        network.rejoin(&name);
        standby.resume(&name);
        standby.start_process(&name);
    }
}
