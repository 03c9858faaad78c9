//! Draws the services behind the proxy, and calls with the destination that each must reach.

use super::{CALL_MAX, ms};
use crate::traffic::bugs::TrafficBug;
use crate::traffic::exchange::{Order, Response, Shape};
use base::types::{ServiceId, TaskId};
use proxy::{Backend, Service, Table};
use rand::RngExt;
use rand::seq::IteratorRandom;
use serde_json::{Value, from_value, json};
use service::spec::Traffic;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use workloads::stacks::Ingress;
use workloads::swarm::Swarm;

/// The hosts and paths of routes. Each matches all requests of those before it.
const HOSTS: [&str; 3] = ["a.test", "*.test", "*"];
const PATHS: [&str; 3] = ["/api/v1/", "/api", "/"];
/// Those of requests, each with the first one above that matches.
const ASKED_HOSTS: [(&str, usize); 4] = [
    ("a.test", 0),
    ("A.Test.:80", 0),
    ("b.test", 1),
    ("c.a.test", 2),
];
const ASKED_PATHS: [(&str, usize); 6] = [
    ("/api/v1", 0),
    ("/api", 1),
    ("//%61pi", 1),
    ("/apis", 2),
    ("", 2),
    ("/api/%2e%2e", 3),
];
/// See [`Order::authentication`].
const LOGINS: [[Option<&str>; 2]; 3] = [
    [Some("NTLM abc"), None],
    [Some("negotiate abc"), None],
    [None, Some("Basic realm=a, Negotiate")],
];
/// One between any two timers of the proxy.
const PAUSES_MS: [u64; 8] = [53, 307, 1_511, 7_013, 25_013, 70_001, 301_003, 5_000_011];
pub(super) const SILENCE: Duration = ms(8_000);

/// A service and its port.
type Target = (usize, u16);

