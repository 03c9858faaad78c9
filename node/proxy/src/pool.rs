//! Chooses the task for a new connection, and counts. Pure.
//!
//! In this order: tasks whose last connections have not failed; the version whose turn it is, if
//! the service divides its traffic; tasks of this machine; the task with fewest connections; the
//! one whose last turn was longest ago.

use crate::breaker::{Breaker, Outcome, State};
use crate::retry::Budget;
use crate::share::Share;
use crate::table::{Backend, Service};
use base::types::TaskId;
use rt::Instant;
use service::spec::{Breaker as Rules, Traffic};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Rules for services without a breaker: a failing task is only tried last.
const LAST_CHOICE: Rules = Rules {
    failures: 2,
    open_ms: 5_000,
    probes: 1,
    successes: 1,
};

/// A task that has dropped a connection is tried last for this time. The listener of a killed
/// process may be closed after its connections, and would take the retries of their clients.
const AVOID_TIME: Duration = Duration::from_millis(250);

/// A task whose machine has not answered is tried last for this time, or until it answers.
const SILENT_TIME: Duration = Duration::from_secs(5);

/// Ended tasks whose counts are kept.
const ENDED_MAX: usize = 32;

/// The tasks of a service, with their connections.
#[derive(Clone, Debug, Default)]
pub struct Pool {
    members: BTreeMap<TaskId, Member>,
    limits: Traffic,
    /// The version whose template new tasks have.
    version: u64,
    share: Share,
    /// Attempts after failed ones.
    pub budget: Budget,
    /// Number of the last choice, for turns.
    turn: u64,
}

#[derive(Clone, Debug, Default)]
struct Member {
    /// None: the task was taken out, and its connections are ending.
    backend: Option<Backend>,
    breaker: Breaker,
    /// Number of the last choice of this task.
    chosen: u64,
    avoided_until: Instant,
    /// When its machine last answered a new connection.
    answered_at: Instant,
    /// When its machine last failed to answer in time, unless it has answered since.
    silent_at: Option<Instant>,
    counts: Counts,
}

impl Member {
    fn has_ended(&self) -> bool {
        self.backend.is_none() && self.counts.open == 0
    }

    fn is_silent(&self, now: Instant) -> bool {
        self.silent_at.is_some_and(|at| now.since(at) < SILENT_TIME)
    }
}

/// The connections of one task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Open connections, including those that are being opened.
    pub open: u64,
    /// Connections that the task accepted.
    pub connections: u64,
    /// Connections with [`Outcome::Failure`].
    pub errors: u64,
    /// Bytes from clients.
    pub received: u64,
    /// Bytes to clients.
    pub sent: u64,
    /// Sum of the times to connect.
    pub connect: Duration,
    /// Longest time to connect.
    pub connect_max: Duration,
}

/// The tasks that may serve a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    pub port: u16,
    /// None: any slot.
    pub slot: Option<u64>,
}

impl Target {
    /// This port of any task.
    pub fn any(port: u16) -> Self {
        Target { port, slot: None }
    }

    fn real_port(self, backend: &Backend) -> Option<&u16> {
        let fits = self.slot.is_none_or(|slot| slot == backend.slot);
        backend.ports.get(&self.port).filter(|_| fits)
    }
}

/// A task to connect to. It counts as open until [`Pool::closed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    pub task: TaskId,
    /// `host:port`.
    pub address: String,
    /// See [`Backend::is_local`].
    pub is_local: bool,
    /// For [`Pool::judge`].
    pub epoch: u64,
}

/// Why there is no task for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nobody {
    /// There may be one soon.
    Wait,
    /// The breakers of all tasks are open.
    Broken,
}

/// A task as [`Pool::tasks`] lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    pub task: TaskId,
    pub counts: Counts,
    /// Whether it was taken out.
    pub is_out: bool,
    pub breaker: State,
}

impl Pool {
    /// Replaces the tasks. Those that are missing get no new connections. One that returns, because
    /// it was restarted, has a clean record.
    pub fn update(&mut self, service: &Service) {
        (self.limits, self.version) = (service.limits, service.version);
        for (task, member) in &mut self.members {
            if !service.tasks.contains_key(task) {
                member.backend = None;
                member.breaker = Breaker::default();
            }
        }
        for (task, backend) in &service.tasks {
            let member = self.members.entry(*task).or_default();
            member.backend = Some(backend.clone());
        }
        self.forget_ended();
    }

