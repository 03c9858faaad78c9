//! The keys of a snapshot as pages for a standby site. Blocks: call it on an I/O thread.

#![expect(
    clippy::disallowed_methods,
    reason = "runs on an I/O thread, in a temporary directory of the caller"
)]

use super::Error;
use super::file::{append, damaged, io};
use kv::site::{KeyBatch, Seed, SeedReader};
use prost::Message;
use std::path::{Path, PathBuf};

/// Pages in files, because a snapshot can only be read at once, and may not fit into memory.
pub struct Pages {
    pub seed: Seed,
    pub count: usize,
    snapshot: PathBuf,
}

impl Pages {
    /// Writes the pages next to the snapshot.
    pub fn write(snapshot: &Path) -> Result<Self, Error> {
        let (mut reader, mut count, mut result) = (SeedReader::default(), 0, Ok(()));
        let mut save = |page: KeyBatch| {
            count += 1;
            append(&page_path(snapshot, count - 1), &page.encode_to_vec())
        };
        let read = store::snapshot::read_records(snapshot, |key, value| {
            if result.is_ok() {
                result = match reader.add(key, value) {
                    Ok(page) => page.map_or(Ok(()), &mut save),
                    Err(error) => Err(damaged(snapshot, error.to_string())),
                };
            }
        });
        read.map_err(|error| damaged(snapshot, error.to_string()))?;
        result?;
        let (rest, seed) = reader.finish();
        rest.into_iter().try_for_each(save)?;
        Ok(Pages {
            seed,
            count,
            snapshot: snapshot.to_owned(),
        })
    }

    pub fn read(&self, number: usize) -> Result<KeyBatch, Error> {
        let path = page_path(&self.snapshot, number);
        let bytes = std::fs::read(&path).map_err(io("read", &path))?;
        let page = KeyBatch::decode(&bytes[..]);
        let mut page = page.map_err(|error| damaged(&path, error.to_string()))?;
        self.seed.add_leases(&mut page);
        Ok(page)
    }
}

fn page_path(snapshot: &Path, number: usize) -> PathBuf {
    snapshot.with_extension(format!("page-{number}"))
}
