//! Tests of the life cycle of one task, step by step.

use super::{assignment, checked, timing, writer};
use crate::task::Task;
use crate::task_types::{Effect, ExecutorError, Input, NO_LEASE_NEEDED, ProcessHandle, Signal};
use fleet::report::Exit;
use service::spec::{RestartCondition, StopSignal};
use service::{Desired, Spec, State};

/// A task with its time.
struct Life {
    task: Task,
    now_ms: u64,
}

impl Life {
    fn new(spec: Spec) -> Self {
        Life {
            task: Task::new(assignment(1, spec)),
            now_ms: 0,
        }
    }

    fn step(&mut self, input: Input) -> Vec<Effect> {
        self.task.step(input, self.now_ms, &timing())
    }

    /// Steps the task at its next wake-up time. Returns the time that has passed, and the effects.
    fn wake(&mut self) -> (u64, Vec<Effect>) {
        let before = self.now_ms;
        self.now_ms = self
            .task
            .wake_ms(&timing())
            .expect("a timer is set")
            .max(self.now_ms);
        (self.now_ms - before, self.step(Input::Tick))
    }

    /// A task whose first process runs.
    fn run(spec: Spec, until_ms: u64) -> Self {
        let mut life = Life::new(spec);
        assert!(
            life.step(Input::Permit { until_ms })
                .contains(&Effect::Prepare)
        );
        life.step(Input::Prepared(Ok(Default::default())));
        life.started();
        life
    }

    fn started(&mut self) -> Vec<Effect> {
        let attempt = self.task.attempts();
        let result = Ok(ProcessHandle(format!("p{attempt}")));
        self.step(Input::Started { attempt, result })
    }

    fn exited(&mut self, code: i32) -> Vec<Effect> {
        let exit = Exit {
            code: Some(code),
            ..Exit::UNKNOWN
        };
        self.step(Input::Exited {
            attempt: self.task.attempts(),
            exit,
        })
    }

    fn state(&self) -> State {
        self.task.observation().state
    }
}

/// The signals among `effects`.
fn signals(effects: &[Effect]) -> Vec<Signal> {
    let signal = |effect: &Effect| match effect {
        Effect::Signal { signal, .. } => Some(*signal),
        _ => None,
    };
    effects.iter().filter_map(signal).collect()
}

#[test]
fn without_a_health_check_a_task_is_running_when_its_process_is() {
    let mut life = Life::new(Spec::new("web", &["web"]));
    let effects = life.step(Input::Permit {
        until_ms: NO_LEASE_NEEDED,
    });
    let [Effect::Persist, Effect::Prepare, Effect::Report(seen)] = &effects[..] else {
        panic!("{effects:?}");
    };
    assert_eq!(seen.state, State::Preparing);
    let effects = life.step(Input::Prepared(Ok(Default::default())));
    assert!(effects.contains(&Effect::Start {
        attempt: 1,
        until_ms: NO_LEASE_NEEDED
    }));
    life.started();
    assert_eq!(life.state(), State::Running);
    assert_eq!(
        life.task.wake_ms(&timing()),
        None,
        "an idle task sets no timer"
    );
}

#[test]
fn a_task_leaves_the_proxies_before_it_gets_its_stop_signal() {
    let mut life = Life::new(Spec {
        expose: vec![80],
        ..Spec::new("web", &["web"])
    });
    let until_ms = NO_LEASE_NEEDED;
    life.step(Input::Permit { until_ms });
    life.step(Input::Prepared(Ok(crate::task_types::Listening {
        ports: vec![20_001],
        container: None,
    })));
    assert!(life.task.observation().ports.is_empty(), "not started");
    life.started();
    assert_eq!(life.task.observation().ports, [20_001]);
    assert!(life.task.is_serving());
    let effects = life.step(Input::Desired(Desired::Stop));
    assert_eq!(signals(&effects), []);
    assert_eq!(life.state(), State::Stopping);
    assert!(!life.task.is_serving());
    let (pause_ms, effects) = life.wake();
    assert_eq!(
        (pause_ms, signals(&effects)),
        (timing().drain_ms, vec![Signal::Term])
    );
    let (grace_ms, effects) = life.wake();
    assert_eq!((grace_ms, signals(&effects)), (10_000, vec![Signal::Kill]));
}

#[test]
fn crashes_are_restarted_with_doubling_delays_until_the_limit() {
    let mut life = Life::run(Spec::new("web", &["web"]), NO_LEASE_NEEDED);
    for expected_ms in [1_000, 2_000, 4_000, 8_000, 16_000] {
        life.exited(1);
        assert_eq!(
            life.state(),
            State::Running,
            "a restart does not change the state"
        );
        let (pause_ms, effects) = life.wake();
        assert_eq!(pause_ms, expected_ms);
        assert!(
            effects
                .iter()
                .any(|effect| matches!(effect, Effect::Start { .. }))
        );
        life.started();
    }
    life.exited(1);
    let seen = life.task.observation();
    assert_eq!((seen.state, seen.attempts), (State::Failed, 6));
    assert_eq!(seen.message, "exited with code 1; restarted 5 times");
}

