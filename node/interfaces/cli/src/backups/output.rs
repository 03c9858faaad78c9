//! What the commands of `backup` print.

use crate::{CommandOutput, Exit, printable, table};
use backup::Manifest;
use backup::archive::ListedBackup;
use backup::log::{LogPart, after};
use backup::records::PartName;
use backup::usage::{Usage, added_bytes};
use cluster_types::backup_schedule::NotPruned;
use operator::backups::Created;
use operator::backups::adopt::Adoption;
use operator::backups::archive::Archived;
use operator::backups::fetch::Verified;
use operator::backups::restore_topic::RestoredTopic;
use operator::backups::topics::names;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use topics::OFFSETS;

pub(crate) fn created(created: &Created) -> CommandOutput {
    let Created {
        manifest,
        object,
        removed,
        not_pruned,
        volumes,
    } = created;
    let rows = [
        ("backup", object.name.clone()),
        ("cluster", manifest.cluster.to_string()),
        ("last entry", manifest.index.to_string()),
        ("taken on", manifest.node.clone()),
        ("added", table::size(added_bytes(manifest, object.bytes))),
        ("encrypted", encryption_of(manifest)),
        ("topics", topics_of(manifest)),
        ("removed", removed.len().to_string()),
    ];
    let mut text = table::pairs(&rows) + "the stored backup was read back and is intact";
    if manifest
        .volumes
        .iter()
        .any(|volume| volume.snapshot.is_some())
    {
        text += "; of its volumes, only daily samples are read back";
    }
    text += "\n";
    let left_out = manifest.topics.iter().flat_map(|topics| &topics.left_out);
    let left_out: Vec<&str> = left_out.map(String::as_str).collect();
    if !left_out.is_empty() {
        text += &format!(
            "not in the backup: the records of {}\n",
            left_out.join(", ")
        );
    }
    text += &transactions_warning(manifest);
    text += encryption_warning(manifest);
    let mut json = to_json(manifest, object.bytes);
    json["removed"] = json!(removed);
    json["not_pruned"] = json!(not_pruned);
    let mut answer = CommandOutput::new(json, text);
    match not_pruned {
        None => {}
        Some(NotPruned::Denied) => {
            answer.text += "nothing was pruned, because these credentials may not delete\n";
        }
        Some(NotPruned::Failed(why)) => {
            answer.text += &format!("FAILED: pruning: {}\n", printable(why));
            answer.exit = Exit::CheckFailed;
        }
    }
    super::volumes::describe(&mut answer, manifest, volumes);
    answer
}

pub(crate) fn verified(verified: &Verified) -> CommandOutput {
    let (manifest, bytes, damaged, log) = match verified {
        Verified::Readable {
            manifest,
            bytes,
            damaged,
            log,
        } => (manifest, *bytes, damaged, log),
        Verified::Unreadable { name, error } => {
            let json = json!({ "name": name, "damaged": error.to_string() });
            let text = format!("{error}\n");
            return CommandOutput::of_check(json, text, false);
        }
    };
    let (name, index) = (manifest.object_name(), manifest.index);
    let mut json = to_json(manifest, bytes);
    let mut text = if damaged.is_empty() {
        let topics = topics_of(manifest);
        format!("backup {name} is intact: entry {index}, topics: {topics}\n")
    } else {
        json["damaged"] = json!(damaged.join("; "));
        damaged.join("\n") + "\n"
    };
    text += &transactions_warning(manifest);
    let corrupt_parts: Vec<String> = log.damaged.iter().map(ToString::to_string).collect();
    for why in &corrupt_parts {
        text += &format!("archived log: {why}\n");
    }
    let mut gaps = Vec::new();
    for gap in &log.gaps {
        let (first, last) = (gap.first, gap.last);
        let advice = if gap.is_in_backup {
            "a newer backup has their changes"
        } else {
            "put the missing objects back, or create a new backup"
        };
        text += &format!("the archived log is missing entries {first} to {last}: {advice}\n");
        gaps.push(json!({ "first": first, "last": last, "in_newer_backup": gap.is_in_backup }));
    }
    text += &format!(
        "it can be restored up to entry {} ({}), with {} archived entries\n",
        log.last,
        table::time(log.last_ms),
        log.last.0 - index.0
    );
    json["log"] = json!({
        "last_entry": log.last, "last_ms": log.last_ms, "gaps": gaps, "damaged": corrupt_parts,
    });
    let mut answer = CommandOutput::of_check(json, text, damaged.is_empty() && log.is_intact());
    let chosen = Vec::from_iter(manifest.volumes.iter().map(|stored| stored.name.clone()));
    super::volumes::describe(&mut answer, manifest, &chosen);
    answer
}

