//! The proxy's network, in memory, and the tasks at its far end.

use super::setup::{Fault, Setup, Try, is_local};
use crate::env::task::spawn;
use crate::trace::Recorder;
use crate::traffic::exchange::{Order, Shape, payload};
use crate::traffic::http::{Connection, Framing, Head, invalid};
use crate::traffic::{http2, lock};
use bytes::Bytes;
use madsim::time::sleep;
use rt::Stream;
use rt::net::{BoxFuture, Listener, NetDriver};
use scenarios::failure;
use std::collections::BTreeMap;
use std::io::{self, Error, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tls::first_bytes::FirstBytes;
use tokio::sync::{Notify, mpsc};

type Accepted = (Stream, String);

/// A clone is the same network.
#[derive(Clone)]
pub(super) struct Wire {
    pub(super) recorder: Recorder,
    pub(super) disturbed: Arc<Notify>,
    setup: Arc<Mutex<Setup>>,
    listeners: Arc<Mutex<BTreeMap<String, mpsc::Sender<Accepted>>>>,
}

struct Backlog(String, mpsc::Receiver<Accepted>);

/// One try of a call, at its task.
struct Arrival {
    id: usize,
    index: usize,
    task: usize,
    order: Order,
}

/// The past of an HTTP/1 connection, at its task.
#[derive(Default)]
struct History {
    /// Identifies the client of the last request.
    opener: Option<usize>,
    is_private: bool,
}

pub(super) fn socket_pair(buffer_bytes: usize) -> (Stream, Stream) {
    let (near, far) = tokio::io::duplex(buffer_bytes);
    (Box::new(near), Box::new(far))
}

impl Wire {
    pub(super) fn new(setup: Setup, recorder: Recorder) -> Self {
        Wire {
            recorder,
            disturbed: Arc::default(),
            setup: Arc::new(Mutex::new(setup)),
            listeners: Arc::default(),
        }
    }

    pub(super) fn setup(&self) -> MutexGuard<'_, Setup> {
        lock(&self.setup)
    }

    /// Hands a client's connection to a listener of the proxy.
    pub(super) fn deliver(&self, port: u16, client: &str, stream: Stream) -> io::Result<()> {
        let queue = lock(&self.listeners).get(&format!("proxy:{port}")).cloned();
        let sent = queue.and_then(|queue| queue.try_send((stream, format!("{client}:1"))).ok());
        sent.ok_or(ErrorKind::ConnectionRefused.into())
    }

    pub(super) fn check_bytes<T>(&self, result: io::Result<T>) -> Option<T> {
        if let Err(error) = &result
            && error.kind() == ErrorKind::InvalidData
        {
            self.recorder
                .fail(failure!(Delivery, "bytes_differ: {error}"));
        }
        result.ok()
    }

    fn has_crashed(&self, task: usize) -> bool {
        self.setup().fault_of(task) == Some(Fault::Crash)
    }

    async fn wait_for_machine(&self, task: usize) {
        let fault = self.setup().fault_of(task);
        if let Some(Fault::SilentUntil(end)) = fault {
            sleep(end.saturating_sub(self.recorder.now())).await;
        }
    }

    async fn serve(self, task: usize, port: u16, stream: Stream) {
        let crash = async {
            while !self.has_crashed(task) {
                self.disturbed.notified().await;
            }
        };
        let serving = async {
            let stream = FirstBytes::read(stream).await?;
            if stream.is_http2() {
                Box::pin(self.serve_http2(task, port, Box::new(stream))).await
            } else {
                self.serve_http1(task, port, Box::new(stream)).await
            }
        };
        tokio::select! {
            biased; // A process that has ended sends nothing more.
            () = crash => {}
            result = serving => self.check_bytes(result).unwrap_or_default(),
        }
    }

    async fn serve_http1(&self, task: usize, port: u16, stream: Stream) -> io::Result<()> {
        let mut connection = Connection::new(stream);
        let mut history = History::default();
        loop {
            let head = connection.read_head().await?;
            let arrival = self.arrive(task, port, &head)?;
            // Its idle timeout crosses the request. The proxy cannot tell a missing response from
            // that. The model learns of no try, so it accepts no failure because of it.
            if self.check_sharing(&arrival, &mut history)
                && (arrival.id.is_multiple_of(3)
                    || matches!(
                        arrival.order.shape,
                        Shape::NoResponse | Shape::BrokenResponse
                    ))
            {
                self.recorder.sometimes("a task closed a shared connection");
                self.setup().calls[arrival.id].tries.pop();
                if arrival.id.is_multiple_of(2) {
                    let timeout = Head::new("HTTP/1.1", 408);
                    connection.write(&timeout, b"", Framing::default()).await?;
                }
                return Ok(());
            }
            let (order, body) = (&arrival.order, connection.read_body(&head).await?);
            if order.shape == Shape::HalfClose {
                connection.read_end().await?;
            }
            let (head, body) = self.respond(&arrival, body).await?;
            let framing = order.framing(Shape::BrokenResponse);
            connection.write(&head, &body, framing).await?;
            if order.shape == Shape::Upgrade {
                connection.read_end().await?;
                connection.write(&head, b"a message", framing).await?;
            } else if !order.is_routed() && order.shape == Shape::Plain {
                connection.half_close().await?;
                connection.read_head().await?;
                self.setup().calls[arrival.id].has_parted = true;
            }
        }
    }

    async fn serve_http2(&self, task: usize, port: u16, stream: Stream) -> io::Result<()> {
        let mut connection = h2::server::handshake(stream).await.map_err(Error::other)?;
        while let Some(Ok((request, sender))) = connection.accept().await {
            let (this, arrival) = (
                self.clone(),
                self.arrive(task, port, &http2::head_of(&request))?,
            );
            drop(spawn(async move {
                let serving = async {
                    let body = http2::read_body(request.into_body()).await?;
                    let (head, body) = this.respond(&arrival, body).await?;
                    let framing = arrival.order.framing(Shape::BrokenResponse);
                    http2::respond(sender, head, body, framing).await
                };
                this.check_bytes(serving.await);
            }));
        }
        Ok(())
    }

    /// Returns whether a connection has passed to another client.
    fn check_sharing(&self, arrival: &Arrival, history: &mut History) -> bool {
        let (id, order) = (arrival.id, &arrival.order);
        let call = &mut self.setup().calls[id];
        history.is_private |=
            order.method != "GET" || order.request_bytes > 0 || order.shape == Shape::Upgrade;
        let is_shared = history
            .opener
            .replace(call.opener)
            .is_some_and(|last| last != call.opener);
        if is_shared {
            self.recorder.sometimes("clients shared a connection");
            if history.is_private || !is_local(arrival.task) {
                self.recorder.fail(failure!(
                    Delivery,
                    "wrong_client: call {id} must not use the connection of another client"
                ));
            }
        }
        history.is_private |= call.logs_in;
        call.tries[arrival.index].is_shared = is_shared;
        is_shared
    }

    fn arrive(&self, task: usize, port: u16, head: &Head) -> io::Result<Arrival> {
        let id: usize = head.get("x-id").and_then(|id| id.parse().ok()).unwrap_or(0);
        let call = &mut self.setup().calls[id];
        call.order.check_head(id as u64, call.client, head)?;
        let (mut order, index) = (call.order.clone(), call.tries.len());
        if index > 0 && call.recovers && order.shape != Shape::Upgrade {
            (order.shape, order.delay) = (Shape::Plain, Duration::ZERO);
        }
        call.tries.push(Try {
            task,
            port,
            shape: order.shape,
            delay: order.delay,
            arrived: self.recorder.now(),
            is_shared: false,
            done: None,
        });
        Ok(Arrival {
            id,
            index,
            task,
            order,
        })
    }

    async fn respond(&self, arrival: &Arrival, body: Vec<u8>) -> io::Result<(Head, Bytes)> {
        let (id, order) = (arrival.id as u64, &arrival.order);
        if body != payload(id, order.request_bytes) {
            return Err(invalid(&format!("{} bytes in request {id}", body.len())));
        }
        sleep(order.delay).await;
        self.wait_for_machine(arrival.task).await;
        self.setup().calls[arrival.id].tries[arrival.index].done = Some(self.recorder.now());
        match order.shape {
            Shape::NoResponse => Err(ErrorKind::ConnectionAborted.into()),
            Shape::Unavailable => Ok(order.response(id, 502 + (id % 3) as u16)),
            Shape::Upgrade => Ok(order.response(id, 101)),
            _ => Ok(order.response(id, [200, 200, 200, 429, 500][arrival.id % 5])),
        }
    }
}

impl NetDriver for Wire {
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        if self.setup().are_ports_taken {
            return Box::pin(async { Err(Error::from(ErrorKind::AddrInUse)) });
        }
        let (sender, receiver) = mpsc::channel(64);
        lock(&self.listeners).insert(address.to_owned(), sender);
        let listener: Box<dyn Listener> = Box::new(Backlog(address.to_owned(), receiver));
        Box::pin(async { Ok(listener) })
    }

    /// The host of a task is its number.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let (this, (task, port)) = (self.clone(), address.split_once(':').unwrap_or_default());
        let (task, port): (usize, u16) = (task.parse().unwrap_or(0), port.parse().unwrap_or(0));
        Box::pin(async move {
            this.wait_for_machine(task).await;
            if this.has_crashed(task) {
                return Err(Error::from(ErrorKind::ConnectionRefused));
            }
            // Other sizes than the client's make the proxy's writes partial.
            let (near, far) = socket_pair([9 << 10, 32 << 10][task % 2]);
            drop(spawn(this.serve(task, port, far)));
            Ok(near)
        })
    }
}

impl Listener for Backlog {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async move { Ok(self.1.recv().await.expect("a port has one listener")) })
    }

    fn local_address(&self) -> String {
        self.0.clone()
    }
}