#[test]
fn a_task_is_restarting_until_its_next_process_is_healthy() {
    let restarting = |life: &Life| {
        let seen = life.task.observation();
        assert_eq!(seen.state, State::Running);
        seen.restarting
    };
    let mut life = Life::run(Spec::new("web", &["web"]), NO_LEASE_NEEDED);
    assert!(!restarting(&life));
    life.exited(1);
    assert!(restarting(&life));
    life.wake();
    assert!(restarting(&life));
    life.started();
    assert!(!restarting(&life));
    let mut life = Life::run(checked(), NO_LEASE_NEEDED);
    let healthy = |life: &mut Life, number| {
        let attempt = life.task.attempts();
        life.step(Input::Checked {
            attempt,
            number,
            healthy: true,
        });
    };
    healthy(&mut life, 1);
    assert!(!restarting(&life));
    life.exited(1);
    life.wake();
    life.started();
    assert!(restarting(&life), "its health is not known yet");
    healthy(&mut life, 1);
    assert!(!restarting(&life));
}

#[test]
fn a_long_run_resets_the_restart_delay() {
    let mut life = Life::run(Spec::new("web", &["web"]), NO_LEASE_NEEDED);
    for _ in 0..20 {
        life.now_ms += 120_000;
        life.exited(1);
        assert_eq!(life.wake().0, 1_000);
        life.started();
    }
    assert_eq!(life.state(), State::Running);
}

#[test]
fn a_successful_job_is_complete() {
    let mut spec = Spec::new("job", &["job"]);
    spec.restart.condition = RestartCondition::OnFailure;
    let mut life = Life::run(spec, NO_LEASE_NEEDED);
    life.exited(3);
    life.wake();
    life.started();
    life.exited(0);
    assert_eq!(life.state(), State::Complete);
}

#[test]
fn a_task_that_does_not_stop_is_killed_after_its_grace() {
    let mut life = Life::run(Spec::new("web", &["web"]), NO_LEASE_NEEDED);
    assert_eq!(
        signals(&life.step(Input::Desired(Desired::Stop))),
        [Signal::Term]
    );
    assert_eq!(life.state(), State::Stopping);
    let (pause_ms, effects) = life.wake();
    assert_eq!((pause_ms, signals(&effects)), (10_000, vec![Signal::Kill]));
    let (pause_ms, effects) = life.wake();
    assert_eq!(
        (pause_ms, signals(&effects)),
        (5_000, vec![Signal::Kill]),
        "and again"
    );
    assert!(life.task.observation().message.contains("still running"));
    life.exited(137);
    assert_eq!(life.state(), State::Stopped, "whatever its exit code");
    assert!(
        life.step(Input::Desired(Desired::Remove))
            .contains(&Effect::Remove)
    );
}

#[test]
fn a_service_can_choose_the_stop_signal() {
    let mut spec = Spec::new("db", &["postgres"]);
    spec.stop_signal = Some(StopSignal::Int);
    let mut life = Life::run(spec, NO_LEASE_NEEDED);
    let told = signals(&life.step(Input::Desired(Desired::Stop)));
    assert_eq!(told, [Signal::Stop(StopSignal::Int)]);
    assert_eq!(signals(&life.wake().1), [Signal::Kill]);
}

#[test]
fn a_stop_request_during_the_start_reaches_the_process() {
    let mut life = Life::new(Spec::new("web", &["web"]));
    life.step(Input::Permit {
        until_ms: NO_LEASE_NEEDED,
    });
    life.step(Input::Prepared(Ok(Default::default())));
    assert_eq!(signals(&life.step(Input::Desired(Desired::Stop))), []);
    assert_eq!(signals(&life.started()), [Signal::Term]);
    life.exited(0);
    assert_eq!(life.state(), State::Stopped);
}

#[test]
fn a_stop_request_between_two_attempts_ends_the_task_immediately() {
    let mut life = Life::run(Spec::new("web", &["web"]), NO_LEASE_NEEDED);
    life.exited(1);
    life.step(Input::Desired(Desired::Stop));
    assert_eq!(life.state(), State::Stopped);
    assert_eq!(life.task.wake_ms(&timing()), None);
}

#[test]
fn permanent_errors_reject_a_task_and_temporary_errors_are_retried() {
    let refusal = |is_permanent| ExecutorError {
        is_permanent,
        message: "no image".to_owned(),
    };
    let mut life = Life::new(Spec::new("web", &["web"]));
    life.step(Input::Permit {
        until_ms: NO_LEASE_NEEDED,
    });
    for _ in 0..5 {
        life.step(Input::Prepared(Err(refusal(false))));
        assert!(life.wake().1.contains(&Effect::Prepare));
    }
    life.step(Input::Prepared(Err(refusal(false))));
    assert_eq!(life.state(), State::Rejected);
    let mut life = Life::new(Spec::new("web", &["web"]));
    life.step(Input::Permit {
        until_ms: NO_LEASE_NEEDED,
    });
    life.step(Input::Prepared(Ok(Default::default())));
    life.step(Input::Started {
        attempt: 1,
        result: Err(refusal(true)),
    });
    assert_eq!(life.state(), State::Rejected);
}

