//! What administrators see of producers and their transactions.

use super::pattern::Pattern;
use super::{code, distinct, distinct_partitions, place};
use crate::messages::transactions::*;
use crate::request::Header;
use crate::server::Context;
use identity::permissions::Kind::{Topic, Transaction};
use std::collections::BTreeSet;
use stream::ErrorCode;
use stream::transactions::{STATES, TransactionInfo};

/// Producers in one answer, roughly. Further partitions get an error, and clients ask again.
const PRODUCERS_MAX: usize = 100_000;

pub(crate) async fn describe(
    context: &Context,
    header: &Header,
    mut request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    distinct_partitions(
        &mut request.topics,
        |topic| (&topic.name, &mut topic.partition_indexes),
        |index| *index,
    );
    let mut count = 0;
    let topics = request.topics.into_iter().map(|topic| {
        let allowed = header.caller.may_read(Topic, &topic.name);
        let partitions = topic.partition_indexes.iter().map(|&partition_index| {
            let found = match allowed {
                Ok(()) if count >= PRODUCERS_MAX => Err(ErrorCode::NotLeaderOrFollower),
                Ok(()) => context
                    .transactions
                    .producers(&place(&topic.name, partition_index)),
                Err(code) => Err(code),
            };
            count += found.as_ref().map_or(0, Vec::len);
            PartitionProducers {
                partition_index,
                error_code: code(&found),
                error_message: None,
                active_producers: found.unwrap_or_default(),
            }
        });
        TopicProducers {
            partitions: partitions.collect(),
            name: topic.name,
        }
    });
    DescribeProducersResponse {
        topics: topics.collect(),
        ..DescribeProducersResponse::default()
    }
}

pub(crate) async fn describe_transactions(
    context: &Context,
    header: &Header,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let confirmed = context.broker.confirm_coordinator().await;
    let describe = |id: &str| {
        header.caller.may_read(Transaction, id).and(confirmed)?;
        let (info, topics) = context.transactions.describe(id)?;
        let topics = topics
            .into_iter()
            .filter(|(topic, _)| header.caller.sees(Topic, topic));
        Ok(DescribedTransaction {
            error_code: 0,
            transactional_id: info.id,
            transaction_state: info.state.to_owned(),
            transaction_timeout_ms: info.timeout_ms.cast_signed(),
            transaction_start_time_ms: info.began_ms.unwrap_or(-1),
            producer_id: info.producer.id,
            producer_epoch: info.producer.epoch.try_into().unwrap_or(i16::MAX),
            topics: topics
                .map(|(topic, partitions)| TransactionTopic { topic, partitions })
                .collect(),
        })
    };
    let ids = distinct(request.transactional_ids, String::clone).into_iter();
    let states = ids.map(|id| {
        describe(&id).unwrap_or_else(|code: ErrorCode| DescribedTransaction {
            error_code: code.number(),
            transactional_id: id,
            ..DescribedTransaction::default()
        })
    });
    DescribeTransactionsResponse {
        transaction_states: states.collect(),
        ..DescribeTransactionsResponse::default()
    }
}

pub(crate) async fn list_transactions(
    context: &Context,
    header: &Header,
    mut request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let found = select(context, header, &request).await;
    request
        .state_filters
        .retain(|state| !STATES.contains(&state.as_str()));
    let listed = |info: TransactionInfo| ListedTransaction {
        transactional_id: info.id,
        producer_id: info.producer.id,
        transaction_state: info.state.to_owned(),
    };
    ListTransactionsResponse {
        throttle_time_ms: 0,
        error_code: code(&found),
        unknown_state_filters: request.state_filters,
        transaction_states: found.into_iter().flatten().map(listed).collect(),
    }
}

async fn select(
    context: &Context,
    header: &Header,
    request: &ListTransactionsRequest,
) -> Result<Vec<TransactionInfo>, ErrorCode> {
    let states = BTreeSet::from_iter(request.state_filters.iter().map(String::as_str));
    let producers = BTreeSet::from_iter(&request.producer_id_filters);
    let now_ms = context.clock.wall_ms().cast_signed();
    let is_old = |began_ms| now_ms.saturating_sub(began_ms) > request.duration_filter;
    let mut all = context.transactions.list().await?;
    all.retain(|info| {
        (states.is_empty() || states.contains(info.state))
            && (producers.is_empty() || producers.contains(&info.producer.id))
            && (request.duration_filter < 0 || info.began_ms.is_some_and(is_old))
            && header.caller.sees(Transaction, &info.id)
    });
    match request.transactional_id_pattern.as_deref() {
        None | Some("") => Ok(all),
        Some(text) => {
            let pattern = Pattern::new(text).map_err(|refusal| refusal.code)?;
            Ok(pattern
                .select(all, header.session.prefix(), |info| &info.id)
                .await)
        }
    }
}
