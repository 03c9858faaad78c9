//! Monitoring: reads the metrics pages of all nodes over the network, as Prometheus does, and keeps
//! them for a unit test of alert rules.
//!
//! The monitoring host is in no partition. Not simulated: Prometheus's own delays, and targets that
//! are read at different moments of an interval.

use crate::cluster::Cluster;
use crate::cluster::operator::NoJournal;
use crate::env::task::{spawn, spawn_on};
use client::{Client, Options};
use rt::TaskGroup;
use scenarios::Alerts;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The host that reads the pages.
const HOST: &str = "prometheus";
/// Time between two reads of a page: the interval that docs/operate/install.md recommends.
pub const SCRAPE_INTERVAL: Duration = Duration::from_secs(15);
/// A node that takes longer counts as down, as in Prometheus.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);

/// One value of a series.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// Number of the interval, from 0.
    pub interval: u32,
    /// None if the series has ended: its node could not be read, or no longer reports it.
    pub value: Option<f64>,
}

/// Everything that was read during a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Scrapes {
    /// Number of intervals.
    pub intervals: u32,
    /// Samples by series, written as in PromQL: `name{label="value"}`.
    pub series: BTreeMap<String, Vec<Sample>>,
}

impl Scrapes {
    /// Adds the page of one node; none if it could not be read.
    fn add(&mut self, target: &Target, page: Option<&str>) {
        let interval = self.intervals;
        let mut labels = format!("instance=\"{}\",job=\"{}\"", target.endpoint, target.job);
        labels.extend(target.cluster.map(|name| format!(",cluster=\"{name}\"")));
        let up = if page.is_some() { 1.0 } else { 0.0 };
        let lines = page.unwrap_or_default().lines();
        let mut values: BTreeMap<String, f64> = lines
            .filter_map(parse_sample)
            .map(|(series, value)| (with_labels(series, &labels), value))
            .collect();
        values.insert(with_labels("up", &labels), up);
        let is_own = |series: &String| series.contains(&labels);
        for (series, samples) in self.series.iter_mut().filter(|(name, _)| is_own(name)) {
            let has_ended = samples.last().is_none_or(|last| last.value.is_none());
            if !values.contains_key(series) && !has_ended {
                let value = None;
                samples.push(Sample { interval, value });
            }
        }
        for (series, value) in values {
            let value = Some(value);
            let samples = self.series.entry(series).or_default();
            samples.push(Sample { interval, value });
        }
    }

    /// Removes the series of all other metrics.
    pub fn keep_metrics(&mut self, names: &BTreeSet<&str>) {
        let name_of = |series: &String| series.split('{').next().unwrap_or_default().to_owned();
        self.series
            .retain(|series, _| names.contains(name_of(series).as_str()));
    }

    /// A unit test for promtool: all series, the alerts that fire during the run, and those that
    /// still fire at its end. `rules` is the path of the alert rules.
    pub fn unit_test(&self, rules: &str, alerts: &Alerts) -> String {
        let interval = SCRAPE_INTERVAL.as_secs();
        let mut out = format!(
            "# Written by `storm metrics`. Run: promtool test rules FILE\n\
             rule_files: ['{rules}']\nevaluation_interval: {interval}s\n\
             tests:\n  - interval: {interval}s\n    input_series:\n"
        );
        for (series, samples) in &self.series {
            let series = series.replace('\'', "''");
            // Writing to a string cannot fail.
            writeln!(out, "      - series: '{series}'").ok();
            writeln!(out, "        values: '{}'", values(samples)).ok();
        }
        out.push_str("    promql_expr_test:\n");
        let end = u64::from(self.intervals.saturating_sub(1)) * interval;
        let fired = "last_over_time(ALERTS{alertstate=\"firing\"}[30d])";
        for (set, expected) in [
            (fired, &alerts.fire),
            ("ALERTS{alertstate=\"firing\"}", &alerts.remain),
        ] {
            writeln!(out, "      - expr: 'group by (alertname) ({set})'").ok();
            writeln!(out, "        eval_time: {end}s").ok();
            writeln!(out, "        exp_samples:").ok();
            for name in expected {
                writeln!(out, "          - labels: '{{alertname=\"{name}\"}}'").ok();
                writeln!(out, "            value: 1").ok();
            }
        }
        out
    }
}

