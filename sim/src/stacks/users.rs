//! The users of the generated stacks, outside of the cluster.

use super::operator::Operator;
use crate::traffic::caller::HOST;
use crate::traffic::{Order, Pool, Shape, floating_ip};
use futures::future::{join, join_all};
use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use rt::Net;
use scenarios::{Failure, failure};
use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use worker_protocol::volume::PART_BYTES_MAX;
use workloads::stacks::{Definition, Destination, Ingress, Role};
use workloads::swarm::{Scale, Swarm};

const SHAPES: [(Shape, u32); 6] = [
    (Shape::HalfClose, 3),
    (Shape::Upgrade, 2),
    (Shape::Unavailable, 1),
    (Shape::NoResponse, 1),
    (Shape::BrokenRequest, 1),
    (Shape::BrokenResponse, 1),
];
/// Upper bounds for bodies. The proxy copies 16 KiB at a time, and keeps up to 64 KiB for retries.
const SIZES: [(usize, u32); 3] = [(0, 4), (20_000, 3), (100_000, 1)];

pub(super) struct Users {
    operator: Rc<Operator>,
    net: Net,
    pool: Pool,
    count: u32,
    shapes: Swarm<Shape>,
    sizes: Swarm<usize>,
    /// Indexes of the workers to which they connect. With fewer, more connections are used again.
    workers: Swarm<usize>,
    /// Whether an upload is still to come that makes an archive longer than one part.
    has_huge_upload: Cell<bool>,
}

impl Users {
    pub(super) fn new(operator: Rc<Operator>, scale: Scale) -> Self {
        let (cluster, rng) = (&operator.cluster, &mut operator.rng());
        let workers = Vec::from_iter((0..cluster.worker_names().len()).map(|index| (index, 1)));
        Users {
            net: Net::new(cluster.world.network.driver(HOST)),
            pool: Pool::default(),
            count: scale.count([3, 6, 20], rng),
            shapes: Swarm::draw(&[(Shape::Plain, 16)], &SHAPES, rng),
            sizes: Swarm::draw(&[(600, 12)], &SIZES, rng),
            workers: Swarm::draw(&[], &workers, rng),
            has_huge_upload: rng.random_bool(0.1).into(),
            operator,
        }
    }

    pub(super) async fn run(self: Rc<Self>, done: Arc<AtomicBool>) {
        let user = async |_| {
            while !done.load(Ordering::Relaxed) {
                let rng = &mut self.operator.rng();
                if let Some(order) = self.draw_visit(rng) {
                    let workers = self.hosts();
                    let index = self.workers.pick(rng) % workers.len();
                    self.call(&workers[index], order).await.ok();
                }
                madsim::time::sleep(Duration::from_millis(rng.random_range(0..300))).await;
            }
        };
        let check_tables = async {
            let cluster = &self.operator.cluster;
            let workers = cluster.worker_names();
            for host in workers
                .iter()
                .cycle()
                .take_while(|_| !done.load(Ordering::Relaxed))
            {
                crate::traffic::networks::check_changes(cluster, host);
                madsim::time::sleep(Duration::from_millis(250)).await;
            }
        };
        join(join_all((0..self.count).map(user)), check_tables).await;
    }

    /// Closes the idle connections of users and of tasks.
    pub(super) fn close(&self) {
        self.pool.close();
        for server in self.operator.cluster.traffic.servers() {
            server.pool.close();
        }
    }

