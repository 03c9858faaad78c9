//! Requests that must be refused or delayed: invalid ones, those without a permission, and those
//! above a quota. A refused record that is written nevertheless is found by its readers.

use super::Auditor;
use crate::streams::batches::seal;
use crate::streams::client::{Client, error};
use crate::streams::history::{REPLICATED, TopicPartition};
use crate::streams::requests::*;
use api_types::Call;
use api_types::access::ApiKeyRequest;
use api_types::operations::{CreateApiKey, RevokeApiKey, SetQuota, ShowQuotas};
use api_types::params::API_KEY;
use api_types::quotas::QuotaRequest;
use base::config::TokenText;
use bytes::Bytes;
use kafka::apis::{FETCH, LIST_OFFSETS, OFFSET_FETCH};
use kafka::wire::Wire;
use rand::RngExt;
use std::num::NonZeroU64;
use std::sync::Arc;
use stream::ErrorCode::*;
use stream::topics::TopicId;
use stream_log::records::{ProducerStamp, Record, encode};

/// A topic, group and transactional id that never exist. So a permitted request changes nothing.
const GUARDED: &str = "guarded";

/// Sends each request of a table with a probability, and passes what is expected to `$send`.
macro_rules! some_of {
    ($auditor:ident.$send:ident($address:ident), $share:literal;
        $($request:expr => $then:expr,)*) => {$(
        if $auditor.rng.random_bool($share) {
            Box::pin($auditor.$send($address, &$request, $then)).await?;
        }
    )*};
}

impl Auditor {
    pub(super) async fn send_invalid(&mut self) -> Option<()> {
        let (address, mut places) = self.draw_led(1).await?;
        let (address, (place, epoch)) = (&address, places.pop()?);
        let (target, topic) = ((&place, self.client.topic_id(&place)), &place.topic);
        let absent = TopicPartition::new(topic, self.pick(&[-1, 1_000]));
        let record = message!(Record, key: Some("invalid".into()));
        let batch = encode(&[record], ProducerStamp::NONE);
        let with_bits = |bits| produce(target, seal(batch.clone(), bits));
        let flipped = |at: usize| {
            let mut batch = batch.clone();
            batch[at] ^= 3;
            batch
        };
        let init = |id: &str, transaction_timeout_ms| {
            let transactional_id = Some(id.into());
            message!(
                InitProducerIdRequest,
                transactional_id,
                transaction_timeout_ms
            )
        };
        let mut stale = list_offsets(&place, -1);
        stale.topics[0].partitions[0].current_leader_epoch = 0;
        self.client.require(LIST_OFFSETS, 4..=i16::MAX);
        self.client.require(FETCH, 9..=i16::MAX);
        some_of! { self.expect(address), 0.2;
            ProduceRequest { acks: 2, ..with_bits(0) } => InvalidRequiredAcks,
            with_bits(1) => InvalidRecord, // It is not compressed.
            with_bits(7) => UnsupportedCompressionType,
            with_bits(16) => InvalidRecord, // It is in no transaction.
            with_bits(32) => InvalidRecord, // Only brokers write markers.
            produce(target, flipped(16).into()) => UnsupportedForMessageFormat,
            produce(target, flipped(70).into()) => CorruptMessage,
            produce(target, seal(flipped(60), 0)) => InvalidRecord, // The number of records.
            produce(target, Bytes::new()) => CorruptMessage,
            produce((&absent, target.1), batch.clone().into()) => UnknownTopicOrPartition,
            fetch(target, 1 << 40, epoch) => OffsetOutOfRange,
            fetch(target, -1, epoch) => OffsetOutOfRange,
            fetch(target, 0, 0) => FencedLeaderEpoch,
            fetch(target, 0, 1 << 30) => UnknownLeaderEpoch,
            FetchRequest { session_id: 1, ..fetch(target, 0, epoch) } => FetchSessionIdNotFound,
            list_offsets(&place, -9) => InvalidRequest,
            stale => FencedLeaderEpoch,
            end_of_epoch(&place, 0, 0) => FencedLeaderEpoch,
            create_topic("no name", (1, 1), vec![]) => InvalidTopic,
            create_topic(GUARDED, (0, 1), vec![]) => InvalidPartitions,
            create_topic(GUARDED, (1, 99), vec![]) => InvalidReplicationFactor,
            create_topic(GUARDED, (1, 1), vec![config(("unknown", "1"))]) => InvalidConfig,
            delete_topic(GUARDED) => UnknownTopicOrPartition,
            grow(topic, 1, false) => InvalidPartitions,
            reassign(topic, Some(vec![99])) => InvalidReplicaAssignment,
            change_config(topic, 0, ("retention.ms", "soon")) => InvalidConfig,
            change_config(topic, 2, ("retention.ms", "1")) => InvalidConfig,
            describe_configs(4, "99") => InvalidRequest,
            init("", 1_000) => InvalidRequest,
            init(GUARDED, 0) => InvalidTransactionTimeout,
            init(GUARDED, i32::MAX) => InvalidTransactionTimeout,
            message!(SaslHandshakeRequest) => IllegalSaslState,
            message!(SaslAuthenticateRequest) => IllegalSaslState,
            message!(DescribeAclsRequest) => SecurityDisabled,
            CreateAclsRequest { creations: vec![message!(NewAcl)] } => SecurityDisabled,
            DeleteAclsRequest { filters: vec![message!(DescribeAclsRequest)] } => SecurityDisabled,
            delete_records(&TopicPartition::new(REPLICATED, 0), 1 << 40) => OffsetOutOfRange,
            delete_records(&TopicPartition::new(REPLICATED, 0), -2) => OffsetOutOfRange,
        }
        Some(())
    }

