//! Recent hashes of a replicated state, by which replicas are compared.

use crate::types::Index;

/// Two replicas have a hash in common if they are at most 2 to this power entries apart.
const LEVEL_MAX: usize = 20;

/// Hashes of a replica's state after some recent entries: all of the last ones, and fewer of older
/// ones. All replicas choose the same entries, so they can be compared at one index while writes go
/// on.
#[derive(Debug, Default)]
pub struct StateHashes {
    /// By the number of trailing zeros of the index, the last two entries. Index zero: none.
    levels: [[(Index, u64); 2]; LEVEL_MAX + 1],
    last: Index,
}

impl StateHashes {
    /// Notes the hash after an entry. After a gap, the state was replaced, and older hashes say
    /// nothing about it.
    pub fn record(&mut self, index: Index, hash: u64) {
        if !(self.last.0..=self.last.0 + 1).contains(&index.0) {
            *self = StateHashes::default();
        }
        self.last = index;
        let zeros = index.0.trailing_zeros() as usize;
        let (level, shift) = if zeros < LEVEL_MAX {
            (zeros, zeros + 1)
        } else {
            (LEVEL_MAX, LEVEL_MAX)
        };
        self.levels[level][usize::from((index.0 >> shift) & 1 == 1)] = (index, hash);
    }

    /// Sorted by index. The last one is of the applied state.
    pub fn list(&self) -> Vec<(Index, u64)> {
        let mut all = self.levels.as_flattened().to_vec();
        all.retain(|(index, _)| index.0 != 0);
        all.sort_unstable();
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// N-F11.
    #[test]
    fn replicas_at_different_entries_have_a_recent_hash_in_common() {
        let (mut hashes, mut lists) = (StateHashes::default(), Vec::new());
        for index in 1..=3_000 {
            hashes.record(Index(index), index * 7);
            lists.push(hashes.list());
        }
        for behind in [1, 2, 255, 1_024, 1_777] {
            for distance in [0, 1, 2, 3, 9, 100, 1_000] {
                let (hashes, other) = (&lists[behind - 1], &lists[behind + distance - 1]);
                let common = hashes.iter().rfind(|hash| other.contains(hash));
                let age = behind - common.map_or(0, |(index, _)| index.0 as usize);
                assert!(age <= distance, "{behind} + {distance}: {age}");
            }
        }
        hashes.record(Index(5_000), 1);
        assert_eq!(hashes.list(), [(Index(5_000), 1)], "after a snapshot");
    }
}
