//! The sequential model: holds the keys of one partition and checks answers against them.
//!
//! Every request is compiled to one form, a [`Step`]: conditions and two branches. A put with a
//! condition is a transaction whose `then` branch puts and whose `otherwise` branch reads the
//! version.
//!
//! A write with an unknown outcome took *some* revision between its neighbours. The model stores it
//! as an interval ([`Rev`]) that later answers narrow. If no answer shows the write, it never gets
//! an exact revision.
//!
//! Invariants: [`State::rollback`] restores exactly the state at [`State::mark`], so the search
//! works on one state without copying it. [`State::print`] depends only on the content, not on how
//! it was reached. `floor` is the smallest possible revision of the last write.

use crate::history::{Entry, Expect, ValueId};

/// One action of a branch. Keys are indexes into the partition's keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Act {
    /// Writes a value; `None` stands for any value that no answer shows.
    Put(usize, Option<ValueId>),
    Get(usize),
    Delete(usize),
    /// Reads the version of a key, as a failed condition reports it.
    Version(usize),
}

impl Act {
    pub(super) fn key(&self) -> usize {
        match self {
            Self::Put(key, _) | Self::Get(key) | Self::Delete(key) | Self::Version(key) => *key,
        }
    }
}

/// A compiled request.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Step {
    /// Conditions of the `then` branch.
    pub(super) compares: Vec<(usize, Expect)>,
    /// Executed if all conditions hold.
    pub(super) then: Vec<Act>,
    /// Executed otherwise.
    pub(super) otherwise: Vec<Act>,
}

impl Step {
    /// Returns the branch for the result of the conditions.
    pub(super) fn branch(&self, succeeded: bool) -> &[Act] {
        if succeeded {
            &self.then
        } else {
            &self.otherwise
        }
    }
}

/// The answer for one action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Seen {
    /// Version and create revision after a put.
    Put(u64, u64),
    /// Result of a get.
    Get(Option<Entry>),
    /// Whether the deleted key existed.
    Delete(bool),
    /// Version that a failed condition reported.
    Version(Option<u64>),
}

/// The answer to a request.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    /// Whether the `then` branch was executed.
    pub(super) succeeded: bool,
    /// One answer for each action of the executed branch.
    pub(super) seen: Vec<Seen>,
}

/// A revision that may not be known exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rev {
    /// Smallest possible revision.
    pub(super) lo: u64,
    /// Largest possible revision.
    pub(super) hi: u64,
    /// Position among the writes with inexact revisions, from 1; 0 for an exact revision.
    nth: u64,
}

impl Rev {
    fn exact(revision: u64) -> Self {
        Self {
            lo: revision,
            hi: revision,
            nth: 0,
        }
    }

    fn is_open(self) -> bool {
        self.nth != 0
    }

    /// Whether `revision` is possible.
    pub(super) fn may_be(self, revision: u64) -> bool {
        (self.lo..=self.hi).contains(&revision)
    }
}

/// State of an existing key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Live {
    /// `None` for a value that no answer shows.
    pub(super) value: Option<ValueId>,
    /// Number of puts since the key was created.
    pub(super) version: u64,
    /// Revision at which the key was created.
    pub(super) create: Rev,
    /// Revision of the last put.
    pub(super) modified: Rev,
}

impl Live {
    fn is_open(&self) -> bool {
        self.create.is_open() || self.modified.is_open()
    }
}

/// The previous value of a change.
#[derive(Debug)]
enum Undo {
    Key(usize, Option<Live>),
    Floor(u64),
}

/// State of all keys of one partition.
#[derive(Debug)]
pub(super) struct State {
    current: Vec<Option<Live>>,
    floor: u64,
    open: usize,
    print: u128,
    undo: Vec<Undo>,
}

/// A position for [`State::rollback`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark(usize);

impl State {
    /// A store with `keys` keys, none of which exists.
    pub(super) fn empty(keys: usize) -> Self {
        Self {
            current: vec![None; keys],
            floor: 0,
            open: 0,
            print: 0,
            undo: Vec::new(),
        }
    }

    /// Returns the state of a key, if it exists.
    pub(super) fn live(&self, key: usize) -> Option<&Live> {
        self.current[key].as_ref()
    }

