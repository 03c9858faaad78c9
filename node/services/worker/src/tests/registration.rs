//! Tests of a worker's registration, assignments and restarts, step by step.

use super::{assignment, database, timing, writer};
use crate::core::Worker;
use crate::core::types as worker_types;
use crate::core::types::{PersistentState, RunningAttempt};
use crate::task::types::{Effect, Input, ProcessHandle, Signal};
use base::types::{ClusterId, Epoch, Incarnation, TaskId, WorkerId};
use service::{Desired, Spec, State};
use worker_protocol::assignment::{Assignment, Assignments, SealedSecret};
use worker_protocol::report::{Exit, Identity};

const INCARNATION: Incarnation = Incarnation(5);

/// A registered worker with these tasks.
fn worker(tasks: Vec<Assignment>) -> Worker {
    let (mut worker, _) = Worker::resume(
        PersistentState::empty(INCARNATION),
        Vec::new(),
        &Default::default(),
        timing(),
    );
    meet(&mut worker, 1);
    worker.step(
        worker_types::Input::Assigned(Assignments {
            epoch: Epoch(1),
            assignments_version: 1,
            tasks,
        }),
        0,
    );
    worker
}

fn meet(worker: &mut Worker, epoch: u64) -> Vec<worker_types::Effect> {
    let now_ms = worker.time_ms();
    worker.step(worker_types::Input::Connected, now_ms);
    let welcome = worker_types::Input::Registered {
        cluster: ClusterId(1),
        worker: WorkerId(1),
        epoch: Epoch(epoch),
    };
    worker.step(welcome, now_ms)
}

fn tell(worker: &mut Worker, task: u64, input: Input) -> Vec<worker_types::Effect> {
    let now_ms = worker.time_ms();
    worker.step(worker_types::Input::Task(TaskId(task), input), now_ms)
}

fn start(worker: &mut Worker, task: u64) {
    tell(worker, task, Input::Prepared(Ok(Default::default())));
    let attempt = worker.task(TaskId(task)).unwrap().attempts();
    assert!(attempt > 0, "an attempt has begun");
    tell(
        worker,
        task,
        Input::Started {
            attempt,
            result: Ok(ProcessHandle(format!("{task}.{attempt}"))),
        },
    );
}

fn grant(worker: &mut Worker, heartbeat: u64, assignments_version: u64) {
    let (now_ms, epoch) = (worker.time_ms(), Epoch(1));
    worker.step(
        worker_types::Input::HeartbeatAnswered {
            heartbeat,
            epoch,
            assignments_version,
            lease_ms: 30_000,
            heartbeat_interval_ms: None,
        },
        now_ms,
    );
}

fn plain(id: u64) -> Assignment {
    assignment(id, Spec::new("web", &["web"]))
}

#[test]
fn the_leader_can_shorten_the_heartbeat_interval() {
    let mut worker = worker(vec![]);
    let (usual_ms, mut number) = (timing().heartbeat_ms, 1);
    let mut next = |worker: &mut Worker, epoch: u64, heartbeat_interval_ms| {
        let now_ms = worker.time_ms();
        let answered = worker_types::Input::HeartbeatAnswered {
            heartbeat: number,
            epoch: Epoch(epoch),
            assignments_version: 1,
            lease_ms: 0,
            heartbeat_interval_ms,
        };
        worker.step(answered, now_ms);
        number += 1;
        let at_ms = worker.wake_ms().unwrap();
        let effects = worker.step(worker_types::Input::Tick, at_ms);
        assert!(matches!(effects[..], [worker_types::Effect::Heartbeat(_)]));
        at_ms - now_ms
    };
    assert_eq!(next(&mut worker, 1, Some(200)), 200);
    assert_eq!(
        next(&mut worker, 9, None),
        200,
        "an answer of another registration is ignored"
    );
    assert_eq!(
        next(&mut worker, 1, Some(0)),
        20,
        "the interval has a minimum"
    );
    assert_eq!(
        next(&mut worker, 1, Some(1 << 40)),
        20,
        "the next heartbeat was already scheduled"
    );
    assert_eq!(next(&mut worker, 1, Some(1 << 40)), usual_ms);
    assert_eq!(next(&mut worker, 1, Some(250)), 250);
    assert_eq!(
        next(&mut worker, 1, None),
        250,
        "the next heartbeat was already scheduled"
    );
    assert_eq!(next(&mut worker, 1, None), usual_ms);
}

