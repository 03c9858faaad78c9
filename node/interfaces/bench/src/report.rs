//! The results: counted by the clients.

use super::cost::Cost;
use crate::{Op, Options};
use hdrhistogram::Histogram;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum of the latency histogram, microseconds (ten minutes).
const LATENCY_US_MAX: u64 = 600_000_000;

/// Counts and latencies of all clients.
#[derive(Clone, Debug)]
pub struct Tally {
    /// Microseconds.
    latencies: Histogram<u64>,
    /// Successful requests whose response came within the measured time span.
    pub finished: u64,
    pub errors: u64,
    /// Failed requests by kind.
    pub errors_by_kind: BTreeMap<String, u64>,
    /// Requests that were due but never sent.
    pub unserved: u64,
}

impl Tally {
    pub fn new() -> Self {
        Tally {
            latencies: Histogram::new_with_bounds(1, LATENCY_US_MAX, 3)
                .expect("the bounds are in order and three digits are allowed"),
            finished: 0,
            errors: 0,
            errors_by_kind: BTreeMap::new(),
            unserved: 0,
        }
    }

    /// Counts a successful request; `in_time` if its response came within the measured time span.
    pub fn done(&mut self, latency: Duration, in_time: bool) {
        self.finished += u64::from(in_time);
        self.record(latency);
    }

    pub fn failed(&mut self, kind: &str) {
        self.errors += 1;
        *self.errors_by_kind.entry(kind.to_owned()).or_default() += 1;
    }

    /// Counts a request that was due `waited` ago and never sent.
    pub fn unserved(&mut self, waited: Duration) {
        self.unserved += 1;
        self.record(waited);
    }

    /// The latency at `quantile` (0 to 1), milliseconds.
    pub fn millis(&self, quantile: f64) -> f64 {
        millis(self.latencies.value_at_quantile(quantile))
    }

    fn record(&mut self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.latencies.saturating_record(micros.max(1));
    }
}

impl Default for Tally {
    fn default() -> Self {
        Tally::new()
    }
}

#[derive(Clone, Debug)]
pub struct Report {
    /// Names and values, in the order of the table.
    pub fields: Vec<(&'static str, Value)>,
}

impl Report {
    /// Builds the report from the counts, the options and the resources used.
    pub(crate) fn new(options: &Options, tally: &Tally, costs: &Cost) -> Self {
        let seconds = options.duration.as_secs_f64();
        let at = |quantile| tally.millis(quantile);
        let each = |total: f64| rounded(total / tally.finished as f64);
        let op = match options.op {
            Op::Put => "put",
            Op::Get => "get",
            Op::Mixed => "mixed",
        };
        let mut fields = vec![
            ("op", json!(op)),
            ("clients", json!(options.clients)),
            ("duration_s", json!(seconds)),
            ("value_bytes", json!(options.value_bytes)),
            (
                "throughput_per_s",
                json!(rounded(tally.finished as f64 / seconds)),
            ),
            ("operations", json!(tally.finished)),
            ("p50_ms", json!(at(0.5))),
            ("p99_ms", json!(at(0.99))),
            ("p999_ms", json!(at(0.999))),
            ("max_ms", json!(millis(tally.latencies.max()))),
            ("mean_ms", json!(rounded(tally.latencies.mean() / 1000.0))),
            ("errors", json!(tally.errors)),
        ];
        if options.op != Op::Put {
            fields.push(("consistency", json!(options.consistency)));
        }
        if let Some(rate) = options.rate {
            fields.push(("rate_per_s", json!(rate)));
            fields.push(("unserved", json!(tally.unserved)));
        }
        if tally.finished > 0 {
            let cpu = costs.cpu_seconds.map(|seconds| each(seconds * 1e6));
            let written = costs.write_bytes.map(each);
            fields.extend(cpu.map(|micros| ("cpu_us_per_op", json!(micros))));
            fields.extend(written.map(|bytes| ("write_bytes_per_op", json!(bytes))));
        }
        if tally.errors > 0 {
            fields.push(("errors_by_kind", json!(tally.errors_by_kind)));
        }
        Report { fields }
    }

    pub fn json(&self) -> Value {
        let fields = self.fields.iter();
        Value::Object(
            fields
                .map(|(name, value)| ((*name).to_owned(), value.clone()))
                .collect(),
        )
    }
}

fn millis(micros: u64) -> f64 {
    micros as f64 / 1000.0
}

/// Rounds to three decimals; the rest is noise.
fn rounded(number: f64) -> f64 {
    (number * 1000.0).round() / 1000.0
}
