//! Checks at the end of a run, and the measures that the scenario expects.

use crate::cluster::Cluster;
use crate::nemesis::CommandRun;
use crate::run::ending::eventually;
use crate::run::report::Report;
use crate::trace::Recorder;
use crate::workers::service_measures::{self, Evidence};
use base::types::Role;
use manager_api::{Condition, Status};
use scenarios::{Failure, Scenario, failure};
use std::time::Duration;
use workloads::keys::history::History;
pub use workloads::measure::MEASURES;
use workloads::measure::{self, RunObservations};
use workloads::nemesis::FaultLog;
use workloads::streams::measures::MEASURES as STREAM_MEASURES;

/// Succeeds if all members run, follow one leader, and have applied the same log.
pub fn agreement(cluster: &Cluster) -> Result<(), Failure> {
    let (members, mut statuses) = (cluster.member_names(), cluster.statuses());
    statuses.retain(|(name, _)| members.contains(name));
    if agree(&statuses, members.len()) {
        return Ok(());
    }
    Err(failure!(
        "the cluster did not converge: {}",
        describe_disagreement(cluster)
    ))
}

/// Waits for [`agreement`], and restarts processes that exit meanwhile.
pub async fn converge(cluster: &Cluster) -> Result<(), Failure> {
    eventually(async || {
        cluster.supervise().await;
        agreement(cluster)
    })
    .await
}

/// Compares what the members have in memory. The hash of the state covers only what is stored.
pub fn compare_fleets(cluster: &Cluster) {
    let names = cluster.member_names();
    let fleet_of = |name: &String| Some((name.clone(), cluster.handle(name)?.cluster()));
    let states: Vec<_> = names.iter().filter_map(fleet_of).collect();
    for pair in states.windows(2) {
        let [first, other] = [&pair[0], &pair[1]].map(|(name, state)| (name.as_str(), &**state));
        if let Some(difference) = crate::oracle::fleet::compare(first, other) {
            cluster.recorder.fail(difference);
        }
    }
}

/// Whether all members run, know one leader, are voters, and have applied the same entry.
fn agree(statuses: &[(String, Status)], nodes: usize) -> bool {
    let Some((_, first)) = statuses.first() else {
        return false;
    };
    statuses.len() == nodes
        && first.leader.0 != 0
        && first.members.len() == nodes
        && first
            .members
            .iter()
            .all(|member| member.role != Role::Learner)
        && statuses.iter().all(|(_, status)| {
            status.condition == Condition::Running
                && status.leader == first.leader
                && status.term == first.term
                && status.applied_index == first.applied_index
                && status.applied_index == status.commit_index
                && status.last_index == first.last_index
                && status.members.len() == nodes
        })
}

/// Describes the state of nodes that do not agree.
pub fn describe_disagreement(cluster: &Cluster) -> String {
    let mut parts = Vec::new();
    for name in cluster.manager_names() {
        match cluster.handle(&name).map(|handle| handle.status()) {
            None => parts.push(format!("{name} is not running")),
            Some(status) => parts.push(format!(
                "{name}: {:?}, {} in term {}, leader {}, applied {} of {}, log to {}, {} members",
                status.condition,
                status.role,
                status.term,
                status.leader,
                status.applied_index,
                status.commit_index,
                status.last_index,
                status.members.len()
            )),
        }
    }
    parts.join("; ")
}

/// How long after a fault a slot may still have two tasks: a new leader is elected, the worker
/// finds a manager that responds (8 s until it drops a dead connection, a pause of 5 s, a call of 3
/// s) and registers; then a process gets its grace period of 10 s.
const SLOT_OVERLAP_GRACE: Duration = Duration::from_secs(30);

/// A snapshot suspends the health checks of its stack for this long, so a new task is ready later.
const CHECKS_SUSPENDED: Duration = Duration::from_secs(5);

/// Checks the processes that workers really ran. `freezes` are the times of volume snapshots.
pub fn check_tasks(
    evidence: &Evidence,
    happened: &FaultLog,
    freezes: &[Duration],
    report: &mut Report,
    recorder: &Recorder,
) {
    let faults = happened.faults.iter();
    let excused: Vec<_> = faults
        .map(|(begin, end)| (*begin, *end + SLOT_OVERLAP_GRACE))
        .chain(freezes.iter().map(|at| (*at, *at + CHECKS_SUSPENDED)))
        .collect();
    let judged = service_measures::check_processes(evidence, &excused);
    report.measures.extend(judged.measures);
    judged
        .failures
        .into_iter()
        .for_each(|failure| recorder.fail(failure));
    judged
        .probes
        .into_iter()
        .for_each(|probe| recorder.sometimes(probe));
}

