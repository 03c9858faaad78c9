//! Records of live runs: one file per scenario, written by `storm live --record` and read for the
//! handbook's pages.
//!
//! Pure data. A live run cannot be repeated exactly, so its measurements are stored, with the
//! machine on which they were made.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Stored live runs of one scenario.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LiveRecord {
    pub scenario: String,
    /// Successful runs, by seed.
    pub runs: Vec<LiveRun>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LiveRun {
    pub seed: u64,
    /// Date of the run, UTC.
    pub date: String,
    /// Processor, memory and kernel.
    pub machine: String,
    /// Load average of the machine over the last minute of the run.
    pub load: Option<f64>,
    /// Longest time for a small synced write by the test itself during the run, milliseconds.
    #[serde(default)]
    pub worst_sync_ms: Option<f64>,
    pub version: String,
    /// `release` or `debug`. A debug build is slower and checks more.
    pub build: String,
    /// The commit of the build, with `+` if files were changed.
    pub commit: String,
    pub nodes: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub workers: u32,
    pub profile: String,
    /// Length, seconds.
    pub seconds: f64,
    pub clients: u32,
    /// Number of checked operations.
    pub operations: u64,
    /// Number of acknowledged writes.
    pub acknowledged: u64,
    /// Errors that clients saw, by code.
    pub errors: BTreeMap<String, u64>,
    pub measures: Vec<LiveMeasure>,
    /// Differences from the scenario, in sentences.
    pub differences: Vec<String>,
}

/// The measured value of one expectation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LiveMeasure {
    pub id: String,
    pub text: String,
    pub unit: String,
    pub value: f64,
    pub max: Option<f64>,
    pub min: Option<f64>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde gives a reference")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl LiveRecord {
    /// Adds a run. It replaces an older run with the same seed.
    pub fn add(&mut self, run: LiveRun) {
        self.runs.retain(|other| other.seed != run.seed);
        self.runs.push(run);
        self.runs.sort_by_key(|run| run.seed);
    }
}
