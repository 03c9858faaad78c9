//! The HTTP server of a simulated task.
//!
//! It is a simple program. It serves until its process ends, with no graceful shutdown. A request
//! waits for a thread in a queue without a limit, and is served also if its client has gone. It
//! keeps its thread while it calls other services.

use super::bridge::Bridge;
use super::exchange::{Link, Order, Shape, payload};
use super::http::{Connection, Head, invalid};
use super::{Application, Pool, Traffic, http2, lock};
use crate::workers::volume_data::TaskVolumes;
use bytes::Bytes;
use futures::StreamExt;
use futures::future::{join, join_all};
use futures::stream::FuturesUnordered;
use rand::RngExt;
use rt::{Clock, Stream};
use scenarios::{RequestFault, Trigger, failure};
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Semaphore;
use worker_protocol::assignment::Assignment;
use workloads::behaviour::Behaviour;
use workloads::requests::Request;
use workloads::salt::Salted;
use workloads::stacks::{Destination, HTTP2_TARGET, Ingress};

/// How long a task waits for an upstream.
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(5);

/// What a process is started with.
pub(crate) struct Program {
    /// Its index in the process log.
    pub(crate) process: usize,
    pub(crate) started: Duration,
    pub(crate) assignment: Assignment,
    pub(crate) attempt: u32,
    pub(crate) behaviour: Behaviour,
    pub(crate) volumes: TaskVolumes,
}

pub(crate) struct Server {
    pub(crate) program: Program,
    pub(crate) pool: Pool,
    /// Only in a rehearsal, and for [`crate::availability`].
    pub(crate) application: Option<Arc<Application>>,
    pub(super) traffic: Traffic,
    pub(super) bridge: Bridge,
    pub(super) clock: Clock,
    pub(super) rng: Mutex<Salted>,
    pub(super) threads: Semaphore,
}

/// A request in the log, which has ended when this value is dropped.
struct Arrival<'a> {
    traffic: &'a Traffic,
    index: usize,
    id: u64,
    order: Arc<Order>,
}

impl Drop for Arrival<'_> {
    fn drop(&mut self) {
        self.traffic.state().requests[self.index].ended = Some(self.traffic.recorder.now());
    }
}

impl Server {
    pub(crate) fn host(&self) -> &str {
        &self.bridge.host
    }

    /// Dropping this future closes all sockets of the task.
    pub(super) async fn run(&self) {
        let own = &self.program.assignment;
        if let Some(container) = &own.container {
            join(
                self.listen_in_container(container.address),
                self.listen(own.ports[0], None),
            )
            .await;
            return;
        }
        // Health checks are simulated apart. None may succeed before the port is open.
        let healthy_from = self.program.behaviour.healthy_from;
        madsim::time::sleep(healthy_from.saturating_sub(Duration::from_millis(1))).await;
        let listen = |(target, port)| self.listen(port, Some(target));
        join_all(own.port_map().into_iter().map(listen)).await;
    }

    pub(crate) fn connect(&self, name: &str, port: u16) -> io::Result<Stream> {
        self.bridge
            .connect_name(&self.program.assignment, name, port)
    }

    /// Sends a request from this container to a name.
    pub(crate) async fn call(&self, order: Arc<Order>) -> io::Result<()> {
        let Destination { host, port, .. } = &order.to;
        let connect = async {
            self.bridge
                .connect_name(&self.program.assignment, host, *port)
        };
        let address = format!("{host}:{port}");
        self.pool
            .call(&self.traffic, &address, connect, Arc::clone(&order))
            .await
    }

