//! Consumer groups: list, show and delete them, and set their offsets.

use crate::server::lists::page;
use crate::server::request::{ApiRequest, invalid, not_found};
use crate::topics::leaders::ask;
use crate::topics::streams::{broker, find_topic, group_error, not_leader, other_manager, within};
use crate::topics::{extents, show_anywhere};
use api_types::Call;
use api_types::operations::{ListGroups, ShowGroup};
use api_types::params::{CONTINUE, FORWARD, GROUP, LIMIT, NAME_PREFIX};
use api_types::streams::{
    GroupAnswer, GroupInfo, GroupMember, GroupOffset, GroupsAnswer, RemovedAnswer, ResetAnswer,
    ResetOffset, ResetRequest, ResetTo,
};
use base::error::{Code, Error, Leader};
use kafka::Broker;
use kafka::messages::groups::assigned_partitions;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use stream::ErrorCode;
use stream::group::Sender;
use stream::offsets::{Commit, Committed, TopicPartition};

/// Time for the coordinator's answer to a forwarded request.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);

/// The coordinator, if it is another manager and the caller wants the request forwarded.
fn forward_to(call: &ApiRequest, coordinator: Result<i32, ErrorCode>) -> Option<Leader> {
    call.get(&FORWARD).filter(|is_wanted| *is_wanted)?;
    other_manager(call, coordinator.ok()?)
}

/// Refuses a request for a group that another manager coordinates.
fn check_coordinator(call: &ApiRequest, broker: &dyn Broker, group: &str) -> Result<(), Error> {
    check_here(call, broker, group, broker.coordinator(group))
}

fn check_here(
    call: &ApiRequest,
    broker: &dyn Broker,
    group: &str,
    manager: Result<i32, ErrorCode>,
) -> Result<(), Error> {
    let id = manager.map_err(|code| {
        // The first topic of a cluster creates the storage of groups.
        if broker.topics(None).is_empty() {
            unknown(broker, group)
        } else {
            group_error(group, code)
        }
    })?;
    match other_manager(call, id) {
        Some(leader) => Err(not_leader("the consumer groups", leader)),
        None => Ok(()),
    }
}

/// The committed offsets of a group, with all that were acknowledged before.
async fn committed(
    broker: &dyn Broker,
    group: &str,
) -> Result<BTreeMap<TopicPartition, Committed>, Error> {
    let confirmed = broker.confirm_coordinator().await;
    let committed = confirmed.and_then(|()| broker.committed(group));
    committed.map_err(|code| group_error(group, code))
}

pub(crate) async fn list(call: ApiRequest) -> Result<GroupsAnswer, Error> {
    let broker = broker(&call)?;
    if let Some(coordinator) = forward_to(&call, broker.offsets_leader()) {
        let request = Call::<ListGroups>::new()
            .with_some(&LIMIT, call.get(&LIMIT))
            .with_some(&CONTINUE, call.get(&CONTINUE))
            .with_some(&NAME_PREFIX, call.get(&NAME_PREFIX));
        return ask(&call, &coordinator, request, FORWARD_TIMEOUT).await;
    }
    // The leader of the offsets has what all coordinators have saved.
    match check_here(&call, &*broker, "", broker.offsets_leader()) {
        Err(error) if error.code != Code::NotFound => return Err(error),
        _ => {}
    }
    let prefix = call.get(&NAME_PREFIX).unwrap_or_default();
    let groups = broker.groups().into_iter();
    let groups = groups.filter(|(name, _)| name.starts_with(&prefix));
    let groups = groups.map(|(name, group)| {
        let info = GroupInfo {
            name: name.clone(),
            state: group.state.to_owned(),
            members: group.members as u32,
            topics: group.topics.into_iter().collect(),
        };
        (name, info)
    });
    let (groups, next_page) = page(&call, groups)?;
    Ok(GroupsAnswer { groups, next_page })
}

