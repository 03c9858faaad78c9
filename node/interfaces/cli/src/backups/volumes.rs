//! What the commands of `backup` say about volumes and images.

use crate::{CommandOutput, Exit, printable, table};
use backup::Manifest;
use serde_json::json;
use std::collections::BTreeMap;

/// Adds to `answer` which of `all` volumes a backup has. It fails if a chosen one is missing.
pub fn describe(answer: &mut CommandOutput, manifest: &Manifest, all: &[String]) {
    let mut left_out = all.to_vec();
    for stored in &manifest.volumes {
        let name = &stored.name;
        if let Some(why) = &stored.error {
            answer.text += &format!("FAILED: volume {name}: {}\n", printable(why));
            answer.exit = Exit::CheckFailed;
            continue;
        }
        left_out.retain(|other| other != name);
        let pause = match stored.pause_ms {
            None | Some(0) => String::new(),
            Some(ms) => format!(", writers paused for {ms} ms"),
        };
        let [size, added] = [stored.bytes, stored.added_bytes()].map(table::size);
        answer.text += &format!("in the backup: volume {name} ({size}, {added} added){pause}\n");
        if let Some(snapshot) = stored.snapshot.filter(|snapshot| snapshot.lost_blobs > 0) {
            answer.text += &format!(
                "WARNING: the storage had lost {} chunks of volume {name}; this backup is complete, but earlier ones may not be\n",
                snapshot.lost_blobs
            );
        }
        if stored.changed_files > 0 {
            answer.text += &format!(
                "WARNING: {} files of volume {name} changed during the copy: a database in it may be corrupt\n",
                stored.changed_files
            );
        }
    }
    if !left_out.is_empty() {
        answer.text += &format!(
            "not in the backup: the files of these volumes: {}\n",
            left_out.join(", ")
        );
    }
    for image in manifest.images.configs.keys() {
        answer.text += &format!("in the backup: image {image}\n");
    }
    for (image, why) in &manifest.images.errors {
        answer.text += &format!("FAILED: image {image}: {}\n", printable(why));
        answer.exit = Exit::CheckFailed;
    }
    for (topic, why) in manifest.topics.iter().flat_map(|topics| &topics.errors) {
        answer.text += &format!("FAILED: topic {topic}: {}\n", printable(why));
        answer.exit = Exit::CheckFailed;
    }
    answer.json["images"] = json!(Vec::from_iter(manifest.images.configs.keys()));
    answer.json["images_failed"] = json!(manifest.images.errors);
    answer.json["volumes"] = json!(manifest.volumes);
    answer.json["volumes_left_out"] = json!(left_out);
}

pub(super) fn restored(
    noun: &str,
    results: BTreeMap<String, Result<String, String>>,
) -> CommandOutput {
    let (mut text, mut rows) = (String::new(), Vec::new());
    for (name, result) in &results {
        let (Ok(message) | Err(message)) = result;
        let prefix = if result.is_ok() { "" } else { "FAILED: " };
        text += &format!("{prefix}{noun} {name}: {}\n", printable(message));
        rows.push(json!({ "name": name, "has_files": result.is_ok(), "message": message }));
    }
    if results.is_empty() {
        text += &format!("the backup has no {noun}s\n");
    }
    CommandOutput::of_check(
        json!({ (format!("{noun}s")): rows }),
        text,
        results.values().all(Result::is_ok),
    )
}
