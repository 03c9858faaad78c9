//! Callers of services, and the faults of the tasks that answer them.

use super::{Action, Scenario};
use serde::{Deserialize, Serialize};

/// Users who send HTTP requests to a service, through the proxies of the workers. Calls begin at a
/// fixed rate, whatever happens to earlier ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Caller {
    /// Name in steps, and in expectations about calls.
    pub name: String,
    pub service: String,
    pub through: Ingress,
    /// The workers that it calls in turn. Empty: all.
    pub workers: Vec<String>,
    /// Whether the cluster gets a floating IP, which it calls instead.
    pub floating_ip: bool,
    /// Whether it is a load balancer, which calls only the workers that pass its health check.
    pub balancer: bool,
    pub per_second: u32,
    /// Whether it sends POST, which must not be repeated, instead of GET.
    pub post: bool,
    /// Whether the task needs its `upstreams` to answer.
    pub needs_upstreams: bool,
    /// Connections that it keeps open and uses in turn. Zero: a new one for each request.
    pub keep_alive: u32,
    /// How long it waits for each try.
    pub timeout_ms: u64,
    /// Tries of one call, each further one on a new connection to the next worker.
    pub tries: u32,
}

impl Default for Caller {
    fn default() -> Self {
        Caller {
            name: String::new(),
            service: String::new(),
            through: Ingress::Route,
            workers: Vec::new(),
            floating_ip: false,
            balancer: false,
            per_second: 5,
            post: false,
            needs_upstreams: false,
            keep_alive: 0,
            timeout_ms: 5_000,
            tries: 1,
        }
    }
}

/// How a caller reaches its service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ingress {
    /// The first of its `routes`.
    Route,
    /// The first of its `ports`.
    Port,
}

/// What a faulty task does with a request, after the delay of the step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RequestFault {
    /// It responds as usual.
    Slow,
    /// It responds with the status 500.
    Error,
    /// It closes the connection without a response.
    Close,
}

impl Scenario {
    /// The specification of a service that runs from the start.
    pub fn service_table(&self, name: &str) -> Option<&toml::Table> {
        let named =
            |table: &&toml::Table| table.get("name").and_then(|it| it.as_str()) == Some(name);
        self.service.iter().find(named)
    }

    pub fn caller(&self, name: &str) -> Option<&Caller> {
        self.workload
            .callers
            .iter()
            .find(|caller| caller.name == name)
    }

    /// The first mistake in the callers, or in the steps that need them.
    pub(crate) fn traffic_problem(&self) -> Option<String> {
        let callers = &self.workload.callers;
        let of_callers = callers
            .iter()
            .find_map(|caller| self.caller_problem(caller));
        of_callers.or_else(|| {
            self.step.iter().find_map(|step| match &step.action {
                Action::Load { caller, .. } if self.caller(caller).is_none() => {
                    Some(format!("a step names '{caller}', which is no caller"))
                }
                Action::RequestsFail { .. } if callers.is_empty() => {
                    Some("requests_fail needs requests: add workload.callers".to_owned())
                }
                Action::RequestsFail { service, .. } | Action::TaskCrash { service }
                    if self.service_table(service).is_none() =>
                {
                    Some(format!("a step names '{service}', which is no service"))
                }
                _ => None,
            })
        })
    }

    fn caller_problem(&self, caller: &Caller) -> Option<String> {
        let key = match caller.through {
            Ingress::Route => "routes",
            Ingress::Port => "ports",
        };
        let service = self.service_table(&caller.service);
        let namesakes = self.workload.callers.iter();
        let exists = |worker: &String| {
            let number = worker
                .strip_prefix('w')
                .and_then(|it| it.parse::<u32>().ok());
            number.is_some_and(|it| (1.0..=self.cluster.workers.low).contains(&f64::from(it)))
        };
        let why = if namesakes.filter(|other| other.name == caller.name).count() > 1 {
            "needs a name of its own".to_owned()
        } else if !service.is_some_and(|table| table.contains_key(key)) {
            format!("needs a service '{}' with `{key}`", caller.service)
        } else if caller.per_second == 0 || caller.tries == 0 {
            "needs `per_second` and `tries` above 0".to_owned()
        } else if !caller.workers.iter().all(exists) {
            "names a worker that not every seed has: they are w1, w2 and so on".to_owned()
        } else {
            return None;
        };
        Some(format!("the caller '{}' {why}", caller.name))
    }
}

#[cfg(test)]
mod tests {
    use crate::Scenario;

    #[test]
    fn a_caller_that_could_reach_nothing_is_refused() {
        let parse = |caller: &str| {
            Scenario::parse(&format!(
                "cluster.workers = [2, 3]\nservice = [{{ name = 'web', routes = [] }}]\n\
                 workload.callers = [{{ name = 'users', {caller} }}]"
            ))
        };
        assert!(parse("service = 'web', workers = ['w2']").is_ok());
        for (caller, expected) in [
            ("service = 'db'", "a service 'db'"),
            ("service = 'web', through = 'port'", "with `ports`"),
            ("service = 'web', workers = ['w3']", "not every seed"),
            ("service = 'web', tries = 0", "above 0"),
        ] {
            let error = parse(caller).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
