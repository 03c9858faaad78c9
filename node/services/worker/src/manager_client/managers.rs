//! The known managers, the order in which the worker tries them.

/// Known managers: those from the configuration, and the cluster's latest list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Managers {
    /// From the configuration.
    named: Vec<String>,
    /// From the cluster.
    cluster_list: Vec<String>,
    /// From the machine's agent.
    pub(crate) fallbacks: Vec<String>,
}

impl Managers {
    /// The second list is the cluster's, as saved by an earlier run.
    pub(crate) fn new(named: Vec<String>, cluster_list: Vec<String>) -> Self {
        Managers {
            named,
            cluster_list,
            fallbacks: Vec::new(),
        }
    }

    /// Replaces the cluster's list. Returns true if it changed. An empty list is ignored.
    pub(crate) fn update(&mut self, managers: &[String]) -> bool {
        let has_changed = !managers.is_empty() && managers != self.cluster_list;
        if has_changed {
            self.cluster_list = managers.to_vec();
        }
        has_changed
    }

    /// All managers without duplicates: the cluster's list, then the configuration.
    fn all(&self) -> Vec<&String> {
        let mut all: Vec<&String> = Vec::new();
        for address in self
            .cluster_list
            .iter()
            .chain(&self.named)
            .chain(&self.fallbacks)
        {
            if !all.contains(&address) {
                all.push(address);
            }
        }
        all
    }

    pub(crate) fn count(&self) -> usize {
        self.all().len()
    }

    /// The manager for attempt number `turn`, round robin.
    pub(crate) fn at(&self, turn: u64) -> String {
        let all = self.all();
        let place = turn % (all.len().max(1) as u64);
        let place = usize::try_from(place).unwrap_or_default();
        all.get(place).copied().cloned().unwrap_or_default()
    }

    /// The first turn of `address` that is not before `from`. For an unknown address, `from`.
    pub(crate) fn turn_of(&self, address: &str, from: u64) -> u64 {
        let mut turns = (0..self.count() as u64).map(|step| from.wrapping_add(step));
        turns.find(|turn| self.at(*turn) == address).unwrap_or(from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn managers_are_tried_round_robin_starting_with_the_clusters_list() {
        let word = |text: &str| text.to_owned();
        let mut managers = Managers::new(vec![word("a:1"), word("b:1")], Vec::new());
        assert!(managers.update(&[word("c:1"), word("a:1")]));
        assert!(!managers.update(&[word("c:1"), word("a:1")]), "unchanged");
        assert!(!managers.update(&[]), "an empty list is ignored");
        let tried: Vec<String> = (0..4).map(|turn| managers.at(turn)).collect();
        assert_eq!(tried, ["c:1", "a:1", "b:1", "c:1"]);
        let turns = ["a:1", "c:1", "d:1"].map(|address| managers.turn_of(address, 4));
        assert_eq!(turns, [4, 6, 4]);
        managers.fallbacks = vec![word("a:1"), word("d:1")];
        assert_eq!((managers.count(), managers.at(3)), (4, word("d:1")));
    }
}
