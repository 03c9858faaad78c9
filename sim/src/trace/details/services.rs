//! What the page shows of services: their processes, their wanted copies, and calls to them.

use crate::cluster::Cluster;
use crate::oracle::fleet::FleetObserver;
use crate::trace::micros;
use crate::traffic::caller::CallLog;
use crate::workers::process_log::ProcessLog;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The logs of a cluster. The recorder holds them, so that they can also be read after a panic.
pub struct ServiceLogs {
    processes: ProcessLog,
    calls: CallLog,
    observer: Option<FleetObserver>,
    /// The service of each caller.
    callers: BTreeMap<String, String>,
}

/// One service during a run. Times are virtual microseconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Service {
    /// The number of wanted copies from each time on.
    wanted: Vec<(u64, usize)>,
    processes: Vec<Process>,
    /// When each call began, by its outcome. A retried call was answered, but not at its first try.
    answered_us: Vec<u64>,
    retried_us: Vec<u64>,
    failed_us: Vec<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Process {
    host: String,
    slot: u64,
    task: u64,
    version: u64,
    started_us: u64,
    /// From being ready until the stop signal or the end.
    serving_us: Option<(u64, u64)>,
    ended_us: Option<u64>,
    reason: String,
}

impl ServiceLogs {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        let callers = cluster.plan.scenario.workload.callers.iter();
        let callers = callers.map(|caller| (caller.name.clone(), caller.service.clone()));
        ServiceLogs {
            processes: cluster.process_log.clone(),
            calls: cluster.calls.clone(),
            observer: cluster.observer.clone(),
            callers: callers.collect(),
        }
    }

    /// The services of a run that has ended at `end`, by name.
    pub(super) fn services(&self, end: Duration) -> BTreeMap<String, Service> {
        let mut services: BTreeMap<String, Service> = BTreeMap::new();
        for sample in self.observer.iter().flat_map(FleetObserver::observations) {
            let wanted = &mut services.entry(sample.service).or_default().wanted;
            if wanted.last().is_none_or(|last| last.1 != sample.wanted) {
                wanted.push((micros(sample.at), sample.wanted));
            }
        }
        for process in self.processes.runs() {
            let serving = process.serving_span(end);
            let service = services.entry(process.service).or_default();
            service.processes.push(Process {
                host: process.host,
                slot: process.slot,
                task: process.task.0,
                version: process.version,
                started_us: micros(process.started),
                serving_us: serving.map(|(from, to)| (micros(from), micros(to))),
                ended_us: process.ended.map(micros),
                reason: process.reason,
            });
        }
        for call in self.calls.all() {
            let name = self.callers.get(&call.service).unwrap_or(&call.service);
            let service = services.entry(name.clone()).or_default();
            let times = match call.answered {
                None => &mut service.failed_us,
                Some(_) if call.first_try => &mut service.answered_us,
                Some(_) => &mut service.retried_us,
            };
            times.push(micros(call.began));
        }
        services
    }
}
