//! Tests of preparations, standby images and shutdowns.

use crate::model::Task;
use crate::shutdown::tasks_left;
use crate::standby::{last_upload_copy, under_replicated_uploads, upload_at_risk};
use crate::testing::{SimulatedCluster, spec, with_volume};
use base::types::{ServiceId, WorkerId};
use service::Spec;
use service::spec::{OnFailure, Order};
use service::status::{Availability, Phase, Readiness};

const SERVICE: ServiceId = ServiceId(1);

fn running(workers: u64, mut spec: Spec) -> SimulatedCluster {
    let mut world = SimulatedCluster::new(1, workers);
    world.readiness = Some(Readiness::Ready);
    for id in 1..=workers {
        world.worker(WorkerId(id)).containers = true;
    }
    spec.image = Some("app:1".to_owned());
    spec.update.on_failure = OnFailure::Pause;
    world.create(spec);
    world.run(10_000);
    world
}

fn web(order: Order) -> Spec {
    let mut web = spec("web", 1);
    web.update.order = order;
    web
}

fn serving(world: &SimulatedCluster) -> Task {
    let mut tasks = world.view.tasks.values();
    tasks.find(|task| task.is_available()).unwrap().clone()
}

fn update_image(world: &mut SimulatedCluster) {
    world.revise(SERVICE, |spec| spec.image = Some("app:2".to_owned()));
}

fn standbys(world: &SimulatedCluster, version: u64) -> Vec<WorkerId> {
    let keys = world.service(1).preparations.iter().map(|known| known.key);
    let keys = keys.filter(|key| key.slot.is_none() && key.version == version);
    keys.filter_map(|key| key.worker).collect()
}

#[test]
fn a_task_serves_until_its_replacement_is_ready() {
    let mut alone = web(Order::StartFirst);
    alone.placement.replicas_per_node_max = 1;
    for (workers, spec) in [
        (3, with_volume(spec("db", 1), "data")),
        (3, web(Order::StopFirst)),
        (1, alone),
    ] {
        let mut world = running(workers, spec);
        let old = serving(&world);
        world.readiness = Some(Readiness::Failed("the registry is down".to_owned()));
        update_image(&mut world);
        world.run(60_000);
        assert_eq!(serving(&world), old);
        world.readiness = Some(Readiness::Ready);
        world.converge(30_000);
    }
}

#[test]
fn a_failover_during_a_blocked_rollout_keeps_the_old_version() {
    for order in [Order::StopFirst, Order::StartFirst] {
        let mut world = running(3, web(order));
        let lost = serving(&world).worker.unwrap();
        (world.readiness, world.fetch_ms) = (Some(Readiness::Pending), 600_000);
        update_image(&mut world);
        world.run(5_000);
        world.cut(lost, false);
        world.fetch_ms = 0;
        world.run(29_000);
        let next = world.view.next_task;
        world.run(6_000);
        assert_eq!(world.view.tasks.get(&next).unwrap().version, 1, "{order:?}");
        world.run(5_000);
        assert_ne!(serving(&world).worker, Some(lost));
        world.readiness = Some(Readiness::Ready);
        world.cut(lost, true);
        world.converge(60_000);
        assert_eq!(serving(&world).version, 2);
    }
}

#[test]
fn a_database_survives_a_partition_during_a_blocked_rollout() {
    let mut world = running(3, with_volume(spec("db", 1), "data"));
    let old = serving(&world);
    world.readiness = Some(Readiness::Pending);
    update_image(&mut world);
    world.cut(old.worker.unwrap(), false);
    world.run(200_000);
    world.cut(old.worker.unwrap(), true);
    world.run(10_000);
    assert_eq!(serving(&world).id, old.id);
    world.readiness = Some(Readiness::Ready);
    world.converge(30_000);
    assert_eq!(serving(&world).version, 2);
}

#[test]
fn a_missing_image_pauses_the_rollout_with_the_reason() {
    let mut world = running(5, web(Order::StopFirst));
    let old = serving(&world);
    world.readiness = Some(Readiness::Rejected("no such image".to_owned()));
    update_image(&mut world);
    world.run(2_000);
    let service = world.service(1);
    assert_eq!(
        (service.rollout.phase, serving(&world)),
        (Phase::Paused, old)
    );
    assert!(
        service
            .preparation_error
            .as_ref()
            .unwrap()
            .contains("no such image")
    );
}

#[test]
fn a_version_that_fits_nowhere_stops_nothing() {
    let mut world = running(2, with_volume(spec("db", 1), "data"));
    let old = serving(&world);
    world.revise(SERVICE, |spec| {
        spec.resources.reservations.cpu_milli = 1 << 30
    });
    world.run(130_000);
    let service = world.service(1);
    assert_eq!(
        (service.rollout.phase, serving(&world)),
        (Phase::Paused, old)
    );
    assert!(
        service
            .preparation_error
            .as_ref()
            .unwrap()
            .contains("not enough CPU")
    );
}

#[test]
fn a_drain_waits_for_the_worker_that_gets_the_replacement() {
    let mut world = running(5, web(Order::StopFirst));
    let old = serving(&world);
    world.readiness = Some(Readiness::Pending);
    world.worker(old.worker.unwrap()).availability = Availability::Drain;
    world.run(20_000);
    assert_eq!(serving(&world), old);
    let prepared = world.service(1).preparations.last().unwrap().key;
    world.readiness = Some(Readiness::Ready);
    world.run(20_000);
    assert_eq!(serving(&world).worker, prepared.worker);
}

