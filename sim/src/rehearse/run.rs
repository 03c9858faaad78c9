//! One run of a rehearsal: the outage lasts until the cluster has done all that it does by itself.
//! Then it is repaired.

use super::Trial;
use super::build::{build, is_changing};
use super::users::Users;
use crate::cluster::Cluster;
use crate::oracle::checks;
use crate::run::report::Report;
use crate::trace::Level;
use crate::trace::timeline::FaultKind;
use crate::traffic::caller;
use crate::workers::machine::Machine;
use crate::workers::{self, newest, send_command};
use futures::future::join_all;
use madsim::time::sleep;
use rand::RngExt;
use rehearsal::{CALL_TIMEOUT, Damage, Evidence, GrayFault, Layout, RunResult, Stage};
use scenarios::{Crash, GrayFailure};
use simdisk::{CrashMode, disk};
use std::time::Duration;
use workloads::nemesis::FaultLog;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// So long, nothing must have changed before the repair. It covers an election, after which the
/// timers for workers begin anew.
const QUIET_TIME: Duration = Duration::from_secs(6);
/// The same while something is out of service. It covers the pauses between retries.
const QUIET_TIME_IF_DOWN: Duration = Duration::from_secs(15);
/// So long, everything must have been in service after the repair.
const BACK_TIME: Duration = Duration::from_secs(5);

pub(crate) async fn simulate(cluster: &Cluster, trial: &Trial, report: &mut Report) {
    match run(cluster, trial, report).await {
        Ok(result) => report.rehearsed = Some(result),
        Err(why) => cluster.recorder.fail(why),
    }
}

async fn run(cluster: &Cluster, trial: &Trial, report: &mut Report) -> Result<RunResult, String> {
    let (stage, outage, recorder) = (&*trial.stage, &trial.outage, &cluster.recorder);
    let layout = build(cluster, stage, &outage.leader(stage, cluster.plan.seed)).await?;
    sleep(POLL_INTERVAL).await; // Proxies learn of the last task.
    let users = Users::start(cluster, &trial.stage, &layout);
    if outage.faults.is_empty() {
        sleep(QUIET_TIME).await;
        users.stop().await;
        if let Some(call) = cluster.calls.all().iter().find(|it| it.answered.is_none()) {
            return Err(format!(
                "{} does not respond to five requests a second within {CALL_TIMEOUT:?}: check its traffic limits, and the distance between zones",
                call.service
            ));
        }
        return Ok(RunResult {
            layout,
            figures: Vec::new(),
        });
    }
    // The pools fill, and the fault comes at any moment between two heartbeats.
    let mut rng = cluster.world.stream("rehearsal");
    sleep(Duration::from_millis(rng.random_range(2_000..4_000))).await;
    let leader = cluster.leader().ok_or("the managers keep no leader")?;
    let mut run = Run {
        cluster,
        stage,
        layout: &layout,
        damage: Damage::of(outage, stage, &leader),
        fault: recorder.now(),
        repair: Duration::MAX,
        capacities: Vec::new(),
        has_fixed_length: stage.fixed_length(&outage.faults).is_some(),
    };
    recorder.log("storm", Level::Story, format!("— {}.", outage.title));
    for machine in stage
        .workers()
        .filter(|machine| run.damage.fails_health_check(&machine.name))
    {
        users.avoid(&machine.name, run.damage.rebooting.contains(&machine.name));
    }
    users.set_isolated(run.damage.islands.concat());
    run.inject(CrashMode::ALL[rng.random_range(0..CrashMode::ALL.len())])
        .await;
    run.hold(stage.hold(&outage.faults)).await;
    let state = newest(cluster);
    run.repair = recorder.now();
    if run.damage.lost.len() < outage.faults.len() {
        users.set_isolated(Vec::new());
        run.undo().await;
        run.await_service().await;
    }
    let (end, is_all_up) = (recorder.now(), run.is_all_up());
    users.stop().await;
    let figures = Evidence {
        calls: cluster.calls.all(),
        end,
        ..run.recent()
    }
    .figures(&state);
    if is_all_up {
        users.check_writes(&layout).await;
    }
    let mut happened = FaultLog::default();
    happened.faults.push((run.fault, recorder.now()));
    cluster.process_log.check_leases(None, recorder.now());
    checks::check_tasks(
        &workers::evidence(cluster, (run.fault, run.repair)),
        &happened,
        &cluster.process_log.freezes(),
        report,
        recorder,
    );
    checks::compare_fleets(cluster);
    Ok(RunResult { layout, figures })
}

fn gray_failure(fault: GrayFault) -> GrayFailure {
    match fault {
        GrayFault::NoConnections => GrayFailure::NoConnections,
        GrayFault::PublicLink => GrayFailure::PublicLinkDown,
        GrayFault::Mtu => GrayFailure::LargePacketsLost,
        GrayFault::ReadOnlyDisk => GrayFailure::ReadOnlyDisk,
        GrayFault::HungProxy => GrayFailure::HungProxy,
    }
}

struct Run<'a> {
    cluster: &'a Cluster,
    stage: &'a Stage,
    layout: &'a Layout,
    damage: Damage,
    fault: Duration,
    repair: Duration,
    /// The hosts with a full disk, and its size before.
    capacities: Vec<(String, u64)>,
    has_fixed_length: bool,
}