#[test]
fn only_ended_tasks_drop_their_secrets_and_specifications() {
    let mut tasks = vec![plain(1), plain(2)];
    tasks[1].desired = Desired::Stop;
    for task in &mut tasks {
        let secret = SealedSecret {
            version: 1,
            sealed: None,
            reason: None,
        };
        task.secrets.insert("password".to_owned(), secret);
    }
    let mut worker = worker(tasks);
    start(&mut worker, 1);
    // Managers take both for ended, as after a long network cut.
    let name_only = [1, 2].map(|id| Assignment {
        desired: Desired::Stop,
        ..assignment(id, Spec::new("web", &[]))
    });
    let assignments = Assignments {
        epoch: Epoch(1),
        assignments_version: 2,
        tasks: name_only.into(),
    };
    worker.step(worker_types::Input::Assigned(assignments), 0);
    let kept = worker.tasks().map(|task| task.assignment());
    let kept = kept.map(|own| (own.spec.command.len(), own.secrets.len()));
    assert_eq!(kept.collect::<Vec<_>>(), [(1, 1), (0, 0)]);
}

#[test]
fn a_restarted_worker_adopts_running_processes() {
    let mut before = worker(vec![plain(1), plain(2)]);
    start(&mut before, 1);
    start(&mut before, 2);
    let found = |task, handle: &str| RunningAttempt {
        task: TaskId(task),
        attempt: 1,
        handle: ProcessHandle(handle.to_owned()),
    };
    let all = vec![found(1, "1.1"), found(2, "2.1")];
    let (after, effects) =
        Worker::resume(before.saved().clone(), all, &Default::default(), timing());
    assert_eq!(effects, [], "nothing to do");
    assert_eq!(after.saved(), before.saved());
    // Task 1 has another process with its marker, task 2 has none, and a process of an unknown task
    // runs.
    let odd = vec![found(1, "77"), found(3, "3.1")];
    let (mut after, effects) =
        Worker::resume(before.saved().clone(), odd, &Default::default(), timing());
    for task in [1, 3] {
        let end = worker_types::Effect::EndOrphan {
            task: TaskId(task),
            attempt: 1,
        };
        assert!(effects.contains(&end), "{task}");
    }
    let gone = |task| worker_types::Input::OrphanEnded {
        task: TaskId(task),
        attempt: 1,
    };
    let now_ms = after.time_ms() + 1_500;
    after.step(gone(3), now_ms);
    assert_eq!(
        after.task(TaskId(1)).unwrap().attempts(),
        1,
        "not while the old process exists"
    );
    assert_eq!(after.task(TaskId(2)).unwrap().attempts(), 2);
    after.step(gone(1), now_ms);
    assert_eq!(after.task(TaskId(1)).unwrap().attempts(), 2);
    let ended = after
        .reports()
        .find(|report| report.task == TaskId(3))
        .unwrap();
    assert_eq!(ended.observation.state, State::Failed);
}

#[test]
fn tasks_are_restarted_without_managers() {
    let mut worker = worker(vec![plain(1)]);
    start(&mut worker, 1);
    worker.step(worker_types::Input::Disconnected, 10);
    for attempt in 1..4_u64 {
        let now_ms = attempt * 3_600_000;
        let exit = Exit {
            code: Some(1),
            ..Exit::UNKNOWN
        };
        worker.step(
            worker_types::Input::Task(
                TaskId(1),
                Input::Exited {
                    attempt: attempt as u32,
                    exit,
                },
            ),
            now_ms,
        );
        let effects = worker.step(worker_types::Input::Tick, worker.wake_ms().unwrap());
        let sent = effects
            .iter()
            .any(|effect| matches!(effect, worker_types::Effect::Report(_)));
        assert!(!sent, "no report is sent without a registration");
        let attempt = attempt as u32 + 1;
        tell(
            &mut worker,
            1,
            Input::Started {
                attempt,
                result: Ok(ProcessHandle(attempt.to_string())),
            },
        );
    }
    let effects = meet(&mut worker, 2);
    let reports: Vec<_> = effects
        .iter()
        .filter(|effect| matches!(effect, worker_types::Effect::Report(_)))
        .collect();
    assert!(
        matches!(reports[..], [worker_types::Effect::Report(report)] if report.observation.attempts == 4)
    );
}

