//! The replicated state of the transaction coordinator.
//!
//! ```text
//! Init ─▶ Add, Stage ... ─▶ Decide or TimeOut ─▶ (a marker in each partition) ─▶ Complete
//! ```
//!
//! The decision is one entry, which also stores the offsets of a committed transaction. It never
//! changes. A producer begins its next transaction only after `Complete`. The side of the
//! partitions is in [`crate::isolation`].

mod command;
mod describe;
#[cfg(test)]
mod tests;

use crate::cut::Cut;
use crate::isolation::Serial;
use crate::offsets::{Commit, Offsets, TopicPartition};
use crate::{ErrorCode, UnknownOperation};
pub use command::*;
pub use describe::{STATES, TransactionInfo};
use prost::Message;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Longest transactional id, bytes.
pub const ID_BYTES_MAX: usize = 512;
/// Known transactional ids. Then the user with the most loses the one that was unused longest.
const PRODUCERS_MAX: usize = 10_000;
/// Transactions that are not complete.
const OPEN_MAX: usize = 2_000;
const _: () = assert!(OPEN_MAX < PRODUCERS_MAX);
/// Partitions in one transaction: all that a cluster can have.
const PARTITIONS_MAX: usize = 2_000;
/// Offsets in one transaction and in all, bytes.
pub const STAGED_BYTES_MAX: u64 = 512 << 10;
const ALL_STAGED_BYTES_MAX: u64 = 16 << 20;
/// Consumer groups in one transaction.
const GROUPS_MAX: usize = 16;
/// A user gets one in so many of the open transactions and of their offsets.
const USER_SHARE: usize = 4;
/// After this epoch a producer gets a new id. The marker that fences it has the next one.
const EPOCH_MAX: i32 = i16::MAX as i32 - 1;

/// The state. Its encoding is saved and sent to other replicas.
#[derive(Clone, PartialEq, Message)]
pub struct Transactions {
    /// By transactional id.
    #[prost(btree_map = "string, message", tag = "1")]
    producers: BTreeMap<String, Producer>,
    /// The transactions that are not complete, by transactional id.
    #[prost(btree_map = "string, message", tag = "2")]
    pub open: BTreeMap<String, Transaction>,
    /// Counts transactions and starts of producers.
    #[prost(uint64, tag = "3")]
    pub last_number: u64,
    /// The last [`Stage::number`].
    #[prost(uint64, tag = "4")]
    last_stage: u64,
    /// Counts commits.
    #[prost(uint64, tag = "40")]
    last_commit: u64,
    /// See [`Cut::last_group`].
    #[prost(uint64, tag = "41")]
    last_group: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Producer {
    #[prost(message, required, tag = "1")]
    current: ProducerEpoch,
    /// The epoch that has asked for the current one. It may repeat that request.
    #[prost(message, optional, tag = "2")]
    previous: Option<ProducerEpoch>,
    #[prost(uint32, tag = "3")]
    timeout_ms: u32,
    /// Whether the last transaction of this epoch was committed; none before its decision.
    #[prost(bool, optional, tag = "4")]
    has_committed: Option<bool>,
    /// The producer needs a new epoch, because it may not know that its transaction has ended.
    #[prost(bool, tag = "5")]
    has_timed_out: bool,
    /// [`Transactions::last_number`] at its last use.
    #[prost(uint64, tag = "6")]
    used: u64,
    #[prost(string, tag = "7")]
    user: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct Transaction {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// Id and epoch for its markers.
    #[prost(message, required, tag = "2")]
    pub producer: ProducerEpoch,
    #[prost(uint32, tag = "3")]
    pub timeout_ms: u32,
    /// The Raft groups of its partitions, ascending.
    #[prost(uint64, repeated, tag = "4")]
    pub partitions: Vec<u64>,
    /// None before the decision.
    #[prost(bool, optional, tag = "5")]
    pub is_committed: Option<bool>,
    /// Offsets of consumer groups, oldest first. Empty after the decision.
    #[prost(message, repeated, tag = "6")]
    staged: Vec<Stage>,
    #[prost(uint64, tag = "7")]
    staged_bytes: u64,
    #[prost(string, tag = "8")]
    user: String,
    #[prost(int64, tag = "9")]
    began_ms: i64,
    /// Its position among all commits; none unless it is committed.
    #[prost(uint64, optional, tag = "40")]
    pub commit_number: Option<u64>,
}

/// Result of a command that was not refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    Producer(ProducerEpoch),
    /// The number of the open transaction.
    Open(u64),
}

impl Transactions {
    pub fn apply(
        &mut self,
        command: Command,
        offsets: &mut Offsets,
    ) -> Result<Result<Outcome, ErrorCode>, UnknownOperation> {
        let (id, sender) = (&command.id, command.producer);
        let before = cfg!(debug_assertions).then(|| self.decision(id)).flatten();
        let result = match command.op.ok_or(UnknownOperation)? {
            Op::Init(init) => self.init(id, sender, init).map(Outcome::Producer),
            Op::Add(add) => self.add(id, sender, add).map(Outcome::Open),
            Op::Stage(stage) => self.stage(id, sender, stage, offsets),
            Op::Decide(decide) => self.decide(id, sender, decide, offsets),
            Op::TimeOut(number) => Ok(self.time_out(id, number)),
            Op::Complete(number) => Ok(self.complete(id, number)),
        };
        if cfg!(debug_assertions) {
            self.check_transition(id, before);
        }
        Ok(result)
    }

