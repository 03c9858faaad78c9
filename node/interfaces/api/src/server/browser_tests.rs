//! Requests that a browser sends for a web page of another site: they can neither change nor read
//! anything.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::server::contract_tests::sample;
use crate::test_server::TestServer;
use api_types::operations::ROUTES;
use serde_json::Value;

/// Requests as browsers send them for a page of another site, each header ended by CRLF.
const PAGES: [&str; 5] = [
    // A script with `fetch(..., {mode: "no-cors"})`, a form, or an image.
    "host: 127.0.0.1:8001\r\norigin: http://evil.example\r\n",
    "host: 127.0.0.1:8001\r\norigin: null\r\n",
    "host: 127.0.0.1:8001\r\nsec-fetch-site: cross-site\r\nsec-fetch-mode: no-cors\r\n",
    // After DNS rebinding.
    "host: evil.example:8001\r\n",
    "host: evil.example:8001\r\norigin: http://evil.example:8001\r\nsec-fetch-site: same-origin\r\n",
];

async fn ask(world: &TestServer, method: &str, target: &str, headers: &str, body: &str) -> String {
    let length = body.len();
    let head = format!("{method} {target} HTTP/1.1\r\nconnection: close\r\n{headers}");
    let request = format!("{head}content-length: {length}\r\n\r\n{body}");
    world.raw(request.as_bytes()).await
}

#[tokio::test]
async fn every_route_refuses_pages_of_other_sites() {
    let world = TestServer::new().await;
    let before = world.replica.lock().unwrap().index;
    for route in ROUTES {
        let (target, body) = sample(route.id);
        for page in PAGES {
            for kind in ["text/plain", "application/json"] {
                let headers = format!("{page}content-type: {kind}\r\n");
                let method = route.method.as_str();
                let answer = ask(&world, method, &target, &headers, &body).await;
                assert!(answer.starts_with("HTTP/1.1 403"), "{target}: {answer}");
                let allowed = answer.to_lowercase().contains("access-control");
                assert!(!allowed, "{target}: {answer}");
            }
        }
    }
    let preflight = ask(&world, "OPTIONS", "/v1/services", PAGES[0], "").await;
    assert!(preflight.starts_with("HTTP/1.1 403"), "{preflight}");
    let after = world.replica.lock().unwrap().index;
    assert_eq!(before, after, "a command reached the node");
    world.stop().await;
}

/// A page can make a browser send a plain `GET` that carries no sign of its origin.
#[tokio::test]
async fn get_requests_change_nothing() {
    let world = TestServer::new().await;
    let before = world.replica.lock().unwrap().index;
    for route in ROUTES.iter().filter(|route| route.method == "GET") {
        let (target, _) = sample(route.id);
        // `HEAD` omits the body, which never ends for event streams.
        let answer = ask(&world, "HEAD", &target, "host: 127.0.0.1:8001\r\n", "").await;
        assert!(!answer.starts_with("HTTP/1.1 403"), "{target}: {answer}");
    }
    let after = world.replica.lock().unwrap().index;
    assert_eq!(before, after, "a command reached the node");
    world.stop().await;
}

#[tokio::test]
async fn json_body_needs_json_content_type() {
    let world = TestServer::new().await;
    let form = "host: 127.0.0.1\r\ncontent-type: application/x-www-form-urlencoded\r\n";
    for route in ROUTES {
        let (target, body) = sample(route.id);
        if !route.request.is_json() {
            continue;
        }
        for headers in [form, "host: 127.0.0.1\r\n"] {
            let answer = ask(&world, route.method.as_str(), &target, headers, &body).await;
            assert!(answer.starts_with("HTTP/1.1 400"), "{target}: {answer}");
            let (_, text) = answer.split_once("\r\n\r\n").unwrap();
            let error: Value = serde_json::from_str(text).unwrap();
            let hint = error["hint"].as_str().unwrap();
            assert!(hint.contains("Content-Type: application/json"), "{hint}");
        }
    }
    // `curl -X PUT -d` sends a form content type. A value may be any bytes.
    let answer = ask(&world, "PUT", "/v1/kv/ship/name", form, "Beagle").await;
    assert!(answer.starts_with("HTTP/1.1 201"), "{answer}");
    let charset = "host: x\r\ncontent-type: Application/JSON; charset=utf-8\r\n";
    let answer = ask(&world, "POST", "/v1/leases", charset, r#"{"ttl_ms":5}"#).await;
    assert!(answer.starts_with("HTTP/1.1 201"), "{answer}");
    world.stop().await;
}
