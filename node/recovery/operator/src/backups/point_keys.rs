//! The keys of a restore point: copies them from the cluster, and brings them back.
//!
//! Keys with a lease are left alone. They belong to running clients, and end with them.

use crate::local;
use api_types::Call;
use api_types::operations::{GetRange, PutKey, Transact};
use api_types::params::{AFTER_KEY, KEY, PREFIX, RANGE_LIMIT, REVISION};
use api_types::txn::{PutStep, RangeStep, TxnOp, TxnRequest};
use backup::images::StoredLayer;
use backup::points::Part;
use backup::tar_objects::TarObjects;
use base::error::Code;
use base::types::Revision;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes, BytesMut};
use client::remote::{Error, Remote};
use rt::storage::Storage;
use sha2::{Digest, Sha256};
use std::collections::VecDeque;

const PAGE_KEYS_MAX: u64 = 1_000;
/// The limits of one transaction. A longer value gets a request of its own.
const BATCH_KEYS_MAX: usize = 64;
const BATCH_BYTES_MAX: usize = 256 << 10;

type Entry = (Bytes, Bytes);

/// Stores the keys below `prefix` as of one revision, unless `earlier` has the same. Returns their
/// objects, if there are keys, and their number.
pub(super) async fn store(
    remote: &Remote,
    storage: &Storage,
    point: &str,
    prefix: &str,
    earlier: Option<Part>,
) -> Result<(Option<Part>, u64), Error> {
    let mut keys = LiveKeys::new(remote, prefix);
    let mut hash = Sha256::new();
    let mut count = 0;
    while let Some(entry) = keys.next().await? {
        hash.update(encode(&entry));
        count += 1;
    }

    let fingerprint = base16ct::lower::encode_string(&hash.finalize());
    let same = earlier.filter(|earlier| earlier.fingerprint == fingerprint);
    if count == 0 || same.is_some() {
        return Ok((same, count));
    }

    keys.rewind();
    let mut objects = TarObjects::new(storage, point, "keys");
    while let Some(entry) = keys.next().await? {
        objects.write(&encode(&entry)).await.map_err(local)?;
    }
    let stored = StoredLayer {
        backup: point.to_owned(),
        archive: objects.finish().await.map_err(local)?,
    };
    Ok((
        Some(Part {
            fingerprint,
            stored,
        }),
        count,
    ))
}

/// Makes the keys below `prefix` those of `part`. It writes only what differs, so it can be
/// repeated after a failure, and watchers see ordinary events. In `part`, these keys begin with
/// `stored_prefix` instead.
pub async fn restore(
    remote: &Remote,
    storage: &Storage,
    part: Option<&Part>,
    stored_prefix: &str,
    prefix: &str,
) -> Result<(), Error> {
    let mut stored = StoredKeys::new(storage, part, stored_prefix, prefix);
    let mut live = LiveKeys::new(remote, prefix);
    let mut batch = Batch::default();

    // Both are sorted, so one pass merges them.
    let mut wanted = stored.next().await?;
    let mut present = live.next().await?;
    loop {
        match (&wanted, &present) {
            (None, None) => return batch.send(remote).await,
            (Some(entry), other) if other.as_ref().is_none_or(|(key, _)| entry.0 <= key) => {
                if other.as_ref() != Some(entry) {
                    batch.put(remote, entry).await?;
                }
                if other.as_ref().is_some_and(|(key, _)| entry.0 == key) {
                    present = live.next().await?;
                }
                wanted = stored.next().await?;
            }
            (_, Some((key, _))) => {
                batch.delete(remote, key).await?;
                present = live.next().await?;
            }
            (Some(_), None) => unreachable!("the second arm has matched"),
        }
    }
}

fn encode((key, value): &Entry) -> Vec<u8> {
    let mut encoded = Vec::new();
    for bytes in [key, value] {
        let len = u32::try_from(bytes.len()).expect("keys and values are short");
        encoded.extend(len.to_le_bytes());
        encoded.extend_from_slice(bytes);
    }
    encoded
}

/// Takes the first entry off `buffer`, if it is complete.
fn decode(buffer: &mut BytesMut) -> Option<Entry> {
    let len_at = |at: usize| Some(u32::from_le_bytes(*buffer.get(at..)?.first_chunk()?) as usize);
    let key_len = len_at(0)?;
    let value_len = len_at(4 + key_len)?;
    if buffer.len() < 8 + key_len + value_len {
        return None;
    }

    let [key, value] = [key_len, value_len].map(|len| {
        buffer.advance(4);
        buffer.split_to(len).freeze()
    });
    Some((key, value))
}

/// The keys in the cluster, at the revision of the first page.
struct LiveKeys<'a> {
    remote: &'a Remote,
    prefix: &'a str,
    revision: Option<Revision>,
    page: VecDeque<Entry>,
    page_keys_max: u64,
    after: Option<Bytes>,
    has_more: bool,
}

impl<'a> LiveKeys<'a> {
    fn new(remote: &'a Remote, prefix: &'a str) -> Self {
        LiveKeys {
            remote,
            prefix,
            revision: None,
            page: VecDeque::new(),
            page_keys_max: PAGE_KEYS_MAX,
            after: None,
            has_more: true,
        }
    }

