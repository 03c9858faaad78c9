//! Keeps a replicated volume mounted for a transfer or an export.

use super::table::{Table, state_of};
use super::{Device, DeviceState, Mounts, reaches};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;
use worker_protocol::assignment::Attachment;

/// How long a hold waits for the mount, and for a quorum that was lost.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(30);

/// One particular mount. What was read from it or written to it counts only after [`Hold::sync`]:
/// if the mount was lost meanwhile, its path has led to an empty directory, or to another mount.
pub(crate) struct Hold {
    claim: Claim,
    device: Arc<dyn Device>,
}

/// An entry in the table.
struct Claim {
    mounts: Mounts,
    number: u64,
    name: String,
}

impl Mounts {
    pub(crate) async fn hold(&self, name: &str, attachment: Attachment) -> io::Result<Hold> {
        let mut number = 0;
        self.change(|table| {
            table.last_hold += 1;
            number = table.last_hold;
            table.holds.insert(number, (name.to_owned(), attachment));
        });
        let claim = Claim {
            mounts: self.clone(),
            number,
            name: name.to_owned(),
        };
        let mounted = |table: &Table| {
            let device = table.device(name)?;
            let is_usable = device.config().group == attachment.group
                && state_of(device) == DeviceState::Mounted
                && table.volumes[name].is_measured;
            is_usable.then(|| Arc::clone(device))
        };
        let mounting = self.until(|table| mounted(table).is_some());
        let clock = &self.env.clock;
        let limit = clock.time_scale().of(QUORUM_TIMEOUT);
        clock.timeout(limit, mounting).await.ok();
        let device = mounted(&self.table.borrow());
        let Some(device) = device else {
            let failure = self
                .table
                .borrow()
                .volumes
                .get(name)
                .and_then(|volume| volume.failure.clone());
            let why = failure
                .as_deref()
                .unwrap_or("it has no quorum; see `volume ls`");
            return Err(io::Error::other(format!(
                "cannot mount the replicated volume {name}: {why}"
            )));
        };
        Ok(Hold { claim, device })
    }
}

impl Hold {
    /// Commits all writes, and proves that the mount still exists.
    pub(crate) async fn sync(&self) -> io::Result<()> {
        self.guard(self.device.sync())
            .await?
            .map_err(|why| self.error(&why))
    }

    /// Awaits an access to the mount, unless that has become hopeless.
    pub(crate) async fn guard<T>(&self, access: impl Future<Output = T>) -> io::Result<T> {
        tokio::select! {
            biased; // A lost mount explains whatever the access has found.
            error = self.lost() => Err(error),
            output = access => Ok(output),
        }
    }

    /// Completes when the mount is gone, or has had no quorum for too long.
    pub(crate) async fn lost(&self) -> io::Error {
        let (clock, mut states) = (&self.claim.mounts.env.clock, self.device.state());
        let limit = clock.time_scale().of(QUORUM_TIMEOUT);
        loop {
            let state = states.borrow_and_update().clone();
            if let DeviceState::Ended(why) = state {
                return self.error(&why);
            }
            let thawing = reaches(&self.device, |state| *state != DeviceState::Frozen);
            if clock.timeout(limit, thawing).await.is_err() {
                return self.error("it has no quorum");
            }
            if states.changed().await.is_err() {
                return self.error("its device process has exited");
            }
        }
    }

    /// Unless others need the volume, its next user gets a new mount, with empty caches.
    pub(crate) async fn release(self) {
        let (mounts, name) = (self.claim.mounts.clone(), self.claim.name.clone());
        drop(self);
        mounts.until_released(&name).await;
    }

    /// Its kind makes managers begin the transfer again.
    fn error(&self, why: &str) -> io::Error {
        let message = format!(
            "the mount of the replicated volume {} was lost: {why}",
            self.claim.name
        );
        io::Error::new(ErrorKind::ConnectionReset, message)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.mounts.table.send_modify(|table| {
            table.holds.remove(&self.number);
        });
    }
}
