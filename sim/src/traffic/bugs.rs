//! Injects the planted bugs of traffic. The proxy is unchanged: it gets a table or a request with
//! which the correct code does what the wrong code would do.

use crate::planted::PlantedBug;
use crate::run::plan::Plan;
use proxy::Table;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrafficBug {
    BreakerNeverOpens,
    BreakerStaysOpen,
    NoResponseTimeout,
    NoShedding,
    NoEjection,
    /// The rate is twice as high.
    DoubleRate,
    /// Waiting requests count as places inside.
    QueueInside,
    /// The current version gets the share of the others.
    InvertedShare,
    /// Tasks stay in the table when they are taken out.
    KeptTasks,
    /// The table has only the first task of each service.
    OneTask,
    RetriedPost,
    NoRetry,
    /// The stop signal does not wait until proxies have taken the task out.
    NoDrain,
    /// A proxy keeps the first certificate of each route.
    KeptCertificate,
    /// The leader renews by a clock that is ahead.
    WrongTime,
    /// A service stays in the networks that it has left.
    KeptNetworks,
    /// A service has only one of its networks.
    OneNetwork,
}

impl TrafficBug {
    pub(crate) fn of(plan: &Plan) -> Option<Self> {
        plan.planted_bug.and_then(PlantedBug::of_traffic)
    }

    /// The method that the proxy sees.
    pub(super) fn method(self, right: &'static str) -> &'static str {
        match self {
            TrafficBug::RetriedPost => "PUT",
            TrafficBug::NoRetry => "POST",
            _ => right,
        }
    }

    /// Changes the table that follows `before`.
    pub(super) fn falsify(self, table: &mut Table, before: &Table) {
        if self == TrafficBug::KeptCertificate {
            table.certificates.extend(before.certificates.clone());
        }
        for (id, service) in &mut table.services {
            let limits = &mut service.limits;
            match (self, &mut limits.breaker) {
                (TrafficBug::BreakerNeverOpens, Some(breaker)) => breaker.failures = u32::MAX,
                (TrafficBug::BreakerStaysOpen, Some(breaker)) => breaker.open_ms *= 1_000,
                (TrafficBug::NoResponseTimeout, _) => limits.timeouts.response_ms = None,
                (TrafficBug::NoShedding, _) => limits.shed = None,
                (TrafficBug::NoEjection, _) => limits.outliers = None,
                (TrafficBug::DoubleRate, _) => limits.rate_max *= 2,
                (TrafficBug::QueueInside, _) if limits.connections_max > 0 => {
                    limits.connections_max += limits.waiting_max;
                }
                (TrafficBug::InvertedShare, _) => {
                    limits.current_percent = limits.current_percent.map(|percent| 100 - percent);
                }
                (TrafficBug::KeptTasks, _) => {
                    let known = before.services.get(id).into_iter();
                    for (task, backend) in known.flat_map(|known| known.tasks.clone()) {
                        service.tasks.entry(task).or_insert(backend);
                    }
                }
                (TrafficBug::KeptNetworks, _) => {
                    let known = before.services.get(id).into_iter();
                    service
                        .networks
                        .extend(known.flat_map(|known| known.networks.clone()));
                }
                (TrafficBug::OneNetwork, _) => {
                    service.networks = service.networks.pop_last().into_iter().collect();
                }
                (TrafficBug::OneTask, _) => {
                    service.tasks = service.tasks.pop_first().into_iter().collect();
                }
                _ => {}
            }
        }
    }
}