    async fn listen_in_container(&self, address: Ipv4Addr) {
        if self.application.is_some() {
            // Its port opens only when it has started.
            madsim::time::sleep(self.program.behaviour.healthy_from).await;
        }
        let mut queue = self.bridge.attach(self.program.assignment.task, address);
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased; // Any order: both are polled in each turn.
                Some(()) = connections.next() => {}
                Some((port, stream)) = queue.recv() => {
                    connections.push(self.serve(Some(port), stream, String::new()));
                }
                else => return,
            }
        }
    }

    /// Serves a port of the machine. One without a `target` is for tunnels.
    async fn listen(&self, port: u16, target: Option<u16>) {
        let mut listener = match self.bridge.net().listen(&format!("0.0.0.0:{port}")).await {
            Ok(listener) => listener,
            Err(error) => {
                return self
                    .traffic
                    .recorder
                    .fail(format!("{}: {error}", self.name()));
            }
        };
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased; // Any order: both are polled in each turn.
                Some(()) = connections.next() => {}
                accepted = listener.accept() => match accepted {
                    Ok((stream, peer)) => connections.push(self.serve(target, stream, peer)),
                    Err(_) => return, // The machine has lost power.
                },
            }
        }
    }

    fn name(&self) -> String {
        let own = &self.program.assignment;
        format!(
            "task {} of {} in slot {}",
            own.task, own.spec.name, own.slot
        )
    }

    async fn serve(&self, target: Option<u16>, stream: Stream, peer: String) {
        let serving = async {
            match target {
                None => self.bridge.serve_tunnel(stream, &peer).await,
                // The containers of a rehearsal may have any port.
                Some(HTTP2_TARGET)
                    if self.program.assignment.container.is_some()
                        && self.application.is_none() =>
                {
                    self.serve_http2(stream).await
                }
                Some(port) => self.serve_http1(port, Connection::new(stream), &peer).await,
            }
        };
        if let Err(error) = self.traffic.until_hang_up(Box::pin(serving)).await {
            self.traffic.report_corruption(&self.name(), &error);
        }
    }

    async fn serve_http1(
        &self,
        port: u16,
        mut connection: Connection,
        peer: &str,
    ) -> io::Result<()> {
        loop {
            let head = connection.read_head().await?;
            let arrival = self.arrive(&head, port, peer)?;
            let body = connection.read_body(&head).await?;
            if arrival.order.shape == Shape::HalfClose {
                connection.read_end().await?;
            }
            let (head, body) = self.respond(&arrival, body).await?;
            connection
                .write(&head, &body, arrival.order.framing(Shape::BrokenResponse))
                .await?;
        }
    }

    async fn serve_http2(&self, stream: Stream) -> io::Result<()> {
        let mut connection = h2::server::handshake(stream)
            .await
            .map_err(io::Error::other)?;
        let mut calls = FuturesUnordered::new();
        loop {
            let accepted = tokio::select! {
                biased; // Any order: both are polled in each turn.
                Some(result) = calls.next() => {
                    if let Err(error) = result {
                        self.traffic.report_corruption(&self.name(), &error);
                    }
                    continue;
                }
                accepted = connection.accept() => accepted,
            };
            let Some(Ok((request, sender))) = accepted else {
                return Ok(());
            };
            calls.push(async move {
                let arrival = self.arrive(&http2::head_of(&request), HTTP2_TARGET, "")?;
                let body = http2::read_body(request.into_body()).await?;
                let (head, body) = self.respond(&arrival, body).await?;
                self.traffic.recorder.sometimes("a task served HTTP/2");
                http2::respond(
                    sender,
                    head,
                    body,
                    arrival.order.framing(Shape::BrokenResponse),
                )
                .await
            });
        }
    }

    /// Records a request, and checks that it belongs here.
    fn arrive(&self, head: &Head, port: u16, peer: &str) -> io::Result<Arrival<'_>> {
        let (program, traffic) = (&self.program, &self.traffic);
        let (own, now, mut state) = (&program.assignment, traffic.recorder.now(), traffic.state());
        let id = head.words[1]
            .rsplit('=')
            .next()
            .and_then(|id| id.parse().ok())
            .unwrap_or(0);
        let serves_unhealthy = state.serving_unhealthy.contains(&own.spec.name);
        let (order, processes) = state
            .orders
            .get_mut(&id)
            .ok_or_else(|| invalid(&head.words[1]))?;
        processes.push(program.process);
        order.check_head(id, super::caller::HOST, head)?;
        let (to, here) = (&order.to, (own.spec.name.clone(), port));
        // Other workers may not know yet that a later attempt has begun.
        let is_starting = program.attempt == 1
            && own.container.is_some()
            && now < program.started + program.behaviour.healthy_from;
        if to
            .targets
            .as_ref()
            .is_some_and(|targets| !targets.contains(&here))
            || to.slot.is_some_and(|slot| slot != own.slot)
            || is_starting && to.ingress != Ingress::Name && !serves_unhealthy
        {
            let name = self.name();
            traffic.recorder.fail(failure!(
                Delivery,
                "wrong_task: request {id} for {to:?} has reached port {port} of {name}"
            ));
        }
        let (order, index) = (Arc::clone(order), state.requests.len());
        state.requests.push(Request {
            id,
            is_post: order.is_post,
            service: here.0,
            task: own.task,
            attempt: program.attempt,
            version: own.version,
            proxy: peer.split(':').next().unwrap_or_default().to_owned(),
            arrived: now,
            ended: None,
        });
        Ok(Arrival {
            traffic,
            index,
            id,
            order,
        })
    }

    async fn respond(&self, arrival: &Arrival<'_>, body: Vec<u8>) -> io::Result<(Head, Bytes)> {
        let (id, order) = (arrival.id, &arrival.order);
        if body != payload(id, order.request_bytes) {
            return Err(invalid(&format!("{} bytes in request {id}", body.len())));
        }
        let _thread = self.threads.acquire().await;
        let mounts = &self.program.volumes.mounts;
        mounts.thawed().await;
        let status = self.work(order, body).await;
        mounts.thawed().await;
        Ok(order.response(id, status.ok_or(ErrorKind::ConnectionAborted)?))
    }

    /// The status of the response. None: the connection is closed without one.
    async fn work(&self, order: &Order, body: Vec<u8>) -> Option<u16> {
        if let Some(application) = &self.application {
            let is_done = Box::pin(application.handle(order)).await
                && self.program.volumes.mounts.sync().await;
            return Some(if is_done { 200 } else { 500 });
        }
        let (program, recorder) = (&self.program, &self.traffic.recorder);
        let own = &program.assignment;
        let fault = self.traffic.fault_of(&own.spec.name, own.task);
        let factor = lock(&self.rng).random_range(0.5..1.5);
        let delay = fault.map_or(order.delay, |(_, delay)| delay);
        self.clock
            .sleep(program.behaviour.latency.mul_f64(factor) + delay)
            .await;
        match (fault, order.shape) {
            (Some((RequestFault::Close, _)), _) | (_, Shape::NoResponse) => return None,
            (Some((RequestFault::Error, _)), _) => return Some(500),
            (_, Shape::Unavailable) => return Some(503),
            (_, Shape::Upgrade) => return Some(101),
            _ => {}
        }
        let ports: Vec<u16> = own.upstreams().map(|(_, port)| port).collect();
        for port in ports.into_iter().filter(|_| order.needs_upstreams) {
            let called = self
                .clock
                .timeout(UPSTREAM_TIMEOUT, self.call_upstream(port, order));
            if !matches!(called.await, Ok(Ok(200))) {
                return Some(500);
            }
        }
        if let Some(next) = &order.next
            && Box::pin(self.call(Arc::clone(next))).await.is_err()
        {
            return Some(500);
        }
        if order.is_post && !program.volumes.is_empty() {
            if !program.volumes.store(body.into()).await {
                return Some(500);
            }
            recorder.sometimes("a task stored a request");
            recorder.announce(Trigger::Acknowledged, &self.bridge.host);
        }
        Some(200)
    }

    /// Calls an upstream through the proxy of this machine.
    async fn call_upstream(&self, port: u16, order: &Order) -> io::Result<u16> {
        let connection = Connection::open(&self.bridge.net(), &format!("127.0.0.1:{port}")).await?;
        let to = Destination::default();
        let id = self.traffic.register(Arc::new(Order {
            to,
            ..order.clone()
        }));
        let response = self
            .traffic
            .exchange(&mut Link::Http1(connection), id)
            .await?;
        Ok(response.status)
    }
}
