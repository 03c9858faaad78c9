//! HTTP/2 through routes, on real sockets.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::tests::{World, port};
use bytes::Bytes;
use h2::client::SendRequest;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, Request, Response};
use rt::net::{BoxFuture, Listener, NetDriver};
use rt::{Net, Stream, TaskGroup};
use service::spec::{Breaker, Traffic};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

const WAIT_MAX: Duration = Duration::from_secs(20);

/// A request as a task has got it.
type Received = (Request<RecvStream>, SendResponse<Bytes>);

/// A task whose requests the test answers. It ends with its group.
struct Task {
    port: u16,
    tasks: TaskGroup,
    requests: mpsc::Receiver<Received>,
}

impl Task {
    async fn start(world: &World) -> Self {
        let mut listener = world.env.net.listen("127.0.0.1:0").await.unwrap();
        let (port, tasks) = (port(&*listener), world.env.tasks());
        let (received, requests) = mpsc::channel(16);
        // It serves one connection: all requests of a client must share it.
        tasks.spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let mut connection = h2::server::handshake(stream).await.unwrap();
            while let Some(Ok(request)) = connection.accept().await {
                received.send(request).await.unwrap();
            }
        });
        Task {
            port,
            tasks,
            requests,
        }
    }
}

/// Both ends of a call whose response has begun.
struct Call {
    /// What the client sends and receives.
    client: (SendStream<Bytes>, RecvStream),
    task: (SendStream<Bytes>, Request<RecvStream>),
}

async fn begin(world: &mut World) -> (Task, SendRequest<Bytes>) {
    world.routes = vec![format!("shop:{}/api=80", world.port).parse().unwrap()];
    let task = Task::start(world).await;
    world.publish(&[task.port]);
    let (client, driver) = h2::client::handshake(world.connect().await).await.unwrap();
    world.tasks.spawn(async move { drop(driver.await) });
    (task, client)
}

fn request(path: &str) -> Request<()> {
    let request = Request::post(format!("http://shop{path}")).header("te", "trailers");
    request.header("x-forwarded-for", "bad").body(()).unwrap()
}

async fn call(client: &mut SendRequest<Bytes>, task: &mut Task) -> Call {
    let (response, to_task) = client.send_request(request("/api/Watch"), false).unwrap();
    let (request, mut respond) = task.requests.recv().await.unwrap();
    let head = Response::builder().header("content-type", "application/grpc");
    let to_client = respond.send_response(head.body(()).unwrap(), false);
    Call {
        client: (to_task, response.await.unwrap().into_body()),
        task: (to_client.unwrap(), request),
    }
}

/// Sends more than all windows hold.
async fn pass(from: &mut SendStream<Bytes>, to: &mut RecvStream) {
    let sent: Bytes = (0..3 << 20).map(|at: u32| (at % 251) as u8).collect();
    from.send_data(sent.clone(), false).unwrap();
    let mut received = Vec::new();
    while received.len() < sent.len() {
        let data = to.data().await.unwrap().unwrap();
        to.flow_control().release_capacity(data.len()).unwrap();
        received.extend_from_slice(&data);
    }
    assert!(received == sent);
}

async fn status(body: &mut RecvStream) -> String {
    assert!(body.data().await.is_none());
    let trailers = body.trailers().await.unwrap().unwrap();
    trailers["grpc-status"].to_str().unwrap().to_owned()
}

#[tokio::test]
async fn both_bodies_stream_at_once_and_trailers_pass() {
    let mut world = World::new().await;
    let (mut task, mut client) = begin(&mut world).await;
    let mut call = call(&mut client, &mut task).await;
    let (to_client, got) = &mut call.task;
    assert_eq!(got.uri(), "http://shop/api/Watch");
    assert_eq!(got.headers()["te"], "trailers");
    assert_eq!(got.headers()["x-forwarded-for"], "127.0.0.1");
    pass(&mut call.client.0, got.body_mut()).await;
    pass(to_client, &mut call.client.1).await;
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", "5".parse().unwrap());
    to_client.send_trailers(trailers).unwrap();
    assert_eq!(status(&mut call.client.1).await, "5");

    // An error of gRPC is a head that ends its stream, maybe before the request has ended.
    let (response, _open) = client.send_request(request("/api/Put"), false).unwrap();
    let (request, mut respond) = task.requests.recv().await.unwrap();
    respond.send_response(Response::new(()), true).unwrap();
    drop((request, respond));
    assert!(response.await.unwrap().body().is_end_stream());
    assert_eq!(world.callers(), [(None, 2, 0)]);
}

