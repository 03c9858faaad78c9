//! The evidence pages and their index: the runs behind each advice page. They are not in git.

use crate::checks;
use crate::markdown::{Markdown, escape_cell, format_amount};
use crate::measurement::{Command, Measurement, Origin, ShownRun};
use crate::page::{Page, is_time};
use scenarios::Expectation;
use std::collections::BTreeMap;

pub(crate) fn page(page: &Page) -> String {
    let scenario = &page.scenario;
    let shown = &page.measurement.shown;
    let title = format!("{}: evidence", scenario.title);
    let checks = checks::of(scenario).into_iter();
    let checks: String = checks.map(|check| format!("- {check}\n")).collect();

    let mut out = Markdown::new(&title, &format!("[The advice](../{}.md)", scenario.name));
    out.section("Measurements", &figures(page));
    out.section("Events of the same run", &events(shown));
    out.section("Commands and their output", &commands(&shown.commands));
    out.section("Checked in every run", &checks);
    out.section("Evidence", &runs(&scenario.name, &page.measurement));
    out.section("Requirements", &requirements(&scenario.covers));
    out.finish()
}

pub(crate) fn index(pages: &[Page]) -> String {
    let mut out = "# Evidence\n\n## How long things take\n\n\
        | Page | Measure | Runs | Median | Worst |\n| --- | --- | ---: | ---: | ---: |\n"
        .to_owned();
    for page in pages {
        let rows = page.rows();
        for (expectation, figures) in rows.filter(|(it, figures)| is_time(it, figures)) {
            let limit = if expectation.is_minimum() {
                "at least "
            } else {
                ""
            };
            out += &format!(
                "| {} | {} | {} | {} | {limit}{} |\n",
                link(page),
                expectation.text,
                figures.runs,
                figures.median,
                figures.worst
            );
        }
    }

    out += "\n## What is covered\n\n\
        The pages that cover each [requirement](../../../reference/runbooks.md).\n\n\
        | Id | Pages |\n| --- | --- |\n";
    for (id, links) in links_by_requirement(pages) {
        out += &format!("| {id} | {} |\n", links.join(", "));
    }
    out
}

fn link(page: &Page) -> String {
    format!("[{}]({}.md)", page.scenario.title, page.scenario.name)
}

/// Links to the pages that cover each requirement id, in natural order.
fn links_by_requirement(pages: &[Page]) -> Vec<(&str, Vec<String>)> {
    let mut links: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for page in pages {
        for id in &page.scenario.covers {
            links.entry(id).or_default().push(link(page));
        }
    }

    let mut links: Vec<_> = links.into_iter().collect();
    links.sort_by_key(|(id, _)| sort_key(id));
    links
}

/// Splits `W-S15` into `W-S` and 15, so that `W-S8` sorts before it.
fn sort_key(id: &str) -> (&str, u64) {
    let letters = id.trim_end_matches(|character: char| character.is_ascii_digit());
    let number = id[letters.len()..].parse().unwrap_or_default();
    (letters, number)
}

/// The expectations and their figures as a table.
fn figures(page: &Page) -> String {
    let mut out = "| Id | Measure | Runs | Median | 99 % | Worst | Bound |\n\
                   | --- | --- | ---: | ---: | ---: | ---: | ---: |\n"
        .to_owned();
    let mut promises = String::new();
    for (expectation, figures) in page.rows() {
        out += &format!(
            "| {} | {} | {} | {} | {} | {} | {} |\n",
            expectation.id,
            escape_cell(&expectation.text),
            figures.runs,
            figures.median,
            figures.p99,
            figures.worst,
            bounds(expectation)
        );
        if let Some(promise) = &expectation.runbook {
            promises += &format!("- {}: {promise}\n", expectation.id);
        }
    }

    if !promises.is_empty() {
        out += &format!("\nFor comparison, runbooks of older systems promised:\n\n{promises}");
    }
    out
}

