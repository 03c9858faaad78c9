//! The connections to services and their callers, as the proxies of all workers have counted them.

pub(crate) mod balancer;
pub(crate) mod breakers;
pub(crate) mod certificates;
mod closed_ports;
pub(crate) mod floating_ips;
pub(crate) mod switches;

use crate::Api;
use crate::access::stacks::Visibility;
use crate::cluster::{crash_loops, disks};
use crate::server::request::ApiRequest;
use crate::services::find;
use crate::services::logs::ask_json;
use api_types::conditions::{ConditionKind, HealthCondition};
use api_types::explain::ClosedPort;
use api_types::params::SERVICE;
use api_types::slo::{CascadeRoot, Percentiles};
use api_types::traffic::{CallsAnswer, NodeTraffic, ServiceCalls, TrafficAnswer, WorkerTraffic};
use base::error::Error;
use base::types::ServiceId;
use cluster_types::fitness::MachineFault;
use fleet::Fleet;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, stream};
use identity::permissions::Kind;
use manager::calls::budgets::Budgets;
use manager::calls::cascade::{CallMap, has_errors};
use manager::calls::ramps::{self, Workers};
use scheduler::model::{Service, Status};
use serde::de::DeserializeOwned;
use service::latency::Histogram;
use service::slo::Tally;
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Workers that are asked at the same time.
const ASKED_MAX: usize = 32;
/// How long an explanation waits for workers: it is needed most when some of them are silent.
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a check of health waits for workers, and between its two looks.
const HEALTH_STEP: Duration = Duration::from_secs(1);
/// How long a prediction waits for workers. Their calls only add to its sentences.
const SEEN_CALLS_TIMEOUT: Duration = Duration::from_millis(250);
/// Fewer failed calls in a minute are no condition of health.
const FAILED_CALLS_MIN: u64 = 3;
/// Longest text of a worker in a condition, characters.
const PROBLEM_CHARS_MAX: usize = 300;
/// Services that fit into the head of a request to a worker.
const NAMED_MAX: usize = 300;
/// Path of the worker's own API.
const TARGET: &str = "/v1/traffic";

/// The name of a worker, and what it has counted.
type Report<T = WorkerTraffic> = (String, Result<T, Error>);

pub(crate) async fn traffic(call: ApiRequest) -> Result<TrafficAnswer, Error> {
    let (cluster, _) = call.cluster().await?;
    let found = find(&cluster, &call.required(&SERVICE))?;
    let (service, mut budgets) = (found.id, Budgets::default());
    let (mut nodes, mut sums) = (Vec::new(), Sums::default());
    let mut reports = reports(&call.api, &cluster);
    while let Some((node, response)) = reports.next().await {
        let error = response.as_ref().err().map(|error| error.message.clone());
        let response = response.unwrap_or_default();
        sums.add(&response);
        budgets.add(&response);
        let traffic = response
            .services
            .into_iter()
            .find(|traffic| traffic.service == service);
        nodes.push(NodeTraffic {
            node,
            traffic,
            error,
        });
    }
    sums.keep_those_of(service);
    let may_read = readable_services(&call)?;
    let calls = sums.named(|id| name_of(&cluster.fleet, id).filter(|name| may_read(name)));
    let mut latency = Histogram::default();
    for traffic in nodes.iter().flat_map(|node| &node.traffic) {
        latency += traffic.outcomes.recent_latency;
    }
    Ok(TrafficAnswer {
        nodes,
        calls,
        latency: Percentiles::of(&latency),
        budget: budgets.of(found),
        controls: ramps::controls(&cluster, found),
    })
}

/// Tells by its name whether the caller may read a service.
fn readable_services(call: &ApiRequest) -> Result<impl Fn(&str) -> bool + use<>, Error> {
    let (visible, cluster) = (Visibility::of(call)?, call.api.handle.cluster());
    Ok(move |name: &str| {
        let service = cluster.fleet.service(name);
        let stack = service.and_then(|service| service.current.spec.stack.as_deref());
        visible.includes(Kind::Service, stack, name)
    })
}

/// What only the workers know about a service.
#[derive(Default)]
pub(crate) struct Findings {
    /// The roots of failing calls at or below it.
    pub(crate) roots: Vec<CascadeRoot>,
    pub(crate) closed_ports: Vec<ClosedPort>,
    /// One sentence for each worker that does not reach another one.
    pub(crate) cuts: Vec<String>,
    /// The number of workers that were not read.
    pub(crate) unread: usize,
}

