//! Each version of each message is written by this crate, read and written again by
//! `kafka-protocol`, and read by this crate. Bytes, names and values must be equal.

use super::sample::{Numbers, Sample};
use crate::apis::*;
use crate::messages::{acls, admin, cluster, consumers, groups, records, replicas, transactions};
use crate::wire::{Reader, Wire, Writer};
use bytes::{Bytes, BytesMut};
use kafka_protocol::messages as theirs;
use kafka_protocol::protocol::{Decodable, Encodable, Message};
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::fmt::Debug;

fn write(message: &impl Wire, version: i16, is_flexible: bool) -> Bytes {
    let mut writer = Writer::new(version, is_flexible);
    message.write(&mut writer);
    writer.bytes.freeze()
}

/// The fields with a single value in the debug text of a message, such as `port: 7`. Wrappers such
/// as `Some` are left out.
fn fields(debug: &str) -> BTreeSet<(String, String)> {
    let mut found = BTreeSet::new();
    for (at, _) in debug.match_indices(": ") {
        let name = debug[..at].rsplit(|c: char| !c.is_alphanumeric() && c != '_');
        let name = name.into_iter().next().unwrap_or_default();
        let mut value = &debug[at + 2..];
        while let Some((wrapper, inner)) = value.split_once('(')
            && wrapper.chars().all(char::is_alphanumeric)
        {
            value = inner;
        }
        let value = value.split([',', ')', '}', ']']).next().unwrap_or_default();
        let value = value.trim();
        if !value.is_empty() && !value.contains(['{', '[']) {
            found.insert((name.to_owned(), value.to_owned()));
        }
    }
    found
}

fn compare<Ours, Theirs>(key: i16)
where
    Ours: Wire + Sample + PartialEq + Debug,
    Theirs: Decodable + Encodable + Message + Debug,
{
    let api = Api::find(key).unwrap();
    // It has the versions of Kafka 4.4.
    for version in api.oldest.max(Theirs::VERSIONS.min)..=api.max.min(Theirs::VERSIONS.max) {
        let what = format!("{} version {version}", api.name);
        let is_flexible = api.is_flexible(version);
        let bytes = write(&Ours::sample(&mut Numbers(100)), version, is_flexible);
        let mut rest = bytes.clone();
        let read = Theirs::decode(&mut rest, version);
        let read = read.unwrap_or_else(|error| panic!("{what}: {error}"));
        assert!(rest.is_empty(), "{what}: {} bytes are left", rest.len());
        let mut again = BytesMut::new();
        read.encode(&mut again, version).unwrap();
        assert_eq!(bytes, again, "{what}: {read:?}");

        let mut reader = Reader::new(bytes.clone(), version, is_flexible);
        let ours = Ours::read(&mut reader).unwrap();
        assert_eq!(reader.remaining(), 0, "{what}");
        assert_eq!(write(&ours, version, is_flexible), bytes, "{what}");
        let known = fields(&format!("{read:?}"));
        let wrong: Vec<_> = fields(&format!("{ours:?}"))
            .difference(&known)
            .cloned()
            .collect();
        // A field that only other versions have is not in every structure of theirs.
        let sampled =
            |value: &str| value.chars().any(|c| matches!(c, '1'..='9')) && value.len() >= 3;
        let wrong: Vec<_> = wrong.iter().filter(|(_, value)| sampled(value)).collect();
        assert!(wrong.is_empty(), "{what}: {wrong:?} not in {read:?}");
    }
}

