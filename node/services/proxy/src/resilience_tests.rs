//! Time-outs, retries, shedding, outliers and resets on real sockets. A task that must be too slow
//! never responds, so no test depends on the speed of the machine.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::http_tests::{ask, read, task, world};
use crate::tests::{World, port};
use api_types::traffic::{Reachable, ServiceTraffic};
use base::types::{ServiceId, TaskId};
use rt::Stream;
use service::spec::{Breaker, Outliers, Retry, Shed, Traffic};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Shorter than each default of the proxy that a test replaces with a time-out of its own.
const WAIT_MAX: Duration = Duration::from_secs(60);
const UNAVAILABLE: &str = "HTTP/1.1 503 No\r\ncontent-length: 4\r\n\r\nbusy";

impl World {
    /// From now on, the clients of the test are a container of another service.
    pub(crate) async fn call_as_service(&self) {
        let container = ([127, 0, 0, 1].into(), ServiceId(8));
        self.change(|table| table.containers.extend([container]))
            .await;
    }

    pub(crate) fn counts(&self) -> ServiceTraffic {
        self.proxy.counts().remove(0)
    }

    pub(crate) async fn until(&self, holds: impl Fn(&ServiceTraffic) -> bool) {
        let until = self.env.clock.now().plus(WAIT_MAX);
        while !holds(&self.counts()) {
            assert!(self.env.clock.now() < until, "{:?}", self.counts());
            self.env.clock.sleep(Duration::from_millis(5)).await;
        }
    }

    /// A task that sends `response` to each request, and the number of its requests.
    pub(crate) async fn task_with(&self, response: &'static str) -> (u16, Arc<AtomicU32>) {
        let mut listener = self.env.net.listen("127.0.0.1:0").await.unwrap();
        let (port, tasks) = (port(&*listener), self.tasks.clone());
        let count = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&count);
        self.tasks.spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let counted = Arc::clone(&counted);
                tasks.spawn(async move {
                    while read(&mut stream).await.is_ok() {
                        counted.fetch_add(1, Ordering::Relaxed);
                        stream.write_all(response.as_bytes()).await.ok();
                    }
                });
            }
        });
        (port, count)
    }

    async fn status(&self, client: &mut Stream, line: &str, rest: &str) -> u16 {
        let response = self.env.clock.timeout(WAIT_MAX, ask(client, line, rest));
        response.await.unwrap()[9..12].parse().unwrap()
    }

    /// What a client reads until the proxy ends its connection.
    async fn rest(&self, mut client: Stream) -> String {
        let mut text = String::new();
        let reading = client.read_to_string(&mut text);
        self.env
            .clock
            .timeout(WAIT_MAX, reading)
            .await
            .unwrap()
            .ok();
        text
    }
}

fn traffic(change: impl FnOnce(&mut Traffic)) -> Traffic {
    let mut traffic = Traffic::default();
    change(&mut traffic);
    traffic
}

/// T-29, N-F5.
#[tokio::test]
async fn an_unavailable_task_gets_three_tries_and_its_last_response_passes() {
    let world = world().await;
    let (busy, count) = world.task_with(UNAVAILABLE).await;
    world.publish(&[busy]);
    let mut client = world.connect().await;
    assert_eq!(world.status(&mut client, "GET /api", "\r\n").await, 503);
    assert_eq!(count.swap(0, Ordering::Relaxed), 1, "without settings");

    let retry = traffic(|traffic| traffic.retry = Some(Retry::default()));
    world.publish_with(&[busy], retry);
    world.change(|_| {}).await;
    let began = world.env.clock.now();
    assert!(ask(&mut client, "GET /api", "\r\n").await.ends_with("busy"));
    assert!(world.env.clock.now().since(began) >= Duration::from_millis(150));
    assert_eq!(count.swap(0, Ordering::Relaxed), 3);
    assert_eq!(world.status(&mut client, "POST /api", "\r\n").await, 503);
    assert_eq!(count.swap(0, Ordering::Relaxed), 1, "not idempotent");
    assert_eq!(world.counts().retries, 2);

    world.publish_with(&[busy, task(&world, false).await], retry);
    world.change(|_| {}).await;
    assert_eq!(world.status(&mut client, "GET /api", "\r\n").await, 200);
    assert_eq!(count.load(Ordering::Relaxed), 1, "another task is next");
}

