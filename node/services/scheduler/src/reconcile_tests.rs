//! Tests of the reconciler in the simulated cluster: rollouts, drains, lost workers, and thousands
//! of steps with random faults.

use super::change::Change;
use super::model::*;
use super::testing::{SimulatedCluster, spec, with_volume};
use base::types::{ServiceId, TaskId, WorkerId};
use service::State;
use service::spec::{Mode, OnFailure, Order, RestartCondition};
use service::status::{Availability, Phase};

const WEB: ServiceId = ServiceId(1);

fn web(replicas: u32, workers: u64) -> SimulatedCluster {
    let mut world = SimulatedCluster::new(7, workers);
    world.create(spec("web", replicas));
    world.converge(20_000);
    world
}

fn homes(world: &SimulatedCluster) -> Vec<u64> {
    let tasks = world.view.tasks.values().filter(|task| task.is_available());
    let mut homes: Vec<u64> = tasks
        .filter_map(|task| task.worker.map(|worker| worker.0))
        .collect();
    homes.sort_unstable();
    homes
}

#[test]
fn good_rollout_has_no_failure_and_no_missing_copy() {
    let mut world = web(6, 3);
    world.revise(WEB, |spec| spec.command.push("2".to_owned()));
    while world.not_converged().is_some() {
        world.step(250);
        assert_eq!(SimulatedCluster::serving(&world.view, WEB), 6);
    }
    assert_eq!(world.service(1).rollout.phase, Phase::Completed);
    assert_eq!(world.failed, 0);
    assert_eq!(homes(&world), [1, 1, 2, 2, 3, 3]);
}

#[test]
fn warm_tasks_run_on_a_standby_and_survive_a_failover_but_not_a_fence() {
    let mut world = web(2, 2);
    world.create(spec("cold", 2));
    world.revise(WEB, |spec| spec.standby = service::spec::Standby::Warm);
    world.converge(20_000);
    let mut view = world.view.clone();
    let mut removed = |is_suspended, is_standby| {
        (view.is_suspended, view.is_standby) = (is_suspended, is_standby);
        let plan = super::reconcile(&view, &world.context());
        let tasks = plan.changes.iter().filter_map(Change::task);
        Vec::from_iter(tasks.map(|id| view.tasks.get(&id).unwrap().service == WEB))
    };
    assert_eq!(removed(true, true), [false, false]);
    assert!(removed(false, false).is_empty());
    assert_eq!(removed(true, false), [true, true, false, false]);
}

#[test]
fn each_replica_returns_to_its_own_volume() {
    let mut world = SimulatedCluster::new(7, 3);
    let mut db = with_volume(spec("db", 3), "data");
    db.volumes[0].per_replica = true;
    world.create(db);
    let places = |world: &mut SimulatedCluster| {
        world.converge(120_000);
        let tasks = world.view.tasks.values().filter(|task| task.is_live());
        let mut places =
            Vec::from_iter(tasks.map(|task| (task.volumes[0].volume.clone(), task.worker)));
        places.sort_unstable();
        places
    };
    let first = places(&mut world);
    assert_eq!((homes(&world), &*first[2].0), (vec![1, 2, 3], "data-3"));
    world.join(WorkerId(4));
    world.revise(WEB, |spec| spec.restarts += 1);
    assert_eq!(places(&mut world), first);
    world.revise(WEB, |spec| spec.replicas = 1);
    world.step(1); // The removed tasks still run.
    world.revise(WEB, |spec| spec.replicas = 2);
    assert_eq!(places(&mut world), first[..2]);
}

