//! `service traffic`.

pub mod args;
pub mod balancer;
pub(crate) mod flags;
pub mod floating_ip;
mod reset;
mod slo_output;
pub(crate) mod switches;

use crate::{CommandOutput, Error, table};
use api_types::Call;
use api_types::operations::{ListServiceTasks, ShowServiceTraffic, ShowTraffic};
use api_types::params::SERVICE;
use api_types::traffic::{NodeTraffic, Reachable, ServiceCalls, TaskTraffic, TrafficAnswer};
use base::types::TaskId;
use client::remote::Remote;
use std::collections::BTreeMap;

/// Follows the roots of failing calls: a proxy does not look into connections.
pub(crate) const ROOTS_CAVEAT: &str = "note: on ports, only connection errors and timeouts \
    (timeouts.response_ms) count as failures, so the real cause may be a dependency of a root\n";

/// The connections to a task through all workers.
#[derive(Default)]
struct Row {
    sum: TaskTraffic,
    /// The workers, by the state that the task has in their proxies.
    workers: BTreeMap<Reachable, Vec<String>>,
}

impl Row {
    /// Each worker has its own breaker, so a task can have several states.
    fn state(&self) -> String {
        if self.workers.contains_key(&Reachable::Draining) {
            return "draining".to_owned();
        }
        let states = [
            (Reachable::No, "breaker open on"),
            (Reachable::Probing, "breaker half-open on"),
            (Reachable::Ejected, "outlier, avoided by"),
        ];
        let states = states.iter().filter_map(|(state, words)| {
            Some(format!("{words} {}", self.workers.get(state)?.join(", ")))
        });
        let states: Vec<String> = states.collect();
        if states.is_empty() {
            "ok".to_owned()
        } else {
            states.join("; ")
        }
    }
}

pub(crate) async fn traffic(name: &str, remote: &Remote) -> Result<CommandOutput, Error> {
    let call = Call::<ShowServiceTraffic>::new().with(&SERVICE, name);
    let (answer, json) = remote.call(call).await?;
    let (tasks, _) = remote
        .call(Call::<ListServiceTasks>::new().with(&SERVICE, name))
        .await?;
    let places = tasks.tasks.into_iter().map(|task| {
        let node = task.node.unwrap_or_else(|| "-".to_owned());
        (task.id, (format!("{}.{}", task.service, task.slot), node))
    });
    let text = text(&answer, &places.collect());
    Ok(CommandOutput::new(json, text))
}

/// The calls between all services.
pub(crate) async fn calls(remote: &Remote) -> Result<CommandOutput, Error> {
    let (answer, json) = remote.call(Call::<ShowTraffic>::new()).await?;
    let mut text = if answer.calls.is_empty() {
        "no traffic yet to a published port, a route or a service name\n".to_owned()
    } else {
        calls_table(&answer.calls)
    };
    text += &slo_output::budgets(&answer.budgets);
    for (at, root) in answer.roots.iter().enumerate() {
        text += &format!("{}{root}\n", if at == 0 { "\n" } else { "" });
    }
    if !answer.roots.is_empty() {
        text += ROOTS_CAVEAT;
    }
    for problem in &answer.problems {
        text += &format!("{problem}\n");
    }
    Ok(CommandOutput::new(json, text))
}

fn calls_table(calls: &[ServiceCalls]) -> String {
    let rows = calls.iter().map(|edge| {
        vec![
            // No service has parentheses in its name.
            edge.caller.as_deref().unwrap_or("(outside)").to_owned(),
            edge.service.clone(),
            edge.calls.to_string(),
            edge.errors.to_string(),
        ]
    });
    table::table(&["caller", "service", "calls", "errors"], rows)
}

/// A table of the tasks, a line for everything unusual, and a table of the calls. `places` are slot
/// and node of each task.
fn text(answer: &TrafficAnswer, places: &BTreeMap<TaskId, (String, String)>) -> String {
    let rows = rows(&answer.nodes);
    let rows = rows.into_iter().map(|(task, row)| {
        let (state, sum) = (row.state(), row.sum);
        let unknown = ("-".to_owned(), "-".to_owned());
        let (slot, node) = places.get(&task).cloned().unwrap_or(unknown);
        let average = sum.connect_us / sum.connections.max(1);
        vec![
            slot,
            task.to_string(),
            node,
            sum.open.to_string(),
            sum.connections.to_string(),
            sum.errors.to_string(),
            table::size(sum.received_bytes),
            table::size(sum.sent_bytes),
            format!("{} ms", millis(average)),
            format!("{} ms", millis(sum.connect_max_us)),
            state,
        ]
    });
    let heading = [
        "name", "task", "node", "open", "total", "errors", "in", "out", "connect", "longest",
        "state",
    ];
    let mut text = "connections to each task (one can carry many requests):\n".to_owned();
    text += &table::table(&heading, rows);
    for node in &answer.nodes {
        text += &notes(node);
    }
    if !answer.calls.is_empty() {
        text += &format!("\n{}", calls_table(&answer.calls));
    }
    text + &slo_output::of_service(answer, places)
}

