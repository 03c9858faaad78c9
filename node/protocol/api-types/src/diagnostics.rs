//! What a manager tells about its own process: log and processor time.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Longest profile.
pub const PROFILE_MS_MAX: u64 = 30_000;

/// The latest 256 KiB of the log, without the levels `debug` and `trace`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ManagerLogAnswer {
    /// The oldest first.
    pub lines: Vec<String>,
}

/// CPU time by thread.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProfileAnswer {
    /// Time between the two measurements.
    pub duration_ms: u64,
    /// The busiest first. Threads that have exited meanwhile are missing.
    pub threads: Vec<ThreadProfile>,
}

/// The CPU time of a thread during a profile, in steps of 10 ms.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ThreadProfile {
    /// Id of the operating system, as for `perf record --tid`.
    pub id: u32,
    pub name: String,
    pub user_ms: u64,
    /// Time in the kernel.
    pub system_ms: u64,
    /// Time in which it could run, but waited for a CPU. Zero if the system does not report it.
    pub delayed_ms: u64,
}
