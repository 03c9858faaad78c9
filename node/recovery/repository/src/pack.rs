//! Packs, the files that hold blobs, and how they are written.
//!
//! ```text
//! pack   = encrypted blobs, encrypted header, length of the encrypted header u32
//! header = for each blob: type u8, length u32, length before compression u32 (types 2 and 3), id
//! ```
//!
//! Numbers are little-endian. A pack has either data or trees.

use crate::index::IndexWriter;
use crate::{Error, FileKind, Id, PLAINTEXT_BYTES_MAX, Repository};
use futures::StreamExt;
use futures::future::{self, BoxFuture, Either};
use futures::stream::FuturesOrdered;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::pin::pin;

/// A pack is closed when it has this many bytes, or [`BLOBS_MAX`] blobs.
pub(crate) const PACK_BYTES: usize = 8 << 20;
const BLOBS_MAX: usize = 8 << 10;
/// Each holds a pack in memory.
const UPLOADS_MAX: usize = 2;
/// The number of blobs that a writer remembers, so as not to store them twice.
const RECENT_MAX: usize = 128 << 10;
const COMPRESSION_LEVEL: i32 = 3;
/// Added to the type of a blob in the header.
const COMPRESSED: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum BlobKind {
    Data = 0,
    Tree = 1,
}

/// The place of a blob in its pack.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct BlobEntry {
    pub(crate) id: Id,
    #[serde(rename = "type")]
    pub(crate) kind: BlobKind,
    pub(crate) offset: u32,
    /// Of the ciphertext.
    pub(crate) length: u32,
    /// Zero if the blob is not compressed.
    #[serde(default)]
    pub(crate) uncompressed_length: u32,
}

/// What a pack contains, as its header and an index list it.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PackEntry {
    pub(crate) id: Id,
    pub(crate) blobs: Vec<BlobEntry>,
}

impl BlobEntry {
    pub(crate) fn end(&self) -> u64 {
        u64::from(self.offset) + u64::from(self.length)
    }
}

impl PackEntry {
    pub(crate) fn has_trees(&self) -> bool {
        self.blobs.iter().any(|blob| blob.kind == BlobKind::Tree)
    }
}

impl Repository {
    /// Decrypts, decompresses and verifies a blob. None if it is corrupt.
    pub(crate) fn decode_blob(&self, blob: &BlobEntry, ciphertext: &[u8]) -> Option<Vec<u8>> {
        let mut plaintext = self.keys.decrypt(ciphertext)?;
        if blob.uncompressed_length > 0 {
            let capacity = PLAINTEXT_BYTES_MAX.min(blob.uncompressed_length as usize);
            plaintext = zstd::bulk::decompress(&plaintext, capacity).ok()?;
        }
        (Id::of(&plaintext) == blob.id).then_some(plaintext)
    }

    /// Reads the header of a pack of `bytes` bytes. None if the pack is missing or corrupt.
    pub(crate) async fn read_header(&self, id: Id, bytes: u64) -> Result<Option<PackEntry>, Error> {
        let end = bytes.saturating_sub(4);
        let footer = self.read(FileKind::Pack, id, end..bytes).await?;
        let length = footer.and_then(|footer| Some(u32::from_le_bytes(*footer.first_chunk()?)));
        let Some(start) = length.and_then(|length| end.checked_sub(length.into())) else {
            return Ok(None);
        };

        let header = self.read(FileKind::Pack, id, start..end).await?;
        let header = header.and_then(|header| self.keys.decrypt(&header));
        let blobs = header.and_then(|header| decode_header(&header));
        Ok(blobs.map(|blobs| PackEntry { id, blobs }))
    }
}

/// Collects blobs in packs, uploads those, and then the indexes that list them.
pub(crate) struct PackWriter {
    repository: Repository,
    compressor: zstd::bulk::Compressor<'static>,
    open: BTreeMap<BlobKind, OpenPack>,
    recent: BTreeSet<(BlobKind, Id)>,
    uploads: FuturesOrdered<BoxFuture<'static, Result<PackEntry, Error>>>,
    /// Packs that are uploaded, and not yet passed to `index`.
    uploaded: Vec<PackEntry>,
    index: IndexWriter,
    /// The length of each pack that was closed.
    pack_bytes: BTreeMap<Id, u64>,
    /// The uploaded packs of trees, for [`PackWriter::flush_trees`].
    tree_packs: Vec<PackEntry>,
}

#[derive(Default)]
struct OpenPack {
    bytes: Vec<u8>,
    blobs: Vec<BlobEntry>,
}

impl PackWriter {
    pub(crate) fn new(repository: &Repository) -> Self {
        PackWriter {
            repository: repository.clone(),
            compressor: zstd::bulk::Compressor::new(COMPRESSION_LEVEL).expect("the level is valid"),
            open: BTreeMap::new(),
            recent: BTreeSet::new(),
            uploads: FuturesOrdered::new(),
            uploaded: Vec::new(),
            index: IndexWriter::new(repository),
            pack_bytes: BTreeMap::new(),
            tree_packs: Vec::new(),
        }
    }