/// Thousandths of a second with one decimal.
pub(crate) fn millis(us: u64) -> String {
    format!("{}.{}", us / 1_000, us % 1_000 / 100)
}

fn rows(nodes: &[NodeTraffic]) -> BTreeMap<TaskId, Row> {
    let mut rows: BTreeMap<TaskId, Row> = BTreeMap::new();
    for node in nodes {
        for task in node.traffic.iter().flat_map(|traffic| &traffic.tasks) {
            let row = rows.entry(task.task).or_default();
            row.sum.open += task.open;
            row.sum.connections += task.connections;
            row.sum.errors += task.errors;
            row.sum.received_bytes += task.received_bytes;
            row.sum.sent_bytes += task.sent_bytes;
            row.sum.connect_us += task.connect_us;
            row.sum.connect_max_us = row.sum.connect_max_us.max(task.connect_max_us);
            let workers = row.workers.entry(task.reachable).or_default();
            workers.push(node.node.clone());
        }
    }
    rows
}

fn notes(node: &NodeTraffic) -> String {
    let name = &node.node;
    let mut text = String::new();
    if let Some(error) = &node.error {
        text += &format!("{name}: {error}\n");
    }
    let Some(traffic) = &node.traffic else {
        return text;
    };
    for (count, what) in [
        (traffic.waiting, "wait because of a limit"),
        (traffic.refused, "were closed because of a limit"),
        (
            traffic.unserved,
            "were closed because no task could be reached",
        ),
    ] {
        if count > 0 {
            text += &format!("{name}: {count} connections {what}\n");
        }
    }
    for (count, what) in [
        (
            traffic.shed,
            "requests were shed because of their priority class",
        ),
        (traffic.timeouts, "attempts timed out"),
        (traffic.retries, "request retries"),
        (traffic.ejections, "outlier ejections"),
    ] {
        if count > 0 {
            text += &format!("{name}: {count} {what}\n");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use api_types::traffic::ServiceTraffic;

    #[test]
    fn traffic_of_all_workers_is_added_by_task() {
        let node = |name: &str, reachable, refused| NodeTraffic {
            node: name.to_owned(),
            traffic: Some(ServiceTraffic {
                refused,
                tasks: vec![TaskTraffic {
                    task: TaskId(7),
                    connections: 2,
                    connect_us: 3_000,
                    connect_max_us: 2_500,
                    reachable,
                    ..TaskTraffic::default()
                }],
                ..ServiceTraffic::default()
            }),
            error: None,
        };
        let answer = TrafficAnswer {
            nodes: vec![
                node("w1", Reachable::Probing, 0),
                node("w2", Reachable::No, 5),
            ],
            calls: vec![ServiceCalls {
                caller: None,
                service: "web".to_owned(),
                calls: 9,
                errors: 5,
            }],
            ..TrafficAnswer::default()
        };
        let places = BTreeMap::from([(TaskId(7), ("web.1".to_owned(), "w1".to_owned()))]);
        let text = text(&answer, &places);
        assert!(text.starts_with("connections to each task"), "{text}");
        let lines: Vec<&str> = text.lines().skip(1).collect();
        let words: Vec<&str> = lines[1].split_whitespace().collect();
        assert_eq!(words[..5], ["web.1", "7", "w1", "0", "4"], "{text}");
        assert!(
            lines[1].contains("1.5 ms")
                && lines[1].ends_with("breaker open on w2; breaker half-open on w1"),
            "{text}"
        );
        assert_eq!(lines[2], "w2: 5 connections were closed because of a limit");
        assert!(
            lines[5]
                .split_whitespace()
                .eq(["(outside)", "web", "9", "5"]),
            "{text}"
        );
    }
}
