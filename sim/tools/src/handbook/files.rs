//! The handbook's files: pages, charts and index; written, or compared with the committed ones.
#![expect(
    clippy::disallowed_methods,
    reason = "the handbook's files are on the real disk, outside of any run"
)]

use super::page::{self, EVIDENCE_LINK, Page};
use anyhow::{Context, Result};
use scenarios::Scenario;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

pub type Files = BTreeMap<String, String>;

/// The page about alerts, which people write. The alert rules link to it.
const ALERTS: &str = "alerts.md";

/// The folder with the runs behind the pages.
const EVIDENCE: &str = "evidence";

/// The page `about.md`.
const ABOUT: &str = "\
# About these pages

Each page has two sources. The advice is written by people, in a scenario file (`scenarios/files/`).
The recorded symptom, the numbers, the timeline and the evidence come from simulated runs of the
same scenario. `storm handbook` combines them. If a run fails, no page is written.

The figures on a page are from the commit shown there. The **bounds** hold for every commit: CI runs
each scenario with new seeds, and fails if a run exceeds one.

## What a run is

A cluster of production nodes runs on a simulated network, simulated disks and simulated clocks. The
nodes are compiled from the same sources as the binary that you operate. Clients use the cluster
through its HTTP API while the faults of the scenario occur, at times that depend on the seed. Then
the faults stop, and the cluster must recover. The scenario and seed determine the whole run: the
same seed gives the same run, down to the last event.

## What a passing run means

None of the checks in a page's evidence failed in any of the runs listed there. This does not mean
that there are no bugs. These runs use the default timeouts. CI also randomizes timeouts and limits,
so that rare situations occur often.

## How to read the numbers

- **Median**, **99 %** and **worst** are taken over runs: half of the runs, 99 % of them, or all of
  them were at least this good. With fewer than a hundred runs, 99 % is the worst run.
- A **bound** must hold in every run. If one run exceeds it, no page is written.
- All times are virtual. They include timeouts, network delays and disk waits, but no CPU time:
  on a busy machine, everything takes longer.
- Times in timelines and lists of events count from the start of the cluster.
- `n1`, `n2`, ... are nodes and `c1`, ... are clients. `node 1` is the node with the id 1, which was
  `n1` when the cluster was created.
- The profile of a cluster sets its timeouts. An election starts after 150 to 300 ms without a
  leader with `lan`, after 500 ms to 1 s with `edge`, and after 1 to 2 s with `wan`.

## What is not simulated

Slow CPUs, memory exhaustion, faulty firmware and human error are not simulated.
[The simulator](../../internals/simulation.md) lists what is and is not covered. The
[glossary](../../reference/glossary.md) explains the terms.

## How to reproduce it

```console
$ storm handbook --check         # check that the texts match the scenario files
$ storm handbook                 # update the texts; measure the pages that lack figures
$ storm handbook --measure       # measure all pages again; --scenario NAME measures one
$ storm replay NAME --seed N     # print one run, event by event; --html writes it as a page
```
";

/// All files but the charts, which change only when a page is measured.
pub fn files(models: &[Page]) -> Files {
    let mut files = Files::new();
    files.insert("about.md".to_owned(), ABOUT.to_owned());
    files.insert("README.md".to_owned(), index(models));
    for model in models {
        files.insert(format!("{}.md", model.scenario.name), page::write(model));
        files.insert(evidence_of(&model.scenario), page::write_evidence(model));
    }
    files.insert(format!("{EVIDENCE}/README.md"), evidence_index(models));
    files
}

/// The path of the evidence for a page, within the handbook.
pub(super) fn evidence_of(scenario: &Scenario) -> String {
    format!("{EVIDENCE}/{}.md", scenario.name)
}

fn index(models: &[Page]) -> String {
    let mut out = format!(
        "# Seaworthy handbook\n\nWhat can go wrong in a cluster, what it looks like, and what to do. The times come from \
         simulated runs, none of which failed: see [about these pages](about.md) and the [evidence]({EVIDENCE}/README.md).\n\n\
         {}\n## All pages\n\n| Page | Summary |\n| --- | --- |\n",
        include_str!("symptoms.txt")
    );
    for model in models {
        let scenario = &model.scenario;
        // Writing to a string cannot fail.
        writeln!(
            out,
            "| [{}]({}.md) | {} |",
            scenario.title, scenario.name, scenario.summary
        )
        .ok();
    }
    out
}

