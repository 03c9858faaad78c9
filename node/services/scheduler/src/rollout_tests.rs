//! Tests of what a rollout waits for, and of the version that a new slot gets meanwhile.

use super::model::Task;
use super::place::sole_worker;
use super::testing::{SimulatedCluster, spec};
use super::{Change, Reconciler};
use base::types::{ServiceId, TaskId, WorkerId};
use service::spec::{Health, HealthCheck, OnFailure, Order, Spec};
use service::status::Phase;
use service::{Desired, State};

const WEB: ServiceId = ServiceId(1);

/// A cluster in which a rollout from version 1 to version 2 is about to begin.
fn updated(replicas: u32, workers: u64, change: impl FnOnce(&mut Spec)) -> SimulatedCluster {
    let mut world = SimulatedCluster::new(7, workers);
    world.create(spec("web", replicas));
    world.converge(20_000);
    world.revise(WEB, |spec| {
        spec.command.push("2".to_owned());
        change(spec);
    });
    world
}

/// The numbers of running tasks of versions 1 and 2.
fn running(world: &SimulatedCluster) -> [usize; 2] {
    [1, 2].map(|version| {
        let tasks = world.view.tasks.values().filter(|task| task.is_available());
        tasks.filter(|task| task.version == version).count()
    })
}

fn with_canary(spec: &mut Spec) {
    spec.update.canary_percent = vec![25];
    spec.update.canary_window_ms = 600_000;
}

#[test]
fn new_slots_get_the_new_version_only_up_to_the_canary_limit() {
    // While the first canary is watched, and while it starts.
    for after_ms in [15_000, 250] {
        let mut world = updated(4, 2, with_canary);
        world.run(after_ms);
        world.revise(WEB, |spec| spec.replicas = 12);
        world.run(30_000);
        assert_eq!(running(&world), [9, 3], "scaled after {after_ms} ms");
    }
}

#[test]
fn new_slots_below_the_canary_limit_never_run_the_old_version() {
    let mut world = updated(4, 2, with_canary);
    world.step(250);
    world.revise(WEB, |spec| spec.replicas = 12);
    world.step(250);
    let added = world.view.tasks.values().filter(|task| task.slot > 4);
    let versions = Vec::from_iter(added.map(|task| task.version));
    assert_eq!(versions, [2, 2, 1, 1, 1, 1, 1, 1]);
}

#[test]
fn new_slots_get_the_new_version_without_a_canary_or_without_old_tasks() {
    let mut world = updated(2, 2, |spec| spec.update.delay_ms = 600_000);
    world.run(15_000);
    world.revise(WEB, |spec| spec.replicas = 5);
    world.run(10_000);
    assert_eq!(running(&world), [1, 4]);

    let mut world = updated(0, 2, with_canary);
    world.revise(WEB, |spec| spec.replicas = 4);
    world.run(10_000);
    assert_eq!(running(&world), [0, 4]);
}

#[test]
fn new_slots_of_a_paused_rollout_get_the_old_version() {
    let mut world = updated(2, 2, |spec| spec.update.on_failure = OnFailure::Pause);
    world.bad.insert((WEB, 2));
    world.run(15_000);
    assert_eq!(world.service(1).rollout.phase, Phase::Paused);
    world.revise(WEB, |spec| spec.replicas = 4);
    world.run(10_000);
    assert_eq!(running(&world), [4, 0]);
}

#[test]
fn next_step_waits_until_all_old_tasks_of_the_last_one_have_ended() {
    let mut world = updated(4, 4, |spec| {
        spec.update.order = Order::StopFirst;
        spec.update.unavailable_max = 2;
    });
    world.step(250);
    let slow = &world.view.tasks[&TaskId(1)];
    assert_eq!(slow.desired, Desired::Stop);
    let worker = slow.worker.unwrap();
    // Not long enough for the worker to be marked down.
    world.cut(worker, false);
    world.run(25_000);
    assert_eq!(running(&world), [2, 1]);
    world.cut(worker, true);
    world.converge(30_000);
}

#[test]
fn rollout_is_complete_only_when_the_last_old_task_has_ended() {
    let mut world = updated(1, 2, |_| ());
    let worker = world.view.tasks[&TaskId(1)].worker.unwrap();
    world.cut(worker, false);
    world.run(25_000);
    assert_eq!(running(&world), [0, 1]);
    assert_eq!(world.service(1).rollout.phase, Phase::Running);
    world.cut(worker, true);
    world.converge(10_000);
    assert_eq!(world.service(1).rollout.phase, Phase::Completed);
}

