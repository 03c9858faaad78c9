//! What a restore loses, in entries and in time.

use crate::table;
use backup::fetched::FetchedBackup;
use backup::manifest::Manifest;
use serde_json::{Value, json};

/// The difference between a restored state and the cluster that made the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    /// Entries after the restored state that the storage or the cluster has.
    pub entries: u64,
    /// Whether the cluster has responded. Otherwise it may have had more entries.
    pub is_exact: bool,
    /// Time of the restored state, milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Its age, milliseconds. The cluster may have ended earlier.
    pub age_ms: u64,
    /// Those of the entries that the storage has.
    pub discarded_entries: u64,
    /// The time that they cover, milliseconds.
    pub discarded_ms: u64,
    /// The age of the records of topics; none without topics.
    pub records_age_ms: Option<u64>,
}

impl Loss {
    /// The loss after `entries` of the archived log, whose last command has the time `last_ms`.
    pub fn new(backup: &FetchedBackup, entries: u64, last_ms: u64, now_ms: u64) -> Loss {
        let manifest = &backup.manifest;
        let (restored, (stored, stored_ms)) = (manifest.index.0 + entries, backup.stored);
        let newest = stored.0.max(backup.cluster_entry.unwrap_or(0));
        let since_ms = complete_until_ms(manifest, last_ms);
        let discarded_entries = stored.0.saturating_sub(restored);
        let has_records = !backup.topics.partitions.is_empty();
        Loss {
            entries: newest.saturating_sub(restored),
            is_exact: backup.cluster_entry.is_some(),
            since_ms,
            age_ms: now_ms.saturating_sub(since_ms),
            discarded_entries,
            discarded_ms: match discarded_entries {
                0 => 0,
                _ => stored_ms.saturating_sub(since_ms),
            },
            records_age_ms: has_records.then(|| now_ms.saturating_sub(backup.topics.time_ms)),
        }
    }

    pub fn describe(&self) -> String {
        let entries = match (self.is_exact, self.entries) {
            (true, count) => format!("{count} entries"),
            (false, 0) => "an unknown number of entries (the cluster is unreachable)".to_owned(),
            (false, count) => format!("at least {count} entries (the cluster is unreachable)"),
        };
        let (age_s, since) = (self.age_ms.div_ceil(1000), table::time(self.since_ms));
        let mut text = format!("up to {age_s} s (since {since}), {entries}");
        if let Some(age_ms) = self.records_age_ms {
            text += &format!("; topic records: up to {} s", age_ms.div_ceil(1000));
        }
        text
    }

    /// Adds its fields to the output of a command.
    pub fn add_to(&self, json: &mut Value) {
        json["loss_ms"] = json!(self.age_ms);
        json["loss_entries"] = json!(self.is_exact.then_some(self.entries));
        json["discarded_entries"] = json!(self.discarded_entries);
        json["discarded_ms"] = json!(self.discarded_ms);
        json["records_loss_ms"] = json!(self.records_age_ms);
    }
}

/// The time until which a restored state has all acknowledged writes. A snapshot can lack those
/// that arrived while it was written.
fn complete_until_ms(manifest: &Manifest, last_ms: u64) -> u64 {
    manifest.started_ms.max(last_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loss_begins_when_the_snapshot_was_requested() {
        let manifest = json!({
            "cluster": base::types::ClusterId(1), "index": 7, "term": 2, "revision": 0,
            "time_ms": 61_000, "started_ms": 1_000, "node": "n1", "members": [], "version": "",
            "snapshot_bytes": 0, "snapshot_checksum": "",
        });
        let manifest: Manifest = serde_json::from_value(manifest).unwrap();
        assert_eq!(complete_until_ms(&manifest, 0), 1_000);
        assert_eq!(complete_until_ms(&manifest, 30_000), 30_000);
    }
}
