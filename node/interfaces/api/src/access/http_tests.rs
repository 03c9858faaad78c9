//! Tests of the permission check, over HTTP and for the whole list of operations.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::access::credential_tests::{Proof, create_ca, present};
use crate::server::bounds_tests::event;
use crate::server::contract_tests::sample;
use crate::services::tests::{create_sample_secret, load_sample_fleet};
use crate::test_server::TestServer;
use access::{AuthMode, Holder, Keyring, StoredCa};
use api_types::Role;
use api_types::operation::{Class, ExtraPermission};
use api_types::operations::{Id, ROUTES};
use api_types::params::OF_SERVICE;
use base::types::{Incarnation, NodeId, WorkerId};
use identity::{ApiKey, CertificateAuthority, Grant, Grants, PrivateKey, Subject, permissions};
use secrets::seal::{DataKey, KeyPair};
use state::ClusterState;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Makes an API key with these grants, and sets the auth mode. Returns the text of the key.
pub(crate) fn set_up(world: &TestServer, mode: AuthMode, grants: &[&str]) -> String {
    let grants = Grants::parse(grants.iter().copied()).unwrap();
    let mut rng = rt::Rngs::from_seed([9; 32]).stream("test");
    let user = "shop".parse().unwrap();
    let made = ApiKey::create(user, grants, &Grants::all(), None, 0, &mut rng);
    let (text, key) = made.unwrap();
    world.cluster(|cluster| {
        let access = Arc::make_mut(&mut cluster.access.settings);
        (access.mode, access.is_set) = (mode, true);
        cluster.access.api_keys.insert(key.id.clone(), key.clone());
    });
    text.to_string()
}

/// Sends the sample request of every operation, with an API key that has `grants` or without a key.
/// Only what `has` includes is answered. The rest changes nothing, and the refusal names the role.
async fn check_every_operation(grants: Option<&str>, has: Option<permissions::Role>) {
    check_every_operation_in(TestServer::new().await, Proof::ApiKey, grants, has).await;
}

async fn check_every_operation_in(
    mut world: TestServer,
    proof: Proof,
    grants: Option<&str>,
    has: Option<permissions::Role>,
) {
    load_sample_fleet(&world).await;
    create_sample_secret(&world).await;
    let key = set_up(&world, AuthMode::Required, grants.as_slice());
    let mut headers = "content-type: application/json\r\n".to_owned();
    if proof != Proof::ApiKey {
        create_ca(&world).await;
    }
    if grants.is_some() {
        headers += &present(&mut world, &key, proof, 3_600_000).await;
    }
    let mut refused = 0;
    for route in ROUTES {
        let role = match route.role {
            Role::Anyone | Role::Worker => None,
            Role::Read => Some(permissions::Role::Read),
            Role::Operate => Some(permissions::Role::Operate),
            Role::Admin => Some(permissions::Role::Admin),
        };
        let of_every_key = [
            Id::ShowCluster,
            Id::Discover,
            Id::IssueSignedToken,
            Id::IssueCertificate,
        ];
        let may = role <= has || grants.is_some() && of_every_key.contains(&route.id);
        if may && route.class == Class::Stream {
            continue; // It would never end.
        }
        let state = || {
            let fake = world.replica.lock().unwrap();
            // Refusals are written to the audit log at any time.
            let (mut cluster, audits) = (fake.cluster.clone(), fake.audit_writes);
            (cluster.audit, cluster.index) = Default::default();
            drop(cluster.take_changes());
            (fake.index - audits, fake.others - audits, cluster)
        };
        let before = state();
        let (target, body) = sample(route.id);
        let method = route.method.as_str();
        let sending = world.request_with_headers(method, &target, &headers, body.as_bytes());
        let (status, text) = sending.await;
        if route.role == Role::Worker {
            let is_refused = [403, 409].contains(&status) && text.contains("worker");
            assert!(is_refused, "{method} {target}: {status} {text}");
            assert!(before == state(), "{method} {target} changed something");
            continue;
        }
        if route.extra_permission == Some(ExtraPermission::Replicate) && grants.is_some() {
            let may = grants == Some("replicate");
            // This server has no broker.
            let needs_broker = matches!(route.id, Id::ReadSiteRecords | Id::ReadSiteOffsets);
            let allowed = if needs_broker { 409 } else { 200 };
            let expected = if may { allowed } else { 403 };
            assert_eq!(status, expected, "{target}: {text}");
            continue;
        }
        let names = |role: permissions::Role| {
            text.contains(&format!("the permission `{}", Grant::Role(role)))
        };
        // A transaction first needs to read the keys that it compares.
        let lacks_read =
            route.id == Id::Transact && has.is_none() && names(permissions::Role::Read);
        let lacks_role = status == 403 && (role.is_some_and(names) || lacks_read);
        assert_eq!(
            lacks_role, !may,
            "{grants:?}: {method} {target}: {status} {text}"
        );
        if status == 403 {
            refused += 1;
            let needs_the_key = may && proof != Proof::ApiKey && of_every_key.contains(&route.id);
            let reason = if needs_the_key {
                "would outlast it"
            } else {
                "the permission `"
            };
            assert!(text.contains(reason), "{method} {target}: {text}");
            assert!(before == state(), "{method} {target} changed something");
        }
    }
    assert!(refused > 0);
    world.stop().await;
}

