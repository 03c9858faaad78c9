//! Clusters without capacity for one more copy: host ports in use on every worker, or all CPU
//! reserved.

use super::assignment_size::ASSIGNMENT_BYTES_MAX;
use super::model::*;
use super::reconcile;
use super::testing::{SimulatedCluster, spec};
use base::types::{Epoch, ServiceId, TaskId, WorkerId};
use service::State;
use service::spec::{Order, Port, PortMode, Spec};
use service::status::{Availability, Phase};

const WEB: ServiceId = ServiceId(1);

/// Three copies that need port 8080 of their workers.
fn with_port(name: &str) -> Spec {
    let mut spec = spec(name, 3);
    spec.ports = vec![Port {
        host: 8080,
        target: 8080,
        mode: PortMode::Host,
        ..Port::default()
    }];
    spec
}

fn world(spec: Spec, workers: u64) -> SimulatedCluster {
    let mut world = SimulatedCluster::new(7, workers);
    world.create(spec);
    world.converge(20_000);
    world
}

/// Runs until the cluster has converged. At least `least` copies must run at each step.
fn settle_with(world: &mut SimulatedCluster, least: usize, bound_ms: u64) {
    let until = world.now_ms + bound_ms;
    world.step(250);
    while let Some(problem) = world.not_converged() {
        assert!(world.now_ms < until, "not converged: {problem}");
        world.step(250);
        let serving = SimulatedCluster::serving(&world.view, WEB);
        assert!(serving >= least, "{serving} running");
    }
}

fn tasks_on(world: &SimulatedCluster, worker: u64) -> usize {
    let there = world.view.tasks.of_worker(WorkerId(worker));
    there.filter(|task| !task.state.is_end()).count()
}

/// Sets the capacity of each worker, so that `copies` with 0.1 CPU each fill it.
fn shrink(world: &mut SimulatedCluster, copies: u64) {
    for id in world.machines.keys().copied().collect::<Vec<_>>() {
        world.worker(id).capacity.cpu_milli = copies * 100;
    }
}

#[test]
fn copies_with_a_port_on_every_worker_are_updated_one_by_one() {
    let mut world = world(with_port("web"), 3);
    world.revise(WEB, |spec| spec.command.push("2".to_owned()));
    settle_with(&mut world, 2, 60_000);
    assert_eq!(world.service(1).rollout.phase, Phase::Completed);
    assert_eq!(world.failed, 0);
}

#[test]
fn worker_can_be_drained_although_its_copies_fit_nowhere_else() {
    for order in [Order::StartFirst, Order::StopFirst] {
        let mut spec = with_port("web");
        spec.update.order = order;
        let mut world = world(spec, 3);
        world.worker(WorkerId(2)).availability = Availability::Drain;
        for _ in 0..80 {
            world.step(250);
            assert!(SimulatedCluster::serving(&world.view, WEB) >= 2);
        }
        assert_eq!(tasks_on(&world, 2), 0, "{order:?}");
        world.worker(WorkerId(2)).availability = Availability::Active;
        settle_with(&mut world, 2, 20_000);
    }
}

#[test]
fn drain_stops_no_second_copy_while_the_first_is_pending() {
    let mut world = SimulatedCluster::new(7, 2);
    shrink(&mut world, 2);
    world.create(spec("web", 4));
    world.converge(20_000);
    world.worker(WorkerId(1)).availability = Availability::Drain;
    for _ in 0..400 {
        world.step(250);
        assert!(SimulatedCluster::serving(&world.view, WEB) >= 3);
    }
    assert_eq!(tasks_on(&world, 1), 1);
    world.join(WorkerId(3));
    world.run(30_000);
    assert_eq!(tasks_on(&world, 1), 0, "another worker has capacity now");
}

#[test]
fn freed_resources_go_to_the_replacement() {
    let mut world = SimulatedCluster::new(7, 2);
    shrink(&mut world, 2);
    // Older than the other service, and with a pending copy.
    let older = world.create(spec("older", 1));
    let web = world.create(spec("web", 3));
    world.converge(20_000);
    world.revise(older, |spec| spec.replicas = 2);
    world.run(5_000);
    world.revise(web, |spec| spec.command.push("2".to_owned()));
    for _ in 0..400 {
        world.step(250);
        assert!(SimulatedCluster::serving(&world.view, web) >= 2);
    }
    assert_eq!(world.service(2).rollout.phase, Phase::Completed);
    assert_eq!(SimulatedCluster::serving(&world.view, web), 3);
    assert_eq!(SimulatedCluster::serving(&world.view, older), 1);
}

#[test]
fn version_that_fits_nowhere_is_rolled_back_without_a_missing_copy() {
    for order in [Order::StartFirst, Order::StopFirst] {
        let mut spec = spec("web", 3);
        spec.update.order = order;
        let least = if order == Order::StartFirst { 3 } else { 2 };
        let mut world = world(spec, 3);
        world.revise(WEB, |spec| {
            spec.resources.reservations.cpu_milli = 1_000_000;
        });
        world.run(100_000);
        assert_eq!(world.service(1).rollout.phase, Phase::Running);
        settle_with(&mut world, least, 60_000);
        let service = world.service(1);
        assert_eq!(service.rollout.phase, Phase::RolledBack, "{order:?}");
        assert_eq!(service.current.template_version, 1);
    }
}

