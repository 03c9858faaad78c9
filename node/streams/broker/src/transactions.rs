//! The transaction coordinator: answers the requests of producers on the leader of the partition of
//! the committed offsets. Its state is [`stream::transactions`]; `markers` completes what it
//! decides.

use crate::ClusterBroker;
use crate::command::{Op, Outcome};
use crate::local::lock;
use crate::markers::send_all;
use crate::shared::{Led, Shared, find_group};
use base::types::GroupId;
use kafka::Broker;
use kafka::broker::{PartitionsByTopic, Pending, TransactionCoordinator, Transactional};
use kafka::messages::transactions::ActiveProducer;
use prost::Message;
use std::collections::BTreeSet;
use stream::group::{Groups, Sender};
use stream::isolation::{Begin, Serial};
use stream::offsets::{Commit, TopicPartition};
use stream::transactions::{
    self, Add, Command, Decide, Init, ProducerEpoch, STAGED_BYTES_MAX, Stage, TransactionInfo,
};
use stream::{ErrorCode, partition};

/// Executes a command of the coordinator.
pub(crate) async fn propose(
    shared: &Shared,
    led: &Led,
    id: &str,
    producer: Option<ProducerEpoch>,
    op: transactions::Op,
) -> Result<Outcome, ErrorCode> {
    let (id, op) = (id.to_owned(), Some(op));
    let proposed = shared.propose(led.group, Op::Transaction(Command { id, producer, op }));
    // Clients repeat their request after these codes, and give up after most others.
    proposed.await.map_err(|code| match code {
        ErrorCode::NotLeaderOrFollower => ErrorCode::NotCoordinator,
        ErrorCode::RequestTimedOut | ErrorCode::KafkaStorageError => {
            ErrorCode::CoordinatorNotAvailable
        }
        code => code,
    })
}

impl ClusterBroker {
    async fn execute(
        &self,
        led: &Led,
        sender: Transactional<'_>,
        op: transactions::Op,
    ) -> Result<Outcome, ErrorCode> {
        let producer = Some(sender.producer).filter(|producer| producer.id >= 0);
        propose(&self.shared, led, sender.id, producer, op).await
    }

    /// Waits for a while until `id` has no decided transaction. Returns whether that is so.
    async fn wait_for_markers(&self, led: &Led, id: &str) -> bool {
        let is_complete = || {
            let state = lock(&led.local.state);
            let open = state.transactions.open.get(id);
            open.is_none_or(|open| open.is_committed.is_none())
        };
        if is_complete() {
            return true;
        }
        self.markers.decided.notify_one();
        let clock = &self.shared.clock;
        self.markers.wait_until(clock, is_complete).await
    }
}

/// Refuses a member of a consumer group whose partitions may have another owner.
fn check_member(groups: &mut Groups, member: &Sender, now: u64) -> Result<(), ErrorCode> {
    // Older clients do not name the member.
    if member.generation < 0 && member.member_id.is_empty() {
        return Ok(());
    }
    match groups.check_commit(member, now) {
        // The member has the current generation.
        Err(ErrorCode::RebalanceInProgress) => Ok(()),
        // Producers know only this code.
        Err(ErrorCode::StaleMemberEpoch) => Err(ErrorCode::IllegalGeneration),
        checked => checked,
    }
}

