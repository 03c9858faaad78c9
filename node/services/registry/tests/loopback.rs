//! Pulls from a registry on loopback through the worker's image cache: valid, forged and missing
//! images.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a registry on a real socket, and real files"
)]

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use base::knobs::Knobs;
use base::types::{ServiceId, TaskId};
use rt::Images;
use rt::process::ContainerRuntime;
use rt::real;
use serde_json::{Value, json};
use service::{Desired, Spec};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use worker::container::{ContainerConfig, ContainerExecutor, IMAGE_BYTES_MAX};
use worker::executor::Executor;
use worker::process::ProcessExecutor;
use worker::task::types::ExecutorError;
use worker_protocol::assignment::Assignment;

/// Blobs and manifests by the last part of their path.
type Contents = Arc<Mutex<BTreeMap<String, Vec<u8>>>>;

fn digest(bytes: &[u8]) -> String {
    let hex = Sha256::digest(bytes);
    let hex = hex
        .iter()
        .fold(String::new(), |text, byte| text + &format!("{byte:02x}"));
    format!("sha256:{hex}")
}

fn put(contents: &Contents, kind: &str, bytes: &[u8]) -> Value {
    let digest = digest(bytes);
    contents
        .lock()
        .unwrap()
        .insert(digest.clone(), bytes.to_vec());
    json!({ "mediaType": kind, "digest": digest, "size": bytes.len() })
}

/// An image for two platforms, with blobs only for that of this machine, and a gzip layer.
fn image(contents: &Contents) -> Value {
    let mut builder = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(4);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    builder
        .append_data(&mut header, "etc/motd", &b"ahoy"[..])
        .unwrap();
    let fast = flate2::Compression::fast();
    let mut writer = flate2::write::GzEncoder::new(Vec::new(), fast);
    std::io::Write::write_all(&mut writer, &builder.into_inner().unwrap()).unwrap();
    let layer = put(
        contents,
        "application/vnd.oci.image.layer.v1.tar+gzip",
        &writer.finish().unwrap(),
    );
    let config = json!({ "config": { "Cmd": ["/serve"], "Env": ["A=b"] } }).to_string();
    let config = put(
        contents,
        "application/vnd.oci.image.config.v1+json",
        config.as_bytes(),
    );
    let manifest = json!({
        "schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": config, "layers": [layer],
    });
    let platform = real::host().platform;
    let (os, architecture) = platform.split_once('/').unwrap();
    let mut ours = put(
        contents,
        "application/vnd.oci.image.manifest.v1+json",
        manifest.to_string().as_bytes(),
    );
    ours["platform"] = json!({ "os": os, "architecture": architecture });
    let mut other = ours.clone();
    other["platform"]["architecture"] = json!("mips");
    other["digest"] = json!(digest(b"not there"));
    let index = json!({
        "schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": [other, ours],
    });
    contents
        .lock()
        .unwrap()
        .insert("1.0".to_owned(), index.to_string().into_bytes());
    layer
}

/// Credentials that the private registry expects: `me:secret`.
const CREDENTIALS: &str = "bWU6c2VjcmV0";
/// The token that its token service returns for these credentials.
const TOKEN: &str = "a-token-for-me";

/// Returns a token for valid credentials.
async fn token(headers: HeaderMap) -> (StatusCode, String) {
    let shown = headers.get("authorization");
    let wanted = format!("Basic {CREDENTIALS}");
    if shown.is_some_and(|shown| shown == wanted.as_str()) {
        (StatusCode::OK, json!({ "token": TOKEN }).to_string())
    } else {
        (StatusCode::UNAUTHORIZED, String::new())
    }
}

async fn serve(
    State(contents): State<Contents>,
    Path(path): Path<String>,
    headers: HeaderMap,
) -> (StatusCode, Vec<u8>) {
    let name = path.rsplit('/').next().unwrap_or_default();
    let wanted = [format!("Basic {CREDENTIALS}"), format!("Bearer {TOKEN}")];
    let shown = headers.get("authorization");
    let is_shown = shown.is_some_and(|shown| wanted.iter().any(|wanted| shown == wanted.as_str()));
    if path.starts_with("private/") && !is_shown {
        return (StatusCode::UNAUTHORIZED, Vec::new());
    }
    match contents.lock().unwrap().get(name) {
        Some(bytes) => (StatusCode::OK, bytes.clone()),
        None => (
            StatusCode::NOT_FOUND,
            br#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown","detail":{}}]}"#
                .to_vec(),
        ),
    }
}

