//! Finds the conditions of this manager, and those of the cluster as far as it knows them
//! ([`api_types::conditions`]).
//!
//! A task looks at services, topics and failed requests every second, so that `/health` computes
//! nothing that grows with the cluster.

use crate::Api;
use crate::cluster::{crash_loops, exits};
use crate::topics::topic_info;
use crate::traffic::certificates;
use api_types::cluster::DiskSpace;
use api_types::conditions::{ConditionKind as Kind, HealthCondition};
use base::sync::lock;
use base::types::{ServiceId, WorkerId};
use cluster_types::site::SiteRole;
use fleet::Fleet;
use fleet::counts::{TaskCounts, count_tasks};
use kafka::broker::PartitionInfo;
use manager_api::{Condition, Status};
use rt::Instant;
use rt::budget::Purpose;
use scheduler::model::{Service, Status as WorkerStatus};
use service::policy::DegradationLevel;
use state::ClusterState;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use telemetry::{Outcomes, RequestKind};

const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of committed but unapplied entries of a node that counts as ready.
pub(crate) const READY_LAG_MAX: u64 = 1_000;
/// A service without a task counts as down after this time. Updates stop the only one for a moment.
const DOWN_AFTER: Duration = Duration::from_secs(5);
/// A partition whose replicas can elect a leader counts as unavailable after this time without one.
/// Each move to its preferred leader leaves it without one for a moment.
const LEADERLESS_AFTER: Duration = Duration::from_secs(2);
/// Requests fail if at least this share did in each half of the last [`SAMPLES`], percent. An
/// election ends sooner.
const FAILED_PERCENT_MIN: u64 = 5;
const SAMPLES: usize = 7;
/// After a service with more tasks than this, requests get a turn.
const YIELD_TASKS: u64 = 500;
/// A disk is nearly full if more than this share is used, percent, and less than
/// [`FREE_BYTES_MIN`] are free.
pub(crate) const USED_PERCENT_MAX: u64 = 85;
pub(crate) const FREE_BYTES_MIN: u64 = 16 << 30;
const FULL_SOON: Duration = Duration::from_secs(4 * 86_400);
/// A manager usually repairs corruption within seconds, but its disk still needs a look.
const CORRUPTION_SHOWN: Duration = Duration::from_secs(3_600);
/// Longer than the leader waits before it tries another candidate for a promotion.
const ROLE_CHANGE_MS_MAX: u64 = 600_000;

const REJOIN: &str = "if it waits for a token, run `seaworthy cluster invite` on another manager, \
                      and the command that this prints on its machine";

/// What the task has seen.
#[derive(Default)]
pub(crate) struct Observed {
    /// Since when services have had no task.
    without_tasks: BTreeMap<ServiceId, Instant>,
    /// Since when partitions have had no leader.
    without_leader: Leaderless,
    /// The number of objects with each condition of the cluster.
    counts: BTreeMap<Kind, usize>,
    /// Counters at the last looks, oldest first.
    samples: VecDeque<Sample>,
    /// Where and when corruption was last found.
    corruption: Option<(&'static str, Instant)>,
}

/// By the name of the topic, and the number of the partition.
type Leaderless = BTreeMap<(String, usize), Instant>;

struct Sample {
    /// In the order of [`RequestKind::ALL`].
    requests: [Outcomes; 2],
    shortages: u64,
}

fn observed(api: &Api) -> MutexGuard<'_, Observed> {
    lock(&api.observed)
}

