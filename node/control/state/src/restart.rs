//! Turns the state of one cluster into the first state of a new one, after a restore.
//!
//! Numbers that the old cluster may have given out after the restored entry must not return with
//! another meaning: a client may still know a revision, a worker a task. So every counter continues
//! after a gap that is larger than what a cluster can use between the backup and its end. Ids of
//! services, workers, tokens, leases and sessions are indexes of entries, so the gap in the log
//! covers them.
//!
//! The same state may be restored several times. A client of the first new cluster must not find
//! its session in the second one, so each gap also has a random part.

use super::apply::Batch;
use super::conf::members;
use access::Holder;
use base::member::Member;
use base::records::EntryContext;
use base::types::{ClusterId, Index, NodeId, Term};
use base::view::{Error, View, Writes};
use cluster_types::backup::RestoredFrom;
use raft::eraftpb::ConfState;

/// Entries, and revisions, that a restored cluster skips at least: 115 days at 100,000 writes per
/// second.
const INDEX_MARGIN: u64 = 1_000_000_000_000;
/// Random part of these gaps. Numbers stay exact in JSON (below 2^53) for 80 restores, each from a
/// backup of the cluster before.
const INDEX_SPREAD: u64 = 100 * INDEX_MARGIN;
const _: () = assert!(80 * (INDEX_MARGIN + INDEX_SPREAD) < 1 << 53);
/// Task ids that it skips at least: 115 days at 100 tasks per second.
const TASK_MARGIN: u64 = 1_000_000_000;
const TASK_SPREAD: u64 = 1_000 * TASK_MARGIN;
/// Member ids that it skips at least.
const MEMBER_MARGIN: u64 = 1_000;
const MEMBER_SPREAD: u64 = 1_000 * MEMBER_MARGIN;
/// Terms that it skips: 11 days with an election each second. Only managers of the same cluster
/// compare terms.
const TERM_MARGIN: u64 = 1_000_000;

/// How many numbers a new cluster skips.
#[derive(Clone, Copy, Debug)]
pub struct Gaps {
    index: u64,
    revision: u64,
    task: u64,
    member: u64,
}

impl Gaps {
    /// Gaps for one restore. `random` returns random numbers.
    pub fn new(mut random: impl FnMut() -> u64) -> Self {
        let mut gap = |margin: u64, spread: u64| margin + random() % spread;
        Gaps {
            index: gap(INDEX_MARGIN, INDEX_SPREAD),
            revision: gap(INDEX_MARGIN, INDEX_SPREAD),
            task: gap(TASK_MARGIN, TASK_SPREAD),
            member: gap(MEMBER_MARGIN, MEMBER_SPREAD),
        }
    }
}

/// What a new cluster does not take from the old one.
pub struct Restart {
    pub cluster_id: ClusterId,
    pub gaps: Gaps,
    /// The members. Their ids are set here. The first one is the only voter; the others are
    /// learners, which become voters when they have copied the state.
    pub members: Vec<Member>,
    /// Wall clock, milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The first member's key, and the data key of the secrets, sealed for it. None: lost.
    pub data_key: Option<Holder>,
    /// Whether workers of the old cluster may register at once.
    pub adopts_workers: bool,
    /// For a forced recovery: the message of its event.
    pub recovery: Option<String>,
}

/// The first position and members of a new cluster.
pub struct Restarted {
    /// Changes of the records, from the old state to the new one.
    pub writes: Writes,
    /// Position from which the new log continues.
    pub position: (Index, Term),
    pub members: Vec<Member>,
    pub from: RestoredFrom,
}

/// The id of the first member that [`restart`] will choose for this state.
pub fn first_member_after(view: &dyn View, gaps: Gaps) -> Result<NodeId, Error> {
    let batch = Batch::new(view)?;
    Ok(NodeId(batch.meta.next_node_id.saturating_add(gaps.member)))
}

