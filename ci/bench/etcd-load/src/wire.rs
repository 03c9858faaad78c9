//! The bytes of a call: the etcd v3 messages that are needed, and the gRPC frame around each.
//!
//! Field numbers are those of etcd's public API. Only fields that are used here are declared; the
//! decoder skips unknown fields, as protobuf requires.
//!
//! Left out: compression (never requested) and streams of several messages.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;

/// Size of the prefix of a gRPC message: one byte for the compression flag, four for the length,
/// big-endian.
const PREFIX_LEN: usize = 5;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PutResponse {
    #[prost(message, optional, tag = "1")]
    pub(crate) header: Option<Header>,
}

/// Reads a key or a range. The read is linearizable, because `serializable` (field 7) is not set.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) range_end: Bytes,
    #[prost(uint64, tag = "3")]
    pub(crate) limit: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) revision: u64,
    #[prost(bool, tag = "9")]
    pub(crate) count_only: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    pub(crate) kvs: Vec<KeyValue>,
    #[prost(uint64, tag = "4")]
    pub(crate) count: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct TxnRequest {
    #[prost(message, repeated, tag = "2")]
    pub(crate) success: Vec<RequestOp>,
}

/// Exactly one field is set.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RequestOp {
    #[prost(message, optional, tag = "1")]
    pub(crate) range: Option<RangeRequest>,
    #[prost(message, optional, tag = "2")]
    pub(crate) put: Option<PutRequest>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct TxnResponse {
    #[prost(message, repeated, tag = "3")]
    pub(crate) responses: Vec<ResponseOp>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ResponseOp {
    #[prost(message, optional, tag = "1")]
    pub(crate) range: Option<RangeResponse>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WatchRequest {
    #[prost(message, required, tag = "1")]
    pub(crate) create: WatchCreateRequest,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WatchCreateRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) range_end: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WatchResponse {
    #[prost(bool, tag = "3")]
    pub(crate) created: bool,
    #[prost(bool, tag = "4")]
    pub(crate) canceled: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct KeyValue {
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct StatusRequest {}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    pub(crate) header: Option<Header>,
    /// Id of the leader, 0 for none.
    #[prost(uint64, tag = "4")]
    pub(crate) leader: u64,
}

impl StatusResponse {
    /// Whether the responding member is the leader.
    pub(crate) fn is_leader(&self) -> bool {
        let member = self.header.as_ref().map_or(0, |header| header.member_id);
        member != 0 && member == self.leader
    }
}

/// Header of every response.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Header {
    #[prost(uint64, tag = "2")]
    pub(crate) member_id: u64,
    /// Revision of the store at the time of the response.
    #[prost(int64, tag = "3")]
    pub(crate) revision: i64,
}

/// Encodes `message` as the body of a gRPC request.
pub(crate) fn frame(message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    let mut buffer = BytesMut::with_capacity(PREFIX_LEN + len);
    buffer.put_u8(0);
    buffer.put_u32(u32::try_from(len).expect("a message is far below 4 GiB"));
    message
        .encode(&mut buffer)
        .expect("encoding into a growing buffer cannot fail");
    buffer.freeze()
}

/// Decodes the body of a gRPC response; none unless it is exactly one uncompressed message.
pub(crate) fn unframe<M: Message + Default>(body: &Bytes) -> Option<M> {
    let (flag, len) = (*body.first()?, body.get(1..PREFIX_LEN)?);
    let len = u32::from_be_bytes(len.try_into().ok()?);
    let message = body.slice(PREFIX_LEN..);
    if flag != 0 || usize::try_from(len).ok()? != message.len() {
        return None;
    }
    M::decode(message).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn put_has_the_bytes_etcd_expects() {
        let put = PutRequest {
            key: Bytes::from_static(b"k"),
            value: Bytes::from_static(b"vv"),
        };
        let expected = b"\x00\x00\x00\x00\x07\x0a\x01k\x12\x02vv";
        assert_eq!(frame(&put).as_ref(), expected);
    }

    #[test]
    fn unknown_fields_are_ignored() {
        // header {cluster_id: 1, member_id: 2, revision: 3}, then the undeclared field 9.
        let body =
            Bytes::from_static(b"\x00\x00\x00\x00\x0a\x0a\x06\x08\x01\x10\x02\x18\x03\x48\x05");
        let answer: PutResponse = unframe(&body).unwrap();
        let header = answer.header.unwrap();
        assert_eq!((header.member_id, header.revision), (2, 3));
    }

    #[test]
    fn truncated_or_compressed_body_is_refused() {
        let good = frame(&RangeRequest {
            key: Bytes::from_static(b"key"),
            ..RangeRequest::default()
        });
        assert!(unframe::<RangeRequest>(&good).is_some());
        for cut in 0..good.len() {
            assert_eq!(
                unframe::<RangeRequest>(&good.slice(..cut)),
                None,
                "cut at {cut}"
            );
        }
        let mut compressed = good.to_vec();
        compressed[0] = 1;
        assert_eq!(unframe::<RangeRequest>(&Bytes::from(compressed)), None);
    }

    #[test]
    fn member_is_leader_only_if_it_names_itself() {
        let status = |member_id, leader| StatusResponse {
            header: Some(Header {
                member_id,
                revision: 1,
            }),
            leader,
        };
        assert!(status(7, 7).is_leader());
        assert!(!status(7, 8).is_leader());
        assert!(!status(0, 0).is_leader());
        assert!(!StatusResponse::default().is_leader());
    }
}