#[test]
fn global_service_has_a_volume_of_its_own_on_each_worker() {
    let mut world = SimulatedCluster::new(7, 3);
    let mut agent = with_volume(spec("agent", 1), "data");
    agent.mode = Mode::Global;
    agent.volumes[0].per_replica = true;
    world.create(agent);
    let check = |world: &mut SimulatedCluster, workers: &[u64]| {
        world.converge(120_000);
        assert_eq!(homes(world), workers);
        for task in world.view.tasks.values().filter(|task| task.is_live()) {
            let own = format!("data-{}", task.worker.unwrap().0);
            assert_eq!(task.volumes[0].volume, own);
        }
    };
    check(&mut world, &[1, 2, 3]);
    world.join(WorkerId(7));
    check(&mut world, &[1, 2, 3, 7]);
    world.revise(WEB, |spec| spec.restarts += 1);
    check(&mut world, &[1, 2, 3, 7]);
}

#[test]
fn setting_the_clock_ahead_neither_fails_nor_proves_a_task() {
    let mut world = web(3, 3);
    world.revise(WEB, |spec| {
        spec.update.canary_percent = vec![30];
        spec.update.canary_window_ms = 60_000;
        spec.command.push("2".to_owned());
    });
    let rolled = |world: &SimulatedCluster| {
        let tasks = world.view.tasks.values();
        tasks
            .filter(|task| task.is_available() && task.version == 2)
            .count()
    };
    let began_ms = world.now_ms;
    // Covers tasks that are assigned, starting, proving themselves and watched as canaries.
    for _ in 0..200 {
        world.step(250);
        world.set_clock(3_600_000);
        assert!(rolled(&world) <= 1, "the leader knows of no elapsed time");
        assert_eq!(world.service(1).rollout.phase, Phase::Running);
    }
    assert_eq!((rolled(&world), world.service(1).rollout.failures), (1, 0));
    assert!(world.now_ms > began_ms + 200 * 3_600_000);
    world.converge(200_000);
    assert_eq!(
        (world.failed, world.service(1).rollout.phase),
        (0, Phase::Completed)
    );
}

#[test]
fn new_task_is_not_proven_while_its_worker_is_silent_or_after_a_restart() {
    let mut world = web(1, 1);
    world.revise(WEB, |spec| spec.command.push("2".to_owned()));
    world.run(1_000);
    let (old, new) = (TaskId(1), TaskId(2));
    let running = |world: &SimulatedCluster| world.view.tasks[&new].running_since_ms;
    while running(&world).is_none() {
        world.step(250);
    }
    let since = running(&world).unwrap();
    let result_at = |view: &ClusterView, now_ms, known_ms| {
        let mut context = world.context();
        context.now_ms = now_ms;
        context.reported_ms = Some([(WorkerId(1), known_ms)].into());
        let changes = crate::reconcile(view, &context).changes;
        changes
            .iter()
            .any(|change| matches!(change, Change::SetDesired { task, .. } if *task == old))
    };
    let proven = since + world.service(1).current.spec.update.monitor_ms;
    let view = &world.view;
    assert!(
        !result_at(view, proven + 60_000, proven - 1),
        "the worker was silent"
    );
    assert!(result_at(view, proven + 60_000, proven));
    let mut again = view.clone();
    again.tasks.get_mut(&new).unwrap().restarted_ms = Some(since + 1_000);
    assert!(
        !result_at(&again, proven, proven),
        "the task was restarted in the meantime"
    );
    assert!(result_at(&again, proven + 1_000, proven + 1_000));
}

#[test]
fn bad_rollout_rolls_back_without_a_missing_copy() {
    let mut world = web(6, 3);
    let template_version = world.revise(WEB, |spec| spec.command.push("2".to_owned()));
    world.bad.insert((WEB, template_version));
    for _ in 0..400 {
        world.step(250);
        assert_eq!(SimulatedCluster::serving(&world.view, WEB), 6);
    }
    assert_eq!(world.not_converged(), None);
    let service = world.service(1);
    assert_eq!(service.rollout.phase, Phase::RolledBack);
    assert_eq!(
        (service.current.version, service.current.template_version),
        (3, 1)
    );
}

/// Whether the rollout of `web` has not been rolled back yet. Fails after ten minutes.
fn is_not_rolled_back(world: &SimulatedCluster) -> bool {
    let rollout = world.service(1).rollout;
    assert!(world.now_ms < rollout.started_ms + 600_000, "{rollout:?}");
    rollout.phase != Phase::RolledBack
}

