//! Distributes the data key to all managers. One task on every node; it sleeps in a cluster without
//! secrets.
//!
//! A manager without a usable share (a new one, or one with an empty disk) publishes its public
//! key. Any manager that has the data key then encrypts it for that one. The leader does so
//! immediately, because it sees the request first. The other managers follow one after the other,
//! so that a leader with an empty disk waits for a second, not forever.
//!
//! After a rotation ([`crate::security::rotation`]) the leader also encrypts the secrets with the
//! new key.

use crate::security::vault::Vault;
use crate::{Condition, Handle, Status};
use base::error::Error;
use base::records::JsonCommand;
use base::types::{NodeId, Role};
use fleet::Command;
use rt::{Clock, Instant};
use secrets::seal::DataKey;
use state::{ClusterCommand, ClusterState, ControlCommand};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Pause before a retry, and between the turns of two managers.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Interval of checks without a change of the fleet: the cluster's membership can change without
/// one.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

struct KeyDistributor {
    clock: Clock,
    handle: Handle,
    vault: Vault,
    /// When each manager without a share was first seen.
    waiting: BTreeMap<NodeId, Instant>,
}

/// Runs until the node's tasks are stopped.
pub async fn run(clock: Clock, handle: Handle, vault: Vault) {
    let mut states = handle.subscribe_cluster();
    let mut distributor = KeyDistributor {
        clock: clock.clone(),
        handle,
        vault,
        waiting: BTreeMap::new(),
    };
    loop {
        let cluster = Arc::clone(&states.borrow_and_update());
        if cluster.access.keyring.id == 0 {
            match states.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        }
        let pause = match distributor.distribute(&cluster).await {
            Ok(pause) => pause,
            Err(error) => {
                tracing::debug!(%error, "cannot distribute the data key for secrets; retrying");
                RETRY_PAUSE
            }
        };
        let changed = clock.timeout(pause, states.changed()).await;
        if let Ok(Err(_)) = changed {
            return;
        }
    }
}

impl KeyDistributor {
    /// Requests or distributes shares. Returns the time until the next check if nothing changes.
    async fn distribute(&mut self, cluster: &ClusterState) -> Result<Duration, Error> {
        let status = self.handle.status();
        let is_member = |id: NodeId| status.member(id).is_some();
        if status.condition != Condition::Running || !is_member(status.id) {
            return Ok(RETRY_PAUSE);
        }
        let (me, keyring) = (status.id, &cluster.access.keyring);
        let pair = self.vault.pair().await?;
        let Some(key) = self.vault.data_key(&pair, cluster, me) else {
            let mine = keyring.managers.get(&me);
            let is_current = |holder: &access::Holder| {
                holder.public_key == pair.public() && holder.share.is_none()
            };
            if !mine.is_some_and(is_current) {
                let public_key = pair.public();
                self.propose(access::Command::KeyringJoin {
                    node: me,
                    public_key,
                })
                .await?;
            }
            return Ok(CHECK_INTERVAL);
        };
        if status.role == Role::Leader && self.renew_secret(cluster, &key).await? {
            return Ok(Duration::ZERO);
        }
        let (mut pause, now) = (CHECK_INTERVAL, self.clock.now());
        let turn = delay(cluster, &status);
        self.waiting.retain(|id, _| keyring.share(*id).is_none());
        for (&node, holder) in &keyring.managers {
            if !is_member(node) {
                if status.role == Role::Leader {
                    self.propose(access::Command::KeyringLeave { node }).await?;
                }
                continue;
            }
            if holder.share.is_some() {
                continue;
            }
            let since = *self.waiting.entry(node).or_insert(now);
            let at = since.plus(turn);
            if now < at {
                pause = pause.min(at.since(now));
                continue;
            }
            self.waiting.insert(node, now);
            pause = RETRY_PAUSE;
            if let Some(share) = self.vault.share(&key, node, holder.public_key) {
                self.propose(access::Command::KeyringShare {
                    key: keyring.id,
                    node,
                    public_key: holder.public_key,
                    share,
                })
                .await?;
            }
        }
        Ok(pause)
    }

    /// After a rotation, encrypts one value with the new data key. False if there is nothing to do.
    async fn renew_secret(&self, cluster: &ClusterState, key: &DataKey) -> Result<bool, Error> {
        let Some(previous) = &cluster.access.keyring.previous else {
            return Ok(false);
        };
        let id = previous.id;
        let command: ClusterCommand = match cluster.fleet.sealed_with(id) {
            None => ControlCommand::PreviousKeyDrop { id }.into(),
            Some((name, version)) => match self.vault.renew(cluster, key, name, version) {
                Some(data) => Command::SecretReseal {
                    name: name.to_owned(),
                    version,
                    from: id,
                    data,
                }
                .into(),
                None => return Ok(false), // Unreadable, as before the rotation.
            },
        };
        self.propose(command).await?;
        Ok(true)
    }

    async fn propose(&self, command: impl JsonCommand + Send) -> Result<(), Error> {
        self.handle.command(&command, None).await.map(drop)
    }
}

/// How long this manager, which has the data key, leaves the distribution to others.
fn delay(cluster: &ClusterState, status: &Status) -> Duration {
    let able = |id: NodeId| cluster.access.keyring.share(id).is_some();
    if status.role == Role::Leader {
        return Duration::ZERO;
    }
    let ids = cluster.access.keyring.managers.keys();
    let before = ids.filter(|id| **id < status.id && **id != status.leader && able(**id));
    let before = before.count() + usize::from(able(status.leader));
    RETRY_PAUSE * u32::try_from(before).unwrap_or(u32::MAX)
}
