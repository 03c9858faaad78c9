//! The topics of `backup restore` and `cluster recover`: what they lack.

use backup::restored::Created;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use stream::backup::{Contents, PartitionLoss, RestoredPartition};
use topics::OFFSETS;

pub fn names(partitions: &[RestoredPartition]) -> Vec<String> {
    let names = partitions.iter().map(|partition| partition.topic.clone());
    let names: BTreeSet<String> = names.filter(|name| name != OFFSETS).collect();
    names.into_iter().collect()
}

/// Lists the partitions that may lack records. `missing` says why some have none.
pub fn losses(partitions: &[RestoredPartition], missing: &str) -> String {
    let all = partitions.iter().map(|partition| PartitionLoss {
        topic: partition.topic.clone(),
        number: partition.number,
        contents: partition.contents,
    });
    let lossy = all.filter(|loss| loss.contents != Contents::Complete);
    describe_losses(&lossy.collect::<Vec<_>>(), missing)
}

/// As [`losses`], also before the partitions are written.
pub fn describe_losses(partitions: &[PartitionLoss], missing: &str) -> String {
    let incomplete = "may have lost their last records: no quorum of intact replicas is left, or \
                      `backup restore-topic` had not finished";
    let empty = format!("are empty and begin at offset 0: {missing}");
    let mut text = String::new();
    for (contents, what) in [
        (Contents::Incomplete, incomplete),
        (Contents::Missing, &*empty),
    ] {
        let mut topics: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for partition in partitions
            .iter()
            .filter(|partition| partition.contents == contents)
        {
            let numbers = topics.entry(&partition.topic).or_default();
            numbers.push(partition.number.to_string());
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
    let remote = partitions
        .iter()
        .filter(|partition| partition.has_remote_segments);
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
    let partitions = partitions.iter().map(|partition| {
        json!({
            "topic": partition.topic, "partition": partition.number, "contents": word(partition.contents),
            "start_offset": partition.start, "end_offset": partition.end,
            "has_remote_segments": partition.has_remote_segments,
        })
    });
    partitions.collect()
}

pub fn losses_json(losses: &[PartitionLoss]) -> Value {
    let to_json = |loss: &PartitionLoss| {
        let contents = word(loss.contents);
        json!({ "topic": loss.topic, "partition": loss.number, "contents": contents })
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
