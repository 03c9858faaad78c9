//! Logins, permissions and quotas, on real connections. The broker panics at most calls, so a
//! request that passes without its permission fails a test.

#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use super::bounds::{decode, encode, send};
use super::broker::{OneKey, OneTopic, TOPIC};
use super::sample::{Numbers, Sample};
use crate::apis::*;
use crate::messages::{acls::*, replicas::*};
use crate::messages::{admin::*, cluster::*, consumers::*, groups::*, records::*, transactions::*};
use crate::server::{Context, Limits, Server};
use crate::wire::Wire;
use access::{AuthMode, Quota};
use identity::{ApiKey, Grants};
use rt::{Env, Stream, TaskGroup, real};
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use stream::topics::TopicId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

struct Setup {
    env: Env,
    address: String,
    accounts: Arc<OneKey>,
    key: ApiKey,
    password: String,
    _tasks: TaskGroup,
}

impl Setup {
    async fn new(grants: &[&str], limits: Limits) -> Setup {
        let env = real::env("n1").unwrap();
        let (user, grants) = (
            "ann".parse().unwrap(),
            Grants::parse(grants.iter().copied()).unwrap(),
        );
        let rng = &mut env.rngs.stream("key");
        let (text, key) = ApiKey::create(user, grants, &Grants::all(), None, 0, rng).unwrap();
        let accounts = Arc::new(OneKey::default());
        accounts.access.lock().unwrap().mode = AuthMode::Required;
        *accounts.key.lock().unwrap() = Some(key.clone());
        let listener = env.net.listen("127.0.0.1:0").await.unwrap();
        let (address, tasks) = (listener.local_address(), TaskGroup::default());
        let context = Context::new(
            Arc::new(OneTopic::default()),
            accounts.clone(),
            &env,
            limits,
        );
        tasks.spawn(
            Server::new(
                context,
                &rt::budget::Budget::new(&env.clock, 1 << 30),
                tasks.clone(),
            )
            .run(None, listener),
        );
        Setup {
            env,
            address,
            accounts,
            key,
            password: text.to_string(),
            _tasks: tasks,
        }
    }

    async fn connect(&self) -> Stream {
        self.env.net.connect(&self.address).await.unwrap()
    }

    /// The error has the code of the answer, if there is one.
    async fn try_login(&self, password: &str) -> Result<Stream, Option<i16>> {
        let (mut stream, mechanism) = (self.connect().await, "PLAIN".to_owned());
        let _: SaslHandshakeResponse = call(
            &mut stream,
            SASL_HANDSHAKE,
            &SaslHandshakeRequest { mechanism },
        )
        .await
        .unwrap();
        let auth_bytes = format!("\0{}\0{password}", self.key.id).into();
        let answer = call(
            &mut stream,
            SASL_AUTHENTICATE,
            &SaslAuthenticateRequest { auth_bytes },
        )
        .await;
        match answer.map(|answer: SaslAuthenticateResponse| answer.error_code) {
            Some(0) => Ok(stream),
            code => {
                self.expect_closed(stream).await;
                Err(code)
            }
        }
    }

    async fn login(&self) -> Stream {
        self.try_login(&self.password).await.unwrap()
    }

    async fn expect_closed(&self, mut stream: Stream) {
        let read = self
            .env
            .clock
            .timeout(Duration::from_secs(30), stream.read_u8());
        assert!(
            read.await
                .expect("the server closes the connection")
                .is_err()
        );
    }
}

/// `None` if the connection is closed.
async fn call<A: Wire>(stream: &mut Stream, key: i16, request: &impl Wire) -> Option<A> {
    let version = Api::find(key).unwrap().max;
    let request = encode(key, version, request);
    send(stream, request.len(), &request).await;
    let mut bytes = vec![0; stream.read_u32().await.ok()? as usize];
    stream.read_exact(&mut bytes).await.ok()?;
    Some(decode(key, version, bytes.into()))
}

async fn metadata(stream: &mut Stream) -> Option<MetadataResponse> {
    let topics = Some(vec![MetadataRequestTopic::named(TOPIC)]);
    call(
        stream,
        METADATA,
        &MetadataRequest {
            topics,
            ..MetadataRequest::default()
        },
    )
    .await
}

