//! The metrics of a node in the Prometheus text format (0.0.4).
//!
//! Each manager has one [`Metrics`] with its own recorder. There is no global recorder, so the
//! nodes of one process (`dev`, the simulator) never mix their metrics. `table` and `labelled` have
//! names, kinds, descriptions and buckets. Histograms have fixed buckets. There are no summaries
//! and no idle timeouts, because they need a clock.
//!
//! Workers and the witness fill a [`Page`] for each scrape; their tables are [`worker`] and
//! [`witness`].
//!
//! Caveats: histogram samples are kept raw until the page is rendered, so [`Metrics::upkeep`] must
//! be called regularly (the API server does). `quanta`, a dependency of the recorder, calibrates
//! itself on first use with a busy loop on the clock, so the simulator must call
//! `quanta::Instant::now()` once before its first run. Seven gauges have documented names that end
//! in `_total`, like those of counters: docs/internals/decisions/gauges-named-total.md.

mod clients;
pub mod labelled;
mod page;
pub mod slow;
mod streams;
mod table;
pub mod volumes;
pub mod witness;
pub mod worker;

pub use clients::{Outcomes, RequestKind};
pub use metrics::Histogram;
pub use page::Page;
pub use streams::{LedPartition, ReplicationLag, StreamReport};
pub use table::Values;

use base::sync::lock;
use metrics::{Counter, Gauge, IntoLabels, Key, Label, Level, Metadata, Recorder};
use metrics_exporter_prometheus::{
    Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use table::{Family, Kind, families};

/// The origin of our metrics, as required by the `metrics` crate.
const SOURCE: Metadata<'static> = Metadata::new(module_path!(), Level::INFO, None);

/// The metrics of one node. Clones share their values.
#[derive(Clone)]
pub struct Metrics(Arc<Inner>);

struct Inner {
    /// Registers metrics with labels.
    recorder: PrometheusRecorder,
    page: PrometheusHandle,
    /// The metrics without labels.
    values: Values,
    /// HTTP metrics by route, method and status; the route table bounds their number. A lookup in
    /// the recorder would build and hash a key with all labels.
    http: Mutex<BTreeMap<HttpLabels, (Counter, Histogram)>>,
    /// Peers with a reported lag. The lag is set to zero when it is no longer reported, so that no
    /// outdated value stays.
    reported_peers: Mutex<BTreeSet<String>>,
    streams: streams::StreamSeries,
    requests: clients::RequestSeries,
    slow: Mutex<slow::SlowLog>,
    /// What was last found corrupt, until health takes it.
    corruption: Mutex<Option<&'static str>>,
    /// Free space and size of the disk, bytes. A gauge cannot be read back.
    disk: [AtomicU64; 2],
}

/// Route, method and status of an HTTP response.
type HttpLabels = (&'static str, &'static str, u16);

impl Deref for Metrics {
    type Target = Values;

    fn deref(&self) -> &Values {
        &self.0.values
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Metrics::new()
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Metrics")
    }
}

impl Metrics {
    pub fn new() -> Self {
        let mut builder = PrometheusBuilder::new();
        for family in families() {
            if let Kind::Histogram(bounds) = family.kind {
                builder = builder
                    .set_buckets_for_metric(Matcher::Full(family.name.to_owned()), bounds)
                    .expect("the table has no empty bucket list");
            }
        }
        let recorder = builder.build_recorder();
        describe(&recorder);
        Metrics(Arc::new(Inner {
            page: recorder.handle(),
            values: Values::register(&recorder),
            recorder,
            http: Mutex::default(),
            reported_peers: Mutex::default(),
            streams: streams::StreamSeries::default(),
            requests: clients::RequestSeries::default(),
            slow: Mutex::default(),
            corruption: Mutex::default(),
            disk: Default::default(),
        }))
    }

    /// Renders the page, sorted by metric name and labels.
    pub fn render(&self) -> String {
        in_order(&self.0.page.render())
    }

    /// Aggregates raw histogram samples into buckets, which frees their memory. Call this every few
    /// seconds.
    pub fn upkeep(&self) {
        self.0.page.run_upkeep();
    }

    /// Sets the entries that each peer lacks, by name. Peers of earlier calls get zero.
    pub fn set_replication_lags(&self, lags: &BTreeMap<String, u64>) {
        let mut known = lock(&self.0.reported_peers);
        known.extend(lags.keys().cloned());
        for peer in known.iter() {
            let lag = lags.get(peer).copied().unwrap_or_default();
            self.set_replication_lag(peer, lag);
        }
        known.retain(|peer| lags.contains_key(peer));
    }

    /// Records the time from the proposal of an entry on this node to its commit.
    pub fn observe_commit(&self, took: Duration) {
        self.commit_seconds.record(took.as_secs_f64());
    }

    fn set_replication_lag(&self, peer: &str, entries: u64) {
        let labels = &[("peer", peer.to_owned())];
        self.gauge(labelled::RAFT_REPLICATION_LAG_ENTRIES, labels)
            .set(float(entries));
    }

    pub fn set_nodes(&self, role: &'static str, status: &'static str, count: u64) {
        let labels = &[("role", role), ("status", status)];
        self.gauge(labelled::NODES, labels).set(float(count));
    }

    pub fn set_tasks(&self, state: String, count: u64) {
        self.gauge(labelled::TASKS, &[("state", state)])
            .set(float(count));
    }

    /// Records a response to an HTTP request.
    pub fn observe_http(
        &self,
        method: &'static str,
        route: &'static str,
        status: u16,
        took: Duration,
    ) {
        let mut answers = lock(&self.0.http);
        let series = answers.entry((route, method, status));
        let (count, seconds) = series.or_insert_with(|| {
            let (method, route) = (Label::new("method", method), Label::new("route", route));
            let labels = vec![
                method.clone(),
                route.clone(),
                Label::new("status", status.to_string()),
            ];
            let count = self.counter(labelled::HTTP_REQUESTS, labels);
            let seconds =
                self.histogram(labelled::HTTP_REQUEST_DURATION_SECONDS, vec![method, route]);
            (count, seconds)
        });
        count.increment(1);
        seconds.record(took.as_secs_f64());
    }

    pub fn observe_connections(&self, port: &rt::serve::Port) {
        self.connections.set(port.open() as f64);
        self.connections_refused.absolute(port.refused());
    }

    pub fn count_shed_request(&self, class: &'static str) {
        self.counter(labelled::HTTP_REQUESTS_SHED, &[("class", class)])
            .increment(1);
    }

    pub fn observe_storage(&self, operation: &'static str, status: &'static str, took: Duration) {
        let labels = [("operation", operation), ("status", status)];
        self.counter(labelled::STORAGE_OPERATIONS, &labels)
            .increment(1);
        self.histogram(labelled::STORAGE_OPERATION_DURATION_SECONDS, &[labels[0]])
            .record(took.as_secs_f64());
    }

    /// Raises the health condition `corruption`. Anybody may read `place`.
    pub fn report_corruption(&self, place: &'static str) {
        *lock(&self.0.corruption) = Some(place);
    }

    pub fn take_corruption(&self) -> Option<&'static str> {
        lock(&self.0.corruption).take()
    }

    pub fn set_wal(&self, bytes: u64, segments: u64) {
        self.wal_bytes.set(float(bytes));
        self.wal_segments.set(float(segments));
    }

    /// Records the time until an append was durable.
    pub fn observe_sync(&self, took: Duration) {
        self.sync_seconds.record(took.as_secs_f64());
    }

    /// Counts a snapshot that was taken or installed.
    pub fn count_snapshot(&self) {
        self.snapshots.increment(1);
    }

    pub fn set_disk_free(&self, bytes: u64) {
        self.disk_free.set(float(bytes));
        self.0.disk[0].store(bytes, Ordering::Relaxed);
    }

    pub fn set_disk_size(&self, bytes: u64) {
        self.disk_size.set(float(bytes));
        self.0.disk[1].store(bytes, Ordering::Relaxed);
    }

    /// Free space and size of the disk with the data directory, bytes. Zero until known.
    pub fn disk(&self) -> [u64; 2] {
        [0, 1].map(|at| self.0.disk[at].load(Ordering::Relaxed))
    }

    fn gauge(&self, family: &Family, labels: impl IntoLabels) -> Gauge {
        let key = Key::from_parts(family.name, labels);
        self.0.recorder.register_gauge(&key, &SOURCE)
    }

    fn counter(&self, family: &Family, labels: impl IntoLabels) -> Counter {
        let key = Key::from_parts(family.name, labels);
        self.0.recorder.register_counter(&key, &SOURCE)
    }

    fn histogram(&self, family: &Family, labels: impl IntoLabels) -> Histogram {
        let key = Key::from_parts(family.name, labels);
        self.0.recorder.register_histogram(&key, &SOURCE)
    }
}