    /// Creates an API key with drawn permissions, uses it, and revokes it.
    pub(super) async fn use_limited_key(&mut self) -> Option<()> {
        let (locator, address) = (Arc::clone(&self.client.locator), &self.client.next_broker());
        let place = locator().options.api_key.and(self.draw_places(1))?.pop()?;
        self.client.leader(&place).await?;
        let existing = (&place, self.client.topic_id(&place));
        let roles = ["", "read", "operate", "write"];
        let roles = [
            self.pick(&roles),
            self.pick(&roles[..3]),
            self.pick(&roles[..3]),
        ];
        let mut grants = vec![format!("read:topic/{REPLICATED}")];
        for (role, kind) in roles.iter().zip(["topic", "group", "transaction"]) {
            grants.extend((!role.is_empty()).then(|| format!("{role}:{kind}/{GUARDED}")));
        }
        let request = ApiKeyRequest {
            user: self.new_name(),
            grants,
            ttl_ms: None,
            member: None,
        };
        let created = self
            .http(address, Call::<CreateApiKey>::new().body(&request))
            .await?;
        let limited = Arc::new(move || {
            let mut bootstrap = locator();
            bootstrap.options.api_key = Some(TokenText(created.key.clone()));
            bootstrap
        });
        let mut other = Client::new(&self.env, request.user, limited, self.client.timeout);
        std::mem::swap(&mut self.client, &mut other);
        let mut used = self.try_permissions(address, roles).await;
        if used.is_some() {
            used = self.try_existing(address, roles, existing).await;
        }
        std::mem::swap(&mut self.client, &mut other);
        used?;
        self.http(
            address,
            Call::<RevokeApiKey>::new().with(&API_KEY, created.id),
        )
        .await?;
        self.catch_up(address).await?;
        self.recorder
            .sometimes("a limited API key was used with Kafka and revoked");
        let response = other.call(address, &metadata(&[REPLICATED])).await;
        self.same("the response for a revoked key", response.ok(), None)
    }

