//! Stands in for the managers: chooses the replicas of volumes at random.

use super::machine::{PEER_PORT, address};
use super::{group_id, host_name, one_of};
use base::types::{Incarnation, Index, NodeId, Term, WorkerId};
use cluster_types::storage::{
    DesiredState, Group, Peer, REPLICAS, ReplicaReport, ReplicaState, StorageReport,
};
use scenarios::{Failure, failure};
use std::collections::{BTreeMap, BTreeSet};
use workloads::salt::Salted;

#[derive(Debug, Default)]
struct Volume {
    group: Group,
    /// The position of the leader that reported `group.voters`.
    reported_at: (Term, Index),
    /// The nodes that have reported a replica.
    reporters: BTreeSet<NodeId>,
    discarding: BTreeSet<NodeId>,
    removed_before: BTreeMap<NodeId, (Index, Term)>,
    /// Whether the members are the three wanted ones.
    is_settled: bool,
    /// Whether it has been settled since the last loss of a disk.
    survives_loss: bool,
}

impl Volume {
    fn on_change(&mut self) {
        self.group.version += 1;
        self.group.allowed = &self.group.allowed | &self.group.replicas;
        self.is_settled = false;
    }

    fn spare_nodes(&self, nodes: &BTreeMap<usize, NodeId>) -> Vec<NodeId> {
        let taken = &self.group.allowed | &self.discarding;
        nodes
            .values()
            .copied()
            .filter(|node| !taken.contains(node))
            .collect()
    }

