//! Visits the entries of a tree depth first, in the order of their names.
//!
//! Memory does not depend on the width of the tree: a huge directory is listed in several passes.
//! Each level of depth costs its name and about 150 bytes.

use super::cursor::{Cursor, open_dir};
use super::{about, is_dir};
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, Stat, StatxAttributes, StatxFlags};
use rustix::io::Errno;
use std::collections::BinaryHeap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The number of names from one pass over a directory. A walker holds at most three times as many.
const BATCH_LEN_MAX: usize = 1 << 18;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// A directory, before its entries.
    Enter,
    /// A directory, after its entries.
    Leave,
    /// Anything but a directory.
    Leaf,
    /// A directory or file below the top on which something is mounted. It is not entered.
    Mount,
}

pub(crate) struct Entry<'a> {
    pub(crate) event: Event,
    /// The directory that contains `name`. The top is its own parent, with the name `.`.
    pub(crate) parent: &'a File,
    pub(crate) name: &'a OsStr,
    /// `./a/b`, for messages and archives. It may be too long for the kernel.
    pub(crate) path: &'a Path,
    /// Zero for the top.
    pub(crate) depth: usize,
    pub(crate) stat: Stat,
}

impl Entry<'_> {
    pub(crate) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.stat.st_mode)
    }

    /// Opens a regular file or a directory for reading. A running task may have replaced it.
    pub(crate) fn open(&self) -> io::Result<File> {
        // It may be a pipe by now, which would wait for a writer.
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        Ok(fs::openat(self.parent, self.name, flags, Mode::empty())?.into())
    }
}

pub(crate) struct Walker {
    cursor: Cursor,
    next: Step,
    /// One for each directory from the top to the cursor's.
    listings: Vec<Listing>,
    /// The number of names in all listings.
    names_held: usize,
    pub(super) batch_len_max: usize,
    /// The path and the depth of the latest entry.
    path: PathBuf,
    depth: usize,
    /// The number of entries that were listed, but gone when their turn came.
    pub(crate) vanished: u64,
}

enum Step {
    Start,
    /// Into the directory that was just reported.
    Descend(Stat),
    Continue,
}

#[derive(Default)]
struct Listing {
    /// The name that was visited last. Another pass continues after it.
    latest: OsString,
    /// In descending order.
    pending: Vec<OsString>,
    /// Whether no names follow those in `pending`.
    is_complete: bool,
}

impl Walker {
    /// The path of the top is trusted: it may be a link or a mount.
    pub(crate) fn open(top: &Path) -> io::Result<Self> {
        Cursor::open(top).map(Walker::new)
    }

    pub(super) fn new(cursor: Cursor) -> Self {
        Walker {
            cursor,
            next: Step::Start,
            listings: Vec::new(),
            names_held: 0,
            batch_len_max: BATCH_LEN_MAX,
            path: PathBuf::from("."),
            depth: 0,
            vanished: 0,
        }
    }

