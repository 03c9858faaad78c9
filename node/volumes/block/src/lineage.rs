//! Whether one replica has all writes of another.
//!
//! Raft guarantees that, unless a disk forgets what it has synced, as when a machine is restored
//! from a snapshot. Two outdated replicas can then form a quorum and continue from an old state.
//! Indexes and terms do not show this reliably: the log may have been trimmed, and both histories
//! may use the same term. But a writer has a random nonce and never changes a numbered batch. So
//! the last batch of each epoch identifies the data.

use crate::command::Attachment;
use crate::header::Header;
use prost::Message;

/// The ended epochs that a replica remembers. Each mount begins one.
const EPOCHS_MAX: usize = 256;
/// The epochs in a [`Lineage::summary`].
const SUMMARY_LEN_MAX: usize = 8;

/// How far one writer has got.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct Epoch {
    #[prost(message, required, tag = "1")]
    attachment: Attachment,
    /// Its last batch; zero if it has written nothing.
    #[prost(uint64, tag = "2")]
    sequence: u64,
}

/// The epochs before the one in a [`Header`], oldest first. Version 0.2 has recorded none.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Lineage {
    #[prost(message, repeated, tag = "1")]
    epochs: Vec<Epoch>,
}

/// What a replica has of the writes of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Ancestry {
    /// They are older than anything that it remembers.
    Unknown = 0,
    HasAll = 1,
    /// If it is up to date, the two have diverged.
    LacksWrites = 2,
}

impl Lineage {
    /// Records a command that has changed the header from `before` to `after`.
    pub fn advance(&mut self, before: &Header, after: &Header) {
        if before.attachment == after.attachment || before.attachment.epoch == 0 {
            return;
        }
        assert_eq!(after.attachment.epoch, before.attachment.epoch + 1);

        if self.epochs.len() >= EPOCHS_MAX {
            self.epochs.remove(0);
        }
        self.epochs.push(Epoch::of(before));
    }

    /// The last epochs that have writes, including the current one. Empty if there is none.
    pub fn summary(&self, header: &Header) -> Lineage {
        let written = self.with(header).rev().filter(|epoch| epoch.sequence > 0);
        let mut epochs: Vec<Epoch> = written.take(SUMMARY_LEN_MAX).collect();
        epochs.reverse();
        Lineage { epochs }
    }

    pub fn is_empty(&self) -> bool {
        self.epochs.is_empty()
    }

    /// Compares the state with this lineage and `header` to the summary of another replica.
    pub fn ancestry(&self, header: &Header, summary: &Lineage) -> Ancestry {
        let mut result = Ancestry::HasAll;
        for theirs in &summary.epochs {
            let number = theirs.attachment.epoch;
            let own = self.with(header).find(|own| own.attachment.epoch == number);
            result = match own {
                Some(own) if own.includes(theirs) => Ancestry::HasAll,
                None if number < header.attachment.epoch => Ancestry::Unknown,
                _ => return Ancestry::LacksWrites,
            };
        }
        result
    }

    fn with(&self, header: &Header) -> impl DoubleEndedIterator<Item = Epoch> {
        self.epochs.iter().copied().chain([Epoch::of(header)])
    }
}

impl Epoch {
    fn of(header: &Header) -> Epoch {
        Epoch {
            attachment: header.attachment,
            sequence: header.sequence,
        }
    }

    fn includes(&self, other: &Epoch) -> bool {
        self.attachment == other.attachment && self.sequence >= other.sequence
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The state after writers with these nonces and numbers of batches.
    fn after(writers: &[(u64, u64)]) -> (Lineage, Header) {
        let mut lineage = Lineage::default();
        let mut header = Header::default();
        for (&(nonce, sequence), epoch) in writers.iter().zip(1..) {
            let before = header;
            header.attachment = Attachment { epoch, nonce };
            header.sequence = sequence;
            lineage.advance(&before, &header);
        }
        (lineage, header)
    }

    fn ancestry(own: &[(u64, u64)], other: &[(u64, u64)]) -> Ancestry {
        let (lineage, header) = after(own);
        let (other_lineage, other_header) = after(other);
        lineage.ancestry(&header, &other_lineage.summary(&other_header))
    }

    #[test]
    fn a_later_state_has_the_writes_of_an_earlier_one() {
        let own = [(7, 5), (8, 3)];
        for other in [&[][..], &[(7, 2)], &[(7, 5), (8, 3)], &[(7, 5), (9, 0)]] {
            assert_eq!(ancestry(&own, other), Ancestry::HasAll, "{other:?}");
        }
    }

    #[test]
    fn a_state_that_continues_an_old_one_lacks_writes() {
        let own = [(7, 5), (8, 3)];
        for other in [
            &[(7, 6)][..],
            &[(7, 5), (9, 1)],
            &[(7, 5), (8, 3), (9, 1)],
            // It has gone on to apply the entries of the other history.
            &[(7, 6), (8, 3)],
        ] {
            assert_eq!(ancestry(&own, other), Ancestry::LacksWrites, "{other:?}");
        }
    }

    #[test]
    fn only_the_last_epochs_are_remembered() {
        let own = [(7, 5); EPOCHS_MAX + 2];
        assert_eq!(ancestry(&own, &own[..1]), Ancestry::Unknown);
        assert_eq!(ancestry(&own, &own[..2]), Ancestry::HasAll);
    }
}