/// Its tasks run for a moment, again and again. Between two attempts they are not running.
#[test]
fn rollout_of_a_version_in_a_crash_loop_rolls_back_without_a_missing_copy() {
    for (replicas, order) in [(6, Order::StartFirst), (3, Order::StopFirst)] {
        let mut world = web(replicas, 3);
        let template_version = world.revise(WEB, |spec| {
            spec.update.order = order;
            spec.command.push("2".to_owned());
        });
        world.unstable.insert((WEB, template_version));
        let missing_max = u32::from(order == Order::StopFirst);
        while is_not_rolled_back(&world) {
            world.step(250);
            let serving = SimulatedCluster::serving(&world.view, WEB);
            assert!(serving >= (replicas - missing_max) as usize, "{serving}");
        }
        assert_eq!(world.failed, 1, "the first failure is enough");
        world.converge(20_000);
        assert_eq!(world.service(1).current.template_version, 1);
    }
}

/// The previous version may crash now and then. A bad version is worse.
#[test]
fn rollback_does_not_wait_for_copies_that_restart() {
    let mut world = web(6, 3);
    let bad = world.revise(WEB, |spec| {
        spec.update.order = Order::StopFirst;
        spec.update.failures_max_percent = 60;
        spec.update.monitor_ms = 0;
        spec.command.push("2".to_owned());
    });
    world.run(8_000);
    world.unstable.insert((WEB, 1));
    let service = world.view.services.get_mut(&WEB).unwrap();
    service.roll_back(world.now_ms);
    let has_bad = |world: &SimulatedCluster| {
        let live = world.view.tasks.values().filter(|task| task.is_live());
        live.filter(|task| task.version == bad).count()
    };
    assert!(has_bad(&world) >= 2, "{}", has_bad(&world));
    let began_ms = world.now_ms;
    while has_bad(&world) > 0 {
        world.step(250);
    }
    let took_ms = world.now_ms - began_ms;
    assert!(took_ms < 60_000, "{took_ms}");
}

#[test]
fn task_that_restarts_for_too_long_counts_as_failed() {
    let mut world = web(2, 2);
    let template_version = world.revise(WEB, |spec| {
        spec.update.progress_ms = 4_000;
        spec.command.push("2".to_owned());
    });
    world.unstable.insert((WEB, template_version));
    while is_not_rolled_back(&world) {
        world.step(250);
    }
    assert_eq!(world.failed, 0, "no task ended by itself");
}

#[test]
fn fixed_version_replaces_a_crash_loop_first() {
    let mut world = web(3, 3);
    world.unstable.insert((WEB, 1));
    world.run(10_000);
    assert!(SimulatedCluster::serving(&world.view, WEB) < 3);
    world.revise(WEB, |spec| {
        spec.update.order = Order::StopFirst;
        spec.command.push("2".to_owned());
    });
    world.converge(40_000);
    assert_eq!(world.service(1).rollout.phase, Phase::Completed);
}

#[test]
fn version_that_was_never_completely_rolled_out_is_no_rollback_target() {
    let mut world = web(2, 2);
    assert!(world.service(1).rollback_target().is_none());
    let bad = world.revise(WEB, |spec| spec.command.push("2".to_owned()));
    let target = |world: &SimulatedCluster| {
        let target = world.service(1).rollback_target();
        target.map(|target| target.template_version)
    };
    assert_eq!(target(&world), Some(1));
    world.bad.insert((WEB, bad));
    while is_not_rolled_back(&world) {
        world.step(250);
    }
    assert_eq!(target(&world), None);
    let good = world.revise(WEB, |spec| spec.command.push("3".to_owned()));
    assert_eq!(target(&world), Some(1));
    world.converge(60_000);
    let service = world.view.services.get_mut(&WEB).unwrap();
    service.roll_back(0);
    assert_eq!(
        target(&world),
        Some(good),
        "this version did run everywhere"
    );
}

