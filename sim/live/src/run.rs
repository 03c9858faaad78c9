//! One live run: starts processes and clients, injects faults, waits for recovery and checks the
//! result.

use crate::clock::RunClock;
use crate::cluster::Cluster;
use crate::host::time_sync;
use crate::journal;
use crate::nemesis::Faults;
use crate::plan::Plan;
use crate::report::{Report, RunLog, RunLogLine};
use crate::workers::{STABLE_TIME, Workers};
use anyhow::{Context, Result, bail};
use api_types::kv::Record;
use base::types::Consistency;
use base::types::Revision;
use client::watch::WatchUpdate;
use client::{Client, Options, Page, Range, ReadOptions};
use futures::future::join_all;
use rt::{Env, TaskGroup, real};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;
use workloads::check::WatchStep;
use workloads::clients::{
    ClientHistory, Driver, HistoryRecorder, SharedClock, StartCounts, to_entry, to_watch_step,
    watch_keys,
};
use workloads::history::{Entry, Event, Key};
use workloads::measure::{self, JournalEvent, MEASURES, RunObservations};
use workloads::nemesis::{Nemesis, Period};
use workloads::sampling::PlannedStep;
use workloads::service_measures::Evidence as WorkerEvidence;
use workloads::verdict::{self, CheckInput};

/// Timeout until a new cluster has a leader that all managers know.
const FORM_MAX: Duration = Duration::from_secs(30);
/// Timeout until all managers agree after the faults, as in simulation.
const CONVERGE_MAX: Duration = Duration::from_secs(30);
/// Polling interval for agreement.
const AGREEMENT_POLL: Duration = Duration::from_millis(50);
/// Interval at which the supervisor checks the processes.
const SUPERVISE: Duration = Duration::from_millis(250);
/// Interval between two test writes to the disk.
const DISK_PROBE: Duration = Duration::from_millis(250);
/// Time for watchers to receive the last changes.
const WATCH_GRACE: Duration = Duration::from_millis(500);
/// Timeout for reading the final data.
const READ_MAX: Duration = Duration::from_secs(30);

/// Everything that a run needs.
struct RunContext {
    /// The real runtime environment.
    env: Env,
    /// Background tasks of the clients.
    tasks: TaskGroup,
    cluster: Cluster,
    /// Workers and services, if the scenario has any.
    workers: Option<Workers>,
}

/// Observations of the part with faults, for measures.
struct FaultPhase {
    /// The clients' history.
    client_history: ClientHistory,
    /// Times of labelled steps.
    labels: BTreeMap<String, Period>,
    /// Observations of workers and tasks, if there are any.
    workers: Option<WorkerEvidence>,
}

impl Drop for RunContext {
    /// Kills all processes, even if the run is dropped half-way. Background tasks that hold a clone
    /// of the cluster would keep the processes alive.
    fn drop(&mut self) {
        self.cluster.kill_all();
        self.workers.iter().for_each(Workers::stop);
    }
}

/// Runs `plan` with `program` as every node. `dir` belongs to this run.
pub(crate) async fn run(plan: &Plan, program: PathBuf, dir: &Path) -> Result<Report> {
    let env = real::env("live")?;
    let (tasks, clock, run_log) = (TaskGroup::default(), RunClock::start(), RunLog::default());
    let parts = (clock, run_log.clone());
    let cluster = Cluster::create(plan, dir, program, (&env, &tasks), parts)?;
    let workers = match plan.workers {
        0 => None,
        _ => Some(Workers::create(&cluster, dir).await?),
    };
    let context = RunContext {
        env,
        tasks,
        cluster,
        workers,
    };
    let (disk_probe, worst_sync_us) = start_disk_probe(dir);
    for name in context.cluster.names() {
        context.cluster.start(&name);
    }
    let mut report = Report {
        commit: sim_launch::commit(),
        ..Report::default()
    };
    let formed = wait_for_agreement(&context.cluster, FORM_MAX)
        .await
        .is_some();
    let mut seen = None;
    if !formed {
        let why = context.cluster.describe_disagreement().await;
        run_log.fail(format!("the cluster did not start correctly: {why}"));
    } else if let Some(Err(error)) = start_workers(plan, &context).await {
        run_log.fail(format!("the workers did not start correctly: {error:#}"));
    } else if run_log.data().failures.is_empty() {
        seen = Some(run_with_faults(plan, &context, &mut report).await);
    }
    if let Some(workers) = &context.workers {
        workers.log_events().await;
    }
    context.cluster.stop_all().await;
    context.workers.iter().for_each(Workers::stop);
    context.tasks.stop().await;
    let events = context.cluster.journal_events();
    disk_probe.abort();
    report.worst_sync = Duration::from_micros(worst_sync_us.load(Ordering::Relaxed));
    report.length = clock.now();
    report.run_log = run_log.data();
    if let Some(seen) = &seen {
        check_expectations(plan, &events, seen, &mut report);
    }
    log_journal(&events, &mut report);
    Ok(report)
}