fn known_id() -> TopicId {
    TopicId::new(TOPIC, 1)
}

/// Sends a sample of each request. All codes in its answer must be refusals with this number.
macro_rules! assert_refused {
    ($stream:expr, $($key:ident $request:ident $response:ident $code:literal $(, $edit:expr)?;)*) => {[$({
        let request = &mut $request::sample(&mut Numbers(100));
        $(($edit as fn(&mut $request))(request);)?
        let answer: $response = call($stream, $key, request).await.expect(stringify!($key));
        let text = format!("{answer:?}");
        let codes = text.split("error_code: ").skip(1);
        let codes = codes.filter_map(|rest| rest.split([',', ' ']).next());
        let codes: BTreeSet<&str> = codes.filter(|code| *code != "0").collect();
        assert_eq!(codes, [stringify!($code)].into(), "{text}");
        $key
    }),*]};
}

#[tokio::test]
async fn every_request_needs_its_permission() {
    let others = [
        "admin:topic/other",
        "admin:group/other",
        "admin:transaction/other",
    ];
    let outsider = Setup::new(&others, Limits::default()).await;
    let stream = &mut outsider.login().await;
    let reads = assert_refused! { stream,
        FETCH FetchRequest FetchResponse 29, fetch_known;
        LIST_OFFSETS ListOffsetsRequest ListOffsetsResponse 29;
        METADATA MetadataRequest MetadataResponse 29, name_unknown;
        DESCRIBE_ACLS DescribeAclsRequest DescribeAclsResponse 54;
        CREATE_ACLS CreateAclsRequest CreateAclsResponse 54;
        DELETE_ACLS DeleteAclsRequest DeleteAclsResponse 54;
        OFFSET_FOR_LEADER_EPOCH OffsetForLeaderEpochRequest OffsetForLeaderEpochResponse 29;
        DESCRIBE_CONFIGS DescribeConfigsRequest DescribeConfigsResponse 29,
            |request| request.resources.iter_mut().for_each(|resource| resource.resource_type = 2);
        FIND_COORDINATOR FindCoordinatorRequest FindCoordinatorResponse 30;
        DESCRIBE_GROUPS DescribeGroupsRequest DescribeGroupsResponse 30;
        OFFSET_FETCH OffsetFetchRequest OffsetFetchResponse 30;
        OFFSET_FETCH OffsetFetchRequest OffsetFetchResponse 29, |request| {
            for group in &mut request.groups {
                group.group_id = "other".into();
                group.topics.iter_mut().flatten().for_each(|topic| topic.topic_id = known_id());
            }
        };
        OFFSET_COMMIT OffsetCommitRequest OffsetCommitResponse 29, |request| {
            request.group_id = "other".into();
            request.topics.iter_mut().for_each(|topic| topic.topic_id = known_id());
        };
        CONSUMER_GROUP_DESCRIBE ConsumerGroupDescribeRequest ConsumerGroupDescribeResponse 30;
        CONSUMER_GROUP_HEARTBEAT ConsumerGroupHeartbeatRequest ConsumerGroupHeartbeatResponse 29,
            |request| request.group_id = "other".into();
        DESCRIBE_PRODUCERS DescribeProducersRequest DescribeProducersResponse 29;
        DESCRIBE_TRANSACTIONS DescribeTransactionsRequest DescribeTransactionsResponse 53;
        ADD_PARTITIONS_TO_TXN AddPartitionsToTxnRequest AddPartitionsToTxnResponse 29,
            |request| request.v3_and_below_transactional_id = "other".into();
        ADD_OFFSETS_TO_TXN AddOffsetsToTxnRequest AddOffsetsToTxnResponse 30,
            |request| request.transactional_id = "other".into();
    };
    assert_eq!(metadata(stream).await.unwrap().topics[0].error_code, 29);
    let listed: ListGroupsResponse = call(stream, LIST_GROUPS, &ListGroupsRequest::default())
        .await
        .unwrap();
    assert_eq!(
        Vec::from_iter(listed.groups.iter().map(|group| &group.group_id)),
        ["other"]
    );
    let listed: ListTransactionsResponse = call(
        stream,
        LIST_TRANSACTIONS,
        &ListTransactionsRequest::default(),
    )
    .await
    .unwrap();
    let ids = listed
        .transaction_states
        .iter()
        .map(|state| &state.transactional_id);
    assert_eq!(Vec::from_iter(ids), ["other"]);

    let reader = Setup::new(&["read", "operate:transaction/own"], Limits::default()).await;
    let changes = assert_refused! { &mut reader.login().await,
        PRODUCE ProduceRequest ProduceResponse 53, |request| request.acks = 1;
        PRODUCE ProduceRequest ProduceResponse 29, produce_known;
        METADATA MetadataRequest MetadataResponse 3, name_unknown;
        CREATE_TOPICS CreateTopicsRequest CreateTopicsResponse 29;
        DELETE_TOPICS DeleteTopicsRequest DeleteTopicsResponse 29, delete_by_name;
        ALTER_REASSIGNMENTS
            AlterPartitionReassignmentsRequest AlterPartitionReassignmentsResponse 29;
        CREATE_PARTITIONS CreatePartitionsRequest CreatePartitionsResponse 29;
        DELETE_RECORDS DeleteRecordsRequest DeleteRecordsResponse 29;
        ALTER_CONFIGS AlterConfigsRequest AlterConfigsResponse 29,
            |request| request.resources.iter_mut().for_each(|resource| resource.resource_type = 2);
        INCREMENTAL_ALTER_CONFIGS IncrementalAlterConfigsRequest AlterConfigsResponse 29,
            |request| request.resources.iter_mut().for_each(|resource| resource.resource_type = 2);
        JOIN_GROUP JoinGroupRequest JoinGroupResponse 30;
        SYNC_GROUP SyncGroupRequest SyncGroupResponse 30;
        HEARTBEAT HeartbeatRequest HeartbeatResponse 30;
        CONSUMER_GROUP_HEARTBEAT ConsumerGroupHeartbeatRequest ConsumerGroupHeartbeatResponse 30;
        LEAVE_GROUP LeaveGroupRequest LeaveGroupResponse 30;
        OFFSET_COMMIT OffsetCommitRequest OffsetCommitResponse 30, |request| {
            let partitions = vec![CommitPartition::default()];
            let (name, topic_id) = (TOPIC.into(), known_id());
            request.topics = vec![CommitTopic { name, topic_id, partitions }];
        };
        OFFSET_DELETE OffsetDeleteRequest OffsetDeleteResponse 30;
        DELETE_GROUPS DeleteGroupsRequest DeleteGroupsResponse 30;
        FIND_COORDINATOR FindCoordinatorRequest FindCoordinatorResponse 53, |request| request.key_type = 1;
        INIT_PRODUCER_ID InitProducerIdRequest InitProducerIdResponse 53;
        INIT_PRODUCER_ID InitProducerIdRequest InitProducerIdResponse 31,
            |request| request.transactional_id = None;
        ADD_PARTITIONS_TO_TXN AddPartitionsToTxnRequest AddPartitionsToTxnResponse 53;
        ADD_OFFSETS_TO_TXN AddOffsetsToTxnRequest AddOffsetsToTxnResponse 53;
        END_TXN EndTxnRequest EndTxnResponse 53;
        TXN_OFFSET_COMMIT TxnOffsetCommitRequest TxnOffsetCommitResponse 30, |request| {
            let partitions = vec![TxnCommitPartition::default()];
            request.topics = vec![TxnCommitTopic { name: TOPIC.into(), partitions }];
            request.transactional_id = "own".into();
        };
        SASL_HANDSHAKE SaslHandshakeRequest SaslHandshakeResponse 34;
        SASL_AUTHENTICATE SaslAuthenticateRequest SaslAuthenticateResponse 34;
    };
    let tested = [
        &reads[..],
        &changes,
        &[
            LIST_GROUPS,
            LIST_TRANSACTIONS,
            DESCRIBE_LOG_DIRS,
            LIST_REASSIGNMENTS,
        ],
    ]
    .concat();
    let free = APIS.iter().filter(|api| !tested.contains(&api.key));
    assert_eq!(
        Vec::from_iter(free.map(|api| api.name)),
        ["ApiVersions", "DescribeCluster"]
    );
}

