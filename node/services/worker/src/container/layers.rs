//! Root file systems on disk: unpacking layers on top of each other.
//!
//! A layer is an archive with the files that it adds, and whiteouts for the files that it removes.
//! Nothing in an archive can refer to a file outside of the root ([`super::stack`]): the modes and
//! times of directories are set last, after looking the directories up again. Paths with `..` are
//! refused. Device files are skipped, because the runtime creates the allowed ones. There are
//! limits for bytes, entries and names, and for the headers before each entry, because the archive
//! reader holds these in memory.
//!
//! Not supported: extended attributes other than file capabilities.
#![expect(
    clippy::disallowed_types,
    reason = "files below the worker's directory; runs on an I/O thread"
)]

use super::stack::{Found, Merged, Stack};
use super::tar_split::Recorder;
use super::tree::{Missing, invalid};
use super::zstd::Zstd;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{File, Permissions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Component, Path, PathBuf};
use tar::EntryType;

/// Prefix of a file name that hides the file of that name in lower layers.
const WHITEOUT: &str = ".wh.";
/// This file hides all files of its directory in lower layers.
const OPAQUE: &str = ".wh..wh..opq";
/// Allowance for headers on top of an archive's contents, bytes per entry.
const HEADER_BYTES: u64 = 4 << 10;
/// Maximum number of files, directories and links of an image.
const ENTRIES_MAX: u64 = 4 << 20;
/// Maximum size of the headers before one entry (long names, links, attributes), bytes.
const ENTRY_HEADERS_MAX: u64 = 1 << 20;
/// Maximum length of an entry's path, bytes.
const PATH_BYTES_MAX: usize = 4 << 10;
/// Maximum total length of the paths of an image, bytes. The paths of a layer are held in memory
/// while it is unpacked.
const NAMES_BYTES_MAX: u64 = 256 << 20;
/// Size of the pieces in which files are written. A piece of zeros becomes a hole.
const PIECE_BYTES: usize = 64 << 10;

/// What an image may still unpack.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    /// Bytes in files.
    pub(super) bytes: u64,
    /// Files, directories and links.
    pub(super) entries: u64,
    /// Bytes in their paths.
    pub(super) names: u64,
    /// Initial value of `bytes`.
    whole: u64,
}

impl Budget {
    /// The budget of an image with at most `bytes` in its files.
    pub(super) fn new(bytes: u64) -> Self {
        Budget {
            bytes,
            entries: ENTRIES_MAX,
            names: NAMES_BYTES_MAX,
            whole: bytes,
        }
    }

    /// Counts one entry with `bytes` of contents.
    pub(super) fn spend(&mut self, bytes: u64) -> io::Result<()> {
        let left = self.bytes.checked_sub(bytes);
        self.bytes = left.ok_or_else(|| {
            invalid(&format!(
                "it unpacks to more than {} MiB: use a smaller image, or start the worker with a larger --image-size-max",
                self.whole >> 20
            ))
        })?;
        let left = self.entries.checked_sub(1);
        self.entries = left.ok_or_else(|| invalid("it has too many files"))?;
        Ok(())
    }

    /// Counts the path of an entry.
    pub(super) fn spend_name(&mut self, path: &Path) -> io::Result<()> {
        let left = self.names.checked_sub(path.as_os_str().len() as u64);
        self.names = left.ok_or_else(|| invalid("the paths of its files are too long in total"))?;
        Ok(())
    }
}

/// Unpacks the archive `file` (gzip, zstd or uncompressed) on top of `root`. Owners are kept only
/// if `is_root`.
pub(super) fn unpack(
    file: &Path,
    root: &Path,
    is_root: bool,
    budget: &mut Budget,
) -> io::Result<()> {
    unpack_into(file, &Stack::open(root, &[])?, is_root, budget, None)
}

/// Unpacks one layer with at most `bytes_max` in its files, without their owners.
///
/// # Errors
///
/// If the archive is invalid or too large, or a file cannot be written.
pub fn unpack_layer(file: &Path, root: &Path, bytes_max: u64) -> io::Result<()> {
    unpack(file, root, false, &mut Budget::new(bytes_max))
}

