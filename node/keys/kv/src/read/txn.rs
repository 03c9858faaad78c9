//! Transactions that only read. They run on a view, so they need no entry and have no budget.

use super::{Comparison, CountReader, Cursor, RangeCursor, ReadError, invalid};
use crate::batch::Abort;
use crate::command::{Step, StepDone, Txn, TxnDone, TxnOp, TxnStep};
use crate::index::ReadBudget;
use crate::record;
use base::types::{Index, Revision};
use base::view::View;

pub struct TxnCursor {
    /// Those that are not decided yet.
    comparisons: Vec<Comparison>,
    success: Vec<TxnOp>,
    failure: Vec<TxnOp>,
    range_max: u64,
    counts: Option<CountReader>,
    /// The step after those in `done`, if it has begun.
    step: Option<StepCursor>,
    done: TxnDone,
    /// Memory of `done`.
    bytes: usize,
}

enum StepCursor {
    Get(Box<RangeCursor>),
    Txn(Box<TxnCursor>),
}

impl Cursor for TxnCursor {
    type Query = Txn;
    type Done = TxnDone;

    fn open(
        view: &dyn View,
        txn: &Txn,
        range_max: u64,
    ) -> Result<(Self, Revision, Index), ReadError> {
        let (meta, applied) = record::founded(view)?;
        if meta.phase().is_installing() {
            return Err(ReadError::Installing);
        }
        crate::txn::check(txn).map_err(|abort| match abort {
            Abort::Refused(refused) => invalid(refused.message),
            Abort::Error(error) => error.into(),
        })?;
        let comparisons: Result<_, _> = txn.compare.iter().map(Comparison::new).collect();
        let cursor = TxnCursor {
            comparisons: comparisons.map_err(invalid)?,
            success: txn.success.clone(),
            failure: txn.failure.clone(),
            range_max,
            counts: None,
            step: None,
            done: TxnDone {
                succeeded: true,
                results: Vec::new(),
            },
            bytes: 0,
        };
        Ok((cursor, Revision(meta.revision), Index(applied.index)))
    }

    fn use_counts(&mut self, counts: CountReader) {
        self.counts = Some(counts);
    }

    fn advance(
        &mut self,
        view: &dyn View,
        budget: &mut ReadBudget,
    ) -> Result<Option<TxnDone>, ReadError> {
        while self.done.succeeded
            && let Some(comparison) = self.comparisons.last_mut()
        {
            let Some(holds) = comparison.advance(view, budget)? else {
                return Ok(None);
            };
            self.done.succeeded = holds;
            self.comparisons.pop();
        }
        let branch = if self.done.succeeded {
            &self.success
        } else {
            &self.failure
        };
        for op in &branch[self.done.results.len()..] {
            let mut cursor = match self.step.take() {
                Some(begun) => begun,
                None => StepCursor::open(view, op, self.range_max)?.with(self.counts.clone()),
            };
            let step = match &mut cursor {
                StepCursor::Get(get) => get.advance(view, budget)?.map(Step::Get),
                StepCursor::Txn(txn) => txn.advance(view, budget)?.map(Step::Txn),
            };
            if step.is_none() {
                self.step = Some(cursor);
                return Ok(None);
            }
            self.bytes += cursor.bytes();
            self.done.results.push(StepDone { step });
        }
        Ok(Some(std::mem::take(&mut self.done)))
    }

    fn bytes(&self) -> usize {
        self.bytes + self.step.as_ref().map_or(0, StepCursor::bytes)
    }
}

impl StepCursor {
    fn open(view: &dyn View, op: &TxnOp, range_max: u64) -> Result<Self, ReadError> {
        Ok(match &op.step {
            Some(TxnStep::Get(get)) => Self::Get(RangeCursor::open(view, get, range_max)?.0.into()),
            Some(TxnStep::Txn(txn)) => Self::Txn(TxnCursor::open(view, txn, range_max)?.0.into()),
            _ => return Err(invalid("a read cannot change keys")),
        })
    }

    fn with(mut self, counts: Option<CountReader>) -> Self {
        match (&mut self, counts) {
            (StepCursor::Get(get), Some(counts)) => get.use_counts(counts),
            (StepCursor::Txn(txn), Some(counts)) => txn.use_counts(counts),
            (_, None) => {}
        }
        self
    }

    fn bytes(&self) -> usize {
        match self {
            StepCursor::Get(get) => get.bytes(),
            StepCursor::Txn(txn) => txn.bytes(),
        }
    }
}
