//! Checks that there is a leader whenever there could be one. Pure: it gets the state of the
//! cluster at regular intervals.
//!
//! Rule: while a sufficient set of voters is running and connected, there is a leader within
//! [`bound`]. A set is sufficient if it has a majority of the newest configuration. Until a
//! majority of that configuration's voters has stored it, a majority of the previous configuration
//! is needed as well, and so on. A node counts as having stored a change when it was healthy for
//! [`STORE_TIME`] after it applied the change.
//!
//! Not checked: nodes with a faulty disk or a full connection table count as down.

use base::knobs::Profile;
use base::types::{Index, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a node must be healthy after it has applied a change, until the change is certainly on
/// its disk.
const STORE_TIME: Duration = Duration::from_secs(1);
/// Time to detect and replace broken connections and to read logs, until elections can start.
const RECONNECT_TIME: Duration = Duration::from_secs(8);
/// Elections that may fail in a row because of split votes.
const FAILED_ELECTIONS_MAX: u32 = 6;

/// The longest time without a leader while there could be one.
pub fn bound(profile: Profile) -> Duration {
    RECONNECT_TIME + profile.election_max() * FAILED_ELECTIONS_MAX
}

/// The state of a running manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ManagerState {
    pub id: NodeId,
    /// Number of starts.
    pub start_count: u64,
    /// Whether its machine has no fault.
    pub is_healthy: bool,
    /// Whether it considers itself the leader.
    pub leads: bool,
    /// The leader that it follows; 0 for none.
    pub leader: NodeId,
}

/// The leadership checker of one run.
#[derive(Debug, Default)]
pub struct LeadershipChecker {
    /// Voters, by the index from which the configuration applies.
    configurations: BTreeMap<Index, Vec<NodeId>>,
    /// The last configuration change that each node has applied, and when.
    applied: BTreeMap<NodeId, (Index, Duration)>,
    /// The last configuration change that is certainly on each node's disk.
    stored: BTreeMap<NodeId, Index>,
    /// Number of starts of each node at the last check.
    start_counts: BTreeMap<NodeId, u64>,
    /// Without a leader: since when each sufficient set of nodes exists.
    quorums: BTreeMap<Vec<NodeId>, Duration>,
    /// The longest time without a leader while there could have been one.
    longest_without_leader: Duration,
    /// Whether the current time without a leader was reported.
    reported: bool,
}

impl LeadershipChecker {
    /// `node` has applied, or has read from its state, that `voters` apply from `index` on.
    pub fn configuration_applied(
        &mut self,
        now: Duration,
        node: NodeId,
        index: Index,
        voters: &[NodeId],
    ) {
        self.configurations.insert(index, voters.to_vec());
        let known = self.applied.entry(node).or_insert((index, now));
        if index > known.0 {
            *known = (index, now);
        }
    }

    /// The longest time without a leader while there could have been one.
    pub fn longest_without_leader(&self) -> Duration {
        self.longest_without_leader
    }

    /// Checks the state of the cluster; returns a failure if there should have been a leader for
    /// longer than `bound`.
    pub fn check(
        &mut self,
        now: Duration,
        seen: &[ManagerState],
        reaches: impl Fn(NodeId, NodeId) -> bool,
        bound: Duration,
    ) -> Option<String> {
        self.update_stored(now, seen);
        if self.is_led(seen) {
            self.quorums.clear();
            self.reported = false;
            return None;
        }
        let sufficient = self.sufficient_sets(seen, reaches);
        self.quorums.retain(|nodes, _| sufficient.contains(nodes));
        for nodes in sufficient {
            self.quorums.entry(nodes).or_insert(now);
        }
        let (nodes, since) = self.quorums.iter().min_by_key(|(_, since)| **since)?;
        let without = now.saturating_sub(*since);
        self.longest_without_leader = self.longest_without_leader.max(without);
        if without <= bound || self.reported {
            return None;
        }
        self.reported = true;
        let names: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
        let voters = self.configurations.values().next_back()?;
        let voters: Vec<String> = voters.iter().map(NodeId::to_string).collect();
        Some(format!(
            "no_leader: nodes {} have been running and connected for {:.1} s and are a quorum of voters {}, but there is no leader",
            names.join(", "),
            without.as_secs_f64(),
            voters.join(", ")
        ))
    }

    /// Updates which changes are on disks, and drops quorums with nodes that have restarted.
    fn update_stored(&mut self, now: Duration, seen: &[ManagerState]) {
        for manager in seen {
            let previous_count = self.start_counts.insert(manager.id, manager.start_count);
            if previous_count.is_some_and(|previous_count| previous_count != manager.start_count) {
                self.quorums.retain(|nodes, _| !nodes.contains(&manager.id));
                // A change that is not certainly on its disk may be lost; otherwise the node
                // reports it again.
                let stored = self.stored.get(&manager.id).copied().unwrap_or_default();
                self.applied.insert(manager.id, (stored, now));
            }
            let applied = self.applied.get(&manager.id).copied();
            if let Some((index, at)) = applied.filter(|_| manager.is_healthy)
                && at + STORE_TIME <= now
            {
                self.stored.insert(manager.id, index);
            }
        }
    }

    /// Whether a node leads that a majority of the newest voters follows.
    fn is_led(&self, seen: &[ManagerState]) -> bool {
        let Some(voters) = self.configurations.values().next_back() else {
            return true;
        };
        let follows = |leader: &ManagerState| {
            let mut many = seen
                .iter()
                .filter(|manager| voters.contains(&manager.id))
                .collect::<Vec<_>>();
            many.retain(|manager| manager.leader == leader.id);
            many.len() * 2 > voters.len()
        };
        seen.iter().any(|manager| manager.leads && follows(manager))
    }

    /// All sets of healthy, connected nodes that could elect a leader.
    fn sufficient_sets(
        &self,
        seen: &[ManagerState],
        reaches: impl Fn(NodeId, NodeId) -> bool,
    ) -> BTreeSet<Vec<NodeId>> {
        let needed = self.needed_configurations();
        let counts = |id: &NodeId| needed.iter().any(|voters| voters.contains(id));
        let mut sets: Vec<Vec<NodeId>> = vec![Vec::new()];
        for manager in seen
            .iter()
            .filter(|manager| manager.is_healthy && counts(&manager.id))
        {
            let mates = |set: &&Vec<NodeId>| {
                set.iter()
                    .all(|other| reaches(manager.id, *other) && reaches(*other, manager.id))
            };
            let larger: Vec<Vec<NodeId>> = sets
                .iter()
                .filter(mates)
                .map(|set| set.iter().copied().chain([manager.id]).collect())
                .collect();
            sets.extend(larger);
        }
        let is_majority = |set: &Vec<NodeId>, voters: &Vec<NodeId>| {
            voters.iter().filter(|id| set.contains(id)).count() * 2 > voters.len()
        };
        sets.retain(|set| needed.iter().all(|voters| is_majority(set, voters)));
        sets.into_iter().collect()
    }

    /// The configurations of which majorities are needed, newest first.
    fn needed_configurations(&self) -> Vec<&Vec<NodeId>> {
        let mut needed = Vec::new();
        for (index, voters) in self.configurations.iter().rev() {
            needed.push(voters);
            let has = |id: &&NodeId| self.stored.get(id).is_some_and(|stored| stored >= index);
            if index.0 == 0 || voters.iter().filter(has).count() * 2 > voters.len() {
                break;
            }
        }
        needed
    }
}
