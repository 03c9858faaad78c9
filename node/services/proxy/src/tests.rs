//! The proxy on real sockets.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::{Backend, Limits, Named, Proxy, Service, Table};
use api_types::slo::{CallOutcomes, TaskOutcomes};
use base::types::{ServiceId, TaskId};
use rt::net::Listener;
use rt::{Env, Stream, TaskGroup, real};
use service::spec::{Breaker, Route, Traffic};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

/// A proxy with one published port.
pub(crate) struct World {
    pub(crate) env: Env,
    pub(crate) tasks: TaskGroup,
    tables: watch::Sender<Arc<Table>>,
    pub(crate) proxy: Proxy,
    pub(crate) port: u16,
    /// With routes, the port serves them and is not published.
    pub(crate) routes: Vec<Route>,
}

fn free_port() -> u16 {
    test_ports::address().port()
}

pub(crate) fn port(listener: &dyn Listener) -> u16 {
    let address = listener.local_address();
    address.rsplit_once(':').unwrap().1.parse().unwrap()
}

impl World {
    pub(crate) async fn new() -> Self {
        World::with_loopback(true).await
    }

    async fn with_loopback(allows_loopback: bool) -> Self {
        World::with_env(real::env("test").unwrap(), allows_loopback).await
    }

    pub(crate) async fn with_env(env: Env, allows_loopback: bool) -> Self {
        let (tasks, port) = (env.tasks(), free_port());
        let (tables, received) = watch::channel(Arc::default());
        let limits = Limits {
            quiet_max: Duration::from_secs(2),
            wait_max: Duration::from_millis(1_000),
            lost_max: Duration::from_secs(2),
            allows_loopback,
            ..Limits::default()
        };
        let proxy = Proxy::new(&env, &tasks, "127.0.0.1".to_owned(), limits);
        tasks.spawn(proxy.clone().run(received));
        World {
            env,
            tasks,
            tables,
            proxy,
            port,
            routes: Vec::new(),
        }
    }

    /// Changes the table that was published last.
    pub(crate) async fn change(&self, change: impl FnOnce(&mut Table)) {
        self.tables
            .send_modify(|table| change(Arc::make_mut(table)));
        let (wanted, mut tables) = (Arc::clone(&self.tables.borrow()), self.proxy.tables());
        tables.wait_for(|table| *table == wanted).await.unwrap();
    }

    pub(crate) fn drain(&mut self) {
        self.tables = watch::Sender::default();
    }

    /// The id of each caller, with its calls and errors.
    pub(crate) fn callers(&self) -> Vec<(Option<u64>, u64, u64)> {
        let callers = self.proxy.counts().remove(0).callers.into_iter();
        callers
            .map(|counts| (counts.caller.map(|id| id.0), counts.calls, counts.errors))
            .collect()
    }

    pub(crate) fn outcomes(&self) -> CallOutcomes {
        self.proxy.counts().remove(0).outcomes
    }

    pub(crate) fn outcomes_of(&self, task: TaskId) -> TaskOutcomes {
        let mut tasks = self.outcomes().tasks.into_iter();
        tasks.find(|counts| counts.task == task).unwrap()
    }

    /// Changes the service that was published last.
    pub(crate) async fn change_service(&self, change: impl FnOnce(&mut Service)) {
        self.change(|table| change(table.services.values_mut().next().unwrap()))
            .await;
    }

    /// Publishes tasks that listen on these ports, the first one as the only local one.
    pub(crate) fn publish(&self, ports: &[u16]) {
        self.publish_with(ports, Traffic::default());
    }

    pub(crate) fn publish_with(&self, ports: &[u16], limits: Traffic) {
        let backend = |(at, port): (usize, &u16)| {
            let backend = Backend {
                host: "127.0.0.1".to_owned(),
                slot: at as u64 + 1,
                is_local: at == 0,
                version: 1,
                ports: BTreeMap::from([(80, *port)]),
                ..Backend::default()
            };
            (TaskId(u64::from(*port)), backend)
        };
        let service = Service {
            name: "web".to_owned(),
            limits,
            version: 1,
            ports: Vec::from_iter(self.routes.is_empty().then_some((self.port, 80))),
            routes: self.routes.clone(),
            tasks: ports.iter().enumerate().map(backend).collect(),
            ..Service::default()
        };
        let services = BTreeMap::from([(ServiceId(1), service)]);
        self.tables.send_replace(Arc::new(Table {
            services,
            ..Table::default()
        }));
    }