#[test]
fn a_failover_and_a_rollback_use_standby_images() {
    let mut world = running(8, web(Order::StartFirst));
    let (lost, spare) = (serving(&world).worker.unwrap(), standbys(&world, 1));
    assert_eq!(
        spare,
        [3, 4].map(WorkerId),
        "the emptiest worker would be 2"
    );
    world.cut(lost, false);
    world.run(45_000);
    assert!(spare.contains(&serving(&world).worker.unwrap()));
    assert_eq!(standbys(&world, 1).len(), 2);
    let holders = [spare, standbys(&world, 1)].concat();
    update_image(&mut world);
    world.run(30_000);
    assert_eq!(
        [1, 2].map(|version| standbys(&world, version).len()),
        [2, 2]
    );
    world
        .view
        .services
        .get_mut(&SERVICE)
        .unwrap()
        .roll_back(world.now_ms);
    world.run(30_000);
    assert!(holders.contains(&serving(&world).worker.unwrap()));
}

#[test]
fn a_shutdown_starts_the_replacement_first() {
    shut_down_without_a_gap(web(Order::StartFirst));
    let mut compose = web(Order::StopFirst);
    compose.update.start_first_on_shutdown = true;
    shut_down_without_a_gap(compose);
}

fn shut_down_without_a_gap(spec: Spec) {
    let mut world = running(2, spec);
    let leaving = serving(&world).worker.unwrap();
    world.worker(leaving).shutdown_ms = Some(world.now_ms);
    assert_eq!(tasks_left(&world.view, leaving), 1);
    for _ in 0..60 {
        world.step(250);
        assert_eq!(SimulatedCluster::serving(&world.view, SERVICE), 1);
    }
    assert_ne!(serving(&world).worker, Some(leaving));
    assert_eq!(tasks_left(&world.view, leaving), 0);
}

#[test]
fn a_shutdown_does_not_wait_for_tasks_that_cannot_move() {
    let large = |order| {
        let mut large = web(order);
        (large.replicas, large.placement.replicas_per_node_max) = (2, 1);
        large
    };
    for (leaving, spec) in [
        (1, with_volume(spec("db", 1), "data")),
        (1, large(Order::StartFirst)),
        (1, large(Order::StopFirst)),
        (2, web(Order::StartFirst)),
    ] {
        let mut world = running(2, spec);
        let old = serving(&world);
        for id in 1..=leaving {
            world.worker(WorkerId(id)).shutdown_ms = Some(world.now_ms);
        }
        world.run(5_000);
        assert_eq!(tasks_left(&world.view, WorkerId(1)), 0);
        for id in 1..=leaving {
            world.worker(WorkerId(id)).shutdown_ms = None;
        }
        world.converge(5_000);
        assert_eq!(serving(&world), old);
    }
}

#[test]
fn an_uploaded_image_keeps_three_copies_without_tasks_on_workers_that_may_run_it() {
    let mut world = running(6, spec("web", 0));
    world.revise(SERVICE, |spec| {
        spec.image = Some(format!("seaworthy.local/s/web@sha256:{}", "0".repeat(64)));
        spec.placement.constraints = vec!["node.name != w1".to_owned()];
    });
    world.run(1_000);
    let first = standbys(&world, 2);
    assert!(first.len() == 3 && !first.contains(&WorkerId(1)));
    world.cut(first[0], false);
    world.run(35_000);
    let second = standbys(&world, 2);
    assert_eq!((second.len(), &second[..2]), (3, &first[1..]));
    assert!(!second.contains(&WorkerId(1)));

    world.readiness = Some(Readiness::Failed("the disk is full".to_owned()));
    for id in &second {
        world.worker(*id).availability = Availability::Drain;
    }
    world.run(1_000);
    assert!(upload_at_risk(&world.view, second[0]).is_some());
    world.readiness = Some(Readiness::Ready);
    world.run(1_000);
    assert!(upload_at_risk(&world.view, second[0]).is_none());
}

#[test]
fn missing_and_last_copies_of_an_upload_are_noticed() {
    let mut world = running(4, spec("web", 0));
    world.revise(SERVICE, |spec| {
        spec.image = Some(format!("seaworthy.local/s/web@sha256:{}", "0".repeat(64)));
    });
    world.step(250);
    assert!(under_replicated_uploads(&world.view).is_empty());
    world.run(1_000);
    let holders = standbys(&world, 2);
    world.readiness = Some(Readiness::Failed("the disk is full".to_owned()));
    for (id, expected) in holders.iter().zip(["2 of 3", "1 of 2", "0 of 1"]) {
        assert!(last_upload_copy(&world.view, holders[0]).is_none());
        world.cut(*id, false);
        world.run(35_000);
        let found = under_replicated_uploads(&world.view);
        assert!(found[0].1.starts_with(expected), "{}", found[0].1);
    }
    assert!(last_upload_copy(&world.view, holders[0]).is_some());
    world.readiness = Some(Readiness::Ready);
    world.run(1_000);
    assert!(under_replicated_uploads(&world.view).is_empty());
}
