//! Ids of producers, and their transactions.

use super::offsets::Commits;
use super::{code, distinct_partitions, partition_counts, place};
use crate::broker::Transactional;
use crate::messages::groups::{CommitPartition, CommitTopic};
use crate::messages::records::{InitProducerIdRequest, InitProducerIdResponse};
use crate::messages::transactions::*;
use crate::request::{Header, Reply};
use crate::server::Context;
use base::sync::lock;
use identity::permissions::Kind::{Group, Transaction};
use stream::ErrorCode;
use stream::group::Sender;
use stream::offsets::TopicPartition;
use stream::transactions::{ID_BYTES_MAX, ProducerEpoch};

/// The producer that a request names, if the caller may use its transactional id.
fn producer<'a>(
    header: &'a Header,
    id: &'a str,
    producer_id: i64,
    epoch: i16,
) -> Result<Transactional<'a>, ErrorCode> {
    header.caller.may_operate(Transaction, id)?;
    if id.is_empty() || id.len() > ID_BYTES_MAX {
        return Err(ErrorCode::InvalidRequest);
    }
    let producer = ProducerEpoch {
        id: producer_id,
        epoch: epoch.into(),
    };
    let user = &header.session.user;
    Ok(Transactional { id, user, producer })
}

pub(crate) async fn init_producer_id(
    context: &Context,
    header: &Header,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let started = init(context, header, request).await;
    let epoch = started
        .ok()
        .and_then(|producer| i16::try_from(producer.epoch).ok());
    InitProducerIdResponse {
        error_code: code(&started),
        producer_id: started.map_or(-1, |producer| producer.id),
        producer_epoch: epoch.unwrap_or(-1),
        ..InitProducerIdResponse::default()
    }
}

async fn init(
    context: &Context,
    header: &Header,
    request: InitProducerIdRequest,
) -> Result<ProducerEpoch, ErrorCode> {
    let Some(id) = &request.transactional_id else {
        header.caller.may_produce()?;
        let id = context.broker.new_producer_id().await?;
        return Ok(ProducerEpoch { id, epoch: 0 });
    };
    let sender = producer(header, id, request.producer_id, request.producer_epoch)?;
    let timeout_ms = u32::try_from(request.transaction_timeout_ms).unwrap_or(0);
    if !(1..=context.limits.transaction_ms_max).contains(&timeout_ms) {
        return Err(ErrorCode::InvalidTransactionTimeout);
    }
    context.transactions.init(sender, timeout_ms).await
}

/// Adds all partitions, or none.
pub(crate) async fn add_partitions(
    context: &Context,
    header: &Header,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let mut topics = request.v3_and_below_topics;
    distinct_partitions(
        &mut topics,
        |topic| (&topic.name, &mut topic.partitions),
        |index| *index,
    );
    let id = &request.v3_and_below_transactional_id;
    let sender = producer(
        header,
        id,
        request.v3_and_below_producer_id,
        request.v3_and_below_producer_epoch,
    );
    let names = topics.iter().map(|topic| &topic.name);
    let counts = partition_counts(context, names, |name| header.caller.may_write(name));
    let check = |count: Result<i32, ErrorCode>, index: &i32| {
        let is_known = (0..sender.and(count)?).contains(index);
        is_known
            .then_some(())
            .ok_or(ErrorCode::UnknownTopicOrPartition)
    };
    let places = topics.iter().flat_map(|topic| {
        let (count, indexes) = (counts[&topic.name], topic.partitions.iter());
        indexes.map(move |index| check(count, index).map(|()| place(&topic.name, *index)))
    });
    let places: Result<Vec<_>, _> = places.collect();
    let added = match (sender, places) {
        (Ok(sender), Ok(places)) => add(context, header, sender, &places).await,
        _ => {
            *lock(&header.session.refused) = sender.ok().map(|sender| sender.producer);
            Err(ErrorCode::OperationNotAttempted)
        }
    };
    let results = topics.iter().map(|topic| {
        let count = counts[&topic.name];
        let partitions = topic.partitions.iter().map(|index| AddedPartition {
            partition_index: *index,
            partition_error_code: code(&check(count, index).and(added)),
        });
        AddedTopic {
            name: topic.name.clone(),
            results_by_partition: partitions.collect(),
        }
    });
    AddPartitionsToTxnResponse {
        results_by_topic_v3_and_below: results.collect(),
        ..AddPartitionsToTxnResponse::default()
    }
}

