//! `cluster verify`: compares the copies of the state, and of each partition.

use crate::args::Output;
use crate::cluster::args::Verify;
use crate::context::{CommandOutput, Context};
use crate::{Error, Exit, table};
use client::remote::Remote;
use operator::verify::{Comparison, compare};
use serde_json::json;

pub(crate) async fn run(
    options: &Verify,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let (state, partitions) = compare(remote, &options.topics, options.quick).await?;
    let (answer, exit) = report(&state, &partitions);
    context.print(output, &answer)?;
    Ok(exit)
}

fn report(state: &Comparison, partitions: &[Comparison]) -> (CommandOutput, Exit) {
    let all = || std::iter::once(state).chain(partitions);
    let problems: Vec<String> = all().flat_map(Comparison::problems).collect();
    let count = |result| {
        partitions
            .iter()
            .filter(|partition| partition.result() == result)
            .count()
    };
    let (managers, index) = (state.hashes.len(), state.index.unwrap_or_default());
    let managers = crate::topics::count(u32::try_from(managers).unwrap_or(u32::MAX), "manager");
    let summary = format!("{}; {managers} at entry {index}", state.result());
    let mut rows = vec![("state", summary)];
    if !partitions.is_empty() {
        let counts = ["equal", "different", "not verified"].map(|word| (count(word), word));
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        let counts: Vec<String> = counts.map(|(n, word)| format!("{n} {word}")).collect();
        let ranges = partitions
            .iter()
            .filter_map(|partition| partition.offsets.as_ref());
        let offsets: i64 = ranges.map(|range| range.end - range.start).sum();
        rows.push(("partitions", counts.join(", ")));
        rows.push(("offsets read", offsets.to_string()));
    }
    let (end, exit) = if problems.is_empty() {
        ("all copies are equal".to_owned(), Exit::Ok)
    } else {
        (problems.join("\n"), Exit::CheckFailed)
    };
    let json = json!({ "state": state, "partitions": partitions, "problems": problems });
    let text = format!("{}{end}\n", table::pairs(&rows));
    (CommandOutput { json, text }, exit)
}
