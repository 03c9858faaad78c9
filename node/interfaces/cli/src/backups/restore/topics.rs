//! The topics of `backup restore` and `cluster recover`: what they lack.

use restore::{Contents, Created, PartitionLoss, RestoredPartition};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use topics::OFFSETS;

pub fn names(partitions: &[RestoredPartition]) -> Vec<String> {
    let names = partitions.iter().map(|one| one.topic.clone());
    let names: BTreeSet<String> = names.filter(|name| name != OFFSETS).collect();
    names.into_iter().collect()
}

/// Lists the partitions that may lack records. `missing` says why some have none.
pub fn losses(partitions: &[RestoredPartition], missing: &str) -> String {
    let all = partitions.iter().map(|one| PartitionLoss {
        topic: one.topic.clone(),
        number: one.number,
        contents: one.contents,
    });
    let lossy = all.filter(|one| one.contents != Contents::Complete);
    describe_losses(&lossy.collect::<Vec<_>>(), missing)
}

/// As [`losses`], also before the partitions are written.
pub fn describe_losses(partitions: &[PartitionLoss], missing: &str) -> String {
    let incomplete =
        "may have lost their last records: no intact majority of their replicas is left";
    let empty = format!("are empty and begin at offset 0: {missing}");
    let mut text = String::new();
    for (contents, what) in [
        (Contents::Incomplete, incomplete),
        (Contents::Missing, &*empty),
    ] {
        let mut topics: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for one in partitions.iter().filter(|one| one.contents == contents) {
            let numbers = topics.entry(&one.topic).or_default();
            numbers.push(one.number.to_string());
        }
        if !topics.is_empty() {
            text += &format!("WARNING: these partitions {what}.\n");
        }
        for (topic, numbers) in topics {
            text += &match topic {
                OFFSETS => "  the offsets of consumer groups\n".to_owned(),
                _ => format!("  topic {topic}: {}\n", numbers.join(", ")),
            };
        }
    }
    text
}

/// What the operator must do for recovered partitions that have records in remote storage.
pub fn remote_storage(partitions: &[RestoredPartition], created: &Created) -> String {
    let remote = partitions.iter().filter(|one| one.has_remote_segments);
    let topics = names(&remote.cloned().collect::<Vec<_>>()).join(", ");
    let (old, new) = (&created.from.cluster, created.cluster);
    if topics.is_empty() {
        String::new()
    } else {
        format!(
            "WARNING: these topics have records in remote storage: {topics}.\n  Copy the directory {old}/ there to {new}/. Until then, consumers cannot read them.\n"
        )
    }
}

pub fn to_json(partitions: &[RestoredPartition]) -> Value {
    let partitions = partitions.iter().map(|one| {
        json!({
            "topic": one.topic, "partition": one.number, "contents": word(one.contents),
            "start_offset": one.start, "end_offset": one.end,
            "has_remote_segments": one.has_remote_segments,
        })
    });
    partitions.collect()
}

pub fn losses_json(losses: &[PartitionLoss]) -> Value {
    let to_json = |one: &PartitionLoss| {
        let contents = word(one.contents);
        json!({ "topic": one.topic, "partition": one.number, "contents": contents })
    };
    losses.iter().map(to_json).collect()
}

fn word(contents: Contents) -> &'static str {
    match contents {
        Contents::Complete => "complete",
        Contents::Incomplete => "incomplete",
        Contents::Missing => "missing",
    }
}
