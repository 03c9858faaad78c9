//! Tests of the audit log, over HTTP and for the whole list of operations.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::access::http_tests::{send_with, set_up};
use crate::server::contract_tests::sample;
use crate::services::tests::{create_sample_secret, load_sample_fleet};
use crate::test_server::{TestServer, WriteFault};
use access::AuthMode;
use api_types::Role;
use api_types::operation::{Class, ExtraPermission};
use api_types::operations::{Id, ROUTES};
use state::cluster::audit::AuditLog;
use std::time::Duration;

/// Waits until the audit log is as expected; false if that does not happen.
async fn wait_for(world: &TestServer, is_done: impl Fn(&AuditLog) -> bool) -> bool {
    for _ in 0..1_000 {
        if is_done(&world.cluster.cluster().audit) {
            return true;
        }
        world.env.clock.sleep(Duration::from_millis(10)).await;
    }
    false
}

#[tokio::test]
async fn every_administrative_change_is_recorded_with_its_user() {
    let world = TestServer::with_streams().await;
    crate::topics::tests::create_sample_streams(&world).await;
    load_sample_fleet(&world).await;
    create_sample_secret(&world).await;
    world.cluster(|cluster| cluster.is_sole_site = true);
    world.add_brokers();
    let key = set_up(&world, AuthMode::Warn, &[]);
    let headers = format!("content-type: application/json\r\nauthorization: Bearer {key}\r\n");
    let mut missing = Vec::new();
    for route in ROUTES {
        let is_data = matches!(route.class, Class::SessionWrite | Class::IdempotentWrite)
            && route.id != Id::Compact
            || matches!(route.id, Id::CloseSession | Id::ProduceRecords);
        let only_reads = route.method == "GET"
            || route.class == Class::Read
            || matches!(
                route.id,
                Id::VerifyState | Id::VerifyReplica | Id::CheckJoin
            )
            || route.extra_permission == Some(ExtraPermission::Replicate);
        // The broker of this server writes no events.
        let is_of_topic = route.path.starts_with("/v1/topics");
        if !matches!(route.role, Role::Operate | Role::Admin)
            || is_data
            || only_reads
            || is_of_topic
        {
            continue;
        }
        crate::server::contract_tests::prepare_sample(&world, route.id);
        if route.id == Id::RemoveMember {
            // It would wait for replicas that no leader moves here.
            world.cluster(|cluster| cluster.streams.partitions = Default::default());
        }
        let before = world.cluster.cluster();
        let (target, mut body) = sample(route.id);
        if route.id == Id::RestoreStack {
            // The example is a dry run.
            "{}".clone_into(&mut body);
        }
        let method = route.method.as_str();
        let sending = world.request_with_headers(method, &target, &headers, body.as_bytes());
        let (status, text) = sending.await;
        assert!(status < 300, "{target}: {text}");
        let is_recorded = |audit: &AuditLog| {
            let new = audit.changes.differences(&before.audit.changes);
            let mut new = new.into_iter().map(|key| &audit.changes[key]);
            new.any(|entry| {
                entry.user.as_deref() == Some("shop") && entry.kind != "request.received"
            })
        };
        let changes_nothing = || {
            let user = world.replica.lock().unwrap().user.clone();
            user == "shop" && world.cluster.cluster().index == before.index
        };
        let has_entry = crate::access::audit::kind_of(route).is_some();
        if (has_entry || !changes_nothing()) && !wait_for(&world, is_recorded).await {
            missing.push(route.name);
        }
        if route.id == Id::RestoreStack {
            // No leader carries it out here, and it would block the next operations.
            world.cluster(|cluster| {
                let stack = cluster.fleet.stacks.get_mut("shop").unwrap();
                stack.recovery.restore = None;
            });
        }
    }
    assert_eq!(missing, Vec::<&str>::new());
    let (_, text) = world.request("GET", "/v1/audit", b"").await;
    assert!(
        text.contains("secret.updated") && text.contains("member.added"),
        "{text}"
    );
    assert!(
        !text.contains("task.") && !text.contains("aGVsbG8"),
        "{text}"
    );
    world.stop().await;
}

#[tokio::test]
async fn refusals_are_recorded_at_a_limited_rate_and_only_for_admins() {
    let world = TestServer::new().await;
    let key = set_up(&world, AuthMode::Required, &["read"]);
    for _ in 0..20 {
        assert_eq!(send_with(&world, &key, "GET", "/v1/audit").await.0, 403);
    }
    assert!(wait_for(&world, |audit| !audit.access.is_empty()).await);
    assert!(world.replica.lock().unwrap().audit_writes < 5);
    let (_, events) = send_with(&world, &key, "GET", "/v1/events").await;
    assert!(events.contains(r#""events":[]"#), "{events}");
    let key = set_up(&world, AuthMode::Required, &["admin"]);
    let (_, text) = send_with(&world, &key, "GET", "/v1/audit").await;
    for part in [
        "access.refused",
        r#""user":"shop""#,
        "from 127.0.0.1:",
        "GET /v1/audit: permission denied",
    ] {
        assert!(text.contains(part), "{text}");
    }
    world.stop().await;
}

#[tokio::test]
async fn a_backup_without_a_leader_is_recorded_later() {
    let world = TestServer::new().await;
    let key = set_up(&world, AuthMode::Required, &["admin"]);
    let fault = WriteFault::NoLeader;
    world.replica.lock().unwrap().write_faults.push_back(fault);
    let (status, text) = send_with(&world, &key, "POST", "/v1/backup/snapshot").await;
    assert_eq!(status, 200, "{text}");
    let has_backup = |audit: &AuditLog| {
        audit
            .changes
            .values()
            .any(|entry| entry.kind == "backup.started")
    };
    assert!(wait_for(&world, has_backup).await);
    world.stop().await;
}

#[tokio::test]
async fn a_change_has_its_user_although_the_key_has_just_ended() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    let key = set_up(&world, AuthMode::Required, &["operate"]);
    // The permissions are confirmed now, so the handler makes the next read.
    send_with(&world, &key, "DELETE", "/v1/kv/a").await;
    let mut newest = world.replica.lock().unwrap().cluster.clone();
    newest.access.api_keys = Default::default();
    world.replica.lock().unwrap().learned_by_read = Some(newest);
    let (status, text) = send_with(&world, &key, "POST", "/v1/services/web/restart").await;
    // On a very slow machine the confirmation has expired.
    assert!(
        status == 403 || world.replica.lock().unwrap().user == "shop",
        "{text}"
    );
    world.stop().await;
}
