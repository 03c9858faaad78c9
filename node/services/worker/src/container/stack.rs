//! Layers on top of each other, as overlayfs merges them, but without a mount.
//!
//! The highest layer that has a name decides what it is. Directories merge with those below, down
//! to the first entry that is not a directory. A whiteout hides a name. There are no opaque
//! directories, which would need privileged extended attributes: a layer is stored for one chain
//! of parents, so it can have a whiteout for each name that it hides.
//!
//! Lookups use host paths, but only below directories that an earlier lookup found to be real ones.
//! Nobody else changes the layers. Writes go through [`Tree`], and only to the top layer.

use super::layers::Budget;
use super::tree::{DEPTH_MAX, Dir, LINKS_MAX, Missing, Tree, invalid, parts};
use rustix::fs::{FileType, Mode, mkdirat, mknodat};
use rustix::io::Errno;
use std::cell::Cell;
use std::collections::{BTreeSet, VecDeque};
use std::ffi::{OsStr, OsString};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::{fs, io};

pub(super) struct Stack {
    /// The top layer first. Not empty.
    roots: Vec<PathBuf>,
    pub(super) top: Tree,
    /// Whether a whiteout was written in a form that overlayfs does not understand.
    pub(super) needs_copy: Cell<bool>,
}

/// A directory of the merged view.
pub(super) struct Merged {
    /// Below the root, without symbolic links.
    pub(super) path: PathBuf,
    /// The lower layers that contribute to it, in ascending order. The top layer always may.
    lowers: Vec<usize>,
}

impl Merged {
    fn layers(&self) -> impl Iterator<Item = usize> {
        std::iter::once(0).chain(self.lowers.iter().copied())
    }
}

pub(super) enum Found {
    Dir(Merged),
    /// With the layer that has it.
    File(usize),
    Link(usize),
}

impl Stack {
    pub(super) fn open(top: &Path, lowers: &[PathBuf]) -> io::Result<Self> {
        let mut roots = vec![top.to_owned()];
        roots.extend_from_slice(lowers);
        Ok(Stack {
            roots,
            top: Tree::open(top)?,
            needs_copy: Cell::new(false),
        })
    }

    pub(super) fn root(&self) -> Merged {
        Merged {
            path: PathBuf::new(),
            lowers: (1..self.roots.len()).collect(),
        }
    }

    pub(super) fn find(&self, dir: &Merged, name: &OsStr) -> io::Result<Option<Found>> {
        let (path, mut layers) = (dir.path.join(name), Vec::new());
        for layer in dir.layers() {
            let entry = match fs::symlink_metadata(self.roots[layer].join(&path)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                entry => entry?,
            };
            if entry.is_dir() {
                layers.push(layer);
            } else if layers.is_empty() && entry.is_file() {
                return Ok(Some(Found::File(layer)));
            } else if layers.is_empty() && entry.is_symlink() {
                return Ok(Some(Found::Link(layer)));
            } else {
                // Special files are never unpacked, so each one is a whiteout.
                break;
            }
        }
        let lowers = layers.iter().copied().filter(|layer| *layer > 0).collect();
        Ok((!layers.is_empty()).then_some(Found::Dir(Merged { path, lowers })))
    }

    /// The directory at `path`. Symbolic links are followed as if the root were `/`.
    pub(super) fn dir(&self, path: &Path, missing: Missing) -> io::Result<Option<Merged>> {
        let (mut here, mut above) = (self.root(), Vec::new());
        let (mut rest, mut links) = (VecDeque::from(parts(path)), 0);
        while let Some(part) = rest.pop_front() {
            if part == ".." {
                here = above.pop().unwrap_or(here);
                continue;
            }
            let next = match self.find(&here, &part)? {
                Some(Found::Dir(next)) => next,
                None if missing == Missing::Skip => return Ok(None),
                None => self.make_dir(&here, &part)?,
                Some(Found::File(_)) => {
                    return Err(invalid("a part of the path is not a directory"));
                }
                Some(Found::Link(layer)) => {
                    links += 1;
                    if links > LINKS_MAX {
                        return Err(invalid("too many symbolic links"));
                    }
                    let to = fs::read_link(self.roots[layer].join(&here.path).join(&part))?;
                    if to.is_absolute() {
                        (here, above) = (self.root(), Vec::new());
                    }
                    for part in parts(&to).into_iter().rev() {
                        rest.push_front(part);
                    }
                    continue;
                }
            };
            above.push(std::mem::replace(&mut here, next));
            if above.len() > DEPTH_MAX {
                return Err(invalid("its directories are nested too deeply"));
            }
        }
        Ok(Some(here))
    }