pub(crate) async fn findings(
    call: &ApiRequest,
    cluster: &ClusterState,
    service: &Service,
) -> Result<Findings, Error> {
    let spec = &service.current.spec;
    if !spec.is_reachable() && spec.upstreams.is_empty() {
        return Ok(Findings::default());
    }
    let asking = requests::<WorkerTraffic>(&call.api, &cluster.fleet, TARGET.to_owned());
    let (mut map, mut unread) = (CallMap::default(), asking.len());
    let mut cuts = Vec::new();
    let (mut closed, asked) = (closed_ports::ClosedPorts::default(), asking.len());
    let reports = stream::iter(asking).buffer_unordered(ASKED_MAX);
    let mut reports = reports.take_until(call.api.clock.sleep(EXPLAIN_TIMEOUT));
    while let Some((worker, report)) = reports.next().await {
        if let Ok(report) = report {
            closed.add(spec, &worker, &report);
            // A worker's text is not trusted.
            let cut = report
                .unreached
                .first()
                .map(|address| String::from_iter(address.escape_default().take(PROBLEM_CHARS_MAX)));
            cuts.extend(cut.map(|address| {
                format!(
                    "worker {worker} cannot reach {address}: if that worker runs, open its \
                     --task-ports in the firewall"
                )
            }));
            map.add(&report);
            unread -= 1;
        }
    }
    let roots = map.roots(cluster, Some(&spec.name), readable_services(call)?);
    Ok(Findings {
        roots,
        cuts,
        closed_ports: closed.into_list(asked),
        unread,
    })
}

pub(crate) async fn calls(call: ApiRequest) -> Result<CallsAnswer, Error> {
    let (cluster, _) = call.cluster().await?;
    let (mut problems, mut sums) = (Vec::new(), Sums::default());
    let (mut budgets, mut map) = (Budgets::default(), CallMap::default());
    let mut reports = reports(&call.api, &cluster);
    let mut relays = Vec::new();
    while let Some((worker, response)) = reports.next().await {
        match response {
            Ok(response) => {
                relays.extend((response.relayed > 0).then_some(worker));
                sums.add(&response);
                budgets.add(&response);
                map.add(&response);
            }
            Err(error) => problems.push(error.message),
        }
    }
    let calls = sums.named(|id| name_of(&cluster.fleet, id));
    let services = cluster.fleet.view.services.values();
    Ok(CallsAnswer {
        calls,
        problems,
        budgets: services.filter_map(|service| budgets.of(service)).collect(),
        roots: map.roots(&cluster, None, |_| true),
        relays,
    })
}

/// Each caller with a service that it has called, according to the workers that answer at once.
pub(crate) async fn seen_calls(
    api: &Api,
    cluster: &ClusterState,
) -> BTreeSet<(ServiceId, ServiceId)> {
    let reports = api.reports(cluster, &BTreeSet::new());
    let (mut reports, mut sums) = (
        reports.take_until(api.clock.sleep(SEEN_CALLS_TIMEOUT)),
        Sums::default(),
    );
    while let Some((_, report)) = reports.next().await {
        sums.add(&report.unwrap_or_default());
    }
    sums.0
        .into_keys()
        .filter_map(|(caller, service)| Some((caller?, service)))
        .collect()
}

