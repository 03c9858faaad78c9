//! One run: a cluster, its clients, faults and checks.
//!
//! Everything follows from the scenario and the seed, so a failure can be replayed exactly. That
//! makes order significant: starting a task earlier, or sending one more request, changes what
//! every seed does.

pub mod branch;
pub(crate) mod ending;
pub mod features;
mod managers;
pub mod plan;
pub mod report;

use crate::availability::{self, Application, Availability, Retention};
use crate::cluster::{Cluster, setup};
use crate::env::task::{JoinHandle, spawn};
use crate::env::world::SimWorld;
use crate::keys::Keys;
use crate::nemesis::{Faults, Schedule};
use crate::oracle::{checks, health, idle};
use crate::stacks::GeneratedStacks;
use crate::streams::PartitionProbes;
use crate::streams::workload::Streams;
use crate::trace::details::Details;
use crate::trace::monitoring::Monitor;
use crate::trace::symptom::Symptoms;
use crate::trace::timeline::Timeline;
use crate::trace::{Level, Recorder, micros};
use crate::workers::{self, workload::Services};
use base::knobs::Knobs;
use ending::{Ending, RECOVERY_MAX, Workload};
use madsim::runtime::Runtime;
use managers::Managers;
use plan::{Plan, PlannedStep, root_seed};
use report::{EventLine, Report};
use scenarios::{Action, failure};
use state::command::{Command, Limits, Op};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use workloads::keys::history::{History, HistoryRecorder, Outcome};

/// Interval at which supervisors check their processes.
const SUPERVISE_INTERVAL: Duration = Duration::from_millis(250);
/// The check of frozen faults ends this long before their repair.
const FREEZE_MARGIN: Duration = Duration::from_millis(10);
/// Attempts to propose the shared limits.
const LIMITS_TRIES: u32 = 40;

/// The recorder of this process's only run. It is a static so that the trace survives a panic.
static RECORDER: Mutex<Option<Recorder>> = Mutex::new(None);

/// Copies what was recorded before a panic into the report.
pub fn conclude_after_panic(report: &mut Report) {
    let watched = RECORDER
        .lock()
        .ok()
        .and_then(|mut recorder| recorder.take());
    if let Some(recorder) = watched {
        copy_recording(report, &recorder);
    }
}

/// The history of the key clients in this process's run.
pub fn key_history() -> Option<HistoryRecorder> {
    let recorder = RECORDER.lock().ok()?.clone()?;
    Some(recorder.read(|recorded| recorded.clients.clone()))
}

/// Runs `plan` in this process, which must not have run anything before: process-wide counters left
/// by an earlier run would change this one.
pub fn run(plan: Plan, keep: Option<Level>) -> Report {
    run_monitored(plan, keep, None)
}

/// The same as [`run`], with a monitor that reads the nodes' metrics. Its requests change the
/// schedule, so the same seed gives a different run than without it.
pub fn run_monitored(plan: Plan, keep: Option<Level>, monitor: Option<Monitor>) -> Report {
    crate::env::crypto::install();
    let seed = plan.seed;
    let polls = crate::oracle::polls::count();
    crate::run::branch::schedule(&plan.branches);
    // From here on, the file operations of nodes go to the simulated disks.
    let guard = simdisk::World::install(seed);
    let mut runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
    // madsim forbids threads by default. The simulated disk schedules them deterministically.
    runtime.set_allow_system_thread(true);
    // A backstop for a hang of the simulator itself. A cluster that does not recover fails its own
    // check long before this.
    runtime.set_time_limit(if plan.scenario.workload.proxy_alone {
        crate::traffic::alone::DURATION_MAX
    } else {
        plan.duration + 5 * RECOVERY_MAX
    });
    let recorder = Recorder::new(keep, virtual_now);
    if let Ok(mut watched) = RECORDER.lock() {
        *watched = Some(recorder.clone());
    }
    let mut report = runtime.block_on(simulate(plan, recorder.clone(), monitor));
    // Drop the tasks while the simulated disks still exist: their destructors may use files.
    drop(runtime);
    // A write to the real disk would survive simulated power cuts, and hide durability bugs.
    let escapes = simdisk::escapes();
    if !escapes.is_empty() {
        report.failures.push(failure!(
            "file operations reached the real disk: {escapes:?}"
        ));
    }
    drop(guard);
    report.polls = crate::oracle::polls::count() - polls;
    let peak = crate::oracle::polls::peak() as f64;
    report.measures.insert("polls_per_s".to_owned(), peak);
    report
}

