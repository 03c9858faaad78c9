//! Majorities that depend on one machine or zone, and what changes that.

use crate::machines::{Machine, Machines};
use crate::majorities::{WITHOUT_MANAGERS, WITHOUT_OFFSETS, majority, partitions};
use crate::risks::{Causes, is_safe, risk};
use crate::{Input, words};
use advice::Remedy;
use api_types::what_if::Risk;
use base::types::{GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use topics::placement::Assignments;
use topics::{OFFSETS, Partition, Streams};

/// The smallest group that survives the loss of a member.
const ENOUGH: usize = 3;

pub(crate) struct Groups<'a> {
    pub(crate) input: &'a Input,
    pub(crate) machines: &'a Machines<'a>,
}

impl<'a> Groups<'a> {
    pub(crate) fn managers(&self) -> Option<Risk> {
        let (input, voters) = (self.input, self.input.voters());
        let causes = Some(self.causes(&voters)).filter(|causes| !is_safe(causes))?;
        let mut risk = risk(
            "managers".to_owned(),
            &causes,
            &format!("the managers have no quorum. {WITHOUT_MANAGERS}"),
        );
        let apart = self.apart(
            voters
                .iter()
                .copied()
                .chain(input.managers.iter().map(|manager| manager.id)),
        );
        risk.advice = if let Some(advice) = self.restart_advice(&voters) {
            advice
        } else if apart.len() == ENOUGH {
            debug_assert!(is_safe(&self.causes(&apart)));
            for (verb, ids, others) in [("promote", &apart, &voters), ("demote", &voters, &apart)] {
                let names = ids
                    .iter()
                    .filter(|id| !others.contains(id))
                    .map(|id| input.name_of(*id));
                risk.commands
                    .extend(names.map(|name| format!("seaworthy cluster members {verb} {name}")));
            }
            format!(
                "Make {} the voters: no two of them fail together.",
                words::all(apart.iter().map(|id| input.name_of(*id)))
            )
        } else {
            let has_zones = self.machines.has_zones;
            let advice = Remedy::Managers { has_zones }.advice("", &[]);
            advice.paragraph_with_commands(false) + " Then check again."
        };
        Some(risk)
    }

    pub(crate) fn topics(&self) -> Vec<Risk> {
        let streams = &self.input.state.streams;
        let mut topics: BTreeMap<&str, Vec<(GroupId, &Partition)>> = BTreeMap::new();
        for (group, partition) in streams.partitions.iter() {
            topics
                .entry(&partition.topic)
                .or_default()
                .push((*group, partition));
        }
        // Each piece of advice is tried after those before it, as an operator follows them.
        let (mut copy, mut risks, mut unsolved) = (streams.clone(), Vec::new(), Vec::new());
        for (name, groups) in &topics {
            let Some(mut risk) = self.topic_risk(name, groups) else {
                continue;
            };
            let voters = Vec::from_iter(
                groups
                    .iter()
                    .flat_map(|(_, partition)| partition.voters.clone()),
            );
            if let Some(advice) = self.restart_advice(&voters) {
                risk.advice = advice;
            } else if groups.iter().any(|(_, partition)| partition.is_moving()) {
                risk.advice =
                    "Its replicas are moving. Check again when the move is complete.".to_owned();
            } else {
                if groups
                    .iter()
                    .any(|(_, partition)| partition.replicas.len() != ENOUGH)
                    && let Ok(plan) = copy.plan_replicas(name, ENOUGH, |id| self.input.is_up(*id))
                    && copy.check_assign(name, &plan).is_ok()
                {
                    complete_moves(&mut copy, plan);
                    advise(&mut risk, &Remedy::TopicReplicas);
                }
                if !self.are_safe(&copy, groups) {
                    unsolved.push((risks.len(), groups));
                }
            }
            risks.push(risk);
        }
        if !unsolved.is_empty() {
            let plan = copy.plan_rebalance();
            complete_moves(&mut copy, plan);
        }
        // Without the zones, a rebalance helps only by chance, and may harm other topics.
        let obstacle = self.broker_advice();
        for (at, groups) in unsolved {
            let risk = &mut risks[at];
            if obstacle.is_none() && self.are_safe(&copy, groups) {
                advise(risk, &Remedy::TopicRebalance);
                continue;
            }
            let other = "Each partition needs three replicas that do not fail together. See whether `seaworthy broker ls` shows full or missing brokers.";
            // The list of commands is only for those that remove the whole risk.
            let first = risk.commands.pop().map(|command| {
                format!("First give it three replicas: `{command}`. That alone is not enough. ")
            });
            risk.advice = first.unwrap_or_default() + obstacle.as_deref().unwrap_or(other);
        }
        risks
    }