    /// Keeps the counts of some ended tasks: a task returns when its worker has restarted it.
    fn forget_ended(&mut self) {
        let ended = self.members.iter().filter(|(_, member)| member.has_ended());
        let ended: Vec<TaskId> = ended.map(|(task, _)| *task).collect();
        for task in &ended[..ended.len().saturating_sub(ENDED_MAX)] {
            self.members.remove(task);
        }
    }

    pub fn limits(&self) -> &Traffic {
        &self.limits
    }

    /// The next task for a connection to `target` that has `tried` others.
    pub fn choose(
        &mut self,
        target: Target,
        tried: &BTreeSet<TaskId>,
        now: Instant,
    ) -> Result<Choice, Nobody> {
        let is_strict = self.limits.breaker.is_some();
        let rules = self.limits.breaker.unwrap_or(LAST_CHOICE);
        let turn = self.turn_of_current(target, tried);
        let (mut best, mut nobody): (Option<(_, TaskId, String)>, _) = (None, Nobody::Wait);
        for (task, member) in &self.members {
            let Some(backend) = member.backend.as_ref().filter(|_| !tried.contains(task)) else {
                continue;
            };
            let Some(port) = target.real_port(backend) else {
                continue;
            };
            let is_allowed = member.breaker.allows(&rules, now);
            if is_strict && !is_allowed {
                nobody = Nobody::Broken;
                continue;
            }
            let is_turn = turn.is_none_or(|turn| turn == (backend.version == self.version));
            let order = (
                member.is_silent(now),
                now < member.avoided_until,
                !is_allowed,
                !is_turn,
                !backend.is_local,
                member.counts.open,
                member.chosen,
            );
            if best.as_ref().is_none_or(|(least, ..)| order < *least) {
                best = Some((order, *task, format!("{}:{port}", backend.host)));
            }
        }
        let (_, task, address) = best.ok_or(nobody)?;
        self.turn += 1;
        let member = self.members.entry(task).or_default();
        member.chosen = self.turn;
        member.counts.open += 1;
        let epoch = member.breaker.begin(&rules, now);
        Ok(Choice {
            task,
            address,
            is_local: member.backend.as_ref().is_some_and(|one| one.is_local),
            epoch,
        })
    }

    /// Whether this connection belongs to the current version. None if the service does not divide
    /// its traffic, or only one kind of task is there.
    fn turn_of_current(&mut self, target: Target, tried: &BTreeSet<TaskId>) -> Option<bool> {
        let percent = self.limits.current_percent.filter(|_| tried.is_empty())?;
        let backends = self
            .members
            .values()
            .filter_map(|member| member.backend.as_ref());
        let usable = backends.filter(|backend| target.real_port(backend).is_some());
        let kinds: BTreeSet<bool> = usable.map(|one| one.version == self.version).collect();
        (kinds.len() == 2).then(|| self.share.next(percent))
    }

    /// Whether a connection to `task` may carry another request.
    pub fn is_serving(&self, task: TaskId) -> bool {
        let answering = self.members.get(&task).filter(|it| it.silent_at.is_none());
        answering.is_some_and(|member| {
            member.backend.is_some() && matches!(member.breaker.state(), State::Closed { .. })
        })
    }

    /// Whether `task` was taken out.
    pub fn is_out(&self, task: TaskId) -> bool {
        self.members
            .get(&task)
            .is_none_or(|member| member.backend.is_none())
    }

    /// The task has ended a connection without a response.
    pub fn dropped(&mut self, task: TaskId, now: Instant) {
        if let Some(member) = self.members.get_mut(&task) {
            member.avoided_until = now.plus(AVOID_TIME);
        }
    }

    /// The machine of the task has not answered a new connection in time.
    pub fn silent(&mut self, task: TaskId, now: Instant) {
        if let Some(member) = self.members.get_mut(&task) {
            member.silent_at = Some(now);
        }
    }

    /// The machine of the task has answered a new connection.
    pub fn answered(&mut self, task: TaskId, now: Instant) {
        if let Some(member) = self.members.get_mut(&task) {
            (member.answered_at, member.silent_at) = (now, None);
        }
    }

    /// The time of the last [`Pool::answered`].
    pub fn answered_at(&self, task: TaskId) -> Instant {
        let member = self.members.get(&task);
        member.map_or(Instant::default(), |member| member.answered_at)
    }

    /// Whether `target` has a task that is neither silent nor stopped by its breaker.
    pub fn has_usable(&self, target: Target, now: Instant) -> bool {
        let rules = self.limits.breaker.unwrap_or(LAST_CHOICE);
        self.members.values().any(|member| {
            let port = member.backend.as_ref().and_then(|it| target.real_port(it));
            port.is_some() && !member.is_silent(now) && member.breaker.allows(&rules, now)
        })
    }

