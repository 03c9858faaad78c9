//! One page of the handbook, as markdown: symptoms and advice, then times, then a picture. Events,
//! checks and runs are on a second page. Nothing is printed that no run has measured.

use super::events::select_events;
use super::figures::{
    COMMANDS, Cells, EVENTS, EVIDENCE, Figures, MEASUREMENTS, RECORDED, TIMELINE,
};
use super::files::evidence_of;
use super::page_data::{PageData, Row};
use scenarios::{Expectation, Scenario};
use sim::run::report::Report;
use sim::trace::symptom::Symptom;
use std::collections::BTreeMap;
use std::fmt::Write;

/// Begins the line with the heading of a section.
pub(super) const HEADING: &str = "## ";
pub(super) const SYMPTOMS: &str = "What you see";
/// Begins the last line of a page, which links to its evidence.
pub(super) const EVIDENCE_LINK: &str = "[Measurements, events and checks]";
/// Lines of `cluster health` that a page shows besides the headline.
const PROBLEM_LINES_MAX: usize = 8;
/// A time that did not pass.
const NO_TIME: &str = "none";

/// Checks of every run, whatever the scenario.
const CHECKS: [&str; 10] = [
    "Each term had at most one leader, and no node voted for two candidates in one term, even across restarts.",
    "All nodes applied the same entry at each log index, and reached the same state.",
    "No node applied an entry before a majority of the voters had it on disk.",
    "No commit index went back, and no node skipped an entry.",
    "No acknowledged write was lost.",
    "A write that a client retried within its session was applied only once.",
    "The history of every key was linearizable. A write with an unknown outcome may or may not have happened.",
    "No stale read was older than the age that it reported.",
    "Watchers received every change, in order and without gaps.",
    "After the faults had ended, all nodes followed one leader and had the same state.",
];

/// Further checks of every run of a scenario about streams.
const STREAM_CHECKS: [&str; 5] = [
    "Every acknowledged record was at its offset, once, unless retention or compaction had removed it, or most of its replicas were lost for good.",
    "Consumers read only records that producers had written and that stayed, without gaps.",
    "Committed offsets of consumer groups never went back, and no group skipped a record.",
    "Transactions were complete or invisible.",
    "After the faults had ended, each partition accepted records, and its replicas had equal segments.",
];

/// How many of [`CHECKS`] are about Raft. They come first.
const RAFT_CHECKS: usize = 4;

/// The other checks of every run with two sites.
const SITE_CHECKS: [&str; 6] = [
    "In mode `lease`, the old primary acknowledged no write that was sent after the new one had acknowledged one.",
    "A failover lost no write but those that it printed. A planned one lost none.",
    "Every lost write was in the export.",
    "No site showed a part of a transaction.",
    "The hook of each site ran for its last role.",
    "After each incident, both sites had the same keys, leases, services and secrets.",
];

/// The further checks of every run with a third site.
const FOLLOWER_CHECKS: [&str; 4] = [
    "The follower accepted no write, and refused to take over.",
    "It had every write that was older than the age that it stated, unless a failover lost it.",
    "Every lost write that it had was in its own export.",
    "After each incident, it had the same keys, leases, services and secrets as the primary.",
];

/// Those of a run in which the sites share topics.
const SITE_TOPIC_CHECKS: [&str; 3] = [
    "The same held for records and for commits of groups. Kept records had their offsets.",
    "No record of an aborted transaction was read, and none twice.",
    "After each incident, both sites had the same topics, settings, records and committed offsets.",
];

/// The other checks of every run with a procedure: its clients only write.
const PROCEDURE_CHECKS: [&str; 4] = [
    "No acknowledged write was lost, except after the entry that a restore or a forced recovery printed.",
    "If a cluster was restored, it had a new id and the secrets of the old one. Its revisions, entries, terms and member ids were above the old ones.",
    "Each unsafe step lost nothing, or was refused with its reason.",
    "At the end, all nodes followed one leader and had the same state.",
];

/// Everything that is on a page.
pub struct Page {
    pub scenario: Scenario,
    pub figures: Figures,
}

impl Page {
    /// The expectations with their figures.
    pub(super) fn rows(&self) -> impl Iterator<Item = (&Expectation, &Cells)> {
        self.scenario.expect.iter().zip(&self.figures.rows)
    }
}

/// The figures of runs that were made at `commit`.
pub fn figures(data: &PageData, commit: &str) -> Figures {
    let run = data.shown_run();
    let cells = |row: &Row| {
        let amount = |value| format_amount(value, &row.expectation.unit);
        Cells {
            runs: row.runs.to_string(),
            median: amount(row.median),
            p99: amount(row.p99),
            worst: amount(row.worst),
        }
    };
    let trimmed = |text: String| text.trim().to_owned();
    Figures {
        rows: data.rows.iter().map(cells).collect(),
        symptom: (run.symptom.as_ref().map(symptom))
            .or_else(|| reported_problem(run))
            .unwrap_or_default(),
        timeline: trimmed(picture(data, run)),
        events: trimmed(story(run)),
        commands: trimmed(commands(run)),
        evidence: trimmed(evidence(data, run, commit)),
    }
}

