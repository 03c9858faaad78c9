//! Behaviour of a leader's manager.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use super::harness::{TestManager, knobs, register_call};
use crate::assignments::newer;
use base::error::{Code, Error};
use base::knobs::Knobs;
use base::types::{Epoch, NodeId, Role, Term, WorkerId};
use fleet::{Command, PutCondition};
use scheduler::Change;
use scheduler::model::Status;
use service::spec::Mount;
use service::{Spec, State};
use state::MemberChange;
use std::time::Duration;
use worker_protocol::report::{Observation, Report, WorkerReports};
use worker_protocol::{Call, HeartbeatCall, Reply};

/// A service with a single-writer volume and a lease.
fn writer() -> Command {
    let mut spec = Spec::new("db", &["db"]);
    spec.lease = true;
    spec.volumes.push(Mount {
        volume: "data".to_owned(),
        target: "/data".to_owned(),
        shared: false,
        ..Default::default()
    });
    Command::ServiceCreate { spec }
}

fn plans(commands: &[Command]) -> usize {
    let plans = commands.iter();
    plans
        .filter(|command| matches!(command, Command::Plan { .. }))
        .count()
}

fn lose_the_lead(world: &TestManager) {
    world.status.send_modify(|status| {
        status.role = Role::Follower;
        status.term = Term(status.term.0 + 1);
    });
}

#[tokio::test]
async fn new_service_gets_tasks_that_are_assigned_to_a_worker() {
    let world = TestManager::new(knobs());
    let (worker, epoch) = world.join("w1").await;
    let spec = Spec {
        replicas: 3,
        ..Spec::new("web", &["web"])
    };
    world.command(Command::ServiceCreate { spec }).await;
    world
        .until("three assignments", |behind| {
            let tasks = behind.cluster.fleet.view.tasks.values();
            tasks.filter(|task| task.worker == Some(worker)).count() == 3
        })
        .await;
    world.pass(50).await;
    assert_eq!(plans(&world.replica().commands), 1, "one plan is enough");
    let (cluster, applied) = (world.handle.cluster(), world.handle.status().applied_index);
    let newer = |version| newer(&cluster, applied, worker, epoch, version).unwrap();
    let given = newer(0).unwrap();
    assert_eq!((given.epoch, given.tasks.len()), (epoch, 3));
    assert_eq!(newer(given.assignments_version), None);
    world.end().await;
}

#[tokio::test]
async fn ended_tasks_beyond_a_limit_carry_only_the_name_of_their_service() {
    let world = TestManager::new(knobs());
    let (worker, epoch) = world.join("w1").await;
    // Each task counts about 1 MB.
    let mut spec = Spec::new("web", &vec!["a"; 15_000]);
    spec.replicas = 7;
    world.command(Command::ServiceCreate { spec }).await;
    world
        .until("seven assignments", |behind| {
            behind.cluster.fleet.view.tasks.of_worker(worker).count() == 7
        })
        .await;
    let mut cluster = state::ClusterState::clone(&world.handle.cluster());
    let tasks = cluster.fleet.view.tasks.of_worker(worker);
    for mut task in tasks.take(6).cloned().collect::<Vec<_>>() {
        task.state = State::Failed;
        cluster.fleet.view.tasks.insert(task.id, task);
    }
    let applied = world.handle.status().applied_index;
    let given = newer(&cluster, applied, worker, epoch, 0).unwrap().unwrap();
    let tasks = given.tasks.iter();
    let is_whole: Vec<_> = tasks.map(|task| !task.spec.command.is_empty()).collect();
    assert_eq!(is_whole, [true, true, true, true, false, false, true]);
    assert_eq!(given.tasks[5].desired, service::Desired::Stop);
    let sent = serde_json::to_string(&given.tasks[5]).unwrap();
    assert_eq!(given.tasks[5], serde_json::from_str(&sent).unwrap());
    world.end().await;
}

