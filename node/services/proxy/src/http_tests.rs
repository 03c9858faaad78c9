//! HTTP routes on real sockets. Both sides write their messages by hand.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::tests::{World, port};
use api_types::slo::TaskOutcomes;
use base::types::ServiceId;
use rt::Stream;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub(crate) async fn world() -> World {
    let mut world = World::new().await;
    world.routes = vec![format!("shop:{}/api=80", world.port).parse().unwrap()];
    world
}

/// Reads the head and the body of a message.
pub(crate) async fn read(stream: &mut Stream) -> io::Result<String> {
    let mut text = String::new();
    while !text.ends_with("\r\n\r\n") {
        text.push(stream.read_u8().await?.into());
    }
    let length = text
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    for _ in 0..length.map_or(0, |length| length.parse().unwrap()) {
        text.push(stream.read_u8().await?.into());
    }
    Ok(text)
}

/// A task that responds with its port and the request. One that `crashes` only reads the request.
pub(crate) async fn task(world: &World, crashes: bool) -> u16 {
    let mut listener = world.env.net.listen("127.0.0.1:0").await.unwrap();
    let (port, tasks) = (port(&*listener), world.tasks.clone());
    world.tasks.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tasks.spawn(async move { drop(respond(stream, port, crashes).await) });
        }
    });
    port
}

