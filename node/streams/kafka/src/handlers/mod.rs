//! One function for each kind of request.

pub(crate) mod acls;
pub(crate) mod admin;
mod broker_settings;
pub(crate) mod cluster;
pub(crate) mod consumers;
pub(crate) mod groups;
pub(crate) mod offsets;
mod pattern;
pub(crate) mod produce;
pub(crate) mod producers;
pub(crate) mod read;
pub(crate) mod replicas;
pub(crate) mod transactions;

use crate::server::Context;
use futures::future::{JoinAll, join_all};
use rt::net::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use stream::ErrorCode;
use stream::offsets::TopicPartition;
use stream::topics::TopicId;

/// The code of a result; 0 for success.
pub(crate) fn code<T>(result: &Result<T, ErrorCode>) -> i16 {
    result.as_ref().err().map_or(0, |code| code.number())
}

/// Removes values with a key that an earlier one has. A request of a few bytes that repeats a name
/// would otherwise get an answer of any length.
pub(crate) fn distinct<T, K: Ord>(mut values: Vec<T>, key: impl Fn(&T) -> K) -> Vec<T> {
    let mut seen = BTreeSet::new();
    values.retain(|value| seen.insert(key(value)));
    values
}

/// Removes repeated partitions. Some clients name a topic several times, with other partitions.
pub(crate) fn distinct_partitions<T, P>(
    topics: &mut [T],
    fields: impl Fn(&mut T) -> (&String, &mut Vec<P>),
    index: impl Fn(&P) -> i32,
) {
    let mut seen: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for topic in topics {
        let (name, partitions) = fields(topic);
        let seen = seen.entry(name.clone()).or_default();
        partitions.retain(|partition| seen.insert(index(partition)));
    }
}

/// The names of the topics with these ids that exist.
pub(crate) fn names_of(
    context: &Context,
    ids: impl Iterator<Item = TopicId>,
) -> BTreeMap<TopicId, String> {
    let ids: BTreeSet<TopicId> = ids.filter(|id| *id != TopicId::NONE).collect();
    if ids.is_empty() {
        return BTreeMap::new();
    }
    context.broker.topic_names(&ids)
}

pub(crate) fn place(topic: &str, partition: i32) -> TopicPartition {
    TopicPartition {
        topic: topic.to_owned(),
        partition,
    }
}

/// Holds a request until this broker serves those of its partitions for which it was just elected.
/// `fields` returns the name and the partitions of a topic.
pub(crate) fn wait_for_leaders<'c, 't, T, P: 't>(
    context: &'c Context,
    topics: &'t [T],
    fields: impl Fn(&'t T) -> (&'t String, &'t Vec<P>),
    index: impl Fn(&P) -> i32,
) -> JoinAll<BoxFuture<'c, ()>> {
    // By partition, because a request may repeat one any number of times.
    let mut waits = BTreeMap::new();
    for (name, partitions) in topics.iter().map(fields) {
        let mut place = place(name, 0);
        for partition in partitions {
            place.partition = index(partition);
            if let Some(ready) = context.broker.leader_ready(&place) {
                waits.insert((name, place.partition), ready);
            }
        }
    }
    join_all(waits.into_values())
}

/// The number of partitions of each topic, or why the caller may not use it; 0 for an unknown one.
pub(crate) fn partition_counts<'a>(
    context: &Context,
    names: impl Iterator<Item = &'a String>,
    check: impl Fn(&str) -> Result<(), ErrorCode>,
) -> BTreeMap<&'a String, Result<i32, ErrorCode>> {
    let count = |name: &String| {
        check(name)?;
        let known = context.broker.topics(Some(std::slice::from_ref(name)));
        let count = known.first().map_or(0, |topic| topic.partitions.len());
        Ok(i32::try_from(count).unwrap_or(i32::MAX))
    };
    let names = BTreeSet::from_iter(names).into_iter();
    names.map(|name| (name, count(name))).collect()
}
