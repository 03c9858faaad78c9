//! The advice pages and their index: symptoms and what to do, then times, then a chart.

use crate::markdown::Markdown;
use crate::measurement::{self, Steps, Symptom};
use crate::page::{Edition, Page, is_time};

/// Begins the last line of an advice page, and of no other page.
pub(crate) const EVIDENCE_LINK: &str = "[Measurements, events and checks]";

pub(crate) fn page(page: &Page, edition: Edition) -> String {
    let scenario = &page.scenario;
    let recorded = page.measurement.shown.symptom.as_ref().map(symptom);
    let seen = [scenario.symptoms.trim(), &recorded.unwrap_or_default()].join("\n\n");

    let mut out = Markdown::new(&scenario.title, &format!("**{}**", scenario.summary));
    out.section("What you see", &seen);
    out.section("What to do", &scenario.what_to_do);
    out.section("What was measured", &measures(page));
    out.section("Timeline of one run", &chart(page));
    out.section("What happens", &scenario.what_happens);
    out.section("Prevention", &scenario.prevention);
    out.section("More", &evidence_link(&scenario.name, edition));
    out.finish()
}

pub(crate) fn index(pages: &[Page], edition: Edition) -> String {
    let evidence = match edition {
        Edition::Repository => "about.md#the-evidence",
        Edition::Published => "evidence/README.md",
    };
    let mut out = format!(
        "# Seaworthy handbook\n\nWhat can go wrong in a cluster, what it looks like, and what to \
         do. The times come from simulated runs, none of which failed: see [about these \
         pages](about.md) and the [evidence]({evidence}).\n\n\
         {}\n## All pages\n\n| Page | Summary |\n| --- | --- |\n",
        include_str!("symptoms.txt")
    );

    for Page { scenario, .. } in pages {
        let link = format!("[{}]({}.md)", scenario.title, scenario.name);
        out += &format!("| {link} | {} |\n", scenario.summary);
    }
    out
}

/// The page that explains how the others are made.
pub(crate) fn about(edition: Edition) -> String {
    let index = match edition {
        Edition::Repository => "index",
        Edition::Published => "[index](evidence/README.md)",
    };
    include_str!("about.txt").replace("{index}", index)
}

fn evidence_link(name: &str, edition: Edition) -> String {
    match edition {
        Edition::Repository => format!(
            "{EVIDENCE_LINK}(about.md#the-evidence) are in the book and the packages. Their data is \
             under `{name}` in [{file}]({file}).",
            file = measurement::FILE
        ),
        Edition::Published => format!("{EVIDENCE_LINK}(evidence/{name}.md)"),
    }
}

/// What a command and the clients reported during a fault.
fn symptom(symptom: &Symptom) -> String {
    let when = match (&symptom.after, &symptom.fault) {
        (Some(after), Some(fault)) => format!("{after} after \"{fault}\""),
        (Some(after), None) => format!("{after} after the fault began"),
        (None, _) => "during the outage".to_owned(),
    };
    let mut out = format!(
        "Recorded {when}:\n\n```console\n$ seaworthy {}\n...\n{}\n```\n\n- Its exit code was {}.",
        symptom.command, symptom.problems, symptom.exit
    );

    if let Some(error) = &symptom.error {
        out += &format!("\n- Clients of keys got errors such as `{error}`.");
    }

    let link = |name: &String| format!("[{name}](alerts.md#{})", name.to_lowercase());
    let alerts: Vec<String> = symptom.alerts.iter().map(link).collect();
    if !alerts.is_empty() {
        out += &format!("\n- Alerts that watch for this: {}.", alerts.join(", "));
    }
    out
}

/// Times that an operator may wait for, and shares of calls that fail, one per line.
fn measures(page: &Page) -> String {
    let mut out = String::new();
    for (expectation, figures) in page.rows() {
        if !is_time(expectation, figures) && expectation.unit != "percent" {
            continue;
        }

        let median = &figures.median;
        let worst = &figures.worst;
        let limit = if expectation.is_minimum() {
            "at least"
        } else {
            "at worst"
        };
        let result = match figures.runs {
            1 => format!("**{worst}** in the only run that measured it"),
            runs if median == worst => format!("{limit} **{worst}** in {runs} runs"),
            runs => format!("usually **{median}**, {limit} **{worst}** in {runs} runs"),
        };
        out += &format!("- {}: {result}.\n", expectation.text.trim_end_matches('.'));
    }
    out
}

/// The timeline and its legend.
fn chart(page: &Page) -> String {
    let name = &page.scenario.name;
    let seed = page.measurement.shown.seed;
    let steps = match page.measurement.shown.steps {
        Some(Steps { happened, total }) => format!("{happened} of the scenario's {total} events"),
        None if page.scenario.procedure.is_empty() => "all events of the scenario".to_owned(),
        None => "the most steps".to_owned(),
    };
    format!(
        "![Timeline of seed {seed}: writes, roles and faults over time]({name}.svg)\n\n\
         The green bars count acknowledged writes per tenth of a second. The marks below them are \
         operations that were refused, or whose outcome remained unknown to the client. Each node \
         has a lane, in which a higher bar means a higher role: the leader's is the highest. This \
         is seed {seed}, in which {steps} happened."
    )
}
