//! Renews the lease of an idle writer without an entry in the log, and so without a sync.
//!
//! [`block::lease`] explains why that fences exactly as an entry does. All members must grant the
//! renewal, with logs that end at the same applied entry. So they agree on who the members are, and
//! none of them has the `Attach` of a successor.

use crate::context::{Context, Service};
use crate::resync::{internal, local_replica};
use base::error::{Code, Error};
use base::sync::lock;
use base::types::{GroupId, Index};
use block::{Attachment, Verdict};
use block_store::Status;
use bytes::Bytes;
use futures::future::{try_join, try_join_all};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;

/// The members may take one in so many parts of the lease. Enough is left for the log then.
const TIMEOUT_SHARE: u32 = 16;

#[derive(Clone, Copy, PartialEq, Message)]
struct Renewal {
    #[prost(message, required, tag = "1")]
    writer: Attachment,
    /// The last entry of the writer's replica.
    #[prost(uint64, tag = "2")]
    index: u64,
}

/// Returns the encoded outcome. None: the renewal must go through the log.
pub(crate) async fn renew(context: &Context, group: GroupId, writer: Attachment) -> Option<Bytes> {
    let image = context.replica(group)?.status.borrow().clone();
    let members = &image.members;
    if !members.contains(&context.me) || !members.iter().all(|node| context.is_reachable(*node)) {
        return None;
    }

    let renewal = Renewal {
        writer,
        index: image.applied.0,
    };
    let request = renewal.encode_to_vec();
    let peers = members.iter().filter(|node| **node != context.me);
    let calls = peers.map(|peer| context.call(*peer, group, Service::Renewal, &request));
    let granting = try_join(grant(context, group, renewal), try_join_all(calls));

    let timeout = Duration::from_millis(image.header.lease_ms.into()) / TIMEOUT_SHARE;
    let granted = context.env.clock.timeout(timeout, granting).await;
    granted.ok()?.ok()?;
    assert!(
        image.header.is_writer(writer),
        "this replica has granted it"
    );
    Some(image.header.outcome(Verdict::Applied))
}

pub(crate) async fn on_peer_request(
    context: Arc<Context>,
    group: GroupId,
    request: Bytes,
) -> Result<Bytes, Error> {
    let renewal = Renewal::decode(request).map_err(internal)?;
    grant(&context, group, renewal).await?;
    Ok(Bytes::new())
}

async fn grant(context: &Context, group: GroupId, renewal: Renewal) -> Result<(), Error> {
    let replica = local_replica(context, group)?;
    let Status {
        applied, header, ..
    } = *replica.status.borrow();

    // The timer comes first. An `Attach` that it has missed is then seen in the log.
    let now = context.env.clock.now();
    let is_granted = applied == Index(renewal.index)
        && lock(&replica.lease).grant(renewal.writer, &header, now)
        && context.groups.status(group).await?.last_index == applied;
    if !is_granted {
        return Err(Error::new(Code::Conflict, "the volume is not idle"));
    }
    Ok(())
}