/// Runs as long as the API server.
pub(crate) async fn observe(api: Arc<Api>) {
    let none = BTreeMap::new();
    loop {
        api.clock.sleep(INTERVAL).await;
        let (cluster, now) = (api.handle.cluster(), api.clock.now());
        let usage = Purpose::ALL.map(|purpose| api.options.budget.usage(purpose));
        let sample = Sample {
            requests: RequestKind::ALL.map(|kind| api.metrics.outcomes(kind)),
            shortages: usage.iter().map(|usage| usage.shortages).sum(),
        };
        let (mut found, mut without_tasks) = (
            of_all_but_task_counts(&api, &cluster, &none),
            BTreeMap::new(),
        );
        for service in cluster.fleet.view.services.values() {
            let since = observed(&api).without_tasks.get(&service.id).copied();
            let since = since.unwrap_or(now);
            let standing = Standing::of(&cluster.fleet, service, &|_| false);
            without_tasks.extend(standing.is_without_tasks.then_some((service.id, since)));
            found.extend(standing.condition(service, now.since(since)));
            if standing.counts.desired > YIELD_TASKS {
                tokio::task::yield_now().await;
            }
        }
        let mut observed = observed(&api);
        observed.without_tasks = without_tasks;
        if let Some(place) = api.metrics.take_corruption() {
            observed.corruption = Some((place, now));
        }
        observed.samples.push_back(sample);
        if observed.samples.len() > SAMPLES {
            observed.samples.pop_front();
        }
        observed.counts.clear();
        for condition in found {
            *observed.counts.entry(condition.kind).or_default() += 1;
        }
    }
}

/// The conditions of the cluster at the last look, each kind once and without names.
pub(crate) fn counted(api: &Api) -> Vec<HealthCondition> {
    let observed = observed(api);
    let counts = observed.counts.iter();
    counts
        .map(|(kind, count)| kind.of("", kind.count(*count)))
        .collect()
}

/// Sets the metric of conditions.
pub(crate) fn report(api: &Api) {
    let mut counts = observed(api).counts.clone();
    counts.extend(of_manager(api).iter().map(|condition| (condition.kind, 1)));
    for kind in Kind::ALL {
        let (info, count) = (kind.info(), counts.get(kind).copied().unwrap_or(0));
        let is_failure = info.severity == api_types::conditions::Severity::Failure;
        api.metrics.set_conditions(info.name, is_failure, count);
    }
}

/// The disk with the data directory; none until it is known.
pub(crate) fn disk(api: &Api) -> Option<DiskSpace> {
    let [free_bytes, size_bytes] = api.metrics.disk();
    let forecast = lock(&api.disk_forecast);
    let full_in = forecast.full_in(api.clock.now(), free_bytes);
    (size_bytes > 0).then(|| DiskSpace {
        free_bytes,
        size_bytes,
        full_in_s: full_in.map(|left| left.as_secs()),
    })
}

/// The conditions of this manager itself, the worst first. Anybody may read them.
pub(crate) fn of_manager(api: &Api) -> Vec<HealthCondition> {
    let (status, cluster) = (api.handle.status(), api.handle.cluster());
    let mut found = of_status(&status);
    let mut add = |kind: Kind, message: String| found.push(kind.of(&status.name, message));
    if let Some(found) = crash_loops::of_manager(api) {
        add(Kind::ManagerCrashLoop, format!("it is {found}"));
    }
    if let Some(broker) = cluster.streams.brokers.get(&status.id) {
        if broker.is_full {
            let message = "it rejects records because its disk is nearly full";
            add(Kind::BrokerFull, message.to_owned());
        } else if broker.details.is_at_quota {
            let message = "its partitions reject records: they are near `storage.stream_bytes_max`";
            add(Kind::BrokerFull, message.to_owned());
        }
    }
    if cluster
        .access
        .settings
        .is_read_only(api.handle.log_time_ms())
    {
        add(Kind::ReadOnly, "read-only: set by an operator".to_owned());
    }
    let role = cluster.site.as_ref().map(|site| site.state.role);
    if matches!(role, Some(SiteRole::Primary | SiteRole::Fenced))
        && let Some(reason) = api.handle.not_primary()
    {
        add(Kind::SiteNotWritable, reason);
    }
    if role.is_none() && api.handle.status().is_passive {
        let message = "an import from etcd is not complete: keys cannot be written";
        add(Kind::Importing, message.to_owned());
    }
    let level = cluster.fleet.switches.level;
    if level != DegradationLevel::Normal {
        let message =
            format!("the degradation level is {level}: lower-priority services reject requests");
        add(Kind::Degradation, message);
    }
    if let Some(message) = crate::access::exposure::problem(api) {
        add(Kind::Exposed, message);
    }
    if let Some(message) = lock(&api.webhooks).problem.clone() {
        add(Kind::WebhookFails, message);
    }
    if let Some((place, found_at)) = observed(api).corruption
        && api.clock.now().since(found_at) < CORRUPTION_SHOWN
    {
        add(
            Kind::Corruption,
            format!("it has found corrupt or missing data in {place}"),
        );
    }
    if let Some(disk) = disk(api) {
        let (used, free_mib) = (disk.used_percent(), disk.free_bytes >> 20);
        if used > USED_PERCENT_MAX && disk.free_bytes < FREE_BYTES_MIN {
            let message = format!("its disk is nearly full: {used}% used, {free_mib} MiB free");
            add(Kind::DiskLow, message);
        } else if let Some(left) = disk.full_in_s.filter(|left| *left < FULL_SOON.as_secs()) {
            let message = format!("its disk will be full within {} h", left.div_ceil(3_600));
            add(Kind::DiskFullSoon, message);
        }
    }
    for (kind, message) in of_samples(&observed(api).samples) {
        add(kind, message);
    }
    found.sort_by_key(|condition| condition.kind);
    found
}

