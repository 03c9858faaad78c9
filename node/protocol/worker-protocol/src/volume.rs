//! Requests of managers for the files of a volume. Each one may be repeated.
//!
//! A request and its response are a line of JSON, followed by a part of a tar archive, or of the
//! records of a block image.

use crate::assignment::Attachment;
use base::types::TaskId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The path of the requests on the worker.
pub const PATH: &str = "/v1/volumes";
/// Longest part of an archive.
pub const PART_BYTES_MAX: usize = 1 << 20;
/// The end of an archive. Alone, it is an archive without files.
pub const ARCHIVE_END: &[u8] = &[0; 1024];
/// The offset and the length of an [`image_record`] are multiples of this.
pub const IMAGE_BLOCK_BYTES: usize = 4 << 10;
/// The most data in an [`image_record`].
pub const IMAGE_RECORD_BYTES_MAX: usize = 2 << 20;
/// The record without data, which ends an image.
pub const IMAGE_END: &[u8] = &[0; 12];
/// The longest output of an [`Action::Check`].
pub const CHECK_OUTPUT_BYTES_MAX: usize = 4 << 10;
/// The bit in the length of a [`zeros_record`].
pub const ZEROS_FLAG: u32 = 1 << 31;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// See [`crate::assignment::volume_dir`].
    pub dir: String,
    pub action: Action,
    /// Set if the copy is replicated. The worker mounts it for the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicated: Option<Attachment>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Read(Read),
    Write(Write),
    /// The same for the records of an ext4 image of this size. The copy may become complete only
    /// some time after the last part, and the offset grows until then. Workers of 0.2 refuse this.
    WriteImage {
        write: Write,
        image_bytes: u64,
    },
    /// The same for the [`crate::delta`] of an archive against the local copy `base`, which no task
    /// has.
    WriteDelta {
        write: Write,
        base: TaskId,
    },
    /// The same for records that change a replicated copy in place. They may come in any order.
    WritePatch(Write),
    /// Reads the fingerprints of that copy, with all records so far. The parts are the messages of
    /// [`crate::segments`].
    ComparePatch,
    /// Checks and repairs the file system of a replicated copy, once for each attachment. When
    /// that is complete, the part of the response is the output, as text.
    Check,
    /// Deletes the copy for good, when no task has it.
    Delete,
    Snapshot(Snapshot),
    /// Reads the copy for a backup, in the session of a [`Snapshot`]. The parts are the messages of
    /// [`crate::segments`]. Workers of 0.2 refuse this.
    Segments {
        session: u64,
    },
    /// The copy's writers are frozen on another worker. The part is a JSON list of the tasks whose
    /// health checks pause for a few seconds.
    SuspendChecks,
    /// Reads all files of a copy that no task has, once per session. The part of the response is
    /// their checksum.
    Checksum {
        session: u64,
    },
}

/// Adds the copy to a session whose archives are all of one point in time. The first [`Read`] of
/// the session takes the snapshot; parts are empty until it is ready. Workers of 0.1 refuse this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub session: u64,
    /// Whether the session must exist already.
    pub joins: bool,
    /// How long the writers may be frozen.
    pub pause_max_ms: u64,
    /// Freezes nobody, and fails if the files change.
    pub is_dump: bool,
    /// See [`Read::is_lost`].
    pub is_lost: bool,
}

/// Returns the next part of an archive of the copy, or the last part again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    /// Chosen by the caller.
    pub session: u64,
    /// Begins the session, and returns no part.
    pub may_begin: bool,
    pub offset: u64,
    /// Whether no task may have the volume.
    pub is_exclusive: bool,
    /// Whether it was on an earlier disk. Then a missing directory is not an empty volume.
    pub is_lost: bool,
}

/// Adds a part to a new copy. A part at another offset than the expected one has no effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// Another session begins anew, unless the copy is complete.
    pub session: u64,
    pub offset: u64,
    pub is_last: bool,
    /// The limit of the copy. Zero: none.
    pub size_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// Where the next part begins.
    pub offset: u64,
    /// The archive has ended. After a write or a deletion: the result is durable.
    pub is_complete: bool,
    /// Files and directories that have changed between the first read and their own.
    pub changed_files: u64,
    /// How long the writers were frozen. Only a part of a snapshot has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_ms: Option<u64>,
    /// Whether the writers are frozen now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_frozen: bool,
}

impl Progress {
    pub const COMPLETE: Progress = Progress {
        offset: 0,
        is_complete: true,
        changed_files: 0,
        pause_ms: None,
        is_frozen: false,
    };
}

/// A record of an image import: the offset (8 bytes) and the length (4), little-endian, and the
/// data, which must not be empty. Records ascend, and what none of them covers is zero.
pub fn image_record(offset: u64, data: &[u8]) -> Vec<u8> {
    let len = u32::try_from(data.len()).expect("a record has at most 2 MiB");
    [&offset.to_le_bytes()[..], &len.to_le_bytes(), data].concat()
}

/// A record of an import in place that frees blocks. It has no data.
pub fn zeros_record(blocks: Range<u64>) -> Vec<u8> {
    let len = u32::try_from(blocks.end - blocks.start).expect("a record has at most 2 MiB");
    let flagged = len | ZEROS_FLAG;
    [&blocks.start.to_le_bytes()[..], &flagged.to_le_bytes()].concat()
}

pub fn encode(head: &impl Serialize, part: &[u8]) -> Vec<u8> {
    let head = serde_json::to_vec(head).expect("a head is plain data");
    [&head[..], b"\n", part].concat()
}

pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Option<(T, &[u8])> {
    let end = body.iter().position(|byte| *byte == b'\n')?;
    Some((serde_json::from_slice(&body[..end]).ok()?, &body[end + 1..]))
}