    /// The contents of a regular file of at most `bytes_max`, following symbolic links.
    pub(super) fn read(&self, path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
        let mut path = path.to_owned();
        for _ in 0..LINKS_MAX {
            let parent = self.dir(path.parent().unwrap_or(Path::new("")), Missing::Skip)?;
            let (Some(dir), Some(name)) = (parent, path.file_name()) else {
                return Ok(None);
            };
            let file = dir.path.join(name);
            path = match self.find(&dir, name)? {
                Some(Found::Link(layer)) => {
                    dir.path.join(fs::read_link(self.roots[layer].join(file))?)
                }
                Some(Found::File(layer)) => {
                    return Tree::open(&self.roots[layer])?.read(&file, bytes_max);
                }
                Some(Found::Dir(_)) | None => return Ok(None),
            };
        }
        Err(invalid("too many symbolic links"))
    }

    /// The host paths of the directories that make up `dir`. The first has its owner and mode.
    pub(super) fn sources(&self, dir: &Merged) -> Vec<PathBuf> {
        let all = dir.layers().map(|layer| self.roots[layer].join(&dir.path));
        // Any other error is left to whoever opens the directory.
        all.filter(|path| !matches!(path.try_exists(), Ok(false)))
            .collect()
    }

    /// The names in `dir`, including hidden ones.
    pub(super) fn names(&self, dir: &Merged) -> io::Result<BTreeSet<OsString>> {
        let mut names = BTreeSet::new();
        for source in self.sources(dir) {
            for entry in fs::read_dir(source)? {
                names.insert(entry?.file_name());
            }
        }
        Ok(names)
    }

    /// Copies the merged contents of `dir` to `to`, which must not exist.
    pub(super) fn copy(
        &self,
        dir: &Merged,
        to: &Path,
        is_root: bool,
        budget: &mut Budget,
    ) -> io::Result<()> {
        rustix::fs::mkdir(to, Mode::RWXU)?;
        for source in self.sources(dir).iter().rev() {
            super::copy::copy_over(source, to, is_root, budget)?;
        }
        Ok(())
    }

    pub(super) fn in_layer(&self, layer: usize, dir: &Merged) -> io::Result<Dir> {
        Tree::open(&self.roots[layer])?.dir_without_links(&dir.path)
    }

    /// Opens `dir` in the top layer. An archive need not list the parents of its files: they keep
    /// the owners and modes that they have below, or a file in `/tmp` would make that read-only.
    pub(super) fn copy_up(&self, dir: &Merged) -> io::Result<Dir> {
        match self.top.dir_without_links(&dir.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            opened => return opened,
        }
        let mut here = self.root();
        for name in &dir.path {
            let parent = self.top.dir_without_links(&here.path)?;
            here = self.subdir(&here, name)?;
            if !parent.is_dir(name)?
                && let Some(source) = self.sources(&here).first()
            {
                let below = fs::symlink_metadata(source)?;
                parent.make_dir(name)?;
                let made = parent.open_dir(name)?.ok_or(io::ErrorKind::NotFound)?;
                fchown(&made, Some(below.uid()), Some(below.gid()))?;
                made.set_permissions(below.permissions())?;
            }
        }
        self.top.dir_without_links(&dir.path)
    }

    /// Makes `name` a directory of the top layer. Keeps a directory, and replaces anything else.
    pub(super) fn make_dir(&self, parent: &Merged, name: &OsStr) -> io::Result<Merged> {
        let top = self.copy_up(parent)?;
        if let Some(Found::Dir(dir)) = self.find(parent, name)? {
            self.copy_up(&dir)?;
            return Ok(dir);
        }
        top.remove(name)?;
        mkdirat(&top.fd, name, Mode::from_raw_mode(0o755))?;
        // What was replaced may have hidden a lower directory, whose files must not return.
        let dir = self.subdir(parent, name)?;
        for child in self.names(&dir)? {
            self.remove(&dir, &child)?;
        }
        Ok(dir)
    }

    /// Removes `name` from the merged view; a missing one is no error.
    pub(super) fn remove(&self, dir: &Merged, name: &OsStr) -> io::Result<()> {
        if self.find(dir, name)?.is_none() {
            return Ok(());
        }
        let top = self.copy_up(dir)?;
        top.remove(name)?;
        // overlayfs would list a whiteout in a directory that only one layer has.
        if self.find(dir, name)?.is_none() {
            return Ok(());
        }
        match mknodat(&top.fd, name, FileType::CharacterDevice, Mode::empty(), 0) {
            // Without root before Linux 5.8, or if the data directory is on an overlay itself.
            Err(Errno::PERM) => {
                self.needs_copy.set(true);
                Ok(mknodat(&top.fd, name, FileType::Fifo, Mode::empty(), 0)?)
            }
            made => Ok(made?),
        }
    }

    fn subdir(&self, parent: &Merged, name: &OsStr) -> io::Result<Merged> {
        match self.find(parent, name)? {
            Some(Found::Dir(dir)) => Ok(dir),
            _ => Err(io::ErrorKind::NotADirectory.into()),
        }
    }
}
