//! Stores a value: encrypts it before anything is proposed, and acknowledges it only when a
//! majority of the managers can decrypt it.

use crate::security::vault::{Vault, no_share, open_value};
use crate::{Handle, Status};
use base::error::{Code, Error};
use base::records::CommandResult;
use base::types::{Consistency, Role};

use fleet::{Command, Fleet};
use rt::Instant;
use secrets::VALUE_BYTES_MAX;
use secrets::seal::{DataKey, Plaintext};
use state::ClusterState;
use state::command::Outcome;
use std::time::Duration;

/// Attempts when others update the same secret at the same time.
const TRIES: u32 = 5;

/// Refuses an invalid name, and a value of `bytes` that is empty or too long.
pub fn check_secret(name: &str, bytes: usize) -> Result<(), Error> {
    service::check::secret_name(name)
        .map_err(|message| Error::new(Code::InvalidArgument, message))?;
    if !(1..=VALUE_BYTES_MAX).contains(&bytes) {
        let message = format!(
            "the value of secret {name} has {bytes} bytes: it must have 1 to {VALUE_BYTES_MAX}"
        );
        return Err(Error::new(Code::InvalidArgument, message));
    }
    Ok(())
}

impl Handle {
    /// Creates the secret `name`, or sets a new value. Returns the new version.
    pub async fn put_secret(
        &self,
        name: &str,
        value: &Plaintext,
        is_new: bool,
        timeout: Option<Duration>,
    ) -> Result<(u64, Outcome), Error> {
        self.put_secret_in(None, name, value, is_new, timeout).await
    }

    /// As [`Handle::put_secret`]. A new secret belongs to `stack`.
    pub async fn put_secret_in(
        &self,
        stack: Option<&str>,
        name: &str,
        value: &Plaintext,
        is_new: bool,
        timeout: Option<Duration>,
    ) -> Result<(u64, Outcome), Error> {
        check_secret(name, value.len())?;
        let vault = self.vault()?;
        let end = self.deadline(timeout);
        let mut tries = 0;
        loop {
            tries += 1;
            let (cluster, _) = self
                .read_cluster(Consistency::Linearizable, Some(self.time_left(end)?))
                .await?;
            check_owner(&cluster.fleet, name, stack)?;
            let version = next_version(&cluster.fleet, name, is_new)?;
            let (id, key) = self.data_key(vault, end).await?;
            let command = Command::SecretPut {
                name: name.to_owned(),
                version,
                data: vault.seal(id, &key, name, version, value),
                stack: stack.map(str::to_owned),
            };
            match self.command(&command, Some(self.time_left(end)?)).await {
                Ok((CommandResult::Secret { version }, outcome)) => return Ok((version, outcome)),
                Ok((other, _)) => {
                    let message = format!("unexpected outcome {other:?}");
                    return Err(Error::new(Code::Internal, message).with_unknown_outcome());
                }
                Err(error) if error.code == Code::Conflict && tries < TRIES => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Whether a version of a secret can be read and has this value.
    pub async fn secret_equals(
        &self,
        cluster: &ClusterState,
        name: &str,
        version: u64,
        value: &Plaintext,
    ) -> Result<bool, Error> {
        let vault = self.vault()?;
        let pair = vault.pair().await?;
        match vault.data_key(&pair, cluster, self.status().id) {
            Some(key) => Ok(open_value(cluster, &key, name, version).as_ref() == Some(value)),
            None if cluster.access.keyring.is_empty() => Ok(false),
            None => Err(no_share()),
        }
    }

    /// The time left until `end`.
    pub(crate) fn time_left(&self, end: Instant) -> Result<Duration, Error> {
        let now = self.clock().now();
        if now >= end {
            let message = "timeout while waiting for the data key";
            return Err(Error::new(Code::Timeout, message));
        }
        Ok(end.since(now))
    }

    /// Returns the data key and its id when a majority of the voters has it. Creates the key if
    /// there is none.
    pub(crate) async fn data_key(
        &self,
        vault: &Vault,
        end: Instant,
    ) -> Result<(u64, DataKey), Error> {
        let pair = vault.pair().await?;
        let mut states = self.subscribe_cluster();
        loop {
            let cluster = states.borrow_and_update().clone();
            let status = self.status();
            if cluster.access.keyring.is_empty() {
                let key = vault.generate_key();
                let share = vault.share(&key, status.id, pair.public());
                let command = access::Command::KeyringCreate {
                    node: status.id,
                    public_key: pair.public(),
                    share: share.ok_or_else(no_share)?,
                };
                match self.command(&command, Some(self.time_left(end)?)).await {
                    Ok(_) => {}
                    Err(error) if error.code == Code::Conflict => {} // Another manager created it first.
                    Err(error) => return Err(error),
                }
            }
            let cluster = if self.cluster().index > cluster.index {
                states.borrow_and_update().clone()
            } else {
                cluster
            };
            if majority_has_key(&cluster, &status)
                && let Some(key) = vault.data_key(&pair, &cluster, status.id)
            {
                return Ok((cluster.access.keyring.id, key));
            }
            let changed = self.clock().timeout(self.time_left(end)?, states.changed());
            match changed.await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => {
                    return Err(Error::new(Code::ShuttingDown, "this node is stopping"));
                }
                Err(_) => return Err(no_share()),
            }
        }
    }
}

/// Whether a majority of the voters has a share, so that the loss of one disk cannot lose the key.
fn majority_has_key(cluster: &ClusterState, status: &Status) -> bool {
    let voters = status.members.iter();
    let voters = voters.filter(|member| member.role != Role::Learner);
    let (mut all, mut able) = (0, 0);
    for voter in voters {
        all += 1;
        let id = base::types::NodeId(voter.member.id);
        able += usize::from(cluster.access.keyring.share(id).is_some());
    }
    able > all / 2
}

/// The version of the new value.
/// The advice to update an existing secret would hand its new value to another stack.
fn check_owner(fleet: &Fleet, name: &str, stack: Option<&str>) -> Result<(), Error> {
    let owner = fleet.secrets.get(name).and_then(|it| it.stack.as_deref());
    let Some(owner) = owner.filter(|owner| stack.is_some_and(|stack| stack != *owner)) else {
        return Ok(());
    };

    let message = format!("secret {name} already exists, and belongs to stack {owner}");
    Err(Error::new(Code::Conflict, message).hint("choose another name, or remove that secret"))
}

fn next_version(fleet: &Fleet, name: &str, is_new: bool) -> Result<u64, Error> {
    match (fleet.view.secrets.get(name), is_new) {
        (None, true) => Ok(1),
        (Some(newest), false) => Ok(newest + 1),
        (Some(_), true) => {
            let message = format!("secret {name} already exists");
            Err(Error::new(Code::Conflict, message).hint("use `secret update` to set a new value"))
        }
        (None, false) => {
            let message = format!("there is no secret {name}");
            Err(Error::new(Code::NotFound, message).hint("use `secret create` to create it"))
        }
    }
}