/// Sets the `# HELP` line of every metric.
fn describe(recorder: &PrometheusRecorder) {
    for family in families() {
        let (name, help) = (family.name.into(), family.help.trim().into());
        match family.kind {
            Kind::Counter => recorder.describe_counter(name, None, help),
            Kind::Gauge => recorder.describe_gauge(name, None, help),
            Kind::Histogram(_) => recorder.describe_histogram(name, None, help),
        }
    }
}

/// Converts a count for Prometheus; exact up to 2^53.
fn float(number: u64) -> f64 {
    number as f64
}

/// Sorts a page by metric name and labels: the recorder uses hash maps, whose order differs between
/// runs. Lines with the same labels (the buckets of a histogram) keep their order.
fn in_order(page: &str) -> String {
    let mut families: BTreeMap<&str, String> = BTreeMap::new();
    for block in page.split("\n\n").filter(|block| !block.trim().is_empty()) {
        let name = block
            .lines()
            .find_map(|line| line.strip_prefix("# TYPE "))
            .and_then(|rest| rest.split(' ').next())
            .unwrap_or_default();
        families.insert(name, series_in_order(block));
    }
    families.into_values().collect()
}

/// Sorts the lines of one metric by labels, comments first.
fn series_in_order(block: &str) -> String {
    let mut lines: Vec<&str> = block.lines().filter(|line| !line.is_empty()).collect();
    lines.sort_by_cached_key(|line| (!line.starts_with('#'), series_of(line)));
    lines.iter().flat_map(|line| [*line, "\n"]).collect()
}

