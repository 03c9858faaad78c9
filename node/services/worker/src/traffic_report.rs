//! What the proxy has forwarded, for managers and for Prometheus.

use api_types::traffic::{CallerTraffic, Reachable, ServiceTraffic, TaskTraffic, WorkerTraffic};
use proxy::breaker::State;
use proxy::callers::{Caller, Calls};
use proxy::pool::Listed;
use proxy::{Proxy, ServiceCounts};
use std::time::Duration;

/// The connections to each service.
pub(super) fn report(proxy: &Proxy) -> WorkerTraffic {
    WorkerTraffic {
        services: proxy.counts().into_iter().map(service).collect(),
    }
}

fn service(counts: ServiceCounts) -> ServiceTraffic {
    let task = |listed: &Listed| task(listed, counts.ejected.contains(&listed.task));
    ServiceTraffic {
        service: counts.service,
        name: counts.name,
        waiting: counts.waiting,
        refused: counts.refused,
        shed: counts.shed,
        retries: counts.retries,
        timeouts: counts.timeouts,
        ejections: counts.ejections,
        unserved: counts.unserved,
        tasks: counts.tasks.iter().map(task).collect(),
        callers: counts.callers.into_iter().map(caller).collect(),
        outcomes: super::call_metrics::outcomes(counts.outcomes),
    }
}

fn caller((caller, calls): (Caller, Calls)) -> CallerTraffic {
    CallerTraffic {
        caller,
        calls: calls.total,
        errors: calls.errors,
        errors_in_row: calls.errors_in_row,
        recent: calls.recent,
    }
}

fn task(listed: &Listed, is_ejected: bool) -> TaskTraffic {
    let counts = &listed.counts;
    let micros = |span: Duration| u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
    TaskTraffic {
        task: listed.task,
        open: counts.open,
        connections: counts.connections,
        errors: counts.errors,
        received_bytes: counts.received,
        sent_bytes: counts.sent,
        connect_us: micros(counts.connect),
        connect_max_us: micros(counts.connect_max),
        reachable: match listed.breaker {
            _ if listed.is_out => Reachable::Draining,
            State::Closed { .. } if is_ejected => Reachable::Ejected,
            State::Closed { .. } => Reachable::Yes,
            State::HalfOpen { .. } => Reachable::Probing,
            State::Open { .. } => Reachable::No,
        },
    }
}

/// A metric of each task: name, description, type, value.
type TaskMetric = (
    &'static str,
    &'static str,
    &'static str,
    fn(&TaskTraffic) -> f64,
);
/// A metric of each service.
type ServiceMetric = (
    &'static str,
    &'static str,
    &'static str,
    fn(&ServiceTraffic) -> f64,
);

const OF_TASKS: [TaskMetric; 7] = [
    (
        "open",
        "Open connections to a task through this worker.",
        "gauge",
        |one| one.open as f64,
    ),
    (
        "connections_total",
        "Connections that a task accepted.",
        "counter",
        |one| one.connections as f64,
    ),
    (
        "errors_total",
        "Connections that a task refused or ended without a response.",
        "counter",
        |one| one.errors as f64,
    ),
    (
        "received_bytes_total",
        "Bytes from clients.",
        "counter",
        |one| one.received_bytes as f64,
    ),
    ("sent_bytes_total", "Bytes to clients.", "counter", |one| {
        one.sent_bytes as f64
    }),
    (
        "connect_seconds_total",
        "Time for connecting to a task.",
        "counter",
        |one| one.connect_us as f64 / 1e6,
    ),
    (
        "is_reachable",
        "1 if a task gets connections, else 0.",
        "gauge",
        |one| f64::from(u8::from(one.reachable == Reachable::Yes)),
    ),
];

const OF_SERVICES: [ServiceMetric; 7] = [
    (
        "waiting",
        "Connections that wait because of a limit.",
        "gauge",
        |one| one.waiting as f64,
    ),
    (
        "refused_total",
        "Connections that were closed because of a limit.",
        "counter",
        |one| one.refused as f64,
    ),
    (
        "shed_total",
        "Calls that were refused before a limit, because of their class.",
        "counter",
        |one| one.shed as f64,
    ),
    (
        "retries_total",
        "Requests that were sent again.",
        "counter",
        |one| one.retries as f64,
    ),
    (
        "timeouts_total",
        "Tries that got no response in time.",
        "counter",
        |one| one.timeouts as f64,
    ),
    (
        "ejections_total",
        "Times that a task was ejected as an outlier.",
        "counter",
        |one| one.ejections as f64,
    ),
    (
        "unserved_total",
        "Connections that were closed because no task could be reached.",
        "counter",
        |one| one.unserved as f64,
    ),
];

/// The metrics in the Prometheus text format.
pub(super) fn metrics(traffic: &WorkerTraffic) -> String {
    let mut page = String::new();
    let head = |name: &str, help: &str, kind: &str| {
        format!("# HELP seaworthy_traffic_{name} {help}\n# TYPE seaworthy_traffic_{name} {kind}\n")
    };
    for (name, help, kind, value) in OF_SERVICES {
        page += &head(name, help, kind);
        for one in &traffic.services {
            page += &format!(
                "seaworthy_traffic_{name}{{service=\"{}\"}} {}\n",
                one.name,
                value(one)
            );
        }
    }
    for (name, help, kind, value) in OF_TASKS {
        page += &head(name, help, kind);
        for service in &traffic.services {
            for one in &service.tasks {
                page += &format!(
                    "seaworthy_traffic_{name}{{service=\"{}\",task=\"{}\"}} {}\n",
                    service.name,
                    one.task,
                    value(one)
                );
            }
        }
    }
    page + &super::call_metrics::metrics(&traffic.services)
}