    /// Whether each port, route and name leads to its service now, and former ports are closed.
    pub(super) async fn check_reachable(&self) -> Result<(), Failure> {
        // Every attempt sends the same requests: a later one must not pass by avoiding one.
        let cluster = &self.operator.cluster;
        let (rng, workers) = (&mut cluster.world.rngs().stream("reachable"), self.hosts());
        crate::traffic::networks::check_current(cluster)?;
        crate::traffic::balancer::check_health(cluster, &self.net).await?;
        let services = Vec::from_iter(self.operator.model().servers().cloned());
        let describe = |result: io::Result<()>, from: &str, to: &Destination| {
            result.map_err(|error| {
                failure!(
                    Reachable,
                    "service_unreachable: {to:?} from {from}: {error}"
                )
            })
        };
        let servers = cluster.traffic.servers();
        let (mut outside, mut inside) = (Vec::new(), Vec::new());
        let ingresses = services.iter().flat_map(|service| service.ingresses(false));
        for (to, worker) in ingresses.zip(workers.iter().cycle().skip(rng.random_range(0..3))) {
            let order = self.draw_order(to.clone(), false, rng);
            outside.push(async move { describe(self.call(worker, order).await, worker, &to) });
        }
        for web in services.iter().filter(|service| service.role == Role::Web) {
            let callers = servers
                .iter()
                .filter(|server| server.program.assignment.spec.name == web.name());
            let called = services
                .iter()
                .filter(|other| other.name() != web.name() && other.shares_network(web));
            for (service, caller) in called.zip(callers.cycle()) {
                let to = service.name_for(web.stack, rng);
                let order = self.draw_order(to.clone(), false, rng).into();
                inside.push(async move { describe(caller.call(order).await, web.stack, &to) });
            }
        }
        let (outside, inside) = join(join_all(outside), join_all(inside)).await;
        outside
            .into_iter()
            .chain(inside)
            .collect::<Result<(), _>>()?;
        let former = self.operator.model().former_ports();
        for (port, worker) in former.iter().zip(workers.iter().cycle()) {
            if self.net.connect(&format!("{worker}:{port}")).await.is_ok() {
                return Err(failure!("port_left_behind: {worker} listens on {port}"));
            }
        }
        Ok(())
    }

    /// Where users enter the cluster.
    fn hosts(&self) -> Vec<String> {
        let cluster = &self.operator.cluster;
        if floating_ip::is_planned(&cluster.plan) {
            vec![floating_ip::ADDRESS.to_owned()]
        } else {
            cluster.worker_names()
        }
    }

    async fn call(&self, worker: &str, order: Order) -> io::Result<()> {
        let (traffic, address) = (
            &self.operator.cluster.traffic,
            format!("{worker}:{}", order.to.port),
        );
        self.pool
            .call(traffic, &address, self.net.connect(&address), order.into())
            .await
    }

    /// A request to some service. `web` passes most of them on, mostly to a database.
    fn draw_visit(&self, rng: &mut impl RngExt) -> Option<Order> {
        let model = self.operator.model();
        let mut pick = |usual: Role| -> Option<&Definition> {
            let is_any = rng.random_bool(0.5);
            model
                .servers()
                .filter(|service| is_any || service.role == usual)
                .choose(rng)
        };
        let (first, second) = (pick(Role::Web)?, pick(Role::Db)?);
        let mut order = self.draw_order(first.ingresses(true).choose(rng)?.clone(), true, rng);
        if first.role == Role::Web && first.name() != second.name() {
            let mut next = self.draw_order(second.name_for(first.stack, rng), true, rng);
            let is_up = self.operator.unapplied.borrow().is_empty() && rng.random_bool(0.3);
            if next.is_post && is_up && self.has_huge_upload.take() {
                next.request_bytes = PART_BYTES_MAX;
            }
            order.next = Some(next.into());
        }
        Some(order)
    }

    fn draw_order(&self, to: Destination, may_fail: bool, rng: &mut impl RngExt) -> Order {
        let shape = match (self.shapes.pick(rng), to.ingress) {
            (Shape::HalfClose, Ingress::Port | Ingress::Name) => Shape::HalfClose,
            (Shape::Upgrade, Ingress::Route) => Shape::Upgrade,
            (Shape::HalfClose | Shape::Upgrade, _) => Shape::Plain,
            (failing, _) if may_fail => failing,
            _ => Shape::Plain,
        };
        let method = match shape {
            Shape::Upgrade => "GET",
            _ => ["GET", "PUT", "POST", "POST", "PATCH"][rng.random_range(0..5)],
        };
        let mut size = |is_empty: bool| {
            let most = if is_empty { 0 } else { self.sizes.pick(rng) };
            rng.random_range(most / 2..=most)
        };
        Order {
            request_bytes: size(method == "GET"),
            response_bytes: size(shape == Shape::Upgrade),
            to,
            method,
            is_post: matches!(method, "POST" | "PATCH"),
            is_patient: !may_fail,
            is_chunked: rng.random_bool(0.3),
            shape,
            delay: Duration::from_millis(if may_fail && rng.random_bool(0.15) {
                300
            } else {
                0
            }),
            ..Order::default()
        }
    }
}
