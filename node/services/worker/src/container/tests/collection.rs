//! Shared layers, and their collection.

use super::*;
use api_types::images::ImageStatus;

impl TestWorker {
    pub(super) fn entries(&self, part: &str) -> Vec<PathBuf> {
        let listed = fs::read_dir(self.path("images").join(part)).unwrap();
        listed.map(|entry| entry.unwrap().path()).collect()
    }

    /// Returns when the files are deleted.
    pub(super) fn prune(&self, needs: &[(&str, ImagePriority)]) {
        let uses = needs.iter().map(|(image, need)| ImageUse {
            image: (*image).to_owned(),
            secret: None,
            stack: None,
            need: *need,
        });
        self.executor.retain_images(uses.collect());
        let collector = &self.executor.store.collector;
        collector
            .collect(crate::image_cache::Trigger::Prune, drop)
            .unwrap();
    }

    /// Pulls `h/app:VERSION`, whose lower layer all versions share.
    async fn pull_version(&self, version: &str) -> Result<(), ExecutorError> {
        let base = archive(&[("lib/a", "shared"), ("lib/old", "1")]);
        let own = archive(&[("version", version), ("lib/.wh.old", "")]);
        let image = format!("h/app:{version}");
        let ids = [Digest::of(&base), Digest::of(&own)];
        self.registry.put_layers(&image, &[base, own], &ids);
        self.executor.pull(image, None).await
    }
}

#[tokio::test]
async fn versions_share_layers_and_a_prune_keeps_the_needed_ones_whole() {
    use ImageStatus::{InUse, Rollback, Standby};
    let worker = TestWorker::new();
    for version in ["1", "2", "3", "4"] {
        worker.pull_version(version).await.unwrap();
    }
    assert_eq!(worker.registry.0.lock().unwrap().asked, 1 + 4 * 2);
    let counts = || ["layers", "manifests", "blobs"].map(|part| worker.entries(part).len());
    assert_eq!(counts(), [5, 4, 0]);
    let pruned = worker.executor.prune_images().await.unwrap();
    assert_eq!(
        pruned.images, 0,
        "the worker does not know yet what it needs"
    );
    fs::create_dir_all(worker.path("images/layers/tmp-crashed/rootfs")).unwrap();
    worker.prune(&[
        ("h/app:2", ImagePriority::Standby),
        ("h/app:3", ImagePriority::Rollback),
        ("h/app:4", ImagePriority::Current),
    ]);
    assert_eq!(counts(), [4, 3, 0]);
    let mut images = worker.executor.images().await.unwrap().images;
    images.sort_by_key(|image| image.name.clone());
    let statuses = Vec::from_iter(images.iter().map(|image| image.status));
    assert_eq!(statuses, [Standby, Rollback, InUse]);
    worker.registry.0.lock().unwrap().is_away = true;
    worker.prepare("h/app:3").await.unwrap();
    let files = ["version", "lib/a"].map(|name| worker.read(&format!("9/bundle/rootfs/{name}")));
    assert_eq!(files, ["3", "shared"]);
    assert!(!worker.path("tasks/9/bundle/rootfs/lib/old").exists());
    worker.prune(&[]);
    assert_eq!(counts(), [0, 0, 0]);
}

#[tokio::test]
async fn without_room_a_pull_fails_and_a_stored_image_still_starts() {
    let mut worker = TestWorker::new();
    worker.pull_version("1").await.unwrap();
    worker.prune(&[("h/app:1", ImagePriority::Standby)]);
    worker.executor.store.collector.reserve_bytes = Some(1 << 60);
    let why = worker.pull_version("2").await.unwrap_err().message;
    assert!(why.contains("must stay free"), "{why}");
    worker.prepare("h/app:1").await.unwrap();
}

#[tokio::test]
async fn a_layer_cannot_take_the_diff_id_of_another() {
    let worker = TestWorker::new();
    let ids = [Digest::of(&archive(&[("a", "good")]))];
    worker
        .registry
        .put_layers("h/evil:1", &[archive(&[("a", "evil")])], &ids);
    let refusal = worker.prepare("h/evil:1").await.unwrap_err();
    assert!(refusal.message.contains("tampered"), "{refusal:?}");
    assert!(worker.entries("layers").is_empty());
}

