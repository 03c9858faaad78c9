//! Finds the roots of a cascade in the map of real calls. Pure.
//!
//! A root is a failing service from which no other failing one can be reached, except in a cycle.
//! The search also follows calls that do not fail: a proxy sees no errors inside a connection, so a
//! service that only passes errors on may look healthy.

use api_types::slo::CascadeRoot;
use api_types::traffic::WorkerTraffic;
use base::types::ServiceId;
use fleet::Fleet;
use scheduler::model::Service;
use service::slo::Tally;
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A service fails if more of its recent calls do, percent. This is the limit of the alert.
const ERRORS_MAX_PERCENT: u128 = 5;
/// Failing services that are examined. Each costs two searches, and settles all its callers.
const EXAMINED_MAX: usize = 200;
const ROOTS_MAX: usize = 10;

type Edges<N> = BTreeMap<N, BTreeSet<N>>;

/// The calls through all workers.
#[derive(Default)]
pub struct CallMap {
    /// Caller and called service, since the proxies started: pools make few new calls.
    edges: BTreeSet<(ServiceId, ServiceId)>,
    /// The calls of the last minute, by the called service.
    recent: BTreeMap<ServiceId, Tally>,
}

/// Services by name.
#[derive(Default)]
struct Graph<'a> {
    callees: Edges<&'a str>,
    callers: Edges<&'a str>,
    failing: BTreeMap<&'a str, Failure>,
}

struct Failure {
    reason: String,
    /// Whether no task runs. In a cycle, such a service is the most likely root.
    is_down: bool,
}

impl CallMap {
    pub fn add(&mut self, report: &WorkerTraffic) {
        for called in &report.services {
            for caller in &called.callers {
                *self.recent.entry(called.service).or_default() += caller.recent;
                self.edges
                    .extend(caller.caller.map(|id| (id, called.service)));
            }
        }
    }

    /// The roots below the service `from`, or all. Only services that `may_read` allows take part.
    pub fn roots(
        &self,
        cluster: &ClusterState,
        from: Option<&str>,
        may_read: impl Fn(&str) -> bool,
    ) -> Vec<CascadeRoot> {
        let find = |id| {
            let service = cluster.fleet.view.services.get(id)?;
            let name = service.current.spec.name.as_str();
            may_read(name).then_some((name, service))
        };
        let mut graph = Graph::default();
        let mut is_needed = BTreeSet::new();
        for (caller, called) in &self.edges {
            if let Some(((caller, service), (called, _))) = find(caller).zip(find(called)) {
                is_needed.insert(called);
                // What an operator has stopped does not fail because of the services that it calls.
                if cluster.fleet.switches.policy(service).admitted_percent != Some(0) {
                    graph.add_call(caller, called);
                }
            }
        }
        for (id, recent) in &self.recent {
            if let Some((name, service)) = find(id) {
                let found = failure(&cluster.fleet, service, *recent, is_needed.contains(name));
                graph.failing.extend(found.map(|found| (name, found)));
            }
        }
        graph.roots(from)
    }
}

pub fn has_errors(Tally { calls, bad }: Tally) -> bool {
    u128::from(bad) * 100 > ERRORS_MAX_PERCENT * u128::from(calls)
}

/// A service without tasks fails also without recent calls, if it `is_needed` by another one.
fn failure(fleet: &Fleet, service: &Service, recent: Tally, is_needed: bool) -> Option<Failure> {
    let Tally { calls, bad } = recent;
    let has_errors = has_errors(recent);
    let mut tasks = fleet.view.tasks.of_service(service.id);
    let is_down = !tasks.any(|task| task.is_available());
    let mut reasons = Vec::new();
    reasons
        .extend(has_errors.then(|| format!("{bad} of {calls} requests failed in the last minute")));
    reasons.extend(is_down.then(|| "no task is running".to_owned()));
    for restriction in fleet.switches.restrictions(service) {
        reasons.push(format!(
            "{} % of requests are admitted: {}",
            restriction.percent, restriction.reason
        ));
    }
    let reason = reasons.join("; ");
    (has_errors || is_down && is_needed).then_some(Failure { reason, is_down })
}

impl<'a> Graph<'a> {
    fn add_call(&mut self, caller: &'a str, called: &'a str) {
        self.callees.entry(caller).or_default().insert(called);
        self.callers.entry(called).or_default().insert(caller);
    }

