//! Commands by which brokers register, change and leave.

use crate::records::Key;
use crate::{Broker, BrokerDetails, Streams};
use base::records::EntryContext;
use base::types::NodeId;

impl Streams {
    pub(super) fn register_broker(
        &mut self,
        node: NodeId,
        address: &str,
        is_full: bool,
        zone: Option<&str>,
        at: EntryContext,
    ) {
        let known = self.brokers.get(&node);
        let broker = Broker {
            address: address.to_owned(),
            is_leaving: known.is_some_and(|known| known.is_leaving),
            is_drained: known.is_some_and(|known| known.is_drained),
            zone: zone.map(str::to_owned),
            is_full,
            removing: known.map_or_else(Vec::new, |known| known.removing.clone()),
            details: known.map(|known| known.details.clone()).unwrap_or_default(),
        };
        let before = self.brokers.insert(node, broker.clone());
        if before.as_deref() != Some(&broker) {
            self.mark_dirty(Key::Broker(node));
        }
        if before.as_ref().is_some_and(|old| old.zone != broker.zone) {
            let message = format!("broker {node} has the zone {}", zone.unwrap_or("(none)"));
            self.emit("broker.updated", message, at);
            self.cancel_rebalance("a broker has another zone", at);
        }
        if before.is_none_or(|before| before.address != address) {
            let message = format!("manager {node} serves Kafka clients at {address}");
            self.emit("broker.registered", message, at);
            self.replace_missing_replicas(at);
        }
    }

    pub fn set_broker_leaving(&mut self, node: NodeId, is_leaving: bool, at: EntryContext) {
        if let Some(broker) = self.brokers.get_mut(&node)
            && broker.is_leaving != is_leaving
        {
            broker.is_leaving = is_leaving;
            self.mark_dirty(Key::Broker(node));
            let message = if is_leaving {
                format!("the partitions of manager {node} move to others")
            } else {
                format!("manager {node} gets partitions again")
            };
            self.emit("broker.updated", message, at);
            if is_leaving {
                self.cancel_rebalance("a broker is removed", at);
            }
        }
        self.replace_missing_replicas(at);
    }

    pub(super) fn update_broker(
        &mut self,
        node: NodeId,
        details: &BrokerDetails,
        at: EntryContext,
    ) {
        let Some(broker) = self.brokers.get_mut(&node) else {
            return;
        };
        let before = std::mem::replace(&mut broker.details, details.clone());
        self.mark_dirty(Key::Broker(node));
        if before.is_at_quota != details.is_at_quota {
            let message = if details.is_at_quota {
                format!("manager {node} is at its size quota: its partitions refuse records")
            } else {
                format!("manager {node} is below its size quota again")
            };
            self.emit("broker.updated", message, at);
        }
    }

    pub(super) fn forget_broker(&mut self, node: NodeId) {
        if self.departed.remove(&node).is_some() {
            self.mark_dirty(Key::Departed(node));
            self.forget_stopped_partitions();
        }
    }

    pub(super) fn remove_broker(&mut self, node: NodeId, at: EntryContext) {
        if let Some(broker) = self.brokers.remove(&node) {
            let held = self
                .partitions
                .iter()
                .filter(|(_, partition)| partition.has_replica(node));
            let mut replicas = broker.removing.clone();
            replicas.extend(held.map(|(group, partition)| partition.removed_replica(*group)));
            if !replicas.is_empty() {
                self.departed.insert(node, replicas);
                self.mark_dirty(Key::Departed(node));
            }
            self.mark_dirty(Key::Broker(node));
            let message = format!("manager {node} does not serve Kafka clients any more");
            self.emit("broker.removed", message, at);
            self.forget_stopped_partitions();
            self.cancel_rebalance("a broker is removed", at);
            self.replace_lost_offsets(at);
            self.replace_missing_replicas(at);
        }
    }
}
