//! Transactions: comparisons, then the steps of one branch, all at one revision.
//!
//! The semantics are those of etcd's `Txn`. A step may be a transaction itself. All comparisons see
//! the state before the outermost one: the branches are chosen first, then executed. So a
//! transaction is rejected before its first write, unless it reads or changes too much; then its
//! writes are rolled back.

use super::batch::{Abort, Batch, CommandContext, TXN_READ_BUDGET, refuse};
use super::change::{check_delete, check_put, check_span, invalid};
use super::command::{Compare, Delete, Get, GetDone, Step, StepDone, Txn, TxnDone, TxnOp, TxnStep};
use super::index::KeyRange;
use super::namespace::compacted_in;
use super::read::{Comparison, RangeCursor};
use super::scans::SharedScans;
use base::error::Refusal;
use bytes::Bytes;
use std::collections::BTreeSet;

/// Maximum number of records in a page that an entry reads.
const PAGE_RECORDS_MAX: u64 = 1_000;

/// Maximum nesting depth of transactions. It bounds the recursion on client input.
pub const TXN_DEPTH_MAX: usize = 16;

/// What a transaction does with a range of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

/// Upper bound on the records that a step returns. An empty `range_end` means a single key, and a
/// `limit` of zero means no limit.
fn records_of(returns_records: bool, range_end: &[u8], limit: u64) -> usize {
    match (range_end, limit) {
        _ if !returns_records => 0,
        ([], _) => 1,
        (_, 0) => usize::MAX,
        (_, limit) => usize::try_from(limit).unwrap_or(usize::MAX),
    }
}

impl Delete {
    /// Upper bound on the records that the deletion returns.
    pub fn records_max(&self) -> usize {
        records_of(self.prev, &self.range_end, self.limit)
    }
}

impl Txn {
    /// Upper bound on the records that either branch returns.
    pub fn records_max(&self) -> usize {
        let of_step = |op: &TxnOp| match &op.step {
            Some(TxnStep::Put(put)) => put.prev.into(),
            Some(TxnStep::Delete(delete)) => delete.records_max(),
            Some(TxnStep::Get(get)) => records_of(!get.count_only, &get.range_end, get.limit),
            Some(TxnStep::Txn(txn)) => txn.records_max(),
            None => 0,
        };
        let of_branch = |ops: &[TxnOp]| ops.iter().map(of_step).fold(0, usize::saturating_add);
        of_branch(&self.success).max(of_branch(&self.failure))
    }

    /// The key ranges that the transaction may access, each as key and end as in [`Get`]. Both
    /// branches count, because the choice between them is not known in advance.
    pub fn ranges(&self) -> Box<dyn Iterator<Item = (Access, &Bytes, &[u8])> + '_> {
        let compares = self.compare.iter();
        let compares = compares.map(|compare| (Access::Read, &compare.key, &compare.range_end[..]));
        let steps = self.success.iter().chain(&self.failure);
        let steps = steps.filter_map(|op| op.step.as_ref());
        let steps = steps.flat_map(|step| match step {
            TxnStep::Put(put) => one((Access::Write, &put.key, &[][..])),
            TxnStep::Delete(delete) => one((Access::Write, &delete.key, &delete.range_end[..])),
            TxnStep::Get(get) => one((Access::Read, &get.key, &get.range_end[..])),
            TxnStep::Txn(txn) => txn.ranges(),
        });
        Box::new(compares.chain(steps))
    }

    /// Whether no branch changes a key. Then it needs no log entry: see [`crate::TxnCursor`].
    pub fn only_reads(&self) -> bool {
        self.ranges().all(|(access, ..)| access == Access::Read)
    }

    /// Whether any branch puts a key.
    pub fn has_put(&self) -> bool {
        let mut steps = self.success.iter().chain(&self.failure);
        steps.any(|op| match &op.step {
            Some(TxnStep::Put(_)) => true,
            Some(TxnStep::Txn(txn)) => txn.has_put(),
            Some(TxnStep::Delete(_) | TxnStep::Get(_)) | None => false,
        })
    }
}

fn one<'t, T: 't>(item: T) -> Box<dyn Iterator<Item = T> + 't> {
    Box::new(std::iter::once(item))
}

/// For each transaction that is executed, outermost first and then in order, whether its
/// comparisons held.
type Choices = Vec<bool>;

