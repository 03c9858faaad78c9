//! The loop of one import of a block image.
//!
//! A replicated copy gets the blocks through a `BlankDevice`, and is complete once it is marked as
//! formatted and has been mounted. For a local copy, the image is `staged`.

use super::records::{Records, Run};
use super::staged::StagedImage;
use super::{Job, dedicated};
use crate::files::size_limit::SizeLimits;
use crate::mounts::{BlankDevice, Mounts};
use bytes::Bytes;
use rt::Clock;
use std::io::{self, ErrorKind};
use tokio::sync::mpsc::{self, error::TryRecvError};
use worker_protocol::assignment::Attachment;
use worker_protocol::volume::{Action, Progress, Request, Write};

pub(super) struct ImageImport {
    pub(super) clock: Clock,
    pub(super) mounts: Mounts,
    /// With the loop's own thread.
    pub(super) limits: SizeLimits,
    /// The loop for local copies.
    pub(super) local: mpsc::Sender<Job>,
    pub(super) state: State,
}

#[derive(Default)]
pub(super) enum State {
    #[default]
    New,
    Receiving(Records, Target),
    /// The files of a staged image are being copied. It has received so many bytes.
    Copying(u64, Box<StagedImage>),
    /// The replicas have all blocks.
    Formatted,
    Complete,
    /// Final, because a part may be half written.
    Failed(io::Error),
}

pub(super) enum Target {
    Replicated(BlankDevice),
    Local(Box<StagedImage>),
}

impl ImageImport {
    pub(super) async fn serve(mut self, mut queue: mpsc::Receiver<Job>) {
        while let Some((request, part, reply)) = self.next_job(&mut queue).await {
            if !reply.is_closed() {
                let progress = self.run(&request, &part).await;
                // A caller that has stopped waiting asks again.
                reply
                    .send(progress.map(|progress| (progress, Bytes::new())))
                    .ok();
            }
        }
    }

    /// Copies files while no request waits.
    async fn next_job(&mut self, queue: &mut mpsc::Receiver<Job>) -> Option<Job> {
        while let State::Copying(_, staged) = &mut self.state {
            match staged.copy_part().await {
                Ok(false) => {}
                Ok(true) => self.state = State::Complete,
                Err(error) => self.state = State::Failed(error),
            }
            match queue.try_recv() {
                Err(TryRecvError::Empty) => {}
                job => return job.ok(),
            }
        }
        let waiting = self.clock.timeout(dedicated::IDLE_MAX, queue.recv());
        waiting.await.ok().flatten()
    }

    async fn run(&mut self, request: &Request, part: &[u8]) -> io::Result<Progress> {
        let Action::WriteImage { write, image_bytes } = request.action else {
            return Err(ErrorKind::Unsupported.into());
        };
        if matches!(self.state, State::New) {
            self.state = self.begin(request, write, image_bytes).await?;
        }

        self.state = match std::mem::take(&mut self.state) {
            State::Receiving(records, target) if records.received_bytes == write.offset => {
                let received = receive(records, target, part, write.is_last).await;
                received.unwrap_or_else(State::Failed)
            }
            unchanged => unchanged,
        };
        if let (State::Formatted, Some(attachment)) = (&self.state, request.replicated) {
            let checked = self.check_mount(&request.dir, attachment).await;
            self.state = checked.map_or_else(State::Failed, |()| State::Complete);
        }
        self.progress()
    }

    /// The copy may be complete already, if this worker has restarted or the request is late.
    async fn begin(&self, request: &Request, write: Write, image_bytes: u64) -> io::Result<State> {
        let target = if let Some(attachment) = request.replicated {
            match self.mounts.attach_blank(attachment).await? {
                Some(device) => Target::Replicated(device),
                None => return Ok(State::Formatted),
            }
        } else {
            let first = Write {
                session: self.clock.wall_ms(),
                size_bytes: write.size_bytes,
                ..Write::default()
            };
            let mut staged = StagedImage::new(self, &request.dir, first);
            if staged.send(Bytes::new()).await? {
                return Ok(State::Complete);
            }
            staged.create(image_bytes).await?;
            Target::Local(Box::new(staged))
        };
        Ok(State::Receiving(Records::new(image_bytes), target))
    }

    /// An image without a usable file system must not replace the old copy.
    async fn check_mount(&self, name: &str, attachment: Attachment) -> io::Result<()> {
        let hold = self.mounts.hold(name, attachment).await?;
        hold.sync().await?;
        hold.release().await;
        Ok(())
    }

    fn progress(&self) -> io::Result<Progress> {
        let offset = match &self.state {
            State::Receiving(records, _) => records.received_bytes,
            // The leader gives up an import whose offset stands still.
            State::Copying(received_bytes, staged) => received_bytes + staged.copied_bytes(),
            State::Complete => return Ok(Progress::COMPLETE),
            State::Failed(error) => return Err(io::Error::other(error.to_string())),
            State::New | State::Formatted => 0,
        };
        Ok(Progress {
            offset,
            ..Progress::default()
        })
    }
}

async fn receive(
    mut records: Records,
    mut target: Target,
    part: &[u8],
    is_last: bool,
) -> io::Result<State> {
    for run in records.add(part, is_last)? {
        // The new copy has only zeros.
        let Run::Data { offset, data } = run else {
            continue;
        };
        match &mut target {
            Target::Replicated(device) => device.write(offset, data).await?,
            Target::Local(staged) => staged.write(offset, data).await?,
        }
    }

    match target {
        _ if !is_last => Ok(State::Receiving(records, target)),
        Target::Replicated(device) => device.finish().await.map(|()| State::Formatted),
        Target::Local(mut staged) => {
            staged.mount().await?;
            Ok(State::Copying(records.received_bytes, staged))
        }
    }
}