pub fn write(model: &Page) -> String {
    let (scenario, figures) = (&model.scenario, &model.figures);
    let mut page = Markdown(String::new());
    page.line(&format!("# {}\n\n**{}**", scenario.title, scenario.summary));
    let seen = format!("{}\n\n{}", scenario.symptoms.trim(), figures.symptom);
    page.section(SYMPTOMS, &seen);
    page.section("What to do", &scenario.what_to_do);
    page.section("What was measured", &measures(model));
    page.section(TIMELINE, &figures.timeline);
    page.section("What happens", &scenario.what_happens);
    page.section("Prevention", &scenario.prevention);
    let link = format!("{EVIDENCE_LINK}({})", evidence_of(scenario));
    page.section("More", &link);
    page.0
}

/// The page that has the runs behind a page.
pub fn write_evidence(model: &Page) -> String {
    let (scenario, figures) = (&model.scenario, &model.figures);
    let (title, name) = (&scenario.title, &scenario.name);
    let mut page = Markdown(String::new());
    page.line(&format!(
        "# {title}: evidence\n\n[The advice](../{name}.md)"
    ));
    page.section(MEASUREMENTS, &measured(model));
    page.section(EVENTS, &figures.events);
    page.section(COMMANDS, &figures.commands);
    let of_streams = STREAM_CHECKS.iter().filter(|_| scenario.workload.streams);
    let checks = match (&scenario.sites, scenario.procedure.first()) {
        (Some(sites), _) if sites.follower => {
            [&CHECKS[..RAFT_CHECKS], &SITE_CHECKS, &FOLLOWER_CHECKS].concat()
        }
        (Some(sites), _) if sites.topics => {
            [&CHECKS[..RAFT_CHECKS], &SITE_CHECKS, &SITE_TOPIC_CHECKS].concat()
        }
        (Some(_), _) => [&CHECKS[..RAFT_CHECKS], &SITE_CHECKS].concat(),
        (_, Some(_)) => [&CHECKS[..RAFT_CHECKS], &PROCEDURE_CHECKS].concat(),
        _ => CHECKS.to_vec(),
    };
    let checks = checks.iter().chain(of_streams);
    let checks: Vec<String> = checks.map(|fact| format!("- {fact}")).collect();
    page.section("Checked in every run", &checks.join("\n"));
    page.section(EVIDENCE, &figures.evidence);
    page.section("Requirements", &covers(&scenario.covers));
    page.0
}

/// A page while it is written.
struct Markdown(String);

impl Markdown {
    fn line(&mut self, text: &str) {
        self.0.push_str(text.trim_end());
        self.0.push('\n');
    }

    /// Adds a section with its heading, unless the text is empty.
    fn section(&mut self, heading: &str, text: &str) {
        if !text.trim().is_empty() {
            self.line(&format!("\n{HEADING}{heading}\n\n{}", text.trim()));
        }
    }
}

/// What health and the clients said during a fault.
fn symptom(seen: &Symptom) -> String {
    let after = format_amount(seen.after.as_secs_f64() * 1e3, "ms");
    let mut out = match seen.fault.as_str() {
        "" => format!("{RECORDED}{after} after the fault began"),
        fault => format!(
            "{RECORDED}{after} after \"{}\"",
            fault.trim_end_matches('.')
        ),
    };
    out += &problems("cluster health", &seen.output, seen.exit);
    // Without its hint.
    if let Some(error) = seen.error.as_ref().and_then(|it| it.split(" (").next()) {
        write!(out, "\n- Clients of keys got errors such as `{error}`.").ok();
    }
    let link = |name: &String| format!("[{name}](alerts.md#{})", name.to_lowercase());
    let alerts: Vec<String> = seen.alerts.iter().map(link).collect();
    if !alerts.is_empty() {
        write!(
            out,
            "\n- Alerts that watch for this: {}.",
            alerts.join(", ")
        )
        .ok();
    }
    out
}

/// The first look of the operator of sites or of a procedure that has shown a problem.
fn reported_problem(run: &Report) -> Option<String> {
    const LOOKS: [&str; 4] = [
        "site status",
        "cluster health",
        "cluster partitions",
        "backup verify",
    ];
    let mut failed = run.commands.iter().filter(|command| command.exit != 0);
    let look = failed.find(|command| LOOKS.iter().any(|look| command.line.starts_with(look)))?;
    let shown = problems(&look.line, &look.output, look.exit);
    Some(format!("{RECORDED}during the outage{shown}"))
}

