//! Tests of pinned images, against a fake server that stores one service, and a fake registry.
#![expect(
    clippy::disallowed_methods,
    reason = "tests run in the real world: #[tokio::test] builds a runtime"
)]

use crate::test_terminal::{CommandRun, TestTerminal};
use base::error::{Code, Error};
use bytes::Bytes;
use rt::images::{self, Blob, Images, ImagesDriver};
use rt::net::BoxFuture;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};

const INDEX: &str = r#"{"manifests":[]}"#;
const MOVED: &str = r#"{"manifests":[] }"#;

#[derive(Clone, Default)]
struct Registry {
    /// What it has for each tag. None: it is down.
    document: Arc<Mutex<Option<&'static str>>>,
    /// The credentials of each request.
    asked: Arc<Mutex<Vec<String>>>,
    credentials: String,
}

impl ImagesDriver for Registry {
    fn manifest(&self, image: &str) -> BoxFuture<'static, Result<Bytes, images::Error>> {
        self.asked.lock().unwrap().push(self.credentials.clone());
        let document = self.document.lock().unwrap().map(Bytes::from);
        if image.contains("denied") {
            return Box::pin(async { Err(images::Error::Refused("access denied".to_owned())) });
        }
        if document.is_some() && image.contains("typo") {
            return Box::pin(async { Err(images::Error::NotFound(String::new())) });
        }
        Box::pin(async { document.ok_or(images::Error::Unreachable("it is down".to_owned())) })
    }

    fn blob(&self, _: &str, _: &str) -> BoxFuture<'static, Result<Blob, images::Error>> {
        panic!("the command line pulls nothing")
    }

    fn with_credentials(&self, text: &str) -> Result<Images, String> {
        let credentials = text.to_owned();
        Ok(Arc::new(Registry {
            credentials,
            ..self.clone()
        }))
    }
}

struct World {
    terminal: TestTerminal,
    registry: Registry,
    /// The specification of the service; null before its creation.
    spec: Arc<Mutex<Value>>,
}

impl World {
    async fn new() -> Self {
        let (registry, spec) = (Registry::default(), Arc::new(Mutex::new(Value::Null)));
        let stored = Arc::clone(&spec);
        let mut terminal = TestTerminal::new(move |asked| {
            let mut spec = stored.lock().unwrap();
            if asked.line.starts_with("POST /v1/check") {
                return (200, "{}".to_owned());
            }
            if !asked.line.starts_with("GET") {
                *spec = serde_json::from_str(&asked.body).unwrap();
                return crate::services::tests::written(1);
            }
            if spec.is_null() {
                return crate::services::tests::refused(&Error::new(Code::NotFound, "no service"));
            }
            let mut service = crate::services::tests::web(1, 2, "none");
            service["spec"] = spec.clone();
            (200, service.to_string())
        })
        .await;
        terminal.registries = Some(Arc::new(registry.clone()));
        let file = "name = 'web'\nimage = 'web:1'".to_owned();
        terminal.files.insert("web.toml".to_owned(), file);
        World {
            terminal,
            registry,
            spec,
        }
    }

    /// Runs a command while the registry has `document`. Also returns the stored image.
    async fn run(&self, document: Option<&'static str>, line: &str) -> (CommandRun, String) {
        *self.registry.document.lock().unwrap() = document;
        let run = self.terminal.run(&format!("service {line}")).await;
        let spec = self.spec.lock().unwrap();
        (run, spec["image"].as_str().unwrap_or_default().to_owned())
    }

    fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.registry.asked.lock().unwrap())
    }
}

#[tokio::test]
async fn a_digest_changes_only_when_a_submitted_tag_has_moved() {
    let world = World::new().await;
    let (_, first) = world.run(Some(INDEX), "create web.toml").await;
    assert_eq!(
        first,
        "web:1@sha256:27b7a2ad77ebd6c3663a9dc5d493a96943c48d8c7c77b3c123d2f6712f1ff7ed"
    );
    let (run, _) = world.run(Some(INDEX), "update web web.toml").await;
    assert_eq!(run.out, "web unchanged (version 1)\n");
    assert_eq!(world.take_requests().len(), 2);
    for line in [
        "update web --env A=b",
        "apply web.toml --resolve-image changed",
    ] {
        let (run, image) = world.run(Some(MOVED), line).await;
        assert_eq!((run.code, &image), (0, &first), "{line}");
    }
    assert!(world.take_requests().is_empty());
    let (_, moved) = world.run(Some(MOVED), "update web --image web:1").await;
    assert!(
        moved.starts_with("web:1@sha256:") && moved != first,
        "{moved}"
    );
    assert_eq!(world.run(Some(INDEX), "apply web.toml").await.1, first);
}