#[tokio::test]
async fn without_a_key_no_operation_shows_or_changes_anything() {
    check_every_operation(None, None).await;
}

#[tokio::test]
async fn each_role_permits_only_its_operations() {
    check_every_operation(Some("read"), Some(permissions::Role::Read)).await;
    check_every_operation(Some("operate"), Some(permissions::Role::Operate)).await;
    check_every_operation(Some("admin"), Some(permissions::Role::Admin)).await;
    check_every_operation(Some("replicate"), None).await;
}

/// Neither passes as a worker.
#[tokio::test]
async fn tokens_and_certificates_permit_only_what_their_key_does() {
    for (proof, grants, has) in [
        (Proof::Token, "read", Some(permissions::Role::Read)),
        (Proof::Certificate, "read:transaction/a", None),
    ] {
        check_every_operation_in(TestServer::new().await, proof, Some(grants), has).await;
    }
}

/// A role for all objects of a kind permits the operations on them. A role for other names does
/// not.
#[tokio::test]
async fn roles_for_some_objects_permit_only_operations_on_these() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    create_sample_secret(&world).await;
    let role = |role: Role| match role {
        Role::Read => permissions::Role::Read,
        Role::Operate => permissions::Role::Operate,
        other => panic!("objects need no role {other:?}"),
    };
    let mut kinds = BTreeSet::new();
    for route in ROUTES {
        let Some(kind) = route.kind else { continue };
        kinds.insert(kind);
        let role = role(route.role);
        let (mut target, body) = sample(route.id);
        if route.has(&OF_SERVICE.info) {
            target += "?service=web";
        }
        for (prefix, may) in [("none-", false), ("", true)] {
            if may && route.class == Class::Stream {
                continue; // It would never end.
            }
            let granted = Grant::Scoped(permissions::Role::Operate, kind, prefix.to_owned());
            let key = set_up(&world, AuthMode::Required, &[&granted.to_string()]);
            let headers =
                format!("content-type: application/json\r\nauthorization: Bearer {key}\r\n");
            let method = route.method.as_str();
            let sending = world.request_with_headers(method, &target, &headers, body.as_bytes());
            let (status, text) = sending.await;
            let of_kind = Grant::Scoped(role, kind, String::new());
            let lacks = |grant: &str| text.contains(&format!("the permission `{grant}"));
            let is_refused =
                lacks(&of_kind.to_string()) || lacks(&format!("{}`", Grant::Role(role)));
            assert_eq!(
                is_refused, !may,
                "{granted}: {method} {target}: {status} {text}"
            );
            assert!(may || status == 403, "{method} {target}: {status} {text}");
        }
    }
    assert_eq!(kinds.len(), 6);
    world.stop().await;
}

