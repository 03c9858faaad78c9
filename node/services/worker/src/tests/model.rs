//! A model of a worker's environment: managers, processes that start and end, a disk, crashes. It
//! checks the invariants after every step.

use super::{kind, timing};
use crate::core::Worker;
use crate::core::types::{Effect, Input, PersistentState, RunningAttempt};
use crate::disk;
use crate::disk::Decoded;
use crate::task::types as task_types;
use crate::task::types::{ExecutorError, NO_LEASE_NEEDED, ProcessHandle, Signal};
use base::types::{Incarnation, TaskId};
use service::{Desired, State};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use worker_protocol::report::{Exit, Report};

/// A random action: its kind, and two numbers as parameters.
pub(super) type Op = (u8, u16, u16);

/// Requests of the worker that are not answered yet.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Pending {
    Prepare(TaskId),
    Launch(TaskId, u32, u64),
    Check(TaskId, u32, u32),
    Exit(TaskId, u32, Exit),
    Orphan(TaskId, u32),
}

/// How a model behaves.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ModelConfig {
    /// Starts and exits are reported immediately, there are no health checks and no volumes, and
    /// the state is saved before a crash.
    pub(super) is_gentle: bool,
    /// Whether the worker really restarts when an action says so.
    pub(super) crashes: bool,
}

/// Counts of what happened in a model: a test that never reaches a situation proves nothing about
/// it.
#[derive(Clone, Debug, Default)]
pub(super) struct Coverage {
    pub(super) starts: u32,
    pub(super) restarts: u32,
    pub(super) writers: u32,
    pub(super) kills: u32,
    pub(super) lease_ends: u32,
    pub(super) found: u32,
}

impl Coverage {
    pub(super) fn add(&mut self, other: &Coverage) {
        self.starts += other.starts;
        self.restarts += other.restarts;
        self.writers += other.writers;
        self.kills += other.kills;
        self.lease_ends += other.lease_ends;
        self.found += other.found;
    }
}

/// The model.
pub(super) struct Model {
    pub(super) config: ModelConfig,
    pub(super) worker: Worker,
    /// True time, and how far the worker's own time is behind, milliseconds.
    pub(super) now_ms: u64,
    pub(super) behind_ms: u64,
    pub(super) disk: Vec<u8>,
    /// Live processes, with their specifications.
    pub(super) processes: BTreeMap<(TaskId, u32), (ProcessHandle, service::Spec)>,
    pub(super) born: u64,
    pub(super) pending: VecDeque<Pending>,
    /// The assignments, and the managers' view of the worker.
    pub(super) wanted: BTreeMap<TaskId, (Desired, u16)>,
    pub(super) given: u64,
    pub(super) epoch: u64,
    pub(super) assignments_version: u64,
    /// Heartbeats sent in this registration: number and true time.
    pub(super) heartbeats: Vec<(u64, u64)>,
    pub(super) granted_until_ms: u64,
    /// Tasks that the worker had durably recorded as stopped.
    pub(super) ended: BTreeSet<TaskId>,
    pub(super) attempts: BTreeMap<TaskId, u32>,
    pub(super) reports: BTreeMap<u64, Report>,
    pub(super) coverage: Coverage,
}

impl Model {
    pub(super) fn new(manners: ModelConfig) -> Self {
        let saved = PersistentState::empty(Incarnation(7));
        let disk = disk::encode(&saved);
        let (worker, effects) = Worker::resume(saved, Vec::new(), &Default::default(), timing());
        let mut world = Model {
            config: manners,
            worker,
            now_ms: 0,
            behind_ms: 0,
            disk,
            processes: BTreeMap::new(),
            born: 0,
            pending: VecDeque::new(),
            wanted: BTreeMap::new(),
            given: 0,
            epoch: 0,
            assignments_version: 0,
            heartbeats: Vec::new(),
            granted_until_ms: 0,
            ended: BTreeSet::new(),
            attempts: BTreeMap::new(),
            reports: BTreeMap::new(),
            coverage: Coverage::default(),
        };
        world.carry_out(effects, usize::MAX);
        world.meet();
        world
    }

