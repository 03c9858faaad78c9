//! The files of containers and their worker.

use super::*;
use crate::files::space::{Resource, Shortage};
use std::os::unix::fs::MetadataExt;

#[tokio::test]
async fn an_image_corrupted_by_a_power_loss_is_created_again() {
    let worker = TestWorker::new();
    let first = worker
        .registry
        .put("h/web:1", &json!({}), ("a", "contents"));
    let pinned = format!("h/web@{}", Digest::of(&first));
    let manifest = (pinned.clone(), Bytes::from(first));
    worker
        .registry
        .0
        .lock()
        .unwrap()
        .manifests
        .extend([manifest]);
    worker.prepare(&pinned).await.unwrap();
    for entry in fs::read_dir(worker.path("images/manifests")).unwrap() {
        fs::write(entry.unwrap().path().join("image.json"), "").unwrap();
    }
    worker.prepare(&pinned).await.unwrap();
    assert_eq!(worker.read("9/bundle/rootfs/a"), "contents");
    for entry in fs::read_dir(worker.path("images/refs")).unwrap() {
        fs::write(entry.unwrap().path(), "").unwrap();
    }
    worker.prepare(&pinned).await.unwrap();
    assert_eq!(worker.read("9/bundle/rootfs/a"), "contents");
}

#[tokio::test]
async fn a_failed_copy_of_an_image_leaves_nothing_behind() {
    let worker = TestWorker::new();
    let image_config = json!({ "User": "nobody" });
    worker.registry.put("h/web:1", &image_config, ("a", "1"));
    let refusal = worker.prepare("h/web:1").await.unwrap_err();
    let has_text = refusal.message.contains("not in the image's /etc/passwd");
    assert!(has_text && refusal.is_permanent, "{refusal:?}");
    assert!(!worker.path("tasks/9/bundle.tmp").exists());
}

#[tokio::test]
async fn a_new_volume_is_owned_by_the_images_user() {
    let worker = TestWorker::new();
    if !worker.executor.runtime.is_root() {
        return test_skip::skip("needs root");
    }
    let image_config = json!({ "User": "1001:7", "Cmd": ["true"] });
    worker.registry.put("h/web:1", &image_config, ("a", "1"));
    let mut spec = Spec::new("web", &[]);
    spec.image = Some("h/web:1".to_owned());
    spec.volumes.push(data());
    let owner = || {
        let metadata = fs::metadata(worker.path("volumes/data/_data")).unwrap();
        (metadata.uid(), metadata.gid())
    };
    let handle = worker.start(Arc::new(assignment(1, spec.clone()))).await;
    worker.wait(1, &handle).await;
    assert_eq!(owner(), (1001, 7));
    // A volume with files keeps its owner.
    std::os::unix::fs::chown(worker.path("volumes/data/_data"), Some(0), Some(0)).unwrap();
    fs::write(worker.path("volumes/data/_data/x"), "").unwrap();
    let handle = worker.start(Arc::new(assignment(2, spec))).await;
    worker.wait(2, &handle).await;
    assert_eq!(owner(), (0, 0));
}

#[tokio::test]
async fn a_container_is_not_started_without_its_volume() {
    let worker = TestWorker::new();
    let mut writer = Arc::unwrap_or_clone(worker.script(1, "exit 0"));
    Arc::make_mut(&mut writer.spec).volumes.push(data());
    let writer = Arc::new(writer);
    let handle = worker.start(Arc::clone(&writer)).await;
    worker.wait(1, &handle).await;
    fs::remove_dir_all(worker.path("volumes/data")).unwrap();
    let again = worker.executor.start(writer, 2, Vec::new()).await;
    let refusal = again.unwrap_err();
    let has_text = refusal.message.contains("its directory is missing");
    assert!(has_text && !refusal.is_permanent, "{refusal:?}");
    assert!(!worker.path("volumes/data").exists());
}

#[tokio::test]
async fn the_container_with_most_files_is_evicted_and_starts_again() {
    let worker = TestWorker::new();
    let mut handles = Vec::new();
    for task in [1, 2] {
        handles.push(worker.start(worker.script(task, "sleep 1000")).await);
        let upper = worker.path(&format!("tasks/{task}/bundle/upper/deep"));
        fs::create_dir_all(&upper).unwrap();
        fs::write(upper.join("file"), vec![1; (task as usize) << 20]).unwrap();
    }
    worker
        .executor
        .relieve(shortage(Resource::Bytes, 4 << 20))
        .await;
    assert_eq!(worker.executor.list_running().await.unwrap().len(), 2);
    // Neither exceeds the reserve alone.
    worker
        .executor
        .relieve(shortage(Resource::Bytes, 5 << 19))
        .await;
    assert!(worker.wait(2, &handles[1]).await.evicted);
    assert!(!worker.path("tasks/2/bundle").exists());
    let again = worker
        .executor
        .start(worker.script(2, "true"), 2, Vec::new());
    let again = again.await.unwrap();
    assert!(worker.executor.wait(TaskId(2), 2, again).await.is_success());
    worker.executor.signal(&handles[0], Signal::Kill);
    assert!(!worker.wait(1, &handles[0]).await.evicted);
}