    /// The task has accepted a connection.
    pub fn connected(&mut self, task: TaskId, took: Duration) {
        if let Some(member) = self.members.get_mut(&task) {
            let counts = &mut member.counts;
            counts.connections += 1;
            counts.connect = counts.connect.saturating_add(took);
            counts.connect_max = counts.connect_max.max(took);
        }
    }

    /// Records the outcome of a choice. Returns whether the task works again after failures.
    pub fn judge(&mut self, choice: &Choice, outcome: Outcome, now: Instant) -> bool {
        let rules = self.limits.breaker.unwrap_or(LAST_CHOICE);
        let Some(member) = self.members.get_mut(&choice.task) else {
            return false;
        };
        let had_failed = member.breaker.state() != State::Closed { failures: 0 };
        member.counts.errors += u64::from(outcome == Outcome::Failure);
        member.breaker.end(choice.epoch, outcome, &rules, now);
        let works = had_failed && outcome == Outcome::Success;
        if works {
            self.budget.refill();
        }
        works
    }

    /// A connection to `task` has ended, or was never established. The numbers are the bytes from
    /// and to the client.
    pub fn closed(&mut self, task: TaskId, (received, sent): (u64, u64)) {
        let Some(member) = self.members.get_mut(&task) else {
            return;
        };
        let counts = &mut member.counts;
        counts.open = counts.open.saturating_sub(1);
        counts.received += received;
        counts.sent += sent;
    }

