//! Task logs, with bounded size: a file that grows too long is rotated by copy and truncate.
//!
//! Only the two files that the worker opens for a task are rotated ([`LogStream::file_name`]). All
//! other files in the task's directory belong to the task, whatever their names. The logs of
//! containers are only read here: their shims write and rotate them ([`super::log_writer`]).
//!
//! A task's process outlives the worker and keeps its log files open, so a file cannot be renamed
//! under it. Instead its beginning is copied and then removed from the file
//! (`FALLOC_FL_COLLAPSE_RANGE`, on ext4 and XFS), which loses no lines. On other file systems the
//! file is truncated after a last check for new lines; lines written in the microseconds between
//! the check and the truncation are lost. Between two rotations a file may exceed its limit.
//!
//! Offsets count from the first byte that the task ever wrote. Next to each truncated file,
//! `*.log.base` contains the number of bytes before the file's current beginning. So readers
//! continue at their last offset, in older parts if necessary, and recognise a gap by the returned
//! offset. Readers can also start at a time ([`log_index`]). After a power loss between truncation
//! and the update of the base, some bytes may count twice.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "task logs; runs on an I/O thread, and on a simulated disk in the simulator"
)]

use crate::files::log_index;
use crate::files::log_writer::{Stamp, Stamps, lock_file, stamps_path};
use api_types::logs::PAGE_BYTES_MAX;
use bytes::Bytes;
use rustix::fs::FallocateFlags;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

/// The shortest log that is deleted to free disk space, bytes. If all logs are shorter, something
/// else fills the disk.
const WORTH_BYTES_MIN: u64 = 64 << 10;
/// Checks for new lines before a file is truncated. Without a limit, the log of a task that writes
/// constantly would never be truncated.
const LAST_LOOKS_MAX: usize = 8;
/// The end of the year 9999. A corrupt file may have later times, which cannot be printed.
const WALL_US_MAX: u64 = 253_402_300_799_000_000;

/// An output stream of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogStream {
    Stdout,
    Stderr,
}

impl LogStream {
    /// Name of the log file.
    pub fn file_name(self) -> &'static str {
        match self {
            LogStream::Stdout => "stdout.log",
            LogStream::Stderr => "stderr.log",
        }
    }
}

/// A request for a part of a task's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogQuery {
    pub stream: LogStream,
    /// Number of last lines, as many as fit into a page; `None`: as many bytes as fit. Ignored if
    /// `since` is set.
    pub tail: Option<usize>,
    /// Where the page begins.
    pub since: Option<LogStart>,
    /// Whether each line begins with its time and a space. Offsets do not count these bytes.
    pub timestamps: bool,
    /// Whether the task was deleted: see [`super::kept_logs`].
    pub is_kept: bool,
}

/// Where a page of a log begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogStart {
    /// At this offset: bytes since the task's first byte.
    Offset(u64),
    /// At the output written this many milliseconds ago. May begin earlier, by up to one interval
    /// of `task_log_check`.
    AgoMs(u64),
}

/// A part of a task's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPage {
    pub bytes: Bytes,
    /// Offset of the first byte. Greater than the requested offset if that part was deleted.
    pub from_offset: u64,
    /// Offset of the next page.
    pub next_offset: u64,
}

/// Rotates the log files below `tasks` (one directory per task) that are longer than `bytes_max`,
/// keeps `kept` older parts of each, and records the length of each file at `wall_ms`. An error on
/// one file does not stop the others; the first error is returned.
pub(crate) fn rotate_all(
    tasks: &Path,
    bytes_max: u64,
    kept: usize,
    wall_ms: u64,
) -> io::Result<()> {
    let mut first = Ok(());
    for dir in entries(tasks)? {
        for file in outputs(&dir).filter(|file| file.is_file() && Stamps::of(file).is_none()) {
            let noted = note_time(&file, wall_ms);
            first = first.and(noted).and(rotate(&file, bytes_max, kept));
        }
    }
    first
}