/// Follows the uncompressed archive of a layer that goes into the store.
pub(super) struct Tap<'a> {
    pub(super) recorder: RefCell<Recorder>,
    /// Called before each piece is unpacked, with its size. An error ends the unpacking.
    pub(super) make_room: &'a dyn Fn(u64) -> io::Result<()>,
}

/// Like [`unpack`], into the top layer of `stack`.
pub(super) fn unpack_into(
    file: &Path,
    stack: &Stack,
    is_root: bool,
    budget: &mut Budget,
    tap: Option<&Tap<'_>>,
) -> io::Result<()> {
    let mut reader = BufReader::new(File::open(file)?);
    let left = budget.bytes.saturating_add(budget.entries * HEADER_BYTES);
    let begin = reader.fill_buf()?;
    let layer = Layer {
        stack,
        tap,
        is_root,
        budget,
        added: BTreeSet::new(),
        dirs: Vec::new(),
    };
    match begin {
        [0x1f, 0x8b, ..] => layer.unpack(flate2::bufread::MultiGzDecoder::new(reader), left),
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            layer.unpack(Zstd::new(reader), left)
        }
        [b'B', b'Z', b'h', ..] | [0xfd, b'7', b'z', ..] => Err(invalid(
            "it is compressed with bzip2 or xz: only gzip and zstd are supported",
        )),
        _ => layer.unpack(reader, left),
    }
}

/// A stream with a maximum length.
struct Bounded<'a, R> {
    inner: R,
    /// Bytes that may still follow.
    left: u64,
    /// Bytes that may still follow before the next entry.
    headers: &'a Cell<u64>,
    tap: Option<&'a Tap<'a>>,
}

impl<R: Read> Read for Bounded<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        let left = self.left.checked_sub(count as u64);
        let headers = self.headers.get().checked_sub(count as u64);
        let (left, headers) = left
            .zip(headers)
            .ok_or_else(|| invalid("its headers are too long"))?;
        if let Some(tap) = self.tap {
            let piece = PIECE_BYTES as u64;
            if left / piece != self.left / piece {
                (tap.make_room)(piece)?;
            }
            tap.recorder.borrow_mut().add(&buffer[..count])?;
        }
        self.left = left;
        self.headers.set(headers);
        Ok(count)
    }
}

/// A directory of a layer whose mode and time are set at the end.
struct DirAttributes {
    /// Path without symbolic links.
    parent: PathBuf,
    name: OsString,
    mode: u32,
    mtime: u64,
}

/// A layer that is being unpacked.
struct Layer<'a> {
    /// The root file system.
    stack: &'a Stack,
    tap: Option<&'a Tap<'a>>,
    /// Whether owners can be set.
    is_root: bool,
    budget: &'a mut Budget,
    /// Paths created by this layer: its whiteouts do not remove them.
    added: BTreeSet<PathBuf>,
    dirs: Vec<DirAttributes>,
}