    fn roots(&self, from: Option<&'a str>) -> Vec<CascadeRoot> {
        let paths = from.map(|from| search(&self.callees, from));
        let is_concerned = |name: &&str| paths.as_ref().is_none_or(|all| all.contains_key(name));
        let mut open: Vec<&str> = self.failing.keys().copied().filter(is_concerned).collect();
        open.sort_by_key(|name| !self.failing[name].is_down);
        let mut roots = Vec::new();
        for _ in 0..EXAMINED_MAX {
            let Some(&name) = open.first() else { break };
            let above = search(&self.callers, name);
            open.retain(|other| !above.contains_key(other));
            let mut below: Vec<&str> = search(&self.callees, name).into_keys().collect();
            below.retain(|other| *other != name && self.failing.contains_key(other));
            if below.iter().all(|other| above.contains_key(other)) {
                roots.push(CascadeRoot {
                    service: name.to_owned(),
                    reason: self.failing[name].reason.clone(),
                    path: paths
                        .as_ref()
                        .map(|all| path(all, name))
                        .unwrap_or_default(),
                    cycle: below.into_iter().map(str::to_owned).collect(),
                });
            }
        }
        roots.truncate(ROOTS_MAX);
        roots
    }
}

/// Everything that can be reached from `start`, each with its predecessor on a shortest path.
fn search<'a>(edges: &Edges<&'a str>, start: &'a str) -> BTreeMap<&'a str, Option<&'a str>> {
    let (mut found, mut queue) = (BTreeMap::from([(start, None)]), VecDeque::from([start]));
    while let Some(name) = queue.pop_front() {
        for next in edges.get(name).into_iter().flatten() {
            found.entry(*next).or_insert_with(|| {
                queue.push_back(next);
                Some(name)
            });
        }
    }
    found
}

fn path<'a>(found: &BTreeMap<&'a str, Option<&'a str>>, end: &'a str) -> Vec<String> {
    let backwards = std::iter::successors(Some(end), |name| *found.get(name)?);
    let mut path: Vec<String> = backwards.map(str::to_owned).collect();
    path.reverse();
    path
}

#[cfg(test)]
mod tests {
    use super::*;
    use service::Spec;

    /// `calls` are pairs of letters. Failing services in upper case have no task.
    fn roots(calls: &str, failing: &str, from: Option<&str>) -> Vec<String> {
        let (mut graph, names) = (Graph::default(), failing.to_lowercase());
        for pair in calls.split(' ') {
            graph.add_call(&pair[..1], &pair[1..]);
        }
        for (at, letter) in failing.char_indices() {
            let (reason, is_down) = ("x".to_owned(), letter.is_uppercase());
            graph
                .failing
                .insert(&names[at..=at], Failure { reason, is_down });
        }
        let roots = graph.roots(from).into_iter();
        let text = |root: CascadeRoot| {
            root.to_string()
                .replace("root cause of failing requests: ", "")
        };
        roots.map(text).collect()
    }

    /// N-F12, N-S3.
    #[test]
    fn the_root_is_the_deepest_failing_service() {
        let chain = "ab bc cd ae fg";
        assert_eq!(roots(chain, "abc", Some("a")), ["c (a -> b -> c): x"]);
        assert_eq!(roots(chain, "Ac", Some("a")), ["c (a -> b -> c): x"]);
        assert_eq!(roots(chain, "abg", Some("b")), ["b: x"]);
        assert_eq!(roots(chain, "abg", Some("c")), [""; 0]);
        assert_eq!(roots(chain, "adeg", None), ["d: x", "e: x", "g: x"]);
    }

    #[test]
    fn a_cycle_is_one_root_unless_it_calls_a_failing_service() {
        let cycle = "ab bc cb cc cd";
        let found = roots(cycle, "abC", Some("a"));
        assert_eq!(found, ["c (a -> b -> c): x; it fails in a cycle with b"]);
        assert_eq!(roots(cycle, "abCd", None), ["d: x"]);
    }

    #[test]
    fn services_that_the_caller_may_not_read_are_not_named() {
        let (mut cluster, mut map) = (ClusterState::default(), CallMap::default());
        for (id, name) in [(ServiceId(1), "web"), (ServiceId(2), "db")] {
            let service = Service::new(id, Spec::new(name, &["a"]));
            cluster.fleet.view.services.insert(id, service);
            map.recent.insert(id, Tally::of(name == "web"));
        }
        map.edges.insert((ServiceId(1), ServiceId(2)));
        let all = map.roots(&cluster, Some("web"), |_| true);
        assert_eq!(
            (&*all[0].service, &*all[0].reason),
            ("db", "no task is running")
        );
        let own = map.roots(&cluster, Some("web"), |name| name == "web");
        assert_eq!((own.len(), &*own[0].service), (1, "web"));
    }
}
