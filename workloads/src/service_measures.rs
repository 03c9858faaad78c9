//! Measures of services, tasks and workers. The inputs are the processes that ran and the states
//! that managers reported.
//!
//! Pure: no clock, no I/O.

use crate::calls::{self, Call};
use crate::check::CheckResults;
use crate::check::tasks;
use crate::concurrency;
use crate::ledger::{DONE, KILLED, LEASE_ENDED, STOPPED, TaskProcess};
use crate::samples::{ObservedEvent, ServiceSample, UNSTABLE, wanted};
use fleet::Fleet;
use scenarios::{Failure, failure};
use scheduler::model::Status;
use service::Spec;
use service::State;
use service::spec::{Amounts, Restart};
use service::status::Phase;
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Names of the measures, in the order in which the docs describe them.
pub const MEASURES: [&str; 26] = [
    "worker_down_ms",
    "workers_down",
    "services_converged_ms",
    "services_converged_after_ms",
    "tasks_missing",
    "tasks_excess",
    "port_users",
    "reserved_percent",
    "task_starts",
    "task_failures",
    "task_restart_ms",
    "task_restart_delay_ms",
    "stop_ms",
    "drain_ms",
    "writers_at_once",
    "forced_removal_overlap_ms",
    "services_converged_after_faults_ms",
    "calls_lost",
    "calls_lost_percent",
    "calls_retried_percent",
    "call_ms",
    "call_gap_ms",
    "slot_tasks",
    "task_starts_after",
    "rollouts_failed",
    "canary_monitored_ms",
];

/// Reserve for messages during a replacement: a few round trips, and the batching of log entries.
const MESSAGES_MAX: Duration = Duration::from_secs(5);

/// Accuracy with which a worker knows how long a process ran.
const SEEN: Duration = Duration::from_secs(1);

/// Time after a step in which its effects may still start processes.
const EFFECT_TIME: Duration = Duration::from_secs(5);

/// Longest restart delay of a task, with a reserve.
const RESTART_DELAY_MAX: Duration = Duration::from_secs(65);

/// Observations of a run, for measures.
pub struct Evidence {
    /// Processes that ran.
    pub runs: Vec<TaskProcess>,
    /// States of services.
    pub samples: Vec<ServiceSample>,
    /// Events.
    pub events: Vec<ObservedEvent>,
    /// Results of users' calls.
    pub calls: Vec<Call>,
    /// Largest number of tasks of one slot, ended ones included.
    pub slot_tasks: usize,
    /// Specification of each service at the end.
    pub specs: BTreeMap<String, Arc<Spec>>,
    /// Capacity of each machine, if known.
    pub capacity: Option<Amounts>,
    /// The part with faults. Measures without a step refer to it.
    pub fault_span: (Duration, Duration),
    /// End of the run.
    pub end: Duration,
}

