//! Metrics of clients: requests of Kafka and etcd, failures, and the memory that all of them use.

use super::{Metrics, float, labelled};
use crate::table::Family;
use base::sync::lock;
use metrics::{Counter, Histogram, Label};
use rt::budget::{Budget, Purpose};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Mutex;
use std::time::Duration;

/// Series by metric, request and code. The tables of the protocols bound their number. A lookup in
/// the recorder would build and hash a key with all labels.
#[derive(Default)]
pub(crate) struct RequestSeries {
    series: Mutex<BTreeMap<Labels, (Counter, Histogram)>>,
    /// In the order of [`RequestKind::ALL`].
    outcomes: [Mutex<Outcomes>; 2],
}

/// What clients ask for, in any protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum RequestKind {
    Keys,
    Records,
}

impl RequestKind {
    pub const ALL: [RequestKind; 2] = [RequestKind::Keys, RequestKind::Records];
}

/// The requests of a kind since the start.
#[derive(Clone, Debug, Default)]
pub struct Outcomes {
    pub all: u64,
    /// Those that have failed because of the cluster, not of the client.
    pub failed: u64,
    pub last_error: String,
}

type Labels = (&'static str, &'static str, i16);

impl Metrics {
    /// Records the answer to a Kafka request. `code` is its first error code, or 0.
    pub fn observe_kafka(&self, request: &'static str, code: i16, took: Duration) {
        let families = [
            labelled::KAFKA_REQUESTS,
            labelled::KAFKA_REQUEST_DURATION_SECONDS,
        ];
        self.observe_request(families, request, code, Some(took));
        if request == "Produce" {
            // An unknown error, a timeout, and the disk.
            let has_failed = matches!(code, -1 | 7 | 56);
            let error = format_args!("Kafka's error {code}");
            self.count_outcome(RequestKind::Records, has_failed.then_some(&error));
        }
    }

    /// Records the end of a call of etcd, with its gRPC status code. Streams have no duration.
    pub fn observe_etcd(&self, request: &'static str, code: i16, took: Option<Duration>) {
        let families = [
            labelled::ETCD_REQUESTS,
            labelled::ETCD_REQUEST_DURATION_SECONDS,
        ];
        self.observe_request(families, request, code, took);
        if request.starts_with("KV/") {
            let failure: &dyn Display = &"unavailable, or timed out";
            self.count_outcome(RequestKind::Keys, matches!(code, 4 | 14).then_some(failure));
        }
    }

    /// Counts a request for the conditions of health.
    pub fn count_outcome(&self, kind: RequestKind, failure: Option<&dyn Display>) {
        let mut outcomes = lock(&self.0.requests.outcomes[kind as usize]);
        outcomes.all += 1;
        if let Some(failure) = failure {
            outcomes.failed += 1;
            outcomes.last_error = failure.to_string();
        }
    }

    pub fn outcomes(&self, kind: RequestKind) -> Outcomes {
        lock(&self.0.requests.outcomes[kind as usize]).clone()
    }

    /// Sets the number of objects that have a condition.
    pub fn set_conditions(&self, kind: &'static str, is_failure: bool, count: usize) {
        let severity = if is_failure { "failure" } else { "warning" };
        let labels = [("kind", kind), ("severity", severity)];
        self.gauge(labelled::HEALTH_CONDITIONS, &labels)
            .set(float(count as u64));
    }

    fn observe_request(
        &self,
        [counter, histogram]: [&Family; 2],
        request: &'static str,
        code: i16,
        took: Option<Duration>,
    ) {
        let mut series = lock(&self.0.requests.series);
        let (count, seconds) = series
            .entry((counter.name, request, code))
            .or_insert_with(|| {
                let request = Label::from_static_parts("request", request);
                let code = Label::new("code", code.to_string());
                let count = self.counter(counter, vec![request.clone(), code]);
                (count, self.histogram(histogram, vec![request]))
            });
        count.increment(1);
        if let Some(took) = took {
            seconds.record(took.as_secs_f64());
        }
    }

    pub fn observe_budget(&self, budget: &Budget) {
        for purpose in Purpose::ALL {
            let labels = &[("purpose", <&str>::from(purpose))];
            let usage = budget.usage(purpose);
            self.gauge(labelled::MEMORY_BUDGET_BYTES, labels)
                .set(float(usage.size_bytes as u64));
            self.gauge(labelled::MEMORY_USED_BYTES, labels)
                .set(float(usage.used_bytes as u64));
            self.counter(labelled::MEMORY_SHORTAGES, labels)
                .absolute(usage.shortages);
        }
    }
}
