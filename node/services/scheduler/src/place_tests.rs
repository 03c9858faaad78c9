//! Compares placement with a slow reference that checks every worker for every task, and checks
//! invariants.

use super::change::Change;
use super::filter::{Explainer, Explanation, Reason, Requirements};
use super::model::*;
use super::place::place_tasks;
use super::usage::ClusterUsage;
use base::types::{Epoch, ServiceId, TaskId, WorkerId};
use proptest::prelude::*;
use service::spec::{Amounts, Mode, Mount, Port, PortMode, Spec};
use service::status::Availability;
use service::{Desired, State};
use std::collections::BTreeMap;
use std::sync::Arc;

fn place(view: &ClusterView, context: &LeaderContext) -> Vec<Change> {
    let pending = view.tasks.values().filter(|task| task.is_pending());
    place_tasks(view, context, pending)
}

fn worker(id: u64, zone: u64, cpu_milli: u64) -> Worker {
    Worker {
        id: WorkerId(id),
        name: format!("w{id}"),
        labels: [("zone".to_owned(), format!("z{zone}"))].into(),
        capacity: Amounts {
            cpu_milli,
            memory_bytes: 1 << 30,
        },
        status: Status::Ready,
        epoch: Epoch(1),
        ..Worker::default()
    }
}

fn cluster(workers: u64) -> ClusterView {
    ClusterView {
        workers: (1..=workers)
            .map(|id| (WorkerId(id), worker(id, id % 3, 64_000)))
            .collect(),
        next_task: TaskId(1),
        ..ClusterView::default()
    }
}

fn add(view: &mut ClusterView, id: u64, spec: Spec, tasks: u64) {
    view.services
        .insert(ServiceId(id), Service::new(ServiceId(id), spec));
    for slot in 1..=tasks {
        let change = Change::Create {
            task: view.next_task,
            service: ServiceId(id),
            slot,
            version: 1,
            failures: 0,
        };
        view.apply(&change, 1_000);
    }
}

fn explain(view: &ClusterView, task: TaskId) -> Arc<Explanation> {
    Explainer::new(view, &context()).explain(&view.tasks[&task])
}

fn spec(name: &str) -> Spec {
    let mut spec = Spec::new(name, &["run"]);
    spec.resources.reservations.cpu_milli = 100;
    spec
}

/// The worker for one task, computed from scratch.
fn slow_choice(view: &ClusterView, context: &LeaderContext, task: &Task) -> Option<WorkerId> {
    let spec = view.services[&task.service].spec_of(task.version)?;
    let need = Requirements::new(task.service, spec);
    let usage = ClusterUsage::for_placement(view, context);
    let counted: Vec<&Task> = view
        .tasks
        .values()
        .filter(|t| t.service == task.service && t.slot != task.slot)
        .filter(|t| t.state.is_on_worker() && t.desired == Desired::Run && t.lost_ms.is_none())
        .collect();
    let label = |worker: WorkerId, label: &String| {
        let worker = view.workers.get(&worker);
        worker
            .and_then(|w| w.labels.get(label))
            .cloned()
            .unwrap_or_default()
    };
    let fitting = view.workers.values();
    let fitting = fitting.filter(|w| need.fits(view, &usage, w, task.slot).is_ok());
    let score = |w: &Worker| {
        let failed = view.tasks.values().any(|t| {
            t.service == task.service
                && t.worker == Some(w.id)
                && matches!(t.state, State::Failed | State::Rejected)
                && t.lost_ms.is_none()
                && context.now_ms - t.changed_ms < context.limits.recent_failure_ms
        });
        let labels = &spec.placement.spread;
        let spread: Vec<usize> = (1..=labels.len())
            .map(|depth| {
                let same = |t: &&&Task| {
                    let home = t.worker.unwrap();
                    labels[..depth]
                        .iter()
                        .all(|l| label(home, l) == label(w.id, l))
                };
                counted.iter().filter(same).count()
            })
            .collect();
        let copies = counted.iter().filter(|t| t.worker == Some(w.id)).count();
        (
            failed,
            spread,
            copies,
            usage.share(w),
            usage.tasks(w.id),
            w.id,
        )
    };
    fitting.map(score).min().map(|score| score.5)
}