    /// The walk can continue after an error, without what could not be read. Only then may an
    /// `Enter` lack its `Leave`.
    pub(crate) fn next_entry(&mut self) -> io::Result<Option<Entry<'_>>> {
        let found = self.step().map_err(|error| about(&self.path, &error))?;
        Ok(found.map(|(event, stat)| Entry {
            event,
            parent: self.cursor.dir(),
            name: self.path.file_name().unwrap_or(".".as_ref()),
            path: &self.path,
            depth: self.depth,
            stat,
        }))
    }

    /// After an `Enter`, omits the directory's entries and its `Leave`. Otherwise does nothing.
    pub(crate) fn skip_directory(&mut self) {
        if matches!(self.next, Step::Descend(_)) {
            self.next = Step::Continue;
        }
    }

    fn step(&mut self) -> io::Result<Option<(Event, Stat)>> {
        match std::mem::replace(&mut self.next, Step::Continue) {
            Step::Start => {
                let stat = fs::fstat(self.cursor.dir())?;
                self.next = Step::Descend(stat);
                return Ok(Some((Event::Enter, stat)));
            }
            Step::Descend(stat) => {
                if !self.descend()? {
                    self.vanished += 1;
                    return Ok(Some((Event::Leave, stat)));
                }
            }
            Step::Continue => {}
        }
        while !self.listings.is_empty() {
            while self.depth > self.cursor.depth() {
                self.path.pop();
                self.depth -= 1;
            }
            let Some(name) = self.next_name()? else {
                return Ok(Some((Event::Leave, self.ascend()?)));
            };
            self.path.push(&name);
            self.depth += 1;
            match inspect(self.cursor.dir(), &name) {
                Err(Errno::NOENT) => self.vanished += 1,
                Ok((Event::Enter, stat)) => {
                    self.next = Step::Descend(stat);
                    return Ok(Some((Event::Enter, stat)));
                }
                found => return Ok(Some(found?)),
            }
        }
        Ok(None)
    }

    /// Returns false if the latest entry is no directory any more.
    fn descend(&mut self) -> io::Result<bool> {
        if let Some(parent) = self.listings.last()
            && let Err(error) = self.cursor.enter(&parent.latest)
        {
            return match Errno::from_io_error(&error) {
                Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(false),
                _ => Err(error),
            };
        }
        if self.names_held > 2 * self.batch_len_max {
            for listing in &mut self.listings {
                listing.is_complete &= std::mem::take(&mut listing.pending).is_empty();
            }
            self.names_held = 0;
        }
        self.listings.push(Listing::default());
        Ok(true)
    }

    fn ascend(&mut self) -> io::Result<Stat> {
        self.listings.pop();
        if self.listings.is_empty() {
            return Ok(fs::fstat(self.cursor.dir())?);
        }
        let left = self.cursor.leave();
        for lost in self.listings.drain(self.cursor.depth() + 1..) {
            self.names_held -= lost.pending.len();
        }
        Ok(fs::fstat(left?)?)
    }

    fn next_name(&mut self) -> io::Result<Option<OsString>> {
        let listing = self.listings.last_mut().expect("the walk has not ended");
        if listing.pending.is_empty() && !listing.is_complete {
            listing.is_complete = true; // A pass that fails is not repeated.
            listing.pending = list(self.cursor.dir(), &listing.latest, self.batch_len_max)?;
            listing.is_complete = listing.pending.len() < self.batch_len_max;
            self.names_held += listing.pending.len();
        }
        let Some(name) = listing.pending.pop() else {
            return Ok(None);
        };
        if listing.pending.len() < listing.pending.capacity() / 4 {
            listing.pending.shrink_to_fit();
        }
        listing.latest.clone_from(&name);
        self.names_held -= 1;
        Ok(Some(name))
    }
}

/// The first `len_max` names that sort after `after`, in descending order.
fn list(dir: &File, after: &OsStr, len_max: usize) -> io::Result<Vec<OsString>> {
    let mut names = BinaryHeap::<OsString>::new();
    for entry in fs::Dir::new(open_dir(dir, ".".as_ref())?)? {
        let entry = entry?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        if name <= after || name == "." || name == ".." {
            continue;
        }
        if names.len() < len_max {
            names.push(name.to_owned());
        } else if let Some(mut last) = names.peek_mut().filter(|last| name < last.as_os_str()) {
            *last = name.to_owned();
        }
    }
    let mut names = names.into_vec();
    names.sort_unstable_by(|name, other| other.cmp(name));
    Ok(names)
}

fn inspect(parent: &File, name: &OsStr) -> Result<(Event, Stat), Errno> {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
    let stat = fs::statat(parent, name, flags)?;
    let root = StatxAttributes::MOUNT_ROOT;
    let is_mount = match fs::statx(parent, name, flags, StatxFlags::empty()) {
        Ok(found) if found.stx_attributes_mask.contains(root) => {
            found.stx_attributes.contains(root)
        }
        // Before Linux 5.8. A bind mount from the same file system looks like a directory there.
        Ok(_) | Err(Errno::NOSYS) => is_dir(&stat) && stat.st_dev != fs::fstat(parent)?.st_dev,
        Err(error) => return Err(error),
    };
    let event = if is_mount {
        Event::Mount
    } else if is_dir(&stat) {
        Event::Enter
    } else {
        Event::Leaf
    };
    Ok((event, stat))
}
