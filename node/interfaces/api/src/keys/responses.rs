//! Builds the JSON types of keys and of the cluster from outcomes and from the node's status.

use api_types::cluster::{ClusterAnswer, MemberInfo};
use api_types::header::{ReadHeader, WriteHeader};
use api_types::kv::{DeleteResult, PutResult, RangeResult, Record};
use api_types::text::to_text;
use base::types::{Incarnation, Index, LeaseId, NodeId, Revision};
use kv::command::{DeleteDone, GetDone, KeyValue, PutDone};
use manager_api::{MemberStatus, ReadFreshness, Status};
use state::command::Outcome;

pub(crate) fn record(kv: &KeyValue) -> Record {
    let (value, value_base64) = to_text(&kv.value);
    Record {
        value,
        value_base64,
        ..key_of(kv)
    }
}

/// A record without its value.
pub(crate) fn key_of(kv: &KeyValue) -> Record {
    let (key, key_base64) = to_text(&kv.key);
    Record {
        key,
        key_base64,
        value: None,
        value_base64: None,
        version: kv.version,
        create_revision: Revision(kv.create_revision),
        mod_revision: Revision(kv.mod_revision),
        lease: LeaseId(kv.lease),
    }
}

pub(crate) fn write_header(outcome: &Outcome) -> WriteHeader {
    WriteHeader {
        revision: Revision(outcome.revision),
        index: Index(outcome.index),
        replayed: outcome.replayed,
        partial: outcome.is_partial,
    }
}

pub(crate) fn read_header(stamp: ReadFreshness) -> ReadHeader {
    ReadHeader {
        revision: stamp.revision,
        applied_index: stamp.applied_index,
        age_ms: stamp.age_ms,
    }
}

pub(crate) fn put_result(done: &PutDone) -> PutResult {
    PutResult {
        version: done.version,
        create_revision: Revision(done.create_revision),
        prev: done.prev.as_ref().map(record),
    }
}

pub(crate) fn delete_result(done: &DeleteDone) -> DeleteResult {
    DeleteResult {
        deleted: done.deleted,
        prev: done.prev.iter().map(record).collect(),
        more: done.more,
    }
}

pub(crate) fn range_result(done: &GetDone, keys_only: bool) -> RangeResult {
    let record = if keys_only { key_of } else { record };
    RangeResult {
        kvs: done.kvs.iter().map(record).collect(),
        more: done.more,
        count: done.count,
    }
}

pub(crate) fn member_info(status: &MemberStatus) -> MemberInfo {
    let member = &status.member;
    MemberInfo {
        id: NodeId(member.id),
        name: member.name.clone(),
        peer: member.peer.clone(),
        http: member.http.clone(),
        incarnation: Incarnation(member.incarnation),
        role: status.role,
        match_index: status.match_index,
        replication_lag: status.replication_lag,
        active: status.active,
        release: status.release.clone(),
    }
}

pub(crate) fn cluster_answer(status: &Status) -> ClusterAnswer {
    ClusterAnswer {
        cluster_id: status.cluster_id,
        created: status.created.clone(),
        id: status.id,
        name: status.name.clone(),
        leader: status.leader,
        term: status.term,
        commit_index: status.commit_index,
        applied_index: status.applied_index,
        revision: status.revision,
        feature_level: status.feature_level,
        members: status.members.iter().map(member_info).collect(),
    }
}
