//! Turns the runs of a scenario into the measurement that the handbook stores.

use super::events::select_events;
use super::page_data::{PageData, Row};
use handbook::format_amount;
use handbook::measurement::{
    Command, Event, Figures, Measurement, Origin, ShownRun, Steps, Symptom, figures_key,
};
use scenarios::Scenario;
use sim::run::report::{EventLine, Report};
use std::collections::BTreeMap;

/// Lines of `cluster health` that a page shows besides the headline.
const PROBLEM_LINES_MAX: usize = 8;

/// The commands with which the operator of sites or of a procedure looks for problems.
const STATUS_COMMANDS: [&str; 4] = [
    "site status",
    "cluster health",
    "cluster partitions",
    "backup verify",
];

/// The measurement of runs that were made at `commit`.
pub fn measurement(data: &PageData, commit: &str) -> Measurement {
    let (first_seed, last_seed) = data.seeds();
    let clusters = data.topologies().into_iter();
    let probes = data.probes().into_iter();
    let rows = data.rows.iter();

    Measurement {
        origin: Origin::Commit(commit.to_owned()),
        first_seed,
        last_seed,
        runs: data.runs.len(),
        down_after_ms: data.scenario.cluster.down_after_ms,
        simulated_minutes: round(data.sum(|run| run.virtual_ms) as f64 / 60_000.0, 1),
        checked_operations: data.sum(|run| run.operations),
        acknowledged_writes: data.sum(|run| run.acknowledged),
        clusters: clusters
            .map(|((nodes, profile), runs)| (format!("{nodes}, profile {profile}"), runs))
            .collect(),
        figures: rows
            .map(|row| (figures_key(&row.expectation), figures(row)))
            .collect(),
        errors: errors(&data.runs),
        probes: probes
            .map(|(probe, runs)| (probe.to_owned(), runs))
            .collect(),
        shown: shown_run(&data.scenario, data.shown_run()),
    }
}

fn figures(row: &Row) -> Figures {
    let amount = |value| format_amount(value, &row.expectation.unit);
    Figures {
        runs: row.runs,
        median: amount(row.median),
        p99: amount(row.p99),
        worst: amount(row.worst),
    }
}

/// Errors by code, over all runs.
fn errors(runs: &[Report]) -> BTreeMap<String, u64> {
    let mut errors = BTreeMap::new();
    for (code, count) in runs.iter().flat_map(|run| &run.errors) {
        *errors.entry(code.clone()).or_default() += count;
    }
    errors
}

fn shown_run(scenario: &Scenario, run: &Report) -> ShownRun {
    let (lines, omitted) = select_events(run);

    let labelled = scenario.step.iter().filter(|step| step.label.is_some());
    let steps = Steps {
        happened: run.labels.len(),
        total: labelled.count(),
    };
    let is_partial = scenario.procedure.is_empty() && steps.happened != steps.total;

    ShownRun {
        seed: run.seed,
        events: lines.into_iter().map(event).collect(),
        omitted_events: (omitted > 0).then_some(omitted),
        steps: is_partial.then_some(steps),
        symptom: health_symptom(run).or_else(|| status_symptom(run)),
        commands: commands(run),
    }
}

fn event(line: &EventLine) -> Event {
    let text = line.text.lines().next().unwrap_or_default();
    let is_step = line.place == "storm";
    Event {
        at_s: round(line.at_us as f64 / 1e6, 3),
        place: if is_step { "" } else { &line.place }.to_owned(),
        text: text.trim_start_matches("— ").to_owned(),
    }
}

/// What health and the clients reported during a fault.
fn health_symptom(run: &Report) -> Option<Symptom> {
    let seen = run.symptom.as_ref()?;
    let fault = seen.fault.trim_end_matches('.');
    let error_without_hint = seen.error.as_ref().and_then(|it| it.split(" (").next());
    Some(Symptom {
        after: Some(format_amount(seen.after.as_secs_f64() * 1e3, "ms")),
        fault: (!fault.is_empty()).then(|| fault.to_owned()),
        command: "cluster health".to_owned(),
        exit: seen.exit,
        problems: problems(&seen.output),
        error: error_without_hint.map(str::to_owned),
        alerts: seen.alerts.iter().cloned().collect(),
    })
}

/// The first of the [`STATUS_COMMANDS`] that showed a problem.
fn status_symptom(run: &Report) -> Option<Symptom> {
    let is_status = |line: &str| STATUS_COMMANDS.iter().any(|it| line.starts_with(it));
    let mut commands = run.commands.iter();
    let command = commands.find(|command| command.exit != 0 && is_status(&command.line))?;
    Some(Symptom {
        after: None,
        fault: None,
        command: command.line.clone(),
        exit: command.exit,
        problems: problems(&command.output),
        error: None,
        alerts: Vec::new(),
    })
}

/// The end of a command's output: the problems follow the tables.
fn problems(output: &str) -> String {
    let problems = output.trim().rsplit("\n\n").next().unwrap_or_default();
    let mut problems: Vec<&str> = problems.lines().map(str::trim_end).collect();
    if problems.len() > PROBLEM_LINES_MAX + 2 {
        problems.splice(PROBLEM_LINES_MAX..problems.len() - 1, ["..."]);
    }
    problems.join("\n")
}

fn commands(run: &Report) -> Vec<Command> {
    let timeline = run.timeline.as_ref();
    let start_s = timeline.map_or(0.0, |timeline| timeline.start_us as f64 / 1e6);

    let mut commands = Vec::new();
    for command in &run.commands {
        let output: Vec<&str> = command.output.lines().map(str::trim_end).collect();
        commands.push(Command {
            at_s: round(start_s + command.at_ms as f64 / 1e3, 1),
            line: command.line.clone(),
            exit: command.exit,
            output: output.join("\n"),
        });
    }
    commands
}

/// The file stores only the decimals that a page shows.
fn round(value: f64, decimals: i32) -> f64 {
    let scale = 10_f64.powi(decimals);
    (value * scale).round() / scale
}
