//! Checks the transactions of Kafka producers: readers of committed records got all of a
//! transaction or nothing, as its producer was told, and its offset was stored with it.

use crate::streams::history::{Ending, RecordId, StreamHistory};
use std::collections::BTreeMap;

/// `partitions` has the committed records of each partition at the end.
pub fn transactions(history: &StreamHistory, partitions: &[Vec<RecordId>]) -> Result<(), String> {
    let mut visible: BTreeMap<RecordId, Vec<i32>> = BTreeMap::new();
    for (partition, records) in (0..).zip(partitions) {
        for id in records {
            visible.entry(*id).or_default().push(partition);
        }
    }
    for (id, sent) in &history.transactions {
        let found = visible.get(id).map_or(&[][..], Vec::as_slice);
        let is_right = match sent.ending {
            Ending::Committed => found == sent.partitions,
            Ending::Aborted => found.is_empty(),
            Ending::Unknown => found.is_empty() || found == sent.partitions,
        };
        if !is_right {
            return Err(format!(
                "{id} was {sent:?}, but is read in partitions {found:?}"
            ));
        }
    }
    for (next, offset) in &history.transaction_offsets {
        let last = visible
            .range(RecordId { number: 0, ..*next }..*next)
            .next_back();
        let last = last.map(|(id, _)| i64::from(id.number));
        if last != *offset {
            return Err(format!(
                "before {next} the stored offset was {offset:?}, but that of the last commit {last:?}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::streams::history::Transaction;

    #[test]
    fn torn_lost_doubled_and_aborted_transactions_are_found() {
        let id = |number| RecordId {
            producer: 1,
            number,
        };
        let mut history = StreamHistory::default();
        for (number, ending) in (0..).zip([Ending::Committed, Ending::Aborted, Ending::Unknown]) {
            let partitions = vec![0, 1];
            history
                .transactions
                .insert(id(number), Transaction { partitions, ending });
        }
        let passes = |history: &StreamHistory, first: &[u32], second: &[u32]| {
            let partitions = [first, second].map(|all| all.iter().copied().map(id).collect());
            transactions(history, &partitions).is_ok()
        };
        assert!(passes(&history, &[0], &[0]) && passes(&history, &[0, 2], &[0, 2]));
        assert!(!passes(&history, &[0, 2], &[0]) && !passes(&history, &[], &[]));
        assert!(!passes(&history, &[0, 0], &[0]) && !passes(&history, &[0, 1], &[0, 1]));
        history.transaction_offsets.push((id(3), Some(0)));
        assert!(passes(&history, &[0], &[0]) && !passes(&history, &[0, 2], &[0, 2]));
    }
}