    async fn try_permissions(&mut self, address: &str, roles: [&str; 3]) -> Option<()> {
        let [topic, group, id] = roles.map(|role| role == "operate");
        let [sees_topic, sees_group, sees_id] =
            roles.map(|role| matches!(role, "read" | "operate"));
        let writes = topic || roles[0] == "write";
        let (name, place) = (|| GUARDED.to_owned(), &TopicPartition::new(GUARDED, 0));
        let target = (place, TopicId::NONE);
        let offsets = vec![commit_topic(target, message!(CommitPartition))];
        let added = vec![message!(TxnTopic, name: name(), partitions: vec![0])];
        some_of! { self.expect_permitted(address), 0.5;
            produce(target, Bytes::new()) => writes,
            ProduceRequest { transactional_id: Some(name()), ..produce(target, Bytes::new()) }
                => writes && id,
            fetch(target, 0, -1) => sees_topic,
            list_offsets(place, -1) => sees_topic,
            end_of_epoch(place, 0, -1) => sees_topic,
            describe_producers(place) => sees_topic,
            metadata(&[GUARDED]) => sees_topic || writes,
            describe_configs(2, GUARDED) => sees_topic || writes,
            create_topic(GUARDED, (0, 1), vec![]) => topic,
            delete_topic(GUARDED) => topic,
            delete_records(place, 0) => topic,
            grow(GUARDED, 2, false) => topic,
            reassign(GUARDED, None) => topic,
            alter_configs(GUARDED, vec![]) => topic,
            change_config(GUARDED, 1, ("flush.ms", "")) => topic,
            find_coordinator(0, GUARDED) => sees_group,
            fetch_offsets(GUARDED, &[]) => sees_group,
            message!(DescribeGroupsRequest, groups: vec![name()]) => sees_group,
            message!(ConsumerGroupDescribeRequest, group_ids: vec![name()]) => sees_group,
            message!(OffsetCommitRequest, group_id: name(), topics: offsets) => sees_topic,
            message!(JoinGroupRequest, group_id: name()) => group,
            message!(SyncGroupRequest, group_id: name()) => group,
            message!(HeartbeatRequest, group_id: name()) => group,
            message!(OffsetDeleteRequest, group_id: name()) => group,
            message!(DeleteGroupsRequest, groups_names: vec![name()]) => group,
            leave(GUARDED, "nobody") => group,
            message!(ConsumerGroupHeartbeatRequest, group_id: name(), member_epoch: 1,
                subscribed_topic_names: Some(vec![name()])) => group && sees_topic,
            find_coordinator(1, GUARDED) => id,
            message!(InitProducerIdRequest) => writes,
            message!(InitProducerIdRequest, transactional_id: Some(name())) => id,
            message!(EndTxnRequest, transactional_id: name()) => id,
            message!(DescribeTransactionsRequest, transactional_ids: vec![name()]) => sees_id,
            message!(AddOffsetsToTxnRequest, transactional_id: name(), group_id: name())
                => id && group,
            message!(AddPartitionsToTxnRequest, v3_and_below_transactional_id: name(),
                v3_and_below_topics: added) => id && writes,
        }
        // A permitted topic in front must not open the others of its request.
        let readable = (&TopicPartition::new(REPLICATED, 0), TopicId::NONE);
        let mut request = fetch(readable, 0, -1);
        request
            .topics
            .extend(fetch((&TopicPartition::new("secret", 0), TopicId::NONE), 0, -1).topics);
        let response = self.client.call(address, &request).await.ok()?;
        let code = response.responses.last()?.error_code();
        self.same_code(&request, code, Some(TopicAuthorizationFailed))?;
        let topics = vec![commit_topic(readable, message!(CommitPartition))];
        let request = message!(OffsetCommitRequest, group_id: "secret".into(), topics);
        self.expect(address, &request, GroupAuthorizationFailed)
            .await?;
        self.compare_lists(address).await
    }

    /// Uses an existing topic, in any version and so also by its id. The key may at most read it.
    async fn try_existing(
        &mut self,
        address: &str,
        roles: [&str; 3],
        target: Target<'_>,
    ) -> Option<()> {
        // The permission for the first topic of a request must not count for the second one.
        let mut both = produce(
            (&TopicPartition::new(GUARDED, 0), TopicId::NONE),
            Bytes::new(),
        );
        both.topic_data
            .extend(produce(target, Bytes::new()).topic_data);
        let response = self.client.call(address, &both).await.ok()?;
        let code = response.responses.last()?.error_code();
        self.same_code(&both, code, Some(TopicAuthorizationFailed))?;
        if roles[0] == "read" {
            let create = message!(MetadataRequest, topics: metadata(&[GUARDED]).topics);
            let code = self.client.call(address, &create).await.ok()?.error_code();
            self.same("a reader has created a topic", code == 0, false)?;
        }
        self.client.vary(&mut *self.rng);
        self.expect(
            address,
            &produce(target, Bytes::new()),
            TopicAuthorizationFailed,
        )
        .await?;
        let (name, partitions) = (target.0.topic.clone(), vec![message!(TxnCommitPartition)]);
        let stage = message!(TxnOffsetCommitRequest, transactional_id: GUARDED.into(),
            group_id: "secret".into(), topics: vec![message!(TxnCommitTopic, name, partitions)]);
        if target.0.topic == REPLICATED {
            let code = match roles[2] {
                "operate" => GroupAuthorizationFailed,
                _ => TransactionalIdAuthorizationFailed,
            };
            return self.expect(address, &stage, code).await.map(drop);
        }
        let first = match roles[1] {
            "" => GroupAuthorizationFailed,
            _ => TopicAuthorizationFailed,
        };
        self.client.require(OFFSET_FETCH, 2..=i16::MAX);
        some_of! { self.expect(address), 0.7;
            stage => TopicAuthorizationFailed,
            fetch(target, 0, -1) => TopicAuthorizationFailed,
            fetch_offsets(GUARDED, &[target]) => first,
        }
        Some(())
    }

