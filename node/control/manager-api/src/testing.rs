//! Example values, and an environment, for tests of other crates.

mod clock;

pub use clock::env;

use super::{Condition, MemberStatus, Status};
use base::feature_level::Release;
use base::member::Member;
use base::types::{ClusterId, ClusterOrigin, Incarnation, Index, NodeId, Revision, Role, Term};

/// The status of a healthy leader. Its addresses are invalid on purpose: a client under test
/// follows them, and must not reach a real server on this machine.
pub fn status() -> Status {
    let member = |id: u64, role| MemberStatus {
        member: Member {
            id,
            name: format!("n{id}"),
            peer: format!("n{id}.invalid:7000"),
            http: format!("n{id}.invalid:8000"),
            incarnation: 7,
            replaces: 0,
            token: 0,
            etcd: String::new(),
        },
        role,
        match_index: Some(Index(4)),
        replication_lag: Some(0),
        active: Some(true),
        release: Some(Release {
            version: "1.2.3".to_owned(),
            level_max: 1,
        }),
        refusal: None,
    };
    Status {
        cluster_id: ClusterId(0xabc),
        created: Some(ClusterOrigin {
            requires_auth: false,
            at_ms: 1_795_359_845_000,
            by: vec!["n1".to_owned(), "n2".to_owned()],
        }),
        id: NodeId(1),
        name: "n1".to_owned(),
        incarnation: Incarnation(7),
        condition: Condition::Running,
        role: Role::Leader,
        term: Term(2),
        leader: NodeId(1),
        commit_index: Index(4),
        applied_index: Index(4),
        last_index: Index(4),
        first_index: Index(1),
        revision: Revision(0),
        compacted_revision: Revision(0),
        history_from: Revision(1),
        namespaces: Default::default(),
        key_count: 0,
        is_passive: false,
        feature_level: base::feature_level::MAX,
        store_bytes: 0,
        members: vec![member(1, Role::Leader), member(2, Role::Learner)],
        read_only: false,
        is_disk_stalled: false,
        cannot_call_leader: false,
        no_snapshot: None,
        partitions_lost: None,
        older_cluster: None,
        conflicting_log: None,
        elections: 1,
        state_hash: "00".to_owned(),
    }
}
