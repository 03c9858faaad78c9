//! Collects the published ports of one service on which workers cannot listen.

use super::PROBLEM_CHARS_MAX;
use api_types::explain::ClosedPort;
use api_types::traffic::{UnboundPort, WorkerTraffic};
use service::Spec;
use std::collections::BTreeMap;

/// The reason of each worker, by port.
#[derive(Default)]
pub(super) struct ClosedPorts(BTreeMap<u16, BTreeMap<String, String>>);

impl ClosedPorts {
    pub(super) fn add(&mut self, spec: &Spec, worker: &str, report: &WorkerTraffic) {
        let is_own = |unbound: &&UnboundPort| {
            let ports = spec.ports.iter().map(|port| (port.host, port.protocol));
            let routes = spec
                .routes
                .iter()
                .flat_map(|route| route.ports())
                .map(|port| (port, Default::default()));
            ports
                .chain(routes)
                .any(|own| own == (unbound.port, unbound.protocol))
        };
        for unbound in report.unbound.iter().filter(is_own) {
            let reason = unbound.reason.chars().filter(|letter| !letter.is_control());
            let reasons = self.0.entry(unbound.port).or_default();
            reasons.insert(worker.to_owned(), reason.take(PROBLEM_CHARS_MAX).collect());
        }
    }

    /// `workers` is the number of those that were asked.
    pub(super) fn into_list(self, workers: usize) -> Vec<ClosedPort> {
        let ports = self.0.into_iter().map(|(port, reasons)| ClosedPort {
            port,
            is_everywhere: reasons.len() == workers,
            reason: reasons.values().next().cloned().unwrap_or_default(),
            nodes: reasons.into_keys().collect(),
        });
        ports.collect()
    }
}