async fn respond(mut stream: Stream, port: u16, crashes: bool) -> io::Result<u64> {
    loop {
        let body = format!("task {port} {}", read(&mut stream).await?);
        if crashes {
            return Ok(0);
        }
        if body.contains("upgrade: ") {
            let head = "HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\nhello ";
            stream.write_all(head.as_bytes()).await?;
            let (mut from, mut to) = tokio::io::split(stream);
            return tokio::io::copy(&mut from, &mut to).await;
        }
        let status = if body.contains("/broken ") { 500 } else { 200 };
        let response = format!(
            "HTTP/1.1 {status} OK\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(response.as_bytes()).await?;
    }
}

/// `rest` follows the header `host`.
pub(crate) async fn ask(client: &mut Stream, line: &str, rest: &str) -> String {
    let request = format!("{line} HTTP/1.1\r\nhost: Shop:1\r\n{rest}");
    client.write_all(request.as_bytes()).await.unwrap();
    read(client).await.unwrap()
}

#[tokio::test]
async fn only_idempotent_requests_are_sent_again() {
    for (line, status, end) in [
        ("PUT /api", "200", "data"),
        ("POST /api", "502", "response\n"),
    ] {
        let world = world().await;
        world.publish(&[task(&world, true).await, task(&world, false).await]);
        let answer = ask(
            &mut world.connect().await,
            line,
            "content-length: 4\r\n\r\ndata",
        )
        .await;
        assert!(
            &answer[9..12] == status && answer.ends_with(end),
            "{answer}"
        );
        assert_eq!(world.callers(), [(None, 1, u64::from(status != "200"))]);
    }
}

/// T-30.
#[tokio::test]
async fn the_share_of_a_version_holds_for_the_requests_of_one_connection() {
    let world = world().await;
    let (old, new) = (task(&world, false).await, task(&world, false).await);
    let id = base::types::TaskId(new.into());
    world.publish(&[old, new]);
    let mut client = world.connect().await;
    for percent in [25, 100, 0] {
        let divide = |web: &mut crate::Service| {
            (web.version, web.limits.current_percent) = (2, Some(percent));
            web.tasks.get_mut(&id).unwrap().version = 2;
        };
        world.change_service(divide).await;
        let mut got = 0;
        for _ in 0..8 {
            let answer = ask(&mut client, "GET /api/broken", "\r\n").await;
            got += u32::from(answer.contains(&format!("task {new} ")));
        }
        assert_eq!(got, 8 * percent / 100);
    }
    let tasks = world.proxy.counts().remove(0).tasks;
    let connections = Vec::from_iter(tasks.iter().map(|task| task.connections));
    assert_eq!(connections, [1, 1], "each version keeps its connection");
    let TaskOutcomes {
        attempts, latency, ..
    } = world.outcomes_of(id);
    assert_eq!(
        (attempts.calls, attempts.bad, latency.count()),
        (10, 10, 10)
    );
}

/// N-F13.
#[tokio::test]
async fn only_the_route_of_a_feature_that_is_off_is_refused() {
    let mut world = world().await;
    let mut search = world.routes[0].clone();
    (search.path, search.feature) = ("/search".to_owned(), "search".parse().ok());
    world.routes.push(search.clone());
    world.publish(&[task(&world, false).await]);
    let mut client = world.connect().await;
    assert_eq!(&ask(&mut client, "GET /search", "\r\n").await[9..12], "200");
    let switch_off = |web: &mut crate::Service| web.policy.features_off.extend(search.feature);
    world.change_service(switch_off).await;
    let answer = ask(&mut client, "GET /search", "\r\n").await;
    assert!(
        &answer[9..12] == "503" && answer.ends_with("switched off\n"),
        "{answer}"
    );
    assert_eq!(&ask(&mut client, "GET /api", "\r\n").await[9..12], "200");
}

#[tokio::test]
async fn a_connection_of_a_client_outlives_its_task() {
    let world = world().await;
    let tasks = [task(&world, false).await, task(&world, false).await];
    world.publish(&[]);
    let mut client = world.connect().await;
    for task in tasks {
        world.publish(&[task]);
        for _ in 0..2 {
            let answer = ask(&mut client, "POST /api/x?y", "\r\n").await;
            assert!(
                answer.contains(&format!("task {task} POST /api/x?y ")),
                "{answer}"
            );
        }
    }
    world.publish(&[]);
    assert_eq!(&ask(&mut client, "GET /api", "\r\n").await[9..12], "503");
}

#[tokio::test]
async fn a_request_cannot_leave_its_route_or_forge_its_origin() {
    let world = world().await;
    world.publish(&[task(&world, false).await]);
    let mut client = world.connect().await;
    for (line, rest, status) in [
        ("GET /admin", "\r\n", "404"),
        ("GET http://other/api", "\r\n", "404"),
        ("GET /api/../admin", "\r\n", "400"),
        ("GET /api/%2E.%2fadmin", "\r\n", "400"),
        ("GET /api/..;/admin", "\r\n", "400"),
        ("GET /api", "host: other\r\n\r\n", "400"),
        (
            "GET /api",
            "connection: upgrade\r\nupgrade: h2c\r\n\r\n",
            "200",
        ),
    ] {
        assert_eq!(
            &ask(&mut client, line, rest).await[9..12],
            status,
            "{line} {rest}"
        );
    }
    let forged = "x_forwarded.for: bad\r\nforwarded: bad\r\nconnection: x-forwarded-for\r\n\r\n";
    let answer = ask(&mut client, "GET /api", forged).await;
    assert!(
        answer.contains("x-forwarded-for: 127.0.0.1\r\n") && !answer.contains("bad"),
        "{answer}"
    );
}

#[tokio::test]
async fn a_websocket_passes_in_both_directions() {
    let world = world().await;
    world.publish(&[task(&world, false).await]);
    let mut client = world.connect().await;
    let upgrade = "connection: keep-alive, Upgrade\r\nupgrade: websocket\r\n\r\n";
    assert_eq!(&ask(&mut client, "GET /api", upgrade).await[9..12], "101");
    client.write_all(b"echo").await.unwrap();
    client.shutdown().await.unwrap();
    let mut rest = String::new();
    client.read_to_string(&mut rest).await.unwrap();
    assert_eq!(rest, "hello echo");
}

#[tokio::test]
async fn each_request_of_a_container_is_a_call_of_its_service() {
    let world = world().await;
    world.publish(&[task(&world, false).await]);
    let container = ([127, 0, 0, 1].into(), ServiceId(8));
    world
        .change(|table| table.containers.extend([container]))
        .await;
    let mut client = world.connect().await;
    for line in ["GET /api", "GET /api/broken", "GET /no-route", "GET /api"] {
        ask(&mut client, line, "\r\n").await;
    }
    assert_eq!(world.callers(), [(Some(8), 3, 1)]);
}

/// Sends a request from a new client, which leaves when it has the response.
async fn ask_once(world: &World, line: &str, headers: &str) {
    let mut client = world.connect().await;
    let rest = format!("{headers}connection: close\r\n\r\n");
    assert_eq!(&ask(&mut client, line, &rest).await[9..12], "200");
    client.read_to_end(&mut Vec::new()).await.unwrap();
}

#[tokio::test]
async fn a_connection_that_has_carried_a_session_is_not_shared() {
    for header in ["cookie: a=b\r\n", "authorization: Bearer a\r\n"] {
        let world = world().await;
        world.publish(&[task(&world, false).await]);
        ask_once(&world, "GET /api", header).await;
        ask_once(&world, "GET /api", "").await;
        assert_eq!(world.proxy.counts()[0].tasks[0].connections, 2);
    }
}