/// What only the workers themselves know: their disks, their ports, and their crashes.
pub(crate) async fn worker_conditions(api: &Api, cluster: &ClusterState) -> Vec<HealthCondition> {
    #[derive(Default, serde::Deserialize)]
    struct Health {
        disk: Option<String>,
        unpublished: Vec<String>,
        network: Option<String>,
        crash_loop: Option<String>,
        #[serde(default)]
        disk_account: api_types::usage::DiskAccount,
    }
    let asking = requests::<Health>(api, &cluster.fleet, "/health".to_owned());
    let answers = stream::iter(asking).buffer_unordered(ASKED_MAX);
    let (mut answers, mut found) = (answers.take_until(api.clock.sleep(HEALTH_STEP)), Vec::new());
    let mut responsive = BTreeSet::new();
    while let Some((name, health)) = answers.next().await {
        responsive.extend(health.iter().map(|_| name.clone()));
        let Health {
            disk,
            unpublished,
            network,
            crash_loop,
            mut disk_account,
        } = health.unwrap_or_default();
        disks::complete(api, cluster, &name, &mut disk_account);
        // A disk that has failed is not full, and its verdict has the remedy.
        let verdict = cluster.fleet.worker(&name).and_then(|it| it.fitness.tasks);
        let disk = disks::problem(api, &disk_account, disk)
            .filter(|_| verdict != Some(MachineFault::DiskFailed));
        found.extend(disks::of_full_volumes(api, cluster, &name, &disk_account));
        let port = unpublished
            .into_iter()
            .find(|why| Some(why) != network.as_ref());
        for (kind, why) in disk
            .into_iter()
            .chain(network.map(|why| (ConditionKind::ContainerNetwork, why)))
            .chain(port.map(|why| (ConditionKind::WorkerDegraded, why)))
            .chain(crash_loop.map(|why| (ConditionKind::WorkerCrashLoop, why)))
        {
            let why = why.chars().filter(|character| !character.is_control());
            let why: String = why.take(PROBLEM_CHARS_MAX).collect();
            found.push(kind.of(&name, format!("worker {name}: {why}")));
        }
    }
    found.extend(crash_loops::of_unresponsive_workers(
        cluster,
        &responsive,
        api.handle.log_time_ms(),
    ));
    found.sort_by(|a, b| a.object.cmp(&b.object));
    found
}

/// The services whose calls fail now. Workers count by the minute, so a second look tells whether
/// the failures go on.
pub(crate) async fn failing_services(api: &Api, cluster: &ClusterState) -> Vec<HealthCondition> {
    let mut specs = cluster
        .fleet
        .view
        .services
        .values()
        .map(|service| &service.current.spec);
    if !specs.any(|spec| spec.is_reachable()) {
        return Vec::new();
    }
    let first = count_calls(api, cluster).await;
    if first.values().all(|(_, recent, _)| recent.bad == 0) {
        return Vec::new();
    }
    api.clock.sleep(HEALTH_STEP).await;
    let mut sums: BTreeMap<ServiceId, [Tally; 2]> = BTreeMap::new();
    let mut hanging = BTreeSet::new();
    for (key, (all, recent, hangs)) in count_calls(api, cluster).await {
        let before = first.get(&key).map_or(all, |(before, ..)| *before);
        hanging.extend(hangs.then_some(key.1));
        let [now, minute] = sums.entry(key.1).or_default();
        *now += Tally {
            calls: all.calls.saturating_sub(before.calls),
            bad: all.bad.saturating_sub(before.bad),
        };
        *minute += recent;
    }
    let condition = |(id, [now, minute]): (ServiceId, [Tally; 2])| {
        // Without new calls, a service that has only failed still does.
        let goes_on = has_errors(now) || now.calls == 0 && minute.bad == minute.calls;
        let fails = (goes_on || hanging.contains(&id)) && minute.bad >= FAILED_CALLS_MIN;
        let (name, Tally { calls, bad }) = (name_of(&cluster.fleet, id).filter(|_| fails)?, minute);
        let message =
            format!("requests to service {name} are failing: {bad} of {calls} in the last minute");
        Some(ConditionKind::CallsFail.of(name, message))
    };
    sums.into_iter().filter_map(condition).collect()
}

/// By worker and service: all calls, those of the last minute, and whether it seems to hang. Then
/// the last calls have failed, but slowly, so a second may pass without a failure.
async fn count_calls(
    api: &Api,
    cluster: &ClusterState,
) -> BTreeMap<(String, ServiceId), (Tally, Tally, bool)> {
    let mut counts: BTreeMap<_, (Tally, Tally, bool)> = BTreeMap::new();
    let reports = api.reports(cluster, &BTreeSet::new());
    let mut reports = reports.take_until(api.clock.sleep(HEALTH_STEP));
    while let Some((worker, report)) = reports.next().await {
        for called in report.unwrap_or_default().services {
            let (all, recent, hangs) = counts.entry((worker.clone(), called.service)).or_default();
            for caller in &called.callers {
                let (calls, bad) = (caller.calls, caller.errors);
                *all += Tally { calls, bad };
                *recent += caller.recent;
                *hangs |= caller.errors_in_row >= FAILED_CALLS_MIN;
            }
        }
    }
    counts
}

/// Asks each worker that is not down.
pub(crate) fn reports(api: &Api, cluster: &ClusterState) -> impl Stream<Item = Report> + Unpin {
    stream::iter(requests(api, &cluster.fleet, TARGET.to_owned())).buffered(ASKED_MAX)
}