fn bounds(expectation: &Expectation) -> String {
    let bounds = [
        (expectation.max, "at most"),
        (expectation.min, "at least"),
        (expectation.median_max, "median at most"),
        (expectation.p99_max, "99 % at most"),
    ];
    let texts = bounds.iter().filter_map(|(bound, text)| {
        bound.map(|bound| format!("{text} {}", format_amount(bound, &expectation.unit)))
    });
    texts.collect::<Vec<String>>().join(", ")
}

/// The events of a run as a table, with the steps of the scenario in bold.
fn events(run: &ShownRun) -> String {
    let mut out = "| Time | Where | Event |\n| ---: | --- | --- |\n".to_owned();
    for event in &run.events {
        let mut text = escape_cell(&event.text);
        if event.place.is_empty() {
            text = format!("**{text}**");
        }
        out += &format!("| {:.3} s | {} | {text} |\n", event.at_s, event.place);
    }

    if let Some(omitted) = run.omitted_events {
        out += &format!("\n{omitted} more events: use the replay command below.");
    }
    out
}

fn commands(commands: &[Command]) -> String {
    if commands.is_empty() {
        return String::new();
    }

    let mut out =
        "The production CLI, run inside the simulation with all nodes in `--endpoints`.\n"
            .to_owned();
    for command in commands {
        out += &format!(
            "\nAt {:.1} s, exit code {}:\n\n```console\n$ seaworthy {}\n{}\n```\n",
            command.at_s, command.exit, command.line, command.output
        );
    }
    out
}

/// The runs behind the page, and how to repeat them.
fn runs(name: &str, measurement: &Measurement) -> String {
    let replay = format!("storm replay {name} --seed {}", measurement.shown.seed);
    let runs = match measurement.runs {
        1 => "one run".to_owned(),
        runs => format!("the {runs} runs"),
    };
    let mut out = format!(
        "- {}\n\
         - Simulated time: {:.1} minutes. Operations checked: {}; writes acknowledged: {}.\n\
         - Errors returned to clients: {}.\n\
         - {} At other commits, the same seeds give other runs.\n\
         - Replay the run above: `{replay}`\n\
         - See it as a [page](../../../internals/replay.md): `{replay} --html`\n\n\
         Events in {runs}, with the number of runs in which each happened:\n\n\
         | Runs | Event |\n| ---: | --- |\n",
        setup(measurement),
        measurement.simulated_minutes,
        measurement.checked_operations,
        measurement.acknowledged_writes,
        errors(&measurement.errors),
        origin(&measurement.origin),
    );

    for (probe, runs) in &measurement.probes {
        out += &format!("| {runs} | {} |\n", escape_cell(probe));
    }
    out
}

/// The seeds, clusters and timeouts of the runs.
fn setup(measurement: &Measurement) -> String {
    let first = measurement.first_seed;
    let last = measurement.last_seed;
    let seeds = match measurement.runs {
        1 => format!("Seed {first}: one run, passed"),
        runs => format!("Seeds {first} to {last}: {runs} runs, all passed"),
    };

    let clusters = measurement.clusters.iter();
    let clusters: Vec<String> = clusters
        .map(|(cluster, runs)| format!("{runs} with {cluster}"))
        .collect();

    let timeouts = match measurement.down_after_ms {
        None => "Default timeouts".to_owned(),
        Some(ms) => format!("Default timeouts, and `workers.down_after_ms = {ms}`"),
    };
    format!("{seeds}. {}. {timeouts}.", clusters.join("; "))
}

fn errors(errors: &BTreeMap<String, u64>) -> String {
    if errors.is_empty() {
        return "none".to_owned();
    }
    let texts = errors.iter().map(|(code, count)| format!("{count} {code}"));
    texts.collect::<Vec<String>>().join(", ")
}

fn origin(origin: &Origin) -> String {
    match origin {
        Origin::Commit(commit) => format!("Measured at commit `{commit}`."),
        Origin::AddedIn(commit) => format!(
            "Measured for release 0.2.0, at a commit that was not recorded. Commit `{commit}` added \
             the figures."
        ),
    }
}

fn requirements(ids: &[String]) -> String {
    let ids: Vec<String> = ids.iter().map(|id| format!("`{id}`")).collect();
    format!(
        "Listed in the [index](README.md#what-is-covered): {}.",
        ids.join(", ")
    )
}
