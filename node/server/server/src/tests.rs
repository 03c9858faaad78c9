//! One real node and a scripted worker over HTTP: registration, assignment, report.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use access::{AuthMode, token_hash};
use base::config::{Config, MemberConfig, NewClusterAuth, TokenText};
use base::knobs::Knobs;
use base::types::Consistency;
use base::types::{Role, TaskId};
use fleet::Command;
use identity::Peer;
use rt::{Env, real};
use serde_json::{Value, json};
use service::{Spec, State};
use state::MemberChange;
use std::sync::Arc;
use std::time::Duration;
use tls::{Expected, Tls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Sends one request; returns the status and JSON of the response.
async fn ask(env: &Env, address: &str, method: &str, target: &str, body: &Value) -> (u16, Value) {
    let body = match body {
        Value::Null => String::new(),
        body => body.to_string(),
    };
    let head = format!(
        "{method} {target} HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\nconnection: close\r\n"
    );
    let request = format!("{head}content-length: {}\r\n\r\n{body}", body.len());
    let mut stream = env.net.connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    let reading = stream.read_to_string(&mut answer);
    let limit = Duration::from_secs(20);
    env.clock.timeout(limit, reading).await.unwrap().unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, serde_json::from_str(body).unwrap())
}

#[tokio::test]
async fn worker_joins_over_http_and_gets_a_task_before_its_poll_expires() {
    let (home, env) = (tempfile::tempdir().unwrap(), real::env("n1").unwrap());
    let running = crate::start(
        env.clone(),
        Config::single_node(home.path()),
        Knobs::default(),
    );
    let running = running.await.unwrap();
    let (handle, address) = (running.handle.clone(), running.http_address.clone());
    let mut status = handle.subscribe_status();
    let leads = status.wait_for(|status| status.role == Role::Leader);
    let limit = Duration::from_secs(20);
    env.clock.timeout(limit, leads).await.unwrap().unwrap();

    let registration = json!({
        "token": "secret",
        "machine": {
            "name": "w1", "address": "w1.invalid:8200", "platform": "linux/amd64",
            "capacity": { "cpu_milli": 4_000, "memory_bytes": 1_u64 << 30 },
            "release": { "level_max": base::feature_level::MAX },
        },
        "worker_state": {
            "identity": { "cluster": "0", "worker": 0, "incarnation": "77" },
            "epoch": 0, "assignments_version": 0, "process_restarted": true, "tasks": {}, "newest_report": 0,
        },
    });
    let (code, refused) = ask(
        &env,
        &address,
        "POST",
        "/v1/workers/register",
        &registration,
    )
    .await;
    assert_eq!(
        (code, &refused["code"]),
        (403, &json!("forbidden")),
        "{refused}"
    );
    let token = access::Command::TokenCreate {
        hash: token_hash("secret"),
        ttl_ms: 60_000,
        role: access::TokenRole::Worker,
    };
    handle.command(&token, None).await.unwrap();
    let (code, registered) = ask(
        &env,
        &address,
        "POST",
        "/v1/workers/register",
        &registration,
    )
    .await;
    assert_eq!(
        (code, &registered["reply"]),
        (200, &json!("registered")),
        "{registered}"
    );
    assert_eq!(registered["managers"].as_array().unwrap().len(), 1);
    let cluster = registered["cluster"].as_str().unwrap();
    let (worker, epoch) = (&registered["worker"], &registered["epoch"]);

    let poll = |assignments_version: &Value| {
        format!(
            "/v1/workers/{worker}/assignments?cluster={cluster}&epoch={epoch}&assignments_version={assignments_version}&wait_ms=10000"
        )
    };
    let (_, first) = ask(&env, &address, "GET", &poll(&json!(0)), &Value::Null).await;
    let assignments_version = first["assignments"]["assignments_version"].clone();
    assert_eq!(first["assignments"]["tasks"], json!([]), "{first}");
    let target = poll(&assignments_version);
    let waiting = ask(&env, &address, "GET", &target, &Value::Null);
    let began = env.clock.now();
    let creating = async {
        let spec = Spec::new("web", &["web"]);
        let command = Command::ServiceCreate { spec };
        handle.command(&command, None).await.unwrap();
    };
    let ((code, given), ()) = tokio::join!(waiting, creating);
    assert_eq!(code, 200, "{given}");
    let took = env.clock.now().since(began);
    assert!(took < Duration::from_secs(10), "it took {took:?}");
    let task = &given["assignments"]["tasks"][0];
    assert_eq!(task["spec"]["name"], json!("web"), "{given}");
    assert_eq!(task["desired"], json!("run"));

    let heartbeat = json!({
        "call": "heartbeat", "worker": worker, "number": 1, "epoch": epoch, "incarnation": "77",
        "assignments_version": given["assignments"]["assignments_version"],
    });
    let heartbeat_path = format!("/v1/workers/heartbeat?cluster={cluster}");
    let reports = format!("/v1/workers/report?cluster={cluster}");
    let (_, answer) = ask(&env, &address, "POST", &heartbeat_path, &heartbeat).await;
    assert_eq!(answer["reply"], json!("heartbeat"), "{answer}");
    assert_eq!(
        answer["assignments_version"],
        given["assignments"]["assignments_version"]
    );
    let report = json!({
        "worker": worker, "epoch": epoch, "incarnation": "77",
        "reports": [{ "number": 1, "task": task["task"], "state": "running", "attempts": 1, "message": "" }],
    });
    let (_, taken) = ask(&env, &address, "POST", &reports, &report).await;
    assert_eq!(
        (&taken["reply"], &taken["number"]),
        (&json!("acknowledged"), &json!(1))
    );
    let fresh = handle.read_cluster(Consistency::Linearizable, None);
    let (state, _) = fresh.await.unwrap();
    let id = TaskId(task["task"].as_u64().unwrap());
    assert_eq!(state.fleet.view.tasks[&id].state, State::Running);

    // An old epoch, an unknown worker, and a body for another route.
    let stale =
        format!("/v1/workers/{worker}/assignments?cluster={cluster}&epoch=0&assignments_version=0");
    let (code, over) = ask(&env, &address, "GET", &stale, &Value::Null).await;
    assert_eq!((code, &over["code"]), (409, &json!("conflict")), "{over}");
    let outsider =
        format!("/v1/workers/1/assignments?cluster={cluster}&epoch=1&assignments_version=0");
    let (code, over) = ask(&env, &address, "GET", &outsider, &Value::Null).await;
    assert_eq!((code, &over["code"]), (409, &json!("conflict")), "{over}");
    let (code, wrong) = ask(&env, &address, "POST", &reports, &heartbeat).await;
    assert_eq!(
        (code, &wrong["code"]),
        (400, &json!("invalid_argument")),
        "{wrong}"
    );

    // A cluster restored from this one's backup knows the worker, but does not take it over.
    for (method, path, body) in [
        ("POST", &heartbeat_path, &heartbeat),
        ("POST", &reports, &report),
        ("GET", &poll(&json!(0)), &Value::Null),
    ] {
        let elsewhere = path.replace(cluster, "9");
        let (code, other) = ask(&env, &address, method, &elsewhere, body).await;
        let actual = (code, &other["code"], &other["retryable"]);
        assert_eq!(actual, (409, &json!("conflict"), &json!(true)), "{other}");
    }

    // A node that stops answers waiting requests.
    let target = poll(&given["assignments"]["assignments_version"]);
    let waiting = ask(&env, &address, "GET", &target, &Value::Null);
    let stopping = async {
        env.clock.sleep(Duration::from_millis(100)).await;
        handle.stop("test").await;
    };
    let ((code, gone), ()) = tokio::join!(waiting, stopping);
    assert_eq!(
        (code, &gone["code"]),
        (503, &json!("shutting_down")),
        "{gone}"
    );
    assert!(!running.ended().await.poisoned);
}