#[test]
fn paused_rollout_replaces_failed_tasks_with_their_old_version() {
    let mut world = web(4, 2);
    let template_version = world.revise(WEB, |spec| {
        spec.update.on_failure = OnFailure::Pause;
        spec.command.push("2".to_owned());
    });
    world.bad.insert((WEB, template_version));
    world.run(60_000);
    assert_eq!(world.service(1).rollout.phase, Phase::Paused);
    world.wipe(WorkerId(1));
    world.run(20_000);
    assert_eq!(SimulatedCluster::serving(&world.view, WEB), 4);
    let mut running = world.view.tasks.values().filter(|task| task.is_available());
    assert!(running.all(|task| task.version == 1));
}

#[test]
fn canary_waits_at_each_step() {
    let mut world = web(10, 5);
    world.revise(WEB, |spec| {
        spec.update.canary_percent = vec![10, 50];
        spec.update.canary_window_ms = 60_000;
        spec.update.surge_max = 5;
        spec.command.push("2".to_owned());
    });
    let new = |world: &SimulatedCluster| {
        let tasks = world.view.tasks.values().filter(|task| task.is_available());
        tasks.filter(|task| task.version == 2).count()
    };
    world.run(50_000);
    assert_eq!(new(&world), 1);
    world.run(60_000);
    assert_eq!(new(&world), 5);
    world.run(80_000);
    assert_eq!(new(&world), 10);
    assert_eq!(world.service(1).rollout.phase, Phase::Completed);
}

#[test]
fn returning_worker_loses_its_old_tasks_to_running_replacements() {
    let mut world = web(4, 2);
    world.cut(WorkerId(1), false);
    world.run(45_000);
    assert_eq!(homes(&world), [2, 2, 2, 2]);
    let replacements: Vec<_> = world
        .view
        .tasks
        .values()
        .filter(|t| t.is_available())
        .collect();
    let replacements: Vec<_> = replacements.iter().map(|task| task.id).collect();
    world.cut(WorkerId(1), true);
    world.converge(20_000);
    let stayed = |id| world.view.tasks[id].is_available();
    assert!(
        replacements.iter().all(stayed),
        "no healthy replacement is stopped"
    );
}

#[test]
fn returning_task_stays_if_its_replacement_is_not_running() {
    let mut world = web(1, 2);
    let original = *world.view.tasks.keys().next().unwrap();
    let home = world.view.tasks[&original].worker.unwrap();
    let other = WorkerId(3 - home.0);
    world.worker(other).availability = Availability::Drain;
    world.cut(home, false);
    world.run(40_000);
    assert!(world.view.tasks[&original].is_lost());
    assert_eq!(SimulatedCluster::serving(&world.view, WEB), 0);
    world.cut(home, true);
    world.converge(10_000);
    assert!(world.view.tasks[&original].is_available());
}

#[test]
fn drain_moves_all_tasks_in_time_without_a_missing_copy() {
    let mut world = web(6, 3);
    world.worker(WorkerId(2)).availability = Availability::Drain;
    for _ in 0..480 {
        world.step(250);
        assert_eq!(SimulatedCluster::serving(&world.view, WEB), 6);
    }
    assert_eq!(world.not_converged(), None);
    assert_eq!(homes(&world), [1, 1, 1, 3, 3, 3]);
}

#[test]
fn scaling_down_stops_idle_slots_then_tasks_on_the_fullest_worker() {
    let mut world = web(5, 2);
    assert_eq!(homes(&world).len(), 5);
    world.revise(WEB, |spec| spec.replicas = 4);
    world.converge(20_000);
    assert_eq!(homes(&world), [1, 1, 2, 2]);
    assert_eq!(
        world.service(1).current.template_version,
        1,
        "scaling starts no rollout"
    );
    world.revise(WEB, |spec| spec.replicas = 0);
    world.converge(20_000);
    assert!(world.view.tasks.is_empty());
}