fn of_samples(samples: &VecDeque<Sample>) -> Vec<(Kind, String)> {
    let (mut found, last) = (Vec::new(), SAMPLES - 1);
    if samples.len() < SAMPLES {
        return found;
    }
    let halves = [(0, last / 2), (last / 2, last)].map(|(from, to)| (&samples[from], &samples[to]));
    for (at, kind) in RequestKind::ALL.into_iter().enumerate() {
        let counts = halves.map(|(from, to)| {
            let (from, to) = (&from.requests[at], &to.requests[at]);
            (to.failed - from.failed, to.all - from.all)
        });
        let is_bad =
            |(failed, all): &(u64, u64)| *failed > 0 && failed * 100 >= all * FAILED_PERCENT_MIN;
        if counts.iter().all(is_bad) {
            let (failed, all) = (counts[0].0 + counts[1].0, counts[0].1 + counts[1].1);
            let error = &samples[last].requests[at].last_error;
            let message = format!("{failed} of its last {all} requests for {kind} failed: {error}");
            found.push((Kind::RequestsFail, message));
        }
    }
    if halves
        .iter()
        .all(|(from, to)| to.shortages > from.shortages)
    {
        let message = "its memory budget is exhausted: clients are delayed or rejected";
        found.push((Kind::MemoryShort, message.to_owned()));
    }
    found
}