/// Virtual time since the start of the simulation.
fn virtual_now() -> Duration {
    madsim::time::TimeHandle::try_current().map_or(Duration::ZERO, |time| time.elapsed())
}

/// The run, inside the simulation.
async fn simulate(plan: Plan, recorder: Recorder, monitor: Option<Monitor>) -> Report {
    // Simulated threads run only when this task schedules them.
    spawn(simdisk::pump());
    let net_recorder = recorder.clone();
    let trace: crate::env::net::NetTrace = Arc::new(move |_, note| {
        net_recorder.log("net", Level::Detail, format!("{note:?}"));
    });
    let (scenario, seed) = (&plan.scenario, plan.seed);
    let mut world = SimWorld::new(root_seed(seed), plan.net.clone(), trace, simdisk::take_debt);
    world.clocks = world.clocks.with_time_scale(plan.time_scale());
    let capture = recorder.read(|recorded| recorded.capture.cloned());
    world.network.set_capture(capture);
    world.network.add_host(crate::cluster::operator::HOST);
    world.objects.speed_up(scenario.speedup());
    if monitor.is_some() {
        // Only the scenario's own faults may raise alerts.
        world.objects.end_corruption();
    }
    if plan.planted_bug.is_some_and(|bug| bug.skips_verification()) {
        world.objects.hide_damage();
    }
    let mut report = Report::of(&plan);
    if scenario.workload.is_standalone() {
        if let Some(volumes) = &scenario.workload.volumes_alone {
            crate::volumes::simulate(&plan, volumes, &world, &recorder, &mut report).await;
        } else {
            crate::traffic::tunnels::simulate(&plan, &world, &recorder).await;
            crate::traffic::alone::simulate(&plan, &world, &recorder, &mut report).await;
        }
        world.network.shutdown();
        finish_report(&mut report, &recorder);
        return report;
    }
    let profile = format!("{:?}", plan.profile).to_lowercase();
    recorder.log(
        "storm",
        Level::Story,
        format!(
            "{}, seed {seed}: {} nodes, profile {profile}, {} clients",
            scenario.name, plan.nodes, plan.clients
        ),
    );
    if let Some(sites) = &scenario.sites {
        return crate::sites::simulate(&plan, sites, world, recorder, monitor).await;
    }
    if !scenario.procedure.is_empty() {
        return crate::procedure::simulate(&plan, world, recorder).await;
    }
    let cluster = Cluster::start(&plan, "n", world, recorder.clone());
    if let Some(trial) = &plan.trial {
        crate::rehearse::simulate(&cluster, trial, &mut report).await;
    } else if let Err(failure) = setup::form(&cluster).await {
        recorder.fail(failure);
    } else {
        set_limits(&cluster).await;
        if let Some(monitor) = monitor {
            monitor.start(vec![(None, cluster.clone())]);
        }
        cluster.with_injector(|injector| {
            injector.on_cluster_ready(&cluster.manager_names(), &cluster.world.clocks)
        });
        workers::start(&cluster, &plan).await;
        cluster.with_injector(|injector| injector.on_workers_ready(&cluster.worker_names()));
        if scenario.workload.what_if {
            crate::workers::what_if::run(&cluster, &mut report).await;
        } else {
            run_with_faults(&plan, &cluster, &mut report).await;
        }
    }
    cluster.stop_all().await;
    finish_report(&mut report, &recorder);
    report
}

