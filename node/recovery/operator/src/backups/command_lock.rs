//! Lets one backup at a time run the backup commands of services. Otherwise one could copy a dump
//! that the command of another has just truncated, and report success.

use crate::local;
use api_types::Call;
use api_types::backup::BackupLockRequest;
use api_types::operations::LockBackupCommands;
use client::remote::{Error, Remote};
use cluster_types::backup_schedule::{LOCK_TTL_MS, LockStep};
use std::time::Duration;

const RENEW_INTERVAL: Duration = Duration::from_millis(LOCK_TTL_MS / 6);
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const WAIT_MAX: Duration = Duration::from_mins(10);

pub(super) struct CommandLock<'a> {
    pub(super) remote: &'a Remote,
    pub(super) holder: u64,
}

impl CommandLock<'_> {
    /// Succeeds only if no other backup has held the lock during `work`.
    pub(super) async fn hold_during(&self, work: impl Future<Output = ()>) -> Result<(), Error> {
        let clock = &self.remote.clock;
        let began = clock.now();
        while !self.send(LockStep::Acquire).await? {
            if clock.now().since(began) > WAIT_MAX {
                return Err(local(
                    "another backup is running the backup commands: try again later",
                ));
            }
            clock.sleep(RETRY_PAUSE).await;
        }
        tokio::select! {
            biased; // The order does not matter: only one of them ends.
            () = work => {}
            never = self.keep_renewing() => match never {},
        }
        if !self.send(LockStep::Renew).await? {
            return Err(local(
                "another backup has run the backup commands during the copy",
            ));
        }
        // Otherwise it expires.
        self.send(LockStep::Release).await.ok();
        Ok(())
    }

    async fn keep_renewing(&self) -> ! {
        loop {
            self.remote.clock.sleep(RENEW_INTERVAL).await;
            // The renewal after the work decides.
            self.send(LockStep::Renew).await.ok();
        }
    }

    async fn send(&self, step: LockStep) -> Result<bool, Error> {
        let request = BackupLockRequest {
            holder: self.holder,
            step,
        };
        let call = Call::<LockBackupCommands>::new().body(&request);
        let (answer, _) = self.remote.call(call).await?;
        Ok(answer.accepted)
    }
}
