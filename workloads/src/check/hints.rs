//! Facts that the answers of a partition imply together. They rule out placements before the search
//! tries them.
//!
//! All of this is an optimisation. It only excludes placements after which no order can exist, or
//! which any valid order can leave out. Without it, a search that took a wrong turn would notice it
//! dozens of operations later.

use std::collections::BTreeMap;

use super::model::{Act, Seen, State, Step};
use super::partition::Partition;
use crate::history::Expect;

/// Facts, by key.
#[derive(Debug)]
pub(super) struct Hints {
    /// `(version, create revision)` of the put of a key at a revision.
    puts: BTreeMap<(usize, u64), (u64, u64)>,
    /// Largest reported version, by key and create revision.
    max_versions: BTreeMap<(usize, u64), u64>,
    /// Reads that wrote nothing, by key and the mod revision that they saw.
    readers: BTreeMap<(usize, u64), Vec<usize>>,
    keys: Vec<KeyHints>,
    /// Whether puts count as redundant if only a condition could have noticed them.
    is_pruned: bool,
}

#[derive(Clone, Debug, Default)]
struct KeyHints {
    /// Known revisions of writes to the key, in order.
    touches: Vec<u64>,
    /// Largest version that a condition implies.
    failed_top: u64,
    /// Largest reported version, over all lives of the key.
    top: u64,
    /// Whether a write with an unknown outcome may depend on an unseen version of the key.
    needs_exact_version: bool,
}

impl Hints {
    /// Collects the facts. `guesses` are the kinds of writes with an unknown outcome. A pruned
    /// search also skips placements that could be needed.
    pub(super) fn of<'s>(
        partition: &Partition<'_>,
        guesses: impl Iterator<Item = &'s Step>,
        is_pruned: bool,
    ) -> Self {
        let mut hints = Self {
            puts: BTreeMap::new(),
            max_versions: BTreeMap::new(),
            readers: BTreeMap::new(),
            is_pruned,
            keys: vec![KeyHints::default(); partition.keys.len()],
        };
        for (at, item) in partition.items.iter().enumerate() {
            if let Some(revision) = item.revision {
                hints.add_write(&item.step, revision);
            }
            if let Some(answer) = &item.answer {
                let acts = item.step.branch(answer.succeeded);
                for (act, seen) in acts.iter().zip(&answer.seen) {
                    hints.add_answer(act.key(), *seen, item.revision, at);
                }
            }
        }
        for key in &mut hints.keys {
            key.touches.sort_unstable();
        }
        for item in partition.items.iter() {
            if item.answer.is_some() || item.revision.is_some() {
                hints.conditions(&item.step);
            }
        }
        guesses.for_each(|step| hints.add_guess(step));
        hints
    }

    fn add_write(&mut self, step: &Step, revision: u64) {
        for act in step.then.iter().chain(&step.otherwise) {
            if let Act::Put(key, _) | Act::Delete(key) = act {
                self.keys[*key].touches.push(revision);
            }
        }
    }

    fn add_answer(&mut self, key: usize, seen: Seen, revision: Option<u64>, item: usize) {
        match (seen, revision) {
            (Seen::Put(version, create), Some(revision)) => {
                self.put(key, revision, version, create);
            }
            (Seen::Get(Some(entry)), _) => {
                let modified = entry.mod_revision;
                self.put(key, modified, entry.version, entry.create_revision);
                if revision.is_none() {
                    self.readers.entry((key, modified)).or_default().push(item);
                }
            }
            (Seen::Version(Some(version)), _) => {
                let top = &mut self.keys[key].failed_top;
                *top = version.max(*top);
            }
            _ => {}
        }
    }

    fn put(&mut self, key: usize, revision: u64, version: u64, create: u64) {
        self.puts.insert((key, revision), (version, create));
        let top = self.max_versions.entry((key, create)).or_default();
        *top = version.max(*top);
        self.keys[key].top = version.max(self.keys[key].top);
    }

    /// The condition of a known operation also implies versions, even if it failed.
    fn conditions(&mut self, step: &Step) {
        let is_single = step
            .otherwise
            .iter()
            .all(|act| matches!(act, Act::Version(_)));
        for (key, expect) in &step.compares {
            match expect {
                Expect::Version(version) => {
                    let top = &mut self.keys[*key].failed_top;
                    *top = version.saturating_add(1).max(*top);
                }
                Expect::ModRevision(revision) => {
                    let known = self.puts.contains_key(&(*key, *revision));
                    self.keys[*key].needs_exact_version |= !(known && is_single);
                }
                Expect::Any | Expect::Absent => {}
            }
        }
    }

    /// An unseen put can matter to a conditional delete or a transaction.
    fn add_guess(&mut self, step: &Step) {
        let plain = |(_, expect): &(usize, Expect)| *expect == Expect::Any;
        let one_put = matches!(step.then[..], [Act::Put(..)])
            && step
                .otherwise
                .iter()
                .all(|act| matches!(act, Act::Version(_)));
        if step.compares.iter().all(plain) || one_put {
            return;
        }
        let keys = step.compares.iter().map(|(key, _)| *key);
        let acts = step.then.iter().chain(&step.otherwise).map(Act::key);
        for key in keys.chain(acts) {
            self.keys[key].needs_exact_version = true;
        }
    }

    /// The reads that must be placed before the next write of `key`: those that saw its current mod
    /// revision.
    pub(super) fn readers(&self, state: &State, key: usize) -> &[usize] {
        let exact = state
            .live(key)
            .map(|live| live.modified)
            .filter(|rev| rev.lo == rev.hi);
        let readers = exact.and_then(|rev| self.readers.get(&(key, rev.lo)));
        readers.map_or(&[], Vec::as_slice)
    }

    /// Whether the next known write of `key` can still get its known version and create revision
    /// after a guess. `next` is the revision of the first known write that is not placed yet.
    pub(super) fn viable(&self, state: &State, key: usize, next: Option<u64>) -> bool {
        let touches = &self.keys[key].touches;
        let Some(next) = next else { return true };
        if state.floor() >= next {
            return false; // The guess leaves no revision for the next write.
        }
        let Some(&at) = touches.get(touches.partition_point(|revision| *revision < next)) else {
            return true;
        };
        let Some(&(version, create)) = self.puts.get(&(key, at)) else {
            return true;
        };
        // The next life of the key may begin after the last write.
        let another_life = create > state.floor();
        match state.live(key) {
            None => another_life,
            Some(live) => {
                let same_life = live.create.may_be(create) && live.version < version;
                same_life || version == 1 || another_life
            }
        }
    }

    /// Whether the current state of `key` comes from an unseen put that no answer can distinguish
    /// from no put.
    pub(super) fn is_idle_put(&self, state: &State, key: usize) -> bool {
        let hints = &self.keys[key];
        let Some(live) = state.live(key).filter(|live| live.version > 1) else {
            return false;
        };
        let top = match (live.create.lo, live.create.hi) {
            (lo, hi) if lo == hi => self.max_versions.get(&(key, lo)).copied().unwrap_or(0),
            _ => hints.top,
        };
        (self.is_pruned || !hints.needs_exact_version) && live.version > top.max(hints.failed_top)
    }
}