/// The samples of worker operations are those of worker 1.
#[tokio::test]
async fn certificate_of_a_worker_permits_nothing_but_to_be_that_worker() {
    for other in [Subject::Worker(WorkerId(2)), Subject::Manager(NodeId(1))] {
        let mut world = TestServer::new().await;
        world.certify(other);
        check_every_operation_in(world, Proof::ApiKey, None, None).await;
    }
    let world = with_certificate_of_w1().await;
    for route in ROUTES.iter().filter(|route| route.role != Role::Anyone) {
        let (target, body) = sample(route.id);
        let (status, text) = world
            .request(route.method.as_str(), &target, body.as_bytes())
            .await;
        let is_refused = status == 403 || text.contains("certificate");
        let is_workers = route.role == Role::Worker;
        assert_eq!(is_refused, !is_workers, "{target}: {status} {text}");
    }
    world.stop().await;
}

/// A cluster that requires authentication. Requests have the certificate of its first worker.
async fn with_certificate_of_w1() -> TestServer {
    let mut world = TestServer::new().await;
    load_sample_fleet(&world).await;
    set_up(&world, AuthMode::Required, &[]);
    world.cluster(|cluster| {
        let known = cluster.fleet.worker_details.get_mut(&WorkerId(1)).unwrap();
        known.incarnation = Incarnation(7);
    });
    world.certify(Subject::Worker(WorkerId(1)));
    world
}

/// After two restores, workers may still have certificates of the first cluster.
#[tokio::test]
async fn workers_of_all_former_clusters_may_ask_to_register() {
    let world = with_certificate_of_w1().await;
    let first = world.status.borrow().cluster_id;
    world
        .status
        .send_modify(|status| status.cluster_id.0 += 100);
    let (target, body) = sample(Id::RegisterWorker);
    let (status, text) = world.request("POST", &target, body.as_bytes()).await;
    assert_eq!(status, 403, "{text}");
    world.cluster(|state| state.backup.former.extend([first]));
    let mut call: worker_protocol::RegisterCall = serde_json::from_str(&body).unwrap();
    // It must not deny its cluster: that would skip the adoption.
    for (cluster, expected) in [(0, 403), (first.0 + 100, 403), (first.0, 200)] {
        call.worker_state.identity.cluster.0 = cluster;
        let body = serde_json::to_vec(&call).unwrap();
        let (status, text) = world.request("POST", &target, &body).await;
        assert_eq!(status, expected, "{text}");
    }
    world.stop().await;
}