impl Workers for Api {
    fn reports<'a>(
        &'a self,
        cluster: &'a ClusterState,
        services: &BTreeSet<ServiceId>,
    ) -> BoxStream<'a, Report> {
        let ids: Vec<String> = services.iter().map(|id| id.0.to_string()).collect();
        let target = if (1..=NAMED_MAX).contains(&ids.len()) {
            format!("{TARGET}?services={}", ids.join(","))
        } else {
            TARGET.to_owned()
        };
        // In any order: a silent worker does not delay those after it.
        let asking = stream::iter(requests(self, &cluster.fleet, target));
        asking.buffer_unordered(ASKED_MAX).boxed()
    }
}

fn requests<T: DeserializeOwned>(
    api: &Api,
    fleet: &Fleet,
    target: String,
) -> Vec<impl Future<Output = Report<T>>> {
    let workers = fleet.view.workers.values();
    let mut asking = Vec::new();
    for worker in workers.filter(|worker| worker.status != Status::Down) {
        let report = ask_json(api, fleet, worker.id, target.clone());
        asking.push(async move { (worker.name.clone(), report.await) });
    }
    asking
}

fn name_of(fleet: &Fleet, id: ServiceId) -> Option<&str> {
    Some(&fleet.view.services.get(&id)?.current.spec.name)
}

/// Calls and errors of all workers, by caller and service.
#[derive(Default)]
struct Sums(BTreeMap<(Option<ServiceId>, ServiceId), (u64, u64)>);

impl Sums {
    fn add(&mut self, response: &WorkerTraffic) {
        for called in &response.services {
            for caller in &called.callers {
                let (calls, errors) = self.0.entry((caller.caller, called.service)).or_default();
                *calls = calls.saturating_add(caller.calls);
                *errors = errors.saturating_add(caller.errors);
            }
        }
    }

    /// Keeps the calls from and to one service.
    fn keep_those_of(&mut self, id: ServiceId) {
        self.0
            .retain(|(caller, service), _| *caller == Some(id) || *service == id);
    }

    /// Leaves out the calls from and to services without a name.
    fn named<'a>(self, name: impl Fn(ServiceId) -> Option<&'a str>) -> Vec<ServiceCalls> {
        let named = self
            .0
            .into_iter()
            .filter_map(|((caller, service), (calls, errors))| {
                let caller = match caller {
                    Some(id) => Some(name(id)?.to_owned()),
                    None => None,
                };
                let service = name(service)?.to_owned();
                Some(ServiceCalls {
                    caller,
                    service,
                    calls,
                    errors,
                })
            });
        let mut named: Vec<ServiceCalls> = named.collect();
        named.sort_by(|a, b| (&a.caller, &a.service).cmp(&(&b.caller, &b.service)));
        named
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// The report of a worker about one service, with these additional fields.
    fn test_report(service: u64, mut fields: Value) -> WorkerTraffic {
        let old = json!({ "service": service, "name": "", "waiting": 0, "refused": 0, "unserved": 0, "tasks": [] });
        fields
            .as_object_mut()
            .unwrap()
            .extend(old.as_object().unwrap().clone());
        serde_json::from_value(json!({ "services": [fields] })).unwrap()
    }

    #[test]
    fn calls_of_all_workers_are_added_and_removed_services_are_left_out() {
        let of = |id: Option<u64>| json!({ "caller": id, "calls": 5, "errors": 1 });
        let mut sums = Sums::default();
        sums.add(&test_report(
            0,
            json!({ "callers": [of(None), of(Some(2))] }),
        ));
        sums.add(&test_report(
            1,
            json!({ "callers": [of(Some(0)), of(Some(9))] }),
        ));
        sums.add(&test_report(1, json!({ "callers": [of(Some(0))] })));
        sums.add(&test_report(2, json!({ "callers": [of(Some(1))] })));
        // A service without callers.
        sums.add(&test_report(1, json!({})));
        sums.keep_those_of(ServiceId(1));
        let calls = sums.named(|id| ["web", "api", "db"].get(id.0 as usize).copied());
        let wanted = json!([
            { "caller": "api", "service": "db", "calls": 5, "errors": 1 },
            { "caller": "web", "service": "api", "calls": 10, "errors": 2 },
        ]);
        assert_eq!(json!(calls), wanted);
    }
}