impl Evidence {
    /// Computes one measure over `span`. `service` selects one service, for measures of calls and
    /// copies. Returns `None` if there is nothing to measure.
    pub fn compute(
        &self,
        measure: &str,
        service: Option<&str>,
        span: Option<(Duration, Duration)>,
    ) -> Option<f64> {
        let (begin, end) = span.unwrap_or(self.fault_span);
        let within = |at: Duration| at >= begin && at < end;
        match measure {
            "worker_down_ms" => Some(millis(self.first_down(begin).unwrap_or(self.end) - begin)),
            "workers_down" => {
                let down = self.events.iter().filter(|note| {
                    matches!(note, ObservedEvent::Worker { at, status: Status::Down, .. } if within(*at))
                });
                Some(down.count() as f64)
            }
            "services_converged_ms" => self.converged_from(begin).map(|at| millis(at - begin)),
            "services_converged_after_ms" => self.converged_at(end).map(|at| millis(at - end)),
            "tasks_missing" => Some(self.missing_processes(service, begin, end)),
            "tasks_excess" => Some(self.excess_processes(service, begin, end)),
            "port_users" => Some(concurrency::port_users(&self.runs, (begin, end))),
            "reserved_percent" => {
                let capacity = self.capacity?;
                Some(concurrency::reserved_percent(
                    &self.runs,
                    capacity,
                    (begin, end),
                ))
            }
            "task_starts" => {
                // Include processes that were started because a node came back at the end of the
                // span.
                let end = span.map_or(end, |(_, end)| end + EFFECT_TIME);
                let begun = |run: &&TaskProcess| {
                    (begin..end).contains(&run.started)
                        && service.is_none_or(|name| run.service == name)
                };
                Some(self.runs.iter().filter(begun).count() as f64)
            }
            "task_failures" => {
                let failed = self.events.iter().filter(|note| {
                    matches!(note, ObservedEvent::Ended { at, state: State::Failed, .. } if within(*at))
                });
                Some(failed.count() as f64)
            }
            "task_restart_ms" => self.restart_time(begin, end),
            "task_restart_delay_ms" => self.restart_delay(begin, end),
            "stop_ms" => {
                let reported = self
                    .runs
                    .iter()
                    .filter(|run| run.stop_requested.is_some_and(within));
                // A process that has not ended yet takes at least until the end of the run.
                let to = |run: &TaskProcess| run.ended.unwrap_or(self.end);
                let spans = reported
                    .filter_map(|run| Some(millis(to(run).saturating_sub(run.stop_requested?))));
                spans.reduce(f64::max)
            }
            "drain_ms" => {
                let mut drained = self.events.iter().filter_map(|note| match note {
                    ObservedEvent::Drained { at, .. } if *at >= begin => Some(*at),
                    _ => None,
                });
                Some(millis(drained.next().unwrap_or(self.end) - begin))
            }
            of_calls if of_calls.starts_with("call") => {
                calls::compute(&self.calls, of_calls, service, (begin, end))
            }
            "slot_tasks" => Some(self.slot_tasks as f64),
            "task_starts_after" => {
                let begun =
                    |run: &&TaskProcess| run.started >= end && run.started < end + EFFECT_TIME;
                Some(self.runs.iter().filter(begun).count() as f64)
            }
            "rollouts_failed" => {
                let failed = self.events.iter().filter(|note| {
                    let ObservedEvent::Rollout { at, phase, .. } = note else {
                        return false;
                    };
                    within(*at) && matches!(phase, Phase::Paused | Phase::RollingBack)
                });
                Some(failed.count() as f64)
            }
            "canary_monitored_ms" => {
                let watched = self.events.iter().filter_map(|note| match note {
                    ObservedEvent::CanaryPassed { at, watched, .. } if *at >= begin => {
                        Some(millis(*watched))
                    }
                    _ => None,
                });
                watched.reduce(f64::min)
            }
            _ => None,
        }
    }

    /// When the first worker was marked down at or after `begin`.
    fn first_down(&self, begin: Duration) -> Option<Duration> {
        let mut down = self.events.iter().filter_map(|note| match note {
            ObservedEvent::Worker {
                at,
                status: Status::Down,
                ..
            } if *at >= begin => Some(*at),
            _ => None,
        });
        down.next()
    }

