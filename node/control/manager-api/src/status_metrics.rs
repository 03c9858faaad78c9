//! The metrics that follow from a manager's status.

use crate::{MemberStatus, Status};
use base::types::Role;
use telemetry::Metrics;

impl Status {
    /// Sets the metrics. Call this whenever the status changes.
    pub fn report(&self, metrics: &Metrics) {
        let (first, last) = (self.first_index.0, self.last_index.0);
        let (commit, applied) = (self.commit_index.0, self.applied_index.0);
        for (gauge, value) in [
            (&metrics.is_leader, u64::from(self.role == Role::Leader)),
            (&metrics.peers, self.members.len() as u64),
            (&metrics.log_index, last),
            (&metrics.log_entries, (last + 1).saturating_sub(first)),
            (&metrics.commit_index, commit),
            (&metrics.applied_index, applied),
            (&metrics.apply_lag, commit.saturating_sub(applied)),
            (&metrics.term, self.term.0),
            (&metrics.keys, self.key_count),
            (&metrics.store_bytes, self.store_bytes),
            (&metrics.read_only, u64::from(self.read_only)),
        ] {
            gauge.set(value as f64);
        }
        metrics.elections.absolute(self.elections);
        // Only the leader knows lag and activity; other nodes report zero.
        let lag = |peer: &MemberStatus| Some((peer.member.name.clone(), peer.replication_lag?));
        metrics.set_replication_lags(&self.members.iter().filter_map(lag).collect());
        for status in ["active", "silent", "learner"] {
            let members = self.members.iter();
            let count = members
                .filter(|member| activity(member) == Some(status))
                .count();
            metrics.set_nodes("manager", status, count as u64);
        }
    }
}

fn activity(member: &MemberStatus) -> Option<&'static str> {
    match (member.active?, member.role) {
        (false, _) => Some("silent"),
        (true, Role::Learner) => Some("learner"),
        (true, Role::Leader | Role::Follower | Role::Candidate) => Some("active"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_is_reported_and_lag_is_reset_on_lost_leadership() {
        let metrics = Metrics::new();
        let mut picture = crate::testing::status();
        picture.members[1].replication_lag = Some(7);
        picture.report(&metrics);
        let page = metrics.render();
        for line in [
            "seaworthy_raft_is_leader 1",
            "seaworthy_raft_peers_total 2",
            "seaworthy_raft_log_entries_total 4",
            "seaworthy_raft_elections_total 1",
            "seaworthy_raft_replication_lag_entries{peer=\"n2\"} 7",
            "seaworthy_nodes_total{role=\"manager\",status=\"active\"} 1",
            "seaworthy_nodes_total{role=\"manager\",status=\"learner\"} 1",
        ] {
            assert!(page.contains(&format!("{line}\n")), "{line}: {page}");
        }
        picture.role = Role::Follower;
        for member in &mut picture.members {
            (member.replication_lag, member.active) = (None, None);
        }
        picture.report(&metrics);
        let page = metrics.render();
        assert!(page.contains("seaworthy_raft_replication_lag_entries{peer=\"n2\"} 0\n"));
        assert!(page.contains("seaworthy_nodes_total{role=\"manager\",status=\"active\"} 0\n"));
    }
}
