//! What `backup ls` and `backup verify` print.

use crate::backups::topics as backup_topics;
use crate::context::CommandOutput;
use crate::exit::Exit;
use crate::table;
use backup::Manifest;
use backup::archive::ListedBackup;
use backup::log::{LogPart, VerifiedLog, after};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The result for a backup with an intact snapshot. `damaged` describes its damaged partitions.
pub(crate) fn verified(
    (manifest, bytes): (&Manifest, u64),
    damaged: &[String],
    log: &VerifiedLog,
) -> (Exit, CommandOutput) {
    let (name, index) = (manifest.object_name(), manifest.index);
    let mut json = to_json(manifest, bytes);
    let mut text = if damaged.is_empty() {
        let topics = backup_topics::summary(manifest);
        format!("backup {name} is intact: entry {index}, topics: {topics}\n")
    } else {
        json["damaged"] = json!(damaged.join("; "));
        damaged.join("\n") + "\n"
    };
    text += &backup_topics::transactions_warning(manifest);
    let damaged_parts: Vec<String> = log.damaged.iter().map(ToString::to_string).collect();
    for why in &damaged_parts {
        text += &format!("archived log: {why}\n");
    }
    let mut gaps = Vec::new();
    for gap in &log.gaps {
        let (first, last) = (gap.first, gap.last);
        let advice = match gap.is_in_backup {
            true => "a newer backup has their changes",
            false => "put the missing objects back, or create a new backup",
        };
        text += &format!("the archived log lacks the entries {first} to {last}: {advice}\n");
        gaps.push(json!({ "first": first, "last": last, "in_newer_backup": gap.is_in_backup }));
    }
    text += &format!(
        "it can be restored up to entry {} ({}), with {} archived entries\n",
        log.last,
        table::time(log.last_ms),
        log.last.0 - index.0
    );
    json["log"] = json!({
        "last_entry": log.last, "last_ms": log.last_ms, "gaps": gaps, "damaged": damaged_parts,
    });
    let exit = match damaged.is_empty() && log.is_intact() {
        true => Exit::Ok,
        false => Exit::CheckFailed,
    };
    (exit, CommandOutput { json, text })
}

pub(crate) fn listing(listed: &[ListedBackup], log: &[LogPart]) -> CommandOutput {
    let row = |one: &ListedBackup| {
        let name = one.object.name.clone();
        let size = table::size(one.object.bytes);
        match &one.manifest {
            Ok(manifest) => vec![
                name,
                table::time(manifest.time_ms),
                manifest.index.to_string(),
                size,
                backup_topics::summary(manifest),
                keys_of(manifest),
                manifest.tag.clone().unwrap_or_else(|| "-".to_owned()),
            ],
            Err(error) => {
                let dash = || "-".to_owned();
                vec![
                    name,
                    dash(),
                    dash(),
                    size,
                    dash(),
                    dash(),
                    error.to_string(),
                ]
            }
        }
    };
    let heading = [
        "name",
        "taken",
        "last entry",
        "size",
        "topics",
        "secrets",
        "tag",
    ];
    let json = listed.iter().map(|one| match &one.manifest {
        Ok(manifest) => to_json(manifest, one.object.bytes),
        Err(error) => json!({ "name": one.object.name, "damaged": error.to_string() }),
    });
    let mut text = table::table(&heading, listed.iter().map(row));
    // The last archived entry after the newest backup of each cluster.
    let mut newest = BTreeMap::new();
    for manifest in listed.iter().filter_map(|one| one.manifest.as_ref().ok()) {
        let known = newest.entry(manifest.cluster).or_insert(manifest.index);
        *known = manifest.index.max(*known);
    }
    let mut logs = Vec::new();
    for (cluster, index) in newest {
        if let Some(last) = after(log, cluster, index).last() {
            text += &format!(
                "the log of {cluster} is archived up to entry {}\n",
                last.last
            );
            logs.push(json!({ "cluster": cluster, "last_entry": last.last }));
        }
    }
    CommandOutput {
        json: json!({ "backups": json.collect::<Vec<Value>>(), "logs": logs }),
        text,
    }
}

pub(crate) fn to_json(manifest: &Manifest, bytes: u64) -> Value {
    let mut json = serde_json::to_value(manifest).unwrap_or_default();
    json["name"] = json!(manifest.object_name());
    json["bytes"] = json!(bytes);
    json
}

/// Whether the backup contains the key of the secrets.
pub(crate) fn keys_of(manifest: &Manifest) -> String {
    let text = match manifest.sealed.is_empty() {
        true => "no key",
        false => "sealed",
    };
    text.to_owned()
}
