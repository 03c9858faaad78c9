//! What can be wrong with a cluster. This one list feeds `/health`, `cluster health`, the web UI,
//! and the metric `seaworthy_health_conditions` for alerts.

use crate::cluster::{DiskSpace, HealthStatus, ManagerHealth};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A manager that has applied this many entries less than another one is behind.
const BEHIND_ENTRIES: u64 = 5_000;

/// Something that needs attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HealthCondition {
    pub kind: ConditionKind,
    pub severity: Severity,
    /// The name of the manager, worker, service, volume or topic. Empty if it is about several.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub object: String,
    /// What is wrong, in one sentence.
    pub message: String,
    /// What to do first.
    pub next: String,
    /// The section of the handbook's page about alerts that has advice.
    pub alert: String,
}

#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Requests work. It can wait until the morning.
    Warning,
    /// Requests fail, or a manager does. The cluster is not healthy.
    Failure,
}

/// What a condition is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A component of one manager, which knows of it itself.
    Raft,
    Storage,
    Api,
    /// The managers together.
    Managers,
    Topics,
    Workers,
    Services,
}

impl Subject {
    /// Whether only the manager that has the condition reports it.
    pub fn is_own(self) -> bool {
        matches!(self, Subject::Raft | Subject::Storage | Subject::Api)
    }
}

