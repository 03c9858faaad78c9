//! The backup schedule, the results of backups, and when the next one is due.
//!
//! Times are wall clocks of managers, in milliseconds since the Unix epoch, and only distances
//! between them count. Time stamps of the log would not do: after a leader's clock was ahead once,
//! they stand still, and backups would either stop or run without a pause.

use crate::retention::Retention;
use base::feature_level::V0_3;
use base::types::Index;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The internal secret with the storage's variables, as a JSON object.
pub const CREDENTIALS_SECRET: &str = "_backup-storage";
/// A [`CommandLock`] expires after this time without a renewal. By then, workers have killed the
/// commands of a holder that has died.
pub const LOCK_TTL_MS: u64 = 60_000;
/// A local volume pauses its writers for a restore point, so its stack gets them this many times
/// less often: hourly by default. So does a stack without data.
pub const SLOW_POINTS_FACTOR: u64 = 12;

const INTERVAL_MS: RangeInclusive<u64> = 1_000..=31 * 86_400_000;
/// Pause after the first failure. It quadruples with each further one, up to the interval.
const RETRY_PAUSE_MS: u64 = 60_000;
/// A backup is overdue when it is late by its interval, and at least by this time.
const GRACE_MS_MIN: u64 = 300_000;
/// Total length of the storage's location and of all names in a schedule.
const TEXT_BYTES_MAX: usize = 16 << 10;

/// Where and how often the cluster creates backups, and what they contain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupSchedule {
    /// `s3://BUCKET/PREFIX`, or a directory that all managers share.
    pub storage: String,
    pub interval_ms: u64,
    /// Absent in a schedule of version 0.2. In a request, absent means the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<Retention>,
    /// The number of complete backups that a schedule of version 0.2 keeps. Otherwise zero.
    pub keep: u32,
    /// Only in a schedule of version 0.2: creates backups even without a recovery key.
    #[serde(default)]
    pub without_secrets: bool,
    /// Empty: all topics.
    #[serde(default)]
    pub topics: Vec<String>,
    #[serde(default)]
    pub excluded_topics: Vec<String>,
    #[serde(default)]
    pub without_topics: bool,
    /// Besides those of services with `x-backup`.
    #[serde(default)]
    pub volumes: Vec<String>,
    #[serde(default)]
    pub all_volumes: bool,
    #[serde(default)]
    pub without_volumes: bool,
    #[serde(default)]
    pub without_images: bool,
    /// How long the writers of a volume may be frozen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_ms_max: Option<u64>,
    /// The time between the restore points of a stack. It is twelve times as long for one with
    /// local volumes. Absent: stacks get points only on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub point_interval_ms: Option<u64>,
}

/// The schedule, and the results of backups. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupStatus {
    pub schedule: Option<BackupSchedule>,
    /// Since when the schedule has used its storage.
    pub since_ms: u64,
    /// Whether the next backup starts without waiting for the interval.
    pub is_requested: bool,
    /// The newest run of the schedule.
    pub run: Option<BackupRun>,
    /// Id of the last run that has ended.
    pub ended_run: Index,
    pub scheduled: BackupResults,
    /// Results of `backup create`.
    pub manual: BackupResults,
    /// When a volume of each name was last stored in a backup.
    pub volumes_ms: BTreeMap<String, u64>,
    pub command_lock: Option<CommandLock>,
    /// Whether the primary site had a schedule when this cluster was last its standby.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub primary_has_schedule: bool,
}

/// One attempt at a scheduled backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupRun {
    /// Index of the log entry that started it.
    pub id: Index,
    /// Name of the manager that runs it.
    pub node: String,
    pub started_ms: u64,
}

/// How the latest backups have ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupResults {
    pub last_good: Option<GoodBackup>,
    /// Null after a success.
    pub failure: Option<BackupFailure>,
    /// Why the last scheduled backup that was stored has not pruned older ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_pruned: Option<NotPruned>,
}

/// Why old backups were not removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NotPruned {
    /// The credentials may not delete. That is no failure: `backup prune` runs elsewhere.
    Denied,
    Failed(String),
}

/// A backup that has everything that was chosen for it, and was verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GoodBackup {
    pub name: String,
    pub ended_ms: u64,
}

/// The last of `count` consecutive failures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupFailure {
    pub error: String,
    pub ended_ms: u64,
    pub count: u32,
}

/// How a backup has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(example = BackupReport::failed("the storage is full"))]
pub struct BackupReport {
    /// Empty if nothing was stored.
    pub name: String,
    /// The volumes that it contains.
    pub volumes: Vec<String>,
    /// Why it is missing or incomplete.
    pub error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_pruned: Option<NotPruned>,
}