#[tokio::test]
async fn refusals_name_the_missing_permission() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    let grants = ["read:key/", "operate:key/app/", "operate:service/"];
    let key = set_up(&world, AuthMode::Required, &grants);
    let put = |key: &str| format!(r#"{{"success":[{{"put":{{"key":"{key}","value":"1"}}}}]}}"#);
    let (inside, outside) = (put("app/y"), put("b"));
    let host = r#"{"name":"new","command":["sleep","1"]}"#;
    let path = r#"{"name":"new","image":"rootfs:/srv/a.tar"}"#;
    let secret = r#"{"name":"new","image":"a:1","secrets":["db"]}"#;
    let volume = r#"{"name":"new","image":"a:1","volumes":[{"volume":"bank","target":"/data"}]}"#;
    for (method, target, body, missing) in [
        ("PUT", "/v1/kv/app/x", "1", ""),
        ("PUT", "/v1/kv/b", "1", "operate:key/b"),
        ("GET", "/v1/kv/b?consistency=local", "", ""),
        ("DELETE", "/v1/kv?prefix=app/", "", ""),
        ("DELETE", "/v1/kv?prefix=a", "", "operate:key/a"),
        ("DELETE", "/v1/kv?start=app/", "", "operate:key/"),
        ("POST", "/v1/txn", inside.as_str(), ""),
        ("POST", "/v1/txn", outside.as_str(), "operate:key/b"),
        ("POST", "/v1/txn", "{}", "operate"),
        ("POST", "/v1/services", host, "host-commands:new"),
        ("POST", "/v1/services", path, "host-paths:/srv/a.tar"),
        ("POST", "/v1/services", secret, "secret-values:db"),
        ("POST", "/v1/services", volume, "operate:volume/bank"),
        ("POST", "/v1/volumes/a/exports", "", "operate:volume/a"),
        ("POST", "/v1/volumes/a/move", "{}", "operate:volume/a"),
        (
            "POST",
            "/v1/volumes",
            r#"{"name":"bank"}"#,
            "operate:volume/bank",
        ),
        ("GET", "/v1/nodes", "", "read"),
        ("GET", "/v1/secrets", "", "read:secret/"),
        ("POST", "/v1/tokens", "", "admin"),
    ] {
        let headers = format!("content-type: application/json\r\nauthorization: Bearer {key}\r\n");
        let answer = world.request_with_headers(method, target, &headers, body.as_bytes());
        let (status, text) = answer.await;
        let expected = format!("the permission `{missing}`");
        let is_refused = status == 403 && text.contains(&expected);
        assert_eq!(
            is_refused,
            !missing.is_empty(),
            "{method} {target} {body}: {text}"
        );
        assert_eq!(
            status == 403,
            is_refused,
            "{method} {target} {body}: {text}"
        );
    }
    let wrong = "authorization: Bearer swk-000000000000-00000000000000000000000000000000\r\n";
    let (status, text) = world
        .request_with_headers("GET", "/v1/kv/b", wrong, b"")
        .await;
    assert!(
        status == 403 && text.contains("the API key is invalid"),
        "{text}"
    );
    world.stop().await;
}

#[tokio::test]
async fn no_role_includes_permissions_over_machines_and_people() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    let key = set_up(&world, AuthMode::Required, &["admin"]);
    let headers = format!("content-type: application/json\r\nauthorization: Bearer {key}\r\n");
    for (method, target, body, missing) in [
        ("POST", "/v1/tokens", "", "tokens"),
        (
            "POST",
            "/v1/tokens",
            r#"{"role":"manager"}"#,
            "host-commands",
        ),
        ("POST", "/v1/cluster/members", "{}", "host-commands"),
        ("DELETE", "/v1/nodes/w2?force", "", "forced-removal"),
        ("DELETE", "/v1/tokens/1", "", "tokens"),
        ("POST", "/v1/tasks/7/exec", "{}", "exec:web"),
        ("POST", "/v1/tasks/7/exec/1", "{}", "exec:web"),
        ("GET", "/v1/tasks/7/exec/1", "", "exec:web"),
        ("POST", "/v1/secrets/key/compare", "{}", "secret-values:key"),
        ("DELETE", "/v1/api-keys/shop", "", "tokens"),
        ("DELETE", "/v1/cluster/members/2", "", "tokens"),
        ("PUT", "/v1/auth", r#"{"mode":"off"}"#, "host-commands"),
        ("PUT", "/v1/backup/key", "{}", "host-commands"),
    ] {
        let answer = world.request_with_headers(method, target, &headers, body.as_bytes());
        let (status, text) = answer.await;
        let expected = format!("the permission `{missing}`");
        assert!(
            status == 403 && text.contains(&expected),
            "{method} {target}: {text}"
        );
    }
    world.stop().await;
}