/// Each orderly shutdown of a machine leaves its tasks in this state.
#[test]
fn an_attempt_that_begins_with_the_worker_has_not_ended() {
    let mut before = worker(vec![plain(1)]);
    start(&mut before, 1);
    let shutdown = worker_types::Input::Shutdown(worker_types::Shutdown {
        all_tasks: true,
        grace_max_ms: 1_000,
    });
    before.step(shutdown, 0);
    let exit = Exit::UNKNOWN;
    tell(&mut before, 1, Input::Exited { attempt: 1, exit });
    // Only what is on the disk: a clone would still be shutting down.
    let saved = serde_json::from_slice(&serde_json::to_vec(before.saved()).unwrap()).unwrap();
    let (after, _) = Worker::resume(saved, Vec::new(), &Default::default(), timing());
    let task = after.task(TaskId(1)).unwrap();
    assert_eq!((task.attempts(), task.may_have_process()), (2, true));
}

#[test]
fn a_lease_needs_the_newest_assignments() {
    let mut worker = worker(vec![assignment(1, writer("v"))]);
    tell(&mut worker, 1, Input::Prepared(Ok(Default::default())));
    grant(&mut worker, 1, 2);
    assert_eq!(
        worker.lease_until_ms(),
        0,
        "the managers have newer assignments than the worker"
    );
    worker.step(worker_types::Input::Tick, 1_000);
    grant(&mut worker, 3, 1);
    assert_eq!(
        worker.lease_until_ms(),
        31_000,
        "the second heartbeat was sent with the assignments"
    );
    assert_eq!(worker.task(TaskId(1)).unwrap().attempts(), 1);
}

/// `restore-workers`, seed 21125: the lease ended before the next regular heartbeat.
#[test]
fn a_lease_that_overtook_its_assignments_is_requested_again_at_once() {
    let tasks = vec![assignment(1, writer("v"))];
    let mut worker = worker(tasks.clone());
    grant(&mut worker, 1, 2);
    let heartbeats = [2, 3].map(|assignments_version| {
        let assigned = worker_types::Input::Assigned(Assignments {
            epoch: worker.saved().epoch,
            assignments_version,
            tasks: tasks.clone(),
        });
        let mut effects = worker.step(assigned, 1).into_iter();
        effects.any(|effect| matches!(effect, worker_types::Effect::Heartbeat(_)))
    });
    assert_eq!(heartbeats, [true, false]);
    grant(&mut worker, 3, 2);
    assert_eq!(worker.lease_until_ms(), 30_001);
}

#[test]
fn a_database_needs_no_lease_and_is_taken_over_after_a_restart() {
    let mut before = worker(vec![assignment(1, database("v"))]);
    start(&mut before, 1);
    let found = vec![RunningAttempt {
        task: TaskId(1),
        attempt: 1,
        handle: ProcessHandle("1.1".to_owned()),
    }];
    let (mut after, effects) =
        Worker::resume(before.saved().clone(), found, &Default::default(), timing());
    assert_eq!(effects, []);
    assert_eq!(after.step(worker_types::Input::Tick, 86_400_000), []);
    let seen = after.task(TaskId(1)).unwrap().observation();
    assert_eq!((seen.state, seen.attempts), (State::Running, 1));
}

#[test]
fn a_restarted_worker_has_no_lease_and_its_leased_tasks_wait() {
    let mut before = worker(vec![assignment(1, writer("v"))]);
    grant(&mut before, 1, 1);
    start(&mut before, 1);
    let (mut after, _) = Worker::resume(
        before.saved().clone(),
        Vec::new(),
        &Default::default(),
        timing(),
    );
    assert_eq!(after.lease_until_ms(), 0);
    after.step(worker_types::Input::Tick, 20_000);
    let seen = after.task(TaskId(1)).unwrap().observation();
    assert_eq!((seen.state, seen.attempts), (State::Running, 1));
    let effects = meet(&mut after, 1);
    assert!(
        matches!(effects[..], [worker_types::Effect::RegistrationRejected(_)]),
        "the old registration has ended"
    );
    let found = vec![RunningAttempt {
        task: TaskId(1),
        attempt: 1,
        handle: ProcessHandle("1.1".to_owned()),
    }];
    let (_, effects) = Worker::resume(before.saved().clone(), found, &Default::default(), timing());
    let kills = effects.iter().filter(|effect| {
        matches!(
            effect,
            worker_types::Effect::Task(
                _,
                Effect::Signal {
                    signal: Signal::Kill,
                    ..
                }
            )
        )
    });
    assert_eq!(
        kills.count(),
        1,
        "a leased task that survived its worker is killed immediately"
    );
}