/// Starts workers and services, if the scenario has any.
async fn start_workers(plan: &Plan, context: &RunContext) -> Option<Result<()>> {
    let workers = context.workers.as_ref()?;
    Some(workers.start(plan).await)
}

/// Waits until all managers agree. Returns the time it took, or `None` after `longest`.
async fn wait_for_agreement(cluster: &Cluster, longest: Duration) -> Option<Duration> {
    let start = cluster.clock.now();
    while cluster.clock.now() - start < longest {
        cluster.supervise();
        if cluster.agrees().await {
            return Some(cluster.clock.now() - start);
        }
        tokio::time::sleep(AGREEMENT_POLL).await;
    }
    None
}

/// Runs clients and faults, then waits for recovery and checks the result.
async fn run_with_faults(plan: &Plan, context: &RunContext, report: &mut Report) -> FaultPhase {
    let (cluster, run_log) = (&context.cluster, &context.cluster.run_log);
    let start = cluster.clock.now();
    let (recorder, done) = (HistoryRecorder::default(), Arc::new(AtomicBool::new(false)));
    let clients = start_clients(plan, start, context, &recorder, &done);
    let watchers = start_watchers(plan, context, &recorder);
    let supervisor = start_supervisor(cluster.clone());
    let faults = Faults::new(cluster.clone(), context.workers.clone(), plan.seed);
    let nemesis = Nemesis::new(faults, plan.nodes);
    let steps: Vec<PlannedStep> = plan.possible_steps().cloned().collect();
    nemesis.run(&steps, start, plan.duration).await;
    nemesis.host.heal();
    let calm = cluster.clock.now();
    done.store(true, Ordering::Relaxed);
    for ended in join_all(clients).await {
        if let Err(error) = ended {
            run_log.fail(format!("a client failed: {error}"));
        }
    }
    supervisor.abort();
    match wait_for_agreement(cluster, CONVERGE_MAX).await {
        Some(took) => {
            let took_ms = took.as_secs_f64() * 1_000.0;
            report.measures.insert("converged_ms".to_owned(), took_ms);
            if let Some(workers) = &context.workers {
                wait_converged(plan, workers, cluster, report).await;
            }
            tokio::time::sleep(WATCH_GRACE).await;
            watchers.iter().for_each(JoinHandle::abort);
            if let Err(error) = check_history(context, &recorder.history(), report).await {
                run_log.fail(format!("the result could not be checked: {error:#}"));
            }
        }
        None => {
            let why = cluster.describe_disagreement().await;
            let what = "the cluster did not recover within";
            run_log.fail(format!("{what} {CONVERGE_MAX:?} after the faults: {why}"));
        }
    }
    watchers.iter().for_each(JoinHandle::abort);
    let client_history = recorder.history();
    report.operations = client_history.operations.len() as u64;
    report.acknowledged = client_history.acknowledged.len() as u64;
    report.errors.clone_from(&client_history.errors);
    report.first_errors.clone_from(&client_history.first_errors);
    let happened = nemesis.fault_log();
    let workers = context.workers.as_ref().map(|workers| {
        let evidence = workers.evidence((start, calm));
        report
            .measures
            .extend(workers.check(&evidence, &happened.faults));
        evidence
    });
    FaultPhase {
        client_history,
        labels: happened.labels,
        workers,
    }
}

/// Waits until services have converged after the faults, and checks that they stay so.
async fn wait_converged(plan: &Plan, workers: &Workers, cluster: &Cluster, report: &mut Report) {
    let Some(took) = workers.wait_converged("after the faults").await else {
        return;
    };
    let took_ms = took.as_secs_f64() * 1_000.0;
    let key = "services_converged_after_faults_ms".to_owned();
    report.measures.insert(key, took_ms);
    workers
        .check_stays_converged(STABLE_TIME.min(plan.duration))
        .await;
    // The log may have grown meanwhile. The checks need all managers at the same entry. Services
    // whose tasks restart all the time are an exception.
    wait_for_agreement(cluster, CONVERGE_MAX).await;
}

