//! Injects faults into simulated nodes, and cleans up after them. [`schedule`] decides
//! when. Faults are also in [`disks`], [`gray`], [`network`] and [`volumes`], and what operators
//! do in [`commands`].

mod commands;
mod disks;
mod gray;
mod network;
mod schedule;
mod volumes;

pub(crate) use schedule::Schedule;

use crate::access;
use crate::cluster::join;
use crate::cluster::{Cluster, NodeKind};
use crate::env::task::spawn;
use crate::run::plan::{PlannedStep, seconds};
use crate::streams::StreamObserver;
use crate::trace::Level;
use crate::trace::symptom::Symptoms;
use crate::trace::timeline::FaultKind;
use crate::traffic;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use scenarios::{Action, Crash, GrayFailure, Target, Topic};
use simdisk::{CrashMode, Fault, OpKind, Rule, Stall, disk};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use workloads::injected::{self, FaultKind as Injection};
use workloads::salt::Salted;
use workloads::targets::Nodes;

/// Longest time that a power loss waits for a sync to interrupt.
const SYNC_WAIT: Duration = Duration::from_millis(60);

/// A command that an operator ran.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct CommandRun {
    /// Milliseconds since the start of the fault phase.
    pub at_ms: u64,
    /// Arguments, without the program's name.
    pub line: String,
    pub exit: u8,
    #[serde(default)]
    pub took_ms: f64,
    pub output: String,
}

/// Injects the faults of one run into simulated nodes.
#[derive(Clone)]
pub struct Faults {
    cluster: Cluster,
    /// When the fault phase began.
    start: Duration,
    commands: Arc<Mutex<Vec<CommandRun>>>,
    pub symptoms: Symptoms,
    /// Random choices inside steps.
    rng: Arc<Mutex<Salted>>,
    /// None unless the managers serve Kafka clients.
    streams: Option<StreamObserver>,
    /// Whether the step that this clone carries out is a fault that has had no effect yet.
    uncounted: Arc<AtomicBool>,
    /// The machine of the event for which that step has waited.
    trigger: Option<String>,
    /// Whether a freeze can make that step last.
    can_be_frozen: bool,
    /// Whether it does, once that step has reached the freeze.
    is_frozen: Arc<Mutex<Option<bool>>>,
    /// The number of steps that have reached it.
    frozen_count: Arc<AtomicU32>,
    /// The directed links that each step has cut. A link is healed with its last cut.
    cuts: Arc<Mutex<Vec<(String, String)>>>,
}