/// Deletes task logs below `tasks` because the disk is full: all older parts or, if there are none,
/// the contents of the longest current file. Returns a description, or `None` if no log is long
/// enough.
pub(crate) fn free_space(tasks: &Path) -> io::Result<Option<String>> {
    free_space_of(&entries(tasks)?)
}

/// The length of all logs in a task's directory, with their timestamps.
pub(crate) fn bytes_of(dir: &Path) -> u64 {
    let length = |file: &Path| fs::metadata(file).ok().map(|metadata| metadata.len());
    let with_stamps = |file: &Path| Some(length(file)? + length(&stamps_path(file)).unwrap_or(0));
    let with_parts = |output: PathBuf| {
        let older = (1..).map_while(|number| with_stamps(&part(&output, number)));
        older.chain(with_stamps(&output)).sum::<u64>()
    };
    outputs(dir).map(with_parts).sum()
}

/// Like [`free_space`], for these task directories.
pub(crate) fn free_space_of(dirs: &[PathBuf]) -> io::Result<Option<String>> {
    let (mut older, mut present) = (Vec::new(), Vec::new());
    // A file that was removed meanwhile is ignored.
    let with_length = |file: PathBuf| Some((fs::metadata(&file).ok()?.len(), file));
    for dir in dirs {
        present.extend(outputs(dir).filter_map(with_length));
        for output in outputs(dir) {
            let numbers = (1..).map(|number| part(&output, number));
            older.extend(numbers.map_while(with_length));
        }
    }
    if !older.is_empty() {
        let bytes: u64 = older.iter().map(|(length, _)| length).sum();
        for (_, file) in &older {
            fs::remove_file(file)?;
            drop(fs::remove_file(stamps_path(file))); // Only containers have one.
        }
        return Ok(Some(format!("deleted {bytes} bytes of older task logs")));
    }
    let longest = present.into_iter().max();
    let Some((length, file)) = longest.filter(|(length, _)| *length >= WORTH_BYTES_MIN) else {
        return Ok(None);
    };
    let before = base(&file);
    OpenOptions::new().write(true).open(&file)?.set_len(0)?;
    if let Ok(stamps) = OpenOptions::new().write(true).open(stamps_path(&file)) {
        stamps.set_len(0)?;
    }
    // Only now is there space for the base file. A reader in between sees offsets that go back.
    set_base(&file, before.saturating_add(length))?;
    Ok(Some(format!(
        "deleted {length} bytes of {}",
        file.display()
    )))
}

/// Sorted entries of a directory; empty if the directory does not exist.
fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let listed = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed?,
    };
    let mut paths: Vec<PathBuf> = Vec::new();
    for entry in listed {
        paths.push(entry?.path());
    }
    paths.sort_unstable();
    Ok(paths)
}

/// Paths of a task's log files, whether they exist or not.
fn outputs(dir: &Path) -> impl Iterator<Item = PathBuf> {
    [LogStream::Stderr, LogStream::Stdout]
        .map(|tell| dir.join(tell.file_name()))
        .into_iter()
}

/// Path of an older part of a log. Part 1 is the newest.
pub(super) fn part(file: &Path, number: usize) -> PathBuf {
    file.with_extension(format!("log.{number}"))
}

/// Records the current length of a file.
fn note_time(file: &Path, wall_ms: u64) -> io::Result<()> {
    let end = base(file).saturating_add(fs::metadata(file)?.len());
    log_index::note(file, wall_ms, parts(file)[0].0, end)
}