    /// The smallest possible revision of the last write.
    pub(super) fn floor(&self) -> u64 {
        self.floor
    }

    /// Whether any revision is inexact, so that an answer can narrow it.
    pub(super) fn has_open(&self) -> bool {
        self.open > 0
    }

    /// A 128-bit hash of the content. The chance of a collision is about 2^-128 and is ignored.
    pub(super) fn print(&self) -> u128 {
        self.print ^ fold(&[u64::MAX, self.floor])
    }

    /// Returns the current position for a rollback.
    pub(super) fn mark(&self) -> Mark {
        Mark(self.undo.len())
    }

    /// Restores the state at `mark`.
    pub(super) fn rollback(&mut self, mark: Mark) {
        while self.undo.len() > mark.0 {
            match self.undo.pop().expect("the length was just compared") {
                Undo::Key(key, live) => self.replace(key, live),
                Undo::Floor(floor) => self.floor = floor,
            }
        }
    }

    /// Applies a request with a known answer. Returns false if the answer does not fit. Then the
    /// caller must roll back.
    pub(super) fn answer(&mut self, step: &Step, answer: &Answer, revision: Option<u64>) -> bool {
        let acts = step.branch(answer.succeeded);
        acts.len() == answer.seen.len()
            && self.decide(&step.compares, answer.succeeded)
            && match revision {
                Some(revision) => self.take_revision(revision),
                None => true,
            }
            && acts
                .iter()
                .zip(&answer.seen)
                .all(|(act, seen)| self.act(act, *seen, revision))
    }

    /// Applies a request with an unknown answer, on the given branch, at `revision` if it is known
    /// from other answers. Returns false if this branch is impossible or changes nothing.
    pub(super) fn guess(&mut self, step: &Step, succeeded: bool, revision: Option<u64>) -> bool {
        if !self.decide(&step.compares, succeeded) {
            return false;
        }
        let acts = step.branch(succeeded);
        let writes = acts.iter().any(|act| match act {
            Act::Put(..) => true,
            Act::Delete(key) => self.current[*key].is_some(),
            Act::Get(_) | Act::Version(_) => false,
        });
        if !writes {
            return false;
        }
        let rev = match revision {
            Some(revision) if !self.take_revision(revision) => return false,
            Some(revision) => Rev::exact(revision),
            None => self.take_open_revision(),
        };
        for act in acts {
            match act {
                Act::Put(key, value) => self.put(*key, *value, rev),
                Act::Delete(key) => self.set(*key, None),
                Act::Get(_) | Act::Version(_) => {}
            }
        }
        true
    }

    fn act(&mut self, act: &Act, seen: Seen, revision: Option<u64>) -> bool {
        match (act, seen) {
            (Act::Put(key, value), Seen::Put(version, create)) => {
                let Some(revision) = revision else {
                    return false;
                };
                self.put(*key, *value, Rev::exact(revision));
                let live = self.current[*key].expect("it was just put");
                live.version == version
                    && has_room(create, version, revision)
                    && self.observe(live.create, create)
            }
            (Act::Get(key), Seen::Get(entry)) => self.shows(*key, entry),
            (Act::Delete(key), Seen::Delete(existed)) => {
                let fits = self.current[*key].is_some() == existed;
                if existed {
                    self.set(*key, None);
                }
                fits
            }
            (Act::Version(key), Seen::Version(version)) => {
                self.current[*key].map(|live| live.version) == version
            }
            _ => false,
        }
    }

    fn shows(&mut self, key: usize, entry: Option<Entry>) -> bool {
        let (live, entry) = match (self.current[key], entry) {
            (None, None) => return true,
            (Some(live), Some(entry)) => (live, entry),
            _ => return false,
        };
        live.value == Some(entry.value)
            && live.version == entry.version
            && has_room(entry.create_revision, entry.version, entry.mod_revision)
            && self.observe(live.modified, entry.mod_revision)
            && self.observe(
                self.current[key].unwrap_or(live).create,
                entry.create_revision,
            )
    }

