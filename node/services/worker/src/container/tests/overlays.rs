//! Bundles with overlays. `ci/e2e` runs them with a real runtime.

use super::*;

impl TestWorker {
    /// A worker with the image `h/web:1`. Without `has_overlays`, it tries whether they work.
    fn with_overlays(has_overlays: Option<bool>) -> Self {
        let mut worker = TestWorker::new();
        worker.executor.has_overlays = Arc::new(tokio::sync::OnceCell::new_with(has_overlays));
        let config = json!({ "Cmd": ["sh", "./script"] });
        let script = "cat mine; echo again >mine; exit 7";
        worker.registry.put("h/web:1", &config, ("script", script));
        worker
    }
}

/// With an overlay where the machine allows one, otherwise with a copy.
#[tokio::test]
async fn changes_outlive_an_attempt_and_reach_neither_the_image_nor_another_task() {
    let worker = TestWorker::with_overlays(None);
    for (id, attempt, output) in [(1, 1, ""), (1, 2, "again\n"), (2, 1, "")] {
        let mut spec = Spec::new("web", &[]);
        spec.image = Some("h/web:1".to_owned());
        let task = Arc::new(assignment(id, spec));
        let handle = worker.executor.start(task, attempt, Vec::new()).await;
        let exit = worker.executor.wait(TaskId(id), attempt, handle.unwrap());
        assert_eq!(exit.await.code, Some(7));
        assert_eq!(worker.read(&format!("{id}/stdout.log")), output);
    }
    assert!(!worker.entries("layers")[0].join("rootfs/mine").exists());
    let has_overlays = worker.executor.has_overlays().await;
    assert_eq!(
        worker.path("tasks/1/bundle/upper/mine").exists(),
        has_overlays
    );
    assert_eq!(
        worker.path("tasks/1/bundle/rootfs/script").exists(),
        !has_overlays
    );
    assert!(!worker.path("overlay-check").exists());
}

#[tokio::test]
async fn the_cache_keeps_an_image_while_a_task_has_an_overlay_on_it() {
    let worker = TestWorker::with_overlays(Some(true));
    worker.prepare("h/web:1").await.unwrap();
    worker.prune(&[]);
    assert!(worker.path("tasks/9/bundle/l0/script").exists());
    overlay::release_layers(&worker.path("tasks/9/bundle"));
    worker.prune(&[]);
    assert!(worker.entries("layers").is_empty());
}

#[tokio::test]
async fn the_executor_deletes_an_old_image_when_no_task_has_it() {
    let worker = TestWorker::with_overlays(Some(true));
    worker.prepare("h/web:1").await.unwrap();
    let used = tempfile::NamedTempFile::new_in(worker.path("images")).unwrap();
    let used = used.persist(worker.entries("manifests")[0].join("used"));
    used.unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    worker.executor.retain_images(Vec::new());
    worker.executor.tidy().await;
    assert_eq!(worker.entries("layers").len(), 1);
    worker.executor.remove_data(TaskId(9)).await;
    *lock(&worker.executor.disk_watch) = Default::default();
    worker.executor.tidy().await;
    assert!(worker.entries("layers").is_empty());
}

#[tokio::test]
async fn an_image_that_somebody_has_deleted_is_unpacked_again() {
    let worker = TestWorker::with_overlays(Some(true));
    worker.prepare("h/web:1").await.unwrap();
    fs::remove_dir_all(worker.path("images")).unwrap();
    worker.prepare_as(9, "h/web:1").await.unwrap();
    assert!(worker.path("tasks/9/bundle/l0/script").exists());
}

#[tokio::test]
async fn a_directory_of_the_operator_is_always_copied() {
    let worker = TestWorker::with_overlays(Some(true));
    worker
        .executor
        .prepare(worker.script(1, "true"))
        .await
        .unwrap();
    assert_eq!(worker.read("1/bundle/rootfs/hello"), "ahoy\n");
}