    /// Stores a blob, whose hash is `id`. It is durable after [`PackWriter::finish`].
    pub(crate) async fn add(&mut self, kind: BlobKind, id: Id, blob: &[u8]) -> Result<(), Error> {
        assert!(!blob.is_empty() && blob.len() <= PLAINTEXT_BYTES_MAX);
        if !self.recent.insert((kind, id)) {
            return Ok(());
        }

        let compressed = self.compressor.compress(blob).expect("it allocates enough");
        let pack = self.open.entry(kind).or_default();
        let offset = pack.bytes.len();
        let keys = &self.repository.keys;
        keys.encrypt_into(&compressed, &mut pack.bytes);
        pack.blobs.push(BlobEntry {
            id,
            kind,
            offset: offset as u32,
            length: (pack.bytes.len() - offset) as u32,
            uncompressed_length: blob.len() as u32,
        });

        if pack.bytes.len() >= PACK_BYTES || pack.blobs.len() >= BLOBS_MAX {
            self.close(kind);
            self.settle(UPLOADS_MAX).await?;
        }
        Ok(())
    }

    /// Awaits `work`. The uploads go on meanwhile.
    pub(crate) async fn during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Error> {
        let mut work = pin!(work);
        loop {
            match future::select(self.uploads.next(), &mut work).await {
                Either::Left((Some(uploaded), _)) => self.uploaded.push(uploaded?),
                Either::Left((None, _)) => return Ok(work.await),
                Either::Right((output, _)) => return Ok(output),
            }
        }
    }

    /// Makes the trees readable that were added so far, and returns their packs.
    pub(crate) async fn flush_trees(&mut self) -> Result<Vec<PackEntry>, Error> {
        self.close(BlobKind::Tree);
        self.settle(0).await?;
        Ok(std::mem::take(&mut self.tree_packs))
    }

    /// Uploads the remaining packs and indexes. Returns the length of each pack, and the bytes of
    /// the indexes.
    pub(crate) async fn finish(mut self) -> Result<(BTreeMap<Id, u64>, u64), Error> {
        self.close(BlobKind::Data);
        self.close(BlobKind::Tree);
        self.settle(0).await?;
        Ok((self.pack_bytes, self.index.finish().await?))
    }

    fn close(&mut self, kind: BlobKind) {
        let Some(OpenPack { mut bytes, blobs }) = self.open.remove(&kind) else {
            return;
        };
        if self.recent.len() > RECENT_MAX {
            self.recent.retain(|(other, _)| *other != kind);
        }

        let header = self.repository.keys.encrypt(&encode_header(&blobs));
        bytes.extend_from_slice(&header);
        bytes.extend_from_slice(&(header.len() as u32).to_le_bytes());
        let id = Id::of(&bytes);
        self.pack_bytes.insert(id, bytes.len() as u64);

        let storage = self.repository.storage.clone();
        let name = self.repository.name(FileKind::Pack, id);
        self.uploads.push_back(Box::pin(async move {
            storage.put_bytes(&name, bytes.into()).await?;
            Ok(PackEntry { id, blobs })
        }));
    }

    /// Waits until at most `uploads_max` uploads are left. An index lists only uploaded packs.
    async fn settle(&mut self, uploads_max: usize) -> Result<(), Error> {
        while self.uploads.len() > uploads_max
            && let Some(uploaded) = self.uploads.next().await
        {
            self.uploaded.push(uploaded?);
        }

        for pack in std::mem::take(&mut self.uploaded) {
            if pack.has_trees() {
                self.tree_packs.push(pack.clone());
            }
            self.index.add(pack).await?;
        }
        Ok(())
    }
}

pub(crate) fn compress(plaintext: &[u8]) -> Vec<u8> {
    zstd::bulk::compress(plaintext, COMPRESSION_LEVEL).expect("it allocates enough")
}

/// For data whose length is not known. None if it is corrupt.
pub(crate) fn decompress_stream(compressed: &[u8]) -> Option<Vec<u8>> {
    let decoder = zstd::Decoder::with_buffer(compressed).ok()?;
    let mut plaintext = Vec::new();
    let mut limited = decoder.take(PLAINTEXT_BYTES_MAX as u64);
    limited.read_to_end(&mut plaintext).ok()?;
    Some(plaintext)
}

fn encode_header(blobs: &[BlobEntry]) -> Vec<u8> {
    let mut header = Vec::new();
    for blob in blobs {
        header.push(blob.kind as u8 + COMPRESSED);
        header.extend(blob.length.to_le_bytes());
        header.extend(blob.uncompressed_length.to_le_bytes());
        header.extend(blob.id.0);
    }
    header
}

fn decode_header(mut header: &[u8]) -> Option<Vec<BlobEntry>> {
    fn take<const N: usize>(header: &mut &[u8]) -> Option<[u8; N]> {
        header.split_off(..N)?.try_into().ok()
    }

    let mut blobs = Vec::new();
    let mut offset = 0_u32;
    while let Some([code]) = take(&mut header) {
        let kind = match code {
            0 | 2 => BlobKind::Data,
            1 | 3 => BlobKind::Tree,
            _ => return None,
        };
        let length = u32::from_le_bytes(take(&mut header)?);
        let uncompressed_length = if code >= COMPRESSED {
            u32::from_le_bytes(take(&mut header)?)
        } else {
            0
        };

        blobs.push(BlobEntry {
            id: Id(take(&mut header)?),
            kind,
            offset,
            length,
            uncompressed_length,
        });
        offset = offset.checked_add(length)?;
    }
    Some(blobs)
}
