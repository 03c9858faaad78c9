//! Finds out whether this replica has writes that its group has lost ([`block::lineage`]).
//!
//! Raft notices that only if the logs overlap with different terms. Otherwise a resync, or the next
//! entries, would mix two histories in one image. So a replica asks its leader before each resync,
//! and whenever it has caught up. If the leader lacks its writes, the process gives up its log, and
//! `quarantine` keeps the replica.

use crate::context::{Context, Replica, Service};
use crate::resync::{internal, local_replica, wait_until_applied, with_machine};
use base::error::{Code, Error};
use base::sync::lock;
use base::types::{Consistency, GroupId, NodeId};
use block::{Ancestry, Lineage};
use bytes::Bytes;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Succeeds unless `source` lacks writes of this replica, or cannot tell now.
pub(crate) async fn check(
    context: &Context,
    replica: &Replica,
    source: NodeId,
) -> Result<(), Error> {
    let group = replica.group;
    if replica.status.borrow().header.attachment.epoch == 0 {
        return Ok(());
    }
    let raft = context.groups.status(group).await?;
    if raft.has_state {
        wait_until_applied(context, replica, raft.commit_index).await;
    }

    let summary = with_machine(context, replica, |machine| Ok(machine.summary())).await?;
    match ask(context, group, source, &summary).await {
        Ok(Ancestry::HasAll | Ancestry::Unknown) => Ok(()),
        Ok(Ancestry::LacksWrites) => {
            let reason = format!(
                "group {group}: this replica has committed writes that node {source} lacks: a \
                 disk has lost writes, or was restored from an old copy"
            );
            lock(&context.divergence).get_or_insert(reason.clone());
            context.fail(reason.clone());
            Err(internal(reason))
        }
        // Version 0.2 does not know the request.
        Err(error) if error.code == Code::InvalidArgument => Ok(()),
        Err(error) => Err(error),
    }
}

/// Checks the replica with its leader whenever it has caught up.
pub(crate) async fn run(context: Arc<Context>, replica: Arc<Replica>) {
    loop {
        replica.has_caught_up.notified().await;
        loop {
            let leader = context.leader(replica.group);
            if leader == context.me || check(&context, &replica, leader).await.is_ok() {
                break;
            }
            context.env.clock.sleep(RETRY_PAUSE).await;
        }
    }
}

/// Whether the group has the writes in `summary`, according to its replica on `node`.
pub(crate) async fn ask(
    context: &Context,
    group: GroupId,
    node: NodeId,
    summary: &Lineage,
) -> Result<Ancestry, Error> {
    if summary.is_empty() {
        return Ok(Ancestry::HasAll);
    }
    if node == context.me {
        return compare(context, group, summary.clone()).await;
    }

    let request = summary.encode_to_vec();
    let response = context.call(node, group, Service::Divergence, &request);
    let number = i32::decode(response.await?).map_err(internal)?;
    Ancestry::try_from(number).map_err(internal)
}

pub(crate) async fn on_peer_request(
    context: Arc<Context>,
    group: GroupId,
    request: Bytes,
) -> Result<Bytes, Error> {
    let summary = Lineage::decode(request).map_err(internal)?;
    let ancestry = compare(&context, group, summary).await?;
    Ok(i32::from(ancestry).encode_to_vec().into())
}

async fn compare(context: &Context, group: GroupId, summary: Lineage) -> Result<Ancestry, Error> {
    let replica = local_replica(context, group)?;
    let compare_applied = |summary: Lineage| {
        with_machine(context, &replica, move |machine| {
            Ok(machine.ancestry(&summary))
        })
    };
    if compare_applied(summary.clone()).await? == Ancestry::HasAll {
        return Ok(Ancestry::HasAll);
    }

    // The other replica may just have been faster.
    let caught_up = (context.groups).wait_for_read(group, Consistency::Linearizable);
    caught_up.await.map_err(internal)?;
    compare_applied(summary).await
}