/// Samples in promtool's notation: equal values are shortened, missing ones are `_`.
fn values(samples: &[Sample]) -> String {
    let mut parts: Vec<String> = Vec::new();
    let mut next = 0;
    let mut rest = samples;
    while let Some(first) = rest.first() {
        parts.extend((next..first.interval).map(|_| "_".to_owned()));
        let follows = |(place, sample): (u32, &Sample)| {
            sample.value == first.value && sample.interval == first.interval + place
        };
        let equal = (0..).zip(rest).take_while(|pair| follows(*pair)).count();
        parts.push(match first.value {
            Some(value) => format!("{value}+0x{}", equal - 1),
            None => "stale".to_owned(),
        });
        next = first.interval + u32::try_from(equal).unwrap_or(u32::MAX);
        rest = &rest[equal..];
    }
    parts.join(" ")
}

/// Series and value of a line; none for a comment.
fn parse_sample(line: &str) -> Option<(&str, f64)> {
    let (series, value) = line.rsplit_once(' ')?;
    let value = value.parse().ok()?;
    (!line.starts_with('#')).then_some((series, value))
}

/// Adds `labels` to a series.
fn with_labels(series: &str, labels: &str) -> String {
    match series.strip_suffix('}') {
        Some(open) => format!("{open},{labels}}}"),
        None => format!("{series}{{{labels}}}"),
    }
}

/// A node whose page is read.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    endpoint: String,
    job: &'static str,
    cluster: Option<&'static str>,
}

/// A cluster, and the label `cluster` of its targets.
pub type Watched = (Option<&'static str>, Cluster);

/// The nodes of the cluster, with the jobs that docs/operate/install.md recommends.
fn targets((label, cluster): &Watched) -> impl Iterator<Item = Target> {
    let managers = cluster.manager_names().into_iter().map(|name| Target {
        endpoint: format!("{name}:8001"),
        job: "seaworthy",
        cluster: *label,
    });
    let workers = cluster.worker_names().into_iter().map(|name| Target {
        endpoint: format!("{name}:8201"),
        job: "seaworthy-worker",
        cluster: *label,
    });
    managers.chain(workers)
}

/// Reads the pages during a run. A clone is the same monitor.
#[derive(Clone, Default)]
pub struct Monitor(Arc<Mutex<Scrapes>>);

impl Monitor {
    fn lock(&self) -> MutexGuard<'_, Scrapes> {
        self.0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// What was read so far.
    pub fn scrapes(&self) -> Scrapes {
        self.lock().clone()
    }

    /// Starts to read all pages, until the run ends.
    pub fn start(&self, clusters: Vec<Watched>) {
        clusters[0].1.world.network.add_host(HOST);
        let executor = madsim::runtime::Handle::current();
        let node = executor.create_node().name(HOST).build();
        let reading = self.clone().read_repeatedly(clusters);
        drop(spawn_on(&node, reading));
    }

    async fn read_repeatedly(self, clusters: Vec<Watched>) {
        let env = clusters[0].1.world.env(HOST, NoJournal);
        let tasks = TaskGroup::default();
        let options = Options {
            timeout: SCRAPE_TIMEOUT,
            follow_leader: false,
            ..Options::default()
        };
        let client = Client::with_options(&env, &tasks, Vec::new(), options);
        // Nobody removes a machine that is gone from the list of targets.
        let mut known: BTreeSet<Target> = BTreeSet::new();
        loop {
            let next = madsim::time::sleep(SCRAPE_INTERVAL);
            known.extend(clusters.iter().flat_map(targets));
            let reads: Vec<_> = known
                .iter()
                .map(|target| {
                    let (client, target) = (client.clone(), target.clone());
                    spawn(async move {
                        let page = read_page(&client, &target.endpoint);
                        let page = madsim::time::timeout(SCRAPE_TIMEOUT, page).await;
                        (target, page.ok().flatten())
                    })
                })
                .collect();
            for read in reads {
                if let Ok((target, page)) = read.await {
                    self.lock().add(&target, page.as_deref());
                }
            }
            self.lock().intervals += 1;
            next.await;
        }
    }
}

/// The metrics page of a node. Tries twice: the first connection may be an old one that the node
/// has closed.
async fn read_page(client: &Client, endpoint: &str) -> Option<String> {
    match client.metrics(endpoint).await {
        Ok(page) => Some(page),
        Err(_) => client.metrics(endpoint).await.ok(),
    }
}