    /// When all services had converged again after `begin`. Returns `begin` if none was disturbed.
    fn converged_from<'a>(&'a self, begin: Duration) -> Option<Duration> {
        let mut broken: BTreeSet<&str> = BTreeSet::new();
        let (earlier, later): (Vec<&ServiceSample>, Vec<&ServiceSample>) =
            self.samples.iter().partition(|look| look.at < begin);
        let note = |broken: &mut BTreeSet<&'a str>, look: &'a ServiceSample| {
            if look.is_converged() {
                broken.remove(look.service.as_str());
            } else {
                broken.insert(&look.service);
            }
        };
        earlier.into_iter().for_each(|look| note(&mut broken, look));
        let mut was_broken = !broken.is_empty();
        let mut since = begin;
        for look in later {
            // States with the same time belong to one change.
            if was_broken && broken.is_empty() && look.at > since {
                return Some(since);
            }
            note(&mut broken, look);
            was_broken |= !broken.is_empty();
            since = look.at;
        }
        match (broken.is_empty(), was_broken) {
            (true, true) => Some(since),
            (true, false) => Some(begin),
            (false, _) => None,
        }
    }

    /// The first time at or after `begin` at which all services have converged.
    fn converged_at(&self, begin: Duration) -> Option<Duration> {
        let mut broken: BTreeSet<&str> = BTreeSet::new();
        let mut since = begin;
        for look in &self.samples {
            // States with the same time belong to one change.
            if look.at > begin && look.at > since && broken.is_empty() {
                return Some(since);
            }
            if look.is_converged() {
                broken.remove(look.service.as_str());
            } else {
                broken.insert(&look.service);
            }
            since = since.max(look.at);
        }
        broken.is_empty().then_some(since)
    }

    /// Names of all services, or only `service`.
    fn names<'a>(&'a self, service: Option<&'a str>) -> BTreeSet<&'a str> {
        let all = self.samples.iter().map(|look| look.service.as_str());
        all.filter(|name| service.is_none_or(|service| service == *name))
            .collect()
    }

    /// Largest number of processes above the maximum (wanted plus surge). Stopping processes count
    /// until they have ended.
    fn excess_processes(&self, service: Option<&str>, begin: Duration, end: Duration) -> f64 {
        let mut worst = 0;
        for name in self.names(service) {
            let mine = self
                .samples
                .iter()
                .rev()
                .filter(|look| look.service == name);
            for (at, many) in concurrency::running_counts(&self.runs, name, (begin, end)) {
                let look = mine.clone().find(|look| look.at <= at);
                let most = look.map_or(usize::MAX, |look| look.wanted + look.surge_max);
                worst = worst.max(many.saturating_sub(most));
            }
        }
        worst as f64
    }

    /// Largest number of missing processes, compared with the minimum (wanted minus unavailable).
    fn missing_processes(&self, service: Option<&str>, begin: Duration, end: Duration) -> f64 {
        let names = self.names(service);
        let mut worst = 0;
        for name in names {
            let serving = tasks::serving(&self.runs, name, self.end);
            let mine: Vec<&ServiceSample> = self
                .samples
                .iter()
                .filter(|look| look.service == name)
                .collect();
            let moments = serving.iter().map(|(at, _)| *at);
            let moments = moments
                .chain([begin])
                .filter(|at| *at >= begin && *at < end);
            for at in moments {
                let many = serving
                    .iter()
                    .rev()
                    .find(|(from, _)| *from <= at)
                    .map_or(0, |(_, many)| *many);
                let look = mine.iter().rev().find(|look| look.at <= at);
                let least = look.map_or(0, |look| look.wanted.saturating_sub(look.unavailable_max));
                worst = worst.max(i64::try_from(least).unwrap_or(i64::MAX) - many);
            }
        }
        worst as f64
    }

    /// Longest time from an unrequested end of a process to the next attempt of its task,
    /// milliseconds.
    fn restart_time(&self, begin: Duration, end: Duration) -> Option<f64> {
        let mut longest = None;
        for run in &self.runs {
            let Some(ended) = run
                .ended
                .filter(|to| run.stop_requested.is_none() && *to >= begin && *to < end)
            else {
                continue;
            };
            let mut next = self
                .runs
                .iter()
                .filter(|next| next.task == run.task && next.attempt > run.attempt);
            if let Some(next) = next.next() {
                let took = millis(next.started.saturating_sub(ended));
                longest = Some(longest.map_or(took, |known: f64| known.max(took)));
            }
        }
        longest
    }

    /// Longest delay of a restart, milliseconds: from the time at which the restart policy made the
    /// next attempt due until the attempt began.
    fn restart_delay(&self, begin: Duration, end: Duration) -> Option<f64> {
        let mut of_task: BTreeMap<_, Vec<&TaskProcess>> = BTreeMap::new();
        for run in &self.runs {
            of_task.entry(run.task).or_default().push(run);
        }
        let mut longest = None;
        for runs in of_task.values() {
            let Some(policy) = self.specs.get(&runs[0].service).map(|spec| &spec.restart) else {
                continue;
            };
            let mut restarts = 0;
            for (run, next) in runs.iter().zip(&runs[1..]) {
                let Some(ended) = run.ended else { break };
                // The worker measured a slightly shorter or longer run time. Near the window both
                // delays are correct.
                let window = Duration::from_millis(policy.window_ms);
                if ended - run.started >= window + SEEN {
                    restarts = 0;
                }
                let due = ended + pause(policy, restarts);
                // Attempts that could not be started are not recorded. Their time is unknown.
                let is_next = next.attempt == run.attempt + 1;
                if is_next && run.stop_requested.is_none() && ended >= begin && ended < end {
                    let late = millis(next.started.saturating_sub(due));
                    longest = Some(longest.map_or(late, |known: f64| known.max(late)));
                }
                restarts += next.attempt - run.attempt;
            }
        }
        longest
    }
}

/// The specification of each service, by name.
pub fn specs(cluster: &ClusterState) -> BTreeMap<String, Arc<Spec>> {
    let services = cluster.fleet.view.services.values();
    let specs = services.map(|service| Arc::clone(&service.current.spec));
    specs.map(|spec| (spec.name.clone(), spec)).collect()
}

/// The delay of a restart policy after `restarts` restarts.
fn pause(policy: &Restart, restarts: u32) -> Duration {
    let doubled = 1_u64.checked_shl(restarts).unwrap_or(u64::MAX);
    let ms = policy.delay_ms.saturating_mul(doubled);
    Duration::from_millis(ms.min(policy.delay_max_ms))
}