/// Starts a registry and returns its address.
async fn registry(contents: &Contents) -> String {
    registry_that(contents, |_| "Basic realm=\"fleet\"".to_owned()).await
}

/// The same, with a function that returns the authentication challenge for the registry's address.
async fn registry_that(contents: &Contents, respond: fn(&str) -> String) -> String {
    let challenge = move |headers: HeaderMap| async move {
        let challenge = respond(headers["host"].to_str().unwrap());
        (StatusCode::UNAUTHORIZED, [("www-authenticate", challenge)])
    };
    let router = Router::new()
        .route("/v2/{*path}", axum::routing::get(serve))
        .route("/v2/", axum::routing::get(challenge))
        .route("/token", axum::routing::get(token))
        .with_state(Arc::clone(contents));
    serve_router(router).await
}

/// Prepares task `id` with `image`, in `dir`.
async fn prepare(dir: &std::path::Path, id: u64, image: &str) -> Result<(), ExecutorError> {
    prepare_with(dir, id, image, &registry::images(None).unwrap()).await
}

/// The same with these registries.
async fn prepare_with(
    dir: &std::path::Path,
    id: u64,
    image: &str,
    images: &Images,
) -> Result<(), ExecutorError> {
    let containers = ContainerConfig {
        runtime: ContainerRuntime {
            program: "/nonexistent/crun".into(),
            uid: 1, // Not root: owners are not set, so the test runs as any user.
            gid: 1,
        },
        images: images.clone(),
        platform: real::host().platform,
        image_bytes_max: IMAGE_BYTES_MAX,
    };
    let env = real::env("test").unwrap();
    let process = ProcessExecutor::new(&env, dir.to_owned(), &Knobs::default());
    let executor = ContainerExecutor::new(&env, process, containers);
    let mut spec = Spec::new("web", &[]);
    spec.image = Some(image.to_owned());
    let assignment = Assignment {
        task: TaskId(id),
        service: ServiceId(1),
        slot: 1,
        version: 1,
        desired: Desired::Run,
        spec: spec.into(),
        secrets: std::collections::BTreeMap::new(),
        volumes: std::collections::BTreeMap::new(),
        lost_volumes: std::collections::BTreeSet::new(),
        replicated: Default::default(),
        ports: Vec::new(),
        container: None,
    };
    executor.prepare(Arc::new(assignment)).await
}

#[tokio::test]
async fn an_image_is_pulled_for_this_platform_and_verified() {
    let (contents, dir) = (Contents::default(), tempfile::tempdir().unwrap());
    let layer = image(&contents);
    let host = registry(&contents).await;
    let image = format!("{host}/fleet/web:1.0");
    prepare(dir.path(), 1, &image).await.unwrap();
    let bundle = dir.path().join("tasks/1/bundle");
    let motd = std::fs::read_to_string(bundle.join("rootfs/etc/motd"));
    assert_eq!(motd.unwrap(), "ahoy");
    let kept = std::fs::read_to_string(bundle.join("image.json")).unwrap();
    assert!(kept.contains("/serve") && kept.contains("A=b"), "{kept}");
    let refusal = prepare(dir.path(), 2, &format!("{host}/fleet/web:2.0"))
        .await
        .unwrap_err();
    assert!(
        refusal.is_permanent && refusal.message.contains("web:2.0 does not exist"),
        "{refusal:?}"
    );
    // Another worker, and a layer that does not match its digest.
    let other = tempfile::tempdir().unwrap();
    let name = layer["digest"].as_str().unwrap().to_owned();
    contents.lock().unwrap().get_mut(&name).unwrap()[20] ^= 1;
    let refusal = prepare(other.path(), 1, &image).await.unwrap_err();
    assert!(refusal.message.contains(&name), "{refusal:?}");
    assert!(!other.path().join("tasks/1/bundle").exists());
}

#[tokio::test]
async fn an_unreachable_registry_is_a_temporary_error() {
    let dir = tempfile::tempdir().unwrap();
    let refusal = prepare(dir.path(), 1, "127.0.0.1:1/web:1")
        .await
        .unwrap_err();
    assert!(
        !refusal.is_permanent && refusal.message.contains("127.0.0.1:1"),
        "{refusal:?}"
    );
    let refusal = prepare(dir.path(), 1, "127.0.0.1:1/UPPER:1")
        .await
        .unwrap_err();
    assert!(refusal.is_permanent, "{refusal:?}");
}