fn fetch_known(request: &mut FetchRequest) {
    request.session_id = 0;
    request
        .topics
        .iter_mut()
        .for_each(|topic| topic.topic_id = TopicId::new(TOPIC, 1));
}

fn produce_known(request: &mut ProduceRequest) {
    (request.acks, request.transactional_id) = (1, None);
    request
        .topic_data
        .iter_mut()
        .for_each(|topic| topic.topic_id = TopicId::new(TOPIC, 1));
}

fn name_unknown(request: &mut MetadataRequest) {
    request.topics = Some(vec![MetadataRequestTopic::named("new")]);
}

fn delete_by_name(request: &mut DeleteTopicsRequest) {
    request
        .topics
        .iter_mut()
        .for_each(|topic| topic.topic_id = TopicId::NONE);
}

#[tokio::test]
async fn a_writer_neither_reads_nor_creates_nor_deletes() {
    let writer = Setup::new(&["write:topic/"], Limits::default()).await;
    let stream = &mut writer.login().await;
    assert_eq!(metadata(stream).await.unwrap().topics[0].error_code, 0);
    _ = assert_refused! { stream,
        // It has passed the check of permissions, but the sample is no batch.
        PRODUCE ProduceRequest ProduceResponse 2, produce_known;
        FETCH FetchRequest FetchResponse 29, fetch_known;
        METADATA MetadataRequest MetadataResponse 3, name_unknown;
        DELETE_TOPICS DeleteTopicsRequest DeleteTopicsResponse 29, delete_by_name;
        DELETE_RECORDS DeleteRecordsRequest DeleteRecordsResponse 29;
    };
}