impl TransactionCoordinator for ClusterBroker {
    fn prepare(&self) -> Pending<'_, ()> {
        Box::pin(async {
            if self.shared.control.view().streams().offsets().is_some() {
                return Ok(());
            }
            self.wait_for_brokers().await;
            let created = self.administrate("", topics::Command::OffsetsCreate).await;
            created.map_err(|_| ErrorCode::CoordinatorNotAvailable)
        })
    }

    fn newest(&self) -> Serial {
        let view = self.shared.control.view();
        let newest = view.streams().offsets().and_then(|(group, _)| {
            let local = self.shared.local(group)?;
            let number = lock(&local.state).transactions.last_number;
            Some(Serial {
                coordinator: group.0,
                number,
            })
        });
        newest.unwrap_or_default()
    }

    fn init<'a>(
        &'a self,
        sender: Transactional<'a>,
        timeout_ms: u32,
    ) -> Pending<'a, ProducerEpoch> {
        Box::pin(async move {
            let led = self.shared.offsets()?;
            let unused_id = self.new_producer_id().await?;
            let op = transactions::Op::Init(Init {
                unused_id,
                user: sender.user.to_owned(),
                timeout_ms,
            });
            let Outcome::Producer(producer) = self.execute(&led, sender, op).await? else {
                return Err(ErrorCode::UnknownServerError);
            };
            // A producer relies on it that the transactions of earlier epochs are complete.
            if self.wait_for_markers(&led, sender.id).await {
                Ok(producer)
            } else {
                Err(ErrorCode::ConcurrentTransactions)
            }
        })
    }

    fn add<'a>(
        &'a self,
        sender: Transactional<'a>,
        places: &'a [TopicPartition],
    ) -> Pending<'a, ()> {
        Box::pin(async move {
            let (led, view) = (self.shared.offsets()?, self.shared.control.view());
            let groups = places
                .iter()
                .map(|place| Ok(find_group(view.streams(), place)?.0));
            // Clients retry this code, also for a partition that is being restored.
            let groups = groups.collect::<Result<Vec<u64>, ErrorCode>>();
            let groups = groups.map_err(|_| ErrorCode::UnknownTopicOrPartition)?;
            if !self.wait_for_markers(&led, sender.id).await {
                return Err(ErrorCode::ConcurrentTransactions);
            }
            // First the coordinator, then the partitions: each one that begins gets an end.
            let op = transactions::Op::Add(Add {
                partitions: groups.clone(),
                time_ms: self.shared.wall_ms(),
            });
            let added = self.execute(&led, sender, op).await;
            if added == Err(ErrorCode::ConcurrentTransactions)
                && self.markers.may_warn(self.shared.clock.now())
            {
                let Transactional { id, user, .. } = sender;
                tracing::warn!(?id, user, "a transaction is delayed: too many are open");
            }
            let Outcome::Transaction(number) = added? else {
                return Err(ErrorCode::UnknownServerError);
            };
            let serial = Serial {
                coordinator: led.group.0,
                number,
            };
            let begin = partition::Op::Begin(Begin {
                serial,
                producer: sender.producer,
            });
            match send_all(&self.shared, groups, &begin).await.first() {
                None => Ok(()),
                Some((group, ErrorCode::PolicyViolation)) => {
                    tracing::warn!(
                        group,
                        "a partition has too many aborted transactions: shorten its retention"
                    );
                    Err(ErrorCode::PolicyViolation)
                }
                Some((
                    _,
                    code @ (ErrorCode::InvalidProducerEpoch | ErrorCode::InvalidTxnState),
                )) => Err(*code),
                // The client sends the request again.
                Some(_) => Err(ErrorCode::ConcurrentTransactions),
            }
        })
    }

    fn stage<'a>(
        &'a self,
        sender: Transactional<'a>,
        member: &'a Sender,
        mut commits: Vec<Commit>,
    ) -> Pending<'a, ()> {
        Box::pin(async move {
            // Producers send offsets to the coordinator of their group.
            let tenure = self.coordinators.of(&member.group)?;
            self.stamp(&mut commits).await?;
            lock(&tenure.local().state)
                .offsets
                .check_bytes(&member.group, &commits)?;
            let stage = Stage {
                group: member.group.clone(),
                commits,
                ..Stage::default()
            };
            if stage.encoded_len() as u64 > STAGED_BYTES_MAX {
                return Err(ErrorCode::InvalidCommitOffsetSize);
            }
            let op = Op::Transaction(Command {
                id: sender.id.to_owned(),
                producer: Some(sender.producer),
                op: Some(transactions::Op::Stage(stage)),
            });
            tenure
                .execute(op, |groups, now| check_member(groups, member, now))
                .await
        })
    }

    fn end<'a>(
        &'a self,
        sender: Transactional<'a>,
        commit: bool,
        newest: Serial,
    ) -> Pending<'a, ()> {
        Box::pin(async move {
            let led = self.shared.offsets()?;
            let number_max = if newest.coordinator == led.group.0 {
                newest.number
            } else {
                0
            };
            let op = transactions::Op::Decide(Decide { commit, number_max });
            self.execute(&led, sender, op).await?;
            // The decision is final. Waiting only lets consumers see it when the producer does.
            self.wait_for_markers(&led, sender.id).await;
            Ok(())
        })
    }

    fn list(&self) -> Pending<'_, Vec<TransactionInfo>> {
        Box::pin(async {
            let (view, loading) = (
                self.shared.control.view(),
                ErrorCode::CoordinatorLoadInProgress,
            );
            let leader = view
                .streams()
                .offsets()
                .map(|(_, partition)| partition.leader);
            // Clients ask all brokers, and join the lists.
            if leader != Some(self.shared.control.id()) {
                return Ok(Vec::new());
            }
            let led = self.shared.offsets().map_err(|_| loading)?;
            self.confirm(&led, loading).await?;
            Ok(lock(&led.local.state).transactions.list())
        })
    }

    fn describe(&self, id: &str) -> Result<(TransactionInfo, PartitionsByTopic), ErrorCode> {
        let (led, view) = (self.shared.offsets()?, self.shared.control.view());
        let transactions = &lock(&led.local.state).transactions;
        let info = transactions
            .describe(id)
            .ok_or(ErrorCode::TransactionalIdNotFound)?;
        let groups = transactions
            .open
            .get(id)
            .into_iter()
            .flat_map(|open| &open.partitions);
        let mut topics = PartitionsByTopic::new();
        for partition in groups.filter_map(|group| view.streams().partitions.get(&GroupId(*group)))
        {
            topics
                .entry(partition.topic.clone())
                .or_default()
                .push(partition.number.cast_signed());
        }
        Ok((info, topics))
    }

    fn producers(&self, place: &TopicPartition) -> Result<Vec<ActiveProducer>, ErrorCode> {
        let led = self.shared.find(place)?;
        let partition = &lock(&led.local.state).partition;
        let producers = partition
            .producers
            .iter()
            .map(|(id, producer)| ActiveProducer {
                producer_id: *id,
                producer_epoch: producer.epoch,
                last_sequence: producer
                    .batches
                    .last()
                    .map_or(-1, |batch| batch.last_sequence),
                last_timestamp: producer.time_ms,
                coordinator_epoch: -1,
                current_txn_start_offset: partition.transactions.first_offset(*id).unwrap_or(-1),
            });
        Ok(producers.collect())
    }

    fn unstable(&self, group: &str) -> Result<BTreeSet<TopicPartition>, ErrorCode> {
        let tenure = self.coordinators.of(group)?;
        Ok(lock(&tenure.local().state).transactions.unstable(group))
    }
}