#[tokio::test]
async fn setting_the_clock_ahead_fails_no_task() {
    let world = TestManager::new(knobs());
    let mut spec = Spec::new("web", &["web"]);
    spec.update.progress_ms = 600_000;
    world
        .command(Command::ServiceCreate { spec: spec.clone() })
        .await;
    spec.command.push("2".to_owned());
    let update = Command::ServicePut {
        spec,
        condition: PutCondition::None,
    };
    world.command(update).await;
    // Only now: this worker would never report the end of a task of the old version.
    world.join("w1").await;
    world
        .until("an assigned task of the new version", |behind| {
            let mut tasks = behind.cluster.fleet.view.tasks.values();
            tasks.any(|task| task.version == 2 && task.assigned_ms.is_some())
        })
        .await;
    // Until now, time stamps were far behind this machine's clock.
    world.replica().ahead_ms = world.env.clock.wall_ms() + 3_600_000;
    let volume = Command::VolumeCreate {
        name: "any".to_owned(),
        worker: None,
        stack: None,
    };
    world.command(volume).await;
    world.pass(200).await;
    let counted = |change: &Change| matches!(change, Change::CountFailure { .. });
    let commands = world.replica().commands.clone();
    assert!(!commands.iter().any(|command| {
        matches!(command, Command::Plan { changes, .. } if changes.iter().any(counted))
    }));
    world.end().await;
}

#[tokio::test]
async fn age_of_oldest_pending_task_grows_without_events() {
    let world = TestManager::new(knobs());
    let oldest_s = || -> f64 {
        let page = world.metrics.render();
        let mut lines = page.lines();
        let reported =
            lines.find_map(|line| line.strip_prefix("seaworthy_task_pending_oldest_seconds "));
        reported.unwrap().parse().unwrap()
    };
    let spec = Spec::new("web", &["web"]);
    world.command(Command::ServiceCreate { spec }).await;
    world
        .until("a pending task", |behind| {
            !behind.cluster.fleet.view.tasks.is_empty() && oldest_s() > 0.0
        })
        .await;
    let before = oldest_s();
    world
        .until("a greater age", |_| oldest_s() > before + 0.1)
        .await;
    world.join("w1").await;
    world.until("no pending task", |_| oldest_s() == 0.0).await;
    world.end().await;
}

#[tokio::test]
async fn known_worker_registers_again_without_an_entry() {
    let world = TestManager::new(knobs());
    let (worker, epoch) = world.join("w1").await;
    let before = world.replica().commands.len();
    let again = world
        .ask(register_call("w1", worker.0, epoch.0))
        .await
        .unwrap();
    assert!(
        matches!(again, Reply::Registered { epoch: same, .. } if same == epoch),
        "{again:?}"
    );
    assert_eq!(world.replica().commands.len(), before);
    world.end().await;
}

#[tokio::test]
async fn removed_worker_is_told_so_and_rejoins_only_with_a_newer_token() {
    let world = TestManager::new(knobs());
    let (worker, epoch) = world.join("w1").await;
    let name = "w1".to_owned();
    world
        .command(Command::WorkerRemove { name, force: true })
        .await;
    let over = world.ask(world.heartbeat((worker, epoch))).await.unwrap();
    assert!(matches!(over, Reply::RegistrationEnded { .. }), "{over:?}");
    let before = world.replica().commands.len();
    let removed = world
        .ask(register_call("w1", worker.0, epoch.0))
        .await
        .unwrap();
    let Reply::Removed {
        worker: which,
        reason,
    } = &removed
    else {
        panic!("{removed:?}");
    };
    assert!(*which == worker && reason.contains("removed from this cluster by force"));
    assert_eq!(world.replica().commands.len(), before, "no entry is needed");
    let (hash, ttl_ms) = (access::token_hash("again"), 1_000_000);
    let role = access::TokenRole::Worker;
    world
        .command(access::Command::TokenCreate { hash, ttl_ms, role })
        .await;
    let mut again = register_call("w1", worker.0, epoch.0);
    if let Call::Register(call) = &mut again {
        call.token = Some("again".to_owned());
    }
    let back = world.ask(again).await.unwrap();
    assert!(
        matches!(back, Reply::Registered { worker: new, .. } if new != worker),
        "{back:?}"
    );
    world.end().await;
}