impl<'a> Batch<'_, 'a> {
    /// Executes a transaction atomically: a refused one changes no key.
    pub fn txn_command(
        &mut self,
        context: &mut CommandContext,
        txn: &Txn,
    ) -> Result<TxnDone, Abort> {
        check(txn)?;
        let mut choices = Choices::new();
        // Leave out invalid ranges. Their comparison is refused later, and until then they must not
        // widen the scans of the valid ones.
        let ranges = txn.ranges();
        let ranges = ranges.filter(|(_, key, end)| !end.is_empty() && check_span(key, end).is_ok());
        let ranges = ranges.map(|(_, key, end)| KeyRange::new(key, &Bytes::copy_from_slice(end)));
        let scans = SharedScans::new(ranges.map(|range| range.bounds()).collect());
        // Choose all branches before the first write. Otherwise a nested comparison would see the
        // writes of earlier steps, unlike in etcd.
        self.choose(context, &scans, txn, &mut choices)?;
        // The number of changes and the size of the outcome are known only after execution, so a
        // limit can be hit halfway. Save what is needed to undo the writes.
        let meta = self.meta.clone();
        let used = context.used;
        self.over.begin();
        let done = self.execute_txn(context, &scans, txn, &mut choices.into_iter());
        if let Err(Abort::Refused(_)) = &done {
            self.over.roll_back();
            self.meta = meta;
            // The read budget is not refunded, because the reads took time all the same.
            let budget = context.used.read_budget;
            (context.events, context.used) = (0, used);
            context.used.read_budget = budget;
        }
        self.over.commit();
        done
    }

    /// Evaluates the comparisons of `txn` and of the transactions in the chosen branch. Also checks
    /// the preconditions of its steps (leases, keys and revisions), so that they cannot fail after
    /// an earlier step has written.
    fn choose(
        &self,
        context: &mut CommandContext,
        scans: &SharedScans<'a>,
        txn: &Txn,
        choices: &mut Choices,
    ) -> Result<(), Abort> {
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded &= self.compare(context, scans, compare)?;
        }
        choices.push(succeeded);
        for op in branch(txn, succeeded) {
            match &op.step {
                Some(TxnStep::Put(put)) => self.check_put_state(context, put)?,
                Some(TxnStep::Get(get)) => self.check_revision(get)?,
                Some(TxnStep::Txn(txn)) => self.choose(context, scans, txn, choices)?,
                Some(TxnStep::Delete(_)) | None => {}
            }
        }
        Ok(())
    }

    /// Executes the chosen branch of a checked transaction.
    fn execute_txn(
        &mut self,
        context: &mut CommandContext,
        scans: &SharedScans<'a>,
        txn: &Txn,
        choices: &mut std::vec::IntoIter<bool>,
    ) -> Result<TxnDone, Abort> {
        let succeeded = choices.next().expect("`choose` visits the same steps");
        let mut results = Vec::new();
        for op in branch(txn, succeeded) {
            let done = match &op.step {
                Some(TxnStep::Put(put)) => Step::Put(self.put(context, put)?),
                Some(TxnStep::Delete(delete)) => Step::Delete(self.delete(context, scans, delete)?),
                Some(TxnStep::Get(get)) => Step::Get(self.get(context, scans, get)?),
                Some(TxnStep::Txn(txn)) => {
                    Step::Txn(self.execute_txn(context, scans, txn, choices)?)
                }
                None => unreachable!("`check_txn` rejects empty steps"),
            };
            results.push(StepDone { step: Some(done) });
        }
        Ok(TxnDone { succeeded, results })
    }

    /// Reads inside a transaction, and sees the writes of its earlier steps.
    fn get(
        &self,
        context: &mut CommandContext,
        scans: &SharedScans<'a>,
        get: &Get,
    ) -> Result<GetDone, Abort> {
        let budget = &mut context.used.read_budget;
        let view = scans.view(&*self.over);
        let mut cursor = RangeCursor::new(get, context.revision, PAGE_RECORDS_MAX);
        // An ordinary range read can pause and continue later. This one is part of a log entry and
        // blocks all entries behind it, so it must fit into the budget or be refused.
        let done = cursor
            .read_slice(&view, budget)?
            .ok_or_else(too_many_reads)?;
        let bytes = done.kvs.iter().map(prost::Message::encoded_len);
        context.used.add_result(bytes.sum())?;
        Ok(done)
    }

    /// Rejects a read at a compacted or future revision.
    fn check_revision(&self, get: &Get) -> Result<(), Abort> {
        let revision = get.revision;
        if revision > self.meta.revision {
            return Err(refuse(
                Refusal::FutureRevision,
                "the revision does not exist yet",
            ));
        }
        let range = (&get.key, &get.range_end);
        let compacted = compacted_in(&*self.over, &self.meta, range, revision)?;
        if revision != 0 && revision < compacted.max(self.meta.compacted) {
            return Err(refuse(Refusal::Compacted, "the revision was compacted"));
        }
        Ok(())
    }

    /// Whether a comparison holds for its key, or for all keys of its range.
    fn compare(
        &self,
        context: &mut CommandContext,
        scans: &SharedScans<'a>,
        compare: &Compare,
    ) -> Result<bool, Abort> {
        let mut comparison = Comparison::new(compare).map_err(invalid)?;
        let holds = comparison.advance(&scans.view(&*self.over), &mut context.used.read_budget)?;
        holds.ok_or_else(too_many_reads)
    }
}