pub(crate) async fn show(call: ApiRequest) -> Result<GroupAnswer, Error> {
    let (broker, name) = (broker(&call)?, call.required(&GROUP));
    if let Some(coordinator) = forward_to(&call, broker.coordinator(&name)) {
        let request = Call::<ShowGroup>::new().with(&GROUP, name);
        return ask(&call, &coordinator, request, FORWARD_TIMEOUT).await;
    }
    check_coordinator(&call, &*broker, &name)?;
    let committed = committed(&*broker, &name).await?;
    let group = broker.describe_group(&name);
    let group = group.map_err(|code| group_error(&name, code))?;
    let group = group.ok_or_else(|| unknown(&*broker, &name))?;

    // The members of a built-in service's group know their topics without its namespace.
    let namespace = stream::topics::namespace_of(&name).unwrap_or_default();
    let with_namespace = |mut place: TopicPartition| {
        if !place.topic.starts_with(namespace) {
            place.topic.insert_str(0, namespace);
        }
        place
    };
    let readers: BTreeMap<TopicPartition, &str> = group
        .members
        .iter()
        .flat_map(|member| {
            let places = assigned_partitions(&member.assignment).into_iter();
            places.map(|place| (with_namespace(place), member.member_id.as_str()))
        })
        .collect();
    let places: BTreeSet<&TopicPartition> = committed.keys().chain(readers.keys()).collect();
    let wanted = places.iter().map(|place| (*place).clone()).collect();
    let extents = extents(&call, &*broker, wanted).await;
    let offsets = places.into_iter().map(|place| {
        let offset = committed.get(place).map(|committed| committed.offset);
        let end = extents.get(place).map(|extent| extent.end);
        GroupOffset {
            topic: place.topic.clone(),
            partition: place.partition.cast_unsigned(),
            offset,
            end_offset: end,
            lag: offset.zip(end).map(|(offset, end)| lag(end, offset)),
            member: readers.get(place).map(|id| (*id).to_owned()),
        }
    });
    let offsets: Vec<GroupOffset> = offsets.collect();
    let behind = offsets.iter().filter(|offset| offset.offset.is_some());
    let total_lag = behind.map(|offset| offset.lag).sum();
    let members = group.members.iter().map(|member| GroupMember {
        id: member.member_id.clone(),
        instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        host: member.client_host.clone(),
    });
    Ok(GroupAnswer {
        members: members.collect(),
        state: group.state.to_owned(),
        assignor: group.protocol.clone(),
        name,
        offsets,
        lag: total_lag,
    })
}

/// Records from the `committed` offset to the `end` of a partition. Clients commit any number.
pub(super) fn lag(end: i64, committed: i64) -> i64 {
    end.saturating_sub(committed.max(0)).max(0)
}

fn unknown(broker: &dyn Broker, name: &str) -> Error {
    let groups = broker.groups();
    not_found("consumer group", name, groups.keys().map(String::as_str))
}

pub(crate) async fn reset(call: ApiRequest, body: ResetRequest) -> Result<ResetAnswer, Error> {
    let (broker, name) = (broker(&call)?, call.required(&GROUP));
    check_coordinator(&call, &*broker, &name)?;
    let group = broker.describe_group(&name);
    let group = group.map_err(|code| group_error(&name, code))?;
    if group.is_some_and(|group| !group.members.is_empty()) {
        return Err(group_error(&name, ErrorCode::NonEmptyGroup));
    }
    let committed = committed(&*broker, &name).await?;
    let places = selected(&*broker, &name, &committed, &body)?;
    let mut offsets = Vec::new();
    for place in places {
        let offset = new_offset(&call, &*broker, &place, body.to).await?;
        offsets.push(ResetOffset {
            before: committed.get(&place).map(|committed| committed.offset),
            topic: place.topic,
            partition: place.partition.cast_unsigned(),
            offset,
        });
    }
    if !body.dry_run {
        let commits = offsets.iter().map(|offset| Commit {
            topic: offset.topic.clone(),
            partition: offset.partition.cast_signed(),
            committed: Committed {
                offset: offset.offset,
                leader_epoch: -1,
                ..Committed::default()
            },
        });
        // As a client that assigns partitions itself.
        let sender = Sender {
            group: name.clone(),
            generation: -1,
            ..Sender::default()
        };
        let committing = broker.commit_offsets(&sender, commits.collect());
        let committed = within(&call, committing).await?;
        committed.map_err(|code| changing_error(&name, code))?;
    }
    Ok(ResetAnswer {
        name,
        offsets,
        dry_run: body.dry_run,
    })
}

