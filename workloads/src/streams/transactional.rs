//! A transactional producer. Each transaction writes its id to some partitions, and its number as
//! the offset of the producer's own group. Then it is committed, aborted, fenced or left open.

use super::client::{Client, error, is_transient};
use super::history::{Ending, RecordId, StreamRecorder, TopicPartition, Transaction};
use super::requests::{self, *};
use crate::salt::Salted;
use kafka::apis::{END_TXN, INIT_PRODUCER_ID, OFFSET_FETCH, TXN_OFFSET_COMMIT};
use kafka::wire::Wire;
use rand::RngExt;
use scenarios::Checker;
use std::time::Duration;
use stream::ErrorCode::*;
use stream_log::batch::set_transactional;
use stream_log::records::{ProducerStamp, Record, encode};

pub const TOPIC: &str = "transactions";
pub const PARTITIONS: i32 = 2;
const TIMEOUT_MS: u16 = 4_000;
/// Alias of the connection on which a duplicate of the last `EndTxn` will arrive.
const OLD_CONNECTION: &str = "old";
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub struct TransactionalProducer {
    /// Its name is the transactional id, and the name of the group.
    pub client: Client,
    pub recorder: StreamRecorder,
    pub rng: Salted,
    /// The id of the next transaction.
    pub next: RecordId,
    /// The known addresses of its coordinators, by the key type of `FindCoordinator`.
    pub coordinators: [Option<String>; 2],
    /// Factor by which pauses and the time-out of transactions are shorter.
    pub speedup: u32,
    pub fencing: Fencing,
    pub is_done: Box<dyn Fn() -> bool + Send + Sync>,
}

/// What may justify that the requests of a producer are refused.
#[derive(Default)]
pub struct Fencing {
    /// Its open transaction has not begun before this time. None if it has fenced itself.
    since: Option<Duration>,
    /// Requests for a new epoch with an unknown outcome. They may still arrive at any time.
    unknown_inits: u32,
}

/// What a producer knows during one epoch.
struct Epoch {
    id: i64,
    epoch: i16,
    sequences: [i32; PARTITIONS as usize],
    /// Arrives again during the next transaction, which it must not end.
    delayed_end: Option<EndTxnRequest>,
}

/// Which coordinator gets a request: 0 for that of the group, 1 for that of the transactions.
fn key_type(key: i16) -> usize {
    usize::from(![OFFSET_FETCH, TXN_OFFSET_COMMIT].contains(&key))
}

fn offset_metadata(id: RecordId) -> String {
    format!("the offset of transaction {id}.")
}

impl TransactionalProducer {
    pub async fn run(&mut self, replicas: i16) {
        self.client.require(OFFSET_FETCH, 7..=9);
        while !(self.is_done)() && self.create_topic(replicas).await.is_none() {
            self.client.clock.sleep(RETRY_PAUSE).await;
        }
        while !(self.is_done)() {
            // After any failure, the next epoch aborts what is open.
            self.run_epoch().await;
            self.client.clock.sleep(RETRY_PAUSE).await;
        }
    }

    async fn run_epoch(&mut self) -> Option<()> {
        let mut epoch = self.init(None).await?;
        self.read_offset().await?;
        loop {
            self.transact(&mut epoch).await?;
            match self.rng.random_range(0..8) {
                // As a producer does that has recovered from an error.
                0 => epoch = self.init(Some(&epoch)).await?,
                1..4 => self.read_offset().await?,
                _ => {}
            }
            if !self.client.is_varied || self.rng.random_bool(0.3) {
                self.pause().await;
            }
        }
    }

    async fn pause(&mut self) {
        let pause = Duration::from_millis(self.rng.random_range(0..1_500));
        self.client.clock.sleep(pause / self.speedup).await;
    }

