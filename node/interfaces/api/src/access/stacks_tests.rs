//! The stacks `shop` and `shop-test` could both own any name that begins with `shop-test-`.

#![expect(clippy::disallowed_methods, reason = "tests build their runtime")]

use crate::access::http_tests::set_up;
use crate::test_server::TestServer;
use access::AuthMode;
use serde_json::{Value, json};

/// Sends `line`, a method and a path, with an API key that has `grants`.
async fn send(world: &TestServer, grants: &str, line: &str, body: Value) -> (u16, String) {
    let key = set_up(
        world,
        AuthMode::Required,
        &Vec::from_iter(grants.split(' ')),
    );
    let headers = format!("content-type: application/json\r\nauthorization: Bearer {key}\r\n");
    let (method, path) = line.split_once(' ').unwrap();
    let body = body.as_object().map_or(String::new(), |_| body.to_string());
    world
        .request_with_headers(method, path, &headers, body.as_bytes())
        .await
}

fn both_spellings(stack: &str) -> [String; 2] {
    [
        format!("operate:stack/{stack}"),
        format!(
            "operate:service/{stack}- operate:volume/{stack}- operate:secret/{stack}- secret-values:{stack}-"
        ),
    ]
}

async fn check_isolation(owner: &str, other: &str) {
    let world = TestServer::new().await;
    let routes = |host, path| json!([{ "host": host, "path": path, "target": 80 }]);
    for (kind, mut body) in [
        ("secrets", json!({ "value": "eA==" })),
        ("volumes", json!({})),
        (
            "services",
            json!({ "image": "a", "routes": routes("www.shop.example.com", "/") }),
        ),
    ] {
        (body["name"], body["stack"]) = (json!("shop-test-x-1"), json!(owner));
        let created = send(
            &world,
            &both_spellings(owner)[0],
            &format!("POST /v1/{kind}"),
            body,
        )
        .await;
        assert_eq!(created.0, 201, "{created:?}");
    }
    for (stack, expected) in [(owner, 200), (other, 403)] {
        let (status, events) = send(
            &world,
            &both_spellings(stack)[0],
            "GET /v1/events",
            Value::Null,
        )
        .await;
        assert_eq!(
            (status, events.contains("x-1")),
            (200, stack == owner),
            "{events}"
        );
        for grants in both_spellings(stack) {
            for kind in ["secrets", "volumes", "services"] {
                let get = async |rest| {
                    send(
                        &world,
                        &grants,
                        &format!("GET /v1/{kind}{rest}"),
                        Value::Null,
                    )
                    .await
                };
                assert_eq!(get("/shop-test-x-1").await.0, expected, "{grants} {kind}");
                assert_eq!(get("/shop-test-missing").await.0, 404);
                assert_eq!(get("/blog-missing").await.0, 403);
                let (status, list) = get("?name_prefix=shop-test-").await;
                assert_eq!(
                    (status, list.contains("x-1")),
                    (200, stack == owner),
                    "{list}"
                );
            }
            for (field, value) in [
                ("name", json!("shop-test-x-1")),
                ("stack", json!(owner)),
                (
                    "container",
                    json!({ "networks": [format!("{owner}_back")] }),
                ),
                (
                    "volumes",
                    json!([{ "volume": "shop-test-x-1", "target": "/d" }]),
                ),
                (
                    "volumes",
                    json!([{ "volume": "shop-test-x", "target": "/d", "per_replica": true }]),
                ),
                ("secrets", json!([{ "secret": "shop-test-x-1" }])),
                ("routes", routes("www.shop.example.com", "/login")),
                ("routes", routes("*.shop.example.com", "/")),
            ] {
                let mut spec = json!({ "name": "shop-test-new", "stack": stack, "image": "a" });
                spec[field] = value;
                let body = json!({ "changes": [{ "type": "put_service", "spec": spec }] });
                let (status, text) = send(&world, &grants, "POST /v1/check", body).await;
                assert_eq!(status, expected, "{grants} {spec}: {text}");
                if stack == other {
                    assert_eq!(
                        send(&world, &grants, "POST /v1/services", spec).await.0,
                        403
                    );
                }
            }
        }
    }
    world.stop().await;
}

#[tokio::test]
async fn a_stack_cannot_reach_one_with_a_shorter_name() {
    check_isolation("shop", "shop-test").await;
}

#[tokio::test]
async fn a_stack_cannot_reach_one_with_a_longer_name() {
    check_isolation("shop-test", "shop").await;
}

#[tokio::test]
async fn a_prefix_cannot_give_out_the_secret_of_another_stack() {
    let world = TestServer::new().await;
    for (limit, expected) in [
        ("shop-", 201),
        ("stack/shop/shop-db", 201),
        ("shop-test-db", 403),
    ] {
        let body = json!({ "user": "ann", "grants": [format!("secret-values:{limit}")] });
        let (status, text) = send(
            &world,
            "admin tokens secret-values:shop-",
            "POST /v1/api-keys",
            body,
        )
        .await;
        assert_eq!(status, expected, "{limit}: {text}");
    }
    world.stop().await;
}
