//! The connections to services and their callers, as the proxies of all workers have counted them.

use super::access::caller_grants;
use super::logs::ask_json;
use super::reply::{Reply, reply};
use super::request::ApiRequest;
use super::services::{find, read};
use api_types::params::SERVICE;
use api_types::traffic::{CallsAnswer, NodeTraffic, ServiceCalls, TrafficAnswer, WorkerTraffic};
use base::error::Error;
use base::types::ServiceId;
use fleet::Fleet;
use futures::{Stream, StreamExt, stream};
use identity::rights::{Kind, Needed, Object, Role};
use scheduler::model::{Status, Worker};
use std::collections::BTreeMap;

/// Workers that are asked at the same time.
const ASKED_MAX: usize = 32;
/// Path of the worker's own API.
const TARGET: &str = "/v1/traffic";

/// The name of a worker, and what it has counted.
type Report = (String, Result<WorkerTraffic, Error>);

pub(super) async fn traffic(call: ApiRequest) -> Result<Reply<TrafficAnswer>, Error> {
    let (fleet, _) = read(&call).await?;
    let service = find(&fleet, &call.required(&SERVICE))?.id;
    let (mut nodes, mut sums) = (Vec::new(), Sums::default());
    let mut reports = reports(&call, &fleet);
    while let Some((node, response)) = reports.next().await {
        let error = response.as_ref().err().map(|error| error.message.clone());
        let response = response.unwrap_or_default();
        sums.add(&response);
        let traffic = response
            .services
            .into_iter()
            .find(|one| one.service == service);
        nodes.push(NodeTraffic {
            node,
            traffic,
            error,
        });
    }
    sums.keep_those_of(service);
    let grants = caller_grants(&call)?;
    let may_read = |name: &&str| {
        let object = Object::Named(Kind::Service, name.as_bytes());
        grants.check(&Needed::Role(Role::Read, object)).is_ok()
    };
    let calls = sums.named(|id| name_of(&fleet, id).filter(may_read));
    reply(TrafficAnswer { nodes, calls })
}

pub(super) async fn calls(call: ApiRequest) -> Result<Reply<CallsAnswer>, Error> {
    let (fleet, _) = read(&call).await?;
    let (mut problems, mut sums) = (Vec::new(), Sums::default());
    let mut reports = reports(&call, &fleet);
    while let Some((_, response)) = reports.next().await {
        match response {
            Ok(response) => sums.add(&response),
            Err(error) => problems.push(error.message),
        }
    }
    let calls = sums.named(|id| name_of(&fleet, id));
    reply(CallsAnswer { calls, problems })
}

/// Asks each worker that is not down.
fn reports(call: &ApiRequest, fleet: &Fleet) -> impl Stream<Item = Report> + Unpin {
    let workers = fleet.view.workers.values();
    let mut asking = Vec::new();
    for worker in workers.filter(|worker| worker.status != Status::Down) {
        asking.push(report(call, fleet, worker));
    }
    stream::iter(asking).buffered(ASKED_MAX)
}

async fn report(call: &ApiRequest, fleet: &Fleet, worker: &Worker) -> Report {
    let details = fleet.worker_details.get(&worker.id);
    let address = details.map_or("", |details| details.address.as_str());
    let to = (worker.id, worker.name.as_str(), address);
    let response = ask_json(call, to, TARGET.to_owned()).await;
    (worker.name.clone(), response)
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
            for one in &called.callers {
                let (calls, errors) = self.0.entry((one.caller, called.service)).or_default();
                *calls = calls.saturating_add(one.calls);
                *errors = errors.saturating_add(one.errors);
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
        // A worker of an earlier version.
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
