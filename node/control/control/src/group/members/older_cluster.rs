//! A new cluster whose leader is a member of an older cluster: the founding members had lost their
//! disks, and started while the other members were off.
//!
//! The node has nothing left with which it could verify those members, so anybody can pose as one.
//! Their calls stop writes until an operator has claimed the new cluster, by requiring
//! authentication and creating an API key. That takes access to a manager's data directory: no
//! credential of the older cluster works here. After that, calls only cause a warning.

use super::requires_auth;
use crate::group::{Control, ControlResult};
use crate::startup::bootstrap::find_older_cluster;
use base::types::Role;
use host::Host;
use manager_api::Condition;
use rt::Instant;
use std::time::Duration;

/// Age up to which a cluster counts as new. Members of an older cluster that this node
/// belonged to should have started by then.
const NEW_CLUSTER_AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

impl Control {
    /// Checks whether an older cluster has this node as a member, if this node bootstrapped a new
    /// cluster recently, which still has only its founding members. An old cluster is not stopped
    /// by calls of unrelated nodes, and neither is one that an operator has restored beside the old
    /// one.
    pub(super) fn check_older_cluster(&mut self, host: &mut Host, now: Instant) {
        let created = self.shared.status.borrow().created.clone();
        let created_ms = created.map_or(0, |created| created.at_ms);
        let age_ms = host.shared.env.clock.wall_ms().saturating_sub(created_ms);
        let (founders, all) = (&self.members.founders, &self.members.all);
        let is_new = all
            .iter()
            .map(|member| member.id)
            .eq(founders.iter().map(|founder| founder.id))
            && self.shared.cluster.cluster().backup.restored.is_none()
            && u128::from(age_ms) < NEW_CLUSTER_AGE_MAX.as_millis();
        if !is_new || self.members.older_cluster.is_some() {
            return self.shared.set_older_cluster_warning(None);
        }
        // A new leader has a pending change until it has applied its log, with the auth mode.
        if now < self.members.next_caller_check || self.raft().has_pending_change() {
            return;
        }
        self.members.next_caller_check = now.plus(CHECK_INTERVAL);
        if self.shared.peer_policy.callers().is_empty() {
            return self.shared.set_older_cluster_warning(None);
        }
        let (shared, me, results) = (
            self.shared.clone(),
            host.identity.clone(),
            self.result_sender.clone(),
        );
        let founders = self.members.founders.clone();
        host.shared.tasks.spawn(async move {
            match find_older_cluster(&shared, &me, &founders).await {
                // The replica may have ended.
                Some(reason) => drop(results.send(ControlResult::OlderCluster(reason)).await),
                None => shared.set_older_cluster_warning(None),
            }
        });
    }

    /// Handles a caller that says that its cluster has this node as a member. That cluster would
    /// not get what is written here.
    pub(crate) fn on_older_cluster(&mut self, reason: String) {
        if self.raft().role() != Role::Leader || self.stopping.is_some() {
            return;
        }
        let has_api_key = !self.shared.cluster.cluster().access.api_keys.is_empty();
        if requires_auth(&self.shared) && has_api_key {
            let warning = format!("accepts writes, because it cannot verify this report: {reason}");
            return self.shared.set_older_cluster_warning(Some(warning));
        }
        self.members.older_cluster = Some(reason.clone());
        self.shared.set_condition(Condition::Contested { reason });
    }

    /// Only a leader checks, and only it refuses writes. A new leader checks at once.
    pub(super) fn forget_older_cluster(&mut self) {
        self.shared.set_older_cluster_warning(None);
        // It may still lead, and its condition must stay.
        if self.stopping.is_some() {
            return;
        }
        self.members.next_caller_check = Instant::default();
        self.members.older_cluster = None;
        let condition = self.shared.status.borrow().condition.clone();
        if matches!(condition, Condition::Contested { .. }) {
            self.shared.set_condition(Condition::Running);
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "tests build their runtime")]
mod tests {
    use super::*;
    use crate::event_loop::tests::ManualNode;
    use base::types::NodeId;
    use raft::eraftpb::{Message, MessageType};
    use replica::Input;

    #[tokio::test]
    async fn only_a_leader_is_contested() {
        let mut node = ManualNode::start().await;
        let (control, host) = node.parts();
        control.on_older_cluster("n2 calls".to_owned());
        control.run_membership_tasks(host, host.now());
        assert!(control.members.check_uncontested().is_err());
        let mut heartbeat = Message {
            from: 2,
            to: host.identity.id.0,
            term: control.raft().term().0 + 1,
            ..Message::default()
        };
        heartbeat.set_msg_type(MessageType::MsgHeartbeat);
        let input = Input::Messages {
            from: NodeId(2),
            messages: vec![heartbeat],
            read_only: false,
        };
        control.step(host, input);
        assert_eq!(control.raft().role(), Role::Follower);
        control.run_membership_tasks(host, host.now());
        // The result of a check that it began as the leader.
        control.on_older_cluster("n2 calls".to_owned());
        assert_eq!(control.members.check_uncontested(), Ok(()));
        assert_eq!(control.shared.status.borrow().condition, Condition::Running);
    }

    #[tokio::test]
    async fn a_caller_stops_writes_only_until_the_cluster_has_an_api_key() {
        let mut node = ManualNode::start().await;
        let (control, _) = node.parts();
        control.shared.status.send_modify(|status| {
            status.created.get_or_insert_default().requires_auth = true;
        });
        control.on_older_cluster("n2 calls".to_owned());
        assert!(control.members.check_uncontested().is_err());
        control.forget_older_cluster();

        let (all, mut rng) = (
            identity::Grants::all(),
            rt::Rngs::from_seed([9; 32]).stream("test"),
        );
        let (_, key) =
            identity::ApiKey::create("ann".parse().unwrap(), all.clone(), &all, None, 0, &mut rng)
                .unwrap();
        let mut cluster = control.shared.cluster.cluster();
        std::sync::Arc::make_mut(&mut cluster)
            .access
            .api_keys
            .insert(key.id.clone(), key);
        let published = control.shared.cluster.publish(cluster);
        control.shared.cluster.notify(published);
        control.on_older_cluster("n2 calls".to_owned());
        assert_eq!(control.members.check_uncontested(), Ok(()));
        let status = control.shared.status.borrow().clone();
        assert!(!matches!(status.condition, Condition::Contested { .. }));
        assert!(status.older_cluster.unwrap().contains("n2 calls"));
    }
}