#[test]
fn version_that_exceeds_the_assignment_limit_is_rolled_back_without_a_missing_copy() {
    let mut spec = spec("web", 1);
    spec.update.order = Order::StartFirst;
    let mut world = world(spec, 1);
    let sizes = &mut world.view.sizes.specs;
    sizes.insert((WEB, 2), ASSIGNMENT_BYTES_MAX + 1);
    world.revise(WEB, |spec| spec.command.push("2".to_owned()));
    settle_with(&mut world, 1, 160_000);
    assert_eq!(world.service(1).rollout.phase, Phase::RolledBack);
}

#[test]
fn service_at_the_assignment_limit_is_updated() {
    for order in [Order::StartFirst, Order::StopFirst] {
        let mut spec = spec("web", 2);
        spec.update.order = order;
        let mut world = world(spec, 1);
        for version in [1, 2] {
            let sizes = &mut world.view.sizes.specs;
            sizes.insert((WEB, version), ASSIGNMENT_BYTES_MAX / 2);
        }
        world.revise(WEB, |spec| spec.command.push("2".to_owned()));
        settle_with(&mut world, 1, 160_000);
        let phase = world.service(1).rollout.phase;
        assert_eq!(phase, Phase::Completed, "{order:?}");
    }
}

#[test]
fn missing_worker_does_not_count_against_the_new_version() {
    let mut world = world(with_port("web"), 3);
    world.cut(WorkerId(3), false);
    world.run(40_000);
    world.revise(WEB, |spec| spec.command.push("2".to_owned()));
    for _ in 0..1_200 {
        world.step(250);
        assert!(SimulatedCluster::serving(&world.view, WEB) >= 2);
    }
    let rollout = world.service(1).rollout;
    assert_eq!((rollout.phase, rollout.failures), (Phase::Running, 0));
    world.cut(WorkerId(3), true);
    settle_with(&mut world, 2, 60_000);
    assert_eq!(world.service(1).rollout.phase, Phase::Completed);
}

#[test]
fn task_waits_until_a_stopping_task_has_ended() {
    let mut world = SimulatedCluster::new(7, 1);
    shrink(&mut world, 2);
    let first = world.create(spec("first", 2));
    world.converge(20_000);
    let second = world.create(spec("second", 1));
    world.run(1_000);
    world.revise(first, |spec| spec.replicas = 1);
    // The simulated cluster checks at each step that the processes fit into their machines.
    let mut waited = 0;
    while SimulatedCluster::serving(&world.view, second) == 0 {
        world.step(50);
        let mut tasks = world.view.tasks.of_service(first);
        let leaves = tasks.any(|task| task.is_stopping());
        let mut tasks = world.view.tasks.of_service(second);
        let waits = tasks.any(|task| task.state == State::Pending);
        waited += u32::from(leaves && waits);
        assert!(waits || !leaves);
    }
    assert!(waited > 0, "the second service had to wait");
}

#[test]
fn slow_image_pull_is_tolerated_but_an_endless_one_fails_the_rollout() {
    let ends = [(60_000, Phase::Completed), (1_000_000, Phase::RolledBack)];
    for (fetch_ms, end) in ends {
        let mut world = world(spec("web", 3), 3);
        world.fetch_ms = fetch_ms;
        world.revise(WEB, |spec| {
            spec.command.push("2".to_owned());
            spec.update.progress_ms = 10_000;
        });
        for _ in 0..2_400 {
            world.step(250);
            assert!(SimulatedCluster::serving(&world.view, WEB) >= 3);
        }
        assert_eq!(world.service(1).rollout.phase, end, "{fetch_ms}");
    }
}

/// Checking whether a copy would fit reads all workers. One check per copy would keep a leader busy
/// for minutes.
#[test]
fn fit_check_runs_once_for_thousands_of_pending_copies() {
    let mut view = ClusterView {
        next_task: TaskId(1),
        ..ClusterView::default()
    };
    let mut spec = spec("web", 1_000);
    for id in 1..=1_000 {
        let mut worker = Worker {
            id: WorkerId(id),
            epoch: Epoch(1),
            status: Status::Ready,
            ..Worker::default()
        };
        worker.capacity.cpu_milli = spec.resources.reservations.cpu_milli;
        view.workers.insert(worker.id, worker);
    }
    let mut service = Service::new(WEB, spec.clone());
    service.rollout.phase = Phase::Completed;
    view.services.insert(WEB, service);
    let pass = |view: &ClusterView, now_ms| {
        let context = LeaderContext {
            now_ms,
            ..LeaderContext::default()
        };
        reconcile(view, &context).changes
    };
    let apply = |view: &mut ClusterView, now_ms| {
        for change in pass(view, now_ms) {
            view.apply(&change, now_ms);
        }
    };
    apply(&mut view, 1_000);
    for id in 1..=1_000 {
        let task = view.tasks.get_mut(&TaskId(id)).unwrap();
        (task.state, task.running_since_ms) = (State::Running, Some(1_000));
    }
    spec.replicas = 3_000;
    spec.command.push("2".to_owned());
    view.services.get_mut(&WEB).unwrap().set_spec(spec, 2_000);
    apply(&mut view, 2_000);
    let waits = |view: &ClusterView| {
        let tasks = view.tasks.values();
        tasks.filter(|task| task.state == State::Pending).count()
    };
    assert!(waits(&view) >= 2_000, "{}", waits(&view));
    apply(&mut view, 1_000_000);
    assert_eq!(view.services[&WEB].rollout.failures, 0);
}