    /// Performs one action.
    pub(super) fn act(&mut self, (what, a, b): Op) {
        match what % 16 {
            0 | 1 => self.pass(u64::from(a) % 3_000),
            2 => self.pass(u64::from(a) * 4),
            3..=5 => self.answer(a, b),
            6 if self.wanted.len() < 12 => {
                self.given += 1;
                let number = if self.config.is_gentle { b / 8 * 8 } else { b };
                self.wanted
                    .insert(TaskId(self.given), (Desired::Run, number));
                self.assign();
            }
            7 => self.want_less(a, b),
            8 => self.end_process(a, b),
            9 | 10 => self.grant(u64::from(a % 40) * 1_000),
            11 => self.feed(Input::Disconnected),
            12 => self.meet(),
            13 => self.crash(a, b),
            14 => self.old_news(a, b),
            _ => self.feed(Input::Acknowledged {
                incarnation: Incarnation(7),
                number: u64::from(b) % (self.reports.len() as u64 + 2),
            }),
        }
    }

    /// Time passes; the worker is stepped whenever it asks for it.
    fn pass(&mut self, span_ms: u64) {
        let end_ms = self.now_ms + span_ms;
        loop {
            let wake_ms = self
                .worker
                .wake_ms()
                .map(|wake_ms| wake_ms.saturating_add(self.behind_ms));
            match wake_ms.filter(|wake_ms| *wake_ms <= end_ms) {
                Some(wake_ms) => self.now_ms = wake_ms.max(self.now_ms + 1),
                None => self.now_ms = self.now_ms.max(end_ms),
            }
            self.feed(Input::Tick);
            if self.now_ms >= end_ms {
                return;
            }
        }
    }

    /// The worker takes an input.
    pub(super) fn feed(&mut self, input: Input) {
        let effects = self.worker.step(input, self.now_ms - self.behind_ms);
        self.carry_out(effects, usize::MAX);
        self.judge();
    }

    /// Carries out the first `count` effects.
    fn carry_out(&mut self, effects: Vec<Effect>, count: usize) {
        let mut persisted = !effects.contains(&Effect::Persist);
        for effect in effects.into_iter().take(count) {
            match effect {
                Effect::Persist => {
                    self.disk = disk::encode(self.worker.saved());
                    persisted = true;
                    let given_up = self
                        .worker
                        .tasks()
                        .filter(|task| task.assignment().desired > Desired::Run);
                    self.ended
                        .extend(given_up.map(|task| task.assignment().task));
                }
                Effect::Task(
                    task,
                    task_types::Effect::Signal {
                        attempt,
                        handle,
                        signal,
                    },
                ) => {
                    self.signal(task, attempt, &handle, signal);
                }
                Effect::Task(task, effect) => {
                    assert!(persisted, "the task is durable before this effect");
                    self.task_effect(task, effect);
                }
                Effect::EndOrphan { task, attempt } => {
                    self.processes.remove(&(task, attempt));
                    self.pending.push_back(Pending::Orphan(task, attempt));
                }
                Effect::Report(report) => {
                    assert!(persisted, "a report is on the disk before it is sent");
                    self.hear(report);
                }
                Effect::Heartbeat(sent) => self.heartbeats.push((sent.number, self.now_ms)),
                Effect::Remove(task) => {
                    assert!(
                        !self.processes.keys().any(|key| key.0 == task),
                        "removed while a process runs"
                    );
                }
                Effect::Register(_) | Effect::RegistrationRejected(_) => {}
            }
        }
        if self.config.is_gentle {
            self.settle();
        }
    }

    /// In a gentle model, starts and exits are reported immediately.
    fn settle(&mut self) {
        let quick = |pending: &Pending| {
            matches!(
                pending,
                Pending::Launch(..) | Pending::Exit(..) | Pending::Orphan(..)
            )
        };
        while let Some(place) = self.pending.iter().position(quick) {
            let pending = self.pending.remove(place).unwrap();
            self.resolve(pending, 0);
        }
    }