#[derive(Clone)]
pub(super) struct Setup {
    pub(super) services: [Model; 2],
    pub(super) tasks: Vec<Task>,
    pub(super) calls: Vec<Call>,
    /// The task that fails in this round.
    pub(super) fault: Option<(usize, Fault)>,
    /// Whether another program listens on all ports.
    pub(super) are_ports_taken: bool,
    ports: BTreeMap<u16, Target>,
    /// By host and path, so the first one that matches wins.
    routes: BTreeMap<(usize, usize), Target>,
    ingresses: Swarm<Ingress>,
    shapes: Swarm<Shape>,
    pauses_ms: Swarm<u64>,
    bug: Option<TrafficBug>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    pub(super) limits: Traffic,
    is_off: bool,
    is_feature_off: bool,
    resets: u64,
    /// When a task may last have given its breaker a reason to open.
    pub(super) blamed: Option<Duration>,
    /// An upper bound for what calls have taken from the retry budgets.
    pub(super) spent: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Task {
    pub(super) service: usize,
    pub(super) slot: u64,
    pub(super) is_healthy: bool,
    pub(super) is_current: bool,
    /// When it is in the table.
    pub(super) listed: Range<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Crash,
    SilentUntil(Duration),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Call {
    pub(super) order: Order,
    pub(super) client: &'static str,
    pub(super) to: Option<Target>,
    pub(super) is_critical: bool,
    pub(super) is_off: bool,
    /// Whether only its first try is slow or fails.
    pub(super) recovers: bool,
    /// Whether its client opens a connection only for this call.
    pub(super) is_one_shot: bool,
    /// The call that opened the connection of its client.
    pub(super) opener: usize,
    /// Whether it authenticates the connection to its task.
    pub(super) logs_in: bool,
    pub(super) time_limit: Duration,
    pub(super) began: Duration,
    pub(super) tries: Vec<Try>,
    /// Whether the task has got a message after closing its own direction.
    pub(super) has_parted: bool,
    pub(super) response: Option<Response>,
    pub(super) ended: Duration,
}

#[derive(Clone, Debug)]
pub(super) struct Try {
    pub(super) task: usize,
    pub(super) port: u16,
    pub(super) shape: Shape,
    pub(super) delay: Duration,
    pub(super) arrived: Duration,
    /// Whether the last request on its connection was that of another client.
    pub(super) is_shared: bool,
    /// When the task had carried it out.
    pub(super) done: Option<Duration>,
}

pub(super) fn one_of<T: Copy>(choices: &[T], rng: &mut impl RngExt) -> T {
    choices[rng.random_range(0..choices.len())]
}

pub(super) fn is_local(task: usize) -> bool {
    task.is_multiple_of(5)
}

fn draw_target(rng: &mut impl RngExt) -> Target {
    (one_of(&[0, 0, 0, 1], rng), rng.random_range(80..=81))
}

fn draw_limits(rng: &mut impl RngExt) -> Traffic {
    let choices = [
        ("connections_max", json!(rng.random_range(1..4))),
        ("waiting_max", json!(rng.random_range(1..4))),
        ("per_address_max", json!(2)),
        ("rate_max", json!(2)),
        ("shed", json!({ "threshold_percent": 50 })),
        (
            "breaker",
            json!({ "failures": 1, "open_ms": 5_000, "probes": 1 }),
        ),
        ("outliers", json!({ "errors": 2 })),
        ("retry", json!({ "attempts": rng.random_range(1..5) })),
        (
            "timeouts",
            json!({ "response_ms": 1_009, "queue_ms": 3_001, "no_task_ms": 6_007 }),
        ),
        ("current_percent", json!(one_of(&[0, 50, 100], rng))),
    ];
    let share = one_of(&[0.1, 0.3, 0.6], rng);
    let chosen = choices.into_iter().filter(|_| rng.random_bool(share));
    from_value(Value::from_iter(chosen)).expect("the limits are valid")
}

impl Setup {
    pub(super) fn draw(bug: Option<TrafficBug>, rng: &mut impl RngExt) -> Self {
        use {Ingress::*, Shape::*};
        let shapes = [
            HalfClose,
            Upgrade,
            Unavailable,
            NoResponse,
            BrokenRequest,
            BrokenResponse,
        ];
        let mut setup = Setup {
            services: Default::default(),
            tasks: Vec::new(),
            calls: Vec::new(),
            fault: None,
            are_ports_taken: false,
            ports: [(7_000, draw_target(rng))].into(),
            routes: [((1, 2), draw_target(rng))].into(),
            ingresses: Swarm::draw(&[], &[(Port, 1), (Name, 1), (Route, 3), (Http2, 1)], rng),
            shapes: Swarm::draw(&[(Plain, 5)], &shapes.map(|shape| (shape, 1)), rng),
            pauses_ms: Swarm::draw(&[(0, 12)], &PAUSES_MS.map(|pause| (pause, 1)), rng),
            bug,
        };
        for service in &mut setup.services {
            service.limits.timeouts.idle_ms = rng.random_bool(0.25).then_some(2_003);
        }
        (0..30).for_each(|_| setup.edit(Duration::ZERO, rng));
        setup
    }

    pub(super) fn fault_of(&self, task: usize) -> Option<Fault> {
        Some(self.fault.filter(|(failing, _)| *failing == task)?.1)
    }

    /// A change between two rounds.
    pub(super) fn edit(&mut self, now: Duration, rng: &mut impl RngExt) {
        let (target, port) = (draw_target(rng), rng.random_range(7_000..=7_001_u16));
        let route = (rng.random_range(0..3), rng.random_range(0..3));
        let service = &mut self.services[target.0];
        (service.is_off, service.is_feature_off) = (rng.random_bool(0.03), rng.random_bool(0.1));
        match rng.random_range(0..19) {
            0 => self.ports.retain(|other, _| *other != port),
            // One route stays, and with it their listener.
            1 => self
                .routes
                .retain(|other, _| *other != route || route == (1, 2)),
            2..5 => self.ports.extend([(port, target)]),
            5..8 => self.routes.extend([(route, target)]),
            8..10 => {
                // Open connections would keep the old idle timeout.
                let old = std::mem::replace(&mut service.limits, draw_limits(rng));
                service.limits.timeouts.idle_ms = old.timeouts.idle_ms;
            }
            10 | 11 => {
                let moved = self.ports.remove(&port);
                self.ports.extend(moved.map(|target| (port ^ 1, target)));
            }
            12 => {
                // Open breakers become half-open at once.
                service.resets += 1;
                service.blamed = service.blamed.and(Some(Duration::ZERO));
            }
            _ => self.replace_task(now, rng),
        }
    }

    /// A change while calls are under way.
    pub(super) fn disturb(&mut self, now: Duration, rng: &mut impl RngExt) {
        let tries = self.calls.iter().rev().flat_map(|call| &call.tries);
        let task = tries.take(3).map(|tried| tried.task).choose(rng);
        // Faults mostly hit a task in the middle of a call.
        let open = self.calls.iter().filter(|call| call.ended.is_zero());
        let busy = open
            .filter_map(|call| Some(call.tries.last()?.task))
            .choose(rng);
        let task = busy.or(task);
        match rng.random_range(0..if busy.is_some() { 5 } else { 12 }) {
            0 => self.fault = task.map(|task| (task, Fault::Crash)),
            1 => self.fault = task.map(|task| (task, Fault::SilentUntil(now + SILENCE))),
            2 | 3 => self.replace_task(now, rng),
            _ => {}
        }
        if let Some((task, Fault::Crash)) = self.fault {
            // To the proxy this looks like the end of an idle connection, which costs no try.
            for call in &mut self.calls {
                call.tries
                    .pop_if(|last| last.is_shared && last.task == task && last.done.is_none());
            }
        }
    }

    fn replace_task(&mut self, now: Duration, rng: &mut impl RngExt) {
        let (service, slot) = (draw_target(rng).0, rng.random_range(1..=3));
        for task in &mut self.tasks {
            if (task.service, task.slot) == (service, slot) {
                task.listed.end = task.listed.end.min(now);
            }
        }
        let task = Task {
            service,
            slot,
            is_healthy: rng.random_bool(0.85),
            is_current: rng.random(),
            listed: now..Duration::MAX,
        };
        self.tasks.extend(rng.random_bool(0.9).then_some(task));
    }

    pub(super) fn table(&self) -> Arc<Table> {
        let mut services = [0, 1].map(|index: usize| {
            let model = &self.services[index];
            let off = Vec::from_iter(model.is_feature_off.then(|| json!({ "name": "path-1" })));
            let policy =
                json!({ "admitted_percent": model.is_off.then_some(0), "features_off": off });
            Service {
                name: format!("s{index}"),
                limits: model.limits,
                resets: model.resets,
                policy: from_value(policy).expect("the policy is valid"),
                replicas: 3,
                version: 1,
                ..Service::default()
            }
        });
        for (&port, &(service, target)) in &self.ports {
            services[service].ports.push((port, target));
        }
        for (&(host, path), &(service, target)) in &self.routes {
            let class = ["critical", "low", "normal"][host];
            let route = json!({
                "host": HOSTS[host], "path": PATHS[path], "target": target, "class": class,
                "feature": { "name": format!("path-{path}") },
            });
            services[service]
                .routes
                .push(from_value(route).expect("the route is valid"));
        }
        for (id, task) in (0_u64..).zip(&self.tasks) {
            let Service {
                tasks, starting, ..
            } = &mut services[task.service];
            let list = if task.is_healthy { tasks } else { starting };
            let backend = || Backend {
                host: id.to_string(),
                slot: task.slot,
                is_local: is_local(id as usize),
                version: task.is_current.into(),
                ports: [(80, 80), (81, 81)].into(),
                ..Backend::default()
            };
            list.extend((task.listed.end == Duration::MAX).then(|| (TaskId(id), backend())));
        }
        Arc::new(Table {
            services: (0..).map(ServiceId).zip(services).collect(),
            ..Table::default()
        })
    }

    /// Returns their ids.
    pub(super) fn draw_calls(&mut self, now: Duration, rng: &mut impl RngExt) -> Range<usize> {
        let first = self.calls.len();
        // Clients without keep-alive that call the same route can share connections.
        let popular = Some(self.draw_destination(rng))
            .filter(|call| call.order.to.ingress == Ingress::Route && rng.random_bool(0.4));
        for _ in 0..one_of(&[1, 1, 2, 3, 4, 7], rng) {
            let mut call = popular
                .clone()
                .unwrap_or_else(|| self.draw_destination(rng));
            call.is_one_shot = popular.is_some() && rng.random_bool(0.8);
            if call.is_one_shot && rng.random_bool(0.7) {
                (call.order.method, call.order.response_bytes) = ("GET", 100);
                call.order.request_bytes = one_of(&[0, 0, 0, 0, 0, 100], rng);
            } else {
                self.draw_messages(&mut call.order, rng);
            }
            call.logs_in = rng.random_bool(0.15);
            let login = one_of(&LOGINS, rng);
            if call.logs_in && self.bug != Some(TrafficBug::SharedLogin) {
                call.order.authentication = login;
            }
            let order = &call.order;
            // Otherwise the proxy could not notice at once that the client is gone.
            let may_give_up =
                order.is_routed() && order.shape == Shape::Plain && order.request_bytes == 0;
            call.time_limit = if may_give_up && rng.random_bool(0.2) {
                ms(155)
            } else {
                CALL_MAX
            };
            call.client = one_of(&["10.0.0.1", "10.0.0.1", "10.0.0.2"], rng);
            (call.began, call.recovers) = (now + ms(20 * rng.random_range(0..10)), rng.random());
            self.calls.push(call);
        }
        first..self.calls.len()
    }

    fn draw_destination(&self, rng: &mut impl RngExt) -> Call {
        let mut call = Call::default();
        let to = &mut call.order.to;
        to.ingress = self.ingresses.pick(rng);
        match to.ingress {
            Ingress::Port => {
                to.port = rng.random_range(7_000..=7_001);
                call.to = self.ports.get(&to.port).copied();
            }
            Ingress::Name => {
                let (service, port) = *call.to.insert(draw_target(rng));
                to.slot = rng.random_bool(0.3).then(|| rng.random_range(1..=3));
                let slot = to.slot.map_or(String::new(), |slot| format!("{slot}."));
                (to.host, to.port) = (format!("{slot}s{service}"), port);
            }
            Ingress::Route | Ingress::Http2 => {
                let (host, path) = (one_of(&ASKED_HOSTS, rng), one_of(&ASKED_PATHS, rng));
                (to.host, to.port, to.prefix) = (host.0.to_owned(), 80, path.0.to_owned());
                let mut routes = self.routes.iter();
                if let Some((route, target)) =
                    routes.find(|(route, _)| route.0 >= host.1 && route.1 >= path.1)
                {
                    (call.to, call.is_critical) = (Some(*target), route.0 == 0);
                    call.is_off = route.1 == 1 && self.services[target.0].is_feature_off;
                }
            }
        }
        call.is_off |= call.to.is_some_and(|to| self.services[to.0].is_off);
        call
    }

    fn draw_messages(&self, order: &mut Order, rng: &mut impl RngExt) {
        order.method = one_of(&["GET", "GET", "PUT", "DELETE", "POST", "PATCH"], rng);
        order.is_chunked = rng.random_bool(0.25);
        let sizes = [0, 0, 100, 100, 100, 100, 100, 20_000, 65_536, 65_537];
        (order.request_bytes, order.response_bytes) = (one_of(&sizes, rng), one_of(&sizes, rng));
        [order.delay, order.pauses[0], order.pauses[1]] =
            [(); 3].map(|()| ms(self.pauses_ms.pick(rng)));
        if order.delay.is_zero() && rng.random() {
            order.delay = ms(307);
        }
        order.shape = self.shapes.pick(rng);
        match (order.shape, order.to.ingress) {
            (Shape::Upgrade, Ingress::Route) => (order.method, order.response_bytes) = ("GET", 0),
            (Shape::HalfClose, Ingress::Port | Ingress::Name) => {}
            (Shape::BrokenRequest, Ingress::Route | Ingress::Http2) => {}
            (Shape::Upgrade | Shape::HalfClose | Shape::BrokenRequest, _) => {
                order.shape = Shape::Plain
            }
            _ => {}
        }
        if order.method == "GET" || order.request_bytes == 0 {
            (order.request_bytes, order.pauses[0]) = (0, Duration::ZERO);
        }
    }
}