#[tokio::test]
async fn sizes_moves_and_ids_show_only_the_topics_of_the_caller() {
    for (grant, count) in [("read:topic/a", 1), ("admin:topic/other", 0)] {
        let setup = Setup::new(&[grant], Limits::default()).await;
        let stream = &mut setup.login().await;
        let all = DescribeLogDirsRequest::default();
        let sizes: DescribeLogDirsResponse = call(stream, DESCRIBE_LOG_DIRS, &all).await.unwrap();
        assert_eq!(sizes.results[0].topics.len(), count);
        let all = ListPartitionReassignmentsRequest::default();
        let moves: ListPartitionReassignmentsResponse =
            call(stream, LIST_REASSIGNMENTS, &all).await.unwrap();
        assert_eq!(moves.topics.len(), count);
        let topics = Some(vec![MetadataRequestTopic {
            topic_id: TopicId::new(TOPIC, 1),
            name: None,
        }]);
        let by_id = MetadataRequest {
            topics,
            ..MetadataRequest::default()
        };
        let found: MetadataResponse = call(stream, METADATA, &by_id).await.unwrap();
        assert_eq!(found.topics[0].name.iter().count(), count);
    }
}

#[tokio::test]
async fn open_connections_end_with_their_key_or_their_mode() {
    let setup = Setup::new(&["read"], Limits::default()).await;
    assert_eq!(setup.try_login("wrong").await.err(), Some(Some(58)));
    let (key, rng) = (&setup.key, &mut setup.env.rngs.stream("rotation"));
    let (_, rotated) = key.rotate(&Grants::all(), Duration::ZERO, 0, rng).unwrap();
    let expired = ApiKey {
        expires_ms: Some(0),
        ..key.clone()
    };
    for ended in [key.revoke(0), rotated, expired] {
        *setup.accounts.key.lock().unwrap() = Some(key.clone());
        let stream = &mut setup.login().await;
        assert_eq!(metadata(stream).await.unwrap().topics[0].error_code, 0);
        *setup.accounts.key.lock().unwrap() = Some(ended);
        assert_eq!(metadata(stream).await, None);
    }
    setup.accounts.access.lock().unwrap().mode = AuthMode::Warn;
    let stream = &mut setup.connect().await;
    assert_eq!(metadata(stream).await.unwrap().topics[0].error_code, 0);
    setup.accounts.access.lock().unwrap().mode = AuthMode::Required;
    assert_eq!(metadata(stream).await, None);
    assert_eq!(metadata(&mut setup.connect().await).await, None);
}

