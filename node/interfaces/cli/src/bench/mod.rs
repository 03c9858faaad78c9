//! `bench`: runs the load generator of the crate `bench`.

pub mod args;

#[cfg(test)]
mod tests;

use crate::{CommandOutput, Context, Error, table};
use args::{Bench, Op};
use client::remote::Remote;

pub(crate) async fn run(
    flags: Bench,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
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
