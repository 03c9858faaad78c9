//! Restore points: a release of a stack with all its data at one time, and the return to one.
//!
//! The API and the log share these types. Times are wall clocks of managers, in milliseconds since
//! the Unix epoch.

use crate::is_default;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A restore point in the backup storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PointInfo {
    /// The index of the log entry that began it. Later points have higher ids.
    pub id: u64,
    /// Tells its stack from others that have had the same name.
    pub stack_id: u64,
    /// It has no write that came after this time.
    pub time_ms: u64,
    pub reason: PointReason,
    /// The last release that had succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u64>,
    /// What it has added to the storage.
    pub added_bytes: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topics: Vec<String>,
    /// The number of its keys.
    #[serde(default, skip_serializing_if = "is_default")]
    pub keys: u64,
    /// The data of its services that it does not have, such as `host path /srv/files`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<String>,
    /// Whether it lacks a volume that was lost. Such a point is restored only if it is named.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_partial: bool,
}

/// Why a restore point was taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PointReason {
    #[default]
    Periodic,
    Manual,
    /// With the number of that release.
    BeforeRelease(u64),
    /// Restoring it undoes a restore.
    BeforeRestore,
}

/// What a restore brings back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RestoreScope {
    /// The release, the secrets and all data.
    #[default]
    Stack,
    /// The release, the secrets, and the volumes that have no files. It replaces no data.
    Release,
    /// One volume, by its full name.
    Volume(String),
    /// One topic with the offsets of its consumers, by its full name.
    Topic(String),
    /// The keys with this prefix, which begins with `_stack/STACK/`.
    KeyPrefix(String),
}

/// The newest restore of a stack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoreInfo {
    /// The index of the log entry that submitted it.
    pub id: u64,
    /// The id of the point to which it returns.
    pub point: u64,
    pub scope: RestoreScope,
    /// Who submitted it, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    pub status: RestoreStatus,
    /// The point that has the data from before this restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo_point: Option<u64>,
    /// What has been written, such as `volume shop-data`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub done: Vec<String>,
    /// Why it has failed, or why its last attempt has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The release that starts the restored services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RestoreStatus {
    /// Tasks stop, and a point of the present is taken. No data has changed.
    #[default]
    Saving,
    /// Data is being replaced. The managers retry until that succeeds or is aborted.
    Writing,
    Succeeded,
    /// It has ended before any data was changed, and its tasks run again.
    Failed,
    /// It was aborted while it wrote. Its tasks stay stopped, because the data may be a mixture.
    Aborted,
}

/// The last restore point that was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewestPoint {
    pub id: u64,
    pub time_ms: u64,
}

/// The last of `count` consecutive failures to take or to restore a point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PointFailure {
    pub error: String,
    pub ended_ms: u64,
    pub count: u32,
}

impl RestoreStatus {
    pub fn has_ended(self) -> bool {
        !matches!(self, RestoreStatus::Saving | RestoreStatus::Writing)
    }
}

impl RestoreScope {
    /// Whether the restore ends with the release of its point.
    pub fn includes_release(&self) -> bool {
        matches!(self, RestoreScope::Stack | RestoreScope::Release)
    }

    pub fn includes_volume(&self, name: &str) -> bool {
        match self {
            RestoreScope::Stack => true,
            RestoreScope::Volume(only) => only == name,
            RestoreScope::Release | RestoreScope::Topic(_) | RestoreScope::KeyPrefix(_) => false,
        }
    }

    pub fn includes_topic(&self, name: &str) -> bool {
        match self {
            RestoreScope::Stack => true,
            RestoreScope::Topic(only) => only == name,
            RestoreScope::Release | RestoreScope::Volume(_) | RestoreScope::KeyPrefix(_) => false,
        }
    }

    /// The prefix of the keys of `stack` that it includes, if any.
    pub fn key_prefix(&self, stack: &str) -> Option<String> {
        match self {
            RestoreScope::Stack => Some(key_prefix(stack)),
            RestoreScope::KeyPrefix(prefix) => Some(prefix.clone()),
            RestoreScope::Release | RestoreScope::Volume(_) | RestoreScope::Topic(_) => None,
        }
    }
}

/// What all keys of a stack's built-in services begin with.
pub fn key_prefix(stack: &str) -> String {
    format!("_stack/{stack}/")
}

/// What all topics and consumer groups of a stack's built-in services begin with.
pub fn topic_prefix(stack: &str) -> String {
    format!("_stack.{stack}.")
}

impl fmt::Display for PointReason {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PointReason::Periodic => out.write_str("periodic"),
            PointReason::Manual => out.write_str("manual"),
            PointReason::BeforeRelease(number) => write!(out, "before release {number}"),
            PointReason::BeforeRestore => out.write_str("before a restore"),
        }
    }
}

impl fmt::Display for RestoreStatus {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            RestoreStatus::Saving => "saving the present",
            RestoreStatus::Writing => "writing",
            RestoreStatus::Succeeded => "succeeded",
            RestoreStatus::Failed => "failed",
            RestoreStatus::Aborted => "aborted",
        })
    }
}
