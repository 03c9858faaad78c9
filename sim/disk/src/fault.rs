//! Faults of single calls, and when they occur.
//!
//! A fault occurs at the n-th call of a disk from now, or by a [`Rule`] for the kind of call and
//! the file name. Lasting faults (stalls, slowdowns) are in `cost`, damage to stored data is in
//! `disk`.

use crate::Rng;
use std::collections::BTreeMap;

/// Which unsynced changes survive a power loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashMode {
    LoseAll,
    /// Everything, as if the kernel had just written all of it back.
    KeepAll,
    /// Of each file, a prefix by offset that ends at a sector; of the names, a prefix by time.
    Prefix,
    /// Each page is kept, lost, or torn at sectors, independently; of the names, a prefix by time.
    Random,
}

impl CrashMode {
    pub const ALL: [Self; 4] = [Self::LoseAll, Self::KeepAll, Self::Prefix, Self::Random];
}

/// What happens instead of a successful call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The call fails with EIO. A sync also loses dirty pages permanently.
    Eio,
    /// The call fails with ENOSPC. A sync also loses dirty pages permanently.
    Enospc,
    /// The call fails with EMFILE: the process has reached its limit of open descriptors.
    Emfile,
    /// A write or read transfers fewer bytes than requested; other calls are unaffected.
    Short,
    /// A sync reports success and does nothing; other calls are unaffected.
    Lie,
    /// The power fails during the call: a write may have put a prefix into the cache.
    Crash(CrashMode),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OpKind {
    /// open, opendir.
    Open,
    /// read, pread, readv.
    Read,
    /// write, pwrite, writev.
    Write,
    /// fsync, fdatasync.
    Sync,
    /// ftruncate, fallocate.
    Resize,
    /// rename, link, unlink, mkdir, rmdir.
    Name,
    /// stat, readdir, access, realpath, flock.
    Metadata,
}

/// A fault for every matching call.
#[derive(Debug, Clone)]
pub struct Rule {
    /// The kind of call; `None` for any.
    pub kind: Option<OpKind>,
    /// Text that the path contains; empty for any path.
    pub path: String,
    pub fault: Fault,
    /// Probability that a matching call fails, in millionths.
    pub chance_ppm: u32,
    /// Number of calls that may still fail.
    pub times: u64,
}

impl Rule {
    /// `fault` once, at the next call of `kind` on a path that contains `path`.
    pub fn once(kind: OpKind, path: &str, fault: Fault) -> Self {
        Self {
            kind: Some(kind),
            path: path.into(),
            fault,
            chance_ppm: 1_000_000,
            times: 1,
        }
    }

    /// `fault` at every such call until the rules are cleared.
    pub fn always(kind: OpKind, path: &str, fault: Fault) -> Self {
        Self {
            times: u64::MAX,
            ..Self::once(kind, path, fault)
        }
    }

    /// `fault` at any call on any file, with this probability in millionths.
    pub fn sometimes(fault: Fault, chance_ppm: u32) -> Self {
        Self {
            kind: None,
            path: String::new(),
            fault,
            chance_ppm,
            times: u64::MAX,
        }
    }

    fn matches(&self, kind: OpKind, path: &str) -> bool {
        self.times > 0 && self.kind.is_none_or(|k| k == kind) && path.contains(&self.path)
    }
}

/// The planned faults of one disk.
#[derive(Debug)]
pub(crate) struct Faults {
    /// By operation number of the disk.
    at: BTreeMap<u64, Fault>,
    /// In the order in which they were added; the first that fires is used.
    rules: Vec<Rule>,
    pub(crate) rng: Rng,
}

impl Faults {
    pub(crate) fn new(rng: Rng) -> Self {
        Self {
            at: BTreeMap::new(),
            rules: Vec::new(),
            rng,
        }
    }

    /// Plans a fault for operation number `op`.
    pub(crate) fn at(&mut self, op: u64, fault: Fault) {
        self.at.insert(op, fault);
    }

    pub(crate) fn add(&mut self, rule: Rule) {
        self.rules.push(rule);
    }

    /// Removes all planned faults and rules.
    pub(crate) fn clear(&mut self) {
        self.at.clear();
        self.rules.clear();
    }

    /// The fault of operation `op`, if any.
    pub(crate) fn take(&mut self, op: u64, kind: OpKind, path: &str) -> Option<Fault> {
        if let Some(fault) = self.at.remove(&op) {
            return Some(fault);
        }
        let rng = &mut self.rng;
        let fires = |r: &&mut Rule| r.matches(kind, path) && rng.chance_ppm(r.chance_ppm);
        let rule = self.rules.iter_mut().find(fires)?;
        rule.times -= u64::from(rule.times != u64::MAX);
        let fault = rule.fault;
        self.rules.retain(|r| r.times > 0);
        Some(fault)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_fires_the_given_number_of_times() {
        let mut faults = Faults::new(Rng::new(0));
        faults.add(Rule::once(OpKind::Sync, ".jnl", Fault::Eio));
        faults.at(9, Fault::Enospc);
        assert_eq!(faults.take(1, OpKind::Sync, "a.sst"), None);
        assert_eq!(faults.take(2, OpKind::Write, "a.jnl"), None);
        assert_eq!(faults.take(3, OpKind::Sync, "a.jnl"), Some(Fault::Eio));
        assert_eq!(faults.take(4, OpKind::Sync, "a.jnl"), None);
        assert_eq!(faults.take(9, OpKind::Metadata, ""), Some(Fault::Enospc));
    }

    #[test]
    fn faults_occur_with_the_given_probability() {
        let mut faults = Faults::new(Rng::new(0));
        faults.add(Rule::sometimes(Fault::Eio, 100_000));
        let hits = (0..10_000)
            .filter(|i| faults.take(*i, OpKind::Read, "x").is_some())
            .count();
        assert!((800..1200).contains(&hits), "{hits}");
    }
}
