//! Groups of the classic protocol, and the administration of all groups.

use super::{code, distinct};
use crate::messages::NO_OPERATIONS;
use crate::messages::groups::*;
use crate::request::Header;
use crate::server::Context;
use bytes::Bytes;
use identity::permissions::Kind::Group;
use std::collections::BTreeSet;
use stream::ErrorCode;
use stream::group::{Answer, Join, Sender};

pub(crate) async fn join(
    context: &Context,
    header: &Header,
    request: JoinGroupRequest,
) -> JoinGroupResponse {
    let refused = |code: ErrorCode, member_id| JoinGroupResponse {
        error_code: code.number(),
        member_id,
        ..JoinGroupResponse::default()
    };
    if let Err(code) = header.caller.may_operate(Group, &request.group_id) {
        return refused(code, String::new());
    }
    let positive = |number: i32| u64::try_from(number).unwrap_or(0);
    let protocols = request.protocols.into_iter();
    let answer = context.groups.join_group(Join {
        group: request.group_id,
        member_id: request.member_id.clone(),
        instance_id: request.group_instance_id,
        client_id: header.envelope.client_id.clone(),
        client_host: client_host(header),
        session_ms: positive(request.session_timeout_ms),
        rebalance_ms: positive(request.rebalance_timeout_ms),
        protocol_type: request.protocol_type,
        protocols: protocols
            .map(|protocol| (protocol.name, copy(&protocol.metadata)))
            .collect(),
        knows_id_first: header.envelope.version >= 4,
        can_skip_assignment: header.envelope.version >= 9,
    });
    match answer.await {
        Answer::Joined(joined) => JoinGroupResponse {
            generation_id: joined.generation,
            protocol_type: Some(joined.protocol_type),
            protocol_name: Some(joined.protocol),
            leader: joined.leader,
            skip_assignment: joined.skips_assignment,
            member_id: joined.member_id,
            members: joined
                .members
                .into_iter()
                .map(|(member_id, group_instance_id, metadata)| JoinGroupMember {
                    member_id,
                    group_instance_id,
                    metadata,
                })
                .collect(),
            ..JoinGroupResponse::default()
        },
        Answer::MemberIdRequired(id) => refused(ErrorCode::MemberIdRequired, id),
        Answer::Refused(code) => refused(code, request.member_id),
        Answer::Synced(_) => unreachable!("a join is answered as a join"),
    }
}

/// Copies what the group keeps: a part of the request would keep all of it in memory.
fn copy(part: &Bytes) -> Bytes {
    Bytes::copy_from_slice(part)
}

/// The client's address without its port, as Kafka shows it.
pub(super) fn client_host(header: &Header) -> String {
    let address = header.session.peer.as_str();
    format!(
        "/{}",
        address.rsplit_once(':').map_or(address, |(host, _)| host)
    )
}

pub(crate) async fn sync(
    context: &Context,
    header: &Header,
    request: SyncGroupRequest,
) -> SyncGroupResponse {
    let sender = Sender {
        group: request.group_id,
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        generation: request.generation_id,
    };
    let plan = request.assignments.into_iter();
    let plan = plan.map(|assignment| (assignment.member_id, copy(&assignment.assignment)));
    let plan = plan.collect();
    let answer = match header.caller.may_operate(Group, &sender.group) {
        Ok(()) => context.groups.sync_group(sender, plan).await,
        Err(code) => Answer::Refused(code),
    };
    match answer {
        Answer::Synced(synced) => SyncGroupResponse {
            protocol_type: Some(synced.protocol_type),
            protocol_name: Some(synced.protocol),
            assignment: synced.assignment,
            ..SyncGroupResponse::default()
        },
        Answer::Refused(code) => SyncGroupResponse {
            error_code: code.number(),
            ..SyncGroupResponse::default()
        },
        Answer::Joined(_) | Answer::MemberIdRequired(_) => {
            unreachable!("a sync is answered as a sync")
        }
    }
}

