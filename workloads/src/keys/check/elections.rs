//! The model of locks and elections: each contender has the key `NAME/LEASE`, and the oldest wins.

use super::responses::{Verdict, expect, expect_denial};
use super::{Judge, model};
use crate::keys::history::{Operation, Outcome, Rejection, Reply, Request, Role, branch};
use crate::keys::prefix_end;
use bytes::Bytes;
use etcd::messages::{self as pb, KeyValue, TargetUnion};

/// The writes that a request may make, each at most once.
pub(super) fn writes(operation: &Operation) -> Vec<pb::Operation> {
    let put = |key: &Bytes, value: &Bytes, lease| {
        pb::Operation::Put(pb::PutRequest {
            key: key.clone(),
            value: value.clone(),
            lease,
            ..Default::default()
        })
    };
    let delete = |key: &Bytes| {
        pb::Operation::DeleteRange(pb::DeleteRangeRequest {
            key: key.clone(),
            ..Default::default()
        })
    };
    let only_if = |key: &Bytes, target, write| {
        pb::Operation::Txn(pb::TxnRequest {
            compare: vec![pb::Compare {
                key: key.clone(),
                target_union: Some(target),
                ..Default::default()
            }],
            success: branch([write]),
            failure: Vec::new(),
        })
    };
    let as_leader = |own: &pb::LeaderKey, write| {
        vec![only_if(
            &own.key,
            TargetUnion::CreateRevision(own.rev),
            write,
        )]
    };
    match &operation.request {
        Request::Campaign(campaign) => {
            let key = contender_key(campaign);
            let mut writes = vec![put(&key, &campaign.value, campaign.lease)];
            // A contender that gives up leaves the queue, unless another one shares its key.
            if operation.response().is_none() {
                writes.push(only_if(&key, TargetUnion::Version(1), delete(&key)));
            }
            writes
        }
        Request::Unlock(key) => vec![delete(key)],
        Request::Proclaim(own, value) => as_leader(own, put(&own.key, value, own.lease)),
        Request::Resign(own) => as_leader(own, delete(&own.key)),
        _ => Vec::new(),
    }
}

impl Judge<'_> {
    pub(super) fn election(&self, revision: i64, operation: &Operation) -> Verdict {
        match (operation.role, &operation.request) {
            (Role::Admin, _) | (Role::Reader, Request::Leader(_) | Request::Observe { .. }) => {}
            _ => return expect_denial(operation),
        }
        let changes = |at| {
            let effects = writes(operation)
                .into_iter()
                .map(|write| model::execute(self.log, at, operation, &write));
            Vec::from_iter(effects.flat_map(|effect| effect.changes))
        };
        match (
            &operation.request,
            operation.response().map(|response| &response.reply),
        ) {
            (Request::Campaign(campaign), Some(Reply::Elected(own))) => {
                let leader = self
                    .leader(&campaign.name, revision)
                    .cloned()
                    .unwrap_or_default();
                let is_described = (&own.name, own.rev, own.lease)
                    == (&campaign.name, leader.create_revision, leader.lease);
                let fits = own.key == contender_key(campaign)
                    && own.key == leader.key
                    && (is_described || campaign.value.is_empty());
                expect(fits, &format!("the winner {leader:?}"))
            }
            (Request::Leader(name) | Request::Observe { name, .. }, Some(Reply::Leader(found))) => {
                if let Request::Observe {
                    after: Some(after), ..
                } = operation.request
                {
                    self.is_next_leader(name, after, revision, operation)?;
                }
                let leader = self.leader(name, revision);
                expect(found.as_ref() == leader, &format!("the leader {leader:?}"))
            }
            (Request::Proclaim(..), Some(_)) => expect(
                changes(revision - 1) == self.log.changes(revision),
                "the new value",
            ),
            (Request::Proclaim(..), None) => {
                let is_deposed = operation.outcome == Outcome::Rejected(Rejection::Precondition);
                expect(
                    is_deposed && changes(revision).is_empty(),
                    "that the caller still leads",
                )
            }
            (Request::Unlock(_) | Request::Resign(_), Some(_)) => {
                expect(changes(revision).is_empty(), "that the key is gone")
            }
            _ => expect(false, "a success"),
        }
    }

    /// An observer gets each leader and each value once, unless their history is compacted.
    fn is_next_leader(
        &self,
        name: &[u8],
        after: i64,
        revision: i64,
        operation: &Operation,
    ) -> Verdict {
        let compacted = self
            .log
            .compacted_max(self.order.revision_max(operation.returned));
        if compacted > after || self.log.has_gap(after, revision) {
            return Ok(());
        }
        let last = self.leader(name, after);
        let is_new = |at: &i64| ![None, last].contains(&self.leader(name, *at));
        let next = (after..=revision).find(is_new);
        expect(
            next == Some(revision),
            &format!("the next leader at {next:?}"),
        )
    }

    fn leader(&self, name: &[u8], revision: i64) -> Option<&KeyValue> {
        let prefix = Bytes::from([name, b"/"].concat());
        let contenders = self
            .log
            .range(prefix.clone(), prefix_end(&prefix), revision);
        contenders.min_by_key(|kv| kv.create_revision)
    }
}

fn contender_key(campaign: &pb::CampaignRequest) -> Bytes {
    [&campaign.name, format!("/{:x}", campaign.lease).as_bytes()]
        .concat()
        .into()
}
