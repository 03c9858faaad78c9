//! How much more a mounted volume may hold, by the free space of its replicas.
//!
//! A block device cannot refuse a write without breaking the file system on it. So the limit is
//! enforced above: the writer's worker asks here, and tells ext4, which returns `ENOSPC`. Each
//! replica has its own account of its disk ([`Ledger`]).
//!
//! The volumes of a stack each see an equal part of its space, so together they cannot exceed it.
//! Two stacks can still take the common space at the same moment. If one has written far too much
//! that way, its writes wait, and those of the others go on.

use crate::context::{Context, Service};
use crate::resync::{internal, local_replica};
use base::disk_space::{Holding, Ledger, Reserves};
use base::error::Error;
use base::sync::lock;
use base::types::GroupId;
use bytes::Bytes;
use futures::future::{join, join_all};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A task does not start before its volume has a limit, so a slow replica is not waited for.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Space {
    ledger: Mutex<Ledger<GroupId>>,
    /// The used space of each file system, as its writer has last reported it.
    used_bytes: Mutex<BTreeMap<GroupId, u64>>,
    /// The volumes of this machine's devices whose writes must wait.
    overdrawn: Mutex<BTreeSet<GroupId>>,
}

impl Space {
    pub(crate) fn is_overdrawn(&self, group: GroupId) -> bool {
        lock(&self.overdrawn).contains(&group)
    }
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Usage {
    #[prost(uint64, tag = "1")]
    used_bytes: u64,
}

/// What one replica can give to a volume.
#[derive(Clone, Copy, PartialEq, Message)]
struct Offer {
    /// See [`Ledger::allowance`].
    #[prost(uint64, tag = "1")]
    allowance_bytes: u64,
    /// See [`Ledger::spare`].
    #[prost(uint64, tag = "2")]
    spare_bytes: u64,
    #[prost(bool, tag = "3")]
    is_overdrawn: bool,
}

/// The bytes that the volume may hold beyond `used_bytes`. None if no replica has responded.
pub(crate) async fn available(context: &Context, group: GroupId, used_bytes: u64) -> Option<u64> {
    let clock = &context.env.clock;
    let request = Usage { used_bytes }.encode_to_vec();
    let of_peers = context.sources(group).into_iter().map(|peer| {
        let calling = context.call(peer, group, Service::Space, &request);
        async move {
            let response = clock.timeout(RESPONSE_TIMEOUT, calling).await;
            Offer::decode(response.ok()?.ok()?).ok()
        }
    });
    let own = clock.timeout(RESPONSE_TIMEOUT, offer(context, group, used_bytes));
    let (own, of_peers) = join(own, join_all(of_peers)).await;

    let own = own.ok().and_then(Result::ok);
    let combined = combine(of_peers.into_iter().flatten().chain(own).collect())?;
    let mut overdrawn = lock(&context.space.overdrawn);
    if !combined.is_overdrawn {
        overdrawn.remove(&group);
    } else if overdrawn.insert(group) {
        tracing::warn!(%group, "a stack has exceeded its disk space: its writes wait");
    }
    Some(combined.allowance_bytes.min(combined.spare_bytes))
}

pub(crate) async fn on_peer_request(
    context: Arc<Context>,
    group: GroupId,
    request: Bytes,
) -> Result<Bytes, Error> {
    let usage = Usage::decode(request).map_err(internal)?;
    let offer = offer(&context, group, usage.used_bytes).await?;
    Ok(offer.encode_to_vec().into())
}

/// A stack must keep to its allowance on each disk. But one disk that something else has filled
/// does not stop the volume while a quorum has space.
fn combine(mut offers: Vec<Offer>) -> Option<Offer> {
    offers.sort_by_key(|offer| std::cmp::Reverse(offer.spare_bytes));
    let spare_bytes = offers.get(1).or(offers.first())?.spare_bytes;
    if spare_bytes > 0 {
        offers.retain(|offer| offer.spare_bytes > 0);
    }

    Some(Offer {
        allowance_bytes: offers.iter().map(|offer| offer.allowance_bytes).min()?,
        spare_bytes,
        is_overdrawn: offers.iter().any(|offer| offer.is_overdrawn),
    })
}

async fn offer(context: &Context, group: GroupId, used_bytes: u64) -> Result<Offer, Error> {
    let header = local_replica(context, group)?.status.borrow().header;
    lock(&context.space.used_bytes).insert(group, used_bytes.min(header.size_bytes()));

    let (reserves, disk) = measure_disk(context).await?;
    let holdings = holdings(context);
    let desired = context.with_group(group, |group| (group.stack.clone(), group.quota_bytes));
    let (stack, quota_bytes) = desired.unwrap_or_default();
    let siblings = holdings.values().filter(|holding| holding.stack == stack);
    let parts = siblings.count().max(1) as u64;

    let mut ledger = lock(&context.space.ledger);
    ledger.update(reserves, disk.size, disk.free, holdings);
    let within_quota = quota_bytes.map(|quota| quota.saturating_sub(ledger.held(&stack)));
    let allowance = ledger
        .allowance(&stack)
        .min(within_quota.unwrap_or(u64::MAX));
    Ok(Offer {
        allowance_bytes: allowance / parts,
        spare_bytes: ledger.spare().div_ceil(parts),
        is_overdrawn: ledger.is_overdrawn(&stack),
    })
}

pub(crate) async fn measure_disk(context: &Context) -> Result<(Reserves, store::DiskSpace), Error> {
    let dir = context.dir.clone();
    let worker_dir = context.worker_dir.clone();
    let low_bytes = context.knobs.disk_low_bytes;
    let measuring = context.space_thread.run(move || {
        let reserves = Reserves::of_worker(&worker_dir, low_bytes);
        store::disk_space(&dir).map(|disk| (reserves, disk))
    });
    measuring.await.map_err(internal)?.map_err(internal)
}

fn holdings(context: &Context) -> BTreeMap<GroupId, Holding> {
    let mut holdings = BTreeMap::new();
    let mut used = lock(&context.space.used_bytes);
    for group in &context.desired().groups {
        let Some(replica) = context.replica(group.id) else {
            continue;
        };
        let image = replica.status.borrow();
        let used_bytes = used.get(&group.id).copied();
        // Preallocated and zeroed blocks take no space yet, but must be writable later.
        let holding = Holding {
            stack: group.stack.clone(),
            bytes: image.used_bytes,
            unwritten_bytes: used_bytes.unwrap_or(0).saturating_sub(image.used_bytes),
            is_exempt: !image.is_exact || used_bytes.is_none(),
        };
        holdings.insert(group.id, holding);
    }

    used.retain(|group, _| holdings.contains_key(group));
    holdings
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each offer is an allowance and the spare space of the disk.
    fn available(offers: &[(u64, u64)]) -> Option<u64> {
        let offers = offers.iter().map(|&(allowance_bytes, spare_bytes)| Offer {
            allowance_bytes,
            spare_bytes,
            is_overdrawn: false,
        });
        combine(offers.collect()).map(|offer| offer.allowance_bytes.min(offer.spare_bytes))
    }

    #[test]
    fn the_smallest_disk_limits_a_volume_unless_it_is_already_full() {
        assert_eq!(available(&[(90, 100), (40, 50), (90, 100)]), Some(40));
        assert_eq!(available(&[(90, 100), (0, 8), (90, 100)]), Some(0));
        assert_eq!(available(&[(90, 100), (0, 0), (80, 90)]), Some(80));
        assert_eq!(available(&[(90, 100), (5, 0), (5, 0)]), Some(0));
        assert_eq!(available(&[(90, 100), (5, 0)]), Some(0));
        assert_eq!(available(&[(90, 100)]), Some(90));
        assert_eq!(available(&[]), None);
    }
}
