//! Planted bugs of proxies, and of the life of the tasks behind them.

use super::executor::ExecutorBug;
use super::{Bug, Injection, PlantedBug};
use crate::traffic::bugs::TrafficBug;
use scenarios::Checker;

impl PlantedBug {
    /// The bug, if it is an active one of traffic.
    pub(crate) fn of_traffic(self) -> Option<TrafficBug> {
        match self.bug.injection {
            Injection::Traffic(bug) if self.is_active => Some(bug),
            _ => None,
        }
    }
}

pub(super) static TRAFFIC_BUGS: &[Bug] = &[
    Bug {
        name: "renewal-not-served",
        description: "a renewed certificate does not reach the proxies",
        injected_how: "proxy: its table keeps the first certificate",
        injection: Injection::Traffic(TrafficBug::KeptCertificate),
        scenarios: &["route-certificates"],
        checkers: &[Checker::RouteCertificates],
        crash_mode: None,
    },
    Bug {
        name: "renewal-by-own-clock",
        description: "a leader whose clock is ahead renews again and again",
        injected_how: "authority: it tells a time that is a minute ahead",
        injection: Injection::Traffic(TrafficBug::WrongTime),
        scenarios: &["route-certificates"],
        checkers: &[Checker::Orders],
        crash_mode: None,
    },
    Bug {
        name: "network-missing",
        description: "a service is reachable from only one of its networks",
        injected_how: "proxy: its table has one network for each service",
        injection: Injection::Traffic(TrafficBug::OneNetwork),
        scenarios: &["machines"],
        checkers: &[Checker::Networks],
        crash_mode: None,
    },
    Bug {
        name: "wrong-target",
        description: "a published port leads to another port of its task",
        injected_how: "proxy: its table has the target 80 for all ports",
        injection: Injection::Traffic(TrafficBug::WrongTarget),
        scenarios: &["machines"],
        checkers: &[Checker::Delivery],
        crash_mode: None,
    },
    Bug {
        name: "pooled-connection-closed",
        description: "the proxy closes the idle connections of a pool",
        injected_how: "proxy: its table has an idle timeout of 200 ms",
        injection: Injection::Traffic(TrafficBug::ShortIdle),
        scenarios: &["machines"],
        checkers: &[Checker::Connections],
        crash_mode: None,
    },
    Bug {
        name: "breaker-never-opens",
        description: "a breaker does not count failures",
        injected_how: "proxy: its table needs endless failures",
        injection: Injection::Traffic(TrafficBug::BreakerNeverOpens),
        scenarios: &["cascade"],
        checkers: &[Checker::Breaker],
        crash_mode: None,
    },
    Bug {
        name: "breaker-stays-open",
        description: "a breaker takes milliseconds for seconds, and is never half-open",
        injected_how: "proxy: its table has a thousand times the open time",
        injection: Injection::Traffic(TrafficBug::BreakerStaysOpen),
        scenarios: &["cascade"],
        checkers: &[Checker::Reachable],
        crash_mode: None,
    },
    Bug {
        name: "timeout-ignored",
        description: "a call waits for its response without a limit",
        injected_how: "proxy: its table has no time-out for responses",
        injection: Injection::Traffic(TrafficBug::NoResponseTimeout),
        scenarios: &["cascade-hang"],
        checkers: &[Checker::ResponseTimeout],
        crash_mode: None,
    },
    Bug {
        name: "shed-ignores-class",
        description: "calls of all classes may fill the bulkhead",
        injected_how: "proxy: its table has no threshold for shedding",
        injection: Injection::Traffic(TrafficBug::NoShedding),
        scenarios: &["overload-shedding"],
        checkers: &[Checker::Shedding],
        crash_mode: None,
    },
    Bug {
        name: "outlier-never-ejected",
        description: "a task that fails all requests still gets its share",
        injected_how: "proxy: its table has no rules for outliers",
        injection: Injection::Traffic(TrafficBug::NoEjection),
        scenarios: &["calls-outliers"],
        checkers: &[Checker::Outliers],
        crash_mode: None,
    },
    Bug {
        name: "rate-doubled",
        description: "the rate limit refills twice as fast",
        injected_how: "proxy: its table has twice the rate",
        injection: Injection::Traffic(TrafficBug::DoubleRate),
        scenarios: &["overload"],
        checkers: &[Checker::RateLimit],
        crash_mode: None,
    },
    Bug {
        name: "bulkhead-admits-queue",
        description: "a bulkhead lets waiting requests in",
        injected_how: "proxy: its table adds the queue to the limit",
        injection: Injection::Traffic(TrafficBug::QueueInside),
        scenarios: &["overload"],
        checkers: &[Checker::Bulkhead],
        crash_mode: None,
    },
    Bug {
        name: "share-inverted",
        description: "the new version gets the share of the old one",
        injected_how: "proxy: its table has the other share",
        injection: Injection::Traffic(TrafficBug::InvertedShare),
        scenarios: &["calls-canary"],
        checkers: &[Checker::Share],
        crash_mode: None,
    },
    Bug {
        name: "pool-one-task",
        description: "only the first task is ever tried",
        injected_how: "proxy: its table lacks all other tasks",
        injection: Injection::Traffic(TrafficBug::OneTask),
        scenarios: &["calls-worker-lost"],
        checkers: &[Checker::Calls],
        crash_mode: None,
    },
    Bug {
        name: "retry-post",
        description: "a request that is not idempotent is sent again",
        injected_how: "callers: POST reaches the proxy as PUT",
        injection: Injection::Traffic(TrafficBug::RetriedPost),
        scenarios: &["short-callers"],
        checkers: &[Checker::AtMostOnce],
        crash_mode: None,
    },
    Bug {
        name: "stop-before-take-out",
        description: "a task gets its stop signal before all proxies have taken it out",
        injected_how: "workers: the time between the two is zero",
        injection: Injection::Traffic(TrafficBug::NoDrain),
        scenarios: &["calls-rollout"],
        checkers: &[Checker::TakenOut],
        crash_mode: None,
    },
    Bug {
        name: "lose-first-attempt",
        description: "a worker takes the process that it starts right after its own start for ended",
        injected_how: "executor: the first restarted attempt of each worker process is reported as ended at once",
        injection: Injection::Executor(ExecutorBug::LosesFirstRestart),
        scenarios: &["machine-shutdown"],
        checkers: &[Checker::KnownProcesses],
        crash_mode: None,
    },
];
