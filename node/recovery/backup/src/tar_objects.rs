//! A tar archive, cut into objects of equal length: a layer of an image, or a volume in a backup of
//! version 0.2. The manifest has its length and its checksum, and is stored last.

use super::Error;
use super::volumes::StoredVolume;
use bytes::Bytes;
use futures::{StreamExt, stream};
use rt::storage::Storage;

pub(crate) const OBJECT_BYTES: usize = 16 << 20;

/// Writes or reads one archive, from its start.
pub struct TarObjects<'a> {
    storage: &'a Storage,
    backup: &'a str,
    /// The objects so far.
    done: StoredVolume,
    /// Bytes that are not stored yet.
    buffer: Vec<u8>,
}

impl<'a> TarObjects<'a> {
    pub fn new(storage: &'a Storage, backup: &'a str, volume: &str) -> Self {
        TarObjects {
            storage,
            backup,
            done: StoredVolume::new(volume),
            buffer: Vec::new(),
        }
    }

    pub async fn write(&mut self, part: &[u8]) -> Result<(), Error> {
        self.buffer.extend_from_slice(part);
        while self.buffer.len() > OBJECT_BYTES {
            self.store(OBJECT_BYTES).await?;
        }
        Ok(())
    }

    pub async fn finish(&mut self) -> Result<StoredVolume, Error> {
        self.store(self.buffer.len()).await?;
        Ok(self.done.clone())
    }

    /// The next object of `whole`. None after the last one, and only if all were intact.
    pub async fn read(&mut self, whole: &StoredVolume) -> Result<Option<Bytes>, Error> {
        let length = (whole.bytes - self.done.bytes).min(OBJECT_BYTES as u64);
        if length == 0 {
            return Ok(None);
        }
        let name = self.next_name();
        let object = self.storage.read(&name, 0..length).await?;
        self.count(&object);
        let is_last = self.done.bytes == whole.bytes;
        if object.len() as u64 != length || is_last && self.done.crc32c != whole.crc32c {
            return Err(self.damaged("length or checksum mismatch"));
        }
        Ok(Some(object))
    }

    /// Stores the next object, and reads it back.
    async fn store(&mut self, length: usize) -> Result<(), Error> {
        let (name, rest) = (self.next_name(), self.buffer.split_off(length));
        let object = Bytes::from(std::mem::replace(&mut self.buffer, rest));
        self.storage
            .put(&name, stream::iter([Ok(object.clone())]).boxed())
            .await?;
        if self.storage.read(&name, 0..length as u64).await? != object {
            return Err(
                self.damaged("the data read back from the storage differs from the data written")
            );
        }
        self.count(&object);
        Ok(())
    }

    fn count(&mut self, object: &[u8]) {
        self.done.bytes += object.len() as u64;
        self.done.crc32c = crc32c::crc32c_append(self.done.crc32c, object);
    }

    fn next_name(&self) -> String {
        self.name(self.done.bytes / OBJECT_BYTES as u64)
    }

    fn name(&self, number: u64) -> String {
        self.done.object_name(self.backup, &format!("{number:06}"))
    }

    fn damaged(&self, why: &str) -> Error {
        Error::Corrupt {
            name: self.backup.to_owned(),
            why: format!("volume {}: {why}", self.done.name),
        }
    }
}
