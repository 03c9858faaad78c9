//! `top`: the processor time and memory that tasks use, from two measurements.

use crate::services::args::{Grouping, Top};
use crate::{CommandOutput, Context, Error, printable, services as service, table};
use api_types::Call;
use api_types::operations::{ShowNode, ShowUsage};
use api_types::params::{NODE, OF_SERVICE, ON_NODE};
use api_types::usage::TaskUsage;
use client::remote::Remote;
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time between the two measurements.
const INTERVAL: Duration = Duration::from_secs(1);

/// A task, a service or a node.
#[derive(Default, Serialize)]
struct Row {
    name: String,
    nodes: BTreeSet<String>,
    tasks: u64,
    cpu_milli: u64,
    memory_bytes: u64,
    processes: u64,
}

pub(crate) async fn run(
    options: &Top,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    // A wrong name is an error, not an empty list.
    if let Some(name) = &options.service {
        service::show(name, remote).await?;
    }
    if let Some(name) = &options.node {
        remote
            .send(Call::<ShowNode>::new().with(&NODE, name.clone()))
            .await?;
    }
    let call = Call::<ShowUsage>::new()
        .with_some(&OF_SERVICE, options.service.clone())
        .with_some(&ON_NODE, options.node.clone());
    let (before, _) = remote.call(call.clone()).await?;
    remote.clock.sleep(INTERVAL).await;
    let (after, _) = remote.call(call).await?;
    for error in &after.errors {
        context.err(&format!("warning: {}\n", printable(error)));
    }
    let rows = rows(&before.tasks, &after.tasks, options.by);
    let is_task = options.by == Grouping::Task;
    let cells = rows.iter().map(|row| {
        vec![
            printable(&row.name),
            row.nodes
                .first()
                .filter(|_| is_task)
                .map_or(row.tasks.to_string(), |node| printable(node)),
            format!("{:.0}%", row.cpu_milli as f64 / 10.0),
            table::size(row.memory_bytes),
            row.processes.to_string(),
        ]
    });
    let second = if is_task { "node" } else { "tasks" };
    let text = table::table(&["name", second, "cpu", "memory", "processes"], cells);
    let json = serde_json::json!({ "usage": rows, "errors": after.errors });
    Ok(CommandOutput::new(json, text))
}

/// The busiest first.
fn rows(before: &[TaskUsage], after: &[TaskUsage], by: Grouping) -> Vec<Row> {
    let before: BTreeMap<_, _> = before.iter().map(|usage| (usage.task, usage)).collect();
    let mut rows: BTreeMap<_, Row> = BTreeMap::new();
    for usage in after {
        let (name, task) = match by {
            Grouping::Task => (
                format!("{}.{}", usage.service, usage.slot),
                Some(usage.task),
            ),
            Grouping::Service => (usage.service.clone(), None),
            Grouping::Node => (usage.node.clone(), None),
        };
        let first = before.get(&usage.task).unwrap_or(&usage);
        let used_us = usage
            .cpu_ms
            .saturating_sub(first.cpu_ms)
            .saturating_mul(1_000);
        let cpu_milli = used_us.checked_div(usage.measured_ms.saturating_sub(first.measured_ms));
        let row = rows.entry((name.clone(), task)).or_default();
        row.name = name;
        row.nodes.insert(usage.node.clone());
        row.tasks += 1;
        row.cpu_milli = row.cpu_milli.saturating_add(cpu_milli.unwrap_or(0));
        row.memory_bytes = row.memory_bytes.saturating_add(usage.memory_bytes);
        row.processes = row.processes.saturating_add(usage.processes);
    }
    let mut rows = Vec::from_iter(rows.into_values());
    rows.sort_by_key(|row| Reverse(row.cpu_milli));
    rows
}