#[tokio::test]
async fn retries_of_a_service_have_a_budget() {
    let world = world().await;
    let (busy, count) = world.task_with(UNAVAILABLE).await;
    let limits = traffic(|traffic| traffic.retry.get_or_insert_default().delay_ms = 0);
    world.publish_with(&[busy], limits);
    let mut client = world.connect().await;
    for _ in 0..51 {
        assert_eq!(world.status(&mut client, "GET /api", "\r\n").await, 503);
    }
    assert_eq!(count.load(Ordering::Relaxed), 51 + 20 + 50 / 5);
}

#[tokio::test]
async fn a_request_without_a_response_times_out_and_is_repeated_if_that_is_safe() {
    let world = world().await;
    let limits = traffic(|traffic| {
        traffic.timeouts.response_ms = Some(50);
        traffic.retry = Some(Retry::default());
    });
    world.publish_with(&[world.task_with("").await.0], limits);
    let mut client = world.connect().await;
    assert_eq!(world.status(&mut client, "GET /api", "\r\n").await, 504);
    assert_eq!((world.counts().timeouts, world.counts().retries), (3, 2));
    assert_eq!(world.status(&mut client, "POST /api", "\r\n").await, 504);
    assert_eq!((world.counts().timeouts, world.counts().retries), (4, 2));
    assert_eq!(world.status(&mut client, "PUT /api", "\r\n").await, 504);
    assert_eq!((world.counts().timeouts, world.counts().retries), (5, 2));
    let upload = format!("content-length: 70000\r\n\r\n{}", "a".repeat(70_000));
    assert_eq!(world.status(&mut client, "POST /api", &upload).await, 504);
    let (mut client, began) = (world.connect().await, world.env.clock.now());
    let stalled = "content-length: 70000\r\n\r\nhalf";
    assert_eq!(world.status(&mut client, "POST /api", stalled).await, 408);
    assert!(world.env.clock.now().since(began) >= world.proxy.limits.quiet_max);
    assert_eq!(world.counts().timeouts, 6, "the client was the silent one");
}

