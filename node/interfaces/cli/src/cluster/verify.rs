//! `cluster verify`: compares the copies of the state, and of each partition.

use crate::cluster::args::Verify;
use crate::{CommandOutput, Error, table};
use client::remote::Remote;
use operator::verify::{Comparison, compare};
use serde_json::json;

pub(crate) async fn run(options: &Verify, remote: &Remote) -> Result<CommandOutput, Error> {
    let (state, partitions) = compare(remote, &options.topics, options.quick).await?;
    let all = || std::iter::once(&state).chain(&partitions);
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
    let end = if problems.is_empty() {
        "all replicas match".to_owned()
    } else {
        problems.join("\n")
    };
    let json = json!({ "state": state, "partitions": partitions, "problems": problems });
    let text = format!("{}{end}\n", table::pairs(&rows));
    Ok(CommandOutput::of_check(json, text, problems.is_empty()))
}