/// The conditions that follow from the status of the replica.
pub(crate) fn of_status(status: &Status) -> Vec<HealthCondition> {
    let mut found = Vec::new();
    let mut add = |kind: Kind, message: String| found.push(kind.of(&status.name, message));
    match &status.condition {
        Condition::Starting { waiting_for } => {
            let message = format!("starting: waiting for {waiting_for}");
            add(Kind::ManagerNotReady, message);
        }
        Condition::Rejoining { reason } => {
            let message = format!("cannot vote until it has rejoined the cluster: {reason}");
            add(Kind::ManagerNotReady, message);
        }
        Condition::Contested { reason } => {
            add(Kind::ManagerFailed, format!("refuses writes: {reason}"));
        }
        Condition::Removed => add(Kind::ManagerFailed, "removed from the cluster".to_owned()),
        Condition::Poisoned { reason } => add(Kind::ManagerFailed, reason.clone()),
        Condition::Stopping => add(Kind::ManagerFailed, "stopping".to_owned()),
        Condition::Running if status.leader.0 == 0 => {
            let refused = status.members.iter().filter_map(|member| {
                let reason = member.refusal.as_ref()?;
                Some(format!(
                    "; no connection to {}: {reason}",
                    member.member.name
                ))
            });
            let refused: String = refused.collect();
            let message = format!("no leader: writes and linearizable reads are blocked{refused}");
            add(Kind::NoLeader, message);
        }
        Condition::Running => {
            if let Some(warning) = &status.older_cluster {
                add(Kind::ManagerNotReady, warning.clone());
            }
            if status.cannot_call_leader {
                let message = "it receives heartbeats from the leader but cannot reach it, so it \
                               cannot serve writes";
                add(Kind::ManagerCutOff, message.to_owned());
            }
        }
    }
    let lag = status.commit_index.0.saturating_sub(status.applied_index.0);
    if status.read_only {
        let message =
            "the disk is nearly full: as a leader, this node refuses writes until space is freed";
        add(Kind::DiskFull, message.to_owned());
    } else if status.is_disk_stalled {
        let message = "a disk write has been stalled for several seconds";
        add(Kind::DiskStalled, message.to_owned());
    } else if lag > READY_LAG_MAX {
        let message = format!("{lag} committed entries are not applied yet");
        add(Kind::DiskStalled, message);
    }
    if let Some(reason) = &status.partitions_lost {
        let message =
            format!("its replicas are offline: the log of its partitions is lost ({reason})");
        add(Kind::PartitionsLost, message);
    }
    if let Some(dir) = status.conflicting_log.as_ref()
        && status.feature_level >= base::feature_level::V0_3
    {
        let message = format!(
            "the cluster has lost changes that are only in {dir}: another manager's disk was \
             restored from a snapshot, or has lost writes"
        );
        add(Kind::WritesLost, message);
    }
    if let Some(reason) = &status.no_snapshot {
        add(Kind::NoSnapshot, reason.clone());
    }

    if matches!(status.condition, Condition::Rejoining { .. }) {
        REJOIN.clone_into(&mut found[0].next);
    }
    found
}

/// The conditions of topics, workers and services. `silent` has the workers whose heartbeats are
/// late, with the time since the last one.
pub(crate) fn of_cluster(
    api: &Api,
    cluster: &ClusterState,
    silent: &BTreeMap<WorkerId, Duration>,
) -> Vec<HealthCondition> {
    let mut found = of_all_but_task_counts(api, cluster, silent);
    let (without_tasks, now) = (observed(api).without_tasks.clone(), api.clock.now());
    let is_silent = |id| {
        let worker = cluster.fleet.view.workers.get(&id);
        worker.is_some_and(|worker| worker.fitness.is_unreachable())
            || silent.get(&id).is_some_and(|time| *time >= DOWN_AFTER)
    };
    found.extend(cluster.fleet.view.services.values().filter_map(|service| {
        let since = without_tasks.get(&service.id).copied().unwrap_or(now);
        Standing::of(&cluster.fleet, service, &is_silent).condition(service, now.since(since))
    }));
    found
}