/// Longest time for which two processes may run in one slot without faults
/// (docs/reference/orchestration.md, section 3): until the newer one is ready and has run for the
/// monitor time, plus the grace period of the older one and a reserve for messages. In a ramp, the
/// older one stays for all steps.
fn slot_overlap_max(specs: &BTreeMap<String, Arc<Spec>>, newer: &TaskProcess) -> Duration {
    // A service that was removed meanwhile had the default times.
    let default = Arc::new(Spec::new("", &[]));
    let spec = specs.get(&newer.service).unwrap_or(&default);
    // A step takes its hold, and the time for the samples at both of its ends.
    let ramp_ms = spec.update.ramp.as_ref().map_or(0, |ramp| {
        ramp.steps_percent.len() as u64 * (ramp.hold_ms + 10_000)
    });
    let allowed = Duration::from_millis(spec.update.monitor_ms + ramp_ms + spec.stop_grace_ms);
    newer.ready_after + allowed + MESSAGES_MAX
}

/// Checks the processes that ran. Two processes in one slot are allowed within `excused`, the time
/// of faults and their effects.
pub fn check_processes(evidence: &Evidence, excused: &[(Duration, Duration)]) -> CheckResults {
    let writers = tasks::writer_conflicts(&evidence.runs, evidence.end);
    let mut judged = CheckResults::default();
    let at_once = concurrency::writers_at_once(&evidence.runs, (Duration::ZERO, evidence.end));
    judged
        .measures
        .insert("writers_at_once".to_owned(), at_once);
    if let Some(forced) = tasks::longest_forced_overlap(&evidence.runs, evidence.end) {
        let probe = "a volume had two writers after a worker was removed by force";
        judged.probes.push(probe);
        let measure = "forced_removal_overlap_ms".to_owned();
        judged.measures.insert(measure, millis(forced));
    }
    let attempts = tasks::attempt_conflicts(&evidence.runs, evidence.end);
    let bound = |newer: &TaskProcess| slot_overlap_max(&evidence.specs, newer);
    let doubles = tasks::slot_conflicts(&evidence.runs, bound, excused, evidence.end);
    let failures = &mut judged.failures;
    failures.extend(writers.iter().map(|found| failure!(Writers, "{found}")));
    failures.extend(attempts.iter().map(|found| failure!(OneAttempt, "{found}")));
    failures.extend(doubles.iter().map(|found| failure!(Slots, "{found}")));
    let events = evidence.events.iter();
    judged
        .failures
        .extend(events.filter_map(|note| wrong_completion(note, &evidence.runs)));
    if evidence.runs.iter().any(|run| run.attempt > 1) {
        judged.probes.push("a task was started again on its worker");
    }
    if evidence.runs.iter().any(|run| run.reason == KILLED) {
        judged.probes.push("a task was killed");
    }
    if evidence.runs.iter().any(|run| run.reason == LEASE_ENDED) {
        let probe = "a watchdog killed a task of a paused worker";
        judged.probes.push(probe);
    }
    judged
}

/// Checks a task that managers report as complete: its last process must have ended successfully.
fn wrong_completion(note: &ObservedEvent, runs: &[TaskProcess]) -> Option<Failure> {
    let ObservedEvent::Ended {
        task,
        service,
        state: State::Complete,
        ..
    } = note
    else {
        return None;
    };
    let last = runs.iter().rev().find(|run| run.task == *task);
    let why = last.map_or("never started", |run| run.reason.as_str());
    let well = [DONE, STOPPED].contains(&why);
    (!well).then(|| {
        failure!(ExitReports, "ends_as_reported: task {task} of {service} is reported as complete, but its last process ended with: {why}")
    })
}

