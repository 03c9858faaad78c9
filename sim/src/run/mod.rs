//! One run: a cluster, its clients, faults and checks. Everything follows from scenario and seed.

pub mod branch;
pub mod plan;
pub mod report;

use crate::access;
use crate::cluster::Cluster;
use crate::cluster::configs::founding_id;
use crate::cluster::join;
use crate::cluster::levels;
use crate::cluster::operator::NoJournal;
use crate::env::world::SimWorld;
use crate::keys::etcd_clients;
use crate::keys::key_history;
use crate::nemesis::Faults;
use crate::oracle::checks::{self, CheckInput};
use crate::oracle::health;
use crate::oracle::leader_watch::{self, LeaderWatch};
use crate::oracle::majority;
use crate::run::plan::{Plan, PlannedStep, root_seed};
use crate::run::report::{EventLine, Report};
use crate::streams::StreamClients;
use crate::trace::details::Details;
use crate::trace::monitoring::Monitor;
use crate::trace::timeline::Timeline;
use crate::trace::{Level, Recorder, micros};
use crate::traffic;
use crate::workers;
use crate::workers::editors;
use base::knobs::Knobs;
use base::types::{Index, NodeId};
use client::Client;
use madsim::runtime::{Handle, Runtime};
use rt::TaskGroup;
use scenarios::{Action, failure};
use state::command::{Command, Limits, Op};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use workloads::clients::{Driver, HistoryRecorder, SharedClock, watch_keys};
use workloads::history::Output;
use workloads::nemesis::Nemesis;

/// Longest time until a new cluster has a leader.
const FIRST_LEADER_MAX: Duration = Duration::from_secs(30);
/// Interval at which supervisors check their processes.
const SUPERVISE_INTERVAL: Duration = Duration::from_millis(250);
/// Attempts to propose the shared limits.
const LIMITS_TRIES: u32 = 40;
/// A run that takes longer, in virtual time, counts as hung.
const VIRTUAL_MAX: Duration = Duration::from_secs(300);

/// Recorder of the run of this process; a process does only one.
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

/// Runs `plan` in this process, which must not have run anything before.
pub fn run(plan: Plan, keep: Option<Level>) -> Report {
    run_monitored(plan, keep, None)
}

/// The same as [`run`], with a monitor that reads the nodes' metrics. Its requests make it another
/// run than the one without.
pub fn run_monitored(plan: Plan, keep: Option<Level>, monitor: Option<Monitor>) -> Report {
    let seed = plan.seed;
    let polls = crate::oracle::polls::count();
    crate::run::branch::schedule(&plan.branches);
    let guard = simdisk::World::install(seed);
    let mut runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
    runtime.set_allow_system_thread(true);
    runtime.set_time_limit(VIRTUAL_MAX + extra_time(&plan));
    let recorder = Recorder::new(keep, virtual_now);
    if let Ok(mut watched) = RECORDER.lock() {
        *watched = Some(recorder.clone());
    }
    let mut report = runtime.block_on(simulate(plan, recorder.clone(), monitor));
    drop(runtime);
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

/// Additional virtual time for a long run, and for one with workers: they join, start their tasks
/// and must stay stable.
fn extra_time(plan: &Plan) -> Duration {
    if plan.workers == 0 {
        // Each partition is checked by itself.
        return plan.duration + Duration::from_secs(2) * plan.scenario.streams.partitions;
    }
    plan.duration + 3 * workers::SERVICES_CONVERGE_MAX + workers::STABLE_TIME
}

/// Virtual time since the start of the simulation.
fn virtual_now() -> Duration {
    madsim::time::TimeHandle::try_current().map_or(Duration::ZERO, |time| time.elapsed())
}

/// The run, inside the simulation.
async fn simulate(plan: Plan, recorder: Recorder, monitor: Option<Monitor>) -> Report {
    madsim::task::spawn(simdisk::pump());
    let net_recorder = recorder.clone();
    let trace: crate::env::net::NetTrace = Arc::new(move |_, note| {
        net_recorder.log("net", Level::Detail, format!("{note:?}"));
    });
    let (scenario, seed) = (&plan.scenario, plan.seed);
    let world = SimWorld::new(root_seed(seed), plan.net.clone(), trace, simdisk::take_debt);
    let capture = recorder.read(|recorded| recorded.capture.cloned());
    world.network.set_capture(capture);
    world.network.add_host(crate::cluster::operator::HOST);
    world.objects.speed_up(scenario.speedup());
    if plan.planted_bug.is_some_and(|bug| bug.skips_verification()) {
        world.objects.hide_damage();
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
    let mut report = Report::of(&plan);
    if let Some(trial) = &plan.trial {
        crate::rehearse::simulate(&cluster, trial, &mut report).await;
    } else if wait_for_leader(&cluster).await {
        access::start(&cluster).await;
        set_limits(&cluster).await;
        if let Some(monitor) = monitor {
            monitor.start(vec![(None, cluster.clone())]);
        }
        cluster.with_injector(|injector| {
            injector.on_cluster_ready(&cluster.manager_names(), &cluster.world.clocks)
        });
        workers::start(&cluster, &plan).await;
        cluster.with_injector(|injector| {
            injector.on_workers_ready(&cluster.worker_names(), &cluster.world.clocks)
        });
        if scenario.workload.what_if {
            crate::workers::what_if::run(&cluster, &mut report).await;
        } else {
            run_with_faults(&plan, &cluster, &mut report).await;
        }
    } else {
        recorder.fail(format!(
            "no leader within {FIRST_LEADER_MAX:?}: {}",
            checks::describe_disagreement(&cluster)
        ));
    }
    cluster.stop_all().await;
    finish_report(&mut report, &recorder);
    report
}

/// Proposes the plan's limits that all replicas share, unless they are the defaults.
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
        let leader = cluster.leader().and_then(|name| cluster.handle(&name));
        if let Some(leader) = leader
            && leader.propose(command.clone(), None).await.is_ok()
        {
            return;
        }
        madsim::time::sleep(SUPERVISE_INTERVAL).await;
    }
    cluster.recorder.fail("the shared limits were not accepted");
}