/// Lets one backup at a time run the backup commands of services and copy their output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CommandLock {
    /// A random number of the backup.
    pub holder: u64,
    pub renewed_ms: u64,
}

/// What a backup does with the lock on backup commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LockStep {
    Acquire,
    Renew,
    Release,
}

/// Whether the location of a storage is a directory.
pub fn is_directory(storage: &str) -> bool {
    !storage.contains("://")
}

impl BackupSchedule {
    pub fn check(&self) -> Result<(), &'static str> {
        let names = self
            .topics
            .iter()
            .chain(&self.excluded_topics)
            .chain(&self.volumes);
        let bytes: usize = names.map(|name| name.len() + 1).sum();
        let mut intervals = self.point_interval_ms.into_iter().chain([self.interval_ms]);
        if is_directory(&self.storage) && !self.storage.starts_with('/') {
            Err("the storage must be s3://BUCKET/PREFIX, or an absolute path on the managers")
        } else if ["/tmp", "/var/tmp"].contains(&self.storage.trim_end_matches('/')) {
            Err("systemd deletes a manager's temporary files when it stops: use another storage")
        } else if intervals.any(|ms| !INTERVAL_MS.contains(&ms)) {
            Err("the interval must be between 1 second and 31 days")
        } else if bytes + self.storage.len() > TEXT_BYTES_MAX {
            Err("the storage and the names of topics and volumes exceed 16 KiB")
        } else {
            self.retention().check()
        }
    }

    /// Whether backups and restore points have the records of a topic.
    pub fn includes_topic(&self, topic: &str) -> bool {
        let lists = |names: &[String]| names.iter().any(|name| name == topic);
        !self.without_topics
            && (self.topics.is_empty() || lists(&self.topics))
            && !lists(&self.excluded_topics)
    }

    pub fn retention(&self) -> Retention {
        let of_count = || Retention::of_count(self.keep, self.interval_ms);
        self.retention.unwrap_or_else(of_count)
    }
}

impl BackupReport {
    pub fn failed(error: impl Into<String>) -> Self {
        BackupReport {
            error: Some(error.into()),
            ..BackupReport::default()
        }
    }

    /// The report as the log can hold it at a feature level. Version 0.2 knows only errors.
    pub fn at_level(mut self, level: u32) -> Self {
        if level < V0_3
            && let Some(NotPruned::Failed(why)) = self.not_pruned.take()
        {
            let error = format!("it was stored, but pruning has failed: {why}");
            self.error.get_or_insert(error);
        }
        self
    }
}

impl BackupStatus {
    pub fn running(&self) -> Option<&BackupRun> {
        self.run.as_ref().filter(|run| run.id > self.ended_run)
    }

    /// Time until the next run; none without a schedule.
    pub fn due_in_ms(&self, now_ms: u64) -> Option<u64> {
        let interval_ms = self.schedule.as_ref()?.interval_ms;
        let Some(run) = self.run.as_ref().filter(|_| !self.is_requested) else {
            return Some(0);
        };
        let (from_ms, pause_ms) = match &self.scheduled.failure {
            Some(failure) => {
                let factor = 4_u64.saturating_pow(failure.count.saturating_sub(1));
                (
                    failure.ended_ms,
                    RETRY_PAUSE_MS.saturating_mul(factor).min(interval_ms),
                )
            }
            None => (run.started_ms, interval_ms),
        };
        Some(pause_ms.saturating_sub(now_ms.abs_diff(from_ms)))
    }

    /// Age of the last good backup, or of a schedule that has none yet. Beside a schedule, manual
    /// backups do not count: they may be partial, or on a laptop.
    pub fn age_ms(&self, now_ms: u64) -> Option<u64> {
        let ended_ms =
            |results: &BackupResults| results.last_good.as_ref().map(|good| good.ended_ms);
        let from_ms = match self.schedule {
            Some(_) => ended_ms(&self.scheduled).unwrap_or(self.since_ms),
            None => ended_ms(&self.manual)?,
        };
        Some(now_ms.abs_diff(from_ms))
    }

    pub fn is_overdue(&self, now_ms: u64) -> bool {
        self.schedule.as_ref().is_some_and(|schedule| {
            let grace_ms = schedule.interval_ms.max(GRACE_MS_MIN);
            self.age_ms(now_ms) > Some(schedule.interval_ms.saturating_add(grace_ms))
        })
    }
}
