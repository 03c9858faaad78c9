//! What administrators see of transactions.

use super::{ProducerEpoch, Transactions};

/// Kafka's names of states. The last two do not occur here.
pub const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "PrepareEpochFence",
    "Dead",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionInfo {
    /// The transactional id.
    pub id: String,
    /// One of [`STATES`].
    pub state: &'static str,
    pub producer: ProducerEpoch,
    pub timeout_ms: u32,
    /// When its transaction began; none if that is complete.
    pub began_ms: Option<i64>,
}

impl Transactions {
    pub fn describe(&self, id: &str) -> Option<TransactionInfo> {
        let (producer, open) = (self.producers.get(id)?, self.open.get(id));
        let state = match (open.map(|open| open.is_committed), producer.has_committed) {
            (Some(None), _) => "Ongoing",
            (Some(Some(true)), _) => "PrepareCommit",
            (Some(Some(false)), _) => "PrepareAbort",
            (None, Some(true)) => "CompleteCommit",
            (None, None) if !producer.has_timed_out => "Empty",
            (None, _) => "CompleteAbort",
        };
        Some(TransactionInfo {
            id: id.to_owned(),
            state,
            producer: producer.current,
            timeout_ms: producer.timeout_ms,
            began_ms: open.map(|open| open.began_ms),
        })
    }

    pub fn list(&self) -> Vec<TransactionInfo> {
        self.producers
            .keys()
            .filter_map(|id| self.describe(id))
            .collect()
    }
}