#[tokio::test]
async fn each_version_keeps_its_connection_while_calls_are_divided() {
    let mut world = World::new().await;
    let (mut old, mut client) = begin(&mut world).await;
    let mut new = Task::start(&world).await;
    world.publish(&[old.port, new.port]);
    let divide = |web: &mut crate::Service| {
        (web.version, web.limits.current_percent) = (2, Some(50));
        web.tasks
            .get_mut(&base::types::TaskId(new.port.into()))
            .unwrap()
            .version = 2;
    };
    world.change_service(divide).await;
    let mut to_new = 0;
    for _ in 0..8 {
        let (response, _) = client.send_request(request("/api/Get"), true).unwrap();
        let (_, mut respond) = tokio::select! {
            biased; // Only one of them gets it.
            got = old.requests.recv() => got.unwrap(),
            got = new.requests.recv() => got.inspect(|_| to_new += 1).unwrap(),
        };
        respond.send_response(Response::new(()), true).unwrap();
        assert_eq!(response.await.unwrap().status(), 200);
    }
    let tasks = world.proxy.counts().remove(0).tasks;
    assert!(tasks.iter().map(|task| task.connections).eq([1, 1]));
    assert_eq!(to_new, 4);
}

/// A network in which new connections to one port get no answer.
struct LostPort(Net, Arc<AtomicU16>);

impl NetDriver for LostPort {
    fn listen(&self, address: &str) -> BoxFuture<'static, std::io::Result<Box<dyn Listener>>> {
        let (net, address) = (self.0.clone(), address.to_owned());
        Box::pin(async move { net.listen(&address).await })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, std::io::Result<Stream>> {
        if address.ends_with(&format!(":{}", self.1.load(Ordering::Relaxed))) {
            return Box::pin(std::future::pending());
        }
        let (net, address) = (self.0.clone(), address.to_owned());
        Box::pin(async move { net.connect(&address).await })
    }
}

/// N-S1. The simulator shows it for HTTP/1.
#[tokio::test]
async fn calls_leave_a_lost_machine_although_its_connection_stays_open() {
    let (mut env, lost) = (rt::real::env("test").unwrap(), Arc::<AtomicU16>::default());
    env.net = Net::new(LostPort(env.net, Arc::clone(&lost)));
    let mut world = World::with_env(env, true).await;
    let (mut first, mut client) = begin(&mut world).await;
    let make_remote = |table: &mut crate::Table| {
        let services = table.services.values_mut();
        for backend in services.flat_map(|service| service.tasks.values_mut()) {
            backend.is_local = false;
        }
    };
    world.change(make_remote).await;
    let _open = call(&mut client, &mut first).await;
    let mut second = Task::start(&world).await;
    world.publish(&[second.port, first.port]);
    lost.store(first.port, Ordering::Relaxed);
    let (clock, mut calls) = (&world.env.clock, Vec::new());
    let calling = async {
        loop {
            calls.push(client.send_request(request("/api/Get"), true).unwrap());
            let next = clock.timeout(Duration::from_millis(500), second.requests.recv());
            if next.await.is_ok() {
                break;
            }
        }
    };
    clock.timeout(WAIT_MAX, calling).await.unwrap();
}

#[tokio::test]
async fn each_request_is_routed_and_a_reset_reaches_the_task() {
    let mut world = World::new().await;
    let (mut task, mut client) = begin(&mut world).await;
    let mut call = call(&mut client, &mut task).await;
    for (path, status) in [("/admin", 404), ("/api/../admin", 400)] {
        let (response, _) = client.send_request(request(path), true).unwrap();
        assert_eq!(response.await.unwrap().status(), status);
    }
    let mut large = request("/admin");
    let value = "a".repeat(20 << 10).parse().unwrap();
    large.headers_mut().insert("large", value);
    let (response, _) = client.send_request(large, true).unwrap();
    assert_eq!(response.await.unwrap().status(), 431);
    call.client.0.send_reset(Reason::CANCEL);
    let reset = std::future::poll_fn(|context| call.task.0.poll_reset(context));
    assert_eq!(reset.await.unwrap(), Reason::CANCEL);
}

#[tokio::test]
async fn new_requests_go_to_a_new_task_while_a_stream_stays_with_the_old_one() {
    let mut world = World::new().await;
    let (mut old, mut client) = begin(&mut world).await;
    let mut first = call(&mut client, &mut old).await;
    let mut new = Task::start(&world).await;
    world.publish(&[new.port]);
    world.change(|_| {}).await;
    let mut second = call(&mut client, &mut new).await;
    pass(&mut first.task.0, &mut first.client.1).await;
    old.tasks.stop().await;
    assert_eq!(status(&mut first.client.1).await, "14", "unavailable");

    // A proxy that drains takes no more requests, and completes those that it has.
    world.drain();
    pass(&mut second.task.0, &mut second.client.1).await;
    assert!(client.send_request(request("/api"), true).is_err());
    second.task.0.send_data(Bytes::new(), true).unwrap();
    drop((first, second.client.0));
    while second.client.1.data().await.transpose().unwrap().is_some() {}
    world.tasks.finish().await;
}

/// The request drops the last reference to the old connection, which locks the pool.
#[tokio::test]
async fn a_request_after_the_exit_of_its_former_task_does_not_deadlock() {
    let mut world = World::new().await;
    let (mut old, mut client) = begin(&mut world).await;
    let mut first = call(&mut client, &mut old).await;
    old.tasks.stop().await;
    assert_eq!(status(&mut first.client.1).await, "14", "unavailable");
    let mut new = Task::start(&world).await;
    world.publish(&[new.port]);
    world.change(|_| {}).await;
    call(&mut client, &mut new).await;
}