/// The steps that are executed.
fn branch(txn: &Txn, succeeded: bool) -> &[TxnOp] {
    if succeeded {
        &txn.success
    } else {
        &txn.failure
    }
}

pub(super) fn too_many_reads() -> Abort {
    let (most, mib) = (TXN_READ_BUDGET.records, TXN_READ_BUDGET.bytes >> 20);
    let message = format!("a transaction that writes may read at most {most} keys and {mib} MiB");
    refuse(Refusal::TooLarge, message)
}

/// The keys that a branch writes.
#[derive(Default)]
struct Written<'t> {
    puts: BTreeSet<&'t Bytes>,
    deletes: Vec<KeyRange>,
}

impl<'t> Written<'t> {
    /// Adds the writes of the next step. As in etcd, a key may be put only once and not also be
    /// deleted: all steps share one revision, at which the key can have only one value.
    fn add(&mut self, step: Written<'t>) -> Result<(), Abort> {
        let is_deleted = |deletes: &[KeyRange], puts: &BTreeSet<&Bytes>| {
            !puts.is_empty() && deletes.iter().any(|span| span.contains_any(puts))
        };
        if step.puts.iter().any(|key| self.puts.contains(key)) {
            return Err(refuse(
                Refusal::DuplicateKey,
                "the transaction puts a key twice",
            ));
        }
        if is_deleted(&self.deletes, &step.puts) || is_deleted(&step.deletes, &self.puts) {
            return Err(refuse(
                Refusal::DuplicateKey,
                "the transaction puts and deletes the same key",
            ));
        }
        self.merge(step);
        Ok(())
    }

    /// Adds writes without checking for conflicts. That is right for the other branch, because only
    /// one of the two is executed.
    fn merge(&mut self, other: Written<'t>) {
        // `append` would copy all keys for each step.
        self.puts.extend(other.puts);
        self.deletes.extend(other.deletes);
    }
}

/// Rejects a transaction with a malformed step, or with two writes to one key in a branch. It
/// checks both branches and reads no state, so validity does not depend on the data.
pub(super) fn check(txn: &Txn) -> Result<(), Abort> {
    check_txn(txn, 1).map(drop)
}

fn check_txn(txn: &Txn, depth: usize) -> Result<Written<'_>, Abort> {
    if depth > TXN_DEPTH_MAX {
        let message = format!("more than {TXN_DEPTH_MAX} transactions are inside each other");
        return Err(invalid(&message));
    }
    let mut written = check_branch(&txn.success, depth)?;
    written.merge(check_branch(&txn.failure, depth)?);
    Ok(written)
}

fn check_branch(branch: &[TxnOp], depth: usize) -> Result<Written<'_>, Abort> {
    let mut written = Written::default();
    for op in branch {
        let mut step = Written::default();
        let conditional = match &op.step {
            Some(TxnStep::Put(put)) => {
                check_put(put)?;
                step.puts.insert(&put.key);
                put.expect.is_some()
            }
            Some(TxnStep::Delete(delete)) => {
                check_delete(delete)?;
                let span = KeyRange::new(&delete.key, &delete.range_end);
                step.deletes.push(span);
                delete.expect.is_some()
            }
            Some(TxnStep::Get(get)) => {
                check_span(&get.key, &get.range_end)?;
                false
            }
            Some(TxnStep::Txn(txn)) => {
                step = check_txn(txn, depth + 1)?;
                false
            }
            None => return Err(invalid("unknown transaction step")),
        };
        // A step's own condition could fail after earlier steps have written.
        if conditional {
            return Err(invalid(
                "transaction steps cannot have conditions; use `compare`",
            ));
        }
        written.add(step)?;
    }
    Ok(written)
}
