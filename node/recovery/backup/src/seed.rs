//! The keys of a snapshot as pages for a standby site. Blocks: call it on an I/O thread.

#![expect(
    clippy::disallowed_methods,
    reason = "runs on an I/O thread, in a temporary directory of the caller"
)]

use super::Error;
use super::file::{append, damaged, io};
use base::knobs::Knobs;
use kv::site::{KeyBatch, Seed, SeedReader};
use prost::Message;
use std::path::{Path, PathBuf};
use store::Store;

/// Pages in files, because they may not fit into memory.
pub struct Pages {
    pub seed: Seed,
    pub count: usize,
    snapshot: PathBuf,
}

impl Pages {
    /// Writes the pages next to the snapshot.
    pub fn write(snapshot: &Path) -> Result<Self, Error> {
        let dir = snapshot.with_extension("store");
        let failed = |error: &dyn std::error::Error| {
            io("unpack the backup into", &dir)(std::io::Error::other(error.to_string()))
        };
        // A snapshot has the values by revision, and pages need them by key.
        let store = Store::create(&dir, &Knobs::default()).map_err(|error| failed(&error))?;
        store::snapshot::load(snapshot, &store).map_err(|error| failed(&error))?;
        let mut reader = SeedReader::new(&store).map_err(|error| failed(&error))?;
        let mut count = 0;
        while let Some(page) = reader.next_page().map_err(|error| failed(&error))? {
            append(&page_path(snapshot, count), &page.encode_to_vec())?;
            count += 1;
        }
        Ok(Pages {
            seed: reader.seed,
            count,
            snapshot: snapshot.to_owned(),
        })
    }

    pub fn read(&self, number: usize) -> Result<KeyBatch, Error> {
        let path = page_path(&self.snapshot, number);
        let bytes = std::fs::read(&path).map_err(io("read", &path))?;
        KeyBatch::decode(&bytes[..]).map_err(|error| damaged(&path, error.to_string()))
    }
}

fn page_path(snapshot: &Path, number: usize) -> PathBuf {
    snapshot.with_extension(format!("page-{number}"))
}