#[tokio::test]
async fn a_layer_is_served_as_its_archive_and_only_with_its_own_image() {
    use worker_protocol::image_source::{ImageTicket, PART_BYTES_MAX};
    let worker = TestWorker::new();
    let (name, text) = ("long/".repeat(30) + "file", "text".repeat(1 << 20));
    let layers = [archive(&[(&*name, &*text), ("empty", ""), (".wh.a", "")])];
    worker.registry.put_layers("h/big:1", &layers, &[]);
    worker.prepare("h/big:1").await.unwrap();
    let record = worker.entries("layers")[0].join("tar-split.gz");
    assert!(fs::metadata(record).unwrap().len() < 1_000);
    worker.pull_version("1").await.unwrap();
    let read = |image: &str, offset: u64| {
        worker.executor.read_blob(BlobRequest {
            ticket: ImageTicket::new(Default::default(), image, None, base::types::Incarnation(1)),
            digest: Digest::of(&layers[0]).to_string(),
            offset,
        })
    };
    let (first, rest) = layers[0].split_at(PART_BYTES_MAX as usize);
    // The repeated request finds no cursor.
    for (offset, expected) in [(0, first), (PART_BYTES_MAX, rest), (PART_BYTES_MAX, rest)] {
        let part = read("h/big:1", offset).await.unwrap();
        assert!(part.bytes == expected && part.size == layers[0].len() as u64);
    }
    assert!(read("h/app:1", 0).await.is_err());
}

#[tokio::test]
async fn an_image_of_version_0_1_stays_usable_until_it_is_collected() {
    let worker = TestWorker::new();
    let manifest = worker.registry.put("h/old:1", &json!({}), ("a", "1"));
    worker.registry.0.lock().unwrap().is_away = true;
    let (digest, reference) = (Digest::of(&manifest), Digest::of(b"h/old:1"));
    let record = json!({ "digest": digest, "config": {} }).to_string();
    for (name, bytes) in [
        (format!("refs/{}", reference.hex()), &manifest[..]),
        (
            format!("unpacked/{}/image.json", digest.hex()),
            record.as_bytes(),
        ),
        (format!("unpacked/{}/rootfs/a", digest.hex()), &b"1"[..]),
    ] {
        let file = worker.path("images").join(name);
        files::make_parent(&file).unwrap();
        fs::write(file, bytes).unwrap();
    }
    worker.prune(&[("h/old:1", ImagePriority::Rollback)]);
    worker.prepare("h/old:1").await.unwrap();
    assert_eq!(worker.read("9/bundle/rootfs/a"), "1");
    worker.prune(&[]);
    assert!(worker.entries("unpacked").is_empty());
}

#[tokio::test]
async fn an_upload_sends_only_what_its_stack_lacks_and_the_newest_two_are_held() {
    let worker = TestWorker::new();
    let (executor, mut pushed) = (&worker.executor, Vec::new());
    for (stack, version, expected) in [("a", "1", 2), ("a", "2", 1), ("a", "3", 1), ("b", "3", 2)] {
        let layers = [archive(&[("lib", "1")]), archive(&[("version", version)])];
        let ids = layers.each_ref().map(|layer| Digest::of(layer).to_string());
        let config = Bytes::from(json!({ "rootfs": { "diff_ids": ids } }).to_string());
        let digest = Digest::of(&image::manifest_of(&config).unwrap().0);
        let (image, mut sent) = (format!("seaworthy.local/{stack}/app@{digest}"), 0);
        loop {
            let request = UploadRequest::Store {
                image: image.clone(),
                sources: Vec::new(),
            };
            let diff_id = match executor.upload(request, config.clone()).await.unwrap() {
                UploadStatus::Stored => break,
                UploadStatus::InProgress => continue,
                UploadStatus::Missing { diff_ids } => diff_ids[0].clone(),
            };
            let layer = layers[usize::from(diff_id == ids[1])].clone();
            let request = UploadRequest::Write {
                image: image.clone(),
                diff_id,
                offset: 0,
                is_last: true,
            };
            executor.upload(request, layer.into()).await.unwrap();
            sent += 1;
        }
        assert_eq!(sent, expected, "{stack} {version}");
        pushed.push(image);
        // File times are coarse.
        executor.clock.sleep(Duration::from_millis(30)).await;
    }
    worker.prune(&[]);
    assert!(worker.prepare(&pushed[0]).await.is_err());
    worker.prepare(&pushed[1]).await.unwrap();
    assert_eq!(worker.read("9/bundle/rootfs/version"), "2");
    assert!(worker.entries("uploads").is_empty());
}
