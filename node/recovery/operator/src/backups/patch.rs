//! Restores a volume from a snapshot, and transfers only the chunks that differ.
//!
//! A replicated volume is itself compared with the snapshot, and changed in place. So an
//! interrupted restore continues where it was, and another one may begin from any state. The
//! fingerprints of a local volume depend on timestamps, so a snapshot of its present is compared
//! instead, and its worker verifies what it keeps.

use super::Repository;
use super::restore_volumes::record_of;
use crate::local;
use crate::volumes::Import;
use api_types::volumes::ImportRequest;
use backup::Manifest;
use client::remote::{Error, Remote};
use futures::future::try_join;
use repository::{Difference, Id, Reader, SegmentData, Unchanged};
use worker_protocol::delta::Record;
use worker_protocol::volume::{ARCHIVE_END, IMAGE_END, zeros_record};

/// A volume in a backup or a restore point.
pub struct Snapshot {
    repository: repository::Repository,
    id: Id,
    /// None for a local volume.
    pub image_bytes: Option<u64>,
}

/// How an import in place has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patched {
    Equal,
    /// The fingerprints of the snapshot do not describe its data. The volume needs a whole import.
    StillDifferent,
}

impl Snapshot {
    /// None if the manifest lacks the volume, or has it as an archive of version 0.2.
    pub fn find(
        repository: &Repository,
        manifest: &Manifest,
        volume: &str,
    ) -> Result<Option<Self>, Error> {
        let stored = manifest.volumes.iter().find(|stored| stored.name == volume);
        let Some(snapshot) = stored.and_then(|stored| stored.snapshot) else {
            return Ok(None);
        };

        Ok(Some(Snapshot {
            repository: repository.volumes().open(manifest, volume).map_err(local)?,
            id: snapshot.id,
            image_bytes: snapshot.image_bytes,
        }))
    }

    /// Downloads and verifies the data that a volume which is equal to `other` lacks.
    pub async fn read_back(&self, other: Option<&Snapshot>) -> Result<(), Error> {
        let mut reader = Box::pin(self.reader_beside(other)).await?;
        while !reader.next_segments().await.map_err(local)?.is_empty() {}
        Ok(())
    }

    /// Gives the files of this archive to the local volume `name`. Fails, and leaves the volume as
    /// it is, unless that is equal to `present`.
    pub async fn patch_files(
        &self,
        remote: &Remote,
        name: &str,
        present: &Snapshot,
    ) -> Result<(), Error> {
        let reader = Box::pin(self.reader_beside(Some(present))).await?;
        let mut import = self.start_import(remote, name).await?;

        let writing = async {
            upload(reader, &mut import, delta_record).await?;
            import.write(&literal_record(ARCHIVE_END)).await
        };
        let written = Box::pin(writing).await;
        import.finish(written).await.map(drop)
    }

    /// Makes the replicated volume `name` equal to this image. Without [`Patched::Equal`], the
    /// volume is left incomplete.
    pub async fn patch_image(&self, remote: &Remote, name: &str) -> Result<Patched, Error> {
        let mut import = self.start_import(remote, name).await?;
        let written = match Box::pin(self.write_image(&mut import)).await {
            Ok(Patched::Equal) => import.write(IMAGE_END).await,
            Ok(Patched::StillDifferent) => {
                import.cancel().await?;
                return Ok(Patched::StillDifferent);
            }
            Err(error) => Err(error),
        };
        import.finish(written).await?;
        Ok(Patched::Equal)
    }

    async fn start_import(&self, remote: &Remote, name: &str) -> Result<Import, Error> {
        let request = ImportRequest {
            replace: true,
            patch: true,
            image_bytes: self.image_bytes,
            ..ImportRequest::default()
        };
        Import::start(remote, name, &request).await
    }

    async fn write_image(&self, import: &mut Import) -> Result<Patched, Error> {
        let difference = self.compare(import).await?;
        if difference.is_empty() {
            return Ok(Patched::Equal);
        }

        // These come first, because they free the space that the others may need.
        for blocks in difference.zeros() {
            import.write(&zeros_record(blocks)).await?;
        }

        let image_bytes = self.image_bytes.unwrap_or_default();
        let reader = self.reader().await?.only(difference);
        upload(reader, import, |segment| record_of(segment, image_bytes)).await?;

        if self.compare(import).await?.is_empty() {
            Ok(Patched::Equal)
        } else {
            Ok(Patched::StillDifferent)
        }
    }

    async fn compare(&self, import: &mut Import) -> Result<Difference, Error> {
        let volume = import.compared().await?;
        let comparing = Difference::to_volume(&self.repository, self.id, &volume);
        let difference = Box::pin(comparing).await.map_err(local)?;

        volume.release().await;
        Ok(difference)
    }

    /// Leaves out what `other` has, if that is of the same kind.
    async fn reader_beside(&self, other: Option<&Snapshot>) -> Result<Reader, Error> {
        let reader = self.reader().await?;
        let is_image = self.image_bytes.is_some();
        let Some(other) = other.filter(|other| other.image_bytes.is_some() == is_image) else {
            return Ok(reader);
        };

        let own = &self.repository;
        if is_image {
            let comparing = Difference::to_snapshot(own, self.id, &other.repository, other.id);
            Ok(reader.only(comparing.await.map_err(local)?))
        } else {
            let comparing = Unchanged::between(own, self.id, &other.repository, other.id);
            Ok(reader.except(comparing.await.map_err(local)?))
        }
    }

    async fn reader(&self) -> Result<Reader, Error> {
        Reader::open(&self.repository, self.id).await.map_err(local)
    }
}

/// Downloads the next batch while one is sent.
async fn upload(
    mut reader: Reader,
    import: &mut Import,
    encode: impl Fn(&SegmentData) -> Vec<u8> + Sync,
) -> Result<(), Error> {
    let mut segments = reader.next_segments().await.map_err(local)?;
    while !segments.is_empty() {
        let uploading = async {
            for segment in &segments {
                import.write(&encode(segment)).await?;
            }
            // A part must not stand for too much of the volume.
            import.flush().await
        };
        let downloading = async { reader.next_segments().await.map_err(local) };
        segments = try_join(uploading, downloading).await?.1;
    }
    Ok(())
}

fn delta_record(segment: &SegmentData) -> Vec<u8> {
    match segment.kept {
        Some(kept) => Record::Kept(kept).encode(),
        None => literal_record(&segment.data),
    }
}

fn literal_record(data: &[u8]) -> Vec<u8> {
    let len = u32::try_from(data.len()).expect("a segment has at most 2 MiB");
    [&Record::Literal(len).encode(), data].concat()
}