async fn add(
    context: &Context,
    header: &Header,
    sender: Transactional<'_>,
    places: &[TopicPartition],
) -> Result<(), ErrorCode> {
    let added = context.transactions.add(sender, places).await;
    // Also after an error: the transaction may have begun, and the client may abort it.
    *lock(&header.session.newest) = context.transactions.newest();
    *lock(&header.session.refused) = added.is_err().then_some(sender.producer);
    added
}

pub(crate) async fn add_offsets(
    context: &Context,
    header: &Header,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let added = async {
        let sender = producer(
            header,
            &request.transactional_id,
            request.producer_id,
            request.producer_epoch,
        )?;
        header.caller.may_operate(Group, &request.group_id)?;
        // The coordinator has the offsets of all groups itself.
        add(context, header, sender, &[]).await
    };
    AddOffsetsToTxnResponse {
        error_code: code(&added.await),
        ..AddOffsetsToTxnResponse::default()
    }
}

pub(crate) async fn commit_offsets(
    context: &Context,
    header: &Header,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let member = Sender {
        group: request.group_id,
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        generation: request.generation_id_or_member_epoch,
    };
    let topics: Vec<CommitTopic> = request.topics.into_iter().map(commit_topic).collect();
    let commits = Commits::new(context, header, &topics);
    let staged = async {
        let sender = producer(
            header,
            &request.transactional_id,
            request.producer_id,
            request.producer_epoch,
        )?;
        header.caller.may_operate(Group, &member.group)?;
        // This version includes `AddOffsetsToTxn`.
        if header.envelope.version >= 5 {
            add(context, header, sender, &[]).await?;
        }
        context
            .transactions
            .stage(sender, &member, commits.valid())
            .await
    };
    TxnOffsetCommitResponse {
        topics: commits.answer(staged.await),
        ..TxnOffsetCommitResponse::default()
    }
}

fn commit_topic(topic: TxnCommitTopic) -> CommitTopic {
    let partitions = topic
        .partitions
        .into_iter()
        .map(|partition| CommitPartition {
            partition_index: partition.partition_index,
            committed_offset: partition.committed_offset,
            committed_leader_epoch: partition.committed_leader_epoch,
            committed_metadata: partition.committed_metadata,
            ..CommitPartition::default()
        });
    CommitTopic {
        name: topic.name,
        partitions: partitions.collect(),
        ..CommitTopic::default()
    }
}

pub(crate) async fn end(context: &Context, header: &Header, request: EndTxnRequest) -> Reply {
    let newest = *lock(&header.session.newest);
    let ended = async {
        let sender = producer(
            header,
            &request.transactional_id,
            request.producer_id,
            request.producer_epoch,
        )?;
        let was_refused = lock(&header.session.refused).take() == Some(sender.producer);
        let ending = context.transactions.end(sender, request.committed, newest);
        match ending.await {
            // It aborts a transaction that never began, not the committed one before that.
            Err(ErrorCode::InvalidTxnState) if was_refused && !request.committed => Ok(()),
            ended => ended,
        }
    };
    match ended.await {
        // A client that still waits for the answer repeats the request on a new connection.
        Err(ErrorCode::NetworkException) => {
            Reply::Close("EndTxn may be meant for an earlier transaction".to_owned())
        }
        ended => header.answer(EndTxnResponse {
            error_code: code(&ended),
            ..EndTxnResponse::default()
        }),
    }
}