#[test]
fn crash_loop_backs_off() {
    let mut world = SimulatedCluster::new(3, 2);
    let id = world.create(spec("web", 1));
    world.bad.insert((id, 1));
    world.run(600_000);
    assert!(
        world.view.next_task.0 < 25,
        "{} tasks in ten minutes",
        world.view.next_task
    );
    assert!(world.view.tasks.len() <= 6, "old tasks are deleted");
}

#[test]
fn removed_service_is_deleted_after_its_last_task() {
    let mut world = web(3, 2);
    world.cut(WorkerId(1), false);
    world.view.services.get_mut(&WEB).unwrap().removing = true;
    world.run(60_000);
    assert!(world.view.services.is_empty() && world.view.tasks.is_empty());
}

#[test]
fn global_service_has_one_task_per_active_worker() {
    let mut world = SimulatedCluster::new(5, 3);
    let mut agent = spec("agent", 1);
    agent.mode = Mode::Global;
    world.create(agent);
    world.converge(20_000);
    assert_eq!(homes(&world), [1, 2, 3]);
    world.worker(WorkerId(2)).availability = Availability::Drain;
    world.join(WorkerId(4));
    world.converge(20_000);
    assert_eq!(homes(&world), [1, 3, 4]);
    world.cut(WorkerId(3), false);
    world.run(60_000);
    let standing = world
        .view
        .tasks
        .values()
        .filter(|task| !task.state.is_end());
    assert_eq!(
        standing.count(),
        3,
        "the task of a silent worker is not replaced elsewhere"
    );
    world.cut(WorkerId(3), true);
    world.converge(20_000);
}

#[test]
fn global_slot_waits_for_its_removed_task() {
    let mut world = SimulatedCluster::new(5, 1);
    let mut agent = spec("agent", 1);
    (agent.mode, agent.lease) = (Mode::Global, true);
    world.create(agent);
    world.converge(20_000);
    world.worker(WorkerId(1)).availability = Availability::Drain;
    world.step(1);
    world.worker(WorkerId(1)).availability = Availability::Active;
    world.step(1);
    let states = Vec::from_iter(world.view.tasks.values().map(|task| task.state));
    assert_eq!(states, [State::Stopping]);
    world.converge(20_000);
    assert_eq!(homes(&world), [1]);
}

/// A running job in a cluster of `workers`, and the worker that runs it.
fn job(workers: u64, mode: Mode) -> (SimulatedCluster, WorkerId) {
    let mut world = SimulatedCluster::new(5, workers);
    let mut job = spec("job", 1);
    job.mode = mode;
    job.restart.condition = RestartCondition::OnFailure;
    world.create(job);
    world.converge(20_000);
    let home = world.view.tasks[&TaskId(1)].worker.unwrap();
    (world, home)
}

#[test]
fn completed_job_is_not_repeated() {
    let (mut world, _) = job(1, Mode::Replicated);
    world.jobs.insert(WEB);
    world.run(200_000);
    assert_eq!(world.view.next_task, TaskId(2));
}

#[test]
fn job_completed_on_a_lost_worker_is_not_repeated() {
    for mode in [Mode::Global, Mode::Replicated] {
        let workers = if mode == Mode::Global { 1 } else { 2 };
        let (mut world, home) = job(workers, mode);
        for id in 1..=workers {
            // No other worker can take the replacement.
            if WorkerId(id) != home {
                world.worker(WorkerId(id)).availability = Availability::Drain;
            }
        }
        world.cut(home, false);
        world.run(40_000);
        assert!(world.view.tasks[&TaskId(1)].is_lost());
        let next = world.view.next_task;
        world.jobs.insert(WEB);
        world.run(20_000);
        world.cut(home, true);
        world.run(100_000);
        assert_eq!(world.not_converged(), None);
        assert_eq!(world.view.next_task, next, "{mode:?}");
    }
}