    async fn transact(&mut self, epoch: &mut Epoch) -> Option<()> {
        let id = self.next;
        self.next.number += 1;
        let partitions = Vec::from_iter(i32::from(self.rng.random_bool(0.2))..PARTITIONS);
        let recorder = self.recorder.clone();
        let record = |ending| {
            let partitions = partitions.clone();
            recorder
                .edit()
                .transactions
                .insert(id, Transaction { partitions, ending });
        };
        record(Ending::Aborted);
        let (outcome, is_varied) = (self.rng.random_range(0..16), self.client.is_varied);
        // Aborted records get the key of a committed one, which compaction must keep.
        let is_doomed = is_varied && outcome <= 5;
        let key = self.last_committed().filter(|_| is_doomed).unwrap_or(id);
        let mut offset = -1;
        for some in partitions.chunks(self.rng.random_range(1..=2)) {
            self.add(epoch, some).await?;
            for partition in some {
                offset = self.write(epoch, *partition, id, key).await?;
                if let Some(request) = epoch.delayed_end.take() {
                    self.client.send(OLD_CONNECTION, &request).await.ok();
                }
            }
        }
        self.stage(epoch, id).await?;
        // So transactions interleave, and faults, compactions and backups meet open ones.
        if is_varied && self.rng.random_bool(0.7) {
            self.pause().await;
        }
        if is_doomed && self.rng.random() {
            self.write(epoch, partitions[0], id, key).await?;
        }
        // They count only if the transaction commits: otherwise it may have timed out before.
        let findings = StreamRecorder::new({
            let now = recorder.now();
            move || now
        });
        if is_varied {
            self.inspect(epoch, &partitions, offset, &findings).await;
        }
        match outcome {
            0..=3 => return self.end(epoch, false).await,
            4 | 5 => {
                self.init(None).await?;
                recorder.sometimes("a transactional producer was fenced");
                self.fencing.since = None;
                if is_varied && self.stage(epoch, id).await.is_some() {
                    recorder.fail(Checker::Transactions, "a fenced producer staged offsets");
                }
                // If the partition takes it, it stays open or joins a later transaction.
                if self.write(epoch, partitions[0], id, key).await.is_none() {
                    recorder.sometimes("a record of a fenced producer was refused");
                }
            }
            6 => {
                let pause =
                    Duration::from_millis(self.rng.random_range(0..2_000) + u64::from(TIMEOUT_MS));
                self.client.clock.sleep(pause / self.speedup).await;
                record(Ending::Unknown);
            }
            _ => record(Ending::Unknown),
        }
        self.end(epoch, true).await?;
        if recorder.edit().transactions[&id].ending == Ending::Aborted {
            recorder.wrong(format!("a fenced producer has committed transaction {id}"));
        }
        record(Ending::Committed);
        recorder.edit().wrong.append(&mut findings.edit().wrong);
        recorder.sometimes("a transaction was committed");
        if self.coordinators[0] != self.coordinators[1] {
            recorder.sometimes("a transaction committed offsets of another coordinator");
        }
        Some(())
    }

    fn last_committed(&self) -> Option<RecordId> {
        let history = self.recorder.edit();
        let mut all = history.transactions.iter();
        all.rfind(|(_, sent)| sent.ending == Ending::Committed)
            .map(|(id, _)| *id)
    }

    /// Compares one description with the open transaction, whose last record is at `offset`.
    async fn inspect(
        &mut self,
        epoch: &Epoch,
        partitions: &[i32],
        offset: i64,
        findings: &StreamRecorder,
    ) -> Option<()> {
        let (name, checker) = (self.client.name.clone(), Checker::Transactions);
        match self.rng.random_range(0..6) {
            0 => {
                let list = message!(ListTransactionsRequest, producer_id_filters: vec![epoch.id],
                    state_filters: vec!["Ongoing".into()],
                    transactional_id_pattern: Some("tr.*".into()));
                let listed = self
                    .ask_once(None, &list)
                    .await
                    .filter(|list| list.error_code == 0)?;
                let ids = vec![name.clone()];
                let describe = message!(DescribeTransactionsRequest, transactional_ids: ids);
                let mut all = self.ask_once(None, &describe).await?.transaction_states;
                let mut got = all
                    .pop()
                    .filter(|got| !error(got.error_code).is_some_and(is_transient))?;
                // A delayed request may have added another one.
                got.topics
                    .iter_mut()
                    .for_each(|topic| topic.partitions.retain(|at| partitions.contains(at)));
                let topic = message!(TransactionTopic, topic: TOPIC.into(),
                    partitions: partitions.into());
                let expected = DescribedTransaction {
                    error_code: 0,
                    transactional_id: name.clone(),
                    transaction_state: "Ongoing".into(),
                    transaction_timeout_ms: self.timeout_ms(),
                    transaction_start_time_ms: got.transaction_start_time_ms.max(1),
                    producer_id: epoch.id,
                    producer_epoch: epoch.epoch,
                    topics: vec![topic],
                };
                findings.same(checker, "DescribeTransactions", got, expected);
                let expected = message!(ListedTransaction, transactional_id: name,
                    producer_id: epoch.id, transaction_state: "Ongoing".into());
                findings.same(
                    checker,
                    "ListTransactions",
                    listed.transaction_states,
                    vec![expected],
                )
            }
            1 => {
                let place = TopicPartition::new(TOPIC, PARTITIONS - 1);
                let got = self.ask(Some(&place), &describe_producers(&place)).await?;
                let mut all = got.topics[0].partitions[0].active_producers.iter();
                let got = all.find(|producer| producer.producer_id == epoch.id);
                let got = got.map(|got| {
                    (
                        got.producer_epoch,
                        got.last_sequence + 1,
                        got.current_txn_start_offset,
                    )
                });
                let expected = (epoch.epoch.into(), *epoch.sequences.last()?, offset);
                findings.same(checker, "DescribeProducers", got, Some(expected))
            }
            2 => {
                let mut request = fetch_offsets(&name, &[]);
                request.require_stable = true;
                let got = error(self.ask_once(None, &request).await?.error_code());
                let got = Some(got).filter(|got| !got.is_some_and(is_transient))?;
                findings.same(checker, "OffsetFetch", got, Some(UnstableOffsetCommit))
            }
            _ => None,
        }
    }

