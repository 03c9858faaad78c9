//! A standby site that follows the cluster under faults of both, and takes over at the end.

use super::claims::{self, Expected};
use super::storage::MemoryStorage;
use super::{Copy, manager, run, separate, start_cluster};
use crate::cluster::Cluster;
use crate::cluster::shell::Shell;
use crate::env::task::{JoinHandle, spawn};
use crate::run::ending::{Attempt, Ending, RECOVERY_MAX, Workload, eventually};
use crate::run::report::Report;
use base::knobs::Knobs;
use cluster_types::site::{Site, SiteRole};
use fleet::{Command, PutCondition};
use futures::future::LocalBoxFuture;
use madsim::time::{sleep, timeout};
use rand::RngExt;
use rand::seq::IndexedRandom;
use scenarios::{Crash, Failure, failure};
use simdisk::CrashMode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub(super) const NAME: &str = "standby";

pub(crate) struct Standby {
    pair: Pair,
    faults: JoinHandle<()>,
    checker: JoinHandle<()>,
    cuts: claims::Cuts,
    failover: Failover,
    /// Whether the primary loses its objects at the end: an empty list must be followed, too.
    is_emptied: bool,
}

#[derive(Clone)]
struct Pair {
    source: Cluster,
    standby: Cluster,
}

#[derive(Clone, Copy, PartialEq)]
enum Failover {
    /// The primary is lost under load.
    Early,
    /// It is lost after the standby has caught up.
    CaughtUp,
    /// It yields to a standby that is behind.
    Planned,
}

/// Mostly batches of a few keys, so that revisions are split and a full copy has several pages.
pub(super) fn knobs(source: &Cluster) -> Knobs {
    let (plan, mut rng) = (&source.plan, source.world.stream("standby.knobs"));
    let scale = plan.generated.keys.max(plan.generated.streams);
    let mut knobs = plan.knobs.clone();
    if !plan.machines && rng.random_bool(0.6) {
        let bytes_min: u64 = scale.map_or(128, |scale| [128, 512, 1_024][scale as usize]);
        knobs.append_bytes_max = bytes_min * rng.random_range(1..=4_u64);
    }
    knobs
}

impl Standby {
    pub(crate) async fn start(source: &Cluster, done: &Arc<AtomicBool>) -> Result<Self, Failure> {
        let (plan, mut rng) = (&source.plan, source.world.stream("standby.plan"));
        let pair = Pair {
            source: source.clone(),
            standby: start_cluster(source, NAME).await?,
        };
        let delay = plan.duration.mul_f64(rng.random_range(0.05..0.5));
        let pairing_delay = rng.random_bool(0.5).then_some(delay);
        if pairing_delay.is_none() {
            pair.create().await?;
        }
        // A primary that yields stops its tasks, and is no source for a backup any more. And a
        // standby that is off could miss a whole rotation of the CA.
        let may_yield = plan.workers == 0 && !plan.generated.backups && !plan.auth;
        let cuts = claims::Cuts::default();
        Ok(Standby {
            is_emptied: may_yield && rng.random_bool(0.45),
            failover: match rng.random_range(0..10) {
                0..4 => Failover::Early,
                4..7 if may_yield => Failover::Planned,
                _ => Failover::CaughtUp,
            },
            faults: spawn(pair.clone().disturb(pairing_delay, Arc::clone(done))),
            checker: spawn(claims::watch(
                source.clone(),
                pair.standby.clone(),
                claims::Cuts::clone(&cuts),
            )),
            cuts,
            pair,
        })
    }

    async fn fail_over(&self) -> Result<Copy, Failure> {
        let (pair, Pair { source, standby }) = (&self.pair, &self.pair);
        self.checker.abort();
        let removed_topics = match self.failover {
            Failover::Early => Default::default(),
            _ => super::remove_lost_topics(source).await?,
        };
        if self.failover != Failover::CaughtUp {
            separate(source, standby);
            standby.start_process(&manager(standby));
        }
        let site = eventually(async || pair.site().await).await?;
        let complete_until = match (self.failover, pair.synced_until(&site)) {
            (Failover::Early, Some(synced)) => pair.force().await.map(|()| synced)?,
            (Failover::CaughtUp, _) if self.is_emptied => {
                eventually(async || claims::delete_objects(source).await).await?;
                if source.plan.streams {
                    claims::delete_records(source, standby).await?;
                }
                pair.fail_over_without_loss(self.failover).await?;
                // The clients' models know nothing of these deletions.
                Duration::ZERO
            }
            _ => pair.fail_over_without_loss(self.failover).await?,
        };
        source
            .recorder
            .sometimes("a standby of a generated workload took over");
        Ok(Copy {
            splits_transactions: false,
            transaction_offsets: None,
            cuts: self.cuts.take(),
            removed_topics,
            cluster: standby.clone(),
            complete_until,
        })
    }
}

