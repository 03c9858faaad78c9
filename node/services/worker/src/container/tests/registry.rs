//! An image registry in memory, which can be slow, corrupt or down.

use crate::container::image::Digest;
use bytes::Bytes;
use futures::StreamExt;
use rt::images::{Blob, Error, ImagesDriver};
use rt::net::BoxFuture;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// An in-memory registry.
#[derive(Clone, Default)]
pub(super) struct TestRegistry(pub(super) Arc<Mutex<Shelved>>);

#[derive(Default)]
pub(super) struct Shelved {
    /// Manifests by reference.
    pub(super) manifests: BTreeMap<String, Bytes>,
    /// Blobs by digest.
    pub(super) blobs: BTreeMap<String, Bytes>,
    /// Whether the registry is down.
    pub(super) is_away: bool,
    /// Number of requests for blobs.
    pub(super) asked: usize,
    /// Blobs that are not delivered while they are listed here.
    stuck: Vec<String>,
}

impl TestRegistry {
    pub(super) fn blob_of(&self, kind: &str, bytes: &[u8]) -> serde_json::Value {
        let digest = Digest::of(bytes).to_string();
        let mut shelved = self.0.lock().unwrap();
        shelved
            .blobs
            .insert(digest.clone(), Bytes::copy_from_slice(bytes));
        json!({ "mediaType": kind, "digest": digest, "size": bytes.len() })
    }

    /// Adds an image with one file under `reference`.
    pub(super) fn put(
        &self,
        reference: &str,
        config: &serde_json::Value,
        file: (&str, &str),
    ) -> Vec<u8> {
        let layer = self.blob_of("application/vnd.oci.image.layer.v1.tar", &archive(&[file]));
        let config = json!({ "config": config }).to_string();
        let config = self.blob_of(
            "application/vnd.oci.image.config.v1+json",
            config.as_bytes(),
        );
        let manifest = json!({ "config": config, "layers": [layer] }).to_string();
        let mut shelved = self.0.lock().unwrap();
        shelved
            .manifests
            .insert(reference.to_owned(), Bytes::from(manifest.clone()));
        manifest.into_bytes()
    }

    pub(super) fn put_layers(&self, reference: &str, layers: &[Vec<u8>], diff_ids: &[Digest]) {
        let layers = Vec::from_iter(layers.iter().map(|layer| self.blob_of("layer.tar", layer)));
        let diff_ids = Vec::from_iter(diff_ids.iter().map(Digest::to_string));
        let config = json!({ "rootfs": { "diff_ids": diff_ids } }).to_string();
        let config = self.blob_of("config", config.as_bytes());
        let manifest = json!({ "config": config, "layers": layers }).to_string();
        let mut shelved = self.0.lock().unwrap();
        shelved
            .manifests
            .insert(reference.to_owned(), manifest.into());
    }

    /// Adds an image whose layer is not delivered.
    pub(super) fn put_slow(&self, reference: &str) {
        self.put(reference, &json!({}), ("a", "slow"));
        let layer = Digest::of(&archive(&[("a", "slow")])).to_string();
        self.0.lock().unwrap().stuck.push(layer);
    }
}

impl ImagesDriver for TestRegistry {
    fn manifest(&self, image: &str) -> BoxFuture<'static, Result<Bytes, Error>> {
        let shelved = self.0.lock().unwrap();
        let found = shelved.manifests.get(image).cloned();
        let answer = if shelved.is_away {
            Err(Error::Unreachable("away".to_owned()))
        } else {
            found.ok_or_else(|| Error::Refused(format!("there is no {image}")))
        };
        Box::pin(async { answer })
    }

    fn blob(&self, _: &str, digest: &str) -> BoxFuture<'static, Result<Blob, Error>> {
        let mut shelved = self.0.lock().unwrap();
        shelved.asked += 1;
        let found = shelved.blobs.get(digest).cloned();
        let (registry, digest) = (self.clone(), digest.to_owned());
        Box::pin(async move {
            while registry.0.lock().unwrap().stuck.contains(&digest) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            let bytes = found.ok_or_else(|| Error::Refused("no such blob".to_owned()))?;
            let piece = |piece: &[u8]| Ok(Bytes::copy_from_slice(piece));
            let pieces: Vec<_> = bytes.chunks(100).map(piece).collect();
            Ok(futures::stream::iter(pieces).boxed())
        })
    }
}

/// An archive of files.
pub(super) fn archive(files: &[(&str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        builder
            .append_data(&mut header, name, text.as_bytes())
            .unwrap();
    }
    builder.into_inner().unwrap()
}