    /// The commits so far. `coordinator` is the Raft group of this state.
    pub fn cut(&self, coordinator: u64) -> Cut {
        let committed = self
            .open
            .values()
            .filter(|open| open.is_committed == Some(true));
        let mut unfinished: Vec<u64> = committed.map(|open| open.number).collect();
        unfinished.sort_unstable();
        Cut {
            last_commit: Serial {
                coordinator,
                number: self.last_commit,
            },
            unfinished,
            last_group: self.last_group,
        }
    }

    /// Number and decision of the open transaction of `id`.
    fn decision(&self, id: &str) -> Option<(u64, Option<bool>)> {
        self.open
            .get(id)
            .map(|open| (open.number, open.is_committed))
    }

    /// Panics if a command has left the transaction of `id` in a state that cannot follow `before`.
    fn check_transition(&self, id: &str, before: Option<(u64, Option<bool>)>) {
        match (before, self.decision(id)) {
            (None, after) => assert!(after.is_none_or(|new| new == (self.last_number, None))),
            // Its partitions would wait for a marker for ever.
            (Some((_, decision)), None) => assert!(decision.is_some(), "it ended undecided"),
            (Some(before), Some(after)) => {
                assert_eq!(
                    before.0, after.0,
                    "a transaction began before the last was complete"
                );
                assert!(
                    before.1.is_none() || before.1 == after.1,
                    "a decision has changed"
                );
            }
        }
        let Some(open) = self.open.get(id) else {
            return;
        };
        let producer = self
            .producers
            .get(id)
            .expect("a producer with a transaction stays");
        assert!(open.partitions.is_sorted_by(|a, b| a < b));
        // Markers have 16 bits for it.
        assert!(open.producer.epoch <= i32::from(i16::MAX));
        if open.is_committed.is_some() {
            // Consumers wait for staged offsets.
            assert!(open.staged.is_empty() && open.staged_bytes == 0);
        } else {
            assert!(
                open.producer == producer.current,
                "a fenced producer could commit"
            );
            assert!(!producer.has_timed_out && producer.has_committed.is_none());
            assert!(
                open.staged_bytes <= STAGED_BYTES_MAX && count_groups(&open.staged) <= GROUPS_MAX
            );
        }
    }

    /// The partitions for which an undecided transaction has offsets of `group`.
    pub fn unstable(&self, group: &str) -> BTreeSet<TopicPartition> {
        let staged = self
            .open
            .values()
            .flat_map(|transaction| &transaction.staged);
        let staged = staged.filter(|stage| stage.group == group);
        let commits = staged.flat_map(|stage| &stage.commits);
        commits.map(Commit::place).collect()
    }

    /// Drops staged offsets for which `group` has committed others since, without a transaction.
    pub fn supersede(&mut self, group: &str, commits: &[Commit]) {
        let open = self.open.values_mut().map(|open| &mut open.staged);
        drop_earlier(open, group, commits, u64::MAX);
    }