fn of_all_but_task_counts(
    api: &Api,
    cluster: &ClusterState,
    silent: &BTreeMap<WorkerId, Duration>,
) -> Vec<HealthCondition> {
    let mut found = of_topics(api);
    found.extend(of_role_changes(cluster, api.handle.log_time_ms()));
    found.extend(of_archive(cluster, api.handle.log_time_ms()));
    found.extend(of_site(api, cluster));
    found.extend(crate::backups::schedule::conditions(
        cluster,
        api.clock.wall_ms(),
    ));
    found.extend(crash_loops::of_services(cluster, api.handle.log_time_ms()));
    found.extend(exits::conditions(&cluster.fleet.view));
    found.extend(crate::stacks::conditions(&cluster.fleet));
    found.extend(crate::stacks::restore::conditions(
        cluster,
        api.clock.wall_ms(),
    ));
    found.extend(crate::stacks::usage::conditions(api, cluster));
    found.extend(of_colocated_replicas(&cluster.fleet));
    for (service, copies) in scheduler::standby::under_replicated_uploads(&cluster.fleet.view) {
        let name = &service.current.spec.name;
        found.push(Kind::ImageCopiesMissing.of(name, format!("service {name} has {copies}")));
    }
    found.extend(crate::cluster::fitness::conditions(&cluster.fleet.view));
    found.extend(crate::traffic::floating_ips::conditions(&cluster.fleet));
    let volumes = crate::volumes::replicas::conditions(&cluster.fleet.view).into_iter();
    found.extend(volumes.map(|it| crate::stacks::restore::with_advice(&cluster.fleet, it)));
    found.extend(certificates::conditions(
        &cluster.fleet,
        api.clock.wall_ms(),
    ));
    let members = api.handle.status().members;
    let voters = members
        .iter()
        .filter(|member| member.role != base::types::Role::Learner);
    if voters.count() == 2 {
        let message = "the cluster has two voters: it accepts no writes if one of them fails";
        found.push(Kind::TwoVoters.of("", message));
    }
    let restored = cluster.backup.restored.filter(|from| !from.adopts_workers);
    for worker in cluster.fleet.view.workers.values() {
        let name = &worker.name;
        // Workers that have joined after the restore have higher ids.
        let (kind, state) = if restored.is_some_and(|from| worker.id.0 <= from.index.0) {
            (Kind::AwaitsAdoption, "awaits adoption".to_owned())
        } else if worker.status == WorkerStatus::Down {
            let details = cluster.fleet.worker_details.get(&worker.id);
            let since_ms = details.map_or(0, |details| details.changed_ms);
            let seconds = api.handle.log_time_ms().saturating_sub(since_ms) / 1_000;
            (
                Kind::WorkerDown,
                format!("is down (for {})", rough(seconds)),
            )
        } else if worker.unreachable_ms.is_some() {
            let state = "is not responding, and its machine is unreachable";
            (Kind::WorkerSilent, state.to_owned())
        } else if let Some(silence) = silent.get(&worker.id) {
            let state = format!("is not responding (for {})", rough(silence.as_secs()));
            (Kind::WorkerSilent, state)
        } else {
            continue;
        };
        found.push(kind.of(name, format!("worker {name} {state}")));
    }
    found
}

/// The tasks of a service.
struct Standing {
    counts: TaskCounts,
    /// It should always run, and has no task on a worker that responds.
    is_without_tasks: bool,
}

impl Standing {
    fn of(fleet: &Fleet, service: &Service, is_silent: &dyn Fn(WorkerId) -> bool) -> Standing {
        let (counts, mut tasks) = (
            count_tasks(fleet, service),
            fleet.view.tasks.of_service(service.id),
        );
        let serves = counts.running > 0
            && tasks.any(|task| task.is_available() && !task.worker.is_some_and(is_silent));
        let is_wanted = !service.removing
            && !fleet.view.is_suspended
            && !service.current.spec.is_occasional()
            && counts.completed < counts.desired;
        let is_without_tasks = is_wanted && !serves;
        Standing {
            counts,
            is_without_tasks,
        }
    }

    /// `waited`: the time since the service has had a running task.
    fn condition(&self, service: &Service, waited: Duration) -> Option<HealthCondition> {
        let (name, counts) = (&service.current.spec.name, &self.counts);
        let tasks = || format!("{} of {} tasks", counts.running, counts.desired);
        if self.is_without_tasks && (waited >= DOWN_AFTER || counts.running > 0) {
            let message = match counts.running {
                0 => format!("service {name} is down: it has {}", tasks()),
                _ => format!("service {name} is down: the workers of its tasks do not respond"),
            };
            return Some(Kind::ServiceDown.of(name, message));
        }
        let lacks = !service.removing
            && service.current.spec.one_off.is_none()
            && counts.running + counts.completed < counts.desired;
        lacks.then(|| Kind::TasksMissing.of(name, format!("service {name} has {}", tasks())))
    }
}

fn of_colocated_replicas(fleet: &Fleet) -> Vec<HealthCondition> {
    let view = &fleet.view;
    let found = view.services.values().filter_map(|service| {
        let worker = view.worker_name(scheduler::place::sole_worker(view, service)?);
        let name = &service.current.spec.name;
        let message = format!("service {name} has all its replicas on {worker}");
        Some(Kind::ReplicasColocated.of(name, message))
    });
    found.collect()
}