/// Waits for the first leader.
pub(crate) async fn wait_for_leader(cluster: &Cluster) -> bool {
    let (names, recorder) = (cluster.manager_names(), &cluster.recorder);
    recorder.founded(founders(&names));
    for name in &names {
        if let Some(id) = founding_id(&names, name) {
            recorder.set_id(name, id);
        }
    }
    while recorder.now() < FIRST_LEADER_MAX {
        if cluster.leader().is_some() {
            return true;
        }
        madsim::time::sleep(Duration::from_millis(20)).await;
    }
    false
}

fn founders(names: &[String]) -> Vec<NodeId> {
    let ids = names.iter().filter_map(|name| founding_id(names, name));
    ids.collect()
}

/// Runs clients and faults; then ends all faults, waits for convergence and checks the run.
async fn run_with_faults(plan: &Plan, cluster: &Cluster, report: &mut Report) {
    let recorder = cluster.recorder.clone();
    let start = recorder.now();
    let reader = madsim::task::spawn(key_history::poll_nodes(cluster.clone()));
    let leader_watch = LeaderWatch::default();
    let founders = founders(&cluster.manager_names());
    let watch = leader_watch::check_repeatedly(cluster.clone(), founders, leader_watch.clone());
    let watch = madsim::task::spawn(watch);
    let history_recorder = recorder.read(|recorded| recorded.clients.clone());
    let done = Arc::new(AtomicBool::new(false));
    let clients = start_clients(plan, start, cluster, &history_recorder, &done);
    let watchers = start_watchers(plan, cluster, &history_recorder, &done);
    let supervisor = {
        let cluster = cluster.clone();
        madsim::task::spawn(async move {
            loop {
                madsim::time::sleep(SUPERVISE_INTERVAL).await;
                cluster.supervise().await;
            }
        })
    };
    let churn = (plan.workers > 0).then(|| {
        let pause = plan.scenario.workload.churn_pause_s;
        let of_nodes = plan.scenario.workload.node_churn;
        let churn = workers::churn(cluster.clone(), pause, of_nodes, Arc::clone(&done));
        madsim::task::spawn(churn)
    });
    let editors = plan.scenario.workload.editors;
    let editors = editors::start(
        cluster,
        &endpoints(&client_endpoint_names(cluster)),
        editors,
        &done,
    );
    let callers: Vec<_> = plan
        .scenario
        .workload
        .calls
        .iter()
        .map(|service| {
            let call = workers::service_client::call_repeatedly(
                cluster.clone(),
                service.clone(),
                Arc::clone(&done),
            );
            madsim::task::spawn(call)
        })
        .chain(traffic::start_callers(cluster, &done))
        .collect();
    let watching = workers::alert::is_expected(&plan.scenario).then(|| {
        let watch = workers::alert::evaluate_rule(cluster.clone(), Arc::clone(&done));
        madsim::task::spawn(watch)
    });
    let groups = cluster.groups.clone().map(|groups| {
        let client = groups.change_and_write(cluster.clone(), Arc::clone(&done));
        madsim::task::spawn(client)
    });
    let mut streams = plan.streams.then(|| {
        let managers = client_endpoint_names(cluster);
        StreamClients::start(cluster, &managers, &done)
    });
    let observer = streams.as_mut().map(|streams| streams.observe(&done));
    let upgrade = plan.two_versions.then(|| {
        let raise = levels::raise_repeatedly(cluster.clone(), Arc::clone(&done));
        madsim::task::spawn(raise)
    });
    let clients_seen = health::Clients {
        keys: history_recorder.clone(),
        streams: streams.as_ref().map(|streams| streams.recorder.clone()),
    };
    let health_watch = madsim::task::spawn(health::watch(cluster.clone(), clients_seen));
    let symptoms = crate::trace::symptom::Symptoms::new(history_recorder.clone());
    let faults = Faults::new(cluster.clone(), start, observer.clone(), symptoms);
    let nemesis = Nemesis::new(faults, plan.nodes);
    nemesis.run(&plan.steps, start, plan.duration).await;
    nemesis.host.heal();
    let calm = recorder.now();
    done.store(true, Ordering::Relaxed);
    for client in clients {
        client.await.ok();
    }
    for other in callers.into_iter().chain(watching).chain(upgrade) {
        other.await.ok();
    }
    if let Some(groups) = groups {
        groups.await.ok();
    }
    if let Some(streams) = &mut streams {
        streams.stop().await;
    }
    if let Some(editors) = editors {
        editors.finish(cluster).await;
    }
    let churn = match churn {
        Some(churn) => churn.await.ok(),
        None => None,
    };
    supervisor.abort();
    health_watch.abort();
    let converged = checks::converge(cluster).await;
    watch.abort();
    reader.abort();
    // The following checks can take longer than the nodes keep the last changes.
    key_history::read_nodes(cluster).await;
    let worst_ms = leader_watch.longest_without_leader().as_secs_f64() * 1_000.0;
    report.measures.insert("leaderless_ms".to_owned(), worst_ms);
    match converged {
        Some(took) => {
            report
                .measures
                .insert("converged_ms".to_owned(), took.as_secs_f64() * 1_000.0);
        }
        None => checks::fail_convergence(cluster, "the faults"),
    }
    join::check_members(cluster);
    if let Some(groups) = cluster.groups.as_ref().filter(|_| converged.is_some()) {
        groups.check(cluster).await;
        if plan.workers == 0 {
            groups.check_quick_restart(cluster).await;
            checks::expect_convergence(cluster, "a quick restart").await;
        }
    }
    if let Some(observer) = &observer {
        observer.finish(calm).await;
    }
    if plan.heals_majority && converged.is_some() {
        majority::check(cluster, streams.as_mut()).await;
        nemesis.host.heal();
        checks::expect_convergence(cluster, "a time with only a majority").await;
    }
    if let Some(streams) = streams.as_mut().filter(|_| converged.is_some()) {
        streams.check(report).await;
        checks::expect_convergence(cluster, "the checks of streams").await;
    }
    if plan.workers > 0 && converged.is_some() {
        if let Some(took) = workers::wait_converged(cluster, "after the faults").await {
            let took_ms = took.as_secs_f64() * 1_000.0;
            report
                .measures
                .insert("services_converged_after_faults_ms".to_owned(), took_ms);
            workers::check_stays_converged(cluster).await;
            traffic::check_reachable(cluster, "after the faults").await;
            traffic::networks::check_settled(cluster).await;
            traffic::authority::check_renewed(cluster).await;
        }
        if let (Some(churn), Some(observer)) = (churn, &cluster.observer) {
            let fleet = observer.newest();
            let wanted = workers::expected_workers(cluster, &fleet);
            for wrong in churn.differences(&fleet, &wanted) {
                recorder.fail(format!("services_as_wanted: {wrong}"));
            }
        }
        checks::expect_convergence(cluster, "the checks of services").await;
    }
    if converged.is_some() {
        health::expect_healthy(cluster).await;
    }
    // Gives watchers time to receive the last events.
    madsim::time::sleep(Duration::from_millis(300)).await;
    for watcher in watchers {
        watcher.abort();
    }
    let history = history_recorder.history();
    if converged.is_some() {
        // A store that failed on a full disk may report it only now: the supervisor restarts the
        // node.
        if check_final_state(cluster, &history, report).await.is_err() {
            checks::converge(cluster).await;
            if let Err(why) = check_final_state(cluster, &history, report).await {
                recorder.fail(why);
            }
        }
    }
    access::finish(cluster, report).await;
    let happened = nemesis.fault_log();
    if let Some(observer) = &observer {
        observer.measure(&happened, (start, calm), report);
    }
    report.commands = nemesis.host.commands();
    report.symptom = nemesis.host.symptoms.clearest();
    let workers = workers::evidence(cluster, (start, calm));
    if plan.workers > 0 {
        cluster.process_log.check_leases(None, recorder.now());
        workers::secrets::search_disks(cluster);
        checks::check_tasks(&workers, &happened, report, &recorder);
        traffic::check_requests(cluster, &happened, (start, calm), report);
    }
    checks::check_expectations(
        &plan.scenario,
        &happened,
        (&history, &workers),
        report,
        &recorder,
    );
    report.calls = workers.calls.len() as u64;
    report.operations = history.operations.len() as u64;
    report.acknowledged = history.acknowledged.len() as u64;
    report.errors = history.errors.clone();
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

/// Adds to a timeline when clients got answers, and when not.
fn with_clients(mut timeline: Timeline, history: &workloads::clients::ClientHistory) -> Timeline {
    timeline.acknowledged_us = history
        .acknowledged
        .iter()
        .map(|(_, at)| at / 1_000)
        .collect();
    for operation in &history.operations {
        match (&operation.output, operation.return_ns) {
            (Output::Unknown, _) => timeline.unknown_us.push(operation.call_ns / 1_000),
            (Output::Refused, Some(at)) => timeline.refused_us.push(at / 1_000),
            _ => {}
        }
    }
    timeline
}

/// Checks everything that clients saw against the final state of the cluster.
async fn check_final_state(
    cluster: &Cluster,
    client_history: &workloads::clients::ClientHistory,
    report: &mut Report,
) -> Result<(), String> {
    let recorder = &cluster.recorder;
    let name = cluster.leader().ok_or("no leader at the end")?;
    let (mut log, _) = checks::final_state(cluster, &name).await?;
    // A write whose client has given up may still arrive between the two readings.
    let finals = loop {
        let keys: BTreeSet<_> = log.iter().map(|event| event.key.clone()).collect();
        let finals = checks::read_final_values(cluster, &name, &keys).await?;
        let (after, _) = checks::final_state(cluster, &name).await?;
        if after.len() == log.len() {
            break finals;
        }
        log = after;
    };
    // Read last: it only grows.
    let statuses = cluster.statuses().into_iter();
    let compacted = statuses
        .map(|(_, status)| status.compacted_revision.0)
        .max();
    let compacted = compacted.unwrap_or_default();
    let evidence = CheckInput {
        client_history,
        log: &log,
        final_state: &finals,
        compacted,
    };
    let measures = checks::check_history(&evidence, recorder);
    report.measures.extend(measures);
    let mut hashes: BTreeMap<Index, BTreeSet<String>> = BTreeMap::new();
    for (_, status) in cluster.statuses() {
        // Tasks may still append to the log: only nodes that applied the same entry are compared.
        let at = hashes.entry(status.applied_index).or_default();
        at.insert(status.state_hash);
    }
    for hashes in hashes.values().filter(|hashes| hashes.len() > 1) {
        recorder.fail(failure!(
            SameState,
            "the nodes' final states differ: {hashes:?}"
        ));
    }
    checks::compare_fleets(cluster);
    Ok(())
}

/// Virtual time in nanoseconds, for the clients' history.
fn shared_clock(recorder: &Recorder) -> SharedClock {
    let recorder = recorder.clone();
    Arc::new(move || u64::try_from(recorder.now().as_nanos()).unwrap_or(u64::MAX))
}

/// Nodes that clients know: the founders, and in a cluster that starts with fewer than three also
/// those that join later.
fn client_endpoint_names(cluster: &Cluster) -> Vec<String> {
    let plan = &cluster.plan;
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
    names.iter().map(|name| format!("{name}:8080")).collect()
}

/// Starts the clients, each on its own host; the fault phase begins at `start`.
fn start_clients(
    plan: &Plan,
    start: Duration,
    cluster: &Cluster,
    recorder: &HistoryRecorder,
    done: &Arc<AtomicBool>,
) -> Vec<madsim::task::JoinHandle<()>> {
    let executor = Handle::current();
    let http_clients = u64::from(plan.clients);
    (1..=http_clients + etcd_clients::count(plan))
        .map(|number| {
            let host = format!("c{number}");
            cluster.world.network.add_host(&host);
            let node = executor.create_node().name(&host).build();
            let (cluster, recorder, done) = (cluster.clone(), recorder.clone(), Arc::clone(done));
            let mut client_config = plan.client_config.clone();
            for (from, to) in &mut client_config.busy {
                (*from, *to) = (*from + start, *to + start);
            }
            node.spawn(async move {
                let env = cluster.world.env(&host, NoJournal);
                let clock = shared_clock(&cluster.recorder);
                let tasks = TaskGroup::default();
                let (names, of) = (client_endpoint_names(&cluster), cluster.clone());
                let all = endpoints(&names);
                let etcd =
                    (number > http_clients).then(|| etcd_clients::client(&env, &tasks, &names));
                let start_counts: workloads::clients::StartCounts =
                    Arc::new(move |place| of.start_count(&names[place]));
                let driver = Driver::new(
                    number,
                    &env,
                    &tasks,
                    all,
                    client_config,
                    clock,
                    start_counts,
                    recorder,
                );
                let until = || done.load(Ordering::Relaxed);
                match etcd {
                    Some(client) => driver.run_through_etcd(client, until).await,
                    None => {
                        let options = || cluster.access.client_options();
                        driver.run_with_credentials(options, until).await;
                    }
                }
                tasks.stop().await;
            })
        })
        .collect()
}

/// Starts the watchers, each on its own host.
fn start_watchers(
    plan: &Plan,
    cluster: &Cluster,
    recorder: &HistoryRecorder,
    done: &Arc<AtomicBool>,
) -> Vec<madsim::task::JoinHandle<()>> {
    let executor = Handle::current();
    (1..=plan.watchers)
        .map(|number| {
            // With workers, these names are taken.
            let host = match plan.workers {
                0 => format!("w{number}"),
                _ => format!("e{number}"),
            };
            cluster.world.network.add_host(&host);
            let node = executor.create_node().name(&host).build();
            let (cluster, recorder, _) = (cluster.clone(), recorder.clone(), Arc::clone(done));
            node.spawn(async move {
                let env = cluster.world.env(&host, NoJournal);
                let tasks = TaskGroup::default();
                let options = client::Options {
                    watch_silence: Duration::from_secs(5),
                    stream: host.clone(),
                    ..cluster.access.client_options()
                };
                let client = Client::with_options(
                    &env,
                    &tasks,
                    endpoints(&client_endpoint_names(&cluster)),
                    options,
                );
                watch_keys(client, host, recorder, env.clone(), || false).await;
            })
        })
        .chain(plan.etcd.then(|| {
            etcd_clients::start_watcher(cluster, client_endpoint_names(cluster), recorder.clone())
        }))
        .collect()
}

/// Copies the recorder's results into the report.
pub(crate) fn finish_report(report: &mut Report, recorder: &Recorder) {
    report.virtual_ms = u64::try_from(recorder.now().as_millis()).unwrap_or(u64::MAX);
    copy_recording(report, recorder);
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
        report.hash = format!("{:016x}", recorded.hash);
        report.events = recorded.count;
        report.faults = recorded.faults;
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
