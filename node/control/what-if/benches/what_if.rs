//! The whole list of single points of failure, for 50 machines in three zones and 1,000 tasks.

use base::types::{NodeId, ServiceId, WorkerId};
use criterion::{Criterion, criterion_group, criterion_main};
use scheduler::LeaderContext;
use scheduler::model::{Service, Status, Worker};
use service::Spec;
use what_if::{Input, Manager};

fn cluster(services: u32) -> Input {
    let mut input = Input::default();
    let view = &mut input.state.fleet.view;
    for id in 1..=50 {
        let name = format!("m{id}");
        let address = format!("{name}:1");
        input.managers.extend((id <= 5).then(|| Manager {
            id: NodeId(id),
            name: name.clone(),
            address,
            is_voter: true,
            is_up: true,
        }));
        let (labels, id) = (
            [("zone".to_owned(), format!("z{}", id % 3))].into(),
            WorkerId(id),
        );
        view.workers.insert(
            id,
            Worker {
                id,
                name,
                labels,
                status: Status::Ready,
                ..Worker::default()
            },
        );
    }
    for id in (1..=u64::from(services)).map(ServiceId) {
        let mut spec = Spec::new(format!("s{id}"), &["run"]);
        spec.replicas = 1_000 / services;
        view.services.insert(id, Service::new(id, spec));
    }
    for change in scheduler::reconcile(view, &LeaderContext::default()).changes {
        view.apply(&change, 0);
    }
    what_if::forecast::simulate_workers(view, 0);
    assert_eq!(
        view.tasks
            .values()
            .filter(|task| task.is_available())
            .count(),
        1_000
    );
    input
}

fn risks(criterion: &mut Criterion) {
    // With 1,000 services, each one is a risk, and its advice is tried.
    for services in [10, 200, 1_000] {
        let input = cluster(services);
        criterion.bench_function(&format!("risks of {services} services"), |bencher| {
            bencher.iter(|| what_if::risks(&input))
        });
    }
}

criterion_group!(benches, risks);
criterion_main!(benches);