#[tokio::test]
async fn simultaneous_registrations_are_queued_not_rejected() {
    let world = TestManager::new(Knobs {
        worker_registrations_max: 2,
        worker_call_timeout: Duration::from_secs(60),
        ..knobs()
    });
    world.join("first").await;
    let names: Vec<String> = (0..40).map(|number| format!("w{number}")).collect();
    let all = names
        .iter()
        .map(|name| world.ask(register_call(name, 0, 0)));
    for reply in futures::future::join_all(all).await {
        assert!(matches!(reply, Ok(Reply::Registered { .. })), "{reply:?}");
    }
    world.end().await;
}

#[tokio::test]
async fn silent_worker_is_marked_down_once_and_returns_by_registering() {
    let world = TestManager::new(knobs());
    let one = world.join("w1").await;
    let two = world.join("w2").await;
    for _ in 0..12 {
        world.pass(50).await;
        assert_eq!(world.send_heartbeat(two).await, 0);
    }
    assert_eq!(world.status_of(one.0), Status::Down);
    assert_eq!(world.status_of(two.0), Status::Ready);
    let over = world.ask(world.heartbeat(one)).await.unwrap();
    assert!(matches!(over, Reply::RegistrationEnded { .. }), "{over:?}");
    let back = world
        .ask(register_call("w1", one.0.0, one.1.0))
        .await
        .unwrap();
    assert!(
        matches!(back, Reply::Registered { epoch, .. } if epoch > one.1),
        "{back:?}"
    );
    let down_count = world.replica().commands.iter().fold(0, |count, command| {
        count + usize::from(matches!(command, Command::WorkerStatus { .. }))
    });
    assert_eq!(down_count, 1);
    let page = world.metrics.render();
    assert!(page.contains("seaworthy_workers_marked_down_total 1\n"));
    world.end().await;
}

#[tokio::test]
async fn heartbeat_interval_is_a_fifth_of_a_short_timeout_and_unheard_workers_get_extra_time() {
    for (down_ms, wanted) in [(250, None), (249, Some(49)), (100, Some(20))] {
        let ms = Duration::from_millis;
        let knobs = base::knobs::Knobs {
            worker_down: ms(down_ms),
            worker_call_timeout: ms(30_000),
            ..knobs()
        };
        let world = TestManager::new(knobs);
        let (worker, epoch) = world.join("w1").await;
        world.pass(2 * down_ms).await;
        // The worker was never heard from, and may be trying a dead manager.
        assert_eq!(world.status_of(worker), Status::Ready);
        let reply = world.ask(world.heartbeat((worker, epoch))).await.unwrap();
        let Reply::Heartbeat {
            heartbeat_interval_ms,
            ..
        } = reply
        else {
            panic!("{reply:?}");
        };
        assert_eq!(heartbeat_interval_ms, wanted, "{down_ms}");
        world
            .until("down", |behind| {
                behind.cluster.fleet.view.workers[&worker].status == Status::Down
            })
            .await;
        world.end().await;
    }
}

#[tokio::test]
async fn leases_need_a_leadership_confirmation_that_heartbeats_share() {
    let world = TestManager::new(knobs());
    let known = world.join("w1").await;
    assert_eq!(
        world.send_heartbeat(known).await,
        0,
        "no task needs a lease"
    );
    world.command(writer()).await;
    world
        .until("an assignment", |behind| {
            let mut tasks = behind.cluster.fleet.view.tasks.values();
            tasks.any(|task| task.worker == Some(known.0))
        })
        .await;
    world.pass(30).await;
    assert_eq!(world.send_heartbeat(known).await, 400);
    let before = world.replica().reads;
    world.replica().is_cut_off = true;
    let mut waiting = Vec::new();
    for _ in 0..20 {
        waiting.push(world.send(world.heartbeat(known)).await);
    }
    world.pass(50).await;
    for answer in &mut waiting {
        assert!(answer.try_recv().is_err(), "no lease without a majority");
    }
    world.replica().reach_majority();
    for answer in waiting {
        let reply = answer.await.unwrap().unwrap();
        assert!(matches!(reply, Reply::Heartbeat { lease_ms: 400, .. }));
    }
    assert!(world.replica().reads <= before + 3);
    world.end().await;
}

