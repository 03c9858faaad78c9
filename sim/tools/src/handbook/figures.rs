//! The measured parts of a page. They are made from runs only on purpose, and otherwise read back
//! from the page. So a change of the node leaves the handbook as it is, and a change of a
//! scenario's text needs no run.

use super::page::{self, escape_cell};
use scenarios::{Expectation, Scenario};

/// Begins the part of "What you see" that a run has recorded.
pub(super) const RECORDED: &str = "Recorded ";
pub(super) const TIMELINE: &str = "Timeline of one run";
pub(super) const EVENTS: &str = "Events of the same run";
pub(super) const MEASUREMENTS: &str = "Measurements";
pub(super) const COMMANDS: &str = "Commands and their output";
pub(super) const EVIDENCE: &str = "Evidence";

/// What runs have contributed to a page, as markdown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Figures {
    /// One for each expectation, in the order of the scenario file.
    pub(super) rows: Vec<Cells>,
    /// Empty if no run has recorded one.
    pub(super) symptom: String,
    pub(super) timeline: String,
    pub(super) events: String,
    pub(super) commands: String,
    /// Names the runs and the commit.
    pub(super) evidence: String,
}

/// The measured cells of an expectation's row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cells {
    pub(super) runs: String,
    pub(super) median: String,
    pub(super) p99: String,
    pub(super) worst: String,
}

impl Figures {
    /// The figures in `page`, which is what [`page::write`] and [`page::write_evidence`] wrote. The
    /// error names what it lacks for today's `scenario`; then it must be measured again.
    pub fn read(page: &str, scenario: &Scenario) -> Result<Figures, String> {
        let required = |heading| section(page, heading).ok_or(format!("no section \"{heading}\""));
        let table = required(MEASUREMENTS)?;
        let rows = scenario.expect.iter().map(|expectation| {
            Cells::read(&table, expectation)
                .ok_or_else(|| format!("no figures for {} ({})", expectation.id, expectation.text))
        });
        let seen = required(page::SYMPTOMS)?;
        let symptom = seen.find(&format!("\n\n{RECORDED}"));
        Ok(Figures {
            symptom: symptom.map_or("", |at| seen[at..].trim()).to_owned(),
            rows: rows.collect::<Result<_, _>>()?,
            timeline: required(TIMELINE)?,
            events: required(EVENTS)?,
            commands: section(page, COMMANDS).unwrap_or_default(),
            evidence: required(EVIDENCE)?,
        })
    }
}

impl Cells {
    fn read(table: &str, expectation: &Expectation) -> Option<Cells> {
        let start = format!(
            "| {} | {} | ",
            expectation.id,
            escape_cell(&expectation.text)
        );
        let rest = table.lines().find_map(|line| line.strip_prefix(&start))?;
        let mut cells = rest.split(" | ").map(str::to_owned);
        Some(Cells {
            runs: cells.next()?,
            median: cells.next()?,
            p99: cells.next()?,
            worst: cells.next()?,
        })
    }
}

/// The text under a heading.
fn section(page: &str, heading: &str) -> Option<String> {
    let (_, rest) = page.split_once(&format!("\n{}{heading}\n", page::HEADING))?;
    let text = rest.split(&format!("\n{}", page::HEADING)).next()?;
    Some(text.trim().to_owned())
}