/// Takes the measures that the scenario expects, and compares them with the bounds.
pub fn check_expectations(
    scenario: &Scenario,
    happened: &FaultLog,
    (history, evidence): (&History, &Evidence),
    report: &mut Report,
    recorder: &Recorder,
) {
    for expectation in &scenario.expect {
        if expectation
            .profile
            .as_ref()
            .is_some_and(|profile| *profile != report.profile)
        {
            continue;
        }
        let key = expectation.key();
        if !report.measures.contains_key(&key) {
            let span = match &expectation.after {
                Some(label) => match happened.labels.get(label) {
                    Some(span) => Some(*span),
                    // The step did not happen with this seed.
                    None => continue,
                },
                None => None,
            };
            let (measure, of) = (&expectation.measure, expectation.service.as_deref());
            let taken = match measure.as_str() {
                "command_ms" => slowest(
                    &report.commands,
                    span.unwrap_or(evidence.fault_span),
                    evidence.fault_span.0,
                ),
                measure if service_measures::MEASURES.contains(&measure) => {
                    evidence.compute(measure, of, span)
                }
                // The ending takes at most one of them.
                "recovered_ms" | "recovered_with_volumes_ms" => None,
                // The observer of streams has taken those that this run has.
                measure if STREAM_MEASURES.contains(&measure) => None,
                // Runs with workers have taken them.
                measure if crate::traffic::MEASURES.contains(&measure) => None,
                crate::traffic::floating_ip::MOVES => None,
                // Only runs with lasting faults have them.
                measure if crate::availability::MEASURES.contains(&measure) => None,
                // Runs without authentication do not have them.
                measure if crate::access::MEASURES.contains(&measure) => None,
                measure => compute(measure, span, history, recorder),
            };
            let Some(value) = taken else {
                continue;
            };
            report.measures.insert(key.clone(), value);
        }
        let value = report.measures[&key];
        if let Some(broken) = expectation.violation(value) {
            recorder.fail(broken);
        }
    }
}

/// All measures that expectations can use.
pub fn all_measures() -> Vec<&'static str> {
    let of_nodes = MEASURES.into_iter().chain(COMMAND_MEASURES);
    let of_nodes = of_nodes
        .chain(LEADER_MEASURES)
        .chain(crate::access::MEASURES)
        .chain(crate::traffic::MEASURES)
        .chain([crate::traffic::floating_ip::MOVES])
        .chain(crate::availability::MEASURES)
        .chain(STREAM_MEASURES)
        .chain(crate::procedure::MEASURES)
        .chain(crate::sites::MEASURES);
    of_nodes.chain(service_measures::MEASURES).collect()
}

/// Measures of the leadership checker and of the ending.
pub const LEADER_MEASURES: [&str; 3] =
    ["leaderless_ms", "recovered_ms", "recovered_with_volumes_ms"];

/// Measures of operators' commands.
pub const COMMAND_MEASURES: [&str; 1] = ["command_ms"];

/// Duration of the slowest command that started within a span, milliseconds; commands count from
/// `start`.
fn slowest(
    commands: &[CommandRun],
    (begin, end): (Duration, Duration),
    start: Duration,
) -> Option<f64> {
    let at = |command: &CommandRun| start + Duration::from_millis(command.at_ms);
    let within = commands
        .iter()
        .filter(|command| at(command) >= begin && at(command) < end);
    within.map(|command| command.took_ms).reduce(f64::max)
}

/// Takes one measure of nodes and clients; none if this run has nothing to measure.
fn compute(
    name: &str,
    span: Option<(Duration, Duration)>,
    history: &History,
    recorder: &Recorder,
) -> Option<f64> {
    assert!(MEASURES.contains(&name), "unknown measure '{name}'");
    let now = recorder.now();
    recorder.read(|recorded| {
        let seen = RunObservations {
            journal: recorded.events,
            acknowledged: &history.acknowledged,
            now,
        };
        measure::compute(name, span, &seen)
    })
}