    /// A task that answers with its own port and what it has received, once the client has sent
    /// all.
    pub(crate) async fn task(&self) -> u16 {
        let mut listener = self.env.net.listen("127.0.0.1:0").await.unwrap();
        let (port, tasks) = (port(&*listener), self.tasks.clone());
        self.tasks.spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tasks.spawn(async move {
                    let mut text = String::new();
                    stream.read_to_string(&mut text).await.unwrap();
                    let answer = format!("{port} {text}");
                    stream.write_all(answer.as_bytes()).await.unwrap();
                });
            }
        });
        port
    }

    pub(crate) async fn connect(&self) -> Stream {
        self.connect_to(self.port).await
    }

    async fn connect_to(&self, port: u16) -> Stream {
        let address = format!("127.0.0.1:{port}");
        loop {
            match self.env.net.connect(&address).await {
                Ok(stream) => return stream,
                Err(_) => self.env.clock.sleep(Duration::from_millis(5)).await,
            }
        }
    }
}

fn web(port: u16) -> Named {
    Named {
        name: "web".to_owned(),
        stack: None,
        port,
    }
}

/// Sends `text`, ends the requests, and reads the whole response.
async fn ask(mut stream: Stream, text: &str) -> String {
    stream.write_all(text.as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test]
async fn a_client_that_has_stopped_sending_still_gets_its_response() {
    let world = World::new().await;
    let web = world.task().await;
    world.publish(&[web]);
    let long = "a".repeat(200_000);
    assert_eq!(
        ask(world.connect().await, &long).await,
        format!("{web} {long}")
    );
}

#[tokio::test]
async fn a_task_that_cannot_be_reached_costs_no_request() {
    let world = World::new().await;
    let (dead, web) = (free_port(), world.task().await);
    world.publish(&[dead, web]);
    for _ in 0..10 {
        assert_eq!(ask(world.connect().await, "x").await, format!("{web} x"));
    }
    assert_eq!(world.callers(), [(None, 10, 0)]);
}

/// N-F14.
#[tokio::test]
async fn only_the_admitted_share_of_connections_reaches_a_task() {
    let world = World::new().await;
    let web = world.task().await;
    world.publish(&[web]);
    let admit_half = |web: &mut Service| web.policy.admitted_percent = Some(50);
    world.change_service(admit_half).await;
    for _ in 0..3 {
        let (mut refused, mut nothing) = (world.connect().await, Vec::new());
        assert_eq!(refused.read_to_end(&mut nothing).await.unwrap(), 0);
        assert_eq!(ask(world.connect().await, "x").await, format!("{web} x"));
    }
    let outcomes = world.outcomes();
    assert_eq!((outcomes.switched_off, outcomes.latency.count()), (3, 3));
    let attempts = world.outcomes_of(TaskId(web.into())).attempts;
    assert_eq!(
        (attempts.calls, attempts.bad),
        (3, 0),
        "no fault of the task"
    );
    assert_eq!(world.callers(), [(None, 6, 3)]);
}

#[tokio::test]
async fn a_connection_waits_for_the_next_task() {
    let world = World::new().await;
    world.publish(&[]);
    let waits = world.connect().await;
    let web = world.task().await;
    world.publish(&[web]);
    assert_eq!(ask(waits, "x").await, format!("{web} x"));
    world.publish(&[]);
    let (mut closed, mut nothing) = (world.connect().await, Vec::new());
    closed.read_to_end(&mut nothing).await.unwrap();
    assert!(nothing.is_empty());
    assert_eq!(world.proxy.counts()[0].unserved, 1);
}

#[tokio::test]
async fn a_waiting_connection_does_not_reach_the_address_of_a_removed_service() {
    let (world, reused) = (World::new().await, free_port());
    world.publish(&[reused]);
    let mut waits = world.connect().await;
    world.env.clock.sleep(Duration::from_millis(50)).await;
    world.change(|table| table.services.clear()).await;
    world.env.clock.sleep(Duration::from_millis(50)).await;
    let address = format!("127.0.0.1:{reused}");
    let mut other = world.env.net.listen(&address).await.unwrap();
    tokio::select! {
        biased; // A wrong connection must not be missed.
        _ = other.accept() => panic!("another program got the connection"),
        read = waits.read_u8() => assert!(read.is_err()),
    }
}

#[tokio::test]
async fn a_connection_survives_when_its_task_is_taken_out() {
    let world = World::new().await;
    let (old, new) = (world.task().await, world.task().await);
    world.publish(&[old]);
    let mut kept = world.connect().await;
    kept.write_all(b"x").await.unwrap();
    // The proxy has connected to the old task when another connection has its response.
    assert_eq!(ask(world.connect().await, "").await, format!("{old} "));
    world.publish(&[new]);
    world.env.clock.sleep(Duration::from_millis(50)).await;
    assert_eq!(ask(world.connect().await, "y").await, format!("{new} y"));
    assert_eq!(ask(kept, "z").await, format!("{old} xz"));
}

#[tokio::test]
async fn one_address_gets_its_share_of_a_service_and_of_the_worker() {
    // The worker has 256 connections.
    for (per_address_max, share) in [(3, 3), (0, 128)] {
        let world = World::new().await;
        let web = world.task().await;
        let limits = Traffic {
            per_address_max,
            ..Traffic::default()
        };
        world.publish_with(&[web], limits);
        let mut held = Vec::new();
        for _ in 0..share {
            held.push(world.connect().await);
        }
        while world.proxy.counts()[0].tasks[0].connections < share {
            world.env.clock.sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(world.connect().await.read(&mut [0]).await.unwrap(), 0);
        assert_eq!(ask(held.remove(0), "1").await, format!("{web} 1"));
    }
}

#[tokio::test]
async fn connections_above_the_limit_wait_or_are_refused() {
    let world = World::new().await;
    let web = world.task().await;
    let limits = Traffic {
        connections_max: 1,
        waiting_max: 1,
        ..Traffic::default()
    };
    world.publish_with(&[web], limits);
    let mut first = world.connect().await;
    first.write_all(b"1").await.unwrap();
    let counts = || world.proxy.counts().remove(0);
    while counts().tasks[0].connections == 0 {
        world.env.clock.sleep(Duration::from_millis(5)).await;
    }
    let second = world.connect().await;
    while counts().waiting == 0 {
        world.env.clock.sleep(Duration::from_millis(5)).await;
    }
    let mut refused = world.connect().await;
    let mut nothing = Vec::new();
    refused.read_to_end(&mut nothing).await.unwrap();
    assert!(nothing.is_empty());
    assert_eq!(ask(first, "").await, format!("{web} 1"));
    assert_eq!(ask(second, "2").await, format!("{web} 2"));
    assert_eq!((counts().refused, counts().waiting), (1, 0));
    assert_eq!(world.callers(), [(None, 3, 1)]);
}

#[tokio::test]
async fn a_breaker_closes_connections_at_once() {
    let world = World::new().await;
    let dead = free_port();
    let breaker = Breaker {
        failures: 2,
        ..Breaker::default()
    };
    let limits = Traffic {
        breaker: Some(breaker),
        ..Traffic::default()
    };
    world.publish_with(&[dead], limits);
    let mut answer = Vec::new();
    // The first connection opens the breaker, the second one does not wait.
    for _ in 0..2 {
        let mut stream = world.connect().await;
        stream.read_to_end(&mut answer).await.unwrap();
    }
    let counts = world.proxy.counts().remove(0);
    assert_eq!((counts.unserved, counts.tasks[0].errors), (2, 2));
    assert_eq!(world.callers(), [(None, 2, 2)]);
}

#[tokio::test]
async fn one_caller_cannot_take_all_places_and_a_lost_task_frees_them() {
    let world = World::new().await;
    world.publish(&[world.task().await]);
    drop(world.connect().await);
    let call = |caller: u8| -> Stream {
        let (near, far) = tokio::io::duplex(64);
        world
            .proxy
            .adopt(web(80), [10, 0, 0, caller].into(), Box::new(far));
        Box::new(near)
    };
    let mut greedy: Vec<Stream> = (0..300).map(|_| call(1)).collect();
    assert!(ask(call(2), "other").await.ends_with("other"));
    assert!(
        ask(world.connect().await, "public")
            .await
            .ends_with("public")
    );
    world.publish(&[]);
    let closed = world
        .env
        .clock
        .timeout(Duration::from_secs(60), greedy[0].read_u8());
    assert!(closed.await.unwrap().is_err());
}

#[tokio::test]
async fn calls_are_counted_by_the_service_of_their_caller() {
    let world = World::new().await;
    world.publish(&[world.task().await]);
    let upstream = free_port();
    world
        .change(|table| {
            table.upstreams.insert(upstream, (ServiceId(7), web(80)));
            table.containers.insert([10, 0, 0, 8].into(), ServiceId(8));
        })
        .await;
    ask(world.connect().await, "").await;
    ask(world.connect_to(upstream).await, "").await;
    // A container, also with a port that the service does not have, and an unknown address.
    for (host, port) in [(8, 80), (8, 80), (8, 81), (9, 80)] {
        let (near, far) = tokio::io::duplex(64);
        world
            .proxy
            .adopt(web(port), [10, 0, 0, host].into(), Box::new(far));
        ask(Box::new(near), "").await;
    }
    assert_eq!(
        world.callers(),
        [(None, 2, 0), (Some(7), 1, 0), (Some(8), 3, 1)]
    );
}

#[tokio::test]
async fn a_connection_without_a_response_is_an_error_of_its_caller() {
    let world = World::new().await;
    let mut task = world.env.net.listen("127.0.0.1:0").await.unwrap();
    world.publish(&[port(&*task)]);
    let mut client = world.connect().await;
    client.write_all(b"x").await.unwrap();
    let (mut server, _) = task.accept().await.unwrap();
    server.read_u8().await.unwrap();
    drop(server);
    assert!(client.read_u8().await.is_err());
    assert_eq!(world.callers(), [(None, 1, 1)]);
}

#[tokio::test]
async fn another_worker_cannot_lead_clients_to_the_loopback_of_this_one() {
    let world = World::with_loopback(false).await;
    let port = world.task().await;
    world.publish(&[port]);
    assert_eq!(
        ask(world.connect().await, "own").await,
        format!("{port} own")
    );
    for host in ["127.0.0.1", "localhost"] {
        let make_remote = |table: &mut Table| {
            let services = table.services.values_mut();
            for backend in services.flat_map(|service| service.tasks.values_mut()) {
                (backend.host, backend.is_local) = (host.to_owned(), false);
            }
        };
        world.change(make_remote).await;
        assert_eq!(ask(world.connect().await, "").await, "", "{host}");
    }
}

#[tokio::test]
async fn an_alias_follows_its_routing_check_and_ends_old_connections() {
    let world = World::new().await;
    let servers = [world.task().await, world.task().await];
    world.publish(&servers);
    let primary = watch::Sender::new(servers[1]);
    for server in servers {
        let mut listener = world.env.net.listen("127.0.0.1:0").await.unwrap();
        let (check_port, primary) = (port(&*listener), primary.subscribe());
        world.tasks.spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap());
                }
                let status = if *primary.borrow() == server {
                    200
                } else {
                    503
                };
                let response = format!("HTTP/1.0 {status} x\r\n\r\n");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        world
            .change_service(|service| {
                let backend = service.tasks.get_mut(&TaskId(server.into())).unwrap();
                backend.ports.insert(8008, check_port);
                let check = service::names::RoutingCheck {
                    port: 8008,
                    path: "/".to_owned(),
                };
                service.aliases.insert("primary".to_owned());
                service
                    .policy
                    .alias_checks
                    .insert("primary".to_owned(), check);
                service.limits.timeouts.no_task_ms = Some(60_000);
            })
            .await;
    }
    let name = world.proxy.table().services[&ServiceId(1)].full_name("Primary");
    let connect = || -> Stream {
        let (client, server) = tokio::io::duplex(64);
        let named = Named {
            name: name.clone(),
            ..web(80)
        };
        world
            .proxy
            .adopt(named, [10_u8, 0, 0, 1].into(), Box::new(server));
        Box::new(client)
    };
    let mut pooled = connect();
    assert_eq!(ask(connect(), "x").await, format!("{} x", servers[1]));
    primary.send_replace(servers[0]);
    assert!(pooled.read_u8().await.is_err());
    assert_eq!(ask(connect(), "x").await, format!("{} x", servers[0]));
}

#[tokio::test]
async fn an_abort_reaches_the_other_end_as_a_reset() {
    for client_aborts in [true, false] {
        let world = World::new().await;
        let mut listener = world.env.net.listen("127.0.0.1:0").await.unwrap();
        world.publish(&[port(&*listener)]);
        let client = world.connect().await;
        let (server, _) = listener.accept().await.unwrap();
        let (mut aborting, mut other) = if client_aborts {
            (client, server)
        } else {
            (server, client)
        };
        aborting.write_u8(1).await.unwrap();
        other.read_u8().await.unwrap();
        rt::net::reset(aborting);
        let error = other.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
}
