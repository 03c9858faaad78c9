//! The log of a container, as its shim writes it: with exact times, and rotated by renaming.
//!
//! The files are those of [`super::logs`]. Beside each one, `*.stamps` has a record for each write:
//! the length of the file after it, and the time in microseconds. A lock on the directory keeps
//! readers from seeing half a rotation.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "task logs; runs in a shim or on an I/O thread"
)]

use super::logs::{base, part, set_base};
use serde::{Deserialize, Serialize};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const STAMP_BYTES: u64 = 16;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LogLimits {
    /// Size of a file, with its times, at which the next one begins.
    pub file_bytes: u64,
    /// Number of older files.
    pub kept: usize,
}

/// Appends to the log of one stream.
pub struct LogWriter {
    path: PathBuf,
    limits: LogLimits,
    /// The log and its times. None until they could be opened.
    files: Option<[File; 2]>,
}

impl LogWriter {
    pub fn new(path: PathBuf, limits: LogLimits) -> Self {
        let files = open(&path).ok();
        LogWriter {
            path,
            limits,
            files,
        }
    }

    /// After an error, `bytes` may be lost. Later writes try again.
    pub fn write(&mut self, bytes: &[u8], wall_us: u64) -> io::Result<()> {
        let [mut log, mut stamps] = self.files.take().map_or_else(|| open(&self.path), Ok)?;
        // Not remembered: the worker truncates the files when the disk is full.
        let mut length = log.metadata()?.len();
        if length + stamps.metadata()?.len() >= self.limits.file_bytes {
            let lock = lock_file(&self.path)?;
            // A worker that hangs while it reads must not stop the container.
            if lock.try_lock().is_ok() {
                self.rotate(length)?;
                ([log, stamps], length) = (open(&self.path)?, 0);
            }
        }
        // The time comes first, so that readers find one for each byte.
        let stamp = [length + bytes.len() as u64, wall_us].map(u64::to_le_bytes);
        stamps.write_all(stamp.as_flattened())?;
        log.write_all(bytes)?;
        self.files = Some([log, stamps]);
        Ok(())
    }

    fn rotate(&self, length: u64) -> io::Result<()> {
        set_base(&self.path, base(&self.path).saturating_add(length))?;
        for number in (0..=self.limits.kept).rev() {
            let from = if number == 0 {
                self.path.clone()
            } else {
                part(&self.path, number)
            };
            let to = part(&self.path, number + 1);
            for (from, to) in [(stamps_path(&from), stamps_path(&to)), (from, to)] {
                let moved = if number == self.limits.kept {
                    fs::remove_file(from)
                } else {
                    fs::rename(from, to)
                };
                match moved {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

fn open(path: &Path) -> io::Result<[File; 2]> {
    let mut options = OpenOptions::new();
    options.create(true).append(true).mode(0o600);
    let stamps = options.open(stamps_path(path))?;
    Ok([options.open(path)?, stamps])
}

/// Locked exclusively during a rotation of the log `path`.
pub(super) fn lock_file(path: &Path) -> io::Result<File> {
    File::open(path.parent().unwrap_or(path))
}

pub(super) fn stamps_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".stamps");
    name.into()
}

/// One write to a log file.
#[derive(Clone, Copy)]
pub(super) struct Stamp {
    /// Position after its last byte.
    pub(super) end: u64,
    pub(super) wall_us: u64,
}

/// The times of one log file.
pub(super) struct Stamps(File);

impl Stamps {
    /// None if no shim has written the log file `path`.
    pub(super) fn of(path: &Path) -> Option<Self> {
        File::open(stamps_path(path)).ok().map(Stamps)
    }

    /// The writes, from the last one for which `is_before` holds. A binary search.
    pub(super) fn starting(self, is_before: impl Fn(Stamp) -> bool) -> impl Iterator<Item = Stamp> {
        let (mut low, mut high) = (
            0,
            self.0.metadata().map_or(0, |file| file.len() / STAMP_BYTES),
        );
        while low + 1 < high {
            let middle = u64::midpoint(low, high);
            if self.get(middle).is_some_and(&is_before) {
                low = middle;
            } else {
                high = middle;
            }
        }
        (low..).map_while(move |index| self.get(index))
    }

    fn get(&self, index: u64) -> Option<Stamp> {
        let mut record = [[0; 8]; 2];
        self.0
            .read_exact_at(record.as_flattened_mut(), index * STAMP_BYTES)
            .ok()?;
        let [end, wall_us] = record.map(u64::from_le_bytes);
        Some(Stamp { end, wall_us })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::logs::{LogQuery, LogStart, LogStream, read};

    #[test]
    fn lines_keep_their_offsets_and_times_through_rotations() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("stdout.log");
        // Three lines in a file.
        let mut writer = LogWriter::new(
            path.clone(),
            LogLimits {
                file_bytes: 54,
                kept: 1,
            },
        );
        for second in 0..8 {
            writer
                .write(format!("{second}\n").as_bytes(), second * 1_000_000)
                .unwrap();
        }
        for (since, first) in [
            (LogStart::Offset(0), 3),
            (LogStart::Offset(10), 5),
            (LogStart::AgoMs(4_500), 4),
            (LogStart::AgoMs(1_500), 7),
            (LogStart::AgoMs(0), 8),
        ] {
            let query = LogQuery {
                is_kept: false,
                stream: LogStream::Stdout,
                tail: None,
                since: Some(since),
                timestamps: true,
            };
            let page = read(&path, &query, 8_000).unwrap();
            let line = |second| format!("1970-01-01T00:00:0{second}.000000Z {second}\n");
            assert_eq!(page.bytes, String::from_iter((first..8).map(line)));
            assert_eq!((page.from_offset, page.next_offset), (2 * first, 16));
        }
    }
}