impl Faults {
    pub fn new(
        cluster: Cluster,
        start: Duration,
        streams: Option<StreamObserver>,
        symptoms: Symptoms,
    ) -> Self {
        let rng = cluster.world.stream("storm");
        Faults {
            cluster,
            start,
            commands: Arc::default(),
            symptoms,
            rng: Arc::new(Mutex::new(rng)),
            streams,
            uncounted: Arc::default(),
            trigger: None,
            can_be_frozen: false,
            is_frozen: Arc::default(),
            frozen_count: Arc::default(),
            cuts: Arc::default(),
        }
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// How long a fault lasts that begins now, and is planned for `span`.
    fn lasting(&self, span: Duration) -> Duration {
        let elapsed = self.cluster.recorder.now() - self.start;
        let freeze = self.cluster.plan.freeze.filter(|_| self.can_be_frozen);
        let Some(freeze) = freeze.filter(|freeze| elapsed + span >= freeze.begin) else {
            return span;
        };

        let take_place = || self.frozen_count.fetch_add(1, Ordering::Relaxed) < freeze.faults_max;
        if *base::sync::lock(&self.is_frozen).get_or_insert_with(take_place) {
            self.cluster.recorder.sometimes("a fault was frozen");
            freeze.end.saturating_sub(elapsed)
        } else {
            freeze.begin.saturating_sub(elapsed)
        }
    }

    /// The commands that operators ran so far.
    pub fn commands(&self) -> Vec<CommandRun> {
        self.lock_commands().clone()
    }

    fn lock_commands(&self) -> MutexGuard<'_, Vec<CommandRun>> {
        self.commands.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with_rng<T>(&self, draw: impl FnOnce(&mut ChaCha8Rng) -> T) -> T {
        draw(&mut self.rng.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn inject(&self, planned: &PlannedStep) {
        let planned_span = |span, share: usize| seconds(span, planned.shares[share]);
        let span = |span, share: usize| self.lasting(planned_span(span, share));
        match &planned.step.action {
            Action::Crash { who, how, down_s } => {
                let how = *planned.pick(how, 0);
                let names = match how {
                    Crash::PowerLoss => self.resolve_target(who),
                    Crash::Kill | Crash::Stop => self.resolve_processes(who),
                };
                self.crash(names, how, planned_span(down_s, 1)).await;
            }
            Action::Partition { cut, flow, for_s } => {
                let (cut, flow) = (*planned.pick(cut, 0), *planned.pick(flow, 1));
                self.partition(cut, flow, span(for_s, 2)).await;
            }
            Action::DiskStall { who, for_s } => {
                self.stall(self.resolve_target(who), span(for_s, 0)).await
            }
            Action::LogStall { who, for_s } => {
                let names = self.resolve_target(who);
                self.stall_log(names, span(for_s, 0)).await
            }
            Action::StoreStall { who, for_s } => {
                let names = self.resolve_target(who);
                self.stall_store(names, span(for_s, 0)).await
            }
            Action::DiskSlow { who, factor, for_s } => {
                self.slow(
                    self.resolve_target(who),
                    factor.at(planned.shares[0]),
                    span(for_s, 1),
                )
                .await;
            }
            Action::DiskSyncError { who, down_s } => {
                self.sync_error(self.resolve_target(who), span(down_s, 0))
                    .await;
            }
            Action::DiskFull {
                who,
                left_kb,
                for_s,
            } => {
                let left_kb = left_kb.at(planned.shares[1]);
                self.fill(self.resolve_target(who), left_kb, span(for_s, 0))
                    .await;
            }
            Action::StoreDamage { who } => self.damage_store(self.resolve_target(who)).await,
            Action::BitRot { who, down_s } => {
                self.corrupt(self.resolve_target(who), span(down_s, 0))
                    .await
            }
            Action::Wipe {
                who,
                down_s,
                keeps_config,
            } => {
                let names = self.resolve_target(who);
                self.wipe(names, span(down_s, 0), *keeps_config).await
            }
            Action::ClockDrift { who, ppm } => self.drift(self.resolve_target(who), ppm),
            Action::ClockJump { who, by_s } => {
                #[expect(clippy::cast_possible_truncation, reason = "days in milliseconds fit")]
                let by_ms = (by_s.at(planned.shares[0]) * 1_000.0) as i64;
                for name in self.resolve_target(who) {
                    self.mark_fault(&name, FaultKind::Clock, Duration::ZERO, "clock jumps");
                    self.log(&name, format!("its wall clock jumps by {by_ms} ms"));
                    self.cluster.world.clocks.jump_wall(&name, by_ms);
                }
            }
            Action::ClockFreeze { who, for_s } => {
                for name in self.resolve_target(who) {
                    let frozen = span(for_s, 0);
                    self.mark_fault(&name, FaultKind::Clock, frozen, "clock frozen");
                    self.log(
                        &name,
                        format!("its wall clock is frozen for {} ms", frozen.as_millis()),
                    );
                    self.cluster.world.clocks.freeze_wall(&name, frozen);
                }
            }
            Action::ClockAhead { who, days, for_s } => {
                let (names, span) = (self.resolve_target(who), span(for_s, 1));
                let days = days.at(planned.shares[0]);
                access::set_clocks_ahead(&self.cluster, &names, days, span).await;
            }
            Action::DaysPass { days, for_s } => {
                access::let_days_pass(&self.cluster, *days, span(for_s, 0)).await;
            }
            Action::StealCertificate { who, for_s } => {
                for name in self.resolve_target(who) {
                    access::steal_certificate(&self.cluster, &name, span(for_s, 0)).await;
                }
            }
            Action::WithholdTokens { for_s } => {
                access::withhold_tokens(&self.cluster, span(for_s, 0)).await;
            }
            Action::Pause { who, for_s } => {
                self.pause(self.resolve_processes(who), span(for_s, 0))
                    .await
            }
            Action::CutOff {
                who,
                from,
                flow,
                for_s,
            } => {
                let (who, mut from, flow) = (
                    self.resolve_target(who),
                    self.resolve_target(from),
                    *planned.pick(flow, 0),
                );
                from.retain(|name| !who.contains(name));
                self.cut(vec![who, from], flow, span(for_s, 1)).await;
            }
            Action::ConnectionTableFull { who, for_s } => {
                let how = GrayFailure::NoConnections;
                self.break_partly(self.resolve_target(who), how, span(for_s, 0))
                    .await;
            }
            Action::GrayFailure { who, how, for_s } => {
                let how = *planned.pick(how, 0);
                self.break_partly(self.resolve_target(who), how, span(for_s, 1))
                    .await;
            }
            Action::LoseResponses { who, share, for_s } => {
                let share = share.at(planned.shares[1]).clamp(0.0, 1.0);
                self.lose_responses(self.resolve_target(who), share, span(for_s, 0))
                    .await;
            }
            Action::DelayMessages {
                who,
                share,
                delay_s,
                for_s,
            } => {
                let lateness = (share.at(planned.shares[1]), planned_span(delay_s, 2));
                self.delay_messages(self.resolve_target(who), lateness, span(for_s, 0))
                    .await;
            }
            Action::ExecutorFails { who, for_s } => {
                let span = span(for_s, 0);
                for name in self.resolve_target(who) {
                    self.log(
                        &name,
                        format!("cannot start tasks for {} ms", span.as_millis()),
                    );
                    self.cluster
                        .recorder
                        .timed_fault(&name, Injection::ExecutorDown, span);
                    if let Some(machine) = self.cluster.machine(&name) {
                        machine.fails_until(self.cluster.recorder.now() + span);
                    }
                }
                madsim::time::sleep(span).await;
            }
            Action::Shutdown { who, down_s } => {
                let names = self.resolve_target(who);
                for machine in names.iter().filter_map(|name| self.cluster.machine(name)) {
                    machine.begin_shutdown();
                }
                for name in &names {
                    let recorder = &self.cluster.recorder;
                    recorder.timed_fault(name, Injection::Maintenance, Duration::ZERO);
                }
                self.crash(names, Crash::Stop, planned_span(down_s, 0))
                    .await;
            }
            Action::StorageCrash { who, how, down_s } => {
                let names = self.resolve_target(who);
                self.crash_storage(names, *planned.pick(how, 0), span(down_s, 1))
                    .await;
            }
            Action::DeviceCrash { who } => self.crash_devices(self.resolve_target(who)),
            Action::ReplicaRot { who } => self.corrupt_replicas(self.resolve_target(who)),
            Action::TaskCrash { service } => {
                self.count_fault_of(service);
                traffic::crash_task(&self.cluster, service, self.fork_rng());
            }
            Action::RequestsFail {
                service,
                tasks,
                how,
                delay_ms,
                for_s,
            } => {
                let how = (*planned.pick(how, 0), Duration::from_millis(*delay_ms));
                let (span, rng) = (span(for_s, 1), self.fork_rng());
                self.count_fault_of(service);
                traffic::fail_requests(&self.cluster, (service, *tasks), how, span, rng).await;
            }
            Action::Load {
                caller,
                per_second,
                for_s,
            } => {
                self.count_fault();
                traffic::set_load(&self.cluster, caller, per_second.get(), span(for_s, 0)).await;
            }
            Action::AuthorityDown { for_s } => {
                self.count_fault();
                traffic::authority::fail(
                    &self.cluster,
                    *planned.pick(&[true, false], 1),
                    span(for_s, 0),
                )
                .await;
            }
            Action::Observe { for_s } => madsim::time::sleep(span(for_s, 0)).await,
            Action::FleetCommand { command } => {
                let command =
                    crate::workers::resolve_worker_names(command, |who| self.resolve_target(who));
                crate::workers::run_scenario_command(&self.cluster, command).await;
            }
            Action::AddManager { token, for_s } => {
                let shown = *planned.pick(token, 0);
                join::add_manager(&self.cluster, shown, span(for_s, 1)).await;
            }
            Action::RemoveManager {
                who,
                stays_on,
                if_cut_off,
                exit,
            } => {
                for name in self.resolve_target(who) {
                    if *if_cut_off {
                        join::remove_cut_off(&self.cluster, &name).await;
                    } else if *stays_on {
                        join::remove_running(&self.cluster, &name, *exit).await;
                    } else {
                        join::remove_lost(&self.cluster, &name).await;
                    }
                }
            }
            Action::DiskFalseSyncs { who, for_s, down_s } => {
                self.lie_about_syncs(self.resolve_target(who), span(for_s, 0), span(down_s, 1))
                    .await;
            }
            Action::Transfer => {
                self.disturb_control_plane();
                self.run_command("cluster transfer", None).await;
            }
            Action::Command { line, exit } => self.run_command(line, *exit).await,
            Action::Remedy(remedy) => self.apply_remedy(remedy).await,
            Action::PartitionLogRot { who, down_s } => {
                self.corrupt_shared_log(self.resolve_target(who), span(down_s, 0))
                    .await
            }
            Action::SegmentRot { topic, replica } => {
                let (topic, replica) = (*planned.pick(topic, 0), *planned.pick(replica, 1));
                self.streams()
                    .rot_segment(topic, replica, self.fork_rng())
                    .await;
            }
            Action::DeleteSegments { replica } => {
                let replica = *planned.pick(replica, 0);
                self.streams()
                    .delete_segments(replica, self.fork_rng())
                    .await;
            }
            Action::DeletePartition { replica } => {
                let replica = *planned.pick(replica, 0);
                self.streams()
                    .delete_partition(replica, self.fork_rng())
                    .await;
            }
            Action::HideOnlyReplica { for_s } => {
                let span = span(for_s, 0);
                self.streams()
                    .hide_only_replica(span, self.fork_rng())
                    .await;
            }
            Action::CopyDataDir { for_s } => self.streams().copy_data_dir(span(for_s, 0)).await,
            Action::GroupChurn { for_s } => {
                let span = span(for_s, 0);
                self.streams().churn_members(span, self.fork_rng()).await;
            }
        }
    }

    /// The target of a fault of streams.
    fn streams(&self) -> &StreamObserver {
        self.count_fault();
        self.disturb_control_plane();
        let streams = self.streams.as_ref();
        streams.expect("scenario and plan have streams if a step needs them")
    }

    fn disturb_control_plane(&self) {
        let recorder = &self.cluster.recorder;
        recorder.timed_fault(injected::CLUSTER, Injection::ControlPlane, Duration::ZERO);
    }

    /// Random numbers for a step that draws them while it waits.
    fn fork_rng(&self) -> ChaCha8Rng {
        self.with_rng(ChaCha8Rng::from_rng)
    }

    fn log(&self, name: &str, what: String) {
        self.cluster.recorder.log(name, Level::Story, what);
    }

    /// Marks `name` as faulty for `span`, and adds the fault to the timeline.
    fn mark_fault(&self, name: &str, kind: FaultKind, span: Duration, text: &str) {
        let now = self.cluster.recorder.now();
        self.cluster.mark_faulty(name, now + span);
        let recorder = &self.cluster.recorder;
        let injection = match kind {
            FaultKind::Clock => Injection::WrongClock,
            FaultKind::Cut => Injection::LossyNetwork,
            _ => Injection::Impaired,
        };
        recorder.timed_fault(name, injection, span);
        recorder.add_fault(name, kind, (now, now + span), text);
    }

    /// The same for the loss or corruption of a manager's files.
    fn mark_data_loss(&self, name: &str, text: &str) {
        let (recorder, now) = (&self.cluster.recorder, self.cluster.recorder.now());
        self.cluster.mark_faulty(name, now);
        recorder.timed_fault(name, Injection::ManagerDataLoss, Duration::ZERO);
        recorder.add_fault(name, FaultKind::Disk, (now, now), text);
    }

    /// Resolves the targets of a step against the current cluster.
    fn resolve_target(&self, target: &Target) -> Vec<String> {
        let nodes = self.nodes();
        let names = self.with_rng(|rng| nodes.resolve(target, rng));
        if names.iter().any(|name| !self.cluster.is_stopped(name)) {
            self.count_fault();
        }
        names
    }

    /// The processes that a signal for `target` goes to.
    fn resolve_processes(&self, target: &Target) -> Vec<String> {
        let machines = self.resolve_target(target);
        let kind = if target.is_manager() {
            NodeKind::Manager
        } else if target.is_worker() {
            NodeKind::Worker
        } else {
            return machines;
        };
        machines.iter().map(|name| kind.on(name)).collect()
    }

    /// Counts this step as a fault that took effect, once.
    fn count_fault(&self) {
        if self.uncounted.swap(false, Ordering::Relaxed) {
            self.cluster.recorder.count_fault();
        }
    }

    /// The same if a task of `service` runs.
    fn count_fault_of(&self, service: &str) {
        if self.nodes().tasks.iter().any(|(name, _)| name == service) {
            self.count_fault();
        }
    }

    fn nodes(&self) -> Nodes {
        let cluster = &self.cluster;
        let managers = cluster.manager_names();
        let mut removed_managers = managers.clone();
        removed_managers.retain(|name| cluster.joined.was_removed(name));
        let runs = cluster.process_log.runs().into_iter();
        let running = runs.filter(|run| run.ended.is_none());
        let leader_of = |topic| self.streams.as_ref()?.leader_of(topic);
        Nodes {
            floating_ip_holder: self.cluster.world.network.floating_target(),
            trigger: self.trigger.clone(),
            partition_leader: leader_of(Topic::Replicated.name()),
            coordinator: self
                .streams
                .as_ref()
                .and_then(|streams| streams.coordinator()),
            running_managers: cluster.running_managers(),
            removed_managers,
            leader: cluster.leader(),
            newest_manager: cluster.joined.newest(),
            workers: cluster.worker_names(),
            tasks: running.map(|run| (run.service, run.host)).collect(),
            managers,
        }
    }

    /// Stops nodes and restarts each of them after a random part of `down`, at least half of it.
    async fn crash(&self, names: Vec<String>, how: Crash, down: Duration) {
        let mut ends = Vec::new();
        for name in names {
            let (cluster, many) = (self.cluster.clone(), self.clone());
            let mode =
                self.with_rng(|rng| CrashMode::ALL[rng.random_range(0..CrashMode::ALL.len())]);
            let share = self.with_rng(|rng| rng.random_range(0.5..1.0));
            let in_a_sync = self.with_rng(|rng| rng.random_bool(0.5)) && self.trigger.is_none();
            ends.push(spawn(async move {
                if cluster.is_stopped(&name) {
                    return;
                }
                let is_worker = cluster.machine(&name).is_some();
                cluster.recorder.sometimes(probe_of(how, is_worker));
                if how == Crash::PowerLoss && in_a_sync && !cluster.has_injector() {
                    many.fail_in_a_sync(&name, mode).await;
                }
                if cluster.is_manager_joining()
                    && cluster.leader().as_deref() == name.split('/').next()
                {
                    let probe = "the leader died between a manager's admission and its membership";
                    cluster.recorder.sometimes(probe);
                }
                cluster.end_process(&name, how, mode).await;
                madsim::time::sleep(many.lasting(down.mul_f64(share))).await;
                many.cluster.start_process(&name);
            }));
        }
        for end in ends {
            end.await.ok();
        }
    }

    /// Cuts the power of `name` during the next sync of its log, if there is one soon. Storage work
    /// is atomic in virtual time: at any other moment everything written is synced, and no log
    /// would ever have a torn tail.
    async fn fail_in_a_sync(&self, name: &str, mode: CrashMode) {
        disk(name).inject(Rule::once(OpKind::Sync, "/wal/", Fault::Crash(mode)));
        let end = self.cluster.recorder.now() + SYNC_WAIT;
        while self.cluster.recorder.now() < end && !disk(name).is_down() {
            madsim::time::sleep(Duration::from_millis(1)).await;
        }
        disk(name).clear_faults();
    }

    /// Makes clocks drift, each at its own rate.
    fn drift(&self, names: Vec<String>, ppm: &scenarios::Span) {
        for name in names {
            let share = self.with_rng(|rng| rng.random());
            #[expect(
                clippy::cast_possible_truncation,
                reason = "parts per million are small"
            )]
            let ppm = ppm.at(share) as i64;
            self.mark_fault(
                &name,
                FaultKind::Clock,
                Duration::ZERO,
                &format!("drift {ppm} ppm"),
            );
            self.log(&name, format!("its clocks drift by {ppm} ppm"));
            self.cluster.world.clocks.set_drift(&name, ppm);
        }
    }

    /// Pauses processes (SIGSTOP) for `span`.
    async fn pause(&self, names: Vec<String>, span: Duration) {
        for name in &names {
            self.cluster.recorder.sometimes("a process was paused");
            self.cluster.pause(name);
        }
        madsim::time::sleep(span).await;
        for name in &names {
            self.cluster.resume(name);
        }
    }

    /// Ends all faults and starts everything that is down.
    pub fn heal(&self) {
        let network = &self.cluster.world.network;
        network.heal_all();
        network.calm_all();
        self.cluster.recorder.end_cuts();
        self.cluster.world.objects.end_stalls();
        self.cluster
            .recorder
            .log("storm", Level::Story, "— All faults have ended.");
        for name in self.cluster.all_names() {
            let disk = disk(&name);
            disk.clear_faults();
            disk.stall_until(Stall::Everything, 0);
            disk.stall_until(Stall::Files(""), 0);
            disk.slow_down(1, 0);
            for how in [GrayFailure::ReadOnlyDisk, GrayFailure::HungProxy] {
                self.cluster.set_gray_failure(&name, how, false);
            }
            self.cluster.delay_restart(&name, Duration::ZERO);
            self.cluster.resume(&name);
            if self.cluster.is_stopped(&name) {
                self.cluster.start_process(&name);
            }
            if let Some(machine) = self.cluster.machine(&name) {
                machine.fails_until(Duration::ZERO);
            }
        }
    }
}

/// The probe for a kind of crash.
fn probe_of(how: Crash, is_worker: bool) -> &'static str {
    match how {
        Crash::PowerLoss if is_worker => "a worker lost power",
        Crash::Kill if is_worker => "a worker was killed",
        Crash::Stop if is_worker => "a worker got a stop signal",
        Crash::PowerLoss => "a node lost power",
        Crash::Kill => "a node was killed",
        Crash::Stop => "a node got a stop signal",
    }
}

/// Virtual time in the unit of the simulated disk.
fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
