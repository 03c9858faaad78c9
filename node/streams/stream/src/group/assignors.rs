//! Which member of a group should read which partitions, in the consumer protocol.

use super::consumer::{Consumer, ConsumerGroup, PartitionId};
use std::collections::BTreeMap;

/// Equal numbers of partitions, with few moves. The default.
pub(super) const UNIFORM: &str = "uniform";
/// Consecutive partitions of each topic, so equal topics are split alike.
pub(super) const RANGE: &str = "range";
/// One pass balances equal subscriptions. Others can gain from more.
const PASSES_MAX: usize = 4;

/// A partition. Members are named by their positions.
struct Slot<'a> {
    id: PartitionId,
    subscribers: &'a [usize],
    owner: Option<usize>,
}

/// Sets the targets of all members.
pub(super) fn assign(group: &mut ConsumerGroup) {
    let is_range = group.assignor() == RANGE;
    let mut members: Vec<&mut Consumer> = group.members.values_mut().collect();
    // A static member keeps its position when it gets another id.
    members.sort_by(|a, b| a.instance_id.cmp(&b.instance_id));
    let mut previous = BTreeMap::new();
    let mut subscribers: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (at, member) in members.iter_mut().enumerate() {
        previous.extend(member.target.drain(..).map(|id| (id, at)));
        for topic in member
            .subscribed()
            .into_iter()
            .filter_map(|name| group.topics.get(name))
        {
            subscribers
                .entry((topic.id, topic.partitions))
                .or_default()
                .push(at);
        }
    }
    let mut slots = Vec::new();
    for (&(topic, count), subscribers) in &subscribers {
        for partition in 0..count {
            let id = PartitionId { topic, partition };
            let owner = if is_range {
                let sharing = subscribers.len().min(count as usize);
                Some(subscribers[partition as usize * sharing / count as usize])
            } else {
                previous
                    .get(&id)
                    .copied()
                    .filter(|at| subscribers.binary_search(at).is_ok())
            };
            slots.push(Slot {
                id,
                subscribers,
                owner,
            });
        }
    }
    if !is_range {
        balance(&mut slots, members.len());
    }
    for slot in slots {
        let owner = slot.owner.expect("each topic has a subscriber");
        members[owner].target.push(slot.id);
    }
}

fn balance(slots: &mut [Slot<'_>], members: usize) {
    let mut loads = vec![0; members];
    for owner in slots.iter().filter_map(|slot| slot.owner) {
        loads[owner] += 1;
    }
    for slot in slots.iter_mut().filter(|slot| slot.owner.is_none()) {
        slot.improve(&mut loads);
    }
    for _ in 0..PASSES_MAX {
        let mut has_moved = false;
        // The busiest members give first, so nobody gives a partition and then gets another one.
        for load in (2..=loads.iter().copied().max().unwrap_or(0)).rev() {
            for slot in &mut *slots {
                if slot.owner.is_some_and(|owner| loads[owner] == load) {
                    has_moved |= slot.improve(&mut loads);
                }
            }
        }
        if !has_moved {
            break;
        }
    }
}

impl Slot<'_> {
    /// Moves the partition to the subscriber with the fewest, if that is more even.
    fn improve(&mut self, loads: &mut [usize]) -> bool {
        let least = self.subscribers.iter().min_by_key(|at| loads[**at]);
        let least = *least.expect("each topic has a subscriber");
        match self.owner {
            Some(owner) if loads[owner] <= loads[least] + 1 => return false,
            Some(owner) => loads[owner] -= 1,
            None => {}
        }
        loads[least] += 1;
        self.owner = Some(least);
        true
    }
}