impl Workload for Standby {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            (&mut self.faults).await.ok();
            let site = self.pair.site().await;
            if self.failover == Failover::Early
                && !site.is_ok_and(|site| site.all_synced_ms().is_some())
            {
                self.failover = Failover::CaughtUp;
            }
            if self.failover != Failover::CaughtUp {
                // It sees nothing more of the primary, which goes on to its own ending.
                self.pair.standby.power_off_managers().await;
            }
        })
    }

    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async { Ok(()) })
    }

    fn copy(&mut self) -> Option<LocalBoxFuture<'_, Result<Copy, Failure>>> {
        Some(Box::pin(self.fail_over()))
    }

    fn judge(self: Box<Self>, _: &Ending<'_>, _: &mut Report) {
        self.checker.abort();
    }
}

impl Pair {
    /// Each command gets a new shell, because the operator's credentials can change.
    async fn run(&self, line: &str) -> Result<(), Failure> {
        let storage = MemoryStorage::new(self.source.world.stream("standby.storage"));
        let shell = Shell::new(&[&self.source, &self.standby], storage.open());
        run(&self.source, &shell, line).await.map(drop)
    }

    async fn create(&self) -> Result<(), Failure> {
        let mut line = format!("site pair --primary n --standby {NAME}");
        if self.source.plan.streams {
            line += " --topics *";
        }
        if self.source.world.stream("standby.discard").random_bool(0.3) {
            self.run(&format!("kv put discarded 1 --context {NAME}"))
                .await?;
            line += " --discard";
        }
        eventually(async || {
            let result = self.run(&line).await;
            // An earlier attempt has reached the primary late. The operator follows the hint.
            if result
                .as_ref()
                .is_err_and(|error| error.text.contains("another pair"))
            {
                self.run("site remove --yes").await?;
            }
            result
        })
        .await
    }

