//! The lock of `cluster restart`: a key of the cluster that expires with its lease. Without it, two
//! commands could each see all managers alive, and stop two at the same time.

use api_types::Call;
use api_types::kv::LeaseRequest;
use api_types::operations::{GrantLease, KeepLease, PutKey, RevokeLease, ShowReadOnly, ShowSite};
use api_types::params::{IF_ABSENT, KEY, LEASE, LEASE_ID};
use base::error::{Code, Error};
use base::types::LeaseId;
use bytes::Bytes;
use client::remote::{self, Remote};
use std::time::Duration;

/// The key that exists while nodes are being restarted.
pub(crate) const LOCK: &str = kv::RESTART_LOCK;
/// Time after which the lock of a command that was killed expires.
const TTL: Duration = Duration::from_secs(60);
/// Pause between two renewals. Several may fail while the leader restarts.
const RENEWAL: Duration = Duration::from_secs(10);

pub(crate) struct RestartLock<'a> {
    remote: &'a Remote,
    lease: LeaseId,
}

impl<'a> RestartLock<'a> {
    /// False in read-only mode, and on a site that is not the primary.
    pub(crate) async fn is_possible(remote: &Remote) -> bool {
        let mode = remote.call(Call::<ShowReadOnly>::new()).await;
        if mode.is_ok_and(|(mode, _)| mode.since_ms.is_some()) {
            return false;
        }
        let answer = remote.call(Call::<ShowSite>::new()).await;
        let site = answer.ok().and_then(|(answer, _)| answer.site);
        site.is_none_or(|site| site.refusal.is_none())
    }

    /// Takes the lock. A conflict if another command has it.
    pub(crate) async fn take(remote: &'a Remote) -> Result<Self, remote::Error> {
        let ttl_ms = TTL.as_secs() * 1000;
        let grant = Call::<GrantLease>::new().body(&LeaseRequest { ttl_ms });
        let lease = remote.call(grant).await?.0.id;
        let lock = RestartLock { remote, lease };
        let put = Call::<PutKey>::new()
            .with(&KEY, LOCK)
            .with(&IF_ABSENT, true)
            .with(&LEASE, lease);
        match remote.send(put.body(&Bytes::new())).await {
            Ok(_) => Ok(lock),
            Err(error) => {
                lock.release().await;
                Err(match error.code {
                    Code::PreconditionFailed => {
                        let seconds = TTL.as_secs();
                        let hint = format!(
                            "wait until it finishes; if it was killed, try again after {seconds} s"
                        );
                        let text = "another `cluster restart` is running";
                        Error::new(Code::Conflict, text).hint(hint).into()
                    }
                    _ => error.into(),
                })
            }
        }
    }

    /// Runs `restart` while the lock is held, and then removes the lock.
    pub(crate) async fn hold(
        self,
        restart: impl Future<Output = Result<(), remote::Error>>,
    ) -> Result<(), remote::Error> {
        let result = tokio::select! {
            biased; // A completed restart counts, even if the lock was lost at the same time.
            result = restart => result,
            error = self.lost() => Err(error.into()),
        };
        self.release().await;
        result
    }

    /// Renews the lock, and returns when that has failed for too long.
    pub(crate) async fn lost(&self) -> Error {
        let clock = &self.remote.clock;
        let mut renewed_at = clock.now();
        loop {
            clock.sleep(RENEWAL).await;
            let asked = clock.now();
            let keep = Call::<KeepLease>::new().with(&LEASE_ID, self.lease);
            match self.remote.send(keep).await {
                Ok(_) => renewed_at = asked,
                Err(error)
                    if error.code == Code::LeaseNotFound
                        || clock.now().since(renewed_at) + RENEWAL >= TTL =>
                {
                    let text = format!(
                        "the restart ended early, because its lock was lost: {}",
                        error.message
                    );
                    return Error::new(Code::Conflict, text)
                        .hint("see `seaworthy cluster health`, then run the command again");
                }
                Err(_) => {}
            }
        }
    }

    /// Removes the lock. If that fails, it expires.
    pub(crate) async fn release(self) {
        let revoke = Call::<RevokeLease>::new().with(&LEASE_ID, self.lease);
        drop(self.remote.send(revoke).await);
    }
}