    fn topic_risk(&self, name: &str, groups: &[(GroupId, &Partition)]) -> Option<Risk> {
        let (mut all, mut exposed, mut stopped) = (BTreeSet::new(), 0, Vec::new());
        for (_, partition) in groups {
            match self.causes(&partition.voters) {
                Some(causes) => {
                    exposed += usize::from(!causes.is_empty());
                    all.extend(causes);
                }
                None => stopped.push(partition.number),
            }
        }
        let causes = Some(stopped.is_empty().then_some(all)).filter(|causes| !is_safe(causes))?;
        let mut effect = match causes {
            _ if name == OFFSETS => format!("it has no quorum. {WITHOUT_OFFSETS}"),
            None => format!("there is no quorum in {}.", partitions(&stopped)),
            Some(_) => format!(
                "a partition has no quorum and rejects writes. This can happen to {exposed} of \
                 {}.",
                words::count(groups.len(), "partition")
            ),
        };
        if groups
            .iter()
            .any(|(_, partition)| partition.voters.len() == 1)
        {
            effect += " Its records are on only one disk.";
        }
        Some(risk(format!("topic/{name}"), &causes, &effect))
    }

    pub(crate) fn causes(&self, voters: &[NodeId]) -> Causes<'a> {
        let up = voters.iter().filter(|id| self.input.is_up(**id));
        let copies = Vec::from_iter(up.filter_map(|id| self.machines.of_manager(*id)));
        self.machines.causes(&copies, majority(voters.len()))
    }

    fn are_safe(&self, streams: &Streams, groups: &[(GroupId, &Partition)]) -> bool {
        let mut partitions = groups
            .iter()
            .filter_map(|(group, _)| streams.partitions.get(group));
        partitions.all(|partition| is_safe(&self.causes(&partition.voters)))
    }

    /// Up to three running managers of which no two share a domain. Earlier ones are preferred.
    fn apart(&self, managers: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
        let mut taken = BTreeSet::new();
        let widest = |id: NodeId| {
            self.machines
                .domains_of(self.machines.of_manager(id)?)
                .last()
        };
        managers
            .filter(|id| self.input.is_up(*id) && taken.insert(widest(*id)))
            .take(ENOUGH)
            .collect()
    }

    fn restart_advice(&self, voters: &[NodeId]) -> Option<String> {
        let down = voters.iter().filter(|id| !self.input.is_up(**id));
        words::note(
            "First bring back or replace what is down",
            BTreeSet::from_iter(down.map(|id| self.input.name_of(*id))),
        )
    }

    fn growth_advice(&self, apart: usize) -> String {
        let (place, more) = (
            if self.machines.has_zones {
                "zones"
            } else {
                "machines"
            },
            words::count(ENOUGH - apart, "broker"),
        );
        format!("Add {more}, so that three {place} have one.")
    }

    /// What keeps the placement from spreading replicas.
    fn broker_advice(&self) -> Option<String> {
        let brokers = &self.input.state.streams.brokers;
        let active = brokers
            .iter()
            .filter(|(_, broker)| !broker.is_drained && !broker.is_leaving);
        let apart = self.apart(active.map(|(id, _)| *id)).len();
        if apart < ENOUGH {
            return Some(format!(
                "{} A broker is a manager that serves Kafka clients. Then check again.",
                self.growth_advice(apart)
            ));
        }
        let unaware = brokers.iter().filter_map(|(id, broker)| {
            let zone = self.machines.of_manager(*id).and_then(Machine::zone)?;
            (self.machines.has_zones && broker.zone.as_deref() != Some(zone))
                .then(|| format!("{zone} on {}", self.input.name_of(*id)))
        });
        let advice = words::note(
            "Replicas are placed by the setting `cluster.zone`, not by labels. Set it, and restart each manager",
            unaware,
        )?;
        Some(advice + " Then check again.")
    }
}

fn advise(topic: &mut Risk, remedy: &Remedy) {
    let name = topic.name.trim_start_matches("topic/");
    let advice = remedy.advice(name, &[name.to_owned()]);
    topic.advice = advice.paragraph(false);
    topic.commands.extend(advice.commands);
}

fn complete_moves(streams: &mut Streams, plan: Assignments) {
    for (group, replicas) in plan {
        if let Some(partition) = streams.partitions.get_mut(&group) {
            (partition.voters, partition.replicas) = (replicas.clone(), replicas);
        }
    }
}