    /// Pairs the sites if that is still to do. Then injects faults of the link and the standby.
    async fn disturb(self, pairing_delay: Option<Duration>, done: Arc<AtomicBool>) {
        let Pair { source, standby } = &self;
        let (mut rng, name) = (source.world.stream("standby.faults"), manager(standby));
        let network = &source.world.network;
        // The primary changes between two requests of a round only if they take time.
        let latency = Duration::from_millis(*[0, 5, 15, 40].choose(&mut rng).expect("not empty"));
        for host in source.manager_names() {
            network.slow(&host, &name, latency, source.plan.duration);
        }
        if let Some(delay) = pairing_delay {
            sleep(delay).await;
            if let Err(failure) = self.create().await {
                return source.recorder.fail(failure);
            }
        }
        let reset_share = *[0.0, 0.1, 0.3].choose(&mut rng).expect("not empty");
        while !done.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(rng.random_range(1..100))).await;
            if source.plan.workers == 0 && rng.random_bool(0.4) {
                spawn(change_catalog(source.clone(), rng.random()));
            }
            if rng.random_bool(reset_share) {
                for host in source.manager_names() {
                    network.reset(&host, &name);
                }
            }
            match rng.random_range(0..150) {
                0 => {
                    let how = *[Crash::PowerLoss, Crash::Kill]
                        .choose(&mut rng)
                        .expect("two");
                    let mode = *CrashMode::ALL.choose(&mut rng).expect("there are modes");
                    standby.end_process(&name, how, mode).await;
                }
                1 => standby.pause(&name),
                2 => separate(source, standby),
                _ => continue,
            }
            source.recorder.count_fault();
            sleep(Duration::from_millis(rng.random_range(10..1_200))).await;
            network.rejoin(&name);
            standby.resume(&name);
            standby.start_process(&name);
        }
    }

    async fn site(&self) -> Result<Arc<Site>, Failure> {
        let state = claims::current_state(&self.standby).await?;
        Ok(state.site.clone().ok_or("the standby is not paired")?)
    }

    /// The time until which the standby claims to have everything. Its own clock has no faults.
    fn synced_until(&self, site: &Site) -> Option<Duration> {
        let age_ms = claims::wall_ms(&self.standby).saturating_sub(site.all_synced_ms()?) + 1;
        Some(
            self.source
                .recorder
                .now()
                .saturating_sub(Duration::from_millis(age_ms)),
        )
    }

    /// Returns the time until which the new primary must have everything.
    async fn fail_over_without_loss(&self, failover: Failover) -> Result<Duration, Failure> {
        let Pair { source, standby } = self;
        let mut expected = eventually(async || Expected::read(source).await).await?;
        let began = source.recorder.now();
        if failover == Failover::Planned {
            self.switch(&mut expected).await?;
        } else {
            source.world.network.rejoin(&manager(standby));
            eventually(async || {
                let site = self.site().await?;
                if self.synced_until(&site) >= Some(began) {
                    return Ok(());
                }
                Err(failure!(
                    SitesEqual,
                    "sites_differ: the standby does not catch up: {site:?}"
                ))
            })
            .await?;
            separate(source, standby);
            eventually(async || expected.read_again(source).await).await?;
            expected.check_objects(standby).await?;
            self.force().await?;
        }
        expected.check_objects(standby).await?;
        eventually(async || expected.check_offsets(standby).await).await?;
        Ok(began)
    }

    async fn force(&self) -> Result<(), Failure> {
        let flags = "--wait 100ms --accept-loss --accept-local-volumes";
        self.run(&format!("site failover --to {NAME} {flags}"))
            .await
    }

    /// The link returns only after the command has begun, so the failover itself must catch up.
    async fn switch(&self, expected: &mut Expected) -> Result<(), Failure> {
        let Pair { source, standby } = self;
        let mut line = format!("site failover --to {NAME} --wait 300s --accept-local-volumes");
        if source.world.stream("standby.switch").random_bool(0.3) {
            // This must make no difference while the primary responds.
            line += " --accept-loss";
        }
        let yielding = async {
            sleep(Duration::from_millis(100)).await;
            source.world.network.rejoin(&manager(standby));
            let site = || source.leader_handle()?.site();
            while site().is_none_or(|site| site.state.role == SiteRole::Primary) {
                sleep(Duration::from_millis(20)).await;
            }
            // Later it follows the new primary, and would repeat its mistakes.
            eventually(async || expected.read_again(source).await).await
        };
        // The command is refused during a full copy.
        let switching = eventually(async || self.run(&line).await);
        let (switched, yielded) = tokio::join!(switching, timeout(RECOVERY_MAX, yielding));
        separate(source, standby);
        switched?;
        yielded
            .map_err(|_| failure!(OnePrimary, "two_primaries: the old one has not yielded"))??;
        source
            .recorder
            .sometimes("a generated workload had a planned failover");
        match eventually(async || self.site().await).await?.state.failover {
            Some(failover) if failover.loss.is_none() => Ok(()),
            other => Err(failure!(
                SiteFailover,
                "site_failover_wrong: a planned one is {other:?}"
            )),
        }
    }
}

/// Without stacks, services and secrets change too rarely to meet a fault within a standby's round.
pub(crate) async fn change_catalog(source: Cluster, choice: u32) -> Option<()> {
    let leader = source.leader_handle()?;
    let (name, text) = (format!("followed{}", choice % 5), choice.to_string());
    let condition = PutCondition::None;
    let command = match choice % 6 {
        0 => Command::SecretRemove { name },
        1 => Command::ServiceRemove { name, condition },
        2 | 3 => {
            let is_new = !leader.cluster().fleet.secrets.contains_key(&name);
            let value = secrets::Plaintext::new(text.into_bytes());
            return leader
                .put_secret(&name, &value, is_new, None)
                .await
                .ok()
                .map(drop);
        }
        _ => {
            // Half of the updates start no rollout.
            let mut spec = service::Spec::new(&name, &[&(choice / 30 % 2).to_string()]);
            spec.replicas = choice / 60 % 3;
            Command::ServicePut { spec, condition }
        }
    };
    leader.command(&command, None).await.ok().map(drop)
}