#[tokio::test]
async fn deposed_leader_grants_no_lease_even_if_its_read_succeeds() {
    let world = TestManager::new(knobs());
    let known = world.join("w1").await;
    world.command(writer()).await;
    world
        .until("an assignment", |behind| {
            behind
                .cluster
                .fleet
                .view
                .tasks
                .values()
                .any(|task| task.worker.is_some())
        })
        .await;
    world.pass(30).await;
    world.replica().is_cut_off = true;
    let answer = world.send(world.heartbeat(known)).await;
    world.pass(20).await;
    lose_the_lead(&world);
    world.replica().reach_majority();
    let error = answer.await.unwrap().unwrap_err();
    assert_eq!(error.code, Code::NotLeader);
    assert!(error.retryable);
    let error = world.ask(world.heartbeat(known)).await.unwrap_err();
    assert_eq!(error.code, Code::NotLeader);
    world.end().await;
}

#[tokio::test]
async fn reports_share_entries_and_are_acknowledged_when_applied() {
    let world = TestManager::new(knobs());
    let workers = [world.join("w1").await, world.join("w2").await];
    let spec = Spec {
        replicas: 2,
        ..Spec::new("web", &["web"])
    };
    world.command(Command::ServiceCreate { spec }).await;
    world
        .until("assignments", |behind| {
            let tasks = behind.cluster.fleet.view.tasks.values();
            tasks.filter(|task| task.worker.is_some()).count() == 2
        })
        .await;
    let mut answers = Vec::new();
    for (worker, epoch) in workers {
        let reports = {
            let behind = world.replica();
            let mut tasks = behind.cluster.fleet.view.tasks.values();
            let task = tasks.find(|task| task.worker == Some(worker)).unwrap();
            let observation = Observation {
                state: State::Running,
                restarting: false,
                attempts: 1,
                exit: None,
                message: String::new(),
                ports: Vec::new(),
                container: None,
            };
            WorkerReports {
                worker,
                epoch,
                incarnation: behind.cluster.fleet.worker_details[&worker].incarnation,
                reports: vec![Report {
                    number: 7,
                    task: task.id,
                    observation,
                }],
                ..WorkerReports::default()
            }
        };
        answers.push(world.send(Call::Report(reports)).await);
    }
    for answer in answers {
        let reply = answer.await.unwrap().unwrap();
        assert!(
            matches!(reply, Reply::Acknowledged { number: 7, .. }),
            "{reply:?}"
        );
    }
    let tasks = world.replica().cluster.fleet.view.tasks.clone();
    assert!(tasks.values().all(|task| task.state == State::Running));
    let stale = WorkerReports {
        worker: workers[0].0,
        epoch: Epoch(99),
        incarnation: base::types::Incarnation(1),
        reports: Vec::new(),
        ..WorkerReports::default()
    };
    let over = world.ask(Call::Report(stale)).await.unwrap();
    assert!(matches!(over, Reply::RegistrationEnded { .. }), "{over:?}");
    world.end().await;
}

#[tokio::test]
async fn mass_failure_is_confirmed_with_other_managers() {
    let world = TestManager::new(knobs());
    let mut workers = Vec::new();
    for name in ["w1", "w2", "w3", "w4"] {
        workers.push(world.join(name).await.0);
    }
    // The second manager hears from three of them; the third manager does not answer.
    let heard = workers[..3].iter().map(|worker| (*worker, 10)).collect();
    world.replica().heard.insert(NodeId(2), heard);
    world
        .until("the fourth worker marked down", |behind| {
            behind.cluster.fleet.view.workers[&workers[3]].status == Status::Down
        })
        .await;
    for worker in &workers[..3] {
        assert_eq!(world.status_of(*worker), Status::Ready);
    }
    world
        .until("a leadership transfer", |behind| {
            behind
                .changes
                .contains(&MemberChange::Transfer { to: NodeId(2) })
        })
        .await;
    // When no manager hears from them any more, they are marked down after all.
    world.replica().heard.clear();
    world
        .until("all workers marked down", |behind| {
            let mut all = behind.cluster.fleet.view.workers.values();
            all.all(|worker| worker.status == Status::Down)
        })
        .await;
    world.end().await;
}