#[tokio::test]
async fn a_registry_without_an_answer_starts_no_rollout() {
    let world = World::new().await;
    let (run, image) = world.run(None, "create web.toml").await;
    assert!(
        image == "web:1" && run.err.contains("web is not pinned"),
        "{run:?}"
    );
    let (_, pinned) = world.run(Some(INDEX), "apply web.toml").await;
    for document in [None, Some("<html>a login page</html>")] {
        let (run, image) = world.run(document, "apply web.toml").await;
        assert!(
            image == pinned && run.err.contains("web keeps its digest"),
            "{run:?}"
        );
    }
    let (run, image) = world
        .run(None, "update web --image web:2 --resolve-image required")
        .await;
    assert!(
        run.code == 1 && image == pinned && run.err.contains("it is down"),
        "{run:?}"
    );
    assert_eq!(world.run(None, "update web --image web:2").await.1, "web:2");
}

#[tokio::test]
async fn a_missing_image_is_refused_but_an_unreachable_registry_is_not() {
    let world = World::new().await;
    let (_, pinned) = world.run(Some(INDEX), "create web.toml").await;
    for missing in ["web:typo", &format!("typo@sha256:{}", "0".repeat(64))] {
        let line = format!("update web --image {missing}");
        let (run, image) = world.run(Some(INDEX), &line).await;
        assert!(
            run.code == 1 && run.err.contains("does not exist"),
            "{run:?}"
        );
        assert_eq!(image, pinned);
    }
    let (_, image) = world.run(None, "update web --image web:typo").await;
    assert_eq!(image, "web:typo");
}

#[tokio::test]
async fn a_denied_repository_is_refused_unless_workers_may_have_credentials() {
    let world = World::new().await;
    world.run(Some(INDEX), "create web.toml").await;
    for (flags, is_accepted) in [
        ("hub:5000/denied", false),
        ("hub:5000/denied --resolve-image never", true),
        ("hub:5000/denied:2", true),
        ("hub:5000/denied-too", false),
        ("hub:5000/denied-too --registry-secret hub", true),
    ] {
        let (run, image) = world
            .run(Some(INDEX), &format!("update web --image {flags}"))
            .await;
        assert_eq!(run.code == 0, is_accepted, "{run:?}");
        assert_eq!(Some(&*image) == flags.split(' ').next(), is_accepted);
    }
}

#[tokio::test]
async fn only_tags_of_registries_are_resolved() {
    let world = World::new().await;
    let digest = format!("web@sha256:{}", "0".repeat(64));
    for flags in [
        &digest,
        "oci:/web:1",
        "rootfs:/web",
        "web:1 --resolve-image never",
    ] {
        let (_, image) = world
            .run(Some(INDEX), &format!("create web --image {flags}"))
            .await;
        assert_eq!(Some(&*image), flags.split(' ').next());
    }
    assert_eq!(world.take_requests().len(), 1, "whether the digest exists");
    assert_eq!(crate::services::pin::short(&digest), "web@000000000000");
}

#[tokio::test]
async fn the_logins_of_docker_are_used_without_those_of_helpers() {
    let mut world = World::new().await;
    let config = json!({ "auths": { "a": { "auth": "YTpi" }, "b": {} }, "credsStore": "desktop" });
    let terminal = &mut world.terminal;
    terminal.variables.insert("HOME".into(), "/ann".into());
    terminal
        .files
        .insert("/ann/.docker/config.json".into(), config.to_string());
    world.run(Some(INDEX), "create web.toml").await;
    assert_eq!(
        world.take_requests(),
        [r#"{"auths":{"a":{"auth":"YTpi"}}}"#]
    );
}
