//! The proxy behind a load balancer.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::balancer::{Origin, is_trusted, resolve};
use crate::http_tests::{ask, read, task, world};
use crate::{Stage, Table};
use api_types::balancer::Balancer;
use base::types::WorkerId;
use http::{HeaderMap, HeaderValue};
use tokio::io::AsyncWriteExt;

fn trusting(range: &str, forwarded: bool) -> Table {
    let balancer = Balancer {
        trusted_proxies: vec![range.to_owned()],
        forwarded,
        ..Balancer::default()
    };
    Table {
        balancer: Some(balancer),
        peers: [(WorkerId(1), "10.0.0.9".to_owned())].into(),
        floating_ips: [std::net::IpAddr::from([10, 0, 0, 100])].into(),
        ..Table::default()
    }
}

#[test]
fn the_client_is_the_last_untrusted_address() {
    let client = |peer: &str, name: &'static str, value: &[u8]| {
        let mut headers = HeaderMap::new();
        headers.append("forwarded", HeaderValue::from_static("for=6.6.6.6"));
        headers.append("x-forwarded-for", HeaderValue::from_static("6.6.6.6"));
        headers.append(name, HeaderValue::from_bytes(value).unwrap());
        let origin = Origin {
            peer: format!("{peer}:0"),
            is_tls: false,
        };
        let origin = resolve(
            &trusting("10.0.0.0/8", name == "forwarded"),
            origin,
            &headers,
        );
        format!("{} {}", origin.peer, origin.is_tls)
    };
    let listed = |value: &[u8]| client("10.0.0.1", "x-forwarded-for", value);
    assert_eq!(listed(b"\xff, 1.2.3.4:5, 10.0.0.2"), "1.2.3.4:0 false");
    assert_eq!(listed(b"unknown"), "10.0.0.1:0 false");
    let standard = br#"for=", For="[2001:db8::1]:7";proto=https"#;
    assert_eq!(
        client("10.0.0.1", "forwarded", standard),
        "[2001:db8::1]:0 true"
    );
    assert_eq!(client("9.9.9.9", "forwarded", standard), "9.9.9.9:0 false");
}

#[test]
fn a_machine_of_the_cluster_is_trusted_only_by_its_own_address() {
    assert!(!is_trusted(&trusting("10.0.0.0/8", false), "10.0.0.9:1"));
    assert!(!is_trusted(&trusting("10.0.0.0/8", false), "10.0.0.100:1"));
    assert!(is_trusted(&trusting("10.0.0.9", false), "10.0.0.9:1"));
}

#[tokio::test]
async fn only_listed_senders_have_a_proxy_header_and_they_must() {
    const V1: &[u8] = b"PROXY TCP4 1.2.3.4 5.6.7.8 9 80\r\n";
    const V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0f\x01\x02\x03\x04abcdefgh\x04\0\0";
    let world = world().await;
    world.publish(&[task(&world, false).await]);
    let health_port = test_ports::address().port();
    for (sender, header, expected) in [
        ("127.0.0.0/8", V1, "x-forwarded-for: 1.2.3.4\r"),
        ("127.0.0.0/8", V2, "x-forwarded-for: 1.2.3.4\r"),
        ("127.0.0.0/8", &b""[..], "no response"),
        ("10.0.0.1", V1, "400 Bad Request"),
    ] {
        let balancer = Balancer {
            health_port,
            proxy_protocol_from: vec![sender.to_owned()],
            ..Balancer::default()
        };
        world.change(|table| table.balancer = Some(balancer)).await;
        let mut client = world.connect().await;
        let request = b"GET /api HTTP/1.1\r\nhost: shop\r\nx-forwarded-for: 6.6.6.6\r\n\r\n";
        client
            .write_all(&[header, &request[..]].concat())
            .await
            .unwrap();
        let response = read(&mut client).await;
        let response = response.as_deref().unwrap_or("no response");
        assert!(response.contains(expected), "{response}");
    }
}

#[tokio::test]
async fn a_leaving_proxy_ends_connections_between_requests() {
    let world = world().await;
    world.publish(&[task(&world, false).await]);
    let (mut busy, mut idle) = (world.connect().await, world.connect().await);
    ask(&mut idle, "GET /api", "\r\n").await;
    world.change(|table| table.stage = Stage::Leaving).await;
    let response = ask(&mut busy, "GET /api", "\r\n").await;
    assert!(response.contains("connection: close"), "{response}");
    world.change(|table| table.stage = Stage::Closing).await;
    let ended = world
        .env
        .clock
        .timeout(crate::http_routes::READ_MAX / 2, read(&mut idle));
    assert!(ended.await.unwrap().is_err());
}