    fn observe(&mut self, node: NodeId, replica: &ReplicaReport) {
        let group = &mut self.group;
        self.reporters.insert(node);
        if replica.promotion == group.promotion {
            group.promotion = None;
        }
        if !replica.is_leader || (replica.term, replica.applied) < self.reported_at {
            return;
        }
        self.reported_at = (replica.term, replica.applied);
        group.voters.clone_from(&replica.voters);
        if replica.version == group.version
            && group.voters == group.replicas
            && group.voters.len() == REPLICAS
            && replica.learners.is_empty()
        {
            (self.is_settled, self.survives_loss) = (true, true);
            for removed in &group.allowed - &group.replicas {
                group.allowed.remove(&removed);
                self.discarding.insert(removed);
                self.removed_before
                    .insert(removed, (replica.applied, replica.term));
            }
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Placement {
    nodes: BTreeMap<usize, NodeId>,
    volumes: Vec<Volume>,
    /// The machine that may find that it has lost entries, and become a new member.
    pub(super) rolled_back: Option<usize>,
    /// The machine that gets the next replica, as a worker does whose replica was lost.
    pub(super) preferred: Option<usize>,
    /// Of the running processes.
    reports: BTreeMap<usize, Vec<ReplicaReport>>,
}

impl Placement {
    pub(super) fn new(volumes: usize, size_bytes: u64) -> Self {
        let volume = |number: usize| Volume {
            group: Group {
                id: group_id(number),
                volume: group_id(number).to_string(),
                size_bytes,
                ..Group::default()
            },
            ..Volume::default()
        };
        Placement {
            volumes: (0..volumes).map(volume).collect(),
            ..Placement::default()
        }
    }

    pub(super) fn desired(&self, machine: usize) -> Option<DesiredState> {
        let me = *self.nodes.get(&machine)?;
        let peers = self.nodes.iter().map(|(&other, &node)| Peer {
            node,
            worker: WorkerId(other as u64 + 1),
            name: host_name(other),
            address: address(other, PEER_PORT),
        });
        let mut desired = DesiredState {
            identity: Some((me, Incarnation(me.0))),
            allows_plaintext: true,
            peers: peers.collect(),
            ..DesiredState::default()
        };
        for volume in &self.volumes {
            if volume.discarding.contains(&me) {
                desired.discard.insert(volume.group.id);
            } else if volume.group.allowed.contains(&me) {
                let mut group = volume.group.clone();
                group.removed_before = volume.removed_before.get(&me).copied();
                let is_new = !volume.reporters.contains(&me) && group.removed_before.is_none();
                if !(is_new && group.founders.contains(&me)) {
                    group.founders.clear();
                }
                desired.groups.push(group);
            }
        }
        Some(desired)
    }

    pub(super) fn observe(&mut self, machine: usize, report: StorageReport) -> Result<(), Failure> {
        let node = NodeId(report.incarnation.0);
        if self.rolled_back == Some(machine) && self.nodes.get(&machine) != Some(&node) {
            self.rolled_back = None;
            self.lose(machine);
        }
        if *self.nodes.entry(machine).or_insert(node) != node {
            return Err(failure!(
                "storage_lost: {} has given up its log",
                host_name(machine)
            ));
        }
        for volume in &mut self.volumes {
            let id = volume.group.id;
            if report.discarded.contains(&id) {
                volume.discarding.remove(&node);
            }
            if let Some(replica) = report.replicas.iter().find(|replica| replica.group == id) {
                volume.observe(node, replica);
            }
        }
        self.reports.insert(machine, report.replicas);
        Ok(())
    }

    pub(super) fn forget_report(&mut self, machine: usize) {
        self.reports.remove(&machine);
    }

    /// Creates the volumes, and replaces lost replicas.
    pub(super) fn add_replicas(&mut self, rng: &mut Salted) {
        if self.nodes.len() < REPLICAS {
            return;
        }
        for volume in &mut self.volumes {
            while volume.group.replicas.len() < REPLICAS && volume.group.promotion.is_none() {
                let mut spare = volume.spare_nodes(&self.nodes);
                if let Some(machine) = self.preferred {
                    spare.retain(|node| self.nodes.get(&machine) == Some(node));
                }
                let Some(node) = one_of(&spare, rng) else {
                    break;
                };
                volume.group.replicas.insert(node);
                volume.on_change();
            }
            if volume.group.founders.is_empty() {
                volume.group.founders.clone_from(&volume.group.replicas);
            }
        }
    }

    /// Returns whether the replica on that machine moves.
    pub(super) fn move_replica(&mut self, volume: usize, machine: usize, rng: &mut Salted) -> bool {
        let (volume, node) = (&mut self.volumes[volume], self.nodes.get(&machine));
        let is_moving = volume.is_settled
            && !volume.spare_nodes(&self.nodes).is_empty()
            && node.is_some_and(|node| volume.group.replicas.remove(node));
        self.add_replicas(rng);
        is_moving
    }

    pub(super) fn lose(&mut self, machine: usize) {
        let Some(node) = self.nodes.remove(&machine) else {
            return;
        };
        for volume in &mut self.volumes {
            volume.discarding.remove(&node);
            volume.group.replicas.remove(&node);
            if volume.group.allowed.remove(&node) {
                volume.survives_loss = false;
                volume.on_change();
            }
        }
    }

    pub(super) fn promote(&mut self, volume: usize) {
        let volume = &mut self.volumes[volume];
        volume.group.promotion = Some(volume.reported_at.0.0 + 1);
    }

    pub(super) fn is_settled(&self, volume: usize) -> bool {
        self.volumes[volume].is_settled
    }

    pub(super) fn survives_loss(&self) -> bool {
        self.volumes.iter().all(|volume| volume.survives_loss)
    }

    /// The machines of the wanted replicas.
    pub(super) fn machines_of(&self, volume: usize) -> Vec<usize> {
        let wanted = &self.volumes[volume].group.replicas;
        let holders = self.nodes.iter().filter(|(_, node)| wanted.contains(*node));
        holders.map(|(machine, _)| *machine).collect()
    }

    /// The machines that report such a replica of the volume.
    pub(super) fn find(&self, volume: usize, holds: impl Fn(&ReplicaReport) -> bool) -> Vec<usize> {
        let fits = |replica: &ReplicaReport| replica.group == group_id(volume) && holds(replica);
        let found = self
            .reports
            .iter()
            .filter(|(_, replicas)| replicas.iter().any(fits));
        found.map(|(machine, _)| *machine).collect()
    }

    pub(super) fn node_of(&self, machine: usize) -> Option<NodeId> {
        self.nodes.get(&machine).copied()
    }

    /// Also those of groups that the machine has created by itself.
    pub(super) fn replicas_of(&self, machine: usize) -> &[ReplicaReport] {
        self.reports.get(&machine).map_or(&[], Vec::as_slice)
    }

    pub(super) fn rebuilding(&self, volume: usize) -> Vec<usize> {
        self.find(volume, |replica| replica.state == ReplicaState::Rebuilding)
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.volumes.iter().enumerate().all(|(number, volume)| {
            let current = self.find(number, |replica| {
                replica.state == ReplicaState::Current && replica.corrupt_blocks == 0
            });
            volume.is_settled && volume.discarding.is_empty() && current == self.machines_of(number)
        })
    }
}
