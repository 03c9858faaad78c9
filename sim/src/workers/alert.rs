//! Monitoring: one alert rule, for tasks that have waited for a worker for more than five minutes.
//!
//! Reads the metrics page of every manager every few seconds, as a scraper does, and compares the
//! greatest value with the bound. Managers that do not respond are ignored. Not simulated: delays
//! of the monitoring system itself.

use crate::cluster::Cluster;
use crate::trace::Level;
use scenarios::Scenario;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Scrape interval.
const SCRAPE_INTERVAL: Duration = Duration::from_secs(5);
/// The metric of the rule.
const METRIC: &str = "seaworthy_task_pending_oldest_seconds ";
/// Threshold, in seconds.
const THRESHOLD_S: f64 = 300.0;

/// Times at which the alert was raised (true) or cleared. A clone shares them.
#[derive(Clone, Default)]
pub struct AlertHistory(Arc<Mutex<Vec<(Duration, bool)>>>);

impl AlertHistory {
    pub fn all(&self) -> Vec<(Duration, bool)> {
        let changes = self.0.lock();
        changes
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .clone()
    }
}

/// Whether a scenario has an expectation about the alert.
pub fn is_expected(scenario: &Scenario) -> bool {
    let mut expected = scenario.expect.iter();
    expected.any(|expectation| expectation.measure.starts_with("alert"))
}

/// Evaluates the rule until `done`.
pub async fn evaluate_rule(cluster: Cluster, done: Arc<AtomicBool>) {
    let mut is_on = false;
    while !done.load(Ordering::Relaxed) {
        let oldest_s = cluster
            .running_managers()
            .iter()
            .filter_map(|name| cluster.handle(name))
            .filter_map(|handle| value(&handle.metrics_text()))
            .fold(0.0, f64::max);
        if is_on != (oldest_s > THRESHOLD_S) {
            is_on = !is_on;
            let text = if is_on {
                format!("ALERT: a task has waited for {oldest_s:.0} s")
            } else {
                "the alert is cleared".to_owned()
            };
            cluster.recorder.log("alerts", Level::Story, text);
            if is_on {
                cluster.recorder.sometimes("an alert was raised");
            }
            let mut changes = cluster
                .alerts
                .0
                .lock()
                .unwrap_or_else(std::sync::PoisonError::into_inner);
            changes.push((cluster.recorder.now(), is_on));
        }
        madsim::time::sleep(SCRAPE_INTERVAL).await;
    }
}

/// The value of the metric on a metrics page.
fn value(page: &str) -> Option<f64> {
    page.lines()
        .find_map(|line| line.strip_prefix(METRIC))?
        .parse()
        .ok()
}