/// Starts the clients.
fn start_clients(
    plan: &Plan,
    start: Duration,
    context: &RunContext,
    recorder: &HistoryRecorder,
    done: &Arc<AtomicBool>,
) -> Vec<JoinHandle<()>> {
    let (clock, names) = (context.cluster.clock, context.cluster.names());
    let shared: SharedClock = Arc::new(move || clock.nanos());
    let of = context.cluster.clone();
    let start_counts: StartCounts = Arc::new(move |place| of.start_count(&names[place]));
    let mut client_config = plan.client_config.clone();
    for (from, to) in &mut client_config.busy {
        (*from, *to) = (*from + start, *to + start);
    }
    let client = |number| {
        let driver = Driver::new(
            number,
            &context.env,
            &context.tasks,
            context.cluster.endpoints(),
            client_config.clone(),
            Arc::clone(&shared),
            Arc::clone(&start_counts),
            recorder.clone(),
        );
        let done = Arc::clone(done);
        tokio::spawn(driver.run(move || done.load(Ordering::Relaxed)))
    };
    (1..=u64::from(plan.clients)).map(client).collect()
}

/// Starts the watchers. The caller aborts them.
fn start_watchers(
    plan: &Plan,
    context: &RunContext,
    recorder: &HistoryRecorder,
) -> Vec<JoinHandle<()>> {
    let watcher = |number| {
        let name = format!("w{number}");
        let client = reader(context, &name, context.cluster.endpoints());
        let (recorder, env) = (recorder.clone(), context.env.clone());
        // The watcher is aborted after the clients have ended, so that it receives their last
        // changes.
        tokio::spawn(watch_keys(client, name, recorder, env, || false))
    };
    (1..=plan.watchers).map(watcher).collect()
}

/// Creates a client that only reads.
fn reader(context: &RunContext, name: &str, endpoints: Vec<String>) -> Client {
    let options = Options {
        sessions: false,
        stream: format!("reader {name}"),
        ..Options::default()
    };
    Client::with_options(&context.env, &context.tasks, endpoints, options)
}

/// Starts periodic test writes under `dir`. The returned cell holds the longest time, microseconds.
fn start_disk_probe(dir: &Path) -> (JoinHandle<()>, Arc<AtomicU64>) {
    let (dir, worst) = (dir.to_owned(), Arc::new(AtomicU64::new(0)));
    let cell = Arc::clone(&worst);
    let probe = tokio::spawn(async move {
        loop {
            let dir = dir.clone();
            let asked = tokio::task::spawn_blocking(move || time_sync(&dir)).await;
            // A disk that fails test writes fails the nodes too, and they report it.
            if let Ok(Ok(took)) = asked {
                let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
                cell.fetch_max(took_us, Ordering::Relaxed);
            }
            tokio::time::sleep(DISK_PROBE).await;
        }
    });
    (probe, worst)
}

/// Starts the supervisor.
fn start_supervisor(cluster: Cluster) -> JoinHandle<()> {
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(SUPERVISE).await;
            cluster.supervise();
        }
    })
}

/// Checks the clients' history against the final data of the cluster.
async fn check_history(
    context: &RunContext,
    client_history: &ClientHistory,
    report: &mut Report,
) -> Result<()> {
    let (cluster, run_log) = (&context.cluster, &context.cluster.run_log);
    let asker = reader(context, "judge", cluster.endpoints());
    let reading = async {
        let finals = read_all_keys(&asker, Consistency::Linearizable).await?;
        let log = read_changes(&asker, finals.revision).await?;
        anyhow::Ok((finals, log))
    };
    let (finals, log) = tokio::time::timeout(READ_MAX, reading)
        .await
        .context("reading the final data took too long")??;
    let evidence = CheckInput {
        client_history,
        log: &log,
        final_state: &finals.entries,
        // Nothing is compacted in a live run.
        compacted: 0,
    };
    let judged = verdict::check_history(&evidence);
    report.measures.extend(judged.measures);
    judged
        .failures
        .into_iter()
        .for_each(|failure| run_log.fail(failure.text));
    judged
        .probes
        .into_iter()
        .for_each(|probe| run_log.probe(probe));
    for (name, endpoint) in cluster.names().into_iter().zip(cluster.endpoints()) {
        let client = reader(context, &name, vec![endpoint]);
        let its = read_all_keys(&client, Consistency::Local).await?;
        // A lease may have expired between the two reads. Then the comparison proves nothing.
        if its.revision == finals.revision && its.entries != finals.entries {
            run_log.fail(format!(
                "{name} has other values than the leader at {}",
                its.revision
            ));
        }
    }
    Ok(())
}