fn of_role_changes(cluster: &ClusterState, now_ms: u64) -> Vec<HealthCondition> {
    let stuck = cluster.machines.all.iter().filter_map(|(name, machine)| {
        let age_ms = now_ms.saturating_sub(machine.changed_ms);
        let change = machine.change.filter(|_| age_ms > ROLE_CHANGE_MS_MAX)?;
        let reason = machine.waiting_for.as_deref().unwrap_or("the leader");
        let age = rough(age_ms / 1_000);
        let message =
            format!("the {change} of {name} began {age} ago, and is waiting for {reason}");
        Some(Kind::RoleChangeStuck.of(name, message))
    });
    stuck.collect()
}

fn of_archive(cluster: &ClusterState, now_ms: u64) -> Option<HealthCondition> {
    let archive = cluster.streams.counters.archive?;
    let lag_ms = now_ms.saturating_sub(archive.complete_ms);
    (lag_ms > archive.lag_ms_max).then(|| {
        let lag_s = lag_ms / 1_000;
        let message =
            format!("the topic archive is {lag_s} s behind: a restore would lose those records");
        Kind::ArchiveLags.of("", message)
    })
}

fn of_site(api: &Api, cluster: &ClusterState) -> Option<HealthCondition> {
    let problem = cluster.site.as_ref()?.problem.as_ref()?;
    // Version 0.2 cannot read a report with this kind.
    let is_readable = api.handle.status().feature_level >= base::feature_level::V0_3;
    is_readable.then(|| Kind::SiteProblem.of("", format!("replication between sites: {problem}")))
}

fn of_topics(api: &Api) -> Vec<HealthCondition> {
    let (mut found, cluster) = (Vec::new(), api.handle.cluster());
    let (earlier, now) = (observed(api).without_leader.clone(), api.clock.now());
    let mut without_leader = Leaderless::new();
    for topic in api.streams.iter().flat_map(|broker| broker.topics(None)) {
        let mut unavailable = 0;
        for (number, partition) in topic.partitions.iter().enumerate() {
            if partition.leader.is_none() {
                let place = (topic.name.clone(), number);
                let since = earlier.get(&place).copied().unwrap_or(now);
                without_leader.insert(place, since);
                unavailable += u32::from(is_outage(partition, now.since(since)));
            }
        }
        let topic = topic_info(&cluster, &topic);
        let stored = cluster.streams.topics.get(&topic.name);
        let mut groups = stored.iter().flat_map(|stored| &stored.partitions);
        let (rebuildable, advice) = (
            cluster.streams.rebuildable(&topic.name).len() as u32,
            rebuild_advice(&topic.name),
        );
        let lost = cluster.streams.lost_partitions(&topic.name) as u32;
        let restore_advice;
        let (kind, count, what) = if groups.any(|group| cluster.streams.is_restoring(*group)) {
            restore_advice = unfinished_topic_advice(&cluster.fleet, &topic.name);
            (
                Kind::TopicUnavailable,
                topic.without_leader,
                &*restore_advice,
            )
        } else if unavailable > 0 && rebuildable > 0 {
            (Kind::TopicUnavailable, rebuildable, advice.as_str())
        } else if unavailable > 0 && lost > 0 {
            restore_advice = lost_topic_advice(&cluster, &topic.name);
            (Kind::TopicUnavailable, lost, &*restore_advice)
        } else if unavailable > 0 {
            let what = "are unavailable: they have no leader";
            (Kind::TopicUnavailable, unavailable, what)
        } else if topic.full > 0 {
            let what = "reject writes: their stack or their managers are out of space";
            (Kind::RecordsRefused, topic.full, what)
        } else if topic.under_replicated > 0 {
            (
                Kind::UnderReplicated,
                topic.under_replicated,
                "are under-replicated",
            )
        } else {
            continue;
        };
        let (name, all) = (&topic.name, topic.partitions);
        found.push(kind.of(
            name,
            format!("topic {name}: {count} of {all} partitions {what}"),
        ));
    }
    observed(api).without_leader = without_leader;
    found
}