pub(crate) fn listing(
    listed: &[ListedBackup],
    log: &[LogPart],
    records: &[(PartName, u64)],
    usage: Usage,
) -> CommandOutput {
    let row = |backup: &ListedBackup| {
        let name = backup.object.name.clone();
        match &backup.manifest {
            Ok(manifest) => vec![
                name,
                table::time(manifest.time_ms),
                manifest.index.to_string(),
                table::size(added_bytes(manifest, backup.object.bytes)),
                topics_of(manifest),
                volumes_of(manifest),
                encryption_of(manifest),
                table::or_dash(manifest.tag.as_ref()),
            ],
            Err(error) => {
                let dash = || "-".to_owned();
                vec![
                    name,
                    dash(),
                    dash(),
                    table::size(backup.object.bytes),
                    dash(),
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
        "added",
        "topics",
        "volumes",
        "encrypted",
        "tag",
    ];
    let json = listed.iter().map(|backup| match &backup.manifest {
        Ok(manifest) => to_json(manifest, backup.object.bytes),
        Err(error) => json!({ "name": backup.object.name, "damaged": error.to_string() }),
    });
    let mut text = table::table(&heading, listed.iter().map(row));
    for backup in listed {
        for (what, _) in backup.manifest.iter().flat_map(Manifest::failures) {
            text += &format!("{} is missing the {what}\n", backup.object.name);
        }
    }
    // The last archived entry after the newest backup of each cluster.
    let mut newest = BTreeMap::new();
    for manifest in listed
        .iter()
        .filter_map(|backup| backup.manifest.as_ref().ok())
    {
        let known = newest.entry(manifest.cluster).or_insert(manifest.index);
        *known = manifest.index.max(*known);
    }
    let mut logs = Vec::new();
    for (cluster, index) in newest {
        if let Some((last, _)) = records.iter().rfind(|(part, _)| part.cluster == cluster) {
            let time = table::time(last.time_ms);
            text +=
                &format!("the last archived change of the topics of {cluster} is from {time}\n");
        }
        if let Some(last) = after(log, cluster, index).last() {
            text += &format!(
                "the log of {cluster} is archived up to entry {}\n",
                last.last
            );
            logs.push(json!({ "cluster": cluster, "last_entry": last.last }));
        }
    }
    text += &format!(
        "the storage holds {}, of which {} were added in the last 24 hours\n",
        table::size(usage.total_bytes),
        table::size(usage.last_day_bytes)
    );
    let json = json!({
        "backups": json.collect::<Vec<Value>>(),
        "logs": logs,
        "total_bytes": usage.total_bytes,
        "last_day_bytes": usage.last_day_bytes,
    });
    CommandOutput::new(json, text)
}

fn to_json(manifest: &Manifest, bytes: u64) -> Value {
    let mut json = serde_json::to_value(manifest).unwrap_or_default();
    json["name"] = json!(manifest.object_name());
    json["bytes"] = json!(bytes);
    json["added_bytes"] = json!(added_bytes(manifest, bytes));
    json
}

fn encryption_of(manifest: &Manifest) -> String {
    let text = if manifest.is_encrypted() {
        "yes"
    } else if manifest.sealed.is_empty() {
        "no"
    } else {
        "only secrets"
    };
    text.to_owned()
}

/// A line that says why a new backup is plaintext; empty if it is not.
fn encryption_warning(manifest: &Manifest) -> &'static str {
    match manifest.recovery_key {
        _ if manifest.is_encrypted() => "",
        None => "the backup is not encrypted: create a recovery key with `seaworthy backup key`\n",
        Some(_) => "the backup is not encrypted: that needs `seaworthy cluster upgrade`\n",
    }
}

/// The first names of the volumes in a backup.
fn volumes_of(manifest: &Manifest) -> String {
    const NAMES_MAX: usize = 4;

    let stored = manifest.volumes.iter().filter(|it| it.error.is_none());
    let names = Vec::from_iter(stored.map(|volume| volume.name.as_str()));
    match names.len() {
        0 => "none".to_owned(),
        1..=NAMES_MAX => names.join(", "),
        count => format!(
            "{}, {} more",
            names[..NAMES_MAX].join(", "),
            count - NAMES_MAX
        ),
    }
}

/// A line that names the topics whose transactions a restore may have in part; empty if none.
fn transactions_warning(manifest: &Manifest) -> String {
    let all = manifest.topics.iter().flat_map(|topics| &topics.partitions);
    let later = all.filter(|partition| partition.has_later_commits);
    let names: BTreeSet<&str> = later.map(|partition| &*partition.topic).collect();
    if names.is_empty() {
        return String::new();
    }
    format!(
        "WARNING: transactions that wrote to {} during the backup may be incomplete in it; to \
         avoid that, stop their producers and create another backup\n",
        Vec::from_iter(names).join(", ")
    )
}

/// The number of topics in a backup, and their size.
fn topics_of(manifest: &Manifest) -> String {
    let Some(topics) = &manifest.topics else {
        return "none".to_owned();
    };
    let bytes: u64 = topics
        .partitions
        .iter()
        .map(|partition| partition.bytes)
        .sum();
    let earlier = topics
        .partitions
        .iter()
        .flat_map(|partition| &partition.earlier);
    let size = match earlier.map(|objects| objects.bytes).sum::<u64>() {
        0 => table::size(bytes),
        earlier => format!(
            "{}, {} new",
            table::size(bytes + earlier),
            table::size(bytes)
        ),
    };
    let text = format!("{} ({size})", names(&topics.partitions).len());
    match topics
        .left_out
        .iter()
        .filter(|name| *name != OFFSETS)
        .count()
    {
        0 => text,
        count => format!("{text}, {count} left out"),
    }
}

pub(crate) fn adoption(adoption: &Adoption, yes: bool) -> CommandOutput {
    let Adoption {
        is_adopted,
        workers,
        rows,
        silent,
        unused,
    } = adoption;
    let listed = rows.iter().map(|row| {
        vec![
            row.worker.clone(),
            row.service.clone(),
            row.task.to_string(),
            row.outcome.word().to_owned(),
        ]
    });
    let mut text = if !rows.is_empty() {
        table::table(&["worker", "service", "task", "then"], listed)
    } else if silent.len() == *workers {
        "no worker responds\n".to_owned()
    } else {
        "the workers that respond have no tasks\n".to_owned()
    };
    for (worker, why) in silent {
        text += &format!(
            "worker {worker} does not respond ({why}): its tasks are replaced if it does not register in time after the adoption\n"
        );
    }
    for (worker, dir) in unused {
        text += &format!(
            "worker {worker} keeps volumes/{dir}, but this cluster does not know it: the volume starts empty (docs/reference/backups.md says how to use the old files)\n"
        );
    }
    if yes {
        text += "workers of the old cluster may register now; see: seaworthy node ls\n";
    } else if !is_adopted {
        text += "nothing was changed; to accept the workers, add --yes\n";
    }
    let tasks = rows.iter().map(|row| {
        json!({ "worker": row.worker, "service": row.service, "task": row.task, "then": row.outcome.word() })
    });
    let unused = unused.iter();
    let unused = unused.map(|(worker, dir)| json!({ "worker": worker, "dir": dir }));
    let silent = silent.iter().map(|(worker, _)| worker);
    let json = json!({
        "adopted": is_adopted,
        "tasks": tasks.collect::<Vec<Value>>(),
        "unused_volumes": unused.collect::<Vec<Value>>(),
        "no_response": silent.collect::<Vec<_>>(),
    });
    CommandOutput::new(json, text)
}

pub(crate) fn archived(archived: &Archived) -> CommandOutput {
    let Archived {
        cluster,
        last,
        stored,
    } = archived;
    CommandOutput::new(
        json!({ "cluster": cluster, "last_entry": last, "stored": stored }),
        format!("{stored} entries stored; the log is archived up to entry {last}\n"),
    )
}

pub(crate) fn restored_topic(topic: &str, restored: &RestoredTopic) -> CommandOutput {
    let RestoredTopic {
        backup,
        time_ms,
        partitions,
    } = restored;
    let (mut rows, mut listed) = (Vec::new(), Vec::new());
    for (number, offsets) in partitions {
        let (start, end) = (offsets.start, offsets.end);
        rows.push(vec![number.to_string(), start.to_string(), end.to_string()]);
        listed.push(json!({ "partition": number, "start_offset": start, "end_offset": end }));
    }
    let text = format!(
        "{}topic {topic} is restored as of {}; new records continue from its end offsets\n",
        table::table(&["partition", "start", "end"], rows.into_iter()),
        table::time(*time_ms)
    );
    let json =
        json!({ "topic": topic, "backup": backup, "time_ms": time_ms, "partitions": listed });
    CommandOutput::new(json, text)
}
