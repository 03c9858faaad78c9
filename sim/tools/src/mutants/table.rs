//! The table of mutants for docs/internals/mutants.md.

use super::plant::Mutant;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// What tests and runs did with a mutant.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// Hash of the sources whose unit tests were tried.
    pub sources: u64,
    /// Unit tests that reach the mutant's function.
    pub tests: usize,
    pub failed_test: Option<String>,
    /// The CPU time that its runs were given.
    pub seconds: u64,
    /// Runs that reached the mutant's function.
    pub runs: usize,
    /// Runs whose trace differs from the one without the mutant.
    pub changed_traces: usize,
    pub failed_run: Option<String>,
}

impl Outcome {
    pub(super) fn is_found(&self) -> bool {
        self.failed_test.is_some() || self.failed_run.is_some()
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let test = self.failed_test.as_deref().unwrap_or("none fails");
        let run = self.failed_run.as_deref().unwrap_or("none fails");
        write!(f, "{} tests: {test}; {} runs: {run}", self.tests, self.runs)
    }
}

/// Mutants by part, what found them, and a row for each survivor. A survivor keeps the reason that
/// its row has in `document`.
pub fn mutants(rows: &[(&Mutant, Outcome)], possible: usize, seed: u64, document: &str) -> String {
    // Per part: drawn, found by tests, by runs, and by either.
    let mut parts: BTreeMap<&str, [usize; 4]> = BTreeMap::new();
    let mut survivors = Vec::new();
    for (mutant, outcome) in rows {
        let part = parts.entry(&mutant.part).or_default();
        part[0] += 1;
        part[1] += usize::from(outcome.failed_test.is_some());
        part[2] += usize::from(outcome.failed_run.is_some());
        part[3] += usize::from(outcome.is_found());
        if !outcome.is_found() {
            let name = format!("| `{}` |", mutant.name.replace('|', "\\|"));
            let old = document.lines().find(|line| line.starts_with(&name));
            let why = old.and_then(|line| line.strip_suffix(" |")?.rsplit_once(" | "));
            survivors.push(format!(
                "{name} {} | {} | {} | {} |\n",
                outcome.tests,
                outcome.runs,
                outcome.changed_traces,
                why.map_or("not explained yet", |(_, why)| why)
            ));
        }
    }
    survivors.sort();
    let total = parts.values().fold([0; 4], |sum, part| {
        std::array::from_fn(|place| sum[place] + part[place])
    });
    let mut text = format!(
        "{} of {possible} mutants, drawn by seed {seed}:\n\n\
         | Part | Mutants | Found by tests | Found by runs | Found by either |\n\
         | --- | --- | --- | --- | --- |\n",
        total[0]
    );
    for (name, [drawn, found @ ..]) in parts.into_iter().chain([("all", total)]) {
        let found = found.map(|count| format!("{count} ({} %)", count * 100 / drawn.max(1)));
        text += &format!("| {name} | {drawn} | {} |\n", found.join(" | "));
    }
    text += "\nThe survivors, with the tests and runs that reached their function, and the runs \
             whose trace\nchanged:\n\n\
             | Mutant | Tests | Runs | Changed | Why it survives |\n\
             | --- | --- | --- | --- | --- |\n";
    text + &survivors.concat()
}

/// `document` with `table` between the two comments of `name`; none if it lacks them.
pub fn replace(document: &str, name: &str, table: &str) -> Option<String> {
    let (begin, end) = (
        format!("<!-- generated: {name} -->\n"),
        format!("<!-- end: {name} -->"),
    );
    let (before, rest) = document.split_once(&begin)?;
    let (_, behind) = rest.split_once(&end)?;
    Some(format!("{before}{begin}\n{table}\n{end}{behind}"))
}
