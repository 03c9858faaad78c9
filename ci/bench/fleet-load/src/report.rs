//! The results of the fleet benchmark: one row per measurement.

use bench::cost::Cost;
use bench::report::{Tally, rounded};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// One measurement.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    pub(crate) what: String,
    /// Number of events, and the latency of each.
    pub(crate) tally: Tally,
    /// Total time.
    pub(crate) took: Duration,
    /// Resources used by the nodes in this time, if measured.
    pub(crate) cost: Cost,
}

#[derive(Clone, Debug)]
pub(crate) struct Report {
    pub(crate) workers: u32,
    pub(crate) clients: u32,
    /// Measurements in the order in which they were made.
    pub(crate) rows: Vec<Row>,
    /// Failed requests of workers, by kind.
    pub(crate) worker_errors: BTreeMap<String, u64>,
}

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
    pub(crate) fn json(&self) -> Value {
        let lines: Vec<Value> = self.rows.iter().map(Row::json).collect();
        json!({
            "workers": self.workers,
            "clients": self.clients,
            "lines": lines,
            "worker_errors": self.worker_errors,
        })
    }
}
