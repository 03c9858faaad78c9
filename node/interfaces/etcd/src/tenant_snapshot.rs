//! `Maintenance/Snapshot` of a built-in service: its own keys and leases, in etcd's format.
//!
//! `etcdutl snapshot restore` turns the file into an etcd whose history is compacted at the
//! revision of the snapshot. Each key keeps its version and its revisions.

use crate::Call;
use crate::bolt::Writer;
use crate::encoding::Answer;
use crate::kv::{get, read, signed};
use crate::messages::{KeyValue, RangeRequest, SnapshotResponse};
use crate::status::{REQUEST_TOO_LARGE, Status};
use base::types::Consistency;
use bytes::Bytes;
use prost::Message;
use rt::budget::Purpose;
use sha2::{Digest, Sha256};

/// The pages of one read, and a message that waits for the client.
const MEMORY_BYTES: usize = 8 << 20;
const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// A record of etcd's bucket `lease`.
#[derive(Clone, Copy, PartialEq, Message)]
struct StoredLease {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    ttl_s: i64,
}

/// Sends the file, and then its SHA-256.
struct Sender<'a> {
    answer: &'a mut Answer,
    hash: Sha256,
    remaining_bytes: u64,
}

impl Sender<'_> {
    async fn send(&mut self, bytes: &[u8]) -> Result<(), Status> {
        self.hash.update(bytes);
        for part in bytes.chunks(MESSAGE_BYTES_MAX) {
            self.remaining_bytes = self.remaining_bytes.saturating_sub(part.len() as u64);
            let response = SnapshotResponse {
                remaining_bytes: self.remaining_bytes,
                blob: Bytes::copy_from_slice(part),
            };
            self.answer.send(&response).await?;
        }
        Ok(())
    }
}

pub(crate) async fn snapshot(call: &mut Call, answer: &mut Answer) -> Result<(), Status> {
    let _memory = answer
        .account
        .try_reserve(Purpose::Requests, MEMORY_BYTES)?;
    call.read_cluster().await?;
    let revision = call.node.handle.status().revision.0;
    let leases = leases(call).await?;

    let (head, length) = write(call, revision, &leases, None).await?;
    answer.open()?;
    let mut sender = Sender {
        answer,
        hash: Sha256::new(),
        remaining_bytes: length,
    };
    sender.send(&head).await?;
    write(call, revision, &leases, Some(&mut sender)).await?;

    let checksum = sender.hash.clone().finalize();
    sender.send(&checksum).await
}

async fn leases(call: &Call) -> Result<Vec<StoredLease>, Status> {
    let namespace = call.namespace();
    let reading = || call.node.handle.leases(None);
    let all = call.retry_overloaded(reading).await?;
    let own = all.into_iter().filter_map(|lease| {
        let id = lease.id.0.cast_signed();
        namespace.owns_lease(id).then(|| StoredLease {
            id: namespace.client_lease(id),
            ttl_s: signed(lease.ttl_ms.div_ceil(1_000)),
        })
    });
    Ok(own.collect())
}

/// Writes all pages but the first ones, which it returns with the length of the file.
async fn write(
    call: &mut Call,
    revision: u64,
    leases: &[StoredLease],
    mut sender: Option<&mut Sender<'_>>,
) -> Result<(Vec<u8>, u64), Status> {
    let mut writer = Writer::new();
    let all = Bytes::from_static(&[0]);
    let request = call.namespace().request(RangeRequest {
        key: all.clone(),
        range_end: all,
        revision: signed(revision),
        ..RangeRequest::default()
    });
    let mut query = get(&request, &call.node.limits)?;
    // Without a selection, each read returns one page.
    query.selection = None;

    let mut count = 0;
    // In an empty store, revision 0 would mean whatever is the latest by then.
    let mut has_more = revision > 0;
    while has_more {
        call.check_again()?;
        let (done, _) = read(call, &query, Consistency::Local).await?;
        has_more = done.more;
        for kv in done.kvs {
            query.key = [&kv.key[..], &[0]].concat().into();
            let kv = call.namespace().response(KeyValue::from(kv));
            if !writer.has_room() {
                return Err(REQUEST_TOO_LARGE);
            }
            writer.put(revision_key(revision, count), kv.encode_to_vec());
            count += 1;
        }
        flush(&mut writer, &mut sender).await?;
    }
    writer.end_bucket("key");

    for lease in leases {
        writer.put(lease.id.to_be_bytes().into(), lease.encode_to_vec());
    }
    writer.end_bucket("lease");
    writer.end_bucket("members");
    writer.end_bucket("members_removed");

    writer.put("consistent_index".into(), 1_u64.to_be_bytes().into());
    for name in ["finishedCompactRev", "scheduledCompactRev"] {
        writer.put(name.into(), revision_key(revision, 0));
    }
    writer.end_bucket("meta");

    let finished = writer.finish();
    flush(&mut writer, &mut sender).await?;
    Ok(finished)
}

async fn flush(writer: &mut Writer, sender: &mut Option<&mut Sender<'_>>) -> Result<(), Status> {
    let pages = writer.take_pages();
    match sender {
        Some(sender) => sender.send(&pages).await,
        None => Ok(()),
    }
}

/// How etcd orders its records: by revision, and by their number within it.
fn revision_key(revision: u64, number: u64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &number.to_be_bytes()].concat()
}
