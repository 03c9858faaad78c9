//! Uploads images to the cluster, and reads them back, part by part.

use crate::{fill_part, local};
use api_types::Call;
use api_types::images::{PushAnswer, PushRequest};
use api_types::operations::{PushImage, ReadImage, WriteImageLayer};
use api_types::params::{FROM_OFFSET, IMAGE, LAST_PART, LAYER, ON_NODE};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::{Error, Remote};
use std::collections::BTreeSet;
use std::time::Duration;

/// Long enough for an election, or for several silent workers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A part of the uncompressed layer `diff_id`, or else of the configuration, and whether it is the
/// last one. The caller verifies the digest.
pub async fn read(
    remote: &Remote,
    image: &str,
    diff_id: Option<&str>,
    offset: u64,
) -> Result<(Vec<u8>, bool), Error> {
    let call = Call::<ReadImage>::new()
        .with(&IMAGE, image)
        .with_some(&LAYER, diff_id)
        .with(&FROM_OFFSET, offset);
    let (part, _) = with_long_timeout(remote).call(call).await?;
    Ok((STANDARD.decode(part.data_base64).map_err(local)?, part.last))
}

pub struct Upload {
    remote: Remote,
    image: String,
    config: String,
    /// The first of its missing layers is being sent.
    /// See [`PushRequest::placements`].
    pub placements: Vec<Vec<String>>,
    progress: PushAnswer,
    /// Receivers and layers, to notice a worker that keeps asking for the same one.
    sent: BTreeSet<(String, String)>,
    offset: u64,
    buffer: Vec<u8>,
}

impl Upload {
    pub fn new(remote: &Remote, image: String, config: String) -> Self {
        Upload {
            remote: with_long_timeout(remote),
            image,
            config,
            placements: Vec::new(),
            progress: PushAnswer::default(),
            sent: BTreeSet::new(),
            offset: 0,
            buffer: Vec::new(),
        }
    }

    /// The diff id of the layer to write next; `None` once enough workers have the image. A layer
    /// comes again if its receiver has failed.
    pub async fn next_layer(&mut self) -> Result<Option<String>, Error> {
        while !self.progress.complete {
            if let Some(layer) = self.progress.missing.first().cloned() {
                if self
                    .sent
                    .insert((self.progress.receiver.clone(), layer.clone()))
                {
                    return Ok(Some(layer));
                }
                self.fail(format!("it has lost the layer {layer}"));
            }
            let request = PushRequest {
                config: self.config.clone(),
                stored: self.progress.stored.clone(),
                failed: self.progress.failed.clone(),
                placements: self.placements.clone(),
            };
            // No pause: a busy worker delays its response.
            let call = Call::<PushImage>::new().with(&IMAGE, self.image.clone());
            self.progress = self.remote.call(call.body(&request)).await?.0;
        }
        Ok(None)
    }

    pub fn progress(&self) -> &PushAnswer {
        &self.progress
    }

    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while fill_part(&mut self.buffer, &mut bytes) {
            self.send(false).await?;
        }
        Ok(())
    }

    pub async fn end_layer(&mut self) -> Result<(), Error> {
        self.send(true).await?;
        self.offset = 0;
        if !self.progress.missing.is_empty() {
            self.progress.missing.remove(0);
        }
        Ok(())
    }

    async fn send(&mut self, is_last: bool) -> Result<(), Error> {
        let part = std::mem::take(&mut self.buffer);
        // The rest of a layer is dropped once its receiver has failed.
        let Some(layer) = self.progress.missing.first() else {
            return Ok(());
        };
        let call = Call::<WriteImageLayer>::new()
            .with(&IMAGE, self.image.clone())
            .with(&LAYER, layer.clone())
            .with(&ON_NODE, self.progress.receiver.clone())
            .with(&FROM_OFFSET, self.offset)
            .with(&LAST_PART, is_last);
        let written = self.remote.call(call.body(&part.into())).await;
        match written {
            Ok((written, _)) => self.offset = written.offset,
            Err(Error::Remote(error)) => self.fail(error.message.clone()),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn fail(&mut self, why: String) {
        self.progress.missing.clear();
        self.progress
            .failed
            .insert(self.progress.receiver.clone(), why);
    }
}

fn with_long_timeout(remote: &Remote) -> Remote {
    let mut remote = remote.clone();
    remote.timeout = remote.timeout.max(REQUEST_TIMEOUT);
    remote
}