#[tokio::test]
async fn leader_without_majority_marks_no_mass_failure() {
    let world = TestManager::new(knobs());
    for name in ["w1", "w2", "w3"] {
        world.join(name).await;
    }
    world.replica().is_cut_off = true;
    world.pass(700).await;
    let ready = |status| status == Status::Ready;
    let all = world.replica().cluster.fleet.view.workers.clone();
    assert!(all.values().all(|worker| ready(worker.status)));
    world.end().await;
}

#[tokio::test]
async fn new_leader_catches_up_and_gives_every_worker_a_full_timeout() {
    let world = TestManager::new(knobs());
    let known = world.join("w1").await;
    world.pass(200).await;
    lose_the_lead(&world);
    world.pass(50).await;
    world.replica().is_cut_off = true;
    world.status.send_modify(|status| {
        status.role = Role::Leader;
        status.term = Term(status.term.0 + 1);
    });
    let mut early = world.send(world.heartbeat(known)).await;
    world.pass(50).await;
    assert!(early.try_recv().is_err(), "it has not caught up yet");
    world.replica().reach_majority();
    assert!(matches!(early.await.unwrap(), Ok(Reply::Heartbeat { .. })));
    world.pass(200).await;
    assert_eq!(world.status_of(known.0), Status::Ready);
    world.pass(400).await;
    assert_eq!(world.status_of(known.0), Status::Down);
    world.end().await;
}

#[tokio::test]
async fn failed_plans_are_retried() {
    let world = TestManager::new(knobs());
    world.join("w1").await;
    let busy = || Error::new(Code::Overloaded, "busy");
    let spec = Spec::new("web", &["web"]);
    world.command(Command::ServiceCreate { spec }).await;
    world.replica().failures = vec![busy(), busy()];
    world
        .until("an assignment", |behind| {
            behind
                .cluster
                .fleet
                .view
                .tasks
                .values()
                .any(|task| task.worker.is_some())
        })
        .await;
    world.end().await;
}

#[tokio::test]
async fn every_manager_reports_which_workers_its_api_heard() {
    let world = TestManager::new(knobs());
    let (worker, epoch) = world.join("w1").await;
    // The replica behind this handle has no manager. The call only has to pass through the handle.
    let passed = world
        .handle
        .dispatch(None, world.heartbeat((worker, epoch)), None)
        .await;
    assert!(passed.is_err());
    lose_the_lead(&world);
    world.pass(20).await;
    let workers = vec![worker, WorkerId(9_999)];
    let reply = world.ask(Call::LastSeen { workers }).await.unwrap();
    let Reply::LastSeen { ago_ms } = reply else {
        panic!("{reply:?}");
    };
    assert_eq!(ago_ms.len(), 1);
    assert_eq!(ago_ms[0].0, worker);
    assert!(Duration::from_millis(ago_ms[0].1) >= Duration::from_millis(20));
    world.end().await;
}

#[tokio::test]
async fn a_thousand_heartbeats_with_leases_need_few_reads() {
    let knobs = base::knobs::Knobs {
        worker_down: Duration::from_secs(600),
        ..knobs()
    };
    let world = TestManager::new(knobs);
    let mut workers = Vec::new();
    for number in 0..1_000 {
        workers.push(world.join(&format!("w{number}")).await);
    }
    {
        let mut behind = world.replica();
        for (number, (worker, _)) in workers.iter().enumerate() {
            let task = scheduler::model::Task {
                id: base::types::TaskId(number as u64 + 1),
                worker: Some(*worker),
                state: State::Running,
                needs_lease: true,
                ..scheduler::model::Task::default()
            };
            behind.cluster.fleet.view.tasks.insert(task.id, task);
        }
    }
    // Published with the next entry. The reconciler then ends these tasks, because they have no
    // service, but they need a lease until then.
    let worker = workers[0].0;
    let labels = [("a".to_owned(), Some("b".to_owned()))].into();
    let name = world.replica().cluster.fleet.view.workers[&worker]
        .name
        .clone();
    let set = Command::WorkerSet {
        name,
        availability: None,
        labels,
    };
    world.command(set).await;
    world.pass(200).await;
    let before = world.replica().reads;
    let mut answers = Vec::new();
    for (worker, epoch) in &workers {
        answers.push(world.send(world.heartbeat((*worker, *epoch))).await);
    }
    for answer in answers {
        let reply = answer.await.unwrap().unwrap();
        assert!(
            matches!(reply, Reply::Heartbeat { lease_ms: 400, .. }),
            "{reply:?}"
        );
    }
    let reads = world.replica().reads - before;
    assert!(reads < 100, "{reads} reads for a thousand heartbeats");
    world.end().await;
}

