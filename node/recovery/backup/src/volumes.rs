//! The volumes of a backup. Each one is a tar archive, cut into objects of equal length. The
//! manifest has its length and its checksum, and is stored last.

use super::Error;
use super::manifest::SUFFIX as BACKUP_SUFFIX;
use bytes::Bytes;
use futures::{StreamExt, stream};
use rt::storage::Storage;
use serde::{Deserialize, Serialize};

/// Suffix of the names of objects.
pub const SUFFIX: &str = ".volume";
const OBJECT_BYTES: usize = 16 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredVolume {
    pub name: String,
    pub bytes: u64,
    pub crc32c: u32,
    /// Files that tasks have changed during the copy. Only 0.1 stored such copies.
    pub changed_files: u64,
    /// How long its writers were frozen. Absent in backups of 0.1, which froze nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_ms: Option<u64>,
    /// Equal for the volumes of a backup that share a snapshot, such as a database's tables and its
    /// log. They are only consistent with each other if they come from one backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<usize>,
    /// Why the backup lacks it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl StoredVolume {
    pub fn new(name: &str) -> Self {
        StoredVolume {
            name: name.to_owned(),
            ..StoredVolume::default()
        }
    }

    /// The bytes that its backup has added to the storage for it.
    pub fn added_bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn object_names(&self, backup: &str) -> Vec<String> {
        let numbers = 0..self.bytes.div_ceil(OBJECT_BYTES as u64);
        numbers
            .map(|number| self.object_name(backup, number))
            .collect()
    }

    fn object_name(&self, backup: &str, number: u64) -> String {
        let stem = backup.trim_end_matches(BACKUP_SUFFIX);
        format!("{stem}.{}_{number:06}{SUFFIX}", self.name)
    }
}

/// Writes or reads the archive of one volume, from its start.
pub struct VolumeObjects<'a> {
    storage: &'a Storage,
    backup: &'a str,
    /// The objects so far.
    done: StoredVolume,
    /// Bytes that are not stored yet.
    buffer: Vec<u8>,
}

impl<'a> VolumeObjects<'a> {
    pub fn new(storage: &'a Storage, backup: &'a str, volume: &str) -> Self {
        VolumeObjects {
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

    /// Deletes the objects of a complete archive.
    pub async fn delete(self, done: StoredVolume) -> Result<(), Error> {
        VolumeObjects { done, ..self }.discard().await
    }

    /// Deletes the objects of an archive that has failed, including one that was being stored.
    pub async fn discard(self) -> Result<(), Error> {
        for number in 0..=self.done.bytes / OBJECT_BYTES as u64 {
            match self.storage.delete(&self.name(number)).await {
                Err(rt::storage::Error::NotFound(_)) => {}
                deleted => deleted?,
            }
        }
        Ok(())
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
        self.done.object_name(self.backup, number)
    }

    fn damaged(&self, why: &str) -> Error {
        Error::Corrupt {
            name: self.backup.to_owned(),
            why: format!("volume {}: {why}", self.done.name),
        }
    }
}