    fn task_effect(&mut self, task: TaskId, effect: task_types::Effect) {
        match effect {
            task_types::Effect::Prepare => self.pending.push_back(Pending::Prepare(task)),
            task_types::Effect::Check { attempt, number } => {
                self.pending
                    .push_back(Pending::Check(task, attempt, number));
            }
            task_types::Effect::Start { attempt, until_ms } => {
                assert!(
                    !self.ended.contains(&task),
                    "{task} starts after it was stopped"
                );
                let before = self.attempts.insert(task, attempt);
                assert!(
                    before < Some(attempt),
                    "{task}: attempt {attempt} after {before:?}"
                );
                self.coverage.starts += 1;
                self.coverage.restarts += u32::from(attempt > 1);
                self.pending
                    .push_back(Pending::Launch(task, attempt, until_ms));
            }
            other => panic!("the core must not pass on {other:?}"),
        }
    }

    /// A manager receives a report.
    fn hear(&mut self, report: Report) {
        let number = report.number;
        self.coverage.lease_ends += u32::from(report.observation.message.contains("lease expired"));
        let same = self.reports.insert(number, report.clone());
        assert!(
            same.is_none_or(|same| same == report),
            "number {number} for two different reports"
        );
        let earlier = self
            .reports
            .range(..number)
            .rev()
            .find(|(_, earlier)| earlier.task == report.task);
        if let Some((_, earlier)) = earlier {
            let (from, to) = (earlier.observation.state, report.observation.state);
            assert!(
                from == to || from.may_become(to),
                "{} goes from {from} to {to}",
                report.task
            );
            assert!(earlier.observation.attempts <= report.observation.attempts);
        }
    }

    fn signal(&mut self, task: TaskId, attempt: u32, handle: &ProcessHandle, signal: Signal) {
        let Some((own, _)) = self.processes.get(&(task, attempt)) else {
            return;
        };
        assert_eq!(own, handle, "a signal goes to the attempt's own process");
        if signal == Signal::Kill {
            self.coverage.kills += 1;
            self.die(
                task,
                attempt,
                Exit {
                    signal: Some(9),
                    ..Exit::UNKNOWN
                },
            );
        }
    }

    /// A process ends; the worker learns about it later.
    fn die(&mut self, task: TaskId, attempt: u32, exit: Exit) {
        if self.processes.remove(&(task, attempt)).is_some() {
            self.pending.push_back(Pending::Exit(task, attempt, exit));
        }
    }

    /// One of the pending requests is answered.
    fn answer(&mut self, a: u16, b: u16) {
        if !self.pending.is_empty() {
            let place = usize::from(a) % self.pending.len();
            let pending = self.pending.remove(place).unwrap();
            self.resolve(pending, b);
        }
    }

    fn resolve(&mut self, pending: Pending, b: u16) {
        let refusal = |is_permanent| ExecutorError {
            is_permanent,
            message: "no".to_owned(),
        };
        let (task, input) = match pending {
            Pending::Prepare(task) => {
                let result = if b.is_multiple_of(5) && !self.config.is_gentle {
                    Err(refusal(b.is_multiple_of(10)))
                } else {
                    Ok(())
                };
                (
                    task,
                    task_types::Input::Prepared(result.map(|()| Default::default())),
                )
            }
            Pending::Launch(task, attempt, until_ms) => {
                let late = until_ms != NO_LEASE_NEEDED && self.now_ms - self.behind_ms >= until_ms;
                let result = if late || (b % 7 == 1) {
                    Err(refusal(b % 14 == 1))
                } else {
                    Ok(self.spawn(task, attempt))
                };
                (task, task_types::Input::Started { attempt, result })
            }
            Pending::Check(task, attempt, number) => {
                let healthy = !b.is_multiple_of(3);
                (
                    task,
                    task_types::Input::Checked {
                        attempt,
                        number,
                        result: healthy.then_some(()).ok_or_else(String::new),
                    },
                )
            }
            Pending::Exit(task, attempt, exit) => {
                (task, task_types::Input::Exited { attempt, exit })
            }
            Pending::Orphan(task, attempt) => {
                return self.feed(Input::OrphanEnded { task, attempt });
            }
        };
        self.feed(Input::Task(task, input));
    }

