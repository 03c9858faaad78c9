//! The loop of one import in place: the client compares the replicated copy with a backup, sends
//! the blocks that differ, and compares again.

use super::records::{Records, Run};
use super::{Answer, Job, dedicated};
use crate::mounts::{Images, Mounts, PatchedDevice};
use bytes::Bytes;
use prost::Message;
use rt::Clock;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use tokio::sync::mpsc;
use worker_protocol::assignment::Attachment;
use worker_protocol::segments;
use worker_protocol::volume::{Action, Progress, Request, Write};

pub(super) struct PatchImport {
    clock: Clock,
    mounts: Mounts,
    state: State,
}

#[derive(Default)]
enum State {
    #[default]
    New,
    Attached(Box<Patch>),
    Complete,
    /// Final, because a part may be half written.
    Failed(io::Error),
}

struct Patch {
    device: PatchedDevice,
    records: Records,
    /// What is being compared. It ends with the next change.
    snapshot: Option<Images>,
}

impl PatchImport {
    pub(super) fn new(clock: Clock, mounts: Mounts) -> Self {
        PatchImport {
            clock,
            mounts,
            state: State::New,
        }
    }

    pub(super) async fn serve(mut self, mut queue: mpsc::Receiver<Job>) {
        while let Ok(Some((request, part, reply))) =
            self.clock.timeout(dedicated::IDLE_MAX, queue.recv()).await
        {
            if !reply.is_closed() {
                // A caller that has stopped waiting asks again.
                reply.send(self.run(&request, part).await).ok();
            }
        }
    }

    async fn run(&mut self, request: &Request, part: Bytes) -> io::Result<Answer> {
        let attachment = request.replicated.ok_or(ErrorKind::Unsupported)?;
        if matches!(self.state, State::New) {
            let device = self.mounts.attach_for_patch(attachment).await?;
            self.state = State::Attached(Box::new(Patch {
                records: Records::of_patch(device.size_bytes()),
                device,
                snapshot: None,
            }));
        }

        let mut response = Bytes::new();
        self.state = match (std::mem::take(&mut self.state), request.action) {
            (State::Attached(patch), Action::WritePatch(write)) => {
                let written = patch.write(write, &part).await;
                written.unwrap_or_else(State::Failed)
            }
            (State::Attached(mut patch), Action::ComparePatch) => {
                let comparing = patch.compare(&self.mounts, &request.dir, attachment, part);
                match comparing.await {
                    Ok(compared) => {
                        response = compared;
                        State::Attached(patch)
                    }
                    Err(error) => State::Failed(error),
                }
            }
            (unchanged, _) => unchanged,
        };
        Ok((self.progress()?, response))
    }

    fn progress(&self) -> io::Result<Progress> {
        match &self.state {
            State::New => Ok(Progress::default()),
            State::Attached(patch) => Ok(Progress {
                offset: patch.records.received_bytes,
                ..Progress::default()
            }),
            State::Complete => Ok(Progress::COMPLETE),
            State::Failed(error) => Err(io::Error::other(error.to_string())),
        }
    }
}

impl Patch {
    async fn write(mut self: Box<Self>, write: Write, part: &[u8]) -> io::Result<State> {
        if write.offset != self.records.received_bytes {
            return Ok(State::Attached(self));
        }

        for run in self.records.add(part, write.is_last)? {
            self.snapshot = None;
            match run {
                Run::Data { offset, data } => self.device.write(offset, data).await?,
                Run::Zeros { offset, len } => self.device.discard(offset, len).await?,
            }
        }

        if !write.is_last {
            return Ok(State::Attached(self));
        }
        self.device.finish().await?;
        Ok(State::Complete)
    }

    async fn compare(
        &mut self,
        mounts: &Mounts,
        name: &str,
        attachment: Attachment,
        request: Bytes,
    ) -> io::Result<Bytes> {
        let request = segments::Request::decode(request).map_err(io::Error::other)?;
        if request.action == Some(segments::Action::Release(())) {
            self.snapshot = None;
            return Ok(Bytes::new());
        }

        let snapshot = match self.snapshot.take() {
            Some(snapshot) => snapshot,
            None => {
                self.device.commit().await?;
                let volumes = BTreeMap::from([(name.to_owned(), attachment)]);
                let taken = mounts.snapshot_images(&volumes).await;
                taken.map_err(io::Error::other)?
            }
        };
        let serving = self.snapshot.insert(snapshot).serve(name, &request);
        serving.await.map_err(io::Error::other)
    }
}
