//! `storm mutants --past-bugs`: reintroduces bugs that have been fixed, one at a time, and lists
//! which checker detects each.
//!
//! Today's simulator cannot run the node of that time. So `sim/past-bugs.toml` describes each fault
//! as edits of today's sources.

use super::results::Results;
use super::runs::Simulator;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use std::path::Path;

pub(super) const FILE: &str = "sim/past-bugs.toml";
/// In an edit, this word is true if the process has the bug.
const SWITCH: &str = "PAST_BUG";
/// The number of the first bug; those of mutants are smaller.
const FIRST_NUMBER: u32 = 1_000_000;

/// A bug that has been fixed.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PastBug {
    /// Identifies the bug by area and number, such as `consensus 1`.
    pub finding: String,
    fault: String,
    /// The scenarios that should show it.
    #[serde(default)]
    pub scenarios: Vec<String>,
    #[serde(default, rename = "edit")]
    pub edits: Vec<Edit>,
    /// Why it has no edits.
    pub untried: Option<String>,
    /// Whether runs are known to miss it, so that a miss is not a regression.
    #[serde(default)]
    known_miss: bool,
}

/// Replaces a text that its file has once.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Edit {
    pub(super) file: String,
    old: String,
    new: String,
}

impl Edit {
    /// `text` with this edit of the bug `number`.
    pub(super) fn apply(&self, text: &str, number: u32) -> String {
        let switch = format!("::base::mutant::is({number})");
        text.replace(&self.old, &self.new.replace(SWITCH, &switch))
    }
}

/// The bugs of the repository at `root`. Fails if an edit does not fit the sources.
pub fn read(root: &Path) -> Result<Vec<PastBug>> {
    #[derive(Deserialize)]
    struct File {
        bug: Vec<PastBug>,
    }
    let text = std::fs::read_to_string(root.join(FILE)).context(FILE)?;
    let File { bug: bugs } = toml::from_str(&text).context(FILE)?;
    for PastBug { finding, edits, .. } in &bugs {
        for Edit { file, old, .. } in edits {
            let source = std::fs::read_to_string(root.join(file))
                .with_context(|| format!("{FILE}: {finding}: reading {file}"))?;
            let count = source.matches(old).count();
            ensure!(
                count == 1,
                "{FILE}: {finding}: {file} has `{old}` {count} times, not once: update the edit"
            );
        }
    }
    Ok(bugs)
}

/// Each bug with the number that selects it.
pub(super) fn numbered(bugs: &[PastBug]) -> impl Iterator<Item = (u32, &PastBug)> {
    (FIRST_NUMBER..).zip(bugs)
}

/// Makes up to `runs` runs with each bug, and returns the table. Fails if they miss a bug that is
/// not a known miss.
pub(super) fn test_all(bugs: &[PastBug], simulator: &Simulator, runs: u64) -> Result<String> {
    // The number of runs, and the failure of the last one.
    let known = Results::<(u64, Option<String>)>::open(&simulator.folder.join("past-bugs.jsonl"))?;
    let mut table = "| Finding | Fault | Runs | Shown by |\n| --- | --- | --- | --- |\n".to_owned();
    let mut missed: Vec<&str> = Vec::new();
    for (number, bug) in numbered(bugs) {
        let PastBug { finding, fault, .. } = bug;
        if let Some(why) = &bug.untried {
            table += &format!("| {finding} | {fault} | | Not tried. {why} |\n");
            continue;
        }
        let key = format!("{finding}: {fault}: {:?}", bug.scenarios);
        let (made, failure) = match known.get(&key) {
            Some((made, failure)) if failure.is_some() || made >= runs => (made, failure),
            _ => {
                let sweep = simulator.sweep(number, &bug.scenarios, runs)?;
                (sweep.reports.len() as u64, sweep.failure)
            }
        };
        known.set(&key, (made, failure.clone()))?;
        if failure.is_none() && !bug.known_miss {
            missed.push(finding.as_str());
        }
        let shown = failure.unwrap_or_else(|| "**no run**".to_owned());
        println!("{number} {finding}: {shown} ({made} runs)");
        table += &format!("| {finding} | {fault} | {made} | {shown} |\n");
    }

    ensure!(missed.is_empty(), "no run detects {}", missed.join(", "));
    Ok(table)
}
