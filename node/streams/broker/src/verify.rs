//! Digests of this node's replicas, for `cluster verify`.
//!
//! Segment files differ between replicas, so a digest is a sum over batches: it does not depend on
//! where segments or requests end.

use crate::broker::ClusterBroker;
use crate::local::{LocalPartition, lock};
use base::types::GroupId;
use kafka::verify::{RecordsDigest, ReplicaDigest};
use std::ops::Range;
use std::sync::Arc;
use stream_log::batch::{BatchError, Header};
use xxhash_rust::xxh3::xxh3_64;

/// Bytes of one read. The partition accepts no records meanwhile.
const PIECE_BYTES: usize = 256 << 10;
/// Reads for one request.
const PIECES_MAX: usize = 16;

impl ClusterBroker {
    /// None if this node has no open replica of `group`.
    pub(crate) async fn digest(&self, group: u64, wanted: Range<i64>) -> Option<ReplicaDigest> {
        let group = GroupId(group);
        let local = self.shared.local(group)?;
        let mut records = self.read_digest(group, &local, wanted.clone()).await?;
        let state = lock(&local.state);
        let partition = &state.partition;
        let start = partition.local_start().max(partition.compaction.end);
        // After the read: a compaction may have changed the batches during it.
        let is_corrupt = matches!(records, RecordsDigest::Damaged(_));
        if !wanted.is_empty() && wanted.start < start && !is_corrupt {
            records = RecordsDigest::Gone;
        }
        let hashes = state.hashes.list().into_iter();
        Some(ReplicaDigest {
            hashes: hashes.map(|(index, hash)| (index.0, hash)).collect(),
            offsets: start..state.position()?.end,
            records,
        })
    }

    async fn read_digest(
        &self,
        group: GroupId,
        local: &Arc<LocalPartition>,
        wanted: Range<i64>,
    ) -> Option<RecordsDigest> {
        let (mut sum, mut next) = (0u64, wanted.start);
        for _ in 0..PIECES_MAX {
            if next >= wanted.end {
                break;
            }
            let (local, rest) = (Arc::clone(local), next..wanted.end);
            let job = move || {
                let read = lock(&local.log).as_mut()?.read(rest.start, PIECE_BYTES);
                Some(read.and_then(|piece| Ok(sum_of(&piece, &rest)?)))
            };
            match self.reads.thread.run(job).await.ok()?? {
                Ok((_, end)) if end == next => break,
                Ok((part, end)) => (sum, next) = (sum.wrapping_add(part), end),
                Err(stream_log::Error::OutOfRange { .. }) => return Some(RecordsDigest::Gone),
                Err(stream_log::Error::Full(_)) => return None,
                Err(error) => {
                    self.shared.report_corruption(group, &error).await;
                    return Some(RecordsDigest::Damaged(error.to_string()));
                }
            }
        }
        Some(RecordsDigest::Read { sum, next })
    }
}

/// The sum of the hashes of the batches that begin within `offsets`, and the offset after them.
fn sum_of(mut batches: &[u8], offsets: &Range<i64>) -> Result<(u64, i64), BatchError> {
    let (mut sum, mut next) = (0u64, offsets.start);
    while !batches.is_empty() && next < offsets.end {
        let header = Header::parse(batches)?;
        let parts = batches.split_at_checked(header.bytes);
        let (batch, rest) = parts.ok_or(BatchError::Incomplete)?;
        if offsets.contains(&header.base_offset) {
            sum = sum.wrapping_add(xxh3_64(batch));
        }
        (batches, next) = (rest, header.next_offset());
    }
    Ok((sum, next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use stream_log::batch::empty;

    /// N-F11.
    #[test]
    fn a_digest_depends_on_the_batches_and_not_on_the_pieces() {
        let log = |epoch| [empty(0, 4, 1), empty(5, 4, epoch), empty(10, 4, 1)];
        let whole = |epoch, offsets| sum_of(&log(epoch).concat(), &offsets).unwrap();
        let part = |at: usize, offsets| sum_of(&log(1)[at], &offsets).unwrap().0;
        let pieces = part(1, 5..15).wrapping_add(part(2, 10..15));
        assert_eq!(whole(1, 2..15), (pieces, 15));
        assert_eq!(whole(1, 0..5), whole(2, 0..5));
        assert_ne!(whole(1, 0..10), whole(2, 0..10));
    }
}