    /// Whether the conditions can have the result `want`. A condition on an inexact revision can
    /// succeed or fail. If it must succeed, the revision becomes exact. If it must *fail*, this is
    /// not recorded, which makes the check less strict.
    fn decide(&mut self, compares: &[(usize, Expect)], want: bool) -> bool {
        if !want {
            return compares
                .iter()
                .any(|(key, expect)| self.may_fail(*key, *expect));
        }
        compares
            .iter()
            .all(|(key, expect)| match (self.current[*key], *expect) {
                (_, Expect::Any) => true,
                (live, Expect::Absent | Expect::Version(0) | Expect::ModRevision(0)) => {
                    live.is_none()
                }
                (Some(live), Expect::Version(version)) => live.version == version,
                (Some(live), Expect::ModRevision(revision)) => {
                    self.observe(live.modified, revision)
                }
                (None, _) => false,
            })
    }

    fn may_fail(&self, key: usize, expect: Expect) -> bool {
        match (self.current[key], expect) {
            (_, Expect::Any) => false,
            (live, Expect::Absent | Expect::Version(0) | Expect::ModRevision(0)) => live.is_some(),
            (Some(live), Expect::Version(version)) => live.version != version,
            (Some(live), Expect::ModRevision(revision)) => {
                live.modified.is_open() || live.modified.lo != revision
            }
            (None, _) => true,
        }
    }

    /// Applies the information that `rev` is `revision`.
    fn observe(&mut self, rev: Rev, revision: u64) -> bool {
        if !rev.may_be(revision) {
            return false;
        }
        if !rev.is_open() {
            return true;
        }
        // Later writes with inexact revisions took at least one revision each.
        let latest = self
            .open_revs()
            .map(|open| open.nth)
            .max()
            .unwrap_or(rev.nth);
        self.raise_floor(revision.saturating_add(latest.saturating_sub(rev.nth)));
        self.narrow(|open| match open.nth.cmp(&rev.nth) {
            std::cmp::Ordering::Less => Rev {
                hi: open.hi.min(revision - 1),
                ..open
            },
            std::cmp::Ordering::Equal => Rev::exact(revision),
            std::cmp::Ordering::Greater => Rev {
                lo: open.lo.max(revision.saturating_add(open.nth - rev.nth)),
                ..open
            },
        })
    }

    fn take_revision(&mut self, revision: u64) -> bool {
        if revision <= self.floor {
            return false;
        }
        self.raise_floor(revision);
        self.narrow(|open| Rev {
            hi: open.hi.min(revision - 1),
            ..open
        })
    }

    fn take_open_revision(&mut self) -> Rev {
        let nth = 1 + self.open_revs().map(|open| open.nth).max().unwrap_or(0);
        self.raise_floor(self.floor.saturating_add(1));
        Rev {
            lo: self.floor,
            hi: u64::MAX,
            nth,
        }
    }

    fn raise_floor(&mut self, floor: u64) {
        if floor > self.floor {
            self.undo.push(Undo::Floor(self.floor));
            self.floor = floor;
        }
    }

    fn open_revs(&self) -> impl Iterator<Item = Rev> + '_ {
        // Most states have no inexact revision. Then the keys need not be scanned.
        let current: &[Option<Live>] = if self.open > 0 { &self.current } else { &[] };
        let revs = current
            .iter()
            .flatten()
            .flat_map(|live| [live.create, live.modified]);
        revs.filter(|rev| rev.is_open())
    }

    /// Changes all inexact revisions. Returns false if one has no possible value left.
    fn narrow(&mut self, change: impl Fn(Rev) -> Rev) -> bool {
        if self.open == 0 {
            return true;
        }
        let changed = |rev: Rev| if rev.is_open() { change(rev) } else { rev };
        for key in 0..self.current.len() {
            let Some(live) = self.current[key].filter(Live::is_open) else {
                continue;
            };
            let (create, modified) = (changed(live.create), changed(live.modified));
            if create.lo > create.hi || modified.lo > modified.hi {
                return false;
            }
            self.set(
                key,
                Some(Live {
                    create,
                    modified,
                    ..live
                }),
            );
        }
        true
    }

    fn put(&mut self, key: usize, value: Option<ValueId>, modified: Rev) {
        let live = match self.current[key] {
            Some(old) => Live {
                value,
                version: old.version + 1,
                modified,
                ..old
            },
            None => Live {
                value,
                version: 1,
                create: modified,
                modified,
            },
        };
        self.set(key, Some(live));
    }

    fn set(&mut self, key: usize, live: Option<Live>) {
        if self.current[key] != live {
            self.undo.push(Undo::Key(key, self.current[key]));
            self.replace(key, live);
        }
    }

    fn replace(&mut self, key: usize, live: Option<Live>) {
        let old = std::mem::replace(&mut self.current[key], live);
        if let Some(old) = old {
            self.open -= usize::from(old.is_open());
            self.print ^= live_print(key, &old);
        }
        if let Some(new) = live {
            self.open += usize::from(new.is_open());
            self.print ^= live_print(key, &new);
        }
    }
}

