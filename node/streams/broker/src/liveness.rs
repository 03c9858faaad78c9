//! Which brokers are down, as this one sees it. Only metadata and placement depend on it, so a
//! wrong guess never costs data.

use crate::shared::Shared;
use crate::shares;
use base::types::NodeId;
use std::collections::BTreeSet;
use stream::group::shares::SHARES;
use topics::{OFFSETS, Streams};

/// The brokers to which this one has no connection, and from which it gets no heartbeats.
pub(crate) fn unreachable(shared: &Shared, streams: &Streams) -> BTreeSet<NodeId> {
    let brokers = streams.brokers.keys().copied();
    let unconnected = BTreeSet::from_iter(brokers.filter(|id| !shared.control.is_connected(*id)));
    // A node without groups does not track heartbeats.
    if shared.roles.borrow().is_empty() {
        return unconnected;
    }
    &unconnected - &shared.groups.live_peers()
}

/// The brokers that metadata does not list.
pub(crate) fn fenced(shared: &Shared, streams: &Streams) -> BTreeSet<NodeId> {
    let unreachable = unreachable(shared, streams);
    // Without a controller, this broker may be the one that is cut off. If it listed only itself,
    // its clients would forget the others and never find the majority.
    if unreachable.is_empty() || !shared.control.is_connected(shared.control.status().leader) {
        return BTreeSet::new();
    }
    // A quorum replaces a dead leader or coordinator within an election timeout. One that keeps its
    // role has only lost its link to this broker, and clients still need its address.
    let mut fenced = unreachable.clone();
    for (group, partition) in streams.partitions.iter() {
        let is_gone = |node| unreachable.contains(&node) || !streams.brokers.contains_key(&node);
        if !partition.survives(is_gone) {
            continue;
        }
        fenced.remove(&partition.leader);
        if partition.topic == OFFSETS {
            for share in 0..SHARES {
                fenced.remove(&shares::holder(shared, *group, partition, share).node);
            }
        }
    }
    fenced
}

/// An idle connection outlives a peer that has lost power. A broker without replicas sends no
/// heartbeats, so it must test its connections.
pub(crate) fn probe_idle_connections(shared: &Shared) {
    if shared.roles.borrow().is_empty() {
        let status = shared.control.status();
        for peer in status.connected.iter().filter(|peer| **peer != status.id) {
            shared.groups.ping(status.id, *peer);
        }
    }
}
