//! Queries: `range` with `select` and `counts`, keys at a revision; `compare` and `txn`,
//! transactions that only read; `history`, events for watchers.

mod compare;
mod counts;
mod history;
mod range;
mod select;
mod txn;

pub(crate) use compare::Comparison;
pub use counts::{CountReader, KeyCounts};
pub use history::{HistoryQuery, PREVIOUS_BYTES_MAX, WatchBatch, history};
pub use range::RangeCursor;
pub use txn::TxnCursor;

use crate::KEY_BYTES_MAX;
use crate::command::{Get, GetDone, KeyEvent, KeyValue};
use crate::index::ReadBudget;
use crate::namespace::compacted_in;
use crate::record::Meta;
use base::error::Code;
use base::types::{Index, Revision};
use base::view::{Error, View};

/// A read that proceeds in slices, so that several can take turns. The size of the slices does not
/// change its result. All calls must get the same view.
pub trait Cursor: Sized + Send + 'static {
    type Query: Send;
    type Done: Send;

    /// Checks a query. Also returns the revision and applied index of the view. A range without a
    /// selection returns one page, of at most `range_max` records.
    fn open(
        view: &dyn View,
        query: &Self::Query,
        range_max: u64,
    ) -> Result<(Self, Revision, Index), ReadError>;

    /// Lets it skip keys that it only has to count. That does not change the result.
    fn use_counts(&mut self, counts: CountReader);

    /// Reads until the result is complete, or `budget` is used up. Do not call it after a result.
    fn advance(
        &mut self,
        view: &dyn View,
        budget: &mut ReadBudget,
    ) -> Result<Option<Self::Done>, ReadError>;

    /// Memory for the result as far as it is known, with values that are yet to be read, bytes.
    fn bytes(&self) -> usize;

    /// Reads the rest in one slice.
    fn read_all(mut self, view: &dyn View) -> Result<Self::Done, ReadError> {
        let mut budget = ReadBudget::UNLIMITED;
        Ok(self
            .advance(view, &mut budget)?
            .expect("no store is as large as this budget"))
    }
}

impl GetDone {
    /// Its size in memory, about.
    pub fn bytes(&self) -> usize {
        bytes_of(self.kvs.iter())
    }
}

fn bytes_of<'r>(records: impl Iterator<Item = &'r KeyValue>) -> usize {
    let bytes = records.map(|kv| size_of::<KeyEvent>() + kv.key.len() + kv.value.len());
    bytes.sum()
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The request is malformed.
    #[error("{why}")]
    Invalid {
        /// What is wrong with it.
        why: String,
    },
    #[error("revision {wanted} was compacted; history begins after revision {compacted}")]
    Compacted {
        /// The requested revision.
        wanted: Revision,
        /// The compacted revision, which is the oldest readable one.
        compacted: Revision,
    },
    #[error("revision {wanted} does not exist yet; the latest is {revision}")]
    FutureRevision {
        /// The requested revision.
        wanted: Revision,
        /// The latest revision of this node.
        revision: Revision,
    },
    /// A standby replaces its keys.
    #[error("this site is installing a full copy of the primary")]
    Installing,
    /// The store is broken or still empty.
    #[error(transparent)]
    State(#[from] Error),
}

impl ReadError {
    /// The API error code.
    pub fn code(&self) -> Code {
        match self {
            ReadError::Invalid { .. } => Code::InvalidArgument,
            ReadError::Compacted { .. } => Code::Compacted,
            ReadError::FutureRevision { .. } => Code::FutureRevision,
            // A node without data is too old for any request, but only temporarily and without
            // corruption.
            ReadError::State(Error::NoState) | ReadError::Installing => Code::TooStale,
            ReadError::State(Error::Shortage { .. }) => Code::Overloaded,
            ReadError::State(_) => Code::Poisoned,
        }
    }
}

impl From<ReadError> for base::error::Error {
    fn from(error: ReadError) -> Self {
        let answer = base::error::Error::new(error.code(), error.to_string());
        match error {
            ReadError::State(Error::NoState) => {
                answer.hint("try again in a moment, or use another node")
            }
            ReadError::State(Error::Shortage { .. }) => answer.hint("try again in a moment"),
            _ => answer,
        }
    }
}

/// Reads keys at once. See [`RangeCursor::open`]. Also returns the revision and applied index of
/// the view.
pub fn read(
    view: &dyn View,
    get: &Get,
    range_max: u64,
) -> Result<(GetDone, Revision, Index), ReadError> {
    let (cursor, revision, index) = RangeCursor::open(view, get, range_max)?;
    Ok((cursor.read_all(view)?, revision, index))
}

fn invalid(why: impl Into<String>) -> ReadError {
    ReadError::Invalid { why: why.into() }
}

/// Checks a key or range. The error is a message for people.
pub(super) fn check_span(key: &[u8], range_end: &[u8]) -> Result<(), &'static str> {
    if key.is_empty() && range_end.is_empty() {
        return Err("the key is empty");
    }
    // The stores have their own limits, and one of them panics on longer keys.
    if key.len().max(range_end.len()) > KEY_BYTES_MAX {
        return Err("the key is too long");
    }
    Ok(())
}

/// Whether the keys of `get` can be read at its revision.
fn check_revision(view: &dyn View, get: &Get, meta: &Meta) -> Result<(), ReadError> {
    let revision = get.revision;
    if revision > meta.revision {
        return Err(ReadError::FutureRevision {
            wanted: Revision(revision),
            revision: Revision(meta.revision),
        });
    }
    let compacted = compacted_in(view, meta, (&get.key, &get.range_end), revision)?;
    let compacted = compacted.max(meta.compacted);
    if revision != 0 && revision < compacted {
        return Err(ReadError::Compacted {
            wanted: Revision(revision),
            compacted: Revision(compacted),
        });
    }
    Ok(())
}