#[test]
fn job_completed_by_a_replacement_is_done_while_the_first_worker_is_down() {
    let (mut world, home) = job(2, Mode::Replicated);
    world.cut(home, false);
    world.run(40_000);
    world.jobs.insert(WEB);
    world.run(200_000);
    world.cut(home, true);
    world.run(20_000);
    assert_eq!(world.not_converged(), None);
    assert_eq!(world.view.next_task, TaskId(3));
}

#[test]
fn job_completed_by_the_new_version_is_not_repeated_while_the_old_task_hangs() {
    let (mut world, _) = job(2, Mode::Replicated);
    world.revise(WEB, |spec| spec.command.push("2".to_owned()));
    let runs = |world: &SimulatedCluster| {
        let task = world.view.tasks.get(&TaskId(2));
        task.is_some_and(|task| task.state == State::Running)
    };
    while !runs(&world) {
        world.step(250);
    }
    world.complete(TaskId(2));
    world.jobs.insert(WEB);
    world.run(100_000);
    assert_eq!(world.not_converged(), None);
    assert_eq!(world.view.next_task, TaskId(3));
    let old = world.view.tasks.get(&TaskId(1));
    assert!(old.is_none_or(|task| task.state.is_end()), "{old:?}");
}

#[test]
fn completed_job_runs_again_only_with_the_rollout_of_a_new_version() {
    let mut world = SimulatedCluster::new(5, 2);
    let mut job = spec("job", 4);
    job.restart.condition = RestartCondition::OnFailure;
    world.create(job);
    world.jobs.insert(WEB);
    world.converge(60_000);
    assert_eq!(world.view.next_task, TaskId(5));
    world.revise(WEB, |spec| spec.command.push("2".to_owned()));
    world.converge(200_000);
    assert_eq!(
        world.view.next_task,
        TaskId(9),
        "each slot ran the new version once"
    );
}

fn rebalance(world: &mut SimulatedCluster, id: ServiceId) {
    world.view.services.get_mut(&id).unwrap().rebalancing = true;
}

#[test]
fn rebalance_on_request_has_no_missing_copy() {
    let mut world = web(6, 2);
    world.join(WorkerId(3));
    world.run(10_000);
    assert_eq!(
        homes(&world),
        [1, 1, 1, 2, 2, 2],
        "nothing moves without a request"
    );
    rebalance(&mut world, WEB);
    while world.not_converged().is_some() {
        world.step(250);
        assert_eq!(SimulatedCluster::serving(&world.view, WEB), 6);
    }
    assert_eq!(homes(&world), [1, 1, 2, 2, 3, 3]);
    let used = world.view.next_task;
    rebalance(&mut world, WEB);
    world.converge(10_000);
    assert_eq!(world.view.next_task, used, "balanced copies do not move");
}

#[test]
fn rebalance_considers_zones_first_and_respects_the_budget() {
    let mut world = SimulatedCluster::new(11, 4);
    for (id, zone) in [(1, "a"), (2, "a"), (3, "b"), (4, "b")] {
        let labels = &mut world.worker(WorkerId(id)).labels;
        labels.insert("zone".to_owned(), zone.to_owned());
    }
    for id in [3, 4] {
        world.worker(WorkerId(id)).availability = Availability::Drain;
    }
    let mut spec = spec("web", 4);
    spec.update.order = Order::StopFirst;
    spec.placement.spread = vec!["zone".to_owned()];
    let id = world.create(spec);
    world.converge(20_000);
    assert_eq!(homes(&world), [1, 1, 2, 2]);
    for id in [3, 4] {
        world.worker(WorkerId(id)).availability = Availability::Active;
    }
    rebalance(&mut world, id);
    while world.not_converged().is_some() {
        world.step(250);
        assert!(
            SimulatedCluster::serving(&world.view, id) >= 3,
            "one at a time"
        );
    }
    assert_eq!(homes(&world), [1, 2, 3, 4]);
}