/// A row of the table of kinds.
pub struct KindInfo {
    /// As in JSON and in metrics.
    pub name: &'static str,
    pub severity: Severity,
    pub subject: Subject,
    alert: &'static str,
    /// What a headline says after the number of objects, for one and for several.
    words: [&'static str; 2],
    /// `NAME` stands for the object.
    next: &'static str,
}

macro_rules! kinds {
    ($(
        $(#[doc = $about:literal])+
        $kind:ident $name:literal: $severity:ident $subject:ident $alert:literal,
            $words:expr, $next:expr;
    )*) => {
        /// The kinds of conditions, the worst first.
        #[derive(
            Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
        )]
        pub enum ConditionKind {
            $($(#[doc = $about])+ #[serde(rename = $name)] $kind,)*
        }

        impl ConditionKind {
            pub const ALL: &[ConditionKind] = &[$(ConditionKind::$kind,)*];

            pub fn info(self) -> KindInfo {
                match self {
                    $(ConditionKind::$kind => KindInfo {
                        name: $name,
                        severity: Severity::$severity,
                        subject: Subject::$subject,
                        alert: $alert,
                        words: $words,
                        next: $next,
                    },)*
                }
            }
        }
    };
}

const MANAGER: [&str; 2] = ["manager needs attention", "managers need attention"];
const DIAGNOSE: &str = "seaworthy cluster diagnose DIR";
const FREE_SPACE: &str = "free space, or delete keys and run: seaworthy kv compact";
const INSPECT_TOPIC: &str = "seaworthy topic inspect NAME";
const INSPECT_NODE: &str = "seaworthy node inspect NAME";
const INSPECT_VOLUME: &str = "seaworthy volume inspect NAME";
const EXPLAIN: &str = "seaworthy service explain NAME";

kinds! {
    /// The manager knows no leader.
    NoLeader "no_leader": Failure Raft "NoLeader", MANAGER,
        "start managers until quorum is restored, then: seaworthy cluster partitions";
    /// The manager does not respond.
    ManagerUnreachable "manager_unreachable": Failure Managers "ManagerDown", MANAGER,
        "on its machine: systemctl status seaworthy-manager";
    /// The manager has failed, was removed, or is stopping.
    ManagerFailed "manager_failed": Failure Raft "ManagerDown", MANAGER,
        "on its machine: journalctl -u seaworthy-manager";
    /// The manager has crashed repeatedly, and has not run for long since.
    ManagerCrashLoop "manager_crash_loop": Failure Raft "Degraded", MANAGER,
        "on its machine: journalctl -u seaworthy-manager";
    /// The manager is starting or rejoining, or may belong to another cluster.
    ManagerNotReady "manager_not_ready": Failure Raft "Degraded", MANAGER, DIAGNOSE;
    /// The manager and the leader cannot reach each other.
    ManagerCutOff "manager_cut_off": Failure Raft "ManagerCutOff", MANAGER,
        "seaworthy cluster partitions";
    /// A write to the manager's disk is stalled, or the manager cannot keep up with the log.
    DiskStalled "disk_stalled": Failure Storage "SlowDisk", MANAGER,
        "check its disk; if it is the leader: seaworthy cluster transfer";
    /// The manager's disk is so full that it refuses writes.
    DiskFull "disk_full": Failure Storage "ReadOnly", MANAGER, FREE_SPACE;
    /// The manager refuses records, because of its disk or its size quota.
    BrokerFull "broker_full": Failure Storage "RecordsRefused", MANAGER,
        "free disk space, or reduce retention: seaworthy topic set TOPIC retention.ms=N";
    /// The manager has lost the log of its partitions, and serves none of its replicas.
    PartitionsLost "partitions_lost": Failure Storage "Degraded", MANAGER,
        "check that its disks are mounted, and restart it; or start it with an empty data directory";
    /// The manager has a former log with committed changes that the cluster lacks.
    WritesLost "writes_lost": Failure Storage "Degraded", MANAGER,
        "check keys and releases, then delete that directory; see \"Restore a disk\" in machines.md";
    /// An operator has made the cluster read-only.
    ReadOnly "read_only": Failure Storage "Degraded", MANAGER, "seaworthy cluster read-only off";
    /// This site is the primary, but has no lease; or it was fenced.
    SiteNotWritable "site_not_writable": Failure Api "NoPrimarySite", MANAGER,
        "seaworthy site status";
    /// Many requests for keys or records have failed on this manager in the last seconds.
    RequestsFail "requests_fail": Failure Api "Errors", MANAGER, DIAGNOSE;
    /// An operator has set a degradation level.
    Degradation "degradation": Failure Api "Degraded", MANAGER,
        "seaworthy cluster degradation set normal";
    /// Anyone who can reach the manager has admin access.
    Exposed "exposed": Failure Api "Degraded", MANAGER, "seaworthy cluster auth --help";
    /// Partitions of the topic have no leader.
    TopicUnavailable "topic_unavailable": Failure Topics "TopicUnavailable",
        ["topic is unavailable", "topics are unavailable"], INSPECT_TOPIC;
    /// Partitions of the topic accept no records, because their managers are full.
    RecordsRefused "records_refused": Failure Topics "RecordsRefused",
        ["topic rejects writes", "topics reject writes"],
        "free disk space, or reduce retention: seaworthy topic set NAME retention.ms=N";
    /// A majority of the volume's replicas was removed or wiped.
    VolumeLost "volume_lost": Failure Workers "VolumeUnavailable",
        ["volume has lost its quorum", "volumes have lost their quorum"],
        "restore it from a backup, or see: seaworthy volume promote --help";
    /// Too few replicas of the volume work, so its I/O waits.
    VolumeUnavailable "volume_unavailable": Failure Workers "VolumeUnavailable",
        ["volume is unavailable", "volumes are unavailable"], INSPECT_VOLUME;
    /// Workers had a copy of a volume that the managers did not know, and that no service gets.
    VolumeOrphaned "volume_orphaned": Failure Workers "Degraded",
        ["volume has an orphaned copy", "volumes have orphaned copies"],
        "save its files with `seaworthy volume export NAME`, then: seaworthy volume rm NAME";
    /// The volume lacks writes that one of its former replicas has. That is kept as a volume.
    VolumeDiverged "volume_diverged": Failure Workers "Degraded",
        ["volume has lost writes", "volumes have lost writes"],
        "take what you need with `seaworthy volume export NAME`, then: seaworthy volume rm NAME";
    /// The file system of the replicated volume is corrupt.
    VolumeNeedsFsck "volume_needs_fsck": Failure Workers "Degraded",
        ["volume has a corrupt file system", "volumes have corrupt file systems"],
        "seaworthy volume fsck NAME";
    /// No machine holds the floating IP.
    FloatingIpDown "floating_ip_down": Failure Workers "Degraded",
        ["floating IP is down", "floating IPs are down"], "seaworthy floating-ip ls";
    /// No task of the service runs on a worker that responds.
    ServiceDown "service_down": Failure Services "ServiceDown",
        ["service is down", "services are down"], EXPLAIN;
    /// A server has exited with code 0, which its restart policy takes for a completed job.
    ServiceExited "service_exited": Failure Services "Degraded",
        ["service has exited", "services have exited"], "seaworthy service restart NAME";
    /// More than 5% of the requests to the service fail.
    CallsFail "calls_fail": Failure Services "ServiceFails",
        ["service has failing requests", "services have failing requests"], EXPLAIN;
    /// A task of the service has exited repeatedly, and has not run for long since.
    TaskCrashLoop "task_crash_loop": Failure Services "Degraded",
        ["service keeps crashing", "services keep crashing"], "seaworthy service logs NAME";
    /// An order has failed, and a route has no certificate, or one that expires within a week.
    CertificateMissing "certificate_missing": Failure Services "Degraded",
        ["service needs a certificate", "services need certificates"], EXPLAIN;
    /// A disk of the worker is full, or the worker cannot write its state.
    WorkerDiskFull "worker_disk_full": Failure Workers "WorkerDegraded",
        ["worker has a full disk or volume", "workers have full disks or volumes"],
        "free disk space; if the worker's own disk is full, drain it meanwhile: seaworthy node \
         drain NAME";
    /// Writes to a volume, the topics or the keys of the stack fail, because it has used up its
    /// disk space or its quota.
    StackOutOfSpace "stack_out_of_space": Failure Services "Degraded",
        ["stack is out of disk space", "stacks are out of disk space"],
        "delete some of its data, or add disk space; see: seaworthy stack inspect NAME";
    /// A firewall blocks the worker's containers, or their network cannot be set up.
    ContainerNetwork "container_network": Failure Workers "WorkerDegraded",
        ["worker has no container network", "workers have no container network"],
        "on its machine, list the firewall's rules: nft list ruleset; iptables -S";
    /// Other machines cannot use the worker's tasks, or its disk has failed. Tasks that fit
    /// elsewhere have moved.
    WorkerUnfit "worker_unfit": Failure Workers "WorkerDegraded",
        ["worker is unfit for tasks", "workers are unfit for tasks"],
        "repair its machine, which is then used again by itself";
    /// Other machines reach the worker, but not its published ports at its public address.
    PublicPathFails "public_path_fails": Failure Workers "WorkerDegraded",
        ["worker is unfit for floating IPs", "workers are unfit for floating IPs"],
        "repair its public network; see: seaworthy floating-ip ls";
    /// Large packets are lost between the worker and another one, so large requests hang.
    PacketsLost "packets_lost": Failure Workers "WorkerDegraded",
        ["worker loses large packets", "workers lose large packets"],
        "find the MTU of the path: tracepath -n ADDRESS";
    /// The worker has crashed repeatedly, and has not run for long since.
    WorkerCrashLoop "worker_crash_loop": Failure Workers "WorkerDegraded",
        ["worker keeps crashing", "workers keep crashing"],
        "on its machine: journalctl -u seaworthy-worker";
    /// The manager has found corrupt or missing data within the last hour.
    Corruption "corruption": Warning Storage "Corruption",
        ["manager found corrupt data", "managers found corrupt data"],
        "its log shows which file; check that disk, then: seaworthy cluster verify";
    /// The worker was marked down.
    WorkerDown "worker_down": Warning Workers "WorkerDown",
        ["worker is down", "workers are down"], INSPECT_NODE;
    /// The worker's heartbeats are late.
    WorkerSilent "worker_silent": Warning Workers "HeartbeatsLate",
        ["worker is not responding", "workers are not responding"], INSPECT_NODE;
    /// The probes of some other machine fail at the worker, which is not enough for a verdict.
    ProbeFails "probe_fails": Warning Workers "WorkerDegraded",
        ["worker fails probes", "workers fail probes"],
        "check the network and the firewalls between these machines";
    /// A published port, a route or the network of containers does not work on the worker.
    WorkerDegraded "worker_degraded": Warning Workers "WorkerDegraded",
        ["worker has unavailable ports", "workers have unavailable ports"],
        "free the port on its machine, or publish another one";
    /// The volume has fewer than three current replicas.
    VolumeDegraded "volume_degraded": Warning Workers "VolumeAtRisk",
        ["volume is under-replicated", "volumes are under-replicated"], INSPECT_VOLUME;
    /// A replica of the volume has corrupt blocks that are not repaired yet.
    VolumeCorrupt "volume_corrupt": Warning Workers "VolumeAtRisk",
        ["volume has corrupt blocks", "volumes have corrupt blocks"],
        "check that disk, and keep the other replicas up; see: seaworthy volume inspect NAME";
    /// The replicated volume is nearly full.
    VolumeNearlyFull "volume_nearly_full": Warning Workers "VolumeAtRisk",
        ["volume is nearly full", "volumes are nearly full"], "seaworthy volume resize NAME SIZE";
    /// The file system of the replicated volume has not grown to the volume's size.
    VolumeCannotGrow "volume_cannot_grow": Warning Workers "VolumeAtRisk",
        ["volume cannot grow", "volumes cannot grow"],
        "give its worker CAP_SYS_RESOURCE and reboot, or: seaworthy volume move NAME NODE";
    /// The disk with the worker's replicas is nearly full.
    StorageDiskLow "storage_disk_low": Warning Workers "VolumeAtRisk",
        ["worker is low on space for replicas", "workers are low on space for replicas"],
        "free space on its machine, or delete files in its volumes; see: seaworthy volume ls";
    /// The worker's disk has little space left for stacks, or will have none within a week.
    WorkerDiskLow "worker_disk_low": Warning Workers "WorkerDegraded",
        ["worker is low on disk space", "workers are low on disk space"],
        "delete data of the largest user, or add disk space; see: seaworthy node ls";
    /// Only one machine can hold the floating IP, or a restore has disabled it.
    FloatingIpDegraded "floating_ip_degraded": Warning Workers "Degraded",
        ["floating IP needs attention", "floating IPs need attention"], "seaworthy floating-ip ls";
    /// Workers from before a restore may not register yet.
    AwaitsAdoption "awaits_adoption": Warning Workers "WorkerDown",
        ["worker awaits adoption", "workers await adoption"], "seaworthy backup adopt";
    /// The service has fewer tasks than it asks for.
    TasksMissing "tasks_missing": Warning Services "TaskWaits",
        ["service is missing tasks", "services are missing tasks"], EXPLAIN;
    /// The newest release of the stack has failed.
    ReleaseFailed "release_failed": Warning Services "Degraded",
        ["stack has a failed release", "stacks have failed releases"],
        "apply a corrected file, or roll back; see: seaworthy stack history NAME";
    /// The stack has had no restore point for two intervals.
    PointOverdue "point_overdue": Warning Services "BackupOverdue",
        ["stack has no recent restore point", "stacks have no recent restore point"],
        "fix the cause; see: seaworthy stack points NAME";
    /// A restore keeps the stack stopped: it takes long, fails, or was aborted while it wrote.
    RestoreBlocked "restore_blocked": Failure Services "Degraded",
        ["stack is down for a restore", "stacks are down for a restore"],
        "fix the cause, or restore another point; see: seaworthy stack history NAME";
    /// The stack holds nearly all of its share of a cluster-wide limit, or more.
    ShareFull "share_full": Warning Services "Degraded",
        ["stack has used up its share", "stacks have used up their shares"],
        "seaworthy stack inspect NAME";
    /// A volume or secret of the service has the prefix of its stack, but belongs to another one.
    ForeignObject "foreign_object": Warning Services "Degraded",
        ["service uses an object of another stack", "services use objects of other stacks"],
        "give it a volume or secret of its own stack, and change a shared password";
    /// The last run of the scheduled job has failed.
    JobFailed "job_failed": Warning Services "Degraded",
        ["scheduled job has failed", "scheduled jobs have failed"], "seaworthy service logs NAME";
    /// All replicas of the service run on one worker, although another one has capacity.
    ReplicasColocated "replicas_colocated": Warning Services "Degraded",
        ["service depends on one worker", "services depend on one worker"],
        "seaworthy service rebalance NAME";
    /// An uploaded image of the service has too few copies, and workers fail to make more.
    ImageCopiesMissing "image_copies_missing": Warning Services "Degraded",
        ["service has an under-replicated image", "services have under-replicated images"],
        "free disk space, start a worker that has it, or push it again; see: seaworthy image ls";
    /// The renewal of a route's certificate has failed. The old one is valid for more than a week.
    RenewalFails "renewal_fails": Warning Services "Degraded",
        ["service cannot renew a certificate", "services cannot renew certificates"], EXPLAIN;
    /// Partitions of the topic are under-replicated.
    UnderReplicated "under_replicated": Warning Topics "TopicUnderReplicated",
        ["topic is under-replicated", "topics are under-replicated"], INSPECT_TOPIC;
    /// The schedule has had no good backup for two intervals, or only the other site has one.
    BackupOverdue "backup_overdue": Warning Managers "BackupOverdue",
        ["backup is overdue"; 2], "seaworthy backup schedule show";
    /// The last backup or its pruning has failed, or a restore has stopped the schedule.
    BackupFailed "backup_failed": Warning Managers "BackupFailed",
        ["backup has failed", "backups have failed"],
        "fix the cause and repeat the backup; see: seaworthy backup schedule show";
    /// A schedule from version 0.2 stores plaintext, for lack of a recovery key or an upgrade.
    BackupUnencrypted "backup_unencrypted": Warning Managers "Degraded",
        ["backup schedule is unencrypted"; 2], "seaworthy backup key";
    /// `backup archive` has stopped, or cannot keep up with the topics.
    ArchiveLags "archive_lags": Warning Topics "ArchiveLags",
        ["topic archive is lagging"; 2], "on its machine: journalctl -u seaworthy-archive";
    /// This site cannot read the other one, or the standby cannot copy the primary.
    SiteProblem "site_problem": Warning Managers "StandbyBehind",
        ["site has a replication problem"; 2], "on both sites: seaworthy site status";
    /// The promotion, demotion or removal of the machine has taken more than ten minutes.
    RoleChangeStuck "role_change_stuck": Warning Managers "Degraded",
        ["role change is stuck", "role changes are stuck"],
        "resolve what it is waiting for; see: seaworthy node ls";
    /// The manager has applied far fewer entries than another one.
    ManagerBehind "manager_behind": Warning Managers "ManagerBehind", MANAGER, DIAGNOSE;
    /// Clients of the manager wait for memory again and again.
    MemoryShort "memory_short": Warning Api "MemoryShort", MANAGER,
        "find clients that do not read their responses, or raise `limits.memory_bytes`";
    /// The manager has repeatedly failed to deliver a notification or a heartbeat.
    WebhookFails "webhook_fails": Warning Api "WebhookFails",
        ["manager cannot notify a webhook", "managers cannot notify a webhook"],
        "check the receiver, then: seaworthy webhook test WEBHOOK";
    /// A snapshot could not be written or copied in the last half minute.
    NoSnapshot "no_snapshot": Warning Storage "LogTooLong", MANAGER, FREE_SPACE;
    /// The manager's disk is nearly full.
    DiskLow "disk_low": Warning Storage "DiskSpaceLow", MANAGER, FREE_SPACE;
    /// The manager's disk will be full within four days.
    DiskFullSoon "disk_full_soon": Warning Storage "DiskFullSoon", MANAGER, FREE_SPACE;
    /// `kv import` is running, or was interrupted.
    Importing "importing": Warning Storage "Degraded", MANAGER,
        "if the import is not running, run it again, or: seaworthy kv import --cancel";
    /// The cluster has two voters.
    TwoVoters "two_voters": Warning Managers "QuorumLost",
        ["cluster has only two voters"; 2], "add a third manager: seaworthy cluster invite";
}

impl ConditionKind {
    pub fn of(self, object: &str, message: impl Into<String>) -> HealthCondition {
        let info = self.info();
        let next = match object {
            "" => info.next.to_owned(),
            name => info.next.replace("NAME", name),
        };
        HealthCondition {
            kind: self,
            severity: info.severity,
            object: object.to_owned(),
            message: message.into(),
            next,
            alert: format!("Seaworthy{}", info.alert),
        }
    }

    /// States how many objects have this condition, without their names.
    pub fn count(self, count: usize) -> String {
        format!("{count} {}", self.info().words[usize::from(count != 1)])
    }
}

/// Healthy, unless one of the conditions is a failure.
pub fn status_of<'c>(conditions: impl IntoIterator<Item = &'c HealthCondition>) -> HealthStatus {
    let status = |condition: &HealthCondition| match (condition.kind, condition.severity) {
        (ConditionKind::ManagerFailed, _) => HealthStatus::Unhealthy,
        (_, Severity::Failure) => HealthStatus::Degraded,
        (_, Severity::Warning) => HealthStatus::Healthy,
    };
    let statuses = conditions.into_iter().map(status);
    statuses.max().unwrap_or(HealthStatus::Healthy)
}

/// The conditions of the managers themselves, from their responses.
pub fn of_managers(managers: &[ManagerHealth]) -> Vec<HealthCondition> {
    let answers = managers
        .iter()
        .filter_map(|manager| manager.health.as_ref());
    let newest = answers.map(|health| health.applied_index.0).max();
    let mut found = Vec::new();
    for manager in managers {
        let name = &manager.name;
        let Some(health) = &manager.health else {
            let message = format!("manager {name} is unreachable: {}", manager.unreachable);
            found.push(ConditionKind::ManagerUnreachable.of(name, message));
            continue;
        };
        let own = health.conditions.iter();
        for condition in own.filter(|condition| condition.kind.info().subject.is_own()) {
            let message = format!("manager {name}: {}", condition.message);
            found.push(HealthCondition {
                next: condition.next.clone(),
                ..condition.kind.of(name, message)
            });
        }
        let behind = newest.unwrap_or(0) - health.applied_index.0;
        if behind > BEHIND_ENTRIES {
            let message = format!("manager {name} is {behind} entries behind");
            found.push(ConditionKind::ManagerBehind.of(name, message));
        }
    }
    found
}

/// One sentence about conditions that are in the order of their kinds. It names the two worst.
pub fn headline(conditions: &[HealthCondition], has_leader: bool) -> String {
    if !has_leader {
        return "no leader: the cluster accepts no writes".to_owned();
    }
    let mut groups: Vec<(ConditionKind, BTreeSet<&str>)> = Vec::new();
    for condition in conditions {
        let words = condition.kind.info().words;
        match groups
            .iter_mut()
            .find(|(kind, _)| kind.info().words == words)
        {
            Some((_, objects)) => drop(objects.insert(&condition.object)),
            None => groups.push((condition.kind, [&*condition.object].into())),
        }
    }
    let named = groups
        .iter()
        .take(2)
        .map(|(kind, objects)| kind.count(objects.len()));
    let named = named.collect::<Vec<_>>().join(", ");
    match groups.len() {
        0 => "everything is healthy".to_owned(),
        1 | 2 => named,
        _ => format!("{named}, and more"),
    }
}

impl DiskSpace {
    pub fn used_percent(self) -> u64 {
        let free = self.free_bytes.min(self.size_bytes);
        100 - free.saturating_mul(100) / self.size_bytes.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_headline_counts_each_object_once_and_names_the_two_worst_kinds() {
        let all = [
            ConditionKind::DiskFull.of("n1", ""),
            ConditionKind::BrokerFull.of("n1", ""),
            ConditionKind::RecordsRefused.of("a", ""),
            ConditionKind::RecordsRefused.of("b", ""),
            ConditionKind::WorkerDown.of("w1", ""),
        ];
        let expected = "1 manager needs attention, 2 topics reject writes, and more";
        assert_eq!(headline(&all, true), expected);
        assert_eq!(status_of(&all), HealthStatus::Degraded);
        assert_eq!(status_of(&all[4..]), HealthStatus::Healthy);
        assert_eq!(headline(&[], true), "everything is healthy");
    }

    #[test]
    fn the_handbook_has_advice_for_every_kind() {
        let page = include_str!("../../../../docs/operate/handbook/alerts.md");
        for kind in ConditionKind::ALL {
            let alert = kind.of("", "").alert;
            assert!(page.contains(&format!("\n## {alert}\n")), "{alert}");
        }
    }
}
