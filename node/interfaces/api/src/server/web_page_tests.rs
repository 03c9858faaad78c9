//! The web page: who gets its files, and with which headers.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::test_server::TestServer;
use access::AuthMode;
use api_types::cluster::ManagersHealthAnswer;
use std::sync::Arc;

async fn ask(world: &TestServer, request_line: &str, headers: &str) -> String {
    let head = format!("{request_line} HTTP/1.1\r\nconnection: close\r\n{headers}\r\n");
    world.raw(head.as_bytes()).await
}

const HOST: &str = "host: 10.0.0.1:8001\r\n";

#[tokio::test]
async fn page_needs_no_permission_but_its_requests_do() {
    let world = TestServer::new().await;
    world.cluster(|cluster| Arc::make_mut(&mut cluster.access.settings).mode = AuthMode::Required);
    for asset in web::ASSETS {
        let answer = ask(&world, &format!("GET {}", asset.path), HOST).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        assert_eq!(body.as_bytes(), asset.body, "{}", asset.path);
        for (name, value) in web::HEADERS {
            let header = format!("{name}: {value}");
            assert!(head.contains(&header), "{}: {head}", asset.path);
        }
        assert!(head.contains(asset.content_type), "{head}");
    }
    for path in ["/v1/services", "/v1/watch/tasks", "/v1/cluster", "/metrics"] {
        let answer = ask(&world, &format!("GET {path}"), HOST).await;
        assert!(answer.starts_with("HTTP/1.1 403"), "{path}: {answer}");
    }
    world.stop().await;
}

#[tokio::test]
async fn other_sites_may_link_to_the_page_but_not_use_the_api() {
    let world = TestServer::new().await;
    let link = format!("{HOST}sec-fetch-site: cross-site\r\nsec-fetch-mode: navigate\r\n");
    let answer = ask(&world, "GET /?from=wiki", &link).await;
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    let answer = ask(&world, "GET /v1/services", &link).await;
    assert!(answer.starts_with("HTTP/1.1 403"), "{answer}");
    let rebound = ask(&world, "GET /", "host: evil.example\r\n").await;
    assert!(rebound.starts_with("HTTP/1.1 403"), "{rebound}");
    world.stop().await;
}

#[tokio::test]
async fn manager_tells_the_health_of_all() {
    let world = TestServer::new().await;
    // The second manager is this server under another id; the third does not exist.
    world.status.send_modify(|status| {
        status.members[1].member.http.clone_from(&world.address);
        let mut lost = status.members[1].clone();
        (lost.member.id, lost.member.name) = (3, "n3".to_owned());
        "127.0.0.1:1".clone_into(&mut lost.member.http);
        status.members.push(lost);
    });
    let (status, text) = world.request("GET", "/v1/cluster/health", b"").await;
    assert_eq!(status, 200, "{text}");
    let answer: ManagersHealthAnswer = serde_json::from_str(&text).unwrap();
    let [own, other, lost] = &answer.managers[..] else {
        panic!("{text}");
    };
    assert_eq!(own.health, other.health);
    assert!(own.health.is_some() && other.unreachable.is_empty());
    assert!(lost.health.is_none() && !lost.unreachable.is_empty());
    world.stop().await;
}

#[tokio::test]
async fn files_can_only_be_read() {
    let world = TestServer::new().await;
    let head = ask(&world, "HEAD /", HOST).await;
    assert!(head.starts_with("HTTP/1.1 200") && !head.contains("<html"));
    for request in ["POST /", "GET /web/", "GET /web/../index.html"] {
        let answer = ask(&world, request, HOST).await;
        assert!(answer.starts_with("HTTP/1.1 40"), "{request}: {answer}");
        assert!(answer.contains("\"message\""), "{request}: {answer}");
    }
    world.stop().await;
}