/// Rotates one file if it is too long.
fn rotate(file: &Path, bytes_max: u64, kept: usize) -> io::Result<()> {
    if fs::metadata(file)?.len() <= bytes_max {
        return Ok(());
    }
    for number in (1..kept).rev() {
        match fs::rename(part(file, number), part(file, number + 1)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    let before = base(file);
    let mut output = OpenOptions::new().read(true).write(true).open(file)?;
    // Without older parts to keep, nothing is copied.
    let mut copy: Box<dyn Write> = match kept {
        0 => Box::new(io::sink()),
        _ => {
            let mut private = OpenOptions::new();
            private.write(true).create(true).truncate(true).mode(0o600);
            Box::new(private.open(part(file, 1))?)
        }
    };
    let whole = output.metadata()?;
    // At least one byte stays: the kernel rejects a range that reaches to the end of the file.
    let blocks = whole.len().saturating_sub(1) / whole.blksize();
    let start = blocks * whole.blksize();
    let mut copied = io::copy(&mut (&output).take(start), &mut copy)?;
    if copied == start && start > 0 {
        set_base(file, before.saturating_add(start))?;
        match rustix::fs::fallocate(&output, FallocateFlags::COLLAPSE_RANGE, 0, start) {
            Ok(()) => return Ok(()),
            // Not supported by this file system.
            Err(_) => set_base(file, before)?,
        }
    }
    copied += io::copy(&mut output, &mut copy)?;
    // Lines written between the last check and the truncation are lost, so everything else is done
    // before.
    let mut new = prepare_base(file, before.saturating_add(copied))?;
    for _ in 0..LAST_LOOKS_MAX {
        let late = io::copy(&mut output, &mut copy)?;
        if late == 0 {
            break;
        }
        copied += late;
        new = prepare_base(file, before.saturating_add(copied))?;
    }
    fs::rename(new, base_path(file))?;
    output.set_len(0)
}

/// Path of the file with the number of bytes before a log's current beginning.
fn base_path(file: &Path) -> PathBuf {
    file.with_extension("log.base")
}

/// Number of bytes before a log's current beginning; 0 if it was never truncated.
pub(super) fn base(file: &Path) -> u64 {
    let text = fs::read_to_string(base_path(file)).unwrap_or_default();
    text.trim().parse().unwrap_or_default()
}

/// Writes the number of bytes before a log's current beginning.
pub(super) fn set_base(file: &Path, base: u64) -> io::Result<()> {
    fs::rename(prepare_base(file, base)?, base_path(file))
}

/// Writes the temporary file that [`set_base`] renames.
fn prepare_base(file: &Path, base: u64) -> io::Result<PathBuf> {
    let new = file.with_extension("log.base.tmp");
    fs::write(&new, base.to_string())?;
    Ok(new)
}

/// A log file and its older parts, oldest first, each with the offset of its first byte.
fn parts(file: &Path) -> Vec<(u64, PathBuf)> {
    let length = |path: &Path| fs::metadata(path).map(|found| found.len());
    let mut parts = vec![(base(file), file.to_owned())];
    for number in 1.. {
        let part = part(file, number);
        let Ok(length) = length(&part) else { break };
        let Some(first) = parts[0].0.checked_sub(length) else {
            break;
        };
        parts.insert(0, (first, part));
    }
    parts
}

/// Reads a page of the log in `file`. `wall_ms` is the current time.
pub(crate) fn read(file: &Path, query: &LogQuery, wall_ms: u64) -> io::Result<LogPage> {
    let lock = lock_file(file)?;
    // A task without an image can lock its directory itself, for any time.
    if file.with_file_name("bundle").join("rootfs").exists() {
        lock.lock_shared()?;
    }
    let end = base(file).saturating_add(fs::metadata(file)?.len());
    let parts = parts(file);
    let oldest = parts[0].0;
    let from = match query.since {
        Some(LogStart::Offset(offset)) => offset.clamp(oldest, end),
        Some(LogStart::AgoMs(ago)) => {
            offset_at(file, &parts, wall_ms.saturating_sub(ago)).clamp(oldest, end)
        }
        None => end.saturating_sub(PAGE_BYTES_MAX).max(oldest),
    };
    let mut bytes = Vec::new();
    for &(first, ref path) in &parts {
        let at = from.saturating_add(bytes.len() as u64);
        let room = PAGE_BYTES_MAX.saturating_sub(bytes.len() as u64);
        if at >= first && room > 0 {
            let mut part = File::open(path)?;
            part.seek(SeekFrom::Start(at - first))?;
            part.take(room.min(end.saturating_sub(at)))
                .read_to_end(&mut bytes)?;
        }
    }
    let next_offset = from.saturating_add(bytes.len() as u64);
    if let (Some(lines), None) = (query.tail, query.since) {
        bytes.drain(..bytes.len() - tail_len(&bytes, lines));
    }
    let from_offset = next_offset - bytes.len() as u64;
    if query.timestamps {
        bytes = with_times(
            &bytes,
            from_offset,
            stamps(file, &parts, from_offset),
            wall_ms,
        );
    }
    Ok(LogPage {
        from_offset,
        next_offset,
        bytes: bytes.into(),
    })
}

/// The offset that the log had at `wall_ms`.
fn offset_at(file: &Path, parts: &[(u64, PathBuf)], wall_ms: u64) -> u64 {
    let is_before = |stamp: Stamp| stamp.wall_us / 1_000 < wall_ms;
    let exact = parts.iter().rev().find_map(|(first, path)| {
        let last = Stamps::of(path)?.starting(is_before).next()?;
        is_before(last).then_some(first.saturating_add(last.end))
    });
    exact.unwrap_or_else(|| log_index::offset_at(file, wall_ms))
}

/// The writes to a log, with offsets as their ends. Most of those before `from` are left out.
fn stamps(file: &Path, parts: &[(u64, PathBuf)], from: u64) -> impl Iterator<Item = Stamp> {
    let exact = parts.iter().filter_map(move |(first, path)| {
        let placed = move |stamp: Stamp| Stamp {
            end: first.saturating_add(stamp.end),
            ..stamp
        };
        Some(
            Stamps::of(path)?
                .starting(move |stamp| placed(stamp).end <= from)
                .map(placed),
        )
    });
    exact.flatten().chain(log_index::stamps(file))
}

/// Puts its time before each line of `bytes`, which begin at `offset`.
fn with_times(
    bytes: &[u8],
    mut offset: u64,
    stamps: impl Iterator<Item = Stamp>,
    now_ms: u64,
) -> Vec<u8> {
    let (mut stamps, mut text) = (stamps.peekable(), Vec::new());
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        while stamps.next_if(|stamp| stamp.end <= offset).is_some() {}
        let wall_us = stamps.peek().map_or(now_ms * 1_000, |stamp| stamp.wall_us);
        let time = UNIX_EPOCH + Duration::from_micros(wall_us.min(WALL_US_MAX));
        text.extend(format!("{} ", humantime::format_rfc3339_micros(time)).bytes());
        text.extend(line);
        offset += line.len() as u64;
    }
    text
}

/// Length of the last `lines` lines. An incomplete last line counts.
fn tail_len(bytes: &[u8], lines: usize) -> usize {
    if lines == 0 {
        return 0;
    }
    let body = bytes.strip_suffix(b"\n").unwrap_or(bytes);
    let ends = body.iter().enumerate().rev();
    let mut ends = ends.filter(|(_, byte)| **byte == b'\n');
    match ends.nth(lines - 1) {
        Some((at, _)) => bytes.len() - at - 1,
        None => bytes.len(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn a_full_disk_deletes_older_parts_first_and_then_the_longest_log() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("7");
        fs::create_dir(&dir).unwrap();
        let long = usize::try_from(WORTH_BYTES_MIN).unwrap();
        fs::write(dir.join("stdout.log"), "x".repeat(2 * long)).unwrap();
        fs::write(dir.join("stdout.log.1"), "older").unwrap();
        fs::write(dir.join("stderr.log"), "y".repeat(long)).unwrap();
        fs::write(dir.join("config.json"), "z".repeat(3 * long)).unwrap();
        let length = |name: &str| fs::metadata(dir.join(name)).map(|found| found.len()).ok();
        let message = free_space(root.path()).unwrap().unwrap();
        assert!(message.contains("5 bytes of older"), "{message}");
        assert_eq!(
            (length("stdout.log.1"), length("stdout.log")),
            (None, Some(2 * WORTH_BYTES_MIN))
        );
        assert!(
            free_space(root.path())
                .unwrap()
                .unwrap()
                .contains("stdout.log")
        );
        assert_eq!(
            (length("stdout.log"), length("stderr.log")),
            (Some(0), Some(WORTH_BYTES_MIN))
        );
        assert_eq!(base(&dir.join("stdout.log")), 2 * WORTH_BYTES_MIN);
        assert!(free_space(root.path()).unwrap().is_some());
        assert_eq!(
            free_space(root.path()).unwrap(),
            None,
            "the remaining files are short, or no logs"
        );
        assert!(length("config.json").is_some());
        assert_eq!(free_space(&root.path().join("nowhere")).unwrap(), None);
    }

    #[test]
    fn a_long_file_is_rotated_and_old_parts_are_deleted() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("7");
        fs::create_dir(&dir).unwrap();
        let path = dir.join("stdout.log");
        let mut writer = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&path)
            .unwrap();
        for round in 0..5 {
            writer
                .write_all(format!("round {round} {}", "x".repeat(100)).as_bytes())
                .unwrap();
            rotate_all(root.path(), 50, 2, 0).unwrap();
        }
        writer.write_all(b"end").unwrap();
        rotate_all(root.path(), 50, 2, 0).unwrap();
        let mut names: Vec<_> = entries(&dir).unwrap();
        names.sort();
        let names: Vec<_> = names
            .iter()
            .map(|name| name.file_name().unwrap().to_str().unwrap())
            .collect();
        let wanted = [
            "stdout.log",
            "stdout.log.1",
            "stdout.log.2",
            "stdout.log.base",
            "stdout.log.times",
        ];
        assert_eq!(names, wanted);
        assert_eq!(fs::read_to_string(&path).unwrap(), "end");
        let part = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
        assert!(part("stdout.log.1").starts_with("round 4"));
        assert!(part("stdout.log.2").starts_with("round 3"));
    }

    #[test]
    fn other_files_of_the_task_are_never_touched() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("7");
        fs::create_dir(&dir).unwrap();
        let long = "x".repeat(2 * usize::try_from(WORTH_BYTES_MIN).unwrap());
        let own = ["LOG.log", "000012.log", "app.log", "app.log.1", "out.log"];
        for name in own {
            fs::write(dir.join(name), &long).unwrap();
        }
        fs::write(dir.join("stderr.log"), "short").unwrap();
        rotate_all(root.path(), 100, 2, 0).unwrap();
        assert_eq!(free_space(root.path()).unwrap(), None);
        for name in own {
            assert_eq!(fs::read_to_string(dir.join(name)).unwrap(), long, "{name}");
        }
        assert_eq!(
            entries(&dir).unwrap().len(),
            own.len() + 2,
            "stderr.log and its time index"
        );
    }

    /// A directory on a disk if possible: file systems in memory do not support COLLAPSE_RANGE.
    /// Also returns whether its file system does.
    fn dir_on_disk() -> (tempfile::TempDir, bool) {
        let root = tempfile::tempdir_in("/var/tmp").or_else(|_| tempfile::tempdir());
        let root = root.unwrap();
        let file = tempfile::tempfile_in(&root).unwrap();
        let block = file.metadata().unwrap().blksize();
        file.set_len(8 * block).unwrap();
        let collapsed = rustix::fs::fallocate(&file, FallocateFlags::COLLAPSE_RANGE, 0, block);
        (root, collapsed.is_ok())
    }

    #[test]
    fn a_rotation_leaves_the_last_block_in_place_where_the_file_system_can() {
        let (root, can_collapse) = dir_on_disk();
        let block = root.as_ref().metadata().unwrap().blksize();
        for (length, last) in [(3 * block + 100, 100), (3 * block, block), (block + 1, 1)] {
            let path = root.path().join(format!("{length}.log"));
            let bytes = Vec::from_iter((0..length).map(|at| (at % 251) as u8));
            fs::write(&path, &bytes).unwrap();
            rotate(&path, length, 1).unwrap();
            assert!(!part(&path, 1).exists(), "it is not too long");
            rotate(&path, length - 1, 1).unwrap();
            let [older, left] = [&part(&path, 1), &path].map(|file| fs::read(file).unwrap());
            assert_eq!(left.len() as u64, if can_collapse { last } else { 0 });
            assert_eq!(base(&path), older.len() as u64);
            assert!([older, left].concat() == bytes, "{length}");
        }
    }

    #[test]
    fn lines_written_during_a_rotation_are_kept() {
        let (root, is_whole) = dir_on_disk();
        let dir = root.path().join("7");
        fs::create_dir(&dir).unwrap();
        let path = dir.join("stdout.log");
        let mut options = OpenOptions::new();
        let writer = options.create(true).append(true).open(&path).unwrap();
        let lines = 200_000;
        std::thread::scope(|scope| {
            let writes = scope.spawn(|| {
                for number in 0..lines {
                    let line = format!("line {number}\n");
                    (&writer).write_all(line.as_bytes()).unwrap();
                }
            });
            while !writes.is_finished() {
                rotate_all(root.path(), 100 << 10, 1_000, 0).unwrap();
            }
        });
        let all: Vec<u8> = parts(&path)
            .iter()
            .flat_map(|(_, part)| fs::read(part).unwrap())
            .collect();
        let all = String::from_utf8(all).unwrap();
        let found = all.lines().count();
        let rotated = part(&path, 1).metadata().expect("the file was rotated");
        assert_eq!(rotated.mode() & 0o777, 0o600);
        if is_whole {
            let wanted: String = (0..lines)
                .map(|number| format!("line {number}\n"))
                .collect();
            assert!(all == wanted, "{found} lines");
        }
        // Elsewhere lines may be cut or missing, but none is repeated or out of order.
        let numbers = all.lines().filter_map(|line| line.strip_prefix("line "));
        let numbers = numbers.filter_map(|number| number.parse::<u32>().ok());
        assert!(numbers.is_sorted_by(|earlier, later| earlier < later));
    }

    #[test]
    fn a_reader_continues_at_its_offset_through_older_parts() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("7");
        fs::create_dir(&dir).unwrap();
        let path = dir.join("stdout.log");
        let write = |text: &str| {
            let mut file = OpenOptions::new()
                .create(true)
                .append(true)
                .open(&path)
                .unwrap();
            file.write_all(text.as_bytes()).unwrap();
        };
        let now = std::cell::Cell::new(1_000);
        let get = |tail, since| {
            let query = LogQuery {
                is_kept: false,
                stream: LogStream::Stdout,
                tail,
                since,
                timestamps: false,
            };
            let page = read(&path, &query, now.get()).unwrap();
            let text = String::from_utf8(page.bytes.to_vec()).unwrap();
            (page.from_offset, text, page.next_offset)
        };
        let page = |offset: Option<u64>, tail| get(tail, offset.map(LogStart::Offset));
        write("one\ntwo\n");
        assert_eq!(page(Some(4), None), (4, "two\n".to_owned(), 8));
        rotate_all(root.path(), 1, 2, now.get()).unwrap();
        assert_eq!(page(Some(8), None), (8, String::new(), 8), "no new output");
        now.set(2_000);
        write("three\n");
        assert_eq!(
            get(None, Some(LogStart::AgoMs(500))),
            (8, "three\n".to_owned(), 14)
        );
        assert_eq!(
            get(None, Some(LogStart::AgoMs(1_500))).0,
            0,
            "before the first index entry"
        );
        assert_eq!(page(Some(4), None), (4, "two\nthree\n".to_owned(), 14));
        rotate_all(root.path(), 1, 2, now.get()).unwrap();
        assert_eq!(get(None, Some(LogStart::AgoMs(0))), (14, String::new(), 14));
        write("four");
        assert_eq!(page(None, Some(2)), (8, "three\nfour".to_owned(), 18));
        assert_eq!(page(None, Some(0)), (18, String::new(), 18));
        rotate_all(root.path(), 1, 2, now.get()).unwrap();
        let rest = (8, "three\nfour".to_owned(), 18);
        assert_eq!(
            page(Some(0), None),
            rest,
            "the deleted first part shows in the offset"
        );
        assert_eq!(page(Some(99), None), (18, String::new(), 18));
    }

    #[test]
    fn a_missing_directory_is_no_error() {
        rotate_all(Path::new("/nonexistent/tasks"), 1, 1, 0).unwrap();
    }
}