/// Uses the same order of tasks as [`place`]: by service and version, new slots first, then
/// replacements.
fn slow_place(view: &ClusterView, context: &LeaderContext) -> Vec<Change> {
    let mut copy = view.clone();
    let others = |task: &Task| {
        view.tasks.values().any(|t| {
            (t.service, t.slot) == (task.service, task.slot)
                && t.state.is_on_worker()
                && t.desired == Desired::Run
                && t.lost_ms.is_none()
        })
    };
    let pending = view.tasks.values();
    let pending = pending.filter(|t| t.state == State::Pending && t.desired == Desired::Run);
    let mut pending: Vec<&Task> = pending.collect();
    pending.sort_by_key(|task| {
        let special = others(task) || !task.volumes.is_empty();
        // Replacements for which resources were freed go first.
        let is_successor = |t: &Task| {
            (t.service, t.slot) == (task.service, task.slot)
                && t.worker.is_some()
                && t.desired == Desired::Stop
        };
        let is_more = !view.tasks.values().any(is_successor);
        (is_more, task.service, task.version, special, task.id)
    });
    let mut changes = Vec::new();
    for task in pending {
        if let Some(worker) = slow_choice(&copy, context, task) {
            let epoch = copy.workers[&worker].epoch;
            let task = task.id;
            let change = Change::Assign {
                task,
                worker,
                epoch,
            };
            copy.apply(&change, context.now_ms);
            changes.push(change);
        }
    }
    changes
}

fn context() -> LeaderContext {
    LeaderContext {
        now_ms: 10_000,
        ..LeaderContext::default()
    }
}

#[derive(Clone, Debug)]
struct Shape {
    workers: Vec<(u64, u64, u8)>,
    services: Vec<(u64, u64, u8, u32)>,
    old: Vec<(u64, u64, u64, u8)>,
}

fn shapes() -> impl Strategy<Value = Shape> {
    let workers = prop::collection::vec((0..3u64, 0..1500u64, 0..8u8), 1..9);
    let services = prop::collection::vec((0..12u64, 0..400u64, 0..32u8, 0..3u32), 1..5);
    let old = prop::collection::vec((0..5u64, 1..10u64, 1..9u64, 0..6u8), 0..20);
    (workers, services, old).prop_map(|(workers, services, old)| Shape {
        workers,
        services,
        old,
    })
}

fn build(shape: &Shape) -> ClusterView {
    let mut view = cluster(0);
    for (index, &(zone, cpu, kind)) in shape.workers.iter().enumerate() {
        let mut worker = worker(index as u64 + 1, zone, cpu);
        match kind {
            0 => worker.status = Status::Down,
            1 => worker.availability = Availability::Drain,
            2 => worker.labels.clear(),
            _ => (),
        }
        view.workers.insert(worker.id, worker);
    }
    for (index, &(tasks, cpu, flags, copies)) in shape.services.iter().enumerate() {
        let mut spec = spec(&format!("s{index}"));
        spec.resources.reservations.cpu_milli = cpu;
        spec.placement.replicas_per_node_max = copies;
        if flags & 1 > 0 {
            spec.placement.spread = vec!["zone".to_owned()];
        }
        if flags & 6 == 6 {
            spec.ports = vec![Port {
                host: 80,
                target: 0,
                mode: PortMode::Host,
                ..Port::default()
            }];
        }
        if flags & 24 > 0 {
            spec.volumes = vec![Mount {
                volume: format!("v{}", index % 2),
                target: "/v".to_owned(),
                shared: flags & 8 > 0,
                ..Default::default()
            }];
        }
        if flags & 18 == 18 {
            spec.mode = Mode::Global;
        }
        add(&mut view, index as u64 + 1, spec, tasks);
    }
    for &(service, slot, worker, kind) in &shape.old {
        let id = view.next_task;
        let create = Change::Create {
            task: id,
            service: ServiceId(service),
            slot,
            version: 1,
            failures: 0,
        };
        view.apply(&create, 2_000);
        let (worker, epoch) = (WorkerId(worker), Epoch(1));
        let fits = view.tasks.get(&id).is_some_and(|task| {
            let spec = &view.services[&task.service].current.spec;
            let usage = ClusterUsage::new(&view, &context());
            let target = view.workers.get(&worker);
            let need = Requirements::new(task.service, spec);
            target.is_some_and(|w| need.has_capacity(&view, &usage, w).is_ok())
        });
        if fits {
            let task = id;
            let assign = Change::Assign {
                task,
                worker,
                epoch,
            };
            view.apply(&assign, 3_000);
            let task = view.tasks.get_mut(&id).unwrap();
            task.state = [State::Running, State::Starting, State::Failed][usize::from(kind % 3)];
            if kind > 4 {
                task.desired = Desired::Stop;
            }
        } else {
            view.tasks.remove(&id);
        }
    }
    view
}