/// The end of a command's output: the problems follow the tables.
fn problems(line: &str, output: &str, exit: u8) -> String {
    let problems = output.trim().rsplit("\n\n").next().unwrap_or_default();
    let mut problems: Vec<&str> = problems.lines().map(str::trim_end).collect();
    if problems.len() > PROBLEM_LINES_MAX + 2 {
        problems.splice(PROBLEM_LINES_MAX..problems.len() - 1, ["..."]);
    }
    let problems = problems.join("\n");
    format!(
        ":\n\n```console\n$ seaworthy {line}\n...\n{problems}\n```\n\n- Its exit code was {exit}."
    )
}

/// Times that an operator may wait for, and shares of calls that fail, one per line.
fn measures(page: &Page) -> String {
    let rows = page.rows().filter(|(expectation, cells)| {
        is_time(expectation, cells) || expectation.unit == "percent"
    });
    let lines = rows.map(|(expectation, cells)| {
        let text = expectation.text.trim_end_matches('.');
        let (median, worst) = (&cells.median, &cells.worst);
        let limit = if expectation.is_minimum() {
            "at least"
        } else {
            "at worst"
        };
        match cells.runs.as_str() {
            "1" => format!("- {text}: **{worst}** in the only run that measured it."),
            runs if median == worst => format!("- {text}: {limit} **{worst}** in {runs} runs."),
            runs => format!("- {text}: usually **{median}**, {limit} **{worst}** in {runs} runs."),
        }
    });
    lines.collect::<Vec<String>>().join("\n")
}

/// Whether a row is a time that has passed in some run. A wait that was over before its measurement
/// began says nothing about the outage.
pub(super) fn is_time(expectation: &Expectation, cells: &Cells) -> bool {
    expectation.unit == "ms" && cells.worst != NO_TIME
}

/// The timeline and its legend.
fn picture(model: &PageData, run: &Report) -> String {
    let name = &model.scenario.name;
    format!(
        "![Timeline of seed {}: writes, roles and faults over time]({name}.svg)\n\n\
         The green bars count acknowledged writes per tenth of a second. The marks below them are operations that were refused, or \
         whose outcome remained unknown to the client. Each node has a lane, in which a higher bar means a higher role: the leader's \
         is the highest. This is seed {}, in which {}.",
        run.seed,
        run.seed,
        if !model.scenario.procedure.is_empty() {
            "the most steps happened".to_owned()
        } else if run.labels.len() == labelled_steps(model) {
            "all events of the scenario happened".to_owned()
        } else {
            format!(
                "{} of the scenario's {} events happened",
                run.labels.len(),
                labelled_steps(model)
            )
        }
    )
}

/// Number of labelled steps of the scenario.
fn labelled_steps(model: &PageData) -> usize {
    model
        .scenario
        .step
        .iter()
        .filter(|step| step.label.is_some())
        .count()
}

/// The events of a run as a table.
fn story(run: &Report) -> String {
    let (lines, more) = select_events(run);
    let mut out = "| Time | Where | Event |\n| ---: | --- | --- |\n".to_owned();
    for line in lines {
        let what = line
            .text
            .lines()
            .next()
            .unwrap_or_default()
            .trim_start_matches("— ");
        // Writing to a string cannot fail.
        let place = if line.place == "storm" {
            ""
        } else {
            line.place.as_str()
        };
        let what = if place.is_empty() {
            format!("**{}**", escape_cell(what))
        } else {
            escape_cell(what)
        };
        writeln!(
            out,
            "| {:.3} s | {place} | {what} |",
            line.at_us as f64 / 1e6
        )
        .ok();
    }
    if more > 0 {
        writeln!(out, "\n{more} more events: use the replay command below.").ok();
    }
    out
}

/// The expectations and their measures as a table.
fn measured(model: &Page) -> String {
    let mut out = "| Id | Measure | Runs | Median | 99 % | Worst | Bound |\n\
                   | --- | --- | ---: | ---: | ---: | ---: | ---: |\n"
        .to_owned();
    for (expectation, cells) in model.rows() {
        let (id, text) = (&expectation.id, escape_cell(&expectation.text));
        let Cells {
            runs,
            median,
            p99,
            worst,
        } = cells;
        let bound = bound(expectation);
        // Writing to a string cannot fail.
        writeln!(
            out,
            "| {id} | {text} | {runs} | {median} | {p99} | {worst} | {bound} |"
        )
        .ok();
    }
    let promises = model.rows().filter_map(|(expectation, _)| {
        let text = expectation.runbook.as_ref()?;
        Some(format!("- {}: {text}", expectation.id))
    });
    let promises: Vec<String> = promises.collect();
    if !promises.is_empty() {
        out.push_str("\nFor comparison, runbooks of older systems promised:\n\n");
        out.push_str(&promises.join("\n"));
    }
    out
}