    fn timeout_ms(&self) -> i32 {
        (u32::from(TIMEOUT_MS) / self.speedup).cast_signed()
    }

    async fn create_topic(&mut self, replicas: i16) -> Option<()> {
        let mut configs = vec![super::admin::any_time()];
        match self.rng.random_range(0..5) {
            _ if !self.client.is_varied => {}
            // The keys of committed records differ, so it removes only aborted ones.
            0 | 2 => configs.extend(
                [
                    ("cleanup.policy", "compact"),
                    ("min.cleanable.dirty.ratio", "0"),
                ]
                .map(config),
            ),
            1 => configs.extend(super::admin::REMOTE_STORAGE.map(config)),
            _ => {}
        }
        let request = requests::create_topic(TOPIC, (PARTITIONS, replicas), configs);
        self.client.refresh(&[]).await.ok()?;
        let address = self.client.next_broker();
        let created: CreateTopicsResponse = self.client.call(&address, &request).await.ok()?;
        matches!(
            error(created.topics[0].error_code),
            None | Some(TopicAlreadyExists)
        )
        .then_some(())
    }

    async fn init(&mut self, before: Option<&Epoch>) -> Option<Epoch> {
        let request = InitProducerIdRequest {
            transactional_id: Some(self.client.name.clone()),
            transaction_timeout_ms: self.timeout_ms(),
            producer_id: before.map_or(-1, |before| before.id),
            producer_epoch: before.map_or(-1, |before| before.epoch),
        };
        let answer = self.ask(None, &request).await?;
        Some(Epoch {
            id: answer.producer_id,
            epoch: answer.producer_epoch,
            sequences: Default::default(),
            delayed_end: None,
        })
    }

    async fn read_offset(&mut self) -> Option<()> {
        let request = fetch_offsets(&self.client.name, &[]);
        let topic = offsets_in(self.ask(None, &request).await?).pop();
        let got = topic.and_then(|mut topic| topic.partitions.pop());
        let offset = got.as_ref().map(|got| got.committed_offset);
        if let Some(got) = got.filter(|_| self.client.is_varied) {
            let id = RecordId {
                number: got.committed_offset as u32,
                ..self.next
            };
            let has_epoch = self.client.version(TXN_OFFSET_COMMIT) >= 2;
            let sent = (if has_epoch { 1 } else { -1 }, Some(offset_metadata(id)));
            let got = (got.committed_leader_epoch, got.metadata);
            self.recorder
                .same(Checker::Transactions, "a staged offset", got, sent);
        }
        self.recorder
            .edit()
            .transaction_offsets
            .push((self.next, offset));
        Some(())
    }