#[tokio::test]
async fn a_request_whose_small_body_is_missing_holds_no_place() {
    let world = world().await;
    let limits = traffic(|traffic| (traffic.connections_max, traffic.waiting_max) = (1, 0));
    world.publish_with(&[task(&world, false).await], limits);
    let mut held = Vec::new();
    for method in ["GET", "POST"] {
        let mut client = world.connect().await;
        let request = format!("{method} /api HTTP/1.1\r\nhost: shop\r\ncontent-length: 1\r\n\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        held.push(client);
    }
    let have_begun = |all: &ServiceTraffic| all.callers.iter().any(|counts| counts.calls == 2);
    world.until(have_begun).await;
    let mut client = world.connect().await;
    assert_eq!(world.status(&mut client, "GET /api", "\r\n").await, 200);
}

#[tokio::test]
async fn a_task_that_hangs_behind_a_port_has_the_errors_that_a_ramp_reads() {
    let world = World::new().await;
    let hung = world.task_with("").await.0;
    world.publish_with(
        &[hung],
        traffic(|traffic| traffic.timeouts.response_ms = Some(20)),
    );
    let mut client = world.connect().await;
    client.write_all(b"x").await.unwrap();
    assert_eq!(world.rest(client).await, "");
    let attempts = world.outcomes_of(TaskId(hung.into())).attempts;
    assert_eq!((attempts.calls, attempts.bad), (1, 1));
    assert_eq!(world.callers(), [(None, 1, 1)]);
}

/// N-F2, U-12.
#[tokio::test]
async fn timeouts_of_services_open_a_breaker_and_a_reset_makes_it_half_open() {
    let world = World::new().await;
    let limits = traffic(|traffic| {
        traffic.timeouts.response_ms = Some(20);
        traffic.breaker = Some(Breaker {
            failures: 2,
            open_ms: 600_000,
            ..Breaker::default()
        });
    });
    world.publish_with(&[world.task_with("").await.0], limits);
    let call_twice = async || {
        for _ in 0..2 {
            let mut client = world.connect().await;
            client.write_all(b"x").await.unwrap();
            assert_eq!(world.rest(client).await, "");
        }
        world.counts().tasks[0].reachable
    };
    let after_strangers = call_twice().await;
    assert_eq!(after_strangers, Reachable::Yes);
    world.call_as_service().await;
    assert_eq!(call_twice().await, Reachable::No);
    assert_eq!(world.callers(), [(None, 2, 2), (Some(8), 2, 2)]);
    let web = ServiceId(1);
    world
        .change(|table| table.services.get_mut(&web).unwrap().resets += 1)
        .await;
    let state = world.counts().tasks[0].reachable;
    assert_eq!(state, Reachable::Probing);
}

#[tokio::test]
async fn idle_connections_bodies_and_websockets_are_closed() {
    let limits = traffic(|traffic| traffic.timeouts.idle_ms = Some(200));
    let plain = World::new().await;
    plain.publish_with(&[plain.task().await], limits);
    assert_eq!(plain.rest(plain.connect().await).await, "");

    for response in [
        "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf",
        "HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\nhalf",
    ] {
        let world = world().await;
        world.publish_with(&[world.task_with(response).await.0], limits);
        let mut client = world.connect().await;
        let request =
            "GET /api HTTP/1.1\r\nhost: shop\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
        client.write_all(request.as_bytes()).await.unwrap();
        // It ends at all, and not because of a refusal.
        assert!(!world.rest(client).await.contains("HTTP/1.1 5"));
    }
}

#[tokio::test]
async fn a_service_replaces_the_times_for_connecting_and_waiting() {
    let timeouts = service::spec::Timeouts {
        queue_ms: Some(500),
        connect_ms: Some(7),
        no_task_ms: Some(8),
        ..Default::default()
    };
    let world = World::new().await;
    assert_eq!(world.proxy.limits.queue_max(&timeouts).as_millis(), 500);
    let limits = world.proxy.clone().with_timeouts(&timeouts).limits;
    let times = [limits.connect_max, limits.wait_max, limits.idle_max];
    assert_eq!(times.map(|time| time.as_millis()), [7, 8, 3_600_000]);
}

/// N-F4, N-F14, N-F15, N-S4.
#[tokio::test]
async fn routes_are_shed_by_their_class_and_no_header_changes_it() {
    let mut world = World::new().await;
    let routes = ["/ads=80:low", "=80", "/pay=80:critical"];
    let routes = routes.map(|route| format!("shop:{}{route}", world.port).parse().unwrap());
    world.routes = routes.into();
    let (hung, count) = world.task_with("").await;
    let limits = traffic(|traffic| {
        (traffic.connections_max, traffic.waiting_max) = (9, 1);
        // Longer than the default of the test.
        traffic.timeouts.queue_ms = Some(1_500);
        traffic.shed = Some(Shed {
            threshold_percent: 60,
        });
    });
    world.publish_with(&[hung], limits);
    let mut held = Vec::new();
    for (path, total, shed) in [("/ads", 6, 1), ("/", 8, 2), ("/pay", 9, 2)] {
        while held.len() < total {
            let mut client = world.connect().await;
            let request = format!("GET {path} HTTP/1.1\r\nhost: shop\r\n\r\n");
            client.write_all(request.as_bytes()).await.unwrap();
            held.push(client);
        }
        let are_inside = |_: &ServiceTraffic| count.load(Ordering::Relaxed) == total as u32;
        world.until(are_inside).await;
        let (mut client, line) = (world.connect().await, format!("GET {path}"));
        let (claim, began) = (
            "priority: u=0\r\nclass: critical\r\n\r\n",
            world.env.clock.now(),
        );
        assert_eq!(world.status(&mut client, &line, claim).await, 429, "{path}");
        assert_eq!(world.counts().shed, shed, "{path}");
        let waited = world.env.clock.now().since(began);
        assert!(path != "/pay" || waited >= Duration::from_millis(1_500));
    }
    assert_eq!(world.counts().refused, 3);
}

#[tokio::test]
async fn one_kept_alive_client_leaves_a_task_that_fails_but_the_last_task_stays() {
    let world = world().await;
    let broken = "HTTP/1.1 500 No\r\ncontent-length: 0\r\n\r\n";
    let (bad, good) = (world.task_with(broken).await.0, task(&world, false).await);
    let limits = traffic(|traffic| {
        traffic.breaker = Some(Breaker::default());
        traffic.outliers = Some(Outliers {
            ejection_ms: 300_000,
            ..Outliers::default()
        });
    });
    world.publish_with(&[bad, good], limits);
    let mut client = world.connect().await;
    // Each round lasts long enough for an ejection.
    let mut round = async |line| {
        for pause_ms in [0, 0, 0, 0, 1_000] {
            world.env.clock.sleep(Duration::from_millis(pause_ms)).await;
            assert_eq!(world.status(&mut client, line, "\r\n").await, 500);
        }
        world.status(&mut client, "GET /api", "\r\n").await
    };
    assert_eq!(round("GET /api").await, 200);
    assert_eq!(round("GET /api/broken").await, 200);
    let counts = world.counts();
    let ejected = counts
        .tasks
        .iter()
        .filter(|task| task.reachable == Reachable::Ejected);
    assert!(ejected.map(|task| task.task).eq([TaskId(bad.into())]));
    assert_eq!(counts.ejections, 1);
}
