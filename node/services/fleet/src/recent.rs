//! The objects that recent commands have touched.
//!
//! A client that was away for a moment learns from them what it has missed, including objects that
//! were created and deleted in the meantime. They are derived from the commands and are no part of
//! the replicated state: a manager that has just started knows none, and two managers may keep
//! different numbers of them.

use crate::records::Key;
use base::map::PersistentMap;
use base::types::{ServiceId, TaskId};
use scheduler::ClusterView;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of commands whose objects are kept.
const COMMANDS_MAX: usize = 4_096;
/// Maximum number of objects that are kept.
const OBJECTS_MAX: usize = 65_536;

/// Objects that one or more commands have touched: created, changed or deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Touched {
    /// Also the services of touched tasks, whose numbers a service reports.
    pub services: BTreeSet<ServiceId>,
    pub tasks: BTreeSet<TaskId>,
    /// The service of each of these tasks that was deleted.
    pub deleted_tasks: BTreeMap<TaskId, ServiceId>,
    /// Names of the deleted services.
    pub deleted: BTreeMap<ServiceId, String>,
    /// Whether a worker was touched: a global service has a task on each suitable one.
    pub workers: bool,
}

impl Touched {
    fn len(&self) -> usize {
        self.services.len() + self.tasks.len() + self.deleted.len()
    }
}

#[derive(Clone, Debug, Default)]
pub struct RecentChanges {
    by_entry: PersistentMap<u64, Touched>,
    /// Number of objects in `by_entry`.
    objects: usize,
    /// Everything that later entries touched is known.
    known_after: u64,
    /// Objects that the command in progress deletes.
    deleting: Touched,
}

/// Two fleets with the same records are equal, whatever each manager remembers.
impl PartialEq for RecentChanges {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl RecentChanges {
    /// For a fleet whose last change was the entry `index`, of which nothing is known.
    pub fn starting_at(index: u64) -> Self {
        RecentChanges {
            known_after: index,
            ..RecentChanges::default()
        }
    }

    /// Notes the service of a task that is being deleted.
    pub(crate) fn task_deleted(&mut self, id: TaskId, service: ServiceId) {
        self.deleting.services.insert(service);
        self.deleting.deleted_tasks.insert(id, service);
    }

    pub(crate) fn service_deleted(&mut self, id: ServiceId, name: String) {
        self.deleting.deleted.insert(id, name);
    }

    /// Adds the objects of the entry `index`, which changed the records `dirty`.
    pub(crate) fn add(&mut self, index: u64, dirty: &BTreeSet<Key>, view: &ClusterView) {
        let mut touched = std::mem::take(&mut self.deleting);
        for key in dirty {
            match key {
                Key::Service(id) => _ = touched.services.insert(*id),
                Key::Task(id) => {
                    touched.tasks.insert(*id);
                    let service = view.tasks.get(id).map(|task| task.service);
                    touched.services.extend(service);
                }
                Key::Worker(_) | Key::Removed(_) => touched.workers = true,
                _ => {}
            }
        }
        if touched == Touched::default() {
            return;
        }
        self.objects += touched.len();
        self.by_entry.insert(index, touched);
        while self.by_entry.len() > COMMANDS_MAX || self.objects > OBJECTS_MAX {
            let Some((&oldest, touched)) = self.by_entry.first_key_value() else {
                return;
            };
            self.objects -= touched.len();
            self.known_after = oldest;
            self.by_entry.remove(&oldest);
        }
    }

    /// Whether everything touched after the entry `index` is known.
    pub fn covers(&self, index: u64) -> bool {
        index >= self.known_after
    }

    /// Everything touched after the entry `index`. None: it is too long ago.
    pub fn after(&self, index: u64) -> Option<Touched> {
        if !self.covers(index) {
            return None;
        }
        let mut all = Touched::default();
        for (_, touched) in self.by_entry.range(index.saturating_add(1)..) {
            all.services.extend(&touched.services);
            all.tasks.extend(&touched.tasks);
            all.deleted_tasks.extend(&touched.deleted_tasks);
            let deleted = touched.deleted.iter();
            all.deleted
                .extend(deleted.map(|(id, name)| (*id, name.clone())));
            all.workers |= touched.workers;
        }
        Some(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn touched_objects_are_known_for_a_while() {
        let mut recent = RecentChanges::starting_at(10);
        let view = ClusterView::default();
        assert_eq!(recent.after(9), None, "it knows nothing of entry 10");
        assert_eq!(recent.after(10), Some(Touched::default()));
        for index in 11..20_000 {
            let dirty = BTreeSet::from([Key::Switches, Key::Task(TaskId(index))]);
            recent.task_deleted(TaskId(index), ServiceId(3));
            recent.add(index, &dirty, &view);
        }
        let last = recent.after(19_998).unwrap();
        assert_eq!(last.tasks, BTreeSet::from([TaskId(19_999)]));
        assert_eq!(last.services, BTreeSet::from([ServiceId(3)]));
        assert_eq!(last.deleted_tasks[&TaskId(19_999)], ServiceId(3));
        let kept = u64::try_from(COMMANDS_MAX).unwrap();
        let all = recent.after(19_999 - kept).unwrap();
        assert_eq!(all.tasks.len(), COMMANDS_MAX);
        assert_eq!(recent.after(19_998 - kept), None);
    }

    #[test]
    fn a_command_that_touches_very_many_objects_is_not_kept() {
        let mut recent = RecentChanges::default();
        let many = 0..=u64::try_from(OBJECTS_MAX).unwrap();
        let dirty = many.map(|id| Key::Task(TaskId(id))).collect();
        recent.add(5, &dirty, &ClusterView::default());
        assert_eq!(recent.after(4), None);
        assert_eq!(recent.after(5), Some(Touched::default()));
    }
}