    /// Lists show only what the key may read.
    async fn compare_lists(&mut self, address: &str) -> Option<()> {
        let topics = self
            .ask(address, &message!(MetadataRequest, topics: None))
            .await?
            .topics;
        let mut names = Vec::from_iter(topics.into_iter().filter_map(|topic| topic.name));
        let dir = self
            .ask(address, &message!(DescribeLogDirsRequest))
            .await?
            .results
            .pop()?;
        names.extend(dir.topics.into_iter().map(|topic| topic.name));
        let groups = self
            .ask(address, &message!(ListGroupsRequest))
            .await?
            .groups;
        names.extend(groups.into_iter().map(|group| group.group_id));
        let ids = self
            .ask(address, &message!(ListTransactionsRequest))
            .await?
            .transaction_states;
        names.extend(ids.into_iter().map(|listed| listed.transactional_id));
        self.same(
            "a forbidden name in a list",
            names.iter().find(|name| *name != REPLICATED),
            None,
        )
    }

    /// Permissions are checked first, so no fault changes the result.
    async fn expect_permitted(
        &mut self,
        address: &str,
        request: &impl Request,
        is_permitted: bool,
    ) -> Option<()> {
        let code = error(self.client.call(address, request).await.ok()?.error_code());
        let is_refused = matches!(
            code,
            Some(
                TopicAuthorizationFailed
                    | GroupAuthorizationFailed
                    | ClusterAuthorizationFailed
                    | TransactionalIdAuthorizationFailed
            )
        );
        self.same(
            &format!("permission for {request:?}"),
            !is_refused,
            is_permitted,
        )
    }

    /// Sends what a quota allows in 1.5 s. A client may use up one second of it at once.
    pub(super) async fn exceed_quota(&mut self) -> Option<()> {
        let (address, name) = (&self.client.next_broker(), self.new_name());
        let mut quota = message!(QuotaRequest, client: Some(name.clone()));
        if self.rng.random() {
            quota.requests_per_s = NonZeroU64::new(10);
        } else {
            quota.produce_bytes_per_s = NonZeroU64::new(3_000);
        }
        let mut limited = Client::new(
            &self.env,
            name,
            Arc::clone(&self.client.locator),
            self.client.timeout,
        );
        // A broker that restarts in between could begin with an older state.
        limited
            .call(address, &message!(ApiVersionsRequest))
            .await
            .ok()?;
        self.http(address, Call::<SetQuota>::new().body(&quota))
            .await?;
        self.catch_up(address).await?;
        let request = produce(
            (&TopicPartition::new(GUARDED, 0), TopicId::NONE),
            vec![0; 260].into(),
        );
        let began = self.recorder.now();
        for _ in 0..15 {
            limited.send(address, &request).await.ok()?;
        }
        let mut throttles = Vec::new();
        for _ in 0..15 {
            throttles.push(
                limited
                    .receive::<ProduceRequest>(address)
                    .await
                    .ok()?
                    .throttle_time_ms,
            );
        }
        let took_ms = (self.recorder.now() - began).as_millis();
        if throttles[14] > 0 {
            self.recorder.sometimes("a quota throttled a Kafka client");
        }
        self.same(
            "the first throttle time, and the duration",
            (throttles[0], took_ms),
            (0, took_ms.max(300)),
        )
    }

    /// Makes the manager apply all acknowledged changes, with a linearizable read.
    async fn catch_up(&mut self, address: &str) -> Option<()> {
        self.http(address, Call::<ShowQuotas>::new())
            .await
            .map(drop)
    }
}