#[tokio::test]
async fn a_plain_route_for_a_host_with_acme_needs_the_permission_to_its_certificate() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    let grants = ["operate:service/z", "operate:service/web"];
    let key = set_up(&world, AuthMode::Required, &grants);
    world.cluster(|cluster| {
        let id = cluster.fleet.service("web").unwrap().id;
        let web = cluster.fleet.view.services.get_mut(&id).unwrap();
        std::sync::Arc::make_mut(&mut web.current.spec).routes =
            vec!["a.b=1,acme".parse().unwrap()];
    });
    let headers = format!("content-type: application/json\r\nauthorization: Bearer {key}\r\n");
    let body = br#"{"name":"z","image":"a","routes":[{"host":"a.b","target":1}]}"#;
    let answer = world.request_with_headers("POST", "/v1/services", &headers, body);
    let (_, text) = answer.await;
    assert!(text.contains("secret-values:acme.a.b"), "{text}");
    world.stop().await;
}

#[tokio::test]
async fn aliases_need_the_permission_for_their_whole_stack() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    let key = set_up(&world, AuthMode::Required, &["operate:service/shop-admin-"]);
    let headers = format!("content-type: application/json\r\nauthorization: Bearer {key}\r\n");
    for (stack, expected) in [("shop", 403), ("shop-admin", 201)] {
        let body = format!(
            r#"{{"name":"shop-admin-x","image":"a","stack":"{stack}","container":{{"aliases":["db"]}}}}"#
        );
        let answer = world.request_with_headers("POST", "/v1/services", &headers, body.as_bytes());
        let (status, text) = answer.await;
        assert_eq!(status, expected, "{stack}: {text}");
    }
    world.stop().await;
}