fn unfinished_topic_advice(fleet: &Fleet, topic: &str) -> String {
    match stream::topics::stack_of(topic) {
        Some(stack) if fleet.is_restoring(stack) => {
            format!("wait for the restore of stack {stack}")
        }
        Some(stack) if fleet.has_mixture(stack) => {
            format!("are only partly restored: run `seaworthy stack restore {stack}` again")
        }
        _ => "wait for `backup restore-topic`; if it was interrupted, run it again".to_owned(),
    }
}

fn lost_topic_advice(cluster: &ClusterState, topic: &str) -> String {
    let schedule = cluster.backup_status.schedule.as_ref();
    let is_stored = schedule.is_some_and(|schedule| schedule.includes_topic(topic));
    let stack = stream::topics::stack_of(topic);

    // No point of the present can be taken while a partition is unreadable.
    let command = match stack.filter(|stack| is_stored && cluster.fleet.has_points(stack)) {
        Some(stack) => format!("stack restore {stack} --topic {topic} --no-restore-point"),
        None => "backup restore-topic".to_owned(),
    };
    format!("have lost all replicas: use `seaworthy {command}`, or `seaworthy topic rm`")
}

fn rebuild_advice(topic: &str) -> String {
    format!("have lost all replicas but one: run `seaworthy topic rebuild {topic} --lose-records`")
}

/// Whether it is more than a change of leader that a partition has had none for `waited`.
fn is_outage(partition: &PartitionInfo, waited: Duration) -> bool {
    waited >= LEADERLESS_AFTER || partition.in_sync.len() * 2 <= partition.replicas.len()
}

/// A duration in its largest unit.
pub(crate) fn rough(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unfinished_role_change_gets_stuck() {
        use cluster_types::machine::{Machine, MachineChange};
        let mut cluster = ClusterState::default();
        for (name, change) in [("m1", None), ("m2", Some(MachineChange::Demote))] {
            let machine = Machine {
                change,
                ..Machine::default()
            };
            let machines = Arc::make_mut(&mut cluster.machines);
            machines.all.insert(name.to_owned(), machine);
        }
        assert!(of_role_changes(&cluster, ROLE_CHANGE_MS_MAX).is_empty());
        let found = of_role_changes(&cluster, ROLE_CHANGE_MS_MAX + 1);
        assert_eq!((found.len(), found[0].object.as_str()), (1, "m2"));
    }

    #[test]
    fn change_of_a_partitions_leader_is_no_outage() {
        let partition = |in_sync: &[i32]| PartitionInfo {
            leader: None,
            leader_epoch: 1,
            replicas: vec![1, 2, 3],
            in_sync: in_sync.to_vec(),
            wanted: 3,
        };
        assert!(!is_outage(&partition(&[1, 2]), INTERVAL));
        assert!(is_outage(&partition(&[1, 2]), LEADERLESS_AFTER));
        assert!(is_outage(&partition(&[1]), Duration::ZERO));
    }

    #[test]
    fn failed_requests_are_a_condition_only_while_they_go_on() {
        let kinds = |failed: [u64; SAMPLES]| {
            let sample = |(at, failed): (u64, u64)| {
                let keys = Outcomes {
                    all: 10 * at,
                    failed,
                    last_error: "timeout".to_owned(),
                };
                let requests = [keys, Outcomes::default()];
                Sample {
                    requests,
                    shortages: 0,
                }
            };
            of_samples(&(0..).zip(failed).map(sample).collect())
        };
        assert_eq!(kinds([0, 9, 9, 9, 9, 9, 9]), []);
        assert_eq!(kinds([0, 0, 0, 0, 9, 18, 27]), []);
        let message = "6 of its last 60 requests for keys failed: timeout".to_owned();
        assert_eq!(
            kinds([0, 1, 2, 3, 4, 5, 6]),
            [(Kind::RequestsFail, message)]
        );
    }
}
