//! Prints the log in readable form, for debugging. Read-only; works on corrupt logs too.

use super::disk::Dir;
use super::scan::scan;
use super::{Error, RecoveryStatus};
use std::fmt;
use std::path::Path;

/// A record and its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InspectedRecord {
    pub segment: u64,
    /// Offset of the record's batch in the segment file, bytes.
    pub offset: u64,
    pub batch: u64,
    /// The record in readable form.
    pub record: String,
}

impl fmt::Display for InspectedRecord {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (segment, offset, batch) = (self.segment, self.offset, self.batch);
        write!(
            out,
            "{segment:>6} {offset:>10} batch {batch:>8}  {}",
            self.record
        )
    }
}

/// The log in readable form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// The anchor's claim; empty for a directory without a log.
    pub anchor: String,
    /// Numbers of all segment files, live or not.
    pub files: Vec<u64>,
    /// Every record before the end or the corruption, oldest first.
    pub items: Vec<InspectedRecord>,
    pub verdict: RecoveryStatus,
}

/// Reads and describes the log in `path`. Changes nothing.
pub fn inspect(path: &Path) -> Result<Inspection, Error> {
    let dir = Dir::open(path).map_err(Error::reading("the log's directory"))?;
    let mut items = Vec::new();
    let found = scan(&dir, &mut |batch, record| {
        items.push(InspectedRecord {
            segment: batch.place.segment,
            offset: batch.place.offset(),
            batch: batch.batch,
            record: record.to_string(),
        });
        Ok(())
    })?;
    let anchor = found.claim.map(|claim| {
        format!(
            "segments {}..={}, first batch {}, synced up to batch {}",
            claim.first_segment, claim.newest_segment, claim.first_batch, claim.synced
        )
    });
    Ok(Inspection {
        anchor: anchor.unwrap_or_default(),
        files: found.files,
        items,
        verdict: found.verdict,
    })
}