    fn init(
        &mut self,
        id: &str,
        sender: Option<ProducerEpoch>,
        init: Init,
    ) -> Result<ProducerEpoch, ErrorCode> {
        let mut current = ProducerEpoch {
            id: init.unused_id,
            epoch: 0,
        };
        match self.producers.get(id) {
            Some(known) if sender.is_some() && sender == known.previous => {
                return Ok(known.current);
            }
            Some(known) if sender.is_some_and(|sender| sender != known.current) => {
                return Err(ErrorCode::InvalidProducerEpoch);
            }
            Some(known) if known.current.epoch < EPOCH_MAX => {
                current = known.current;
                current.epoch += 1;
            }
            Some(_) => {}
            None => self.forget_producer(),
        }
        if let Some(open) = self.undecided(id) {
            open.fence();
        }
        self.last_number += 1;
        let producer = Producer {
            current,
            previous: sender,
            timeout_ms: init.timeout_ms,
            used: self.last_number,
            user: init.user,
            ..Producer::default()
        };
        // Otherwise the previous run of the producer would not be fenced.
        debug_assert!(self.producers.get(id).is_none_or(|known| {
            known.current.id != current.id || known.current.epoch < current.epoch
        }));
        self.producers.insert(id.to_owned(), producer);
        Ok(current)
    }

    fn forget_producer(&mut self) {
        if self.producers.len() < PRODUCERS_MAX {
            return;
        }
        let all = self.producers.iter();
        let idle = all.filter(|(id, _)| !self.open.contains_key(*id));
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for (_, producer) in idle.clone() {
            *counts.entry(&producer.user).or_default() += 1;
        }
        let oldest = idle
            .min_by_key(|(_, producer)| (Reverse(counts[producer.user.as_str()]), producer.used));
        if let Some(id) = oldest.map(|(id, _)| id.clone()) {
            self.producers.remove(&id);
        }
    }

    /// What is left for `user` of a limit for all open transactions.
    fn room(&self, user: &str, limit: u64, size: impl Fn(&Transaction) -> u64) -> u64 {
        let left = limit.saturating_sub(self.open.values().map(&size).sum());
        if user.is_empty() {
            return left;
        }
        let own = self
            .open
            .values()
            .filter(|transaction| transaction.user == user);
        left.min((limit / USER_SHARE as u64).saturating_sub(own.map(size).sum()))
    }

    /// The producer of `id`, if that is the sender and it was not fenced.
    fn check(&self, id: &str, sender: Option<ProducerEpoch>) -> Result<Producer, ErrorCode> {
        let known = self.producers.get(id).zip(sender);
        let known = known.filter(|(known, sender)| known.current.id == sender.id);
        let (known, sender) = known.ok_or(ErrorCode::InvalidProducerIdMapping)?;
        if known.current == sender && !known.has_timed_out {
            Ok(known.clone())
        } else {
            Err(ErrorCode::InvalidProducerEpoch)
        }
    }

    fn undecided(&mut self, id: &str) -> Option<&mut Transaction> {
        let open = self.open.get_mut(id);
        open.filter(|open| open.is_committed.is_none())
    }

    fn add(&mut self, id: &str, sender: Option<ProducerEpoch>, add: Add) -> Result<u64, ErrorCode> {
        let mut producer = self.check(id, sender)?;
        let mut partitions = BTreeSet::from_iter(add.partitions);
        match self.open.get(id) {
            Some(open) if open.is_committed.is_none() => partitions.extend(&open.partitions),
            None if self.room(&producer.user, OPEN_MAX as u64, |_| 1) > 0 => {}
            _ => return Err(ErrorCode::ConcurrentTransactions),
        }
        if partitions.len() > PARTITIONS_MAX {
            return Err(ErrorCode::PolicyViolation);
        }
        let open = self.open.entry(id.to_owned()).or_insert_with(|| {
            self.last_number += 1;
            Transaction {
                number: self.last_number,
                producer: producer.current,
                timeout_ms: producer.timeout_ms,
                user: producer.user.clone(),
                began_ms: add.time_ms,
                ..Transaction::default()
            }
        });
        open.partitions = partitions.into_iter().collect();
        (producer.previous, producer.has_committed) = (None, None);
        producer.used = open.number;
        self.producers.insert(id.to_owned(), producer);
        Ok(open.number)
    }

    fn stage(
        &mut self,
        id: &str,
        sender: Option<ProducerEpoch>,
        stage: Stage,
        offsets: &Offsets,
    ) -> Result<Outcome, ErrorCode> {
        let user = self.check(id, sender)?.user;
        let room = self.room(&user, ALL_STAGED_BYTES_MAX, |transaction| {
            transaction.staged_bytes
        });
        let number = self.last_stage + 1;
        let open = self.undecided(id).ok_or(ErrorCode::InvalidTxnState)?;
        if stage.commits.is_empty() {
            return Ok(Outcome::Done);
        }
        // The decision cannot be refused, so the limits apply now.
        offsets.check_room(&stage.group)?;
        let mut staged = open.staged.clone();
        drop_earlier([&mut staged], &stage.group, &stage.commits, u64::MAX);
        let commits = stage.commits.into_iter();
        let latest = commits.map(|commit| ((commit.topic.clone(), commit.partition), commit));
        staged.push(Stage {
            group: stage.group,
            number,
            commits: BTreeMap::from_iter(latest).into_values().collect(),
        });
        let bytes: u64 = staged.iter().map(|stage| stage.encoded_len() as u64).sum();
        if bytes > STAGED_BYTES_MAX.min(open.staged_bytes + room)
            || count_groups(&staged) > GROUPS_MAX
        {
            return Err(ErrorCode::InvalidCommitOffsetSize);
        }
        (open.staged, open.staged_bytes) = (staged, bytes);
        self.last_stage = number;
        Ok(Outcome::Done)
    }