#[tokio::test]
async fn http2_does_not_open_the_breaker_of_a_task_without_it() {
    let mut world = World::new().await;
    let (_unused, mut client) = begin(&mut world).await;
    let mut listener = world.env.net.listen("127.0.0.1:0").await.unwrap();
    let breaker = Breaker {
        failures: 1,
        open_ms: 60_000,
        probes: 1,
        successes: 1,
    };
    let limits = Traffic {
        breaker: Some(breaker),
        ..Traffic::default()
    };
    world.publish_with(&[port(&*listener)], limits);
    world.change(|_| {}).await;
    world.tasks.spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            stream.read_u8().await.unwrap();
            let refusal = b"HTTP/1.1 400 Bad Request\r\n\r\n";
            stream.write_all(refusal).await.unwrap();
        }
    });
    for _ in 0..3 {
        let (response, _) = client.send_request(request("/api"), true).unwrap();
        assert_eq!(response.await.unwrap().status(), 502);
    }
}

/// A task that speaks HTTP/2 and resets each request. Without a reason, it hangs.
async fn failing_task(world: &World, reset: Option<Reason>) -> u16 {
    let mut listener = world.env.net.listen("127.0.0.1:0").await.unwrap();
    let port = port(&*listener);
    world.tasks.spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let mut connection = h2::server::handshake(stream).await.unwrap();
        let mut kept = Vec::new();
        while let Some(Ok((request, mut respond))) = connection.accept().await {
            if let Some(reason) = reset {
                respond.send_reset(reason);
            }
            kept.push((request, respond));
        }
    });
    port
}

#[tokio::test]
async fn a_task_that_fails_all_requests_opens_its_breaker_but_not_with_ordinary_resets() {
    for (reset, status, last) in [
        (Some(Reason::INTERNAL_ERROR), None, Some(503)),
        (None, Some(504), Some(503)),
        (Some(Reason::REFUSED_STREAM), None, None),
        (Some(Reason::CANCEL), None, None),
        (Some(Reason::PROTOCOL_ERROR), None, None),
    ] {
        let mut world = World::new().await;
        world.routes = vec![format!("shop:{}/api=80", world.port).parse().unwrap()];
        let mut limits = Traffic::default();
        limits.breaker.get_or_insert_default().open_ms = 600_000;
        limits.timeouts.response_ms = reset.is_none().then_some(20);
        world.publish_with(&[failing_task(&world, reset).await], limits);
        world.call_as_service().await;
        let (mut client, driver) = h2::client::handshake(world.connect().await).await.unwrap();
        world.tasks.spawn(async move { drop(driver.await) });
        for expected in [status, status, status, status, status, last] {
            let (response, _) = client.send_request(request("/api"), true).unwrap();
            let got = response.await.map(|response| response.status().as_u16());
            assert_eq!(got.ok(), expected);
        }
    }
}

/// A connection whose client has sent the preface and empty settings, and answers no PING.
async fn connect_without_answers(world: &mut World) -> Stream {
    world.routes = vec![format!("shop:{}/api=80", world.port).parse().unwrap()];
    world.publish(&[]);
    let mut stream = world.connect().await;
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    stream.write_all(preface).await.unwrap();
    stream.read_u8().await.unwrap();
    stream
}

#[tokio::test]
async fn a_connection_without_requests_is_closed_but_not_one_with_a_silent_stream() {
    let mut world = World::new().await;
    let (mut task, mut client) = begin(&mut world).await;
    let _silent = call(&mut client, &mut task).await;
    let mut other = World::new().await;
    let (mut stream, mut frames) = (connect_without_answers(&mut other).await, Vec::new());
    let reading = stream.read_to_end(&mut frames);
    let closed = other.env.clock.timeout(WAIT_MAX, reading).await;
    closed.unwrap().unwrap();
    call(&mut client, &mut task).await;
}

#[tokio::test]
async fn a_client_that_ignores_goaway_does_not_keep_a_draining_proxy() {
    let mut world = World::new().await;
    let mut stream = connect_without_answers(&mut world).await;
    world.drain();
    let clock = &world.env.clock;
    let requests = async {
        for id in (1_u32..).step_by(2) {
            // One HEADERS frame with `GET http://shop/`.
            let (head, fields) = (b"\0\0\x09\x01\x05", b"\x82\x86\x84\x01\x04shop");
            let frame = [&head[..], &id.to_be_bytes(), fields].concat();
            if stream.write_all(&frame).await.is_err() {
                return id;
            }
            clock.sleep(Duration::from_millis(100)).await;
        }
        0
    };
    let last = clock.timeout(WAIT_MAX, requests).await.unwrap();
    assert!(last > 7, "the requests were invalid");
    world.tasks.finish().await;
}