    /// All tasks, also those that were taken out and still have connections.
    pub fn tasks(&self) -> impl Iterator<Item = Listed> + '_ {
        let listed = self
            .members
            .iter()
            .filter(|(_, member)| !member.has_ended());
        listed.map(|(task, member)| Listed {
            task: *task,
            counts: member.counts,
            is_out: member.backend.is_none(),
            breaker: member.breaker.state(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const NOW: Instant = Instant(Duration::from_secs(9));

    /// A service with these tasks: id, whether it is local, version.
    fn service(tasks: &[(u64, bool, u64)]) -> Service {
        let backend = |&(id, is_local, version): &(u64, bool, u64)| {
            let backend = Backend {
                host: format!("h{id}"),
                slot: id,
                is_local,
                version,
                ports: BTreeMap::from([(80, 1_000 + id as u16)]),
            };
            (TaskId(id), backend)
        };
        Service {
            version: 2,
            tasks: tasks.iter().map(backend).collect(),
            ..Service::default()
        }
    }

    fn next(pool: &mut Pool, tried: &[u64]) -> Result<u64, Nobody> {
        let tried = tried.iter().copied().map(TaskId).collect();
        pool.choose(Target::any(80), &tried, NOW)
            .map(|choice| choice.task.0)
    }

    fn open(pool: &Pool) -> Vec<(u64, u64)> {
        pool.tasks()
            .map(|one| (one.task.0, one.counts.open))
            .collect()
    }

    #[test]
    fn local_tasks_come_first_and_equal_ones_take_turns() {
        let mut pool = Pool::default();
        pool.update(&service(&[(1, false, 2), (2, true, 2), (3, true, 2)]));
        assert_eq!(next(&mut pool, &[]), Ok(2));
        assert_eq!(next(&mut pool, &[]), Ok(3));
        pool.closed(TaskId(2), (0, 0));
        pool.closed(TaskId(3), (0, 0));
        assert_eq!(next(&mut pool, &[]), Ok(2), "its turn was longer ago");
        assert_eq!(next(&mut pool, &[2]), Ok(3));
        assert_eq!(next(&mut pool, &[2, 3]), Ok(1));
        assert_eq!(next(&mut pool, &[1, 2, 3]), Err(Nobody::Wait));
        let other_port = pool.choose(Target::any(81), &BTreeSet::new(), NOW);
        assert_eq!(other_port, Err(Nobody::Wait));
    }

    #[test]
    fn a_task_that_was_taken_out_keeps_its_connections() {
        let mut pool = Pool::default();
        pool.update(&service(&[(1, true, 2)]));
        assert_eq!(next(&mut pool, &[]), Ok(1));
        pool.update(&service(&[(2, false, 2)]));
        assert_eq!(next(&mut pool, &[]), Ok(2));
        assert_eq!(open(&pool), [(1, 1), (2, 1)]);
        pool.closed(TaskId(1), (5, 6));
        assert_eq!(open(&pool), [(2, 1)]);
        pool.update(&service(&[(1, true, 2)]));
        assert_eq!(
            pool.tasks().next().unwrap().counts.received,
            5,
            "it was restarted"
        );
    }

    #[test]
    fn a_retry_avoids_the_task_that_dropped_the_connection() {
        let mut pool = Pool::default();
        pool.update(&service(&[(1, true, 2), (2, false, 2)]));
        pool.dropped(TaskId(1), NOW);
        assert_eq!(
            (next(&mut pool, &[]), next(&mut pool, &[2])),
            (Ok(2), Ok(1))
        );
        let later = pool.choose(Target::any(80), &BTreeSet::new(), NOW.plus(AVOID_TIME));
        assert_eq!(later.unwrap().task, TaskId(1));
    }

    /// N-S1.
    #[test]
    fn a_silent_task_is_tried_last_until_it_answers() {
        let mut pool = Pool::default();
        pool.update(&service(&[(1, true, 2), (2, false, 2)]));
        pool.silent(TaskId(1), NOW);
        assert_eq!(
            (next(&mut pool, &[]), next(&mut pool, &[2])),
            (Ok(2), Ok(1))
        );
        assert!(!pool.is_serving(TaskId(1)) && pool.has_usable(Target::any(80), NOW));
        pool.silent(TaskId(2), NOW);
        assert!(!pool.has_usable(Target::any(80), NOW));
        assert!(pool.has_usable(Target::any(80), NOW.plus(SILENT_TIME)));
        pool.answered(TaskId(2), NOW);
        assert!(pool.is_serving(TaskId(2)) && next(&mut pool, &[]) == Ok(2));
    }

    /// Lets `count` connections to the next task fail.
    fn fail(pool: &mut Pool, count: usize) {
        for _ in 0..count {
            let choice = pool.choose(Target::any(80), &BTreeSet::new(), NOW).unwrap();
            pool.judge(&choice, Outcome::Failure, NOW);
            pool.closed(choice.task, (0, 0));
        }
    }

    #[test]
    fn a_failing_task_is_tried_last_but_with_a_breaker_never() {
        let (mut pool, mut web) = (Pool::default(), service(&[(1, true, 2), (2, false, 2)]));
        pool.update(&web);
        fail(&mut pool, 2);
        assert_eq!(next(&mut pool, &[]), Ok(2));
        assert_eq!(next(&mut pool, &[2]), Ok(1), "the last choice");

        web.tasks.remove(&TaskId(2));
        web.limits.breaker = Some(Rules::default());
        let mut pool = Pool::default();
        pool.update(&web);
        fail(&mut pool, 5);
        assert_eq!(next(&mut pool, &[]), Err(Nobody::Broken));
        // The task was restarted.
        pool.update(&service(&[]));
        pool.update(&web);
        assert_eq!(next(&mut pool, &[]), Ok(1));
    }

    #[test]
    fn traffic_is_divided_between_versions_while_both_run() {
        let mut web = service(&[(1, true, 1), (2, false, 2), (3, false, 2)]);
        web.limits.current_percent = Some(20);
        let mut pool = Pool::default();
        pool.update(&web);
        let current = |pool: &mut Pool| (0..10).filter(|_| next(pool, &[]) != Ok(1)).count();
        assert_eq!(current(&mut pool), 2);
        web.tasks.remove(&TaskId(1));
        pool.update(&web);
        assert_eq!(current(&mut pool), 10, "the others have ended");
    }

    proptest! {
        /// Whatever happens, connections are counted exactly, and go only to current tasks.
        #[test]
        fn connections_are_counted(steps in prop::collection::vec((0u8..4, 0u64..6), 0..200)) {
            let (mut pool, mut begun) = (Pool::default(), Vec::new());
            let mut current = BTreeSet::new();
            for (step, number) in steps {
                match step {
                    0 => {
                        current = (1..=number).collect();
                        let tasks: Vec<_> = (1..=number).map(|id| (id, id % 2 == 0, id)).collect();
                        pool.update(&service(&tasks));
                    }
                    1 if !begun.is_empty() => {
                        let task: u64 = begun.remove(number as usize % begun.len());
                        pool.closed(TaskId(task), (1, 1));
                    }
                    _ => {
                        let chosen = next(&mut pool, &[]).ok();
                        prop_assert_eq!(chosen.is_some(), !current.is_empty());
                        prop_assert!(chosen.is_none_or(|task| current.contains(&task)));
                        begun.extend(chosen);
                    }
                }
                let counted: u64 = open(&pool).iter().map(|(_, open)| open).sum();
                prop_assert_eq!(counted as usize, begun.len());
            }
        }
    }
}
