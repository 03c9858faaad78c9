//! Tests of commands and reads, on a store in memory. Those that involve log entries, sessions or
//! two sites are in the crate `state`, and so is the comparison with a reference model.

mod commands;
mod cursors;
mod etcd;
mod namespaces;

use crate::command::*;
use crate::record::{Meta, encode, founded};
use crate::{
    Abort, Batch, CommandContext, HistoryQuery, ReadError, TXN_DEPTH_MAX, check_invariants,
    history, lease, lease_keys, leases, read,
};
use base::error::Refusal;
use base::types::{LeaseId, Revision};
use base::view::{
    APPLIED_KEY, Applied, Error, FORMAT, META_KEY, Memory, Overlay, Writes, full_hash, record_hash,
};
use bytes::Bytes;

/// Number of revisions that are kept without a command to compact.
const HISTORY_REVISIONS: u64 = 1000;

#[derive(Clone)]
enum Op {
    Put(Put),
    Delete(Delete),
    Txn(Txn),
    LeaseGrant(LeaseGrant),
    LeaseRevoke(LeaseRevoke),
    LeaseKeepAlive(LeaseKeepAlive),
    LeaseExpire(LeaseExpire),
    Compact(Compact),
    CompactNamespace(CompactNamespace),
}

/// The results that tests examine; all others are `Other`.
#[derive(Debug, PartialEq)]
enum Done {
    Txn(TxnDone),
    Lease(LeaseDone),
    Refused(Box<Refused>),
    Other,
}

struct Outcome {
    revision: u64,
    done: Option<Done>,
}

/// A store to which commands can be applied.
struct TestState(Memory);

impl TestState {
    fn new() -> Self {
        let meta = encode(&Meta {
            format: FORMAT,
            feature_level: base::feature_level::MAX,
            ..Meta::default()
        });
        let applied = Applied {
            state_hash: record_hash(&META_KEY, &meta),
            ..Applied::default()
        };
        let mut writes = Writes::default();
        writes.set(Bytes::from_static(&META_KEY), Some(meta));
        writes.set(Bytes::from_static(&APPLIED_KEY), Some(encode(&applied)));
        let mut memory = Memory::default();
        memory.write(&writes);
        TestState(memory)
    }

    /// Applies one command as the next entry, and checks the state hash and the invariants.
    fn op(&mut self, op: Op) -> Outcome {
        let (meta, mut applied) = founded(&self.0).unwrap();
        applied.index += 1;
        let meta_before = encode(&meta);
        let mut over = Overlay::new(&self.0, applied.state_hash);
        let mut batch = Batch {
            over: &mut over,
            meta,
        };
        let is_compaction = matches!(op, Op::Compact(_));
        let (result, _) = batch.run(applied.index, 0, |batch, at| execute(batch, at, op));
        let done = match result {
            Ok(done) => done,
            Err(Abort::Refused(refused)) => Done::Refused(refused),
            Err(Abort::Error(error)) => panic!("{error:?}"),
        };
        batch
            .sweep(applied.index, HISTORY_REVISIONS, is_compaction)
            .unwrap();
        let (revision, meta) = (batch.meta.revision, encode(&batch.meta));
        over.replace(
            Bytes::from_static(&META_KEY),
            Some(&meta_before[..]),
            Some(meta),
        );
        applied.state_hash = over.hash();
        let mut writes = over.into_writes();
        writes.set(Bytes::from_static(&APPLIED_KEY), Some(encode(&applied)));
        self.0.write(&writes);
        assert_eq!(full_hash(&self.0).unwrap(), applied.state_hash);
        check_invariants(&self.0).unwrap();
        Outcome {
            revision,
            done: Some(done),
        }
    }

    fn get(&self, key: &'static str, revision: u64) -> Option<KeyValue> {
        let get = Get {
            key: key.into(),
            revision,
            ..Get::default()
        };
        read(&self.0, &get, 10).unwrap().0.kvs.pop()
    }
}

fn execute(batch: &mut Batch<'_, '_>, at: &mut CommandContext, op: Op) -> Result<Done, Abort> {
    match op {
        Op::Put(put) => batch.put_command(at, &put).map(|_| Done::Other),
        Op::Delete(delete) => batch.delete_command(at, &delete).map(|_| Done::Other),
        Op::Txn(txn) => batch.txn_command(at, &txn).map(Done::Txn),
        Op::LeaseGrant(grant) => batch.lease_grant(at, &grant).map(Done::Lease),
        Op::LeaseRevoke(revoke) => batch.lease_revoke(at, &revoke).map(|_| Done::Other),
        Op::LeaseKeepAlive(alive) => batch.lease_keep_alive(&alive).map(Done::Lease),
        Op::LeaseExpire(expire) => batch.lease_expire(at, &expire).map(|()| Done::Other),
        Op::CompactNamespace(compact) => batch.compact_namespace(&compact).map(|_| Done::Other),
        Op::Compact(compact) => batch.compact(&compact).map(|()| Done::Other),
    }
}

fn put(key: &'static str, value: &'static str) -> Put {
    Put {
        key: key.into(),
        value: value.into(),
        ..Put::default()
    }
}

fn delete(key: &'static str) -> Delete {
    Delete {
        key: key.into(),
        ..Delete::default()
    }
}

fn txn(success: Vec<TxnStep>) -> Op {
    let success = success.into_iter();
    Op::Txn(Txn {
        success: success.map(|step| TxnOp { step: Some(step) }).collect(),
        ..Txn::default()
    })
}

fn refusal(outcome: &Outcome) -> Option<Refusal> {
    match &outcome.done {
        Some(Done::Refused(refused)) => Some(refused.reason()),
        _ => None,
    }
}

fn lease_of(outcome: &Outcome) -> u64 {
    match &outcome.done {
        Some(Done::Lease(done)) => done.id,
        other => panic!("not a lease: {other:?}"),
    }
}

fn grant(machine: &mut TestState) -> u64 {
    lease_of(&machine.op(Op::LeaseGrant(LeaseGrant {
        ttl_ms: 5000,
        id: 0,
    })))
}