#[test]
fn another_cluster_is_refused_and_a_new_worker_id_ends_the_old_tasks() {
    let mut worker = worker(vec![plain(1)]);
    start(&mut worker, 1);
    let welcome = |cluster, name| worker_types::Input::Registered {
        cluster: ClusterId(cluster),
        worker: WorkerId(name),
        epoch: Epoch(9),
    };
    let effects = worker.step(welcome(2, 1), 1);
    assert!(
        matches!(&effects[..], [worker_types::Effect::RegistrationRejected(why)] if why.contains("belongs to"))
    );
    worker.step(welcome(1, 2), 2);
    assert_eq!(
        worker.task(TaskId(1)).unwrap().observation().state,
        State::Stopping
    );
    let identity = Identity {
        cluster: ClusterId(1),
        worker: WorkerId(2),
        incarnation: INCARNATION,
    };
    assert_eq!(worker.saved().identity, identity);
}

#[test]
fn adopted_worker_keeps_its_tasks_in_the_restored_cluster() {
    let mut worker = worker(vec![plain(1)]);
    start(&mut worker, 1);
    let adopted = |from| worker_types::Input::Adopted {
        from: ClusterId(from),
        by: ClusterId(2),
    };
    worker.step(adopted(7), 1);
    let own = worker.saved().identity.cluster;
    assert_eq!(own, ClusterId(1), "another cluster was restored");
    worker.step(adopted(1), 1);
    let registered = worker_types::Input::Registered {
        cluster: ClusterId(2),
        worker: WorkerId(1),
        epoch: Epoch(9),
    };
    let effects = worker.step(registered, 1);
    assert!(effects.contains(&worker_types::Effect::Persist));
    assert_eq!(worker.saved().identity.cluster, ClusterId(2));
    let state = worker.task(TaskId(1)).unwrap().observation().state;
    assert_eq!(state, State::Running);
}

#[test]
fn a_removed_worker_stops_its_tasks_and_ignores_the_removal_of_others() {
    let mut worker = worker(vec![plain(1)]);
    start(&mut worker, 1);
    let own = worker.saved().identity;
    let removed = |worker| worker_types::Input::Removed { worker };
    worker.step(worker_types::Input::Disconnected, 1);
    worker.step(worker_types::Input::Connected, 1);
    worker.step(removed(WorkerId(own.worker.0 + 1)), 2);
    let state = |worker: &Worker| worker.task(TaskId(1)).map(|task| task.observation().state);
    assert_eq!(state(&worker), Some(State::Running));
    worker.step(removed(own.worker), 3);
    assert_eq!(state(&worker), Some(State::Stopping));
    assert_eq!(worker.lease_until_ms(), 0);
    assert_eq!(
        worker.saved().identity,
        own,
        "managers must recognise the worker"
    );
}

#[test]
fn tasks_missing_from_the_assignments_are_stopped_and_removed() {
    let mut worker = worker(vec![plain(1), plain(2)]);
    start(&mut worker, 1);
    let only_two = Assignments {
        epoch: Epoch(1),
        assignments_version: 2,
        tasks: vec![plain(2)],
    };
    worker.step(worker_types::Input::Assigned(only_two), 5);
    let exit = Exit {
        code: Some(0),
        ..Exit::UNKNOWN
    };
    let effects = tell(&mut worker, 1, Input::Exited { attempt: 1, exit });
    assert!(effects.contains(&worker_types::Effect::Remove(TaskId(1))));
    assert!(worker.task(TaskId(1)).is_none() && worker.task(TaskId(2)).is_some());
    let last = worker.reports().last().unwrap();
    assert_eq!(
        (last.task, last.observation.state),
        (TaskId(1), State::Stopped),
        "the report is still to be sent"
    );
}