impl Run<'_> {
    async fn inject(&mut self, mode: CrashMode) {
        let (cluster, stage, damage) = (self.cluster, self.stage, &self.damage);
        // First, while there is a leader.
        for service in damage.rollouts.iter().filter_map(|it| stage.service(it)) {
            self.deploy(service.bad_version()).await;
        }
        let cut = |a: &str, b: &str| {
            cluster.world.network.block(a, b);
            cluster.world.network.block(b, a);
        };
        for island in &damage.islands {
            let all = cluster
                .all_names()
                .into_iter()
                .chain([caller::HOST.to_owned()]);
            for other in all.filter(|host| !island.contains(host)) {
                island.iter().for_each(|host| cut(host, &other));
            }
        }
        for (a, b) in &damage.links {
            cut(a, b);
        }
        for (how, host) in &damage.gray {
            cluster.set_gray_failure(host, gray_failure(*how), true);
        }
        for host in &damage.frozen {
            cluster.pause(host);
        }
        for host in &damage.full {
            self.capacities.push((host.clone(), disk(host).capacity()));
        }
        self.fill_disks();
        join_all(damage.off.iter().map(|host| self.power_off(host, mode))).await;
    }

    async fn power_off(&self, host: &str, mode: CrashMode) {
        let cluster = self.cluster;
        if !self.damage.rebooting.contains(host) {
            return cluster.end_process(host, Crash::PowerLoss, mode).await;
        }
        let machine = cluster.machine(host);
        machine.iter().for_each(Machine::begin_shutdown);
        cluster.end_process(host, Crash::Stop, mode).await;
        cluster.world.network.host_power_loss(host);
        machine.iter().for_each(Machine::power_lost);
    }

    /// Whatever has filled a disk also takes the space that becomes free.
    fn fill_disks(&self) {
        for host in &self.damage.full {
            let disk = disk(host);
            disk.set_capacity(disk.capacity() - disk.free_bytes());
        }
    }

    async fn deploy(&self, spec: service::Spec) {
        let condition = Default::default();
        send_command(self.cluster, fleet::Command::ServicePut { spec, condition }).await;
    }

    async fn tick(&self) -> Duration {
        sleep(POLL_INTERVAL).await;
        self.cluster.supervise().await;
        self.cluster.recorder.now()
    }

    async fn hold(&self, (least, most): (Duration, Duration)) {
        let began = self.cluster.recorder.now();
        let mut changed = began + least;
        loop {
            let now = self.tick().await;
            self.fill_disks();
            if now > changed
                && self.cluster.leader().is_some()
                && is_changing(self.cluster, self.stage)
            {
                changed = now;
            }
            let quiet = now.saturating_sub(changed);
            if now >= began + most
                || quiet >= QUIET_TIME_IF_DOWN
                || quiet >= QUIET_TIME && self.is_all_up()
            {
                return;
            }
        }
    }

    /// What an operator does: all machines come back but the lost ones, and so do the old versions.
    async fn undo(&self) {
        let (cluster, stage, damage) = (self.cluster, self.stage, &self.damage);
        let (recorder, period) = (&cluster.recorder, (self.fault, self.repair));
        recorder.log("storm", Level::Story, "— The outage is repaired.");
        for island in &damage.islands {
            recorder.add_fault(
                "net",
                FaultKind::Cut,
                period,
                format!("cut off: {}", island.join(", ")),
            );
        }
        for (a, b) in &damage.links {
            recorder.add_fault("net", FaultKind::Cut, period, format!("cut: {a} | {b}"));
        }
        for (how, host) in &damage.gray {
            recorder.add_fault(host, FaultKind::Cut, period, "half broken");
            cluster.set_gray_failure(host, gray_failure(*how), false);
        }
        cluster.world.network.heal_all();
        for (host, capacity) in &self.capacities {
            recorder.add_fault(host, FaultKind::Disk, period, "disk full");
            disk(host).set_capacity(*capacity);
        }
        for host in &damage.frozen {
            cluster.resume(host);
        }
        for host in damage.off.difference(&damage.lost) {
            cluster.start_process(host);
        }
        for service in damage.rollouts.iter().filter_map(|it| stage.service(it)) {
            if workers::wait_until(cluster, QUIET_TIME_IF_DOWN, || cluster.leader().is_some()).await
            {
                self.deploy(service.spec.clone()).await;
            }
        }
    }

    async fn await_service(&self) {
        let mut down = self.repair;
        loop {
            let now = self.tick().await;
            if !self.is_all_up() {
                down = now;
            }
            if now >= down + BACK_TIME || now >= self.repair + self.stage.start_max() {
                return;
            }
        }
    }

    fn is_all_up(&self) -> bool {
        self.recent().is_all_up()
    }

    /// The evidence until now, with only the last calls.
    fn recent(&self) -> Evidence<'_> {
        let end = self.cluster.recorder.now();
        Evidence {
            stage: self.stage,
            layout: self.layout,
            damage: &self.damage,
            calls: self
                .cluster
                .calls
                .since(end.saturating_sub(2 * CALL_TIMEOUT)),
            processes: self.cluster.process_log.runs(),
            fault: self.fault,
            repair: self.repair,
            has_fixed_length: self.has_fixed_length,
            end,
        }
    }
}