fn shortage(resource: Resource, reserve: u64) -> Shortage {
    Shortage {
        resource,
        free: 0,
        reserve,
    }
}

#[tokio::test]
async fn eviction_counts_all_files_of_a_container_that_has_exited() {
    let worker = TestWorker::new();
    for (task, file) in [
        (1, "bundle/hosts"),
        (2, "bundle/rootfs/big"),
        (3, "stdout.log.1"),
    ] {
        let handle = worker.start(worker.script(task, "exit 0")).await;
        worker.wait(task, &handle).await;
        let file = worker.path(&format!("tasks/{task}/{file}"));
        fs::write(&file, vec![1; 2 << 20]).unwrap();
        worker
            .executor
            .relieve(shortage(Resource::Bytes, 1 << 20))
            .await;
        assert!(!file.exists(), "{file:?}");
    }
    for number in 0..200 {
        fs::write(worker.path(&format!("tasks/3/bundle/rootfs/{number}")), "").unwrap();
    }
    worker
        .executor
        .relieve(shortage(Resource::Inodes, 100))
        .await;
    assert!(!worker.path("tasks/3/bundle").exists());
}

#[tokio::test]
async fn a_container_knows_its_own_name() {
    let worker = TestWorker::new();
    let handle = worker.start(worker.script(1, "exit 0")).await;
    worker.wait(1, &handle).await;
    let hosts = worker.read("1/bundle/hosts");
    assert!(hosts.ends_with("\n127.0.1.1 web-1\n"), "{hosts}");
    assert!(hosts.contains("localhost"), "{hosts}");
}

#[tokio::test]
async fn tasks_with_data_on_disk_are_listed() {
    let worker = TestWorker::new();
    let handle = worker.start(worker.script(12, "exit 0")).await;
    worker.wait(12, &handle).await;
    fs::create_dir(worker.path("tasks/3")).unwrap();
    fs::create_dir(worker.path("tasks/else")).unwrap();
    assert_eq!(
        worker.executor.tasks_with_data().await,
        [TaskId(3), TaskId(12)]
    );
    worker.executor.remove_data(TaskId(12)).await;
    assert_eq!(worker.executor.tasks_with_data().await, [TaskId(3)]);
}

#[tokio::test]
async fn the_path_of_an_image_has_no_symbolic_link() {
    let worker = TestWorker::new();
    std::os::unix::fs::symlink(worker.root.path(), worker.path("link")).unwrap();
    for (kind, path) in [
        ("rootfs", "link/image"),
        ("rootfs", "link/"),
        ("oci", "link"),
    ] {
        let image = format!("{kind}:{}", worker.path(path).display());
        let refusal = worker.prepare(&image).await.unwrap_err();
        let has_text = refusal.message.contains("link is a symbolic link");
        assert!(has_text && refusal.is_permanent, "{refusal:?}");
    }
}

#[tokio::test]
async fn the_digests_of_a_private_image_do_not_get_it_from_the_cache() {
    let mut worker = TestWorker::new();
    let manifest = worker.registry.put("h/private:1", &json!({}), ("a", "1"));
    worker.executor.store.secret = Some("login".to_owned());
    worker.prepare("h/private:1").await.unwrap();
    worker.executor.store.secret = None;
    {
        let mut shelved = worker.registry.0.lock().unwrap();
        shelved.blobs.clear();
        let copy = Bytes::from(manifest);
        shelved.manifests.insert("other/copy:1".to_owned(), copy);
    }
    let refusal = worker.prepare("other/copy:1").await.unwrap_err();
    assert!(refusal.message.contains("no such blob"), "{refusal:?}");
}

#[tokio::test]
async fn a_worker_without_a_network_for_containers_starts_none() {
    let worker = TestWorker::new();
    let refusing = Networking::Refused("install nftables".to_owned());
    let mut executor = worker.again();
    executor.process.networking = refusing;
    let started = executor.start(worker.script(1, "exit 0"), 1, Vec::new());
    assert_eq!(started.await.unwrap_err().message, "install nftables");
}
