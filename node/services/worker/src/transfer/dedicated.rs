//! A loop with its own thread, for the requests about one copy that may take very long: those for
//! a replicated volume, which blocks without a quorum, checksums and checks of a file system.

use super::{Answer, Copies, Job, checksum};
use crate::files::size_limit::SizeLimits;
use crate::files::volumes::FILES;
use crate::mounts::{Hold, Mounts};
use bytes::Bytes;
use rt::Clock;
use std::io::{self, ErrorKind};
use std::time::Duration;
use tokio::sync::mpsc;
use worker_protocol::volume::{Action, Progress, Request};

/// The loop ends after this time without a request. The other side of a copy may wait half as long
/// for its mount.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Dedicated {
    pub(super) clock: Clock,
    pub(super) mounts: Mounts,
    /// With the loop's own thread.
    pub(super) limits: SizeLimits,
    pub(super) hold: Option<Hold>,
    pub(super) copies: Copies,
}

impl Dedicated {
    pub(super) async fn serve(mut self, mut queue: mpsc::Receiver<Job>) {
        // Callers stop waiting after seconds, and ask again. The work must not begin anew then.
        let mut last: Option<(Request, Answer)> = None;
        let mut undelivered: Option<(Request, io::Error)> = None;
        while let Ok(Some((request, part, reply))) =
            self.clock.timeout(IDLE_MAX, queue.recv()).await
        {
            if reply.is_closed() {
                continue;
            }
            let result = match (&last, undelivered.take()) {
                (Some((done, answer)), _) if is_settled_by(&request, done) => Ok(answer.clone()),
                (_, Some((failed, error))) if failed == request => Err(error),
                _ => self.run(&request, part).await,
            };
            if let Ok(answer) = &result
                && answer.0.is_complete
            {
                last = Some((request.clone(), answer.clone()));
            }
            if let Err(Err(error)) = reply.send(result) {
                undelivered = Some((request, error));
            }
        }
    }

    /// An error of the mount drops the hold and the sessions, whose files were open on it.
    async fn run(&mut self, request: &Request, part: Bytes) -> io::Result<Answer> {
        let (name, action) = (request.dir.clone(), request.action);
        if let (Action::Check, Some(attachment)) = (action, request.replicated) {
            self.hold = None;
            let output = self.mounts.check_file_system(&name, attachment).await?;
            return Ok((Progress::COMPLETE, output.into()));
        }

        let mut copies = std::mem::take(&mut self.copies);
        copies.dir.clone_from(&self.limits.dir);
        copies.low_bytes = self.limits.low_bytes;
        copies.is_replicated = request.replicated.is_some();
        let hold = match (self.hold.take(), request.replicated) {
            (Some(hold), Some(_)) => {
                hold.guard(async {}).await?;
                Some(hold)
            }
            (None, Some(attachment)) => Some(self.mounts.hold(&name, attachment).await?),
            (_, None) => {
                self.limits.mount_volume(&name, 0).await?;
                None
            }
        };
        let now_ms = self.clock.wall_ms();
        let working = self.limits.io_thread.run(move || {
            let result = carry_out(&mut copies, &name, action, &part, now_ms);
            (copies, result)
        });
        let Some(hold) = hold else {
            return working.await.map_err(io::Error::other)?.1;
        };
        let (copies, result) = hold.guard(working).await?.map_err(io::Error::other)?;
        if result
            .as_ref()
            .is_ok_and(|(progress, _)| progress.is_complete)
        {
            drop(copies);
            hold.sync().await?;
            hold.release().await;
        } else {
            (self.copies, self.hold) = (copies, Some(hold));
        }
        result
    }
}

/// Whether `request` has the same response as the one that was completed last.
fn is_settled_by(request: &Request, done: &Request) -> bool {
    let are_writes = matches!(
        (request.action, done.action),
        (Action::Write(_), Action::Write(_))
    );
    request == done || are_writes && request.replicated == done.replicated
}

fn carry_out(
    copies: &mut Copies,
    name: &str,
    action: Action,
    part: &[u8],
    now_ms: u64,
) -> io::Result<Answer> {
    match action {
        Action::Read(read) => copies.read(name, read, now_ms),
        Action::Write(write) => Ok((copies.write(name, write, part)?, Bytes::new())),
        Action::Checksum { .. } => {
            copies.exists(name)?;
            let checksum = checksum::of_tree(&copies.volume(name).join(FILES))?;
            Ok((Progress::COMPLETE, checksum.to_le_bytes().to_vec().into()))
        }
        Action::Delete
        | Action::Check
        | Action::WriteImage { .. }
        | Action::WriteDelta { .. }
        | Action::WritePatch(_)
        | Action::ComparePatch
        | Action::Snapshot(_)
        | Action::Segments { .. }
        | Action::SuspendChecks => Err(ErrorKind::Unsupported.into()),
    }
}