#[tokio::test]
async fn slow_plan_does_not_delay_valid_leases() {
    let world = TestManager::new(Knobs {
        worker_down: Duration::from_secs(60),
        ..knobs()
    });
    let (worker, epoch) = world.join("w1").await;
    world.command(writer()).await;
    let given = |behind: &super::harness::ReplicaState| {
        let mut tasks = behind.cluster.fleet.view.tasks.values();
        tasks.any(|task| task.worker == Some(worker))
    };
    world.until("the writer has a worker", given).await;
    assert_eq!(world.send_heartbeat((worker, epoch)).await, 400);
    #[expect(
        clippy::async_yields_async,
        reason = "the test checks whether the reply waits"
    )]
    let hold = async |name: &str| {
        world.replica().holds_plans = true;
        let spec = Spec::new(name, &["a"]);
        world.command(Command::ServiceCreate { spec }).await;
        let held = |behind: &super::harness::ReplicaState| !behind.held.is_empty();
        world.until("a plan in flight", held).await;
        let answer = world.send(world.heartbeat((worker, epoch))).await;
        world.pass(60).await;
        answer
    };
    let release = || {
        let mut behind = world.replica();
        behind.holds_plans = false;
        for reply in std::mem::take(&mut behind.held) {
            reply.send(Err(Error::new(Code::Timeout, "late"))).ok();
        }
    };
    let mut answer = hold("one").await;
    let granted = answer
        .try_recv()
        .expect("the heartbeat does not wait for the plan");
    assert!(matches!(
        granted,
        Ok(Reply::Heartbeat { lease_ms: 400, .. })
    ));
    release();
    // Without a valid lease, the plan in flight may give the worker's volumes to other workers.
    world.pass(500).await;
    let mut answer = hold("two").await;
    assert!(
        answer.try_recv().is_err(),
        "the heartbeat waits for the plan"
    );
    release();
    let granted = answer.await.unwrap();
    assert!(matches!(
        granted,
        Ok(Reply::Heartbeat { lease_ms: 400, .. })
    ));
    world.end().await;
}

#[tokio::test]
async fn heartbeats_with_a_wrong_incarnation_do_not_count() {
    let world = TestManager::new(knobs());
    let worker = world.join("w1").await;
    let mut forged = world.heartbeat(worker);
    if let Call::Heartbeat(HeartbeatCall { incarnation, .. }) = &mut forged {
        incarnation.0 += 1;
    }
    for _ in 0..12 {
        world.pass(50).await;
        let reply = world.ask(forged.clone()).await.unwrap();
        assert!(
            matches!(reply, Reply::RegistrationEnded { .. }),
            "{reply:?}"
        );
    }
    assert_eq!(world.status_of(worker.0), Status::Down);
    world.end().await;
}

#[tokio::test]
async fn a_task_leaves_a_worker_whose_heartbeat_says_that_it_cannot_save() {
    let mut knobs = knobs();
    knobs.worker_down *= 1_000;
    let world = TestManager::new(knobs);
    let full = world.join("w1").await;
    let spec = service::Spec::new("web", &["run"]);
    world.command(fleet::Command::ServiceCreate { spec }).await;
    let has_task = async |worker| {
        world
            .until("a live task", |state| {
                state
                    .cluster
                    .fleet
                    .view
                    .tasks
                    .of_worker(worker)
                    .any(|task| task.is_live())
            })
            .await;
    };
    has_task(full.0).await;
    let (other, mut heartbeat) = (world.join("w2").await, world.heartbeat(full));
    if let Call::Heartbeat(call) = &mut heartbeat {
        call.cannot_save = true;
    }
    world.ask(heartbeat).await.unwrap();
    has_task(other.0).await;
    world.end().await;
}
