//! Resources used by the nodes, as reported by `/stats`: CPU time and bytes written.

use api_types::Call;
use api_types::operations::ShowStats;
use client::remote::Remote;
use futures::future::join_all;
use serde_json::Value;
use std::collections::BTreeMap;

/// Resources used by every process, by process: several nodes may share one (`seaworthy dev`).
pub struct Costs(BTreeMap<String, Cost>);

/// Resources used by one process since it started, or by all nodes during a measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Cost {
    /// None if a node does not report it.
    pub cpu_seconds: Option<f64>,
    /// None if a node does not report it.
    pub write_bytes: Option<f64>,
}

impl Costs {
    /// Reads `/stats` of every node. Nodes that do not respond or do not report it are left out.
    pub async fn read(remote: &Remote, nodes: &[String]) -> Self {
        let asked = nodes.iter().map(|node| async move {
            let reply = remote.send_to(node, Call::<ShowStats>::new()).await.ok()?;
            process_cost(node, &reply.json()?)
        });
        Costs(join_all(asked).await.into_iter().flatten().collect())
    }

    /// The difference to `before`, for processes that responded both times.
    pub fn since(&self, before: &Costs) -> Cost {
        let sum = |part: fn(&Cost) -> Option<f64>| {
            let each = self.0.iter().map(|(process, now)| {
                let then = before.0.get(process)?;
                Some(part(now)? - part(then)?)
            });
            let total: Option<f64> = each.sum();
            total.filter(|_| !self.0.is_empty())
        };
        Cost {
            cpu_seconds: sum(|cost| cost.cpu_seconds),
            write_bytes: sum(|cost| cost.write_bytes),
        }
    }
}

/// Name of a node's process, and the resources that it has used.
fn process_cost(node: &str, stats: &Value) -> Option<(String, Cost)> {
    let process = stats.get("process")?;
    let host = node.rsplit_once(':').map_or(node, |parts| parts.0);
    let name = match process.get("pid").and_then(Value::as_u64) {
        Some(pid) => format!("{host} {pid}"),
        None => node.to_owned(),
    };
    let number = |key| process.get(key).and_then(Value::as_f64);
    let spent = Cost {
        cpu_seconds: number("cpu_seconds"),
        write_bytes: number("write_bytes"),
    };
    Some((name, spent))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn costs(stats: &[(&str, Value)]) -> Costs {
        Costs(
            stats
                .iter()
                .filter_map(|(node, stats)| process_cost(node, stats))
                .collect(),
        )
    }

    #[test]
    fn nodes_of_one_process_count_once() {
        let stats =
            |cpu: f64| json!({"process": {"pid": 7, "cpu_seconds": cpu, "write_bytes": 10}});
        let before = costs(&[("h:1", stats(1.0)), ("h:2", stats(1.0))]);
        let after = costs(&[("h:1", stats(3.0)), ("h:2", stats(3.0))]);
        let spent = after.since(&before);
        assert_eq!(spent.cpu_seconds, Some(2.0));
        assert_eq!(spent.write_bytes, Some(0.0));
    }

    #[test]
    fn missing_stats_are_not_zero() {
        let none = costs(&[("h:1", json!({}))]);
        assert_eq!(none.since(&none), Cost::default());
    }
}
