//! Reads the blobs of stored images for other workers.

use super::image::{Digest, Manifest};
use super::store::{CachedImage, LayerRecord, Store, entry_name, scope};
use super::store::{MANIFESTS, RECORD_FILE, REFS};
use super::tar_split::Reader;
use crate::image_peers::BlobPart;
use base::error::{Code, Error};
use base::sync::lock;
use bytes::Bytes;
use std::collections::VecDeque;
use std::fs;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use worker_protocol::image_source::{BlobRequest, PART_BYTES_MAX};

const CURSORS_MAX: usize = 32;

/// Where recent requests have ended. An archive can only be reassembled from its start.
pub(super) type Cursors = Arc<Mutex<VecDeque<Cursor>>>;

pub(super) struct Cursor {
    layer: PathBuf,
    offset: u64,
    reader: Reader,
}

pub(super) async fn read_blob(store: Store, request: BlobRequest) -> Result<BlobPart, Error> {
    let io_thread = store.io_threads.open("image-serve");
    let part = io_thread.run(move || read(&store, &request)).await;
    let part = part.map_err(|closed| Error::new(Code::Overloaded, closed.to_string()))?;
    part.map_err(|error| Error::new(Code::NotFound, format!("cannot read the blob: {error}")))
}

/// Finds only blobs of the ticket's image. Nothing is pinned: after a collection, the reader gets
/// an error and tries another worker.
fn read(store: &Store, request: &BlobRequest) -> io::Result<BlobPart> {
    let (ticket, offset) = (&request.ticket, request.offset);
    let secret = scope(&ticket.image, ticket.secret.as_deref());
    let entry = |part: &str, bytes: &[u8]| {
        let name = entry_name(&Digest::of(bytes), secret.as_deref());
        store.dir.join(part).join(name)
    };
    let manifest = fs::read(entry(REFS, ticket.image.as_bytes()))?;
    let digest = &match request.digest.as_str() {
        "" => serde_json::from_slice::<Manifest>(&manifest)?
            .config
            .digest(),
        text => Digest::parse(text),
    }
    .map_err(|error| io::Error::other(error.message))?;
    let dir = entry(MANIFESTS, &manifest);
    if let Ok(document) = fs::read(dir.join(digest.hex())) {
        let size = document.len() as u64;
        let (start, end) = (
            offset.min(size),
            offset.saturating_add(PART_BYTES_MAX).min(size),
        );
        let bytes = Bytes::from(document).slice(start as usize..end as usize);
        return Ok(BlobPart { bytes, size });
    }
    let image: CachedImage = serde_json::from_slice(&fs::read(dir.join(RECORD_FILE))?)?;
    for layer in image.layer_dirs(&store.dir) {
        let record = LayerRecord::of(&layer);
        if record.diff_id.as_ref() == Some(digest) {
            let size = record.archive_bytes;
            let bytes = read_layer(&store.cursors, layer, offset, size)?;
            return Ok(BlobPart { bytes, size });
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

fn read_layer(cursors: &Cursors, layer: PathBuf, offset: u64, size: u64) -> io::Result<Bytes> {
    if offset >= size {
        return Ok(Bytes::new());
    }
    let known = {
        let mut cursors = lock(cursors);
        let position = cursors
            .iter()
            .position(|own| own.layer == layer && own.offset == offset);
        position.and_then(|position| cursors.remove(position))
    };
    let mut reader = match known {
        Some(cursor) => cursor.reader,
        None => {
            let mut reader = Reader::open(&layer)?;
            io::copy(&mut reader.by_ref().take(offset), &mut io::sink())?;
            reader
        }
    };
    let mut bytes = Vec::new();
    let offset = offset
        + reader
            .by_ref()
            .take(PART_BYTES_MAX)
            .read_to_end(&mut bytes)? as u64;
    if offset < size {
        let mut cursors = lock(cursors);
        cursors.push_front(Cursor {
            layer,
            offset,
            reader,
        });
        cursors.truncate(CURSORS_MAX);
    }
    Ok(bytes.into())
}