#[test]
fn failed_health_checks_restart_the_task() {
    let mut life = Life::run(checked(), NO_LEASE_NEEDED);
    assert_eq!(life.state(), State::Starting);
    life.step(Input::Checked {
        attempt: 1,
        number: 1,
        healthy: true,
    });
    assert_eq!(life.state(), State::Running);
    for number in [2, 3] {
        let (_, effects) = life.wake();
        assert!(effects.contains(&Effect::Check { attempt: 1, number }));
        let effects = life.step(Input::Checked {
            attempt: 1,
            number,
            healthy: false,
        });
        assert_eq!(signals(&effects).len(), number as usize - 2);
    }
    life.exited(0);
    assert_eq!(life.state(), State::Running);
    let (_, effects) = life.wake();
    assert!(
        effects
            .iter()
            .any(|effect| matches!(effect, Effect::Start { attempt: 2, .. }))
    );
}

#[test]
fn a_task_is_killed_before_its_lease_expires() {
    let mut life = Life::run(writer("v"), 30_000);
    let (at_ms, effects) = life.wake();
    assert_eq!((at_ms, signals(&effects)), (24_000, vec![Signal::Term]));
    let (later_ms, effects) = life.wake();
    assert_eq!(
        (later_ms, signals(&effects)),
        (5_000, vec![Signal::Kill]),
        "a second before the end"
    );
    life.exited(137);
    let seen = life.task.observation();
    assert_eq!(
        (seen.state, seen.message.as_str()),
        (State::Stopped, "its lease expired")
    );
}

#[test]
fn a_renewed_lease_is_used_and_a_short_one_shortens_the_grace_period() {
    let mut life = Life::run(writer("v"), 30_000);
    life.now_ms = 20_000;
    life.step(Input::Permit { until_ms: 50_000 });
    life.now_ms = 40_000;
    assert_eq!(
        signals(&life.step(Input::Desired(Desired::Stop))),
        [Signal::Term]
    );
    assert_eq!(
        life.wake().0,
        9_000,
        "the grace period is ten seconds, but the lease ends in nine"
    );
}

#[test]
fn a_single_writer_waits_for_its_lease() {
    let mut life = Life::new(writer("v"));
    life.step(Input::Tick);
    life.step(Input::Prepared(Ok(Default::default())));
    assert_eq!(life.task.attempts(), 0);
    assert!(
        life.task
            .observation()
            .message
            .contains("lease of its volumes")
    );
    let effects = life.step(Input::Permit { until_ms: 30_000 });
    assert!(effects.contains(&Effect::Start {
        attempt: 1,
        until_ms: 29_000
    }));
}

#[test]
fn a_single_writer_stops_gracefully_with_its_worker_and_restarts_with_it() {
    let mut life = Life::run(writer("v"), 100_000);
    life.now_ms = 1_000;
    let retire = Input::Shutdown {
        grace_max_ms: u64::MAX,
    };
    assert_eq!(signals(&life.step(retire)), [Signal::Term]);
    assert!(life.task.blocks_shutdown());
    assert_eq!(
        life.state(),
        State::Running,
        "only the process ends, not the task"
    );
    let (waited, effects) = life.wake();
    let grace = life.task.assignment().spec.stop_grace_ms;
    assert_eq!((waited, signals(&effects)), (grace, vec![Signal::Kill]));
    life.exited(1);
    assert!(!life.task.blocks_shutdown());
    assert_eq!(
        life.task.wake_ms(&timing()),
        None,
        "no attempt begins during the shutdown"
    );
    assert_eq!(life.step(Input::Tick), []);
    // The restarted worker reads it from the disk.
    let saved = serde_json::to_string(&life.task).unwrap();
    life.task = serde_json::from_str(&saved).unwrap();
    life.step(Input::Resumed { found: None });
    let effects = life.step(Input::Permit { until_ms: 200_000 });
    let starts = |effect: &Effect| matches!(effect, Effect::Start { attempt: 2, .. });
    assert!(effects.iter().any(starts), "{effects:?}");
}

#[test]
fn without_restarts_a_job_ends_with_its_worker() {
    let mut spec = writer("v");
    spec.restart.condition = RestartCondition::Never;
    let mut life = Life::run(spec, 100_000);
    life.step(Input::Shutdown { grace_max_ms: 0 });
    life.exited(0);
    assert_eq!(life.state(), State::Stopped, "its slot gets a new task");
}

#[test]
fn a_stop_request_also_ends_a_task_during_a_shutdown() {
    let mut life = Life::run(writer("v"), 100_000);
    life.step(Input::Shutdown { grace_max_ms: 0 });
    life.step(Input::Desired(Desired::Stop));
    life.exited(0);
    assert_eq!(life.state(), State::Stopped);
}