/// Describes everything that has not converged at `now`: services, unwanted or missing processes,
/// and workers that run (not `is_off`) but are not ready. Restless services are ignored.
pub fn not_converged(
    cluster: &ClusterState,
    runs: &[TaskProcess],
    now: Duration,
    is_off: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut wrong = unconverged_services(cluster);
    let minute = |log_ms| cluster.fleet.view.calendar.date_ms(log_ms) / 60_000;
    for job in cluster.fleet.view.services.values() {
        let (spec, tasks) = (&job.current.spec, || {
            cluster.fleet.view.tasks.of_service(job.id)
        });
        let last_ms = tasks()
            .map(|task| task.changed_ms)
            .fold(job.rollout.started_ms, u64::max);
        if spec.schedule.as_deref() == Some("* * * * *")
            && spec.labels.contains_key(UNSTABLE)
            && minute(last_ms) < minute(cluster.newest_ms())
            && tasks().all(|task| task.state.is_end())
        {
            wrong.push(format!("the next run of {} is overdue", spec.name));
        }
    }
    for run in runs.iter().filter(|run| run.ended.is_none()) {
        let task = cluster.fleet.view.tasks.get(&run.task);
        if task.is_none_or(|task| !task.is_live()) && !is_unstable(&cluster.fleet, &run.service) {
            wrong.push(format!(
                "task {} of {} runs on {} but is not wanted",
                run.task, run.service, run.host
            ));
        }
    }
    let tasks = cluster.fleet.view.tasks.values();
    for task in tasks.filter(|task| task.is_available()) {
        let mine = || runs.iter().filter(|run| run.task == task.id);
        let ended = mine().filter_map(|run| run.ended).max();
        let is_pausing = ended.is_some_and(|ended| now.saturating_sub(ended) < RESTART_DELAY_MAX);
        let service = cluster.fleet.view.services.get(&task.service);
        let name = service.map_or("", |service| service.current.spec.name.as_str());
        let is_unstable = is_unstable(&cluster.fleet, name);
        // Its worker may be stopping it, and have had no chance to say so.
        let stays = |run: &TaskProcess| run.stop_requested.is_none() || is_unstable;
        let is_there = mine().any(|run| run.ended.is_none() && stays(run));
        if !(is_there || is_pausing && is_unstable) {
            wrong.push(format!(
                "task {} is reported as running but has no process",
                task.id
            ));
        }
    }
    for worker in cluster.fleet.view.workers.values() {
        if worker.status != Status::Ready && !is_off(&worker.name) {
            let (name, status) = (&worker.name, worker.status);
            wrong.push(format!("worker {name} runs but its status is {status:?}"));
        }
        if worker.unreachable_ms.is_some() && !is_off(&worker.name) {
            wrong.push(format!(
                "worker {} runs but is marked unreachable",
                worker.name
            ));
        }
    }
    wrong
}

/// Describes the first process in `begun` that was started without a reason.
pub fn needless_start(cluster: &ClusterState, begun: &[TaskProcess]) -> Option<String> {
    let run = begun
        .iter()
        .find(|run| !is_unstable(&cluster.fleet, &run.service))?;
    Some(format!(
        "task {}.{} of {} was started on {} without a reason",
        run.task, run.attempt, run.service, run.host
    ))
}

/// Whether tasks of this service restart all the time by design.
fn is_unstable(fleet: &Fleet, service: &str) -> bool {
    let service = fleet.service(service);
    service.is_some_and(|service| service.current.spec.labels.contains_key(UNSTABLE))
}

/// Describes the services that have not converged. Restless ones are ignored.
fn unconverged_services(cluster: &ClusterState) -> Vec<String> {
    let mut wrong = Vec::new();
    let services = cluster.fleet.view.services.values();
    for service in services.filter(|service| !service.current.spec.labels.contains_key(UNSTABLE)) {
        let spec = &service.current.spec;
        let mine = || cluster.fleet.view.tasks.of_service(service.id);
        let serving = || mine().filter(|task| task.is_available());
        let slots: BTreeSet<u64> = serving().map(|task| task.slot).collect();
        let wanted = wanted(cluster, service);
        let phase = service.rollout.phase;
        let moving = matches!(phase, Phase::Running | Phase::RollingBack);
        let live = mine().filter(|task| !task.state.is_end()).count();
        let old = serving()
            .filter(|task| task.version != service.current.template_version)
            .count();
        let paused = phase == Phase::Paused;
        if service.removing
            || slots.len() != wanted
            || moving
            || live != wanted
            || (old > 0 && !paused)
        {
            let states: Vec<String> = mine()
                .filter(|task| !task.state.is_end())
                .map(|task| {
                    format!(
                        "{} slot {} {} {:?}{}",
                        task.id,
                        task.slot,
                        task.state,
                        task.desired,
                        if task.lost_ms.is_some() { " lost" } else { "" }
                    )
                })
                .collect();
            wrong.push(format!(
                "{}: {} of {wanted} serve, rollout {phase:?}, {old} old, removing {}: {}",
                spec.name,
                slots.len(),
                service.removing,
                states.join(", ")
            ));
        }
    }
    wrong
}

fn millis(span: Duration) -> f64 {
    span.as_secs_f64() * 1_000.0
}
