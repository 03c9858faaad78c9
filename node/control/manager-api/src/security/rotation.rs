//! Replaces the data key of the secrets and the certificate authority, for example after the
//! removal of a manager whose disk may be in the wrong hands. Nothing stops meanwhile.
//!
//! The new CA is accepted at once, and managers and workers get new certificates. The old
//! one is accepted until all of them have theirs, because a worker may be away. An operator can end
//! this earlier. Secrets are encrypted again by the leader ([`crate::security::key_distribution`]).

use crate::security::certificates::is_rotating;
use crate::{Handle, Status};
use access::Command;
use base::error::{Code, Error};
use base::types::{Consistency, NodeId};
use scheduler::model::Status as WorkerStatus;
use state::ClusterState;
use state::command::Outcome;
use std::collections::BTreeMap;
use std::time::Duration;
use worker_protocol::{Call, Reply};

impl Handle {
    /// Replaces the keys. Fails if the last rotation is unfinished.
    pub async fn rotate_keys(&self, timeout: Option<Duration>) -> Result<Outcome, Error> {
        let (vault, end) = (self.vault()?, self.deadline(timeout));
        let left = Some(self.time_left(end)?);
        self.read_cluster(Consistency::Linearizable, left).await?;
        let (id, old) = self.data_key(vault, end).await?;
        let (cluster, status) = (self.cluster(), self.status());
        if cluster.access.keyring.id != id {
            let error = Error::new(Code::Conflict, "the data key was changed concurrently");
            return Err(error.hint("try again"));
        }
        let is_member = |id: NodeId| status.member(id).is_some();
        let authority = cluster.access.usable_ca();
        let rotation = vault.rotate(&cluster.access.keyring, &old, authority, is_member);
        let rotation = rotation.map_err(|refused| {
            let hint = "`seaworthy cluster auth` lists the nodes that still need a new certificate";
            Error::new(Code::Conflict, refused.to_string()).hint(hint)
        })?;
        let rotation = Box::new(rotation);
        let (command, left) = (Command::KeysRotate { rotation }, self.time_left(end)?);
        let (_, outcome) = self.command(&command, Some(left)).await?;
        Ok(outcome)
    }

    /// Names of the nodes that may still need the CA before the current one. Empty without a
    /// rotation. A worker that is down may have missed it. Clients count as one more node until
    /// their certificates and tokens have expired.
    pub async fn nodes_before_rotation(
        &self,
        timeout: Option<Duration>,
    ) -> Result<Vec<String>, Error> {
        let cluster = self.cluster();
        if !is_rotating(&cluster) {
            return Ok(Vec::new());
        }
        let mut nodes = self.nodes_without_certificate(timeout).await?;
        let workers = cluster.fleet.view.workers.values();
        let down = workers.filter(|worker| worker.status == WorkerStatus::Down);
        nodes.extend(down.map(|worker| worker.name.clone()));
        nodes.sort();
        nodes.dedup();
        if cluster.access.settings.previous_clients_until_ms > Some(self.clock().wall_ms()) {
            nodes.push(
                "clients of `api-key certificate`, `api-key token` or `api-key admin` (then use --finish)"
                    .to_owned(),
            );
        }
        Ok(nodes)
    }

    /// Names of the managers that still need the CA before the current one. Without it, the
    /// other managers refuse them, and they cannot get a new certificate either.
    pub async fn managers_before_rotation(
        &self,
        timeout: Option<Duration>,
    ) -> Result<Vec<String>, Error> {
        let (cluster, _) = self
            .read_cluster(Consistency::Linearizable, timeout)
            .await?;
        Ok(if is_rotating(&cluster) {
            managers_without_certificate(&cluster, &self.status())
        } else {
            Vec::new()
        })
    }

    /// Names of the managers and running workers that have no certificate of the current CA.
    pub async fn nodes_without_certificate(
        &self,
        timeout: Option<Duration>,
    ) -> Result<Vec<String>, Error> {
        let (cluster, status) = (self.cluster(), self.status());
        let mut missing = managers_without_certificate(&cluster, &status);
        let answer = self.dispatch(None, Call::LastContacts, timeout).await?;
        if let Reply::LastContacts { workers } = answer {
            let current = cluster.access.settings.authority.as_ref();
            let current = current.map_or(0, |authority| authority.data_key);
            let proven = BTreeMap::from_iter(
                workers
                    .iter()
                    .map(|contact| (contact.worker, contact.authority)),
            );
            let workers =
                cluster
                    .fleet
                    .view
                    .workers
                    .values()
                    .filter(|worker| match proven.get(&worker.id) {
                        // A heartbeat may be older than the CA.
                        Some(authority) => *authority != current,
                        // A new leader has no contacts yet. That proves nothing.
                        None => worker.status != WorkerStatus::Down,
                    });
            missing.extend(workers.map(|worker| worker.name.clone()));
        }
        Ok(missing)
    }
}

pub(crate) fn managers_without_certificate(cluster: &ClusterState, status: &Status) -> Vec<String> {
    let has_certificate = |id: u64| {
        let holder = cluster.access.keyring.managers.get(&NodeId(id));
        holder.is_some_and(|holder| holder.has_certificate)
    };
    let members = status.members.iter().map(|member| &member.member);
    let missing = members.filter(|member| !has_certificate(member.id));
    missing.map(|member| member.name.clone()).collect()
}