impl Layer<'_> {
    /// Unpacks an archive of at most `left` bytes.
    fn unpack(mut self, inner: impl Read, left: u64) -> io::Result<()> {
        let headers = &Cell::new(ENTRY_HEADERS_MAX);
        let mut archive = tar::Archive::new(Bounded {
            inner,
            left,
            headers,
            tap: self.tap,
        });
        for entry in archive.entries()? {
            let mut entry = entry?;
            headers.set(u64::MAX); // Contents follow, which the budget limits.
            let named = entry.path()?.into_owned();
            if named.as_os_str().len() > PATH_BYTES_MAX {
                return Err(invalid("it has a path that is too long"));
            }
            self.entry(&mut entry, &named)
                .map_err(|error| io::Error::new(error.kind(), format!("{named:?}: {error}")))?;
            // Read skipped contents here, or they would count as headers of the next entry.
            io::copy(&mut entry, &mut io::sink())?;
            headers.set(ENTRY_HEADERS_MAX);
        }
        if self.tap.is_some() {
            // The diff id also covers the padding after the last entry.
            headers.set(u64::MAX);
            io::copy(&mut archive.into_inner(), &mut io::sink())?;
        }
        for late in self.dirs.iter().rev() {
            // A later entry may have replaced the directory or one of its parents.
            let Ok(parent) = self.stack.top.dir_without_links(&late.parent) else {
                continue;
            };
            if let Some(dir) = parent.open_dir(&late.name)? {
                dir.set_permissions(Permissions::from_mode(late.mode))?;
                dir.set_modified(time(late.mtime))?;
            }
        }
        Ok(())
    }

    fn entry(&mut self, entry: &mut tar::Entry<'_, impl Read>, named: &Path) -> io::Result<()> {
        self.budget.spend(entry.size())?;
        let Some(path) = relative(named)? else {
            return Ok(()); // The root itself.
        };
        let name = path.file_name().map(OsString::from).unwrap_or_default();
        let parent = path.parent().unwrap_or(Path::new(""));
        if let Some(hidden) = name.to_str().and_then(|name| name.strip_prefix(WHITEOUT)) {
            if name != OPAQUE && ["", ".", ".."].contains(&hidden) {
                return Err(invalid("invalid whiteout file"));
            }
            let Some(parent) = self.stack.dir(parent, Missing::Skip)? else {
                return Ok(());
            };
            return if name == OPAQUE {
                self.hide_all(&parent)
            } else {
                self.hide(&parent, OsStr::new(hidden))
            };
        }
        let parent = self.stack.dir(parent, Missing::Create)?;
        let parent = parent.ok_or_else(|| invalid("its directory cannot be created"))?;
        let path = parent.path.join(&name);
        self.budget.spend_name(&path)?;
        if self.put(entry, &parent, &name)? {
            self.added.insert(path);
        }
        Ok(())
    }

    /// Creates one entry at `name`; false if it was skipped.
    fn put(
        &mut self,
        entry: &mut tar::Entry<'_, impl Read>,
        merged: &Merged,
        name: &OsStr,
    ) -> io::Result<bool> {
        let (kind, header) = (entry.header().entry_type(), entry.header());
        let (mode, mtime) = (header.mode()?, header.mtime()?);
        let owner = (id(header.uid()?)?, id(header.gid()?)?);
        let owner = self.is_root.then_some(owner);
        let parent = self.stack.copy_up(merged)?;
        match kind {
            EntryType::Directory => {
                self.stack.make_dir(merged, name)?;
                if let (Some((uid, gid)), Some(dir)) = (owner, parent.open_dir(name)?) {
                    fchown(&dir, Some(uid), Some(gid))?;
                }
                self.dirs.push(DirAttributes {
                    parent: parent.path.clone(),
                    name: name.to_owned(),
                    mode: dir_mode(mode, self.is_root),
                    mtime,
                });
            }
            EntryType::Symlink => {
                let to = entry
                    .link_name()?
                    .ok_or_else(|| invalid("the link has no target"))?;
                parent.remove(name)?;
                parent.make_link(name, &to, owner)?;
            }
            EntryType::Link => {
                let to = entry
                    .link_name()?
                    .ok_or_else(|| invalid("the link has no target"))?;
                let to = relative(&to)?.ok_or_else(|| invalid("the link points to the root"))?;
                let dir = to.parent().unwrap_or(Path::new(""));
                let dir = self.stack.dir(dir, Missing::Skip)?;
                let dir = dir.ok_or_else(|| invalid("the link target does not exist"))?;
                let from = to.file_name().unwrap_or_default();
                if (&dir.path, from) != (&parent.path, name) {
                    let Some(Found::File(layer) | Found::Link(layer)) =
                        self.stack.find(&dir, from)?
                    else {
                        return Err(invalid("the link target does not exist, or is a directory"));
                    };
                    let dir = self.stack.in_layer(layer, &dir)?;
                    parent.remove(name)?;
                    parent.make_hard_link(name, &dir, from)?;
                }
            }
            kind if kind.is_file() || kind.is_contiguous() || kind.is_gnu_sparse() => {
                refuse_pax_sparse(entry)?;
                parent.remove(name)?;
                let mut file = parent.make_file(name)?;
                // The archive has a sparse file without its holes, so that is recorded as it is.
                let tap = self.tap.filter(|_| !kind.is_gnu_sparse());
                if let Some(tap) = tap {
                    tap.recorder
                        .borrow_mut()
                        .begin_file(&parent.path.join(name))?;
                }
                pour(entry, &mut file)?;
                if let Some(tap) = tap {
                    tap.recorder.borrow_mut().end_file();
                }
                // Set the owner first: changing it clears the setuid bits.
                if let Some((uid, gid)) = owner {
                    fchown(&file, Some(uid), Some(gid))?;
                }
                // The worker must read it to copy or serve it. Fedora's /etc/shadow has mode 0.
                let readable = if self.is_root { 0 } else { 0o400 };
                file.set_permissions(Permissions::from_mode((mode & 0o7777) | readable))?;
                if self.is_root {
                    super::file_capabilities::unpack(entry, &file)?;
                }
                file.set_modified(time(mtime))?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Removes the file of lower layers at `name`.
    fn hide(&self, dir: &Merged, name: &OsStr) -> io::Result<()> {
        let path = dir.path.join(name);
        let here = |added: &PathBuf| added.starts_with(&path);
        if !self.added.range(path.clone()..).next().is_some_and(here) {
            self.stack.remove(dir, name)
        } else if let Some(Found::Dir(below)) = self.stack.find(dir, name)? {
            self.hide_all(&below)
        } else {
            Ok(())
        }
    }

    /// Removes the files of lower layers in `dir`.
    fn hide_all(&self, dir: &Merged) -> io::Result<()> {
        for child in self.stack.names(dir)? {
            self.hide(dir, &child)?;
        }
        Ok(())
    }
}

/// Refuses PAX sparse files. The archive reader supports only the older GNU format, and would
/// return the list of holes as contents.
fn refuse_pax_sparse(entry: &mut tar::Entry<'_, impl Read>) -> io::Result<()> {
    let Some(extensions) = entry.pax_extensions()? else {
        return Ok(());
    };
    for extension in extensions {
        if extension?.key_bytes().starts_with(b"GNU.sparse.") {
            return Err(invalid(
                "it is a sparse file in POSIX format, which is not supported: create the archive without --sparse, or with --format=gnu",
            ));
        }
    }
    Ok(())
}

/// Writes a stream into an empty file; long runs of zeros become holes.
fn pour(from: &mut impl Read, file: &mut File) -> io::Result<()> {
    let (mut piece, mut length) = (Vec::with_capacity(PIECE_BYTES), 0);
    loop {
        piece.clear();
        from.take(PIECE_BYTES as u64).read_to_end(&mut piece)?;
        length += piece.len() as u64;
        if !piece.iter().all(|byte| *byte == 0) {
            file.write_all(&piece)?;
        } else if piece.is_empty() {
            return file.set_len(length);
        } else {
            file.seek(SeekFrom::Start(length))?;
        }
    }
}

/// Converts a path of an archive to a relative path; `None` for the root itself.
fn relative(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut below = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => below.push(name),
            Component::RootDir | Component::CurDir => {}
            Component::ParentDir | Component::Prefix(_) => {
                return Err(invalid("the path leaves the root of the image"));
            }
        }
    }
    Ok((!below.as_os_str().is_empty()).then_some(below))
}

