//! The model of volumes: for each copy, the writes that it must contain, in order.
//!
//! A copy is a directory `NAME.ID` on one worker. A move makes a new copy with all writes of the
//! old one. An export is a prefix of the writes, and its import rewinds the volume to that prefix.
//! A replicated copy is on several workers, and a new mount of it may lack unacknowledged writes.

use bytes::Bytes;
use scenarios::{Failure, failure};
use std::collections::{BTreeMap, BTreeSet};

/// Contents by path.
pub type Files = BTreeMap<String, Vec<u8>>;
/// A path with its new contents. After a failed write, it may have any.
pub type Write = (String, Option<Bytes>);

#[derive(Default)]
pub struct Volumes {
    /// By directory.
    copies: BTreeMap<String, Vec<Write>>,
    /// How many writes of each replicated copy are acknowledged. A local write takes no time.
    acknowledged: BTreeMap<String, usize>,
    /// Directories whose files were copied to their successors.
    moved: BTreeSet<String>,
    /// By directory: the bytes to which the operator has grown a replicated copy.
    pub sizes: BTreeMap<String, u64>,
    /// Volumes that the operator has tried to remove.
    pub removable: BTreeSet<String>,
    /// Machines that have died, or lost their disks.
    pub lost_hosts: BTreeSet<String>,
    /// By volume: the writes in the backup from which the operator last tried to restore it.
    pub restored: BTreeMap<String, Vec<Write>>,
}

impl Volumes {
    /// The operator begins to upload `writes` to the new directory `dir`.
    pub fn import(&mut self, dir: String, writes: Vec<Write>) {
        self.copies.insert(dir, writes);
    }

    /// The cluster has begun an import. Unless [`Self::import`] claims `dir`, it is a restore.
    pub fn begin_import(&mut self, name: &str, dir: String) {
        if let Some(writes) = self.restored.get(name) {
            self.copies.entry(dir).or_insert_with(|| writes.clone());
        }
    }

    /// The cluster has given the volume `name` another directory, its first one, or none.
    pub fn relocate(
        &mut self,
        name: &str,
        old: Option<&str>,
        new: Option<&str>,
    ) -> Result<(), Failure> {
        match new {
            None if self.removable.contains(name) => {}
            None => return Err(failure!(VolumeData, "volume_data_lost: {name} is gone")),
            Some(imported) if self.copies.contains_key(imported) => {}
            Some(new) => {
                let writes = old.map_or(&[][..], |old| self.writes(old)).to_vec();
                self.copies.insert(new.to_owned(), writes);
                self.moved.extend(old.map(str::to_owned));
            }
        }
        Ok(())
    }

    /// The cluster has removed `host`, which had the volume `name`.
    pub fn orphan(&self, name: &str, host: &str) -> Result<(), Failure> {
        if self.lost_hosts.contains(host) {
            return Ok(());
        }
        Err(failure!(
            VolumeData,
            "volume_data_lost: {host} was removed with {name}"
        ))
    }

    /// A task has written to `dir`.
    pub fn write(&mut self, dir: &str, write: Write) -> Result<(), Failure> {
        let writes = self
            .copies
            .get_mut(dir)
            .filter(|_| !self.moved.contains(dir));
        let lost = || {
            failure!(
                VolumeData,
                "volume_data_lost: {dir} is not the volume, and gets a write"
            )
        };
        writes.ok_or_else(lost)?.push(write);
        Ok(())
    }

    pub fn writes(&self, dir: &str) -> &[Write] {
        self.copies.get(dir).map_or(&[], Vec::as_slice)
    }

    /// `dir` is the current copy of a replicated volume, and must have its writes so far.
    pub fn replicate(&mut self, dir: &str) {
        let count = self.acknowledged(dir);
        self.acknowledged.insert(dir.to_owned(), count);
    }

    /// The first `count` writes to a replicated copy are durable.
    pub fn acknowledge(&mut self, dir: &str, count: usize) {
        if let Some(known) = self.acknowledged.get_mut(dir) {
            *known = count.max(*known);
        }
    }