    /// A process starts. Checks most of the guarantees.
    fn spawn(&mut self, task: TaskId, attempt: u32) -> ProcessHandle {
        let other = self.processes.keys().find(|key| key.0 == task);
        assert!(other.is_none(), "{task} has a process already: {other:?}");
        let spec = self
            .wanted
            .get(&task)
            .map(|(_, number)| kind(*number))
            .unwrap();
        if let Some(volume) = spec.volumes.first() {
            self.coverage.writers += 1;
            let mut others = self.processes.values();
            let same = others.any(|(_, other)| other.volumes.contains(volume));
            assert!(!same, "{task}: two processes with volume {volume:?}");
        }
        self.born += 1;
        let handle = ProcessHandle(self.born.to_string());
        self.processes
            .insert((task, attempt), (handle.clone(), spec));
        handle
    }

    fn end_process(&mut self, a: u16, b: u16) {
        let keys: Vec<_> = self.processes.keys().copied().collect();
        if !keys.is_empty() {
            let (task, attempt) = keys[usize::from(a) % keys.len()];
            let code = Some(i32::from(b % 2));
            self.die(
                task,
                attempt,
                Exit {
                    code,
                    ..Exit::UNKNOWN
                },
            );
            self.settle_if_gentle();
        }
    }

    fn settle_if_gentle(&mut self) {
        if self.config.is_gentle {
            self.settle();
        }
    }

    /// The worker's process ends in the middle of its last effects, and restarts with the durable
    /// state and the processes that still run. Processes of tasks with a lease have died with it.
    fn crash(&mut self, a: u16, b: u16) {
        if self.config.is_gentle {
            self.disk = disk::encode(self.worker.saved());
            // Requests for tasks that have ended are not repeated; the others are, in the order of
            // the tasks.
            let is_alive = |id: &TaskId| {
                (self.worker.task(*id)).is_some_and(|task| !task.observation().state.is_end())
            };
            let asked = self
                .pending
                .iter()
                .filter(|pending| matches!(pending, Pending::Prepare(id) if is_alive(id)));
            let mut asked: Vec<_> = asked.cloned().collect();
            asked.sort_by_key(|pending| match pending {
                Pending::Prepare(id) => *id,
                _ => TaskId(0),
            });
            self.pending = asked.into();
        } else {
            let effects = self.worker.step(Input::Tick, self.now_ms - self.behind_ms);
            self.carry_out(effects, usize::from(a % 4));
            self.processes.retain(|_, (_, spec)| !spec.lease);
            self.now_ms += u64::from(b);
            // The operating system already has some of the pending starts: these processes start
            // anyway.
            let begun = std::mem::take(&mut self.pending);
            for pending in begun {
                if let Pending::Launch(task, attempt, NO_LEASE_NEEDED) = pending
                    && attempt.is_multiple_of(2)
                {
                    self.spawn(task, attempt);
                }
            }
        }
        if self.config.crashes {
            let Decoded::Good(saved) = disk::decode(&self.disk) else {
                panic!("the written file is readable");
            };
            if !self.config.is_gentle {
                self.behind_ms = self.now_ms - saved.time_ms;
            }
            let found =
                self.processes
                    .iter()
                    .map(|((task, attempt), (handle, _))| RunningAttempt {
                        task: *task,
                        attempt: *attempt,
                        handle: handle.clone(),
                    });
            let (worker, effects) =
                Worker::resume(*saved, found.collect(), &Default::default(), timing());
            self.coverage.found += self.processes.len() as u32;
            let asked: Vec<_> = self.pending.drain(..).collect();
            self.worker = worker;
            self.carry_out(effects, usize::MAX);
            assert!(
                !self.config.is_gentle || asked.len() == self.pending.len(),
                "the same requests are repeated"
            );
        }
        self.judge();
        self.meet();
    }

    /// The invariants that must hold after every step.
    fn judge(&self) {
        for ((task, attempt), (_, spec)) in &self.processes {
            let in_time = !spec.lease || self.now_ms < self.granted_until_ms;
            assert!(in_time, "{task}.{attempt} runs after its lease");
        }
        for task in self.worker.tasks() {
            let state = task.observation().state;
            let id = task.assignment().task;
            let alive = self.processes.keys().filter(|key| key.0 == id).count();
            assert!(alive <= 1, "{id} has {alive} processes");
            assert!(
                !state.is_end() || !task.may_have_process(),
                "{id} has ended but has a process"
            );
            assert_ne!(state, State::Pending);
        }
        assert!(
            self.worker.reports().count() <= self.given as usize,
            "at most one report per task"
        );
    }
}