fn random_faults(seed: u64) {
    let mut world = SimulatedCluster::new(seed, 4);
    let mut batch = spec("batch", 5);
    batch.update.order = Order::StopFirst;
    batch.update.unavailable_max = 2;
    batch.update.on_failure = OnFailure::Continue;
    let mut agent = spec("agent", 1);
    agent.mode = Mode::Global;
    agent.update.on_failure = OnFailure::Pause;
    let mut web = spec("web", 4);
    web.placement.spread = vec!["zone".to_owned()];
    web.update.surge_max = 2;
    web.update.unavailable_max = 1;
    web.update.canary_percent = vec![25];
    web.update.canary_window_ms = 10_000;
    let mut db = with_volume(spec("db", 1), "data");
    (db.lease, batch.lease) = (seed % 3 == 1, seed % 3 == 2);
    let mut job = spec("job", 3);
    job.mode = [Mode::Replicated, Mode::Global][seed as usize % 2];
    job.restart.condition = RestartCondition::OnFailure;
    job.update.order = [Order::StopFirst, Order::StartFirst][seed as usize / 2 % 2];
    job.update.on_failure = OnFailure::Continue;
    let services = [web, batch, agent, db, job].map(|spec| world.create(spec));
    world.jobs.insert(services[4]);
    world.faults = true;
    for _ in 0..500 {
        operate(&mut world, &services);
        let ms = 50 + world.rng.below(1_500);
        world.step(ms);
    }
    world.faults = false;
    world.bad.clear();
    for id in world.machines.keys().copied().collect::<Vec<_>>() {
        world.cut(id, true);
        world.worker(id).availability = Availability::Active;
    }
    for id in services {
        world.revise(id, |spec| spec.command.push("last".to_owned()));
    }
    world.converge(900_000);
}

fn operate(world: &mut SimulatedCluster, services: &[ServiceId; 5]) {
    let worker = WorkerId(1 + world.rng.below(4));
    let service = services[world.rng.below(5) as usize];
    match world.rng.below(60) {
        0 | 1 => world.cut(worker, false),
        2..=4 => world.cut(worker, true),
        5 => world.worker(worker).availability = Availability::Drain,
        6 | 7 => world.worker(worker).availability = Availability::Active,
        8 if service != services[3] => {
            let replicas = world.rng.below(8) as u32;
            world.revise(service, |spec| spec.replicas = replicas);
        }
        9 => {
            let template_version = world.revise(service, |spec| spec.command.push("x".to_owned()));
            if world.rng.one_in(2) {
                world.bad.insert((service, template_version));
            }
        }
        13..=15 => rebalance(world, service),
        16 => world.set_clock(1_000_000),
        10 if world.machines[&worker].connected => world.wipe(worker),
        // An operator abandons a volume on a disconnected worker, to create it again elsewhere from
        // a backup.
        11 | 12 => {
            let volume = world
                .view
                .volumes
                .get("data")
                .and_then(|volume| volume.worker);
            if volume.is_some_and(|worker| !world.machines[&worker].connected) {
                world.view.volumes.remove("data");
            }
        }
        _ => (),
    }
}

#[test]
fn invariants_hold_under_random_faults_and_the_cluster_converges() {
    // Twelve seeds have each combination of the settings that depend on the seed.
    (0..12).for_each(random_faults);
}

#[test]
fn restart_delay_doubles_from_its_setting_to_its_maximum() {
    let mut world = SimulatedCluster::new(7, 1);
    let mut web = spec("web", 1);
    (web.restart.delay_ms, web.restart.delay_max_ms) = (10_000, 30_000);
    web.restart.window_ms = 600_000;
    world.create(web);
    world
        .bad
        .insert((WEB, world.service(1).current.template_version));
    world.run(90_000);
    let tasks = Vec::from_iter(world.view.tasks.values());
    let seconds = [1, 2, 3].map(|at| (tasks[at].created_ms - tasks[at - 1].changed_ms) / 1_000);
    assert_eq!(seconds, [10, 20, 30]);
}