    async fn add(&mut self, epoch: &Epoch, partitions: &[i32]) -> Option<()> {
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.client.name.clone(),
            v3_and_below_producer_id: epoch.id,
            v3_and_below_producer_epoch: epoch.epoch,
            v3_and_below_topics: vec![TxnTopic {
                name: TOPIC.to_owned(),
                partitions: partitions.to_vec(),
            }],
        };
        self.ask(None, &request).await.map(drop)
    }

    async fn write(
        &mut self,
        epoch: &mut Epoch,
        index: i32,
        id: RecordId,
        key: RecordId,
    ) -> Option<i64> {
        let sequence = epoch.sequences[index as usize];
        epoch.sequences[index as usize] += 1;
        let record = Record {
            // Retention keeps it, whatever the clocks of the managers say.
            timestamp: i64::MAX / 2,
            key: Some(key.text(0).into()),
            value: Some(id.text(0).into()),
            ..Record::default()
        };
        let mut batch = encode(
            &[record],
            ProducerStamp {
                id: epoch.id,
                epoch: epoch.epoch,
                sequence,
            },
        );
        set_transactional(&mut batch);
        let place = TopicPartition::new(TOPIC, index);
        self.client.leader(&place).await?;
        let mut request = produce((&place, self.client.topic_id(&place)), batch.into());
        request.transactional_id = Some(self.client.name.clone());
        let response = self.ask(Some(&place), &request).await?;
        Some(response.responses[0].partition_responses[0].base_offset)
    }

    async fn stage(&mut self, epoch: &Epoch, id: RecordId) -> Option<()> {
        if self.client.version(TXN_OFFSET_COMMIT) < 5 {
            let name = &self.client.name;
            let request = message!(AddOffsetsToTxnRequest, transactional_id: name.clone(),
                producer_id: epoch.id, producer_epoch: epoch.epoch, group_id: name.clone());
            self.ask(None, &request).await?;
        }
        let (metadata, is_varied) = (offset_metadata(id), self.client.is_varied);
        let offset = message!(TxnCommitPartition, committed_offset: id.number.into(),
            committed_leader_epoch: if is_varied { 1 } else { -1 },
            committed_metadata: Some(metadata.clone()));
        let topics = vec![message!(TxnCommitTopic, name: TOPIC.into(), partitions: vec![offset])];
        let name = self.client.name.clone();
        let request = message!(TxnOffsetCommitRequest, transactional_id: name.clone(),
            group_id: name, producer_id: epoch.id, producer_epoch: epoch.epoch, topics);
        // Not repeated: the protocol lets a late attempt join the next transaction of the epoch.
        let answer: TxnOffsetCommitResponse = self.ask_once(None, &request).await?;
        (answer.topics[0].partitions[0].error_code == 0).then(|| {
            self.recorder
                .require_durable(Checker::Transactions, &metadata, metadata.as_bytes())
        })
    }

    async fn end(&mut self, epoch: &mut Epoch, committed: bool) -> Option<()> {
        let request = EndTxnRequest {
            transactional_id: self.client.name.clone(),
            producer_id: epoch.id,
            producer_epoch: epoch.epoch,
            committed,
        };
        self.ask(None, &request).await?;
        if self.client.is_varied
            && self.rng.random_bool(0.1)
            && let Some(address) = &self.coordinators[key_type(END_TXN)]
        {
            epoch.delayed_end = self
                .client
                .set_aside(address, OLD_CONNECTION)
                .and(Some(request));
        }
        Some(())
    }

    /// Asks the leader of `place`, or the coordinator, until it accepts or refuses the request.
    async fn ask<R: Request>(
        &mut self,
        place: Option<&TopicPartition>,
        request: &R,
    ) -> Option<R::Response> {
        let began = self.recorder.now();
        while !(self.is_done)() {
            let answer = self.ask_once(place, request).await;
            match answer.as_ref().map_or(Some(NetworkException), |response| {
                error(response.error_code())
            }) {
                None => {
                    if [INIT_PRODUCER_ID, END_TXN].contains(&R::KEY) {
                        self.fencing.since = Some(began);
                    }
                    return answer;
                }
                Some(code) if is_transient(code) => {}
                Some(_) if self.may_be_fenced() => return None,
                Some(code) => {
                    self.recorder
                        .fail(Checker::Transactions, &format!("{request:?} got {code:?}"));
                    return None;
                }
            }
            match place {
                Some(place) => self.client.forget_leader(place),
                None => self.coordinators[key_type(R::KEY)] = None,
            }
            self.client.clock.sleep(RETRY_PAUSE).await;
        }
        None
    }

    fn may_be_fenced(&self) -> bool {
        // The coordinator's clock may be fast.
        let timeout = Duration::from_millis(TIMEOUT_MS.into()) / self.speedup * 3 / 4;
        let is_late = |since: Duration| self.recorder.now() - since > timeout;
        !self.client.is_varied
            || self.fencing.unknown_inits > 0
            || self.fencing.since.is_none_or(is_late)
    }

    async fn ask_once<R: Request>(
        &mut self,
        place: Option<&TopicPartition>,
        request: &R,
    ) -> Option<R::Response> {
        let address = match place {
            Some(place) => self.client.leader(place).await?.0,
            None => self.find_coordinator(key_type(R::KEY)).await?,
        };
        // As real clients do. So the broker has accepted a connection before `EndTxn` is sent.
        self.client.open(&address).await?;
        let response = self.client.call(&address, request).await.ok();
        let code = response
            .as_ref()
            .map(|response| error(response.error_code()));
        let is_executed = matches!(code, Some(None | Some(ConcurrentTransactions)));
        self.fencing.unknown_inits += u32::from(R::KEY == INIT_PRODUCER_ID && !is_executed);
        response
    }

    async fn find_coordinator(&mut self, key_type: usize) -> Option<String> {
        if self.coordinators[key_type].is_none() {
            let name = self.client.name.clone();
            self.coordinators[key_type] = self.client.coordinator(key_type as i8, &name).await;
        }
        self.coordinators[key_type].clone()
    }
}