    fn rewind(&mut self) {
        *self = LiveKeys {
            revision: self.revision,
            ..LiveKeys::new(self.remote, self.prefix)
        };
    }

    async fn next(&mut self) -> Result<Option<Entry>, Error> {
        while self.page.is_empty() && self.has_more {
            self.read_page().await?;
        }
        Ok(self.page.pop_front())
    }

    async fn read_page(&mut self) -> Result<(), Error> {
        let call = Call::<GetRange>::new()
            .with(&PREFIX, Bytes::from(self.prefix.to_owned()))
            .with(&RANGE_LIMIT, self.page_keys_max)
            .with_some(&AFTER_KEY, self.after.clone())
            .with_some(&REVISION, self.revision);
        let response = match self.remote.call(call).await {
            Err(Error::Remote(error)) if error.code == Code::TooLarge && self.page_keys_max > 1 => {
                self.page_keys_max /= 2;
                return Ok(());
            }
            response => response?.0,
        };

        self.revision.get_or_insert(response.fresh.revision);
        self.has_more = response.found.more;
        for record in response.found.kvs {
            let key = record.key_bytes()?;
            self.after = Some(key.clone());
            if record.lease.0 == 0 {
                let value = record.value_bytes()?.unwrap_or_default();
                self.page.push_back((key, value));
            }
        }
        Ok(())
    }
}

/// The keys in a point that have a prefix.
struct StoredKeys<'a> {
    objects: Option<(TarObjects<'a>, &'a StoredLayer)>,
    prefix: &'a str,
    /// Replaces `prefix` in the keys that are returned. That keeps their order.
    new_prefix: &'a str,
    buffer: BytesMut,
}

impl<'a> StoredKeys<'a> {
    fn new(
        storage: &'a Storage,
        part: Option<&'a Part>,
        prefix: &'a str,
        new_prefix: &'a str,
    ) -> Self {
        StoredKeys {
            objects: part.map(|part| (part.stored.objects(storage), &part.stored)),
            prefix,
            new_prefix,
            buffer: BytesMut::new(),
        }
    }

    async fn next(&mut self) -> Result<Option<Entry>, Error> {
        let Some((objects, stored)) = &mut self.objects else {
            return Ok(None);
        };
        loop {
            while let Some((key, value)) = decode(&mut self.buffer) {
                if let Some(rest) = key.strip_prefix(self.prefix.as_bytes()) {
                    let key = [self.new_prefix.as_bytes(), rest].concat();
                    return Ok(Some((key.into(), value)));
                }
            }
            match objects.read(&stored.archive).await.map_err(local)? {
                Some(object) => self.buffer.extend_from_slice(&object),
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(local("the keys of the restore point are corrupt")),
            }
        }
    }
}

/// Writes that have not been sent yet.
#[derive(Default)]
struct Batch {
    steps: Vec<TxnOp>,
    bytes: usize,
}

impl Batch {
    async fn put(&mut self, remote: &Remote, (key, value): &Entry) -> Result<(), Error> {
        if value.len() > BATCH_BYTES_MAX {
            let call = Call::<PutKey>::new().with(&KEY, key.clone()).body(value);
            return Ok(remote.send(call).await.map(drop)?);
        }

        let put = PutStep {
            key_base64: Some(STANDARD.encode(key)),
            value_base64: Some(STANDARD.encode(value)),
            ..PutStep::default()
        };
        self.add(remote, TxnOp::Put(put), key.len() + value.len())
            .await
    }

    async fn delete(&mut self, remote: &Remote, key: &Bytes) -> Result<(), Error> {
        let delete = RangeStep {
            key_base64: Some(STANDARD.encode(key)),
            ..RangeStep::default()
        };
        self.add(remote, TxnOp::Delete(delete), key.len()).await
    }

    async fn add(&mut self, remote: &Remote, step: TxnOp, bytes: usize) -> Result<(), Error> {
        self.steps.push(step);
        self.bytes += bytes;
        if self.steps.len() >= BATCH_KEYS_MAX || self.bytes >= BATCH_BYTES_MAX {
            self.send(remote).await?;
        }
        Ok(())
    }

    async fn send(&mut self, remote: &Remote) -> Result<(), Error> {
        let request = TxnRequest {
            success: std::mem::take(self).steps,
            ..TxnRequest::default()
        };
        if !request.success.is_empty() {
            remote.send(Call::<Transact>::new().body(&request)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_decoded_wherever_their_objects_are_cut() {
        let entries = [("a", ""), ("bc", "value")];
        let entries = entries.map(|(key, value)| (Bytes::from(key), Bytes::from(value)));

        let mut buffer = BytesMut::new();
        let mut decoded = Vec::new();
        for byte in entries.iter().flat_map(encode) {
            buffer.extend([byte]);
            decoded.extend(decode(&mut buffer));
        }
        assert_eq!(decoded, entries);
        assert!(buffer.is_empty());
    }
}
