//! Which broker coordinates which groups. Replicated.
//!
//! The name of a group decides its share. A broker claims a share by an entry in the log of the
//! committed offsets, and stamps each later command for it. The log accepts only the stamps of the
//! last claim, and only in their order. So a command that a network has delayed cannot undo what
//! its coordinator, or the next one, has decided since.

use crate::ErrorCode;
use prost::Message;
use std::collections::BTreeMap;

/// One for each replica of the committed offsets.
pub const SHARES: u32 = 3;

/// The share of a group, below [`SHARES`]. All brokers must agree on it: it is FNV-1a.
pub fn share_of(group: &str) -> u32 {
    let step = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    group.bytes().fold(0x811c_9dc5, step) % SHARES
}

#[derive(Clone, PartialEq, Message)]
pub struct Shares {
    #[prost(btree_map = "uint32, message", tag = "1")]
    holders: BTreeMap<u32, Holder>,
}

/// The coordinator of a share.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Holder {
    /// Zero for none.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The index of the entry that has set `node`; zero before the first claim.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// That of the last accepted stamp.
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
}

/// A broker takes some shares, and gives up others.
#[derive(Clone, PartialEq, Message)]
pub struct Claim {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    #[prost(uint32, repeated, tag = "2")]
    pub taken: Vec<u32>,
    /// Without effect on those that another broker holds.
    #[prost(uint32, repeated, tag = "3")]
    pub released: Vec<u32>,
}

/// Marks a command of a coordinator.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Stamp {
    #[prost(uint32, tag = "1")]
    pub share: u32,
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// Counts the commands of the epoch, from 1.
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
}

impl Shares {
    pub fn holder(&self, share: u32) -> Holder {
        self.holders.get(&share).copied().unwrap_or_default()
    }

    /// Applies the claim in the entry with the index `epoch`.
    pub fn claim(&mut self, claim: &Claim, epoch: u64) {
        for share in 0..SHARES {
            let old = self.holder(share);
            debug_assert!(old.epoch < epoch);
            let may_release = old.node == claim.node || old.epoch == 0;
            let node = if claim.taken.contains(&share) {
                claim.node
            } else if claim.released.contains(&share) && may_release {
                0
            } else {
                continue;
            };
            let sequence = 0;
            self.holders.insert(
                share,
                Holder {
                    node,
                    epoch,
                    sequence,
                },
            );
        }
    }

    /// Decides whether a command is executed. `NotCoordinator` after a later claim, and
    /// `CoordinatorLoadInProgress` if a later command has overtaken it.
    pub fn pass(&mut self, stamp: Stamp) -> Result<(), ErrorCode> {
        let holder = self.holders.get_mut(&stamp.share);
        let holder = holder.filter(|holder| holder.epoch == stamp.epoch);
        let holder = holder.ok_or(ErrorCode::NotCoordinator)?;
        if stamp.sequence <= holder.sequence {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        holder.sequence = stamp.sequence;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_names_are_spread_evenly() {
        let mut counts = [0; SHARES as usize];
        for number in 0..900 {
            counts[share_of(&format!("billing-{number}")) as usize] += 1;
        }
        assert!(counts.iter().all(|count| *count > 250), "{counts:?}");
    }

    #[test]
    fn late_commands_are_refused() {
        let claim = |node, taken: &[u32], released: &[u32]| Claim {
            node,
            taken: taken.to_vec(),
            released: released.to_vec(),
        };
        let stamp = |share, epoch, sequence| Stamp {
            share,
            epoch,
            sequence,
        };
        let (mut shares, fenced) = (Shares::default(), Err(ErrorCode::NotCoordinator));
        shares.claim(&claim(1, &[0, 1], &[]), 5);
        assert_eq!(shares.pass(stamp(0, 5, 2)), Ok(()));
        let overtaken = shares.pass(stamp(0, 5, 1));
        assert_eq!(overtaken, Err(ErrorCode::CoordinatorLoadInProgress));

        shares.claim(&claim(2, &[0], &[]), 8);
        assert_eq!(shares.pass(stamp(0, 5, 3)), fenced);
        assert_eq!(shares.pass(stamp(1, 5, 1)), Ok(()));

        shares.claim(&claim(1, &[], &[0, 1]), 11);
        assert_eq!(shares.pass(stamp(0, 8, 1)), Ok(()));
        assert_eq!(shares.pass(stamp(1, 5, 2)), fenced);
    }
}