/// The bounds of an expectation.
fn bound(expectation: &Expectation) -> String {
    let unit = expectation.unit.as_str();
    let each = [
        (expectation.max, "at most"),
        (expectation.min, "at least"),
        (expectation.median_max, "median at most"),
        (expectation.p99_max, "99 % at most"),
    ];
    let text = each.iter().filter_map(|(bound, text)| {
        bound.map(|bound| format!("{text} {}", format_amount(bound, unit)))
    });
    text.collect::<Vec<String>>().join(", ")
}

/// A value with its unit: milliseconds as seconds from one second on, counts without decimals.
pub fn format_amount(value: f64, unit: &str) -> String {
    match unit {
        "ms" if value == 0.0 => return NO_TIME.to_owned(),
        "ms" => {}
        "percent" => return format!("{value:.0} %"),
        _ => return format!("{value:.0}"),
    }
    if value < 999.5 {
        return format!("{value:.0} ms");
    }
    let text = format!("{:.2}", value / 1_000.0);
    format!("{} s", text.trim_end_matches('0').trim_end_matches('.'))
}

/// Commands and what they printed.
fn commands(run: &Report) -> String {
    if run.commands.is_empty() {
        return String::new();
    }
    let start_us = run
        .timeline
        .as_ref()
        .map_or(0, |timeline| timeline.start_us);
    let mut out =
        "The production CLI, run inside the simulation with all nodes in `--endpoints`.\n"
            .to_owned();
    for command in &run.commands {
        let at_s = start_us as f64 / 1e6 + command.at_ms as f64 / 1e3;
        let output: Vec<&str> = command.output.lines().map(str::trim_end).collect();
        // Writing to a string cannot fail.
        write!(
            out,
            "\nAt {at_s:.1} s, exit code {}:\n\n```console\n$ seaworthy {}\n{}\n```\n",
            command.exit,
            command.line,
            output.join("\n")
        )
        .ok();
    }
    out
}

/// The runs behind the page, and how to repeat them.
fn evidence(model: &PageData, run: &Report, commit: &str) -> String {
    let (first, last) = model.seeds();
    let count = model.runs.len();
    let topologies = model
        .topologies()
        .into_iter()
        .map(|((nodes, profile), runs)| format!("{runs} with {nodes}, profile {profile}"))
        .collect::<Vec<String>>()
        .join("; ");
    let set = match model.scenario.cluster.down_after_ms {
        None => " Default timeouts.".to_owned(),
        Some(ms) => format!(" Default timeouts, and `workers.down_after_ms = {ms}`."),
    };
    let minutes = model.sum(|run| run.virtual_ms) as f64 / 60_000.0;
    let seeds = match count {
        1 => format!("Seed {first}: one run, passed"),
        _ => format!("Seeds {first} to {last}: {count} runs, all passed"),
    };
    let mut out = format!(
        "- {seeds}. {topologies}.{set}\n\
         - Simulated time: {minutes:.1} minutes. Operations checked: {}; writes acknowledged: {}.\n\
         - Errors returned to clients: {}.\n\
         - Measured at commit `{commit}`. At other commits, the same seeds give other runs.\n\
         - Replay the run above: `{replay}`\n\
         - See it as a [page](../../../internals/replay.md): `{replay} --html`\n\n\
         Events in {}, with the number of runs in which each happened:\n\n| Runs | Event |\n| ---: | --- |\n",
        model.sum(|run| run.operations),
        model.sum(|run| run.acknowledged),
        errors(model),
        if count == 1 {
            "one run".to_owned()
        } else {
            format!("the {count} runs")
        },
        replay = run.replay_command(),
    );
    for (probe, runs) in model.probes() {
        // Writing to a string cannot fail.
        writeln!(out, "| {runs} | {} |", escape_cell(probe)).ok();
    }
    out
}

/// Errors by code, over all runs.
fn errors(model: &PageData) -> String {
    let mut errors: BTreeMap<&str, u64> = BTreeMap::new();
    for (code, count) in model.runs.iter().flat_map(|run| &run.errors) {
        *errors.entry(code).or_default() += count;
    }
    if errors.is_empty() {
        return "none".to_owned();
    }
    let text = errors.iter().map(|(code, count)| format!("{count} {code}"));
    text.collect::<Vec<String>>().join(", ")
}

/// Requirement ids.
fn covers(ids: &[String]) -> String {
    let ids: Vec<String> = ids.iter().map(|id| format!("`{id}`")).collect();
    format!(
        "Listed in the [index](README.md#what-is-covered): {}.",
        ids.join(", ")
    )
}

/// Escapes text for a table cell.
pub(super) fn escape_cell(text: &str) -> String {
    text.replace('|', "\\|")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}
