//! The files of containers and their worker.

use super::*;
use std::os::unix::fs::MetadataExt;

#[tokio::test]
async fn an_image_damaged_by_a_power_loss_is_created_again() {
    let yard = TestWorker::new();
    let first = yard.shelf.put("h/web:1", &json!({}), ("a", "contents"));
    let pinned = format!("h/web@{}", Digest::of(&first));
    let manifest = (pinned.clone(), Bytes::from(first));
    yard.shelf.0.lock().unwrap().manifests.extend([manifest]);
    yard.prepare(&pinned).await.unwrap();
    for one in fs::read_dir(yard.path("images/unpacked")).unwrap() {
        fs::write(one.unwrap().path().join("image.json"), "").unwrap();
    }
    yard.prepare(&pinned).await.unwrap();
    assert_eq!(yard.read("9/bundle/rootfs/a"), "contents");
    for one in fs::read_dir(yard.path("images/refs")).unwrap() {
        fs::write(one.unwrap().path(), "").unwrap();
    }
    yard.prepare(&pinned).await.unwrap();
    assert_eq!(yard.read("9/bundle/rootfs/a"), "contents");
}

#[tokio::test]
async fn a_failed_copy_of_an_image_leaves_nothing_behind() {
    let yard = TestWorker::new();
    let image_config = json!({ "User": "nobody" });
    yard.shelf.put("h/web:1", &image_config, ("a", "1"));
    let refusal = yard.prepare("h/web:1").await.unwrap_err();
    let says = refusal.message.contains("not in the image's /etc/passwd");
    assert!(says && refusal.is_permanent, "{refusal:?}");
    assert!(!yard.path("tasks/9/bundle.tmp").exists());
}

#[tokio::test]
async fn a_new_volume_is_owned_by_the_images_user() {
    let yard = TestWorker::new();
    if !yard.executor.runtime.is_root() {
        return; // Only root can change owners.
    }
    let image_config = json!({ "User": "1001:7", "Cmd": ["true"] });
    yard.shelf.put("h/web:1", &image_config, ("a", "1"));
    let mut spec = Spec::new("web", &[]);
    spec.image = Some("h/web:1".to_owned());
    spec.volumes.push(data());
    let owner = || {
        let told = fs::metadata(yard.path("volumes/data")).unwrap();
        (told.uid(), told.gid())
    };
    let handle = yard.start(Arc::new(assignment(1, spec.clone()))).await;
    yard.wait(1, &handle).await;
    assert_eq!(owner(), (1001, 7));
    // A volume with files keeps its owner.
    std::os::unix::fs::chown(yard.path("volumes/data"), Some(0), Some(0)).unwrap();
    fs::write(yard.path("volumes/data/x"), "").unwrap();
    let handle = yard.start(Arc::new(assignment(2, spec))).await;
    yard.wait(2, &handle).await;
    assert_eq!(owner(), (0, 0));
}

#[tokio::test]
async fn a_container_is_not_started_without_its_volume() {
    let yard = TestWorker::new();
    let mut writer = Arc::unwrap_or_clone(yard.script(1, "exit 0"));
    Arc::make_mut(&mut writer.spec).volumes.push(data());
    let writer = Arc::new(writer);
    let handle = yard.start(Arc::clone(&writer)).await;
    yard.wait(1, &handle).await;
    fs::remove_dir(yard.path("volumes/data")).unwrap();
    let again = yard.executor.start(writer, 2, Vec::new()).await;
    let refusal = again.unwrap_err();
    let says = refusal.message.contains("its directory is missing");
    assert!(says && !refusal.is_permanent, "{refusal:?}");
    assert!(!yard.path("volumes/data").exists());
}

#[tokio::test]
async fn a_container_knows_its_own_name() {
    let yard = TestWorker::new();
    let handle = yard.start(yard.script(1, "exit 0")).await;
    yard.wait(1, &handle).await;
    let hosts = yard.read("1/bundle/hosts");
    assert!(hosts.ends_with("\n127.0.1.1 web-1\n"), "{hosts}");
    assert!(hosts.contains("localhost"), "{hosts}");
}

#[tokio::test]
async fn tasks_with_data_on_disk_are_listed() {
    let yard = TestWorker::new();
    let handle = yard.start(yard.script(12, "exit 0")).await;
    yard.wait(12, &handle).await;
    fs::create_dir(yard.path("tasks/3")).unwrap();
    fs::create_dir(yard.path("tasks/else")).unwrap();
    assert_eq!(
        yard.executor.tasks_with_data().await,
        [TaskId(3), TaskId(12)]
    );
    yard.executor.remove_data(TaskId(12)).await;
    assert_eq!(yard.executor.tasks_with_data().await, [TaskId(3)]);
}