/// The partitions whose offsets are set.
fn selected(
    broker: &dyn Broker,
    group: &str,
    committed: &BTreeMap<TopicPartition, Committed>,
    body: &ResetRequest,
) -> Result<Vec<TopicPartition>, Error> {
    let Some(name) = &body.topic else {
        if !body.partitions.is_empty() {
            return Err(invalid("`partitions` needs `topic`"));
        }
        if committed.is_empty() {
            let error = unknown(broker, group);
            return Err(error.hint("name a `topic` to create offsets for a new group"));
        }
        return Ok(committed.keys().cloned().collect());
    };
    let topic = find_topic(broker, name)?;
    let all = 0..topic.partitions.len() as u32;
    let wanted = if body.partitions.is_empty() {
        all.clone().collect()
    } else {
        body.partitions.clone()
    };
    if let Some(wrong) = wanted.iter().find(|partition| !all.contains(partition)) {
        let message = format!("topic {name} has no partition {wrong}");
        return Err(Error::new(Code::NotFound, message)
            .hint(format!("it has {}, from 0", topic.partitions.len())));
    }
    let places = wanted.into_iter().map(|partition| TopicPartition {
        topic: name.clone(),
        partition: partition.cast_signed(),
    });
    Ok(places.collect())
}

async fn new_offset(
    call: &ApiRequest,
    broker: &dyn Broker,
    place: &TopicPartition,
    to: ResetTo,
) -> Result<i64, Error> {
    let time_ms = match to {
        ResetTo::TimeMs(time_ms) => Some(u64::try_from(time_ms).unwrap_or(0)),
        ResetTo::Start | ResetTo::End | ResetTo::Offset(_) => None,
    };
    let shown = show_anywhere(call, broker, place, time_ms).await?;
    let start = shown.partition.start_offset.unwrap_or(0);
    let end = shown.partition.end_offset.unwrap_or(start);
    Ok(match to {
        ResetTo::Start => start,
        ResetTo::End => end,
        ResetTo::Offset(offset) => offset.clamp(start, end),
        ResetTo::TimeMs(_) => shown.found_offset.unwrap_or(end),
    })
}

pub(crate) async fn delete(call: ApiRequest) -> Result<RemovedAnswer, Error> {
    let (broker, name) = (broker(&call)?, call.required(&GROUP));
    check_coordinator(&call, &*broker, &name)?;
    let deleted = within(&call, broker.delete_group(&name)).await?;
    deleted.map_err(|code| match code {
        ErrorCode::GroupIdNotFound => unknown(&*broker, &name),
        code => changing_error(&name, code),
    })?;
    Ok(RemovedAnswer { name })
}

/// The error of a change that may be in a log.
fn changing_error(group: &str, code: ErrorCode) -> Error {
    let error = group_error(group, code);
    if error.retryable && code != ErrorCode::NotCoordinator {
        error.with_unknown_outcome()
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_committed_offset_has_a_lag_between_zero_and_the_end() {
        let lags = [i64::MIN, -1, 4, 11, i64::MAX].map(|committed| super::lag(10, committed));
        assert_eq!(lags, [10, 10, 6, 0, 0]);
    }
}