#[test]
fn rollout_that_waits_for_a_report_checks_again_soon_and_in_every_pass() {
    let mut world = updated(1, 1, |_| ());
    while running(&world) != [1, 1] {
        world.step(250);
    }
    let (mut context, mut reconciler) = (world.context(), Reconciler::default());
    context.now_ms += world.service(1).current.spec.update.monitor_ms;
    context.reported_ms = Some([(WorkerId(1), world.now_ms)].into());
    let plan = reconciler.pass(&world.view, &context);
    assert_eq!(plan.changes, []);
    assert_eq!(plan.wake_ms, Some(context.now_ms + 200));
    // A heartbeat changes nothing in the state.
    context.reported_ms = Some([(WorkerId(1), context.now_ms)].into());
    let (task, desired) = (TaskId(1), Desired::Stop);
    let plan = reconciler.pass(&world.view, &context);
    assert_eq!(plan.changes, [Change::SetDesired { task, desired }]);
}

#[test]
fn task_is_lost_from_the_loss_of_its_worker_until_it_has_ended() {
    // Live, stopping, lost.
    for (desired, state, lost_ms, expected) in [
        (Desired::Run, State::Running, None, [true, false, false]),
        (Desired::Stop, State::Running, None, [false, true, false]),
        (Desired::Run, State::Running, Some(1), [false, false, true]),
        (Desired::Stop, State::Running, Some(1), [false, false, true]),
        (Desired::Run, State::Failed, Some(1), [false; 3]),
        (Desired::Run, State::Failed, None, [false; 3]),
        (Desired::Stop, State::Stopped, None, [false; 3]),
    ] {
        let task = Task {
            desired,
            state,
            lost_ms,
            ..Task::default()
        };
        let found = [task.is_live(), task.is_stopping(), task.is_lost()];
        assert_eq!(found, expected, "{task:?}");
    }
}

#[test]
fn replicas_on_one_worker_are_reported_while_a_rebalance_would_help() {
    let mut world = SimulatedCluster::new(1, 1);
    let id = world.create(spec("web", 2));
    let sole =
        |world: &SimulatedCluster| sole_worker(&world.view, world.view.services.get(&id).unwrap());
    world.converge(20_000);
    assert_eq!(sole(&world), None);
    world.join(WorkerId(2));
    world.run(10_000);
    assert_eq!(sole(&world), Some(WorkerId(1)));
    world.view.services.get_mut(&id).unwrap().rebalancing = true;
    world.converge(60_000);
    assert_eq!(sole(&world), None);
}

#[test]
fn a_rebalance_separates_peers_one_at_a_time() {
    for order in [Order::StopFirst, Order::StartFirst] {
        let mut world = SimulatedCluster::new(1, 1);
        let peers = ["s-a", "s-b", "s-c"].map(|name| {
            let mut peer = spec(name, 1);
            (peer.stack, peer.update.order) = (Some("s".to_owned()), order);
            peer.placement.peer_group = Some("brokers".to_owned());
            world.create(peer)
        });
        world.converge(20_000);
        world.join(WorkerId(2));
        world.join(WorkerId(3));
        world.run(10_000);
        for id in peers {
            world.view.services.get_mut(&id).unwrap().rebalancing = true;
        }
        for _ in 0..240 {
            world.step(250);
            let down = peers
                .iter()
                .filter(|id| SimulatedCluster::serving(&world.view, **id) == 0);
            assert!(down.count() <= 1);
        }
        assert_eq!(world.not_converged(), None);
        for worker in [1, 2, 3].map(WorkerId) {
            assert!(world.view.tasks.of_worker(worker).any(Task::is_available));
        }
    }
}

#[test]
fn a_rollout_waits_as_long_as_the_health_check_does() {
    let own_check = |spec: &mut Spec| {
        spec.health = Some(Health {
            start_period_ms: 400_000,
            ..Health::new(HealthCheck::Tcp { port: 80 })
        });
    };
    let image_check = |spec: &mut Spec| {
        spec.image = Some("db".to_owned());
        spec.container.image_health.start_period_ms = Some(400_000);
    };
    let checks: [fn(&mut Spec); 2] = [own_check, image_check];
    for check in checks {
        for (start_ms, expected) in [(390_000, [0, 1]), (600_000, [1, 0])] {
            let mut world = updated(1, 2, check);
            for id in 1..=2 {
                world.worker(WorkerId(id)).containers = true;
            }
            world.start_ms = start_ms;
            world.run(700_000);
            assert_eq!(running(&world), expected, "starts in {start_ms} ms");
        }
    }
}