/// The labels of a line without the bucket label `le`.
fn series_of(line: &str) -> String {
    if line.starts_with('#') {
        return String::new();
    }
    let labels = line
        .split_once('{')
        .and_then(|(_, rest)| rest.rsplit_once('}'));
    let labels = labels.map_or("", |(inside, _)| inside);
    // `le` itself, not the end of another label's name.
    let bucket = if labels.starts_with("le=\"") {
        Some(0)
    } else {
        labels.find(",le=\"")
    };
    labels[..bucket.unwrap_or(labels.len())].to_owned()
}

#[cfg(test)]
mod tests {
    use super::table::SLOW_SECONDS;
    use super::*;

    fn busy() -> Metrics {
        let metrics = Metrics::new();
        metrics.apply_lag.set(3.0);
        metrics.set_tasks("running".to_owned(), 1);
        metrics.observe_commit(Duration::from_millis(3));
        metrics.observe_http("GET", "/health", 200, Duration::from_millis(1));
        metrics.observe_http("PUT", "/v1/kv/{key}", 200, Duration::from_millis(1));
        metrics.observe_storage("put", "success", Duration::from_micros(20));
        metrics.count_shed_request("low");
        metrics.set_conditions("no_leader", true, 0);
        metrics.observe_kafka("Produce", 0, Duration::from_millis(1));
        metrics.observe_etcd("KV/Put", 14, Some(Duration::from_millis(1)));
        let clock = rt::real::env("test").unwrap().clock;
        metrics.observe_budget(&rt::budget::Budget::new(&clock, 1 << 20));
        metrics.set_replication_lag("2", 4);
        metrics.set_nodes("manager", "active", 3);
        metrics.count_records_in("orders", 1, 80);
        metrics.report_streams(&streams::tests::report());
        metrics
    }

    #[test]
    fn every_family_is_described_and_typed() {
        let page = busy().render();
        for family in families() {
            let kind = match family.kind {
                Kind::Counter => "counter",
                Kind::Gauge => "gauge",
                Kind::Histogram(_) => "histogram",
            };
            let (help, kind) = (
                format!("# HELP {} ", family.name),
                format!("# TYPE {} {kind}\n", family.name),
            );
            // A labelled histogram or gauge may have no series yet. All others are present from the
            // start.
            assert!(page.contains(&help), "no HELP for {}:\n{page}", family.name);
            assert!(page.contains(&kind), "no TYPE for {}:\n{page}", family.name);
        }
    }

    #[test]
    fn page_is_deterministic() {
        let first = busy().render();
        for _ in 0..5 {
            assert_eq!(busy().render(), first);
        }
        assert!(first.contains("seaworthy_raft_apply_lag_entries 3\n"));
        assert!(first.contains("seaworthy_raft_replication_lag_entries{peer=\"2\"} 4\n"));
    }

    /// Gauges with a counter's name in the runbooks
    /// (docs/internals/decisions/gauges-named-total.md).
    const CALLED_TOTAL: [&str; 7] = [
        "seaworthy_nodes_total",
        "seaworthy_raft_log_entries_total",
        "seaworthy_raft_peers_total",
        "seaworthy_services_total",
        "seaworthy_storage_keys_total",
        "seaworthy_tasks_total",
        "seaworthy_wal_segments_total",
    ];

    #[test]
    fn names_and_lines_follow_prometheus_rules() {
        let others = worker::TABLE
            .iter()
            .chain(witness::TABLE)
            .chain(volumes::TABLE)
            .copied();
        for family in families().chain(others) {
            if family.kind == Kind::Gauge && family.name.ends_with("_total") {
                assert!(CALLED_TOTAL.contains(&family.name), "{}", family.name);
            }
            if family.kind == Kind::Counter {
                assert!(family.name.ends_with("_total"), "{}", family.name);
            }
            if matches!(family.kind, Kind::Histogram(_)) {
                assert!(family.name.ends_with("_seconds"), "{}", family.name);
            }
            assert!(family.help.ends_with('.'), "{}", family.name);
        }
        let mut typed = "";
        let page = busy().render();
        for line in page.lines() {
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                typed = rest.split(' ').next().unwrap();
            } else if !line.starts_with('#') {
                assert!(line.starts_with(typed), "{line} is listed under {typed}");
                let number = line.rsplit(' ').next().unwrap();
                assert!(number.parse::<f64>().is_ok(), "{line}");
            }
        }
    }

    #[test]
    fn histogram_buckets_are_cumulative() {
        let page = busy().render();
        let counts: Vec<u64> = page
            .lines()
            .filter(|line| line.starts_with("seaworthy_raft_commit_duration_seconds_bucket"))
            .map(|line| line.rsplit(' ').next().unwrap().parse().unwrap())
            .collect();
        assert_eq!(counts.len(), SLOW_SECONDS.len() + 1);
        assert!(counts.is_sorted());
        assert_eq!(counts.last(), Some(&1));
    }
}