pub(crate) async fn heartbeat(
    context: &Context,
    header: &Header,
    request: HeartbeatRequest,
) -> HeartbeatResponse {
    let sender = Sender {
        group: request.group_id,
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        generation: request.generation_id,
    };
    let heard = match header.caller.may_operate(Group, &sender.group) {
        Ok(()) => context.groups.heartbeat(&sender).await,
        refused => refused,
    };
    HeartbeatResponse {
        error_code: code(&heard),
        ..HeartbeatResponse::default()
    }
}

pub(crate) async fn leave(
    context: &Context,
    header: &Header,
    request: LeaveGroupRequest,
) -> LeaveGroupResponse {
    let is_single = header.envelope.version < 3;
    let members = request
        .members
        .into_iter()
        .map(|member| (member.member_id, member.group_instance_id));
    let members = Vec::from_iter(members.chain(is_single.then_some((request.member_id, None))));
    let results = match header.caller.may_operate(Group, &request.group_id) {
        Ok(()) => {
            context
                .groups
                .leave_group(&request.group_id, &members)
                .await
        }
        Err(code) => Err(code),
    };
    let left = members.into_iter().zip(results.iter().flatten());
    let left = left.map(|((member_id, group_instance_id), result)| LeftMember {
        member_id,
        group_instance_id,
        error_code: code(result),
    });
    LeaveGroupResponse {
        error_code: match results.as_deref() {
            Ok([result]) if is_single => code(result),
            _ => code(&results),
        },
        members: left.collect(),
        ..LeaveGroupResponse::default()
    }
}

pub(crate) async fn describe(
    context: &Context,
    header: &Header,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let names = distinct(request.groups, String::clone);
    let groups = names.into_iter().map(|group_id| {
        let allowed = header.caller.may_read(Group, &group_id);
        let described = allowed.and_then(|()| context.broker.describe_group(&group_id));
        let is_missing = described == Ok(None) && header.envelope.version >= 6;
        let error_code = if is_missing {
            ErrorCode::GroupIdNotFound.number()
        } else {
            code(&described)
        };
        let Some(group) = described.ok().flatten() else {
            return DescribedGroup {
                error_code,
                group_id,
                group_state: "Dead".to_owned(),
                ..DescribedGroup::default()
            };
        };
        let members = group.members.into_iter().map(|member| DescribedMember {
            member_id: member.member_id,
            group_instance_id: member.instance_id,
            client_id: member.client_id,
            client_host: member.client_host,
            member_metadata: member.metadata,
            member_assignment: member.assignment,
        });
        DescribedGroup {
            error_code,
            error_message: None,
            group_id,
            group_state: group.state.to_owned(),
            protocol_type: group.protocol_type,
            protocol_data: group.protocol,
            members: members.collect(),
            authorized_operations: NO_OPERATIONS,
        }
    });
    DescribeGroupsResponse {
        groups: groups.collect(),
        ..DescribeGroupsResponse::default()
    }
}

pub(crate) async fn list(
    context: &Context,
    header: &Header,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    let [states, types] = [request.states_filter, request.types_filter]
        .map(|names| BTreeSet::from_iter(names.iter().map(|name| name.to_lowercase())));
    let passes = |filter: &BTreeSet<String>, name: &str| {
        filter.is_empty() || filter.contains(&name.to_lowercase())
    };
    let mut groups = context.broker.groups();
    // Clients ask all brokers, and some describe a group where it was listed.
    groups.retain(|name, _| header.caller.sees(Group, name) && context.broker.is_coordinator(name));
    let groups = groups.into_iter().filter_map(|(group_id, group)| {
        let is_wanted = passes(&states, group.state) && passes(&types, group.group_type);
        is_wanted.then(|| ListedGroup {
            group_id,
            group_type: group.group_type.to_owned(),
            protocol_type: group.protocol_type,
            group_state: group.state.to_owned(),
        })
    });
    ListGroupsResponse {
        groups: groups.collect(),
        ..ListGroupsResponse::default()
    }
}

pub(crate) async fn delete(
    context: &Context,
    header: &Header,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let mut response = DeleteGroupsResponse::default();
    for group_id in request.groups_names {
        let error_code = match header.caller.may_operate(Group, &group_id) {
            Ok(()) => code(&context.broker.delete_group(&group_id).await),
            Err(code) => code.number(),
        };
        response.results.push(DeletedGroup {
            group_id,
            error_code,
        });
    }
    response
}