#[tokio::test]
async fn credentials_for_a_private_image_can_change() {
    let (contents, dir) = (Contents::default(), tempfile::tempdir().unwrap());
    image(&contents);
    let host = registry(&contents).await;
    let image = format!("{host}/private/web:1.0");
    let refusal = prepare(dir.path(), 1, &image).await.unwrap_err();
    let has_text = refusal.message.contains("--registry-credentials");
    assert!(refusal.is_permanent && has_text, "{refusal:?}");
    let file = dir.path().join("config.json");
    let write = |auth: &str| {
        let text = json!({ "auths": { &host: { "auth": auth } } });
        std::fs::write(&file, text.to_string()).unwrap();
    };
    write("bWU6d3Jvbmc=");
    let images = registry::images(Some(&file)).unwrap();
    let refusal = prepare_with(dir.path(), 2, &image, &images).await;
    assert!(refusal.unwrap_err().is_permanent);
    write(CREDENTIALS);
    prepare_with(dir.path(), 3, &image, &images).await.unwrap();
    // Another registry with the same credentials, which requires a token.
    let tokens = |address: &str| format!("Bearer realm=\"http://{address}/token\",service=\"s\"");
    let other = registry_that(&contents, tokens).await;
    let text = json!({ "auths": { &other: { "auth": CREDENTIALS } } });
    std::fs::write(&file, text.to_string()).unwrap();
    let elsewhere = tempfile::tempdir().unwrap();
    let same = format!("{other}/private/web:1.0");
    prepare_with(elsewhere.path(), 1, &same, &images)
        .await
        .unwrap();
    std::fs::write(&file, "rubbish").unwrap();
    let other = tempfile::tempdir().unwrap();
    let refusal = prepare_with(other.path(), 1, &image, &images).await;
    let refusal = refusal.unwrap_err();
    let has_text = refusal.message.contains("config.json: line 1");
    assert!(!refusal.is_permanent && has_text, "{refusal:?}");
    assert!(registry::images(Some(&file)).is_err());
}

/// Serves `router`, and returns its address.
async fn serve_router(router: Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let service = hyper_util::service::TowerToHyperService::new(router.clone());
            let connection = hyper::server::conn::http1::Builder::new()
                .serve_connection(hyper_util::rt::TokioIo::new(stream), service);
            tokio::spawn(connection);
        }
    });
    address
}

/// Returns the error of a pull from a registry that always sends this response.
async fn hostile(status: u16, header: (&'static str, String), body: String) -> String {
    let response = (StatusCode::from_u16(status).unwrap(), [header], body);
    let host = serve_router(Router::new().fallback(move || async move { response })).await;
    let images = registry::images(None).unwrap();
    let pulled = images.manifest(&format!("{host}/a:1")).await;
    pulled.unwrap_err().to_string()
}

#[tokio::test]
async fn a_registry_cannot_send_the_worker_to_its_own_machine() {
    let requests = Arc::new(Mutex::new(0));
    let counter = Arc::clone(&requests);
    let count = move || async move { *counter.lock().unwrap() += 1 };
    let private = serve_router(Router::new().fallback(count)).await;

    for (url, expected) in [
        (format!("http://{private}/"), "without TLS"),
        (format!("https://{private}/"), "loopback"),
        ("https://localhost:1/".to_owned(), "loopback"),
        ("https://[::ffff:127.0.0.1]:1/".to_owned(), "loopback"),
        ("https://169.254.169.254/".to_owned(), "link-local"),
    ] {
        let challenge = ("www-authenticate", format!("Bearer realm=\"{url}\""));
        for (status, header) in [(307, ("location", url)), (401, challenge)] {
            let error = hostile(status, header, String::new()).await;
            assert!(error.contains(expected), "{error}");
        }
    }
    assert_eq!(*requests.lock().unwrap(), 0);
}

#[tokio::test]
async fn responses_are_bounded_and_stay_out_of_messages() {
    let body = r#"{"errors":[{"code":"DENIED","message":"marker"}]}"#;
    for (status, body, expected) in [
        (200, "marker".repeat(1 << 20), "more than 4096 KiB"),
        (307, String::new(), "redirects too often"),
        (400, body.to_owned(), "400 Bad Request"),
        (500, body.to_owned(), "500 Internal Server Error"),
    ] {
        let error = hostile(status, ("location", "/marker".to_owned()), body).await;
        assert!(
            error.contains(expected) && !error.contains("marker"),
            "{error}"
        );
    }
}
