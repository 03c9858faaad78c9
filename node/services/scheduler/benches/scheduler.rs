//! Cost of a scheduler pass: placing new services, checking an unchanged fleet, and losing a
//! worker.
//!
//! `cargo bench -p scheduler --bench scheduler`. Run it on an otherwise idle machine.

use base::types::{Epoch, ServiceId, TaskId, WorkerId};
use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use scheduler::model::{Service, Status, Worker};
use scheduler::{ClusterView, LeaderContext, reconcile};
use service::spec::{Amounts, Spec};
use service::{Desired, State};
use std::hint::black_box;

/// Number of workers, in three zones.
const WORKERS: u64 = 100;
/// Time of the pass, milliseconds.
const NOW_MS: u64 = 1_000_000;

/// Workers with free capacity, and services of 100 replicas each without tasks.
fn fleet(tasks: u64) -> ClusterView {
    let mut view = ClusterView {
        next_task: TaskId(1),
        ..ClusterView::default()
    };
    for id in 1..=WORKERS {
        let worker = Worker {
            id: WorkerId(id),
            name: format!("w{id}"),
            labels: [("zone".to_owned(), format!("z{}", id % 3))].into(),
            platform: "linux/amd64".to_owned(),
            containers: false,
            capacity: Amounts {
                cpu_milli: 64_000,
                memory_bytes: 256 << 30,
            },
            status: Status::Ready,
            epoch: Epoch(1),
            ..Worker::default()
        };
        view.workers.insert(worker.id, worker);
    }
    for id in 1..=tasks / 100 {
        let mut spec = Spec::new(format!("s{id}"), &["run"]);
        spec.replicas = 100;
        spec.placement.spread = vec!["zone".to_owned()];
        spec.resources.reservations.cpu_milli = 100;
        let id = ServiceId(id);
        view.services.insert(id, Service::new(id, spec));
    }
    view
}

/// The same fleet with every task running.
fn running(tasks: u64) -> ClusterView {
    let mut view = fleet(tasks);
    let moment = moment();
    let plan = reconcile(&view, &moment);
    for change in &plan.changes {
        view.apply(change, moment.now_ms);
    }
    for task in view.tasks.values_mut() {
        assert_eq!(task.desired, Desired::Run);
        task.state = State::Running;
        task.running_since_ms = Some(NOW_MS);
    }
    assert_eq!(view.tasks.len() as u64, tasks);
    view
}

fn moment() -> LeaderContext {
    LeaderContext {
        now_ms: NOW_MS,
        ..LeaderContext::default()
    }
}

fn passes(c: &mut Criterion) {
    let mut group = c.benchmark_group("scheduler");
    for tasks in [1_000, 10_000] {
        group.throughput(Throughput::Elements(tasks));
        let (fresh, quiet, moment) = (fleet(tasks), running(tasks), moment());
        group.bench_function(BenchmarkId::new("place all", tasks), |b| {
            b.iter(|| reconcile(black_box(&fresh), &moment));
        });
        group.bench_function(BenchmarkId::new("quiet pass", tasks), |b| {
            b.iter(|| reconcile(black_box(&quiet), &moment));
        });
        let mut lost = quiet.clone();
        if let Some(worker) = lost.workers.get_mut(&WorkerId(7)) {
            worker.status = Status::Down;
        }
        group.bench_function(BenchmarkId::new("worker down", tasks), |b| {
            b.iter(|| reconcile(black_box(&lost), &moment));
        });
    }
    group.finish();
}

criterion_group!(benches, passes);
criterion_main!(benches);
