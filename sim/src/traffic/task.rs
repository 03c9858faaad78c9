//! The HTTP server of a simulated task.
//!
//! It is a simple program. It listens once it is healthy, and serves until its process ends, with
//! no graceful shutdown. A request waits for a thread in a queue without a limit, and is served
//! also if its client has gone. It keeps its thread while it calls upstreams.

use super::http::{Connection, Head, Order};
use super::{Traffic, lock};
use crate::trace::Recorder;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use rand::Rng;
use rt::{Clock, Net, Stream};
use scenarios::RequestFault;
use std::io;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::Semaphore;
use worker_protocol::assignment::Assignment;
use workloads::behaviour::Behaviour;
use workloads::requests::Request;
use workloads::salt::Salted;

/// How long a task waits for an upstream.
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Server {
    pub(super) traffic: Traffic,
    pub(super) recorder: Recorder,
    pub(super) net: Net,
    pub(super) clock: Clock,
    pub(super) rng: Mutex<Salted>,
    pub(super) assignment: Assignment,
    pub(super) attempt: u32,
    pub(super) behaviour: Behaviour,
}

/// A request in the log, which has ended when this value is dropped.
struct Recorded<'a>(&'a Server, usize);

impl Drop for Recorded<'_> {
    fn drop(&mut self) {
        let Recorded(server, index) = *self;
        server.traffic.state().requests[index].ended = Some(server.recorder.now());
    }
}

impl Server {
    /// Dropping this future closes all sockets of the task.
    pub(super) async fn run(&self) {
        // Health checks are simulated apart. None may succeed before the port is open.
        let early = self
            .behaviour
            .healthy_from
            .saturating_sub(Duration::from_millis(1));
        madsim::time::sleep(early).await;
        let threads = Semaphore::new(self.behaviour.capacity.unwrap_or(u16::MAX).into());
        let ports = self.assignment.port_map().into_iter();
        join_all(ports.map(|(_, port)| self.listen(port, &threads))).await;
    }

    async fn listen(&self, port: u16, threads: &Semaphore) {
        let mut listener = match self.net.listen(&format!("0.0.0.0:{port}")).await {
            Ok(listener) => listener,
            Err(error) => {
                let task = self.assignment.task;
                return self.recorder.fail(format!("task {task}: {error}"));
            }
        };
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased; // Any order: both are polled in each turn.
                Some(_) = connections.next() => {}
                accepted = listener.accept() => match accepted {
                    Ok((stream, peer)) => connections.push(self.serve(stream, peer, threads)),
                    Err(_) => return, // The machine has lost power.
                },
            }
        }
    }

    async fn serve(&self, stream: Stream, peer: String, threads: &Semaphore) -> io::Result<()> {
        let mut connection = Connection::new(stream);
        loop {
            let order = connection.next_request().await?;
            let _recorded = self.record(order, &peer);
            let _thread = threads.acquire().await;
            match self.work(order).await {
                Some(status) => connection.respond(status).await?,
                None => return Ok(()),
            }
        }
    }

    fn record(&self, order: Order, peer: &str) -> Recorded<'_> {
        let requests = &mut self.traffic.state().requests;
        requests.push(Request {
            id: order.id,
            is_post: order.is_post,
            service: self.assignment.spec.name.clone(),
            task: self.assignment.task,
            attempt: self.attempt,
            version: self.assignment.version,
            proxy: peer.split(':').next().unwrap_or_default().to_owned(),
            arrived: self.recorder.now(),
            ended: None,
        });
        Recorded(self, requests.len() - 1)
    }

    /// The status of the response. None: the connection is closed without one.
    async fn work(&self, order: Order) -> Option<u16> {
        let own = &self.assignment;
        let fault = self.traffic.fault_of(&own.spec.name, own.task);
        let factor = lock(&self.rng).random_range(0.5..1.5);
        let delay = fault.map_or(Duration::ZERO, |(_, delay)| delay);
        let time = self.behaviour.latency.mul_f64(factor) + delay;
        self.clock.sleep(time).await;
        match fault {
            Some((RequestFault::Close, _)) => return None,
            Some((RequestFault::Error, _)) => return Some(500),
            Some((RequestFault::Slow, _)) | None => {}
        }
        let ports: Vec<u16> = own.upstreams().map(|(_, port)| port).collect();
        for port in ports.into_iter().filter(|_| order.needs_upstreams) {
            let called = self.clock.timeout(UPSTREAM_TIMEOUT, self.call(port, order));
            if !matches!(called.await, Ok(Ok(200))) {
                return Some(500);
            }
        }
        Some(200)
    }

    /// Calls an upstream through the proxy of this machine.
    async fn call(&self, port: u16, order: Order) -> io::Result<u16> {
        let mut connection = Connection::open(&self.net, &format!("127.0.0.1:{port}")).await?;
        let head = Head {
            method: if order.is_post { "POST" } else { "GET" },
            host: "upstream",
            prefix: "",
        };
        let id = self.traffic.next_id();
        connection.call(head, Order { id, ..order }).await
    }
}