    pub fn acknowledged(&self, dir: &str) -> usize {
        let count = self.acknowledged.get(dir).copied();
        count.unwrap_or(self.writes(dir).len())
    }

    /// A new mount of `dir` shows which of the unacknowledged writes have survived.
    pub fn recover(&mut self, dir: &str, found: &Files) -> Result<(), Failure> {
        let Some(&count) = self.acknowledged.get(dir) else {
            return Ok(());
        };
        if let Some(writes) = self.exported(dir, count, found) {
            self.acknowledge(dir, writes.len());
            self.copies.insert(dir.to_owned(), writes);
        }
        self.check(dir, found)
    }

    /// Checks that `found` is the result of all acknowledged writes to `dir`, and of nothing else.
    pub fn check(&self, dir: &str, found: &Files) -> Result<(), Failure> {
        let writes = &self.writes(dir)[..self.acknowledged(dir)];
        difference(writes, found).map_or(Ok(()), |path| {
            let bytes = found.get(path).map(Vec::len);
            Err(failure!(
                VolumeData,
                "volume_data_lost: {dir} has {bytes:?} bytes in {path}"
            ))
        })
    }

    /// The writes in an archive, if it shows `dir` at some time after its first `count` writes.
    pub fn exported(&self, dir: &str, count: usize, archive: &Files) -> Option<Vec<Write>> {
        let writes = self.writes(dir);
        let mut prefixes = (count..=writes.len()).map(|count| &writes[..count]);
        let found = prefixes.find(|prefix| difference(prefix, archive).is_none());
        found.map(<[Write]>::to_vec)
    }
}

/// A path whose contents do not follow from `writes`.
fn difference<'a>(writes: &'a [Write], found: &'a Files) -> Option<&'a String> {
    let mut expected = BTreeMap::new();
    expected.extend(writes.iter().map(|(path, contents)| (path, contents)));
    let mut paths = expected.keys().copied().chain(found.keys());
    paths.find(|path| match expected.get(path) {
        Some(Some(contents)) => found.get(*path).is_none_or(|found| found != contents),
        Some(None) => false,
        None => true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_all_writes_and_nothing_else() {
        let write = |text: &'static str| ("a".to_owned(), Some(Bytes::from(text)));
        let files = |text: &str| Files::from([("a".to_owned(), text.into())]);
        let mut volumes = Volumes::default();
        volumes.relocate("v", None, Some("v.1")).unwrap();
        assert!(volumes.check("v.1", &files("left over")).is_err());
        volumes.write("v.1", write("old")).unwrap();
        volumes.write("v.1", write("new")).unwrap();
        assert!(volumes.exported("v.1", 1, &files("old")).is_some());
        assert!(volumes.exported("v.1", 2, &files("old")).is_none());
        volumes.relocate("v", Some("v.1"), Some("v.2")).unwrap();
        assert!(volumes.check("v.2", &files("new")).is_ok());
        assert!(volumes.check("v.2", &files("old")).is_err());
        assert!(volumes.write("v.1", write("late")).is_err());
        assert!(volumes.relocate("v", Some("v.2"), None).is_err());
    }

    #[test]
    fn a_new_mount_may_lack_only_unacknowledged_writes() {
        let files = |text: &str| Files::from([("a".to_owned(), text.into())]);
        let mut volumes = Volumes::default();
        volumes.relocate("v", None, Some("v.1")).unwrap();
        volumes.replicate("v.1");
        for text in ["1", "2", "3", "4"] {
            volumes
                .write("v.1", ("a".to_owned(), Some(text.into())))
                .unwrap();
        }
        volumes.acknowledge("v.1", 2);
        for (text, is_right) in [("1", false), ("3", true), ("2", false), ("4", false)] {
            assert_eq!(volumes.recover("v.1", &files(text)).is_ok(), is_right);
        }
    }
}