/// Proposes the plan's limits, unless they are the defaults. They affect the outcome of commands,
/// so all replicas must get them through the log and not from their own knobs.
pub(crate) async fn set_limits(cluster: &Cluster) {
    let (knobs, defaults) = (&cluster.plan.knobs, Knobs::default());
    let limits = Limits {
        sessions_max: knobs.sessions_max,
        history_revisions: knobs.history_revisions,
    };
    if (limits.sessions_max, limits.history_revisions)
        == (defaults.sessions_max, defaults.history_revisions)
    {
        return;
    }
    let command = Command {
        op: Some(Op::SetLimits(limits)),
        ..Command::default()
    };
    for _ in 0..LIMITS_TRIES {
        if let Some(leader) = cluster.leader_handle()
            && leader.propose(command.clone(), None).await.is_ok()
        {
            return;
        }
        madsim::time::sleep(SUPERVISE_INTERVAL).await;
    }
    cluster.recorder.fail("the shared limits were not accepted");
}

/// Runs the workloads under the faults of the plan, and then the [`ending`].
async fn run_with_faults(plan: &Plan, cluster: &Cluster, report: &mut Report) {
    let (recorder, done) = (&cluster.recorder, Arc::new(AtomicBool::new(false)));
    let (mut application, mut retention) = (None, None);
    if plan.freeze.is_some() {
        match Application::deploy(cluster).await {
            Ok(deployed) => application = Some(deployed),
            Err(failure) => return recorder.fail(failure),
        }
        match Retention::draw(cluster).await {
            Ok(drawn) => retention = drawn,
            Err(failure) => return recorder.fail(failure),
        }
    }
    let copiers = match crate::recovery::start(cluster, &done).await {
        Ok(copiers) => copiers,
        Err(failure) => return recorder.fail(failure),
    };
    let builtins = if plan.generated.builtin {
        Some(crate::stacks::builtin::Builtins::start(cluster, &done).await)
    } else {
        None
    };
    let webhooks = if plan.generated.webhooks {
        Some(crate::oracle::webhooks::Webhooks::start(cluster).await)
    } else {
        None
    };
    let tenants = match crate::tenants::start(cluster, &done).await {
        Ok(tenants) => tenants,
        Err(failure) => return recorder.fail(failure),
    };
    let mut restores = None;
    if plan.generated.restores {
        match crate::stacks::restores::Restores::start(cluster, &done).await {
            Ok(started) => restores = Some(started),
            Err(failure) => return recorder.fail(failure),
        }
    }
    // Last, because its operator restarts workers. That needs the supervisor, which is spawned
    // next.
    let stacks = GeneratedStacks::start(cluster, &done).await;
    let start = recorder.now();
    let supervisor = spawn(supervise(cluster.clone()));
    let key_history = recorder.read(|recorded| recorded.clients.clone());
    let streams = plan.streams.then(|| Streams::start(cluster, &done));
    let observer = streams.as_ref().map(|streams| streams.observer.clone());
    let partitions = streams
        .as_ref()
        .map(|streams| PartitionProbes::new(&streams.clients));
    let clients = health::Clients {
        keys: key_history.clone(),
        streams: streams
            .as_ref()
            .map(|streams| streams.clients.recorder.clone()),
    };
    let mut workloads: Vec<Box<dyn Workload>> = vec![Box::new(Managers::start(cluster, &done))];
    workloads.extend(tenants);
    if plan.changes_machines() {
        workloads.push(Box::new(crate::machines::Machines::start(cluster, &done)));
    }
    if let Some(streams) = streams {
        workloads.push(Box::new(streams));
    }
    if let Some(stacks) = stacks {
        workloads.push(Box::new(stacks));
    }
    if let Some(restores) = restores {
        workloads.push(Box::new(restores));
    }
    if plan.workers > 0 {
        workloads.push(Box::new(Services::start(cluster, &done)));
    }
    workloads.push(Box::new(Keys::start(cluster)));
    if let Some(scale) = plan.generated.api {
        workloads.push(Box::new(crate::api::Api::start(cluster, scale, &done)));
    }
    if crate::access::has_auth(plan) {
        workloads.push(Box::new(crate::access::Authentication(cluster.clone())));
    }
    workloads.push(Box::new(health::Health::start(cluster, clients)));
    let builtin = builtins.as_ref().map(|builtins| builtins.first_app());
    if let Some(builtins) = builtins {
        workloads.push(Box::new(builtins));
    }
    if let Some(webhooks) = webhooks {
        workloads.push(Box::new(webhooks));
    }
    workloads.extend(copiers);

    let faults = Faults::new(
        cluster.clone(),
        start,
        observer,
        Symptoms::new(key_history.clone()),
    );
    let before = cluster.world.network.counters();
    let has_proxies =
        plan.generated.services.is_some() || plan.generated.builtin || plan.freeze.is_some();
    let resets = has_proxies.then(|| spawn(crate::traffic::links::check(cluster.clone())));
    let (happened, calm, after, stopped);
    if let Some(freeze) = plan.freeze {
        let checker = Availability::start(
            cluster,
            application,
            partitions.as_ref(),
            builtin,
            plan.duration,
        );
        let freezing = async {
            let faulting = Schedule::run(&faults, &plan.steps, freeze.end);
            let checking = checker.run_for(freeze.end.saturating_sub(FREEZE_MARGIN), report);
            let (happened, ()) = futures::join!(faulting, checking);
            faults.heal();
            (happened, recorder.now(), cluster.world.network.counters())
        };
        // The load ends as usual, so that a long freeze is cheap. Some clients need the repair to
        // finish their last request.
        let stopping = async {
            madsim::time::sleep(plan.duration.min(freeze.end)).await;
            done.store(true, Ordering::Relaxed);
            ending::stop(&mut workloads).await
        };
        let backing_up = async {
            match retention {
                Some(retention) => retention.check(plan.duration.max(freeze.begin)).await,
                None => Ok(()),
            }
        };
        let (frozen, result, retained) = futures::join!(freezing, stopping, backing_up);
        (happened, calm, after) = frozen;
        stopped = result
            .and(retained)
            .and(availability::clean_up(cluster).await);
    } else {
        happened = Schedule::run(&faults, &plan.steps, plan.duration).await;
        (calm, after) = (recorder.now(), cluster.world.network.counters());
        done.store(true, Ordering::Relaxed);
        faults.heal();
        stopped = ending::stop(&mut workloads).await;
    }
    resets.inspect(JoinHandle::abort);
    let ending = Ending {
        cluster,
        faults: &faults,
        partitions,
        happened: &happened,
        start,
        calm,
    };
    ending.run(stopped, workloads, report).await;
    for (name, count) in [
        ("messages_per_s", after.segments - before.segments),
        ("network_bytes_per_s", after.bytes - before.bytes),
    ] {
        let rate = count as f64 / (calm - start).as_secs_f64().max(0.001);
        report.measures.insert(name.to_owned(), rate.round());
    }
    // Look for leaks only in a run that has passed so far. A cluster that did not recover is not
    // idle, and would add a misleading failure.
    if recorder.read(|recorded| recorded.failures.is_empty())
        && let Err(leak) = idle::check(cluster).await
    {
        recorder.fail(leak);
    }
    supervisor.abort();

    report.commands = faults.commands();
    report.symptom = faults.symptoms.clearest();
    let (history, workers) = (
        key_history.lock().clone(),
        workers::evidence(cluster, (start, calm)),
    );
    checks::check_expectations(
        &plan.scenario,
        &happened,
        (&history, &workers),
        report,
        recorder,
    );
    report.calls += workers.calls.len() as u64;
    count_clients(report, &history);
    report.labels = happened
        .labels
        .into_iter()
        .map(|(label, (begin, end))| (label, (micros(begin), micros(end))))
        .collect();
    report.timeline = recorder
        .read(|recorded| recorded.timeline.cloned())
        .map(|timeline| Timeline {
            start_us: micros(start),
            calm_us: micros(calm),
            end_us: micros(recorder.now()),
            ..with_clients(timeline, &history)
        });
}