/// The mode of a directory. Without root, the worker itself must be able to write to it and delete
/// it.
pub(super) fn dir_mode(mode: u32, is_root: bool) -> u32 {
    (mode & 0o7777) | if is_root { 0 } else { 0o700 }
}

pub(super) fn time(seconds: u64) -> std::time::SystemTime {
    std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds.min(1 << 40))
}

fn id(number: u64) -> io::Result<u32> {
    u32::try_from(number).map_err(|_| invalid("its owner id is too large"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::copy::copy;
    use std::collections::BTreeMap;
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    /// An archive of entries: name, type, and contents or link target.
    fn archive(entries: &[(&str, EntryType, &str)]) -> tempfile::NamedTempFile {
        let mut builder = tar::Builder::new(Vec::new());
        for (name, kind, text) in entries {
            let mut header = tar::Header::new_ustar();
            // Set directly, because the library refuses the invalid names that the tests need.
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(*kind);
            header.set_mode(if *kind == EntryType::Directory {
                0o555
            } else {
                0o640
            });
            header.set_mtime(1_000);
            for number in [Header::set_uid, Header::set_gid] {
                number(&mut header, u64::from(rustix::process::geteuid().as_raw()));
            }
            let is_file = *kind == EntryType::Regular;
            header.set_size(if is_file { text.len() as u64 } else { 0 });
            if !is_file && !text.is_empty() {
                header.set_link_name_literal(text).unwrap();
            }
            header.set_cksum();
            let body = if is_file { text.as_bytes() } else { b"" };
            builder.append(&header, body).unwrap();
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), builder.into_inner().unwrap()).unwrap();
        file
    }
    use tar::Header;

    fn lay(root: &Path, entries: &[(&str, EntryType, &str)]) -> io::Result<()> {
        let is_root = rustix::process::geteuid().is_root();
        unpack(archive(entries).path(), root, is_root, &mut {
            Budget::new(1 << 30)
        })
    }

    const FILE: EntryType = EntryType::Regular;
    const DIR: EntryType = EntryType::Directory;

    #[test]
    fn upper_layers_replace_and_hide_files_of_lower_ones() {
        let root = tempfile::tempdir().unwrap();
        let read = |path: &str| fs::read_to_string(root.path().join(path)).ok();
        lay(
            root.path(),
            &[
                ("./", DIR, ""),
                ("etc/", DIR, ""),
                ("etc/a", FILE, "1"),
                ("etc/b", FILE, "1"),
                ("var/x/old", FILE, "1"),
                ("bin", EntryType::Symlink, "usr/bin"),
                ("usr/bin/sh", FILE, "sh"),
                ("usr/bin/ash", EntryType::Link, "usr/bin/sh"),
                ("dev/null", EntryType::Char, ""),
            ],
        )
        .unwrap();
        lay(
            root.path(),
            &[
                ("etc/.wh.a", FILE, ""),
                ("etc/b", FILE, "2"),
                ("var/x/new", FILE, "2"),
                ("var/x/.wh..wh..opq", FILE, ""),
                ("bin/ls", FILE, "ls"),
                ("usr/bin/.wh.none", FILE, ""),
            ],
        )
        .unwrap();
        assert_eq!((read("etc/a"), read("etc/b").as_deref()), (None, Some("2")));
        assert_eq!(
            (read("var/x/old"), read("var/x/new").as_deref()),
            (None, Some("2"))
        );
        assert_eq!(
            read("usr/bin/ls").as_deref(),
            Some("ls"),
            "through the symbolic link"
        );
        assert_eq!(read("usr/bin/ash").as_deref(), Some("sh"));
        assert_eq!(read("dev/null"), None);
        let metadata = fs::metadata(root.path().join("etc")).unwrap();
        let is_root = rustix::process::geteuid().is_root();
        assert_eq!(metadata.mode() & 0o777, if is_root { 0o555 } else { 0o755 });
        let copied = root.path().join("copy");
        copy(&root.path().join("etc"), &copied, is_root, &mut {
            Budget::new(1 << 30)
        })
        .unwrap();
        assert_eq!(fs::read_to_string(copied.join("b")).unwrap(), "2");
        assert_eq!(fs::metadata(copied.join("b")).unwrap().mtime(), 1_000);
    }

    #[test]
    fn no_entry_escapes_the_root() {
        let around = tempfile::tempdir().unwrap();
        let (root, outside) = (around.path().join("root"), around.path().join("outside"));
        fs::create_dir(&root).unwrap();
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("precious"), "1").unwrap();
        let to = outside.display().to_string();
        for bad in ["../outside/x", "a/../../outside/x"] {
            assert!(lay(&root, &[(bad, FILE, "2")]).is_err(), "{bad}");
        }
        let link = EntryType::Symlink;
        lay(&root, &[("abs", link, &to), ("rel", link, "../outside")]).unwrap();
        // A link's target is resolved below the root.
        lay(&root, &[("abs/x", FILE, "2"), ("rel/x", FILE, "2")]).unwrap();
        lay(
            &root,
            &[
                ("abs/.wh.precious", FILE, ""),
                ("rel/.wh..wh..opq", FILE, ""),
            ],
        )
        .unwrap();
        let stolen = [("stolen", EntryType::Link, "abs/precious")];
        assert!(
            lay(&root, &stolen).is_err(),
            "it does not exist below the root"
        );
        assert!(lay(&root, &[("x/.wh...", FILE, "")]).is_err());
        assert_eq!(
            fs::read_dir(&outside).unwrap().count(),
            1,
            "nothing was written outside"
        );
        lay(&root, &[("loop", link, "loop")]).unwrap();
        assert!(lay(&root, &[("loop/x", FILE, "2")]).is_err());
    }

    #[test]
    fn images_over_the_limits_are_refused() {
        let root = tempfile::tempdir().unwrap();
        let file = archive(&[("a", FILE, "12345"), ("b", FILE, "12345")]);
        let refused = |bytes, entries| {
            let mut budget = Budget::new(bytes);
            budget.entries = entries;
            unpack(file.path(), root.path(), false, &mut budget).is_err()
        };
        assert!(refused(9, 10) && refused(10, 1) && !refused(10, 2));
    }

    /// Mode, owner, time and length of everything below `dir`.
    fn state_of(dir: &Path) -> BTreeMap<PathBuf, (u32, u32, i64, u64)> {
        let mut all = BTreeMap::new();
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let metadata = fs::symlink_metadata(&path).unwrap();
            if metadata.is_dir() {
                all.extend(state_of(&path));
            }
            let length = if metadata.is_file() {
                metadata.len()
            } else {
                0
            };
            all.insert(
                path,
                (metadata.mode(), metadata.uid(), metadata.mtime(), length),
            );
        }
        all
    }

    #[test]
    fn modes_of_directories_stay_in_the_root_when_a_link_takes_their_place() {
        let around = tempfile::tempdir().unwrap();
        let (root, outside) = (around.path().join("root"), around.path().join("outside"));
        fs::create_dir(&root).unwrap();
        fs::create_dir_all(outside.join("cron.d")).unwrap();
        let before = state_of(&outside);
        let to = outside.display().to_string();
        let entries = [
            ("a/", DIR, ""),
            ("a/cron.d/", DIR, ""),
            ("a", EntryType::Symlink, &to),
        ];
        lay(&root, &entries).unwrap();
        assert_eq!(state_of(&outside), before);
    }

    #[test]
    fn holes_and_hard_links_are_preserved() {
        let around = tempfile::tempdir().unwrap();
        let root = around.path().join("root");
        fs::create_dir(&root).unwrap();
        let long = "\0".repeat(1 << 20) + "end";
        let entries = [("a", FILE, &*long), ("b", EntryType::Link, "a")];
        lay(&root, &entries).unwrap();
        let copied = around.path().join("copy");
        copy(&root, &copied, false, &mut Budget::new(1 << 30)).unwrap();
        for dir in [&root, &copied] {
            let (a, b) = (dir.join("a"), dir.join("b"));
            let metadata = fs::metadata(&a).unwrap();
            assert_eq!(fs::read(&a).unwrap(), long.as_bytes());
            assert!(metadata.blocks() * 512 < 1 << 19, "{dir:?}: {metadata:?}");
            assert_eq!(metadata.ino(), fs::metadata(b).unwrap().ino());
        }
    }

    #[test]
    fn zstd_layers_with_several_frames_are_read() {
        use ruzstd::encoding::{CompressionLevel, compress_to_vec};
        let file = archive(&[("a", FILE, "12345"), ("b", FILE, "678")]);
        let plain = fs::read(file.path()).unwrap();
        let (first, second) = plain.split_at(700);
        let frame = |part: &[u8]| compress_to_vec(part, CompressionLevel::Fastest);
        // A skippable frame between them, as some builders write them.
        let note = [&[0x50, 0x2a, 0x4d, 0x18, 3, 0, 0, 0], &b"abc"[..]].concat();
        fs::write(file.path(), [frame(first), note, frame(second)].concat()).unwrap();
        let root = tempfile::tempdir().unwrap();
        unpack(file.path(), root.path(), false, &mut Budget::new(100)).unwrap();
        assert_eq!(fs::read(root.path().join("b")).unwrap(), b"678");
    }

    use proptest::prelude::*;

    /// A random entry with one of a few names, so that entries collide: path, type, and contents or
    /// link target.
    fn any_entry() -> impl Strategy<Value = (String, EntryType, String)> {
        let names = vec!["a", "b", "c", "..", ".wh.a", ".wh..wh..opq"];
        let name = prop::sample::select(names);
        let path = prop::collection::vec(name, 1..4).prop_map(|parts| parts.join("/"));
        let kinds = [FILE, DIR, EntryType::Symlink, EntryType::Link];
        let to = prop_oneof![
            Just("OUTSIDE".to_owned()),
            Just("OUTSIDE/a".to_owned()),
            Just("../outside".to_owned()),
            Just("../../outside/a".to_owned()),
            Just("/".to_owned()),
            path.clone(),
        ];
        (path, prop::sample::select(kinds.to_vec()), to)
    }

    /// Mode, and contents or link target, of everything below `root`.
    fn contents(root: &Path) -> Vec<(PathBuf, u32, Vec<u8>)> {
        let all = state_of(root).into_iter().map(|(path, (mode, ..))| {
            let bytes = match fs::read_link(&path) {
                Ok(to) => to.into_os_string().into_encoded_bytes(),
                Err(_) => fs::read(&path).unwrap_or_default(),
            };
            (path.strip_prefix(root).unwrap().to_owned(), mode, bytes)
        });
        all.collect()
    }

    /// Like [`any_entry`], but mostly valid.
    fn plausible_entry() -> impl Strategy<Value = (String, EntryType, String)> {
        use prop::sample::select;
        let parent = select(vec!["", "", "a/", "a/", "b/", "a/a/", "a/b/"]);
        let name = select(vec!["a", "b", "c", "c", ".wh.a", ".wh.c", OPAQUE]);
        let kind = select(vec![
            FILE,
            FILE,
            DIR,
            DIR,
            EntryType::Symlink,
            EntryType::Link,
        ]);
        let to = select(vec!["c", "a/c", "/a", "../b", "../../0", "/"]);
        (parent, name, kind, to)
            .prop_map(|(parent, name, kind, to)| (format!("{parent}{name}"), kind, to.to_owned()))
    }

    proptest! {
        #[test]
        fn a_stack_equals_its_layers_unpacked_in_one_place_and_lower_ones_never_change(
            layers in prop::collection::vec(prop::collection::vec(plausible_entry(), 1..5), 2..7),
        ) {
            let around = tempfile::tempdir().unwrap();
            let (flat, mut lowers) = (around.path().join("flat"), Vec::<PathBuf>::new());
            fs::create_dir(&flat).unwrap();
            let budget = &mut Budget::new(1 << 30);
            for (index, layer) in layers.iter().enumerate() {
                let named = layer.iter().map(|(path, kind, to)| (&**path, *kind, &**to));
                let file = archive(&Vec::from_iter(named));
                let top = around.path().join(index.to_string());
                fs::create_dir(&top).unwrap();
                let below = || Vec::from_iter(lowers.iter().map(|root| state_of(root)));
                let (before, stack) = (below(), Stack::open(&top, &lowers).unwrap());
                let stacked = unpack_into(file.path(), &stack, false, budget, None);
                prop_assert_eq!(below(), before);
                if unpack(file.path(), &flat, false, budget).is_err() {
                    break;
                }
                stacked.unwrap();
                let merged = top.with_extension("merged");
                stack.copy(&stack.root(), &merged, false, budget).unwrap();
                prop_assert_eq!(contents(&merged), contents(&flat));
                lowers.insert(0, top);
            }
        }

        #[test]
        fn no_archive_changes_anything_around_its_root(
            layers in prop::collection::vec(prop::collection::vec(any_entry(), 1..12), 1..4),
        ) {
            let around = tempfile::tempdir().unwrap();
            let (root, outside) = (around.path().join("root"), around.path().join("outside"));
            fs::create_dir(&root).unwrap();
            fs::create_dir_all(outside.join("a/b")).unwrap();
            fs::write(outside.join("a/c"), "precious").unwrap();
            fs::write(outside.join("b"), "precious").unwrap();
            let before = state_of(&outside);
            let to = outside.display().to_string();
            for layer in &layers {
                let links: Vec<_> =
                    layer.iter().map(|(_, _, link)| link.replace("OUTSIDE", &to)).collect();
                let named = layer.iter().zip(&links);
                let entries: Vec<_> = named
                    .map(|((path, kind, _), link)| (path.as_str(), *kind, link.as_str()))
                    .collect();
                // Some are refused; whatever they did before counts as well.
                drop(lay(&root, &entries));
            }
            prop_assert_eq!(state_of(&outside), before);
            let names: Vec<_> = fs::read_dir(around.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
            prop_assert_eq!(names.len(), 2);
        }
    }
}