fn check_promises(before: &ClusterView, after: &ClusterView) {
    let mut ports: BTreeMap<(WorkerId, u16), TaskId> = BTreeMap::new();
    let mut volumes: BTreeMap<&str, (u32, u32)> = BTreeMap::new();
    let mut reserved: BTreeMap<WorkerId, u64> = BTreeMap::new();
    let mut copies: BTreeMap<(WorkerId, ServiceId), u32> = BTreeMap::new();
    for task in after
        .tasks
        .values()
        .filter(|task| task.state.is_on_worker())
    {
        let worker = task.worker.unwrap();
        *reserved.entry(worker).or_default() += task.reservations.cpu_milli;
        *copies.entry((worker, task.service)).or_default() += 1;
        for &port in &task.ports {
            assert_eq!(
                ports.insert((worker, port), task.id),
                None,
                "two tasks use one port"
            );
        }
        for mount in &task.volumes {
            let (all, alone) = volumes.entry(&mount.volume).or_default();
            *all += 1;
            *alone += u32::from(!mount.shared);
            assert_eq!(after.volumes[&mount.volume].worker, Some(worker));
        }
        if before.tasks[&task.id].state == State::Pending {
            let target = &after.workers[&worker];
            assert_eq!(target.status, Status::Ready);
            assert_eq!(target.availability, Availability::Active);
        }
    }
    for (worker, cpu) in reserved {
        assert!(
            cpu <= after.workers[&worker].capacity.cpu_milli,
            "{worker} has {cpu} reserved"
        );
    }
    for ((_, service), count) in copies {
        let max = after.services[&service]
            .current
            .spec
            .placement
            .replicas_per_node_max;
        assert!(max == 0 || count <= max, "{count} copies of {service}");
    }
    for (volume, (all, alone)) in volumes {
        assert!(alone == 0 || all == 1, "{volume} is used by {all} tasks");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn placement_equals_the_slow_reference_and_keeps_the_invariants(shape in shapes()) {
        let view = build(&shape);
        let changes = place(&view, &context());
        prop_assert_eq!(&changes, &slow_place(&view, &context()));
        let mut after = view.clone();
        changes.iter().for_each(|change| after.apply(change, 10_000));
        check_promises(&view, &after);
        prop_assert_eq!(place(&after, &context()), vec![], "everything that fits is placed in one call");
        for task in after.tasks.values().filter(|t| t.state == State::Pending) {
            let why = explain(&after, task.id);
            let unfit = match after.services[&task.service].current.spec.mode {
                Mode::Global => usize::from(after.workers.contains_key(&WorkerId(task.slot))),
                Mode::Replicated => after.workers.len(),
            };
            prop_assert_eq!(why.workers.len(), unfit, "{}", why.summary);
        }
    }

    #[test]
    fn no_service_waits_for_volumes_on_different_workers(
        services in prop::collection::vec(prop::collection::btree_set(0..6u8, 1..3), 2..7),
    ) {
        let mut view = cluster(3);
        for (volumes, id) in services.iter().zip(1..) {
            add(&mut view, id, with_volumes(volumes.iter().copied()), 1);
        }
        let changes = place(&view, &context());
        prop_assert_eq!(changes.len(), services.len());
        prop_assert_eq!(changes, slow_place(&view, &context()));
    }

    #[test]
    fn copies_per_worker_differ_by_at_most_one(workers in 1..20u64, tasks in 1..100u64) {
        let mut view = cluster(workers);
        let mut web = spec("web");
        web.placement.spread = vec!["zone".to_owned()];
        add(&mut view, 1, web, tasks);
        let (mut by_worker, mut by_zone) = (BTreeMap::new(), BTreeMap::new());
        for worker in view.workers.values() {
            by_worker.insert(worker.id, 0u64);
            by_zone.insert(worker.labels["zone"].clone(), 0u64);
        }
        for change in place(&view, &context()) {
            let Change::Assign { worker, .. } = change else { unreachable!() };
            *by_worker.get_mut(&worker).unwrap() += 1;
            *by_zone.get_mut(&view.workers[&worker].labels["zone"]).unwrap() += 1;
        }
        prop_assert_eq!(by_worker.values().sum::<u64>(), tasks);
        prop_assert!(by_zone.values().max().unwrap() - by_zone.values().min().unwrap() <= 1);
        for zone in by_zone.keys() {
            let there = by_worker.iter().filter(|(id, _)| &view.workers[id].labels["zone"] == zone);
            let there: Vec<u64> = there.map(|(_, &copies)| copies).collect();
            prop_assert!(there.iter().max().unwrap() - there.iter().min().unwrap() <= 1);
        }
    }
}

#[test]
fn a_thousand_tasks_are_spread_over_a_hundred_workers_in_one_pass() {
    let mut view = cluster(100);
    add(&mut view, 1, spec("web"), 1_000);
    let changes = place(&view, &context());
    changes.iter().for_each(|change| view.apply(change, 10_000));
    let usage = ClusterUsage::new(&view, &context());
    assert!(view.workers.keys().all(|&worker| usage.tasks(worker) == 10));
}

#[test]
fn summary_counts_workers_by_reason() {
    let mut view = cluster(5);
    for id in 1..=3 {
        view.workers.get_mut(&WorkerId(id)).unwrap().availability = Availability::Drain;
    }
    for id in 4..=5 {
        view.workers
            .get_mut(&WorkerId(id))
            .unwrap()
            .capacity
            .memory_bytes = (90 + 2 * id) << 20;
    }
    let mut big = spec("big");
    big.resources.reservations.memory_bytes = 512 << 20;
    add(&mut view, 1, big, 1);
    let why = explain(&view, TaskId(1));
    assert_eq!(
        why.summary,
        "3 of 5 workers: drained; 2 of 5: not enough memory (needs 512 MiB, free 100 MiB)"
    );
    assert_eq!(why.workers[0], (WorkerId(1), Reason::Drained));
}

#[test]
fn summary_names_the_workers_that_fit_last_and_then_the_worker_of_the_task() {
    let mut view = cluster(3);
    view.workers.get_mut(&WorkerId(1)).unwrap().availability = Availability::Drain;
    add(&mut view, 1, spec("web"), 1);
    assert_eq!(
        explain(&view, TaskId(1)).summary,
        "1 of 3 workers: drained; 2 of 3: fits, the task will be assigned in the next pass"
    );
    view.apply(&place(&view, &context())[0], 10_000);
    assert_eq!(explain(&view, TaskId(1)).summary, "assigned on w2");
    view.apply(&Change::MarkLost { task: TaskId(1) }, 10_000);
    assert_eq!(explain(&view, TaskId(1)).summary, "assigned on w2, lost");
}

#[test]
fn task_waits_for_a_volume_on_a_down_worker_and_says_so() {
    let mut view = cluster(2);
    view.workers.get_mut(&WorkerId(2)).unwrap().status = Status::Down;
    let volume = Volume {
        name: "data".to_owned(),
        worker: Some(WorkerId(2)),
        ..Default::default()
    };
    view.volumes.insert("data".to_owned(), volume);
    let mut db = spec("db");
    db.volumes = vec![Mount {
        volume: "data".to_owned(),
        target: "/data".to_owned(),
        shared: false,
        ..Default::default()
    }];
    add(&mut view, 1, db, 2);
    assert_eq!(place(&view, &context()), vec![]);
    let expected = "1 of 2 workers: down; 1 of 2: volume data is on w2, which is down";
    assert_eq!(explain(&view, TaskId(1)).summary, expected);
    let assign = Change::Assign {
        task: TaskId(2),
        worker: WorkerId(2),
        epoch: Epoch(1),
    };
    view.apply(&assign, 1_000);
    let why = explain(&view, TaskId(1));
    assert_eq!(why.summary, expected, "also while another task may use it");
    view.workers.remove(&WorkerId(2));
    let why = explain(&view, TaskId(1)).summary.clone();
    let expected = "volume data is on removed worker 2, use `backup restore-volumes`";
    assert!(
        why.contains(expected),
        "the name of the worker is unknown: {why}"
    );
    let name = "w2".to_owned();
    let removed = RemovedWorker {
        name,
        ..RemovedWorker::default()
    };
    view.removed.insert(WorkerId(2), removed);
    let why = explain(&view, TaskId(1)).summary.clone();
    assert!(
        why.contains("volume data is on w2, which was removed (use `backup restore-volumes`"),
        "{why}"
    );
}

#[test]
fn images_and_constraints_exclude_workers() {
    let mut view = cluster(3);
    view.workers.get_mut(&WorkerId(1)).unwrap().containers = true;
    let mut web = spec("web");
    web.image = Some("web:1".to_owned());
    web.placement.constraints = vec!["node.labels.zone == z9".to_owned()];
    add(&mut view, 1, web.clone(), 1);
    let why = explain(&view, TaskId(1));
    assert_eq!(
        why.summary,
        "2 of 3 workers: has no container runtime (crun or runc), or no network for it (see its /health); 1 of 3: does not match node.labels.zone == z9"
    );
    web.placement.constraints = vec!["node.labels.zone == z1".to_owned()];
    view.services.get_mut(&ServiceId(1)).unwrap().current.spec = web.into();
    assert_eq!(place(&view, &context()).len(), 1);
}

#[test]
fn containers_with_the_same_port_meet_only_in_networks_of_their_own() {
    for (shares_network, host_network, placed) in
        [(false, false, 4), (true, false, 2), (false, true, 2)]
    {
        let (mut view, mut web) = (cluster(2), spec("web"));
        (web.image, web.expose) = (Some("web:1".to_owned()), [80].into());
        web.container.host_network = host_network;
        for id in [1, 2] {
            let worker = view.workers.get_mut(&WorkerId(id)).unwrap();
            (worker.containers, worker.shares_network) = (true, shares_network);
            web.name = format!("web{id}");
            add(&mut view, id, web.clone(), 2);
        }
        assert_eq!(place(&view, &context()).len(), placed);
    }
}

fn with_volumes(numbers: impl IntoIterator<Item = u8>) -> Spec {
    let mounts = numbers.into_iter().map(|number| Mount {
        volume: format!("v{number}"),
        target: format!("/{number}"),
        shared: true,
        ..Mount::default()
    });
    Spec {
        volumes: mounts.collect(),
        ..spec("s")
    }
}

#[test]
fn a_volume_that_will_be_joined_waits_for_the_worker_of_the_other_one() {
    let mut view = cluster(2);
    add(&mut view, 1, with_volumes([1]), 1);
    view.apply(&place(&view, &context())[0], 10_000);
    let mut app = with_volumes([2]);
    app.placement.with_volumes = vec!["v1".to_owned()];
    add(&mut view, 2, app, 1);
    view.workers.get_mut(&WorkerId(1)).unwrap().status = Status::Down;
    assert_eq!(place(&view, &context()), []);
    assert!(
        explain(&view, TaskId(2))
            .summary
            .contains("v2 belongs on w1")
    );
    view.workers.get_mut(&WorkerId(1)).unwrap().status = Status::Ready;
    view.apply(&place(&view, &context())[0], 10_000);
    add(&mut view, 3, with_volumes([1, 2]), 1);
    assert_eq!(place(&view, &context()).len(), 1);
}

#[test]
fn users_of_a_path_wait_for_the_worker_that_has_its_files() {
    for (path, shared, rule, waits) in [
        ("/mnt/db", false, None, true),
        ("/mnt/db/dumps", false, None, true),
        ("/mnt", false, None, true),
        ("/mnt/db2", false, None, false),
        ("/", false, None, false),
        ("/mnt/db", true, None, false),
        ("/mnt/db", false, Some("node.name == w2"), false),
    ] {
        let (mut view, mut db, mut reader) = (cluster(2), with_volumes([1]), spec("reader"));
        db.volumes[0].worker_path = Some("/mnt/db".to_owned());
        db.stack = Some("shop".to_owned());
        add(&mut view, 1, db, 1);
        view.apply(&place(&view, &context())[0], 10_000);
        let volume = view.volumes.get("v1").unwrap();
        assert!(volume.check_has_files().is_err());
        assert_eq!(volume.stack.as_deref(), Some("shop"));
        view.workers.get_mut(&WorkerId(1)).unwrap().status = Status::Down;
        reader.container.binds.push(service::container::Bind {
            source: path.to_owned(),
            shared,
            ..Default::default()
        });
        reader.placement.constraints.extend(rule.map(str::to_owned));
        add(&mut view, 2, reader, 1);
        assert_eq!(place(&view, &context()).is_empty(), waits, "{path}");
    }
}

/// A service with one replica and a volume. `name` is `STACK-SERVICE`.
fn member(name: &str, volume: u8) -> Spec {
    Spec {
        name: name.to_owned(),
        stack: name.split('-').next().map(str::to_owned),
        replicas: 1,
        ..with_volumes([volume])
    }
}

/// Creates the services, and places all pending tasks. Returns their workers.
fn deploy(view: &mut ClusterView, specs: &[Spec]) -> Vec<u64> {
    for spec in specs {
        let id = view.services.len() as u64 + 1;
        add(view, id, spec.clone(), u64::from(spec.replicas));
    }
    let mut workers = Vec::new();
    for change in place(view, &context()) {
        view.apply(&change, 10_000);
        if let Change::Assign { worker, .. } = change {
            workers.push(worker.0);
        }
    }
    workers
}

#[test]
fn a_stack_stays_together_while_stacks_replicas_and_peers_spread() {
    let mut view = cluster(3);
    let specs = [member("a-db", 1), member("b-db", 2), member("a-app", 3)];
    assert_eq!(deploy(&mut view, &specs), [1, 2, 1]);
    assert_eq!(deploy(&mut view, &[member("b-app", 4)]), [2]);
    let mut web = member("a-web", 0);
    (web.replicas, web.volumes) = (3, Vec::new());
    assert_eq!(deploy(&mut view, &[web]), [3, 1, 2]);
    let mut brokers = [member("a-k1", 5), member("a-k2", 6), member("a-k3", 7)];
    for broker in &mut brokers {
        broker.placement.peer_group = Some("k".to_owned());
    }
    assert_eq!(deploy(&mut view, &brokers), [3, 1, 2]);
}

#[test]
fn a_service_joins_the_only_peer_that_it_calls() {
    let mut specs = [member("a-k1", 1), member("a-k2", 2), member("a-ui", 3)];
    for broker in &mut specs[..2] {
        broker.placement.peer_group = Some("k".to_owned());
    }
    specs[2].depends_on = vec!["a-k2".to_owned()];
    assert_eq!(deploy(&mut cluster(3), &specs), [1, 2, 2]);
}

#[test]
fn the_first_service_goes_where_the_whole_stack_fits() {
    for at_once in [1, 3] {
        let mut view = cluster(3);
        view.workers.insert(WorkerId(2), worker(2, 2, 2_000));
        let mut specs = [member("a-db", 1), member("a-queue", 2), member("a-app", 3)];
        for spec in &mut specs {
            spec.resources.reservations.cpu_milli = 1_000;
        }
        specs[2].placement.constraints = vec!["node.name != w1".to_owned()];
        if at_once == 1 {
            service::grouping::set_upcoming(specs.iter_mut().collect());
        }
        let workers = specs
            .chunks(at_once)
            .flat_map(|specs| deploy(&mut view, specs));
        assert_eq!(Vec::from_iter(workers), [3, 3, 3]);
    }
}

#[test]
fn a_stack_that_fits_nowhere_is_split() {
    let mut specs = [member("a-db", 1), member("a-queue", 2), member("a-app", 3)];
    for spec in &mut specs {
        spec.resources.reservations.cpu_milli = 30_000;
    }
    assert_eq!(deploy(&mut cluster(3), &specs), [1, 1, 2]);
}

#[test]
fn replacements_stay_together_and_volumes_stay_behind() {
    let mut view = cluster(3);
    let mut specs = [member("a-db", 1), member("a-app", 0), member("a-web", 0)];
    specs[1].volumes.clear();
    specs[2].volumes.clear();
    assert_eq!(deploy(&mut view, &specs), [1, 1, 1]);
    view.workers.get_mut(&WorkerId(1)).unwrap().status = Status::Down;
    for change in crate::reconcile(&view, &context()).changes {
        view.apply(&change, 10_000);
    }
    let live = view.tasks.values().filter(|task| task.is_live());
    assert_eq!(
        Vec::from_iter(live.filter_map(|task| task.worker)),
        [WorkerId(2); 2]
    );
}