#[tokio::test]
async fn containers_need_permissions_for_what_they_get_from_their_worker() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    let key = set_up(&world, AuthMode::Required, &["admin", "host-paths:/srv"]);
    let headers = format!("content-type: application/json\r\nauthorization: Bearer {key}\r\n");
    for (container, missing) in [
        (
            r#""binds":[{"source":"/etc","target":"/a","read_only":true}]"#,
            "host-paths:/etc",
        ),
        (
            r#""binds":[{"source":"/srv/a","target":"/a"}]"#,
            "host-commands:new",
        ),
        (r#""cap_add":["SYS_ADMIN"]"#, "host-commands:new"),
        (r#""unconfined":true"#, "host-commands:new"),
        (r#""privileged":true"#, "host-commands:new"),
        (r#""host_network":true"#, "host-commands:new"),
        (
            r#""devices":[{"source":"/dev/sda","target":"/dev/sda","permissions":"r"}]"#,
            "host-commands:new",
        ),
        (
            r#""archives":[{"target":"/a","parts":["files"]}]"#,
            "secret-values:files",
        ),
        (r#""registry_secret":"hub""#, "secret-values:hub"),
        (
            r#""cap_add":["CHOWN"],"binds":[{"source":"/srv/a","target":"/a","read_only":true}]"#,
            "",
        ),
    ] {
        let body = format!(r#"{{"name":"new","image":"a","container":{{{container}}}}}"#);
        let answer = world.request_with_headers("POST", "/v1/services", &headers, body.as_bytes());
        let (status, text) = answer.await;
        assert_eq!(status, if missing.is_empty() { 201 } else { 403 }, "{text}");
        assert!(text.contains(missing), "{text}");
    }
    // The managers of this cluster advertise 7000 and 8000, and this one listens on 8001.
    for (ports, expected) in [
        (r#""ports":[{"host":8001}]"#, 403),
        (r#""ports":[{"host":8000}]"#, 403),
        (r#""ports":[{"host":22,"mode":"host"}]"#, 403),
        (r#""routes":[{"host":"*","port":7000,"target":80}]"#, 403),
        (r#""ports":[{"host":443},{"host":8999}]"#, 201),
    ] {
        let body = format!(r#"{{"name":"open","image":"a",{ports}}}"#);
        let answer = world.request_with_headers("POST", "/v1/services", &headers, body.as_bytes());
        let (status, text) = answer.await;
        assert_eq!(status, expected, "{ports}: {text}");
    }
    world.stop().await;
}

#[tokio::test]
async fn warn_refuses_nothing() {
    let world = TestServer::new().await;
    set_up(&world, AuthMode::Warn, &[]);
    let (status, text) = world.request("PUT", "/v1/kv/a", b"1").await;
    assert_eq!(status, 201, "{text}");
    world.stop().await;
}

/// A key with these permissions sends a request.
pub(crate) async fn send_with(
    world: &TestServer,
    key: &str,
    method: &str,
    target: &str,
) -> (u16, String) {
    let headers = format!("content-type: application/json\r\nauthorization: Bearer {key}\r\n");
    world
        .request_with_headers(method, target, &headers, b"")
        .await
}

#[tokio::test]
async fn rollback_needs_the_permissions_for_the_previous_version() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    let key = set_up(&world, AuthMode::Required, &["operate"]);
    let mut name = String::new();
    world.cluster(|cluster| {
        let (id, mut service) = {
            let (id, service) = cluster.fleet.view.services.iter().next().unwrap();
            (*id, service.clone())
        };
        name.clone_from(&service.current.spec.name);
        let mut previous = service.current.clone();
        previous.spec = Arc::new(service::Spec {
            image: None,
            ..(*previous.spec).clone()
        });
        service.previous = Some(previous);
        cluster.fleet.view.services.insert(id, service);
    });
    let target = format!("/v1/services/{name}/rollback");
    let (status, text) = send_with(&world, &key, "POST", &target).await;
    assert!(status == 403 && text.contains("host-commands"), "{text}");
    world.stop().await;
}

#[tokio::test]
async fn limited_keys_learn_no_other_names() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    let key = set_up(&world, AuthMode::Required, &["read:service/none-"]);
    let (status, text) = send_with(&world, &key, "GET", "/v1/services/none-1").await;
    assert_eq!(status, 404, "{text}");
    assert!(!text.contains("existing services"), "{text}");
    let key = set_up(&world, AuthMode::Required, &["read"]);
    let (_, text) = send_with(&world, &key, "GET", "/v1/services/none-1").await;
    assert!(text.contains("existing services"), "{text}");
    world.stop().await;
}

#[tokio::test]
async fn revoked_keys_end_their_streams() {
    let world = TestServer::new().await;
    let key = set_up(&world, AuthMode::Required, &["read"]);
    let request =
        format!("GET /v1/watch HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {key}\r\n\r\n");
    let watching = world.raw(request.as_bytes());
    let revoking = async {
        world.env.clock.sleep(Duration::from_millis(500)).await;
        world.cluster(|cluster| cluster.access.api_keys = Default::default());
    };
    let (seen, ()) = tokio::join!(watching, revoking);
    assert!(seen.contains("event: progress"), "{seen}");
    assert!(seen.contains("the API key is invalid"), "{seen}");
    world.stop().await;
}

/// The end of a key is a time of the log, which stays ahead of the clocks if a leader's clock was
/// ahead once.
#[tokio::test]
async fn keys_end_by_the_time_of_the_log() {
    let world = TestServer::new().await;
    let key = set_up(&world, AuthMode::Required, &["read"]);
    let later_ms = world.env.clock.wall_ms() + 10 * 365 * 24 * 3_600_000;
    world.cluster(|cluster| {
        let (id, known) = cluster.access.api_keys.iter().next().unwrap();
        let (id, mut known) = (id.clone(), known.clone());
        known.expires_ms = Some(later_ms + 1_000);
        cluster.access.api_keys.insert(id, known);
        cluster.events.insert((1, 0), event(later_ms, None));
    });
    let (status, text) = send_with(&world, &key, "GET", "/v1/services").await;
    assert_eq!(status, 200, "{text}");
    // Nothing else happens in the cluster meanwhile.
    world.env.clock.sleep(Duration::from_millis(1_100)).await;
    let (status, text) = send_with(&world, &key, "GET", "/v1/services").await;
    assert!(status == 403 && text.contains("has expired"), "{text}");
    world.stop().await;
}

/// They would be refused by the others, and never get a new certificate.
#[tokio::test]
async fn rotation_does_not_end_while_a_node_has_no_new_certificate() {
    let world = TestServer::new().await;
    let mut rng = rt::Rngs::from_seed([9; 32]).stream("test");
    let data_key = DataKey::generate(&mut rng);
    let record =
        CertificateAuthority::new(PrivateKey::generate(&mut rng)).seal(&data_key, &mut rng);
    let record = record.rotate(
        PrivateKey::generate(&mut rng),
        &data_key,
        &data_key,
        &mut rng,
    );
    let record = record.unwrap();
    let holder = |has_certificate| Holder {
        public_key: KeyPair::from_private(&[1; 32]).public(),
        share: Some(record.sealed_key.clone()),
        has_certificate,
    };
    let publish = |is_ready: bool| {
        world.cluster(|cluster| {
            let authority = StoredCa {
                data_key: 1,
                record: record.clone(),
            };
            Arc::make_mut(&mut cluster.access.settings).authority = Some(authority);
            let managers = [(NodeId(1), holder(true)), (NodeId(2), holder(is_ready))];
            cluster.access.keyring = Arc::new(Keyring {
                id: 1,
                managers: managers.into(),
                previous: None,
            });
        });
    };
    let finish = async || {
        let (target, _) = sample(Id::RotateKeys);
        world.json("POST", &target, r#"{"finish":true}"#).await
    };
    let is_rotating = || {
        let cluster = &world.replica.lock().unwrap().cluster;
        cluster.access.usable_ca().unwrap().previous.is_some()
    };
    publish(false);
    let (status, error) = finish().await;
    assert_eq!(status, 409, "{error}");
    assert!(
        error["message"].as_str().unwrap().ends_with(": n2"),
        "{error}"
    );
    assert!(is_rotating());
    publish(true);
    // The leader has not heard from this worker, as just after its election.
    world.cluster(|cluster| {
        let worker = scheduler::model::Worker {
            id: WorkerId(3),
            name: "w3".to_owned(),
            status: scheduler::model::Status::Ready,
            ..Default::default()
        };
        cluster.fleet.view.workers.insert(worker.id, worker);
    });
    let (_, auth) = world.json("GET", "/v1/auth", "").await;
    assert_eq!(auth["rotation_waits_for"], serde_json::json!(["w3"]));
    let (status, answer) = finish().await;
    assert_eq!(status, 200, "{answer}");
    assert!(!is_rotating());
    world.stop().await;
}

/// A linearizable read waits until a manager that was down has caught up. Only then does it know
/// that a key was revoked, or that requests need permissions.
#[tokio::test]
async fn newer_data_is_not_returned_by_older_permissions() {
    let world = TestServer::new().await;
    let key = set_up(&world, AuthMode::Required, &["read"]);
    let learn = |cluster: &ClusterState| {
        world.replica.lock().unwrap().learned_by_read = Some(cluster.clone());
    };
    let mut newest = world.replica.lock().unwrap().cluster.clone();
    newest.access.api_keys = Default::default();
    learn(&newest);
    let (status, text) = send_with(&world, &key, "GET", "/v1/kv").await;
    assert_eq!(status, 403, "{text}");
    assert!(text.contains(r#""retryable":true"#), "{text}");
    set_up(&world, AuthMode::Off, &[]);
    learn(&newest);
    let (status, text) = world.request("GET", "/v1/kv", b"").await;
    assert_eq!(status, 403, "{text}");
    world.stop().await;
}

#[tokio::test]
async fn a_new_key_is_valid_at_all_managers_at_once() {
    let world = TestServer::new().await;
    let key = set_up(&world, AuthMode::Required, &["read"]);
    let newest = world.replica.lock().unwrap().cluster.clone();
    world.cluster(|cluster| cluster.access.api_keys = Default::default());
    world.replica.lock().unwrap().learned_by_read = Some(newest);
    let (status, text) = send_with(&world, &key, "GET", "/v1/kv").await;
    assert_eq!(status, 200, "{text}");
    world.stop().await;
}

/// Without a leader, a manager cannot tell a new key or secret from a wrong one.
#[tokio::test]
async fn a_manager_that_may_be_behind_neither_accepts_nor_refuses_an_unknown_key() {
    let world = TestServer::new().await;
    let old = set_up(&world, AuthMode::Required, &["read"]);
    let (id, secret) = old.rsplit_once('-').unwrap();
    let rotated = format!("{id}-{}", "0".repeat(32));
    let unknown = format!("swk-000000000000-{secret}");
    let target = "/v1/kv?consistency=local";
    let expect = async |key: &str, expected: u16| {
        let (status, text) = send_with(&world, key, "GET", target).await;
        assert_eq!(status, expected, "{key}: {text}");
        assert_eq!(
            text.contains(r#""retryable":true"#),
            status == 503,
            "{text}"
        );
    };
    expect(&rotated, 403).await;
    world.replica.lock().unwrap().has_no_leader = true;
    for key in [&rotated, &unknown] {
        expect(key, 503).await;
        assert_eq!(send_with(&world, key, "GET", "/health/live").await.0, 200);
    }
    expect(&old, 200).await;
    expect("rubbish", 403).await;

    // It has just joined: it knows the mode only from the configuration of the founding members.
    let newest = world.replica.lock().unwrap().cluster.clone();
    world.cluster(|cluster| *cluster = ClusterState::default());
    world.status.send_modify(|status| {
        status.created.get_or_insert_default().requires_auth = true;
    });
    expect(&old, 503).await;
    {
        let mut fake = world.replica.lock().unwrap();
        (fake.has_no_leader, fake.learned_by_read) = (false, Some(newest));
    }
    expect(&old, 200).await;
    world.stop().await;
}

#[tokio::test]
async fn the_certificate_of_a_replaced_disk_gets_no_assignments() {
    let mut world = TestServer::new().await;
    world.cluster(|cluster| {
        *cluster = crate::services::tests::sample_fleet();
        let details = cluster.fleet.worker_details.get_mut(&WorkerId(1)).unwrap();
        (details.incarnation, details.assignments_version) = (Incarnation(8), 1);
    });
    set_up(&world, AuthMode::Required, &[]);
    world.certify(Subject::Worker(WorkerId(1)));
    let path = "/v1/workers/1/assignments?cluster=abc&epoch=1&assignments_version=0";
    let header = |number: u64| format!("seaworthy-incarnation: {number}\r\n");
    for (shown, wanted) in [(header(8), 200), (header(7), 409), (String::new(), 409)] {
        let (status, text) = world.request_with_headers("GET", path, &shown, b"").await;
        assert_eq!(status, wanted, "{shown}: {text}");
    }
    world.stop().await;
}

#[tokio::test]
async fn a_starting_manager_decides_nothing() {
    let world = TestServer::starting().await;
    let early = world.request("POST", "/v1/api-keys", b"{}");
    let (cluster, _) = world.request("GET", "/v1/cluster", b"").await;
    assert_eq!(cluster, 200, "it says what it waits for");
    let loading = async {
        world.env.clock.sleep(Duration::from_millis(300)).await;
        set_up(&world, AuthMode::Required, &[]);
        world.cluster.set_loaded();
    };
    let ((status, text), ()) = tokio::join!(early, loading);
    assert_eq!(status, 403, "{text}");
    world.stop().await;
}