/// Computes the first state of a new cluster from the last state of another one.
pub fn restart(view: &dyn View, new: Restart) -> Result<Restarted, Error> {
    let (former, gaps) = (members(view)?, new.gaps);
    let mut batch = Batch::new(view)?;
    if batch.meta.phase().is_installing() {
        let why =
            "this backup was taken while the standby was replacing its keys: use another backup";
        return Err(Error::corrupt(why));
    }
    if batch.meta.site.is_some() {
        batch.set_site(None)?;
    }
    let restored = RestoredFrom {
        cluster: ClusterId(batch.meta.cluster_id),
        index: Index(batch.applied.index),
        time_ms: new.time_ms,
        adopts_workers: new.adopts_workers,
    };
    let index = batch.applied.index.saturating_add(gaps.index);
    let term = Term(batch.applied.term.saturating_add(TERM_MARGIN));
    (batch.applied.index, batch.applied.term) = (index, term.0);

    for member in former {
        batch.set_member(member.id, None)?;
    }
    let first = batch.meta.next_node_id.saturating_add(gaps.member);
    let mut members = new.members;
    for (id, member) in (first..).zip(&mut members) {
        member.id = id;
        // A learner with a token becomes a voter without an operator. No token has this id.
        member.token = if id == first { 0 } else { index };
        batch.set_member(id, Some(member))?;
    }
    let at = EntryContext {
        index,
        term,
        time_ms: new.time_ms,
        feature_level: batch.meta.level(),
    };

    batch.change_cluster(|state| {
        state.restart(restored, gaps.task, NodeId(first), new.data_key, at);
        state.change_access(index, |access| access.restore_machine_keys(&members, at));
        if let Some(message) = new.recovery {
            state.record_recovery(message, at);
        }
    })?;

    let meta = &mut batch.meta;
    meta.cluster_id = new.cluster_id.0;
    meta.next_node_id = first + members.len() as u64;
    meta.conf = ConfState {
        voters: vec![first],
        learners: members[1..].iter().map(|member| member.id).collect(),
        ..ConfState::default()
    };
    meta.conf_index = index;
    meta.read_only_until_ms = 0;
    meta.revision = meta.revision.saturating_add(gaps.revision);
    // A watch that continues from a revision of the old cluster may have seen changes that the
    // restored state lacks. It must read the keys again.
    meta.compacted = meta.revision;
    Ok(Restarted {
        writes: batch.finish(),
        position: (Index(index), term),
        members,
        from: restored,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{ClusterOp, Command, Limits, Op};
    use crate::{Entry, Genesis, genesis, meta};
    use base::records::JsonCommand;
    use base::types::Revision;
    use base::view::{Memory, applied, full_hash};
    use kv::command::Put;
    use kv::{HistoryQuery, ReadError, history};

    fn member(name: &str) -> Member {
        Member {
            name: name.to_owned(),
            ..Member::default()
        }
    }

    /// A cluster with a key and a volume.
    fn cluster() -> Memory {
        let mut memory = Memory::default();
        memory.write(&genesis(&Genesis {
            cluster_id: ClusterId(7),
            members: vec![Member {
                id: 1,
                ..member("n1")
            }],
            limits: Limits {
                sessions_max: 10,
                history_revisions: 100,
            },
            position: (Index(1), Term(1)),
        }));
        let volume = fleet::Command::VolumeCreate {
            name: "data".to_owned(),
            worker: None,
            stack: None,
        };
        let json = volume.to_json();
        apply(&mut memory, 2, 3, Op::Cluster(ClusterOp { json }));
        apply(&mut memory, 3, 3, put("a"));
        memory
    }

    fn put(key: &str) -> Op {
        Op::Put(Put {
            key: key.to_owned().into(),
            ..Put::default()
        })
    }

    fn apply(memory: &mut Memory, index: u64, term: u64, op: Op) {
        let command = Command {
            op: Some(op),
            ..Command::default()
        };
        let payload = prost::Message::encode_to_vec(&command).into();
        let mut batch = Batch::new(memory).unwrap();
        let entry = Entry {
            index: Index(index),
            term: Term(term),
            payload,
        };
        batch.apply(&entry).unwrap();
        let writes = batch.finish();
        memory.write(&writes);
    }

    /// Restores `memory` with this random number.
    fn restored(memory: &mut Memory, random: u64) -> Restarted {
        let restart_with = Restart {
            cluster_id: ClusterId(8),
            gaps: Gaps::new(|| random),
            members: vec![member("n1"), member("n2")],
            time_ms: 5,
            data_key: None,
            adopts_workers: false,
            recovery: None,
        };
        let restarted = restart(memory, restart_with).unwrap();
        memory.write(&restarted.writes);
        restarted
    }

    /// A client of one of them may reach the other one with its session and revisions.
    #[test]
    fn two_clusters_restored_from_one_backup_give_out_different_numbers() {
        let mut clusters = [cluster(), cluster()];
        let numbers = [5, 6_000_000_000_007].map(|random| {
            let memory = &mut clusters[usize::from(random != 5)];
            let members = restored(memory, random).members;
            let position = applied(memory).unwrap().unwrap();
            let cluster = crate::ClusterState::load(memory).unwrap();
            let revision = meta(memory).unwrap().unwrap().revision;
            [
                position.index,
                revision,
                cluster.fleet.view.next_task.0,
                members[0].id,
            ]
        });
        for (number, other) in numbers[0].iter().zip(numbers[1]) {
            assert_ne!(*number, other, "{numbers:?}");
        }
    }

    #[test]
    fn restored_state_continues_above_all_numbers_of_the_old_cluster() {
        let mut memory = cluster();
        let before = meta(&memory).unwrap().unwrap();
        let first = first_member_after(&memory, Gaps::new(|| 9)).unwrap();
        let restarted = restored(&mut memory, 9);
        let position = applied(&memory).unwrap().unwrap();
        assert_eq!(position.state_hash, full_hash(&memory).unwrap());
        assert_eq!(
            restarted.position,
            (Index(position.index), Term(position.term))
        );
        assert!(position.index > 3 + INDEX_MARGIN - 1 && position.term > TERM_MARGIN);

        let after = meta(&memory).unwrap().unwrap();
        assert_eq!((after.cluster_id, after.keys), (8, before.keys));
        assert!(after.revision >= before.revision + INDEX_MARGIN);
        let all = members(&memory).unwrap();
        assert_eq!(all, restarted.members, "former members are gone");
        assert_eq!(all[0].id, first.0);
        assert_eq!(after.conf.voters, [first.0]);
        assert_eq!(after.conf.learners, [first.0 + 1]);
        assert!(after.next_node_id > first.0 + 1);
        let cluster = crate::ClusterState::load(&memory).unwrap();
        assert!(cluster.fleet.view.volumes.contains_key("data"));
        assert!(cluster.fleet.view.next_task.0 >= 1_000_000_000);
        let from = cluster.backup.restored.unwrap();
        assert_eq!((from.cluster, from.index), (ClusterId(7), Index(3)));
        // Workers that this cluster has not adopted may belong to the next one.
        let mut next = memory.clone();
        restored(&mut next, 9);
        let former = crate::ClusterState::load(&next).unwrap().backup.former;
        assert!(former.into_iter().eq([ClusterId(7), ClusterId(8)]));

        // The new log continues, and the history that clients have seen is gone.
        apply(&mut memory, position.index + 1, position.term, put("b"));
        assert_eq!(
            applied(&memory).unwrap().unwrap().state_hash,
            full_hash(&memory).unwrap()
        );
        let next = Revision(before.revision + 1);
        let watched = history(&memory, &HistoryQuery::new(next, "a", ""), 10);
        assert!(matches!(watched, Err(ReadError::Compacted { .. })));
    }
}