/// TLS needs nothing but `auth`: the leader creates the CA, and its own certificate.
#[tokio::test]
async fn clients_use_tls_as_soon_as_auth_is_not_off() {
    let (home, env) = (tempfile::tempdir().unwrap(), real::env("n1").unwrap());
    let config = Config::single_node(home.path());
    let running = crate::start(env.clone(), config, Knobs::default());
    let running = running.await.unwrap();
    let handle = running.handle.clone();
    let limit = Duration::from_secs(20);
    let mut status = handle.subscribe_status();
    let leads = status.wait_for(|status| status.role == Role::Leader);
    env.clock.timeout(limit, leads).await.unwrap().unwrap();
    let mode = AuthMode::Warn;
    let warn = access::Command::AuthModeSet { mode };
    handle.command(&warn, None).await.unwrap();
    let mut states = handle.subscribe_cluster();
    let created = states.wait_for(|cluster| cluster.access.usable_ca().is_some());
    let cluster = env.clock.timeout(limit, created).await.unwrap().unwrap();
    let authority = cluster.access.usable_ca().unwrap().root.fingerprint();
    drop(cluster);

    let tls = Tls::new(env.clock.clone(), Arc::new(|_: &Peer| false));
    let connecting = async {
        loop {
            let stream = env.net.connect(&running.http_address).await.unwrap();
            match tls.connect(stream, Expected::Ca(authority)).await {
                Ok((stream, _)) => return stream,
                // The manager has no certificate yet.
                Err(_) => env.clock.sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let mut stream = env.clock.timeout(limit, connecting).await.unwrap();
    let request = b"GET /health/live HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    stream.write_all(request).await.unwrap();
    let mut answer = [0; 12];
    let reading = stream.read_exact(&mut answer);
    env.clock.timeout(limit, reading).await.unwrap().unwrap();
    assert_eq!(&answer, b"HTTP/1.1 200");
    handle.stop("test").await;
    assert!(!running.ended().await.poisoned);
}

/// Starts a manager, and waits until it knows a leader.
async fn start_until_led(config: Config) -> (Env, crate::Running) {
    let env = real::env(&config.name).unwrap();
    let running = crate::start(env.clone(), config, Knobs::default());
    let running = running.await.unwrap();
    let mut status = running.handle.subscribe_status();
    let is_led = status.wait_for(|status| status.leader.0 != 0);
    let limit = Duration::from_secs(20);
    env.clock.timeout(limit, is_led).await.unwrap().unwrap();
    running.handle.wait_until_loaded(None).await.unwrap();
    (env, running)
}

#[tokio::test]
async fn an_open_cluster_that_gets_a_public_listener_is_degraded() {
    let home = tempfile::tempdir().unwrap();
    for (etcd, auth, wanted) in [
        ("127.0.0.1:0", None, "healthy"),
        ("0.0.0.0:0", None, "degraded"),
        ("0.0.0.0:0", Some(NewClusterAuth::Off), "healthy"),
    ] {
        let mut config = Config::single_node(home.path());
        config.listen.etcd = Some(etcd.to_owned());
        config.listen.advertise_etcd = Some("n1:2379".to_owned());
        config.cluster.auth = auth;
        let (env, running) = start_until_led(config).await;
        let (code, health) = ask(&env, &running.http_address, "GET", "/health", &Value::Null).await;
        let api = &health["components"]["api"];
        assert_eq!((code, &api["status"]), (200, &json!(wanted)), "{health}");
        running.handle.stop("test").await;
        running.ended().await;
    }
}

/// An operator has added the manager by name, so it needs the token only for its certificate.
#[tokio::test]
async fn a_token_that_gets_a_certificate_is_counted() {
    let home = tempfile::tempdir().unwrap();
    let (env, first) = start_until_led(Config::single_node(home.path())).await;
    let mode = AuthMode::Warn;
    let warn = access::Command::AuthModeSet { mode };
    first.handle.command(&warn, None).await.unwrap();
    let mut states = first.handle.subscribe_cluster();
    let has_certificate = |cluster: &Arc<state::ClusterState>| {
        let mut managers = cluster.access.keyring.managers.values();
        managers.any(|holder| holder.has_certificate)
    };
    let saved = states.wait_for(has_certificate);
    let limit = Duration::from_secs(20);
    env.clock.timeout(limit, saved).await.unwrap().unwrap();
    let role = json!({ "role": "manager" });
    let (_, made) = ask(&env, &first.http_address, "POST", "/v1/tokens", &role).await;
    let peer = test_ports::address().to_string();
    let add = MemberChange::Add {
        name: "n2".to_owned(),
        peer: peer.clone(),
        http: "127.0.0.1:1".to_owned(),
    };
    first.handle.change_members(add, None).await.unwrap();

    let mut config = Config::single_node(&home.path().join("second"));
    (config.name, config.listen.peer) = ("n2".to_owned(), peer);
    config.cluster.join = true;
    config.cluster.token = Some(TokenText(made["token"].as_str().unwrap().to_owned()));
    config.cluster.members = vec![MemberConfig {
        name: "n1".to_owned(),
        peer: first.peer_address.clone(),
        http: first.http_address.clone(),
    }];
    let (_, second) = start_until_led(config).await;
    assert!(second.handle.tls().unwrap().has_certificate());
    let token = made["id"].as_u64().unwrap();
    assert_eq!(
        first
            .handle
            .cluster()
            .access
            .tokens
            .get(&token)
            .unwrap()
            .used,
        1
    );
    for running in [second, first] {
        running.handle.stop("test").await;
        running.ended().await;
    }
}