    fn decide(
        &mut self,
        id: &str,
        sender: Option<ProducerEpoch>,
        Decide { commit, number_max }: Decide,
        offsets: &mut Offsets,
    ) -> Result<Outcome, ErrorCode> {
        let mut producer = self.check(id, sender)?;
        let Some(open) = self.undecided(id) else {
            // A repeated request, or an abort before any commit.
            return if producer.has_committed.unwrap_or(false) == commit {
                Ok(Outcome::Done)
            } else {
                Err(ErrorCode::InvalidTxnState)
            };
        };
        if open.number > number_max {
            return Err(ErrorCode::NetworkException);
        }
        let staged = open.decide(commit);
        if let Some(open) = self.open.get_mut(id).filter(|_| commit) {
            self.last_commit += 1;
            open.commit_number = Some(self.last_commit);
            self.last_group = self.last_group.max(*open.partitions.last().unwrap_or(&0));
        }
        for stage in staged.iter().filter(|_| commit) {
            offsets.insert(&stage.group, &stage.commits);
            // The offset that was sent last wins, whichever transaction commits last.
            let others = self.open.values_mut().map(|open| &mut open.staged);
            drop_earlier(others, &stage.group, &stage.commits, stage.number);
        }
        producer.has_committed = Some(commit);
        self.producers.insert(id.to_owned(), producer);
        Ok(Outcome::Done)
    }

    /// Aborts the undecided transactions with a partition that `is_removed`, as a timeout does.
    pub(crate) fn abort_in(&mut self, is_removed: impl Fn(&u64) -> bool) {
        let hit = self
            .open
            .iter()
            .filter(|(_, open)| open.partitions.iter().any(&is_removed));
        for (id, number) in Vec::from_iter(hit.map(|(id, open)| (id.clone(), open.number))) {
            self.time_out(&id, number);
        }
    }

    fn time_out(&mut self, id: &str, number: u64) -> Outcome {
        if let Some(open) = self.undecided(id).filter(|open| open.number == number) {
            open.fence();
            if let Some(producer) = self.producers.get_mut(id) {
                producer.has_timed_out = true;
            }
        }
        Outcome::Done
    }

    fn complete(&mut self, id: &str, number: u64) -> Outcome {
        let open = self.open.get(id);
        if open.is_some_and(|open| open.number == number && open.is_committed.is_some()) {
            self.open.remove(id);
        }
        Outcome::Done
    }
}

/// Drops the offsets of `group` for the partitions of `commits` that were staged before `number`.
fn drop_earlier<'a>(
    transactions: impl IntoIterator<Item = &'a mut Vec<Stage>>,
    group: &str,
    commits: &[Commit],
    number: u64,
) {
    let newer = BTreeSet::from_iter(
        commits
            .iter()
            .map(|commit| (&commit.topic, commit.partition)),
    );
    for staged in transactions {
        staged.retain_mut(|stage| {
            if stage.group == group && stage.number < number {
                stage
                    .commits
                    .retain(|commit| !newer.contains(&(&commit.topic, commit.partition)));
            }
            !stage.commits.is_empty()
        });
    }
}

fn count_groups(staged: &[Stage]) -> usize {
    BTreeSet::from_iter(staged.iter().map(|stage| &stage.group)).len()
}

impl Transaction {
    /// Returns the offsets of the transaction.
    fn decide(&mut self, commit: bool) -> Vec<Stage> {
        debug_assert!(self.is_committed.is_none(), "a decision never changes");
        (self.is_committed, self.staged_bytes) = (Some(commit), 0);
        std::mem::take(&mut self.staged)
    }

    /// Aborts without the producer. The epoch in the markers tells partitions that it is fenced.
    fn fence(&mut self) {
        self.decide(false);
        self.producer.epoch += 1;
    }
}