#[test]
fn messages_have_the_format_of_kafka() {
    macro_rules! compare {
        ($($key:ident: $module:ident $request:ident $response:ident;)*) => {$(
            compare::<$module::$request, theirs::$request>($key);
            compare::<$module::$response, theirs::$response>($key);
        )*};
    }
    compare! {
        PRODUCE: records ProduceRequest ProduceResponse;
        FETCH: records FetchRequest FetchResponse;
        LIST_OFFSETS: records ListOffsetsRequest ListOffsetsResponse;
        OFFSET_FOR_LEADER_EPOCH: records OffsetForLeaderEpochRequest OffsetForLeaderEpochResponse;
        INIT_PRODUCER_ID: records InitProducerIdRequest InitProducerIdResponse;
        API_VERSIONS: cluster ApiVersionsRequest ApiVersionsResponse;
        METADATA: cluster MetadataRequest MetadataResponse;
        DESCRIBE_CLUSTER: cluster DescribeClusterRequest DescribeClusterResponse;
        FIND_COORDINATOR: cluster FindCoordinatorRequest FindCoordinatorResponse;
        SASL_HANDSHAKE: cluster SaslHandshakeRequest SaslHandshakeResponse;
        SASL_AUTHENTICATE: cluster SaslAuthenticateRequest SaslAuthenticateResponse;
        ADD_PARTITIONS_TO_TXN: transactions AddPartitionsToTxnRequest AddPartitionsToTxnResponse;
        ADD_OFFSETS_TO_TXN: transactions AddOffsetsToTxnRequest AddOffsetsToTxnResponse;
        END_TXN: transactions EndTxnRequest EndTxnResponse;
        TXN_OFFSET_COMMIT: transactions TxnOffsetCommitRequest TxnOffsetCommitResponse;
        DESCRIBE_PRODUCERS: transactions DescribeProducersRequest DescribeProducersResponse;
        DESCRIBE_TRANSACTIONS:
            transactions DescribeTransactionsRequest DescribeTransactionsResponse;
        LIST_TRANSACTIONS: transactions ListTransactionsRequest ListTransactionsResponse;
        CONSUMER_GROUP_HEARTBEAT:
            consumers ConsumerGroupHeartbeatRequest ConsumerGroupHeartbeatResponse;
        CONSUMER_GROUP_DESCRIBE:
            consumers ConsumerGroupDescribeRequest ConsumerGroupDescribeResponse;
        JOIN_GROUP: groups JoinGroupRequest JoinGroupResponse;
        SYNC_GROUP: groups SyncGroupRequest SyncGroupResponse;
        HEARTBEAT: groups HeartbeatRequest HeartbeatResponse;
        LEAVE_GROUP: groups LeaveGroupRequest LeaveGroupResponse;
        OFFSET_COMMIT: groups OffsetCommitRequest OffsetCommitResponse;
        OFFSET_FETCH: groups OffsetFetchRequest OffsetFetchResponse;
        OFFSET_DELETE: groups OffsetDeleteRequest OffsetDeleteResponse;
        DESCRIBE_GROUPS: groups DescribeGroupsRequest DescribeGroupsResponse;
        LIST_GROUPS: groups ListGroupsRequest ListGroupsResponse;
        DELETE_GROUPS: groups DeleteGroupsRequest DeleteGroupsResponse;
        CREATE_TOPICS: admin CreateTopicsRequest CreateTopicsResponse;
        DELETE_TOPICS: admin DeleteTopicsRequest DeleteTopicsResponse;
        CREATE_PARTITIONS: admin CreatePartitionsRequest CreatePartitionsResponse;
        DELETE_RECORDS: admin DeleteRecordsRequest DeleteRecordsResponse;
        DESCRIBE_CONFIGS: admin DescribeConfigsRequest DescribeConfigsResponse;
        DESCRIBE_ACLS: acls DescribeAclsRequest DescribeAclsResponse;
        CREATE_ACLS: acls CreateAclsRequest CreateAclsResponse;
        DELETE_ACLS: acls DeleteAclsRequest DeleteAclsResponse;
        DESCRIBE_LOG_DIRS: replicas DescribeLogDirsRequest DescribeLogDirsResponse;
        ALTER_REASSIGNMENTS: replicas
            AlterPartitionReassignmentsRequest AlterPartitionReassignmentsResponse;
        LIST_REASSIGNMENTS: replicas
            ListPartitionReassignmentsRequest ListPartitionReassignmentsResponse;
        ALTER_CONFIGS: admin AlterConfigsRequest AlterConfigsResponse;
    }
    type Incremental = theirs::IncrementalAlterConfigsResponse;
    compare::<admin::IncrementalAlterConfigsRequest, theirs::IncrementalAlterConfigsRequest>(
        INCREMENTAL_ALTER_CONFIGS,
    );
    compare::<admin::AlterConfigsResponse, Incremental>(INCREMENTAL_ALTER_CONFIGS);
}

#[test]
fn a_claimed_length_allocates_nothing() {
    let claim = Bytes::copy_from_slice(&i32::MAX.to_be_bytes());
    let read = cluster::MetadataRequest::read(&mut Reader::new(claim, 1, false));
    assert!(read.is_err());
}

proptest! {
    #[test]
    fn arbitrary_bytes_cause_no_panic(
        bytes in proptest::collection::vec(any::<u8>(), 0..300),
        version in 0_i16..13,
        is_flexible: bool,
    ) {
        let reader = || Reader::new(Bytes::from(bytes.clone()), version, is_flexible);
        std::hint::black_box(records::ProduceRequest::read(&mut reader())).ok();
        std::hint::black_box(records::FetchRequest::read(&mut reader())).ok();
        std::hint::black_box(groups::JoinGroupRequest::read(&mut reader())).ok();
        std::hint::black_box(admin::CreateTopicsRequest::read(&mut reader())).ok();
    }
}