/// Stands in for the service manager of each machine, which restarts processes that have exited.
pub(crate) async fn supervise(cluster: Cluster) {
    loop {
        madsim::time::sleep(SUPERVISE_INTERVAL).await;
        cluster.supervise().await;
    }
}

/// Adds the requests of the key clients, and their outcomes.
pub(crate) fn count_clients(report: &mut Report, history: &History) {
    report.operations += history.operations.len() as u64;
    report.acknowledged += history.acknowledged.len() as u64;
    for (code, count) in &history.errors {
        *report.errors.entry(code.clone()).or_default() += count;
    }
}

/// Adds to a timeline when writes were acknowledged, refused, or left with an unknown outcome.
pub(crate) fn with_clients(mut timeline: Timeline, history: &History) -> Timeline {
    let acknowledged_us = history.acknowledged.iter().map(|(_, at)| at / 1_000);
    timeline.acknowledged_us.extend(acknowledged_us);

    let measured = history
        .operations
        .iter()
        .filter(|operation| operation.is_measured);
    for write in measured.filter(|operation| operation.is_write()) {
        match write.outcome {
            Outcome::Unknown => timeline.unknown_us.push(micros(write.called)),
            Outcome::Refused => timeline.refused_us.push(micros(write.returned)),
            _ => {}
        }
    }
    timeline
}

