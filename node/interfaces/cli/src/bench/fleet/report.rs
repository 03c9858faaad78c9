//! The results of the fleet benchmark: one row per measurement.

use crate::bench::cost::Cost;
use crate::bench::report::Tally;
use crate::table;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// One measurement.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) what: String,
    /// Number of events, and the latency of each.
    pub(super) tally: Tally,
    /// Total time.
    pub(super) took: Duration,
    /// Resources used by the nodes in this time, if measured.
    pub(super) cost: Cost,
}

#[derive(Clone, Debug)]
pub struct Report {
    pub(super) workers: u32,
    pub(super) clients: u32,
    /// Measurements in the order in which they were made.
    pub(super) rows: Vec<Row>,
    /// Failed requests of workers, by kind.
    pub(super) worker_errors: BTreeMap<String, u64>,
}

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

impl Row {
    fn json(&self) -> Value {
        let seconds = self.took.as_secs_f64();
        let count = self.tally.finished;
        let mut fields = Map::new();
        let mut put = |name: &str, value: Value| fields.insert(name.to_owned(), value);
        put("what", json!(self.what));
        put("count", json!(count));
        put("seconds", json!(rounded(seconds)));
        if seconds > 0.0 {
            put("per_s", json!(rounded(count as f64 / seconds)));
        }
        if count > 0 {
            put("p50_ms", json!(self.tally.millis(0.5)));
            put("p99_ms", json!(self.tally.millis(0.99)));
            put("max_ms", json!(self.tally.millis(1.0)));
        }
        put("errors", json!(self.tally.errors));
        if !self.tally.errors_by_kind.is_empty() {
            put("errors_by_kind", json!(self.tally.errors_by_kind));
        }
        if let Some(cpu) = self.cost.cpu_seconds {
            put("cpu_seconds", json!(rounded(cpu)));
        }
        if let Some(bytes) = self.cost.write_bytes {
            put("write_bytes", json!(bytes));
        }
        Value::Object(fields)
    }
}

impl Report {
    pub fn json(&self) -> Value {
        let lines: Vec<Value> = self.rows.iter().map(Row::json).collect();
        json!({
            "workers": self.workers,
            "clients": self.clients,
            "lines": lines,
            "worker_errors": self.worker_errors,
        })
    }

    pub fn text(&self) -> String {
        let heading = COLUMNS.map(|(_, heading)| heading);
        let rows = self.rows.iter().map(|line| {
            let json = line.json();
            let cells = COLUMNS.iter().map(|(name, _)| table::field(&json, name));
            cells.collect()
        });
        let mut text = table::table(&heading, rows);
        if !self.worker_errors.is_empty() {
            let kinds = self.worker_errors.iter();
            let kinds: Vec<String> = kinds
                .map(|(kind, count)| format!("{count} {kind}"))
                .collect();
            text += &format!(
                "\nworkers switched to another manager after errors: {}\n",
                kinds.join(", ")
            );
        }
        text
    }
}

/// Rounds to three decimals; the rest is noise.
fn rounded(number: f64) -> f64 {
    (number * 1000.0).round() / 1000.0
}
