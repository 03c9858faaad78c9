//! What the runs of a scenario have recorded, and the committed file that stores it.
//!
//! A measurement has none of the scenario's advice, descriptions or bounds. So a change to those
//! needs no run, and a change to the node leaves the handbook as it is.

use anyhow::{Context, Result};
use scenarios::Expectation;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

/// The name of the file, in the handbook's directory.
pub const FILE: &str = "measurements.toml";

const HEADER: &str = "\
# The measurements of the handbook's pages, by scenario: see about.md. Written by `storm handbook`.
# `added_in` replaces `commit` where the commit of the runs was not recorded.

";

/// By the name of the scenario.
pub type Measurements = BTreeMap<String, Measurement>;

/// The runs of one scenario, which have all passed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Measurement {
    #[serde(flatten)]
    pub origin: Origin,
    pub first_seed: u64,
    pub last_seed: u64,
    pub runs: usize,
    /// `workers.down_after_ms` of the runs; `None` for the default.
    pub down_after_ms: Option<u64>,
    pub simulated_minutes: f64,
    pub checked_operations: u64,
    pub acknowledged_writes: u64,
    /// The number of runs with each kind of cluster and profile.
    pub clusters: BTreeMap<String, usize>,
    /// By [`figures_key`].
    pub figures: BTreeMap<String, Figures>,
    /// How often clients got each error, over all runs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub errors: BTreeMap<String, u64>,
    /// The number of runs that hit each probe.
    pub probes: BTreeMap<String, usize>,
    pub shown: ShownRun,
}

/// The code that a measurement describes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// The commit from which the simulator was built.
    Commit(String),
    /// The commit that added the figures of release 0.2.0, whose runs recorded no commit.
    AddedIn(String),
}

/// The statistics of one measure, rounded and with their unit ([`crate::format_amount`]).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    /// The runs in which it could be measured.
    pub runs: usize,
    pub median: String,
    pub p99: String,
    pub worst: String,
}

/// The run that the pages show in detail.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ShownRun {
    pub seed: u64,
    pub events: Vec<Event>,
    /// The number of events that did not fit on the page.
    pub omitted_events: Option<usize>,
    /// `None` if all labelled steps of the scenario happened, or if it has procedures instead.
    pub steps: Option<Steps>,
    pub symptom: Option<Symptom>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub commands: Vec<Command>,
}

/// The labelled steps of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Steps {
    pub happened: usize,
    pub total: usize,
}

/// Stored as `SECONDS | PLACE | TEXT`, so that an event is one line of a diff.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Event {
    /// Since the start of the cluster.
    pub at_s: f64,
    /// Empty for a step of the scenario.
    pub place: String,
    pub text: String,
}

/// What an operator saw during a fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Symptom {
    /// The time since the fault began, with its unit, if it is known.
    pub after: Option<String>,
    /// The text of the step that caused the fault, if it has one.
    pub fault: Option<String>,
    pub command: String,
    pub exit: u8,
    /// The end of the command's output.
    pub problems: String,
    /// The most frequent error of the key-value clients.
    pub error: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alerts: Vec<String>,
}

/// A command of the CLI, and its result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// Since the start of the cluster.
    pub at_s: f64,
    pub line: String,
    pub exit: u8,
    pub output: String,
}

/// Names everything in `expectation` that its figures depend on. If any of it changes, the stored
/// figures no longer match, and the scenario must be measured again.
pub fn figures_key(expectation: &Expectation) -> String {
    let mut key = expectation.key();
    if !expectation.unit.is_empty() {
        key += &format!(" in {}", expectation.unit);
    }
    if let Some(profile) = &expectation.profile {
        key += &format!(", profile {profile}");
    }
    if expectation.is_minimum() {
        key += ", higher is better";
    }
    key
}

/// Reads the file in `dir`. Without it, nothing has been measured.
pub fn read(dir: &Path) -> Result<Measurements> {
    let path = dir.join(FILE);
    let context = || format!("reading {}", path.display());
    match std::fs::read_to_string(&path) {
        Ok(text) => toml::from_str(&text).with_context(context),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Measurements::new()),
        Err(error) => Err(error).with_context(context),
    }
}

/// The text of the file.
pub(crate) fn to_text(measurements: &BTreeMap<&str, &Measurement>) -> String {
    let text = toml::to_string_pretty(measurements).expect("TOML can express all of its types");
    format!("{HEADER}{text}")
}

impl From<Event> for String {
    fn from(event: Event) -> String {
        format!("{:.3} | {} | {}", event.at_s, event.place, event.text)
    }
}

impl TryFrom<String> for Event {
    type Error = &'static str;

    fn try_from(line: String) -> Result<Event, Self::Error> {
        const EXPECTED: &str = "expected `SECONDS | PLACE | TEXT`";
        let (at_s, rest) = line.split_once(" | ").ok_or(EXPECTED)?;
        let (place, text) = rest.split_once(" | ").ok_or(EXPECTED)?;
        Ok(Event {
            at_s: at_s.parse().map_err(|_| EXPECTED)?,
            place: place.to_owned(),
            text: text.to_owned(),
        })
    }
}