/// The nodes that clients connect to: the founders and, in a cluster that starts with fewer than
/// three, also those that join later. If machines are replaced, the current managers.
pub(crate) fn client_endpoint_names(cluster: &Cluster) -> Vec<String> {
    let plan = &cluster.plan;
    if plan.changes_machines() {
        return cluster.manager_names();
    }
    let comes = |step: &&PlannedStep| matches!(step.step.action, Action::AddManager { .. });
    let more = if plan.nodes < 3 {
        plan.steps.iter().filter(comes).count()
    } else {
        0
    };
    let numbers = 1..=plan.nodes as usize + more;
    numbers.map(|number| format!("n{number}")).collect()
}

pub(crate) fn endpoints(names: &[String]) -> Vec<String> {
    names.iter().map(|name| format!("{name}:8001")).collect()
}

/// Copies the recorder's results into the report.
pub(crate) fn finish_report(report: &mut Report, recorder: &Recorder) {
    report.virtual_ms = u64::try_from(recorder.now().as_millis()).unwrap_or(u64::MAX);
    copy_recording(report, recorder);
    // Include the disk operations, so that the determinism check also catches runs that differ only
    // in their I/O.
    report.hash += &format!("{:016x}", simdisk::op_hash());
}

/// Copies what has been recorded so far.
fn copy_recording(report: &mut Report, recorder: &Recorder) {
    recorder.read(|recorded| {
        report
            .failures
            .extend(recorded.oracle.violations().iter().cloned());
        report.failures.extend(recorded.failures.iter().cloned());
        report.probes = recorded
            .probes
            .iter()
            .map(|(name, count)| ((*name).to_owned(), *count))
            .collect();
        let exercised = recorded.exercised.iter();
        report.exercised = exercised
            .map(|((protocol, name), ok)| (format!("{protocol:?} {name}"), *ok))
            .collect();
        report.hash = format!("{:016x}", recorded.hash);
        report.events = recorded.count;
        report.faults = recorded.faults;
        let judgements = recorded.judgements.iter();
        report.judgements = judgements
            .map(|(rule, counts)| ((*rule).to_owned(), *counts))
            .collect();
        report.details = Details::of(recorded);
        report.lines = recorded
            .lines
            .iter()
            .map(|line| EventLine {
                at_us: u64::try_from(line.at.as_micros()).unwrap_or(u64::MAX),
                place: line.place.clone(),
                level: line.level as u8,
                text: line.text.clone(),
            })
            .collect();
    });
}