fn evidence_index(models: &[Page]) -> String {
    let mut out = "# Evidence\n\n## How long things take\n\n\
        | Page | Measure | Runs | Median | Worst |\n| --- | --- | ---: | ---: | ---: |\n"
        .to_owned();
    for model in models {
        for (expectation, cells) in model.rows().filter(|(it, cells)| page::is_time(it, cells)) {
            let (name, runs) = (&model.scenario.name, &cells.runs);
            let (title, text) = (&model.scenario.title, &expectation.text);
            let (median, worst) = (&cells.median, &cells.worst);
            let limit = if expectation.is_minimum() {
                "at least "
            } else {
                ""
            };
            let link = format!("[{title}]({name}.md)");
            writeln!(
                out,
                "| {link} | {text} | {runs} | {median} | {limit}{worst} |"
            )
            .ok();
        }
    }
    out.push_str("\n## What is covered\n\nThe pages that cover each [requirement](../../../reference/runbooks.md).\n\n| Id | Pages |\n| --- | --- |\n");
    for (id, pages) in pages_by_requirement(models) {
        writeln!(out, "| {id} | {} |", pages.join(", ")).ok();
    }
    out
}

/// Pages by requirement id, in natural order.
fn pages_by_requirement(models: &[Page]) -> Vec<(String, Vec<String>)> {
    let mut covered: BTreeMap<(String, u64), (String, Vec<String>)> = BTreeMap::new();
    for scenario in models.iter().map(|model| &model.scenario) {
        for id in &scenario.covers {
            let (_, pages) = covered
                .entry(sort_key(id))
                .or_insert_with(|| (id.clone(), Vec::new()));
            pages.push(format!("[{}]({}.md)", scenario.title, scenario.name));
        }
    }
    covered.into_values().collect()
}

/// Splits `W-S15` into `W-S` and 15, so that `W-S8` sorts before it.
fn sort_key(id: &str) -> (String, u64) {
    let letters = id.trim_end_matches(|character: char| character.is_ascii_digit());
    let number = id[letters.len()..].parse().unwrap_or_default();
    (letters.to_owned(), number)
}

/// Writes the files, and returns how many have changed. Pages of scenarios that no longer exist are
/// removed.
pub fn write(out: &Path, files: &Files) -> Result<usize> {
    let evidence = out.join(EVIDENCE);
    std::fs::create_dir_all(&evidence).with_context(|| format!("creating {}", out.display()))?;
    for entry in std::fs::read_dir(out).with_context(|| format!("reading {}", out.display()))? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.ends_with(".md") && !files.contains_key(&*name) && is_page(&path) {
            std::fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;
            // Its evidence and its picture, if it has them.
            std::fs::remove_file(evidence.join(&*name)).ok();
            std::fs::remove_file(path.with_extension("svg")).ok();
        }
    }
    let mut changed = 0;
    for (name, text) in files {
        let path = out.join(name);
        if !std::fs::read_to_string(&path).is_ok_and(|there| there == *text) {
            std::fs::write(&path, text).with_context(|| format!("writing {}", path.display()))?;
            changed += 1;
        }
    }
    Ok(changed)
}

/// Whether the file is a page that this program wrote.
fn is_page(path: &Path) -> bool {
    std::fs::read_to_string(path)
        .is_ok_and(|text| text.lines().any(|line| line.starts_with(EVIDENCE_LINK)))
}

/// The differences between `out` and `files`: one paragraph per file.
pub fn compare(out: &Path, files: &Files) -> Result<Vec<String>> {
    let mut differ = Vec::new();
    for (name, right) in files {
        let path = out.join(name);
        match std::fs::read_to_string(&path) {
            Ok(there) if there == *right => {}
            Ok(there) => differ.push(format!(
                "{} {}",
                path.display(),
                first_difference(&there, right)
            )),
            Err(error) => differ.push(format!("{}: {error}", path.display())),
        }
    }
    for folder in [String::new(), format!("{EVIDENCE}/")] {
        for entry in std::fs::read_dir(out.join(&folder)).into_iter().flatten() {
            let name = format!("{folder}{}", entry?.file_name().to_string_lossy());
            let page = name.strip_suffix(".svg").map(|stem| format!("{stem}.md"));
            if !files.contains_key(page.as_ref().unwrap_or(&name))
                && name != ALERTS
                && name != EVIDENCE
            {
                differ.push(format!(
                    "{} is not part of the handbook",
                    out.join(name).display()
                ));
            }
        }
    }
    differ.sort();
    Ok(differ)
}

/// The first line in which two texts differ.
pub fn first_difference(there: &str, right: &str) -> String {
    let (mut old, mut new) = (there.lines(), right.lines());
    let mut number = 0;
    loop {
        number += 1;
        match (old.next(), new.next()) {
            (None, None) => return "differs in its line endings".to_owned(),
            (old, new) if old == new => {}
            (old, new) => {
                let show = |line: Option<&str>| line.unwrap_or("(end of file)").to_owned();
                return format!(
                    "line {number}:\n  found:    {}\n  expected: {}",
                    show(old),
                    show(new)
                );
            }
        }
    }
}