/// Whether `version` puts fit between `create` and `modified`. Each needs its own revision.
fn has_room(create: u64, version: u64, modified: u64) -> bool {
    create.saturating_add(version.saturating_sub(1)) <= modified
}

fn live_print(key: usize, live: &Live) -> u128 {
    let Live {
        value,
        version,
        create,
        modified,
    } = live;
    let value_words = value.map_or([0, 0], |value| [1, value.0]);
    let [create, modified] = [create, modified].map(|rev| [rev.lo, rev.hi, rev.nth]);
    let mut words = [0; 10];
    words[0] = key as u64;
    words[1..3].copy_from_slice(&value_words);
    words[3] = *version;
    words[4..7].copy_from_slice(&create);
    words[7..].copy_from_slice(&modified);
    fold(&words)
}

/// Hashes words to 128 bits, with two independent chains of the splitmix64 finaliser.
pub(super) fn fold(words: &[u64]) -> u128 {
    let chain = |seed: u64| {
        words
            .iter()
            .fold(seed, |hash, word| mix(hash ^ mix(*word ^ seed)))
    };
    (u128::from(chain(0x9e37_79b9_7f4a_7c15)) << 64) | u128::from(chain(0x2545_f491_4f6c_dd1d))
}

fn mix(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(value: u64) -> Step {
        Step {
            then: vec![Act::Put(0, Some(ValueId(value)))],
            ..Step::default()
        }
    }

    fn sees(state: &mut State, value: u64, version: u64, create: u64, modified: u64) -> bool {
        let mark = state.mark();
        let entry = Entry {
            value: ValueId(value),
            version,
            create_revision: create,
            mod_revision: modified,
        };
        let fits = state.shows(0, Some(entry));
        if !fits {
            state.rollback(mark);
        }
        fits
    }

    #[test]
    fn rollback_restores_content_and_print() {
        let mut state = State::empty(1);
        assert!(state.guess(&put(1), true, Some(4)));
        let (mark, print, live) = (state.mark(), state.print(), state.live(0).copied());
        assert!(state.guess(&put(2), true, None));
        assert!(state.has_open() && state.print() != print);
        state.rollback(mark);
        assert_eq!((print, live), (state.print(), state.live(0).copied()));
        assert!(!state.has_open());
    }

    #[test]
    fn unseen_write_takes_a_revision_between_its_neighbours() {
        let mut state = State::empty(2);
        assert!(state.guess(&put(1), true, Some(10)));
        assert!(state.guess(&put(2), true, None));
        assert!(!sees(&mut state, 2, 2, 10, 10), "10 was taken");
        let other = Step {
            then: vec![Act::Put(1, Some(ValueId(3)))],
            ..Step::default()
        };
        assert!(state.guess(&other, true, Some(15)));
        assert!(
            !sees(&mut state, 2, 2, 10, 15),
            "15 was taken by a later write"
        );
        assert!(sees(&mut state, 2, 2, 10, 14));
        assert!(!sees(&mut state, 2, 2, 10, 13), "it was 14 before");
    }

    #[test]
    fn unseen_writes_leave_each_other_room() {
        let mut state = State::empty(1);
        assert!(state.guess(&put(1), true, Some(10)));
        assert!(state.guess(&put(2), true, None));
        assert!(state.guess(&put(3), true, None));
        assert!(
            !sees(&mut state, 3, 3, 10, 11),
            "two writes do not fit into 11"
        );
        assert!(sees(&mut state, 3, 3, 10, 12));
    }
}
