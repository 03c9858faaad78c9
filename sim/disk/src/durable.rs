//! Records what syncs have made durable, for checkers that do not rely on what a node reports about
//! its disk.
//!
//! Disabled until [`crate::DiskHandle::record_syncs`] is called. From then on, each sync of a file
//! whose path contains the given text stores copies of the pages it wrote. A failed sync stores
//! nothing; the pages are stored when a later sync writes them. Pages of zeros are skipped, because
//! files are filled with zeros in advance.

use crate::disk::{Disk, Node, ROOT};
use crate::file::{FileData, PAGE};
use crate::names::Ino;
use std::collections::BTreeMap;

/// A page that a sync wrote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncedPage {
    /// The recorded text that the path of the file contains.
    pub part: &'static str,
    /// Number of the file; does not change on renames.
    pub file: u64,
    /// Offset in the file, bytes.
    pub offset: u64,
    pub bytes: Vec<u8>,
}

/// Recorded syncs of one disk.
#[derive(Debug, Default)]
pub(crate) struct SyncRecorder {
    /// The path of a recorded file contains one of these.
    parts: Vec<&'static str>,
    /// If true, a lying sync counts as no sync: it simulates a program that forgot to sync, on a
    /// correct disk.
    pub(crate) ignores_lying_syncs: bool,
    /// Whether a sync lied that counts as a disk fault.
    pub(crate) lied: bool,
    /// Pages synced since the last [`Disk::take_synced`].
    synced: Vec<SyncedPage>,
    /// Pages that a sync was writing when the power failed.
    interrupted: Vec<SyncedPage>,
}

/// How a sync of a recorded file ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncEnd {
    Done,
    /// It reported success without writing.
    Lied,
    /// The power failed during it.
    PowerLost,
}

impl Disk {
    /// Records from now on what syncs write to files whose path contains `part`.
    pub(crate) fn record_syncs(&mut self, part: &'static str) {
        self.sync_recorder.parts.push(part);
    }

    /// Records a sync of `ino`, opened as `path`. Must be called before the disk carries out the
    /// sync.
    pub(crate) fn record_sync(&mut self, ino: Ino, path: &str, end: SyncEnd) {
        let mut parts = self.sync_recorder.parts.iter().copied();
        let Some(part) = parts.find(|part| path.contains(part)) else {
            return;
        };
        if end == SyncEnd::Lied && self.sync_recorder.ignores_lying_syncs {
            return;
        }
        self.sync_recorder.lied |= end == SyncEnd::Lied;
        let Ok(file) = self.file(ino) else { return };
        let mut pages = dirty_pages(part, ino, file);
        match end {
            SyncEnd::PowerLost => self.sync_recorder.interrupted = pages,
            SyncEnd::Done | SyncEnd::Lied => self.sync_recorder.synced.append(&mut pages),
        }
    }

    /// Takes the pages synced since the last call, in order.
    pub(crate) fn take_synced(&mut self) -> Vec<SyncedPage> {
        std::mem::take(&mut self.sync_recorder.synced)
    }

    /// Takes the pages that a sync was writing when the power failed.
    pub(crate) fn take_interrupted(&mut self) -> Vec<SyncedPage> {
        std::mem::take(&mut self.sync_recorder.interrupted)
    }

    /// The file names that would exist after a power loss now, by file number.
    pub(crate) fn durable_names(&self) -> BTreeMap<u64, String> {
        let dirs = self.inodes.values().filter_map(|inode| match &inode.node {
            Node::Dir { durable, .. } => Some(durable),
            Node::File(_) => None,
        });
        let names = dirs.flatten().map(|(name, ino)| (ino.0, name.clone()));
        names.collect()
    }

    /// Names of the files in directory `path` that would be complete after a power loss now.
    pub(crate) fn durable_files(&self, path: &[String]) -> Vec<String> {
        let entries = self
            .durable_lookup(path)
            .and_then(|dir| self.durable_entries(dir));
        let whole = entries
            .into_iter()
            .flatten()
            .filter(|(_, ino)| self.whole_file(**ino).is_some());
        whole.map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn durable_tree(&self, path: &[String]) -> BTreeMap<String, Vec<u8>> {
        let mut open = Vec::from_iter(self.durable_lookup(path).map(|top| (Vec::new(), top)));
        let mut files = BTreeMap::new();
        while let Some((path, ino)) = open.pop() {
            for (name, entry) in self.durable_entries(ino).into_iter().flatten() {
                open.push(([&path[..], &[name.as_str()]].concat(), *entry));
            }
            if let Some(file) = self.whole_file(ino) {
                let mut bytes = vec![0; file.len as usize];
                file.read(0, &mut bytes);
                files.insert(path.join("/"), bytes);
            }
        }
        files
    }

    fn durable_lookup(&self, path: &[String]) -> Option<Ino> {
        path.iter().try_fold(ROOT, |dir, name| {
            self.durable_entries(dir)?.get(name).copied()
        })
    }

    fn durable_entries(&self, dir: Ino) -> Option<&BTreeMap<String, Ino>> {
        match &self.inodes.get(&dir)?.node {
            Node::Dir { durable, .. } => Some(durable),
            Node::File(_) => None,
        }
    }

    fn whole_file(&self, ino: Ino) -> Option<&FileData> {
        self.file(ino).ok().filter(|file| {
            file.dirty.is_empty() && file.lost_by_sync.is_empty() && file.durable_len == file.len
        })
    }
}

/// The pages of `file` that are not durable and not all zeros.
fn dirty_pages(part: &'static str, ino: Ino, file: &FileData) -> Vec<SyncedPage> {
    let dirty = file.dirty.keys();
    let pages = dirty.filter_map(|page| Some((page, file.pages.get(page)?)));
    pages
        .filter(|(_, bytes)| !bytes.is_zeros())
        .map(|(page, bytes)| SyncedPage {
            part,
            file: ino.0,
            offset: page * PAGE,
            bytes: bytes.to_vec(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_successful_sync_makes_a_page_durable() {
        let mut disk = Disk::new("n1", 1);
        disk.record_syncs("wal/");
        disk.sync_recorder.ignores_lying_syncs = true;
        let dir = ["wal".to_owned()];
        let path = [dir[0].clone(), "1.wal".to_owned()];
        disk.create(&dir, true, 0, 0).expect("a directory");
        let ino = disk.create(&path, false, 0, 0).expect("a file");
        disk.write(ino, 5000, b"abc", 0).expect("room");
        disk.record_sync(ino, "wal/1.wal", SyncEnd::Lied);
        assert_eq!(disk.take_synced(), []);
        assert_eq!(disk.durable_files(&dir), [""; 0]);

        disk.record_sync(ino, "wal/1.wal", SyncEnd::Done);
        disk.sync(ino);
        let synced = disk.take_synced();
        assert_eq!((synced.len(), synced[0].offset), (1, 4096));
        assert_eq!(synced[0].bytes[904..907], *b"abc");
        assert_eq!(disk.durable_files(&dir), ["1.wal"]);
        disk.record_sync(ino, "wal/1.wal", SyncEnd::Done);
        assert_eq!(disk.take_synced(), []);
    }
}