#[tokio::test]
async fn a_manager_that_is_cut_off_changes_nothing_and_calls_no_key_wrong() {
    let setup = Setup::new(&["admin"], Limits::default()).await;
    setup.accounts.is_cut_off.store(true, Ordering::Relaxed);
    assert_eq!(setup.try_login("perhaps new").await.err(), Some(None));
    let stream = &mut setup.login().await;
    assert!(metadata(stream).await.is_some());
    let answer = call(stream, OFFSET_COMMIT, &OffsetCommitRequest::default()).await;
    assert_eq!(answer, None::<OffsetCommitResponse>);
}

#[tokio::test]
async fn clients_without_a_login_get_little_memory_time_and_room() {
    let limits = Limits {
        connections_max: 5,
        login_max: Duration::from_secs(600),
        ..Limits::default()
    };
    let setup = Setup::new(&["read"], limits).await;
    let (early, mut long) = (&mut setup.login().await, setup.connect().await);
    send(&mut long, 17 << 10, &API_VERSIONS.to_be_bytes()).await;
    setup.expect_closed(long).await;
    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(setup.connect().await);
    }
    setup.expect_closed(silent.remove(0)).await;
    assert!(metadata(&mut setup.login().await).await.is_some() && metadata(early).await.is_some());
    let setup = Setup::new(
        &[],
        Limits {
            login_max: Duration::from_millis(10),
            ..limits
        },
    )
    .await;
    setup.expect_closed(setup.connect().await).await;
}

#[tokio::test]
async fn a_new_connection_does_not_escape_a_quota() {
    let setup = Setup::new(&["read"], Limits::default()).await;
    let quota = Quota {
        produce_bytes_per_s: NonZeroU64::new(1),
        ..Quota::default()
    };
    setup.accounts.access.lock().unwrap().quotas = vec![quota];
    let request = ProduceRequest {
        acks: 1,
        transactional_id: Some("x".repeat(900)),
        ..ProduceRequest::default()
    };
    let first: ProduceResponse = call(&mut setup.login().await, PRODUCE, &request)
        .await
        .unwrap();
    assert_eq!(first.throttle_time_ms, 30_000);
    let stream = &mut setup.login().await;
    assert_eq!(metadata(stream).await.unwrap().throttle_time_ms, 0);
    let mut second = Box::pin(call::<ProduceResponse>(stream, PRODUCE, &request));
    assert!(
        setup
            .env
            .clock
            .timeout(Duration::from_millis(200), &mut second)
            .await
            .is_err()
    );
    setup.accounts.access.lock().unwrap().quotas.clear();
    assert_eq!(second.await.unwrap().throttle_time_ms, 0);
}

#[tokio::test]
async fn plain_is_not_offered_where_the_network_could_read_the_key() {
    let env = real::env("n1").unwrap();
    let (broker, accounts) = (Arc::new(OneTopic::default()), Arc::new(OneKey::default()));
    let context = Context::new(broker, accounts, &env, Limits::default());
    let (near, far) = tokio::io::duplex(1_000);
    let (mut near, mechanism): (Stream, _) = (Box::new(near), "PLAIN".to_owned());
    let request = encode(SASL_HANDSHAKE, 1, &SaslHandshakeRequest { mechanism });
    send(&mut near, request.len(), &request).await;
    near.shutdown().await.unwrap();
    let port = rt::serve::Port::new("test", 2, &rt::budget::Budget::new(&env.clock, 0));
    let (connection, _) = port.admit("10.0.0.1:1".to_owned());
    let opened = crate::login::open(&context, Box::new(far), &connection).await;
    assert!(opened.is_err());
    let mut bytes = Vec::new();
    near.read_to_end(&mut bytes).await.unwrap();
    let answer: SaslHandshakeResponse = decode(SASL_HANDSHAKE, 1, bytes.split_off(4).into());
    assert_eq!(
        (answer.error_code, answer.mechanisms),
        (
            33,
            vec!["SCRAM-SHA-256".to_owned(), "SCRAM-SHA-512".to_owned()]
        )
    );
}
