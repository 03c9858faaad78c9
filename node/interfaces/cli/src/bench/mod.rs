//! `bench`: runs the load generators of the crate `bench`.

pub mod args;

#[cfg(test)]
mod fleet_tests;
#[cfg(test)]
mod tests;

use crate::{CommandOutput, Context, Error, table};
use args::{Bench, BenchFleet, BenchVerb, Op};
use bench::workers;
use client::remote::Remote;

/// JSON fields of a row, and the headings of their columns.
const COLUMNS: [(&str, &str); 9] = [
    ("what", "what"),
    ("count", "count"),
    ("seconds", "seconds"),
    ("per_s", "per second"),
    ("p50_ms", "p50 ms"),
    ("p99_ms", "p99 ms"),
    ("max_ms", "max ms"),
    ("errors", "errors"),
    ("cpu_seconds", "node CPU s"),
];

pub(crate) async fn run(
    command: Bench,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    match command.verb {
        Some(BenchVerb::Fleet(flags)) => fleet(flags, remote, context).await,
        None => keys(command, remote, context).await,
    }
}

async fn keys(flags: Bench, remote: &Remote, context: &Context) -> Result<CommandOutput, Error> {
    let options = bench::Options {
        op: match flags.op {
            Op::Put => bench::Op::Put,
            Op::Get => bench::Op::Get,
            Op::Mixed => bench::Op::Mixed,
        },
        clients: flags.clients,
        warmup: flags.warmup,
        duration: flags.duration,
        read_percent: flags.read_percent,
        value_bytes: flags.value_bytes,
        keys: flags.keys,
        rate: flags.rate,
        consistency: flags.consistency,
        leader_only: flags.leader_only,
    };
    let report = bench::run(&options, remote, &context.env, &context.tasks).await?;
    let json = report.json();
    let rows = report
        .fields
        .iter()
        .map(|(name, _)| (*name, table::field(&json, name)));
    let text = table::pairs(&Vec::from_iter(rows));
    Ok(CommandOutput::new(json, text))
}

async fn fleet(
    flags: BenchFleet,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let options = workers::Options {
        workers: flags.workers,
        tasks: flags.tasks,
        services: flags.services,
        replicas: flags.replicas,
        clients: flags.clients,
        duration: flags.duration,
        task_timeout: flags.task_timeout,
    };
    let report = workers::run(&options, remote, &context.env, &context.tasks).await?;
    let json = report.json();
    let heading = COLUMNS.map(|(_, heading)| heading);
    let lines = json["lines"].as_array().into_iter().flatten();
    let rows = lines.map(|line| COLUMNS.map(|(name, _)| table::field(line, name)).into());
    let mut text = table::table(&heading, rows);
    if !report.worker_errors.is_empty() {
        let kinds = report.worker_errors.iter();
        let kinds: Vec<String> = kinds
            .map(|(kind, count)| format!("{count} {kind}"))
            .collect();
        text += &format!(
            "\nworkers switched to another manager after errors: {}\n",
            kinds.join(", ")
        );
    }
    Ok(CommandOutput::new(json, text))
}
