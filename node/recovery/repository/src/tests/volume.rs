//! A volume in memory.

use crate::{ComparedImage, Source};
use bytes::Bytes;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use worker_protocol::segments::{
    CHUNKS_MAX, Chunk, Chunks, Contents, IMAGE_CHUNK_BYTES, Key, LISTING_LEN_MIN, Listing, Pass,
    Read, Segment, ZERO_CHUNK, ZEROS,
};
use xxhash_rust::xxh3::xxh3_64;

pub(super) const IMAGE_BYTES: u64 = 100 << 30;

#[derive(Clone, Default)]
pub(super) struct Volume {
    is_image: bool,
    /// The chunks of each segment, with their fingerprints.
    segments: BTreeMap<u64, Vec<Chunk>>,
}

fn random_chunk(seed: u64, bytes: usize) -> Chunk {
    let mut data = vec![0; bytes];
    ChaCha8Rng::seed_from_u64(seed).fill_bytes(&mut data);
    Chunk {
        fingerprint: xxh3_64(&data),
        data: data.into(),
    }
}

fn image_chunk(data: &[u8]) -> Chunk {
    if data == ZEROS {
        return Chunk {
            fingerprint: ZERO_CHUNK,
            data: ZEROS.into(),
        };
    }
    Chunk {
        fingerprint: xxh3_64(data),
        data: Bytes::copy_from_slice(data),
    }
}

impl Volume {
    pub(super) fn image() -> Self {
        Volume {
            is_image: true,
            ..Volume::default()
        }
    }

    /// An archive of this many small files.
    pub(super) fn archive(files: u64) -> Self {
        let mut volume = Volume::default();
        for number in 0..files {
            volume.write(2 * number, 0, number);
        }
        volume
    }

    /// Fills a chunk with data that depends only on `seed`. A new extent is otherwise zero.
    pub(super) fn write(&mut self, segment: u64, chunk: usize, seed: u64) {
        let chunks = self.segments.entry(segment).or_default();
        if self.is_image {
            chunks.resize(CHUNKS_MAX, image_chunk(ZEROS));
            chunks[chunk] = random_chunk(seed, IMAGE_CHUNK_BYTES);
        } else if chunk < chunks.len() {
            chunks[chunk] = random_chunk(seed, 600);
        } else {
            chunks.push(random_chunk(seed, 600));
        }
    }

    /// Changes data, but no fingerprint.
    pub(super) fn write_unnoticed(&mut self, segment: u64) {
        let chunk = &mut self.segments.get_mut(&segment).unwrap()[0];
        chunk.data = vec![7; chunk.data.len()].into();
    }

    /// Replaces whole chunks of an image. An extent of zeros is not listed.
    pub(super) fn overwrite(&mut self, offset: u64, data: &[u8]) {
        let first = offset / IMAGE_CHUNK_BYTES as u64;
        for (number, data) in (first..).zip(data.chunks(IMAGE_CHUNK_BYTES)) {
            let extent = number / CHUNKS_MAX as u64;
            let chunks = self.segments.entry(extent).or_default();
            chunks.resize(CHUNKS_MAX, image_chunk(ZEROS));
            chunks[number as usize % CHUNKS_MAX] = image_chunk(data);

            if chunks.iter().all(|chunk| chunk.fingerprint == ZERO_CHUNK) {
                self.segments.remove(&extent);
            }
        }
    }

    pub(super) fn remove(&mut self, segment: u64) {
        self.segments.remove(&segment);
    }

    pub(super) fn contents(&self) -> Vec<(u64, Vec<u8>)> {
        let segments = self.segments.iter().map(|(number, chunks)| {
            let parts = Vec::from_iter(chunks.iter().map(|chunk| &chunk.data[..]));
            (*number, parts.concat())
        });
        segments.collect()
    }
}

impl Source for Volume {
    async fn list(&self, pass: Pass, position: u64) -> Result<Listing, String> {
        let mut segments = self
            .segments
            .iter()
            .skip(position as usize)
            .map(|(number, chunks)| {
                let fingerprints = chunks
                    .iter()
                    .flat_map(|chunk| chunk.fingerprint.to_le_bytes());
                Segment {
                    key: Key {
                        path: Bytes::from_static(if self.is_image { b"" } else { b"file" }),
                        number: *number,
                    },
                    fingerprint: xxh3_64(&Vec::from_iter(fingerprints)),
                }
            });

        let is_empty = self.is_image && pass == Pass::Live;
        let len = if is_empty { 0 } else { LISTING_LEN_MIN };
        Ok(Listing {
            segments: segments.by_ref().take(len).collect(),
            is_last: is_empty || segments.next().is_none(),
            image_bytes: self.is_image.then_some(IMAGE_BYTES),
            pause_ms: 0,
        })
    }

    async fn read(&self, _: Pass, read: Read) -> Result<Contents, String> {
        let mut contents = Contents::default();
        for wanted in read.wanted.iter().take(5) {
            let mut chunks = self
                .segments
                .values()
                .nth(wanted.position as usize)
                .unwrap()
                .clone();
            for chunk in &mut chunks {
                if wanted.known.contains(&chunk.fingerprint) || chunk.data == ZEROS {
                    chunk.data.clear();
                }
            }
            contents.segments.push(Chunks { chunks });
        }
        Ok(contents)
    }
}

impl ComparedImage for Volume {
    async fn list(&self, position: u64) -> Result<Listing, String> {
        Source::list(self, Pass::Final, position).await
    }

    async fn fingerprints(&self, read: Read) -> Result<Contents, String> {
        let segments = read.wanted.iter().map(|wanted| {
            let chunks = self.segments.values().nth(wanted.position as usize);
            let mut chunks = chunks.unwrap().clone();
            chunks.iter_mut().for_each(|chunk| chunk.data.clear());
            Chunks { chunks }
        });
        Ok(Contents {
            segments: segments.collect(),
        })
    }
}