/// All keys at one revision.
struct AllKeys {
    entries: BTreeMap<Key, Entry>,
    revision: Revision,
}

/// Reads all keys page by page, all pages at the revision of the first.
async fn read_all_keys(client: &Client, consistency: Consistency) -> Result<AllKeys> {
    let mut entries = BTreeMap::new();
    let (mut page, mut revision) = (Page::default(), None);
    loop {
        let reading = ReadOptions {
            consistency,
            revision,
        };
        let answer = client.range(&Range::All, &page, reading).await?;
        let at = *revision.get_or_insert(answer.fresh.revision);
        let last = answer
            .found
            .kvs
            .last()
            .and_then(|record| record.key.clone());
        entries.extend(answer.found.kvs.iter().filter_map(keyed));
        match last {
            Some(last) if answer.found.more => page.after = Some(last.into()),
            _ => {
                return Ok(AllKeys {
                    entries,
                    revision: at,
                });
            }
        }
    }
}

/// Converts a record to the types of the history.
fn keyed(record: &Record) -> Option<(Key, Entry)> {
    Some((Key(record.key.clone()?), to_entry(record)?))
}

/// Reads all changes up to `last`, with a watch from the first revision.
async fn read_changes(client: &Client, last: Revision) -> Result<Vec<Event>> {
    let mut log = Vec::new();
    let mut watch = client.watch(&Range::All, Some(Revision(1))).await?;
    loop {
        let step = match watch.next().await? {
            WatchUpdate::Put(change) => to_watch_step(&change, false),
            WatchUpdate::Delete(change) => to_watch_step(&change, true),
            WatchUpdate::Progress(revision) if revision >= last => break,
            WatchUpdate::Progress(_) => continue,
        };
        match step {
            Some(WatchStep::Event(event)) => log.push(event),
            _ => bail!("a change has no key, or its value is not text"),
        }
    }
    // Writes that happened while the log was read are not checked.
    log.retain(|event| event.revision <= last.0);
    Ok(log)
}

/// Measures the scenario's expectations and checks their bounds.
fn check_expectations(
    plan: &Plan,
    events: &[JournalEvent],
    observed: &FaultPhase,
    report: &mut Report,
) {
    let labels = &observed.labels;
    let seen = RunObservations {
        journal: events,
        acknowledged: &observed.client_history.acknowledged,
        now: report.length,
    };
    let of_tasks = |expectation: &scenarios::Expectation, span| {
        let workers = observed.workers.as_ref()?;
        workers.compute(&expectation.measure, expectation.service.as_deref(), span)
    };
    let of_this_profile = |profile: &Option<String>| {
        profile
            .as_ref()
            .is_none_or(|profile| profile == plan.profile_name())
    };
    let expectations = plan.scenario.expect.iter();
    for expectation in expectations.filter(|expectation| of_this_profile(&expectation.profile)) {
        let name = &expectation.measure;
        let span = match &expectation.after {
            None => None,
            // This seed skipped the step.
            Some(label) if !labels.contains_key(label) => continue,
            Some(label) => Some(labels[label]),
        };
        let key = expectation.key();
        let judged = report.measures.get(&key).copied();
        let taken = || measure::compute(name, span, &seen).or_else(|| of_tasks(expectation, span));
        let Some(value) = judged.or_else(taken) else {
            let known = MEASURES
                .iter()
                .chain(&workloads::service_measures::MEASURES);
            let why = if known.copied().any(|measure| measure == name) {
                "nothing to measure in this run"
            } else {
                "only the simulator can measure it"
            };
            let line = format!("{} ({}): {why}", expectation.id, expectation.text);
            report.unmeasured.push(line);
            continue;
        };
        report.measures.insert(key, value);
        report.measured.push((expectation.clone(), value));
        report
            .run_log
            .failures
            .extend(expectation.violation(value).map(|failure| failure.text));
    }
}

/// Adds journal events to the run's log. A membership change is added once, when the first node
/// applies it.
fn log_journal(events: &[JournalEvent], report: &mut Report) {
    let mut membership = String::new();
    for entry in events {
        if let Some(text) = journal::describe(&entry.event) {
            let is_membership = matches!(entry.event, rt::Event::MembershipChanged { .. });
            if is_membership && std::mem::replace(&mut membership, text.clone()) == text {
                continue;
            }
            let (at, place) = (entry.at, entry.place.clone());
            report.run_log.lines.push(RunLogLine { at, place, text });
        }
    }
    report.run_log.lines.sort_by_key(|line| line.at);
}
