//! Which task gets the datagrams of which client. Pure.

use base::types::{ServiceId, TaskId};
use proxy::{Backend, Table};
use rt::Instant;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a task that has refused a datagram gets new clients only if all others have, too.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// A port of a service, or of one of its slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Destination {
    pub(crate) service: ServiceId,
    pub(crate) slot: Option<u64>,
    pub(crate) port: u16,
}

/// Chooses the tasks for new clients.
#[derive(Default)]
pub(crate) struct Balancer {
    /// The task that got the last client of each service.
    last: BTreeMap<ServiceId, TaskId>,
    /// When tasks have refused a datagram.
    refused: BTreeMap<TaskId, Instant>,
}

impl Balancer {
    /// The next task in turn, one of this worker if there is one.
    pub(crate) fn choose<'a>(
        &mut self,
        table: &'a Table,
        to: Destination,
        now: Instant,
    ) -> Option<(TaskId, &'a Backend)> {
        self.refused.retain(|_, at| now.since(*at) < REFUSED_PAUSE);
        let tasks = table.services.get(&to.service)?.tasks.iter();
        let fitting = tasks.filter(|(_, one)| {
            one.ports.contains_key(&to.port) && to.slot.is_none_or(|slot| slot == one.slot)
        });
        let last = self.last.get(&to.service);
        let (task, backend) = fitting.min_by_key(|(task, one)| {
            (
                self.refused.get(*task).copied(),
                !one.is_local,
                Some(*task) <= last,
            )
        })?;
        if self.last.insert(to.service, *task).is_none() {
            self.last.retain(|id, _| table.services.contains_key(id));
        }
        Some((*task, backend))
    }

    pub(crate) fn refused(&mut self, task: TaskId, now: Instant) {
        self.refused.insert(task, now);
    }
}

/// A map with a largest length. A new key then replaces the one that was not used for the longest
/// time: many clients take another port for each request, and UDP has no end of a session.
pub(crate) struct Sessions<K, V> {
    len_max: usize,
    /// Each value with the number of its last use.
    values: BTreeMap<K, (u64, V)>,
    by_use: BTreeMap<u64, K>,
    uses: u64,
}

impl<K: Copy + Ord, V> Sessions<K, V> {
    pub(crate) fn new(len_max: usize) -> Self {
        Sessions {
            len_max,
            values: BTreeMap::new(),
            by_use: BTreeMap::new(),
            uses: 0,
        }
    }

    pub(crate) fn take(&mut self, key: K) -> Option<V> {
        let (used, value) = self.values.remove(&key)?;
        self.by_use.remove(&used);
        Some(value)
    }

    /// Counts as a use.
    pub(crate) fn put(&mut self, key: K, value: V) {
        self.take(key);
        self.uses += 1;
        self.values.insert(key, (self.uses, value));
        self.by_use.insert(self.uses, key);
        if self.values.len() > self.len_max
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.values.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proxy::Service;

    #[test]
    fn local_tasks_take_turns_and_one_that_refuses_comes_last() {
        let task = |id| {
            let backend = Backend {
                slot: id,
                is_local: id > 1,
                ports: [(53, 20_000)].into(),
                ..Backend::default()
            };
            (TaskId(id), backend)
        };
        let service = Service {
            tasks: (1..=3).map(task).collect(),
            ..Service::default()
        };
        let table = Table {
            services: [(ServiceId(1), service)].into(),
            ..Table::default()
        };
        let three = |balancer: &mut Balancer, slot, port, now| {
            let service = ServiceId(1);
            let to = Destination {
                service,
                slot,
                port,
            };
            [(); 3].map(|()| {
                balancer
                    .choose(&table, to, now)
                    .map_or(0, |(task, _)| task.0)
            })
        };
        let (balancer, now) = (&mut Balancer::default(), Instant::default());
        assert_eq!(three(balancer, None, 53, now), [2, 3, 2]);
        assert_eq!(three(balancer, None, 54, now), [0; 3]);
        balancer.refused(TaskId(2), now);
        assert_eq!(three(balancer, None, 53, now), [3; 3]);
        assert_eq!(three(balancer, Some(2), 53, now), [2; 3]);
        balancer.refused(TaskId(3), now);
        assert_eq!(three(balancer, None, 53, now), [1; 3]);
        assert_eq!(
            three(balancer, None, 53, now.plus(REFUSED_PAUSE)),
            [2, 3, 2]
        );
    }

    #[test]
    fn the_session_that_was_silent_longest_makes_room() {
        let mut sessions = Sessions::new(2);
        for key in [1, 2, 1, 3] {
            sessions.put(key, key);
        }
        assert_eq!(
            [1, 2, 3].map(|key| sessions.take(key)),
            [Some(1), None, Some(3)]
        );
        assert!(sessions.by_use.is_empty());
    }
}
